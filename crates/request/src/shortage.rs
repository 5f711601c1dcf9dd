//! Tells the threads that serve clients when one of them lacks memory that others hold.
//!
//! A client may stop reading or sending for as long as nobody needs its buffers. In a shortage, it
//! loses them once it has made no progress for as long as the node has [`Patience`].

use std::sync::atomic::{AtomicU64, Ordering};

use ringhold_types::time::{Duration, Instant};

/// Time without progress after which a client counts as stalled. It outlasts the pauses of a client
/// that collects garbage or works through a reply.
pub const STALL_TIME: Duration = Duration::from_secs(5);
/// The same soon after a client has stalled. Its host may have many more, and each takes this long
/// to show. It outlasts two retransmission timeouts of TCP.
pub const STALL_TIME_MIN: Duration = Duration::from_secs(1);

/// Decides when a client has stalled.
#[derive(Debug, Default)]
pub struct Patience {
    /// Until this [`Instant`], [`STALL_TIME_MIN`] applies.
    short_until: AtomicU64,
}

impl Patience {
    #[must_use]
    pub const fn new() -> Self {
        Self { short_until: AtomicU64::new(0) }
    }

    /// Returns whether a client that is in the way must go. If so, the next ones get less time.
    pub fn give_up(&self, idle_time: Duration, now: Instant) -> bool {
        let is_short = now < Instant(self.short_until.load(Ordering::Relaxed));
        let has_stalled = idle_time >= if is_short { STALL_TIME_MIN } else { STALL_TIME };
        if has_stalled {
            self.short_until.fetch_max(now.after(2 * STALL_TIME_MIN).0, Ordering::Relaxed);
        }
        has_stalled
    }
}

/// Counts the attempts that have found one kind of memory used up.
#[derive(Debug, Default)]
pub struct Shortage(AtomicU64);

impl Shortage {
    #[must_use]
    pub const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    /// Records an attempt. A client that waits does so at every retry.
    pub fn note(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns whether there was an attempt since the last call with the same `seen_count`.
    pub fn poll(&self, seen_count: &mut u64) -> bool {
        let count = self.0.load(Ordering::Relaxed);
        std::mem::replace(seen_count, count) != count
    }
}
