//! The memory of the copies for one reader, in all shards.
//!
//! The copies are outside the budget, so that they evict nothing. Above a first limit, writes wait
//! for a reader that keeps reading. Above a second one, its captures are dropped.

use alloc::sync::Arc;
use core::sync::atomic::Ordering::Relaxed;
use core::sync::atomic::{AtomicBool, AtomicU64};

use ringhold_types::memory::UNRESERVED_LEN_MAX;
use ringhold_types::time::Instant;

use crate::budget::{Budget, CaptureTotals};

/// Writes wait while a reader's copies exceed the memory limit divided by this.
const BACKLOG_DIVISOR: u64 = 20;
/// The copies of all readers may take the limit divided by this, and one value that fits the
/// process.
const COPIES_DIVISOR: u64 = 8;
/// Bytes of whole slots that may be copied between two reads. A flush or a new map waits for that.
const DETACHED_LEN_MAX: u64 = 16 << 20;

/// The copies for one reader.
#[derive(Debug)]
pub struct Account {
    budget: Arc<Budget>,
    len: AtomicU64,
    value_len_max: AtomicU64,
    detached_len: AtomicU64,
    /// The [`Instant`] until which writes may wait for the next read.
    awaited_until: AtomicU64,
    is_closed: AtomicBool,
}

impl Account {
    /// Opens an account for whose reader no write waits yet.
    #[must_use]
    pub fn new(budget: &Arc<Budget>) -> Arc<Self> {
        budget.captured.account_count.fetch_add(1, Relaxed);
        let (len, value_len_max, detached_len, awaited_until, is_closed) = Default::default();
        let budget = Arc::clone(budget);
        Arc::new(Self { budget, len, value_len_max, detached_len, awaited_until, is_closed })
    }

    /// Records a read. Writes wait for the next one until `awaited_until` at the latest.
    pub fn note_read(&self, awaited_until: Instant) {
        self.awaited_until.store(awaited_until.0, Relaxed);
        self.detached_len.store(0, Relaxed);
        // The next copy for another reader with a backlog raises this again.
        let until = if self.has_backlog() { awaited_until.0 } else { 0 };
        self.budget.captured.backlog_until.store(until, Relaxed);
    }

    /// Returns the time that the last read has [set](Self::note_read).
    pub fn awaited_until(&self) -> Instant {
        Instant(self.awaited_until.load(Relaxed))
    }

    /// Makes the shards drop the captures of this account.
    pub fn close(&self) {
        self.is_closed.store(true, Relaxed);
        self.budget.captured.backlog_until.store(0, Relaxed);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    fn has_backlog(&self) -> bool {
        self.len.load(Relaxed) > self.budget.limit() / BACKLOG_DIVISOR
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
        let CaptureTotals { len: total, account_count, backlog_until } = &self.budget.captured;
        let exempt = self.value_len_max.fetch_max(value_len, Relaxed).max(value_len);
        let (own, total) = (self.len.load(Relaxed), total.load(Relaxed));
        // A reader that has gone away must not take the others with it.
        let is_above_mean = own.saturating_mul(account_count.load(Relaxed)) >= total;
        let is_short = self.budget.process().available() == 0;
        let len_max = self.budget.limit() / if is_short { BACKLOG_DIVISOR } else { COPIES_DIVISOR };
        if is_above_mean && total.saturating_sub(exempt) > len_max {
            self.close();
        } else if self.has_backlog() {
            backlog_until.fetch_max(self.awaited_until.load(Relaxed), Relaxed);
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

impl Budget {
    /// Returns whether writes should wait until a reader has taken some of its copies.
    #[inline]
    #[must_use]
    pub fn has_capture_backlog(&self, now: Instant) -> bool {
        now.0 < self.captured.backlog_until.load(Relaxed)
    }
}
