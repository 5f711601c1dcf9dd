//! Tests of the health counts when nodes die or leave and when slots are lost.

use ringhold_types::id::{Incarnation, MapIdx, Member, NodeId};
use ringhold_types::slot::{SLOTS, Slot};

use super::*;
use crate::leader::explain::{reason, ring_owners};
use crate::map::command::{Batch, Command};
use crate::map::node::{NodeName, NodeState, Registration};
use crate::map::slot_set::SlotSet;
use crate::map::{BootstrapParams, ClusterId, FIRST_MEMBER, Settings};

const ALL: usize = SLOTS as usize;
const SECOND: Member = Member { node: NodeId(2), incarnation: Incarnation(1) };

fn apply(map: &mut Map, command: Command) {
    map.apply(MapIdx(map.idx.0 + 1), 1, &[command]);
}

fn explain(map: &Map, slot: Slot) -> String {
    reason(map, slot, &ring_owners(map, slot))
}

/// Returns a map of two nodes that both hold every slot.
fn pair() -> Map {
    let (cluster, settings) = (ClusterId(1), Settings::DEFAULT);
    let params = BootstrapParams { cluster, hash_seed: 1, settings, slots: SLOTS };
    let name = |text| NodeName::new(text).expect("valid name");
    let mut map = Map::bootstrap(params, name("a"), Registration::of(1, 1, "a:1"));
    assert_eq!(SlotCounts::of(&map).degraded, 0, "a single node is not degraded");
    let announced = Box::new(Registration::of(2, 2, "b:1"));
    apply(&mut map, Command::Register { name: name("b"), after: Incarnation(0), announced });
    assert_eq!(SlotCounts::of(&map).degraded, ALL, "the second node has no replicas yet");
    let all = |as_of| Batch { slots: SlotSet::all(), as_of };
    let (batch, members) = (all(map.idx), vec![SECOND]);
    apply(&mut map, Command::SetTransferTargets { batch, members, term: 1 });
    assert_eq!(SlotCounts::of(&map).moving, ALL);
    assert_eq!(explain(&map, Slot::MIN), "a replica is being synced to b");
    let (batch, transfer_id) = (all(map.idx), map.idx);
    apply(&mut map, Command::AddReplica { batch, by: FIRST_MEMBER, target: SECOND, transfer_id });
    assert_eq!(
        SlotCounts::of(&map),
        SlotCounts { served: ALL, replicated: ALL, degraded: 0, moving: 0, resets: 0 }
    );
    map
}

#[test]
fn crash_degrades_slots_but_graceful_leave_does_not() {
    let death = Command::DeclareDead { member: SECOND, term: None };
    let mut crashed = pair();
    apply(&mut crashed, death.clone());
    assert_eq!(SlotCounts::of(&crashed).degraded, ALL);
    assert_eq!(NodeCounts::of(&crashed), NodeCounts { alive: 1, dead: 1 });

    let mut left = pair();
    let (node, state) = (SECOND.node, NodeState::Draining);
    apply(&mut left, Command::SetNode { node, state, weight: Default::default() });
    apply(&mut left, death);
    assert_eq!(SlotCounts::of(&left).degraded, 0);
    assert_eq!(NodeCounts::of(&left), NodeCounts { alive: 1, dead: 0 });
}

#[test]
fn slot_placement_is_explained() {
    let mut map = pair();
    let first = |member| {
        let is_first = |slot: &Slot| ring_owners(&map, *slot).first() == Some(&member);
        Slot::all().find(is_first).expect("each node is first on the ring for some slot")
    };
    // The first node is the primary of every slot.
    assert_eq!(explain(&map, first(FIRST_MEMBER)), "next on the ring");
    assert_eq!(
        explain(&map, first(SECOND)),
        "next on the ring, b first; overridden to equalize shares or avoid moving primaries"
    );

    let settings = Settings { replicas: 1, ..map.settings };
    apply(&mut map, Command::SetCluster { settings });
    let of_second = Slot::all()
        .find(|slot| ring_owners(&map, *slot) == [SECOND])
        .expect("the second node has a share of the ring");
    let batch = Batch { slots: SlotSet::all(), as_of: map.idx };
    apply(
        &mut map,
        Command::RemoveReplica { batch, by: FIRST_MEMBER, victim: SECOND, is_planned: true },
    );
    assert_eq!(
        explain(&map, of_second),
        "next on the ring: b; overridden to equalize shares or avoid moving replicas"
    );
}

#[test]
fn slot_resets_are_counted() {
    let mut map = pair();
    apply(&mut map, Command::DeclareDead { member: SECOND, term: None });
    let one = |map: &Map| Batch { slots: [Slot::MIN].into_iter().collect(), as_of: map.idx };
    let batch = one(&map);
    apply(
        &mut map,
        Command::RemoveReplica { batch, by: FIRST_MEMBER, victim: SECOND, is_planned: false },
    );
    let batch = one(&map);
    apply(&mut map, Command::Resign { batch, by: FIRST_MEMBER });
    assert_eq!(SlotCounts::of(&map).resets, 0, "the slot is lost but not reset yet");
    assert_eq!(explain(&map, Slot::MIN), "no node with a replica is alive");
    let batch = one(&map);
    apply(&mut map, Command::Reset { batch, to: FIRST_MEMBER, term: 1 });
    assert_eq!(SlotCounts::of(&map).resets, 1);
}
