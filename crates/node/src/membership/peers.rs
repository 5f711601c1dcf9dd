//! The connections to other nodes: dialled when there is something to say, dialled again when they break, and bound to
//! the two members that they are between.
//!
//! A node says things on the connections that it dialled and hears things on those it accepted; only strangers (a process
//! that is no member yet) are answered on the connection on which they asked. Each member has a connection for each
//! [`Lane`] in use, so that a large value delays no heartbeat, and the data of a slot no write. The first frame says who
//! dials whom; a process that is somebody else closes the connection, so nothing is delivered to another incarnation.
//!
//! Bounds: a connection that is not open keeps [`QUEUE_LEN_MAX`] bytes, and [`QUEUE_MAX`] frames unless they are requests
//! or answers; more are dropped, as a network would. What is said between nodes is said again while it matters; requests
//! of clients are not, so of those it is told which were not sent ([`PeerOut::Unsent`]) and when some may be lost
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

/// The most frames that wait for a connection to open, if they are said again while they matter.
pub const QUEUE_MAX: usize = 1024;
/// The most bytes of any that wait; a single longer one waits alone.
pub const QUEUE_LEN_MAX: usize = 64 << 20;
/// What a frame that waits takes beside its bytes, about.
const FRAME_CHARGE: usize = 64;
/// After a dial that failed the next one waits so long.
const RETRY: Duration = Duration::from_millis(50);
/// An address that is a name is asked for when a node is called back at most so often.
const CALL_BY_NAME: Duration = Duration::from_millis(250);
/// A process that was dialled to see who it is has so long to answer.
const PROBE: Duration = Duration::from_secs(1);

/// What a connection is to whom.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Member(Member, Lane),
    Voter(RaftId),
    Seed(usize),
    Probe(Member),
    /// Whoever is at the address of a node that is gone.
    Call(NodeId),
}

#[derive(Debug)]
struct Link {
    address: Arc<str>,
    connection: Option<u64>,
    is_open: bool,
    /// It was open and broke: what was on its way is lost.
    was_lost: bool,
    opened_at: Instant,
    retry_at: Instant,
    queue: VecDeque<Vec<u8>>,
    /// What it takes, in bytes.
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

    /// Keeps a frame until the connection is open; it comes back when there is no room for it.
    fn keep(&mut self, mut frame: Vec<u8>, target: Target) -> Result<(), Vec<u8>> {
        let len = self.queue_len.saturating_add(frame.len() + FRAME_CHARGE);
        // The first requests of many clients come before there is a connection, and so do the answers.
        let count_max =
            if let Target::Member(_, Lane::Requests) = target { usize::MAX } else { QUEUE_MAX };
        if self.queue.len() >= count_max || len > QUEUE_LEN_MAX && !self.queue.is_empty() {
            return Err(frame);
        }
        self.queue_len = len;
        // It was written to a buffer with room for more.
        frame.shrink_to_fit();
        self.queue.push_back(frame);
        Ok(())
    }

    /// The requests that wait, which it keeps no longer; answers, which nobody would send again, stay.
    fn take_requests(&mut self) -> Vec<Vec<u8>> {
        let mut requests = self.take_queue();
        let is_answer = |frame: &mut Vec<u8>| ticket_of(frame).is_none();
        self.queue = requests.extract_if(.., is_answer).collect();
        self.queue_len = self.queue.iter().map(|frame| frame.len() + FRAME_CHARGE).sum();
        requests
    }

    /// The frames that wait, which it keeps no longer.
    fn take_queue(&mut self) -> Vec<Vec<u8>> {
        self.queue_len = 0;
        std::mem::take(&mut self.queue).into()
    }
}

/// What the connections want done, and what came over them.
#[derive(Debug)]
pub enum PeerOut {
    /// To be dialled.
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
    /// To be closed.
    Close {
        /// Which connection.
        connection: u64,
    },
    /// Somebody said something that concerns the nodes.
    Control {
        /// Who.
        from: Sender,
        /// What.
        control: Control,
    },
    /// A member said something about slots.
    Data {
        /// Who.
        from: Member,
        /// What, in its order.
        messages: Vec<Message>,
    },
    /// A member sent this for another one, which may not hear it: to be given to [`Peers::pass_on`].
    PassOn {
        /// For whom.
        to: Member,
        /// The frame.
        frame: Vec<u8>,
    },
    /// A member sent a frame of [`crate::forward_frame`].
    Request {
        /// Who.
        from: Member,
        /// The frame.
        frame: Vec<u8>,
    },
    /// These frames of [`crate::forward_frame`] were never sent, and will not be.
    Unsent {
        /// To whom.
        to: Member,
        /// The frames.
        frames: Vec<Vec<u8>>,
    },
    /// A connection for requests ended: what was sent to the member and is not answered by now may have arrived or not.
    Lost {
        /// The member.
        to: Member,
    },
    /// A connection to a member is open, and nothing waits for it any more.
    ChannelOpen {
        /// The member.
        to: Member,
        /// What it is for.
        lane: Lane,
        /// Its number.
        connection: u64,
    },
    /// All that comes on this connection, from now on, is frames of messages about slots.
    SlotsOpen {
        /// Its number.
        connection: u64,
        /// Who is there.
        from: Member,
    },
    /// All that comes on this connection, from now on, is frames of [`crate::forward_frame`].
    RequestsOpen {
        /// Its number.
        connection: u64,
        /// Who is there.
        from: Member,
    },
    /// The process of a member is gone.
    Refused {
        /// The member.
        member: Member,
    },
    /// Whoever is at the address of a member has sent this node away: it may be another process.
    SentAway {
        /// The member.
        member: Member,
    },
    /// A connection for slots to a member broke and is open again: what was on its way is lost.
    Reopened {
        /// The member.
        member: Member,
    },
    /// A dial that was asked for has ended.
    Dialled {
        /// The member whose address was dialled.
        member: Member,
        /// How.
        outcome: Dialled,
    },
    /// Whoever is there speaks another version of these frames; the connection is of no use.
    OtherVersion {
        /// The connection.
        connection: u64,
        /// The version.
        version: u8,
    },
    /// Whoever was called back follows.
    Followed {
        /// The node.
        node: NodeId,
    },
    /// A cluster says that a node of it has this process's address. The call stands as long as the connection.
    Called {
        /// On which connection.
        connection: u64,
        /// The call.
        call: Call,
    },
}

/// The connections of one node. Numbers of accepted connections are the caller's, below `dialled_from`; those of dialled
/// ones are given here, from there on.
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
    /// The last frame about slots.
    buffer: Arc<Vec<u8>>,
}

/// A connection that said who it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Accepted {
    from: Sender,
    lane: Lane,
}

impl Peers {
    /// Of a process that drew `nonce`, has the part `raft_id` of the metadata log or none, and was told to join at `seeds`. Connections that it dials have numbers from
    /// `dialled_from` on.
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

    /// Says who this process is and who the others are. Connections to members that are gone are closed; so is every
    /// one that was dialled before this process was a member.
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

    /// Sends what concerns the nodes. `map` says where members are.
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

    /// Sends what concerns slots.
    pub fn send_data(&mut self, now: Instant, messages: Frames, map: &Map, out: &mut Vec<PeerOut>) {
        for ((to, lane), frame) in messages.into_frames() {
            drop(self.tell(now, (to, lane), map, frame, out));
        }
    }

    /// Sends a frame of [`crate::forward_frame`]; it is told when that cannot be.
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

    /// An open connection has so much to send that the caller did not take this frame for it.
    pub fn not_taken(&self, connection: u64, frame: Vec<u8>, out: &mut Vec<PeerOut>) {
        if let Some(&Target::Member(to, Lane::Requests)) = self.dialled.get(&connection) {
            out.push(PeerOut::Unsent { to, frames: vec![frame] });
        }
    }

    /// Dials the registered address of a member on a connection of its own, to see whose process is there.
    pub fn probe(&mut self, now: Instant, member: Member, map: &Map, out: &mut Vec<PeerOut>) {
        if self.probes.insert(member, now).is_none() {
            self.links.remove(&Target::Probe(member));
            self.dial(now, Target::Probe(member), map, out);
        }
    }

    /// Calls a node back whose process is gone, unless a call is under way: see [`Call`].
    pub fn call(&mut self, now: Instant, node: NodeId, map: &Map, out: &mut Vec<PeerOut>) {
        let target = Target::Call(node);
        let link = self.links.get(&target);
        if link.is_some_and(|link| link.connection.is_some() || now < link.retry_at) {
            return;
        }
        // Its address may be another one by now.
        self.links.remove(&target);
        if let Some(call) = Call::for_node(node, map) {
            self.say(now, target, map, call.to_bytes(), out);
        }
    }

    /// A call was not heard, or is over.
    fn end_call(&mut self, now: Instant, target: Target) {
        if let Some(link) = self.links.get_mut(&target) {
            let is_name = link.address.parse::<SocketAddr>().is_err();
            (link.connection, link.is_open) = (None, false);
            link.retry_at = if is_name { now.after(CALL_BY_NAME) } else { now };
            drop(link.take_queue());
        }
    }

    /// Sends a frame, or keeps it until there is a connection; it comes back when neither can be.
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

    /// As [`Peers::send`], of what is said again while it matters.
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

    /// Dials, unless that is under way or failed a moment ago.
    fn dial(&mut self, now: Instant, target: Target, map: &Map, out: &mut Vec<PeerOut>) {
        let known = self.links.get(&target);
        if known.is_some_and(|link| link.connection.is_some() || now < link.retry_at) {
            return;
        }
        // Anew each time: who spoke before the map told of its process was looked for where the one before it was.
        let before = known.map(|link| Arc::clone(&link.address));
        let Some(address) = self.address_of(target, map).or(before) else { return };
        let connection = self.next;
        self.next += 1;
        self.dialled.insert(connection, target);
        let link = self.links.entry(target).or_insert_with(|| Link::new(Arc::clone(&address)));
        (link.connection, link.address) = (Some(connection), Arc::clone(&address));
        out.push(PeerOut::Connect { connection, address });
    }

    /// Does what time brings; to be called every 10 ms.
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

    /// A connection that was dialled is open.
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
            // Who is called may be of another one.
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

    /// A connection that was dialled was refused: nothing listens there.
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

    /// A connection has ended, by the other side, by a reset, or because it never opened.
    pub fn closed(&mut self, now: Instant, connection: u64, map: &Map, out: &mut Vec<PeerOut>) {
        if let Some(Some(Accepted { from: Sender::Member(to), lane: Lane::Requests })) =
            self.accepted.remove(&connection)
        {
            // Answers came this way.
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
            // Once at once: whether that is refused tells a dead process from a broken connection.
            self.dial(now, target, map, out);
        } else {
            link.retry_at = now.after(RETRY);
            if let (Target::Member(member, _), true) = (target, was_open) {
                out.push(PeerOut::SentAway { member });
            }
        }
    }

    /// Somebody dialled this node.
    pub fn accepted(&mut self, connection: u64) {
        self.accepted.insert(connection, None);
    }

    /// A frame came. What makes no sense ends its connection.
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
                // It was closed from here, and this was on its way.
                None => Ok(()),
            },
        };
        if outcome.is_err() {
            self.accepted.remove(&connection);
            // Who closes a connection is not told of its end.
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

    /// A frame of somebody who said who it is.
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

    /// A frame on a connection that was dialled.
    fn on_answer(
        &mut self,
        now: Instant,
        (connection, target): (u64, Target),
        frame: &[u8],
        out: &mut Vec<PeerOut>,
    ) -> Result<(), Malformed> {
        if let Some(version) = refused_by(frame) {
            // Who says so closes the connection.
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
            out.push(answer.ok_or(Malformed::OutOfRange { what: "answer to a call" })?);
            return Ok(());
        }
        let control = Control::from_bytes(frame)?;
        if let Some(link) = self.links.get_mut(&target) {
            link.retry_at = now;
        }
        out.push(PeerOut::Control { from: Sender::Stranger(connection), control });
        Ok(())
    }

    /// A member has dialled anew, so its connection before is over, whether this end was told or not: answers may be lost.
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
            // What follows it may mean something else there.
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
            return Err(Malformed::OutOfRange { what: "greeting" });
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

    /// Something has come of a member that was not handed to [`Peers::received`].
    pub fn heard(&mut self, now: Instant, member: Member) {
        self.contacts.heard(now, member);
    }
}

/// Reads a frame of this lane.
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

/// Tells what becomes of clients' requests when the connection of `link` ends or cannot be made.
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
