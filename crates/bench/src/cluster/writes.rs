//! Compares the CPU cost of a replicated write with that of Valkey with one replica.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context, ensure};
use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::Cluster;
use ringhold_types::slot::Slot;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use serde_json::{Value, json};

use super::{cpu_time_us, trio};
use crate::client::{Client, Protocol};
use crate::report::{log_progress, median, stdout_of, verdict, with_spread};
use crate::servers::{Server, free_port, require};

/// Number of writes per round.
const WRITES: usize = 768_000;
/// Number of warm-up rounds. They insert new keys and are not counted.
const WARMUP_ROUNDS: usize = 2;
const CONNECTIONS: usize = 48;
const PIPELINE: usize = 16;
const VALUE_LEN: usize = 100;
/// Minimum ratio of Valkey's cost per replicated write to Ringhold's.
const COST_RATIO_MIN: f64 = 1.8;
/// The first case matches the setup of the single-node comparisons.
const CASES: [Case; 3] = [
    Case { keys: 1_000_000, is_pinned: true },
    Case { keys: 1_000_000, is_pinned: false },
    Case { keys: 100_000, is_pinned: false },
];

#[derive(Clone, Copy, Debug)]
struct Case {
    keys: usize,
    /// Whether all servers are pinned to one CPU and the load generator to another.
    is_pinned: bool,
}

/// Measures every case. Returns the report text and its figures.
pub(super) fn run(binary: &str, rounds: usize) -> anyhow::Result<(String, Value)> {
    require("valkey-server")?;
    let mut text = format!(
        "## Replicated writes\n\n`SET` of {VALUE_LEN} B over {CONNECTIONS} connections with a \
         pipeline depth of {PIPELINE}, {WRITES} writes per round. Figures are the CPU time of all \
         servers per write, as medians of {rounds} alternating rounds. Ringhold runs three nodes \
         with two replicas and acknowledges a write once both have it. Each write goes to its \
         primary, load measurement is on and the balancer is paused. Valkey runs a primary and a \
         replica and acknowledges before replicating.\n\n| keys | servers | ringhold, µs | valkey, \
         µs | valkey / ringhold | target: ≥ {COST_RATIO_MIN} |\n|--:|---|--:|--:|--:|---|\n"
    );
    let mut figures = Vec::new();
    for case @ Case { keys, is_pinned } in CASES {
        let [ours, theirs] = costs(binary, case, rounds)?;
        let ratios: Vec<f64> = theirs.iter().zip(&ours).map(|(their, our)| their / our).collect();
        let place = if is_pinned { "on one CPU" } else { "anywhere" };
        let (our, their, ratio) = (median(&ours), median(&theirs), with_spread(&ratios, 2));
        let verdict = verdict(median(&ratios) >= COST_RATIO_MIN);
        writeln!(text, "| {keys} | {place} | {our:.2} | {their:.2} | {ratio} | {verdict} |")?;
        figures.push(
            json!({ "keys": keys, "pinned": is_pinned, "ours_us": ours, "valkey_us": theirs }),
        );
    }
    Ok((text + "\n", figures.into()))
}

/// Returns the CPU time per write in µs, summed over all server processes, for each round: first
/// Ringhold's, then Valkey's.
fn costs(binary: &str, case: Case, rounds: usize) -> anyhow::Result<[Vec<f64>; 2]> {
    let anywhere = sched_getaffinity(None)?;
    // Child processes inherit the CPU affinity of the thread that starts them.
    let pin_to = |cpu| {
        let mut one = CpuSet::new();
        one.set(cpu);
        sched_setaffinity(None, if case.is_pinned { &one } else { &anywhere })
    };
    pin_to(0)?;
    let (cluster, valkey) = (trio(binary, Clock::start())?, valkey_pair()?);
    pin_to(1)?;
    let our_keys = owned_keys(&cluster, case.keys)?;
    let their_keys = [(valkey[0].port, (0..case.keys).map(key).collect())];
    let (mut ours, mut theirs) = (Writers::new(&our_keys)?, Writers::new(&their_keys)?);
    let (our_pids, their_pids) = (cluster.pids(), valkey.each_ref().map(Server::pid));
    let mut costs = [Vec::new(), Vec::new()];
    for round in 0..WARMUP_ROUNDS + rounds {
        let (our, their) = (ours.cost(&our_pids)?, theirs.cost(&their_pids)?);
        log_progress(&format!("replicated write: ringhold {our:.2} µs, valkey {their:.2} µs"))?;
        if round >= WARMUP_ROUNDS {
            costs[0].push(our);
            costs[1].push(their);
        }
    }
    sched_setaffinity(None, &anywhere)?;
    Ok(costs)
}

/// Starts a Valkey primary and its replica.
pub(super) fn valkey_pair() -> anyhow::Result<[Server; 2]> {
    let start = |extra_flags: &str| {
        let port = free_port()?;
        let flags = format!("--port {port} --bind 127.0.0.1 --save  --appendonly no{extra_flags}");
        Server::start("valkey-server", &flags, port, "resp", None)
    };
    let primary = start(" --repl-diskless-sync-delay 0")?;
    let extra_flags =
        format!(" --repl-diskless-load on-empty-db --replicaof 127.0.0.1 {}", primary.port);
    let replica = start(&extra_flags)?;
    let port = primary.port.to_string();
    let is_synced = || {
        let info = stdout_of("valkey-cli", &["-p", &port, "info", "replication"]).ok()?;
        info.contains("state=online").then_some(())
    };
    Clock::start()
        .wait_for(Duration::from_secs(30), is_synced)
        .context("timed out waiting for the Valkey replica to sync")?;
    Ok([primary, replica])
}

pub(super) fn key(number: usize) -> Vec<u8> {
    format!("key:{number:012}").into_bytes()
}

/// Returns the RESP port of each node and the keys for which it is the primary.
fn owned_keys(cluster: &Cluster, keys: usize) -> anyhow::Result<Vec<(u16, Vec<Vec<u8>>)>> {
    let map = cluster.request(0, "GET /v1/cluster", "")?;
    let runs = map["slots"].as_array().context("the cluster map has no slots")?;
    let nodes = map["nodes"].as_array().context("the cluster map has no nodes")?;
    let mut owned = Vec::new();
    for node in nodes {
        let address = node["resp"][0].as_str().context("a node has no RESP address")?;
        let port = address.rsplit(':').next().context("a RESP address has no port")?.parse()?;
        let is_owned = |key: &Vec<u8>| {
            let slot = u64::from(Slot::of_key(key).number());
            let is_in = |run: &Value| {
                run["first"].as_u64() <= Some(slot) && Some(slot) <= run["last"].as_u64()
            };
            runs.iter().any(|run| is_in(run) && run["primary"] == node["id"])
        };
        owned.push((port, (0..keys).map(key).filter(is_owned).collect()));
    }
    Ok(owned)
}

/// Connections that each write the keys of one server.
struct Writers<'k> {
    all: Vec<(Client, std::iter::Cycle<std::slice::Iter<'k, Vec<u8>>>)>,
}

impl<'k> Writers<'k> {
    fn new(servers: &'k [(u16, Vec<Vec<u8>>)]) -> anyhow::Result<Self> {
        let all = (0..CONNECTIONS).map(|number| {
            let (port, keys) = &servers[number % servers.len()];
            // Each connection starts at a different offset, so that two rounds write every key.
            let first = keys.len() * number / CONNECTIONS;
            let mut keys = keys.iter().cycle();
            keys.nth(first);
            Ok((Client::open(*port, Protocol::Resp)?, keys))
        });
        Ok(Self { all: all.collect::<anyhow::Result<_>>()? })
    }

    /// Runs one round of writes and returns the CPU time of `pids` per write, in µs.
    fn cost(&mut self, pids: &[u32]) -> anyhow::Result<f64> {
        let before = cpu_time_us(pids)?;
        for _ in 0..WRITES / (CONNECTIONS * PIPELINE) {
            for (client, keys) in &mut self.all {
                keys.take(PIPELINE).for_each(|key| client.set(key, &[b'v'; VALUE_LEN]));
                client.flush()?;
            }
            for (client, _) in &mut self.all {
                for _ in 0..PIPELINE {
                    ensure!(client.read_stored()?, "a write was rejected");
                }
            }
        }
        Ok((cpu_time_us(pids)? - before) / WRITES as f64)
    }
}
