//! Gives returning nodes exactly the replicas that the cluster lacks.
//!
//! Placement nearly does that by itself. But it may round the shares differently than before, and
//! it leaves the balancer's overrides out of them, so it can also move replicas to the other nodes.
//! In a full cache, a restart would then evict their entries.

use std::collections::{BTreeMap, BTreeSet};

use ringhold_types::id::Member;
use ringhold_types::slot::Slot;

use super::migration::TargetOwners;
use crate::map::Map;
use crate::testing::coverage::mark;

/// Returns the members that a slot lacks, and whose nodes have saved or claimed it.
pub(super) fn returning_owners(map: &Map, slot: Slot) -> TargetOwners {
    let config = map.slot(slot);
    let next = map.next_snapshot_of(config);
    let saved = next.iter().chain(config.isr.iter().filter(|_| next.is_some())).map(|it| it.node);
    let held_count = config.isr.iter().filter(|it| map.is_data_member(**it)).count();
    let (mut nodes, mut owners) = (saved.chain(map.claimants(slot)), TargetOwners::new());
    while held_count + owners.len() < map.settings.replicas.into()
        && let Some(node) = nodes.next()
    {
        let member = map.node(node).filter(|it| it.is_live_data_node()).map(|it| it.member(node));
        owners.extend(member.filter(|it| !config.isr.contains(it) && !owners.contains(it)));
    }
    owners
}

/// Returns the owners that `slot` had before it lost replicas that `eligible` members retain, with
/// its primary first. Returns `None` if there are no such replicas.
pub(super) fn owners_before_failover(
    map: &Map,
    slot: Slot,
    eligible: &[Member],
) -> Option<TargetOwners> {
    let (config, replicas) = (map.slot(slot), usize::from(map.settings.replicas));
    let retainers =
        map.retainers(slot).filter_map(|node| eligible.iter().find(|it| it.node == node));
    let retainers: TargetOwners =
        retainers.filter(|it| !config.isr.contains(it)).copied().take(replicas - 1).collect();
    if retainers.is_empty() || map.is_lost(config) {
        return None;
    }
    // Replicas that have been rebuilt meanwhile come last in the in-sync set.
    let staying = config.isr.iter().copied().filter(|it| eligible.contains(it));
    let mut owners: TargetOwners =
        staying.take(replicas - retainers.len()).chain(retainers).collect();
    owners.sort_by_key(|owner| config.primary != Some(*owner));
    Some(owners)
}

/// Returns target owners that only add the missing replicas: on their [`returning_owners`], or else
/// on the one eligible member that holds and claims none. Returns `None` if the `placed` owners
/// should be used, because the members would not have their shares or a zone does not suit.
pub(super) fn restored_owners(
    map: &Map,
    eligible: &[Member],
    placed: &[TargetOwners],
) -> Option<Vec<TargetOwners>> {
    let has_claim = |member: &Member| map.claims().contains_key(&member.node);
    let is_empty = |member: &&Member| {
        !has_claim(member) && map.configs().all(|(config, _)| !config.isr.contains(member))
    };
    let empty = match eligible.iter().filter(is_empty).collect::<Vec<_>>()[..] {
        [&only] => Some(only),
        [] if eligible.iter().any(has_claim) => None,
        _ => return None,
    };
    let zone_of = |member: &Member| map.node(member.node).map(|record| &*record.announced.zone);
    let zone_count =
        |owners: &TargetOwners| owners.iter().map(zone_of).collect::<BTreeSet<_>>().len();
    let zone = empty.as_ref().and_then(zone_of).filter(|zone| !zone.is_empty());
    let mut restored = Vec::with_capacity(placed.len());
    for (slot, placed) in map.slots().zip(placed) {
        let config = map.slot(slot);
        let holders = config.isr.iter().copied().chain(returning_owners(map, slot));
        let mut owners: TargetOwners =
            holders.filter(|member| eligible.contains(member)).take(placed.len()).collect();
        if owners.len() < placed.len() {
            let is_zone_taken = zone.is_some() && owners.iter().any(|it| zone_of(it) == zone);
            if owners.len() + 1 < placed.len() || is_zone_taken {
                return None;
            }
            owners.push(empty.filter(|it| !owners.contains(it))?);
        } else if empty.is_none() && zone_count(&owners) < zone_count(placed) {
            return None;
        }
        // The primary is the placed one if that is an owner, or else the current one.
        owners.sort_by_key(|owner| (placed.first() != Some(owner), config.primary != Some(*owner)));
        restored.push(owners);
    }
    let is_rounding = |member: &Member| {
        replica_count(&restored, *member).abs_diff(replica_count(placed, *member)) <= 1
    };
    let has_shares = if map.balancing.overrides.is_empty() {
        eligible.iter().all(is_rounding)
    } else {
        let mut returning = eligible.iter().filter(|it| has_claim(it)).chain(&empty);
        returning.all(|member| is_near_share(map, eligible, &restored, *member))
    };
    has_shares.then(|| {
        mark("rebuild.restored");
        balance_primaries(&mut restored, placed);
        restored
    })
}

/// Promotes backups in `restored` so that each member approaches its number of primaries in
/// `placed`. Placement may have chosen the returning node's primaries among slots that it does not
/// get.
fn balance_primaries(restored: &mut [TargetOwners], placed: &[TargetOwners]) {
    let mut surplus = BTreeMap::<Member, i64>::new();
    for (owners, sign) in [(&*restored, 1), (placed, -1)] {
        for &primary in owners.iter().filter_map(|owners| owners.first()) {
            *surplus.entry(primary).or_default() += sign;
        }
    }
    for owners in restored {
        let surplus_of = |member: &Member| surplus.get(member).copied().unwrap_or(0);
        let Some(&from) = owners.first().filter(|it| surplus_of(it) > 0) else { continue };
        let backup = owners.iter().copied().enumerate().find(|(_, it)| surplus_of(it) < 0);
        let Some((at, to)) = backup else { continue };
        owners.swap(0, at);
        *surplus.entry(from).or_default() -= 1;
        *surplus.entry(to).or_default() += 1;
    }
}

fn replica_count(owners: &[TargetOwners], member: Member) -> u64 {
    owners.iter().filter(|owners| owners.contains(&member)).count() as u64
}

/// Returns whether `owners` give `member` its share by weight, to within a quarter. The upper
/// limit grows by the replicas that overrides assign to it.
fn is_near_share(map: &Map, eligible: &[Member], owners: &[TargetOwners], member: Member) -> bool {
    let weight_of = |member: &Member| {
        map.node(member.node).map_or(0, |record| u64::from(record.announced.weight.hundredths()))
    };
    let total = owners.iter().map(|owners| owners.len() as u64).sum::<u64>();
    let share = total * weight_of(&member) / eligible.iter().map(weight_of).sum::<u64>().max(1);
    let overrides = map.balancing.overrides.iter().filter(|it| it.owners.contains(&member.node));
    let pinned: u64 = overrides.map(|it| it.slots.len() as u64).sum();
    (share - share / 4..=share + share / 4 + pinned).contains(&replica_count(owners, member))
}
