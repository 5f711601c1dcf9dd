//! A node's clock, derived from the system's boot-time clock and wall clock.
//!
//! Durations use the boot-time clock, which keeps running while the machine is suspended. The wall
//! time used for deadlines starts at the system's wall time and follows it by slewing, at a rate of
//! at most [`SLEW_PER_MILLE`] per mille. Setting the system clock back therefore never revives an
//! expired entry, and setting it forward never expires the whole working set at once.
//!
//! This module does not read the system clocks. The I/O layer or the simulator supplies the
//! readings.

use crate::time::{Instant, Now};

/// Maximum rate at which the node's wall time converges on the system's, in thousandths of the
/// elapsed time.
pub(crate) const SLEW_PER_MILLE: u64 = 10;

/// Divergence of the two system clocks between readings, in nanoseconds, above which one of them is
/// assumed to have been paused or set.
pub const JUMP_NANOS: u64 = 50_000_000;

/// A clock whose wall time never jumps.
#[derive(Clone, Debug)]
pub struct NodeClock {
    /// The last reading of the boot-time clock, in nanoseconds.
    boot_nanos: u64,
    /// The node's slewed wall time at the last reading, in Unix nanoseconds.
    unix_nanos: u64,
    /// The system's wall time at the last reading, in Unix nanoseconds.
    wall_nanos: u64,
    has_jumped: bool,
}

impl NodeClock {
    /// Creates a clock that starts at the system's wall time.
    #[must_use]
    pub fn new(boot_nanos: u64, wall_nanos: u64) -> Self {
        Self { boot_nanos, unix_nanos: wall_nanos, wall_nanos, has_jumped: false }
    }

    /// Advances the clock to the given system readings and returns the node's time. Both readings
    /// are in nanoseconds, and `wall_nanos` is Unix time.
    pub fn read(&mut self, boot_nanos: u64, wall_nanos: u64) -> Now {
        let elapsed = boot_nanos.saturating_sub(self.boot_nanos);
        self.boot_nanos = self.boot_nanos.max(boot_nanos);
        self.has_jumped |=
            (self.wall_nanos.saturating_add(elapsed)).abs_diff(wall_nanos) > JUMP_NANOS;
        self.wall_nanos = wall_nanos;
        self.unix_nanos = slewed(self.unix_nanos, elapsed, wall_nanos);
        Now { instant: Instant(boot_nanos), unix_micros: self.unix_nanos / 1000 }
    }

    /// Returns whether the system clocks have diverged since the last call, and clears the flag.
    ///
    /// Either the wall clock was set or the boot-time clock stopped, as in a paused virtual
    /// machine. The two cases are indistinguishable.
    pub const fn take_jump(&mut self) -> bool {
        core::mem::replace(&mut self.has_jumped, false)
    }
}

/// Advances the wall time `before` by `elapsed` nanoseconds and moves it toward `target` within the
/// slew limit.
fn slewed(before: u64, elapsed: u64, target: u64) -> u64 {
    let unslewed = before.saturating_add(elapsed);
    let step = elapsed / 1000 * SLEW_PER_MILLE;
    if target >= unslewed {
        target.min(unslewed.saturating_add(step))
    } else {
        target.max(unslewed - step)
    }
}

#[cfg(test)]
mod tests {
    use super::{NodeClock, slewed};

    #[test]
    fn clock_jump_is_reported_once() {
        let mut clock = NodeClock::new(1_000, 5_000);
        clock.read(1_000_001_000, 1_020_005_000);
        assert!(!clock.take_jump(), "a drift of 20 ms in one second is not a jump");
        // The machine was paused for a minute, during which its boot-time clock stopped.
        clock.read(1_001_001_000, 61_020_005_000);
        assert!(clock.take_jump() && !clock.take_jump());
        clock.read(1_002_001_000, 61_021_005_000);
        assert!(!clock.take_jump());
    }

    #[test]
    fn small_wall_clock_drift_is_followed_exactly() {
        assert_eq!(slewed(1_000_000, 5_000, 1_005_000), 1_005_000);
        assert_eq!(slewed(1_000_000, 100_000, 1_100_900), 1_100_900);
    }

    #[test]
    fn wall_clock_set_back_slows_time_without_reversing_it() {
        assert_eq!(slewed(1_000_000, 100_000, 0), 1_100_000 - 1_000);
    }

    #[test]
    fn wall_clock_set_forward_is_approached_at_one_percent() {
        assert_eq!(slewed(1_000_000, 100_000, u64::MAX), 1_100_000 + 1_000);
    }
}
