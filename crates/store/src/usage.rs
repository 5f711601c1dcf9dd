//! Counters of a namespace's segments and large values, by queue and by lifetime.

use ringhold_types::entry::Lifetime;

use crate::entry::Eviction;
use crate::segment::{Queue, SegmentKind, lifetime_of};

/// The memory that a group of segments holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// Number of segments, open or sealed.
    pub(crate) segs: u64,
    /// Bytes of their buffers.
    pub(crate) buf_bytes: u64,
    /// Bytes of large values and their keys.
    pub(crate) large_bytes: u64,
    /// Dead bytes in sealed segments.
    pub(crate) dead: u64,
}

impl Usage {
    /// Returns the bytes of the segments and their large values.
    pub(crate) fn bytes(self) -> u64 {
        self.buf_bytes + self.large_bytes
    }

    fn plus(self, other: Self) -> Self {
        Self {
            segs: self.segs + other.segs,
            buf_bytes: self.buf_bytes + other.buf_bytes,
            large_bytes: self.large_bytes + other.large_bytes,
            dead: self.dead + other.dead,
        }
    }
}

const LIFETIMES: [Lifetime; 3] = [Lifetime::Persistent, Lifetime::Cached, Lifetime::Expiring];

/// A [`Usage`] for each queue and lifetime.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct UsageTable([[Usage; LIFETIMES.len()]; 3]);

impl UsageTable {
    /// Returns the counters that segments of `kind` belong to.
    #[inline]
    pub(crate) fn of(&mut self, kind: SegmentKind) -> &mut Usage {
        &mut self.0[kind.queue.idx()][lifetime_of(kind.class) as usize]
    }

    #[inline]
    pub(crate) fn queue(&self, queue: Queue) -> Usage {
        self.evictable_in(queue, Eviction::All)
    }

    #[inline]
    pub(crate) fn evictable_in(&self, queue: Queue, eviction: Eviction) -> Usage {
        sum(&self.0[queue.idx()..=queue.idx()], |lifetime| eviction.applies_to(lifetime))
    }

    #[inline]
    pub(crate) fn evictable(&self, eviction: Eviction) -> Usage {
        sum(&self.0, |lifetime| eviction.applies_to(lifetime))
    }

    #[inline]
    pub(crate) fn protected(&self, eviction: Eviction) -> Usage {
        sum(&self.0, |lifetime| !eviction.applies_to(lifetime))
    }

    #[inline]
    pub(crate) fn with_ttl(&self) -> Usage {
        self.evictable(Eviction::Volatile)
    }

    #[inline]
    pub(crate) fn total(&self) -> Usage {
        self.evictable(Eviction::All)
    }
}

#[inline(always)]
fn sum(rows: &[[Usage; LIFETIMES.len()]], is_counted: impl Fn(Lifetime) -> bool) -> Usage {
    let mut sum = Usage::default();
    for lifetime in LIFETIMES {
        if is_counted(lifetime) {
            sum = rows.iter().fold(sum, |sum, row| sum.plus(row[lifetime as usize]));
        }
    }
    sum
}
