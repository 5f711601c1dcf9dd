//! A shard: the part of a node's memory that one lock protects.
//!
//! Lookups take `&self` and all other operations take `&mut self`. No call blocks. A call evacuates
//! at most [`EVACUATIONS_MAX`] segments, plus 1.5 times the number of segments that its large value
//! fills.

mod backup_memory;
pub mod capture;
mod collections;
mod compression;
mod demand;
mod expired;
mod headroom;
mod large_values;
mod loan;
mod ops;
mod patches;
mod probe;
mod quotas;
mod roles;
mod sampling;
mod scan;
mod skew;
mod stats;
#[cfg(test)]
mod tests;
pub(crate) mod totals;
mod transaction;
mod victim;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

pub use backup_memory::{Offer, Offered, UsageByRole};
pub use collections::DueHash;
pub(crate) use demand::Demand;
pub use expired::ExpiredKey;
pub(crate) use loan::Loan;
pub use loan::{Debt, Repayment};
pub use ops::{PlainValue, Target};
pub use patches::PatchLog;
pub use probe::{Probe, Search};
pub use quotas::QuotaShortage;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::NAMESPACES_MAX;
use ringhold_types::prng::Prng;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Instant, UnixTime};
pub(crate) use roles::RoleUsage;
pub(crate) use skew::Skew;
pub use stats::Stats;

use self::headroom::Reporting;
use crate::budget::{Budget, BudgetClass, Geometry};
use crate::collection::Garbage;
use crate::compression::Trainer;
use crate::entry::{Eviction, Log, Lookup, Ranking, Role, UpdateError};
use crate::evict::EvacuationMode;
use crate::expiry::TickBudget;
use crate::hash::FRAGMENT_BITS;
use crate::hash::{HashSeed, KeyHash};
use crate::journal::Journal;
pub use crate::namespace::WorkCounters;
use crate::namespace::{DetachedTable, NamespaceStore, SPARE_BUFFERS, ShardContext};
use crate::pins::Pins;
use crate::segment::SegmentKind;
use crate::sizing::Estimator;
use crate::table::{Table, TableEntry};

/// Maximum number of segments that one call evacuates. A call that writes a large value may
/// evacuate three more for every two that the value fills.
pub(crate) const EVACUATIONS_MAX: u64 = 4;
/// A shard with fewer segments than this uses only three TTL classes.
const COARSE_TTL_SEGMENTS: u64 = 512;
/// Number of final evacuations of a small write that drop every evictable entry.
const FORCED_EVACUATIONS: u64 = 1;
/// Freeing this many bytes of a removed collection counts as one item of a tick.
const GARBAGE_PER_ITEM: u64 = 1024;

/// One shard of a node's storage engine.
#[derive(Debug)]
pub struct Shard {
    normal: ShardContext,
    stores: Vec<NamespaceStore>,
    /// The namespaces that protect some or all entries from eviction, whether or not they have
    /// storage in this shard.
    protected: Vec<(NamespaceId, Eviction)>,
    /// The namespaces that are compressed, likewise.
    trainers: Vec<(NamespaceId, Arc<dyn Trainer>)>,
    /// The string that is being loaded in parts, and has yet to be compressed.
    loaded: Option<(NamespaceId, Box<[u8]>, KeyHash)>,
    /// The namespaces that evict by recency, likewise.
    by_recency: Vec<NamespaceId>,
    /// This shard's part of the budget's committed bytes.
    committed: u64,
    /// When a write must be reported to the budget.
    reporting: Reporting,
    quota_shortage: Option<QuotaShortage>,
    /// Index of the namespace that a tick processes first. Rotates with every tick.
    first_store: usize,
    /// When this shard's next turn to offer spared entries begins.
    spared_offer_due: Instant,
    prng: Prng,
    /// Whether new namespaces get a hit-ratio estimator.
    is_sizing: bool,
}

/// The result of a tick.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TickOutcome {
    /// Number of entries removed or moved.
    pub handled: u64,
    /// Number of those entries that belonged to cleared slots and could have waited, because their
    /// memory is not needed yet.
    pub deferrable: u64,
    /// Whether work remains, in which case the next tick should run soon.
    pub has_more: bool,
    /// Whether the remaining work is urgent: an unfinished expiry sweep, or memory that is needed
    /// now.
    pub is_urgent: bool,
}

/// How one step of a call may use the call's remaining evacuations.
#[derive(Clone, Copy)]
struct EvictionLimits {
    /// Number of evacuations to leave for later steps of the call.
    kept: u64,
    /// Number of final evacuations that drop every evictable entry.
    forced: u64,
}

impl EvictionLimits {
    /// The limits for a step that may use all remaining evacuations.
    const LAST_STEP: Self = Self { kept: 0, forced: FORCED_EVACUATIONS };
}

/// The limit that caused an allocation to fail.
enum Shortage {
    Quota,
    Engine,
}

impl Shard {
    /// Creates shard `idx` of an engine with the given geometry and charges its spare buffers.
    ///
    /// # Panics
    ///
    /// Panics if the budget has no memory left for the spare buffers.
    #[must_use]
    pub fn new(idx: usize, geometry: Geometry, seed: HashSeed, budget: Arc<Budget>) -> Self {
        let roles = alloc::vec![Role::Primary; geometry.slots_per_shard()].into_boxed_slice();
        let prng = Prng::new(u64::try_from(idx).unwrap_or(0));
        let shards = u64::try_from(geometry.shards).unwrap_or(1);
        let seg_bytes = u64::try_from(geometry.seg_len).unwrap_or(u64::MAX);
        let mut context = ShardContext {
            idx,
            geometry,
            seed: Arc::new(seed),
            budget,
            pool: Vec::new(),
            garbage: Garbage::default(),
            pins: Pins::default(),
            journal: Journal::default(),
            loan: Loan::default(),
            captures: capture::Captures::default(),
            may_overdraw: false,
            roles,
            creation_seq: 0,
            evicted_bytes: 0,
            turnover_bytes: 0,
            work: WorkCounters::default(),
            work_at_call_start: WorkCounters::default(),
            incoming_charge: 0,
            growth_moves: 0,
            is_relocating: false,
            is_patching: false,
            kept_place: None,
            prepaid_len: 0,
            has_coarse_ttl_classes: geometry.limit / shards < COARSE_TTL_SEGMENTS * seg_bytes,
        };
        for _ in 0..SPARE_BUFFERS {
            let buf = context.take_buffer(usize::MAX, BudgetClass::Normal);
            context.pool.push(buf.expect("the spare buffers of a new shard fit in the budget"));
        }
        Self {
            normal: context,
            stores: Vec::new(),
            protected: Vec::new(),
            trainers: Vec::new(),
            loaded: None,
            by_recency: Vec::new(),
            committed: 0,
            reporting: Reporting::Never,
            quota_shortage: None,
            first_store: 0,
            spared_offer_due: Instant(0),
            prng,
            is_sizing: false,
        }
    }

    /// Looks up an entry and, on a hit, raises its access frequency.
    #[inline]
    #[must_use]
    pub fn lookup(
        &self,
        ns: NamespaceId,
        key: &[u8],
        key_hash: KeyHash,
        now: UnixTime,
    ) -> Lookup<'_> {
        let Some(store) = self.store(ns) else { return Lookup::Miss };
        let mut found = None;
        let lookup = self.lookup_with(store, key, key_hash, now, |table, idx, table_entry| {
            table.record_hit(idx);
            found = Some(table_entry);
        });
        if let Lookup::Miss = lookup {
            store.small_share.record_miss(key_hash.hash);
        }
        self.sample_read(store, key_hash, found, now);
        lookup
    }

    /// Raises the access frequency of an entry that another replica has served.
    pub fn record_remote_hit(&self, ns: NamespaceId, slot: Slot, fragment: u32) {
        let Some(store) = self.store(ns) else { return };
        let table = &store.tables[self.normal.table_idx(slot)];
        table
            .find(fragment % (1 << FRAGMENT_BITS), |_| true)
            .into_iter()
            .for_each(|(idx, _)| table.record_hit(idx));
    }

    /// Returns whether a namespace is close to its quota, or the node to its limit.
    #[must_use]
    pub fn is_nearly_full(&self, ns: NamespaceId) -> bool {
        self.store(ns).is_some_and(|it| it.is_nearly_full(&self.normal))
    }

    /// Looks up an entry without changing its access frequency.
    #[must_use]
    pub fn peek(
        &self,
        ns: NamespaceId,
        key: &[u8],
        key_hash: KeyHash,
        now: UnixTime,
    ) -> Lookup<'_> {
        let Some(store) = self.store(ns) else { return Lookup::Miss };
        self.lookup_with(store, key, key_hash, now, |_, _, _| ())
    }

    #[inline]
    fn lookup_with<'s>(
        &self,
        store: &'s NamespaceStore,
        key: &[u8],
        at: KeyHash,
        now: UnixTime,
        hit: impl FnOnce(&Table, usize, TableEntry),
    ) -> Lookup<'s> {
        let table_idx = self.normal.table_idx(at.slot);
        let Some((idx, table_entry)) = store.find(table_idx, at, key) else { return Lookup::Miss };
        let entry = store.entry(table_entry);
        if entry.item.is_expired(now) {
            return Lookup::Expired;
        }
        hit(&store.tables[table_idx], idx, table_entry);
        Lookup::Hit(entry)
    }

    /// Removes all entries of a slot atomically. Later ticks reclaim their memory.
    pub fn clear(&mut self, ns: NamespaceId, slot: Slot, log: &mut impl Log) {
        let table_idx = self.normal.table_idx(slot);
        log.append(ns, slot, crate::entry::Change::Clear);
        self.detach_captures(Some(ns), slot);
        let Some(store) = self.stores.iter_mut().find(|store| store.ns == ns) else { return };
        store.estimator.iter_mut().for_each(|estimator| estimator.drop_slot(slot));
        if store.tables[table_idx].len() == 0 {
            store.shrink_table(&mut self.normal, table_idx, 0);
            return;
        }
        let table = core::mem::take(&mut store.tables[table_idx]);
        store.used.record_len(table_idx, 0);
        self.normal.creation_seq += 1;
        store.expiring = store.expiring.subset(store.expiring.count - table.counts().expiring);
        store.entries -= table.len() as u64;
        store.totals.of_mut(self.normal.roles[table_idx]).remove(&table);
        store.cleared_entries += table.len() as u64;
        store.detached.push_back(DetachedTable {
            table,
            cleared_seq: self.normal.creation_seq,
            next_fragment: 0,
        });
        if self.normal.journal.is_open {
            self.save_cleared_table(ns, slot);
        }
        self.report_protected();
    }

    /// Performs background work: reclaims expired and cleared entries, compacts dead space and
    /// evicts down to a lowered limit or quota.
    ///
    /// Processes about `max_items` entries across all namespaces. It may exceed that to finish a
    /// segment or table.
    pub fn tick(&mut self, now: UnixTime, log: &mut impl Log, max_items: u64) -> TickOutcome {
        self.normal.begin_call();
        self.tick_estimators(now);
        self.normal.captures.drop_idle(now);
        if self.is_over_limit() {
            self.normal.budget.stretch(0);
        }
        self.report_roles();
        let count = self.stores.len();
        // Rotate the starting namespace so that none is starved.
        self.first_store = (self.first_store + 1) % count.max(1);
        // When a limit is exceeded, reserve half of the evacuations for eviction, which is certain
        // to free memory.
        let is_over = self.is_over_limit()
            || self.stores.iter().any(|store| store.is_over_quota(&self.normal));
        let reclaimed = if is_over { EVACUATIONS_MAX / 2 } else { EVACUATIONS_MAX };
        let work = TickBudget::new(&self.normal, max_items, reclaimed);
        let (mut walked, mut counted, mut tick) = (0, 0, TickOutcome::default());
        walked +=
            self.normal.free_garbage(max_items.saturating_mul(GARBAGE_PER_ITEM)) / GARBAGE_PER_ITEM;
        for step in 0..count {
            let store = &mut self.stores[(self.first_store + step) % count];
            store.review_spared(&self.normal, now);
            let left = max_items.saturating_sub(walked + work.items(&self.normal));
            let is_needed = store.is_nearly_full(&self.normal);
            let cleared = store.reclaim_detached(&mut self.normal, left);
            walked += cleared;
            tick.deferrable += if is_needed { 0 } else { cleared };
            tick.has_more |= !store.detached.is_empty();
            tick.is_urgent |= is_needed && !store.detached.is_empty();
            tick.is_urgent |= store.sweep(&mut self.normal, log, now, work, &mut counted);
            // Live byte counts are inaccurate until all cleared tables have been reclaimed, so
            // compaction waits for that.
            if store.detached.is_empty() {
                store.compact(&mut self.normal, log, now, work);
            }
        }
        // Release buffers that were freed and not reused since the last tick, so that other shards
        // can use the memory.
        while self.normal.trim_pool() {}
        while self.normal.evacuations_left() > 0
            && self.is_over_limit()
            && self.fuller_shard().is_none()
        {
            // Sweeping and compaction count toward the copy limit. Once it is reached, eviction is
            // forced.
            let mode = if self.normal.may_apply_policy() {
                self.evacuation_mode()
            } else {
                EvacuationMode::Force
            };
            if !self.evict_from(None, now, log, mode) && !self.reclaim_any(None, now, log) {
                break;
            }
            tick.is_urgent = true;
            while self.normal.trim_pool() {}
        }
        for step in 0..count {
            let idx = (self.first_store + step) % count;
            if self.stores[idx].quota.is_some() {
                tick.is_urgent |= !self.evict_to_quota(idx, now, log);
            }
            if let Some(done) = self.tick_compression(idx, now, max_items.saturating_sub(walked)) {
                walked += done.handled;
                tick.has_more |= done.has_more;
            }
        }
        self.report_protected();
        self.report_roles();
        tick.is_urgent |= self.normal.garbage.charge() > 0;
        TickOutcome {
            handled: walked + work.items(&self.normal),
            has_more: tick.has_more || tick.is_urgent,
            ..tick
        }
    }

    /// Returns whether usage exceeds the ceiling for primary slots, for example after the limit was
    /// lowered.
    fn is_over_limit(&self) -> bool {
        self.normal.budget.used() > self.normal.budget.ceiling(BudgetClass::Normal)
    }

    /// Evicts one segment and releases its memory for use by any shard. Returns false if nothing
    /// could be evicted.
    pub fn evict_one(&mut self, now: UnixTime, log: &mut impl Log) -> bool {
        self.normal.begin_call();
        let evicted = self.evict_here(now, log);
        while self.normal.trim_pool() {}
        evicted
    }

    /// Evicts one segment and keeps its buffer for this shard's next write. Returns false if
    /// nothing could be evicted.
    pub fn free_memory(&mut self, now: UnixTime, log: &mut impl Log) -> bool {
        self.normal.begin_call();
        self.evict_here(now, log)
    }

    fn evict_here(&mut self, now: UnixTime, log: &mut dyn Log) -> bool {
        let is_freed = self.evict_from(None, now, log, self.evacuation_mode())
            || self.reclaim_any(None, now, log);
        self.report_protected_if_needed();
        self.report_roles();
        is_freed
    }

    /// Returns the mode for the next evacuation. Without a full set of spare buffers it has nowhere
    /// to copy to, so eviction is forced.
    fn evacuation_mode(&self) -> EvacuationMode {
        if self.normal.pool.len() < SPARE_BUFFERS {
            EvacuationMode::Force
        } else {
            EvacuationMode::Policy
        }
    }

    /// Returns this node's role for `slot`.
    #[must_use]
    pub fn role(&self, slot: Slot) -> Role {
        self.normal.role(slot)
    }

    /// Sets a namespace's quota, in bytes, and which of its entries may be evicted. All shards that
    /// get the quota share it. Entries of backup slots do not count toward it.
    ///
    /// Returns false if the shards must be called again to meet the quota. Each call evicts a few
    /// segments. If there is no quota and the namespace has no storage in this shard, the call
    /// allocates none and cannot fail.
    ///
    /// # Errors
    ///
    /// Returns an [`UpdateError`] if there is no memory for the namespace's tables or there are too
    /// many namespaces.
    pub fn configure(
        &mut self,
        ns: NamespaceId,
        quota: Option<u64>,
        eviction: Eviction,
        now: UnixTime,
        log: &mut impl Log,
    ) -> Result<bool, UpdateError> {
        self.normal.begin_call();
        let mut store_idx = None;
        if quota.is_some() || self.store(ns).is_some() {
            self.check_namespace_limits(ns)?;
            store_idx = Some(self.with_eviction(now, log, EvictionLimits::LAST_STEP, |shard| {
                shard.store_idx(ns, BudgetClass::Normal).ok_or((None, Shortage::Engine))
            })?);
        }
        self.protected.retain(|(other, _)| *other != ns);
        if eviction != Eviction::All {
            self.protected.push((ns, eviction));
        }
        self.report_protected();
        let Some(idx) = store_idx else { return Ok(true) };
        self.stores[idx].eviction = eviction;
        // The other shards may have checked the quota before this one's usage was part of it.
        let is_changed = self.set_quota(idx, quota)?;
        let is_within = self.evict_to_quota(idx, now, log)
            && !(is_changed && self.stores[idx].is_over_quota(&self.normal));
        self.report_protected();
        Ok(is_within)
    }

    /// Sets how eviction chooses among the entries of a namespace.
    pub fn set_ranking(&mut self, ns: NamespaceId, ranking: Ranking) {
        self.by_recency.retain(|other| *other != ns);
        self.by_recency.extend((ranking == Ranking::Recency).then_some(ns));
        self.stores.iter_mut().filter(|it| it.ns == ns).for_each(|it| it.ranking = ranking);
    }

    /// Evacuates one segment ahead of need, once the open segment is half full.
    ///
    /// The write that opens the next segment then finds a free buffer and does not hit its work
    /// limit, which would force it to drop useful entries.
    fn evict_ahead(
        &mut self,
        ns: NamespaceId,
        kind: SegmentKind,
        now: UnixTime,
        log: &mut dyn Log,
    ) {
        let context = &self.normal;
        if context.pool.len() > SPARE_BUFFERS || self.may_borrow() {
            return;
        }
        let Some(idx) = self.stores.iter().position(|store| store.ns == ns) else { return };
        let store = &self.stores[idx];
        let open = store.open[kind.queue.idx()][usize::from(kind.class)] as usize;
        if (store.segs[open].len as usize) * 2 < context.geometry.seg_len {
            return;
        }
        // Allocating a large value's pages may have used up the call's work limit.
        if context.evacuations_left() <= FORCED_EVACUATIONS || !context.may_apply_policy() {
            return;
        }
        let seg_bytes = context.seg_bytes();
        let is_over =
            !store.is_within_quota(context, seg_bytes) && store.has_quota_share(context, seg_bytes);
        if !is_over
            && (context.budget.has_capacity(2 * seg_bytes)
                || !context.budget.has_fair_share(context.idx, seg_bytes)
                || self.overfull_shard().is_some())
        {
            return;
        }
        self.evict_from(is_over.then_some(idx), now, log, self.evacuation_mode());
    }

    /// Drops all data of a namespace without logging any change. Returns true if the namespace had
    /// storage in this shard.
    pub fn drop_namespace(&mut self, ns: NamespaceId) -> bool {
        self.normal.captures.cancel(ns);
        self.set_ranking(ns, Ranking::Adaptive);
        self.protected.retain(|(other, _)| *other != ns);
        let Some(at) = self.stores.iter().position(|store| store.ns == ns) else { return false };
        let store = self.stores.swap_remove(at);
        store.release_all(&mut self.normal);
        self.report_protected();
        self.report_skew();
        true
    }

    /// Returns the shard's cumulative work counters.
    #[must_use]
    pub fn work(&self) -> WorkCounters {
        self.normal.work
    }

    /// Iterates over the namespaces that have storage in this shard.
    pub fn namespaces(&self) -> impl Iterator<Item = NamespaceId> {
        self.stores.iter().map(|store| store.ns)
    }

    /// Asserts the invariants of all of the shard's data structures. O(entries).
    pub fn check_invariants(&self) {
        for store in &self.stores {
            store.check_invariants();
            store.totals.check(&store.tables, &self.normal.roles);
        }
        let reserve = u64::try_from(self.normal.pool.len()).unwrap_or(0) * self.normal.seg_bytes();
        let held: u64 = self.stores.iter().map(|store| store.charged_bytes).sum();
        assert!(
            held + reserve + self.normal.garbage.charge()
                <= self.normal.budget.shard_bytes(self.normal.idx),
            "all of the shard's memory is charged"
        );
    }

    #[inline]
    fn store(&self, ns: NamespaceId) -> Option<&NamespaceStore> {
        self.stores.iter().find(|store| store.ns == ns)
    }

    /// Returns the index of the store for `ns`, creating the store if necessary. Returns `None` if
    /// it cannot be allocated.
    fn store_idx(&mut self, ns: NamespaceId, budget_class: BudgetClass) -> Option<usize> {
        if let Some(at) = self.stores.iter().position(|store| store.ns == ns) {
            return Some(at);
        }
        if self.stores.len() >= NAMESPACES_MAX {
            return None;
        }
        let charge = NamespaceStore::fixed_charge(&self.normal.geometry);
        if !self.normal.budget.add_directory(charge) {
            return None;
        }
        if !self.normal.charge(charge, budget_class) {
            self.normal.budget.drop_directory(charge);
            return None;
        }
        let eviction = self.eviction(ns);
        let estimator = self.is_sizing.then(|| Box::new(Estimator::new()));
        let sample_threshold = estimator.as_ref().map_or(0, |estimator| estimator.threshold);
        let empty = NamespaceStore::new(ns, &self.normal.geometry);
        let ranking = if self.by_recency.contains(&ns) { Ranking::Recency } else { empty.ranking };
        self.stores.push(NamespaceStore {
            estimator,
            sample_threshold,
            eviction,
            ranking,
            ..empty
        });
        self.attach_trainer(self.stores.len() - 1);
        Some(self.stores.len() - 1)
    }

    /// Fails if creating a store for `ns` would exceed the namespace limit or the memory allowed
    /// for directories.
    fn check_namespace_limits(&self, ns: NamespaceId) -> Result<(), UpdateError> {
        if self.store(ns).is_some() {
            return Ok(());
        }
        if self.stores.len() >= NAMESPACES_MAX {
            return Err(UpdateError::TooManySpaces { max: NAMESPACES_MAX });
        }
        let charge = NamespaceStore::fixed_charge(&self.normal.geometry);
        if !self.normal.may_overdraw && !self.normal.budget.can_add_directory(charge) {
            return Err(UpdateError::Full { retry: false });
        }
        Ok(())
    }

    /// Returns the error for a write that fails because no shard can evict anything.
    #[must_use]
    pub fn full_error(&self) -> UpdateError {
        let retry =
            self.normal.budget.in_flight() > 0 || self.stores.iter().any(NamespaceStore::can_evict);
        UpdateError::Full { retry }
    }

    /// Retries `attempt`, evicting between attempts, until it succeeds or the call reaches its work
    /// limit.
    ///
    /// If this shard cannot free enough, the error names another shard to evict from.
    fn with_eviction<T>(
        &mut self,
        now: UnixTime,
        log: &mut dyn Log,
        limits: EvictionLimits,
        mut attempt: impl FnMut(&mut Self) -> Result<T, (Option<usize>, Shortage)>,
    ) -> Result<T, UpdateError> {
        let mut is_first = true;
        loop {
            let (store_idx, shortage) = match attempt(self) {
                Ok(done) => return Ok(done),
                Err(refused) => refused,
            };
            self.quota_shortage = None;
            let only = store_idx.filter(|_| matches!(shortage, Shortage::Quota));
            if self.borrow(only) {
                continue;
            }
            let elsewhere = match only {
                Some(idx)
                    if self.stores[idx].has_quota_share(&self.normal, self.normal.seg_bytes()) =>
                {
                    None
                }
                Some(idx) => self.request_quota(idx),
                None if is_first => {
                    self.fuller_shard().map(|shard| UpdateError::NeedRoom { shard })
                }
                None => None,
            };
            elsewhere.map_or(Ok(()), Err)?;
            is_first = false;
            let left = self.normal.evacuations_left().saturating_sub(limits.kept);
            let applies_policy = left > limits.forced && self.normal.may_apply_policy();
            if !applies_policy
                && only.is_none()
                && let Some(shard) = self.shard_to_spare_large_slot()
            {
                return Err(UpdateError::NeedRoom { shard });
            }
            let mode = if applies_policy { self.evacuation_mode() } else { EvacuationMode::Force };
            let before = self.normal.work.evacuations;
            if left > 0 && self.evict_from(only, now, log, mode) {
                continue;
            }
            // A policy evacuation that ran out of memory for copies is followed by a forced one,
            // which copies nothing.
            if mode != EvacuationMode::Force && self.normal.work.evacuations > before {
                continue;
            }
            if left > 0 && self.reclaim_any(only, now, log) {
                continue;
            }
            return Err(match (only, self.fullest_other()) {
                (Some(idx), _) => {
                    let retry = self.stores[idx].can_evict();
                    self.request_quota(idx).unwrap_or(UpdateError::Full { retry })
                }
                (None, Some(shard)) => UpdateError::NeedRoom { shard },
                (None, None) => self.full_error(),
            });
        }
    }

    /// Returns the shard, other than this one, that can free the most memory.
    #[must_use]
    pub fn fullest_other(&self) -> Option<usize> {
        let others = (0..self.normal.geometry.shards).filter(|&idx| idx != self.normal.idx);
        others.max_by_key(|&idx| self.normal.budget.shard_bytes_freeable(idx))
    }

    /// Returns the shard that should evict in place of this one, if this one is below its fair
    /// share: the fullest of four random shards, if it can free more. A shard that is overfull
    /// with a large slot is always a candidate.
    pub fn fuller_shard(&mut self) -> Option<usize> {
        let budget = &self.normal.budget;
        let overfull = self.overfull_shard();
        if budget.has_fair_share(self.normal.idx, self.normal.seg_bytes()) {
            return overfull;
        }
        let shards = u64::try_from(self.normal.geometry.shards).unwrap_or(1);
        let mut best = overfull.unwrap_or(self.normal.idx);
        for _ in 0..4 {
            let drawn = usize::try_from(self.prng.below(shards)).unwrap_or(0);
            if self.fullness(drawn) > self.fullness(best) {
                best = drawn;
            }
        }
        (best != self.normal.idx).then_some(best)
    }
}

impl Drop for Shard {
    fn drop(&mut self) {
        self.protected.clear();
        for store in core::mem::take(&mut self.stores) {
            store.release_all(&mut self.normal);
        }
        self.report_protected();
        let pool = u64::try_from(self.normal.pool.len()).unwrap_or(0);
        self.normal.release(pool * self.normal.seg_bytes() + self.normal.garbage.charge());
        for _ in self.normal.roles.iter().filter(|&&role| role == Role::Backup) {
            self.normal.budget.drop_backup();
        }
    }
}
