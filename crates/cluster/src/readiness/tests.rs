//! Tests of readiness and stop risks on small maps.

use ringhold_types::id::{Incarnation, MapIdx, NodeId};
use ringhold_types::slot::{SLOTS, Slot};

use super::*;
use crate::map::command::{Batch, Command};
use crate::map::node::{NodeName, Registration};
use crate::map::slot_set::SlotSet;
use crate::map::{BootstrapParams, ClusterId, Settings};

const ALL: usize = SLOTS as usize;
const NOW: Instant = Instant(1);

const fn member(node: u32) -> Member {
    Member { node: NodeId(node), incarnation: Incarnation(1) }
}

fn apply(map: &mut Map, command: Command) {
    map.apply(MapIdx(map.idx.0 + 1), 1, &[command]);
}

/// Returns a map of `count` nodes with Raft ids from 1, in which only the first holds data.
fn map_of(count: u64, settings: Settings) -> Map {
    let name = |node: u64| NodeName::new(&format!("n{node}")).unwrap();
    let announced = |node: u64| Registration::of(node.into(), node, "peer:1");
    let params = BootstrapParams { cluster: ClusterId(1), hash_seed: 1, settings, slots: SLOTS };
    let mut map = Map::bootstrap(params, name(1), announced(1));
    for node in 2..=count {
        let announced = Box::new(announced(node));
        apply(&mut map, Command::Register { name: name(node), after: Incarnation(0), announced });
    }
    map
}

/// Adds `target` to the in-sync set of `slots`.
fn sync(map: &mut Map, target: Member, slots: SlotSet) {
    let batch = Batch { slots: slots.clone(), as_of: map.idx };
    apply(map, Command::SetTransferTargets { batch, members: vec![target], term: 1 });
    let (batch, transfer_id) = (Batch { slots, as_of: map.idx }, map.idx);
    apply(map, Command::AddReplica { batch, by: member(1), target, transfer_id });
}

fn seen<'a>(map: &'a Map, node: u32, voters: &'a [u64]) -> Observation<'a> {
    let vote = if voters.contains(&node.into()) { Vote::Held } else { Vote::NotNeeded };
    Observation { map, me: member(node), has_quorum: true, voters, vote, suspects: &[] }
}

#[test]
fn single_node_is_ready_at_once_and_unsafe_to_stop() {
    let map = map_of(1, Settings::DEFAULT);
    let seen = seen(&map, 1, &[1]);
    assert_eq!(Readiness::default().check(NOW, &seen), Ok(()));
    let quorum = StopRisk::QuorumLost { left: 0, total: 1 };
    assert_eq!(seen.stop_risks(), [StopRisk::SoleReplica { slots: ALL }, quorum]);
}

#[test]
fn starting_node_waits_for_every_replica() {
    let (mut map, mut readiness) = (map_of(2, Settings::DEFAULT), Readiness::default());
    assert_eq!(readiness.check(NOW, &seen(&map, 2, &[])), Err(NotReady::Syncing { slots: ALL }));
    sync(&mut map, member(2), Slot::all().skip(1).collect());
    assert_eq!(readiness.check(NOW, &seen(&map, 2, &[])), Err(NotReady::Syncing { slots: 1 }));
    sync(&mut map, member(2), Slot::all().take(1).collect());
    assert_eq!(readiness.check(NOW, &seen(&map, 2, &[])), Ok(()));
}

#[test]
fn clients_are_sent_to_another_primary_only_once_it_is_ready() {
    let (mut map, mut peers) = (map_of(2, Settings::DEFAULT), PeerReadiness::default());
    sync(&mut map, member(2), Slot::all().take(1).collect());
    assert!(!peers.has_ready_primary(NOW, &seen(&map, 2, &[1]), Slot::MIN));
    sync(&mut map, member(2), Slot::all().skip(1).collect());
    assert!(peers.has_ready_primary(NOW, &seen(&map, 2, &[1]), Slot::MIN));
    assert!(!peers.has_ready_primary(NOW, &seen(&map, 1, &[1]), Slot::MIN), "it is this member");
}

#[test]
fn starting_node_waits_for_its_share_of_a_fully_replicated_cluster() {
    let mut map = map_of(3, Settings::DEFAULT);
    sync(&mut map, member(2), SlotSet::all());
    let result = Readiness::default().check(NOW, &seen(&map, 3, &[1, 2, 3]));
    assert!(matches!(result, Err(NotReady::Syncing { slots }) if slots > ALL / 2), "{result:?}");
}

#[test]
fn starting_node_is_ready_when_the_leader_gives_it_no_more_slots() {
    let (mut map, mut readiness) = (map_of(3, Settings::DEFAULT), Readiness::default());
    sync(&mut map, member(2), SlotSet::all());
    sync(&mut map, member(3), Slot::all().take(100).collect());
    let seen = seen(&map, 3, &[1, 2, 3]);
    assert!(matches!(readiness.check(NOW, &seen), Err(NotReady::Syncing { .. })));
    assert_eq!(readiness.check(NOW.after(SYNC_IDLE_MIN), &seen), Ok(()));
}

#[test]
fn third_node_waits_for_its_vote() {
    let mut map = map_of(3, Settings { replicas: 3, ..Settings::DEFAULT });
    sync(&mut map, member(2), SlotSet::all());
    sync(&mut map, member(3), SlotSet::all());
    let mut readiness = Readiness::default();
    // Raft id 9 is the node's previous process.
    for voters in [&[][..], &[1], &[1, 2, 9]] {
        assert_eq!(readiness.check(NOW, &seen(&map, 3, voters)), Err(NotReady::VotersChanging));
    }
    assert_eq!(readiness.check(NOW, &seen(&map, 3, &[1, 2, 3])), Ok(()));
}

#[test]
fn learner_among_four_nodes_waits_for_three_voters() {
    let mut map = map_of(4, Settings { replicas: 4, ..Settings::DEFAULT });
    (2..=4).for_each(|node| sync(&mut map, member(node), SlotSet::all()));
    let mut readiness = Readiness::default();
    let learner = Observation { vote: Vote::Pending, ..seen(&map, 4, &[1]) };
    assert_eq!(readiness.check(NOW, &learner), Err(NotReady::VotersChanging));
    assert_eq!(readiness.check(NOW, &seen(&map, 4, &[1, 2, 3])), Ok(()));
}

#[test]
fn non_voter_follows_the_leader_and_not_its_own_log() {
    let mut map = map_of(4, Settings { replicas: 4, ..Settings::DEFAULT });
    (2..=4).for_each(|node| sync(&mut map, member(node), SlotSet::all()));
    let mut readiness = Readiness::default();
    let without_log = Observation { vote: Vote::Pending, ..seen(&map, 4, &[]) };
    assert_eq!(readiness.check(NOW, &without_log), Err(NotReady::VotersChanging));
    // The log is from before the node lost its seat, and lists a process that is long gone.
    let outdated = Observation { vote: Vote::NotNeeded, ..seen(&map, 4, &[1, 4, 9]) };
    assert_eq!(readiness.check(NOW, &outdated), Ok(()));
}

#[test]
fn started_node_ignores_degraded_slots_but_not_quorum_loss() {
    let mut readiness = Readiness::default();
    assert_eq!(readiness.check(NOW, &seen(&map_of(1, Settings::DEFAULT), 1, &[1])), Ok(()));
    let degraded = map_of(2, Settings::DEFAULT);
    assert_eq!(readiness.check(NOW, &seen(&degraded, 1, &[1])), Ok(()));
    let cut_off = Observation { has_quorum: false, ..seen(&degraded, 1, &[1]) };
    assert_eq!(readiness.check(NOW, &cut_off), Err(NotReady::NoQuorum));
    assert_eq!(cut_off.stop_risks()[0], StopRisk::NoQuorum);
}

#[test]
fn stop_risks_count_replicas_and_voters_that_are_up() {
    let mut map = map_of(3, Settings { replicas: 3, insync_min: 2, ..Settings::DEFAULT });
    sync(&mut map, member(2), SlotSet::all());
    sync(&mut map, member(3), SlotSet::all());
    let healthy = seen(&map, 1, &[1, 2, 3]);
    assert_eq!(healthy.stop_risks(), []);
    assert_eq!(
        Observation { suspects: &[member(3)], ..healthy }.stop_risks(),
        [StopRisk::WritesBlocked { slots: ALL }, StopRisk::QuorumLost { left: 1, total: 3 }]
    );
    let alone = Observation { suspects: &[member(2), member(3)], ..healthy };
    assert_eq!(alone.stop_risks()[0], StopRisk::SoleReplica { slots: ALL });
}
