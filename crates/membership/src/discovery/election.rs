//! Elects the node that bootstraps the cluster when several start together with `--bootstrap`.
//!
//! Each node draws a random rank and queries all others in rounds. A node that sees no candidate
//! and no lower rank becomes a candidate and queries again. It bootstraps if it then sees no other
//! candidate. Of two candidates, the one with the higher rank withdraws, and the other waits until
//! it has.
//!
//! Two nodes cannot both bootstrap: each queries after becoming a candidate, so at least one would
//! see the other. A node takes part only while all expected nodes answer, so a partition
//! cannot hide a candidate.
//!
//! Source: the doorway in Lamport, "A New Solution of Dijkstra's Concurrent Programming Problem",
//! 1974.

#[cfg(test)]
mod tests;

/// The state of a queried node that did not return a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Presence {
    /// No process is reachable at the address.
    Absent,
    /// The address gave no usable reply. A process there may be about to bootstrap.
    Unresponsive,
    /// The process is also starting.
    Starting {
        /// Its random rank. `u128::MAX` means that it never bootstraps.
        rank: u128,
        /// Whether it is a candidate to bootstrap.
        is_candidate: bool,
    },
}

/// A node's next step in the election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ElectionStep {
    /// Query again without being a candidate.
    Wait,
    /// Become or remain a candidate, and query again.
    Campaign,
    /// Bootstrap the cluster.
    Bootstrap,
}

/// Returns the next step of the node with `rank` after a round of queries. `is_candidate` must have
/// been constant throughout the round.
pub(super) fn next(rank: u128, is_candidate: bool, others: &[Presence]) -> ElectionStep {
    let (mut is_clear, mut is_first) = (true, true);
    for other in others {
        match *other {
            Presence::Absent => {}
            Presence::Unresponsive => (is_clear, is_first) = (false, is_first && is_candidate),
            // A DNS name may resolve to all nodes, including this one.
            Presence::Starting { rank: theirs, .. } if theirs == rank => {}
            Presence::Starting { rank: theirs, is_candidate: true } => {
                is_clear = false;
                is_first &= is_candidate && rank < theirs;
            }
            Presence::Starting { rank: theirs, is_candidate: false } => {
                is_first &= is_candidate || rank < theirs;
            }
        }
    }
    match (is_first, is_clear && is_candidate) {
        (true, true) => ElectionStep::Bootstrap,
        (true, false) => ElectionStep::Campaign,
        (false, _) => ElectionStep::Wait,
    }
}
