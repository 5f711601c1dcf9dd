//! A slab allocator that backs the storage engine with huge pages and returns freed memory to the
//! system.
//!
//! The engine allocates almost all of its memory in a few block sizes: log segments (16 to 256 KiB)
//! and pages of large values (multiples of 4 KiB). A general-purpose allocator mixes these blocks
//! with other data in small pages, which causes TLB misses on lookups and keeps freed memory
//! trapped between live allocations.
//!
//! Here, blocks of one size share 2 MiB chunks, each backed by one huge page where possible
//! (docs/design/engine.md). At most 4 MiB of free blocks stay resident. Any more are released at
//! once, as a whole chunk if all of it is free. While the engine grows quickly, up to 4 MiB more is
//! faulted in ahead of use (`prefault`).
//!
//! Byte buffers of the sizes in between, up to 64 KiB, share pages (`pieces`).
//!
//! Other sizes go to the system allocator, and so do allocations that are not zeroed. The engine
//! always requests zeroed memory, whereas a growing `Vec` only passes through these sizes briefly.
//!
//! A program that embeds a node may install [`BlockAllocator`] as its global allocator. This is
//! optional and affects only speed, memory use and address space.
//!
//! Invariants: a block is either free or allocated; all blocks of a chunk have one size; a size's
//! list holds exactly the chunks that have both free and allocated blocks.
//!
//! See J. Bonwick, "The Slab Allocator", USENIX Summer 1994.

mod account;
mod background;
pub mod machine;
mod pieces;
mod prefault;
#[cfg(test)]
mod tests;
mod trim;

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};

pub use account::{ACCOUNT, Account};
pub use background::cool_in_background;
pub use pieces::fragmented_bytes;
use prefault::PrefaultedChunks;
pub use trim::trim_if_needed;

/// Granularity of block sizes, in bytes, equal to the page size of most machines. With larger pages
/// a block could not be released without its neighbors, so the system allocator handles everything.
const STEP: usize = 4096;
/// Every multiple of [`STEP`] up to this size, in bytes, has its own size class.
const STEPPED_MAX: usize = 64 * 1024;
/// The only larger block size, in bytes: the segment size of the largest engines.
const LARGEST: usize = 256 * 1024;
/// Number of size classes. The last one is for [`LARGEST`].
const CLASSES: usize = STEPPED_MAX / STEP + 1;
/// Size of a chunk in bytes, equal to one huge page.
const CHUNK_LEN: usize = 2 << 20;
/// Maximum number of chunks (1 TiB). Further allocations go to the system allocator.
const CHUNKS_MAX: usize = 1 << 19;
/// Number of words in a chunk's bitmap. A chunk has at most 512 blocks.
const WORDS: usize = CHUNK_LEN / STEP / 64;
/// Upper bound on the bytes of warm blocks. A warm block is free but still resident, so reusing it
/// costs no system call.
const WARM_MAX: usize = 4 << 20;
/// Number of bytes of warm blocks that is always allowed.
const WARM_MIN: usize = 256 << 10;
/// Between those two bounds, warm blocks may make up one part in this many of the engine's size.
const WARM_DIVISOR: usize = 256;
/// Maximum number of idle warm blocks that one call to [`cool`] releases.
const COOLED_MAX: usize = 64;
/// Maximum number of chunks per size class that are searched for a warm block.
const SCANNED_CHUNKS_MAX: usize = 64;
/// Maximum number of chunks that one call to [`Blocks::restore_huge_pages`] examines.
const RESTORED_CHUNKS_MAX: usize = 16;
/// Maximum number of spare chunks that stay resident.
const SPARE_WARM_MAX: usize = 1;
/// Up to this engine size in bytes, freed buffers are not kept for reuse. That makes values of
/// several MiB slower, but the buffers would otherwise take more memory than the entries.
const SMALL_ENGINE_MAX: u64 = 512 << 20;

/// A global allocator tuned for the storage engine. See the [module documentation](self).
#[derive(Debug, Default)]
pub struct BlockAllocator;

/// The page size that should back a chunk of segments or full value pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pages {
    /// One huge page.
    Huge,
    /// Small pages, until the chunk is full. With a huge page, the next access would make released
    /// blocks resident again.
    Small,
    /// Small pages, and the chunk has released memory since [`Blocks::restore_huge_pages`] last
    /// examined it.
    Shrinking,
}

/// The metadata of one chunk.
#[derive(Clone, Copy, Debug)]
struct Chunk {
    /// Bitmap of the free blocks.
    free: [u64; WORDS],
    /// Bitmap of the free blocks that are not resident.
    cold: [u64; WORDS],
    free_count: usize,
    class: usize,
    /// For a spare chunk, whether it is still resident.
    is_warm: bool,
    pages: Pages,
    /// Links in the size class's list or in the spare list, as chunk number plus one. 0 means none.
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

/// The allocator's state. It starts as all zeros, so it takes no space in the executable.
#[derive(Debug)]
struct Blocks {
    /// Address of the first chunk. 0 before the first allocation, or if the address space could not
    /// be reserved.
    base: usize,
    /// Whether reserving the address space has been attempted.
    is_reserve_attempted: bool,
    /// Number of chunks that fit the reserved range, and the number used so far.
    capacity: usize,
    used: usize,
    /// Head of each size class's list, as chunk number plus one.
    heads: [usize; CLASSES],
    /// Number of chunks in each size class.
    counts: [usize; CLASSES],
    /// Head of the list of spare (entirely free) chunks, and the number of them that are resident.
    spare: usize,
    spare_warm: usize,
    /// Bytes of warm blocks: currently, and the minimum since the last call to [`cool`].
    warm: usize,
    warm_least: usize,
    /// The chunk that [`Blocks::restore_huge_pages`] examined last.
    restore_cursor: usize,
    prefaulted: PrefaultedChunks,
    chunks: [Chunk; CHUNKS_MAX],
}

static BLOCKS: Mutex<Blocks> = Mutex::new(Blocks::NONE);

/// The engine's expected size in bytes, or 0 if unknown.
static EXPECTED: AtomicUsize = AtomicUsize::new(0);

/// Sets the engine's expected size in bytes.
///
/// The last eighth gets small pages. A huge page is resident as a whole and the last chunk is not
/// known in advance, so a small engine would otherwise exceed its limit.
///
/// `spare` is the memory that the process has beside the engine.
pub fn expect(bytes: u64, spare: u64) {
    static TUNED: Once = Once::new();
    EXPECTED.store(usize::try_from(bytes).unwrap_or(usize::MAX), Ordering::Relaxed);
    // Without a block in use, the program may have another allocator, which is left alone.
    if bytes.min(spare) <= SMALL_ENGINE_MAX && !TUNED.is_completed() && blocks().used > 0 {
        TUNED.call_once(system::release_large_buffers);
    }
}

/// Returns whether one chunk more than `taken` is certain to fill up in an engine of `expected`
/// bytes. Its number does not tell, because a full engine frees and reuses early chunks too.
fn will_be_full(taken: usize, expected: usize) -> bool {
    expected == 0 || (taken + 1) * CHUNK_LEN <= expected / 8 * 7
}

/// Returns the size class for `size` bytes, or `None` if the system allocator handles that size.
fn class_of(size: usize) -> Option<usize> {
    match size {
        LARGEST => Some(CLASSES - 1),
        STEP..=STEPPED_MAX if size.is_multiple_of(STEP) => Some(size / STEP - 1),
        _ => None,
    }
}

/// Returns the block size of a class, in bytes.
fn size_of_class(class: usize) -> usize {
    if class == CLASSES - 1 { LARGEST } else { (class + 1) * STEP }
}

/// Returns whether blocks of this size benefit from huge pages. These are segments and full value
/// pages, which are accessed randomly.
fn is_huge(size: usize) -> bool {
    size >= 16 * 1024 && size.is_power_of_two()
}

impl Blocks {
    const NONE: Self = Self {
        base: 0,
        is_reserve_attempted: false,
        capacity: 0,
        used: 0,
        heads: [0; CLASSES],
        counts: [0; CLASSES],
        spare: 0,
        spare_warm: 0,
        warm: 0,
        warm_least: 0,
        restore_cursor: 0,
        prefaulted: PrefaultedChunks::NONE,
        chunks: [Chunk::EMPTY; CHUNKS_MAX],
    };

    /// Allocates a block of `class` and returns its address, or `None` if the reserved range is
    /// exhausted.
    fn take(&mut self, class: usize) -> Option<usize> {
        self.reserve_once();
        if self.heads[class] == 0 {
            self.start_chunk(class)?;
        }
        Some(self.take_of(self.heads[class] - 1))
    }

    fn reserve_once(&mut self) {
        if !self.is_reserve_attempted {
            self.is_reserve_attempted = true;
            (self.base, self.capacity) = system::reserve(system::page_len()).unwrap_or((0, 0));
        }
    }

    /// Removes the last chunk from the reserved range for good, and returns its address.
    fn take_last_chunk(&mut self) -> Option<usize> {
        self.reserve_once();
        let last = self.capacity.checked_sub(1).filter(|last| *last >= self.used)?;
        let address =
            Some(self.base + last * CHUNK_LEN).filter(|at| system::open(*at, CHUNK_LEN))?;
        self.capacity = last;
        Some(address)
    }

    /// Restores huge pages for some small-page chunks that are full and have released no memory
    /// since their last check.
    ///
    /// This costs no extra memory, and `khugepaged` merges the pages in the background. Without it,
    /// a node that once migrated entries away would keep small pages forever.
    fn restore_huge_pages(&mut self) {
        for _ in 0..self.used.min(RESTORED_CHUNKS_MAX) {
            self.restore_cursor = (self.restore_cursor + 1) % self.used;
            let chunk = &mut self.chunks[self.restore_cursor];
            match chunk.pages {
                Pages::Shrinking => chunk.pages = Pages::Small,
                Pages::Small if chunk.free_count == 0 && is_huge(size_of_class(chunk.class)) => {
                    chunk.pages = Pages::Huge;
                    system::prefer_huge(
                        self.base + self.restore_cursor * CHUNK_LEN,
                        CHUNK_LEN,
                        true,
                    );
                }
                Pages::Small | Pages::Huge => {}
            }
        }
    }

    /// Allocates a block from a chunk that has a free one, preferring a warm block, and returns its
    /// address.
    fn take_of(&mut self, number: usize) -> usize {
        let chunk = &mut self.chunks[number];
        let size = size_of_class(chunk.class);
        let warm = (0..WORDS).find(|&word| chunk.free[word] & !chunk.cold[word] != 0);
        let word = warm.or_else(|| (0..WORDS).find(|&word| chunk.free[word] != 0));
        let Some(word) = word else { abort_on_violation("a listed chunk has a free block") };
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

    /// Finds a small-page chunk that has a warm block. Releasing a block from a huge page would
    /// split the page for its neighbors.
    fn warm_chunk(&self) -> Option<usize> {
        let is_warm = |number: &usize| {
            let chunk = &self.chunks[*number];
            let is_whole = is_huge(size_of_class(chunk.class)) && chunk.pages == Pages::Huge;
            !is_whole && chunk.free.iter().zip(&chunk.cold).any(|(free, cold)| free & !cold != 0)
        };
        let first = |head: &usize| head.checked_sub(1);
        let chunks = |head| {
            let after = |number: &usize| self.chunks[*number].after.checked_sub(1);
            std::iter::successors(first(head), after).take(SCANNED_CHUNKS_MAX)
        };
        self.heads.iter().flat_map(chunks).find(is_warm)
    }

    /// Returns whether `address` belongs to this allocator.
    fn has(&self, address: usize) -> bool {
        self.base != 0 && (self.base..self.base + self.used * CHUNK_LEN).contains(&address)
    }

    /// Returns the size of the block at `address`, and whether keeping it warm would exceed the
    /// limit.
    fn exceeds_warm_limit(&self, address: usize) -> (usize, bool) {
        let size = size_of_class(self.chunks[self.number(address)].class);
        (size, self.warm + size > self.warm_max())
    }

    /// Returns the current limit on warm blocks, in bytes.
    fn warm_max(&self) -> usize {
        let engine_len = EXPECTED.load(Ordering::Relaxed).max(self.used * CHUNK_LEN);
        (engine_len / WARM_DIVISOR).clamp(WARM_MIN, WARM_MAX)
    }

    fn number(&self, address: usize) -> usize {
        (address - self.base) / CHUNK_LEN
    }

    /// Records that a chunk releases part of its memory. Returns whether the chunk was set to use a
    /// huge page until now.
    fn split_chunk(&mut self, number: usize) -> bool {
        let chunk = &mut self.chunks[number];
        let before = std::mem::replace(&mut chunk.pages, Pages::Shrinking);
        is_huge(size_of_class(chunk.class)) && before == Pages::Huge
    }

    /// Frees a block. `is_cold` means that its memory has already been released.
    ///
    /// If the chunk is now entirely free and must be released, returns its number. The chunk is
    /// then in no list, and the caller must call [`Blocks::add_spare`].
    fn free_block(&mut self, address: usize, is_cold: bool) -> Option<usize> {
        let number = self.number(address);
        let chunk = &mut self.chunks[number];
        let size = size_of_class(chunk.class);
        let block = (address - self.base) % CHUNK_LEN / size;
        let (word, bit) = (block / 64, 1u64 << (block % 64));
        if chunk.free[word] & bit != 0 {
            abort_on_violation("double free");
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

    /// Takes a spare or new chunk, which is then in no list. Returns its number and whether it is
    /// resident.
    fn free_chunk(&mut self) -> Option<(usize, bool)> {
        if let Some(number) = self.spare.checked_sub(1) {
            let Chunk { after, is_warm, .. } = self.chunks[number];
            self.spare = after;
            self.spare_warm -= usize::from(is_warm);
            return Some((number, is_warm));
        }
        if self.used == self.capacity || !system::open(self.base + self.used * CHUNK_LEN, CHUNK_LEN)
        {
            return None;
        }
        self.used += 1;
        Some((self.used - 1, false))
    }

    /// Adds a chunk of free blocks to the empty list of `class`.
    fn start_chunk(&mut self, class: usize) -> Option<()> {
        let size = size_of_class(class);
        // Use small pages for a size's first chunk. It may only ever hold a few buffers, and a huge
        // page is resident as a whole.
        let is_first = self.counts[class] == 0;
        let ready = if is_huge(size) && !is_first { self.prefaulted.take() } else { None };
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
            system::release(start, CHUNK_LEN);
        }
        self.warm += if is_warm { count * size } else { 0 };
        let cold = if is_warm { [0; WORDS] } else { all };
        let taken = self.counts.iter().sum();
        let is_split =
            ready.is_none() && (is_first || !will_be_full(taken, EXPECTED.load(Ordering::Relaxed)));
        let pages = if is_split { Pages::Small } else { Pages::Huge };
        self.chunks[number] =
            Chunk { free: all, cold, free_count: count, class, pages, ..Chunk::EMPTY };
        // A prefaulted chunk is already advised, and `madvise` would block behind the prefault
        // thread.
        if ready.is_none() {
            system::prefer_huge(start, CHUNK_LEN, is_huge(size) && !is_split);
        }
        self.counts[class] += 1;
        self.link(number);
        Some(())
    }

    /// Moves an entirely free chunk to the spare list. If its memory must be released first, leaves
    /// it in no list and returns its number.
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

/// Aborts the process, because an allocator must not unwind.
fn abort_on_violation(_invariant: &str) -> ! {
    std::process::abort()
}

fn blocks() -> MutexGuard<'static, Blocks> {
    lock(&BLOCKS)
}

fn lock(blocks: &Mutex<Blocks>) -> MutexGuard<'_, Blocks> {
    blocks.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the size class for a layout, or `None` if the system allocator handles it.
fn class_of_layout(size: usize, align: usize) -> Option<usize> {
    class_of(size).filter(|_| align <= STEP)
}

/// Allocates a block or a piece. Returns `None` if the layout has no size class or no memory is
/// available.
fn take_block(size: usize, align: usize) -> Option<*mut u8> {
    let address = match class_of_layout(size, align) {
        Some(class) => blocks().take(class)?,
        None if align == 1 => pieces::take(size)?,
        None => return None,
    };
    Some(std::ptr::with_exposed_provenance_mut(address))
}

/// Frees a block. Returns false if `address` does not belong to this allocator.
///
/// System calls run without the lock. Meanwhile the block or chunk is in no free list, so no other
/// thread can take it.
fn free(address: usize) -> bool {
    let all = blocks();
    if !all.has(address) {
        return false;
    }
    let (size, is_cold) = all.exceeds_warm_limit(address);
    let all = if is_cold { release(all, address, size) } else { all };
    put_back(all, address, is_cold);
    true
}

/// Releases a block's memory to the system, dropping the lock during the system calls.
fn release<'a>(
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
    system::release(address, size);
    blocks()
}

fn put_back(mut all: MutexGuard<'_, Blocks>, address: usize, is_cold: bool) {
    if let Some(number) = all.free_block(address, is_cold) {
        let start = all.base + number * CHUNK_LEN;
        drop(all);
        system::release(start, CHUNK_LEN);
        blocks().add_spare(number, false);
    }
}

/// Releases warm blocks that were unused since the last call and restores huge pages.
fn cool() {
    prefault::cool(&BLOCKS);
    let mut all = blocks();
    all.restore_huge_pages();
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
        put_back(release(all, address, size), address, true);
        all = blocks();
    }
}

#[expect(unsafe_code, reason = "an allocator hands out raw memory")]
// SAFETY: a block is not allocated again until it is freed, has the size of its class and is
// aligned to `STEP`. The same holds for a piece, except that it serves only an alignment of 1.
// All other requests go to the system allocator.
unsafe impl GlobalAlloc for BlockAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees about `layout` are passed on.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let Some(block) = take_block(layout.size(), layout.align()) else {
            // SAFETY: the caller's guarantees about `layout` are passed on.
            return unsafe { System.alloc_zeroed(layout) };
        };
        // SAFETY: the block was just allocated and is `layout.size()` bytes long.
        unsafe { block.write_bytes(0, layout.size()) };
        block
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        let is_ours = pieces::has(block.addr())
            || class_of_layout(layout.size(), layout.align()).is_some()
                && blocks().has(block.addr());
        if !is_ours {
            // SAFETY: the block came from the system allocator, and the caller's guarantees are
            // passed on.
            return unsafe { System.realloc(block, layout, new_size) };
        }
        // SAFETY: the caller guarantees that `new_size` is valid for this alignment.
        let new_layout = unsafe { Layout::from_size_align_unchecked(new_size, layout.align()) };
        let target = take_block(new_size, layout.align()).unwrap_or_else(|| {
            // SAFETY: `new_size` is not zero.
            unsafe { System.alloc(new_layout) }
        });
        if !target.is_null() {
            // SAFETY: the blocks are distinct, and both are at least as long as the copied range.
            unsafe { target.copy_from_nonoverlapping(block, layout.size().min(new_size)) };
            // SAFETY: the block was allocated with this layout and is no longer used.
            unsafe { self.dealloc(block, layout) };
        }
        target
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if pieces::has(block.addr()) {
            return pieces::free(block.addr(), layout.size());
        }
        if class_of_layout(layout.size(), layout.align()).is_some() && free(block.addr()) {
            return;
        }
        // SAFETY: memory that is not one of these blocks came from the system allocator with this
        // layout.
        unsafe { System.dealloc(block, layout) }
    }
}

/// Returns the machine's physical memory in bytes, or 0 if the system does not report it.
#[expect(unsafe_code, reason = "no safe wrapper covers both Linux and macOS")]
pub(crate) fn physical_len() -> u64 {
    // SAFETY: `sysconf` takes no pointers and is thread-safe.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    u64::try_from(pages).unwrap_or(0).saturating_mul(rustix::param::page_size() as u64)
}

#[cfg(target_os = "linux")]
mod system;

/// Stubs for other platforms, where the system allocator handles everything.
#[cfg(not(target_os = "linux"))]
mod system {
    pub(super) fn page_len() -> usize {
        super::STEP
    }

    pub(super) fn release_large_buffers() {}

    pub(super) fn trim_heap() {}

    pub(super) fn reserve(_page_len: usize) -> Option<(usize, usize)> {
        None
    }

    pub(super) fn open(_address: usize, _len: usize) -> bool {
        false
    }

    pub(super) fn prefer_huge(_address: usize, _len: usize, _is_wanted: bool) {}

    pub(super) fn populate(_address: usize, _len: usize) {}

    pub(super) fn release(_address: usize, _len: usize) {}
}
