//! Tests that the balancer's moves end with their reason, and when the nodes change.

use std::sync::Arc;

use super::*;
use crate::map::overrides::OverrideKind;

const SLOT_COUNT: u16 = 120;
/// The memory of each replica, in bytes.
const SLOT_LEN: u64 = 1000;
/// Memory limits of the first node, whose share is 80 replicas among three nodes.
const AMPLE: u64 = 1000 * SLOT_LEN;
const TIGHT: u64 = 84 * SLOT_LEN;

impl Fixture {
    /// Runs with `costs`, while the first node has the memory `limit`. Returns the number of times
    /// that overrides ended.
    fn run_for(&mut self, seconds: u64, costs: &Costs, limit: u64) -> usize {
        let members = Vec::from_iter(self.map.members());
        let mut all_costs = Costs::from_iter(self.map.slots().map(|slot| (slot, 0)));
        all_costs.extend(costs);
        let mut ended_count = 0;
        for _ in 0..seconds {
            self.now = self.now.after(Duration::from_secs(1));
            let mut out = LeaderOutput::default();
            for (member, mut report) in reports(&self.map, &all_costs) {
                let held = self.map.slots().filter(|it| self.map.slot(*it).isr.contains(&member));
                report.at_ms = self.now.0 / 1_000_000;
                report.used = held.count() as u64 * SLOT_LEN;
                report.limit = if member.node == FIRST_MEMBER.node { limit } else { AMPLE };
                self.leader.on_load_report(self.now, member, report);
            }
            for &member in &members {
                let suspicions = Suspicions::default();
                self.leader.on_heartbeat(self.now, member, suspicions, &self.map, &mut out);
            }
            self.leader.tick(self.now, &self.map, BTreeSet::new, &mut out);
            let is_end = |command: &&Command| matches!(command, Command::EndOverrides { .. });
            ended_count += out.commands.iter().filter(is_end).count();
            self.carry_out(out);
        }
        ended_count
    }

    /// Returns the numbers of primaries and of replicas of each member.
    fn counts(&self) -> Vec<(usize, usize)> {
        let primary_count = |member| self.map.slots_where(|it| it.primary == Some(member)).len();
        self.map.members().map(|it| (primary_count(it), self.replica_count(it))).collect()
    }

    fn start_node(&mut self, node: u32, after: u32) {
        let name = NodeName::new(&format!("n{node}")).unwrap();
        let announced = Box::new(announced(100 * after + node));
        self.apply(Command::Register { name, after: Incarnation(after), announced });
    }

    fn set_node_state(&mut self, node: u32, state: NodeState) {
        self.apply(Command::SetNode { node: NodeId(node), state, weight: Weight::ONE });
    }
}

/// Returns a cluster whose first node has handed over slots, and the load that caused it.
fn relieved(nodes: u32) -> (Fixture, Costs) {
    let mut fixture = default_cluster(nodes, SLOT_COUNT);
    fixture.apply(Command::SetBalancer { tuning: Tuning { copies_max: 0, ..Tuning::DEFAULT } });
    let costs = on_first_node(&fixture.map, CORE * 7 / 10);
    fixture.run_for(60, &costs, AMPLE);
    assert!(!fixture.map.overridden_slots(OverrideKind::HandOvers).is_empty());
    (fixture, costs)
}

/// Returns three nodes, of which the first has given up replicas for lack of memory.
fn emptied() -> Fixture {
    let mut fixture = default_cluster(3, SLOT_COUNT);
    fixture.run_for(60, &Costs::new(), TIGHT);
    assert!(fixture.replica_count(FIRST_MEMBER) < 70, "{:?}", fixture.counts());
    fixture
}

#[test]
fn moves_end_ten_minutes_after_their_load() {
    let (mut fixture, costs) = relieved(3);
    let moved = fixture.counts();
    assert_eq!(fixture.run_for(900, &costs, AMPLE), 0, "no node is busy, thanks to the moves");
    fixture.run_for(590, &Costs::new(), AMPLE);
    assert_eq!(fixture.counts(), moved);
    fixture.run_for(30, &Costs::new(), AMPLE);
    assert_eq!(fixture.counts(), [(40, 80); 3]);
    assert_eq!(fixture.map.balancing.overrides, []);
}

#[test]
fn moves_outlast_the_pauses_of_a_load_that_has_returned_once() {
    let (mut fixture, _) = relieved(3);
    assert_eq!(fixture.run_for(900, &Costs::new(), AMPLE), 1);
    let costs = on_first_node(&fixture.map, CORE * 7 / 10);
    for _ in 0..3 {
        fixture.run_for(60, &costs, AMPLE);
        assert_eq!(fixture.run_for(900, &Costs::new(), AMPLE), 0);
    }
    assert_eq!(fixture.run_for(1200, &Costs::new(), AMPLE), 1);
}

#[test]
fn paused_balancer_keeps_its_moves() {
    let (mut fixture, _) = relieved(3);
    let tuning = Tuning { is_enabled: false, ..Tuning::DEFAULT };
    fixture.apply(Command::SetBalancer { tuning });
    assert_eq!(fixture.run_for(700, &Costs::new(), AMPLE), 0);
}

#[test]
fn moves_end_only_from_version_6_on() {
    let (mut fixture, _) = relieved(3);
    let balancing = Arc::clone(&fixture.map.balancing);
    fixture.map.reset_version();
    fixture.map.balancing = balancing;
    fixture.apply(Command::EnableVersion5);
    let end = Command::EndOverrides { kind: OverrideKind::HandOvers };
    assert!(end.feature_version() == 6 && !fixture.map.is_changed_by(TERM, &end));
    assert_eq!(fixture.run_for(700, &Costs::new(), AMPLE), 0);
    fixture.apply(Command::EnableVersion6);
    fixture.run_for(700, &Costs::new(), AMPLE);
    assert_eq!(fixture.counts(), [(40, 80); 3]);
}

#[test]
fn data_returns_only_once_it_fits() {
    let mut fixture = emptied();
    assert_eq!(fixture.run_for(900, &Costs::new(), TIGHT), 0);
    assert_eq!(fixture.run_for(630, &Costs::new(), AMPLE), 1);
    assert_eq!(fixture.counts(), [(40, 80); 3]);
}

#[test]
fn hand_overs_end_although_data_cannot_return() {
    let mut fixture = emptied();
    fixture.run_for(90, &on_first_node(&fixture.map, CORE * 7 / 10), TIGHT);
    assert!(!fixture.map.overridden_slots(OverrideKind::HandOvers).is_empty());
    let held_count = fixture.replica_count(FIRST_MEMBER);
    fixture.run_for(700, &Costs::new(), TIGHT);
    assert!(fixture.map.overridden_slots(OverrideKind::HandOvers).is_empty());
    assert_eq!(fixture.replica_count(FIRST_MEMBER), held_count);
}

#[test]
fn added_node_gets_its_share_at_once() {
    let (mut fixture, _) = relieved(3);
    fixture.start_node(4, 0);
    fixture.run_for(8, &Costs::new(), AMPLE);
    assert_eq!(fixture.counts(), [(30, 60); 4]);
}

#[test]
fn added_node_gets_its_share_of_slots_that_were_copied_for_load() {
    let mut fixture = default_cluster(3, SLOT_COUNT);
    fixture.apply(Command::SetCluster { settings: Settings { replicas: 1, ..Settings::DEFAULT } });
    fixture.run_for(5, &Costs::new(), AMPLE);
    fixture.run_for(60, &on_first_node(&fixture.map, CORE), AMPLE);
    assert!(fixture.replica_count(FIRST_MEMBER) < 20);
    fixture.start_node(4, 0);
    fixture.run_for(30, &Costs::new(), AMPLE);
    assert_eq!(fixture.counts(), [(30, 30); 4]);
}

#[test]
fn removal_ends_the_moves() {
    let (mut fixture, _) = relieved(4);
    fixture.set_node_state(4, NodeState::Leaving);
    fixture.run_for(30, &Costs::new(), AMPLE);
    assert_eq!(fixture.counts()[..3], [(40, 80); 3]);
    assert_eq!(fixture.map.balancing.overrides, []);
}

#[test]
fn restart_ends_no_move() {
    let (mut fixture, _) = relieved(3);
    let overrides = fixture.map.balancing.overrides.clone();
    fixture.set_node_state(3, NodeState::Draining);
    fixture.run_for(30, &Costs::new(), AMPLE);
    fixture.apply(Command::DeclareDead { member: member(3), term: None });
    fixture.run_for(30, &Costs::new(), AMPLE);
    fixture.start_node(3, 1);
    fixture.run_for(30, &Costs::new(), AMPLE);
    assert_eq!(fixture.map.balancing.overrides, overrides);
}

#[test]
fn join_ends_the_copies_only_if_they_fit() {
    for (limit, is_ended) in [(TIGHT, true), (50 * SLOT_LEN, false)] {
        let mut fixture = default_cluster(3, SLOT_COUNT);
        fixture.run_for(120, &Costs::new(), limit);
        fixture.start_node(4, 0);
        for _ in 0..40 {
            fixture.run_for(1, &Costs::new(), limit);
            assert!(fixture.replica_count(FIRST_MEMBER) as u64 * SLOT_LEN <= limit);
        }
        assert_eq!(fixture.counts() == [(30, 60); 4], is_ended, "{:?}", fixture.counts());
    }
}

#[test]
fn hand_over_of_a_copied_slot_keeps_its_data_in_place() {
    let mut fixture = emptied();
    let copied = fixture.map.overridden_slots(OverrideKind::Copies);
    let is_hot = |slot: &Slot| fixture.map.slot(*slot).primary == Some(member(2));
    let hot = Vec::from_iter(copied.iter().filter(is_hot));
    let costs = Costs::from_iter(hot.iter().map(|slot| (*slot, CORE / hot.len() as u64)));
    fixture.run_for(60, &costs, TIGHT);
    assert!(hot.iter().any(|slot| fixture.map.slot(*slot).primary == Some(member(3))));
    assert_eq!(fixture.map.overridden_slots(OverrideKind::Copies), copied);
}

#[test]
fn home_stays_when_moves_end() {
    let namespace = NamespaceId::DEFAULT;
    let home = Slot::home_of(namespace);
    for is_placed in [false, true] {
        let mut fixture = default_cluster(3, SLOT_COUNT);
        pin_a_prefix(&mut fixture);
        let config = fixture.map.slot(home).clone();
        let backup = config.isr.iter().copied().find(|it| Some(*it) != config.primary).unwrap();
        if is_placed {
            let change = ColocationChange::Place { as_of: fixture.map.idx, node: backup.node };
            fixture.apply(Command::Colocate { namespace, change });
        }
        let primary = if is_placed { backup } else { config.primary.unwrap() };
        // The primary of the home gets a surplus, which placement may take from any of its slots.
        let mut slots = fixture.map.slots_where(|config| config.isr.contains(&primary));
        slots.remove(home);
        Arc::make_mut(&mut fixture.map.balancing).set_override(&slots, &[primary.node]);
        fixture.run_for(650, &Costs::new(), AMPLE);
        assert!(fixture.map.overridden_slots(OverrideKind::HandOvers).is_empty());
        assert_eq!(fixture.map.balancing.owners_of(home).first(), Some(&primary.node));
        assert_eq!(fixture.map.slot(home).primary, Some(primary));
    }
}
