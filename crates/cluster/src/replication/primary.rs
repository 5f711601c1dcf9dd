//! The primary side of replication: promotion, appending and committing operations, and stepping
//! down (docs/design/replication.md, sections 6.1 to 6.4 and 7).

use std::sync::Arc;

use ringhold_types::id::{Epoch, MapIdx, Member, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::hot_key_leases::GRANTED_MAX;
use super::log::{TOUCHES_ALL, WaitingReply};
use super::received::{Fetched, SessionHeader};
use super::replica::{Follower, Phase, RequiredSet, Role};
use super::slow_backups::LATE;
use super::{
    ApplyError, Event, Executed, MigrationStep, Outbox, RESEND_AFTER, Release, Replicas, Required,
    SlotStore, StoreRole, Ticket,
};
use crate::map::SlotConfig;
use crate::map::view::Ack;
use crate::replication::message::{Body, Message, Operation, Operations, Position};
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};

/// Maximum bytes of operations in one message. A single larger operation is sent alone.
const MESSAGE_LEN_MAX: usize = 256 << 10;
/// The rate at which a busy backup is expected to receive and apply operations: 16 MB/s.
const TRANSIT_LEN_PER_MICROSECOND: u64 = 16;
/// Maximum interval between two `Sync` messages of a session.
const SYNC_INTERVAL_MAX: Duration = Duration::from_millis(500);

impl Replicas {
    /// Applies the new configuration of `slot`. `old` is its configuration in the previously
    /// applied map.
    pub(super) fn configure(
        &mut self,
        now: Instant,
        slot: Slot,
        old: &SlotConfig,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let map = self.map();
        let config = map.slot(slot);
        if old.ver != config.ver
            && let Some(primary) = &mut self.replica_mut(slot).primary
        {
            primary.pending_add.clear();
            primary.migration_step = None;
        }
        self.cache_required(slot);
        if config.epoch != old.epoch {
            self.raise_fence(now, slot, old);
        }
        let me = self.view.me;
        let is_in_sync = config.isr.contains(&me);
        if self.replica(slot).is_invalid {
            let is_reset = config.generation != self.replica(slot).generation;
            // Promising the epoch keeps this member from becoming its primary. An invalid replica
            // may become primary only when the slot is reset to it.
            if !(is_in_sync && is_reset) {
                self.promise(slot, config.epoch);
            }
            if is_in_sync && !is_reset {
                self.wake(slot);
                return;
            }
            self.replica_mut(slot).is_invalid = false;
        }
        if config.primary == Some(me) && config.epoch > self.replica(slot).promised {
            self.become_primary(now, slot, config, store, out);
        } else if config.primary == Some(me) && self.replica(slot).primary.is_some() {
            self.continue_as_primary(now, slot, config, store, out);
        } else {
            self.follow_map(slot, config, store, out);
        }
    }

    /// Extends the fence so that leases granted to earlier primaries expire before this member
    /// serves (section 7.1). `old` is the previous configuration of `slot`.
    fn raise_fence(&mut self, now: Instant, slot: Slot, old: &SlotConfig) {
        let config = self.view.map.slot(slot);
        let leases = &self.view.leases;
        let is_one_step = config.epoch == old.epoch.next();
        let is_proven = old.primary.is_none_or(|primary| self.view.map.is_proven_dead(primary));
        let (until, coverage_label) = match old.primary {
            _ if !is_one_step => (leases.granted_until_max(), "fence.steps-unseen"),
            _ if config.is_clean => (Instant(0), "fence.clean"),
            Some(primary) if !is_proven => (leases.granted_until(primary.node), "fence.granted"),
            // Hot-key leases can briefly outlive the primary that granted them.
            _ => (now.after(GRANTED_MAX), "fence.proven-dead"),
        };
        if config.primary == Some(self.view.me) {
            mark(coverage_label);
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
        let is_emptied = is_reset && !store.is_loaded(slot, config.generation);
        if is_reset {
            self.replica_mut(slot).clear_log();
            self.replica_mut(slot).generation = config.generation;
        } else if self.replica(slot).role != Role::Backup {
            // A5: the map lists this member as in sync, but it does not hold the data.
            self.promise(slot, config.epoch);
            return self.invalidate(slot, "A5", store, out);
        }
        if is_emptied {
            store.clear(slot);
        }
        // Even a clean hand-over may follow a failover that has lost relaxed writes.
        if is_emptied || !self.view.map.is_strict() {
            store.skip_versions(slot, config.epoch);
        }
        let replica = self.replica_mut(slot);
        replica.promised = config.epoch;
        replica.follows = None;
        replica.full_since = None;
        replica.role = Role::Primary(Phase::Fence);
        let is_new = replica.primary.replace(Box::default()).is_none();
        self.primary_count += usize::from(is_new);
        self.cache_required(slot);
        store.set_role(slot, StoreRole::Primary);
        self.wake(slot);
        self.advance(now, slot, store, out);
    }

    /// Returns the slots for which [`Replicas::may_read`] succeeds at `now`. Scans every slot,
    /// which takes a few tenths of a millisecond for a whole node.
    pub fn readable(&self, now: Instant) -> impl Iterator<Item = Slot> {
        let roles = self.slots.iter().map(|replica| replica.role).enumerate();
        let serving = roles.filter(|(_, role)| *role == Role::Primary(Phase::Serving));
        let slots = serving.map(|(idx, _)| self.slot_at(idx));
        slots.filter(move |&slot| self.may_read(slot, now).is_ok())
    }

    fn continue_as_primary(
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
            !without(Rule::TransferIds) && !is_listed(member, Some(transfer_id))
        };
        primary.transfers.retain(|transfer| !ends(transfer.member, transfer.transfer_id));
        primary.followers.retain(|follower| {
            required.contains(&follower.member)
                || config.transfer_id_of(follower.member).is_some_and(|transfer_id| {
                    follower.transfer_id == transfer_id || without(Rule::TransferIds)
                })
        });
        // Move a single remaining follower back to inline storage. Leaving it on the heap would
        // cost a cache miss per write.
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

    /// Stops acting as primary. Unacknowledged writes are released as in doubt, and requests
    /// without effect are rerouted.
    pub(super) fn step_down(&mut self, slot: Slot, out: &mut Outbox) {
        if self.replica_mut(slot).primary.take().is_none() {
            return;
        }
        self.primary_count -= 1;
        let replica = self.replica_mut(slot);
        replica.role = Role::Backup;
        replica.required_set = RequiredSet::ByMap;
        replica.follows = None;
        while let Some(waiting) = replica.log.release(Seq(u64::MAX)) {
            let release = release_on_step_down(waiting.is_write);
            out.events.push(Event::Release { ticket: waiting.ticket, release });
        }
        out.events.push(Event::Deposed { slot });
    }

    /// Advances a new primary from `Fence` to `Sync` and then to `Serving`, as far as their
    /// conditions are met.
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
        let last = replica.log.last().seq;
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
            store.set_role(slot, StoreRole::Primary);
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
            commit_sent: Seq(0),
            required_at: Seq(0),
            is_synced: false,
            sent_at: now,
            replied_at: now,
            latency_sample: None,
            unacked_since: now,
        });
        self.send_sync(slot, member, sid, out);
    }

    pub(super) fn send_sync(&self, slot: Slot, member: Member, sid: u64, out: &mut Outbox) {
        let replica = self.replica(slot);
        let (epoch, generation) = (replica.promised, replica.generation);
        let body = Body::Sync { epoch, generation, sid, ver: self.view.map.slot(slot).ver };
        out.messages.push((member, Message::new(slot, body)));
    }

    /// Returns whether this primary has a backup or a transfer target for `slot`, or another node
    /// retains it and will compare positions. Otherwise executed operations need not be appended.
    #[must_use]
    pub fn has_followers(&self, slot: Slot) -> bool {
        let replica = self.replica(slot);
        let Some(primary) = &replica.primary else { return false };
        !primary.followers.is_empty()
            || !primary.transfers.is_empty()
            || replica.required_set != RequiredSet::Empty
            || self.view.map.retainers(slot).next().is_some()
    }

    /// Appends an operation that the primary has executed and applied to the store. The next
    /// [`Replicas::flush`] sends it.
    ///
    /// # Panics
    ///
    /// Panics if this member is not the slot's primary.
    pub fn append(&mut self, slot: Slot, executed: Executed, out: &mut Outbox) -> Seq {
        let effect = executed.effect;
        if self.replica(slot).is_changing() {
            self.send_to_transfer_targets(slot, &effect, out);
        }
        let tail = self.log_size_of(slot);
        let (replica, spares) = self.replica_with_spares(slot);
        let epoch = replica.promised;
        let primary = replica.primary.as_ref().expect("only a primary appends operations");
        let is_sole_replica = replica.required_set == RequiredSet::Empty;
        let is_kept = !is_sole_replica || !primary.followers.is_empty();
        let seq = replica.log.last().seq.next();
        let operation = Operation { epoch, effect };
        replica.log.push(operation, executed.touched, spares);
        replica.log.set_stamp(executed.stamp);
        spares.prefetch();
        if is_sole_replica {
            // No member is required, so commit at once. Transfer targets are not waited for.
            replica.commit = seq;
            replica.trim(spares);
        }
        self.hot_key_leases.note_write(slot);
        self.update_log_sizes(slot, tail, out);
        if is_kept {
            let idx = self.index(slot);
            if !std::mem::replace(&mut self.slots[idx].is_unsent, true) {
                self.unsent.push(idx);
            }
            self.scheduler.await_reply(idx);
        }
        seq
    }

    /// Sends the operations appended since the last call. Call this once per batch of requests.
    #[inline]
    pub fn flush(&mut self, now: Instant, out: &mut Outbox) {
        while let Some(idx) = self.unsent.pop() {
            self.slots[idx].is_unsent = false;
            self.send_operations(now, self.slot_at(idx), out);
        }
    }

    /// Returns the operation that a reply about `keys` must wait for: the last uncommitted one on
    /// any of them. `None` means that the reply can be sent now.
    ///
    /// `keys` are hashes as in [`Replicas::append`], and 0 stands for the whole slot.
    #[inline]
    #[must_use]
    pub fn commit_point(&self, slot: Slot, keys: &[u64]) -> Option<Seq> {
        let replica = self.replica(slot);
        if replica.commit == replica.log.last().seq || without(Rule::OutputGate) {
            return None;
        }
        replica.log.last_touching(keys).filter(|&seq| seq > replica.commit)
    }

    /// Queues a reply until its commit point is reached. [`Event::Release`] reports the outcome,
    /// immediately if it has been reached.
    pub fn wait(&mut self, slot: Slot, reply: WaitingReply, out: &mut Outbox) {
        let WaitingReply { commit_point, ticket, is_write } = reply;
        let replica = self.replica_mut(slot);
        match &replica.primary {
            Some(_) if commit_point <= replica.commit || without(Rule::OutputGate) => {
                out.events.push(Event::Release { ticket, release: Release::Done });
            }
            Some(_) if commit_point <= replica.log.last().seq => {
                replica.log.wait(reply);
                self.scheduler.await_reply(self.index(slot));
            }
            // This member has stepped down since the commit point was read, so the operation
            // committed at that position may be another primary's.
            Some(_) | None => {
                let release = release_on_step_down(is_write);
                out.events.push(Event::Release { ticket, release });
            }
        }
    }

    /// Removes a waiting reply that has timed out. Returns whether it was still queued.
    pub fn cancel_wait(&mut self, slot: Slot, ticket: Ticket) -> bool {
        self.replica_mut(slot).log.cancel_wait(ticket)
    }

    /// Sends each synced follower the operations that it has not been sent yet.
    pub(super) fn send_operations(&mut self, now: Instant, slot: Slot, out: &mut Outbox) {
        let replica = self.replica_mut(slot);
        let (epoch, last) = (replica.promised, replica.log.last().seq);
        let Some(primary) = &mut replica.primary else { return };
        for follower in primary.followers.iter_mut().filter(|follower| follower.is_synced) {
            while follower.next <= last {
                let before = follower.next.previous();
                let Some(prev) = replica.log.at(before) else { break };
                let operations = replica.log.after(before, MESSAGE_LEN_MAX);
                follower.next = Seq(follower.next.0 + operations.len() as u64);
                // Operations are committed as soon as the only required backup has them. Saying so
                // in this message saves a separate commit message.
                let is_sole = replica.required_set == RequiredSet::One(follower.member);
                let commit = if is_sole { follower.next.previous() } else { replica.commit };
                follower.commit_sent = commit;
                if follower.matched >= before {
                    // Restart the retransmission timer only if no older operation is
                    // unacknowledged.
                    follower.sent_at = now;
                }
                if follower.latency_sample.is_none() {
                    follower.latency_sample = Some((follower.next.previous(), now));
                    follower.unacked_since = now;
                }
                let (sid, stamp) = (follower.sid, replica.log.stamp());
                let body = Body::Replicate { epoch, sid, prev, operations, commit, stamp };
                out.messages.push((follower.member, Message::new(slot, body)));
            }
        }
    }

    /// Advances the commit to the last operation that every required member has, and releases the
    /// replies that waited for it.
    pub(super) fn try_commit(&mut self, slot: Slot, out: &mut Outbox) {
        let by_map = match self.replica(slot).required_set {
            RequiredSet::ByMap => self.required(slot),
            RequiredSet::Empty | RequiredSet::One(_) => Required::new(),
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
        let last = replica.log.last().seq;
        let commit = match replica.required_set {
            RequiredSet::One(member) => matched(&member).min(last),
            RequiredSet::Empty | RequiredSet::ByMap => {
                by_map.iter().map(matched).fold(last, Seq::min)
            }
        };
        replica.commit = replica.commit.max(commit);
        let was_full = replica.is_log_full();
        while let Some(WaitingReply { ticket, .. }) = replica.log.release(replica.commit) {
            out.events.push(Event::Release { ticket, release: Release::Done });
        }
        replica.trim(spares);
        if was_full && !replica.is_log_full() {
            out.events.push(Event::Ready { slot });
        }
        self.announce_commit(slot, out);
    }

    /// Handles `SyncAck`, in which a backup accepts the session and reports the end of its log.
    pub(super) fn on_sync_ack(
        &mut self,
        now: Instant,
        header: SessionHeader,
        last: Position,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let SessionHeader { slot, from, epoch, sid } = header;
        let replica = self.replica_mut(slot);
        if epoch != replica.promised || replica.role != Role::Primary(Phase::Sync) {
            return;
        }
        let (mine, commit) = (replica.log.last(), replica.commit);
        let Some(follower) = replica.follower(from, sid).filter(|follower| !follower.is_synced)
        else {
            return;
        };
        if last.seq > mine.seq && !without(Rule::LongestLog) {
            if last.epoch < mine.epoch {
                return self.invalidate(slot, "A3", store, out);
            }
            let body = Body::Fetch { epoch, sid, from: mine.seq.next() };
            return out.messages.push((from, Message::new(slot, body)));
        }
        let matched = last.seq.min(mine.seq);
        follower.next = matched.next();
        follower.matched = matched;
        follower.is_synced = true;
        follower.sent_at = now;
        if last.seq < commit && !without(Rule::LongestLog) {
            return self.invalidate(slot, "A2", store, out);
        }
        let is_equal = self.replica(slot).log.at(matched) == Some(last);
        if !is_equal && !without(Rule::LongestLog) {
            return self.invalidate(slot, "A1", store, out);
        }
        self.send_operations(now, slot, out);
        self.advance(now, slot, store, out);
    }

    /// Handles `Fetched`, which carries operations that this new primary lacked.
    pub(super) fn on_fetched(
        &mut self,
        now: Instant,
        header: SessionHeader,
        fetched: Fetched<'_>,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let SessionHeader { slot, from, epoch, sid } = header;
        let Fetched { first, operations } = fetched;
        let replica = self.replica_mut(slot);
        let is_expected = epoch == replica.promised
            && replica.role == Role::Primary(Phase::Sync)
            && replica.follower(from, sid).is_some()
            && first == replica.log.last().seq.next();
        if !is_expected {
            return;
        }
        for operation in operations {
            let (replica, spares) = self.replica_with_spares(slot);
            match store.apply(slot, &operation.effect) {
                Ok(()) => replica.log.push(operation.detached(), TOUCHES_ALL, spares),
                // The rest is fetched again later, when memory may be available.
                Err(ApplyError::OutOfMemory) => break,
                Err(ApplyError::Malformed) => return self.invalidate(slot, "A1", store, out),
            }
        }
        self.send_operations(now, slot, out);
        self.send_sync(slot, from, sid, out);
    }

    /// Handles `Ack`: the backup has every operation up to `seq`.
    pub(super) fn on_ack(
        &mut self,
        now: Instant,
        header: SessionHeader,
        seq: Seq,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let SessionHeader { slot, from, epoch, sid } = header;
        let replica = self.replica_mut(slot);
        let last = replica.log.last().seq;
        if epoch != replica.promised || replica.primary.is_none() {
            return;
        }
        let Some(follower) = replica.follower(from, sid) else { return };
        let is_first = !follower.is_synced && follower.transfer_id != MapIdx(0);
        if is_first {
            // The member has finished its state transfer and receives `Replicate` from now on.
            follower.is_synced = true;
            follower.next = seq.min(last).next();
        }
        if follower.is_synced {
            follower.matched = follower.matched.max(seq.min(last));
        }
        follower.replied_at = now;
        let ack = Ack { sent_at: follower.unacked_since, received_at: now };
        let mut took = None;
        if let Some((_, at)) = follower.latency_sample.filter(|(seq, _)| *seq <= follower.matched) {
            took = Some(now.since(at));
            // Start the next latency sample, which covers everything sent since the last one began.
            follower.latency_sample = (follower.matched < last).then_some((last, now));
            follower.unacked_since = at;
        }
        if follower.matched < last {
            // Restart the retransmission timer for the operations still in flight.
            follower.sent_at = now;
        }
        if let Some(took) = took {
            self.ack_latencies.record_ack(ack, from, took);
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
            self.scheduler.unschedule(self.index(slot));
        }
    }

    /// Handles `Gap` by resending the operations that the backup is missing.
    pub(super) fn on_gap(
        &mut self,
        now: Instant,
        header: SessionHeader,
        last: Seq,
        out: &mut Outbox,
    ) {
        let SessionHeader { slot, from, epoch, sid } = header;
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

    /// Handles `Stale` by stepping down if another member has promised a higher epoch.
    pub(super) fn on_stale(
        &mut self,
        slot: Slot,
        promised: Epoch,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        if promised > self.replica(slot).promised && self.replica(slot).primary.is_some() {
            self.step_down(slot, out);
            store.set_role(slot, StoreRole::Backup);
        }
    }

    /// Handles `GaveUp` from a member that is out of memory. A backup is scheduled for a planned
    /// removal, and a transfer is restarted after a delay.
    pub(super) fn on_gave_up(&mut self, now: Instant, slot: Slot, from: Member, sid: u64) {
        let is_listed = self.view.map.slot(slot).isr.contains(&from);
        let replica = self.replica_mut(slot);
        let is_follower = replica.follower(from, sid).is_some();
        let Some(primary) = &mut replica.primary else { return };
        if is_follower && !is_listed && !primary.pending_add.contains(&from) {
            // The member is still a transfer target, and its transfer will restart.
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

    /// Records a migration step that the metadata leader requests for `slot`. Ignores it unless the
    /// slot's configuration still has version `ver`.
    pub fn request_migration_step(&mut self, slot: Slot, ver: MapIdx, want: MigrationStep) {
        if self.view.map.slot(slot).ver != ver {
            return;
        }
        if let Some(primary) = &mut self.replica_mut(slot).primary
            && primary.migration_step != Some((ver, want))
        {
            (primary.migration_step, primary.is_changing) = (Some((ver, want)), true);
            self.wake(slot);
        }
    }

    /// Runs the timed work of a slot of which this member is the primary.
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
            self.resend_sync(now, slot, out);
        }
        self.retransmit(now, slot, store, out);
        self.begin_quiesce(slot);
        let is_transferring = !self.view.map.slot(slot).transfer_targets.is_empty()
            || !self.replica(slot).transfers().is_empty();
        if let (Role::Primary(Phase::Serving | Phase::Quiesce(_)), true) =
            (self.replica(slot).role, is_transferring)
        {
            self.begin_transfers(now, slot, out);
        }
    }

    /// Deliberately unsafe, for the `SuspectCounts` mutant only: commits without an unresponsive
    /// backup before the map has removed it.
    #[cold]
    fn forget_suspects(&mut self, now: Instant, slot: Slot, out: &mut Outbox) {
        let leases = Arc::clone(&self.view.leases);
        let replica = self.replica_mut(slot);
        let last = replica.log.last().seq;
        let followers = replica.primary.iter_mut().flat_map(|primary| &mut primary.followers);
        for follower in followers.filter(|it| now > leases.held_until(it.member)) {
            follower.matched = last;
        }
        self.try_commit(slot, out);
    }

    /// Opens missing sessions and repeats `Sync` to members that have not replied.
    fn resend_sync(&mut self, now: Instant, slot: Slot, out: &mut Outbox) {
        for member in self.required(slot) {
            let Some(primary) = &mut self.replica_mut(slot).primary else { return };
            match primary.followers.iter_mut().find(|follower| follower.member == member) {
                None => self.open_session(now, slot, member, out),
                Some(follower) if !follower.is_synced && is_sync_overdue(follower, now) => {
                    follower.sent_at = now;
                    let sid = follower.sid;
                    self.send_sync(slot, member, sid, out);
                    self.view.leases.want(member);
                }
                Some(_) => {}
            }
        }
    }

    /// Retransmits unacknowledged operations, and reports the commit to up-to-date followers that
    /// have not received it.
    fn retransmit(&mut self, now: Instant, slot: Slot, store: &impl SlotStore, out: &mut Outbox) {
        // Without the lease, this node's clock may have jumped, and a stamp would pass that on.
        let (idx, may_stamp) = (self.index(slot), self.has_meta_lease(now));
        let (Some(replica), leases) = (self.slots.get_mut(idx), &self.view.leases) else { return };
        let (epoch, commit, last) = (replica.promised, replica.commit, replica.log.last());
        let log_len = replica.log.len();
        let Some(primary) = &mut replica.primary else { return };
        let mut is_behind = false;
        let mut late = None;
        for follower in primary.followers.iter_mut().filter(|follower| follower.is_synced) {
            if let Some((_, at)) = follower.latency_sample.filter(|(_, at)| now.since(*at) > LATE) {
                late = Some((follower.member, now.since(at)));
            }
            let timeout = resend_after(log_len, leases.send_delay(follower.member));
            let pair = [self.view.me, follower.member];
            if !self.view.busy().has_passed_for(pair, timeout, follower.sent_at, now) {
                continue;
            }
            if follower.matched < last.seq {
                follower.next = follower.matched.next();
                is_behind = true;
                leases.want(follower.member);
            } else if follower.commit_sent < commit && may_stamp {
                follower.commit_sent = commit;
                let (sid, stamp) = (follower.sid, store.stamp(slot));
                let (prev, operations) = (last, Operations::new());
                let body = Body::Replicate { epoch, sid, prev, operations, commit, stamp };
                out.messages.push((follower.member, Message::new(slot, body)));
            }
        }
        if let Some((member, taken)) = late {
            self.ack_latencies.record(now, member, taken);
        }
        if is_behind {
            self.send_operations(now, slot, out);
        }
    }

    /// Stops serving if the metadata leader has requested a handover to an in-sync member.
    fn begin_quiesce(&mut self, slot: Slot) {
        let config = self.view.map.slot(slot);
        let ver = config.ver;
        let wanted = self.replica(slot).primary.as_ref().and_then(|primary| primary.migration_step);
        if let Some((of, MigrationStep::HandOver { to })) = wanted
            && of == ver
            && config.isr.contains(&to)
            && to != self.view.me
            && self.replica(slot).role == Role::Primary(Phase::Serving)
        {
            self.replica_mut(slot).role = Role::Primary(Phase::Quiesce(to));
        }
    }

    /// Returns whether the primary of `slot` has work left for a later tick.
    pub(super) fn has_work(&self, slot: Slot) -> bool {
        let replica = self.replica(slot);
        let Some(primary) = &replica.primary else { return false };
        let last = replica.log.last().seq;
        let is_up_to_date = |follower: &Follower| {
            follower.is_synced && follower.matched == last && follower.commit_sent == replica.commit
        };
        replica.role != Role::Primary(Phase::Serving)
            || !primary.followers.iter().all(is_up_to_date)
            || replica.log.has_waiting()
            || primary.is_changing
                && (primary.transfers.iter().any(|transfer| transfer.has_timer())
                    || !primary.gave_up.is_empty()
                    || primary.migration_step.is_some()
                    || self.next_transfer_target(slot).is_some())
    }
}

/// Returns the retransmission timeout for a log of `log_len` bytes. Sending operations again while
/// they are still queued or being applied would fill the send queue with duplicates.
fn resend_after(log_len: usize, send_delay: Duration) -> Duration {
    let transit = Duration::from_micros(log_len as u64 / TRANSIT_LEN_PER_MICROSECOND);
    // The acknowledgment waits in the backup's queue, which is under similar load.
    RESEND_AFTER + transit + 2 * send_delay
}

/// Returns whether `Sync` must be sent again. The interval doubles, because thousands of slots are
/// promoted together, and a slow backup would get duplicates faster than it can answer them.
fn is_sync_overdue(follower: &Follower, now: Instant) -> bool {
    let waited = follower.sent_at.since(follower.replied_at);
    now.since(follower.sent_at) >= waited.clamp(RESEND_AFTER, SYNC_INTERVAL_MAX)
}

/// Returns the outcome of a reply that was waiting for a commit when its primary stepped down.
fn release_on_step_down(is_write: bool) -> Release {
    if is_write && !without(Rule::InDoubt) { Release::InDoubt } else { Release::NotExecuted }
}
