//! Proves that a cluster's quorum is permanently lost, and decides who may end that.
//!
//! Two things must hold. Every member of the map has replied or is gone, so no unseen part of the
//! cluster can be serving. And so many voters have restarted without their log that the others can
//! never form a majority again. A voter that is merely down may return with its log, so it does not
//! count as lost.
//!
//! The survivors may have missed writes, so only an operator can let them serve their replicas. A
//! cache without directories restarts empty instead.

use ringhold_cluster::map::node::NodeRecord;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_types::id::Member;

use super::{Census, Verdict};
use crate::survey::{Finding, NodeStatus, Reply};

/// The members of a cluster whose quorum is permanently lost, in node id order.
#[derive(Debug, Default)]
pub(super) struct QuorumLoss {
    survivors: Vec<Member>,
    gone: Vec<Member>,
}

impl<'a> Census<'a> {
    /// Returns the fate of each member, or `None` if a quorum may still exist or return.
    pub(super) fn quorum_loss(&self) -> Option<QuorumLoss> {
        let mut loss = QuorumLoss::default();
        for (node, record) in self.map.nodes().filter(|(_, record)| record.is_alive) {
            let member = record.member(node);
            match self.fellows().find(|(status, _)| status.nonce == record.announced.nonce) {
                Some(_) => loss.survivors.push(member),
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
        let has_stopped = self.long_silent.contains(&member);
        let is_vacated = |finding: &Finding| {
            matches!(finding.reply, Reply::Refused) && has_stopped
                || finding.reply.status().is_some_and(|status| status.name == record.name)
        };
        let is_proven =
            |successor: &NodeStatus| successor.raft_id.0 == record.announced.raft_id || has_stopped;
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

    /// Returns what this process does about the loss, if anything.
    pub(super) fn after_loss(&self, loss: QuorumLoss) -> Option<Verdict> {
        let QuorumLoss { survivors, gone } = loss;
        // Without a survivor, this process has a log and cannot take an operator's command.
        if survivors.is_empty() && self.seeds.is_forced {
            return Some(Verdict::RestartEmpty { gone });
        }
        if !self.is_disposable {
            return Some(Verdict::AwaitOperator);
        }
        // The choice does not depend on timing, so two processes never start a log at once.
        let is_chosen = self.state.member.is_some_and(|me| survivors.first() == Some(&me));
        let is_forbidden =
            self.fellows().any(|(_, state)| state.is_rooted() && state.forbids_reset);
        (is_chosen && !is_forbidden).then_some(Verdict::RestartEmpty { gone })
    }
}
