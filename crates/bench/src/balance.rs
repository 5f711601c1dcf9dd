//! `cargo xtask bench balance`: how evenly skewed loads are borne once the balancer had a minute, what clients notice when other keys become hot, what a hot key gains from being answered
//! everywhere, and what becomes of entries where memory is short at some nodes only.
//!
//! Each node has a control group of its own (cgroups, version 1) that allows it a part of a processor, so that three or six of them fit on a small machine.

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
use crate::record::{self, median, say, verdict};
use crate::servers::build;

const KEYS: usize = 20_000;
const VALUE_LEN: usize = 100;
/// Requests a second, of which one in so many writes.
const RATE: usize = 100_000;
const READS_PER_WRITE: u64 = 100;
/// The clients ask so often whether the map is another one.
const LEARN_EVERY: Duration = Duration::from_secs(1);
/// So many of the most popular keys are one node's at first.
const HOT: usize = 30;
/// Requests come together, so many times a second.
const BATCHES: u32 = 500;
/// The load changes, and so long after that it is looked at.
const SETTLE: Duration = Duration::from_secs(55);
/// So often, each time for so long: the slowest hundredth of all batches is of few of them, and one disturbance makes many slow.
const LOOKS: usize = 10;
const LOOK: Duration = Duration::from_secs(3);
/// Where two loads are compared they have so many turns in each of so many rounds, each for so long.
const ROUNDS: u32 = 21;
const TURNS: u32 = 4;
const TURN: Duration = Duration::from_millis(500);
/// The most that p99 may be, times what it is when the load is even.
const P99_MOST: f64 = 1.2;
/// The most that a node may have, times its share, where slots allow; else times what the best distribution has.
const MOST: f64 = 1.15;
const OF_BEST: f64 = 1.05;
/// The part of a processor that each node may use, in thousandths.
const PART: u64 = 200;
/// The same where p99 is looked at: a node that has used up its part waits some milliseconds for the next, so what comes in such a time must fit.
const LOADED: u64 = 300;

/// Measures with this binary; what the record says, and its figures.
type Part = fn(&str) -> anyhow::Result<(String, Value)>;

/// Which part is measured, all without one.
pub(crate) fn parse<'a>(flags: &[&'a str]) -> anyhow::Result<Option<&'a str>> {
    match *flags {
        [] => Ok(None),
        ["--part", part @ ("load" | "shift" | "spread" | "memory")] => Ok(Some(part)),
        _ => bail!("bench balance knows --part load|shift|spread|memory"),
    }
}

/// Measures, and writes the record.
pub(crate) fn run(root: &Path, part: Option<&str>) -> anyhow::Result<()> {
    let tool = build(root)?;
    let (mut text, mut figures) = (String::new(), json!({}));
    let parts = [
        ("load", loads as Part),
        ("shift", shift::measure),
        ("spread", spread::measure),
        ("memory", memory::measure),
    ];
    for (name, measure) in parts.into_iter().filter(|(name, _)| part.is_none_or(|it| it == *name)) {
        let (page, value) = measure(&tool)?;
        text.push_str(&page);
        figures[name] = value;
    }
    let topic = part.map_or_else(|| "balance".to_owned(), |part| format!("balance-{part}"));
    let flags = part.map_or_else(String::new, |part| format!(" --part {part}"));
    record::write(
        root,
        (&topic, "Balance"),
        &format!("cargo xtask bench balance{flags}"),
        &text,
        &figures,
    )
}

/// Nodes of which each may use a part of a processor.
struct Limited {
    cluster: Option<Cluster>,
    groups: Vec<PathBuf>,
}

impl Limited {
    fn start(tool: &str, parts: &[u64], clock: Clock) -> anyhow::Result<Self> {
        let cluster = Cluster::start(tool, None, &vec!["128MiB"; parts.len()], clock)?;
        let mut limited = Self { groups: Vec::new(), cluster: None };
        for (pid, part) in cluster.pids().into_iter().zip(parts) {
            let name = format!("/sys/fs/cgroup/cpu/ringhold-{pid}");
            let group = PathBuf::from(name);
            std::fs::create_dir_all(&group).context("control groups of version 1, as root")?;
            limited.groups.push(group.clone());
            // A millisecond at a time, the least that there is.
            std::fs::write(group.join("cpu.cfs_period_us"), (1_000_000 / part).to_string())?;
            std::fs::write(group.join("cpu.cfs_quota_us"), "1000")?;
            std::fs::write(group.join("cgroup.procs"), pid.to_string())?;
        }
        limited.cluster = Some(cluster);
        Ok(limited)
    }

    fn cluster(&self) -> anyhow::Result<&Cluster> {
        self.cluster.as_ref().context("it runs")
    }
}

impl Drop for Limited {
    fn drop(&mut self) {
        // A group with a process cannot be removed.
        drop(self.cluster.take());
        self.groups.iter().for_each(|group| drop(std::fs::remove_dir(group)));
    }
}

fn key(number: usize) -> Vec<u8> {
    format!("key:{number:08}").into_bytes()
}

/// Keys by how often they are asked for: the sums of their parts.
struct Popularity(Vec<f64>);

impl Popularity {
    fn zipf(exponent: f64) -> Self {
        Self::of((1..=KEYS).map(|rank| (rank as f64).powf(-exponent)))
    }

    /// Some keys, each of another slot, have more than half of all requests.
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

    /// The rank of a key.
    fn draw(&self, prng: &mut Prng) -> usize {
        let at = prng.below(1 << 40) as f64 / (1u64 << 40) as f64 * self.0[KEYS - 1];
        self.0.partition_point(|sum| *sum <= at).min(KEYS - 1)
    }
}

/// A client for each node, and the node of each slot.
struct Clients<'c> {
    cluster: &'c Cluster,
    clients: Vec<Client>,
    primaries: Vec<usize>,
    /// The index of the map that says so.
    idx: Option<u64>,
}

impl<'c> Clients<'c> {
    fn new(cluster: &'c Cluster) -> anyhow::Result<Self> {
        let doors = cluster.doors();
        let clients = doors.iter().map(|doors| Client::open(doors.resp.port(), Protocol::Resp));
        let clients = clients.collect::<anyhow::Result<_>>()?;
        let primaries = vec![0; usize::from(ringhold_types::slot::SLOTS)];
        let mut clients = Self { cluster, clients, primaries, idx: None };
        clients.learn()?;
        Ok(clients)
    }

    /// Asks for the map if there is a new one; whether there was. The whole is much to tell for a node with a tenth of a processor.
    fn learn(&mut self) -> anyhow::Result<bool> {
        let idx = Some(self.cluster.map_idx()?);
        if idx == self.idx {
            return Ok(false);
        }
        let map = self.cluster.ask(0, "GET /v1/cluster", "")?;
        let ids: Vec<&Value> =
            map["nodes"].as_array().into_iter().flatten().map(|it| &it["id"]).collect();
        for run in map["slots"].as_array().context("a map has slots")? {
            let bound = |name: &str| usize::try_from(run[name].as_u64().unwrap_or(0));
            let node = ids.iter().position(|id| **id == run["primary"]).context("a primary")?;
            self.primaries[bound("first")?..=bound("last")?].fill(node);
        }
        self.idx = idx;
        Ok(true)
    }

    /// Writes the keys of these numbers.
    fn store(&mut self, numbers: Range<usize>, len: usize) -> anyhow::Result<()> {
        let (value, count) = (vec![b'v'; len], numbers.len());
        let stored =
            self.exchange(numbers, |client, key| client.set(key, &value), Client::stored)?;
        ensure!(stored == count, "there is room");
        Ok(())
    }

    /// How many of the keys of these numbers have a value.
    fn count(&mut self, numbers: Range<usize>) -> anyhow::Result<usize> {
        self.exchange(numbers, Client::get, |client| Ok(client.got()?.is_some()))
    }

    /// Asks for each key at its node, all at once; how many answers were yes.
    fn exchange(
        &mut self,
        numbers: Range<usize>,
        ask: impl Fn(&mut Client, &[u8]),
        answer: impl Fn(&mut Client) -> anyhow::Result<bool>,
    ) -> anyhow::Result<usize> {
        let mut asked = vec![0; self.clients.len()];
        for key in numbers.map(key) {
            let node = self.node_of(&key);
            ask(&mut self.clients[node], &key);
            asked[node] += 1;
        }
        self.clients.iter_mut().try_for_each(Client::flush)?;
        let mut count = 0;
        for (client, asked) in self.clients.iter_mut().zip(asked) {
            for _ in 0..asked {
                count += usize::from(answer(client)?);
            }
        }
        Ok(count)
    }

    /// The node that has a key.
    fn node_of(&self, key: &[u8]) -> usize {
        self.primaries[Slot::of_key(key).index()]
    }
}

/// Requests that come at a steady rate, each at the node that has its key.
struct Offer<'c> {
    clock: Clock,
    clients: Clients<'c>,
    /// The node of each key.
    nodes: Vec<usize>,
    prng: Prng,
}

impl<'c> Offer<'c> {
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

    /// Keys by rank: the first ones are all of one node.
    fn ranked(&self, node: usize) -> Vec<usize> {
        let its = (0..KEYS).filter(|number| self.nodes[*number] == node).take(HOT);
        let mut ranked: Vec<usize> = its.collect();
        let others: Vec<usize> = (0..KEYS).filter(|number| !ranked.contains(number)).collect();
        ranked.extend(others);
        ranked
    }

    /// Offers requests for [`LOOKS`] times [`LOOK`]; the median of what [`Offer::run`] tells of each.
    fn look(&mut self, popularity: &Popularity, keys: &[usize]) -> anyhow::Result<f64> {
        let looks = (0..LOOKS).map(|_| self.run(popularity, keys, LOOK));
        Ok(median(&looks.collect::<anyhow::Result<Vec<_>>>()?))
    }

    /// Offers requests for a while; the slowest hundredth of all batches took so long, in ms. Any error ends it.
    fn run(
        &mut self,
        popularity: &Popularity,
        keys: &[usize],
        time: Duration,
    ) -> anyhow::Result<f64> {
        let mut took = Vec::new();
        self.offer((popularity, keys), time, &mut took)?;
        Ok(p99(took))
    }

    /// The same; `took` gets what each batch took.
    fn offer(
        &mut self,
        (popularity, keys): (&Popularity, &[usize]),
        time: Duration,
        took: &mut Vec<f64>,
    ) -> anyhow::Result<()> {
        let (begin, mut batches) = (self.clock.now(), 0);
        let mut asked_at = None;
        let per_batch = RATE / BATCHES as usize;
        while self.clock.now() - begin < time {
            let since = asked_at.map_or(LEARN_EVERY, |at| self.clock.now() - at);
            if since >= LEARN_EVERY {
                asked_at = Some(self.clock.now());
                if self.clients.learn()? {
                    self.place();
                }
            }
            batches += 1;
            let clients = &mut self.clients.clients;
            let mut asked = vec![Vec::with_capacity(per_batch); clients.len()];
            for _ in 0..per_batch {
                let number = keys[popularity.draw(&mut self.prng)];
                let (node, is_write) = (self.nodes[number], self.prng.below(READS_PER_WRITE) == 0);
                match is_write {
                    true => clients[node].set(&key(number), &[b'w'; VALUE_LEN]),
                    false => clients[node].get(&key(number)),
                }
                asked[node].push(is_write);
            }
            let sent = self.clock.now();
            clients.iter_mut().try_for_each(Client::flush)?;
            for (client, asked) in clients.iter_mut().zip(asked) {
                for is_write in asked {
                    let is_answered =
                        if is_write { client.stored()? } else { client.got()?.is_some() };
                    ensure!(is_answered, "every key is there, and has room");
                }
            }
            took.push((self.clock.now() - sent).as_secs_f64() * 1e3);
            let next = begin + Duration::from_secs(1) * batches / BATCHES;
            self.clock.wait(next.saturating_sub(self.clock.now()));
        }
        Ok(())
    }
}

/// What the slowest hundredth took.
fn p99(mut took: Vec<f64>) -> f64 {
    took.sort_by(f64::total_cmp);
    took[took.len() * 99 / 100]
}

/// A load, and what the record calls it.
type Skewed = (&'static str, Popularity);

/// Skewed loads on three and six nodes.
fn loads(tool: &str) -> anyhow::Result<(String, Value)> {
    let alike = [
        ("Zipf 0.99", Popularity::zipf(0.99)),
        ("Zipf 1.2", Popularity::zipf(1.2)),
        ("8 keys have 60 %", Popularity::few(8)),
    ];
    let half = [("Zipf 0.99, one node at half speed", Popularity::zipf(0.99))];
    let six = [("Zipf 0.99, six nodes", Popularity::zipf(0.99))];
    let cases: [(&[u64], &[Skewed]); 3] =
        [(&[LOADED; 3], &alike), (&[LOADED, LOADED, LOADED / 2], &half), (&[LOADED / 2; 6], &six)];
    let (mut rows, mut figures) = (String::new(), json!({}));
    for (parts, loads) in cases {
        let clock = Clock::start();
        let limited = Limited::start(tool, parts, clock)?;
        let cluster = limited.cluster()?;
        cluster.command(&["balancer", "set", "busy=0.001"])?;
        let mut beside = Offer::new(cluster, clock)?;
        beside.run(&Popularity::zipf(0.0), &beside.ranked(0), SETTLE)?;
        cluster.command(&["balancer", "pause"])?;
        for load in loads {
            let (row, value) = balanced((tool, parts), load, &mut beside)?;
            rows.push_str(&row);
            figures[load.0] = value;
        }
    }
    let text = format!(
        "## Load\n\nThe node with most load for its weight, times its share, a moment after the load began and {} s later; at best: what the heaviest slot alone is, \
         or 1. {RATE} requests a second under {KEYS} keys, of which the {HOT} most popular are one node's at first, one in {READS_PER_WRITE} a write, each sent to the key's primary; three nodes with {} % of a processor each, \
         six with half of that. Not one request failed. p99: of batches, {BATCHES} a second; even: that of as many such nodes whose keys are all asked for alike, in turns of {} ms, so that whatever disturbs this machine disturbs both; medians of {ROUNDS} rounds, of {} s each for both. \
         The balancer was told that load matters from a thousandth of a processor on (`busy=0.001`): these nodes have little to do.\n\n\
         | load | before | after | at best | slots handed over | failovers | p99, ms | even | × | ≤ {MOST}, or {OF_BEST} × the best, and p99 ≤ {P99_MOST} × |\n\
         |---|--:|--:|--:|--:|--:|--:|--:|--:|---|\n{rows}\n",
        SETTLE.as_secs(),
        LOADED / 10,
        TURN.as_millis(),
        (TURN * TURNS).as_secs()
    );
    Ok((text, figures))
}

/// One of them on nodes of its own, and p99 in turns with that of an even load on as many; its row, and its figures.
fn balanced(
    (tool, parts): (&str, &[u64]),
    (name, popularity): &Skewed,
    beside: &mut Offer<'_>,
) -> anyhow::Result<(String, Value)> {
    let limited = Limited::start(tool, parts, beside.clock)?;
    let cluster = limited.cluster()?;
    cluster.command(&["balancer", "set", "busy=0.001"])?;
    let mut offer = Offer::new(cluster, beside.clock)?;
    let (idx, keys) = (cluster.map_idx()?, offer.ranked(0));
    offer.run(popularity, &keys, Duration::from_secs(2))?;
    let before = level(cluster)?;
    offer.run(popularity, &keys, SETTLE)?;
    let (after, best) = (level(cluster)?, best(cluster)?);
    // Half of the time there is no load, which is none to follow.
    cluster.command(&["balancer", "pause"])?;
    let (even, alike) = (Popularity::zipf(0.0), beside.ranked(0));
    let mut rounds = [Vec::new(), Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        let mut took = [Vec::new(), Vec::new()];
        for _ in 0..TURNS {
            offer.offer((popularity, &keys), TURN, &mut took[0])?;
            beside.offer((&even, &alike), TURN, &mut took[1])?;
        }
        let [p99, even] = took.map(p99);
        rounds.iter_mut().zip([p99, even, p99 / even]).for_each(|(all, one)| all.push(one));
    }
    let [p99, even, ratio] = rounds.map(|all| median(&all));
    let failovers = cluster.slots_since(idx, "failover")?;
    let moved = cluster.slots_since(idx, "hand-over")?;
    let is_met = after <= MOST.max(best * OF_BEST) && failovers == 0 && ratio <= P99_MOST;
    say(&format!(
        "{name}: {before:.2} to {after:.2}, at best {best:.2}; p99 {p99:.1} ms, even {even:.1} ms, {ratio:.2} ×"
    ))?;
    let row = format!(
        "| {name} | {before:.2} | {after:.2} | {best:.2} | {moved} | {failovers} | {p99:.1} | {even:.1} | {ratio:.2} | {} |\n",
        verdict(is_met)
    );
    let figures = json!({ "before": before, "after": after, "best": best, "p99_ms": p99, "even_p99_ms": even });
    Ok((row, figures))
}

/// What the node with most load has, times its share.
fn level(cluster: &Cluster) -> anyhow::Result<f64> {
    let plan = cluster.ask(0, "GET /v1/cluster/balancer/plan", "")?;
    plan["imbalance"].as_f64().context("a plan tells the imbalance")
}

/// What no distribution of whole slots can go below.
fn best(cluster: &Cluster) -> anyhow::Result<f64> {
    let load = cluster.ask(0, "GET /v1/cluster/load?slots=1", "")?;
    let cpu = |row: &Value| row["cpu"].as_f64().unwrap_or(0.0);
    let nodes = load["nodes"].as_array().context("a load has nodes")?;
    let all: f64 = nodes.iter().map(cpu).sum();
    let heaviest = load["slots"].as_array().into_iter().flatten().map(cpu).fold(0.0, f64::max);
    Ok((heaviest * nodes.len() as f64 / all).max(1.0))
}
