//! The peer connections that a worker reads. Replication connections carry operations for this
//! node's backups and acknowledgments for its primaries. Request connections carry forwarded
//! requests and replies.

use std::sync::Arc;

use mio::event::Event;
use mio::{Registry, Token};
use ringhold_node::membership;
use ringhold_node::shard::access::ShardLocks;
use ringhold_types::time::Now;

use super::event_loop::Worker;
use super::mailbox::Mail;
use crate::cluster::{Flow, ReadBuffer, ReplicationReader, RequestInlet, Stepper, Watched};

/// The first token for replication connections, above all client tokens.
pub(super) const INLET_FIRST: usize = usize::MAX / 2;
/// The first token for request connections.
const REQUESTS_FIRST: usize = usize::MAX / 4 * 3;

/// A worker's replication and request connections.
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
    /// Returns whether any connection may still have unread data.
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

    /// Closes all replication connections. Their peers then resend to the cluster thread.
    pub(super) fn end_slots(&mut self) {
        self.slots = Table::new(INLET_FIRST);
    }
}

/// The connections of one kind, indexed by token.
#[derive(Debug)]
struct Table<T> {
    /// The token of index 0.
    first: usize,
    all: Vec<Option<T>>,
    /// Indices of the connections that may have data, without duplicates.
    readable: Vec<usize>,
}

impl<T: Watched> Table<T> {
    fn new(first: usize) -> Self {
        Self { first, all: Vec::new(), readable: Vec::new() }
    }

    fn add(&mut self, registry: &Registry, mut inlet: T) {
        let free = self.all.iter().position(|place| place.as_ref().is_none_or(T::is_gone));
        let idx = free.unwrap_or(self.all.len());
        // If registration fails, dropping the reader either returns the connection to the cluster
        // thread or closes it, and the peer reconnects.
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

    /// Reads once from each readable connection and drops those that have ended.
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
    /// Starts reading a replication connection.
    pub(super) fn take_inlet(&mut self, inlet: ReplicationReader) {
        if !self.is_draining {
            self.inlets.slots.add(self.poll.registry(), inlet);
        }
    }

    /// Starts reading a request connection.
    pub(super) fn take_request_inlet(&mut self, inlet: RequestInlet) {
        self.inlets.requests.add(self.poll.registry(), inlet);
    }

    /// Reads a bounded amount from each readable peer connection.
    pub(super) fn read_inlets(&mut self, now: Now) {
        if !self.inlets.slots.readable.is_empty() {
            self.read_slots(now);
        }
        if !self.inlets.requests.readable.is_empty() {
            self.read_requests(now);
        }
    }

    /// Applies the received replication messages and takes the replies that they released.
    fn read_slots(&mut self, now: Now) {
        let Inlets { slots, basin, .. } = &mut self.inlets;
        let shards = &self.shared.shards;
        slots.read(|inlet| {
            let flow = inlet.read(basin);
            // Hold the routes, so that this node's member identity cannot change while the messages
            // are applied.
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
                // This node still considers itself standalone, so the messages are dropped.
                None => flow,
            }
        });
        // The messages share the read buffer and would prevent its reuse.
        basin.messages.clear();
        let released = shards.post.take_released(self.idx);
        self.release(released);
    }

    /// Dispatches forwarded requests and replies to their workers, and handles those for this one.
    fn read_requests(&mut self, now: Now) {
        let Inlets { requests, basin, .. } = &mut self.inlets;
        let (post, scratch) = (&self.shared.shards.post, basin.scratch());
        requests.read(|inlet| {
            inlet.read(scratch, |from, frame| {
                let mail = Mail::Request { from, frame: frame.to_vec() };
                match post.mailbox_for(from, frame) {
                    // Go through the mailbox to keep the order: the cluster thread may have queued
                    // earlier frames there.
                    Some(own) if Arc::ptr_eq(own, &self.mailbox) => own.put_own(mail),
                    Some(other) => other.put(mail),
                    None => {}
                }
            })
        });
        self.read_mail(now);
    }
}
