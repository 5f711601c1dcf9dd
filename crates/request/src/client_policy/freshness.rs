//! Bounds the staleness of values in a client's near cache.
//!
//! A value was current at some point after the request that read it was sent. The client also polls
//! the nodes for invalidations ([`crate::invalidation`]). If the node that serves the
//! value's slot does not list the value's part of the slot, the value was still current when that
//! poll was sent. The client may use the value for a limited time from then on, so the staleness
//! bound holds even if no further message arrives.
//!
//! Invariants:
//! - A value is discarded if an invalidation of its part arrives after the read was sent, because
//!   the reply may predate the change. A read sent after the invalidation sees that change or a
//!   later one.
//! - The client's own writes count as invalidations twice: when they start, since a write can take
//!   effect before its reply arrives, and when they finish.

use std::sync::atomic::{AtomicU64, Ordering};

use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Duration, Instant};

use crate::invalidation::{Invalidations, PARTS, part_of};

/// Tracks changes made by this client and by others. Shared by all readers and writers.
#[derive(Debug)]
pub struct Freshness {
    /// Change counter of each part, indexed by slot × [`PARTS`] + part.
    changes: Box<[AtomicU64]>,
    /// For each slot, the send time in nanoseconds of the latest poll whose reply confirmed that
    /// the node serves the slot.
    confirmed: Box<[AtomicU64]>,
}

/// Metadata stored with a cached value to compute its staleness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadStamp {
    part: usize,
    changes: u64,
    sent: Instant,
    /// Expiry deadline of the value.
    deadline: Instant,
}

impl ReadStamp {
    /// Sets the value's remaining time to live. The client must track expiry itself, because nodes
    /// may detect it late and send no invalidation until then.
    #[must_use]
    pub fn with_ttl(self, ttl: Duration) -> Self {
        Self { deadline: self.sent.after(ttl), ..self }
    }

    /// Returns the time at which the read was sent.
    #[must_use]
    pub const fn sent(&self) -> Instant {
        self.sent
    }
}

/// Guard that marks a write as in flight until it is dropped.
#[derive(Debug)]
pub struct WriteGuard<'a>(&'a AtomicU64);

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::AcqRel);
    }
}

impl Default for Freshness {
    fn default() -> Self {
        Self::new()
    }
}

impl Freshness {
    /// Creates an empty tracker, which takes slightly more than a megabyte.
    #[must_use]
    pub fn new() -> Self {
        let counters = |len| (0..len).map(|_| AtomicU64::new(0)).collect();
        let slots = usize::from(SLOTS);
        Self { changes: counters(slots * PARTS), confirmed: counters(slots) }
    }

    /// Starts a read of `key` at `now`. Call this before sending the request.
    #[must_use]
    pub fn read(&self, key: &[u8], now: Instant) -> ReadStamp {
        let part = counter_idx(key);
        let changes = self.changes[part].load(Ordering::Acquire);
        ReadStamp { part, changes, sent: now, deadline: Instant(u64::MAX) }
    }

    /// Starts a write of `key`. Call this before sending the request. Values read before the guard
    /// is dropped become invalid when it is dropped.
    #[must_use]
    pub fn write(&self, key: &[u8]) -> WriteGuard<'_> {
        let changes = &self.changes[counter_idx(key)];
        changes.fetch_add(1, Ordering::AcqRel);
        WriteGuard(changes)
    }

    /// Returns the time since the value was last known to be current, or `None` if it may have
    /// changed and must be discarded.
    #[must_use]
    pub fn age(&self, stamp: &ReadStamp, now: Instant) -> Option<Duration> {
        // The order matters: a thread that sees a confirmation must also see the invalidations that
        // arrived with it.
        let confirmed = Instant(self.confirmed[stamp.part / PARTS].load(Ordering::Acquire));
        let is_changed = self.changes[stamp.part].load(Ordering::Acquire) != stamp.changes;
        (!is_changed).then(|| now.since(confirmed.min(stamp.deadline).max(stamp.sent)))
    }

    /// Applies a node's reply to the poll sent at `polled_at`. Replies from one node must be
    /// applied in order, since each poll refers to the previous one.
    pub fn apply_invalidations(&self, polled_at: Instant, invalidations: &Invalidations) {
        for (slot, parts) in &invalidations.changed {
            let first = slot.index() * PARTS;
            for part in (0..PARTS).filter(|part| parts >> part & 1 == 1) {
                self.changes[first + part].fetch_add(1, Ordering::AcqRel);
            }
        }
        for slot in invalidations.served.iter() {
            self.confirmed[slot.index()].fetch_max(polled_at.0, Ordering::AcqRel);
        }
    }

    /// Invalidates every value read so far.
    pub fn invalidate_all(&self) {
        for changes in &self.changes {
            changes.fetch_add(1, Ordering::AcqRel);
        }
    }
}

/// Returns the index of the change counter for `key`.
fn counter_idx(key: &[u8]) -> usize {
    Slot::of_key(key).index() * PARTS + part_of(key)
}
