//! Cluster discovery at startup, before the node exists. A process finds its cluster through
//! `--join`, by being recalled, or by contacting the peers named in its own log.

pub(crate) mod election;
pub(crate) mod join;
pub(crate) mod listener;
pub(crate) mod recall;

use std::net::{SocketAddr, TcpListener};

use ringhold_cluster::meta::MetaLog;
use ringhold_cluster::meta::disk::Recovered;
use ringhold_node::membership::handshake::Secret;
use ringhold_types::time::Instant;

use super::ClusterError;
use crate::random::random_u128;
use crate::settings::{Alone, Duty, ListenAddress, Settings};
use join::{FoundCluster, LocalPeer};
use listener::StartupResponder;

/// Maximum number of peers that a node with its own log queries for a newer map. Each query can
/// take a second.
const QUERIED_PEERS_MAX: usize = 3;

/// The election rank of a node that already has a map. It wins every election, so no other node
/// bootstraps a second cluster.
const RANK_WITH_MAP: u128 = 0;

/// Returns whether the peer port is fixed. A cluster cannot already know an ephemeral port.
pub(super) fn has_fixed_peer_port(settings: &Settings) -> bool {
    matches!(settings.peer, ListenAddress::Tcp(at) if at.port() != 0)
}

/// The inputs of discovery: this process's peer listener, its secret and the deadline.
pub(super) struct Discovery<'a> {
    pub(super) listener: &'a TcpListener,
    pub(super) peer: SocketAddr,
    pub(super) secret: &'a Secret,
    pub(super) deadline: Instant,
}

/// The result of discovery.
#[derive(Default)]
pub(super) struct Discovered {
    /// `None` if the node continues from its own log or bootstraps a cluster.
    pub(super) found: Option<FoundCluster>,
    /// Replies to other nodes that this process is starting, until the node takes over the
    /// listener.
    pub(super) responder: Option<StartupResponder>,
    /// Whether the cluster recalled this node.
    pub(super) is_recalled: bool,
}

impl Discovery<'_> {
    /// Starts replying to other nodes that this process is starting with election rank `rank`.
    fn start_responder(&self, rank: u128) -> Result<StartupResponder, ClusterError> {
        StartupResponder::start(self.listener, self.secret, rank).map_err(ClusterError::System)
    }

    /// Finds the cluster through `--join`, a recall or the node's own log.
    ///
    /// # Errors
    ///
    /// [`ClusterError`] if no member was reachable or a system call failed.
    pub(super) fn discover(
        &self,
        settings: &Settings,
        recovered: Option<&Recovered>,
    ) -> Result<Discovered, ClusterError> {
        if let Some(recovered) = recovered.filter(|recovered| recovered.map.is_some()) {
            return self.discover_with_log(settings, &MetaLog::dry_run(recovered));
        }
        let local = LocalPeer { address: self.peer, secret: self.secret };
        if settings.join.is_empty() {
            if recovered.is_some() || !has_fixed_peer_port(settings) {
                return Ok(Discovered::default());
            }
            let recalled = recall::await_recall(self.listener, &settings.node, self.secret);
            let Some(call) = recalled.map_err(ClusterError::System)? else {
                return Ok(Discovered::default());
            };
            let peers: Vec<String> = call.peers.iter().map(ToString::to_string).collect();
            let found =
                join::find(&peers, local, self.deadline).map_err(ClusterError::Unreachable)?;
            return Ok(Discovered { found: Some(found), responder: None, is_recalled: true });
        }
        let may_bootstrap =
            settings.alone == Alone::Founds && settings.duty == Duty::Data && recovered.is_none();
        let rank =
            if may_bootstrap { random_u128().map_err(ClusterError::System)? } else { u128::MAX };
        let responder = self.start_responder(rank)?;
        let found = if may_bootstrap {
            join::find_or_bootstrap(&settings.join, local, &responder, self.deadline)
        } else {
            join::find(&settings.join, local, self.deadline).map(Some)
        };
        let found = found.map_err(ClusterError::Unreachable)?;
        Ok(Discovered { found, responder: Some(responder), is_recalled: false })
    }

    /// Discovery for a node whose log has a map. Its peers may have continued without it, so it
    /// queries them first.
    ///
    /// If they do not respond, the node continues from its log, because the whole cluster may be
    /// restarting. A sole voter must not, because it could form a second cluster.
    fn discover_with_log(
        &self,
        settings: &Settings,
        log: &MetaLog,
    ) -> Result<Discovered, ClusterError> {
        let local = LocalPeer { address: self.peer, secret: self.secret };
        let others = log.map().nodes().filter(|(_, record)| record.is_alive);
        let others = others.filter(|(_, record)| record.name.as_str() != settings.node);
        let peers = others.filter_map(|(_, record)| record.announced.peer.0.first());
        let peers: Vec<String> = peers.take(QUERIED_PEERS_MAX).map(ToString::to_string).collect();
        if peers.is_empty() && settings.join.is_empty() {
            return Ok(Discovered::default());
        }
        let responder = self.start_responder(RANK_WITH_MAP)?;
        responder.set_candidate(true);
        let mut found = match join::find(&settings.join, local, Instant(0)) {
            Err(error) if error.is_final() => return Err(ClusterError::Unreachable(error)),
            found => found.ok(),
        };
        if found.is_none() && log.is_leader() && settings.alone != Alone::GoesOn {
            found = join::find_unless_gone(&peers, local, self.deadline).map_err(|error| {
                if error.is_final() {
                    ClusterError::Unreachable(error)
                } else {
                    ClusterError::CutOff { peers }
                }
            })?;
        } else if found.is_none() {
            found = join::find(&peers, local, Instant(0)).ok();
        }
        Ok(Discovered { found, responder: Some(responder), is_recalled: false })
    }
}
