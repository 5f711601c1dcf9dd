//! The backup side of replication: following a primary, applying its operations and discarding
//! stale data (docs/design/replication.md, sections 6.3, 7.2 and 7.3).

use ringhold_types::id::{Generation, MapIdx, Member, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

use super::log::TOUCHES_ALL;
use super::received::{PartHeader, Replicate, Session, SessionHeader, TransferDone};
use super::replica::Role;
use super::{ApplyError, OUT_OF_MEMORY_TIMEOUT, Outbox, Replicas, SlotStore, StoreRole};
use crate::map::SlotConfig;
use crate::replication::effect_buffer::EffectBytes;
use crate::replication::message::{Body, Message, ScanRange};
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};

/// Maximum bytes of operations in one `Fetched` reply. The new primary fetches the rest with
/// further requests.
const FETCHED_LEN_MAX: usize = 256 << 10;

impl Replicas {
    /// Applies a slot configuration under which this member neither becomes nor remains the
    /// primary.
    pub(super) fn follow_map(
        &mut self,
        slot: Slot,
        config: &SlotConfig,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let me = self.view.me;
        let was_primary = self.replica(slot).primary.is_some();
        if was_primary && config.epoch >= self.replica(slot).promised {
            self.step_down(slot, out);
            store.set_role(slot, StoreRole::Backup);
        }
        if !without(Rule::Sealing) {
            // Seal the replica: it acknowledges nothing from older epochs from now on.
            self.promise(slot, config.epoch);
        }
        let replica = self.replica(slot);
        if replica.primary.is_some() || config.ver < replica.auth_ver && !without(Rule::AuthVer) {
            // This configuration is older than the one that the current session is based on.
            return;
        }
        let transfer_id = replica.transfer_id;
        let is_in_sync = config.isr.contains(&me);
        let is_transfer_target = config
            .transfer_id_of(me)
            .is_some_and(|current| current == transfer_id || without(Rule::TransferIds));
        if !is_in_sync && !is_transfer_target {
            if replica.role != Role::Idle {
                self.leave(slot, store);
            }
        } else if is_in_sync
            && replica.generation == config.generation
            && replica.role != Role::Backup
        {
            self.invalidate(slot, "A5", store, out);
        }
    }

    /// Returns the generation of this member's data of `slot`, if it has a whole replica.
    #[must_use]
    pub fn held_generation(&self, slot: Slot) -> Option<Generation> {
        let replica = self.replica(slot);
        matches!(replica.role, Role::Backup | Role::Primary(_)).then_some(replica.generation)
    }

    /// Gives up the replica role and discards the slot's data.
    pub(super) fn become_idle(&mut self, slot: Slot, store: &mut impl SlotStore) {
        let replica = self.replica_mut(slot);
        replica.role = Role::Idle;
        replica.follows = None;
        replica.clear_log();
        store.clear(slot);
        store.set_role(slot, StoreRole::Nothing);
    }

    fn send_stale(&self, slot: Slot, to: Member, out: &mut Outbox) {
        let body = Body::Stale { promised: self.replica(slot).promised };
        out.messages.push((to, Message::new(slot, body)));
    }

    /// Handles `Sync`, with which a primary opens a session.
    pub(super) fn on_sync(
        &mut self,
        session: Session,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let Session { slot, from, .. } = session;
        let replica = self.replica(slot);
        if session.epoch < replica.promised {
            return self.send_stale(slot, from, out);
        }
        let is_same = session.epoch == replica.promised && replica.follows == Some(from);
        if is_same && session.sid < replica.sid || session.generation != replica.generation {
            // Ignore an old session or another generation. In the second case the new map will
            // arrive, and the primary repeats its `Sync`.
            return;
        }
        if session.epoch > replica.promised {
            if replica.primary.is_some() {
                self.step_down(slot, out);
                store.set_role(slot, StoreRole::Backup);
            }
            // The local map does not show this primary yet. The previous one is therefore unknown,
            // and the fence must cover the leases granted to every node.
            mark("fence.ahead-of-map");
            let granted = self.view.leases.granted_until_max();
            let replica = self.replica_mut(slot);
            replica.fence_until = replica.fence_until.max(granted);
            replica.promised = session.epoch;
        }
        let replica = self.replica_mut(slot);
        if replica.role != Role::Backup {
            return;
        }
        if !is_same {
            // The operation that did not fit came from the previous primary and may never be sent
            // again.
            replica.full_since = None;
        }
        replica.follows = Some(from);
        replica.sid = session.sid;
        replica.auth_ver = replica.auth_ver.max(session.ver);
        let body =
            Body::SyncAck { epoch: session.epoch, sid: session.sid, last: replica.log.last() };
        out.messages.push((from, Message::new(slot, body)));
    }

    /// Handles `Fetch`, with which a new primary requests operations that it lacks.
    pub(super) fn on_fetch(
        &mut self,
        header: SessionHeader,
        first: Seq,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let SessionHeader { slot, from, epoch, sid } = header;
        let replica = self.replica(slot);
        let is_valid_request = epoch == replica.promised
            && replica.follows == Some(from)
            && replica.sid == sid
            && replica.role == Role::Backup
            && first <= replica.log.last().seq;
        // A request at or below the commit is either stale or from a primary that lacks committed
        // operations. That primary detects the violation itself.
        if !is_valid_request || first <= replica.commit {
            return;
        }
        if first <= replica.log.base().seq {
            return self.invalidate(slot, "A4", store, out);
        }
        let operations = replica.log.after(first.previous(), FETCHED_LEN_MAX);
        let body = Body::Fetched { epoch, sid, from: first, operations };
        out.messages.push((from, Message::new(slot, body)));
    }

    /// Handles `Replicate`: applies the primary's operations and acknowledges them.
    pub(super) fn on_replicate(
        &mut self,
        now: Instant,
        header: SessionHeader,
        replicate: Replicate<'_>,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let SessionHeader { slot, from, epoch, sid } = header;
        let Replicate { prev, operations, commit, stamp } = replicate;
        let replica = self.replica(slot);
        if epoch < replica.promised && !without(Rule::Sealing) {
            return self.send_stale(slot, from, out);
        }
        let is_ours = replica.follows == Some(from) && replica.sid == sid
            || without(Rule::SessionIds)
            || without(Rule::Sealing);
        if epoch > replica.promised || replica.role != Role::Backup || !is_ours {
            return;
        }
        let last = replica.log.last().seq;
        if prev.seq > last && replica.full_since.is_some() {
            // The gap is due to lack of memory. Wait for the primary's timed retransmission, when
            // memory may be available.
            return;
        }
        if prev.seq > last {
            let body = Body::Gap { epoch, sid, last };
            return out.messages.push((from, Message::new(slot, body)));
        }
        if prev.seq >= replica.log.base().seq && replica.log.at(prev.seq) != Some(prev) {
            return self.invalidate(slot, "A1", store, out);
        }
        let has_operations = !operations.is_empty();
        if !self.apply_operations(now, slot, replicate, store, out) {
            return;
        }
        store.observe(slot, stamp);
        let (replica, spares) = self.replica_with_spares(slot);
        let last = replica.log.last().seq;
        replica.commit = replica.commit.max(commit.min(last));
        replica.trim(spares);
        let is_timed_out = replica.full_since.is_some_and(|since| {
            // A busy primary evicts nothing for this backup.
            self.view.busy().has_passed_for([self.view.me, from], OUT_OF_MEMORY_TIMEOUT, since, now)
        });
        let body = if is_timed_out {
            mark("memory.backup-gives-up");
            Body::GaveUp { sid }
        } else if !has_operations {
            // A message that only reports the commit needs no acknowledgment.
            return;
        } else {
            Body::Ack { epoch, sid, seq: last }
        };
        out.messages.push((from, Message::new(slot, body)));
    }

    /// Applies the operations that this replica lacks. Returns false if the replica became
    /// invalid.
    fn apply_operations(
        &mut self,
        now: Instant,
        slot: Slot,
        replicate: Replicate<'_>,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) -> bool {
        let Replicate { prev, operations, commit, .. } = replicate;
        let mut seq = prev.seq;
        for operation in operations {
            seq = seq.next();
            let (replica, spares) = self.replica_with_spares(slot);
            if seq <= replica.log.last().seq {
                let known = replica.log.operation(seq);
                if known.is_some_and(|known| known != operation) {
                    self.invalidate(slot, "A1", store, out);
                    return false;
                }
                continue;
            }
            match store.apply(slot, &operation.effect) {
                Ok(()) => {
                    replica.log.push_replicated(operation, commit, spares);
                    replica.full_since = None;
                }
                Err(ApplyError::OutOfMemory) => {
                    mark("memory.backup-full");
                    replica.full_since.get_or_insert(now);
                    return true;
                }
                Err(ApplyError::Malformed) => {
                    self.invalidate(slot, "A1", store, out);
                    return false;
                }
            }
        }
        true
    }

    /// Handles `TransferStart`: discards the slot's data and prepares to receive it from the
    /// primary.
    pub(super) fn on_transfer_start(
        &mut self,
        session: Session,
        transfer_id: MapIdx,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        if self.accept_transfer(session, transfer_id, out) {
            store.clear(session.slot);
            store.set_role(session.slot, StoreRole::Backup);
        }
    }

    /// Takes the role `Syncing` in `session`, and returns whether it did. Leaves the store as it
    /// is.
    pub(super) fn accept_transfer(
        &mut self,
        session: Session,
        transfer_id: MapIdx,
        out: &mut Outbox,
    ) -> bool {
        let Session { slot, from, .. } = session;
        let config = self.view.map.slot(slot);
        // The transfer has finished or been canceled. No later map would discard its data.
        let is_over = config.ver >= session.ver
            && (config.isr.contains(&self.view.me)
                || config.transfer_id_of(self.view.me).is_none());
        let replica = self.replica(slot);
        if session.epoch < replica.promised {
            self.send_stale(slot, from, out);
            return false;
        }
        let is_old = session.epoch == replica.promised
            && replica.follows == Some(from)
            && session.sid <= replica.sid;
        if is_old || is_over || replica.primary.is_some() && session.epoch == replica.promised {
            return false;
        }
        // After a stall, the message may be read before the map that has deposed this member.
        self.step_down(slot, out);
        let replica = self.replica_mut(slot);
        replica.clear_log();
        replica.is_invalid = false;
        replica.generation = session.generation;
        replica.promised = session.epoch;
        replica.auth_ver = replica.auth_ver.max(session.ver);
        replica.transfer_id = transfer_id;
        replica.follows = Some(from);
        replica.sid = session.sid;
        replica.parts = 0;
        replica.compared = ScanRange::ALL.end;
        replica.role = Role::Syncing;
        true
    }

    /// Handles `TransferPart`: applies the next part of the slot's data.
    pub(super) fn on_transfer_part(
        &mut self,
        header: PartHeader,
        effect: &EffectBytes,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let PartHeader { slot, from, sid, .. } = header;
        let compared = self.replica(slot).compared;
        if self.is_next_part(header, store) && store.apply_part(slot, effect, compared).is_err() {
            // Abandon the transfer when memory runs out. The primary restarts it later.
            mark("memory.transfer-refused");
            let body = Body::GaveUp { sid };
            out.messages.push((from, Message::new(slot, body)));
            self.become_idle(slot, store);
        }
    }

    /// Handles `TransferDone` and becomes a backup. The log restarts at `base` with the operations
    /// in `tail`, which the transferred data already includes.
    pub(super) fn on_transfer_done(
        &mut self,
        header: PartHeader,
        done: TransferDone<'_>,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let PartHeader { slot, from, sid, .. } = header;
        let TransferDone { base, tail, stamp } = done;
        if !self.is_next_part(header, store) {
            return;
        }
        store.observe(slot, stamp);
        let (replica, spares) = self.replica_with_spares(slot);
        replica.log.reset(base);
        replica.commit = base.seq;
        tail.iter().for_each(|it| replica.log.push(it.detached(), TOUCHES_ALL, spares));
        replica.role = Role::Backup;
        let (epoch, seq) = (replica.promised, replica.log.last().seq);
        let body = Body::Ack { epoch, sid, seq };
        out.messages.push((from, Message::new(slot, body)));
    }

    /// Returns whether this is the next part of the current transfer. A gap in the part numbers
    /// aborts the transfer.
    pub(super) fn is_next_part(&mut self, header: PartHeader, store: &mut impl SlotStore) -> bool {
        let PartHeader { slot, from, sid, number } = header;
        let replica = self.replica_mut(slot);
        if (replica.role, replica.follows, replica.sid) != (Role::Syncing, Some(from), sid) {
            return false;
        }
        replica.parts += 1;
        if number != replica.parts && !without(Rule::TransferHole) {
            self.leave(slot, store);
            return false;
        }
        true
    }
}
