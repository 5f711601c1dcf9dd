//! The replies to recent blocking pops, which make a pop safe to repeat after a failover.
//!
//! A receipt is part of the pop's operation, so every replica that lacks the element has the reply.
//! A client has one receipt per slot, because its next attempt proves that the last one was
//! answered. Replicas expire their receipts independently.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringhold_cluster::codec::encoded_struct;
use ringhold_cluster::replication::message::Stamp;
use ringhold_store::shard::Shard;
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Instant, Now};

use super::{OrderingMode, ShardState};
use crate::messaging::caller::AttemptId;

/// How long a receipt is kept.
pub const RECEIPT_TTL: Duration = Duration::from_secs(30);
/// Receipts may use 1/n of the node's memory. Beyond that, the oldest are dropped early.
const MEMORY_DIVISOR: u64 = 16;
/// A receipt is kept at least this long, which covers an ordinary failover, unless its shard alone
/// exceeds that limit.
const RECEIPT_TTL_MIN: Duration = Duration::from_secs(3);
/// Memory of a receipt apart from its reply, in bytes.
const OVERHEAD_LEN: u64 = 192;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReceiptId {
    pub member: Member,
    pub client: u64,
    pub attempt: AttemptId,
}

encoded_struct!(ReceiptId { member, client, attempt });

impl ReceiptId {
    /// Returns the id by which a transfer says that its slot has lost a receipt early. No client
    /// has this id.
    fn of_loss() -> Self {
        Self { client: u64::MAX, ..Self::default() }
    }
}

type Owner = (Slot, Member, u64);

#[derive(Debug)]
struct Receipt {
    attempt: AttemptId,
    reply: Box<[u8]>,
    /// The key in `by_age`.
    number: u64,
}

#[derive(Debug, Default)]
pub(super) struct Receipts {
    by_owner: BTreeMap<Owner, Receipt>,
    by_age: BTreeMap<u64, (Instant, Owner)>,
    /// The slots that have lost a receipt early, with the time of the last such receipt.
    incomplete: BTreeMap<Slot, Instant>,
    /// Bytes charged to the store.
    len: u64,
    /// The sum of `len` over all shards.
    pub(super) node_len: Arc<AtomicU64>,
}

impl Receipts {
    pub(super) fn insert(
        &mut self,
        slot: Slot,
        id: ReceiptId,
        reply: &[u8],
        store: &Shard,
        now: Now,
    ) {
        if id == ReceiptId::of_loss() {
            return self.note_loss(slot, now.instant);
        }
        let owner = (slot, id.member, id.client);
        self.remove(owner, store);
        while self.len > store.limit() / MEMORY_DIVISOR
            && let Some((_, &(at, oldest))) = self.by_age.first_key_value()
        {
            self.note_loss(oldest.0, at);
            self.remove(oldest, store);
        }
        let number = self.by_age.last_key_value().map_or(0, |(last, _)| last + 1);
        self.by_age.insert(number, (now.instant, owner));
        self.by_owner.insert(owner, Receipt { attempt: id.attempt, reply: reply.into(), number });
        self.resize(self.len + OVERHEAD_LEN + reply.len() as u64, store);
    }

    pub(super) fn note_loss(&mut self, slot: Slot, at: Instant) {
        let last = self.incomplete.entry(slot).or_insert(at);
        *last = at.max(*last);
    }

    fn remove(&mut self, owner: Owner, store: &Shard) {
        if let Some(receipt) = self.by_owner.remove(&owner) {
            self.by_age.remove(&receipt.number);
            self.resize(self.len - OVERHEAD_LEN - receipt.reply.len() as u64, store);
        }
    }

    fn resize(&mut self, len: u64, store: &Shard) {
        self.node_len.fetch_add(len.wrapping_sub(self.len), Relaxed);
        store.update_charge(std::mem::replace(&mut self.len, len), len);
    }

    /// Returns what a new replica of `slot` must [insert](Self::insert).
    pub(super) fn to_transfer(&self, slot: Slot) -> impl Iterator<Item = (ReceiptId, &[u8])> {
        let loss = self.incomplete.get(&slot).map(|_| (ReceiptId::of_loss(), [].as_slice()));
        self.of_slot(slot).chain(loss)
    }

    fn of_slot(&self, slot: Slot) -> impl Iterator<Item = (ReceiptId, &[u8])> {
        let from = self.by_owner.range((slot, Member::default(), 0)..);
        from.take_while(move |(owner, _)| owner.0 == slot).map(|(&(_, member, client), it)| {
            (ReceiptId { member, client, attempt: it.attempt }, &*it.reply)
        })
    }

    pub(super) fn clear(&mut self, slot: Slot, store: &Shard) {
        for id in Vec::from_iter(self.of_slot(slot).map(|(id, _)| id)) {
            self.remove((slot, id.member, id.client), store);
        }
    }

    /// Drops old receipts. An attempt waits for busy members before it is repeated, so its receipt
    /// must wait for them too.
    pub(super) fn tick(&mut self, store: &Shard, mode: &OrderingMode, now: Now) {
        let is_expired = |at| {
            let OrderingMode::Replicated(replication) = mode else {
                return now.instant.since(at) >= RECEIPT_TTL;
            };
            replication.replicas.view().busy().has_passed(RECEIPT_TTL, at, now.instant)
        };
        self.incomplete.retain(|_, at| !is_expired(*at));
        while let Some((_, &(at, owner))) = self.by_age.first_key_value() {
            if !is_expired(at) {
                let is_full = self.node_len.load(Relaxed) > store.limit() / MEMORY_DIVISOR;
                if !is_full || now.instant.since(at) < RECEIPT_TTL_MIN {
                    return;
                }
                self.note_loss(owner.0, at);
            }
            self.remove(owner, store);
        }
    }

    /// Counts the age of every receipt from `now`.
    pub(super) fn renew(&mut self, now: Instant) {
        let times = self.by_age.values_mut().map(|(at, _)| at);
        times.chain(self.incomplete.values_mut()).for_each(|at| *at = now);
    }
}

impl ShardState {
    /// Returns the recorded reply if this attempt or a later one of the client has been executed.
    pub fn receipt(&self, slot: Slot, id: ReceiptId) -> Option<&[u8]> {
        let receipt = self.log.receipts.by_owner.get(&(slot, id.member, id.client))?;
        (receipt.attempt >= id.attempt).then_some(&receipt.reply)
    }

    /// Returns whether an attempt on `slot` without a receipt may still have been executed.
    pub fn lacks_receipts(&self, slot: Slot) -> bool {
        self.log.receipts.incomplete.contains_key(&slot)
    }

    /// Records the reply to an attempt, as a part of the atomic batch of `slot`.
    pub fn add_receipt(&mut self, slot: Slot, id: ReceiptId, reply: &[u8], now: Now) {
        let version = self.log.versions[slot.index() >> self.log.shards_log2].0;
        let stamp = Stamp { clock_us: self.log.now_of(slot, now).unix_micros, version };
        if let OrderingMode::Replicated(replication) = &mut self.log.mode {
            replication.append_receipt(slot, id, reply, stamp);
            self.log.receipts.insert(slot, id, reply, &self.store, now);
        }
    }
}
