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
use join::Found;
use listener::Doorkeeper;

/// Maximum number of peers that a node with its own log queries for a newer map. Each query can
/// take a second.
const ASKED_MAX: usize = 3;

/// The election rank of a node that already has a map. It wins every election, so no other node
/// bootstraps a second cluster.
const HAS_MAP: u128 = 0;

/// Returns whether the peer port is fixed. A cluster cannot already know an ephemeral port.
pub(super) fn is_known_place(settings: &Settings) -> bool {
    matches!(settings.peer, ListenAddress::Tcp(at) if at.port() != 0)
}

/// The inputs of discovery: this process's peer listener, its secret and the deadline.
pub(super) struct Here<'a> {
    pub(super) listener: &'a TcpListener,
    pub(super) peer: SocketAddr,
    pub(super) secret: &'a Secret,
    pub(super) deadline: Instant,
}

/// The result of discovery.
#[derive(Default)]
pub(super) struct Way {
    /// `None` if the node continues from its own log or bootstraps a cluster.
    pub(super) found: Option<Found>,
    /// Replies to other nodes that this process is starting, until the node takes over the
    /// listener.
    pub(super) doorkeeper: Option<Doorkeeper>,
    /// Whether the cluster recalled this node.
    pub(super) is_called: bool,
}

impl Here<'_> {
    /// Starts replying to other nodes that this process is starting with election rank `rank`.
    fn keep_door(&self, rank: u128) -> Result<Doorkeeper, ClusterError> {
        Doorkeeper::start(self.listener, (self.secret, rank)).map_err(ClusterError::System)
    }

    /// Finds the cluster through `--join`, a recall or the node's own log.
    ///
    /// # Errors
    ///
    /// [`ClusterError`] if no member was reachable or a system call failed.
    pub(super) fn look(
        &self,
        settings: &Settings,
        recovered: Option<&Recovered>,
    ) -> Result<Way, ClusterError> {
        if let Some(recovered) = recovered.filter(|recovered| recovered.map.is_some()) {
            return self.look_with_log(settings, &MetaLog::rehearse(recovered));
        }
        let at = (self.peer, self.secret);
        if settings.join.is_empty() {
            if recovered.is_some() || !is_known_place(settings) {
                return Ok(Way::default());
            }
            let called = recall::await_call(self.listener, (&settings.node, self.secret));
            let Some(call) = called.map_err(ClusterError::System)? else {
                return Ok(Way::default());
            };
            let peers: Vec<String> = call.peers.iter().map(ToString::to_string).collect();
            let found = join::find(&peers, at, self.deadline).map_err(ClusterError::Unreachable)?;
            return Ok(Way { found: Some(found), doorkeeper: None, is_called: true });
        }
        let may_found =
            settings.alone == Alone::Founds && settings.duty == Duty::Data && recovered.is_none();
        let rank = if may_found { random_u128().map_err(ClusterError::System)? } else { u128::MAX };
        let doorkeeper = self.keep_door(rank)?;
        let found = if may_found {
            join::find_or_found(&settings.join, at, &doorkeeper, self.deadline)
        } else {
            join::find(&settings.join, at, self.deadline).map(Some)
        };
        let found = found.map_err(ClusterError::Unreachable)?;
        Ok(Way { found, doorkeeper: Some(doorkeeper), is_called: false })
    }

    /// Discovery for a node whose log has a map. Its peers may have continued without it, so it
    /// queries them first.
    ///
    /// If they do not respond, the node continues from its log, because the whole cluster may be
    /// restarting. A sole voter must not, because it could form a second cluster.
    fn look_with_log(&self, settings: &Settings, log: &MetaLog) -> Result<Way, ClusterError> {
        let at = (self.peer, self.secret);
        let others = log.map().nodes().filter(|(_, record)| record.is_alive);
        let others = others.filter(|(_, record)| record.name.as_str() != settings.node);
        let peers = others.filter_map(|(_, record)| record.announced.peer.0.first());
        let peers: Vec<String> = peers.take(ASKED_MAX).map(ToString::to_string).collect();
        if peers.is_empty() && settings.join.is_empty() {
            return Ok(Way::default());
        }
        let doorkeeper = self.keep_door(HAS_MAP)?;
        doorkeeper.set_candidate(true);
        let mut found = match join::find(&settings.join, at, Instant(0)) {
            Err(error) if error.is_final() => return Err(ClusterError::Unreachable(error)),
            found => found.ok(),
        };
        if found.is_none() && log.is_leader() && settings.alone != Alone::GoesOn {
            found = join::find_unless_gone(&peers, at, self.deadline).map_err(|error| {
                if error.is_final() {
                    ClusterError::Unreachable(error)
                } else {
                    ClusterError::CutOff { peers }
                }
            })?;
        } else if found.is_none() {
            found = join::find(&peers, at, Instant(0)).ok();
        }
        Ok(Way { found, doorkeeper: Some(doorkeeper), is_called: false })
    }
}
