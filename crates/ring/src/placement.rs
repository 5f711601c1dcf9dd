//! Assigns owners to slots, using the ring, bounded loads and zones, with as little movement as
//! possible.
//!
//! [`place`] takes the nodes and the current owners and returns the target owners. It guarantees
//! that:
//!
//! - every slot has the requested number of distinct owners, or all nodes if there are fewer;
//! - no zone has more of a slot's owners than necessary, which is one if there are at least as many
//!   zones as replicas (see [`Request::replicas`]);
//! - every node has its share of replicas and its share of primaries, rounded down or up. Shares
//!   are proportional to weight, after any part that the node and zone limits exclude has been
//!   redistributed;
//! - within these constraints, as few replicas as possible move, and then few primaries change
//!   ([`ChangeCount`] reports both with a lower bound, and docs/design/placement.md shows how close
//!   they come);
//! - the result depends on names, weights, zones, current owners and overrides, but not on the
//!   order of the nodes.
//!
//! Among placements with equally little movement, it prefers one in which adjacent slots have the
//! same primary, because Redis Cluster clients store a list of slot ranges per node.
//!
//! Existing replicas stay where possible. A replica that must move walks clockwise from the slot's
//! ring position to the first node below its share. This is consistent hashing with bounded loads
//! (Mirrokni, Thorup, Zadimoghaddam, arXiv 1608.01350, 2016), where ε is the rounding of a share,
//! so at most one replica. The steps are described in `replicas`, `primaries` and
//! `augmenting_paths`.
//!
//! Slots with overrides may violate the zone and share guarantees. Placement ignores request load,
//! which the balancer handles through [`Override`].

mod primaries;
mod replicas;
mod unfilled;

use alloc::vec::Vec;

use ringhold_types::prng::Prng;
use ringhold_types::slot::{SLOTS, Slot};

use crate::error::RingError;
use crate::node::{self, Candidates, Node};
use crate::owners::{NodeIdx, Owners};
use crate::points::{Points, position, run_len};
use crate::quota::{self, Rounding, Share};

use primaries::Primaries;
use replicas::ReplicaAssignment;

/// Owners for one slot that the balancer or an operator chose.
///
/// These owners do not count toward their nodes' shares, so placement does not move other slots to
/// undo a deliberate move. They do count in the choice of nodes for replicas that must move anyway.
/// They are kept even if they violate the zone rule. If a slot has several overrides, the last one
/// applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Override<'a> {
    pub slot: Slot,
    /// The owners, primary first. Ineligible nodes and nodes beyond the replica count are skipped.
    /// Placement chooses any remaining replicas.
    pub owners: Owners,
    /// A human-readable reason, which placement ignores.
    pub reason: &'a str,
}

/// The input to [`place`].
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// All nodes that are eligible or currently own a slot, in any order. At most `NODES_MAX`.
    pub nodes: &'a [Node<'a>],
    /// The current owners of each of the `SLOTS` slots: the primary, the other in-sync replicas,
    /// and then the nodes that are syncing. A list may be empty.
    pub present: &'a [Owners],
    /// Replicas per slot, including the primary: 1 to `REPLICAS_MAX`. If there are fewer eligible
    /// nodes, each gets a replica. If there are fewer zones, the limit per zone is the smallest at
    /// which all replicas fit.
    pub replicas: u8,
    /// Slots whose owners were chosen externally.
    pub overrides: &'a [Override<'a>],
}

/// The number of changes in a placement, and a lower bound on that number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangeCount {
    /// Number of changes made.
    pub made: u64,
    /// Number of unavoidable changes. See [`Placement`].
    pub min: u64,
}

impl ChangeCount {
    /// Returns whether the number of changes is within 5% of the lower bound.
    const fn is_near_minimum(self) -> bool {
        self.made * 100 <= self.min * 105
    }
}

/// The result of [`place`].
#[derive(Clone, Debug)]
pub struct Placement {
    /// The owners of each slot: the primary, and then the retained owners in their previous order.
    pub owners: Vec<Owners>,
    /// Replicas that must be copied to a node.
    ///
    /// The lower bound is the largest of three numbers: the replicas missing once ineligible nodes,
    /// overfull zones and surplus replicas are removed; the nodes' total deficit below their
    /// rounded-down shares; and their total surplus above their rounded-up shares. With equal nodes
    /// the bound is reached. Zones or very unequal weights can force chains of moves that exceed
    /// it.
    pub replicas: ChangeCount,
    /// Slots whose existing primary is replaced.
    ///
    /// The lower bound is the larger of two numbers: the slots with an ineligible primary plus the
    /// nodes' surplus above their rounded-up shares of primaries; and the nodes' deficit below
    /// their rounded-down shares minus the slots that had no primary. More changes may be needed,
    /// because only an owner can become primary.
    pub primaries: ChangeCount,
}

impl Placement {
    fn is_near_minimal(&self) -> bool {
        self.replicas.is_near_minimum() && self.primaries.is_near_minimum()
    }
}

/// Computes the owners of all slots.
///
/// This takes a few passes over the slots and ring points: tens of milliseconds for 1000 nodes
/// (docs/design/placement.md). It uses about 100 bytes of memory per slot and 16 per point.
///
/// # Errors
///
/// [`RingError::TooManyNodes`], [`RingError::NameLen`], [`RingError::ZoneLen`],
/// [`RingError::DuplicateNode`], [`RingError::ReplicasOutOfRange`], [`RingError::SlotCount`] or
/// [`RingError::UnknownIndex`] if the request is invalid. [`RingError::Empty`] if no node is
/// eligible.
pub fn place(request: &Request<'_>) -> Result<Placement, RingError> {
    if request.present.len() != usize::from(SLOTS) {
        return Err(RingError::SlotCount { len: request.present.len() });
    }
    place_first_slots(request)
}

/// Like [`place`], but places only the first `request.present.len()` slots.
///
/// # Errors
///
/// The same as [`place`], except that any number of slots is accepted.
pub fn place_first_slots(request: &Request<'_>) -> Result<Placement, RingError> {
    place_until(request, |_, _| false)
}

/// Like [`place_first_slots`], for a caller that must not stall. Tries a second order of slots only
/// if the first moves too many replicas, and never a third.
///
/// # Errors
///
/// The same as [`place_first_slots`].
pub fn place_quickly(request: &Request<'_>) -> Result<Placement, RingError> {
    place_until(request, |placed, attempt| placed.replicas.is_near_minimum() || attempt > 0)
}

/// Tries orders of slots until a result is near the minimum or `is_last` accepts it and its number.
fn place_until(
    request: &Request<'_>,
    is_last: impl Fn(&Placement, u64) -> bool,
) -> Result<Placement, RingError> {
    node::check_replicas(request.replicas)?;
    node::check(request.nodes)?;
    let nodes = request.nodes.len();
    let pinned = request.overrides.iter().map(|one| &one.owners);
    for owner in request.present.iter().chain(pinned).flat_map(|owners| owners.iter()) {
        if owner.index() >= nodes {
            return Err(RingError::UnknownIndex { node: owner.0, nodes });
        }
    }
    let candidates = Candidates::of(request.nodes, request.replicas)?;
    let points = Points::of(&candidates);
    let longest = run_len(request.present.len(), candidates.len());
    let shorter = |len: &usize| Some(len / RUN_LEN_STEP).filter(|&len| len >= RUN_LEN_STEP);
    let lens = core::iter::successors(Some(longest).filter(|&len| len >= RUN_LEN_MIN), shorter);
    let mut best: Option<Placement> = None;
    let tries = if longest >= RUN_LEN_SINGLE_ATTEMPT { 1 } else { usize::MAX };
    for (seed, run_len) in (0..).zip(lens.chain([1; ORDERS])).take(tries) {
        let placed = Task::new(&candidates, &points, request, run_len, seed).run(request.present);
        if placed.is_near_minimal() {
            return Ok(placed);
        }
        let is_last = is_last(&placed, seed);
        let count = |it: &Placement| (it.replicas.made, it.primaries.made);
        if best.as_ref().is_none_or(|best| count(&placed) < count(best)) {
            best = Some(placed);
        }
        if is_last {
            break;
        }
    }
    best.ok_or(RingError::Empty)
}

/// Factor by which runs are shortened when keeping adjacent slots together causes too many moves.
const RUN_LEN_STEP: usize = 4;
/// Minimum useful run length. With shorter runs, clients have thousands of slot ranges anyway.
const RUN_LEN_MIN: usize = 16;
/// Run length from which only one attempt is made. Such runs mean a few nodes with thousands of
/// slots each, where other orders give the same counts. Extra attempts would delay the metadata
/// leader, which plans on the thread that maintains its leadership.
const RUN_LEN_SINGLE_ATTEMPT: usize = 128;
/// Number of slot-by-slot orders to try when no run length works. The best result is used.
const ORDERS: usize = 3;

/// A validated placement request, with nodes as ranks.
struct Task<'a> {
    candidates: &'a Candidates<'a>,
    points: &'a Points,
    /// All slots with their ring positions, in visiting order. Slots are visited run by run, so
    /// adjacent slots move together. The runs are shuffled differently for each set of nodes. With
    /// a fixed order, each new node would take the same slots as the previous one, and the two
    /// would share slots only with each other.
    order: Vec<(u64, usize)>,
    /// The eligible current owners of each slot.
    before: Vec<Owners>,
    /// The current primary of each slot, if it is eligible.
    current_primaries: Vec<Option<NodeIdx>>,
    /// The eligible override owners of each slot.
    pins: Vec<Owners>,
}

impl<'a> Task<'a> {
    fn new(
        candidates: &'a Candidates<'a>,
        points: &'a Points,
        request: &Request<'_>,
        run_len: usize,
        seed: u64,
    ) -> Self {
        let present = request.present;
        let mut runs: Vec<(u64, usize)> =
            Slot::all().map(position).zip(0..present.len()).step_by(run_len).collect();
        let mut prng = Prng::new(points.digest().wrapping_add(seed));
        for last in (1..runs.len()).rev() {
            let idx = usize::try_from(prng.below(last as u64 + 1)).unwrap_or(last);
            runs.swap(idx, last); // Fisher-Yates shuffle
        }
        let slots_of = |(position, first): (u64, usize)| {
            (first..present.len().min(first + run_len)).map(move |slot| (position, slot))
        };
        let mut pins = alloc::vec![Owners::NONE; present.len()];
        for one in request.overrides {
            let ranks = candidates.to_ranks(&one.owners);
            if let Some(pins) = pins.get_mut(one.slot.index()) {
                *pins = ranks.iter().copied().take(candidates.replicas).collect();
            }
        }
        let current_primary = |owners: &Owners| {
            candidates.to_ranks(&owners.primary().into_iter().collect()).primary()
        };
        Self {
            candidates,
            points,
            order: runs.into_iter().flat_map(slots_of).collect(),
            before: present.iter().map(|owners| candidates.to_ranks(owners)).collect(),
            current_primaries: present.iter().map(current_primary).collect(),
            pins,
        }
    }

    fn slots(&self) -> u64 {
        self.before.len() as u64
    }

    fn run(&self, present: &[Owners]) -> Placement {
        let (mut replicas, mut replicas_min) = self.replicas();
        let missing = |(owners, before): (&Owners, &Owners)| {
            let kept = owners.iter().filter(|owner| before.contains(owner)).count();
            (self.candidates.replicas - kept) as u64
        };
        let kept = replicas.owners.iter().zip(&self.before);
        replicas_min = replicas_min.max(kept.map(missing).sum());
        let (mut primaries, primaries_min) = self.primaries(present);
        replicas.place(&mut primaries);
        primaries.place(self, &replicas.owners);
        let made = replicas.owners.iter().zip(&self.before).map(missing).sum();
        let with_primary_first = |(owners, &primary): (&Owners, &Option<NodeIdx>)| {
            let ordered = primary.map_or(*owners, |primary| owners.with_primary(primary));
            self.candidates.to_nodes(&ordered)
        };
        let owners: Vec<Owners> =
            replicas.owners.iter().zip(&primaries.by_slot).map(with_primary_first).collect();
        let has_changed = |(before, after): &(&Owners, &Owners)| {
            !before.is_empty() && before.primary() != after.primary()
        };
        let changed = present.iter().zip(&owners).filter(has_changed).count() as u64;
        Placement {
            owners,
            replicas: ChangeCount { made, min: replicas_min },
            primaries: ChangeCount { made: changed, min: primaries_min },
        }
    }

    /// Returns the replicas that stay in place, and the minimum number of new replicas that the
    /// shares require.
    fn replicas(&self) -> (ReplicaAssignment<'_>, u64) {
        let (candidates, slots) = (self.candidates, self.slots());
        let mut held = alloc::vec![0; candidates.len()];
        let mut zone_max = alloc::vec![slots * candidates.per_zone as u64; candidates.zone_count];
        let (mut pinned, mut arriving) = (alloc::vec![0; candidates.len()], 0);
        for (before, pins) in self.before.iter().zip(&self.pins) {
            // In a slot with pinned owners, only the first unpinned ones stay. In other slots, the
            // nodes' loads decide later which owners are dropped.
            let unpinned_max =
                if pins.is_empty() { before.len() } else { candidates.replicas - pins.len() };
            for owner in before.iter().filter(|owner| !pins.contains(owner)).take(unpinned_max) {
                held[owner.index()] += 1;
            }
            for pin in pins.iter() {
                let left = &mut zone_max[candidates.zones[pin.index()]];
                *left = u64::saturating_sub(*left, 1);
                arriving += u64::from(!before.contains(pin));
                pinned[pin.index()] += 1;
            }
        }
        let pinned_count: u64 = pinned.iter().sum();
        let total = slots * candidates.replicas as u64 - pinned_count;
        let (shares, is_full) = quota::replica_shares(candidates, slots);
        let least = |(&max, &is_full)| if is_full && pinned_count == 0 { max } else { 0 };
        let zone_min: Vec<u64> = zone_max.iter().zip(&is_full).map(least).collect();
        let rounding = Rounding {
            shares: &shares,
            held: &held,
            total,
            pinned: &pinned,
            zones: &candidates.zones,
            zone_max: &zone_max,
            zone_min: &zone_min,
        };
        let target = rounding.targets();
        let min = arriving + rounding.arrivals_min();
        (ReplicaAssignment::kept(self, target), min)
    }

    /// Returns the current primaries and the minimum number that must change.
    fn primaries(&self, present: &[Owners]) -> (Primaries, u64) {
        let (candidates, slots) = (self.candidates, self.slots());
        let shares = quota::primary_shares(candidates, slots);
        let mut held = alloc::vec![0; candidates.len()];
        let (mut pinned, mut lost, mut new) = (alloc::vec![0; candidates.len()], 0, 0);
        for (slot, pins) in self.pins.iter().enumerate() {
            let current_primary = self.current_primaries[slot];
            if let Some(pin) = pins.primary() {
                pinned[pin.index()] += 1;
                lost += u64::from(current_primary != Some(pin) && !present[slot].is_empty());
            } else if let Some(current_primary) = current_primary {
                held[current_primary.index()] += 1;
            } else if present[slot].is_empty() {
                new += 1;
            } else {
                lost += 1;
            }
        }
        let zones = alloc::vec![0; candidates.len()];
        let rounding = Rounding {
            shares: &shares,
            held: &held,
            total: slots - pinned.iter().sum::<u64>(),
            pinned: &pinned,
            zones: &zones,
            zone_max: &[slots],
            zone_min: &[0],
        };
        let target = rounding.targets();
        let ceil: Vec<u64> = shares.iter().map(|share| share.ceil).collect();
        let lower = |(share, &target): (&Share, &u64)| share.floor.min(target);
        let floor: Vec<u64> = shares.iter().zip(&target).map(lower).collect();
        let leaving: u64 =
            held.iter().zip(&ceil).map(|(held, ceil)| held.saturating_sub(*ceil)).sum();
        let min = (lost + leaving).max(rounding.arrivals_min().saturating_sub(new));
        (Primaries::new(self, held, floor, ceil), min)
    }
}
