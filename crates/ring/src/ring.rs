//! A standalone ring that adds and removes nodes and locates keys.
//!
//! Use it for placement without a cluster. Placement is sticky, so the owners depend on history:
//! two rings agree if they saw the same changes in the same order. A cluster instead stores the
//! owners in its map and updates them with [`place`].

use alloc::string::String;
use alloc::vec::Vec;

use ringhold_types::limits::NODES_MAX;
use ringhold_types::node::Weight;
use ringhold_types::slot::{SLOTS, Slot};

use crate::error::RingError;
use crate::node::{Node, check_replicas};
use crate::owners::{NodeIdx, Owners};
use crate::placement::{Placement, Request, place};
use crate::plan::Plan;

/// A set of nodes and the owners of each slot.
#[derive(Clone, Debug)]
pub struct Ring {
    replicas: u8,
    nodes: Vec<RingNode>,
    /// The owners of each slot. The lists are empty while the ring has no nodes.
    owners: Vec<Owners>,
}

#[derive(Clone, Debug)]
struct RingNode {
    name: String,
    weight: Weight,
    zone: String,
}

impl RingNode {
    fn as_node(&self) -> Node<'_> {
        let Self { name, weight, zone } = self;
        Node { name, weight: *weight, zone, is_eligible: true }
    }
}

impl Ring {
    /// Creates an empty ring that keeps `replicas` replicas of each slot, including the primary.
    ///
    /// # Errors
    ///
    /// [`RingError::ReplicasOutOfRange`] unless `replicas` is 1 to `REPLICAS_MAX`.
    pub fn new(replicas: u8) -> Result<Self, RingError> {
        check_replicas(replicas)?;
        let owners = alloc::vec![Owners::NONE; usize::from(SLOTS)];
        Ok(Self { replicas, nodes: Vec::new(), owners })
    }

    /// Adds a node, gives it its share of the slots, and returns the migration plan. `weight` is
    /// rounded to hundredths.
    ///
    /// # Errors
    ///
    /// [`RingError::DuplicateNode`], [`RingError::NameLen`], [`RingError::ZoneLen`],
    /// [`RingError::TooManyNodes`], or [`RingError::WeightOutOfRange`] unless `weight` is 0.01
    /// to 100. The ring is unchanged after an error.
    pub fn add_node(&mut self, name: &str, weight: f64, zone: &str) -> Result<Plan, RingError> {
        let in_range = Weight::from_f64(weight).ok_or(RingError::WeightOutOfRange { weight })?;
        Node { name, weight: in_range, zone, is_eligible: true }.check()?;
        if self.nodes.iter().any(|node| node.name == name) {
            return Err(RingError::DuplicateNode { name: name.into() });
        }
        let (count, max) = (self.nodes.len() + 1, NODES_MAX);
        if count > max {
            return Err(RingError::TooManyNodes { count, max });
        }
        self.nodes.push(RingNode { name: name.into(), weight: in_range, zone: zone.into() });
        let wanted = self.placed(None)?;
        let plan = Plan::between(&self.owners, &wanted.owners);
        self.owners = wanted.owners;
        Ok(plan)
    }

    /// Removes a node, distributes its slots among the others, and returns the migration plan. The
    /// plan uses the node indices from before the removal. Afterward, the indices of later nodes
    /// are one lower.
    ///
    /// # Errors
    ///
    /// [`RingError::UnknownNode`] if no node has this name.
    pub fn remove_node(&mut self, name: &str) -> Result<Plan, RingError> {
        let found = self.nodes.iter().position(|node| node.name == name);
        let gone = found.ok_or_else(|| RingError::UnknownNode { name: name.into() })?;
        let owners = match self.placed(Some(gone)) {
            Err(RingError::Empty) => alloc::vec![Owners::NONE; usize::from(SLOTS)],
            wanted => wanted?.owners,
        };
        let plan = Plan::between(&self.owners, &owners);
        self.nodes.remove(gone);
        let renumber =
            |node: &NodeIdx| NodeIdx::at(node.index() - usize::from(node.index() > gone));
        self.owners = owners.iter().map(|owners| owners.iter().map(renumber).collect()).collect();
        Ok(plan)
    }

    /// Returns the owners of the key's slot, primary first, or an empty list if the ring has no
    /// nodes. Costs one checksum of the key and one table lookup.
    #[inline]
    #[must_use]
    pub fn locate(&self, key: &[u8]) -> &Owners {
        self.owners_of(Slot::of_key(key))
    }

    /// Returns the owners of `slot`, primary first.
    #[inline]
    #[must_use]
    pub fn owners_of(&self, slot: Slot) -> &Owners {
        self.owners.get(slot.index()).unwrap_or(&Owners::NONE)
    }

    /// Returns the name of `node`, or `None` if the index is out of range.
    #[must_use]
    pub fn name(&self, node: NodeIdx) -> Option<&str> {
        self.nodes.get(node.index()).map(|node| node.name.as_str())
    }

    /// Returns the number of nodes.
    #[must_use]
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    fn placed(&self, gone: Option<usize>) -> Result<Placement, RingError> {
        let mut nodes: Vec<Node<'_>> = self.nodes.iter().map(RingNode::as_node).collect();
        if let Some(gone) = gone.and_then(|gone| nodes.get_mut(gone)) {
            gone.is_eligible = false;
        }
        let (present, replicas) = (&self.owners, self.replicas);
        place(&Request { nodes: &nodes, present, replicas, overrides: &[] })
    }
}
