//! The reasons why a node cannot enter a cluster.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use ringhold_membership::handshake::TooShort;

use super::{DataDirError, MembershipEnd, Unreachable};

/// The reason why a node could not join or bootstrap a cluster.
#[derive(Debug)]
pub enum ClusterError {
    /// The data directory cannot be used.
    DataDir(DataDirError),
    /// The cluster's secret file cannot be read.
    SecretFile {
        /// The path of the secret file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The secret file does not contain a valid secret.
    Secret {
        /// The path of the secret file.
        path: PathBuf,
        /// The reason why the contents were rejected.
        source: TooShort,
    },
    /// No member of a cluster could be reached.
    Unreachable(Unreachable),
    /// This node is the sole voter according to its log, and its peers do not respond. They may
    /// have continued without it.
    CutOff {
        /// The last known addresses of the peers.
        peers: Vec<String>,
    },
    /// A configured setting conflicts with the cluster's value. This is no longer reported, because
    /// the cluster's value takes precedence.
    Differs {
        /// The name of the setting.
        setting: &'static str,
        /// The value configured on this node.
        told: u8,
        /// The cluster's value.
        has: u8,
    },
    /// The data directory belongs to a different cluster than the nodes to join.
    OtherCluster,
    /// The data directory belongs to another node of the cluster.
    OtherNode {
        /// The name of that node.
        name: String,
    },
    /// The metadata log was to be discarded, but no cluster to rejoin was found.
    NobodyToRejoin,
    /// Other nodes cannot reach the address that this node would announce.
    NotReachable {
        /// The address that would be announced.
        peer: SocketAddr,
    },
    /// The metadata log was never initialized, and no node to join was given.
    Unknown,
    /// The node listens on a wildcard address, and the machine has no routable address to announce.
    NoAddress(io::Error),
    /// The cluster was found but did not admit this node in time.
    NotAdmitted {
        /// The timeout that expired.
        within: Duration,
    },
    /// The membership ended during startup.
    Ended(Arc<MembershipEnd>),
    /// The operating system could not provide a thread, an event queue or random bytes.
    System(io::Error),
}

impl fmt::Display for ClusterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DataDir(error) => error.fmt(f),
            Self::SecretFile { path, source } => {
                write!(f, "secret-file: cannot read {}: {source}", path.display())
            }
            Self::Secret { path, source } => {
                write!(
                    f,
                    "secret-file: {} does not contain a valid secret: {source}",
                    path.display()
                )
            }
            Self::Unreachable(error) => error.fmt(f),
            Self::CutOff { peers } => write!(
                f,
                "data-dir: this node was the sole voter and its peers ({}) do not respond, so \
                 they may have continued without it: fix the network or, if they are gone, start \
                 it once with --force-alone",
                peers.join(", ")
            ),
            Self::Differs { setting, told, has } => write!(
                f,
                "{setting}: configured as {told}, but the cluster uses {has}: omit --{setting}"
            ),
            Self::Unknown => f.write_str(
                "data-dir: the metadata log was never initialized: pass a running node of the \
                 cluster to --join, or use another directory",
            ),
            Self::OtherCluster => f.write_str(
                "data-dir: the directory belongs to another cluster than the nodes given with \
                 --join: use another directory, omit --join, or discard its log with \
                 --rejoin-empty; if one of those nodes bootstrapped a cluster by mistake \
                 (--bootstrap while no other node was up), stop it and restart it after this \
                 node, with --rejoin-empty if it has a --data-dir",
            ),
            Self::OtherNode { name } => write!(
                f,
                "data-dir: the directory belongs to node {name}: start with --node {name}, use \
                 another directory, or discard its log with --rejoin-empty"
            ),
            Self::NobodyToRejoin => f.write_str(
                "rejoin-empty: no cluster recalled this node, so its log was left unchanged: pass \
                 a running node of the cluster to --join, or if this was its only node, move the \
                 data and snapshot directories aside and start without --rejoin-empty, which \
                 discards its entries, namespaces, users and settings",
            ),
            Self::NotReachable { peer } => write!(
                f,
                "peer: nodes on other machines cannot reach {peer}: set --peer to an address that \
                 they can reach, or announce one with --announce-peer HOST:PORT"
            ),
            Self::NoAddress(error) => write!(
                f,
                "announce-peer: found no address at which other nodes can reach this machine \
                 ({error}): set one with --announce-peer HOST:PORT"
            ),
            Self::NotAdmitted { within } => write!(
                f,
                "join: timed out after {} s waiting for the cluster to admit this node: check \
                 that a quorum of voters is running and can reach this node's --peer address",
                within.as_secs()
            ),
            Self::Ended(why) => why.fmt(f),
            Self::System(error) => {
                write!(f, "cannot allocate system resources for the node: {error}")
            }
        }
    }
}

impl std::error::Error for ClusterError {}
