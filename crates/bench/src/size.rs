//! `cargo xtask bench size`: starts many nodes at once on this machine, kills the metadata leader,
//! freezes another node, and restarts all nodes in turn.
//!
//! It fails if a step does not end, a key is lost, or a node that was neither killed nor frozen
//! fails over. The nodes' logs stay in `target/bench/size`.

mod nodes;

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use nodes::Nodes;
use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::SLOTS;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::client::{Client, Protocol};
use crate::report::{self, log_progress, median};
use crate::servers::build;

/// Number of keys. About 95% of the slots get at least one.
const KEYS: usize = 50_000;
const PIPELINE: usize = 1000;
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_PERIOD: Duration = Duration::from_millis(50);
/// Time before an idle measurement, in which the nodes forget any overload, and its length.
const CALM_TIME: Duration = Duration::from_secs(8);
const IDLE_TIME: Duration = Duration::from_secs(4);

/// Runs the benchmark and writes the report.
pub(crate) fn run(root: &Path, flags: &[&str]) -> anyhow::Result<()> {
    let (mut count, mut restarts, mut first_port, mut binary) = (64, usize::MAX, 24_000, None);
    for pair in flags.chunks(2) {
        match *pair {
            ["--nodes", number] => count = number.parse().context("--nodes")?,
            ["--restarts", number] => restarts = number.parse().context("--restarts")?,
            ["--first-port", number] => first_port = number.parse().context("--first-port")?,
            ["--binary", file] => binary = Some(file.to_owned()),
            _ => bail!("{}", crate::USAGE),
        }
    }
    ensure!(count >= 3, "--nodes must be at least 3");
    let binary = binary.map_or_else(|| build(root), Ok)?;
    let clock = Clock::start();
    let nodes = Nodes::start(binary, count, first_port, root.join("target/bench/size"))?;
    let mut trial = Trial { nodes, clock, figures: Vec::new() };
    trial.run(restarts.min(count))?;
    let mut text = format!("{count} nodes, {KEYS} keys. No false failover and no lost key.\n\n");
    text.push_str("| Figure | Value |\n|---|--:|\n");
    for (name, value) in &trial.figures {
        writeln!(text, "| {name} | {value:.2} |")?;
    }
    let command = format!("cargo xtask bench size {}", flags.join(" "));
    let topic = report::Topic { name: "size", title: "Cluster size" };
    report::write(root, topic, command.trim_end(), &text, &json!(trial.figures))
}

struct Trial {
    nodes: Nodes,
    clock: Clock,
    figures: Vec<(String, f64)>,
}

impl Trial {
    fn run(&mut self, restarts: usize) -> anyhow::Result<()> {
        self.await_balance(0).context("the cluster did not form")?;
        self.record_time("Forming", Duration::ZERO)?;
        self.for_all_keys("SET")?;
        self.measure_idle("after forming")?;
        self.nodes.check_logs(None)?;
        self.fail(self.leader()?, Signal::KILL, "SIGKILL of the leader")?;
        self.clock.wait(CALM_TIME);
        self.fail(self.nodes.next(self.leader()?), Signal::STOP, "SIGSTOP of another node")?;
        let start = self.clock.now();
        for node in 0..restarts {
            self.nodes.restart(node, Signal::TERM)?;
            self.retry(|| self.nodes.get(node, "/readyz"))?;
            self.nodes.check_logs(None)?;
        }
        self.await_balance(0)?;
        self.record_time(&format!("Rolling restart of {restarts} nodes"), start)?;
        self.for_all_keys("GET")?;
        self.measure_idle("at the end")?;
        self.nodes.check_logs(None)
    }

    fn record(&mut self, name: String, value: f64) -> anyhow::Result<()> {
        log_progress(&format!("{name}: {value:.2}"))?;
        self.figures.push((name, value));
        Ok(())
    }

    fn record_time(&mut self, name: &str, start: Duration) -> anyhow::Result<()> {
        self.record(format!("{name} (s)"), self.clock.now().saturating_sub(start).as_secs_f64())
    }

    /// Repeats `attempt` until it succeeds. Returns its last error after [`STEP_TIMEOUT`].
    fn retry<T>(&self, mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let deadline = self.clock.now() + STEP_TIMEOUT;
        loop {
            match attempt() {
                Err(_) if self.clock.now() < deadline => self.clock.wait(POLL_PERIOD),
                outcome => return outcome,
            }
        }
    }

    fn cluster(&self, asked: usize) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.nodes.get(asked, "/v1/cluster?slots=false")?)?)
    }

    fn leader(&self) -> anyhow::Result<usize> {
        let cluster = self.cluster(0)?;
        let leader = members(&cluster).find(|it| it["id"] == cluster["metadata"]["leader"]);
        let number = leader.and_then(|it| it["name"].as_str()?.strip_prefix('n')?.parse().ok());
        number.context("the cluster has no leader")
    }

    /// Waits until every node has about its share of primaries, and every slot two replicas.
    fn await_balance(&self, asked: usize) -> anyhow::Result<()> {
        let count = self.nodes.count();
        self.retry(|| {
            let cluster = self.cluster(asked)?;
            let has_share =
                |it: &&Value| it["primaries"].as_u64() > Some(SLOTS / count as u64 * 3 / 4);
            let served = members(&cluster).filter(has_share).count();
            ensure!(served == count, "{served} of {count} nodes have their share");
            let copies: u64 = members(&cluster).filter_map(|it| it["copies"].as_u64()).sum();
            let is_done = copies == 2 * SLOTS && cluster["replicated"] == SLOTS;
            ensure!(is_done && cluster["moving"] == 0, "slots are still moving");
            Ok(())
        })
    }

    /// Sends `signal` to `victim`, times the failover and the repair, and restarts the node.
    fn fail(&mut self, victim: usize, signal: Signal, name: &str) -> anyhow::Result<()> {
        let (start, asked) = (self.clock.now(), self.nodes.next(victim));
        let victim_name = format!("n{victim}");
        self.nodes.signal(victim, signal)?;
        self.retry(|| {
            let holds_slots = |it: &Value| it["name"] == victim_name && it["copies"] != 0;
            ensure!(!members(&self.cluster(asked)?).any(holds_slots), "no failover after {name}");
            Ok(())
        })?;
        self.record_time(&format!("{name}: failover committed"), start)?;
        self.retry(|| {
            ensure!(self.cluster(asked)?["replicated"] == SLOTS, "no repair after {name}");
            Ok(())
        })?;
        self.record_time(&format!("{name}: replicas rebuilt"), start)?;
        self.nodes.restart(victim, Signal::KILL)?;
        self.retry(|| self.nodes.get(victim, "/readyz"))?;
        self.await_balance(asked)?;
        self.nodes.check_logs(Some(victim))
    }

    /// Runs `SET` or `GET` on all keys through node 0. Each key's value is its name.
    fn for_all_keys(&self, verb: &str) -> anyhow::Result<()> {
        let keys: Vec<String> = (0..KEYS).map(|number| format!("key:{number}")).collect();
        let is_write = verb == "SET";
        for batch in keys.chunks(PIPELINE) {
            let lost = self.retry(|| {
                let mut client = Client::open(self.nodes.port(0, "--resp")?, Protocol::Resp)?;
                for key in batch {
                    client.command([verb, key].into_iter().chain(is_write.then_some(&**key)));
                }
                client.flush()?;
                for key in batch {
                    if is_write {
                        ensure!(client.read_stored()?, "{key} was rejected");
                    } else if client.read_value()? != Some(key.as_bytes()) {
                        return Ok(Some(key));
                    }
                }
                Ok(None)
            })?;
            if let Some(key) = lost {
                bail!("{key} was lost");
            }
        }
        Ok(())
    }

    fn measure_idle(&mut self, when: &str) -> anyhow::Result<()> {
        self.clock.wait(CALM_TIME);
        let (start, before) = (self.clock.now(), self.nodes.cpu_nanos()?);
        self.clock.wait(IDLE_TIME);
        let nanos = self.clock.now().saturating_sub(start).as_nanos() as f64;
        let percent =
            |(after, before): (u64, u64)| 100.0 * after.saturating_sub(before) as f64 / nanos;
        let shares: Vec<f64> =
            self.nodes.cpu_nanos()?.into_iter().zip(before).map(percent).collect();
        self.record(format!("Idle CPU {when}, median node (% of a core)"), median(&shares))?;
        self.record(format!("Idle CPU {when}, leader (% of a core)"), shares[self.leader()?])
    }
}

/// Returns the live nodes of a `/v1/cluster` response.
fn members(cluster: &Value) -> impl Iterator<Item = &Value> {
    cluster["nodes"].as_array().into_iter().flatten().filter(|node| node["alive"] == true)
}
