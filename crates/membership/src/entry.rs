//! How a process finds other nodes, and how it enters a cluster again after its membership ends.

use std::sync::Arc;

use ringhold_cluster::map::{ClusterId, Map};

use crate::discovery::{DiscoveryParams, Policy};

/// Where a running process looks for other nodes.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent circumstances of a start")]
pub struct Seeds {
    /// The addresses at which discovery found the cluster. The process registers through them.
    pub found: Vec<Arc<str>>,
    /// The addresses and names that the process was configured with.
    pub configured: Vec<Arc<str>>,
    /// Whether the process may bootstrap a cluster if it finds none at `configured`.
    pub may_bootstrap: bool,
    /// Whether the system chose the peer port, so that a recall can only be meant for another node.
    pub ignores_recalls: bool,
    /// Whether the process is a new node under the name of a removed one. It takes its share of the
    /// slots, whereas the removed node itself would return as a standby.
    pub replaces_removed: bool,
    /// Whether the operator lets the process continue from its log if the quorum is permanently
    /// lost and no member survives.
    pub is_forced: bool,
}

/// Returns a hash of `seeds` that ignores their order and is the same in every build (a sum of
/// FNV-1a hashes), or `None` if there are none.
pub(super) fn hash_seeds(seeds: &[Arc<str>]) -> Option<u64> {
    let hash = |seed: &Arc<str>| {
        seed.bytes().fold(0xCBF2_9CE4_8422_2325, |hash: u64, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01B3)
        })
    };
    seeds.iter().map(hash).reduce(u64::wrapping_add)
}

/// The reason why a process must drop all its entries and run discovery again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejoin {
    /// The cluster has declared the member dead. `peers` are the addresses of the others.
    DeclaredDead { peers: Vec<Arc<str>> },
    /// The cluster at `peers` has recalled the process, whose own cluster `abandoned` is unused.
    /// Its metadata log, if it has one, must be set aside.
    Recalled { peers: Vec<Arc<str>>, abandoned: ClusterId },
    /// The process never became a member, and the cluster whose map it fetched is gone.
    Rediscover,
}

impl Rejoin {
    /// Returns the reason for a member that `map` lists as dead.
    #[must_use]
    pub fn declared_dead(map: &Map) -> Self {
        let alive = map.nodes().filter(|(_, record)| record.is_alive);
        let peers = alive.filter_map(|(_, record)| record.announced.peer.0.first().cloned());
        Self::DeclaredDead { peers: peers.collect() }
    }

    /// Returns the unused cluster that the process gives up.
    #[must_use]
    pub fn abandoned(&self) -> Option<ClusterId> {
        match self {
            Self::Recalled { abandoned, .. } => Some(*abandoned),
            Self::DeclaredDead { .. } | Self::Rediscover => None,
        }
    }

    /// Turns the parameters of a first discovery into those for this rejoin.
    pub fn adjust(&self, params: &mut DiscoveryParams) {
        let (Self::DeclaredDead { peers } | Self::Recalled { peers, .. }) = self else { return };
        params.policy = match params.policy {
            Policy::Bootstrap { expected } | Policy::BootstrapIfGone { expected } => {
                Policy::BootstrapIfGone { expected }
            }
            Policy::Join | Policy::ForceStart if params.seeds.is_empty() => {
                Policy::BootstrapIfGone { expected: 1 }
            }
            Policy::Join | Policy::ForceStart => Policy::Join,
        };
        params.seeds.extend(peers.iter().cloned());
    }
}
