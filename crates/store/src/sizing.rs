//! Estimates a namespace's hit ratio at other memory sizes.
//!
//! Keys are sampled by hash, and the threshold falls when the sample outgrows its bound (SHARDS:
//! Waldspurger et al., FAST 2015). The policy is not a stack algorithm, so the sampled requests
//! drive one scaled-down simulation of it per size (Waldspurger et al., USENIX ATC 2017).
//!
//! One hot key inside or outside of the sample would distort a count of hits, so the simulations
//! count only misses. The real hit ratio comes from a second sample that rotates through all keys.
//!
//! Lookups hold a shared lock. They only count, and queue the keys that a simulation must insert.
//! The next sampled write or tick does the rest.

mod counts;
mod miniature;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use core::mem;
use core::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering::Relaxed};

use ringhold_types::entry::Lifetime;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use crate::entry::{EntryRef, Eviction};
use crate::hash::KeyHash;
use crate::table::FREQ_MAX;
pub use counts::SizingCounts;
use miniature::{Miniature, Residence};

/// The number of simulated sizes.
pub const SIZES: usize = 4;
/// The simulated sizes, in percent of the current memory.
pub const SIZE_PERCENTS: [u64; SIZES] = [50, 100, 200, 400];
/// The highest threshold, which samples one key in 32. It bounds the mean cost of a request.
pub(crate) const THRESHOLD_MAX: u32 = 1 << 27;
/// The reads of each key are counted during one millisecond out of this many.
const ROTATION_MS: u64 = 64;
/// A sample may have one key per this many bytes of its namespace, within the following bounds.
const BYTES_PER_KEY: u64 = 4096;
const KEYS_MIN: u64 = 256;
const KEYS_MAX: u64 = 2048;
/// The capacity of the queue of refills. A refill that does not fit waits for the key's next read.
const REFILLS_MAX: usize = 128;
/// The interval at which capacities are updated and expired keys leave the sample.
const REFRESH_PERIOD_MS: u64 = 1000;
/// The interval at which all counts are halved, so that they describe recent traffic.
const HALF_LIFE_MS: u64 = 5 * 60 * 1000;
/// The deadline of a persistent entry.
const NEVER: UnixTime = UnixTime(u64::MAX);
/// The deadline of a cached entry.
const CACHED: UnixTime = UnixTime(u64::MAX - 1);

/// Returns the bits of a hash that identify a key in the sample and are compared to the threshold.
#[inline(always)]
pub(crate) fn sample_id(key_hash: KeyHash) -> u32 {
    (key_hash.hash & 0xFFFF_FFFF) as u32
}

/// Returns whether a read belongs to the rotating sample.
#[inline(always)]
pub(crate) fn is_counted(key_hash: KeyHash, now: UnixTime) -> bool {
    (key_hash.hash ^ now.0).is_multiple_of(ROTATION_MS)
}

/// The properties of an entry that the policy depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    bytes: u32,
    deadline: UnixTime,
}

impl Shape {
    pub(crate) fn of(entry: EntryRef<'_>) -> Self {
        let bytes = u32::try_from(entry.charge()).unwrap_or(u32::MAX);
        let endless = if entry.deadlines().is_cached { CACHED } else { NEVER };
        Self { bytes, deadline: entry.item.hard().unwrap_or(endless) }
    }
}

/// Returns the lifetime of a sampled key that has this deadline.
fn lifetime_of(deadline: UnixTime) -> Lifetime {
    match deadline {
        NEVER => Lifetime::Persistent,
        CACHED => Lifetime::Cached,
        _ => Lifetime::Expiring,
    }
}

/// The memory of one namespace in one shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    /// Bytes of entries of primary slots that fit at each size.
    pub(crate) capacities: [u64; SIZES],
    pub(crate) eviction: Eviction,
}

/// A sampled key.
#[derive(Debug)]
struct Sampled {
    deadline: UnixTime,
    bytes: u32,
    /// Distinguishes this key from a deleted one with the same id that is still in a queue.
    serial: u32,
    slot: Slot,
    /// Hits that have not been added to the frequencies in `residences` yet.
    hits: AtomicU8,
    /// Whether the key is in the queue of refills.
    is_queued: AtomicBool,
    /// Whether the last read missed, so that the next write is the client's refill and not a use.
    has_missed: AtomicBool,
    residences: [Residence; SIZES],
}

impl Sampled {
    fn apply_hits(&mut self) {
        let hits = mem::take(self.hits.get_mut());
        self.residences.iter_mut().for_each(|residence| residence.add_hits(hits));
    }

    /// Counts a hit. A hot key saturates, so its reads write nothing.
    fn hit(&self) {
        let hits = self.hits.load(Relaxed);
        if hits < FREQ_MAX {
            self.hits.store(hits + 1, Relaxed);
        }
    }
}

type Sample = BTreeMap<u32, Sampled>;

/// The simulations of one namespace in one shard.
#[derive(Debug)]
pub(crate) struct Estimator {
    /// Keys whose [`sample_id`] is below this are sampled.
    pub(crate) threshold: u32,
    sample: Sample,
    keys_max: usize,
    miniatures: [Miniature; SIZES],
    allowance: Option<Allowance>,
    /// Keys that hit in the real cache and are missing in a simulation, where the client would have
    /// written them again. The words are id and size, slot, and deadline.
    refills: Box<[[AtomicU64; 3]]>,
    refill_count: AtomicUsize,
    /// Slots whose keys must leave the sample. One sweep serves all slots of a flush.
    dropped_slots: BTreeSet<Slot>,
    last_serial: u32,
    /// Whether keys were inserted since the last refresh.
    is_changed: bool,
    deadline_min: UnixTime,
    refreshed_at: UnixTime,
    halved_at: Option<UnixTime>,
    reads: AtomicU64,
    misses: AtomicU64,
    simulated_misses: [AtomicU64; SIZES],
}

impl Estimator {
    pub(crate) fn new() -> Self {
        Self {
            threshold: THRESHOLD_MAX,
            sample: Sample::new(),
            keys_max: keys_max(u64::MAX),
            miniatures: core::array::from_fn(Miniature::new),
            allowance: None,
            refills: (0..REFILLS_MAX).map(|_| Default::default()).collect(),
            refill_count: AtomicUsize::new(0),
            dropped_slots: BTreeSet::new(),
            last_serial: 0,
            is_changed: false,
            deadline_min: NEVER,
            refreshed_at: UnixTime(0),
            halved_at: None,
            reads: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            simulated_misses: Default::default(),
        }
    }

    /// Records a read of a key in either sample. `found` is the entry in the real cache.
    pub(crate) fn read(&self, key_hash: KeyHash, found: Option<EntryRef<'_>>, now: UnixTime) {
        if is_counted(key_hash, now) {
            self.reads.fetch_add(ROTATION_MS, Relaxed);
            if found.is_none() {
                self.misses.fetch_add(ROTATION_MS, Relaxed);
            }
        }
        if sample_id(key_hash) >= self.threshold {
            return;
        }
        match (self.sample.get(&sample_id(key_hash)).filter(|key| now < key.deadline), found) {
            (None, None) => self.count_misses(&Default::default()),
            // The entry arrived by replication, so nothing is known about its past.
            (None, Some(entry)) => drop(self.queue_refill(key_hash, Shape::of(entry))),
            (Some(key), None) => {
                key.hit();
                key.has_missed.store(true, Relaxed);
                self.count_misses(&key.residences);
            }
            (Some(key), Some(entry)) => {
                key.hit();
                if !key.residences.iter().all(|it| it.is_cached()) && !key.is_queued.load(Relaxed) {
                    self.count_misses(&key.residences);
                    key.is_queued.store(self.queue_refill(key_hash, Shape::of(entry)), Relaxed);
                }
            }
        }
    }

    /// Records a write of a sampled key. `shape` is `None` if the key was deleted.
    pub(crate) fn write(&mut self, key_hash: KeyHash, shape: Option<Shape>) {
        self.catch_up();
        let id = sample_id(key_hash);
        let Some(shape) = shape else {
            if let Some(key) = self.sample.remove(&id) {
                self.miniatures.iter_mut().for_each(|miniature| miniature.forget(&key));
            }
            return;
        };
        if let Some(key) = self.sample.get_mut(&id) {
            if !mem::take(key.has_missed.get_mut()) {
                key.hit();
            }
            let is_same = (key.bytes, key.deadline) == (shape.bytes, shape.deadline);
            if is_same && key.residences.iter().all(|it| it.is_cached()) {
                return;
            }
        }
        self.insert(id, key_hash.slot, shape);
    }

    /// Removes the keys of a slot that was cleared or has another primary.
    pub(crate) fn drop_slot(&mut self, slot: Slot) {
        if !self.sample.is_empty() {
            self.dropped_slots.insert(slot);
        }
    }

    /// Does the periodic work. Returns whether the caller should call [`Self::set_allowance`].
    pub(crate) fn tick(&mut self, now: UnixTime) -> bool {
        self.catch_up();
        if now.0.abs_diff(self.refreshed_at.0) < REFRESH_PERIOD_MS {
            return false;
        }
        self.refreshed_at = now;
        if self.deadline_min <= now {
            self.sweep(|key| now < key.deadline);
        }
        if now.0.abs_diff(self.halved_at.get_or_insert(now).0) >= HALF_LIFE_MS {
            (self.halved_at, self.is_changed) = (Some(now), true);
            let real = [&mut self.reads, &mut self.misses];
            real.into_iter().chain(&mut self.simulated_misses).for_each(|it| *it.get_mut() /= 2);
            if self.sample.len() < self.keys_max / 4 {
                self.threshold = (self.threshold * 2).min(THRESHOLD_MAX);
            }
        }
        mem::take(&mut self.is_changed)
    }

    /// Resizes the simulations.
    pub(crate) fn set_allowance(&mut self, allowance: Allowance) {
        self.allowance = Some(allowance);
        self.evict();
    }

    /// Lets the sample grow with a namespace that now uses `charged_bytes`.
    pub(crate) fn limit_keys(&mut self, charged_bytes: u64) {
        self.keys_max = keys_max(charged_bytes);
    }

    /// Returns the counts of a namespace that may use `memory_bytes`.
    pub(crate) fn counts(&self, memory_bytes: u64) -> SizingCounts {
        SizingCounts {
            memory_bytes,
            sampled_keys: self.sample.len() as u64,
            reads: self.reads.load(Relaxed),
            misses: self.misses.load(Relaxed),
            simulated_misses: self.simulated_misses.each_ref().map(|it| it.load(Relaxed)),
        }
    }

    /// Asserts that the sample is bounded and that the simulations account for its keys.
    pub(crate) fn check_invariants(&self) {
        assert!(self.sample.len() as u64 <= KEYS_MAX, "the sample is bounded");
        self.miniatures.iter().for_each(|miniature| miniature.check_invariants(&self.sample));
    }

    fn count_misses(&self, residences: &[Residence; SIZES]) {
        let weight = (1 << 32) / u64::from(self.threshold);
        for (residence, misses) in residences.iter().zip(&self.simulated_misses) {
            if !residence.is_cached() {
                misses.fetch_add(weight, Relaxed);
            }
        }
    }

    /// Returns false if the queue is full.
    fn queue_refill(&self, key_hash: KeyHash, shape: Shape) -> bool {
        let idx = self.refill_count.fetch_add(1, Relaxed);
        let Some([key, slot, deadline]) = self.refills.get(idx) else { return false };
        key.store(u64::from(sample_id(key_hash)) << 32 | u64::from(shape.bytes), Relaxed);
        slot.store(u64::from(key_hash.slot.number()), Relaxed);
        deadline.store(shape.deadline.0, Relaxed);
        true
    }

    /// Applies the queued refills and dropped slots.
    #[inline]
    fn catch_up(&mut self) {
        for idx in 0..mem::take(self.refill_count.get_mut()).min(REFILLS_MAX) {
            let [key, slot, deadline] = self.refills[idx].each_mut().map(|it| *it.get_mut());
            let slot = Slot::new((slot & 0xFFFF) as u16).expect("a queued slot is valid");
            let shape = Shape { bytes: (key & 0xFFFF_FFFF) as u32, deadline: UnixTime(deadline) };
            self.insert((key >> 32) as u32, slot, shape);
        }
        if !self.dropped_slots.is_empty() {
            let dropped = mem::take(&mut self.dropped_slots);
            self.sweep(|key| !dropped.contains(&key.slot));
        }
    }

    /// Stores a key in every simulation.
    fn insert(&mut self, id: u32, slot: Slot, shape: Shape) {
        if id >= self.threshold {
            return;
        }
        let Shape { bytes, deadline } = shape;
        self.last_serial = self.last_serial.wrapping_add(1);
        let key = self.sample.entry(id).or_insert_with(|| Sampled {
            deadline,
            bytes,
            serial: self.last_serial,
            slot,
            hits: AtomicU8::new(0),
            is_queued: AtomicBool::new(false),
            has_missed: AtomicBool::new(false),
            residences: Default::default(),
        });
        // Reads after the one that queued a refill would have hit the refilled entry.
        let is_queued = mem::take(key.is_queued.get_mut());
        let later_hits = if is_queued { key.hits.get_mut().saturating_sub(1) } else { 0 };
        *key.hits.get_mut() -= later_hits;
        key.apply_hits();
        *key.hits.get_mut() = later_hits;
        self.miniatures.iter_mut().for_each(|miniature| miniature.store(id, key, bytes));
        (key.bytes, key.deadline, key.slot) = (bytes, deadline, slot);
        self.deadline_min = self.deadline_min.min(deadline);
        self.is_changed = true;
        if self.sample.len() > self.keys_max {
            self.shrink();
        }
        self.evict();
    }

    fn evict(&mut self) {
        for (idx, miniature) in self.miniatures.iter_mut().enumerate() {
            miniature.compact(&self.sample);
            if let Some(Allowance { capacities, eviction }) = self.allowance {
                let scaled = (u128::from(capacities[idx]) * u128::from(self.threshold)) >> 32;
                let capacity = u64::try_from(scaled).unwrap_or(u64::MAX);
                miniature.evict_to(capacity, eviction, &mut self.sample);
            }
        }
    }

    /// Frees an eighth of the sample: first the keys that no simulation remembers, and then those
    /// with the highest ids, which lowers the threshold.
    fn shrink(&mut self) {
        self.sample.retain(|_, key| self.miniatures.iter().any(|it| it.remembers(key)));
        while self.sample.len() > self.keys_max / 8 * 7
            && let Some((id, key)) = self.sample.pop_last()
        {
            self.threshold = id;
            self.miniatures.iter_mut().for_each(|miniature| miniature.forget(&key));
        }
    }

    fn sweep(&mut self, is_kept: impl Fn(&Sampled) -> bool) {
        self.deadline_min = NEVER;
        self.sample.retain(|_, key| {
            if !is_kept(key) {
                self.miniatures.iter_mut().for_each(|miniature| miniature.forget(key));
                return false;
            }
            self.deadline_min = self.deadline_min.min(key.deadline);
            true
        });
    }
}

fn keys_max(charged_bytes: u64) -> usize {
    let count = (charged_bytes / BYTES_PER_KEY).clamp(KEYS_MIN, KEYS_MAX);
    usize::try_from(count).expect("the bound fits in usize")
}
