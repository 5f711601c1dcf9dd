//! Tests of migration plans.

use alloc::vec::Vec;

use super::cluster::{Cluster, slot};
use super::small::{case, each_case};
use crate::owners::{NodeIdx, Owners};
use crate::plan::{Change, Move, Plan};

/// Applies a change step by step and calls `is_safe` after each step.
fn carry_out(owners: &mut Owners, change: &Change, is_safe: impl Fn(&Owners)) {
    for &node in change.add.iter() {
        assert!(owners.push(node), "an added node must not already hold the slot");
        is_safe(owners);
    }
    if let Some(primary) = change.primary {
        assert!(owners.contains(&primary), "the new primary must hold the slot");
        *owners = owners.with_primary(primary);
        is_safe(owners);
    }
    for &node in change.remove.iter() {
        assert_ne!(owners.primary(), Some(node), "the primary must not be removed");
        assert!(owners.remove(node));
        is_safe(owners);
    }
}

fn check(before: &Cluster, wanted: &[Owners]) {
    let plan = Plan::between(&before.owners, wanted);
    let mut owners = before.owners.clone();
    let mut lacking = usize::MAX;
    for change in &plan.changes {
        let slot = change.slot.index();
        let lacks = wanted[slot].len().saturating_sub(owners[slot].len());
        assert!(lacks <= lacking, "slots that lack the most replicas must come first");
        lacking = lacks;
        let least = before.owners[slot].len().min(wanted[slot].len());
        carry_out(&mut owners[slot], change, |now| assert!(now.len() >= least));
    }
    for (slot, wanted) in wanted.iter().enumerate() {
        assert_eq!(owners[slot].primary(), wanted.primary());
        assert!(owners[slot].len() == wanted.len(), "the slot must have all target owners");
        assert!(wanted.iter().all(|node| owners[slot].contains(node)));
    }
}

#[test]
fn plan_reaches_the_target_without_losing_redundancy() {
    each_case(|members, replicas| {
        let mut cluster = Cluster::new(60, replicas);
        check(&cluster.clone(), &cluster.owners);
        cluster.members = members[..4].to_vec();
        check(&cluster.clone(), &cluster.settle().owners);
        cluster.members.extend_from_slice(&members[4..]);
        check(&cluster.clone(), &cluster.settle().owners);
        // Remove two nodes at once. One of them is dead, so its replicas are lost.
        cluster.members[0].is_eligible = false;
        cluster.members[1].is_eligible = false;
        for owners in &mut cluster.owners {
            owners.remove(NodeIdx(0));
        }
        check(&cluster.clone(), &cluster.settle().owners);
    });
}

#[test]
fn plan_counts_match_placement_counts() {
    let mut cluster = Cluster::new(16_384, 2);
    cluster.members = case(2, 1);
    cluster.settle();
    cluster.members[1].is_eligible = false;
    let placed = cluster.place(&[]);
    let plan = Plan::between(&cluster.owners, &placed.owners);
    assert_eq!(plan.replicas_moved, placed.replicas.made);
    assert_eq!(plan.primaries_changed, placed.primaries.made);
}

#[test]
fn every_batch_is_spread_evenly_over_recipients() {
    let mut cluster = Cluster::new(16_384, 1);
    cluster.members = case(0, 0)[..3].to_vec();
    cluster.settle();
    cluster.members = case(0, 0);
    let plan = Plan::between(&cluster.owners, &cluster.place(&[]).owners);
    let mut received = [0u64; 6];
    for (idx, change) in plan.changes.iter().enumerate() {
        change.add.iter().for_each(|node| received[node.index()] += 1);
        let fair = (idx as u64 + 1) / 3;
        assert!(received[3..].iter().all(|&count| count.abs_diff(fair) <= 1), "{received:?}");
    }
}

#[test]
fn moves_pair_sources_with_destinations() {
    let owners = |nodes: &[u16]| -> Owners { nodes.iter().map(|&node| NodeIdx(node)).collect() };
    let check = |before: &[u16], after: &[u16], expected: &[(Option<u16>, Option<u16>)]| {
        let plan = Plan::between(&[owners(before)], &[owners(after)]);
        let moves: Vec<Move> = plan.changes.iter().flat_map(Change::moves).collect();
        let node = |number: Option<u16>| number.map(NodeIdx);
        let one = |&(from, to)| Move { slot: slot(0), from: node(from), to: node(to) };
        assert_eq!(moves, expected.iter().map(one).collect::<Vec<Move>>());
    };
    check(&[1, 2], &[1, 3], &[(Some(2), Some(3))]);
    check(&[1, 2], &[3, 4], &[(Some(1), Some(3)), (Some(2), Some(4))]);
    check(&[1], &[1, 3], &[(None, Some(3))]);
    check(&[1, 2, 3], &[3], &[(Some(1), None), (Some(2), None)]);
    check(&[1, 2], &[2, 1], &[]);
    check(&[1, 2], &[1, 2], &[]);
}
