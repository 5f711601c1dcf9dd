//! The eviction policy ([`crate::evict`], [`crate::adapt`]) applied to single sampled keys instead
//! of segments.

use alloc::collections::VecDeque;

use super::{Sample, Sampled, lifetime_of};
use crate::adapt::{DEPTH_PERCENTS, EVICTIONS_PER_MISS, SHARE_MAX, SHARE_MIN, WHOLE};
use crate::entry::Eviction;
use crate::evict::{ADOPTION_GAP_DIVISOR, ENTRIES_PER_GHOST, credit, credit_new, is_worth_keeping};
use crate::table::FREQ_MAX;

/// Indexes of the queues.
const SMALL: u8 = 0;
const MAIN: u8 = 1;
/// The most keys that one call examines. Later calls continue an unfinished eviction.
const STEPS_MAX: u64 = 1024;
/// A call that passes this many keys which may not be evicted assumes that there are no others.
const PROTECTED_STEPS_MAX: u64 = 64;

/// The state of a key in one simulation.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Residence {
    #[default]
    Absent,
    Cached {
        queue: u8,
        freq: u8,
        credit: u8,
    },
    /// The key left `queue` as its eviction number `seq`, which wraps around.
    Evicted {
        queue: u8,
        seq: u16,
    },
}

impl Residence {
    pub(super) fn is_cached(self) -> bool {
        matches!(self, Self::Cached { .. })
    }

    pub(super) fn add_hits(&mut self, hits: u8) {
        if let Self::Cached { freq, .. } = self {
            *freq = (*freq + hits).min(FREQ_MAX);
        }
    }
}

#[derive(Debug, Default)]
struct Fifo {
    /// Ids and serial numbers, oldest first. Includes keys that have left the sample.
    keys: VecDeque<(u32, u32)>,
    bytes: u64,
    evictions: u16,
}

/// A simulated cache of one size.
#[derive(Debug)]
pub(super) struct Miniature {
    /// The index of this simulation in a key's residences.
    idx: usize,
    queues: [Fifo; 2],
    entries: u64,
    /// The running mean size of new entries in sixteenths of a byte, and their number up to 512.
    size_mean: u64,
    size_count: u64,
    small_share: u64,
}

impl Miniature {
    pub(super) fn new(idx: usize) -> Self {
        let queues = Default::default();
        Self { idx, queues, entries: 0, size_mean: 0, size_count: 0, small_share: SHARE_MIN }
    }

    /// Inserts `key`, or resizes it to `bytes` if it is cached.
    pub(super) fn store(&mut self, id: u32, key: &mut Sampled, bytes: u32) {
        let size = u64::from(bytes);
        let has_ghost = match key.residences[self.idx] {
            Residence::Cached { queue, .. } => {
                let fifo = &mut self.queues[usize::from(queue)];
                fifo.bytes = fifo.bytes + size - u64::from(key.bytes);
                return;
            }
            Residence::Evicted { queue, seq } => {
                self.adapt(queue, seq);
                queue == SMALL && self.remembers(key)
            }
            Residence::Absent => false,
        };
        self.size_count = (self.size_count + 1).min(512);
        self.size_mean = (self.size_mean * (self.size_count - 1) + size * 16) / self.size_count;
        let (queue, credit) = match has_ghost {
            true => (MAIN, credit(self.size_mean, size)),
            false => (SMALL, credit_new(self.size_mean, size)),
        };
        key.residences[self.idx] = Residence::Cached { queue, freq: 0, credit };
        self.push(queue, (id, key.serial), size);
    }

    /// Releases the memory of a key.
    pub(super) fn forget(&mut self, key: &Sampled) {
        if let Residence::Cached { queue, .. } = key.residences[self.idx] {
            self.queues[usize::from(queue)].bytes -= u64::from(key.bytes);
            self.entries -= 1;
        }
    }

    /// Returns whether `key` is cached or has a ghost.
    pub(super) fn remembers(&self, key: &Sampled) -> bool {
        match key.residences[self.idx] {
            Residence::Absent => false,
            Residence::Cached { .. } => true,
            Residence::Evicted { queue, seq } => {
                self.age(queue, seq) < self.entries / ENTRIES_PER_GHOST
            }
        }
    }

    /// Removes forgotten keys from the queues, once they are a third of them.
    pub(super) fn compact(&mut self, sample: &Sample) {
        if self.queued_count() > self.entries + self.entries / 2 + 16 {
            for Fifo { keys, .. } in &mut self.queues {
                keys.retain(|(id, serial)| sample.get(id).is_some_and(|it| it.serial == *serial));
                keys.shrink_to_fit();
            }
        }
    }

    /// Evicts until the entries take at most `capacity` bytes.
    ///
    /// If no entry may be evicted, the real cache refuses writes. Here the newest entry is dropped.
    pub(super) fn evict_to(&mut self, capacity: u64, eviction: Eviction, sample: &mut Sample) {
        let mut protected_count = 0;
        for _ in 0..STEPS_MAX {
            let [small, main] = self.queues.each_ref().map(|fifo| fifo.bytes);
            if small + main <= capacity {
                return;
            }
            let target = (small + main) * (self.small_share >> 12) / (WHOLE >> 12);
            let is_refused = eviction == Eviction::Off || protected_count > PROTECTED_STEPS_MAX;
            let queue = if small == 0 || small < target && !is_refused { MAIN } else { SMALL };
            let keys = &mut self.queues[usize::from(queue)].keys;
            let next = if is_refused { keys.pop_back() } else { keys.pop_front() };
            let (id, serial) = next.expect("a queue with bytes has keys");
            let Some(key) = sample.get_mut(&id).filter(|it| it.serial == serial) else { continue };
            key.apply_hits();
            self.forget(key);
            let Residence::Cached { freq, credit, .. } = key.residences[self.idx] else { continue };
            let is_protected = !eviction.applies_to(lifetime_of(key.deadline));
            protected_count += u64::from(is_protected);
            let is_adopted = small > target + (small + main) / ADOPTION_GAP_DIVISOR;
            let size = u64::from(key.bytes);
            key.residences[self.idx] = if is_refused {
                Residence::Absent
            } else if is_protected || is_adopted {
                Residence::Cached { queue: MAIN, freq, credit }
            } else {
                self.verdict(queue, freq, credit, size)
            };
            if key.residences[self.idx].is_cached() {
                self.push(MAIN, (id, serial), size);
            }
        }
    }

    /// Asserts that the queues hold exactly the cached keys of `sample`, and are bounded.
    pub(super) fn check_invariants(&self, sample: &Sample) {
        let mut count = 0;
        for fifo in &self.queues {
            let key_of = |(id, serial): &_| sample.get(id).filter(|it| it.serial == *serial);
            let keys = fifo.keys.iter().filter_map(key_of).inspect(|_| count += 1);
            assert_eq!(keys.map(|key| u64::from(key.bytes)).sum::<u64>(), fifo.bytes);
        }
        assert_eq!(count, self.entries);
        let cached = sample.values().filter(|key| key.residences[self.idx].is_cached());
        assert_eq!(cached.count() as u64, self.entries);
        assert!(self.queued_count() <= 2 * super::KEYS_MAX, "the queues are bounded");
    }

    /// Returns the next state of the oldest key of `queue`.
    fn verdict(&mut self, queue: u8, freq: u8, credit_left: u8, size: u64) -> Residence {
        let credit = match is_worth_keeping(freq, self.size_mean, size) {
            true => Some(credit(self.size_mean, size)),
            false => credit_left.checked_sub(1),
        };
        if let Some(credit) = credit {
            let freq = if queue == MAIN { freq.saturating_sub(1) } else { 0 };
            return Residence::Cached { queue: MAIN, freq, credit };
        }
        if queue == SMALL {
            self.lower_share(self.share_step() / EVICTIONS_PER_MISS);
        }
        let evictions = &mut self.queues[usize::from(queue)].evictions;
        *evictions = evictions.wrapping_add(1);
        Residence::Evicted { queue, seq: *evictions }
    }

    /// Shifts memory toward the queue that evicted a key which has now returned.
    fn adapt(&mut self, queue: u8, seq: u16) {
        if self.age(queue, seq) * 100 >= self.entries * DEPTH_PERCENTS[usize::from(queue)] {
            return;
        }
        if queue == SMALL {
            self.small_share = (self.small_share + self.share_step()).min(SHARE_MAX);
        } else {
            self.lower_share(self.share_step());
        }
    }

    fn lower_share(&mut self, amount: u64) {
        self.small_share = self.small_share.saturating_sub(amount).max(SHARE_MIN);
    }

    fn share_step(&self) -> u64 {
        WHOLE / self.entries.max(1)
    }

    /// Returns the number of evictions from `queue` since number `seq`.
    fn age(&self, queue: u8, seq: u16) -> u64 {
        u64::from(self.queues[usize::from(queue)].evictions.wrapping_sub(seq))
    }

    fn queued_count(&self) -> u64 {
        self.queues.iter().map(|fifo| fifo.keys.len() as u64).sum()
    }

    fn push(&mut self, queue: u8, key: (u32, u32), size: u64) {
        let fifo = &mut self.queues[usize::from(queue)];
        fifo.keys.push_back(key);
        fifo.bytes += size;
        self.entries += 1;
    }
}
