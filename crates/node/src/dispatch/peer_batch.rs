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
use ringhold_shard::client_registry::ClientEntry;
use ringhold_shard::locks::Shards;
use ringhold_types::id::{MapIdx, Member, NamespaceId};
use ringhold_types::time::{Now, UnixTime};
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::table::{CommandId, Routing};
use smallvec::SmallVec;

use super::env::Env;
use super::forwarded::{PeerSessions, Requester, Unfinished};
use super::pass::Pass;
use super::{ConnectionOutput, RequestBatch};
use crate::connection::dialect::Dialect;
use crate::connection::source::{PeerRequest, Source};
use crate::connection::{ConnectionState, Disposition};
use crate::cross_slot::CommitMessage;
use crate::forward::probes::SendId;
use crate::forward::replies::ReplyBuffer;
use crate::forward::reply_queue::Dependency;
use crate::input::decoded::Decoded;
use crate::input::request::Request;
use crate::session::Session;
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
    origin: PeerRequest,
    namespace: NamespaceId,
    /// The request's own session, if decoding has left state in it.
    session: Option<Box<Session>>,
}

#[derive(Debug, Default)]
struct SharedSessions {
    by_protocol: [Option<Box<Session>>; 4],
    /// The placeholder client entry of all peer sessions.
    record: Option<Arc<ClientEntry>>,
}

impl SharedSessions {
    #[inline]
    fn take(&mut self, arrival: &Arrival) -> Box<Session> {
        let protocol = arrival.requester.protocol;
        let mut session =
            self.by_protocol[protocol as usize].take().unwrap_or_else(|| self.create(protocol));
        session.state.source = Source::Peer(arrival.origin);
        session.state.namespace = arrival.namespace;
        session
    }

    #[inline(never)]
    fn create(&mut self, protocol: ClientProtocol) -> Box<Session> {
        let new = || Arc::new(ClientEntry::new(0, "peer:0".into(), "peer:0".into(), UnixTime(0)));
        let mut state = ConnectionState::new(Arc::clone(self.record.get_or_insert_with(new)));
        match protocol {
            ClientProtocol::Http => return Box::new(Session::http_internal()),
            ClientProtocol::Memcache => state.dialect = Dialect::Memcache(Box::default()),
            ClientProtocol::Resp3 => state.protocol = Protocol::Three,
            ClientProtocol::Resp2 => {}
        }
        Box::new(Session::new(state))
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
        let mut arrival =
            Arrival { requester, origin: PeerRequest::of(from, request), namespace, session: None };
        self.input.spare(0, bytes.len()).copy_from_slice(bytes);
        let mut session = self.peers.sessions.take(&arrival);
        let read = self.input.decode(PEER_SESSION_FIRST, bytes.len(), &mut session.state, node);
        if session.state.is_memcache() && read.requests.len() > 1 {
            // The refusal of an oversized `set` follows the recorded removal, so the record cannot
            // stand for the reply. In RESP, only the reply to the last command counts.
            session.state.peer_mut().into_iter().for_each(|origin| origin.connection = None);
        }
        if session.state.is_memcache() || read.decoded < read.bytes.end {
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
        let routes = shards.routes();
        let env = Env::new(shards, node, routes.as_deref(), now);
        routes.iter().for_each(|view| node.broker.follow(view, now.instant));
        self.parts.effects.undelivered.begin_batch(peer_sessions);
        self.input.apply_layouts(node);
        let mut pass =
            Pass::new(&self.input, &mut self.buffer, &mut self.parts, &mut self.meters, env);
        let mut waiting = Vec::new();
        for (read, mut arrival) in self.input.reads().iter().zip(self.peers.arrivals.drain(..)) {
            let is_local = env.view.is_some_and(|it| it.me == arrival.requester.member);
            let to = Requester { is_local, ..arrival.requester };
            // The client's later requests must not overtake a read that has yielded.
            if to.is_sequenced && peer_sessions.is_reading_for(to) {
                peer_sessions.reply(to, Outcome::NotPrimary(MapIdx(0)), shards);
                continue;
            }
            let mut session =
                arrival.session.take().unwrap_or_else(|| self.peers.sessions.take(&arrival));
            let connection = peer_sessions.next_idx();
            let from = pass.buffer.release();
            let rest = pass.serve(read, connection, &mut session);
            if rest == read.bytes.end
                && read.requests.len() == 1
                && is_reusable(self.input.get(read, read.requests.start), &session, &env)
                && peer_sessions.reply_without_session(to, &session, pass.buffer, from, shards)
            {
                self.peers.sessions.by_protocol[to.protocol as usize] = Some(session);
                continue;
            }
            pass.leave(read, rest, from, connection, &mut session);
            // Ending a session locks the shards of its watches.
            if !session.state.watched.is_empty() {
                pass.block.release();
            }
            peer_sessions.insert(to, Unfinished::Session(session, Vec::new()));
            let output = &pass.buffer.output;
            let inserts = &output.inserts[from.inserts..];
            let own =
                ConnectionOutput { connection, from: from.bytes, to: output.bytes.len(), inserts };
            match peer_sessions.collect(output, own, shards, node) {
                true => waiting.push(connection),
                false => pass.parts.effects.undelivered.end_session(connection),
            }
        }
        pass.end();
        drop(pass);
        self.begin();
        waiting
    }
}

/// Returns whether the executed `request` has left no state in `session`.
#[inline]
fn is_reusable(request: Decoded<'_>, session: &Session, env: &Env<'_>) -> bool {
    let state = &session.state;
    let is_stateless =
        |id: CommandId| id.runs_script() || matches!(id.command().routing, Routing::PerSlot(_));
    let is_message = || CommitMessage::of(&Request::resolve(request, env.node, env.now)).is_some();
    state.disposition == Disposition::Open
        && session.open_samples.is_empty()
        && session.continuation.work().is_none()
        && state.is_plain()
        && (request.is_self_contained(state)
            || state.is_http()
            || request.command_id().is_some_and(is_stateless)
            || is_message())
}

impl PeerSessions {
    /// Sends the reply at `from`, or keeps it until its write commits. Returns false, and does
    /// nothing, if the reply is long or waits for anything else.
    #[inline]
    fn reply_without_session(
        &mut self,
        to: Requester,
        session: &Session,
        buffer: &mut ReplyBuffer,
        from: OutputPosition,
        shards: &Shards,
    ) -> bool {
        let reply = &buffer.output.bytes[from.bytes..];
        let is_short = reply.len() <= SHORT_LEN_MAX && buffer.output.inserts.len() == from.inserts;
        let Some(outcome) = session.forwarded_outcome(reply).filter(|_| is_short) else {
            return false;
        };
        let Some(pending) = buffer.unready().next() else {
            self.reply(to, outcome, shards);
            return true;
        };
        let is_one_write = buffer.unready().len() == 1
            && matches!(outcome, Outcome::Done(_))
            && matches!(
                pending.dependency,
                Dependency::Writes { count: 1, .. }
                    | Dependency::Commits { remaining: 1, is_write: true }
            );
        if is_one_write {
            let delegated_at = session.state.peer().and_then(|it| it.delegated_at);
            let reply = SmallVec::from(reply);
            self.insert(
                to,
                Unfinished::Commit { number: pending.first_ticket, reply, delegated_at },
            );
            buffer.forget_unready();
        }
        is_one_write
    }
}
