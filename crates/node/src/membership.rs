//! The state machine of a cluster member, combining its [`Controller`], its connections ([`Peers`])
//! and its shards.
//!
//! [`MemberMachine`] takes the current time and one input, and returns the connections to open, the
//! frames to send and the data to write. The caller owns the shards ([`Shards`]) because other
//! threads use them too. Their outgoing messages come back as [`Input::Messages`].
//!
//! This module has no sockets, files or timers, so the server and the simulator run the same code.

pub mod controller;
pub mod handshake;
pub mod leave;
pub mod peers;

use std::collections::VecDeque;
use std::sync::Arc;

use ringhold_cluster::balancer::report::LoadReport;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::health::SlotCounts;
use ringhold_cluster::map::view::View;
use ringhold_cluster::map::{ClusterId, Founding};
use ringhold_cluster::meta::disk::{self, Header, Recovered};
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::meta::output::Persist;
use ringhold_cluster::replication::message::Message;
use ringhold_cluster::replication::{Additions, Proposals};
use ringhold_store::shard::Probe;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now};

use crate::membership::controller::{
    Controller, Identity, Input as CoreInput, Output as CoreOutput, Sender,
};
use crate::membership::peers::{Call, FOLLOWS, Frames, Lane, PeerOut, Peers};
use crate::shard::ShardState;

/// Maximum capacity of an output list that is kept for reuse. A map change can produce messages for
/// thousands of slots.
const SPARE_MAX: usize = 64;
/// Interval at which synced replicas are added to their slots while any slot is under-replicated.
const ADD_EVERY_DEGRADED: Duration = Duration::from_millis(100);
/// Interval at which synced replicas are added while slots are only migrating. It is longer because
/// all nodes process a new map at once, which clients notice.
const ADD_EVERY: Duration = Duration::from_secs(1);

/// Access to a node's shards, one at a time.
pub trait Steps {
    /// Returns the number of replicated shards: a power of two, or 0 while the node is standalone.
    fn count(&self) -> usize;

    /// Calls `step` on shard `idx` under its lock, then collects the shard's outputs.
    fn step(&mut self, now: Now, idx: usize, step: impl FnOnce(&mut ShardState));

    /// Looks up the entries for `messages` in bulk, so that they are in the CPU cache when each
    /// message is applied.
    fn search(&self, messages: &[Message]) -> Vec<Probe>;
}

/// Extends [`Steps`] with the operations that membership needs.
pub trait Shards: Steps {
    /// Applies `view` to every shard. When this returns, no shard uses an older view.
    fn publish(&mut self, now: Now, view: &Arc<View>);
}

/// How a process enters its cluster.
#[derive(Debug)]
pub enum Origin<'a> {
    /// Bootstraps a new single-node cluster.
    Found(Founding),
    /// Restarts from its persisted metadata log, without its cached data.
    Recover(&'a Recovered),
    /// Joins an existing cluster through its seeds.
    Join,
}

/// An input to a [`MemberMachine`].
#[derive(Debug)]
pub enum Input<'a> {
    /// Starts the machine. Must be the first input.
    Start,
    /// A timer tick: every 10 ms, or less often while the node is standalone.
    Tick,
    /// Allows sending more data to syncing replicas. See [`MemberMachine::is_transferring`].
    Transfer {
        /// Byte budget. It can be exceeded because entries are never split.
        len: usize,
    },
    /// An outbound connection was established.
    Opened { connection: u64 },
    /// An outbound connection was refused: nothing listens at the address.
    Refused { connection: u64 },
    /// An inbound connection was accepted.
    Accepted {
        /// Id assigned to the connection by the caller.
        connection: u64,
    },
    /// A connection was closed, or the attempt to connect timed out.
    Closed { connection: u64 },
    /// A frame was received.
    Received { connection: u64, frame: &'a [u8] },
    /// A frame from [`Output::Send`] was rejected because the connection's send queue is full.
    NotTaken { connection: u64, frame: Vec<u8> },
    /// The host's clocks have diverged since the last input.
    ClockJumped,
    /// A member sent replication messages on a connection read elsewhere ([`Output::SlotsOpen`]).
    /// Report this once with the next tick, regardless of the number of messages.
    Heard { from: Member },
    /// A member sent frames on an [`Output::RequestsOpen`] connection. This shows that the link is
    /// up but, unlike replication messages, does not clear a suspicion.
    HeardRequests { from: Member },
    /// The last [`Output::Write`] is durable.
    Persisted,
    /// Outgoing replication messages from the shards.
    Messages { messages: Frames },
    /// An operator command for the metadata leader. It may be lost, so the caller must check the
    /// map and retry.
    Operate { command: Command },
    /// An operator declares the quorum permanently lost and makes this node the only voter.
    TakeOver,
    /// The load of this node's slots, to be reported every
    /// [`ringhold_cluster::balancer::REPORT_EVERY`].
    Load {
        /// See [`crate::commands::load_report`].
        report: Box<LoadReport>,
    },
    /// Sends a [`crate::forward_frame`] frame to a member.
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
    /// The owner of the shards may read it directly ([`crate::membership::peers::messages_in`],
    /// [`receive`]) and report [`Input::Heard`] instead of [`Input::Received`]. The end of the
    /// connection must still be reported.
    SlotsOpen { connection: u64, from: Member },
    /// From now on, this inbound connection carries only [`crate::forward_frame`] frames.
    ///
    /// Once all earlier outputs are performed, any thread may read it directly and report
    /// [`Input::HeardRequests`], bypassing [`Input::Received`] and [`Output::Request`]. The end of
    /// the connection must still be reported.
    RequestsOpen { connection: u64, from: Member },
    /// Close a connection after flushing the frames already sent on it.
    Close { connection: u64 },
    /// Write and sync the metadata log, then report [`Input::Persisted`].
    Write { write: Write },
    /// Another member sent a [`crate::forward_frame`] frame.
    Request { from: Member, frame: Vec<u8> },
    /// These frames from [`Input::Request`] were not sent and never will be.
    Unsent { to: Member, frames: Vec<Vec<u8>> },
    /// All unanswered [`Input::Request`] frames sent to this member are in doubt: they may or may
    /// not have arrived.
    Lost { to: Member },
    /// Another cluster recalls this process by name, and the process may join because it is the
    /// only member of the cluster that it bootstrapped. Repeated on every tick while the recall is
    /// pending.
    Called {
        /// The connection on which to reply with [`crate::membership::peers::FOLLOWS`].
        connection: u64,
        call: Call,
    },
    /// The peer uses a protocol version other than [`crate::membership::peers::PEER_VERSION`].
    OtherVersion {
        /// The connection, which is about to be closed.
        connection: u64,
        /// The peer's version.
        version: u8,
    },
    /// A peer violated the protocol.
    Misbehaved { from: Sender },
    /// Another live process has this node's name, so this process must exit. The machine ignores
    /// further inputs.
    NameTaken,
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
pub struct MemberMachine {
    core: Controller,
    peers: Peers,
    /// Header of the log file, which identifies its owner.
    header: Header,
    is_over: bool,
    /// Controller outputs produced before [`Input::Start`].
    first: Vec<CoreOutput>,
    /// The next shard to send transfer data, in round-robin order.
    transfer_shard: usize,
    is_transferring: bool,
    /// When synced replicas were last added to their slots.
    added_at: Instant,
    /// The cached interval between replica additions, and the index of the map that it was computed
    /// from.
    add_every: (MapIdx, Duration),
    overdrawn: usize,
    clock_offset: Duration,
    /// The pending recall from another cluster, with the connection that it arrived on.
    called: Option<(u64, Call)>,
    /// An empty list for the outputs of [`Peers`], kept to reuse its allocation.
    spare: Vec<PeerOut>,
}

impl MemberMachine {
    /// Creates the machine for a process that enters its cluster as `origin` specifies, using
    /// `seeds` if needed. Outbound connections get ids from `dialled_from` upward, so the ids of
    /// accepted connections must be lower.
    #[must_use]
    pub fn new(
        now: Now,
        identity: Identity,
        origin: &Origin<'_>,
        (seeds, dialled_from): (Vec<Arc<str>>, u64),
    ) -> Self {
        let (nonce, raft_id) = (identity.announced.nonce, RaftId(identity.announced.raft_id));
        let mut first = Vec::new();
        let mut cluster = ClusterId(0);
        let core = match origin {
            Origin::Found(founding) => {
                Controller::found(now.instant, identity, *founding, &mut first)
            }
            Origin::Recover(recovered) => {
                cluster = recovered.header.cluster;
                Controller::recover(now.instant, identity, recovered, &mut first)
            }
            Origin::Join => Controller::join(now.instant, identity),
        };
        Self {
            core,
            peers: Peers::new((nonce, raft_id), seeds, dialled_from),
            header: Header { raft_id, cluster, nonce },
            is_over: false,
            first,
            transfer_shard: 0,
            is_transferring: false,
            added_at: Instant(0),
            add_every: (MapIdx(0), ADD_EVERY),
            overdrawn: 0,
            clock_offset: Duration::ZERO,
            called: None,
            spare: Vec::new(),
        }
    }

    /// Returns the controller.
    #[must_use]
    pub fn core(&self) -> &Controller {
        &self.core
    }

    /// Returns whether this node is syncing replicas on other nodes, that is, whether
    /// [`Input::Transfer`] has work to do.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.is_transferring
    }

    /// Returns the number of bytes by which the last [`Input::Transfer`] exceeded its budget in
    /// order to complete an entry.
    #[must_use]
    pub fn overdrawn(&self) -> usize {
        self.overdrawn
    }

    /// Returns the largest amount by which the clock of a slot that this node took over was ahead
    /// of the local clock at the last tick.
    #[must_use]
    pub fn clock_offset(&self) -> Duration {
        self.clock_offset
    }

    /// Returns whether the direct links to all heartbeat peers work in both directions.
    #[must_use]
    pub fn hears_all(&self) -> bool {
        self.peers.are_all_heard()
    }

    /// Returns the number of members that are reachable only through a relay.
    #[must_use]
    pub fn cut_links(&self) -> usize {
        self.peers.around().count()
    }

    /// Applies one input.
    pub fn step(
        &mut self,
        now: Now,
        input: Input<'_>,
        shards: &mut impl Shards,
        out: &mut Vec<Output>,
    ) {
        if self.is_over {
            return;
        }
        let mut peer = std::mem::take(&mut self.spare);
        match input {
            Input::Start => {
                let first = std::mem::take(&mut self.first);
                self.carry_out(now, first, shards, out);
            }
            Input::Tick => self.tick(now, shards, out),
            Input::ClockJumped => self.with_core(now, CoreInput::ClockJumped, shards, out),
            Input::Transfer { len } => self.transfer(now, len, shards),
            Input::Opened { connection } => self.peers.opened(now.instant, connection, &mut peer),
            Input::Refused { connection } => self.peers.refused(now.instant, connection, &mut peer),
            Input::Accepted { connection } => self.peers.accepted(connection),
            Input::Closed { connection } => {
                self.called.take_if(|(on, _)| *on == connection);
                self.peers.closed(now.instant, connection, self.core.map(), &mut peer);
            }
            Input::Received { connection, frame } => {
                self.peers.received(now.instant, connection, frame, &mut peer);
            }
            Input::NotTaken { connection, frame } => {
                self.peers.not_taken(connection, frame, &mut peer);
            }
            Input::Heard { from } => {
                self.peers.heard(now.instant, from);
                self.with_core(now, CoreInput::Heard { from }, shards, out);
            }
            Input::HeardRequests { from } => self.peers.heard(now.instant, from),
            Input::Persisted => self.with_core(now, CoreInput::Persisted, shards, out),
            Input::Operate { command } => {
                self.with_core(now, CoreInput::Operate { command }, shards, out);
            }
            Input::TakeOver => self.with_core(now, CoreInput::TakeOver, shards, out),
            Input::Load { report } => {
                self.with_core(now, CoreInput::Load { report }, shards, out);
            }
            Input::Messages { messages } => {
                self.peers.send_data(now.instant, messages, self.core.map(), &mut peer);
            }
            Input::Request { to, frame } => {
                self.peers.send_request(now.instant, (to, frame), self.core.map(), &mut peer);
            }
        }
        self.on_peers(now, peer, shards, out);
    }

    /// Steps the controller and handles all resulting outputs.
    fn with_core(
        &mut self,
        now: Now,
        input: CoreInput,
        shards: &mut impl Shards,
        out: &mut Vec<Output>,
    ) {
        let mut wanted = Vec::new();
        self.core.step(now.instant, input, &mut wanted);
        self.carry_out(now, wanted, shards, out);
    }

    fn carry_out(
        &mut self,
        now: Now,
        wanted: Vec<CoreOutput>,
        shards: &mut impl Shards,
        out: &mut Vec<Output>,
    ) {
        let mut queue = VecDeque::from(wanted);
        while let Some(output) = queue.pop_front() {
            let mut peer = std::mem::take(&mut self.spare);
            match output {
                CoreOutput::Send { to, control } => {
                    self.peers.send_control(
                        now.instant,
                        (to, &control),
                        self.core.map(),
                        &mut peer,
                    );
                }
                CoreOutput::Publish { view } => {
                    self.peers.set_map(Some(view.me), &view.map, &mut peer);
                    let contacts = (&self.core.peers(), &*view.map);
                    self.peers.set_contacts(now.instant, contacts, &mut peer);
                    shards.publish(now, &view);
                    let mut more = Vec::new();
                    let applied = CoreInput::Applied { idx: view.map.idx };
                    self.core.step(now.instant, applied, &mut more);
                    queue.extend(more);
                }
                CoreOutput::Wish { wish } => {
                    for slot in wish.batch.slots.iter() {
                        let Some(idx) = shard_of(slot, shards.count()) else { break };
                        shards.step(now, idx, |cell| {
                            let view = cell.replicas().map(|replicas| Arc::clone(replicas.view()));
                            let ver = view.map_or(MapIdx(0), |view| view.map.slot(slot).ver);
                            if ver <= wish.batch.as_of {
                                cell.want(slot, ver, wish.want);
                            }
                        });
                    }
                }
                CoreOutput::Dial { member } => {
                    self.peers.probe(now.instant, member, self.core.map(), &mut peer);
                }
                CoreOutput::Call { node } => {
                    self.peers.call(now.instant, node, self.core.map(), &mut peer);
                }
                CoreOutput::Persist { persist } => out.push(self.write(&persist)),
                CoreOutput::Superseded => return self.end(Output::Superseded, out),
                CoreOutput::NameTaken => return self.end(Output::NameTaken, out),
                CoreOutput::Misbehaved { from } => {
                    self.peers.send_away(from, &mut peer);
                    out.push(Output::Misbehaved { from });
                }
            }
            self.on_peers(now, peer, shards, out);
        }
    }

    fn end(&mut self, output: Output, out: &mut Vec<Output>) {
        self.is_over = true;
        out.push(output);
    }

    fn write(&mut self, persist: &Persist) -> Output {
        let map = self.core.map();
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

    fn on_peers(
        &mut self,
        now: Now,
        mut all: Vec<PeerOut>,
        shards: &mut impl Shards,
        out: &mut Vec<Output>,
    ) {
        let mut wanted = all.drain(..);
        for output in wanted.by_ref() {
            if self.is_over {
                return;
            }
            match output {
                PeerOut::Connect { connection, address } => {
                    out.push(Output::Connect { connection, address });
                }
                PeerOut::Send { connection, frame } => out.push(Output::Send { connection, frame }),
                PeerOut::Close { connection } => out.push(Output::Close { connection }),
                PeerOut::Control { from, control } => {
                    self.with_core(now, CoreInput::Received { from, control }, shards, out);
                }
                PeerOut::Data { from, messages } => {
                    self.with_core(now, CoreInput::Heard { from }, shards, out);
                    receive(now, from, &messages, shards);
                }
                PeerOut::PassOn { to, frame } => {
                    let mut more = Vec::new();
                    self.peers.pass_on(now.instant, (to, frame), self.core.map(), &mut more);
                    self.on_peers(now, more, shards, out);
                }
                PeerOut::Request { from, frame } => out.push(Output::Request { from, frame }),
                PeerOut::Unsent { to, frames } => out.push(Output::Unsent { to, frames }),
                PeerOut::Lost { to } => out.push(Output::Lost { to }),
                PeerOut::ChannelOpen { to, lane, connection } => {
                    out.push(Output::ChannelOpen { to, lane, connection });
                }
                PeerOut::SlotsOpen { connection, from } => {
                    out.push(Output::SlotsOpen { connection, from });
                }
                PeerOut::RequestsOpen { connection, from } => {
                    out.push(Output::RequestsOpen { connection, from });
                }
                PeerOut::Refused { member } => {
                    self.with_core(now, CoreInput::Refused { member }, shards, out);
                }
                PeerOut::SentAway { member } => {
                    self.with_core(now, CoreInput::SentAway { member }, shards, out);
                }
                PeerOut::Reopened { member } => {
                    for idx in 0..shards.count() {
                        shards.step(now, idx, |cell| cell.reconnected(now, member));
                    }
                }
                PeerOut::OtherVersion { connection, version } => {
                    out.push(Output::OtherVersion { connection, version });
                }
                PeerOut::Followed { node } => {
                    self.with_core(now, CoreInput::Followed { node }, shards, out);
                }
                PeerOut::Called { connection, call } if self.core.is_coming(&call) => {
                    out.push(Output::Send { connection, frame: FOLLOWS.to_vec() });
                }
                PeerOut::Called { connection, call } => {
                    self.called = Some((connection, call));
                    self.repeat_call(out);
                }
                PeerOut::Dialled { member, outcome } => {
                    self.with_core(now, CoreInput::Dialled { member, outcome }, shards, out);
                }
            }
        }
        drop(wanted);
        if all.capacity() <= SPARE_MAX {
            self.spare = all;
        }
    }

    /// Emits the pending recall, if this process may accept it.
    fn repeat_call(&self, out: &mut Vec<Output>) {
        if let Some((connection, call)) = &self.called
            && self.core.may_follow(call)
        {
            out.push(Output::Called { connection: *connection, call: call.clone() });
        }
    }

    fn tick(&mut self, now: Now, shards: &mut impl Shards, out: &mut Vec<Output>) {
        let mut is_short = false;
        if shards.count() > 0 {
            shards.step(now, 0, |cell| is_short = cell.shard().is_short_for_copies());
        }
        self.with_core(now, CoreInput::Tick { is_short }, shards, out);
        self.repeat_call(out);
        let as_of = self.core.view().map.idx;
        let mut proposals = Proposals::new();
        let additions = if self.may_gather(now.instant) {
            Additions::Gathered
        } else {
            self.added_at = now.instant;
            Additions::Proposed
        };
        (self.is_transferring, self.clock_offset) = (false, Duration::ZERO);
        for idx in 0..shards.count() {
            shards.step(now, idx, |cell| {
                self.clock_offset = self.clock_offset.max(cell.tick_copies(now));
                cell.propose(now, additions, &mut proposals);
                self.is_transferring |= cell.is_transferring();
            });
        }
        if !proposals.is_empty() {
            self.with_core(now, CoreInput::Propose { proposals, as_of }, shards, out);
        }
        let mut peer = std::mem::take(&mut self.spare);
        self.peers.tick(now.instant, self.core.map(), &mut peer);
        self.core.set_around(self.peers.around().collect());
        self.on_peers(now, peer, shards, out);
    }

    /// Returns whether to delay adding synced replicas. Every addition sends a new map to all
    /// nodes, so additions are batched while more transfers are in progress.
    fn may_gather(&mut self, now: Instant) -> bool {
        if !self.is_transferring {
            return false;
        }
        let map = &self.core.view().map;
        if self.add_every.0 != map.idx {
            let is_degraded = SlotCounts::of(map).degraded > 0;
            self.add_every = (map.idx, if is_degraded { ADD_EVERY_DEGRADED } else { ADD_EVERY });
        }
        now.since(self.added_at) < self.add_every.1
    }

    /// Lets the shards send transfer data in round-robin order until `len` bytes are sent or no
    /// data is left.
    fn transfer(&mut self, now: Now, len: usize, shards: &mut impl Shards) {
        let (count, mut left) = (shards.count(), isize::try_from(len).unwrap_or(isize::MAX));
        (self.is_transferring, self.overdrawn) = (false, 0);
        for _ in 0..count {
            let idx = self.transfer_shard & (count - 1);
            shards.step(now, idx, |cell| {
                if cell.is_transferring() {
                    cell.transfer(now, &mut left);
                }
                self.is_transferring |= cell.is_transferring();
            });
            self.transfer_shard = (idx + 1) & (count - 1);
            if left <= 0 {
                self.overdrawn = left.unsigned_abs();
                // The remaining shards may also have data to send.
                self.is_transferring = true;
                return;
            }
        }
    }
}

/// Returns the index of the shard that holds `slot`, or `None` on a standalone node, which has no
/// replicated shards.
fn shard_of(slot: Slot, shards: usize) -> Option<usize> {
    shards.checked_sub(1).map(|mask| slot.index() & mask)
}

/// Delivers a member's replication messages to the shards, locking each shard once.
pub fn receive(now: Now, from: Member, messages: &[Message], shards: &mut impl Steps) {
    let count = shards.count();
    if count == 0 {
        return;
    }
    let probes = shards.search(messages);
    // Group the messages by shard, preserving their order. Counting sort is used because messages
    // outnumber shards.
    let mut ends = vec![0; count];
    let shard_of = |message: &Message| message.slot.index() & (count - 1);
    messages.iter().for_each(|message| ends[shard_of(message)] += 1);
    let mut end = 0;
    for own in &mut ends {
        end += std::mem::replace(own, end);
    }
    let mut order = vec![0; messages.len()];
    for (number, message) in messages.iter().enumerate() {
        let at = &mut ends[shard_of(message)];
        order[*at] = number;
        *at += 1;
    }
    let mut start = 0;
    for (idx, &end) in ends.iter().enumerate() {
        if start < end {
            let own = order[start..end].iter().map(|&number| (&messages[number], &probes[number]));
            shards.step(now, idx, |cell| cell.receive(now, from, own));
        }
        start = end;
    }
}
