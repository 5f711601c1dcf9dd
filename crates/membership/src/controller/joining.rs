//! Joining a cluster: discovering the map and the leader, and registering (`Register` in
//! docs/design/replication.md, section 4).

use ringhold_cluster::control_message::Control;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::{NodeName, NodeState};
use ringhold_types::id::{Member, NodeId};
use ringhold_types::time::{Duration, Instant};

use super::{Controller, Destination, Output, RETRY_INTERVAL, last_incarnation, send};

/// The interval between attempts is the time waited so far, divided by this.
const BACKOFF_DIVISOR: u32 = 4;
/// Maximum interval between attempts. The leader forgets a claim on a name after a second.
const RETRY_INTERVAL_MAX: Duration = Duration::from_millis(200);
/// Interval after which another member is asked, in case the seeds are gone. Each costs a
/// handshake.
const ROTATION_PERIOD: Duration = Duration::from_secs(1);
/// The feature version of the first release whose leader accepts an activation from a process that
/// has not registered.
const ACTIVATION_VERSION_MIN: u16 = 6;

impl Controller {
    /// Returns the name of a `member` that is too old for this release. Discovery misses one that
    /// starts later or is out of reach. While the map lists it, this process has served nothing.
    pub(super) fn outdated_name(&self, member: Member) -> Option<NodeName> {
        let record = self.map.node(member.node).filter(|it| it.announced.is_outdated())?;
        self.map.is_alive(member).then(|| record.name.clone())
    }

    /// Requests the map and the leader, and sends the leader a registration. Called until this
    /// process appears in the map.
    ///
    /// Many processes may join at once, so each asks only a few nodes at a time, and less often the
    /// longer it has waited.
    pub(super) fn try_to_register(&mut self, now: Instant, out: &mut Vec<Output>) {
        if self.leader_queried_at == Instant(0) {
            // The wait counts from the first attempt, however long ago the controller was created.
            self.started_at = now;
        }
        let waited = now.since(self.started_at);
        let interval = (waited / BACKOFF_DIVISOR).clamp(RETRY_INTERVAL, RETRY_INTERVAL_MAX);
        if now.since(self.leader_queried_at) < interval {
            return;
        }
        self.leader_queried_at = now;
        let turn = (waited.as_millis() / ROTATION_PERIOD.as_millis()).checked_sub(1);
        let next = turn.and_then(|turn| self.member_in_turn(turn));
        let members = next.filter(|it| Some(*it) != self.leader()).into_iter().chain(self.leader());
        for to in members.map(Destination::Member).chain([Destination::Seeds]) {
            send(to, Control::MapRequest { map_idx: self.map.idx }, out);
            send(to, Control::LeaderQuery, out);
        }
        if self.map.idx.0 == 0 {
            return;
        }
        let command = self.activation().unwrap_or_else(|| Command::Register {
            name: self.identity.name.clone(),
            after: last_incarnation(&self.map, &self.identity.name),
            announced: Box::new(self.identity.announced.clone()),
        });
        if self.log.as_ref().is_some_and(|log| log.is_established()) {
            // A restarted voter can become leader before it is a member again. It may register
            // itself, because holding its predecessor's log proves that the predecessor is gone.
            self.enqueue_command(command);
        } else if let Some(leader) = self.leader() {
            let control = Control::Propose { command, suspect: None };
            send(Destination::Member(leader), control, out);
        }
    }

    /// Returns the command that ends the removal of this node's predecessor, if that is due.
    ///
    /// It precedes the registration, and is never sent once it has had its effect. So it cannot
    /// undo a removal of this process.
    fn activation(&mut self) -> Option<Command> {
        let (node, record) = self.map.node_by_name(&self.identity.name)?;
        self.surveys.seeds.replaces_removed &= self.has_departed(node);
        let leader = self.map.node(self.leader()?.node)?;
        let is_due = self.surveys.seeds.replaces_removed
            && leader.announced.versions.max >= ACTIVATION_VERSION_MIN;
        let weight = record.announced.weight;
        is_due.then_some(Command::SetNode { node, state: NodeState::Active, weight })
    }

    /// Returns whether an operator has removed `node`, and its process has ended.
    pub(super) fn has_departed(&self, node: NodeId) -> bool {
        self.map.node(node).is_some_and(|it| !it.is_alive && it.state == NodeState::Leaving)
    }
}
