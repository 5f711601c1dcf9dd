//! Allocates *pieces*: the engine's buffers of up to 64 KiB that are not a multiple of a page.
//!
//! These hold long collection elements and the ends of large values. In the system allocator, small
//! and long-lived allocations settle in the holes that evicted ones leave, until the holes can be
//! neither reused nor released. Here, pieces of one size share a *span*, and a page is released
//! once no piece overlaps it. The lowest free piece is taken first, so that the others drain.
//!
//! Spans are cut downward from the end of the range that the blocks use from its start. The
//! collections below allocate only through the system allocator, because they ask for no zeroed
//! memory. Lock order: the pieces, then the blocks.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Mutex, PoisonError};

use super::{
    CHUNK_LEN, STEP, STEPPED_MAX, WARM_DIVISOR, WARM_MAX, abort_on_violation, blocks, system,
};

/// The sizes of pieces in bytes. They are rounded up to a multiple of [`SIZE_STEP`].
const SIZES: RangeInclusive<usize> = 512..=STEPPED_MAX;
const SIZE_STEP: usize = 128;
const CLASSES: usize = *SIZES.end() / SIZE_STEP + 1;
/// Size of a span in bytes. One word has a bit for each of its pages.
const SPAN_LEN: usize = 64 * STEP;
/// Bytes of warm pages that are always allowed. A warm page is unused but resident.
const WARM_MIN: usize = 1 << 20;

static PIECES: Mutex<Pieces> = Mutex::new(Pieces::NONE);
/// The addresses of all spans. They are read without the lock, which the reader may already hold.
static START: AtomicUsize = AtomicUsize::new(usize::MAX);
static END: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, Copy, Debug, Default)]
struct Span {
    /// Bitmap of the allocated pieces.
    taken: [u64; SPAN_LEN / *SIZES.start() / 64],
    taken_count: usize,
    /// Bitmap of the warm pages.
    warm: u64,
    is_queued: bool,
}

/// The bookkeeping of all spans. It works with offsets, as if the spans were in ascending order.
#[derive(Debug)]
pub(super) struct Pieces {
    spans: Vec<Span>,
    /// For each size class, the spans that have both free and allocated pieces.
    partial: [BTreeSet<usize>; CLASSES],
    empty: BTreeSet<usize>,
    /// The spans that may have warm pages, oldest first.
    queue: VecDeque<usize>,
    warm_len: usize,
    /// Bytes that no piece uses in the pages that hold one.
    pub(super) holes_len: usize,
}

/// Returns whether `address` is that of a piece.
#[inline]
pub(super) fn has(address: usize) -> bool {
    address >= START.load(Acquire) && address < END.load(Acquire)
}

/// Allocates a byte buffer and returns its address. Returns `None` if `size` is not that of a piece
/// or the reserved range is exhausted.
pub(super) fn take(size: usize) -> Option<usize> {
    if !SIZES.contains(&size) {
        return None;
    }
    let mut pieces = PIECES.lock().unwrap_or_else(PoisonError::into_inner);
    let offset = pieces.take(size).or_else(|| {
        let start = blocks().take_last_chunk()?;
        system::prefer_huge(start, CHUNK_LEN, false);
        END.fetch_max(start + CHUNK_LEN, Release);
        START.store(start, Release);
        pieces.grow();
        pieces.take(size)
    })?;
    Some(mirror(offset))
}

/// Frees a piece that was allocated with `size`.
#[inline(never)]
pub(super) fn free(address: usize, size: usize) {
    let mut pieces = PIECES.lock().unwrap_or_else(PoisonError::into_inner);
    pieces.free(mirror(address), size);
    // The lock keeps other threads from taking a piece in these pages.
    pieces.cool(|offset, len| system::release(mirror(offset), len));
}

/// Returns the resident bytes between pieces, which cannot be released.
pub fn fragmented_bytes() -> u64 {
    PIECES.lock().unwrap_or_else(PoisonError::into_inner).holes_len as u64
}

/// Converts an offset to its address, or an address to its offset.
fn mirror(position: usize) -> usize {
    END.load(Acquire) - (position / SPAN_LEN + 1) * SPAN_LEN + position % SPAN_LEN
}

/// Returns the units of `unit_len` bytes that overlap unit `idx` of `len` bytes.
fn overlapping(idx: usize, len: usize, unit_len: usize) -> RangeInclusive<usize> {
    idx * len / unit_len..=((idx + 1) * len - 1) / unit_len
}

impl Span {
    fn is_unused(&self, page: usize, size: usize) -> bool {
        !overlapping(page, STEP, size).any(|piece| self.is_taken(piece))
    }

    fn is_taken(&self, piece: usize) -> bool {
        self.taken[piece / 64] >> (piece % 64) & 1 == 1
    }
}

impl Pieces {
    pub(super) const NONE: Self = Self {
        spans: Vec::new(),
        partial: [const { BTreeSet::new() }; CLASSES],
        empty: BTreeSet::new(),
        queue: VecDeque::new(),
        warm_len: 0,
        holes_len: 0,
    };

    /// Adds the spans of one chunk.
    pub(super) fn grow(&mut self) {
        for _ in 0..CHUNK_LEN / SPAN_LEN {
            self.empty.insert(self.spans.len());
            self.spans.push(Span::default());
        }
    }

    /// Allocates a piece and returns its offset, or `None` if that needs another span.
    pub(super) fn take(&mut self, len: usize) -> Option<usize> {
        let size = len.next_multiple_of(SIZE_STEP);
        let partial = &mut self.partial[size / SIZE_STEP];
        if partial.is_empty() {
            partial.insert(self.empty.pop_first()?);
        }
        let number = *partial.first()?;
        let span = &mut self.spans[number];
        let word = span.taken.iter().position(|bits| *bits != u64::MAX)?;
        let piece = 64 * word + span.taken[word].trailing_ones() as usize;
        let new_pages = overlapping(piece, size, STEP).filter(|page| span.is_unused(*page, size));
        self.holes_len = self.holes_len + new_pages.count() * STEP - len;
        span.taken[word] |= 1 << (piece % 64);
        span.taken_count += 1;
        if span.taken_count == SPAN_LEN / size {
            partial.pop_first();
        }
        for page in overlapping(piece, size, STEP) {
            self.warm_len -= usize::from(span.warm >> page & 1 == 1) * STEP;
            span.warm &= !(1 << page);
        }
        Some(number * SPAN_LEN + piece * size)
    }

    pub(super) fn free(&mut self, offset: usize, len: usize) {
        self.holes_len += len;
        let size = len.next_multiple_of(SIZE_STEP);
        let (number, piece) = (offset / SPAN_LEN, offset % SPAN_LEN / size);
        let (span, partial) = (&mut self.spans[number], &mut self.partial[size / SIZE_STEP]);
        if !span.is_taken(piece) {
            abort_on_violation("double free");
        }
        span.taken[piece / 64] &= !(1 << (piece % 64));
        span.taken_count -= 1;
        if span.taken_count == 0 {
            partial.remove(&number);
            self.empty.insert(number);
        } else if span.taken_count + 1 == SPAN_LEN / size {
            partial.insert(number);
        }
        for page in overlapping(piece, size, STEP) {
            if span.is_unused(page, size) {
                span.warm |= 1 << page;
                self.warm_len += STEP;
                self.holes_len -= STEP;
            }
        }
        if span.warm != 0 && !std::mem::replace(&mut span.is_queued, true) {
            self.queue.push_back(number);
        }
    }

    /// Passes the offsets and lengths of the warm pages beyond the limit to `release`.
    pub(super) fn cool(&mut self, mut release: impl FnMut(usize, usize)) {
        let warm_max = (self.spans.len() * SPAN_LEN / WARM_DIVISOR).clamp(WARM_MIN, WARM_MAX);
        while self.warm_len > warm_max
            && let Some(number) = self.queue.pop_front()
        {
            let span = &mut self.spans[number];
            span.is_queued = false;
            while span.warm != 0 {
                let first = span.warm.trailing_zeros() as usize;
                let count = (span.warm >> first).trailing_ones() as usize;
                span.warm &= !(u64::MAX >> (64 - count) << first);
                self.warm_len -= count * STEP;
                release(number * SPAN_LEN + first * STEP, count * STEP);
            }
        }
    }
}
