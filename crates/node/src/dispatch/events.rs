//! Delivers peer frames, commits and send failures to the sessions that wait for them.
//!
//! The workers, the control plane and the simulator share this. Each function returns the sessions
//! to run in the next batch, and the caller keeps its own queue and timers.

mod probes;
mod timers;

use ringhold_cluster::codec::{Decode as _, Malformed};
use ringhold_cluster::replication::{Release, Ticket};
use ringhold_cluster::timing::HOT_KEY_LEASE_MAX;
use ringhold_request::forward_frame::{
    Frame, Outcome, PEER_SESSION_FIRST, connection_and_number_of, is_link_frame, worker_of,
};
use ringhold_request::settled::Settled;
use ringhold_shard::locks::Shards;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Now};

use super::forwarded::PeerSessions;
use super::waiters::Waiters;
use super::{RequestBatch, Sessions};
use crate::connection::source::origin_of;
use crate::cross_slot::coordinator;
use crate::forward::backup_hits;
use crate::forward::scatter::number_of;
use crate::session::{Progress, Session};
use crate::state::NodeState;

/// All sessions of a worker.
#[derive(Debug)]
pub struct AllSessions<'a, S> {
    /// The sessions of its own clients, with indexes below [`PEER_SESSION_FIRST`].
    pub clients: &'a mut S,
    /// The requests that other members have forwarded.
    pub peers: &'a mut PeerSessions,
}

impl<S: Sessions> Sessions for AllSessions<'_, S> {
    #[inline]
    fn session(&mut self, idx: usize) -> Option<&mut Session> {
        if idx < PEER_SESSION_FIRST { self.clients.session(idx) } else { self.peers.session(idx) }
    }
}

/// The effect of a frame from another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    /// The batch has a request for [`RequestBatch::execute_forwarded`].
    Request,
    /// This session can continue.
    Wake(usize),
    /// The caller has nothing to do.
    Nothing,
}

/// The parts of a worker that events affect.
#[derive(Debug)]
pub struct Events<'a, S> {
    pub batch: &'a mut RequestBatch,
    pub sessions: AllSessions<'a, S>,
    pub shards: &'a Shards,
    pub node: &'a NodeState,
}

impl<S: Sessions> Events<'_, S> {
    /// Handles a frame of the request lane.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if the frame cannot be decoded. It then has no effect.
    #[inline]
    pub fn on_frame(
        &mut self,
        from: Member,
        frame: &[u8],
        now: Now,
    ) -> Result<Received, Malformed> {
        if is_link_frame(frame) {
            let broker = &self.node.broker;
            self.shards.routes().iter().for_each(|view| broker.follow(view, now.instant));
            broker.receive(from, frame, &self.node.clients, now);
            return Ok(Received::Nothing);
        }
        let (frame, sync_point) = Frame::with_sync_point(frame)?;
        self.node.write_log.state.raise_point(sync_point);
        Ok(match frame {
            Frame::ForwardedRequest(request) => {
                self.batch.add_forwarded(from, &request, self.node);
                Received::Request
            }
            Frame::Settled { ticket, bytes } => {
                let origin = origin_of(from, worker_of(ticket));
                let settled = Settled::from_bytes(bytes)?;
                if let Some(view) = self.node.latest_view.get() {
                    self.node.settlements.report(origin, settled, &view.map);
                }
                Received::Nothing
            }
            Frame::Hits { bytes, .. } => {
                backup_hits::receive(bytes, self.shards);
                Received::Nothing
            }
            Frame::Probe { ticket, map } => {
                self.on_probe((from, ticket, map), now.instant);
                Received::Nothing
            }
            Frame::Reply { ticket, map, outcome } => {
                if let Outcome::Leased(micros, reply) = outcome {
                    let length = Duration::from_micros(micros.into()).min(HOT_KEY_LEASE_MAX);
                    self.batch.parts.hot_keys.insert_leased(ticket, length, reply);
                }
                self.on_reply(ticket, map, outcome).map_or(Received::Nothing, Received::Wake)
            }
        })
    }

    /// Delivers the reply to a request that this worker has forwarded.
    #[inline]
    pub fn on_reply(&mut self, ticket: Ticket, map: MapIdx, outcome: Outcome<'_>) -> Option<usize> {
        let (idx, number) = connection_and_number_of(ticket);
        if idx == coordinator::CONNECTION {
            let number = number_of(number, self.batch.buffer.tickets.number_next);
            if let Some((first, parts)) = self.batch.parts.mover.in_flight() {
                parts.on_reply(
                    number.wrapping_sub(first).try_into().unwrap_or(usize::MAX),
                    map,
                    outcome,
                );
            }
            self.batch.parts.coordinator.on_reply(number, map, outcome, &self.node.buffer_budget);
        }
        let session = self.sessions.session(idx)?;
        session.on_peer_reply(number, map, outcome, &self.node.buffer_budget).then_some(idx)
    }

    /// Delivers the outcome of a reply that has waited for a commit. Returns the session and how
    /// much it can send now.
    #[inline]
    pub fn on_release(&mut self, ticket: Ticket, release: Release) -> (usize, Progress) {
        let (idx, number) = connection_and_number_of(ticket);
        if self.sessions.peers.on_release(ticket, release, self.shards, self.node) {
            return (idx, Progress::Nothing);
        }
        let session = self.sessions.session(idx);
        (idx, session.map_or(Progress::Nothing, |it| it.on_release(number, release)))
    }

    /// Tells a session that its request to another member was not sent and never will be.
    pub fn on_unsent(&mut self, ticket: Ticket) -> Option<usize> {
        let (idx, number) = connection_and_number_of(ticket);
        if idx == coordinator::CONNECTION {
            let number = number_of(number, self.batch.buffer.tickets.number_next);
            if let Some((first, parts)) = self.batch.parts.mover.in_flight() {
                parts.on_send_failed(number.wrapping_sub(first).try_into().unwrap_or(usize::MAX));
            }
            self.batch.parts.coordinator.on_unsent(number);
        }
        self.sessions.session(idx)?.on_send_failed(number).then_some(idx)
    }

    /// Tells the client sessions below index `end` that their requests to `to` may have been lost.
    pub fn on_lost(&mut self, to: Member, end: usize) -> Vec<usize> {
        self.batch.parts.coordinator.on_lost(to);
        if let Some((_, parts)) = self.batch.parts.mover.in_flight() {
            parts.mark_lost(to);
        }
        let clients = &mut self.sessions.clients;
        (0..end).filter(|&idx| clients.session(idx).is_some_and(|it| it.on_peer_lost(to))).collect()
    }

    /// Takes the sessions to retry after the state of some slot has changed. Of the writes that
    /// wait for replication, those that have waited longest go first.
    pub fn on_retry(&mut self, waiters: &mut Waiters) -> Vec<usize> {
        let slots = self.batch.parts.order.heads().map(|it| it.0);
        let mut idxs = self.batch.take_fronts(slots, waiters);
        idxs.extend(waiters.take_affected(self.shards.routes().as_ref().map(|it| it.map.idx)));
        idxs.sort_by_cached_key(|&idx| self.sessions.session(idx)?.wait?.lagging_since);
        idxs
    }
}

impl RequestBatch {
    /// Takes the forwarded requests in each slot in which it is time to retry the first.
    pub fn take_due(
        &self,
        peers: &mut PeerSessions,
        waiters: &mut Waiters,
        now: Now,
    ) -> Vec<usize> {
        let due = self.parts.order.heads().filter(|&(_, idx)| {
            let poll_at = peers.session(idx).and_then(|it| it.next_poll_at());
            poll_at.is_some_and(|at| at <= now.instant)
        });
        self.take_fronts(due.map(|it| it.0), waiters)
    }

    /// Takes the forwarded requests whose turn has come. Call this after each batch, once its
    /// sessions are back among the `waiters`.
    #[inline]
    pub fn take_next_in_turn(&mut self, waiters: &mut Waiters) -> Vec<usize> {
        if !self.parts.order.has_advanced() {
            return Vec::new();
        }
        let slots = self.parts.order.take_advanced();
        self.take_fronts(slots, waiters)
    }

    /// Takes the first forwarded requests that wait for `slots`, oldest first. None may overtake
    /// another, so a retry in any other order would make most of them wait again.
    fn take_fronts(
        &self,
        slots: impl IntoIterator<Item = Slot>,
        waiters: &mut Waiters,
    ) -> Vec<usize> {
        self.parts.order.fronts(slots).into_iter().filter(|&idx| waiters.remove(idx)).collect()
    }
}
