//! One array of words in robin-hood order.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ringhold_types::prefetch::Hint;

use super::{FREQ_MAX, Location, TableEntry};
use crate::hash::FRAGMENT_BITS;

/// Up to this capacity a part is a dense sorted array.
const DENSE_CAP: u32 = 8;
/// Bytes charged for the allocation of a part beside its words.
const ALLOC_CHARGE: u64 = 16;
/// The words that are compared at once: nearly all stand nearer to their homes.
const GROUP_LEN: usize = 4;
/// A part of this depth is split no further: its words share nearly all of what tells them apart.
const DEPTH_MAX: u32 = 20;

/// The words from where a fragment is looked up first.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run<'t> {
    words: &'t [AtomicU64],
    /// The index of the first.
    idx: usize,
}

impl Run<'_> {
    /// No words.
    pub(crate) const EMPTY: Self = Self { words: &[], idx: 0 };

    /// Where the first one is, if there is any.
    #[inline(always)]
    pub(crate) fn hint(self) -> Option<Hint> {
        self.words.first().map(Hint::of)
    }

    /// The first word of `fragment` that `matches`, and its index. The words of one fragment are neighbours.
    #[inline(always)]
    pub(crate) fn find(
        self,
        fragment: u32,
        mut matches: impl FnMut(TableEntry) -> bool,
    ) -> Option<(usize, TableEntry)> {
        let passed = self.words.first_chunk().map_or(0, |group| lesser(group, fragment));
        for (place, word) in self.words.iter().enumerate().skip(passed) {
            let word = TableEntry(word.load(Relaxed));
            if word.0 == 0 || word.fragment() > fragment {
                return None;
            }
            if word.fragment() == fragment && matches(word) {
                return Some((self.idx + place, word));
            }
        }
        None
    }
}

/// One array of words: a slot's whole table, or those whose fragments begin with the same `depth` bits.
#[derive(Debug, Default)]
pub(super) struct Part {
    words: Box<[AtomicU64]>,
    cap: u32,
    /// The number of words, and above them the depth.
    len_depth: u32,
}

/// A part has at most so many places, the tail aside: no rebuild moves more words (G5 of the design).
pub(super) const PART_CAP_MAX: u32 = 32 * 1024;
/// The most words of a part with so many places.
pub(super) const PART_LEN_MAX: u32 = PART_CAP_MAX / 8 * 7;
const LEN_BITS: u32 = 24;

impl Part {
    /// A part without words.
    pub(super) fn empty(depth: u32) -> Self {
        Self { words: Box::default(), cap: 0, len_depth: depth << LEN_BITS }
    }

    /// The number of words.
    #[inline]
    pub(super) fn len(&self) -> u32 {
        self.len_depth & ((1 << LEN_BITS) - 1)
    }

    /// How many leading bits all its fragments share.
    #[inline]
    pub(super) fn depth(&self) -> u32 {
        self.len_depth >> LEN_BITS
    }

    /// The bytes charged for it.
    pub(super) fn charge(&self) -> u64 {
        charge_of(self.words.len())
    }

    #[inline]
    fn home(&self, fragment: u32) -> usize {
        if self.cap <= DENSE_CAP { 0 } else { home(fragment, self.depth(), self.cap) }
    }

    /// The words from where `fragment` is looked up first; `base` is what the indexes of this part's words begin with.
    #[inline(always)]
    pub(super) fn run(&self, fragment: u32, base: usize) -> Run<'_> {
        let home = self.home(fragment);
        Run { words: self.words.get(home..).unwrap_or_default(), idx: base | home }
    }

    /// The word at `idx`; 0 when the place is empty, `None` when there is none.
    #[inline]
    pub(super) fn word(&self, idx: usize) -> Option<TableEntry> {
        self.words.get(idx).map(|word| TableEntry(word.load(Relaxed)))
    }

    /// Counts a hit on the word at `idx`; the word is not written when it has them all.
    #[inline]
    pub(super) fn bump(&self, idx: usize) {
        // As it is now: hits since it was found count, here and of others.
        let word = TableEntry(self.words[idx].load(Relaxed));
        if word.freq() < FREQ_MAX {
            self.words[idx].store(word.hit().0, Relaxed);
        }
    }

    /// Replaces the word at `idx` by one of the same fragment.
    #[inline]
    pub(super) fn set(&mut self, idx: usize, word: TableEntry) {
        *self.words[idx].get_mut() = word.0;
    }

    /// Whether one more word of `fragment` can be inserted as the table is.
    pub(super) fn has_room(&self, fragment: u32) -> bool {
        if self.cap <= DENSE_CAP {
            return self.len() < self.cap;
        }
        (self.len() + 1) * 8 <= self.cap * 7
            && self.words[self.home(fragment)..].iter().any(|word| word.load(Relaxed) == 0)
    }

    /// Inserts `word`, behind those of equal fragment. False when there is no room.
    pub(super) fn insert(&mut self, word: TableEntry) -> bool {
        let fragment = word.fragment();
        let home = self.home(fragment);
        let Some(run) = self.words.get_mut(home..) else { return false };
        let mut carried = word.0;
        for place in run {
            let place = place.get_mut();
            if *place == 0 {
                *place = carried;
                self.len_depth += 1;
                return true;
            }
            // Everything from the first greater fragment on moves right by one.
            if carried != word.0 || TableEntry(*place).fragment() > fragment {
                core::mem::swap(place, &mut carried);
            }
        }
        unreachable!("room was checked before an insert")
    }

    /// Removes the word at `idx`.
    pub(super) fn remove(&mut self, mut idx: usize) {
        loop {
            let next = self
                .words
                .get(idx + 1)
                .map_or(TableEntry(0), |word| TableEntry(word.load(Relaxed)));
            if next.0 == 0 || self.home(next.fragment()) == idx + 1 {
                break;
            }
            *self.words[idx].get_mut() = next.0;
            idx += 1;
        }
        *self.words[idx].get_mut() = 0;
        self.len_depth -= 1;
    }

    /// The plan of a larger part that has room for one more word of `fragment`; `None` when it has to be split.
    pub(super) fn plan_growth(&self, fragment: u32) -> Option<Plan> {
        let mut cap = if self.cap == 0 { 2 } else { cap_after(self.cap) };
        // The first capacity of a part that is no longer dense would be full at once.
        while cap > DENSE_CAP && (self.len() + 1) * 8 > cap * 7 {
            cap = cap_after(cap);
        }
        let may_grow = cap <= PART_CAP_MAX || self.depth() >= DEPTH_MAX;
        may_grow.then(|| self.plan(cap, Some(fragment)))
    }

    /// The plan of a part that has room for `len` words, [`PART_LEN_MAX`] at most; `None`: this one has.
    pub(super) fn plan_reserve(&self, len: u32) -> Option<Plan> {
        let mut cap = self.cap.max(2);
        while len > if cap <= DENSE_CAP { cap } else { cap * 7 / 8 } {
            cap = cap_after(cap);
        }
        (cap > self.cap).then(|| self.plan(cap, None))
    }

    /// The plan of a part of these words in order, with room to grow.
    pub(super) fn plan_of(words: &[TableEntry], depth: u32) -> Plan {
        let len = u32::try_from(words.len()).expect("a part is short");
        let mut cap = 2;
        while cap * 3 < len * 4 {
            cap = cap_after(cap);
        }
        if cap <= DENSE_CAP {
            return Plan { cap, words: cap as usize };
        }
        let mut at = 0;
        for word in words {
            at = home(word.fragment(), depth, cap).max(at) + 1;
        }
        let tail = tail_of(cap);
        // At least one place is free behind all words, so that another word has room wherever it belongs.
        Plan { cap, words: ((cap + tail) as usize).max(at + 1) }
    }

    /// A part of these words in order, as planned.
    pub(super) fn build(words: impl Iterator<Item = TableEntry>, depth: u32, plan: Plan) -> Self {
        let mut places = Vec::with_capacity(plan.words);
        places.resize_with(plan.words, || AtomicU64::new(0));
        let (mut at, mut len) = (0, 0);
        for word in words {
            if plan.cap > DENSE_CAP {
                at = home(word.fragment(), depth, plan.cap).max(at);
            }
            *places[at].get_mut() = word.0;
            (at, len) = (at + 1, len + 1);
        }
        Self { words: places.into_boxed_slice(), cap: plan.cap, len_depth: depth << LEN_BITS | len }
    }

    /// At least so many places a smaller part has, if this one is far from full; O(1).
    pub(super) fn shrunk_len(&self) -> Option<usize> {
        self.shrunk_cap().map(|cap| cap as usize)
    }

    /// The plan of a smaller table, if this one is far from full.
    pub(super) fn plan_shrinking(&self) -> Option<Plan> {
        self.shrunk_cap().map(|cap| self.plan(cap, None))
    }

    /// The least capacity that is not soon outgrown: entries come and go, and a table that had a few more once is not to stay
    /// large for that.
    fn shrunk_cap(&self) -> Option<u32> {
        // Some words beyond that, or a table whose entries come and go would be rebuilt all the time.
        let spare = 2 + (self.len() / 16).min(6);
        let is_ample = |cap: &u32| (self.len() + spare) * 32 <= cap * 27;
        let smaller = |cap: &u32| (*cap > 2).then(|| cap_before(*cap)).filter(is_ample);
        core::iter::successors(smaller(&self.cap), smaller).last()
    }

    fn plan(&self, cap: u32, more: Option<u32>) -> Plan {
        if cap <= DENSE_CAP {
            return Plan { cap, words: cap as usize };
        }
        let mut more = more;
        let depth = self.depth();
        let mut at = 0;
        for word in self.iter(0) {
            if more.is_some_and(|fragment| fragment < word.fragment()) {
                at = home(more.take().unwrap_or(0), depth, cap).max(at) + 1;
            }
            at = home(word.fragment(), depth, cap).max(at) + 1;
        }
        if let Some(fragment) = more {
            at = home(fragment, depth, cap).max(at) + 1;
        }
        let tail = tail_of(cap);
        Plan { cap, words: ((cap + tail) as usize).max(at) }
    }

    /// Moves the words to an array as planned. No item is touched.
    pub(super) fn rebuild(&mut self, plan: Plan) {
        *self = Self::build(self.iter(0), self.depth(), plan);
    }

    /// The words from fragment `from` on, in order; `from` has the bits that the part shares, or is 0.
    pub(super) fn iter(&self, from: u32) -> impl Iterator<Item = TableEntry> {
        let words = self.words.get(self.home(from)..).unwrap_or(&[]);
        words
            .iter()
            .map(|word| TableEntry(word.load(Relaxed)))
            .filter(move |word| word.0 != 0 && word.fragment() >= from)
    }

    /// Asserts the invariants of this module.
    pub(super) fn check_invariants(&self) {
        let mut before = 0;
        let mut len = 0u32;
        for (idx, word) in self.words.iter().enumerate() {
            let word = TableEntry(word.load(Relaxed));
            if word.0 == 0 {
                continue;
            }
            len += 1;
            assert!(word.fragment() >= before, "fragments never descend");
            before = word.fragment();
            let home = self.home(before);
            assert!(home <= idx, "no word stands left of its home");
            let gap = self.words[home..idx].iter().any(|word| word.load(Relaxed) == 0);
            assert!(!gap, "a word is reached from its home");
        }
        assert!(len == self.len(), "the words are counted");
        assert!(self.depth() >= DEPTH_MAX || len <= PART_CAP_MAX, "a part is bounded");
    }
}

/// The shape of a part to be built.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    cap: u32,
    words: usize,
}

impl Plan {
    /// The number of its places.
    pub(super) fn words(self) -> usize {
        self.words
    }

    /// The bytes that the part will be charged.
    pub(super) fn charge(self) -> u64 {
        charge_of(self.words)
    }
}

fn charge_of(words: usize) -> u64 {
    if words == 0 { 0 } else { u64::try_from(words * 8).unwrap_or(u64::MAX) + ALLOC_CHARGE }
}

/// How many of these words, which stand from the home of `fragment` on, have a lesser one. Behind an empty place none has.
///
/// There is no branch in it: how far a word stands from its home cannot be guessed, and a processor that guesses wrong does not
/// begin the next look-up while this one waits for memory.
#[inline]
fn lesser(group: &[AtomicU64; GROUP_LEN], fragment: u32) -> usize {
    // An empty place is the greatest word, less one.
    let end = TableEntry::new(fragment, 0, Location::NONE).0.saturating_sub(1);
    group.iter().map(|word| usize::from(word.load(Relaxed).wrapping_sub(1) < end)).sum()
}

/// Where a word of `fragment` belongs in a part of this depth: by the bits behind those that the part shares.
#[inline]
fn home(fragment: u32, depth: u32, cap: u32) -> usize {
    let own = fragment << depth & ((1 << FRAGMENT_BITS) - 1);
    ((u64::from(own) * u64::from(cap)) >> FRAGMENT_BITS & 0xFFFF_FFFF) as usize
}

/// The places behind those that are homes, for the words that are moved there: few more are ever needed where 7 of 8 places
/// are taken, and a table that needs one is enlarged.
fn tail_of(cap: u32) -> u32 {
    (cap / 32 + 2).min(cap / 64 + 4).min(32)
}

/// The capacity after `cap`: even numbers up to 32, then 8 to 15 times powers of two (docs/decisions/0031).
fn cap_after(cap: u32) -> u32 {
    cap + step_of(cap)
}

/// The capacity before `cap`, which is over 2.
fn cap_before(cap: u32) -> u32 {
    cap - step_of(cap - 1)
}

/// From one capacity to the next, where `cap` is the lower one or between the two.
fn step_of(cap: u32) -> u32 {
    ((1 << cap.ilog2()) / 8).max(2)
}
