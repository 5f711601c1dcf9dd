//! Kills and freezes nodes under client load. A short version of `cargo xtask bench failover`.

use std::time::Duration;

use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::Cluster;
use ringhold_blackbox::trial::{Fault, STALL_MAX, Trial};

use crate::most_of_the_machine;

/// Maximum time that a request waits for a slot's hand-over before it is rejected.
const HOLD: Duration = Duration::from_secs(1);
/// Number of keys, kept low because other tests share the machine.
const KEYS: usize = 12;

#[test]
fn what_was_acknowledged_is_read_whichever_node_is_killed_or_frozen() {
    let _alone = most_of_the_machine();
    let mut trial = Trial::start(env!("CARGO_BIN_EXE_ringhold"), KEYS, false).unwrap();
    let pause = Fault::Pause(Duration::from_millis(400));
    for (victim, fault) in [(0, Fault::Kill), (1, Fault::Stop), (2, Fault::Kill), (0, pause)] {
        let round = trial.round(victim, fault).unwrap_or_else(|error| panic!("{error:#}"));
        let longest = round.waits.iter().map(|waits| waits.during.max(waits.after)).max();
        assert!(longest < Some(STALL_MAX), "{fault:?} {round:#?}");
    }
}

#[test]
fn clusters_of_five_and_of_seven_nodes_become_whole() {
    let _alone = most_of_the_machine();
    for count in [5, 7] {
        let program = env!("CARGO_BIN_EXE_ringhold");
        let whole = Cluster::start(program, None, &vec!["64MiB"; count], Clock::start());
        drop(whole.unwrap_or_else(|error| panic!("{count}: {error:#}")));
    }
}

#[test]
fn a_rebalance_moves_what_it_said_and_no_request_fails() {
    let _alone = most_of_the_machine();
    let mut trial = Trial::start(env!("CARGO_BIN_EXE_ringhold"), KEYS, false).unwrap();
    for weight in [3, 1] {
        let done = trial.rebalance(weight).unwrap_or_else(|error| panic!("{error:#}"));
        assert!(done.planned > 0 && done.outcome.answered > 0, "{done:?}");
        assert_eq!((done.moved, done.left), (done.planned, 0), "{done:?}");
        assert_eq!((done.outcome.refused, done.outcome.failed), (0, 0), "{done:?}");
        assert!(done.outcome.longest < HOLD, "{done:?}");
    }
}
