//! `cargo xtask bench messaging`: compares pub/sub and waiting clients on three Ringhold nodes with
//! a Valkey Cluster of three primaries.
//!
//! The clusters take turns in every case of every round, and ratios are computed within a round.
//! CPU time is the sum over a cluster's nodes. Every reply and message is checked byte for byte.

mod connection;
mod publish;
mod waiting;

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::Cluster;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;

use crate::report::{self, log_progress, stdout_of, with_spread};
use crate::servers::{Server, build, cpu_nanos, require, start_cluster_node};

const NODE_COUNT: usize = 3;
/// Timeout for a cluster to form, and for any reply.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A cluster under test.
struct Target {
    ports: Vec<u16>,
    pids: Vec<u32>,
    /// Whether the reply to `PUBLISH` includes the subscribers on other nodes.
    counts_remote_subscribers: bool,
}

impl Target {
    /// Returns the CPU time that all nodes have used so far, in µs.
    fn cpu_us(&self) -> anyhow::Result<f64> {
        self.pids.iter().map(|&pid| Ok(cpu_nanos(pid)? as f64 / 1e3)).sum()
    }
}

/// One figure of one round.
struct Row {
    name: &'static str,
    ringhold: f64,
    valkey: f64,
}

/// Runs the benchmark and writes the report.
pub(crate) fn run(root: &Path, flags: &[&str]) -> anyhow::Result<()> {
    let (mut round_count, mut idle_secs, mut binary) = (3, 1, None);
    for pair in flags.chunks(2) {
        match *pair {
            ["--rounds", count] => round_count = count.parse().context("--rounds")?,
            ["--idle-secs", count] => idle_secs = count.parse().context("--idle-secs")?,
            ["--binary", path] => binary = Some(path.to_owned()),
            _ => bail!("{}", crate::USAGE),
        }
    }
    ensure!(round_count > 0, "--rounds must be at least 1");
    ensure!(idle_secs > 0, "--idle-secs must be at least 1");
    require("valkey-server")?;
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let binary = binary.map_or_else(|| build(root), Ok)?;
    let ringhold = Cluster::start(&binary, None, &["256MiB"; NODE_COUNT], Clock::start())?;
    let valkey = start_valkey()?;
    let targets = [
        Target {
            ports: ringhold.client_addresses().iter().map(|node| node.resp.port()).collect(),
            pids: ringhold.pids(),
            counts_remote_subscribers: true,
        },
        Target {
            ports: valkey.iter().map(|server| server.port).collect(),
            pids: valkey.iter().map(Server::pid).collect(),
            counts_remote_subscribers: false,
        },
    ];
    let mut rounds = Vec::new();
    for number in 1..=round_count {
        rounds.push(round(&targets, Duration::from_secs(idle_secs))?);
        log_progress(&format!("finished round {number} of {round_count}"))?;
    }
    write_report(root, flags, &rounds)
}

fn start_valkey() -> anyhow::Result<Vec<Server>> {
    let servers = (0..NODE_COUNT).map(|_| start_cluster_node("valkey-server", ""));
    let servers = servers.collect::<anyhow::Result<Vec<Server>>>()?;
    let addresses: Vec<String> =
        servers.iter().map(|server| format!("127.0.0.1:{}", server.port)).collect();
    let mut create = vec!["--cluster-yes", "--cluster", "create"];
    create.extend(addresses.iter().map(String::as_str));
    let log = stdout_of("valkey-cli", &create)?;
    let is_ready = |server: &Server| {
        stdout_of("valkey-cli", &["-p", &server.port.to_string(), "cluster", "info"])
            .is_ok_and(|text| text.contains("cluster_state:ok"))
    };
    Clock::start()
        .wait_for(TIMEOUT, || servers.iter().all(is_ready).then_some(()))
        .with_context(|| format!("timed out waiting for Valkey Cluster to form: {log}"))?;
    Ok(servers)
}

fn round(targets: &[Target; 2], idle_window: Duration) -> anyhow::Result<Vec<Row>> {
    let mut rows = compare(targets, publish::LATENCY_NAMES, publish::latency)?;
    for (name, load) in publish::CPU_CASES {
        rows.extend(compare(targets, [name], |target| Ok([publish::cpu(target, load)?]))?);
    }
    rows.extend(compare(targets, waiting::NAMES, |target| waiting::cpu(target, idle_window))?);
    Ok(rows)
}

/// Takes a measurement on both clusters, and names its figures.
fn compare<const N: usize>(
    [ringhold, valkey]: &[Target; 2],
    names: [&'static str; N],
    measure: impl Fn(&Target) -> anyhow::Result<[f64; N]>,
) -> anyhow::Result<Vec<Row>> {
    let ours = measure(ringhold).with_context(|| format!("Ringhold failed in {names:?}"))?;
    let peer = measure(valkey).with_context(|| format!("Valkey failed in {names:?}"))?;
    Ok((0..N).map(|idx| Row { name: names[idx], ringhold: ours[idx], valkey: peer[idx] }).collect())
}

fn write_report(root: &Path, flags: &[&str], rounds: &[Vec<Row>]) -> anyhow::Result<()> {
    let mut text = String::from(
        "Latency and server CPU time per published message are in µs. Idle CPU time is in ms per \
         second.\n\n| | Ringhold | Valkey Cluster | Ratio |\n|---|--:|--:|--:|\n",
    );
    let mut figures = json!({});
    for (idx, Row { name, .. }) in rounds[0].iter().enumerate() {
        let column = |figure: fn(&Row) -> f64| -> Vec<f64> {
            rounds.iter().map(|rows| figure(&rows[idx])).collect()
        };
        let (ours, peer) = (column(|row| row.ringhold), column(|row| row.valkey));
        let ratio = with_spread(&column(|row| row.ringhold / row.valkey), 2);
        let cells = [&ours, &peer].map(|it| with_spread(it, 1)).join(" | ");
        writeln!(text, "| {name} | {cells} | {ratio} |")?;
        figures[name] = json!({ "ringhold": ours, "valkey": peer });
    }
    let command = [&["cargo xtask bench messaging"], flags].concat().join(" ");
    let topic = report::Topic { name: "messaging", title: "Messaging" };
    report::write(root, topic, &command, &text, &figures)
}
