//! Tests of when the scheduler returns a slot as due.

use ringhold_types::time::Instant;

use super::{NextCheck, POLL_PERIOD_TICKS, Scheduler};

#[test]
fn fenced_slots_are_not_due_until_the_earliest_fence_ends() {
    let mut scheduler = Scheduler::new(100);
    scheduler.fence(3, Instant(10));
    scheduler.fence(4, Instant(20));
    assert!((0..=10).all(|at| scheduler.due(Instant(at)).is_empty()));
    assert_eq!(scheduler.due(Instant(11)), [3, 4]);
    scheduler.reschedule(3, NextCheck::OnWake);
    scheduler.fence(4, Instant(20));
    assert!((11..=20).all(|at| scheduler.due(Instant(at)).is_empty()));
    scheduler.wake(4);
    assert_eq!(scheduler.due(Instant(20)), [4], "a woken slot is due despite its fence");
    scheduler.fence(4, Instant(20));
    assert_eq!(scheduler.due(Instant(21)), [4]);
}

#[test]
fn waiting_slots_are_due_every_fifth_tick_and_urgent_ones_always() {
    let mut scheduler = Scheduler::new(200);
    (0..200).for_each(|idx| scheduler.wake(idx));
    assert_eq!(scheduler.due(Instant(0)).len(), 200, "all slots were just woken");
    let next = |idx: usize| match idx {
        7 => NextCheck::OnWake,
        _ if idx.is_multiple_of(10) => NextCheck::Tick,
        _ => NextCheck::Poll,
    };
    (0..200).for_each(|idx| scheduler.reschedule(idx, next(idx)));
    let mut seen = [0; 200];
    for _ in 0..POLL_PERIOD_TICKS {
        for idx in scheduler.due(Instant(0)) {
            seen[idx] += 1;
            scheduler.reschedule(idx, next(idx));
        }
    }
    for (idx, &seen) in seen.iter().enumerate() {
        let expected = match next(idx) {
            NextCheck::OnWake => 0,
            NextCheck::Poll => 1,
            NextCheck::Tick => POLL_PERIOD_TICKS,
        };
        assert_eq!(seen, expected, "{idx}");
    }
}

#[test]
fn tick_after_an_idle_period_polls_all_waiting_slots() {
    let mut scheduler = Scheduler::new(200);
    (0..200).for_each(|idx| scheduler.await_reply(idx));
    let now = Instant(0).after(crate::timing::HEARTBEAT_PERIOD);
    assert_eq!(scheduler.due(now), Vec::from_iter(0..200));
}
