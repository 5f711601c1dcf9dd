//! Computes each node's target number of replicas and primaries.
//!
//! A node's share is proportional to its weight, subject to two caps: a node holds a slot at most
//! once, and a zone holds at most [`per_zone`](Candidates::per_zone) replicas of a slot. The excess
//! is redistributed by weight among the other nodes (water filling). Distinct nodes and zones
//! therefore take priority over balance, and balance suffers only as far as the caps require.
//!
//! A share is a fraction that is rounded down or up. The direction depends on the node's current
//! holdings, so rounding never moves a replica that could stay.
//!
//! Primaries are shared by weight without caps. Any placement that respects the replica shares also
//! allows the primary shares: a fractional solution exists, in which each replica is primary for
//! part of its slot, so an integer solution exists by the integrality of flows.

use alloc::collections::BinaryHeap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::node::Candidates;

/// Fixed-point precision of the ratio of a node's items to its share.
const FILL_BITS: u32 = 32;

/// A fractional share, rounded down and up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) floor: u64,
    pub(crate) ceil: u64,
}

impl Share {
    /// Returns the share `numerator / denominator`. The denominator must not be 0.
    fn of(numerator: u64, denominator: u64) -> Self {
        let floor = numerator / denominator;
        Self { floor, ceil: floor + u64::from(!numerator.is_multiple_of(denominator)) }
    }
}

/// Returns each node's share of the replicas of `slots` slots, and whether each zone is at its cap.
pub(crate) fn replica_shares(candidates: &Candidates<'_>, slots: u64) -> (Vec<Share>, Vec<bool>) {
    let zone_max = slots * candidates.per_zone as u64;
    let count = candidates.len();
    let mut is_full_zone = alloc::vec![false; candidates.zone_count];
    loop {
        let is_open = |rank: &usize| !is_full_zone[candidates.zones[*rank]];
        let open: Vec<usize> = (0..count).filter(is_open).collect();
        let full_zones = is_full_zone.iter().filter(|&&is_full| is_full).count() as u64;
        let amount = (slots * candidates.replicas as u64).saturating_sub(full_zones * zone_max);
        let level = Level::of(candidates, &open, amount, slots);
        if !level.fill_zones(candidates, &open, zone_max, &mut is_full_zone) {
            return (shares(candidates, &is_full_zone, level, slots), is_full_zone);
        }
    }
}

/// Computes the shares once the zones at their cap are known.
fn shares(candidates: &Candidates<'_>, is_full: &[bool], open: Level, slots: u64) -> Vec<Share> {
    let in_zone = |zone: usize| -> Vec<usize> {
        (0..candidates.len()).filter(|&rank| candidates.zones[rank] == zone).collect()
    };
    let full = |zone: usize| {
        is_full[zone].then(|| {
            let amount = slots * candidates.per_zone as u64;
            Level::of(candidates, &in_zone(zone), amount, slots)
        })
    };
    let levels: Vec<Option<Level>> = (0..candidates.zone_count).map(full).collect();
    let share = |rank: usize| {
        let level = levels[candidates.zones[rank]].unwrap_or(open);
        level.share(candidates.weights[rank])
    };
    (0..candidates.len()).map(share).collect()
}

/// Returns each node's share of the primaries of `slots` slots.
pub(crate) fn primary_shares(candidates: &Candidates<'_>, slots: u64) -> Vec<Share> {
    let total = candidates.weights.iter().sum::<u64>().max(1);
    candidates.weights.iter().map(|weight| Share::of(slots * weight, total)).collect()
}

/// A water-filling level: a node of weight `w` gets `min(amount · w / weight, node_max)`.
#[derive(Clone, Copy, Debug)]
struct Level {
    amount: u64,
    weight: u64,
    node_max: u64,
}

impl Level {
    /// Distributes `amount` by weight over the nodes in `ranks`, with at most `node_max` each.
    fn of(candidates: &Candidates<'_>, ranks: &[usize], amount: u64, node_max: u64) -> Self {
        let mut weights: Vec<u64> = ranks.iter().map(|&rank| candidates.weights[rank]).collect();
        weights.sort_unstable_by_key(|&weight| Reverse(weight));
        let mut level = Self { amount, weight: weights.iter().sum(), node_max };
        for weight in weights {
            if level.is_within(weight) {
                break;
            }
            level.amount = level.amount.saturating_sub(node_max);
            level.weight -= weight;
        }
        level
    }

    /// Returns whether a node of this weight stays below `node_max`.
    fn is_within(self, weight: u64) -> bool {
        self.amount * weight < self.node_max * self.weight
    }

    fn share(self, weight: u64) -> Share {
        if self.is_within(weight) {
            Share::of(self.amount * weight, self.weight)
        } else {
            Share { floor: self.node_max, ceil: self.node_max }
        }
    }

    /// Marks the zones of `open` nodes that reach `zone_max`, and returns whether any was marked.
    fn fill_zones(
        self,
        candidates: &Candidates<'_>,
        open: &[usize],
        zone_max: u64,
        is_full_zone: &mut [bool],
    ) -> bool {
        let mut heights = alloc::vec![0; candidates.zone_count];
        for &rank in open {
            let height = self.amount * candidates.weights[rank];
            heights[candidates.zones[rank]] += height.min(self.node_max * self.weight);
        }
        let mut has_found = false;
        for &rank in open {
            let zone = candidates.zones[rank];
            if self.weight > 0 && heights[zone] >= zone_max * self.weight && !is_full_zone[zone] {
                is_full_zone[zone] = true;
                has_found = true;
            }
        }
        has_found
    }
}

/// The inputs for rounding shares to integer targets.
pub(crate) struct Rounding<'a> {
    /// Each node's share of the total, including pinned items.
    pub(crate) shares: &'a [Share],
    /// Each node's current count, excluding pinned items.
    pub(crate) held: &'a [u64],
    /// The total to distribute, excluding pinned items.
    pub(crate) total: u64,
    /// Each node's pinned items. The targets may fall short of the shares by their sum, on nodes
    /// that are already short.
    pub(crate) pinned: &'a [u64],
    /// Zone of each node.
    pub(crate) zones: &'a [usize],
    /// Maximum count for each zone.
    pub(crate) zone_max: &'a [u64],
    /// Minimum count for each zone: equal to the maximum if the zone must hold every slot, and 0
    /// otherwise.
    pub(crate) zone_min: &'a [u64],
}

impl Rounding<'_> {
    /// Returns each node's target: its share, rounded to minimize movement. The targets add up to
    /// `total` unless pinned items prevent it.
    pub(crate) fn targets(&self) -> Vec<u64> {
        let clamp = |(share, &held): (&Share, &u64)| held.clamp(share.floor, share.ceil);
        let mut targets: Vec<u64> = self.shares.iter().zip(self.held).map(clamp).collect();
        self.lower_for_pins(&mut targets);
        let mut zone_sums = alloc::vec![0; self.zone_max.len()];
        for (&target, &zone) in targets.iter().zip(self.zones) {
            zone_sums[zone] += target;
        }
        self.fit_zones(&mut targets, &mut zone_sums);
        self.raise(&mut targets, &mut zone_sums, u64::MAX, self.zone_min);
        let sum: u64 = targets.iter().sum();
        if sum > self.total {
            self.lower(&mut targets, &mut zone_sums, sum - self.total);
        } else {
            self.raise(&mut targets, &mut zone_sums, self.total - sum, self.zone_max);
        }
        targets
    }

    fn pinned_count(&self) -> u64 {
        self.pinned.iter().sum()
    }

    /// Returns a lower bound on the number of new assignments, for any rounding. It is the larger
    /// of the deficit below the rounded-down shares, less the pinned items, and the part of `total`
    /// that current holdings cannot cover within the rounded-up shares.
    pub(crate) fn arrivals_min(&self) -> u64 {
        let pairs = || self.shares.iter().zip(self.held);
        let deficit: u64 = pairs().map(|(share, &held)| share.floor.saturating_sub(held)).sum();
        let usable: u64 = pairs().map(|(share, &held)| held.min(share.ceil)).sum();
        deficit.saturating_sub(self.pinned_count()).max(self.total.saturating_sub(usable))
    }

    /// Rounds targets down in zones that would exceed their maximum.
    fn fit_zones(&self, targets: &mut [u64], zone_sums: &mut [u64]) {
        for (rank, target) in targets.iter_mut().enumerate() {
            let zone = self.zones[rank];
            if zone_sums[zone] > self.zone_max[zone] && *target > self.shares[rank].floor {
                *target -= 1;
                zone_sums[zone] -= 1;
            }
        }
    }

    /// Lowers the targets that are not reached by up to one for each pinned item. The node that
    /// would be fullest, with its pinned items, goes first. Otherwise a node with many of them
    /// would get its whole share in addition, while another one stays empty.
    fn lower_for_pins(&self, targets: &mut [u64]) {
        let entry = |rank: usize, target: u64| {
            let fill = ((target + self.pinned[rank]) << FILL_BITS) / self.shares[rank].ceil.max(1);
            (target > self.held[rank]).then_some((fill, rank))
        };
        let mut fullest: BinaryHeap<(u64, usize)> =
            targets.iter().enumerate().filter_map(|(rank, &target)| entry(rank, target)).collect();
        for _ in 0..self.pinned_count() {
            let Some((_, rank)) = fullest.pop() else { return };
            targets[rank] -= 1;
            fullest.extend(entry(rank, targets[rank]));
        }
    }

    /// Lowers the targets by `excess` in total: first where shares were rounded up, and then
    /// evenly.
    fn lower(&self, targets: &mut [u64], zone_sums: &mut [u64], mut excess: u64) {
        for (rank, target) in targets.iter_mut().enumerate() {
            let zone = self.zones[rank];
            let spare = zone_sums[zone].saturating_sub(self.zone_min[zone]);
            let part = target.saturating_sub(self.shares[rank].floor).min(excess).min(spare);
            *target -= part;
            zone_sums[zone] -= part;
            excess -= part;
        }
        while excess > 0 && targets.iter().any(|&target| target > 0) {
            for target in targets.iter_mut().filter(|target| **target > 0) {
                let part = excess.min(1);
                *target -= part;
                excess -= part;
            }
        }
    }

    /// Raises the targets by up to `deficit` in total, in zones that are below `zone_max`. Nodes
    /// that pinned items have taken past their share come last.
    fn raise(
        &self,
        targets: &mut [u64],
        zone_sums: &mut [u64],
        mut deficit: u64,
        zone_max: &[u64],
    ) {
        let mut ranks: Vec<usize> = (0..targets.len()).collect();
        ranks
            .sort_by_key(|&rank| (targets[rank] + self.pinned[rank]).cmp(&self.shares[rank].floor));
        for rank in ranks {
            let (target, zone) = (&mut targets[rank], self.zones[rank]);
            let headroom = zone_max[zone].saturating_sub(zone_sums[zone]);
            let part = self.shares[rank].ceil.saturating_sub(*target).min(deficit).min(headroom);
            *target += part;
            zone_sums[zone] += part;
            deficit -= part;
        }
    }
}
