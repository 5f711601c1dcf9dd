//! A worker's part in forwarding: executing requests that other members forward, and handling the
//! replies to requests that it forwarded.

use ringhold_cluster::replication::{Release, Ticket};
use ringhold_node::dispatch::Sessions;
use ringhold_node::dispatch::events::{AllSessions, Events, Received};
use ringhold_node::session::Progress;
use ringhold_types::id::Member;
use ringhold_types::time::Now;

use super::connections::Connections;
use super::event_loop::Worker;

impl Worker {
    #[inline]
    pub(super) fn events(&mut self) -> Events<'_, Connections> {
        Events {
            batch: &mut self.batch,
            sessions: AllSessions {
                clients: &mut self.connections,
                peers: &mut self.peer_sessions,
            },
            shards: &self.shared.shards,
            node: &self.shared.node,
        }
    }

    /// Handles a forwarded request or a reply from another member.
    pub(super) fn take_request(&mut self, from: Member, frame: &[u8], now: Now) {
        match self.events().on_frame(from, frame, now) {
            Ok(Received::Request) if !self.batch.has_capacity() => {
                self.serve_forwarded();
                self.shared.shards.outbox.deliver();
            }
            Ok(Received::Wake(idx)) => self.enqueue(idx),
            // A frame that cannot be decoded is dropped. Its request will time out.
            Ok(Received::Request | Received::Nothing) | Err(_) => {}
        }
    }

    /// Executes the requests that [`Self::take_request`] has added to the batch.
    pub(super) fn serve_forwarded(&mut self) {
        let now = self.time_of_batch();
        self.shared.watchdog.next_batch(self.idx);
        let (shards, node) = (&self.shared.shards, &self.shared.node);
        for idx in self.batch.execute_forwarded(&mut self.peer_sessions, shards, node, now) {
            self.keep_waiting(idx);
        }
    }

    /// Delivers the outcomes of replies that were waiting for a commit.
    pub(super) fn release(&mut self, released: Vec<(Ticket, Release)>) {
        for (ticket, release) in released {
            let (idx, progress) = self.events().on_release(ticket, release);
            match progress {
                Progress::Nothing => {}
                Progress::Some if self.partly_released.last() == Some(&idx) => {}
                Progress::Some => self.partly_released.push(idx),
                Progress::All => self.enqueue(idx),
            }
        }
    }

    /// Notifies a session that its request to another member was not sent.
    pub(super) fn on_request_unsent(&mut self, ticket: Ticket) {
        self.events().on_unsent(ticket).into_iter().for_each(|idx| self.enqueue(idx));
    }

    /// Notifies all client sessions that their requests to `to` may have been lost.
    pub(super) fn on_requests_lost(&mut self, to: Member) {
        let end = self.connections.end();
        self.events().on_lost(to, end).into_iter().for_each(|idx| self.enqueue(idx));
    }

    /// First pass for a peer session, whose request has already been received.
    pub(super) fn read_peer_session(&mut self, idx: usize, now: Now) {
        if let Some(session) = self.peer_sessions.session(idx)
            && !self.batch.add_if_lagging(idx, session, &self.shared.shards, now)
        {
            self.batch.received(&self.shared.node, idx, session, 0);
        }
    }

    /// Third pass for a peer session: sends its reply once it is complete.
    pub(super) fn reply_to_peer(&mut self, number: usize) {
        let (shards, node) = (&self.shared.shards, &self.shared.node);
        let output = self.batch.output_of(number);
        if self.peer_sessions.collect(self.batch.output(), output, shards, node) {
            self.keep_waiting(output.connection);
        }
    }
}
