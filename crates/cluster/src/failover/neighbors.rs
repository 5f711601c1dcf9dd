//! Which members exchange heartbeats: those that hold a slot together, and neighbours in the order of nodes, so that
//! each has witnesses (section 6.5).

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use ringhold_types::id::Member;

use crate::map::{Map, SlotConfig};

/// Neighbours on each side. Nodes of one zone share no slot; up to nine members all are witnesses of one another none the less.
const NEIGHBOURS: usize = 4;

/// The members that `member` exchanges heartbeats with; none when it is not alive. Looks at each
/// configuration once, and at no more when all members are peers.
#[must_use]
pub fn peers(map: &Map, member: Member) -> BTreeSet<Member> {
    let members: Vec<Member> = map.members().collect();
    let mut are_peers = vec![false; members.len()];
    let Ok(own) = members.binary_search(&member) else { return BTreeSet::new() };
    for distance in 0..members.len().min(NEIGHBOURS + 1) {
        are_peers[(own + distance) % members.len()] = true;
        are_peers[(own + members.len() - distance) % members.len()] = true;
    }
    for (config, _) in map.configs() {
        if are_peers.iter().all(|is_peer| *is_peer) {
            break;
        }
        if !holders(config).any(|it| it == member) {
            continue;
        }
        for at in holders(config).filter_map(|other| members.binary_search(&other).ok()) {
            are_peers[at] = true;
        }
    }
    are_peers[own] = false;
    members.into_iter().zip(are_peers).filter(|(_, is_peer)| *is_peer).map(|(it, _)| it).collect()
}

/// Those that hold a slot or are being filled.
fn holders(config: &SlotConfig) -> impl Iterator<Item = Member> {
    config.isr.iter().copied().chain(config.filling.iter().map(|filling| filling.member))
}
