//! Migrates each slot to the owners that placement chose (sections 9 and 10).
//!
//! A slot moves in steps, none of which reduces its redundancy. First the new owner is synced and
//! added to the in-sync set. Then the primary hands over, if the plan names a different one.
//! Finally the surplus replica is removed.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrayvec::ArrayVec;
use ringhold_ring::node::Node;
use ringhold_ring::owners::{NodeIdx, Owners};
use ringhold_ring::placement::{Override, Placement, Request, place_some};
use ringhold_types::id::Member;
use ringhold_types::limits::REPLICAS_MAX;
use ringhold_types::slot::Slot;

use super::{Groups, LeadOut, MigrationOrder};
use crate::map::command::{Batch, Command};
use crate::map::node::NodeRecord;
use crate::map::{FILLING_MAX, Map, SlotConfig};
use crate::replication::Want;

/// The current migration plan.
///
/// Placement runs once per set of eligible nodes, and the result is cached. It depends on the
/// current owners, which change as soon as slots start to move, so running it again halfway could
/// redirect them.
#[derive(Debug)]
pub(super) struct Owning {
    /// The map that the plan is based on.
    map: Map,
    /// Members that may own slots in this plan. Empty if there is no plan yet.
    eligible: Vec<Member>,
    /// Target owners of each slot.
    goal: Vec<Wanted>,
    /// The next step of each slot, and the slots grouped by step.
    steps: Vec<Option<Step>>,
    groups: Groups<Step>,
    /// The steps as commands and orders. They are repeated until the map changes.
    commands: Vec<Command>,
    wishes: Vec<MigrationOrder>,
}

impl Default for Owning {
    /// Creates an empty plan.
    fn default() -> Self {
        Self {
            map: Map::unknown(),
            eligible: Vec::new(),
            goal: Vec::new(),
            steps: Vec::new(),
            groups: Groups::default(),
            commands: Vec::new(),
            wishes: Vec::new(),
        }
    }
}

impl Owning {
    /// Updates the plan and emits the commands and orders that move slots toward their target
    /// owners.
    pub(super) fn look(
        &mut self,
        (map, term): (&Map, u64),
        is_there: impl Fn(Member) -> bool,
        out: &mut LeadOut,
    ) {
        let eligible: Vec<Member> = map
            .nodes()
            .filter(|(_, record)| record.takes_data())
            .map(|(id, record)| record.member(id))
            .filter(|&member| is_there(member))
            .collect();
        if eligible.is_empty() {
            return;
        }
        if let [only] = eligible[..]
            && map.configs().all(|(config, _)| {
                config.isr[..] == [only]
                    && config.primary == Some(only)
                    && config.filling.is_empty()
            })
        {
            // A single node already owns every slot, so drop the plan, which takes two megabytes.
            if !self.eligible.is_empty() {
                *self = Self::default();
            }
            return;
        }
        let is_new = eligible != self.eligible
            || map.settings != self.map.settings
            || map.nodes != self.map.nodes;
        if is_new {
            self.goal = wanted(map, &eligible);
            self.eligible = eligible;
            self.groups.clear();
            self.steps = vec![None; self.goal.len()];
            Slot::all().take(self.goal.len()).for_each(|slot| self.take_step(map, slot));
        } else {
            let older = self.map.clone();
            // Update only the slots that the balancer moved, without running placement again.
            if !Arc::ptr_eq(&map.balancing, &older.balancing) {
                for slot in map.balancing.changed_since(&older.balancing).iter() {
                    self.override_goal(map, slot);
                    self.take_step(map, slot);
                }
            }
            map.changed_since(&older).for_each(|slot| self.take_step(map, slot));
        }
        if is_new || map.idx != self.map.idx {
            self.map = map.clone();
            self.say((map, term));
        }
        out.commands.extend(self.commands.iter().cloned());
        out.wishes.extend(self.wishes.iter().cloned());
    }

    /// Puts the balancer's chosen owners first in a slot's target. The previous target owners fill
    /// the remaining positions.
    fn override_goal(&mut self, map: &Map, slot: Slot) {
        let Some(wanted) = self.goal.get_mut(slot.index()) else { return };
        let named = map.balancing.owners_of(slot).iter();
        let named = named.filter_map(|node| {
            let member = map.node(*node)?.member(*node);
            self.eligible.contains(&member).then_some(member)
        });
        let mut owners: Wanted = named.take(wanted.len()).collect();
        let others = wanted.iter().copied().filter(|member| !owners.contains(member));
        let others: Wanted = others.collect();
        owners.extend(others.into_iter().take(wanted.len().saturating_sub(owners.len())));
        *wanted = owners;
    }

    /// Recomputes the next step of a slot.
    fn take_step(&mut self, map: &Map, slot: Slot) {
        let Some((wanted, before)) =
            self.goal.get(slot.index()).zip(self.steps.get_mut(slot.index()))
        else {
            return;
        };
        let next = step(map, map.slot(slot), wanted);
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
    fn say(&mut self, (map, term): (&Map, u64)) {
        self.groups.retain(|_, slots| !slots.is_empty());
        self.commands.clear();
        self.wishes.clear();
        let is_being_filled = |member: Member| {
            map.configs().any(|(config, _)| config.transfer_id_of(member).is_some())
        };
        for (step, slots) in &self.groups {
            // Requests for a slot wait during its hand-over, which is slow if the recipient is
            // still syncing other slots. Postpone the hand-over in that case, unless the primary is
            // leaving.
            if let Step::Wish(primary, Want::HandOver { to }) = step
                && self.eligible.contains(primary)
                && is_being_filled(*to)
            {
                continue;
            }
            let batch = Batch { slots: slots.clone(), as_of: map.idx };
            match step {
                Step::Reset(to) => self.commands.push(Command::Reset { batch, to: *to, term }),
                Step::Fill(members) => {
                    let members = members.to_vec();
                    self.commands.push(Command::SetFilling { batch, members, term });
                }
                Step::Wish(primary, want) => {
                    self.wishes.push(MigrationOrder { primary: *primary, want: *want, batch });
                }
            }
        }
    }
}

/// The target owners of a slot, primary first.
pub(super) type Wanted = ArrayVec<Member, { REPLICAS_MAX as usize }>;

/// The next migration step of a slot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// Reset the slot to empty on this member.
    Reset(Member),
    /// Sync the slot to these members, in sorted order.
    Fill(ArrayVec<Member, FILLING_MAX>),
    /// Send this order to the slot's primary.
    Wish(Member, Want),
}

pub(super) fn step(map: &Map, config: &SlotConfig, wanted: &[Member]) -> Option<Step> {
    let &first = wanted.first()?;
    if config.isr.iter().all(|&member| !map.is_alive(member)) {
        return Some(Step::Reset(first));
    }
    let missing = wanted.iter().copied().filter(|member| !config.isr.contains(member));
    let mut filling: ArrayVec<Member, FILLING_MAX> = missing.take(FILLING_MAX).collect();
    let is_set = filling.len() == config.filling.len()
        && filling.iter().all(|&member| config.transfer_id_of(member).is_some());
    if !is_set {
        filling.sort_unstable();
        return Some(Step::Fill(filling));
    }
    let primary = config.primary.filter(|&primary| map.is_alive(primary))?;
    if !filling.is_empty() {
        return None;
    }
    if primary != first {
        return Some(Step::Wish(primary, Want::HandOver { to: first }));
    }
    let victim = config.isr.iter().copied().find(|member| !wanted.contains(member))?;
    Some(Step::Wish(primary, Want::Remove { victim }))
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
pub(super) fn wanted(map: &Map, eligible: &[Member]) -> Vec<Wanted> {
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
            let config = map.slot(slot);
            let primary = config.primary.filter(|primary| config.isr.contains(primary));
            let filling = config.filling.iter().map(|filling| filling.member);
            let holders = primary.into_iter().chain(config.isr.iter().copied()).chain(filling);
            holders.filter_map(index).collect()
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
    let Ok(Placement { owners, .. }) = place_some(&request) else { return Vec::new() };
    let named = |owners: &Owners| {
        owners.iter().filter_map(|node| members.get(node.index()).copied()).collect()
    };
    owners.iter().map(named).collect()
}
