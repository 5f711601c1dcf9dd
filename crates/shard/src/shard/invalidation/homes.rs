//! Reports the changes of colocated keys under their hashed slots.
//!
//! A client that does not know the colocation rules expects the changes of a key from the primary
//! of its hashed slot. Before that node answers such a poll, it fetches the latest changes from the
//! primary of each home and marks them as its own. The fetch begins after the poll has arrived, so
//! the reply covers every write that was acknowledged before the client sent the poll.

use std::collections::VecDeque;

use ringhold_cluster::codec::encoded_struct;
use ringhold_request::invalidation::part_of;
use ringhold_types::slot::Slot;

use crate::shard::locks::Shards;

/// Maximum number of changes that a home keeps. A reader that is further behind gets a gap.
pub(super) const CHANGES_MAX: usize = 32 * 1024;

/// A position in the changes of a home.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HomePosition {
    /// The random id of the log.
    log: u64,
    /// The number of earlier changes in it.
    count: u64,
}

encoded_struct!(HomePosition { log, count });

/// A request for the changes of a home.
#[derive(Clone, Copy, Debug)]
pub struct HomePoll {
    /// The end of the changes that the sender has marked.
    pub since: HomePosition,
    /// A random number, which becomes the id of the log if this request starts one.
    pub nonce: u64,
}

encoded_struct!(HomePoll { since, nonce });

/// The reply to a [`HomePoll`].
#[derive(Clone, Debug)]
pub struct HomeChanges {
    /// The position for the next request.
    pub next: HomePosition,
    /// `None` if any key may have changed.
    pub(crate) changed: Option<Vec<SlotPart>>,
}

encoded_struct!(HomeChanges { next, changed });

impl HomeChanges {
    /// Makes the following polls of clients report these changes.
    pub fn mark(&self, shards: &Shards) {
        for idx in 0..shards.count() {
            shards.write(idx).mark_home(self, |slot| shards.shard_of(slot) == idx);
        }
    }
}

/// The hashed slot of a key, and its part of that slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotPart {
    pub(crate) slot: Slot,
    pub(crate) part: u8,
}

encoded_struct!(SlotPart { slot, part });

/// The latest changes of one home.
#[derive(Debug)]
pub(super) struct HomeLog {
    end: HomePosition,
    changes: VecDeque<SlotPart>,
}

impl HomeLog {
    pub(super) fn new(id: u64) -> Self {
        Self { end: HomePosition { log: id, count: 0 }, changes: VecDeque::new() }
    }

    pub(super) fn push(&mut self, key: &[u8]) {
        if self.changes.len() == CHANGES_MAX {
            self.changes.pop_front();
        }
        let part = u8::try_from(part_of(key)).expect("a slot has eight parts");
        self.changes.push_back(SlotPart { slot: Slot::of_key(key), part });
        self.end.count += 1;
    }

    pub(super) fn since(&self, since: HomePosition) -> HomeChanges {
        let count = self.end.count.checked_sub(since.count).filter(|_| since.log == self.end.log);
        let first = count.and_then(|it| self.changes.len().checked_sub(it.try_into().ok()?));
        let changed = first.map(|first| self.changes.range(first..).copied().collect());
        HomeChanges { next: self.end, changed }
    }
}
