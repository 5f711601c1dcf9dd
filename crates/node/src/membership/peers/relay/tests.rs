//! Relay tests with three members on a simulated network, in which one link can be cut and one
//! member paused.

use std::collections::VecDeque;

use ringhold_cluster::control_message::Control;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::{Announcement, NodeName};
use ringhold_cluster::map::{ClusterId, Founding, Settings};
use ringhold_cluster::meta::membership::RaftId;
use ringhold_types::id::{Incarnation, MapIdx, NamespaceId};
use ringhold_types::slot::SLOTS;

use super::*;
use crate::forward_frame::{ForwardedRequest, Frame, Language, Outcome, ticket};
use crate::membership::controller::To;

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
    still: Option<usize>,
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
            Announcement::of(u128::from(number), u64::from(number), &(number - 1).to_string())
        };
        let name = |number: u8| NodeName::new(&format!("n{number}")).expect("the name is valid");
        let settings = Settings::STANDARD;
        let founding = Founding { cluster: ClusterId(7), hash_seed: 1, settings, slots: SLOTS };
        let mut map = Map::founded(founding, name(1), announced(1));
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
            let mut peers = Peers::new((number, RaftId(1)), Vec::new(), 1 << 32);
            peers.set_map(Some(me), &map, &mut Vec::new());
            let others = all.iter().copied().filter(|other| *other != me).collect();
            peers.set_contacts(now, (&others, &map), &mut Vec::new());
            peers
        });
        Self {
            peers: peers.collect(),
            map,
            members,
            ends: BTreeMap::new(),
            wire: VecDeque::new(),
            cut: None,
            still: None,
            now,
            requests: Default::default(),
            lost: [0; 3],
            unsent: Vec::new(),
        }
    }

    fn carry_out(&mut self, from: usize, out: Vec<PeerOut>) {
        for output in out {
            match output {
                PeerOut::Connect { connection, address } => {
                    let to: usize = address.parse().expect("addresses are member indexes");
                    let accepted = self.ends.len() as u64;
                    self.ends.insert((from, connection), (to, accepted));
                    self.ends.insert((to, accepted), (from, connection));
                    self.wire.push_back((from, to, Event::Accepted(accepted)));
                }
                PeerOut::Send { connection, frame } => {
                    let (to, end) = self.ends[&(from, connection)];
                    self.wire.push_back((from, to, Event::Frame(end, frame)));
                }
                PeerOut::Close { connection } => {
                    let (to, end) = self.ends[&(from, connection)];
                    self.wire.push_back((from, to, Event::Closed(end)));
                }
                PeerOut::PassOn { to, frame } => {
                    let mut more = Vec::new();
                    self.peers[from].pass_on(self.now, (to, frame), &self.map, &mut more);
                    self.carry_out(from, more);
                }
                PeerOut::Request { frame, .. } => self.requests[from].push(frame),
                // This test sends everything through `Peers` and never uses a connection directly.
                PeerOut::ChannelOpen { .. }
                | PeerOut::SlotsOpen { .. }
                | PeerOut::RequestsOpen { .. } => {}
                PeerOut::Lost { .. } => self.lost[from] += 1,
                PeerOut::Unsent { frames, .. } => self.unsent.extend(frames),
                PeerOut::Control { .. } | PeerOut::Reopened { .. } => {}
                PeerOut::Data { .. }
                | PeerOut::Refused { .. }
                | PeerOut::SentAway { .. }
                | PeerOut::Dialled { .. }
                | PeerOut::Followed { .. }
                | PeerOut::OtherVersion { .. }
                | PeerOut::Called { .. } => panic!("{output:?}"),
            }
        }
    }

    /// Delivers all events that are not blocked by the cut or the pause.
    fn deliver(&mut self) {
        let mut stuck = VecDeque::new();
        while let Some((from, to, event)) = self.wire.pop_front() {
            let is_cut = self.cut.is_some_and(|ends| ends == [from, to] || ends == [to, from]);
            if is_cut || self.still == Some(to) {
                stuck.push_back((from, to, event));
                continue;
            }
            let (peers, now, mut out) = (&mut self.peers[to], self.now, Vec::new());
            match event {
                Event::Accepted(connection) => {
                    peers.accepted(connection);
                    let (dialler, end) = self.ends[&(to, connection)];
                    self.wire.push_back((to, dialler, Event::Opened(end)));
                }
                Event::Opened(connection) => peers.opened(now, connection, &mut out),
                Event::Frame(connection, frame) => {
                    peers.received(now, connection, &frame, &mut out);
                }
                Event::Closed(connection) => peers.closed(now, connection, &self.map, &mut out),
            }
            self.carry_out(to, out);
        }
        self.wire = stuck;
    }

    /// Advances time. Every running member sends a message to all others once per
    /// [`HEARTBEAT_PERIOD`].
    fn pass(&mut self, time: Duration) {
        let end = self.now.after(time);
        while self.now < end {
            self.now = self.now.after(TICK);
            let is_beat = self
                .now
                .since(Instant(1 << 40))
                .as_millis()
                .is_multiple_of(HEARTBEAT_PERIOD.as_millis());
            for idx in (0..3).filter(|idx| self.still != Some(*idx)).collect::<Vec<_>>() {
                let mut out = Vec::new();
                let me = self.members[idx];
                for &to in self.members.iter().filter(|to| is_beat && **to != me) {
                    let what = (To::Member(to), &Control::WhoLeads);
                    self.peers[idx].send_control(self.now, what, &self.map, &mut out);
                }
                self.peers[idx].tick(self.now, &self.map, &mut out);
                self.carry_out(idx, out);
            }
            self.deliver();
        }
    }

    /// Sends a reply frame with this number from one member to another.
    fn ask(&mut self, from: usize, to: usize, number: u32) {
        let outcome = Outcome::Done(b"+OK\r\n");
        let answer = Frame::Answer { ticket: ticket(0, 1, number), map: MapIdx(0), outcome };
        let (mut out, to) = (Vec::new(), self.members[to]);
        let request = (to, answer.to_bytes());
        self.peers[from].send_request(self.now, request, &self.map, &mut out);
        self.carry_out(from, out);
    }

    fn numbers(&self, at: usize) -> Vec<u64> {
        let ticket = |bytes: &Vec<u8>| match Frame::from_bytes(bytes) {
            Ok(Frame::Answer { ticket, .. }) => ticket.0 & u64::from(u32::MAX),
            other => panic!("{other:?}"),
        };
        self.requests[at].iter().map(ticket).collect()
    }

    fn is_around(&self, from: usize, to: usize) -> bool {
        self.peers[from].contacts.members[&self.members[to]].is_around
    }
}

#[test]
fn two_members_whose_link_is_cut_talk_through_the_third() {
    let mut net = Net::new();
    net.pass(Duration::from_millis(200));
    net.cut = Some([0, 1]);
    net.pass(SILENT + SETTLED + 3 * HEARTBEAT_PERIOD);
    assert!(net.is_around(0, 1) && net.is_around(1, 0) && !net.is_around(0, 2));
    assert_eq!(
        (net.lost[0], net.lost[1], net.lost[2]),
        (1, 1, 0),
        "frames on the cut link are in doubt"
    );
    for number in 0..3 {
        net.ask(0, 1, number);
        net.ask(1, 0, number);
    }
    net.deliver();
    assert_eq!((net.numbers(1), net.numbers(0)), (vec![0, 1, 2], vec![0, 1, 2]));
}

#[test]
fn requests_are_taken_once_and_in_their_order_when_the_link_is_mended() {
    let mut net = Net::new();
    net.cut = Some([0, 1]);
    net.pass(2 * DETECT);
    let mut number = 0;
    let mut go_on = |net: &mut Net, time: Duration| {
        for _ in 0..time.as_millis() / TICK.as_millis() {
            net.ask(0, 1, number);
            number += 1;
            net.pass(TICK);
        }
    };
    go_on(&mut net, DETECT);
    assert!(net.is_around(0, 1));
    // Drop the frames sent to the relay, to force a retransmission.
    net.still = Some(2);
    go_on(&mut net, 2 * HEARTBEAT_PERIOD);
    let sent = net.wire.len();
    net.wire.retain(|(_, to, event)| *to != 2 || !matches!(event, Event::Frame(..)));
    assert!(net.wire.len() < sent);
    net.still = None;
    go_on(&mut net, HEARTBEAT_PERIOD);
    net.cut = None;
    go_on(&mut net, 2 * DETECT);
    assert!(!net.is_around(0, 1) && !net.is_around(1, 0), "relaying stops when the link heals");
    net.pass(DETECT);
    assert_eq!(net.numbers(1), (0..u64::from(number)).collect::<Vec<_>>());
}

#[test]
fn a_member_that_stood_still_is_reached_as_before() {
    for millis in (100..1500).step_by(70) {
        let mut net = Net::new();
        net.pass(Duration::from_millis(200));
        net.still = Some(1);
        net.pass(Duration::from_millis(millis));
        net.still = None;
        for _ in 0..100 {
            net.pass(TICK);
            assert!(!net.is_around(0, 1) && !net.is_around(1, 0), "after {millis} ms");
        }
        assert_eq!(net.lost, [0; 3]);
    }
}

#[test]
fn an_answer_waits_until_whoever_asked_is_reached_again() {
    let mut net = Net::new();
    net.cut = Some([0, 1]);
    net.ask(0, 1, 5);
    let dialled = |(end, _): (&(usize, u64), &(usize, u64))| (end.0 == 0).then_some(end.1);
    let connection = net.ends.iter().find_map(dialled).expect("a connection was attempted");
    let mut out = Vec::new();
    net.peers[0].closed(net.now, connection, &net.map, &mut out);
    net.carry_out(0, out);
    (net.cut, net.wire) = (None, VecDeque::new());
    net.pass(4 * HEARTBEAT_PERIOD);
    assert_eq!(net.numbers(1), [5]);
}

#[test]
fn who_dials_anew_lost_what_was_on_its_connection_before() {
    let mut net = Net::new();
    net.ask(0, 1, 1);
    net.deliver();
    assert_eq!((net.numbers(1), net.lost), (vec![1], [0; 3]));
    // The dialer's kernel drops the connection without the listener noticing.
    let dialled = |(end, _): (&(usize, u64), &(usize, u64))| (end.0 == 0).then_some(end.1);
    let connection = net.ends.iter().find_map(dialled).expect("a connection was opened");
    let mut out = Vec::new();
    net.now = net.now.after(HEARTBEAT_PERIOD);
    net.peers[0].closed(net.now, connection, &net.map, &mut out);
    net.carry_out(0, out);
    net.deliver();
    assert_eq!(net.lost, [1, 1, 0], "replies may be lost on both sides");
}

#[test]
fn requests_that_had_not_left_when_a_link_was_cut_are_given_back() {
    let mut net = Net::new();
    net.cut = Some([0, 1]);
    let (ticket, language) = (ticket(0, 1, 7), Language::Resp2);
    let bytes = b"PING\r\n";
    let (map, namespace, wants_loan) = (MapIdx(0), NamespaceId(0), false);
    let ask = ForwardedRequest { ticket, map, namespace, language, wants_loan, bytes };
    let (frame, to, mut out) =
        (Frame::ForwardedRequest(ask).to_bytes(), net.members[1], Vec::new());
    net.peers[0].send_request(net.now, (to, frame.clone()), &net.map, &mut out);
    net.carry_out(0, out);
    net.pass(2 * DETECT);
    assert_eq!(net.unsent, [frame]);
}
