//! Staged lookups, which let the cache misses of many lookups overlap.
//!
//! The technique is group prefetching (Chen et al., "Improving Hash Join Performance through
//! Prefetching", ICDE 2004). See "Batched lookups" in docs/design/engine.md.
//!
//! Each stage reads prefetched memory and computes the address that the next stage needs.
//! [`Search::prefetch`] and [`Probe::prefetch`] prefetch that address. The caller holds the locks
//! of all shards involved and runs each stage for all of its keys before it starts the next.

use ringhold_types::id::NamespaceId;
use ringhold_types::prefetch::{PrefetchHint, prefetch};
use ringhold_types::time::UnixTime;

use super::Shard;
use crate::entry::{EntryRef, Lookup};
use crate::hash::KeyHash;
use crate::namespace::NamespaceStore;
use crate::table::{FREQ_MAX, Run, Table, TableEntry};

/// The intermediate state of a staged lookup.
#[derive(Clone, Copy, Debug)]
pub struct Search<'s> {
    fragment: u32,
    /// The namespace store that holds the items.
    store: &'s NamespaceStore,
    /// The table of the key's slot.
    table: &'s Table,
    /// The table entries starting at the key's home position.
    run: Run<'s>,
}

impl Search<'_> {
    /// Stage two: locates the key's home position in the table.
    #[inline(always)]
    pub fn locate_run(&mut self) {
        self.run = self.table.run(self.fragment);
    }

    /// Prefetches the table entries at the key's home position.
    ///
    /// Call this for all lookups in a loop that does nothing else. A CPU runs only about two
    /// hundred instructions past a stalled load, so cache misses overlap only if they are close
    /// together.
    #[inline]
    pub fn prefetch(&self) {
        if let Some(run_start) = self.run.hint() {
            run_start.fetch(0);
            run_start.fetch(RUN_LEN * size_of::<TableEntry>());
        }
    }

    /// Stage three: finds the table entry and the address of its item. `probe` must come from the
    /// same [`Shard::search`] call as this search.
    #[inline(always)]
    pub fn find(&self, probe: &mut Probe) {
        probe.found = self.run.find(self.fragment, |_| true);
        probe.item =
            probe.found.map(|(_, table_entry)| self.store.item_hint(table_entry.location()));
    }
}

/// The result of a staged lookup. It is valid while the shard's lock is held, and only a hint
/// afterward.
#[derive(Clone, Copy, Debug)]
pub struct Probe {
    pub(super) key_hash: KeyHash,
    pub(super) store_idx: usize,
    pub(super) table_idx: usize,
    /// The index and value of the first table entry with the key's fragment.
    pub(super) found: Option<(usize, TableEntry)>,
    /// Prefetch hint for the item that this table entry points to.
    item: Option<PrefetchHint>,
}

impl Probe {
    /// A placeholder probe that has found nothing.
    pub const NONE: Self = Self {
        key_hash: KeyHash::NONE,
        store_idx: usize::MAX,
        table_idx: 0,
        found: None,
        item: None,
    };

    /// Returns the slot and hash of the key being looked up.
    #[inline]
    #[must_use]
    pub const fn key_hash(&self) -> KeyHash {
        self.key_hash
    }

    /// Prefetches the item. Call this in a tight loop, like [`Search::prefetch`].
    #[inline]
    pub fn prefetch(&self) {
        if let Some(item) = self.item {
            prefetch_item(item);
        }
    }
}

/// Byte offsets of the cache lines to prefetch for an item. They cover an entry of typical size.
const ITEM_LINES: [usize; 3] = [0, 64, 128];

/// Prefetches the first cache lines of an item.
#[inline]
pub(super) fn prefetch_item(item: PrefetchHint) {
    for line in ITEM_LINES {
        item.fetch(line);
    }
}

/// Number of table entries past the home position that are prefetched. Most entries are within this
/// distance, and those on the same cache line as the home position cost nothing extra.
const RUN_LEN: usize = 5;

impl Shard {
    /// Stage one: locates and prefetches the slot's table. Returns no [`Search`] if the namespace
    /// has no storage in this shard.
    #[inline(always)]
    #[must_use]
    pub fn search(&self, ns: NamespaceId, key_hash: KeyHash) -> (Probe, Option<Search<'_>>) {
        let table_idx = self.normal.table_idx(key_hash.slot);
        let Some(store_idx) = self.stores.iter().position(|store| store.ns == ns) else {
            return (Probe { key_hash, ..Probe::NONE }, None);
        };
        let store = &self.stores[store_idx];
        let table = &store.tables[table_idx];
        prefetch(table);
        let search = Search { fragment: key_hash.fragment(), store, table, run: Run::EMPTY };
        (Probe { key_hash, store_idx, table_idx, ..Probe::NONE }, Some(search))
    }

    /// Returns the namespace of `probe`, or `None` if it has no storage in this shard.
    #[inline]
    #[must_use]
    pub fn namespace_of(&self, probe: &Probe) -> Option<NamespaceId> {
        self.stores.get(probe.store_idx).map(|store| store.ns)
    }

    /// Final stage, fast path: returns the plain value of `key` and counts a hit. On `None`, the
    /// caller must fall back to [`Shard::finish`].
    #[inline(always)]
    #[must_use]
    pub fn finish_plain(&self, probe: &Probe, key: &[u8], now: UnixTime) -> Option<&[u8]> {
        let store = self.stores.get(probe.store_idx)?;
        let (idx, table_entry) = probe.found?;
        let item = store.item(table_entry.location());
        let value = item.plain_value_of(key).filter(|_| !item.is_expired(now))?;
        // A hot key already has the maximum frequency, so its table need not be accessed again.
        if table_entry.freq() < FREQ_MAX {
            store.tables[probe.table_idx].record_hit(idx);
        }
        self.sample_read(store, probe.key_hash, Some(table_entry), now);
        Some(value)
    }

    /// Final stage: returns the same result as [`Shard::lookup`] for `key`.
    #[inline]
    #[must_use]
    pub fn finish(&self, probe: &Probe, key: &[u8], now: UnixTime) -> Lookup<'_> {
        let Some(store) = self.stores.get(probe.store_idx) else { return Lookup::Miss };
        let Some((idx, table_entry)) = probe.found else {
            store.small_share.record_miss(probe.key_hash.hash);
            self.sample_read(store, probe.key_hash, None, now);
            return Lookup::Miss;
        };
        let item = store.item(table_entry.location());
        if item.is_large() || item.key() != key {
            // Either the item is large and does not contain its key, or another key has the same
            // fragment. Fall back to a full lookup.
            return self.lookup(store.ns, key, probe.key_hash, now);
        }
        if item.is_expired(now) {
            // The caller repeats this read with `lookup`, which samples it.
            return Lookup::Expired;
        }
        store.tables[probe.table_idx].record_hit(idx);
        self.sample_read(store, probe.key_hash, Some(table_entry), now);
        Lookup::Hit(EntryRef {
            item,
            large_entry: None,
            compression: store.compression.as_deref(),
            freq: table_entry.freq(),
            fragment: table_entry.fragment(),
        })
    }
}
