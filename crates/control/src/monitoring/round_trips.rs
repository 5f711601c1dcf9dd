//! The round trips to a node's peers, and the peers that stand out.
//!
//! Failure detection relieves a node only from 200 ms on, but clients notice far less: every write
//! waits for its slowest replica.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ringhold_cluster::map::view::View;
use ringhold_types::id::Member;

/// A peer's round trip is the shortest of this many readings, so that a stall does not count.
const READINGS_MAX: usize = 8;
/// An outlier takes this many times as long as the nearest peer, and this much longer.
const OUTLIER_FACTOR: u32 = 4;
const OUTLIER_EXCESS_MIN: Duration = Duration::from_millis(25);

/// The last readings of each peer, by name.
#[derive(Debug, Default)]
pub(super) struct RoundTrips(BTreeMap<String, VecDeque<Duration>>);

impl RoundTrips {
    /// Takes one reading of all peers.
    pub(super) fn record(&mut self, view: &View, peers: &[(Member, Duration)]) {
        let name_of = |it: Member| Some(view.map.node(it.node)?.name.to_string());
        let latest =
            BTreeMap::from_iter(peers.iter().filter_map(|it| Some((name_of(it.0)?, it.1))));
        self.0.retain(|name, _| latest.contains_key(name));
        for (name, round_trip) in latest {
            let readings = self.0.entry(name).or_default();
            readings.push_front(round_trip);
            readings.truncate(READINGS_MAX);
        }
    }

    /// Returns the round trip of each peer that has enough readings.
    pub(super) fn all(&self) -> BTreeMap<String, Duration> {
        let known = self.0.iter().filter(|(_, readings)| readings.len() == READINGS_MAX);
        known.filter_map(|(name, it)| Some((name.clone(), *it.iter().min()?))).collect()
    }

    /// Returns the data nodes of this node's zone that are much slower than the nearest one. Other
    /// zones may be far away by design.
    pub(super) fn outliers(&self, View { map, me, .. }: &View) -> Vec<String> {
        let (zone, all) = (map.node(me.node).map(|it| &it.announced.zone), self.all());
        let alike = map.nodes().filter(|(_, it)| it.is_live_data_node());
        let alike = alike.filter(|(_, it)| Some(&it.announced.zone) == zone);
        let alike = Vec::from_iter(alike.filter_map(|(_, it)| all.get_key_value(it.name.as_str())));
        let limit = outlier_limit(alike.iter().map(|it| *it.1).min().unwrap_or_default());
        alike.into_iter().filter(|it| *it.1 > limit).map(|it| it.0.clone()).collect()
    }
}

fn outlier_limit(nearest: Duration) -> Duration {
    (nearest * OUTLIER_FACTOR).max(nearest + OUTLIER_EXCESS_MIN)
}
