//! When a request is executed where slots have copies, and when its reply leaves (sections 6.1, 6.4 and 12 of the design).
//!
//! | namespace | a write is told | a read is told |
//! |---|---|---|
//! | strict | when every in-sync copy has it | under read leases, once what it saw is committed |
//! | relaxed | at once, while little of the slot is under way | at once |
//! | confirm | as strict | when every in-sync copy has confirmed that this member is still the primary |
//!
//! A read is confirmed by an operation that changes nothing: who acknowledges it follows this primary, after the read was
//! asked for.

use ringhold_cluster::map::{AckMode, Map};
use ringhold_cluster::replication::message::Stamp;
use ringhold_cluster::replication::{Admission, Ticket};
use ringhold_store::shard::Probe;
use ringhold_types::id::{NamespaceId, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Now, UnixTime};

use super::super::{Key, ShardState};
use super::{Copied, Touched, hash_of};
use crate::shard::effect::Writer;

/// What an operation touches that changes nothing: no key has this hash, and it is not that of all.
const TOUCHES_NOTHING: u64 = 2;

/// The namespaces that are not strict, and what they are.
pub(super) fn modes_of(map: &Map) -> Vec<(NamespaceId, AckMode)> {
    map.acks().filter(|(_, ack)| *ack != AckMode::Strict).collect()
}

impl Copied {
    /// When writes of a namespace are told; of `None`, several or an unknown one, as of a strict one.
    #[inline]
    fn ack_of(&self, namespace: Option<NamespaceId>) -> AckMode {
        if self.modes.is_empty() {
            return AckMode::Strict;
        }
        let mode = self.modes.iter().find(|(id, _)| Some(*id) == namespace);
        mode.map_or(AckMode::Strict, |(_, ack)| *ack)
    }

    /// Whether what was looked up may have to be confirmed.
    #[inline]
    pub(in crate::shard) fn confirms(&self, namespace: Option<NamespaceId>) -> bool {
        // Of a namespace without a single entry here the number is not known.
        self.modes.iter().any(|(id, ack)| {
            *ack == AckMode::Confirm && namespace.is_none_or(|namespace| namespace == *id)
        })
    }
}

impl ShardState {
    /// Whether a request that may write to `slot` may be executed at `now`.
    ///
    /// # Errors
    ///
    /// [`Admission`]: why not, and what to do.
    #[inline]
    pub fn may_write(&self, slot: Slot, now: Now) -> Result<(), Admission> {
        self.copied().map_or(Ok(()), |copied| copied.replicas.may_write(slot, now.instant))
    }

    /// Whether a request that writes nothing may be evaluated for `slot` at `now`; `namespace`: where all its keys are.
    ///
    /// # Errors
    ///
    /// [`Admission`]: why not, and what to do.
    #[inline]
    pub fn may_read(
        &self,
        slot: Slot,
        namespace: Option<NamespaceId>,
        now: Now,
    ) -> Result<(), Admission> {
        let Some(copied) = self.copied() else { return Ok(()) };
        match copied.ack_of(namespace) {
            AckMode::Strict => copied.replicas.may_read(slot, now.instant),
            AckMode::Relaxed | AckMode::Confirm => copied.replicas.may_serve(slot, now.instant),
        }
    }

    /// What a reply about these keys of one slot has to wait for; without keys, one about the whole slot. `namespace`: where
    /// all of them are. `None`: it may leave.
    #[inline]
    #[must_use]
    pub fn gate(
        &self,
        slot: Slot,
        namespace: Option<NamespaceId>,
        keys: &[Key<'_>],
    ) -> Option<Seq> {
        let copied = self.copied()?;
        let gate = match keys {
            [key] => copied.replicas.gate(slot, &[hash_of(key.at.hash)]),
            [] => copied.replicas.gate(slot, &[0]),
            keys => {
                let hashes: Vec<u64> = keys.iter().map(|key| hash_of(key.at.hash)).collect();
                copied.replicas.gate(slot, &hashes)
            }
        };
        let waits = |_: &Seq| {
            copied.ack_of(namespace) != AckMode::Relaxed
                || copied.replicas.is_lagging(slot, copied.now)
        };
        gate.filter(waits)
    }

    /// Has the other copies of `slot` confirm that this member is its primary, if `namespace` wants that of what was just
    /// read: the operation that they are to acknowledge.
    pub fn confirm(&mut self, slot: Slot, namespace: Option<NamespaceId>, now: Now) -> Option<Seq> {
        self.log.begin(now);
        let clock_us = self.log.now_of(slot, now).unix_micros;
        let version = self.log.versions[slot.index() >> self.log.shards_log2].0;
        let copied = self.copied_mut()?;
        if copied.ack_of(namespace) != AckMode::Confirm || !copied.replicas.is_followed(slot) {
            return None;
        }
        if copied.replicas.last_unsent(slot).is_none() {
            let writer = Writer::new(UnixTime(clock_us / 1000));
            let stamp = Stamp { clock_us, version };
            copied.take(slot, writer, Touched::One(TOUCHES_NOTHING), stamp);
        }
        let last = copied.replicas.last(slot);
        (last > copied.replicas.commit(slot)).then_some(last)
    }

    /// Whether what a probe finds has to be confirmed before it is told.
    #[inline]
    pub(in crate::shard) fn must_confirm(&self, copied: &Copied, probe: &Probe) -> bool {
        !copied.is_all_strict() && copied.confirms(self.shard.namespace_of(probe))
    }

    /// Lends what was read of `slot`; see [`ringhold_cluster::replication::Replicas::lend`].
    pub fn lend(&mut self, slot: Slot, now: Now) -> Option<Duration> {
        self.copied_mut()?.replicas.lend(slot, now.instant)
    }

    /// Notes that a write waits for what is lent; see [`ringhold_cluster::replication::Replicas::recall`].
    pub fn recall(&mut self, slot: Slot, now: Now, is_new: bool) {
        if let Some(copied) = self.copied_mut() {
            copied.replicas.recall(slot, now.instant, is_new);
        }
    }

    /// Lends nothing while a command goes through all slots.
    pub fn suspend_loans(&mut self, now: Now) {
        if let Some(copied) = self.copied_mut() {
            copied.replicas.suspend_loans(now.instant);
        }
    }

    /// Has a reply wait for `gate`; see [`ringhold_cluster::replication::Replicas::wait`].
    pub fn wait(&mut self, slot: Slot, gate: Seq, ticket: Ticket, is_write: bool) {
        if let Some(copied) = self.copied_mut() {
            copied.replicas.wait(slot, gate, (ticket, is_write), &mut copied.out);
        }
    }

    /// Takes a reply that waits out of the queue. Whether it was there.
    pub fn give_up(&mut self, slot: Slot, ticket: Ticket) -> bool {
        self.copied_mut().is_some_and(|copied| copied.replicas.give_up(slot, ticket))
    }
}
