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
use ringhold_cluster::failover::busy::{Activity, BUSY_AFTER};
use ringhold_cluster::map::view::View;
use ringhold_cluster::meta::check::Violation;
use ringhold_membership::controller::Sender;
use ringhold_membership::leave::is_released;
use ringhold_membership::peers::{Channel, Lane, RECALL_ACCEPTED, Recall};
use ringhold_membership::{Input, MemberMachine, Output, Rejoin};
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::{Instant, Now};

use super::applier::Task;
use super::clock_log::ClockLog;
use super::disk::DataDir;
use super::load_reporter::{LoadReporter, ReportSchedule};
use super::log_writer::Writer;
use super::shards::ShardDriver;
use super::surveyor::Surveyor;
use super::transfer_throttle::{Pace, TransferThrottle};
use crate::peer::connection::LONG_FRAME_LEN;
use crate::peer::connections::{Change, Connections, DIAL_TIMEOUT, WAKER};
use crate::peer::dns::Resolver;
use crate::peer::reader::Link;
use crate::peer::security::PeerSecurity;
use crate::process::thread_status;
use crate::shared::Shared;
use crate::status::notice::Notice;
use crate::status::{MembershipEnd, OtherVersion, VoterStatus};
use crate::watchdog::Observer;
use ringhold_host::clock::Clock;

/// A worker loses the peer connections that have moved to it, once its round has taken this long.
const RECALL_AFTER: Duration = Duration::from_millis(30);
/// Interval between timer ticks.
const TICK: Duration = Duration::from_millis(10);
/// Interval between timer ticks while the node is standalone.
const TICK_STANDALONE: Duration = Duration::from_millis(100);
/// Maximum number of events fetched from the kernel per poll.
const EVENTS_PER_POLL: usize = 1024;
/// Minimum requests per second for transfers to yield to clients. Lower rates are assumed to come
/// from operators and monitoring.
const CLIENTS_RATE_MIN: u64 = 100;
/// How long transfers yield to clients after a forwarded request or reply arrives.
const FORWARDED_LOAD_WINDOW: Duration = Duration::from_millis(100);

/// Time after which a node that can reach a peer, but has no inbound connection, is assumed to have
/// announced a wrong address.
const UNREACHABLE_WARN_AFTER: Duration = Duration::from_secs(3);

/// How long a lost quorum or a missing voter must persist before the operator is warned. A single
/// node's failure is handled in less time.
const QUORUM_WARN_AFTER: Duration = Duration::from_secs(5);
/// Minimum interval between two log lines that ask the operator for the same decision.
const ADVICE_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Slot clock offset above which the operator is warned (docs/design/replication.md, section 6.6).
const CLOCK_OFFSET_MAX: Duration = Duration::from_secs(1);

/// Whether other nodes have connected to this node's announced address.
#[derive(Clone, Copy, Debug)]
enum Reachability {
    /// No connection has been made in either direction.
    Unknown,
    /// No inbound connection yet, although an outbound one was established at this time.
    NotSince(Instant),
    /// An inbound connection has been accepted.
    Reached,
}

/// The reason why the cluster thread stops by itself.
enum Exit {
    End(MembershipEnd),
    Rejoin(Rejoin),
}

/// The state of the cluster thread.
pub(super) struct MemberLoop {
    poll: Poll,
    shared: Arc<Shared>,
    machine: MemberMachine,
    shards: ShardDriver,
    connections: Connections,
    /// `None` if the node has no data directory.
    writer: Option<Writer>,
    names: Resolver,
    surveyor: Surveyor,
    /// When the log last named another cluster.
    other_cluster_logged_at: Option<Instant>,
    quorum_gone_logged_at: Option<Instant>,
    clock: Clock,
    clock_log: ClockLog,
    observer: Observer,
    next_tick: Instant,
    reports: ReportSchedule,
    /// `None` until the node first has a cluster to report its load to.
    load_reporter: Option<LoadReporter>,
    waker: Arc<Waker>,
    throttle: TransferThrottle,
    /// The transfer pace to use under client load, and the index of the map that it was computed
    /// from.
    pace: (MapIdx, Pace),
    /// Until when forwarded traffic counts as client load on this node.
    forwarded_until: Instant,
    /// When the next transfer chunk may be sent.
    next_transfer: Instant,
    /// Machine outputs that have not been performed yet.
    outputs: Vec<Output>,
    /// Outbound connections to hand to the workers once all earlier outputs are performed.
    opened: Vec<(Member, Lane, u64)>,
    /// Inbound connections to hand to the workers at the same point.
    inbound: Vec<(u64, Member, Lane)>,
    reachability: Reachability,
    /// Since when this node has had no leader backed by a quorum.
    leaderless_since: Option<Instant>,
    /// Since when a voter has been dead.
    voters_missing_since: Option<Instant>,
    /// The metadata leader that the log last named.
    logged_leader: Option<Member>,
    is_ended: Arc<AtomicBool>,
    /// Number of replication connections handed to workers, used for round-robin assignment.
    handoff_count: usize,
}

/// The initial state of the cluster thread.
pub(super) struct MemberLoopInit {
    pub(super) shared: Arc<Shared>,
    pub(super) machine: MemberMachine,
    pub(super) shards: ShardDriver,
    pub(super) listener: Option<TcpListener>,
    pub(super) security: Arc<PeerSecurity>,
    pub(super) data: Option<DataDir>,
    /// Set this flag and wake the thread to stop it.
    pub(super) is_ended: Arc<AtomicBool>,
}

impl MemberLoop {
    /// Creates the loop and returns it with its waker.
    pub(super) fn new(init: MemberLoopInit) -> io::Result<(Self, Arc<Waker>)> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
        init.shared.shards.outbox.connect_cluster(Arc::clone(&waker));
        let writer = init.data.map(|data| Writer::start(data, Arc::clone(&waker))).transpose()?;
        let registry = poll.registry().try_clone()?;
        let member = Self {
            surveyor: Surveyor::new(Arc::clone(&init.security), Arc::clone(&waker)),
            other_cluster_logged_at: None,
            quorum_gone_logged_at: None,
            connections: Connections::new(init.listener, registry, init.security)?,
            names: Resolver::new(Arc::clone(&waker)),
            poll,
            machine: init
                .machine
                .with_clock(Arc::clone(&init.shared.node.clock))
                .with_write_log(init.shared.shards.log_state()),
            shared: init.shared,
            shards: init.shards,
            writer,
            clock: Clock::start(),
            clock_log: ClockLog::default(),
            observer: Observer::default(),
            next_tick: Instant(0),
            reports: ReportSchedule::default(),
            load_reporter: None,
            waker: Arc::clone(&waker),
            throttle: TransferThrottle::default(),
            pace: (MapIdx(0), Pace::Urgent),
            forwarded_until: Instant(0),
            next_transfer: Instant(u64::MAX),
            outputs: Vec::new(),
            opened: Vec::new(),
            inbound: Vec::new(),
            reachability: Reachability::Unknown,
            leaderless_since: None,
            voters_missing_since: None,
            logged_leader: None,
            is_ended: init.is_ended,
            handoff_count: 0,
        };
        Ok((member, waker))
    }

    /// Runs until the node shuts down or loses its membership.
    pub(super) fn run(mut self) {
        // The span has the highest level, so that it names the node whichever level is enabled.
        let _span = tracing::error_span!("node", name = %self.shared.node.name).entered();
        let mut events = Events::with_capacity(EVENTS_PER_POLL);
        let now = self.clock.now();
        self.step(Input::Start);
        let mut outcome = self.handle_outputs(now);
        while outcome.is_ok() && !self.is_ended.load(Ordering::Acquire) {
            outcome = self.run_once(&mut events);
        }
        match outcome {
            Ok(()) => self.shared.status.stop(),
            Err(Exit::End(why)) => self.shared.status.end(Arc::new(why)),
            Err(Exit::Rejoin(rejoin)) => self.shared.status.rejoin(rejoin),
        }
    }

    fn run_once(&mut self, events: &mut Events) -> Result<(), Exit> {
        let idle_until = self.machine.controller().idle_until();
        let due = self.next_tick.max(idle_until.unwrap_or_default()).min(self.next_transfer);
        let wait = match self.connections.has_more() {
            true => Duration::ZERO,
            false => due.since(self.clock.now().instant),
        };
        match self.poll.poll(events, Some(wait)) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                return Err(Exit::End(MembershipEnd::System(error)));
            }
            _ => {}
        }
        let now = self.clock.now();
        let is_time = now.instant >= self.next_tick;
        let is_tick_due = is_time && self.machine.controller().is_tick_due(now.instant);
        if is_time && !is_tick_due && idle_until.is_none() {
            self.next_tick = now.instant.after(TICK);
            if events.is_empty() && !wait.is_zero() && !self.machine.is_transferring() {
                return Ok(());
            }
        }
        if !wait.is_zero() && now.instant >= due && self.machine.is_transferring() {
            let pace = self.pace(now.instant);
            self.throttle.note_late(now.instant.since(due), pace);
        }
        events.iter().for_each(|event| self.connections.on_event(event));
        if is_tick_due || events.iter().any(|event| event.token() == WAKER) {
            self.connections.resume_released();
        }
        self.connections.accept(now.instant);
        self.report_connection_changes(now);
        #[cfg(feature = "stalls")]
        if self.connections.has_more() {
            drop(self.shared.watchdog.stall.lock());
        }
        self.read_frames();
        if let Some(outcome) = self.writer.as_ref().and_then(Writer::take_outcome) {
            self.step(outcome);
        }
        for (connection, addresses) in self.names.results(now.instant) {
            self.dial(now.instant, connection, &addresses);
        }
        if let Some(reports) = self.surveyor.take() {
            let findings = reports.into_iter().map(|(finding, _)| finding).collect();
            self.step(Input::Findings { findings });
        }
        if let Some(report) = self.load_reporter.as_ref().and_then(LoadReporter::take) {
            self.step(Input::Load { report });
        }
        // A peer's heartbeat may have brought the tick forward.
        if is_tick_due || is_time && self.machine.controller().is_tick_due(now.instant) {
            self.tick(now);
        }
        self.transfer(now);
        self.handle_outputs(now)?;
        self.shared.shards.outbox.deliver();
        self.shards.submit();
        Ok(())
    }

    fn step(&mut self, input: Input<'_>) {
        step(&mut self.machine, &mut self.clock, input, &mut self.shards, &mut self.outputs);
    }

    fn dial(&mut self, now: Instant, connection: u64, addresses: &[SocketAddr]) {
        let deadline = now.after(DIAL_TIMEOUT + self.machine.controller().dial_slack());
        self.connections.dial(deadline, connection, addresses);
    }

    fn read_frames(&mut self) {
        let (machine, shards) = (&mut self.machine, &mut self.shards);
        self.connections.read(|connection, buffer, range| {
            if range.len() >= LONG_FRAME_LEN
                && let Some(from) = machine.replication_sender(connection)
            {
                return shards.defer(Task::Frame { from, buffer: Arc::clone(buffer), range });
            }
            let input = Input::Received { connection, frame: &buffer[range] };
            step(machine, &mut self.clock, input, shards, &mut self.outputs);
        });
    }

    fn tick_shards(&mut self, now: Now) {
        for command in self.shards.tick(self.shared.node.clock.at(now.instant)) {
            self.step(Input::Operate { command });
        }
    }

    /// Reports opened, refused, accepted and closed connections to the machine.
    fn report_connection_changes(&mut self, now: Now) {
        for (connection, change) in self.connections.changes() {
            self.reachability = match (change, self.reachability) {
                (Change::Accepted, _) => Reachability::Reached,
                (Change::Opened, Reachability::Unknown) => Reachability::NotSince(now.instant),
                (_, reachability) => reachability,
            };
            self.step(match change {
                Change::Opened => Input::Opened { connection },
                Change::Refused => Input::Refused { connection },
                Change::Accepted => Input::Accepted { connection },
                Change::HungUp => Input::HungUp { connection },
                Change::Closed => Input::Closed { connection },
            });
        }
    }

    fn tick(&mut self, now: Now) {
        let is_standalone = self.shards.is_settled_alone(self.machine.controller().map())
            && self.connections.is_empty();
        self.next_tick = now.instant.after(if is_standalone { TICK_STANDALONE } else { TICK });
        self.connections.tick(now.instant);
        let activity = self.observe_activity(now.instant);
        for Link { from, lane, .. } in self.connections.heard() {
            if lane == Lane::Requests {
                self.forwarded_until = now.instant.after(FORWARDED_LOAD_WINDOW);
                self.step(Input::HeardRequests { from });
            } else {
                self.step(Input::Heard { from });
            }
        }
        if let Some(address) = self.connections.rejected_peer() {
            self.shared.status.note(now.instant, Notice::WrongSecret { address });
        }
        if let Reachability::NotSince(since) = self.reachability {
            if self.machine.controller().me().is_none() {
                // Peers do not connect to a node before it is registered.
                self.reachability = Reachability::NotSince(now.instant);
            } else if now.instant.since(since) >= UNREACHABLE_WARN_AFTER
                && let Some(notice) = self.unreached_notice()
            {
                self.shared.status.note(now.instant, notice);
            }
        }
        self.shared.shards.outbox.review_channels(
            now.instant,
            self.machine.controller().view(),
            self.shared.shards.count(),
        );
        self.report_transfer_queues(now.instant);
        self.step(Input::Activity { activity });
        for _ in 0..self.shared.node.scripts.kill_switch.take_unsent_count() {
            self.step(Input::KillScripts);
        }
        self.step(Input::Tick);
        let period_min = self.machine.controller().tick_period_min();
        self.next_tick = self.next_tick.max(now.instant.after(period_min));
        self.tick_shards(now);
        self.shards.end_tick(activity);
        self.clock_log.tick(&self.shared.node.clock, now);
        let controller = self.machine.controller();
        if !self.shards.is_standalone()
            && (self.reports.take_due(now.instant, controller.map().idx, &self.shared.node)
                || controller.is_load_requested())
        {
            match &self.load_reporter {
                Some(load_reporter) => load_reporter.begin(now),
                None => {
                    let (shared, waker) = (Arc::clone(&self.shared), Arc::clone(&self.waker));
                    // If the thread cannot be started, retry when the next report is due.
                    self.load_reporter = LoadReporter::start(shared, waker, now).ok();
                }
            }
        }
        self.publish_status(now.instant);
    }

    /// Publishes the leader and the voters in the node's status, and raises warnings for the
    /// operator.
    fn publish_status(&mut self, now: Instant) {
        let (controller, status) = (self.machine.controller(), &self.shared.status);
        let map = controller.map();
        let name = |member: &Member| Some(map.node(member.node)?.name.to_string());
        let voters =
            VoterStatus::of(controller, self.writer.as_ref().and_then(Writer::problem), now);
        if has_lasted(
            &mut self.leaderless_since,
            now,
            controller.me().is_some() && !voters.has_quorum,
        ) {
            status.note(now, Notice::QuorumLost { voters: voters.voter_names(map) });
        }
        let count = voters.missing_voters(map).filter(|_| controller.is_voter()).unwrap_or(0);
        if has_lasted(&mut self.voters_missing_since, now, count > 0) {
            status.note(now, Notice::MissingVoters { count });
        }
        if !voters.undeclared.is_empty() {
            status.note(now, Notice::UnresponsiveNodes { nodes: voters.undeclared.clone() });
        }
        if self.machine.clock_offset() > CLOCK_OFFSET_MAX {
            status.note(now, Notice::ClockBehind { by: self.machine.clock_offset() });
        }
        if let Some(leader) = voters.leader.filter(|leader| Some(*leader) != self.logged_leader) {
            // A single node elects itself at every start, which is no news.
            if let Some(name) = name(&leader).filter(|_| map.nodes().count() > 1) {
                tracing::info!(leader = %name, "node {name} is the metadata leader");
                self.logged_leader = Some(leader);
            }
        }
        for command in self.shared.node.process.unknown_commands.take_new() {
            tracing::warn!(
                "a client sent the unknown or disabled command {command}: see \
                 docs/compatibility.md and --disable-command"
            );
        }
        self.shared.node.process.set_suspects(&voters.suspects);
        status.set_voter_status(voters);
        status.set_cut_links(self.machine.cut_links());
        if status.view().is_some_and(|view| is_released(&view.map, view.me, controller.is_voter()))
        {
            status.note(now, Notice::Removed);
        }
    }

    /// Returns the state of the workers (docs/design/replication.md, section 8.5).
    fn observe_activity(&mut self, now: Instant) -> Activity {
        let activity = self.observer.observe(&self.shared.watchdog, now, thread_status);
        if let Some(worker) = self.observer.stuck().filter(|_| !self.shards.is_standalone()) {
            self.shared.status.note(now, Notice::WorkerHangs { worker });
        }
        // Other primaries would wait for its acknowledgments, although another worker is free.
        let is_busy = |worker| self.shared.watchdog.round_time(worker, now) >= RECALL_AFTER;
        for reader in self.connections.recall_readers(is_busy) {
            self.shared.shards.outbox.post_reader(reader.first_worker(), reader);
        }
        // All messages of a connection wait behind a frame that takes long to arrive.
        match (activity, self.connections.receiving_since(now)) {
            (Activity::Responsive, Some(since)) if now.since(since) >= BUSY_AFTER => {
                Activity::Busy { since }
            }
            _ => activity,
        }
    }

    /// Returns the transfer pace, which depends on whether the node has client load.
    fn pace(&mut self, now: Instant) -> Pace {
        let has_client_load = self.shared.node.stats.commands_per_second() >= CLIENTS_RATE_MIN;
        if !has_client_load && now >= self.forwarded_until {
            return Pace::Urgent;
        }
        let map = self.machine.controller().map();
        if self.pace.0 != map.idx {
            self.pace = (map.idx, Pace::with_clients(map));
        }
        self.pace.1
    }

    /// Sends the next chunk of data to syncing replicas, if the throttle allows it.
    fn transfer(&mut self, now: Now) {
        self.next_transfer = Instant(u64::MAX);
        if !self.machine.is_transferring() {
            return;
        }
        self.throttle.refill(now.instant, self.machine.controller().map().settings.transfer_rate);
        if let Some(len) = self.throttle.take() {
            self.report_transfer_queues(now.instant);
            self.step(Input::Transfer { len });
            self.throttle.owe(self.machine.overshoot_len());
        }
        self.next_transfer = now.instant.after(self.throttle.wait());
    }

    fn report_transfer_queues(&mut self, now: Instant) {
        let connections = self.machine.transfer_connections();
        let queues: Vec<_> = connections
            .filter_map(|(to, connection)| Some((to, self.connections.send_queue(connection)?)))
            .collect();
        let view = Arc::clone(self.machine.controller().view());
        let backlog_count = view.transfer_queues().backlog_count(now);
        self.step(Input::TransferQueues { queues: &queues });
        if view.transfer_queues().backlog_count(now) < backlog_count {
            // This retries the longest waiting write first. Their timers would favor the same few.
            self.shared.shards.outbox.retry_held();
        }
    }

    fn note_violation(&self, now: Instant, from: Sender) {
        let mut nodes = self.machine.controller().map().nodes();
        let culprit = nodes.find(|(node, record)| match from {
            Sender::Member(member) => member.node == *node,
            Sender::Voter(id) => id.0 == record.announced.raft_id,
            // An unregistered process may simply not know yet that this node is a member.
            Sender::Unregistered(_) => false,
        });
        if let Some((_, record)) = culprit {
            self.shared.status.note_violation(now, record.name.to_string());
        }
    }

    /// Returns the notice that no peer has connected to this node, if that is so.
    fn unreached_notice(&self) -> Option<Notice> {
        let controller = self.machine.controller();
        let peer = controller.map().node(controller.me()?.node)?.announced.peer.0.first()?;
        matches!(self.reachability, Reachability::NotSince(_))
            .then(|| Notice::NoInboundConnection { peer: peer.to_string() })
    }

    /// Performs the outputs of the workers and the machine. Messages that shards produce in the
    /// meantime wait for the next iteration, so that busy workers cannot starve the sockets.
    fn handle_outputs(&mut self, now: Now) -> Result<(), Exit> {
        self.drain_outbox(now);
        loop {
            for output in std::mem::take(&mut self.outputs) {
                self.handle_output(now, output)?;
            }
            self.connections.flush();
            self.report_connection_changes(now);
            if self.outputs.is_empty() {
                break;
            }
        }
        for (to, lane, connection) in self.opened.drain(..) {
            if let Some(writer) = self.connections.writer(connection) {
                self.shared.shards.outbox.open_channel(Channel { to, lane }, writer);
            }
        }
        for (connection, from, lane) in std::mem::take(&mut self.inbound) {
            self.hand_to_worker(
                connection,
                Link { from, to: self.machine.controller().me(), lane },
            );
        }
        Ok(())
    }

    /// Collects the outgoing messages and commands from the shards and workers.
    fn drain_outbox(&mut self, now: Now) {
        if self.connections.were_closed() {
            self.shared.shards.outbox.forget_closed();
        }
        let outgoing = self.shared.shards.outbox.take();
        if !outgoing.messages.is_empty() {
            self.step(Input::Messages { messages: outgoing.messages });
        }
        for (to, packet) in outgoing.requests {
            for frame in packet.into_frames() {
                self.step(Input::Request { to, frame });
            }
        }
        if outgoing.is_flush_due {
            self.connections.continue_flushes();
        }
        if outgoing.is_takeover_requested {
            self.step(Input::TakeOver);
        }
        for command in outgoing.commands {
            self.step(Input::Operate { command });
        }
        for (slot, check) in outgoing.invalidated {
            self.shared.status.note_invalidated(now.instant, slot, check);
        }
    }

    fn note_other_version(&self, now: Instant, connection: u64, theirs: u8) {
        if let Some(address) = self.connections.address_of(connection) {
            let versions = OtherVersion { theirs };
            self.shared.status.note(now, Notice::OtherVersion { address, versions });
        }
    }

    fn handle_output(&mut self, now: Now, output: Output) -> Result<(), Exit> {
        let outbox = &self.shared.shards.outbox;
        let deliver = |from, frame: &[u8]| outbox.route_received(from, frame.to_vec());
        match output {
            Output::Connect { connection, address } => match address.parse() {
                Ok(address) => self.dial(now.instant, connection, &[address]),
                Err(_) => self.names.resolve(now.instant, connection, address),
            },
            Output::Send { connection, frame } => {
                if let Err(frame) = self.connections.send(connection, frame) {
                    self.step(Input::SendQueueFull { connection, frame });
                }
            }
            Output::ChannelOpen { to, lane, connection } => {
                self.opened.push((to, lane, connection));
            }
            Output::ReplicationOpen { connection, from } => {
                self.inbound.push((connection, from, Lane::Data));
            }
            Output::RequestsOpen { connection, from } => {
                self.inbound.push((connection, from, Lane::Requests));
            }
            Output::Close { connection } => {
                self.connections.read_remaining_and_close(connection, deliver);
            }
            Output::Write { write } => match &self.writer {
                Some(writer) => writer.write(write),
                None => self.step(Input::Persisted),
            },
            Output::Request { from, frame } => {
                self.forwarded_until = now.instant.after(FORWARDED_LOAD_WINDOW);
                outbox.route_received(from, frame);
            }
            Output::Unsent { frames, .. } => outbox.requests_unsent(&frames),
            Output::Lost { to } => {
                // Deliver the replies that have already arrived, so that a slow worker does not put
                // them in doubt.
                self.connections.read_remaining(to, deliver);
                outbox.requests_lost(to);
            }
            Output::Recalled { connection, recall } => {
                self.on_recall(now.instant, connection, recall)?;
            }
            Output::ProtocolViolation { from } => self.note_violation(now.instant, from),
            Output::LogViolation { violation } => log_violation(violation),
            Output::VersionMismatch { connection, version } => {
                self.note_other_version(now.instant, connection, version);
            }
            Output::Displaced { address } => {
                self.shared.shards.pause().route_by(View::of_non_member());
                let peers = vec![address.to_string()];
                return Err(Exit::End(MembershipEnd::CalledBack { peers }));
            }
            Output::Survey { survey } => self.surveyor.start(survey),
            Output::OtherCluster { address } => self.log_other_cluster(now.instant, &address),
            Output::RestartedEmpty => tracing::error!(
                "most voters have restarted without their logs, so the cluster restarts empty, \
                 with the namespaces, users and settings that this node knows"
            ),
            Output::QuorumGone => self.log_quorum_gone(now.instant),
            Output::Rejoin { rejoin } => return Err(Exit::Rejoin(rejoin)),
            Output::KillScripts => self.shared.node.scripts.kill_switch.on_notice(now.instant),
            Output::NameTaken => {
                let name = self.shared.node.name.clone();
                return Err(Exit::End(MembershipEnd::NameTaken { name }));
            }
            Output::Outdated { name } => {
                return Err(Exit::End(MembershipEnd::outdated(name.as_str())));
            }
            Output::Superseded => return Err(self.superseded()),
        }
        Ok(())
    }

    /// Returns how the thread ends once the map shows this member as dead.
    fn superseded(&self) -> Exit {
        let controller = self.machine.controller();
        let record = controller.me().and_then(|me| controller.map().node(me.node));
        if record.is_some_and(|it| it.state.is_draining()) {
            return Exit::End(MembershipEnd::Removed);
        }
        // A node that nobody can reach may be declared dead before the notice is due.
        self.unreached_notice().inspect(|notice| tracing::warn!("{notice}"));
        Exit::Rejoin(Rejoin::declared_dead(controller.map()))
    }

    /// Accepts a recall if this node is unused. Otherwise a survey decides whether it must stop.
    fn on_recall(&mut self, now: Instant, connection: u64, recall: Recall) -> Result<(), Exit> {
        if self.shards.stop_serving_if_unused(self.shared.node.clock.at(now)) != Some(true) {
            return Ok(());
        }
        // If this reply is lost, the cluster still sees the process join.
        drop(self.connections.send(connection, RECALL_ACCEPTED.to_vec()));
        self.connections.flush();
        let abandoned = self.machine.controller().map().cluster;
        Err(Exit::Rejoin(Rejoin::Recalled { peers: recall.peers, abandoned }))
    }

    fn log_other_cluster(&mut self, now: Instant, address: &str) {
        if is_log_due(&mut self.other_cluster_logged_at, now) {
            tracing::error!(
                "another cluster runs at {address}, and either --join leads to it or it misses \
                 this node: restart the nodes of the unwanted cluster with --fresh and --join or, \
                 if both are wanted, correct --join and remove this node from the other"
            );
        }
    }

    fn log_quorum_gone(&mut self, now: Instant) {
        if is_log_due(&mut self.quorum_gone_logged_at, now) {
            tracing::error!(
                "most voters have restarted without their logs, so the cluster waits: bring their \
                 data directories back, or accept the loss of the writes that only they had with \
                 `ringhold cluster force-takeover` on a node that has kept running. If none has, \
                 start a node that has its log once with --force-alone"
            );
        }
    }

    /// Makes a worker read an inbound connection.
    fn hand_to_worker(&mut self, connection: u64, link: Link) {
        let number = if link.lane == Lane::Requests {
            // From the last worker down, to keep these apart from the others.
            self.shared.workers - 1 - link.from.node.0 as usize % self.shared.workers
        } else if link.to.is_some() {
            self.handoff_count += 1;
            self.handoff_count - 1
        } else {
            return;
        };
        let (worker, waker) = (number % self.shared.workers, Arc::clone(&self.waker));
        if let Some(reader) = self.connections.detach(connection, link, worker, waker) {
            self.shared.shards.outbox.post_reader(reader.first_worker(), reader);
        }
    }
}

/// Applies one input at a time that is read after the input arrived. The process may have stalled
/// since the start of the iteration.
fn step(
    machine: &mut MemberMachine,
    clock: &mut Clock,
    input: Input<'_>,
    shards: &mut ShardDriver,
    outputs: &mut Vec<Output>,
) {
    let now = clock.now();
    if clock.has_jumped() {
        machine.step(now, Input::ClockJumped, shards, outputs);
    }
    machine.step(now, input, shards, outputs);
}

fn log_violation(violation: Violation) {
    if matches!(violation, Violation::CommitBeyondLog { .. }) {
        tracing::warn!(
            "the log in --data-dir has lost entries, so this node fetches them again: if this \
             message repeats, stop the node, delete the file `meta` there, and start it"
        );
    } else {
        tracing::warn!("the metadata log refused a message: {violation}");
    }
}

/// Returns whether a line that was last logged at `logged_at` is due again, and records that.
fn is_log_due(logged_at: &mut Option<Instant>, now: Instant) -> bool {
    let is_due = logged_at.is_none_or(|at| now.since(at) >= ADVICE_LOG_INTERVAL);
    if is_due {
        *logged_at = Some(now);
    }
    is_due
}

/// Returns whether the condition `condition` has held continuously for [`QUORUM_WARN_AFTER`].
/// `since` tracks when it started.
fn has_lasted(since: &mut Option<Instant>, now: Instant, condition: bool) -> bool {
    *since = condition.then(|| since.unwrap_or(now));
    since.is_some_and(|since| now.since(since) >= QUORUM_WARN_AFTER)
}
