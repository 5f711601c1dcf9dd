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

use crate::check::per_key::{self, KeyEvent, KeyOp, TimedOp};
use crate::check::search::{self, Verdict};
use crate::check::{Anomaly, STEPS_MAX, explain};
use crate::history::{CacheHit, History};
use crate::time::{Moment, nanos};

/// Checks every key that had a near-cache hit.
///
/// # Errors
///
/// Returns `stale` if a value was used too long after it was overwritten, or `undecided` if a
/// search exceeded its step limit.
pub fn check(history: &History) -> Result<(), Anomaly> {
    if history.cache_hits().next().is_none() {
        return Ok(());
    }
    for mut key in per_key::split(history) {
        let hit = history.cache_hits().filter(|hit| hit.key == key.key);
        let before = key.entries.len();
        let generation = key.entries.iter().find_map(|entry| entry.generation);
        key.entries.extend(hit.map(|hit| entry(hit, generation)));
        if key.entries.len() == before {
            continue;
        }
        key.entries.sort_by_key(|entry| entry.timed.invoked);
        for (generation, ops) in per_key::generations(&key)? {
            let kind = match search::linearizable(&ops, STEPS_MAX) {
                Verdict::Yes => continue,
                Verdict::No => "stale",
                Verdict::Undecided => "undecided",
            };
            return Err(Anomaly { kind, text: explain(&key, generation, &ops) });
        }
    }
    Ok(())
}

/// Converts a cache hit to a read that spans the allowed staleness.
fn entry(hit: &CacheHit, generation: Option<u64>) -> KeyEvent {
    let invoked = Moment(hit.at.0.saturating_sub(nanos(true_duration_max(hit.within))));
    let op = KeyOp::Read(hit.value);
    let timed = TimedOp { op, invoked, returned: hit.at, vanishes_from: Moment::NEVER };
    KeyEvent { timed, generation, version: 0 }
}

/// Returns the longest true duration that a client's clock can measure as `within`.
fn true_duration_max(within: Duration) -> Duration {
    let nanos = within.as_nanos() * 1000 / (1000 - DRIFT_THOUSANDTHS) + 1;
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}
