//! Background reclamation of expired segments, dead space, cleared tables and dropped namespaces.

use ringhold_types::prefetch::prefetch;
use ringhold_types::time::UnixTime;

use crate::entry::Log;
use crate::evict::{DEAD_DIVISOR, EvacuationMode};
use crate::hash::KeyHash;
use crate::item::{self, Item};
use crate::namespace::{NamespaceStore, ShardContext, WorkCounters};
use crate::segment::{Queue, SegmentState};
use crate::table::{Location, TableEntry};

/// If all entries of a segment expire within this many milliseconds, the sweep waits for them so
/// that it has nothing to copy.
const SWEEP_WAIT_MS: u64 = 1000;
/// Precision of the computed time at which a third of a segment has expired, in milliseconds. Equal
/// to the tick interval.
const DUE_STEP_MS: u64 = 100;
/// Number of buckets per pass of the search for that time. A range of one month takes five passes.
const DUE_STEPS: usize = 64;
/// Bytes of segments whose deadlines one tick may scan before it yields to clients. A tick can
/// exceed this by one segment.
const SCANNED_BYTES_MAX: usize = 256 * 1024;

/// Number of segments whose metadata one tick examines before it yields to clients.
const SEGS_SWEPT: usize = 256;
/// The pause in milliseconds after a pass that takes several ticks. A worker ticks all its shards
/// while any has an unfinished pass, so passes that end in different rounds would never all end.
const SWEEP_PAUSE_MS: u64 = DUE_STEP_MS / 2;

/// Replaces [`DEAD_DIVISOR`] for a namespace without eviction while memory is short.
const SHORT_DEAD_DIVISOR: u64 = 64;

/// Prefetch distance, in items, when walking a cleared table.
const PREFETCH_DISTANCE: usize = 16;

/// The work limit of one tick, shared by all namespaces of the shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TickBudget {
    before: WorkCounters,
    items_max: u64,
    evacuations_max: u64,
}

impl TickBudget {
    /// Creates a limit of about `items_max` entries and at most `evacuations_max` segments.
    pub(crate) fn new(context: &ShardContext, items_max: u64, evacuations_max: u64) -> Self {
        Self { before: context.work, items_max, evacuations_max }
    }

    /// Returns the number of entries that this tick has expired or moved.
    pub(crate) fn items(self, context: &ShardContext) -> u64 {
        let (now, before) = (context.work, self.before);
        now.expired - before.expired + now.items_moved - before.items_moved
    }

    /// Returns whether this tick has reached its work limit.
    pub(crate) fn is_exhausted(self, context: &ShardContext) -> bool {
        self.items(context) >= self.items_max
            || context.work.evacuations - self.before.evacuations >= self.evacuations_max
    }
}

impl NamespaceStore {
    /// Reclaims expired segments, resuming where the previous sweep stopped.
    ///
    /// `work` bounds the sweep, and `scanned_bytes` accumulates the bytes of segments whose
    /// deadlines this tick has scanned. Returns true if the pass over the segments is unfinished.
    pub(crate) fn sweep(
        &mut self,
        context: &mut ShardContext,
        log: &mut dyn Log,
        now: UnixTime,
        work: TickBudget,
        scanned_bytes: &mut usize,
    ) -> bool {
        if self.sweep_left == 0 {
            if self.segs.len() > SEGS_SWEPT && now.0.abs_diff(self.swept_at.0) < SWEEP_PAUSE_MS {
                return false;
            }
            self.sweep_left = self.segs.len();
        }
        self.swept_at = now;
        for _ in 0..SEGS_SWEPT {
            if self.usage.with_ttl().segs == 0 || self.sweep_left == 0 {
                self.sweep_left = 0;
                return false;
            }
            let idx = (self.sweep_cursor + 1) % self.segs.len();
            // The next tick resumes at this segment.
            if work.is_exhausted(context) || *scanned_bytes >= SCANNED_BYTES_MAX {
                return true;
            }
            let should_sweep = self.may_be_worth_sweeping(idx, now)
                && self.may_sweep(context, log, idx)
                && self.is_worth_sweeping(idx, now, scanned_bytes);
            let seg = &self.segs[idx];
            if should_sweep && !seg.is_expired(now) && !context.may_copy(u64::from(seg.live)) {
                return true;
            }
            self.sweep_left -= 1;
            self.sweep_cursor = idx;
            if !should_sweep {
                continue;
            }
            if seg.state == SegmentState::Open {
                let (queue, class) = (seg.queue, seg.class);
                self.seal(queue, class);
            }
            if self.segs[idx].state == SegmentState::Sealed {
                let id = u32::try_from(idx).expect("segment ids fit in 20 bits");
                self.evacuate(context, log, now, id, EvacuationMode::Compact);
            }
        }
        self.sweep_left > 0
    }

    /// Returns whether more than a third of segment `idx` may have expired, judging by its metadata
    /// alone.
    fn may_be_worth_sweeping(&self, idx: usize, now: UnixTime) -> bool {
        let seg = &self.segs[idx];
        // If every entry expires soon, waiting avoids all copying, except for entries without a
        // deadline.
        let is_soon = seg.max_deadline > now.0 && seg.max_deadline - now.0 <= SWEEP_WAIT_MS;
        self.may_have_primaries(idx) && (seg.is_expired(now) || seg.due <= now.0 && !is_soon)
    }

    /// Returns whether segment `idx` may have entries of primary slots, which alone expire. The
    /// survivors of a sweep go to a newer segment and are not swept again.
    pub(crate) fn may_have_primaries(&self, idx: usize) -> bool {
        let seg = &self.segs[idx];
        seg.queue != Queue::Backup || seg.creation_seq <= self.promoted_seq
    }

    /// Scans the items of segment `idx` and returns whether more than a third has expired. Adds the
    /// scanned bytes to `scanned_bytes`.
    fn is_worth_sweeping(&mut self, idx: usize, now: UnixTime, scanned_bytes: &mut usize) -> bool {
        let seg = &self.segs[idx];
        if seg.is_expired(now) {
            return true;
        }
        *scanned_bytes += seg.len as usize;
        let due = self.due(idx, now);
        self.segs[idx].due = due;
        due <= now.0
    }

    /// Returns the time at which more than a third of segment `idx` will have expired, or
    /// `u64::MAX` if that never happens.
    ///
    /// The share is measured both in log bytes and including large values, and the earlier time
    /// applies. The result can be up to [`DUE_STEP_MS`] early.
    fn due(&self, idx: usize, now: UnixTime) -> u64 {
        let due = self.due_by(idx, now, |_, item| item::weight(item.len(), None));
        if self.usage.with_ttl().large_bytes == 0 {
            return due;
        }
        due.min(self.due_by(idx, now, |location, item| {
            let large_entry = if item.is_large() { self.handles.get(item.handle()) } else { None };
            // A dead item's handle may have been reused by another item.
            let large_entry = large_entry.filter(|large_entry| large_entry.location == location);
            item::weight(item.len(), large_entry.map(|large_entry| &large_entry.value))
        }))
    }

    /// Computes that time for one measure of item size, given by `weigh`.
    ///
    /// Builds a histogram of the deadlines and repeatedly subdivides the bucket in which the total
    /// crosses a third. This needs no sorting or allocation.
    fn due_by(&self, idx: usize, now: UnixTime, weigh: impl Fn(Location, Item<'_>) -> u64) -> u64 {
        let row = |(location, item): (Location, Item<'_>)| {
            (item.hard().map(|hard| hard.0), weigh(location, item))
        };
        let rows = || self.items(idx).map(row);
        let third = rows().map(|(_, bytes)| bytes).sum::<u64>() / 3;
        let until = |end: u64| {
            let dead = rows().filter(|(hard, _)| hard.is_some_and(|hard| hard <= end));
            dead.map(|(_, bytes)| bytes).sum::<u64>()
        };
        // Invariant: at most a third has expired at `low`, and more than a third at `high`.
        let (mut low, mut high) = (now.0, self.segs[idx].max_deadline);
        let mut below = until(low);
        if below > third {
            return now.0;
        }
        if until(high) <= third {
            return u64::MAX;
        }
        while high - low > DUE_STEP_MS {
            let step = (high - low).div_ceil(DUE_STEPS as u64);
            let mut counts = [0; DUE_STEPS];
            for (hard, bytes) in rows() {
                if let Some(hard) = hard.filter(|hard| (low + 1..=high).contains(hard)) {
                    counts[usize::try_from((hard - low - 1) / step).unwrap_or(0)] += bytes;
                }
            }
            for count in counts {
                if below + count > third {
                    break;
                }
                below += count;
                low += step;
            }
            high = high.min(low + step);
        }
        low + 1
    }

    /// Iterates over the items of segment `idx` and their locations, including dead items.
    pub(crate) fn items(&self, idx: usize) -> impl Iterator<Item = (Location, Item<'_>)> {
        let id = u32::try_from(idx).expect("segment ids fit in 20 bits");
        let bytes = &self.bufs[idx][..self.segs[idx].len as usize];
        let mut at = 0;
        core::iter::from_fn(move || {
            let item = (at < bytes.len()).then(|| Item::new(&bytes[at..]))?;
            let location = Location::new(id, at);
            at += item.len();
            Some((location, item))
        })
    }

    /// Compacts a namespace that has much dead space, even if memory is not scarce.
    ///
    /// Leftover work waits for the next tick and does not request an early one. Otherwise a
    /// workload that overwrites every entry would cause continuous copying.
    pub(crate) fn compact(
        &mut self,
        context: &mut ShardContext,
        log: &mut dyn Log,
        now: UnixTime,
        work: TickBudget,
    ) {
        loop {
            if work.is_exhausted(context) {
                return;
            }
            // Entries that cannot be evicted rely on compaction to restore the headroom.
            let is_short =
                self.is_protecting() && !context.budget.has_capacity(context.budget.headroom() / 2);
            let id = if self.is_dead_above(DEAD_DIVISOR) {
                self.pick_segment_to_compact(context, log, now)
            } else if is_short && self.is_dead_above(SHORT_DEAD_DIVISOR) {
                self.pick_sparsest()
            } else {
                None
            };
            let Some(id) = id else { return };
            if !context.may_copy(u64::from(self.segs[id as usize].live)) {
                return;
            }
            if !self.evacuate(context, log, now, id, EvacuationMode::Compact) {
                return;
            }
        }
    }

    /// Returns whether the log allows removing the first live entry of segment `idx`.
    pub(crate) fn may_sweep(&self, context: &ShardContext, log: &dyn Log, idx: usize) -> bool {
        let first = self.items(idx).find_map(|(location, _)| self.live_entry(context, location));
        first.is_none_or(|(at, _)| log.may_remove(at.slot))
    }

    /// Returns the hash and the table entry of the item at `location`, unless it is dead.
    pub(crate) fn live_entry(
        &self,
        context: &ShardContext,
        location: Location,
    ) -> Option<(KeyHash, TableEntry)> {
        let at = self.key_hash_of(context, location)?;
        let table = &self.tables[context.table_idx(at.slot)];
        Some((at, table.find(at.fragment(), |it| it.location() == location)?.1))
    }

    /// Marks about `max_items` items of cleared tables as dead. Returns the number processed.
    pub(crate) fn reclaim_detached(&mut self, context: &mut ShardContext, max_items: u64) -> u64 {
        let mut handled = 0;
        while handled < max_items
            && let Some(mut detached) = self.detached.pop_front()
        {
            let next = {
                let mut table_entries = detached.table.iter(detached.next_fragment).peekable();
                let mut ahead = detached.table.iter(detached.next_fragment);
                ahead
                    .by_ref()
                    .take(PREFETCH_DISTANCE)
                    .for_each(|table_entry| self.prefetch_header(table_entry));
                let mut last = None;
                while let Some(table_entry) = table_entries.next_if(|table_entry| {
                    handled < max_items || last == Some(table_entry.fragment())
                }) {
                    last = Some(table_entry.fragment());
                    handled += 1;
                    ahead
                        .next()
                        .into_iter()
                        .for_each(|table_entry| self.prefetch_header(table_entry));
                    let seg = &self.segs[table_entry.location().seg()];
                    if seg.creation_seq <= detached.cleared_seq && seg.state != SegmentState::Free {
                        self.mark_dead(context, table_entry.location());
                    }
                }
                table_entries.next().map(TableEntry::fragment)
            };
            if let Some(from) = next {
                detached.next_fragment = from;
                self.detached.push_front(detached);
            } else {
                self.charged_bytes -= detached.table.charge();
                context.release(detached.table.charge());
            }
        }
        self.cleared_entries -= handled;
        handled
    }

    /// Prefetches the header of the item that `table_entry` pointed to, if its segment still
    /// exists.
    fn prefetch_header(&self, table_entry: TableEntry) {
        let location = table_entry.location();
        self.bufs[location.seg()].get(location.offset()).into_iter().for_each(prefetch);
    }

    /// Releases all of the namespace's memory to the budget.
    pub(crate) fn release_all(self, context: &mut ShardContext) {
        let values: u64 = self.handles.iter().map(|large_entry| large_entry.value.charge()).sum();
        context.budget.report_spared(context.idx, self.spared_bytes(), 0);
        self.handles.into_values().for_each(|value| context.discard(value));
        context.budget.drop_directory(Self::fixed_charge(&context.geometry));
        context.release(self.charged_bytes - values);
    }
}
