//! `cargo xtask bench soak`: checks that resident memory stays bounded under a changing load.
//!
//! Three evicting nodes take phases of strings, collections, streams and scripts. Each phase leaves
//! holes of other sizes in the heap. Meanwhile subscribers, tracking clients and blocked clients
//! connect and leave. The run fails if a node exceeds the bound, or if its memory keeps growing.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::Cluster;
use ringhold_types::prng::Prng;
use serde_json::json;

use crate::client::{Client, Protocol};
use crate::clock;
use crate::report::{self, Topic, log_progress};
use crate::servers::{build, status_kib};

const MEMORY: &str = "64MiB";
/// The bound of docs/guide/limits.md for that limit, in MiB.
const RESIDENT_MIB_MAX: f64 = 128.0;
/// Maximum growth of the mean from the third quarter of the rounds to the last, in MiB.
const GROWTH_MIB_MAX: f64 = 2.0;
/// Fewer rounds than this show only how the nodes fill up, so their growth is not judged.
const JUDGED_ROUNDS_MIN: usize = 12;
const IDLE_CONNECTIONS: usize = 600;
/// Limits on one pipeline, in commands and in bytes.
const BATCH_COUNT_MAX: usize = 100;
const BATCH_LEN_MAX: usize = 1 << 20;
/// Has tabs for spaces, which separate a command's arguments here.
const SCRIPT: &str = "local\tt={}for\ti=1,200\tdo\tt[i]={id=i,text=ARGV[1]}end\t\
                      return\tredis.call('set',KEYS[1],cjson.encode(t))";

/// The number of commands in a phase, and the command for a unique number.
type Phase = (usize, fn(usize) -> String);

const PHASES: [Phase; 8] = [
    (20_000, |id| format!("SET k{id} {}", "x".repeat([100, 1000, 15_000][id % 3]))),
    (8000, |id| format!("HSET k{id} {}", pairs(30, 200))),
    (6000, |id| format!("RPUSH k{id} {0} {0} {0}", "x".repeat(6000))),
    (600, |id| format!("SET k{id} {}", "x".repeat(200_000))),
    (50_000, |id| format!("HSETEX k{id} EX 600 FIELDS 1 f {}", "x".repeat(800))),
    (5000, |id| format!("ZADD k{id} {}", pairs(20, 300))),
    (20_000, |id| format!("XADD s{} MAXLEN 20 * f {}", id % 2000, "x".repeat(3000))),
    (3000, |id| format!("EVAL {SCRIPT}--{id} 1 k{id} {}", "x".repeat(100))),
];

struct Load {
    ports: Vec<u16>,
    writers: Vec<Client>,
    idle: VecDeque<Client>,
    prng: Prng,
    pause: Duration,
    write_count: usize,
    /// Commands that failed with an error that allows a retry.
    failed_count: usize,
}

/// Runs whole rounds of all phases until the time is up, and writes the report.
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
    let cluster = Cluster::start(&binary, None, &[MEMORY; 3], Clock::start())?;
    let largest_mib = |field| {
        let kib = cluster
            .pids()
            .into_iter()
            .try_fold(0, |max, pid| status_kib(pid, field).map(|it| it.max(max)));
        kib.map(|kib| kib as f64 / 1024.0)
    };
    let mut load = Load::connect(&cluster, Duration::from_millis(pause_ms))?;
    let mut text = "| second | mean, MiB | peak so far, MiB |\n|--:|--:|--:|\n".to_owned();
    let (start, mut elapsed, mut means) = (clock::now(), 0, Vec::new());
    while elapsed < secs {
        let samples = PHASES.iter().map(|it| load.run(*it).and_then(|()| largest_mib("VmRSS")));
        let mean = samples.sum::<anyhow::Result<f64>>()? / PHASES.len() as f64;
        elapsed = (clock::now() - start).as_secs();
        let row = format!("| {elapsed} | {mean:.1} | {:.1} |", largest_mib("VmHWM")?);
        log_progress(&row)?;
        writeln!(text, "{row}")?;
        means.push(mean);
    }
    let (peak, growth) = (largest_mib("VmHWM")?, growth(&means));
    let trend = growth.map_or_else(|| "too few rounds".to_owned(), |it| format!("{it:+.1} MiB"));
    let Load { write_count, failed_count, .. } = load;
    writeln!(text, "\n{write_count} writes, {failed_count} errors. Growth: {trend}.")?;
    if growth.is_none() {
        writeln!(text, "skip growth (needs {JUDGED_ROUNDS_MIN} rounds)")?;
    }
    let topic = Topic { name: "soak", title: "Resident memory of the largest node" };
    let command = format!("cargo xtask bench soak {}", flags.join(" "));
    report::write(root, topic, &command, &text, &json!({ "means": means, "peak": peak }))?;
    ensure!(peak <= RESIDENT_MIB_MAX, "{peak:.1} MiB exceed the bound of {RESIDENT_MIB_MAX} MiB");
    ensure!(growth <= Some(GROWTH_MIB_MAX), "resident memory still grows: {trend}");
    ensure!(failed_count <= write_count / 100, "over 1% of the commands failed: use an idle host");
    Ok(())
}

/// Returns the mean of the last quarter of `rounds` less that of the quarter before it.
fn growth(rounds: &[f64]) -> Option<f64> {
    let len = (rounds.len() >= JUDGED_ROUNDS_MIN).then_some(rounds.len() / 4)?;
    let mut means = rounds.rchunks(len).map(|it| it.iter().sum::<f64>() / len as f64);
    Some(means.next()? - means.next()?)
}

/// Returns `count` pairs of a number and a distinct text of about `len` bytes.
fn pairs(count: usize, len: usize) -> String {
    Vec::from_iter((0..count).map(|it| format!("{it} {it}{}", "x".repeat(len)))).join(" ")
}

impl Load {
    fn connect(cluster: &Cluster, pause: Duration) -> anyhow::Result<Self> {
        let ports = Vec::from_iter(cluster.client_addresses().iter().map(|it| it.resp.port()));
        let writers =
            ports.iter().map(|it| Client::open(*it, Protocol::Resp)).collect::<Result<_, _>>()?;
        let (idle, prng) = (VecDeque::new(), Prng::new(1));
        Ok(Self { ports, writers, idle, prng, pause, write_count: 0, failed_count: 0 })
    }

    fn run(&mut self, (count, command): Phase) -> anyhow::Result<()> {
        let batch_count = BATCH_COUNT_MAX.min(BATCH_LEN_MAX / command(0).len());
        for _ in 0..count / batch_count {
            let mut batch = Vec::from_iter((self.write_count..).take(batch_count).map(command));
            self.write_count += batch_count;
            batch.push(format!("PUBLISH c{} {}", self.prng.below(50), "m".repeat(200)));
            batch.extend(
                (0..5).map(|_| format!("TOUCH k{}", self.prng.below(self.write_count as u64))),
            );
            let node = usize::try_from(self.prng.below(self.ports.len() as u64))?;
            self.send(node, &batch)?;
            self.replace_idle_connections(node)?;
            clock::wait(self.pause);
        }
        Ok(())
    }

    fn send(&mut self, node: usize, batch: &[String]) -> anyhow::Result<()> {
        let client = &mut self.writers[node];
        batch.iter().for_each(|command| client.command(command.split(' ')));
        client.flush()?;
        for command in batch {
            let reply = String::from_utf8_lossy(client.read_scalar()?);
            // A stalled host can cause a failover.
            let is_temporary =
                ["-TRYAGAIN", "-INDOUBT", "-CLUSTERDOWN"].iter().any(|it| reply.starts_with(it));
            ensure!(is_temporary || !reply.starts_with('-'), "{command:.30} failed: {reply}");
            self.failed_count += usize::from(is_temporary);
        }
        Ok(())
    }

    fn replace_idle_connections(&mut self, node: usize) -> anyhow::Result<()> {
        let id = self.write_count;
        for commands in [
            format!("SUBSCRIBE c{} own{id}", self.prng.below(50)),
            format!("CLIENT TRACKING ON; GET t{id}"),
            format!("BLPOP q{id} 0"),
        ] {
            let mut client = Client::open(self.ports[node], Protocol::Resp)?;
            commands.split("; ").for_each(|command| client.command(command.split(' ')));
            client.flush()?;
            self.idle.push_front(client);
        }
        self.idle.truncate(IDLE_CONNECTIONS);
        Ok(())
    }
}
