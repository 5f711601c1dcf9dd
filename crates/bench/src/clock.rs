//! Clock access and sleeping for the benchmarks. No other module reads a clock directly.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// Returns the current instant.
#[expect(clippy::disallowed_methods, reason = "benchmarks measure real time")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Returns the CPU time that this thread has used so far, which excludes other activity on the
/// machine.
pub(crate) fn thread_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    let secs = u64::try_from(time.tv_sec).unwrap_or(0);
    Duration::new(secs, u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Sleeps for `duration`. Used to wait for other processes.
pub(crate) fn wait(duration: Duration) {
    let end = now() + duration;
    while let Some(left) = end.checked_duration_since(now()).filter(|left| !left.is_zero()) {
        std::thread::park_timeout(left);
    }
}
