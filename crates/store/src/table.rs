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

mod part;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem;

use crate::hash::FRAGMENT_BITS;
pub(crate) use part::Run;
use part::{PART_LEN_MAX, Part};

const FREQ_SHIFT: u32 = 36;
const LOCATION_MASK: u64 = (1 << FREQ_SHIFT) - 1;
/// Maximum access frequency that a table entry can record.
pub(crate) const FREQ_MAX: u8 = 3;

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
    pub(crate) fn hit(self) -> Self {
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
    parts: Parts,
    /// Total bytes of the slot's items, for statistics.
    pub(crate) item_bytes: u64,
}

const _: () = assert!(size_of::<Table>() == 32, "the directory takes 32 bytes per slot");

/// The storage of a table. Nearly all tables have a single part. Split tables are boxed so that
/// `Table` stays 32 bytes.
#[derive(Debug)]
enum Parts {
    One(Part),
    Many(Box<Split>),
}

/// The parts and directory of a table that has been split.
#[derive(Debug)]
struct Split {
    parts: Vec<Part>,
    /// Maps the leading `bits` bits of a fragment to a part number. A part with a smaller depth
    /// occupies several consecutive rows.
    directory: Vec<u16>,
    bits: u32,
    len: usize,
}

/// Number of low bits of an entry's index that hold its position. The higher bits hold the part
/// number.
const PLACE_BITS: u32 = 20;
const PLACE_MASK: usize = (1 << PLACE_BITS) - 1;
/// Maximum number of entries that a table is presized for, equal to the number of distinct
/// fragments.
const RESERVED_MAX: u64 = 1 << FRAGMENT_BITS;
/// A split table with fewer entries than this is merged into a single part.
const MERGE_LEN: usize = 4096;
/// Returns an upper bound on the bytes of a split table's metadata, excluding the parts' arrays.
fn split_charge(parts: usize, rows: usize) -> u64 {
    let bytes = size_of::<Split>() + 2 * parts * size_of::<Part>() + 2 * rows * size_of::<u16>();
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

impl Default for Table {
    fn default() -> Self {
        Self { parts: Parts::One(Part::default()), item_bytes: 0 }
    }
}

impl Split {
    #[inline]
    fn number(&self, fragment: u32) -> usize {
        let row = fragment >> (FRAGMENT_BITS - self.bits);
        usize::from(self.directory[row as usize])
    }

    /// Returns the base index and the part that covers `fragment`.
    #[cold]
    fn part(&self, fragment: u32) -> (usize, &Part) {
        let number = self.number(fragment);
        (number << PLACE_BITS, &self.parts[number])
    }

    /// Resolves an entry's index to its part and its position in that part.
    #[cold]
    fn at(&self, idx: usize) -> (&Part, usize) {
        (&self.parts[idx >> PLACE_BITS], idx & PLACE_MASK)
    }

    #[cold]
    fn at_mut(&mut self, idx: usize) -> (&mut Part, usize) {
        (&mut self.parts[idx >> PLACE_BITS], idx & PLACE_MASK)
    }

    fn charge(&self) -> u64 {
        split_charge(self.parts.len(), self.directory.len())
    }

    /// Iterates over the part numbers in fragment order, starting at the part that covers `from`.
    fn numbers(&self, from: u32) -> impl Iterator<Item = usize> {
        let first = (from >> (FRAGMENT_BITS - self.bits)) as usize;
        let mut last = None;
        self.directory[first.min(self.directory.len())..].iter().filter_map(move |&number| {
            (last.replace(number) != Some(number)).then_some(usize::from(number))
        })
    }

    /// Replaces the part that covers `fragment` with its two halves, `low` and `high`.
    fn split(&mut self, fragment: u32, low: Part, high: Part) {
        if low.depth() > self.bits {
            self.directory = self.directory.iter().flat_map(|&number| [number, number]).collect();
            self.bits += 1;
        }
        let number = self.number(fragment);
        let new = u16::try_from(self.parts.len()).expect("the part count fits in u16");
        let span = 1 << (self.bits - low.depth());
        let rows = self.directory.iter().position(|&row| usize::from(row) == number);
        let first = rows.expect("every part has a directory row");
        self.directory[first + span..first + 2 * span].fill(new);
        self.parts[number] = low;
        self.parts.push(high);
    }
}

impl Table {
    /// Returns the number of entries.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        match &self.parts {
            Parts::One(part) => part.len() as usize,
            Parts::Many(split) => split.len,
        }
    }

    /// Returns the bytes charged for the table. O(parts).
    pub(crate) fn charge(&self) -> u64 {
        match &self.parts {
            Parts::One(part) => part.charge(),
            Parts::Many(split) => {
                split.charge() + split.parts.iter().map(Part::charge).sum::<u64>()
            }
        }
    }

    #[inline]
    fn part(&self, fragment: u32) -> (usize, &Part) {
        match &self.parts {
            Parts::One(part) => (0, part),
            Parts::Many(split) => split.part(fragment),
        }
    }

    fn part_mut(&mut self, fragment: u32) -> &mut Part {
        match &mut self.parts {
            Parts::One(part) => part,
            Parts::Many(split) => {
                let number = split.number(fragment);
                &mut split.parts[number]
            }
        }
    }

    /// Resolves an entry's index to its part and its position in that part.
    #[inline]
    fn at(&mut self, idx: usize) -> (&mut Part, usize) {
        match &mut self.parts {
            Parts::One(part) => (part, idx),
            Parts::Many(split) => split.at_mut(idx),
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
    pub(crate) fn word(&self, idx: usize, fragment: u32) -> Option<TableEntry> {
        match &self.parts {
            Parts::One(part) => part.word(idx),
            Parts::Many(split) => split.parts.get(idx >> PLACE_BITS)?.word(idx & PLACE_MASK),
        }
        .filter(|word| word.0 != 0 && word.fragment() == fragment)
    }

    /// Increments the frequency of the entry at `idx`. Skips the write if the frequency is at its
    /// maximum.
    #[inline]
    pub(crate) fn bump(&self, idx: usize) {
        match &self.parts {
            Parts::One(part) => part.bump(idx),
            Parts::Many(split) => {
                let (part, place) = split.at(idx);
                part.bump(place);
            }
        }
    }

    /// Replaces the entry at `idx` with one that has the same fragment.
    #[inline]
    pub(crate) fn set(&mut self, idx: usize, word: TableEntry) {
        let (part, place) = self.at(idx);
        part.set(place, word);
    }

    /// Returns the number of entries that move if the part covering `fragment` grows.
    pub(crate) fn growth(&self, fragment: u32) -> u64 {
        u64::from(self.part(fragment).1.len())
    }

    /// Returns whether an entry with `fragment` can be inserted without growing the table.
    pub(crate) fn has_room(&self, fragment: u32) -> bool {
        self.part(fragment).1.has_room(fragment)
    }

    /// Inserts an entry after any others with the same fragment. Returns false if there is no
    /// capacity.
    pub(crate) fn insert(&mut self, word: TableEntry) -> bool {
        let is_in = self.part_mut(word.fragment()).insert(word);
        if let Parts::Many(split) = &mut self.parts {
            split.len += usize::from(is_in);
        }
        is_in
    }

    /// Removes the entry at `idx`.
    pub(crate) fn remove(&mut self, idx: usize) {
        let (part, place) = self.at(idx);
        part.remove(place);
        if let Parts::Many(split) = &mut self.parts {
            split.len -= 1;
        }
    }

    /// Plans a growth or split that adds capacity for one more entry with `fragment`.
    pub(crate) fn plan_growth(&self, fragment: u32) -> Plan {
        let (_, part) = self.part(fragment);
        if let Some(plan) = part.plan_growth(fragment) {
            return Plan { fragment, charge: plan.charge(), shape: Shape::Part(plan) };
        }
        self.plan_split(fragment)
    }

    /// Plans the next step in presizing the part covering `fragment` for a table of `len` entries.
    /// Returns `None` if the part is large enough.
    pub(crate) fn plan_reserve(&self, fragment: u32, len: u64) -> Option<Plan> {
        let (_, part) = self.part(fragment);
        match u32::try_from(len.min(RESERVED_MAX) >> part.depth()) {
            Ok(own @ ..=PART_LEN_MAX) => {
                let plan = part.plan_reserve(own)?;
                Some(Plan { fragment, charge: plan.charge(), shape: Shape::Part(plan) })
            }
            _ => Some(self.plan_split(fragment)),
        }
    }

    fn plan_split(&self, fragment: u32) -> Plan {
        let (_, part) = self.part(fragment);
        let depth = part.depth() + 1;
        let words: Vec<TableEntry> = part.iter(0).collect();
        let bit = 1 << (FRAGMENT_BITS - depth);
        let (low, high) = words.split_at(words.partition_point(|word| word.fragment() & bit == 0));
        let plans = (Part::plan_of(low, depth), Part::plan_of(high, depth));
        let lists = match &self.parts {
            Parts::One(_) => split_charge(2, 2),
            Parts::Many(split) => split_charge(split.parts.len() + 1, 2 * split.directory.len()),
        };
        let charge = plans.0.charge() + plans.1.charge() + lists;
        Plan { fragment, charge, shape: Shape::Split(plans) }
    }

    /// Returns a lower bound on the positions after shrinking, or `None` if the table would not
    /// shrink. This is O(1), whereas building the plan visits every entry.
    pub(crate) fn shrunk_len(&self, fragment: u32) -> Option<usize> {
        match &self.parts {
            Parts::Many(split) if split.len < MERGE_LEN => Some(split.len),
            Parts::One(_) | Parts::Many(_) => self.part(fragment).1.shrunk_len(),
        }
    }

    /// Plans to shrink the part covering `fragment` if it is oversized, or to merge all parts if
    /// few entries remain.
    pub(crate) fn plan_shrinking(&self, fragment: u32) -> Option<Plan> {
        if let Parts::Many(split) = &self.parts
            && split.len < MERGE_LEN
        {
            let words: Vec<TableEntry> = self.iter(0).collect();
            let plan = Part::plan_of(&words, 0);
            return Some(Plan { fragment, charge: plan.charge(), shape: Shape::Merge(plan) });
        }
        let plan = self.part(fragment).1.plan_shrinking()?;
        Some(Plan { fragment, charge: plan.charge(), shape: Shape::Part(plan) })
    }

    /// Executes `plan` without reading any item. Returns the number of entries moved and the bytes
    /// that the caller should release.
    pub(crate) fn rebuild(&mut self, plan: Plan) -> (usize, u64) {
        let before = self.charge();
        let moved = match plan.shape {
            Shape::Part(shape) => {
                let part = self.part_mut(plan.fragment);
                part.rebuild(shape);
                part.len() as usize
            }
            Shape::Split(plans) => self.split(plan.fragment, plans),
            Shape::Merge(shape) => {
                let words: Vec<TableEntry> = self.iter(0).collect();
                self.parts = Parts::One(Part::build(words.iter().copied(), 0, shape));
                words.len()
            }
        };
        // The old table and the plan were both charged. Release the excess over the new size.
        let freed = (before + plan.charge).saturating_sub(self.charge());
        (moved, freed)
    }

    fn split(&mut self, fragment: u32, plans: (part::Plan, part::Plan)) -> usize {
        if let Parts::One(part) = &mut self.parts {
            let part = mem::replace(part, Part::empty(0));
            let len = part.len() as usize;
            let split = Split { parts: alloc::vec![part], directory: alloc::vec![0], bits: 0, len };
            self.parts = Parts::Many(Box::new(split));
        }
        let Parts::Many(split) = &mut self.parts else { return 0 };
        let number = split.number(fragment);
        let part = mem::replace(&mut split.parts[number], Part::empty(0));
        let depth = part.depth() + 1;
        let words: Vec<TableEntry> = part.iter(0).collect();
        let bit = 1 << (FRAGMENT_BITS - depth);
        let (low, high) = words.split_at(words.partition_point(|word| word.fragment() & bit == 0));
        let (low, high) = (
            Part::build(low.iter().copied(), depth, plans.0),
            Part::build(high.iter().copied(), depth, plans.1),
        );
        split.split(fragment, low, high);
        words.len()
    }

    /// Iterates over the entries in fragment order, starting at fragment `from`.
    pub(crate) fn iter(&self, from: u32) -> impl Iterator<Item = TableEntry> {
        let (one, many) = match &self.parts {
            Parts::One(part) => (Some(part.iter(from)), None),
            Parts::Many(split) => (None, Some(split)),
        };
        let many = many.into_iter().flat_map(move |split| {
            // All fragments in later parts are greater than `from`.
            split.numbers(from).enumerate().flat_map(move |(idx, number)| {
                split.parts[number].iter(if idx == 0 { from } else { 0 })
            })
        });
        one.into_iter().flatten().chain(many)
    }

    /// Asserts the invariants of this module.
    pub(crate) fn check_invariants(&self) {
        match &self.parts {
            Parts::One(part) => part.check_invariants(),
            Parts::Many(split) => {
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
                for word in self.iter(0) {
                    assert!(word.fragment() >= before, "fragments never decrease");
                    before = word.fragment();
                }
            }
        }
    }
}

/// A planned resize, split or merge of a table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    /// A fragment in the part to rebuild.
    fragment: u32,
    charge: u64,
    shape: Shape,
}

#[derive(Clone, Copy, Debug)]
enum Shape {
    Part(part::Plan),
    Split((part::Plan, part::Plan)),
    Merge(part::Plan),
}

impl Plan {
    /// Returns the number of positions in the new arrays, an upper bound on the entries that move.
    pub(crate) fn words(self) -> usize {
        match self.shape {
            Shape::Part(plan) | Shape::Merge(plan) => plan.words(),
            Shape::Split((low, high)) => low.words() + high.words(),
        }
    }

    /// Returns the bytes to charge before the rebuild, during which the old arrays still exist.
    pub(crate) fn charge(self) -> u64 {
        self.charge
    }
}
