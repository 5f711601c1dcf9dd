//! The ordered owners of a slot, as a short list that does not allocate.

use core::fmt;
use core::ops::Deref;

use ringhold_types::limits::REPLICAS_MAX;

/// Maximum length of an owner list. A migrating slot has its old and new owners at the same time.
pub(crate) const OWNERS_MAX: usize = 2 * REPLICAS_MAX as usize;

/// A node's index in the list of nodes that the caller passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeIdx(pub u16);

impl NodeIdx {
    /// Returns the index as a `usize`.
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// Creates an index from a position below `NODES_MAX`.
    pub(crate) fn at(index: usize) -> Self {
        Self(u16::try_from(index).unwrap_or(u16::MAX))
    }
}

/// An ordered list of up to [`OWNERS_MAX`] distinct nodes. In a placement result, the first is the
/// primary.
#[derive(Clone, Copy, Default)]
pub struct Owners {
    nodes: [NodeIdx; OWNERS_MAX],
    len: u8,
}

impl Owners {
    /// The empty list.
    pub const NONE: Self = Self { nodes: [NodeIdx(0); OWNERS_MAX], len: 0 };

    /// Returns the first node, which is the primary in a placement result.
    #[inline]
    #[must_use]
    pub fn primary(&self) -> Option<NodeIdx> {
        self.first().copied()
    }

    /// Appends `node`. Returns false, without changing the list, if it is already present or the
    /// list is full.
    pub fn push(&mut self, node: NodeIdx) -> bool {
        let len = usize::from(self.len);
        if len == OWNERS_MAX || self.contains(&node) {
            return false;
        }
        self.nodes[len] = node;
        self.len += 1;
        true
    }

    /// Removes `node`, preserving the order of the rest. Returns whether it was present.
    pub fn remove(&mut self, node: NodeIdx) -> bool {
        let Some(idx) = self.iter().position(|&one| one == node) else { return false };
        self.nodes.copy_within(idx + 1..usize::from(self.len), idx);
        self.len -= 1;
        true
    }

    /// Replaces `old` with `new`, if `old` is present.
    pub(crate) fn replace(&mut self, old: NodeIdx, new: NodeIdx) {
        if let Some(idx) = self.iter().position(|&one| one == old) {
            self.nodes[idx] = new;
        }
    }

    /// Returns the list with `node`, which must be in it, moved to the front.
    pub(crate) fn with_primary(&self, node: NodeIdx) -> Self {
        let others = self.iter().copied().filter(|&one| one != node);
        core::iter::once(node).chain(others).collect()
    }
}

impl Deref for Owners {
    type Target = [NodeIdx];

    #[inline]
    fn deref(&self) -> &[NodeIdx] {
        self.nodes.get(..usize::from(self.len)).unwrap_or(&[])
    }
}

/// Skips duplicates and any nodes beyond [`OWNERS_MAX`].
impl FromIterator<NodeIdx> for Owners {
    fn from_iter<I: IntoIterator<Item = NodeIdx>>(nodes: I) -> Self {
        let mut owners = Self::NONE;
        for node in nodes {
            owners.push(node);
        }
        owners
    }
}

impl PartialEq for Owners {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Owners {}

impl fmt::Debug for Owners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter().map(|node| node.0)).finish()
    }
}
