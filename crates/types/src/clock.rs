//! The time that all threads of a node use.
//!
//! Deadlines are times on the *deadline clock*, which is the monotonic clock plus a constant.
//! Setting the system's wall clock does not move it, so every entry keeps its remaining time. The
//! *wall time* that clients send and see is the deadline clock plus an offset, which is 0 until a
//! wall clock is corrected.
//!
//! This module only stores the offsets. `ringhold_cluster::clock` chooses them.

use core::ops::RangeInclusive;
use core::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use crate::time::{Instant, Now};

/// Divergence of the two system clocks between readings, in nanoseconds, above which one of them is
/// assumed to have been paused or set.
pub const JUMP_NANOS: u64 = 50_000_000;

/// The times at which a deadline clock may start, in Unix microseconds: 2025 to 2050. The store
/// holds no deadline before 2025, and a machine without a battery may boot in 1970.
const START_MICROS: RangeInclusive<u64> = 1_735_689_600_000_000..=2_524_608_000_000_000;

/// A node's deadline clock and its offset to wall time. One thread sets it, and any thread reads
/// it.
#[derive(Debug, Default)]
pub struct NodeClock {
    /// The deadline clock minus the monotonic clock in microseconds, or 0 before the start.
    base_us: AtomicU64,
    /// Wall time minus the deadline clock, in milliseconds.
    wall_offset_ms: AtomicI64,
    /// The last instant at which a worker was seen to be busy.
    busy_at: AtomicU64,
    /// Whether this node has yet to compare its clocks with those of its cluster.
    is_unconfirmed: AtomicBool,
    /// By how much the wall time may be ahead, because half of the clocks are that far behind it.
    wall_doubt_ms: AtomicU64,
}

impl NodeClock {
    /// Starts the clock at `system`, a reading of the system's clocks, unless it is running.
    pub fn start(&self, system: Now) {
        if self.base_us.load(Ordering::Relaxed) == 0 {
            let micros = system.unix_micros.clamp(*START_MICROS.start(), *START_MICROS.end());
            self.set(Now { unix_micros: micros, ..system });
            self.set_wall_offset_ms(system.unix_micros.wrapping_sub(micros).cast_signed() / 1000);
        }
    }

    /// Returns the time on the deadline clock at `instant`.
    #[inline]
    #[must_use]
    pub fn at(&self, instant: Instant) -> Now {
        let base_us = self.base_us.load(Ordering::Relaxed);
        Now { instant, unix_micros: base_us.wrapping_add(instant.0 / 1000) }
    }

    /// Returns `now`, or a later time if a worker has noted one since `now` was read. This costs
    /// one load, so it can be called where reading the system's clock would be too slow.
    #[inline]
    #[must_use]
    pub fn catch_up(&self, now: Now) -> Now {
        let busy_at = Instant(self.busy_at.load(Ordering::Relaxed));
        if busy_at > now.instant { self.at(busy_at) } else { now }
    }

    /// Records that a worker runs requests at `now`. A preempted worker may note an old time.
    pub fn note_busy(&self, now: Instant) {
        self.busy_at.fetch_max(now.0, Ordering::Relaxed);
    }

    /// Converts a time on the deadline clock to wall time.
    #[inline]
    #[must_use]
    pub fn wall(&self, now: Now) -> Now {
        let offset_us = self.wall_offset_ms().saturating_mul(1000);
        Now { unix_micros: now.unix_micros.saturating_add_signed(offset_us), ..now }
    }

    /// Returns wall time minus the deadline clock, in milliseconds.
    #[inline]
    #[must_use]
    pub fn wall_offset_ms(&self) -> i64 {
        self.wall_offset_ms.load(Ordering::Relaxed)
    }

    /// Returns the earliest wall time that no majority contradicts, in Unix milliseconds.
    #[must_use]
    pub fn earliest_wall_ms(&self, now: Now) -> u64 {
        self.wall(now).unix().0.saturating_sub(self.wall_doubt_ms.load(Ordering::Relaxed))
    }

    /// Returns whether saved deadlines may be converted to this clock.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        !self.is_unconfirmed.load(Ordering::Acquire)
    }

    /// Sets by how much the wall time may be ahead, or `None` while the clocks are unconfirmed.
    pub fn set_doubt(&self, wall_doubt_ms: Option<u64>) {
        self.wall_doubt_ms.store(wall_doubt_ms.unwrap_or(0), Ordering::Relaxed);
        self.is_unconfirmed.store(wall_doubt_ms.is_none(), Ordering::Release);
    }

    /// Steps the deadline clock, so that it shows `now.unix_micros` at `now.instant`.
    pub fn set(&self, now: Now) {
        self.base_us.store(now.unix_micros.wrapping_sub(now.instant.0 / 1000), Ordering::Relaxed);
    }

    /// Steps the wall time, which changes no entry's remaining time.
    pub fn set_wall_offset_ms(&self, offset_ms: i64) {
        self.wall_offset_ms.store(offset_ms, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::{Instant, NodeClock, Now, START_MICROS};

    #[test]
    fn clock_starts_once_and_then_follows_only_the_monotonic_clock() {
        let clock = NodeClock::default();
        let start = Now { instant: Instant(5_000), unix_micros: 1_800_000_000_000_000 };
        clock.start(start);
        clock.start(Now { unix_micros: 1_900_000_000_000_000, ..start });
        assert_eq!((clock.at(start.instant), clock.wall(start)), (start, start));
        assert_eq!(clock.at(Instant(7_000)).unix_micros, start.unix_micros + 2);
    }

    #[test]
    fn preempted_worker_does_not_turn_the_shared_time_back() {
        let clock = NodeClock::default();
        clock.note_busy(Instant(9_000));
        clock.note_busy(Instant(5_000));
        assert_eq!(clock.catch_up(clock.at(Instant(7_000))).instant, Instant(9_000));
    }

    #[test]
    fn deadline_clock_starts_within_the_range_of_the_store() {
        for unix_micros in [0, 9_000_000_000_000_000] {
            let (clock, system) = (NodeClock::default(), Now { instant: Instant(0), unix_micros });
            clock.start(system);
            let now = clock.at(system.instant);
            assert!(START_MICROS.contains(&now.unix_micros));
            assert_eq!(clock.wall(now), system);
        }
    }
}
