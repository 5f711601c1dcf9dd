//! Coverage marks in rarely taken protocol branches, so that a simulation can report which ones its
//! seeds reached.
//!
//! A server never calls [`take`], so a mark costs it one load. The idea comes from `CODE_PROBE` in
//! `FoundationDB`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

static IS_RECORDING: AtomicBool = AtomicBool::new(false);

thread_local! {
    static COUNTS: RefCell<BTreeMap<&'static str, u64>> = const { RefCell::new(BTreeMap::new()) };
}

/// Records that the named branch was taken.
#[inline]
pub fn mark(branch: &'static str) {
    if IS_RECORDING.load(Relaxed) {
        count(branch);
    }
}

#[cold]
fn count(branch: &'static str) {
    COUNTS.with_borrow_mut(|counts| *counts.entry(branch).or_default() += 1);
}

/// Returns and resets this thread's hit count for each branch. The first call starts the recording.
#[must_use]
pub fn take() -> BTreeMap<&'static str, u64> {
    IS_RECORDING.store(true, Relaxed);
    COUNTS.take()
}
