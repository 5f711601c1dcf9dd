//! State transfer: sends a slot's data to a new replica (docs/design/replication.md, section 9).
//!
//! The primary scans the store in bounded steps between client operations. It reads and sends an
//! entry in one step, and it sends an operation on the same stream in the step that applies it. The
//! later of two messages about a key therefore always has the newer state, and the scan order does
//! not matter. A [resync](super::resync) scans only the ranges in which its target differs.
//!
//! A transfer is queued until the scan reaches its slot, so that the operations on thousands of
//! waiting slots do not take the link.

use std::sync::Arc;

use ringhold_types::id::{Epoch, MapIdx, Member, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};
use smallvec::SmallVec;

use super::replica::{Follower, Phase, Role, Transfer};
use super::slow_backups::LATE;
use super::{Outbox, Replicas, SlotStore, TRANSFER_RETRY_DELAY};
use crate::map::{TRANSFER_TARGETS_MAX, TransferTarget};
use crate::replication::effect_buffer::EffectBytes;
use crate::replication::message::{Body, Message, ScanRange};
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};

/// Maximum number of consecutive scan steps for one transfer, so that other slots make progress
/// too.
const STEPS_MAX: usize = 64;

/// Assumed throughput of the slowest connection between nodes, in bytes per microsecond.
const SLOW_RATE: usize = 5;

impl Transfer {
    /// Returns how long the last step may delay the next message. A large value extends its
    /// timeout.
    pub(super) fn transmit_time(&self) -> Duration {
        Duration::from_micros((self.step_len / SLOW_RATE) as u64)
    }
}

/// Identifies one of the transfers that a slot's primary is sending.
#[derive(Clone, Copy)]
struct TransferRef {
    slot: Slot,
    /// Index in the primary's list of transfers.
    idx: usize,
}

impl Replicas {
    /// Returns whether [`Replicas::transfer`] has work to do.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        !self.transferring.is_empty()
    }

    /// Sends slot data to transfer targets while the byte budget `len_left` is positive, and
    /// subtracts what it sends. Data is sent in whole steps, so the budget may end up negative.
    pub fn transfer(
        &mut self,
        now: Instant,
        len_left: &mut isize,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        self.review_comparing();
        let mut transferring = SmallVec::<usize, 32>::new();
        self.transferring.list(&mut transferring);
        // Resume where the last call stopped. Transfers to an unresponsive target keep restarting
        // and must not starve the others.
        let next = transferring.partition_point(|&idx| idx < self.transferring_next);
        transferring.rotate_left(next);
        let mut is_any_paused = false;
        for idx in transferring {
            if *len_left <= 0 {
                return;
            }
            // A paused scan must be the first to continue, or ever more slots would be half sent.
            if !is_any_paused {
                self.transferring_next = idx;
            }
            let slot = self.slot_at(idx);
            let transfers = self.replica(slot).transfers();
            let count = transfers.len();
            let is_serving =
                matches!(self.role(slot), Role::Primary(Phase::Serving | Phase::Quiesce(_)));
            if !is_serving || transfers.iter().all(|transfer| transfer.is_refused()) {
                self.transferring.remove(idx);
                continue;
            }
            for idx in (0..count).rev() {
                let member = self.replica(slot).transfers()[idx].member;
                if !self.view.transfer_queues().may_scan(member) {
                    is_any_paused = true;
                    continue;
                }
                let len_before = *len_left;
                self.continue_transfer(now, TransferRef { slot, idx }, len_left, store, out);
                self.view.transfer_queues().note_scanned(member, len_before.abs_diff(*len_left));
            }
        }
    }

    /// Sends an executed operation to every active transfer target.
    #[cold]
    pub(super) fn send_to_transfer_targets(
        &mut self,
        slot: Slot,
        effect: &EffectBytes,
        out: &mut Outbox,
    ) {
        let view = Arc::clone(&self.view);
        let Some(primary) = &mut self.replica_mut(slot).primary else { return };
        for transfer in primary.transfers.iter_mut().filter(|transfer| transfer.is_active()) {
            view.transfer_queues().note_operation(transfer.member, effect.len());
            out.messages.push(transfer.part(slot, effect.clone()));
        }
    }

    /// Returns whether the writes to `slot` outpace the link to one of its transfer targets.
    #[cold]
    pub(super) fn has_transfer_backlog(&self, slot: Slot, now: Instant) -> bool {
        let mut active = self.replica(slot).transfers().iter().filter(|it| it.is_active());
        active.any(|transfer| self.view.transfer_queues().has_backlog(transfer.member, now))
    }

    /// Drops stalled transfers and queues those that the map calls for.
    pub(super) fn begin_transfers(&mut self, now: Instant, slot: Slot, out: &mut Outbox) {
        self.release_stalled_targets(now, slot);
        self.drop_stalled(now, slot);
        // Operations retained for a dropped follower may be filling the log and blocking writes.
        self.try_commit(slot, out);
        for _ in 0..TRANSFER_TARGETS_MAX {
            let Some(target) = self.next_transfer_target(slot) else { return };
            self.queue_transfer(slot, target);
        }
    }

    /// Returns a transfer target whose transfer is not queued yet. Queued transfers need no ticks,
    /// which matters because there can be thousands.
    pub(super) fn next_transfer_target(&self, slot: Slot) -> Option<TransferTarget> {
        let mut target = self.view.map.slot(slot).transfer_targets.iter();
        let next = target.find(|target| {
            // A7: a required member already has all data, and `TransferStart` would wipe it.
            !self.replica(slot).has_session_with(target.member)
                && !self.required_members(slot).any(|member| member == target.member)
        });
        next.copied()
    }

    /// Drops transfers whose target is unresponsive or ran out of memory, so that they restart.
    fn drop_stalled(&mut self, now: Instant, slot: Slot) {
        let required = self.required(slot);
        let is_shard_full = self.log_sizes.own >= self.logs_len_max;
        let view = Arc::clone(&self.view);
        let replica = self.replica_mut(slot);
        let last = replica.log.last().seq;
        let is_full = replica.is_log_full() || is_shard_full;
        let Some(primary) = &mut replica.primary else { return };
        let is_late = |since: Instant| now.since(since) >= TRANSFER_RETRY_DELAY;
        // On a busy link, the message that awaits a reply may still be behind others.
        let transit_time = |member| view.transfer_queues().transit_time(member);
        let is_unanswered = |member, since| {
            let timeout = TRANSFER_RETRY_DELAY + transit_time(member);
            view.busy().has_passed_for([view.me, member], timeout, since, now)
        };
        // Other transfers have no timeout. A dead target is detected when it fails to acknowledge
        // `TransferDone`.
        primary.transfers.retain(|transfer| {
            !transfer.refused_at.is_some_and(is_late)
                && !transfer.requested_at.is_some_and(|at| is_unanswered(transfer.member, at))
        });
        primary.followers.retain(|follower| {
            let Follower { member, replied_at, .. } = *follower;
            let is_behind = !follower.is_synced || follower.matched < last;
            // The log retains operations just for this follower. If the log is full, writes wait
            // for a responsive follower, which may catch up, but not for an unresponsive one.
            let is_unresponsive = || now.since(replied_at) > LATE + transit_time(member);
            let is_dropped =
                is_behind && (is_unanswered(member, replied_at) || is_full && is_unresponsive());
            required.contains(&follower.member) || !is_dropped
        });
    }

    fn queue_transfer(&mut self, slot: Slot, target: TransferTarget) {
        let TransferTarget { member, transfer_id } = target;
        let sid = self.next_sid();
        let is_resync = self.view.map.retains(member.node, slot);
        let Some(primary) = &mut self.replica_mut(slot).primary else { return };
        if primary.transfers.len() >= TRANSFER_TARGETS_MAX {
            return;
        }
        primary.transfers.push(Transfer {
            member,
            transfer_id,
            sid,
            is_started: false,
            unsent: (!is_resync).then_some(ScanRange::ALL).into_iter().collect(),
            compared: if is_resync { ScanRange::ALL.start } else { ScanRange::ALL.end },
            requested_at: None,
            parts: 0,
            step_len: 0,
            refused_at: None,
        });
        self.transferring.insert(self.index(slot));
    }

    /// Tells the target of a queued transfer, which gets the slot's operations from now on.
    fn start_transfer(
        &mut self,
        TransferRef { slot, idx }: TransferRef,
        store: &impl SlotStore,
        out: &mut Outbox,
    ) {
        let Transfer { member, transfer_id, sid, .. } = self.replica(slot).transfers()[idx];
        let ver = self.view.map.slot(slot).ver;
        let state = self.state_mark(slot, store);
        let replica = self.replica_mut(slot);
        let (epoch, generation) = (replica.promised, replica.generation);
        let Some(primary) = &mut replica.primary else { return };
        let transfer = &mut primary.transfers[idx];
        transfer.is_started = true;
        let body = if transfer.compared < ScanRange::ALL.end {
            Body::ResyncStart { epoch, generation, sid, ver, transfer_id, state }
        } else {
            Body::TransferStart { epoch, generation, sid, ver, transfer_id }
        };
        out.messages.push((member, Message::new(slot, body)));
    }

    /// Sends entries of one transfer while the byte budget lasts.
    fn continue_transfer(
        &mut self,
        now: Instant,
        transfer: TransferRef,
        len_left: &mut isize,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let TransferRef { slot, idx } = transfer;
        let transfer = &self.replica(slot).transfers()[idx];
        // Without the lease, this node's clock may have jumped, and a scan would skip live entries.
        if !self.has_meta_lease(now) {
            return;
        }
        // A busy target would have to queue the parts.
        if self.awaits_digests(transfer) || now < self.view.busy().until(transfer.member) {
            return;
        }
        if !transfer.is_started {
            self.start_transfer(TransferRef { slot, idx }, store, out);
        }
        let Some(primary) = &mut self.replica_mut(slot).primary else { return };
        let transfer = &mut primary.transfers[idx];
        if transfer.is_refused() {
            return;
        }
        for _ in 0..STEPS_MAX {
            let left = *len_left;
            let Some(range) = (left > 0).then(|| transfer.unsent.pop()).flatten() else { break };
            let next = store.scan(slot, range, &mut |effect| {
                *len_left -= isize::try_from(effect.len()).unwrap_or(isize::MAX);
                out.messages.push(transfer.part(slot, effect));
            });
            transfer.unsent.extend(next.map(|start| ScanRange { start, ..range }));
            transfer.step_len = left.abs_diff(*len_left);
        }
        if !transfer.unsent.is_empty() {
            return;
        }
        if transfer.compared < ScanRange::ALL.end {
            return self.request_digests(now, slot, idx, out);
        }
        store.scan_records(slot, &mut |effect| {
            *len_left -= isize::try_from(effect.len()).unwrap_or(isize::MAX);
            transfer.step_len += effect.len();
            out.messages.push(transfer.part(slot, effect));
        });
        self.finish_transfer(now, slot, idx, store, out);
    }

    /// Ends a transfer and makes its target a follower, starting from the commit position.
    fn finish_transfer(
        &mut self,
        now: Instant,
        slot: Slot,
        idx: usize,
        store: &impl SlotStore,
        out: &mut Outbox,
    ) {
        let replica = self.replica_mut(slot);
        let mut commit = replica.commit;
        if without(Rule::TransferTail) {
            commit = replica.log.last().seq;
        }
        let Some(base) = replica.log.at(commit) else { return };
        let tail = replica.log.after(commit, usize::MAX);
        let Some(primary) = &mut replica.primary else { return };
        let transmit_time = primary.transfers[idx].transmit_time();
        let Transfer { member, transfer_id, sid, parts, .. } = primary.transfers.remove(idx);
        primary.followers.push(Follower {
            member,
            sid,
            transfer_id,
            next: Seq(commit.0 + tail.len() as u64).next(),
            matched: commit,
            commit_sent: commit,
            required_at: commit,
            is_synced: false,
            sent_at: now,
            replied_at: now.after(transmit_time),
            latency_sample: None,
            unacked_since: now,
        });
        let stamp = store.stamp(slot);
        let body = Body::TransferDone { sid, number: parts + 1, base, tail, stamp };
        out.messages.push((member, Message::new(slot, body)));
        self.scheduler.await_reply(self.index(slot));
    }

    /// Handles a new connection to `member`. Messages in flight may have been lost, so they are
    /// sent again immediately.
    pub fn reconnected(&mut self, now: Instant, member: Member, out: &mut Outbox) {
        let mut busy = Vec::new();
        self.scheduler.busy().list(&mut busy);
        self.transferring.list(&mut busy);
        busy.sort_unstable();
        busy.dedup();
        for idx in busy {
            let slot = self.slot_at(idx);
            let epoch = self.replica(slot).promised;
            let is_required = self.required_members(slot).any(|required| required == member);
            let Some(primary) = &mut self.replica_mut(slot).primary else { continue };
            let count = primary.transfers.len() + primary.followers.len();
            primary.transfers.retain(|transfer| transfer.member != member);
            // Drop a target whose `TransferDone` or its acknowledgment may have been lost.
            primary.followers.retain(|follower| {
                let is_transferred = follower.is_synced || follower.transfer_id == MapIdx(0);
                follower.member != member || is_transferred || is_required
            });
            mark("session.reconnected");
            let needs_restart = primary.transfers.len() + primary.followers.len() < count;
            let mut unsynced = None;
            for follower in primary.followers.iter_mut().filter(|other| other.member == member) {
                follower.next = follower.matched.next();
                unsynced = (!follower.is_synced).then_some(follower.sid);
            }
            if needs_restart {
                self.scheduler.wake(idx);
            }
            if let Some(sid) = unsynced.filter(|_| epoch > Epoch(0)) {
                self.send_sync(slot, member, sid, out);
            }
            self.send_operations(now, slot, out);
        }
    }
}
