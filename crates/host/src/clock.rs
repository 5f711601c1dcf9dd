//! The node's clock, and the only place that reads real time.
//!
//! It reads `CLOCK_BOOTTIME` and the system's wall clock. A node's deadline clock and wall time are
//! derived from the former through its [`NodeClock`].
//!
//! Only Linux has that clock and the coarse ones. Other systems use `CLOCK_MONOTONIC` and
//! `CLOCK_REALTIME`. If the former stops during a suspend, the resume is detected as a jump.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use ringhold_types::clock::{JUMP_NANOS, NodeClock};
use ringhold_types::time::{Instant, Now};
#[cfg(target_os = "linux")]
use rustix::time::ClockId::{Boottime, MonotonicCoarse, RealtimeCoarse};
#[cfg(not(target_os = "linux"))]
use rustix::time::ClockId::{
    Monotonic as Boottime, Monotonic as MonotonicCoarse, Realtime as RealtimeCoarse,
};
use rustix::time::{ClockId, clock_gettime};

/// Upper bound on the lag of the coarse system clock, in nanoseconds: one timer interrupt period.
const COARSE_NANOS: u64 = 10_000_000;
/// How long a [`SharedClock`] goes without a check for a jump, in nanoseconds.
const CACHE_NANOS: u64 = 1_000_000;
/// Maximum error of a measured offset between the two system clocks, in nanoseconds.
const MEASURE_NANOS: u64 = 1_000_000;

/// A clock for one thread.
#[derive(Clone, Debug)]
pub struct Clock {
    /// `None` if this clock returns the system's wall time.
    node: Option<Arc<NodeClock>>,
    /// The system's wall time minus boot time at the last measurement, in nanoseconds.
    wall_offset: u64,
    has_jumped: bool,
}

impl Clock {
    /// Creates a clock that returns the system's wall time, steps included.
    #[must_use]
    pub fn start() -> Self {
        Self { node: None, wall_offset: measure_wall_offset(), has_jumped: false }
    }

    /// Creates a clock that returns the time on the deadline clock of a node.
    #[must_use]
    pub fn of(node: &Arc<NodeClock>) -> Self {
        Self { node: Some(Arc::clone(node)), ..Self::start() }
    }

    /// Reads the boot time and the wall time. Takes about 60 ns.
    pub fn now(&mut self) -> Now {
        let boot = boot_nanos();
        if boot.wrapping_add(self.wall_offset).abs_diff(wall_nanos()) > MEASURE_NANOS {
            self.measure();
        }
        let instant = Instant(boot);
        match &self.node {
            Some(node) => node.at(instant),
            None => Now { instant, unix_micros: boot.wrapping_add(self.wall_offset) / 1000 },
        }
    }

    /// Returns whether the system clocks have diverged since the last call.
    ///
    /// Either the wall clock was set or the boot-time clock stopped, as in a paused virtual
    /// machine. The two cases are indistinguishable.
    pub fn has_jumped(&mut self) -> bool {
        std::mem::take(&mut self.has_jumped)
    }

    /// Measures the offset again, since this thread may only have been preempted between two
    /// readings.
    #[cold]
    fn measure(&mut self) {
        let before = std::mem::replace(&mut self.wall_offset, measure_wall_offset());
        self.has_jumped |=
            self.wall_offset.wrapping_sub(before).cast_signed().unsigned_abs() > JUMP_NANOS;
    }
}

/// A node's deadline clock, shared by many threads. Almost all reads take no lock.
#[derive(Debug)]
pub struct SharedClock {
    node: Arc<NodeClock>,
    clock: Mutex<Clock>,
    /// The system's wall time minus boot time at the last check for a jump, in nanoseconds.
    checked_offset: AtomicU64,
    /// The boot time at which the next check is due.
    until: AtomicU64,
}

impl SharedClock {
    /// Creates a clock like [`Clock::of`].
    pub fn of(node: &Arc<NodeClock>) -> Self {
        let (clock, [checked_offset, until]) = (Mutex::new(Clock::of(node)), Default::default());
        Self { node: Arc::clone(node), clock, checked_offset, until }
    }

    /// Returns the time, calling `check` first if the wall clock may have jumped since the last
    /// check.
    #[inline]
    pub fn now(&self, check: impl FnOnce(&mut Clock)) -> Now {
        let boot = boot_nanos();
        // The coarse clock jumps together with the precise one and is five times faster to read.
        let wall_offset = nanos(RealtimeCoarse).wrapping_sub(boot);
        // Acquire: a thread that sees this offset also sees the effects of the check that preceded
        // it.
        let drift = wall_offset.abs_diff(self.checked_offset.load(Ordering::Acquire));
        let may_have_jumped = drift > JUMP_NANOS - COARSE_NANOS;
        self.cached(boot).filter(|_| !may_have_jumped).unwrap_or_else(|| self.read(check))
    }

    /// Like [`SharedClock::now`], for callers that rely on no lease. Reads only the boot time, and
    /// calls `check` only about once per [`CACHE_NANOS`].
    #[inline]
    pub fn now_unchecked(&self, check: impl FnOnce(&mut Clock)) -> Now {
        self.cached(boot_nanos()).unwrap_or_else(|| self.read(check))
    }

    /// Converts `boot` to a time, or returns `None` if a check is due.
    #[inline]
    fn cached(&self, boot: u64) -> Option<Now> {
        (boot < self.until.load(Ordering::Acquire)).then(|| self.node.at(Instant(boot)))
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
        self.checked_offset.store(wall_offset, Ordering::Release);
        self.until.store(now.instant.0 + CACHE_NANOS, Ordering::Release);
        now
    }
}

/// A timestamp with a resolution of a few milliseconds. That is enough for request timeouts, and it
/// is five times faster to read than a precise one.
#[derive(Clone, Copy, Debug)]
pub struct CoarseInstant(u64);

impl CoarseInstant {
    pub fn now() -> Self {
        Self(nanos(MonotonicCoarse))
    }

    /// Returns the time since this timestamp.
    pub fn elapsed(self) -> Duration {
        Duration::from_nanos(Self::now().0.saturating_sub(self.0))
    }
}

/// Returns the CPU time that the calling thread has used, in nanoseconds.
pub fn thread_cpu_nanos() -> u64 {
    nanos(ClockId::ThreadCPUTime)
}

/// Returns `CLOCK_BOOTTIME`, which is monotonic and keeps running during suspend.
pub fn boot_time() -> Instant {
    Instant(boot_nanos())
}

/// Returns wall time minus boot time in nanoseconds. Retries up to 100 times to get readings less
/// than a millisecond apart.
fn measure_wall_offset() -> u64 {
    let mut wall_offset = 0;
    for _ in 0..100 {
        let (before, wall, after) = (boot_nanos(), wall_nanos(), boot_nanos());
        wall_offset = wall.wrapping_sub(before);
        if after - before < MEASURE_NANOS {
            break;
        }
    }
    wall_offset
}

fn boot_nanos() -> u64 {
    nanos(Boottime)
}

/// Returns the CPU time that all threads of the process have used.
pub fn cpu_time() -> Duration {
    Duration::from_nanos(nanos(ClockId::ProcessCPUTime))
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
        let (node, mut own) = (Arc::<NodeClock>::default(), Clock::start());
        node.start(own.now());
        let shared = SharedClock::of(&node);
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
        // Preemption between the two readings causes a measurement.
        clock.measure();
        assert!(!clock.has_jumped(), "preemption is not mistaken for a clock jump");
    }

    #[test]
    fn step_of_the_wall_clock_is_followed_at_once_and_reported_once() {
        let mut clock = Clock::start();
        clock.wall_offset -= 3_600_000_000_000;
        assert!(clock.now().unix_micros.abs_diff(wall_nanos() / 1000) < 1_000_000);
        assert_eq!([clock.has_jumped(), clock.has_jumped()], [true, false]);
    }
}
