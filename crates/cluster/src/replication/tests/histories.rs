//! Directed tests for the protocol's safety rules. With its rule disabled, each history ends in a
//! lost write, two members serving one slot, or a slot that no member serves.

use ringhold_types::id::{Member, NodeId};
use ringhold_types::slot::Slot;

use super::super::{Proposal, Release, Ticket};
use super::stage::{Stage, TERM};
use crate::map::FOUNDER;
use crate::map::command::Command;
use crate::replication::message::Body;

const A: Member = FOUNDER;

fn member(node: u32) -> Member {
    Member { node: NodeId(node), ..A }
}

/// Kills the primary, promotes `heir`, and asserts that the write survived if it was acknowledged.
fn outlives(stage: &mut Stage, (ticket, value): (Ticket, u64), heir: Member) {
    let is_acknowledged = stage.answer(ticket) == Some(Release::Done);
    stage.kill(A);
    stage.take_over(heir);
    stage.tell_all();
    let found = stage.read(heir, 0).expect("the new primary serves");
    assert!(found == value || !is_acknowledged, "read {found}, but {value} was acknowledged");
}

/// Promotes member 2 while the old primary is alive and receives no new map.
fn take_over_unawares(stage: &mut Stage) {
    stage.take_over(member(2));
    for _ in 0..100 {
        stage.tick();
    }
    assert_eq!(stage.read(member(2), 0), Some(0), "the new primary eventually serves");
}

#[test]
fn an_old_primary_that_is_cut_off_has_stopped_when_its_successor_begins() {
    let mut stage = Stage::of(2);
    // Models a firewall that refuses connections, so the takeover commits before the old primary's
    // leases expire.
    stage.cut.extend([(A, member(2)), (member(2), A)]);
    take_over_unawares(&mut stage);
}

#[test]
fn an_old_primary_that_hears_its_successor_and_not_the_map_stops_too() {
    take_over_unawares(&mut Stage::of(2));
}

/// Ticks and delivers the messages that `goes` selects until the primary proposes adding a synced
/// member. Returns that command.
fn addition(stage: &mut Stage, goes: impl Fn(Member, Member) -> bool) -> Command {
    loop {
        stage.tick();
        stage.deliver(|from, to, _| goes(from, to));
        if let Some(addition) = stage.wanted(A).pop() {
            return addition;
        }
    }
}

#[test]
fn what_was_acknowledged_while_a_copy_was_added_is_on_it() {
    let (mut stage, b) = (Stage::of(1), member(2));
    stage.start(2, 0);
    stage.fill(b);
    let addition = addition(&mut stage, |_, _| true);
    // The primary has not yet learned that the addition is committed.
    stage.commit(addition);
    let ticket = stage.write(A, 0, 7);
    outlives(&mut stage, (ticket, 7), b);
}

#[test]
fn what_was_acknowledged_outlives_the_primary() {
    let mut stage = Stage::of(2);
    let ticket = stage.write(A, 0, 7);
    outlives(&mut stage, (ticket, 7), member(2));
}

#[test]
fn a_silent_backup_that_takes_over_has_what_was_acknowledged_meanwhile() {
    let (mut stage, b) = (Stage::of(2), member(2));
    stage.cut.extend([(A, b), (b, A)]);
    let ticket = stage.write(A, 0, 7);
    (0..100).for_each(|_| stage.tick());
    outlives(&mut stage, (ticket, 7), b);
}

#[test]
fn a_write_that_its_successor_has_was_not_called_undone() {
    let (mut stage, b) = (Stage::of(2), member(2));
    let ticket = stage.write(A, 0, 7);
    stage.deliver(|from, _, _| from == A);
    stage.take_over(b);
    stage.tell_all();
    assert_eq!(stage.read(b, 0), Some(7));
    assert_eq!(stage.answer(ticket), Some(Release::InDoubt));
}

#[test]
fn what_only_one_backup_has_is_the_others_too_when_one_of_them_leads() {
    let (mut stage, b, c) = (Stage::of(3), member(2), member(3));
    let ticket = stage.write(A, 0, 7);
    stage.deliver(|from, to, _| (from, to) == (A, c));
    outlives(&mut stage, (ticket, 7), b);
    stage.write(b, 0, 8);
    stage.run(100);
    stage.kill(b);
    stage.take_over(c);
    assert_eq!(stage.read(c, 0), Some(8));
}

#[test]
fn a_late_write_of_an_old_primary_is_not_taken() {
    let (mut stage, b, c) = (Stage::of(3), member(2), member(3));
    stage.cut.extend([(A, b), (b, A), (A, c), (c, A)]);
    let late = stage.write(A, 0, 7);
    stage.take_over(b);
    stage.tell(c);
    // The old primary receives no new map.
    for _ in 0..100 {
        stage.tick();
        stage.deliver(|_, _, _| true);
    }
    stage.cut.clear();
    stage.deliver(|from, to, _| (from, to) == (A, c));
    let ticket = stage.write(b, 0, 8);
    stage.deliver(|_, _, _| true);
    assert_eq!(stage.answer(ticket), Some(Release::Done));
    assert_eq!(stage.answer(late), Some(Release::InDoubt));
}

#[test]
fn a_new_copy_has_what_an_older_one_lacks_still() {
    let (mut stage, b, c) = (Stage::of(2), member(2), member(3));
    stage.start(3, 0);
    let ticket = stage.write(A, 0, 7);
    stage.fill(c);
    let addition = addition(&mut stage, |from, to| from == c || to == c);
    stage.commit(addition);
    stage.tell(c);
    outlives(&mut stage, (ticket, 7), b);
}

/// Returns a stage whose only replica has written 5 and 6, and the member that will join it.
fn with_newcomer() -> (Stage, Member) {
    let mut stage = Stage::of(1);
    let ticket = stage.write(A, 0, 5);
    assert_eq!(stage.answer(ticket), Some(Release::Done));
    stage.write(A, 1, 6);
    (stage, member(2))
}

/// Asserts that the new member eventually has all data and can take over.
fn assert_filled_in_the_end(mut stage: Stage, newcomer: Member) {
    stage.run(4000);
    stage.kill(A);
    stage.take_over(newcomer);
    assert_eq!([0, 1].map(|key| stage.read(newcomer, key)), [Some(5), Some(6)]);
}

#[test]
fn a_copy_that_lacks_a_part_of_the_transfer_is_none() {
    let (mut stage, b) = with_newcomer();
    stage.start(2, 0);
    stage.fill(b);
    stage.tick();
    stage.lose(|body| matches!(body, Body::TransferPart { number: 1, .. }));
    assert_filled_in_the_end(stage, b);
}

#[test]
fn who_falls_silent_while_it_is_filled_holds_up_no_write() {
    // The first run hits the slot's limit on operations, and the second the shard's limit on bytes.
    for len_max in [usize::MAX, 10_000] {
        let (mut stage, b) = with_newcomer();
        stage.bound_tails(A, len_max);
        stage.start(2, 0);
        stage.fill(b);
        let pass = |stage: &mut Stage| {
            stage.tick();
            stage.lose(|_| true);
        };
        pass(&mut stage);
        // The log retains every write for the new member, which never acknowledges the transfer.
        while stage.may_write(A) {
            stage.write(A, 0, 7);
        }
        (0..30).for_each(|_| pass(&mut stage));
        let ticket = stage.write(A, 0, 5);
        assert_eq!(stage.answer(ticket), Some(Release::Done));
        assert_filled_in_the_end(stage, b);
    }
}

#[test]
fn the_addition_of_who_has_given_up_is_not_gathered() {
    let (mut stage, b) = with_newcomer();
    stage.start(2, 0);
    stage.fill(b);
    for _ in 0..20 {
        stage.tick();
        stage.deliver(|_, _, _| true);
        assert_eq!(stage.gather(A), []);
    }
    let ticket = stage.write(A, 0, 7);
    stage.deliver(|_, to, _| to == b);
    stage.give_up();
    stage.deliver(|_, _, _| true);
    assert_eq!(stage.answer(ticket), None, "the write waits for the new member");
    assert!(matches!(stage.gather(A)[..], [Proposal::Add { .. }]));
    for command in stage.wanted(A) {
        stage.commit(command);
    }
    stage.tell_all();
    assert_eq!(stage.gather(A), [Proposal::Remove { victim: b }]);
}

#[test]
fn who_lost_its_connection_while_it_was_filled_is_filled_anew_at_once() {
    for is_lost in [
        |body: &Body| matches!(body, Body::TransferStart { .. }),
        |body: &Body| matches!(body, Body::TransferDone { .. }),
    ] {
        let (mut stage, b) = with_newcomer();
        stage.start(2, 0);
        stage.fill(b);
        stage.tick();
        stage.lose(is_lost);
        stage.reconnect(A, b);
        stage.run(200);
        assert!(stage.map().slot(Slot::new(0).expect("slot 0 exists")).isr.contains(&b));
    }
}

#[test]
fn a_copy_that_failed_a_check_is_given_up_and_made_anew() {
    // Use two backups: a sole backup keeps no log, so it could not detect the conflict.
    let (mut stage, b) = (Stage::of(3), member(2));
    let is_copied =
        |stage: &Stage| stage.map().slot(Slot::new(0).expect("slot 0 exists")).isr.contains(&b);
    stage.write(A, 1, 6);
    let ticket = stage.write(A, 0, 5);
    stage.spoil(b);
    stage.run(100);
    assert!(!is_copied(&stage), "the invalid replica resigned");
    assert_eq!(
        stage.answer(ticket),
        Some(Release::Done),
        "the write does not wait for the invalid replica"
    );
    stage.fill(b);
    stage.run(500);
    assert!(is_copied(&stage));
    assert_filled_in_the_end(stage, b);
}

#[test]
fn the_end_of_an_earlier_transfer_is_not_that_of_the_next() {
    let (mut stage, b) = with_newcomer();
    stage.start(2, 0);
    stage.fill(b);
    for _ in 0..5 {
        stage.tick();
        stage.deliver(|from, _, _| from == A);
    }
    // The acknowledgment is delayed until the primary restarts the transfer.
    (0..160).for_each(|_| stage.tick());
    stage.deliver(|_, _, body| matches!(body, Body::TransferStart { .. }));
    stage.lose(|body| matches!(body, Body::TransferPart { .. } | Body::TransferDone { .. }));
    stage.deliver(|from, _, _| from == b);
    for addition in stage.wanted(A) {
        stage.commit(addition);
        stage.tell(b);
    }
    assert_filled_in_the_end(stage, b);
}

#[test]
fn who_was_let_go_and_taken_again_is_filled_anew() {
    let (mut stage, b) = with_newcomer();
    stage.start(2, 0);
    stage.fill(b);
    for _ in 0..10 {
        stage.tick();
        stage.deliver(|_, _, _| true);
    }
    stage.commit_filling(&[]);
    // No member sees the intermediate map.
    stage.fill(b);
    assert_filled_in_the_end(stage, b);
}

#[test]
fn news_that_are_older_than_a_transfer_do_not_end_it() {
    let (mut stage, b) = with_newcomer();
    stage.start(2, 0);
    let c = stage.start(3, 0);
    stage.commit_filling(&[c]);
    stage.commit_filling(&[b]);
    stage.tell(A);
    let addition = addition(&mut stage, |_, _| true);
    stage.commit(addition);
    stage.tell_of(b, 2);
    stage.tell_all();
    assert_filled_in_the_end(stage, b);
}

#[test]
fn who_may_have_been_declared_dead_does_not_serve() {
    let (mut stage, b) = (Stage::of(1), member(2));
    stage.start(2, 0);
    // The primary can still reach its clients, but not the metadata leader.
    stage.cut.extend([(A, b), (b, A)]);
    stage.unled.insert(A);
    (0..1500).for_each(|_| stage.tick());
    stage.commit(Command::DeclareDead { member: A, term: Some(TERM) });
    stage.commit(Command::Reset { batch: stage.batch(), to: b, term: TERM });
    stage.tell(b);
    (0..100).for_each(|_| stage.tick());
    assert_eq!(stage.read(b, 0), Some(0), "the slot restarts empty");
}

#[test]
fn a_primary_that_does_not_serve_yet_evicts_nothing() {
    let (mut stage, b, c) = (Stage::of(3), member(2), member(3));
    stage.write(A, 0, 7);
    stage.deliver(|from, to, _| (from, to) == (A, c));
    stage.kill(A);
    stage.take_over(b);
    stage.tell(c);
    for _ in 0..100 {
        stage.evict(b, 1);
        stage.tick();
        stage.deliver(|_, _, _| true);
    }
    assert_eq!(stage.read(b, 0), Some(7));
}

#[test]
fn a_process_that_came_back_empty_holds_nothing() {
    let mut stage = Stage::of(2);
    stage.write(A, 0, 7);
    stage.run(10);
    stage.kill(member(2));
    let b = stage.start(2, 1);
    stage.kill(A);
    stage.take_over(b);
    assert!(matches!(stage.read(b, 0), None | Some(7)), "an acknowledged write was lost");
}

#[test]
fn a_late_wish_of_a_dead_primary_takes_no_copy_away() {
    let (mut stage, b) = (Stage::of(2), member(2));
    stage.write(A, 0, 7);
    stage.run(10);
    let (batch, by) = (stage.batch(), A);
    stage.kill(A);
    stage.start(1, 1);
    stage.commit(Command::RemoveReplica { batch, by, victim: b, is_planned: false });
    stage.take_over(b);
    assert_eq!(stage.read(b, 0), Some(7));
}

#[test]
fn a_registration_that_comes_twice_ends_no_later_process() {
    let (mut stage, _) = with_newcomer();
    let first = stage.registration(2, 0);
    stage.commit(first.clone());
    let b = stage.start(2, 1);
    stage.fill(b);
    stage.run(500);
    // Another leader also had the command in its log.
    stage.commit(first);
    stage.tell_all();
    assert_filled_in_the_end(stage, b);
}

#[test]
fn what_an_earlier_leader_measured_ends_nobody() {
    let (mut stage, b) = (Stage::of(2), member(2));
    stage.write(A, 0, 7);
    stage.run(10);
    stage.commit(Command::DeclareDead { member: b, term: Some(TERM - 1) });
    stage.kill(A);
    stage.take_over(b);
    assert_eq!(stage.read(b, 0), Some(7));
}

#[test]
fn who_answers_nobody_is_suspected_though_it_is_heard() {
    let (mut stage, b) = (Stage::of(2), member(2));
    stage.cut.insert((b, A));
    (0..80).for_each(|_| stage.tick());
    assert!(stage.is_suspect(b, A), "a peer that never replies is suspected");
}

/// Checks that each history fails when its rule is disabled.
#[cfg(ringhold_mutants)]
#[test]
fn each_rule_has_its_history() {
    use crate::testing::mutants::{Rule, fails_without};

    fails_without(
        Rule::Fence,
        an_old_primary_that_is_cut_off_has_stopped_when_its_successor_begins,
    );
    fails_without(
        Rule::ReadLease,
        an_old_primary_that_is_cut_off_has_stopped_when_its_successor_begins,
    );
    fails_without(
        Rule::LeaseIdx,
        an_old_primary_that_hears_its_successor_and_not_the_map_stops_too,
    );
    fails_without(Rule::PendingAdditions, what_was_acknowledged_while_a_copy_was_added_is_on_it);
    fails_without(Rule::OutputGate, what_was_acknowledged_outlives_the_primary);
    fails_without(
        Rule::SuspectCounts,
        a_silent_backup_that_takes_over_has_what_was_acknowledged_meanwhile,
    );
    fails_without(Rule::InDoubt, a_write_that_its_successor_has_was_not_called_undone);
    fails_without(
        Rule::LongestLog,
        what_only_one_backup_has_is_the_others_too_when_one_of_them_leads,
    );
    fails_without(Rule::Sealing, a_late_write_of_an_old_primary_is_not_taken);
    fails_without(Rule::TransferTail, a_new_copy_has_what_an_older_one_lacks_still);
    fails_without(Rule::TransferHole, a_copy_that_lacks_a_part_of_the_transfer_is_none);
    fails_without(Rule::SessionIds, the_end_of_an_earlier_transfer_is_not_that_of_the_next);
    fails_without(Rule::Stints, who_was_let_go_and_taken_again_is_filled_anew);
    fails_without(Rule::AuthVer, news_that_are_older_than_a_transfer_do_not_end_it);
    fails_without(Rule::MetaLease, who_may_have_been_declared_dead_does_not_serve);
    fails_without(Rule::EvictionPhase, a_primary_that_does_not_serve_yet_evicts_nothing);
    fails_without(Rule::NewIncarnation, a_process_that_came_back_empty_holds_nothing);
    fails_without(Rule::ByAlive, a_late_wish_of_a_dead_primary_takes_no_copy_away);
    fails_without(Rule::RegisterAfter, a_registration_that_comes_twice_ends_no_later_process);
    fails_without(Rule::TermOnDeath, what_an_earlier_leader_measured_ends_nobody);
    fails_without(Rule::RoundTrip, who_answers_nobody_is_suspected_though_it_is_heard);
}
