//! One part of a table: a single array of entries in Robin Hood order.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ringhold_types::prefetch::PrefetchHint;

use super::{FREQ_MAX, Location, TableEntry};
use crate::hash::FRAGMENT_BITS;

/// Up to this capacity a part is a dense sorted array.
const DENSE_CAP: u32 = 8;
/// Allocator overhead charged per part, in bytes.
const ALLOC_CHARGE: u64 = 16;
/// Number of entries compared at once. Nearly all entries are closer than this to their home
/// position.
const GROUP_LEN: usize = 4;
/// Number of positions whose load decides whether a part shrinks. A run this long is still cheap.
const SAMPLE_LEN: usize = 512;
/// Depth at which a part no longer splits, because its entries already share nearly all fragment
/// bits.
const DEPTH_MAX: u32 = 20;

/// The entries of a part, starting at a fragment's home position.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run<'t> {
    entries: &'t [AtomicU64],
    /// Table index of the first entry.
    idx: usize,
}

impl Run<'_> {
    /// A run with no entries.
    pub(crate) const EMPTY: Self = Self { entries: &[], idx: 0 };

    /// Returns a prefetch hint for the first entry, if there is one.
    #[inline(always)]
    pub(crate) fn hint(self) -> Option<PrefetchHint> {
        self.entries.first().map(PrefetchHint::of)
    }

    /// Returns the index and value of the first entry that has `fragment` and satisfies `matches`.
    /// Entries with the same fragment are adjacent.
    #[inline(always)]
    pub(crate) fn find(
        self,
        fragment: u32,
        mut matches: impl FnMut(TableEntry) -> bool,
    ) -> Option<(usize, TableEntry)> {
        let skipped = self.entries.first_chunk().map_or(0, |group| count_lesser(group, fragment));
        for (position, entry) in self.entries.iter().enumerate().skip(skipped) {
            let entry = TableEntry(entry.load(Relaxed));
            if entry.0 == 0 || entry.fragment() > fragment {
                return None;
            }
            if entry.fragment() == fragment && matches(entry) {
                return Some((self.idx + position, entry));
            }
        }
        None
    }
}

/// An array of table entries whose fragments share their first `depth` bits. At depth 0 it is a
/// slot's whole table.
#[derive(Debug, Default)]
pub(super) struct Part {
    entries: Box<[AtomicU64]>,
    cap: u32,
    /// The entry count in the low bits and the depth in the high bits.
    len_depth: u32,
}

/// Maximum capacity of a part, excluding overflow positions. This bounds the entries that one
/// rebuild moves (guarantee G5 in docs/design/engine.md).
pub(super) const PART_CAP_MAX: u32 = 32 * 1024;
/// Maximum number of entries in a part of that capacity.
pub(super) const PART_LEN_MAX: u32 = PART_CAP_MAX / 8 * 7;
const LEN_BITS: u32 = 24;

impl Part {
    /// Creates an empty part of the given depth.
    pub(super) fn empty(depth: u32) -> Self {
        Self { entries: Box::default(), cap: 0, len_depth: depth << LEN_BITS }
    }

    /// Returns the number of entries.
    #[inline]
    pub(super) fn len(&self) -> u32 {
        self.len_depth & ((1 << LEN_BITS) - 1)
    }

    /// Returns the number of leading bits that all fragments in the part share.
    #[inline]
    pub(super) fn depth(&self) -> u32 {
        self.len_depth >> LEN_BITS
    }

    /// Returns the bytes charged for the part.
    pub(super) fn charge(&self) -> u64 {
        charge_of(self.entries.len())
    }

    #[inline]
    fn home(&self, fragment: u32) -> usize {
        if self.cap <= DENSE_CAP { 0 } else { home(fragment, self.depth(), self.cap) }
    }

    /// Returns the entries starting at the home position of `fragment`. `base` is the table index
    /// of this part's first position.
    #[inline(always)]
    pub(super) fn run(&self, fragment: u32, base: usize) -> Run<'_> {
        let home = self.home(fragment);
        Run { entries: self.entries.get(home..).unwrap_or_default(), idx: base | home }
    }

    /// Returns the entry at `idx`, which is 0 if the position is empty, or `None` if `idx` is out
    /// of bounds.
    #[inline]
    pub(super) fn entry(&self, idx: usize) -> Option<TableEntry> {
        self.entries.get(idx).map(|entry| TableEntry(entry.load(Relaxed)))
    }

    /// Increments the frequency of the entry at `idx`. Skips the write if the frequency is at its
    /// maximum.
    #[inline]
    pub(super) fn record_hit(&self, idx: usize) {
        // Reload the entry, so that hits recorded by this or other threads since the lookup are
        // kept.
        let entry = TableEntry(self.entries[idx].load(Relaxed));
        if entry.freq() < FREQ_MAX {
            self.entries[idx].store(entry.with_hit().0, Relaxed);
        }
    }

    /// Replaces the entry at `idx` with one that has the same fragment.
    #[inline]
    pub(super) fn set(&mut self, idx: usize, entry: TableEntry) {
        *self.entries[idx].get_mut() = entry.0;
    }

    /// Returns whether an entry with `fragment` can be inserted without growing the part.
    pub(super) fn has_capacity(&self, fragment: u32) -> bool {
        if self.cap <= DENSE_CAP {
            return self.len() < self.cap;
        }
        (self.len() + 1) * 8 <= self.cap * 7
            && self.entries[self.home(fragment)..].iter().any(|entry| entry.load(Relaxed) == 0)
    }

    /// Inserts an entry after any others with the same fragment. Returns false if there is no
    /// capacity.
    pub(super) fn insert(&mut self, entry: TableEntry) -> bool {
        let fragment = entry.fragment();
        let home = self.home(fragment);
        let Some(run) = self.entries.get_mut(home..) else { return false };
        let mut carried = entry.0;
        for position in run {
            let position = position.get_mut();
            if *position == 0 {
                *position = carried;
                self.len_depth += 1;
                return true;
            }
            // Shift all entries from the first greater fragment onward one position to the right.
            if carried != entry.0 || TableEntry(*position).fragment() > fragment {
                core::mem::swap(position, &mut carried);
            }
        }
        unreachable!("the caller checks capacity before inserting")
    }

    /// Removes the entry at `idx` and shifts the displaced entries after it back by one.
    pub(super) fn remove(&mut self, mut idx: usize) {
        loop {
            let next = self
                .entries
                .get(idx + 1)
                .map_or(TableEntry(0), |entry| TableEntry(entry.load(Relaxed)));
            if next.0 == 0 || self.home(next.fragment()) == idx + 1 {
                break;
            }
            *self.entries[idx].get_mut() = next.0;
            idx += 1;
        }
        *self.entries[idx].get_mut() = 0;
        self.len_depth -= 1;
    }

    /// Plans a larger part with capacity for one more entry with `fragment`. Returns `None` if the
    /// part must be split instead.
    pub(super) fn plan_growth(&self, fragment: u32) -> Option<PartPlan> {
        let mut cap = if self.cap == 0 { 2 } else { cap_after(self.cap) };
        // Skip capacities that would be full immediately, such as the first one above the dense
        // range.
        while cap > DENSE_CAP && (self.len() + 1) * 8 > cap * 7 {
            cap = cap_after(cap);
        }
        let may_grow = cap <= PART_CAP_MAX || self.depth() >= DEPTH_MAX;
        may_grow.then(|| self.plan(cap, Some(fragment)))
    }

    /// Plans a part with capacity for `len` entries, where `len` is at most [`PART_LEN_MAX`].
    /// Returns `None` if this part is large enough.
    pub(super) fn plan_reserve(&self, len: u32) -> Option<PartPlan> {
        let mut cap = self.cap.max(2);
        while len > if cap <= DENSE_CAP { cap } else { cap * 7 / 8 } {
            cap = cap_after(cap);
        }
        (cap > self.cap).then(|| self.plan(cap, None))
    }

    /// Plans a part for the given sorted entries, with spare capacity.
    pub(super) fn plan_of(entries: &[TableEntry], depth: u32) -> PartPlan {
        let len = u32::try_from(entries.len()).expect("the part length fits in u32");
        let mut cap = 2;
        while cap * 3 < len * 4 {
            cap = cap_after(cap);
        }
        if cap <= DENSE_CAP {
            return PartPlan { cap, positions: cap as usize };
        }
        let mut at = 0;
        for entry in entries {
            at = home(entry.fragment(), depth, cap).max(at) + 1;
        }
        let overflow = overflow_len(cap);
        // Keep a free position after the last entry, so that one more insert succeeds for any
        // fragment.
        PartPlan { cap, positions: ((cap + overflow) as usize).max(at + 1) }
    }

    /// Builds a part from sorted entries according to `plan`.
    pub(super) fn build(
        entries: impl Iterator<Item = TableEntry>,
        depth: u32,
        plan: PartPlan,
    ) -> Self {
        let mut positions = Vec::with_capacity(plan.positions);
        positions.resize_with(plan.positions, || AtomicU64::new(0));
        let (mut at, mut len) = (0, 0);
        for entry in entries {
            if plan.cap > DENSE_CAP {
                at = home(entry.fragment(), depth, plan.cap).max(at);
            }
            *positions[at].get_mut() = entry.0;
            (at, len) = (at + 1, len + 1);
        }
        Self {
            entries: positions.into_boxed_slice(),
            cap: plan.cap,
            len_depth: depth << LEN_BITS | len,
        }
    }

    /// Returns a lower bound on the positions after shrinking, or `None` if the part is not
    /// oversized. O(1).
    pub(super) fn shrunk_len(&self) -> Option<usize> {
        self.shrunk_cap().map(|cap| cap as usize)
    }

    /// Plans a smaller part, if this one is oversized.
    pub(super) fn plan_shrinking(&self) -> Option<PartPlan> {
        self.shrunk_cap().map(|cap| self.plan(cap, None))
    }

    /// Returns the smallest lower capacity that the part would not soon outgrow, if any. Entry
    /// counts fluctuate, and a part should not stay large because of a brief peak.
    fn shrunk_cap(&self) -> Option<u32> {
        // Leave a few spare positions, or a fluctuating entry count would cause constant rebuilds.
        let spare = 2 + (self.len() / 16).min(6);
        let is_ample = |cap: &u32| (self.len() + spare) * 32 <= cap * 27;
        let smaller = |cap: &u32| (*cap > 2).then(|| cap_before(*cap)).filter(is_ample);
        let cap = core::iter::successors(smaller(&self.cap), smaller).last()?;
        self.is_spread_for(cap).then_some(cap)
    }

    /// Returns whether the entries at both ends would fit their share of `cap` positions. A client
    /// that deletes in about the order of a scan leaves one end as dense as before. In a smaller
    /// part its entries would form one run, which every lookup and removal has to cross.
    fn is_spread_for(&self, cap: u32) -> bool {
        let homes = &self.entries[..self.cap as usize];
        let fits = |sample: &[AtomicU64; SAMPLE_LEN]| {
            let count = sample.iter().filter(|entry| entry.load(Relaxed) != 0).count() as u64;
            16 * count * u64::from(self.cap) <= 15 * SAMPLE_LEN as u64 * u64::from(cap)
        };
        self.len() as usize <= SAMPLE_LEN
            || homes.last_chunk().is_none_or(fits) && homes.first_chunk().is_none_or(fits)
    }

    fn plan(&self, cap: u32, more: Option<u32>) -> PartPlan {
        if cap <= DENSE_CAP {
            return PartPlan { cap, positions: cap as usize };
        }
        let mut more = more;
        let depth = self.depth();
        let mut at = 0;
        for entry in self.iter(0) {
            if more.is_some_and(|fragment| fragment < entry.fragment()) {
                at = home(more.take().unwrap_or(0), depth, cap).max(at) + 1;
            }
            at = home(entry.fragment(), depth, cap).max(at) + 1;
        }
        if let Some(fragment) = more {
            at = home(fragment, depth, cap).max(at) + 1;
        }
        let overflow = overflow_len(cap);
        PartPlan { cap, positions: ((cap + overflow) as usize).max(at) }
    }

    /// Moves the entries to a new array according to `plan`, without reading any item.
    pub(super) fn rebuild(&mut self, plan: PartPlan) {
        *self = Self::build(self.iter(0), self.depth(), plan);
    }

    /// Iterates over the entries in order, starting at fragment `from`, which must be 0 or have
    /// this part's prefix.
    pub(super) fn iter(&self, from: u32) -> impl Iterator<Item = TableEntry> {
        let entries = self.entries.get(self.home(from)..).unwrap_or(&[]);
        entries
            .iter()
            .map(|entry| TableEntry(entry.load(Relaxed)))
            .filter(move |entry| entry.0 != 0 && entry.fragment() >= from)
    }

    /// Asserts the invariants of this module.
    pub(super) fn check_invariants(&self) {
        let mut before = 0;
        let mut len = 0u32;
        for (idx, entry) in self.entries.iter().enumerate() {
            let entry = TableEntry(entry.load(Relaxed));
            if entry.0 == 0 {
                continue;
            }
            len += 1;
            assert!(entry.fragment() >= before, "fragments never decrease");
            before = entry.fragment();
            let home = self.home(before);
            assert!(home <= idx, "no entry is before its home position");
            let gap = self.entries[home..idx].iter().any(|entry| entry.load(Relaxed) == 0);
            assert!(!gap, "no gap separates an entry from its home position");
        }
        assert!(len == self.len(), "the entry count is correct");
        assert!(
            self.depth() >= DEPTH_MAX || len <= PART_CAP_MAX,
            "the part is within the size limit"
        );
    }
}

/// The dimensions of a part to be built.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartPlan {
    cap: u32,
    positions: usize,
}

impl PartPlan {
    /// Returns the number of positions, including overflow positions.
    pub(super) fn positions(self) -> usize {
        self.positions
    }

    /// Returns the bytes that the new part will be charged.
    pub(super) fn charge(self) -> u64 {
        charge_of(self.positions)
    }
}

fn charge_of(entries: usize) -> u64 {
    if entries == 0 { 0 } else { u64::try_from(entries * 8).unwrap_or(u64::MAX) + ALLOC_CHARGE }
}

/// Counts the entries with a fragment less than `fragment` in a group that starts at its home
/// position. No such entry follows an empty position.
///
/// The code is branchless. An entry's distance from its home is unpredictable, and a misprediction
/// would keep the CPU from starting the next lookup while this one waits for memory.
#[inline]
fn count_lesser(group: &[AtomicU64; GROUP_LEN], fragment: u32) -> usize {
    // Subtracting 1 wraps an empty position to the maximum value, so that it is never counted.
    let end = TableEntry::new(fragment, 0, Location::NONE).0.saturating_sub(1);
    group.iter().map(|entry| usize::from(entry.load(Relaxed).wrapping_sub(1) < end)).sum()
}

/// Returns the home position of `fragment`, computed from the bits after the part's shared prefix.
#[inline]
fn home(fragment: u32, depth: u32, cap: u32) -> usize {
    let own = fragment << depth & ((1 << FRAGMENT_BITS) - 1);
    ((u64::from(own) * u64::from(cap)) >> FRAGMENT_BITS & 0xFFFF_FFFF) as usize
}

/// Returns the number of overflow positions after the last home position. More are rarely needed at
/// a load factor of 7/8, and the table grows if they run out.
fn overflow_len(cap: u32) -> u32 {
    (cap / 32 + 2).min(cap / 64 + 4).min(32)
}

/// Returns the next larger capacity. Capacities are the even numbers up to 32, then 8 to 15 times a
/// power of two (docs/design/engine.md).
fn cap_after(cap: u32) -> u32 {
    cap + step_of(cap)
}

/// Returns the next smaller capacity. `cap` must be greater than 2.
fn cap_before(cap: u32) -> u32 {
    cap - step_of(cap - 1)
}

/// Returns the step between two consecutive capacities, where `cap` is the lower one or lies
/// between them.
fn step_of(cap: u32) -> u32 {
    ((1 << cap.ilog2()) / 8).max(2)
}
