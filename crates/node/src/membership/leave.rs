//! Graceful leave: other nodes take over this node's slots while it keeps serving, and then it
//! declares itself dead so that nobody waits for a failure timeout.
//!
//! The server and the simulator both poll [`GracefulLeave`] and propose the commands it returns.
//!
//! ```text
//!   Active ──SetNode(Draining)──▶ Draining ──holds nothing, is no voter──▶ handed over
//!                                                                             │ DeclareDead
//!                                                                             ▼
//!                                                                           exit
//! ```

use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::NodeState;
use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

/// How long a node waits for its [`departure`] to commit. If it is lost, the failure detector
/// finds out instead.
pub const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(1);

/// A proposal can be lost, so it is repeated at this interval until the map shows its effect.
const PROPOSAL_PERIOD: Duration = Duration::from_millis(100);

/// The roles that other nodes must take over before the node may stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandOver {
    /// Every replica that the node holds.
    Replicas,
    /// The primary role of each slot.
    Primaries,
}

/// The next action for the caller of [`GracefulLeave::poll`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaveStep {
    /// Propose the command to the metadata leader, then poll again.
    Propose(Command),
    /// Poll again later.
    Wait,
    /// Stop serving and propose the node's [`departure`].
    HandedOver,
    /// No other node takes data, so stopping loses this node's entries.
    NoSuccessor,
}

/// The hand-over of one leaving node.
#[derive(Clone, Copy, Debug)]
pub struct GracefulLeave {
    hand_over: HandOver,
    proposed_at: Option<Instant>,
}

impl GracefulLeave {
    /// Starts a hand-over.
    #[must_use]
    pub const fn new(hand_over: HandOver) -> Self {
        Self { hand_over, proposed_at: None }
    }

    /// Returns the next step, given the newest map that `me` has applied.
    pub fn poll(&mut self, now: Instant, map: &Map, me: Member, is_voter: bool) -> LeaveStep {
        if !map.nodes().any(|(id, record)| id != me.node && record.is_live_data_node()) {
            return LeaveStep::NoSuccessor;
        }
        let record = map.node(me.node);
        if record.is_some_and(|record| record.state.is_draining()) {
            let is_needed = is_voter || self.holds_slots(map, me);
            return if is_needed { LeaveStep::Wait } else { LeaveStep::HandedOver };
        }
        if self.proposed_at.is_some_and(|at| now.since(at) < PROPOSAL_PERIOD) {
            return LeaveStep::Wait;
        }
        self.proposed_at = Some(now);
        let weight = record.map(|record| record.announced.weight).unwrap_or_default();
        LeaveStep::Propose(Command::SetNode { node: me.node, state: NodeState::Draining, weight })
    }

    fn holds_slots(&self, map: &Map, me: Member) -> bool {
        match self.hand_over {
            HandOver::Replicas => !map.holds_no_slots(me),
            HandOver::Primaries => map.slots().any(|slot| {
                let config = map.slot(slot);
                config.isr.contains(&me) && config.primary == Some(me)
            }),
        }
    }
}

/// Returns the last command of a node that has stopped serving, or `None` if it is the only member.
#[must_use]
pub fn departure(map: &Map, me: Member) -> Option<Command> {
    let has_peers = map.members().any(|member| member != me);
    has_peers.then_some(Command::DeclareDead { member: me, term: None })
}

/// Returns whether an operator has removed the node and the cluster no longer needs it.
///
/// A node that still holds a replica stays, even if every other node is gone.
#[must_use]
pub fn is_released(map: &Map, me: Member, is_voter: bool) -> bool {
    let state = map.node(me.node).map(|record| record.state);
    state == Some(NodeState::Leaving) && !is_voter && map.holds_no_slots(me)
}

#[cfg(test)]
mod tests {
    use ringhold_cluster::map::node::{Announcement, NodeName};
    use ringhold_cluster::map::{BootstrapParams, ClusterId, FIRST_MEMBER, Settings};
    use ringhold_types::id::{Incarnation, MapIdx, NodeId};
    use ringhold_types::slot::SLOTS;

    use super::*;

    const SECOND: Member = Member { node: NodeId(2), incarnation: Incarnation(1) };

    fn apply(map: &mut Map, command: Command) {
        map.apply(MapIdx(map.idx.0 + 1), 1, &[command]);
    }

    /// Returns a map in which the first node holds every slot and the second holds none.
    fn two_nodes() -> Map {
        let name = |text| NodeName::new(text).expect("a valid name");
        let (cluster, settings) = (ClusterId(1), Settings::DEFAULT);
        let params = BootstrapParams { cluster, hash_seed: 1, settings, slots: SLOTS };
        let mut map = Map::bootstrap(params, name("a"), Announcement::of(1, 1, "a:1"));
        let announced = Box::new(Announcement::of(2, 2, "b:1"));
        apply(&mut map, Command::Register { name: name("b"), after: Incarnation(0), announced });
        map
    }

    #[test]
    fn draining_is_proposed_until_the_map_shows_it() {
        let (mut map, start) = (two_nodes(), Instant(1));
        let mut leave = GracefulLeave::new(HandOver::Replicas);
        let LeaveStep::Propose(command) = leave.poll(start, &map, SECOND, false) else {
            panic!("an active node proposes to drain");
        };
        assert_eq!(leave.poll(start, &map, SECOND, false), LeaveStep::Wait);
        let later = start.after(PROPOSAL_PERIOD);
        assert_eq!(leave.poll(later, &map, SECOND, false), LeaveStep::Propose(command.clone()));
        apply(&mut map, command);
        assert_eq!(leave.poll(later, &map, SECOND, true), LeaveStep::Wait, "its vote is needed");
        assert_eq!(leave.poll(later, &map, SECOND, false), LeaveStep::HandedOver);
        assert_eq!(leave.poll(later, &map, FIRST_MEMBER, false), LeaveStep::NoSuccessor);
    }

    #[test]
    fn draining_node_waits_while_it_holds_slots() {
        for hand_over in [HandOver::Replicas, HandOver::Primaries] {
            let (mut map, mut leave) = (two_nodes(), GracefulLeave::new(hand_over));
            let LeaveStep::Propose(command) = leave.poll(Instant(1), &map, FIRST_MEMBER, false)
            else {
                panic!("an active node proposes to drain");
            };
            apply(&mut map, command);
            assert_eq!(leave.poll(Instant(2), &map, FIRST_MEMBER, false), LeaveStep::Wait);
        }
    }

    #[test]
    fn removed_node_stays_while_it_holds_a_replica() {
        let mut map = two_nodes();
        let remove = |node| {
            let (state, weight) = (NodeState::Leaving, Default::default());
            Command::SetNode { node, state, weight }
        };
        apply(&mut map, remove(SECOND.node));
        assert!(is_released(&map, SECOND, false), "it holds nothing");
        assert!(!is_released(&map, SECOND, true), "its vote is needed");
        apply(&mut map, remove(FIRST_MEMBER.node));
        apply(&mut map, Command::DeclareDead { member: SECOND, term: None });
        assert!(!is_released(&map, FIRST_MEMBER, false), "no other node has its entries");
    }
}
