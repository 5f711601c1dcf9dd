//! Lets the observers of a large cluster skip ticks while they are idle or overloaded
//! (docs/design/scaling.md).
//!
//! Ticks drive heartbeats, retries and polls, so skipping them slows all of these down together.
//! Voters never skip one, because Raft counts ticks.

use ringhold_cluster::meta::TICK_MS;
use ringhold_cluster::timing::HEARTBEAT_PERIOD;
use ringhold_types::time::{Duration, Instant};

use super::Controller;

const TICK: Duration = Duration::from_millis(TICK_MS);
/// Time without replication, map changes or doubts after which a node is idle. It outlasts a fence.
const IDLE_AFTER: Duration = Duration::from_millis(500);
/// An overloaded node ticks once per its slack divided by this.
const SLACK_DIVISOR: u32 = 20;
/// Maximum interval between ticks, at which leases are still renewed in time.
const PERIOD_MAX: Duration = HEARTBEAT_PERIOD.saturating_mul(2);

/// The schedule of the next tick.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// When this node last had work that a tick continues.
    pub(super) busy_at: Instant,
    ticked_at: Instant,
    /// The interval between ticks while requests depend on peers, while the node is otherwise busy,
    /// and while it is idle.
    period_min: Duration,
    period_busy: Duration,
    period_idle: Duration,
}

impl Pace {
    /// Returns the longest time that may pass after the last tick.
    fn period(&self) -> Duration {
        if self.ticked_at.since(self.busy_at) < IDLE_AFTER {
            self.period_busy
        } else {
            self.period_idle
        }
    }
}

impl Controller {
    /// Returns whether this node needs the tick at `now`. The caller may skip it otherwise.
    #[must_use]
    pub fn is_tick_due(&self, now: Instant) -> bool {
        let elapsed = now.since(self.pace.ticked_at);
        elapsed >= self.pace.period()
            || elapsed >= self.pace.period_min && self.view.leases.is_any_wanted()
    }

    /// Returns the time after a tick before which no other one is due.
    #[must_use]
    pub fn tick_period_min(&self) -> Duration {
        self.pace.period_min
    }

    /// Measures the delay of this tick and schedules the next one.
    pub(super) fn update_pace(&mut self, now: Instant) {
        self.overload.tick(now, self.pace.period_idle.max(TICK));
        if self.view.leases.is_any_wanted() || !self.reported_suspects.is_empty() {
            self.pace.busy_at = now;
        }
        let slowed = (self.slack() / SLACK_DIVISOR).min(PERIOD_MAX);
        let [period_min, period_busy, period_idle] = if self.log.is_some() || !self.map.is_large() {
            [Duration::ZERO; 3]
        } else if self.monitoring.on_demand().next().is_none() {
            [slowed, slowed, slowed.max(HEARTBEAT_PERIOD)]
        } else {
            [slowed, slowed.max(HEARTBEAT_PERIOD), PERIOD_MAX]
        };
        self.pace = Pace { ticked_at: now, period_min, period_busy, period_idle, ..self.pace };
    }
}
