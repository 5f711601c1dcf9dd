//! The worker of a simulated node. It drives [`RequestBatch`] as the production worker does, but
//! its connections never block.

use std::collections::{BTreeMap, VecDeque};
use std::io::Read;
use std::rc::Rc;
use std::sync::Arc;

use ringhold_cluster::balancer::report::LoadReport;
use ringhold_cluster::replication::{Release, Ticket};
use ringhold_node::commands::load_report;
use ringhold_node::dispatch::events::{AllSessions, Events, Received};
use ringhold_node::dispatch::forwarded::{PeerSessions, copy_output};
use ringhold_node::dispatch::waiters::{Visit, Waiters};
use ringhold_node::dispatch::{RequestBatch, Sessions};
use ringhold_node::load::Load;
use ringhold_node::namespaces::{EvictionPolicy, Namespaces};
use ringhold_node::session::NextAction;
use ringhold_node::session::{Progress, Session};
use ringhold_node::state::{NodeState, Process};
use ringhold_request::forward_frame::{PEER_SESSION_FIRST, connection_and_number_of, ticket_of};
use ringhold_shard::access::Access;
use ringhold_shard::client_registry::ClientEntry;
use ringhold_store::hash::HashSeed;
use ringhold_types::clock::NodeClock;
use ringhold_types::id::Member;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::{Instant, Now};

use crate::cluster::memory;
use crate::cluster::node::HASH_SEED;
use crate::cluster::node::stall::Stall;
use crate::cluster::shards::Shards;
use crate::machine::{ConnId, Output, Outputs};

/// The protocol of a client connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http,
    /// Plain RESP, where the node forwards requests for keys that it does not own.
    Resp,
    /// RESP on the cluster view, where the node redirects the client to the key's owner.
    View,
}

/// A client connection.
#[derive(Debug)]
struct Connection {
    conn: ConnId,
    session: Session,
    /// Bytes received but not yet read.
    inbox: VecDeque<u8>,
    is_queued: bool,
}

/// The client connections. Indexes are reused, as in the production worker.
#[derive(Debug, Default)]
struct Connections {
    slab: Vec<Option<Connection>>,
    numbers: BTreeMap<ConnId, usize>,
}

impl Connections {
    fn get(&mut self, idx: usize) -> Option<&mut Connection> {
        self.slab.get_mut(idx)?.as_mut()
    }
}

impl Sessions for Connections {
    fn session(&mut self, idx: usize) -> Option<&mut Session> {
        self.get(idx).map(|connection| &mut connection.session)
    }
}

/// The single worker of a simulated node.
#[derive(Debug)]
pub(crate) struct Worker {
    node: Rc<NodeState>,
    batch: RequestBatch,
    connections: Connections,
    peer_sessions: PeerSessions,
    ready: VecDeque<usize>,
    /// Sessions to poll again when slot state changes or their timer is due.
    waiters: Waiters,
    clients_seen: u64,
    /// The stall that the next batch starts, and that lasts until this is `None` again.
    pub(super) wanted_stall: Option<Stall>,
    /// The connections that were closed during a stall.
    closed_unseen: Vec<ConnId>,
}

impl Worker {
    /// Returns the state that the worker shares with the rest of the node.
    pub(crate) fn node(&self) -> &Rc<NodeState> {
        &self.node
    }

    /// Returns the node's deadline clock and wall time.
    pub(crate) fn clock(&self) -> &Arc<NodeClock> {
        &self.node.clock
    }

    /// Creates the worker of a starting node.
    #[must_use]
    pub(crate) fn new(memory_limit: u64, policy: EvictionPolicy) -> Self {
        let node = NodeState {
            has_replica_reads: true,
            namespaces: Namespaces::with_eviction_policy(policy),
            // Load accounting counts requests but assigns them no CPU time.
            load: Load::new(Instant(0), || 0),
            process: Process { capacity: 1000.into(), ..Process::default() },
            ..NodeState::new(
                "sim",
                memory::geometry(memory_limit),
                HashSeed::new(HASH_SEED),
                1,
                Now::default(),
            )
        };
        Self {
            batch: RequestBatch::new(&node, 0),
            node: Rc::new(node),
            connections: Connections::default(),
            peer_sessions: PeerSessions::default(),
            ready: VecDeque::new(),
            waiters: Waiters::default(),
            clients_seen: 0,
            wanted_stall: None,
            closed_unseen: Vec::new(),
        }
    }

    /// Registers a new client connection.
    pub(crate) fn accept(&mut self, now: Now, conn: ConnId, protocol: Protocol) {
        self.clients_seen += 1;
        let (id, address) = (self.clients_seen, || Box::from("client:1"));
        let record = || Arc::new(ClientEntry::new(id, address(), address(), now.unix()));
        let session = match protocol {
            Protocol::Http => Session::http(),
            Protocol::Resp => Session::resp(record(), false),
            Protocol::View => Session::resp_cluster(record(), false),
        };
        self.add_connection(conn, session);
    }

    /// Registers a connection that stands for the node's control plane.
    pub(crate) fn accept_control(&mut self, now: Now, conn: ConnId) {
        let record = ClientEntry::new(0, "control:0".into(), "control:0".into(), now.unix());
        self.add_connection(conn, Session::internal(Arc::new(record), NamespaceId::DEFAULT));
    }

    fn add_connection(&mut self, conn: ConnId, session: Session) {
        let connection =
            Some(Connection { conn, session, inbox: VecDeque::new(), is_queued: false });
        let slab = &mut self.connections.slab;
        let idx = slab.iter().position(Option::is_none).unwrap_or(slab.len());
        if idx == slab.len() {
            slab.push(connection);
        } else {
            slab[idx] = connection;
        }
        self.connections.numbers.insert(conn, idx);
        self.session(idx).and_then(|it| it.record()).inspect(|record| record.attach(0, idx));
    }

    pub(crate) fn has_client(&self, name: &str) -> bool {
        let mut records =
            self.connections.slab.iter().flatten().filter_map(|it| it.session.record());
        records.any(|record| *record.names().name == *name)
    }

    /// Buffers bytes from a client. Returns false if `conn` is not a client connection.
    pub(crate) fn received(&mut self, conn: ConnId, bytes: &[u8]) -> bool {
        let Some(&idx) = self.connections.numbers.get(&conn) else { return false };
        if let Some(connection) = self.connections.get(idx) {
            connection.inbox.extend(bytes);
        }
        self.enqueue(idx);
        true
    }

    /// Ends the session of a closed connection. Returns false if `conn` is not a client connection.
    pub(crate) fn closed(&mut self, conn: ConnId, shards: &Shards) -> bool {
        if shards.stall.get().is_some() && self.connections.numbers.contains_key(&conn) {
            self.closed_unseen.push(conn);
            return true;
        }
        let Some(idx) = self.connections.numbers.remove(&conn) else { return false };
        if let Some(mut connection) = self.connections.slab[idx].take() {
            connection.session.end(shards, &self.node);
        }
        true
    }

    /// Returns the load report for this node's slots.
    #[must_use]
    pub(crate) fn load(&self, now: Now, shards: &Shards) -> Box<LoadReport> {
        Box::new(load_report(&Access::each(shards), &self.node, now, || {}))
    }

    /// Returns whether any session is ready to be served.
    #[must_use]
    pub(crate) fn has_ready_sessions(&self) -> bool {
        !self.ready.is_empty()
    }

    fn enqueue(&mut self, idx: usize) {
        if idx >= PEER_SESSION_FIRST {
            return self.ready.push_back(idx);
        }
        if let Some(connection) = self.connections.get(idx)
            && !std::mem::replace(&mut connection.is_queued, true)
        {
            self.ready.push_back(idx);
        }
    }

    fn session(&mut self, idx: usize) -> Option<&mut Session> {
        self.connections.session(idx).or_else(|| self.peer_sessions.session(idx))
    }

    fn events<'a>(&'a mut self, shards: &'a Shards) -> Events<'a, Connections> {
        let sessions =
            AllSessions { clients: &mut self.connections, peers: &mut self.peer_sessions };
        Events { batch: &mut self.batch, sessions, shards, node: &self.node }
    }

    /// Notifies the waiting sessions that these forwarded frames were never sent.
    pub(crate) fn unsent(&mut self, frames: &[Vec<u8>], shards: &Shards) {
        for ticket in frames.iter().filter_map(|frame| ticket_of(frame)) {
            self.events(shards).on_unsent(ticket).into_iter().for_each(|idx| self.enqueue(idx));
        }
    }

    /// Notifies all client sessions that requests sent to member `to` may have been lost.
    pub(crate) fn lost(&mut self, to: Member, shards: &Shards) {
        let end = self.connections.slab.len();
        self.events(shards).on_lost(to, end).into_iter().for_each(|idx| self.enqueue(idx));
    }

    /// Queues the waiting sessions whose timer is due.
    pub(crate) fn tick(&mut self, now: Now, shards: &Shards) {
        if shards.stall.get().is_none() {
            self.events(shards).report_settled(now);
        }
        self.ready.extend(self.batch.take_due(&mut self.peer_sessions, &mut self.waiters, now));
        let mut sessions =
            AllSessions { clients: &mut self.connections, peers: &mut self.peer_sessions };
        let polled = self.waiters.sweep(now.instant, |idx| {
            let Some(session) = sessions.session(idx) else { return Visit::Forget };
            let action = session.next_action();
            let deadline = if let NextAction::Sleep(at) = action { at } else { None };
            if session.next_poll_at().or(deadline).is_some_and(|at| at <= now.instant) {
                Visit::Poll
            } else if action.is_waiting() || session.awaits_replies() {
                Visit::Keep(None)
            } else {
                Visit::Forget
            }
        });
        polled.into_iter().for_each(|idx| self.enqueue(idx));
    }

    fn keep_waiting(&mut self, idx: usize) {
        let session = self.connections.session(idx).or_else(|| self.peer_sessions.session(idx));
        session.into_iter().for_each(|it| self.waiters.insert(idx, it));
    }

    /// Processes the shards' output for this node and serves sessions until none is ready.
    pub(crate) fn serve(&mut self, now: Now, shards: &Shards, out: &mut Outputs) {
        if shards.stall.get().is_some() {
            return;
        }
        shards.routes().iter().for_each(|view| self.node.broker.follow(view, now.instant));
        loop {
            self.drain_outbox(now, shards, out);
            self.events(shards).coordinate(now);
            self.flush_broker(shards);
            if self.ready.is_empty() && !shards.has_notifications() {
                return;
            }
            while self.batch.has_capacity()
                && let Some(idx) = self.ready.pop_front()
            {
                self.read(idx, now, shards);
            }
            if let Some(stall) = self.wanted_stall {
                out.cover("stall.begun");
                return shards.stall.set(Some((stall, now)));
            }
            self.execute(now, shards, out);
        }
    }

    /// Finishes the batch that stalled at `began`.
    pub(super) fn resume(&mut self, began: Now, shards: &Shards, out: &mut Outputs) {
        self.execute(began, shards, out);
        for conn in std::mem::take(&mut self.closed_unseen) {
            self.closed(conn, shards);
        }
    }

    fn execute(&mut self, now: Now, shards: &Shards, out: &mut Outputs) {
        let Events { batch, mut sessions, shards: locks, node } = self.events(shards);
        batch.execute(&mut sessions, locks, node, now);
        for number in 0..self.batch.output_count() {
            self.send_reply(number, shards, out);
        }
        self.batch.begin();
        self.ready.extend(self.batch.take_next_in_turn(&mut self.waiters));
    }

    fn flush_broker(&mut self, shards: &Shards) {
        if !self.node.broker.is_due() {
            return;
        }
        let outputs = self.node.broker.flush(|outputs| outputs);
        shards.pending().requests.extend(outputs.frames);
        outputs.woken.into_iter().for_each(|it| self.enqueue(connection_and_number_of(it).0));
        outputs.released.into_iter().for_each(|ticket| self.release(ticket, Release::Done, shards));
    }

    fn release(&mut self, ticket: Ticket, release: Release, shards: &Shards) {
        let (idx, progress) = self.events(shards).on_release(ticket, release);
        if progress != Progress::Nothing {
            self.enqueue(idx);
        }
    }

    fn drain_outbox(&mut self, now: Now, shards: &Shards, out: &mut Outputs) {
        let mut outbox = shards.pending();
        let (released, received) =
            (std::mem::take(&mut outbox.released), std::mem::take(&mut outbox.received));
        let is_ready = std::mem::take(&mut outbox.is_ready);
        drop(outbox);
        for (ticket, release) in released {
            self.release(ticket, release, shards);
        }
        for (from, frame) in received {
            match self
                .events(shards)
                .on_frame(from, &frame, now)
                .expect("members send valid frames")
            {
                Received::Request => out.cover("cluster.forwarded"),
                Received::Wake(idx) => self.enqueue(idx),
                Received::Nothing => {}
            }
        }
        if self.batch.has_forwarded() {
            let held =
                self.batch.execute_forwarded(&mut self.peer_sessions, shards, &self.node, now);
            held.into_iter().for_each(|idx| self.keep_waiting(idx));
        }
        if is_ready {
            let mut waiters = std::mem::take(&mut self.waiters);
            let idxs = self.events(shards).on_retry(&mut waiters);
            self.waiters = waiters;
            idxs.into_iter().for_each(|idx| self.enqueue(idx));
        }
    }

    /// First pass of a batch: passes a session's received bytes to the batch.
    fn read(&mut self, idx: usize, now: Now, shards: &Shards) {
        if idx >= PEER_SESSION_FIRST {
            if let Some(session) = self.peer_sessions.session(idx)
                && !self.batch.add_if_lagging(idx, session, shards, now)
            {
                self.batch.received(&self.node, idx, session, 0);
            }
            return;
        }
        let Some(connection) = self.connections.get(idx) else { return };
        // The index may have been reused by another connection since it was queued.
        if !std::mem::replace(&mut connection.is_queued, false) {
            return;
        }
        let session = &mut connection.session;
        if self.batch.add_if_lagging(idx, session, shards, now) {
            return;
        }
        let may_read = session.next_action() == NextAction::Read;
        let buffer = self.batch.read_buffer(session);
        let len = if may_read { buffer.len().min(connection.inbox.len()) } else { 0 };
        connection
            .inbox
            .read_exact(&mut buffer[..len])
            .expect("the inbox holds at least `len` bytes");
        self.batch.received(&self.node, idx, session, len);
    }

    /// Third pass of a batch: sends a reply, then keeps, requeues or closes its connection.
    fn send_reply(&mut self, number: usize, shards: &Shards, out: &mut Outputs) {
        let idx = self.batch.output_of(number).connection;
        self.session(idx).inspect(|it| it.check_invariants());
        let output = self.batch.output_of(number);
        if idx >= PEER_SESSION_FIRST {
            if self.peer_sessions.collect(self.batch.output(), output, shards, &self.node) {
                self.keep_waiting(idx);
            }
            return;
        }
        let Some(connection) = self.connections.get(idx) else { return };
        if output.from < output.to || !output.inserts.is_empty() {
            let mut bytes = out.buffer();
            copy_output(self.batch.output(), output, &mut bytes);
            out.send(connection.conn, bytes);
        }
        let (conn, session) = (connection.conn, &connection.session);
        if session.next_poll_at().is_some() || session.next_action().is_waiting() {
            self.waiters.insert(idx, session);
        }
        match session.next_action() {
            _ if session.has_pushes() => self.enqueue(idx),
            NextAction::Execute => self.enqueue(idx),
            NextAction::Read if !connection.inbox.is_empty() => self.enqueue(idx),
            NextAction::Read | NextAction::Wait | NextAction::Sleep(_) | NextAction::Drain => {}
            NextAction::Close | NextAction::HandOver => {
                out.push(Output::Close(conn));
                self.closed(conn, shards);
            }
        }
    }
}
