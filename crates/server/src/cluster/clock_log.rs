//! Logs corrections of the wall time, and a system clock that disagrees with the cluster.

use std::time::Duration;

use ringhold_types::clock::NodeClock;
use ringhold_types::time::{Instant, Now};

/// Smaller differences, in milliseconds, are not logged.
const DIFFERENCE_MIN_MS: u64 = 1000;
/// How long the system clock must disagree before the first warning. The other nodes may be
/// corrected in the meantime.
const WARN_AFTER: Duration = Duration::from_secs(5);
const WARN_INTERVAL: Duration = Duration::from_secs(600);

/// The state that keeps the log from repeating itself.
#[derive(Debug, Default)]
pub(super) struct ClockLog {
    /// Wall time minus the monotonic clock at the last tick, in milliseconds.
    base_ms: Option<i64>,
    /// When to warn next, while the system clock disagrees.
    warn_at: Option<Instant>,
}

impl ClockLog {
    /// Compares `clock` with its last state and with `system`, a reading of the system's clocks.
    pub(super) fn tick(&mut self, clock: &NodeClock, system: Now) {
        let wall_ms = clock.wall(clock.at(system.instant)).unix().as_millis().cast_signed();
        let base_ms = wall_ms - (system.instant.0 / 1_000_000).cast_signed();
        let step_ms = base_ms - self.base_ms.replace(base_ms).unwrap_or(base_ms);
        if step_ms.unsigned_abs() >= DIFFERENCE_MIN_MS {
            let (by, direction) = split(step_ms, ["back", "forward"]);
            tracing::info!(
                "the wall time moved {direction} by {by:?}; entries keep their remaining time"
            );
        }
        let error_ms = system.unix().as_millis().cast_signed() - wall_ms;
        let first_warning = system.instant.after(WARN_AFTER);
        if error_ms.unsigned_abs() < DIFFERENCE_MIN_MS {
            self.warn_at = None;
        } else if *self.warn_at.get_or_insert(first_warning) <= system.instant {
            self.warn_at = Some(system.instant.after(WARN_INTERVAL));
            let (by, direction) = split(error_ms, ["behind", "ahead of"]);
            tracing::warn!(
                "this machine's clock is {by:?} {direction} the cluster's, which this node uses \
                 instead: synchronize the clocks of all nodes with NTP"
            );
        }
    }
}

/// Returns the magnitude of a difference and the word for its sign.
fn split(millis: i64, [negative, positive]: [&str; 2]) -> (Duration, &str) {
    (Duration::from_millis(millis.unsigned_abs()), if millis < 0 { negative } else { positive })
}
