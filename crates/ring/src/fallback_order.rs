//! Chooses the node to send a slot's request to.

use crate::owners::NodeIdx;

/// The kind of node that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// A write or an up-to-date read. The primary serves it, and other nodes forward it.
    Primary,
    /// A read that may be slightly stale, which any owner can serve. The number, such as a request
    /// counter, selects the first owner to try.
    AnyOwner(usize),
}

/// Returns the next node to try, or `None` if none is left.
///
/// `owners` are the slot's owners in the caller's newest map, primary first. `others` are nodes
/// that do not own the slot but can forward the request. `is_available` returns whether a node is
/// reachable and has not already failed this request.
///
/// Owners are tried first, in order, because a backup that has taken over or has a newer map saves
/// a hop. Any node that responds can forward the request. Calls `is_available` once per node
/// considered and does not allocate.
#[must_use]
pub fn route(
    owners: &[NodeIdx],
    others: &[NodeIdx],
    need: Need,
    mut is_available: impl FnMut(NodeIdx) -> bool,
) -> Option<NodeIdx> {
    let start = match need {
        Need::Primary => 0,
        Need::AnyOwner(number) => number.checked_rem(owners.len()).unwrap_or(0),
    };
    let (before, after) = owners.split_at_checked(start).unwrap_or((owners, &[]));
    after.iter().chain(before).chain(others).copied().find(|&node| is_available(node))
}
