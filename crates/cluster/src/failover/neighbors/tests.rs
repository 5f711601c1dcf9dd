//! Compares `peers` with a naive scan of every slot, on random maps.

use std::collections::BTreeSet;

use ringhold_types::id::{Incarnation, MapIdx, Member};
use ringhold_types::prng::Prng;
use ringhold_types::slot::{SLOTS, Slot};

use super::{NEIGHBORS, peers};
use crate::map::command::{Batch, Command};
use crate::map::node::{NodeName, Registration};
use crate::map::{BootstrapParams, ClusterId, Map, Settings, SlotConfig};

const TERM: u64 = 3;

/// Applies random commands to a map of up to fourteen nodes and passes some of the resulting maps
/// to `each`.
fn random_maps(seed: u64, mut each: impl FnMut(&Map)) {
    let mut prng = Prng::new(seed);
    let settings = Settings::DEFAULT;
    let name = |node: u64| NodeName::new(&format!("n{node}")).expect("the name is valid");
    let announced = |nonce: u64| Registration::of(nonce.into(), nonce, "peer");
    let bootstrap = BootstrapParams { cluster: ClusterId(1), hash_seed: 1, settings, slots: SLOTS };
    let mut map = Map::bootstrap(bootstrap, name(1), announced(1));
    for step in 0..400 {
        let node = 1 + prng.below(14);
        let commands = if step < 40 || prng.chance(1, 20) {
            let after =
                map.node_by_name(&name(node)).map_or(Incarnation(0), |(_, it)| it.incarnation);
            let announced = Box::new(announced(1000 + step));
            vec![Command::Register { name: name(node), after, announced }]
        } else {
            random_command(&map, &mut prng).into_iter().collect()
        };
        map.apply(MapIdx(map.idx.0 + 1), TERM, &commands);
        if prng.chance(1, 3) {
            each(&map);
        }
    }
}

fn random_command(map: &Map, prng: &mut Prng) -> Option<Command> {
    let first = u16::try_from(prng.below(SLOTS.into())).expect("below 2^16");
    let last = first.saturating_add(u16::try_from(prng.below(2000)).expect("below 2^16"));
    let slots = Slot::all().filter(|slot| (first..=last).contains(&slot.number())).collect();
    let batch = Batch { slots, as_of: map.idx };
    let config: &SlotConfig = map.slot(Slot::new(first)?);
    let mut one_of = |members: Vec<Member>| {
        let at = usize::try_from(prng.below(members.len().max(1) as u64))
            .expect("the index fits in usize");
        members.get(at).copied()
    };
    let (live, in_sync) = (one_of(map.members().collect())?, one_of(config.isr.to_vec())?);
    let syncing = one_of(config.transfer_targets.iter().map(|syncing| syncing.member).collect());
    let by = config.primary?;
    Some(match prng.below(8) {
        0 | 1 => Command::SetTransferTargets { batch, members: vec![live], term: TERM },
        2 | 3 => {
            let target = syncing?;
            Command::AddReplica { batch, by, target, transfer_id: config.transfer_id_of(target)? }
        }
        4 => Command::RemoveReplica { batch, by, victim: in_sync, is_planned: true },
        5 => Command::TakeOver { batch, by: in_sync },
        6 => Command::Reset { batch, to: live, term: TERM },
        _ => Command::HandOver { batch, by, to: in_sync },
    })
}

/// Returns the members that share a slot with `member` or are its neighbors.
fn naive(map: &Map, groups: &BTreeSet<Vec<Member>>, member: Member) -> BTreeSet<Member> {
    let members: Vec<Member> = map.members().collect();
    let mut peers = BTreeSet::new();
    if let Some(at) = members.iter().position(|other| *other == member) {
        let distance = |other: usize| at.abs_diff(other).min(members.len() - at.abs_diff(other));
        peers.extend(
            (0..members.len()).filter(|&it| distance(it) <= NEIGHBORS).map(|it| members[it]),
        );
    }
    for holders in groups {
        if holders.contains(&member) && map.is_alive(member) {
            peers.extend(holders.iter().copied().filter(|other| map.is_alive(*other)));
        }
    }
    peers.remove(&member);
    peers
}

/// Returns each distinct group of members that hold or receive a slot.
fn replica_groups(map: &Map) -> BTreeSet<Vec<Member>> {
    let group = |slot| {
        let config = map.slot(slot);
        let syncing = config.transfer_targets.iter().map(|syncing| syncing.member);
        config.isr.iter().copied().chain(syncing).collect()
    };
    Slot::all().map(group).collect()
}

#[test]
fn peers_match_a_naive_scan_of_all_slots() {
    for seed in 0..4 {
        let mut known = BTreeSet::new();
        random_maps(seed, |map| {
            known.extend(map.members());
            let groups = replica_groups(map);
            for &member in &known {
                assert_eq!(
                    peers(map, member),
                    naive(map, &groups, member),
                    "{member}, seed {seed}"
                );
            }
            let others = map.members().count().saturating_sub(1);
            for member in map.members() {
                assert!(
                    peers(map, member).len() >= others.min(8),
                    "{member} has too few observers"
                );
            }
        });
        assert!(known.len() > 14, "some nodes registered more than once");
    }
}
