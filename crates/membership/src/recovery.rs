//! Decides from the findings of a survey whether a running process must repair its membership
//! (docs/design/membership.md).
//!
//! [`Census`] is a pure function of the map and the findings. Its two questions have a file each:
//! whether the quorum is permanently lost ([`quorum`]), and whether the process's cluster is an
//! accident that must merge into another ([`merge`]).

mod merge;
mod quorum;
#[cfg(test)]
pub(super) mod tests;

use std::sync::Arc;

pub(super) use merge::MergeEvidence;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::takeover::Replicas;
use ringhold_types::id::Member;

use crate::survey::{ClusterState, Finding, NodeStatus};

/// The repair that a process must make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Start a new metadata log without the members in `gone`.
    TakeOver { gone: Vec<Member>, replicas: Replicas },
    /// Drop all data and join the cluster of the node at `address`.
    Merge { address: Arc<str> },
    /// The process has fetched the map of a cluster that will never admit it.
    Rediscover,
}

/// What a process knows after a survey.
#[derive(Clone, Copy, Debug)]
pub(super) struct Census<'a> {
    pub(super) map: &'a Map,
    pub(super) own: &'a NodeStatus,
    pub(super) state: &'a ClusterState,
    pub(super) findings: &'a [Finding],
    /// The members that no survey has reached for as long as it takes to declare a member dead.
    pub(super) long_silent: &'a [Member],
    pub(super) evidence: MergeEvidence<'a>,
}

impl<'a> Census<'a> {
    /// Returns the repair to make, if any.
    pub(super) fn verdict(&self) -> Option<Verdict> {
        let has_leader = self.fellows().any(|(_, state)| state.has_leader);
        if !self.state.is_rooted() {
            let is_orphan = !self.fellows().any(|(_, state)| state.is_rooted());
            let has_better = !has_leader && self.has_working_cluster_at_seeds();
            return (is_orphan || has_better).then_some(Verdict::Rediscover);
        }
        let is_current = self.fellows().all(|(_, state)| state.map_idx <= self.map.idx);
        let loss = if !has_leader && is_current { self.quorum_loss() } else { None };
        let winner = match &loss {
            Some(_) => self.successor_cluster(),
            None => self.winning_cluster(),
        };
        match winner {
            Some(address) => Some(Verdict::Merge { address: Arc::clone(address) }),
            None => self.takeover(&loss?),
        }
    }

    /// Returns the status of every process that replied, and of this one.
    fn statuses(&self) -> impl Iterator<Item = &'a NodeStatus> + use<'a> {
        self.findings.iter().filter_map(|finding| finding.reply.status()).chain([self.own])
    }

    /// Returns the running processes of this cluster, including this one.
    fn fellows(&self) -> impl Iterator<Item = (&'a NodeStatus, &'a ClusterState)> + use<'a> {
        let cluster = self.state.cluster;
        let running = self.statuses().filter_map(|status| Some((status, status.state()?)));
        running.filter(move |(_, state)| state.cluster == cluster)
    }
}
