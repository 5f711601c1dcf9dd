//! Executes the requests that other members have forwarded, as a batch of their own.
//!
//! The requests run in arrival order, with the same prefetching and the same code as those of
//! clients. They take turns on one session per protocol. A request that changes that session or has
//! to wait takes it over, and moves to [`PeerSessions`].

use std::sync::Arc;

use ringhold_request::forward_frame::{
    ClientProtocol, ForwardedRequest, Outcome, PEER_SESSION_FIRST, RequestMode, SHORT_LEN_MAX,
};
use ringhold_request::output::OutputPosition;
use ringhold_shard::client_registry::ClientRecord;
use ringhold_shard::locks::Shards;
use ringhold_shard::prefetch::Block;
use ringhold_types::id::{MapIdx, Member, NamespaceId};
use ringhold_types::time::{Now, UnixTime};
use smallvec::SmallVec;

use super::execute::Executed;
use super::forwarded::{PeerSessions, Requester, Waiting};
use super::route::RouteContext;
use super::{ConnectionInput, ConnectionOutput, RequestBatch};
use crate::commands::BatchContext;
use crate::connection::Disposition;
use crate::forward::probes::SendId;
use crate::forward::reply_queue::Dependency;
use crate::session::{ForwardedOrigin, ProtocolState, Session};
use crate::state::NodeState;

/// The forwarded requests of the current batch, in the order of its reads.
#[derive(Debug, Default)]
pub(super) struct PeerBatch {
    arrivals: Vec<Arrival>,
    sessions: SharedSessions,
}

impl PeerBatch {
    pub(super) fn sends(&self) -> impl Iterator<Item = SendId> {
        self.arrivals.iter().map(|it| it.requester.send_id())
    }
}

#[derive(Debug)]
struct Arrival {
    requester: Requester,
    origin: ForwardedOrigin,
    namespace: NamespaceId,
    mode: RequestMode,
    /// The request's own session, if decoding has left state in it.
    session: Option<Box<Session>>,
}

#[derive(Debug, Default)]
struct SharedSessions {
    by_protocol: [Option<Box<Session>>; 4],
    /// The placeholder client record of all peer sessions.
    record: Option<Arc<ClientRecord>>,
}

impl SharedSessions {
    #[inline]
    fn take(&mut self, arrival: &Arrival) -> Box<Session> {
        let protocol = arrival.requester.protocol;
        let mut session =
            self.by_protocol[protocol as usize].take().unwrap_or_else(|| self.create(protocol));
        session.forwarded = Some(arrival.origin);
        if let ProtocolState::Resp(resp) = &mut session.protocol {
            (resp.namespace, resp.forwarder) = (arrival.namespace, Some(arrival.origin.from.node));
        }
        session
    }

    #[inline(never)]
    fn create(&mut self, protocol: ClientProtocol) -> Box<Session> {
        let new = || Arc::new(ClientRecord::new(0, "peer:0".into(), "peer:0".into(), UnixTime(0)));
        Box::new(Session::for_peer(protocol, Arc::clone(self.record.get_or_insert_with(new))))
    }
}

impl RequestBatch {
    /// Decodes a request from member `from`. The batch must not contain connections, and must be
    /// run with [`Self::execute_forwarded`].
    pub fn add_forwarded(
        &mut self,
        from: Member,
        request: &ForwardedRequest<'_>,
        node: &NodeState,
    ) {
        let &ForwardedRequest { ticket, map, namespace, protocol, mode, bytes } = request;
        let is_sequenced = matches!(mode, RequestMode::Sequenced(_));
        let requester =
            Requester { member: from, is_local: false, ticket, map, protocol, is_sequenced };
        let mut arrival = Arrival {
            requester,
            origin: ForwardedOrigin::of(from, request),
            namespace,
            mode,
            session: None,
        };
        let end = self.input_len + bytes.len();
        if end > self.input.len() {
            self.input.resize(end, 0);
        }
        self.input[self.input_len..end].copy_from_slice(bytes);
        let mut session = self.peers.sessions.take(&arrival);
        self.decode(node, PEER_SESSION_FIRST, &mut session, end);
        if session.is_memcache() && self.reads.last().is_some_and(|read| read.requests.len() > 1) {
            // The refusal of an oversized `set` follows the recorded removal, so the record cannot
            // stand for the reply. In RESP, only the reply to the last command counts.
            session.forwarded.iter_mut().for_each(|origin| origin.connection = None);
        }
        if session.is_memcache() || self.reads.last().is_some_and(|read| read.decoded < end) {
            arrival.session = Some(session);
        } else {
            self.peers.sessions.by_protocol[protocol as usize] = Some(session);
        }
        self.peers.arrivals.push(arrival);
    }

    /// Returns whether the batch has requests from [`Self::add_forwarded`].
    #[must_use]
    pub fn has_forwarded(&self) -> bool {
        !self.peers.arrivals.is_empty()
    }

    /// Executes the forwarded requests, sends the replies that are ready, and begins a new batch.
    /// Returns the indexes of the new peer sessions, which the caller must poll when they are due.
    #[must_use]
    pub fn execute_forwarded(
        &mut self,
        peer_sessions: &mut PeerSessions,
        shards: &Shards,
        node: &NodeState,
        now: Now,
    ) -> Vec<usize> {
        self.read_node_state(node, now);
        let (mut reads, mut peers) =
            (std::mem::take(&mut self.reads), std::mem::take(&mut self.peers));
        let routes = shards.routes();
        let ctx = routes.as_deref().map(|view| RouteContext { shards, node, now, view });
        routes.iter().for_each(|view| node.broker.follow(view, now.instant));
        self.undelivered.begin_batch(peer_sessions);
        if !node.layouts().is_all_plain() {
            self.apply_layouts(&reads, node);
        }
        let (batch, mut block, mut waiting) =
            (BatchContext { shards, node, now }, Block::empty(), Vec::new());
        for (read, mut arrival) in reads.iter_mut().zip(peers.arrivals.drain(..)) {
            let is_local = ctx.is_some_and(|it| it.view.me == arrival.requester.member);
            let (to, from) = (Requester { is_local, ..arrival.requester }, self.output.position());
            // The client's later requests must not overtake a read that has yielded.
            let is_early = to.is_sequenced && peer_sessions.is_reading_for(to);
            if is_early || arrival.mode == RequestMode::Chained {
                peer_sessions.reply(to, Outcome::NotPrimary(MapIdx(0)), shards);
                continue;
            }
            let mut session =
                arrival.session.take().unwrap_or_else(|| peers.sessions.take(&arrival));
            (read.connection, self.released_end) = (peer_sessions.next_idx(), from);
            self.sampler.record_batch();
            let consumed = self.execute_read(read, &mut session, &mut block, batch, ctx);
            let is_complete = consumed == read.bytes.end;
            if is_complete
                && self.is_reusable(read, &session, node)
                && self.reply_without_session(&session, to, peer_sessions, shards)
            {
                peers.sessions.by_protocol[to.protocol as usize] = Some(session);
                continue;
            }
            let executed = Executed { consumed, from };
            self.finish_read(read, executed, &mut session, &mut block, (batch, ctx));
            if session.has_watches() {
                block.release();
            }
            waiting.extend(self.keep_session(session, to, from, peer_sessions, batch));
        }
        block.release();
        self.flush_dirty_shards(shards, node.clock.catch_up(now));
        (self.reads, self.peers) = (reads, peers);
        self.flush_counts(node);
        self.begin();
        waiting
    }

    /// Hands a session, whose output starts at `from`, to `peer_sessions`. Returns its index unless
    /// its reply is already complete.
    fn keep_session(
        &mut self,
        session: Box<Session>,
        to: Requester,
        from: OutputPosition,
        peer_sessions: &mut PeerSessions,
        batch: BatchContext<'_>,
    ) -> Option<usize> {
        let (connection, inserts) =
            (peer_sessions.next_idx(), &self.output.inserts[from.inserts..]);
        peer_sessions.insert(to, Waiting::Session(session, Vec::new()));
        let output =
            ConnectionOutput { connection, from: from.bytes, to: self.output.bytes.len(), inserts };
        if peer_sessions.collect(self, output, batch.shards, batch.node) {
            return Some(connection);
        }
        self.undelivered.end_session(connection);
        None
    }

    /// Returns whether the executed request `read` has left no state in `session`.
    #[inline]
    fn is_reusable(&self, read: &ConnectionInput, session: &Session, node: &NodeState) -> bool {
        read.requests.len() == 1
            && session.disposition == Disposition::Open
            && session.open_samples.is_empty()
            && match &session.protocol {
                ProtocolState::Resp(resp) => {
                    let idx = read.requests.start;
                    resp.is_plain()
                        && (self.is_self_contained(idx, node)
                            || self.is_transaction_message(idx) && resp.role.is_none())
                }
                ProtocolState::Http(_) => true,
            }
    }

    /// Sends the reply that was just written, or keeps it until its write commits. Returns false,
    /// and does nothing, if the reply is long or waits for anything else.
    #[inline]
    fn reply_without_session(
        &mut self,
        session: &Session,
        to: Requester,
        peer_sessions: &mut PeerSessions,
        shards: &Shards,
    ) -> bool {
        let reply = &self.output.bytes[self.released_end.bytes..];
        let is_short =
            reply.len() <= SHORT_LEN_MAX && self.output.inserts.len() == self.released_end.inserts;
        let Some(outcome) = session.forwarded_outcome(reply).filter(|_| is_short) else {
            return false;
        };
        let is_one_write = |it: &Dependency| {
            matches!(
                it,
                Dependency::Writes { count: 1, .. }
                    | Dependency::Commits { remaining: 1, is_write: true, .. }
            )
        };
        match &self.waiting[..] {
            [] => peer_sessions.reply(to, outcome, shards),
            [only]
                if is_one_write(&only.reply.dependency) && matches!(outcome, Outcome::Done(_)) =>
            {
                let (number, reply) = (only.reply.first_ticket, SmallVec::from_slice(reply));
                let delegated_at = session.forwarded.and_then(|it| it.delegated_at);
                peer_sessions.insert(to, Waiting::Commit { number, reply, delegated_at });
                self.waiting.clear();
            }
            _ => return false,
        }
        true
    }
}
