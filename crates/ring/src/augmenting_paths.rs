//! Balances what direct moves cannot, by passing slots along chains of nodes.
//!
//! This is the last step of placement and is rarely needed. It applies when one node has a surplus
//! and another a deficit, but none of the first node's slots may go to the second. A slot then goes
//! to a third node, which passes on a different slot, and so on. Such a chain is an augmenting path
//! (Ford and Fulkerson 1956). Paths are found as in Dinic (1970): a breadth-first search computes
//! each node's distance from the nodes with a surplus, depth-first walks along increasing distances
//! then use up the paths, and this repeats while paths remain.

use alloc::vec::Vec;

use crate::owners::NodeIdx;

/// Maximum number of search rounds, far more than the limit of 1024 nodes requires. Any imbalance
/// left after that remains.
const ROUNDS_MAX: usize = 4096;

/// A node and the slots that it could pass on.
#[derive(Clone, Copy)]
pub(crate) struct Donor<'a> {
    pub(crate) node: NodeIdx,
    pub(crate) slots: &'a [usize],
}

/// A per-slot resource, such as a replica or the primary role, that nodes can pass to each other.
pub(crate) trait Exchange {
    /// Returns the slots that each node could pass on.
    fn slots_by_node(&self) -> Vec<Vec<usize>>;
    /// Returns the amount by which `node` exceeds its target.
    fn surplus(&self, node: NodeIdx) -> u64;
    /// Returns the amount by which `node` falls short of its target.
    fn deficit(&self, node: NodeIdx) -> u64;
    /// Returns whether `from` may pass `slot` to `to`.
    fn may_pass(&self, slot: usize, from: NodeIdx, to: NodeIdx) -> bool;
    /// Returns whether the move is free, because it undoes a move or redirects a slot that moves
    /// anyway.
    fn is_free(&self, slot: usize, from: NodeIdx, to: NodeIdx) -> bool;
    /// Passes `slot` from `from` to `to`.
    fn pass(&mut self, slot: usize, from: NodeIdx, to: NodeIdx);
    /// Appends to `found` the nodes that satisfy `is_wanted` and could receive one of the
    /// donor's slots at `cost`. The result may contain duplicates, and the search may stop after
    /// `limit` nodes.
    fn recipients(
        &self,
        cost: Cost,
        donor: Donor<'_>,
        is_wanted: &dyn Fn(NodeIdx) -> bool,
        limit: usize,
        found: &mut Vec<NodeIdx>,
    );

    /// Returns the nodes that have a surplus.
    fn sources(&self, nodes: usize) -> Vec<NodeIdx> {
        (0..nodes).map(NodeIdx::at).filter(|&node| self.surplus(node) > 0).collect()
    }
}

/// The moves that a search may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cost {
    /// Only free moves.
    Free,
    /// All moves.
    Any,
}

/// Passes slots along augmenting paths until no node has a surplus or no path remains.
pub(crate) fn even_out(exchange: &mut impl Exchange, nodes: usize, cost: Cost) {
    for _ in 0..ROUNDS_MAX {
        let sources = exchange.sources(nodes);
        if sources.is_empty() || (0..nodes).all(|node| exchange.deficit(NodeIdx::at(node)) == 0) {
            return;
        }
        let slots = exchange.slots_by_node();
        let Some(mut search) = Search::run(exchange, cost, &slots, &sources) else { return };
        let mut passed = 0;
        for source in sources {
            while exchange.surplus(source) > 0
                && let Some(chain) = search.chain(exchange, source)
            {
                let count = search.use_chain(exchange, &chain);
                search.is_dead_end[source.index()] |= count == 0;
                passed += count;
            }
        }
        if passed == 0 {
            return;
        }
    }
}

/// The level graph of one breadth-first search, and the dead ends found by walking it.
struct Search<'a> {
    cost: Cost,
    /// Each node's slots at the start of the search. `may_pass` rejects those that have moved
    /// since.
    slots: &'a [Vec<usize>],
    /// Each node's distance from the nearest node with a surplus.
    levels: Vec<Option<usize>>,
    /// Level of the nearest nodes with a deficit.
    last: usize,
    /// Nodes from which no path continues.
    is_dead_end: Vec<bool>,
}

impl<'a> Search<'a> {
    /// Builds the level graph. Returns `None` if no node with a deficit is reachable.
    fn run(
        exchange: &impl Exchange,
        cost: Cost,
        slots: &'a [Vec<usize>],
        sources: &[NodeIdx],
    ) -> Option<Self> {
        let mut levels = alloc::vec![None; slots.len()];
        sources.iter().for_each(|source| levels[source.index()] = Some(0));
        let (mut level, mut last, mut found) = (sources.to_vec(), 0, Vec::new());
        while !level.iter().any(|&node| exchange.deficit(node) > 0) {
            last += 1;
            let mut next = Vec::new();
            for &node in &level {
                found.clear();
                let is_new = |recipient: NodeIdx| levels[recipient.index()].is_none();
                let donor = Donor { node, slots: &slots[node.index()] };
                exchange.recipients(cost, donor, &is_new, usize::MAX, &mut found);
                for &recipient in &found {
                    if levels[recipient.index()].replace(last).is_none() {
                        next.push(recipient);
                    }
                }
            }
            if next.is_empty() {
                return None;
            }
            level = next;
        }
        Some(Self { cost, slots, levels, last, is_dead_end: alloc::vec![false; slots.len()] })
    }

    /// Finds a path from `source` to a node with a deficit, including both ends.
    fn chain(&mut self, exchange: &impl Exchange, source: NodeIdx) -> Option<Vec<NodeIdx>> {
        let mut chain = alloc::vec![source];
        let mut found = Vec::new();
        while chain.len() <= self.last {
            let &node = chain.last()?;
            let level = chain.len();
            let is_wanted = |recipient: NodeIdx| {
                self.levels[recipient.index()] == Some(level)
                    && !self.is_dead_end[recipient.index()]
                    && (level < self.last || exchange.deficit(recipient) > 0)
            };
            found.clear();
            if !self.is_dead_end[node.index()] {
                let donor = Donor { node, slots: &self.slots[node.index()] };
                exchange.recipients(self.cost, donor, &is_wanted, 1, &mut found);
            }
            if let Some(&recipient) = found.first() {
                chain.push(recipient);
            } else {
                self.is_dead_end[node.index()] = true;
                chain.pop();
            }
        }
        Some(chain)
    }

    /// Passes as many slots as possible along `chain` and returns the number that left its first
    /// node.
    fn use_chain(&self, exchange: &mut impl Exchange, chain: &[NodeIdx]) -> u64 {
        let (Some(&source), Some(&sink)) = (chain.first(), chain.last()) else { return 0 };
        let mut count = exchange.surplus(source).min(exchange.deficit(sink));
        // Work backward from the end, so that each node passes on only slots that it already has.
        let links = || chain.windows(2).rev().map(|link| (link[0], link[1]));
        for (from, to) in links() {
            let own = self.slots[from.index()].iter();
            let usable = own.filter(|&&slot| is_usable(exchange, self.cost, slot, from, to));
            count = count.min(usable.take(usize::try_from(count).unwrap_or(0)).count() as u64);
        }
        for (node, to) in links() {
            let donor = Donor { node, slots: &self.slots[node.index()] };
            count = pass_some(exchange, self.cost, donor, to, count);
        }
        count
    }
}

fn is_usable(
    exchange: &impl Exchange,
    cost: Cost,
    slot: usize,
    from: NodeIdx,
    to: NodeIdx,
) -> bool {
    exchange.may_pass(slot, from, to) && (cost == Cost::Any || exchange.is_free(slot, from, to))
}

/// Passes up to `count` of the donor's slots, free moves first, and returns the number passed.
fn pass_some(
    exchange: &mut impl Exchange,
    cost: Cost,
    donor: Donor<'_>,
    to: NodeIdx,
    count: u64,
) -> u64 {
    let Donor { node: from, slots } = donor;
    let mut passed = 0;
    for is_free in [true, false] {
        for &slot in slots {
            if passed == count {
                return passed;
            }
            if is_usable(exchange, cost, slot, from, to)
                && exchange.is_free(slot, from, to) == is_free
            {
                exchange.pass(slot, from, to);
                passed += 1;
            }
        }
    }
    passed
}
