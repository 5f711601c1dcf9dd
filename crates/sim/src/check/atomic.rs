//! Checks that a multi-key write within one slot is observed atomically (read atomicity: Bailis et
//! al., SIGMOD 2014).
//!
//! A multi-key read that sees one value of such a write is ordered after the entire write. For
//! every other key of the write, the read must therefore see the write's value or the result of a
//! *later* operation. The read is *fractured* if that operation cannot be later: either it returned
//! before the write was invoked, or another read showed it to be the earlier of the two. In-doubt
//! writes are checked too, because they apply entirely or not at all.
//!
//! There is one exception. A write that runs out of memory halfway is not rolled back: `MSET`
//! replies `INDOUBT`, and `EXEC` has errors among its replies. Once memory is tight, only
//! acknowledged writes are checked.
//!
//! This module does not search for a single order of all operations on a slot.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::Anomaly;
use crate::check::per_key::{KeyHistory, KeyOp};
use crate::history::{History, Key, Layout, Operation, Outcome, Record, Value};

/// Checks every `GetMany`. `keys` is the history split by key and sorted by key.
///
/// # Errors
///
/// Returns `fractured-read` if a read saw only part of a write.
pub fn check(history: &History, keys: &[KeyHistory]) -> Result<(), Anomaly> {
    let records = history.records();
    let writers = writers(records);
    // Pairs of writes that a read has shown to be in this order.
    let mut ordered = BTreeSet::new();
    for read in records.iter().filter(|record| matches!(record.outcome, Outcome::Done(_))) {
        let seen = || read.operation.keys().zip(read.values.iter().copied());
        for &idx in read.values.iter().filter_map(|value| writers.get(value)) {
            let write = &records[idx];
            let pairs = pairs_in_one_slot(&write.operation, history.layout);
            let differs = |&(key, value): &(Key, Value)| {
                pairs.iter().any(|pair| pair.0 == key && pair.1 != value)
            };
            for (key, value) in seen().filter(differs) {
                if write.outcome == Outcome::Unknown && history.evictable_from(key) <= read.returned
                {
                    continue;
                }
                let may_be_later = match writers.get(&value) {
                    Some(&other) => {
                        ordered.insert((idx, other));
                        records[other].returned >= write.invoked && !ordered.contains(&(other, idx))
                    }
                    None => may_be_removed_between(keys, key, write, read),
                };
                if !may_be_later {
                    let text = format!("key {}: {read:?} saw only part of {write:?}", key.0);
                    return Err(Anomaly { kind: "fractured-read", text });
                }
            }
        }
    }
    Ok(())
}

/// Maps each written value to the index of the record that wrote it.
fn writers(records: &[Record]) -> BTreeMap<Value, usize> {
    let mut writers = Vec::new();
    for (idx, record) in records.iter().enumerate() {
        match &record.operation {
            Operation::Set(_, value)
            | Operation::SetFor(_, value, _)
            | Operation::Cas { value, .. } => writers.push((*value, idx)),
            Operation::SetMany(pairs) => writers.extend(pairs.iter().map(|pair| (pair.1, idx))),
            Operation::Get(_)
            | Operation::GetMany(_)
            | Operation::Delete(_)
            | Operation::Incr(_) => {}
        }
    }
    writers.into_iter().collect()
}

/// Returns the pairs of a `SetMany` whose keys share one slot, or nothing for other operations.
fn pairs_in_one_slot(operation: &Operation, layout: Layout) -> &[(Key, Value)] {
    let Operation::SetMany(pairs) = operation else { return &[] };
    let is_in_one_slot = layout == Layout::Single || !operation.spans_groups();
    if is_in_one_slot { pairs } else { &[] }
}

/// Returns whether `key` may have been deleted, expired or evicted between `write` and `read`.
fn may_be_removed_between(keys: &[KeyHistory], key: Key, write: &Record, read: &Record) -> bool {
    let idx = keys
        .binary_search_by_key(&key, |it| it.key)
        .expect("a key that was read is in the history");
    let ops = keys[idx].entries.iter().map(|entry| &entry.timed);
    let mut between = ops.filter(|op| op.returned >= write.invoked && op.invoked <= read.returned);
    between.any(|op| {
        matches!(op.op, KeyOp::Delete(None | Some(true)))
            || op.written().is_some() && op.vanishes_from <= read.returned
    })
}
