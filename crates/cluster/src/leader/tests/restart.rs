//! Tests of the order of a drain, the rebuild delay, and the return of a node.

use std::sync::Arc;

use super::*;
use crate::balancer::report::{Cost, LoadReport, SlotCost};
use crate::leader::migration::TargetOwners;
use crate::leader::restore::restored_owners;

const DELAY: Duration = Duration::from_secs(10);
const SLOT_COUNT: u16 = 120;
const LIMIT: u64 = 100 << 20;
const SURVIVORS: [Member; 2] = [FIRST_MEMBER, member(2)];
const ALL: [Member; 3] = [FIRST_MEMBER, member(2), member(3)];
const RETURNED: Member = Member { incarnation: Incarnation(2), ..member(3) };

impl Fixture {
    /// Returns three settled nodes whose leader has a rebuild delay.
    fn with_delay() -> Self {
        let mut fixture = Self::with_slots(3, SLOT_COUNT);
        fixture.leader = Leader::new(fixture.now, FIRST_MEMBER, TERM, DELAY);
        fixture.settle(&ALL);
        fixture
    }

    /// Runs for `time`. The members in `heard` carry out orders, and report on request that their
    /// replicas fill `percent` of their memory.
    fn run_filled(&mut self, time: Duration, heard: &[Member], percent: u64) {
        let (end, len) = (self.now.after(time), LIMIT / 100 * percent / 80);
        while self.now < end {
            let out = self.advance(Duration::from_millis(50), heard);
            for &member in &out.report_requests {
                let own = self.map.slots().filter(|it| self.map.slot(*it).primary == Some(member));
                let slots = own.map(|slot| SlotCost { slot, cost: Cost::default(), len }).collect();
                let used = self.replica_count(member) as u64 * len;
                let report = LoadReport { used, limit: LIMIT, slots, ..LoadReport::default() };
                self.leader.on_load_report(self.now, member, report);
            }
            self.carry_out(out);
        }
    }

    fn set_state(&mut self, of: Member, state: NodeState) {
        self.apply(Command::SetNode { node: of.node, state, weight: Weight::ONE });
    }

    fn all_slots(&self) -> Batch {
        Batch { slots: self.map.slots().collect(), as_of: self.map.idx }
    }

    /// Ends the process of `victim` and fails over its slots.
    fn kill(&mut self, victim: Member) {
        self.apply(Command::Resign { batch: self.all_slots(), by: victim });
        self.apply(Command::DeclareDead { member: victim, term: None });
    }

    /// Registers a new process of the third node. Its one heartbeat lasts for a second.
    fn restart_third(&mut self) {
        let name = NodeName::new("n3").expect("valid name");
        self.apply(Command::Register {
            name,
            after: Incarnation(1),
            announced: announced(9).into(),
        });
        let (suspicions, out) = (Suspicions::default(), &mut LeaderOutput::default());
        self.leader.on_heartbeat(self.now, RETURNED, suspicions, &self.map, out);
    }

    fn slots_of(&self, member: Member) -> SlotSet {
        self.map.slots_where(|config| config.isr.contains(&member))
    }

    fn survivor_counts(&self) -> [usize; 2] {
        SURVIVORS.map(|member| self.replica_count(member))
    }
}

#[test]
fn rebuild_that_fits_starts_at_once() {
    let mut fixture = Fixture::with_delay();
    fixture.kill(member(3));
    fixture.run_filled(Duration::from_millis(200), &SURVIVORS, 55);
    assert_eq!(fixture.survivor_counts(), [120; 2]);
}

#[test]
fn rebuild_that_would_evict_waits_for_the_delay() {
    let mut fixture = Fixture::with_delay();
    fixture.kill(member(3));
    fixture.run_filled(DELAY - Duration::from_millis(100), &SURVIVORS, 65);
    assert_eq!(fixture.survivor_counts(), [80; 2]);
    fixture.run_filled(Duration::from_millis(300), &SURVIVORS, 65);
    assert_eq!(fixture.survivor_counts(), [120; 2]);
}

#[test]
fn rebuild_does_not_wait_for_a_removed_node_or_while_writes_are_refused() {
    let mut removed = Fixture::with_delay();
    removed.set_state(member(3), NodeState::Leaving);
    removed.run_filled(Duration::from_millis(500), &ALL, 95);
    assert_eq!(removed.survivor_counts(), [120; 2]);

    let mut strict = Fixture::with_delay();
    strict.apply(Command::SetCluster { settings: Settings { insync_min: 2, ..Settings::DEFAULT } });
    strict.kill(member(3));
    strict.run_filled(Duration::from_millis(200), &SURVIVORS, 95);
    assert_eq!(strict.survivor_counts(), [120; 2]);
}

#[test]
fn draining_node_of_a_full_cluster_hands_over_only_its_primaries() {
    let mut fixture = Fixture::with_delay();
    fixture.set_state(member(3), NodeState::Draining);
    fixture.run_filled(Duration::from_secs(1), &ALL, 80);
    assert!(fixture.map.configs().all(|(config, _)| config.primary != Some(member(3))));
    assert_eq!(ALL.map(|member| fixture.replica_count(member)), [80; 3]);
}

#[test]
fn returning_node_gets_its_own_slots_back() {
    for override_count in [0, 30] {
        let mut fixture = Fixture::with_delay();
        let before = ALL.map(|member| fixture.slots_of(member));
        fixture.kill(member(3));
        let others = fixture.map.slots().filter(|slot| !before[2].contains(*slot));
        let pinned: SlotSet = others.take(override_count).collect();
        Arc::make_mut(&mut fixture.map.balancing).set_override(&pinned, &[NodeId(1), NodeId(2)]);
        fixture.run_filled(Duration::from_secs(1), &SURVIVORS, 95);
        fixture.restart_third();
        let all = [FIRST_MEMBER, member(2), RETURNED];
        fixture.run_filled(Duration::from_millis(500), &SURVIVORS, 95);
        assert_eq!(all.map(|member| fixture.slots_of(member)), before, "{override_count}");
    }
}

#[test]
fn returning_node_gets_back_the_slots_that_overrides_gave_it() {
    let mut fixture = Fixture::with_delay();
    let others = fixture.map.slots_where(|config| !config.isr.contains(&member(3)));
    let pinned: SlotSet = others.iter().take(30).collect();
    Arc::make_mut(&mut fixture.map.balancing).set_override(&pinned, &[NodeId(1), NodeId(3)]);
    fixture.leader = Leader::new(fixture.now, FIRST_MEMBER, TERM, DELAY);
    fixture.settle(&ALL);
    assert_eq!(ALL.map(|member| fixture.replica_count(member)), [80, 50, 110]);
    let before = ALL.map(|member| fixture.slots_of(member));
    fixture.kill(member(3));
    fixture.restart_third();
    fixture.run_filled(Duration::from_millis(500), &SURVIVORS, 95);
    let all = [FIRST_MEMBER, member(2), RETURNED];
    assert_eq!(all.map(|member| fixture.slots_of(member)), before);
}

#[test]
fn new_leader_moves_no_replica_before_it_knows_which_nodes_are_lost() {
    let mut fixture = Fixture::with_delay();
    let before = ALL.map(|member| fixture.slots_of(member));
    // These overrides change no owner, but the next placement has different shares.
    let pinned = fixture.map.slots_where(|config| !config.isr.contains(&member(3)));
    Arc::make_mut(&mut fixture.map.balancing).set_override(&pinned, &[NodeId(1), NodeId(2)]);
    fixture.leader = Leader::new(fixture.now, FIRST_MEMBER, TERM, DELAY);
    fixture.run_filled(Duration::from_millis(500), &SURVIVORS, 95);
    assert_eq!(ALL.map(|member| fixture.slots_of(member)), before);
}

#[test]
fn crash_loop_does_not_extend_the_delay() {
    let mut fixture = Fixture::with_delay();
    fixture.kill(member(3));
    fixture.run_filled(DELAY / 2, &SURVIVORS, 80);
    fixture.restart_third();
    let out = fixture.advance(Duration::from_millis(50), &SURVIVORS);
    out.commands.into_iter().for_each(|command| fixture.apply(command));
    assert!(!fixture.map.holds_no_slots(RETURNED), "the new process is syncing");
    fixture.kill(RETURNED);
    fixture.run_filled(DELAY / 2 + Duration::from_millis(200), &SURVIVORS, 80);
    assert_eq!(fixture.survivor_counts(), [120; 2]);
}

#[test]
fn drain_moves_primaries_then_sole_replicas_then_the_rest() {
    let mut fixture = Fixture::with_slots(3, SLOT_COUNT);
    fixture.settle(&ALL);
    // The slots that the third node shares with the second lose their other replica.
    let slots = fixture.map.slots_where(|it| it.isr.contains(&member(3)));
    fixture.apply(Command::Resign { batch: Batch { slots, ..fixture.all_slots() }, by: member(2) });
    let sole = fixture.map.slots_where(|config| config.isr[..] == [member(3)]);
    let rest: SlotSet =
        fixture.slots_of(member(3)).iter().filter(|it| !sole.contains(*it)).collect();
    assert!(!sole.is_empty() && !rest.is_empty());
    fixture.set_state(member(3), NodeState::Draining);
    let mut rounds = Vec::new();
    for _ in 0..2 {
        let out = fixture.advance(Duration::from_millis(50), &ALL);
        let mut synced = SlotSet::default();
        for command in &out.commands {
            if let Command::SetTransferTargets { batch, .. } = command {
                synced.extend(&batch.slots);
            }
        }
        let count = |of: &SlotSet| of.iter().filter(|slot| synced.contains(*slot)).count();
        rounds.push([count(&sole), count(&rest)]);
        fixture.carry_out(out);
        assert!(rest.iter().all(|slot| fixture.map.slot(slot).primary != Some(member(3))));
    }
    assert_eq!(rounds, [[0, 0], [sole.len(), 0]]);
    fixture.settle(&ALL);
    assert_eq!(ALL.map(|member| fixture.replica_count(member)), [120, 120, 0]);
}

#[test]
fn returning_node_gets_its_share_of_primaries_wherever_placement_put_them() {
    let mut fixture = Fixture::with_delay();
    let missing = fixture.slots_of(member(3));
    fixture.kill(member(3));
    fixture.restart_third();
    let all = [FIRST_MEMBER, member(2), RETURNED];
    // Equal shares, but the returning node is the primary only of slots that lack no replica.
    let mut counts = [0; 2];
    let placed: Vec<TargetOwners> = (fixture.map.slots())
        .map(|slot| {
            let is_missing = missing.contains(slot);
            counts[usize::from(is_missing)] += 1;
            let turn = counts[usize::from(is_missing)];
            match (is_missing, turn % 4) {
                (false, _) => [RETURNED, SURVIVORS[turn % 2]],
                (true, 0 | 1) => [SURVIVORS[turn % 2], RETURNED],
                (true, _) => [SURVIVORS[turn % 2], SURVIVORS[1 - turn % 2]],
            }
        })
        .map(|owners| owners.into_iter().collect())
        .collect();
    let restored = restored_owners(&fixture.map, &all, &placed).expect("its share");
    let primaries = all.map(|member| restored.iter().filter(|it| it[0] == member).count());
    assert_eq!(primaries, [40; 3]);
}
