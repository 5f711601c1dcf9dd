//! Giving a slot's data to a member that is being filled (section 9).
//!
//! The store is walked in bounded steps between the operations of clients. An entry is read and sent in one step, and an
//! operation is sent in the step that applies it, on the same stream: of two messages about a key the later one is the
//! newer state, so the order of the walk does not matter.

use ringhold_types::id::{Epoch, MapIdx, Member, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};
use smallvec::SmallVec;

use super::replica::{Follower, Phase, Primary, Role, Transfer};
use super::slow_backups::LATE;
use super::{Outbox, Replicas, SlotStore, TRANSFER_STALL};
use crate::map::{FILLING_MAX, TransferTarget};
use crate::replication::effect_buffer::EffectBytes;
use crate::replication::message::{Body, Message};
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};

/// The most steps of a walk that a slot gets at a time: others have a turn as well.
const STEPS_MAX: usize = 64;

/// Bytes a microsecond that the slowest connection between nodes carries.
const SLOW_RATE: usize = 5;

impl Primary {
    /// Sends an operation that was executed to those that are being filled.
    pub(super) fn send_to_filling(&mut self, slot: Slot, effect: &EffectBytes, out: &mut Outbox) {
        for transfer in self.transfers.iter_mut().filter(|transfer| !transfer.is_refused()) {
            transfer.parts += 1;
            let (sid, number) = (transfer.sid, transfer.parts);
            let body = Body::TransferPart { sid, number, effect: effect.clone() };
            out.messages.push((transfer.member, Message { slot, body }));
        }
    }
}

impl Replicas {
    /// Whether there is anything for [`Replicas::transfer`].
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        !self.moving.is_empty()
    }

    /// Sends data of slots to those that are being filled, while `len_left` bytes are more than none: it takes off what it sends,
    /// in whole steps, and may end below zero.
    pub fn transfer(
        &mut self,
        now: Instant,
        len_left: &mut isize,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let mut moving = SmallVec::<[usize; 32]>::new();
        self.moving.list(&mut moving);
        // Where it stopped: slots whose member is silent begin anew, and must not keep the others from their turn.
        let next = moving.partition_point(|&idx| idx < self.moving_next);
        moving.rotate_left(next);
        for idx in moving {
            if *len_left <= 0 {
                return;
            }
            self.moving_next = idx;
            let slot = self.slot_at(idx);
            let transfers = self.replica(slot).transfers();
            let count = transfers.len();
            let is_serving =
                matches!(self.role(slot), Role::Primary(Phase::Serving | Phase::Quiesce(_)));
            if !is_serving || transfers.iter().all(|transfer| transfer.is_refused()) {
                self.moving.remove(idx);
                continue;
            }
            for transfer in (0..count).rev() {
                self.go_on(now, (slot, transfer), len_left, store, out);
            }
        }
    }

    /// Begins the transfers that the map asks for, and ends those that stand still.
    pub(super) fn begin_transfers(&mut self, now: Instant, slot: Slot, out: &mut Outbox) {
        self.drop_stalled(now, slot);
        // What was kept for who follows no longer may hold up writes.
        self.try_commit(slot, out);
        for _ in 0..FILLING_MAX {
            let Some(filling) = self.next_to_fill(slot) else { return };
            self.start_transfer(slot, filling, out);
        }
    }

    /// A member that is to be filled and whose transfer has not begun. One that has begun needs no tick: thousands wait for
    /// their turn to be sent.
    pub(super) fn next_to_fill(&self, slot: Slot) -> Option<TransferTarget> {
        let mut filling = self.view.map.slot(slot).filling.iter();
        let next = filling.find(|filling| {
            // A7: a required member has everything, and would lose it.
            !self.replica(slot).knows(filling.member)
                && !self.requires(slot).any(|member| member == filling.member)
        });
        next.copied()
    }

    /// A transfer whose member does not answer, or had no room, begins anew.
    fn drop_stalled(&mut self, now: Instant, slot: Slot) {
        let required = self.required(slot);
        let is_shard_full = self.tails.own >= self.tails_len_max;
        let replica = self.replica_mut(slot);
        let last = replica.tail.last().seq;
        let is_full = replica.is_tail_full() || is_shard_full;
        let Some(primary) = &mut replica.primary else { return };
        let is_late = |since: Instant| now.since(since) >= TRANSFER_STALL;
        // Whether the member of one that is not refused is there is found out at its end.
        primary.transfers.retain(|transfer| !transfer.refused_at.is_some_and(is_late));
        primary.followers.retain(|follower| {
            let is_behind = !follower.is_synced || follower.matched < last;
            // What it lacks is kept for it alone. Writes wait for who answers, and may catch up, but not for who is silent.
            let is_silent = now.since(follower.answered_at) > LATE;
            let is_dropped = is_behind && (is_late(follower.answered_at) || is_full && is_silent);
            required.contains(&follower.member) || !is_dropped
        });
    }

    fn start_transfer(&mut self, slot: Slot, filling: TransferTarget, out: &mut Outbox) {
        let TransferTarget { member, transfer_id: stint } = filling;
        let sid = self.next_sid();
        let ver = self.view.map.slot(slot).ver;
        let replica = self.replica_mut(slot);
        let (epoch, generation) = (replica.promised, replica.generation);
        let Some(primary) = &mut replica.primary else { return };
        let transfer = Transfer {
            member,
            transfer_id: stint,
            sid,
            cursor: None,
            parts: 0,
            step_len: 0,
            refused_at: None,
        };
        if primary.transfers.len() >= FILLING_MAX {
            return;
        }
        primary.transfers.push(transfer);
        self.moving.insert(self.index(slot));
        let body = Body::TransferStart { epoch, generation, sid, ver, transfer_id: stint };
        out.messages.push((member, Message { slot, body }));
    }

    /// Sends entries of one transfer while there are bytes left for it.
    fn go_on(
        &mut self,
        now: Instant,
        (slot, idx): (Slot, usize),
        len_left: &mut isize,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let Some(primary) = &mut self.replica_mut(slot).primary else { return };
        let transfer = &mut primary.transfers[idx];
        let (member, sid) = (transfer.member, transfer.sid);
        if transfer.is_refused() {
            return;
        }
        for _ in 0..STEPS_MAX {
            if *len_left <= 0 {
                return;
            }
            let left = *len_left;
            let next = store.scan(slot, transfer.cursor, &mut |effect| {
                *len_left -= isize::try_from(effect.len()).unwrap_or(isize::MAX);
                transfer.parts += 1;
                let body = Body::TransferPart { sid, number: transfer.parts, effect };
                out.messages.push((member, Message { slot, body }));
            });
            transfer.cursor = next;
            transfer.step_len = left.abs_diff(*len_left);
            if next.is_none() {
                return self.finish_transfer(now, (slot, idx), store, out);
            }
        }
    }

    /// Ends a transfer: the member follows from the commit on.
    fn finish_transfer(
        &mut self,
        now: Instant,
        (slot, idx): (Slot, usize),
        store: &impl SlotStore,
        out: &mut Outbox,
    ) {
        let replica = self.replica_mut(slot);
        let mut commit = replica.commit;
        if without(Rule::TransferTail) {
            commit = replica.tail.last().seq;
        }
        let Some(base) = replica.tail.at(commit) else { return };
        let tail = replica.tail.after(commit, usize::MAX);
        let Some(primary) = &mut replica.primary else { return };
        let Transfer { member, transfer_id: stint, sid, parts, step_len, .. } =
            primary.transfers.remove(idx);
        // A long value is on its way for a while before the end of the transfer arrives.
        let under_way = Duration::from_micros((step_len / SLOW_RATE) as u64);
        primary.followers.push(Follower {
            member,
            sid,
            transfer_id: stint,
            next: Seq(commit.0 + tail.len() as u64).next(),
            matched: commit,
            told: commit,
            is_synced: false,
            sent_at: now,
            answered_at: now.after(under_way),
            timed: None,
            owes_since: now,
        });
        let stamp = store.stamp(slot);
        let body = Body::TransferDone { sid, number: parts + 1, base, tail, stamp };
        out.messages.push((member, Message { slot, body }));
        self.agenda.await_answer(self.index(slot));
    }

    /// There is a new connection to `member`; what was on its way may be lost, and is sent again at once.
    pub fn reconnected(&mut self, now: Instant, member: Member, out: &mut Outbox) {
        let mut busy = Vec::new();
        self.agenda.busy().list(&mut busy);
        self.moving.list(&mut busy);
        busy.sort_unstable();
        busy.dedup();
        for idx in busy {
            let slot = self.slot_at(idx);
            let epoch = self.replica(slot).promised;
            let is_required = self.requires(slot).any(|required| required == member);
            let Some(primary) = &mut self.replica_mut(slot).primary else { continue };
            let count = primary.transfers.len() + primary.followers.len();
            primary.transfers.retain(|transfer| transfer.member != member);
            // The end of its transfer was lost, or the answer to that.
            primary.followers.retain(|follower| {
                let is_filled = follower.is_synced || follower.transfer_id == MapIdx(0);
                follower.member != member || is_filled || is_required
            });
            mark("session.reconnected");
            let begins_anew = primary.transfers.len() + primary.followers.len() < count;
            let mut unsynced = None;
            for follower in primary.followers.iter_mut().filter(|other| other.member == member) {
                follower.next = follower.matched.next();
                unsynced = (!follower.is_synced).then_some(follower.sid);
            }
            if begins_anew {
                self.agenda.wake(idx);
            }
            if let Some(sid) = unsynced.filter(|_| epoch > Epoch(0)) {
                self.send_sync(slot, (member, sid), out);
            }
            self.send_operations(now, slot, out);
        }
    }
}
