//! The [priority locks](crate::commands::collections::blocking::locks) of a worker's clients.
//!
//! A lock has a request number, and is valid until the worker reports that number as settled.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};

use ringhold_shard::intents::AttemptId;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

/// A lock ends after this long, because its client may have stopped reading or be paused.
const LOCK_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct PriorityLocks {
    /// When each valid lock began and its command, by its number.
    open: BTreeMap<u64, (Instant, Weak<()>)>,
    /// The locks that have ended, with the slots that have yet to be told.
    released: Vec<(AttemptId, Slot)>,
}

impl PriorityLocks {
    pub(crate) fn begin(&mut self, id: AttemptId, owner: &Arc<()>, now: Instant) {
        self.open.insert(id.number, (now, Arc::downgrade(owner)));
    }

    /// Ends a lock, and releases it in `slot` if it was taken. Recovery finds any other copy.
    pub(crate) fn end(&mut self, id: AttemptId, slot: Option<Slot>) {
        self.open.remove(&id.number);
        self.released.extend(slot.map(|slot| (id, slot)));
    }

    /// Ends the locks that are too old, or whose command has ended with its connection.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.open.retain(|_, (since, owner)| {
            owner.strong_count() > 0 && now.since(*since) < LOCK_TIME_MAX
        });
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

#[cfg(test)]
mod tests {
    use ringhold_shard::records::Origin;

    use super::*;

    #[test]
    fn lock_ends_with_its_command_or_after_a_second() {
        let (mut locks, start, owner) = (PriorityLocks::default(), Instant(1), Arc::default());
        let (anchor, coordinator) = (Slot::MIN, Origin::default());
        let id = |number| AttemptId { anchor, coordinator, number, pop_epoch: None };
        locks.begin(id(1), &Arc::default(), start);
        locks.begin(id(2), &owner, start);
        locks.expire(start);
        assert!(locks.open_numbers().flatten().eq([2]));
        locks.expire(start.after(LOCK_TIME_MAX));
        assert_eq!(locks.open_numbers().count(), 0);
    }
}
