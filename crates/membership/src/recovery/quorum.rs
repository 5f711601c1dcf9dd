//! Proves that a cluster's quorum is permanently lost, and chooses the process that takes over.
//!
//! Two things must hold. Every member of the map has replied or is gone, so no unseen part of the
//! cluster can be serving. And so many voters have restarted without their log that the others can
//! never form a majority again. A voter that is merely down may return with its log, so it does not
//! count as lost.

use ringhold_cluster::map::node::NodeRecord;
use ringhold_cluster::map::takeover::Replicas;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_types::id::Member;

use super::{Census, Verdict};
use crate::survey::{ClusterState, Finding, NodeStatus, Reply};

/// The members of a cluster whose quorum is permanently lost, in node id order.
#[derive(Debug, Default)]
pub(super) struct QuorumLoss<'a> {
    survivors: Vec<(Member, &'a ClusterState)>,
    gone: Vec<Member>,
}

impl<'a> Census<'a> {
    /// Returns the fate of each member, or `None` if a quorum may still exist or return.
    pub(super) fn quorum_loss(&self) -> Option<QuorumLoss<'a>> {
        let mut loss = QuorumLoss::default();
        for (node, record) in self.map.nodes().filter(|(_, record)| record.is_alive) {
            let member = record.member(node);
            match self.fellows().find(|(status, _)| status.nonce == record.announced.nonce) {
                Some((_, state)) => loss.survivors.push((member, state)),
                None if self.is_gone(member, record) => loss.gone.push(member),
                None => return None,
            }
        }
        let logs = self.fellows().filter_map(|(_, state)| state.log.as_ref());
        let is_lost = match logs.max_by_key(|log| log.idx) {
            Some(log) => [&log.membership.voters, &log.membership.outgoing].iter().any(|voters| {
                let left = voters.iter().filter(|id| self.may_vote_again(**id)).count();
                !voters.is_empty() && 2 * left <= voters.len()
            }),
            // No survivor is a voter, and any of the others may have been one.
            None => {
                let records = loss.gone.iter().filter_map(|member| self.map.node(member.node));
                let mut ids = records.map(|record| RaftId(record.announced.raft_id));
                !loss.gone.is_empty() && !ids.any(|id| self.may_vote_again(id))
            }
        };
        is_lost.then_some(loss)
    }

    /// Returns the processes that have taken the name of `record`.
    fn successors(&self, record: &'a NodeRecord) -> impl Iterator<Item = &'a NodeStatus> + use<'a> {
        let nonce = record.announced.nonce;
        self.statuses().filter(move |status| status.name == record.name && status.nonce != nonce)
    }

    /// Returns whether a member that did not reply has exited. The proofs are those that the leader
    /// accepts when a new process registers under a member's name.
    fn is_gone(&self, member: Member, record: &'a NodeRecord) -> bool {
        let address = record.announced.peer.0.first();
        let at_address = || self.findings.iter().filter(|it| Some(&it.target) == address);
        // A firewall refuses too, and the member behind it serves until its lease ends.
        let has_stopped = self.long_silent.contains(&member)
            || self.fellows().any(|(_, state)| state.witnessed_exits.contains(&member));
        let is_vacated = |finding: &Finding| {
            matches!(finding.reply, Reply::Refused) && has_stopped
                || finding.reply.status().is_some_and(|status| status.name == record.name)
        };
        let is_proven = |successor: &NodeStatus| {
            successor.raft_id.0 == record.announced.raft_id || self.long_silent.contains(&member)
        };
        at_address().next().is_some() && at_address().all(is_vacated)
            || self.successors(record).any(is_proven)
    }

    /// Returns whether the log of voter `id` exists or may exist.
    fn may_vote_again(&self, id: RaftId) -> bool {
        let mut records = self.map.nodes().map(|(_, record)| record);
        self.statuses().any(|status| status.raft_id == id)
            || records
                .any(|it| it.announced.raft_id == id.0 && self.successors(it).next().is_none())
    }

    /// Returns the takeover, if this process is the one to make it and can do so now.
    pub(super) fn takeover(&self, loss: &QuorumLoss<'_>) -> Option<Verdict> {
        // The choice does not depend on timing, so two processes never take over at once.
        let is_chosen = match loss.survivors.first() {
            Some((first, _)) => self.state.member == Some(*first),
            None => {
                let holders = self.fellows().filter(|(_, state)| state.log.is_some());
                holders.map(|(status, _)| status.raft_id).min() == Some(self.own.raft_id)
            }
        };
        let is_witness_to_all = |(member, state): &(Member, &ClusterState)| {
            self.map.holds_no_slots(*member)
                || loss.gone.iter().all(|gone| state.witnessed_exits.contains(gone))
        };
        let replicas =
            if loss.survivors.iter().all(is_witness_to_all) || without(Rule::ExitsWitnessed) {
                Replicas::Kept
            } else if self.map.settings.is_auto_reset
                && loss.survivors.iter().all(|(_, state)| !state.has_lease)
            {
                // No survivor serves any longer, so a reset cannot overlap with an old primary.
                Replicas::Discarded
            } else {
                return None;
            };
        is_chosen.then(|| Verdict::TakeOver { gone: loss.gone.clone(), replicas })
    }
}
