//! `cargo xtask bench balance`: measures the load balancer.
//!
//! It reports how evenly skewed loads are spread after a minute of balancing, client latency when
//! the set of hot keys changes, the throughput gained by serving a hot key from every node, and
//! evictions when only some nodes are short of memory.
//!
//! Each node runs in its own cgroup (v1) that limits it to a fraction of a CPU, so that three or
//! six nodes fit on a small machine.

mod memory;
mod shift;
mod spread;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::Cluster;
use ringhold_types::prng::Prng;
use ringhold_types::slot::Slot;
use serde_json::{Value, json};

use crate::client::{Client, Protocol};
use crate::report::{self, log_progress, median, verdict};
use crate::servers::build;

const KEYS: usize = 20_000;
const VALUE_LEN: usize = 100;
/// Offered requests per second. One request in `READS_PER_WRITE` is a write.
const RATE: usize = 100_000;
const READS_PER_WRITE: u64 = 100;
/// Interval at which clients check for a new cluster map.
const MAP_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of most popular keys that start out on the same node.
const HOT_KEYS: usize = 30;
/// Number of request batches per second.
const BATCHES: u32 = 500;
/// Time from a load change to the measurement.
const SETTLE: Duration = Duration::from_secs(55);
/// Number of latency samples, each lasting `SAMPLE_TIME`. The p99 of one sample depends on a few
/// batches, and a single disturbance slows many, so the median of several samples is used.
const SAMPLES: usize = 10;
const SAMPLE_TIME: Duration = Duration::from_secs(3);
/// Number of rounds in which two loads are compared. In each round they alternate `PHASES` times,
/// for `PHASE_LENGTH` each.
const ROUNDS: u32 = 21;
const PHASES: u32 = 4;
const PHASE_LENGTH: Duration = Duration::from_millis(500);
/// Maximum ratio of the p99 latency to the p99 under a uniform load.
const P99_RATIO_MAX: f64 = 1.2;
/// Maximum ratio of a node's load to its fair share. If whole slots cannot achieve that, the limit
/// is `OVER_BEST_MAX` times the best possible ratio.
const IMBALANCE_MAX: f64 = 1.15;
const OVER_BEST_MAX: f64 = 1.05;
/// CPU quota of each node, in thousandths of a CPU.
const CPU_QUOTA: u64 = 200;
/// CPU quota for latency measurements, in thousandths of a CPU. A node that exhausts its quota is
/// throttled for several milliseconds, so the quota must cover the requests that arrive in that
/// time.
const LATENCY_CPU_QUOTA: u64 = 300;

/// A benchmark part. Takes the path of the server binary and returns the report text and its
/// figures.
type Measurement = fn(&str) -> anyhow::Result<(String, Value)>;

/// Parses the flags and returns the selected part, or `None` for all parts.
pub(crate) fn parse<'a>(flags: &[&'a str]) -> anyhow::Result<Option<&'a str>> {
    match *flags {
        [] => Ok(None),
        ["--part", part @ ("load" | "shift" | "spread" | "memory")] => Ok(Some(part)),
        _ => bail!("usage: bench balance [--part load|shift|spread|memory]"),
    }
}

/// Runs the benchmark and writes the report.
pub(crate) fn run(root: &Path, part: Option<&str>) -> anyhow::Result<()> {
    let binary = build(root)?;
    let (mut text, mut figures) = (String::new(), json!({}));
    let parts = [
        ("load", loads as Measurement),
        ("shift", shift::measure),
        ("spread", spread::measure),
        ("memory", memory::measure),
    ];
    for (name, measure) in parts.into_iter().filter(|(name, _)| part.is_none_or(|it| it == *name)) {
        let (page, value) = measure(&binary)?;
        text.push_str(&page);
        figures[name] = value;
    }
    let topic = part.map_or_else(|| "balance".to_owned(), |part| format!("balance-{part}"));
    let flags = part.map_or_else(String::new, |part| format!(" --part {part}"));
    let topic = report::Topic { name: &topic, title: "Balance" };
    report::write(root, topic, &format!("cargo xtask bench balance{flags}"), &text, &figures)
}

/// A cluster whose nodes each have a CPU quota.
struct ThrottledCluster {
    cluster: Option<Cluster>,
    groups: Vec<PathBuf>,
}

impl ThrottledCluster {
    fn start(binary: &str, parts: &[u64], clock: Clock) -> anyhow::Result<Self> {
        let cluster = Cluster::start(binary, None, &vec!["128MiB"; parts.len()], clock)?;
        let mut throttled = Self { groups: Vec::new(), cluster: None };
        for (pid, part) in cluster.pids().into_iter().zip(parts) {
            let name = format!("/sys/fs/cgroup/cpu/ringhold-{pid}");
            let group = PathBuf::from(name);
            std::fs::create_dir_all(&group)
                .context("cannot create a cgroup: this benchmark needs cgroups v1 and root")?;
            throttled.groups.push(group.clone());
            // Use the smallest possible quota, 1 ms, and vary the period.
            std::fs::write(group.join("cpu.cfs_period_us"), (1_000_000 / part).to_string())?;
            std::fs::write(group.join("cpu.cfs_quota_us"), "1000")?;
            std::fs::write(group.join("cgroup.procs"), pid.to_string())?;
        }
        throttled.cluster = Some(cluster);
        Ok(throttled)
    }

    fn cluster(&self) -> anyhow::Result<&Cluster> {
        self.cluster.as_ref().context("the cluster is not running")
    }
}

impl Drop for ThrottledCluster {
    fn drop(&mut self) {
        // Stop the nodes first: a cgroup that contains a process cannot be removed.
        drop(self.cluster.take());
        self.groups.iter().for_each(|group| drop(std::fs::remove_dir(group)));
    }
}

fn key(number: usize) -> Vec<u8> {
    format!("key:{number:08}").into_bytes()
}

/// A key popularity distribution, stored as cumulative weights by rank.
struct Popularity(Vec<f64>);

impl Popularity {
    fn zipf(exponent: f64) -> Self {
        Self::of((1..=KEYS).map(|rank| (rank as f64).powf(-exponent)))
    }

    /// Creates a distribution in which `count` keys, each in a different slot, get 60 % of all
    /// requests.
    fn few(count: usize) -> Self {
        Self::of(
            (0..KEYS).map(|rank| if rank < count { KEYS as f64 * 1.5 / count as f64 } else { 1.0 }),
        )
    }

    fn of(parts: impl Iterator<Item = f64>) -> Self {
        let sum = |sum: &mut f64, part: f64| {
            *sum += part;
            Some(*sum)
        };
        Self(parts.scan(0.0, sum).collect())
    }

    /// Draws the rank of a key.
    fn draw(&self, prng: &mut Prng) -> usize {
        let at = prng.below(1 << 40) as f64 / (1u64 << 40) as f64 * self.0[KEYS - 1];
        self.0.partition_point(|sum| *sum <= at).min(KEYS - 1)
    }
}

/// One client per node, and the primary of each slot.
struct Clients<'c> {
    cluster: &'c Cluster,
    clients: Vec<Client>,
    primaries: Vec<usize>,
    /// Index of the map from which `primaries` was built.
    idx: Option<u64>,
}

impl<'c> Clients<'c> {
    fn new(cluster: &'c Cluster) -> anyhow::Result<Self> {
        let addresses = cluster.client_addresses();
        let clients =
            addresses.iter().map(|addresses| Client::open(addresses.resp.port(), Protocol::Resp));
        let clients = clients.collect::<anyhow::Result<_>>()?;
        let primaries = vec![0; usize::from(ringhold_types::slot::SLOTS)];
        let mut clients = Self { cluster, clients, primaries, idx: None };
        clients.refresh_map()?;
        Ok(clients)
    }

    /// Fetches the cluster map if it has changed, and returns whether it had. The index is checked
    /// first because the full map is expensive to serve for a node with a tenth of a CPU.
    fn refresh_map(&mut self) -> anyhow::Result<bool> {
        let idx = Some(self.cluster.map_idx()?);
        if idx == self.idx {
            return Ok(false);
        }
        let map = self.cluster.request(0, "GET /v1/cluster", "")?;
        let ids: Vec<&Value> =
            map["nodes"].as_array().into_iter().flatten().map(|it| &it["id"]).collect();
        for run in map["slots"].as_array().context("the cluster map has no slots")? {
            let bound = |name: &str| usize::try_from(run[name].as_u64().unwrap_or(0));
            let node = ids
                .iter()
                .position(|id| **id == run["primary"])
                .context("a slot's primary is not in the cluster map")?;
            self.primaries[bound("first")?..=bound("last")?].fill(node);
        }
        self.idx = idx;
        Ok(true)
    }

    /// Writes a value of `len` bytes to each key in the range.
    fn store(&mut self, numbers: Range<usize>, len: usize) -> anyhow::Result<()> {
        let (value, count) = (vec![b'v'; len], numbers.len());
        let stored =
            self.exchange(numbers, |client, key| client.set(key, &value), Client::read_stored)?;
        ensure!(stored == count, "a write was rejected");
        Ok(())
    }

    /// Counts the keys in the range that have a value.
    fn count(&mut self, numbers: Range<usize>) -> anyhow::Result<usize> {
        self.exchange(numbers, Client::get, |client| Ok(client.read_value()?.is_some()))
    }

    /// Pipelines one request per key to the key's primary, and counts the replies for which the
    /// reply callback returns true.
    fn exchange(
        &mut self,
        numbers: Range<usize>,
        send_request: impl Fn(&mut Client, &[u8]),
        read_reply: impl Fn(&mut Client) -> anyhow::Result<bool>,
    ) -> anyhow::Result<usize> {
        let mut pending = vec![0; self.clients.len()];
        for key in numbers.map(key) {
            let node = self.node_of(&key);
            send_request(&mut self.clients[node], &key);
            pending[node] += 1;
        }
        self.clients.iter_mut().try_for_each(Client::flush)?;
        let mut count = 0;
        for (client, pending) in self.clients.iter_mut().zip(pending) {
            for _ in 0..pending {
                count += usize::from(read_reply(client)?);
            }
        }
        Ok(count)
    }

    /// Returns the index of the key's primary.
    fn node_of(&self, key: &[u8]) -> usize {
        self.primaries[Slot::of_key(key).index()]
    }
}

/// A load generator that sends requests at a fixed rate, each to its key's primary.
struct LoadGenerator<'c> {
    clock: Clock,
    clients: Clients<'c>,
    /// Index of the primary of each key.
    nodes: Vec<usize>,
    prng: Prng,
}

impl<'c> LoadGenerator<'c> {
    fn new(cluster: &'c Cluster, clock: Clock) -> anyhow::Result<Self> {
        let mut clients = Clients::new(cluster)?;
        clients.store(0..KEYS, VALUE_LEN)?;
        let mut offer = Self { clock, clients, nodes: Vec::new(), prng: Prng::new(1) };
        offer.place();
        Ok(offer)
    }

    fn place(&mut self) {
        self.nodes = (0..KEYS).map(|number| self.clients.node_of(&key(number))).collect();
    }

    /// Returns the key numbers in order of popularity, with the first `HOT_KEYS` keys all on
    /// `node`.
    fn ranked(&self, node: usize) -> Vec<usize> {
        let its = (0..KEYS).filter(|number| self.nodes[*number] == node).take(HOT_KEYS);
        let mut ranked: Vec<usize> = its.collect();
        let others: Vec<usize> = (0..KEYS).filter(|number| !ranked.contains(number)).collect();
        ranked.extend(others);
        ranked
    }

    /// Calls [`LoadGenerator::run`] [`SAMPLES`] times, for [`SAMPLE_TIME`] each, and returns the
    /// median p99.
    fn median_p99(&mut self, popularity: &Popularity, keys: &[usize]) -> anyhow::Result<f64> {
        let looks = (0..SAMPLES).map(|_| self.run(popularity, keys, SAMPLE_TIME));
        Ok(median(&looks.collect::<anyhow::Result<Vec<_>>>()?))
    }

    /// Sends requests for `time` and returns the p99 batch latency in ms. Fails on the first error.
    fn run(
        &mut self,
        popularity: &Popularity,
        keys: &[usize],
        time: Duration,
    ) -> anyhow::Result<f64> {
        let mut took = Vec::new();
        self.offer(popularity, keys, time, &mut took)?;
        Ok(p99(took))
    }

    /// Sends requests for `time` and appends the latency of each batch, in ms, to `took`.
    fn offer(
        &mut self,
        popularity: &Popularity,
        keys: &[usize],
        time: Duration,
        took: &mut Vec<f64>,
    ) -> anyhow::Result<()> {
        let (begin, mut batches) = (self.clock.now(), 0);
        let mut polled_at = None;
        let per_batch = RATE / BATCHES as usize;
        while self.clock.now() - begin < time {
            let since = polled_at.map_or(MAP_POLL_INTERVAL, |at| self.clock.now() - at);
            if since >= MAP_POLL_INTERVAL {
                polled_at = Some(self.clock.now());
                if self.clients.refresh_map()? {
                    self.place();
                }
            }
            batches += 1;
            let clients = &mut self.clients.clients;
            let mut pending = vec![Vec::with_capacity(per_batch); clients.len()];
            for _ in 0..per_batch {
                let number = keys[popularity.draw(&mut self.prng)];
                let (node, is_write) = (self.nodes[number], self.prng.below(READS_PER_WRITE) == 0);
                match is_write {
                    true => clients[node].set(&key(number), &[b'w'; VALUE_LEN]),
                    false => clients[node].get(&key(number)),
                }
                pending[node].push(is_write);
            }
            let sent = self.clock.now();
            clients.iter_mut().try_for_each(Client::flush)?;
            for (client, pending) in clients.iter_mut().zip(pending) {
                for is_write in pending {
                    let is_ok = if is_write {
                        client.read_stored()?
                    } else {
                        client.read_value()?.is_some()
                    };
                    ensure!(is_ok, "a key is missing or a write was rejected");
                }
            }
            took.push((self.clock.now() - sent).as_secs_f64() * 1e3);
            let next = begin + Duration::from_secs(1) * batches / BATCHES;
            self.clock.wait(next.saturating_sub(self.clock.now()));
        }
        Ok(())
    }
}

/// Returns the 99th percentile.
fn p99(mut took: Vec<f64>) -> f64 {
    took.sort_by(f64::total_cmp);
    took[took.len() * 99 / 100]
}

/// Measures skewed loads on three and six nodes.
fn loads(binary: &str) -> anyhow::Result<(String, Value)> {
    let alike = [
        ("Zipf 0.99", Popularity::zipf(0.99)),
        ("Zipf 1.2", Popularity::zipf(1.2)),
        ("8 keys get 60 %", Popularity::few(8)),
    ];
    let half = [("Zipf 0.99, one node at half speed", Popularity::zipf(0.99))];
    let six = [("Zipf 0.99, six nodes", Popularity::zipf(0.99))];
    let cases: [(&[u64], &[_]); 3] = [
        (&[LATENCY_CPU_QUOTA; 3], &alike),
        (&[LATENCY_CPU_QUOTA, LATENCY_CPU_QUOTA, LATENCY_CPU_QUOTA / 2], &half),
        (&[LATENCY_CPU_QUOTA / 2; 6], &six),
    ];
    let (mut rows, mut figures) = (String::new(), json!({}));
    for (parts, loads) in cases {
        let clock = Clock::start();
        let throttled = ThrottledCluster::start(binary, parts, clock)?;
        let cluster = throttled.cluster()?;
        cluster.command(&["balancer", "set", "busy=0.001"])?;
        let mut baseline = LoadGenerator::new(cluster, clock)?;
        baseline.run(&Popularity::zipf(0.0), &baseline.ranked(0), SETTLE)?;
        cluster.command(&["balancer", "pause"])?;
        for (name, popularity) in loads {
            let (row, value) = measure_load(binary, parts, name, popularity, &mut baseline)?;
            rows.push_str(&row);
            figures[*name] = value;
        }
    }
    let text = format!(
        "## Skewed load\n\n*before* and *after* are the imbalance (the busiest node's load \
         divided by its weighted fair share) shortly after the load starts and {} s later. *best \
         possible* is the imbalance that the heaviest slot alone causes, or 1. The load is {RATE} \
         requests/s over {KEYS} keys, sent to each key's primary. One request in \
         {READS_PER_WRITE} is a write, and the {HOT_KEYS} most popular keys start on one node. Three \
         nodes get {} % of a CPU each, and six nodes half of that. No request failed.\n\nThe p99 \
         is over batches, {BATCHES} per second. *uniform* is the p99 of an identical cluster \
         under a uniform load. The two loads alternate every {} ms, so that noise on the machine \
         affects both. Figures are medians of {ROUNDS} rounds of {} s per load. These nodes are \
         lightly loaded, so the balancer's threshold is lowered to a thousandth of their CPU \
         (`busy=0.001`).\n\n| load | before | after | best possible | slots handed over | \
         failovers | p99, ms | uniform | ratio | target: ≤ {IMBALANCE_MAX} or {OVER_BEST_MAX} × best, and p99 ≤ \
         {P99_RATIO_MAX} × |\n|---|--:|--:|--:|--:|--:|--:|--:|--:|---|\n{rows}\n",
        SETTLE.as_secs(),
        LATENCY_CPU_QUOTA / 10,
        PHASE_LENGTH.as_millis(),
        (PHASE_LENGTH * PHASES).as_secs()
    );
    Ok((text, figures))
}

/// Measures one skewed load on a new cluster, alternating with a uniform load on a cluster of the
/// same size to compare p99. Returns the table row and the figures.
fn measure_load(
    binary: &str,
    parts: &[u64],
    name: &str,
    popularity: &Popularity,
    baseline: &mut LoadGenerator<'_>,
) -> anyhow::Result<(String, Value)> {
    let throttled = ThrottledCluster::start(binary, parts, baseline.clock)?;
    let cluster = throttled.cluster()?;
    cluster.command(&["balancer", "set", "busy=0.001"])?;
    let mut offer = LoadGenerator::new(cluster, baseline.clock)?;
    let (idx, keys) = (cluster.map_idx()?, offer.ranked(0));
    offer.run(popularity, &keys, Duration::from_secs(2))?;
    let before = imbalance(cluster)?;
    offer.run(popularity, &keys, SETTLE)?;
    let (after, best) = (imbalance(cluster)?, best_imbalance(cluster)?);
    // Each cluster is idle half of the time from here on. The balancer must not react to that.
    cluster.command(&["balancer", "pause"])?;
    let (even, alike) = (Popularity::zipf(0.0), baseline.ranked(0));
    let mut rounds = [Vec::new(), Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        let mut took = [Vec::new(), Vec::new()];
        for _ in 0..PHASES {
            offer.offer(popularity, &keys, PHASE_LENGTH, &mut took[0])?;
            baseline.offer(&even, &alike, PHASE_LENGTH, &mut took[1])?;
        }
        let [p99, even] = took.map(p99);
        rounds.iter_mut().zip([p99, even, p99 / even]).for_each(|(all, one)| all.push(one));
    }
    let [p99, even, ratio] = rounds.map(|all| median(&all));
    let failovers = cluster.slots_since(idx, "failover")?;
    let moved = cluster.slots_since(idx, "hand-over")?;
    let is_met = after <= IMBALANCE_MAX.max(best * OVER_BEST_MAX)
        && failovers == 0
        && ratio <= P99_RATIO_MAX;
    log_progress(&format!(
        "{name}: imbalance {before:.2} to {after:.2}, best possible {best:.2}; p99 {p99:.1} ms, \
         uniform {even:.1} ms, {ratio:.2} ×"
    ))?;
    let row = format!(
        "| {name} | {before:.2} | {after:.2} | {best:.2} | {moved} | {failovers} | {p99:.1} | {even:.1} | {ratio:.2} | {} |\n",
        verdict(is_met)
    );
    let figures = json!({ "before": before, "after": after, "best": best, "p99_ms": p99, "even_p99_ms": even });
    Ok((row, figures))
}

/// Returns the imbalance: the load of the busiest node divided by its fair share.
fn imbalance(cluster: &Cluster) -> anyhow::Result<f64> {
    let plan = cluster.request(0, "GET /v1/cluster/balancer/plan", "")?;
    plan["imbalance"].as_f64().context("the balancer plan has no imbalance")
}

/// Returns the lowest imbalance that any assignment of whole slots can reach.
fn best_imbalance(cluster: &Cluster) -> anyhow::Result<f64> {
    let load = cluster.request(0, "GET /v1/cluster/load?slots=1", "")?;
    let cpu = |row: &Value| row["cpu"].as_f64().unwrap_or(0.0);
    let nodes = load["nodes"].as_array().context("the load report has no nodes")?;
    let all: f64 = nodes.iter().map(cpu).sum();
    let heaviest = load["slots"].as_array().into_iter().flatten().map(cpu).fold(0.0, f64::max);
    Ok((heaviest * nodes.len() as f64 / all).max(1.0))
}
