//! Checks that near-cache hits stay within their staleness bound.
//!
//! A value served from a near cache must have been the newest at some time within the bound. A hit
//! is therefore equivalent to a read that spans that interval. Such reads are added to the key's
//! history, which must remain linearizable. Only the last hit on each cached value is checked,
//! because it is the strictest.
//!
//! A client measures the bound on its own clock. In true time the bound is longer by the maximum
//! clock drift.

use ringhold_cluster::timing::DRIFT_THOUSANDTHS;
use ringhold_types::time::Duration;

use crate::check::per_key::{self, Act, Entry, Timed};
use crate::check::search::{self, Verdict};
use crate::check::{Anomaly, STEPS_MAX, explain};
use crate::history::{History, Recalled};
use crate::time::{Moment, nanos};

/// Checks every key that had a near-cache hit.
///
/// # Errors
///
/// Returns `stale` if a value was used too long after it was overwritten, or `undecided` if a
/// search exceeded its step limit.
pub fn check(history: &History) -> Result<(), Anomaly> {
    if history.recalled().next().is_none() {
        return Ok(());
    }
    for mut key in per_key::split(history) {
        let recalled = history.recalled().filter(|recalled| recalled.key == key.key);
        let before = key.entries.len();
        let generation = key.entries.iter().find_map(|entry| entry.generation);
        key.entries.extend(recalled.map(|recalled| entry(recalled, generation)));
        if key.entries.len() == before {
            continue;
        }
        key.entries.sort_by_key(|entry| entry.timed.invoked);
        for (generation, acts) in per_key::generations(&key)? {
            let kind = match search::linearizable(&acts, STEPS_MAX) {
                Verdict::Yes => continue,
                Verdict::No => "stale",
                Verdict::Undecided => "undecided",
            };
            return Err(Anomaly { kind, text: explain(&key, generation, &acts) });
        }
    }
    Ok(())
}

/// Converts a cache hit to a read that spans the allowed staleness.
fn entry(recalled: &Recalled, generation: Option<u64>) -> Entry {
    let invoked = Moment(recalled.at.0.saturating_sub(nanos(by_true_time(recalled.within))));
    let act = Act::Read(recalled.value);
    let timed = Timed { act, invoked, returned: recalled.at, vanishes_from: Moment::NEVER };
    Entry { timed, generation, version: 0 }
}

/// Returns the longest true duration that a client's clock can measure as `within`.
fn by_true_time(within: Duration) -> Duration {
    let nanos = within.as_nanos() * 1000 / (1000 - DRIFT_THOUSANDTHS) + 1;
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}
