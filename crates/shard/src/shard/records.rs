//! Completion records: the replies of executed requests, which make a request safe to send again
//! (docs/design/exactly-once.md).
//!
//! A record is part of its request's operation, so a replica has both or neither. It is kept until
//! the request's origin reports it as [`Settled`], or dies.
//!
//! Invariant: a shard drops a record only together with learning that its request is settled, and
//! from then on refuses that request.
//!
//! See C. Lee et al., "Implementing Linearizability at Large Scale and Low Latency", SOSP 2015.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError, RwLock};

use ringhold_cluster::codec::encoded_struct;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::colocation::epoch_after;
use ringhold_cluster::replication::message::Stamp;
use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_cluster::timing::META_LEASE;
use ringhold_request::forward_frame::Sequence;
use ringhold_request::settled::Settled;
use ringhold_store::shard::Shard;
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Instant, Now};
use smallvec::SmallVec;

use super::{OrderingMode, ShardState, effect};
use crate::messaging::push_order::Source;

/// Stands for a reply that is too long to be recorded. No reply of any protocol is this byte.
pub const UNRECORDED: &[u8] = &[0];

/// New requests wait while records take more than the node's memory divided by this.
const MEMORY_DIVISOR: u64 = 16;
/// Maximum length of a record's reply on a node with much memory.
const LEN_MAX: usize = 64 << 20;
/// Bytes by which a shard's records may grow before it updates their charge.
const UNCHARGED_LEN_MAX: u64 = 4096;
/// Number of the newest records that a search visits one by one.
const RECENT_COUNT: usize = 32;

/// The worker that sends a request until it has a reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    pub member: Member,
    pub worker: u16,
}
encoded_struct!(Origin { member, worker });

/// Identifies a request in the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestId {
    pub origin: Origin,
    pub number: u64,
}

/// The primary's decision about a request with an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// The request may execute.
    New,
    /// It has been executed, with this reply.
    Executed(&'a [u8]),
    /// It must not execute. Its origin sends it again if it still waits.
    Refused,
}

/// The latest report of each origin, which all shards of a node share.
#[derive(Debug, Default)]
pub struct Settlements {
    by_origin: RwLock<BTreeMap<Origin, Arc<Settled>>>,
    /// Bytes of the records in all shards.
    records_len: AtomicU64,
    /// The same for the [records of clients](super::client_records).
    client_records: Arc<super::client_records::Usage>,
    /// The same for the [intents and decisions](super::intents).
    intents: Arc<super::intents::NodeUsage>,
    view_count: AtomicU64,
}

impl Settlements {
    /// Stores a report, unless a later one has overtaken it. Forgets the origins that `map` shows
    /// as dead.
    pub fn report(&self, origin: Origin, settled: Settled, map: &Map) {
        let mut by_origin = self.by_origin.write().unwrap_or_else(PoisonError::into_inner);
        if !by_origin.contains_key(&origin) {
            by_origin.retain(|it, _| !is_dead(map, it.member));
        }
        let latest = by_origin.entry(origin).or_default();
        if settled.is_newer_than(latest) {
            *latest = Arc::new(settled);
        }
    }

    /// Returns the memory that the node's records take, in bytes.
    #[must_use]
    pub fn records_len(&self) -> u64 {
        self.records_len.load(Relaxed)
    }

    /// Returns the memory that the replies to clients' request ids take, in bytes.
    #[must_use]
    pub fn client_records_len(&self) -> u64 {
        self.client_records.len()
    }

    /// Returns the memory that unfinished transactions across slots take, in bytes.
    #[inline]
    #[must_use]
    pub fn intents_len(&self) -> u64 {
        self.intents.len.load(Relaxed)
    }

    /// Returns a number that grows before any shard applies a view. A commit reaches its worker
    /// through locks, so the worker then sees every earlier change of it.
    #[inline]
    #[must_use]
    pub fn view_count(&self) -> u64 {
        self.view_count.load(Relaxed)
    }

    fn of(&self, origin: Origin) -> Option<Arc<Settled>> {
        self.by_origin.read().unwrap_or_else(PoisonError::into_inner).get(&origin).cloned()
    }
}

/// Returns whether `member` has died. A member that is newer than `map` has not.
fn is_dead(map: &Map, member: Member) -> bool {
    map.node(member.node).is_some_and(|record| {
        let latest = record.member(member.node);
        latest.incarnation > member.incarnation || latest == member && !record.is_alive
    })
}

#[derive(Debug)]
struct Record {
    number: u64,
    slot: Slot,
    reply: SmallVec<u8, 16>,
}

impl Record {
    fn len(&self) -> u64 {
        (size_of::<Self>() + if self.reply.spilled() { self.reply.len() } else { 0 }) as u64
    }
}

/// One origin's records in a shard.
#[derive(Debug, Default)]
struct OriginLog {
    origin: Origin,
    settled: Arc<Settled>,
    /// In ascending order of their numbers.
    records: VecDeque<Record>,
}

impl OriginLog {
    /// Returns the index of record `number`, or the index at which it belongs.
    #[inline]
    fn search(&self, number: u64) -> Result<usize, usize> {
        // Backups get their records a little later than primaries, so most searches end near the
        // back. A binary search would touch older records, which are no longer in the CPU's cache.
        for (idx, record) in self.records.iter().enumerate().rev().take(RECENT_COUNT) {
            if record.number <= number {
                return if record.number == number { Ok(idx) } else { Err(idx + 1) };
            }
        }
        self.records.binary_search_by_key(&number, |record| record.number)
    }

    /// Removes the records that `is_dropped` selects, and returns their bytes.
    fn remove(&mut self, is_dropped: impl Fn(&Record) -> bool) -> u64 {
        let (count, mut len) = (self.records.len(), 0);
        self.records.retain(|record| {
            let is_dropped = is_dropped(record);
            len += if is_dropped { record.len() } else { 0 };
            !is_dropped
        });
        // A steady load needs as much capacity again.
        self.records.shrink_to(2 * count);
        len
    }
}

/// The records of a shard.
#[derive(Debug, Default)]
pub(super) struct Records {
    /// In ascending order of their origins.
    logs: Vec<OriginLog>,
    /// Bytes of the records, and how many of them are charged to the store.
    len: u64,
    charged_len: u64,
    settlements: Arc<Settlements>,
}

impl Records {
    #[inline]
    fn log(&self, origin: Origin) -> Option<&OriginLog> {
        Some(&self.logs[self.logs.binary_search_by_key(&origin, |log| log.origin).ok()?])
    }

    #[inline]
    pub(super) fn insert(&mut self, slot: Slot, id: RequestId, reply: &[u8], store: &Shard) {
        let RequestId { origin, number } = id;
        let idx = self.logs.binary_search_by_key(&origin, |log| log.origin).unwrap_or_else(|idx| {
            self.logs.insert(idx, OriginLog { origin, ..OriginLog::default() });
            idx
        });
        let log = &mut self.logs[idx];
        // A transfer can bring a record twice.
        let Err(at) = log.search(number) else { return };
        let record = Record { number, slot, reply: SmallVec::from(reply) };
        self.len += record.len();
        if at == log.records.len() {
            log.records.push_back(record);
        } else {
            log.records.insert(at, record);
        }
        if self.len > self.charged_len + UNCHARGED_LEN_MAX {
            self.charge(store);
        }
    }

    pub(super) fn count_view(&self) {
        self.settlements.view_count.fetch_add(1, Relaxed);
    }

    fn charge(&mut self, store: &Shard) {
        let charged_len = std::mem::replace(&mut self.charged_len, self.len);
        if charged_len != self.len {
            self.settlements.records_len.fetch_add(self.len.wrapping_sub(charged_len), Relaxed);
            store.update_charge(
                store.transient_charge(charged_len),
                store.transient_charge(self.len),
            );
        }
    }

    pub(super) fn of_slot(&self, slot: Slot) -> impl Iterator<Item = (RequestId, &[u8])> {
        self.logs.iter().flat_map(move |OriginLog { origin, records, .. }| {
            let records = records.iter().filter(move |record| record.slot == slot);
            records.map(|it| (RequestId { origin: *origin, number: it.number }, &*it.reply))
        })
    }

    pub(super) fn clear(&mut self, slot: Slot) {
        self.len -= self.logs.iter_mut().map(|log| log.remove(|it| it.slot == slot)).sum::<u64>();
    }

    /// Drops the records of settled requests, and those of the origins that `map` shows as dead.
    pub(super) fn trim(&mut self, map: &Map, store: &Shard) {
        self.logs.retain_mut(|log| {
            let is_dead = is_dead(map, log.origin.member);
            if !log.records.is_empty() {
                log.settled = self.settlements.of(log.origin).unwrap_or_default();
            }
            let settled = Arc::clone(&log.settled);
            let is_early = without(Rule::RecordUntilSettled);
            self.len -= log.remove(|it| is_dead || is_early || settled.contains(it.number));
            !is_dead
        });
        self.charge(store);
    }

    fn check(&self, origin: Origin, sequence: &Sequence) -> Verdict<'_> {
        let Some(log) = self.log(origin) else {
            return if sequence.predecessor == 0 { Verdict::New } else { refuse_successor() };
        };
        if let Ok(idx) = log.search(sequence.number)
            && (sequence.may_be_applied || !without(Rule::CheckFirstSend))
        {
            mark("record.found");
            return Verdict::Executed(&log.records[idx].reply);
        }
        if log.settled.contains(sequence.number) && !without(Rule::RefuseSettled) {
            return Verdict::Refused;
        }
        let has_run = |number| log.search(number).is_ok() || log.settled.contains(number);
        if sequence.predecessor == 0 || has_run(sequence.predecessor) {
            Verdict::New
        } else {
            refuse_successor()
        }
    }
}

#[cold]
fn refuse_successor() -> Verdict<'static> {
    mark("forward.chain-refused");
    if without(Rule::ChainOrder) { Verdict::New } else { Verdict::Refused }
}

impl ShardState {
    /// Makes this shard follow the reports in `settlements`.
    pub fn follow_settlements(&mut self, settlements: Arc<Settlements>) {
        self.log.client_records.usage = Arc::clone(&settlements.client_records);
        self.log.intents.node = Arc::clone(&settlements.intents);
        self.log.records.settlements = settlements;
    }

    /// Decides about a request of `origin` for `slot`, which this member must be serving. The
    /// verdict holds while the shard stays locked.
    #[inline]
    #[must_use]
    pub fn check_request(&self, slot: Slot, origin: Origin, sequence: &Sequence) -> Verdict<'_> {
        let Some(replicas) = self.replicas() else { return Verdict::Refused };
        // A transfer omits settled records. Those were settled before this epoch began, and so
        // before any send that names it.
        let difference = epoch_after(replicas.epoch(slot), self.log.colocations.switch_count).0
            ^ sequence.epoch.0;
        let is_ignored = without(Rule::RequestEpoch)
            || without(Rule::RequestSwitchCount) && difference << u32::BITS == 0;
        if difference != 0 && !is_ignored || is_dead(&replicas.view().map, origin.member) {
            return Verdict::Refused;
        }
        self.log.records.check(origin, sequence)
    }

    /// Like [`Self::check_request`], for a request that is sent to `slot` wherever its keys are.
    /// Its record cannot be elsewhere, so a switch of the rules does not outdate it.
    #[must_use]
    pub fn check_portable(&self, slot: Slot, origin: Origin, sequence: &Sequence) -> Verdict<'_> {
        let Some(current) = self.replicas().map(|it| it.epoch(slot)) else {
            return Verdict::Refused;
        };
        if (current.0 ^ sequence.epoch.0) << u32::BITS != 0 {
            return self.check_request(slot, origin, sequence);
        }
        let epoch = epoch_after(current, self.log.colocations.switch_count);
        self.check_request(slot, origin, &Sequence { epoch, ..*sequence })
    }

    /// Keeps the records that end by their age through a long gap between two ticks. This node's
    /// clock may have jumped, while the senders still repeat their requests.
    pub(super) fn renew_records_after_gap(&mut self, now: Instant) {
        if self.replicas().is_some()
            && self.log.ticked_at.replace(now).is_some_and(|at| now.since(at) > META_LEASE)
        {
            self.log.client_records.renew(now);
            self.log.receipts.renew(now);
        }
    }

    /// Returns whether there is memory for another record of `origin`. An origin without records
    /// always has some, so that one that is frozen cannot stop the others.
    #[inline]
    pub fn may_record(&mut self, origin: Origin) -> bool {
        let is_full = |shard: &Self| {
            let records = &shard.log.records;
            records.settlements.records_len() > shard.store.limit() / MEMORY_DIVISOR
                && records.log(origin).is_some_and(|log| !log.records.is_empty())
        };
        !is_full(self) || {
            self.trim_records();
            !is_full(self)
        }
    }

    /// Returns the length of the longest reply that is recorded, in bytes.
    #[inline]
    #[must_use]
    pub fn record_len_max(&self) -> usize {
        usize::try_from(self.store.limit() / MEMORY_DIVISOR).map_or(LEN_MAX, |it| it.min(LEN_MAX))
    }

    /// Stores `record`, as a part of the atomic batch of `slot`.
    #[inline]
    pub fn record_reply(&mut self, slot: Slot, record: effect::Record<'_>, now: Now) {
        let RequestId { origin, number } = record.id;
        self.set_push_source(Source { origin, request_number: number, position: 0 });
        if without(Rule::RecordUnchanged) && self.batch_len(slot) == 0 {
            return;
        }
        let version = self.log.versions[slot.index() >> self.log.shards_log2].0;
        let stamp = Stamp { clock_us: self.log.now_of(slot, now).unix_micros, version };
        if let OrderingMode::Replicated(replication) = &mut self.log.mode {
            replication.append_record(slot, stamp, |writer| writer.record(record));
            self.log.records.insert(slot, record.id, record.reply, &self.store);
        }
    }

    #[must_use]
    pub fn record_count(&self) -> usize {
        self.log.records.logs.iter().map(|log| log.records.len()).sum()
    }

    #[inline(never)]
    pub(super) fn trim_records(&mut self) {
        if let OrderingMode::Replicated(replication) = &self.log.mode {
            self.log.records.trim(&replication.replicas.view().map, &self.store);
        }
    }
}
