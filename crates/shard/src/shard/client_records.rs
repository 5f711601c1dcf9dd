//! The replies to writes that carry a [client's id](ringhold_request::client_request).
//!
//! Like a [completion record](super::records), such a reply is part of its write's operation. A
//! client is not a member whose death the map shows, so each replica drops the reply by its age.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::replication::message::Stamp;
use ringhold_request::client_request::{ClientRequestId, RETENTION};
use ringhold_store::shard::Shard;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Instant, Now};

use super::{OrderingMode, ShardState};

/// New ids are refused while these records take more than the node's memory divided by this.
const MEMORY_DIVISOR: u64 = 16;
/// Memory of a record apart from its reply, in bytes.
const OVERHEAD_LEN: u64 = 192;
/// Bytes by which a shard's records may grow before it updates their charge.
const UNCHARGED_LEN_MAX: u64 = 4096;

/// The name of an id, with its slot unless the name is used for one request after another.
type Name = (Option<Slot>, u128);

fn name_of(slot: Slot, id: ClientRequestId) -> Name {
    (id.has_fingerprint().then_some(slot), id.name)
}

#[derive(Debug)]
struct Record {
    number: u64,
    slot: Slot,
    at: Instant,
    reply: Box<[u8]>,
}

impl Record {
    fn len(&self) -> u64 {
        OVERHEAD_LEN + self.reply.len() as u64
    }
}

/// What a primary knows about an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding<'a> {
    /// It has no record.
    Missing,
    /// The request has been executed, with this reply.
    Executed(&'a [u8]),
    /// The name has been used for another request, or for a later one.
    Reused,
}

#[derive(Debug, Default)]
pub(super) struct ClientRecords {
    by_name: BTreeMap<Name, Record>,
    /// Every name, with the time from which its next age check is counted.
    checks: VecDeque<(Instant, Name)>,
    /// Bytes of the records, and how many of them are charged to the store.
    len: u64,
    charged_len: u64,
    /// The sum of `charged_len` over all shards.
    pub(super) node_len: Arc<AtomicU64>,
}

impl ClientRecords {
    pub(super) fn insert(
        &mut self,
        slot: Slot,
        id: ClientRequestId,
        reply: &[u8],
        store: &Shard,
        now: Now,
    ) {
        let name = name_of(slot, id);
        match self.by_name.get(&name) {
            // The operations of different slots arrive in any order.
            Some(old) if !id.has_fingerprint() && old.number > id.number => return,
            Some(old) => self.len -= old.len(),
            None => self.checks.push_back((now.instant, name)),
        }
        let record = Record { number: id.number, slot, at: now.instant, reply: reply.into() };
        self.len += record.len();
        self.by_name.insert(name, record);
        if self.len > self.charged_len + UNCHARGED_LEN_MAX {
            self.charge(store);
        }
    }

    fn remove(&mut self, name: Name) {
        self.len -= self.by_name.remove(&name).map_or(0, |it| it.len());
    }

    fn charge(&mut self, store: &Shard) {
        let charged_len = std::mem::replace(&mut self.charged_len, self.len);
        if charged_len != self.len {
            self.node_len.fetch_add(self.len.wrapping_sub(charged_len), Relaxed);
            store.update_charge(charged_len, self.len);
        }
    }

    pub(super) fn of_slot(&self, slot: Slot) -> impl Iterator<Item = (ClientRequestId, &[u8])> {
        let candidates = [None, Some(slot)]
            .into_iter()
            .flat_map(|it| self.by_name.range((it, 0)..=(it, u128::MAX)));
        let own = candidates.filter(move |(_, it)| it.slot == slot);
        own.map(|(&(_, name), it)| (ClientRequestId { name, number: it.number }, &*it.reply))
    }

    pub(super) fn clear(&mut self, slot: Slot) {
        let names = Vec::from_iter(self.of_slot(slot).map(|(id, _)| name_of(slot, id)));
        names.into_iter().for_each(|name| self.remove(name));
    }

    pub(super) fn clear_all(&mut self) {
        (self.by_name, self.checks, self.len) = Default::default();
    }

    /// Drops old records. A repeated request waits for busy members, so its record waits too.
    pub(super) fn tick(&mut self, store: &Shard, mode: &OrderingMode, now: Now) {
        let is_old = |at| {
            let OrderingMode::Replicated(replication) = mode else {
                return now.instant.since(at) >= RETENTION;
            };
            replication.replicas.view().busy().has_passed(RETENTION, at, now.instant)
        };
        while let Some((_, name)) = self.checks.pop_front_if(|(at, _)| is_old(*at)) {
            match self.by_name.get(&name) {
                Some(record) if !is_old(record.at) => self.checks.push_back((record.at, name)),
                Some(_) | None => self.remove(name),
            }
        }
        self.checks.shrink_to(2 * self.checks.len());
        self.charge(store);
    }
}

impl ShardState {
    /// Looks up a client's write to `slot`, which this member must be serving.
    #[must_use]
    pub fn find_client_record(&self, slot: Slot, id: ClientRequestId) -> Finding<'_> {
        match self.log.client_records.by_name.get(&name_of(slot, id)) {
            Some(it) if (it.number, it.slot) == (id.number, slot) => Finding::Executed(&it.reply),
            Some(it) if id.has_fingerprint() || it.number >= id.number => Finding::Reused,
            Some(_) | None => Finding::Missing,
        }
    }

    /// Returns whether there is memory for the record of another client's write.
    #[must_use]
    pub fn may_add_client_record(&self) -> bool {
        self.log.client_records.node_len.load(Relaxed) <= self.store.limit() / MEMORY_DIVISOR
    }

    /// Records the reply to a client's write. In a cluster, `slot` must have an open step.
    pub fn add_client_record(&mut self, slot: Slot, id: ClientRequestId, reply: &[u8], now: Now) {
        let version = self.log.versions[slot.index() >> self.log.shards_log2].0;
        let stamp = Stamp { clock_us: self.log.now_of(slot, now).unix_micros, version };
        if let OrderingMode::Replicated(replication) = &mut self.log.mode {
            replication.append_record(slot, stamp, |writer| writer.client_record(id, reply));
        }
        self.log.client_records.insert(slot, id, reply, &self.store, now);
    }
}
