//! Tests that neither the primary nor its successor changes a slot while a hot-key lease is active.

use ringhold_types::id::{Member, NodeId};

use super::stage::Stage;
use crate::map::FOUNDER;
use crate::map::balancing::Tuning;
use crate::map::command::Command;

const A: Member = FOUNDER;
const B: Member = Member { node: NodeId(2), ..A };

/// Returns a stage with two in-sync members and 50 ms hot-key leases.
fn stage() -> Stage {
    let mut stage = Stage::of(2);
    stage.commit(Command::SetBalancer { tuning: Tuning { loan_ms: 50, ..Tuning::STANDARD } });
    stage.tell_all();
    stage
}

/// Advances time until `member` may write. Returns the wait in milliseconds.
fn waits(stage: &mut Stage, member: Member) -> u32 {
    let mut waited = 0;
    while !stage.may_write(member) {
        stage.run(10);
        waited += 10;
    }
    waited
}

#[test]
fn what_is_lent_is_not_changed_meanwhile() {
    let mut stage = stage();
    assert!(stage.may_write(A));
    assert!(stage.lend(A).is_some() && stage.lend(B).is_none(), "only the primary grants leases");
    assert!((50..=70).contains(&waits(&mut stage, A)));
}

#[test]
fn who_wants_to_write_is_not_kept_waiting_by_new_loans() {
    let mut stage = stage();
    assert!(stage.lend(A).is_some());
    stage.recall(A);
    for _ in 0..6 {
        assert_eq!(stage.lend(A), None);
        stage.run(10);
    }
    stage.write(A, 0, 7);
    assert!(stage.lend(A).is_some(), "leases resume after the write");
}

#[test]
fn a_process_that_comes_back_at_once_does_not_end_what_it_lent() {
    let mut stage = stage();
    assert!(stage.lend(A).is_some());
    stage.kill(A);
    stage.start(1, 1);
    stage.take_over(B);
    assert!((50..=100).contains(&waits(&mut stage, B)), "the fence covers only the hot-key lease");
}

#[test]
fn a_slot_is_handed_over_when_nothing_of_it_is_lent() {
    let mut stage = stage();
    assert!(stage.lend(A).is_some());
    stage.want_hand_over(A, B);
    for _ in 0..5 {
        assert_eq!(stage.wanted(A), []);
        stage.run(10);
    }
    stage.run(50);
    assert!(stage.may_write(B), "the handover has completed");
}

/// Checks that the test fails when the rule is disabled.
#[cfg(ringhold_mutants)]
#[test]
fn each_rule_of_loans_has_its_history() {
    use crate::testing::mutants::{Rule, fails_without};

    fails_without(Rule::Loans, what_is_lent_is_not_changed_meanwhile);
}
