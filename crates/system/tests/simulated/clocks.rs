//! Wrong and stepping wall clocks, judged by the replies that a client gets.

use ringhold_sim::machine::HostId;
use ringhold_sim::scenario::{START_MS, Scenario};

const HOUR_MS: i64 = 3_600_000;

#[test]
fn single_node_follows_steps_at_once_and_keeps_remaining_times() {
    let mut scenario = Scenario::start(&[0]);
    scenario.write(0);
    scenario.each(0, "SET KEY:short v PX 10");
    let mut error_ms = 0;
    for step_ms in [HOUR_MS, -2 * HOUR_MS, HOUR_MS] {
        scenario.step_clock(0, step_ms);
        error_ms += step_ms;
        scenario.check(0, error_ms);
        scenario.expect(0, "EXISTS KEY:short", 0);
    }
}

#[test]
fn node_that_boots_in_1970_expires_keys_on_time() {
    let error_ms = 30 * 24 * HOUR_MS - START_MS;
    let mut scenario = Scenario::start(&[error_ms]);
    scenario.write(0);
    scenario.step_clock(0, -error_ms);
    scenario.check(0, 0);
}

#[test]
fn node_with_a_wrong_clock_joins_and_takes_over_slots() {
    for error_ms in [HOUR_MS, -HOUR_MS] {
        let mut scenario = Scenario::start(&[0, 0, error_ms]);
        scenario.write(0);
        scenario.run(12_000);
        assert!(scenario.primary_count(2) > 50);
        (0..3).for_each(|host| scenario.check(host, 0));
        // Deadlines that the wrong node sets are right on the others.
        scenario.write(2);
        scenario.world.kill(HostId(2));
        scenario.run(5000);
        scenario.check(0, 0);
    }
}

#[test]
fn clock_that_steps_on_a_running_member_has_no_effect() {
    for step_ms in [HOUR_MS, -HOUR_MS] {
        let mut scenario = Scenario::start(&[0; 3]);
        scenario.run(12_000);
        scenario.write(0);
        scenario.step_clock(1, step_ms);
        scenario.check(1, 0);
        // With one right and one wrong clock left, the time stays as it was.
        scenario.world.kill(HostId(0));
        scenario.run(5000);
        scenario.check(2, 0);
    }
}

#[test]
fn clocks_are_corrected_one_after_another() {
    for error_ms in [HOUR_MS, -HOUR_MS] {
        let mut scenario = Scenario::start(&[error_ms; 3]);
        scenario.run(12_000);
        scenario.write(0);
        for (host, expected_ms) in (0..).zip([error_ms, 0, 0]) {
            scenario.step_clock(host, -error_ms);
            scenario.check(host, expected_ms);
        }
        // A restarted process begins with the corrected clock and adopts the cluster's.
        scenario.world.kill(HostId(0));
        scenario.run(2000);
        scenario.world.start(HostId(0));
        scenario.run(12_000);
        assert!(scenario.primary_count(0) > 50);
        scenario.check(0, 0);
    }
}
