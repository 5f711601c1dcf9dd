//! Errors for invalid placement requests. Retrying does not help.

use alloc::string::String;

/// The reason that placement failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum RingError {
    /// Two nodes have the same name.
    #[error("duplicate node name `{name}`")]
    DuplicateNode { name: String },
    /// No node has the given name.
    #[error("unknown node `{name}`")]
    UnknownNode { name: String },
    /// An owner list refers to an index outside the list of nodes.
    #[error("owner index {node} is out of range for {nodes} nodes")]
    UnknownIndex {
        /// The invalid index.
        node: u16,
        /// The number of nodes.
        nodes: usize,
    },
    /// A weight is outside the range 0.01 to 100.
    #[error("weight {weight} is out of range: it must be 0.01 to 100")]
    WeightOutOfRange { weight: f64 },
    /// A node name is empty or too long.
    #[error("node name is {len} bytes long: it must be 1 to {max} bytes")]
    NameLen {
        /// Length of the name, in bytes.
        len: usize,
        max: usize,
    },
    /// A zone name is too long.
    #[error("zone name is {len} bytes long: the limit is {max} bytes")]
    ZoneLen {
        /// Length of the name, in bytes.
        len: usize,
        max: usize,
    },
    /// There are more nodes than placement supports.
    #[error("too many nodes: {count} (the limit is {max})")]
    TooManyNodes { count: usize, max: usize },
    /// The replica count is 0 or too large.
    #[error("replica count {replicas} is out of range: it must be 1 to {max}")]
    ReplicasOutOfRange { replicas: u8, max: u8 },
    /// The list of current owners does not have exactly one entry per slot.
    #[error("expected one owner list per slot, got {len}")]
    SlotCount {
        /// Length of the list.
        len: usize,
    },
    /// No node is eligible to own slots.
    #[error("no eligible node to place slots on")]
    Empty,
}
