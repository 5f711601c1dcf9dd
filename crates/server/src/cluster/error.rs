//! The reasons why a node cannot enter a cluster.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ringhold_membership::handshake::TooShort;

use super::{DataDirError, Unreachable};
use crate::status::MembershipEnd;

/// The reason why a node could not join or bootstrap a cluster.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(DataDirError),
    /// The cluster's secret file cannot be read.
    #[error("secret-file: cannot read {}: {source}", .path.display())]
    SecretFile {
        /// The path of the secret file.
        path: PathBuf,
        /// The underlying I/O error.
        r#source: io::Error,
    },
    /// The secret file does not contain a valid secret.
    #[error("secret-file: {} does not contain a valid secret: {source}", .path.display())]
    Secret {
        /// The path of the secret file.
        path: PathBuf,
        /// The reason why the contents were rejected.
        r#source: TooShort,
    },
    /// No member of a cluster could be reached.
    #[error("{0}")]
    Unreachable(Unreachable),
    /// This node is the sole voter according to its log, and its peers do not respond. They may
    /// have continued without it.
    #[error(
        "data-dir: this node was the sole voter and its peers ({}) do not respond, so they may \
         have continued without it: fix the network or, if they are gone, start it once with \
         --force-alone",
        .peers.join(", ")
    )]
    CutOff {
        /// The last known addresses of the peers.
        peers: Vec<String>,
    },
    /// A configured setting conflicts with the cluster's value. This is no longer reported, because
    /// the cluster's value takes precedence.
    #[error("{setting}: configured as {told}, but the cluster uses {has}: omit --{setting}")]
    Differs {
        /// The name of the setting.
        setting: &'static str,
        /// The value configured on this node.
        told: u8,
        /// The cluster's value.
        has: u8,
    },
    /// The data directory belongs to a different cluster than the nodes to join.
    #[error(
        "data-dir: the directory belongs to another cluster than the nodes given with --join: use \
         another directory, omit --join, or start without its files with --fresh or \
         --rejoin-empty; if one of those nodes bootstrapped a cluster by mistake, restart it \
         with --fresh and --join instead"
    )]
    OtherCluster,
    /// The data directory belongs to another node of the cluster.
    #[error(
        "data-dir: the directory belongs to node {name}: start with --node {name}, use another \
         directory, or start without its files with --fresh or --rejoin-empty"
    )]
    OtherNode {
        /// The name of that node.
        name: String,
    },
    /// The metadata log was to be discarded, but no cluster to rejoin was found.
    #[error(
        "rejoin-empty: no cluster recalled this node, so its log was left unchanged: pass a \
         running node of the cluster to --join, or if this was its only node, start it with \
         --fresh instead, without its entries, namespaces, users and settings"
    )]
    NobodyToRejoin,
    /// Other nodes cannot reach the address that this node would announce.
    #[error(
        "peer: nodes on other machines cannot reach {peer}: set --peer to an address that they \
         can reach, or announce one with --announce-peer HOST:PORT"
    )]
    NotReachable {
        /// The address that would be announced.
        peer: SocketAddr,
    },
    /// The metadata log was never initialized, and no node to join was given.
    #[error(
        "data-dir: the metadata log was never initialized: pass a running node of the cluster to \
         --join, or start a new cluster with --fresh"
    )]
    Unknown,
    /// The node listens on a wildcard address, and the machine has no routable address to announce.
    #[error(
        "announce-peer: found no address at which other nodes can reach this machine ({0}): set \
         one with --announce-peer HOST:PORT"
    )]
    NoAddress(io::Error),
    /// The cluster was found but did not admit this node in time.
    #[error(
        "join: timed out after {} s waiting for the cluster to admit this node: check that a \
         quorum of voters is running and can reach this node's --peer address",
        .within.as_secs()
    )]
    NotAdmitted {
        /// The timeout that expired.
        within: Duration,
    },
    /// The membership ended during startup.
    #[error(transparent)]
    Ended(Arc<MembershipEnd>),
    /// The operating system could not provide a thread, an event queue or random bytes.
    #[error("cannot allocate system resources for the node: {0}")]
    System(io::Error),
}
