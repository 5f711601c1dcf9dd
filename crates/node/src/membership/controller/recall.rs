//! Decides which nodes to recall. A process that restarts under a member's name may not know about
//! the cluster ([`crate::membership::peers::Call`]).
//!
//! The metadata leader sends the recalls. Without a leader, they are sent by every node that has a
//! log or could take over without one ([`super::takeover`]). One node is recalled per tick, in
//! round-robin order. This bounds the cost, yet is frequent enough to reach a recently lost node
//! while its new process is listening for a recall.

use ringhold_cluster::map::FOUNDER;
use ringhold_types::id::{Member, NodeId};
use ringhold_types::time::Instant;

use super::leader_tracker::LEADER_LOST;
use super::{Controller, Output};
use crate::membership::peers::Call;

impl Controller {
    /// Recalls the next missing node.
    pub(super) fn call_next(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(me) = self.me.filter(|_| self.is_caller(now)) else { return };
        let gone = |(node, member): &(NodeId, Member)| {
            let is_dead = !self.map.is_alive(*member);
            *node != me.node && (is_dead || self.is_gone_silently(now, *member))
        };
        let members = self.map.nodes().map(|(node, record)| (node, record.member(node)));
        let gone: Vec<NodeId> = members.filter(gone).map(|(node, _)| node).collect();
        let next = gone.iter().find(|&&node| node > self.called).or_else(|| gone.first());
        if let Some(&node) = next {
            self.called = node;
            out.push(Output::Call { node });
        }
    }

    /// Returns whether this node is responsible for sending recalls.
    fn is_caller(&self, now: Instant) -> bool {
        let is_led = self.leader.is_some() && now.since(self.meta_answered) <= LEADER_LOST;
        self.leading.is_some() || !is_led && (self.log.is_some() || self.bereft_of.is_some())
    }

    /// Handles a connection rejected at `member`'s address. A new process may have started there
    /// before the old one was missed. If it is still the same member, the recall has no effect.
    pub(super) fn sent_away(&mut self, now: Instant, member: Member, out: &mut Vec<Output>) {
        self.note_end(now, member);
        let was_leader = self.leader() == Some(member) && self.log.is_some();
        if self.is_caller(now) || was_leader || self.bereft_of.is_some() {
            out.push(Output::Call { node: member.node });
        }
    }

    /// Returns whether a member that the map lists as alive is unresponsive or refuses connections.
    fn is_gone_silently(&self, now: Instant, member: Member) -> bool {
        self.heartbeats.is_suspect(now, member)
            || self.leading.as_ref().is_some_and(|leading| leading.lead.is_refused(member))
    }

    /// Returns whether the recall is for this process, which is already joining and has no log.
    #[must_use]
    pub fn is_coming(&self, call: &Call) -> bool {
        self.me.is_none() && self.log.is_none() && call.name == self.identity.name
    }

    /// Returns whether this process may accept a recall: it has the recalled name, and it
    /// bootstrapped its own cluster, which has no other nodes and no namespace definitions. The
    /// caller must also check that the shards are empty.
    #[must_use]
    pub fn may_follow(&self, call: &Call) -> bool {
        self.me == Some(FOUNDER)
            && call.name == self.identity.name
            && call.cluster != self.map.cluster
            && self.map.nodes().count() == 1
            && self.map.namespaces().next().is_none()
    }
}
