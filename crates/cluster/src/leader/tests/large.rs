//! Tests of the leader in large clusters.

use super::*;
use crate::leader::migration::MigrationPlan;

fn members(count: u32) -> Vec<Member> {
    (1..=count).map(member).collect()
}

/// Applies the leader's commands for `millis`, and returns the number of members that are syncing.
fn syncing_after(fixture: &mut Fixture, millis: u64) -> usize {
    let all: Vec<Member> = fixture.map.members().collect();
    for _ in 0..millis / 50 {
        let out = fixture.advance(Duration::from_millis(50), &all);
        fixture.map.apply(MapIdx(fixture.map.idx.0 + 1), TERM, &out.commands);
    }
    let is_syncing = |it: &&Member| {
        fixture.map.configs().any(|(config, _)| config.transfer_id_of(**it).is_some())
    };
    all.iter().filter(is_syncing).count()
}

#[test]
fn primary_feeds_sixteen_targets_at_once_and_stuck_ones_make_way() {
    let mut fixture = Fixture::with_slots(40, 80);
    assert_eq!(syncing_after(&mut fixture, 4000), 16);
    assert_eq!(syncing_after(&mut fixture, 3000), 32);
}

#[test]
fn nodes_that_join_in_quick_succession_are_placed_together() {
    let mut fixture = Fixture::with_slots(8, 128);
    fixture.settle(&members(8));
    for node in 9..=14 {
        let name = NodeName::new(&format!("n{node}")).expect("valid name");
        let announced = Box::new(announced(node));
        fixture.apply(Command::Register { name, after: Incarnation(0), announced });
        assert_eq!(syncing_after(&mut fixture, 300), 0);
    }
    assert_eq!(syncing_after(&mut fixture, 300), 6);
}

#[test]
fn late_members_are_doubted_at_once_but_depose_the_leader_only_after_a_second() {
    let mut fixture = Fixture::with_slots(20, 40);
    let successor_after = |fixture: &mut Fixture, millis| {
        let mut out = fixture.advance(Duration::from_millis(millis), &members(18));
        fixture.leader.tick(
            fixture.now,
            &fixture.map,
            || members(3).into_iter().collect(),
            &mut out,
        );
        out.transfer_to
    };
    assert_eq!(successor_after(&mut fixture, 800), None);
    assert_eq!(fixture.leader.doubted(fixture.now, &fixture.map), [member(19), member(20)]);
    assert_eq!(successor_after(&mut fixture, 400), Some(member(2)));
}

#[test]
fn repair_skips_the_pause_between_orders_but_a_join_does_not() {
    let Fixture { map, now, .. } = Fixture::with_slots(6, 120);
    let mut plan = MigrationPlan::default();
    let mut emits_for = |count| {
        let mut out = LeaderOutput::default();
        assert!(plan.update_targets(&map, members(count)));
        plan.poll(&map, &BTreeSet::new(), SlotSet::default());
        plan.emit(now, TERM, &mut out);
        !out.commands.is_empty()
    };
    assert!(emits_for(5));
    assert!(!emits_for(6), "a member has joined");
    assert!(emits_for(4), "two members are lost");
}
