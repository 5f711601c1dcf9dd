//! The last hour of a node's figures, in at most 1.5 MB.
//!
//! Steps end at multiples of [`STEP_MS`] in wall time, so that those of different nodes line up.

use std::collections::{BTreeMap, VecDeque};

use super::interval::{Interval, Reading};

/// The length of a step, in milliseconds.
pub(crate) const STEP_MS: u64 = 5000;
/// The length of the history, in milliseconds.
pub(crate) const SPAN_MS: u64 = 3_600_000;
/// The current rates span this many readings.
const RECENT_READINGS: usize = 4;

/// The Unix time in milliseconds at which a step ended, and its figures.
pub(crate) type Step = (u64, Interval);

#[derive(Debug, Default)]
pub(super) struct History {
    /// Oldest first, like the steps.
    readings: VecDeque<Reading>,
    /// The first reading of the unfinished step.
    step_start: Option<Reading>,
    steps: VecDeque<Step>,
}

impl History {
    pub(super) fn record(&mut self, reading: Reading) {
        let boundary = |reading: &Reading| reading.now.unix_micros / 1000 / STEP_MS * STEP_MS;
        let (start, end_ms) =
            (self.step_start.get_or_insert_with(|| reading.clone()), boundary(&reading));
        if boundary(start) != end_ms {
            // If the clock was set back, this also drops the steps that now lie in the future.
            self.steps.retain(|(time_ms, _)| *time_ms < end_ms && time_ms + SPAN_MS > end_ms);
            self.steps.push_back((end_ms, reading.since(start)));
            *start = reading.clone();
        }
        if self.readings.len() == RECENT_READINGS {
            self.readings.pop_front();
        }
        self.readings.push_back(reading);
    }

    /// Returns the figures of the last few seconds.
    pub(super) fn recent(&self) -> Interval {
        let ends = self.readings.front().zip(self.readings.back());
        ends.map(|(first, last)| last.since(first)).unwrap_or_default()
    }

    /// Returns the steps that ended at `time_ms` or later.
    pub(super) fn since(&self, time_ms: u64) -> Vec<&Step> {
        self.steps.iter().filter(|(end_ms, _)| *end_ms >= time_ms).collect()
    }
}

/// Sums the steps of all nodes. A time is left out if a node that ran then has no step for it,
/// because a node takes its history with it when it stops.
pub(crate) fn totals<'a>(steps: impl Iterator<Item = &'a Step>) -> BTreeMap<u64, Interval> {
    let mut totals = BTreeMap::<u64, (usize, Interval)>::new();
    for (time_ms, step) in steps {
        let (count, total) = totals.entry(*time_ms).or_default();
        total.add(step);
        (*count, total.node_count) = (*count + 1, total.node_count.max(step.node_count));
    }
    let complete = totals.into_iter().filter(|(_, (count, total))| *count >= total.node_count);
    complete.map(|(time_ms, (_, total))| (time_ms, total)).collect()
}

#[cfg(test)]
mod tests {
    use ringhold_types::time::{Instant, Now};

    use super::*;
    use crate::monitoring::interval::bucket_of;

    /// Returns the totals of a node that serves `rate` reads per second, each in `latency_us`.
    fn reading(uptime_s: u64, wall_s: u64, rate: u64, latency_us: f64) -> Reading {
        let total = uptime_s * rate;
        Reading {
            now: Now {
                instant: Instant(uptime_s * 1_000_000_000),
                unix_micros: wall_s * 1_000_000,
            },
            counts: [total, 0, total / 4 * 3, total / 4, 0, 0, 0, 0],
            latency: [(bucket_of(latency_us), total)].into(),
            memory_used_bytes: 7,
            connections: 3,
            cpu_time: std::time::Duration::from_millis(uptime_s * 250),
            node_count: 2,
        }
    }

    #[test]
    fn one_hour_is_kept_even_if_the_clock_is_set_back() {
        let mut history = History::default();
        (0..=7200).for_each(|second| history.record(reading(second, second, 100, 64.0)));
        assert_eq!((history.since(0).len(), history.since(7_195_000).len()), (720, 2));
        history.record(reading(7201, 5400, 100, 64.0));
        let steps = history.since(0);
        assert!(steps.is_sorted_by(|a, b| a.0 < b.0) && steps.len() == 360);
        assert!(steps.iter().all(|(_, step)| (step.requests - 100.0).abs() < 0.01));
        assert_eq!(history.recent().hit_ratio(), Some(0.75));
    }

    #[test]
    fn total_is_unknown_where_a_node_has_lost_its_history() {
        let (mut survivor, mut restarted) = (History::default(), History::default());
        (0..=20).for_each(|second| survivor.record(reading(second, second, 100, 64.0)));
        (0..=10).for_each(|second| restarted.record(reading(second, second + 10, 40, 64.0)));
        let totals = totals(survivor.since(0).into_iter().chain(restarted.since(0)));
        assert_eq!(Vec::from_iter(totals.keys().copied()), [15_000, 20_000]);
        assert!(totals.values().all(|it| (it.requests - 140.0).abs() < 0.01));
        assert!(totals.values().all(|it| (it.connections, it.cpu) == (6, 0.5)));
    }

    #[test]
    fn percentiles_of_the_total_weight_nodes_by_their_requests() {
        let interval = |rate, us| reading(1, 1, rate, us).since(&reading(0, 0, rate, us));
        let mut total = interval(20, 4096.0);
        total.add(&Interval { requests: 98_000.0, ..interval(980, 64.0) });
        assert!((total.requests - 1000.0).abs() < 0.01, "a split request counts once");
        assert_eq!((total.latency_us(0.5), total.latency_us(0.99)), (Some(64.0), Some(4096.0)));
        assert_eq!(interval(0, 1.0).latency_us(0.5), None);
    }
}
