//! Decides from which of its keys a woken pop takes: the one that got the first push.
//!
//! The clocks of two primaries differ by more than two pushes may be apart. A key therefore goes
//! before an earlier one of the command only if one counter has numbered both pushes.

use ringhold_cluster::codec::{encoded_enum, encoded_struct};
use ringhold_types::id::Member;

use crate::records::Origin;

/// The place of a push among the requests of the worker that has sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source {
    pub origin: Origin,
    pub request_number: u64,
    /// The position of the call in a transaction across slots.
    pub position: u64,
}
encoded_struct!(Source { origin, request_number, position });

/// The push that has created a key and woken a waiter. The key has lost no element since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Push {
    pub(super) primary: Member,
    /// Counts such pushes on the primary.
    pub(super) number: u64,
    pub(super) source: Option<Source>,
}
encoded_struct!(Push { primary, number, source });

impl Push {
    /// Returns true only if this push began before `other` was acknowledged.
    fn precedes(&self, other: &Self) -> bool {
        match self.source.zip(other.source) {
            Some((own, others)) if own.origin == others.origin && own != others => own < others,
            Some(_) | None => self.primary == other.primary && self.number < other.number,
        }
    }
}

/// What a key has for one blocking pop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    Empty,
    /// Older waiters are about to take all elements.
    Claimed,
    Ready {
        push: Option<Push>,
    },
}
encoded_enum!(Readiness, "readiness" { 0 => Empty, 1 => Claimed, 2 => Ready { push } });

/// Returns the position of the key to pop from, or `None` if the order of the keys decides.
pub fn first_pushed(keys: impl Iterator<Item = Readiness>) -> Option<usize> {
    let (mut earlier, mut first) = (Vec::new(), None);
    for (idx, readiness) in keys.enumerate().filter(|it| it.1 != Readiness::Empty) {
        let Readiness::Ready { push: Some(push) } = readiness else { break };
        if earlier.iter().all(|it| push.precedes(it)) {
            first = Some(idx);
        }
        earlier.push(push);
    }
    first
}
