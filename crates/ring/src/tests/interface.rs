//! Tests of the public interface: input validation, the standalone ring, routing, and hash
//! stability.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use ringhold_types::node::Weight;
use ringhold_types::slot::Slot;

use super::cluster::slot;
use crate::error::RingError;
use crate::fallback_order::{Need, route};
use crate::node::Node;
use crate::owners::{NodeIdx, OWNERS_MAX, Owners};
use crate::placement::{Override, Request, place};
use crate::points::{natural_owners, position};
use crate::ring::Ring;

fn node(name: &str) -> Node<'_> {
    Node { name, weight: Weight::ONE, zone: "", is_eligible: true }
}

#[test]
fn invalid_requests_are_rejected() {
    let present = alloc::vec![Owners::NONE; 16_384];
    let try_place = |nodes: &[Node<'_>], replicas: u8| {
        let request = Request { nodes, present: &present, replicas, overrides: &[] };
        place(&request).map(|placed| placed.replicas.made)
    };
    let long = "n".repeat(256);
    assert_eq!(try_place(&[], 2), Err(RingError::Empty));
    assert_eq!(try_place(&[Node { is_eligible: false, ..node("a") }], 2), Err(RingError::Empty));
    assert_eq!(
        try_place(&[node("a"), node("a")], 2),
        Err(RingError::DuplicateNode { name: "a".into() })
    );
    assert_eq!(try_place(&[node("")], 2), Err(RingError::NameLen { len: 0, max: 255 }));
    assert_eq!(try_place(&[node(&long)], 2), Err(RingError::NameLen { len: 256, max: 255 }));
    let zone = Node { zone: &long[..65], ..node("a") };
    assert_eq!(try_place(&[zone], 2), Err(RingError::ZoneLen { len: 65, max: 64 }));
    for replicas in [0, 9] {
        let error = RingError::ReplicasOutOfRange { replicas, max: 8 };
        assert_eq!(try_place(&[node("a")], replicas), Err(error));
    }
    let names: Vec<String> = (0..1025).map(|idx| format!("{idx}")).collect();
    let many: Vec<Node<'_>> = names.iter().map(|name| node(name)).collect();
    assert_eq!(try_place(&many, 1), Err(RingError::TooManyNodes { count: 1025, max: 1024 }));
    assert_eq!(try_place(&many[..1024], 1), Ok(16_384));
}

#[test]
fn unknown_owner_indices_are_rejected() {
    let nodes = [node("a")];
    let unknown_owner: Owners = [NodeIdx(1)].into_iter().collect();
    let mut present = alloc::vec![Owners::NONE; 16_384];
    let overrides = [Override { slot: slot(0), owners: unknown_owner, reason: "" }];
    let request = Request { nodes: &nodes, present: &present, replicas: 1, overrides: &overrides };
    let error = RingError::UnknownIndex { node: 1, nodes: 1 };
    assert_eq!(place(&request).map(drop), Err(error.clone()));
    present[5] = unknown_owner;
    let request = Request { nodes: &nodes, present: &present, replicas: 1, overrides: &[] };
    assert_eq!(place(&request).map(drop), Err(error));
    let request = Request { nodes: &nodes, present: &present[..9], replicas: 1, overrides: &[] };
    assert_eq!(place(&request).map(drop), Err(RingError::SlotCount { len: 9 }));
}

#[test]
fn owners_are_distinct_and_bounded() {
    let owners: Owners = (0..100).map(|node| NodeIdx(node % 50)).collect();
    let expected: Vec<NodeIdx> = (0..OWNERS_MAX).map(NodeIdx::at).collect();
    assert_eq!(*owners, expected[..]);
    let mut owners = owners;
    assert!(owners.remove(NodeIdx(3)) && !owners.remove(NodeIdx(3)));
    assert!(owners.push(NodeIdx(3)) && !owners.push(NodeIdx(3)));
    assert_eq!(owners.last(), Some(&NodeIdx(3)));
    assert_eq!(owners.len(), OWNERS_MAX);
}

#[test]
fn ring_is_unchanged_after_an_invalid_operation() {
    assert_eq!(Ring::new(0).map(drop), Err(RingError::ReplicasOutOfRange { replicas: 0, max: 8 }));
    let mut ring = Ring::new(2).expect("valid replica count");
    assert!(ring.locate(b"key").is_empty());
    ring.add_node("a", 1.0, "").expect("valid node");
    for weight in [0.0, 100.5, -1.0, f64::INFINITY] {
        let error = ring.add_node("b", weight, "").map(drop);
        assert_eq!(error, Err(RingError::WeightOutOfRange { weight }));
    }
    let error = RingError::DuplicateNode { name: "a".into() };
    assert_eq!(ring.add_node("a", 1.0, "").map(drop), Err(error));
    let error = RingError::UnknownNode { name: "b".into() };
    assert_eq!(ring.remove_node("b").map(drop), Err(error));
    assert_eq!(ring.node_count(), 1);
    assert_eq!(*ring.owners_of(Slot::MIN), Owners::from_iter([NodeIdx(0)]));
}

#[test]
fn removing_a_node_moves_only_its_own_slots() {
    let mut ring = Ring::new(2).expect("valid replica count");
    for name in ["a", "b", "c", "d"] {
        ring.add_node(name, 1.0, name).expect("valid node");
    }
    let names = |ring: &Ring, slot: Slot| -> Vec<String> {
        ring.owners_of(slot)
            .iter()
            .map(|&node| ring.name(node).expect("valid node index").into())
            .collect()
    };
    let before: Vec<Vec<String>> = Slot::all().map(|slot| names(&ring, slot)).collect();
    let plan = ring.remove_node("b").expect("the node exists");
    assert_eq!(plan.replicas_moved, 8192);
    for (slot, before) in Slot::all().zip(before) {
        let after = names(&ring, slot);
        assert_eq!(after.len(), 2);
        if !before.contains(&"b".into()) {
            assert_eq!(before.iter().filter(|name| after.contains(name)).count(), 2);
        }
    }
    assert_eq!(ring.locate(b"{tag}.a"), ring.locate(b"{tag}.b"));
    for name in ["a", "c", "d"] {
        ring.remove_node(name).expect("the node exists");
    }
    assert!(ring.locate(b"key").is_empty());
}

#[test]
fn ring_hash_is_stable() {
    // Changing these values would move every slot of a running cluster.
    assert_eq!(position(Slot::MIN), 0xE220_A839_7B1D_CDAF);
    assert_eq!(position(slot(1)), 0x910A_2DEC_8902_5CC1);
    let nodes = ["one", "two", "three", "four", "five"].map(node);
    let of = |number| natural_owners(&nodes, 2, slot(number)).map(|owners| owners.to_vec());
    let expected = |nodes: [u16; 2]| Ok(nodes.map(NodeIdx).to_vec());
    // Slots 0 and 255 are in the same run, and slot 256 starts the next.
    assert_eq!([of(0), of(255)], [[1, 4], [1, 4]].map(expected));
    assert_ne!(of(256), of(255));
}

#[test]
fn natural_owners_are_in_distinct_zones() {
    let nodes = [("a", "x"), ("b", "x"), ("c", "x"), ("d", "y")];
    let nodes = nodes.map(|(name, zone)| Node { zone, ..node(name) });
    for slot in Slot::all().step_by(100) {
        let owners = natural_owners(&nodes, 2, slot).expect("valid request");
        assert!(owners.len() == 2 && owners.contains(&NodeIdx(3)), "{owners:?}");
        assert_eq!(natural_owners(&nodes, 8, slot).expect("valid request").len(), 4);
    }
}

#[test]
fn route_tries_primary_then_backups_then_other_nodes() {
    let owners = [NodeIdx(4), NodeIdx(2), NodeIdx(7)];
    let others = [NodeIdx(0), NodeIdx(1)];
    let mut tried = Vec::new();
    while let Some(node) =
        route(&owners, &others, Need::Primary, |node| !tried.contains(&node) && node.0 != 2)
    {
        tried.push(node);
    }
    assert_eq!(tried, [4, 7, 0, 1].map(NodeIdx));
    let any = |number| route(&owners, &others, Need::AnyOwner(number), |_| true);
    assert_eq!([0, 1, 2, 3].map(any), [4, 2, 7, 4].map(|node| Some(NodeIdx(node))));
    let last = route(&owners, &others, Need::AnyOwner(2), |node| node.0 == 2);
    assert_eq!(last, Some(NodeIdx(2)), "the search wraps around to earlier owners");
    assert_eq!(route(&[], &[], Need::AnyOwner(9), |_| true), None);
}
