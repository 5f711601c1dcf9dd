//! Locked access to the shards that a request needs.
//!
//! Commands receive an [`Access`], which either locks one of the node's [`Shards`] per key as
//! needed, or holds all shards of a multi-key command or transaction at once.
//!
//! Deadlock freedom: a thread that holds a shard lock only waits for a shard with a higher index. A
//! thread that needs to evict from another shard only *tries* its lock ([`with_eviction`]).

use std::cell::RefCell;
use std::ops::RangeInclusive;

use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_store::entry::UpdateError;
use ringhold_store::shard::QuotaShortage;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;
use smallvec::SmallVec;

use crate::shard::ShardState;
use crate::shard::locks::{Delivery, Shards, WriteGuard};
use crate::shard::prefetch::ShardSet;
use crate::shard::slot_walk::SlotWalk;
use crate::shard::transaction::Transaction;

/// One command's access to the shards.
pub struct Access<'c> {
    shards: &'c Shards,
    /// Shards that stay locked for the whole command, in ascending order. If empty, each key locks
    /// its shard separately.
    held: SmallVec<(usize, WriteGuard<'c>), 1>,
    /// Selects the slots of a keyless command. `None` means all slots for which this member is the
    /// primary.
    slot_walk: Option<SlotWalk<'c>>,
    /// Work done in addition to reading and writing single entries, in bytes touched.
    work: u64,
    /// The open transaction, from [`Self::begin`] on.
    pub transaction: Option<Transaction>,
}

/// Work charged for each slot or entry that a scan visits, in bytes.
pub const VISIT_WORK: u64 = 128;

impl std::fmt::Debug for Access<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let held: Vec<usize> = self.held.iter().map(|(idx, _)| *idx).collect();
        f.debug_struct("Access").field("held", &held).finish_non_exhaustive()
    }
}

impl<'c> Access<'c> {
    /// Creates an access that locks each key's shard on demand.
    #[inline]
    pub fn each(shards: &'c Shards) -> Self {
        Self { shards, held: SmallVec::new(), slot_walk: None, work: 0, transaction: None }
    }

    /// Creates an access for a keyless command on a cluster member.
    pub fn with_slot_walk(shards: &'c Shards, slot_walk: SlotWalk<'c>) -> Self {
        Self {
            shards,
            held: SmallVec::new(),
            slot_walk: Some(slot_walk),
            work: 0,
            transaction: None,
        }
    }

    /// Returns the slot walk of a keyless command.
    pub fn slot_walk_mut(&mut self) -> Option<&mut SlotWalk<'c>> {
        self.slot_walk.as_mut()
    }

    /// Removes and returns the slot walk, which holds the outcome of a keyless command.
    pub fn take_slot_walk(&mut self) -> Option<SlotWalk<'c>> {
        self.slot_walk.take()
    }

    /// Creates an access that keeps `shard_idxs` locked until it is dropped, so that its operations
    /// are atomic. `shard_idxs` may be in any order and contain duplicates.
    pub fn holding(shards: &'c Shards, shard_idxs: impl IntoIterator<Item = usize>) -> Self {
        let mut set = ShardSet::default();
        shard_idxs.into_iter().for_each(|idx| set.insert(idx));
        let mut held = SmallVec::with_capacity(set.count());
        set.iter().for_each(|idx| held.push((idx, shards.write(idx))));
        // A sync point must not divide the request.
        let point = shards.log_state().point();
        held.iter_mut().for_each(|(_, shard): &mut (_, WriteGuard<'_>)| shard.advance_to(point));
        Self { shards, held, slot_walk: None, work: 0, transaction: None }
    }

    /// Like [`Self::holding`], for the shard of `slot`.
    #[inline]
    pub fn holding_slot(shards: &'c Shards, slot: Slot) -> Self {
        let idx = shards.shard_of(slot);
        let held = SmallVec::from([(idx, shards.write(idx))]);
        Self { shards, held, slot_walk: None, work: 0, transaction: None }
    }

    /// Keeps shard `idx` locked too. Fails if waiting for it could deadlock, or if it has moved on
    /// from `now` or from the request's sync point, so that its time would run backward.
    pub fn try_hold(&mut self, idx: usize, now: Now) -> bool {
        let Err(at) = self.held.binary_search_by_key(&idx, |(held, _)| *held) else { return true };
        let shard = if at == self.held.len() {
            Some(self.shards.write(idx))
        } else {
            self.shards.try_write(idx)
        };
        let point = self.held.first().map_or(u64::MAX, |(_, held)| held.sync_point());
        let current =
            shard.filter(|it| it.log.now.unix() <= now.unix() && it.sync_point() <= point);
        current.map(|it| self.held.insert(at, (idx, it))).is_some()
    }

    /// Makes all changes to each of `slots` one replicated operation, until [`Self::end_batches`].
    /// The slots must be in ascending order, and their shards must be locked.
    pub fn begin_batches(&mut self, slots: impl Iterator<Item = Slot>) {
        slots.for_each(|slot| self.write(slot, |shard, _| shard.begin_batch(slot)));
    }

    /// Appends the operations begun by [`Self::begin_batches`] to the replication logs.
    pub fn end_batches(&mut self) {
        self.held.iter_mut().for_each(|(_, shard)| shard.end_batches());
    }

    pub(super) fn held_mut(&mut self) -> impl Iterator<Item = &mut ShardState> {
        self.held.iter_mut().map(|(_, shard)| &mut **shard)
    }

    /// Records the work of visiting `count` slots or entries.
    pub fn record_visits(&mut self, count: u64) {
        self.add_work(count * VISIT_WORK);
    }

    /// Records the work of copying `len` bytes of values.
    pub fn record_copy(&mut self, len: usize) {
        self.add_work(len as u64);
    }

    /// Adds work that another access recorded for the same command.
    pub fn add_work(&mut self, work: u64) {
        self.work += work;
    }

    /// Returns the work recorded so far, in bytes.
    pub fn work(&self) -> u64 {
        self.work
    }

    /// Returns the shard of `slot` if it is locked.
    pub fn held(&self, slot: Slot) -> Option<&ShardState> {
        let idx = self.held.binary_search_by_key(&self.shards.shard_of(slot), |(held, _)| *held);
        Some(&self.held[idx.ok()?].1)
    }

    /// Returns the work recorded since the last call, in bytes.
    pub fn take_work(&mut self) -> u64 {
        std::mem::take(&mut self.work)
    }

    /// Returns those of `slots` in which `namespace` has entries. This locks each shard once.
    pub fn used_slots(&self, namespace: NamespaceId, slots: &RangeInclusive<Slot>) -> SlotSet {
        let mut used = SlotSet::default();
        self.read_each(|shard| list_used(shard, namespace, slots, &mut used));
        used
    }

    /// Like [`Self::used_slots`], and admits a slot walk to the empty slots. Returns `None` if the
    /// walk must check them one by one.
    pub fn skip_empty_slots(
        &mut self,
        namespace: NamespaceId,
        slots: &RangeInclusive<Slot>,
    ) -> Option<SlotSet> {
        let Some(walk) = &mut self.slot_walk else {
            return Some(self.used_slots(namespace, slots));
        };
        let mut used = SlotSet::default();
        walk.visit_shards(self.shards, |shard| list_used(shard, namespace, slots, &mut used))?;
        Some(used)
    }

    /// Returns whether the shards stay locked, which makes the command atomic.
    #[must_use]
    pub fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns whether the shard of `slot` is locked.
    pub fn holds(&self, slot: Slot) -> bool {
        self.held(slot).is_some()
    }

    /// Returns whether every shard is locked.
    pub fn holds_all(&self) -> bool {
        self.held.len() == self.shards.count()
    }

    /// Returns whether this node serves every slot and replicates nothing.
    pub fn is_standalone(&self) -> bool {
        match self.held.first() {
            Some((_, shard)) => shard.is_standalone(),
            None => self.shards.read(0).is_standalone(),
        }
    }

    /// Returns whether the locked shards replicate their changes.
    pub fn is_replicated(&self) -> bool {
        self.held.first().is_some_and(|(_, shard)| !shard.is_standalone())
    }

    /// Calls `read` for each shard in turn.
    pub fn read_each(&self, read: impl FnMut(&ShardState)) {
        self.read_each_with_pause(read, || {});
    }

    /// Like [`Self::read_each`], but calls `pause` after each shard, once any lock taken for it has
    /// been released.
    pub fn read_each_with_pause(&self, mut read: impl FnMut(&ShardState), mut pause: impl FnMut()) {
        for idx in 0..self.shards.count() {
            match self.held.iter().find(|(held, _)| *held == idx) {
                Some((_, shard)) => read(shard),
                // Waiting could deadlock, so `INFO` in a script omits a busy shard.
                None if self.is_holding() => {
                    self.shards.try_write(idx).iter().for_each(|shard| read(shard));
                }
                None => read(&self.shards.read(idx)),
            }
            pause();
        }
    }

    /// Returns whether a slot walk is active, so that each slot needs its own admission check.
    #[must_use]
    pub fn has_slot_walk(&self) -> bool {
        self.slot_walk.is_some()
    }

    /// Reads the shard of `slot` for a keyless command. Returns `None` if another member is the
    /// slot's primary or the slot cannot be served now.
    #[inline]
    pub fn visit<R>(&mut self, slot: Slot, read: impl FnOnce(&ShardState) -> R) -> Option<R> {
        let Some(mut slot_walk) = self.slot_walk.take() else {
            return self.read(slot, |shard| shard.is_primary(slot).then(|| read(shard)));
        };
        let found = if slot_walk.includes(slot) {
            self.read(slot, |shard| {
                slot_walk.enter(shard, slot).then(|| {
                    slot_walk.leave(shard, slot);
                    read(shard)
                })
            })
        } else {
            None
        };
        self.slot_walk = Some(slot_walk);
        found
    }

    /// Counts the entries of `namespace` that this member serves.
    pub fn count_entries(&mut self, namespace: NamespaceId) -> u64 {
        let mut count = 0;
        let Some(walk) = &mut self.slot_walk else {
            self.read_each(|shard| count += shard.entries(namespace));
            return count;
        };
        if walk.visit_shards(self.shards, |shard| count += shard.entries(namespace)).is_some() {
            return count;
        }
        self.record_visits(ringhold_types::slot::SLOTS.into());
        Slot::all()
            .filter_map(|slot| {
                self.visit(slot, |it| it.store().slot_stats(namespace, slot).entries)
            })
            .sum()
    }

    /// Clears `namespaces` in the slots of which this member is the primary, one shard at a time.
    pub fn clear(&mut self, namespaces: &[NamespaceId], now: Now) {
        let mut slot_walk = self.slot_walk.take();
        for idx in 0..self.shards.count() {
            self.write_shard(idx, None, |shard, _| {
                // A walk must admit the empty slots too, and a fill lease may be in one of them.
                let has_leases = namespaces.iter().any(|&id| shard.has_fill_leases(id));
                let used = |&id| shard.store().used_slots(id, Slot::MIN);
                let slots: Vec<Slot> = match slot_walk.is_some() || has_leases {
                    true => shard.slots().collect(),
                    false => namespaces.iter().flat_map(used).collect(),
                };
                for slot in slots {
                    let may_enter = match &mut slot_walk {
                        Some(slot_walk) => slot_walk.enter(shard, slot),
                        None => shard.is_primary(slot),
                    };
                    if !may_enter {
                        continue;
                    }
                    for &namespace in namespaces {
                        if shard.is_used(namespace, slot) {
                            shard.clear(namespace, slot, now);
                        }
                    }
                    slot_walk.iter_mut().for_each(|slot_walk| slot_walk.leave(shard, slot));
                }
            });
        }
        self.slot_walk = slot_walk;
    }

    /// Returns the underlying shard locks.
    #[inline]
    pub fn shards(&self) -> &'c Shards {
        self.shards
    }

    /// Calls `read` with the shard of `slot`.
    #[inline]
    pub fn read<R>(&self, slot: Slot, read: impl FnOnce(&ShardState) -> R) -> R {
        let idx = self.shards.shard_of(slot);
        if self.held.is_empty() {
            return read(&self.shards.read(idx));
        }
        match self.held.binary_search_by_key(&idx, |(held, _)| *held) {
            Ok(at) => read(&self.held[at].1),
            Err(_) => unreachable!("a command touches only the shards of its keys"),
        }
    }

    /// Calls `write` with the shard of `slot`. It also receives all of the node's shards, so that
    /// it can evict from them.
    #[inline]
    pub fn write<R>(
        &mut self,
        slot: Slot,
        write: impl FnOnce(&mut ShardState, &dyn OtherShards) -> R,
    ) -> R {
        self.write_shard(self.shards.shard_of(slot), Some(slot), write)
    }

    #[inline]
    pub(super) fn write_shard<R>(
        &mut self,
        idx: usize,
        slot: Option<Slot>,
        write: impl FnOnce(&mut ShardState, &dyn OtherShards) -> R,
    ) -> R {
        if self.held.is_empty() {
            return write(&mut self.shards.write(idx), &self.shards);
        }
        match self.held.binary_search_by_key(&idx, |(held, _)| *held) {
            Ok(at) => {
                let (before, rest) = self.held.split_at_mut(at);
                let (own, after) = rest.split_at_mut(1);
                let others =
                    HeldShards { shards: self.shards, held: RefCell::new([before, after]) };
                if let Some(transaction) = &mut self.transaction {
                    transaction.enter(&mut own[0].1);
                }
                let result = write(&mut own[0].1, &others);
                if let Some(transaction) = &mut self.transaction {
                    transaction.leave(&mut own[0].1, slot);
                }
                result
            }
            Err(_) => unreachable!("a command touches only the shards of its keys"),
        }
    }
}

fn list_used(
    shard: &ShardState,
    namespace: NamespaceId,
    slots: &RangeInclusive<Slot>,
    used: &mut SlotSet,
) {
    let rest = shard.store().used_slots(namespace, *slots.start());
    rest.take_while(|slot| slot <= slots.end()).for_each(|slot| used.insert(slot));
}

/// The shards from which a write can evict, besides its own.
pub trait OtherShards {
    /// Evicts one segment from shard `idx` and returns whether that freed anything. Returns `None`
    /// if the shard is locked by another thread. `quota` limits eviction to one namespace.
    fn evict_from(&self, idx: usize, quota: Option<QuotaShortage>, now: Now) -> Option<bool>;
}

// Only a sized type can become a `dyn OtherShards`, so this is implemented for the reference.
impl<D: Delivery + ?Sized> OtherShards for &Shards<D> {
    fn evict_from(&self, idx: usize, quota: Option<QuotaShortage>, now: Now) -> Option<bool> {
        Some(evict_and_flush(self, &mut *self.try_write(idx)?, quota, now))
    }
}

/// All shards, including those that the command itself has locked.
struct HeldShards<'h, 'c> {
    shards: &'h Shards,
    held: RefCell<[&'h mut [(usize, WriteGuard<'c>)]; 2]>,
}

impl OtherShards for HeldShards<'_, '_> {
    fn evict_from(&self, idx: usize, quota: Option<QuotaShortage>, now: Now) -> Option<bool> {
        match self.held.borrow_mut().iter_mut().flat_map(|it| it.iter_mut()).find(|it| it.0 == idx)
        {
            Some((_, shard)) => Some(evict_and_flush(self.shards, shard, quota, now)),
            None => self.shards.evict_from(idx, quota, now),
        }
    }
}

fn evict_and_flush(
    shards: &Shards<impl Delivery + ?Sized>,
    shard: &mut ShardState,
    quota: Option<QuotaShortage>,
    now: Now,
) -> bool {
    shard.log.begin(now);
    let is_freed = match quota {
        Some(shortage) => shard.store.free_quota(shortage, now.unix(), &mut shard.log),
        None => shard.evict_one(now),
    };
    shards.flush(shard, now);
    is_freed
}

/// Maximum number of segments that one write may evict. A value of the default maximum length needs
/// 512 of the smallest segments. Beyond this limit, the write fails with a retryable `Full`.
const EVICTIONS_MAX: usize = 1024;
/// Number of consecutive evictions that may find nothing to evict before a write is rejected.
const EVICTION_MISSES_MAX: usize = 8;

/// Runs `attempt` on `shard`, evicting and retrying as long as it needs more memory.
///
/// Evicts from the shard that the error names if it is available, and otherwise from
/// `shard`. Gives up after `EVICTIONS_MAX` evictions or when nothing can be evicted.
///
/// # Errors
///
/// The last error from `attempt`, or [`UpdateError::Full`] if not enough memory could be freed.
#[inline]
pub fn with_eviction<R>(
    shards: &dyn OtherShards,
    shard: &mut ShardState,
    now: Now,
    mut attempt: impl FnMut(&mut ShardState) -> Result<R, UpdateError>,
) -> Result<R, UpdateError> {
    match attempt(shard) {
        Err(UpdateError::NeedRoom { shard: victim_idx }) => {
            evict_and_retry(shards, shard, now, victim_idx, &mut attempt)
        }
        done => done,
    }
}

#[cold]
fn evict_and_retry<R>(
    shards: &dyn OtherShards,
    shard: &mut ShardState,
    now: Now,
    first: usize,
    attempt: &mut impl FnMut(&mut ShardState) -> Result<R, UpdateError>,
) -> Result<R, UpdateError> {
    let (mut victim_idx, mut misses) = (first, 0);
    for _ in 0..EVICTIONS_MAX {
        let quota = shard.store.take_quota_shortage();
        let is_freed = shards.evict_from(victim_idx, quota, now).unwrap_or_else(|| match quota {
            Some(shortage) => shard.store.borrow_quota(shortage, now.unix(), &mut shard.log),
            None => shard.free_memory(now),
        });
        misses = if is_freed { 0 } else { misses + 1 };
        if misses > EVICTION_MISSES_MAX {
            return Err(shard.store().full_error());
        }
        match attempt(shard) {
            Err(UpdateError::NeedRoom { shard: next }) => victim_idx = next,
            done => return done,
        }
    }
    Err(UpdateError::Full { retry: true })
}
