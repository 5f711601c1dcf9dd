//! The state machine of a cluster member, combining its [`Controller`], its connections ([`Peers`])
//! and its shards.
//!
//! [`MemberMachine`] takes the current time and one input, and returns the connections to open, the
//! frames to send and the data to write. The caller owns the shards ([`MemberShards`]) because
//! other threads use them too. Their outgoing messages come back as [`Input::Messages`].
//!
//! This crate knows no client command. It has no sockets, files or timers, so the server and the
//! simulator run the same code.
#![forbid(unsafe_code)]

pub mod controller;
pub mod discovery;
mod entry;
pub mod fuzzing;
pub mod handshake;
pub mod leave;
pub mod peers;
mod proposal_pace;
mod recovery;
mod shards;
pub mod survey;

use std::collections::VecDeque;
use std::sync::Arc;

pub use entry::{Rejoin, Seeds};
use ringhold_cluster::balancer::report::LoadReport;
use ringhold_cluster::clock::ClockSync;
use ringhold_cluster::failover::busy::Activity;
use ringhold_cluster::failover::monitoring::Reason;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::NodeName;
use ringhold_cluster::map::{BootstrapParams, ClusterId, Map};
use ringhold_cluster::meta::check::Violation;
use ringhold_cluster::meta::disk::{self, Header, Recovered};
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::meta::output::Persist;
use ringhold_cluster::replication::Proposals;
use ringhold_cluster::transfer_queues::SendQueue;
use ringhold_shard::member::MemberShards;
use ringhold_shard::write_log::LogState;
use ringhold_types::clock::NodeClock;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::{Duration, Now};
use shards::{Orders, Postponed};

use crate::controller::{
    Controller, Destination, Identity, Input as CoreInput, Output as CoreOutput, Sender,
};
use crate::peers::{Frames, Lane, PeerOutput, Peers, RECALL_ACCEPTED, Recall};
use crate::proposal_pace::ProposalPace;
use crate::survey::{Finding, Survey};

/// Maximum capacity of an output list that is kept for reuse. A map change can produce messages for
/// thousands of slots.
const SPARE_MAX: usize = 64;

/// How a process enters its cluster.
#[derive(Debug)]
pub enum Origin<'a> {
    /// Bootstraps a new single-node cluster.
    Bootstrap(BootstrapParams),
    /// Restarts from its persisted metadata log, without its cached data.
    Recover(&'a Recovered),
    /// Joins an existing cluster through its seeds.
    Join,
    /// Joins the cluster whose map discovery has fetched.
    JoinWith(Arc<Map>),
}

/// An input to a [`MemberMachine`].
#[derive(Debug)]
pub enum Input<'a> {
    /// Starts the machine. Must be the first input.
    Start,
    /// A timer tick: every 10 ms, or less often while the node is standalone.
    Tick,
    /// The state of this node's workers. Report it before each tick.
    Activity { activity: Activity },
    /// A client of this node wants to stop the long scripts of the other members.
    KillScripts,
    /// Allows sending more data to syncing replicas. See [`MemberMachine::is_transferring`].
    Transfer {
        /// Byte budget. It can be exceeded because entries are never split.
        len: usize,
    },
    /// The send queues of all [`MemberMachine::transfer_connections`]. Report them before each tick
    /// and each [`Input::Transfer`].
    TransferQueues { queues: &'a [(Member, SendQueue)] },
    /// An outbound connection was established.
    Opened { connection: u64 },
    /// An outbound connection was refused, by the host or by a firewall.
    Refused { connection: u64 },
    /// An inbound connection was accepted.
    Accepted {
        /// Id assigned to the connection by the caller.
        connection: u64,
    },
    /// A connection was closed, or the attempt to connect timed out.
    Closed { connection: u64 },
    /// The peer has ended a connection in order, without a reset. [`Input::Closed`] follows.
    HungUp { connection: u64 },
    /// A frame was received.
    Received { connection: u64, frame: &'a [u8] },
    /// A frame from [`Output::Send`] was rejected because the connection's send queue is full.
    SendQueueFull { connection: u64, frame: Vec<u8> },
    /// The host's clocks have diverged since the last input.
    ClockJumped,
    /// A member sent replication messages on a connection read elsewhere
    /// ([`Output::ReplicationOpen`]). Report this once with the next tick, regardless of the number
    /// of messages.
    Heard { from: Member },
    /// A member sent frames on an [`Output::RequestsOpen`] connection. This shows that the link is
    /// up but, unlike replication messages, does not clear a suspicion.
    HeardRequests { from: Member },
    /// The last [`Output::Write`] is durable.
    Persisted,
    /// The last [`Output::Write`] has failed. The machine will repeat it.
    WriteFailed,
    /// Outgoing replication messages from the shards.
    Messages { messages: Frames },
    /// An operator command for the metadata leader. It may be lost, so the caller must check the
    /// map and retry.
    Operate { command: Command },
    /// An operator declares the quorum permanently lost and makes this node the only voter.
    TakeOver,
    /// The survey from [`Output::Survey`] has ended.
    Findings { findings: Vec<Finding> },
    /// The load of this node's slots, to be reported every
    /// [`ringhold_cluster::balancer::REPORT_INTERVAL`].
    Load {
        /// The load on this member's slots.
        report: Box<LoadReport>,
    },
    /// Sends a [`ringhold_request::forward_frame`] frame to a member.
    Request { to: Member, frame: Vec<u8> },
}

/// An action requested by a [`MemberMachine`]. Outputs must be performed in order.
#[derive(Debug)]
pub enum Output {
    /// Open a connection, then report [`Input::Opened`], [`Input::Refused`] or [`Input::Closed`].
    Connect {
        /// Id of the new connection.
        connection: u64,
        address: Arc<str>,
    },
    /// Send a frame on a connection.
    Send { connection: u64, frame: Vec<u8> },
    /// An outbound connection to a member is open. Once all earlier outputs are performed, the
    /// caller may write to it directly instead of using [`Input::Messages`] or [`Input::Request`].
    ChannelOpen { to: Member, lane: Lane, connection: u64 },
    /// From now on, this inbound connection carries only replication messages.
    ///
    /// The owner of the shards may read it directly ([`crate::peers::messages_in`],
    /// [`ringhold_shard::member::receive`]) and report [`Input::Heard`] instead of
    /// [`Input::Received`]. The end of the connection must still be reported.
    ReplicationOpen { connection: u64, from: Member },
    /// From now on, this inbound connection carries only [`ringhold_request::forward_frame`]
    /// frames.
    ///
    /// Once all earlier outputs are performed, any thread may read it directly and report
    /// [`Input::HeardRequests`], bypassing [`Input::Received`] and [`Output::Request`]. The end of
    /// the connection must still be reported.
    RequestsOpen { connection: u64, from: Member },
    /// Close a connection after flushing the frames already sent on it.
    Close { connection: u64 },
    /// Write and sync the metadata log, then report [`Input::Persisted`].
    Write { write: Write },
    /// Another member sent a [`ringhold_request::forward_frame`] frame.
    Request { from: Member, frame: Vec<u8> },
    /// These frames from [`Input::Request`] were not sent and never will be.
    Unsent { to: Member, frames: Vec<Vec<u8>> },
    /// All unanswered [`Input::Request`] frames sent to this member are in doubt: they may or may
    /// not have arrived.
    Lost { to: Member },
    /// Another cluster recalls this process by name, and the process may join because it is the
    /// only member of the cluster that it bootstrapped. Repeated on every tick while the recall is
    /// pending.
    Recalled {
        /// The connection on which to reply with [`crate::peers::RECALL_ACCEPTED`].
        connection: u64,
        recall: Recall,
    },
    /// The peer uses a protocol version other than [`crate::peers::PEER_VERSION`].
    VersionMismatch {
        /// The connection, which is about to be closed.
        connection: u64,
        /// The peer's version.
        version: u8,
    },
    /// Run a survey, then report [`Input::Findings`]. Only one runs at a time.
    Survey { survey: Survey },
    /// See [`Controller::other_cluster`].
    OtherCluster { address: Arc<str> },
    /// The cluster at this address misses a node with this one's name and address. This node has a
    /// cluster of its own that has been used, so it must stop serving and keep its files. The
    /// machine ignores further inputs.
    Displaced { address: Arc<str> },
    /// The quorum was permanently lost, so this node has started a new log with every slot reset.
    RestartedEmpty,
    /// The quorum is permanently lost, and only an operator may accept the consequences.
    QuorumGone,
    /// The process must drop all its data and run discovery again. The machine ignores further
    /// inputs.
    Rejoin { rejoin: Rejoin },
    /// A peer violated the protocol.
    ProtocolViolation { from: Sender },
    /// The metadata log has refused a message, which the operator should know.
    LogViolation { violation: Violation },
    /// Another live process has this node's name, so this process must exit. The machine ignores
    /// further inputs.
    NameTaken,
    /// A running member is too old for this release, so this process must exit. The machine ignores
    /// further inputs.
    Outdated { name: NodeName },
    /// Stop this node's long scripts, at the request of another member.
    KillScripts,
    /// The cluster has declared this member dead, so its data is invalid. The machine ignores
    /// further inputs.
    Superseded,
}

/// A write to the metadata log file. See [`ringhold_cluster::meta::disk`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Append these bytes.
    Append(Vec<u8>),
    /// Replace the whole file atomically, by writing a new file and renaming it.
    Replace(Vec<u8>),
}

/// The state machine of a node that is a cluster member or is joining a cluster.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub struct MemberMachine {
    controller: Controller,
    peers: Peers,
    /// Header of the log file, which identifies its owner.
    header: Header,
    is_stopped: bool,
    /// Controller outputs produced before [`Input::Start`].
    initial_outputs: Vec<CoreOutput>,
    /// The next shard to send transfer data, in round-robin order.
    transfer_shard: usize,
    is_transferring: bool,
    /// Set while the remaining transfers wait for their send queues, to save passes over them.
    is_transfer_paused: bool,
    /// Whether the memory for replicas was nearly used up when it was last checked.
    is_low_on_memory: bool,
    proposal_pace: ProposalPace,
    overshoot_len: usize,
    clock_offset: Duration,
    clock: ClockSync,
    postponed: Postponed,
    orders: Orders,
    /// The pending recall from another cluster, with the connection that it arrived on.
    pending_recall: Option<(u64, Recall)>,
    /// An empty list for the outputs of [`Peers`], kept to reuse its allocation.
    spare: Vec<PeerOutput>,
}

impl MemberMachine {
    /// Creates the machine for a process that enters its cluster as `origin` specifies, using
    /// `seeds` if needed. Outbound connections get ids from `outbound_id_first` upward, so the ids
    /// of accepted connections must be lower.
    #[must_use]
    pub fn new(
        now: Now,
        identity: Identity,
        origin: &Origin<'_>,
        seeds: Seeds,
        outbound_id_first: u64,
    ) -> Self {
        let (nonce, raft_id) = (identity.announced.nonce, RaftId(identity.announced.raft_id));
        let mut initial_outputs = Vec::new();
        let mut cluster = ClusterId(0);
        let mut controller = match origin {
            Origin::Bootstrap(bootstrap) => {
                Controller::bootstrap(now.instant, identity, *bootstrap, &mut initial_outputs)
            }
            Origin::Recover(recovered) => {
                cluster = recovered.header.cluster;
                Controller::recover(now.instant, identity, recovered, &mut initial_outputs)
            }
            Origin::Join => Controller::join(now.instant, identity),
            Origin::JoinWith(map) => {
                Controller::join_with_map(now.instant, identity, Arc::clone(map))
            }
        };
        let mut peers = Peers::new(nonce, raft_id, seeds.found.clone(), outbound_id_first);
        peers.set_cluster(controller.map().cluster);
        controller.set_seeds(seeds);
        Self {
            controller,
            peers,
            header: Header { raft_id, cluster, nonce },
            is_stopped: false,
            initial_outputs,
            transfer_shard: 0,
            is_transferring: false,
            is_transfer_paused: false,
            is_low_on_memory: false,
            proposal_pace: ProposalPace::default(),
            overshoot_len: 0,
            clock_offset: Duration::ZERO,
            clock: ClockSync::default(),
            postponed: Postponed::default(),
            orders: Orders::default(),
            pending_recall: None,
            spare: Vec::new(),
        }
    }

    #[must_use]
    pub fn controller(&self) -> &Controller {
        &self.controller
    }

    /// Returns the member whose replication messages arrive on `connection`, if there is one. The
    /// caller may pass such a frame to the shards itself, in order with [`MemberShards::receive`].
    #[must_use]
    pub fn replication_sender(&self, connection: u64) -> Option<Member> {
        self.peers.replication_sender(connection)
    }

    /// Returns whether this node is syncing replicas on other nodes, that is, whether
    /// [`Input::Transfer`] has work to do.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.is_transferring
    }

    /// Returns the connection that carries the transfers to each member that has one.
    pub fn transfer_connections(&self) -> impl Iterator<Item = (Member, u64)> {
        self.peers.transfer_connections()
    }

    /// Returns the number of bytes by which the last [`Input::Transfer`] exceeded its budget in
    /// order to complete an entry.
    #[must_use]
    pub fn overshoot_len(&self) -> usize {
        self.overshoot_len
    }

    /// Returns the largest amount by which the clock of a slot that this node took over was ahead
    /// of the local clock at the last tick.
    #[must_use]
    pub fn clock_offset(&self) -> Duration {
        self.clock_offset
    }

    /// Makes this machine set `clock`, which the node's other threads read. Call this before the
    /// first step.
    #[must_use]
    pub fn with_clock(self, clock: Arc<NodeClock>) -> Self {
        Self { clock: ClockSync::new(clock), ..self }
    }

    /// Makes this machine hold back the commands that must wait for `log`. Call this before the
    /// first step.
    #[must_use]
    pub fn with_write_log(mut self, log: &Arc<LogState>) -> Self {
        self.controller.set_write_log(Arc::clone(log));
        self
    }

    /// Returns the state of the clock agreement.
    #[must_use]
    pub fn clock(&self) -> &ClockSync {
        &self.clock
    }

    /// Returns whether the direct links to all heartbeat peers work in both directions.
    #[must_use]
    pub fn are_all_links_direct(&self) -> bool {
        self.peers.are_all_links_direct()
    }

    /// Returns the number of members that are reachable only through a relay.
    #[must_use]
    pub fn cut_links(&self) -> usize {
        self.peers.relayed_members().count()
    }

    /// Applies one input. `now` is a reading of the system's clocks, taken after the input was
    /// received. With an earlier one, a lease would end sooner here than for its holder.
    pub fn step(
        &mut self,
        now: Now,
        input: Input<'_>,
        shards: &mut impl MemberShards,
        out: &mut Vec<Output>,
    ) {
        if self.is_stopped {
            return;
        }
        let now = self.clock.read(now);
        self.controller.view().leases.withhold_meta(self.clock.may_have_jumped(), now.instant);
        let mut peer = std::mem::take(&mut self.spare);
        match input {
            Input::Start => {
                let initial_outputs = std::mem::take(&mut self.initial_outputs);
                self.handle_controller_outputs(now, initial_outputs, shards, out);
            }
            Input::Tick if !self.controller.is_tick_due(now.instant) => {}
            Input::Tick => self.tick(now, shards, out),
            Input::Activity { activity } => {
                if activity != Activity::Responsive {
                    self.clock.note_busy();
                }
                self.step_controller(now, CoreInput::Activity { activity }, shards, out);
            }
            Input::KillScripts => self.step_controller(now, CoreInput::KillScripts, shards, out),
            Input::ClockJumped => self.step_controller(now, CoreInput::ClockJumped, shards, out),
            Input::Transfer { .. } if self.is_transfer_paused => {}
            Input::Transfer { len } => self.transfer(now, len, shards),
            Input::TransferQueues { queues } => {
                if self.controller.view().transfer_queues().report(now.instant, queues) {
                    self.is_transfer_paused = false;
                }
            }
            Input::Opened { connection } => self.peers.opened(now.instant, connection, &mut peer),
            Input::Refused { connection } => self.peers.refused(now.instant, connection, &mut peer),
            Input::Accepted { connection } => self.peers.accepted(connection),
            Input::Closed { connection } => {
                self.pending_recall.take_if(|(on, _)| *on == connection);
                self.peers.closed(now.instant, connection, self.controller.map(), &mut peer);
            }
            Input::Received { connection, frame } => {
                self.peers.received(now.instant, connection, frame, &mut peer);
            }
            Input::SendQueueFull { connection, frame } => {
                self.peers.on_send_queue_full(connection, frame, &mut peer);
            }
            Input::Heard { from } => {
                self.peers.heard(now.instant, from);
                self.step_controller(now, CoreInput::Heard { from }, shards, out);
            }
            Input::HeardRequests { from } => self.peers.heard(now.instant, from),
            Input::Persisted => self.step_controller(now, CoreInput::Persisted, shards, out),
            Input::WriteFailed => self.step_controller(now, CoreInput::WriteFailed, shards, out),
            Input::HungUp { connection } => self.on_hang_up(now, connection, shards, out),
            Input::Operate { command } => {
                self.step_controller(now, CoreInput::Operate { command }, shards, out);
            }
            Input::TakeOver => self.step_controller(now, CoreInput::TakeOver, shards, out),
            Input::Findings { findings } => {
                self.step_controller(now, CoreInput::Findings { findings }, shards, out);
            }
            Input::Load { report } => {
                self.step_controller(now, CoreInput::Load { report }, shards, out);
            }
            Input::Messages { messages } => {
                self.peers.send_data(now.instant, messages, self.controller.map(), &mut peer);
            }
            Input::Request { to, frame } => {
                self.peers.send_request(now.instant, to, frame, self.controller.map(), &mut peer);
            }
        }
        self.handle_peer_outputs(now, peer, shards, out);
    }

    fn on_hang_up(
        &mut self,
        now: Now,
        connection: u64,
        shards: &mut impl MemberShards,
        out: &mut Vec<Output>,
    ) {
        if let Some((member, opened_at)) = self.peers.control_sender(connection) {
            self.step_controller(now, CoreInput::HungUp { member, opened_at }, shards, out);
        }
    }

    /// Steps the controller and handles all resulting outputs.
    fn step_controller(
        &mut self,
        now: Now,
        input: CoreInput,
        shards: &mut impl MemberShards,
        out: &mut Vec<Output>,
    ) {
        if let CoreInput::Received { from: Sender::Member(from), control } = &input
            && self.clock.receive(*from, control, self.controller.echo(*from))
        {
            return;
        }
        let mut outputs = Vec::new();
        self.controller.step(now.instant, input, &mut outputs);
        self.handle_controller_outputs(now, outputs, shards, out);
    }

    fn handle_controller_outputs(
        &mut self,
        now: Now,
        outputs: Vec<CoreOutput>,
        shards: &mut impl MemberShards,
        out: &mut Vec<Output>,
    ) {
        let mut queue = VecDeque::from(outputs);
        while let Some(output) = queue.pop_front() {
            let mut peer = std::mem::take(&mut self.spare);
            match output {
                CoreOutput::Send { to, control } => {
                    self.peers.send_control(
                        now.instant,
                        to,
                        &control,
                        self.controller.map(),
                        &mut peer,
                    );
                }
                CoreOutput::SendData { to, message } => {
                    let mut frames = Frames::default();
                    frames.push(to, &message);
                    self.peers.send_data(now.instant, frames, self.controller.map(), &mut peer);
                }
                CoreOutput::Publish { view } => {
                    self.peers.set_map(Some(view.me), &view.map, &mut peer);
                    let contacts = self.controller.peers();
                    self.peers.set_contacts(now.instant, &contacts, &view.map, &mut peer);
                    self.peers.send_early_replies(now.instant, &view.map, &mut peer);
                    self.clock.set_view(&view, &contacts);
                    let mut more = Vec::new();
                    let outcome = self.postponed.publish(now, view, shards);
                    self.controller.step(now.instant, outcome, &mut more);
                    queue.extend(more);
                }
                CoreOutput::Migrate { order } => self.orders.push(order),
                CoreOutput::Probe { member } => {
                    self.peers.probe(now.instant, member, self.controller.map(), &mut peer);
                }
                CoreOutput::Recall { node } => {
                    self.peers.recall(now.instant, node, self.controller.map(), &mut peer);
                }
                CoreOutput::VoterMoved { id, address } => {
                    self.peers.set_voter_address(id, address, self.controller.map());
                }
                CoreOutput::Survey { survey } => out.push(Output::Survey { survey }),
                CoreOutput::OtherCluster { address } => out.push(Output::OtherCluster { address }),
                CoreOutput::Displaced { address } => {
                    return self.end(Output::Displaced { address }, out);
                }
                CoreOutput::RestartedEmpty => out.push(Output::RestartedEmpty),
                CoreOutput::QuorumGone => out.push(Output::QuorumGone),
                CoreOutput::Rejoin { rejoin } => return self.end(Output::Rejoin { rejoin }, out),
                CoreOutput::Persist { persist } => out.push(self.write(&persist)),
                CoreOutput::Superseded => return self.end(Output::Superseded, out),
                CoreOutput::LogViolation { violation } => {
                    out.push(Output::LogViolation { violation });
                }
                CoreOutput::KillScripts => out.push(Output::KillScripts),
                CoreOutput::Outdated { name } => return self.end(Output::Outdated { name }, out),
                CoreOutput::NameTaken => return self.end(Output::NameTaken, out),
                CoreOutput::ProtocolViolation { from } => {
                    self.peers.disconnect(from, &mut peer);
                    out.push(Output::ProtocolViolation { from });
                }
            }
            self.handle_peer_outputs(now, peer, shards, out);
        }
    }

    fn end(&mut self, output: Output, out: &mut Vec<Output>) {
        self.is_stopped = true;
        out.push(output);
    }

    fn write(&mut self, persist: &Persist) -> Output {
        let map = self.controller.map();
        if map.idx > MapIdx(0) {
            self.header.cluster = map.cluster;
        }
        let write = match persist {
            Persist::Append(saved) => {
                let mut bytes = Vec::new();
                disk::append(saved, &mut bytes);
                Write::Append(bytes)
            }
            Persist::Replace(saved) => Write::Replace(disk::file(&self.header, saved)),
        };
        Output::Write { write }
    }

    fn handle_peer_outputs(
        &mut self,
        now: Now,
        mut all: Vec<PeerOutput>,
        shards: &mut impl MemberShards,
        out: &mut Vec<Output>,
    ) {
        let mut outputs = all.drain(..);
        for output in outputs.by_ref() {
            if self.is_stopped {
                return;
            }
            match output {
                PeerOutput::Connect { connection, address } => {
                    out.push(Output::Connect { connection, address });
                }
                PeerOutput::Send { connection, frame } => {
                    out.push(Output::Send { connection, frame });
                }
                PeerOutput::Close { connection } => out.push(Output::Close { connection }),
                PeerOutput::Control { from, control } => {
                    self.step_controller(now, CoreInput::Received { from, control }, shards, out);
                }
                PeerOutput::Data { from, messages } => {
                    self.step_controller(now, CoreInput::Heard { from }, shards, out);
                    self.clock.observe(from, &messages);
                    shards.receive(now, from, messages);
                }
                PeerOutput::Relay { to, frame } => {
                    let mut more = Vec::new();
                    self.peers.relay(now.instant, to, frame, self.controller.map(), &mut more);
                    self.handle_peer_outputs(now, more, shards, out);
                }
                PeerOutput::Request { from, frame } => out.push(Output::Request { from, frame }),
                PeerOutput::Unsent { to, frames } => out.push(Output::Unsent { to, frames }),
                PeerOutput::Lost { to } => self.on_requests_lost(now, to, out),
                PeerOutput::ChannelOpen { to, lane, connection } => {
                    out.push(Output::ChannelOpen { to, lane, connection });
                }
                PeerOutput::ReplicationOpen { connection, from } => {
                    out.push(Output::ReplicationOpen { connection, from });
                }
                PeerOutput::RequestsOpen { connection, from } => {
                    out.push(Output::RequestsOpen { connection, from });
                }
                PeerOutput::Refused { member } => {
                    self.step_controller(now, CoreInput::Refused { member }, shards, out);
                }
                PeerOutput::Rejected { member } => {
                    self.step_controller(now, CoreInput::Rejected { member }, shards, out);
                }
                PeerOutput::Reopened { member } => self.postponed.reconnected(now, member, shards),
                PeerOutput::VersionMismatch { connection, version } => {
                    out.push(Output::VersionMismatch { connection, version });
                }
                PeerOutput::Surveyed { connection, caller } => {
                    let frame = self.controller.answer_survey(now.instant, &caller);
                    out.push(Output::Send { connection, frame });
                }
                PeerOutput::Recalled { connection, recall } => {
                    self.on_recall(connection, recall, out);
                }
                PeerOutput::Probed { member, outcome } => {
                    self.step_controller(now, CoreInput::Probed { member, outcome }, shards, out);
                }
            }
        }
        drop(outputs);
        self.recycle(all);
    }

    fn on_requests_lost(&mut self, now: Now, to: Member, out: &mut Vec<Output>) {
        self.controller.probe_links(now.instant);
        out.push(Output::Lost { to });
    }

    /// Keeps an empty output buffer for reuse, unless it has grown too large.
    fn recycle(&mut self, buffer: Vec<PeerOutput>) {
        if buffer.capacity() <= SPARE_MAX {
            self.spare = buffer;
        }
    }

    fn on_recall(&mut self, connection: u64, recall: Recall, out: &mut Vec<Output>) {
        if self.controller.is_already_joining(&recall) {
            return out.push(Output::Send { connection, frame: RECALL_ACCEPTED.to_vec() });
        }
        if self.controller.ignores_recalls() {
            return;
        }
        self.pending_recall = Some((connection, recall));
        self.emit_pending_recall(out);
    }

    /// Emits the pending recall, if this process may accept it.
    fn emit_pending_recall(&self, out: &mut Vec<Output>) {
        if let Some((connection, recall)) = &self.pending_recall
            && self.controller.may_accept_recall(recall)
        {
            out.push(Output::Recalled { connection: *connection, recall: recall.clone() });
        }
    }

    fn tick(&mut self, now: Now, shards: &mut impl MemberShards, out: &mut Vec<Output>) {
        if let Some(outcome) = self.postponed.retry(now, shards) {
            self.step_controller(now, outcome, shards, out);
        }
        let is_low = &mut self.is_low_on_memory;
        if shards.count() > 0 {
            shards.try_step(now, 0, |shard| *is_low = shard.store().is_backup_reserve_low());
        }
        let is_low_on_memory = *is_low;
        self.step_controller(now, CoreInput::Tick { is_low_on_memory }, shards, out);
        self.emit_pending_recall(out);
        if let Some((_, recall)) = &self.pending_recall {
            self.controller.note_recall(now.instant, recall);
        }
        self.orders.deliver(now, shards);
        let as_of = self.controller.view().map.idx;
        let mut proposals = Proposals::new();
        let map = &self.controller.view().map;
        let additions =
            self.proposal_pace.is_due(now.instant, as_of).then(|| match self.is_transferring {
                true => self.proposal_pace.batch_additions(now.instant, map),
                false => self.proposal_pace.add_now(now.instant),
            });
        let by = self.controller.view().me;
        let is_unmarked = !map.has_protected_entries(by);
        let mut needs_mark = false;
        (self.is_transferring, self.clock_offset) = (false, Duration::ZERO);
        self.is_transfer_paused = false;
        let mut has_work = is_low_on_memory;
        for idx in 0..shards.count() {
            shards.try_step(now, idx, |shard| {
                let ticked = shard.tick_replication(now);
                self.clock_offset = self.clock_offset.max(ticked.clock_offset);
                has_work |= ticked.has_work;
                // A proposal from an older map could undo a change that the shard has not seen.
                if let Some(additions) = additions
                    && shard.replicas().is_some_and(|it| it.view().map.idx == as_of)
                {
                    shard.propose(now, additions, &mut proposals);
                }
                self.is_transferring |= shard.is_transferring();
                needs_mark |= is_unmarked && shard.store().has_protected_entries();
            });
        }
        if has_work || self.is_transferring {
            self.controller.note_shard_work(now.instant);
        }
        if needs_mark {
            self.controller.note_unmarked_entries();
            let command = Command::MarkProtected { by };
            self.step_controller(now, CoreInput::Operate { command }, shards, out);
        }
        if additions.is_some() {
            self.proposal_pace.note(now.instant, as_of, &proposals);
        }
        if !proposals.is_empty() {
            self.step_controller(now, CoreInput::Propose { proposals, as_of }, shards, out);
        }
        self.tick_peers(now, shards, out);
    }

    fn tick_peers(&mut self, now: Now, shards: &mut impl MemberShards, out: &mut Vec<Output>) {
        let mut peer = std::mem::take(&mut self.spare);
        if self.controller.log().is_some_and(|it| it.is_established()) {
            self.clock.lead();
        }
        for (to, control) in self.clock.tick() {
            let (to, map) = (Destination::Member(to), self.controller.map());
            self.peers.send_control(now.instant, to, &control, map, &mut peer);
        }
        let is_expected = |member| self.controller.expects_traffic_from(member);
        for member in self.peers.review_contacts(now.instant, is_expected) {
            self.controller.watch(now.instant, member, Reason::LinkInDoubt);
        }
        self.peers.tick(now.instant, self.controller.map(), &mut peer);
        self.controller.set_relayed(self.peers.relayed_members().collect());
        self.handle_peer_outputs(now, peer, shards, out);
    }

    /// Lets the shards send transfer data in round-robin order until `len` bytes are sent or no
    /// data is left.
    fn transfer(&mut self, now: Now, len: usize, shards: &mut impl MemberShards) {
        let (count, mut left) = (shards.count(), isize::try_from(len).unwrap_or(isize::MAX));
        (self.is_transferring, self.overshoot_len) = (false, 0);
        for _ in 0..count {
            let idx = self.transfer_shard & (count - 1);
            shards.try_step(now, idx, |shard| {
                if shard.is_transferring() {
                    shard.transfer(now, &mut left);
                }
                self.is_transferring |= shard.is_transferring();
            });
            self.transfer_shard = (idx + 1) & (count - 1);
            if left <= 0 {
                self.overshoot_len = left.unsigned_abs();
                // The remaining shards may also have data to send.
                self.is_transferring = true;
                return;
            }
        }
        self.is_transfer_paused =
            left.unsigned_abs() == len && self.controller.view().transfer_queues().is_any_paused();
    }
}
