//! The node's shared outbox: messages for other members, and notifications for workers whose
//! clients are waiting.
//!
//! Any thread may step a shard, either a worker or the cluster thread. It queues the outputs here
//! while it holds the shard's lock, which keeps each slot's messages in order, and calls
//! [`SharedOutbox::deliver`] after releasing the lock. The delivering thread writes directly to
//! connected members and posts to the workers' mailboxes. The cluster thread takes everything else.
//!
//! The outbox is bounded: it holds at most one batch per worker, and the cluster thread drains it
//! promptly. The slot logs limit unacknowledged operations, and large replies to other members are
//! produced only while few are queued ([`SharedOutbox::unsent_len`]).

use std::collections::BTreeMap;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use mio::Waker;
use parking_lot::{Mutex, MutexGuard, RwLock};
use ringhold_cluster::codec::Encode;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::{Event, Outbox, Release, Ticket};
use ringhold_membership::peers::{Channel, Frames, Lane};
use ringhold_request::forward_frame::{self, SizeClass};
use ringhold_shard::ShardState;
use ringhold_shard::locks::Delivery;
use ringhold_shard::messaging::{Broker, Outputs};
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Instant, Now};

use super::request_queue::{Packet, pack};
use super::writer::Flush;
use crate::cluster::PeerWriter;
use crate::worker::mailbox::{Mail, Mailbox};

/// Capacity, in messages, to which a shard's outbox shrinks after it is drained.
const OUTBOX_CAPACITY: usize = 256;

/// Outputs for other members and for the cluster thread.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    /// Replication messages.
    pub(crate) messages: Frames,
    /// Frames of forwarded requests and their replies, in order for each member.
    pub(crate) requests: Vec<(Member, Packet)>,
    /// Operator commands for the metadata leader.
    pub(crate) commands: Vec<Command>,
    /// Whether an operator has requested a forced takeover by this node.
    pub(crate) is_takeover_requested: bool,
    /// Whether the cluster thread must continue an interrupted flush.
    pub(crate) is_flush_due: bool,
    /// Replicas that were invalidated, with the check that failed.
    pub(crate) invalidated: Vec<(Slot, &'static str)>,
}

impl Outgoing {
    /// Returns the channels that have something to send.
    fn due(&self) -> Vec<Channel> {
        let mut due: Vec<_> = self.messages.channels().collect();
        for (to, _) in &self.requests {
            if !due.contains(&Channel::requests(*to)) {
                due.push(Channel::requests(*to));
            }
        }
        due
    }

    /// Takes everything except the frames for the channels that satisfy `is_kept`.
    fn take_except(&mut self, is_kept: impl Fn(&Channel) -> bool) -> Self {
        let mut taken = mem::take(self);
        for channel in taken.messages.channels().filter(&is_kept).collect::<Vec<_>>() {
            self.messages.put_back(channel, &mut taken.messages);
        }
        let is_kept = |(to, _): &mut (Member, _)| is_kept(&Channel::requests(*to));
        self.requests.extend(taken.requests.extract_if(.., is_kept));
        taken
    }

    /// Takes the request frames for one member.
    fn take_requests(&mut self, to: Member) -> Vec<Packet> {
        self.requests.extract_if(.., |(member, _)| *member == to).map(|(_, it)| it).collect()
    }

    /// Returns whether nothing is queued.
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.requests.is_empty()
            && self.commands.is_empty()
            && !self.is_takeover_requested
            && !self.is_flush_due
            && self.invalidated.is_empty()
    }
}

/// Pending notifications for the workers.
#[derive(Debug, Default)]
struct WorkerNotifications {
    released: Vec<(Ticket, Release)>,
    /// Whether held requests can be retried.
    is_ready: bool,
}

/// The outbox shared by all threads of a node.
#[derive(Debug, Default)]
pub(crate) struct SharedOutbox {
    pub(crate) broker: Arc<Broker>,
    outgoing: Mutex<Outgoing>,
    notifications: Mutex<WorkerNotifications>,
    /// Whether anything has been queued since the last [`SharedOutbox::deliver`].
    is_due: AtomicBool,
    /// The writers of connected members. A thread takes a channel's frames only while it holds the
    /// writer's lock, which preserves their order.
    channels: RwLock<BTreeMap<Channel, Arc<Mutex<PeerWriter>>>>,
    /// Wakes the cluster thread.
    waker: OnceLock<Arc<Waker>>,
    /// The mailbox of each worker, followed by that of the control plane.
    workers: OnceLock<Box<[Arc<Mailbox>]>>,
}

impl SharedOutbox {
    /// Sets the waker of the cluster thread. Only the first call has an effect.
    pub(crate) fn connect_cluster(&self, waker: Arc<Waker>) {
        drop(self.waker.set(waker));
    }

    /// Sets the mailboxes of the workers, followed by that of the control plane. Only the first
    /// call has an effect.
    pub(crate) fn connect_workers(&self, workers: Vec<Arc<Mailbox>>) {
        drop(self.workers.set(workers.into()));
    }

    /// Drains a shard's outbox. The caller must hold the shard's lock.
    pub(crate) fn take_from(&self, outbox: &mut Outbox) {
        if outbox.messages.is_empty() && outbox.events.is_empty() {
            return;
        }
        self.put(outbox);
        self.is_due.store(true, Ordering::Release);
    }

    fn put(&self, outbox: &mut Outbox) {
        if !outbox.messages.is_empty() {
            let mut outgoing = self.outgoing.lock();
            for (to, message) in outbox.messages.drain(..) {
                if Frames::is_long(&message) {
                    // Encode a large message without the lock, so that other threads do not wait.
                    let frame = MutexGuard::unlocked(&mut outgoing, || message.to_bytes());
                    outgoing.messages.push_frame(to, &message, frame);
                } else {
                    outgoing.messages.push(to, &message);
                }
            }
            drop(outgoing);
            // A map change can make every slot send a message, so release the excess capacity.
            outbox.messages.shrink_to(OUTBOX_CAPACITY);
        }
        if outbox.events.is_empty() {
            return;
        }
        let mut notifications = self.notifications.lock();
        for event in outbox.events.drain(..) {
            match event {
                Event::Release { ticket, release } => {
                    notifications.released.push((ticket, release));
                }
                Event::Ready { .. } | Event::Deposed { .. } => notifications.is_ready = true,
                Event::Invalidated { slot, check } => {
                    self.outgoing.lock().invalidated.push((slot, check));
                }
            }
        }
    }

    /// Lets any thread send directly on a newly opened connection. Only the cluster thread calls
    /// this, after it has sent all earlier frames for the channel.
    pub(crate) fn open_channel(&self, channel: Channel, writer: Arc<Mutex<PeerWriter>>) {
        self.channels.write().insert(channel, writer);
    }

    /// Sends the queued frames for connected members.
    fn send(&self) {
        let due = self.outgoing.lock().due();
        if due.is_empty() {
            return;
        }
        let channels = self.channels.read();
        for channel in due {
            let lock = |it| channels.get(&it).map(|writer| writer.lock()).filter(|it| it.is_open());
            let Some(mut writer) = lock(channel) else { continue };
            if channel.lane == Lane::Requests {
                self.send_requests(channel.to, writer);
                continue;
            }
            // Only here does a thread hold two writers, so there is no other order.
            let mut requests =
                (channel.lane == Lane::Data).then(|| lock(Channel::requests(channel.to))).flatten();
            let frames = self.outgoing.lock().messages.take_for(channel);
            for mut frame in frames {
                let mut shares = |requests: &PeerWriter| {
                    let backlog_len = writer.unsent_len() + requests.unsent_len();
                    writer.sharing.route(&mut frame, backlog_len) == Lane::Requests
                };
                let shared = requests.as_deref_mut().filter(|it| shares(it));
                // Replication retransmits the frames that the queue refuses.
                drop(shared.unwrap_or(&mut writer).send_operations(frame));
            }
            requests.into_iter().for_each(|requests| self.send_requests(channel.to, requests));
            self.flush_writer(writer);
        }
    }

    fn send_requests(&self, to: Member, mut writer: MutexGuard<'_, PeerWriter>) {
        let (packets, mut refused) = (self.outgoing.lock().take_requests(to), Vec::new());
        packets.into_iter().for_each(|it| writer.send_packet(it, &mut refused));
        self.flush_writer(writer);
        self.requests_unsent(&refused);
    }

    fn flush_writer(&self, mut writer: MutexGuard<'_, PeerWriter>) {
        // The cluster thread learns of a broken connection from its own events.
        if matches!(writer.flush(), Ok(Flush::Interrupted)) {
            self.outgoing.lock().is_flush_due = true;
        }
    }

    /// Returns the bytes of replies in the size class `length` that are waiting to be sent to `to`.
    pub(crate) fn unsent_len(&self, to: Member, length: SizeClass) -> usize {
        let channels = self.channels.read();
        // Hold the writer's lock so that no frame moves from the outbox to the writer while
        // counting.
        let writer = channels.get(&Channel::requests(to)).map(|writer| writer.lock());
        let outgoing = self.outgoing.lock();
        let of_member = outgoing.requests.iter().filter(|(member, _)| *member == to);
        let here = length.sum(of_member.map(|(_, packet)| packet.long_reply_len()));
        here + writer.map_or(0, |writer| writer.replies_len(length))
    }

    /// Publishes in `view` how long replication messages wait in each member's send queue, and
    /// keeps the connections to busy members open.
    pub(crate) fn review_channels(&self, now: Instant, view: &View) {
        let channels = self.channels.read();
        for (Channel { to, lane }, writer) in
            channels.iter().filter(|it| it.0.lane != Lane::Control)
        {
            let mut writer = writer.lock();
            writer.tolerate_busy_peer(now, view.busy().until(*to));
            if *lane == Lane::Data {
                view.leases.set_send_delay(*to, writer.measure_delay(now));
                writer.sharing.review(now, &view.map);
            }
        }
    }

    /// Returns the bytes of replies from `from` in the size class `length` that are waiting in
    /// mailboxes.
    pub(crate) fn unread_len(&self, from: Member, length: SizeClass) -> usize {
        self.workers
            .get()
            .into_iter()
            .flatten()
            .map(|worker| worker.replies_len(from, length))
            .sum()
    }

    /// Sends an operator's command to the metadata leader. It may be lost, so the caller must check
    /// the map for its effect.
    pub(crate) fn send_command(&self, command: Command) {
        self.outgoing.lock().commands.push(command);
        self.wake_cluster();
    }

    /// Requests that this node become the sole voter if there is no leader. This may fail, so the
    /// caller must check the map.
    pub(crate) fn take_over(&self) {
        self.outgoing.lock().is_takeover_requested = true;
        self.wake_cluster();
    }

    /// Wakes the cluster thread. If that fails, the thread finds the work on its next tick.
    fn wake_cluster(&self) {
        drop(self.waker.get().map(|waker| waker.wake()));
    }

    /// Returns whether [`SharedOutbox::deliver`] has work to do.
    pub(crate) fn is_due(&self) -> bool {
        self.is_due.load(Ordering::Acquire)
    }

    /// Notifies the workers, sends to connected members, and wakes the cluster thread if anything
    /// is left for it.
    ///
    /// Workers call this soon after each batch, and the cluster thread after its own work. The
    /// caller must not hold a shard lock.
    pub(crate) fn deliver(&self) {
        if self.broker.is_due() {
            self.flush_broker(None);
        }
        self.is_due.store(false, Ordering::Release);
        let notifications = mem::take(&mut *self.notifications.lock());
        if notifications.is_ready {
            self.retry_held();
        }
        if !notifications.released.is_empty() {
            let workers = self.workers.get().map_or(&[][..], |workers| workers);
            let mut released = vec![Vec::new(); workers.len()];
            for (ticket, release) in notifications.released {
                if let Some(of_worker) = released.get_mut(forward_frame::worker_of(ticket)) {
                    of_worker.push((ticket, release));
                }
            }
            for (worker, released) in workers.iter().zip(released) {
                if !released.is_empty() {
                    worker.put(Mail::Released(released));
                }
            }
        }
        self.send();
        if !self.outgoing.lock().is_empty() {
            self.wake_cluster();
        }
    }

    /// Queues the broker's frames and notifies the workers. Returns the tickets of the worker
    /// `caller` instead, which avoids a wakeup.
    #[inline(never)]
    pub(crate) fn flush_broker(&self, caller: Option<usize>) -> Outputs {
        let mut outputs = self.broker.flush(|mut outputs| {
            outputs.frames.drain(..).for_each(|(to, frame)| self.send_request(to, frame));
            outputs
        });
        for (idx, worker) in self.workers.get().into_iter().flatten().enumerate() {
            let is_own =
                |it: &mut Ticket| forward_frame::worker_of(*it) == idx && caller != Some(idx);
            let woken = Vec::from_iter(outputs.woken.extract_if(.., is_own));
            if !woken.is_empty() {
                worker.put(Mail::Woken(woken));
            }
            let released = Vec::from_iter(
                outputs.released.extract_if(.., is_own).map(|it| (it, Release::Done)),
            );
            if !released.is_empty() {
                worker.put(Mail::Released(released));
            }
        }
        outputs
    }

    /// Takes the released replies of `worker`. The worker calls this itself, which avoids a wakeup.
    pub(crate) fn take_released(&self, worker: usize) -> Vec<(Ticket, Release)> {
        let released = &mut self.notifications.lock().released;
        let is_own = |(ticket, _): &(Ticket, Release)| forward_frame::worker_of(*ticket) == worker;
        if released.iter().all(is_own) {
            return mem::take(released);
        }
        released.extract_if(.., |it| is_own(it)).collect()
    }

    /// Hands the connection in `mail` to the worker at index `number` modulo the worker count,
    /// which reads it from now on.
    pub(crate) fn assign_to_worker(&self, number: usize, mail: Mail) {
        // The last mailbox is the control plane's.
        let workers =
            self.workers.get().and_then(|all| all.split_last()).map_or(&[][..], |it| it.1);
        let idx = number.checked_rem(workers.len());
        // Without a worker, the cluster thread reads this connection or its replacement.
        if let Some(worker) = idx.and_then(|idx| workers.get(idx)) {
            worker.put(mail);
        }
    }

    /// Makes every worker retry its held requests after a change in the state of some slot.
    pub(crate) fn retry_held(&self) {
        for worker in self.workers.get().into_iter().flatten() {
            worker.put(Mail::Retry);
        }
    }

    /// Takes the outputs for unconnected members and for the cluster thread. Only the cluster
    /// thread calls this.
    pub(crate) fn take(&self) -> Outgoing {
        self.send();
        let channels = self.channels.read();
        // Frames queued for a connected member since the send must stay here, to keep their order
        // with later frames.
        self.outgoing.lock().take_except(|channel| channels.contains_key(channel))
    }

    /// Removes the channels of closed connections, so that their frames go to the cluster thread.
    /// Only that thread calls this.
    pub(crate) fn forget_closed(&self) {
        self.channels.write().retain(|_, writer| writer.lock().is_open());
    }

    /// Posts a forwarded request or reply from `from` to the responsible worker.
    pub(crate) fn route_received(&self, from: Member, frame: Vec<u8>) {
        if let Some(worker) = self.mailbox_for(from, &frame) {
            worker.put(Mail::Frames { from, packet: Packet::Single(frame) });
        }
    }

    /// Returns the mailbox of the worker that must handle a forwarded request or reply.
    pub(crate) fn mailbox_for(&self, from: Member, frame: &[u8]) -> Option<&Arc<Mailbox>> {
        let workers = self.workers.get()?;
        workers.get(forward_frame::worker_for(from, frame, workers.len().saturating_sub(1))?)
    }

    /// Notifies the originating workers that these requests were not sent and never will be.
    pub(crate) fn requests_unsent(&self, frames: &[Vec<u8>]) {
        for frame in frames {
            if let Some(ticket) = forward_frame::ticket_of(frame)
                && let Some(worker) =
                    self.workers.get().and_then(|all| all.get(forward_frame::worker_of(ticket)))
            {
                worker.put(Mail::Unsent { ticket });
            }
        }
    }

    /// Notifies all workers that unanswered requests to `to`, or their replies, may have been lost.
    /// Only the cluster thread calls this.
    pub(crate) fn requests_lost(&self, to: Member) {
        for worker in self.workers.get().into_iter().flatten() {
            worker.put(Mail::Lost { to });
        }
    }
}

impl Delivery for SharedOutbox {
    fn propose(&self, command: Command) {
        self.send_command(command);
    }

    fn flush(&self, shard: &mut ShardState, now: Now) {
        shard.flush(now);
        if let Some(outbox) = shard.outbox() {
            self.take_from(outbox);
        }
    }

    fn send_request(&self, to: Member, frame: Vec<u8>) {
        self.outgoing.lock().requests.push((to, Packet::Single(frame)));
        self.is_due.store(true, Ordering::Release);
    }

    fn send_copy(&self, to: Member, frame: &[u8]) {
        pack(&mut self.outgoing.lock().requests, to, frame);
        self.is_due.store(true, Ordering::Release);
    }

    fn send_to_self(&self, me: Member, frame: Vec<u8>) {
        self.route_received(me, frame);
    }

    fn send_copy_to_self(&self, me: Member, frame: &[u8]) {
        if let Some(worker) = self.mailbox_for(me, frame) {
            worker.put_copy(me, frame);
        }
    }

    fn undelivered_len(&self, to: Member, me: Member, class: SizeClass) -> usize {
        if to == me { self.unread_len(me, class) } else { self.unsent_len(to, class) }
    }
}
