//! When entries may leave a slot on their own.

use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

use super::{Phase, Replicas, Role};
use crate::testing::mutants::{Rule, without};

impl Replicas {
    /// Whether this member serves `slot` and may let expire and evict in it.
    #[must_use]
    pub fn may_remove(&self, slot: Slot, now: Instant) -> bool {
        let is_serving = match self.replica(slot).role {
            Role::Primary(phase) => phase == Phase::Serving || without(Rule::EvictionPhase),
            Role::Idle | Role::Filling | Role::Backup => false,
        };
        is_serving && self.has_meta_lease(now)
    }

    /// Whether entries of `slot` may make room for others: not while a member answers from what they are.
    #[must_use]
    pub fn may_evict(&self, slot: Slot, now: Instant) -> bool {
        self.may_remove(slot, now) && !self.loans.has(slot, now)
    }
}
