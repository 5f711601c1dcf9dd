//! Bringing each slot to the owners that placement wants (sections 9 and 10): filling those that lack it, handing over,
//! and letting go of those it leaves.
//!
//! A slot moves in steps, each of which keeps all its copies: the newcomer is filled and added, then the primary hands
//! over if it is not the one wanted, then who is not wanted is removed.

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

/// The present plan.
///
/// Placement is asked once for each set of nodes that may own, and its answer kept: it follows from who holds what, which
/// changes at once when slots begin to move, so asked again half way it might send them elsewhere.
#[derive(Debug)]
pub(super) struct Owning {
    /// The map that is planned for.
    map: Map,
    /// Who may own, in the plan; empty: there is none yet.
    eligible: Vec<Member>,
    /// The owners that are wanted, for each slot.
    goal: Vec<Wanted>,
    /// What each slot needs next, and the slots by that.
    steps: Vec<Option<Step>>,
    groups: Groups<Step>,
    /// The same as it is said; again until the map has changed.
    commands: Vec<Command>,
    wishes: Vec<MigrationOrder>,
}

impl Default for Owning {
    /// Of nobody.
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
    /// Proposes what brings slots nearer to their owners.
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
            // A node alone has what it can have, and keeps no plan of two megabytes.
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
            // What the balancer moves is moved alone: placement is not asked again.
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

    /// Has a slot go to the owners that the balancer gives it; those that it does not name stay.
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

    /// Finds what a slot needs next.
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

    /// Puts what slots need into words.
    fn say(&mut self, (map, term): (&Map, u64)) {
        self.groups.retain(|_, slots| !slots.is_empty());
        self.commands.clear();
        self.wishes.clear();
        let is_being_filled = |member: Member| {
            map.configs().any(|(config, _)| config.transfer_id_of(member).is_some())
        };
        for (step, slots) in &self.groups {
            // Requests for a slot wait while it is handed over. To one who is being filled that takes long: it has the data
            // of other slots to take in meanwhile. Who leaves does not wait for that.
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

/// The owners of a slot, the primary first.
pub(super) type Wanted = ArrayVec<Member, { REPLICAS_MAX as usize }>;

/// What a slot needs next.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// A new start, at this member.
    Reset(Member),
    /// To be filled into these, in their order.
    Fill(ArrayVec<Member, FILLING_MAX>),
    /// Something of its primary.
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

/// A node of the cluster as the ring knows it; it may own slots.
pub(super) fn ring_node(record: &NodeRecord) -> Node<'_> {
    Node {
        name: record.name.as_str(),
        weight: record.announced.weight,
        zone: &record.announced.zone,
        is_eligible: true,
    }
}

/// The owners that placement wants, from the present ones.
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
                // Copies were moved when there were fewer zones: that they are apart comes first.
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
