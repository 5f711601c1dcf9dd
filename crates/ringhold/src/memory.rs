//! The allocator of the engine's memory: blocks in huge pages, given back to the system when they are free.
//!
//! The engine takes nearly all of its memory in blocks of few sizes: log segments (16 to 256 KiB) and pages of large values
//! (multiples of 4 KiB). A general allocator mixes them with everything else in small pages, so that a look-up misses the
//! translation buffer, and keeps what is freed between what is not. Here blocks of one size share chunks of 2 MiB, which the
//! system backs with one huge page each where it can (docs/decisions/0019); blocks that are freed beyond 4 MiB are
//! given back at once, in their chunk if all of it is free. All else goes to the system's allocator: other sizes, and memory
//! that is not asked for as zeros, which the engine's is; a list that grows passes through these sizes too, and is soon gone.
//! While the engine grows fast, up to 4 MiB more are there before they are asked for (`ahead`).
//!
//! A program that embeds a node sets it as its global allocator, or does not: it changes nothing but time, memory and
//! addresses.
//!
//! Invariants: a block is free or handed out; a chunk has blocks of one size; the list of a size has the chunks that have
//! both free blocks and others.
//!
//! The idea is that of slabs: J. Bonwick, "The Slab Allocator", USENIX Summer 1994.

mod prefault;
#[cfg(test)]
mod tests;

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use prefault::Ahead;

/// Blocks are multiples of this, in bytes: the page of most machines. Where pages are longer a block could not be given back
/// without its neighbours, and all memory is the system allocator's.
const STEP: usize = 4096;
/// Every multiple up to this is a size of its own, in bytes.
const STEPPED_MAX: usize = 64 * 1024;
/// The one larger size, in bytes: segments of the largest engines.
const LARGEST: usize = 256 * 1024;
/// The number of sizes, and the class of the largest.
const CLASSES: usize = STEPPED_MAX / STEP + 1;
/// A huge page, in bytes.
const CHUNK_LEN: usize = 2 << 20;
/// The most chunks: 1 TiB. What is beyond goes to the system's allocator.
const CHUNKS_MAX: usize = 1 << 19;
/// The words of a chunk's bitmap: it has 512 blocks at most.
const WORDS: usize = CHUNK_LEN / STEP / 64;
/// Bytes of free blocks that keep their memory, so that what is freed and taken again costs no system call: this at most,
const WARM_MAX: usize = 4 << 20;
/// this in any case,
const WARM_MIN: usize = 256 << 10;
/// and between the two one byte in so many that are in chunks.
const WARM_PART: usize = 256;
/// The most blocks whose memory is given back at a time because nobody asked for it.
const COOLED_MAX: usize = 64;
/// The most chunks of a size that are looked at for such a block.
const LOOKED_AT: usize = 64;
/// The most chunks that are looked at at a time for whether they may be huge pages again.
const MENDED_MAX: usize = 16;
/// Free chunks that keep their memory.
const SPARE_WARM_MAX: usize = 1;

/// The allocator; see the module.
#[derive(Debug, Default)]
pub struct BlockAllocator;

/// What a chunk of segments or whole pages is to have behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pages {
    /// A huge page.
    Huge,
    /// Small ones, until it is full: what is given back of a huge one would come back with the next.
    Small,
    /// The same, and it has given some back since [`Blocks::mend`] looked at it.
    Losing,
}

/// One huge page's blocks.
#[derive(Clone, Copy, Debug)]
struct Chunk {
    /// A bit for each block that is free.
    free: [u64; WORDS],
    /// A bit for each free block without memory behind it.
    cold: [u64; WORDS],
    free_count: usize,
    class: usize,
    /// Of a spare chunk: whether it keeps its memory.
    is_warm: bool,
    pages: Pages,
    /// Neighbours in the list of the class, or in that of the spare chunks; each number is one more than a chunk's.
    before: usize,
    after: usize,
}

impl Chunk {
    const EMPTY: Self = Self {
        free: [0; WORDS],
        cold: [0; WORDS],
        free_count: 0,
        class: 0,
        is_warm: false,
        pages: Pages::Huge,
        before: 0,
        after: 0,
    };
}

/// All blocks. At first all zero, so that it takes no memory in the program's file.
#[derive(Debug)]
struct Blocks {
    /// The address of the first chunk; 0 before the first block is taken, or when the system gives no room.
    base: usize,
    /// Whether room was asked for.
    is_asked: bool,
    /// How many chunks fit the room, and how many were ever used.
    room: usize,
    used: usize,
    /// By class, the first chunk of its list; one more than its number.
    heads: [usize; CLASSES],
    /// By class, how many chunks it has.
    counts: [usize; CLASSES],
    /// The first of the chunks without blocks, and how many of them keep their memory.
    spare: usize,
    spare_warm: usize,
    /// Bytes of free blocks that keep their memory, and the least that they were since [`cool`] looked.
    warm: usize,
    warm_least: usize,
    /// The chunk that [`Blocks::mend`] has looked at last.
    mended_last: usize,
    ahead: Ahead,
    chunks: [Chunk; CHUNKS_MAX],
}

static BLOCKS: Mutex<Blocks> = Mutex::new(Blocks::NONE);

/// What the engine will take, in bytes; 0: unknown.
static EXPECTED: AtomicUsize = AtomicUsize::new(0);

/// Tells how many bytes the engine will take. The last eighth of them gets small pages: which chunk is the last is not known
/// before, and of a huge page there is all or nothing, so that a small engine would take more than it was given. To be
/// called several times a second: it starts the thread of [`ahead`] when that is first needed.
pub(crate) fn expect(bytes: u64) {
    EXPECTED.store(usize::try_from(bytes).unwrap_or(usize::MAX), Ordering::Relaxed);
    prefault::start();
}

/// Whether chunk `number` of an engine of `expected` bytes will surely be full.
fn will_be_full(number: usize, expected: usize) -> bool {
    expected == 0 || (number + 1) * CHUNK_LEN <= expected / 8 * 7
}

/// The class of blocks of `size` bytes; `None`: the system's allocator has them.
fn class_of(size: usize) -> Option<usize> {
    match size {
        LARGEST => Some(CLASSES - 1),
        STEP..=STEPPED_MAX if size.is_multiple_of(STEP) => Some(size / STEP - 1),
        _ => None,
    }
}

/// The size of the blocks of a class, in bytes.
fn size_of_class(class: usize) -> usize {
    if class == CLASSES - 1 { LARGEST } else { (class + 1) * STEP }
}

/// Whether blocks of this size are those of segments and whole pages, which are read at random.
fn is_huge(size: usize) -> bool {
    size >= 16 * 1024 && size.is_power_of_two()
}

impl Blocks {
    const NONE: Self = Self {
        base: 0,
        is_asked: false,
        room: 0,
        used: 0,
        heads: [0; CLASSES],
        counts: [0; CLASSES],
        spare: 0,
        spare_warm: 0,
        warm: 0,
        warm_least: 0,
        mended_last: 0,
        ahead: Ahead::NONE,
        chunks: [Chunk::EMPTY; CHUNKS_MAX],
    };

    /// The address of a block of this class; `None` when there is no room.
    fn take(&mut self, class: usize) -> Option<usize> {
        if !self.is_asked {
            self.is_asked = true;
            (self.base, self.room) = system::room(system::page_len()).unwrap_or((0, 0));
        }
        if self.heads[class] == 0 {
            self.start_chunk(class)?;
        }
        Some(self.take_of(self.heads[class] - 1))
    }

    /// Asks for huge pages for some of the chunks in small ones that are full and have lost no memory since they were looked at last:
    /// that takes no more memory. The system puts them together in its own time (`khugepaged`). Else a node that has once given
    /// entries away would keep small pages for good.
    fn mend(&mut self) {
        // Advice would wait for the thread that makes chunks ready.
        if self.ahead.is_growing() {
            return;
        }
        for _ in 0..self.used.min(MENDED_MAX) {
            self.mended_last = (self.mended_last + 1) % self.used;
            let chunk = &mut self.chunks[self.mended_last];
            match chunk.pages {
                Pages::Losing => chunk.pages = Pages::Small,
                Pages::Small if chunk.free_count == 0 && is_huge(size_of_class(chunk.class)) => {
                    chunk.pages = Pages::Huge;
                    system::prefer_huge(self.base + self.mended_last * CHUNK_LEN, CHUNK_LEN, true);
                }
                Pages::Small | Pages::Huge => {}
            }
        }
    }

    /// The address of a block of a chunk that has free ones: one with memory behind it, if there is one.
    fn take_of(&mut self, number: usize) -> usize {
        let chunk = &mut self.chunks[number];
        let size = size_of_class(chunk.class);
        let warm = (0..WORDS).find(|&word| chunk.free[word] & !chunk.cold[word] != 0);
        let word = warm.or_else(|| (0..WORDS).find(|&word| chunk.free[word] != 0));
        let Some(word) = word else { broken("a chunk of the list has a free block") };
        let among =
            if warm.is_some() { chunk.free[word] & !chunk.cold[word] } else { chunk.free[word] };
        let bit = among.trailing_zeros() as usize;
        chunk.free[word] &= !(1 << bit);
        chunk.cold[word] &= !(1 << bit);
        chunk.free_count -= 1;
        if chunk.free_count == 0 {
            self.unlink(number);
        }
        if warm.is_some() {
            self.warm -= size;
            self.warm_least = self.warm_least.min(self.warm);
        }
        self.base + number * CHUNK_LEN + (word * 64 + bit) * size
    }

    /// A chunk with a free block that keeps its memory, in small pages: a huge one would be lost to the blocks beside it.
    fn warm_chunk(&self) -> Option<usize> {
        let is_warm = |number: &usize| {
            let chunk = &self.chunks[*number];
            let is_whole = is_huge(size_of_class(chunk.class)) && chunk.pages == Pages::Huge;
            !is_whole && chunk.free.iter().zip(&chunk.cold).any(|(free, cold)| free & !cold != 0)
        };
        let first = |head: &usize| head.checked_sub(1);
        let chunks = |head| {
            let after = |number: &usize| self.chunks[*number].after.checked_sub(1);
            std::iter::successors(first(head), after).take(LOOKED_AT)
        };
        self.heads.iter().flat_map(chunks).find(is_warm)
    }

    /// Whether a block at `address` is one of these.
    fn has(&self, address: usize) -> bool {
        self.base != 0 && (self.base..self.base + self.used * CHUNK_LEN).contains(&address)
    }

    /// The size of the block at `address`, and whether its memory is more than free blocks keep.
    fn is_beyond(&self, address: usize) -> (usize, bool) {
        let size = size_of_class(self.chunks[self.number(address)].class);
        (size, self.warm + size > self.warm_max())
    }

    /// The most bytes of free blocks that keep their memory.
    fn warm_max(&self) -> usize {
        (self.used * CHUNK_LEN / WARM_PART).clamp(WARM_MIN, WARM_MAX)
    }

    fn number(&self, address: usize) -> usize {
        (address - self.base) / CHUNK_LEN
    }

    /// Notes that a chunk loses memory in its middle; whether huge pages were wanted for it until now.
    fn split_chunk(&mut self, number: usize) -> bool {
        let chunk = &mut self.chunks[number];
        let before = std::mem::replace(&mut chunk.pages, Pages::Losing);
        is_huge(size_of_class(chunk.class)) && before == Pages::Huge
    }

    /// Takes a block back, which is cold if its memory went already. The chunk that is in no list any more, if it was the
    /// last block of it and its memory has to go: [`Blocks::add_spare`] is to follow.
    fn give(&mut self, address: usize, is_cold: bool) -> Option<usize> {
        let number = self.number(address);
        let chunk = &mut self.chunks[number];
        let size = size_of_class(chunk.class);
        let block = (address - self.base) % CHUNK_LEN / size;
        let (word, bit) = (block / 64, 1u64 << (block % 64));
        if chunk.free[word] & bit != 0 {
            broken("a block is freed once");
        }
        chunk.free[word] |= bit;
        chunk.free_count += 1;
        let is_first = chunk.free_count == 1;
        let is_last = chunk.free_count == CHUNK_LEN / size;
        if is_cold {
            chunk.cold[word] |= bit;
        } else {
            self.warm += size;
        }
        if is_first {
            self.link(number);
        }
        if is_last { self.end_chunk(number) } else { None }
    }

    /// A spare chunk or a new one, which is in no list then, and whether it has kept its memory.
    fn free_chunk(&mut self) -> Option<(usize, bool)> {
        if let Some(number) = self.spare.checked_sub(1) {
            let Chunk { after, is_warm, .. } = self.chunks[number];
            self.spare = after;
            self.spare_warm -= usize::from(is_warm);
            return Some((number, is_warm));
        }
        if self.used == self.room || !system::open(self.base + self.used * CHUNK_LEN, CHUNK_LEN) {
            return None;
        }
        self.used += 1;
        Some((self.used - 1, false))
    }

    /// Begins the list of a class with a chunk of free blocks.
    fn start_chunk(&mut self, class: usize) -> Option<()> {
        let size = size_of_class(class);
        // The first chunk of a size may be the only one, for a few buffers: a huge page would be there as a whole.
        let is_first = self.counts[class] == 0;
        let ready = if is_huge(size) && !is_first { self.ahead.take() } else { None };
        let (number, mut is_warm) = match ready {
            Some(number) => (number, false),
            None => self.free_chunk()?,
        };
        let count = CHUNK_LEN / size;
        let mut all = [0; WORDS];
        for (word, bits) in all.iter_mut().enumerate() {
            let left = count.saturating_sub(word * 64);
            *bits = if left >= 64 { u64::MAX } else { (1 << left) - 1 };
        }
        let start = self.base + number * CHUNK_LEN;
        if is_warm && self.warm + count * size > self.warm_max() {
            is_warm = false;
            system::forget(start, CHUNK_LEN);
        }
        self.warm += if is_warm { count * size } else { 0 };
        let cold = if is_warm { [0; WORDS] } else { all };
        let is_split = ready.is_none()
            && (is_first || !will_be_full(number, EXPECTED.load(Ordering::Relaxed)));
        let pages = if is_split { Pages::Small } else { Pages::Huge };
        self.chunks[number] =
            Chunk { free: all, cold, free_count: count, class, pages, ..Chunk::EMPTY };
        // Advice would wait for the thread that makes the next one ready.
        if ready.is_none() {
            system::prefer_huge(start, CHUNK_LEN, is_huge(size) && !is_split);
        }
        self.counts[class] += 1;
        self.link(number);
        Some(())
    }

    /// Puts a chunk all of whose blocks are free among the spare ones; or out of all lists, when its memory has to go first.
    fn end_chunk(&mut self, number: usize) -> Option<usize> {
        self.unlink(number);
        let chunk = self.chunks[number];
        self.counts[chunk.class] -= 1;
        let cold: u32 = chunk.cold.iter().map(|bits| bits.count_ones()).sum();
        self.warm -= (chunk.free_count - cold as usize) * size_of_class(chunk.class);
        self.warm_least = self.warm_least.min(self.warm);
        if self.spare_warm >= SPARE_WARM_MAX {
            return Some(number);
        }
        self.spare_warm += 1;
        self.add_spare(number, true);
        None
    }

    fn add_spare(&mut self, number: usize, is_warm: bool) {
        self.chunks[number] = Chunk { after: self.spare, is_warm, ..Chunk::EMPTY };
        self.spare = number + 1;
    }

    fn link(&mut self, number: usize) {
        let class = self.chunks[number].class;
        let head = std::mem::replace(&mut self.heads[class], number + 1);
        self.chunks[number].before = 0;
        self.chunks[number].after = head;
        if head > 0 {
            self.chunks[head - 1].before = number + 1;
        }
    }

    fn unlink(&mut self, number: usize) {
        let Chunk { class, before, after, .. } = self.chunks[number];
        match before {
            0 => self.heads[class] = after,
            before => self.chunks[before - 1].after = after,
        }
        if after > 0 {
            self.chunks[after - 1].before = before;
        }
    }
}

/// Stops the process: an allocator may not unwind.
fn broken(_invariant: &str) -> ! {
    std::process::abort()
}

fn blocks() -> MutexGuard<'static, Blocks> {
    lock(&BLOCKS)
}

fn lock(blocks: &Mutex<Blocks>) -> MutexGuard<'_, Blocks> {
    blocks.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The class of the blocks that a layout gets; `None`: the system's allocator has it.
fn class_of_layout(size: usize, align: usize) -> Option<usize> {
    class_of(size).filter(|_| align <= STEP)
}

/// The start of a block for a layout; `None`: the system's allocator has such, or there is no room.
fn take_block(size: usize, align: usize) -> Option<*mut u8> {
    let class = class_of_layout(size, align)?;
    let address = blocks().take(class)?;
    Some(std::ptr::with_exposed_provenance_mut(address))
}

/// Takes a block back; false when it is none of these. The system is called without the lock: until it has answered, the
/// block, or the whole chunk, is in nobody's reach.
fn give_back(address: usize) -> bool {
    let all = blocks();
    if !all.has(address) {
        return false;
    }
    let (size, is_cold) = all.is_beyond(address);
    let all = if is_cold { forget(all, address, size) } else { all };
    put_back(all, address, is_cold);
    true
}

/// Gives the memory of a block back to the system.
fn forget<'a>(
    mut all: MutexGuard<'a, Blocks>,
    address: usize,
    size: usize,
) -> MutexGuard<'a, Blocks> {
    let number = all.number(address);
    let start = all.base + number * CHUNK_LEN;
    let is_split_now = all.split_chunk(number);
    drop(all);
    if is_split_now {
        system::prefer_huge(start, CHUNK_LEN, false);
    }
    system::forget(address, size);
    blocks()
}

fn put_back(mut all: MutexGuard<'_, Blocks>, address: usize, is_cold: bool) {
    if let Some(number) = all.give(address, is_cold) {
        let start = all.base + number * CHUNK_LEN;
        drop(all);
        system::forget(start, CHUNK_LEN);
        blocks().add_spare(number, false);
    }
}

/// Gives the memory of free blocks back that nobody asked for since the last call, and mends chunks; to be called every now and then.
pub(crate) fn cool() {
    prefault::cool(&BLOCKS);
    let mut all = blocks();
    all.mend();
    let mut idle = all.warm_least;
    all.warm_least = all.warm;
    for _ in 0..COOLED_MAX {
        let Some(number) = all.warm_chunk() else { return };
        let size = size_of_class(all.chunks[number].class);
        if size > idle {
            return;
        }
        idle -= size;
        let address = all.take_of(number);
        put_back(forget(all, address, size), address, true);
        all = blocks();
    }
}

#[expect(unsafe_code, reason = "an allocator hands out raw memory")]
// SAFETY: a block is handed out once until it is given back, is as long as its class and aligned to `STEP`; everything
// else is the system allocator's.
unsafe impl GlobalAlloc for BlockAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promises about the layout are passed on.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let Some(block) = take_block(layout.size(), layout.align()) else {
            // SAFETY: the caller's promises about the layout are passed on.
            return unsafe { System.alloc_zeroed(layout) };
        };
        // SAFETY: it was just taken, and is as long as its layout.
        unsafe { block.write_bytes(0, layout.size()) };
        block
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        let is_ours =
            class_of_layout(layout.size(), layout.align()).is_some() && blocks().has(block.addr());
        if !is_ours {
            // SAFETY: it came from the system's allocator, and the caller's promises are passed on.
            return unsafe { System.realloc(block, layout, new_size) };
        }
        // SAFETY: the caller promises that the new size is one of a layout with this alignment.
        let new_layout = unsafe { Layout::from_size_align_unchecked(new_size, layout.align()) };
        let target = take_block(new_size, layout.align()).unwrap_or_else(|| {
            // SAFETY: the new size is not zero.
            unsafe { System.alloc(new_layout) }
        });
        if !target.is_null() {
            // SAFETY: both are as long as what is copied, and different blocks.
            unsafe { target.copy_from_nonoverlapping(block, layout.size().min(new_size)) };
            // SAFETY: it was taken with this layout, and nobody has it any more.
            unsafe { self.dealloc(block, layout) };
        }
        target
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if class_of_layout(layout.size(), layout.align()).is_some() && give_back(block.addr()) {
            return;
        }
        // SAFETY: what is none of the blocks came from the system's allocator, with this layout.
        unsafe { System.dealloc(block, layout) }
    }
}

#[cfg(target_os = "linux")]
mod system;

/// Elsewhere all memory is the system allocator's.
#[cfg(not(target_os = "linux"))]
mod system {
    pub(super) fn page_len() -> usize {
        super::STEP
    }

    pub(super) fn room(_page_len: usize) -> Option<(usize, usize)> {
        None
    }

    pub(super) fn open(_address: usize, _len: usize) -> bool {
        false
    }

    pub(super) fn prefer_huge(_address: usize, _len: usize, _is_wanted: bool) {}

    pub(super) fn populate(_address: usize, _len: usize) {}

    pub(super) fn forget(_address: usize, _len: usize) {}
}
