//! The write path: atomic read-modify-write of one entry, and allocation of large values.

use alloc::boxed::Box;
use alloc::sync::Arc;

use ringhold_types::entry::{ContentType, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::KEY_LEN_MAX;
use ringhold_types::time::UnixTime;

use super::{EVACUATIONS_MAX, FORCED, Probe, Shard, Want};
use crate::budget::BudgetClass;
use crate::entry::{
    Change, ChangeValue, Decision, EntryRef, KIND_BYTES, Log, Outcome, Put, Role, UpdateError,
    Value,
};
use crate::handles::{Handles, Held};
use crate::hash::KeyHash;
use crate::item::{self, Draft, Item, Payload};
use crate::large::{self, Coming, LargeWriter};
use crate::namespace::{Common, Space};
use crate::segment::{Queue, class_of};
use crate::table::TableEntry;

/// Number of a call's evacuations that page allocation leaves for placing the item itself.
const KEPT_FOR_ITEM: u64 = EVACUATIONS_MAX / 2;

/// The key that a call operates on, and the time of the call.
#[derive(Clone, Copy)]
struct Target<'k> {
    ns: NamespaceId,
    key: &'k [u8],
    at: KeyHash,
    now: UnixTime,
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
        at: KeyHash,
        now: UnixTime,
        log: &mut L,
        decide: impl FnOnce(Option<EntryRef<'_>>) -> Decision<'v>,
    ) -> Result<Outcome, UpdateError> {
        if key.len() > KEY_LEN_MAX {
            return Err(UpdateError::KeyTooLong { len: key.len(), max: KEY_LEN_MAX });
        }
        self.common.begin_call();
        let target = Target { ns, key, at, now };
        let found = self.find(target);
        let entry = found.map(|(space_idx, _, word)| self.spaces[space_idx].entry(word));
        let is_expired = entry.is_some_and(|entry| entry.item.is_expired(now));
        let decision = decide(entry.filter(|_| !is_expired));
        let mut current = found;
        if is_expired && !matches!(decision, Decision::Delete) && log.may_remove(at.slot) {
            self.common.work.expired += 1;
            self.remove(target, log, |key| Change::Expire { key });
            current = None;
        }
        match decision {
            Decision::Keep => Ok(Outcome::Kept),
            Decision::Delete if found.is_some() => {
                self.remove(target, log, |key| Change::Delete { key });
                Ok(Outcome::Deleted)
            }
            Decision::Delete => Ok(Outcome::Kept),
            // The caller saw no entry, so a primary ignores the touch. A backup must still apply
            // it, to match its primary.
            Decision::Touch(_) if is_expired && self.common.role(at.slot) == Role::Primary => {
                Ok(Outcome::Kept)
            }
            Decision::Touch(deadlines) => self.touch(target, deadlines, log),
            Decision::Put(put) => {
                let version = self.put(target, current, put, log)?;
                Ok(Outcome::Put { version, created: found.is_none() || is_expired })
            }
        }
    }

    /// Reserves memory for a large value of `value_len` bytes and returns its writer. May evict
    /// segments in proportion to the value's length.
    ///
    /// # Errors
    ///
    /// - `TooLarge` if the value can never fit.
    /// - `Full` if memory is exhausted. A retry may succeed while other values are being received.
    /// - `NeedRoom` if another shard must evict first.
    pub fn begin_large(
        &mut self,
        ns: NamespaceId,
        (value_len, coming): (usize, Coming),
        now: UnixTime,
        log: &mut impl Log,
    ) -> Result<LargeWriter, UpdateError> {
        self.common.begin_call();
        self.common.brought = large::charge_of(value_len);
        self.writer((ns, value_len, coming), now, log)
    }

    /// Extends `writer`, which must belong to this shard, to at least `len` bytes.
    ///
    /// The length is rounded up to a page, so a value of unknown length grows once per page.
    /// [`LargeWriter::truncate`] releases the excess. For a value that has arrived
    /// [whole](Coming::Whole), this also frees quota for the entire value, because other writes may
    /// have used the quota that was freed when it was announced.
    ///
    /// # Errors
    ///
    /// The same as [`Shard::begin_large`]. The writer is unchanged.
    pub fn grow_large(
        &mut self,
        ns: NamespaceId,
        writer: &mut LargeWriter,
        (len, coming): (usize, Coming),
        now: UnixTime,
        log: &mut impl Log,
    ) -> Result<(), UpdateError> {
        if len <= writer.len() && coming == Coming::InParts {
            return Ok(());
        }
        self.common.begin_call();
        let space_idx = self.spaces.iter().position(|space| space.ns == ns);
        let roomy = len.next_multiple_of(large::PAGE_LEN).min(self.value_len_max(space_idx));
        let len = len.max(roomy);
        let charge = large::charge_of(len) - writer.charge();
        self.common.brought = coming.room(len, charge);
        self.take_pages((ns, len, coming), charge, now, log)?;
        writer.grow(len);
        Ok(())
    }

    /// Returns the maximum value length for the namespace at `space_idx`.
    ///
    /// A value must fit in the quota that remains after the directory and a few segments, and
    /// within the limit on incoming values.
    fn value_len_max(&self, space_idx: Option<usize>) -> usize {
        let common = &self.common;
        let own = Space::fixed_charge(&common.geometry) + EVACUATIONS_MAX * common.seg_bytes();
        let quota = space_idx.and_then(|idx| self.spaces[idx].quota);
        let room = quota.map_or(u64::MAX, |quota| quota.saturating_sub(own));
        let len = large::len_within(room.min(common.budget.writing_max()));
        len.min(common.geometry.value_len_max)
    }

    fn writer(
        &mut self,
        (ns, len, coming): (NamespaceId, usize, Coming),
        now: UnixTime,
        log: &mut dyn Log,
    ) -> Result<LargeWriter, UpdateError> {
        self.take_pages((ns, len, coming), large::charge_of(len), now, log)?;
        Ok(LargeWriter::new(Arc::clone(&self.common.budget), self.common.idx, len))
    }

    /// Creates a writer for a replicated value. The primary has already accepted the value, so this
    /// node's own length and in-flight limits do not apply. The caller has freed memory in advance.
    fn copy_writer(&mut self, len: usize) -> Result<LargeWriter, UpdateError> {
        let charge = large::charge_of(len);
        if !self.common.take_pages(charge, BudgetClass::Backup) {
            return Err(UpdateError::Full { retry: true });
        }
        self.common.budget.copy_writing(charge);
        Ok(LargeWriter::new(Arc::clone(&self.common.budget), self.common.idx, len))
    }

    /// Charges `charge` bytes of pages for a value with a total length of `len`, and registers them
    /// as being written.
    fn take_pages(
        &mut self,
        (ns, len, coming): (NamespaceId, usize, Coming),
        charge: u64,
        now: UnixTime,
        log: &mut dyn Log,
    ) -> Result<(), UpdateError> {
        let space_idx = self.spaces.iter().position(|space| space.ns == ns);
        let max = self.value_len_max(space_idx);
        if len > max {
            return Err(UpdateError::TooLarge { len, max });
        }
        let most = match coming {
            Coming::InParts => self.common.budget.writing_max(),
            Coming::Whole => u64::MAX,
        };
        if !self.common.budget.begin_writing(charge, most) {
            return Err(UpdateError::Full { retry: true });
        }
        // The last `forced` evacuations drop everything, which frees enough for the value. Earlier
        // ones apply the normal policy.
        let room = coming.room(len, charge);
        let forced = room.div_ceil(self.common.seg_bytes());
        let taken = self.with_room(now, log, (KEPT_FOR_ITEM, forced), |shard| {
            let space = space_idx.map(|idx| &shard.spaces[idx]);
            if space.is_some_and(|space| !space.is_within_quota(&shard.common, room)) {
                return Err((space_idx, Want::Quota));
            }
            let taken = shard.common.take_pages(charge, BudgetClass::Common);
            if taken { Ok(()) } else { Err((None, Want::Engine)) }
        });
        if taken.is_err() {
            self.common.budget.end_writing(charge);
        }
        taken
    }

    fn find(&self, target: Target<'_>) -> Option<(usize, usize, TableEntry)> {
        let space_idx = self.spaces.iter().position(|space| space.ns == target.ns)?;
        let table_idx = self.common.table_idx(target.at.slot);
        let (idx, word) = self.spaces[space_idx].find(table_idx, target.at, target.key)?;
        Some((space_idx, idx, word))
    }

    fn remove(
        &mut self,
        target: Target<'_>,
        log: &mut dyn Log,
        change: impl FnOnce(&[u8]) -> Change<'_>,
    ) {
        let Some((space_idx, idx, word)) = self.find(target) else { return };
        let table_idx = self.common.table_idx(target.at.slot);
        let space = &mut self.spaces[space_idx];
        let place = (table_idx, target.at.slot);
        space.remove_entry(&mut self.common, log, place, (idx, word), change);
        space.shrink_table(&mut self.common, table_idx, target.at.fragment());
    }

    /// Reserves capacity for an item in the table, the handle table and the log, evicting if
    /// necessary. Returns the index of the namespace's store.
    fn prepare(
        &mut self,
        target: Target<'_>,
        (queue, class): (Queue, u8),
        len: usize,
        (large, is_new): (Option<u64>, bool),
        log: &mut dyn Log,
    ) -> Result<usize, UpdateError> {
        let is_backup = queue == Queue::Backup;
        let purse = if is_backup { BudgetClass::Backup } else { BudgetClass::Common };
        self.check_spaces(target.ns)?;
        if !is_backup {
            self.evict_ahead(target.ns, (queue, class), target.now, log);
        }
        self.with_room(target.now, log, (0, FORCED), |shard| {
            let Some(idx) = shard.space_idx(target.ns, purse) else {
                return Err((None, Want::Engine));
            };
            // The existing entry may itself have been evicted by an earlier attempt.
            let is_new = is_new || shard.find(target).is_none();
            let common = &mut shard.common;
            let space = &mut shard.spaces[idx];
            if !is_backup && !space.is_within_quota(common, large.unwrap_or(0)) {
                return Err((Some(idx), Want::Quota));
            }
            if large.is_some() && !space.handles.has_room() {
                if !common.take(Handles::BLOCK_CHARGE, purse) {
                    return Err((Some(idx), Want::Engine));
                }
                space.held += Handles::BLOCK_CHARGE;
                space.handles.grow();
            }
            if is_new && !space.table_room(common, target.at) {
                return Err((Some(idx), Want::Engine));
            }
            if !space.item_room(common, (queue, class), len, target.now) {
                let is_within = is_backup || space.is_within_quota(common, common.seg_bytes());
                return Err((Some(idx), if is_within { Want::Engine } else { Want::Quota }));
            }
            let key_charge = Held::key_charge(target.key.len());
            if large.is_some() && !common.take(key_charge, purse) {
                return Err((Some(idx), Want::Engine));
            }
            Ok(idx)
        })
    }

    /// Returns the queue and credit for a write, and whether its key is new. Changes no state,
    /// because the write may have to be retried.
    fn queue_of(
        &mut self,
        target: Target<'_>,
        found: Option<TableEntry>,
        len: u64,
    ) -> (Queue, u8, bool) {
        if self.common.role(target.at.slot) == Role::Backup {
            return (Queue::Backup, 0, found.is_none());
        }
        let Some(space) = self.spaces.iter_mut().find(|space| space.ns == target.ns) else {
            return (Queue::Small, 0, true);
        };
        let size = len.saturating_add(crate::evict::ENTRY_OVERHEAD);
        let credit = crate::evict::credit(space.avg, size);
        let credit_new = crate::evict::credit_new(space.avg, size);
        match found {
            Some(word) if word.freq() >= 2 => (Queue::Main, credit, false),
            Some(_) => (Queue::Small, credit_new, false),
            None if space.ghosts.has(target.at.hash) => (Queue::Main, credit, true),
            None => (Queue::Small, credit_new, true),
        }
    }

    /// Updates the mean entry size and removes the key's ghost, once an insert has its memory.
    fn note_new(&mut self, space_idx: usize, target: Target<'_>, len: u64) {
        let space = &mut self.spaces[space_idx];
        space.note_size(len);
        space.ghosts.take(target.at.hash);
    }

    fn put(
        &mut self,
        target: Target<'_>,
        found: Option<(usize, usize, TableEntry)>,
        put: Put<'_>,
        log: &mut dyn Log,
    ) -> Result<Version, UpdateError> {
        if let Some(space) = self.space(target.ns) {
            let table = &space.tables[self.common.table_idx(target.at.slot)];
            self.common.growth = table.growth(target.at.fragment());
        }
        let mut draft = Draft {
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
                let max = self.common.geometry.value_len_max;
                let is_copy = self.common.role(target.at.slot) == Role::Backup;
                if value.len() > max && !is_copy {
                    return Err(UpdateError::TooLarge { len: value.len(), max });
                }
                draft.payload = Payload::Inline { key: target.key, value };
                if draft.len() <= self.common.geometry.large_len_min {
                    let written =
                        found.and_then(|found| self.overwrite(target, found, draft, value, log));
                    return match written {
                        Some(version) => Ok(version),
                        None => self.put_inline(target, found.is_some(), draft, value, log),
                    };
                }
                let key_charge = Held::key_charge(target.key.len());
                self.common.brought = large::charge_of(value.len()) + key_charge;
                let mut writer = match is_copy {
                    true => self.copy_writer(value.len())?,
                    false => {
                        self.writer((target.ns, value.len(), Coming::Whole), target.now, log)?
                    }
                };
                writer.write(value);
                own = Some(writer);
                &mut own
            }
            Value::Large(writer) => writer,
        };
        self.put_large(target, draft, writer, log)
    }

    /// Fast path for the most common write: overwrites the plain value that `probe` found in place,
    /// without a lookup or an allocation.
    ///
    /// The entry must still exist, have no deadline and hold a value of the same length. Otherwise
    /// this returns `None` and changes nothing, and the caller falls back to [`Shard::update`].
    #[inline]
    pub fn replace<L: Log>(
        &mut self,
        probe: &Probe,
        (ns, key): (NamespaceId, &[u8]),
        value: &[u8],
        log: &mut L,
    ) -> Option<Version> {
        let (idx, _) = probe.found?;
        let is_primary = self.common.role(probe.at.slot) == Role::Primary;
        let space = self.spaces.get_mut(probe.space_idx).filter(|space| space.ns == ns)?;
        let table = &mut space.tables[probe.table_idx];
        // The lock was released since the probe, so read the table entry again.
        let word = table.word(idx, probe.at.fragment())?;
        let location = word.location();
        let is_at_home = is_primary || space.segs[location.seg()].queue == Queue::Backup;
        let item = &mut space.bufs[location.seg()][location.offset()..];
        let at = item::plain_value_at(item, key, value.len()).filter(|_| is_at_home)?;
        let change = Change::Put {
            key,
            value: ChangeValue::Bytes(value),
            kind: KIND_BYTES,
            deadlines: Deadlines::NEVER,
            client_flags: 0,
            content_type: ContentType::NONE,
        };
        let version = log.append(ns, probe.at.slot, change);
        item::set_plain_version(item, version);
        item[at..at + value.len()].copy_from_slice(value);
        table.set(idx, word.hit());
        Some(version)
    }

    /// Fast path for syncing a replica: inserts a new key with a small value into a backup slot,
    /// without allocating or moving anything.
    ///
    /// The table and the open segment must have spare capacity. Otherwise this returns `None` and
    /// changes nothing, and the caller falls back to [`Shard::update`].
    #[inline]
    pub fn add_copy<L: Log>(
        &mut self,
        (ns, key, at): (NamespaceId, &[u8], KeyHash),
        put: &Put<'_>,
        now: UnixTime,
        log: &mut L,
    ) -> Option<Version> {
        let Put { value: Value::Bytes(value), kind, deadlines, client_flags, content_type } = *put
        else {
            return None;
        };
        let payload = Payload::Inline { key, value };
        let draft = Draft { payload, kind, deadlines, client_flags, content_type, credit: 0 };
        let common = &mut self.common;
        let space = self.spaces.iter_mut().find(|space| space.ns == ns)?;
        let place = (Queue::Backup, class_in(common, now, deadlines));
        let (len, table_idx) = (draft.len(), common.table_idx(at.slot));
        let fits = common.role(at.slot) == Role::Backup
            && key.len() <= KEY_LEN_MAX
            && len <= common.geometry.large_len_min
            && space.is_open_for(common, place, len)
            && space.tables[table_idx].has_room(at.fragment());
        if !fits || space.find(table_idx, at, key).is_some() {
            return None;
        }
        common.begin_call();
        common.growth = space.tables[table_idx].growth(at.fragment());
        let version = log.append(ns, at.slot, change_of(key, ChangeValue::Bytes(value), &draft));
        space.store(common, at, place, &draft, version, None);
        Some(version)
    }

    /// Overwrites the existing item in place if the new one has the same layout, length and TTL
    /// class. Needs no allocation or further lookup.
    #[inline]
    fn overwrite(
        &mut self,
        target: Target<'_>,
        (space_idx, idx, word): (usize, usize, TableEntry),
        mut draft: Draft<'_>,
        value: &[u8],
        log: &mut dyn Log,
    ) -> Option<Version> {
        let location = word.location();
        let space = &mut self.spaces[space_idx];
        let (queue, class) = {
            let seg = &space.segs[location.seg()];
            (seg.queue, seg.class)
        };
        let is_at_home =
            queue == Queue::Backup || self.common.role(target.at.slot) == Role::Primary;
        let item = space.item(location);
        let fits = is_at_home && draft.fits_over(item);
        if !fits || class_in(&self.common, target.now, draft.deadlines) != class {
            return None;
        }
        draft.credit = item.credit();
        let before = item.hard();
        let change = change_of(target.key, ChangeValue::Bytes(value), &draft);
        let version = log.append(target.ns, target.at.slot, change);
        let bytes = &mut space.bufs[location.seg()][location.offset()..];
        draft.encode_over(version, bytes);
        if class != 0 {
            let after = Item::new(bytes).hard();
            space.segs[location.seg()].move_deadline(before, after, draft.len());
            space.expiring.change(before, after);
        }
        space.tables[self.common.table_idx(target.at.slot)].set(idx, word.hit());
        Some(version)
    }

    fn put_inline(
        &mut self,
        target: Target<'_>,
        is_there: bool,
        mut draft: Draft<'_>,
        value: &[u8],
        log: &mut dyn Log,
    ) -> Result<Version, UpdateError> {
        let class = class_in(&self.common, target.now, draft.deadlines);
        let change = change_of(target.key, ChangeValue::Bytes(value), &draft);
        let len = draft.len();
        let size = u64::try_from(len).unwrap_or(u64::MAX);
        let found = if is_there { self.find(target) } else { None };
        let (queue, credit, is_new) = self.queue_of(target, found.map(|(_, _, word)| word), size);
        draft.credit = credit;
        let space_idx = self.prepare(target, (queue, class), len, (None, is_new), log)?;
        if is_new && queue != Queue::Backup {
            self.note_new(space_idx, target, size);
        }
        let version = log.append(target.ns, target.at.slot, change);
        let old = if is_new { None } else { self.find(target) };
        let old = old.map(|(_, idx, word)| (idx, word));
        let space = &mut self.spaces[space_idx];
        space.store(&mut self.common, target.at, (queue, class), &draft, version, old);
        Ok(version)
    }

    fn put_large(
        &mut self,
        target: Target<'_>,
        mut draft: Draft<'_>,
        writer: &mut Option<LargeWriter>,
        log: &mut dyn Log,
    ) -> Result<Version, UpdateError> {
        let value_len = writer.as_ref().map_or(0, LargeWriter::len);
        let charge = large::charge_of(value_len) + Held::key_charge(target.key.len());
        draft.payload = Payload::Handle { handle: 0, value_len };
        let class = class_in(&self.common, target.now, draft.deadlines);
        let found = self.find(target).map(|(_, _, word)| word);
        let (queue, credit, is_new) = self.queue_of(target, found, charge);
        draft.credit = credit;
        let large = (Some(charge), is_new);
        let space_idx = self.prepare(target, (queue, class), draft.len(), large, log)?;
        if is_new && queue != Queue::Backup {
            self.note_new(space_idx, target, charge);
        }
        let value = writer.take().expect("a large put has a writer").finish();
        let change = change_of(target.key, ChangeValue::Large(&value), &draft);
        let version = log.append(target.ns, target.at.slot, change);
        let old = self.find(target).map(|(_, idx, word)| (idx, word));
        let space = &mut self.spaces[space_idx];
        let key = Box::from(target.key);
        let location = crate::table::Location::new(1, 0);
        let handle = space.handles.add(Held { key, value, location });
        draft.payload = Payload::Handle { handle, value_len };
        space.held += charge;
        space.large_bytes[queue.idx()] += charge;
        let place = (queue, class);
        space.store(&mut self.common, target.at, place, &draft, version, old);
        Ok(version)
    }

    fn touch(
        &mut self,
        target: Target<'_>,
        deadlines: Deadlines,
        log: &mut dyn Log,
    ) -> Result<Outcome, UpdateError> {
        let Some((space_idx, _, word)) = self.find(target) else { return Ok(Outcome::Kept) };
        let change = Change::Touch { key: target.key, deadlines };
        let space = &mut self.spaces[space_idx];
        let location = word.location();
        let bytes = &mut space.bufs[location.seg()][location.offset()..];
        let before = Item::new(bytes).hard();
        if item::set_deadlines(bytes, deadlines) {
            let item = Item::new(bytes);
            let (after, len) = (item.hard(), item.len());
            space.segs[location.seg()].move_deadline(before, after, len);
            space.expiring.change(before, after);
            log.append(target.ns, target.at.slot, change);
            return Ok(Outcome::Touched);
        }
        // The header has no field for the new deadlines, so rewrite the item and keep its version.
        let copy: Box<[u8]> = bytes[..Item::new(bytes).len()].into();
        let item = Item::new(&copy);
        let handle = item.is_large().then(|| item.handle());
        let payload = match handle {
            Some(handle) => Payload::Handle { handle, value_len: item.value_len() },
            None => Payload::Inline { key: target.key, value: item.value() },
        };
        let draft = Draft {
            payload,
            kind: item.kind(),
            deadlines,
            client_flags: item.client_flags(),
            content_type: item.content_type(),
            credit: item.credit(),
        };
        let class = class_in(&self.common, target.now, deadlines);
        let queue = self.spaces[space_idx].segs[location.seg()].queue;
        let idx = self.prepare(target, (queue, class), draft.len(), (None, false), log)?;
        let Some((_, at, word)) = self.find(target) else {
            return Err(UpdateError::Full { retry: true });
        };
        log.append(target.ns, target.at.slot, change);
        let space = &mut self.spaces[idx];
        if let Some(handle) = handle {
            space.move_large(handle, word.location(), queue);
        }
        let (place, old) = ((queue, class), Some((at, word)));
        let version = item.version();
        space.store(&mut self.common, target.at, place, &draft, version, old);
        Ok(Outcome::Touched)
    }
}

/// Returns the TTL class that this shard uses for the given deadlines.
#[inline]
fn class_in(common: &Common, now: UnixTime, deadlines: Deadlines) -> u8 {
    if deadlines.hard.is_none() { 0 } else { class_of(deadlines.hard, now, common.is_coarse) }
}

#[inline]
fn change_of<'a>(key: &'a [u8], value: ChangeValue<'a>, draft: &Draft<'a>) -> Change<'a> {
    Change::Put {
        key,
        value,
        kind: draft.kind,
        deadlines: draft.deadlines,
        client_flags: draft.client_flags,
        content_type: draft.content_type,
    }
}
