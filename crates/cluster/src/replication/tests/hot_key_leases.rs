//! Tests that neither the primary nor its successor changes a slot while a hot-key lease is active.

use ringhold_types::id::{Member, NodeId};

use super::stage::Stage;
use crate::map::FIRST_MEMBER;
use crate::map::balancing::Tuning;
use crate::map::command::Command;

const A: Member = FIRST_MEMBER;
const B: Member = Member { node: NodeId(2), ..A };

/// Returns a stage with two in-sync members and 50 ms hot-key leases.
fn stage() -> Stage {
    let mut stage = Stage::of(2);
    stage.commit(Command::SetBalancer {
        tuning: Tuning { hot_key_lease_ms: 50, ..Tuning::DEFAULT },
    });
    stage.deliver_map_to_all();
    stage
}

/// Advances time until `member` may write. Returns the wait in milliseconds.
fn wait_until_writable(stage: &mut Stage, member: Member) -> u32 {
    let mut waited = 0;
    while !stage.may_write(member) {
        stage.run(10);
        waited += 10;
    }
    waited
}

#[test]
fn writes_wait_for_a_hot_key_lease() {
    let mut stage = stage();
    assert!(stage.may_write(A));
    assert!(
        stage.grant_lease(A).is_some() && stage.grant_lease(B).is_none(),
        "only the primary grants leases"
    );
    assert!((50..=70).contains(&wait_until_writable(&mut stage, A)));
}

#[test]
fn slot_gets_no_lease_while_it_is_being_written() {
    let mut stage = stage();
    assert!(stage.grant_lease(A).is_some());
    stage.recall(A);
    for _ in 0..6 {
        assert_eq!(stage.grant_lease(A), None);
        stage.run(10);
    }
    for value in 0..20 {
        stage.write(A, 0, value);
        assert_eq!(stage.grant_lease(A), None);
        stage.run(200);
        assert_eq!(stage.grant_lease(A), None);
    }
    stage.run(900);
    assert!(stage.grant_lease(A).is_some(), "leases resume a second after the last write");
}

#[test]
fn successor_waits_for_leases_of_a_restarted_primary() {
    let mut stage = stage();
    assert!(stage.grant_lease(A).is_some());
    stage.kill(A);
    stage.start(1, 1);
    stage.take_over(B);
    assert!(
        (50..=100).contains(&wait_until_writable(&mut stage, B)),
        "the fence covers only the hot-key lease"
    );
}

#[test]
fn handover_waits_for_hot_key_leases() {
    let mut stage = stage();
    assert!(stage.grant_lease(A).is_some());
    stage.request_hand_over(A, B);
    for _ in 0..5 {
        assert_eq!(stage.proposed_commands(A), []);
        stage.run(10);
    }
    stage.run(50);
    assert!(stage.may_write(B), "the handover has completed");
}

/// Checks that the test fails when the rule is disabled.
#[cfg(ringhold_mutants)]
#[test]
fn each_rule_of_hot_key_leases_has_its_history() {
    use crate::testing::mutants::{Rule, fails_without};

    fails_without(Rule::HotKeyLeases, writes_wait_for_a_hot_key_lease);
}
