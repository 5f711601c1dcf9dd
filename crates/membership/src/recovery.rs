//! Decides from the findings of a survey whether a running process must repair its membership
//! (docs/design/membership.md).
//!
//! [`Census`] is a pure function of the map and the findings. Its main question is whether the
//! quorum is permanently lost ([`quorum`]).

mod quorum;
#[cfg(test)]
pub(super) mod tests;

use ringhold_cluster::map::Map;
use ringhold_types::id::Member;

use crate::Seeds;
use crate::survey::{ClusterState, Finding, NodeStatus};

/// The repair that a process must make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Start a new metadata log without the members in `gone`, and reset every slot.
    RestartEmpty { gone: Vec<Member> },
    /// Report that the quorum is permanently lost.
    AwaitOperator,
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
    pub(super) seeds: &'a Seeds,
    /// Whether this process lets its cluster restart empty without an operator.
    pub(super) is_disposable: bool,
    /// The members that no survey has reached for as long as it takes to declare a member dead.
    pub(super) long_silent: &'a [Member],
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
        // If a former peer serves another cluster, a repair would make two serve the same clients.
        let has_lost_peer =
            self.strangers().any(|(_, status, _)| self.map.node_by_name(&status.name).is_some());
        if has_leader || !is_current || has_lost_peer {
            return None;
        }
        self.after_loss(self.quorum_loss()?)
    }

    /// Returns the processes that keep another cluster in existence.
    fn strangers(&self) -> impl Iterator<Item = (&'a Finding, &'a NodeStatus, &'a ClusterState)> {
        let running = self.findings.iter().filter_map(|finding| {
            let status = finding.reply.status()?;
            Some((finding, status, status.state()?))
        });
        running.filter(|(_, _, state)| state.cluster != self.state.cluster && state.is_rooted())
    }

    /// Returns whether this process's seeds lead to another cluster that has a leader.
    fn has_working_cluster_at_seeds(&self) -> bool {
        self.strangers()
            .any(|(it, _, state)| state.has_leader && self.seeds.configured.contains(&it.target))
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
