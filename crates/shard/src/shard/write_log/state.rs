//! What all shards of a node share about its write log.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::task::Waker;

/// The writer is woken once the backlog exceeds its limit divided by this.
const FLUSH_DIVISOR: u64 = 4;
/// The highest sync point that is accepted from a peer, so that the next one exists.
const POINT_MAX: u64 = u64::MAX / 2;

/// What happens to the writes of clients because of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Brake {
    /// They go on, because other members log them.
    Off,
    /// They wait while the backlog exceeds its limit.
    OnBacklog,
    Wait,
    Refuse,
}

/// The current sync point, and the records that are not on the disk yet.
///
/// The locks and queues that carry a request or a message also order these atomics.
#[derive(Debug, Default)]
pub struct LogState {
    point: AtomicU64,
    backlog_len: AtomicU64,
    backlog_len_max: AtomicU64,
    has_grown: AtomicBool,
    /// The index in [`Self::BRAKES`].
    brake: AtomicU8,
    /// Whether records are being dropped, so that the log must start again with a base.
    pub has_gap: AtomicBool,
    /// Whether entries have come into the scope without a write.
    pub needs_base: AtomicBool,
    /// Whether the brake holds even the writes that are not logged.
    pub holds_every_write: AtomicBool,
    /// Wakes the writer.
    pub waker: OnceLock<Waker>,
}

impl LogState {
    const BRAKES: [Brake; 4] = [Brake::Off, Brake::OnBacklog, Brake::Wait, Brake::Refuse];

    /// Returns the sync point that a change made now precedes. It is 0 until some member of the
    /// cluster has logged an entry.
    #[inline]
    #[must_use]
    pub fn point(&self) -> u64 {
        self.point.load(Relaxed)
    }

    /// Takes the point of a message before the message has any effect. A change thus never precedes
    /// a point that its cause follows.
    #[inline]
    pub fn raise_point(&self, point: u64) {
        if point > self.point() && self.point.fetch_max(point.min(POINT_MAX), Relaxed) == 0 {
            self.wake();
        }
    }

    /// Starts the next point, and returns the one that has ended.
    pub fn end_point(&self) -> u64 {
        self.raise_point(1);
        self.point.fetch_add(1, Relaxed)
    }

    /// Returns about the bytes of the records that are not on the disk.
    #[must_use]
    pub fn backlog_len(&self) -> u64 {
        self.backlog_len.load(Relaxed)
    }

    #[must_use]
    pub fn backlog_len_max(&self) -> u64 {
        self.backlog_len_max.load(Relaxed)
    }

    /// Returns whether the backlog should be written before its time.
    #[must_use]
    pub fn is_flush_due(&self) -> bool {
        self.backlog_len() > self.flush_len()
    }

    /// Returns the bytes that are worth an append of their own.
    #[must_use]
    pub fn flush_len(&self) -> u64 {
        self.backlog_len_max() / FLUSH_DIVISOR
    }

    #[inline]
    pub(super) fn is_backlog_full(&self) -> bool {
        self.backlog_len() > self.backlog_len_max()
    }

    pub fn add_backlog(&self, len: u64) {
        self.backlog_len.fetch_add(len, Relaxed);
    }

    /// Notes that a shard has made records. It does so for the first one after each sync point.
    pub(super) fn note_growth(&self) {
        self.has_grown.store(true, Relaxed);
    }

    /// Returns whether a shard has made records since the last call, if a point ended right after
    /// each call that returned true.
    pub fn take_has_grown(&self) -> bool {
        self.has_grown.swap(false, Relaxed)
    }

    pub fn remove_backlog(&self, len: u64) {
        self.backlog_len.fetch_sub(len, Relaxed);
    }

    pub fn set_limits(&self, backlog_len_max: u64, brake: Brake) {
        self.backlog_len_max.store(backlog_len_max, Relaxed);
        self.brake.store(brake as u8, Relaxed);
    }

    /// Returns what happens to a write now: [`Brake::Off`], [`Brake::Wait`] or [`Brake::Refuse`].
    #[inline]
    #[must_use]
    pub fn brake(&self) -> Brake {
        match Self::BRAKES[usize::from(self.brake.load(Relaxed)) % Self::BRAKES.len()] {
            Brake::OnBacklog if self.is_backlog_full() => Brake::Wait,
            Brake::Off | Brake::OnBacklog => Brake::Off,
            brake @ (Brake::Wait | Brake::Refuse) => brake,
        }
    }

    pub fn wake(&self) {
        self.waker.get().inspect(|waker| waker.wake_by_ref());
    }
}
