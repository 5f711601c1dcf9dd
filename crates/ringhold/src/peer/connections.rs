//! The node's peer sockets: the listener, and one [`Connection`] for each connection id that the
//! [`MemberMachine`](ringhold_node::membership::MemberMachine) uses.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mio::event::Event;
use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Registry, Token, Waker};
use parking_lot::Mutex;
use ringhold_node::membership::handshake::{Handshake, Secret, Unproven};
use ringhold_types::id::Member;
use ringhold_types::limits::NODES_MAX;
use ringhold_types::time::Instant;

use super::connection::{Came, Connection, Dial, READ_LEN, Stage, outcome_of};
use super::replication_reader::{Lent, ReplicationReader};
use super::request_reader::{LentRequests, RequestInlet};
use super::writer::PeerWriter;
use crate::random::random_bytes;

/// The waker's token. The listener's token comes next, followed by connection ids.
pub(crate) const BELL: Token = Token(0);
const LISTENER: Token = Token(1);
const ACCEPTED_FROM: u64 = 2;
/// The first id for outgoing connections.
pub(crate) const DIALLED_FROM: u64 = 1 << 48;
/// Maximum number of incoming connections, a few for each possible node. Further ones are closed.
const ACCEPTED_MAX: usize = 8 * NODES_MAX;
/// Timeout for an outgoing connection attempt, after which it is retried.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// An incoming connection is closed unless the peer identifies itself within this time.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of reads from one connection before the others are served.
const READS_PER_TURN: usize = 1;

/// A change in the state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// An outgoing connection was established and authenticated.
    Opened,
    /// An outgoing connection was refused.
    Refused,
    /// An incoming connection was authenticated.
    Accepted,
    /// The connection was closed or could not be established.
    Closed,
}

/// All connections to other nodes.
#[derive(Debug)]
pub(crate) struct Connections {
    listener: TcpListener,
    registry: Registry,
    secret: Secret,
    all: BTreeMap<u64, Connection>,
    /// Replication connections that workers read.
    lent: BTreeMap<u64, Lent>,
    /// Request connections that workers read.
    lent_requests: BTreeMap<u64, LentRequests>,
    accepted_next: u64,
    accepted: usize,
    /// The deadline by which each new connection must be established.
    deadlines: BTreeSet<(Instant, u64)>,
    /// Connections that may have data to read.
    readable: BTreeSet<u64>,
    /// Connections with data to send.
    unflushed: BTreeSet<u64>,
    /// Whether the listener may have pending connections.
    is_accept_due: bool,
    is_any_closed: bool,
    scratch: Box<[u8]>,
    changes: Vec<(u64, Change)>,
    /// Peers rejected for a wrong secret since the last call to [`Connections::strangers`].
    strangers: Vec<SocketAddr>,
}

impl Connections {
    /// Starts accepting connections on `listener` for a cluster with `secret`.
    pub(crate) fn new(
        listener: std::net::TcpListener,
        registry: Registry,
        secret: Secret,
    ) -> io::Result<Self> {
        let mut listener = TcpListener::from_std(listener);
        registry.register(&mut listener, LISTENER, Interest::READABLE)?;
        Ok(Self {
            listener,
            registry,
            secret,
            all: BTreeMap::new(),
            lent: BTreeMap::new(),
            lent_requests: BTreeMap::new(),
            accepted_next: ACCEPTED_FROM,
            accepted: 0,
            deadlines: BTreeSet::new(),
            readable: BTreeSet::new(),
            unflushed: BTreeSet::new(),
            is_accept_due: false,
            is_any_closed: false,
            scratch: vec![0; READ_LEN].into(),
            changes: Vec::new(),
            strangers: Vec::new(),
        })
    }

    /// Returns whether no connection is open.
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.lent.is_empty() && self.lent_requests.is_empty()
    }

    /// Returns whether any connection may still have unread data.
    pub(crate) fn has_more(&self) -> bool {
        !self.readable.is_empty()
    }

    /// Returns the total bytes queued for sending.
    pub(crate) fn unsent_len(&self) -> usize {
        self.all.values().map(|found| found.outlet().unsent_len()).sum()
    }

    /// Takes the changes since the last call, in order.
    pub(crate) fn changes(&mut self) -> Vec<(u64, Change)> {
        std::mem::take(&mut self.changes)
    }

    /// Takes the addresses of the peers rejected since the last call for a wrong or missing secret.
    pub(crate) fn strangers(&mut self) -> Vec<SocketAddr> {
        std::mem::take(&mut self.strangers)
    }

    /// Starts an outgoing connection. The result is reported as a [`Change`].
    pub(crate) fn dial(&mut self, now: Instant, connection: u64, address: SocketAddr) {
        match self.try_dial(connection, address) {
            Ok(()) => drop(self.deadlines.insert((now.after(DIAL_TIMEOUT), connection))),
            Err(error) if outcome_of(&error) == Dial::Refused => {
                self.changes.push((connection, Change::Refused));
            }
            Err(_) => self.changes.push((connection, Change::Closed)),
        }
    }

    fn try_dial(&mut self, connection: u64, address: SocketAddr) -> io::Result<()> {
        let handshake = Handshake::dialled(self.secret.clone(), random_bytes()?);
        let mut stream = TcpStream::connect(address)?;
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.registry.register(&mut stream, token_of(connection), interest)?;
        self.all.insert(connection, Connection::new(stream, Stage::Dialling, handshake)?);
        Ok(())
    }

    /// Reports a connection as closed because its attempt could not be started.
    pub(crate) fn fail(&mut self, connection: u64) {
        self.changes.push((connection, Change::Closed));
    }

    /// Returns the remote address of a connection.
    pub(crate) fn address_of(&self, connection: u64) -> Option<SocketAddr> {
        self.all.get(&connection)?.stream.peer_addr().ok()
    }

    /// Queues a frame for the next [`Connections::flush`], or returns it if the queue is full. A
    /// frame for a closed connection is dropped, because the close is reported anyway.
    pub(crate) fn send(&mut self, connection: u64, frame: Vec<u8>) -> Result<(), Vec<u8>> {
        let Some(found) = self.all.get_mut(&connection) else { return Ok(()) };
        self.unflushed.insert(connection);
        found.outlet().send(frame)
    }

    /// Returns the writer of an open connection.
    pub(crate) fn outlet(&self, connection: u64) -> Option<Arc<Mutex<PeerWriter>>> {
        self.all.get(&connection).map(|found| Arc::clone(&found.outlet))
    }

    /// Returns whether any connection was closed since the last call.
    pub(crate) fn were_closed(&mut self) -> bool {
        std::mem::take(&mut self.is_any_closed)
    }

    /// Closes a connection after a last attempt to flush it.
    pub(crate) fn close(&mut self, connection: u64) {
        if self.lent.remove(&connection).is_some()
            || self.lent_requests.remove(&connection).is_some()
        {
            self.accepted -= 1;
        }
        let Some(mut found) = self.all.remove(&connection) else { return };
        self.is_any_closed = true;
        // Data that the kernel does not accept now is discarded.
        drop(found.outlet().flush());
        drop(self.registry.deregister(&mut found.stream));
        self.accepted -= usize::from(connection < DIALLED_FROM);
        self.readable.remove(&connection);
        self.unflushed.remove(&connection);
    }

    fn lose(&mut self, connection: u64, change: Change) {
        self.close(connection);
        self.changes.push((connection, change));
    }

    /// Records a readiness event.
    pub(crate) fn on_event(&mut self, event: &Event) {
        if event.token() == LISTENER {
            self.is_accept_due = true;
            return;
        }
        let connection = u64::try_from(event.token().0).unwrap_or(0);
        let Some(found) = self.all.get_mut(&connection) else { return };
        if found.stage == Stage::Dialling {
            match found.dialled() {
                Dial::Waiting => return,
                Dial::Refused => return self.lose(connection, Change::Refused),
                Dial::Failed => return self.lose(connection, Change::Closed),
                Dial::Open => {
                    found.stage = Stage::Proving;
                    found.tune();
                }
            }
        }
        found.is_ending |= event.is_read_closed();
        if event.is_readable() || event.is_read_closed() || event.is_error() {
            self.readable.insert(connection);
        }
        if event.is_writable() {
            self.unflushed.insert(connection);
        }
    }

    /// Accepts all pending connections.
    pub(crate) fn accept(&mut self, now: Instant) {
        while self.is_accept_due {
            match self.listener.accept() {
                Ok((stream, _)) => self.welcome(now, stream),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.is_accept_due = false;
                }
                // The peer went away or file descriptors are exhausted. The next tick retries.
                Err(_) => return,
            }
        }
    }

    fn welcome(&mut self, now: Instant, mut stream: TcpStream) {
        let connection = self.accepted_next;
        let interest = Interest::READABLE | Interest::WRITABLE;
        let registered = self.registry.register(&mut stream, token_of(connection), interest);
        let Ok(nonce) = random_bytes() else { return };
        if self.accepted >= ACCEPTED_MAX || registered.is_err() {
            return;
        }
        let (handshake, greeting) = Handshake::listens(self.secret.clone(), nonce);
        let Ok(found) = Connection::new(stream, Stage::Proving, handshake) else { return };
        self.accepted_next += 1;
        self.accepted += 1;
        found.tune();
        found.outlet().send_bare(greeting);
        self.unflushed.insert(connection);
        self.all.insert(connection, found);
        self.deadlines.insert((now.after(GREETING_TIMEOUT), connection));
        self.readable.insert(connection);
    }

    /// Advances the authentication handshake of a connection.
    fn prove(&mut self, connection: u64) {
        let Some(found) = self.all.get_mut(&connection) else { return };
        self.unflushed.insert(connection);
        match found.prove() {
            Ok(false) => {}
            Ok(true) => {
                let is_dialled = connection >= DIALLED_FROM;
                found.stage = if is_dialled { Stage::Open } else { Stage::Greeting };
                let change = if is_dialled { Change::Opened } else { Change::Accepted };
                self.changes.push((connection, change));
                // Frames may have arrived with the handshake. They are read after this change has
                // been reported.
                self.readable.insert(connection);
            }
            Err(unproven) => {
                if unproven == Unproven::WrongSecret {
                    self.strangers.extend(found.stream.peer_addr());
                }
                self.lose(connection, Change::Closed);
            }
        }
    }

    /// Reads from every readable connection and passes each complete frame to `take`.
    pub(crate) fn read(&mut self, mut take: impl FnMut(u64, &[u8])) {
        for connection in std::mem::take(&mut self.readable) {
            let Some(found) = self.all.get_mut(&connection) else { continue };
            let mut came = Ok(Came::Some);
            for _ in 0..READS_PER_TURN {
                came = found.read(&mut self.scratch);
                if !matches!(came, Ok(Came::Some)) {
                    break;
                }
            }
            let is_sound = if found.stage == Stage::Proving {
                self.prove(connection);
                true
            } else {
                found.frames(|frame| take(connection, frame))
            };
            match came {
                Ok(Came::Some) if is_sound => drop(self.readable.insert(connection)),
                Ok(Came::All) if is_sound => {}
                Ok(_) | Err(_) => self.lose(connection, Change::Closed),
            }
        }
    }

    /// Writes as much queued data as the kernel accepts.
    pub(crate) fn flush(&mut self) {
        for connection in std::mem::take(&mut self.unflushed) {
            let found = self.all.get_mut(&connection);
            // The remainder is sent on the next writable event.
            if found.is_some_and(|found| found.outlet().flush().is_err()) {
                self.lose(connection, Change::Closed);
            }
        }
    }

    /// Detaches an incoming replication connection so that a worker can read it. Returns `None` if
    /// it is closed. It counts as open until the returned reader ends.
    pub(crate) fn lend(
        &mut self,
        connection: u64,
        between: (Member, Member),
    ) -> Option<ReplicationReader> {
        let (inlet, lent) = ReplicationReader::new(self.part_with(connection)?, between);
        self.lent.insert(connection, lent);
        Some(inlet)
    }

    /// Detaches a connection on which `from` sends requests and replies, so that a worker can read
    /// it. Dropping the reader wakes `bell`, and the caller must then call
    /// [`Connections::resume_left`].
    pub(crate) fn lend_requests(
        &mut self,
        connection: u64,
        from: Member,
        bell: Arc<Waker>,
    ) -> Option<RequestInlet> {
        let (inlet, lent) = RequestInlet::new(self.part_with(connection)?, from, bell);
        self.lent_requests.insert(connection, lent);
        Some(inlet)
    }

    /// Removes a connection from this thread's event queue and returns it.
    fn part_with(&mut self, connection: u64) -> Option<Connection> {
        let mut found = self.all.remove(&connection)?;
        self.readable.remove(&connection);
        self.unflushed.remove(&connection);
        // Nothing more is sent on this connection.
        drop(found.outlet().flush());
        if self.registry.deregister(&mut found.stream).is_err() {
            self.all.insert(connection, found);
            self.lose(connection, Change::Closed);
            return None;
        }
        Some(found)
    }

    /// Takes back the request connections that their workers have released. The next read detects
    /// those that are closed.
    pub(crate) fn resume_left(&mut self) {
        let left: Vec<_> = self.lent_requests.extract_if(.., |_, lent| lent.is_left()).collect();
        for (connection, lent) in left {
            let Some(mut found) = lent.take_back() else { continue };
            let interest = Interest::READABLE | Interest::WRITABLE;
            let registered =
                self.registry.register(&mut found.stream, token_of(connection), interest);
            self.all.insert(connection, found);
            self.readable.insert(connection);
            if registered.is_err() {
                self.lose(connection, Change::Closed);
            }
        }
    }

    /// Passes to `take` the requests and replies from `from` that have arrived but that a worker
    /// has not read yet.
    pub(crate) fn read_rest(&mut self, from: Member, mut take: impl FnMut(Member, &[u8])) {
        for lent in self.lent_requests.values().filter(|lent| lent.from() == from) {
            lent.read(&mut self.scratch, &mut take);
        }
    }

    /// Like [`Connections::close`], but first passes to `take` any requests on the connection that
    /// its worker has not read yet.
    pub(crate) fn read_rest_and_close(&mut self, connection: u64, take: impl FnMut(Member, &[u8])) {
        if let Some(lent) = self.lent_requests.get(&connection) {
            lent.read(&mut self.scratch, take);
        }
        self.close(connection);
    }

    /// Returns the members that have sent data on detached request connections since the last call.
    pub(crate) fn heard_requests(&self) -> Vec<Member> {
        self.lent_requests.values().filter_map(LentRequests::heard).collect()
    }

    /// Returns the members that have sent data on detached replication connections since the last
    /// call.
    pub(crate) fn heard(&self) -> Vec<Member> {
        self.lent.values().filter_map(Lent::heard).collect()
    }

    /// Closes the connections whose setup has timed out, and reports detached replication
    /// connections that have ended.
    pub(crate) fn tick(&mut self, now: Instant) {
        let is_over = |_: &u64, lent: &mut Lent| lent.is_over();
        let over: Vec<_> = self.lent.extract_if(.., is_over).collect();
        self.accepted -= over.len();
        self.changes.extend(over.into_iter().map(|(connection, _)| (connection, Change::Closed)));
        while let Some(&(until, connection)) = self.deadlines.first().filter(|(at, _)| *at <= now) {
            self.deadlines.remove(&(until, connection));
            if self.all.get(&connection).is_some_and(|found| found.stage != Stage::Open) {
                self.lose(connection, Change::Closed);
            }
        }
    }
}

fn token_of(connection: u64) -> Token {
    Token(usize::try_from(connection).expect("usize has 64 bits"))
}
