//! Eviction by segment evacuation: each entry of a segment is copied forward or dropped, and the
//! segment is then freed.
//!
//! The policy is S3-FIFO (Yang et al., SOSP 2023) with four changes:
//!
//! - Small entries receive credits, starting with their first write.
//! - An entry that looks like a job survives Small unread, because its first read may come late.
//! - Small's share of the memory adapts to the workload ([`crate::adapt`]).
//! - Main is kept populated. While it is well below its share, it adopts the oldest segments of
//!   Small unchanged. Plain S3-FIFO admits an entry to Main only if it is reused while still
//!   cached, so it retains nothing of a loop that is larger than memory. A populated Main retains
//!   its part of the loop, because nothing displaces it.
//!
//! A namespace that ranks by [recency](Ranking::Recency) has a large Small instead, and no
//! credits or ghosts. An entry survives if it has been used since it was last written or copied.
//!
//! An evacuation that runs out of memory for copies stops. The remaining items stay in place.

use core::mem;

use ringhold_types::entry::{Deadlines, Lifetime};
use ringhold_types::prefetch::prefetch;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use crate::budget::BudgetClass;
use crate::compression::KIND_COMPRESSED;
use crate::entry::{Change, KIND_BYTES, Log, Ranking, Role};
use crate::hash::KeyHash;
use crate::item::{self, Item};
use crate::namespace::{NamespaceStore, SEG_CHARGE, SEGS_MAX, SPARE_BUFFERS, ShardContext};
use crate::segment::{Queue, Segment, SegmentKind, SegmentState, ttl_class};
use crate::shard::capture::Intent;
use crate::table::{Location, TableEntry};

/// Bytes added to an entry's size to account for its table entry and ghost.
pub(crate) const ENTRY_OVERHEAD: u64 = 12;

/// Number of items whose table entries are prefetched together during an evacuation.
const EVACUATION_BATCH: usize = 16;
/// A namespace is compacted when its dead bytes exceed its segment bytes divided by this.
pub(crate) const DEAD_DIVISOR: u64 = 8;
/// Minimum expired share of a segment, in 256ths, at which copying its remaining entries is
/// worthwhile when memory is needed.
const EXPIRED_SHARE_MIN: u64 = 256 / 4;
/// Number of segments examined per search for a segment to compact. This covers all of a small
/// shard and samples a large one.
const SEGS_SAMPLED: usize = 256;

/// Main adopts segments from Small while it is below its share by both queues' bytes divided by
/// this. Closer to its share, Main admits only entries that the policy selects.
pub(crate) const ADOPTION_GAP_DIVISOR: u64 = 10;
/// Number of cached entries per ghost. With one ghost per entry, scanned keys that return late
/// displace more valuable entries (docs/design/engine.md).
pub(crate) const ENTRIES_PER_GHOST: u64 = 2;
/// Maximum number of segments that Main adopts before one evacuation. Equal to the number of
/// evacuations per call.
const ADOPTED_MAX: usize = 4;
/// A new entry receives the credit of a reused entry this many times its size, because it has had
/// no hits yet.
const NEW_SIZE_FACTOR: u64 = 4;
/// Small's share with [`Ranking::Recency`]. An entry stays until that much is newer.
const RECENCY_SMALL_PERCENT: u64 = 70;

/// Determines which entries survive an evacuation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EvacuationMode {
    /// Applies the eviction policy, based on frequency and credit.
    Policy,
    /// Keeps the entries that have been used since the last pass, however often.
    Recency,
    /// Drops every entry that may be evicted.
    Force,
    /// Keeps every unexpired entry.
    Compact,
}

/// The action taken for one entry during an evacuation.
enum Verdict {
    Expire,
    Evict,
    Copy(Survivor),
}

/// The queue, frequency and credit with which an entry survives an evacuation.
#[derive(Clone, Copy)]
struct Survivor {
    queue: Queue,
    freq: u8,
    credit: u8,
}

/// An item of a segment that is being evacuated.
#[derive(Clone, Copy)]
struct BatchItem {
    location: Location,
    key_hash: KeyHash,
}

/// A table entry and its position in a namespace's tables.
#[derive(Clone, Copy)]
pub(crate) struct LocatedEntry {
    pub(crate) key_hash: KeyHash,
    /// Index of the slot's table.
    pub(crate) table_idx: usize,
    /// Position within that table.
    pub(crate) idx: usize,
    pub(crate) table_entry: TableEntry,
}

/// Computes `min(7, floor(avg / size - 0.2))`, where `avg` is in sixteenths of a byte.
pub(crate) fn credit(avg: u64, size: u64) -> u8 {
    let tenths = (avg * 10 / (size.max(1) * 16)).saturating_sub(2);
    u8::try_from((tenths / 10).min(7)).unwrap_or(7)
}

/// Returns the credit of an entry that has no history of reuse.
pub(crate) fn credit_new(avg: u64, size: u64) -> u8 {
    credit(avg, size.saturating_mul(NEW_SIZE_FACTOR))
}

/// Returns whether an entry was used often enough for its size to survive an evacuation.
pub(crate) fn is_worth_keeping(freq: u8, avg: u64, size: u64) -> bool {
    freq == 3 || (freq > 0 && (1 + u64::from(freq)) * avg >= size * 16)
}

impl NamespaceStore {
    /// Returns an entry's size for the eviction policy, including any large value and overhead.
    fn size(&self, item: Item<'_>) -> u64 {
        let large_entry = if item.is_large() { self.handles.get(item.handle()) } else { None };
        let len = item::weight(item.len(), large_entry.map(|large_entry| &large_entry.value));
        len.saturating_add(ENTRY_OVERHEAD)
    }

    /// Updates the running mean entry size with a newly inserted entry.
    pub(crate) fn record_size(&mut self, len: u64) {
        let size = len.saturating_add(ENTRY_OVERHEAD);
        let sixteenths = size.saturating_mul(16);
        self.size_mean = if self.size_mean == 0 {
            sixteenths
        } else {
            self.size_mean - self.size_mean / 512 + sixteenths / 512
        };
    }

    /// Tries to free one segment, or as many bytes of large values, and returns whether it
    /// succeeded. `mode` applies to live entries and is `Policy` or `Force`.
    pub(crate) fn evict_segment(
        &mut self,
        context: &mut ShardContext,
        log: &mut dyn Log,
        now: UnixTime,
        mode: EvacuationMode,
    ) -> bool {
        // Compaction needs the spare buffers for its copies, and the call must not have reached its
        // copy limit.
        let may_compact = mode == EvacuationMode::Policy
            || (context.pool.len() >= SPARE_BUFFERS && context.may_apply_policy());
        if may_compact
            && (mode == EvacuationMode::Policy || !self.can_evict())
            && let Some(id) = self.pick_segment_to_compact(context, log, now)
        {
            return self.evacuate(context, log, now, id, EvacuationMode::Compact);
        }
        if !self.can_evict() {
            return false;
        }
        let (mode, small_target) = match self.ranking {
            Ranking::Adaptive => {
                self.small_share.update(self.entries);
                self.fill_main();
                (mode, self.small_share.of(self.evictable_bytes().iter().sum()))
            }
            Ranking::Recency => {
                let is_policy = mode == EvacuationMode::Policy;
                if is_policy && let Some((_, id)) = self.idle_segment(context, 0) {
                    return self.evacuate(context, log, now, id, EvacuationMode::Recency);
                }
                let bytes: u64 = self.evictable_bytes().iter().sum();
                let mode = if is_policy { EvacuationMode::Recency } else { mode };
                (mode, bytes / 100 * RECENCY_SMALL_PERCENT)
            }
        };
        let [small, main] = self.evictable_bytes();
        // Forced eviction drops new entries rather than reused ones, as long as Small is within a
        // twentieth of the memory of its target.
        let slack = if mode == EvacuationMode::Force { (small + main) / 20 } else { 0 };
        let is_main_full = small + slack < small_target;
        let small_share = ((small + main) / 10).max(context.seg_bytes());
        let order = if self.promoted_bytes() > small_share {
            [Queue::Backup, Queue::Small, Queue::Main]
        } else if small == 0 || is_main_full {
            [Queue::Main, Queue::Small, Queue::Backup]
        } else {
            [Queue::Small, Queue::Main, Queue::Backup]
        };
        for queue in order {
            if queue == Queue::Backup && (self.promoted == 0 || !self.may_hold_promoted()) {
                self.promoted = 0;
                continue;
            }
            if let Some(id) = self.oldest(queue) {
                return self.evacuate(context, log, now, id, mode);
            }
        }
        false
    }

    /// Returns the bytes of Small and Main that eviction applies to, counting whole segments and
    /// large values. A large slot that only sits in Main is left out.
    fn evictable_bytes(&self) -> [u64; 2] {
        let mut spared = self.spared_bytes_by_queue();
        spared[Queue::Main.idx()] += self.skew.settled_bytes;
        [Queue::Small, Queue::Main].map(|queue| {
            let usage = self.usage.evictable_in(queue, self.eviction);
            usage.bytes().saturating_sub(spared[queue.idx()])
        })
    }

    /// Returns the oldest sealed segment of `queue` that eviction applies to, and brings it to the
    /// front. The order of the segments that it passes does not matter, because they are not
    /// evicted.
    pub(crate) fn front(&mut self, queue: Queue) -> Option<u32> {
        let ids = &mut self.queues[queue.idx()];
        let is_evictable = |id: &u32| self.eviction.applies_to(self.segs[*id as usize].lifetime());
        if !is_evictable(ids.front()?) {
            let open = &self.open[queue.idx()][self.eviction.first_class()..];
            let open_count = open.iter().filter(|id| **id != 0).count();
            if self.usage.evictable_in(queue, self.eviction).segs == open_count as u64 {
                return None;
            }
            let skipped = ids.iter().position(is_evictable)?;
            ids.rotate_left(skipped);
        }
        ids.front().copied()
    }

    /// Moves the oldest segments of Small to Main while Main is below its minimum share, or while
    /// they are due and start with a job. No item is copied.
    fn fill_main(&mut self) {
        for _ in 0..ADOPTED_MAX {
            let [small, main] = self.evictable_bytes();
            let Some(excess) = small.checked_sub(self.small_share.of(small + main)) else { return };
            let Some(id) = self.oldest(Queue::Small) else { return };
            // A run of jobs would use up the evacuations of a call, and the last would drop some.
            let has_jobs = || {
                self.segs[id as usize].len > 0 && self.is_like_job(self.item(Location::new(id, 0)))
            };
            if excess <= (small + main) / ADOPTION_GAP_DIVISOR && !has_jobs() {
                return;
            }
            self.adopt(id);
        }
    }

    /// Returns whether an entry is persistent, and a collection or unlike most of its neighbors.
    fn is_like_job(&self, item: Item<'_>) -> bool {
        item.lifetime() == Lifetime::Persistent
            && (!matches!(item.kind(), KIND_BYTES | KIND_COMPRESSED)
                || 2 * self.expiring.count
                    > self.entries.saturating_sub(self.skew.persistent_count))
    }

    /// Moves a sealed segment from Small to the end of Main.
    fn adopt(&mut self, id: u32) {
        self.dequeue(id);
        let from = self.segs[id as usize].kind();
        let to = SegmentKind { queue: Queue::Main, ..from };
        let len = self.segs[id as usize].len as usize;
        let mut offset = 0;
        while self.usage.of(from).large_bytes > 0 && offset < len {
            let location = Location::new(id, offset);
            let item = self.item(location);
            offset += item.len();
            let handle = item.is_large().then(|| item.handle());
            let large_entry = handle.and_then(|handle| self.handles.get(handle).zip(Some(handle)));
            if let Some((_, handle)) =
                large_entry.filter(|(large_entry, _)| large_entry.location == location)
            {
                self.move_large(handle, location, to);
            }
        }
        self.segs[id as usize].queue = Queue::Main;
        let buf_bytes = self.bufs[id as usize].len() as u64;
        self.usage.of(from).segs -= 1;
        self.usage.of(from).buf_bytes -= buf_bytes;
        self.usage.of(to).segs += 1;
        self.usage.of(to).buf_bytes += buf_bytes;
        self.enqueue(id);
    }

    /// Finds a segment to compact before any live entry is evicted.
    ///
    /// Examines the next [`SEGS_SAMPLED`] segments and prefers the one with the largest expired
    /// share. Failing that, if the namespace has much dead space, picks the one with the fewest
    /// live bytes.
    pub(crate) fn pick_segment_to_compact(
        &mut self,
        context: &ShardContext,
        log: &dyn Log,
        now: UnixTime,
    ) -> Option<u32> {
        let is_fragmented = self.is_dead_above(DEAD_DIVISOR);
        if self.usage.with_ttl().segs == 0 && !is_fragmented {
            return None;
        }
        let (mut expired, mut least) = (None, None);
        let (mut share_max, mut live_min) = (EXPIRED_SHARE_MIN, u32::MAX);
        for idx in self.next_sample() {
            let seg = &self.segs[idx];
            if seg.state != SegmentState::Sealed {
                continue;
            }
            let share = if seg.queue == Queue::Backup { 0 } else { seg.expired_share(now) };
            if share >= share_max {
                (expired, share_max) = (Some(idx), share);
            }
            if seg.live < live_min {
                (least, live_min) = (Some(idx), seg.live);
            }
        }
        let least = least.filter(|&idx| is_fragmented && live_min <= self.segs[idx].len / 4 * 3);
        let expired = expired.filter(|&idx| self.may_sweep(context, log, idx));
        expired.or(least).and_then(|idx| u32::try_from(idx).ok())
    }

    /// Returns the ids of the next [`SEGS_SAMPLED`] segments.
    pub(crate) fn next_sample(&mut self) -> impl Iterator<Item = usize> + use<> {
        let (first, count) = (self.compact_cursor, self.segs.len());
        let end = first + SEGS_SAMPLED.min(count);
        self.compact_cursor = end % count;
        (first..end).map(move |idx| idx % count)
    }

    /// Returns the oldest segment of `queue` that eviction applies to, sealing it first if it is
    /// still open.
    fn oldest(&mut self, queue: Queue) -> Option<u32> {
        let front = self.front(queue);
        let first_class = self.eviction.first_class();
        let born = |id: u32| self.segs[id as usize].creation_seq;
        let open = self.open[queue.idx()][first_class..].iter().copied().filter(|&id| id != 0);
        let open = open.min_by_key(|&id| born(id));
        match (front, open) {
            (Some(front), Some(open)) if born(front) <= born(open) => Some(front),
            (Some(front), None) => Some(front),
            (_, Some(open)) => {
                let class = self.segs[open as usize].class;
                self.seal(queue, class);
                // A segment of large values is evacuated in steps, and stays the oldest meanwhile.
                let ids = &mut self.queues[queue.idx()];
                ids.rotate_right(usize::from(ids.back() == Some(&open)));
                Some(open)
            }
            (None, None) => None,
        }
    }

    /// Empties and frees a segment. Returns false if it ran out of memory for copies.
    ///
    /// The large values of one segment can fill a whole shard. An eviction therefore pauses once it
    /// has freed a segment's worth of them, and the next one resumes there.
    pub(crate) fn evacuate(
        &mut self,
        context: &mut ShardContext,
        log: &mut dyn Log,
        now: UnixTime,
        id: u32,
        mode: EvacuationMode,
    ) -> bool {
        context.work.evacuations += 1;
        // The items of a slot that a transaction has cleared look dead, but a rollback needs them.
        if context.journal.cleared_bytes.contains_key(&self.ns) {
            return false;
        }
        let Segment { len, queue, class, state, creation_seq, .. } = self.segs[id as usize];
        if state == SegmentState::Open {
            self.seal(queue, class);
        }
        self.dequeue(id);
        let (len, (paused_seq, paused_at)) = (len as usize, self.evict_cursors[queue.idx()]);
        let mut offset = if paused_seq == creation_seq { paused_at } else { 0 };
        let large_bytes = self.usage.total().large_bytes;
        let pause_at = large_bytes.checked_sub(context.seg_bytes());
        let pause_at = pause_at.filter(|_| mode != EvacuationMode::Compact);
        while offset < len {
            let mut batch = [None; EVACUATION_BATCH];
            for batch_item in &mut batch {
                if offset < len {
                    let location = Location::new(id, offset);
                    offset += self.item(location).len();
                    *batch_item = self
                        .key_hash_of(context, location)
                        .map(|key_hash| BatchItem { location, key_hash });
                }
            }
            for BatchItem { key_hash, .. } in batch.iter().flatten() {
                prefetch(&self.tables[context.table_idx(key_hash.slot)]);
            }
            for BatchItem { key_hash, .. } in batch.iter().flatten() {
                let run = self.tables[context.table_idx(key_hash.slot)].run(key_hash.fragment());
                run.hint().into_iter().for_each(|run_start| run_start.fetch(0));
            }
            for &batch_item in batch.iter().flatten() {
                if pause_at.is_some_and(|bytes| self.usage.total().large_bytes <= bytes)
                    && self.segs[id as usize].live > 0
                    && self.restore_spares(context)
                {
                    self.evict_cursors[queue.idx()] = (creation_seq, batch_item.location.offset());
                    self.enqueue(id);
                    self.queues[queue.idx()].rotate_right(1);
                    return true;
                }
                if !self.evacuate_item(context, log, now, batch_item, mode) {
                    self.enqueue(id);
                    return false;
                }
            }
        }
        let buf = mem::take(&mut self.bufs[id as usize]);
        context.uncount_if_short(buf.len());
        self.free_segment(context, id, buf);
        true
    }

    /// Replaces the spare buffers and segment ids that an evacuation has taken for its copies.
    /// Returns false if there is not enough memory.
    fn restore_spares(&mut self, context: &mut ShardContext) -> bool {
        while context.pool.len() < SPARE_BUFFERS {
            let Some(buf) = context.take_buffer(usize::MAX, BudgetClass::Backup) else {
                return false;
            };
            context.pool.push(buf);
        }
        while self.free_ids.len() < SPARE_BUFFERS {
            if self.segs.len() >= SEGS_MAX || !context.charge(SEG_CHARGE, BudgetClass::Backup) {
                return false;
            }
            let id = self.new_segment_id();
            self.free_ids.push(id);
        }
        true
    }

    /// Returns the key hash of the item at `location`, or `None` if the item is known to be dead.
    pub(crate) fn key_hash_of(
        &self,
        context: &ShardContext,
        location: Location,
    ) -> Option<KeyHash> {
        let item = self.item(location);
        let key = if item.is_large() {
            &self.handles.get(item.handle()).filter(|held| held.location == location)?.key
        } else {
            item.key()
        };
        let home = KeyHash { slot: Slot::home_of(self.ns), hash: context.seed.hash(key) };
        let is_at_home = self.is_at_home(context, home, location);
        Some(if is_at_home { home } else { KeyHash { slot: Slot::of_key(key), ..home } })
    }

    /// Returns whether the item at `location`, if it is live, is in the namespace's home slot.
    ///
    /// The tables decide this and not the namespace's layout, which a backup may learn late.
    fn is_at_home(&self, context: &ShardContext, home: KeyHash, location: Location) -> bool {
        if home.slot.index() & (context.geometry.shards - 1) != context.idx {
            return false;
        }
        let table = &self.tables[context.table_idx(home.slot)];
        u64::try_from(table.len()) == Ok(self.entries)
            || table.find(home.fragment(), |entry| entry.location() == location).is_some()
    }

    /// Copies or removes one item. Returns false if there is no memory for the copy.
    fn evacuate_item(
        &mut self,
        context: &mut ShardContext,
        log: &mut dyn Log,
        now: UnixTime,
        batch_item: BatchItem,
        mode: EvacuationMode,
    ) -> bool {
        let BatchItem { location, key_hash } = batch_item;
        let table_idx = context.table_idx(key_hash.slot);
        let found = self.tables[table_idx]
            .find(key_hash.fragment(), |table_entry| table_entry.location() == location);
        let Some((idx, table_entry)) = found else {
            let item = self.item(location);
            if item.is_large() {
                let handle = item.handle();
                self.free_handle(context, handle, location);
            }
            return true;
        };
        let queue = self.segs[location.seg()].queue;
        if queue == Queue::Backup && context.role(key_hash.slot) == Role::Primary {
            self.promoted = self.promoted.saturating_sub(self.item(location).len() as u64);
        }
        let item = self.item(location);
        let is_removable = match item.is_expired(now) {
            true => log.may_remove(key_hash.slot) || log.may_evict(key_hash),
            false => {
                mode != EvacuationMode::Compact
                    && self.eviction.applies_to(item.lifetime())
                    && log.may_evict(key_hash)
            }
        };
        let is_removable =
            is_removable && !log.is_held(self.ns, key_hash.slot, self.entry(table_entry).key());
        let located = LocatedEntry { key_hash, table_idx, idx, table_entry };
        if item.is_large()
            && is_removable
            && !item.is_expired(now)
            && self.spare(context, table_entry, now)
        {
            let survivor = Survivor { queue: Queue::Main, freq: 0, credit: 0 };
            // One that stayed in place would keep eviction from the entries behind it.
            if self.copy_item(context, now, located, survivor) {
                return true;
            }
        }
        let is_removable = is_removable && !context.pins.contains(key_hash.hash);
        match self.verdict(table_entry, queue, context.role(key_hash.slot), now, mode, is_removable)
        {
            Verdict::Copy(survivor) => self.copy_item(context, now, located, survivor),
            Verdict::Expire => {
                context.work.expired += 1;
                self.remove_entry(context, log, located, |key| Change::Expire { key });
                self.shrink_table(context, table_idx, key_hash.fragment());
                true
            }
            Verdict::Evict => {
                context.work.evicted += 1;
                context.evicted_bytes += self.size(self.item(location));
                context.budget.note_eviction();
                self.remove_entry(context, log, located, |key| Change::Evict { key });
                self.shrink_table(context, table_idx, key_hash.fragment());
                if self.ranking == Ranking::Adaptive {
                    self.add_ghosts(context, queue, key_hash.hash);
                }
                true
            }
        }
    }

    #[expect(clippy::too_many_arguments, reason = "internal helper that takes its caller's locals")]
    fn verdict(
        &self,
        table_entry: TableEntry,
        queue: Queue,
        role: Role,
        now: UnixTime,
        mode: EvacuationMode,
        is_removable: bool,
    ) -> Verdict {
        let item = self.item(table_entry.location());
        let (freq, left) = (table_entry.freq(), item.credit());
        if role == Role::Backup {
            return Verdict::Copy(Survivor { queue: Queue::Backup, freq, credit: left });
        }
        if item.is_expired(now) && is_removable {
            return Verdict::Expire;
        }
        let home = if queue == Queue::Backup { Queue::Main } else { queue };
        if mode == EvacuationMode::Compact {
            return Verdict::Copy(Survivor { queue: home, freq, credit: left });
        }
        if !is_removable {
            return Verdict::Copy(Survivor { queue: Queue::Main, freq, credit: left });
        }
        if mode == EvacuationMode::Force {
            return Verdict::Evict;
        }
        let is_new_job = || queue != Queue::Main && self.is_like_job(item);
        if mode == EvacuationMode::Recency {
            return match freq > 0 || is_new_job() {
                true => Verdict::Copy(Survivor { queue: Queue::Main, freq: 0, credit: 0 }),
                false => Verdict::Evict,
            };
        }
        let size = self.size(item);
        let is_kept = is_worth_keeping(freq, self.size_mean, size);
        // Main passes quickly over a large slot, which frees nothing while it is in use.
        let freq_after = if queue == Queue::Main || self.skew.settled_bytes > 0 {
            freq.saturating_sub(1)
        } else {
            0
        };
        if is_kept {
            let credit = credit(self.size_mean, size);
            return Verdict::Copy(Survivor { queue: Queue::Main, freq: freq_after, credit });
        }
        match left.checked_sub(1) {
            Some(credit) => {
                Verdict::Copy(Survivor { queue: Queue::Main, freq: freq_after, credit })
            }
            None if is_new_job() => {
                Verdict::Copy(Survivor { queue: Queue::Main, freq: 0, credit: 0 })
            }
            None => Verdict::Evict,
        }
    }

    /// Copies an entry's item into the open segment of the survivor's queue and updates the table
    /// entry.
    fn copy_item(
        &mut self,
        context: &mut ShardContext,
        now: UnixTime,
        located: LocatedEntry,
        survivor: Survivor,
    ) -> bool {
        let LocatedEntry { key_hash, table_idx, idx, table_entry } = located;
        let Survivor { queue, freq, credit } = survivor;
        let source = table_entry.location();
        let item = self.item(source);
        let len = item.len();
        let seg = &self.segs[source.seg()];
        // An entry that has become protected leaves the segments that eviction visits.
        let is_misplaced =
            self.eviction.applies_to(seg.lifetime()) && !self.eviction.applies_to(item.lifetime());
        let class = if is_misplaced { ttl_class(item.deadlines(), now, false) } else { seg.class };
        if !self.ensure_open_segment(context, SegmentKind { queue, class }, len, now, 0) {
            return false;
        }
        let id = self.open[queue.idx()][usize::from(class)] as usize;
        let offset = self.segs[id].len as usize;
        self.segs[id].written_at = context.turnover_bytes;
        let mut target = mem::take(&mut self.bufs[id]);
        target[offset..offset + len]
            .copy_from_slice(&self.bufs[source.seg()][source.offset()..source.offset() + len]);
        item::set_credit(&mut target[offset..], credit);
        self.bufs[id] = target;
        let location = self.allocate_item(queue, class, len);
        let item = self.item(location);
        if item.is_large() {
            let handle = item.handle();
            self.move_large(handle, source, SegmentKind { queue, class });
            self.handles.relocate(handle, location);
        }
        // Allocating space for the copy does not modify any table, so `idx` is still valid.
        self.tables[table_idx].set(idx, TableEntry::new(key_hash.fragment(), freq, location));
        self.segs[source.seg()].live -= u32::try_from(len).expect("item length fits in u32");
        context.work.items_moved += 1;
        context.work.bytes_moved += item::weight(len, None);
        true
    }

    /// Removes an entry, reports the change to the log and marks its item as dead.
    pub(crate) fn remove_entry(
        &mut self,
        context: &mut ShardContext,
        log: &mut dyn Log,
        located: LocatedEntry,
        change: impl FnOnce(&[u8]) -> Change<'_>,
    ) {
        let LocatedEntry { key_hash, table_idx, idx, table_entry } = located;
        let entry = self.entry(table_entry);
        let (len, deadlines) = (entry.item.len(), entry.deadlines());
        if !context.captures.is_empty() {
            context.captures.preserve(self.ns, key_hash.slot, entry, Intent::Replace);
        }
        log.append(self.ns, key_hash.slot, change(entry.key()));
        self.record_deadlines(context, table_idx, deadlines, Deadlines::NEVER);
        self.unlink(context, table_idx, idx, len);
        self.mark_dead(context, table_entry.location());
    }

    /// Remembers a key that was evicted from `queue`.
    fn add_ghosts(&mut self, context: &ShardContext, queue: Queue, hash: u64) {
        let own = (&mut self.ghosts, self.entries / ENTRIES_PER_GHOST);
        let own = (queue == Queue::Small).then_some(own);
        let sampled = self.small_share.record_eviction(queue, hash, self.entries);
        for (ghosts, count) in own.into_iter().chain(sampled) {
            let before = ghosts.charge();
            ghosts.insert(context, hash, count);
            self.charged_bytes = self.charged_bytes + ghosts.charge() - before;
        }
    }

    /// Allocates the next `len` bytes of an open segment to an item and returns its location.
    #[inline]
    pub(crate) fn allocate_item(&mut self, queue: Queue, class: u8, len: usize) -> Location {
        let id = self.open[queue.idx()][usize::from(class)];
        let seg = &mut self.segs[id as usize];
        assert!(seg.state == SegmentState::Open, "items are appended only to open segments");
        let location = Location::new(id, seg.len as usize);
        let bytes = u32::try_from(len).expect("items are shorter than a segment");
        seg.len += bytes;
        seg.live += bytes;
        if seg.has_ttl() {
            let buf = &self.bufs[id as usize];
            let hard = Item::new(&buf[location.offset()..]).hard();
            seg.record_deadline(hard, len);
        }
        location
    }
}
