//! Coverage marks in rarely taken protocol branches, so that a simulation can report which ones its
//! seeds reached.
//!
//! Like `debug_assert!`, a mark is active only in builds with debug assertions and costs nothing
//! otherwise. The idea comes from `CODE_PROBE` in `FoundationDB`.

#[cfg(debug_assertions)]
mod counts {
    use std::cell::RefCell;
    use std::collections::BTreeMap;

    thread_local! {
        static COUNTS: RefCell<BTreeMap<&'static str, u64>> = const { RefCell::new(BTreeMap::new()) };
    }

    /// Records that the named branch was taken.
    pub fn mark(branch: &'static str) {
        COUNTS.with_borrow_mut(|counts| *counts.entry(branch).or_default() += 1);
    }

    /// Returns and resets this thread's hit count for each branch.
    #[must_use]
    pub fn take() -> BTreeMap<&'static str, u64> {
        COUNTS.take()
    }
}

#[cfg(debug_assertions)]
pub use counts::{mark, take};

/// Does nothing: marks are not recorded without debug assertions.
#[cfg(not(debug_assertions))]
#[inline]
pub const fn mark(_branch: &'static str) {}

/// Returns an empty map: marks are not recorded without debug assertions.
#[cfg(not(debug_assertions))]
#[must_use]
pub const fn take() -> std::collections::BTreeMap<&'static str, u64> {
    std::collections::BTreeMap::new()
}
