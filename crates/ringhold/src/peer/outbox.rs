//! What shards and workers want told to other members, and to the workers whose clients wait.
//!
//! Any thread may step a shard: a worker that executes or reads what other members sent, or the cluster's thread. What comes of
//! it is put here while the shard's lock is held, so that the messages about a slot leave in the slot's order, and carried on
//! ([`SharedOutbox::deliver`]) when it is not. What is for a member that is connected is sent on the connection by whoever carries it on;
//! the cluster's thread takes the rest. Workers are written to.
//!
//! Bounds: what waits here was executed by workers in one turn each, and is taken by the cluster's thread at once; a slot's
//! unanswered operations are bounded where they are kept. Long answers to other members are made only while few wait ([`SharedOutbox::unsent_len`]).

use std::collections::BTreeMap;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use mio::Waker;
use parking_lot::{Mutex, MutexGuard, RwLock};
use ringhold_cluster::codec::Encode;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::replication::{Event, Outbox, Release, Ticket};
use ringhold_node::forward_frame::{self, Length};
use ringhold_node::membership::peers::{Channel, Frames, Lane};
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;

use crate::cluster::PeerWriter;
use crate::worker::mailbox::{Mail, Mailbox};

/// A shard keeps memory for so many messages.
const OUTBOX_KEPT: usize = 256;

/// What other members are to be told.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    /// About slots.
    pub(crate) messages: Frames,
    /// Requests of clients and answers to them, each a frame, in this order for each member.
    pub(crate) requests: Vec<(Member, Vec<u8>)>,
    /// What operators want of the metadata leader.
    pub(crate) commands: Vec<Command>,
    /// An operator wants this node to decide alone.
    pub(crate) takes_over: bool,
    /// Copies that failed a check, and which.
    pub(crate) voided: Vec<(Slot, &'static str)>,
}

impl Outgoing {
    /// The connections that are to carry something.
    fn due(&self) -> Vec<Channel> {
        let mut due: Vec<_> = self.messages.channels().collect();
        for (to, _) in &self.requests {
            if !due.contains(&(*to, Lane::Requests)) {
                due.push((*to, Lane::Requests));
            }
        }
        due
    }

    /// Takes all, but for what these channels are to carry.
    fn take_but_for(&mut self, is_kept: impl Fn(&Channel) -> bool) -> Self {
        let mut taken = mem::take(self);
        for channel in taken.messages.channels().filter(&is_kept).collect::<Vec<_>>() {
            self.messages.put_back(channel, &mut taken.messages);
        }
        let is_kept = |(to, _): &mut (Member, _)| is_kept(&(*to, Lane::Requests));
        self.requests.extend(taken.requests.extract_if(.., is_kept));
        taken
    }

    /// Takes out what one of them is to carry.
    fn take_for(&mut self, (to, lane): Channel) -> Vec<Vec<u8>> {
        if lane != Lane::Requests {
            return self.messages.take_for((to, lane));
        }
        let of_member = self.requests.extract_if(.., |(member, _)| *member == to);
        of_member.map(|(_, frame)| frame).collect()
    }

    /// Whether there is nothing.
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.requests.is_empty()
            && self.commands.is_empty()
            && !self.takes_over
            && self.voided.is_empty()
    }
}

/// What the workers are to be told.
#[derive(Debug, Default)]
struct Told {
    released: Vec<(Ticket, Release)>,
    /// Whether requests that were held may be tried again.
    is_ready: bool,
}

/// The post of a node.
#[derive(Debug, Default)]
pub(crate) struct SharedOutbox {
    outgoing: Mutex<Outgoing>,
    told: Mutex<Told>,
    /// Whether something was put here that [`SharedOutbox::deliver`] has not carried on since.
    is_due: AtomicBool,
    /// The ways to members that are connected. Whoever has the lock of one takes what is to go there, so that it leaves in its
    /// order.
    channels: RwLock<BTreeMap<Channel, Arc<Mutex<PeerWriter>>>>,
    /// Of the cluster's thread.
    bell: OnceLock<Arc<Waker>>,
    /// Of each worker, and of the control plane.
    workers: OnceLock<Box<[Arc<Mailbox>]>>,
}

impl SharedOutbox {
    /// Says who is to be woken when there is something for other members; once.
    pub(crate) fn connect_cluster(&self, bell: Arc<Waker>) {
        drop(self.bell.set(bell));
    }

    /// Says where the workers read their mail, and behind them the control plane; once.
    pub(crate) fn connect_workers(&self, workers: Vec<Arc<Mailbox>>) {
        drop(self.workers.set(workers.into()));
    }

    /// Takes what a shard wants done; its lock is held.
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
                    // Others need not wait for that.
                    let frame = MutexGuard::unlocked(&mut outgoing, || message.to_bytes());
                    outgoing.messages.push_frame(to, &message, frame);
                } else {
                    outgoing.messages.push(to, &message);
                }
            }
            drop(outgoing);
            // A change of the map has all slots say something.
            outbox.messages.shrink_to(OUTBOX_KEPT);
        }
        if outbox.events.is_empty() {
            return;
        }
        let mut told = self.told.lock();
        for event in outbox.events.drain(..) {
            match event {
                Event::Release { ticket, release } => told.released.push((ticket, release)),
                Event::Ready { .. } | Event::Deposed { .. } => told.is_ready = true,
                Event::Void { slot, check } => self.outgoing.lock().voided.push((slot, check)),
            }
        }
    }

    /// A connection to a member is open, and nothing that was to be sent before is elsewhere; for the cluster's thread.
    pub(crate) fn open_channel(&self, channel: Channel, outlet: Arc<Mutex<PeerWriter>>) {
        self.channels.write().insert(channel, outlet);
    }

    /// Sends what is for members that are connected.
    fn send(&self) {
        let due = self.outgoing.lock().due();
        if due.is_empty() {
            return;
        }
        let channels = self.channels.read();
        for channel in due {
            let Some(mut outlet) = channels.get(&channel).map(|outlet| outlet.lock()) else {
                continue;
            };
            if !outlet.is_open() {
                continue;
            }
            let frames = self.outgoing.lock().take_for(channel);
            let refuse = |frame: Vec<u8>| {
                let is_answer =
                    channel.1 == Lane::Requests && forward_frame::ticket_of(&frame).is_none();
                if is_answer { outlet.send_answer(frame) } else { outlet.send(frame) }.err()
            };
            let refused: Vec<_> = frames.into_iter().filter_map(refuse).collect();
            // Of a broken connection the cluster's thread is told.
            drop(outlet.flush());
            drop(outlet);
            if channel.1 == Lane::Requests {
                self.requests_unsent(&refused);
            }
        }
    }

    /// Takes a frame about a client's request for another member.
    pub(crate) fn send_request(&self, to: Member, frame: Vec<u8>) {
        self.outgoing.lock().requests.push((to, frame));
        self.is_due.store(true, Ordering::Release);
    }

    /// The bytes of answers of this `length` that wait to be sent to another member.
    pub(crate) fn unsent_len(&self, to: Member, length: Length) -> usize {
        let channels = self.channels.read();
        // Held meanwhile, so that none is on its way from here to there.
        let outlet = channels.get(&(to, Lane::Requests)).map(|outlet| outlet.lock());
        let outgoing = self.outgoing.lock();
        let of_member = outgoing.requests.iter().filter(|(member, _)| *member == to);
        let here = length.sum(of_member.map(|(_, frame)| forward_frame::long_answer_len(frame)));
        here + outlet.map_or(0, |outlet| outlet.answers_len(length))
    }

    /// The bytes of answers of `from` and of this `length` that wait in mailboxes.
    pub(crate) fn unread_len(&self, from: Member, length: Length) -> usize {
        self.workers
            .get()
            .into_iter()
            .flatten()
            .map(|worker| worker.answers_len(from, length))
            .sum()
    }

    /// Sends an operator's command to the metadata leader. It may be lost: the map says whether it was done.
    pub(crate) fn operate(&self, command: Command) {
        self.outgoing.lock().commands.push(command);
        self.ring();
    }

    /// Has this node decide alone, if there is no leader. It may be in vain: the map says whether it was done.
    pub(crate) fn take_over(&self) {
        self.outgoing.lock().takes_over = true;
        self.ring();
    }

    /// Wakes the cluster's thread. A bell that cannot be rung is looked at with the next tick.
    fn ring(&self) {
        drop(self.bell.get().map(|bell| bell.wake()));
    }

    /// Whether there is something for [`SharedOutbox::deliver`].
    pub(crate) fn is_due(&self) -> bool {
        self.is_due.load(Ordering::Acquire)
    }

    /// Tells the workers what came of the shards' steps, and wakes the cluster's thread if there is something for it. To be
    /// called soon after each turn, and by the cluster's thread after what it did; no lock of a shard may be held.
    pub(crate) fn deliver(&self) {
        self.is_due.store(false, Ordering::Release);
        let told = mem::take(&mut *self.told.lock());
        if told.is_ready {
            self.retry_held();
        }
        if !told.released.is_empty() {
            let workers = self.workers.get().map_or(&[][..], |workers| workers);
            let mut released = vec![Vec::new(); workers.len()];
            for (ticket, release) in told.released {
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
            self.ring();
        }
    }

    /// Takes out the replies of a worker that may leave, for that worker: it need not be woken for them.
    pub(crate) fn take_released(&self, worker: usize) -> Vec<(Ticket, Release)> {
        let released = &mut self.told.lock().released;
        let is_its = |(ticket, _): &(Ticket, Release)| forward_frame::worker_of(*ticket) == worker;
        if released.iter().all(is_its) {
            return mem::take(released);
        }
        released.extract_if(.., |it| is_its(it)).collect()
    }

    /// Has one of the workers read the connection that is in `letter` from now on.
    /// Those of different numbers have different ones, as long as there are any.
    pub(crate) fn lend(&self, number: usize, letter: Mail) {
        // Behind them is the control plane.
        let workers =
            self.workers.get().and_then(|all| all.split_last()).map_or(&[][..], |it| it.1);
        let idx = number.checked_rem(workers.len());
        // Without a worker the cluster's thread reads it, or the one that is opened in its place.
        if let Some(worker) = idx.and_then(|idx| workers.get(idx)) {
            worker.put(letter);
        }
    }

    /// Has the workers look again at requests that could not be executed: something about the slots has changed.
    pub(crate) fn retry_held(&self) {
        for worker in self.workers.get().into_iter().flatten() {
            worker.put(Mail::Retry);
        }
    }

    /// Takes what is for members that are not connected, and for the cluster's thread, whose this is.
    pub(crate) fn take(&self) -> Outgoing {
        self.send();
        let channels = self.channels.read();
        // What was put here since has to leave the same way as what follows it.
        self.outgoing.lock().take_but_for(|channel| channels.contains_key(channel))
    }

    /// Connections were closed: what was to go on one of them is the cluster's thread's; for that.
    pub(crate) fn forget_closed(&self) {
        self.channels.write().retain(|_, outlet| outlet.lock().is_open());
    }

    /// A frame about a client's request has come from `from`.
    pub(crate) fn request_came(&self, from: Member, frame: Vec<u8>) {
        if let Some(worker) = self.mailbox_for(from, &frame) {
            worker.put(Mail::Request { from, frame });
        }
    }

    /// Who is to have such a frame.
    pub(crate) fn mailbox_for(&self, from: Member, frame: &[u8]) -> Option<&Arc<Mailbox>> {
        let workers = self.workers.get()?;
        workers.get(forward_frame::worker_for(from, frame, workers.len().saturating_sub(1))?)
    }

    /// These frames were never sent, and will not be.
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

    /// What was sent to `to` about clients' requests and is not answered by now may have been lost, or its answer; for the
    /// cluster's thread.
    pub(crate) fn requests_lost(&self, to: Member) {
        for worker in self.workers.get().into_iter().flatten() {
            worker.put(Mail::Lost { to });
        }
    }
}
