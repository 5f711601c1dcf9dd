//! Kills, freezes and rebalances nodes under client load. A short version of
//! `cargo xtask bench failover`.
//!
//! These tests bound how long clients stall, and each keeps two cores busy. They therefore have a
//! binary of their own, and take turns.

#![cfg(test)]

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ringhold_blackbox::trial::{Fault, STALL_MAX, Trial};
use ringhold_testkit::server::exe;

/// Maximum time that a request may wait for a slot's hand-over.
const HAND_OVER_WAIT_MAX: Duration = Duration::from_secs(1);
/// Number of keys. Each has two clients, which share the machine with the nodes.
const KEYS: usize = 12;

static TURN: Mutex<()> = Mutex::new(());

#[test]
fn acknowledged_writes_survive_any_killed_or_frozen_node() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut trial = Trial::start(exe(), KEYS, false).unwrap();
    let pause = Fault::Pause(Duration::from_millis(400));
    for (victim, fault) in [(0, Fault::Kill), (1, Fault::Stop), (2, Fault::Kill), (0, pause)] {
        let round = trial.round(victim, fault).unwrap_or_else(|error| panic!("{error:#}"));
        let longest = round.waits.iter().map(|waits| waits.during.max(waits.after)).max();
        assert!(longest < Some(STALL_MAX), "{fault:?} {round:#?}");
    }
}

#[test]
fn rebalance_follows_its_plan_without_failed_requests() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut trial = Trial::start(exe(), KEYS, false).unwrap();
    for weight in [3, 1] {
        let done = trial.rebalance(weight).unwrap_or_else(|error| panic!("{error:#}"));
        assert!(done.planned > 0 && done.outcome.succeeded > 0, "{done:?}");
        assert_eq!((done.moved, done.left), (done.planned, 0), "{done:?}");
        assert_eq!((done.outcome.refused, done.outcome.failed), (0, 0), "{done:?}");
        assert!(done.outcome.longest_stall < HAND_OVER_WAIT_MAX, "{done:?}");
    }
}
