//! The time at which a batch runs.

use std::time::Duration;

use ringhold_types::time::Now;

use super::Worker;
use crate::shards::check_clock;

/// How far a batch may be ahead of the time that the other workers catch up to. It limits the
/// writes to a cache line that every request reads.
const LEAD_MAX: Duration = Duration::from_micros(250);

impl Worker {
    /// Reads the clock for a batch, because no command may see a time from before it was received.
    #[inline]
    pub(in crate::worker) fn time_of_batch(&mut self) -> Now {
        let now = self.clock.now();
        // Check before any reply relies on leases that a clock jump has invalidated.
        check_clock(&self.shared.shards, &mut self.clock);
        // A worker that was preempted would otherwise see this batch's changes at an earlier time.
        let shared = &self.shared.node.clock;
        if now.instant.since(shared.catch_up(Now::default()).instant) >= LEAD_MAX {
            shared.note_busy(now.instant);
        }
        now
    }
}
