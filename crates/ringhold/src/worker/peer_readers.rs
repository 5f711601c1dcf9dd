//! What other members say, read by this worker. Of slots: what they write to those whose copies are here, and how far they are
//! with those of this node. Of clients: the requests of theirs, and the answers to those of this node's.

use std::sync::Arc;

use mio::event::Event;
use mio::{Registry, Token};
use ringhold_node::membership;
use ringhold_node::shard::access::ShardLocks;
use ringhold_types::time::Now;

use super::event_loop::Worker;
use super::mailbox::Mail;
use crate::cluster::{Flow, ReadBuffer, ReplicationReader, RequestInlet, Stepper, Watched};

/// Their tokens begin here, behind those of all that clients have: first those about slots,
pub(super) const INLET_FIRST: usize = usize::MAX / 2;
/// then those of requests.
const REQUESTS_FIRST: usize = usize::MAX / 4 * 3;

/// The connections.
#[derive(Debug)]
pub(super) struct Inlets {
    slots: Table<ReplicationReader>,
    requests: Table<RequestInlet>,
    basin: ReadBuffer,
}

impl Default for Inlets {
    fn default() -> Self {
        let (slots, requests) = (Table::new(INLET_FIRST), Table::new(REQUESTS_FIRST));
        Self { slots, requests, basin: ReadBuffer::default() }
    }
}

impl Inlets {
    /// Whether some have more to read than was read in their turn.
    pub(super) fn has_more(&self) -> bool {
        !self.slots.readable.is_empty() || !self.requests.readable.is_empty()
    }

    pub(super) fn on_event(&mut self, event: &Event) {
        if event.token().0 < REQUESTS_FIRST {
            self.slots.on_event(event);
        } else {
            self.requests.on_event(event);
        }
    }

    /// Ends those about slots. Whoever speaks there says it again to the cluster's thread.
    pub(super) fn end_slots(&mut self) {
        self.slots = Table::new(INLET_FIRST);
    }
}

/// Those of one kind, by their tokens.
#[derive(Debug)]
struct Table<T> {
    /// The token of the first.
    first: usize,
    all: Vec<Option<T>>,
    /// Those that may have something to read, once each.
    readable: Vec<usize>,
}

impl<T: Watched> Table<T> {
    fn new(first: usize) -> Self {
        Self { first, all: Vec::new(), readable: Vec::new() }
    }

    fn add(&mut self, registry: &Registry, mut inlet: T) {
        let free = self.all.iter().position(|place| place.as_ref().is_none_or(T::is_gone));
        let idx = free.unwrap_or(self.all.len());
        // One that cannot be registered is the cluster's thread's again, or ends and is opened anew.
        if inlet.register(registry, Token(self.first + idx)).is_ok() {
            self.all.resize_with(self.all.len().max(idx + 1), || None);
            self.all[idx] = Some(inlet);
            self.note_readable(idx);
        }
    }

    fn on_event(&mut self, event: &Event) {
        let idx = event.token().0 - self.first;
        if let Some(inlet) = self.all.get_mut(idx).and_then(Option::as_mut) {
            if event.is_read_closed() {
                inlet.note_end();
            }
            self.note_readable(idx);
        }
    }

    fn note_readable(&mut self, idx: usize) {
        if !self.readable.contains(&idx) {
            self.readable.push(idx);
        }
    }

    /// Has each read once that may have something, and drops those that have ended.
    fn read(&mut self, mut read: impl FnMut(&mut T) -> Flow) {
        self.readable.retain(|&idx| {
            let flow = self.all[idx].as_mut().map_or(Flow::End, &mut read);
            if flow == Flow::End {
                self.all[idx] = None;
            }
            flow == Flow::More
        });
    }
}

impl Worker {
    /// Reads a connection about slots from now on.
    pub(super) fn take_inlet(&mut self, inlet: ReplicationReader) {
        if !self.is_draining {
            self.inlets.slots.add(self.poll.registry(), inlet);
        }
    }

    /// Reads one of requests from now on.
    pub(super) fn take_request_inlet(&mut self, inlet: RequestInlet) {
        self.inlets.requests.add(self.poll.registry(), inlet);
    }

    /// Reads what other members say, a part of each at a time.
    pub(super) fn read_inlets(&mut self, now: Now) {
        if !self.inlets.slots.readable.is_empty() {
            self.read_slots(now);
        }
        if !self.inlets.requests.readable.is_empty() {
            self.read_requests(now);
        }
    }

    /// Does what they tell of slots, and takes the replies that may leave by now.
    fn read_slots(&mut self, now: Now) {
        let Inlets { slots, basin, .. } = &mut self.inlets;
        let shards = &self.shared.shards;
        slots.read(|inlet| {
            let flow = inlet.read(basin);
            // Held meanwhile: the shards stay those of this member.
            let routes = shards.routes();
            match &*routes {
                Some(view) if view.me == inlet.to() => {
                    membership::receive(
                        now,
                        inlet.from(),
                        &basin.messages,
                        &mut Stepper(&self.shared),
                    );
                    flow
                }
                Some(_) => Flow::End,
                // This node is alone, as far as it knows yet.
                None => flow,
            }
        });
        // What is in them would keep a buffer from being used again.
        basin.messages.clear();
        let released = shards.post.take_released(self.idx);
        self.release(released);
    }

    /// Hands requests and answers to the workers that they are for, and takes those of this one.
    fn read_requests(&mut self, now: Now) {
        let Inlets { requests, basin, .. } = &mut self.inlets;
        let (post, scratch) = (&self.shared.shards.post, basin.scratch());
        requests.read(|inlet| {
            inlet.read(scratch, |from, frame| {
                let mail = Mail::Request { from, frame: frame.to_vec() };
                match post.mailbox_for(from, frame) {
                    // The cluster's thread may have left earlier ones there.
                    Some(own) if Arc::ptr_eq(own, &self.mailbox) => own.put_own(mail),
                    Some(other) => other.put(mail),
                    None => {}
                }
            })
        });
        self.read_mail(now);
    }
}
