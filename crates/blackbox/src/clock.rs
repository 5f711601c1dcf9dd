//! The only module in this crate that reads the clock or sleeps.

use std::time::{Duration, Instant};

/// A monotonic clock that measures time since its creation. Copies share the same origin.
#[derive(Clone, Copy, Debug)]
pub struct Clock(Instant);

impl Clock {
    /// Starts a clock at zero.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "tests of real processes need real time")]
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns the time since the clock started.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "tests of real processes need real time")]
    pub fn now(self) -> Duration {
        self.0.elapsed()
    }

    /// Sleeps for `duration`.
    pub fn wait(self, duration: Duration) {
        let end = self.now() + duration;
        while let Some(left) = end.checked_sub(self.now()).filter(|left| !left.is_zero()) {
            std::thread::park_timeout(left);
        }
    }

    /// Calls `poll` every few milliseconds until it returns a value. Returns `None` if `within`
    /// elapses first.
    pub fn wait_for<T>(self, within: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
        let end = self.now() + within;
        loop {
            if let Some(found) = poll() {
                return Some(found);
            }
            if self.now() >= end {
                return None;
            }
            self.wait(Duration::from_millis(5));
        }
    }
}
