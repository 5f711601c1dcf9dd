//! Edits the collections that are stored outside the log, and keeps their memory accounted.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Bound;

use ringhold_types::entry::Lifetime;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::capture::Intent;
use super::ops::{Found, ITEM_EVACUATIONS};
use super::{EvictionLimits, Shard, Shortage, Target};
use crate::collection::{Chunk, Collection, Delta, Garbage, Inverse};
use crate::entry::{Change, Log, OldEntry, Role, UpdateError};
use crate::handles::LargeValue;
use crate::hash::KeyHash;
use crate::item;
use crate::spare::spared_max;

/// Maximum number of hashes per namespace that one search for expired fields examines.
const DUE_HASHES_MAX: usize = 64;
/// The number of hashes that [`Shard::expiring_hashes`] examines.
const EXPIRING_SAMPLE_MAX: usize = 256;

/// An edit reserves nothing if the free memory is this many times its need.
const AMPLE_FACTOR: u64 = 256;

/// The size of the largest collection divided by this is left to edits that may use the headroom.
const CONSUMER_DIVISOR: u64 = 64;

/// A hash that has expired fields.
#[derive(Debug)]
pub struct DueHash {
    /// The namespace of the key.
    pub ns: NamespaceId,
    /// The bytes of the key.
    pub key: Box<[u8]>,
    /// The slot and hash of the key.
    pub key_hash: KeyHash,
}

impl Shard {
    /// Applies `delta` to the [`Collection`] at `target`, whether or not it has expired, and
    /// returns the collection. An empty one is left for the caller to delete.
    ///
    /// Returns `None` if there is no such collection, which includes that it was evicted to free
    /// memory for this edit.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if memory is exhausted. The collection is unchanged. A delta that only
    /// removes elements cannot fail.
    pub fn edit_collection(
        &mut self,
        target: Target<'_>,
        delta: Delta<'_>,
        log: &mut dyn Log,
    ) -> Result<Option<&Collection>, UpdateError> {
        self.normal.begin_call();
        let Some(mut found) = self.find(target) else { return Ok(None) };
        let entry = self.stores[found.store_idx].entry(found.table_entry);
        let Some(trees) = entry.trees().filter(|it| it.kind() == delta.kind()) else {
            return Ok(None);
        };
        log.note_old_entry(Some(OldEntry::of(entry, target.now)));
        // A backup has checked its memory for the whole operation, and must not fail halfway.
        let is_backup = self.normal.role(target.key_hash.slot) == Role::Backup;
        let (mut reserved, previous) =
            (if is_backup { 0 } else { trees.reservation(delta) }, entry.version());
        let (lifetime, size) = (entry.item.lifetime(), trees.charge());
        let table_idx = self.normal.table_idx(target.key_hash.slot);
        if self.normal.journal.is_open {
            self.save(target, Some(found));
        }
        // Count the use first, so that eviction sees it.
        self.stores[found.store_idx].tables[table_idx].set(found.idx, found.table_entry.with_hit());
        if reserved > 0 {
            let allowance =
                if delta.may_use_headroom() { self.normal.budget.headroom() / 4 } else { 0 };
            self.admit_growth(target, lifetime, reserved, allowance)?;
            // Producers stop first, so that a consumer can still record what it has read.
            let margin = if allowance == 0 { size / CONSUMER_DIVISOR } else { 0 };
            self.admit_size(found.store_idx, lifetime, size + reserved + margin)?;
            let (context, store) = (&self.normal, &self.stores[found.store_idx]);
            // Far from the limit, skip the shared counters: most edits allocate nothing.
            if context.budget.has_capacity(AMPLE_FACTOR * reserved)
                && store.is_within_quota(context, reserved)
            {
                reserved = 0;
            } else {
                self.reserve_outside_log(target, reserved, log)?;
            }
        }
        if self.normal.work.evacuations != self.normal.work_at_call_start.evacuations {
            let Some(moved) = self.find(target) else {
                self.normal.release(reserved);
                return Ok(None);
            };
            found = moved;
        }
        self.preserve(target, Some(found), Intent::Edit(delta));
        let change = Change::Edit { key: target.key, previous, delta };
        let version = log.append(target.ns, target.key_hash.slot, change);
        let location = found.table_entry.location();
        let buf = &mut self.stores[found.store_idx].bufs[location.seg()];
        item::set_version(&mut buf[location.offset()..], version);
        self.apply_delta(found, reserved, delta);
        self.sample_write(target.ns, target.key, target.key_hash);
        Ok(self.stores[found.store_idx].entry(found.table_entry).trees())
    }

    /// Applies `delta`, and records its inverse if a rollback needs that.
    #[inline]
    fn apply_delta(&mut self, found: Found, reserved: u64, delta: Delta<'_>) {
        let Some(saved) = self.normal.journal.claimed() else {
            self.change_collection(found, reserved, |it, garbage| it.apply(delta, garbage));
            return;
        };
        let mut inverse = saved.inverse.take();
        let growth = self.change_collection(found, reserved, |it, garbage| {
            let inverse = inverse.get_or_insert_with(|| Inverse::of(it));
            let len = inverse.len();
            it.apply_reversibly(delta, inverse, garbage);
            inverse.len() - len
        });
        self.normal.journal.len += growth.unwrap_or(0);
        self.normal.journal.claimed().expect("an edit keeps the value").inverse = inverse;
    }

    /// Exchanges the collection at `target` with `other`, which has the same type, in O(1). Returns
    /// false if there is none. Nothing is logged, so the caller must replicate the move of a
    /// collection between two keys. A transaction must set a [savepoint](Self::savepoint)
    /// here, and swap again if it rolls back.
    pub fn swap_collection(&mut self, target: Target<'_>, other: &mut Collection) -> bool {
        let swap = |it: &mut Collection, _: &mut Garbage| {
            assert!(it.kind() == other.kind(), "an entry keeps its type");
            core::mem::swap(it, other);
        };
        self.preserve(target, self.find(target), Intent::Replace);
        self.find(target).and_then(|found| self.change_collection(found, 0, swap)).is_some()
    }

    /// Starts sending the collection at `target` in chunks, as transfer `id`.
    pub fn begin_collection_transfer(&mut self, target: Target<'_>, id: u32) {
        if let Some(found) = self.find(target) {
            self.change_collection(found, 0, |collection, _| collection.begin_transfer(id));
        }
    }

    /// Returns about `len` more bytes of the collection at `target` for transfer `id`.
    pub fn next_collection_chunk(&mut self, target: Target<'_>, id: u32, len: usize) -> Chunk {
        let found = self.find(target);
        let chunk =
            found.and_then(|it| self.change_collection(it, 0, |it, _| it.next_chunk(id, len)));
        chunk.unwrap_or(Chunk::Done)
    }

    /// Returns a bounded number of hashes with a field deadline up to `now`. Successive calls go
    /// through all of them, so those of backup slots do not hide the others.
    pub fn due_hashes(&mut self, now: UnixTime) -> Vec<DueHash> {
        let mut due = Vec::new();
        for store in &mut self.stores {
            let from = store.field_sweep_cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
            let all = store.field_deadlines.range((from, Bound::Unbounded));
            let expired = all.take_while(|(deadline, _)| *deadline <= now);
            for (count, &(deadline, handle)) in (1..=DUE_HASHES_MAX).zip(expired) {
                let entry = store.handles.get(handle).expect("an indexed hash has a handle");
                let key_hash = store.key_hash_of(&self.normal, entry.location);
                due.extend(key_hash.map(|key_hash| DueHash {
                    ns: store.ns,
                    key: entry.key.clone(),
                    key_hash,
                }));
                store.field_sweep_cursor = (count == DUE_HASHES_MAX).then_some((deadline, handle));
            }
        }
        due
    }

    /// Returns the number of hashes with field deadlines in the slots that `is_counted`. Above a
    /// few hundred, it is extrapolated from those that expire first.
    pub fn expiring_hashes(&self, ns: NamespaceId, is_counted: impl Fn(Slot) -> bool) -> u64 {
        let Some(store) = self.stores.iter().find(|it| it.ns == ns) else { return 0 };
        let total = store.field_deadlines.len();
        let sample = store.field_deadlines.iter().take(EXPIRING_SAMPLE_MAX);
        let hashes = sample.filter_map(|(_, it)| {
            let location = store.handles.get(*it)?.location;
            let at = store.key_hash_of(&self.normal, location)?;
            // A cleared entry keeps its deadline until a tick reclaims it.
            store.tables[self.normal.table_idx(at.slot)]
                .find(at.fragment(), |it| it.location() == location)
                .map(|_| at)
        });
        let count = hashes.filter(|it| is_counted(it.slot)).count();
        (count * total).checked_div(total.min(EXPIRING_SAMPLE_MAX)).unwrap_or(0) as u64
    }

    /// Frees `growth` bytes for a value that is being built outside the store, and that would then
    /// take `len` bytes at `target`. The caller [charges](Self::update_charge) them.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if the value could not be stored.
    pub fn admit_staged(
        &mut self,
        target: Target<'_>,
        lifetime: Lifetime,
        len: u64,
        growth: u64,
        log: &mut dyn Log,
    ) -> Result<(), UpdateError> {
        self.normal.begin_call();
        self.admit_growth(target, lifetime, len, 0)?;
        match self.stores.iter().position(|it| it.ns == target.ns) {
            Some(idx) => self.admit_size(idx, lifetime, len)?,
            None if self.eviction(target.ns).applies_to(lifetime)
                && len > spared_max(self.limit()) =>
            {
                return Err(UpdateError::Full { retry: false });
            }
            None => {}
        }
        self.reserve_outside_log(target, growth, log).inspect(|()| self.normal.release(growth))
    }

    /// Refuses `bytes` more for an entry that may not be evicted, if they would take more than
    /// `allowance` bytes of the headroom.
    pub(super) fn admit_growth(
        &self,
        target: Target<'_>,
        lifetime: Lifetime,
        bytes: u64,
        allowance: u64,
    ) -> Result<(), UpdateError> {
        let (budget, headroom) =
            (&self.normal.budget, self.normal.headroom().saturating_sub(allowance));
        let fits = self.eviction(target.ns).applies_to(lifetime)
            || match self.normal.role(target.key_hash.slot) {
                Role::Primary => self.normal.may_overdraw || budget.can_admit(bytes, headroom),
                Role::Backup => budget.can_commit(bytes, headroom),
            };
        if fits { Ok(()) } else { Err(UpdateError::Full { retry: false }) }
    }

    /// Refuses to grow an evictable value to `bytes` if eviction could then no longer spare it. The
    /// write that fills the memory or the quota would otherwise drop the whole value.
    pub(super) fn admit_size(
        &self,
        store_idx: usize,
        lifetime: Lifetime,
        bytes: u64,
    ) -> Result<(), UpdateError> {
        let store = &self.stores[store_idx];
        let limit = self.normal.budget.limit().min(store.quota_limit().unwrap_or(u64::MAX));
        let fits = bytes <= spared_max(limit)
            || self.normal.may_overdraw
            || !store.eviction.applies_to(lifetime);
        if fits { Ok(()) } else { Err(UpdateError::Full { retry: false }) }
    }

    /// Charges `bytes` to the shard, evicting until they fit in memory and in the quota.
    pub(super) fn reserve_outside_log(
        &mut self,
        target: Target<'_>,
        bytes: u64,
        log: &mut dyn Log,
    ) -> Result<(), UpdateError> {
        let slot = target.key_hash.slot;
        let is_primary = self.normal.role(slot) == Role::Primary;
        let store_idx = self.stores.iter().position(|it| it.ns == target.ns).filter(|_| is_primary);
        let quota = store_idx.and_then(|idx| self.stores[idx].quota_limit()).unwrap_or(u64::MAX);
        // Otherwise everything could be evicted for a write that then fails.
        let growth = bytes.saturating_sub(self.normal.journal.uncharged_bytes);
        if is_primary
            && !self.normal.may_overdraw
            && growth > quota.min(self.normal.budget.limit()) / 2
        {
            return Err(UpdateError::Full { retry: false });
        }
        self.normal.incoming_charge = bytes;
        let forced = bytes.div_ceil(self.normal.seg_bytes());
        let limits = EvictionLimits { kept: ITEM_EVACUATIONS, forced };
        self.with_eviction(target.now, log, limits, |shard| {
            if store_idx.is_some_and(|it| !shard.stores[it].is_within_quota(&shard.normal, bytes)) {
                return Err((store_idx, Shortage::Quota));
            }
            let is_charged = shard.normal.charge(bytes, shard.normal.budget_class(slot));
            if is_charged { Ok(()) } else { Err((None, Shortage::Engine)) }
        })
    }

    /// Calls `change` on a stored collection, and replaces the `reserved` bytes with the actual
    /// change of its size. Returns `None` if the entry holds another value.
    fn change_collection<R>(
        &mut self,
        found: Found,
        reserved: u64,
        change: impl FnOnce(&mut Collection, &mut Garbage) -> R,
    ) -> Option<R> {
        let (store, context) = (&mut self.stores[found.store_idx], &mut self.normal);
        let location = found.table_entry.location();
        let item = store.item(location);
        let handle = item.is_large().then(|| item.handle())?;
        let LargeValue::Collection(collection) = &mut store.handles.get_mut(handle)?.value else {
            return None;
        };
        let (before, deadline_before) = (collection.charge(), collection.next_deadline());
        let charged = before + context.garbage.charge() + reserved;
        let result = change(collection, &mut context.garbage);
        let (after, deadline) = (collection.charge(), collection.next_deadline());
        context.budget.correct_shard(context.idx, charged, after + context.garbage.charge());
        store.move_field_deadline(handle, deadline_before, deadline);
        if after != before {
            store.resize_large(handle, before, after);
            self.report_protected_if_needed();
        }
        Some(result)
    }
}
