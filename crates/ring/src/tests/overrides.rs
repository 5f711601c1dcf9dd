//! Tests of placement overrides.

use alloc::format;
use alloc::vec::Vec;

use ringhold_types::slot::Slot;

use super::cluster::{Cluster, member, slot};
use super::small::case;
use crate::owners::{NodeIdx, Owners};
use crate::placement::Override;

fn settled(replicas: u8) -> Cluster {
    let mut cluster = Cluster::new(16_384, replicas);
    cluster.members = case(0, 1);
    cluster.settle();
    cluster
}

fn pin(slot: Slot, owners: &[u16]) -> Override<'static> {
    let owners = owners.iter().map(|&node| NodeIdx(node)).collect();
    Override { slot, owners, reason: "a test" }
}

/// Returns the slots whose owners differ between the two lists.
fn changed(owners: &[Owners], others: &[Owners]) -> Vec<usize> {
    (0..owners.len()).filter(|&slot| owners[slot] != others[slot]).collect()
}

#[test]
fn overrides_apply_and_no_other_slot_moves() {
    let cluster = settled(2);
    let from_first = |number: &u16| {
        let owners = &cluster.owners[usize::from(*number)];
        owners.primary() == Some(NodeIdx(0)) && !owners.contains(&NodeIdx(5))
    };
    let slots: Vec<u16> = (0..16_384).filter(from_first).take(300).collect();
    let pins: Vec<Override<'_>> = slots.iter().map(|&number| pin(slot(number), &[5, 1])).collect();
    let placed = cluster.place(&pins);
    for &number in &slots {
        assert_eq!(*placed.owners[usize::from(number)], [NodeIdx(5), NodeIdx(1)]);
    }
    let expected: Vec<usize> = slots.iter().map(|&number| usize::from(number)).collect();
    assert_eq!(changed(&placed.owners, &cluster.owners), expected);
    // Running placement again changes nothing.
    let mut later = cluster.clone();
    later.owners.clone_from(&placed.owners);
    assert!(later.place(&pins).owners == placed.owners);
}

#[test]
fn pinned_primary_leaves_the_backups_to_placement() {
    let cluster = settled(3);
    let number = 77;
    let backup = cluster.owners[77][1];
    let placed = cluster.place(&[pin(slot(number), &[backup.0])]);
    assert_eq!(placed.owners[77].primary(), Some(backup));
    assert_eq!(placed.replicas.made, 0, "the backup already has a replica");
    assert_eq!(placed.primaries.made, 1);
    assert_eq!(changed(&placed.owners, &cluster.owners), [77]);
}

#[test]
fn ineligible_pinned_nodes_are_skipped() {
    let mut cluster = settled(2);
    cluster.members[3].is_eligible = false;
    let placed = cluster.place(&[pin(slot(9), &[3, 4])]);
    assert_eq!(placed.owners[9].primary(), Some(NodeIdx(4)));
    assert_eq!(placed.owners[9].len(), 2);
}

#[test]
fn last_override_of_a_slot_wins() {
    let cluster = settled(1);
    let placed = cluster.place(&[pin(slot(9), &[3]), pin(slot(9), &[4])]);
    assert_eq!(*placed.owners[9], [NodeIdx(4)]);
}

#[test]
fn overrides_beat_zones_and_slots_stay_fully_replicated() {
    let mut cluster = Cluster::new(16_384, 3);
    cluster.members = case(2, 4);
    cluster.settle();
    // Pin a third of all slots to nodes 0 and 3, which are in the same zone.
    let third = (0..16_384).step_by(3);
    let pins: Vec<Override<'_>> = third.map(|number| pin(slot(number), &[0, 3])).collect();
    let mut after = cluster.clone();
    after.owners = cluster.place(&pins).owners;
    for (number, owners) in after.owners.iter().enumerate() {
        assert_eq!(owners.len(), 3);
        if number % 3 == 0 {
            assert_eq!(owners[..2], [NodeIdx(0), NodeIdx(3)]);
        }
    }
    after.members[0].is_eligible = false;
    let placed = after.place(&pins);
    assert!(placed.owners.iter().all(|owners| owners.len() == 3 && !owners.contains(&NodeIdx(0))));
    // Without the overrides, the full contract holds again.
    after.settle();
}

#[test]
fn no_node_is_filled_above_its_share_after_overrides() {
    for (heavy, emptied) in [(5, 0), (0, 5), (2, 3), (3, 2)] {
        let mut cluster = Cluster::new(256, 2);
        cluster.members = (0..6).map(|idx| member(&format!("n{idx}"), 100, "")).collect();
        cluster.settle();
        // Pin half of one node's replicas where they are, and then empty another node.
        let held = (0..256).filter(|it| cluster.owners[usize::from(*it)].contains(&NodeIdx(heavy)));
        let pins: Vec<_> = held.take(40).map(|number| pin(slot(number), &[heavy])).collect();
        for owners in &mut cluster.owners {
            owners.remove(NodeIdx(emptied));
        }
        let [replicas, _] = cluster.loads(&cluster.place(&pins).owners);
        assert!(replicas.iter().all(|count| (85..=86).contains(count)), "{replicas:?}");
    }
}
