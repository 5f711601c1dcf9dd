//! Simulated host clocks, which map true time to the time that a machine reads.
//!
//! The monotonic clock starts at an arbitrary origin and runs within ±[`RATE_MAX_PPM`] of true
//! time, at a rate that may change. Like `CLOCK_BOOTTIME`, it keeps running while the process is
//! paused. The wall clock follows the monotonic clock at an offset that may jump in either
//! direction.

use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant, Now};

use crate::machine::HostId;
use crate::time::{Moment, SECOND, nanos};

/// Maximum clock drift that the protocols assume, in parts per million.
pub(crate) const RATE_MAX_PPM: u32 = 40_000;

const PER_MILLION: u64 = 1_000_000;

/// The monotonic clock and wall clock of one host.
#[derive(Clone, Debug)]
pub(crate) struct HostClock {
    /// True time of the last rate change. `base_local` is the local time at that point.
    base: Moment,
    base_local: u64,
    /// Local nanoseconds per million true nanoseconds.
    rate: u64,
    /// Wall time at local time 0, in microseconds since the Unix epoch. May be far from the truth.
    wall_offset: u64,
}

impl HostClock {
    /// Creates a clock without drift that starts at local time 0 and wall time `wall_micros`.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn exact(wall_micros: u64) -> Self {
        Self { base: Moment::ZERO, base_local: 0, rate: 1_000_000, wall_offset: wall_micros }
    }

    /// Creates a clock with a random uptime of up to 30 days and a wall time within 100 ms of the
    /// start of 2026.
    #[must_use]
    pub(crate) fn random(prng: &mut Prng) -> Self {
        let base_local = prng.below(30 * 86_400 * SECOND);
        let wall = 1_767_225_600_000_000 + prng.below(100_000);
        let wall_offset = wall - base_local / 1000;
        Self { base: Moment::ZERO, base_local, rate: 1_000_000, wall_offset }
    }

    /// Sets the clock rate to `rate_ppm` from time `at` on. A rate of 1,000,000 means no drift.
    ///
    /// # Panics
    ///
    /// Panics if the drift is more than twice [`RATE_MAX_PPM`].
    pub(crate) fn set_rate(&mut self, at: Moment, rate_ppm: u32) {
        assert!(rate_ppm.abs_diff(1_000_000) <= 2 * RATE_MAX_PPM, "clock rate is out of range");
        self.base_local = self.local(at).0;
        self.base = at;
        self.rate = u64::from(rate_ppm);
    }

    /// Steps the wall clock by `micros`. The monotonic clock is unaffected.
    pub(crate) fn jump_wall(&mut self, micros: i64) {
        self.wall_offset = self.wall_offset.saturating_add_signed(micros);
    }

    /// Steps both clocks ahead, which breaks the assumption on their rate.
    pub(crate) fn jump(&mut self, by: Duration) {
        self.base_local += nanos(by);
    }

    /// Returns the monotonic time at `at`, which must not precede the last rate change.
    #[must_use]
    pub(crate) fn local(&self, at: Moment) -> Instant {
        let passed = at.0 - self.base.0;
        // Scale whole millions and the remainder separately to avoid overflow and loss of
        // precision.
        let (whole, rest) = (passed / PER_MILLION, passed % PER_MILLION);
        Instant(self.base_local + whole * self.rate + rest * self.rate / PER_MILLION)
    }

    /// Reads both clocks as the process sees them.
    pub(crate) fn read(&self, at: Moment) -> Now {
        let instant = self.local(at);
        Now { instant, unix_micros: self.wall_offset + instant.0 / 1000 }
    }

    /// Returns the first true time at which the monotonic clock reaches `local` at its current
    /// rate. The result never precedes the last rate change.
    #[must_use]
    pub(crate) fn when(&self, local: Instant) -> Moment {
        let ahead = local.0.saturating_sub(self.base_local);
        let (whole, rest) = (ahead / self.rate, ahead % self.rate);
        let rest = (rest * PER_MILLION).div_ceil(self.rate);
        let passed = whole.saturating_mul(PER_MILLION).saturating_add(rest);
        Moment(self.base.0.saturating_add(passed))
    }
}

/// Tracks the skew between node clocks during a run.
///
/// An entry with a TTL may expire early by this much, because a slot's clock continues on another
/// node when its primary changes.
#[derive(Clone, Debug, Default)]
pub struct ClockSkew {
    /// Latest offset of each host's deadline clock from true time, in microseconds.
    nodes: Vec<Option<i64>>,
    /// The minimum offset, recorded whenever it changes.
    minimum: Vec<(Moment, i64)>,
    /// The running maximum offset. It never decreases, because a slot keeps the latest time it has
    /// seen.
    maximum: Vec<(Moment, i64)>,
}

impl ClockSkew {
    /// Records a reading of a node's clock.
    pub(crate) fn record(&mut self, node: HostId, at: Moment, now: Now) {
        let ahead = now.unix_micros.cast_signed() - (at.0 / 1000).cast_signed();
        if self.nodes.len() <= node.idx() {
            self.nodes.resize(node.idx() + 1, None);
        }
        if self.nodes[node.idx()].replace(ahead) == Some(ahead) {
            return;
        }
        let minimum = self.nodes.iter().flatten().copied().min().unwrap_or(ahead);
        if self.minimum.last().is_none_or(|last| last.1 != minimum) {
            self.minimum.push((at, minimum));
        }
        if self.maximum.last().is_none_or(|last| last.1 < ahead) {
            self.maximum.push((at, ahead));
        }
    }

    /// Returns how far any clock up to `to` may have been ahead of any clock in use since `from`.
    #[must_use]
    pub fn between(&self, from: Moment, to: Moment) -> Duration {
        let until = |list: &[(Moment, i64)], at| list.partition_point(|known| known.0 <= at);
        let maximum = self.maximum[..until(&self.maximum, to)].last();
        let since = until(&self.minimum, from).saturating_sub(1);
        let minimum =
            self.minimum[since..until(&self.minimum, to).max(since)].iter().map(|it| it.1).min();
        let (Some(maximum), Some(minimum)) = (maximum, minimum) else { return Duration::ZERO };
        Duration::from_micros(u64::try_from(maximum.1 - minimum).unwrap_or(0))
    }
}
