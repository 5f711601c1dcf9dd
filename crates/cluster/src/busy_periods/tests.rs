//! Tests of the timeouts that busy periods extend.

use ringhold_types::id::Incarnation;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn at(millis: u64) -> Instant {
    Instant(0).after(Duration::from_millis(millis))
}

fn member(node: u32) -> Member {
    Member { node: NodeId(node), incarnation: Incarnation(1) }
}

/// Members 1 and 2 are busy from 1 s to 12.15 s, partly together, and member 1 again from 13 s to
/// 14.15 s.
fn periods() -> BusyPeriods {
    let busy = BusyPeriods::default();
    busy.record(member(1), 9 * SECOND, at(10_000));
    busy.record(member(2), 4 * SECOND, at(12_000));
    busy.record(member(1), SECOND, at(14_000));
    busy
}

#[test]
fn timeout_counts_only_the_time_in_which_no_member_is_busy() {
    let has_passed = |now| periods().has_passed(2 * SECOND, at(0), at(now));
    assert_eq!([5000, 14_299, 14_300].map(has_passed), [false, false, true]);
    assert!(periods().has_passed(SECOND, at(15_000), at(16_000)));
}

#[test]
fn timeout_of_a_pair_ignores_other_members_and_earlier_periods() {
    let has_passed = |node, since, now| {
        periods().has_passed_for([member(3), member(node)], SECOND, at(since), at(now))
    };
    assert_eq!([2, 4].map(|node| has_passed(node, 8000, 13_000)), [false, true]);
    assert!(has_passed(1, 1000, 14_000));
}

#[test]
fn timeout_ends_in_a_cluster_that_is_always_busy() {
    let (busy, end) = (BusyPeriods::default(), at(1000).after(EXTENSION_MAX));
    busy.record(member(1), 2 * EXTENSION_MAX, end);
    assert!(busy.has_passed(SECOND, at(0), end));
    assert!(!busy.has_passed(SECOND, at(1), end));
}
