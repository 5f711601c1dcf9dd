//! A slot's primary: how it becomes one, executes, commits, and stops (sections 6.1 to 6.4 and 7).

use std::sync::Arc;

use ringhold_types::id::{Epoch, MapIdx, Member, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

use super::hot_key_leases::LENT_MAX;
use super::log::{Gated, TOUCHES_ALL};
use super::replica::{Follower, Needs, Phase, Role};
use super::slow_backups::LATE;
use super::{
    Event, Executed, Kept, Outbox, RESEND_AFTER, Refused, Release, Replicas, Required, SlotStore,
    Ticket, Want,
};
use crate::map::SlotConfig;
use crate::replication::message::{Body, Message, Operation, Operations, Position};
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};

/// The most bytes of operations that one message carries; a single longer one goes alone.
const MESSAGE_LEN_MAX: usize = 256 << 10;

impl Replicas {
    /// Acts on a changed configuration of `slot`: in the map that was acted on before it was `old`.
    pub(super) fn configure(
        &mut self,
        now: Instant,
        (slot, old): (Slot, &SlotConfig),
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let map = self.map();
        let config = map.slot(slot);
        if old.ver != config.ver
            && let Some(primary) = &mut self.replica_mut(slot).primary
        {
            primary.pending_add.clear();
            primary.want = None;
        }
        self.note_needs(slot);
        if config.epoch != old.epoch {
            self.raise_fence(now, slot, (old, config));
        }
        let me = self.view.me;
        let is_in_sync = config.isr.contains(&me);
        if self.replica(slot).is_void {
            let is_reset = config.generation != self.replica(slot).generation;
            // Who has promised an epoch does not become its primary. A void copy may only where the slot begins anew with it.
            if !(is_in_sync && is_reset) {
                self.promise(slot, config.epoch);
            }
            if is_in_sync && !is_reset {
                self.wake(slot);
                return;
            }
            self.replica_mut(slot).is_void = false;
        }
        if config.primary == Some(me) && config.epoch > self.replica(slot).promised {
            self.become_primary(now, slot, config, store, out);
        } else if config.primary == Some(me) && self.replica(slot).primary.is_some() {
            self.go_on_as_primary(now, slot, config, store, out);
        } else {
            self.follow_map(slot, config, store, out);
        }
    }

    /// What was granted to primaries before this epoch must run out before this member serves (section 7.1).
    fn raise_fence(&mut self, now: Instant, slot: Slot, (old, config): (&SlotConfig, &SlotConfig)) {
        let leases = &self.view.leases;
        let is_one_step = config.epoch == old.epoch.next();
        let is_proven = old.primary.is_none_or(|primary| self.view.map.is_proven_dead(primary));
        let (until, arm) = match old.primary {
            _ if !is_one_step => (leases.granted_until_max(), "fence.steps-unseen"),
            _ if config.is_clean => (Instant(0), "fence.clean"),
            Some(primary) if !is_proven => (leases.granted_until(primary.node), "fence.granted"),
            // What it lent may outlive it for a moment.
            _ => (now.after(LENT_MAX), "fence.proven-dead"),
        };
        if config.primary == Some(self.view.me) {
            mark(arm);
        }
        let replica = self.replica_mut(slot);
        replica.fence_until = replica.fence_until.max(until);
    }

    fn become_primary(
        &mut self,
        now: Instant,
        slot: Slot,
        config: &SlotConfig,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        self.step_down(slot, out);
        let is_reset = self.replica(slot).generation != config.generation;
        if is_reset {
            self.replica_mut(slot).forget();
            self.replica_mut(slot).generation = config.generation;
            store.clear(slot);
        } else if self.replica(slot).role != Role::Backup {
            // A5: the map says that this member holds everything, and it does not.
            self.promise(slot, config.epoch);
            return self.void(slot, "A5", store, out);
        }
        let replica = self.replica_mut(slot);
        replica.promised = config.epoch;
        replica.follows = None;
        replica.full_since = None;
        replica.role = Role::Primary(Phase::Fence);
        replica.primary = Some(Box::default());
        self.note_needs(slot);
        store.set_kept(slot, Kept::Primary);
        self.wake(slot);
        self.advance(now, slot, store, out);
    }

    /// The slots that [`Replicas::may_read`] lets be read at `now`. It looks at all, which takes some tenths of a millisecond for those of a node.
    pub fn readable(&self, now: Instant) -> impl Iterator<Item = Slot> {
        let roles = self.slots.iter().map(|replica| replica.role).enumerate();
        let serving = roles.filter(|(_, role)| *role == Role::Primary(Phase::Serving));
        let slots = serving.map(|(idx, _)| self.slot_at(idx));
        slots.filter(move |&slot| self.may_read(slot, now).is_ok())
    }

    fn go_on_as_primary(
        &mut self,
        now: Instant,
        slot: Slot,
        config: &SlotConfig,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let required = self.required(slot);
        let replica = self.replica_mut(slot);
        let Some(primary) = &mut replica.primary else { return };
        primary.gave_up.retain(|member| config.isr.contains(member));
        let is_listed = |member: Member, transfer_id: Option<MapIdx>| {
            required.contains(&member)
                || transfer_id.is_some() && config.transfer_id_of(member) == transfer_id
        };
        let ends = |member: Member, transfer_id: MapIdx| {
            !without(Rule::Stints) && !is_listed(member, Some(transfer_id))
        };
        primary.transfers.retain(|transfer| !ends(transfer.member, transfer.transfer_id));
        primary.followers.retain(|follower| {
            required.contains(&follower.member)
                || config.transfer_id_of(follower.member).is_some_and(|transfer_id| {
                    follower.transfer_id == transfer_id || without(Rule::Stints)
                })
        });
        // One follower is kept in place again; in the memory that two have needed it would be a cache miss for each write.
        primary.followers.shrink_to_fit();
        if let Role::Primary(Phase::Quiesce(to)) = replica.role
            && !config.isr.contains(&to)
        {
            replica.role = Role::Primary(Phase::Serving);
            out.events.push(Event::Ready { slot });
        }
        self.wake(slot);
        self.advance(now, slot, store, out);
        self.try_commit(slot, out);
    }

    /// Gives up being primary: what was executed and not acknowledged is in doubt, what was not executed goes elsewhere.
    pub(super) fn step_down(&mut self, slot: Slot, out: &mut Outbox) {
        let replica = self.replica_mut(slot);
        if replica.primary.take().is_none() {
            return;
        }
        replica.role = Role::Backup;
        replica.needs = Needs::ByMap;
        replica.follows = None;
        while let Some(gated) = replica.tail.release(Seq(u64::MAX)) {
            let release = when_deposed(gated.is_write);
            out.events.push(Event::Release { ticket: gated.ticket, release });
        }
        out.events.push(Event::Deposed { slot });
    }

    /// Goes from the fence to the making equal of logs, and from there to serving, as far as it is due.
    pub(super) fn advance(
        &mut self,
        now: Instant,
        slot: Slot,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let fence_until = self.replica(slot).fence_until;
        let is_due = now > fence_until || without(Rule::Fence);
        if self.replica(slot).role == Role::Primary(Phase::Fence) && is_due {
            self.replica_mut(slot).role = Role::Primary(Phase::Sync);
            for member in self.required(slot) {
                self.open_session(now, slot, member, out);
            }
        }
        if self.replica(slot).role != Role::Primary(Phase::Sync) {
            return;
        }
        let required = self.required(slot);
        let (replica, spares) = self.replica_with_spares(slot);
        let last = replica.tail.last().seq;
        let Some(primary) = &replica.primary else { return };
        let is_equal = |member: &Member| {
            let follower = primary.followers.iter().find(|follower| follower.member == *member);
            follower.is_some_and(|follower| {
                follower.is_synced && (follower.matched == last || without(Rule::LongestLog))
            })
        };
        if required.iter().all(is_equal) {
            replica.role = Role::Primary(Phase::Serving);
            replica.commit = last;
            replica.trim(spares);
            store.set_kept(slot, Kept::Primary);
            out.events.push(Event::Ready { slot });
        }
    }

    fn open_session(&mut self, now: Instant, slot: Slot, member: Member, out: &mut Outbox) {
        let sid = self.next_sid();
        let commit = self.replica(slot).commit;
        let Some(primary) = &mut self.replica_mut(slot).primary else { return };
        primary.followers.retain(|follower| follower.member != member);
        primary.followers.push(Follower {
            member,
            sid,
            transfer_id: MapIdx(0),
            next: commit.next(),
            matched: commit,
            told: Seq(0),
            is_synced: false,
            sent_at: now,
            answered_at: now,
            timed: None,
            owes_since: now,
        });
        self.send_sync(slot, (member, sid), out);
    }

    pub(super) fn send_sync(&self, slot: Slot, (member, sid): (Member, u64), out: &mut Outbox) {
        let replica = self.replica(slot);
        let (epoch, generation) = (replica.promised, replica.generation);
        let body = Body::Sync { epoch, generation, sid, ver: self.view.map.slot(slot).ver };
        out.messages.push((member, Message { slot, body }));
    }

    /// Whether another member has, or is being given, a copy of `slot` from this primary. While nobody is, there is
    /// nobody to tell what was executed, and nothing has to be appended.
    #[must_use]
    pub fn is_followed(&self, slot: Slot) -> bool {
        let replica = self.replica(slot);
        let Some(primary) = &replica.primary else { return false };
        !primary.followers.is_empty()
            || !primary.transfers.is_empty()
            || replica.needs != Needs::Nobody
    }

    /// Takes an operation that was executed and applied to the store into the slot's order; it is sent with the next
    /// [`Replicas::flush`].
    ///
    /// # Panics
    ///
    /// Unless this member is the slot's primary: nobody else executes.
    pub fn append(&mut self, slot: Slot, executed: Executed, out: &mut Outbox) -> Seq {
        let tail = self.tail_of(slot);
        let (replica, spares) = self.replica_with_spares(slot);
        let epoch = replica.promised;
        let effect = executed.effect;
        let primary = replica.primary.as_mut().expect("only a primary executes");
        let is_alone = replica.needs == Needs::Nobody;
        if primary.is_changing {
            primary.send_to_filling(slot, &effect, out);
        }
        let is_kept = !is_alone || !primary.followers.is_empty();
        let seq = replica.tail.last().seq.next();
        let operation = Operation { epoch, effect };
        replica.tail.push(operation, executed.touched, spares);
        replica.tail.set_stamp(executed.stamp);
        spares.fetch();
        if is_alone {
            // Nobody else has to have it: who is only being filled is not waited for.
            replica.commit = seq;
            replica.trim(spares);
        }
        self.loans.written(slot);
        self.count_tail(slot, tail, out);
        if is_kept {
            let idx = self.index(slot);
            if !std::mem::replace(&mut self.slots[idx].is_unsent, true) {
                self.unsent.push(idx);
            }
            self.agenda.await_answer(idx);
        }
        seq
    }

    /// Sends what was appended since the last call: once for all that a batch of requests did.
    #[inline]
    pub fn flush(&mut self, now: Instant, out: &mut Outbox) {
        while let Some(idx) = self.unsent.pop() {
            self.slots[idx].is_unsent = false;
            self.send_operations(now, self.slot_at(idx), out);
        }
    }

    /// What a reply about `keys` (hashes as in [`Replicas::append`]; 0 among them: about the whole slot) has to wait
    /// for: the last operation on one of them that is not committed. `None`: it may leave.
    #[inline]
    #[must_use]
    pub fn gate(&self, slot: Slot, keys: &[u64]) -> Option<Seq> {
        let replica = self.replica(slot);
        if replica.commit == replica.tail.last().seq || without(Rule::OutputGate) {
            return None;
        }
        replica.tail.last_touching(keys).filter(|&seq| seq > replica.commit)
    }

    /// Has a reply wait until `gate` is committed; how it leaves is told by [`Event::Release`]. A gate that is committed
    /// releases it at once.
    pub fn wait(
        &mut self,
        slot: Slot,
        gate: Seq,
        (ticket, is_write): (Ticket, bool),
        out: &mut Outbox,
    ) {
        let replica = self.replica_mut(slot);
        match &replica.primary {
            Some(_) if gate <= replica.commit || without(Rule::OutputGate) => {
                out.events.push(Event::Release { ticket, release: Release::Done });
            }
            Some(_) if gate <= replica.tail.last().seq => {
                replica.tail.wait(Gated { gate, ticket, is_write });
                self.agenda.await_answer(self.index(slot));
            }
            // It has stepped down since the gate was read: what is committed by now may be another's.
            Some(_) | None => {
                let release = when_deposed(is_write);
                out.events.push(Event::Release { ticket, release });
            }
        }
    }

    /// Takes a reply that waits out of the queue: its time is over. Whether it was there.
    pub fn give_up(&mut self, slot: Slot, ticket: Ticket) -> bool {
        self.replica_mut(slot).tail.give_up(ticket)
    }

    /// Sends each follower that has answered what it was not sent yet.
    pub(super) fn send_operations(&mut self, now: Instant, slot: Slot, out: &mut Outbox) {
        let replica = self.replica_mut(slot);
        let (epoch, last) = (replica.promised, replica.tail.last().seq);
        let Some(primary) = &mut replica.primary else { return };
        for follower in primary.followers.iter_mut().filter(|follower| follower.is_synced) {
            while follower.next <= last {
                let before = follower.next.before();
                let Some(prev) = replica.tail.at(before) else { break };
                let operations = replica.tail.after(before, MESSAGE_LEN_MAX);
                follower.next = Seq(follower.next.0 + operations.len() as u64);
                // Once the only one that has to have them has them, they are committed: it need not be told so again.
                let is_sole = replica.needs == Needs::One(follower.member);
                let commit = if is_sole { follower.next.before() } else { replica.commit };
                follower.told = commit;
                if follower.matched >= before {
                    // What is older and not acknowledged keeps its time.
                    follower.sent_at = now;
                }
                if follower.timed.is_none() {
                    follower.timed = Some((follower.next.before(), now));
                    follower.owes_since = now;
                }
                let (sid, stamp) = (follower.sid, replica.tail.stamp());
                let body = Body::Replicate { epoch, sid, prev, operations, commit, stamp };
                out.messages.push((follower.member, Message { slot, body }));
            }
        }
    }

    /// Moves the commit as far as every required member is, and lets go the replies that waited for it.
    pub(super) fn try_commit(&mut self, slot: Slot, out: &mut Outbox) {
        let by_map = match self.replica(slot).needs {
            Needs::ByMap => self.required(slot),
            Needs::Nobody | Needs::One(_) => Required::new(),
        };
        let (replica, spares) = self.replica_with_spares(slot);
        if !matches!(replica.role, Role::Primary(Phase::Serving | Phase::Quiesce(_))) {
            return;
        }
        let Some(primary) = &replica.primary else { return };
        let matched = |member: &Member| {
            let follower = primary.followers.iter().find(|follower| follower.member == *member);
            follower
                .filter(|follower| follower.is_synced)
                .map_or(Seq(0), |follower| follower.matched)
        };
        let last = replica.tail.last().seq;
        let commit = match replica.needs {
            Needs::One(member) => matched(&member).min(last),
            Needs::Nobody | Needs::ByMap => by_map.iter().map(matched).fold(last, Seq::min),
        };
        replica.commit = replica.commit.max(commit);
        let was_full = replica.is_tail_full();
        while let Some(Gated { ticket, .. }) = replica.tail.release(replica.commit) {
            out.events.push(Event::Release { ticket, release: Release::Done });
        }
        replica.trim(spares);
        if was_full && !replica.is_tail_full() {
            out.events.push(Event::Ready { slot });
        }
    }

    /// A backup follows, and says how far its log goes.
    pub(super) fn on_sync_ack(
        &mut self,
        now: Instant,
        (slot, from): (Slot, Member),
        (epoch, sid, last): (Epoch, u64, Position),
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let replica = self.replica_mut(slot);
        if epoch != replica.promised || replica.role != Role::Primary(Phase::Sync) {
            return;
        }
        let (mine, commit) = (replica.tail.last(), replica.commit);
        let Some(follower) = replica.follower(from, sid).filter(|follower| !follower.is_synced)
        else {
            return;
        };
        if last.seq > mine.seq && !without(Rule::LongestLog) {
            if last.epoch < mine.epoch {
                return self.void(slot, "A3", store, out);
            }
            let body = Body::Fetch { epoch, sid, from: mine.seq.next() };
            return out.messages.push((from, Message { slot, body }));
        }
        let matched = last.seq.min(mine.seq);
        follower.next = matched.next();
        follower.matched = matched;
        follower.is_synced = true;
        follower.sent_at = now;
        if last.seq < commit && !without(Rule::LongestLog) {
            return self.void(slot, "A2", store, out);
        }
        let is_equal = self.replica(slot).tail.at(matched) == Some(last);
        if !is_equal && !without(Rule::LongestLog) {
            return self.void(slot, "A1", store, out);
        }
        self.send_operations(now, slot, out);
        self.advance(now, slot, store, out);
    }

    /// A backup sends what this new primary lacked.
    pub(super) fn on_fetched(
        &mut self,
        now: Instant,
        (slot, from): (Slot, Member),
        ((epoch, sid, first), operations): ((Epoch, u64, Seq), &Operations),
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let replica = self.replica_mut(slot);
        let is_expected = epoch == replica.promised
            && replica.role == Role::Primary(Phase::Sync)
            && replica.follower(from, sid).is_some()
            && first == replica.tail.last().seq.next();
        if !is_expected {
            return;
        }
        for operation in operations {
            let (replica, spares) = self.replica_with_spares(slot);
            match store.apply(slot, &operation.effect) {
                Ok(()) => replica.tail.push(operation.apart(), TOUCHES_ALL, spares),
                // Asked for again with the next tick, when there may be room.
                Err(Refused::NoRoom) => break,
                Err(Refused::Malformed) => return self.void(slot, "A1", store, out),
            }
        }
        self.send_operations(now, slot, out);
        self.send_sync(slot, (from, sid), out);
    }

    /// A backup has everything up to `seq`.
    pub(super) fn on_ack(
        &mut self,
        now: Instant,
        (slot, from): (Slot, Member),
        (epoch, sid, seq): (Epoch, u64, Seq),
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let replica = self.replica_mut(slot);
        let last = replica.tail.last().seq;
        if epoch != replica.promised || replica.primary.is_none() {
            return;
        }
        let Some(follower) = replica.follower(from, sid) else { return };
        let is_first = !follower.is_synced && follower.transfer_id != MapIdx(0);
        if is_first {
            // It was filled, and follows from here on.
            follower.is_synced = true;
            follower.next = seq.min(last).next();
        }
        if follower.is_synced {
            follower.matched = follower.matched.max(seq.min(last));
        }
        follower.answered_at = now;
        let mut took = None;
        if let Some((_, at)) = follower.timed.filter(|(seq, _)| *seq <= follower.matched) {
            took = Some(now.since(at));
            // What was sent since is timed together, from now on.
            follower.timed = (follower.matched < last).then_some((last, now));
            follower.owes_since = at;
        }
        if follower.matched < last {
            // What is on its way has its time from here on.
            follower.sent_at = now;
        }
        if let Some(took) = took {
            self.paces.note(now, from, took);
        }
        if is_first {
            self.send_operations(now, slot, out);
            self.wake(slot);
        }
        self.try_commit(slot, out);
        if self.replica(slot).role != Role::Primary(Phase::Serving) {
            self.advance(now, slot, store, out);
        }
        if !self.has_work(slot) {
            self.agenda.rest(self.index(slot));
        }
    }

    /// A backup lacks something before what it was sent.
    pub(super) fn on_gap(
        &mut self,
        now: Instant,
        (slot, from): (Slot, Member),
        (epoch, sid, last): (Epoch, u64, Seq),
        out: &mut Outbox,
    ) {
        let replica = self.replica_mut(slot);
        if epoch != replica.promised || replica.primary.is_none() {
            return;
        }
        let Some(follower) = replica.follower(from, sid).filter(|follower| follower.is_synced)
        else {
            return;
        };
        follower.next = last.max(follower.matched).next().min(follower.next);
        self.send_operations(now, slot, out);
    }

    /// Another member has promised a later epoch.
    pub(super) fn on_stale(
        &mut self,
        slot: Slot,
        promised: Epoch,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        if promised > self.replica(slot).promised && self.replica(slot).primary.is_some() {
            self.step_down(slot, out);
            store.set_kept(slot, Kept::Backup);
        }
    }

    /// A backup has no room for more, and is removed as planned; or one that is being filled has none, and waits.
    pub(super) fn on_gave_up(&mut self, now: Instant, (slot, from): (Slot, Member), sid: u64) {
        let is_listed = self.view.map.slot(slot).isr.contains(&from);
        let replica = self.replica_mut(slot);
        let is_follower = replica.follower(from, sid).is_some();
        let Some(primary) = &mut replica.primary else { return };
        if is_follower && !is_listed && !primary.pending_add.contains(&from) {
            // It was being filled, and will be anew.
            return;
        }
        if !is_follower {
            let refused = primary.transfers.iter_mut().find(|transfer| transfer.sid == sid);
            refused.into_iter().for_each(|transfer| transfer.refused_at = Some(now));
            self.wake(slot);
            return;
        }
        if !primary.gave_up.contains(&from) && primary.gave_up.try_push(from).is_ok() {
            primary.is_changing = true;
            self.wake(slot);
        }
    }

    /// Takes what the metadata leader wants of `slot` in the configuration `ver`.
    pub fn want(&mut self, slot: Slot, ver: MapIdx, want: Want) {
        if self.view.map.slot(slot).ver != ver {
            return;
        }
        if let Some(primary) = &mut self.replica_mut(slot).primary {
            (primary.want, primary.is_changing) = (Some((ver, want)), true);
            self.wake(slot);
        }
    }

    /// Does what time brings for a slot that this member is primary of.
    pub(super) fn tick_primary(
        &mut self,
        now: Instant,
        slot: Slot,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        self.advance(now, slot, store, out);
        if without(Rule::SuspectCounts) {
            self.forget_suspects(now, slot, out);
        }
        if self.replica(slot).role == Role::Primary(Phase::Sync) {
            self.ask_again(now, slot, out);
        }
        self.send_again(now, slot, store, out);
        self.begin_quiesce(slot);
        let is_moving = !self.view.map.slot(slot).filling.is_empty()
            || !self.replica(slot).transfers().is_empty();
        if let (Role::Primary(Phase::Serving | Phase::Quiesce(_)), true) =
            (self.replica(slot).role, is_moving)
        {
            self.begin_transfers(now, slot, out);
        }
    }

    /// What no primary may do: goes on without a backup that is silent, before the map says that it may.
    #[cold]
    fn forget_suspects(&mut self, now: Instant, slot: Slot, out: &mut Outbox) {
        let leases = Arc::clone(&self.view.leases);
        let replica = self.replica_mut(slot);
        let last = replica.tail.last().seq;
        let followers = replica.primary.iter_mut().flat_map(|primary| &mut primary.followers);
        for follower in followers.filter(|it| now > leases.held_until(it.member)) {
            follower.matched = last;
        }
        self.try_commit(slot, out);
    }

    /// Opens sessions that are missing, and asks those that have not answered once more.
    fn ask_again(&mut self, now: Instant, slot: Slot, out: &mut Outbox) {
        for member in self.required(slot) {
            let Some(primary) = &mut self.replica_mut(slot).primary else { return };
            match primary.followers.iter_mut().find(|follower| follower.member == member) {
                None => self.open_session(now, slot, member, out),
                Some(follower)
                    if !follower.is_synced && now.since(follower.sent_at) >= RESEND_AFTER =>
                {
                    follower.sent_at = now;
                    let sid = follower.sid;
                    self.send_sync(slot, (member, sid), out);
                }
                Some(_) => {}
            }
        }
    }

    /// Sends again what was not answered, and tells the commit to those who have everything and do not know it.
    fn send_again(&mut self, now: Instant, slot: Slot, store: &impl SlotStore, out: &mut Outbox) {
        let replica = self.replica_mut(slot);
        let (epoch, commit, last) = (replica.promised, replica.commit, replica.tail.last());
        let Some(primary) = &mut replica.primary else { return };
        let mut is_behind = false;
        let mut late = None;
        for follower in primary.followers.iter_mut().filter(|follower| follower.is_synced) {
            if let Some((_, at)) = follower.timed.filter(|(_, at)| now.since(*at) > LATE) {
                late = Some((follower.member, now.since(at)));
            }
            if now.since(follower.sent_at) < RESEND_AFTER {
                continue;
            }
            if follower.matched < last.seq {
                follower.next = follower.matched.next();
                is_behind = true;
            } else if follower.told < commit {
                follower.told = commit;
                let (sid, stamp) = (follower.sid, store.stamp(slot));
                let (prev, operations) = (last, Operations::new());
                let body = Body::Replicate { epoch, sid, prev, operations, commit, stamp };
                out.messages.push((follower.member, Message { slot, body }));
            }
        }
        if let Some((member, taken)) = late {
            self.paces.note(now, member, taken);
        }
        if is_behind {
            self.send_operations(now, slot, out);
        }
    }

    /// Stops executing, when the metadata leader wants a successor that is in sync.
    fn begin_quiesce(&mut self, slot: Slot) {
        let config = self.view.map.slot(slot);
        let ver = config.ver;
        let wanted = self.replica(slot).primary.as_ref().and_then(|primary| primary.want);
        if let Some((of, Want::HandOver { to })) = wanted
            && of == ver
            && config.isr.contains(&to)
            && to != self.view.me
            && self.replica(slot).role == Role::Primary(Phase::Serving)
        {
            self.replica_mut(slot).role = Role::Primary(Phase::Quiesce(to));
        }
    }

    /// Whether the next tick has something to do.
    pub(super) fn has_work(&self, slot: Slot) -> bool {
        let replica = self.replica(slot);
        let Some(primary) = &replica.primary else { return false };
        let last = replica.tail.last().seq;
        let is_told = |follower: &Follower| {
            follower.is_synced && follower.matched == last && follower.told == replica.commit
        };
        replica.role != Role::Primary(Phase::Serving)
            || !primary.followers.iter().all(is_told)
            || replica.tail.has_waiting()
            || primary.is_changing
                && (primary.transfers.iter().any(|transfer| transfer.is_refused())
                    || !primary.gave_up.is_empty()
                    || primary.want.is_some()
                    || self.next_to_fill(slot).is_some())
    }
}

/// How a reply leaves that waited for a commit when its member ceases to be the primary.
fn when_deposed(is_write: bool) -> Release {
    if is_write && !without(Rule::InDoubt) { Release::InDoubt } else { Release::NotExecuted }
}
