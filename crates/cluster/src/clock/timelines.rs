//! Decides which of two timelines continues.
//!
//! The older one does, because the entries usually have their deadlines on it. That is not so if a
//! member was paused or cut off while the others restarted. Their entries are then on the younger
//! one, and a step to a distant clock would change the remaining time of them all.

use std::collections::BTreeSet;

use ringhold_types::id::Member;

use super::ClockSync;
use crate::failover::detector::ClockReading;
use crate::map::Map;

/// Timelines that are closer than this many microseconds may differ only by a message's delay.
const DISTANT_US: u64 = 1_000_000;

/// The known members of a timeline.
#[derive(Clone, Copy, Debug)]
struct Following {
    has_holder: bool,
    is_majority: bool,
}

impl ClockSync {
    /// Returns whether to adopt the timeline of `reading`, which is not this member's.
    pub(super) fn prefers(&self, reading: ClockReading) -> bool {
        let ClockReading { origin_us, clock_us, .. } = reading;
        let (Some(own_origin_us), own_us) = (self.origin_us, self.now().unix_micros) else {
            return true;
        };
        let is_older = (clock_us - origin_us, origin_us)
            >= (own_us.saturating_sub(own_origin_us), own_origin_us);
        if clock_us.abs_diff(own_us) < DISTANT_US {
            return is_older;
        }
        let (own, other) = (self.following(own_origin_us), self.following(origin_us));
        let is_earlier = clock_us < own_us;
        match (own.has_holder, other.has_holder) {
            (true, false) => false,
            (false, true) => true,
            // A step back expires nothing, so a majority that is behind keeps its time.
            (true, true) if is_earlier => is_older || other.is_majority,
            (true, true) => is_older && !own.is_majority,
            (false, false) => is_older,
        }
    }

    fn following(&self, origin_us: u64) -> Following {
        let is_on_it = |origin: Option<u64>| origin == Some(origin_us);
        let is_own = is_on_it(self.origin_us);
        let mut peers = self.peers.iter().filter(|it| is_on_it(it.1.origin_us));
        let count = peers.clone().count() + usize::from(is_own);
        Following {
            has_holder: is_own && self.is_holder || peers.any(|it| self.holders.contains(it.0)),
            is_majority: 2 * count > self.node_count.unwrap_or(0).max(self.peers.len() + 1),
        }
    }
}

/// Returns the members that hold a replica, or that are loading one from a snapshot.
pub(super) fn holders(map: &Map) -> BTreeSet<Member> {
    let loading = map.loading_nodes().filter_map(|id| Some(map.node(id)?.member(id)));
    map.configs().flat_map(|(config, _)| config.isr.iter().copied()).chain(loading).collect()
}
