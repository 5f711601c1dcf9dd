//! One node of a replicated register.
//!
//! ```text
//!   follower ── timeout ──▶ candidate ── majority votes ──▶ leader ── state committed ──▶ serving
//!      ▲                        │                             │                              │
//!      └────────────────────────┴─────────────────────────────┴──────────────────────────────┘
//!                    a message with a later term, or from a leader of this term
//! ```
//!
//! - A vote is a promise to reject leaders of earlier terms. It carries the voter's full state, and
//!   the candidate adopts the newest state it receives.
//! - A write is acknowledged once a majority has synced it. A read sees all writes and waits until
//!   they are committed.
//! - After a heartbeat, a follower refuses to vote for [`GRANT`]. The leader may serve reads for
//!   [`LEASE`] after it *sent* a heartbeat that a majority acknowledged. A restarted node does not
//!   remember its last heartbeat, so it first waits for [`GRANT`].
//! - A node sends no message that depends on disk state until that state is synced.
//!
//! Invariant: each term has at most one leader, because a leader needs a majority's promise for
//! that term.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant, Now};

use crate::machine::{
    Address, ConnId, DiskId, Framing, HostId, Input, Machine, Output, Outputs, StartContext,
};
use crate::selftest::Flaw;
use crate::selftest::message::{
    Command, Envelope, PeerMessage, Request, Response, Status, next_message,
};
use crate::selftest::state::{Effect, LogRecord, Stamp, State};

/// Port for operations and votes between nodes.
pub(crate) const PORT_DATA: u16 = 1;
/// Port for heartbeats, which are datagrams.
pub(crate) const PORT_BEAT: u16 = 2;
/// Port for client requests.
pub(crate) const PORT_CLIENT: u16 = 3;

/// Time after a heartbeat during which a follower refuses to vote.
pub(crate) const GRANT: Duration = Duration::from_millis(110);
/// Time after sending a heartbeat during which the leader may serve reads.
pub(crate) const LEASE: Duration = Duration::from_millis(100);
/// Interval between heartbeats.
const HEARTBEAT_PERIOD: Duration = Duration::from_millis(30);
/// Minimum election timeout in nanoseconds. The actual timeout is random, up to twice this.
const ELECTION_NANOS: u64 = 200_000_000;
/// Time after which a lagging peer is sent another snapshot.
const SNAPSHOT_RETRY: Duration = Duration::from_millis(300);
/// Maximum number of responses waiting for replication. Further requests are rejected.
const WAITING_MAX: usize = 4096;
/// Number of recent heartbeats whose acknowledgment still extends the lease.
const BEATS_MAX: usize = 16;
const LOG: &str = "log";

/// A node's role in its current term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Is requesting votes.
    Candidate,
    /// Has won the election.
    Leader,
}

/// This node's state for one peer.
#[derive(Clone, Debug, Default)]
struct Link {
    data: Dial,
    beat: Dial,
    /// Whether a snapshot was sent on the current connection, so that single operations can follow.
    is_streaming: bool,
    snapshot_sent_at: Instant,
    matched: Stamp,
    lease_until: Instant,
    last_contact: Instant,
}

/// An outgoing connection to a peer.
#[derive(Clone, Copy, Debug, Default)]
struct Dial {
    conn: Option<ConnId>,
    is_open: bool,
}

/// A response held until an operation is committed on a majority.
#[derive(Clone, Copy, Debug)]
struct Gated {
    stamp: Stamp,
    conn: ConnId,
    response: Response,
    is_write: bool,
}

/// An action that waits for a disk sync.
#[derive(Clone, Copy, Debug)]
enum Deferred {
    Applied { to: u32, term: u32, stamp: Stamp },
    Vote { to: u32, term: u32 },
    RequestVotes { term: u32 },
    LocalDurable { term: u32, stamp: Stamp },
}

/// The state machine of a register node.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct Node {
    id: u32,
    nodes: u32,
    flaw: Flaw,
    prng: Prng,
    now: Instant,
    is_readable: bool,
    is_ready: bool,
    role: Role,
    term: u32,
    state: State,
    leader: Option<u32>,
    votes: BTreeSet<u32>,
    best: State,
    election_at: Instant,
    granted_until: Instant,
    has_lease: bool,
    beat_at: Instant,
    beats: VecDeque<(u64, Instant)>,
    beat_id: u64,
    durable: Stamp,
    commit: Stamp,
    gated: VecDeque<Gated>,
    links: Vec<Link>,
    clients: BTreeMap<ConnId, Vec<u8>>,
    conn_next: u32,
    deferred: Vec<Deferred>,
    syncing: Vec<Deferred>,
    is_syncing: bool,
}

impl Node {
    /// Creates a node from its host's disk. The nodes are hosts `0..nodes`.
    #[must_use]
    pub fn new(birth: &StartContext<'_>, nodes: u32, flaw: Flaw) -> Self {
        let log = birth.disk.read(LOG);
        let (term, state) = log.map(LogRecord::replay).unwrap_or_default();
        Self {
            id: birth.host.0,
            nodes,
            flaw,
            prng: Prng::new(birth.seed),
            now: Instant::default(),
            is_readable: log.is_ok(),
            is_ready: false,
            role: Role::Follower,
            term,
            state,
            leader: None,
            votes: BTreeSet::new(),
            best: State::default(),
            election_at: Instant::default(),
            granted_until: Instant::default(),
            has_lease: false,
            beat_at: Instant::default(),
            beats: VecDeque::new(),
            beat_id: 0,
            durable: Stamp::default(),
            commit: Stamp::default(),
            gated: VecDeque::new(),
            links: vec![Link::default(); nodes as usize],
            clients: BTreeMap::new(),
            conn_next: 0,
            deferred: Vec::new(),
            syncing: Vec::new(),
            is_syncing: false,
        }
    }

    /// Returns the node's role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    /// Returns the node's current term.
    #[must_use]
    pub(crate) fn term(&self) -> u32 {
        self.term
    }

    /// Returns whether the node has persisted its recovered state and takes part in the protocol.
    #[must_use]
    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready
    }

    /// Returns whether the node is a leader whose initial state is committed on a majority.
    #[must_use]
    pub(crate) fn is_serving(&self) -> bool {
        self.role == Role::Leader && self.commit >= Stamp::new(self.term, 0)
    }

    fn peers(&self) -> impl Iterator<Item = u32> + use<> {
        let id = self.id;
        (0..self.nodes).filter(move |&peer| peer != id)
    }

    fn majority(&self) -> usize {
        let majority = self.nodes as usize / 2 + 1;
        if self.flaw == Flaw::SplitBrain {
            let is_reachable = |link: &&Link| self.now.since(link.last_contact) < 2 * LEASE;
            return majority.min(1 + self.links.iter().filter(is_reachable).count());
        }
        majority
    }

    // --- startup, ticks and disk ---

    fn started(&mut self, out: &mut Outputs) {
        if !self.is_readable {
            out.push(Output::Exit);
            return;
        }
        out.push(Output::Listen { port: PORT_DATA, framing: Framing::Frames });
        out.push(Output::Listen { port: PORT_BEAT, framing: Framing::Datagrams });
        out.push(Output::Listen { port: PORT_CLIENT, framing: Framing::Stream });
        self.granted_until = self.now.after(GRANT);
        self.restart_election_clock();
        // Compact the log into a snapshot, which also removes any torn tail.
        let mut bytes = out.buffer();
        LogRecord::Term(self.term).encode(&mut bytes);
        LogRecord::Snapshot(self.state.clone()).encode(&mut bytes);
        out.push(Output::Replace { file: LOG, bytes, id: DiskId(0) });
    }

    fn tick(&mut self, out: &mut Outputs) {
        self.has_lease = self.holds_lease();
        if !self.is_ready {
            return;
        }
        for peer in self.peers() {
            self.dial_missing(peer, out);
        }
        if self.role == Role::Leader {
            if self.now >= self.beat_at {
                self.send_beats(out);
            }
            self.resend_snapshots(out);
        } else if self.now >= self.election_at && self.now >= self.granted_until {
            self.start_election(out);
        }
    }

    fn dial_missing(&mut self, peer: u32, out: &mut Outputs) {
        let link = &mut self.links[peer as usize];
        for (dial, port) in [(&mut link.data, PORT_DATA), (&mut link.beat, PORT_BEAT)] {
            if dial.conn.is_none() {
                let conn = ConnId(self.conn_next);
                self.conn_next += 1;
                *dial = Dial { conn: Some(conn), is_open: false };
                out.connect(conn, Address { host: HostId(peer), port });
            }
        }
    }

    fn persist(&mut self, record: &LogRecord, after: Deferred, out: &mut Outputs) {
        let mut bytes = out.buffer();
        record.encode(&mut bytes);
        out.push(Output::Append { file: LOG, bytes });
        self.after_sync(after, out);
    }

    /// Runs `after` once everything appended so far is durable.
    fn after_sync(&mut self, after: Deferred, out: &mut Outputs) {
        if self.flaw == Flaw::ForgetsUnsynced {
            self.run_deferred(after, out);
            return;
        }
        self.deferred.push(after);
        self.sync_more(out);
    }

    fn sync_more(&mut self, out: &mut Outputs) {
        if !self.is_syncing && !self.deferred.is_empty() {
            self.is_syncing = true;
            core::mem::swap(&mut self.syncing, &mut self.deferred);
            out.push(Output::Sync { file: LOG, id: DiskId(1) });
        }
    }

    fn synced(&mut self, id: DiskId, out: &mut Outputs) {
        if id == DiskId(0) {
            self.is_ready = true;
            return;
        }
        self.is_syncing = false;
        let mut done = core::mem::take(&mut self.syncing);
        for after in done.drain(..) {
            self.run_deferred(after, out);
        }
        self.syncing = done;
        self.sync_more(out);
    }

    fn run_deferred(&mut self, after: Deferred, out: &mut Outputs) {
        match after {
            Deferred::Applied { to, term, stamp } if term == self.term => {
                self.send(to, PeerMessage::Applied(stamp), out);
            }
            Deferred::Vote { to, term } if term == self.term => {
                self.send(to, PeerMessage::Voted(self.state.clone()), out);
            }
            Deferred::RequestVotes { term }
                if term == self.term && self.role == Role::Candidate =>
            {
                for peer in self.peers() {
                    self.send(peer, PeerMessage::RequestVote, out);
                }
                self.count_vote(self.id, self.state.clone(), out);
            }
            Deferred::LocalDurable { term, stamp } if term == self.term => {
                self.durable = self.durable.max(stamp);
                self.advance(out);
            }
            // The action belongs to an earlier term.
            Deferred::Applied { .. }
            | Deferred::Vote { .. }
            | Deferred::RequestVotes { .. }
            | Deferred::LocalDurable { .. } => {}
        }
    }

    // --- elections ---

    fn restart_election_clock(&mut self) {
        let wait = ELECTION_NANOS + self.prng.below(ELECTION_NANOS);
        self.election_at = self.now.after(Duration::from_nanos(wait));
    }

    fn start_election(&mut self, out: &mut Outputs) {
        self.term += 1;
        self.role = Role::Candidate;
        self.leader = None;
        self.votes.clear();
        self.best = State::default();
        self.restart_election_clock();
        out.cover("register.candidate");
        let term = self.term;
        self.persist(&LogRecord::Term(term), Deferred::RequestVotes { term }, out);
    }

    fn count_vote(&mut self, from: u32, state: State, out: &mut Outputs) {
        if self.role != Role::Candidate {
            return;
        }
        self.votes.insert(from);
        if state.stamp >= self.best.stamp {
            self.best = state;
        }
        if self.votes.len() >= self.majority() {
            self.become_leader(out);
        }
    }

    fn become_leader(&mut self, out: &mut Outputs) {
        self.role = Role::Leader;
        self.leader = Some(self.id);
        self.state = core::mem::take(&mut self.best);
        let stamp = Stamp::new(self.term, 0);
        self.state.stamp = stamp;
        self.durable = Stamp::default();
        self.beats.clear();
        for link in &mut self.links {
            link.matched = Stamp::default();
            link.lease_until = Instant::default();
        }
        out.cover("register.takeover");
        let record = LogRecord::Snapshot(self.state.clone());
        self.persist(&record, Deferred::LocalDurable { term: self.term, stamp }, out);
        for peer in self.peers() {
            self.send_snapshot(peer, out);
        }
        self.send_beats(out);
    }

    /// Becomes a follower in a later term. Writes that wait for replication become in doubt.
    fn follow(&mut self, term: u32, out: &mut Outputs) {
        self.term = term;
        self.become_follower(out);
        let mut bytes = out.buffer();
        LogRecord::Term(term).encode(&mut bytes);
        out.push(Output::Append { file: LOG, bytes });
    }

    fn become_follower(&mut self, out: &mut Outputs) {
        self.role = Role::Follower;
        self.leader = None;
        self.has_lease = false;
        while let Some(mut gated) = self.gated.pop_front() {
            gated.response.status =
                if gated.is_write { Status::InDoubt } else { Status::NotLeader };
            gated.response.value = u64::MAX;
            if gated.is_write {
                out.cover("register.in-doubt");
            }
            self.respond(gated.conn, gated.response, out);
        }
    }

    // --- leases ---

    fn holds_lease(&self) -> bool {
        let live = |link: &&Link| self.now < link.lease_until;
        self.role == Role::Leader && 1 + self.links.iter().filter(live).count() >= self.majority()
    }

    fn may_read(&self) -> bool {
        if self.flaw == Flaw::StaleLease { self.has_lease } else { self.holds_lease() }
    }

    fn send_beats(&mut self, out: &mut Outputs) {
        self.beat_at = self.now.after(HEARTBEAT_PERIOD);
        self.beat_id += 1;
        self.beats.push_back((self.beat_id, self.now));
        if self.beats.len() > BEATS_MAX {
            self.beats.pop_front();
        }
        for peer in self.peers() {
            self.send_beat(peer, PeerMessage::Heartbeat(self.beat_id), out);
        }
    }

    fn on_heartbeat_ack(&mut self, from: u32, id: u64) {
        let sent = self.beats.iter().find(|beat| beat.0 == id);
        if let (Role::Leader, Some(&(_, sent))) = (self.role, sent) {
            let link = &mut self.links[from as usize];
            link.lease_until = link.lease_until.max(sent.after(LEASE));
        }
    }

    // --- replication ---

    fn send_snapshot(&mut self, peer: u32, out: &mut Outputs) {
        let state = self.state.clone();
        let now = self.now;
        let link = &mut self.links[peer as usize];
        if link.data.is_open {
            link.is_streaming = true;
            link.snapshot_sent_at = now;
            out.cover("register.state-sent");
            self.send(peer, PeerMessage::Snapshot(state), out);
        }
    }

    fn resend_snapshots(&mut self, out: &mut Outputs) {
        for peer in self.peers() {
            let link = &self.links[peer as usize];
            let is_behind = link.matched < self.commit;
            if is_behind && self.now.since(link.snapshot_sent_at) > SNAPSHOT_RETRY {
                self.send_snapshot(peer, out);
            }
        }
    }

    fn advance(&mut self, out: &mut Outputs) {
        if self.role != Role::Leader {
            return;
        }
        let mut reached: Vec<Stamp> = self.links.iter().map(|link| link.matched).collect();
        reached[self.id as usize] = self.durable;
        reached.sort_unstable();
        let commit = reached[reached.len() - self.majority()];
        if commit < Stamp::new(self.term, 0) || commit <= self.commit {
            return;
        }
        self.commit = commit;
        let is_ready = |gated: &Gated| gated.stamp <= commit;
        let ready: Vec<Gated> = self.gated.iter().copied().filter(is_ready).collect();
        self.gated.retain(|gated| !is_ready(gated));
        for gated in ready {
            self.respond(gated.conn, gated.response, out);
        }
    }

    fn peer_message(&mut self, envelope: Envelope, out: &mut Outputs) {
        let Envelope { from, term, message } = envelope;
        self.links[from as usize].last_contact = self.now;
        if message == PeerMessage::RequestVote {
            self.on_vote_request(from, term, out);
            return;
        }
        if term < self.term {
            if matches!(
                message,
                PeerMessage::Snapshot(_) | PeerMessage::Apply(..) | PeerMessage::Heartbeat(_)
            ) {
                self.send(from, PeerMessage::Refused(self.state.stamp), out);
            }
            return;
        }
        let is_from_leader = matches!(
            message,
            PeerMessage::Snapshot(_) | PeerMessage::Apply(..) | PeerMessage::Heartbeat(_)
        );
        if term > self.term {
            self.follow(term, out);
        } else if is_from_leader && self.role == Role::Candidate {
            self.become_follower(out);
        }
        if is_from_leader {
            self.leader = Some(from);
            self.restart_election_clock();
        }
        match message {
            PeerMessage::RequestVote => {}
            PeerMessage::Voted(state) => self.count_vote(from, state, out),
            PeerMessage::Snapshot(state) => self.install_snapshot(from, state, out),
            PeerMessage::Apply(stamp, effects) => self.apply_operation(from, stamp, effects, out),
            PeerMessage::Applied(stamp) => {
                let link = &mut self.links[from as usize];
                link.matched = link.matched.max(stamp);
                self.advance(out);
            }
            PeerMessage::Refused(_) => {
                let link = &self.links[from as usize];
                let is_due = self.now.since(link.snapshot_sent_at) > Duration::from_millis(20);
                if self.role == Role::Leader && is_due {
                    self.send_snapshot(from, out);
                }
            }
            PeerMessage::Heartbeat(id) => {
                self.granted_until = self.granted_until.max(self.now.after(GRANT));
                self.send_beat(from, PeerMessage::HeartbeatAck(id), out);
            }
            PeerMessage::HeartbeatAck(id) => self.on_heartbeat_ack(from, id),
        }
    }

    fn on_vote_request(&mut self, from: u32, term: u32, out: &mut Outputs) {
        if term < self.term {
            self.send(from, PeerMessage::Refused(self.state.stamp), out);
            return;
        }
        let has_promised = self.now < self.granted_until || self.holds_lease();
        if term == self.term || has_promised {
            return;
        }
        self.follow(term, out);
        self.restart_election_clock();
        self.after_sync(Deferred::Vote { to: from, term }, out);
    }

    fn install_snapshot(&mut self, from: u32, state: State, out: &mut Outputs) {
        let (term, stamp) = (self.term, state.stamp);
        // An older snapshot can arrive late, over a connection that has since been reset.
        if stamp > self.state.stamp {
            self.state = state;
            let record = LogRecord::Snapshot(self.state.clone());
            self.persist(&record, Deferred::Applied { to: from, term, stamp }, out);
        } else {
            let stamp = self.state.stamp;
            self.after_sync(Deferred::Applied { to: from, term, stamp }, out);
        }
    }

    fn apply_operation(
        &mut self,
        from: u32,
        stamp: Stamp,
        effects: Vec<Effect>,
        out: &mut Outputs,
    ) {
        let (term, own) = (self.term, self.state.stamp);
        if stamp <= own {
            self.after_sync(Deferred::Applied { to: from, term, stamp: own }, out);
        } else if own.next() == stamp && own >= Stamp::new(term, 0) {
            self.state.apply(stamp, &effects);
            let record = LogRecord::Apply(stamp, effects);
            self.persist(&record, Deferred::Applied { to: from, term, stamp }, out);
        } else {
            self.send(from, PeerMessage::Refused(own), out);
        }
    }

    fn send(&self, to: u32, message: PeerMessage, out: &mut Outputs) {
        let dial = self.links[to as usize].data;
        self.send_on(dial, message, out);
    }

    fn send_beat(&self, to: u32, message: PeerMessage, out: &mut Outputs) {
        let dial = self.links[to as usize].beat;
        self.send_on(dial, message, out);
    }

    fn send_on(&self, dial: Dial, message: PeerMessage, out: &mut Outputs) {
        if let (Some(conn), true) = (dial.conn, dial.is_open) {
            let mut bytes = out.buffer();
            Envelope { from: self.id, term: self.term, message }.encode(&mut bytes);
            out.send(conn, bytes);
        }
    }

    // --- clients ---

    fn client_bytes(&mut self, conn: ConnId, bytes: &[u8], out: &mut Outputs) {
        let Some(stream) = self.clients.get_mut(&conn) else { return };
        stream.extend_from_slice(bytes);
        while let Some(message) = self.clients.get_mut(&conn).and_then(next_message) {
            self.request(conn, Request::decode(&message), out);
        }
    }

    fn request(&mut self, conn: ConnId, request: Request, out: &mut Outputs) {
        let Request { call, command } = request;
        let not_leader =
            |value| Response { call, status: Status::NotLeader, value, version: 0, generation: 1 };
        let is_local_read = self.flaw == Flaw::ReadsAnywhere && matches!(command, Command::Get(_));
        if !is_local_read && !self.is_serving() {
            let hint = self.leader.filter(|&leader| leader != self.id);
            self.respond(conn, not_leader(hint.map_or(u64::MAX, u64::from)), out);
            return;
        }
        let (response, effects) = self.evaluate(call, &command);
        let is_read = effects.is_empty();
        if self.flaw == Flaw::StaleLease && self.has_lease && !self.holds_lease() {
            out.cover("register.stale-lease");
            out.note(|| "serves a read under an expired lease".to_owned());
        }
        let lacks_lease = is_read && !is_local_read && !self.may_read();
        if lacks_lease || self.gated.len() >= WAITING_MAX {
            self.respond(conn, not_leader(u64::MAX), out);
            return;
        }
        if !is_read {
            self.replicate(effects, out);
        }
        // A read waits until the key's last write is committed. If the key is missing, it waits for
        // all writes.
        let is_seen = is_read && response.version > 0;
        let stamp = if is_seen { Stamp(response.version) } else { self.state.stamp };
        let response = if is_read { response } else { Response { version: stamp.0, ..response } };
        let is_ungated = is_local_read || self.flaw == Flaw::AcksBeforeReplicating;
        if stamp <= self.commit || is_ungated {
            self.respond(conn, response, out);
        } else {
            self.gated.push_back(Gated { stamp, conn, response, is_write: !is_read });
        }
    }

    /// Computes a command's response and effects against the current state.
    fn evaluate(&self, call: u32, command: &Command) -> (Response, Vec<Effect>) {
        let found = |key: &u32| self.state.entries.get(key).copied().unwrap_or((0, 0));
        let response =
            |status, value, version| Response { call, status, value, version, generation: 1 };
        match command {
            Command::Get(key) => {
                let (value, version) = found(key);
                (response(Status::Done, value, version), Vec::new())
            }
            Command::Delete(key) if found(key).0 == 0 => {
                (response(Status::Refused, 0, 0), Vec::new())
            }
            Command::Delete(key) => {
                (response(Status::Done, 0, 0), vec![Effect { key: *key, value: 0 }])
            }
            Command::Incr(key) => {
                let value = found(key).0 + 1;
                (response(Status::Done, value, 0), vec![Effect { key: *key, value }])
            }
            Command::Cas(key, version, _) if found(key).1 != *version => {
                (response(Status::Refused, 0, 0), Vec::new())
            }
            Command::Cas(key, _, value) => {
                (response(Status::Done, 0, 0), vec![Effect { key: *key, value: *value }])
            }
            Command::Set(pairs) => {
                let effects = pairs.iter().map(|&(key, value)| Effect { key, value }).collect();
                (response(Status::Done, 0, 0), effects)
            }
            Command::SetFor(..) => unreachable!("the register workload has no TTLs"),
        }
    }

    fn replicate(&mut self, effects: Vec<Effect>, out: &mut Outputs) {
        let stamp = self.state.stamp.next();
        self.state.apply(stamp, &effects);
        for peer in self.peers() {
            if self.links[peer as usize].is_streaming {
                self.send(peer, PeerMessage::Apply(stamp, effects.clone()), out);
            }
        }
        let record = LogRecord::Apply(stamp, effects);
        self.persist(&record, Deferred::LocalDurable { term: self.term, stamp }, out);
    }

    fn respond(&self, conn: ConnId, response: Response, out: &mut Outputs) {
        if self.clients.contains_key(&conn) {
            let mut bytes = out.buffer();
            response.encode(&mut bytes);
            out.send(conn, bytes);
        }
    }

    // --- connections ---

    fn opened(&mut self, conn: ConnId, out: &mut Outputs) {
        for peer in 0..self.nodes {
            let link = &mut self.links[peer as usize];
            if link.beat.conn == Some(conn) {
                link.beat.is_open = true;
            }
            if link.data.conn == Some(conn) {
                link.data.is_open = true;
                if self.role == Role::Leader {
                    self.send_snapshot(peer, out);
                }
            }
        }
    }

    fn closed(&mut self, conn: ConnId) {
        self.clients.remove(&conn);
        for link in &mut self.links {
            if link.beat.conn == Some(conn) {
                link.beat = Dial::default();
            }
            if link.data.conn == Some(conn) {
                link.data = Dial::default();
                link.is_streaming = false;
            }
        }
    }
}

impl Machine for Node {
    fn step(&mut self, now: Now, input: Input<'_>, out: &mut Outputs) {
        self.now = now.instant;
        match input {
            Input::Start => self.started(out),
            Input::Tick => self.tick(out),
            Input::Opened(conn) => self.opened(conn, out),
            Input::Accepted { conn, port: PORT_CLIENT, .. } => {
                self.clients.insert(conn, Vec::new());
            }
            Input::Accepted { .. } | Input::Contents { .. } => {}
            Input::Refused(conn) | Input::Closed(conn) => self.closed(conn),
            Input::Received { conn, bytes } if self.clients.contains_key(&conn) => {
                self.client_bytes(conn, bytes, out);
            }
            Input::Received { bytes, .. } => {
                if self.is_ready {
                    self.peer_message(Envelope::decode(bytes), out);
                }
            }
            Input::Synced(id) => self.synced(id, out),
            // The disk contents are now unknown, so restart and recover from what can be read.
            Input::DiskFailed(_) => out.push(Output::Exit),
        }
    }
}
