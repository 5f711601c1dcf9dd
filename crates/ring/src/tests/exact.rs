//! Compares `place` with exact optima: the fewest replica moves of any placement, and the fewest
//! primary changes given the placed owners. Both are computed as minimum-cost flows over all slots,
//! which is far too slow for production use.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::cluster::{Cluster, Member};
use super::small::{case, each_case};
use crate::owners::{NodeIdx, Owners};
use crate::placement::Placement;

/// A flow network, solved for minimum cost with shortest augmenting paths (Bellman-Ford).
struct Network {
    edges: Vec<Edge>,
    starts: Vec<Vec<usize>>,
}

struct Edge {
    to: usize,
    capacity: i64,
    cost: i64,
}

/// Reward for each unit that a node is required to have. It outweighs all moves together.
const REQUIRED_REWARD: i64 = 1_000_000;

impl Network {
    fn new(vertices: usize) -> Self {
        Self { edges: Vec::new(), starts: alloc::vec![Vec::new(); vertices] }
    }

    fn edge(&mut self, from: usize, to: usize, capacity: i64, cost: i64) {
        for (from, to, capacity, cost) in [(from, to, capacity, cost), (to, from, 0, -cost)] {
            self.starts[from].push(self.edges.len());
            self.edges.push(Edge { to, capacity, cost });
        }
    }

    /// Returns the minimum cost of sending `amount` from vertex 0 to vertex 1.
    fn cost(&mut self, mut amount: i64) -> i64 {
        let mut cost = 0;
        while amount > 0 {
            let (step, path) = self.cheapest_path();
            let capacity =
                path.iter().map(|&idx| self.edges[idx].capacity).min().unwrap_or(0).min(amount);
            for idx in path {
                self.edges[idx].capacity -= capacity;
                self.edges[idx ^ 1].capacity += capacity;
            }
            amount -= capacity;
            cost += step * capacity;
        }
        cost
    }

    fn cheapest_path(&self) -> (i64, Vec<usize>) {
        let mut reached: Vec<Option<(i64, usize)>> = alloc::vec![None; self.starts.len()];
        reached[0] = Some((0, usize::MAX));
        let mut queue = VecDeque::from([0]);
        while let Some(vertex) = queue.pop_front() {
            let so_far = reached[vertex].expect("reached").0;
            for &idx in &self.starts[vertex] {
                let edge = &self.edges[idx];
                let next = so_far + edge.cost;
                if edge.capacity > 0 && reached[edge.to].is_none_or(|(best, _)| next < best) {
                    reached[edge.to] = Some((next, idx));
                    queue.push_back(edge.to);
                }
            }
        }
        let (mut path, mut vertex) = (Vec::new(), 1);
        while vertex != 0 {
            let (_, idx) = reached[vertex].expect("a placement exists");
            path.push(idx);
            vertex = self.edges[idx ^ 1].to;
        }
        (reached[1].expect("a placement exists").0, path)
    }

    /// Connects a node to the sink with its rounded-down share as required flow, plus one optional
    /// unit if the share is fractional. Returns the required flow.
    fn rounded(&mut self, from: usize, share: f64) -> i64 {
        let floor = (share + 1e-4).floor();
        #[expect(clippy::cast_possible_truncation, reason = "a replica count is small")]
        let required = floor as i64;
        self.edge(from, 1, required, -REQUIRED_REWARD);
        if share - floor > 1e-4 {
            self.edge(from, 1, 1, 0);
        }
        required
    }
}

/// Returns the minimum number of replicas that must be copied, starting from the owners in
/// `before`. Slots with the same owners share one vertex.
pub(super) fn replica_moves_min(before: &Cluster) -> u64 {
    let nodes = before.members.len();
    let eligible = before.members.iter().filter(|member| member.is_eligible).count();
    let replica_count = signed(usize::from(before.replicas).min(eligible));
    let mut zones: Vec<&str> = before.members.iter().map(|member| member.zone.as_str()).collect();
    zones.sort_unstable();
    zones.dedup();
    let classes = classes(before.owners.iter().map(sorted));
    let (node_at, class_at) = (|node| 2 + node, |class| 2 + nodes + class);
    let zone_at = |class, zone| 2 + nodes + classes.len() + class * zones.len() + zone;
    let mut network = Network::new(zone_at(classes.len(), 0));
    for (class, (owners, &slots)) in classes.iter().enumerate() {
        network.edge(0, class_at(class), replica_count * slots, 0);
        for zone in 0..zones.len() {
            let capacity = signed(before.per_zone()) * slots;
            network.edge(class_at(class), zone_at(class, zone), capacity, 0);
        }
        for (node, member) in before.members.iter().enumerate().filter(|(_, one)| one.is_eligible) {
            let zone = zones.binary_search(&member.zone.as_str()).expect("known zone");
            let is_new = !owners.iter().any(|owner| owner.index() == node);
            network.edge(zone_at(class, zone), node_at(node), slots, i64::from(is_new));
        }
    }
    let mut required = 0;
    for (node, share) in before.shares().into_iter().enumerate() {
        required += network.rounded(node_at(node), share);
    }
    let cost =
        network.cost(replica_count * signed(before.owners.len())) + required * REQUIRED_REWARD;
    u64::try_from(cost).expect("every node gets its share")
}

/// Returns the minimum number of primary changes from `before`, given the owners in `placed`.
pub(super) fn primaries_min(before: &Cluster, placed: &Placement) -> u64 {
    let nodes = before.members.len();
    let pairs = before.owners.iter().zip(&placed.owners);
    let classes = classes(pairs.map(|(old, new)| (old.primary(), sorted(new))));
    let mut network = Network::new(2 + nodes + classes.len());
    for (class, ((old, new), &slots)) in classes.iter().enumerate() {
        network.edge(0, 2 + nodes + class, slots, 0);
        for owner in new {
            let is_change = old.is_some_and(|old| old != *owner);
            network.edge(2 + nodes + class, 2 + owner.index(), slots, i64::from(is_change));
        }
    }
    let mut required = 0;
    for (node, share) in before.primary_shares().into_iter().enumerate() {
        required += network.rounded(2 + node, share);
    }
    let cost = network.cost(signed(before.owners.len())) + required * REQUIRED_REWARD;
    u64::try_from(cost).expect("every node gets its share")
}

fn signed(count: usize) -> i64 {
    i64::try_from(count).expect("count fits in i64")
}

fn sorted(owners: &Owners) -> Vec<NodeIdx> {
    let mut owners = owners.to_vec();
    owners.sort_unstable();
    owners
}

fn classes<K: Ord>(slots: impl Iterator<Item = K>) -> BTreeMap<K, i64> {
    let mut classes = BTreeMap::new();
    slots.for_each(|class| *classes.entry(class).or_default() += 1);
    classes
}

/// Adds nodes one at a time and, after each, tries removing every node. Compares each change with
/// the optimum.
fn check(members: &[Member], slots: usize, replicas: u8) {
    let mut cluster = Cluster::new(slots, replicas);
    for (idx, newcomer) in members.iter().enumerate() {
        cluster.members.push(newcomer.clone());
        let before = cluster.clone();
        check_one(&before, &cluster.settle());
        for gone in 0..=idx {
            if idx > 0 {
                let mut before = cluster.clone();
                before.members[gone].is_eligible = false;
                check_one(&before, &before.clone().settle());
            }
        }
    }
}

fn check_one(before: &Cluster, placed: &Placement) {
    let replica_count = replica_moves_min(before);
    assert!(
        placed.replicas.min <= replica_count,
        "{:?}, optimum {replica_count}: {before}",
        placed.replicas
    );
    // Allow one extra move, because shares are rounded before the search for augmenting paths.
    let made = placed.replicas.made;
    assert!(
        replica_count <= made && made <= replica_count + 1,
        "{:?}, optimum {replica_count}: {before}",
        placed.replicas
    );
    let primaries = primaries_min(before, placed);
    assert_eq!(placed.primaries.made, primaries, "{before}");
}

#[test]
fn small_rings_with_few_slots_match_the_min_cost_flow() {
    each_case(|members, replicas| check(&members[..5], 84, replicas));
}

#[test]
fn small_rings_with_all_slots_match_the_min_cost_flow() {
    for (weights, zones, replicas) in [(0, 3, 2), (2, 0, 2), (2, 5, 3), (4, 4, 2), (3, 2, 3)] {
        check(&case(weights, zones)[..5], 16_384, replicas);
    }
}
