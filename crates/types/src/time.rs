//! Distinct types for the three kinds of time: [`Instant`], [`UnixTime`] and [`Duration`].
//!
//! The I/O-free crates never read a clock. The I/O layer reads it once per batch of requests and
//! passes the reading down as [`Now`].

pub use core::time::Duration;

/// A reading of this node's monotonic clock, in nanoseconds from an arbitrary origin. Used for
/// local measurements such as timeouts and idle times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(pub u64);

impl Instant {
    /// Returns this instant plus `duration`, saturating on overflow.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than this instant.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// A wall-clock time, in milliseconds since 1970-01-01 UTC. Used for deadlines that are stored or
/// sent to other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixTime(pub u64);

impl UnixTime {
    /// The earliest time, at which no entry has expired.
    pub const ZERO: Self = Self(0);

    /// Returns this time plus `duration`, rounded down to whole milliseconds and saturating on
    /// overflow.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Returns the duration from `now` until this time, or zero if it has passed.
    #[must_use]
    pub fn remaining(self, now: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(now.0))
    }

    /// Returns the milliseconds since the Unix epoch.
    #[must_use]
    pub fn as_millis(self) -> u64 {
        self.0
    }
}

/// A reading of both clocks, taken after the requests that it applies to were received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// The monotonic time.
    pub instant: Instant,
    /// The time in Unix microseconds. This is the [deadline clock](crate::clock), except where a
    /// function states that it takes or returns wall time or a reading of the system's clocks.
    pub unix_micros: u64,
}

impl Now {
    /// Returns the time in Unix milliseconds, the resolution of deadlines.
    #[must_use]
    pub fn unix(self) -> UnixTime {
        UnixTime(self.unix_micros / 1000)
    }
}
