//! Explains a slot's placement: its owners according to the ring alone, and the rule that overrode
//! them.

use ringhold_ring::node::Node;
use ringhold_ring::points::natural_owners;
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;

use super::migration::ring_node;
use crate::map::Map;

/// Returns the owners that `slot` would have by ring order alone: the next data nodes clockwise,
/// primary first.
///
/// Actual placement also equalizes shares and avoids moving replicas. This function builds a ring,
/// so do not call it on a hot path.
#[must_use]
pub fn ring_owners(map: &Map, slot: Slot) -> Vec<Member> {
    let data_nodes: Vec<_> =
        map.nodes().filter(|(_, record)| record.is_alive && record.is_live_data_node()).collect();
    let nodes: Vec<Node<'_>> = data_nodes.iter().map(|(_, record)| ring_node(record)).collect();
    let owners = natural_owners(&nodes, map.settings.replicas, slot).unwrap_or_default();
    let data_nodes = owners.iter().filter_map(|node| data_nodes.get(node.index()));
    data_nodes.map(|(id, record)| record.member(*id)).collect()
}

/// Returns a human-readable explanation of the placement of `slot`, given its [`ring_owners`]
/// owners.
#[must_use]
pub fn reason(map: &Map, slot: Slot, ring_owners: &[Member]) -> String {
    let config = map.slot(slot);
    let name = |member: &Member| {
        map.node(member.node).map_or_else(String::new, |record| record.name.as_str().to_owned())
    };
    let names = |members: &[Member]| members.iter().map(name).collect::<Vec<_>>().join(" and ");
    let syncing: Vec<Member> = config.transfer_targets.iter().map(|target| target.member).collect();
    let skipped: Vec<Member> =
        ring_owners.iter().filter(|member| !config.isr.contains(member)).copied().collect();
    let first = ring_owners.first().filter(|first| config.primary != Some(**first));
    if !config.isr.iter().any(|member| map.is_alive(*member)) {
        "no node with a replica is alive".to_owned()
    } else if !map.balancing.owners_of(slot).is_empty() {
        "moved by the balancer because of load or memory use".to_owned()
    } else if !syncing.is_empty() {
        format!("a replica is being synced to {}", names(&syncing))
    } else if !skipped.is_empty() {
        let names = names(&skipped);
        format!("next on the ring: {names}; overridden to equalize shares or avoid moving replicas")
    } else if let Some(first) = first {
        let name = name(first);
        format!(
            "next on the ring, {name} first; overridden to equalize shares or avoid moving \
             primaries"
        )
    } else {
        "next on the ring".to_owned()
    }
}
