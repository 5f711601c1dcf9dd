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
        let mut incidents = Incidents::default();
        for &(count, refusals) in [(0, 0)].iter().chain(&readings) {
            let errors = [("OOM".into(), refusals), ("WRONGTYPE".into(), count)].into();
            let requests = Timed { count, slow_count: 0 };
            incidents.record(Instant(0), Totals { requests, errors, ..Totals::default() });
        }
        assert_eq!(incidents.is_refusing(Cause::Memory), is_refusing, "{readings:?}");
        assert!(!incidents.is_refusing(Cause::Cluster));
    }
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
