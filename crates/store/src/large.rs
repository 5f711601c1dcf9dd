//! Large values, which are stored in pages outside the log and stay charged until their last reader
//! drops them.
//!
//! Pages hold only the value. The key is stored in the namespace's handle table, which allows a
//! value to be received before its command is known. A value is never contiguous, and is not copied
//! when it is stored or read: the network layer fills [`LargeWriter::spare`], and readers send
//! [`Large::chunks`].
//!
//! Invariant: all pages of a value, allocated or not, are charged to the budget from the creation
//! of its [`LargeWriter`] until its last `Arc` is dropped. If more data arrives than was announced,
//! [`Shard::grow_large`](crate::shard::Shard::grow_large) charges the difference before it extends
//! the writer. A page that two versions of a value share after a [`Patch`] is charged once.

mod page;
mod patch;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::budget::Budget;
use page::Page;
pub use patch::Patch;

/// Page size, in bytes.
pub(crate) const PAGE_LEN: usize = 64 * 1024;
/// The last page of a value is rounded up to a multiple of this many bytes, which the block
/// allocator serves, unless that wastes more than the value's length divided by [`WASTE_DIVISOR`].
const PAGE_STEP: usize = 4 * 1024;
const WASTE_DIVISOR: usize = 12;
/// Any other last page is rounded up to a multiple of this many bytes.
const FINE_STEP: usize = 32;
/// Bytes charged per value for its `Arc` and allocator overhead.
const FIXED_CHARGE: u64 = 112;
/// Bytes charged per page for metadata.
const PAGE_CHARGE: u64 = 48;

/// Returns the total size of the pages of a value of `len` bytes. It never decreases with `len`.
fn capacity_of(len: usize) -> usize {
    let rounded = len.next_multiple_of(PAGE_STEP);
    if rounded - len <= len / WASTE_DIVISOR { rounded } else { len.next_multiple_of(FINE_STEP) }
}

/// Returns the size of page `idx` of a value of `len` bytes.
fn page_len(len: usize, idx: usize) -> usize {
    capacity_of(len).saturating_sub(idx * PAGE_LEN).min(PAGE_LEN)
}

/// Returns the bytes charged for a value of `len` bytes.
pub(crate) fn charge_of(len: usize) -> u64 {
    to_u64(capacity_of(len)) + to_u64(len.div_ceil(PAGE_LEN)) * PAGE_CHARGE + FIXED_CHARGE
}

/// Returns the largest value length whose charge is guaranteed not to exceed `bytes`.
pub(crate) fn len_max_for_charge(bytes: u64) -> usize {
    let bytes = bytes.saturating_sub(FIXED_CHARGE);
    let page = to_u64(PAGE_LEN) + PAGE_CHARGE;
    let last = (bytes % page).saturating_sub(PAGE_CHARGE);
    let len = bytes / page * to_u64(PAGE_LEN) + last - last % to_u64(PAGE_STEP);
    usize::try_from(len).unwrap_or(usize::MAX)
}

fn to_u64(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

/// How the bytes of a large value arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// Incrementally, while other calls are served. All such values share a bounded fraction of
    /// memory.
    Streamed,
    /// All at once, in the call that stores the value. It never waits for other incoming values,
    /// because they may belong to the same command.
    Whole,
}

/// The length of a large value that needs memory, and how the value arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IncomingValue {
    /// The total length to reserve memory for, in bytes.
    pub len: usize,
    /// Whether the value is still being received.
    pub arrival: Arrival,
}

impl IncomingValue {
    /// Describes a value of `len` bytes that is still being received.
    #[must_use]
    pub const fn streamed(len: usize) -> Self {
        Self { len, arrival: Arrival::Streamed }
    }

    /// Describes a value of `len` bytes that has arrived completely.
    #[must_use]
    pub const fn whole(len: usize) -> Self {
        Self { len, arrival: Arrival::Whole }
    }
}

impl Arrival {
    /// Returns the free quota that a value of `len` bytes needs in its namespace, where `charge` is
    /// the part that is not charged yet.
    pub(crate) fn quota_needed(self, len: usize, charge: u64) -> u64 {
        match self {
            Self::Streamed => charge,
            Self::Whole => charge_of(len),
        }
    }
}

/// Bytes charged to the budget and released on drop. They count toward the shard only between
/// [`LargeWriter::finish`] and [`Large::orphan`].
#[derive(Debug)]
struct Charge {
    budget: Arc<Budget>,
    shard: usize,
    bytes: u64,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
    }
}

/// A complete large value.
#[derive(Debug)]
pub struct Large {
    pages: Vec<Page>,
    len: usize,
    /// Whether the store has removed the value, so that only readers keep it alive.
    orphan: AtomicBool,
    /// Whether the value has been edited in place, so that eviction may [spare](crate::spare) it.
    pub(crate) is_patched: bool,
    charge: Charge,
}

const _: () = assert!(
    (size_of::<Large>() + 2 * size_of::<usize>()) as u64 <= FIXED_CHARGE,
    "the fixed charge covers the value and its two reference counts"
);
const _: () = assert!(
    (size_of::<Page>() + size_of::<Box<[u8]>>() + 2 * size_of::<usize>()) as u64 <= PAGE_CHARGE,
    "the page charge covers the pointers and reference counts of a shared page"
);

impl Large {
    /// Returns the length of the value, in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the value is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Iterates over the value in chunks of at most [`PAGE_LEN`] bytes.
    pub fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len).step_by(PAGE_LEN).map(|offset| self.chunk_at(offset))
    }

    /// Returns the bytes from `offset` to the end of that page. The result is empty at or past the
    /// end of the value.
    #[must_use]
    pub fn chunk_at(&self, offset: usize) -> &[u8] {
        let page_idx = offset / PAGE_LEN;
        let Some(page) = self.pages.get(page_idx) else { return &[] };
        let end = page.len().min(self.len.saturating_sub(page_idx * PAGE_LEN));
        page.get(offset % PAGE_LEN..end).unwrap_or(&[])
    }

    /// Returns the bytes charged for the value.
    pub(crate) fn charge(&self) -> u64 {
        self.charge.bytes
    }

    /// Resizes the last allocated page for a value of `len` bytes.
    fn fit_last_page(&mut self, len: usize) {
        let Some(idx) = self.pages.len().checked_sub(1) else { return };
        let page_len = page_len(len, idx);
        let page = &mut self.pages[idx];
        if page.len() != page_len {
            page.resize(page_len);
        }
    }

    /// Marks the value as removed from the store. Its bytes count as pinned until the last reader
    /// drops it.
    pub(crate) fn orphan(&self) {
        self.charge.budget.pin(self.charge.shard, self.charge.bytes);
        self.orphan.store(true, Relaxed);
    }
}

impl Drop for Large {
    fn drop(&mut self) {
        // Another version inherits the charge for the pages that it shares.
        let shared: u64 = self.pages.drain(..).map(Page::release).sum();
        self.charge.bytes -= shared;
        if self.orphan.load(Relaxed) {
            self.charge.budget.unpin(self.charge.bytes);
        } else if shared > 0 {
            self.charge.budget.pin(self.charge.shard, shared);
        }
    }
}

/// A large value that is being received. Dropping the writer releases its charge.
#[derive(Debug)]
pub struct LargeWriter {
    /// `None` only after [`LargeWriter::finish`].
    value: Option<Large>,
    filled: usize,
}

impl LargeWriter {
    /// Creates a writer for `len` bytes. The caller has already charged `budget` and registered the
    /// bytes as being written.
    pub(crate) fn new(budget: Arc<Budget>, shard: usize, len: usize) -> Self {
        let charge = Charge { budget, shard, bytes: charge_of(len) };
        let pages = Vec::with_capacity(len.div_ceil(PAGE_LEN));
        let value = Large { pages, len, orphan: AtomicBool::new(false), is_patched: false, charge };
        Self { value: Some(value), filled: 0 }
    }

    /// Returns the total length of the value, in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.value.as_ref().map_or(0, Large::len)
    }

    /// Returns whether the value's total length is zero.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over a completely received value in chunks.
    pub fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        self.value.iter().flat_map(Large::chunks)
    }

    /// Returns the number of bytes that have not been written yet.
    #[must_use]
    pub(crate) fn remaining(&self) -> usize {
        self.len() - self.filled
    }

    /// Returns the unfilled part of the current page, allocating the page if necessary.
    ///
    /// The slice has at most [`LargeWriter::remaining`] bytes and is empty only if the value is
    /// complete.
    pub fn spare(&mut self) -> &mut [u8] {
        let Some(value) = &mut self.value else { return &mut [] };
        let page_idx = self.filled / PAGE_LEN;
        let page_start = page_idx * PAGE_LEN;
        if self.filled < value.len && page_idx == value.pages.len() {
            let len = page_len(value.len, page_idx);
            value.pages.push(Page::zeroed(len));
        }
        let end = (value.len - page_start).min(PAGE_LEN);
        let page = value.pages.get_mut(page_idx);
        page.and_then(|page| page.get_mut(self.filled - page_start..end)).unwrap_or(&mut [])
    }

    /// Marks the first `len` bytes of [`LargeWriter::spare`] as filled.
    ///
    /// # Panics
    ///
    /// Panics if `len` exceeds the length of that slice.
    pub fn advance(&mut self, len: usize) {
        assert!(len <= self.spare().len(), "advance stays within the spare slice");
        self.filled += len;
    }

    /// Appends `bytes` to the value.
    ///
    /// # Panics
    ///
    /// Panics if `bytes` is longer than [`LargeWriter::remaining`].
    pub fn write(&mut self, mut bytes: &[u8]) {
        assert!(bytes.len() <= self.remaining(), "writes stay within the announced length");
        while !bytes.is_empty() {
            let spare = self.spare();
            let (now, later) = bytes.split_at(spare.len().min(bytes.len()));
            spare[..now.len()].copy_from_slice(now);
            self.advance(now.len());
            bytes = later;
        }
    }

    /// Shifts the filled bytes toward the end by `gap` bytes. The gap counts as filled, and the
    /// caller must [overwrite](LargeWriter::overwrite) it.
    ///
    /// # Panics
    ///
    /// Panics if fewer than `gap` bytes [remain](LargeWriter::remaining).
    pub fn shift(&mut self, gap: usize) {
        assert!(gap <= self.remaining(), "the shifted bytes fit in the value");
        let (mut end, mut left) = (self.filled, gap);
        while left > 0 {
            let len = self.spare().len().min(left);
            self.advance(len);
            left -= len;
        }
        let Some(value) = self.value.as_mut().filter(|_| gap > 0) else { return };
        // Copy backward, in pieces whose source and destination each lie within one page.
        while end > 0 {
            let len_in_page = |end: usize| (end - 1) % PAGE_LEN + 1;
            let len = len_in_page(end).min(len_in_page(end + gap));
            end -= len;
            let (from, to) = (end / PAGE_LEN, (end + gap) / PAGE_LEN);
            let (from_at, to_at) = (end % PAGE_LEN, (end + gap) % PAGE_LEN);
            let (before, after) = value.pages.split_at_mut(to);
            match before.get(from) {
                Some(page) => {
                    after[0][to_at..to_at + len].copy_from_slice(&page[from_at..from_at + len]);
                }
                None => after[0].copy_within(from_at..from_at + len, to_at),
            }
        }
    }

    /// Overwrites filled bytes, starting at `offset`.
    ///
    /// # Panics
    ///
    /// Panics if the range extends past the filled bytes.
    pub fn overwrite(&mut self, mut offset: usize, mut bytes: &[u8]) {
        assert!(offset + bytes.len() <= self.filled, "only filled bytes are overwritten");
        let Some(value) = &mut self.value else { return };
        while !bytes.is_empty() {
            let (page, at) = (&mut value.pages[offset / PAGE_LEN], offset % PAGE_LEN);
            let (now, later) = bytes.split_at(bytes.len().min(PAGE_LEN - at));
            page[at..at + now.len()].copy_from_slice(now);
            (offset, bytes) = (offset + now.len(), later);
        }
    }

    /// Truncates the value to the bytes filled so far and releases the charge for the rest.
    pub fn truncate(&mut self) {
        let filled = self.filled;
        let Some(value) = &mut self.value else { return };
        let (before, after) = (value.charge.bytes, charge_of(filled));
        value.pages.truncate(filled.div_ceil(PAGE_LEN));
        value.fit_last_page(filled);
        value.len = filled;
        value.charge.bytes = after;
        value.charge.budget.end_writing(before - after);
        value.charge.budget.release(before - after);
    }

    /// Extends the value to `len` bytes. The caller has already charged the difference and
    /// registered it as being written.
    pub(crate) fn grow(&mut self, len: usize) {
        let Some(value) = &mut self.value else { return };
        assert!(value.len <= len, "growing never shortens a value");
        value.fit_last_page(len);
        value.len = len;
        value.charge.bytes = charge_of(len);
    }

    /// Returns the bytes charged for the value.
    pub(crate) fn charge(&self) -> u64 {
        self.value.as_ref().map_or(0, Large::charge)
    }

    /// Completes the value and moves its charge from the incoming total to its shard.
    pub(crate) fn finish(mut self) -> Arc<Large> {
        assert!(self.remaining() == 0, "a value is complete when it is stored");
        let mut value = self.value.take().expect("a writer is finished once");
        value.share_pages(0);
        value.charge.budget.commit_pages(value.charge.shard, value.charge.bytes);
        Arc::new(value)
    }
}

impl Drop for LargeWriter {
    fn drop(&mut self) {
        if let Some(value) = mem::take(&mut self.value) {
            value.charge.budget.end_writing(value.charge.bytes);
        }
    }
}
