//! The replies to writes that carry a [client's id](ringhold_request::client_request).
//!
//! Like a [completion record](super::records), such a reply is part of its write's operation. A
//! client is not a member whose death the map shows, so each replica drops the reply by its age.

mod usage;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ringhold_cluster::replication::message::Stamp;
use ringhold_request::client_request::{ClientRequestId, RELEASED, RETENTION, Tenant};
use ringhold_store::shard::Shard;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Instant, Now};
pub(super) use usage::Usage;
use usage::User;

use super::{OrderingMode, ShardState};

/// Memory of a completion record apart from its reply, in bytes.
const OVERHEAD_LEN: u64 = 192;
/// Bytes by which a shard's records may grow before it updates their charge.
const UNCHARGED_LEN_MAX: u64 = 4096;

/// The name of an id, with its slot unless the name is used for one request after another.
type Name = (Option<Slot>, u128, Option<Tenant>);

fn name_of(slot: Slot, id: ClientRequestId) -> Name {
    (id.has_fingerprint().then_some(slot), id.name, id.tenant)
}

/// The key with which a record moves to another slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordKey<'a> {
    pub namespace: NamespaceId,
    pub bytes: &'a [u8],
}

/// What is kept under a client's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientRecord<'a> {
    pub reply: &'a [u8],
    /// `None` for a keyless script, and for a record without a tenant from a snapshot of 0.3.0.
    pub key: Option<RecordKey<'a>>,
}

#[derive(Debug)]
struct Record {
    number: u64,
    slot: Slot,
    at: Instant,
    /// The reply, and then the key.
    bytes: Box<[u8]>,
    reply_len: usize,
    namespace: Option<NamespaceId>,
}

impl Record {
    fn id(&self, (_, name, tenant): Name) -> ClientRequestId {
        ClientRequestId { name, number: self.number, tenant }
    }

    fn len(&self) -> u64 {
        OVERHEAD_LEN + self.bytes.len() as u64
    }

    fn contents(&self) -> ClientRecord<'_> {
        let (reply, bytes) = self.bytes.split_at(self.reply_len);
        ClientRecord { reply, key: self.namespace.map(|namespace| RecordKey { namespace, bytes }) }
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
    /// The difference between the two, by user.
    uncharged: BTreeMap<User, i64>,
    pub(super) usage: Arc<Usage>,
}

impl ClientRecords {
    pub(super) fn insert(
        &mut self,
        slot: Slot,
        id: ClientRequestId,
        ClientRecord { reply, key }: ClientRecord<'_>,
        store: &Shard,
        now: Now,
    ) {
        let mut name = name_of(slot, id);
        // The copy for a move must not replace its original, because the move may abort.
        if self.by_name.get(&name).is_some_and(|it| it.number == id.number && it.slot != slot) {
            name.0 = Some(slot);
        }
        match self.by_name.get(&name) {
            // The operations of different slots arrive in any order.
            Some(old) if !id.has_fingerprint() && old.number > id.number => return,
            Some(_) => self.remove(name),
            None => self.checks.push_back((now.instant, name)),
        }
        let record = Record {
            number: id.number,
            slot,
            at: now.instant,
            bytes: [reply, key.map_or(&[], |it| it.bytes)].concat().into(),
            reply_len: reply.len(),
            namespace: key.map(|it| it.namespace),
        };
        self.count(name, record.len().cast_signed());
        self.by_name.insert(name, record);
        if self.len > self.charged_len + UNCHARGED_LEN_MAX {
            self.charge(store);
        }
    }

    fn remove(&mut self, name: Name) {
        if let Some(record) = self.by_name.remove(&name) {
            self.count(name, -record.len().cast_signed());
        }
    }

    fn count(&mut self, (.., tenant): Name, change: i64) {
        self.len = self.len.saturating_add_signed(change);
        *self.uncharged.entry(tenant.map(|it| it.user)).or_default() += change;
    }

    fn charge(&mut self, store: &Shard) {
        if !self.uncharged.is_empty() {
            self.usage.add(std::mem::take(&mut self.uncharged));
            store.update_charge(std::mem::replace(&mut self.charged_len, self.len), self.len);
        }
    }

    /// Returns the latest record under the name of `id`. A request may be repeated while a cluster
    /// enables tenants, so a missing tenant matches any.
    fn get(&self, slot: Slot, id: ClientRequestId) -> Option<&Record> {
        let latest = self.latest(name_of(slot, id));
        if latest.is_some_and(|it| it.slot == slot && it.number >= id.number) {
            return latest;
        }
        let copy = self.latest((Some(slot), id.name, id.tenant));
        latest.into_iter().chain(copy).max_by_key(|it| it.number)
    }

    fn latest(&self, (slot, name, tenant): Name) -> Option<&Record> {
        let named = self
            .by_name
            .range((slot, name, None)..)
            .take_while(|(it, _)| (it.0, it.1) == (slot, name));
        let own = named.filter(|(it, _)| it.2.zip(tenant).is_none_or(|(one, other)| one == other));
        own.map(|(_, record)| record).max_by_key(|record| record.number)
    }

    pub(super) fn of_slot(
        &self,
        slot: Slot,
    ) -> impl Iterator<Item = (ClientRequestId, ClientRecord<'_>)> {
        self.rows_of(slot).map(|(name, it)| (it.id(*name), it.contents()))
    }

    fn rows_of(&self, slot: Slot) -> impl Iterator<Item = (&Name, &Record)> {
        let under =
            |first| self.by_name.range((first, 0, None)..).take_while(move |(it, _)| it.0 == first);
        under(None).chain(under(Some(slot))).filter(move |(_, it)| it.slot == slot)
    }

    pub(super) fn clear(&mut self, slot: Slot) {
        let names = Vec::from_iter(self.rows_of(slot).map(|(name, _)| *name));
        names.into_iter().for_each(|name| self.remove(name));
    }

    /// Counts the age of every record from `now`.
    pub(super) fn renew(&mut self, now: Instant) {
        self.by_name.values_mut().for_each(|it| it.at = now);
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
        match self.log.client_records.get(slot, id).filter(|it| it.contents().reply != RELEASED) {
            Some(it) if (it.number, it.slot) == (id.number, slot) => {
                Finding::Executed(it.contents().reply)
            }
            Some(it) if id.has_fingerprint() || it.number >= id.number => Finding::Reused,
            Some(_) | None => Finding::Missing,
        }
    }

    /// Returns whether there is memory for a record under `id`.
    #[must_use]
    pub fn may_add_client_record(&self, id: ClientRequestId) -> bool {
        self.log.client_records.usage.admits(id.tenant.map(|it| it.user), self.store.limit())
    }

    /// Returns the records of all slots, for a snapshot.
    pub fn client_records(
        &self,
    ) -> impl Iterator<Item = (Slot, ClientRequestId, ClientRecord<'_>)> {
        self.log
            .client_records
            .by_name
            .iter()
            .map(|(name, it)| (it.slot, it.id(*name), it.contents()))
    }

    /// Adds a record from a snapshot, unless the load of `slot` has been canceled.
    pub fn load_client_record(
        &mut self,
        slot: Slot,
        id: ClientRequestId,
        record: ClientRecord<'_>,
        now: Now,
    ) {
        if self.is_loading(slot) {
            self.log.client_records.insert(slot, id, record, &self.store, now);
        }
    }

    /// Records the reply to a client's write. In a cluster, `slot` must have an atomic batch.
    pub fn add_client_record(
        &mut self,
        slot: Slot,
        id: ClientRequestId,
        record: ClientRecord<'_>,
        now: Now,
    ) {
        let version = self.log.versions[slot.index() >> self.log.shards_log2].0;
        let stamp = Stamp { clock_us: self.log.now_of(slot, now).unix_micros, version };
        if let OrderingMode::Replicated(replication) = &mut self.log.mode {
            replication.append_record(slot, stamp, |writer| writer.client_record(id, record));
        }
        self.log.client_records.insert(slot, id, record, &self.store, now);
    }
}
