//! Counts named events, so that a run of many seeds says what it exercised.

use std::collections::BTreeMap;

/// How often each named event happened in one seed.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    counts: BTreeMap<&'static str, u64>,
}

impl Coverage {
    /// Counts an event once.
    pub fn count(&mut self, event: &'static str) {
        self.add(event, 1);
    }

    /// Counts an event so many times.
    pub fn add(&mut self, event: &'static str, times: u64) {
        *self.counts.entry(event).or_default() += times;
    }

    /// How often an event happened.
    #[must_use]
    pub fn of(&self, event: &str) -> u64 {
        self.counts.get(event).copied().unwrap_or(0)
    }

    /// Events and counts, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.counts.iter().map(|(&event, &count)| (event, count))
    }
}

/// In how many seeds each event happened.
#[derive(Clone, Debug, Default)]
pub struct Shares {
    seeds: u64,
    events: BTreeMap<&'static str, (u64, u64)>,
}

/// An event that must happen in a share of the seeds.
#[derive(Clone, Copy, Debug)]
pub struct Minimum {
    /// The event.
    pub event: &'static str,
    /// In how many of a hundred seeds, 0 to 100.
    pub percent: u64,
    /// It is asked for only in a run of so many seeds, and then at least once.
    pub seeds_min: u64,
}

/// An event that must happen in so many of a hundred seeds.
#[must_use]
pub const fn minimum(event: &'static str, percent: u64) -> Minimum {
    Minimum { event, percent, seeds_min: 0 }
}

/// An event that must happen at least once in a run of so many seeds or more.
#[must_use]
pub const fn rare(event: &'static str, seeds_min: u64) -> Minimum {
    Minimum { event, percent: 0, seeds_min }
}

impl Shares {
    /// Adds one seed.
    pub fn add(&mut self, coverage: &Coverage) {
        self.seeds += 1;
        for (event, count) in coverage.iter() {
            let (seeds, times) = self.events.entry(event).or_default();
            *seeds += 1;
            *times += count;
        }
    }

    /// Percent of the seeds in which an event happened, rounded down.
    #[must_use]
    pub fn percent(&self, event: &str) -> u64 {
        let seeds = self.events.get(event).map_or(0, |counts| counts.0);
        (seeds * 100).checked_div(self.seeds).unwrap_or(0)
    }

    /// The minimums that were not reached.
    pub fn missed(&self, minimums: &[Minimum]) -> Vec<Minimum> {
        let is_missed = |one: &Minimum| {
            self.percent(one.event) < one.percent || !self.events.contains_key(one.event)
        };
        minimums
            .iter()
            .copied()
            .filter(|one| self.seeds >= one.seeds_min && is_missed(one))
            .collect()
    }

    /// One line per event: name, percent of seeds, times in all.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.events.iter().map(|(event, (_, times))| {
            format!("{event:<28} {:>3} % {times:>9} times", self.percent(event))
        })
    }
}
