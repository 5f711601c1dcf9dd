//! The sockets between this node and others: the listener, and a [`Connection`] for each number that the node's
//! [`MemberMachine`](ringhold_node::membership::Participant) knows.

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

/// The token of the bell; that of the listener follows, then the numbers of connections.
pub(crate) const BELL: Token = Token(0);
const LISTENER: Token = Token(1);
const ACCEPTED_FROM: u64 = 2;
/// Connections that are dialled have numbers from here on.
pub(crate) const DIALLED_FROM: u64 = 1 << 48;
/// The most connections that others have dialled: a few for each node that a cluster may have. One more is closed.
const ACCEPTED_MAX: usize = 8 * NODES_MAX;
/// A dial without an answer fails after so long; it is tried again.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Who has dialled this node says who it is within so long, or is cut off.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
/// The most reads of one connection before others have their turn.
const READS_PER_TURN: usize = 1;

/// What happened to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Its dial was answered, by a node of the cluster.
    Opened,
    /// Its dial was refused.
    Refused,
    /// Another node of the cluster has dialled.
    Accepted,
    /// It has ended, or was never opened.
    Closed,
}

/// All connections to other nodes.
#[derive(Debug)]
pub(crate) struct Connections {
    listener: TcpListener,
    registry: Registry,
    secret: Secret,
    all: BTreeMap<u64, Connection>,
    /// Those about slots that workers read.
    lent: BTreeMap<u64, Lent>,
    /// Those of requests that workers read.
    lent_requests: BTreeMap<u64, LentRequests>,
    accepted_next: u64,
    accepted: usize,
    /// Who has to be open, or to have said something, until when.
    deadlines: BTreeSet<(Instant, u64)>,
    /// Those that may have something to read.
    readable: BTreeSet<u64>,
    /// Those that have something to send.
    unflushed: BTreeSet<u64>,
    /// Whether somebody may wait at the listener.
    is_accept_due: bool,
    is_any_closed: bool,
    scratch: Box<[u8]>,
    changes: Vec<(u64, Change)>,
    /// Who has another secret, since the last call of [`Connections::strangers`].
    strangers: Vec<SocketAddr>,
}

impl Connections {
    /// Of a node that listens at `listener`, in a cluster with this secret.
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

    /// Whether there is no connection.
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.lent.is_empty() && self.lent_requests.is_empty()
    }

    /// Whether some have more to read than was read in their turn.
    pub(crate) fn has_more(&self) -> bool {
        !self.readable.is_empty()
    }

    /// The bytes that wait for other nodes to take them.
    pub(crate) fn unsent_len(&self) -> usize {
        self.all.values().map(|found| found.outlet().unsent_len()).sum()
    }

    /// What happened since the last call, in its order.
    pub(crate) fn changes(&mut self) -> Vec<(u64, Change)> {
        std::mem::take(&mut self.changes)
    }

    /// Those who have another secret, or none, and were sent away since the last call.
    pub(crate) fn strangers(&mut self) -> Vec<SocketAddr> {
        std::mem::take(&mut self.strangers)
    }

    /// Dials; what comes of it is a [`Change`].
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

    /// The dial of a connection could not even be begun.
    pub(crate) fn fail(&mut self, connection: u64) {
        self.changes.push((connection, Change::Closed));
    }

    /// Who is at the other end.
    pub(crate) fn address_of(&self, connection: u64) -> Option<SocketAddr> {
        self.all.get(&connection)?.stream.peer_addr().ok()
    }

    /// Takes a frame to be sent with the next [`Connections::flush`]; it comes back when too much waits already. One for a
    /// connection that is gone is dropped: its end is told anyway.
    pub(crate) fn send(&mut self, connection: u64, frame: Vec<u8>) -> Result<(), Vec<u8>> {
        let Some(found) = self.all.get_mut(&connection) else { return Ok(()) };
        self.unflushed.insert(connection);
        found.outlet().send(frame)
    }

    /// The way out of a connection that is open.
    pub(crate) fn outlet(&self, connection: u64) -> Option<Arc<Mutex<PeerWriter>>> {
        self.all.get(&connection).map(|found| Arc::clone(&found.outlet))
    }

    /// Whether any was closed since the last call.
    pub(crate) fn were_closed(&mut self) -> bool {
        std::mem::take(&mut self.is_any_closed)
    }

    /// Closes a connection; what was sent before is on its way.
    pub(crate) fn close(&mut self, connection: u64) {
        if self.lent.remove(&connection).is_some()
            || self.lent_requests.remove(&connection).is_some()
        {
            self.accepted -= 1;
        }
        let Some(mut found) = self.all.remove(&connection) else { return };
        self.is_any_closed = true;
        // Who is to be cut off has no right to the rest.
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

    /// Notes what the kernel tells.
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

    /// Lets in who waits at the listener.
    pub(crate) fn accept(&mut self, now: Instant) {
        while self.is_accept_due {
            match self.listener.accept() {
                Ok((stream, _)) => self.welcome(now, stream),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.is_accept_due = false;
                }
                // The caller went away, or descriptors are used up: the next tick looks again.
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

    /// Goes on with the proof of a connection.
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
                // Frames may have come with the proof: they are taken once this change was told.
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

    /// Reads from everybody who may have sent something, and hands each whole frame to `take`.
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

    /// Hands the kernel what it takes of what is to be sent.
    pub(crate) fn flush(&mut self) {
        for connection in std::mem::take(&mut self.unflushed) {
            let found = self.all.get_mut(&connection);
            // What the kernel does not take now goes on when it says that it takes more.
            if found.is_some_and(|found| found.outlet().flush().is_err()) {
                self.lose(connection, Change::Closed);
            }
        }
    }

    /// Gives a connection on which a member tells this one of slots to who reads it from now on; `None`: it is gone. It counts as open until
    /// that ends.
    pub(crate) fn lend(
        &mut self,
        connection: u64,
        between: (Member, Member),
    ) -> Option<ReplicationReader> {
        let (inlet, lent) = ReplicationReader::new(self.part_with(connection)?, between);
        self.lent.insert(connection, lent);
        Some(inlet)
    }

    /// The same of one on which `from` sends requests and answers. When that is dropped `bell` is rung, for [`Connections::resume_left`].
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

    /// A connection that this thread is told nothing of any more.
    fn part_with(&mut self, connection: u64) -> Option<Connection> {
        let mut found = self.all.remove(&connection)?;
        self.readable.remove(&connection);
        self.unflushed.remove(&connection);
        // Nothing is said there any more.
        drop(found.outlet().flush());
        if self.registry.deregister(&mut found.stream).is_err() {
            self.all.insert(connection, found);
            self.lose(connection, Change::Closed);
            return None;
        }
        Some(found)
    }

    /// Goes on with the connections of requests that their workers have left: one that has ended is found so.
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

    /// Hands the requests and answers of `from` to `take` that have arrived, and that their worker has not come to yet.
    pub(crate) fn read_rest(&mut self, from: Member, mut take: impl FnMut(Member, &[u8])) {
        for lent in self.lent_requests.values().filter(|lent| lent.from() == from) {
            lent.read(&mut self.scratch, &mut take);
        }
    }

    /// As [`Connections::close`]; if a worker reads requests there, `take` gets those that it has not come to yet.
    pub(crate) fn read_rest_and_close(&mut self, connection: u64, take: impl FnMut(Member, &[u8])) {
        if let Some(lent) = self.lent_requests.get(&connection) {
            lent.read(&mut self.scratch, take);
        }
        self.close(connection);
    }

    /// Who has sent requests or answers since the last call, on connections that are lent.
    pub(crate) fn heard_requests(&self) -> Vec<Member> {
        self.lent_requests.values().filter_map(LentRequests::heard).collect()
    }

    /// Who has told of slots since the last call, on connections that are lent.
    pub(crate) fn heard(&self) -> Vec<Member> {
        self.lent.values().filter_map(Lent::heard).collect()
    }

    /// Ends the connections whose time to open, or to say something, is over, and notes which of those that were lent have ended.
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
    Token(usize::try_from(connection).expect("this system has 64 bits"))
}
