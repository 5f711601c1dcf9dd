//! Loads lost slots from the write log of a node's earlier process.
//!
//! Nothing is served until the map has restored the slot. The loaded entries enter this member's
//! own log with its next base, which makes the old files obsolete.

use std::collections::{BTreeMap, VecDeque};
use std::io::{Read, Take};

use ringhold_cluster::codec::{Malformed, Reader};
use ringhold_cluster::map::Map;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::replication::ApplyError;
use ringhold_shard::effect::Effect;
use ringhold_shard::intents::Transition;
use ringhold_shard::locks::{Shards, WriteGuard};
use ringhold_shard::write_log::{Record, Replayed};
use ringhold_shard::{Key, SavedSlot};
use ringhold_store::entry::Lookup;
use ringhold_store::hash::KeyHash;
use ringhold_types::entry::Version;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Now, UnixTime};

use super::file::{Block, BlockReader, LogError, Mark};
use super::outline::Outline;
use crate::snapshot::file::SavedTransition;
use crate::snapshot::import::saved_clock_ms;
use crate::snapshot::load::{LoadRequest, load_transition};
use crate::state::{BatchContext, NodeState};

/// Number of records that are applied under one lock.
const RUN_COUNT: usize = 256;
/// Clocks that differ by at most this count as equal, so that a deadline reads back as it was set.
const TOLERANCE_MS: u64 = 50;
/// The rounds of compaction for a change that does not fit, and the entries of each per shard.
const RECLAIM_ROUNDS: usize = 256;
const RECLAIM_ITEMS: u64 = 4096;
/// The versions that a slot skips if they are ahead of the clock. The lost writes have used some.
const VERSION_GAP: u64 = 1 << 24;

/// The reason why a replay has failed.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    #[error(transparent)]
    Log(#[from] LogError),
    /// The new metadata log may not know all that happened to a slot.
    #[error("it is from another process, or from before a takeover")]
    OtherHistory,
    #[error("an entry of namespace {namespace} may not be evicted, and does not fit --memory")]
    NoMemory { namespace: String },
}

/// What a replay does about a change that it cannot apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnLoss {
    /// It fails, unless the entry may be evicted.
    Fail,
    /// It leaves the entry out, because an operator has accepted that.
    Skip,
}

/// A replay in progress.
#[derive(Debug)]
pub struct Replay<R> {
    /// The first is being read.
    files: VecDeque<BlockReader<Take<R>>>,
    /// The bytes of the files that are done.
    done_len: u64,
    loader: Loader,
}

#[derive(Debug)]
struct Loader {
    slots: SlotSet,
    mark: Mark,
    shift_ms: i64,
    on_loss: OnLoss,
    /// Whether the current file is the first. The base of a later one is not complete.
    takes_base: bool,
    transactions: BTreeMap<Slot, Vec<Transition>>,
    /// The key of the last put.
    last_put: Vec<u8>,
    dropped_count: u64,
}

impl<R: Read> Replay<R> {
    /// Starts to load the requested slots that the log has in their current generation. `files` are
    /// those of `outline`, from their start.
    ///
    /// # Errors
    ///
    /// [`ReplayError`] if they are not the requested log.
    pub fn begin(
        files: Vec<R>,
        outline: &Outline,
        request: &LoadRequest,
        on_loss: OnLoss,
        Destination { map, shards, node, now }: Destination<'_>,
    ) -> Result<Self, ReplayError> {
        let Outline { origin, generations, mark, lens, .. } = outline;
        let is_own =
            origin.is_none_or(|it| (it.cluster, it.member) == (map.cluster.0, request.saved));
        if !is_own || !lens.is_empty() && generations.cluster_incarnation != map.cluster_incarnation
        {
            return Err(ReplayError::OtherHistory);
        }
        let begin = |slot: &Slot| {
            let generation = map.slot(*slot).generation;
            let saved = SavedSlot { slot: *slot, generation, version: mark.clock_us };
            generations.slots.get(&generation).is_some_and(|slots| slots.contains(*slot))
                && !map.may_have_dropped(request.saved, *slot, mark.map_idx)
                && shards.write(shards.shard_of(*slot)).begin_load(saved, request.saved)
        };
        let slots = request.slots.iter().filter(begin).collect();
        Self::of_slots(files, outline, slots, on_loss, BatchContext { shards, node, now })
    }

    /// Starts to load `slots`, whose load has begun in their shards.
    pub(super) fn of_slots(
        files: Vec<R>,
        Outline { mark, lens, .. }: &Outline,
        slots: SlotSet,
        on_loss: OnLoss,
        BatchContext { node, now, .. }: BatchContext<'_>,
    ) -> Result<Self, ReplayError> {
        let files =
            files.into_iter().zip(lens).map(|(file, len)| BlockReader::new(file.take(*len)));
        let mut files = files.collect::<Result<VecDeque<_>, _>>()?;
        files.iter_mut().for_each(BlockReader::forget_synced_len);
        let saved_ms = saved_clock_ms(mark.clock_us / 1000, mark.wall_ms, node, now);
        let shift_ms = now.unix().0.wrapping_sub(saved_ms).cast_signed();
        let loader = Loader {
            slots,
            mark: *mark,
            shift_ms: if shift_ms.unsigned_abs() > TOLERANCE_MS { shift_ms } else { 0 },
            on_loss,
            takes_base: true,
            transactions: BTreeMap::new(),
            last_put: Vec::new(),
            dropped_count: 0,
        };
        Ok(Self { files, done_len: 0, loader })
    }

    /// Returns the number of bytes that have been read.
    pub fn position(&self) -> u64 {
        self.done_len + self.files.front().map_or(0, |file| file.position)
    }

    /// Returns how often an entry was left out.
    pub fn dropped_count(&self) -> u64 {
        self.loader.dropped_count
    }

    /// Loads one block. At the end, returns the slots that can be restored.
    ///
    /// # Errors
    ///
    /// [`ReplayError`]. The entries loaded so far are dropped when their slots are forfeited.
    pub fn step(
        &mut self,
        shards: &Shards,
        node: &NodeState,
        now: Now,
    ) -> Result<Option<SlotSet>, ReplayError> {
        let ctx = BatchContext { shards, node, now };
        let Some(file) = self.files.front_mut() else { return Ok(Some(self.loader.finish(ctx))) };
        match file.next_block()? {
            Some(Block::Records(records)) => self.loader.load(records, ctx)?,
            Some(
                Block::Origin(_) | Block::Generations(_) | Block::Namespaces(_) | Block::Mark(_),
            ) => {}
            None => {
                self.done_len += file.position;
                self.files.pop_front();
                self.loader.takes_base = false;
            }
        }
        Ok(None)
    }
}

/// The node that a replay loads into.
#[derive(Clone, Copy, Debug)]
pub struct Destination<'a> {
    pub map: &'a Map,
    pub shards: &'a Shards,
    pub node: &'a NodeState,
    pub now: Now,
}

impl Loader {
    fn load(&mut self, records: &[u8], ctx: BatchContext<'_>) -> Result<(), ReplayError> {
        let mut reader = Reader::new(records);
        let mut locked: Option<(usize, WriteGuard<'_>)> = None;
        let mut count = 0;
        while !reader.is_empty() {
            let rest_len = reader.len();
            let (slot, record) = Record::decode(&mut reader).map_err(LogError::Invalid)?;
            let change = match record {
                _ if !self.slots.contains(slot) => continue,
                Record::Base(_) if !self.takes_base => continue,
                Record::Change(change) | Record::Base(change) => change,
                Record::Transactions(transitions) => {
                    self.transactions.insert(slot, transitions);
                    continue;
                }
            };
            let idx = ctx.shards.shard_of(slot);
            count += 1;
            locked.take_if(|(locked_idx, _)| *locked_idx != idx || count % RUN_COUNT == 0);
            let (_, shard) = locked.get_or_insert_with(|| (idx, ctx.shards.write(idx)));
            let len = rest_len - reader.len();
            let replayed = Replayed { slot, change, len, shift_ms: self.shift_ms };
            if let Err(error) = self.apply(shard, replayed, ctx) {
                locked = None;
                self.recover(replayed, error, ctx)?;
            }
        }
        Ok(())
    }

    #[inline]
    fn apply(
        &mut self,
        shard: &mut WriteGuard<'_>,
        replayed: Replayed<'_>,
        BatchContext { node, now, .. }: BatchContext<'_>,
    ) -> Result<(), ApplyError> {
        let is_deleted = |(namespace, _)| node.namespaces.is_deleted(namespace);
        if !shard.is_loading(replayed.slot) || replayed.change.key().is_some_and(is_deleted) {
            return Ok(());
        }
        if let Effect::Put { key, .. } = replayed.change {
            key.clone_into(&mut self.last_put);
        } else if let Effect::Reserve { namespace, entries } = replayed.change {
            let at = KeyHash { slot: replayed.slot, hash: node.hash_seed.hash(&self.last_put) };
            shard.reserve(namespace, at, entries);
            return Ok(());
        }
        shard.replay(replayed, &node.content_types, now)
    }

    /// Applies a change that has failed once the dead entries are reclaimed, or leaves it out.
    #[cold]
    fn recover(
        &mut self,
        replayed: Replayed<'_>,
        mut error: ApplyError,
        ctx @ BatchContext { shards, node, now }: BatchContext<'_>,
    ) -> Result<(), ReplayError> {
        let lock = || shards.write(shards.shard_of(replayed.slot));
        for _ in 0..RECLAIM_ROUNDS {
            if error != ApplyError::OutOfMemory || !reclaim(ctx) {
                break;
            }
            match self.apply(&mut lock(), replayed, ctx) {
                Ok(()) => return Ok(()),
                Err(again) => error = again,
            }
        }
        let (namespace, bytes) = replayed.change.key().expect("a change without a key cannot fail");
        let at = KeyHash { slot: replayed.slot, hash: node.hash_seed.hash(bytes) };
        let mut shard = lock();
        if self.on_loss == OnLoss::Fail {
            if error == ApplyError::Malformed {
                return Err(LogError::Invalid(Malformed::OutOfRange { field: "version" }).into());
            }
            if !is_evictable(&shard, Key { namespace, bytes, at }, replayed.change) {
                return Err(ReplayError::NoMemory {
                    namespace: node.namespaces.name_of(namespace),
                });
            }
        }
        let deletion = Replayed { change: Effect::Delete { namespace, key: bytes }, ..replayed };
        let deleted = shard.replay(deletion, &node.content_types, now);
        assert!(deleted.is_ok(), "a deletion needs no memory");
        self.dropped_count += 1;
        node.budget.count_left_out(1);
        Ok(())
    }

    fn finish(&mut self, BatchContext { shards, node, now }: BatchContext<'_>) -> SlotSet {
        let Mark { clock_us, wall_ms, .. } = self.mark;
        for (slot, transitions) in std::mem::take(&mut self.transactions) {
            for transition in transitions {
                let saved =
                    SavedTransition { slot, clock_ms: clock_us / 1000, wall_ms, transition };
                load_transition(saved, shards, node, now);
            }
        }
        if self.dropped_count > 0 {
            // The limit has been lowered, so the node must come down to it.
            node.budget.revoke_allowance();
        }
        let complete = |slot: &Slot| {
            let mut shard = shards.write(shards.shard_of(*slot));
            let version = *shard.last_version_mut(*slot);
            if version >= now.unix_micros {
                shard.raise_version(*slot, Version(version.saturating_add(VERSION_GAP)));
            }
            shard.complete_load(*slot)
        };
        self.slots.iter().filter(complete).collect()
    }
}

/// Frees some memory of overwritten and deleted entries. Returns whether there was any.
fn reclaim(BatchContext { shards, node, now }: BatchContext<'_>) -> bool {
    let before = node.budget.used();
    let mut has_more = false;
    for mut shard in shards.write_each() {
        has_more |= shard.tick(now, RECLAIM_ITEMS).has_more;
        shards.flush(&mut shard, now);
    }
    has_more || node.budget.used() < before
}

/// Returns whether the entry that `change` would leave at `key` may be evicted.
fn is_evictable(shard: &WriteGuard<'_>, key: Key<'_>, change: Effect<'_>) -> bool {
    let stored = || match shard.store().peek(key.namespace, key.bytes, key.at, UnixTime(0)) {
        Lookup::Hit(entry) => Some(entry.deadlines()),
        Lookup::Miss | Lookup::Expired => None,
    };
    let deadlines = change.deadlines().or_else(stored);
    deadlines.is_none_or(|it| shard.store().eviction(key.namespace).applies_to(it.lifetime()))
}
