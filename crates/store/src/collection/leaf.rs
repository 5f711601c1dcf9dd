//! A short sequence of byte records in one allocation: a tree's leaf, or a packed collection.
//!
//! ```text
//! leaf = record… · start u16…
//!      | integer…
//! ```
//!
//! Each record ends where the next one starts. Only starts are stored, so a record that is alone in
//! its leaf can have any length. A leaf that holds only integers can store them in binary, all at
//! the width of the widest, and then needs no starts. A few wide integers make that longer than
//! text, so a tree's leaf compares the two whenever it must widen or has filled its allocation.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem;
use core::ops::Range;

use ringhold_types::prefetch::prefetch;

use super::text::{self, Atom, Digits};

/// Bytes that a leaf needs per record, besides the record.
pub(super) const START_LEN: usize = 2;
/// The usual allocation of a leaf, in bytes. The block allocator serves it without overhead and
/// returns it to the system when it is freed, so removed collections leave no holes in the heap.
pub(super) const PAGE_LEN: usize = 4096;
/// Up to this many bytes, and for a single record, a leaf never takes a page.
const SMALL_LEN_MAX: usize = PAGE_LEN / 4;
/// The distance between the sizes that the block allocator serves, in bytes.
const GROWTH_STEP: usize = 128;
/// Maximum bytes and records that a leaf allocates ahead of need, unless it takes a page.
const SPARE_LEN_MAX: usize = PAGE_LEN / 4;
const SPARE_COUNT_MAX: usize = 8;
/// The smallest allocation that the block allocator serves, in bytes.
const ZEROED_LEN_MIN: usize = 512;
/// A search first looks this many records to either side of its guess.
const GUESS_RADIUS: usize = 12;
/// Bytes that the system allocator adds to each allocation.
pub(super) const ALLOCATION_OVERHEAD: u64 = 16;
pub(super) const CACHE_LINE_LEN: usize = 64;

/// The rule by which a leaf is allocated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Fit {
    /// At about its length.
    #[default]
    Tight,
    /// As a page, in which it can grow.
    Page,
    /// From the system allocator, where a short-lived copy leaves no hole.
    Temporary,
}

impl Fit {
    fn capacity(self, len: usize, count: usize) -> usize {
        let is_shared = count > 1 && len <= PAGE_LEN;
        match self {
            Self::Page if is_shared && len > SMALL_LEN_MAX => PAGE_LEN,
            Self::Tight if len < ZEROED_LEN_MIN => len.next_multiple_of(GROWTH_STEP / 8),
            Self::Tight if is_shared && len > PAGE_LEN / 4 * 3 => {
                len.next_multiple_of(2 * GROWTH_STEP)
            }
            Self::Page | Self::Tight | Self::Temporary => len.next_multiple_of(GROWTH_STEP),
        }
    }
}

/// A record to insert, in two parts.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewRecord<'a> {
    parts: [&'a [u8]; 2],
    /// The integer that may be stored instead.
    integer: Option<i64>,
}

impl<'a> NewRecord<'a> {
    /// Returns the record for an element of a set or list.
    #[inline]
    pub(super) fn name(name: &'a [u8]) -> Self {
        Self { parts: [name, &[]], integer: text::parse(name) }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.parts[0].len() + self.parts[1].len()
    }

    #[inline]
    fn write(&self, target: &mut [u8]) {
        let (head, tail) = target.split_at_mut(self.parts[0].len());
        head.copy_from_slice(self.parts[0]);
        // Some implementations of `memcpy` are slow for the dangling address of an empty slice.
        if !tail.is_empty() {
            tail.copy_from_slice(self.parts[1]);
        }
    }
}

impl<'a> From<[&'a [u8]; 2]> for NewRecord<'a> {
    #[inline]
    fn from(parts: [&'a [u8]; 2]) -> Self {
        Self { parts, integer: None }
    }
}

/// A read-only view of a leaf's records.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Records<'a> {
    bytes: &'a [u8],
    starts: &'a [[u8; START_LEN]],
    count: u16,
    width: u8,
}

impl<'a> Records<'a> {
    /// Splits the encoding of `count` records. Returns `None` if it is too short.
    #[inline(always)]
    pub(super) fn new(encoded: &'a [u8], count: u16, width: u8) -> Option<Self> {
        let starts_len = usize::from(count) * start_len(width);
        let (bytes, starts) = encoded.split_at(encoded.len().checked_sub(starts_len)?);
        Some(Self { bytes, starts: starts.as_chunks().0, count, width })
    }

    /// Returns the bytes per record in a leaf of integers, and 0 in any other.
    #[inline]
    pub(super) fn width(self) -> u8 {
        self.width
    }

    #[inline]
    pub(super) fn integer(self, idx: usize) -> i64 {
        text::read_integer(self.get(idx))
    }

    /// Returns whether the records cover all bytes, in order.
    pub(super) fn is_valid(self) -> bool {
        self.start(0) == 0 && (0..=self.count()).map(|idx| self.start(idx)).is_sorted()
    }

    #[inline]
    pub(super) fn count(self) -> usize {
        self.count.into()
    }

    #[inline(always)]
    pub(super) fn get(self, idx: usize) -> &'a [u8] {
        &self.bytes[self.start(idx)..self.start(idx + 1)]
    }

    #[inline]
    pub(super) fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        let mut end = 0;
        (0..self.count())
            .map(move |idx| &self.bytes[mem::replace(&mut end, self.start(idx + 1))..end])
    }

    /// Returns the number of leading records for which `is_before` holds, which is expected to be
    /// near `guess`. The function gets the bytes from the start of a record to the end of the leaf.
    #[inline]
    pub(super) fn count_by_prefix(self, guess: usize, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let count_in = |range: Range<usize>| {
            let is_before = |at: &_| is_before(&self.bytes[u16::from_le_bytes(*at).into()..]);
            range.start + self.starts[range].partition_point(is_before)
        };
        let near = guess.saturating_sub(GUESS_RADIUS)..(guess + GUESS_RADIUS).min(self.count());
        // The probes of a binary search depend on each other, so fetch all their lines at once.
        let bytes = &self.bytes[self.start(near.start)..self.start(near.end)];
        bytes.iter().step_by(CACHE_LINE_LEN).take(2 * GUESS_RADIUS).for_each(prefetch);
        match count_in(near.clone()) {
            count if count == near.start => count_in(0..count),
            count if count == near.end => count_in(count..self.count()),
            count => count,
        }
    }

    /// Returns the index that divides the bytes most evenly, leaving a record on each side.
    pub(super) fn middle(self) -> usize {
        let is_in_first_half = |at: &_| usize::from(u16::from_le_bytes(*at)) < self.bytes.len() / 2;
        let idx = self.starts.partition_point(is_in_first_half);
        // Empty records take only their starts.
        if self.bytes.is_empty() || self.width > 0 {
            self.count() / 2
        } else {
            idx.clamp(1, self.count() - 1)
        }
    }

    pub(super) fn encoded_len(self) -> usize {
        self.bytes.len() + self.starts.len() * START_LEN
    }

    #[inline(always)]
    fn start(self, idx: usize) -> usize {
        match self.starts.get(idx) {
            Some(at) => u16::from_le_bytes(*at).into(),
            None if self.width == 0 => self.bytes.len(),
            None => idx * usize::from(self.width),
        }
    }
}

/// An owned sequence of records. All but the last must start within 64 KiB.
#[derive(Debug, Default)]
pub(super) struct Leaf {
    buffer: Box<[u8]>,
    len: u32,
    count: u16,
    /// See [`Records::width`].
    width: u8,
    /// The rule for the next allocation.
    pub(super) fit: Fit,
}

impl Leaf {
    pub(super) fn empty(fit: Fit) -> Self {
        Self { fit, ..Self::default() }
    }

    /// Copies `records` into a leaf that can grow by `spare_len` bytes without allocating.
    pub(super) fn copy_of(records: Records<'_>, spare_len: usize) -> Self {
        let (len, Records { count, width, .. }) = (records.encoded_len(), records);
        let mut buffer = Vec::with_capacity(len + spare_len);
        if count > 0 {
            buffer.extend_from_slice(records.bytes);
            buffer.extend_from_slice(records.starts.as_flattened());
        }
        buffer.resize(len + spare_len, 0);
        let mut leaf = Self { buffer: buffer.into(), len: 0, count, width, fit: Fit::Temporary };
        leaf.set_size(len, count.into());
        leaf
    }

    #[inline(always)]
    pub(super) fn records(&self) -> Records<'_> {
        Records::new(&self.buffer[..self.len()], self.count, self.width)
            .expect("a leaf holds its starts")
    }

    /// Returns the encoded length in bytes.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    #[inline]
    pub(super) fn count(&self) -> usize {
        self.count.into()
    }

    /// Returns the allocated bytes.
    #[inline]
    pub(super) fn charge(&self) -> u64 {
        let len = self.buffer.len();
        len as u64 + if len == 0 || len == PAGE_LEN { 0 } else { ALLOCATION_OVERHEAD }
    }

    pub(super) fn into_encoded(self) -> Vec<u8> {
        let mut encoded = self.buffer.into_vec();
        encoded.truncate(self.len as usize);
        encoded
    }

    /// Returns whether inserting `new` changes how the other records are stored.
    #[inline]
    pub(super) fn is_recoded_by(&self, new: &NewRecord<'_>) -> bool {
        self.width_with(new) != self.width
    }

    /// Returns the encoded length after inserting `new`.
    #[inline]
    pub(super) fn len_with(&self, new: &NewRecord<'_>) -> usize {
        let text_len = |idx| Atom::Integer(self.records().integer(idx)).len() + START_LEN;
        match self.width_with(new) {
            0 if self.width == 0 => self.len() + new.len() + START_LEN,
            0 => (0..self.count()).map(text_len).sum::<usize>() + new.len() + START_LEN,
            width => (self.count() + 1) * usize::from(width),
        }
    }

    /// Returns whether `next` can be appended without taking more memory than the two have.
    pub(super) fn can_absorb(&self, next: &Self) -> bool {
        let capacity = self.fit.capacity(self.len() + next.len(), self.count() + next.count());
        self.width == next.width && capacity <= self.buffer.len() + next.buffer.len()
    }

    /// Replaces record `idx` if `new` has its length, and returns whether it has.
    #[inline]
    pub(super) fn overwrite(&mut self, idx: usize, new: NewRecord<'_>) -> bool {
        let range = self.records().start(idx)..self.records().start(idx + 1);
        let fits = self.width == 0 && range.len() == new.len();
        if fits {
            new.write(&mut self.buffer[range]);
        }
        fits
    }

    /// Replaces `part` of record `idx`, unless the leaf would need another allocation or exceed a
    /// page. Returns whether it did. Not for a leaf of integers.
    pub(super) fn splice(&mut self, idx: usize, part: Range<usize>, bytes: &[u8]) -> bool {
        let (old_len, at) = (self.len(), self.records().start(idx) + part.start);
        let len = old_len - part.len() + bytes.len();
        if len != old_len {
            if len > self.buffer.len().min(PAGE_LEN) || self.is_oversized_for(len) {
                return false;
            }
            self.buffer.copy_within(at + part.len()..old_len, at + bytes.len());
            let later = len - (self.count() - idx - 1) * START_LEN..len;
            shift(&mut self.buffer[later], len.wrapping_sub(old_len));
            self.set_size(len, self.count());
        }
        self.buffer[at..at + bytes.len()].copy_from_slice(bytes);
        true
    }

    #[inline]
    pub(super) fn insert(&mut self, idx: usize, new: NewRecord<'_>) {
        if self.is_recoded_by(&new) {
            self.recode_for(&new);
        }
        match new.integer.filter(|_| self.width > 0) {
            Some(integer) => self.insert_integer(idx, integer),
            None => self.insert_bytes(idx, new),
        }
    }

    #[inline]
    fn width_with(&self, new: &NewRecord<'_>) -> u8 {
        let Some(needed) = new.integer.map(text::width_of) else { return 0 };
        let width = if self.count == 0 || self.width > 0 { self.width.max(needed) } else { 0 };
        let added_len = if width == 0 { new.len() + START_LEN } else { width.into() };
        let fits = width == self.width && self.len() + added_len <= self.buffer.len().min(PAGE_LEN);
        let beats_any_text = (1..=1 + START_LEN).contains(&width.into());
        // A packed collection chooses its form after the last edit.
        if fits || beats_any_text || self.fit == Fit::Temporary {
            return width;
        }
        self.binary_width_with(new, width.max(needed)).unwrap_or(0)
    }

    /// Returns the width for all records and `new`, which is at least `width`. Returns `None` if
    /// one is no integer or text is shorter. O(records).
    #[cold]
    fn binary_width_with(&self, new: &NewRecord<'_>, mut width: u8) -> Option<u8> {
        let binary_len = |width| (self.count() + 1) * usize::from(width);
        let mut text_len = new.len() + START_LEN;
        for record in self.records().iter() {
            if self.width == 0 {
                width = width.max(text::width_of(text::parse(record)?));
                if binary_len(width) > text_len + self.len() {
                    return None;
                }
            } else {
                text_len += Atom::Integer(text::read_integer(record)).len() + START_LEN;
                if binary_len(width) <= text_len {
                    return Some(width);
                }
            }
        }
        (self.width == 0).then_some(width)
    }

    /// Widens, prints or parses the integers, so that `new` can join them.
    #[cold]
    fn recode_for(&mut self, new: &NewRecord<'_>) {
        let (old, len) = (Self::copy_of(self.records(), 0), self.len_with(new));
        self.width = self.width_with(new);
        self.set_size(0, 0);
        self.reserve(len, old.count() + 1);
        for (idx, record) in old.records().iter().enumerate() {
            let integer = match old.width {
                0 => text::parse(record).expect("only integers are recoded"),
                _ => text::read_integer(record),
            };
            match integer {
                integer if self.width > 0 => self.insert_integer(idx, integer),
                integer => self.insert_bytes(idx, [Digits::default().print(integer), &[]].into()),
            }
        }
    }

    fn insert_integer(&mut self, idx: usize, integer: i64) {
        let (len, width) = (self.len(), usize::from(self.width));
        self.reserve(len + width, self.count() + 1);
        self.buffer.copy_within(idx * width..len, (idx + 1) * width);
        self.buffer[idx * width..][..width].copy_from_slice(&integer.to_le_bytes()[..width]);
        self.set_size(len + width, self.count() + 1);
    }

    fn insert_bytes(&mut self, idx: usize, new: NewRecord<'_>) {
        let (len, added) = (self.len(), new.len());
        let at = self.records().start(idx);
        let start_at = len - (self.count() - idx) * START_LEN;
        self.reserve(len + added + START_LEN, self.count() + 1);
        let buffer = &mut self.buffer[..len + added + START_LEN];
        buffer.copy_within(start_at..len, start_at + added + START_LEN);
        buffer.copy_within(at..start_at, at + added);
        new.write(&mut buffer[at..at + added]);
        let (start, later) = buffer[start_at + added..].split_at_mut(START_LEN);
        start.copy_from_slice(&u16::try_from(at).expect("a start fits in u16").to_le_bytes());
        shift(later, added);
        self.set_size(len + added + START_LEN, self.count() + 1);
    }

    /// Removes the records in `range`. The allocation stays until [`Leaf::shrink`].
    pub(super) fn remove(&mut self, range: Range<usize>) {
        if range.is_empty() {
            return;
        }
        let (len, records) = (self.len(), self.records());
        let (from, to) = (records.start(range.start), records.start(range.end));
        let [kept_end, rest_at] =
            [range.start, range.end].map(|idx| records.bytes.len() + idx * start_len(self.width));
        shift(&mut self.buffer[rest_at..len], from.wrapping_sub(to));
        self.buffer.copy_within(to..kept_end, from);
        self.buffer.copy_within(rest_at..len, kept_end - (to - from));
        self.set_size(len - (to - from) - (rest_at - kept_end), self.count() - range.len());
    }

    /// Appends the records in `range` of `source`, which has the same width.
    pub(super) fn append(&mut self, source: Records<'_>, range: Range<usize>) {
        assert!(self.width == source.width, "a leaf has one width");
        let from = source.start(range.start);
        let bytes = &source.bytes[from..source.start(range.end)];
        let starts = source.starts.get(range.clone()).unwrap_or(source.starts).as_flattened();
        let (len, at) = (self.len(), self.records().bytes.len());
        let end = len + bytes.len() + starts.len();
        self.reserve(end, self.count() + range.len());
        self.buffer.copy_within(at..len, at + bytes.len());
        self.buffer[at..at + bytes.len()].copy_from_slice(bytes);
        let added = &mut self.buffer[end - starts.len()..end];
        added.copy_from_slice(starts);
        shift(added, at.wrapping_sub(from));
        self.set_size(end, self.count() + range.len());
    }

    /// Moves the records from `idx` on to a new leaf.
    pub(super) fn split_off(&mut self, idx: usize) -> Self {
        if idx == 0 {
            return mem::replace(self, Self::empty(self.fit));
        }
        let mut right = Self { width: self.width, ..Self::empty(self.fit) };
        right.append(self.records(), idx..self.count());
        self.remove(idx..self.count());
        self.trim(self.fit);
        right
    }

    /// Divides the records of this leaf and the `next` evenly, if each half then fits in a page.
    pub(super) fn balance(&mut self, next: &mut Self, fit: Fit) {
        if self.width != next.width {
            return;
        }
        let mut both = Self::copy_of(self.records(), next.len());
        both.append(next.records(), 0..next.count());
        let (records, middle) = (both.records(), both.records().middle());
        let first_len = records.start(middle) + middle * start_len(self.width);
        if first_len.max(both.len() - first_len) <= PAGE_LEN {
            for (leaf, range) in [(self, 0..middle), (next, middle..records.count())] {
                leaf.fit = fit;
                leaf.set_size(0, 0);
                leaf.append(records, range);
                leaf.trim(fit);
            }
        }
    }

    /// Frees unused capacity, if there is enough that the next insert does not take it back.
    pub(super) fn shrink(&mut self) {
        if self.is_oversized_for(self.len()) {
            self.trim(self.fit);
        }
    }

    /// Frees all capacity beyond what `fit` allocates.
    pub(super) fn trim(&mut self, fit: Fit) {
        let capacity = fit.capacity(self.len(), self.count());
        if capacity < self.buffer.len() {
            self.reallocate(capacity);
        }
    }

    #[inline]
    fn is_oversized_for(&self, len: usize) -> bool {
        let kept_max = match self.fit {
            Fit::Tight => len + SPARE_LEN_MAX + 2 * GROWTH_STEP,
            Fit::Page | Fit::Temporary => 4 * (len + GROWTH_STEP),
        };
        self.buffer.len() >= kept_max || self.buffer.len() > PAGE_LEN && len <= PAGE_LEN
    }

    /// Ensures capacity for `new`. A new allocation has up to `spare_len` more bytes.
    #[inline]
    pub(super) fn reserve_ahead(&mut self, new: &NewRecord<'_>, spare_len: usize) {
        let len = self.len_with(new);
        if len > self.buffer.len() && len < PAGE_LEN {
            let spare_len = spare_len.min(SPARE_LEN_MAX).min(SPARE_COUNT_MAX * new.len());
            self.reserve(PAGE_LEN.min(len + spare_len), self.count() + 1);
        }
    }

    /// Ensures capacity for `count` records with an encoding of `len` bytes.
    #[inline]
    fn reserve(&mut self, len: usize, count: usize) {
        if len > self.buffer.len() {
            self.reallocate(self.fit.capacity(len, count));
        }
    }

    fn reallocate(&mut self, capacity: usize) {
        let (old, mut buffer) = (&self.buffer[..self.len()], Vec::new());
        // The block allocator serves only zeroed requests, but small ones are slower when zeroed.
        if capacity < ZEROED_LEN_MIN || self.fit == Fit::Temporary {
            buffer.reserve_exact(capacity);
            buffer.extend_from_slice(old);
            buffer.resize(capacity, 0);
        } else {
            buffer = alloc::vec![0; capacity];
            buffer[..old.len()].copy_from_slice(old);
        }
        self.buffer = buffer.into_boxed_slice();
    }

    fn set_size(&mut self, len: usize, count: usize) {
        self.len = u32::try_from(len).expect("a leaf is shorter than 4 GiB");
        self.count = u16::try_from(count).expect("a leaf has fewer than 65,536 records");
    }
}

#[inline]
fn start_len(width: u8) -> usize {
    if width == 0 { START_LEN } else { 0 }
}

/// Adds `by` to each encoded start.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "the arithmetic is modulo 2^16")]
fn shift(starts: &mut [u8], by: usize) {
    for start in starts.as_chunks_mut().0 {
        *start = u16::from_le_bytes(*start).wrapping_add(by as u16).to_le_bytes();
    }
}
