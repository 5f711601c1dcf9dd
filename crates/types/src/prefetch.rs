//! CPU prefetch hints. This module contains the crate's only `unsafe` code.
//!
//! Tables with millions of entries and the state of thousands of slots do not fit in the CPU
//! caches, so hot paths prefetch them.

use core::num::NonZeroUsize;
use core::ptr::NonNull;

/// Prefetches the cache line that contains `line`. Affects only timing.
#[inline]
pub fn prefetch<T>(line: &T) {
    PrefetchHint::of(line).fetch(0);
}

/// Cache line size of most CPUs, in bytes.
const LINE_LEN: usize = 64;

/// Prefetches `COUNT` consecutive cache lines, starting with the one that contains `first`.
#[inline]
pub fn prefetch_lines<const COUNT: usize>(first: &impl Sized) {
    (0..COUNT).for_each(|line| PrefetchHint::of(first).fetch(line * LINE_LEN));
}

/// An address that can only be used for prefetching. The memory may since have been reused or
/// freed.
#[derive(Clone, Copy, Debug)]
pub struct PrefetchHint(NonZeroUsize);

impl PrefetchHint {
    /// Returns a hint for the address of `this`.
    #[inline]
    #[must_use]
    pub fn of<T>(this: &T) -> Self {
        Self(NonNull::from_ref(this).addr())
    }

    /// Prefetches the cache line `offset` bytes past this address. Affects only timing.
    #[inline]
    #[cfg_attr(
        any(target_arch = "x86_64", all(target_arch = "aarch64", not(miri))),
        expect(unsafe_code, reason = "the prefetch instruction reads nothing and cannot fault")
    )]
    pub fn fetch(self, offset: usize) {
        let at = self.0.get().wrapping_add(offset);
        #[cfg(target_arch = "x86_64")]
        {
            use core::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            // SAFETY: Prefetching is defined for any address and has no observable effect on the
            // program.
            unsafe { _mm_prefetch::<_MM_HINT_T0>(core::ptr::without_provenance(at)) };
        }
        // The intrinsic for this instruction is not stable.
        #[cfg(all(target_arch = "aarch64", not(miri)))]
        // SAFETY: `prfm` is a hint. It does not fault on any address, and changes no register.
        unsafe {
            core::arch::asm!("prfm pldl1keep, [{}]", in(reg) at, options(nostack, readonly, preserves_flags));
        }
        #[cfg(not(target_arch = "x86_64"))]
        let _unused: usize = at;
    }
}
