//! The keys that a running transaction has used. Evicting one of them would break its atomicity,
//! whereas evicting any other key is the same as evicting it before the transaction.

use hashbrown::HashTable;

/// A set of up to this capacity is kept for the next transaction.
const RETAINED_MAX: usize = 128;

/// A set of key hashes.
#[derive(Debug, Default)]
pub(crate) struct Pins(HashTable<u64>);

impl Pins {
    #[inline]
    pub(crate) fn add(&mut self, hash: u64) {
        self.0.entry(hash, |it| *it == hash, |it| *it).or_insert(hash);
    }

    #[inline]
    pub(crate) fn contains(&self, hash: u64) -> bool {
        !self.0.is_empty() && self.0.find(hash, |it| *it == hash).is_some()
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        if self.0.capacity() > RETAINED_MAX { *self = Self::default() } else { self.0.clear() }
    }
}
