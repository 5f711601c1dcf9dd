//! A hint to the processor that memory will be read soon: the only `unsafe` of this crate. Tables of millions of entries, and the
//! state of thousands of slots, are not in its caches.

use core::num::NonZeroUsize;
use core::ptr::NonNull;

/// Asks for the cache line at `line`; changes nothing but time.
#[inline]
pub fn prefetch<T>(line: &T) {
    Hint::of(line).fetch(0);
}

/// A cache line of most processors, in bytes.
const LINE_LEN: usize = 64;

/// Asks for `COUNT` cache lines from the one at `first` on.
#[inline]
pub fn prefetch_lines<const COUNT: usize>(first: &impl Sized) {
    (0..COUNT).for_each(|line| Hint::of(first).fetch(line * LINE_LEN));
}

/// Where something was in memory: good for having it fetched, and for nothing else. What is there now may be another thing, or
/// nothing.
#[derive(Clone, Copy, Debug)]
pub struct Hint(NonZeroUsize);

impl Hint {
    /// Where `this` is.
    #[inline]
    #[must_use]
    pub fn of<T>(this: &T) -> Self {
        Self(NonNull::from_ref(this).addr())
    }

    /// Asks for the cache line `offset` bytes behind it; changes nothing but time.
    #[inline]
    #[cfg_attr(
        target_arch = "x86_64",
        expect(
            unsafe_code,
            reason = "the hint is an intrinsic; it reads nothing and cannot fault"
        )
    )]
    pub fn fetch(self, offset: usize) {
        let at = self.0.get().wrapping_add(offset);
        #[cfg(target_arch = "x86_64")]
        {
            use core::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            // SAFETY: a prefetch of any address is defined, and has no effect that a program could observe.
            unsafe { _mm_prefetch::<_MM_HINT_T0>(core::ptr::without_provenance(at)) };
        }
        #[cfg(not(target_arch = "x86_64"))]
        let _unused: usize = at;
    }
}
