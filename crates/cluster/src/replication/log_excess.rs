//! A node-wide limit on the bytes by which shards exceed their share of the log memory.
//!
//! A shard below its share admits an operation of any size. Without this limit, a node could hold
//! one uncommitted value of the maximum size for every shard.

use std::sync::atomic::{AtomicUsize, Ordering};

/// The excess of all shards of a node.
#[derive(Debug)]
pub struct LogExcess {
    len: AtomicUsize,
    len_max: usize,
}

impl Default for LogExcess {
    /// Creates an unlimited account.
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl LogExcess {
    /// Creates a limit of `len_max` bytes.
    #[must_use]
    pub const fn new(len_max: usize) -> Self {
        Self { len: AtomicUsize::new(0), len_max }
    }

    /// Returns whether writes to all shards must wait.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.len.load(Ordering::Relaxed) >= self.len_max
    }

    /// Records that one shard's excess changed from `before` to `after` bytes. Returns whether that
    /// lets writes continue.
    #[cold]
    pub(super) fn change(&self, before: usize, after: usize) -> bool {
        let total = self.len.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
        total >= self.len_max && total + after - before < self.len_max
    }
}
