//! Migrates each slot to the owners that placement chose (sections 9 and 10).
//!
//! A slot moves in steps, none of which reduces its redundancy. First the new owner is synced and
//! added to the in-sync set. Then the primary hands over, if the plan names a different one.
//! Finally the surplus replica is removed. [`super::priority`] decides which steps go first.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrayvec::ArrayVec;
use ringhold_ring::node::Node;
use ringhold_ring::owners::{NodeIdx, Owners};
use ringhold_ring::placement::{Override, Placement, Request, place_first_slots, place_quickly};
use ringhold_types::id::Member;
use ringhold_types::limits::REPLICAS_MAX;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::pacing::Streams;
use super::priority::{DrainStage, Priorities};
use super::restore::{owners_before_failover, restored_owners, returning_owners};
use super::room::Withheld;
use super::{Groups, LeaderOutput, MigrationOrder};
use crate::map::command::{Batch, Command};
use crate::map::node::NodeRecord;
use crate::map::slot_set::SlotSet;
use crate::map::{Map, SlotConfig, TRANSFER_TARGETS_MAX};
use crate::replication::MigrationStep;

/// Pause per command or order before they are repeated, which bounds the leader's message rate.
const PAUSE_PER_STEP: Duration = Duration::from_micros(500);

/// The current migration plan.
///
/// Placement runs once per set of eligible nodes, and the result is cached. It depends on the
/// current owners, which change as soon as slots start to move, so running it again halfway could
/// redirect them.
#[derive(Debug)]
pub(super) struct MigrationPlan {
    /// The map that the plan is based on.
    map: Map,
    /// The map for which placement last ran. It lags during a batch of joins.
    placed: Map,
    /// Members that may own slots in this plan. Empty if there is no plan yet.
    eligible: Vec<Member>,
    /// Target owners of each slot.
    targets: Vec<TargetOwners>,
    /// The priorities that the steps were computed with.
    stage: DrainStage,
    deferred: BTreeSet<Member>,
    awaited: SlotSet,
    withheld: Withheld,
    /// The next step of each slot, and the slots grouped by step. Empty after a new placement.
    steps: Vec<Option<Step>>,
    groups: Groups<Step>,
    /// The steps as commands and orders. They are repeated until the map changes.
    commands: Vec<Command>,
    orders: Vec<MigrationOrder>,
    /// Whether `commands` and `orders` are outdated.
    is_output_stale: bool,
    emit_at: Instant,
    streams: Streams,
}

impl Default for MigrationPlan {
    fn default() -> Self {
        Self {
            map: Map::unknown(),
            placed: Map::unknown(),
            eligible: Vec::new(),
            targets: Vec::new(),
            stage: DrainStage::Rest,
            deferred: BTreeSet::new(),
            awaited: SlotSet::default(),
            withheld: Withheld::new(),
            steps: Vec::new(),
            groups: Groups::default(),
            commands: Vec::new(),
            orders: Vec::new(),
            is_output_stale: false,
            emit_at: Instant(0),
            streams: Streams::default(),
        }
    }
}

impl MigrationPlan {
    /// Returns the members that may own slots in this plan.
    pub(super) fn eligible(&self) -> &[Member] {
        &self.eligible
    }

    /// Returns the target owners of `slot`.
    pub(super) fn owners(&self, slot: Slot) -> &[Member] {
        self.targets.get(slot.index()).map_or(&[], |owners| owners)
    }

    /// Returns each slot with its target owners.
    pub(super) fn targets(&self) -> impl Iterator<Item = (Slot, &TargetOwners)> {
        Slot::all().zip(&self.targets)
    }

    /// Returns each replica that the plan has and `map` lacks.
    pub(super) fn incoming(&self, map: &Map) -> impl Iterator<Item = (Slot, Member)> {
        self.targets().flat_map(move |(slot, owners)| {
            let missing = owners.iter().filter(move |it| !map.slot(slot).isr.contains(it));
            missing.map(move |owner| (slot, *owner))
        })
    }

    /// Runs placement again if the nodes or the settings have changed or overrides have ended, and
    /// returns whether it did. Call [`MigrationPlan::poll`] next, with the same map.
    pub(super) fn update_targets(&mut self, map: &Map, eligible: Vec<Member>) -> bool {
        let owns_everything = |only: Member| {
            map.configs().all(|(config, _)| {
                config.isr[..] == [only]
                    && config.primary == Some(only)
                    && config.transfer_targets.is_empty()
            })
        };
        if eligible.is_empty() || matches!(eligible[..], [only] if owns_everything(only)) {
            // Nothing can move, so drop the plan, which takes two megabytes.
            if !self.eligible.is_empty() {
                *self = Self::default();
            }
            return false;
        }
        let is_new = eligible != self.eligible
            || map.settings != self.placed.settings
            || map.nodes != self.placed.nodes
            || map.ended_override_count(&self.map) > 0;
        if self.eligible.iter().any(|member| !eligible.contains(member)) {
            // Repairs must not wait for the pause after the previous plan's orders.
            self.emit_at = Instant(0);
        }
        if is_new {
            self.targets = target_owners(map, &eligible);
            (self.eligible, self.placed) = (eligible, map.clone());
            self.steps.clear();
        }
        is_new
    }

    /// Updates the steps that move slots toward their target owners. The members in
    /// `deferred` and the slots in `awaited` get only the new replicas that cannot wait.
    pub(super) fn poll(&mut self, map: &Map, deferred: &BTreeSet<Member>, awaited: SlotSet) {
        if self.eligible.is_empty() {
            return;
        }
        let older = self.map.clone();
        // Update only the slots that the balancer moved, without running placement again.
        if !self.steps.is_empty() && !Arc::ptr_eq(&map.balancing, &older.balancing) {
            for slot in map.balancing.changed_since(&older.balancing).iter() {
                self.apply_override(map, slot);
                self.update_step(map, slot);
            }
        }
        let stage = if self.steps.is_empty() || map.idx != older.idx {
            DrainStage::of(map, &self.eligible)
        } else {
            self.stage
        };
        let is_new = self.steps.is_empty()
            || stage != self.stage
            || *deferred != self.deferred
            || awaited != self.awaited
            || map.idx != older.idx && map.claims() != older.claims();
        if is_new {
            (self.stage, self.deferred) = (stage, deferred.clone());
            self.awaited = awaited;
            self.groups.clear();
            self.steps = vec![None; self.targets.len()];
            Slot::all().take(self.targets.len()).for_each(|slot| self.update_step(map, slot));
        } else {
            map.changed_since(&older).for_each(|slot| self.update_step(map, slot));
        }
        if is_new || map.idx != older.idx {
            self.map = map.clone();
            self.is_output_stale = true;
        }
    }

    /// Replaces the transfers that wait for [room](super::room). Call [`Self::poll`] first.
    pub(super) fn withhold(&mut self, map: &Map, withheld: Withheld) {
        if withheld == self.withheld {
            return;
        }
        let before = std::mem::replace(&mut self.withheld, withheld);
        let mut changed = SlotSet::default();
        before.values().chain(self.withheld.values()).for_each(|it| changed.extend(it));
        changed.iter().for_each(|slot| self.update_step(map, slot));
        self.is_output_stale = true;
    }

    /// Emits the steps as commands and orders, unless that was done too recently.
    pub(super) fn emit(&mut self, now: Instant, term: u64, out: &mut LeaderOutput) {
        if now < self.emit_at {
            return;
        }
        if std::mem::take(&mut self.is_output_stale) || self.streams.is_review_due(now) {
            self.rebuild_output(now, term);
        }
        let count = u32::try_from(self.commands.len() + self.orders.len()).unwrap_or(u32::MAX);
        self.emit_at = now.after(PAUSE_PER_STEP * count);
        out.commands.extend(self.commands.iter().cloned());
        out.orders.extend(self.orders.iter().cloned());
    }

    /// Puts the balancer's chosen owners first in a slot's target. The previous target owners fill
    /// the remaining positions, and replace a chosen backup whose zone already has a replica.
    fn apply_override(&mut self, map: &Map, slot: Slot) {
        let Some(target_owners) = self.targets.get_mut(slot.index()) else { return };
        let named = map.balancing.owners_of(slot).iter();
        let named = named.filter_map(|node| {
            let member = map.node(*node)?.member(*node);
            self.eligible.contains(&member).then_some(member)
        });
        let mut candidates = Vec::from_iter(named.take(target_owners.len()));
        let others = target_owners.iter().copied().filter(|member| !candidates.contains(member));
        candidates.extend(others.collect::<TargetOwners>());
        let zone_of = |member: &Member| map.node(member.node).map(|it| &it.announced.zone);
        let mut owners = TargetOwners::new();
        for _ in 0..target_owners.len() {
            let has_new_zone = |new| owners.iter().all(|it| zone_of(it) != zone_of(new));
            let idx = candidates.iter().position(has_new_zone).unwrap_or(0);
            owners.push(candidates.remove(idx));
        }
        *target_owners = owners;
    }

    /// Recomputes the next step of a slot.
    fn update_step(&mut self, map: &Map, slot: Slot) {
        let Some((target_owners, before)) =
            self.targets.get(slot.index()).zip(self.steps.get_mut(slot.index()))
        else {
            return;
        };
        let priorities = Priorities {
            map,
            eligible: &self.eligible,
            stage: self.stage,
            deferred: &self.deferred,
            awaited: &self.awaited,
            withheld: &self.withheld,
        };
        let next = priorities.step(slot, target_owners);
        if *before == next {
            return;
        }
        if let Some(step) = before
            && let Some(slots) = self.groups.get_mut(step)
        {
            slots.remove(slot);
        }
        if let Some(step) = &next {
            self.groups.entry(step.clone()).or_default().insert(slot);
        }
        *before = next;
    }

    /// Rebuilds the commands and orders from the grouped steps.
    fn rebuild_output(&mut self, now: Instant, term: u64) {
        let map = &self.map;
        self.groups.retain(|_, slots| !slots.is_empty());
        self.commands.clear();
        self.orders.clear();
        let transfers = || {
            let configs = map.configs().map(|(config, _)| config);
            configs.flat_map(|it| it.transfer_targets.iter().map(|to| (it.primary, to.member)))
        };
        let syncing: BTreeSet<Member> = transfers().map(|(_, target)| target).collect();
        let streams = transfers().filter_map(|(source, target)| Some((source?, target)));
        // A stream from or to a lost member makes no progress and must not delay the repair.
        let is_live = |it: &(Member, Member)| map.is_alive(it.0) && self.eligible.contains(&it.1);
        self.streams.update(now, streams.filter(is_live));
        for (step, slots) in &self.groups {
            // Requests for a slot wait during its hand-over, which is slow if the recipient is
            // still syncing other slots. Postpone the hand-over in that case, unless the primary is
            // leaving.
            if let Step::Order(primary, MigrationStep::HandOver { to }) = step
                && self.eligible.contains(primary)
                && syncing.contains(to)
            {
                continue;
            }
            let mut batch = Batch { slots: slots.clone(), as_of: map.idx };
            if let Step::Order(_, MigrationStep::Remove { victim }) = *step {
                let may_leave = |slot: &Slot| !map.has_last_files(map.slot(*slot), victim);
                batch.slots = slots.iter().filter(may_leave).collect();
                if batch.slots.is_empty() {
                    continue;
                }
            }
            match step {
                Step::Reset(to) => self.commands.push(Command::Reset { batch, to: *to, term }),
                Step::Sync(members) => {
                    for (members, slots) in self.streams.limit(now, map, slots, members) {
                        let batch = Batch { slots, as_of: map.idx };
                        self.commands.push(Command::SetTransferTargets { batch, members, term });
                    }
                }
                Step::Order(primary, action) => {
                    self.orders.push(MigrationOrder { primary: *primary, action: *action, batch });
                }
            }
        }
    }
}

/// The target owners of a slot, primary first.
pub(super) type TargetOwners = ArrayVec<Member, { REPLICAS_MAX as usize }>;

/// The next migration step of a slot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// Reset the slot to empty on this member.
    Reset(Member),
    /// Sync the slot to these members, in sorted order.
    Sync(ArrayVec<Member, TRANSFER_TARGETS_MAX>),
    /// Send this order to the slot's primary.
    Order(Member, MigrationStep),
}

/// Returns the next step of a slot. Of the target owners that lack the slot, only those for which
/// `may_sync` returns true become transfer targets.
pub(super) fn step(
    map: &Map,
    config: &SlotConfig,
    target_owners: &[Member],
    may_sync: impl FnMut(&Member) -> bool,
) -> Option<Step> {
    let &first = target_owners.first()?;
    if map.is_lost(config) {
        return Some(Step::Reset(first));
    }
    let missing = target_owners.iter().copied().filter(|member| !config.isr.contains(member));
    let mut transfer_targets: ArrayVec<Member, TRANSFER_TARGETS_MAX> =
        missing.clone().filter(may_sync).take(TRANSFER_TARGETS_MAX).collect();
    let is_set = transfer_targets.len() == config.transfer_targets.len()
        && transfer_targets.iter().all(|&member| config.transfer_id_of(member).is_some());
    if !is_set {
        transfer_targets.sort_unstable();
        return Some(Step::Sync(transfer_targets));
    }
    let primary = config.primary.filter(|&primary| map.is_alive(primary))?;
    if missing.count() > 0 {
        return None;
    }
    if primary != first {
        return Some(Step::Order(primary, MigrationStep::HandOver { to: first }));
    }
    let victim = config.isr.iter().copied().find(|member| !target_owners.contains(member))?;
    Some(Step::Order(primary, MigrationStep::Remove { victim }))
}

/// Converts a node record to a ring node that is eligible to own slots.
pub(super) fn ring_node(record: &NodeRecord) -> Node<'_> {
    Node {
        name: record.name.as_str(),
        weight: record.announced.weight,
        zone: &record.announced.zone,
        is_eligible: true,
    }
}

/// Runs placement from the current owners and returns the target owners of every slot.
pub(super) fn target_owners(map: &Map, eligible: &[Member]) -> Vec<TargetOwners> {
    let records: Vec<_> = map.nodes().filter(|(_, record)| record.is_alive).collect();
    let members: Vec<Member> = records.iter().map(|(id, record)| record.member(*id)).collect();
    let nodes: Vec<Node<'_>> = records
        .iter()
        .zip(&members)
        .map(|((_, record), member)| Node {
            is_eligible: eligible.contains(member),
            ..ring_node(record)
        })
        .collect();
    let index = |member: Member| {
        let at = members.iter().position(|other| *other == member)?;
        u16::try_from(at).ok().map(NodeIdx)
    };
    let present: Vec<Owners> = map
        .slots()
        .map(|slot| {
            if let Some(owners) = owners_before_failover(map, slot, eligible) {
                return owners.into_iter().filter_map(index).collect();
            }
            let config = map.slot(slot);
            let primary = config.primary.filter(|primary| config.isr.contains(primary));
            let transfer_targets =
                config.transfer_targets.iter().map(|transfer_targets| transfer_targets.member);
            let holders =
                primary.into_iter().chain(config.isr.iter().copied()).chain(transfer_targets);
            holders.chain(returning_owners(map, slot)).filter_map(index).collect()
        })
        .collect();
    let zone_of = |node: NodeIdx| nodes.get(node.index()).map(|node| node.zone);
    let zones: BTreeSet<&str> =
        nodes.iter().filter(|node| node.is_eligible).map(|node| node.zone).collect();
    let overrides: Vec<Override<'_>> = map
        .balancing
        .overrides
        .iter()
        .flat_map(|of| {
            let owners = of.owners.iter().filter_map(|node| {
                let at = records.iter().position(|(id, _)| id == node)?;
                u16::try_from(at).ok().map(NodeIdx)
            });
            let mut owners: Owners = owners.collect();
            let taken: BTreeSet<_> = owners.iter().map(|owner| zone_of(*owner)).collect();
            if taken.len() < owners.len().min(zones.len()) {
                // The override predates the current zones. Spreading replicas across zones takes
                // priority, so keep only its primary.
                owners = owners.primary().into_iter().collect();
            }
            of.slots.iter().map(move |slot| Override { slot, owners, reason: "" })
        })
        .collect();
    let request = Request {
        nodes: &nodes,
        present: &present,
        replicas: map.settings.replicas,
        overrides: &overrides,
    };
    let place = if map.is_large() { place_quickly } else { place_first_slots };
    let Ok(Placement { owners, .. }) = place(&request) else { return Vec::new() };
    let named = |owners: &Owners| {
        owners.iter().filter_map(|node| members.get(node.index()).copied()).collect()
    };
    let targets: Vec<TargetOwners> = owners.iter().map(named).collect();
    restored_owners(map, eligible, &targets).unwrap_or(targets)
}
