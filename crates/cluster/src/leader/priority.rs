//! Decides which migration steps go first (docs/design/migration.md, "Restarts").
//!
//! A draining node may be stopped at any moment, so its slots move in the order of the harm that
//! the stop would do: first the primary roles, which take no data transfer, then the slots that
//! would be lost or refuse writes, and then the rest. Only the rest is subject to the
//! [rebuild delay](super::rebuild). A node that saves a snapshot loses nothing when it stops, so
//! the delay applies to all of its slots.

use std::collections::BTreeSet;

use ringhold_types::id::Member;
use ringhold_types::slot::Slot;

use super::is_leaving;
use super::migration::{Step, step};
use super::room::Withheld;
use crate::map::node::NodeState;
use crate::map::slot_set::SlotSet;
use crate::map::{Map, SlotConfig};
use crate::replication::MigrationStep;

/// The most urgent work that draining nodes have left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DrainStage {
    /// Handing over slots that have an in-sync backup.
    Primaries,
    /// Copying slots that would be left with fewer than `min_insync` replicas, which is at least 1.
    SoleReplicas,
    /// Replacing the remaining replicas, if there are any.
    Rest,
}

impl DrainStage {
    /// Returns the stage of `map`, in which the `eligible` members stay.
    pub(super) fn of(map: &Map, eligible: &[Member]) -> Self {
        let stage = |config: &SlotConfig| {
            if backup_to_promote(map, config, eligible).is_some() {
                Self::Primaries
            } else if is_draining(map, config)
                && urgent_count(map, config, eligible) > 0
                && !config.isr.iter().any(|it| map.is_stopped(it.node))
            {
                Self::SoleReplicas
            } else {
                Self::Rest
            }
        };
        map.configs().map(|(config, _)| stage(config)).min().unwrap_or(Self::Rest)
    }
}

/// The conditions under which the next step of each slot is chosen.
pub(super) struct Priorities<'a> {
    pub(super) map: &'a Map,
    /// The members that may own slots.
    pub(super) eligible: &'a [Member],
    pub(super) stage: DrainStage,
    /// The members for which new replicas wait, unless they are urgent.
    pub(super) deferred: &'a BTreeSet<Member>,
    /// The slots that wait for the [return](super::returns) of a node.
    pub(super) awaited: &'a SlotSet,
    /// The transfers that would leave their receiver no [room](super::room) for clients.
    pub(super) withheld: &'a Withheld,
}

impl Priorities<'_> {
    /// Returns the next step of a slot toward `target_owners`, or `None` if it has to wait.
    pub(super) fn step(&self, slot: Slot, target_owners: &[Member]) -> Option<Step> {
        let Self { map, eligible, stage, deferred, awaited, withheld } = *self;
        let config = map.slot(slot);
        if let Some((primary, backup)) = backup_to_promote(map, config, eligible) {
            let to = target_owners.iter().copied().find(|owner| config.isr.contains(owner));
            let to = to.unwrap_or(backup);
            return Some(Step::Order(primary, MigrationStep::HandOver { to }));
        }
        let is_draining = is_draining(map, config);
        // No node returns for the replicas of a node that is being removed.
        let is_permanent = config.isr.iter().any(|member| {
            map.node(member.node).is_some_and(|record| record.state == NodeState::Leaving)
        });
        let is_running = |member: &Member| config.transfer_id_of(*member).is_some();
        let running_count = target_owners.iter().filter(|member| is_running(member)).count();
        let mut urgent_left = urgent_count(map, config, eligible).saturating_sub(running_count);
        let is_awaited = awaited.contains(slot) && urgent_left == 0 && !is_permanent;
        // The last replica must still be copied from a draining node that saves nothing.
        let is_kept = |it: &Member| eligible.contains(it) || map.is_stopped(it.node);
        // A claimant that has restarted is not eligible until the leader has heard from it.
        let is_back = |node| config.isr.iter().any(|it| it.node == node && eligible.contains(it));
        if urgent_left > 0 && config.isr.iter().any(is_kept) && !map.claimants(slot).all(is_back) {
            urgent_left = 0;
        }
        step(map, config, target_owners, |member| {
            let can_resync =
                map.retains(member.node, slot) && map.retention_to_load(*member).is_none();
            let is_claimed = map.claims().get(&member.node).is_some_and(|it| it.contains(slot));
            // Refusing writes is better than losing the entries.
            let has_room = withheld.get(member).is_none_or(|it| !it.contains(slot))
                || is_claimed
                || !config.isr.iter().any(is_kept);
            if can_resync || is_running(member) && has_room {
                true
            } else if is_awaited || !has_room {
                false
            } else if is_claimed {
                true
            } else if is_draining && stage == DrainStage::Primaries {
                false
            } else if urgent_left > 0 {
                urgent_left -= 1;
                true
            } else {
                let is_its_turn = !is_draining || stage == DrainStage::Rest;
                is_its_turn && (is_permanent || !deferred.contains(member))
            }
        })
    }
}

/// Returns whether a live draining member holds the slot.
fn is_draining(map: &Map, config: &SlotConfig) -> bool {
    config.isr.iter().any(|&member| map.is_alive(member) && is_leaving(map, member))
}

/// Returns the slot's primary and an eligible backup, if the primary is draining and has one.
fn backup_to_promote(
    map: &Map,
    config: &SlotConfig,
    eligible: &[Member],
) -> Option<(Member, Member)> {
    let primary = config.primary.filter(|&it| map.is_alive(it) && is_leaving(map, it))?;
    let backup = config.isr.iter().copied().find(|member| eligible.contains(member))?;
    Some((primary, backup))
}

/// Returns the number of replicas that the slot needs on eligible members to survive and to accept
/// writes.
fn urgent_count(map: &Map, config: &SlotConfig, eligible: &[Member]) -> usize {
    let staying = config.isr.iter().filter(|member| eligible.contains(member)).count();
    usize::from(map.settings.insync_min).min(eligible.len()).saturating_sub(staying)
}
