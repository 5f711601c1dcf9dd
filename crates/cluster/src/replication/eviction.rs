//! Conditions under which a primary may expire or evict entries.

use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

use super::{Phase, Replicas, Role};
use crate::testing::mutants::{Rule, without};

impl Replicas {
    /// Returns whether this member is serving `slot` under a valid metadata lease, and so may
    /// remove entries from it.
    #[must_use]
    pub fn may_remove(&self, slot: Slot, now: Instant) -> bool {
        let is_serving = match self.replica(slot).role {
            Role::Primary(phase) => phase == Phase::Serving || without(Rule::EvictionPhase),
            Role::Idle | Role::Syncing | Role::Backup => false,
        };
        is_serving && self.has_meta_lease(now)
    }

    /// Returns whether entries of `slot` may be evicted. They may not while another member serves
    /// reads under a hot-key lease on the slot.
    #[must_use]
    pub fn may_evict(&self, slot: Slot, now: Instant) -> bool {
        self.may_remove(slot, now) && !self.hot_key_leases.is_leased(slot, now)
    }
}
