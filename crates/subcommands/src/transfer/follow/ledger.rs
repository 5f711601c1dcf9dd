//! The keys that the commands of the stream must not be applied to.
//!
//! A key is *stale* until it has been read from the source. It then reflects the stream up to the
//! offset of that read, which may be ahead of the commands that have been applied.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

/// The offset of a stale key. Its next copy will reflect every command so far.
const STALE: u64 = u64::MAX;
/// The bytes that a key takes in addition to its name.
const KEY_OVERHEAD_LEN: usize = 96;

#[derive(Default)]
pub(super) struct Ledger {
    /// The offset up to which each key, by its source database, needs no commands.
    offsets: BTreeMap<u64, BTreeMap<Vec<u8>, u64>>,
    /// The stale keys, oldest first.
    stale: VecDeque<(u64, Vec<u8>)>,
    len: usize,
    copied_count: u64,
}

impl Ledger {
    /// Returns the approximate memory of the keys, in bytes.
    pub(super) fn memory_len(&self) -> usize {
        self.len
    }

    pub(super) fn copied_count(&self) -> u64 {
        self.copied_count
    }

    pub(super) fn stale_count(&self) -> usize {
        self.stale.len()
    }

    /// Returns whether a key needs no command that ends at `offset`.
    pub(super) fn covers(&self, database: u64, key: &[u8], offset: u64) -> bool {
        let known = self.offsets.get(&database).and_then(|keys| keys.get(key));
        known.is_some_and(|known| *known >= offset)
    }

    pub(super) fn is_stale(&self, database: u64, key: &[u8]) -> bool {
        self.covers(database, key, STALE)
    }

    pub(super) fn mark_stale(&mut self, database: u64, key: &[u8]) {
        if self.is_stale(database, key) {
            return;
        }
        if self.offsets.entry(database).or_default().insert(key.to_vec(), STALE).is_none() {
            self.len += key.len() + KEY_OVERHEAD_LEN;
        }
        self.stale.push_back((database, key.to_vec()));
    }

    /// Returns whether a command that ends at `offset` can be applied to its keys. If only some are
    /// covered, the others become stale.
    pub(super) fn admits(&mut self, database: u64, keys: &[&[u8]], offset: u64) -> bool {
        if !keys.iter().any(|key| self.covers(database, key, offset)) {
            return true;
        }
        self.bypass(database, keys, offset);
        false
    }

    /// Records that a command that ends at `offset` is not applied.
    pub(super) fn bypass(&mut self, database: u64, keys: &[&[u8]], offset: u64) {
        for key in keys {
            if !self.covers(database, key, offset) {
                self.mark_stale(database, key);
            }
        }
    }

    /// Returns up to `count_max` of the oldest stale keys, all of one database.
    pub(super) fn oldest_stale(&mut self, count_max: usize) -> Option<(u64, Vec<Vec<u8>>)> {
        let (database, count) = (self.stale.front()?.0, count_max.min(self.stale.len()));
        // The order within a batch does not matter.
        let mut first = Vec::from_iter(self.stale.drain(..count));
        first.sort_by_key(|it| it.0 != database);
        let keys = first.iter().take_while(|it| it.0 == database).map(|it| it.1.clone()).collect();
        first.into_iter().rev().for_each(|it| self.stale.push_front(it));
        Some((database, keys))
    }

    /// Records that the oldest stale key was copied at `offset`.
    pub(super) fn copied(&mut self, offset: u64) {
        let Some((database, key)) = self.stale.pop_front() else { return };
        self.offsets.entry(database).or_default().insert(key, offset);
        self.copied_count += 1;
    }

    /// Forgets the keys that the stream has caught up with.
    pub(super) fn advance(&mut self, applied: u64) {
        self.offsets.retain(|_, keys| {
            keys.retain(|key, offset| {
                self.len -= if *offset > applied { 0 } else { key.len() + KEY_OVERHEAD_LEN };
                *offset > applied
            });
            !keys.is_empty()
        });
    }

    /// Makes the copies that are ahead of `applied` stale. With `swapped`, so are the same names in
    /// the other of two databases.
    pub(super) fn distrust(&mut self, applied: u64, swapped: Option<[u64; 2]>) {
        self.advance(applied);
        let all =
            self.offsets.iter().flat_map(|(db, keys)| keys.keys().map(|key| (*db, key.clone())));
        for (database, key) in Vec::from_iter(all) {
            let pair = swapped.filter(|pair| pair.contains(&database)).unwrap_or([database; 2]);
            pair.into_iter().for_each(|database| self.mark_stale(database, &key));
        }
    }
}
