//! How a process finds its cluster before there is anything of a node: it was told whom to join, is called back, or asks
//! those that its own log names.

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
use crate::random::{random_bytes, random_u128};
use crate::settings::{Alone, Duty, ListenAddress, Settings};
use join::Found;
use listener::Doorkeeper;

/// The most others that a node with a log of its own asks for a newer one: each may take a second.
const ASKED_MAX: usize = 3;

/// What a node draws that has its cluster's map: nobody founds another one beside it.
const HAS_MAP: u128 = 0;

/// Whether others may have known a node at this address: not at a port that the system chose.
pub(super) fn is_known_place(settings: &Settings) -> bool {
    matches!(settings.peer, ListenAddress::Tcp(at) if at.port() != 0)
}

/// Where this process listens for other nodes, and until when it looks for a cluster.
pub(super) struct Here<'a> {
    pub(super) listener: &'a TcpListener,
    pub(super) peer: SocketAddr,
    pub(super) secret: &'a Secret,
    pub(super) deadline: Instant,
}

/// The way into a cluster.
#[derive(Default)]
pub(super) struct Way {
    /// `None`: the node has its own log, or founds a cluster.
    pub(super) found: Option<Found>,
    /// Who tells others that this process is starting, until it is a node.
    pub(super) doorkeeper: Option<Doorkeeper>,
    /// Whether the cluster has called.
    pub(super) is_called: bool,
}

impl Here<'_> {
    /// Has others told that this process is starting.
    fn keep_door(&self, rank: u128) -> Result<Doorkeeper, ClusterError> {
        Doorkeeper::start(self.listener, (self.secret, rank)).map_err(ClusterError::System)
    }

    /// Finds the cluster: the one that was named, that calls, or whose log this node has.
    ///
    /// # Errors
    ///
    /// [`ClusterError`]: nobody of it was found, or the system refused what that needs.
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

    /// The way of a node that has the map. Others may have gone on without it; if they say nothing it goes on by what it has, since the
    /// whole cluster may be starting. But not one that decides alone: it would be a second cluster beside theirs.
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
