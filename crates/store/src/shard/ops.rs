//! The write path: atomic read-modify-write of one entry.

use alloc::boxed::Box;

use ringhold_types::entry::{ContentType, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::KEY_LEN_MAX;
use ringhold_types::time::UnixTime;

use super::capture::Intent;
use super::{EVACUATIONS_MAX, EvictionLimits, Probe, Shard, Shortage};
use crate::budget::BudgetClass;
use crate::collection::Collection;
use crate::entry::{
    Change, ChangeValue, Decision, EntryRef, KIND_BYTES, Log, OldEntry, Outcome, Put, Ranking,
    Role, UpdateError, Value,
};
use crate::evict::LocatedEntry;
use crate::handles::{Handles, LargeEntry, LargeValue};
use crate::hash::KeyHash;
use crate::item::{self, Item, ItemDraft, Payload};
use crate::large::{self, IncomingValue, LargeWriter};
use crate::namespace::ShardContext;
use crate::segment::{Queue, SegmentKind, ttl_class};
use crate::sizing::{THRESHOLD_MAX, sample_id};
use crate::table::TableEntry;

/// Number of a call's evacuations that page allocation leaves for placing the item itself.
pub(super) const ITEM_EVACUATIONS: u64 = EVACUATIONS_MAX / 2;

/// The key that a call operates on, and the time of the call.
#[derive(Clone, Copy, Debug)]
pub struct Target<'k> {
    /// The namespace of the key.
    pub ns: NamespaceId,
    /// The bytes of the key.
    pub key: &'k [u8],
    /// The hash of the key, computed with the engine's seed.
    pub key_hash: KeyHash,
    /// The time of the call.
    pub now: UnixTime,
}

/// A string that has no deadline, client flags or content type.
#[derive(Clone, Copy, Debug)]
pub struct PlainValue<'v> {
    /// The bytes to store.
    pub value: &'v [u8],
    /// See [`Deadlines::is_cached`].
    pub is_cached: bool,
}

/// The table entry of an existing key.
#[derive(Clone, Copy)]
pub(super) struct Found {
    /// Index of the namespace's store.
    pub(super) store_idx: usize,
    /// Position within the slot's table.
    pub(super) idx: usize,
    pub(super) table_entry: TableEntry,
}

/// The capacity that one item needs before it can be written.
#[derive(Clone, Copy)]
struct Reservation {
    kind: SegmentKind,
    /// Length of the item in its segment, in bytes.
    len: usize,
    /// Bytes charged for a new large value and its key, or `None` if there is no such value.
    large_charge: Option<u64>,
    /// Whether the key needs a new table entry.
    is_new: bool,
}

impl Shard {
    /// Passes the unexpired entry of `key`, if any, to `decide` and applies the decision
    /// atomically.
    ///
    /// Overwriting an entry of the same layout and length allocates and moves nothing.
    ///
    /// # Errors
    ///
    /// Returns an [`UpdateError`]. The key is unchanged, except that an expired entry may have been
    /// removed.
    #[expect(clippy::too_many_arguments, reason = "the parameters are independent")]
    pub fn update<'v, L: Log>(
        &mut self,
        ns: NamespaceId,
        key: &[u8],
        key_hash: KeyHash,
        now: UnixTime,
        log: &mut L,
        decide: impl FnOnce(Option<EntryRef<'_>>) -> Decision<'v>,
    ) -> Result<Outcome, UpdateError> {
        if key.len() > KEY_LEN_MAX {
            return Err(UpdateError::KeyTooLong { len: key.len(), max: KEY_LEN_MAX });
        }
        self.normal.begin_call();
        let target = Target { ns, key, key_hash, now };
        let found = self.find(target);
        let entry = found.map(|found| self.stores[found.store_idx].entry(found.table_entry));
        let is_expired = entry.is_some_and(|entry| entry.item.is_expired(now));
        let decision = decide(entry.filter(|_| !is_expired));
        log.note_old_entry(entry.map(|entry| OldEntry::of(entry, now)));
        let mut current = found;
        // An expiry outlasts a rollback, so it cannot apply to an entry that the transaction wrote.
        if is_expired
            && !matches!(decision, Decision::Delete)
            && log.may_remove(key_hash.slot)
            && !self.normal.journal.covers(ns, key_hash, key)
        {
            self.normal.work.expired += 1;
            self.remove(target, log, |key| Change::Expire { key });
            current = None;
        }
        if self.normal.journal.is_open && !matches!(decision, Decision::Keep) {
            self.save(target, current);
        }
        if found.is_none()
            && !matches!(decision, Decision::Delete)
            && let Some(store) = self.store(ns)
        {
            store.small_share.record_miss(key_hash.hash);
        }
        self.normal.is_relocating = matches!(decision, Decision::Touch(_) | Decision::Move(_));
        let is_delete = matches!(decision, Decision::Delete);
        let outcome = match decision {
            Decision::Keep => Ok(self.keep(key_hash, current)),
            Decision::Delete if found.is_some() => {
                self.remove(target, log, |key| Change::Delete { key });
                Ok(Outcome::Deleted)
            }
            Decision::Delete => Ok(Outcome::Kept),
            // The caller saw no entry, so a primary ignores the touch. A backup must still apply
            // it, to match its primary.
            Decision::Touch(_)
                if is_expired && self.normal.role(key_hash.slot) == Role::Primary =>
            {
                Ok(Outcome::Kept)
            }
            Decision::Touch(deadlines) => {
                self.preserve(target, current, Intent::Touch);
                self.touch(target, deadlines, log)
            }
            Decision::Put(put) | Decision::Move(put) => {
                let created = found.is_none() || is_expired;
                self.preserve(target, current, Intent::Replace);
                let stored = match self.trainers.is_empty() {
                    true => self.put(target, current, put, log),
                    false => self.put_compressed(target, current, put, log),
                };
                stored.map(|version| {
                    if !self.normal.captures.is_empty() {
                        self.normal.captures.hide_if_moved(target, version);
                    }
                    Outcome::Put { version, created }
                })
            }
        };
        // A larger cache may still hold a key that is missing here, so every delete counts.
        if sample_id(key_hash) < THRESHOLD_MAX
            && (is_delete || outcome.is_ok_and(|it| it != Outcome::Kept))
        {
            self.sample_write(ns, key, key_hash);
        }
        self.report_protected_if_needed();
        outcome
    }

    fn keep(&self, key_hash: KeyHash, found: Option<Found>) -> Outcome {
        found.into_iter().for_each(|found| self.record_use(key_hash, found));
        Outcome::Kept
    }

    /// Raises the access frequency of an entry that a write uses without rewriting it.
    fn record_use(&self, key_hash: KeyHash, found: Found) {
        let table_idx = self.normal.table_idx(key_hash.slot);
        self.stores[found.store_idx].tables[table_idx].record_hit(found.idx);
    }

    pub(super) fn find(&self, target: Target<'_>) -> Option<Found> {
        let store_idx = self.stores.iter().position(|store| store.ns == target.ns)?;
        let table_idx = self.normal.table_idx(target.key_hash.slot);
        let (idx, table_entry) =
            self.stores[store_idx].find(table_idx, target.key_hash, target.key)?;
        Some(Found { store_idx, idx, table_entry })
    }

    pub(super) fn remove(
        &mut self,
        target: Target<'_>,
        log: &mut dyn Log,
        change: impl FnOnce(&[u8]) -> Change<'_>,
    ) {
        let Some(Found { store_idx, idx, table_entry }) = self.find(target) else { return };
        let table_idx = self.normal.table_idx(target.key_hash.slot);
        let store = &mut self.stores[store_idx];
        let located = LocatedEntry { key_hash: target.key_hash, table_idx, idx, table_entry };
        store.remove_entry(&mut self.normal, log, located, change);
        store.shrink_table(&mut self.normal, table_idx, target.key_hash.fragment());
    }

    /// Reserves capacity for an item in the table, the handle table and the log, evicting if
    /// necessary. Returns the index of the namespace's store.
    fn prepare(
        &mut self,
        target: Target<'_>,
        reservation: Reservation,
        log: &mut dyn Log,
    ) -> Result<usize, UpdateError> {
        let Reservation { kind, len, large_charge, is_new } = reservation;
        let is_backup = kind.queue == Queue::Backup;
        let budget_class = if is_backup { BudgetClass::Backup } else { BudgetClass::Normal };
        self.check_namespace_limits(target.ns)?;
        if !is_backup && !self.normal.may_overdraw {
            self.evict_ahead(target.ns, kind, target.now, log);
        }
        self.with_eviction(target.now, log, EvictionLimits::LAST_STEP, |shard| {
            let Some(idx) = shard.store_idx(target.ns, budget_class) else {
                return Err((None, Shortage::Engine));
            };
            // The existing entry may itself have been evicted by an earlier attempt.
            let is_new = is_new || shard.find(target).is_none();
            let context = &mut shard.normal;
            let store = &mut shard.stores[idx];
            if !is_backup && !store.is_within_quota(context, large_charge.unwrap_or(0)) {
                return Err((Some(idx), Shortage::Quota));
            }
            if large_charge.is_some() && !store.handles.has_free() {
                if !context.charge(Handles::BLOCK_CHARGE, budget_class) {
                    return Err((Some(idx), Shortage::Engine));
                }
                store.charged_bytes += Handles::BLOCK_CHARGE;
                store.handles.grow();
            }
            if is_new && !store.ensure_table_capacity(context, target.key_hash) {
                return Err((Some(idx), Shortage::Engine));
            }
            if !store.ensure_item_capacity(context, kind, len, target.now) {
                let is_within = is_backup || store.is_within_quota(context, context.seg_bytes());
                return Err((
                    Some(idx),
                    if is_within { Shortage::Engine } else { Shortage::Quota },
                ));
            }
            let key_charge = LargeEntry::key_charge(target.key.len());
            if large_charge.is_some() && !context.charge(key_charge, budget_class) {
                return Err((Some(idx), Shortage::Engine));
            }
            Ok(idx)
        })
    }

    /// Returns the queue and credit for a write, and whether its key is new. Changes no state,
    /// because the write may have to be retried.
    fn choose_queue(
        &mut self,
        target: Target<'_>,
        found: Option<TableEntry>,
        len: u64,
    ) -> (Queue, u8, bool) {
        if let Some((queue, credit)) = self.normal.kept_place {
            return (queue, credit, false);
        }
        if self.normal.role(target.key_hash.slot) == Role::Backup {
            return (Queue::Backup, 0, found.is_none());
        }
        let Some(store) = self.stores.iter_mut().find(|store| store.ns == target.ns) else {
            return (Queue::Small, 0, true);
        };
        let size = len.saturating_add(crate::evict::ENTRY_OVERHEAD);
        let credit = crate::evict::credit(store.size_mean, size);
        let credit_new = crate::evict::credit_new(store.size_mean, size);
        match found {
            _ if store.ranking == Ranking::Recency => (Queue::Small, 0, found.is_none()),
            Some(table_entry) if table_entry.freq() >= 2 => (Queue::Main, credit, false),
            Some(_) => (Queue::Small, credit_new, false),
            None if store.ghosts.contains(target.key_hash.hash) => (Queue::Main, credit, true),
            None => (Queue::Small, credit_new, true),
        }
    }

    /// Updates the mean entry size and removes the key's ghost, once an insert has its memory.
    fn record_insert(&mut self, store_idx: usize, target: Target<'_>, len: u64) {
        let store = &mut self.stores[store_idx];
        store.record_size(len);
        store.ghosts.take(target.key_hash.hash);
    }

    /// Refuses a value of `len` bytes that may not be evicted and would take up the headroom.
    #[inline]
    fn admit(
        &self,
        target: Target<'_>,
        found: Option<Found>,
        deadlines: Deadlines,
        len: usize,
    ) -> Result<(), UpdateError> {
        let (eviction, context) = (self.eviction(target.ns), &self.normal);
        if eviction.applies_to(deadlines.lifetime())
            || context.is_relocating
            || context.may_overdraw
            || context.role(target.key_hash.slot) == Role::Backup
        {
            return Ok(());
        }
        let old = found.map(|found| self.stores[found.store_idx].entry(found.table_entry));
        let growth = match old.filter(|old| !eviction.applies_to(old.item.lifetime())) {
            Some(old) => len.saturating_sub(old.stored_len() - old.saved_len()),
            None => (target.key.len() + len).max(1),
        };
        let fits = growth == 0 || context.budget.can_admit(growth as u64, context.headroom());
        if fits { Ok(()) } else { Err(UpdateError::Full { retry: false }) }
    }

    pub(super) fn put(
        &mut self,
        target: Target<'_>,
        found: Option<Found>,
        put: Put<'_>,
        log: &mut dyn Log,
    ) -> Result<Version, UpdateError> {
        if let Some(store) = self.store(target.ns) {
            let table = &store.tables[self.normal.table_idx(target.key_hash.slot)];
            self.normal.growth_moves = table.growth_moves(target.key_hash.fragment());
        }
        let mut draft = ItemDraft {
            payload: Payload::Inline { key: target.key, value: &[] },
            kind: put.kind,
            deadlines: put.deadlines,
            client_flags: put.client_flags,
            content_type: put.content_type,
            credit: 0,
        };
        let mut own;
        let writer = match put.value {
            Value::Bytes(value) => {
                let max = self.normal.geometry.value_len_max;
                let is_backup = self.normal.role(target.key_hash.slot) == Role::Backup;
                if value.len() > max && !is_backup && !self.normal.may_overdraw {
                    return Err(UpdateError::TooLarge { len: value.len(), max });
                }
                draft.payload = Payload::Inline { key: target.key, value };
                if self.normal.geometry.is_inline(draft.len()) {
                    let written =
                        found.and_then(|found| self.overwrite(target, found, draft, value, log));
                    if let Some(version) = written {
                        return Ok(version);
                    }
                    self.admit(target, found, put.deadlines, value.len())?;
                    return self.put_inline(target, found.is_some(), draft, value, log);
                }
                self.admit(target, found, put.deadlines, value.len())?;
                let key_charge = LargeEntry::key_charge(target.key.len());
                self.normal.incoming_charge = large::charge_of(value.len()) + key_charge;
                let mut writer = match is_backup {
                    true => self.replicated_writer(value.len())?,
                    false => {
                        let incoming = IncomingValue::whole(value.len());
                        self.writer(target.ns, incoming, target.now, log)?
                    }
                };
                writer.write(value);
                own = Some(writer);
                &mut own
            }
            Value::Large(writer) => {
                let len = writer.as_ref().map_or(0, LargeWriter::len);
                self.admit(target, found, put.deadlines, len)?;
                writer
            }
            Value::Collection(collection) => {
                return self.put_collection(target, found, draft, collection, log);
            }
        };
        let charge = large::charge_of(writer.as_ref().map_or(0, LargeWriter::len));
        let take = &mut || LargeValue::Pages(writer.take().expect("a put has a value").finish());
        self.put_large(target, draft, charge, take, log)
    }

    #[cold]
    fn put_collection(
        &mut self,
        target: Target<'_>,
        found: Option<Found>,
        draft: ItemDraft<'_>,
        collection: &mut Option<Box<Collection>>,
        log: &mut dyn Log,
    ) -> Result<Version, UpdateError> {
        collection.iter_mut().for_each(|it| it.share_seed(&self.normal.seed));
        let charge = collection.as_deref().map_or(0, Collection::charge);
        self.admit(target, found, draft.deadlines, usize::try_from(charge).unwrap_or(usize::MAX))?;
        self.reserve_outside_log(target, charge, log)?;
        let take = &mut || LargeValue::Collection(collection.take().expect("a put has a value"));
        self.put_large(target, draft, charge, take, log)
            .inspect_err(|_| self.normal.release(charge))
    }

    /// Fast path for the most common write: overwrites the plain value that `probe` found in place,
    /// without a lookup or an allocation.
    ///
    /// The entry must still exist, and have the same lifetime and length. Otherwise this returns
    /// `None` and changes nothing, and the caller falls back to [`Shard::update`].
    #[inline(always)]
    pub fn replace<L: Log>(
        &mut self,
        probe: &Probe,
        ns: NamespaceId,
        key: &[u8],
        PlainValue { value, is_cached }: PlainValue<'_>,
        log: &mut L,
    ) -> Option<Version> {
        assert!(!self.normal.journal.is_open, "a transaction takes the general path");
        let (idx, _) = probe.found.filter(|_| self.normal.captures.is_empty())?;
        let is_primary = self.normal.role(probe.key_hash.slot) == Role::Primary;
        let store = self
            .stores
            .get_mut(probe.store_idx)
            .filter(|it| it.ns == ns && !it.may_compress(value))?;
        let table = &mut store.tables[probe.table_idx];
        // The lock was released since the probe, so read the table entry again.
        let table_entry = table.entry(idx, probe.key_hash.fragment())?;
        let location = table_entry.location();
        let is_in_valid_queue = is_primary || store.segs[location.seg()].queue == Queue::Backup;
        let item = &mut store.bufs[location.seg()][location.offset()..];
        let deadlines = Deadlines { is_cached, ..Deadlines::NEVER };
        let at = item::plain_value_offset(item, key, value.len(), deadlines.lifetime())
            .filter(|_| is_in_valid_queue)?;
        let change = Change::Put {
            key,
            value: ChangeValue::Bytes(value),
            kind: KIND_BYTES,
            deadlines,
            client_flags: 0,
            content_type: ContentType::NONE,
        };
        let version = log.append(ns, probe.key_hash.slot, change);
        item::set_version(item, version);
        item[at..at + value.len()].copy_from_slice(value);
        table.set(idx, table_entry.with_hit());
        if sample_id(probe.key_hash) < store.sample_threshold && is_primary {
            store.record_write(probe.key_hash, Some(table_entry));
        }
        Some(version)
    }

    /// Fast path for syncing a replica: inserts a new key with a small value into a backup slot,
    /// without allocating or moving anything.
    ///
    /// The table and the open segment must have spare capacity. Otherwise this returns `None` and
    /// changes nothing, and the caller falls back to [`Shard::update`].
    #[inline]
    pub fn insert_backup_entry<L: Log>(
        &mut self,
        target: Target<'_>,
        put: &Put<'_>,
        log: &mut L,
    ) -> Option<Version> {
        let Target { ns, key, key_hash, now } = target;
        let Put { value: Value::Bytes(value), kind, deadlines, client_flags, content_type } = *put
        else {
            return None;
        };
        let payload = Payload::Inline { key, value };
        let draft = ItemDraft { payload, kind, deadlines, client_flags, content_type, credit: 0 };
        let context = &mut self.normal;
        let store = self.stores.iter_mut().find(|store| store.ns == ns)?;
        let segment =
            SegmentKind { queue: Queue::Backup, class: ttl_class_in(context, now, deadlines) };
        let (len, table_idx) = (draft.len(), context.table_idx(key_hash.slot));
        let fits = context.role(key_hash.slot) == Role::Backup
            && key.len() <= KEY_LEN_MAX
            && !store.may_compress(value)
            && context.geometry.is_inline(len)
            && store.fits_open_segment(segment, len);
        if !fits
            || store.find(table_idx, key_hash, key).is_some()
            || !store.tables[table_idx].has_capacity(key_hash.fragment())
        {
            return None;
        }
        context.begin_call();
        context.growth_moves = store.tables[table_idx].growth_moves(key_hash.fragment());
        let version =
            log.append(ns, key_hash.slot, put_change(key, ChangeValue::Bytes(value), &draft));
        store.write_item(context, key_hash, segment, &draft, version, None);
        Some(version)
    }

    /// Overwrites the existing item in place if the new one has the same layout, length and TTL
    /// class. Needs no allocation or further lookup.
    #[inline]
    pub(super) fn overwrite(
        &mut self,
        target: Target<'_>,
        found: Found,
        mut draft: ItemDraft<'_>,
        value: &[u8],
        log: &mut dyn Log,
    ) -> Option<Version> {
        let Found { store_idx, idx, table_entry } = found;
        let location = table_entry.location();
        let store = &mut self.stores[store_idx];
        let (queue, class) = {
            let seg = &store.segs[location.seg()];
            (seg.queue, seg.class)
        };
        let is_in_valid_queue =
            queue == Queue::Backup || self.normal.role(target.key_hash.slot) == Role::Primary;
        let item = store.item(location);
        let fits = is_in_valid_queue && draft.fits_over(item);
        if !fits || ttl_class_in(&self.normal, target.now, draft.deadlines) != class {
            return None;
        }
        draft.credit = item.credit();
        let before = item.deadlines();
        let change = put_change(target.key, ChangeValue::Bytes(value), &draft);
        let version = log.append(target.ns, target.key_hash.slot, change);
        let bytes = &mut store.bufs[location.seg()][location.offset()..];
        draft.encode_over(version, bytes);
        let after = Item::new(bytes).deadlines();
        let table_idx = self.normal.table_idx(target.key_hash.slot);
        store.segs[location.seg()].move_deadline(before.hard, after.hard, draft.len());
        store.record_deadlines(&self.normal, table_idx, before, after);
        store.tables[table_idx].set(idx, table_entry.with_hit());
        Some(version)
    }

    pub(super) fn put_inline(
        &mut self,
        target: Target<'_>,
        exists: bool,
        mut draft: ItemDraft<'_>,
        value: &[u8],
        log: &mut dyn Log,
    ) -> Result<Version, UpdateError> {
        let class = ttl_class_in(&self.normal, target.now, draft.deadlines);
        let change = put_change(target.key, ChangeValue::Bytes(value), &draft);
        let len = draft.len();
        let size = u64::try_from(len).unwrap_or(u64::MAX);
        let found = if exists { self.find(target) } else { None };
        let (queue, credit, is_new) =
            self.choose_queue(target, found.map(|found| found.table_entry), size);
        draft.credit = credit;
        let kind = SegmentKind { queue, class };
        let reservation = Reservation { kind, len, large_charge: None, is_new };
        let store_idx = self.prepare(target, reservation, log)?;
        if is_new && queue != Queue::Backup {
            self.record_insert(store_idx, target, size);
        }
        let version = log.append(target.ns, target.key_hash.slot, change);
        let old = if is_new { None } else { self.find(target) };
        let old = old.map(|found| (found.idx, found.table_entry));
        let store = &mut self.stores[store_idx];
        store.write_item(&mut self.normal, target.key_hash, kind, &draft, version, old);
        Ok(version)
    }

    /// Stores a value outside the log. Its `value_charge` bytes are already charged to the budget,
    /// and `take_value` is called once the put cannot fail.
    pub(super) fn put_large(
        &mut self,
        target: Target<'_>,
        mut draft: ItemDraft<'_>,
        value_charge: u64,
        take_value: &mut dyn FnMut() -> LargeValue,
        log: &mut dyn Log,
    ) -> Result<Version, UpdateError> {
        let charge = value_charge + LargeEntry::key_charge(target.key.len());
        draft.payload = Payload::Handle { handle: 0, value_len: 0 };
        let class = ttl_class_in(&self.normal, target.now, draft.deadlines);
        let found = self.find(target).map(|found| found.table_entry);
        let (queue, credit, is_new) = self.choose_queue(target, found, charge);
        draft.credit = credit;
        let kind = SegmentKind { queue, class };
        let reservation =
            Reservation { kind, len: draft.len(), large_charge: Some(charge), is_new };
        let store_idx = self.prepare(target, reservation, log)?;
        if is_new && queue != Queue::Backup {
            self.record_insert(store_idx, target, charge);
        }
        let value = take_value();
        let (logged, value_len, field_deadline) = match &value {
            LargeValue::Pages(large) => (ChangeValue::Large(large), large.len(), None),
            LargeValue::Collection(it) => (ChangeValue::Collection(it), 0, it.next_deadline()),
        };
        let change = put_change(target.key, logged, &draft);
        let version = log.append(target.ns, target.key_hash.slot, change);
        let old = self.find(target).map(|found| (found.idx, found.table_entry));
        let store = &mut self.stores[store_idx];
        let key = Box::from(target.key);
        let location = crate::table::Location::new(1, 0);
        let (slot, role) = (target.key_hash.slot, self.normal.role(target.key_hash.slot));
        let handle = store.handles.add(LargeEntry { key, value, location, slot, role });
        draft.payload = Payload::Handle { handle, value_len };
        store.move_field_deadline(handle, None, field_deadline);
        store.write_item(&mut self.normal, target.key_hash, kind, &draft, version, old);
        store.resize_large(handle, 0, charge);
        Ok(version)
    }

    fn touch(
        &mut self,
        target: Target<'_>,
        deadlines: Deadlines,
        log: &mut dyn Log,
    ) -> Result<Outcome, UpdateError> {
        let Some(found @ Found { store_idx, table_entry, .. }) = self.find(target) else {
            return Ok(Outcome::Kept);
        };
        let change = Change::Touch { key: target.key, deadlines };
        let store = &mut self.stores[store_idx];
        let location = table_entry.location();
        let bytes = &mut store.bufs[location.seg()][location.offset()..];
        let before = Item::new(bytes).deadlines();
        // The sweep and eviction find an item by the class of its segment.
        let has_class = deadlines.lifetime() <= store.segs[location.seg()].lifetime();
        if has_class && item::set_deadlines(bytes, deadlines) {
            let item = Item::new(bytes);
            let after = item.deadlines();
            store.segs[location.seg()].move_deadline(before.hard, after.hard, item.len());
            store.record_deadlines(
                &self.normal,
                self.normal.table_idx(target.key_hash.slot),
                before,
                after,
            );
            log.append(target.ns, target.key_hash.slot, change);
            self.record_use(target.key_hash, found);
            return Ok(Outcome::Touched);
        }
        // The item cannot take the new deadlines in place, so rewrite it and keep its version.
        let copy: Box<[u8]> = bytes[..Item::new(bytes).len()].into();
        let item = Item::new(&copy);
        let handle = item.is_large().then(|| item.handle());
        let payload = match handle {
            Some(handle) => Payload::Handle { handle, value_len: item.value_len() },
            None => Payload::Inline { key: target.key, value: item.value() },
        };
        let draft = ItemDraft { deadlines, ..ItemDraft::like(item, payload) };
        let class = ttl_class_in(&self.normal, target.now, deadlines);
        let queue = self.stores[store_idx].segs[location.seg()].queue;
        // Neither eviction nor the sweep expects a primary's entry in a new Backup segment.
        let is_promoted =
            queue == Queue::Backup && self.normal.role(target.key_hash.slot) == Role::Primary;
        let kind = SegmentKind { queue: if is_promoted { Queue::Main } else { queue }, class };
        let reservation = Reservation { kind, len: draft.len(), large_charge: None, is_new: false };
        let idx = self.prepare(target, reservation, log)?;
        let Some(Found { idx: at, table_entry, .. }) = self.find(target) else {
            return Err(UpdateError::Full { retry: true });
        };
        log.append(target.ns, target.key_hash.slot, change);
        let store = &mut self.stores[idx];
        if let Some(handle) = handle {
            store.move_large(handle, table_entry.location(), kind);
        }
        let old = Some((at, table_entry));
        let version = item.version();
        store.write_item(&mut self.normal, target.key_hash, kind, &draft, version, old);
        Ok(Outcome::Touched)
    }
}

/// Returns the TTL class that this shard uses for the given deadlines.
#[inline]
fn ttl_class_in(context: &ShardContext, now: UnixTime, deadlines: Deadlines) -> u8 {
    ttl_class(deadlines, now, context.has_coarse_ttl_classes)
}

#[inline]
fn put_change<'a>(key: &'a [u8], value: ChangeValue<'a>, draft: &ItemDraft<'a>) -> Change<'a> {
    Change::Put {
        key,
        value,
        kind: draft.kind,
        deadlines: draft.deadlines,
        client_flags: draft.client_flags,
        content_type: draft.content_type,
    }
}
