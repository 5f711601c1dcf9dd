//! Prefetches the keys of a block of requests together.
//!
//! Lookups run in stages. Each stage runs for all keys of the block before the next one starts, so
//! that the cache misses overlap. The read locks of the block's shards are taken once, in ascending
//! order, and plain reads are executed under them. A write must release them first. See "Batched
//! lookups" in docs/design/engine.md.

#[cfg(test)]
mod tests;

use arrayvec::ArrayVec;
use ringhold_cluster::replication::message::Message;
use ringhold_store::budget::SHARDS_MAX;
use ringhold_store::entry::Lookup;
use ringhold_store::hash::{HashSeed, KeyHash};
use ringhold_store::shard::{Probe, Search};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use crate::shard::locks::{ReadGuard, Shards};
use crate::shard::{Key, ShardState, effect};

/// Maximum number of requests in a block: enough to overlap cache misses, but few enough that
/// prefetched data is still cached when it is used.
pub(crate) const BLOCK_LEN: usize = 32;

/// Maximum number of keys of one command that are prefetched, which fit the core's own cache.
const KEYS_MAX: usize = 512;

/// A namespace id that never has entries.
const NO_NAMESPACE: NamespaceId = NamespaceId(u16::MAX);

/// Prefetches the entries that a peer's replication `messages` refer to, so that applying them does
/// not stall on memory. Returns one probe per message.
pub fn probe_messages(shards: &Shards, seed: HashSeed, messages: &[Message]) -> Vec<Probe> {
    let location = |message: &Message| {
        let key = message.body.effect().and_then(|effect| effect::first_key(effect, seed));
        // For a message without a key, prefetch only the slot's replication state.
        let (namespace, hash) = key.unwrap_or((NO_NAMESPACE, 0));
        Some(KeyLocation::new(namespace, KeyHash { slot: message.slot, hash }, true))
    };
    let mut block = Block::empty();
    let mut probes = Vec::with_capacity(messages.len());
    for chunk in messages.chunks(BLOCK_LEN) {
        let locations: ArrayVec<_, BLOCK_LEN> = chunk.iter().map(location).collect();
        block.open(shards, 0, locations.iter().copied());
        probes.extend(block.probes(0).iter().map(|LockedProbe { probe, .. }| *probe));
    }
    probes
}

/// Prefetches the entries of a request with several keys. The caller must hold no shard lock.
#[inline(never)]
pub fn prefetch_keys(shards: &Shards, keys: impl Iterator<Item = KeyLocation>) {
    let mut locations = keys.take(KEYS_MAX).map(Some).peekable();
    let mut block = Block::empty();
    while locations.peek().is_some() {
        let chunk: ArrayVec<_, BLOCK_LEN> = locations.by_ref().take(BLOCK_LEN).collect();
        block.open(shards, 0, chunk.iter().copied());
    }
}

/// Calls `read` for each of `keys` until it returns `None`, with all their shards locked and their
/// entries prefetched. The caller must hold no shard lock.
#[inline]
pub fn read_keys(
    shards: &Shards,
    keys: &[Key<'_>],
    mut read: impl FnMut(&ShardState, &Probe, &Key<'_>) -> Option<()>,
) -> Option<()> {
    let mut shard_set = ShardSet::default();
    keys.iter().for_each(|key| shard_set.insert(shards.shard_of(key.at.slot)));
    let (mut locks, mut lock_of) =
        (smallvec::SmallVec::<_, BLOCK_LEN>::new(), [0_u16; SHARDS_MAX as usize]);
    for (shard_idx, lock) in shard_set.iter().zip(0..) {
        locks.push(shards.read(shard_idx));
        lock_of[shard_idx] = lock;
    }
    let shard_of = |key: &Key<'_>| &*locks[usize::from(lock_of[shards.shard_of(key.at.slot)])];
    let mut searches = ArrayVec::<_, BLOCK_LEN>::new();
    for block in keys.chunks(BLOCK_LEN) {
        searches.clear();
        for key in block {
            shard_of(key).prefetch_replication(key.at.slot, false);
            searches.push(shard_of(key).store().search(key.namespace, key.at));
        }
        searches.iter_mut().flat_map(|it| &mut it.1).for_each(Search::locate_run);
        searches.iter().flat_map(|it| &it.1).for_each(Search::prefetch);
        for (probe, search) in &mut searches {
            search.iter().for_each(|it| it.find(probe));
            probe.prefetch();
        }
        block
            .iter()
            .zip(&searches)
            .try_for_each(|(key, (probe, _))| read(shard_of(key), probe, key))?;
    }
    Some(())
}

/// The information needed to prefetch a request's key.
#[derive(Clone, Copy, Debug)]
pub struct KeyLocation {
    hash: u64,
    slot: Slot,
    namespace: NamespaceId,
    /// Whether the request may write. If so, the slot's latest version is prefetched too.
    may_write: bool,
}

const _: () = assert!(
    size_of::<Option<KeyLocation>>() == 16,
    "every request contains one, so it must stay small"
);

impl KeyLocation {
    #[inline(always)]
    pub fn new(namespace: NamespaceId, at: KeyHash, may_write: bool) -> Self {
        Self { hash: at.hash, slot: at.slot, namespace, may_write }
    }

    pub fn slot(self) -> Slot {
        self.slot
    }

    #[must_use]
    pub fn namespace(self) -> NamespaceId {
        self.namespace
    }

    #[must_use]
    pub fn may_write(self) -> bool {
        self.may_write
    }

    pub fn in_slot(self, slot: Slot) -> Self {
        Self { slot, ..self }
    }
}

/// The index of a request's shard lock, and the result of its probe.
#[derive(Clone, Copy, Debug)]
pub struct LockedProbe {
    lock: u8,
    probe: Probe,
}

impl LockedProbe {
    /// The entry for a request that has no key.
    const NONE: Self = Self { lock: NO_LOCK, probe: Probe::NONE };
}

/// A block of requests and the read locks of their shards.
#[derive(Debug)]
pub struct Block<'c> {
    /// Index of the block's first request in the batch.
    first: usize,
    /// One element per request, of which the first `len` are valid. An array avoids the capacity
    /// check that a vector would make on each push.
    probes: [LockedProbe; BLOCK_LEN],
    len: usize,
    /// Empty after the locks have been released.
    locks: ArrayVec<ReadGuard<'c>, BLOCK_LEN>,
    /// Index into `locks` for each shard. Entries for shards outside the block are stale.
    lock_of: [u8; SHARDS_MAX as usize],
}

/// Lock index of a request that has no key.
const NO_LOCK: u8 = u8::MAX;
const _: () = assert!(BLOCK_LEN < NO_LOCK as usize, "a lock index must fit in a byte");

impl<'c> Block<'c> {
    /// Creates a block without requests.
    pub fn empty() -> Self {
        Self {
            first: 0,
            probes: [LockedProbe::NONE; BLOCK_LEN],
            len: 0,
            locks: ArrayVec::new(),
            lock_of: [NO_LOCK; SHARDS_MAX as usize],
        }
    }

    /// Returns the index of the first request after the block.
    #[inline]
    pub fn end(&self) -> usize {
        self.first + self.len
    }

    /// Starts a new block at request `first`, locks its shards and prefetches its keys. `locations`
    /// yields the key location of each request, and at most [`BLOCK_LEN`] of them are used.
    #[inline(never)] // Keeps the registers free for its loops.
    pub fn open(
        &mut self,
        shards: &'c Shards,
        first: usize,
        locations: impl Iterator<Item = Option<KeyLocation>> + Clone,
    ) {
        self.release();
        let mut shard_set = ShardSet::default();
        for location in locations.clone().take(BLOCK_LEN).flatten() {
            shard_set.insert(shards.shard_of(location.slot));
        }
        for (shard_idx, lock) in shard_set.iter().zip(0..) {
            self.locks.push(shards.read(shard_idx));
            self.lock_of[shard_idx] = lock;
        }
        let (locks, lock_of) = (&self.locks, &self.lock_of);
        let mut searches = ArrayVec::<_, BLOCK_LEN>::new();
        searches.extend(self.probes.iter_mut().zip(locations.clone()).map(|(entry, location)| {
            *entry = LockedProbe::NONE;
            let KeyLocation { hash, slot, namespace, may_write } = location?;
            let lock = lock_of[shards.shard_of(slot)];
            let shard = locks.get(usize::from(lock))?;
            shard.prefetch_replication(slot, may_write);
            let (probe, search) = shard.store().search(namespace, KeyHash { slot, hash });
            *entry = LockedProbe { lock, probe };
            search
        }));
        (self.first, self.len) = (first, searches.len());
        let probes = &mut self.probes[..searches.len()];
        // Either all shards of a node are replicated or none is.
        if locks.first().is_some_and(|shard| !shard.is_standalone()) {
            for (LockedProbe { lock, .. }, location) in probes.iter().zip(locations) {
                if let Some(KeyLocation { slot, may_write: true, .. }) = location
                    && let Some(shard) = locks.get(usize::from(*lock))
                {
                    shard.prefetch_replication_more(slot);
                }
            }
        }
        searches.iter_mut().flatten().for_each(Search::locate_run);
        searches.iter().flatten().for_each(Search::prefetch);
        for (LockedProbe { probe, .. }, search) in probes.iter_mut().zip(&searches) {
            if let Some(search) = search {
                search.find(probe);
            }
        }
        probes.iter().for_each(|entry| entry.probe.prefetch());
    }

    /// Returns the block's probes from request `idx` on, in order.
    #[inline]
    pub fn probes(&self, idx: usize) -> &[LockedProbe] {
        self.probes.get(idx.wrapping_sub(self.first)..self.len).unwrap_or_default()
    }

    /// Fast path of a lookup: returns the value of `key` and counts a hit if no further
    /// checks are needed.
    #[inline(always)]
    pub fn finish_plain(
        &self,
        LockedProbe { lock, probe }: &LockedProbe,
        key: &[u8],
        now: Now,
    ) -> Option<&[u8]> {
        self.locks.get(usize::from(*lock))?.finish_plain(probe, key, now)
    }

    /// Returns a request's shard and probe, unless the locks have been released.
    #[inline]
    #[must_use]
    pub fn locked<'p>(
        &self,
        LockedProbe { lock, probe }: &'p LockedProbe,
    ) -> Option<(&ShardState, &'p Probe)> {
        Some((self.locks.get(usize::from(*lock))?, probe))
    }

    /// Completes the lookup that a request's probe has begun, and also returns its shard.
    #[inline(always)]
    pub fn finish_with_shard(
        &self,
        LockedProbe { lock, probe }: &LockedProbe,
        key: &[u8],
        now: Now,
    ) -> Option<(&ShardState, Lookup<'_>)> {
        let shard = self.locks.get(usize::from(*lock))?;
        Some((shard, shard.finish(probe, key, now)?))
    }

    /// Returns the probe that was made for request `idx` when the block was opened. The locks need
    /// not be held.
    #[inline]
    pub fn probe(&self, idx: usize) -> Probe {
        self.probes(idx).first().map_or(Probe::NONE, |entry| entry.probe)
    }

    /// Releases the read locks.
    #[inline]
    pub fn release(&mut self) {
        self.locks.clear();
    }
}

const WORDS: usize = SHARDS_MAX as usize / 64;

/// A set of shard indexes.
#[derive(Debug, Default)]
pub struct ShardSet {
    bits: [u64; WORDS],
}

impl ShardSet {
    #[inline]
    pub fn insert(&mut self, shard_idx: usize) {
        self.bits[shard_idx / 64] |= 1 << (shard_idx % 64);
    }

    pub fn count(&self) -> usize {
        self.bits.iter().filter(|bits| **bits != 0).map(|bits| bits.count_ones() as usize).sum()
    }

    /// Returns the shard indexes in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = usize> {
        self.bits.iter().enumerate().flat_map(|(word, &bits)| {
            let mut bits = bits;
            std::iter::from_fn(move || {
                let bit = bits.trailing_zeros() as usize;
                bits &= bits.checked_sub(1)?;
                Some(word * 64 + bit)
            })
        })
    }
}
