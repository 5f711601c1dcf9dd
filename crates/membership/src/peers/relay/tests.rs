//! Relay tests with three members on a simulated network, in which one link can be cut and one
//! member paused.

use std::collections::VecDeque;

use ringhold_cluster::control_message::Control;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::{NodeName, Registration};
use ringhold_cluster::map::{BootstrapParams, ClusterId, Settings};
use ringhold_cluster::meta::membership::RaftId;
use ringhold_request::forward_frame::{
    ClientProtocol, ForwardedRequest, Frame, Outcome, RequestMode, ticket,
};
use ringhold_types::id::{Incarnation, MapIdx, NamespaceId};
use ringhold_types::slot::SLOTS;

use super::*;
use crate::controller::Destination;

const TICK: Duration = Duration::from_millis(10);

/// An event delivered to a member.
#[derive(Debug)]
enum Event {
    Accepted(u64),
    Opened(u64),
    Frame(u64, Vec<u8>),
    Closed(u64),
}

struct Net {
    map: Map,
    members: Vec<Member>,
    peers: Vec<Peers>,
    /// Maps each end of a connection, as (member, connection id), to the other end.
    ends: BTreeMap<(usize, u64), (usize, u64)>,
    /// Events in flight, as (sender, receiver, event), in delivery order.
    wire: VecDeque<(usize, usize, Event)>,
    cut: Option<[usize; 2]>,
    paused: Option<usize>,
    now: Instant,
    /// The request frames that each member has received.
    requests: [Vec<Vec<u8>>; 3],
    /// How often each member was notified of requests in doubt.
    lost: [usize; 3],
    unsent: Vec<Vec<u8>>,
}

impl Net {
    fn new() -> Self {
        let announced = |number: u8| {
            Registration::of(u128::from(number), u64::from(number), &(number - 1).to_string())
        };
        let name = |number: u8| NodeName::new(&format!("n{number}")).expect("the name is valid");
        let settings = Settings::DEFAULT;
        let bootstrap =
            BootstrapParams { cluster: ClusterId(7), hash_seed: 1, settings, slots: SLOTS };
        let mut map = Map::bootstrap(bootstrap, name(1), announced(1));
        for number in [2, 3] {
            let announced = Box::new(announced(number));
            let register =
                Command::Register { name: name(number), after: Incarnation(0), announced };
            map.apply(MapIdx(u64::from(number)), 1, &[register]);
        }
        let members: Vec<Member> = map.members().collect();
        let now = Instant(1 << 40);
        let all: BTreeSet<Member> = members.iter().copied().collect();
        let peers = members.iter().zip(1..).map(|(&me, number)| {
            let mut peers = Peers::new(number, RaftId(1), Vec::new(), 1 << 32);
            peers.set_map(Some(me), &map, &mut Vec::new());
            let others = all.iter().copied().filter(|other| *other != me).collect();
            peers.set_contacts(now, &others, &map, &mut Vec::new());
            peers
        });
        Self {
            peers: peers.collect(),
            map,
            members,
            ends: BTreeMap::new(),
            wire: VecDeque::new(),
            cut: None,
            paused: None,
            now,
            requests: Default::default(),
            lost: [0; 3],
            unsent: Vec::new(),
        }
    }

    fn handle_outputs(&mut self, from: usize, out: Vec<PeerOutput>) {
        for output in out {
            match output {
                PeerOutput::Connect { connection, address } => {
                    let to: usize = address.parse().expect("addresses are member indexes");
                    let accepted = self.ends.len() as u64;
                    self.ends.insert((from, connection), (to, accepted));
                    self.ends.insert((to, accepted), (from, connection));
                    self.wire.push_back((from, to, Event::Accepted(accepted)));
                }
                PeerOutput::Send { connection, frame } => {
                    let (to, end) = self.ends[&(from, connection)];
                    self.wire.push_back((from, to, Event::Frame(end, frame)));
                }
                PeerOutput::Close { connection } => {
                    let (to, end) = self.ends[&(from, connection)];
                    self.wire.push_back((from, to, Event::Closed(end)));
                }
                PeerOutput::Relay { to, frame } => {
                    let mut more = Vec::new();
                    self.peers[from].relay(self.now, to, frame, &self.map, &mut more);
                    self.handle_outputs(from, more);
                }
                PeerOutput::Request { frame, .. } => self.requests[from].push(frame),
                // This test sends everything through `Peers` and never uses a connection directly.
                PeerOutput::ChannelOpen { .. }
                | PeerOutput::ReplicationOpen { .. }
                | PeerOutput::RequestsOpen { .. } => {}
                PeerOutput::Lost { .. } => self.lost[from] += 1,
                PeerOutput::Unsent { frames, .. } => self.unsent.extend(frames),
                PeerOutput::Control { .. } | PeerOutput::Reopened { .. } => {}
                PeerOutput::Data { .. }
                | PeerOutput::Refused { .. }
                | PeerOutput::Rejected { .. }
                | PeerOutput::Probed { .. }
                | PeerOutput::Surveyed { .. }
                | PeerOutput::VersionMismatch { .. }
                | PeerOutput::Recalled { .. } => panic!("{output:?}"),
            }
        }
    }

    /// Delivers all events that are not blocked by the cut or the pause.
    fn deliver(&mut self) {
        let mut stuck = VecDeque::new();
        while let Some((from, to, event)) = self.wire.pop_front() {
            let is_cut = self.cut.is_some_and(|ends| ends == [from, to] || ends == [to, from]);
            if is_cut || self.paused == Some(to) {
                stuck.push_back((from, to, event));
                continue;
            }
            let (peers, now, mut out) = (&mut self.peers[to], self.now, Vec::new());
            match event {
                Event::Accepted(connection) => {
                    peers.accepted(connection);
                    let (dialer, end) = self.ends[&(to, connection)];
                    self.wire.push_back((to, dialer, Event::Opened(end)));
                }
                Event::Opened(connection) => peers.opened(now, connection, &mut out),
                Event::Frame(connection, frame) => {
                    peers.received(now, connection, &frame, &mut out);
                }
                Event::Closed(connection) => peers.closed(now, connection, &self.map, &mut out),
            }
            self.handle_outputs(to, out);
        }
        self.wire = stuck;
    }

    /// Advances time. Every running member sends a message to all others once per
    /// [`HEARTBEAT_PERIOD`].
    fn advance(&mut self, time: Duration) {
        let end = self.now.after(time);
        while self.now < end {
            self.now = self.now.after(TICK);
            let is_beat = self
                .now
                .since(Instant(1 << 40))
                .as_millis()
                .is_multiple_of(HEARTBEAT_PERIOD.as_millis());
            for idx in (0..3).filter(|idx| self.paused != Some(*idx)).collect::<Vec<_>>() {
                let mut out = Vec::new();
                let me = self.members[idx];
                for &to in self.members.iter().filter(|to| is_beat && **to != me) {
                    let target = Destination::Member(to);
                    self.peers[idx].send_control(
                        self.now,
                        target,
                        &Control::LeaderQuery,
                        &self.map,
                        &mut out,
                    );
                }
                self.peers[idx].tick(self.now, &self.map, &mut out);
                self.handle_outputs(idx, out);
            }
            self.deliver();
        }
    }

    /// Sends a reply frame with this number from one member to another.
    fn send_reply(&mut self, from: usize, to: usize, number: u32) {
        let outcome = Outcome::Done(b"+OK\r\n");
        let reply = Frame::Reply { ticket: ticket(0, 1, number), map: MapIdx(0), outcome };
        let (mut out, to) = (Vec::new(), self.members[to]);
        self.peers[from].send_request(self.now, to, reply.to_bytes(), &self.map, &mut out);
        self.handle_outputs(from, out);
    }

    fn numbers(&self, at: usize) -> Vec<u64> {
        let ticket = |bytes: &Vec<u8>| match Frame::from_bytes(bytes) {
            Ok(Frame::Reply { ticket, .. }) => ticket.0 & u64::from(u32::MAX),
            other => panic!("{other:?}"),
        };
        self.requests[at].iter().map(ticket).collect()
    }

    fn is_relayed(&self, from: usize, to: usize) -> bool {
        self.peers[from].contacts.members[&self.members[to]].is_relayed
    }
}

#[test]
fn traffic_is_relayed_when_a_link_is_cut() {
    let mut net = Net::new();
    net.advance(Duration::from_millis(200));
    net.cut = Some([0, 1]);
    net.advance(DOUBT_AFTER + CUT_AFTER + 3 * HEARTBEAT_PERIOD);
    assert!(net.is_relayed(0, 1) && net.is_relayed(1, 0) && !net.is_relayed(0, 2));
    assert_eq!(
        (net.lost[0], net.lost[1], net.lost[2]),
        (1, 1, 0),
        "frames on the cut link are in doubt"
    );
    for number in 0..3 {
        net.send_reply(0, 1, number);
        net.send_reply(1, 0, number);
    }
    net.deliver();
    assert_eq!((net.numbers(1), net.numbers(0)), (vec![0, 1, 2], vec![0, 1, 2]));
}

#[test]
fn requests_arrive_once_and_in_order_when_the_link_heals() {
    let mut net = Net::new();
    net.cut = Some([0, 1]);
    net.advance(2 * DETECT);
    let mut number = 0;
    let mut send_for = |net: &mut Net, time: Duration| {
        for _ in 0..time.as_millis() / TICK.as_millis() {
            net.send_reply(0, 1, number);
            number += 1;
            net.advance(TICK);
        }
    };
    send_for(&mut net, DETECT);
    assert!(net.is_relayed(0, 1));
    // Drop the frames sent to the relay, to force a retransmission.
    net.paused = Some(2);
    send_for(&mut net, 2 * HEARTBEAT_PERIOD);
    let sent = net.wire.len();
    net.wire.retain(|(_, to, event)| *to != 2 || !matches!(event, Event::Frame(..)));
    assert!(net.wire.len() < sent);
    net.paused = None;
    send_for(&mut net, HEARTBEAT_PERIOD);
    net.cut = None;
    send_for(&mut net, 2 * DETECT);
    assert!(!net.is_relayed(0, 1) && !net.is_relayed(1, 0), "relaying stops when the link heals");
    net.advance(DETECT);
    assert_eq!(net.numbers(1), (0..u64::from(number)).collect::<Vec<_>>());
}

#[test]
fn paused_member_does_not_trigger_relaying() {
    for millis in (100..1500).step_by(70) {
        let mut net = Net::new();
        net.advance(Duration::from_millis(200));
        net.paused = Some(1);
        net.advance(Duration::from_millis(millis));
        net.paused = None;
        for _ in 0..100 {
            net.advance(TICK);
            assert!(!net.is_relayed(0, 1) && !net.is_relayed(1, 0), "after {millis} ms");
        }
        assert_eq!(net.lost, [0; 3]);
    }
}

#[test]
fn reply_stays_queued_until_the_requester_is_reachable() {
    let mut net = Net::new();
    net.cut = Some([0, 1]);
    net.send_reply(0, 1, 5);
    let outbound = |(end, _): (&(usize, u64), &(usize, u64))| (end.0 == 0).then_some(end.1);
    let connection = net.ends.iter().find_map(outbound).expect("a connection was attempted");
    let mut out = Vec::new();
    net.peers[0].closed(net.now, connection, &net.map, &mut out);
    net.handle_outputs(0, out);
    (net.cut, net.wire) = (None, VecDeque::new());
    net.advance(4 * HEARTBEAT_PERIOD);
    assert_eq!(net.numbers(1), [5]);
}

#[test]
fn reconnect_puts_requests_in_doubt_on_both_sides() {
    let mut net = Net::new();
    net.send_reply(0, 1, 1);
    net.deliver();
    assert_eq!((net.numbers(1), net.lost), (vec![1], [0; 3]));
    // The dialer's kernel drops the connection without the listener noticing.
    let outbound = |(end, _): (&(usize, u64), &(usize, u64))| (end.0 == 0).then_some(end.1);
    let connection = net.ends.iter().find_map(outbound).expect("a connection was opened");
    let mut out = Vec::new();
    net.now = net.now.after(HEARTBEAT_PERIOD);
    net.peers[0].closed(net.now, connection, &net.map, &mut out);
    net.handle_outputs(0, out);
    net.deliver();
    assert_eq!(net.lost, [1, 1, 0], "replies may be lost on both sides");
}

#[test]
fn queued_requests_are_returned_when_a_link_is_cut() {
    let mut net = Net::new();
    net.cut = Some([0, 1]);
    let (ticket, protocol) = (ticket(0, 1, 7), ClientProtocol::Resp2);
    let bytes = b"PING\r\n";
    let (map, namespace, mode) = (MapIdx(0), NamespaceId(0), RequestMode::Plain);
    let request = ForwardedRequest { ticket, map, namespace, protocol, mode, bytes };
    let (frame, to, mut out) =
        (Frame::ForwardedRequest(request).to_bytes(), net.members[1], Vec::new());
    net.peers[0].send_request(net.now, to, frame.clone(), &net.map, &mut out);
    net.handle_outputs(0, out);
    net.advance(2 * DETECT);
    assert_eq!(net.unsent, [frame]);
}
