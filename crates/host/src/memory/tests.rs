//! Tests of the block allocator. They call it directly, since it is not the test binary's global
//! allocator.

use std::alloc::{GlobalAlloc, Layout};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringhold_types::prng::Prng;

use super::{
    BLOCKS, BlockAllocator, Blocks, CHUNK_LEN, LARGEST, SPARE_WARM_MAX, STEP, STEPPED_MAX,
    WARM_MAX, class_of, system,
};

/// Serializes the tests that use the process-wide allocator state.
fn exclusive() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

fn layout(len: usize) -> Layout {
    Layout::from_size_align(len, 1).expect("a small layout")
}

fn draw(prng: &mut Prng, count: usize) -> usize {
    let count = u64::try_from(count).expect("a small number");
    usize::try_from(prng.below(count)).expect("the number fits a usize")
}

/// An allocation with a marker byte in every page, to detect overlaps.
struct Block {
    start: *mut u8,
    len: usize,
    mark: u8,
}

#[expect(unsafe_code, reason = "the allocator's calls are unsafe")]
impl Block {
    fn new(len: usize, mark: u8) -> Self {
        // SAFETY: the layout's size is not zero.
        let start = unsafe { BlockAllocator.alloc_zeroed(layout(len)) };
        assert!(!start.is_null());
        assert!(class_of(len).is_none() || start.addr().is_multiple_of(STEP));
        for at in (0..len).step_by(STEP).chain([len - 1]) {
            let byte = start.wrapping_add(at);
            // SAFETY: the byte lies within the block.
            unsafe { byte.write(mark) };
        }
        Self { start, len, mark }
    }

    /// Allocates a block and checks that it is zeroed.
    fn zeroed(len: usize) -> Self {
        // SAFETY: the layout's size is not zero.
        let start = unsafe { BlockAllocator.alloc_zeroed(layout(len)) };
        for at in 0..len {
            let byte = start.wrapping_add(at);
            // SAFETY: the byte lies within the block.
            assert_eq!(unsafe { byte.read() }, 0, "byte {at} of {len}");
        }
        Self { start, len, mark: 0 }
    }

    /// Reallocates the block, checks the preserved markers and marks any new pages.
    fn resized(self, len: usize) -> Self {
        // SAFETY: the block was allocated with this layout, and the new length is not zero.
        let start = unsafe { BlockAllocator.realloc(self.start, layout(self.len), len) };
        for at in (0..len).step_by(STEP).chain([len - 1]) {
            let byte = start.wrapping_add(at);
            if at < self.len && (at.is_multiple_of(STEP) || at == self.len - 1) {
                // SAFETY: the byte lies within the block.
                assert_eq!(unsafe { byte.read() }, self.mark, "the contents are preserved");
            }
            // SAFETY: the byte lies within the block.
            unsafe { byte.write(self.mark) };
        }
        Self { start, len, mark: self.mark }
    }

    fn end(self) {
        for at in (0..self.len).step_by(STEP).chain([self.len - 1]) {
            let byte = self.start.wrapping_add(at);
            // SAFETY: the byte lies within the block.
            assert_eq!(unsafe { byte.read() }, self.mark, "no other block overlaps this one");
        }
        // SAFETY: the block was allocated with this layout.
        unsafe { BlockAllocator.dealloc(self.start, layout(self.len)) };
    }
}

#[test]
fn segment_and_page_sizes_have_size_classes() {
    for len in [STEP, 3 * STEP, 16 << 10, 32 << 10, STEPPED_MAX, LARGEST] {
        assert!(class_of(len).is_some(), "{len}");
    }
    for len in [0, 1, STEP - 1, STEP + 1, STEPPED_MAX + STEP, LARGEST / 2, 2 * LARGEST] {
        assert_eq!(class_of(len), None, "{len}");
    }
}

/// Counts the spare chunks that are resident.
fn warm_spares(state: &Blocks) -> usize {
    let mut next = state.spare;
    let mut count = 0;
    while next > 0 {
        let number = next - 1;
        count += usize::from(state.chunks[number].is_warm);
        next = state.chunks[number].after;
    }
    count
}

#[test]
fn realloc_preserves_contents_across_both_allocators() {
    let _exclusive = exclusive();
    let sizes = [100, STEP, 3 * STEP, STEP + 8, LARGEST, LARGEST * 2, STEPPED_MAX, 8];
    for first in sizes {
        let mut block = Block::new(first, 7);
        for len in sizes {
            block = block.resized(len);
        }
        block.end();
    }
    for len in sizes {
        Block::new(len, 9).end();
        Block::zeroed(len).end();
    }
}

#[test]
fn blocks_never_overlap_and_free_memory_is_bounded() {
    let _exclusive = exclusive();
    let mut prng = Prng::new(3);
    let sizes = [STEP, 5 * STEP, 16 << 10, 32 << 10, 7 * STEP, STEPPED_MAX, LARGEST];
    let mut blocks: Vec<Block> = Vec::new();
    for step in 0..40_000usize {
        // Alternate between growing and shrinking, and vary the mix of sizes.
        let is_growing = step / 4000 % 2 == 0;
        if blocks.is_empty() || prng.chance(if is_growing { 6 } else { 4 }, 10) {
            let kinds = 1 + step / 4000 % sizes.len();
            let len = sizes[draw(&mut prng, kinds)];
            blocks.push(Block::new(len, step.to_le_bytes()[0]));
        } else {
            let idx = draw(&mut prng, blocks.len());
            blocks.swap_remove(idx).end();
        }
        let state = BLOCKS.lock().expect("the lock is not poisoned");
        let warm = state.warm;
        assert!(warm <= WARM_MAX, "{warm} bytes of free blocks are resident");
        if step % 100 == 0 {
            assert_eq!(
                warm_spares(&state),
                state.spare_warm,
                "the count of resident spare chunks is correct"
            );
            assert!(state.spare_warm <= SPARE_WARM_MAX);
        }
    }
    let (most, chunks) = (blocks.len(), BLOCKS.lock().expect("the lock is not poisoned").used);
    assert!(most > 100 && chunks > 1);
    blocks.into_iter().for_each(Block::end);
    let state = BLOCKS.lock().expect("the lock is not poisoned");
    assert_eq!((state.warm, state.heads), (0, [0; super::CLASSES]), "all chunks are spare");
    assert!(state.spare > 0 && state.base.is_multiple_of(CHUNK_LEN));
}

#[test]
fn idle_free_memory_is_released() {
    let _exclusive = exclusive();
    let blocks: Vec<Block> = (0..6).map(|mark| Block::new(LARGEST, mark)).collect();
    let kept = Block::new(LARGEST, 9);
    blocks.into_iter().for_each(Block::end);
    let warm = || {
        let state = BLOCKS.lock().expect("the lock is not poisoned");
        let chunk = &state.chunks[state.number(kept.start.addr())];
        (chunk.free[0] & !chunk.cold[0]).count_ones()
    };
    assert!(warm() > 0, "freed blocks stay warm for reuse");
    // The first call releases nothing, because the blocks were in use since the previous call.
    assert!((0..100).any(|_| {
        super::cool();
        warm() == 0
    }));
    kept.end();
}

#[test]
#[cfg(target_os = "linux")]
fn nothing_is_reserved_if_pages_exceed_the_block_step() {
    // Releasing one block would also release its neighbors.
    assert_eq!(system::reserve(2 * STEP), None);
    assert_eq!(system::reserve(64 << 10), None);
    let (base, chunks) = system::reserve(STEP).expect("address space is available");
    assert!(base.is_multiple_of(CHUNK_LEN) && chunks > 1);
}

#[test]
#[cfg(target_os = "linux")]
fn unused_reserved_range_is_inaccessible() {
    let _exclusive = exclusive();
    let block = Block::new(STEP, 1);
    let state = BLOCKS.lock().expect("the lock is not poisoned");
    let unused = state.base + state.used * CHUNK_LEN..state.base + state.capacity * CHUNK_LEN;
    let maps = std::fs::read_to_string("/proc/self/maps").expect("procfs is readable");
    drop(state);
    let mut closed = 0;
    for line in maps.lines() {
        let (range, rest) = line.split_once(' ').expect("a range and the rest");
        let (start, end) = range.split_once('-').expect("two addresses");
        let [start, end] =
            [start, end].map(|digits| usize::from_str_radix(digits, 16).expect("an address"));
        let inside = end.min(unused.end).saturating_sub(start.max(unused.start));
        if inside > 0 {
            assert!(rest.starts_with("---p"), "{line}");
            closed += inside;
        }
    }
    assert_eq!(closed, unused.len(), "the whole unused range is reserved");
    block.end();
}

/// Returns the process's resident size, in bytes.
#[cfg(target_os = "linux")]
fn resident() -> usize {
    let text = std::fs::read_to_string("/proc/self/statm").expect("procfs is readable");
    let pages = text.split(' ').nth(1).expect("the second field is the resident size");
    pages.parse::<usize>().expect("a number") * system::page_len()
}

#[test]
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the allocator's calls are unsafe")]
fn large_system_allocations_are_not_faulted_in() {
    const LEN: usize = 512 << 20;
    let _exclusive = exclusive();
    // Concurrent tests also allocate, but far less than half of `LEN`.
    let before = resident();
    // SAFETY: the layout's size is not zero.
    let start = unsafe { BlockAllocator.alloc_zeroed(layout(LEN)) };
    assert!(!start.is_null());
    let zeroed = resident();
    // SAFETY: the block was allocated with this layout, and the new length is not zero.
    let start = unsafe { BlockAllocator.realloc(start, layout(LEN), 2 * LEN) };
    assert!(!start.is_null());
    let grown = resident();
    // SAFETY: the block was reallocated to this length.
    unsafe { BlockAllocator.dealloc(start, layout(2 * LEN)) };
    assert!(
        zeroed < before + LEN / 2,
        "{before} bytes resident before, {zeroed} after alloc_zeroed"
    );
    assert!(grown < before + LEN / 2, "{before} bytes resident before, {grown} after realloc");
}

/// Returns whether the page at `address` is resident (`proc_pid_pagemap(5)`).
#[cfg(target_os = "linux")]
fn is_present(address: usize) -> bool {
    use std::os::unix::fs::FileExt;

    let map = std::fs::File::open("/proc/self/pagemap").expect("procfs is readable");
    let mut row = [0; 8];
    map.read_exact_at(&mut row, (address / STEP * size_of::<u64>()) as u64)
        .expect("every page has an entry");
    u64::from_ne_bytes(row) >> 63 == 1
}

#[test]
#[cfg(target_os = "linux")]
fn chunks_are_prefaulted_during_growth_and_released_after() {
    use super::{lock, prefault};

    static OWN: Mutex<Blocks> = Mutex::new(Blocks::NONE);
    let class = class_of(LARGEST).expect("the size has a class");
    // Allocates all blocks of one chunk and returns the address of the last.
    let fill = || (0..CHUNK_LEN / LARGEST).fold(0, |_, _| lock(&OWN).take(class).expect("room"));
    for _ in 0..2 {
        assert!(!prefault::prepare(&OWN, 0), "the first chunk is no growth");
        assert!(!is_present(fill()));
    }
    assert!(!prefault::prepare(&OWN, 3 * CHUNK_LEN), "a small engine would exceed its limit");
    let made = std::iter::repeat_with(|| prefault::prepare(&OWN, 0)).take_while(|is_made| *is_made);
    assert_eq!(made.count(), prefault::READY_MAX);
    let taken = fill();
    assert!(is_present(taken));

    let waiting = taken - CHUNK_LEN;
    (1..prefault::GROWTH_COOLINGS).for_each(|_| prefault::cool(&OWN));
    assert!(is_present(waiting), "the engine may be growing slowly");
    assert!(prefault::prepare(&OWN, 0), "the engine may still be growing");
    prefault::cool(&OWN);
    assert!(!prefault::prepare(&OWN, 0));
    assert!(!is_present(waiting) && is_present(taken));
    assert_eq!(fill(), waiting, "the released chunk is reused as a spare");
}

/// Returns whether huge pages are advised at `address` (the `hg` flag in `proc_pid_smaps(5)`).
#[cfg(target_os = "linux")]
fn wants_huge(address: usize) -> bool {
    let maps = std::fs::read_to_string("/proc/self/smaps").expect("procfs is readable");
    let has_it = |line: &str| {
        let (start, end) = line.split_once(' ')?.0.split_once('-')?;
        let [start, end] = [start, end].map(|digits| usize::from_str_radix(digits, 16).ok());
        Some((start?..end?).contains(&address))
    };
    let mut lines = maps.lines().skip_while(|line| has_it(line) != Some(true));
    let flags =
        lines.find_map(|line| line.strip_prefix("VmFlags:")).expect("the address is mapped");
    flags.split(' ').any(|flag| flag == "hg")
}

#[test]
#[cfg(target_os = "linux")]
fn split_chunk_regains_its_huge_page_once_it_stays_full() {
    use super::{Pages, lock};

    static OWN: Mutex<Blocks> = Mutex::new(Blocks::NONE);
    let mut all = lock(&OWN);
    let has_huge_pages = std::path::Path::new("/sys/kernel/mm/transparent_hugepage").exists();
    let class = class_of(LARGEST).expect("the size has a class");
    let last = (0..CHUNK_LEN / LARGEST).fold(0, |_, _| all.take(class).expect("room"));
    let is_restored = |all: &mut Blocks| {
        all.restore_huge_pages();
        let is_huge = all.chunks[0].pages == Pages::Huge;
        assert_eq!(wants_huge(last), has_huge_pages && is_huge);
        is_huge
    };
    assert!(is_restored(&mut all), "a size's first chunk also gets a huge page once full");

    // Simulates freeing a block beyond the warm limit.
    let lose = |all: &mut Blocks| {
        all.split_chunk(0);
        system::prefer_huge(all.base, CHUNK_LEN, false);
        assert_eq!(all.free_block(last, true), None);
    };
    lose(&mut all);
    assert!(
        !(0..3).any(|_| is_restored(&mut all)),
        "a huge page would make the released block resident again"
    );
    assert_eq!(all.take(class), Some(last));
    lose(&mut all);
    assert_eq!(all.take(class), Some(last));
    assert!(!is_restored(&mut all), "the chunk may still be shrinking");
    assert!(is_restored(&mut all));
}

#[test]
fn last_page_of_a_value_never_comes_from_the_system_allocator() {
    let _exclusive = exclusive();
    for len in (512..=STEPPED_MAX).step_by(32) {
        let block = Block::new(len, 1);
        let address = block.start.addr();
        assert!(super::pieces::has(address) || super::blocks().has(address), "{len} bytes");
        block.end();
    }
}

#[test]
fn pieces_never_overlap_and_only_unused_pages_are_released() {
    use std::collections::{BTreeMap, BTreeSet};

    let (mut pieces, mut prng) = (super::pieces::Pieces::NONE, Prng::new(1));
    let mut below = |bound: usize| usize::try_from(prng.below(bound as u64)).unwrap();
    let (mut live, mut resident) = (BTreeMap::new(), BTreeSet::new());
    let is_free = |live: &BTreeMap<usize, usize>, offset: usize, len: usize| {
        live.range(..offset + len).next_back().is_none_or(|(at, size)| at + size <= offset)
    };
    let pages = |offset: usize, len: usize| offset / STEP..(offset + len).div_ceil(STEP);
    (0..128).for_each(|_| pieces.grow());
    for (size_min, spread) in [(6000, 1), (512, 1), (513, 65_000), (16_383, 1), (900, 300)] {
        for _ in 0..2000 {
            let size = size_min + below(spread);
            let offset = pieces.take(size).expect("a span is free");
            assert!(is_free(&live, offset, size));
            live.insert(offset, size);
            resident.extend(pages(offset, size));
        }
        for (offset, size) in live.clone().into_iter().filter(|_| below(10) > 0) {
            live.remove(&offset);
            pieces.free(offset, size);
            pieces.cool(|offset, len| {
                assert!(is_free(&live, offset, len));
                assert!(pages(offset, len).all(|page| resident.remove(&page)));
            });
        }
        let used = BTreeSet::from_iter(live.iter().flat_map(|(at, size)| pages(*at, *size)));
        assert!((resident.len() - used.len()) * STEP <= 1 << 20);
        assert_eq!(pieces.holes_len, used.len() * STEP - live.values().sum::<usize>());
    }
}
