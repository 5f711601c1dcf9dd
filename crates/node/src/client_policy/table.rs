//! What a client knows of the cluster's map.

use std::fmt;

use ringhold_ring::owners::{NodeIdx, Owners};
use ringhold_types::slot::{SLOTS, Slot};

/// Who owns each slot, at one index of the map. Nodes are positions in a list that the client has.
#[derive(Clone, Debug)]
pub struct Table {
    nodes: Vec<NodeIdx>,
    /// Owners that some slot has, the primary first.
    groups: Vec<Owners>,
    /// The group of each slot; empty: no owner is known.
    group_of: Vec<u16>,
}

/// Why there is no table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableError {
    /// There must be a group for each slot.
    SlotCount(usize),
    /// A slot is in a group that does not exist.
    NoGroup(u16),
    /// A group has a node that does not exist.
    NoNode(u16),
}

impl fmt::Display for TableError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SlotCount(count) => write!(f, "{count} slots, there are {SLOTS}"),
            Self::NoGroup(group) => write!(f, "a slot has owners {group}, which are not told"),
            Self::NoNode(node) => write!(f, "a slot is owned by node {node}, which is not told"),
        }
    }
}

impl std::error::Error for TableError {}

impl Table {
    /// That of a client who knows `count` nodes, and not what they own.
    #[must_use]
    pub fn unknown(count: u16) -> Self {
        Self { nodes: (0..count).map(NodeIdx).collect(), groups: Vec::new(), group_of: Vec::new() }
    }

    /// That of `count` nodes: the owners of each of these groups, the primary first, and the group of each slot.
    ///
    /// # Errors
    ///
    /// [`TableError`]: these do not fit each other.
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

    /// All nodes.
    #[must_use]
    pub fn nodes(&self) -> &[NodeIdx] {
        &self.nodes
    }

    /// The owners of a slot, the primary first, as far as they are known.
    #[must_use]
    pub fn owners(&self, slot: Slot) -> &[NodeIdx] {
        let group =
            self.group_of.get(slot.index()).and_then(|it| self.groups.get(usize::from(*it)));
        group.map_or(&[], |owners| &**owners)
    }
}
