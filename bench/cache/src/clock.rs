//! Time measurement. No other module reads a clock.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// The time that a piece of work took.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    /// CPU time, user plus system.
    pub(crate) cpu: Duration,
    /// Wall-clock time.
    pub(crate) wall: Duration,
}

/// Runs `work` and returns its cost, counting the CPU time of all threads of this process.
#[expect(clippy::disallowed_methods, reason = "benchmarks measure real time")]
pub(crate) fn process_cost(work: impl FnOnce()) -> Cost {
    let (cpu, wall) = (time_of(ClockId::ProcessCPUTime), Instant::now());
    work();
    Cost { cpu: time_of(ClockId::ProcessCPUTime) - cpu, wall: wall.elapsed() }
}

/// Returns the CPU time that this thread has used so far.
pub(crate) fn thread_time() -> Duration {
    time_of(ClockId::ThreadCPUTime)
}

fn time_of(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    let nanos = u32::try_from(time.tv_nsec).unwrap_or(0);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), nanos)
}
