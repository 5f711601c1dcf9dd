//! A worker's part in forwarding: executing requests that other members forward, and handling the
//! replies to requests that it forwarded.

use ringhold_cluster::replication::{Release, Ticket};
use ringhold_node::dispatch::Sessions;
use ringhold_node::dispatch::forwarded::PeerSessions;
use ringhold_node::session::{Progress, Session};
use ringhold_request::buffer_budget::BufferBudget;
use ringhold_request::forward_frame::{
    Frame, PEER_SESSION_FIRST, connection_and_number_of, is_link_frame,
};
use ringhold_types::id::Member;
use ringhold_types::time::Now;

use super::connections::Connections;
use super::event_loop::Worker;

/// All sessions of a worker: those of its clients and those of forwarded requests.
pub(super) struct AllSessions<'a> {
    pub(super) connections: &'a mut Connections,
    pub(super) peer_sessions: &'a mut PeerSessions,
}

impl Sessions for AllSessions<'_> {
    #[inline]
    fn session(&mut self, idx: usize) -> Option<&mut Session> {
        if idx < PEER_SESSION_FIRST {
            return self.connections.session(idx);
        }
        self.peer_sessions.session(idx)
    }
}

impl Worker {
    /// Handles a forwarded request or a reply from another member.
    pub(super) fn take_request(&mut self, from: Member, frame: &[u8], now: Now) {
        if is_link_frame(frame) {
            self.update_broker(now);
            let node = &self.shared.node;
            return node.broker.receive(from, frame, &node.clients, now.instant);
        }
        match Frame::from_bytes(frame) {
            Ok(Frame::ForwardedRequest(request)) => {
                self.batch.add_forwarded(from, &request, &self.shared.node);
                if !self.batch.has_capacity() {
                    self.serve_forwarded();
                    self.shared.shards.outbox.deliver();
                }
            }
            Ok(Frame::Reply { ticket, map, outcome }) => {
                self.batch.cache_leased_reply(ticket, outcome);
                self.with_session(ticket, |it, number, buffer_budget| {
                    it.on_peer_reply(number, map, outcome, buffer_budget)
                });
            }
            // Drop a frame that cannot be decoded. The request will time out.
            Err(_) => {}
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

    /// Calls `notify` on the session that waits for `ticket`, and queues the session if `notify`
    /// returns true.
    fn with_session(
        &mut self,
        ticket: Ticket,
        notify: impl FnOnce(&mut Session, u32, &BufferBudget) -> bool,
    ) {
        let (idx, number) = connection_and_number_of(ticket);
        let mut sessions = AllSessions {
            connections: &mut self.connections,
            peer_sessions: &mut self.peer_sessions,
        };
        if sessions
            .session(idx)
            .is_some_and(|session| notify(session, number, &self.shared.node.buffer_budget))
        {
            self.enqueue(idx);
        }
    }

    /// Delivers the outcomes of replies that were waiting for a commit.
    pub(super) fn release(&mut self, released: Vec<(Ticket, Release)>) {
        for (ticket, release) in released {
            if self.peer_sessions.on_release(
                ticket,
                release,
                &self.shared.shards,
                &self.shared.node,
            ) {
                continue;
            }
            let (idx, number) = connection_and_number_of(ticket);
            let mut sessions = AllSessions {
                connections: &mut self.connections,
                peer_sessions: &mut self.peer_sessions,
            };
            let session = sessions.session(idx);
            match session.map_or(Progress::Nothing, |it| it.on_release(number, release)) {
                Progress::Nothing => {}
                Progress::Some if self.partly_released.last() == Some(&idx) => {}
                Progress::Some => self.partly_released.push(idx),
                Progress::All => self.enqueue(idx),
            }
        }
    }

    /// Notifies a session that its request to another member was not sent.
    pub(super) fn on_request_unsent(&mut self, ticket: Ticket) {
        self.with_session(ticket, |session, number, _| session.on_send_failed(number));
    }

    /// Notifies all client sessions that their requests to `to` may have been lost.
    pub(super) fn on_requests_lost(&mut self, to: Member) {
        for idx in 0..self.connections.end() {
            if self.connections.session(idx).is_some_and(|session| session.on_peer_lost(to)) {
                self.enqueue(idx);
            }
        }
    }

    /// First pass for a peer session, whose request has already been received.
    pub(super) fn read_peer_session(&mut self, idx: usize, now: Now) {
        if let Some(session) = self.peer_sessions.session(idx)
            && !self.batch.add_if_throttled(idx, session, &self.shared.shards, now)
        {
            self.batch.received(&self.shared.node, idx, session, 0);
        }
    }

    /// Third pass for a peer session: sends its reply once it is complete.
    pub(super) fn reply_to_peer(&mut self, number: usize) {
        let (shards, node) = (&self.shared.shards, &self.shared.node);
        let output = self.batch.output_of(number);
        if self.peer_sessions.collect(&self.batch, output, shards, node) {
            self.keep_waiting(output.connection);
        }
    }
}
