//! The requests of other members that have to wait on this one.
//!
//! Most forwarded requests finish in their [batch](super::peer_batch) and never get here. A write
//! that only awaits its commit leaves just its reply. Any other request keeps its session, which
//! runs in the same batches as client sessions until its reply is complete. Indexes start at
//! [`PEER_SESSION_FIRST`], so they never collide with connection indexes.

use ringhold_cluster::replication::{Release, Ticket};
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_request::error::Fault;
use ringhold_request::forward_frame::{
    ClientProtocol, Frame, Outcome, PEER_SESSION_FIRST, SHORT_LEN_MAX, add_sync_point,
    connection_and_number_of,
};
use ringhold_request::output::{Output, copy_inserts};
use ringhold_shard::locks::Shards;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::Instant;
use smallvec::SmallVec;

use super::{ConnectionOutput, Sessions};
use crate::cross_slot::coordinator::{self, Submission};
use crate::forward::faults::{FaultFormatter, ReplyFormatter as _};
use crate::forward::probes::SendId;
use crate::session::Session;
use crate::session::continuation::Work;
use crate::state::NodeState;

/// The recipient of the reply to a forwarded request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Requester {
    pub(super) member: Member,
    /// Whether the member is this one.
    pub(super) is_local: bool,
    pub(super) ticket: Ticket,
    pub(super) map: MapIdx,
    pub(super) protocol: ClientProtocol,
    /// Whether the request may be sent several times.
    pub(super) is_sequenced: bool,
}

impl Requester {
    pub(super) fn send_id(&self) -> SendId {
        (self.member, self.ticket, self.map)
    }
}

#[derive(Debug)]
pub(super) enum Unfinished {
    /// An executed write whose commit has ticket `number`. The requester does the timing out.
    Commit { number: u32, reply: SmallVec<u8, 16>, delegated_at: Option<u64> },
    /// A session and the reply bytes that it has produced so far.
    Session(Box<Session>, Vec<u8>),
}

/// The forwarded requests that wait on one worker.
#[derive(Debug, Default)]
pub struct PeerSessions {
    slab: Vec<Option<(Requester, Unfinished)>>,
    free: Vec<usize>,
    /// The sessions of long reads that have yielded.
    yielding: Vec<usize>,
    /// The last short reply frame, kept for its capacity.
    frame: Vec<u8>,
    /// The programs that the coordinator has yet to take over.
    pub(super) submissions: Vec<Submission>,
    /// The time up to which [probes](crate::forward::probes) have used their share of the worker.
    pub(super) probed_until: Instant,
}

impl Sessions for PeerSessions {
    fn session(&mut self, idx: usize) -> Option<&mut Session> {
        match self.get(idx)? {
            Unfinished::Session(session, _) => Some(session),
            Unfinished::Commit { .. } => None,
        }
    }
}

impl PeerSessions {
    fn get(&mut self, idx: usize) -> Option<&mut Unfinished> {
        Some(&mut self.slab.get_mut(idx.checked_sub(PEER_SESSION_FIRST)?)?.as_mut()?.1)
    }

    /// Returns the index that the next [`Self::insert`] uses.
    pub(super) fn next_idx(&self) -> usize {
        PEER_SESSION_FIRST + self.free.last().copied().unwrap_or(self.slab.len())
    }

    #[inline]
    pub(super) fn insert(&mut self, requester: Requester, waiting: Unfinished) {
        match self.free.pop() {
            Some(slab_idx) => self.slab[slab_idx] = Some((requester, waiting)),
            None => self.slab.push(Some((requester, waiting))),
        }
    }

    /// Returns whether a long read of the same client as that of `requester` has yet to finish.
    #[inline]
    pub(super) fn is_reading_for(&self, requester: Requester) -> bool {
        let client = |it: &Requester| (it.member, it.ticket.0 >> u32::BITS);
        let mut readers = self.yielding.iter().flat_map(|idx| &self.slab[idx - PEER_SESSION_FIRST]);
        readers.any(|(reader, _)| client(reader) == client(&requester))
    }

    /// Returns the requests that wait here, and `None` for each unused place.
    pub(super) fn sends(&self) -> impl Iterator<Item = Option<SendId>> {
        let waiting = self.slab.iter().map(|it| it.as_ref().map(|(to, _)| to.send_id()));
        waiting.chain(self.submissions.iter().map(|it| Some(it.send_id())))
    }

    fn remove(&mut self, idx: usize) -> (Requester, Unfinished) {
        self.free.push(idx - PEER_SESSION_FIRST);
        self.slab[idx - PEER_SESSION_FIRST].take().expect("the request is waiting")
    }

    #[inline]
    pub(super) fn reply(&mut self, to: Requester, outcome: Outcome<'_>, shards: &Shards) {
        let frame = Frame::Reply { ticket: to.ticket, map: to.map, outcome };
        let is_step = connection_and_number_of(to.ticket).0 == coordinator::CONNECTION;
        let sync_point = if is_step { shards.log_state().point() } else { 0 };
        if matches!(outcome, Outcome::Done(bytes) if bytes.len() <= SHORT_LEN_MAX) {
            self.frame.clear();
            frame.encode(&mut self.frame);
            add_sync_point(&mut self.frame, sync_point);
            match to.is_local {
                true => shards.outbox.send_copy_to_self(to.member, &self.frame),
                false => shards.outbox.send_copy(to.member, &self.frame),
            }
        } else if to.is_local {
            shards.outbox.send_to_self(to.member, frame.to_bytes());
        } else {
            let mut frame = frame.to_bytes();
            add_sync_point(&mut frame, sync_point);
            shards.outbox.send_request(to.member, frame);
        }
    }

    /// Sends the reply of the write that awaits `ticket`. Returns false if there is no such write,
    /// so that the ticket may belong to a session.
    #[inline]
    pub fn on_release(
        &mut self,
        ticket: Ticket,
        release: Release,
        shards: &Shards,
        node: &NodeState,
    ) -> bool {
        let (idx, number) = connection_and_number_of(ticket);
        if !matches!(self.get(idx), Some(Unfinished::Commit { number: awaited, .. }) if *awaited == number)
        {
            return false;
        }
        match (self.remove(idx), release) {
            ((to, Unfinished::Commit { reply, delegated_at, .. }), Release::Done) => {
                if !has_reply(delegated_at, node) {
                    self.reply(to, Outcome::Done(&reply), shards);
                }
            }
            ((to, _), _) if to.is_sequenced => self.reply(to, Outcome::Unknown, shards),
            ((to, _), _) => {
                let formatter = FaultFormatter::of_peer(to.protocol, node);
                let mut out = Output::default();
                formatter.count(Fault::InDoubt);
                formatter.fault(Fault::InDoubt, false, &mut out);
                self.reply(to, Outcome::Done(&out.bytes), shards);
            }
        }
        true
    }

    /// Collects `output` of `batch`, which belongs to a peer session, and sends the reply if it is
    /// complete. Returns whether the session still waits.
    pub fn collect(
        &mut self,
        batch: &Output,
        output: ConnectionOutput<'_>,
        shards: &Shards,
        node: &NodeState,
    ) -> bool {
        let Some(Unfinished::Session(session, reply)) = self.get(output.connection) else {
            return false;
        };
        copy_output(batch, output, reply);
        let is_waiting = session.forwarded_outcome(reply).is_none();
        let is_yielding = session.state.long_read.is_some();
        self.yielding.retain(|idx| *idx != output.connection);
        if is_waiting {
            self.yielding.extend(is_yielding.then_some(output.connection));
            return true;
        }
        let (to, Unfinished::Session(mut session, reply)) = self.remove(output.connection) else {
            return false;
        };
        if let Some((Work::CrossSlot(submitted), _)) = session.continuation.take()
            && let Some(submission) =
                Submission::new(submitted, &mut session.state, (to.ticket, to.map), node)
        {
            self.submissions.push(submission);
        } else if let Some(outcome) = session.forwarded_outcome(&reply) {
            let delegated_at = session.state.peer().and_then(|it| it.delegated_at);
            if !matches!(outcome, Outcome::Done(_)) || !has_reply(delegated_at, node) {
                self.reply(to, outcome, shards);
            }
        }
        session.end(shards, node);
        false
    }
}

/// Returns whether the requester of a committed write has used its completion record.
#[inline]
fn has_reply(delegated_at: Option<u64>, node: &NodeState) -> bool {
    delegated_at
        .is_some_and(|at| at == node.settlements.view_count() || without(Rule::DelegatedView))
}

/// Appends one connection's output to `out`, copying its large values in place.
pub fn copy_output(output: &Output, reply: ConnectionOutput<'_>, out: &mut Vec<u8>) {
    copy_inserts(&output.bytes[..reply.to], reply.from, reply.inserts, out);
}
