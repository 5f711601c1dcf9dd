//! Counts named events, so that a run of many seeds can report which paths it exercised.

use std::collections::BTreeMap;

/// The number of occurrences of each named event in one seed.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    counts: BTreeMap<&'static str, u64>,
}

impl Coverage {
    /// Counts one occurrence of an event.
    pub fn count(&mut self, event: &'static str) {
        self.add(event, 1);
    }

    /// Counts `times` occurrences of an event.
    pub(crate) fn add(&mut self, event: &'static str, times: u64) {
        *self.counts.entry(event).or_default() += times;
    }

    /// Returns the number of occurrences of an event.
    #[must_use]
    pub fn of(&self, event: &str) -> u64 {
        self.counts.get(event).copied().unwrap_or(0)
    }

    /// Returns the events and their counts, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.counts.iter().map(|(&event, &count)| (event, count))
    }
}

/// Coverage aggregated over many seeds.
#[derive(Clone, Debug, Default)]
pub struct CoverageSummary {
    seeds: u64,
    events: BTreeMap<&'static str, (u64, u64)>,
}

/// A requirement that an event occurs in a minimum share of the seeds.
#[derive(Clone, Copy, Debug)]
pub struct Minimum {
    /// Name of the event.
    pub event: &'static str,
    /// Minimum percentage of seeds, from 0 to 100.
    pub percent: u64,
    /// The requirement applies only to runs of at least this many seeds. The event must then occur
    /// at least once.
    pub seeds_min: u64,
}

/// Requires an event in at least `percent` percent of the seeds.
#[must_use]
pub const fn minimum(event: &'static str, percent: u64) -> Minimum {
    Minimum { event, percent, seeds_min: 0 }
}

/// Requires an event at least once in any run of `seeds_min` or more seeds.
#[must_use]
pub const fn rare(event: &'static str, seeds_min: u64) -> Minimum {
    Minimum { event, percent: 0, seeds_min }
}

impl CoverageSummary {
    /// Adds the coverage of one seed.
    pub fn add(&mut self, coverage: &Coverage) {
        self.seeds += 1;
        for (event, count) in coverage.iter() {
            let (seeds, times) = self.events.entry(event).or_default();
            *seeds += 1;
            *times += count;
        }
    }

    /// Returns the percentage of seeds in which an event occurred, rounded down.
    #[must_use]
    pub fn percent(&self, event: &str) -> u64 {
        let seeds = self.events.get(event).map_or(0, |counts| counts.0);
        (seeds * 100).checked_div(self.seeds).unwrap_or(0)
    }

    /// Returns the requirements that were not met.
    pub fn unmet(&self, minimums: &[Minimum]) -> Vec<Minimum> {
        let is_unmet = |one: &Minimum| {
            self.percent(one.event) < one.percent || !self.events.contains_key(one.event)
        };
        minimums
            .iter()
            .copied()
            .filter(|one| self.seeds >= one.seeds_min && is_unmet(one))
            .collect()
    }

    /// Formats one line per event: its name, the percentage of seeds and the total count.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.events.iter().map(|(event, (_, times))| {
            format!("{event:<28} {:>3} % {times:>9} times", self.percent(event))
        })
    }
}
