//! The memory of a Lua state.
//!
//! Each run allocates a few small blocks, and the collector frees thousands at once. That overflows
//! the system allocator's thread cache, so small blocks are kept here for reuse.

use std::alloc::{self, Layout};
use std::ptr;

/// Alignment of Lua's blocks, which hold doubles and pointers.
const ALIGN: usize = 8;
/// Block lengths are rounded up to a multiple of this.
const STEP: usize = 16;
/// Number of lengths whose blocks are kept, and the maximum number of blocks of each.
const CLASSES: usize = 6;
const KEPT_MAX: usize = 4096;

/// Free blocks by length.
#[derive(Default)]
pub(super) struct Blocks([Vec<*mut u8>; CLASSES]);

fn layout(len: usize) -> Layout {
    Layout::from_size_align(len.next_multiple_of(STEP), ALIGN)
        .expect("the heap limit bounds a block")
}

impl Blocks {
    /// Allocates, resizes or frees a block. Returns null if `new_len` is 0.
    ///
    /// # Safety
    ///
    /// Unless `old_len` is 0, `block` must have come from this function with that length. It must
    /// not be used afterwards.
    #[inline]
    pub(super) unsafe fn resize(
        &mut self,
        block: *mut u8,
        old_len: usize,
        new_len: usize,
    ) -> *mut u8 {
        let Some(last) = old_len.max(new_len).checked_sub(1) else { return ptr::null_mut() };
        let kept = self.0.get_mut(last / STEP);
        // SAFETY: every block has the layout of its length, which is the same within a class.
        let resized = unsafe {
            match (old_len, new_len) {
                (_, 0) => {
                    match kept.filter(|kept| kept.len() < KEPT_MAX) {
                        Some(kept) => kept.push(block),
                        None => alloc::dealloc(block, layout(old_len)),
                    }
                    return ptr::null_mut();
                }
                (0, _) => kept.and_then(Vec::pop).unwrap_or_else(|| alloc::alloc(layout(new_len))),
                _ => alloc::realloc(block, layout(old_len), layout(new_len).size()),
            }
        };
        if resized.is_null() {
            alloc::handle_alloc_error(layout(new_len));
        }
        resized
    }
}

impl Drop for Blocks {
    fn drop(&mut self) {
        for (steps, kept) in (1..).zip(&self.0) {
            // SAFETY: the blocks are unused and have the layout of their class.
            kept.iter().for_each(|&block| unsafe { alloc::dealloc(block, layout(steps * STEP)) });
        }
    }
}
