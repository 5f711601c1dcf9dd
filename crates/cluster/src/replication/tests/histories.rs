//! Directed tests for the protocol's safety rules. With its rule disabled, each history ends in a
//! lost write, two members serving one slot, or a slot that no member serves.

use ringhold_types::id::{Member, NodeId};
use ringhold_types::slot::Slot;

use super::super::{Proposal, Release, Ticket};
use super::stage::{Stage, TERM};
use crate::map::FIRST_MEMBER;
use crate::map::command::Command;
use crate::replication::message::Body;

const A: Member = FIRST_MEMBER;

fn member(node: u32) -> Member {
    Member { node: NodeId(node), ..A }
}

/// Kills the primary, promotes `successor`, and asserts that the write survived if it was
/// acknowledged.
fn assert_survives_failover(stage: &mut Stage, ticket: Ticket, value: u64, successor: Member) {
    let is_acknowledged = stage.reply(ticket) == Some(Release::Done);
    stage.kill(A);
    stage.take_over(successor);
    stage.deliver_map_to_all();
    let found = stage.read(successor, 0).expect("the new primary serves");
    assert!(found == value || !is_acknowledged, "read {found}, but {value} was acknowledged");
}

/// Promotes member 2 while the old primary is alive and receives no new map.
fn take_over_unnoticed(stage: &mut Stage) {
    stage.take_over(member(2));
    for _ in 0..100 {
        stage.tick();
    }
    assert_eq!(stage.read(member(2), 0), Some(0), "the new primary eventually serves");
}

#[test]
fn isolated_primary_stops_before_its_successor_serves() {
    let mut stage = Stage::of(2);
    // Models a firewall that refuses connections, so the takeover commits before the old primary's
    // leases expire.
    stage.cut.extend([(A, member(2)), (member(2), A)]);
    take_over_unnoticed(&mut stage);
}

#[test]
fn old_primary_with_heartbeats_but_a_stale_map_stops_serving() {
    take_over_unnoticed(&mut Stage::of(2));
}

/// Ticks and delivers the messages that `is_delivered` selects until the primary proposes adding a
/// synced member. Returns that command.
fn addition(stage: &mut Stage, is_delivered: impl Fn(Member, Member) -> bool) -> Command {
    loop {
        stage.tick();
        stage.deliver(|from, to, _| is_delivered(from, to));
        if let Some(addition) = stage.proposed_commands(A).pop() {
            return addition;
        }
    }
}

#[test]
fn write_acknowledged_during_an_addition_is_on_the_new_replica() {
    let (mut stage, b) = (Stage::of(1), member(2));
    stage.start(2, 0);
    stage.add_transfer_target(b);
    let addition = addition(&mut stage, |_, _| true);
    // The primary has not yet learned that the addition is committed.
    stage.commit(addition);
    let ticket = stage.write(A, 0, 7);
    assert_survives_failover(&mut stage, ticket, 7, b);
}

#[test]
fn acknowledged_write_survives_the_primary() {
    let mut stage = Stage::of(2);
    let ticket = stage.write(A, 0, 7);
    assert_survives_failover(&mut stage, ticket, 7, member(2));
}

#[test]
fn unresponsive_backup_that_takes_over_has_all_acknowledged_writes() {
    let (mut stage, b) = (Stage::of(2), member(2));
    stage.cut.extend([(A, b), (b, A)]);
    let ticket = stage.write(A, 0, 7);
    (0..100).for_each(|_| stage.tick());
    assert_survives_failover(&mut stage, ticket, 7, b);
}

#[test]
fn unacknowledged_write_of_a_deposed_primary_is_in_doubt() {
    let (mut stage, b) = (Stage::of(2), member(2));
    let ticket = stage.write(A, 0, 7);
    stage.deliver(|from, _, _| from == A);
    stage.take_over(b);
    stage.deliver_map_to_all();
    assert_eq!(stage.read(b, 0), Some(7));
    assert_eq!(stage.reply(ticket), Some(Release::InDoubt));
}

#[test]
fn new_primary_adopts_the_longest_log() {
    let (mut stage, b, c) = (Stage::of(3), member(2), member(3));
    let ticket = stage.write(A, 0, 7);
    stage.deliver(|from, to, _| (from, to) == (A, c));
    assert_survives_failover(&mut stage, ticket, 7, b);
    stage.write(b, 0, 8);
    stage.run(100);
    stage.kill(b);
    stage.take_over(c);
    assert_eq!(stage.read(c, 0), Some(8));
}

#[test]
fn late_write_from_an_old_primary_is_rejected() {
    let (mut stage, b, c) = (Stage::of(3), member(2), member(3));
    stage.cut.extend([(A, b), (b, A), (A, c), (c, A)]);
    let late = stage.write(A, 0, 7);
    stage.take_over(b);
    stage.deliver_map(c);
    // The old primary receives no new map.
    for _ in 0..100 {
        stage.tick();
        stage.deliver(|_, _, _| true);
    }
    stage.cut.clear();
    stage.deliver(|from, to, _| (from, to) == (A, c));
    let ticket = stage.write(b, 0, 8);
    stage.deliver(|_, _, _| true);
    assert_eq!(stage.reply(ticket), Some(Release::Done));
    assert_eq!(stage.reply(late), Some(Release::InDoubt));
}

#[test]
fn new_replica_gets_the_uncommitted_log() {
    let (mut stage, b, c) = (Stage::of(2), member(2), member(3));
    stage.start(3, 0);
    let ticket = stage.write(A, 0, 7);
    stage.add_transfer_target(c);
    let addition = addition(&mut stage, |from, to| from == c || to == c);
    stage.commit(addition);
    stage.deliver_map(c);
    assert_survives_failover(&mut stage, ticket, 7, b);
}

/// Returns a stage whose only replica has written 5 and 6, and the member that will join it.
fn with_newcomer() -> (Stage, Member) {
    let mut stage = Stage::of(1);
    let ticket = stage.write(A, 0, 5);
    assert_eq!(stage.reply(ticket), Some(Release::Done));
    stage.write(A, 1, 6);
    (stage, member(2))
}

/// Asserts that the new member eventually has all data and can take over.
fn assert_eventually_synced(mut stage: Stage, newcomer: Member) {
    stage.run(4000);
    stage.kill(A);
    stage.take_over(newcomer);
    assert_eq!([0, 1].map(|key| stage.read(newcomer, key)), [Some(5), Some(6)]);
}

/// After a jump of its clock, it would take the entries for expired.
#[test]
fn primary_without_a_metadata_lease_transfers_nothing() {
    let (mut stage, b) = with_newcomer();
    stage.without_leader.insert(A);
    stage.run(11_000);
    stage.start(2, 0);
    stage.add_transfer_target(b);
    stage.tick();
    stage.lose(|body| {
        assert!(!matches!(body, Body::TransferPart { .. } | Body::TransferDone { .. }));
        false
    });
    stage.without_leader.clear();
    assert_eventually_synced(stage, b);
}

#[test]
fn transfer_with_a_missing_part_is_restarted() {
    let (mut stage, b) = with_newcomer();
    stage.start(2, 0);
    stage.add_transfer_target(b);
    stage.tick();
    stage.lose(|body| matches!(body, Body::TransferPart { number: 1, .. }));
    assert_eventually_synced(stage, b);
}

#[test]
fn operation_is_not_sent_again_while_it_may_be_in_the_send_queue() {
    let mut stage = Stage::of(2);
    stage.set_send_delay(A, member(2), ringhold_types::time::Duration::from_millis(200));
    let ticket = stage.write(A, 0, 7);
    stage.lose(|_| true);
    stage.run(400);
    assert_eq!(stage.reply(ticket), None);
    stage.run(100);
    assert_eq!(stage.reply(ticket), Some(Release::Done));
}

#[test]
fn sync_is_repeated_at_growing_intervals() {
    let mut stage = Stage::of(3);
    stage.kill(A);
    stage.take_over(member(2));
    (0..300).for_each(|_| stage.tick());
    let count = std::cell::Cell::new(0);
    stage.lose(|body| {
        count.update(|it| it + u32::from(matches!(body, Body::Sync { .. })));
        true
    });
    assert!((5..=10).contains(&count.get()), "{count:?} in three seconds");
    stage.run(600);
    assert!(stage.may_write(member(2)));
}

#[test]
fn unresponsive_transfer_target_does_not_block_writes() {
    // The first run hits the slot's limit on operations, and the second the shard's limit on bytes.
    for len_max in [usize::MAX, 10_000] {
        let (mut stage, b) = with_newcomer();
        stage.set_logs_len_max(A, len_max);
        stage.start(2, 0);
        stage.add_transfer_target(b);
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
        assert_eq!(stage.reply(ticket), Some(Release::Done));
        assert_eventually_synced(stage, b);
    }
}

#[test]
fn addition_of_a_member_that_gave_up_is_not_deferred() {
    let (mut stage, b) = with_newcomer();
    stage.start(2, 0);
    stage.add_transfer_target(b);
    for _ in 0..20 {
        stage.tick();
        stage.deliver(|_, _, _| true);
        assert_eq!(stage.propose_deferring_additions(A), []);
    }
    let ticket = stage.write(A, 0, 7);
    stage.deliver(|_, to, _| to == b);
    stage.give_up();
    stage.deliver(|_, _, _| true);
    assert_eq!(stage.reply(ticket), None, "the write waits for the new member");
    assert!(matches!(stage.propose_deferring_additions(A)[..], [Proposal::Add { .. }]));
    for command in stage.proposed_commands(A) {
        stage.commit(command);
    }
    stage.deliver_map_to_all();
    assert_eq!(stage.propose_deferring_additions(A), [Proposal::Remove { victim: b }]);
}

#[test]
fn transfer_restarts_immediately_after_a_reconnect() {
    for is_lost in [
        |body: &Body| matches!(body, Body::TransferStart { .. }),
        |body: &Body| matches!(body, Body::TransferDone { .. }),
    ] {
        let (mut stage, b) = with_newcomer();
        stage.start(2, 0);
        stage.add_transfer_target(b);
        stage.tick();
        stage.lose(is_lost);
        stage.reconnect(A, b);
        stage.run(200);
        assert!(stage.map().slot(Slot::new(0).expect("slot 0 exists")).isr.contains(&b));
    }
}

#[test]
fn invalid_replica_resigns_and_is_synced_again() {
    // Use two backups: a sole backup keeps no log, so it could not detect the conflict.
    let (mut stage, b) = (Stage::of(3), member(2));
    let is_in_sync =
        |stage: &Stage| stage.map().slot(Slot::new(0).expect("slot 0 exists")).isr.contains(&b);
    stage.write(A, 1, 6);
    let ticket = stage.write(A, 0, 5);
    stage.corrupt(b);
    stage.run(100);
    assert!(!is_in_sync(&stage), "the invalid replica resigned");
    assert_eq!(
        stage.reply(ticket),
        Some(Release::Done),
        "the write does not wait for the invalid replica"
    );
    stage.add_transfer_target(b);
    stage.run(500);
    assert!(is_in_sync(&stage));
    assert_eventually_synced(stage, b);
}

#[test]
fn ack_of_an_earlier_transfer_does_not_complete_the_next() {
    let (mut stage, b) = with_newcomer();
    stage.start(2, 0);
    stage.add_transfer_target(b);
    for _ in 0..5 {
        stage.tick();
        stage.deliver(|from, _, _| from == A);
    }
    // The acknowledgment is delayed until the primary restarts the transfer.
    (0..160).for_each(|_| stage.tick());
    stage.deliver(|_, _, body| matches!(body, Body::TransferStart { .. }));
    stage.lose(|body| matches!(body, Body::TransferPart { .. } | Body::TransferDone { .. }));
    stage.deliver(|from, _, _| from == b);
    for addition in stage.proposed_commands(A) {
        stage.commit(addition);
        stage.deliver_map(b);
    }
    assert_eventually_synced(stage, b);
}

#[test]
fn target_removed_and_added_again_gets_a_new_transfer() {
    let (mut stage, b) = with_newcomer();
    stage.start(2, 0);
    stage.add_transfer_target(b);
    for _ in 0..10 {
        stage.tick();
        stage.deliver(|_, _, _| true);
    }
    stage.commit_transfer_targets(&[]);
    // No member sees the intermediate map.
    stage.add_transfer_target(b);
    assert_eventually_synced(stage, b);
}

#[test]
fn map_older_than_a_transfer_does_not_abort_it() {
    let (mut stage, b) = with_newcomer();
    stage.start(2, 0);
    let c = stage.start(3, 0);
    stage.commit_transfer_targets(&[c]);
    stage.commit_transfer_targets(&[b]);
    stage.deliver_map(A);
    let addition = addition(&mut stage, |_, _| true);
    stage.commit(addition);
    stage.deliver_old_map(b, 2);
    stage.deliver_map_to_all();
    assert_eventually_synced(stage, b);
}

#[test]
fn transfer_that_arrives_after_its_cancellation_leaves_no_replica() {
    for is_canceled in [false, true] {
        let (mut stage, b) = with_newcomer();
        stage.start(2, 0);
        stage.add_transfer_target(b);
        (0..5).for_each(|_| stage.tick());
        if is_canceled {
            stage.commit_transfer_targets(&[]);
            stage.deliver_map(b);
        }
        stage.deliver(|_, to, _| to == b);
        assert_eq!(stage.has_replica(b), !is_canceled);
    }
}

#[test]
fn primary_without_a_metadata_lease_does_not_serve() {
    let (mut stage, b) = (Stage::of(1), member(2));
    stage.start(2, 0);
    // The primary can still reach its clients, but not the metadata leader.
    stage.cut.extend([(A, b), (b, A)]);
    stage.without_leader.insert(A);
    (0..1500).for_each(|_| stage.tick());
    stage.commit(Command::DeclareDead { member: A, term: Some(TERM) });
    stage.commit(Command::Reset { batch: stage.batch(), to: b, term: TERM });
    stage.deliver_map(b);
    (0..100).for_each(|_| stage.tick());
    assert_eq!(stage.read(b, 0), Some(0), "the slot restarts empty");
}

/// Returns a sole replica with a transfer target that follows its log, but lacks the last write.
fn stage_with_lagging_target() -> Stage {
    let mut stage = Stage::of(1);
    let target = stage.start(2, 0);
    stage.add_transfer_target(target);
    for _ in 0..20 {
        stage.tick();
        stage.deliver(|_, _, _| true);
    }
    stage.write(A, 0, 1);
    assert_eq!(stage.proposed_commands(A), [], "the target lacks a committed write");
    stage
}

#[test]
fn replica_joins_a_slot_that_always_has_a_write_in_flight() {
    let mut stage = stage_with_lagging_target();
    stage.deliver(|_, _, _| true);
    let ticket = stage.write(A, 0, 2);
    assert!(matches!(stage.proposed_commands(A)[..], [Command::AddReplica { .. }]));
    assert_eq!(stage.reply(ticket), None);
}

#[test]
fn target_that_dies_before_it_has_caught_up_stops_blocking_writes() {
    let mut stage = stage_with_lagging_target();
    let target = stage.map().members().find(|it| *it != A).unwrap();
    stage.kill(target);
    let ticket = stage.write(A, 0, 2);
    assert_eq!(stage.reply(ticket), None);
    stage.run(1100);
    assert_eq!(stage.reply(ticket), Some(Release::Done));
    assert!(stage.map().configs().all(|it| !it.0.isr.contains(&target)));
}

/// Returns a required target, which has every committed write but lacks the three in flight.
fn stage_with_target_beside_a_sole_backup() -> (Stage, Member, Ticket) {
    let mut stage = Stage::of(2);
    let target = stage.start(3, 0);
    stage.add_transfer_target(target);
    for _ in 0..20 {
        stage.tick();
        stage.deliver(|_, _, _| true);
    }
    let [.., ticket] = [1, 2, 3].map(|value| stage.write(A, 0, value));
    stage.deliver(|_, to, _| to == member(2));
    assert_eq!(stage.proposed_commands(A), [], "the backup takes the writes for committed");
    (stage, target, ticket)
}

#[test]
fn replica_joins_once_it_has_what_the_sole_backup_takes_for_committed() {
    let (mut stage, target, _) = stage_with_target_beside_a_sole_backup();
    stage.deliver(|from, to, _| from == target || to == target);
    assert!(matches!(stage.proposed_commands(A)[..], [Command::AddReplica { .. }]));
}

#[test]
fn target_that_is_as_slow_as_the_backup_joins_a_busy_slot() {
    let (mut stage, target, _) = stage_with_target_beside_a_sole_backup();
    stage.deliver(|_, to, _| to == target);
    for acked in 1..=3 {
        (0..60).for_each(|_| stage.tick());
        stage.write(A, 0, 3 + acked);
        stage.deliver(|_, _, body| matches!(body, Body::Ack { seq, .. } if seq.0 == acked));
    }
    assert!(matches!(stage.proposed_commands(A)[..], [Command::AddReplica { .. }]));
}

#[test]
fn silent_target_beside_a_sole_backup_stops_blocking_writes() {
    let (mut stage, target, ticket) = stage_with_target_beside_a_sole_backup();
    stage.kill(target);
    stage.run(500);
    assert_eq!(stage.reply(ticket), None);
    stage.run(600);
    assert_eq!(stage.reply(ticket), Some(Release::Done));
}

#[test]
fn primary_does_not_evict_before_it_serves() {
    let (mut stage, b, c) = (Stage::of(3), member(2), member(3));
    stage.write(A, 0, 7);
    stage.deliver(|from, to, _| (from, to) == (A, c));
    stage.kill(A);
    stage.take_over(b);
    stage.deliver_map(c);
    for _ in 0..100 {
        stage.evict(b, 1);
        stage.tick();
        stage.deliver(|_, _, _| true);
    }
    assert_eq!(stage.read(b, 0), Some(7));
}

#[test]
fn restarted_process_does_not_count_as_a_replica() {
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
fn late_removal_from_a_dead_primary_is_ignored() {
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
fn duplicate_registration_does_not_replace_a_later_process() {
    let (mut stage, _) = with_newcomer();
    let first = stage.registration(2, 0);
    stage.commit(first.clone());
    let b = stage.start(2, 1);
    stage.add_transfer_target(b);
    stage.run(500);
    // Another leader also had the command in its log.
    stage.commit(first);
    stage.deliver_map_to_all();
    assert_eventually_synced(stage, b);
}

#[test]
fn declare_dead_from_an_earlier_term_is_ignored() {
    let (mut stage, b) = (Stage::of(2), member(2));
    stage.write(A, 0, 7);
    stage.run(10);
    stage.commit(Command::DeclareDead { member: b, term: Some(TERM - 1) });
    stage.kill(A);
    stage.take_over(b);
    assert_eq!(stage.read(b, 0), Some(7));
}

#[test]
fn peer_that_sends_but_never_replies_is_suspected() {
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

    fails_without(Rule::Fence, isolated_primary_stops_before_its_successor_serves);
    fails_without(Rule::ReadLease, isolated_primary_stops_before_its_successor_serves);
    fails_without(Rule::LeaseIdx, old_primary_with_heartbeats_but_a_stale_map_stops_serving);
    fails_without(
        Rule::PendingAdditions,
        write_acknowledged_during_an_addition_is_on_the_new_replica,
    );
    fails_without(Rule::OutputGate, acknowledged_write_survives_the_primary);
    fails_without(
        Rule::SuspectCounts,
        unresponsive_backup_that_takes_over_has_all_acknowledged_writes,
    );
    fails_without(Rule::InDoubt, unacknowledged_write_of_a_deposed_primary_is_in_doubt);
    fails_without(Rule::LongestLog, new_primary_adopts_the_longest_log);
    fails_without(Rule::Sealing, late_write_from_an_old_primary_is_rejected);
    fails_without(Rule::TransferTail, new_replica_gets_the_uncommitted_log);
    fails_without(Rule::TransferHole, transfer_with_a_missing_part_is_restarted);
    fails_without(Rule::SessionIds, ack_of_an_earlier_transfer_does_not_complete_the_next);
    fails_without(Rule::TransferIds, target_removed_and_added_again_gets_a_new_transfer);
    fails_without(Rule::AuthVer, map_older_than_a_transfer_does_not_abort_it);
    fails_without(Rule::MetaLease, primary_without_a_metadata_lease_does_not_serve);
    fails_without(Rule::EvictionPhase, primary_does_not_evict_before_it_serves);
    fails_without(Rule::NewIncarnation, restarted_process_does_not_count_as_a_replica);
    fails_without(Rule::SenderAlive, late_removal_from_a_dead_primary_is_ignored);
    fails_without(Rule::RegisterAfter, duplicate_registration_does_not_replace_a_later_process);
    fails_without(Rule::TermOnDeath, declare_dead_from_an_earlier_term_is_ignored);
    fails_without(Rule::RoundTrip, peer_that_sends_but_never_replies_is_suspected);
}
