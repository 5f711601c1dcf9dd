//! The storage of one namespace within one shard.
//!
//! This module holds the tables, segments, queues, ghosts and running averages, and the primitive
//! operations that keep their counters consistent. The policies built on them are in `insert`,
//! `evict` and `expiry`.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use ringhold_types::id::NamespaceId;
use ringhold_types::prefetch::Hint;
use ringhold_types::slot::Slot;

use crate::budget::{Budget, BudgetClass, Geometry};
use crate::entry::{EntryRef, Role};
use crate::ghost::Ghosts;
use crate::handles::{Handles, Held};
use crate::hash::{HashSeed, KeyHash};
use crate::item::Item;
use crate::segment::{CLASSES, Queue, Seg, State};
use crate::shard::{EVACUATIONS_MAX, Stats};
use crate::table::{Location, Table, TableEntry};
use crate::ttl_stats::Expiring;

/// Number of spare buffers reserved for evacuations, one for each queue that an evacuation can
/// write to.
pub(crate) const RESERVE: usize = 2;
/// Limit on segment ids per namespace. A table entry has 20 bits for the id, and 0 means none.
pub(crate) const SEGS_MAX: usize = 1 << 20;
/// Bytes charged for a segment's metadata: one element in each of two vectors that grow by an
/// eighth at a time.
pub(crate) const SEG_CHARGE: u64 = ((size_of::<Seg>() + size_of::<Box<[u8]>>()) * 9 / 8) as u64;
/// Minimum number of elements by which the segment vectors grow.
const SEGS_GROWTH_MIN: usize = 8;
/// Bytes charged up front for the ids reserved for evacuations, for id 0 and for the minimum growth
/// of the segment vectors.
const RESERVED_NUMBERS: u64 = (RESERVE + 1 + SEGS_GROWTH_MIN) as u64 * SEG_CHARGE;

/// Maximum bytes that one call copies in addition to the caller's data, unless a segment is larger
/// (guarantee G5 in docs/design/engine.md).
const COPIED_MAX: u64 = 64 * 1024;
/// Maximum number of table entries that one call moves when it shrinks tables (guarantee G5).
const WORDS_MOVED_MAX: u64 = 32 * 1024;

/// State shared by all namespaces of a shard.
#[derive(Debug)]
pub(crate) struct Common {
    pub(crate) idx: usize,
    pub(crate) geometry: Geometry,
    pub(crate) seed: HashSeed,
    pub(crate) budget: Arc<Budget>,
    /// Empty segment buffers, which remain charged to the budget.
    pub(crate) pool: Vec<Box<[u8]>>,
    pub(crate) roles: Box<[Role]>,
    /// Counter that gives segment creations and slot clears a total order.
    pub(crate) born: u64,
    pub(crate) work: Work,
    /// The work counters at the start of the current call.
    pub(crate) before: Work,
    /// Charge of the large value that the current call writes, in bytes. The call may evacuate as
    /// many extra segments as the value fills, plus half as many again under the normal policy
    /// (docs/design/engine.md).
    pub(crate) brought: u64,
    /// Number of table entries that the current call moves if it has to grow its key's table. This
    /// much of the work limit is unavailable for shrinking other tables.
    pub(crate) growth: u64,
    /// Whether the shard has so few segments that it uses a reduced set of TTL classes.
    pub(crate) is_coarse: bool,
}

/// Cumulative work counters of a shard. The work limits of a call apply to their differences.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// Segments evacuated.
    pub evacuations: u64,
    /// Items copied to another segment.
    pub items_moved: u64,
    /// Total bytes of the copied items.
    pub bytes_moved: u64,
    /// Table entries moved by growing or shrinking a table.
    pub words_moved: u64,
    /// Entries evicted, excluding those evicted at the request of another member.
    pub evicted: u64,
    /// Expired entries removed.
    pub expired: u64,
}

impl Common {
    #[inline]
    pub(crate) fn table_idx(&self, slot: Slot) -> usize {
        slot.index() >> self.geometry.shards.trailing_zeros()
    }

    pub(crate) fn role(&self, slot: Slot) -> Role {
        self.roles.get(self.table_idx(slot)).copied().unwrap_or_default()
    }

    /// Returns the budget class that entries of `slot` are charged to.
    pub(crate) fn purse(&self, slot: Slot) -> BudgetClass {
        match self.role(slot) {
            Role::Primary => BudgetClass::Common,
            Role::Backup => BudgetClass::Backup,
        }
    }

    pub(crate) fn seg_bytes(&self) -> u64 {
        u64::try_from(self.geometry.seg_len).unwrap_or(u64::MAX)
    }

    /// Starts a new call by resetting the per-call work limits.
    pub(crate) fn begin_call(&mut self) {
        self.before = self.work;
        (self.brought, self.growth) = (0, 0);
    }

    /// Returns the number of segments that the current call may still evacuate.
    pub(crate) fn evacuations_left(&self) -> u64 {
        let filled = self.brought.div_ceil(self.seg_bytes());
        let most = EVACUATIONS_MAX + filled + filled / 2;
        (self.before.evacuations + most).saturating_sub(self.work.evacuations)
    }

    /// Returns whether the current call may copy another `bytes`. Entries that must not be removed
    /// are copied regardless.
    pub(crate) fn may_copy(&self, bytes: u64) -> bool {
        let copied = self.work.bytes_moved - self.before.bytes_moved;
        copied + bytes <= COPIED_MAX.max(self.seg_bytes()) + self.brought / 2
    }

    /// Returns whether the current call can afford an evacuation under the normal policy, which may
    /// copy a whole segment.
    pub(crate) fn may_judge(&self) -> bool {
        self.may_copy(self.seg_bytes())
    }

    /// Returns whether the current call may move another `words` table entries to shrink a table.
    /// Growth is never refused for this reason.
    pub(crate) fn may_move(&self, words: usize) -> bool {
        let moved = self.work.words_moved - self.before.words_moved + self.growth;
        moved + u64::try_from(words).unwrap_or(u64::MAX) <= WORDS_MOVED_MAX
    }

    /// Frees one pooled buffer in excess of the reserve. Returns false if there is none.
    pub(crate) fn trim(&mut self) -> bool {
        if self.pool.len() <= RESERVE {
            return false;
        }
        drop(self.pool.pop());
        self.budget.give(self.idx, self.seg_bytes());
        true
    }

    /// Returns whether [`Common::take`] of `bytes` could succeed for entries of primary slots.
    pub(crate) fn may_take(&self, bytes: u64) -> bool {
        let spare = u64::try_from(self.pool.len().saturating_sub(RESERVE)).unwrap_or(0);
        self.budget.has_room(bytes.saturating_sub(spare * self.seg_bytes()))
    }

    /// Charges `bytes` to this shard, freeing pooled buffers if necessary. Returns false on
    /// failure.
    pub(crate) fn take(&mut self, bytes: u64, purse: BudgetClass) -> bool {
        self.take_by(|common| common.budget.take(common.idx, bytes, purse))
    }

    /// Charges `bytes` for the pages of an incoming value, freeing pooled buffers if necessary.
    pub(crate) fn take_pages(&mut self, bytes: u64, purse: BudgetClass) -> bool {
        self.take_by(|common| common.budget.take_pages(bytes, purse))
    }

    fn take_by(&mut self, take: impl Fn(&Self) -> bool) -> bool {
        while !take(self) {
            if !self.trim() {
                return false;
            }
        }
        true
    }

    pub(crate) fn give(&self, bytes: u64) {
        self.budget.give(self.idx, bytes);
    }

    /// Returns an empty segment buffer. Takes it from the pool if that holds more than `keep`
    /// buffers, and otherwise charges and allocates a new one.
    pub(crate) fn buffer(&mut self, keep: usize, purse: BudgetClass) -> Option<Box<[u8]>> {
        if self.pool.len() > keep {
            return self.pool.pop();
        }
        let charged = self.budget.take(self.idx, self.seg_bytes(), purse);
        // Allocate zeroed memory: the block allocator serves only zeroed requests from huge pages
        // (docs/design/engine.md).
        charged.then(|| alloc::vec![0; self.geometry.seg_len].into_boxed_slice())
    }
}

/// The table of a cleared slot, whose items have not all been marked dead yet.
#[derive(Debug)]
pub(crate) struct Detached {
    pub(crate) table: Table,
    /// Sequence number of the clear. Segments created later hold no items of this table.
    pub(crate) at: u64,
    /// The fragment at which reclamation resumes.
    pub(crate) from: u32,
}

/// The tables, segments and eviction state of one namespace in one shard.
#[derive(Debug)]
pub(crate) struct Space {
    pub(crate) ns: NamespaceId,
    pub(crate) tables: Box<[Table]>,
    /// Segment buffers, indexed by segment id. An unused id has an empty slice.
    pub(crate) bufs: Vec<Box<[u8]>>,
    pub(crate) segs: Vec<Seg>,
    pub(crate) holes: Vec<u32>,
    pub(crate) queues: [VecDeque<u32>; 3],
    /// Id of the open segment for each queue and TTL class, or 0 if there is none.
    pub(crate) open: [[u32; CLASSES]; 3],
    pub(crate) ghosts: Ghosts,
    pub(crate) handles: Handles,
    pub(crate) detached: VecDeque<Detached>,
    /// Running mean of the entry size, in sixteenths of a byte. 0 before the first insert.
    pub(crate) avg: u64,
    pub(crate) entries: u64,
    /// Statistics of the entries that have a deadline.
    pub(crate) expiring: Expiring,
    /// Total bytes charged for this namespace.
    pub(crate) held: u64,
    /// Bytes of large values and their keys, per queue.
    pub(crate) large_bytes: [u64; 3],
    /// Number of segments in use, per queue.
    pub(crate) seg_count: [u64; 3],
    /// Dead bytes in sealed segments.
    pub(crate) dead: u64,
    /// Number of segments that hold entries with a TTL.
    pub(crate) ttl_segs: u64,
    /// Upper bound on the bytes in the Backup queue that belong to slots since promoted to primary.
    pub(crate) promoted: u64,
    pub(crate) quota: Option<u64>,
    pub(crate) evicts: bool,
    /// Position of the expiry sweep. `sweep_left` counts the segments remaining in its pass.
    pub(crate) tick_at: usize,
    pub(crate) sweep_left: usize,
    /// Position at which the next search for a segment to compact starts.
    pub(crate) worst_at: usize,
    /// Position up to which Backup entries were last offered for eviction: the segment's sequence
    /// number and an offset in it.
    pub(crate) named: (u64, usize),
}

impl Space {
    /// Returns the bytes charged for an empty namespace in one shard.
    pub(crate) fn fixed_charge(geometry: &Geometry) -> u64 {
        Self::fixed_charge_of(geometry.slots_per_shard())
    }

    /// Returns the bytes charged for an empty namespace in a shard with `slots` slots.
    pub(crate) fn fixed_charge_of(slots: usize) -> u64 {
        let directory = slots * size_of::<Table>();
        u64::try_from(directory + size_of::<Self>()).unwrap_or(u64::MAX) + RESERVED_NUMBERS
    }

    /// Creates an empty namespace store. The caller has already paid its fixed charge.
    pub(crate) fn new(ns: NamespaceId, geometry: &Geometry) -> Self {
        let mut tables = Vec::new();
        tables.resize_with(geometry.slots_per_shard(), Table::default);
        Self {
            ns,
            tables: tables.into_boxed_slice(),
            bufs: (0..=RESERVE).map(|_| Box::default()).collect(),
            segs: alloc::vec![Seg::HOLE; 1 + RESERVE],
            holes: (1..=RESERVE).filter_map(|id| u32::try_from(id).ok()).collect(),
            queues: Default::default(),
            open: [[0; CLASSES]; 3],
            ghosts: Ghosts::default(),
            handles: Handles::default(),
            detached: VecDeque::new(),
            avg: 0,
            entries: 0,
            expiring: Expiring::default(),
            held: Self::fixed_charge(geometry),
            large_bytes: [0; 3],
            seg_count: [0; 3],
            dead: 0,
            ttl_segs: 0,
            promoted: 0,
            quota: None,
            evicts: true,
            tick_at: 0,
            sweep_left: 0,
            worst_at: 0,
            named: (0, 0),
        }
    }

    /// Returns the item at `location`.
    #[inline]
    pub(crate) fn item(&self, location: Location) -> Item<'_> {
        Item::new(&self.bufs[location.seg()][location.offset()..])
    }

    /// Returns a prefetch hint for the item at `location`.
    #[inline]
    pub(crate) fn item_hint(&self, location: Location) -> Hint {
        Hint::of(&self.bufs[location.seg()][location.offset()])
    }

    /// Returns the entry that `word` points to.
    #[inline]
    pub(crate) fn entry(&self, word: TableEntry) -> EntryRef<'_> {
        let item = self.item(word.location());
        let held = if item.is_large() { self.handles.get(item.handle()) } else { None };
        EntryRef { item, held, freq: word.freq(), fragment: word.fragment() }
    }

    /// Looks up `key` in table `table_idx` and returns the index and value of its table entry.
    #[inline]
    pub(crate) fn find(
        &self,
        table_idx: usize,
        at: KeyHash,
        key: &[u8],
    ) -> Option<(usize, TableEntry)> {
        self.tables[table_idx].find(at.fragment(), |word| self.has_key(word, key))
    }

    /// Returns whether the item that `word` points to has the given key.
    #[inline]
    pub(crate) fn has_key(&self, word: TableEntry, key: &[u8]) -> bool {
        let item = self.item(word.location());
        if item.is_large() {
            return self.handles.get(item.handle()).is_some_and(|held| &*held.key == key);
        }
        item.key() == key
    }

    /// Returns whether another `bytes` fit in the namespace's quota. Entries of backup slots do not
    /// count.
    pub(crate) fn is_within_quota(&self, common: &Common, bytes: u64) -> bool {
        let Some(quota) = self.quota else { return true };
        let backup = Queue::Backup.idx();
        let backups = self.seg_count[backup] * common.seg_bytes() + self.large_bytes[backup];
        (self.held - backups).saturating_add(bytes) <= quota
    }

    /// Returns whether less than a quarter of the namespace's quota or of the engine's memory is
    /// free.
    pub(crate) fn is_nearly_full(&self, common: &Common) -> bool {
        let fourth = |bytes: u64| bytes / 4;
        let limit = common.budget.limit();
        common.budget.used() > limit - fourth(limit)
            || !self.is_within_quota(common, self.quota.map_or(0, fourth))
    }

    /// Returns the number of segments in use.
    pub(crate) fn used_segments(&self) -> u64 {
        self.seg_count.iter().sum()
    }

    /// Opens a segment on `buf` and returns its id. If `is_new`, allocates a new id, whose metadata
    /// the caller has charged. Otherwise reuses a free id.
    pub(crate) fn add_segment(&mut self, seg: Seg, buf: Box<[u8]>, is_new: bool) -> u32 {
        let (queue, class) = (seg.queue.idx(), usize::from(seg.class));
        self.held += u64::try_from(buf.len()).unwrap_or(u64::MAX);
        self.seg_count[queue] += 1;
        self.ttl_segs += u64::from(seg.class != 0);
        let id = if is_new {
            if self.segs.len() == self.segs.capacity() {
                let more = (self.segs.len() / 8).max(SEGS_GROWTH_MIN);
                self.segs.reserve_exact(more);
                self.bufs.reserve_exact(more);
            }
            self.segs.push(Seg::HOLE);
            self.bufs.push(Box::default());
            self.held += SEG_CHARGE;
            u32::try_from(self.segs.len() - 1).expect("segment ids fit in 20 bits")
        } else {
            self.holes.pop().expect("the caller checked for a free segment id")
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
        seg.state = State::Sealed;
        self.dead += seg.dead();
        self.queues[seg.queue.idx()].push_back(id);
    }

    /// Removes a sealed segment from its queue in preparation for evacuation.
    pub(crate) fn dequeue(&mut self, id: u32) {
        let seg = &mut self.segs[id as usize];
        assert!(seg.state == State::Sealed, "only sealed segments are evacuated");
        seg.state = State::Evacuating;
        self.dead -= seg.dead();
        let queue = &mut self.queues[seg.queue.idx()];
        if let Some(at) = queue.iter().position(|&queued| queued == id) {
            queue.remove(at);
        }
    }

    /// Frees an evacuated segment and returns its buffer to the pool.
    pub(crate) fn free_segment(&mut self, common: &mut Common, id: u32, buf: Box<[u8]>) {
        let seg = mem::replace(&mut self.segs[id as usize], Seg::HOLE);
        self.seg_count[seg.queue.idx()] -= 1;
        self.ttl_segs -= u64::from(seg.class != 0);
        self.held -= u64::try_from(buf.len()).unwrap_or(u64::MAX);
        self.holes.push(id);
        common.pool.push(buf);
    }

    /// Marks the item at `location` as dead and releases any large value. Frees the segment if it
    /// is sealed and has no live items left.
    pub(crate) fn kill(&mut self, common: &mut Common, location: Location) {
        let item = self.item(location);
        let len = item.len();
        if item.is_large() {
            let handle = item.handle();
            self.free_handle(common, handle, location);
        }
        let id = u32::try_from(location.seg()).expect("segment ids fit in 20 bits");
        let seg = &mut self.segs[location.seg()];
        seg.live -= u32::try_from(len).expect("items are shorter than a segment");
        if seg.state == State::Sealed {
            self.dead += u64::try_from(len).unwrap_or(u64::MAX);
            if seg.live == 0 {
                self.dequeue(id);
                let buf = mem::take(&mut self.bufs[location.seg()]);
                self.free_segment(common, id, buf);
            }
        }
    }

    /// Releases a large value, if the item at `location` still owns its handle.
    pub(crate) fn free_handle(&mut self, common: &Common, handle: u32, location: Location) {
        let Some(held) = self.handles.take(handle, location) else { return };
        let key_charge = Held::key_charge(held.key.len());
        let value_charge = held.value.charge();
        let seg = &mut self.segs[location.seg()];
        if seg.class != 0 {
            // The segment's expired share may have grown, so make the next tick recompute it.
            seg.due = 0;
        }
        let queue = seg.queue.idx();
        self.large_bytes[queue] -= key_charge + value_charge;
        self.held -= key_charge + value_charge;
        common.give(key_charge);
        held.value.orphan();
    }

    /// Removes the table entry at `idx` and updates the counters. The caller must still mark the
    /// item as dead.
    pub(crate) fn unlink(&mut self, table_idx: usize, idx: usize, item_len: usize) {
        let table = &mut self.tables[table_idx];
        table.remove(idx);
        table.item_bytes -= u64::try_from(item_len).unwrap_or(u64::MAX);
        self.entries -= 1;
    }

    /// Moves the accounting for the large value of the item at `location` to `queue`.
    pub(crate) fn move_large(&mut self, handle: u32, location: Location, queue: Queue) {
        let Some(held) = self.handles.get(handle) else { return };
        let bytes = held.value.charge() + Held::key_charge(held.key.len());
        let from = self.segs[location.seg()].queue;
        self.large_bytes[from.idx()] -= bytes;
        self.large_bytes[queue.idx()] += bytes;
    }

    /// Returns the namespace's entry count and memory usage.
    pub(crate) fn stats(&self) -> Stats {
        let in_log: u64 = self.tables.iter().map(|table| table.item_bytes).sum();
        Stats {
            entries: self.entries,
            item_bytes: in_log + self.large_bytes.iter().sum::<u64>(),
            table_bytes: self.tables.iter().map(Table::charge).sum(),
            held: self.held,
        }
    }

    /// Asserts the invariants of the namespace's tables, segments and memory accounting.
    pub(crate) fn check_invariants(&self) {
        let mut live = alloc::vec![0u64; self.segs.len()];
        let (mut entries, mut expiring) = (0, Expiring::default());
        for table in &self.tables {
            table.check_invariants();
            for word in table.iter(0) {
                let item = self.item(word.location());
                live[word.location().seg()] += u64::try_from(item.len()).unwrap_or(0);
                entries += 1;
                expiring.change(None, item.hard());
            }
        }
        assert!(entries == self.entries, "the entry count matches the tables");
        assert!(
            self.expiring.is_estimated || expiring == self.expiring,
            "the TTL statistics match the entries"
        );
        let mut held = Self::fixed_charge_of(self.tables.len());
        for (seg, &live) in self.segs.iter().zip(&live) {
            assert!(live <= u64::from(seg.live), "every indexed item counts as live");
            let is_exact = self.detached.is_empty();
            assert!(!is_exact || live == u64::from(seg.live), "live bytes match the indexed items");
            assert!(seg.state != State::Evacuating, "no evacuation is in progress between calls");
        }
        let sealed = self.segs.iter().filter(|seg| seg.state == State::Sealed).count();
        assert!(
            sealed == self.queues.iter().map(|queue| queue.len()).sum(),
            "every sealed segment is in a queue"
        );
        let count = |len: usize| u64::try_from(len).unwrap_or(u64::MAX);
        held += self.bufs.iter().map(|buf| count(buf.len())).sum::<u64>();
        held += count(self.segs.len() - 1 - RESERVE) * SEG_CHARGE;
        held += self.tables.iter().map(Table::charge).sum::<u64>();
        held += self.detached.iter().map(|detached| detached.table.charge()).sum::<u64>();
        held += count(self.ghosts.block_count()) * Ghosts::BLOCK_CHARGE;
        held += count(self.handles.block_count()) * Handles::BLOCK_CHARGE;
        held += self.large_bytes.iter().sum::<u64>();
        assert!(held == self.held, "charged bytes {} match actual usage {held}", self.held);
    }
}
