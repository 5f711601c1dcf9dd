//! Lets the attempts that want a member's fence take it in the order of their age.
//!
//! Safety does not depend on this. Without it, all that have waited for one pause would raise their
//! fences at once and break each other's, and each broken fence would earn another pause.

use std::collections::BTreeMap;
use std::sync::Mutex;

use ringhold_shard::intents::AttemptId;
use ringhold_types::time::{Duration, Instant};

use crate::telemetry::lock;

/// An attempt loses its place if this member has had no request from it for this long, because its
/// coordinator may be gone. It covers the longest pause on another member.
const PLACE_TIME: Duration = Duration::from_secs(1);

/// The attempts by their rank, each with the time at which its place ends.
#[derive(Debug, Default)]
pub struct FenceQueue(Mutex<BTreeMap<(u64, AttemptId), Instant>>);

impl FenceQueue {
    /// Takes or renews the place of the attempt with `rank`, and returns whether it is the first.
    pub(crate) fn join(&self, rank: (u64, AttemptId), now: Instant) -> bool {
        let mut places = lock(&self.0);
        places.insert(rank, now.after(PLACE_TIME));
        while let Some(first) = places.first_entry().filter(|it| *it.get() <= now) {
            first.remove();
        }
        places.first_key_value().is_some_and(|(first, _)| *first == rank)
    }

    pub(crate) fn leave(&self, id: AttemptId) {
        lock(&self.0).retain(|rank, _| rank.1 != id);
    }
}

#[cfg(test)]
mod tests {
    use ringhold_shard::records::Origin;
    use ringhold_types::slot::Slot;

    use super::*;

    #[test]
    fn attempts_take_turns_by_age_and_a_lost_one_gives_way() {
        let (anchor, coordinator, pop_epoch) = (Slot::MIN, Origin::default(), None);
        let [old, middle, young] =
            [1, 2, 3].map(|number| (number, AttemptId { anchor, coordinator, number, pop_epoch }));
        let (queue, now) = (FenceQueue::default(), Instant(0));
        assert_eq!([old, young, middle].map(|it| queue.join(it, now)), [true, false, false]);
        queue.leave(old.1);
        assert_eq!([young, middle].map(|it| queue.join(it, now)), [false, true]);
        assert!(queue.join(young, now.after(PLACE_TIME)));
    }
}
