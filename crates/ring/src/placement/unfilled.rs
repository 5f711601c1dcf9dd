//! The ring restricted to *open* nodes: those that are still below their target.
//!
//! A node closes when it reaches its target. The point list is rebuilt whenever half of its nodes
//! have closed, so a walk passes about as many closed nodes as open ones, and all rebuilds together
//! cost two passes over the points.

use alloc::vec::Vec;

use crate::node::Candidates;
use crate::owners::{NodeIdx, Owners};
use crate::points::Points;

/// The ring points of the open nodes.
pub(super) struct OpenRing {
    points: Points,
    is_open: Vec<bool>,
    /// Number of open nodes now, and at the last rebuild of `points`.
    open: usize,
    copied: usize,
    /// Number of open nodes in each zone.
    by_zone: Vec<usize>,
    /// Zones with at least one open node.
    zones: Vec<usize>,
}

impl OpenRing {
    pub(super) fn new(
        points: &Points,
        candidates: &Candidates<'_>,
        is_open: impl Fn(NodeIdx) -> bool,
    ) -> Self {
        let is_open: Vec<bool> =
            (0..candidates.len()).map(|rank| is_open(NodeIdx::at(rank))).collect();
        let mut by_zone = alloc::vec![0; candidates.zone_count];
        for (&zone, _) in candidates.zones.iter().zip(&is_open).filter(|(_, is_open)| **is_open) {
            by_zone[zone] += 1;
        }
        let open = by_zone.iter().sum();
        let zones = (0..candidates.zone_count).filter(|&zone| by_zone[zone] > 0).collect();
        let points = points.only(|node| is_open[node.index()]);
        Self { points, is_open, open, copied: open, by_zone, zones }
    }

    /// Closes `node` if it is open.
    pub(super) fn close(&mut self, candidates: &Candidates<'_>, node: NodeIdx) {
        if !core::mem::replace(&mut self.is_open[node.index()], false) {
            return;
        }
        let zone = candidates.zones[node.index()];
        self.by_zone[zone] -= 1;
        if self.by_zone[zone] == 0 {
            self.zones.retain(|&one| one != zone);
        }
        self.open -= 1;
        if self.open * 2 <= self.copied {
            let is_open = &self.is_open;
            self.points = self.points.only(|node| is_open[node.index()]);
            self.copied = self.open;
        }
    }

    /// Returns the first open node clockwise from `position` that may own a slot together with
    /// `others`.
    pub(super) fn first(
        &self,
        candidates: &Candidates<'_>,
        position: u64,
        others: &Owners,
    ) -> Option<NodeIdx> {
        // A walk that finds nothing circles the whole ring, so check the zones first if there are
        // few. With more zones than owners, some zone always has capacity.
        let has_capacity =
            |&zone: &usize| candidates.replicas_in(others, zone) < candidates.per_zone;
        if self.zones.len() <= others.len() && !self.zones.iter().any(has_capacity) {
            return None;
        }
        let fits = |node: NodeIdx| self.is_open[node.index()] && candidates.may_join(node, others);
        self.points.first(position, fits)
    }

    /// Like `first`, but considers only nodes in `zone`.
    pub(super) fn first_in(
        &self,
        candidates: &Candidates<'_>,
        position: u64,
        others: &Owners,
        zone: usize,
    ) -> Option<NodeIdx> {
        let is_full = candidates.replicas_in(others, zone) >= candidates.per_zone;
        if is_full || self.by_zone[zone] == 0 {
            return None;
        }
        let fits = |node: NodeIdx| {
            candidates.zones[node.index()] == zone
                && self.is_open[node.index()]
                && candidates.may_join(node, others)
        };
        self.points.first(position, fits)
    }
}
