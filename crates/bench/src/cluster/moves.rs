//! Measures the migration of slots to a fourth node: its CPU cost and its effect on client latency.

use std::fmt::Write as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::{Cluster, SLOTS};
use ringhold_blackbox::operations::run_operation;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{cpu_time_us, trio};
use crate::report::{log_progress, median, verdict, with_spread};

/// The entries that a cluster holds before a node is added.
#[derive(Clone, Copy)]
struct Dataset {
    value_len: usize,
    entries: usize,
}

/// The datasets to measure. A quarter of the replicas moves to the fourth node.
const VALUES: [Dataset; 2] =
    [Dataset { value_len: 100, entries: 2_000_000 }, Dataset { value_len: 1000, entries: 400_000 }];
/// Key length in bytes.
const KEY_LEN: usize = 16;
/// Minimum unthrottled migration speed, in MB per second of CPU time.
const SPEED_MIN: f64 = 200.0;
/// A `transfer_rate` that no node can reach, in MiB/s.
const UNLIMITED: u64 = 1 << 20;
/// Transfer rates at which client latency is measured, in MiB/s: the default and two lower ones.
pub(super) const TRANSFER_RATES_MIB: [u64; 3] = [64, 8, 1];
/// Client requests per second during a migration.
const RATE: u32 = 5000;
const SLOWDOWN_MAX: f64 = 2.0;
/// Duration of the baseline measurement, during which nothing migrates.
const IDLE: Duration = Duration::from_secs(8);
/// Label of the row that compares the drain with the idle period just before it. That period still
/// shows the aftereffects of the join, so the row has no target.
const BY_LATER_IDLE: &str = "drained, against the later idle period";
/// Size of a storage engine segment in bytes.
const SEGMENT_LEN: usize = 32 << 10;
/// Number of bytes to pre-touch. Exceeds the memory that a migration allocates in all nodes and the
/// kernel.
const WARMED_LEN: usize = 768 << 20;

/// A loaded three-node cluster with a fourth node on standby.
struct ScaleOut<'t> {
    binary: &'t str,
    clock: Clock,
    cluster: Cluster,
    /// Peer address of the fourth node.
    peer: String,
    value_len: usize,
    entries: usize,
}

/// The results of one migration.
struct Migration {
    entries: f64,
    took: Duration,
    /// MB migrated per second of CPU time: for the new node, and for the other nodes combined.
    speeds: [f64; 2],
}

/// Measures the cost of an unthrottled migration. Returns the report text and its figures.
pub(super) fn speed(binary: &str, rounds: usize) -> anyhow::Result<(String, Value)> {
    let mut text = format!(
        "## Migration speed\n\nA fourth node joins three nodes that hold two replicas of each \
         entry, with {KEY_LEN} B keys. The transfer is unthrottled and there is no client load. \
         CPU time is measured from the request to its completion, for the new node and for the \
         three senders combined. The senders free most of the migrated memory after that.\n\nA \
         hypervisor may reclaim memory that has been free for a few seconds, and the cost of \
         faulting it back in is charged to the next writer. In the *warm* rounds, another process \
         therefore writes and frees {} MiB just before the migration. Figures are medians of \
         {rounds} rounds.\n\n| values, B | memory | entries moved | seconds | receiver, MB per \
         CPU second | senders, MB per CPU second | target: ≥ {SPEED_MIN} \
         |\n|--:|---|--:|--:|--:|--:|---|\n",
        WARMED_LEN >> 20
    );
    let mut figures = json!({});
    let cases = VALUES.into_iter().flat_map(|values| [(values, false), (values, true)]);
    for (values @ Dataset { value_len: len, .. }, is_warm) in cases {
        let [moved, took, receiver, senders] = in_rounds(rounds, || {
            let scale_out = ScaleOut::new(binary, values, UNLIMITED)?;
            if is_warm {
                std::hint::black_box(vec![1u8; WARMED_LEN]);
            }
            let Migration { entries, took, speeds } = scale_out.grow()?;
            Ok([entries, took.as_secs_f64(), speeds[0], speeds[1]])
        })?;
        let verdict = verdict(median(&receiver).min(median(&senders)) >= SPEED_MIN);
        let speeds = [&receiver, &senders].map(|speeds| with_spread(speeds, 0)).join(" | ");
        let (moved, took) = (median(&moved), median(&took));
        let memory = if is_warm { "warm" } else { "as found" };
        writeln!(text, "| {len} | {memory} | {moved:.0} | {took:.1} | {speeds} | {verdict} |")?;
        figures[len.to_string()][memory] = json!({ "entries": moved, "took_s": took, "taker_mb": receiver, "senders_mb": senders });
    }
    Ok((text + "\n", figures))
}

/// Measures client latency during a migration. Returns the report text and its figures.
pub(super) fn latency(
    binary: &str,
    rounds: usize,
    rates_mib: &[u64],
) -> anyhow::Result<(String, Value)> {
    let Dataset { value_len: len, entries } = VALUES[0];
    let mut text = format!(
        "## Client latency during migration\n\nA fourth node joins three nodes that hold \
         {entries} entries of {len} B, and receives replicas of half of those entries. It is then \
         drained. Meanwhile 200 clients send {RATE} requests/s (20 % writes) through one node. \
         Nodes and clients share this machine.\n\nThe baseline (*idle*) is a period of {} s \
         without migration before the join. The drain is also compared with an equal period just \
         before it. In the *control*, nothing migrates, but another process allocates as much \
         memory as the fourth node did, at the same rate. The longer a migration lasts, the less \
         its start and end affect a percentile. Figures are medians of {rounds} rounds.\n\n| \
         `transfer_rate`, MiB/s | fourth node | seconds | p99 idle, ms | p99 during, ms | during \
         / idle | during / control, target: ≤ {SLOWDOWN_MAX} |\n|--:|---|--:|--:|--:|--:|---|\n",
        IDLE.as_secs()
    );
    let mut figures = json!({});
    for &rate in rates_mib {
        let [first, added_s, added, control, second, drained_s, drained] =
            in_rounds(rounds, || ScaleOut::new(binary, VALUES[0], rate)?.measure_latency())?;
        let rows = [
            ("added", &added_s, &first, added),
            ("drained", &drained_s, &first, drained.clone()),
            (BY_LATER_IDLE, &drained_s, &second, drained),
            ("control", &added_s, &first, control.clone()),
        ];
        for (label, took, idle, p99) in rows {
            figures[rate.to_string()][label] =
                json!({ "took_s": took, "idle_ms": idle, "p99_ms": p99 });
            let slower: Vec<f64> = p99.iter().zip(idle).map(|(it, idle)| it / idle).collect();
            let ratios = Vec::from_iter(p99.iter().zip(&control).map(|(it, control)| it / control));
            let verdict = if ["control", BY_LATER_IDLE].contains(&label) {
                String::new()
            } else {
                format!("{}: {}", with_spread(&ratios, 1), verdict(median(&ratios) <= SLOWDOWN_MAX))
            };
            let [took, idle, p99] = [took, idle, &p99].map(|all| median(all));
            let times = format!("{took:.1} | {idle:.2} | {p99:.2}");
            let slower = with_spread(&slower, 1);
            writeln!(text, "| {rate} | {label} | {times} | {slower} | {verdict} |")?;
        }
    }
    Ok((text + "\n", figures))
}

/// Runs `round` repeatedly and returns, for each of its figures, the values from all rounds.
fn in_rounds<const COUNT: usize>(
    rounds: usize,
    round: impl Fn() -> anyhow::Result<[f64; COUNT]>,
) -> anyhow::Result<[Vec<f64>; COUNT]> {
    let mut all = [const { Vec::new() }; COUNT];
    for number in 1..=rounds {
        let figures = round()?;
        log_progress(&format!("round {number} of {rounds}: {figures:.2?}"))?;
        all.iter_mut().zip(figures).for_each(|(all, figure)| all.push(figure));
    }
    Ok(all)
}

impl<'t> ScaleOut<'t> {
    fn new(binary: &'t str, dataset: Dataset, rate_mib: u64) -> anyhow::Result<Self> {
        let Dataset { value_len, entries } = dataset;
        let clock = Clock::start();
        let mut cluster = trio(binary, clock)?;
        let peer = cluster.add_standby()?.to_string();
        cluster.request(
            0,
            "PATCH /v1/cluster",
            &json!({ "transfer_rate": rate_mib << 20 }).to_string(),
        )?;
        let scale_out = Self { binary, clock, cluster, peer, value_len, entries };
        await_report(scale_out.load("--preload --pipeline 64 --requests 1000 --warmup 10ms")?)?;
        clock.wait(Duration::from_secs(1));
        Ok(scale_out)
    }

    /// Adds the fourth node and waits until the migration is complete.
    fn grow(&self) -> anyhow::Result<Migration> {
        let (cluster, clock, pids) = (&self.cluster, self.clock, self.cluster.pids());
        let (old, new) = pids.split_at(pids.len() - 1);
        let cost_us = || anyhow::Ok([cpu_time_us(new)?, cpu_time_us(old)?]);
        let (idx, begin, before) = (cluster.map_idx()?, clock.now(), cost_us()?);
        run_operation(
            cluster,
            clock,
            "POST /v1/cluster/nodes",
            &json!({ "peer": self.peer }).to_string(),
        )?;
        let (took, after) = (clock.now() - begin, cost_us()?);
        let entries =
            self.entries as f64 / SLOTS as f64 * cluster.slots_since(idx, "filled")? as f64;
        let bytes = entries * (KEY_LEN + self.value_len) as f64;
        Ok(Migration {
            entries,
            took,
            speeds: [0, 1].map(|side| bytes / (after[side] - before[side])),
        })
    }

    /// Adds and then drains the fourth node under client load.
    ///
    /// Returns, in order: the idle p99, the join time, the p99 during the join, the p99 of the
    /// control, the second idle p99, the drain time and the p99 during the drain. Times are in
    /// seconds and latencies in ms.
    fn measure_latency(&self) -> anyhow::Result<[f64; 7]> {
        let idle = || anyhow::Ok(self.p99_during(|| self.clock.wait(IDLE))?.0);
        let first = idle()?;
        let (added, moved) = self.p99_during(|| self.grow())?;
        let took = moved?.took;
        // Wait until the senders have compacted the memory of the migrated slots.
        self.clock.wait(IDLE);
        let (control, _memory) = self.p99_during(|| self.allocate_memory(took))?;
        let second = idle()?;
        let (drained, drain_took) = self.p99_during(|| self.drain())?;
        Ok([first, took.as_secs_f64(), added, control, second, drain_took?.as_secs_f64(), drained])
    }

    /// Drains the fourth node and returns the time taken.
    fn drain(&self) -> anyhow::Result<Duration> {
        let begin = self.clock.now();
        run_operation(
            &self.cluster,
            self.clock,
            "PATCH /v1/cluster/nodes/n3",
            r#"{"drain":true}"#,
        )?;
        Ok(self.clock.now() - begin)
    }

    /// Allocates as much memory as the migrated keys and values need, spread evenly over `within`.
    /// Uses the same allocator and segment size as a node.
    fn allocate_memory(&self, within: Duration) -> Vec<Vec<u8>> {
        let count = self.entries / 2 * (KEY_LEN + self.value_len) / SEGMENT_LEN;
        let begin = self.clock.now();
        let segments = (0..count).map(|number| {
            let due = begin + within.mul_f64(number as f64 / count as f64);
            self.clock.wait(due.saturating_sub(self.clock.now()));
            std::hint::black_box(vec![0; SEGMENT_LEN])
        });
        segments.collect()
    }

    /// Runs `act` under client load. Returns the clients' p99 latency in ms and the result of
    /// `act`.
    fn p99_during<T>(&self, act: impl FnOnce() -> T) -> anyhow::Result<(f64, T)> {
        let flags =
            format!("--rate {RATE} --read-share 0.8 --connections 200 --warmup 1s --duration 600s");
        let clients = self.load(&flags)?;
        // Let the clients connect and warm up.
        self.clock.wait(Duration::from_millis(1100));
        let outcome = act();
        kill_process(Pid::from_child(&clients), Signal::INT)?;
        let p99_us = await_report(clients)?["latency_us"]["p99"]
            .as_f64()
            .context("the load report has no p99")?;
        Ok((p99_us / 1e3, outcome))
    }

    /// Spawns a load generator against the first node.
    fn load(&self, flags: &str) -> anyhow::Result<Child> {
        let (address, keys, len) =
            (self.cluster.client_addresses()[0].resp, self.entries, self.value_len);
        let args = format!(
            "bench --json --protocol resp --addr {address} --keys {keys} --value-len {len} {flags}"
        );
        let mut command = Command::new(self.binary);
        command.args(args.split(' ')).stdout(Stdio::piped()).stderr(Stdio::null());
        command.spawn().context("cannot start the load generator")
    }
}

/// Waits for a load generator to exit and returns its JSON report.
fn await_report(load: Child) -> anyhow::Result<Value> {
    let output = load.wait_with_output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    serde_json::from_slice(&output.stdout).context("cannot parse the load report")
}
