//! `cargo xtask bench soak`: checks that three full nodes stay level and lose nothing.
//!
//! The nodes take rounds of a changing [`load`] and write scheduled [`backups`], while one database
//! [`moves`]. Between rounds, one, two or all nodes [`restart`]. The run fails if a write in the
//! [`ledger`] is lost, if a node exceeds the memory bound, or if the [`usage`] of a resource keeps
//! growing.

mod backups;
mod ledger;
mod load;
mod moves;
mod restart;
mod usage;

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::Cluster;
use serde_json::json;

use self::backups::Backups;
use self::ledger::Ledger;
use self::load::{Load, PHASES};
use self::moves::Moves;
use self::restart::{CRASH_OF_ALL, Restart, Restarts, STEADY_NODE};
use self::usage::{Meter, Usage};
use crate::report::{self, Topic, log_progress};
use crate::servers::build;

const NODE_COUNT: usize = 3;
const MEMORY: &str = "64MiB";
/// The documented bound for that limit, in MiB: 128 for an idle node and 128 KiB for each of its
/// 200 connections (docs/guide/limits.md), and an eighth of the limit for a backup that keeps up.
const RESIDENT_MIB_MAX: f64 = 128.0 + 25.0 + 8.0;

struct Soak {
    cluster: Cluster,
    clock: Clock,
    load: Load,
    ledger: Ledger,
    moves: Moves,
    backups: Backups,
    restarts: Restarts,
    rounds: Vec<Usage>,
    /// The most resident memory that any node has had, in MiB.
    peak_mib: f64,
}

/// Runs whole rounds until the time is up, and writes the report and the nodes' logs.
pub(crate) fn run(root: &Path, flags: &[&str]) -> anyhow::Result<()> {
    let (mut secs, mut pause_ms, mut binary) = (1800, 20, None);
    for pair in flags.chunks(2) {
        match *pair {
            ["--secs", count] => secs = count.parse().context("--secs")?,
            ["--pause-ms", count] => pause_ms = count.parse().context("--pause-ms")?,
            ["--binary", path] => binary = Some(path.to_owned()),
            _ => bail!("{}", crate::USAGE),
        }
    }
    let binary = binary.map_or_else(|| build(root), Ok)?;
    let duration = Duration::from_secs(secs);
    let mut soak = Soak::start(&binary, duration, Duration::from_millis(pause_ms))?;
    let table = soak.run_rounds(duration);
    soak.save_logs(&root.join("target/bench"))?;
    let text = format!("{}\n{}", table?, soak.summary()?);
    let topic = Topic { name: "soak", title: "Three full nodes with backups, moves and crashes" };
    let command = format!("cargo xtask bench soak {}", flags.join(" "));
    let figures = json!({ "rounds": usage::figures(&soak.rounds), "peak": soak.peak_mib });
    report::write(root, topic, &command, &text, &figures)?;
    soak.judge()
}

/// Returns the flags that give a node its data directory and backups.
fn node_flags(directory: &Path) -> Vec<String> {
    let mut flags = backups::flags(directory);
    flags.push(format!("--data-dir={}", directory.join("data").display()));
    flags
}

impl Soak {
    fn start(binary: &str, duration: Duration, pause: Duration) -> anyhow::Result<Self> {
        let memory = [MEMORY; NODE_COUNT];
        let cluster = Cluster::start_with(binary, None, &memory, node_flags, Clock::start())?;
        let ports = Vec::from_iter(cluster.client_addresses().iter().map(|it| it.resp.port()));
        Ok(Self {
            load: Load::connect(&ports, pause)?,
            ledger: Ledger::create(&cluster, &ports)?,
            moves: Moves::default(),
            backups: Backups::after_existing(&cluster)?,
            restarts: Restarts::within(duration),
            rounds: Vec::new(),
            peak_mib: 0.0,
            clock: Clock::start(),
            cluster,
        })
    }

    /// Returns a table with a row for each round.
    fn run_rounds(&mut self, duration: Duration) -> anyhow::Result<String> {
        let mut table = usage::table_head();
        log_progress(&table)?;
        while self.clock.now() < duration {
            let usage = self.run_round()?;
            let second = self.clock.now().as_secs();
            let restart = match self.restarts.take_due(self.clock.now()) {
                Some(restart) => self.restart(restart)?,
                None => String::new(),
            };
            let row = format!("| {second} | {usage} | {:.1} | {restart} |", self.peak_mib);
            log_progress(&row)?;
            write!(table, "\n{row}")?;
            self.rounds.push(usage);
        }
        let last = self.restart(CRASH_OF_ALL)?;
        Ok(format!("{table}\n\nAt the end: {last}.\n"))
    }

    fn run_round(&mut self) -> anyhow::Result<Usage> {
        let mut meter = Meter::start(&self.cluster, self.load.request_count)?;
        let port = self.cluster.client_addresses()[STEADY_NODE].resp.port();
        for phase in PHASES {
            self.load.run(phase, &mut self.ledger)?;
            self.moves.provoke(&self.cluster, port)?;
            self.backups.observe(&self.cluster)?;
            meter.sample(&self.cluster)?;
        }
        let usage = meter.finish(&self.cluster, self.load.request_count)?;
        self.peak_mib = self.peak_mib.max(usage::peak_mib(&self.cluster)?);
        self.ledger.check().context("after a round")?;
        Ok(usage)
    }

    /// Returns a description of the restart.
    fn restart(&mut self, restart: Restart) -> anyhow::Result<String> {
        let start = self.clock.now();
        let restarted = restart.run(&mut self.cluster, &mut self.ledger);
        restarted.with_context(|| format!("during the {restart}"))?;
        self.ledger.check().with_context(|| format!("after the {restart}"))?;
        self.load.reconnect()?;
        Ok(format!("{restart}, {:.1} s", (self.clock.now() - start).as_secs_f64()))
    }

    fn save_logs(&self, folder: &Path) -> anyhow::Result<()> {
        std::fs::create_dir_all(folder)?;
        for node in 0..NODE_COUNT {
            std::fs::copy(self.cluster.log(node), folder.join(format!("soak-n{node}.log")))?;
        }
        Ok(())
    }

    fn summary(&self) -> anyhow::Result<String> {
        let Load { request_count, failed_count, .. } = self.load;
        Ok(format!(
            "{request_count} requests, {failed_count} errors, {} backups, {} restarts, {}.\n\
             Ledger: {}. None is lost, apart from the last second before a crash of several nodes.\
             \n\n{}",
            self.backups.count(),
            self.restarts.count(),
            self.moves,
            self.ledger.outcomes,
            usage::trends(&self.rounds)?
        ))
    }

    /// Fails with every check that the run has missed.
    fn judge(&self) -> anyhow::Result<()> {
        let verdicts = [
            self.judge_peak(),
            usage::judge(&self.rounds),
            self.backups.judge(&self.cluster, self.clock.now()),
            self.ledger.outcomes.judge(),
            self.moves.judge(),
            self.load.judge(),
        ];
        let failures = verdicts.into_iter().filter_map(Result::err);
        let failures = Vec::from_iter(failures.map(|error| format!("{error:#}")));
        ensure!(failures.is_empty(), "{}", failures.join("; "));
        Ok(())
    }

    fn judge_peak(&self) -> anyhow::Result<()> {
        let peak = self.peak_mib;
        ensure!(
            peak <= RESIDENT_MIB_MAX,
            "{peak:.1} MiB exceed the bound of {RESIDENT_MIB_MAX} MiB"
        );
        Ok(())
    }
}
