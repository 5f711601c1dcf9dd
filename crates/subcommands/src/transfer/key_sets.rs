//! Sets of keys that do not store the names.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher as _};

/// The number of bits of a [`KeyFilter`], which takes 16 MiB. With 10 million keys, 2% of the
/// others appear to be in it.
const FILTER_BITS: u64 = 1 << 27;

pub(super) fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// An exact set of keys with their databases. It takes about 25 bytes per key.
#[derive(Default)]
pub(super) struct KeySet(BTreeSet<[u64; 2]>);

impl KeySet {
    fn id(database: u64, key: &[u8]) -> [u64; 2] {
        [0_u8, 1].map(|half| hash_of((half, database, key)))
    }

    pub(super) fn len(&self) -> u64 {
        self.0.len() as u64
    }

    /// Returns whether the key is new.
    pub(super) fn insert(&mut self, database: u64, key: &[u8]) -> bool {
        self.0.insert(Self::id(database, key))
    }

    pub(super) fn contains(&self, database: u64, key: &[u8]) -> bool {
        !self.0.is_empty() && self.0.contains(&Self::id(database, key))
    }

    /// Returns whether the key was in the set.
    pub(super) fn remove(&mut self, database: u64, key: &[u8]) -> bool {
        !self.0.is_empty() && self.0.remove(&Self::id(database, key))
    }
}

/// A Bloom filter of names: it has a fixed size, and may contain names that were never inserted.
#[derive(Default)]
pub(super) struct KeyFilter(Vec<u8>);

impl KeyFilter {
    fn bits(key: &[u8]) -> [(usize, u8); 2] {
        let hash = hash_of(key);
        let byte_idx = |bit| usize::try_from(bit % FILTER_BITS / 8).expect("the filter is small");
        [hash, hash >> 32].map(|bit| (byte_idx(bit), 1 << (bit % 8)))
    }

    pub(super) fn insert(&mut self, key: &[u8]) {
        if self.0.is_empty() {
            self.0 = vec![0; (FILTER_BITS / 8) as usize];
        }
        Self::bits(key).into_iter().for_each(|(idx, mask)| self.0[idx] |= mask);
    }

    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        !self.0.is_empty() && Self::bits(key).iter().all(|(idx, mask)| self.0[*idx] & mask != 0)
    }
}
