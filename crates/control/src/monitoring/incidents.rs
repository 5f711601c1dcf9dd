//! The recent refusals, delays and faults of one node, from a reading of its counters per second.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ringhold_node::stats::Counter;
use ringhold_node::telemetry::Series;
use ringhold_types::time::Instant;

use ringhold_server::shared::Shared;

/// How long an [`Event`] is reported.
const EVENT_REPORT_TIME: Duration = Duration::from_secs(600);
/// Refusals count for this many readings, which are a second apart. A request may wait 20 s before
/// it fails, so a shorter window would be empty most of the time.
const READINGS_MAX: usize = 25;
/// Fewer refusals are no problem, whatever their share.
const REFUSALS_MIN: u64 = 5;
/// Refusals in this many different seconds are a problem whatever their share, until as many
/// seconds have had none.
const PERSISTENT_COUNT: usize = 5;
/// A request or a write's wait for its replicas is slow from this duration on.
const SLOW_MIN: Duration = Duration::from_millis(25);
/// The code under which refused connections are counted.
const REFUSED_CONNECTIONS: &str = "max-connections";

/// A reason for refusing a request that is not the client's mistake.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cause {
    Cluster,
    Memory,
    Import,
    Connections,
}

impl Cause {
    /// Returns its RESP error codes and HTTP problem codes.
    const fn codes(self) -> &'static [&'static str] {
        match self {
            Self::Cluster => &[
                "TRYAGAIN",
                "INDOUBT",
                "CLUSTERDOWN",
                "NOREPLICAS",
                "not-served",
                "no-room-now",
                "in-doubt",
                "cluster-down",
                "too-few-copies",
                "too-much-in-flight",
            ],
            Self::Memory => &["OOM", "no-room"],
            Self::Import => &["READONLY", "importing"],
            Self::Connections => &[REFUSED_CONNECTIONS],
        }
    }
}

/// Something that is reported for ten minutes after it has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    LostWrite,
    ResetSlot,
    ProtocolFault,
    Rejoin,
    Election,
}

/// A number of timed requests, and how many of them were slow.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Timed {
    count: u64,
    slow_count: u64,
}

/// A reading of a node's counters.
#[derive(Clone, Debug, Default)]
pub(super) struct Totals {
    pub(super) requests: Timed,
    pub(super) replications: Timed,
    errors: BTreeMap<Box<str>, u64>,
    events: BTreeMap<Event, u64>,
}

impl Totals {
    pub(super) fn of(Shared { node, status, .. }: &Shared) -> Self {
        let timed = |is_selected: fn(Series) -> bool| {
            let (all, mut timed) =
                (node.telemetry.histograms(|it| is_selected(it).then_some(())), Timed::default());
            for (duration, count) in all.values().flat_map(|times| times.buckets()) {
                timed.count += count;
                timed.slow_count += if duration > SLOW_MIN { count } else { 0 };
            }
            timed
        };
        let mut errors = node.stats.error_codes();
        errors.extend(node.telemetry.http_errors().into_iter().map(|it| (it.0.into(), it.1)));
        errors.insert(REFUSED_CONNECTIONS.into(), node.stats.sum(Counter::ConnectionsRejected));
        let events = [
            (Event::LostWrite, node.stats.sum(Counter::TransactionWritesLost)),
            (Event::ResetSlot, status.change_counts().resets),
            (Event::ProtocolFault, status.invalidated_replicas() + status.violations()),
            (Event::Rejoin, status.rejoin_count()),
            (Event::Election, status.voter_status().term.unwrap_or(0)),
        ];
        Self {
            requests: timed(|it| matches!(it, Series::Latency(_))),
            replications: timed(|it| it == Series::Replication),
            errors,
            events: events.into(),
        }
    }

    fn errors_since(&self, earlier: &Self, code: &str) -> u64 {
        let [count, before] = [self, earlier].map(|it| it.errors.get(code).copied().unwrap_or(0));
        count.saturating_sub(before)
    }

    fn refusals_since(&self, earlier: &Self, cause: Cause) -> u64 {
        cause.codes().iter().map(|code| self.errors_since(earlier, code)).sum()
    }
}

#[derive(Debug, Default)]
pub(super) struct Incidents {
    /// Oldest first, as are the events.
    readings: VecDeque<Totals>,
    /// Each reading at which the count of an event had grown, and by how much.
    events: VecDeque<(Instant, Event, u64)>,
}

impl Incidents {
    pub(super) fn record(&mut self, now: Instant, totals: Totals) {
        self.events.retain(|(at, ..)| now.since(*at) < EVENT_REPORT_TIME);
        for (&event, &count) in &totals.events {
            let before = self.readings.back().map_or(0, |it| it.events[&event]);
            self.events.extend((count > before).then(|| (now, event, count - before)));
        }
        if self.readings.len() == READINGS_MAX {
            self.readings.pop_front();
        }
        self.readings.push_back(totals);
    }

    /// Returns when `event` has recently happened, and how often at each of those times.
    pub(super) fn times_of(&self, event: Event) -> impl Iterator<Item = (Instant, u64)> {
        self.events.iter().filter(move |it| it.1 == event).map(|&(at, _, count)| (at, count))
    }

    /// Returns whether more than 1% of the recent requests of one kind were slow.
    pub(super) fn is_slow(&self, kind: fn(&Totals) -> Timed) -> bool {
        let ends = self.readings.front().map(kind).zip(self.readings.back().map(kind));
        ends.is_some_and(|(first, last)| {
            last.slow_count.saturating_sub(first.slow_count)
                > last.count.saturating_sub(first.count) / 100
        })
    }

    /// Returns whether clients keep being refused for `cause`.
    pub(super) fn is_refusing(&self, cause: Cause) -> bool {
        let pairs = self.readings.iter().zip(self.readings.iter().skip(1));
        let seconds = pairs.map(|(earlier, later)| later.refusals_since(earlier, cause) > 0);
        let is_recent = seconds.clone().rev().take(PERSISTENT_COUNT).any(|has_refusal| has_refusal);
        // A small application among busy ones has a small share of the requests.
        let is_persistent = seconds.filter(|has_refusal| *has_refusal).count() >= PERSISTENT_COUNT;
        // Only requests that the cluster cannot serve wait before they fail.
        let may_be_waiting = matches!(cause, Cause::Cluster);
        is_recent && is_persistent || (is_recent || may_be_waiting) && self.is_refusing_many(cause)
    }

    /// Returns the codes of the recent refusals for `cause`.
    pub(super) fn codes_of(&self, cause: Cause) -> Vec<String> {
        let ends = self.readings.front().zip(self.readings.back());
        let is_recent =
            |code: &&&str| ends.is_some_and(|(first, last)| last.errors_since(first, code) > 0);
        cause.codes().iter().filter(is_recent).map(|&code| code.to_owned()).collect()
    }

    /// Returns whether more than 1% of the recent requests were refused, and of the latest too.
    fn is_refusing_many(&self, cause: Cause) -> bool {
        let Some(last) = self.readings.back() else { return false };
        let mut spans = self.readings.iter().map(|first| {
            let requests = last.requests.count.saturating_sub(first.requests.count);
            (last.refusals_since(first, cause), requests)
        });
        // The problem is over after two seconds with many requests and no refusal.
        let is_over = spans
            .clone()
            .rev()
            .skip(2)
            .any(|(refusals, requests)| refusals == 0 && requests >= 100);
        !is_over
            && spans
                .any(|(refusals, requests)| refusals >= REFUSALS_MIN && refusals > requests / 100)
    }
}
