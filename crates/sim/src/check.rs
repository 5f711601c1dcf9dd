//! Checks that the history observed by clients is linearizable. The check runs per key and is fast
//! enough for every seed.
//!
//! A history is *linearizable* (Herlihy and Wing, TOPLAS 1990) if each operation can be assigned a
//! point between its invocation and its response such that executing the operations sequentially in
//! that order gives the same replies. [`search`] looks for such an order for each key, because keys
//! are independent (locality, section 3.2 of that paper). Each generation of a slot is a separate
//! history that starts empty ([`per_key`] splits them). Generations and versions must not decrease
//! in real time, and each version identifies one value ([`order`]).
//!
//! A key that has a TTL, or belongs to a namespace with eviction, may disappear at any time after a
//! given moment without a client operation. Once it is gone, only a write brings it back.
//!
//! A multi-key operation counts as one operation on each of its keys. [`atomic`] checks that the
//! keys of one slot change together.

pub mod atomic;
pub mod near_cache;
pub mod order;
pub mod per_key;
pub mod relaxed;
pub(crate) mod search;

#[cfg(test)]
mod brute_force;
#[cfg(test)]
mod tests;

use core::fmt::Write;

use crate::check::per_key::{KeyHistory, TimedOp};
use crate::check::search::Verdict;
use crate::history::History;

/// A violation found by a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    /// Short name of the failed check. It stays the same while a seed is minimized.
    pub kind: &'static str,
    /// Human-readable description of the violation.
    pub text: String,
}

/// Maximum number of search steps per key and generation before the search gives up.
pub(crate) const STEPS_MAX: u64 = 20_000_000;
/// Maximum number of completed operations printed for a history that is not linearizable.
const SHOWN_MAX: usize = 16;

/// Checks every key of a history.
///
/// # Errors
///
/// Returns the first anomaly in key order: `not-linearizable`, `generation-back`,
/// `value-in-two-generations`, `version-back`, `version-of-two-values`, `fractured-read`
/// ([`atomic`]), `stale` ([`near_cache`]), or `undecided` if a search took more than [`STEPS_MAX`]
/// steps.
pub fn check(history: &History) -> Result<(), Anomaly> {
    let filtered = (!history.tenures.is_empty()).then(|| relaxed::apply_exceptions(history));
    let history = filtered.as_ref().unwrap_or(history);
    let keys = per_key::split(history);
    for key in keys.iter().filter(|key| !history.unchecked_keys.contains(&key.key)) {
        for (generation, ops) in per_key::generations(key)? {
            match search::linearizable(&ops, STEPS_MAX) {
                Verdict::Yes => {}
                Verdict::Undecided => {
                    let text = format!(
                        "key {} generation {generation}: search step limit exceeded",
                        key.key.0
                    );
                    return Err(Anomaly { kind: "undecided", text });
                }
                Verdict::No => {
                    let text = explain(key, generation, &ops);
                    return Err(Anomaly { kind: "not-linearizable", text });
                }
            }
        }
        order::check(key)?;
    }
    atomic::check(history, &keys)?;
    near_cache::check(history)
}

/// Finds the shortest prefix of the history that is not linearizable and formats its last
/// operations.
fn explain(key: &KeyHistory, generation: u64, ops: &[TimedOp]) -> String {
    let mut ends: Vec<u64> =
        ops.iter().map(|op| op.returned.0).filter(|&at| at != u64::MAX).collect();
    ends.sort_unstable();
    let is_linearizable = |end: u64| {
        let known: Vec<TimedOp> = ops.iter().filter_map(|op| op.known_at(end)).collect();
        search::linearizable(&known, STEPS_MAX) == Verdict::Yes
    };
    let first = ends.partition_point(|&end| is_linearizable(end)).min(ends.len().saturating_sub(1));
    let end = ends.get(first).copied().unwrap_or(u64::MAX);
    let mut shown: Vec<&TimedOp> = ops.iter().filter(|op| op.invoked.0 <= end).collect();
    shown.sort_by_key(|op| (op.returned, op.invoked));
    let has_returned = |op: &&&TimedOp| op.returned.0 <= end;
    let done = shown.iter().filter(has_returned).count();
    let from = done.saturating_sub(SHOWN_MAX);
    let mut text = format!("key {} generation {generation}: no valid order for", key.key.0);
    for op in &shown[from..] {
        write!(text, "\n    {op}").expect("writing to a string cannot fail");
    }
    text
}
