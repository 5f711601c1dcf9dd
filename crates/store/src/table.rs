//! The hash table of one slot: an array of 8-byte entries sorted by hash fragment.
//!
//! The table uses Robin Hood ordering without wraparound. An entry is at or after its home
//! position, and all entries are sorted by fragment, so scan order equals array order at any
//! capacity (Celis, "Robin Hood Hashing", 1986; Amble and Knuth, "Ordered hash tables", 1974). Up
//! to a capacity of 8, the array is dense and every home position is 0.
//!
//! A table that outgrows 32 K positions is split into parts by the leading fragment bits. Each part
//! splits independently when it is full (extendible hashing: Fagin et al., TODS 1979). This
//! preserves the order and bounds the number of entries that one rebuild moves.
//!
//! Entry layout: 26 bits of fragment, 2 of frequency, 20 of segment id and 16 of offset / 4. Zero
//! means empty, because segment ids start at 1.
//!
//! Invariants:
//!
//! - Fragments never decrease.
//! - No entry is before its home position.
//! - No position between an entry and its home is empty.
//! - Exactly `len` positions are occupied.

mod counts;
mod part;
mod used;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem;

use ringhold_types::entry::Lifetime;

use crate::entry::Eviction;
use crate::hash::FRAGMENT_BITS;
pub(crate) use counts::Counts;
use counts::PackedCounts;
pub(crate) use part::Run;
use part::{PART_CAP_MAX, PART_LEN_MAX, Part};
pub(crate) use used::UsedTables;

const FREQ_SHIFT: u32 = 36;
const LOCATION_MASK: u64 = (1 << FREQ_SHIFT) - 1;
/// Maximum access frequency that a table entry can record.
pub const FREQ_MAX: u8 = 3;

/// One 64-bit entry of a table: a key's hash fragment, its access frequency and its item's
/// location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TableEntry(pub(crate) u64);

const _: () = assert!(size_of::<TableEntry>() == 8, "a table entry takes 8 bytes");

impl TableEntry {
    #[inline]
    pub(crate) fn new(fragment: u32, freq: u8, location: Location) -> Self {
        Self(
            u64::from(fragment) << (64 - FRAGMENT_BITS)
                | u64::from(freq & 3) << FREQ_SHIFT
                | location.0,
        )
    }

    #[inline]
    pub(crate) fn fragment(self) -> u32 {
        (self.0 >> (64 - FRAGMENT_BITS)) as u32
    }

    #[inline]
    pub(crate) fn freq(self) -> u8 {
        ((self.0 >> FREQ_SHIFT) & 3) as u8
    }

    #[inline]
    pub(crate) fn location(self) -> Location {
        Location(self.0 & LOCATION_MASK)
    }

    /// Returns the entry with its frequency incremented, saturating at the maximum.
    #[inline]
    pub(crate) fn with_hit(self) -> Self {
        if self.freq() == FREQ_MAX { self } else { Self(self.0 + (1 << FREQ_SHIFT)) }
    }
}

/// The address of an item: a segment id and an offset within that segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location(u64);

impl Location {
    /// The null location, which refers to no item.
    pub(crate) const NONE: Self = Self(0);

    pub(crate) fn new(seg: u32, offset: usize) -> Self {
        let units = u64::try_from(offset / 4).unwrap_or(u64::MAX);
        assert!(seg > 0 && seg < 1 << 20, "the segment id is nonzero and fits in 20 bits");
        assert!(units < 1 << 16, "the offset fits in 16 bits");
        Self(u64::from(seg) << 16 | units)
    }

    #[inline]
    pub(crate) fn seg(self) -> usize {
        (self.0 >> 16 & 0xF_FFFF) as usize
    }

    #[inline]
    pub(crate) fn offset(self) -> usize {
        (self.0 & 0xFFFF) as usize * 4
    }
}

/// The hash table of one slot in one namespace.
#[derive(Debug)]
pub(crate) struct Table {
    parts: TableStorage,
    /// Unused once the table has been split.
    counts: PackedCounts,
}

const _: () = assert!(size_of::<Table>() == 32, "the directory takes 32 bytes per slot");

/// The storage of a table. Nearly all tables have a single part. Split tables are boxed so that
/// `Table` stays 32 bytes.
#[derive(Debug)]
enum TableStorage {
    One(Part),
    Many(Box<SplitTable>),
}

/// The parts and directory of a table that has been split.
#[derive(Debug)]
struct SplitTable {
    parts: Vec<Part>,
    /// Maps the leading `bits` bits of a fragment to a part number. A part with a smaller depth
    /// occupies several consecutive rows.
    directory: Vec<u16>,
    bits: u32,
    len: usize,
    counts: Counts,
}

/// Number of low bits of an entry's index that hold its position. The higher bits hold the part
/// number.
const POSITION_BITS: u32 = 20;
const POSITION_MASK: usize = (1 << POSITION_BITS) - 1;
/// Maximum number of entries that a table is presized for, equal to the number of distinct
/// fragments.
const RESERVED_MAX: u64 = 1 << FRAGMENT_BITS;
/// A split table with fewer entries than this is merged into a single part.
const MERGE_LEN: usize = 4096;
/// Returns an upper bound on the bytes of a split table's metadata, excluding the parts' arrays.
fn split_charge(parts: usize, rows: usize) -> u64 {
    let bytes =
        size_of::<SplitTable>() + 2 * parts * size_of::<Part>() + 2 * rows * size_of::<u16>();
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

impl Default for Table {
    fn default() -> Self {
        Self { parts: TableStorage::One(Part::default()), counts: PackedCounts::default() }
    }
}

impl SplitTable {
    #[inline]
    fn part_idx(&self, fragment: u32) -> usize {
        let row = fragment >> (FRAGMENT_BITS - self.bits);
        usize::from(self.directory[row as usize])
    }

    /// Returns the base index and the part that covers `fragment`.
    #[cold]
    fn part(&self, fragment: u32) -> (usize, &Part) {
        let part_idx = self.part_idx(fragment);
        (part_idx << POSITION_BITS, &self.parts[part_idx])
    }

    /// Resolves an entry's index to its part and its position in that part.
    #[cold]
    fn resolve(&self, idx: usize) -> (&Part, usize) {
        (&self.parts[idx >> POSITION_BITS], idx & POSITION_MASK)
    }

    #[cold]
    fn resolve_mut(&mut self, idx: usize) -> (&mut Part, usize) {
        (&mut self.parts[idx >> POSITION_BITS], idx & POSITION_MASK)
    }

    fn charge(&self) -> u64 {
        split_charge(self.parts.len(), self.directory.len())
    }

    /// Iterates over the part numbers in fragment order, starting at the part that covers `from`.
    fn part_idxs(&self, from: u32) -> impl Iterator<Item = usize> {
        let first = (from >> (FRAGMENT_BITS - self.bits)) as usize;
        let mut last = None;
        self.directory[first.min(self.directory.len())..].iter().filter_map(move |&part_idx| {
            (last.replace(part_idx) != Some(part_idx)).then_some(usize::from(part_idx))
        })
    }

    /// Replaces the part that covers `fragment` with its two halves, `low` and `high`.
    fn split(&mut self, fragment: u32, low: Part, high: Part) {
        if low.depth() > self.bits {
            self.directory =
                self.directory.iter().flat_map(|&part_idx| [part_idx, part_idx]).collect();
            self.bits += 1;
        }
        let part_idx = self.part_idx(fragment);
        let new = u16::try_from(self.parts.len()).expect("the part count fits in u16");
        let span = 1 << (self.bits - low.depth());
        let rows = self.directory.iter().position(|&row| usize::from(row) == part_idx);
        let first = rows.expect("every part has a directory row");
        self.directory[first + span..first + 2 * span].fill(new);
        self.parts[part_idx] = low;
        self.parts.push(high);
    }
}

impl Table {
    /// Returns the number of entries.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        match &self.parts {
            TableStorage::One(part) => part.len() as usize,
            TableStorage::Many(split) => split.len,
        }
    }

    #[inline]
    pub(crate) fn counts(&self) -> Counts {
        match &self.parts {
            TableStorage::One(_) => self.counts.into(),
            TableStorage::Many(split) => split.counts,
        }
    }

    #[inline]
    fn set_counts(&mut self, counts: Counts) {
        match &mut self.parts {
            TableStorage::One(_) => self.counts = PackedCounts::of(counts),
            TableStorage::Many(split) => split.counts = counts,
        }
    }

    /// Returns the total bytes of the slot's items.
    pub(crate) fn item_bytes(&self) -> u64 {
        self.counts().item_bytes
    }

    /// Returns the number of the slot's entries that may be evicted.
    pub(crate) fn evictable_count(&self, eviction: Eviction) -> u64 {
        self.counts().evictable(eviction, self.len() as u64)
    }

    /// Records that an item's length changed from `before` to `after` bytes, where 0 means no item.
    #[inline]
    pub(crate) fn record_len(&mut self, before: usize, after: usize) {
        let mut counts = self.counts();
        counts.item_bytes = counts.item_bytes + after as u64 - before as u64;
        self.set_counts(counts);
    }

    /// See [`Counts::record_lifetime`].
    #[inline]
    pub(crate) fn record_lifetime(&mut self, before: Lifetime, after: Lifetime) {
        let mut counts = self.counts();
        counts.record_lifetime(before, after);
        self.set_counts(counts);
    }

    /// Returns an upper bound on the extra memory that the table needs at any moment while `count`
    /// entries are inserted, not counting the new entries' own positions. O(1).
    pub(crate) fn growth_charge_max(&self, count: usize) -> u64 {
        let TableStorage::Many(split) = &self.parts else { return 3 * self.charge() };
        // One part is rebuilt at a time, while its old array still exists. Each insert may leave a
        // part larger by a step, which is at most an eighth and a split's spare positions.
        let part = u64::from(PART_CAP_MAX) * size_of::<TableEntry>() as u64;
        let grown = count.min(split.parts.len()) as u64;
        2 * part + grown * (part / 4) + 3 * split.charge()
    }

    /// Returns the bytes charged for the table. O(parts).
    pub(crate) fn charge(&self) -> u64 {
        match &self.parts {
            TableStorage::One(part) => part.charge(),
            TableStorage::Many(split) => {
                split.charge() + split.parts.iter().map(Part::charge).sum::<u64>()
            }
        }
    }

    #[inline]
    fn part(&self, fragment: u32) -> (usize, &Part) {
        match &self.parts {
            TableStorage::One(part) => (0, part),
            TableStorage::Many(split) => split.part(fragment),
        }
    }

    fn part_mut(&mut self, fragment: u32) -> &mut Part {
        match &mut self.parts {
            TableStorage::One(part) => part,
            TableStorage::Many(split) => {
                let part_idx = split.part_idx(fragment);
                &mut split.parts[part_idx]
            }
        }
    }

    /// Resolves an entry's index to its part and its position in that part.
    #[inline]
    fn resolve(&mut self, idx: usize) -> (&mut Part, usize) {
        match &mut self.parts {
            TableStorage::One(part) => (part, idx),
            TableStorage::Many(split) => split.resolve_mut(idx),
        }
    }

    /// Returns the entries starting at the home position of `fragment`.
    #[inline(always)]
    pub(crate) fn run(&self, fragment: u32) -> Run<'_> {
        let (base, part) = self.part(fragment);
        part.run(fragment, base)
    }

    /// Returns the index and value of the first entry that has `fragment` and satisfies `matches`.
    #[inline]
    pub(crate) fn find(
        &self,
        fragment: u32,
        matches: impl FnMut(TableEntry) -> bool,
    ) -> Option<(usize, TableEntry)> {
        self.run(fragment).find(fragment, matches)
    }

    /// Returns the entry at `idx` if there is one and it has the given fragment.
    #[inline]
    pub(crate) fn entry(&self, idx: usize, fragment: u32) -> Option<TableEntry> {
        match &self.parts {
            TableStorage::One(part) => part.entry(idx),
            TableStorage::Many(split) => {
                split.parts.get(idx >> POSITION_BITS)?.entry(idx & POSITION_MASK)
            }
        }
        .filter(|entry| entry.0 != 0 && entry.fragment() == fragment)
    }

    /// Increments the frequency of the entry at `idx`. Skips the write if the frequency is at its
    /// maximum.
    #[inline]
    pub(crate) fn record_hit(&self, idx: usize) {
        match &self.parts {
            TableStorage::One(part) => part.record_hit(idx),
            TableStorage::Many(split) => {
                let (part, position) = split.resolve(idx);
                part.record_hit(position);
            }
        }
    }

    /// Replaces the entry at `idx` with one that has the same fragment.
    #[inline]
    pub(crate) fn set(&mut self, idx: usize, entry: TableEntry) {
        let (part, position) = self.resolve(idx);
        part.set(position, entry);
    }

    /// Returns the number of entries that move if the part covering `fragment` grows.
    pub(crate) fn growth_moves(&self, fragment: u32) -> u64 {
        u64::from(self.part(fragment).1.len())
    }

    /// Returns whether an entry with `fragment` can be inserted without growing the table.
    pub(crate) fn has_capacity(&self, fragment: u32) -> bool {
        self.part(fragment).1.has_capacity(fragment)
    }

    /// Inserts an entry after any others with the same fragment. Returns false if there is no
    /// capacity.
    pub(crate) fn insert(&mut self, entry: TableEntry) -> bool {
        let is_inserted = self.part_mut(entry.fragment()).insert(entry);
        if let TableStorage::Many(split) = &mut self.parts {
            split.len += usize::from(is_inserted);
        }
        is_inserted
    }

    /// Removes the entry at `idx`.
    pub(crate) fn remove(&mut self, idx: usize) {
        let (part, position) = self.resolve(idx);
        part.remove(position);
        if let TableStorage::Many(split) = &mut self.parts {
            split.len -= 1;
        }
    }

    /// Plans a growth or split that adds capacity for one more entry with `fragment`.
    pub(crate) fn plan_growth(&self, fragment: u32) -> RebuildPlan {
        let (_, part) = self.part(fragment);
        if let Some(plan) = part.plan_growth(fragment) {
            return RebuildPlan { fragment, charge: plan.charge(), shape: RebuildKind::Part(plan) };
        }
        self.plan_split(fragment)
    }

    /// Plans the next step in presizing the part covering `fragment` for a table of `len` entries.
    /// Returns `None` if the part is large enough.
    pub(crate) fn plan_reserve(&self, fragment: u32, len: u64) -> Option<RebuildPlan> {
        let (_, part) = self.part(fragment);
        match u32::try_from(len.min(RESERVED_MAX) >> part.depth()) {
            Ok(own @ ..=PART_LEN_MAX) => {
                let plan = part.plan_reserve(own)?;
                Some(RebuildPlan {
                    fragment,
                    charge: plan.charge(),
                    shape: RebuildKind::Part(plan),
                })
            }
            _ => Some(self.plan_split(fragment)),
        }
    }

    fn plan_split(&self, fragment: u32) -> RebuildPlan {
        let (_, part) = self.part(fragment);
        let depth = part.depth() + 1;
        let entries: Vec<TableEntry> = part.iter(0).collect();
        let bit = 1 << (FRAGMENT_BITS - depth);
        let (low, high) =
            entries.split_at(entries.partition_point(|entry| entry.fragment() & bit == 0));
        let plans = SplitPlans { low: Part::plan_of(low, depth), high: Part::plan_of(high, depth) };
        let lists = match &self.parts {
            TableStorage::One(_) => split_charge(2, 2),
            TableStorage::Many(split) => {
                split_charge(split.parts.len() + 1, 2 * split.directory.len())
            }
        };
        let charge = plans.low.charge() + plans.high.charge() + lists;
        RebuildPlan { fragment, charge, shape: RebuildKind::Split(plans) }
    }

    /// Returns a lower bound on the positions after shrinking, or `None` if the table would not
    /// shrink. This is O(1), whereas building the plan visits every entry.
    pub(crate) fn shrunk_len(&self, fragment: u32) -> Option<usize> {
        match &self.parts {
            TableStorage::Many(split) if split.len < MERGE_LEN => Some(split.len),
            TableStorage::One(_) | TableStorage::Many(_) => self.part(fragment).1.shrunk_len(),
        }
    }

    /// Plans to shrink the part covering `fragment` if it is oversized, or to merge all parts if
    /// few entries remain.
    pub(crate) fn plan_shrinking(&self, fragment: u32) -> Option<RebuildPlan> {
        if let TableStorage::Many(split) = &self.parts
            && split.len < MERGE_LEN
        {
            let entries: Vec<TableEntry> = self.iter(0).collect();
            let plan = Part::plan_of(&entries, 0);
            return Some(RebuildPlan {
                fragment,
                charge: plan.charge(),
                shape: RebuildKind::Merge(plan),
            });
        }
        let plan = self.part(fragment).1.plan_shrinking()?;
        Some(RebuildPlan { fragment, charge: plan.charge(), shape: RebuildKind::Part(plan) })
    }

    /// Executes `plan` without reading any item. Returns the number of entries moved and the bytes
    /// that the caller should release.
    pub(crate) fn rebuild(&mut self, plan: RebuildPlan) -> (usize, u64) {
        let before = self.charge();
        let moved = match plan.shape {
            RebuildKind::Part(shape) => {
                let part = self.part_mut(plan.fragment);
                part.rebuild(shape);
                part.len() as usize
            }
            RebuildKind::Split(plans) => self.split(plan.fragment, plans),
            RebuildKind::Merge(shape) => {
                let entries: Vec<TableEntry> = self.iter(0).collect();
                self.counts = PackedCounts::of(self.counts());
                self.parts = TableStorage::One(Part::build(entries.iter().copied(), 0, shape));
                entries.len()
            }
        };
        // The old table and the plan were both charged. Release the excess over the new size.
        let freed = (before + plan.charge).saturating_sub(self.charge());
        (moved, freed)
    }

    fn split(&mut self, fragment: u32, plans: SplitPlans) -> usize {
        if let TableStorage::One(part) = &mut self.parts {
            let part = mem::replace(part, Part::empty(0));
            let len = part.len() as usize;
            let split = SplitTable {
                parts: alloc::vec![part],
                directory: alloc::vec![0],
                bits: 0,
                len,
                counts: self.counts.into(),
            };
            self.parts = TableStorage::Many(Box::new(split));
        }
        let TableStorage::Many(split) = &mut self.parts else { return 0 };
        let part_idx = split.part_idx(fragment);
        let part = mem::replace(&mut split.parts[part_idx], Part::empty(0));
        let depth = part.depth() + 1;
        let entries: Vec<TableEntry> = part.iter(0).collect();
        let bit = 1 << (FRAGMENT_BITS - depth);
        let (low, high) =
            entries.split_at(entries.partition_point(|entry| entry.fragment() & bit == 0));
        let (low, high) = (
            Part::build(low.iter().copied(), depth, plans.low),
            Part::build(high.iter().copied(), depth, plans.high),
        );
        split.split(fragment, low, high);
        entries.len()
    }

    /// Iterates over the entries in fragment order, starting at fragment `from`.
    pub(crate) fn iter(&self, from: u32) -> impl Iterator<Item = TableEntry> {
        let (one, many) = match &self.parts {
            TableStorage::One(part) => (Some(part.iter(from)), None),
            TableStorage::Many(split) => (None, Some(split)),
        };
        let many = many.into_iter().flat_map(move |split| {
            // All fragments in later parts are greater than `from`.
            split.part_idxs(from).enumerate().flat_map(move |(idx, part_idx)| {
                split.parts[part_idx].iter(if idx == 0 { from } else { 0 })
            })
        });
        one.into_iter().flatten().chain(many)
    }

    /// Asserts the invariants of this module.
    pub(crate) fn check_invariants(&self) {
        match &self.parts {
            TableStorage::One(part) => part.check_invariants(),
            TableStorage::Many(split) => {
                split.parts.iter().for_each(Part::check_invariants);
                let len: usize = split.parts.iter().map(|part| part.len() as usize).sum();
                assert!(len == split.len, "the entry count matches the parts");
                assert!(
                    split.directory.len() == 1 << split.bits,
                    "the directory has a row for every prefix"
                );
                let shared: usize =
                    split.parts.iter().map(|part| 1 << (split.bits - part.depth())).sum();
                assert!(shared == split.directory.len(), "the parts cover the whole directory");
                let mut before = 0;
                for entry in self.iter(0) {
                    assert!(entry.fragment() >= before, "fragments never decrease");
                    before = entry.fragment();
                }
            }
        }
    }
}

/// A planned resize, split or merge of a table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RebuildPlan {
    /// A fragment in the part to rebuild.
    fragment: u32,
    charge: u64,
    shape: RebuildKind,
}

/// The plans for the two halves of a part that is split.
#[derive(Clone, Copy, Debug)]
struct SplitPlans {
    low: part::PartPlan,
    high: part::PartPlan,
}

#[derive(Clone, Copy, Debug)]
enum RebuildKind {
    Part(part::PartPlan),
    Split(SplitPlans),
    Merge(part::PartPlan),
}

impl RebuildPlan {
    /// Returns the number of positions in the new arrays, an upper bound on the entries that move.
    pub(crate) fn positions(self) -> usize {
        match self.shape {
            RebuildKind::Part(plan) | RebuildKind::Merge(plan) => plan.positions(),
            RebuildKind::Split(SplitPlans { low, high }) => low.positions() + high.positions(),
        }
    }

    /// Returns the bytes to charge before the rebuild, during which the old arrays still exist.
    pub(crate) fn charge(self) -> u64 {
        self.charge
    }
}
