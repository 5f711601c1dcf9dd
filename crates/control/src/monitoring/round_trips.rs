//! The round trips to a node's peers, and the peers that stand out.
//!
//! Failure detection relieves a node only from 200 ms on, but clients notice far less: every write
//! waits for its slowest replica. A distant peer has a long shortest round trip. A throttled or
//! lossy one has a short one, but many of its replies are delayed.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ringhold_cluster::failover::detector::{DELAY_MIN, Echo};
use ringhold_cluster::map::view::View;

/// The number of readings that are kept. They are a second apart.
const READINGS_MAX: usize = 20;
/// A peer's round trip is the shortest of this many readings, so that a stall does not count.
const SHORTEST_OF_COUNT: usize = 8;
/// An outlier has this many times the round trip, or the delayed replies, of the best peer.
const OUTLIER_FACTOR: u32 = 4;
/// An erratic peer has delayed replies in this many of the seconds, which one stall does not cause.
const DELAYED_SECONDS_MIN: usize = 8;

/// The last readings of each peer by name, newest first.
#[derive(Debug, Default)]
pub(super) struct RoundTrips(BTreeMap<String, VecDeque<Echo>>);

impl RoundTrips {
    /// Takes one reading of all peers.
    pub(super) fn record(&mut self, latest: BTreeMap<String, Echo>) {
        self.0.retain(|name, _| latest.contains_key(name));
        for (name, echo) in latest {
            let readings = self.0.entry(name).or_default();
            readings.push_front(echo);
            readings.truncate(READINGS_MAX);
        }
    }

    /// Returns the round trip of each peer that has enough readings.
    pub(super) fn all(&self) -> BTreeMap<String, Duration> {
        let known = self.0.iter().filter(|(_, readings)| readings.len() >= SHORTEST_OF_COUNT);
        let shortest = |readings: &VecDeque<Echo>| {
            readings.iter().take(SHORTEST_OF_COUNT).map(|echo| echo.round_trip).min()
        };
        known.filter_map(|(name, readings)| Some((name.clone(), shortest(readings)?))).collect()
    }

    /// Returns the data nodes of this node's zone that are much slower than the nearest one. Other
    /// zones may be far away by design.
    pub(super) fn outliers(&self, View { map, me, .. }: &View) -> Vec<String> {
        let (zone, all) = (map.node(me.node).map(|it| &it.announced.zone), self.all());
        let alike = map.nodes().filter(|(_, it)| it.is_live_data_node());
        let alike = alike.filter(|(_, it)| Some(&it.announced.zone) == zone);
        let alike = Vec::from_iter(alike.filter_map(|(_, it)| all.get_key_value(it.name.as_str())));
        let nearest = alike.iter().map(|it| *it.1).min().unwrap_or_default();
        let limit = (nearest * OUTLIER_FACTOR).max(nearest + DELAY_MIN);
        alike.into_iter().filter(|it| *it.1 > limit).map(|it| it.0.clone()).collect()
    }

    /// Returns the peers whose replies keep being delayed, unlike those of another peer. If all are
    /// delayed, the cause is this node, and they report it.
    pub(super) fn erratic(&self) -> Vec<String> {
        let total = |readings| delays_of(readings).sum::<u32>();
        let is_lasting = |readings| {
            delays_of(readings).filter(|count| *count > 0).count() >= DELAYED_SECONDS_MIN
        };
        let best = self.0.values().map(total).min().filter(|_| self.0.len() > 1).unwrap_or(0);
        let erratic = self.0.iter().filter(|(_, readings)| {
            is_lasting(readings) && total(readings) > best.saturating_mul(OUTLIER_FACTOR)
        });
        erratic.map(|(name, _)| name.clone()).collect()
    }
}

/// Returns the number of delayed replies in each second. A peer that restarts counts from zero.
fn delays_of(readings: &VecDeque<Echo>) -> impl Iterator<Item = u32> {
    let pairs = readings.iter().zip(readings.iter().skip(1));
    pairs.map(|(later, earlier)| later.delayed_count.saturating_sub(earlier.delayed_count))
}
