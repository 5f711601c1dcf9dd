//! Chooses the primary among the owners of each slot.
//!
//! The current primary stays if it still owns the slot and its node does not exceed its rounded-up
//! share of primaries. A slot without a primary takes the first owner that has too few. The
//! remaining imbalance is fixed by passing the role between owners, directly and along chains
//! (`augmenting_paths`). Shares are lower and upper bounds rather than exact targets: any count
//! between them is equally good, and the underlying theorem (see `quota`) guarantees nothing more.

use alloc::vec::Vec;

use super::Task;
use crate::augmenting_paths::{Cost, Donor, Exchange, even_out};
use crate::owners::{NodeIdx, Owners};

/// A bound on the number of primaries of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bound {
    /// The lower bound: the share rounded down.
    Floor,
    /// The upper bound: the share rounded up.
    Ceil,
}

/// The primary assignment of all slots during placement.
pub(super) struct Primaries {
    /// The primary of each slot, if one has been chosen.
    pub(super) by_slot: Vec<Option<NodeIdx>>,
    /// Whether each slot's primary is pinned. Pinned primaries do not count toward `load`.
    is_pinned: Vec<bool>,
    load: Vec<u64>,
    floor: Vec<u64>,
    ceil: Vec<u64>,
}

impl Primaries {
    /// Creates the assignment from the current primaries, with each node's count, lower bound and
    /// upper bound.
    pub(super) fn new(task: &Task<'_>, load: Vec<u64>, floor: Vec<u64>, ceil: Vec<u64>) -> Self {
        let is_pinned: Vec<bool> = task.pins.iter().map(|pins| !pins.is_empty()).collect();
        let present = task.current_primaries.iter().zip(&task.pins);
        let by_slot =
            present.map(|(&current_primary, pins)| pins.primary().or(current_primary)).collect();
        Self { by_slot, is_pinned, load, floor, ceil }
    }

    /// Returns whether `node` has fewer primaries than `bound`.
    pub(super) fn is_below(&self, node: NodeIdx, bound: Bound) -> bool {
        self.load[node.index()] < self.bound(bound)[node.index()]
    }

    /// Returns whether `node` has more primaries than `bound`.
    pub(super) fn is_above(&self, node: NodeIdx, bound: Bound) -> bool {
        self.load[node.index()] > self.bound(bound)[node.index()]
    }

    fn bound(&self, bound: Bound) -> &[u64] {
        match bound {
            Bound::Floor => &self.floor,
            Bound::Ceil => &self.ceil,
        }
    }

    /// Sets or clears the primary of an unpinned slot.
    pub(super) fn set(&mut self, slot: usize, node: Option<NodeIdx>) {
        if let Some(old) = core::mem::replace(&mut self.by_slot[slot], node) {
            self.load[old.index()] -= 1;
        }
        if let Some(new) = node {
            self.load[new.index()] += 1;
        }
    }

    /// Gives every slot a primary from its `owners` and brings every node within its bounds.
    pub(super) fn place(&mut self, task: &Task<'_>, owners: &[Owners]) {
        for (slot, owners) in owners.iter().enumerate() {
            if self.by_slot[slot].is_some_and(|node| !owners.contains(&node)) {
                self.set(slot, None);
            }
        }
        for &(_, slot) in &task.order {
            if self.by_slot[slot].is_none() {
                self.set(slot, self.best(&owners[slot]));
            }
        }
        use Bound::{Ceil, Floor};
        for cost in [Cost::Free, Cost::Any] {
            for (above, below) in [(Ceil, Floor), (Ceil, Ceil), (Floor, Floor)] {
                let mut stage = Stage { primaries: self, task, owners, above, below };
                stage.hand_over(cost);
                even_out(&mut stage, task.candidates.len(), cost);
            }
        }
    }

    fn best(&self, owners: &Owners) -> Option<NodeIdx> {
        let first = |bound| owners.iter().copied().find(|&node| self.is_below(node, bound));
        first(Bound::Floor).or_else(|| first(Bound::Ceil)).or_else(|| owners.primary())
    }
}

/// One balancing stage, which passes primaries from nodes above one bound to nodes below another.
struct Stage<'a> {
    primaries: &'a mut Primaries,
    task: &'a Task<'a>,
    owners: &'a [Owners],
    above: Bound,
    below: Bound,
}

impl Stage<'_> {
    /// Makes every possible direct hand-over.
    fn hand_over(&mut self, cost: Cost) {
        for &(_, slot) in &self.task.order {
            let Some(from) = self.primaries.by_slot[slot] else { continue };
            if self.surplus(from) == 0 || self.primaries.is_pinned[slot] {
                continue;
            }
            let fits = |&to: &NodeIdx| {
                self.deficit(to) > 0 && (cost == Cost::Any || self.is_free(slot, from, to))
            };
            if let Some(to) = self.owners[slot].iter().copied().find(fits) {
                self.pass(slot, from, to);
            }
        }
    }
}

impl Exchange for Stage<'_> {
    fn slots_by_node(&self) -> Vec<Vec<usize>> {
        let mut slots = alloc::vec![Vec::new(); self.primaries.load.len()];
        for (slot, primary) in self.primaries.by_slot.iter().enumerate() {
            if let Some(primary) = primary.filter(|_| !self.primaries.is_pinned[slot]) {
                slots[primary.index()].push(slot);
            }
        }
        slots
    }

    fn surplus(&self, node: NodeIdx) -> u64 {
        let bound = self.primaries.bound(self.above)[node.index()];
        self.primaries.load[node.index()].saturating_sub(bound)
    }

    fn deficit(&self, node: NodeIdx) -> u64 {
        let bound = self.primaries.bound(self.below)[node.index()];
        bound.saturating_sub(self.primaries.load[node.index()])
    }

    fn may_pass(&self, slot: usize, from: NodeIdx, to: NodeIdx) -> bool {
        from != to && self.primaries.by_slot[slot] == Some(from) && self.owners[slot].contains(&to)
    }

    fn is_free(&self, slot: usize, from: NodeIdx, to: NodeIdx) -> bool {
        let before = self.task.current_primaries[slot];
        before == Some(to) || before != Some(from)
    }

    fn pass(&mut self, slot: usize, _: NodeIdx, to: NodeIdx) {
        self.primaries.set(slot, Some(to));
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
        for &slot in slots {
            let may_take = |&node: &NodeIdx| {
                is_wanted(node)
                    && self.may_pass(slot, from, node)
                    && (cost == Cost::Any || self.is_free(slot, from, node))
            };
            found.extend(self.owners[slot].iter().copied().filter(may_take));
            if found.len() >= limit {
                return;
            }
        }
    }
}
