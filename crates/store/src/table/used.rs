//! The set of a namespace's tables that have entries, so that commands on all keys skip the others.

use alloc::boxed::Box;
use core::iter;

/// One bit for each table of a shard.
#[derive(Debug)]
pub(crate) struct UsedTables(Box<[u64]>);

impl UsedTables {
    pub(crate) fn new(table_count: usize) -> Self {
        Self(alloc::vec![0; table_count.div_ceil(64)].into())
    }

    /// Returns the memory of a set for `table_count` tables, in bytes.
    pub(crate) fn len_for(table_count: usize) -> usize {
        table_count.div_ceil(64) * size_of::<u64>()
    }

    /// Records that a table now has `len` entries.
    #[inline]
    pub(crate) fn record_len(&mut self, table_idx: usize, len: usize) {
        let word = &mut self.0[table_idx / 64];
        *word = *word & !(1 << (table_idx % 64)) | u64::from(len > 0) << (table_idx % 64);
    }

    /// Iterates over the indexes from `first` on, in ascending order.
    pub(crate) fn iter(&self, first: usize) -> impl Iterator<Item = usize> {
        let mut at = first / 64;
        let mut word = self.0.get(at).map_or(0, |word| word & u64::MAX << (first % 64));
        iter::from_fn(move || {
            while word == 0 {
                at += 1;
                word = *self.0.get(at)?;
            }
            let bit = word.trailing_zeros() as usize;
            word &= word - 1;
            Some(at * 64 + bit)
        })
    }
}
