//! Tests of the health counts when nodes die or leave and when slots are lost.

use ringhold_types::id::{Incarnation, MapIdx, Member, NodeId};
use ringhold_types::slot::{SLOTS, Slot};

use super::*;
use crate::leader::explain::{natural, reason};
use crate::map::command::{Batch, Command};
use crate::map::node::{Announcement, NodeName, NodeState};
use crate::map::slot_set::SlotSet;
use crate::map::{ClusterId, FOUNDER, Founding, Settings};

const ALL: usize = SLOTS as usize;
const SECOND: Member = Member { node: NodeId(2), incarnation: Incarnation(1) };

fn apply(map: &mut Map, command: Command) {
    map.apply(MapIdx(map.idx.0 + 1), 1, &[command]);
}

fn why(map: &Map, slot: Slot) -> String {
    reason(map, slot, &natural(map, slot))
}

/// Returns a map of two nodes that both hold every slot.
fn pair() -> Map {
    let (cluster, settings) = (ClusterId(1), Settings::STANDARD);
    let founding = Founding { cluster, hash_seed: 1, settings, slots: SLOTS };
    let name = |text| NodeName::new(text).expect("valid name");
    let mut map = Map::founded(founding, name("a"), Announcement::of(1, 1, "a:1"));
    assert_eq!(SlotCounts::of(&map).degraded, 0, "a single node is not degraded");
    let announced = Box::new(Announcement::of(2, 2, "b:1"));
    apply(&mut map, Command::Register { name: name("b"), after: Incarnation(0), announced });
    assert_eq!(SlotCounts::of(&map).degraded, ALL, "the second node has no replicas yet");
    let all = |as_of| Batch { slots: SlotSet::all(), as_of };
    let (batch, members) = (all(map.idx), vec![SECOND]);
    apply(&mut map, Command::SetFilling { batch, members, term: 1 });
    assert_eq!(SlotCounts::of(&map).moving, ALL);
    assert_eq!(why(&map, Slot::MIN), "a replica is being synced to b");
    let (batch, stint) = (all(map.idx), map.idx);
    apply(&mut map, Command::AddReplica { batch, by: FOUNDER, who: SECOND, transfer_id: stint });
    assert_eq!(
        SlotCounts::of(&map),
        SlotCounts { served: ALL, replicated: ALL, degraded: 0, moving: 0, resets: 0 }
    );
    map
}

#[test]
fn slots_miss_the_copies_of_a_dead_node_and_not_of_one_that_left() {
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
fn where_a_slot_is_has_a_reason() {
    let mut map = pair();
    let first = |member| {
        let is_it = |slot: &Slot| natural(&map, *slot).first() == Some(&member);
        Slot::all().find(is_it).expect("each node is first on the ring for some slot")
    };
    // The first node is the primary of every slot.
    assert_eq!(why(&map, first(FOUNDER)), "next on the ring");
    assert_eq!(
        why(&map, first(SECOND)),
        "next on the ring, b first; overridden to equalize shares or avoid moving primaries"
    );

    let settings = Settings { replicas: 1, ..map.settings };
    apply(&mut map, Command::SetCluster { settings });
    let of_second = Slot::all()
        .find(|slot| natural(&map, *slot) == [SECOND])
        .expect("the second node has a share of the ring");
    let batch = Batch { slots: SlotSet::all(), as_of: map.idx };
    apply(
        &mut map,
        Command::RemoveReplica { batch, by: FOUNDER, victim: SECOND, is_planned: true },
    );
    assert_eq!(
        why(&map, of_second),
        "next on the ring: b; overridden to equalize shares or avoid moving replicas"
    );
}

#[test]
fn slots_that_began_anew_are_counted() {
    let mut map = pair();
    apply(&mut map, Command::DeclareDead { member: SECOND, term: None });
    let one = |map: &Map| Batch { slots: [Slot::MIN].into_iter().collect(), as_of: map.idx };
    let batch = one(&map);
    apply(
        &mut map,
        Command::RemoveReplica { batch, by: FOUNDER, victim: SECOND, is_planned: false },
    );
    let batch = one(&map);
    apply(&mut map, Command::Resign { batch, by: FOUNDER });
    assert_eq!(SlotCounts::of(&map).resets, 0, "the slot is lost but not reset yet");
    assert_eq!(why(&map, Slot::MIN), "no node with a replica is alive");
    let batch = one(&map);
    apply(&mut map, Command::Reset { batch, to: FOUNDER, term: 1 });
    assert_eq!(SlotCounts::of(&map).resets, 1);
}
