//! Minimizes a failing seed by removing fault kinds, shortening the run and reducing the number of
//! clients while it still fails in the same way.
//!
//! The search is greedy, like delta debugging (Zeller and Hildebrandt, TSE 2002) with one feature
//! at a time: a change is kept if the anomaly kind stays the same. Each change perturbs the rest of
//! the run, so the result is a similar failing run and not a subset of the original.

use core::fmt::Write;

use crate::faults::KindSet;
use crate::runner;
use crate::swarm::Rules;
use crate::swarm::{Mix, Overrides, Values};
use crate::system::SystemEntry;

/// Minimum run length to try, in milliseconds.
const DURATION_MIN_MS: u64 = 500;

/// Returns reduced overrides with which the seed still produces the same kind of anomaly. Returns
/// `overrides` unchanged if the seed does not fail.
#[must_use]
pub fn minimize(entry: &SystemEntry, seed: u64, overrides: &Overrides) -> Overrides {
    let mut best = overrides.clone();
    let Some(anomaly) = runner::run(entry, seed, &best, false).anomaly else { return best };
    let fails = |tried: &Overrides| {
        let report = runner::run(entry, seed, tried, false);
        report.anomaly.is_some_and(|found| found.kind == anomaly.kind)
    };
    let profile = (entry.make)().profile();
    loop {
        let before = best.clone();
        let mix = Mix::draw(seed, &profile, &best);
        for kind in mix.kinds.iter() {
            let mut tried = best.clone();
            tried.without = tried.without.with(kind);
            if fails(&tried) {
                best = tried;
            }
        }
        let duration_ms = u64::try_from(mix.duration.as_millis()).unwrap_or(u64::MAX);
        for share in [2, 3] {
            let shorter = duration_ms / 4 * share;
            let tried = Overrides { duration_ms: Some(shorter), ..best.clone() };
            if shorter >= DURATION_MIN_MS && fails(&tried) {
                best = tried;
                break;
            }
        }
        for clients in [mix.clients / 2, mix.clients.saturating_sub(1)] {
            let tried = Overrides { clients: Some(clients), ..best.clone() };
            if clients > 0 && clients < mix.clients && fails(&tried) {
                best = tried;
                break;
            }
        }
        if best == before {
            return best;
        }
    }
}

/// Formats overrides as command-line flags.
#[must_use]
pub fn flags(overrides: &Overrides) -> String {
    let mut flags = String::new();
    if overrides.without != KindSet::default() {
        let kinds: Vec<&str> =
            overrides.without.iter().map(crate::faults::FaultKind::name).collect();
        write!(flags, " --without {}", kinds.join(",")).expect("writing to a string cannot fail");
    }
    if let Some(duration_ms) = overrides.duration_ms {
        write!(flags, " --duration-ms {duration_ms}").expect("writing to a string cannot fail");
    }
    flags.push_str(match overrides.values {
        Values::Strings => "",
        Values::Collections => " --values collections",
        Values::Caching => " --values caching",
        Values::ReplicaReads => " --values replica-reads",
        Values::Transactions => " --values transactions",
        Values::Messaging => " --values messaging",
    });
    if overrides.rules == Rules::Random {
        flags.push_str(" --rules random");
    }
    if let Some(nodes) = overrides.nodes {
        write!(flags, " --nodes {nodes}").expect("writing to a string cannot fail");
    }
    if let Some(clients) = overrides.clients {
        write!(flags, " --clients {clients}").expect("writing to a string cannot fail");
    }
    if let Some(mode) = overrides.mode {
        let mode = match mode {
            crate::swarm::Mode::OneAtATime => "one",
            crate::swarm::Mode::Chaos => "chaos",
        };
        write!(flags, " --mode {mode}").expect("writing to a string cannot fail");
    }
    flags
}
