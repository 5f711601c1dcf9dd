//! Tests of the balancer: it moves load off busy nodes, converges, and records its reasons.

use std::collections::BTreeMap;

use ringhold_types::prng::Prng;

use super::*;
use crate::balancer::planner::LoadModel;
use crate::balancer::report::{Cost, LoadReport, SlotCost};
use crate::map::balancing::{Cause, Decision, Means, Outcome, Tuning};

/// CPU time of one core, in nanoseconds per second.
const CORE: u64 = 1_000_000_000;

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
        let told = |(&slot, &cpu): (&Slot, &u64)| SlotCost {
            slot,
            cost: Cost { cpu, bytes: cpu, operations: cpu },
            len: 1000,
        };
        let slots = its.map(told).collect();
        let (used, limit) = (1 << 29, 1 << 30);
        let (rest, elsewhere) = (Cost::default(), Cost::default());
        LoadReport { at_ms: 1, capacity: 1000, used, limit, rest, elsewhere, slots }
    };
    map.members().map(|member| (member, of(member))).collect()
}

fn scales(map: &Map, reports: &BTreeMap<Member, LoadReport>) -> LoadModel {
    let told = reports.iter().map(|(member, report)| (*member, report)).collect();
    LoadModel::new(map, &told, &SlotSet::default()).expect("every node has reported its load")
}

impl Led {
    /// Runs for `seconds` while every node reports its load and follows the leader's orders.
    /// Returns the new decisions.
    fn bear(&mut self, seconds: u64, costs: &Costs) -> Vec<Decision> {
        let known = self.map.balancing.next();
        for second in 0..seconds {
            let members: Vec<Member> = self.map.members().collect();
            if second % 2 == 0 {
                for (member, mut report) in reports(&self.map, costs) {
                    report.at_ms = self.now.0 / 1_000_000;
                    self.lead.take_load(self.now, member, report);
                }
            }
            for _ in 0..20 {
                let out = self.pass(Duration::from_millis(50), &members);
                self.obey(out);
            }
        }
        let decisions = self.map.balancing.decisions.iter();
        decisions.filter(|decision| decision.number >= known).cloned().collect()
    }

    /// Runs for one second while every node reports its load but no sync or hand-over completes.
    fn bear_unfilled(&mut self, costs: &Costs) {
        for (member, mut report) in reports(&self.map, costs) {
            report.at_ms = self.now.0 / 1_000_000;
            self.lead.take_load(self.now, member, report);
        }
        let members: Vec<Member> = self.map.members().collect();
        let out = self.pass(Duration::from_secs(1), &members);
        out.commands.into_iter().for_each(|command| self.apply(command));
    }

    fn top(&self, costs: &Costs) -> u32 {
        scales(&self.map, &reports(&self.map, costs)).top()
    }
}

fn cluster(nodes: u32, slots: u16) -> Led {
    let mut led = Led::with_slots(nodes, slots);
    let all: Vec<Member> = led.map.members().collect();
    led.settle(&all);
    led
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
fn a_static_load_is_evened_out_and_nothing_moves_after_that() {
    for seed in 0..8 {
        let mut led = cluster(3 + u32::try_from(seed % 4).expect("few"), 2000);
        let costs = skewed(2000, CORE, seed);
        let before = led.top(&costs);
        let decisions = led.bear(60, &costs);
        let after = led.top(&costs);
        let nodes = u32::try_from(led.map.members().count()).expect("few");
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
            for slot in decision.shifts.iter().flat_map(|shift| shift.slots.iter()) {
                assert!(!moved.contains(slot), "{slot:?} moved twice");
                moved.insert(slot);
            }
        }
        let last = decisions.iter().rfind(|decision| decision.chosen.means != Means::Nothing);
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
        assert_eq!(led.bear(150, &costs), [], "seed {seed}: the balancer should have converged");
    }
}

#[test]
fn hand_overs_come_near_the_best_there_are() {
    let (mut sum, mut worst) = (0, 0);
    for seed in 0..200 {
        let led = cluster(3, 11);
        let mut prng = Prng::new(seed);
        let costs: Costs = (0..11).map(|it| (slot(it), 1000 + prng.below(CORE / 10))).collect();
        let told = reports(&led.map, &costs);
        let (decision, _) = scales(&led.map, &told).decide(Cause::Load, (1, 1));
        let best = (0..1u32 << 11).map(|choice| {
            let mut loads = [0; 3];
            for (slot, cost) in &costs {
                let of = &led.map.slot(*slot).isr;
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
fn a_node_that_can_do_half_gets_half() {
    let mut led = cluster(3, 3000);
    let costs: Costs = (0..3000).map(|number| (slot(number), CORE / 3000)).collect();
    let told = |led: &Led| {
        let mut told = reports(&led.map, &costs);
        told.get_mut(&member(2)).expect("the node has a report").capacity = 500;
        told
    };
    let (decision, overrides) = scales(&led.map, &told(&led)).decide(Cause::Load, (1, 1));
    assert!(decision.before() > 1600 && decision.chosen.level <= 1040, "{decision:?}");
    let (decision, as_of) = (Box::new(decision), led.map.idx);
    led.apply(Command::BalancerRecord { decision, overrides, as_of });
    led.settle(&[FOUNDER, member(2), member(3)]);
    assert!(scales(&led.map, &told(&led)).top() <= 1040);
}

#[test]
fn a_slot_that_is_too_much_alone_stands_in_nobody_elses_way() {
    let mut led = cluster(6, 3000);
    // One slot has a third of the total load, and another node has twice the load of the rest.
    let mut costs: Costs = (0..3000).map(|number| (slot(number), CORE / 3000)).collect();
    costs.insert(slot(7), CORE / 2);
    let loaded =
        led.map.slots().find(|it| led.map.slot(*it).primary != led.map.slot(slot(7)).primary);
    let loaded = led.map.slot(loaded.expect("another node is a primary")).primary;
    costs
        .iter_mut()
        .filter(|(slot, _)| led.map.slot(**slot).primary == loaded)
        .for_each(|(_, it)| *it *= 2);
    led.bear(90, &costs);
    let mut levels: Vec<u32> =
        scales(&led.map, &reports(&led.map, &costs)).levels().map(|(_, level)| level).collect();
    levels.sort_unstable();
    assert!(levels[5] > 1500 && levels[4] <= 1030, "{levels:?}");
    let decisions = &led.map.balancing.decisions;
    assert!(decisions.iter().any(|it| it.heaviest == Some(slot(7))), "{decisions:?}");
    assert!(decisions.iter().filter(|it| it.chosen.means == Means::Nothing).count() <= 1);
}

#[test]
fn without_backups_data_moves() {
    let mut led = cluster(3, 3000);
    led.apply(Command::SetCluster { settings: Settings { replicas: 1, ..Settings::STANDARD } });
    led.settle(&[FOUNDER, member(2), member(3)]);
    let costs = skewed(3000, CORE, 4);
    let before = led.top(&costs);
    led.bear(90, &costs);
    assert!(before > 1100 && led.top(&costs) <= 1100, "{before} to {}", led.top(&costs));
}

#[test]
fn slots_that_their_new_node_has_no_room_for_stay_where_they_are() {
    let mut led = cluster(3, 3000);
    led.apply(Command::SetCluster { settings: Settings { replicas: 1, ..Settings::STANDARD } });
    let all = [FOUNDER, member(2), member(3)];
    led.settle(&all);
    let costs = skewed(3000, CORE, 4);
    let before: Vec<_> = led.map.slots().map(|slot| led.map.slot(slot).primary).collect();
    (0..120).for_each(|_| led.bear_unfilled(&costs));
    let decisions = &led.map.balancing.decisions;
    assert!(decisions[0].shifts.iter().any(|shift| shift.is_copied), "{decisions:?}");
    assert_eq!(decisions[0].outcome, Some(Outcome::GivenUp));
    let after: Vec<_> = led.map.slots().map(|slot| led.map.slot(slot).primary).collect();
    assert_eq!(before, after);
    // Once syncs can complete, the balancer tries again.
    led.bear(240, &costs);
    let last = led.map.balancing.decisions.iter().rev().find_map(|decision| decision.outcome);
    assert!(matches!(last, Some(Outcome::Measured { .. })), "{last:?}");
    assert!(led.top(&costs) <= 1100, "{}", led.top(&costs));
}

#[test]
fn a_pause_ends_what_is_under_way() {
    let mut led = cluster(3, 3000);
    led.apply(Command::SetCluster { settings: Settings { replicas: 1, ..Settings::STANDARD } });
    let all = [FOUNDER, member(2), member(3)];
    led.settle(&all);
    let costs = skewed(3000, CORE, 4);
    let before: Vec<_> = led.map.slots().map(|slot| led.map.slot(slot).primary).collect();
    while led.map.balancing.decisions.is_empty()
        || led.map.configs().all(|it| it.0.filling.is_empty())
    {
        led.bear_unfilled(&costs);
    }
    let tuning = Tuning { is_on: false, ..Tuning::STANDARD };
    led.apply(Command::SetBalancer { tuning });
    (0..2).for_each(|_| led.bear_unfilled(&costs));
    assert_eq!(led.map.balancing.decisions[0].outcome, Some(Outcome::Cancelled));
    assert_eq!(led.bear(60, &costs), [], "the balancer is paused");
    let after: Vec<_> = led.map.slots().map(|slot| led.map.slot(slot).primary).collect();
    assert_eq!(before, after);
    led.apply(Command::SetBalancer { tuning: Tuning::STANDARD });
    led.bear(90, &costs);
    assert!(led.top(&costs) <= 1100, "{}", led.top(&costs));
}

#[test]
fn what_came_of_a_decision_is_not_told_when_nodes_came_or_went_meanwhile() {
    let costs = skewed(1000, CORE, 5);
    for is_new_leader in [false, true] {
        let mut led = cluster(4, 1000);
        while led.map.balancing.decisions.is_empty() {
            led.bear(1, &costs);
        }
        if is_new_leader {
            // The new leader has not seen the node leave.
            let state = NodeState::Draining;
            led.apply(Command::SetNode { node: NodeId(2), state, weight: Weight::ONE });
            led.lead = Lead::new(led.now, FOUNDER, TERM);
        } else {
            let (name, announced) =
                (NodeName::new("n5").expect("valid name"), Box::new(announced(5)));
            led.apply(Command::Register { name, after: Incarnation(0), announced });
        }
        led.bear(60, &costs);
        let first = &led.map.balancing.decisions[0];
        assert_eq!(first.outcome, Some(Outcome::Disturbed), "{is_new_leader}");
    }
}

#[test]
fn a_decision_copies_as_much_as_it_may() {
    let mut led = cluster(3, 3000);
    led.apply(Command::SetCluster { settings: Settings { replicas: 1, ..Settings::STANDARD } });
    led.settle(&[FOUNDER, member(2), member(3)]);
    let costs = skewed(3000, CORE, 4);
    for (copies_max, rate) in [(3, u64::MAX), (256, 400)] {
        let tuning = Tuning { copies_max, rate, ..Tuning::STANDARD };
        led.apply(Command::SetBalancer { tuning });
        let (decision, _) =
            scales(&led.map, &reports(&led.map, &costs)).decide(Cause::Load, (1, 1));
        let copied: usize = decision.shifts.iter().map(|shift| shift.slots.len()).sum();
        // Each slot has 1000 bytes, and the byte budget is ten seconds at `rate`.
        assert!((1..=4).contains(&copied), "{copied}");
        assert!(copied <= 3 || copies_max > 3);
        assert_eq!(decision.chosen.len, 1000 * copied as u64);
    }
}

#[test]
fn memory_that_cannot_be_relieved_keeps_nobody_from_load() {
    let mut led = cluster(3, 3000);
    let costs = skewed(3000, CORE, 4);
    // With two replicas per slot on three nodes, the full node's surplus fits nowhere else.
    let full = |report: &mut LoadReport| report.used = report.limit * 95 / 100;
    let (number, at_ms) = (led.map.balancing.next(), led.now.0 / 1_000_000);
    let mut told = reports(&led.map, &costs);
    told.get_mut(&FOUNDER).map(full).expect("the node has a report");
    let (mut decision, _) = scales(&led.map, &told).decide(Cause::Memory, (number, at_ms));
    assert_eq!(decision.cause, Cause::Memory);
    decision.outcome = Some(Outcome::GivenUp);
    let (decision, overrides) = (Box::new(decision), Vec::new());
    led.apply(Command::BalancerRecord { decision, overrides, as_of: led.map.idx });
    for _ in 0..40 {
        for (member, mut report) in reports(&led.map, &costs) {
            report.at_ms = led.now.0 / 1_000_000;
            if member == FOUNDER {
                full(&mut report);
            }
            led.lead.take_load(led.now, member, report);
        }
        let out = led.pass(Duration::from_secs(1), &[FOUNDER, member(2), member(3)]);
        led.obey(out);
    }
    let decisions = &led.map.balancing.decisions;
    assert!(decisions.iter().any(|it| it.cause == Cause::Load), "{decisions:?}");
}

#[test]
fn copies_are_in_different_zones_whatever_the_load_is() {
    let mut led = cluster(4, 2000);
    for node in 1..=4 {
        let zone = if node % 2 == 0 { "even" } else { "odd" };
        led.apply(Command::SetZone { node: NodeId(node), zone: zone.into() });
    }
    let all: Vec<Member> = led.map.members().collect();
    led.settle(&all);
    let zone = |led: &Led, member: &Member| {
        led.map.node(member.node).expect("the node is in the map").announced.zone.to_string()
    };
    // All load is on the slots that one pair of nodes shares.
    let pair = led.map.slot(slot(0)).isr.clone();
    let is_theirs = |slot: &Slot| led.map.slot(*slot).isr.iter().all(|it| pair.contains(it));
    let costs: Costs = led.map.slots().filter(is_theirs).map(|slot| (slot, 1_000_000)).collect();
    let before = led.top(&costs);
    let decisions = led.bear(120, &costs);
    let is_copied = decisions.iter().flat_map(|it| &it.shifts).any(|shift| shift.is_copied);
    assert!(is_copied && led.top(&costs) < before, "{before} to {}", led.top(&costs));
    for slot in led.map.slots() {
        let zones: BTreeSet<String> =
            led.map.slot(slot).isr.iter().map(|member| zone(&led, member)).collect();
        assert_eq!(zones.len(), 2, "{slot:?}");
    }
}

/// Returns the load reports of a cluster whose clients all connect to the first node. Forwarding a
/// request costs `hundredths` percent of executing it.
fn by_one_door(map: &Map, costs: &Costs, hundredths: u64) -> BTreeMap<Member, LoadReport> {
    let mut told = reports(map, costs);
    let others = costs.iter().filter(|(slot, _)| map.slot(**slot).primary != Some(FOUNDER));
    let cpu = others.map(|(_, cost)| cost * hundredths / 100).sum();
    let founder = told.get_mut(&FOUNDER).expect("the node has a report");
    founder.elsewhere = Cost { cpu, bytes: 0, operations: 0 };
    founder.rest = founder.elsewhere;
    told
}

#[test]
fn who_sends_on_what_it_does_not_have_is_not_relieved_by_having_less() {
    for (hundredths, helps) in [(150, false), (20, true)] {
        let mut led = cluster(3, 3000);
        let costs: Costs = (0..3000).map(|number| (slot(number), CORE / 6000)).collect();
        let top = |led: &Led| scales(&led.map, &by_one_door(&led.map, &costs, hundredths)).top();
        let all = [FOUNDER, member(2), member(3)];
        let (before, mut moved) = (top(&led), SlotSet::default());
        for _ in 0..200 {
            for (member, mut report) in by_one_door(&led.map, &costs, hundredths) {
                report.at_ms = led.now.0 / 1_000_000;
                led.lead.take_load(led.now, member, report);
            }
            let out = led.pass(Duration::from_secs(1), &all);
            led.obey(out);
        }
        for shift in led.map.balancing.decisions.iter().flat_map(|it| &it.shifts) {
            moved.extend(&shift.slots);
        }
        let after = top(&led);
        assert_eq!(!moved.is_empty(), helps, "{hundredths}: {before} to {after}");
        assert!(if helps { after <= 1100 } else { after == before }, "{before} to {after}");
        let last = led.map.balancing.decisions.last().expect("a decision was recorded");
        assert!(last.outcome.is_none_or(|it| it != Outcome::GivenUp));
    }
}

#[test]
fn requests_without_a_key_keep_no_slot_where_it_is() {
    let led = cluster(3, 3000);
    let mut costs: Costs = (0..3000).map(|number| (slot(number), CORE / 9000)).collect();
    let its = costs.iter_mut().filter(|(slot, _)| led.map.slot(**slot).primary == Some(FOUNDER));
    its.for_each(|(_, cost)| *cost *= 3);
    let mut told = reports(&led.map, &costs);
    let founder = told.get_mut(&FOUNDER).expect("the node has a report");
    founder.rest = Cost { cpu: founder.sum().cpu / 4, bytes: 0, operations: 0 };
    let (decision, _) = scales(&led.map, &told).decide(Cause::Load, (1, 1));
    assert!(decision.before() > 1500 && decision.chosen.level <= 1040, "{decision:?}");
}

#[test]
fn what_does_not_help_is_tried_seldom() {
    let mut led = cluster(3, 3000);
    let costs: Costs = (0..3000).map(|number| (slot(number), CORE / 6000)).collect();
    let all = [FOUNDER, member(2), member(3)];
    for _ in 0..600 {
        let told = reports(&led.map, &costs);
        let others = told.iter().filter(|(member, _)| **member != FOUNDER);
        let others: u64 = others.map(|(_, report)| report.sum().cpu).sum();
        for (member, mut report) in told {
            report.at_ms = led.now.0 / 1_000_000;
            // The first node has two fifths of the total load, whichever slots it owns.
            let each = others * 2 / 3 / report.slots.len() as u64;
            if member == FOUNDER {
                report.slots.iter_mut().for_each(|of| of.cost.cpu = each);
            }
            led.lead.take_load(led.now, member, report);
        }
        let out = led.pass(Duration::from_secs(1), &all);
        led.obey(out);
    }
    let decisions = &led.map.balancing.decisions;
    assert!((2..=6).contains(&decisions.len()), "{} decisions in ten minutes", decisions.len());
}

#[test]
fn a_load_that_changes_right_after_a_decision_is_evened_out_too() {
    // The new workload puts either much more load on the busiest node, or the same load.
    for tenths in [60, 26] {
        changes_to(tenths);
    }
}

fn changes_to(tenths: u64) {
    let mut led = cluster(3, 3000);
    let ours: Vec<Slot> =
        led.map.slots().filter(|it| led.map.slot(*it).primary == Some(FOUNDER)).collect();
    // Some slots of one node cost more than the rest.
    let hot = |part: usize, tenths: u64| -> Costs {
        let mut costs: Costs = (0..3000).map(|number| (slot(number), CORE / 9000)).collect();
        ours.iter().skip(part).step_by(2).for_each(|slot| {
            costs.insert(*slot, CORE / 90_000 * tenths).expect("the slot has a cost");
        });
        costs
    };
    while led.bear(1, &hot(0, 20)).is_empty() {}
    let others = hot(1, tenths);
    let before = led.top(&others);
    led.bear(45, &others);
    assert!(before > 1250 && led.top(&others) <= 1100, "{before} to {}", led.top(&others));
}

#[test]
fn who_does_not_know_all_loads_decides_nothing() {
    let mut led = cluster(3, 100);
    let costs = skewed(100, CORE, 1);
    let all = [FOUNDER, member(2), member(3)];
    for _ in 0..60 {
        let mut told = reports(&led.map, &costs);
        // Report more CPU time than the node has, as after a clock jump.
        told.get_mut(&member(3)).expect("the node has a report").rest.cpu = 100 * CORE;
        for (member, report) in told {
            led.lead.take_load(led.now, member, report);
        }
        let out = led.pass(Duration::from_secs(1), &all);
        assert!(out.commands.is_empty(), "{:?}", out.commands);
    }
    assert!(!led.bear(30, &costs).is_empty(), "balancing should start once all nodes report");
}

#[test]
fn a_new_leader_goes_on_from_what_was_decided() {
    let mut led = cluster(4, 1000);
    let costs = skewed(1000, CORE, 5);
    let first = led.bear(20, &costs);
    assert!(!first.is_empty(), "balancing should have started");
    led.lead = Lead::new(led.now, FOUNDER, TERM);
    let second = led.bear(50, &costs);
    let moved = |decisions: &[Decision], slot| decisions.iter().any(|it| it.has_moved(slot));
    assert!(!led.map.slots().any(|slot| moved(&first, slot) && moved(&second, slot)));
    assert!(led.map.balancing.decisions[0].outcome.is_some(), "the new leader records the outcome");
}

#[test]
fn slots_stay_where_the_balancer_put_them_when_nodes_come_and_go() {
    let mut led = cluster(3, 1000);
    let costs = skewed(1000, CORE, 3);
    led.bear(60, &costs);
    let placed = led.map.balancing.overrides.clone();
    assert!(!placed.is_empty());
    let (name, announced) = (NodeName::new("n4").expect("valid name"), Box::new(announced(4)));
    led.apply(Command::Register { name, after: Incarnation(0), announced });
    led.settle(&[FOUNDER, member(2), member(3), member(4)]);
    for of in &placed {
        let is_there =
            |slot: Slot| led.map.slot(slot).primary.map(|it| it.node) == Some(of.owners[0]);
        assert!(of.slots.iter().all(is_there));
    }
    let state = NodeState::Draining;
    led.apply(Command::SetNode { node: NodeId(2), state, weight: Weight::ONE });
    led.settle(&[FOUNDER, member(2), member(3), member(4)]);
    assert_eq!(led.copies(member(2)), 0, "a drained node keeps no slots");
}

#[test]
fn memory_is_relieved_where_others_have_room() {
    let led = cluster(3, 300);
    let costs: Costs = (0..300).map(|number| (slot(number), 1)).collect();
    let mut told = reports(&led.map, &costs);
    for report in told.values_mut() {
        (report.used, report.limit) = (200_000, 210_000);
        report.slots.iter_mut().for_each(|of| of.len = 1000);
    }
    assert_eq!(scales(&led.map, &told).causes().next(), None, "no node has free memory");
    told.get_mut(&member(3)).expect("the node has a report").limit = 420_000;
    let scales = scales(&led.map, &told);
    assert_eq!(scales.causes().next(), Some(Cause::Memory));
    let (decision, _) = scales.decide(Cause::Memory, (1, 1));
    let moved = decision.shifts.iter().map(|shift| shift.slots.len()).sum::<usize>();
    let limit = 16 * usize::try_from(Tuning::STANDARD.copies_max).expect("few");
    assert!(decision.shifts.iter().all(|shift| shift.is_copied && shift.to == NodeId(3)));
    assert!((1..=limit).contains(&moved), "{moved}");
    assert_eq!(decision.chosen.len, 1000 * moved as u64);
    let fullest = decision.figures.iter().map(|figure| figure.predicted).max();
    assert!(fullest.is_some_and(|level| level <= 800), "{fullest:?}");
}
