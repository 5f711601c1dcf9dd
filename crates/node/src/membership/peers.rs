//! Connections to other nodes, opened on demand and reopened when they break.
//!
//! A node sends on outbound connections and receives on inbound ones. Only unregistered processes
//! get replies on the connection that carried their request. There is one connection per member and
//! [`Lane`], so large values do not delay heartbeats and slot transfers do not delay writes. The
//! first frame names both members. A process that is not the named member closes the connection, so
//! nothing is delivered to the wrong incarnation.
//!
//! Until a connection opens, it queues up to [`QUEUE_LEN_MAX`] bytes and, except on the request
//! lane, up to [`QUEUE_MAX`] frames. Further frames are dropped, like lost packets. Protocol
//! messages are retransmitted as long as they matter. Client requests are not, so the caller is
//! notified when they were not sent ([`PeerOut::Unsent`]) or may have been lost
//! ([`PeerOut::Lost`]).

mod frames;
mod hello;
mod recall;
mod relay;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use ringhold_cluster::codec::{Decode, Encode as _, Malformed, Reader};
use ringhold_cluster::control_message::Control;
use ringhold_cluster::map::{ClusterId, Map};
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::replication::message::Message;
use ringhold_types::id::{Member, NodeId};
use ringhold_types::time::{Duration, Instant};

use crate::forward_frame::ticket_of;
use crate::membership::controller::{Dialled, Sender, To};
use frames::messages_of;
pub use frames::{Channel, Frames, messages_in};
use hello::Hello;
pub use hello::{Lane, PEER_VERSION, map_question, refusal, refused_by};
pub use recall::{Call, Dialler, FOLLOWS};
use relay::Contacts;

/// Maximum number of frames queued while a connection opens. Does not apply to forwarded requests
/// and replies.
pub const QUEUE_MAX: usize = 1024;
/// Maximum number of bytes queued for a connection. A larger frame is accepted if the queue is
/// empty.
pub const QUEUE_LEN_MAX: usize = 64 << 20;
/// Approximate memory overhead of a queued frame, in bytes.
const FRAME_CHARGE: usize = 64;
/// Delay before reconnecting after a failed attempt.
const RETRY: Duration = Duration::from_millis(50);
/// Minimum interval between recalls to a host name, each of which requires a name lookup.
const CALL_BY_NAME: Duration = Duration::from_millis(250);
/// Time that a probed process has to reply.
const PROBE: Duration = Duration::from_secs(1);

/// The destination and purpose of an outbound connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Member(Member, Lane),
    Voter(RaftId),
    Seed(usize),
    Probe(Member),
    /// A recall to the address of a missing node.
    Call(NodeId),
}

#[derive(Debug)]
struct Link {
    address: Arc<str>,
    connection: Option<u64>,
    is_open: bool,
    /// Whether an open connection broke, so that frames in flight may have been lost.
    was_lost: bool,
    opened_at: Instant,
    retry_at: Instant,
    queue: VecDeque<Vec<u8>>,
    /// Memory used by `queue`, in bytes.
    queue_len: usize,
}

impl Link {
    fn new(address: Arc<str>) -> Self {
        Self {
            address,
            connection: None,
            is_open: false,
            was_lost: false,
            opened_at: Instant(0),
            retry_at: Instant(0),
            queue: VecDeque::new(),
            queue_len: 0,
        }
    }

    /// Queues a frame until the connection opens. Returns the frame if the queue is full.
    fn keep(&mut self, mut frame: Vec<u8>, target: Target) -> Result<(), Vec<u8>> {
        let len = self.queue_len.saturating_add(frame.len() + FRAME_CHARGE);
        // Many clients may send requests, or be owed replies, before the connection is open.
        let count_max =
            if let Target::Member(_, Lane::Requests) = target { usize::MAX } else { QUEUE_MAX };
        if self.queue.len() >= count_max || len > QUEUE_LEN_MAX && !self.queue.is_empty() {
            return Err(frame);
        }
        self.queue_len = len;
        // The frame was encoded into an oversized buffer.
        frame.shrink_to_fit();
        self.queue.push_back(frame);
        Ok(())
    }

    /// Removes and returns the queued requests. Replies stay queued, because nothing would resend
    /// them.
    fn take_requests(&mut self) -> Vec<Vec<u8>> {
        let mut requests = self.take_queue();
        let is_answer = |frame: &mut Vec<u8>| ticket_of(frame).is_none();
        self.queue = requests.extract_if(.., is_answer).collect();
        self.queue_len = self.queue.iter().map(|frame| frame.len() + FRAME_CHARGE).sum();
        requests
    }

    /// Removes and returns all queued frames.
    fn take_queue(&mut self) -> Vec<Vec<u8>> {
        self.queue_len = 0;
        std::mem::take(&mut self.queue).into()
    }
}

/// An action requested by [`Peers`], or an event on one of its connections.
#[derive(Debug)]
pub enum PeerOut {
    /// Open a connection.
    Connect {
        /// Id of the new connection.
        connection: u64,
        address: Arc<str>,
    },
    /// Send a frame on a connection.
    Send { connection: u64, frame: Vec<u8> },
    /// Close a connection.
    Close { connection: u64 },
    /// A control message was received.
    Control { from: Sender, control: Control },
    /// Replication messages were received from a member.
    Data {
        from: Member,
        /// The messages, in the order sent.
        messages: Vec<Message>,
    },
    /// A member sent a frame to be relayed to another member. Pass it to [`Peers::pass_on`].
    PassOn { to: Member, frame: Vec<u8> },
    /// A member sent a [`crate::forward_frame`] frame.
    Request { from: Member, frame: Vec<u8> },
    /// These [`crate::forward_frame`] frames were not sent and never will be.
    Unsent { to: Member, frames: Vec<Vec<u8>> },
    /// A request connection ended. All unanswered requests to this member may or may not have
    /// arrived.
    Lost { to: Member },
    /// An outbound connection to a member is open and its queue has been flushed.
    ChannelOpen { to: Member, lane: Lane, connection: u64 },
    /// From now on, this inbound connection carries only replication messages.
    SlotsOpen { connection: u64, from: Member },
    /// From now on, this inbound connection carries only [`crate::forward_frame`] frames.
    RequestsOpen { connection: u64, from: Member },
    /// A connection to a member was refused, so its process is gone.
    Refused { member: Member },
    /// The process at a member's address closed the connection immediately, so it may be a
    /// different process.
    SentAway { member: Member },
    /// A replication connection to a member was re-established. Messages that were in flight are
    /// lost.
    Reopened { member: Member },
    /// A probe has finished.
    Dialled {
        /// The member whose address was probed.
        member: Member,
        outcome: Dialled,
    },
    /// The peer uses a different protocol version, so the connection is unusable.
    OtherVersion {
        connection: u64,
        /// The peer's version.
        version: u8,
    },
    /// A recalled process has agreed to join.
    Followed { node: NodeId },
    /// A cluster recalls the node at this process's address. The recall is pending until the
    /// connection closes.
    Called { connection: u64, call: Call },
}

/// The peer connections of one node. The caller assigns ids below `dialled_from` to inbound
/// connections, and this type assigns ids from there upward to outbound ones.
#[derive(Debug)]
pub struct Peers {
    me: Option<Member>,
    nonce: u128,
    raft_id: RaftId,
    cluster: ClusterId,
    seeds: Vec<Arc<str>>,
    links: BTreeMap<Target, Link>,
    dialled: BTreeMap<u64, Target>,
    accepted: BTreeMap<u64, Option<Accepted>>,
    probes: BTreeMap<Member, Instant>,
    contacts: Contacts,
    next: u64,
    /// The last replication frame, whose buffer is shared with its decoded messages.
    buffer: Arc<Vec<u8>>,
}

/// An inbound connection that has sent its hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Accepted {
    from: Sender,
    lane: Lane,
}

impl Peers {
    /// Creates the connection state of a process with this `nonce`, `raft_id` (0 if it has none)
    /// and `seeds`. Outbound connections get ids from `dialled_from` upward.
    #[must_use]
    pub fn new((nonce, raft_id): (u128, RaftId), seeds: Vec<Arc<str>>, dialled_from: u64) -> Self {
        Self {
            me: None,
            nonce,
            raft_id,
            cluster: ClusterId(0),
            seeds,
            links: BTreeMap::new(),
            dialled: BTreeMap::new(),
            accepted: BTreeMap::new(),
            probes: BTreeMap::new(),
            contacts: Contacts::default(),
            next: dialled_from,
            buffer: Arc::default(),
        }
    }

    /// Updates this process's member id and the cluster map. Closes the connections to dead
    /// members, and those to members and seeds that were opened before this process registered.
    pub fn set_map(&mut self, me: Option<Member>, map: &Map, out: &mut Vec<PeerOut>) {
        let is_new = self.me != me;
        self.me = me;
        self.cluster = map.cluster;
        let is_over = |target: &Target| match *target {
            Target::Member(member, _) => is_new || !map.is_alive(member),
            Target::Seed(_) => me.is_some(),
            Target::Probe(_) | Target::Voter(_) | Target::Call(_) => false,
        };
        let over: Vec<Target> =
            self.links.keys().filter(|target| is_over(target)).copied().collect();
        for target in over {
            let Some(mut link) = self.links.remove(&target) else { continue };
            end_requests(target, &mut link, out);
            if let Some(connection) = link.connection {
                self.dialled.remove(&connection);
                out.push(PeerOut::Close { connection });
            }
        }
    }

    /// Sends a control message, looking up addresses in `map`.
    pub fn send_control(
        &mut self,
        now: Instant,
        (to, control): (To, &Control),
        map: &Map,
        out: &mut Vec<PeerOut>,
    ) {
        let frame = control.to_bytes();
        match to {
            To::Member(member) => {
                self.scout(now, member, &frame, map, out);
                self.say(now, Target::Member(member, Lane::Control), map, frame, out);
            }
            To::Seeds => {
                for seed in 0..self.seeds.len() {
                    self.say(now, Target::Seed(seed), map, frame.clone(), out);
                }
            }
            To::Voter(id) => self.say(now, Target::Voter(id), map, frame, out),
            To::Stranger(connection) => out.push(PeerOut::Send { connection, frame }),
        }
    }

    /// Sends replication messages.
    pub fn send_data(&mut self, now: Instant, messages: Frames, map: &Map, out: &mut Vec<PeerOut>) {
        for ((to, lane), frame) in messages.into_frames() {
            drop(self.tell(now, (to, lane), map, frame, out));
        }
    }

    /// Sends a [`crate::forward_frame`] frame, or emits [`PeerOut::Unsent`] if that is impossible.
    pub fn send_request(
        &mut self,
        now: Instant,
        (to, frame): (Member, Vec<u8>),
        map: &Map,
        out: &mut Vec<PeerOut>,
    ) {
        let unsent = if map.is_alive(to) {
            self.tell(now, (to, Lane::Requests), map, frame, out)
        } else {
            Err(frame)
        };
        if let Err(frame) = unsent {
            out.push(PeerOut::Unsent { to, frames: vec![frame] });
        }
    }

    /// Handles a frame that the caller rejected because the connection's send queue is full.
    pub fn not_taken(&self, connection: u64, frame: Vec<u8>, out: &mut Vec<PeerOut>) {
        if let Some(&Target::Member(to, Lane::Requests)) = self.dialled.get(&connection) {
            out.push(PeerOut::Unsent { to, frames: vec![frame] });
        }
    }

    /// Connects to a member's registered address on a separate connection, to identify the process
    /// there.
    pub fn probe(&mut self, now: Instant, member: Member, map: &Map, out: &mut Vec<PeerOut>) {
        if self.probes.insert(member, now).is_none() {
            self.links.remove(&Target::Probe(member));
            self.dial(now, Target::Probe(member), map, out);
        }
    }

    /// Recalls a missing node, unless a recall is already in progress. See [`Call`].
    pub fn call(&mut self, now: Instant, node: NodeId, map: &Map, out: &mut Vec<PeerOut>) {
        let target = Target::Call(node);
        let link = self.links.get(&target);
        if link.is_some_and(|link| link.connection.is_some() || now < link.retry_at) {
            return;
        }
        // Drop the old link, since the node's address may have changed.
        self.links.remove(&target);
        if let Some(call) = Call::for_node(node, map) {
            self.say(now, target, map, call.to_bytes(), out);
        }
    }

    /// Resets the link after a recall has failed or ended.
    fn end_call(&mut self, now: Instant, target: Target) {
        if let Some(link) = self.links.get_mut(&target) {
            let is_name = link.address.parse::<SocketAddr>().is_err();
            (link.connection, link.is_open) = (None, false);
            link.retry_at = if is_name { now.after(CALL_BY_NAME) } else { now };
            drop(link.take_queue());
        }
    }

    /// Sends a frame, or queues it until the connection opens. Returns the frame if neither is
    /// possible.
    fn send(
        &mut self,
        now: Instant,
        target: Target,
        map: &Map,
        frame: Vec<u8>,
        out: &mut Vec<PeerOut>,
    ) -> Result<(), Vec<u8>> {
        let kept = match self.links.get_mut(&target) {
            Some(Link { connection: Some(connection), is_open: true, .. }) => {
                out.push(PeerOut::Send { connection: *connection, frame });
                return Ok(());
            }
            Some(link) => link.keep(frame, target),
            None => {
                let Some(address) = self.address_of(target, map) else { return Err(frame) };
                self.links.entry(target).or_insert_with(|| Link::new(address)).keep(frame, target)
            }
        };
        self.dial(now, target, map, out);
        kept
    }

    /// Like [`Peers::send`], but drops the frame on failure. Used for messages that the protocol
    /// retransmits.
    fn say(
        &mut self,
        now: Instant,
        target: Target,
        map: &Map,
        frame: Vec<u8>,
        out: &mut Vec<PeerOut>,
    ) {
        drop(self.send(now, target, map, frame, out));
    }

    fn address_of(&self, target: Target, map: &Map) -> Option<Arc<str>> {
        match target {
            Target::Seed(seed) => self.seeds.get(seed).cloned(),
            Target::Member(member, _) | Target::Probe(member) => {
                map.node(member.node)?.announced.peer.0.first().cloned()
            }
            Target::Call(node) => map.node(node)?.announced.peer.0.first().cloned(),
            Target::Voter(id) => {
                let mut nodes = map.nodes().map(|(_, record)| &record.announced);
                nodes.find(|announced| announced.raft_id == id.0)?.peer.0.first().cloned()
            }
        }
    }

    /// Connects to `target`, unless a connection exists, is being opened, or failed too recently.
    fn dial(&mut self, now: Instant, target: Target, map: &Map, out: &mut Vec<PeerOut>) {
        let known = self.links.get(&target);
        if known.is_some_and(|link| link.connection.is_some() || now < link.retry_at) {
            return;
        }
        // Look up the address on every attempt. If a new process sent a message before it appeared
        // in the map, the link has its predecessor's address.
        let before = known.map(|link| Arc::clone(&link.address));
        let Some(address) = self.address_of(target, map).or(before) else { return };
        let connection = self.next;
        self.next += 1;
        self.dialled.insert(connection, target);
        let link = self.links.entry(target).or_insert_with(|| Link::new(Arc::clone(&address)));
        (link.connection, link.address) = (Some(connection), Arc::clone(&address));
        out.push(PeerOut::Connect { connection, address });
    }

    /// Runs the timers for relays, reconnects and probes. Call every 10 ms.
    pub fn tick(&mut self, now: Instant, map: &Map, out: &mut Vec<PeerOut>) {
        self.tick_detours(now, map, out);
        let waiting: Vec<Target> = self
            .links
            .iter()
            .filter(|(_, link)| link.connection.is_none() && !link.queue.is_empty())
            .map(|(target, _)| *target)
            .collect();
        waiting.into_iter().for_each(|target| self.dial(now, target, map, out));
        let late: Vec<Member> = self
            .probes
            .iter()
            .filter(|(_, since)| now.since(**since) >= PROBE)
            .map(|(member, _)| *member)
            .collect();
        late.into_iter().for_each(|member| self.end_probe(member, Dialled::Silent, out));
    }

    fn end_probe(&mut self, member: Member, outcome: Dialled, out: &mut Vec<PeerOut>) {
        if let Some(link) = self.links.remove(&Target::Probe(member))
            && let Some(connection) = link.connection
            && self.dialled.remove(&connection).is_some()
        {
            out.push(PeerOut::Close { connection });
        }
        if self.probes.remove(&member).is_some() {
            out.push(PeerOut::Dialled { member, outcome });
        }
    }

    /// Handles an established outbound connection by sending the hello and the queued frames.
    pub fn opened(&mut self, now: Instant, connection: u64, out: &mut Vec<PeerOut>) {
        let Some(&target) = self.dialled.get(&connection) else {
            return out.push(PeerOut::Close { connection });
        };
        let (to, lane) = match target {
            Target::Member(member, lane) => (Some(member), lane),
            Target::Seed(_) => (None, Lane::Control),
            Target::Probe(_) => (None, Lane::Probe),
            Target::Voter(_) => (None, Lane::Raft),
            Target::Call(_) => (None, Lane::Call),
        };
        let to_voter = if let Target::Voter(id) = target { id } else { RaftId(0) };
        let hello = Hello {
            version: PEER_VERSION,
            // The recalled process may belong to a different cluster.
            cluster: if lane == Lane::Call { 0 } else { self.cluster.0 },
            from: self.me,
            to,
            from_voter: self.raft_id,
            to_voter,
            lane,
        };
        let Some(link) = self.links.get_mut(&target) else {
            return out.push(PeerOut::Send { connection, frame: hello.to_bytes() });
        };
        link.is_open = true;
        link.opened_at = now;
        if lane == Lane::Call {
            let frame = Call::frame(&hello, &link.take_queue().concat());
            return out.push(PeerOut::Send { connection, frame });
        }
        out.push(PeerOut::Send { connection, frame: hello.to_bytes() });
        let was_lost = std::mem::take(&mut link.was_lost);
        for frame in link.take_queue() {
            out.push(PeerOut::Send { connection, frame });
        }
        if let Target::Member(to, lane) = target
            && self.contacts.is_direct(to)
        {
            out.push(PeerOut::ChannelOpen { to, lane, connection });
        }
        if was_lost && let Target::Member(member, Lane::Data | Lane::Transfers) = target {
            out.push(PeerOut::Reopened { member });
        }
    }

    /// Handles a refused outbound connection.
    pub fn refused(&mut self, now: Instant, connection: u64, out: &mut Vec<PeerOut>) {
        let Some(target) = self.dialled.remove(&connection) else { return };
        match target {
            Target::Member(member, _) => out.push(PeerOut::Refused { member }),
            Target::Probe(member) => return self.end_probe(member, Dialled::Refused, out),
            Target::Call(_) => return self.end_call(now, target),
            Target::Seed(_) | Target::Voter(_) => {}
        }
        if let Some(link) = self.links.get_mut(&target) {
            link.connection = None;
            link.retry_at = now.after(RETRY);
            end_requests(target, link, out);
            drop(link.take_queue());
        }
    }

    /// Handles a connection that was closed by the peer, was reset, or failed to open.
    pub fn closed(&mut self, now: Instant, connection: u64, map: &Map, out: &mut Vec<PeerOut>) {
        if let Some(Some(Accepted { from: Sender::Member(to), lane: Lane::Requests })) =
            self.accepted.remove(&connection)
        {
            // The member's replies arrived on this connection.
            out.push(PeerOut::Lost { to });
        }
        let Some(target) = self.dialled.remove(&connection) else { return };
        if let Target::Probe(member) = target {
            return self.end_probe(member, Dialled::Silent, out);
        }
        if let Target::Call(_) = target {
            return self.end_call(now, target);
        }
        let Some(link) = self.links.get_mut(&target) else { return };
        end_requests(target, link, out);
        link.connection = None;
        let was_open = std::mem::take(&mut link.is_open);
        link.was_lost |= was_open;
        if was_open && now.since(link.opened_at) >= RETRY {
            // Reconnect immediately, once. A refusal distinguishes a dead process from a broken
            // connection.
            self.dial(now, target, map, out);
        } else {
            link.retry_at = now.after(RETRY);
            if let (Target::Member(member, _), true) = (target, was_open) {
                out.push(PeerOut::SentAway { member });
            }
        }
    }

    /// Registers an inbound connection.
    pub fn accepted(&mut self, connection: u64) {
        self.accepted.insert(connection, None);
    }

    /// Handles a received frame. An invalid frame closes its connection.
    pub fn received(
        &mut self,
        now: Instant,
        connection: u64,
        frame: &[u8],
        out: &mut Vec<PeerOut>,
    ) {
        let outcome = match self.accepted.get(&connection) {
            Some(&Some(accepted)) => self.on_accepted(now, accepted, frame, out),
            Some(None) => self.on_hello(connection, frame, out),
            None => match self.dialled.get(&connection) {
                Some(&target) => self.on_answer(now, (connection, target), frame, out),
                // The frame was in flight when this node closed the connection.
                None => Ok(()),
            },
        };
        if outcome.is_err() {
            self.accepted.remove(&connection);
            // Clean up now, because the caller does not report the end of a connection that this
            // node closes.
            if let Some(target) = self.dialled.remove(&connection)
                && let Some(link) = self.links.get_mut(&target)
            {
                end_requests(target, link, out);
                (link.connection, link.is_open, link.was_lost) = (None, false, true);
                link.retry_at = now.after(RETRY);
            }
            out.push(PeerOut::Close { connection });
        }
    }

    /// Handles a frame on an inbound connection after its hello.
    fn on_accepted(
        &mut self,
        now: Instant,
        accepted: Accepted,
        frame: &[u8],
        out: &mut Vec<PeerOut>,
    ) -> Result<(), Malformed> {
        if let Sender::Member(member) = accepted.from {
            self.contacts.heard(now, member);
            if accepted.lane == Lane::Detour {
                return self.on_detour(now, member, frame, out);
            }
        }
        on_frame(accepted, (frame, &mut self.buffer), out)
    }

    /// Handles a frame on an outbound connection.
    fn on_answer(
        &mut self,
        now: Instant,
        (connection, target): (u64, Target),
        frame: &[u8],
        out: &mut Vec<PeerOut>,
    ) -> Result<(), Malformed> {
        if let Some(version) = refused_by(frame) {
            // The peer closes the connection after this reply.
            out.push(PeerOut::OtherVersion { connection, version });
            return Ok(());
        }
        if let Target::Probe(member) = target {
            let nonce = u128::from_bytes(frame)?;
            self.end_probe(member, Dialled::Answered { nonce }, out);
            return Ok(());
        }
        if let Target::Call(node) = target {
            let answer = (frame == FOLLOWS).then_some(PeerOut::Followed { node });
            out.push(answer.ok_or(Malformed::OutOfRange { what: "reply to a recall" })?);
            return Ok(());
        }
        let control = Control::from_bytes(frame)?;
        if let Some(link) = self.links.get_mut(&target) {
            link.retry_at = now;
        }
        out.push(PeerOut::Control { from: Sender::Stranger(connection), control });
        Ok(())
    }

    /// Closes a member's previous request connection after it has reconnected. The old connection
    /// is dead even if this side has not noticed, and replies on it may be lost.
    fn end_older(&mut self, new: Accepted, to: Member, out: &mut Vec<PeerOut>) {
        let is_older = |_: &u64, it: &mut Option<Accepted>| *it == Some(new);
        for (connection, _) in self.accepted.extract_if(.., is_older) {
            out.push(PeerOut::Close { connection });
            out.push(PeerOut::Lost { to });
        }
    }

    fn on_hello(
        &mut self,
        connection: u64,
        frame: &[u8],
        out: &mut Vec<PeerOut>,
    ) -> Result<(), Malformed> {
        if let Some(&version) = frame.first().filter(|version| **version != PEER_VERSION) {
            // Do not parse further, since the rest of the frame may have a different format.
            out.push(PeerOut::OtherVersion { connection, version });
            out.push(PeerOut::Send { connection, frame: refusal() });
            return Err(Malformed::OutOfRange { what: "version" });
        }
        let mut reader = Reader::new(frame);
        let hello = Hello::decode(&mut reader)?;
        let is_ours = hello.cluster == 0 || self.cluster.0 == 0 || hello.cluster == self.cluster.0;
        let is_me = match hello.lane {
            Lane::Raft => hello.to_voter == self.raft_id && hello.from_voter != RaftId(0),
            Lane::Control
            | Lane::Data
            | Lane::Transfers
            | Lane::Probe
            | Lane::Requests
            | Lane::Call
            | Lane::Detour => hello.to.is_none() || hello.to == self.me,
        };
        if !is_ours || !is_me {
            return Err(Malformed::OutOfRange { what: "hello" });
        }
        if hello.lane == Lane::Probe {
            out.push(PeerOut::Send { connection, frame: self.nonce.to_bytes() });
        }
        if let Some(call) = Call::after(&hello, reader) {
            out.push(PeerOut::Called { connection, call });
        }
        let from = match (hello.lane, hello.from) {
            (Lane::Raft, _) => Sender::Voter(hello.from_voter),
            (_, Some(member)) => Sender::Member(member),
            (_, None) => Sender::Stranger(connection),
        };
        let accepted = Accepted { from, lane: hello.lane };
        if let (Lane::Requests, Some(to)) = (hello.lane, hello.from) {
            self.end_older(accepted, to, out);
        }
        self.accepted.insert(connection, Some(accepted));
        out.extend(match (hello.lane, hello.from) {
            (Lane::Data, Some(from)) => Some(PeerOut::SlotsOpen { connection, from }),
            (Lane::Requests, Some(from)) => Some(PeerOut::RequestsOpen { connection, from }),
            _ => None,
        });
        Ok(())
    }

    /// Records traffic from a member that bypassed [`Peers::received`].
    pub fn heard(&mut self, now: Instant, member: Member) {
        self.contacts.heard(now, member);
    }
}

/// Decodes a frame according to its lane.
fn on_frame(
    Accepted { from, lane }: Accepted,
    (frame, buffer): (&[u8], &mut Arc<Vec<u8>>),
    out: &mut Vec<PeerOut>,
) -> Result<(), Malformed> {
    match (lane, from) {
        (Lane::Control | Lane::Raft, _) => {
            let control = Control::from_bytes(frame)?;
            out.push(PeerOut::Control { from, control });
        }
        (Lane::Data | Lane::Transfers, Sender::Member(from)) => {
            out.push(PeerOut::Data { from, messages: messages_of(frame, buffer)? });
        }
        (Lane::Requests, Sender::Member(from)) => {
            out.push(PeerOut::Request { from, frame: frame.to_vec() });
        }
        (
            Lane::Data | Lane::Transfers | Lane::Requests | Lane::Probe | Lane::Call | Lane::Detour,
            _,
        ) => {
            return Err(Malformed::OutOfRange { what: "frame" });
        }
    }
    Ok(())
}

/// Reports which client requests are unsent or in doubt when the connection of `link` ends or fails
/// to open.
fn end_requests(target: Target, link: &mut Link, out: &mut Vec<PeerOut>) {
    let Target::Member(to, Lane::Requests) = target else { return };
    let frames = link.take_requests();
    if !frames.is_empty() {
        out.push(PeerOut::Unsent { to, frames });
    }
    if link.is_open {
        out.push(PeerOut::Lost { to });
    }
}
