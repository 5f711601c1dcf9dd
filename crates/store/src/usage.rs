//! Counters of a namespace's segments and large values, by queue and by whether the segments hold
//! entries with a TTL.

use crate::segment::{Queue, SegmentKind};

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

/// A [`Usage`] for each queue, first without a TTL and then with one.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct UsageTable([[Usage; 2]; 3]);

impl UsageTable {
    /// Returns the counters that segments of `kind` belong to.
    #[inline]
    pub(crate) fn of(&mut self, kind: SegmentKind) -> &mut Usage {
        &mut self.0[kind.queue.idx()][usize::from(kind.class != 0)]
    }

    pub(crate) fn queue(&self, queue: Queue) -> Usage {
        let [without_ttl, with_ttl] = self.0[queue.idx()];
        without_ttl.plus(with_ttl)
    }

    pub(crate) fn queue_with_ttl(&self, queue: Queue) -> Usage {
        self.0[queue.idx()][1]
    }

    pub(crate) fn without_ttl(&self) -> Usage {
        self.0.iter().fold(Usage::default(), |sum, row| sum.plus(row[0]))
    }

    pub(crate) fn with_ttl(&self) -> Usage {
        self.0.iter().fold(Usage::default(), |sum, row| sum.plus(row[1]))
    }

    pub(crate) fn total(&self) -> Usage {
        self.without_ttl().plus(self.with_ttl())
    }
}
