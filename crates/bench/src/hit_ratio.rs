//! `cargo xtask bench hit-ratio`: compares the engine's hit ratio with simulated eviction policies,
//! on generated workloads and traces.
//!
//! Each key has a fixed value size ([`requests::value_len`]), and all caches get the same budget.
//! The engine's budget also covers its tables, directories and reserve. A simulator charges only an
//! entry's item plus 12 bytes. The first quarter of the requests is warm-up.
//!
//! [`servers`] instead compares real servers at equal process memory.

pub(crate) mod cluster;
mod engine;
mod policies;
mod requests;
pub(crate) mod servers;
mod shards;
pub(crate) mod sizing;
mod tiny_lfu;

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use engine::Engine;
use policies::{Cache, Lru, S3Fifo, Variant};
use requests::{Replay, Requests, value_len};
use serde_json::{Value, json};
use tiny_lfu::TinyLfu;

/// Names of the caches, in column order.
const NAMES: [&str; 5] = ["engine", "simulator", "S3-FIFO", "W-TinyLFU", "LRU"];

/// Command-line options.
#[derive(Debug)]
pub(crate) struct Plan {
    traces: Vec<PathBuf>,
    budgets_mib: Vec<u64>,
    cores: usize,
    record: Option<PathBuf>,
}

impl Plan {
    /// Parses the command-line flags.
    pub(crate) fn parse(flags: &[&str]) -> anyhow::Result<Self> {
        let mut plan = Self { traces: vec![], budgets_mib: vec![], cores: 2, record: None };
        for pair in flags.chunks(2) {
            match *pair {
                ["--trace", path] => plan.traces.push(path.into()),
                ["--budget-mib", number] => {
                    plan.budgets_mib.push(number.parse().context("--budget-mib")?);
                }
                ["--cores", number] => plan.cores = number.parse().context("--cores")?,
                ["--record", path] => plan.record = Some(path.into()),
                _ => bail!(
                    "usage: bench hit-ratio [--trace FILE]... [--budget-mib N]... [--cores N] \
                     [--record NAME]"
                ),
            }
        }
        if plan.budgets_mib.is_empty() {
            plan.budgets_mib = vec![8, 16, 64];
        }
        Ok(plan)
    }
}

/// Hit ratio and byte hit ratio, in percent.
type Ratio = (f64, f64);

struct TraceResult {
    name: String,
    copies: u32,
    ratios: [Ratio; 5],
    refused: u64,
}

/// Runs the benchmark and prints the tables. Also writes a report if `--record` was given.
pub(crate) fn run(root: &Path, plan: &Plan) -> anyhow::Result<()> {
    let mut sources = Requests::generated();
    for path in &plan.traces {
        sources.push(Requests::read(path)?);
    }
    let (mut text, mut records) = (String::new(), Vec::new());
    for &mib in &plan.budgets_mib {
        let budget = mib << 20;
        let mut rows = Vec::new();
        for source in &sources {
            let replay = source.for_budget(budget);
            let mut engine = Engine::new(budget, plan.cores)?;
            let ratios = [
                run_replay(&replay, &mut engine),
                run_replay(&replay, &mut S3Fifo::new(Variant::Credits, budget, replay.count)),
                run_replay(&replay, &mut S3Fifo::new(Variant::Paper, budget, replay.count)),
                run_replay(&replay, &mut TinyLfu::new(budget, replay.count)),
                run_replay(&replay, &mut Lru::new(budget, replay.count)),
            ];
            let (evacuations, moved, evicted) = engine.work();
            writeln!(
                std::io::stderr(),
                "{mib} MiB {}: engine {:.2}, simulator {:.2}, {evacuations} segments evacuated, \
                 {moved} moved, {evicted} evicted, {} rejected",
                source.name,
                ratios[0].0,
                ratios[1].0,
                engine.refused
            )?;
            let (name, refused) = (source.name.clone(), engine.refused);
            rows.push(TraceResult { name, copies: replay.copies, ratios, refused });
        }
        text.push_str(&table(mib, &rows)?);
        records.push(
            json!({ "budget_mib": mib, "rows": rows.iter().map(record).collect::<Vec<_>>() }),
        );
    }
    std::io::stdout().write_all(text.as_bytes())?;
    if let Some(name) = &plan.record {
        let base = root.join("target/bench").join(name);
        let commit =
            std::process::Command::new("git").args(["rev-parse", "--short", "HEAD"]).output()?;
        let commit = String::from_utf8_lossy(&commit.stdout).trim().to_owned();
        let head = format!(
            "# Hit ratio\n\nCommit {commit}. `cargo xtask bench hit-ratio`, with the engine \
             configured for {} cores. Figures are hit ratios in percent, excluding the first \
             quarter of the requests, with byte hit ratios in parentheses. *simulator* is the \
             engine's policy applied per entry, without segments. Value sizes follow Facebook's \
             ETC distribution (mean 329 B) and are drawn once per key. *copies* is the number of \
             times that a trace is repeated with shifted keys to make its data three times the \
             budget.\n\n",
            plan.cores
        );
        std::fs::write(base.with_extension("md"), head + &text)?;
        let all = json!({ "commit": commit, "cores": plan.cores, "budgets": records });
        std::fs::write(base.with_extension("json"), format!("{all:#}\n"))?;
    }
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^53")]
fn run_replay(replay: &Replay, cache: &mut impl Cache) -> Ratio {
    let warm = replay.keys.len() / 4;
    let (mut hits, mut hit_bytes, mut bytes) = (0u64, 0u64, 0u64);
    for (at, &key) in replay.keys.iter().enumerate() {
        let is_hit = cache.get(key);
        if at >= warm {
            let len = value_len(key);
            bytes += len;
            hits += u64::from(is_hit);
            hit_bytes += if is_hit { len } else { 0 };
        }
    }
    let counted = (replay.keys.len() - warm).max(1) as f64;
    (hits as f64 * 100.0 / counted, hit_bytes as f64 * 100.0 / bytes.max(1) as f64)
}

#[expect(clippy::cast_precision_loss, reason = "the row count is small")]
fn table(mib: u64, rows: &[TraceResult]) -> anyhow::Result<String> {
    let mut text = format!("## {mib} MiB\n\n| requests | copies | engine - simulator |");
    for name in NAMES {
        write!(text, " {name} |")?;
    }
    text.push_str("\n|---|--:|--:|--:|--:|--:|--:|--:|\n");
    for row in rows {
        write!(
            text,
            "| {} | {} | {:+.2} |",
            row.name,
            row.copies,
            row.ratios[0].0 - row.ratios[1].0
        )?;
        for (hits, bytes) in row.ratios {
            write!(text, " {hits:.2} ({bytes:.2}) |")?;
        }
        text.push('\n');
    }
    let mean = |of: usize| {
        let sum = rows
            .iter()
            .fold((0.0, 0.0), |sum, row| (sum.0 + row.ratios[of].0, sum.1 + row.ratios[of].1));
        (sum.0 / rows.len() as f64, sum.1 / rows.len() as f64)
    };
    write!(text, "| **mean** | | **{:+.2}** |", mean(0).0 - mean(1).0)?;
    for of in 0..NAMES.len() {
        write!(text, " {:.2} ({:.2}) |", mean(of).0, mean(of).1)?;
    }
    text.push_str("\n\n");
    Ok(text)
}

fn record(row: &TraceResult) -> Value {
    let mut json = json!({ "requests": row.name, "copies": row.copies, "refused": row.refused });
    for (name, (hits, bytes)) in NAMES.iter().zip(row.ratios) {
        json[*name] = json!({ "hits": hits, "bytes": bytes });
    }
    json
}
