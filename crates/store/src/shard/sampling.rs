//! Feeds a shard's requests and memory figures to the [hit-ratio estimators](crate::sizing).

use ringhold_types::id::NamespaceId;
use ringhold_types::time::UnixTime;

use super::Shard;
use crate::budget::BudgetClass;
use crate::entry::Role;
use crate::evict::ENTRY_OVERHEAD;
use crate::hash::KeyHash;
use crate::namespace::{NamespaceStore, SPARE_BUFFERS};
use crate::sizing::{
    Allowance, SIZE_PERCENTS, Shape, SizingCounts, THRESHOLD_MAX, is_counted, sample_id,
};
use crate::table::TableEntry;

/// The share of additional memory that holds entries. The rest is the unused ends of segments and
/// their metadata.
const USABLE_PERCENT: u64 = 97;

impl Shard {
    /// Starts estimating hit ratios for the namespaces that get their first entry from now on. The
    /// estimators' memory is bounded, but not charged to the budget.
    pub fn enable_sizing(&mut self) {
        self.is_sizing = true;
    }

    /// Iterates over the counts of the namespaces whose hit ratios are estimated.
    pub fn sizing(&self) -> impl Iterator<Item = (NamespaceId, SizingCounts)> {
        self.stores.iter().filter_map(|store| {
            Some((store.ns, store.estimator.as_ref()?.counts(self.memory_of(store))))
        })
    }

    /// Reports a read that found the unexpired entry `found`, or none.
    #[inline(always)]
    pub(super) fn sample_read(
        &self,
        store: &NamespaceStore,
        key_hash: KeyHash,
        found: Option<TableEntry>,
        now: UnixTime,
    ) {
        if sample_id(key_hash) < store.sample_threshold || is_counted(key_hash, now) {
            self.record_read(store, key_hash, found, now);
        }
    }

    #[cold]
    #[inline(never)]
    fn record_read(
        &self,
        store: &NamespaceStore,
        key_hash: KeyHash,
        found: Option<TableEntry>,
        now: UnixTime,
    ) {
        if let Some(estimator) = &store.estimator
            && self.normal.role(key_hash.slot) == Role::Primary
        {
            estimator.read(key_hash, found.map(|table_entry| store.entry(table_entry)), now);
        }
    }

    /// Reports that a client has written or deleted `key`.
    #[inline(always)]
    pub(super) fn sample_write(&mut self, ns: NamespaceId, key: &[u8], key_hash: KeyHash) {
        if sample_id(key_hash) < THRESHOLD_MAX {
            self.record_write(ns, key, key_hash);
        }
    }

    #[cold]
    #[inline(never)]
    fn record_write(&mut self, ns: NamespaceId, key: &[u8], key_hash: KeyHash) {
        let Some(store) = self.stores.iter_mut().find(|store| store.ns == ns) else { return };
        if sample_id(key_hash) < store.sample_threshold {
            let found = store.find(self.normal.table_idx(key_hash.slot), key_hash, key);
            if self.normal.role(key_hash.slot) == Role::Primary {
                store.record_write(key_hash, found.map(|(_, table_entry)| table_entry));
            }
        }
    }

    pub(super) fn tick_estimators(&mut self, now: UnixTime) {
        for idx in 0..self.stores.len() {
            let Some(mut estimator) = self.stores[idx].estimator.take() else { continue };
            estimator.limit_keys(self.stores[idx].charged_bytes);
            if estimator.tick(now) {
                estimator.set_allowance(self.allowance_of(&self.stores[idx]));
            }
            self.stores[idx].sample_threshold = estimator.threshold;
            self.stores[idx].estimator = Some(estimator);
        }
    }

    /// Returns the bytes that a namespace uses, with its part of the spare buffers.
    fn usage_of(&self, store: &NamespaceStore) -> u64 {
        let spare_bytes = SPARE_BUFFERS as u64 * self.normal.seg_bytes();
        store.charged_bytes + spare_bytes / self.stores.len() as u64
    }

    /// Returns the bytes that a namespace could use in this shard, backups included.
    ///
    /// Free memory is attributed in proportion to usage. Eviction takes from the largest namespace,
    /// so each that is in use can also count on an equal share of the shard.
    fn memory_of(&self, store: &NamespaceStore) -> u64 {
        let budget = &self.normal.budget;
        let ceiling = budget.ceiling(BudgetClass::Normal);
        let proportional = scale(self.usage_of(store), ceiling, budget.used());
        let in_shard = scale(budget.shard_bytes(self.normal.idx), ceiling, budget.used());
        // The free part of a quota is attributed in the same way.
        let (own, backups) = (store.quota_bytes(&self.normal), store.backup_bytes());
        let part = store.quota.as_ref().map(|it| scale(own, it.limit, own + it.used_elsewhere()));
        let quota = part.map_or(u64::MAX, |part| part.saturating_add(backups));
        proportional.max(in_shard / self.stores.len() as u64).min(quota)
    }

    /// Extrapolates from the entries that a namespace holds now, so that its fixed overhead needs
    /// no model. O(slots per shard).
    fn allowance_of(&self, store: &NamespaceStore) -> Allowance {
        let (mut all, mut primary) = (0, 0);
        for (table, role) in store.tables.iter().zip(&self.normal.roles) {
            let bytes = table.item_bytes() + table.len() as u64 * ENTRY_OVERHEAD;
            all += bytes;
            primary += if *role == Role::Primary { bytes } else { 0 };
        }
        let live = all + store.usage.total().large_bytes;
        let used = if store.quota.is_some() { store.charged_bytes } else { self.usage_of(store) };
        let usable = |bytes| scale(bytes, USABLE_PERCENT, 100);
        let capacities = SIZE_PERCENTS.map(|percent| {
            let memory = scale(self.memory_of(store), percent, 100);
            scale((live + usable(memory)).saturating_sub(usable(used)), primary + 1, all + 1)
        });
        Allowance { capacities, eviction: store.eviction }
    }
}

impl NamespaceStore {
    /// Reports a write that left the sampled key of a primary slot with the entry `found`, or none.
    #[cold]
    #[inline(never)]
    pub(super) fn record_write(&mut self, key_hash: KeyHash, found: Option<TableEntry>) {
        let shape = found.map(|table_entry| Shape::of(self.entry(table_entry)));
        if let Some(estimator) = &mut self.estimator {
            estimator.limit_keys(self.charged_bytes);
            estimator.write(key_hash, shape);
        }
    }
}

fn scale(bytes: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = u128::from(bytes) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}
