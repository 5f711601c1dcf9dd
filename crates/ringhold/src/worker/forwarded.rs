//! A worker's part in forwarding: executing requests that other members forward, and handling the
//! replies to requests that it forwarded.

use ringhold_cluster::replication::{Release, Ticket};
use ringhold_node::buffer_budget::BufferBudget;
use ringhold_node::dispatch::Sessions;
use ringhold_node::dispatch::forwarded::PeerSessions;
use ringhold_node::forward_frame::{Frame, GUEST_FIRST, place_of};
use ringhold_node::session::{Progress, Session};
use ringhold_node::shard::access::ShardLocks;
use ringhold_types::id::Member;
use ringhold_types::time::Now;

use super::connections::Connections;
use super::event_loop::Worker;

/// All sessions of a worker: those of its clients and those of forwarded requests.
pub(super) struct Everybody<'a> {
    pub(super) connections: &'a mut Connections,
    pub(super) guests: &'a mut PeerSessions,
}

impl Sessions for Everybody<'_> {
    #[inline]
    fn session(&mut self, idx: usize) -> Option<&mut Session> {
        if idx < GUEST_FIRST {
            return self.connections.session(idx);
        }
        self.guests.session(idx)
    }
}

impl Worker {
    /// Handles a forwarded request or a reply from another member.
    pub(super) fn take_request(&mut self, from: Member, frame: &[u8], now: Now) {
        match Frame::from_bytes(frame) {
            Ok(Frame::ForwardedRequest(ask)) => {
                let idx = self.guests.admit(from, &ask, now);
                self.ready.push_back(idx);
            }
            Ok(Frame::Answer { ticket, map, outcome }) => {
                self.turn.answered(ticket, outcome);
                self.with_session(ticket, |it, number, held| {
                    it.answered(number, map, outcome, held)
                });
            }
            // Drop a frame that cannot be decoded. The request will time out.
            Err(_) => {}
        }
    }

    /// Calls `tell` on the session that waits for `ticket`, and queues the session if `tell`
    /// returns true.
    fn with_session(
        &mut self,
        ticket: Ticket,
        tell: impl FnOnce(&mut Session, u32, &BufferBudget) -> bool,
    ) {
        let (idx, number) = place_of(ticket);
        let mut everybody =
            Everybody { connections: &mut self.connections, guests: &mut self.guests };
        if everybody
            .session(idx)
            .is_some_and(|session| tell(session, number, &self.shared.node.held))
        {
            self.enqueue(idx);
        }
    }

    /// Delivers the outcomes of replies that were waiting for a commit.
    pub(super) fn release(&mut self, released: Vec<(Ticket, Release)>) {
        for (ticket, release) in released {
            let (idx, number) = place_of(ticket);
            let mut everybody =
                Everybody { connections: &mut self.connections, guests: &mut self.guests };
            let session = everybody.session(idx);
            match session.map_or(Progress::Nothing, |it| it.released(number, release)) {
                Progress::Nothing => {}
                Progress::Some if self.partly.last() == Some(&idx) => {}
                Progress::Some => self.partly.push(idx),
                Progress::All => self.enqueue(idx),
            }
        }
    }

    /// Notifies a session that its request to another member was not sent.
    pub(super) fn was_not_sent(&mut self, ticket: Ticket) {
        self.with_session(ticket, |session, number, _| session.unsent(number));
    }

    /// Notifies all client sessions that their requests to `to` may have been lost.
    pub(super) fn lose(&mut self, to: Member) {
        for idx in 0..self.connections.end() {
            if self.connections.session(idx).is_some_and(|session| session.lost(to)) {
                self.enqueue(idx);
            }
        }
    }

    /// First pass for a peer session, whose request has already been received.
    pub(super) fn read_guest(&mut self, idx: usize) {
        if let Some(session) = self.guests.session(idx) {
            self.turn.received(&self.shared.node, idx, session, 0);
        }
    }

    /// Third pass for a peer session: sends its reply once it is complete.
    pub(super) fn answer_guest(&mut self, number: usize) {
        let (shards, node) = (&self.shared.shards, &self.shared.node);
        match self.guests.answer((&self.turn, number), (shards, node)) {
            Some((to, frame)) if shards.is_me(to) => shards.request_here(to, frame),
            Some((to, frame)) => shards.send_request(to, frame),
            None => self.keep_waiting(self.turn.answer(number).connection),
        }
    }
}
