//! `cargo xtask bench library`: compares the cost of the client library with that of the load
//! generator, and counts how often a missing value is loaded.
//!
//! The client runs on one thread of this process. The callers that miss a key run in separate
//! processes ([`callers`]).

pub(crate) mod callers;

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use ringhold::settings::{ListenAddress, Settings};
use ringhold::{Cache, Client, Node};
use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::{Cluster, Role};
use ringhold_types::prng::Prng;
use ringhold_types::slot::SLOTS;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use self::callers::{CALLERS, Callers, PROCESSES};
use crate::clock::{now, thread_time, wait};
use crate::report::{self, log_progress, median, verdict};
use crate::servers::{Server, build, free_port};

/// Number of requests in flight. The load generator spreads the same number over four connections.
pub(crate) const TASKS: usize = 64;
pub(crate) const SECS: u64 = 2;
pub(crate) const KEYS: usize = 100_000;
/// Time that the origin takes to produce a value.
const LOAD_TIME: Duration = Duration::from_millis(100);
/// Number of reads per round, for both the expiring and the non-expiring value.
const READS: usize = 20_000;
const READERS: usize = 16;
/// Performance targets.
const CPU_RATIO_MAX: f64 = 1.5;
const THROUGHPUT_RATIO_MIN: f64 = 0.6;
const P99_RATIO_MAX: f64 = 1.1;
const LOCAL_NANOS_MAX: f64 = 1000.0;
const LOCAL_RATIO_MAX: f64 = 1.3;

/// Command-line options.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    rounds: usize,
    fills: usize,
    kills: usize,
}

impl Plan {
    /// Parses the command-line flags.
    pub(crate) fn parse(flags: &[&str]) -> anyhow::Result<Self> {
        let mut plan = Self { rounds: 21, fills: 100, kills: 100 };
        for pair in flags.chunks(2) {
            match *pair {
                ["--rounds", number] => plan.rounds = number.parse().context("--rounds")?,
                ["--fills", number] => plan.fills = number.parse().context("--fills")?,
                ["--kills", number] => plan.kills = number.parse().context("--kills")?,
                _ => bail!("usage: bench library [--rounds N] [--fills N] [--kills N]"),
            }
        }
        ensure!(plan.rounds > 0 && plan.fills > 0, "--rounds and --fills must be at least 1");
        Ok(plan)
    }
}

/// Runs the benchmark and writes the report.
pub(crate) fn run(root: &Path, plan: Plan) -> anyhow::Result<()> {
    let binary = build(root)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut results = Results { text: String::new(), figures: json!({}) };
    cost(&binary, &runtime, plan, &mut results)?;
    local(&runtime, plan, &mut results)?;
    let mut cluster = Cluster::start(&binary, None, &["256MiB"; 3], Clock::start())?;
    fills(&mut cluster, plan, &mut results)?;
    expiry(&cluster, &runtime, plan, &mut results)?;
    let Plan { rounds, fills, kills } = plan;
    let command =
        format!("cargo xtask bench library --rounds {rounds} --fills {fills} --kills {kills}");
    let topic = report::Topic { name: "library", title: "Client library" };
    report::write(root, topic, &command, &results.text, &results.figures)
}

/// The text and figures of the report being built.
struct Results {
    text: String,
    figures: Value,
}

/// Compares the client's CPU time per request and its throughput with the load generator's.
fn cost(binary: &str, runtime: &Runtime, plan: Plan, results: &mut Results) -> anyhow::Result<()> {
    let port = free_port()?;
    let flags = format!(
        "serve --http 127.0.0.1:{port} --resp 127.0.0.1:0 --resp-cluster 127.0.0.1:0 --peer 127.0.0.1:0 --memory 256MiB --threads 1"
    );
    let _server = Server::start(binary, &flags, port, "http", None)?;
    let endpoint = format!("127.0.0.1:{port}");
    let client = runtime.block_on(Client::connect([&*endpoint]))?;
    let value = "x".repeat(100);
    runtime.block_on(client.set_many((0..KEYS).map(|number| (name_of(number), &value))))?;
    writeln!(
        results.text,
        "## Cost per request\n\nA single-threaded node serves 100 B values over HTTP, with \
         {TASKS} requests in flight. The client and the load generator alternate for {SECS} s \
         each, and figures are medians of {} rounds. The load generator uses four connections \
         with 16 requests each. CPU time is the client side's user and system time. Ratios are \
         computed within a round.\n\n| | client, µs | load generator, µs | ratio | target | \
         throughput, client / load generator | target |\n|---|--:|--:|--:|---|--:|---|",
        plan.rounds
    )?;
    for (name, share) in [("GET", "1"), ("SET", "0")] {
        let (mut rows, mut ratios) = ([vec![], vec![]], [vec![], vec![]]);
        for _ in 0..plan.rounds {
            let output = Command::new(binary)
                .args(["bench", "--endpoint", &endpoint, "--connections", "4", "--pipeline", "16"])
                .args(["--keys", &KEYS.to_string(), "--read-share", share, "--warmup", "100ms"])
                .args(["--duration", &format!("{SECS}s"), "--quiet", "--json"])
                .output()?;
            let load_report: Value =
                serde_json::from_slice(&output.stdout).context("cannot parse the load report")?;
            let rate =
                load_report["throughput"].as_f64().context("the load report has no throughput")?;
            let theirs =
                load_report["own_cores"].as_f64().context("the load report has no own_cores")?
                    * 1e6
                    / rate;
            let (our_rate, ours) = runtime.block_on(load(&client, &value, name == "GET"))?;
            rows[0].push(ours);
            rows[1].push(theirs);
            ratios[0].push(ours / theirs);
            ratios[1].push(our_rate / rate);
        }
        let ([ours, theirs], [cpu, rate]) =
            (rows.each_ref().map(|it| median(it)), ratios.each_ref().map(|it| median(it)));
        writeln!(
            results.text,
            "| {name} | {ours:.2} | {theirs:.2} | {cpu:.2} | ≤ {CPU_RATIO_MAX}: {} | {rate:.2} | ≥ {THROUGHPUT_RATIO_MIN}: {} |",
            verdict(cpu <= CPU_RATIO_MAX),
            verdict(rate >= THROUGHPUT_RATIO_MIN)
        )?;
        results.figures[name] = json!({
            "client_us": rows[0], "generator_us": rows[1], "cpu": ratios[0], "rate": ratios[1],
        });
        log_progress(&format!("{name}: {cpu:.2} × the CPU time, {rate:.2} × the throughput"))?;
    }
    writeln!(results.text)?;
    Ok(())
}

/// Numbers of reads and writes per in-process round.
const LOCAL_READS: u32 = 200_000;
const LOCAL_WRITES: u32 = 20_000;

/// Compares the cost of requests to an in-process node with that of a plain `Cache`.
fn local(runtime: &Runtime, plan: Plan, results: &mut Results) -> anyhow::Result<()> {
    let value = "x".repeat(100);
    let cache = Cache::new(256 << 20)?;
    let first = Node::start(&settings("alone", None)?)?;
    let second = Node::start(&settings("a", None)?)?;
    let third = Node::start(&settings("b", Some(&second))?)?;
    let clients = [first.client(), second.client()];
    let names: Vec<String> = (0..KEYS).map(name_of).collect();
    for name in &names {
        cache.set(name, &value)?;
    }
    for client in &clients {
        runtime.block_on(client.set_many(names.iter().map(|name| (name, &value))))?;
    }
    while second.cluster().slots.replicated < SLOTS.into() {
        wait(Duration::from_millis(10));
    }
    let address = second.http()[0].to_string();
    let mut rows = [const { Vec::new() }; 8];
    for _ in 0..plan.rounds {
        // Only the first node has load, so the balancer moves slots away from it. Recompute its
        // keys each round.
        let is_own = |name: &&String| clients[1].locate(name)[0] == address;
        let own: Vec<String> = names.iter().filter(is_own).cloned().collect();
        rows[0].push(nanos_per_sync_call(&names, LOCAL_READS, |name| cache.get(name).is_some())?);
        let set = async |name: &str| Ok(cache.set(name, &value).is_ok());
        rows[1].push(runtime.block_on(nanos_per_call(&names, LOCAL_WRITES, set))?);
        for (idx, (client, names)) in clients.iter().zip([&names, &own]).enumerate() {
            let get = async |name: &str| Ok(client.get(name).await?.is_some());
            rows[2 + 2 * idx].push(runtime.block_on(nanos_per_call(names, LOCAL_READS, get))?);
            let get_now = |name: &str| client.get_now(name).flatten().is_some();
            rows[6 + idx].push(nanos_per_sync_call(names, LOCAL_READS, get_now)?);
            let set = async |name: &str| Ok(client.set(name, &value).await?.0 > 0);
            rows[3 + 2 * idx].push(runtime.block_on(nanos_per_call(names, LOCAL_WRITES, set))?);
        }
    }
    let figures = rows.each_ref().map(|row| median(row));
    let [ratio, two_node_ratio] = [figures[6], figures[7]].map(|get| get / figures[0]);
    writeln!(
        results.text,
        "## In-process node\n\nOne thread sends one request at a time, with 100 B values and \
         {KEYS} keys. Figures are that thread's CPU time, as medians of {} rounds. With two \
         nodes, only keys whose primary is the local node are used, and each write waits for its \
         replica.\n\n| | `get` or `get_now`, ns | `get`, awaited | `set`, ns | target \
         |\n|---|--:|--:|--:|---|\n| `Cache` | {:.0} | | {:.0} | |\n| `Node::client`, one node | \
         {:.0} | {:.0} | {:.0} | reads < 1,000: {}; ≤ 1.3 × `Cache`: {ratio:.2}, {} |\n| \
         `Node::client`, two nodes | {:.0} | {:.0} | {:.0} | reads < 1,000: {}; ≤ 1.3 × `Cache`: \
         {two_node_ratio:.2}, {} |\n",
        plan.rounds,
        figures[0],
        figures[1],
        figures[6],
        figures[2],
        figures[3],
        verdict(figures[2] < LOCAL_NANOS_MAX),
        verdict(ratio <= LOCAL_RATIO_MAX),
        figures[7],
        figures[4],
        figures[5],
        verdict(figures[4] < LOCAL_NANOS_MAX),
        verdict(two_node_ratio <= LOCAL_RATIO_MAX),
    )?;
    log_progress(&format!("in-process: {figures:.0?} ns"))?;
    results.figures["local_ns"] = json!(rows);
    drop(clients);
    [first, third, second].into_iter().for_each(Node::stop);
    Ok(())
}

/// Returns settings for a node on ephemeral ports that joins `other`, if given.
fn settings(name: &str, other: Option<&Node>) -> anyhow::Result<Settings> {
    let mut settings = Settings::defaults(512 << 20, 1, name);
    let free: ListenAddress = "127.0.0.1:0".parse().map_err(anyhow::Error::msg)?;
    settings.http = vec![free.clone()];
    settings.resp = vec![free.clone()];
    settings.resp_cluster = vec![free.clone()];
    settings.peer = free;
    settings.join = other.iter().map(|other| other.peer().to_string()).collect();
    Ok(settings)
}

/// Returns this thread's CPU time per call in ns. Fails if a timed call returns false.
async fn nanos_per_call(
    names: &[String],
    count: u32,
    call: impl AsyncFn(&str) -> anyhow::Result<bool>,
) -> anyhow::Result<f64> {
    // Warm up, or the first variant measured would pay for cold CPU caches.
    for name in names.iter().take(count as usize) {
        call(name).await?;
    }
    let (before, mut prng) = (thread_time(), Prng::new(1));
    for _ in 0..count {
        ensure!(
            call(&names[below(&mut prng, names.len())]).await?,
            "a key is missing or a write failed"
        );
    }
    Ok((thread_time() - before).as_secs_f64() * 1e9 / f64::from(count))
}

/// Returns this thread's CPU time per synchronous call in ns. Fails if a call returns false.
fn nanos_per_sync_call(
    names: &[String],
    count: u32,
    call: impl Fn(&str) -> bool,
) -> anyhow::Result<f64> {
    let found = names.iter().filter(|name| call(name)).count();
    ensure!(found == names.len(), "a key is missing");
    let (before, mut prng) = (thread_time(), Prng::new(1));
    for _ in 0..count {
        ensure!(call(&names[below(&mut prng, names.len())]), "a key is missing");
    }
    Ok((thread_time() - before).as_secs_f64() * 1e9 / f64::from(count))
}

/// Draws a random number below `bound`.
fn below(prng: &mut Prng, bound: usize) -> usize {
    usize::try_from(prng.below(bound as u64)).unwrap_or(0)
}

/// Formats a key in the same way as the load generator.
pub(crate) fn name_of(number: usize) -> String {
    format!("key:{number:012}")
}

/// Overwrites the digits of a key in place, which is as cheap as the load generator's method.
fn set_key_number(name: &mut [u8], mut number: usize) {
    for digit in name.iter_mut().rev().take(12) {
        *digit = b"0123456789"[number % 10];
        number /= 10;
    }
}

/// Runs `TASKS` tasks that each send one request at a time. Returns the requests per second and
/// this thread's CPU time per request in µs.
pub(crate) async fn load(
    client: &Client,
    value: &str,
    is_read: bool,
) -> anyhow::Result<(f64, f64)> {
    let (begin, cpu) = (now(), thread_time());
    let end = begin + Duration::from_secs(SECS);
    let tasks: Vec<_> = (0..TASKS)
        .map(|task| {
            let (client, value) = (client.clone(), value.to_owned());
            tokio::spawn(async move {
                let (mut prng, mut count) = (Prng::new(task as u64), 0u32);
                let mut name = name_of(0).into_bytes();
                while now() < end {
                    for _ in 0..32 {
                        set_key_number(&mut name, below(&mut prng, KEYS));
                        if is_read {
                            let read = client.get(&name).await?;
                            ensure!(
                                read.is_some_and(|read| read == value),
                                "a read returned the wrong value"
                            );
                        } else {
                            client.set(&name, &value).await?;
                        }
                        count += 1;
                    }
                }
                Ok(count)
            })
        })
        .collect();
    let mut count = 0;
    for task in tasks {
        count += task.await??;
    }
    let (past, used) = ((now() - begin).as_secs_f64(), thread_time() - cpu);
    Ok((f64::from(count) / past, used.as_secs_f64() * 1e6 / f64::from(count)))
}

/// Returns the HTTP address of each node.
fn addresses(cluster: &Cluster) -> Vec<String> {
    cluster.client_addresses().iter().map(|addresses| addresses.http.to_string()).collect()
}

/// Counts how often a value is loaded when many callers miss it at once, both in a healthy cluster
/// and when the key's primary is killed during the load.
fn fills(cluster: &mut Cluster, plan: Plan, results: &mut Results) -> anyhow::Result<()> {
    let mut callers = Callers::start(&addresses(cluster))?;
    writeln!(
        results.text,
        "## Loads per missing value\n\n{CALLERS} callers in {PROCESSES} processes miss the same \
         key at once, on three nodes with two replicas. Loading the value takes {} ms, and loads \
         are counted at the origin.\n\n| | rounds | loaded once | twice | more often | callers \
         without a value | target |\n|---|--:|--:|--:|--:|--:|---|",
        LOAD_TIME.as_millis()
    )?;
    for (name, rounds, most) in [("no fault", plan.fills, 1), ("primary killed", plan.kills, 2)] {
        let (mut counts, mut without) = ([0; 3], 0);
        for round in 0..rounds {
            let key = format!("{most}:{round}");
            let is_killed = most > 1;
            let victim = if is_killed {
                cluster.await_healthy()?;
                (0..3).find(|node| matches!(cluster.role(*node, &key), Ok(Role::Primary)))
            } else {
                None
            };
            let missed = callers.miss(&key, || match victim {
                Some(victim) => cluster.signal(victim, Signal::KILL),
                None => Ok(()),
            })?;
            counts[missed.loads.clamp(1, 3) - 1] += 1;
            without += missed.without;
            if let Some(victim) = victim {
                cluster.restart(victim)?;
                log_progress(&format!("round {round}: loaded {} times", missed.loads))?;
            }
        }
        let is_met = counts[2] == 0 && (most == 2 || counts[1] == 0) && without == 0;
        let [once, twice, more] = counts;
        writeln!(
            results.text,
            "| {name} | {rounds} | {once} | {twice} | {more} | {without} | ≤ {most}: {} |",
            verdict(is_met)
        )?;
        results.figures[name] = json!({ "counts": counts, "without": without });
        log_progress(&format!(
            "{name}: {once} loaded once, {twice} twice, {more} more often, {without} callers \
             without a value"
        ))?;
    }
    writeln!(results.text)?;
    Ok(())
}

/// Measures read latency while a popular value expires repeatedly.
fn expiry(
    cluster: &Cluster,
    runtime: &Runtime,
    plan: Plan,
    results: &mut Results,
) -> anyhow::Result<()> {
    let client = runtime.block_on(Client::connect(addresses(cluster)))?;
    let (mut ratios, mut longest) = (Vec::new(), Duration::ZERO);
    for round in 0..plan.rounds {
        let mut p99 = [Duration::ZERO; 2];
        for step in 0..2 {
            let expires = (round + step) % 2 == 0;
            let ttl = if expires { 2 * LOAD_TIME } else { Duration::from_secs(3600) };
            let mut times =
                runtime.block_on(read_all(&client, &format!("popular:{expires}:{round}"), ttl))?;
            times.sort_unstable();
            p99[usize::from(expires)] = times[times.len() * 99 / 100];
            if expires {
                longest = longest.max(times.last().copied().unwrap_or_default());
            }
        }
        ratios.push(p99[1].as_secs_f64() / p99[0].as_secs_f64());
    }
    let ratio = median(&ratios);
    writeln!(
        results.text,
        "## Expiry of a popular value\n\n{READERS} readers make {READS} reads of one key per \
         round. The value either expires after {} ms and is then served stale, or does not \
         expire. The two cases alternate for {} rounds each. The p99 with expiry is {ratio:.2} × \
         the p99 without (target ≤ {P99_RATIO_MAX}: {}). The slowest read took {:.0} ms, and \
         loading the value takes {} ms.\n",
        2 * LOAD_TIME.as_millis(),
        plan.rounds,
        verdict(ratio <= P99_RATIO_MAX),
        longest.as_secs_f64() * 1e3,
        LOAD_TIME.as_millis()
    )?;
    results.figures["expiry"] =
        json!({ "ratios": ratios, "longest_ms": longest.as_secs_f64() * 1e3 });
    Ok(())
}

/// Reads `key` from several tasks and returns the latency of each read.
async fn read_all(client: &Client, key: &str, ttl: Duration) -> anyhow::Result<Vec<Duration>> {
    let loader = || async {
        tokio::time::sleep(LOAD_TIME).await;
        Ok::<_, std::convert::Infallible>(Some("value"))
    };
    let read = move |client: Client, key: String| async move {
        let call = client.get_or_load(key, loader).ttl(ttl).stale_for(Duration::from_secs(60));
        call.await.map(|value| value.is_some())
    };
    ensure!(read(client.clone(), key.to_owned()).await?, "the first load returned no value");
    let readers: Vec<_> = (0..READERS)
        .map(|_| {
            let (client, key) = (client.clone(), key.to_owned());
            tokio::spawn(async move {
                let mut times = Vec::new();
                for _ in 0..READS / READERS {
                    let begin: Instant = now();
                    ensure!(read(client.clone(), key.clone()).await?, "a read returned no value");
                    times.push(now() - begin);
                    // Pace the reads so that the round lasts long enough for the value to expire
                    // several times.
                    tokio::time::sleep(Duration::from_micros(500)).await;
                }
                anyhow::Ok(times)
            })
        })
        .collect();
    let mut all = Vec::new();
    for reader in readers {
        all.extend(reader.await??);
    }
    Ok(all)
}
