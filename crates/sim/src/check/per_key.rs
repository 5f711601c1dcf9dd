//! Splits a history into single-key operations, the input of the linearizability search.

use std::collections::BTreeMap;

use ringhold_types::time::Duration;

use crate::check::Anomaly;
use crate::history::{History, Key, Operation, Outcome, Record, Reply, Value};
use crate::time::Moment;

/// The effect of one operation on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyOp {
    /// Read a value, or found the key absent.
    Read(Value),
    /// Wrote a value.
    Write(Value),
    /// Deleted the key. Holds whether the key existed, if a reply arrived.
    Delete(Option<bool>),
    /// Found the first value and replaced it with the second.
    Cas(Value, Value),
    /// Failed a compare-and-set because the key did not hold this value.
    CasFailed(Value),
    /// Incremented the key. Holds the new value, if a reply arrived.
    Incr(Option<Value>),
}

/// A single-key operation and the interval in which it took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedOp {
    pub op: KeyOp,
    /// Earliest time at which the operation can have taken effect.
    pub invoked: Moment,
    /// Latest time at which the operation can have taken effect. [`Moment::NEVER`] means that it is
    /// in doubt and may take effect at any time or not at all.
    pub returned: Moment,
    /// Time from which the written value may be expired, evicted or lost in a slot reset.
    pub vanishes_from: Moment,
}

impl TimedOp {
    /// Returns the value written by a plain write or a successful compare-and-set.
    #[must_use]
    pub(crate) fn written(&self) -> Option<Value> {
        match self.op {
            KeyOp::Write(value) | KeyOp::Cas(_, value) => Some(value),
            KeyOp::Read(_) | KeyOp::Delete(_) | KeyOp::CasFailed(_) | KeyOp::Incr(_) => None,
        }
    }

    /// Returns the operation as it was known at time `end`: not started (`None`), in doubt, or
    /// complete. A read that has not returned is also `None`.
    #[must_use]
    pub(crate) fn known_at(&self, end: u64) -> Option<Self> {
        if self.invoked.0 > end {
            return None;
        }
        if self.returned.0 <= end {
            return Some(*self);
        }
        let op = match self.op {
            KeyOp::Read(_) | KeyOp::CasFailed(_) => return None,
            KeyOp::Delete(_) => KeyOp::Delete(None),
            KeyOp::Incr(_) => KeyOp::Incr(None),
            same @ (KeyOp::Write(_) | KeyOp::Cas(..)) => same,
        };
        Some(Self { op, returned: Moment::NEVER, ..*self })
    }
}

impl core::fmt::Display for TimedOp {
    fn fmt(&self, text: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(text, "{}..", self.invoked)?;
        if self.returned == Moment::NEVER {
            write!(text, " in doubt    ")?;
        } else {
            write!(text, "{} ", self.returned)?;
        }
        if self.vanishes_from != Moment::NEVER {
            write!(text, "(may be gone from {}) ", self.vanishes_from)?;
        }
        match self.op {
            KeyOp::Read(Value::ABSENT) => write!(text, "read nothing"),
            KeyOp::Read(value) => write!(text, "read {}", value.0),
            KeyOp::Write(value) => write!(text, "write {}", value.0),
            KeyOp::Delete(found) => write!(text, "delete (existed: {found:?})"),
            KeyOp::Cas(from, to) => write!(text, "cas {} to {}", from.0, to.0),
            KeyOp::CasFailed(from) => write!(text, "cas from {} failed", from.0),
            KeyOp::Incr(sum) => write!(text, "incr to {:?}", sum.map(|sum| sum.0)),
        }
    }
}

/// A single-key operation with the ordering information from its reply.
#[derive(Clone, Copy, Debug)]
pub struct KeyEvent {
    pub timed: TimedOp,
    /// Slot generation in the reply, or `None` if the operation is in doubt.
    pub generation: Option<u64>,
    /// Version of the entry that was read or written, or 0 if the reply had none.
    pub version: u64,
}

/// All operations on one key, in invocation order.
#[derive(Clone, Debug)]
pub struct KeyHistory {
    pub key: Key,
    pub entries: Vec<KeyEvent>,
    /// Times of the slot resets that replies do not report.
    pub resets: Vec<Moment>,
}

/// Maximum percentage by which a node's clock runs faster than true time: 4 for drift and 1 for
/// slewing.
const CLOCK_FAST_PERCENT: u32 = 5;
/// Granularity at which deadlines are compared with clocks.
const DEADLINE_UNIT: Duration = Duration::from_millis(1);
/// Maximum assumed delay from the invocation of a write until it takes effect, even if the reply
/// comes later.
const APPLY_DELAY_MAX: Duration = Duration::from_secs(5);

/// Returns the earliest time at which an entry written with `ttl` may have expired. One node's
/// clock sets the deadline, and another node's clock may evaluate it.
fn expires(history: &History, record: &Record, ttl: Duration) -> Moment {
    let written = record.returned.min(record.invoked.after(APPLY_DELAY_MAX));
    let early = history.clocks.between(record.invoked, written.after(ttl)) + DEADLINE_UNIT;
    record.invoked.after(ttl.saturating_sub(early) * 100 / (100 + CLOCK_FAST_PERCENT))
}

/// Splits a history by key. Operations that were certainly not executed and reads without a reply
/// carry no information and are dropped.
#[must_use]
pub(crate) fn split(history: &History) -> Vec<KeyHistory> {
    let mut keys: BTreeMap<Key, Vec<KeyEvent>> = BTreeMap::new();
    for record in history.records() {
        let reply = match record.outcome {
            Outcome::Done(reply) => Some(reply),
            Outcome::Unknown => None,
            Outcome::NotApplied => continue,
        };
        let mut add = |key: Key, op: Option<KeyOp>, expires: Moment| {
            let Some(op) = op else { return };
            let reset_at = history.next_reset(key, record.invoked);
            let evictable_from =
                if record.is_protected { Moment::NEVER } else { history.evictable_from(key) };
            let vanishes_from = expires.min(evictable_from).min(reset_at);
            keys.entry(key).or_default().push(entry(record, reply, op, vanishes_from));
        };
        match &record.operation {
            Operation::SetMany(pairs) => {
                for &(key, value) in pairs {
                    add(key, Some(KeyOp::Write(value)), Moment::NEVER);
                }
            }
            Operation::GetMany(keys) => {
                for (&key, &value) in keys.iter().zip(&record.values) {
                    add(key, reply.map(|_| KeyOp::Read(value)), Moment::NEVER);
                }
            }
            Operation::SetFor(key, value, ttl) => {
                add(*key, Some(KeyOp::Write(*value)), expires(history, record, *ttl));
            }
            Operation::Set(key, value) => add(*key, Some(KeyOp::Write(*value)), Moment::NEVER),
            Operation::Get(key) => {
                add(*key, reply.map(|reply| KeyOp::Read(reply.value)), Moment::NEVER);
            }
            Operation::Delete(key) => {
                let found = reply.map(|reply| reply.is_applied);
                add(*key, Some(KeyOp::Delete(found)), Moment::NEVER);
            }
            Operation::Cas { key, expected, value } => {
                let has_failed = reply.is_some_and(|reply| !reply.is_applied);
                let op = if has_failed {
                    KeyOp::CasFailed(*expected)
                } else {
                    KeyOp::Cas(*expected, *value)
                };
                add(*key, Some(op), Moment::NEVER);
            }
            Operation::Incr(key) => {
                add(*key, Some(KeyOp::Incr(reply.map(|reply| reply.value))), Moment::NEVER);
            }
        }
    }
    keys.into_iter()
        .map(|(key, entries)| KeyHistory { key, entries, resets: history.resets(key).collect() })
        .collect()
}

fn entry(record: &Record, reply: Option<Reply>, op: KeyOp, vanishes_from: Moment) -> KeyEvent {
    let timed = TimedOp { op, invoked: record.invoked, returned: record.returned, vanishes_from };
    KeyEvent {
        timed,
        generation: reply.map(|reply| reply.generation),
        version: reply.map_or(0, |reply| reply.version),
    }
}

/// Groups the operations of a key by slot generation.
///
/// An in-doubt write belongs to the generation in which its value was observed. In-doubt writes
/// whose value was never observed, and in-doubt deletes and increments, may belong to any
/// generation.
///
/// # Errors
///
/// Returns `value-in-two-generations` if a value survived a slot reset.
pub(crate) fn generations(key: &KeyHistory) -> Result<Vec<(u64, Vec<TimedOp>)>, Anomaly> {
    let mut split: BTreeMap<u64, Vec<TimedOp>> = BTreeMap::new();
    for entry in &key.entries {
        if let Some(generation) = entry.generation {
            split.entry(generation).or_default().push(entry.timed);
        }
    }
    if split.len() <= 1 {
        // Common case: with a single generation, all in-doubt operations belong to it.
        let generation = split.keys().next().copied().unwrap_or(0);
        return Ok(vec![(generation, key.entries.iter().map(|entry| entry.timed).collect())]);
    }
    let generation_by_value = generation_by_value(key)?;
    for entry in key.entries.iter().filter(|entry| entry.generation.is_none()) {
        match entry.timed.op {
            KeyOp::Write(value) | KeyOp::Cas(_, value) => {
                match generation_by_value
                    .get(&value)
                    .and_then(|first_generation| split.get_mut(first_generation))
                {
                    Some(ops) => ops.push(entry.timed),
                    // Only a delete, an increment or a failed compare-and-set can have seen this
                    // value, and those do not report the value they saw.
                    None => split.values_mut().for_each(|ops| ops.push(entry.timed)),
                }
            }
            KeyOp::Delete(_) | KeyOp::Incr(_) => {
                split.values_mut().for_each(|ops| ops.push(entry.timed));
            }
            KeyOp::Read(_) | KeyOp::CasFailed(_) => {}
        }
    }
    for ops in split.values_mut() {
        ops.sort_by_key(|op| op.invoked);
    }
    Ok(split.into_iter().collect())
}

/// Maps each value to the generation in which it was read or acknowledged.
fn generation_by_value(key: &KeyHistory) -> Result<BTreeMap<Value, u64>, Anomaly> {
    let has_counters = key.entries.iter().any(|entry| matches!(entry.timed.op, KeyOp::Incr(_)));
    let mut generation_by_value = BTreeMap::new();
    for entry in &key.entries {
        let Some(generation) = entry.generation else { continue };
        let seen = match entry.timed.op {
            KeyOp::Read(value) | KeyOp::Write(value) => [value, Value::ABSENT],
            KeyOp::Cas(from, to) => [from, to],
            KeyOp::Delete(_) | KeyOp::CasFailed(_) | KeyOp::Incr(_) => continue,
        };
        for value in seen.into_iter().filter(|&value| value != Value::ABSENT) {
            let first_generation = *generation_by_value.entry(value).or_insert(generation);
            if first_generation != generation && !has_counters {
                let text = format!(
                    "key {}: value {} appears in generations {first_generation} and {generation}",
                    key.key.0, value.0
                );
                return Err(Anomaly { kind: "value-in-two-generations", text });
            }
        }
    }
    Ok(generation_by_value)
}
