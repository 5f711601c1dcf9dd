//! Chooses the nodes that hold the replicas of each slot.
//!
//! 1. *Keep* every replica that may stay. Drop those on ineligible nodes and those beyond the
//!    per-zone or total limit, starting with the nodes that have the largest surplus.
//! 2. *Fill* each missing replica with the first node clockwise that is below its target. Zones and
//!    nodes that must hold every slot come first. If no node below its target may hold the slot,
//!    another node takes it and ends up with a surplus.
//! 3. *Move* slots from nodes above their target to the first node clockwise that is below its
//!    target. Slots that move anyway go first, then those whose primary must change too, then
//!    backups.
//! 4. *Exchange* the remaining surplus along chains of nodes (`augmenting_paths`).

use alloc::vec::Vec;

use super::Task;
use super::primaries::{Bound, Primaries};
use super::unfilled::OpenRing;
use crate::augmenting_paths::{Cost, Donor, Exchange, even_out};
use crate::owners::{NodeIdx, Owners};

/// The replica assignment of all slots during placement.
pub(super) struct ReplicaAssignment<'a> {
    task: &'a Task<'a>,
    /// The owners of each slot, pinned owners first.
    pub(super) owners: Vec<Owners>,
    /// Number of unpinned replicas on each node.
    load: Vec<u64>,
    /// Target number of unpinned replicas on each node.
    target: Vec<u64>,
}

/// The replicas that one pass over all slots may move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    /// Replicas on a node that did not hold the slot before.
    NewReplicas,
    /// Primaries, from nodes above the first bound to nodes below the second.
    Primaries(Bound, Bound),
    /// Backup replicas.
    Backups,
    /// Any replica.
    All,
}

const PASSES: [Pass; 6] = [
    Pass::NewReplicas,
    Pass::Primaries(Bound::Ceil, Bound::Floor),
    Pass::Primaries(Bound::Floor, Bound::Floor),
    Pass::Primaries(Bound::Ceil, Bound::Ceil),
    Pass::Backups,
    Pass::All,
];

/// The nodes and zones whose targets require them to hold every slot.
struct RequiredHolders {
    nodes: Vec<NodeIdx>,
    zones: Vec<usize>,
}

impl<'a> ReplicaAssignment<'a> {
    /// Creates the assignment from the current replicas that may stay.
    pub(super) fn kept(task: &'a Task<'a>, target: Vec<u64>) -> Self {
        let held = |(before, pins): (&Owners, &Owners)| {
            pins.iter().chain(before.iter()).copied().collect()
        };
        let owners: Vec<Owners> = task.before.iter().zip(&task.pins).map(held).collect();
        let mut load = alloc::vec![0; target.len()];
        for (owners, pins) in owners.iter().zip(&task.pins) {
            owners.iter().skip(pins.len()).for_each(|owner| load[owner.index()] += 1);
        }
        let mut assignment = Self { task, owners, load, target };
        let mut last = None;
        for slot in 0..assignment.owners.len() {
            while let Some(node) = assignment.victim(slot, last) {
                assignment.owners[slot].remove(node);
                assignment.load[node.index()] -= 1;
                last = Some(node);
            }
        }
        if last.is_some() {
            even_out(&mut assignment, task.candidates.len(), Cost::Free);
        }
        assignment
    }

    /// Gives every slot its full number of replicas and brings every node to its target.
    pub(super) fn place(&mut self, primaries: &mut Primaries) {
        self.fill(primaries);
        for pass in PASSES {
            if (0..self.load.len()).any(|rank| self.surplus(NodeIdx::at(rank)) > 0) {
                self.move_some(pass, primaries);
            }
            if pass == Pass::NewReplicas {
                even_out(self, self.task.candidates.len(), Cost::Free);
            }
        }
        even_out(self, self.task.candidates.len(), Cost::Any);
    }

    /// Returns an owner of `slot` that must be dropped, if any. Prefers `last`, the node dropped
    /// most recently, while it has a surplus, so that adjacent slots stay together.
    fn victim(&self, slot: usize, last: Option<NodeIdx>) -> Option<NodeIdx> {
        let (owners, candidates) = (&self.owners[slot], self.task.candidates);
        let unpinned = || owners.iter().copied().skip(self.task.pins[slot].len());
        let is_zone_overfull = |node: &NodeIdx| {
            candidates.replicas_in(owners, candidates.zones[node.index()]) > candidates.per_zone
        };
        // Ties go to the last owner, which spares the primary.
        let too_many = |node: &NodeIdx| {
            let load = self.load[node.index()] + self.task.slots();
            let goes_on = Some(*node) == last && self.surplus(*node) > 0;
            (goes_on, load.saturating_sub(self.target[node.index()]))
        };
        let overfull = unpinned().filter(is_zone_overfull).max_by_key(too_many);
        let is_long = owners.len() > candidates.replicas;
        overfull.or_else(|| unpinned().max_by_key(too_many).filter(|_| is_long))
    }

    fn fill(&mut self, primaries: &mut Primaries) {
        let (task, candidates) = (self.task, self.task.candidates);
        let needs_primaries = |assignment: &Self, primaries: &Primaries, node: NodeIdx| {
            assignment.deficit(node) > 0 && primaries.is_below(node, Bound::Floor)
        };
        let mut open = OpenRing::new(task.points, candidates, |node| self.deficit(node) > 0);
        let mut primary_candidates =
            OpenRing::new(task.points, candidates, |node| needs_primaries(self, primaries, node));
        let required_holders = self.required_holders();
        for &(position, slot) in &task.order {
            while self.owners[slot].len() < candidates.replicas {
                let owners = &self.owners[slot];
                if primaries.by_slot[slot].is_none() {
                    // Choose the primary now, so that the new replica can go to a node that needs
                    // primaries if no existing owner does.
                    let lacks = |node: &NodeIdx| primaries.is_below(*node, Bound::Floor);
                    primaries.set(slot, owners.iter().copied().find(lacks));
                }
                let must = self.must_join(&required_holders, &open, position, owners);
                let new_primary = if must.is_none() && primaries.by_slot[slot].is_none() {
                    primary_candidates.first(candidates, position, owners)
                } else {
                    None
                };
                let node = must
                    .or(new_primary)
                    .or_else(|| open.first(candidates, position, owners))
                    .or_else(|| self.fallback_node(position, owners));
                let Some(node) = node else { break };
                self.owners[slot].push(node);
                self.load[node.index()] += 1;
                if new_primary.is_some() {
                    primaries.set(slot, new_primary);
                }
                if self.deficit(node) == 0 {
                    open.close(candidates, node);
                }
                for node in [Some(node), primaries.by_slot[slot]].into_iter().flatten() {
                    if !needs_primaries(self, primaries, node) {
                        primary_candidates.close(candidates, node);
                    }
                }
            }
        }
    }

    /// Returns a node that must own this slot because the node or its zone must hold every slot.
    fn must_join(
        &self,
        required: &RequiredHolders,
        open: &OpenRing,
        position: u64,
        owners: &Owners,
    ) -> Option<NodeIdx> {
        let candidates = self.task.candidates;
        let node = required.nodes.iter().copied().find(|&node| candidates.may_join(node, owners));
        let in_zone = |&zone: &usize| open.first_in(candidates, position, owners, zone);
        node.or_else(|| required.zones.iter().find_map(in_zone))
    }

    /// Returns the nodes that must hold every slot, and the zones that must hold their maximum
    /// number of replicas of every slot.
    fn required_holders(&self) -> RequiredHolders {
        let (candidates, slots) = (self.task.candidates, self.task.slots());
        let mut zone_targets = alloc::vec![0; candidates.zone_count];
        for (&zone, target) in candidates.zones.iter().zip(&self.target) {
            zone_targets[zone] += target;
        }
        let zone_max = slots * candidates.per_zone as u64;
        let nodes = (0..candidates.len()).filter(|&rank| self.target[rank] >= slots);
        let zones = (0..candidates.zone_count).filter(|&zone| zone_targets[zone] >= zone_max);
        RequiredHolders { nodes: nodes.map(NodeIdx::at).collect(), zones: zones.collect() }
    }

    /// Returns a fallback node for a slot that no node below its target may hold. Exceeds the
    /// per-zone limit only if pinned owners leave no other choice.
    fn fallback_node(&self, position: u64, owners: &Owners) -> Option<NodeIdx> {
        let (points, candidates) = (self.task.points, self.task.candidates);
        points
            .first(position, |node| candidates.may_join(node, owners))
            .or_else(|| points.first(position, |node| !owners.contains(&node)))
    }

    fn move_some(&mut self, pass: Pass, primaries: &mut Primaries) {
        let (task, candidates) = (self.task, self.task.candidates);
        let is_open = |assignment: &Self, primaries: &Primaries, node: NodeIdx| {
            let needs_primaries = match pass {
                Pass::Primaries(_, to) => primaries.is_below(node, to),
                Pass::NewReplicas | Pass::Backups | Pass::All => true,
            };
            assignment.deficit(node) > 0 && needs_primaries
        };
        let mut open =
            OpenRing::new(task.points, candidates, |node| is_open(self, primaries, node));
        for &(position, slot) in &task.order {
            let present = self.owners[slot];
            for &from in present.iter().skip(task.pins[slot].len()) {
                let is_primary = primaries.by_slot[slot] == Some(from);
                let is_selected = match pass {
                    Pass::NewReplicas => !task.before[slot].contains(&from),
                    Pass::Primaries(bound, _) => is_primary && primaries.is_above(from, bound),
                    Pass::Backups => !is_primary,
                    Pass::All => true,
                };
                if !is_selected || self.surplus(from) == 0 {
                    continue;
                }
                let mut others = self.owners[slot];
                others.remove(from);
                let Some(to) = open.first(candidates, position, &others) else { continue };
                self.pass(slot, from, to);
                if is_primary {
                    let successor = matches!(pass, Pass::Primaries(..)).then_some(to);
                    primaries.set(slot, successor);
                }
                if !is_open(self, primaries, to) {
                    open.close(candidates, to);
                }
            }
        }
    }
}

impl Exchange for ReplicaAssignment<'_> {
    fn slots_by_node(&self) -> Vec<Vec<usize>> {
        let mut slots = alloc::vec![Vec::new(); self.load.len()];
        for (slot, owners) in self.owners.iter().enumerate() {
            for owner in owners.iter().skip(self.task.pins[slot].len()) {
                slots[owner.index()].push(slot);
            }
        }
        slots
    }

    fn surplus(&self, node: NodeIdx) -> u64 {
        self.load[node.index()].saturating_sub(self.target[node.index()])
    }

    fn deficit(&self, node: NodeIdx) -> u64 {
        self.target[node.index()].saturating_sub(self.load[node.index()])
    }

    fn may_pass(&self, slot: usize, from: NodeIdx, to: NodeIdx) -> bool {
        let mut others = self.owners[slot];
        let is_pinned = self.task.pins[slot].contains(&from);
        !is_pinned && others.remove(from) && self.task.candidates.may_join(to, &others)
    }

    fn is_free(&self, slot: usize, from: NodeIdx, to: NodeIdx) -> bool {
        let before = &self.task.before[slot];
        before.contains(&to) || !before.contains(&from)
    }

    fn pass(&mut self, slot: usize, from: NodeIdx, to: NodeIdx) {
        self.owners[slot].replace(from, to);
        self.load[from.index()] -= 1;
        self.load[to.index()] += 1;
    }

    fn recipients(
        &self,
        cost: Cost,
        donor: Donor<'_>,
        is_wanted: &dyn Fn(NodeIdx) -> bool,
        limit: usize,
        found: &mut Vec<NodeIdx>,
    ) {
        let Donor { node: from, slots } = donor;
        let candidates = self.task.candidates;
        // Collect the slots that may go to any node at this cost, and count how many of them are at
        // the limit in each zone.
        let mut open = Vec::new();
        let mut overfull = alloc::vec![0; candidates.zone_count];
        for &slot in slots {
            let before = &self.task.before[slot];
            if cost == Cost::Free && before.contains(&from) {
                let may_take = |&node: &NodeIdx| is_wanted(node) && self.may_pass(slot, from, node);
                found.extend(before.iter().copied().filter(may_take));
                continue;
            }
            open.push(slot);
            let mut others = self.owners[slot];
            others.remove(from);
            for (idx, other) in others.iter().enumerate() {
                let zone = candidates.zones[other.index()];
                let is_first = candidates.replicas_in(&others[..idx], zone) == 0;
                let is_full = candidates.replicas_in(&others, zone) >= candidates.per_zone;
                overfull[zone] += usize::from(is_first && is_full);
            }
        }
        for node in (0..self.load.len()).map(NodeIdx::at) {
            let has_capacity = overfull[candidates.zones[node.index()]] < open.len();
            if found.len() >= limit {
                return;
            }
            if has_capacity
                && is_wanted(node)
                && open.iter().any(|&slot| self.may_pass(slot, from, node))
            {
                found.push(node);
            }
        }
    }
}
