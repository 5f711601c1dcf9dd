//! Validates the nodes of a placement request and puts the eligible ones in a canonical order.
//!
//! Placement works on *ranks*: positions in the list of eligible nodes sorted by name. The order in
//! which the caller lists the nodes therefore cannot affect the result.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use ringhold_types::limits::{NODE_NAME_LEN_MAX, NODES_MAX, REPLICAS_MAX, ZONE_LEN_MAX};
use ringhold_types::node::Weight;

use crate::error::RingError;
use crate::owners::{NodeIdx, Owners};

/// A node as input to placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Node<'a> {
    /// Unique name of 1 to [`NODE_NAME_LEN_MAX`] bytes. It determines the node's points on the
    /// ring.
    pub name: &'a str,
    /// The node's share of the slots relative to other nodes.
    pub weight: Weight,
    /// Failure domain, up to [`ZONE_LEN_MAX`] bytes. Nodes in the same zone may fail together. The
    /// empty string is an ordinary zone.
    pub zone: &'a str,
    /// Whether the node may own slots. False for a draining or dead node.
    pub is_eligible: bool,
}

impl Node<'_> {
    /// Validates the lengths of the node and zone names.
    pub(crate) fn check(&self) -> Result<(), RingError> {
        let (len, max) = (self.name.len(), NODE_NAME_LEN_MAX);
        if len == 0 || len > max {
            return Err(RingError::NameLen { len, max });
        }
        let (len, max) = (self.zone.len(), ZONE_LEN_MAX);
        if len > max { Err(RingError::ZoneLen { len, max }) } else { Ok(()) }
    }
}

/// Validates a replica count.
pub(crate) fn check_replicas(replicas: u8) -> Result<(), RingError> {
    let max = REPLICAS_MAX;
    if replicas == 0 || replicas > max {
        return Err(RingError::ReplicasOutOfRange { replicas, max });
    }
    Ok(())
}

/// Validates all nodes of a request.
pub(crate) fn check(nodes: &[Node<'_>]) -> Result<(), RingError> {
    let (count, max) = (nodes.len(), NODES_MAX);
    if count > max {
        return Err(RingError::TooManyNodes { count, max });
    }
    let mut names = BTreeSet::new();
    for node in nodes {
        node.check()?;
        if !names.insert(node.name) {
            return Err(RingError::DuplicateNode { name: node.name.into() });
        }
    }
    Ok(())
}

/// The eligible nodes, indexed by rank.
#[derive(Debug)]
pub(crate) struct Candidates<'a> {
    /// Node names, in ascending order.
    pub(crate) names: Vec<&'a str>,
    /// Node weights, in hundredths.
    pub(crate) weights: Vec<u64>,
    /// Zone of each node. Zones are numbered from 0 in name order.
    pub(crate) zones: Vec<usize>,
    /// The number of zones.
    pub(crate) zone_count: usize,
    /// Replicas per slot: the requested number, capped at the number of nodes.
    pub(crate) replicas: usize,
    /// Maximum replicas of one slot in one zone: the smallest limit at which all replicas fit.
    pub(crate) per_zone: usize,
    /// The caller's index for each rank.
    indices: Vec<NodeIdx>,
    /// The rank for each of the caller's indices.
    ranks: Vec<Option<NodeIdx>>,
}

impl<'a> Candidates<'a> {
    /// Selects and ranks the eligible nodes. `nodes` must already be validated.
    pub(crate) fn of(nodes: &[Node<'a>], replicas: u8) -> Result<Self, RingError> {
        let mut order: Vec<usize> =
            (0..nodes.len()).filter(|&idx| nodes[idx].is_eligible).collect();
        if order.is_empty() {
            return Err(RingError::Empty);
        }
        order.sort_unstable_by_key(|&idx| nodes[idx].name);
        let names: BTreeSet<&str> = order.iter().map(|&idx| nodes[idx].zone).collect();
        let names: Vec<&str> = names.into_iter().collect();
        let zone = |&idx: &usize| names.binary_search(&nodes[idx].zone).unwrap_or(0);
        let zones: Vec<usize> = order.iter().map(zone).collect();
        let mut ranks = alloc::vec![None; nodes.len()];
        for (rank, &idx) in order.iter().enumerate() {
            ranks[idx] = Some(NodeIdx::at(rank));
        }
        let replicas = usize::from(replicas).min(order.len());
        Ok(Self {
            names: order.iter().map(|&idx| nodes[idx].name).collect(),
            weights: order.iter().map(|&idx| u64::from(nodes[idx].weight.hundredths())).collect(),
            per_zone: per_zone(&zones, names.len(), replicas),
            zones,
            zone_count: names.len(),
            replicas,
            indices: order.iter().map(|&idx| NodeIdx::at(idx)).collect(),
            ranks,
        })
    }

    /// Returns the number of eligible nodes.
    pub(crate) fn len(&self) -> usize {
        self.names.len()
    }

    /// Returns the number of `owners` in `zone`.
    pub(crate) fn replicas_in(&self, owners: &[NodeIdx], zone: usize) -> usize {
        owners.iter().filter(|owner| self.zones[owner.index()] == zone).count()
    }

    /// Returns whether `node` may own a slot together with `others`: it is not one of them, and its
    /// zone is below the per-zone limit.
    pub(crate) fn may_join(&self, node: NodeIdx, others: &Owners) -> bool {
        !others.contains(&node)
            && self.replicas_in(others, self.zones[node.index()]) < self.per_zone
    }

    /// Converts the caller's indices to ranks, dropping ineligible nodes.
    pub(crate) fn to_ranks(&self, owners: &Owners) -> Owners {
        owners.iter().filter_map(|node| self.ranks.get(node.index()).copied().flatten()).collect()
    }

    /// Converts ranks to the caller's indices.
    pub(crate) fn to_nodes(&self, ranks: &Owners) -> Owners {
        ranks.iter().map(|rank| self.indices[rank.index()]).collect()
    }
}

/// Returns the smallest `c` such that `replicas` replicas fit with at most `c` per zone.
fn per_zone(zones: &[usize], zone_count: usize, replicas: usize) -> usize {
    let mut nodes = alloc::vec![0; zone_count];
    for &zone in zones {
        nodes[zone] += 1;
    }
    let fits =
        |&most: &usize| nodes.iter().map(|&count| most.min(count)).sum::<usize>() >= replicas;
    (1..replicas).find(fits).unwrap_or(replicas)
}
