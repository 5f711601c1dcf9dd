//! The `sim` command. It runs seeds of a system, reports anomalies and prints the command that
//! reproduces each one.
//!
//! The exit code is 0 if no anomaly was found (or, for a deliberately flawed system, if one was), 1
//! otherwise, and 2 for a usage error. This crate must not depend on the `ringhold` crate, sockets
//! or real devices. Its only real clock, here, measures the speed of the simulation.
#![expect(clippy::print_stdout, reason = "the command prints its report to stdout")]

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use anyhow::{Context, bail};
use clap::Parser;
use ringhold_sim::coverage::CoverageSummary;
use ringhold_sim::faults::KindSet;
use ringhold_sim::minimize::{flags, minimize};
use ringhold_sim::runner::{Report, run};
use ringhold_sim::swarm::Rules;
use ringhold_sim::swarm::{Mode, Overrides, Values};
use ringhold_sim::system::SystemEntry;
use ringhold_sim::{cluster, seeds, selftest};

/// Number of seeds between progress lines.
const SEEDS_PER_PROGRESS: u64 = 500;

/// Deterministic simulator for Ringhold: runs hosts, network, disks and clients from a seed.
#[derive(Debug, Parser)]
#[command(name = "sim", version)]
#[expect(clippy::struct_excessive_bools, reason = "flags")]
struct Args {
    /// System to simulate
    #[arg(long, default_value = "cluster")]
    system: String,
    /// List the available systems
    #[arg(long)]
    list: bool,
    /// Run a single seed
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run the seeds from A up to, but not including, B
    #[arg(long, value_name = "A..B", default_value = "0..100", value_parser = range)]
    seeds: (u64, u64),
    /// Run the regression seeds in this file instead of a range
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seed", "seeds"])]
    kept: Option<PathBuf>,
    /// Number of seeds to run in parallel
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    jobs: u32,
    /// Run each seed twice and check that both runs are identical
    #[arg(long)]
    twice: bool,
    /// Print the system, seed and trace digest of each run, to compare two builds
    #[arg(long)]
    digests: bool,
    /// Print every event
    #[arg(long)]
    trace: bool,
    /// Minimize each failing seed
    #[arg(long)]
    minimize: bool,
    /// Stop after this many anomalies (default: run all seeds)
    #[arg(long)]
    anomalies_max: Option<u64>,
    /// Stop after this many seeds have met the size requirements, and fail if the range has fewer.
    /// Coverage then includes only those seeds
    #[arg(long, value_name = "SEEDS")]
    counted: Option<u64>,
    /// Fail if an event required by the system occurs in too few seeds
    #[arg(long)]
    coverage: bool,
    /// Disable each of these protocol rules (or `all`) in turn, and report how many seeds it takes
    /// to detect that. Requires a build with `--cfg ringhold_mutants`
    #[arg(long, value_name = "RULES", value_delimiter = ',')]
    mutants: Vec<String>,
    /// Comma-separated fault kinds to disable
    #[arg(long, value_parser = kinds)]
    without: Option<KindSet>,
    /// Length of the fault injection period, in simulated milliseconds
    #[arg(long)]
    duration_ms: Option<u64>,
    /// What the clients of a cluster store
    #[arg(long, value_enum, default_value_t)]
    values: Values,
    /// Which keys a cluster keeps together
    #[arg(long, value_enum, default_value_t)]
    rules: Rules,
    /// Number of nodes, instead of a random number from the system's range
    #[arg(long, value_parser = clap::value_parser!(u32).range(3..=1000))]
    nodes: Option<u32>,
    /// Number of clients
    #[arg(long)]
    clients: Option<u32>,
    /// Fault mode: `one` (one fault at a time) or `chaos` (overlapping faults)
    #[arg(long, value_parser = mode)]
    mode: Option<Mode>,
}

fn range(text: &str) -> Result<(u64, u64), String> {
    let ends = text.split_once("..").ok_or("expected a range such as 0..100")?;
    let number = |text: &str| text.parse().map_err(|_| format!("`{text}` is not a number"));
    Ok((number(ends.0)?, number(ends.1)?))
}

fn kinds(text: &str) -> Result<KindSet, String> {
    seeds::kinds(text).ok_or_else(|| format!("`{text}` contains an unknown fault kind"))
}

fn mode(text: &str) -> Result<Mode, String> {
    seeds::mode(text).ok_or_else(|| "expected `one` or `chaos`".to_owned())
}

fn main() -> anyhow::Result<ExitCode> {
    let args = Args::parse();
    if args.list {
        for entry in entries() {
            println!("{:<24} {}", entry.name, entry.description);
        }
        return Ok(ExitCode::SUCCESS);
    }
    if !args.mutants.is_empty() {
        let is_success = run_mutants(&args)?;
        return Ok(if is_success { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    let is_success = match &args.kept {
        Some(path) => run_regression_seeds(path, &args)?,
        None => run_range(&args)?,
    };
    Ok(if is_success { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns all systems that `--system` can select.
fn entries() -> impl Iterator<Item = SystemEntry> {
    cluster::ENTRIES
        .into_iter()
        .chain([
            cluster::restarts::ENTRY,
            cluster::restarts::snapshots::ENTRY,
            cluster::restarts::stops::ENTRY,
            cluster::restarts::growth::ENTRY,
            cluster::restarts::disks::ENTRY,
            cluster::restarts::firewalls::ENTRY,
        ])
        .chain(selftest::ENTRIES)
}

fn entry_of(name: &str) -> anyhow::Result<SystemEntry> {
    let entry = entries().find(|entry| entry.name == name);
    entry.with_context(|| {
        format!("unknown system `{name}`: use --list to show the available systems")
    })
}

/// Runs the regression seeds. Returns whether all correct systems passed and all flawed ones were
/// caught.
fn run_regression_seeds(path: &PathBuf, args: &Args) -> anyhow::Result<bool> {
    let text = std::fs::read_to_string(path).with_context(|| format!("{}", path.display()))?;
    let kept = match seeds::parse(&text) {
        Ok(kept) => kept,
        Err((line, reason)) => bail!("{}:{line}: {reason}", path.display()),
    };
    let entries = kept.iter().map(|it| entry_of(&it.system)).collect::<Result<Vec<_>, _>>()?;
    let (queue, is_success) = (Mutex::new(kept.iter().zip(&entries)), Mutex::new(true));
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || {
        while let Some((one, entry)) = next() {
            let report = run(entry, one.seed, &one.overrides, args.trace);
            let mut is_success = is_success.lock().unwrap_or_else(PoisonError::into_inner);
            report.trace.iter().for_each(|line| println!("{line}"));
            if report.anomaly.is_none() != entry.is_correct {
                *is_success = false;
                println!("regression seed {} of {}: unexpected result", one.seed, one.system);
                print_anomaly(entry, one.seed, &one.overrides, &report);
            }
        }
    };
    std::thread::scope(|scope| (0..args.jobs).for_each(|_| drop(scope.spawn(work))));
    let is_success = is_success.into_inner().unwrap_or_else(PoisonError::into_inner);
    println!(
        "{} regression seeds, {}",
        kept.len(),
        if is_success { "all as expected" } else { "some with unexpected results" }
    );
    Ok(is_success)
}

/// Aggregated results of a range of seeds.
#[derive(Debug, Default)]
struct Totals {
    seeds: u64,
    anomalies: u64,
    /// Failing seeds by anomaly kind.
    kinds: BTreeMap<&'static str, BTreeSet<u64>>,
    /// Number of seeds that met the size requirements, in one-at-a-time mode and in chaos mode.
    counted: [u64; 2],
    counted_s: f64,
    /// Number of seeds that did not count, by reason.
    uncounted: BTreeMap<&'static str, u64>,
    operations: [usize; 2],
    frames: u64,
    events: u64,
    simulated_s: f64,
    coverage: CoverageSummary,
    /// Number of seeds whose second run differed from the first.
    nondeterministic: u64,
}

impl Totals {
    fn counted(&self) -> u64 {
        self.counted.iter().sum()
    }

    fn add(&mut self, seed: u64, report: &Report, args: &Args) {
        self.seeds += 1;
        self.operations[0] += report.operations[0];
        self.operations[1] += report.operations[1];
        self.frames += report.counts.frames;
        self.events += report.counts.events;
        self.simulated_s += report.simulated.as_secs_f64();
        let shortfall =
            report.anomaly.as_ref().map_or_else(|| report.scale.shortfall(), |_| Some("anomaly"));
        if let Some(reason) = shortfall {
            *self.uncounted.entry(reason).or_default() += 1;
        } else {
            self.counted[usize::from(report.mode == Mode::Chaos)] += 1;
            self.counted_s += report.simulated.as_secs_f64();
        }
        if shortfall.is_none() || args.counted.is_none() {
            self.coverage.add(&report.coverage);
        }
        if let Some(anomaly) = &report.anomaly {
            self.anomalies += 1;
            self.kinds.entry(anomaly.kind).or_default().insert(seed);
        }
    }
}

fn overrides_of(args: &Args) -> Overrides {
    Overrides {
        without: args.without.unwrap_or_default(),
        duration_ms: args.duration_ms,
        nodes: args.nodes,
        clients: args.clients,
        values: args.values,
        rules: args.rules,
        mode: args.mode,
    }
}

/// Prints, for each disabled rule, the number of seeds needed to detect it. Returns whether all
/// were detected.
#[cfg(ringhold_mutants)]
fn run_mutants(args: &Args) -> anyhow::Result<bool> {
    use ringhold_cluster::testing::mutants::Rule;
    use ringhold_sim::mutants::detect;

    let (entry, overrides) = (entry_of(&args.system)?, overrides_of(args));
    // Panics are expected here and count as detections, so do not print them.
    std::panic::set_hook(Box::new(|_| {}));
    let mut are_all_detected = true;
    for &rule in Rule::ALL {
        let name = format!("{rule:?}");
        if !args.mutants.iter().any(|wanted| wanted == "all" || *wanted == name) {
            continue;
        }
        let seeds = args.seeds.0..args.seeds.1;
        match detect(&entry, &overrides, rule, seeds) {
            Some(detection) => println!(
                "| `{name}` | {} | `--system {}{}`: {} |\n{}",
                detection.seeds,
                entry.name,
                flags(&overrides),
                detection.anomaly.kind,
                detection.anomaly.text
            ),
            None => {
                are_all_detected = false;
                println!("| `{name}` | | |");
            }
        }
    }
    Ok(are_all_detected)
}

#[cfg(not(ringhold_mutants))]
fn run_mutants(_args: &Args) -> anyhow::Result<bool> {
    bail!("--mutants requires a build with `--cfg ringhold_mutants`")
}

#[expect(
    clippy::disallowed_methods,
    reason = "the speed of the simulation is measured in real time"
)]
fn run_range(args: &Args) -> anyhow::Result<bool> {
    let entry = entry_of(&args.system)?;
    let seeds = args.seed.map_or(args.seeds.0..args.seeds.1, |seed| seed..seed + 1);
    let overrides = overrides_of(args);
    install_panic_hook(&entry, &overrides);
    let begin = Instant::now();
    let (next, totals) = (AtomicU64::new(seeds.start), Mutex::new(Totals::default()));
    std::thread::scope(|scope| {
        for _ in 0..args.jobs {
            scope.spawn(|| run_next(&entry, &overrides, &next, seeds.end, &totals, args));
        }
    });
    let totals = totals.into_inner().unwrap_or_else(PoisonError::into_inner);
    print_totals(&entry, &totals, begin.elapsed().as_secs_f64());
    let missed = totals.coverage.unmet(match args.values {
        _ if args.rules == Rules::Random => cluster::coverage::MINIMUMS_MOVES,
        Values::Strings => (entry.make)().minimums(),
        Values::Caching => cluster::coverage::MINIMUMS_CACHING,
        Values::ReplicaReads => cluster::coverage::MINIMUMS_REPLICA_READS,
        Values::Transactions => cluster::cross_slot::MINIMUMS,
        Values::Messaging => cluster::coverage::MINIMUMS_MESSAGING,
        Values::Collections => cluster::coverage::MINIMUMS_COLLECTIONS,
    });
    for one in missed.iter().filter(|_| args.coverage) {
        match one.percent {
            0 => println!("event {} never occurred", one.event),
            percent => {
                println!("event {} occurred in fewer than {percent}% of the seeds", one.event);
            }
        }
    }
    let is_as_expected = (totals.anomalies == 0) == entry.is_correct;
    let is_covered = missed.is_empty() || !args.coverage;
    let unmet = args.counted.filter(|&wanted| totals.counted() < wanted);
    unmet.inspect(|wanted| println!("fewer than {wanted} seeds counted"));
    Ok(totals.nondeterministic == 0 && is_as_expected && is_covered && unmet.is_none())
}

/// Claims and runs seeds until `end` is reached, enough seeds have counted, or there are too many
/// anomalies.
fn run_next(
    entry: &SystemEntry,
    overrides: &Overrides,
    next: &AtomicU64,
    end: u64,
    totals: &Mutex<Totals>,
    args: &Args,
) {
    loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= end {
            return;
        }
        CURRENT_SEED.set(seed);
        let report = run(entry, seed, overrides, args.trace);
        let is_deterministic =
            !args.twice || run(entry, seed, overrides, false).digest == report.digest;
        let has_failed = report.anomaly.is_some() && entry.is_correct;
        let minimized = (has_failed && args.minimize).then(|| minimize(entry, seed, overrides));
        // Print under the lock, so that the output of different seeds does not interleave.
        let mut totals = totals.lock().unwrap_or_else(PoisonError::into_inner);
        report.trace.iter().for_each(|line| println!("{line}"));
        if args.digests {
            println!("digest {} {seed} {:016x}", entry.name, report.digest.0);
        }
        if !is_deterministic {
            totals.nondeterministic += 1;
            println!("seed {seed}: the second run differed from the first");
        }
        totals.add(seed, &report, args);
        if has_failed {
            print_anomaly(entry, seed, overrides, &report);
            minimized.iter().for_each(|minimized| {
                println!("minimized: {}", repro_command(entry, seed, minimized));
            });
        }
        if totals.seeds.is_multiple_of(SEEDS_PER_PROGRESS) {
            println!(
                "{} seeds, {} counted, {} anomalies",
                totals.seeds,
                totals.counted(),
                totals.anomalies
            );
        }
        if args.anomalies_max.is_some_and(|max| totals.anomalies >= max)
            || args.counted.is_some_and(|wanted| totals.counted() >= wanted)
        {
            next.store(end, Ordering::Relaxed);
        }
    }
}

fn print_anomaly(entry: &SystemEntry, seed: u64, overrides: &Overrides, report: &Report) {
    let Some(anomaly) = &report.anomaly else { return };
    println!("\nseed {seed}: {}: {}", anomaly.kind, anomaly.text);
    println!("mix:     {}", report.mix);
    println!("repeat:  {}", repro_command(entry, seed, overrides));
}

fn repro_command(entry: &SystemEntry, seed: u64, overrides: &Overrides) -> String {
    let flags = flags(overrides);
    format!(
        "cargo run --profile sim -p ringhold-sim -- --system {} --seed {seed}{flags}",
        entry.name
    )
}

fn print_totals(entry: &SystemEntry, totals: &Totals, real_s: f64) {
    for line in totals.coverage.lines() {
        println!("{line}");
    }
    let [invoked, done] = totals.operations;
    println!(
        "{}: {} seeds, {:.0} s simulated in {real_s:.1} s ({:.0} x), {invoked} operations ({done} \
         completed), {} frames, {} events",
        entry.name,
        totals.seeds,
        totals.simulated_s,
        totals.simulated_s / real_s,
        totals.frames,
        totals.events
    );
    let ([one, chaos], hours) = (totals.counted, totals.counted_s / 3600.0);
    println!(
        "{} seeds counted ({one} with one fault at a time, {chaos} in chaos mode), {hours:.2} \
         simulated hours",
        totals.counted()
    );
    for (reason, seeds) in &totals.uncounted {
        println!("{seeds} not counted: {reason}");
    }
    println!("{} anomalies", totals.anomalies);
    for (kind, seeds) in &totals.kinds {
        println!("{kind}: seeds {seeds:?}");
    }
}

thread_local! {
    /// The seed running on this thread, for the panic message.
    static CURRENT_SEED: Cell<u64> = const { Cell::new(0) };
}

/// Installs a panic hook that prints the command to reproduce the seed, because a panic aborts a
/// release build.
fn install_panic_hook(entry: &SystemEntry, overrides: &Overrides) {
    let before = std::panic::take_hook();
    let (entry, overrides) = (*entry, overrides.clone());
    std::panic::set_hook(Box::new(move |panic| {
        before(panic);
        let seed = CURRENT_SEED.get();
        println!("repeat:  {}", repro_command(&entry, seed, &overrides));
    }));
}
