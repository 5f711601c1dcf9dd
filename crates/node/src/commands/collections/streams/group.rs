//! The state of one consumer group: its position, its consumers and their pending entries.
//!
//! Times are milliseconds on the slot's clock, so idle times survive a failover.
//!
//! Invariant: each pending entry has one record under the group and one under its consumer.

use std::ops::{Range, RangeInclusive};

use ringhold_request::args::stream_id::StreamId;
use ringhold_request::args::stream_read::check_name;
use ringhold_request::error::Failure;
use ringhold_store::collection::{Element, View};

use super::records::{
    CONSUMERS, GROUPS, OWNED, PENDING, SCOPE_MIN, {self},
};
use super::stream::Stream;
use crate::commands::CommandResult;
use crate::commands::collections::Task;

/// A consumer that gets nothing is recorded as seen only this often, so that most empty polls
/// replicate nothing.
const SEEN_STEP_MS: u64 = 100;
/// The encoding of a missing number.
const UNKNOWN: u64 = u64::MAX;

/// A consumer group. Its methods read the state before the current command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Group<'a> {
    view: View<'a>,
    scope: u64,
    pub(super) name: &'a [u8],
    /// The last delivered ID.
    pub(super) last_id: StreamId,
    /// The number of entries that were ever added up to `last_id`, if known.
    pub(super) read_count: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Consumer<'a> {
    pub(super) name: &'a [u8],
    /// The time of the last attempt to read or claim.
    pub(super) seen_ms: u64,
    /// The time of the last successful one.
    pub(super) active_ms: Option<u64>,
}

/// An entry that was delivered and has not been acknowledged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pending<'a> {
    pub(super) id: StreamId,
    pub(super) consumer: &'a [u8],
    pub(super) delivered_ms: u64,
    pub(super) delivery_count: u64,
}

impl<'a> Pending<'a> {
    fn decode(id: StreamId, value: &'a [u8]) -> Self {
        let [delivered_ms, delivery_count] = records::numbers(value);
        let consumer = value.get(size_of::<[u64; 2]>()..).unwrap_or_default();
        Self { id, consumer, delivered_ms, delivery_count }
    }

    fn encode(&self) -> Vec<u8> {
        [&self.delivered_ms.to_be_bytes(), &self.delivery_count.to_be_bytes(), self.consumer]
            .concat()
    }

    pub(super) fn idle_ms(&self, task: &Task<'_>) -> u64 {
        task.clock.as_millis().saturating_sub(self.delivered_ms)
    }
}

fn known(number: u64) -> Option<u64> {
    (number != UNKNOWN).then_some(number)
}

fn group_record(name: &[u8]) -> Vec<u8> {
    [&GROUPS, name].concat()
}

impl<'a> Group<'a> {
    /// Returns a group with an unused scope. The caller saves both it and the stream.
    pub(super) fn add(stream: &mut Stream<'a>, name: &'a [u8]) -> Result<Self, Failure> {
        check_name(name)?;
        let scope = SCOPE_MIN.saturating_add(stream.groups_added);
        stream.groups_added = stream.groups_added.saturating_add(1);
        Ok(Self { view: stream.view, scope, name, last_id: StreamId::ZERO, read_count: None })
    }

    pub(super) fn find(view: View<'a>, name: &'a [u8]) -> Option<Self> {
        check_name(name).ok()?;
        records::get(view, &group_record(name)).map(|value| Self::decode(view, name, value))
    }

    /// Returns the number of groups, and the groups by name.
    pub(super) fn all(view: View<'a>) -> (usize, impl Iterator<Item = Self>) {
        let ranks = records::ranks(view, &GROUPS[..]..&SCOPE_MIN.to_be_bytes());
        let decode = move |it: Element<'a>| Self::decode(view, &it.name[GROUPS.len()..], it.value);
        (ranks.len(), view.records(ranks).map(decode))
    }

    fn decode(view: View<'a>, name: &'a [u8], value: &[u8]) -> Self {
        let [scope, ms, seq, read_count] = records::numbers(value);
        Self { view, scope, name, last_id: StreamId { ms, seq }, read_count: known(read_count) }
    }

    pub(super) fn save(&self, task: &mut Task<'_>) -> CommandResult {
        let (name, StreamId { ms, seq }) = (group_record(self.name), self.last_id);
        let value = [self.scope, ms, seq, self.read_count.unwrap_or(UNKNOWN)].map(u64::to_be_bytes);
        records::write(&name, records::get(self.view, &name), value.as_flattened(), task)
    }

    pub(super) fn destroy(&self, task: &mut Task<'_>) -> CommandResult {
        task.remove(&group_record(self.name))?;
        task.remove_span(&self.record(0, &[])[..]..&self.record(u8::MAX, &[]))
    }

    /// Moves the group past the next entry, `id`. `first_id` is that of `stream`.
    pub(super) fn advance(&mut self, id: StreamId, stream: &Stream<'_>, first_id: StreamId) {
        let before = self.exact_read_count(stream).filter(|_| self.last_id >= first_id);
        let counted = before.map(|count| count + 1);
        self.read_count = counted.or_else(|| stream.added_up_to(id, first_id));
        self.last_id = id;
    }

    /// Returns the number of entries that are yet to be delivered, if the counters determine it.
    /// As in Valkey, it includes trimmed ones until the next delivery.
    pub(super) fn lag(&self, stream: &Stream<'_>) -> Option<i64> {
        let first_id = stream.first_id();
        let counted = self.exact_read_count(stream).filter(|_| stream.added_count > 0);
        let read_count = counted.or_else(|| stream.added_up_to(self.last_id, first_id))?;
        Some(stream.added_count.wrapping_sub(read_count).cast_signed())
    }

    /// Returns the read count, unless undelivered entries may have been deleted.
    fn exact_read_count(&self, stream: &Stream<'_>) -> Option<u64> {
        self.read_count.filter(|_| !stream.has_gap_from(self.last_id))
    }

    /// Returns the number of consumers, and the consumers by name.
    pub(super) fn consumers(&self) -> (usize, impl Iterator<Item = Consumer<'a>> + use<'a>) {
        let prefix = self.record(CONSUMERS, &[]);
        let ranks = records::ranks(self.view, &prefix[..]..&self.record(CONSUMERS + 1, &[]));
        let decode = move |it: Element<'a>| {
            let [seen_ms, active_ms] = records::numbers(it.value);
            let name = it.name.get(prefix.len()..).unwrap_or_default();
            Consumer { name, seen_ms, active_ms: known(active_ms) }
        };
        (ranks.len(), self.view.records(ranks).map(decode))
    }

    pub(super) fn has_consumer(&self, name: &[u8]) -> bool {
        records::get(self.view, &self.record(CONSUMERS, name)).is_some()
    }

    /// Records an attempt to read or claim that got `entry_count` entries. Adds a missing consumer,
    /// whose name must have been [checked](check_name).
    pub(super) fn note_attempt(
        &self,
        consumer: &[u8],
        entry_count: usize,
        task: &mut Task<'_>,
    ) -> CommandResult {
        let (name, now_ms) = (self.record(CONSUMERS, consumer), task.clock.as_millis());
        let old = records::get(self.view, &name);
        let active_ms = match old.map(records::numbers) {
            _ if entry_count > 0 => now_ms,
            Some([seen_ms, _]) if now_ms.abs_diff(seen_ms) < SEEN_STEP_MS => return Ok(()),
            Some([_, active_ms]) => active_ms,
            None => UNKNOWN,
        };
        records::write(&name, old, [now_ms, active_ms].map(u64::to_be_bytes).as_flattened(), task)
    }

    /// Adds a consumer with the given times.
    pub(super) fn add_consumer(&self, new: Consumer<'_>, task: &mut Task<'_>) -> CommandResult {
        check_name(new.name)?;
        let times = [new.seen_ms, new.active_ms.unwrap_or(UNKNOWN)].map(u64::to_be_bytes);
        records::write(&self.record(CONSUMERS, new.name), None, times.as_flattened(), task)
    }

    /// Removes a consumer and its pending entries.
    pub(super) fn remove_consumer(&self, name: &[u8], task: &mut Task<'_>) -> CommandResult {
        let [start, end] = self.pending_span(Some(name), &StreamId::ALL);
        for owned in self.view.records(records::ranks(self.view, &start[..]..&end)) {
            task.remove(&self.pending_record(None, StreamId::at_end_of(owned.name)))?;
        }
        task.remove_span(&start[..]..&end)?;
        task.remove(&self.record(CONSUMERS, name))
    }

    pub(super) fn pending(&self, id: StreamId) -> Option<Pending<'a>> {
        records::get(self.view, &self.pending_record(None, id)).map(|it| Pending::decode(id, it))
    }

    /// Counts the pending entries of one consumer, or of all. O(log n).
    pub(super) fn pending_count(&self, consumer: Option<&[u8]>) -> usize {
        self.pending_ranks(consumer, &StreamId::ALL).len()
    }

    /// Iterates over the pending entries of one consumer, or of all. The former takes lookups.
    pub(super) fn pending_in(
        self,
        consumer: Option<&[u8]>,
        ids: &RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = Pending<'a>> + use<'a> {
        let is_indirect = consumer.is_some();
        self.view.records(self.pending_ranks(consumer, ids)).filter_map(move |record| {
            let id = StreamId::at_end_of(record.name);
            if is_indirect { self.pending(id) } else { Some(Pending::decode(id, record.value)) }
        })
    }

    /// Records a delivery of an entry whose state was `old`.
    pub(super) fn assign(
        &self,
        old: Option<Pending<'_>>,
        new: Pending<'_>,
        task: &mut Task<'_>,
    ) -> CommandResult {
        let owner = old.map(|it| it.consumer);
        if owner != Some(new.consumer) {
            if owner.is_some() {
                task.remove(&self.pending_record(owner, new.id))?;
            }
            task.put(Element::named(&self.pending_record(Some(new.consumer), new.id)))?;
        }
        let old = old.as_ref().map(Pending::encode);
        records::write(&self.pending_record(None, new.id), old.as_deref(), &new.encode(), task)
    }

    pub(super) fn acknowledge(&self, pending: Pending<'_>, task: &mut Task<'_>) -> CommandResult {
        task.remove(&self.pending_record(None, pending.id))?;
        task.remove(&self.pending_record(Some(pending.consumer), pending.id))
    }

    fn record(&self, section: u8, rest: &[u8]) -> Vec<u8> {
        [&self.scope.to_be_bytes()[..], &[section], rest].concat()
    }

    fn pending_record(&self, consumer: Option<&[u8]>, id: StreamId) -> Vec<u8> {
        let Some(name) = consumer else { return self.record(PENDING, &id.to_bytes()) };
        // No consumer has a name whose length saturates.
        let len = u16::try_from(name.len()).unwrap_or(u16::MAX).to_be_bytes();
        [&self.scope.to_be_bytes()[..], &[OWNED], &len, name, &id.to_bytes()].concat()
    }

    /// Returns the half-open range of record names for `ids`.
    fn pending_span(
        &self,
        consumer: Option<&[u8]>,
        ids: &RangeInclusive<StreamId>,
    ) -> [Vec<u8>; 2] {
        let mut span = [ids.start(), ids.end()].map(|id| self.pending_record(consumer, *id));
        span[1].push(0);
        span
    }

    fn pending_ranks(
        &self,
        consumer: Option<&[u8]>,
        ids: &RangeInclusive<StreamId>,
    ) -> Range<usize> {
        let [start, end] = self.pending_span(consumer, ids);
        records::ranks(self.view, &start[..]..&end)
    }
}
