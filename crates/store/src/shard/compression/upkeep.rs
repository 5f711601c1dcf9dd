//! The part of a tick that samples entries for a trainer, converts them to its dictionary, and
//! drops the dictionaries that no entry uses.
//!
//! Items are rewritten one segment at a time, so that each step frees what it allocates. An item
//! can escape that by moving to an earlier segment. Only a walk through the tables, where an entry
//! keeps its place, therefore decides that a dictionary is unused.

use alloc::vec::Vec;
use core::mem;

use ringhold_types::time::UnixTime;

use crate::compression::{DICTIONARIES_MAX, KIND_COMPRESSED, SampleSource, Upkeep};
use crate::entry::{EntryRef, KIND_BYTES, Put, Role, Value};
use crate::evict::EvacuationMode;
use crate::handles::LargeValue;
use crate::hash::KeyHash;
use crate::item::Item;
use crate::namespace::{NamespaceStore, SPARE_BUFFERS};
use crate::segment::{Queue, SegmentState};
use crate::shard::transaction::Restoring;
use crate::shard::{Shard, Target, TickOutcome};
use crate::table::{Location, TableEntry};

/// Compressing this many bytes counts as one item of a tick.
const BYTES_PER_ITEM: usize = 128;
/// Reading the headers of this many items counts as one.
const HEADERS_PER_ITEM: u64 = 8;
/// Number of entries that a tick offers to a trainer.
const SAMPLE_COUNT: usize = 64;

impl Shard {
    /// Does about `items_max` items of work for the namespace at `idx`.
    pub(in crate::shard) fn tick_compression(
        &mut self,
        idx: usize,
        now: UnixTime,
        items_max: u64,
    ) -> Option<TickOutcome> {
        self.compress_loaded(now);
        let compression = self.stores[idx].compression.as_mut()?;
        compression.follow_trainer();
        let upkeep = compression.upkeep;
        let must_expand = compression.trainer.is_none()
            || compression.retired().any(|it| compression.must_go[it]);
        if let Some(handled) = self.offer_samples(idx) {
            // The next dictionary would make the work useless.
            return Some(TickOutcome { handled, ..TickOutcome::default() });
        }
        let mut work = 0;
        let work_max = items_max.saturating_mul(HEADERS_PER_ITEM);
        let next = match upkeep {
            Upkeep::Done => return None,
            Upkeep::Resting(until) if now < until => return None,
            Upkeep::Resting(_) if must_expand => Upkeep::REWRITING,
            Upkeep::Resting(_) => Upkeep::COUNTING,
            Upkeep::Rewriting { .. } => self.rewrite_items(idx, upkeep, now, &mut work, work_max),
            Upkeep::Counting { .. } => {
                self.stores[idx].count_users(upkeep, now, &mut work, work_max)?
            }
        };
        let compression = &mut self.stores[idx].compression;
        compression.as_mut()?.upkeep = next;
        compression.take_if(|it| it.trainer.is_none() && matches!(next, Upkeep::Done));
        Some(TickOutcome {
            handled: work / HEADERS_PER_ITEM,
            has_more: true,
            ..TickOutcome::default()
        })
    }

    /// Returns the number of entries offered, or `None` if none is wanted.
    fn offer_samples(&mut self, idx: usize) -> Option<u64> {
        let store = Some(&self.stores[idx]).filter(|it| it.entries > 0)?;
        let trainer = store
            .compression
            .as_ref()?
            .trainer
            .as_ref()
            .filter(|it| it.wants(SampleSource::Stored))?;
        let start = KeyHash { hash: self.prng.next_u64(), ..KeyHash::NONE }.fragment();
        let (before, after) = store.tables.split_at(start as usize % store.tables.len());
        let tables = || after.iter().chain(before);
        let entries =
            tables().flat_map(|it| it.iter(start)).chain(tables().flat_map(|it| it.iter(0)));
        let mut count = 0;
        for entry in entries.take(SAMPLE_COUNT).take_while(|_| trainer.wants(SampleSource::Stored))
        {
            let value = store.entry(entry).candidate().unwrap_or_default();
            trainer.add_sample(SampleSource::Stored, &value);
            count += 1 + (value.len() / BYTES_PER_ITEM) as u64;
        }
        Some(count)
    }

    fn rewrite_items(
        &mut self,
        idx: usize,
        from: Upkeep,
        now: UnixTime,
        work: &mut u64,
        work_max: u64,
    ) -> Upkeep {
        let Upkeep::Rewriting { mut seg, mut creation_seq, mut offset } = from else { return from };
        while *work < work_max {
            let store = &mut self.stores[idx];
            let (Some(segment), Ok(id)) = (store.segs.get(seg), u32::try_from(seg)) else {
                return Upkeep::COUNTING;
            };
            *work += 1;
            if mem::replace(&mut creation_seq, segment.creation_seq) != creation_seq {
                offset = 0;
            }
            if offset < segment.len as usize {
                let location = Location::new(id, offset);
                offset += store.item(location).len();
                // The next patch would decompress it again.
                if !store.is_patched(location) {
                    self.rewrite_item(idx, location, now, work);
                }
                continue;
            }
            let is_sparse =
                segment.state == SegmentState::Sealed && segment.live < segment.len / 16 * 15;
            if is_sparse && self.normal.pool.len() >= SPARE_BUFFERS {
                *work += u64::from(segment.live) / BYTES_PER_ITEM as u64;
                store.evacuate(
                    &mut self.normal,
                    &mut Restoring::default(),
                    now,
                    id,
                    EvacuationMode::Compact,
                );
            }
            (seg, offset) = (seg + 1, 0);
        }
        Upkeep::Rewriting { seg, creation_seq, offset }
    }

    /// Gives an item a better form if there is one. It keeps its version, queue and frequency.
    pub(super) fn rewrite_item(
        &mut self,
        idx: usize,
        location: Location,
        now: UnixTime,
        work: &mut u64,
    ) -> Option<()> {
        let store = &self.stores[idx];
        let key_hash = store.key_hash_of(&self.normal, location)?;
        let table_idx = self.normal.table_idx(key_hash.slot);
        let (_, old) =
            store.tables[table_idx].find(key_hash.fragment(), |it| it.location() == location)?;
        let entry = store.entry(old);
        let (kind, value) = self.better_form(store, entry, work)?;
        let (key, copy) = (entry.key().to_vec(), entry.item.bytes().to_vec());
        let item = Item::new(&copy);
        let target = Target { ns: store.ns, key: &key, key_hash, now };
        let queue = match (self.normal.role(key_hash.slot), store.segs[location.seg()].queue) {
            (Role::Backup, _) => Queue::Backup,
            (Role::Primary, Queue::Small) => Queue::Small,
            (Role::Primary, Queue::Main | Queue::Backup) => Queue::Main,
        };
        let put = Put {
            value: Value::Bytes(&value),
            kind,
            deadlines: item.deadlines(),
            client_flags: item.client_flags(),
            content_type: item.content_type(),
        };
        // With an overdraft, the put evicts nothing.
        let may_overdraw = mem::replace(&mut self.normal.may_overdraw, true);
        self.normal.kept_place = Some((queue, item.credit()));
        let result = self.put(target, self.find(target), put, &mut Restoring(item.version()));
        (self.normal.may_overdraw, self.normal.kept_place) = (may_overdraw, None);
        let new = result.ok().and_then(|_| self.find(target))?;
        let entry = TableEntry::new(key_hash.fragment(), old.freq(), new.table_entry.location());
        self.stores[idx].tables[table_idx].set(new.idx, entry);
        Some(())
    }

    /// Returns the kind and the bytes that `entry` should have, if they differ from its own.
    fn better_form(
        &self,
        store: &NamespaceStore,
        entry: EntryRef<'_>,
        work: &mut u64,
    ) -> Option<(u8, Vec<u8>)> {
        let compression = store.compression.as_ref()?;
        let used = entry.compressed().and_then(|it| it.first().copied());
        let raw = (used != compression.current).then(|| entry.candidate())??;
        *work += (raw.len() / BYTES_PER_ITEM) as u64 * HEADERS_PER_ITEM;
        let (kind, value) = match compression.compress(&raw) {
            Some(stored) => (KIND_COMPRESSED, stored),
            None => (KIND_BYTES, raw.into_owned()),
        };
        let must_go = used.is_some_and(|it| {
            compression.trainer.is_none() || compression.must_go[usize::from(it)]
        });
        // A cache is always nearly full, and gains more from a new dictionary than this costs.
        let may_grow = !store.is_nearly_full(&self.normal)
            || used.map(usize::from) == compression.rare
                && store.eviction.applies_to(entry.item.lifetime());
        let is_better = value.len() < entry.item.value_len() || must_go && may_grow;
        is_better.then_some((kind, value))
    }
}

impl NamespaceStore {
    fn is_patched(&self, location: Location) -> bool {
        let item = self.item(location);
        let large = item.is_large().then(|| self.handles.get(item.handle())).flatten();
        large.is_some_and(|it| matches!(&it.value, LargeValue::Pages(it) if it.is_patched))
    }

    fn count_users(
        &mut self,
        from: Upkeep,
        now: UnixTime,
        work: &mut u64,
        work_max: u64,
    ) -> Option<Upkeep> {
        let Upkeep::Counting { mut table_idx, mut fragment, mut user_counts } = from else {
            return None;
        };
        let compression = self.compression.as_ref()?;
        while let Some(table) = self.tables.get(table_idx)
            && (compression.is_full() || compression.retired().any(|it| user_counts[it] == 0))
        {
            for entry in table.iter(fragment) {
                // The entries with one fragment have no order, so a step takes all of them.
                if mem::replace(&mut fragment, entry.fragment()) != fragment && *work >= work_max {
                    return Some(Upkeep::Counting { table_idx, fragment, user_counts });
                }
                *work += 1;
                if let Some(&[used, ..]) = self.entry(entry).compressed() {
                    let count = &mut user_counts[usize::from(used) % DICTIONARIES_MAX];
                    *count = count.saturating_add(1);
                }
            }
            (table_idx, fragment) = (table_idx + 1, 0);
        }
        Some(self.compression.as_mut()?.end_count(user_counts, now))
    }
}
