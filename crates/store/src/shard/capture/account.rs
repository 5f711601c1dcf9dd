//! The memory of the copies for one reader, in all shards.
//!
//! The copies are outside the budget, so that they evict nothing. No write waits for a reader.
//! If its copies exceed their limit, its captures are dropped.

use alloc::sync::Arc;
use core::sync::atomic::Ordering::Relaxed;
use core::sync::atomic::{AtomicBool, AtomicU64};

use ringhold_types::memory::UNRESERVED_LEN_MAX;
use ringhold_types::time::Instant;

use crate::budget::{Budget, CaptureTotals};

/// The copies of all readers may take as much as the memory limit while the process's spare memory
/// divided by this is available. That leaves twice the default of `--max-in-flight` to clients.
const AMPLE_DIVISOR: u64 = 4;
/// Otherwise they may take the limit divided by this, and one value that fits the process.
const COPIES_DIVISOR: u64 = 8;
/// The same while the process has no memory left.
const COPIES_DIVISOR_SHORT: u64 = 20;
/// Bytes of whole slots that may be copied between two reads. A flush or a new map waits for that.
const DETACHED_LEN_MAX: u64 = 16 << 20;

/// The copies for one reader.
#[derive(Debug)]
pub struct Account {
    budget: Arc<Budget>,
    len: AtomicU64,
    value_len_max: AtomicU64,
    detached_len: AtomicU64,
    /// The [`Instant`] of the last read.
    read_at: AtomicU64,
    is_closed: AtomicBool,
}

impl Account {
    /// Opens an account without copies.
    #[must_use]
    pub fn new(budget: &Arc<Budget>) -> Arc<Self> {
        budget.captured.account_count.fetch_add(1, Relaxed);
        let (len, value_len_max, detached_len, read_at, is_closed) = Default::default();
        let budget = Arc::clone(budget);
        Arc::new(Self { budget, len, value_len_max, detached_len, read_at, is_closed })
    }

    /// Records a read.
    pub fn note_read(&self, now: Instant) {
        self.read_at.store(now.0, Relaxed);
        self.detached_len.store(0, Relaxed);
    }

    /// Returns the time of the last read.
    pub fn read_at(&self) -> Instant {
        Instant(self.read_at.load(Relaxed))
    }

    /// Makes the shards drop the captures of this account.
    pub fn close(&self) {
        self.is_closed.store(true, Relaxed);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    /// Closes the account unless the process has memory for a copy of `len` bytes.
    pub(super) fn admit_copy(&self, len: usize) {
        // Any thread may evict, and not all of them would end a reservation.
        let process = self.budget.process();
        process.note_growth(len);
        if len > UNRESERVED_LEN_MAX.max(process.available()) {
            self.close();
        }
    }

    /// Replaces a charge of `before` bytes.
    pub(super) fn update(&self, before: u64, now: u64) {
        self.len.fetch_add(now.wrapping_sub(before), Relaxed);
        self.budget.process().note_growth(usize::try_from(now.saturating_sub(before)).unwrap_or(0));
        self.budget.captured.len.fetch_add(now.wrapping_sub(before), Relaxed);
    }

    /// Applies the limits after a new copy. The longest copy of its shard had `value_len` bytes.
    pub(super) fn check_limits(&self, value_len: u64) {
        let CaptureTotals { len: total, account_count } = &self.budget.captured;
        let exempt = self.value_len_max.fetch_max(value_len, Relaxed).max(value_len);
        let (own, total) = (self.len.load(Relaxed), total.load(Relaxed));
        // A reader that has gone away must not take the others with it.
        let is_above_mean = own.saturating_mul(account_count.load(Relaxed)) >= total;
        if is_above_mean && total.saturating_sub(exempt) > self.total_len_max() {
            self.close();
        }
    }

    fn total_len_max(&self) -> u64 {
        let process = self.budget.process();
        match process.available() as u64 {
            0 => self.budget.limit() / COPIES_DIVISOR_SHORT,
            len if len < process.spare() / AMPLE_DIVISOR => self.budget.limit() / COPIES_DIVISOR,
            _ => self.budget.limit(),
        }
    }

    /// Counts `len` bytes that were copied because their slot is cleared or moves away.
    pub(super) fn add_detached(&self, len: u64) {
        if self.detached_len.fetch_add(len, Relaxed) + len > DETACHED_LEN_MAX {
            self.close();
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.budget.captured.account_count.fetch_sub(1, Relaxed);
    }
}
