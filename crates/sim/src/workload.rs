//! The client workload: a stream of operations derived from a seed.
//!
//! Values are unique, because each combines the client's number with a count. Keys whose number is
//! 3 modulo 4 are counters (`Get`, `Incr`, `Delete`), and the others hold written values. Keys form
//! groups of [`GROUP_LEN`] that share a slot. A `SetMany` writes keys of one group or of several,
//! and a `GetMany` reads all non-counter keys of one group.

use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use crate::history::{Key, Operation, Reply, Value};

/// Number of keys in a group.
pub(crate) const GROUP_LEN: u32 = 8;

/// Number of consecutive groups that a column spans.
const COLUMN_LEN: u32 = 4;

/// The hot key.
const HOT: Key = Key(0);

/// The relative frequencies of operations.
#[derive(Clone, Copy, Debug)]
pub struct Weights {
    /// Weight of `Get`.
    pub get: u32,
    /// Weight of `GetMany`.
    pub get_many: u32,
    /// Weight of `Set`, which becomes `Incr` for a counter.
    pub set: u32,
    /// Weight of `Set` with a TTL.
    pub set_for: u32,
    /// Weight of `Delete`.
    pub delete: u32,
    /// Weight of `Cas`, which becomes `Get` if the key's version is unknown.
    pub cas: u32,
    /// Weight of `SetMany`.
    pub set_many: u32,
    /// Percentage of `SetMany` operations that span groups.
    pub cross_group_percent: u64,
    /// Whether a `Cas` can compare the key's value when its version is unknown.
    pub has_watches: bool,
    /// Whether a `Cas` can use a fill lease when the key is absent.
    pub has_leases: bool,
    /// Percentage of all operations that are a `Get` of the hot key.
    pub hot_percent: u64,
}

/// Generates the operations of one client.
#[derive(Debug)]
pub struct Workload {
    prng: Prng,
    client: u32,
    weights: Weights,
    keys: u32,
    write_count: u32,
    long_per_mille: u64,
    /// The value and version that this client last saw, per key.
    seen: Vec<(Value, u64)>,
}

impl Workload {
    /// Creates the generator for client number `client`, which must be unique in the run, over keys
    /// `0..keys`.
    ///
    /// # Panics
    ///
    /// Panics if `keys` is 0 or all weights are 0.
    #[must_use]
    pub fn new(seed: u64, client: u32, keys: u32, weights: Weights) -> Self {
        assert!(keys > 0, "a workload needs at least one key");
        assert!(weights.sum() > 0, "a workload needs a nonzero weight");
        let seen = vec![(Value::ABSENT, 0); keys as usize];
        Self {
            prng: Prng::new(seed),
            client,
            weights,
            keys,
            write_count: 0,
            long_per_mille: 0,
            seen,
        }
    }

    /// Sets the share of long values in future writes, per mille.
    pub(crate) fn set_long(&mut self, per_mille: u64) {
        self.long_per_mille = per_mille;
    }

    /// Returns the next operation and, for a `Cas`, the expected version (otherwise 0).
    pub(crate) fn next_operation(&mut self) -> (Operation, u64) {
        let hot_percent = self.weights.hot_percent;
        if hot_percent > 0 && self.prng.chance(hot_percent, 100) {
            return (Operation::Get(HOT), 0);
        }
        let key = self.random_key();
        let is_counter = key.0 % 4 == 3;
        let mut at = u32::try_from(self.prng.below(u64::from(self.weights.sum()))).unwrap_or(0);
        let weights = self.weights;
        let mut is_drawn = |weight: u32| {
            let is_here = at < weight;
            at = at.wrapping_sub(weight);
            is_here
        };
        if is_drawn(weights.get) {
            return (Operation::Get(key), 0);
        }
        if is_drawn(weights.get_many) {
            let first = key.0 / GROUP_LEN * GROUP_LEN;
            let group = first..self.keys.min(first + GROUP_LEN);
            return (Operation::GetMany(group.filter(|key| key % 4 != 3).map(Key).collect()), 0);
        }
        if is_drawn(weights.delete) {
            return (Operation::Delete(key), 0);
        }
        if is_counter {
            return (Operation::Incr(key), 0);
        }
        if is_drawn(weights.set_for) {
            let ttl = Duration::from_millis(100 + self.prng.below(3000));
            return (Operation::SetFor(key, self.new_value(), ttl), 0);
        }
        if is_drawn(weights.cas) {
            let (expected, version) = self.seen[key.0 as usize];
            let is_known = if expected == Value::ABSENT {
                weights.has_leases
            } else {
                version > 0 || weights.has_watches
            };
            if !is_known {
                return (Operation::Get(key), 0);
            }
            return (Operation::Cas { key, expected, value: self.new_value() }, version);
        }
        if is_drawn(weights.set_many) {
            return (self.set_many(key), 0);
        }
        (Operation::Set(key, self.new_value()), 0)
    }

    /// Turns half of the multi-key operations into operations on a *column*: the keys at one offset
    /// in consecutive groups. Reads and writes across groups then overlap in several keys, which
    /// random keys would rarely do.
    pub(crate) fn spread(&mut self, operation: Operation) -> Operation {
        let is_multi_key = matches!(operation, Operation::GetMany(_) | Operation::SetMany(_));
        if !is_multi_key || self.prng.chance(1, 2) {
            return operation;
        }
        // An even key is not a counter.
        let (key, span) = (self.random_key().0 & !1, COLUMN_LEN * GROUP_LEN);
        let first = key / span * span + key % GROUP_LEN;
        let column = (first..self.keys.min(first + span)).step_by(GROUP_LEN as usize).map(Key);
        if operation.is_write() {
            Operation::SetMany(column.map(|key| (key, self.new_value())).collect())
        } else {
            Operation::GetMany(column.collect())
        }
    }

    /// Records the value and version from a reply, for use in a later `Cas`.
    pub(crate) fn record_reply(&mut self, operation: &Operation, reply: &Reply) {
        let (key, value) = match operation {
            Operation::Get(key) => (key, reply.value),
            Operation::Set(key, value) | Operation::SetFor(key, value, _) => (key, *value),
            Operation::Cas { key, value, .. } if reply.is_applied => (key, *value),
            Operation::Cas { .. } | Operation::Delete(_) => return,
            Operation::Incr(_) | Operation::SetMany(_) | Operation::GetMany(_) => return,
        };
        let version = if value == Value::ABSENT { 0 } else { reply.version };
        self.seen[key.0 as usize] = (value, version);
    }

    fn random_key(&mut self) -> Key {
        // Half of the operations go to a tenth of the keys.
        let range = if self.prng.chance(1, 2) { self.keys.div_ceil(10) } else { self.keys };
        Key(u32::try_from(self.prng.below(u64::from(range))).unwrap_or(0))
    }

    fn new_value(&mut self) -> Value {
        self.write_count += 1;
        let long_per_mille = self.long_per_mille;
        let is_long = long_per_mille > 0 && self.prng.chance(long_per_mille, 1000);
        let class = if is_long { 1 + self.prng.below(Value::CLASSES - 1) } else { 0 };
        Value::unique(self.client + 1, self.write_count, class)
    }

    fn set_many(&mut self, key: Key) -> Operation {
        let first = key.0 / GROUP_LEN * GROUP_LEN;
        let mut group = first..self.keys.min(first + GROUP_LEN);
        let cross_group_percent = self.weights.cross_group_percent;
        let is_cross_group = cross_group_percent > 0 && self.prng.chance(cross_group_percent, 100);
        let mut odds = (1, 3);
        if is_cross_group {
            (group, odds) = (0..self.keys, (6, u64::from(self.keys)));
        }
        let mut pairs = Vec::new();
        for other in group.filter(|other| other % 4 != 3) {
            if other == key.0 || self.prng.chance(odds.0, odds.1) {
                pairs.push((Key(other), self.new_value()));
            }
        }
        Operation::SetMany(pairs)
    }
}

impl Weights {
    /// Returns these weights with all writes disabled.
    #[must_use]
    pub(crate) fn reads_only(self) -> Self {
        Self { set: 0, set_for: 0, delete: 0, cas: 0, set_many: 0, ..self }
    }

    fn sum(&self) -> u32 {
        self.get + self.get_many + self.set + self.set_for + self.delete + self.cas + self.set_many
    }
}
