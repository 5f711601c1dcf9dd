//! Tracks how many of a namespace's entries have a deadline, and their mean TTL.

use ringhold_types::time::{Duration, UnixTime};

/// Statistics of the entries that have a deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TtlStats {
    /// Number of such entries, including expired ones that have not been reclaimed.
    pub count: u64,
    /// Sum of their deadlines, in Unix milliseconds.
    sum_ms: u128,
    /// Whether the sum is an estimate. Clearing a slot scales it down instead of reading the slot's
    /// entries. The count is always exact.
    pub(crate) is_estimated: bool,
}

impl TtlStats {
    /// Records that an entry's deadline changed from `before` to `after`. Pass `None` as `before`
    /// for an insert and as `after` for a removal.
    pub(crate) fn record_change(&mut self, before: Option<UnixTime>, after: Option<UnixTime>) {
        if let Some(UnixTime(before)) = before {
            self.count -= 1;
            self.sum_ms = self.sum_ms.saturating_sub(u128::from(before));
            if self.count == 0 {
                *self = Self::default();
            }
        }
        if let Some(UnixTime(after)) = after {
            self.count += 1;
            self.sum_ms += u128::from(after);
        }
    }

    /// Returns the statistics of `count` of these entries, assuming that they have the same mean.
    #[must_use]
    pub(crate) fn subset(self, count: u64) -> Self {
        if count == self.count {
            return self;
        }
        let sum_ms = self.sum_ms * u128::from(count) / u128::from(self.count.max(1));
        Self { count, sum_ms, is_estimated: count > 0 }
    }

    /// Combines the statistics of two disjoint sets of entries.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        Self {
            count: self.count + other.count,
            sum_ms: self.sum_ms + other.sum_ms,
            is_estimated: self.is_estimated || other.is_estimated,
        }
    }

    /// Returns the mean remaining TTL at `now`, or zero if no entry has a deadline.
    #[must_use]
    pub fn ttl_mean(self, now: UnixTime) -> Duration {
        let mean = self.sum_ms.checked_div(u128::from(self.count)).unwrap_or(0);
        Duration::from_millis(u64::try_from(mean).unwrap_or(u64::MAX).saturating_sub(now.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_and_mean_ttl_follow_deadline_changes() {
        let mut all = TtlStats::default();
        assert_eq!((all.count, all.ttl_mean(UnixTime(5))), (0, Duration::ZERO));
        all.record_change(None, Some(UnixTime(1_000)));
        all.record_change(None, Some(UnixTime(4_000)));
        all.record_change(None, None);
        assert_eq!((all.count, all.ttl_mean(UnixTime(500))), (2, Duration::from_secs(2)));
        all.record_change(Some(UnixTime(4_000)), Some(UnixTime(2_000)));
        assert_eq!(all.ttl_mean(UnixTime(500)), Duration::from_secs(1));
        let half = all.subset(1);
        assert_eq!((half.count, half.ttl_mean(UnixTime(500))), (1, Duration::from_secs(1)));
        assert_eq!(half.merge(half).count, 2);
        assert_eq!(all.subset(0), TtlStats::default());
        all.record_change(Some(UnixTime(1_000)), None);
        all.record_change(Some(UnixTime(2_000)), None);
        assert_eq!(all, TtlStats::default());
    }
}
