//! Splits a history into single-key operations, the input of the linearizability search.

use std::collections::BTreeMap;

use ringhold_types::time::Duration;

use crate::check::Anomaly;
use crate::history::{History, Key, Operation, Outcome, Record, Reply, Value};
use crate::time::Moment;

/// The effect of one operation on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Act {
    /// Read a value, or found the key absent.
    Read(Value),
    /// Wrote a value.
    Write(Value),
    /// Deleted the key. Holds whether the key existed, if a reply arrived.
    Delete(Option<bool>),
    /// Found the first value and replaced it with the second.
    Cas(Value, Value),
    /// Failed a compare-and-set because the key did not hold this value.
    CasRefused(Value),
    /// Incremented the key. Holds the new value, if a reply arrived.
    Incr(Option<Value>),
}

/// A single-key operation and the interval in which it took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timed {
    pub act: Act,
    /// Earliest time at which the operation can have taken effect.
    pub invoked: Moment,
    /// Latest time at which the operation can have taken effect. [`Moment::NEVER`] means that it is
    /// in doubt and may take effect at any time or not at all.
    pub returned: Moment,
    /// Time from which the written value may be expired, evicted or lost in a slot reset.
    pub vanishes_from: Moment,
}

impl Timed {
    /// Returns the value written by a plain write or a successful compare-and-set.
    #[must_use]
    pub(crate) fn written(&self) -> Option<Value> {
        match self.act {
            Act::Write(value) | Act::Cas(_, value) => Some(value),
            Act::Read(_) | Act::Delete(_) | Act::CasRefused(_) | Act::Incr(_) => None,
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
        let act = match self.act {
            Act::Read(_) | Act::CasRefused(_) => return None,
            Act::Delete(_) => Act::Delete(None),
            Act::Incr(_) => Act::Incr(None),
            same @ (Act::Write(_) | Act::Cas(..)) => same,
        };
        Some(Self { act, returned: Moment::NEVER, ..*self })
    }
}

impl core::fmt::Display for Timed {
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
        match self.act {
            Act::Read(Value::ABSENT) => write!(text, "read nothing"),
            Act::Read(value) => write!(text, "read {}", value.0),
            Act::Write(value) => write!(text, "write {}", value.0),
            Act::Delete(found) => write!(text, "delete (existed: {found:?})"),
            Act::Cas(from, to) => write!(text, "cas {} to {}", from.0, to.0),
            Act::CasRefused(from) => write!(text, "cas from {} failed", from.0),
            Act::Incr(sum) => write!(text, "incr to {:?}", sum.map(|sum| sum.0)),
        }
    }
}

/// A single-key operation with the ordering information from its reply.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    pub timed: Timed,
    /// Slot generation in the reply, or `None` if the operation is in doubt.
    pub generation: Option<u64>,
    /// Version of the entry that was read or written, or 0 if the reply had none.
    pub version: u64,
}

/// All operations on one key, in invocation order.
#[derive(Clone, Debug)]
pub struct KeyHistory {
    pub key: Key,
    pub entries: Vec<Entry>,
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
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Returns the earliest time at which an entry written with `ttl` may have expired. One node's
/// clock sets the deadline, and another node's clock may evaluate it.
fn expires(history: &History, record: &Record, ttl: Duration) -> Moment {
    let written = record.returned.min(record.invoked.after(ANSWER_MAX));
    let early = history.clocks.between(record.invoked, written.after(ttl)) + DEADLINE_UNIT;
    record.invoked.after(ttl.saturating_sub(early) * 100 / (100 + CLOCK_FAST_PERCENT))
}

/// Splits a history by key. Operations that were certainly not executed and reads without a reply
/// carry no information and are dropped.
#[must_use]
pub fn split(history: &History) -> Vec<KeyHistory> {
    let mut keys: BTreeMap<Key, Vec<Entry>> = BTreeMap::new();
    for record in history.records() {
        let reply = match record.outcome {
            Outcome::Done(reply) => Some(reply),
            Outcome::Unknown => None,
            Outcome::NotApplied => continue,
        };
        let mut add = |key: Key, act: Option<Act>, expires: Moment| {
            let Some(act) = act else { return };
            let given_up_from = history.given_up_from(key, record.invoked);
            let vanishes_from = expires.min(history.evictable_from(key)).min(given_up_from);
            keys.entry(key).or_default().push(entry(record, reply, act, vanishes_from));
        };
        match &record.operation {
            Operation::SetMany(pairs) => {
                for &(key, value) in pairs {
                    add(key, Some(Act::Write(value)), Moment::NEVER);
                }
            }
            Operation::GetMany(keys) => {
                for (&key, &value) in keys.iter().zip(&record.values) {
                    add(key, reply.map(|_| Act::Read(value)), Moment::NEVER);
                }
            }
            Operation::SetFor(key, value, ttl) => {
                add(*key, Some(Act::Write(*value)), expires(history, record, *ttl));
            }
            Operation::Set(key, value) => add(*key, Some(Act::Write(*value)), Moment::NEVER),
            Operation::Get(key) => {
                add(*key, reply.map(|reply| Act::Read(reply.value)), Moment::NEVER);
            }
            Operation::Delete(key) => {
                let found = reply.map(|reply| reply.is_applied);
                add(*key, Some(Act::Delete(found)), Moment::NEVER);
            }
            Operation::Cas { key, expected, value } => {
                let is_refused = reply.is_some_and(|reply| !reply.is_applied);
                let act = if is_refused {
                    Act::CasRefused(*expected)
                } else {
                    Act::Cas(*expected, *value)
                };
                add(*key, Some(act), Moment::NEVER);
            }
            Operation::Incr(key) => {
                add(*key, Some(Act::Incr(reply.map(|reply| reply.value))), Moment::NEVER);
            }
        }
    }
    keys.into_iter()
        .map(|(key, entries)| KeyHistory { key, entries, resets: history.resets(key).collect() })
        .collect()
}

fn entry(record: &Record, reply: Option<Reply>, act: Act, vanishes_from: Moment) -> Entry {
    let timed = Timed { act, invoked: record.invoked, returned: record.returned, vanishes_from };
    Entry {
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
pub fn generations(key: &KeyHistory) -> Result<Vec<(u64, Vec<Timed>)>, Anomaly> {
    let mut split: BTreeMap<u64, Vec<Timed>> = BTreeMap::new();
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
    let homes = homes(key)?;
    for entry in key.entries.iter().filter(|entry| entry.generation.is_none()) {
        match entry.timed.act {
            Act::Write(value) | Act::Cas(_, value) => {
                match homes.get(&value).and_then(|home| split.get_mut(home)) {
                    Some(acts) => acts.push(entry.timed),
                    // Only a delete, an increment or a failed compare-and-set can have seen this
                    // value, and those do not report the value they saw.
                    None => split.values_mut().for_each(|acts| acts.push(entry.timed)),
                }
            }
            Act::Delete(_) | Act::Incr(_) => {
                split.values_mut().for_each(|acts| acts.push(entry.timed));
            }
            Act::Read(_) | Act::CasRefused(_) => {}
        }
    }
    for acts in split.values_mut() {
        acts.sort_by_key(|act| act.invoked);
    }
    Ok(split.into_iter().collect())
}

/// Maps each value to the generation in which it was read or acknowledged.
fn homes(key: &KeyHistory) -> Result<BTreeMap<Value, u64>, Anomaly> {
    let has_counters = key.entries.iter().any(|entry| matches!(entry.timed.act, Act::Incr(_)));
    let mut homes = BTreeMap::new();
    for entry in &key.entries {
        let Some(generation) = entry.generation else { continue };
        let seen = match entry.timed.act {
            Act::Read(value) | Act::Write(value) => [value, Value::ABSENT],
            Act::Cas(from, to) => [from, to],
            Act::Delete(_) | Act::CasRefused(_) | Act::Incr(_) => continue,
        };
        for value in seen.into_iter().filter(|&value| value != Value::ABSENT) {
            let home = *homes.entry(value).or_insert(generation);
            if home != generation && !has_counters {
                let text = format!(
                    "key {}: value {} appears in generations {home} and {generation}",
                    key.key.0, value.0
                );
                return Err(Anomaly { kind: "value-in-two-generations", text });
            }
        }
    }
    Ok(homes)
}
