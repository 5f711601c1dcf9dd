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
use ringhold_types::time::{Now, UnixTime};

use crate::shard::access::ShardLocks;
use crate::shard::{ShardState, effect};

/// Maximum number of requests in a block: enough to overlap cache misses, but few enough that
/// prefetched data is still cached when it is used.
pub(crate) const BLOCK_LEN: usize = 32;

/// A namespace id that never has entries.
const NO_NAMESPACE: NamespaceId = NamespaceId(u16::MAX);

/// Prefetches the entries that a peer's replication `messages` refer to, so that applying them does
/// not stall on memory. Returns one probe per message.
pub fn search<C: ShardLocks>(cells: &C, seed: HashSeed, messages: &[Message]) -> Vec<Probe> {
    let place = |message: &Message| {
        let key = message.body.effect().and_then(|effect| effect::first_key(effect, seed));
        // For a message without a key, prefetch only the slot's replication state.
        let (namespace, hash) = key.unwrap_or((NO_NAMESPACE, 0));
        Some(Place::new(namespace, KeyHash { slot: message.slot, hash }, true))
    };
    let mut block = Block::empty();
    let mut probes = Vec::with_capacity(messages.len());
    for some in messages.chunks(BLOCK_LEN) {
        let places: ArrayVec<_, BLOCK_LEN> = some.iter().map(place).collect();
        block.open(cells, 0, places.iter().copied());
        probes.extend(block.rows(0).iter().map(|(_, probe)| *probe));
    }
    probes
}

/// The information needed to prefetch a request's key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    hash: u64,
    slot: Slot,
    namespace: NamespaceId,
    /// Whether the request may write. If so, the slot's latest version is prefetched too.
    may_write: bool,
}

const _: () =
    assert!(size_of::<Option<Place>>() == 16, "every request contains one, so it must stay small");

impl Place {
    #[inline(always)]
    pub(crate) fn new(namespace: NamespaceId, at: KeyHash, may_write: bool) -> Self {
        Self { hash: at.hash, slot: at.slot, namespace, may_write }
    }
}

/// The index of a request's shard lock, and the result of its probe.
type Row = (u8, Probe);

/// A block of requests and the read locks of their shards.
pub(crate) struct Block<'c, C: ShardLocks> {
    /// Index of the block's first request in the batch.
    first: usize,
    /// One element per request, of which the first `len` are valid. An array avoids the capacity
    /// check that a vector would make on each push.
    rows: [Row; BLOCK_LEN],
    len: usize,
    /// Empty after the locks have been released.
    locks: ArrayVec<C::Read<'c>, BLOCK_LEN>,
    /// Index into `locks` for each shard. Entries for shards outside the block are stale.
    lock_of: [u8; SHARDS_MAX as usize],
}

/// Lock index of a request that has no key.
const NO_LOCK: u8 = u8::MAX;
const _: () = assert!(BLOCK_LEN < NO_LOCK as usize, "a lock index must fit in a byte");

impl<'c, C: ShardLocks> Block<'c, C> {
    /// Creates a block without requests.
    pub(crate) fn empty() -> Self {
        Self {
            first: 0,
            rows: [(NO_LOCK, Probe::NONE); BLOCK_LEN],
            len: 0,
            locks: ArrayVec::new(),
            lock_of: [NO_LOCK; SHARDS_MAX as usize],
        }
    }

    /// Returns the index of the first request after the block.
    #[inline]
    pub(crate) fn end(&self) -> usize {
        self.first + self.len
    }

    /// Starts a new block at request `first`, locks its shards and prefetches its keys. `places`
    /// yields the key location of each request, and at most [`BLOCK_LEN`] of them are used.
    #[inline(never)] // Keeps the registers free for its loops.
    pub(crate) fn open(
        &mut self,
        cells: &'c C,
        first: usize,
        places: impl Iterator<Item = Option<Place>> + Clone,
    ) {
        self.release();
        let mut shards = ShardSet::default();
        for place in places.clone().take(BLOCK_LEN).flatten() {
            shards.insert(cells.shard_of(place.slot));
        }
        for (shard, lock) in shards.iter().zip(0..) {
            self.locks.push(cells.read(shard));
            self.lock_of[shard] = lock;
        }
        let (locks, lock_of) = (&self.locks, &self.lock_of);
        let mut searches = ArrayVec::<_, BLOCK_LEN>::new();
        searches.extend(self.rows.iter_mut().zip(places.clone()).map(|(row, place)| {
            *row = (NO_LOCK, Probe::NONE);
            let Place { hash, slot, namespace, may_write } = place?;
            let lock = lock_of[cells.shard_of(slot)];
            let cell = locks.get(usize::from(lock))?;
            cell.fetch_order(slot, may_write);
            let (probe, search) = cell.shard().search(namespace, KeyHash { slot, hash });
            *row = (lock, probe);
            search
        }));
        (self.first, self.len) = (first, searches.len());
        let rows = &mut self.rows[..searches.len()];
        // Either all shards of a node are replicated or none is.
        if locks.first().is_some_and(|cell| !cell.is_alone()) {
            for ((lock, _), place) in rows.iter().zip(places) {
                if let Some(Place { slot, may_write: true, .. }) = place
                    && let Some(cell) = locks.get(usize::from(*lock))
                {
                    cell.fetch_more_order(slot);
                }
            }
        }
        searches.iter_mut().flatten().for_each(Search::find_words);
        searches.iter().flatten().for_each(Search::fetch);
        for ((_, probe), search) in rows.iter_mut().zip(&searches) {
            if let Some(search) = search {
                search.find(probe);
            }
        }
        rows.iter().for_each(|(_, probe)| probe.fetch());
    }

    /// Returns the shard of request `idx`, if its lock is held.
    #[inline]
    fn cell(&self, idx: usize) -> Option<&ShardState> {
        let (lock, _) = self.rows(idx).first()?;
        self.locks.get(usize::from(*lock)).map(|cell| &**cell)
    }

    /// Returns the current time on the clock of `slot`, which must be the slot of request `idx`.
    #[inline]
    pub(crate) fn clock(&self, idx: usize, slot: Slot, now: Now) -> UnixTime {
        self.cell(idx).map_or_else(|| now.unix(), |cell| cell.clock(slot, now))
    }

    /// Completes the lookup of `key` for request `idx`. Returns `None` if the request has no key,
    /// the locks have been released, or the read cannot be served immediately.
    #[inline]
    pub(crate) fn lookup(&self, idx: usize, key: &[u8], now: Now) -> Option<Lookup<'_>> {
        self.finish(self.rows(idx).first()?, key, now)
    }

    /// Returns the block's probes from request `idx` on, in order. See [`Block::finish`].
    #[inline]
    pub(crate) fn rows(&self, idx: usize) -> &[Row] {
        self.rows.get(idx.wrapping_sub(self.first)..self.len).unwrap_or_default()
    }

    /// Fast path of [`Block::finish`]: returns the value of `key` and counts a hit if no further
    /// checks are needed.
    #[inline(always)]
    pub(crate) fn finish_plain(&self, (lock, probe): &Row, key: &[u8], now: Now) -> Option<&[u8]> {
        self.locks.get(usize::from(*lock))?.finish_plain(probe, key, now)
    }

    /// Like [`Block::lookup`], but takes the request's probe instead of its index.
    #[inline]
    pub(crate) fn finish(&self, (lock, probe): &Row, key: &[u8], now: Now) -> Option<Lookup<'_>> {
        self.locks.get(usize::from(*lock))?.finish(probe, key, now)
    }

    /// Returns the probe that was made for request `idx` when the block was opened. The locks need
    /// not be held.
    #[inline]
    pub(crate) fn probe(&self, idx: usize) -> Probe {
        self.rows(idx).first().map_or(Probe::NONE, |row| row.1)
    }

    /// Releases the read locks.
    #[inline]
    pub(crate) fn release(&mut self) {
        self.locks.clear();
    }
}

const WORDS: usize = SHARDS_MAX as usize / 64;

/// A set of shard indexes.
#[derive(Debug, Default)]
pub(crate) struct ShardSet {
    bits: [u64; WORDS],
}

impl ShardSet {
    #[inline]
    pub(crate) fn insert(&mut self, shard: usize) {
        self.bits[shard / 64] |= 1 << (shard % 64);
    }

    /// Returns the shard indexes in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = usize> {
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
