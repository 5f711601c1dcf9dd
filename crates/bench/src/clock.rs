//! Clock access and sleeping for the benchmarks. No other module reads a clock directly.

use std::time::{Duration, Instant};

/// Returns the current instant.
#[expect(clippy::disallowed_methods, reason = "benchmarks measure real time")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Sleeps for `duration`. Used to wait for other processes.
pub(crate) fn wait(duration: Duration) {
    let end = now() + duration;
    while let Some(left) = end.checked_duration_since(now()).filter(|left| !left.is_zero()) {
        std::thread::park_timeout(left);
    }
}
