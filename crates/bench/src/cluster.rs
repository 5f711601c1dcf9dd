//! `cargo xtask bench cluster`: measures the cost of forwarding and replication, the speed of
//! migration and its effect on client latency, and the propagation time of a new cluster map.

mod forwarding;
mod moves;
mod writes;

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::Cluster;
use serde_json::{Value, json};

use crate::report::{self, log_progress, median, verdict};
use crate::servers::{build, cpu_nanos};

const PARTS: [&str; 5] = ["forward", "set", "move", "latency", "map"];
const PROPAGATION_MAX_MS: f64 = 50.0;
/// Cluster sizes for the map propagation test. They cover a cluster in which every node votes, one
/// with non-voters, and one with five voters among more nodes.
const SIZES: [usize; 3] = [3, 5, 9];
/// Number of map changes to time.
const CHANGES: u64 = 50;

/// The part to run (all if `None`) and the number of rounds.
#[derive(Debug)]
pub(crate) struct Plan<'a> {
    part: Option<&'a str>,
    rounds: usize,
    /// The transfer rates of the `latency` part, in MiB/s.
    rates_mib: Vec<u64>,
}

impl<'a> Plan<'a> {
    pub(crate) fn parse(flags: &[&'a str]) -> anyhow::Result<Self> {
        let mut plan =
            Self { part: None, rounds: 5, rates_mib: moves::TRANSFER_RATES_MIB.to_vec() };
        for pair in flags.chunks(2) {
            match *pair {
                ["--part", part] if PARTS.contains(&part) => plan.part = Some(part),
                ["--rounds", count] => plan.rounds = count.parse().context("--rounds")?,
                ["--rate-mib", rate] => plan.rates_mib = vec![rate.parse().context("--rate-mib")?],
                _ => {
                    bail!("{}", crate::USAGE)
                }
            }
        }
        ensure!(plan.rounds > 0, "--rounds must be at least 1");
        Ok(plan)
    }
}

/// Runs the benchmark and writes the report.
pub(crate) fn run(root: &Path, plan: &Plan<'_>) -> anyhow::Result<()> {
    let binary = build(root)?;
    let (mut text, mut figures) = (String::new(), json!({}));
    let before = report::cpu_ticks()?;
    for name in PARTS {
        if plan.part.is_some_and(|part| part != name) {
            continue;
        }
        let (page, value) = match name {
            "forward" => forwarding::run(&binary, plan.rounds)?,
            "set" => writes::run(&binary, plan.rounds)?,
            "move" => moves::speed(&binary, plan.rounds)?,
            "latency" => moves::latency(&binary, plan.rounds, &plan.rates_mib)?,
            _ => map_propagation(&binary)?,
        };
        text.push_str(&page);
        figures[name] = value;
    }
    let after = report::cpu_ticks()?;
    let stolen = 100.0 * (after[1] - before[1]) as f64 / (after[0] - before[0]) as f64;
    writeln!(text, "CPU steal time: {stolen:.1} %.")?;
    let part = plan.part.map_or_else(String::new, |part| format!(" --part {part}"));
    let command = format!("cargo xtask bench cluster{part} --rounds {}", plan.rounds);
    let topic = plan.part.map_or_else(|| "cluster".to_owned(), |part| format!("cluster-{part}"));
    let topic = report::Topic { name: &topic, title: "Cluster" };
    report::write(root, topic, &command, &text, &figures)
}

/// Starts three nodes with the balancer paused. It would otherwise move slots in response to noise
/// on the shared machine.
fn trio(binary: &str, clock: Clock) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(binary, None, &["1GiB"; 3], clock)?;
    cluster.request(0, "PATCH /v1/cluster/balancer", r#"{"enabled":false}"#)?;
    Ok(cluster)
}

/// Returns the total CPU time of the processes in µs.
fn cpu_time_us(pids: &[u32]) -> anyhow::Result<f64> {
    pids.iter().map(|&pid| Ok(cpu_nanos(pid)? as f64 / 1e3)).sum()
}

/// Measures the time from a change request until every node has the resulting map.
fn map_propagation(binary: &str) -> anyhow::Result<(String, Value)> {
    let (mut rows, mut figures) = (String::new(), json!({}));
    for nodes in SIZES {
        let times = propagation_times(binary, nodes)?;
        let (middle, longest) = (median(&times), times.iter().copied().fold(0.0, f64::max));
        log_progress(&format!(
            "{nodes} nodes: a new map propagates in {middle:.1} ms (median), {longest:.1} ms \
             (maximum)"
        ))?;
        let verdict = verdict(longest < PROPAGATION_MAX_MS);
        writeln!(
            rows,
            "| {nodes} | {middle:.1} | {longest:.1} | < {PROPAGATION_MAX_MS}: {verdict} |"
        )?;
        figures[nodes.to_string()] = json!({ "median_ms": middle, "longest_ms": longest });
    }
    let text = format!(
        "## Map propagation\n\nTime in ms from a change request on one node until every node \
         reports the new map, over {CHANGES} changes. All nodes run on this machine. Each node is \
         polled every 5 ms over a new connection, which is included in the time.\n\n| nodes | \
         median | maximum | target |\n|--:|--:|--:|---|\n{rows}\n"
    );
    Ok((text, figures))
}

/// Returns the propagation time in ms of each map change in a cluster of `nodes` nodes.
fn propagation_times(binary: &str, nodes: usize) -> anyhow::Result<Vec<f64>> {
    let clock = Clock::start();
    let cluster = Cluster::start(binary, None, &vec!["64MiB"; nodes], clock)?;
    let mut times = Vec::new();
    for change in 0..CHANGES {
        clock.wait(Duration::from_millis(20));
        let idx = cluster.map_idx()?;
        let begin = clock.now();
        let rate = (64 << 20) + change + 1;
        cluster.request(0, "PATCH /v1/cluster", &format!("{{\"transfer_rate\":{rate}}}"))?;
        for node in 0..nodes {
            let has_new_map = || {
                let map = cluster.request(node, "GET /v1/cluster?slots=false", "").ok()?;
                (map["index"].as_u64() > Some(idx)).then_some(())
            };
            clock
                .wait_for(Duration::from_secs(5), has_new_map)
                .context("timed out waiting for a node to receive the new map")?;
        }
        times.push((clock.now() - begin).as_secs_f64() * 1e3);
    }
    Ok(times)
}
