//! Tests that the simulator finds bugs: the correct register passes, and each flawed one is caught.

use ringhold_sim::runner::run;
use ringhold_sim::selftest::ENTRIES;
use ringhold_sim::swarm::Overrides;
use ringhold_sim::system::SystemEntry;

/// Maximum number of seeds needed to catch a flawed register.
const SEEDS_MAX: u64 = 100;

fn entry(name: &str) -> SystemEntry {
    ENTRIES.into_iter().find(|entry| entry.name == name).expect("the system is registered")
}

/// Asserts that a flawed register produces one of these anomaly kinds within [`SEEDS_MAX`] seeds.
fn assert_caught(name: &str, kinds: &[&str]) {
    let entry = entry(name);
    let found = (0..SEEDS_MAX).find(|&seed| {
        let anomaly = run(&entry, seed, &Overrides::default(), false).anomaly;
        anomaly.is_some_and(|anomaly| kinds.contains(&anomaly.kind))
    });
    assert!(found.is_some(), "{name} produced none of {kinds:?}");
}

#[test]
fn correct_register_passes() {
    let entry = entry("register");
    let mut done = 0;
    for seed in 0..30 {
        let report = run(&entry, seed, &Overrides::default(), false);
        assert_eq!(report.anomaly, None, "seed {seed}");
        done += report.operations[1];
    }
    assert!(done > 50_000, "only {done} operations completed");
}

#[test]
fn acknowledging_before_replicating_is_caught() {
    assert_caught("register-acks-early", &["not-linearizable"]);
}

#[test]
fn reading_from_any_node_is_caught() {
    assert_caught("register-reads-anywhere", &["not-linearizable"]);
}

#[test]
fn losing_acknowledged_writes_is_caught() {
    assert_caught("register-forgets", &["not-linearizable"]);
}

#[test]
fn split_brain_is_caught() {
    assert_caught("register-split-brain", &["not-linearizable"]);
}

#[test]
fn using_an_expired_lease_after_a_pause_is_caught() {
    assert_caught("register-stale-lease", &["not-linearizable"]);
}
