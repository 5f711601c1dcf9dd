//! Background reclamation of expired segments, dead space, cleared tables and dropped namespaces.

use ringhold_types::prefetch::prefetch;
use ringhold_types::time::UnixTime;

use crate::entry::Log;
use crate::evict::{DEAD_PART, Mode};
use crate::item::{self, Item};
use crate::namespace::{Common, Space, Work};
use crate::segment::{Queue, State};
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
const COUNTED_MAX: usize = 256 * 1024;

/// Number of segments whose metadata one tick examines before it yields to clients.
const SEGS_SWEPT: usize = 256;

/// Prefetch distance, in items, when walking a cleared table.
const FETCHED_AHEAD: usize = 16;

/// The work limit of one tick, shared by all namespaces of the shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TickWork {
    before: Work,
    items_max: u64,
    evacuations_max: u64,
}

impl TickWork {
    /// Creates a limit of about `items_max` entries and at most `evacuations_max` segments.
    pub(crate) fn new(common: &Common, items_max: u64, evacuations_max: u64) -> Self {
        Self { before: common.work, items_max, evacuations_max }
    }

    /// Returns the number of entries that this tick has expired or moved.
    pub(crate) fn items(self, common: &Common) -> u64 {
        let (now, before) = (common.work, self.before);
        now.expired - before.expired + now.items_moved - before.items_moved
    }

    /// Returns whether this tick has reached its work limit.
    pub(crate) fn is_done(self, common: &Common) -> bool {
        self.items(common) >= self.items_max
            || common.work.evacuations - self.before.evacuations >= self.evacuations_max
    }
}

impl Space {
    /// Reclaims expired segments, resuming where the previous sweep stopped.
    ///
    /// `work` bounds the sweep, and `counted` accumulates the bytes of segments whose deadlines
    /// this tick has scanned. Returns true if the pass over the segments is unfinished.
    pub(crate) fn sweep(
        &mut self,
        common: &mut Common,
        log: &mut dyn Log,
        now: UnixTime,
        work: TickWork,
        counted: &mut usize,
    ) -> bool {
        if self.sweep_left == 0 {
            self.sweep_left = self.segs.len();
        }
        for _ in 0..SEGS_SWEPT {
            if self.ttl_segs == 0 || self.sweep_left == 0 {
                self.sweep_left = 0;
                return false;
            }
            let idx = (self.tick_at + 1) % self.segs.len();
            // The next tick resumes at this segment.
            if work.is_done(common) || *counted >= COUNTED_MAX {
                return true;
            }
            let is_worth = self.may_be_worth_sweeping(idx, now)
                && self.may_sweep(common, log, idx)
                && self.is_worth_sweeping(idx, now, counted);
            let seg = &self.segs[idx];
            if is_worth && !seg.is_expired(now) && !common.may_copy(u64::from(seg.live)) {
                return true;
            }
            self.sweep_left -= 1;
            self.tick_at = idx;
            if !is_worth {
                continue;
            }
            if seg.state == State::Open {
                let (queue, class) = (seg.queue, seg.class);
                self.seal(queue, class);
            }
            if self.segs[idx].state == State::Sealed {
                let id = u32::try_from(idx).expect("segment ids fit in 20 bits");
                self.evacuate(common, log, now, id, Mode::Keep);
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
        seg.queue != Queue::Backup && (seg.is_expired(now) || seg.due <= now.0 && !is_soon)
    }

    /// Scans the items of segment `idx` and returns whether more than a third has expired. Adds the
    /// scanned bytes to `counted`.
    fn is_worth_sweeping(&mut self, idx: usize, now: UnixTime, counted: &mut usize) -> bool {
        let seg = &self.segs[idx];
        if seg.is_expired(now) {
            return true;
        }
        *counted += seg.len as usize;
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
        if self.large_bytes.iter().all(|&bytes| bytes == 0) {
            return due;
        }
        due.min(self.due_by(idx, now, |location, item| {
            let held = if item.is_large() { self.handles.get(item.handle()) } else { None };
            // A dead item's handle may have been reused by another item.
            let held = held.filter(|held| held.location == location);
            item::weight(item.len(), held.map(|held| &*held.value))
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
    fn items(&self, idx: usize) -> impl Iterator<Item = (Location, Item<'_>)> {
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
        common: &mut Common,
        log: &mut dyn Log,
        now: UnixTime,
        work: TickWork,
    ) {
        loop {
            let is_much_dead = self.dead * DEAD_PART > self.used_segments() * common.seg_bytes();
            if !is_much_dead || work.is_done(common) {
                return;
            }
            let Some(id) = self.worst_segment(common, log, now) else { return };
            if !common.may_copy(u64::from(self.segs[id as usize].live)) {
                return;
            }
            if !self.evacuate(common, log, now, id, Mode::Keep) {
                return;
            }
        }
    }

    /// Returns whether the log allows removing the first live entry of segment `idx`.
    pub(crate) fn may_sweep(&self, common: &Common, log: &dyn Log, idx: usize) -> bool {
        let (len, mut offset) = (self.segs[idx].len as usize, 0);
        let id = u32::try_from(idx).expect("segment ids fit in 20 bits");
        while offset < len {
            let location = Location::new(id, offset);
            offset += self.item(location).len();
            if let Some(at) = self.key_of(common, location) {
                let table = &self.tables[common.table_idx(at.slot)];
                if table.find(at.fragment(), |word| word.location() == location).is_some() {
                    return log.may_remove(at.slot);
                }
            }
        }
        true
    }

    /// Marks about `max_items` items of cleared tables as dead. Returns the number processed.
    pub(crate) fn walk_detached(&mut self, common: &mut Common, max_items: u64) -> u64 {
        let mut handled = 0;
        while handled < max_items
            && let Some(mut detached) = self.detached.pop_front()
        {
            let next = {
                let mut words = detached.table.iter(detached.from).peekable();
                let mut ahead = detached.table.iter(detached.from);
                ahead.by_ref().take(FETCHED_AHEAD).for_each(|word| self.fetch_head(word));
                let mut last = None;
                while let Some(word) =
                    words.next_if(|word| handled < max_items || last == Some(word.fragment()))
                {
                    last = Some(word.fragment());
                    handled += 1;
                    ahead.next().into_iter().for_each(|word| self.fetch_head(word));
                    let seg = &self.segs[word.location().seg()];
                    if seg.born <= detached.at && seg.state != State::Hole {
                        self.kill(common, word.location());
                    }
                }
                words.next().map(TableEntry::fragment)
            };
            if let Some(from) = next {
                detached.from = from;
                self.detached.push_front(detached);
            } else {
                self.held -= detached.table.charge();
                common.give(detached.table.charge());
            }
        }
        handled
    }

    /// Prefetches the header of the item that `word` pointed to, if its segment still exists.
    fn fetch_head(&self, word: TableEntry) {
        let location = word.location();
        self.bufs[location.seg()].get(location.offset()).into_iter().for_each(prefetch);
    }

    /// Releases all of the namespace's memory to the budget.
    pub(crate) fn retire(self, common: &Common) {
        let values: u64 = self.handles.iter().map(|held| held.value.charge()).sum();
        for held in self.handles.iter() {
            held.value.orphan();
        }
        common.budget.drop_directory(Self::fixed_charge(&common.geometry));
        common.give(self.held - values);
    }
}
