//! Marks in rare arms of the protocol, so that a simulation can say which of them its seeds have taken.
//!
//! A mark is to what must be tried what `debug_assert!` is to what must hold: it is there in builds with assertions, and costs
//! nothing in others. (The idea is that of `CODE_PROBE` in `FoundationDB`.)

#[cfg(debug_assertions)]
mod counts {
    use std::cell::RefCell;
    use std::collections::BTreeMap;

    thread_local! {
        static COUNTS: RefCell<BTreeMap<&'static str, u64>> = const { RefCell::new(BTreeMap::new()) };
    }

    /// Notes that this arm was taken.
    pub fn mark(arm: &'static str) {
        COUNTS.with_borrow_mut(|counts| *counts.entry(arm).or_default() += 1);
    }

    /// How often this thread has taken each arm since the last call, by name.
    #[must_use]
    pub fn take() -> BTreeMap<&'static str, u64> {
        COUNTS.take()
    }
}

#[cfg(debug_assertions)]
pub use counts::{mark, take};

/// Notes that this arm was taken.
#[cfg(not(debug_assertions))]
#[inline]
pub const fn mark(_arm: &'static str) {}

/// How often this thread has taken each arm since the last call: without assertions nothing is counted.
#[cfg(not(debug_assertions))]
#[must_use]
pub const fn take() -> std::collections::BTreeMap<&'static str, u64> {
    std::collections::BTreeMap::new()
}
