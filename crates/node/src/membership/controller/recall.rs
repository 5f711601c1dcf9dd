//! Calling nodes back: a process that starts under a name of this cluster may not know of the others ([`crate::membership::peers::Call`]).
//!
//! The metadata leader calls, and while there is none, whoever has a part of the log, or could do without ([`super::takeover`]). One node is called a tick, each in
//! its turn: what that costs is bounded, and a node that was lately lost is called as often as its process could notice.

use ringhold_cluster::map::FOUNDER;
use ringhold_types::id::{Member, NodeId};
use ringhold_types::time::Instant;

use super::leader_tracker::LEADER_LOST;
use super::{Controller, Output};
use crate::membership::peers::Call;

impl Controller {
    /// Has the next node called whose process is gone.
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

    /// Whether it is this node that calls.
    fn is_caller(&self, now: Instant) -> bool {
        let is_led = self.leader.is_some() && now.since(self.meta_answered) <= LEADER_LOST;
        self.leading.is_some() || !is_led && (self.log.is_some() || self.bereft_of.is_some())
    }

    /// Somebody else may be at the address of `member`, started so soon after it ended that nobody has missed it yet. If it
    /// is that member still, a call tells it nothing.
    pub(super) fn sent_away(&mut self, now: Instant, member: Member, out: &mut Vec<Output>) {
        self.note_end(now, member);
        let was_leader = self.leader() == Some(member) && self.log.is_some();
        if self.is_caller(now) || was_leader || self.bereft_of.is_some() {
            out.push(Output::Call { node: member.node });
        }
    }

    /// Whether the process of a member that the map has for alive does not answer.
    fn is_gone_silently(&self, now: Instant, member: Member) -> bool {
        self.heartbeats.is_suspect(now, member)
            || self.leading.as_ref().is_some_and(|leading| leading.lead.is_refused(member))
    }

    /// Whether this process is the one that is called, and on its way already, without a log.
    #[must_use]
    pub fn is_coming(&self, call: &Call) -> bool {
        self.me.is_none() && self.log.is_none() && call.name == self.identity.name
    }

    /// Whether this process may follow the call of a cluster: it has founded one of its own, which nobody has joined and
    /// in which nothing was decided, and it has the name that is called. What its shards hold is to be asked as well.
    #[must_use]
    pub fn may_follow(&self, call: &Call) -> bool {
        self.me == Some(FOUNDER)
            && call.name == self.identity.name
            && call.cluster != self.map.cluster
            && self.map.nodes().count() == 1
            && self.map.namespaces().next().is_none()
    }
}
