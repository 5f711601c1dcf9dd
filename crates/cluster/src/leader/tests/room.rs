//! Tests that transfers leave room for clients where nothing may be evicted.

use super::*;
use crate::balancer::report::{LoadReport, ProtectedSlot};

const SLOT_COUNT: u16 = 120;
const LIMIT: u64 = 100 << 20;
const SURVIVORS: [Member; 2] = [FIRST_MEMBER, member(2)];
const ALL: [Member; 3] = [FIRST_MEMBER, member(2), member(3)];

/// Three nodes without a rebuild delay, which hold 80 replicas each.
struct Filled {
    fixture: Fixture,
    /// The part of a node's memory that those take.
    percent: u64,
}

impl Filled {
    fn new(percent: u64) -> Self {
        let mut fixture = Fixture::with_slots(3, SLOT_COUNT);
        fixture.leader = Leader::new(fixture.now, FIRST_MEMBER, TERM, Duration::ZERO);
        fixture.settle(&ALL);
        fixture.has_protected_entries = true;
        let mut filled = Self { fixture, percent: 0 };
        filled.run(&ALL);
        // The leader has yet to hear of this.
        Self { percent, ..filled }
    }

    fn report(&mut self, member: Member) {
        let (Fixture { map, leader, now, .. }, len) =
            (&mut self.fixture, LIMIT / 100 * self.percent / 80);
        let held = map.slots().filter(|it| map.slot(*it).isr.contains(&member));
        let protected = Some(held.map(|slot| ProtectedSlot { slot, len }).collect());
        leader.on_load_report(
            *now,
            member,
            LoadReport { limit: LIMIT, protected, ..LoadReport::default() },
        );
    }

    /// Runs for three seconds, with one periodic report, and returns the replicas of each member.
    fn run(&mut self, heard: &[Member]) -> Vec<usize> {
        for step in 0..60 {
            // The fixture itself speaks only for first incarnations.
            let (Fixture { map, leader, now, .. }, out) =
                (&mut self.fixture, &mut LeaderOutput::default());
            heard
                .iter()
                .for_each(|it| leader.on_heartbeat(*now, *it, Suspicions::default(), map, out));
            let out = self.fixture.advance(Duration::from_millis(50), heard);
            let reporters = if step == 40 { heard } else { &out.report_requests };
            reporters.iter().for_each(|it| self.report(*it));
            self.fixture.carry_out(out);
        }
        heard.iter().map(|it| self.fixture.replica_count(*it)).collect()
    }

    fn kill_third(&mut self) {
        let batch =
            Batch { slots: self.fixture.map.slots().collect(), as_of: self.fixture.map.idx };
        self.fixture.apply(Command::Resign { batch, by: member(3) });
        self.fixture.apply(Command::DeclareDead { member: member(3), term: None });
    }
}

#[test]
fn rebuild_stops_at_nine_tenths_and_goes_on_after_deletes() {
    let mut filled = Filled::new(72);
    filled.kill_third();
    assert_eq!(filled.run(&SURVIVORS), [100; 2]);
    assert_eq!(filled.fixture.leader.full_members(), SURVIVORS);
    filled.percent = 55;
    assert_eq!(filled.run(&SURVIVORS), [120; 2]);
    assert_eq!(filled.fixture.leader.full_members(), []);
}

#[test]
fn drain_and_removal_stop_at_nine_tenths() {
    for state in [NodeState::Draining, NodeState::Leaving] {
        let mut filled = Filled::new(72);
        filled.fixture.apply(Command::SetNode { node: member(3).node, state, weight: Weight::ONE });
        assert_eq!(filled.run(&ALL), [100, 100, 40], "{state:?}");
    }
}

#[test]
fn node_that_returns_to_a_full_cluster_gets_its_share() {
    let mut filled = Filled::new(95);
    filled.kill_third();
    assert_eq!(filled.run(&SURVIVORS), [80; 2]);
    let (name, announced) =
        (NodeName::new("n3").expect("valid name"), Registration { memory: LIMIT, ..announced(9) });
    filled.fixture.apply(Command::Register {
        name,
        after: Incarnation(1),
        announced: announced.into(),
    });
    let returned = Member { incarnation: Incarnation(2), ..member(3) };
    assert_eq!(filled.run(&[FIRST_MEMBER, member(2), returned]), [80; 3]);
}
