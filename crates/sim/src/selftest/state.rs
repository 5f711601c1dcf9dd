//! The state of a register and its log. Log records have a checksum, so that a torn tail is
//! detected.

use std::collections::BTreeMap;

use crate::digest::Digest;
use crate::selftest::message::{Numbers, put};

/// The position of an operation: its term and its number within the term. A greater stamp means a
/// newer state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp(pub u64);

impl Stamp {
    /// Creates the stamp of operation `number` in `term`.
    #[must_use]
    pub fn new(term: u32, number: u32) -> Self {
        Self(u64::from(term) << 32 | u64::from(number))
    }

    /// Returns the next stamp in the same term.
    #[must_use]
    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The change that an operation makes to one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Effect {
    pub key: u32,
    /// The new value, or 0 to delete the key.
    pub value: u64,
}

impl Effect {
    /// Appends a list of effects to `out`, prefixed with their count.
    pub(crate) fn encode(effects: &[Self], out: &mut Vec<u8>) {
        put(out, &[effects.len() as u64]);
        for effect in effects {
            put(out, &[u64::from(effect.key), effect.value]);
        }
    }

    pub(crate) fn decode(numbers: &mut Numbers<'_>) -> Option<Vec<Self>> {
        let count = numbers.next()?;
        let one =
            |_| Some(Self { key: u32::try_from(numbers.next()?).ok()?, value: numbers.next()? });
        (0..count).map(one).collect()
    }
}

/// The full state of a register.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// Stamp of the last applied operation.
    pub stamp: Stamp,
    /// Value and version of each key.
    pub entries: BTreeMap<u32, (u64, u64)>,
}

impl State {
    /// Applies an operation. Its stamp becomes the version of the keys that it writes.
    pub(crate) fn apply(&mut self, stamp: Stamp, effects: &[Effect]) {
        self.stamp = stamp;
        for effect in effects {
            if effect.value == 0 {
                self.entries.remove(&effect.key);
            } else {
                self.entries.insert(effect.key, (effect.value, stamp.0));
            }
        }
    }

    /// Appends the encoded state to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put(out, &[self.stamp.0, self.entries.len() as u64]);
        for (&key, &(value, version)) in &self.entries {
            put(out, &[u64::from(key), value, version]);
        }
    }

    pub(crate) fn decode(numbers: &mut Numbers<'_>) -> Option<Self> {
        let stamp = Stamp(numbers.next()?);
        let count = numbers.next()?;
        let one = |_| {
            let key = u32::try_from(numbers.next()?).ok()?;
            Some((key, (numbers.next()?, numbers.next()?)))
        };
        let entries = (0..count).map(one).collect::<Option<_>>()?;
        Some(Self { stamp, entries })
    }
}

/// One record of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogRecord {
    /// A promise to reject leaders of terms before this one.
    Term(u32),
    /// One applied operation.
    Apply(Stamp, Vec<Effect>),
    /// A snapshot of the full state.
    Snapshot(State),
}

/// Size of a record's header in 8-byte numbers: the body length and the checksum.
const HEADER_WORDS: usize = 2;

impl LogRecord {
    /// Appends the encoded record to `out`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let mut body = Vec::new();
        match self {
            Self::Term(term) => put(&mut body, &[0, u64::from(*term)]),
            Self::Apply(stamp, effects) => {
                put(&mut body, &[1, stamp.0]);
                Effect::encode(effects, &mut body);
            }
            Self::Snapshot(state) => {
                put(&mut body, &[2]);
                state.encode(&mut body);
            }
        }
        put(out, &[body.len() as u64, checksum(&body)]);
        out.extend_from_slice(&body);
    }

    /// Replays a log up to its end or torn tail. Returns the promised term and the state.
    #[must_use]
    pub(crate) fn replay(mut log: &[u8]) -> (u32, State) {
        let (mut term, mut state) = (0, State::default());
        while let Some(record) = Self::next(&mut log) {
            match record {
                Self::Term(promised) => term = promised,
                Self::Apply(stamp, effects) => state.apply(stamp, &effects),
                Self::Snapshot(snapshot) => state = snapshot,
            }
        }
        (term, state)
    }

    fn next(log: &mut &[u8]) -> Option<Self> {
        let mut head = Numbers(log);
        let (body_len, expected) = (usize::try_from(head.next()?).ok()?, head.next()?);
        let end = body_len.checked_add(HEADER_WORDS * 8)?;
        let body = log.get(HEADER_WORDS * 8..end)?;
        if checksum(body) != expected {
            return None;
        }
        *log = &log[end..];
        let mut numbers = Numbers(body);
        Some(match numbers.next()? {
            0 => Self::Term(u32::try_from(numbers.next()?).ok()?),
            1 => Self::Apply(Stamp(numbers.next()?), Effect::decode(&mut numbers)?),
            2 => Self::Snapshot(State::decode(&mut numbers)?),
            _ => return None,
        })
    }
}

fn checksum(bytes: &[u8]) -> u64 {
    let mut digest = Digest::new();
    digest.add_bytes(bytes);
    digest.0
}
