//! True time: the simulator's global clock, which no machine can read.

use ringhold_types::time::Duration;

/// One millisecond, in nanoseconds.
pub(crate) const MILLISECOND: u64 = 1_000_000;
/// One second, in nanoseconds.
pub(crate) const SECOND: u64 = 1000 * MILLISECOND;

/// A point in true time, in nanoseconds since the start of the simulation.
///
/// An `Instant`, in contrast, is a reading of one host's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(pub u64);

impl Moment {
    /// The start of the simulation.
    pub const ZERO: Self = Self(0);
    /// A time later than any event.
    pub(crate) const NEVER: Self = Self(u64::MAX);

    /// Adds `duration`, saturating at [`Self::NEVER`].
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(nanos(duration)))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Converts a duration to nanoseconds, saturating at `u64::MAX`.
#[must_use]
pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl core::fmt::Display for Moment {
    fn fmt(&self, text: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let micros = self.0 / 1000;
        write!(text, "{:>4}.{:06}", micros / 1_000_000, micros % 1_000_000)
    }
}
