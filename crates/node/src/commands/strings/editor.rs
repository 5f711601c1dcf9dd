//! The interface through which bitmap and `HyperLogLog` commands read and edit strings.

use std::collections::BTreeMap;
use std::ops::Range;

use ringhold_request::error::Failure;
use ringhold_shard::access::{OtherShards, with_eviction};
use ringhold_shard::{Key, ShardState};
use ringhold_store::entry::RawValue;
use ringhold_store::entry::{Decision, Lookup, Value, ValueRef};
use ringhold_store::large::Patch;
use ringhold_types::entry::Deadlines;
use ringhold_types::time::Now;

use super::ranges::{TOO_LONG, failure_of};
use crate::commands::entry::{Usage, ValueType};
use crate::commands::ops::ValueFormat;
use crate::commands::options::Expiry;
use crate::commands::{Call, CommandResult, Limits};
use crate::state::NodeState;

/// The change that a command makes to a string.
#[derive(Debug)]
pub(crate) enum Write {
    Nothing,
    /// Extends the string with zeros to at least `len` bytes, and sets the bytes at some offsets.
    Bytes {
        len: usize,
        changed: BTreeMap<usize, u8>,
    },
    /// Replaces the value and keeps the TTL.
    Update(Vec<u8>),
    /// Replaces the entry, whatever its type. An empty value deletes it.
    Replace(Vec<u8>),
}

/// Chooses a write from the stored string. It runs a second time if the key is evicted to free
/// memory for the write.
type Decide<'d> = &'d mut dyn FnMut(Option<ValueRef<'_>>) -> Result<Write, Failure>;
/// Reads the stored string, and returns its work in bytes.
type Read<'r> = &'r mut dyn FnMut(ValueRef<'_>) -> usize;

impl Call<'_, '_> {
    /// Calls `read` unless the key in argument 1 is missing.
    pub(crate) fn read_string(&mut self, read: Read<'_>) -> CommandResult {
        let usage = if self.state.is_no_touch { Usage::Peek } else { Usage::Touch };
        let work = self.read(self.target(1, ValueType::String), usage, |it, _, _| {
            it.value().map(|it| read(it.get()))
        })?;
        self.access.record_copy(work.transpose()?.unwrap_or(0));
        Ok(())
    }

    /// Edits the entry whose key is argument `idx`.
    pub(crate) fn edit_string(
        &mut self,
        idx: usize,
        value_type: ValueType,
        decide: Decide<'_>,
    ) -> CommandResult {
        let (key, node, now, limits) = (self.key(idx), self.node, self.now, self.limits());
        let work = self.access.write(key.at.slot, |shard, shards| {
            Editor { shard, shards, node, key, now, limits }.edit(value_type, decide)
        })?;
        self.access.record_copy(work);
        Ok(())
    }
}

/// Writes the string of one key in a locked shard.
struct Editor<'e> {
    shard: &'e mut ShardState,
    shards: &'e dyn OtherShards,
    node: &'e NodeState,
    key: Key<'e>,
    now: Now,
    limits: Limits,
}

impl Editor<'_> {
    /// Runs `decide` and applies its write. Returns the work in bytes.
    fn edit(&mut self, value_type: ValueType, decide: Decide<'_>) -> Result<usize, Failure> {
        let (key, now) = (self.key, self.now);
        let old = match self.shard.lookup(key, now) {
            Lookup::Hit(entry) if value_type.accepts(&entry) => Some(entry),
            Lookup::Hit(_) => return Err(Failure::WRONG_TYPE),
            Lookup::Miss | Lookup::Expired => None,
        };
        let value = old.map(|it| it.value()).transpose()?;
        let (len, changed) = match (decide(value.as_ref().map(RawValue::get))?, old) {
            (Write::Nothing, None) => {
                self.shard.remove_if_expired(key, now);
                return Ok(0);
            }
            (Write::Nothing, Some(_)) => return Ok(0),
            (Write::Update(value), Some(old)) => {
                let format = ValueFormat::of(&old);
                return self.put(&value, old.deadlines(), &format);
            }
            (Write::Update(value) | Write::Replace(value), _) => return self.create(&value),
            (Write::Bytes { len, changed }, _) => (len, changed),
        };
        let growth = len.saturating_sub(old.map_or(0, |it| it.value_len()));
        if growth == 0 && changed.is_empty() {
            return Ok(0);
        }
        if growth > 0 && len > self.limits.value_len_max {
            return Err(TOO_LONG);
        }
        let spans: Vec<_> =
            changed.iter().map(|(at, it)| (*at, std::slice::from_ref(it))).collect();
        let patch = Patch { growth, spans: &spans };
        let work = match value.as_ref().map(RawValue::get) {
            None => return self.create(&patch.applied_to(&[])),
            Some(ValueRef::Bytes(_)) if growth > 0 => len,
            Some(_) => growth + spans.len(),
        };
        self.admit(work)?;
        let patched = with_eviction(self.shards, self.shard, now, |it| it.patch(key, patch, now));
        // An evicted key is missing the second time, and is then created.
        if patched.map_err(|error| failure_of(error.into()))? {
            Ok(work)
        } else {
            self.edit(value_type, decide)
        }
    }

    fn create(&mut self, value: &[u8]) -> Result<usize, Failure> {
        let ttl = self.node.namespaces.default_ttl(self.key.namespace);
        let clock = self.shard.clock(self.key.at.slot, self.now);
        self.put(value, Expiry::Default.deadlines(None, clock, ttl), &ValueFormat::NONE)
    }

    fn put(
        &mut self,
        value: &[u8],
        deadlines: Deadlines,
        format: &ValueFormat,
    ) -> Result<usize, Failure> {
        self.admit(value.len())?;
        let decision = || match value {
            [] => Decision::Delete,
            _ => format.put(Value::Bytes(value), deadlines),
        };
        with_eviction(self.shards, self.shard, self.now, |it| {
            it.update(self.key, self.now, |_| decision())
        })?;
        Ok(value.len())
    }

    /// Fails if the request may not write `len` more bytes.
    fn admit(&self, len: usize) -> CommandResult {
        self.limits.admit_operation(self.shard.batch_len(self.key.at.slot) + len)
    }
}

/// Returns the contiguous bytes from `offset` on. They are empty only past the end.
pub(crate) fn chunk_at(value: ValueRef<'_>, offset: usize) -> &[u8] {
    match value {
        ValueRef::Bytes(bytes) => bytes.get(offset..).unwrap_or_default(),
        ValueRef::Large(large) => large.chunk_at(offset),
    }
}

/// Iterates over a range of a string in chunks, each with its offset.
pub(crate) fn chunks(
    value: ValueRef<'_>,
    mut range: Range<usize>,
) -> impl Iterator<Item = (usize, &[u8])> {
    std::iter::from_fn(move || {
        let (offset, chunk) = (range.start, chunk_at(value, range.start));
        let len = chunk.len().min(range.len());
        range.start += len;
        (len > 0).then(|| (offset, &chunk[..len]))
    })
}

/// A string that continues with zeros, and the changes that a command has made to it so far.
pub(crate) struct Draft<'a> {
    value: ValueRef<'a>,
    changed: BTreeMap<usize, u8>,
}

impl<'a> Draft<'a> {
    pub(crate) fn of(value: Option<ValueRef<'a>>) -> Self {
        Self { value: value.unwrap_or(ValueRef::Bytes(&[])), changed: BTreeMap::new() }
    }

    pub(crate) fn get(&self, offset: usize) -> u8 {
        *self.changed.get(&offset).or_else(|| chunk_at(self.value, offset).first()).unwrap_or(&0)
    }

    pub(crate) fn set(&mut self, offset: usize, byte: u8) {
        if byte != self.get(offset) {
            self.changed.insert(offset, byte);
        }
    }

    pub(crate) fn is_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Returns the write for a string of at least `len` bytes, which must cover all changes.
    pub(crate) fn finish(self, len: usize) -> Write {
        assert!(self.changed.range(len..).next().is_none(), "the length covers all changes");
        Write::Bytes { len, changed: self.changed }
    }
}
