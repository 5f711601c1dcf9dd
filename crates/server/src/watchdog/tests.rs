//! Tests of the verdicts on long rounds, with a scripted clock and kernel.

use super::*;

const ASLEEP: Option<ThreadStatus> = Some(ThreadStatus { is_asleep: true, cpu_ticks: 0 });
const RUNNABLE: Option<ThreadStatus> = Some(ThreadStatus { is_asleep: false, cpu_ticks: 0 });

/// Returns the seconds after which two threads in one round count as stuck, up to ten minutes.
/// Thread 0 sleeps, and `other` returns the status of thread 1.
fn stuck_after(other: impl Fn(&Watchdog, Instant) -> Option<ThreadStatus>) -> Option<u32> {
    let (watchdog, mut observer) = (Watchdog::new(2), Observer::default());
    (0..2).for_each(|idx| watchdog.begin(idx, Instant(0)));
    watchdog.rounds[1].thread_id.store(1, Relaxed);
    let stuck = (2..6000).find(|&count| {
        let now = Instant(0).after(SAMPLE_PERIOD * count);
        let status_of = |id| if id == 0 { ASLEEP } else { other(&watchdog, now) };
        observer.observe(&watchdog, now, status_of) != Activity::Busy { since: Instant(0) }
    });
    assert_eq!(observer.stuck().is_some(), stuck.is_some());
    stuck.map(|count| count / 10)
}

#[test]
fn threads_that_all_sleep_are_stuck_after_two_seconds() {
    assert_eq!(stuck_after(|_, _| ASLEEP), Some(2));
}

#[test]
fn thread_that_runs_or_waits_for_a_cpu_is_busy_for_five_minutes() {
    assert_eq!(stuck_after(|_, _| RUNNABLE), Some(300));
    assert_eq!(stuck_after(|_, _| None), Some(300));
    assert_eq!(
        stuck_after(|_, now| Some(ThreadStatus { is_asleep: true, cpu_ticks: now.0 })),
        Some(300)
    );
}

#[test]
fn round_of_many_batches_is_never_stuck() {
    let finish_batches = |watchdog: &Watchdog, _| {
        (0..2).for_each(|idx| watchdog.next_batch(idx));
        ASLEEP
    };
    assert_eq!(stuck_after(finish_batches), None);
}

#[test]
fn batch_of_many_long_requests_is_never_stuck_nor_is_a_thread_that_waits_for_it() {
    let finish_requests = |watchdog: &Watchdog, now: Instant| {
        watchdog.progress(1).store(now.since(Instant(0)).as_secs() / 60, Relaxed);
        RUNNABLE
    };
    assert_eq!(stuck_after(finish_requests), None);
}

#[test]
fn pause_of_the_whole_process_is_not_a_stuck_thread() {
    let (watchdog, mut observer) = (Watchdog::new(1), Observer::default());
    let mut observe = |after| observer.observe(&watchdog, Instant(0).after(after), |_| ASLEEP);
    watchdog.begin(0, Instant(0));
    assert_eq!(observe(BUSY_AFTER / 2), Activity::Responsive);
    assert_eq!(
        [BUSY_AFTER, 2 * RUN_TIME_MAX].map(&mut observe),
        [Activity::Busy { since: Instant(0) }; 2]
    );
    watchdog.end(0);
    assert_eq!(observe(2 * RUN_TIME_MAX), Activity::Responsive);
}
