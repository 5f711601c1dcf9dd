//! `cargo xtask bench backup`: the time of a backup on one node and on three, and its effect on the
//! latency of clients.

use std::fmt::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use ringhold_blackbox::clock::Clock;
use serde_json::{Value, json};

use crate::report::{self, median, verdict, with_spread};
use crate::servers::{Server, build, free_port};

const KEYS: u64 = 1_000_000;
/// The clients whose latency is measured.
const LOAD: &str = "--rate 5000 --read-share 0.9 --connections 20 --duration 5s";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the benchmark and writes the report.
pub(crate) fn run(root: &Path, flags: &[&str]) -> anyhow::Result<()> {
    let rounds: usize = match flags {
        [] => 5,
        ["--rounds", count] => count.parse().context("--rounds")?,
        _ => bail!("{}", crate::USAGE),
    };
    ensure!(rounds > 0, "--rounds must be at least 1");
    let (binary, mut figures) = (build(root)?, json!({}));
    let mut text = "| nodes | backup, s | under load, s | p99 alone, µs | p99 in a backup, µs | ratio (≤ 2) |\n|--:|--:|--:|--:|--:|--:|\n".to_owned();
    for node_count in [1, 3] {
        let (cluster, mut columns) =
            (Cluster::start(&binary, node_count)?, [const { Vec::new() }; 4]);
        for _ in 0..rounds {
            columns.iter_mut().zip(cluster.measure()?).for_each(|(column, it)| column.push(it));
        }
        let ratio = median(&columns[3]) / median(&columns[2]);
        let cells = Vec::from_iter(
            columns.iter().zip([2, 2, 0, 0]).map(|(it, decimals)| with_spread(it, decimals)),
        );
        writeln!(
            text,
            "| {node_count} | {} | {ratio:.1}: {} |",
            cells.join(" | "),
            verdict(ratio <= 2.0)
        )?;
        figures[node_count.to_string()] = json!(columns);
    }
    let topic = report::Topic { name: "backup", title: "Backup" };
    report::write(
        root,
        topic,
        &format!("cargo xtask bench backup --rounds {rounds}"),
        &text,
        &figures,
    )
}

struct Cluster<'a> {
    binary: &'a str,
    nodes: Vec<Server>,
}

impl<'a> Cluster<'a> {
    fn start(binary: &'a str, node_count: usize) -> anyhow::Result<Self> {
        let (mut cluster, mut join) = (Self { binary, nodes: Vec::new() }, String::new());
        for idx in 0..node_count {
            let (port, peer) = (free_port()?, free_port()?);
            let flags = format!(
                "serve --node n{idx} --http 127.0.0.1:0 --resp 127.0.0.1:{port} --resp-cluster \
                 127.0.0.1:0 --peer 127.0.0.1:{peer} --memory 1GiB --threads 1{join}"
            );
            cluster.nodes.insert(0, Server::start(binary, &flags, port, "resp", None)?);
            join = format!(" --join 127.0.0.1:{peer}");
            let is_ready =
                || cluster.command("node ready").output().ok().filter(|it| it.status.success());
            Clock::start().wait_for(START_TIMEOUT, is_ready).context("a node is not ready")?;
        }
        ensure!(
            cluster.command("balancer pause").output()?.status.success(),
            "cannot pause the balancer"
        );
        cluster.p99_us("--preload --pipeline 32 --duration 1s")?;
        Ok(cluster)
    }

    /// Returns the figures of one round, in the order of the table.
    fn measure(&self) -> anyhow::Result<[f64; 4]> {
        let (idle_s, alone_us, mut loaded_s) = (self.backup_s()?, self.p99_us(LOAD)?, Vec::new());
        std::thread::scope(|scope| {
            let clients = scope.spawn(|| self.p99_us(LOAD));
            while loaded_s.is_empty() || !clients.is_finished() {
                loaded_s.push(self.backup_s()?);
            }
            Ok([
                idle_s,
                median(&loaded_s),
                alone_us,
                clients.join().expect("the thread does not panic")?,
            ])
        })
    }

    fn backup_s(&self) -> anyhow::Result<f64> {
        let clock = Clock::start();
        let output = self.command("backup -").stdout(Stdio::null()).output()?;
        let text = String::from_utf8_lossy(&output.stderr);
        ensure!(text.contains(&format!("wrote {KEYS} entries")), "the backup failed: {text}");
        Ok(clock.now().as_secs_f64())
    }

    fn p99_us(&self, load: &str) -> anyhow::Result<f64> {
        let output =
            self.command(&format!("bench --json --keys {KEYS} --value-len 100 {load}")).output()?;
        ensure!(output.status.success(), "the clients failed: {output:?}");
        serde_json::from_slice::<Value>(&output.stdout)?["latency_us"]["p99"]
            .as_f64()
            .context("the report has no p99")
    }

    fn command(&self, args: &str) -> Command {
        let mut command = Command::new(self.binary);
        command
            .args(args.split(' '))
            .arg(format!("--endpoint=redis://127.0.0.1:{}", self.nodes[0].port));
        command
    }
}
