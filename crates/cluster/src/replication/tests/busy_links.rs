//! Transfers over a link that other traffic keeps busy.

use std::cell::Cell;

use ringhold_types::id::Member;
use ringhold_types::slot::Slot;

use super::stage::Stage;
use crate::map::FIRST_MEMBER;
use crate::replication::message::Body;
use crate::transfer_queues::{OPERATIONS_LEN_MAX, SendQueue, TURN_LEN_MIN};

const A: Member = FIRST_MEMBER;

/// Returns a stage whose only replica has two entries, and the target of its next transfer.
fn with_target() -> (Stage, Member) {
    let mut stage = Stage::of(1);
    stage.write(A, 0, 5);
    stage.write(A, 1, 6);
    let target = stage.start(2, 0);
    stage.add_transfer_target(target);
    (stage, target)
}

fn report(stage: &Stage, to: Member, taken_len: u64, unsent_len: u64) {
    let queue = SendQueue { connection: 1, taken_len, unsent_len };
    stage.transfer_queues(A).report(stage.now, &[(to, queue)]);
}

/// Drops the messages in flight, and returns their number.
fn take_count(stage: &mut Stage) -> usize {
    let count = Cell::new(0);
    stage.lose(|_| {
        count.set(count.get() + 1);
        true
    });
    count.get()
}

#[test]
fn queued_transfer_sends_no_operation_and_misses_none() {
    let (mut stage, target) = with_target();
    report(&stage, target, 0, 1);
    stage.transfer_queues(A).note_scanned(target, TURN_LEN_MIN.try_into().unwrap());
    stage.tick();
    stage.write(A, 0, 7);
    assert_eq!(take_count(&mut stage), 0);
    // The next turn begins although other traffic has filled the queue again.
    report(&stage, target, 1, 10 * TURN_LEN_MIN);
    stage.run(100);
    stage.kill(A);
    stage.take_over(target);
    assert_eq!([0, 1].map(|key| stage.read(target, key)), [Some(7), Some(6)]);
}

#[test]
fn writes_wait_only_during_the_scan_and_while_the_target_receives() {
    let (mut stage, target) = with_target();
    stage.transfer_len = 0;
    stage.tick();
    report(&stage, target, 0, 2 * OPERATIONS_LEN_MAX);
    assert!(stage.may_write(A));
    stage.transfer_len = 1;
    stage.tick();
    stage.transfer_len = 0;
    assert!(!stage.may_write(A));
    stage.run(200);
    assert!(stage.may_write(A));
    report(&stage, target, 1, 2 * OPERATIONS_LEN_MAX);
    assert!(!stage.may_write(A));
    report(&stage, target, 2 * OPERATIONS_LEN_MAX, 1);
    assert!(stage.may_write(A));
}

#[test]
fn transfer_does_not_restart_while_its_end_waits_in_the_queue() {
    let (mut stage, target) = with_target();
    for taken_len in 0..500 {
        report(&stage, target, taken_len, 500 - taken_len);
        stage.tick();
    }
    let start_count = Cell::new(0);
    stage.lose(|body| {
        start_count.update(|count| count + u32::from(matches!(body, Body::TransferStart { .. })));
        false
    });
    assert_eq!(start_count.get(), 1);
    stage.run(100);
    assert!(stage.map().slot(Slot::MIN).isr.contains(&target));
}
