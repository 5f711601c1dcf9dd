//! Per-thread outcome counts and latencies, merged at the end of a run.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;

/// Largest latency that the histogram resolves, in nanoseconds (one hour).
const LATENCY_MAX_NS: u64 = 3_600_000_000_000;

/// The outcome of one request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Outcome {
    /// A read returned the correct value.
    Hit,
    /// A read found no value.
    Miss,
    /// A write was acknowledged.
    Stored,
    /// The reply had the wrong value or did not match the request.
    Wrong,
    /// The server returned an error, which is counted separately by kind.
    Refused,
}

/// Outcome counts and a latency histogram.
#[derive(Debug)]
pub(crate) struct Tally {
    /// Number of reads that returned the correct value.
    pub(crate) hits: u64,
    /// Number of reads that found no value.
    pub(crate) misses: u64,
    /// Number of acknowledged writes.
    pub(crate) stored: u64,
    /// Number of wrong replies. Never reset, so a wrong reply during warm-up also fails the run.
    pub(crate) wrong: u64,
    /// Error counts by kind. Never reset.
    pub(crate) errors: BTreeMap<String, u64>,
    /// Latencies in the measurement phase, in nanoseconds.
    pub(crate) latency: Histogram<u64>,
    /// Number of replies since the start, excluding `Refused`.
    pub(crate) reply_count: u64,
    measured: u64,
    /// Whether the measurement phase has started.
    is_measuring: bool,
    /// A latency not yet added to the histogram, and the number of consecutive replies that had it.
    run: (u64, u64),
}

impl Tally {
    /// Creates an empty tally in the warm-up phase.
    pub(crate) fn new() -> anyhow::Result<Self> {
        Ok(Self {
            hits: 0,
            misses: 0,
            stored: 0,
            wrong: 0,
            errors: BTreeMap::new(),
            latency: Histogram::new_with_max(LATENCY_MAX_NS, 3)?,
            reply_count: 0,
            measured: 0,
            is_measuring: false,
            run: (0, 0),
        })
    }

    /// Starts the measurement phase and discards the warm-up counts.
    pub(crate) fn start_measuring(&mut self) {
        (self.hits, self.misses, self.stored, self.run) = (0, 0, 0, (0, 0));
        self.latency.reset();
        self.is_measuring = true;
    }

    /// Returns the number of replies in the measurement phase, including wrong replies and errors.
    pub(crate) fn measured(&self) -> u64 {
        self.measured
    }

    /// Records a reply and its latency.
    pub(crate) fn record(&mut self, outcome: Outcome, latency_ns: u64) {
        self.measured += u64::from(self.is_measuring);
        match outcome {
            Outcome::Hit => self.hits += 1,
            Outcome::Miss => self.misses += 1,
            Outcome::Stored => self.stored += 1,
            Outcome::Wrong => self.wrong += 1,
            Outcome::Refused => return,
        }
        self.reply_count += 1;
        if !self.is_measuring {
            return;
        }
        // Replies to one batch have the same latency, so they share one histogram update.
        if latency_ns == self.run.0 {
            self.run.1 += 1;
        } else {
            self.flush();
            self.run = (latency_ns, 1);
        }
    }

    /// Records `count` errors of `kind`.
    pub(crate) fn error(&mut self, kind: &str, count: u64) {
        if count > 0 {
            *self.errors.entry(kind.to_owned()).or_insert(0) += count;
        }
    }

    /// Merges another thread's tally into this one.
    pub(crate) fn add(&mut self, other: &mut Self) -> anyhow::Result<()> {
        other.flush();
        self.hits += other.hits;
        self.misses += other.misses;
        self.stored += other.stored;
        self.wrong += other.wrong;
        self.reply_count += other.reply_count;
        for (kind, count) in &other.errors {
            self.error(kind, *count);
        }
        self.latency.add(&other.latency)?;
        Ok(())
    }

    fn flush(&mut self) {
        self.latency.saturating_record_n(self.run.0, self.run.1);
        self.run.1 = 0;
    }
}
