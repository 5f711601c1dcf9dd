//! Opens, fills, commits and rolls back the shard's [journal](crate::journal).
//!
//! A rollback cannot fail: it takes the memory that it needs even past the limit, and later
//! compaction or eviction makes up for that. It reports nothing to the caller's [`Log`].

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::ops::Found;
use super::{Shard, Target};
use crate::entry::{Change, Log, ValueRef};
use crate::handles::LargeValue;
use crate::hash::KeyHash;
use crate::item::{Item, ItemDraft, Payload};
use crate::journal::{SavedKey, SavedValue};
use crate::large::{Large, Patch};
use crate::namespace::DetachedTable;
use crate::segment::SegmentState;
use crate::table::TableEntry;

/// The log of a rollback, which gives an entry its earlier version and allows no eviction.
#[derive(Default)]
pub(super) struct Restoring(pub(super) Version);

impl Log for Restoring {
    fn append(&mut self, _: NamespaceId, _: Slot, _: Change<'_>) -> Version {
        self.0
    }

    fn may_remove(&self, _: Slot) -> bool {
        false
    }
}

impl Shard {
    /// Starts a transaction. It must end before the shard's lock is released.
    ///
    /// The keys that it writes or [pins](Self::pin) are not evicted. Other keys may be evicted or
    /// expire, and a rollback does not bring those back.
    #[inline]
    pub fn begin(&mut self) {
        self.normal.journal.is_open = true;
    }

    /// Protects a key from eviction until the transaction ends.
    #[inline]
    pub fn pin(&mut self, hash: u64) {
        self.normal.pins.add(hash);
    }

    /// Lets the rest of the transaction add to memory or a quota that is full of entries that may
    /// not be evicted. A consumer needs that to move a job out of a full queue.
    #[inline]
    pub fn allow_headroom(&mut self) {
        self.normal.journal.may_use_headroom = true;
    }

    /// Returns whether the transaction has called [`Self::allow_headroom`].
    #[inline]
    #[must_use]
    pub fn may_use_headroom(&self) -> bool {
        self.normal.journal.may_use_headroom
    }

    /// Returns whether the open transaction has written `key`.
    #[must_use]
    pub fn has_written(&self, ns: NamespaceId, key: &[u8], key_hash: KeyHash) -> bool {
        self.normal.journal.covers(ns, key_hash, key)
    }

    /// Returns the bytes that the transaction's undo records take outside the budget.
    #[inline]
    #[must_use]
    pub fn journal_len(&self) -> usize {
        self.normal.journal.len
    }

    /// Sets whether allocations succeed even past the limit and the quotas. This is for changes
    /// that must not stop halfway.
    pub fn set_overdraft(&mut self, may_overdraw: bool) {
        self.normal.may_overdraw = may_overdraw;
    }

    /// Marks a state that [`Self::roll_back_to_savepoint`] can return to.
    pub fn savepoint(&mut self) {
        let journal = &mut self.normal.journal;
        journal.len += size_of_val(&journal.current);
        journal.earlier.push(mem::take(&mut journal.current));
        journal.claim = None;
    }

    /// Ends the transaction and keeps its writes.
    pub fn commit(&mut self) {
        let context = &mut self.normal;
        let has_removed_data = context.journal.uncharged_bytes > 0;
        context.journal.recharge(&context.budget);
        loop {
            while let Some(saved) = context.journal.current.keys.pop() {
                saved
                    .large
                    .and_then(|it| it.removed)
                    .into_iter()
                    .for_each(|it| context.discard(it));
            }
            while let Some(((ns, _), table)) = context.journal.current.tables.pop_first() {
                let store = self.stores.iter_mut().find(|store| store.ns == ns);
                let store = store.expect("a cleared namespace has a store");
                store.detached.push_back(table);
                // The data counts toward the quota again, and new entries would be evicted for it.
                if store.quota.is_some() {
                    store.reclaim_detached(context, u64::MAX);
                }
            }
            let Some(earlier) = context.journal.earlier.pop() else { break };
            context.journal.current = earlier;
        }
        context.journal.close();
        context.pins.clear();
        if has_removed_data {
            self.free_removed_data();
        }
    }

    /// Ends the transaction and takes back its writes. No savepoint may be left.
    pub fn roll_back(&mut self, now: UnixTime) {
        assert!(self.normal.journal.earlier.is_empty(), "savepoints are rolled back first");
        self.roll_back_to_savepoint(now);
        self.commit();
        self.free_removed_data();
    }

    /// Takes back the writes since the last savepoint, and removes that savepoint. Only further
    /// rollback may follow.
    pub fn roll_back_to_savepoint(&mut self, now: UnixTime) {
        let journal = &mut self.normal.journal;
        (journal.is_open, journal.claim) = (false, None);
        let (bytes, tables) =
            (mem::take(&mut journal.current.bytes), mem::take(&mut journal.current.tables));
        self.set_overdraft(true);
        // The captures have saved all that the transaction changed. To them, a restored collection
        // would look replaced, and they would copy all of it.
        let mut captures = mem::take(&mut self.normal.captures);
        tables.into_iter().for_each(|((ns, slot), table)| self.restore_table(ns, slot, table));
        for idx in (0..self.normal.journal.current.keys.len()).rev() {
            let saved = &self.normal.journal.current.keys[idx];
            if saved.large.is_some() {
                let version = Item::new(&bytes[saved.item.clone()]).version();
                captures.rewind(saved.ns, saved.key_hash, &bytes[saved.key.clone()], version);
            }
            self.restore_key(idx, &bytes, now);
        }
        self.normal.captures = captures;
        self.set_overdraft(false);
        let journal = &mut self.normal.journal;
        journal.current = journal.earlier.pop().unwrap_or_default();
    }

    /// Frees removed data at once while memory is over the limit. Otherwise other shards would
    /// evict live entries for it.
    pub fn free_removed_data(&mut self) {
        const ENTRIES_PER_STEP: u64 = 1024;
        while self.is_over_limit() {
            let context = &mut self.normal;
            let is_freed = context.trim_pool()
                || context.free_garbage(context.seg_bytes()) > 0
                || self
                    .stores
                    .iter_mut()
                    .any(|it| it.reclaim_detached(context, ENTRIES_PER_STEP) > 0);
            if !is_freed {
                break;
            }
        }
        self.report_protected_if_needed();
    }

    /// Prepares a write to `target` in a transaction: saves the key's state if this is its first
    /// write, and claims its earlier value if it still has that.
    #[inline(never)]
    pub(super) fn save(&mut self, target: Target<'_>, found: Option<Found>) {
        let Target { ns, key, key_hash, .. } = target;
        let journal = &mut self.normal.journal;
        journal.claim = None;
        if journal.current.tables.contains_key(&(ns, key_hash.slot)) {
            return;
        }
        let bytes = found.map(|found| {
            let location = found.table_entry.location();
            let bytes = &self.stores[found.store_idx].bufs[location.seg()][location.offset()..];
            &bytes[..Item::new(bytes).len()]
        });
        let handle = bytes.map(Item::new).filter(|it| it.is_large()).map(|it| it.handle());
        let records = &mut journal.current;
        let idx = records.find(ns, key_hash, key).unwrap_or_else(|| {
            let (key, item) = (records.copy(key), records.copy(bytes.unwrap_or_default()));
            journal.len += size_of::<SavedKey>() + key.len() + item.len();
            journal.len += handle.map_or(0, |_| size_of::<SavedValue>());
            self.normal.pins.add(key_hash.hash);
            let freq = found.map_or(0, |found| found.table_entry.freq());
            records.add(SavedKey {
                ns,
                key_hash,
                key,
                item,
                freq,
                large: handle.map(|_| Box::default()),
            })
        });
        if records.keys[idx].large.as_ref().is_some_and(|it| it.removed.is_none()) {
            journal.claim = handle.map(|handle| (ns, handle, idx));
        }
    }

    /// Like [`Self::save`], and also records the bytes that `patch` overwrites.
    pub(super) fn save_for_patch(&mut self, target: Target<'_>, found: Found, patch: Patch<'_>) {
        self.save(target, Some(found));
        let entry = self.stores[found.store_idx].entry(found.table_entry);
        let (ValueRef::Large(large), Some(saved)) = (entry.stored(), self.normal.journal.claimed())
        else {
            return;
        };
        let mut len = 0;
        for &(mut offset, bytes) in patch.spans {
            let end = large.len().min(offset + bytes.len());
            while offset < end {
                let chunk = large.chunk_at(offset);
                let old = &chunk[..chunk.len().min(end - offset)];
                saved.spans.push((offset, old.into()));
                offset += old.len();
                len += 2 * size_of_val(&saved.spans[0]) + old.len();
            }
        }
        self.normal.journal.len += len;
    }

    /// Keeps the table of a slot that a transaction has just cleared, unless an earlier one is
    /// kept.
    #[cold]
    pub(super) fn save_cleared_table(&mut self, ns: NamespaceId, slot: Slot) {
        let journal = &mut self.normal.journal;
        let store = self.stores.iter_mut().find(|store| store.ns == ns);
        let Some(store) = store.filter(|_| !journal.current.tables.contains_key(&(ns, slot)))
        else {
            return;
        };
        let detached = store.detached.pop_back().expect("the table was just detached");
        let bytes = store.bytes_of(&detached.table);
        *journal.cleared_bytes.entry(ns).or_default() += bytes;
        journal.uncharge(bytes, &self.normal.budget);
        journal.current.tables.insert((ns, slot), detached);
        journal.claim = None;
    }

    fn restore_table(&mut self, ns: NamespaceId, slot: Slot, saved: DetachedTable) {
        self.clear(ns, slot, &mut Restoring(Version::default()));
        let store = self.stores.iter_mut().find(|store| store.ns == ns);
        let (store, table) = (store.expect("a cleared namespace has a store"), saved.table);
        for entry in table.iter(0).take_while(|_| table.counts().expiring > 0) {
            store.expiring.record_change(None, store.item(entry.location()).hard());
        }
        store.entries += table.len() as u64;
        store.totals.of_mut(self.normal.role(slot)).add(&table);
        store.cleared_entries -= table.len() as u64;
        store.used.record_len(self.normal.table_idx(slot), table.len());
        store.tables[self.normal.table_idx(slot)] = table;
    }

    /// Restores key `idx` of the current records, whose keys and items are in `bytes`.
    fn restore_key(&mut self, idx: usize, bytes: &[u8], now: UnixTime) {
        self.normal.begin_call();
        let saved = &self.normal.journal.current.keys[idx];
        let (ns, key_hash, freq) = (saved.ns, saved.key_hash, saved.freq);
        let target = Target { ns, key: &bytes[saved.key.clone()], key_hash, now };
        if saved.item.is_empty() {
            return self.remove_new(target);
        }
        let item = Item::new(&bytes[saved.item.clone()]);
        let log = &mut Restoring(item.version());
        let restored = if item.is_large() {
            let value = self.take_earlier_value(idx, target, item.value_len());
            let (charge, mut value) = (value.charge(), Some(value));
            let take = &mut || value.take().expect("a value is stored once");
            let draft = ItemDraft::like(item, Payload::Handle { handle: 0, value_len: 0 });
            self.put_large(target, draft, charge, take, log)
        } else {
            let (value, found) = (item.value(), self.find(target));
            let draft = ItemDraft::like(item, Payload::Inline { key: target.key, value });
            match found.and_then(|found| self.overwrite(target, found, draft, value, log)) {
                Some(version) => Ok(version),
                None => self.put_inline(target, found.is_some(), draft, value, log),
            }
        };
        let found = restored.ok().and_then(|_| self.find(target));
        let Found { store_idx, idx, table_entry } = found.expect("an overdraft cannot fail");
        let entry = TableEntry::new(key_hash.fragment(), freq, table_entry.location());
        // The attempt counts as a use, so a queue that is being drained is still spared.
        self.stores[store_idx].tables[self.normal.table_idx(key_hash.slot)]
            .set(idx, entry.with_hit());
    }

    /// Removes an entry that the transaction has created, and reuses its space if no item follows.
    /// A write across slots is rolled back before it runs, and would otherwise leave as many dead
    /// bytes as live ones.
    fn remove_new(&mut self, target: Target<'_>) {
        let Some(Found { store_idx, table_entry, .. }) = self.find(target) else { return };
        let location = table_entry.location();
        let item = self.stores[store_idx].item(location);
        let len = item.len();
        let deadline = item.hard();
        self.remove_unlogged(target);
        let seg = &mut self.stores[store_idx].segs[location.seg()];
        let start = u32::try_from(location.offset()).expect("offsets are within a segment");
        // No segment in use is empty.
        if seg.state == SegmentState::Open && location.offset() + len == seg.len as usize {
            seg.forget_deadline(deadline, len);
            seg.len = start;
        }
    }

    fn remove_unlogged(&mut self, target: Target<'_>) {
        self.remove(target, &mut Restoring(Version::default()), |key| Change::Delete { key });
    }

    /// Removes the entry of saved key `idx`, and returns the value that it had, charged to the
    /// shard. If that is a string, it had `len` bytes.
    fn take_earlier_value(&mut self, idx: usize, target: Target<'_>, len: usize) -> LargeValue {
        let saved = self.normal.journal.current.keys[idx].large.as_ref();
        if saved.is_some_and(|it| it.removed.is_none()) {
            let found = self.find(target).expect("a saved key is pinned");
            let handle = self.stores[found.store_idx].item(found.table_entry.location()).handle();
            self.normal.journal.claim = Some((target.ns, handle, idx));
        }
        self.remove_unlogged(target);
        let context = &mut self.normal;
        context.journal.recharge(&context.budget);
        let saved = context.journal.current.keys[idx].large.take();
        let SavedValue { removed, inverse, spans } = *saved.expect("a large item has a record");
        match removed.expect("the journal has taken over the value") {
            LargeValue::Collection(mut collection) => {
                let charged = collection.charge();
                inverse.into_iter().for_each(|inverse| inverse.apply(&mut collection));
                context.budget.correct_shard(context.idx, charged, collection.charge());
                LargeValue::Collection(collection)
            }
            LargeValue::Pages(mut large) => {
                if !spans.is_empty() {
                    let spans = &Vec::from_iter(spans.iter().rev().map(|(at, it)| (*at, &**it)));
                    large.patch(Patch { growth: 0, spans });
                }
                LargeValue::Pages(if large.len() == len {
                    large
                } else {
                    self.truncate(&large, len)
                })
            }
        }
    }

    /// Replaces a string that has grown with a copy of its first `len` bytes.
    fn truncate(&mut self, large: &Large, len: usize) -> Arc<Large> {
        let mut writer = self.replicated_writer(len).expect("an overdraft cannot fail");
        large.chunks().for_each(|it| writer.write(&it[..it.len().min(writer.remaining())]));
        large.orphan();
        writer.finish()
    }
}
