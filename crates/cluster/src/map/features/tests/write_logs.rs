//! Sync points, and the choice among the files of a lost slot.

use super::*;
use crate::map::write_logs::{Finding, LogChange, LogStatus};

fn report(map: &mut Map, by: Member, status: LogStatus, synced: u64) {
    apply(
        map,
        Command::WriteLog {
            by,
            change: LogChange::Report { status, synced, joined: 0, wanted: 0 },
        },
    );
}

/// Returns a primary and a backup that have both synced point 1.
fn logging_pair() -> (Map, Member, Member) {
    let (mut map, a, b) = pair();
    apply(&mut map, Command::EnableVersion6);
    for by in [a, b] {
        apply(&mut map, Command::Snapshot { by, change: SnapshotChange::Set { is_saving: true } });
        report(&mut map, by, LogStatus::Current, 1);
    }
    (map, a, b)
}

/// Restarts the node of `saved`, which finds only a log.
fn return_with_log(map: &mut Map, name: &str, saved: Member) -> Member {
    let by = start_with(map, name, |_| {});
    defer(map, by, saved, Finding::OnlyLog);
    by
}

fn defer(map: &mut Map, by: Member, saved: Member, finding: Finding) {
    apply(
        map,
        Command::WriteLog { by, change: LogChange::Defer { saved, finding, written_ms: 0 } },
    );
}

fn next_files(map: &Map) -> Option<Member> {
    map.next_snapshot_of(map.slot(map.slots().next().unwrap()))
}

#[test]
fn point_is_stable_once_every_current_log_has_it() {
    let (mut map, a, b) = logging_pair();
    report(&mut map, a, LogStatus::Current, 5);
    assert!(map.is_stable(1) && !map.is_stable(2));
    report(&mut map, b, LogStatus::Current, 3);
    assert_eq!(map.stable_sync_point(), 3);
    assert_eq!([a, b].map(|it| map.write_log(it).unwrap().confirmed), [3, 3]);

    report(&mut map, b, LogStatus::Stalled, 3);
    report(&mut map, a, LogStatus::Current, 6);
    assert_eq!([a, b].map(|it| map.write_log(it).unwrap().confirmed), [6, 3]);
}

#[test]
fn no_log_is_confirmed_within_the_sections_that_one_has_joined() {
    let confirmed = |map: &Map, member| map.write_log(member).unwrap().confirmed;
    for (status, expected) in [(LogStatus::Current, [1, 1]), (LogStatus::Stalled, [1, 7])] {
        let (mut map, a, b) = logging_pair();
        let change = LogChange::Report { status, synced: 9, joined: 9, wanted: 0 };
        apply(&mut map, Command::WriteLog { by: a, change });
        report(&mut map, b, LogStatus::Current, 7);
        assert_eq!([confirmed(&map, a), confirmed(&map, b)], expected);

        assert_eq!(map.wanted_sync_point(), 9);
        report(&mut map, b, LogStatus::Current, 9);
        assert_eq!([confirmed(&map, a), confirmed(&map, b)], [9, 9]);
    }
}

#[test]
fn busy_logs_hold_the_stable_point_once_a_slot_has_no_other() {
    let (mut map, a, b) = logging_pair();
    report(&mut map, a, LogStatus::Busy, 1);
    report(&mut map, b, LogStatus::Current, 3);
    assert!(map.is_stable(3) && !map.awaits_busy_logs());

    report(&mut map, b, LogStatus::Busy, 5);
    assert!(!map.is_stable(4) && map.awaits_busy_logs());
    report(&mut map, a, LogStatus::Current, 6);
    assert!(map.is_stable(6));
}

#[test]
fn busy_log_ranks_after_a_stalled_one_that_has_more() {
    let (mut map, a, b) = logging_pair();
    report(&mut map, a, LogStatus::Busy, 1);
    report(&mut map, b, LogStatus::Current, 9);
    report(&mut map, b, LogStatus::Stalled, 9);
    let [busy, stalled] = [a, b].map(|member| map.write_log(member).unwrap().rank());
    assert!(stalled < busy);
}

#[test]
fn overtaken_report_does_not_vouch_for_a_log() {
    let (mut map, _, b) = logging_pair();
    report(&mut map, b, LogStatus::Behind, 3);
    report(&mut map, b, LogStatus::Current, 2);
    assert_eq!(map.write_log(b).unwrap().status, LogStatus::Behind);
}

#[test]
fn death_of_a_member_confirms_nothing() {
    let (mut map, a, b) = logging_pair();
    report(&mut map, a, LogStatus::Current, 5);
    apply(&mut map, Command::DeclareDead { member: b, term: None });
    assert_eq!(map.write_log(a).unwrap().confirmed, 1);
}

#[test]
fn successor_confirms_no_point_of_a_member_whose_death_is_unnoticed() {
    let (mut map, _, b) = logging_pair();
    report(&mut map, b, LogStatus::Current, 2);
    let successor = start_with(&mut map, "a", |_| {});
    let batch = all(&map);
    apply(&mut map, Command::SetTransferTargets { batch, members: vec![successor], term: 1 });
    report(&mut map, successor, LogStatus::Current, 3);
    assert_eq!(map.write_log(b).unwrap().confirmed, 1);
}

#[test]
fn current_log_goes_before_that_of_a_stalled_primary() {
    let (mut map, a, b) = logging_pair();
    report(&mut map, a, LogStatus::Stalled, 1);
    // Both die in one entry of the metadata log, so that both stay in sync.
    let deaths = [a, b].map(|member| Command::DeclareDead { member, term: None });
    map.apply(MapIdx(map.idx.0 + 1), 1, &deaths);
    return_with_log(&mut map, "a", a);
    assert_eq!(next_files(&map), None, "the better log is awaited");
    return_with_log(&mut map, "b", b);
    assert_eq!(next_files(&map), Some(b));
}

#[test]
fn node_whose_disk_is_full_lets_the_other_replica_go_first() {
    let (mut map, a, b) = logging_pair();
    let deaths = [a, b].map(|member| Command::DeclareDead { member, term: None });
    map.apply(MapIdx(map.idx.0 + 1), 1, &deaths);
    let successor = return_with_log(&mut map, "a", a);
    return_with_log(&mut map, "b", b);
    assert_eq!(next_files(&map), Some(a));
    report(&mut map, successor, LogStatus::Stalled, 0);
    assert_eq!(next_files(&map), Some(b));
}

#[test]
fn log_from_an_older_volume_snapshot_goes_after_that_of_the_backup() {
    for (written_ms, is_primary_first) in [(59_000, true), (50_000, false)] {
        let (mut map, a, b) = logging_pair();
        let deaths = [a, b].map(|member| Command::DeclareDead { member, term: None });
        map.apply(MapIdx(map.idx.0 + 1), 1, &deaths);
        for (name, saved, written_ms) in [("a", a, written_ms), ("b", b, 60_000)] {
            let by = start_with(&mut map, name, |_| {});
            let change = LogChange::Defer { saved, finding: Finding::OnlyLog, written_ms };
            apply(&mut map, Command::WriteLog { by, change });
        }
        // A slow disk on the backup's node does not make an old log good.
        let successor = map.node(b.node).unwrap().member(b.node);
        report(&mut map, successor, LogStatus::Stalled, 0);
        assert_eq!(next_files(&map), Some(if is_primary_first { a } else { b }));
    }
}

#[test]
fn latest_of_logs_that_are_all_behind_needs_no_operator_unless_one_is_missing() {
    let (mut map, a, b) = logging_pair();
    [a, b].into_iter().for_each(|member| report(&mut map, member, LogStatus::Behind, 1));
    let deaths = [a, b].map(|member| Command::DeclareDead { member, term: None });
    map.apply(MapIdx(map.idx.0 + 1), 1, &deaths);
    let verdicts = |map: &Map| {
        let config = map.slot(map.slots().next().unwrap());
        [a, b].map(|member| map.has_latest_log(config, member))
    };
    let mut successors = Vec::new();
    for (name, saved, written_ms) in [("a", a, 59_000), ("b", b, 60_000)] {
        assert_eq!(verdicts(&map), [false, false]);
        let by = start_with(&mut map, name, |_| {});
        let change = LogChange::Defer { saved, finding: Finding::OnlyLog, written_ms };
        apply(&mut map, Command::WriteLog { by, change });
        successors.push(by);
    }
    assert_eq!(verdicts(&map), [false, true]);
    assert_eq!(next_files(&map), Some(b));
    let change = SnapshotChange::Forfeit { batch: all(&map), saved: a };
    apply(&mut map, Command::Snapshot { by: successors[0], change });
    assert_eq!(verdicts(&map), [false, false]);
}

#[test]
fn log_of_a_primary_that_failed_first_goes_after_that_of_its_backup() {
    let (mut map, a, b) = logging_pair();
    apply(&mut map, Command::DeclareDead { member: a, term: None });
    report(&mut map, b, LogStatus::Current, 2);
    apply(&mut map, Command::DeclareDead { member: b, term: None });
    return_with_log(&mut map, "a", a);
    assert_eq!(next_files(&map), None, "the later log is awaited");
    return_with_log(&mut map, "b", b);
    assert_eq!(next_files(&map), Some(b));
}

#[test]
fn damaged_files_go_last_and_outlast_missing_ones() {
    let (mut map, a, b) = logging_pair();
    let deaths = [a, b].map(|member| Command::DeclareDead { member, term: None });
    map.apply(MapIdx(map.idx.0 + 1), 1, &deaths);
    let successor = return_with_log(&mut map, "a", a);
    defer(&mut map, successor, a, Finding::Damaged);
    defer(&mut map, successor, a, Finding::OnlyLog);
    assert_eq!(next_files(&map), None, "the other node is awaited");
    let by = return_with_log(&mut map, "b", b);
    assert_eq!(next_files(&map), Some(b));
    let change = SnapshotChange::Forfeit { batch: all(&map), saved: b };
    apply(&mut map, Command::Snapshot { by, change });
    assert_eq!(next_files(&map), Some(a));
}

/// Returns a backup that is the reserve of a primary whose log is behind.
fn with_reserve() -> (Map, Member, Member) {
    let (mut map, a, b) = logging_pair();
    report(&mut map, a, LogStatus::Behind, 1);
    apply(&mut map, Command::DeclareDead { member: b, term: None });
    let batch = all(&map);
    apply(&mut map, Command::RemoveReplica { batch, by: a, victim: b, is_planned: false });
    assert!(map.holds_no_slots(b) && map.needs_files_of(b));
    (map, a, b)
}

#[test]
fn lost_slot_returns_from_the_member_that_has_left_it_with_the_last_whole_log() {
    let (mut map, a, b) = with_reserve();
    return_with_log(&mut map, "a", a);
    assert_eq!(next_files(&map), None, "the whole log is awaited");
    let by = return_with_log(&mut map, "b", b);
    assert_eq!(next_files(&map), Some(b));

    let change = SnapshotChange::Forfeit { batch: all(&map), saved: b };
    apply(&mut map, Command::Snapshot { by, change });
    assert_eq!((next_files(&map), map.reserves()), (Some(a), &[][..]));
}

#[test]
fn reserve_ends_once_the_primary_has_a_whole_log() {
    let (mut map, a, b) = with_reserve();
    report(&mut map, a, LogStatus::Current, 2);
    assert!(!map.needs_files_of(b) && map.write_log(b).is_none());
}

#[test]
fn stalled_log_keeps_the_current_one_in_reserve() {
    let (mut map, a, b) = logging_pair();
    report(&mut map, a, LogStatus::Stalled, 1);
    apply(&mut map, Command::DeclareDead { member: b, term: None });
    let batch = all(&map);
    apply(&mut map, Command::RemoveReplica { batch, by: a, victim: b, is_planned: false });
    assert!(map.holds_no_slots(b) && map.needs_files_of(b));
}

/// Returns the first processes of two nodes, and the successor of the primary, which has restored
/// the slots without a log of its own.
fn with_sources() -> (Map, [Member; 2], Member) {
    let (mut map, a, b) = logging_pair();
    [a, b].into_iter().for_each(|member| report(&mut map, member, LogStatus::Stalled, 1));
    let deaths = [a, b].map(|member| Command::DeclareDead { member, term: None });
    map.apply(MapIdx(map.idx.0 + 1), 1, &deaths);
    let by = return_with_log(&mut map, "a", a);
    report(&mut map, by, LogStatus::Stalled, 9);
    let change = SnapshotChange::Restore { batch: all(&map), saved: a };
    apply(&mut map, Command::Snapshot { by, change });
    assert!(!map.holds_no_slots(by) && map.needs_files_of(a) && map.needs_files_of(b));
    (map, [a, b], by)
}

#[test]
fn slots_that_were_restored_without_a_log_return_from_the_same_files() {
    let (mut map, [saved, _], mut last) = with_sources();
    for _ in 0..2 {
        let by = start_with(&mut map, "a", |_| {});
        assert_eq!(next_files(&map), Some(saved));
        assert!(!map.needs_files_of(last), "its log lacks the slots");
        report(&mut map, by, LogStatus::Starting, 0);
        let change = SnapshotChange::Restore { batch: all(&map), saved };
        apply(&mut map, Command::Snapshot { by, change });
        assert_eq!(map.reserves().len(), 2);
        last = by;
    }
}

#[test]
fn other_source_is_tried_if_the_files_of_the_first_are_gone() {
    let (mut map, [a, b], _) = with_sources();
    let by = start_with(&mut map, "a", |_| {});
    let change = SnapshotChange::Forfeit { batch: all(&map), saved: a };
    apply(&mut map, Command::Snapshot { by, change });
    return_with_log(&mut map, "b", b);
    assert_eq!(next_files(&map), Some(b));
}

#[test]
fn sources_are_needed_only_until_the_slots_have_a_current_log() {
    let (mut map, sources, by) = with_sources();
    report(&mut map, by, LogStatus::Current, 10);
    assert!(!sources.into_iter().any(|source| map.needs_files_of(source)));
    start_with(&mut map, "a", |_| {});
    assert_eq!(next_files(&map), Some(by));
}

#[cfg(ringhold_mutants)]
#[test]
fn each_rule_for_reserves_is_needed() {
    use crate::testing::mutants::{Rule, fails_within};

    fn last_log_leaves(_seed: u64) {
        with_reserve();
    }
    fails_within(10, Rule::LogReserve, last_log_leaves);
}
