//! The cluster thread's event loop, which connects the [`MemberMachine`] to sockets, files and the
//! clock.
//!
//! Each iteration collects the pending events (connection changes, frames, completed disk writes
//! and outgoing messages from workers), feeds them to the machine, and performs its outputs. While
//! the node is standalone and has no peer connections, the loop runs every 100 ms and accesses no
//! shard.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mio::{Events, Poll, Waker};
use ringhold_cluster::balancer::REPORT_EVERY;
use ringhold_node::membership::controller::Sender;
use ringhold_node::membership::handshake::Secret;
use ringhold_node::membership::leave::is_released;
use ringhold_node::membership::peers::{FOLLOWS, Lane};
use ringhold_node::membership::{Input, MemberMachine, Output};
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::{Instant, Now};

use super::disk::{DataDir, Writer};
use super::load_reporter::LoadReporter;
use super::notice::Notice;
use super::shards::MemberShards;
use super::status::{Keepers, MembershipEnd, OtherVersion};
use super::transfer_throttle::{Pace, TransferThrottle};
use crate::clock::Clock;
use crate::peer::connections::{BELL, Change, Connections};
use crate::peer::dns::Names;
use crate::shared::Shared;
use crate::worker::mailbox::Mail;

/// Interval between timer ticks.
const TICK: Duration = Duration::from_millis(10);
/// Interval between timer ticks while the node is standalone.
const TICK_ALONE: Duration = Duration::from_millis(100);
/// Maximum number of events fetched from the kernel per poll.
const EVENTS_PER_TURN: usize = 1024;
/// Transfers pause while more than this many bytes are queued for other nodes.
const BACKLOG_MAX: usize = 1 << 20;
/// Minimum requests per second for transfers to yield to clients. Lower rates are assumed to come
/// from operators and monitoring.
const CLIENTS_RATE_MIN: u64 = 100;
/// How long transfers yield to clients after a forwarded request or reply arrives.
const FORWARDED_LASTS: Duration = Duration::from_millis(100);

/// Time after which a node that can reach a peer, but has no inbound connection, is assumed to have
/// announced a wrong address.
const UNREACHED_MAX: Duration = Duration::from_secs(3);

/// How long a lost quorum or a missing voter must persist before the operator is warned. A single
/// node's failure is handled in less time.
const TROUBLE_MAX: Duration = Duration::from_secs(5);
/// Slot clock offset above which the operator is warned (docs/design/replication.md, section 6.6).
const CLOCK_OFFSET_MAX: Duration = Duration::from_secs(1);

/// Whether other nodes have connected to this node's announced address.
#[derive(Clone, Copy, Debug)]
enum Reach {
    /// No connection has been made in either direction.
    Unknown,
    /// No inbound connection yet, although an outbound one was established at this time.
    NotSince(Instant),
    /// An inbound connection has been accepted.
    Reached,
}

/// The state of the cluster thread.
pub(super) struct MemberLoop {
    poll: Poll,
    shared: Arc<Shared>,
    participant: MemberMachine,
    shards: MemberShards,
    connections: Connections,
    /// `None` if the node has no data directory.
    writer: Option<Writer>,
    names: Names,
    clock: Clock,
    next_tick: Instant,
    /// When the next load report is due.
    next_report: Instant,
    /// `None` until the node first has a cluster to report its load to.
    surveyor: Option<LoadReporter>,
    bell: Arc<Waker>,
    allowance: TransferThrottle,
    /// The transfer pace to use under client load, and the index of the map that it was computed
    /// from.
    pace: (MapIdx, Pace),
    /// Until when forwarded traffic counts as client load on this node.
    forwarded_until: Instant,
    /// When the next transfer chunk may be sent.
    next_transfer: Instant,
    /// Machine outputs that have not been performed yet.
    wanted: Vec<Output>,
    /// Outbound connections to hand to the workers once all earlier outputs are performed.
    opened: Vec<(Member, Lane, u64)>,
    /// Inbound request connections to hand to the workers at the same point.
    requests_opened: Vec<(u64, Member)>,
    may_follow: bool,
    reach: Reach,
    /// Since when this node has had no leader backed by a quorum.
    undecided_since: Option<Instant>,
    /// Since when a voter has been dead.
    voters_missing_since: Option<Instant>,
    is_ended: Arc<AtomicBool>,
    /// Number of replication connections handed to workers, used for round-robin assignment.
    lends: usize,
}

/// The initial state of the cluster thread.
pub(super) struct Begin {
    pub(super) shared: Arc<Shared>,
    pub(super) participant: MemberMachine,
    pub(super) shards: MemberShards,
    pub(super) listener: TcpListener,
    pub(super) secret: Secret,
    pub(super) data: Option<DataDir>,
    /// Whether the node may abandon its own empty cluster to join one that recalls it.
    pub(super) may_follow: bool,
    /// Set this flag and wake the thread to stop it.
    pub(super) is_ended: Arc<AtomicBool>,
}

impl MemberLoop {
    /// Creates the loop and returns it with its waker.
    pub(super) fn new(begin: Begin) -> io::Result<(Self, Arc<Waker>)> {
        let poll = Poll::new()?;
        let bell = Arc::new(Waker::new(poll.registry(), BELL)?);
        begin.shared.shards.post.connect_cluster(Arc::clone(&bell));
        let writer = begin.data.map(|data| Writer::start(data, Arc::clone(&bell))).transpose()?;
        let registry = poll.registry().try_clone()?;
        let member = Self {
            connections: Connections::new(begin.listener, registry, begin.secret)?,
            names: Names::new(Arc::clone(&bell)),
            poll,
            shared: begin.shared,
            participant: begin.participant,
            shards: begin.shards,
            writer,
            clock: Clock::start(),
            next_tick: Instant(0),
            next_report: Instant(0),
            surveyor: None,
            bell: Arc::clone(&bell),
            allowance: TransferThrottle::default(),
            pace: (MapIdx(0), Pace::Pressing),
            forwarded_until: Instant(0),
            next_transfer: Instant(u64::MAX),
            wanted: Vec::new(),
            opened: Vec::new(),
            requests_opened: Vec::new(),
            may_follow: begin.may_follow,
            reach: Reach::Unknown,
            undecided_since: None,
            voters_missing_since: None,
            is_ended: begin.is_ended,
            lends: 0,
        };
        Ok((member, bell))
    }

    /// Runs until the node shuts down or loses its membership.
    pub(super) fn run(mut self) {
        let mut events = Events::with_capacity(EVENTS_PER_TURN);
        let now = self.clock.now();
        self.step(now, Input::Start);
        let mut outcome = self.carry_out(now);
        while outcome.is_ok() && !self.is_ended.load(Ordering::Acquire) {
            outcome = self.turn(&mut events);
        }
        match outcome {
            Ok(()) => self.shared.board.stop(),
            Err(why) => self.shared.board.end(why),
        }
    }

    fn turn(&mut self, events: &mut Events) -> Result<(), MembershipEnd> {
        self.await_workers();
        let due = self.next_tick.min(self.next_transfer);
        let wait = match self.connections.has_more() {
            true => Duration::ZERO,
            false => due.since(self.clock.now().instant),
        };
        match self.poll.poll(events, Some(wait)) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                return Err(MembershipEnd::System(error));
            }
            _ => {}
        }
        let now = self.clock.now();
        if self.clock.has_jumped() {
            self.step(now, Input::ClockJumped);
        }
        if !wait.is_zero() && now.instant >= due && self.participant.is_transferring() {
            let pace = self.pace(now.instant);
            self.allowance.note_late(now.instant.since(due), pace);
        }
        events.iter().for_each(|event| self.connections.on_event(event));
        self.connections.resume_left();
        self.connections.accept(now.instant);
        self.tell_changes(now);
        let (participant, shards) = (&mut self.participant, &mut self.shards);
        self.connections.read(|connection, frame| {
            participant.step(now, Input::Received { connection, frame }, shards, &mut self.wanted);
        });
        for written in self.writer.as_ref().map(Writer::done).unwrap_or_default() {
            written.map_err(MembershipEnd::Disk)?;
            self.step(now, Input::Persisted);
        }
        for (connection, address) in self.names.answers() {
            self.dial(now, connection, address);
        }
        if let Some(report) = self.surveyor.as_ref().and_then(LoadReporter::take) {
            self.step(now, Input::Load { report });
        }
        if now.instant >= self.next_tick {
            self.tick(now);
        }
        self.transfer(now);
        self.carry_out(now)?;
        self.shared.shards.post.deliver();
        Ok(())
    }

    fn step(&mut self, now: Now, input: Input<'_>) {
        self.participant.step(now, input, &mut self.shards, &mut self.wanted);
    }

    /// Reports opened, refused, accepted and closed connections to the machine.
    fn tell_changes(&mut self, now: Now) {
        for (connection, change) in self.connections.changes() {
            self.reach = match (change, self.reach) {
                (Change::Accepted, _) => Reach::Reached,
                (Change::Opened, Reach::Unknown) => Reach::NotSince(now.instant),
                (_, reach) => reach,
            };
            self.step(
                now,
                match change {
                    Change::Opened => Input::Opened { connection },
                    Change::Refused => Input::Refused { connection },
                    Change::Accepted => Input::Accepted { connection },
                    Change::Closed => Input::Closed { connection },
                },
            );
        }
    }

    fn tick(&mut self, now: Now) {
        let is_alone = self.shards.is_alone() && self.connections.is_empty();
        self.next_tick = now.instant.after(if is_alone { TICK_ALONE } else { TICK });
        self.connections.tick(now.instant);
        for from in self.connections.heard() {
            self.step(now, Input::Heard { from });
        }
        for from in self.connections.heard_requests() {
            self.forwarded_until = now.instant.after(FORWARDED_LASTS);
            self.step(now, Input::HeardRequests { from });
        }
        for address in self.connections.strangers() {
            self.shared.board.note(now.instant, Notice::WrongSecret { address });
        }
        if let Reach::NotSince(since) = self.reach {
            if self.participant.core().me().is_none() {
                // Peers do not connect to a node before it is registered.
                self.reach = Reach::NotSince(now.instant);
            } else if now.instant.since(since) >= UNREACHED_MAX {
                self.note_unreached(now.instant);
            }
        }
        self.step(now, Input::Tick);
        if now.instant >= self.next_report && !self.shards.is_alone() {
            self.next_report = now.instant.after(REPORT_EVERY);
            match &self.surveyor {
                Some(surveyor) => surveyor.begin(now),
                None => {
                    let (shared, bell) = (Arc::clone(&self.shared), Arc::clone(&self.bell));
                    // If the thread cannot be started, retry when the next report is due.
                    self.surveyor = LoadReporter::start(shared, bell, now).ok();
                }
            }
        }
        self.tell_board(now.instant);
    }

    /// Publishes the leader and the voters in the node's status, and raises warnings for the
    /// operator.
    fn tell_board(&mut self, now: Instant) {
        let (core, board) = (self.participant.core(), &self.shared.board);
        let map = core.map();
        let name = |member: &Member| Some(map.node(member.node)?.name.to_string());
        let keepers = Keepers {
            leader: core.leader(),
            is_led: core.is_led(now),
            voters: core.log().map(|log| log.membership().voters.clone()),
            is_voter: core.is_voter(),
            undeclared: core.undeclared().iter().filter_map(name).collect(),
        };
        if has_lasted(&mut self.undecided_since, now, core.me().is_some() && !keepers.is_led) {
            board.note(now, Notice::Undecided { voters: keepers.voter_names(map) });
        }
        let count = keepers.missing_voters(map).filter(|_| keepers.is_voter).unwrap_or(0);
        if has_lasted(&mut self.voters_missing_since, now, count > 0) {
            board.note(now, Notice::MissingVoters { count });
        }
        if !keepers.undeclared.is_empty() {
            board.note(now, Notice::Undeclared { nodes: keepers.undeclared.clone() });
        }
        if self.participant.clock_offset() > CLOCK_OFFSET_MAX {
            board.note(now, Notice::ClockBehind { by: self.participant.clock_offset() });
        }
        board.set_keepers(keepers);
        board.set_cut_links(self.participant.cut_links());
        if board.view().is_some_and(|view| is_released(&view.map, view.me, core.is_voter())) {
            board.note(now, Notice::LetGo);
        }
    }

    /// Blocks while a worker is hung, so that peers see the whole process as paused. They must not
    /// rely on a node that leaves their messages unread or its clients unanswered
    /// (docs/design/replication.md, section 6.5).
    fn await_workers(&mut self) {
        while !self.shards.is_alone() && !self.is_ended.load(Ordering::Acquire) {
            let now = self.clock.now().instant;
            let Some(worker) = self.shared.pulses.hung(now) else { return };
            self.shared.board.note(now, Notice::WorkerHangs { worker });
            std::thread::park_timeout(TICK);
        }
    }

    /// Returns the transfer pace, which depends on whether the node has client load.
    fn pace(&mut self, now: Instant) -> Pace {
        let is_asked = self.shared.node.stats.commands_per_second() >= CLIENTS_RATE_MIN;
        if !is_asked && now >= self.forwarded_until {
            return Pace::Pressing;
        }
        let map = self.participant.core().map();
        if self.pace.0 != map.idx {
            self.pace = (map.idx, Pace::beside_clients(map));
        }
        self.pace.1
    }

    /// Sends the next chunk of data to syncing replicas, if the throttle allows it.
    fn transfer(&mut self, now: Now) {
        self.next_transfer = Instant(u64::MAX);
        if !self.participant.is_transferring() {
            return;
        }
        self.allowance.grow(now.instant, self.participant.core().map().settings.transfer_rate);
        if self.connections.unsent_len() > BACKLOG_MAX {
            // The poll wakes this thread when the sockets become writable again.
            return;
        }
        if let Some(len) = self.allowance.take() {
            self.step(now, Input::Transfer { len });
            self.allowance.owe(self.participant.overdrawn());
        }
        self.next_transfer = now.instant.after(self.allowance.wait());
    }

    fn note_violation(&self, now: Instant, from: Sender) {
        let mut nodes = self.participant.core().map().nodes();
        let culprit = nodes.find(|(node, record)| match from {
            Sender::Member(member) => member.node == *node,
            Sender::Voter(id) => id.0 == record.announced.raft_id,
            // An unregistered process may simply not know yet that this node is a member.
            Sender::Stranger(_) => false,
        });
        if let Some((_, record)) = culprit {
            self.shared.board.note_violation(now, record.name.to_string());
        }
    }

    fn note_unreached(&self, now: Instant) {
        let core = self.participant.core();
        let record = core.me().and_then(|me| core.map().node(me.node));
        if let Some(peer) = record.and_then(|record| record.announced.peer.0.first()) {
            self.shared.board.note(now, Notice::Unreached { peer: peer.to_string() });
        }
    }

    /// Performs the outputs of the workers and the machine. Messages that shards produce in the
    /// meantime wait for the next iteration, so that busy workers cannot starve the sockets.
    fn carry_out(&mut self, now: Now) -> Result<(), MembershipEnd> {
        self.take_post(now);
        loop {
            for output in std::mem::take(&mut self.wanted) {
                self.carry_out_one(now, output)?;
            }
            self.connections.flush();
            self.tell_changes(now);
            if self.wanted.is_empty() {
                break;
            }
        }
        for (to, lane, connection) in self.opened.drain(..) {
            if let Some(outlet) = self.connections.outlet(connection) {
                self.shared.shards.post.open_channel((to, lane), outlet);
            }
        }
        for (connection, from) in self.requests_opened.drain(..) {
            let bell = Arc::clone(&self.bell);
            if let Some(inlet) = self.connections.lend_requests(connection, from, bell) {
                self.shared.shards.post.lend(from.node.0 as usize, Mail::RequestInlet(inlet));
            }
        }
        Ok(())
    }

    /// Collects the outgoing messages and commands from the shards and workers.
    fn take_post(&mut self, now: Now) {
        if self.connections.were_closed() {
            self.shared.shards.post.forget_closed();
        }
        let outgoing = self.shared.shards.post.take();
        if !outgoing.messages.is_empty() {
            self.step(now, Input::Messages { messages: outgoing.messages });
        }
        for (to, frame) in outgoing.requests {
            self.step(now, Input::Request { to, frame });
        }
        if outgoing.takes_over {
            self.step(now, Input::TakeOver);
        }
        for command in outgoing.commands {
            self.step(now, Input::Operate { command });
        }
        for (slot, check) in outgoing.voided {
            self.shared.board.note_voided(now.instant, slot, check);
        }
    }

    fn carry_out_one(&mut self, now: Now, output: Output) -> Result<(), MembershipEnd> {
        let post = &self.shared.shards.post;
        let hand_on = |from, frame: &[u8]| post.request_came(from, frame.to_vec());
        match output {
            Output::Connect { connection, address } => match address.parse() {
                Ok(address) => self.dial(now, connection, Some(address)),
                Err(_) if self.names.ask(connection, &address) => {}
                Err(_) => self.connections.fail(connection),
            },
            Output::Send { connection, frame } => {
                if let Err(frame) = self.connections.send(connection, frame) {
                    self.step(now, Input::NotTaken { connection, frame });
                }
            }
            Output::ChannelOpen { to, lane, connection } => {
                self.opened.push((to, lane, connection));
            }
            Output::SlotsOpen { connection, from } => self.lend(connection, from),
            Output::RequestsOpen { connection, from } => {
                self.requests_opened.push((connection, from));
            }
            Output::Close { connection } => {
                self.connections.read_rest_and_close(connection, hand_on);
            }
            Output::Write { write } => match &self.writer {
                Some(writer) => writer.write(write),
                None => self.step(now, Input::Persisted),
            },
            Output::Request { from, frame } => {
                self.forwarded_until = now.instant.after(FORWARDED_LASTS);
                post.request_came(from, frame);
            }
            Output::Unsent { frames, .. } => post.requests_unsent(&frames),
            Output::Lost { to } => {
                // Deliver the replies that have already arrived, so that a slow worker does not put
                // them in doubt.
                self.connections.read_rest(to, hand_on);
                post.requests_lost(to);
            }
            Output::Called { connection, call } if self.may_follow => {
                let peers = call.peers.iter().map(ToString::to_string).collect();
                if self.shards.forsake() {
                    // If this reply is lost, the cluster still sees the process join.
                    drop(self.connections.send(connection, FOLLOWS.to_vec()));
                    self.connections.flush();
                    return Err(MembershipEnd::CalledBack { peers });
                }
                self.shared.board.note(now.instant, Notice::CalledInVain { peers });
            }
            Output::Misbehaved { from } => self.note_violation(now.instant, from),
            Output::OtherVersion { connection, version } => {
                if let Some(address) = self.connections.address_of(connection) {
                    let versions = OtherVersion { theirs: version };
                    self.shared.board.note(now.instant, Notice::OtherVersion { address, versions });
                }
            }
            Output::Called { .. } => {}
            Output::NameTaken => {
                let name = self.shared.node.name.clone();
                return Err(MembershipEnd::NameTaken { name });
            }
            Output::Superseded => {
                let core = self.participant.core();
                let record = core.me().and_then(|me| core.map().node(me.node));
                let gives_up = record.is_some_and(|it| it.state.gives_up());
                return Err(match gives_up {
                    true => MembershipEnd::Removed,
                    false => MembershipEnd::Superseded,
                });
            }
        }
        Ok(())
    }

    /// Hands the replication connection from `from` to a worker, unless the workers are shutting
    /// down.
    fn lend(&mut self, connection: u64, from: Member) {
        let is_ending = self.shared.node.process.is_draining.load(Ordering::Relaxed);
        let me = self.participant.core().me().filter(|_| !is_ending);
        if let Some(inlet) = me.and_then(|me| self.connections.lend(connection, (from, me))) {
            self.shared.shards.post.lend(self.lends, Mail::Inlet(Box::new(inlet)));
            self.lends += 1;
        }
    }

    fn dial(&mut self, now: Now, connection: u64, address: Option<SocketAddr>) {
        match address {
            Some(address) => self.connections.dial(now.instant, connection, address),
            None => self.connections.fail(connection),
        }
    }
}

/// Returns whether the condition `is_so` has held continuously for [`TROUBLE_MAX`]. `since` tracks
/// when it started.
fn has_lasted(since: &mut Option<Instant>, now: Instant, is_so: bool) -> bool {
    *since = is_so.then(|| since.unwrap_or(now));
    since.is_some_and(|since| now.since(since) >= TROUBLE_MAX)
}
