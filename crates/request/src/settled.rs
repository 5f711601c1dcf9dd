//! The requests that a worker will never send again (docs/design/exactly-once.md).

use std::ops::Range;

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader};

/// Maximum number of ranges of open requests. Beyond it, the newest requests all count as open.
const OPEN_RANGES_MAX: usize = 4096;

/// A set of request numbers: those below a bound, except for some that are still open.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settled {
    below: u64,
    /// Ascending, disjoint and not empty.
    open: Vec<Range<u64>>,
}

impl Settled {
    /// Returns the numbers below `below` that are in none of the `open` ranges, or a subset of them
    /// if there are too many ranges.
    #[must_use]
    pub fn new(mut below: u64, mut open: Vec<Range<u64>>) -> Self {
        open.retain(|range| range.start < range.end);
        open.sort_unstable_by_key(|range| range.start);
        open.dedup_by(|next, last| {
            let is_adjacent = next.start <= last.end;
            if is_adjacent {
                last.end = last.end.max(next.end);
            }
            is_adjacent
        });
        if let Some(first_dropped) = open.get(OPEN_RANGES_MAX) {
            below = first_dropped.start;
            open.truncate(OPEN_RANGES_MAX);
        }
        Self { below, open }
    }

    /// Returns the number from which on no request is settled.
    #[must_use]
    pub fn below(&self) -> u64 {
        self.below
    }

    /// Returns whether request `number` is settled.
    #[inline]
    #[must_use]
    pub fn contains(&self, number: u64) -> bool {
        number < self.below && {
            let idx = self.open.partition_point(|range| range.end <= number);
            self.open.get(idx).is_none_or(|range| number < range.start)
        }
    }

    /// Returns whether this is a later report than `other` of the same worker. Requests only ever
    /// become settled, so a later report has more of them.
    #[must_use]
    pub fn is_newer_than(&self, other: &Self) -> bool {
        self.below >= other.below && self.count() > other.count()
    }

    fn count(&self) -> u64 {
        self.open.iter().fold(self.below, |count, it| count.saturating_sub(it.end - it.start))
    }
}

impl Encode for Settled {
    fn encode(&self, out: &mut Vec<u8>) {
        self.below.encode(out);
        (self.open.len() as u64).encode(out);
        let mut end = 0;
        for range in &self.open {
            (range.start - end).encode(out);
            (range.end - range.start).encode(out);
            end = range.end;
        }
    }
}

impl Decode for Settled {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        const INVALID: Malformed = Malformed::OutOfRange { field: "open requests" };
        let (below, count) = (u64::decode(reader)?, u64::decode(reader)?);
        if count > OPEN_RANGES_MAX as u64 {
            return Err(INVALID);
        }
        let (mut open, mut end) = (Vec::new(), 0u64);
        for _ in 0..count {
            let start = end.checked_add(u64::decode(reader)?).ok_or(INVALID)?;
            end = start.checked_add(u64::decode(reader)?).ok_or(INVALID)?;
            open.push(start..end);
        }
        Ok(Self { below, open })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_requests_are_not_settled() {
        let settled = Settled::new(12, vec![8..10, 2..3, 3..5, 9..9, 8..9]);
        let numbers = Vec::from_iter((0..14).filter(|it| settled.contains(*it)));
        assert_eq!(numbers, [0, 1, 5, 6, 7, 10, 11]);
        assert_eq!(Settled::from_bytes(&settled.to_bytes()), Ok(settled));
    }

    #[test]
    fn requests_beyond_the_last_range_stay_open() {
        let count = OPEN_RANGES_MAX as u64 + 10;
        let settled = Settled::new(2 * count, (0..count).map(|it| 2 * it..2 * it + 1).collect());
        assert!((0..count).all(|it| !settled.contains(2 * it)));
        assert!(settled.contains(1));
    }

    #[test]
    fn delayed_report_is_not_newer() {
        let open = |range| Settled::new(9, vec![range]);
        assert!(open(4..5).is_newer_than(&open(3..5)));
        assert!(!open(3..5).is_newer_than(&open(4..5)));
    }
}
