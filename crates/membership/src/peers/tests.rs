//! Tests of connection setup and queueing.

use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::{NodeName, Registration};
use ringhold_cluster::map::{BootstrapParams, FIRST_MEMBER, Settings};
use ringhold_types::id::{Incarnation, MapIdx, NodeId};
use ringhold_types::slot::SLOTS;

use super::*;

fn name(text: &str) -> NodeName {
    NodeName::new(text).expect("the name is valid")
}

/// Registers incarnation `process` of node `b` at `address`.
fn register(map: &mut Map, process: u32, address: &str) {
    let announced = Box::new(Registration::of(process.into(), 2, address));
    let after = Incarnation(process - 1);
    let register = Command::Register { name: name("b"), after, announced };
    map.apply(MapIdx(map.idx.0 + 1), 1, &[register]);
}

/// Returns a map with the bootstrap node `a` and a node `b` at `b:1`.
fn two_nodes() -> Map {
    let bootstrap = BootstrapParams {
        cluster: ClusterId(1),
        hash_seed: 1,
        settings: Settings::DEFAULT,
        slots: SLOTS,
    };
    let mut map = Map::bootstrap(bootstrap, name("a"), Registration::of(1, 1, "a:1"));
    register(&mut map, 1, "b:1");
    map
}

#[test]
fn reconnect_uses_the_new_address_of_a_moved_member() {
    let mut map = two_nodes();
    let mut peers = Peers::new(1, RaftId(1), Vec::new(), 1 << 32);
    peers.set_map(Some(FIRST_MEMBER), &map, &mut Vec::new());
    let next = Member { node: NodeId(2), incarnation: Incarnation(2) };
    let attempt_connect = |peers: &mut Peers, now, map: &Map| {
        let mut out = Vec::new();
        peers.send_control(now, Destination::Member(next), &Control::LeaderQuery, map, &mut out);
        out.into_iter().find_map(|it| {
            let PeerOutput::Connect { connection, address } = it else { return None };
            Some((connection, address.to_string()))
        })
    };
    let (connection, address) =
        attempt_connect(&mut peers, Instant(1), &map).expect("a connection is attempted");
    assert_eq!(address, "b:1", "the map has only the old address");
    peers.refused(Instant(1), connection, &mut Vec::new());
    register(&mut map, 2, "b:2");
    peers.set_map(Some(FIRST_MEMBER), &map, &mut Vec::new());
    let again = attempt_connect(&mut peers, Instant(1).after(2 * RECONNECT_DELAY), &map);
    assert_eq!(again.map(|(_, address)| address).as_deref(), Some("b:2"));
}

#[test]
fn frames_queued_on_the_request_lane_are_all_sent() {
    let map = two_nodes();
    let other = map.members().last().expect("the node is registered");
    let mut peers = Peers::new(1, RaftId(1), Vec::new(), 1 << 32);
    let (mut out, now) = (Vec::new(), Instant(1));
    peers.set_map(Some(FIRST_MEMBER), &map, &mut out);
    let count = 5 * QUEUE_MAX;
    for number in 0..count {
        peers.send_request(now, other, number.to_le_bytes().to_vec(), &map, &mut out);
    }
    let [PeerOutput::Connect { connection, .. }] = out[..] else {
        panic!("expected one connection attempt: {out:?}")
    };
    out.clear();
    peers.opened(now, connection, &mut out);
    let sent = out.iter().filter_map(|it| {
        let PeerOutput::Send { frame, .. } = it else { return None };
        Some(&frame[..])
    });
    // The first frame is the hello.
    let expected = (0..count).map(usize::to_le_bytes);
    assert!(sent.skip(1).eq(expected.collect::<Vec<_>>().iter().map(|it| &it[..])));
}

#[test]
fn disconnect_closes_only_the_offenders_connections() {
    let mut peers = Peers::new(1, RaftId(1), Vec::new(), 1 << 32);
    let now = Instant(1);
    for (connection, node) in [(1, 2), (2, 3), (3, 2)] {
        let from = Some(Member { node: NodeId(node), incarnation: Incarnation(1) });
        let (version, cluster, to) = (PEER_VERSION, 0, None);
        let (from_voter, to_voter, lane) = (RaftId(0), RaftId(0), Lane::Control);
        let hello = Hello { version, cluster, from, to, from_voter, to_voter, lane };
        peers.accepted(connection);
        peers.received(now, connection, &hello.to_bytes(), &mut Vec::new());
    }
    let mut out = Vec::new();
    let from = Member { node: NodeId(2), incarnation: Incarnation(1) };
    peers.disconnect(Sender::Member(from), &mut out);
    assert!(matches!(
        out[..],
        [PeerOutput::Close { connection: 1 }, PeerOutput::Close { connection: 3 }]
    ));
}

#[test]
fn reply_to_a_newer_member_waits_for_the_map_that_lists_it() {
    let mut map = two_nodes();
    let mut peers = Peers::new(1, RaftId(1), Vec::new(), 1 << 32);
    let (mut out, now) = (Vec::new(), Instant(1));
    peers.set_map(Some(FIRST_MEMBER), &map, &mut out);
    let [old, new] = [1, 2].map(|it| Member { node: NodeId(2), incarnation: Incarnation(it) });
    peers.send_request(now, new, b"reply".to_vec(), &map, &mut out);
    register(&mut map, 2, "b:2");
    peers.send_early_replies(now, &map, &mut out);
    let [PeerOutput::Connect { connection, .. }] = out[..] else {
        panic!("expected one connection attempt: {out:?}")
    };
    peers.opened(now, connection, &mut out);
    assert!(out.iter().any(|it| matches!(it, PeerOutput::Send { frame, .. } if frame == b"reply")));
    peers.send_request(now, old, b"reply".to_vec(), &map, &mut out);
    assert!(matches!(out.last(), Some(PeerOutput::Unsent { .. })), "its predecessor is dead");
}
