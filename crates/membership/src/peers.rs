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
//! notified when they were not sent ([`PeerOutput::Unsent`]) or may have been lost
//! ([`PeerOutput::Lost`]).

mod early_replies;
mod frames;
mod hello;
mod link;
mod recall;
mod relay;
mod sharing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use early_replies::EarlyReplies;
use frames::messages_of;
pub use frames::{Channel, Frames, STRIPES_MAX, messages_in, stripe_mask};
use hello::Hello;
pub use hello::{Lane, PEER_VERSION, map_request, parse_version_mismatch, version_mismatch_reply};
use link::Link;
pub use recall::{InboundPurpose, RECALL_ACCEPTED, Recall};
use relay::Contacts;
use ringhold_cluster::codec::{Decode, Encode as _, Malformed};
use ringhold_cluster::control_message::Control;
use ringhold_cluster::map::node::Registration;
use ringhold_cluster::map::{ClusterId, Map};
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::replication::message::Message;
use ringhold_request::forward_frame::replication_in;
use ringhold_types::id::{Member, NodeId};
use ringhold_types::time::{Duration, Instant};
pub use sharing::Sharing;

use crate::controller::{Destination, ProbeOutcome, Sender};
use crate::survey::NodeStatus;

/// Maximum number of frames queued while a connection opens. Does not apply to forwarded requests
/// and replies.
pub(crate) const QUEUE_MAX: usize = 1024;
/// Maximum number of bytes queued for a connection. A larger frame is accepted if the queue is
/// empty.
pub(crate) const QUEUE_LEN_MAX: usize = 64 << 20;
/// Approximate memory overhead of a queued frame, in bytes.
const FRAME_OVERHEAD: usize = 64;
/// Delay before reconnecting after a failed attempt.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// Minimum interval between recalls to a host name, each of which requires a name lookup.
const RECALL_BY_NAME_INTERVAL: Duration = Duration::from_millis(250);
/// Time that a probed process has to reply.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The destination and purpose of an outbound connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Member(Member, Lane),
    Voter(RaftId),
    Seed(usize),
    Probe(Member),
    /// A recall to the address of a missing node.
    Recall(NodeId),
}

/// An action requested by [`Peers`], or an event on one of its connections.
#[derive(Debug)]
pub(crate) enum PeerOutput {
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
    /// A member sent a frame to be relayed to another member. Pass it to [`Peers::relay`].
    Relay { to: Member, frame: Vec<u8> },
    /// A member sent a [`ringhold_request::forward_frame`] frame.
    Request { from: Member, frame: Vec<u8> },
    /// These [`ringhold_request::forward_frame`] frames were not sent and never will be.
    Unsent { to: Member, frames: Vec<Vec<u8>> },
    /// A request connection ended. All unanswered requests to this member may or may not have
    /// arrived.
    Lost { to: Member },
    /// An outbound connection to a member is open and its queue has been flushed.
    ChannelOpen { to: Member, lane: Lane, connection: u64 },
    /// From now on, this inbound connection carries only replication messages.
    ReplicationOpen { connection: u64, from: Member },
    /// From now on, this inbound connection carries only [`ringhold_request::forward_frame`]
    /// frames.
    RequestsOpen { connection: u64, from: Member },
    /// A connection to a member was refused.
    Refused { member: Member },
    /// The process at a member's address closed the connection immediately, so it may be a
    /// different process.
    Rejected { member: Member },
    /// A replication connection to a member was re-established. Messages that were in flight are
    /// lost.
    Reopened { member: Member },
    /// A probe has finished.
    Probed {
        /// The member whose address was probed.
        member: Member,
        outcome: ProbeOutcome,
    },
    /// The peer uses a different protocol version, so the connection is unusable.
    VersionMismatch {
        connection: u64,
        /// The peer's version.
        version: u8,
    },
    /// Another process surveys this one. Reply on the same connection.
    Surveyed { connection: u64, caller: Box<NodeStatus> },
    /// A cluster recalls the node at this process's address. The recall is pending until the
    /// connection closes.
    Recalled { connection: u64, recall: Recall },
}

/// The peer connections of one node. The caller assigns ids below `outbound_id_first` to inbound
/// connections, and this type assigns ids from there upward to outbound ones.
#[derive(Debug)]
pub(crate) struct Peers {
    me: Option<Member>,
    nonce: u128,
    raft_id: RaftId,
    cluster: ClusterId,
    seeds: Vec<Arc<str>>,
    /// The addresses of restarted voters that have not registered again, each with the nonce that
    /// the map had for the voter at that time.
    moved: BTreeMap<RaftId, (Option<u128>, Arc<str>)>,
    links: BTreeMap<Target, Link>,
    outbound: BTreeMap<u64, Target>,
    accepted: BTreeMap<u64, Option<Accepted>>,
    probes: BTreeMap<Member, Instant>,
    contacts: Contacts,
    early_replies: EarlyReplies,
    next: u64,
    /// The last replication frame, whose buffer is shared with its decoded messages.
    buffer: Arc<Vec<u8>>,
}

/// An inbound connection that has sent its hello.
#[derive(Clone, Copy, Debug)]
struct Accepted {
    from: Sender,
    lane: Lane,
    opened_at: Instant,
}

impl Peers {
    /// Creates the connection state of a process with this `nonce`, `raft_id` (0 if it has none)
    /// and `seeds`. Outbound connections get ids from `outbound_id_first` upward.
    #[must_use]
    pub(crate) fn new(
        nonce: u128,
        raft_id: RaftId,
        seeds: Vec<Arc<str>>,
        outbound_id_first: u64,
    ) -> Self {
        Self {
            me: None,
            nonce,
            raft_id,
            cluster: ClusterId(0),
            seeds,
            moved: BTreeMap::new(),
            links: BTreeMap::new(),
            outbound: BTreeMap::new(),
            accepted: BTreeMap::new(),
            probes: BTreeMap::new(),
            contacts: Contacts::default(),
            early_replies: EarlyReplies::default(),
            next: outbound_id_first,
            buffer: Arc::default(),
        }
    }

    /// Updates this process's member id and the cluster map. Closes the connections to dead
    /// members, and those to members and seeds that were opened before this process registered.
    pub(crate) fn set_map(&mut self, me: Option<Member>, map: &Map, out: &mut Vec<PeerOutput>) {
        let is_new = self.me != me;
        self.me = me;
        self.cluster = map.cluster;
        let is_obsolete = |target: &Target| match *target {
            Target::Member(member, _) => is_new || !map.is_alive(member),
            Target::Seed(_) => me.is_some(),
            Target::Probe(_) | Target::Voter(_) | Target::Recall(_) => false,
        };
        let obsolete: Vec<Target> =
            self.links.keys().filter(|target| is_obsolete(target)).copied().collect();
        for target in obsolete {
            let Some(mut link) = self.links.remove(&target) else { continue };
            end_requests(target, &mut link, out);
            if let Some(connection) = link.connection {
                self.outbound.remove(&connection);
                out.push(PeerOutput::Close { connection });
            }
        }
    }

    /// Sets the cluster of a process that is not a member yet, so that other clusters reject its
    /// connections.
    pub(crate) fn set_cluster(&mut self, cluster: ClusterId) {
        self.cluster = cluster;
    }

    /// Sends Raft messages for `id` to `address` until the voter has registered again.
    pub(crate) fn set_voter_address(&mut self, id: RaftId, address: Arc<str>, map: &Map) {
        let nonce_of = |id| registration_of(id, map).map(|announced| announced.nonce);
        self.moved.retain(|id, (nonce, _)| nonce.is_some() && *nonce == nonce_of(*id));
        self.moved.insert(id, (nonce_of(id), address));
    }

    /// Sends a control message, looking up addresses in `map`.
    pub(crate) fn send_control(
        &mut self,
        now: Instant,
        to: Destination,
        control: &Control,
        map: &Map,
        out: &mut Vec<PeerOutput>,
    ) {
        let frame = control.to_bytes();
        match to {
            Destination::Member(member) => {
                self.relay_control(now, member, &frame, map, out);
                self.send_best_effort(now, Target::Member(member, Lane::Control), map, frame, out);
            }
            Destination::Seeds => {
                for seed in 0..self.seeds.len() {
                    self.send_best_effort(now, Target::Seed(seed), map, frame.clone(), out);
                }
            }
            Destination::Voter(id) => {
                self.send_best_effort(now, Target::Voter(id), map, frame, out);
            }
            Destination::Unregistered(connection) => {
                out.push(PeerOutput::Send { connection, frame });
            }
        }
    }

    /// Sends replication messages.
    pub(crate) fn send_data(
        &mut self,
        now: Instant,
        messages: Frames,
        map: &Map,
        out: &mut Vec<PeerOutput>,
    ) {
        for (channel, mut frame) in messages.into_frames() {
            let channel = self.share(now, channel, &mut frame);
            drop(self.send_to_member(now, channel, map, frame, out));
        }
    }

    /// Sends a [`ringhold_request::forward_frame`] frame, or emits [`PeerOutput::Unsent`] if that
    /// is impossible.
    pub(crate) fn send_request(
        &mut self,
        now: Instant,
        to: Member,
        frame: Vec<u8>,
        map: &Map,
        out: &mut Vec<PeerOutput>,
    ) {
        let unsent = if map.is_alive(to) {
            self.send_to_member(now, Channel { to, lane: Lane::Requests }, map, frame, out)
        } else {
            self.early_replies.keep(to, frame, map)
        };
        if let Err(frame) = unsent {
            out.push(PeerOutput::Unsent { to, frames: vec![frame] });
        }
    }

    /// Handles a frame that the caller rejected because the connection's send queue is full.
    pub(crate) fn on_send_queue_full(
        &self,
        connection: u64,
        frame: Vec<u8>,
        out: &mut Vec<PeerOutput>,
    ) {
        if let Some(&Target::Member(to, Lane::Requests)) = self.outbound.get(&connection) {
            out.push(PeerOutput::Unsent { to, frames: vec![frame] });
        }
    }

    /// Connects to a member's registered address on a separate connection, to identify the process
    /// there.
    pub(crate) fn probe(
        &mut self,
        now: Instant,
        member: Member,
        map: &Map,
        out: &mut Vec<PeerOutput>,
    ) {
        if self.probes.insert(member, now).is_none() {
            self.links.remove(&Target::Probe(member));
            self.dial(now, Target::Probe(member), map, out);
        }
    }

    /// Recalls a missing node, unless a recall is already in progress. See [`Recall`].
    pub(crate) fn recall(
        &mut self,
        now: Instant,
        node: NodeId,
        map: &Map,
        out: &mut Vec<PeerOutput>,
    ) {
        let target = Target::Recall(node);
        let link = self.links.get(&target);
        if link.is_some_and(|link| link.connection.is_some() || now < link.retry_at) {
            return;
        }
        // Drop the old link, since the node's address may have changed.
        self.links.remove(&target);
        if let Some(recall) = Recall::for_node(node, map) {
            self.send_best_effort(now, target, map, recall.to_bytes(), out);
        }
    }

    /// Resets the link after a recall has failed or ended.
    fn end_recall(&mut self, now: Instant, target: Target) {
        if let Some(link) = self.links.get_mut(&target) {
            let is_name = link.address.parse::<SocketAddr>().is_err();
            (link.connection, link.is_open) = (None, false);
            link.retry_at = if is_name { now.after(RECALL_BY_NAME_INTERVAL) } else { now };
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
        out: &mut Vec<PeerOutput>,
    ) -> Result<(), Vec<u8>> {
        let queued = match self.links.get_mut(&target) {
            Some(Link { connection: Some(connection), is_open: true, .. }) => {
                out.push(PeerOutput::Send { connection: *connection, frame });
                return Ok(());
            }
            Some(link) => link.enqueue(frame, target),
            None => {
                let Some(address) = self.address_of(target, map) else { return Err(frame) };
                self.links
                    .entry(target)
                    .or_insert_with(|| Link::new(address))
                    .enqueue(frame, target)
            }
        };
        self.dial(now, target, map, out);
        queued
    }

    /// Like [`Peers::send`], but drops the frame on failure. Used for messages that the protocol
    /// retransmits.
    fn send_best_effort(
        &mut self,
        now: Instant,
        target: Target,
        map: &Map,
        frame: Vec<u8>,
        out: &mut Vec<PeerOutput>,
    ) {
        drop(self.send(now, target, map, frame, out));
    }

    fn address_of(&self, target: Target, map: &Map) -> Option<Arc<str>> {
        match target {
            Target::Seed(seed) => self.seeds.get(seed).cloned(),
            Target::Member(member, _) | Target::Probe(member) => {
                map.node(member.node)?.announced.peer.0.first().cloned()
            }
            Target::Recall(node) => map.node(node)?.announced.peer.0.first().cloned(),
            Target::Voter(id) => {
                let announced = registration_of(id, map);
                match self.moved.get(&id) {
                    Some((nonce, address)) if *nonce == announced.map(|it| it.nonce) => {
                        Some(Arc::clone(address))
                    }
                    Some(_) | None => announced?.peer.0.first().cloned(),
                }
            }
        }
    }

    /// Connects to `target`, unless a connection exists, is being opened, or failed too recently.
    fn dial(&mut self, now: Instant, target: Target, map: &Map, out: &mut Vec<PeerOutput>) {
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
        self.outbound.insert(connection, target);
        let link = self.links.entry(target).or_insert_with(|| Link::new(Arc::clone(&address)));
        (link.connection, link.address) = (Some(connection), Arc::clone(&address));
        link.dialed_at = now;
        out.push(PeerOutput::Connect { connection, address });
    }

    /// Runs the timers for relays, reconnects and probes. Call every 10 ms.
    pub(crate) fn tick(&mut self, now: Instant, map: &Map, out: &mut Vec<PeerOutput>) {
        self.tick_relays(now, map, out);
        self.abandon_overtaken_dials(now, out);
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
            .filter(|(_, since)| now.since(**since) >= PROBE_TIMEOUT)
            .map(|(member, _)| *member)
            .collect();
        late.into_iter().for_each(|member| self.end_probe(member, ProbeOutcome::Unresponsive, out));
    }

    fn end_probe(&mut self, member: Member, outcome: ProbeOutcome, out: &mut Vec<PeerOutput>) {
        if let Some(link) = self.links.remove(&Target::Probe(member))
            && let Some(connection) = link.connection
            && self.outbound.remove(&connection).is_some()
        {
            out.push(PeerOutput::Close { connection });
        }
        if self.probes.remove(&member).is_some() {
            out.push(PeerOutput::Probed { member, outcome });
        }
    }

    /// Handles an established outbound connection by sending the hello and the queued frames.
    pub(crate) fn opened(&mut self, now: Instant, connection: u64, out: &mut Vec<PeerOutput>) {
        let Some(&target) = self.outbound.get(&connection) else {
            return out.push(PeerOutput::Close { connection });
        };
        let (to, lane) = match target {
            Target::Member(member, lane) => (Some(member), lane),
            Target::Seed(_) => (None, Lane::Control),
            Target::Probe(_) => (None, Lane::Probe),
            Target::Voter(_) => (None, Lane::Raft),
            Target::Recall(_) => (None, Lane::Recall),
        };
        let to_voter = if let Target::Voter(id) = target { id } else { RaftId(0) };
        let hello = Hello {
            version: PEER_VERSION,
            // The recalled process may belong to a different cluster.
            cluster: if lane == Lane::Recall { 0 } else { self.cluster.0 },
            from: self.me,
            to,
            from_voter: self.raft_id,
            to_voter,
            lane,
        };
        let Some(link) = self.links.get_mut(&target) else {
            return out.push(PeerOutput::Send { connection, frame: hello.to_bytes() });
        };
        link.is_open = true;
        (link.opened_at, link.wasted) = (now, Duration::ZERO);
        if lane == Lane::Recall {
            let frame = Recall::frame(&hello, &link.take_queue().concat());
            return out.push(PeerOutput::Send { connection, frame });
        }
        out.push(PeerOutput::Send { connection, frame: hello.to_bytes() });
        let was_lost = std::mem::take(&mut link.was_lost);
        for frame in link.take_queue() {
            out.push(PeerOutput::Send { connection, frame });
        }
        if let Target::Member(to, lane) = target
            && self.contacts.is_direct(to)
        {
            out.push(PeerOutput::ChannelOpen { to, lane, connection });
        }
        if was_lost
            && let Target::Member(member, Lane::Data | Lane::Stripe { .. } | Lane::Transfers) =
                target
        {
            out.push(PeerOutput::Reopened { member });
        }
    }

    /// Handles a refused outbound connection.
    pub(crate) fn refused(&mut self, now: Instant, connection: u64, out: &mut Vec<PeerOutput>) {
        let Some(target) = self.outbound.remove(&connection) else { return };
        match target {
            Target::Member(member, _) => out.push(PeerOutput::Refused { member }),
            Target::Probe(member) => return self.end_probe(member, ProbeOutcome::Refused, out),
            Target::Recall(_) => return self.end_recall(now, target),
            Target::Seed(_) | Target::Voter(_) => {}
        }
        if let Some(link) = self.links.get_mut(&target) {
            link.connection = None;
            link.retry_at = now.after(RECONNECT_DELAY);
            end_requests(target, link, out);
            drop(link.take_queue());
        }
    }

    /// Handles a connection that was closed by the peer, was reset, or failed to open.
    pub(crate) fn closed(
        &mut self,
        now: Instant,
        connection: u64,
        map: &Map,
        out: &mut Vec<PeerOutput>,
    ) {
        if let Some(Some(Accepted { from: Sender::Member(to), lane: Lane::Requests, .. })) =
            self.accepted.remove(&connection)
        {
            // The member's replies arrived on this connection.
            out.push(PeerOutput::Lost { to });
        }
        let Some(target) = self.outbound.remove(&connection) else { return };
        if let Target::Probe(member) = target {
            return self.end_probe(member, ProbeOutcome::Unresponsive, out);
        }
        if let Target::Recall(_) = target {
            return self.end_recall(now, target);
        }
        let Some(link) = self.links.get_mut(&target) else { return };
        end_requests(target, link, out);
        link.connection = None;
        let was_open = std::mem::take(&mut link.is_open);
        link.was_lost |= was_open;
        if was_open && now.since(link.opened_at) >= RECONNECT_DELAY {
            // Reconnect immediately, once. A refusal starts the failover without a timeout.
            self.dial(now, target, map, out);
        } else {
            link.retry_at = now.after(RECONNECT_DELAY);
            // Joining processes yield to members and voters.
            if !was_open && self.me.is_none() && !matches!(target, Target::Voter(_)) {
                link.back_off(now, self.raft_id.0);
            }
            if let (Target::Member(member, _), true) = (target, was_open) {
                out.push(PeerOutput::Rejected { member });
            }
        }
    }

    /// Returns the member whose replication messages arrive on `connection`, if there is one.
    pub(crate) fn replication_sender(&self, connection: u64) -> Option<Member> {
        let Accepted { from, lane, .. } = (*self.accepted.get(&connection)?)?;
        let Sender::Member(member) = from else { return None };
        matches!(lane, Lane::Data | Lane::Transfers).then_some(member)
    }

    /// Returns the member whose control messages arrive on `connection`, and since when.
    pub(crate) fn control_sender(&self, connection: u64) -> Option<(Member, Instant)> {
        let Accepted { from, lane, opened_at } = (*self.accepted.get(&connection)?)?;
        let Sender::Member(member) = from else { return None };
        (lane == Lane::Control).then_some((member, opened_at))
    }

    /// Registers an inbound connection.
    pub(crate) fn accepted(&mut self, connection: u64) {
        self.accepted.insert(connection, None);
    }

    /// Handles a received frame. An invalid frame closes its connection.
    pub(crate) fn received(
        &mut self,
        now: Instant,
        connection: u64,
        frame: &[u8],
        out: &mut Vec<PeerOutput>,
    ) {
        let outcome = match self.accepted.get(&connection) {
            Some(&Some(accepted)) => self.on_inbound_frame(now, accepted, frame, out),
            Some(None) => self.on_hello(now, connection, frame, out),
            None => match self.outbound.get(&connection) {
                Some(&target) => self.on_outbound_frame(now, connection, target, frame, out),
                // The frame was in flight when this node closed the connection.
                None => Ok(()),
            },
        };
        if outcome.is_err() {
            self.accepted.remove(&connection);
            // Clean up now, because the caller does not report the end of a connection that this
            // node closes.
            if let Some(target) = self.outbound.remove(&connection)
                && let Some(link) = self.links.get_mut(&target)
            {
                end_requests(target, link, out);
                (link.connection, link.is_open, link.was_lost) = (None, false, true);
                link.retry_at = now.after(RECONNECT_DELAY);
            }
            out.push(PeerOutput::Close { connection });
        }
    }

    /// Handles a frame on an inbound connection after its hello.
    fn on_inbound_frame(
        &mut self,
        now: Instant,
        accepted: Accepted,
        frame: &[u8],
        out: &mut Vec<PeerOutput>,
    ) -> Result<(), Malformed> {
        if let Sender::Member(member) = accepted.from {
            self.contacts.heard(now, member);
            if accepted.lane == Lane::Relay {
                return self.on_relay_frame(now, member, frame, out);
            }
        }
        on_frame(accepted, frame, &mut self.buffer, out)
    }

    /// Handles a frame on an outbound connection.
    fn on_outbound_frame(
        &mut self,
        now: Instant,
        connection: u64,
        target: Target,
        frame: &[u8],
        out: &mut Vec<PeerOutput>,
    ) -> Result<(), Malformed> {
        if let Some(version) = parse_version_mismatch(frame) {
            // The peer closes the connection after this reply.
            out.push(PeerOutput::VersionMismatch { connection, version });
            return Ok(());
        }
        if let Target::Probe(member) = target {
            let nonce = u128::from_bytes(frame)?;
            self.end_probe(member, ProbeOutcome::Replied { nonce }, out);
            return Ok(());
        }
        if let Target::Recall(_) = target {
            let malformed = Malformed::OutOfRange { field: "reply to a recall" };
            return if frame == RECALL_ACCEPTED { Ok(()) } else { Err(malformed) };
        }
        let control = Control::from_bytes(frame)?;
        if let Some(link) = self.links.get_mut(&target) {
            link.retry_at = now;
        }
        out.push(PeerOutput::Control { from: Sender::Unregistered(connection), control });
        Ok(())
    }

    /// Records traffic from a member that bypassed [`Peers::received`].
    pub(crate) fn heard(&mut self, now: Instant, member: Member) {
        self.contacts.heard(now, member);
    }
}

fn registration_of(id: RaftId, map: &Map) -> Option<&Registration> {
    map.nodes().map(|(_, record)| &record.announced).find(|announced| announced.raft_id == id.0)
}

/// Decodes a frame according to its lane.
fn on_frame(
    Accepted { from, lane, .. }: Accepted,
    frame: &[u8],
    buffer: &mut Arc<Vec<u8>>,
    out: &mut Vec<PeerOutput>,
) -> Result<(), Malformed> {
    match (lane, from) {
        (Lane::Control | Lane::Raft, _) => {
            let control = Control::from_bytes(frame)?;
            out.push(PeerOutput::Control { from, control });
        }
        (Lane::Data | Lane::Transfers, Sender::Member(from)) => {
            out.push(PeerOutput::Data { from, messages: messages_of(frame, buffer)? });
        }
        (Lane::Requests, Sender::Member(from)) => {
            out.push(match replication_in(frame) {
                Some(frame) => PeerOutput::Data { from, messages: messages_of(frame, buffer)? },
                None => PeerOutput::Request { from, frame: frame.to_vec() },
            });
        }
        (
            Lane::Data
            | Lane::Stripe { .. }
            | Lane::Transfers
            | Lane::Requests
            | Lane::Probe
            | Lane::Recall
            | Lane::Relay,
            _,
        ) => {
            return Err(Malformed::OutOfRange { field: "frame" });
        }
    }
    Ok(())
}

/// Reports which client requests are unsent or in doubt when the connection of `link` ends or fails
/// to open.
fn end_requests(target: Target, link: &mut Link, out: &mut Vec<PeerOutput>) {
    let Target::Member(to, Lane::Requests) = target else { return };
    let frames = link.take_requests();
    if !frames.is_empty() {
        out.push(PeerOutput::Unsent { to, frames });
    }
    if link.is_open {
        out.push(PeerOutput::Lost { to });
    }
}
