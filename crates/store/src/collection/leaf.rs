//! A short sequence of byte records in one allocation: a tree's leaf, or a packed collection.
//!
//! ```text
//! record… · start u16…
//! ```
//!
//! Each record ends where the next one starts. Only starts are stored, so a record that is alone in
//! its leaf can have any length.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem;
use core::ops::Range;

use ringhold_types::prefetch::prefetch;

/// Bytes that a leaf needs per record, besides the record.
pub(super) const START_LEN: usize = 2;
/// The usual allocation of a leaf, in bytes. The block allocator serves it without overhead and
/// returns it to the system when it is freed, so removed collections leave no holes in the heap.
pub(super) const PAGE_LEN: usize = 4096;
/// Up to this many bytes, and for a single record, a leaf takes only what it needs.
const SMALL_LEN_MAX: usize = PAGE_LEN / 4;
/// Such an allocation is a multiple of this many bytes.
const GROWTH_STEP: usize = 128;
/// The smallest allocation that the block allocator serves, in bytes.
const ZEROED_LEN_MIN: usize = 512;
/// A search first looks this many records to either side of its guess.
const GUESS_RADIUS: usize = 12;
/// Bytes that the system allocator adds to each allocation.
pub(super) const ALLOCATION_OVERHEAD: u64 = 16;
const CACHE_LINE_LEN: usize = 64;

/// A read-only view of a leaf's records.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Records<'a> {
    bytes: &'a [u8],
    starts: &'a [[u8; START_LEN]],
}

impl<'a> Records<'a> {
    /// Splits the encoding of `count` records. Returns `None` if it is too short.
    #[inline]
    pub(super) fn new(encoded: &'a [u8], count: usize) -> Option<Self> {
        let (bytes, starts) = encoded.split_at(encoded.len().checked_sub(count * START_LEN)?);
        Some(Self { bytes, starts: starts.as_chunks().0 })
    }

    /// Returns whether the records cover all bytes, in order.
    pub(super) fn is_valid(self) -> bool {
        self.start(0) == 0 && (0..=self.count()).map(|idx| self.start(idx)).is_sorted()
    }

    #[inline]
    pub(super) fn count(self) -> usize {
        self.starts.len()
    }

    #[inline]
    pub(super) fn get(self, idx: usize) -> &'a [u8] {
        &self.bytes[self.start(idx)..self.start(idx + 1)]
    }

    pub(super) fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        (0..self.count()).map(move |idx| self.get(idx))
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
        if self.bytes.is_empty() { self.count() / 2 } else { idx.clamp(1, self.count() - 1) }
    }

    pub(super) fn encoded_len(self) -> usize {
        self.bytes.len() + self.count() * START_LEN
    }

    #[inline]
    fn start(self, idx: usize) -> usize {
        self.starts.get(idx).map_or(self.bytes.len(), |at| u16::from_le_bytes(*at).into())
    }
}

/// An owned sequence of records. All but the last must start within 64 KiB.
#[derive(Debug, Default)]
pub(super) struct Leaf {
    buffer: Box<[u8]>,
    len: u32,
    count: u16,
}

impl Leaf {
    /// Copies `records` into a leaf that can grow by `spare_len` bytes without allocating.
    pub(super) fn copy_of(records: Records<'_>, spare_len: usize) -> Self {
        let mut leaf = Self::default();
        leaf.reserve(records.encoded_len() + spare_len, 0);
        leaf.append(records, 0..records.count());
        leaf
    }

    #[inline]
    pub(super) fn records(&self) -> Records<'_> {
        Records::new(&self.buffer[..self.len()], self.count()).expect("a leaf holds its starts")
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

    pub(super) fn get_mut(&mut self, idx: usize) -> &mut [u8] {
        let range = self.records().start(idx)..self.records().start(idx + 1);
        &mut self.buffer[range]
    }

    /// Inserts the record that consists of `head` and `tail`.
    pub(super) fn insert(&mut self, idx: usize, [head, tail]: [&[u8]; 2]) {
        let (len, added) = (self.len(), head.len() + tail.len());
        let at = self.records().start(idx);
        let start_at = len - (self.count() - idx) * START_LEN;
        self.reserve(len + added + START_LEN, self.count() + 1);
        let buffer = &mut self.buffer[..len + added + START_LEN];
        buffer.copy_within(start_at..len, start_at + added + START_LEN);
        buffer.copy_within(at..start_at, at + added);
        buffer[at..at + head.len()].copy_from_slice(head);
        buffer[at + head.len()..at + added].copy_from_slice(tail);
        let (start, later) = buffer[start_at + added..].split_at_mut(START_LEN);
        start.copy_from_slice(&u16::try_from(at).expect("a start fits in u16").to_le_bytes());
        shift(later, added);
        self.set_size(len + added + START_LEN, self.count() + 1);
    }

    /// Removes the records in `range`. The allocation stays until [`Leaf::shrink`].
    pub(super) fn remove(&mut self, range: Range<usize>) {
        let (len, records) = (self.len(), self.records());
        let (from, to) = (records.start(range.start), records.start(range.end));
        let [kept_end, rest_at] =
            [range.start, range.end].map(|idx| records.bytes.len() + idx * START_LEN);
        shift(&mut self.buffer[rest_at..len], from.wrapping_sub(to));
        self.buffer.copy_within(to..kept_end, from);
        self.buffer.copy_within(rest_at..len, kept_end - (to - from));
        self.set_size(len - (to - from) - (rest_at - kept_end), self.count() - range.len());
    }

    /// Appends the records in `range` of `source`.
    pub(super) fn append(&mut self, source: Records<'_>, range: Range<usize>) {
        let from = source.start(range.start);
        let bytes = &source.bytes[from..source.start(range.end)];
        let starts = source.starts[range.clone()].as_flattened();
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
            return mem::take(self);
        }
        let mut right = Self::default();
        right.append(self.records(), idx..self.count());
        self.remove(idx..self.count());
        self.shrink();
        right
    }

    /// Divides the records of this leaf and the `next` evenly, if each half then fits in a page.
    pub(super) fn balance(&mut self, next: &mut Self) {
        let mut both = Self::copy_of(self.records(), next.len());
        both.append(next.records(), 0..next.count());
        let (records, middle) = (both.records(), both.records().middle());
        let first_len = records.start(middle) + middle * START_LEN;
        if first_len.max(both.len() - first_len) <= PAGE_LEN {
            for (leaf, range) in [(self, 0..middle), (next, middle..records.count())] {
                leaf.set_size(0, 0);
                leaf.append(records, range);
            }
        }
    }

    /// Frees unused capacity, if there is enough that the next insert does not take it back.
    pub(super) fn shrink(&mut self) {
        let is_oversized = self.buffer.len() > PAGE_LEN && self.len() <= PAGE_LEN;
        if is_oversized || self.len() + GROWTH_STEP <= self.buffer.len() / 4 {
            self.reallocate(self.len(), self.count());
        }
    }

    /// Ensures capacity for `count` records with an encoding of `len` bytes.
    #[inline]
    fn reserve(&mut self, len: usize, count: usize) {
        if len > self.buffer.len() {
            self.reallocate(len, count);
        }
    }

    fn reallocate(&mut self, len: usize, count: usize) {
        let is_page = count > 1 && (SMALL_LEN_MAX + 1..=PAGE_LEN).contains(&len);
        let capacity = if is_page { PAGE_LEN } else { len.next_multiple_of(GROWTH_STEP) };
        // The block allocator serves only zeroed requests, but small ones are slower when zeroed.
        // A count of 0 stands for a short-lived copy, which leaves no hole in the heap.
        let mut buffer = if capacity < if count == 0 { PAGE_LEN } else { ZEROED_LEN_MIN } {
            Vec::with_capacity(capacity)
        } else {
            alloc::vec![0; capacity]
        };
        buffer.clear();
        buffer.extend_from_slice(&self.buffer[..self.len()]);
        buffer.resize(capacity, 0);
        self.buffer = buffer.into_boxed_slice();
    }

    fn set_size(&mut self, len: usize, count: usize) {
        self.len = u32::try_from(len).expect("a leaf is shorter than 4 GiB");
        self.count = u16::try_from(count).expect("a leaf has fewer than 65,536 records");
    }
}

/// Adds `by` to each encoded start.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "the arithmetic is modulo 2^16")]
fn shift(starts: &mut [u8], by: usize) {
    for start in starts.as_chunks_mut().0 {
        *start = u16::from_le_bytes(*start).wrapping_add(by as u16).to_le_bytes();
    }
}
