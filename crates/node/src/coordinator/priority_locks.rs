//! The [priority locks](crate::commands::collections::blocking::locks) of a worker's clients.
//!
//! A lock has a request number, and is valid until the worker reports that number as settled.

use std::collections::BTreeMap;
use std::ops::Range;

use ringhold_shard::intents::AttemptId;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

/// A lock ends after this long, because its client may be gone or may have stopped reading.
const LOCK_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct PriorityLocks {
    /// When each valid lock began, by its number.
    open: BTreeMap<u64, Instant>,
    /// The locks that have ended, with the slots that have yet to be told.
    released: Vec<(AttemptId, Slot)>,
}

impl PriorityLocks {
    pub(crate) fn begin(&mut self, id: AttemptId, now: Instant) {
        self.open.insert(id.number, now);
    }

    /// Ends a lock, and releases it in `slot` if it was taken. Recovery finds any other copy.
    pub(crate) fn end(&mut self, id: AttemptId, slot: Option<Slot>) {
        self.open.remove(&id.number);
        self.released.extend(slot.map(|slot| (id, slot)));
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        self.open.retain(|_, since| now.since(*since) < LOCK_TIME_MAX);
    }

    pub(super) fn open_numbers(&self) -> impl Iterator<Item = Range<u64>> {
        self.open.keys().map(|&number| number..number + 1)
    }

    #[inline]
    pub(super) fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    pub(super) fn pop_released(&mut self) -> Option<(AttemptId, Slot)> {
        self.released.pop()
    }
}
