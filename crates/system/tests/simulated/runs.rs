//! Whole runs of the simulator.

use ringhold_sim::faults::{FaultKind, KindSet};
use ringhold_sim::minimize::{flags, minimize};
use ringhold_sim::runner::run;
use ringhold_sim::seeds::parse;
use ringhold_sim::selftest::ENTRIES;
use ringhold_sim::swarm::{Mode, Overrides};

#[test]
fn seed_is_deterministic() {
    for seed in 0..6 {
        let run = || run(&ENTRIES[0], seed, &Overrides::default(), false);
        let (one, other) = (run(), run());
        assert_eq!(one.digest, other.digest, "seed {seed}");
        assert_eq!(one.counts, other.counts, "seed {seed}");
    }
}

#[test]
fn cluster_passes_with_one_fault_at_a_time() {
    for seed in 0..3 {
        let mode = Some(Mode::OneAtATime);
        let overrides = Overrides { duration_ms: Some(4_000), mode, ..Overrides::default() };
        let run = || run(&ringhold_sim::cluster::ENTRIES[0], seed, &overrides, false);
        let report = run();
        assert!(report.anomaly.is_none(), "seed {seed}: {:?}", report.anomaly);
        assert!(report.operations[1] > 200, "seed {seed}: clients must make progress");
        assert!(seed > 0 || report.digest == run().digest, "a seed must be deterministic");
    }
}

#[test]
fn cut_link_does_not_stall_clients() {
    let system = ringhold_sim::cluster::ENTRIES.iter().find(|it| it.name == "cluster-one-link");
    let (system, mut relays) = (system.expect("the system exists"), 0);
    for seed in 0..6 {
        let mode = Some(Mode::OneAtATime);
        let overrides = Overrides { duration_ms: Some(12_000), mode, ..Overrides::default() };
        let report = run(system, seed, &overrides, false);
        assert!(report.anomaly.is_none(), "seed {seed}: {:?}", report.anomaly);
        relays += report.coverage.of("relay.started");
    }
    assert!(relays > 0, "some cut must last long enough to use a relay");
}

#[test]
fn slow_nodes_do_not_trigger_a_relay() {
    let slow = [FaultKind::Pause, FaultKind::PauseWithinStep, FaultKind::LateTicks];
    let kinds = FaultKind::ALL.into_iter().filter(|kind| !slow.contains(kind));
    let without = KindSet::of(&kinds.collect::<Vec<_>>());
    let (duration_ms, mode) = (Some(12_000), Some(Mode::Chaos));
    let overrides = Overrides { without, duration_ms, mode, ..Overrides::default() };
    let reports = (0..).map(|seed| {
        let report = run(&ringhold_sim::cluster::ENTRIES[0], seed, &overrides, false);
        assert!(report.anomaly.is_none(), "seed {seed}: {:?}", report.anomaly);
        (seed, report)
    });
    let mut faults = 0;
    // Skip seeds with a planned slow link, which occurs regardless of the mix.
    for (seed, report) in reports.filter(|(_, it)| it.coverage.of("own.distant") == 0).take(10) {
        assert_eq!(report.coverage.of("relay.started"), 0, "seed {seed}");
        faults += slow.iter().map(|kind| report.coverage.of(kind.event())).sum::<u64>();
    }
    assert!(faults > 100, "only {faults} faults slowed a node");
}

#[test]
fn tracing_reports_faults_without_changing_the_run() {
    let plain = run(&ENTRIES[0], 3, &Overrides::default(), false);
    let traced = run(&ENTRIES[0], 3, &Overrides::default(), true);
    assert_eq!(plain.digest, traced.digest);
    assert!(plain.trace.is_empty());
    assert!(traced.trace.iter().any(|line| line.contains("fault: ")));
}

#[test]
fn minimized_seed_still_fails() {
    let entry = ENTRIES.iter().find(|entry| entry.name == "register-acks-early").unwrap();
    let fails = |seed: &u64| run(entry, *seed, &Overrides::default(), false).anomaly.is_some();
    let seed = (0..100).find(fails).unwrap();
    let minimized = minimize(entry, seed, &Overrides::default());
    assert_ne!(minimized, Overrides::default());
    let report = run(entry, seed, &minimized, false);
    assert!(report.anomaly.is_some());
    assert_eq!(minimize(entry, seed, &minimized), minimized, "minimization must be idempotent");
    let line = format!("{} {seed}{}", entry.name, flags(&minimized));
    let kept = parse(&line).unwrap();
    assert_eq!(kept[0].overrides, minimized, "the flags must round-trip: {line}");
}
