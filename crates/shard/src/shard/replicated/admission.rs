//! Decides when a request on a replicated slot may execute and when its reply may be sent
//! (docs/design/replication.md, sections 6.1, 6.4 and 12).
//!
//! | Mode | A write is acknowledged | A read is answered |
//! |---|---|---|
//! | strict | when all in-sync replicas have it | under read leases, once its data is committed |
//! | relaxed | immediately, unless replication lags | immediately |
//! | confirm | as in strict mode | when all in-sync replicas have confirmed the primary |
//!
//! A read is confirmed with a no-op operation. A replica that acknowledges the no-op still followed
//! this primary after the read arrived.

use ringhold_cluster::map::{AckMode, Map};
use ringhold_cluster::replication::message::Stamp;
use ringhold_cluster::replication::{Admission, Ticket, WaitingReply};
use ringhold_store::shard::Probe;
use ringhold_types::id::{NamespaceId, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now, UnixTime};

use super::super::{Key, OrderingMode, ShardState};
use super::{Replication, Touched, hash_of};
use crate::shard::effect::Writer;
use crate::shard::write_log::Brake;

/// Key hash of a no-op operation. It matches no key and differs from the value that stands for all
/// keys.
pub(super) const TOUCHES_NOTHING: u64 = 2;

/// Holds the writes to a namespace's home while the namespace has more than `len` bytes here.
#[derive(Debug)]
pub(super) struct HomeLimit {
    namespace: NamespaceId,
    len: u64,
    until: Instant,
}

/// Returns the acknowledgment modes of all non-strict namespaces.
pub(super) fn modes_of(map: &Map) -> Vec<(NamespaceId, AckMode)> {
    map.acks().filter(|(_, ack)| *ack != AckMode::Strict).collect()
}

impl Replication {
    /// Returns the acknowledgment mode of a namespace. `None`, which stands for several namespaces
    /// or an unknown one, counts as strict.
    #[inline]
    pub(super) fn ack_of(&self, namespace: Option<NamespaceId>) -> AckMode {
        if self.modes.is_empty() {
            return AckMode::Strict;
        }
        let mode = self.modes.iter().find(|(id, _)| Some(*id) == namespace);
        mode.map_or(AckMode::Strict, |(_, ack)| *ack)
    }

    /// Returns whether a read in `namespace` may need confirmation.
    #[inline]
    pub(in crate::shard) fn confirms(&self, namespace: Option<NamespaceId>) -> bool {
        // The id is unknown if the namespace has no entries here, so `None` matches any namespace.
        self.modes.iter().any(|(id, ack)| {
            *ack == AckMode::Confirm && namespace.is_none_or(|namespace| namespace == *id)
        })
    }
}

impl ShardState {
    /// Checks whether a request that may write to `slot` can execute at `now`.
    ///
    /// # Errors
    ///
    /// [`Admission`], which gives the reason and how to proceed.
    #[inline]
    pub fn may_write(&self, slot: Slot, now: Now) -> Result<(), Admission> {
        self.may_write_unlogged(slot, now)?;
        let is_braked =
            self.replication().is_some() && self.log.write_log.state.brake() != Brake::Off;
        if is_braked { Err(Admission::Throttled) } else { Ok(()) }
    }

    /// Like [`Self::may_write`], for a write that adds nothing to the write log.
    ///
    /// # Errors
    ///
    /// [`Admission`], which gives the reason and how to proceed.
    #[inline]
    pub fn may_write_unlogged(&self, slot: Slot, now: Now) -> Result<(), Admission> {
        let Some(replication) = self.replication() else { return Ok(()) };
        replication.replicas.may_write(slot, now.instant)?;
        let is_throttled =
            !replication.home_limits.is_empty() && self.exceeds_home_limit(slot, now.instant);
        if is_throttled { Err(Admission::Throttled) } else { Ok(()) }
    }

    /// Like [`Self::may_write`], for a step of a transaction that brings no new write. What holds
    /// back only writes would stop a read across slots, or keep the keys of a commit locked.
    ///
    /// # Errors
    ///
    /// [`Admission`], which gives the reason and how to proceed.
    pub fn may_append(&self, slot: Slot, now: Now) -> Result<(), Admission> {
        self.replication().map_or(Ok(()), |it| it.replicas.may_append(slot, now.instant))
    }

    /// Holds the writes to the home of `namespace` once the namespace has grown by `len` bytes in
    /// this shard. The limit ends at `until`, or when the next one replaces it.
    pub fn limit_home_growth(&mut self, namespace: NamespaceId, len: u64, until: Instant) {
        let len = self.store.namespace_usage(namespace).1.saturating_add(len);
        if let OrderingMode::Replicated(replication) = &mut self.log.mode {
            replication.home_limits.retain(|it| it.namespace != namespace);
            replication.home_limits.push(HomeLimit { namespace, len, until });
        }
    }

    #[inline(never)]
    fn exceeds_home_limit(&self, slot: Slot, now: Instant) -> bool {
        self.replication().into_iter().flat_map(|it| &it.home_limits).any(|it| {
            now < it.until
                && Slot::home_of(it.namespace) == slot
                && self.store.namespace_usage(it.namespace).1 > it.len
        })
    }

    /// Checks whether a read-only request on `slot` can execute at `now`. `namespace` is the
    /// namespace of all its keys, if there is just one.
    ///
    /// # Errors
    ///
    /// [`Admission`], which gives the reason and how to proceed.
    #[inline]
    pub fn may_read(
        &self,
        slot: Slot,
        namespace: Option<NamespaceId>,
        now: Now,
    ) -> Result<(), Admission> {
        let Some(replication) = self.replication() else { return Ok(()) };
        match replication.ack_of(namespace) {
            AckMode::Strict => replication.replicas.may_read(slot, now.instant),
            AckMode::Relaxed | AckMode::Confirm => {
                replication.replicas.may_serve(slot, now.instant)
            }
        }
    }

    /// Returns the operation that must commit before a reply about `keys` is sent, or `None` if it
    /// can be sent now.
    ///
    /// Empty `keys` stand for the whole slot. `namespace` is the namespace of all the keys, if
    /// there is just one.
    #[inline]
    #[must_use]
    pub fn commit_point(
        &self,
        slot: Slot,
        namespace: Option<NamespaceId>,
        keys: &[Key<'_>],
    ) -> Option<Seq> {
        let replication = self.replication()?;
        let commit_point = match keys {
            [key] => replication.replicas.commit_point(slot, &[hash_of(key.at.hash)]),
            [] => replication.replicas.commit_point(slot, &[0]),
            keys => {
                let hashes: Vec<u64> = keys.iter().map(|key| hash_of(key.at.hash)).collect();
                replication.replicas.commit_point(slot, &hashes)
            }
        };
        let waits = |_: &Seq| {
            replication.ack_of(namespace) != AckMode::Relaxed
                || replication.replicas.is_lagging(slot, replication.now)
        };
        commit_point.filter(waits)
    }

    /// Returns whether every write to `slot` waits for a backup.
    #[inline]
    #[must_use]
    pub fn do_writes_wait(&self, slot: Slot, namespace: Option<NamespaceId>) -> bool {
        self.replication().is_some_and(|it| {
            it.ack_of(namespace) != AckMode::Relaxed && it.replicas.has_required(slot)
        })
    }

    /// Returns whether the reply about `keys` will wait for a backup once the atomic batch of
    /// `slot` has ended, even if replication does not lag.
    #[inline]
    #[must_use]
    pub fn will_wait(&self, slot: Slot, namespace: Option<NamespaceId>, keys: &[Key<'_>]) -> bool {
        self.do_writes_wait(slot, namespace)
            && (self.batch_len(slot) > 0 || self.commit_point(slot, namespace, keys).is_some())
    }

    /// In confirm mode, makes the other replicas of `slot` confirm that this member is still the
    /// primary after a read. Returns the operation that they must acknowledge.
    pub fn confirm(&mut self, slot: Slot, namespace: Option<NamespaceId>, now: Now) -> Option<Seq> {
        self.log.begin(now);
        let clock_us = self.log.now_of(slot, now).unix_micros;
        let version = self.log.versions[slot.index() >> self.log.shards_log2].0;
        let replication = self.replication_mut()?;
        if replication.ack_of(namespace) != AckMode::Confirm
            || !replication.replicas.has_followers(slot)
        {
            return None;
        }
        if replication.replicas.last_unsent(slot).is_none() {
            let writer = Writer::new(UnixTime(clock_us / 1000));
            let stamp = Stamp { clock_us, version };
            replication.append_operation(slot, writer, Touched::One(TOUCHES_NOTHING), stamp);
        }
        let last = replication.replicas.last(slot);
        (last > replication.replicas.commit(slot)).then_some(last)
    }

    /// Returns whether the result of `probe` must be confirmed before it is returned to the client.
    #[inline]
    pub(in crate::shard) fn must_confirm(&self, replication: &Replication, probe: &Probe) -> bool {
        !replication.is_all_strict() && replication.confirms(self.store.namespace_of(probe))
    }

    /// Grants a hot-key lease on a read of `slot`. See
    /// [`ringhold_cluster::replication::Replicas::grant_hot_key_lease`].
    pub fn grant_hot_key_lease(&mut self, slot: Slot, now: Now) -> Option<Duration> {
        if self.has_locks(slot) {
            return None;
        }
        self.replication_mut()?.replicas.grant_hot_key_lease(slot, now.instant)
    }

    /// Records that a write is waiting for hot-key leases to end. See
    /// [`ringhold_cluster::replication::Replicas::recall_hot_key_leases`].
    pub fn recall(&mut self, slot: Slot, now: Now) {
        if let Some(replication) = self.replication_mut() {
            replication.replicas.recall_hot_key_leases(slot, now.instant);
        }
    }

    /// Stops granting hot-key leases while a command walks all slots.
    pub fn suspend_hot_key_leases(&mut self, now: Now) {
        if let Some(replication) = self.replication_mut() {
            replication.replicas.suspend_hot_key_leases(now.instant);
        }
    }

    /// Queues a reply until `commit_point` commits. See
    /// [`ringhold_cluster::replication::Replicas::wait`].
    pub fn wait(&mut self, slot: Slot, commit_point: Seq, ticket: Ticket, is_write: bool) {
        if let Some(replication) = self.replication_mut() {
            replication.replicas.wait(
                slot,
                WaitingReply { commit_point, ticket, is_write },
                &mut replication.out,
            );
        }
    }

    /// Removes a waiting reply from the queue and returns whether it was queued.
    pub fn cancel_wait(&mut self, slot: Slot, ticket: Ticket) -> bool {
        self.replication_mut()
            .is_some_and(|replication| replication.replicas.cancel_wait(slot, ticket))
    }
}
