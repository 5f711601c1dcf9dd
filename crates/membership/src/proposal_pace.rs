//! Decides on which ticks the shards collect their proposals, and when those include additions.
//!
//! Collecting visits every moving slot. If it ran on each tick while the leader is slow, it would
//! take the CPU time that the leader lacks, and the wait would grow further.

use ringhold_cluster::map::Map;
use ringhold_cluster::map::health::SlotCounts;
use ringhold_cluster::replication::{Additions, Proposals};
use ringhold_types::id::MapIdx;
use ringhold_types::time::{Duration, Instant};

/// Interval at which synced replicas are added to their slots while any slot is under-replicated.
const ADD_INTERVAL_DEGRADED: Duration = Duration::from_millis(100);
/// Interval at which synced replicas are added while slots are only migrating. It is longer because
/// all nodes process a new map at once, which clients notice.
const ADD_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum interval between collections while their result stays the same.
const BACKOFF_MAX: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(crate) struct ProposalPace {
    /// When synced replicas were last added to their slots.
    added_at: Instant,
    /// The cached interval between replica additions, and the index of the map that it was computed
    /// from.
    add_interval: (MapIdx, Duration),
    /// The last proposals with their map, and since when they have been the same.
    last: (MapIdx, Proposals),
    same_since: Instant,
    due_at: Instant,
}

impl ProposalPace {
    pub(crate) fn is_due(&self, now: Instant, as_of: MapIdx) -> bool {
        now >= self.due_at || as_of != self.last.0
    }

    /// Records the result of a collection.
    pub(crate) fn note(&mut self, now: Instant, as_of: MapIdx, proposals: &Proposals) {
        if proposals.is_empty() || (self.last.0, &self.last.1) != (as_of, proposals) {
            (self.last, self.same_since) = ((as_of, proposals.clone()), now);
        }
        self.due_at = now.after(now.since(self.same_since).min(BACKOFF_MAX));
    }

    pub(crate) fn add_now(&mut self, now: Instant) -> Additions {
        self.added_at = now;
        Additions::Proposed
    }

    /// Every addition sends a new map to all nodes, so additions are batched while more transfers
    /// are in progress.
    pub(crate) fn batch_additions(&mut self, now: Instant, map: &Map) -> Additions {
        if self.add_interval.0 != map.idx {
            let is_degraded = SlotCounts::of(map).degraded > 0;
            self.add_interval =
                (map.idx, if is_degraded { ADD_INTERVAL_DEGRADED } else { ADD_INTERVAL });
        }
        if now.since(self.added_at) < self.add_interval.1 {
            Additions::Deferred
        } else {
            self.add_now(now)
        }
    }
}
