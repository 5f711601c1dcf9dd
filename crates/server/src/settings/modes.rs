//! The settings that choose among a few kinds of behavior.

/// The source of a node's memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemorySource {
    /// The node's own [`memory`](super::Settings::memory).
    Node,
    /// The cluster's memory setting if it has one, up to twice [`memory`](super::Settings::memory).
    Cluster,
}

/// The condition that a graceful stop waits for before the node leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drain {
    /// Every replica on this node has a replacement on another node.
    Copies,
    /// Other nodes hold at least one replica of every slot and have taken over all primaries
    /// (`fast-drain`).
    ///
    /// The missing replicas are rebuilt after the node has left. Until then, a slot with a single
    /// replica is lost if its node fails.
    Primaries,
}

/// The bootstrap policy: how a node behaves if it finds no cluster at its `join` addresses or at
/// the peers in its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapPolicy {
    /// Wait for a cluster, for a limited time.
    Wait,
    /// Create a cluster with the nodes to join, once all of them are up and unused (`bootstrap`).
    Bootstrap,
    /// Wait, unless the log in the data directory lists this node as the sole voter. In that case
    /// start although no peer responds, even though the peers may have taken over. Also
    /// continue from the log if most voters have lost theirs and no member survives. Use for a
    /// single start only (`force-alone`).
    ForceStart,
}

/// How to handle a metadata log that is damaged or belongs to another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamagedLogPolicy {
    /// Refuse to start.
    Refused,
    /// Set the log aside and join the cluster as a new node (`rejoin-empty`).
    SetAside,
}

/// A node's role in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    /// The node holds data and may be a voter.
    Data,
    /// The node votes but holds no data (`witness`).
    Witness,
}

/// Whether a node uses `io_uring` to serve many connections with one system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoUring {
    /// Use `io_uring` if the kernel supports and allows it.
    Used,
    /// Use separate system calls for each connection (`io-uring = false`).
    Unused,
}
