//! Stalls of a node's worker in the middle of a loop iteration, while its cluster thread runs on.
//!
//! The worker has read the clock and its requests when it stalls, and executes them afterward with
//! that old time. It handles no message in between.

use ringhold_cluster::failover::busy::{Activity, BUSY_AFTER};
use ringhold_membership::Input as MemberInput;
use ringhold_shard::member::MemberShards as _;
use ringhold_types::time::{Duration, Now};

use super::Node;
use crate::machine::Outputs;

/// Time after which the server's watchdog reports a blocked worker.
const STUCK_AFTER: Duration = Duration::from_secs(2);

/// The cause of a stall.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// A request holds the routes, and the shards whose bits are set.
    LongRequest { shard_mask: u64 },
    /// The worker gets no CPU before it has taken any lock, so maps are still applied.
    Preempted,
    /// The worker is blocked while it holds all locks.
    Stuck,
}

impl Stall {
    pub(crate) fn holds_routes(self) -> bool {
        self != Self::Preempted
    }

    pub(crate) fn holds_shard(self, idx: usize) -> bool {
        match self {
            Self::LongRequest { shard_mask } => shard_mask >> (idx % 64) & 1 == 1,
            Self::Preempted => false,
            Self::Stuck => true,
        }
    }
}

impl Node {
    /// Makes the worker stall in its next batch or, with `None`, continue on the next tick.
    pub(crate) fn set_stall(&mut self, stall: Option<Stall>) {
        self.worker.wanted_stall = stall;
    }

    /// Reports a stall as the watchdog does, and ends it if it is over.
    pub(super) fn tick_stall(&mut self, now: Now, out: &mut Outputs) {
        let Some((stall, began)) = self.shards.stall.get() else { return };
        let activity = match now.instant.since(began.instant) {
            elapsed if elapsed < BUSY_AFTER => Activity::Responsive,
            elapsed if elapsed >= STUCK_AFTER && stall == Stall::Stuck => Activity::Stuck,
            _ => Activity::Busy { since: began.instant },
        };
        self.step_machine(now, MemberInput::Activity { activity }, out);
        if self.worker.wanted_stall.is_none() {
            self.shards.stall.set(None);
            self.worker.resume(began, &self.shards, out);
            for (from, messages) in std::mem::take(&mut self.shards.unread) {
                self.split(out).1.receive(now, from, messages);
            }
            self.step_machine(now, MemberInput::Activity { activity: Activity::Responsive }, out);
        }
    }
}
