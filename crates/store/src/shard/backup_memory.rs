//! Memory management for backup slots: capacity checks and the selection of eviction candidates.
//!
//! A backup must apply every replicated write. It never evicts such entries itself, because only
//! the primary sees their reads. Instead, it frees memory in advance by evicting from its own
//! primary slots. It also offers its oldest backup entries to their primaries, which evict the
//! unused ones.

use alloc::vec::Vec;
use core::sync::atomic::Ordering::Relaxed;

use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, UnixTime};

use super::Shard;
use crate::budget::{Budget, BudgetClass};
use crate::entry::{Change, Log, Lookup, Role};
use crate::evict::LocatedEntry;
use crate::hash::KeyHash;
use crate::namespace::NamespaceStore;
use crate::segment::Queue;
use crate::spare::is_too_much_spared;
use crate::table::{Location, Table, TableEntry};

/// Upper bound on an entry's size beyond its replicated bytes: the header, the table entry and the
/// metadata of a large value.
const REPLICATED_ENTRY_OVERHEAD: u64 = 256;
/// Lower bound on the size of an entry including its table entry, in bytes.
const ENTRY_LEN_MIN: u64 = 20;
/// Access frequency at or above which an entry is not evicted at another member's request.
const PROTECTED_FREQ_MIN: u8 = 2;

/// Minimum time between a node's offers of spared entries. They are large and in use, so one offer
/// should have its effect before many more are made.
const SPARED_OFFER_PERIOD: Duration = Duration::from_millis(50);
/// Such an offer ends once it has the limit divided by this.
const SPARED_OFFER_DIVISOR: u64 = 32;

/// A node's transient memory of one kind is free up to the limit divided by this, within a bound.
const TRANSIENT_DIVISOR: u64 = 64;
const TRANSIENT_LEN_MAX: u64 = 1 << 20;

/// An entry that a backup offers to its primary for eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offered {
    /// The entry's namespace.
    pub ns: NamespaceId,
    /// The slot and hash of its key.
    pub key_hash: KeyHash,
    /// The version that the backup has.
    pub version: Version,
}

/// Which of the entries that a backup offers for eviction their primary evicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offer {
    /// Those that are unchanged, and neither hot nor spared.
    Unused,
    /// All but one that outweighs the other spared collections of the primary's node.
    Spared,
}

/// Memory usage by replication role, counted in whole segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsageByRole {
    /// Bytes used by slots for which this node is the primary.
    pub primary_bytes: u64,
    /// Bytes used by slots for which this node is a backup.
    pub backup_bytes: u64,
}

/// Typical bytes of an item's header, its padding and its place in the index.
const ENTRY_OVERHEAD_LEN: usize = 32;

impl NamespaceStore {
    /// Returns the bytes of the items in `table`, and of their values outside the log.
    pub(super) fn bytes_of(&self, table: &Table) -> u64 {
        let mut bytes = table.item_bytes();
        if self.usage.total().large_bytes > 0 {
            let values = table.iter(0).filter_map(|it| self.entry(it).large_entry);
            bytes += values.map(|it| it.value.charge()).sum::<u64>();
        }
        bytes
    }

    /// Returns the measure by which the namespace is chosen to offer entries.
    fn offer_weight(&self) -> u64 {
        self.demand.weigh(self.usage.evictable_in(Queue::Backup, self.eviction).bytes())
    }
}

impl Shard {
    /// Returns an upper bound on the memory needed to write `count` entries totaling `len` bytes to
    /// the backup slot `slot`, including table growth.
    #[must_use]
    pub fn backup_bytes_needed(&self, slot: Slot, count: usize, len: usize) -> u64 {
        let table_idx = self.normal.table_idx(slot);
        let tables =
            self.stores.iter().map(|store| store.tables[table_idx].growth_charge_max(count));
        let per_entry =
            u64::try_from(count).unwrap_or(u64::MAX).saturating_mul(REPLICATED_ENTRY_OVERHEAD);
        let entries = per_entry.saturating_add(u64::try_from(len).unwrap_or(u64::MAX));
        // The remainder of an open segment may be too short for any of the entries.
        let rest = tables.sum::<u64>() + 2 * self.normal.seg_bytes();
        entries.saturating_mul(2).saturating_add(rest)
    }

    /// Returns the bytes that clearing `slot` in a namespace would free. O(entries of the slot).
    #[must_use]
    pub fn slot_bytes(&self, ns: NamespaceId, slot: Slot) -> u64 {
        self.store(ns).map_or(0, |it| it.bytes_of(&it.tables[self.normal.table_idx(slot)]))
    }

    /// Returns about the bytes of an entry even if it has expired, or 0 if the key is missing.
    #[must_use]
    pub fn stored_len(&self, ns: NamespaceId, slot: Slot, key: &[u8]) -> usize {
        match self.peek(ns, key, KeyHash { slot, hash: self.normal.seed.hash(key) }, UnixTime(0)) {
            Lookup::Hit(entry) => ENTRY_OVERHEAD_LEN + key.len() + entry.stored_len(),
            Lookup::Miss | Lookup::Expired => 0,
        }
    }

    /// Returns the bytes by which the engine exceeds its limit.
    #[must_use]
    pub fn overdrawn_bytes(&self) -> u64 {
        self.normal.budget.used().saturating_sub(self.normal.budget.ceiling(BudgetClass::Backup))
    }

    /// Presizes the part of a slot's table that covers the given hash for a total of `entries`
    /// entries, if memory is free.
    ///
    /// Call this every few entries when inserting in scan order. If the table grew on demand, all
    /// of those entries would hash to its start and inserting them would take quadratic time.
    pub fn reserve(&mut self, ns: NamespaceId, key_hash: KeyHash, entries: u64) {
        let Some(store) = self.stores.iter_mut().find(|store| store.ns == ns) else { return };
        // The count comes from another member, so cap it at the most that could fit in memory.
        let entries = entries.min(self.normal.budget.limit() / ENTRY_LEN_MIN);
        store.reserve_table(&mut self.normal, key_hash, entries);
    }

    /// Returns the extra memory that the first entry of a namespace needs: 0 if the namespace
    /// already has storage in this shard, or `u64::MAX` if it cannot be created.
    #[must_use]
    pub fn namespace_bytes_needed(&self, ns: NamespaceId) -> u64 {
        match (self.store(ns), self.check_namespace_limits(ns)) {
            (Some(_), _) => 0,
            (None, Ok(())) => NamespaceStore::fixed_charge(&self.normal.geometry),
            (None, Err(_)) => u64::MAX,
        }
    }

    /// Returns whether replicated writes that need `need` bytes are guaranteed to fit in `slot`.
    ///
    /// Only backup slots may use the reserve. A new primary that is catching up must do without it.
    #[must_use]
    pub fn can_fit_replicated(&self, slot: Slot, need: u64) -> bool {
        let budget_class = self.normal.budget_class(slot);
        self.normal.budget.used().saturating_add(need) <= self.normal.budget.ceiling(budget_class)
    }

    /// Returns whether the writes fit and the backup reserve is unused. If not, the caller should
    /// free memory first.
    #[must_use]
    pub fn is_ready_for_replicated(&self, slot: Slot, need: u64) -> bool {
        !self.is_over_limit() && self.can_fit_replicated(slot, need)
    }

    /// Returns whether `need` bytes could fit once all shards have evicted their own entries.
    #[must_use]
    pub fn can_free_for_backup(&self, need: u64) -> bool {
        let budget = &self.normal.budget;
        need < budget.limit().saturating_sub(budget.backup_bytes.total() + budget.spared())
    }

    /// Returns whether less than half of the backup reserve is free, or entries that may not be
    /// evicted have started to fill the headroom.
    #[must_use]
    pub fn is_backup_reserve_low(&self) -> bool {
        let budget = &self.normal.budget;
        let [context, all] = [BudgetClass::Normal, BudgetClass::Backup]
            .map(|budget_class| budget.ceiling(budget_class));
        let is_low = budget.used() > context + (all - context) / 2
            || !budget.can_commit(0, budget.headroom() / 4 * 3 + budget.move_allowance());
        is_low && all > context
    }

    /// Returns the budget of the whole engine.
    #[must_use]
    pub fn budget(&self) -> &Budget {
        &self.normal.budget
    }

    /// Returns the memory limit of the whole engine, in bytes.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.normal.budget.limit()
    }

    /// Returns the number of shards in the engine.
    #[must_use]
    pub fn shard_count(&self) -> u64 {
        u64::try_from(self.normal.geometry.shards).unwrap_or(u64::MAX)
    }

    /// Changes the charge for the caller's own memory from `before` to `now` bytes.
    ///
    /// An increase succeeds even past the limit, because unreplicated operations must be kept.
    /// Later evictions make up for it.
    pub fn update_charge(&self, before: u64, now: u64) {
        let budget = &self.normal.budget;
        match now.checked_sub(before) {
            Some(more) => budget.charge_unchecked(more),
            None => budget.release(before - now),
        }
    }

    /// Returns the part of `len` bytes of logs, or of completion records, that the limit counts.
    ///
    /// They last only for a round trip or two, and even a refused request has some. A full cache
    /// would evict for each burst, and the entries would not return when it is over.
    #[inline]
    #[must_use]
    pub fn transient_charge(&self, len: u64) -> u64 {
        let geometry = &self.normal.geometry;
        let free_len = (geometry.limit / TRANSIENT_DIVISOR).min(TRANSIENT_LEN_MAX);
        len.saturating_sub(free_len >> geometry.shards.trailing_zeros())
    }

    /// Returns the memory of the shard's entries that are neither protected nor spared, by role.
    /// Entries of a slot that changed its role may count under the old role until they are moved.
    #[must_use]
    pub fn usage_by_role(&self) -> UsageByRole {
        let mut usage = UsageByRole::default();
        for store in &self.stores {
            let all = store.usage.evictable(store.eviction).bytes();
            let backup_bytes = store.unprotected_backup_bytes().min(all);
            // A backup cannot tell what its primary spares, so it goes by its own collections.
            let spared = store.spared_bytes();
            let spared_backups = if spared > 0 { store.by_role.backup_spareable_bytes } else { 0 };
            usage.backup_bytes += backup_bytes.saturating_sub(spared_backups);
            usage.primary_bytes += (all - backup_bytes).saturating_sub(spared);
        }
        usage
    }

    /// Returns the number of segments that the shard has opened so far.
    #[must_use]
    pub fn opened_segment_count(&self) -> u64 {
        self.normal.creation_seq
    }

    /// Passes the oldest backup entries that have not been offered for eviction yet to `offer`.
    ///
    /// Stops after `len_max` bytes or at the end of their segment. Returns the bytes offered.
    pub fn offer_oldest_backup_entries(
        &mut self,
        len_max: u64,
        mut offer: impl FnMut(Offered),
    ) -> u64 {
        self.measure_demand();
        let context = &self.normal;
        let stores = self.stores.iter_mut().filter(|store| store.can_evict());
        let Some(store) = stores.max_by_key(|store| store.offer_weight()) else {
            return 0;
        };
        let backup = Queue::Backup.idx();
        // Include open segments. Large values take little log space, so their segment may never
        // fill up.
        let open = store.open[backup].iter().filter(|id| **id != 0);
        let segments = store.queues[backup].iter().chain(open).copied();
        let seg = |id: u32| &store.segs[id as usize];
        let segments = segments.filter(|&id| store.eviction.applies_to(seg(id).lifetime()));
        let (cursor_seq, offered_to) = store.offer_cursor;
        let is_same =
            |id: u32| seg(id).creation_seq == cursor_seq && seg(id).len as usize > offered_to;
        // Order by creation, not by queue position: some segments stay open for a long time and are
        // sealed late.
        let next = segments.clone().filter(|&id| seg(id).creation_seq > cursor_seq || is_same(id));
        let next = next.min_by_key(|&id| seg(id).creation_seq);
        let Some(id) = next.or_else(|| segments.min_by_key(|&id| seg(id).creation_seq)) else {
            return 0;
        };
        let mut offset = if is_same(id) { offered_to } else { 0 };
        let mut offered_len = 0;
        while offset < seg(id).len as usize && offered_len < len_max {
            let location = Location::new(id, offset);
            let item = store.item(location);
            offset += item.len();
            let Some(key_hash) = store.key_hash_of(context, location) else { continue };
            let table = &store.tables[context.table_idx(key_hash.slot)];
            let live = table.find(key_hash.fragment(), |it| it.location() == location);
            if let Some((_, table_entry)) = live
                && context.role(key_hash.slot) == Role::Backup
            {
                let large_len =
                    if item.is_large() { store.entry(table_entry).stored_len() } else { 0 };
                offered_len += u64::try_from(item.len() + large_len).unwrap_or(u64::MAX);
                offer(Offered { ns: store.ns, key_hash, version: item.version() });
            }
        }
        store.offer_cursor = (seg(id).creation_seq, offset);
        offered_len
    }

    /// Passes large backup collections to `offer`, the least recently written first, if the memory
    /// is full because their primaries spare them. The shards take turns.
    pub fn offer_spared_backups(&mut self, now: Instant, mut offer: impl FnMut(Offered)) {
        let (context, budget) = (&self.normal, &self.normal.budget);
        let is_due = budget.backup_spareable_bytes.of(context.idx) > 0
            && now >= self.spared_offer_due.max(Instant(budget.spared_offer_due.load(Relaxed)))
            && budget.used() + 2 * context.seg_bytes() > budget.ceiling(BudgetClass::Normal)
            && is_too_much_spared(context);
        if !is_due {
            return;
        }
        let mut candidates = Vec::new();
        for store in &self.stores {
            for entry in store.spareable_backups() {
                let item = store.item(entry.location);
                if store.eviction.applies_to(item.lifetime()) {
                    candidates.push((item.version(), store.ns, entry));
                }
            }
        }
        candidates.sort_by_key(|(version, ..)| *version);
        let mut offered_len = 0;
        for (version, ns, entry) in candidates {
            let key_hash = KeyHash { slot: entry.slot, hash: context.seed.hash(&entry.key) };
            offer(Offered { ns, key_hash, version });
            offered_len += entry.charge();
            if offered_len >= budget.limit() / SPARED_OFFER_DIVISOR {
                break;
            }
        }
        budget.spared_offer_due.store(now.after(SPARED_OFFER_PERIOD).0, Relaxed);
        let turns = u32::try_from(context.geometry.shards).unwrap_or(u32::MAX);
        self.spared_offer_due = now.after(SPARED_OFFER_PERIOD * turns);
    }

    /// Evicts an entry that a backup has offered for eviction, and returns whether it was removed.
    ///
    /// The entry stays if it may not be evicted or `offer` excludes it. If it stays because of its
    /// frequency, the frequency is lowered by one.
    pub fn evict_offered(
        &mut self,
        Offered { ns, key_hash, version }: Offered,
        offer: Offer,
        now: UnixTime,
        log: &mut impl Log,
    ) -> bool {
        let table_idx = self.normal.table_idx(key_hash.slot);
        let Some(store) = self.stores.iter_mut().find(|store| store.ns == ns) else {
            return false;
        };
        let is_offered = |table_entry: TableEntry| {
            let item = store.item(table_entry.location());
            // A backup that is out of memory lags behind the writes to a collection in use.
            let may_differ = || {
                let large_entry = store.entry(table_entry).large_entry;
                offer == Offer::Spared
                    && large_entry.is_some_and(|it| it.value.is_edited_in_place())
            };
            (item.version() == version || may_differ())
                && store.eviction.applies_to(item.lifetime())
                && !log.is_held(ns, key_hash.slot, store.entry(table_entry).key())
        };
        let found = store.tables[table_idx].find(key_hash.fragment(), is_offered);
        let Some((idx, table_entry)) = found.filter(|_| log.may_evict(key_hash)) else {
            return false;
        };
        let is_spared = store.spare(&self.normal, table_entry, now);
        let is_kept = match offer {
            Offer::Unused => is_spared || table_entry.freq() >= PROTECTED_FREQ_MIN,
            Offer::Spared => is_spared && store.outweighs_other_spared(&self.normal, table_entry),
        };
        if is_kept {
            let colder = TableEntry::new(
                key_hash.fragment(),
                table_entry.freq().saturating_sub(1),
                table_entry.location(),
            );
            store.tables[table_idx].set(idx, colder);
            return false;
        }
        let context = &mut self.normal;
        let located = LocatedEntry { key_hash, table_idx, idx, table_entry };
        context.budget.note_eviction();
        store.remove_entry(context, log, located, |key| Change::Evict { key });
        store.shrink_table(context, table_idx, key_hash.fragment());
        true
    }
}
