//! Decides which nodes to recall. A process that restarts under a member's name may not know about
//! the cluster ([`crate::peers::Recall`]).
//!
//! The metadata leader sends the recalls. Without a leader, every member does. One node is
//! recalled per tick, in round-robin order. This bounds the cost, yet is frequent enough to reach a
//! recently lost node while its new process is listening for a recall.

use ringhold_cluster::map::FIRST_MEMBER;
use ringhold_types::id::{Member, NodeId};
use ringhold_types::time::Instant;

use super::leader_tracker::LEADER_TIMEOUT;
use super::{Controller, Output};
use crate::peers::Recall;

impl Controller {
    /// Recalls the next missing node.
    pub(super) fn recall_next(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(me) = self.me.filter(|_| self.should_send_recalls(now)) else { return };
        let gone = |(node, member): &(NodeId, Member)| {
            let is_dead = !self.map.is_alive(*member);
            *node != me.node && (is_dead || self.is_unresponsive(now, *member))
        };
        let members = self.map.nodes().map(|(node, record)| (node, record.member(node)));
        let gone: Vec<NodeId> = members.filter(gone).map(|(node, _)| node).collect();
        let next = gone.iter().find(|&&node| node > self.last_recalled).or_else(|| gone.first());
        if let Some(&node) = next {
            self.last_recalled = node;
            out.push(Output::Recall { node });
        }
    }

    /// Returns whether this node is responsible for sending recalls.
    fn should_send_recalls(&self, now: Instant) -> bool {
        if self.map.is_large() && self.log.is_none() {
            // Leave a short outage to the voters.
            return !self.has_leader(now);
        }
        let has_leader = self.leader.is_some() && now.since(self.meta_acked_at) <= LEADER_TIMEOUT;
        self.leading.is_some() || !has_leader
    }

    /// Handles a connection rejected at `member`'s address. A new process may have started there
    /// before the old one was missed. If it is still the same member, the recall has no effect.
    pub(super) fn on_rejected(&mut self, now: Instant, member: Member, out: &mut Vec<Output>) {
        self.exits.note_refusal(member);
        let was_leader = self.leader() == Some(member) && self.log.is_some();
        if self.should_send_recalls(now) || was_leader {
            out.push(Output::Recall { node: member.node });
        }
    }

    /// Returns whether a member that the map lists as alive is unresponsive or refuses connections.
    fn is_unresponsive(&self, now: Instant, member: Member) -> bool {
        self.heartbeats.is_suspect(now, member)
            || self
                .leading
                .as_ref()
                .is_some_and(|leading| leading.lead.has_refused_connection(member))
    }

    /// Returns whether the recall is for this process, which is already joining and has no log.
    #[must_use]
    pub(crate) fn is_already_joining(&self, recall: &Recall) -> bool {
        self.me.is_none() && self.log.is_none() && recall.name == self.identity.name
    }

    /// Returns whether this process ignores all recalls.
    #[must_use]
    pub(crate) fn ignores_recalls(&self) -> bool {
        self.surveys.seeds.ignores_recalls
    }

    /// Returns whether this process may accept a recall: it has the recalled name, and it
    /// bootstrapped its own cluster, whose map is unused. The caller must also check the shards.
    #[must_use]
    pub(crate) fn may_accept_recall(&self, recall: &Recall) -> bool {
        self.me == Some(FIRST_MEMBER)
            && recall.name == self.identity.name
            && recall.cluster != self.map.cluster
            && self.map.nodes().count() == 1
            && self.map.namespaces().next().is_none()
            && self.map.users.rules.is_empty()
            && self.map.config().values.is_empty()
            && self.map.libraries().libraries.is_empty()
            && self.map.memory == 0
    }
}
