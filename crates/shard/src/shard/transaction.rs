//! Makes the changes of a request revocable until it ends (docs/design/transactions.md).
//!
//! The store of each shard keeps an undo journal, and replication collects the changes in its open
//! atomic batches. Everything else that a change causes is held back here as a [`Notice`], in one
//! order for all shards. Evictions and expiries are not part of a transaction: they concern keys
//! that it has not written, so they count as having happened before it. The evictions that make
//! space for it wait for its commit.

use ringhold_store::collection::Kind;
use ringhold_store::hash::KeyHash;
use ringhold_store::shard::{Debt, Repayment};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use super::access::{Access, OtherShards};
use super::collections::exchange_trees;
use super::observer::KeyUpdate;
use super::{Key, ShardState};
use crate::messaging::events::Event;
use crate::messaging::{Message, Party};

/// A commit evicts at most this many segments, and one more for each KiB that it adds.
const EVICTIONS_MIN: u64 = 64;

#[derive(Debug)]
pub struct OwnedKey {
    namespace: NamespaceId,
    bytes: Box<[u8]>,
    at: KeyHash,
}

impl OwnedKey {
    pub(super) fn of(key: Key<'_>) -> Self {
        Self { namespace: key.namespace, bytes: key.bytes.into(), at: key.at }
    }

    fn borrow(&self) -> Key<'_> {
        Key { namespace: self.namespace, bytes: &self.bytes, at: self.at }
    }
}

/// Something that other clients can observe, and that therefore waits for the commit.
#[derive(Debug)]
pub enum Notice {
    /// A change for watches, fill leases, blocked clients and tracking clients.
    Updated(OwnedKey, KeyUpdate),
    Cleared(NamespaceId, Slot),
    /// A keyspace notification.
    Announced(OwnedKey, Event),
    /// A read by a tracking client, which only later updates invalidate.
    Tracked(OwnedKey, Party),
    Published(Message),
}

impl Notice {
    /// Returns the memory that the notice takes, in bytes.
    fn len(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Updated(key, _) | Self::Announced(key, _) | Self::Tracked(key, _) => {
                    key.bytes.len()
                }
                Self::Cleared(..) => 0,
                Self::Published(message) => message.channel.len() + message.payload.len(),
            }
    }
}

/// One shard's part in a transaction.
#[derive(Debug, Default)]
pub(super) struct Participation {
    /// The notices that the transaction has not collected yet.
    pub(super) notices: Vec<Notice>,
    pub(super) has_effects: bool,
    /// Whether the transaction has a [`Notice::Tracked`], of which the broker knows nothing yet.
    pub(super) has_reader: bool,
    /// The part of the journal's length that the transaction has counted.
    counted_len: usize,
}

/// An open transaction on the shards of an [`Access`]. A shard joins with its first write access.
#[derive(Debug, Default)]
pub struct Transaction {
    notices: Vec<Notice>,
    /// The pairs of keys whose collections were exchanged, each at a savepoint.
    exchanges: Vec<([OwnedKey; 2], Kind)>,
    /// Whether anything has been written or published.
    pub has_effects: bool,
    /// Whether writes may use the memory that is kept free. The first write command decides.
    pub may_use_headroom: Option<bool>,
    /// Bytes of the undo records and the notices.
    pub undo_len: usize,
    /// Bytes of the longest operation that would be replicated.
    pub operation_len: usize,
    /// Bytes of the arguments of the commands that add data.
    pub written_len: usize,
    /// The time that the earlier commands of a `MULTI` have taken, in nanoseconds.
    pub spent_ns: u64,
    debt: Debt,
    /// Bytes by which the shards have grown.
    growth: i64,
}

impl Transaction {
    /// Holds back `notice` until the commit.
    pub fn defer(&mut self, notice: Notice) {
        self.undo_len += notice.len();
        self.notices.push(notice);
    }

    /// Returns whether evictions can make space for all that has been written.
    #[must_use]
    pub fn fits(&self) -> bool {
        self.debt.growth_max.is_none_or(|max| self.growth <= max.cast_signed())
    }

    /// Returns about the bytes by which it has taken the node beyond its limit or a quota.
    #[must_use]
    pub fn borrowed_len(&self) -> usize {
        self.debt.growth_max.and_then(|_| usize::try_from(self.growth).ok()).unwrap_or(0)
    }

    /// Prepares `shard` for a write access.
    pub(super) fn enter(&mut self, shard: &mut ShardState) {
        self.growth -= shard.store.occupied_bytes().cast_signed();
        shard.store.swap_debt(Some(self.debt));
        if shard.log.participation.is_none() {
            shard.log.participation.get_or_insert_default();
            shard.log.write_log.begin_transaction();
        }
        shard.store.begin();
        if self.may_use_headroom == Some(true) {
            shard.store.allow_headroom();
        }
    }

    /// Collects the results of a write access to `slot`, or to any slots of `shard`.
    pub(super) fn leave(&mut self, shard: &mut ShardState, slot: Option<Slot>) {
        self.growth += shard.store.occupied_bytes().cast_signed();
        self.debt = shard.store.swap_debt(None).expect("the shard has entered");
        self.operation_len = self.operation_len.max(slot.map_or(0, |slot| shard.batch_len(slot)));
        let part = shard.log.participation.as_mut().expect("the shard has entered");
        self.has_effects |= part.has_effects;
        self.undo_len += shard.store.journal_len() - part.counted_len;
        part.counted_len = shard.store.journal_len();
        part.notices.drain(..).for_each(|notice| self.defer(notice));
    }
}

impl ShardState {
    /// Evicts one segment for a commit. Returns false if that is unnecessary or impossible.
    fn repay(&mut self, others: &dyn OtherShards, now: Now) -> bool {
        let Some(Repayment { shard, quota }) = self.store.next_repayment() else { return false };
        let evict = |idx| others.evict_from(idx, quota, now) == Some(true);
        self.log.begin(now);
        shard.is_some_and(evict)
            || match quota {
                Some(shortage) => self.store.free_quota(shortage, now.unix(), &mut self.log),
                None => self.evict_one(now) || self.store.fullest_other().is_some_and(evict),
            }
    }
}

impl Access<'_> {
    /// Starts a transaction on the locked shards. It must end before the access is dropped.
    pub fn begin(&mut self) {
        let earlier = self.transaction.replace(Transaction::default());
        assert!(earlier.is_none(), "transactions are not nested");
    }

    /// Ends the transaction and delivers its notices. `publish` gets its messages.
    pub fn commit(&mut self, now: Now, publish: &mut dyn FnMut(Message)) {
        let transaction = self.transaction.take().expect("a transaction is open");
        let ended = |it: &mut ShardState| {
            (it.log.participation.is_some() && it.store.end_loan()).then_some(it.idx)
        };
        // The transaction's keys are still pinned.
        for idx in Vec::from_iter(self.held_mut().filter_map(ended)) {
            let count_max = EVICTIONS_MIN + transaction.growth.max(0).cast_unsigned() / 1024;
            self.write_shard(idx, None, |shard, others| {
                (0..count_max).all(|_| shard.repay(others, now))
            });
        }
        for shard in self.held_mut() {
            if shard.log.participation.take().is_some() {
                shard.store.commit();
                shard.log.write_log.commit();
            }
        }
        let broker = self.held_mut().next().and_then(|it| it.log.observer.active_broker());
        if let Some(broker) = broker.filter(|it| it.has_prefixes()) {
            let changes = transaction.notices.iter().filter_map(|notice| {
                let Notice::Updated(key, update) = notice else { return None };
                Some(update.of_key(key.borrow()))
            });
            broker.broadcast_changes(changes, now.instant);
        }
        for notice in transaction.notices {
            match notice {
                Notice::Updated(key, update) => {
                    self.write(key.at.slot, |it, _| it.log.report_update(key.borrow(), update));
                }
                Notice::Cleared(namespace, slot) => {
                    self.write(slot, |it, _| it.log.report_clear(namespace, slot));
                }
                Notice::Announced(key, event) => {
                    self.write(key.at.slot, |it, _| it.announce(event, key.borrow()));
                }
                Notice::Tracked(key, reader) => {
                    self.write(key.at.slot, |it, _| it.track(reader, key.borrow(), now));
                }
                Notice::Published(message) => publish(message),
            }
        }
    }

    /// Ends the transaction without any effect.
    #[cold]
    pub fn roll_back(&mut self, now: Now) {
        let transaction = self.transaction.take().expect("a transaction is open");
        for (keys, kind) in transaction.exchanges.iter().rev() {
            let keys = keys.each_ref().map(OwnedKey::borrow);
            self.write_shards_of(keys, |shard| shard.store.roll_back_to_savepoint(now.unix()));
            assert!(exchange_trees(self, keys, *kind, now), "both collections are restored");
        }
        for shard in self.held_mut() {
            if shard.log.participation.take().is_some() {
                shard.store.roll_back(now.unix());
                if shard.store.end_loan() {
                    shard.store.free_removed_data();
                }
                shard.roll_back_batches();
                shard.log.write_log.roll_back();
                shard.log.observer.capture.iter_mut().for_each(|it| it.outcomes.clear());
            }
        }
    }

    /// Records in an open transaction that the collections of `keys` have been exchanged.
    pub(super) fn record_exchange(&mut self, keys: [Key<'_>; 2], kind: Kind) {
        if let Some(transaction) = &mut self.transaction {
            transaction.exchanges.push((keys.map(OwnedKey::of), kind));
            self.write_shards_of(keys, |shard| shard.store.savepoint());
        }
    }

    /// Calls `write` once for each shard that holds one of `keys`.
    fn write_shards_of(&mut self, keys: [Key<'_>; 2], write: impl Fn(&mut ShardState)) {
        let [one, other] = keys.map(|key| key.at.slot);
        self.write(one, |shard, _| write(shard));
        if self.shards().shard_of(one) != self.shards().shard_of(other) {
            self.write(other, |shard, _| write(shard));
        }
    }
}
