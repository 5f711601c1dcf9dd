//! Converts between the Unix times that clients use and the deadlines of a slot's entries.

use ringhold_types::time::UnixTime;

use super::Call;
use super::diversion::CallContext;

/// A slot clock that is at most this many milliseconds ahead of the node's counts as equal to it.
/// Ordinary skew after a failover then does not change how a deadline reads back.
const SKEW_MAX_MS: u64 = 1000;

/// The relation between wall time and the node's deadline clock during one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WallTime {
    /// The node's deadline clock.
    now: UnixTime,
    /// Wall time minus the deadline clock.
    offset_ms: i64,
}

impl WallTime {
    /// Returns the relation for a clock that shows `now` at the Unix time `wall_ms`.
    pub(super) fn at(now: UnixTime, wall_ms: u64) -> Self {
        Self { now, offset_ms: wall_ms.wrapping_sub(now.0).cast_signed() }
    }

    /// Returns the time on a slot's clock that corresponds to the Unix time `unix_ms`. `clock` is
    /// the slot's current time.
    pub(super) fn to_deadline(self, unix_ms: i64, clock: UnixTime) -> i64 {
        unix_ms.saturating_sub(self.offset_of(clock))
    }

    /// The inverse of [`WallTime::to_deadline`].
    pub(crate) fn to_unix(self, deadline_ms: i64, clock: UnixTime) -> i64 {
        deadline_ms.saturating_add(self.offset_of(clock))
    }

    /// Returns the current Unix time in milliseconds.
    pub(super) fn unix_ms(self) -> i64 {
        self.offset_ms.saturating_add_unsigned(self.now.as_millis())
    }

    fn offset_of(self, clock: UnixTime) -> i64 {
        let ahead_ms = clock.as_millis().saturating_sub(self.now.as_millis());
        self.offset_ms.saturating_sub_unsigned(if ahead_ms > SKEW_MAX_MS { ahead_ms } else { 0 })
    }
}

impl Call<'_, '_> {
    pub(crate) fn wall_time(&self) -> WallTime {
        if let Some(CallContext { time, .. }) = self.context() {
            return WallTime::at(UnixTime(time.clock_us / 1000), time.wall_ms);
        }
        WallTime { now: self.now.unix(), offset_ms: self.node.clock.wall_offset_ms() }
    }
}
