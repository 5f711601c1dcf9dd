//! Entry counts and memory usage of a shard, its namespaces and its slots.

use alloc::vec::Vec;

use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;

use super::Shard;
use crate::entry::Role;
use crate::namespace::NamespaceStore;
use crate::ttl_stats::TtlStats;

/// Entry count and memory usage of a shard, a namespace or a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Number of entries, including expired ones that have not been reclaimed.
    pub entries: u64,
    /// Bytes of the items in the log and of their large values. [`Shard::slot_stats`] excludes
    /// large values. Cleared entries count until a tick reclaims them.
    pub item_bytes: u64,
    /// Bytes of the hash tables.
    pub table_bytes: u64,
    /// Total bytes charged. For a slot, the sum of its item and table bytes.
    pub charged_bytes: u64,
}

impl Shard {
    /// Returns statistics summed over all namespaces. The charged bytes also include pooled
    /// buffers.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let all: Vec<Stats> = self.stores.iter().map(NamespaceStore::stats).collect();
        let sum = |of: fn(&Stats) -> u64| all.iter().map(of).sum();
        Stats {
            entries: sum(|stats| stats.entries),
            item_bytes: sum(|stats| stats.item_bytes),
            table_bytes: sum(|stats| stats.table_bytes),
            charged_bytes: self.normal.budget.shard_bytes(self.normal.idx),
        }
    }

    /// Returns the statistics of one namespace. O(slots per shard).
    #[must_use]
    pub fn namespace_stats(&self, ns: NamespaceId) -> Stats {
        self.store(ns).map_or_else(Stats::default, NamespaceStore::stats)
    }

    /// Returns the number of entries of one namespace and the bytes charged to it. O(1).
    #[must_use]
    pub fn namespace_usage(&self, ns: NamespaceId) -> (u64, u64) {
        self.store(ns).map_or((0, 0), |store| (store.entries, store.charged_bytes))
    }

    /// Returns the number of entries of one namespace. O(1).
    #[must_use]
    pub fn entry_count(&self, ns: NamespaceId) -> u64 {
        self.namespace_usage(ns).0
    }

    /// Like [`Self::entry_count`], without the backup slots.
    #[must_use]
    pub fn primary_entry_count(&self, ns: NamespaceId) -> u64 {
        self.store(ns).map_or(0, |store| store.totals.of(Role::Primary).entries)
    }

    /// Returns [`Stats::item_bytes`] of all namespaces. O(namespaces).
    #[must_use]
    pub fn item_bytes(&self) -> u64 {
        self.stores.iter().map(NamespaceStore::item_bytes).sum()
    }

    /// Returns the TTL statistics of one namespace without the backup slots. The count is exact,
    /// and the mean is that of the whole shard. O(1).
    #[must_use]
    pub fn ttl_stats(&self, ns: NamespaceId) -> TtlStats {
        self.store(ns)
            .map(|it| it.expiring.subset(it.totals.of(Role::Primary).counts.expiring))
            .unwrap_or_default()
    }

    /// Returns the statistics of one slot in one namespace. O(parts of the slot's table).
    #[must_use]
    pub fn slot_stats(&self, ns: NamespaceId, slot: Slot) -> Stats {
        let table = self.store(ns).map(|store| &store.tables[self.normal.table_idx(slot)]);
        table.map_or_else(Stats::default, |table| Stats {
            entries: u64::try_from(table.len()).unwrap_or(u64::MAX),
            item_bytes: table.item_bytes(),
            table_bytes: table.charge(),
            charged_bytes: table.item_bytes() + table.charge(),
        })
    }

    /// Iterates over the slots from `first` on in which the namespace has entries, in ascending
    /// order. Expired entries count until they are reclaimed.
    pub fn used_slots(&self, ns: NamespaceId, first: Slot) -> impl Iterator<Item = Slot> {
        let shard_count = self.normal.geometry.shards;
        let table_first = first.index().saturating_sub(self.normal.idx).div_ceil(shard_count);
        let tables = self.store(ns).into_iter().flat_map(move |store| store.used.iter(table_first));
        tables.filter_map(move |idx| {
            Slot::new((idx * shard_count + self.normal.idx).try_into().ok()?)
        })
    }

    /// Returns the slot and the bytes of each value outside the log, in all namespaces.
    pub fn large_values(&self) -> impl Iterator<Item = (Slot, u64)> {
        self.stores.iter().flat_map(|store| store.handles.iter()).map(|it| (it.slot, it.charge()))
    }
}
