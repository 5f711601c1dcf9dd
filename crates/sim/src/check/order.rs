//! Checks that slot generations and entry versions never decrease in real time.
//!
//! If one operation returned before another was invoked, the second must not see an earlier
//! generation, nor an earlier version of the same key. A write's version is greater than every
//! version observed before the write was invoked. A version identifies one value. After a slot is
//! reset, no replica remembers its versions, so the version order starts over.

use std::collections::BTreeMap;

use crate::check::Anomaly;
use crate::check::per_key::{KeyEvent, KeyHistory, KeyOp};
use crate::history::Value;

/// Checks the generation and version order of one key in O(n log n).
///
/// # Errors
///
/// Returns `generation-back`, `version-back` or `version-of-two-values`.
pub fn check(key: &KeyHistory) -> Result<(), Anomaly> {
    let completed = || key.entries.iter().filter(|entry| entry.generation.is_some());
    let mut by_invocation: Vec<&KeyEvent> = completed().collect();
    by_invocation.sort_by_key(|entry| entry.timed.invoked);
    let mut by_return: Vec<&KeyEvent> = completed().collect();
    by_return.sort_by_key(|entry| entry.timed.returned);
    let mut known = by_return.into_iter().peekable();
    let mut generation = 0;
    // Highest version observed so far, indexed by the number of resets before the invocation.
    let mut versions = vec![0; key.resets.len() + 1];
    let resets_by = |at| key.resets.partition_point(|&reset| reset <= at);
    let mut values: BTreeMap<u64, Value> = BTreeMap::new();
    for entry in by_invocation {
        while let Some(before) = known.next_if(|one| one.timed.returned < entry.timed.invoked) {
            generation = generation.max(before.generation.unwrap_or(0));
            let known = &mut versions[resets_by(before.timed.invoked)];
            *known = before.version.max(*known);
        }
        let version = versions[resets_by(entry.timed.returned)];
        let found = |kind, detail: String| {
            Err(Anomaly { kind, text: format!("key {}: {}: {detail}", key.key.0, entry.timed) })
        };
        if entry.generation.is_some_and(|own| own < generation) {
            return found(
                "generation-back",
                format!("generation {generation} was observed earlier"),
            );
        }
        if entry.version == 0 {
            continue;
        }
        let (is_write, value) = match entry.timed.op {
            KeyOp::Read(value) => (false, value),
            KeyOp::Write(value) | KeyOp::Cas(_, value) => (true, value),
            KeyOp::Incr(sum) => (true, sum.unwrap_or(Value::ABSENT)),
            KeyOp::Delete(_) | KeyOp::CasFailed(_) => continue,
        };
        if entry.version < version || (is_write && entry.version == version) {
            let detail = format!("got version {} after version {version}", entry.version);
            return found("version-back", detail);
        }
        let first = *values.entry(entry.version).or_insert(value);
        if first != value {
            let detail = format!("version {} already belongs to value {}", entry.version, first.0);
            return found("version-of-two-values", detail);
        }
    }
    Ok(())
}
