//! The tracking clients, on any node, that have read each key of this primary.
//!
//! A key leaves the table when it changes. The table is bounded, and a key that is evicted from it
//! is invalidated as if it had changed. A sweep removes the clients that have disconnected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::key_filter::KeyFilter;
use super::{KeyId, Party};

/// Maximum memory of the table, in bytes.
const TABLE_LEN_MAX: u64 = 64 << 20;
/// The table also stays below the node's memory limit divided by this.
const MEMORY_DIVISOR: u64 = 8;
/// Memory of an entry apart from its key and its readers, in bytes.
const ENTRY_OVERHEAD_LEN: usize = 128;
/// Number of keys that one step of a sweep examines.
const SWEEP_STEP_COUNT: usize = 512;

#[derive(Debug)]
pub(super) struct Tracked {
    pub(super) key: Arc<[u8]>,
    /// Sorted.
    pub(super) readers: Vec<Party>,
}

impl Tracked {
    fn len(&self) -> usize {
        ENTRY_OVERHEAD_LEN + self.key.len() + self.readers.capacity() * size_of::<Party>()
    }
}

#[derive(Debug)]
pub(super) struct Readers {
    /// Maximum number of keys, or 0 if only their memory counts.
    pub(super) count_max: u64,
    keys: BTreeMap<KeyId, Tracked>,
    len: usize,
    /// The last evicted key. Eviction goes around in hash order, so every key gets its turn.
    hand: Option<KeyId>,
    filter: KeyFilter,
    /// The clients that have disconnected since the last sweep began.
    gone: BTreeSet<Party>,
    /// The next key of the sweep in progress, and the clients that it removes.
    sweep: Option<(KeyId, BTreeSet<Party>)>,
}

impl Readers {
    pub(super) fn new(filter: KeyFilter) -> Self {
        let (keys, gone) = Default::default();
        Self { keys, len: 0, hand: None, count_max: 0, filter, gone, sweep: None }
    }

    pub(super) fn key_count(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = (KeyId, &[u8])> {
        self.keys.iter().map(|(id, it)| (*id, &*it.key))
    }

    /// Removes and returns the entry of another key with the same hash as `key`.
    pub(super) fn take_collision(&mut self, id: KeyId, key: &[u8]) -> Option<Tracked> {
        if *self.keys.get(&id)?.key == *key { None } else { self.take(id) }
    }

    pub(super) fn add(&mut self, id: KeyId, key: &[u8], reader: Party) {
        let tracked = self.keys.entry(id).or_insert_with(|| {
            let tracked = Tracked { key: key.into(), readers: Vec::with_capacity(1) };
            self.filter.add(id);
            self.len += tracked.len();
            tracked
        });
        if let Err(idx) = tracked.readers.binary_search(&reader) {
            self.len -= tracked.len();
            tracked.readers.insert(idx, reader);
            self.len += tracked.len();
        }
    }

    pub(super) fn take(&mut self, id: KeyId) -> Option<Tracked> {
        let tracked = self.keys.remove(&id)?;
        self.filter.remove(id);
        self.len -= tracked.len();
        Some(tracked)
    }

    /// Removes and returns an entry if the table is too large for a node with `memory` bytes.
    pub(super) fn evict(&mut self, memory: u64) -> Option<(KeyId, Tracked)> {
        let has_too_many = (1..self.keys.len() as u64).contains(&self.count_max);
        if !has_too_many && self.len as u64 <= TABLE_LEN_MAX.min(memory / MEMORY_DIVISOR) {
            return None;
        }
        let next = self.hand.and_then(|hand| self.keys.range(hand..).next());
        let id = *next.or_else(|| self.keys.first_key_value())?.0;
        self.hand = Some(id);
        Some((id, self.take(id)?))
    }

    /// Makes the next sweep remove `reader`, which must never read again.
    pub(super) fn forget(&mut self, reader: Party) {
        self.gone.extend((!self.keys.is_empty()).then_some(reader));
    }

    /// Takes one step of a sweep, if there are clients to remove.
    pub(super) fn tick(&mut self) {
        let Some((start, gone)) = self.sweep.take().or_else(|| {
            let gone = Some(std::mem::take(&mut self.gone)).filter(|it| !it.is_empty())?;
            Some((*self.keys.first_key_value()?.0, gone))
        }) else {
            return;
        };
        let (mut rest, mut unread) = (self.keys.range_mut(start..), Vec::new());
        for (id, tracked) in rest.by_ref().take(SWEEP_STEP_COUNT) {
            tracked.readers.retain(|it| !gone.contains(it));
            unread.extend(tracked.readers.is_empty().then_some(*id));
        }
        self.sweep = rest.next().map(|(id, _)| (*id, gone));
        unread.into_iter().for_each(|id| drop(self.take(id)));
    }

    pub(super) fn clear(&mut self) {
        std::mem::take(&mut self.keys).into_keys().for_each(|id| self.filter.remove(id));
        self.len = 0;
    }
}
