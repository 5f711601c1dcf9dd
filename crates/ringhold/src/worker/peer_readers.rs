//! The peer connections that a worker reads. Replication connections carry operations for this
//! node's backups and acknowledgments for its primaries. Request connections carry forwarded
//! requests and replies.

use std::sync::Arc;

use mio::event::Event;
use mio::{Registry, Token};
use ringhold_node::membership;
use ringhold_node::messaging::is_link_frame;
use ringhold_node::shard::access::ShardLocks;
use ringhold_types::time::Now;

use super::event_loop::Worker;
use super::mailbox::Mail;
use crate::cluster::{Flow, PeerReader, ReadBuffer, ReplicationReader, RequestReader, Stepper};
use crate::peer::request_reader::READS_MAX;

/// The first token for replication connections, above all client tokens.
pub(super) const PEER_TOKEN_FIRST: usize = usize::MAX / 2;
/// The first token for request connections.
const REQUEST_TOKEN_FIRST: usize = usize::MAX / 4 * 3;

/// A worker's replication and request connections.
#[derive(Debug)]
pub(super) struct PeerReaders {
    replication: Table<ReplicationReader>,
    requests: Table<RequestReader>,
    read_buffer: ReadBuffer,
}

impl Default for PeerReaders {
    fn default() -> Self {
        let (replication, requests) =
            (Table::new(PEER_TOKEN_FIRST), Table::new(REQUEST_TOKEN_FIRST));
        Self { replication, requests, read_buffer: ReadBuffer::default() }
    }
}

impl PeerReaders {
    /// Returns whether any connection may still have unread data.
    pub(super) fn has_more(&self) -> bool {
        !self.replication.readable.is_empty() || !self.requests.readable.is_empty()
    }

    pub(super) fn on_event(&mut self, event: &Event) {
        if event.token().0 < REQUEST_TOKEN_FIRST {
            self.replication.on_event(event);
        } else {
            self.requests.on_event(event);
        }
    }

    /// Closes all replication connections. Their peers then resend to the cluster thread.
    pub(super) fn close_replication(&mut self) {
        self.replication = Table::new(PEER_TOKEN_FIRST);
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

impl<T: PeerReader> Table<T> {
    fn new(first: usize) -> Self {
        Self { first, all: Vec::new(), readable: Vec::new() }
    }

    fn add(&mut self, registry: &Registry, mut reader: T) {
        let free = self.all.iter().position(|place| place.as_ref().is_none_or(T::is_gone));
        let idx = free.unwrap_or(self.all.len());
        // If registration fails, dropping the reader either returns the connection to the cluster
        // thread or closes it, and the peer reconnects.
        if reader.register(registry, Token(self.first + idx)).is_ok() {
            self.all.resize_with(self.all.len().max(idx + 1), || None);
            self.all[idx] = Some(reader);
            self.note_readable(idx);
        }
    }

    fn on_event(&mut self, event: &Event) {
        let idx = event.token().0 - self.first;
        if let Some(reader) = self.all.get_mut(idx).and_then(Option::as_mut) {
            if event.is_read_closed() {
                reader.note_read_closed();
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
    pub(super) fn add_replication_reader(&mut self, reader: ReplicationReader) {
        if !self.is_draining {
            self.peer_readers.replication.add(self.poll.registry(), reader);
        }
    }

    /// Starts reading a request connection.
    pub(super) fn add_request_reader(&mut self, reader: RequestReader) {
        self.peer_readers.requests.add(self.poll.registry(), reader);
    }

    /// Reads a bounded amount from each readable peer connection.
    pub(super) fn read_peers(&mut self, now: Now) {
        // Replication must keep up with the clients and forwarded requests that cause it.
        for _ in 0..READS_MAX {
            if self.peer_readers.replication.readable.is_empty() {
                break;
            }
            self.read_replication(now);
        }
        if !self.peer_readers.requests.readable.is_empty() {
            self.read_requests(now);
        }
    }

    /// Applies the received replication messages and takes the replies that they released.
    fn read_replication(&mut self, now: Now) {
        let PeerReaders { replication, read_buffer, .. } = &mut self.peer_readers;
        let shards = &self.shared.shards;
        replication.read(|reader| {
            let flow = reader.read(read_buffer);
            // Hold the routes, so that this node's member identity cannot change while the messages
            // are applied.
            let routes = shards.routes();
            match &*routes {
                Some(view) if view.me == reader.to() => {
                    membership::receive(
                        now,
                        reader.from(),
                        &read_buffer.messages,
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
        read_buffer.messages.clear();
        let released = shards.outbox.take_released(self.idx);
        self.release(released);
    }

    /// Dispatches forwarded requests and replies to their workers, and handles those for this one.
    fn read_requests(&mut self, now: Now) {
        let PeerReaders { requests, read_buffer, .. } = &mut self.peer_readers;
        let (outbox, scratch) = (&self.shared.shards.outbox, read_buffer.scratch());
        requests.read(|reader| {
            reader.read(scratch, |from, frame| {
                let mail = Mail::Request { from, frame: frame.to_vec() };
                match outbox.mailbox_for(from, frame) {
                    // Go through the mailbox to keep the order: the cluster thread may have queued
                    // earlier frames there.
                    Some(own) if Arc::ptr_eq(own, &self.mailbox) => own.put_own(mail),
                    // Any worker can run the broker, and a link restores the order itself.
                    Some(_) if is_link_frame(frame) => self.mailbox.put_own(mail),
                    Some(other) => other.put(mail),
                    None => {}
                }
            })
        });
        self.read_mail(now);
    }
}
