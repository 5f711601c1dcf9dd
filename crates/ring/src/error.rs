//! Errors for invalid placement requests. Retrying does not help.

use alloc::string::String;
use core::fmt;

/// The reason that placement failed.
#[derive(Clone, Debug, PartialEq)]
pub enum RingError {
    /// Two nodes have the same name.
    DuplicateNode { name: String },
    /// No node has the given name.
    UnknownNode { name: String },
    /// An owner list refers to an index outside the list of nodes.
    UnknownIndex {
        /// The invalid index.
        node: u16,
        /// The number of nodes.
        nodes: usize,
    },
    /// A weight is outside the range 0.01 to 100.
    WeightOutOfRange { weight: f64 },
    /// A node name is empty or too long.
    NameLen {
        /// Length of the name, in bytes.
        len: usize,
        max: usize,
    },
    /// A zone name is too long.
    ZoneLen {
        /// Length of the name, in bytes.
        len: usize,
        max: usize,
    },
    /// There are more nodes than placement supports.
    TooManyNodes { count: usize, max: usize },
    /// The replica count is 0 or too large.
    ReplicasOutOfRange { replicas: u8, max: u8 },
    /// The list of current owners does not have exactly one entry per slot.
    SlotCount {
        /// Length of the list.
        len: usize,
    },
    /// No node is eligible to own slots.
    Empty,
}

impl fmt::Display for RingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DuplicateNode { name } => write!(f, "duplicate node name `{name}`"),
            Self::UnknownNode { name } => write!(f, "unknown node `{name}`"),
            Self::UnknownIndex { node, nodes } => {
                write!(f, "owner index {node} is out of range for {nodes} nodes")
            }
            Self::WeightOutOfRange { weight } => {
                write!(f, "weight {weight} is out of range: it must be 0.01 to 100")
            }
            Self::NameLen { len, max } => {
                write!(f, "node name is {len} bytes long: it must be 1 to {max} bytes")
            }
            Self::ZoneLen { len, max } => {
                write!(f, "zone name is {len} bytes long: the limit is {max} bytes")
            }
            Self::TooManyNodes { count, max } => {
                write!(f, "too many nodes: {count} (the limit is {max})")
            }
            Self::ReplicasOutOfRange { replicas, max } => {
                write!(f, "replica count {replicas} is out of range: it must be 1 to {max}")
            }
            Self::SlotCount { len } => write!(f, "expected one owner list per slot, got {len}"),
            Self::Empty => f.write_str("no eligible node to place slots on"),
        }
    }
}

impl core::error::Error for RingError {}
