//! `cargo xtask bench idle`: measures the memory of 10,000 idle connections and their effect on the
//! latency of active ones.
//!
//! Active connections send requests at a fixed rate. Measurements with and without the idle
//! connections alternate, and the p99 ratio is computed within a round. Each idle connection first
//! writes and reads one value. Memory per connection is derived from the growth of the server's
//! resident memory, which excludes kernel buffers.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};

use crate::client::{Client, pipelined};
use crate::report::{self, log_progress, median, verdict};
use crate::servers::{Program, Server, build};

const ACTIVE: usize = 50;
const IDLE: u32 = 10_000;
const KEYS: usize = 100_000;
const LIMIT: u64 = 1 << 30;
/// Number of server threads. Matches the CPU count of the machine used for the published figures.
const THREADS: usize = 2;
const SECS: usize = 4;
/// Targets: the p99 ratio with and without idle connections, and the bytes per connection.
const RATIO_MAX: f64 = 2.0;
const BYTES_MAX: f64 = 1024.0;

/// Command-line options.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    rounds: usize,
    /// Requests per second.
    rate: u32,
}

impl Plan {
    /// Parses the command-line flags.
    pub(crate) fn parse(flags: &[&str]) -> anyhow::Result<Self> {
        let mut plan = Self { rounds: 7, rate: 10_000 };
        for pair in flags.chunks(2) {
            match *pair {
                ["--rounds", number] => plan.rounds = number.parse().context("--rounds")?,
                ["--rate", number] => plan.rate = number.parse().context("--rate")?,
                _ => bail!("usage: bench idle [--rounds N] [--rate N]"),
            }
        }
        ensure!(plan.rounds > 0, "--rounds must be at least 1");
        Ok(plan)
    }
}

/// Measures Ringhold and Valkey and writes the report.
pub(crate) fn run(root: &Path, plan: Plan) -> anyhow::Result<()> {
    let binary = build(root)?;
    let mut text = format!(
        "{IDLE} idle connections have each written and read one value. {ACTIVE} active \
         connections read {} values of 100 B per second, without pipelining. Latencies are in µs \
         from the scheduled send time, as medians of {} rounds of {SECS} s that alternate with \
         and without the idle connections. The ratio is computed within a round, with its range \
         in parentheses. *CPU* is the server's CPU time per request in µs. *bytes per connection* \
         is the growth in resident memory divided by the number of idle connections.\n\n| server \
         | p50 without, with | p99 without, with | p99 ratio | target | CPU without, with | \
         bytes per connection | target |\n|---|--:|--:|--:|---|--:|--:|---|\n",
        plan.rate, plan.rounds
    );
    let mut figures = Vec::new();
    for program in [Program::Ringhold, Program::ValkeyLru] {
        figures.push(measure(program, &binary, plan, &mut text)?);
    }
    let command = format!("cargo xtask bench idle --rounds {} --rate {}", plan.rounds, plan.rate);
    let topic = report::Topic { name: "idle", title: "Idle connections" };
    report::write(root, topic, &command, &text, &json!(figures))
}

/// Measures one server, appends its table row to `text` and returns its figures.
fn measure(program: Program, binary: &str, plan: Plan, text: &mut String) -> anyhow::Result<Value> {
    let is_ours = program == Program::Ringhold;
    let extra_flags = if is_ours { "" } else { " --maxclients 11000" };
    let server = program.start_with(binary, LIMIT, THREADS, extra_flags)?;
    load(binary, &server, plan, &["--preload"])?;
    let before = server.settled_rss()?;
    let idle = connect(program, server.port)?;
    let growth = server.settled_rss()?.saturating_sub(before) as f64 / f64::from(IDLE);
    drop(idle);
    let (mut without, mut with) = (Vec::new(), Vec::new());
    for _ in 0..plan.rounds {
        without.push(load(binary, &server, plan, &[])?);
        let idle = connect(program, server.port)?;
        with.push(load(binary, &server, plan, &[])?);
        drop(idle);
    }
    let mut ratios: Vec<f64> =
        with.iter().zip(&without).map(|(with, without)| with.p99 / without.p99).collect();
    ratios.sort_by(f64::total_cmp);
    let (ratio, low, high) = (median(&ratios), ratios[0], ratios[ratios.len() - 1]);
    let of =
        |loads: &[Load], figure: fn(&Load) -> f64| loads.iter().map(figure).collect::<Vec<f64>>();
    let both =
        |figure: fn(&Load) -> f64| [median(&of(&without, figure)), median(&of(&with, figure))];
    let (p50, p99, cpu) = (both(|load| load.p50), both(|load| load.p99), both(|load| load.cpu));
    let verdict_if_ours = |is_met: bool| if is_ours { verdict(is_met) } else { "" };
    writeln!(
        text,
        "| {} | {:.0}, {:.0} | {:.0}, {:.0} | {ratio:.2} ({low:.2}–{high:.2}) | {} | {:.1}, {:.1} | {growth:.0} | {} |",
        program.name(),
        p50[0],
        p50[1],
        p99[0],
        p99[1],
        verdict_if_ours(ratio < RATIO_MAX),
        cpu[0],
        cpu[1],
        verdict_if_ours(growth < BYTES_MAX)
    )?;
    log_progress(&format!("{}: p99 {ratio:.2} ×, {growth:.0} B per connection", program.name()))?;
    Ok(json!({ "server": program.name(), "p50_us_without": of(&without, |load| load.p50),
        "p50_us_with": of(&with, |load| load.p50), "p99_us_without": of(&without, |load| load.p99),
        "p99_us_with": of(&with, |load| load.p99), "cpu_us_without": of(&without, |load| load.cpu),
        "cpu_us_with": of(&with, |load| load.cpu), "ratio": ratio, "bytes_per_connection": growth }))
}

/// Latency percentiles of the active connections, and the server's CPU time per request, all in µs.
struct Load {
    p50: f64,
    p99: f64,
    cpu: f64,
}

/// Opens the idle connections. Each one writes a value and reads it back.
fn connect(program: Program, port: u16) -> anyhow::Result<Vec<Client>> {
    let open = |_| Client::open(port, program.protocol());
    let mut clients = (0..IDLE).map(open).collect::<anyhow::Result<Vec<_>>>()?;
    let value = [b'v'; 100];
    for (number, client) in clients.iter_mut().enumerate() {
        let key = format!("idle:{number}");
        let queue_request = |client: &mut Client, is_write: bool| {
            if is_write { client.set(key.as_bytes(), &value) } else { client.get(key.as_bytes()) }
        };
        let one = std::slice::from_mut(client);
        pipelined(one, [true, false].into_iter(), queue_request, |client, is_write| {
            let is_right =
                if is_write { client.read_stored()? } else { client.read_value()? == Some(&value) };
            ensure!(is_right, "an idle connection could not write or read its value");
            Ok(())
        })?;
    }
    Ok(clients)
}

/// Runs the load generator for [`SECS`] seconds at the configured rate.
fn load(binary: &str, server: &Server, plan: Plan, extra_flags: &[&str]) -> anyhow::Result<Load> {
    let output = Command::new(binary)
        .args(["bench", "--json", "--quiet", "--protocol", server.protocol])
        .args(["--addr", &format!("127.0.0.1:{}", server.port), "--keys", &KEYS.to_string()])
        .args(["--connections", &ACTIVE.to_string(), "--rate", &plan.rate.to_string()])
        .args(["--duration", &format!("{SECS}s"), "--server-pid", &server.pid().to_string()])
        .args(extra_flags)
        .output()?;
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "the load generator failed: {text}");
    let report: Value = serde_json::from_slice(&output.stdout)?;
    let figure = |group: &str, name: &str| {
        report[group][name].as_f64().context("the load report is missing a figure")
    };
    let (p50, p99) = (figure("latency_us", "p50")?, figure("latency_us", "p99")?);
    Ok(Load { p50, p99, cpu: figure("server_cpu_us", "total")? })
}
