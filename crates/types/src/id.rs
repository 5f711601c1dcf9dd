//! Identifiers of namespaces, nodes and incarnations, and the counters that order a slot's history.

use core::fmt;

/// The id of a namespace, which separates equal keys of different tenants.
///
/// Ids are never reused. The sixteen RESP databases are namespaces 0 to 15, which always exist.
/// Namespace 0 is named `default`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NamespaceId(pub u16);

impl NamespaceId {
    /// The namespace of requests that do not specify one. This is RESP database 0.
    pub const DEFAULT: Self = Self(0);
}

impl fmt::Display for NamespaceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The id of a node in the cluster map. Assigned when the node's name first registers, and never
/// reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u32);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies one process run under a node's name. Starts at 1 and increases with each process that
/// registers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u32);

/// One incarnation of a node. A restart loses all cached data, so replicas are always identified by
/// member and never by node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    /// The node's id.
    pub node: NodeId,
    /// The process run of that node.
    pub incarnation: Incarnation,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.node.0, self.incarnation.0)
    }
}

/// An index in the metadata log. It serves as the version of the map, and records the last change
/// to each slot's configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MapIdx(pub u64);

/// The number of times a slot's primary has changed. It is the fencing token for all messages about
/// the slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u64);

impl Epoch {
    /// Returns the next epoch.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Identifies a slot's contents between two resets. It never decreases.
///
/// The lower 32 bits count the resets, starting at 1. The upper bits keep a replacement metadata
/// log from reusing a generation of the log that was lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation(pub u64);

impl Generation {
    /// Returns the number of times that the slot has lost its data.
    #[must_use]
    pub const fn resets(self) -> u64 {
        (self.0 & 0xFFFF_FFFF).saturating_sub(1)
    }

    /// Returns a generation with the same number of resets that no metadata log before
    /// `cluster_incarnation` can have used.
    #[must_use]
    pub const fn in_log(self, cluster_incarnation: u32) -> Self {
        Self((cluster_incarnation as u64) << 32 | self.0 & 0xFFFF_FFFF)
    }

    /// Returns the next generation.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// A sequence number in a slot's operation log. 0 precedes the first operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Seq(pub u64);

impl Seq {
    /// Returns the next sequence number.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns the previous sequence number, saturating at 0.
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}
