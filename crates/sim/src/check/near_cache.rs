//! Was what clients had kept as new as they said?
//!
//! A value that is used without a request must have been the newest at some time within a bound before. So it is as if it had been read in that time: such reads are put into
//! the history of their key, which must still be possible. Of the uses of one value that was read once only the last is looked at, which asks for most.
//!
//! A client measures the bound by its own clock: by true time it may be longer by what a clock may be slow.

use ringhold_cluster::timing::DRIFT_THOUSANDTHS;
use ringhold_types::time::Duration;

use crate::check::per_key::{self, Act, Entry, Timed};
use crate::check::search::{self, Verdict};
use crate::check::{Anomaly, STEPS_MAX, explain};
use crate::history::{History, Recalled};
use crate::time::{Moment, nanos};

/// Checks every key of which a value was used again.
///
/// # Errors
///
/// `stale`: a value had been overwritten for too long. `undecided` when a search took too many steps.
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

/// The use of a value as a read that took as long as it may have been old.
fn entry(recalled: &Recalled, generation: Option<u64>) -> Entry {
    let invoked = Moment(recalled.at.0.saturating_sub(nanos(by_true_time(recalled.within))));
    let act = Act::Read(recalled.value);
    let timed = Timed { act, invoked, returned: recalled.at, vanishes_from: Moment::NEVER };
    Entry { timed, generation, version: 0 }
}

/// The longest time in which a client's clock shows `within`.
fn by_true_time(within: Duration) -> Duration {
    let nanos = within.as_nanos() * 1000 / (1000 - DRIFT_THOUSANDTHS) + 1;
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}
