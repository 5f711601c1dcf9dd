//! Tracks which slots of a shard have pending work and when to check them, so that a tick's cost is
//! proportional to those slots rather than to all slots.

#[cfg(test)]
mod tests;

use ringhold_types::time::Instant;

use crate::timing::TICK_MS;

/// Slots that are only waiting are polled once in this many ticks.
const POLL_PERIOD_TICKS: usize = 5;

/// A bitset of slots, identified by their index within the shard.
#[derive(Clone, Debug)]
pub(super) struct SlotBitset {
    words: Box<[u64]>,
    /// All words from this index on are zero.
    end: usize,
}

impl SlotBitset {
    /// Creates an empty set for a shard with `slots` slots.
    pub(super) fn new(slots: usize) -> Self {
        Self { words: vec![0; slots.div_ceil(64)].into(), end: 0 }
    }

    pub(super) fn insert(&mut self, idx: usize) {
        self.words[idx / 64] |= 1 << (idx % 64);
        self.end = self.end.max(idx / 64 + 1);
    }

    pub(super) fn remove(&mut self, idx: usize) {
        self.words[idx / 64] &= !(1 << (idx % 64));
    }

    /// Moves all slots of `other` into this set.
    fn append(&mut self, other: &mut Self) {
        let end = std::mem::take(&mut other.end);
        for (word, more) in self.words.iter_mut().zip(&mut other.words[..end]) {
            *word |= std::mem::take(more);
        }
        self.end = self.end.max(end);
    }

    fn set(&mut self, idx: usize, is_in: bool) {
        if is_in {
            self.insert(idx);
        } else {
            self.remove(idx);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.words[..self.end].iter().all(|&word| word == 0)
    }

    /// Appends the set's slot indices to `out` in ascending order.
    pub(super) fn list(&self, out: &mut impl Extend<usize>) {
        let words = self.words[..self.end].iter().enumerate();
        words.for_each(|(at, &word)| list_word(at, word, out));
    }
}

fn list_word(at: usize, word: u64, out: &mut impl Extend<usize>) {
    if word == 0 {
        return;
    }
    let mut rest = word;
    out.extend(std::iter::from_fn(|| {
        let lowest = (rest != 0).then(|| at * 64 + rest.trailing_zeros() as usize)?;
        rest &= rest - 1;
        Some(lowest)
    }));
}

/// When to check a slot next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextCheck {
    /// Only when it is woken.
    OnWake,
    /// At its next periodic poll, because it is only waiting and may need to retransmit.
    Poll,
    /// On the next tick.
    Tick,
}

/// The slots of a shard that have pending work, grouped by when they are due.
#[derive(Debug)]
pub(super) struct Scheduler {
    /// Slots with pending work.
    busy: SlotBitset,
    /// The busy slots that are due on the next tick.
    urgent: SlotBitset,
    /// Slots that may have a map change to propose.
    pub(super) proposing: SlotBitset,
    /// Slots whose only proposals are deferred additions.
    deferred: SlotBitset,
    /// Slots that wait for a fence. The earliest fence ends at `fence_until`.
    fenced: SlotBitset,
    fence_until: Instant,
    ticks: usize,
    ticked_at: Instant,
}

impl Scheduler {
    /// Creates an empty scheduler for a shard with `slots` slots.
    pub(super) fn new(slots: usize) -> Self {
        let set = || SlotBitset::new(slots);
        Self {
            busy: set(),
            urgent: set(),
            proposing: set(),
            deferred: set(),
            fenced: set(),
            fence_until: Instant(u64::MAX),
            ticks: 0,
            ticked_at: Instant(0),
        }
    }

    /// Schedules a slot for the next tick and the next round of proposals.
    pub(super) fn wake(&mut self, idx: usize) {
        self.busy.insert(idx);
        self.urgent.insert(idx);
        self.proposing.insert(idx);
    }

    /// Schedules periodic polls of a slot that is waiting for a reply.
    pub(super) fn await_reply(&mut self, idx: usize) {
        self.busy.insert(idx);
    }

    /// Unschedules a slot that has no more work.
    pub(super) fn unschedule(&mut self, idx: usize) {
        self.busy.remove(idx);
        self.urgent.remove(idx);
    }

    /// Excludes a slot from proposals until [`Scheduler::resume_deferred`] is called or the slot is
    /// woken.
    pub(super) fn defer(&mut self, idx: usize) {
        self.proposing.remove(idx);
        self.deferred.insert(idx);
    }

    /// Includes the deferred slots in proposals again.
    pub(super) fn resume_deferred(&mut self) {
        self.proposing.append(&mut self.deferred);
    }

    /// Returns the slots with pending work.
    pub(super) fn busy(&self) -> &SlotBitset {
        &self.busy
    }

    /// Schedules a slot that is waiting only for its fence to end at `until`.
    pub(super) fn fence(&mut self, idx: usize, until: Instant) {
        self.busy.insert(idx);
        self.fenced.insert(idx);
        self.fence_until = self.fence_until.min(until);
    }

    /// Removes and returns the slots that are due in this tick. The caller reschedules them with
    /// [`Scheduler::reschedule`] or [`Scheduler::fence`].
    pub(super) fn due(&mut self, now: Instant) -> Vec<usize> {
        // A tick also polls the slots of the ticks that an idle node has skipped.
        let elapsed = now.since(std::mem::replace(&mut self.ticked_at, now));
        let tick_count = usize::try_from(elapsed.as_millis() / u128::from(TICK_MS));
        let tick_count = tick_count.unwrap_or(usize::MAX).clamp(1, POLL_PERIOD_TICKS);
        let ticks = self.ticks + 1..=self.ticks + tick_count;
        self.ticks = ticks.end() % POLL_PERIOD_TICKS;
        if now > self.fence_until {
            // Make all fenced slots due. The caller reschedules those whose fence ends later.
            self.fence_until = Instant(u64::MAX);
            for (urgent, fenced) in self.urgent.words.iter_mut().zip(self.fenced.words.iter_mut()) {
                *urgent |= std::mem::take(fenced);
            }
        }
        let mut due = Vec::new();
        for at in 0..self.busy.end {
            if self.busy.words[at] == 0 {
                // Urgent slots are always busy, so this word has none.
                continue;
            }
            let polled = ticks.clone().fold(0, |mask, tick| mask | poll_mask(at, tick));
            let poll_mask = polled & !self.fenced.words[at];
            let word = self.busy.words[at] & (self.urgent.words[at] | poll_mask);
            self.busy.words[at] &= !word;
            self.urgent.words[at] = 0;
            list_word(at, word, &mut due);
        }
        due
    }

    /// Sets when a slot that was just checked is due again, unless it is woken first.
    pub(super) fn reschedule(&mut self, idx: usize, next: NextCheck) {
        self.busy.set(idx, next != NextCheck::OnWake);
        self.urgent.set(idx, next == NextCheck::Tick);
        self.fenced.remove(idx);
    }
}

/// Returns the mask of the slots in word `at` whose index modulo [`POLL_PERIOD_TICKS`] equals
/// that of `tick`.
fn poll_mask(at: usize, tick: usize) -> u64 {
    // Every fifth bit, starting with the lowest.
    const FIFTH: u64 = 0x1084_2108_4210_8421;
    const _: () = assert!(FIFTH & (1 << POLL_PERIOD_TICKS) != 0 && FIFTH.count_ones() == 13);
    FIFTH << ((tick + POLL_PERIOD_TICKS * 64 - at * 64 % POLL_PERIOD_TICKS) % POLL_PERIOD_TICKS)
}
