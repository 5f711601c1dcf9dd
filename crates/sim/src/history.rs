//! The history of a run: every client operation and its outcome, as input for the checker.
//!
//! An operation with [`Outcome::Unknown`] got no definite reply. It may take effect at any time
//! after its invocation, or never, so it is not treated as failed. Values are unique within a run,
//! so a value identifies the write that produced it. Counters start at 1.

use std::collections::{BTreeMap, BTreeSet};

use ringhold_types::time::Duration;

use crate::check::relaxed::Tenures;
use crate::clock::ClockSkew;
use crate::machine::HostId;
use crate::time::Moment;
use crate::workload::GROUP_LEN;

/// Identifies one call of a client. Each client numbers its calls from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub u32);

/// The number of a key in the workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(pub u32);

/// Which keys of the workload share a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Layout {
    /// Each key group has its own slot.
    #[default]
    Sharded,
    /// All keys are in one slot.
    Single,
}

/// A value that is unique per write, or the value of a counter. Zero means that the key is absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Value(pub u64);

impl Value {
    /// Stands for a missing key.
    pub(crate) const ABSENT: Self = Self(0);
    /// Number of value length classes.
    pub(crate) const CLASSES: u64 = 4;
    const CLASS_SHIFT: u32 = 28;

    /// Builds a unique value. `client` must be unique in the run, and `write_count` among that
    /// client's writes.
    #[must_use]
    pub(crate) fn unique(client: u32, write_count: u32, class: u64) -> Self {
        Self(
            u64::from(client) << 32
                | (class % Self::CLASSES) << Self::CLASS_SHIFT
                | u64::from(write_count),
        )
    }

    /// Returns the number of padding bytes after the value's number. Most values have none; the
    /// others exceed a page or the size of one read.
    #[must_use]
    pub(crate) fn padding_len(self) -> usize {
        [0, 5_000, 13_000, 70_000][(self.0 >> Self::CLASS_SHIFT & (Self::CLASSES - 1)) as usize]
    }
}

/// An operation issued by a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reads a key.
    Get(Key),
    /// Writes a key.
    Set(Key, Value),
    /// Writes a key with a TTL.
    SetFor(Key, Value, Duration),
    /// Deletes a key.
    Delete(Key),
    /// Writes a key if it still has the value, and therefore the version, that the client last saw.
    Cas {
        key: Key,
        /// The value that the key must hold. On the wire, its version stands in for it.
        expected: Value,
        /// The value to write.
        value: Value,
    },
    /// Increments a counter. An absent counter becomes 1.
    Incr(Key),
    /// Writes several keys at once, usually of one slot.
    SetMany(Vec<(Key, Value)>),
    /// Reads several keys of one slot at once.
    GetMany(Vec<Key>),
}

impl Operation {
    /// Returns whether the operation can modify data.
    #[must_use]
    pub fn is_write(&self) -> bool {
        !matches!(self, Self::Get(_) | Self::GetMany(_))
    }

    /// Returns whether the operation touches several key groups.
    pub(crate) fn spans_groups(&self) -> bool {
        let group = |key: Key| key.0 / GROUP_LEN;
        self.keys().map(group).min() != self.keys().map(group).max()
    }

    /// Returns the keys that the operation touches.
    pub fn keys(&self) -> impl Iterator<Item = Key> {
        let (keys, pairs): (&[Key], &[(Key, Value)]) = match self {
            Self::Get(key)
            | Self::Set(key, _)
            | Self::SetFor(key, ..)
            | Self::Delete(key)
            | Self::Cas { key, .. }
            | Self::Incr(key) => (core::slice::from_ref(key), &[]),
            Self::SetMany(pairs) => (&[], pairs),
            Self::GetMany(keys) => (keys, &[]),
        };
        keys.iter().copied().chain(pairs.iter().map(|pair| pair.0))
    }
}

/// The contents of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The value read by `Get`, or the new counter value after `Incr`. Ignored for other
    /// operations.
    pub value: Value,
    /// Whether a `Cas` wrote its value, or a `Delete` found the key. Ignored for other operations.
    pub is_applied: bool,
    /// Version of the entry that was read or written, or 0 if the reply had none.
    pub version: u64,
    /// Generation of the slot. It increases when the slot is reset to empty.
    pub generation: u64,
}

/// The outcome of an operation as seen by the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation was executed, with this reply.
    Done(Reply),
    /// The operation was certainly not executed.
    NotApplied,
    /// The operation may or may not have been executed.
    Unknown,
}

/// One operation in the history.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// Host of the client that issued the operation.
    pub client: HostId,
    pub operation: Operation,
    /// Time of the invocation.
    pub invoked: Moment,
    /// Time at which the outcome became known, or [`Moment::NEVER`] while it is unknown.
    pub returned: Moment,
    /// The outcome, which is [`Outcome::Unknown`] until the client reports one.
    pub outcome: Outcome,
    /// Values returned by a completed `GetMany`, in the order of its keys.
    pub values: Vec<Value>,
    /// Whether the written values stay even while their keys are evictable.
    pub is_protected: bool,
}

/// A near-cache hit: a client reused a value from an earlier read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CacheHit {
    pub key: Key,
    pub value: Value,
    /// Time of the hit.
    pub at: Moment,
    /// Staleness bound on the client's clock: the value must have been the newest at some point
    /// within this time before the hit.
    pub within: Duration,
}

/// All operations of a run, in invocation order.
#[derive(Clone, Debug, Default)]
pub struct History {
    records: Vec<Record>,
    open: BTreeMap<(HostId, CallId), usize>,
    /// For each evictable key, the time from which it may be evicted.
    evictable: BTreeMap<Key, Moment>,
    /// Keys that have no guarantees and are not checked.
    pub unchecked_keys: BTreeSet<Key>,
    /// Start time of each generation of a key, for resets that replies do not report.
    resets: BTreeMap<(Key, u64), Moment>,
    /// The last hit on each cached value, indexed by the read that fetched it.
    cache_hits: BTreeMap<(HostId, CallId), CacheHit>,
    /// The layout under which the keys were written.
    pub layout: Layout,
    /// Skew between the node clocks.
    pub clocks: ClockSkew,
    /// The primaries that served the keys of a relaxed namespace, and when.
    pub tenures: Tenures,
}

impl History {
    /// Records the invocation of an operation.
    ///
    /// # Panics
    ///
    /// Panics if the client already has an open call with this ID.
    pub(crate) fn invoked(
        &mut self,
        client: HostId,
        call: CallId,
        operation: Operation,
        at: Moment,
    ) {
        let before = self.open.insert((client, call), self.records.len());
        assert!(before.is_none(), "the call ID is already in use");
        let outcome = Outcome::Unknown;
        self.records.push(Record {
            client,
            operation,
            invoked: at,
            returned: Moment::NEVER,
            outcome,
            values: Vec::new(),
            is_protected: false,
        });
    }

    /// Records that the values of an open call may not be evicted.
    pub(crate) fn protect(&mut self, client: HostId, call: CallId) {
        self.records[self.open[&(client, call)]].is_protected = true;
    }

    /// Records the values read by a `GetMany` that has not returned yet.
    ///
    /// # Panics
    ///
    /// Panics if the call is not open.
    pub(crate) fn record_values(&mut self, client: HostId, call: CallId, values: Vec<Value>) {
        self.records[self.open[&(client, call)]].values = values;
    }

    /// Records the outcome of a call. With [`Outcome::Unknown`], the operation gets no return time.
    ///
    /// # Panics
    ///
    /// Panics if the call was never invoked or has already returned.
    pub(crate) fn returned(&mut self, client: HostId, call: CallId, outcome: Outcome, at: Moment) {
        let idx = self.open.remove(&(client, call)).expect("an outcome belongs to an open call");
        let record = &mut self.records[idx];
        record.outcome = outcome;
        if outcome != Outcome::Unknown {
            record.returned = at;
        }
    }

    /// Records a near-cache hit on the value that `call` read.
    pub(crate) fn record_cache_hit(&mut self, client: HostId, call: CallId, hit: CacheHit) {
        self.cache_hits.insert((client, call), hit);
    }

    /// Returns the last hit on each cached value.
    pub(crate) fn cache_hits(&self) -> impl Iterator<Item = &CacheHit> {
        self.cache_hits.values()
    }

    /// Allows `key` to be evicted at any time from `from` on. Only a write brings an evicted key
    /// back. Later calls for the same key are ignored.
    pub(crate) fn may_evict(&mut self, key: Key, from: Moment) {
        self.evictable.entry(key).or_insert(from);
    }

    /// Records that a key's slot was reset and `generation` started empty.
    pub fn reset(&mut self, key: Key, generation: u64, at: Moment) {
        self.resets.entry((key, generation)).or_insert(at);
    }

    /// Returns the time of the first slot reset that can discard a write invoked at `at`, or
    /// [`Moment::NEVER`] if there is none.
    #[must_use]
    pub(crate) fn next_reset(&self, key: Key, at: Moment) -> Moment {
        self.resets(key).find(|&reset| reset >= at).unwrap_or(Moment::NEVER)
    }

    /// Returns the times at which a key's slot was reset, in order.
    pub(crate) fn resets(&self, key: Key) -> impl Iterator<Item = Moment> {
        self.resets.range((key, 0)..=(key, u64::MAX)).map(|reset| *reset.1)
    }

    /// Returns the time from which a key may be evicted, or [`Moment::NEVER`] if it may not.
    #[must_use]
    pub(crate) fn evictable_from(&self, key: Key) -> Moment {
        self.evictable.get(&key).copied().unwrap_or(Moment::NEVER)
    }

    /// Returns all operations in invocation order.
    #[must_use]
    pub(crate) fn records(&self) -> &[Record] {
        &self.records
    }

    pub(crate) fn records_mut(&mut self) -> &mut [Record] {
        &mut self.records
    }

    /// Returns the number of operations that are known to have been executed.
    #[must_use]
    pub(crate) fn done_count(&self) -> usize {
        self.records.iter().filter(|record| matches!(record.outcome, Outcome::Done(_))).count()
    }
}
