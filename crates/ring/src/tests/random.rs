//! Tests with larger, randomly generated rings.

use alloc::format;
use alloc::vec::Vec;

use ringhold_types::prng::Prng;

use super::cluster::{Cluster, Member, member};
use crate::owners::{NodeIdx, Owners};

/// The parameters of a random ring.
#[derive(Clone, Copy)]
struct Shape {
    nodes: u64,
    zones: u64,
    /// Maximum weight, in hundredths.
    weight_max: u64,
    replicas: u8,
}

const SHAPES: [Shape; 8] = [
    Shape { nodes: 1000, zones: 1, weight_max: 100, replicas: 2 },
    Shape { nodes: 1000, zones: 20, weight_max: 100, replicas: 3 },
    Shape { nodes: 700, zones: 3, weight_max: 150, replicas: 3 },
    Shape { nodes: 300, zones: 2, weight_max: 10_000, replicas: 3 },
    Shape { nodes: 100, zones: 100, weight_max: 400, replicas: 2 },
    Shape { nodes: 40, zones: 5, weight_max: 10_000, replicas: 4 },
    Shape { nodes: 17, zones: 3, weight_max: 1000, replicas: 2 },
    Shape { nodes: 9, zones: 9, weight_max: 100, replicas: 8 },
];

/// Generates a random node. Lower-numbered zones are more likely.
fn random_member(prng: &mut Prng, shape: Shape, idx: u64) -> Member {
    let Shape { zones, weight_max, .. } = shape;
    let zone = prng.below(zones).min(prng.below(zones));
    let hundredths = 100.max(weight_max - prng.below(weight_max));
    let hundredths = u16::try_from(hundredths).expect("valid weight");
    member(&format!("node-{idx}"), hundredths, &format!("zone-{zone}"))
}

#[test]
fn rings_of_up_to_a_thousand_nodes_keep_the_contract() {
    let mut prng = Prng::new(2026);
    for shape in SHAPES {
        let mut cluster = Cluster::new(16_384, shape.replicas);
        cluster.members =
            (0..shape.nodes).map(|idx| random_member(&mut prng, shape, idx)).collect();
        cluster.settle();
        for idx in 0..4 {
            if idx % 2 == 0 {
                cluster.add(random_member(&mut prng, shape, shape.nodes + idx));
            } else {
                let gone = prng.below(cluster.members.len() as u64);
                cluster.remove(usize::try_from(gone).expect("index fits in usize"));
            }
        }
    }
}

#[test]
fn large_ring_change_moves_within_5_percent_of_the_minimum() {
    let mut prng = Prng::new(7);
    for (nodes, zones) in [(10, 1), (30, 3), (100, 1), (100, 5), (1000, 1)] {
        let shape = Shape { nodes, zones, weight_max: 100, replicas: 2 };
        let mut cluster = Cluster::new(16_384, 2);
        cluster.members = (0..nodes).map(|idx| random_member(&mut prng, shape, idx)).collect();
        cluster.settle();
        let removed = cluster.remove(0);
        let added = cluster.add(random_member(&mut prng, shape, nodes));
        for placed in [removed, added] {
            let (made, min) = (placed.replicas.made, placed.replicas.min);
            assert!(
                made * 100 <= min * 105,
                "{:?} with {nodes} nodes in {zones} zones",
                placed.replicas
            );
            // The lower bound ignores that only an owner can become primary.
            let (made, min) = (placed.primaries.made, placed.primaries.min);
            assert!(made * 100 <= min * 110 + 100, "{:?} with {nodes} nodes", placed.primaries);
        }
    }
}

#[test]
fn movement_stays_near_minimal_over_a_thousand_changes() {
    let mut prng = Prng::new(1000);
    let mut cluster = Cluster::new(2048, 2);
    for idx in 0..1000 {
        let nodes = cluster.members.len() as u64;
        let placed = if nodes < 3 || (nodes < 20 && prng.chance(1, 2)) {
            cluster.add(member(&format!("node-{idx}"), 100, ""))
        } else {
            cluster.remove(usize::try_from(prng.below(nodes)).expect("index fits in usize"))
        };
        for count in [placed.replicas, placed.primaries] {
            assert!(
                count.made * 100 <= count.min * 105 + 100,
                "change {idx}: {placed:?}",
                placed = (placed.replicas, placed.primaries)
            );
        }
    }
}

#[test]
fn a_thousand_changes_of_weights_and_zones_keep_the_contract() {
    let mut prng = Prng::new(1001);
    let mut cluster = Cluster::new(1024, 3);
    for idx in 0..1000 {
        let nodes = cluster.members.len() as u64;
        let any =
            |prng: &mut Prng| usize::try_from(prng.below(nodes)).expect("index fits in usize");
        let newcomer = random_member(
            &mut prng,
            Shape { nodes: 0, zones: 5, weight_max: 1000, replicas: 0 },
            idx,
        );
        if nodes < 3 || (nodes < 20 && prng.chance(1, 3)) {
            cluster.add(newcomer);
        } else if prng.chance(1, 2) {
            let gone = any(&mut prng);
            cluster.remove(gone);
        } else {
            let changed = any(&mut prng);
            cluster.members[changed].hundredths = newcomer.hundredths;
            cluster.members[changed].zone = newcomer.zone;
            cluster.replicas = 1 + u8::try_from(prng.below(4)).expect("count fits in u8");
            cluster.settle();
        }
    }
}

#[test]
fn placement_is_independent_of_node_order() {
    let mut prng = Prng::new(3);
    for shape in [
        Shape { nodes: 50, zones: 4, weight_max: 1000, replicas: 3 },
        Shape { nodes: 5, zones: 1, weight_max: 100, replicas: 2 },
    ] {
        let mut cluster = Cluster::new(16_384, shape.replicas);
        cluster.members =
            (0..shape.nodes).map(|idx| random_member(&mut prng, shape, idx)).collect();
        cluster.settle();
        cluster.members.push(random_member(&mut prng, shape, shape.nodes));
        cluster.members[2].is_eligible = false;
        let placed = cluster.place(&[]);
        // Node `order[idx]` of the original list becomes node `idx` of the shuffled list.
        let mut order: Vec<usize> = (0..cluster.members.len()).collect();
        for last in (1..order.len()).rev() {
            order.swap(
                last,
                usize::try_from(prng.below(last as u64 + 1)).expect("index fits in usize"),
            );
        }
        let renumbered = |owners: &Owners| -> Owners {
            let place = |node: &NodeIdx| order.iter().position(|&old| old == node.index());
            owners.iter().filter_map(place).map(NodeIdx::at).collect()
        };
        let mut other = cluster.clone();
        other.members = order.iter().map(|&idx| cluster.members[idx].clone()).collect();
        other.owners = cluster.owners.iter().map(renumbered).collect();
        let expected: Vec<Owners> = placed.owners.iter().map(renumbered).collect();
        assert!(
            other.place(&[]).owners == expected,
            "the owners should be the same after renumbering"
        );
    }
}

#[test]
fn nothing_moves_when_nothing_changed() {
    let mut prng = Prng::new(4);
    for shape in SHAPES {
        let mut cluster = Cluster::new(16_384, shape.replicas);
        cluster.members =
            (0..shape.nodes.min(100)).map(|idx| random_member(&mut prng, shape, idx)).collect();
        let first = cluster.settle();
        let second = cluster.settle();
        assert!(first.owners == second.owners, "{cluster}");
    }
}
