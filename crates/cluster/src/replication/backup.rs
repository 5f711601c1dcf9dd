//! A slot's backup: whom it follows, what it takes, and when its data is void (sections 6.3, 7.2 and 7.3).

use ringhold_types::id::{Epoch, Generation, MapIdx, Member, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

use super::log::TOUCHES_ALL;
use super::replica::Role;
use super::{FULL_MAX, Kept, Outbox, Refused, Replicas, SlotStore};
use crate::map::SlotConfig;
use crate::replication::effect_buffer::EffectBytes;
use crate::replication::message::{Body, Message, Operations, Position, Stamp};
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};

/// The most bytes of operations that an answer to a new primary carries; it asks for the rest.
const FETCHED_LEN_MAX: usize = 256 << 10;

/// What opens a session.
#[derive(Clone, Copy, Debug)]
pub(super) struct Session {
    pub(super) epoch: Epoch,
    pub(super) generation: Generation,
    pub(super) sid: u64,
    pub(super) ver: MapIdx,
}

/// What comes with operations.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub(super) epoch: Epoch,
    pub(super) sid: u64,
    pub(super) prev: Position,
    pub(super) commit: Seq,
    pub(super) stamp: Stamp,
}

impl Replicas {
    /// Acts on a configuration in which this member is not a primary that goes on.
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
            store.set_kept(slot, Kept::Backup);
        }
        if !without(Rule::Sealing) {
            // Sealed: nothing of older epochs is acknowledged from here on.
            self.promise(slot, config.epoch);
        }
        let replica = self.replica(slot);
        if replica.primary.is_some() || config.ver < replica.auth_ver && !without(Rule::AuthVer) {
            // The session that is followed is of a newer configuration.
            return;
        }
        let transfer_id = replica.transfer_id;
        let is_in_sync = config.isr.contains(&me);
        let is_being_filled = config
            .transfer_id_of(me)
            .is_some_and(|current| current == transfer_id || without(Rule::Stints));
        if !is_in_sync && !is_being_filled {
            if replica.role != Role::Idle {
                self.become_idle(slot, store);
            }
        } else if is_in_sync
            && replica.generation == config.generation
            && replica.role != Role::Backup
        {
            self.void(slot, "A5", store, out);
        }
    }

    /// This member's data of the slot is void.
    pub(super) fn become_idle(&mut self, slot: Slot, store: &mut impl SlotStore) {
        let replica = self.replica_mut(slot);
        replica.role = Role::Idle;
        replica.follows = None;
        replica.forget();
        store.clear(slot);
        store.set_kept(slot, Kept::Nothing);
    }

    fn say_stale(&self, (slot, to): (Slot, Member), out: &mut Outbox) {
        let body = Body::Stale { promised: self.replica(slot).promised };
        out.messages.push((to, Message { slot, body }));
    }

    /// A primary opens a session.
    pub(super) fn on_sync(
        &mut self,
        (slot, from): (Slot, Member),
        session: Session,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let replica = self.replica(slot);
        if session.epoch < replica.promised {
            return self.say_stale((slot, from), out);
        }
        let is_same = session.epoch == replica.promised && replica.follows == Some(from);
        if is_same && session.sid < replica.sid || session.generation != replica.generation {
            // Another generation: the map that says so is on its way, and asks this again.
            return;
        }
        if session.epoch > replica.promised {
            if replica.primary.is_some() {
                self.step_down(slot, out);
                store.set_kept(slot, Kept::Backup);
            }
            // A primary that the map does not know yet: what was granted to anybody may have to run out.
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
            // What had no room was the one before's, and may never have been.
            replica.full_since = None;
        }
        replica.follows = Some(from);
        replica.sid = session.sid;
        replica.auth_ver = replica.auth_ver.max(session.ver);
        let body =
            Body::SyncAck { epoch: session.epoch, sid: session.sid, last: replica.tail.last() };
        out.messages.push((from, Message { slot, body }));
    }

    /// A new primary lacks operations that this backup has.
    pub(super) fn on_fetch(
        &mut self,
        (slot, from): (Slot, Member),
        (epoch, sid, first): (Epoch, u64, Seq),
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let replica = self.replica(slot);
        let is_asked = epoch == replica.promised
            && replica.follows == Some(from)
            && replica.sid == sid
            && replica.role == Role::Backup
            && first <= replica.tail.last().seq;
        // At or below the commit it is late, or the asker lacks what it must have; it will find that out itself.
        if !is_asked || first <= replica.commit {
            return;
        }
        if first <= replica.tail.base().seq {
            return self.void(slot, "A4", store, out);
        }
        let operations = replica.tail.after(first.before(), FETCHED_LEN_MAX);
        let body = Body::Fetched { epoch, sid, from: first, operations };
        out.messages.push((from, Message { slot, body }));
    }

    /// Operations of the primary that this backup follows.
    pub(super) fn on_replicate(
        &mut self,
        now: Instant,
        (slot, from): (Slot, Member),
        (head, operations): (Head, &Operations),
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let replica = self.replica(slot);
        let Head { epoch, sid, prev, commit, stamp } = head;
        if epoch < replica.promised && !without(Rule::Sealing) {
            return self.say_stale((slot, from), out);
        }
        let is_ours = replica.follows == Some(from) && replica.sid == sid
            || without(Rule::SessionIds)
            || without(Rule::Sealing);
        if epoch > replica.promised || replica.role != Role::Backup || !is_ours {
            return;
        }
        let last = replica.tail.last().seq;
        if prev.seq > last && replica.full_since.is_some() {
            // What is missing comes again by itself, when there may be room.
            return;
        }
        if prev.seq > last {
            let body = Body::Gap { epoch, sid, last };
            return out.messages.push((from, Message { slot, body }));
        }
        if prev.seq >= replica.tail.base().seq && replica.tail.at(prev.seq) != Some(prev) {
            return self.void(slot, "A1", store, out);
        }
        let is_any = !operations.is_empty();
        if !self.take_operations(now, (slot, prev.seq), (operations, commit), store, out) {
            return;
        }
        store.observe(slot, stamp);
        let (replica, spares) = self.replica_with_spares(slot);
        let last = replica.tail.last().seq;
        replica.commit = replica.commit.max(commit.min(last));
        replica.trim(spares);
        let is_over = replica.full_since.is_some_and(|since| now.since(since) >= FULL_MAX);
        let body = if is_over {
            mark("room.backup-gives-up");
            Body::GaveUp { sid }
        } else if !is_any {
            // Who is only told what is committed has acknowledged it before.
            return;
        } else {
            Body::Ack { epoch, sid, seq: last }
        };
        out.messages.push((from, Message { slot, body }));
    }

    /// Applies the operations after `before` that this copy does not have; false: the copy is void.
    fn take_operations(
        &mut self,
        now: Instant,
        (slot, before): (Slot, Seq),
        (operations, commit): (&Operations, Seq),
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) -> bool {
        let mut seq = before;
        for operation in operations {
            seq = seq.next();
            let (replica, spares) = self.replica_with_spares(slot);
            if seq <= replica.tail.last().seq {
                let known = replica.tail.operation(seq);
                if known.is_some_and(|known| known != operation) {
                    self.void(slot, "A1", store, out);
                    return false;
                }
                continue;
            }
            match store.apply(slot, &operation.effect) {
                Ok(()) => {
                    replica.tail.follow(operation, commit, spares);
                    replica.full_since = None;
                }
                Err(Refused::NoRoom) => {
                    mark("room.backup-full");
                    replica.full_since.get_or_insert(now);
                    return true;
                }
                Err(Refused::Malformed) => {
                    self.void(slot, "A1", store, out);
                    return false;
                }
            }
        }
        true
    }

    /// The slot's data is going to come; what is here is void.
    pub(super) fn on_transfer_start(
        &mut self,
        (slot, from): (Slot, Member),
        session: Session,
        transfer_id: MapIdx,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let config = self.view.map.slot(slot);
        let is_in_sync = config.ver >= session.ver && config.isr.contains(&self.view.me);
        let replica = self.replica(slot);
        if session.epoch < replica.promised {
            return self.say_stale((slot, from), out);
        }
        let is_old = session.epoch == replica.promised
            && replica.follows == Some(from)
            && session.sid <= replica.sid;
        if is_old || is_in_sync || replica.primary.is_some() {
            return;
        }
        let replica = self.replica_mut(slot);
        replica.forget();
        replica.is_void = false;
        replica.generation = session.generation;
        replica.promised = session.epoch;
        replica.auth_ver = replica.auth_ver.max(session.ver);
        replica.transfer_id = transfer_id;
        replica.follows = Some(from);
        replica.sid = session.sid;
        replica.parts = 0;
        replica.role = Role::Filling;
        store.clear(slot);
        store.set_kept(slot, Kept::Backup);
    }

    /// A part of the slot's data.
    pub(super) fn on_transfer_part(
        &mut self,
        at: (Slot, Member),
        part: (u64, u64),
        effect: &EffectBytes,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let (slot, from) = at;
        if self.is_next_part(at, part, store) && store.apply(slot, effect).is_err() {
            // Without room there is no transfer; the primary begins anew later.
            mark("room.transfer-refused");
            let body = Body::GaveUp { sid: part.0 };
            out.messages.push((from, Message { slot, body }));
            self.become_idle(slot, store);
        }
    }

    /// The slot's data is complete up to `base`, with `tail` in it already.
    pub(super) fn on_transfer_done(
        &mut self,
        at: (Slot, Member),
        part: (u64, u64),
        (base, tail, stamp): (Position, &Operations, Stamp),
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        if !self.is_next_part(at, part, store) {
            return;
        }
        let (slot, from) = at;
        store.observe(slot, stamp);
        let (replica, spares) = self.replica_with_spares(slot);
        replica.tail.reset(base);
        replica.commit = base.seq;
        tail.iter().for_each(|it| replica.tail.push(it.apart(), TOUCHES_ALL, spares));
        replica.role = Role::Backup;
        let (epoch, seq) = (replica.promised, replica.tail.last().seq);
        let body = Body::Ack { epoch, sid: part.0, seq };
        out.messages.push((from, Message { slot, body }));
    }

    /// Whether this is the part that is due of the transfer that fills this copy; a hole voids it.
    fn is_next_part(
        &mut self,
        (slot, from): (Slot, Member),
        (sid, number): (u64, u64),
        store: &mut impl SlotStore,
    ) -> bool {
        let replica = self.replica_mut(slot);
        if (replica.role, replica.follows, replica.sid) != (Role::Filling, Some(from), sid) {
            return false;
        }
        replica.parts += 1;
        if number != replica.parts && !without(Rule::TransferHole) {
            self.become_idle(slot, store);
            return false;
        }
        true
    }
}
