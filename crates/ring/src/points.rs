//! The hash ring: node points on a circle of 64-bit numbers, and the clockwise walk from a slot.
//!
//! This is consistent hashing as in Karger et al., "Consistent Hashing and Random Trees" (STOC
//! 1997). A node has many points and a slot has one position, and the first nodes clockwise from
//! that position are the slot's natural owners.
//!
//! The hash must never change, because all nodes must compute the same ring. The 64-bit FNV-1a hash
//! (Fowler, Noll, Vo) of a node's name seeds `SplitMix64`, whose outputs are the node's points. A
//! slot's position is the first output when the seed is the number of the first slot in its run.
//!
//! A *run* is a group of adjacent slots that share a position and so go to the same node. Runs help
//! Redis Cluster clients, which store a list of slot ranges per node. There are at least
//! [`RUNS_PER_NODE`] runs per node, so each node still shares slots with many others.
//!
//! A node has 64 points per unit of weight, and at least one. If the total would exceed
//! [`POINTS_MAX`], the counts are halved until it fits. The extra points only vary a node's
//! neighbors: shares are enforced by counting, not by points.

use alloc::vec::Vec;

use ringhold_types::prng::Prng;
use ringhold_types::slot::{SLOTS, Slot};

use crate::error::RingError;
use crate::node::{self, Candidates, Node};
use crate::owners::{NodeIdx, Owners};

/// Number of points of a node with weight 1, before any halving.
pub(crate) const POINTS_PER_WEIGHT: u64 = 64;
/// Maximum total number of points, unless one point per node exceeds it. Sorting this many takes a
/// few milliseconds.
pub(crate) const POINTS_MAX: u64 = 1 << 16;

/// Minimum number of slot runs per node. When a node dies, about this many others take over its
/// slots.
pub(crate) const RUNS_PER_NODE: usize = 8;

/// A ring position and the rank of the node that owns it.
type Point = (u64, NodeIdx);

/// The points of a set of nodes, sorted by position.
#[derive(Clone, Debug)]
pub(crate) struct Points(Vec<Point>);

impl Points {
    /// Computes the points of all candidates.
    pub(crate) fn of(candidates: &Candidates<'_>) -> Self {
        let counts = |shift: u32| {
            let count = move |&weight: &u64| ((weight * POINTS_PER_WEIGHT / 100) >> shift).max(1);
            candidates.weights.iter().map(count)
        };
        let most = POINTS_MAX.max(candidates.weights.len() as u64);
        let shift = (0..u64::BITS).find(|&shift| counts(shift).sum::<u64>() <= most).unwrap_or(0);
        let mut points = Vec::new();
        for (rank, (name, count)) in candidates.names.iter().zip(counts(shift)).enumerate() {
            let mut prng = Prng::new(fnv1a(name.as_bytes()));
            points.extend((0..count).map(|_| (prng.next_u64(), NodeIdx::at(rank))));
        }
        points.sort_unstable();
        Self(points)
    }

    /// Returns a fingerprint of the set of points.
    pub(crate) fn digest(&self) -> u64 {
        self.0.iter().fold(0, |digest, point| digest ^ point.0)
    }

    /// Returns the points of the nodes that satisfy `keeps`.
    pub(crate) fn only(&self, keeps: impl Fn(NodeIdx) -> bool) -> Self {
        Self(self.0.iter().filter(|point| keeps(point.1)).copied().collect())
    }

    /// Returns the first node clockwise from `position` that satisfies `fits`. Costs a binary
    /// search plus one call per point visited.
    pub(crate) fn first(&self, position: u64, fits: impl Fn(NodeIdx) -> bool) -> Option<NodeIdx> {
        let start = self.0.partition_point(|point| point.0 < position);
        let (before, after) = self.0.split_at(start);
        after.iter().chain(before).map(|point| point.1).find(|&node| fits(node))
    }
}

/// Returns the ring position of the run that starts at `slot`.
#[must_use]
pub(crate) fn position(slot: Slot) -> u64 {
    Prng::new(u64::from(slot.number())).next_u64()
}

/// Returns the run length for `slots` slots on `nodes` nodes. It is a power of two, so adding nodes
/// only ever splits runs in half.
pub(crate) fn run_len(slots: usize, nodes: usize) -> usize {
    1 << (slots / (RUNS_PER_NODE * nodes)).checked_ilog2().unwrap_or(0)
}

/// Returns the natural owners of `slot`: the first distinct nodes clockwise, in distinct zones
/// where possible.
///
/// Unlike [`place`](crate::placement::place), this ignores load bounds, current owners and
/// overrides. It builds the ring on every call.
///
/// # Errors
///
/// The same as [`place`](crate::placement::place).
pub fn natural_owners(nodes: &[Node<'_>], replicas: u8, slot: Slot) -> Result<Owners, RingError> {
    node::check(nodes)?;
    node::check_replicas(replicas)?;
    let candidates = Candidates::of(nodes, replicas)?;
    let points = Points::of(&candidates);
    let run_len = run_len(usize::from(SLOTS), candidates.len());
    let first = u16::try_from(slot.index() / run_len * run_len).ok().and_then(Slot::new);
    let position = position(first.unwrap_or(slot));
    let mut owners = Owners::NONE;
    while owners.len() < candidates.replicas {
        let fits = |node: NodeIdx| candidates.may_join(node, &owners);
        let Some(node) = points.first(position, fits) else { break };
        owners.push(node);
    }
    Ok(candidates.to_nodes(&owners))
}

/// Computes the 64-bit FNV-1a hash.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}
