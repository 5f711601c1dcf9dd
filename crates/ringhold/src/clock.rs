//! The node's clock, and the only place that reads real time.
//!
//! It feeds `CLOCK_BOOTTIME` and the system's wall clock into a [`NodeClock`].

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use ringhold_types::clock::{JUMP_NANOS, NodeClock};
use ringhold_types::time::{Instant, Now};
use rustix::time::{ClockId, clock_gettime};

/// Upper bound on the lag of the coarse system clock, in nanoseconds: one timer interrupt period.
const COARSE_NANOS: u64 = 10_000_000;
/// How long a [`SharedClock`] reuses one full reading, in nanoseconds.
const CACHE_NANOS: u64 = 1_000_000;

/// A clock for one thread. Each worker owns one, and they agree within the error of the system
/// clocks.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    node: NodeClock,
    /// Wall time minus boot time at the last check, in nanoseconds.
    wall_offset: u64,
}

impl Clock {
    /// Creates a clock that starts at the system's current wall time.
    #[must_use]
    pub(crate) fn start() -> Self {
        Self {
            node: NodeClock::new(boot_nanos(), wall_nanos()),
            wall_offset: measure_wall_offset(),
        }
    }

    /// Reads the boot time and the wall time. Takes about 60 ns.
    pub(crate) fn now(&mut self) -> Now {
        self.node.read(boot_nanos(), wall_nanos())
    }

    /// Returns whether the wall clock has jumped relative to boot time since the last call. See
    /// [`NodeClock::take_jump`].
    pub(crate) fn has_jumped(&mut self) -> bool {
        if !self.node.take_jump() {
            return false;
        }
        // Measure again to rule out that this thread was preempted between the two readings.
        let before = std::mem::replace(&mut self.wall_offset, measure_wall_offset());
        self.wall_offset.abs_diff(before) > JUMP_NANOS
    }
}

/// A clock shared by many threads. Almost all reads take no lock.
#[derive(Debug)]
pub(crate) struct SharedClock {
    clock: Mutex<Clock>,
    /// The node's wall time minus boot time at the last reading of `clock`, in nanoseconds.
    node_offset: AtomicU64,
    /// The system's wall time minus boot time at the last check for a jump, in nanoseconds.
    checked_offset: AtomicU64,
    /// The boot time until which the cached offsets are valid.
    until: AtomicU64,
}

impl SharedClock {
    /// Creates a clock that starts at the system's current wall time, like [`Clock::start`].
    pub(crate) fn start() -> Self {
        let (clock, [node_offset, checked_offset, until]) =
            (Mutex::new(Clock::start()), Default::default());
        Self { clock, node_offset, checked_offset, until }
    }

    /// Returns the time, calling `check` first if the wall clock may have jumped since the last
    /// check. The returned wall time can go back by a few microseconds.
    #[inline]
    pub(crate) fn now(&self, check: impl FnOnce(&mut Clock)) -> Now {
        let boot = boot_nanos();
        // The coarse clock jumps together with the precise one and is five times faster to read.
        let wall_offset = nanos(ClockId::RealtimeCoarse).wrapping_sub(boot);
        // Acquire: a thread that sees this offset also sees the effects of the check that preceded
        // it.
        let drift = wall_offset.abs_diff(self.checked_offset.load(Ordering::Acquire));
        let may_have_jumped = drift > JUMP_NANOS - COARSE_NANOS;
        self.cached(boot).filter(|_| !may_have_jumped).unwrap_or_else(|| self.read(check))
    }

    /// Like [`SharedClock::now`], for callers that rely on no lease. Reads only the boot time, and
    /// calls `check` only about once per [`CACHE_NANOS`].
    #[inline]
    pub(crate) fn now_unchecked(&self, check: impl FnOnce(&mut Clock)) -> Now {
        self.cached(boot_nanos()).unwrap_or_else(|| self.read(check))
    }

    /// Converts `boot` to a time using the cached offset, or returns `None` if the cache has
    /// expired.
    #[inline]
    fn cached(&self, boot: u64) -> Option<Now> {
        if boot >= self.until.load(Ordering::Acquire) {
            return None;
        }
        let unix = boot.wrapping_add(self.node_offset.load(Ordering::Relaxed));
        Some(Now { instant: Instant(boot), unix_micros: unix / 1000 })
    }

    #[cold]
    #[inline(never)]
    fn read(&self, check: impl FnOnce(&mut Clock)) -> Now {
        let mut clock = self.clock.lock();
        // Take the offset before the checked reading, so that the next caller notices a jump in
        // between.
        let wall_offset = wall_nanos().wrapping_sub(boot_nanos());
        let now = clock.now();
        check(&mut clock);
        let node_offset = (now.unix_micros * 1000).wrapping_sub(now.instant.0);
        self.node_offset.store(node_offset, Ordering::Relaxed);
        self.checked_offset.store(wall_offset, Ordering::Release);
        self.until.store(now.instant.0 + CACHE_NANOS, Ordering::Release);
        now
    }
}

/// A timestamp with a resolution of a few milliseconds. That is enough for request timeouts, and it
/// is five times faster to read than a precise one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CoarseInstant(u64);

impl CoarseInstant {
    pub(crate) fn now() -> Self {
        Self(nanos(ClockId::MonotonicCoarse))
    }

    /// Returns the time since this timestamp.
    pub(crate) fn elapsed(self) -> Duration {
        Duration::from_nanos(Self::now().0.saturating_sub(self.0))
    }
}

/// Returns the CPU time that the calling thread has used, in nanoseconds.
pub(crate) fn thread_cpu_nanos() -> u64 {
    nanos(ClockId::ThreadCPUTime)
}

/// Returns `CLOCK_BOOTTIME`, which is monotonic and keeps running during suspend.
pub(crate) fn boot_time() -> Instant {
    Instant(boot_nanos())
}

/// Returns wall time minus boot time in nanoseconds. Retries up to 100 times to get readings less
/// than a millisecond apart.
fn measure_wall_offset() -> u64 {
    let mut wall_offset = 0;
    for _ in 0..100 {
        let (before, wall, after) = (boot_nanos(), wall_nanos(), boot_nanos());
        wall_offset = wall.saturating_sub(before);
        if after - before < 1_000_000 {
            break;
        }
    }
    wall_offset
}

fn boot_nanos() -> u64 {
    nanos(ClockId::Boottime)
}

fn wall_nanos() -> u64 {
    nanos(ClockId::Realtime)
}

fn nanos(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(time.tv_nsec).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_clock_matches_a_private_one_and_checks_after_a_jump() {
        let (shared, mut own) = (SharedClock::start(), Clock::start());
        let mut last = shared.now(|_| ());
        for _ in 0..100_000 {
            let (now, own) = (shared.now_unchecked(|_| ()), own.now());
            assert!(last.instant <= now.instant && last.unix_micros <= now.unix_micros + 1000);
            assert!(now.unix_micros.abs_diff(own.unix_micros) < 1_000_000);
            last = now;
        }
        // Simulate a jump of the wall clock since the last reading.
        shared.until.store(u64::MAX, Ordering::Relaxed);
        shared.checked_offset.fetch_sub(2 * JUMP_NANOS, Ordering::Relaxed);
        let checks = std::cell::Cell::new(0);
        let check = |_: &mut Clock| checks.set(checks.get() + 1);
        shared.now_unchecked(check);
        assert_eq!(checks.get(), 0, "an unchecked read does not look for jumps");
        shared.now(check);
        assert_eq!(checks.get(), 1);
        shared.until.store(u64::MAX, Ordering::Relaxed);
        shared.now(check);
        assert_eq!(checks.get(), 1, "a jump is checked only once");
    }

    #[test]
    fn clock_is_monotonic_and_follows_the_system_wall_time() {
        let mut clock = Clock::start();
        let (first, second) = (clock.now(), clock.now());
        assert!(first.instant <= second.instant && first.unix_micros <= second.unix_micros);
        assert!(first.unix_micros.abs_diff(wall_nanos() / 1000) < 1_000_000);
        // Simulate preemption between the two readings.
        clock.node.read(boot_nanos(), wall_nanos() + 2 * JUMP_NANOS);
        assert!(!clock.has_jumped(), "preemption is not mistaken for a clock jump");
    }
}
