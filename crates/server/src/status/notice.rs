//! Notices for the operator. They appear on the standard error of `ringhold serve` and as `notice`
//! events.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::status::{MembershipEnd, OtherVersion};

/// A membership condition that the node's operator should know about.
#[derive(Clone, Debug)]
pub enum Notice {
    /// A peer tried to connect with a different secret or without one. Reported at most once in ten
    /// seconds.
    WrongSecret {
        /// The peer's address.
        address: SocketAddr,
    },
    /// This node can reach its peers, but none has connected to it, so it receives no data.
    /// Reported once every ten seconds.
    NoInboundConnection {
        /// The peer address that this node announced.
        peer: String,
    },
    /// This node's replica of a slot failed a replication invariant check and was discarded. Other
    /// replicas serve the slot while this one is synced again. Reported at most once in ten
    /// seconds; `/metrics` counts every occurrence.
    ReplicaInvalidated {
        /// The slot number.
        slot: u16,
        /// The label of the failed check in docs/design/replication.md.
        check: &'static str,
    },
    /// A peer uses an incompatible protocol version. Reported at most once in ten seconds.
    OtherVersion {
        /// The peer's address.
        address: SocketAddr,
        /// The version mismatch.
        versions: OtherVersion,
    },
    /// Another member violated the peer protocol, and its message was dropped. Reported at most
    /// once in ten seconds.
    ProtocolViolation {
        /// The name of that member's node.
        node: String,
    },
    /// This node cannot apply the cluster's memory limit and keeps its previous limit.
    MemoryLimitRejected {
        /// The reason why the limit was rejected.
        why: String,
    },
    /// This node has been unable to reach a quorum of voters for so long that an operator may have
    /// to act. Reported at most once in ten seconds.
    QuorumLost {
        /// The names of the voters, or empty if this node does not know them.
        voters: Vec<String>,
    },
    /// Some nodes have been unresponsive long enough to be declared dead, but only an operator may
    /// do so. Either too many became unresponsive at once, or `auto_reset` is off or was off when
    /// they last responded, or they have the last replica of entries that may not be evicted.
    /// The metadata leader reports this at most once in ten seconds.
    UnresponsiveNodes {
        /// The names of the unresponsive nodes.
        nodes: Vec<String>,
    },
    /// Some voters are dead and have not been replaced. The remaining voters report this at most
    /// once in ten seconds.
    MissingVoters {
        /// Number of dead voters.
        count: usize,
    },
    /// This node took over slots from a node whose wall clock was more than a second ahead.
    /// Reported at most once in ten seconds.
    ClockBehind {
        /// How far the clocks of those slots are still ahead.
        by: Duration,
    },
    /// A worker has been blocked for seconds, or in one batch for minutes. The node answers no
    /// heartbeat until the worker resumes, so its peers take over the slots that have another
    /// replica. Reported at most once in ten seconds.
    WorkerHangs {
        /// The worker's index, starting at 0.
        worker: usize,
    },
    /// An operator has removed this node, which holds no more data and should now be stopped.
    /// Otherwise the cluster eventually declares it dead, and requests that it has forwarded are in
    /// doubt.
    ///
    /// Every node also gets this notice when an operator stops the whole cluster.
    Removed,
    /// The node is no longer a member.
    Ended(Arc<MembershipEnd>),
}

impl Notice {
    /// Returns the notice's name in events, which is stable across releases.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::WrongSecret { .. } => "wrong-secret",
            Self::NoInboundConnection { .. } => "unreached",
            Self::ReplicaInvalidated { .. } => "copy-voided",
            Self::OtherVersion { .. } => "other-version",
            Self::ProtocolViolation { .. } => "misbehaved",
            Self::MemoryLimitRejected { .. } => "memory-stays",
            Self::QuorumLost { .. } => "undecided",
            Self::UnresponsiveNodes { .. } => "undeclared",
            Self::MissingVoters { .. } => "missing-voters",
            Self::ClockBehind { .. } => "clock-behind",
            Self::WorkerHangs { .. } => "worker-hangs",
            Self::Removed => "let-go",
            Self::Ended(_) => "ended",
        }
    }
}

/// Describes the condition and how to fix it.
impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WrongSecret { address } => write!(
                f,
                "peer {address} failed to authenticate: it has a different secret or is not a \
                 Ringhold node; start all nodes of a cluster with the same --secret-file"
            ),
            Self::NoInboundConnection { peer } => write!(
                f,
                "no other node can reach this node at {peer}, so it receives no data: set --peer \
                 to an address that they can reach, or announce one with --announce-peer \
                 HOST:PORT"
            ),
            Self::ReplicaInvalidated { slot, check } => write!(
                f,
                "this node's replica of slot {slot} failed check {check} and was discarded: any \
                 other replicas serve the slot while this one is synced again; this indicates \
                 faulty memory or a bug in ringhold, please report it"
            ),
            Self::OtherVersion { address, versions } => {
                write!(f, "cannot communicate with the node at {address}: {versions}")
            }
            Self::ProtocolViolation { node } => write!(
                f,
                "node {node} violated the peer protocol: check that all nodes run the same version"
            ),
            Self::MemoryLimitRejected { why } => write!(
                f,
                "cannot apply the cluster's memory limit, so the previous limit stays in effect: \
                 {why}"
            ),
            Self::QuorumLost { voters } => write_no_quorum(f, voters),
            Self::UnresponsiveNodes { nodes } => write!(
                f,
                "no response from {}, and the cluster will not declare them dead automatically \
                 (too many became unresponsive at once, auto_reset was off, or they have entries \
                 that may not be evicted), so slots that \
                 only they hold are unavailable: fix the network, restart them, or discard their \
                 data with `ringhold node remove NAME --dead`",
                nodes.join(", ")
            ),
            Self::MissingVoters { count } => write!(
                f,
                "{count} of the voters died without a replacement, so the next failure may lose \
                 the quorum: start another node or a witness"
            ),
            Self::ClockBehind { by } => write!(
                f,
                "this node's clock is {:.1} s behind that of a node whose slots it took over, so \
                 their expired entries are reclaimed that much later: synchronize the machines' \
                 clocks",
                by.as_secs_f64()
            ),
            Self::WorkerHangs { worker } => write!(
                f,
                "worker {worker} is stalled, so other nodes take over this node's slots until it \
                 resumes: restart the node if that does not happen, and please report it"
            ),
            Self::Removed => f.write_str("this node was removed from the cluster"),
            Self::Ended(why) => why.fmt(f),
        }
    }
}

/// Writes the text of [`Notice::QuorumLost`].
fn write_no_quorum(f: &mut fmt::Formatter<'_>, voters: &[String]) -> fmt::Result {
    write!(
        f,
        "cannot reach a quorum of voters{}: this node is partitioned from them, or they \
         are down; check on another node whether the cluster is still running, then fix \
         the network or start the stopped nodes; use `ringhold cluster force-takeover` \
         only if a majority is permanently gone",
        if voters.is_empty() { String::new() } else { format!(" ({})", voters.join(", ")) }
    )
}
