//! Tests of the balancer: it moves load off busy nodes, converges, and records its reasons.

mod expiry;

use std::collections::BTreeMap;

use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::slot::SLOTS;

use super::*;
use crate::balancer::planner::{DecisionStamp, LoadModel};
use crate::balancer::report::{Cost, LoadReport, SlotCost};
use crate::map::balancing::{Cause, Decision, Outcome, Strategy, Tuning};
use crate::map::colocation::{ColocationChange, Preferences, Rule};

/// The stamp for decisions whose number and time do not matter.
const STAMP: DecisionStamp = DecisionStamp { number: 1, at_ms: 1 };

/// CPU time of one core, in nanoseconds per second.
const CORE: u64 = 1_000_000_000;

/// Settings under which all nodes are busy if they share the load of one core.
const EAGER: Tuning = Tuning { busy_min: 50, ..Tuning::DEFAULT };

/// CPU cost of each slot to its primary, in nanoseconds per second.
type Costs = BTreeMap<Slot, u64>;

fn slot(number: u16) -> Slot {
    Slot::new(number).expect("valid slot number")
}

/// Returns the load reports of a cluster in which each node has one core and uses half of its
/// memory.
fn reports(map: &Map, costs: &Costs) -> BTreeMap<Member, LoadReport> {
    let of = |member: Member| {
        let its = costs.iter().filter(|(slot, _)| map.slot(**slot).primary == Some(member));
        let reported = |(&slot, &cpu): (&Slot, &u64)| SlotCost {
            slot,
            cost: Cost { cpu, bytes: cpu, operations: cpu },
            len: 1000,
        };
        let slots = its.map(reported).collect();
        let (used, limit) = (1 << 29, 1 << 30);
        let (rest, elsewhere) = (Cost::default(), Cost::default());
        LoadReport {
            protected: None,
            at_ms: 1,
            capacity: 1000,
            used,
            limit,
            unattributed: rest,
            forwarded: elsewhere,
            slots,
        }
    };
    map.members().map(|member| (member, of(member))).collect()
}

fn load_model(map: &Map, reports: &BTreeMap<Member, LoadReport>) -> LoadModel {
    let reported = reports.iter().map(|(member, report)| (*member, report)).collect();
    LoadModel::new(map, &reported, &SlotSet::default()).expect("every node has reported its load")
}

impl Fixture {
    /// Runs for `seconds` while every node reports its load and follows the leader's orders.
    /// Returns the new decisions.
    fn run_with_load(&mut self, seconds: u64, costs: &Costs) -> Vec<Decision> {
        let known = self.map.balancing.next_number();
        for second in 0..seconds {
            let members: Vec<Member> = self.map.members().collect();
            if second % 2 == 0 {
                for (member, mut report) in reports(&self.map, costs) {
                    report.at_ms = self.now.0 / 1_000_000;
                    self.leader.on_load_report(self.now, member, report);
                }
            }
            for _ in 0..20 {
                let out = self.advance(Duration::from_millis(50), &members);
                for &member in &out.report_requests {
                    let report = reports(&self.map, costs).remove(&member).unwrap();
                    let report = LoadReport { at_ms: self.now.0 / 1_000_000, ..report };
                    self.leader.on_load_report(self.now, member, report);
                }
                self.carry_out(out);
            }
        }
        let decisions = self.map.balancing.decisions.iter();
        decisions.filter(|decision| decision.number >= known).cloned().collect()
    }

    /// Runs for one second while every node reports its load but no sync or hand-over completes.
    fn run_with_stalled_syncs(&mut self, costs: &Costs) {
        for (member, mut report) in reports(&self.map, costs) {
            report.at_ms = self.now.0 / 1_000_000;
            self.leader.on_load_report(self.now, member, report);
        }
        let members: Vec<Member> = self.map.members().collect();
        let out = self.advance(Duration::from_secs(1), &members);
        out.commands.into_iter().for_each(|command| self.apply(command));
    }

    fn load_level_max(&self, costs: &Costs) -> u32 {
        load_model(&self.map, &reports(&self.map, costs)).load_level_max()
    }
}

/// Returns a cluster with the settings [`EAGER`].
fn cluster(nodes: u32, slots: u16) -> Fixture {
    let mut fixture = default_cluster(nodes, slots);
    fixture.apply(Command::SetBalancer { tuning: EAGER });
    fixture
}

fn default_cluster(nodes: u32, slots: u16) -> Fixture {
    let mut fixture = Fixture::with_slots(nodes, slots);
    let all: Vec<Member> = fixture.map.members().collect();
    fixture.settle(&all);
    fixture
}

/// Returns Zipf-distributed slot costs that add up to `all`.
fn skewed(slots: u16, all: u64, seed: u64) -> Costs {
    let mut prng = Prng::new(seed);
    let mut order: Vec<u16> = (0..slots).collect();
    for last in (1..order.len()).rev() {
        order
            .swap(last, usize::try_from(prng.below(last as u64 + 1)).expect("index fits in usize"));
    }
    let sum: u64 = (1..=u64::from(slots)).map(|rank| 1_000_000 / rank).sum();
    let ranks = order.into_iter().zip(1u64..);
    ranks.map(|(number, rank)| (slot(number), 1_000_000 / rank * all / sum)).collect()
}

#[test]
fn static_load_is_balanced_and_converges() {
    for seed in 0..8 {
        let mut fixture = cluster(3 + u32::try_from(seed % 4).expect("few"), 2000);
        let costs = skewed(2000, CORE, seed);
        let before = fixture.load_level_max(&costs);
        let decisions = fixture.run_with_load(60, &costs);
        let after = fixture.load_level_max(&costs);
        let nodes = u32::try_from(fixture.map.members().count()).expect("few");
        let heaviest = costs.values().max().expect("costs are not empty") * 1000 / CORE;
        let least = (u32::try_from(heaviest).expect("fraction fits in u32") * nodes).max(1000);
        assert!(
            after <= 1100.max(least * 105 / 100),
            "seed {seed}: level went from {before} to {after}, lower bound {least}"
        );
        let mut moved = SlotSet::default();
        for decision in &decisions {
            assert!(
                decision.chosen.level <= decision.before(),
                "a decision must not raise the level"
            );
            for slot in decision.moves.iter().flat_map(|shift| shift.slots.iter()) {
                assert!(!moved.contains(slot), "{slot:?} moved twice");
                moved.insert(slot);
            }
        }
        let last = decisions.iter().rfind(|decision| decision.chosen.strategy != Strategy::Nothing);
        if let Some(last) = last {
            let measured = last.outcome.expect("the outcome was recorded");
            let Outcome::Measured { level } = measured else {
                panic!("the outcome should be measured")
            };
            assert!(
                level.abs_diff(last.chosen.level) <= 1,
                "measured {level}, predicted {:?}",
                last.chosen
            );
        }
        assert_eq!(
            fixture.run_with_load(150, &costs),
            [],
            "seed {seed}: the balancer should have converged"
        );
    }
}

/// Returns costs that put `cpu` on the slots of the first node.
fn on_first_node(map: &Map, cpu: u64) -> Costs {
    let slots = map.slots_where(|config| config.primary == Some(FIRST_MEMBER));
    slots.iter().map(|slot| (slot, cpu / slots.len() as u64)).collect()
}

#[test]
fn only_a_node_that_uses_half_of_its_capacity_is_relieved() {
    let mut fixture = default_cluster(3, 300);
    let check = |map: &Map, capacity, cpu, is_relieved| {
        let mut reported = reports(map, &on_first_node(map, cpu));
        reported.values_mut().for_each(|report| report.capacity = capacity);
        let cause = load_model(map, &reported).causes().next();
        assert_eq!(cause.is_some(), is_relieved, "{cpu} ns with a capacity of {capacity}");
    };
    check(&fixture.map, 1000, CORE * 4 / 10, false);
    check(&fixture.map, 1000, CORE * 6 / 10, true);
    check(&fixture.map, 8000, CORE * 3, false);
    check(&fixture.map, 50, CORE * 3 / 100, true);

    // A setting above 1 counts cores.
    fixture.apply(Command::SetBalancer { tuning: Tuning { busy_min: 2000, ..Tuning::DEFAULT } });
    check(&fixture.map, 8000, CORE, false);
    check(&fixture.map, 8000, CORE * 3, true);
}

#[test]
fn busy_node_within_its_share_is_no_reason_to_relieve_another() {
    let map = default_cluster(3, 300).map;
    let cpu = |slot| if map.slot(slot).primary == Some(FIRST_MEMBER) { 8 } else { 6 } * CORE / 1000;
    let mut reported = reports(&map, &map.slots().map(|slot| (slot, cpu(slot))).collect());
    reported.get_mut(&FIRST_MEMBER).unwrap().capacity = 4000;
    let model = load_model(&map, &reported);
    assert!(model.is_busy() && model.load_level_max() > 1100);
    assert_eq!(model.causes().next(), None);
}

#[test]
fn home_of_a_rule_stays_on_its_busy_node() {
    let (mut fixture, namespace) = (cluster(3, SLOTS), NamespaceId::DEFAULT);
    let home = Slot::home_of(namespace);
    let primary = fixture.map.slot(home).primary;
    let own = Slot::all().filter(|it| fixture.map.slot(*it).primary == primary).take(100);
    let costs = Costs::from_iter(own.map(|it| (it, CORE / 150)).chain([(home, CORE / 4)]));
    let moves_home = |map: &Map| {
        let (decision, _) = load_model(map, &reports(map, &costs)).decide(Cause::Load, STAMP);
        assert!(!decision.moves.is_empty());
        decision.moves.iter().any(|it| it.slots.contains(home))
    };
    assert!(moves_home(&fixture.map));
    pin_a_prefix(&mut fixture);
    assert!(!moves_home(&fixture.map));
}

/// Gives the default namespace of three nodes a rule, and thereby a home.
fn pin_a_prefix(fixture: &mut Fixture) {
    let namespace = NamespaceId::DEFAULT;
    let pinned = [Rule::starting_with(b"q")].into_iter().collect();
    let preferences = Box::new(Preferences { pinned, ..Preferences::default() });
    let begin = ColocationChange::Begin { as_of: MapIdx(u64::MAX), slot_count: SLOTS };
    for change in [ColocationChange::Configure { preferences }, begin] {
        fixture.apply(Command::Colocate { namespace, change });
    }
    for by in [1, 2, 3].map(member).repeat(3) {
        let phase_id = fixture.map.colocations().round.as_ref().unwrap().phase_id;
        let change = ColocationChange::Vote { by, phase_id, version: 0 };
        fixture.apply(Command::Colocate { namespace, change });
    }
}

#[test]
fn hand_overs_are_close_to_optimal() {
    let (mut sum, mut worst) = (0, 0);
    for seed in 0..200 {
        let fixture = cluster(3, 11);
        let mut prng = Prng::new(seed);
        let costs: Costs = (0..11).map(|it| (slot(it), 1000 + prng.below(CORE / 10))).collect();
        let reported = reports(&fixture.map, &costs);
        let (decision, _) = load_model(&fixture.map, &reported).decide(Cause::Load, STAMP);
        let best = (0..1u32 << 11).map(|choice| {
            let mut loads = [0; 3];
            for (slot, cost) in &costs {
                let of = &fixture.map.slot(*slot).isr;
                let owner = of[usize::from(choice >> slot.number() & 1 == 1)].node.0;
                loads[usize::try_from(owner - 1).expect("index fits in usize")] += cost;
            }
            let most = loads.iter().max().copied().unwrap_or(0);
            u32::try_from(most * 3000 / costs.values().sum::<u64>()).expect("level fits in u32")
        });
        let best = best.min().expect("at least one assignment");
        let of_best = decision.chosen.level * 1000 / best.max(1030);
        (sum, worst) = (sum + of_best, worst.max(of_best));
    }
    assert!(sum / 200 <= 1020 && worst <= 1150, "{} on average, {worst} at worst", sum / 200);
}

#[test]
fn node_with_half_the_capacity_gets_half_the_load() {
    let mut fixture = cluster(3, 3000);
    let costs: Costs = (0..3000).map(|number| (slot(number), CORE / 3000)).collect();
    let reported = |fixture: &Fixture| {
        let mut reported = reports(&fixture.map, &costs);
        reported.get_mut(&member(2)).expect("the node has a report").capacity = 500;
        reported
    };
    let (decision, overrides) =
        load_model(&fixture.map, &reported(&fixture)).decide(Cause::Load, STAMP);
    assert!(decision.before() > 1600 && decision.chosen.level <= 1040, "{decision:?}");
    let (decision, as_of) = (Box::new(decision), fixture.map.idx);
    fixture.apply(Command::BalancerRecord { decision, overrides, as_of });
    fixture.settle(&[FIRST_MEMBER, member(2), member(3)]);
    assert!(load_model(&fixture.map, &reported(&fixture)).load_level_max() <= 1040);
}

#[test]
fn one_hot_slot_does_not_block_balancing_of_other_nodes() {
    let mut fixture = cluster(6, 3000);
    // One slot has a third of the total load, and another node has twice the load of the rest.
    let mut costs: Costs = (0..3000).map(|number| (slot(number), CORE / 3000)).collect();
    costs.insert(slot(7), CORE / 2);
    let loaded = fixture
        .map
        .slots()
        .find(|it| fixture.map.slot(*it).primary != fixture.map.slot(slot(7)).primary);
    let loaded = fixture.map.slot(loaded.expect("another node is a primary")).primary;
    costs
        .iter_mut()
        .filter(|(slot, _)| fixture.map.slot(**slot).primary == loaded)
        .for_each(|(_, it)| *it *= 2);
    fixture.run_with_load(90, &costs);
    let mut levels: Vec<u32> = load_model(&fixture.map, &reports(&fixture.map, &costs))
        .levels()
        .map(|(_, level)| level)
        .collect();
    levels.sort_unstable();
    assert!(levels[5] > 1500 && levels[4] <= 1030, "{levels:?}");
    let decisions = &fixture.map.balancing.decisions;
    assert!(decisions.iter().any(|it| it.heaviest == Some(slot(7))), "{decisions:?}");
    assert!(decisions.iter().filter(|it| it.chosen.strategy == Strategy::Nothing).count() <= 1);
}

#[test]
fn slot_with_nearly_all_the_load_stays() {
    let fixture = cluster(3, 3000);
    let mut reports = reports(&fixture.map, &[(slot(7), CORE)].into());
    let primary = fixture.map.slot(slot(7)).primary.unwrap();
    let rest = CORE / 50;
    reports.get_mut(&primary).unwrap().unattributed =
        Cost { cpu: rest, bytes: rest, operations: rest };
    let plan = load_model(&fixture.map, &reports).decide(Cause::Load, STAMP);
    assert_eq!(plan.0.chosen.strategy, Strategy::Nothing);
}

#[test]
fn nothing_moves_between_nodes_that_are_not_the_busy_one() {
    let mut fixture = cluster(3, 3000);
    let primary = |it: Slot| fixture.map.slot(it).primary;
    let fuller = fixture.map.members().find(|it| Some(*it) != primary(slot(7)));
    // The busy node has 1.4 times the mean in one slot, and the others have 1.08 and 0.52 times.
    let others = fixture.map.slots().filter(|it| primary(*it) != primary(slot(7)));
    let cost = |it| (it, if primary(it) == fuller { 108 } else { 52 } * CORE / 200_000);
    let mut costs: Costs = others.map(cost).collect();
    costs.insert(slot(7), 140 * CORE / 200);
    let decisions = fixture.run_with_load(90, &costs);
    assert!(!decisions.is_empty(), "the busy node starts the balancer");
    assert!(decisions.iter().all(|it| it.chosen.strategy == Strategy::Nothing), "{decisions:?}");
}

#[test]
fn data_is_copied_when_there_are_no_backups() {
    let mut fixture = cluster(3, 3000);
    fixture.apply(Command::SetCluster { settings: Settings { replicas: 1, ..Settings::DEFAULT } });
    fixture.settle(&[FIRST_MEMBER, member(2), member(3)]);
    let costs = skewed(3000, CORE, 4);
    let before = fixture.load_level_max(&costs);
    fixture.run_with_load(90, &costs);
    assert!(
        before > 1100 && fixture.load_level_max(&costs) <= 1100,
        "{before} to {}",
        fixture.load_level_max(&costs)
    );
}

#[test]
fn stalled_moves_are_abandoned_and_retried_later() {
    let mut fixture = cluster(3, 3000);
    fixture.apply(Command::SetCluster { settings: Settings { replicas: 1, ..Settings::DEFAULT } });
    let all = [FIRST_MEMBER, member(2), member(3)];
    fixture.settle(&all);
    let costs = skewed(3000, CORE, 4);
    let before: Vec<_> = fixture.map.slots().map(|slot| fixture.map.slot(slot).primary).collect();
    (0..120).for_each(|_| fixture.run_with_stalled_syncs(&costs));
    let decisions = &fixture.map.balancing.decisions;
    assert!(decisions[0].moves.iter().any(|shift| shift.is_copied), "{decisions:?}");
    assert_eq!(decisions[0].outcome, Some(Outcome::GivenUp));
    let after: Vec<_> = fixture.map.slots().map(|slot| fixture.map.slot(slot).primary).collect();
    assert_eq!(before, after);
    // Once syncs can complete, the balancer tries again.
    fixture.run_with_load(240, &costs);
    let last = fixture.map.balancing.decisions.iter().rev().find_map(|decision| decision.outcome);
    assert!(matches!(last, Some(Outcome::Measured { .. })), "{last:?}");
    assert!(fixture.load_level_max(&costs) <= 1100, "{}", fixture.load_level_max(&costs));
}

#[test]
fn pausing_the_balancer_cancels_pending_moves() {
    let mut fixture = cluster(3, 3000);
    fixture.apply(Command::SetCluster { settings: Settings { replicas: 1, ..Settings::DEFAULT } });
    let all = [FIRST_MEMBER, member(2), member(3)];
    fixture.settle(&all);
    let costs = skewed(3000, CORE, 4);
    let before: Vec<_> = fixture.map.slots().map(|slot| fixture.map.slot(slot).primary).collect();
    while fixture.map.balancing.decisions.is_empty()
        || fixture.map.configs().all(|it| it.0.transfer_targets.is_empty())
    {
        fixture.run_with_stalled_syncs(&costs);
    }
    let tuning = Tuning { is_enabled: false, ..EAGER };
    fixture.apply(Command::SetBalancer { tuning });
    (0..2).for_each(|_| fixture.run_with_stalled_syncs(&costs));
    assert_eq!(fixture.map.balancing.decisions[0].outcome, Some(Outcome::Cancelled));
    assert_eq!(fixture.run_with_load(60, &costs), [], "the balancer is paused");
    let after: Vec<_> = fixture.map.slots().map(|slot| fixture.map.slot(slot).primary).collect();
    assert_eq!(before, after);
    fixture.apply(Command::SetBalancer { tuning: EAGER });
    fixture.run_with_load(90, &costs);
    assert!(fixture.load_level_max(&costs) <= 1100, "{}", fixture.load_level_max(&costs));
}

#[test]
fn outcome_is_not_measured_after_a_membership_change() {
    let costs = skewed(1000, CORE, 5);
    for is_new_leader in [false, true] {
        let mut fixture = cluster(4, 1000);
        while fixture.map.balancing.decisions.is_empty() {
            fixture.run_with_load(1, &costs);
        }
        if is_new_leader {
            // The new leader has not seen the node leave.
            let state = NodeState::Draining;
            fixture.apply(Command::SetNode { node: NodeId(2), state, weight: Weight::ONE });
            fixture.leader = Leader::new(fixture.now, FIRST_MEMBER, TERM, Duration::ZERO);
        } else {
            let (name, announced) =
                (NodeName::new("n5").expect("valid name"), Box::new(announced(5)));
            fixture.apply(Command::Register { name, after: Incarnation(0), announced });
        }
        fixture.run_with_load(60, &costs);
        let first = &fixture.map.balancing.decisions[0];
        assert_eq!(first.outcome, Some(Outcome::Disturbed), "{is_new_leader}");
    }
}

#[test]
fn decision_respects_the_copy_budget() {
    let mut fixture = cluster(3, 3000);
    fixture.apply(Command::SetCluster { settings: Settings { replicas: 1, ..Settings::DEFAULT } });
    fixture.settle(&[FIRST_MEMBER, member(2), member(3)]);
    let costs = skewed(3000, CORE, 4);
    for (copies_max, rate) in [(3, u64::MAX), (256, 400)] {
        let tuning = Tuning { copies_max, rate, ..EAGER };
        fixture.apply(Command::SetBalancer { tuning });
        let (decision, _) =
            load_model(&fixture.map, &reports(&fixture.map, &costs)).decide(Cause::Load, STAMP);
        let copied: usize = decision.moves.iter().map(|shift| shift.slots.len()).sum();
        // Each slot has 1000 bytes, and the byte budget is ten seconds at `rate`.
        assert!((1..=4).contains(&copied), "{copied}");
        assert!(copied <= 3 || copies_max > 3);
        assert_eq!(decision.chosen.len, 1000 * copied as u64);
    }
}

#[test]
fn failed_memory_balancing_does_not_block_load_balancing() {
    let mut fixture = cluster(3, 3000);
    let costs = skewed(3000, CORE, 4);
    // With two replicas per slot on three nodes, the full node's surplus fits nowhere else.
    let full = |report: &mut LoadReport| report.used = report.limit * 95 / 100;
    let (number, at_ms) = (fixture.map.balancing.next_number(), fixture.now.0 / 1_000_000);
    let mut reported = reports(&fixture.map, &costs);
    reported.get_mut(&FIRST_MEMBER).map(full).expect("the node has a report");
    let (mut decision, _) =
        load_model(&fixture.map, &reported).decide(Cause::Memory, DecisionStamp { number, at_ms });
    assert_eq!(decision.cause, Cause::Memory);
    decision.outcome = Some(Outcome::GivenUp);
    let (decision, overrides) = (Box::new(decision), Vec::new());
    fixture.apply(Command::BalancerRecord { decision, overrides, as_of: fixture.map.idx });
    for _ in 0..40 {
        for (member, mut report) in reports(&fixture.map, &costs) {
            report.at_ms = fixture.now.0 / 1_000_000;
            if member == FIRST_MEMBER {
                full(&mut report);
            }
            fixture.leader.on_load_report(fixture.now, member, report);
        }
        let out = fixture.advance(Duration::from_secs(1), &[FIRST_MEMBER, member(2), member(3)]);
        fixture.carry_out(out);
    }
    let decisions = &fixture.map.balancing.decisions;
    assert!(decisions.iter().any(|it| it.cause == Cause::Load), "{decisions:?}");
}

#[test]
fn home_that_moves_within_its_zone_keeps_a_replica_in_another() {
    let mut fixture = Fixture::with_slots(4, 64);
    for node in 1..=4 {
        let zone = if node % 2 == 0 { "even" } else { "odd" };
        fixture.apply(Command::SetZone { node: NodeId(node), zone: zone.into() });
    }
    let all = Vec::from_iter(fixture.map.members());
    fixture.settle(&all);
    let (namespace, home) = (NamespaceId::DEFAULT, Slot::home_of(NamespaceId::DEFAULT));
    let old = fixture.map.slot(home).primary.unwrap().node;
    let node = NodeId((old.0 + 1) % 4 + 1);
    let change = ColocationChange::Place { as_of: fixture.map.idx, node };
    fixture.apply(Command::Colocate { namespace, change });
    fixture.settle(&all);
    let config = fixture.map.slot(home);
    assert_eq!(config.primary.unwrap().node, node);
    assert!(config.isr.iter().any(|it| it.node.0 % 2 != node.0 % 2), "{config:?}");
}

#[test]
fn balancing_keeps_replicas_in_different_zones() {
    let mut fixture = cluster(4, 2000);
    for node in 1..=4 {
        let zone = if node % 2 == 0 { "even" } else { "odd" };
        fixture.apply(Command::SetZone { node: NodeId(node), zone: zone.into() });
    }
    let all: Vec<Member> = fixture.map.members().collect();
    fixture.settle(&all);
    let zone = |fixture: &Fixture, member: &Member| {
        fixture.map.node(member.node).expect("the node is in the map").announced.zone.to_string()
    };
    // All load is on the slots that one pair of nodes shares.
    let pair = fixture.map.slot(slot(0)).isr.clone();
    let is_theirs = |slot: &Slot| fixture.map.slot(*slot).isr.iter().all(|it| pair.contains(it));
    let costs: Costs =
        fixture.map.slots().filter(is_theirs).map(|slot| (slot, 1_000_000)).collect();
    let before = fixture.load_level_max(&costs);
    let decisions = fixture.run_with_load(120, &costs);
    let is_copied = decisions.iter().flat_map(|it| &it.moves).any(|shift| shift.is_copied);
    assert!(
        is_copied && fixture.load_level_max(&costs) < before,
        "{before} to {}",
        fixture.load_level_max(&costs)
    );
    for slot in fixture.map.slots() {
        let zones: BTreeSet<String> =
            fixture.map.slot(slot).isr.iter().map(|member| zone(&fixture, member)).collect();
        assert_eq!(zones.len(), 2, "{slot:?}");
    }
}

/// Returns the load reports of a cluster whose clients all connect to the first node. Forwarding a
/// request costs `hundredths` percent of executing it.
fn reports_with_one_entry_node(
    map: &Map,
    costs: &Costs,
    hundredths: u64,
) -> BTreeMap<Member, LoadReport> {
    let mut reported = reports(map, costs);
    let others = costs.iter().filter(|(slot, _)| map.slot(**slot).primary != Some(FIRST_MEMBER));
    let cpu = others.map(|(_, cost)| cost * hundredths / 100).sum();
    let first_node = reported.get_mut(&FIRST_MEMBER).expect("the node has a report");
    first_node.forwarded = Cost { cpu, bytes: 0, operations: 0 };
    first_node.unattributed = first_node.forwarded;
    reported
}

#[test]
fn slots_leave_a_forwarding_node_only_if_that_helps() {
    for (hundredths, helps) in [(150, false), (70, false), (20, true)] {
        let mut fixture = cluster(3, 3000);
        let costs: Costs = (0..3000).map(|number| (slot(number), CORE / 6000)).collect();
        let load_level_max = |fixture: &Fixture| {
            load_model(&fixture.map, &reports_with_one_entry_node(&fixture.map, &costs, hundredths))
                .load_level_max()
        };
        let all = [FIRST_MEMBER, member(2), member(3)];
        let (before, mut moved) = (load_level_max(&fixture), SlotSet::default());
        for _ in 0..200 {
            for (member, mut report) in
                reports_with_one_entry_node(&fixture.map, &costs, hundredths)
            {
                report.at_ms = fixture.now.0 / 1_000_000;
                fixture.leader.on_load_report(fixture.now, member, report);
            }
            let out = fixture.advance(Duration::from_secs(1), &all);
            fixture.carry_out(out);
        }
        for shift in fixture.map.balancing.decisions.iter().flat_map(|it| &it.moves) {
            moved.extend(&shift.slots);
        }
        let after = load_level_max(&fixture);
        assert_eq!(!moved.is_empty(), helps, "{hundredths}: {before} to {after}");
        assert!(if helps { after <= 1100 } else { after == before }, "{before} to {after}");
        let last = fixture.map.balancing.decisions.last().expect("a decision was recorded");
        assert!(last.outcome.is_none_or(|it| it != Outcome::GivenUp));
    }
}

#[test]
fn keyless_requests_do_not_prevent_balancing() {
    let fixture = cluster(3, 3000);
    let mut costs: Costs = (0..3000).map(|number| (slot(number), CORE / 9000)).collect();
    let its =
        costs.iter_mut().filter(|(slot, _)| fixture.map.slot(**slot).primary == Some(FIRST_MEMBER));
    its.for_each(|(_, cost)| *cost *= 3);
    let mut reported = reports(&fixture.map, &costs);
    let first_node = reported.get_mut(&FIRST_MEMBER).expect("the node has a report");
    first_node.unattributed = Cost { cpu: first_node.sum().cpu / 4, bytes: 0, operations: 0 };
    let (decision, _) = load_model(&fixture.map, &reported).decide(Cause::Load, STAMP);
    assert!(decision.before() > 1500 && decision.chosen.level <= 1040, "{decision:?}");
}

#[test]
fn ineffective_decisions_cause_backoff() {
    let mut fixture = cluster(3, 3000);
    let costs: Costs = (0..3000).map(|number| (slot(number), CORE / 6000)).collect();
    let all = [FIRST_MEMBER, member(2), member(3)];
    for _ in 0..600 {
        let reported = reports(&fixture.map, &costs);
        let others = reported.iter().filter(|(member, _)| **member != FIRST_MEMBER);
        let others: u64 = others.map(|(_, report)| report.sum().cpu).sum();
        for (member, mut report) in reported {
            report.at_ms = fixture.now.0 / 1_000_000;
            // The first node has two fifths of the total load, whichever slots it owns.
            let each = others * 2 / 3 / report.slots.len() as u64;
            if member == FIRST_MEMBER {
                report.slots.iter_mut().for_each(|of| of.cost.cpu = each);
            }
            fixture.leader.on_load_report(fixture.now, member, report);
        }
        let out = fixture.advance(Duration::from_secs(1), &all);
        fixture.carry_out(out);
    }
    let decisions = &fixture.map.balancing.decisions;
    assert!((2..=6).contains(&decisions.len()), "{} decisions in ten minutes", decisions.len());
}

#[test]
fn workload_change_right_after_a_decision_is_balanced() {
    // The new workload puts either much more load on the busiest node, or the same load.
    for tenths in [60, 26] {
        check_workload_change(tenths);
    }
}

fn check_workload_change(tenths: u64) {
    let mut fixture = cluster(3, 3000);
    let ours: Vec<Slot> = fixture
        .map
        .slots()
        .filter(|it| fixture.map.slot(*it).primary == Some(FIRST_MEMBER))
        .collect();
    // Some slots of one node cost more than the rest.
    let hot = |part: usize, tenths: u64| -> Costs {
        let mut costs: Costs = (0..3000).map(|number| (slot(number), CORE / 9000)).collect();
        ours.iter().skip(part).step_by(2).for_each(|slot| {
            costs.insert(*slot, CORE / 90_000 * tenths).expect("the slot has a cost");
        });
        costs
    };
    while fixture.run_with_load(1, &hot(0, 20)).is_empty() {}
    let others = hot(1, tenths);
    let before = fixture.load_level_max(&others);
    fixture.run_with_load(45, &others);
    assert!(
        before > 1250 && fixture.load_level_max(&others) <= 1100,
        "{before} to {}",
        fixture.load_level_max(&others)
    );
}

#[test]
fn no_decision_without_a_valid_report_from_every_node() {
    let mut fixture = cluster(3, 100);
    let costs = skewed(100, CORE, 1);
    let all = [FIRST_MEMBER, member(2), member(3)];
    for _ in 0..60 {
        let mut reported = reports(&fixture.map, &costs);
        // Report more CPU time than the node has, as after a clock jump.
        reported.get_mut(&member(3)).expect("the node has a report").unattributed.cpu = 100 * CORE;
        for (member, report) in reported {
            fixture.leader.on_load_report(fixture.now, member, report);
        }
        let out = fixture.advance(Duration::from_secs(1), &all);
        assert!(out.commands.is_empty(), "{:?}", out.commands);
    }
    assert!(
        !fixture.run_with_load(30, &costs).is_empty(),
        "balancing should start once all nodes report"
    );
}

#[test]
fn new_leader_continues_from_earlier_decisions() {
    let mut fixture = cluster(4, 1000);
    let costs = skewed(1000, CORE, 5);
    let first = fixture.run_with_load(20, &costs);
    assert!(!first.is_empty(), "balancing should have started");
    fixture.leader = Leader::new(fixture.now, FIRST_MEMBER, TERM, Duration::ZERO);
    let second = fixture.run_with_load(50, &costs);
    let moved = |decisions: &[Decision], slot| decisions.iter().any(|it| it.has_moved(slot));
    assert!(!fixture.map.slots().any(|slot| moved(&first, slot) && moved(&second, slot)));
    assert!(
        fixture.map.balancing.decisions[0].outcome.is_some(),
        "the new leader records the outcome"
    );
}

#[test]
fn overrides_survive_membership_changes_before_version_6() {
    let mut fixture = cluster(3, 1000);
    fixture.map.reset_version();
    fixture.apply(Command::EnableVersion5);
    let costs = skewed(1000, CORE, 3);
    fixture.run_with_load(60, &costs);
    let placed = fixture.map.balancing.overrides.clone();
    assert!(!placed.is_empty());
    let (name, announced) = (NodeName::new("n4").expect("valid name"), Box::new(announced(4)));
    fixture.apply(Command::Register { name, after: Incarnation(0), announced });
    fixture.settle(&[FIRST_MEMBER, member(2), member(3), member(4)]);
    for of in &placed {
        let is_there =
            |slot: Slot| fixture.map.slot(slot).primary.map(|it| it.node) == Some(of.owners[0]);
        assert!(of.slots.iter().all(is_there));
    }
    let state = NodeState::Draining;
    fixture.apply(Command::SetNode { node: NodeId(2), state, weight: Weight::ONE });
    fixture.settle(&[FIRST_MEMBER, member(2), member(3), member(4)]);
    assert_eq!(fixture.replica_count(member(2)), 0, "a drained node keeps no slots");
}

#[test]
fn data_moves_from_a_full_node_to_one_with_free_memory() {
    let fixture = cluster(3, 300);
    let costs: Costs = (0..300).map(|number| (slot(number), 1)).collect();
    let mut reported = reports(&fixture.map, &costs);
    for report in reported.values_mut() {
        (report.used, report.limit) = (200_000, 210_000);
        report.slots.iter_mut().for_each(|of| of.len = 1000);
    }
    assert_eq!(
        load_model(&fixture.map, &reported).causes().next(),
        None,
        "no node has free memory"
    );
    reported.get_mut(&member(3)).expect("the node has a report").limit = 420_000;
    let load_model = load_model(&fixture.map, &reported);
    assert_eq!(load_model.causes().next(), Some(Cause::Memory));
    let (decision, _) = load_model.decide(Cause::Memory, STAMP);
    let moved = decision.moves.iter().map(|shift| shift.slots.len()).sum::<usize>();
    let limit = 16 * usize::try_from(Tuning::DEFAULT.copies_max).expect("few");
    assert!(decision.moves.iter().all(|shift| shift.is_copied && shift.to == NodeId(3)));
    assert!((1..=limit).contains(&moved), "{moved}");
    assert_eq!(decision.chosen.len, 1000 * moved as u64);
    let fullest = decision.node_levels.iter().map(|figure| figure.predicted).max();
    assert!(fullest.is_some_and(|level| level <= 800), "{fullest:?}");
}

#[test]
fn no_node_is_sent_more_than_fits_before_its_own_replicas_have_left() {
    let (fixture, mut copied_count) = (cluster(5, 40), 0);
    for seed in 0..200 {
        let (mut reported, mut prng) =
            (reports(&fixture.map, &skewed(40, CORE, seed)), Prng::new(seed));
        for report in reported.values_mut() {
            (report.used, report.limit) = (3500 + prng.below(2500), 6000);
        }
        for cause in [Cause::Load, Cause::Memory] {
            let (decision, _) = load_model(&fixture.map, &reported).decide(cause, STAMP);
            for (member, report) in &reported {
                let incoming =
                    decision.moves.iter().filter(|it| it.is_copied && it.to == member.node);
                let count: u64 = incoming.map(|it| it.slots.len() as u64).sum();
                assert!(count == 0 || report.used + 1000 * count <= 5400, "seed {seed}");
                copied_count += count;
            }
        }
    }
    assert!(copied_count > 50, "{copied_count}");
}

#[test]
fn cache_that_fills_between_two_reports_gets_no_copies() {
    let (mut fixture, costs) = (cluster(3, 30), skewed(30, 1000, 0));
    let (members, mut is_full) = (Vec::from_iter(fixture.map.members()), false);
    for _ in 0..60 {
        for (member, mut report) in reports(&fixture.map, &costs) {
            if is_full || member == FIRST_MEMBER {
                report.used = report.limit;
            }
            fixture.leader.on_load_report(fixture.now, member, report);
        }
        let out = fixture.advance(Duration::from_secs(1), &members);
        assert_eq!(out.commands, []);
        is_full |= !out.report_requests.is_empty();
    }
    assert!(is_full, "the balancer was about to decide");
}
