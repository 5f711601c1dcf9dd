//! The storage of one namespace within one shard.
//!
//! This module holds the tables, segments, queues, ghosts and running averages, and the primitive
//! operations that keep their counters consistent. The policies built on them are in `insert`,
//! `evict` and `expiry`.

use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use ringhold_types::entry::{Deadlines, Lifetime};
use ringhold_types::id::NamespaceId;
use ringhold_types::prefetch::PrefetchHint;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use crate::adapt::SmallShare;
use crate::budget::{Budget, BudgetClass, Geometry};
use crate::collection::Garbage;
use crate::compression::Compression;
use crate::entry::{EntryRef, Eviction, Ranking, Role};
use crate::ghost::Ghosts;
use crate::handles::{Handles, LargeEntry, LargeValue};
use crate::hash::{HashSeed, KeyHash};
use crate::item::Item;
use crate::journal::Journal;
use crate::pins::Pins;
use crate::quota::Quota;
use crate::segment::{Queue, Segment, SegmentKind, SegmentState, TTL_CLASSES};
use crate::shard::capture::Captures;
use crate::shard::totals::RoleTotals;
use crate::shard::{Demand, EVACUATIONS_MAX, Loan, RoleUsage, Skew, Stats};
use crate::sizing::Estimator;
use crate::spare::Spared;
use crate::table::{Counts, Location, Table, TableEntry, UsedTables};
use crate::ttl_stats::TtlStats;
use crate::usage::UsageTable;

/// Number of spare buffers reserved for evacuations, one for each queue that an evacuation can
/// write to.
pub(crate) const SPARE_BUFFERS: usize = 2;
/// Limit on segment ids per namespace. A table entry has 20 bits for the id, and 0 means none.
pub(crate) const SEGS_MAX: usize = 1 << 20;
/// Bytes charged for a segment's metadata: one element in each of two vectors that grow by an
/// eighth at a time.
pub(crate) const SEG_CHARGE: u64 = ((size_of::<Segment>() + size_of::<Box<[u8]>>()) * 9 / 8) as u64;
/// Minimum number of elements by which the segment vectors grow.
const SEGS_GROWTH_MIN: usize = 8;
/// Bytes charged up front for the ids reserved for evacuations, for id 0 and for the minimum growth
/// of the segment vectors.
const RESERVED_IDS_CHARGE: u64 = (SPARE_BUFFERS + 1 + SEGS_GROWTH_MIN) as u64 * SEG_CHARGE;

/// Maximum bytes that one call copies in addition to the caller's data, unless a segment is larger
/// (guarantee G5 in docs/design/engine.md).
const COPIED_MAX: u64 = 64 * 1024;
/// Maximum number of table entries that one call moves when it shrinks tables (guarantee G5).
const TABLE_ENTRIES_MOVED_MAX: u64 = 32 * 1024;

/// State shared by all namespaces of a shard.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct ShardContext {
    pub(crate) idx: usize,
    pub(crate) geometry: Geometry,
    pub(crate) seed: Arc<HashSeed>,
    pub(crate) budget: Arc<Budget>,
    /// Empty segment buffers, which remain charged to the budget.
    pub(crate) pool: Vec<Box<[u8]>>,
    /// The remains of removed collections, which remain charged to the shard until they are freed.
    pub(crate) garbage: Garbage,
    pub(crate) pins: Pins,
    pub(crate) journal: Journal,
    pub(crate) loan: Loan,
    pub(crate) captures: Captures,
    /// Whether allocations succeed even past the limit and the quotas.
    pub(crate) may_overdraw: bool,
    pub(crate) roles: Box<[Role]>,
    /// Counter that gives segment creations and slot clears a total order.
    pub(crate) creation_seq: u64,
    /// The bytes of all evicted entries.
    pub(crate) evicted_bytes: u64,
    /// The part of those that was evicted for the memory limit, and not for a quota.
    pub(crate) turnover_bytes: u64,
    pub(crate) work: WorkCounters,
    /// The work counters at the start of the current call.
    pub(crate) work_at_call_start: WorkCounters,
    /// Charge of the large value that the current call writes, in bytes. The call may evacuate as
    /// many extra segments as the value fills, plus half as many again under the normal policy
    /// (docs/design/engine.md).
    pub(crate) incoming_charge: u64,
    /// Number of table entries that the current call moves if it has to grow its key's table. This
    /// much of the work limit is unavailable for shrinking other tables.
    pub(crate) growth_moves: u64,
    /// Bytes of further short segments that the call's evacuations so far count for.
    pub(crate) prepaid_len: usize,
    /// Whether the current call only changes an entry's deadlines or key, so that the space it
    /// takes is about to be freed elsewhere.
    pub(crate) is_relocating: bool,
    /// Whether the current put stands for a patch. Its value stays raw, for the patches that
    /// follow.
    pub(crate) is_patching: bool,
    /// The queue and credit of the item that the current put only converts to another form.
    pub(crate) kept_place: Option<(Queue, u8)>,
    /// Whether the shard has so few segments that it uses a reduced set of TTL classes.
    pub(crate) has_coarse_ttl_classes: bool,
}

/// Cumulative work counters of a shard. The work limits of a call apply to their differences.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkCounters {
    /// Segments evacuated.
    pub evacuations: u64,
    /// Items copied to another segment.
    pub items_moved: u64,
    /// Total bytes of the copied items.
    pub bytes_moved: u64,
    /// Table entries moved by growing or shrinking a table.
    pub table_entries_moved: u64,
    /// Entries evicted, excluding those evicted at the request of another member.
    pub evicted: u64,
    /// Expired entries removed.
    pub expired: u64,
}

impl ShardContext {
    #[inline]
    pub(crate) fn table_idx(&self, slot: Slot) -> usize {
        slot.index() >> self.geometry.shards.trailing_zeros()
    }

    pub(crate) fn role(&self, slot: Slot) -> Role {
        self.roles.get(self.table_idx(slot)).copied().unwrap_or_default()
    }

    /// Returns the budget class that entries of `slot` are charged to.
    pub(crate) fn budget_class(&self, slot: Slot) -> BudgetClass {
        match self.role(slot) {
            Role::Primary => BudgetClass::Normal,
            Role::Backup => BudgetClass::Backup,
        }
    }

    pub(crate) fn seg_bytes(&self) -> u64 {
        u64::try_from(self.geometry.seg_len).unwrap_or(u64::MAX)
    }

    /// Starts a new call by resetting the per-call work limits.
    pub(crate) fn begin_call(&mut self) {
        (self.work_at_call_start, self.prepaid_len) = (self.work, 0);
        (self.incoming_charge, self.growth_moves, self.is_relocating) = (0, 0, false);
    }

    /// Returns the number of segments that the current call may still evacuate.
    pub(crate) fn evacuations_left(&self) -> u64 {
        let filled = self.incoming_charge.div_ceil(self.seg_bytes());
        let most = EVACUATIONS_MAX + filled + filled / 2;
        (self.work_at_call_start.evacuations + most).saturating_sub(self.work.evacuations)
    }

    /// Returns whether the current call may copy another `bytes`. Entries that must not be removed
    /// are copied regardless.
    pub(crate) fn may_copy(&self, bytes: u64) -> bool {
        let copied = self.work.bytes_moved - self.work_at_call_start.bytes_moved;
        copied + bytes <= COPIED_MAX.max(self.seg_bytes()) + self.incoming_charge / 2
    }

    /// Returns whether the current call can afford an evacuation under the normal policy, which may
    /// copy a whole segment.
    pub(crate) fn may_apply_policy(&self) -> bool {
        self.may_copy(self.seg_bytes())
    }

    /// Returns whether the current call may move another `table_entries` table entries to shrink a
    /// table. Growth is never refused for this reason.
    pub(crate) fn may_move(&self, table_entries: usize) -> bool {
        let moved = self.work.table_entries_moved - self.work_at_call_start.table_entries_moved
            + self.growth_moves;
        moved + u64::try_from(table_entries).unwrap_or(u64::MAX) <= TABLE_ENTRIES_MOVED_MAX
    }

    /// Frees one pooled buffer in excess of the reserve. Returns false if there is none.
    pub(crate) fn trim_pool(&mut self) -> bool {
        if self.pool.len() <= SPARE_BUFFERS {
            return false;
        }
        drop(self.pool.pop());
        self.budget.release_shard(self.idx, self.seg_bytes());
        true
    }

    /// Returns whether [`ShardContext::charge`] of `bytes` could succeed for entries of primary
    /// slots.
    pub(crate) fn can_charge(&self, bytes: u64) -> bool {
        let spare = u64::try_from(self.pool.len().saturating_sub(SPARE_BUFFERS)).unwrap_or(0);
        self.budget.has_capacity(bytes.saturating_sub(spare * self.seg_bytes()))
    }

    /// Charges `bytes` to this shard, freeing pooled buffers if necessary. Returns false on
    /// failure.
    pub(crate) fn charge(&mut self, bytes: u64, budget_class: BudgetClass) -> bool {
        self.charge_with(|context| context.budget.charge_shard(context.idx, bytes, budget_class))
            || self.overdraw(bytes)
    }

    /// Charges `bytes` for the pages of an incoming value, freeing pooled buffers if necessary.
    pub(crate) fn charge_pages(&mut self, bytes: u64, budget_class: BudgetClass) -> bool {
        self.charge_with(|context| context.budget.charge_pages(bytes, budget_class))
            || self.may_overdraw.then(|| self.budget.charge_unchecked(bytes)).is_some()
    }

    /// Charges `bytes` to this shard past the limit, and returns whether that is allowed.
    fn overdraw(&self, bytes: u64) -> bool {
        self.may_overdraw.then(|| self.budget.correct_shard(self.idx, 0, bytes)).is_some()
    }

    /// Returns the bytes that a write of entries that may not be evicted must leave free.
    pub(crate) fn headroom(&self) -> u64 {
        self.budget.headroom() >> u32::from(self.journal.may_use_headroom)
    }

    fn charge_with(&mut self, charge: impl Fn(&Self) -> bool) -> bool {
        while !charge(self) {
            if !self.trim_pool() {
                return false;
            }
        }
        true
    }

    pub(crate) fn release(&self, bytes: u64) {
        self.budget.release_shard(self.idx, bytes);
    }

    /// Gives up a value that has left the store.
    pub(crate) fn discard(&mut self, value: LargeValue) {
        match value {
            LargeValue::Pages(large) => large.orphan(),
            LargeValue::Collection(collection) => {
                let charged = collection.charge() + self.garbage.charge();
                collection.discard(&mut self.garbage);
                self.release(charged - self.garbage.charge());
            }
        }
    }

    /// Frees about `bytes` of removed collections, and returns the exact amount.
    pub(crate) fn free_garbage(&mut self, bytes: u64) -> u64 {
        let freed = self.garbage.free(bytes);
        self.budget.correct_shard(self.idx, freed, 0);
        freed
    }

    /// Frees a short buffer, and keeps any other in the pool.
    pub(crate) fn return_buffer(&mut self, buf: Box<[u8]>) {
        match buf.len() < self.geometry.seg_len {
            true => self.release(buf.len() as u64),
            false => self.pool.push(buf),
        }
    }

    /// Returns an empty segment buffer. Takes it from the pool if that holds more than `keep`
    /// buffers, and otherwise charges and allocates a new one.
    pub(crate) fn take_buffer(
        &mut self,
        keep: usize,
        budget_class: BudgetClass,
    ) -> Option<Box<[u8]>> {
        if self.pool.len() > keep {
            return self.pool.pop();
        }
        let charged = self.budget.charge_shard(self.idx, self.seg_bytes(), budget_class)
            || self.overdraw(self.seg_bytes());
        // Allocate zeroed memory: the block allocator serves only zeroed requests from huge pages
        // (docs/design/engine.md).
        charged.then(|| alloc::vec![0; self.geometry.seg_len].into_boxed_slice())
    }
}

/// The table of a cleared slot, whose items have not all been marked dead yet.
#[derive(Debug)]
pub(crate) struct DetachedTable {
    pub(crate) table: Table,
    /// Sequence number of the clear. Segments created later hold no items of this table.
    pub(crate) cleared_seq: u64,
    /// The fragment at which reclamation resumes.
    pub(crate) next_fragment: u32,
}

/// The tables, segments and eviction state of one namespace in one shard.
#[derive(Debug)]
pub(crate) struct NamespaceStore {
    pub(crate) ns: NamespaceId,
    pub(crate) tables: Box<[Table]>,
    pub(crate) used: UsedTables,
    /// Segment buffers, indexed by segment id. An unused id has an empty slice.
    pub(crate) bufs: Vec<Box<[u8]>>,
    pub(crate) segs: Vec<Segment>,
    pub(crate) free_ids: Vec<u32>,
    pub(crate) queues: [VecDeque<u32>; 3],
    /// Id of the open segment for each queue and TTL class, or 0 if there is none.
    pub(crate) open: [[u32; TTL_CLASSES]; 3],
    /// Ghosts of the keys evicted from Small, which go to Main if they return.
    pub(crate) ghosts: Ghosts,
    pub(crate) small_share: SmallShare,
    pub(crate) estimator: Option<Box<Estimator>>,
    /// The estimator's threshold at the last tick, or 0 without one. Requests test this copy.
    pub(crate) sample_threshold: u32,
    pub(crate) handles: Handles,
    pub(crate) compression: Option<Box<Compression>>,
    /// The earliest field deadline and the handle of each hash that has field deadlines.
    pub(crate) field_deadlines: BTreeSet<(UnixTime, u32)>,
    /// The element of `field_deadlines` after which the search for expired fields resumes.
    pub(crate) field_sweep_cursor: Option<(UnixTime, u32)>,
    pub(crate) spared: Vec<Spared>,
    pub(crate) detached: VecDeque<DetachedTable>,
    /// Number of entries in the detached tables that have not been marked dead yet.
    pub(crate) cleared_entries: u64,
    /// Running mean of the entry size, in sixteenths of a byte. 0 before the first insert.
    pub(crate) size_mean: u64,
    pub(crate) entries: u64,
    /// Statistics of the entries that have a deadline.
    pub(crate) expiring: TtlStats,
    /// Total bytes charged for this namespace.
    pub(crate) charged_bytes: u64,
    pub(crate) usage: UsageTable,
    /// Upper bound on the bytes in the Backup queue that belong to slots since promoted to primary.
    pub(crate) promoted: u64,
    /// The newest segment at the last promotion. No later one of the Backup queue has such bytes.
    pub(crate) promoted_seq: u64,
    pub(crate) by_role: RoleUsage,
    pub(crate) totals: RoleTotals,
    pub(crate) skew: Skew,
    pub(crate) demand: Demand,
    pub(crate) quota: Option<Quota>,
    pub(crate) eviction: Eviction,
    pub(crate) ranking: Ranking,
    /// Position at which the paused eviction of each queue resumes: the segment's sequence number
    /// and an offset in it.
    pub(crate) evict_cursors: [(u64, usize); 3],
    /// Position of the expiry sweep. `sweep_left` counts the segments remaining in its pass.
    pub(crate) sweep_cursor: usize,
    pub(crate) sweep_left: usize,
    /// The segment that the search for single expired entries has examined last.
    pub(crate) expired_cursor: usize,
    /// When the sweep last advanced.
    pub(crate) swept_at: UnixTime,
    /// Position at which the next search for a segment to compact starts.
    pub(crate) compact_cursor: usize,
    /// Position up to which Backup entries were last offered for eviction: the segment's sequence
    /// number and an offset in it.
    pub(crate) offer_cursor: (u64, usize),
}

impl NamespaceStore {
    /// Returns the bytes charged for an empty namespace in one shard.
    pub(crate) fn fixed_charge(geometry: &Geometry) -> u64 {
        Self::fixed_charge_of(geometry.slots_per_shard())
    }

    /// Returns the bytes charged for an empty namespace in a shard with `slots` slots.
    pub(crate) fn fixed_charge_of(slots: usize) -> u64 {
        let directory = slots * size_of::<Table>() + UsedTables::len_for(slots);
        u64::try_from(directory + size_of::<Self>()).unwrap_or(u64::MAX) + RESERVED_IDS_CHARGE
    }

    /// Creates an empty namespace store. The caller has already paid its fixed charge.
    pub(crate) fn new(ns: NamespaceId, geometry: &Geometry) -> Self {
        let mut tables = Vec::new();
        tables.resize_with(geometry.slots_per_shard(), Table::default);
        Self {
            ns,
            used: UsedTables::new(tables.len()),
            tables: tables.into_boxed_slice(),
            bufs: (0..=SPARE_BUFFERS).map(|_| Box::default()).collect(),
            segs: alloc::vec![Segment::FREE; 1 + SPARE_BUFFERS],
            free_ids: (1..=SPARE_BUFFERS).filter_map(|id| u32::try_from(id).ok()).collect(),
            queues: Default::default(),
            open: [[0; TTL_CLASSES]; 3],
            ghosts: Ghosts::default(),
            estimator: None,
            sample_threshold: 0,
            small_share: SmallShare::default(),
            handles: Handles::default(),
            compression: None,
            field_deadlines: BTreeSet::new(),
            field_sweep_cursor: None,
            spared: Vec::new(),
            detached: VecDeque::new(),
            cleared_entries: 0,
            size_mean: 0,
            entries: 0,
            expiring: TtlStats::default(),
            charged_bytes: Self::fixed_charge(geometry),
            usage: UsageTable::default(),
            promoted: 0,
            promoted_seq: 0,
            by_role: RoleUsage::default(),
            totals: RoleTotals::default(),
            quota: None,
            eviction: Eviction::All,
            ranking: Ranking::Adaptive,
            evict_cursors: [(0, 0); 3],
            sweep_cursor: 0,
            sweep_left: 0,
            expired_cursor: 0,
            swept_at: UnixTime(0),
            compact_cursor: 0,
            offer_cursor: (0, 0),
            skew: Skew::default(),
            demand: Demand::default(),
        }
    }

    /// Returns the item at `location`.
    #[inline]
    pub(crate) fn item(&self, location: Location) -> Item<'_> {
        Item::new(&self.bufs[location.seg()][location.offset()..])
    }

    /// Returns a prefetch hint for the item at `location`.
    #[inline]
    pub(crate) fn item_hint(&self, location: Location) -> PrefetchHint {
        PrefetchHint::of(&self.bufs[location.seg()][location.offset()])
    }

    /// Returns the entry that `table_entry` points to.
    #[inline]
    pub(crate) fn entry(&self, table_entry: TableEntry) -> EntryRef<'_> {
        let item = self.item(table_entry.location());
        let large_entry = if item.is_large() { self.handles.get(item.handle()) } else { None };
        EntryRef {
            item,
            large_entry,
            compression: self.compression.as_deref(),
            freq: table_entry.freq(),
            fragment: table_entry.fragment(),
        }
    }

    /// Looks up `key` in table `table_idx` and returns the index and value of its table entry.
    #[inline]
    pub(crate) fn find(
        &self,
        table_idx: usize,
        key_hash: KeyHash,
        key: &[u8],
    ) -> Option<(usize, TableEntry)> {
        self.tables[table_idx]
            .find(key_hash.fragment(), |table_entry| self.has_key(table_entry, key))
    }

    /// Returns whether the item that `table_entry` points to has the given key.
    #[inline]
    pub(crate) fn has_key(&self, table_entry: TableEntry, key: &[u8]) -> bool {
        let item = self.item(table_entry.location());
        if item.is_large() {
            return self.handles.get(item.handle()).is_some_and(|held| &*held.key == key);
        }
        item.key() == key
    }

    /// Returns whether another `bytes` fit in the namespace's quota. Entries of backup slots do not
    /// count.
    pub(crate) fn is_within_quota(&self, context: &ShardContext, bytes: u64) -> bool {
        let Some(quota) = self.quota.as_ref().filter(|_| !context.may_overdraw) else {
            return true;
        };
        // Without eviction, new deadlines and keys are the way out of a full quota. The dead space
        // that they leave is compacted from an eighth on.
        let may_exceed =
            (context.is_relocating || context.journal.may_use_headroom) && self.is_protecting();
        let excess = if may_exceed { quota.ceiling() / 4 } else { 0 };
        let limit = if may_exceed || !self.is_protecting() {
            quota.ceiling()
        } else {
            quota.limit.saturating_add(self.quota_allowance(context).unwrap_or(0))
        };
        let used = quota.used_elsewhere() + quota.reserved() + self.quota_bytes(context);
        used.saturating_add(bytes) <= limit.saturating_add(excess)
    }

    /// Returns whether less than a quarter of the namespace's quota or of the engine's memory is
    /// free.
    pub(crate) fn is_nearly_full(&self, context: &ShardContext) -> bool {
        let quarter = |bytes: u64| bytes / 4;
        let limit = context.budget.limit();
        context.budget.used() > limit - quarter(limit)
            || !self.is_within_quota(context, self.quota_limit().map_or(0, quarter))
    }

    /// Returns whether the namespace may have entries that can be evicted.
    pub(crate) fn can_evict(&self) -> bool {
        self.eviction == Eviction::All || self.usage.evictable(self.eviction).segs > 0
    }

    /// Returns whether the namespace has segments that eviction does not visit, or will get no
    /// others. Until then it is a pure cache under any policy.
    #[inline]
    pub(crate) fn is_protecting(&self) -> bool {
        self.eviction == Eviction::Off || self.usage.protected(self.eviction).segs > 0
    }

    /// Returns whether more than the segments' bytes divided by `divisor` are dead.
    pub(crate) fn is_dead_above(&self, divisor: u64) -> bool {
        let total = self.usage.total();
        total.dead * divisor > total.buf_bytes
    }

    /// Records that the deadlines of an entry in table `table_idx` changed from `before` to
    /// `after`. A missing entry has [`Deadlines::NEVER`].
    #[inline]
    pub(crate) fn record_deadlines(
        &mut self,
        context: &ShardContext,
        table_idx: usize,
        before: Deadlines,
        after: Deadlines,
    ) {
        self.expiring.record_change(before.hard, after.hard);
        let (before, after) = (before.lifetime(), after.lifetime());
        if before != after {
            self.totals.of_mut(context.roles[table_idx]).counts.record_lifetime(before, after);
            self.tables[table_idx].record_lifetime(before, after);
        }
    }

    /// Allocates a segment id, whose metadata the caller has charged.
    pub(crate) fn new_segment_id(&mut self) -> u32 {
        if self.segs.len() == self.segs.capacity() {
            let more = (self.segs.len() / 8).max(SEGS_GROWTH_MIN);
            self.segs.reserve_exact(more);
            self.bufs.reserve_exact(more);
        }
        self.segs.push(Segment::FREE);
        self.bufs.push(Box::default());
        self.charged_bytes += SEG_CHARGE;
        u32::try_from(self.segs.len() - 1).expect("segment ids fit in 20 bits")
    }

    /// Opens a segment on `buf` and returns its id. If `is_new`, allocates a new id, whose metadata
    /// the caller has charged. Otherwise reuses a free id.
    pub(crate) fn add_segment(&mut self, seg: Segment, buf: Box<[u8]>, is_new: bool) -> u32 {
        let (queue, class) = (seg.queue.idx(), usize::from(seg.class));
        self.charged_bytes += buf.len() as u64;
        self.usage.of(seg.kind()).buf_bytes += buf.len() as u64;
        self.usage.of(seg.kind()).segs += 1;
        let id = if is_new {
            self.new_segment_id()
        } else {
            self.free_ids.pop().expect("the caller checked for a free segment id")
        };
        self.segs[id as usize] = seg;
        self.bufs[id as usize] = buf;
        self.open[queue][class] = id;
        id
    }

    /// Seals the open segment of the given queue and TTL class, if there is one.
    pub(crate) fn seal(&mut self, queue: Queue, class: u8) {
        let id = mem::take(&mut self.open[queue.idx()][usize::from(class)]);
        if id == 0 {
            return;
        }
        self.enqueue(id);
    }

    /// Marks a segment as sealed and appends it to its queue.
    pub(crate) fn enqueue(&mut self, id: u32) {
        let seg = &mut self.segs[id as usize];
        seg.state = SegmentState::Sealed;
        self.usage.of(seg.kind()).dead += seg.dead();
        self.queues[seg.queue.idx()].push_back(id);
    }

    /// Removes a sealed segment from its queue in preparation for evacuation.
    pub(crate) fn dequeue(&mut self, id: u32) {
        let seg = &mut self.segs[id as usize];
        assert!(seg.state == SegmentState::Sealed, "only sealed segments are evacuated");
        seg.state = SegmentState::Evacuating;
        self.usage.of(seg.kind()).dead -= seg.dead();
        let queue = &mut self.queues[seg.queue.idx()];
        if let Some(at) = queue.iter().position(|&queued| queued == id) {
            queue.remove(at);
        }
    }

    /// Frees an evacuated segment and its buffer.
    pub(crate) fn free_segment(&mut self, context: &mut ShardContext, id: u32, buf: Box<[u8]>) {
        let seg = mem::replace(&mut self.segs[id as usize], Segment::FREE);
        self.usage.of(seg.kind()).segs -= 1;
        self.usage.of(seg.kind()).buf_bytes -= buf.len() as u64;
        self.charged_bytes -= buf.len() as u64;
        self.free_ids.push(id);
        context.return_buffer(buf);
    }

    /// Marks the item at `location` as dead and releases any large value. Frees the segment if it
    /// is sealed and has no live items left.
    pub(crate) fn mark_dead(&mut self, context: &mut ShardContext, location: Location) {
        let item = self.item(location);
        let len = item.len();
        if item.is_large() {
            let handle = item.handle();
            self.free_handle(context, handle, location);
        }
        let id = u32::try_from(location.seg()).expect("segment ids fit in 20 bits");
        let seg = &mut self.segs[location.seg()];
        seg.live -= u32::try_from(len).expect("items are shorter than a segment");
        if seg.state == SegmentState::Sealed {
            self.usage.of(seg.kind()).dead += u64::try_from(len).unwrap_or(u64::MAX);
            if seg.live == 0 {
                self.dequeue(id);
                let buf = mem::take(&mut self.bufs[location.seg()]);
                self.free_segment(context, id, buf);
            }
        }
    }

    /// Releases a large value, if the item at `location` still owns its handle.
    pub(crate) fn free_handle(
        &mut self,
        context: &mut ShardContext,
        handle: u32,
        location: Location,
    ) {
        let Some(large_entry) = self.handles.take(handle, location) else { return };
        let key_charge = LargeEntry::key_charge(large_entry.key.len());
        let value_charge = large_entry.value.charge();
        let seg = &mut self.segs[location.seg()];
        if seg.has_ttl() {
            // The segment's expired share may have grown, so make the next tick recompute it.
            seg.due = 0;
        }
        self.usage.of(seg.kind()).large_bytes -= key_charge + value_charge;
        self.charged_bytes -= key_charge + value_charge;
        if large_entry.role == Role::Backup {
            self.by_role.resize_backup(&large_entry.value, key_charge + value_charge, 0);
        }
        context.release(key_charge);
        if let LargeValue::Collection(collection) = &large_entry.value {
            self.move_field_deadline(handle, collection.next_deadline(), None);
        }
        if large_entry.value.is_edited_in_place() {
            self.stop_sparing(context, handle);
        }
        let (owner, value) = ((self.ns, handle), large_entry.value);
        if let Some(value) = context.journal.keep_if_claimed(owner, value, &context.budget) {
            context.discard(value);
        }
    }

    /// Records that the earliest field deadline of a hash changed from `before` to `after`.
    #[inline]
    pub(crate) fn move_field_deadline(
        &mut self,
        handle: u32,
        before: Option<UnixTime>,
        after: Option<UnixTime>,
    ) {
        if before != after {
            before.map(|deadline| self.field_deadlines.remove(&(deadline, handle)));
            self.field_deadlines.extend(after.map(|deadline| (deadline, handle)));
        }
    }

    fn check_large_values(&self) {
        let (mut bytes, mut deadline_count) = (0, 0);
        for LargeEntry { key, value, .. } in self.handles.iter() {
            bytes += LargeEntry::key_charge(key.len()) + value.charge();
            if let LargeValue::Collection(collection) = value {
                collection.check_invariants();
                deadline_count += usize::from(collection.next_deadline().is_some());
            }
        }
        assert_eq!(bytes, self.usage.total().large_bytes, "large values are charged exactly");
        self.check_backup_counters();
        assert_eq!(deadline_count, self.field_deadlines.len(), "expiring hashes are indexed");
    }

    /// Removes the table entry at `idx` and updates the counters. The caller must still mark the
    /// item as dead.
    pub(crate) fn unlink(
        &mut self,
        context: &ShardContext,
        table_idx: usize,
        idx: usize,
        item_len: usize,
    ) {
        let table = &mut self.tables[table_idx];
        table.remove(idx);
        table.record_len(item_len, 0);
        self.used.record_len(table_idx, table.len());
        self.entries -= 1;
        self.totals.of_mut(context.roles[table_idx]).record_len(item_len, 0);
    }

    /// Moves the accounting for the large value of the item at `location` to `kind`.
    pub(crate) fn move_large(&mut self, handle: u32, location: Location, kind: SegmentKind) {
        let Some(large_entry) = self.handles.get(handle) else { return };
        let bytes = large_entry.charge();
        self.usage.of(self.segs[location.seg()].kind()).large_bytes -= bytes;
        self.usage.of(kind).large_bytes += bytes;
    }

    /// Returns the namespace's entry count and memory usage.
    pub(crate) fn stats(&self) -> Stats {
        Stats {
            entries: self.entries,
            item_bytes: self.item_bytes(),
            table_bytes: self.tables.iter().map(Table::charge).sum(),
            charged_bytes: self.charged_bytes,
        }
    }

    pub(crate) fn item_bytes(&self) -> u64 {
        self.totals.item_bytes() + self.usage.total().large_bytes
    }

    /// Asserts the invariants of the namespace's tables, segments and memory accounting.
    pub(crate) fn check_invariants(&self) {
        self.check_large_values();
        let used = (0..self.tables.len()).filter(|&idx| self.tables[idx].len() > 0);
        assert!(self.used.iter(0).eq(used), "the used tables are those with entries");
        self.estimator.iter().for_each(|estimator| estimator.check_invariants());
        let mut live = alloc::vec![0u64; self.segs.len()];
        let (mut entries, mut expiring) = (0, TtlStats::default());
        for table in &self.tables {
            table.check_invariants();
            let mut counts = Counts::default();
            for table_entry in table.iter(0) {
                let item = self.item(table_entry.location());
                live[table_entry.location().seg()] += u64::try_from(item.len()).unwrap_or(0);
                let entry = self.entry(table_entry);
                let came_damaged = entry.compressed().is_some_and(<[u8]>::is_empty);
                assert!(came_damaged || entry.value().is_ok(), "every entry has its dictionary");
                entries += 1;
                expiring.record_change(None, item.hard());
                counts.item_bytes += item.len() as u64;
                counts.record_lifetime(Lifetime::Persistent, item.lifetime());
                let seg = &self.segs[table_entry.location().seg()];
                assert!(item.lifetime() <= seg.lifetime(), "eviction can reach every cached item");
            }
            assert_eq!(table.counts(), counts, "each slot counts its entries by lifetime");
        }
        assert!(entries == self.entries, "the entry count matches the tables");
        assert!(
            expiring.count == self.expiring.count
                && (self.expiring.is_estimated || expiring == self.expiring),
            "the TTL statistics match the entries"
        );
        let mut actual_bytes = Self::fixed_charge_of(self.tables.len());
        for (seg, &live) in self.segs.iter().zip(&live) {
            assert!(live <= u64::from(seg.live), "every indexed item counts as live");
            let is_exact = self.detached.is_empty();
            assert!(!is_exact || live == u64::from(seg.live), "live bytes match the indexed items");
            assert!(
                seg.state != SegmentState::Evacuating,
                "no evacuation is in progress between calls"
            );
        }
        let sealed = self.segs.iter().filter(|seg| seg.state == SegmentState::Sealed).count();
        assert!(
            sealed == self.queues.iter().map(|queue| queue.len()).sum(),
            "every sealed segment is in a queue"
        );
        let count = |len: usize| u64::try_from(len).unwrap_or(u64::MAX);
        let buf_bytes = self.bufs.iter().map(|buf| count(buf.len())).sum::<u64>();
        assert!(buf_bytes == self.usage.total().buf_bytes, "the queues count every buffer");
        actual_bytes += buf_bytes;
        actual_bytes += count(self.segs.len() - 1 - SPARE_BUFFERS) * SEG_CHARGE;
        actual_bytes += self.tables.iter().map(Table::charge).sum::<u64>();
        actual_bytes += self.detached.iter().map(|detached| detached.table.charge()).sum::<u64>();
        actual_bytes += self.ghosts.charge();
        actual_bytes += self.small_share.ghosts.iter().map(Ghosts::charge).sum::<u64>();
        actual_bytes += count(self.handles.block_count()) * Handles::BLOCK_CHARGE;
        actual_bytes += self.usage.total().large_bytes;
        assert!(
            actual_bytes == self.charged_bytes,
            "charged bytes {} match actual usage {actual_bytes}",
            self.charged_bytes
        );
    }
}
