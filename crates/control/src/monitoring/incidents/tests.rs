//! Tests when refusals and events count as a problem.

use super::*;

#[test]
fn refusals_count_until_they_are_old_or_requests_succeed_again() {
    let trickle = |count: u64| Vec::from_iter((1..=count).map(|it| (it * 10_000, it.min(6))));
    for (readings, is_refusing) in [
        (vec![(30, 21)], true),
        (vec![(4, 4)], false),
        (vec![(10_000, 99)], false),
        (vec![(30, 21); 20], true),
        (vec![(30, 21); READINGS_MAX], false),
        (vec![(30, 21), (100, 21), (200, 21)], false),
        (trickle(4), false),
        (trickle(10), true),
        (trickle(11), false),
    ] {
        let incidents = after("TRYAGAIN", &readings);
        assert_eq!(incidents.is_refusing(Cause::Cluster), is_refusing, "{readings:?}");
        assert!(!incidents.is_refusing(Cause::Memory));
    }
}

#[test]
fn refusals_without_a_wait_are_over_after_five_seconds() {
    let is_refusing = |count| after("OOM", &vec![(30, 21); count]).is_refusing(Cause::Memory);
    assert_eq!([5, 6].map(is_refusing), [true, false]);
}

/// Records `readings` of the requests, and of the errors with `code` among them.
fn after(code: &str, readings: &[(u64, u64)]) -> Incidents {
    let mut incidents = Incidents::default();
    for &(count, refusals) in [(0, 0)].iter().chain(readings) {
        let errors = [(code.into(), refusals), ("WRONGTYPE".into(), count)].into();
        let requests = Timed { count, slow_count: 0 };
        incidents.record(Instant(0), Totals { requests, errors, ..Totals::default() });
    }
    incidents
}

#[test]
fn event_is_reported_for_ten_minutes() {
    let (mut incidents, end) = (Incidents::default(), Instant(0).after(EVENT_REPORT_TIME));
    for (now, times) in [(Instant(0), vec![(Instant(0), 3)]), (end, vec![])] {
        let events = [(Event::LostWrite, 3)].into();
        incidents.record(now, Totals { events, ..Totals::default() });
        assert_eq!(Vec::from_iter(incidents.times_of(Event::LostWrite)), times);
    }
}
