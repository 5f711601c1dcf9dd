//! What makes a process a member of a cluster: its [`Controller`], its connections ([`Peers`]) and its shards, as one machine.
//!
//! [`MemberMachine`] is given the time and an input at a time and hands back what it wants dialled, sent and written. The
//! shards are the caller's ([`Shards`]), since others step them as well; what they want sent comes back as
//! [`Input::Messages`].
//!
//! Left out: sockets, files, the tick that calls it. The edge and the simulator run the same machine.

pub mod controller;
pub mod handshake;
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

/// The longest list whose memory is kept to be used again: a change of the map has thousands of slots say something.
const SPARE_MAX: usize = 64;
/// While slots that lack copies are being filled, those that are complete are added to them so often.
const ADD_EVERY_DEGRADED: Duration = Duration::from_millis(100);
/// The same while slots only move. Clients notice each new map, which all nodes work on at the same time.
const ADD_EVERY: Duration = Duration::from_secs(1);

/// The shards of a node, for who steps them one at a time.
pub trait Steps {
    /// How many there are whose slots may have copies on other nodes: a power of two, or 0 while this node is alone.
    fn count(&self) -> usize;

    /// Calls `step` with shard `idx`, under its lock, and takes what the shard then wants done.
    fn step(&mut self, now: Now, idx: usize, step: impl FnOnce(&mut ShardState));

    /// Looks for the entries that these messages are about, many at a time, so that the processor has them when each is acted on.
    fn search(&self, messages: &[Message]) -> Vec<Probe>;
}

/// The same, as its membership steps them.
pub trait Shards: Steps {
    /// Has every shard act on `view`; none acts on an older one when this returns.
    fn publish(&mut self, now: Now, view: &Arc<View>);
}

/// How a process comes into its cluster.
#[derive(Debug)]
pub enum Origin<'a> {
    /// It forms one of itself.
    Found(Founding),
    /// It comes back with its part of the metadata log; its memory is gone.
    Recover(&'a Recovered),
    /// It is let in by those at its seeds.
    Join,
}

/// What can happen to a participant.
#[derive(Debug)]
pub enum Input<'a> {
    /// It begins: the first input.
    Start,
    /// 10 ms have passed, or more while this node is alone.
    Tick,
    /// Copies that are being filled may be sent more; see [`MemberMachine::is_transferring`].
    Transfer {
        /// So many bytes, but whole entries.
        len: usize,
    },
    /// A connection that was asked for is open.
    Opened {
        /// Its number.
        connection: u64,
    },
    /// A connection that was asked for was refused: nothing listens there.
    Refused {
        /// Its number.
        connection: u64,
    },
    /// Somebody has dialled this node.
    Accepted {
        /// The number that the connection gets.
        connection: u64,
    },
    /// A connection has ended, or was not opened in time.
    Closed {
        /// Its number.
        connection: u64,
    },
    /// A frame came.
    Received {
        /// On which connection.
        connection: u64,
        /// The frame.
        frame: &'a [u8],
    },
    /// An open connection has so much to send already that this frame of [`Output::Send`] was not taken.
    NotTaken {
        /// Its number.
        connection: u64,
        /// The frame.
        frame: Vec<u8>,
    },
    /// The machine's clocks have parted since the last input.
    ClockJumped,
    /// A member has said something about slots, on a connection that was given to others ([`Output::SlotsOpen`]). To be told with
    /// the next tick, however much it was.
    Heard {
        /// Who.
        from: Member,
    },
    /// The same of a connection of [`Output::RequestsOpen`]. It shows that the link is not cut; unlike what is said about slots it clears no suspicion.
    HeardRequests {
        /// Who.
        from: Member,
    },
    /// What was to be written is on the disk.
    Persisted,
    /// The shards want this sent.
    Messages {
        /// To whom, and what.
        messages: Frames,
    },
    /// An operator's command, for the metadata leader. It may be lost: whoever asks looks at the map, and asks again.
    Operate {
        /// The command.
        command: Command,
    },
    /// An operator says that most voters of the metadata are gone for good, and that this node is to decide alone.
    TakeOver,
    /// What this node's slots cost; to be told every [`ringhold_cluster::balancer::REPORT_EVERY`].
    Load {
        /// The figures, see [`crate::commands::load_report`].
        report: Box<LoadReport>,
    },
    /// A frame of [`crate::forward_frame`] is to be sent.
    Request {
        /// To whom.
        to: Member,
        /// The frame.
        frame: Vec<u8>,
    },
}

/// What a participant wants done, in this order.
#[derive(Debug)]
pub enum Output {
    /// To be dialled; answered by [`Input::Opened`], [`Input::Refused`] or [`Input::Closed`].
    Connect {
        /// The connection's number from now on.
        connection: u64,
        /// Where.
        address: Arc<str>,
    },
    /// To be sent.
    Send {
        /// On which connection.
        connection: u64,
        /// One frame.
        frame: Vec<u8>,
    },
    /// This connection to a member is open: what is for it ([`Input::Messages`], [`Input::Request`]) may also be sent on it
    /// directly from now on, once all that was wanted before is done.
    ChannelOpen {
        /// The member.
        to: Member,
        /// What the connection is for.
        lane: Lane,
        /// Its number.
        connection: u64,
    },
    /// All that comes on this connection is messages about slots, from now on. Whoever has the shards may take it, read them
    /// ([`crate::membership::peers::messages_in`], [`receive`]) in place of [`Input::Received`], and tell [`Input::Heard`]. That it has ended is still to be told.
    SlotsOpen {
        /// Its number.
        connection: u64,
        /// Who is there.
        from: Member,
    },
    /// All that comes on this connection is frames of [`crate::forward_frame`], from now on. Once all that was wanted before is done anybody may read
    /// them, in place of [`Input::Received`] and [`Output::Request`], and tell [`Input::HeardRequests`]. That it has ended is still to be told.
    RequestsOpen {
        /// Its number.
        connection: u64,
        /// Who is there.
        from: Member,
    },
    /// To be closed, once what was sent before is on its way.
    Close {
        /// Which connection.
        connection: u64,
    },
    /// To be written and synced; then [`Input::Persisted`].
    Write {
        /// What.
        write: Write,
    },
    /// Another member sent a frame of [`crate::forward_frame`].
    Request {
        /// Who.
        from: Member,
        /// The frame.
        frame: Vec<u8>,
    },
    /// These frames of [`Input::Request`] were never sent, and will not be.
    Unsent {
        /// To whom.
        to: Member,
        /// The frames.
        frames: Vec<Vec<u8>>,
    },
    /// What was sent to a member by [`Input::Request`] and is not answered by now may have arrived or not.
    Lost {
        /// The member.
        to: Member,
    },
    /// Another cluster knows this process's name, and this process may follow it: one that founded a cluster of its own,
    /// in which it is alone. Said again with each tick while the other one waits.
    Called {
        /// Where [`crate::membership::peers::FOLLOWS`] is the answer.
        connection: u64,
        /// The call.
        call: Call,
    },
    /// Whoever is on a connection speaks another version of the protocol than [`crate::membership::peers::PEER_VERSION`].
    OtherVersion {
        /// The connection, which is closed next.
        connection: u64,
        /// The version.
        version: u8,
    },
    /// Somebody broke a rule of the protocol.
    Misbehaved {
        /// Who.
        from: Sender,
    },
    /// Another live process has this one's name: this one has to end. Nothing happens any more.
    NameTaken,
    /// The cluster has declared this member dead: what it holds is void. Nothing happens any more.
    Superseded,
}

/// Bytes for the file of the metadata log; see [`ringhold_cluster::meta::disk`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// To its end.
    Append(Vec<u8>),
    /// In place of all of it, by another file and a rename.
    Replace(Vec<u8>),
}

/// One node of a cluster, or one that wants to be.
#[derive(Debug)]
pub struct MemberMachine {
    core: Controller,
    peers: Peers,
    /// Whose log is written.
    header: Header,
    is_over: bool,
    /// What the core wanted before the first input.
    first: Vec<CoreOutput>,
    /// The shard whose transfers are next.
    transfer_shard: usize,
    is_transferring: bool,
    /// When copies that are complete were last added to their slots.
    added_at: Instant,
    /// How often they are, by the map of this index.
    add_every: (MapIdx, Duration),
    overdrawn: usize,
    clock_offset: Duration,
    /// The last call of another cluster, and the connection that it stands with.
    called: Option<(u64, Call)>,
    /// Empty, for what the connections want: its memory is used again.
    spare: Vec<PeerOut>,
}

impl MemberMachine {
    /// A process that comes into its cluster by `origin`, at `seeds` if it needs any. The connections that it asks for
    /// have numbers from `dialled_from` on; those that are accepted must be below.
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

    /// Its part of the cluster.
    #[must_use]
    pub fn core(&self) -> &Controller {
        &self.core
    }

    /// Whether this node fills copies of others: there is something for [`Input::Transfer`].
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.is_transferring
    }

    /// How many bytes the last [`Input::Transfer`] has sent beyond what it was allowed: entries are whole.
    #[must_use]
    pub fn overdrawn(&self) -> usize {
        self.overdrawn
    }

    /// How far the clocks of slots that it took over were ahead of its own with the last tick, at most.
    #[must_use]
    pub fn clock_offset(&self) -> Duration {
        self.clock_offset
    }

    /// Whether it and all with whom it exchanges heartbeats hear each other directly.
    #[must_use]
    pub fn hears_all(&self) -> bool {
        self.peers.are_all_heard()
    }

    /// How many members it reaches only through a third.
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

    /// Steps the core, and does everything that comes of it.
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

    /// Says that another cluster calls, if this process may follow.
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

    /// Whether copies that are complete wait for more. Each addition gives every node a new map: while there are more to come they are
    /// made together.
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

    /// Gives shards their turns to send data of slots, until `len` bytes are sent or none has any.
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
                // The next one may have some as well.
                self.is_transferring = true;
                return;
            }
        }
    }
}

/// The shard of a slot; a node alone has no copies that anybody could say something about.
fn shard_of(slot: Slot, shards: usize) -> Option<usize> {
    shards.checked_sub(1).map(|mask| slot.index() & mask)
}

/// Hands the messages of a member to the shards, each of which is taken once.
pub fn receive(now: Now, from: Member, messages: &[Message], shards: &mut impl Steps) {
    let count = shards.count();
    if count == 0 {
        return;
    }
    let probes = shards.search(messages);
    // Those of a shard together, and in their order. (By counting: there are more messages than shards.)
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
