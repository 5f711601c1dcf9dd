//! The client's routing table, derived from the cluster map.

use ringhold_ring::owners::{NodeIdx, Owners};
use ringhold_types::slot::{SLOTS, Slot};

/// The owners of each slot in one version of the map. Nodes are indexes into the client's node
/// list.
#[derive(Clone, Debug)]
pub struct RoutingTable {
    nodes: Vec<NodeIdx>,
    /// The distinct owner lists, each with the primary first.
    groups: Vec<Owners>,
    /// Index into `groups` for each slot. Empty if the owners are unknown.
    group_of: Vec<u16>,
}

/// An inconsistent routing table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    /// The table has the wrong number of slots.
    #[error("expected {SLOTS} slots, found {0}")]
    SlotCount(usize),
    /// A slot refers to an owner group that does not exist.
    #[error("a slot refers to unknown owner group {0}")]
    NoGroup(u16),
    /// An owner group refers to a node that does not exist.
    #[error("a slot is owned by unknown node {0}")]
    NoNode(u16),
}

impl RoutingTable {
    /// Creates a table of `count` nodes with unknown slot ownership.
    #[must_use]
    pub fn unknown(count: u16) -> Self {
        Self { nodes: (0..count).map(NodeIdx).collect(), groups: Vec::new(), group_of: Vec::new() }
    }

    /// Creates a table of `count` nodes from the owner groups (primary first) and each slot's group
    /// index.
    ///
    /// # Errors
    ///
    /// [`TableError`] if the arguments are inconsistent.
    pub fn new(count: u16, groups: Vec<Owners>, group_of: Vec<u16>) -> Result<Self, TableError> {
        if group_of.len() != usize::from(SLOTS) {
            return Err(TableError::SlotCount(group_of.len()));
        }
        let is_missing = |group: &&u16| usize::from(**group) >= groups.len();
        if let Some(group) = group_of.iter().find(is_missing) {
            return Err(TableError::NoGroup(*group));
        }
        if let Some(node) = groups.iter().flat_map(|it| it.iter()).find(|node| node.0 >= count) {
            return Err(TableError::NoNode(node.0));
        }
        Ok(Self { nodes: (0..count).map(NodeIdx).collect(), groups, group_of })
    }

    #[must_use]
    pub fn nodes(&self) -> &[NodeIdx] {
        &self.nodes
    }

    /// Returns the owners of `slot`, primary first, or an empty slice if they are unknown.
    #[must_use]
    pub fn owners(&self, slot: Slot) -> &[NodeIdx] {
        let group =
            self.group_of.get(slot.index()).and_then(|it| self.groups.get(usize::from(*it)));
        group.map_or(&[], |owners| &**owners)
    }
}
