//! Decides whether a shard's replication can do without most ticks.
//!
//! Acknowledgments alone advance a slot that is serving. Ticks matter once one of them is late, or
//! while the slot changes its role or its members.

use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

use super::replica::Follower;
use super::{Phase, RESEND_AFTER, Replicas, Role};

impl Replicas {
    /// Returns whether any slot waits for more than an acknowledgment that is still on time.
    #[must_use]
    pub fn needs_ticks(&self, now: Instant) -> bool {
        let mut idxs = Vec::new();
        self.scheduler.busy().list(&mut idxs);
        idxs.into_iter().any(|idx| !self.is_steady(now, self.slot_at(idx)))
    }

    fn is_steady(&self, now: Instant, slot: Slot) -> bool {
        let replica = self.replica(slot);
        let Some(primary) = &replica.primary else { return false };
        let is_prompt = |follower: &Follower| {
            follower.is_synced
                && follower.latency_sample.is_none_or(|(_, at)| now.since(at) < RESEND_AFTER / 2)
        };
        replica.role == Role::Primary(Phase::Serving)
            && !primary.is_changing
            && primary.followers.iter().all(is_prompt)
    }
}
