//! The statistics of one slot's entries.

use ringhold_types::entry::Lifetime;

use super::part::PART_LEN_MAX;
use crate::entry::Eviction;
use crate::item::ALIGN;

/// The statistics of a table of any size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) item_bytes: u64,
    /// Number of entries that have [`Lifetime::Cached`].
    pub(crate) cached: u64,
    /// Number of entries that have a deadline.
    pub(crate) expiring: u64,
}

impl Counts {
    /// Records that an entry's lifetime has changed. A missing entry counts as persistent.
    #[inline]
    pub(crate) fn record_lifetime(&mut self, before: Lifetime, after: Lifetime) {
        let change = |count: &mut u64, lifetime: Lifetime| {
            *count = *count + u64::from(after == lifetime) - u64::from(before == lifetime);
        };
        change(&mut self.cached, Lifetime::Cached);
        change(&mut self.expiring, Lifetime::Expiring);
    }

    /// Returns how many entries may be evicted, out of a total of `entry_count`.
    pub(crate) fn evictable(self, eviction: Eviction, entry_count: u64) -> u64 {
        match eviction {
            Eviction::All => entry_count,
            Eviction::Cached => self.cached + self.expiring,
            Eviction::Volatile => self.expiring,
            Eviction::Off => 0,
        }
    }
}

/// The [`Counts`] of a table that has not been split, in the 8 bytes that the directory has left.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PackedCounts {
    /// In units of [`ALIGN`]. An item has at most 2^16 of them.
    item_units: u32,
    cached: u16,
    expiring: u16,
}

const _: () = assert!(PART_LEN_MAX <= u16::MAX as u32, "the counts of one part fit");

impl From<PackedCounts> for Counts {
    #[inline]
    fn from(packed: PackedCounts) -> Self {
        Self {
            item_bytes: u64::from(packed.item_units) * ALIGN as u64,
            cached: packed.cached.into(),
            expiring: packed.expiring.into(),
        }
    }
}

impl PackedCounts {
    #[inline]
    pub(super) fn of(counts: Counts) -> Self {
        const FITS: &str = "a table is split before its counts overflow";
        Self {
            item_units: (counts.item_bytes / ALIGN as u64).try_into().expect(FITS),
            cached: counts.cached.try_into().expect(FITS),
            expiring: counts.expiring.try_into().expect(FITS),
        }
    }
}
