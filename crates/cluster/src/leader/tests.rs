//! Tests of the leader: declaring members dead, arbitrating failure reports, and migrating slots.

mod large;
mod load;
mod restart;
mod returns;
mod room;
mod write_logs;

use std::collections::BTreeSet;

use ringhold_types::id::{Incarnation, MapIdx, Member, NodeId};
use ringhold_types::node::Weight;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Duration, Instant};

use super::target::{Progress, TargetPlacement};
use super::{Leader, LeaderOutput, MigrationOrder};
use crate::balancer::report::LoadReport;
use crate::failover::arbiter::HOLD;
use crate::failover::dead_nodes::{DeadNodeDetector, Evidence};
use crate::failover::detector::DETECT;
use crate::failover::proposer::{FailoverProposer, REPORT_WINDOW};
use crate::failover::{FailureReport, Suspicions};
use crate::map::command::{Batch, Command};
use crate::map::node::{NodeName, NodeState, Registration};
use crate::map::slot_set::SlotSet;
use crate::map::snapshots::SnapshotChange;
use crate::map::write_logs::{LogChange, LogStatus};
use crate::map::{BootstrapParams, ClusterId, FIRST_MEMBER, Map, Settings};
use crate::replication::MigrationStep;
use crate::timing::{HEARTBEAT_PERIOD, META_DEAD};

const TERM: u64 = 3;
const TICK: Duration = Duration::from_millis(10);

pub(crate) const fn member(node: u32) -> Member {
    Member { node: NodeId(node), incarnation: Incarnation(1) }
}

/// Returns the map of a cluster whose first node has all slots.
pub(crate) fn map_of(nodes: u32) -> Map {
    Fixture::of(nodes).map
}

fn announced(nonce: u32) -> Registration {
    Registration::of(u128::from(nonce), u64::from(nonce), "peer")
}

/// A leader with its map and a simulated clock.
struct Fixture {
    map: Map,
    leader: Leader,
    now: Instant,
    /// Otherwise transfers need not wait for reports of such entries.
    has_protected_entries: bool,
}

impl Fixture {
    fn of(nodes: u32) -> Self {
        Self::with_slots(nodes, SLOTS)
    }

    fn with_slots(nodes: u32, slots: u16) -> Self {
        let settings = Settings::DEFAULT;
        let params = BootstrapParams { cluster: ClusterId(1), hash_seed: 1, settings, slots };
        let name = |node: u32| NodeName::new(&format!("n{node}")).expect("valid name");
        let mut map = Map::bootstrap(params, name(1), announced(1));
        for node in 2..=nodes {
            let (name, announced) = (name(node), Box::new(announced(node)));
            let register = Command::Register { name, after: Incarnation(0), announced };
            map.apply(MapIdx(map.idx.0 + 1), TERM, &[register]);
        }
        let now = Instant(1_000_000_000);
        let leader = Leader::new(now, FIRST_MEMBER, TERM, Duration::ZERO);
        Self { map, leader, now, has_protected_entries: false }
    }

    /// Tells the leader that all members may evict everything, if that is so.
    fn report_room(&mut self) {
        for (id, node) in self.map.nodes().filter(|_| !self.has_protected_entries) {
            self.leader.room.record_report(node.member(id), &LoadReport::default());
        }
    }

    fn apply(&mut self, command: Command) {
        self.map.apply(MapIdx(self.map.idx.0 + 1), TERM, &[command]);
        self.map.check_invariants();
    }

    /// Advances time while the members in `heard` send heartbeats. Returns the leader's output.
    fn advance(&mut self, time: Duration, heard: &[Member]) -> LeaderOutput {
        let reports: Vec<_> = heard.iter().map(|member| (member.node.0, &[][..])).collect();
        self.advance_with_suspicions(time, &reports)
    }

    /// Advances time while the given nodes send heartbeats that list their suspects. Returns the
    /// leader's output.
    fn advance_with_suspicions(
        &mut self,
        time: Duration,
        reports: &[(u32, &[u32])],
    ) -> LeaderOutput {
        self.report_room();
        let end = self.now.after(time);
        let mut out = LeaderOutput::default();
        while self.now < end {
            self.now = self.now.after(TICK);
            for &(node, suspects) in reports {
                let suspects = suspects.iter().copied().map(member).collect();
                let suspicions = Suspicions { suspects, relayed: Vec::new() };
                self.leader.on_heartbeat(self.now, member(node), suspicions, &self.map, &mut out);
            }
            self.leader.tick(self.now, &self.map, BTreeSet::new, &mut out);
        }
        out
    }

    /// Returns whether the leader lets `by` take over from `suspect` within one second, while the
    /// given nodes report their suspects.
    fn grants(&mut self, by: u32, suspect: u32, reports: &[(u32, &[u32])]) -> bool {
        let batch = Batch { slots: SlotSet::all(), as_of: self.map.idx };
        let command = Command::TakeOver { batch, by: member(by) };
        let mut out = LeaderOutput::default();
        let report = FailureReport { by: member(by), suspect: member(suspect) };
        self.leader.report_failure(self.now, report, command.clone(), &self.map, &mut out);
        out.commands.extend(self.advance_with_suspicions(Duration::from_secs(1), reports).commands);
        out.commands.contains(&command)
    }

    /// Carries out the leader's output until there is none left. Returns the number of rounds.
    fn settle(&mut self, heard: &[Member]) -> usize {
        for round in 0..100 {
            let out = self.advance(Duration::from_millis(50), heard);
            if out.commands.is_empty() && out.orders.is_empty() {
                return round;
            }
            self.carry_out(out);
        }
        panic!("migration did not converge");
    }

    /// Applies the leader's commands and carries out its orders as the primaries would.
    fn carry_out(&mut self, out: LeaderOutput) {
        out.commands.into_iter().for_each(|command| self.apply(command));
        self.complete_syncs(|_| true);
        for order in out.orders {
            let (batch, by) = (order.batch, order.primary);
            self.apply(match order.action {
                MigrationStep::HandOver { to } => Command::HandOver { batch, by, to },
                MigrationStep::Remove { victim } => {
                    Command::RemoveReplica { batch, by, victim, is_planned: true }
                }
            });
        }
    }

    /// Completes the pending syncs of the selected slots.
    fn complete_syncs(&mut self, is_selected: impl Fn(Slot) -> bool) {
        let slots = self.map.slots().filter(|slot| is_selected(*slot));
        let transfers = slots.flat_map(|slot| {
            let config = self.map.slot(slot);
            let by = config.primary.expect("slot has a primary");
            config.transfer_targets.iter().map(move |transfer_target| (slot, by, *transfer_target))
        });
        let mut groups = super::Groups::new();
        for (slot, by, to) in transfers {
            groups.entry((by, to.member, to.transfer_id)).or_default().insert(slot);
        }
        for ((by, target, transfer_id), slots) in groups {
            let batch = Batch { slots, as_of: self.map.idx };
            let command = Command::AddReplica { batch, by, target, transfer_id };
            self.map.apply(MapIdx(self.map.idx.0 + 1), TERM, &[command]);
        }
    }

    fn replica_count(&self, of: Member) -> usize {
        Slot::all().filter(|&slot| self.map.slot(slot).isr.contains(&of)).count()
    }
}

fn declares_any_dead(out: &LeaderOutput) -> bool {
    out.commands.iter().any(|command| matches!(command, Command::DeclareDead { .. }))
}

#[test]
fn unresponsive_member_is_declared_dead_only_after_timeout() {
    let mut fixture = Fixture::of(3);
    fixture.settle(&[FIRST_MEMBER, member(2), member(3)]);
    let heard = [FIRST_MEMBER, member(2)];
    assert!(!declares_any_dead(&fixture.advance(META_DEAD - Duration::from_millis(200), &heard)));
    let out = fixture.advance(Duration::from_millis(350), &heard);
    let expected = Command::DeclareDead { member: member(3), term: Some(TERM) };
    assert!(out.commands.contains(&expected) && fixture.leader.undeclared().is_empty());
}

/// Returns a cluster in which failovers have left some slots with node 3 as their only replica, and
/// in which that node has just exceeded the ordinary timeout.
fn with_stalled_last_replica() -> Fixture {
    let mut fixture = Fixture::of(3);
    fixture.leader = Leader::new(fixture.now, FIRST_MEMBER, TERM, 4 * META_DEAD);
    fixture.settle(&[FIRST_MEMBER, member(2), member(3)]);
    let batch = Batch { slots: SlotSet::all(), as_of: fixture.map.idx };
    let (by, victim) = (member(3), member(2));
    fixture.apply(Command::RemoveReplica { batch, by, victim, is_planned: false });
    assert!(fixture.map.configs().any(|(config, _)| config.isr[..] == [member(3)]));
    let out = fixture.advance(META_DEAD + Duration::from_secs(1), &[FIRST_MEMBER, member(2)]);
    assert!(!declares_any_dead(&out) && out.probes.contains(&member(3)));
    fixture
}

#[test]
fn stalled_member_with_a_last_replica_has_the_rebuild_delay_to_return() {
    let (mut fixture, heard) = (with_stalled_last_replica(), [FIRST_MEMBER, member(2)]);
    assert!(!declares_any_dead(&fixture.advance(3 * META_DEAD - Duration::from_secs(2), &heard)));
    assert!(declares_any_dead(&fixture.advance(Duration::from_secs(2), &heard)));
}

#[test]
fn last_replica_is_not_awaited_once_its_process_is_gone() {
    let heard = [FIRST_MEMBER, member(2)];
    let mut exited = with_stalled_last_replica();
    exited.leader.on_connection_refused(member(3), &mut LeaderOutput::default());
    assert!(!declares_any_dead(&exited.advance(Duration::from_millis(100), &heard)));
    exited.leader.set_proven_exits([member(3)].into());
    assert!(declares_any_dead(&exited.advance(Duration::from_millis(100), &heard)));
    let mut restarted = with_stalled_last_replica();
    restarted.leader.note_claim(restarted.now, member(3));
    assert!(declares_any_dead(&restarted.advance(Duration::from_millis(100), &heard)));
}

/// All nodes have crashed, and the third does not return.
#[test]
fn protected_entries_wait_for_a_silent_member_only_if_no_restarted_node_has_logged_them() {
    for status in [LogStatus::Current, LogStatus::Behind] {
        let mut fixture = Fixture::of(3);
        let all = [FIRST_MEMBER, member(2), member(3)];
        fixture.settle(&all);
        fixture.apply(Command::EnableVersion6);
        for by in all {
            let status = if by == member(3) { LogStatus::Current } else { status };
            let change = LogChange::Report { status, synced: 1, joined: 0, wanted: 0 };
            fixture.apply(Command::WriteLog { by, change });
            fixture
                .apply(Command::Snapshot { by, change: SnapshotChange::Set { is_saving: true } });
            fixture.apply(Command::MarkProtected { by });
        }
        let successors = [1, 2].map(|node| {
            let name = NodeName::new(&format!("n{node}")).unwrap();
            let announced = Box::new(announced(10 + node));
            fixture.apply(Command::Register { name, after: Incarnation(1), announced });
            Member { node: NodeId(node), incarnation: Incarnation(2) }
        });
        let (mut now, mut detector) = (fixture.now, DeadNodeDetector::new(fixture.now, META_DEAD));
        let mut commands = Vec::new();
        for _ in 0..20 {
            now = now.after(Duration::from_secs(1));
            let heard = |member| successors.contains(&member).then_some(now);
            let evidence = Evidence { heard, exited: &BTreeSet::new() };
            detector.tick(now, &fixture.map);
            detector.declare(now, &fixture.map, TERM, evidence, &mut commands);
        }
        let death = Command::DeclareDead { member: member(3), term: Some(TERM) };
        assert_eq!(commands.contains(&death), status == LogStatus::Current);
    }
}

#[test]
fn mass_failure_is_left_to_an_operator() {
    let mut fixture = Fixture::of(3);
    fixture.settle(&[FIRST_MEMBER, member(2), member(3)]);
    let out = fixture.advance(META_DEAD + Duration::from_secs(1), &[FIRST_MEMBER]);
    assert!(!declares_any_dead(&out));
    assert_eq!(fixture.leader.undeclared(), [member(2), member(3)]);
    fixture.advance(Duration::from_millis(100), &[FIRST_MEMBER, member(2), member(3)]);
    assert_eq!(fixture.leader.undeclared(), []);
}

/// This happens when two hosts are replaced at once, with the same names and new addresses.
#[test]
fn replaced_members_do_not_count_toward_a_mass_failure() {
    let mut fixture = Fixture::of(5);
    let present = [FIRST_MEMBER, member(2), member(3)];
    let mut commands = Vec::new();
    for _ in 0..160 {
        [4, 5].into_iter().for_each(|node| fixture.leader.note_claim(fixture.now, member(node)));
        commands.extend(fixture.advance(Duration::from_millis(100), &present).commands);
    }
    for node in [4, 5] {
        assert!(
            commands.contains(&Command::DeclareDead { member: member(node), term: Some(TERM) })
        );
    }
    fixture.advance(Duration::from_secs(2), &present);
    assert_eq!(fixture.leader.undeclared().len(), 2, "a claim expires unless it is repeated");
}

#[test]
fn member_without_metadata_lease_is_left_to_an_operator() {
    let mut fixture = Fixture::of(3);
    let off = Settings { is_auto_reset: false, ..Settings::DEFAULT };
    for settings in [off, Settings::DEFAULT] {
        fixture.apply(Command::SetCluster { settings });
        assert!(!declares_any_dead(
            &fixture.advance(META_DEAD + Duration::from_secs(1), &[FIRST_MEMBER, member(2)])
        ));
        assert_eq!(fixture.leader.undeclared(), [member(3)]);
    }
}

#[test]
fn stalled_leader_restarts_its_failure_timers() {
    let mut fixture = Fixture::of(3);
    fixture.settle(&[FIRST_MEMBER, member(2), member(3)]);
    fixture.advance(META_DEAD - Duration::from_secs(1), &[FIRST_MEMBER, member(2)]);
    fixture.now = fixture.now.after(Duration::from_secs(4));
    assert!(!declares_any_dead(
        &fixture.advance(Duration::from_secs(2), &[FIRST_MEMBER, member(2)])
    ));
}

#[test]
fn small_cluster_distributes_only_its_own_slots() {
    let mut fixture = Fixture::with_slots(4, 100);
    let all = [FIRST_MEMBER, member(2), member(3), member(4)];
    fixture.settle(&all);
    assert_eq!(all.map(|node| fixture.replica_count(node)), [50; 4]);
    assert_eq!(fixture.map.slots().count(), 100);
}

#[test]
fn joining_nodes_get_a_share_and_draining_nodes_lose_all_slots() {
    let mut fixture = Fixture::of(3);
    let all = [FIRST_MEMBER, member(2), member(3)];
    fixture.settle(&all);
    for node in all {
        assert!(
            (10_900..=10_950).contains(&fixture.replica_count(node)),
            "{node} has {}",
            fixture.replica_count(node)
        );
    }
    let (state, weight) = (NodeState::Draining, Weight::ONE);
    fixture.apply(Command::SetNode { node: NodeId(1), state, weight });
    let steps = fixture.settle(&all);
    assert!(steps < 10, "slots should move in batches, but took {steps} rounds");
    assert_eq!(
        (fixture.replica_count(FIRST_MEMBER), fixture.replica_count(member(2))),
        (0, 16_384)
    );
}

#[test]
fn syncing_node_gets_hand_overs_only_from_a_draining_node() {
    let mut fixture = Fixture::of(2);
    let all = [FIRST_MEMBER, member(2)];
    let hands_over = |fixture: &mut Fixture| {
        let out = fixture.advance(Duration::from_millis(50), &all);
        let is_ordered =
            out.orders.iter().any(|order| matches!(order.action, MigrationStep::HandOver { .. }));
        out.commands.into_iter().for_each(|command| fixture.apply(command));
        is_ordered
    };
    assert!(!hands_over(&mut fixture), "no other node has a replica");
    fixture.complete_syncs(|slot| slot.number() % 2 == 0);
    assert!(!hands_over(&mut fixture));
    let node = |state| Command::SetNode { node: NodeId(1), state, weight: Weight::ONE };
    fixture.apply(node(NodeState::Draining));
    assert!(hands_over(&mut fixture));
    fixture.apply(node(NodeState::Active));
    assert!(!hands_over(&mut fixture));
    fixture.complete_syncs(|_| true);
    assert!(hands_over(&mut fixture));
}

#[test]
fn progress_reaches_zero_only_after_the_last_hand_over() {
    let mut fixture = Fixture::of(3);
    let all = [FIRST_MEMBER, member(2), member(3)];
    let mut progress = Progress::of(fixture.now, &fixture.map);
    let total = progress.remaining(fixture.now, &fixture.map, true);
    assert!(total > 0, "two nodes have no slots yet");
    fixture
        .advance(HEARTBEAT_PERIOD, &all)
        .commands
        .into_iter()
        .for_each(|command| fixture.apply(command));
    fixture.complete_syncs(|_| true);
    // Every slot is fully replicated, but thousands still have their old primary.
    for _ in 0..40 {
        let out = fixture.advance(HEARTBEAT_PERIOD, &all);
        let order =
            out.orders.into_iter().find(|it| matches!(it.action, MigrationStep::HandOver { .. }));
        let Some(MigrationOrder { primary: by, action: MigrationStep::HandOver { to }, batch }) =
            order
        else {
            break;
        };
        assert!(
            progress.remaining(fixture.now, &fixture.map, true) > 0,
            "hand-overs are still pending"
        );
        fixture.apply(Command::HandOver { batch, by, to });
    }
    fixture.settle(&all);
    fixture.advance(Duration::from_secs(1), &all);
    assert_eq!(progress.remaining(fixture.now, &fixture.map, true), 0);
}

#[test]
fn progress_waits_for_old_replicas_to_be_removed() {
    let mut fixture = Fixture::with_slots(4, 256);
    let all = [FIRST_MEMBER, member(2), member(3), member(4)];
    let fourth = |state| Command::SetNode { node: NodeId(4), state, weight: Weight::ONE };
    fixture.apply(fourth(NodeState::Draining));
    fixture.settle(&all);
    fixture.apply(fourth(NodeState::Active));
    let mut progress = Progress::of(fixture.now, &fixture.map);
    let out = fixture.advance(Duration::from_secs(2), &all);
    fixture.carry_out(out);
    // The new replicas are in sync, and the old ones have not been removed yet.
    assert!(progress.remaining(fixture.now, &fixture.map, true) > 0);
    fixture.settle(&all);
    assert_eq!(progress.remaining(fixture.now, &fixture.map, true), 0);
}

#[test]
fn incremental_progress_matches_a_full_scan() {
    for dies_in in 0..5 {
        let mut fixture = Fixture::with_slots(4, 256);
        let all = [FIRST_MEMBER, member(2), member(3), member(4)];
        let (goal, mut progress) =
            (TargetPlacement::of(&fixture.map), Progress::of(fixture.now, &fixture.map));
        let mut counts = BTreeSet::new();
        for round in 0..8 {
            if round == dies_in {
                fixture.apply(Command::DeclareDead { member: member(4), term: Some(TERM) });
            } else {
                let out = fixture.advance(HEARTBEAT_PERIOD, &all);
                fixture.carry_out(out);
            }
            let left = progress.remaining(fixture.now, &fixture.map, true);
            assert_eq!(
                left,
                goal.moving(&fixture.map).len(),
                "round {round}, node dies in round {dies_in}"
            );
            let lacks = |slot: &Slot| {
                goal.owners(*slot).iter().any(|owner| !fixture.map.slot(*slot).isr.contains(owner))
            };
            assert!(progress.missing().map(|(slot, _)| slot).eq(Slot::all().filter(lacks)));
            counts.insert(left);
        }
        assert!(counts.len() > 1, "the count should change");
    }
}

#[test]
fn drain_is_not_complete_before_the_leader_starts_it() {
    let mut fixture = Fixture::of(3);
    let all = [FIRST_MEMBER, member(2), member(3)];
    fixture.settle(&all);
    let (node, state, weight) = (NodeId(3), NodeState::Draining, Weight::ONE);
    fixture.apply(Command::SetNode { node, state, weight });
    let mut progress = Progress::of(fixture.now, &fixture.map);
    for has_leader in [false, true, true] {
        fixture.now = fixture.now.after(Duration::from_secs(20));
        assert!(
            progress.remaining(fixture.now, &fixture.map, has_leader) > 0,
            "node 3 still holds slots"
        );
    }
}

#[test]
fn draining_leader_transfers_leadership_to_a_remaining_voter() {
    let mut fixture = Fixture::of(3);
    let all = [FIRST_MEMBER, member(2), member(3)];
    fixture.settle(&all);
    let weight = Weight::ONE;
    for node in [NodeId(1), NodeId(2)] {
        fixture.apply(Command::SetNode { node, state: NodeState::Draining, weight });
    }
    fixture.advance(TICK, &all);
    let mut successor = |voters: &[Member]| {
        fixture.leader.successor(fixture.now, &fixture.map, || voters.iter().copied().collect())
    };
    assert_eq!(successor(&all), Some(member(3)));
    assert_eq!(successor(&all[..2]), None);
}

#[test]
fn death_on_request_needs_self_drained_or_expired_leases() {
    let mut fixture = Fixture::of(3);
    let all = [FIRST_MEMBER, member(2), member(3)];
    fixture.settle(&all);
    let may_declare_dead = |fixture: &Fixture, by| {
        fixture.leader.may_declare_dead(fixture.now, member(3), &fixture.map, by)
    };
    assert!(may_declare_dead(&fixture, member(3)) && !may_declare_dead(&fixture, FIRST_MEMBER));
    let (node, weight) = (NodeId(3), Weight::ONE);
    fixture.apply(Command::SetNode { node, state: NodeState::Draining, weight });
    assert!(!may_declare_dead(&fixture, FIRST_MEMBER), "the node still holds slots");
    fixture.settle(&all);
    assert!(may_declare_dead(&fixture, FIRST_MEMBER), "the node holds no slots");
    fixture.apply(Command::SetNode { node, state: NodeState::Active, weight });
    fixture.advance(Duration::from_secs(10), &all[..2]);
    assert!(!may_declare_dead(&fixture, FIRST_MEMBER), "the node's leases may still be valid");
    fixture.advance(Duration::from_secs(1), &all[..2]);
    assert!(may_declare_dead(&fixture, FIRST_MEMBER));
}

#[test]
fn exited_member_without_slots_is_declared_dead_at_once() {
    let mut fixture = Fixture::of(3);
    let all = [FIRST_MEMBER, member(2), member(3)];
    fixture.settle(&all);
    let is_declared = |fixture: &mut Fixture, heard: &[Member]| {
        fixture.leader.on_connection_refused(member(3), &mut LeaderOutput::default());
        let death = Command::DeclareDead { member: member(3), term: Some(TERM) };
        fixture.advance(Duration::from_secs(1), heard).commands.contains(&death)
    };
    assert!(!is_declared(&mut fixture, &all[..2]), "the node may hold the only replicas");
    fixture.advance(TICK, &all);
    let (node, state, weight) = (NodeId(3), NodeState::Draining, Weight::ONE);
    fixture.apply(Command::SetNode { node, state, weight });
    fixture.settle(&all);
    assert!(!is_declared(&mut fixture, &all), "the node still sends heartbeats");
    assert!(is_declared(&mut fixture, &all[..2]));
}

#[test]
fn slot_without_live_replicas_is_reset_on_a_live_node() {
    let mut fixture = Fixture::of(4);
    fixture.settle(&[FIRST_MEMBER, member(2), member(3), member(4)]);
    for dead in [member(3), member(4)] {
        fixture.apply(Command::DeclareDead { member: dead, term: None });
    }
    let lost =
        fixture.map.slots_where(|config| !config.isr.iter().any(|it| fixture.map.is_alive(*it)));
    assert!(!lost.is_empty());
    let out = fixture.advance(Duration::from_millis(50), &[FIRST_MEMBER, member(2)]);
    let mut reset = 0;
    for command in &out.commands {
        if let Command::Reset { batch, to, .. } = command {
            assert!(
                fixture.map.is_alive(*to) && batch.slots.iter().all(|slot| lost.contains(slot))
            );
            reset += batch.slots.len();
        }
    }
    assert_eq!(reset, lost.len());
}

/// Returns whether a failure report by member 3 against member 2 is granted. The arguments list the
/// nodes that suspect member 2, that suspect member 3, and that reach member 3 only through a
/// relay.
fn is_report_granted(
    against_suspect: &[u32],
    against_reporter: &[u32],
    relayed_to_reporter: &[u32],
) -> bool {
    let mut fixture = Fixture::of(5);
    let all: Vec<Member> = (1..=5).map(member).collect();
    fixture.settle(&all);
    fixture.advance(Duration::from_secs(1), &all);
    let (by, suspect) = (member(3), member(2));
    let batch = Batch { slots: SlotSet::all(), as_of: fixture.map.idx };
    let command = Command::TakeOver { batch, by };
    let mut out = LeaderOutput::default();
    fixture.leader.report_failure(
        fixture.now,
        FailureReport { by, suspect },
        command.clone(),
        &fixture.map,
        &mut out,
    );
    assert!(
        out.commands.is_empty() && out.probes.contains(&suspect),
        "a report against a responsive member stays pending"
    );
    let end = fixture.now.after(3 * HOLD);
    let mut is_granted = false;
    while fixture.now < end {
        fixture.now = fixture.now.after(TICK);
        let mut out = LeaderOutput::default();
        for &reports in &all {
            let mut suspicions = Suspicions::default();
            if against_suspect.iter().any(|&node| member(node) == reports) {
                suspicions.suspects.push(suspect);
            }
            if against_reporter.iter().any(|&node| member(node) == reports) {
                suspicions.suspects.push(by);
            }
            if relayed_to_reporter.iter().any(|&node| member(node) == reports) {
                suspicions.relayed.push(by);
            }
            fixture.leader.on_heartbeat(fixture.now, reports, suspicions, &fixture.map, &mut out);
        }
        fixture.leader.tick(fixture.now, &fixture.map, BTreeSet::new, &mut out);
        is_granted |= out.commands.contains(&command);
    }
    is_granted
}

#[test]
fn failure_report_is_granted_when_more_nodes_share_it() {
    assert!(is_report_granted(&[3, 4], &[], &[]), "two against one");
    assert!(!is_report_granted(&[3], &[2, 4], &[]), "the reporter is the faulty node");
    assert!(!is_report_granted(&[], &[], &[]), "the reporter has withdrawn its suspicion");
    assert!(is_report_granted(&[3], &[2], &[]), "the first reporter wins a tie");
}

#[test]
fn reporter_reachable_only_by_relay_loses_arbitration() {
    assert!(
        !is_report_granted(&[3], &[2], &[4, 5]),
        "all but one node reach the reporter through a relay"
    );
}

#[test]
fn failure_timer_restarts_when_a_mass_failure_ends() {
    let mut fixture = Fixture::of(5);
    let all: Vec<Member> = (1..=5).map(member).collect();
    fixture.settle(&all);
    fixture.advance(META_DEAD + Duration::from_secs(1), &all[..3]);
    assert!(!fixture.leader.undeclared().is_empty());
    assert!(
        !declares_any_dead(&fixture.advance(Duration::from_secs(5), &all[..4])),
        "node 4 is back"
    );
    assert!(declares_any_dead(&fixture.advance(META_DEAD, &all[..4])));
}

#[test]
fn failure_timer_starts_at_registration() {
    let mut fixture = Fixture::of(3);
    let all = [FIRST_MEMBER, member(2), member(3)];
    fixture.advance(META_DEAD, &all);
    let (name, announced) = (NodeName::new("n4").expect("valid name"), Box::new(announced(4)));
    fixture.apply(Command::Register { name, after: Incarnation(0), announced });
    assert!(!declares_any_dead(&fixture.advance(Duration::from_secs(1), &all)));
}

#[test]
fn isolated_leader_does_not_grant_its_own_takeover() {
    let mut fixture = Fixture::of(5);
    fixture.settle(&(1..=5).map(member).collect::<Vec<_>>());
    // The leader cannot reach nodes 2 and 3, but the other nodes can.
    let reports: [(u32, &[u32]); 3] = [(1, &[2, 3]), (4, &[]), (5, &[])];
    fixture.advance_with_suspicions(Duration::from_secs(1), &reports);
    assert!(!fixture.grants(1, 2, &reports));
    let reports: [(u32, &[u32]); 3] = [(1, &[2, 3]), (4, &[2]), (5, &[2])];
    assert!(fixture.grants(1, 2, &reports), "other nodes cannot reach the suspect either");
}

#[test]
fn new_leader_waits_for_heartbeats_before_granting_a_report() {
    let mut fixture = Fixture::of(5);
    fixture.settle(&(1..=5).map(member).collect::<Vec<_>>());
    fixture.leader = Leader::new(fixture.now, FIRST_MEMBER, TERM + 1, Duration::ZERO);
    // The reporter is the faulty node.
    let reports: [(u32, &[u32]); 5] = [(1, &[]), (2, &[3]), (3, &[2, 4]), (4, &[3]), (5, &[])];
    assert!(!fixture.grants(3, 2, &reports));
}

#[test]
fn faulty_node_that_lost_one_arbitration_loses_the_next() {
    let mut fixture = Fixture::of(4);
    let all: Vec<Member> = (1..=4).map(member).collect();
    fixture.settle(&all);
    fixture.advance(Duration::from_secs(1), &all);
    let takes_over =
        |by| Command::TakeOver { batch: Batch { slots: SlotSet::all(), as_of: MapIdx(1) }, by };
    let mut out = LeaderOutput::default();
    let mut report_failure = |fixture: &mut Fixture, by: u32, suspect: u32| {
        let report = FailureReport { by: member(by), suspect: member(suspect) };
        fixture.leader.report_failure(
            fixture.now,
            report,
            takes_over(report.by),
            &fixture.map,
            &mut out,
        );
    };
    // Node 2 cannot reach nodes 3 and 4, and is the first to report a failure.
    [(2, 3), (3, 2), (4, 2)]
        .into_iter()
        .for_each(|(by, suspect)| report_failure(&mut fixture, by, suspect));
    let mut granted = fixture.advance_with_suspicions(HOLD, &[(1, &[]), (4, &[2])]).commands;
    assert!(granted.contains(&takes_over(member(4))));
    report_failure(&mut fixture, 2, 3);
    // Node 4 no longer shares any slots with node 2.
    let reports: [(u32, &[u32]); 4] = [(1, &[]), (4, &[]), (2, &[3]), (3, &[2])];
    granted.extend(fixture.advance_with_suspicions(Duration::from_secs(1), &reports).commands);
    assert!(granted.contains(&takes_over(member(3))) && !granted.contains(&takes_over(member(2))));
}

#[test]
fn suspected_leader_transfers_to_a_less_suspected_voter() {
    let mut fixture = Fixture::of(5);
    fixture.settle(&(1..=5).map(member).collect::<Vec<_>>());
    let reports: [(u32, &[u32]); 5] = [(1, &[]), (2, &[1]), (3, &[1, 2]), (4, &[]), (5, &[])];
    fixture.advance_with_suspicions(Duration::from_secs(1), &reports);
    let voters = || (1..=3).map(member).collect();
    assert_eq!(fixture.leader.successor(fixture.now, &fixture.map, voters), Some(member(3)));
}

/// In a cluster of two nodes, the second stops receiving messages but can still send.
#[test]
fn node_that_cannot_receive_does_not_take_over_slots() {
    let mut fixture = Fixture::of(2);
    let (healthy, deaf) = (FIRST_MEMBER, member(2));
    fixture.settle(&[healthy, deaf]);
    let began = fixture.now;
    let mut proposers =
        [(healthy, FailoverProposer::default()), (deaf, FailoverProposer::default())];
    for _ in 0..200 {
        fixture.now = fixture.now.after(TICK);
        let (now, silence) = (fixture.now, fixture.now.since(began));
        let mut out = LeaderOutput::default();
        for (me, proposer) in &mut proposers {
            // A peer that sends heartbeats but does not reply to them is suspected later.
            let (other, timeout, right_until) = match *me == deaf {
                true => (healthy, DETECT, began.after(REPORT_WINDOW)),
                false => (deaf, DETECT + 2 * HEARTBEAT_PERIOD, Instant(u64::MAX)),
            };
            let suspects: Vec<Member> = [other].into_iter().filter(|_| silence > timeout).collect();
            for (suspect, command) in proposer.report_failures(
                now,
                *me,
                &fixture.map,
                suspects.iter().copied(),
                right_until,
            ) {
                fixture.leader.report_failure(
                    now,
                    FailureReport { by: *me, suspect },
                    command,
                    &fixture.map,
                    &mut out,
                );
            }
            let suspicions = Suspicions { suspects, relayed: Vec::new() };
            fixture.leader.on_heartbeat(now, *me, suspicions, &fixture.map, &mut out);
        }
        fixture.leader.tick(now, &fixture.map, BTreeSet::new, &mut out);
        let granted = out.commands.into_iter().filter(|command| command.by().is_some());
        granted.collect::<Vec<_>>().into_iter().for_each(|command| fixture.apply(command));
    }
    assert_eq!(
        (fixture.replica_count(healthy), fixture.replica_count(deaf)),
        (usize::from(SLOTS), 0)
    );
}

/// Checks that each test fails when its rule is disabled.
#[cfg(ringhold_mutants)]
#[test]
fn each_rule_has_its_history() {
    use crate::testing::mutants::{Rule, fails_without};

    fails_without(Rule::ReportNeedsLeader, node_that_cannot_receive_does_not_take_over_slots);
    fails_without(Rule::Arbitration, failure_report_is_granted_when_more_nodes_share_it);
    fails_without(Rule::ReportWithdrawal, failure_report_is_granted_when_more_nodes_share_it);
    fails_without(Rule::LeaderHold, isolated_leader_does_not_grant_its_own_takeover);
    fails_without(Rule::ElectionHold, new_leader_waits_for_heartbeats_before_granting_a_report);
    fails_without(Rule::LeaderStepDown, suspected_leader_transfers_to_a_less_suspected_voter);
    fails_without(Rule::MassFailure, mass_failure_is_left_to_an_operator);
    fails_without(Rule::MassFailureRestart, failure_timer_restarts_when_a_mass_failure_ends);
    fails_without(Rule::StalledLeader, stalled_leader_restarts_its_failure_timers);
    fails_without(Rule::TimerAtRegistration, failure_timer_starts_at_registration);
}
