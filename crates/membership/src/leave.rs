//! Graceful leave: other nodes take over this node's slots while it keeps serving, and then it
//! declares itself dead so that nobody waits for a failure timeout.
//!
//! The server and the simulator both poll [`GracefulLeave`] and propose the commands it returns.
//!
//! ```text
//!   Active ──SetNode(Draining)──▶ Draining ──is no voter, holds nothing──▶ handed over
//!                                     │                                       │ DeclareDead
//!                                     └──holds only spare replicas that───────┤
//!                                        the leader does not replace          ▼
//!                                                                           exit
//! ```

use ringhold_cluster::balancer::REPORT_INTERVAL;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::NodeState;
use ringhold_cluster::map::stops::StopScope;
use ringhold_cluster::map::{Map, SlotConfig};
use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

/// How long a node waits for its [`departure`] to commit. If it is lost, the failure detector
/// finds out instead.
pub const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(1);

/// A proposal can be lost, so it is repeated at this interval until the map shows its effect.
const PROPOSAL_PERIOD: Duration = Duration::from_millis(100);

/// Time without a transfer after which a node concludes that the leader has postponed the rebuild
/// of its replicas. The leader may first have to wait for the periodic load reports.
const POSTPONED_AFTER: Duration = REPORT_INTERVAL.saturating_add(Duration::from_secs(1));

/// How long the last data node with snapshots waits for the other nodes to learn that it stops too.
const LAST_NOTICE_TIME: Duration = Duration::from_secs(1);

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
    /// Like `HandedOver`, but the node's replicas are not replaced, because that would evict
    /// entries. Each of its slots is served by another node, or will be in its snapshot.
    RebuildPostponed,
    /// No other node takes data, so stopping loses the entries unless they are saved.
    NoSuccessor,
}

/// Returns the number of steps until `me` holds no slot. Each of its replicas has to be replaced,
/// to give up the primary role, and to be removed.
#[must_use]
pub fn remaining_work(map: &Map, me: Member) -> usize {
    let steps = |(config, count): (&SlotConfig, u16)| {
        let is_replaced = config.isr.len() > usize::from(map.settings.replicas);
        usize::from(count)
            * (1 + usize::from(!is_replaced) + usize::from(config.primary == Some(me)))
    };
    map.configs().filter(|(config, _)| config.isr.contains(&me)).map(steps).sum()
}

/// The hand-over of one leaving node.
#[derive(Clone, Copy, Debug)]
pub struct GracefulLeave {
    hand_over: HandOver,
    proposed_at: Option<Instant>,
    /// Since when the node has held only spare replicas, none of which is being replaced.
    idle_since: Option<Instant>,
    /// Since when no other node has taken data.
    alone_since: Option<Instant>,
}

impl GracefulLeave {
    /// Starts a hand-over.
    #[must_use]
    pub const fn new(hand_over: HandOver) -> Self {
        Self { hand_over, proposed_at: None, idle_since: None, alone_since: None }
    }

    /// Returns the next step, given the newest map that `me` has applied and the peers that it
    /// suspects.
    pub fn poll(
        &mut self,
        now: Instant,
        map: &Map,
        me: Member,
        is_voter: bool,
        suspects: &[Member],
    ) -> LeaveStep {
        self.alone_since = (!has_successor(map, me)).then(|| self.alone_since.unwrap_or(now));
        // When a whole cluster stops, the others would otherwise keep handing over to this node.
        let has_notice = is_expected_back(map, me) && map.members().any(|member| member != me);
        if self.alone_since.is_some_and(|at| !has_notice || now.since(at) >= LAST_NOTICE_TIME) {
            return LeaveStep::NoSuccessor;
        }
        let record = map.node(me.node);
        let is_saving = map.saves_snapshots(me.node);
        // An operator may have begun a drain, which claims nothing.
        let lacks_claim = is_saving
            && self.proposed_at.is_none()
            && !map.is_told_to_stop(me)
            && !map.holds_no_slots(me);
        if !lacks_claim && record.is_some_and(|record| record.state.is_draining()) {
            if self.alone_since.is_some() {
                return LeaveStep::Wait;
            }
            if !is_voter && !self.holds_slots(map, me) {
                return LeaveStep::HandedOver;
            }
            // If the other replica of a slot has failed, this node must take the slot over.
            let is_needed = !map.is_stopped(me.node) && stranded_slot_count(map, me, suspects) > 0;
            let is_idle = !is_voter && !is_needed && is_idle_spare(map, me);
            self.idle_since = is_idle.then(|| self.idle_since.unwrap_or(now));
            let is_postponed = self.idle_since.is_some_and(|at| now.since(at) >= POSTPONED_AFTER);
            return if is_postponed { LeaveStep::RebuildPostponed } else { LeaveStep::Wait };
        }
        if self.proposed_at.is_some_and(|at| now.since(at) < PROPOSAL_PERIOD) {
            return LeaveStep::Wait;
        }
        self.proposed_at = Some(now);
        if is_saving {
            let is_restart = self.hand_over == HandOver::Primaries;
            let scope = if is_restart { StopScope::Restart } else { StopScope::Member };
            return LeaveStep::Propose(Command::Stop { by: me, scope });
        }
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

fn is_expected_back(map: &Map, me: Member) -> bool {
    map.saves_snapshots(me.node) || map.is_told_to_stop(me)
}

/// After a stop of the cluster, a node that has already restarted is no successor. A handover would
/// wait forever for the replicas on the stopped members, which `me` does not fail over.
fn has_successor(map: &Map, me: Member) -> bool {
    !map.is_told_to_stop(me)
        && map.nodes().any(|(id, record)| id != me.node && record.is_live_data_node())
}

/// Returns whether every slot of `me` is served without it or saved by it, and none is moving.
fn is_idle_spare(map: &Map, me: Member) -> bool {
    let needed = if map.is_stopped(me.node) { 0 } else { usize::from(map.settings.insync_min) };
    let wanted = usize::from(map.settings.replicas).min(map.data_node_count());
    let is_idle = |config: &SlotConfig| {
        let staying = config.isr.iter().filter(|it| map.is_data_member(**it)).count();
        (config.primary != Some(me) || staying == 0)
            && config.transfer_targets.is_empty()
            && (needed..wanted).contains(&staying)
    };
    map.configs().all(|(config, _)| !config.isr.contains(&me) || is_idle(config))
}

/// Returns the number of slots that are lost if `me` stops now, although another node could have
/// taken them. It is 0 on the last data node. Replicas on `suspects` and on other draining nodes do
/// not count, because those may be stopping too.
#[must_use]
pub fn stranded_slot_count(map: &Map, me: Member, suspects: &[Member]) -> usize {
    let is_staying = |member: &Member| {
        let is_data_node = map.node(member.node).is_some_and(|it| it.is_live_data_node());
        *member != me && map.is_alive(*member) && is_data_node && !suspects.contains(member)
    };
    let is_sole =
        |config: &SlotConfig| config.isr.contains(&me) && !config.isr.iter().any(is_staying);
    let sole = map.configs().filter(|(config, _)| has_successor(map, me) && is_sole(config));
    sole.map(|(_, count)| usize::from(count)).sum()
}

/// Returns the last command of a node that has stopped serving, or `None` if it is the only member.
/// When a whole cluster stops, a node with snapshots stays listed, so that the others wait for it.
#[must_use]
pub fn departure(map: &Map, me: Member) -> Option<Command> {
    let has_peers = map.members().any(|member| member != me);
    let is_awaited = is_expected_back(map, me) && !has_successor(map, me);
    (has_peers && !is_awaited).then_some(Command::DeclareDead { member: me, term: None })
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
    use ringhold_cluster::map::command::Batch;
    use ringhold_cluster::map::node::{NodeName, Registration};
    use ringhold_cluster::map::slot_set::SlotSet;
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
        let mut map = Map::bootstrap(params, name("a"), Registration::of(1, 1, "a:1"));
        let announced = Box::new(Registration::of(2, 2, "b:1"));
        apply(&mut map, Command::Register { name: name("b"), after: Incarnation(0), announced });
        map
    }

    #[test]
    fn draining_is_proposed_until_the_map_shows_it() {
        let (mut map, start) = (two_nodes(), Instant(1));
        let mut leave = GracefulLeave::new(HandOver::Replicas);
        let LeaveStep::Propose(command) = leave.poll(start, &map, SECOND, false, &[]) else {
            panic!("an active node proposes to drain");
        };
        assert_eq!(leave.poll(start, &map, SECOND, false, &[]), LeaveStep::Wait);
        let later = start.after(PROPOSAL_PERIOD);
        assert_eq!(
            leave.poll(later, &map, SECOND, false, &[]),
            LeaveStep::Propose(command.clone())
        );
        apply(&mut map, command);
        assert_eq!(
            leave.poll(later, &map, SECOND, true, &[]),
            LeaveStep::Wait,
            "its vote is needed"
        );
        assert_eq!(leave.poll(later, &map, SECOND, false, &[]), LeaveStep::HandedOver);
        assert_eq!(leave.poll(later, &map, FIRST_MEMBER, false, &[]), LeaveStep::NoSuccessor);
    }

    #[test]
    fn draining_node_waits_while_it_holds_slots() {
        for hand_over in [HandOver::Replicas, HandOver::Primaries] {
            let (mut map, mut leave) = (two_nodes(), GracefulLeave::new(hand_over));
            let LeaveStep::Propose(command) =
                leave.poll(Instant(1), &map, FIRST_MEMBER, false, &[])
            else {
                panic!("an active node proposes to drain");
            };
            apply(&mut map, command);
            assert_eq!(leave.poll(Instant(2), &map, FIRST_MEMBER, false, &[]), LeaveStep::Wait);
        }
    }

    /// Returns a map of three nodes in which the second is the backup of every slot and is
    /// draining.
    fn draining_backup() -> Map {
        let mut map = two_nodes();
        let (name, after) = (NodeName::new("c").expect("a valid name"), Incarnation(0));
        let announced = Box::new(Registration::of(3, 3, "c:1"));
        apply(&mut map, Command::Register { name, after, announced });
        start_transfer(&mut map, SECOND);
        let (batch, transfer_id) = (all_slots(&map), map.idx);
        apply(
            &mut map,
            Command::AddReplica { batch, by: FIRST_MEMBER, target: SECOND, transfer_id },
        );
        let (state, weight) = (NodeState::Draining, Default::default());
        apply(&mut map, Command::SetNode { node: SECOND.node, state, weight });
        map
    }

    fn all_slots(map: &Map) -> Batch {
        Batch { slots: SlotSet::all(), as_of: map.idx }
    }

    fn start_transfer(map: &mut Map, to: Member) {
        let batch = all_slots(map);
        apply(map, Command::SetTransferTargets { batch, members: vec![to], term: 1 });
    }

    fn step_after_waiting(map: &Map, is_voter: bool) -> LeaveStep {
        let mut leave = GracefulLeave::new(HandOver::Replicas);
        assert_eq!(leave.poll(Instant(1), map, SECOND, is_voter, &[]), LeaveStep::Wait);
        leave.poll(Instant(1).after(POSTPONED_AFTER), map, SECOND, is_voter, &[])
    }

    #[test]
    fn node_does_not_wait_for_a_postponed_rebuild() {
        let map = draining_backup();
        assert_eq!(step_after_waiting(&map, false), LeaveStep::RebuildPostponed);
        assert_eq!(step_after_waiting(&map, true), LeaveStep::Wait, "its vote is needed");

        let mut moving = map.clone();
        start_transfer(&mut moving, Member { node: NodeId(3), ..SECOND });
        assert_eq!(step_after_waiting(&moving, false), LeaveStep::Wait);

        let mut strict = map;
        let settings = Settings { insync_min: 2, ..Settings::DEFAULT };
        apply(&mut strict, Command::SetCluster { settings });
        assert_eq!(step_after_waiting(&strict, false), LeaveStep::Wait, "writes need its replicas");
    }

    #[test]
    fn node_stays_while_it_suspects_the_other_replica() {
        let (map, mut leave) = (draining_backup(), GracefulLeave::new(HandOver::Replicas));
        let at = |periods: u32| Instant(1).after(periods * POSTPONED_AFTER);
        assert_eq!(leave.poll(at(0), &map, SECOND, false, &[]), LeaveStep::Wait);
        assert_eq!(leave.poll(at(1), &map, SECOND, false, &[FIRST_MEMBER]), LeaveStep::Wait);
        assert_eq!(leave.poll(at(2), &map, SECOND, false, &[]), LeaveStep::Wait);
        assert_eq!(leave.poll(at(3), &map, SECOND, false, &[]), LeaveStep::RebuildPostponed);
    }

    #[test]
    fn late_node_of_a_stopped_cluster_hands_nothing_to_one_that_has_restarted() {
        let mut map = draining_backup();
        apply(&mut map, Command::Stop { by: SECOND, scope: StopScope::Cluster });
        let (name, after) = (NodeName::new("c").expect("a valid name"), Incarnation(1));
        let announced = Box::new(Registration::of(4, 4, "c:1"));
        apply(&mut map, Command::Register { name, after, announced });
        assert_eq!(step_after_waiting(&map, true), LeaveStep::NoSuccessor);
        assert_eq!(departure(&map, SECOND), None);
    }

    #[test]
    fn only_sole_replicas_with_a_successor_are_stranded() {
        let (mut pair, all) = (two_nodes(), usize::from(SLOTS));
        assert_eq!([FIRST_MEMBER, SECOND].map(|me| stranded_slot_count(&pair, me, &[])), [all, 0]);
        apply(&mut pair, Command::DeclareDead { member: SECOND, term: None });
        assert_eq!(stranded_slot_count(&pair, FIRST_MEMBER, &[]), 0, "it is the last node");

        let mut map = draining_backup();
        assert_eq!(stranded_slot_count(&map, SECOND, &[]), 0);
        assert_eq!(stranded_slot_count(&map, SECOND, &[FIRST_MEMBER]), all, "its peer is suspect");
        let mut both = map.clone();
        let (node, state) = (FIRST_MEMBER.node, NodeState::Draining);
        apply(&mut both, Command::SetNode { node, state, weight: Default::default() });
        assert_eq!(stranded_slot_count(&both, SECOND, &[]), all, "its peer is stopping too");
        apply(&mut map, Command::DeclareDead { member: FIRST_MEMBER, term: None });
        assert_eq!(stranded_slot_count(&map, SECOND, &[]), all, "a dead replica does not count");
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
