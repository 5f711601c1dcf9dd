//! The requests whose memory is fetched together.
//!
//! The keys of a block are looked up in steps, each for all of them before the next, so that the misses of the whole
//! block overlap. The read locks of the block's shards are taken once, in ascending order, and plain reads are answered
//! under them (ENGINE.md, "Batched look-up"); whoever has to write releases them first.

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

/// The most requests of a block: enough to overlap the misses, few enough that what was fetched is still there.
pub(crate) const BLOCK_LEN: usize = 32;

/// A namespace that nothing is in.
const NO_NAMESPACE: NamespaceId = NamespaceId(u16::MAX);

/// Looks for the entries that these messages of another member are about, a probe for each message, so that acting on them need not wait for
/// memory.
pub fn search<C: ShardLocks>(cells: &C, seed: HashSeed, messages: &[Message]) -> Vec<Probe> {
    let place = |message: &Message| {
        let key = message.body.effect().and_then(|effect| effect::first_key(effect, seed));
        // Without a key it is the order of the slot alone.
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

/// Where the memory of a request's key is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    hash: u64,
    slot: Slot,
    namespace: NamespaceId,
    /// Whether the request may write: then the last version of its slot is fetched too.
    may_write: bool,
}

const _: () = assert!(size_of::<Option<Place>>() == 16, "a part of every request");

impl Place {
    #[inline(always)]
    pub(crate) fn new(namespace: NamespaceId, at: KeyHash, may_write: bool) -> Self {
        Self { hash: at.hash, slot: at.slot, namespace, may_write }
    }
}

/// A request: which lock is its shard's, and what was found there.
type Row = (u8, Probe);

/// A block of requests, and the read locks of their shards.
pub(crate) struct Block<'c, C: ShardLocks> {
    /// The number of the first request.
    first: usize,
    /// By request; the first `len` are the block's. (An array, since a list would be asked for its room with each.)
    rows: [Row; BLOCK_LEN],
    len: usize,
    /// None when they are released.
    locks: ArrayVec<C::Read<'c>, BLOCK_LEN>,
    /// By shard, which lock is its; says nothing of shards that are not the block's.
    lock_of: [u8; SHARDS_MAX as usize],
}

/// The lock of a request without a key.
const NO_LOCK: u8 = u8::MAX;
const _: () = assert!(BLOCK_LEN < NO_LOCK as usize, "a lock's number fits its byte");

impl<'c, C: ShardLocks> Block<'c, C> {
    /// A block of no requests.
    pub(crate) fn empty() -> Self {
        Self {
            first: 0,
            rows: [(NO_LOCK, Probe::NONE); BLOCK_LEN],
            len: 0,
            locks: ArrayVec::new(),
            lock_of: [NO_LOCK; SHARDS_MAX as usize],
        }
    }

    /// The number of the first request after the block.
    #[inline]
    pub(crate) fn end(&self) -> usize {
        self.first + self.len
    }

    /// Begins a new block with request `first`, given where the memory of each request's key is; it takes
    /// [`BLOCK_LEN`] of them at most.
    #[inline(never)] // Its loops need the registers.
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
        // A node's shards have copies elsewhere all or none.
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

    /// The shard of request `idx`, if its lock is held.
    #[inline]
    fn cell(&self, idx: usize) -> Option<&ShardState> {
        let (lock, _) = self.rows(idx).first()?;
        self.locks.get(usize::from(*lock)).map(|cell| &**cell)
    }

    /// What the clock of `slot` says, which is that of request `idx`.
    #[inline]
    pub(crate) fn clock(&self, idx: usize, slot: Slot, now: Now) -> UnixTime {
        self.cell(idx).map_or_else(|| now.unix(), |cell| cell.clock(slot, now))
    }

    /// The look-up of request `idx`, whose key is `key`; `None` when it has no key, the locks are released, or what is there
    /// cannot be told at once.
    #[inline]
    pub(crate) fn lookup(&self, idx: usize, key: &[u8], now: Now) -> Option<Lookup<'_>> {
        self.finish(self.rows(idx).first()?, key, now)
    }

    /// The look-ups of the block from request `idx` on, in order; see [`Block::finish`].
    #[inline]
    pub(crate) fn rows(&self, idx: usize) -> &[Row] {
        self.rows.get(idx.wrapping_sub(self.first)..self.len).unwrap_or_default()
    }

    /// The value of `key`, given the request's row, when no more has to be looked at ([`Block::finish`]); it counts as a hit.
    #[inline(always)]
    pub(crate) fn finish_plain(&self, (lock, probe): &Row, key: &[u8], now: Now) -> Option<&[u8]> {
        self.locks.get(usize::from(*lock))?.finish_plain(probe, key, now)
    }

    /// What [`Block::lookup`] answers, given the request's row.
    #[inline]
    pub(crate) fn finish(&self, (lock, probe): &Row, key: &[u8], now: Now) -> Option<Lookup<'_>> {
        self.locks.get(usize::from(*lock))?.finish(probe, key, now)
    }

    /// What is known of request `idx` since the block was opened; the locks need not be held any more.
    #[inline]
    pub(crate) fn probe(&self, idx: usize) -> Probe {
        self.rows(idx).first().map_or(Probe::NONE, |row| row.1)
    }

    /// Lets go of the locks.
    #[inline]
    pub(crate) fn release(&mut self) {
        self.locks.clear();
    }
}

const WORDS: usize = SHARDS_MAX as usize / 64;

/// Some of a node's shards.
#[derive(Debug, Default)]
pub(crate) struct ShardSet {
    bits: [u64; WORDS],
}

impl ShardSet {
    #[inline]
    pub(crate) fn insert(&mut self, shard: usize) {
        self.bits[shard / 64] |= 1 << (shard % 64);
    }

    /// Its shards, in ascending order.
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
