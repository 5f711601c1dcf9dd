//! Runs one node's heartbeat schedule against peers that reply at once.

use ringhold_types::id::MapIdx;

use super::*;
use crate::failover::neighbors::permanent_peers;
use crate::leader::tests::{map_of, member};

struct Node {
    now: Instant,
    monitoring: Monitoring,
    heartbeats: Heartbeats,
    leases: Leases,
    dead: Option<Member>,
}

impl Node {
    /// Returns an idle node that shares slots with all others.
    fn among(nodes: u32) -> Self {
        let (map, now) = (map_of(nodes), Instant(0));
        let (mut monitoring, mut heartbeats) = (Monitoring::default(), Heartbeats::new(now));
        let all = (2..=nodes).map(member).collect();
        monitoring.set_peers(now, &all, permanent_peers(&map, member(1)), &mut heartbeats);
        let leases = Leases::default().for_map(&map);
        let mut node = Self { now, monitoring, heartbeats, leases, dead: None };
        node.run(1000);
        node
    }

    /// Advances time and returns the recipient of each heartbeat.
    fn run(&mut self, millis: u64) -> Vec<Member> {
        let status = LocalStatus { applied: MapIdx(1), is_low_on_memory: false };
        let mut recipients = Vec::new();
        for _ in 0..millis / 10 {
            self.now = self.now.after(Duration::from_millis(10));
            for (to, beat) in
                self.monitoring.tick(self.now, status, &self.leases, &mut self.heartbeats)
            {
                recipients.push(to);
                if let HeartbeatMessage::Request { id, idx, .. } = beat
                    && Some(to) != self.dead
                {
                    let reply = HeartbeatMessage::Reply { id, idx };
                    self.heartbeats.receive(self.now, to, reply, &self.leases, || idx);
                }
            }
        }
        recipients
    }
}

#[test]
fn idle_node_sends_as_many_heartbeats_among_256_nodes_as_among_17() {
    for nodes in [17, 64, 256] {
        let mut node = Node::among(nodes);
        assert_eq!(node.run(1000).len(), 90);
        assert_eq!(node.heartbeats.suspects(node.now).count(), 0);
    }
}

#[test]
fn lease_arrives_one_tick_after_a_read_and_is_renewed_only_while_used() {
    let (mut node, peer) = (Node::among(256), member(200));
    assert!(node.leases.held_until(peer) <= node.now);
    for _ in 0..300 {
        node.run(10);
        assert!(node.leases.held_until(peer) > node.now);
    }
    node.run(1100);
    assert!(!node.run(1000).contains(&peer));
}

#[test]
fn dead_dormant_peer_is_suspected_after_one_alert_unless_there_is_slack() {
    let (mut node, peer) = (Node::among(256), member(200));
    node.dead = Some(peer);
    node.monitoring.watch(node.now, peer, Reason::PeerInDoubt, &mut node.heartbeats);
    node.run(500);
    assert!(!node.heartbeats.is_suspect(node.now, peer));
    node.run(10);
    assert!(node.heartbeats.is_suspect(node.now, peer));
    node.heartbeats.set_slack(Duration::from_secs(1));
    assert!(!node.heartbeats.is_suspect(node.now, peer));
}

#[test]
fn sweep_finds_a_dead_dormant_peer_without_an_alert() {
    let (mut node, peer) = (Node::among(64), member(5));
    node.dead = Some(peer);
    node.run(6500);
    assert!(node.heartbeats.is_suspect(node.now, peer));
}

#[test]
fn ticks_that_slack_has_slowed_are_not_taken_for_stalls() {
    for (slack_ms, period_ms, is_suspected) in
        [(1000, 200, true), (0, 200, false), (1000, 400, false)]
    {
        let mut node = Node::among(64);
        let peer = node.heartbeats.peers().next().unwrap();
        node.dead = Some(peer);
        node.heartbeats.set_slack(Duration::from_millis(slack_ms));
        for _ in 0..20 {
            node.now = node.now.after(Duration::from_millis(period_ms - 10));
            node.run(10);
        }
        let case = format!("{slack_ms} ms of slack, a tick every {period_ms} ms");
        assert_eq!(node.heartbeats.is_suspect(node.now, peer), is_suspected, "{case}");
    }
}
