//! Compares the read throughput of three nodes with that of one node when a single key gets half or
//! all of the reads.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::Builder;
use std::time::Duration;

use anyhow::{Context, ensure};
use ringhold_blackbox::clock::Clock;
use serde_json::{Value, json};

use super::{CPU_QUOTA, Clients, KEYS, ThrottledCluster, VALUE_LEN, key};
use crate::client::{Client, Protocol};
use crate::report::{log_progress, median, verdict};

const HOT_KEY: &[u8] = b"hot";
/// Minimum throughput of three nodes, as a multiple of one node's.
const SPEEDUP_MIN: f64 = 2.2;
/// Duration of one measurement.
const ROUND: Duration = Duration::from_secs(4);
const CONNECTIONS: usize = 16;
/// Number of writers. Together they write the hot key once per `WRITE_EVERY`.
const WRITERS: u32 = 8;
const WRITE_EVERY: Duration = Duration::from_millis(10);

/// The nodes that receive the reads.
struct Nodes {
    /// The port of each node and the keys that it owns.
    ports_and_keys: Vec<(u16, Vec<Vec<u8>>)>,
    /// Index of the hot key's primary.
    owner: usize,
    clock: Clock,
}

/// The results of one round.
struct Round {
    /// Reads per second.
    rate: f64,
    /// The p99 write latency in ms.
    waited: f64,
}

pub(super) fn measure(binary: &str) -> anyhow::Result<(String, Value)> {
    let clock = Clock::start();
    let throttled = ThrottledCluster::start(binary, &[CPU_QUOTA; 3], clock)?;
    let cluster = throttled.cluster()?;
    cluster.command(&["balancer", "pause"])?;
    let mut clients = Clients::new(cluster)?;
    clients.store(0..KEYS, VALUE_LEN)?;
    let ports = cluster.client_addresses().into_iter().map(|addresses| addresses.resp.port());
    let mut nodes = Nodes {
        ports_and_keys: ports.map(|port| (port, Vec::new())).collect(),
        owner: clients.node_of(HOT_KEY),
        clock,
    };
    (0..KEYS).map(key).for_each(|key| nodes.ports_and_keys[clients.node_of(&key)].1.push(key));
    let mut figures = Vec::new();
    // The hot key first gets half of the reads, then all of them.
    for is_mixed in [true, false] {
        let (mut ones, mut threes) = (Vec::new(), Vec::new());
        let (mut ratios, mut waits) = (Vec::new(), Vec::new());
        for _ in 0..5 {
            let one = nodes.read([nodes.owner; 3], is_mixed)?;
            let three = nodes.read([0, 1, 2], is_mixed)?;
            log_progress(&format!(
                "one node {:.0} reads/s, three nodes {:.0} reads/s; write p99 {:.1} ms",
                one.rate, three.rate, three.waited
            ))?;
            ratios.push(three.rate / one.rate);
            ones.push(one.rate);
            threes.push(three.rate);
            waits.push(three.waited);
        }
        figures.push([&ones, &threes, &ratios, &waits].map(|values| median(values)));
    }
    let row = |label: &str, [one, three, ratio, waited]: [f64; 4]| {
        let is_met = verdict(ratio >= SPEEDUP_MIN);
        format!("| {label} | {one:.0} | {three:.0} | {ratio:.2} × | {is_met} | {waited:.1} |\n")
    };
    let rows = row("half", figures[0]) + &row("all", figures[1]);
    let text = format!(
        "## Hot key\n\nReads per second while one key gets half or all of the reads and is \
         written 100 times per second. There are {} connections, and each node is limited to a \
         fifth of a CPU. Figures are medians of 5 alternating rounds. The remaining reads cover \
         {KEYS} keys and go to each key's primary. *one node*: all clients read from the hot \
         key's primary, and only keys that it owns. The write p99 is measured while three nodes \
         serve reads.\n\n| share of reads for the hot key | one node | three nodes | ratio | \
         target: ≥ {SPEEDUP_MIN} | write p99, ms |\n|---|--:|--:|--:|---|--:|\n{rows}\n",
        3 * CONNECTIONS,
    );
    let value = |[one, three, ratio, waited]: [f64; 4]| json!({ "one": one, "three": three, "ratio": ratio, "write_p99_ms": waited });
    Ok((text, json!({ "half": value(figures[0]), "all": value(figures[1]) })))
}

impl Nodes {
    /// Runs one round with one reader thread for each entry of `nodes`, while the hot key is being
    /// written.
    fn read(&self, nodes: [usize; 3], is_mixed: bool) -> anyhow::Result<Round> {
        let (should_stop, completed) = (AtomicBool::new(false), AtomicU64::new(0));
        let mut first = Client::open(self.ports_and_keys[self.owner].0, Protocol::Resp)?;
        write(&mut first)?;
        std::thread::scope(|scope| {
            let (should_stop, completed) = (&should_stop, &completed);
            let reader = |node: usize| {
                let read = move || self.read_at(node, is_mixed, should_stop, completed);
                Builder::new().spawn_scoped(scope, read)
            };
            let readers = nodes.into_iter().map(reader).collect::<Result<Vec<_>, _>>()?;
            let writer =
                |_| Builder::new().spawn_scoped(scope, move || self.write_until(should_stop));
            let writers = (0..WRITERS).map(writer).collect::<Result<Vec<_>, _>>()?;
            self.clock.wait(ROUND / 4);
            let (begin, before) = (self.clock.now(), completed.load(Ordering::Relaxed));
            self.clock.wait(ROUND);
            let count = completed.load(Ordering::Relaxed) - before;
            let rate = count as f64 / (self.clock.now() - begin).as_secs_f64();
            should_stop.store(true, Ordering::Relaxed);
            let panicked = |_| anyhow::anyhow!("a client thread panicked");
            readers.into_iter().try_for_each(|reader| reader.join().map_err(panicked)?)?;
            let mut waits = Vec::new();
            for writer in writers {
                waits.extend(writer.join().map_err(panicked)??);
            }
            waits.sort_by(f64::total_cmp);
            let waited = waits.get(waits.len() * 99 / 100).context("no write completed")?;
            Ok(Round { rate, waited: *waited })
        })
    }

    /// Reads from one node with one request in flight per connection. All connections read the hot
    /// key, or every second one if `is_mixed`.
    fn read_at(
        &self,
        node: usize,
        is_mixed: bool,
        should_stop: &AtomicBool,
        completed: &AtomicU64,
    ) -> anyhow::Result<()> {
        let (port, keys) = &self.ports_and_keys[node];
        let open = |_| Client::open(*port, Protocol::Resp);
        let mut clients = (0..CONNECTIONS).map(open).collect::<anyhow::Result<Vec<_>>>()?;
        let mut others = keys.iter().cycle();
        while !should_stop.load(Ordering::Relaxed) {
            for (number, client) in clients.iter_mut().enumerate() {
                let other = others.next().filter(|_| is_mixed && number % 2 == 0);
                client.get(other.map_or(HOT_KEY, Vec::as_slice));
                client.flush()?;
            }
            for client in &mut clients {
                ensure!(client.read_value()?.is_some(), "a key is missing");
            }
            completed.fetch_add(CONNECTIONS as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Writes the hot key periodically, with one write in flight. Returns the latency of each write
    /// in ms.
    fn write_until(&self, should_stop: &AtomicBool) -> anyhow::Result<Vec<f64>> {
        let mut client = Client::open(self.ports_and_keys[self.owner].0, Protocol::Resp)?;
        let mut waits = Vec::new();
        while !should_stop.load(Ordering::Relaxed) {
            let begin = self.clock.now();
            write(&mut client)?;
            let waited = self.clock.now() - begin;
            waits.push(waited.as_secs_f64() * 1e3);
            self.clock.wait((WRITE_EVERY * WRITERS).saturating_sub(waited));
        }
        Ok(waits)
    }
}

fn write(client: &mut Client) -> anyhow::Result<()> {
    client.set(HOT_KEY, &[b'v'; VALUE_LEN]);
    client.flush()?;
    ensure!(client.read_stored()?, "a write was rejected");
    Ok(())
}
