//! Kills and freezes nodes under client load. A short version of `cargo xtask bench failover`.

use std::time::Duration;

use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::Cluster;
use ringhold_blackbox::trial::{Fault, STALL_MAX, Trial};

use ringhold_testkit::Client;

use crate::server::{EXE, three_nodes};

/// Maximum time that a request waits for a slot's hand-over before it is rejected.
const HAND_OVER_WAIT_MAX: Duration = Duration::from_secs(1);
/// Number of keys, kept low because other tests share the machine.
const KEYS: usize = 12;

#[test]
fn acknowledged_writes_survive_any_killed_or_frozen_node() {
    let mut trial = Trial::start(EXE, KEYS, false).unwrap();
    let pause = Fault::Pause(Duration::from_millis(400));
    for (victim, fault) in [(0, Fault::Kill), (1, Fault::Stop), (2, Fault::Kill), (0, pause)] {
        let round = trial.round(victim, fault).unwrap_or_else(|error| panic!("{error:#}"));
        let longest = round.waits.iter().map(|waits| waits.during.max(waits.after)).max();
        assert!(longest < Some(STALL_MAX), "{fault:?} {round:#?}");
    }
}

#[test]
fn pipelines_on_a_surviving_node_run_exactly_once_through_a_kill() {
    let mut nodes = three_nodes(&[]);
    let mut client = Client::connect(&nodes[0].resp);
    let pipeline = String::from_iter((0..100).map(|idx| format!("INCR k{idx}\r\nGET k{idx}\r\n")));
    for round in 1..=20 {
        client.send(pipeline.as_str());
        if round == 10 {
            nodes[2].kill();
        }
        for _ in 0..100 {
            assert_eq!((client.line(), client.bulk()), (format!(":{round}"), round.to_string()));
        }
    }
}

#[test]
fn five_and_seven_node_clusters_become_healthy() {
    for count in [5, 7] {
        let program = EXE;
        let cluster = Cluster::start(program, None, &vec!["64MiB"; count], Clock::start());
        drop(cluster.unwrap_or_else(|error| panic!("{count}: {error:#}")));
    }
}

#[test]
fn rebalance_follows_its_plan_without_failed_requests() {
    let mut trial = Trial::start(EXE, KEYS, false).unwrap();
    for weight in [3, 1] {
        let done = trial.rebalance(weight).unwrap_or_else(|error| panic!("{error:#}"));
        assert!(done.planned > 0 && done.outcome.succeeded > 0, "{done:?}");
        assert_eq!((done.moved, done.left), (done.planned, 0), "{done:?}");
        assert_eq!((done.outcome.refused, done.outcome.failed), (0, 0), "{done:?}");
        assert!(done.outcome.longest_stall < HAND_OVER_WAIT_MAX, "{done:?}");
    }
}
