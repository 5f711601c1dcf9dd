//! How old a value can be that a client has kept.
//!
//! A value was the newest at some time after the request was sent that read it. Nodes are asked again and again what has changed ([`crate::shard::invalidation`]). If the answer of the
//! node that serves its slot does not name the value's part, it was still the newest when that question was sent. So it can be used for some time from then
//! on, and nobody has to say anything for that time to end.
//!
//! Invariants:
//! - A value is not used after a change of its part was told that was told after the request for it was sent: the answer may have been older. Whoever asks after the news
//!   is answered with the change, or with what came after it.
//! - The same is true of this client's own writes: of their beginnings, since one may be done before its answer comes, and of their ends.

use std::sync::atomic::{AtomicU64, Ordering};

use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Duration, Instant};

use crate::shard::invalidation::{Invalidations, PARTS, part_of};

/// What a client knows of changes, of its own and of others. Shared by all who read and write.
#[derive(Debug)]
pub struct Freshness {
    /// How often something was changed in each part; index: slot × [`PARTS`] + part.
    changes: Box<[AtomicU64]>,
    /// When the last question was sent whose answer said that the slot is served, in nanoseconds.
    confirmed: Box<[AtomicU64]>,
}

/// What a value that is kept has to be kept with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    part: usize,
    changes: u64,
    sent: Instant,
    /// The time of the value is over then.
    ends: Instant,
}

impl Reading {
    /// That of a value that had so much time to live left. Nodes need not notice when that is over, and say nothing of it before they do.
    #[must_use]
    pub fn ending_after(self, ttl: Duration) -> Self {
        Self { ends: self.sent.after(ttl), ..self }
    }

    /// When it began.
    #[must_use]
    pub const fn sent(&self) -> Instant {
        self.sent
    }
}

/// A write that is under way, until it is dropped.
#[derive(Debug)]
pub struct Writing<'a>(&'a AtomicU64);

impl Drop for Writing<'_> {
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
    /// That of a client that has heard nothing. It takes a little more than a megabyte.
    #[must_use]
    pub fn new() -> Self {
        let counters = |len| (0..len).map(|_| AtomicU64::new(0)).collect();
        let slots = usize::from(SLOTS);
        Self { changes: counters(slots * PARTS), confirmed: counters(slots) }
    }

    /// Begins to read a key: to be called before the request is sent, at `now`.
    #[must_use]
    pub fn read(&self, key: &[u8], now: Instant) -> Reading {
        let part = place_of(key);
        let changes = self.changes[part].load(Ordering::Acquire);
        Reading { part, changes, sent: now, ends: Instant(u64::MAX) }
    }

    /// Begins to write a key: to be called before the request is sent. What was read before its end is not used after it.
    #[must_use]
    pub fn write(&self, key: &[u8]) -> Writing<'_> {
        let changes = &self.changes[place_of(key)];
        changes.fetch_add(1, Ordering::AcqRel);
        Writing(changes)
    }

    /// How long ago a value was the newest for certain; `None`: it may have been changed, and is of no use any more.
    #[must_use]
    pub fn age(&self, reading: &Reading, now: Instant) -> Option<Duration> {
        // In this order: whoever sees a confirmation sees the changes that were told with it.
        let confirmed = Instant(self.confirmed[reading.part / PARTS].load(Ordering::Acquire));
        let is_changed = self.changes[reading.part].load(Ordering::Acquire) != reading.changes;
        (!is_changed).then(|| now.since(confirmed.min(reading.ends).max(reading.sent)))
    }

    /// Takes a node's answer to the question that was sent to it at `asked`. The answers of a node are taken in the order of the questions, each of which names the
    /// one before.
    pub fn learn(&self, asked: Instant, news: &Invalidations) {
        for (slot, parts) in &news.changed {
            let first = slot.index() * PARTS;
            for part in (0..PARTS).filter(|part| parts >> part & 1 == 1) {
                self.changes[first + part].fetch_add(1, Ordering::AcqRel);
            }
        }
        for slot in news.served.iter() {
            self.confirmed[slot.index()].fetch_max(asked.0, Ordering::AcqRel);
        }
    }

    /// Uses nothing that was read before: anything may have been changed.
    pub fn forget(&self) {
        for changes in &self.changes {
            changes.fetch_add(1, Ordering::AcqRel);
        }
    }
}

/// Where the changes of a key are counted.
fn place_of(key: &[u8]) -> usize {
    Slot::of_key(key).index() * PARTS + part_of(key)
}
