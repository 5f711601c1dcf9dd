//! Decides whether a process's cluster is an accident that must merge into another cluster.
//!
//! The losing cluster drops its data, so meeting another cluster is not enough: an address may have
//! been reused by an unrelated deployment with the same secret. The configuration must show that
//! the two clusters were meant to be one.

use std::sync::Arc;

use ringhold_cluster::map::node::NodeState;
use ringhold_cluster::map::{ClusterId, FIRST_MEMBER, Map};

use super::Census;
use crate::survey::{ClusterState, NodeStatus};

/// The facts for a merge that a process's status does not contain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MergeEvidence<'a> {
    /// Whether the process may bootstrap a cluster although it has seeds.
    pub(crate) may_bootstrap: bool,
    /// The other clusters that have recently recalled this node by its name and address.
    pub(crate) recalled_by: &'a [ClusterId],
}

/// A member of another cluster that has a leader.
#[derive(Clone, Copy)]
struct Stranger<'a> {
    address: &'a Arc<str>,
    status: &'a NodeStatus,
    state: &'a ClusterState,
    map: &'a Map,
}

impl<'a> Census<'a> {
    fn strangers(&self) -> impl Iterator<Item = Stranger<'a>> + use<'a> {
        let cluster = self.state.cluster;
        let running = self.findings.iter().filter_map(|finding| {
            let status = finding.reply.status()?;
            let (state, map) = (status.state()?, finding.reply.map()?);
            Some(Stranger { address: &finding.address, status, state, map })
        });
        running.filter(move |it| it.state.cluster != cluster && it.state.has_leader)
    }

    fn is_at_own_seeds(&self, other: Stranger<'_>) -> bool {
        self.state.found_at_seeds.contains(&other.state.cluster)
    }

    /// Returns whether this process's seeds lead to another cluster that has a leader.
    pub(super) fn has_working_cluster_at_seeds(&self) -> bool {
        self.strangers().any(|other| self.is_at_own_seeds(other))
    }

    /// Returns whether this cluster and that of `other` were meant to be one.
    fn is_related(&self, other: Stranger<'_>) -> bool {
        let own = self.state;
        let is_alone = own.node_next.0 == FIRST_MEMBER.node.0 + 1;
        let is_found_by_us = self.is_at_own_seeds(other);
        let is_found_by_them = other.state.found_at_seeds.contains(&own.cluster);
        // One stale DNS record must not cost a whole cluster its data.
        let is_same_deployment = match is_alone {
            true => is_found_by_us || is_found_by_them && own.seeds_hash == other.state.seeds_hash,
            false => is_found_by_us && is_found_by_them,
        };
        // A node that an operator removed is recalled too, but may have been given a new purpose.
        let record = other.map.node_by_name(&self.own.name);
        let is_removed = record.is_some_and(|(_, record)| record.state == NodeState::Leaving);
        let is_restarted =
            !is_removed && (is_first_node(own) || is_alone && self.evidence.may_bootstrap);
        self.evidence.may_bootstrap && is_same_deployment
            || is_restarted && self.evidence.recalled_by.contains(&other.state.cluster)
            || is_first_node(own) && other.state.recalled_at_seeds.contains(&own.cluster)
            || other.state.abandoned == Some(own.cluster)
    }

    /// Returns an address in the related cluster that takes precedence over this one, if any.
    pub(super) fn winning_cluster(&self) -> Option<&'a Arc<str>> {
        let winners = self.strangers().filter(|other| {
            self.is_related(*other) && other.state.precedence() > self.state.precedence()
        });
        winners.max_by_key(|other| other.state.precedence()).map(|other| other.address)
    }

    /// Returns an address in the cluster that has taken the place of this one, whose quorum is
    /// permanently lost. That cluster has been serving, so it wins regardless of precedence.
    pub(super) fn successor_cluster(&self) -> Option<&'a Arc<str>> {
        let successors = self.strangers().filter(|other| {
            let is_former_peer = self.map.node_by_name(&other.status.name).is_some();
            self.is_related(*other)
                || is_former_peer && (self.is_at_own_seeds(*other) || is_first_node(other.state))
        });
        successors.max_by_key(|other| other.state.precedence()).map(|other| other.address)
    }
}

/// Returns whether a process bootstrapped its cluster because it was given no seeds.
fn is_first_node(state: &ClusterState) -> bool {
    state.seeds_hash.is_none() && state.member.is_some_and(|it| it.node == FIRST_MEMBER.node)
}
