//! `cargo xtask bench hit-ratio servers`: compares the hit ratios of real servers on traces, at
//! equal resident memory.
//!
//! Each server's memory limit is calibrated so that its resident memory equals the budget after a
//! calibration load (Zipf 0.8 over three times the budget, with the same value sizes). Each trace
//! is then replayed against a fresh process of each server as a read-through cache: a `GET`,
//! followed on a miss by a `SET` whose length is drawn once per key.
//!
//! Requests are sent in batches of distinct keys, with all reads of a batch before its writes,
//! which preserves the trace's order for each key. Every hit is checked to have the stored length.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use serde_json::{Value, json};

use super::Ratio;
use super::requests::{KEY_LEN, Replay, Requests, value_len};
use crate::client::Client;
use crate::report::{self, log_progress, verdict};
use crate::servers::{Program, build};

const PROGRAMS: [Program; 4] =
    [Program::Ringhold, Program::ValkeyLru, Program::ValkeyLfu, Program::Memcached];
/// Thread count for Ringhold and memcached. Set to one to match Valkey.
const THREADS: usize = 1;
/// Maximum number of requests per batch.
const BATCH: usize = 64;
/// Number of requests in the calibration load. `CORRECTIONS` is the maximum number of limit
/// adjustments.
const CALIBRATION_REQUESTS: usize = 2_000_000;
const CORRECTIONS: usize = 8;
/// Calibration stops when resident memory is within `1 / NEAR` of the target.
const TOLERANCE_DIVISOR: u64 = 100;
/// Minimum memory limit in bytes.
const LIMIT_MIN: u64 = 2 << 20;
const RINGHOLD_LIMIT_MIN: u64 = 8 << 20;
/// Slab growth factors for memcached, tried in order until the process fits the budget. Memcached
/// allocates a 1 MiB page per size class regardless of its limit, so a small budget needs fewer
/// classes.
const FACTORS: [&str; 3] = [" -f 1.25", " -f 1.5", " -f 2"];
/// Maximum number of percentage points by which Ringhold may trail another server on any trace.
const DEFICIT_MAX: f64 = 2.0;

/// The memory measure that is equalized across servers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum MemoryMeasure {
    /// Resident memory of the whole process.
    Whole,
    /// Resident memory beyond that of the empty process.
    Growth,
}

/// Command-line options.
#[derive(Debug)]
pub(crate) struct Plan {
    folder: PathBuf,
    budgets_mib: Vec<u64>,
    of: MemoryMeasure,
}

impl Plan {
    /// Parses the command-line flags.
    pub(crate) fn parse(flags: &[&str]) -> anyhow::Result<Self> {
        let (mut folder, mut budgets_mib, mut of) = (None, Vec::new(), MemoryMeasure::Whole);
        for pair in flags.chunks(2) {
            match *pair {
                ["--traces", path] => folder = Some(path.into()),
                ["--budget-mib", number] => {
                    budgets_mib.push(number.parse().context("--budget-mib")?);
                }
                ["--of", "whole"] => of = MemoryMeasure::Whole,
                ["--of", "growth"] => of = MemoryMeasure::Growth,
                _ => bail!(
                    "usage: bench hit-ratio servers --traces FOLDER [--budget-mib N]... [--of \
                     whole|growth]"
                ),
            }
        }
        if budgets_mib.is_empty() {
            budgets_mib = vec![16, 64];
        }
        let folder = folder.context("--traces FOLDER is required")?;
        Ok(Self { folder, budgets_mib, of })
    }
}

/// A server's calibrated limit, and its resident memory when empty and after the calibration load,
/// in bytes.
#[derive(Clone, Copy)]
struct Limit {
    limit: u64,
    /// Additional server flags.
    extra_flags: &'static str,
    empty: u64,
    rss: u64,
}

/// The result of one server on one trace. `rss` is its final resident memory in bytes.
#[derive(Clone, Copy)]
struct Run {
    ratio: Ratio,
    rss: u64,
    refused: u64,
}

struct TraceResult {
    name: String,
    copies: u32,
    requests: usize,
    runs: Vec<Run>,
}

/// Runs the benchmark and writes the report.
pub(crate) fn run(root: &Path, plan: &Plan) -> anyhow::Result<()> {
    let binary = build(root)?;
    let sources = Requests::read_folder(&plan.folder)?;
    let calibrating = &Requests::generated()[0];
    let (mut text, mut figures) = (introduction(plan.of), Vec::new());
    for &mib in &plan.budgets_mib {
        let budget = mib << 20;
        let mut load = calibrating.for_budget(budget);
        load.keys.truncate(CALIBRATION_REQUESTS);
        let limits = in_parallel(|_, program| calibrate(program, &binary, budget, plan.of, &load))?;
        for (program, limit) in PROGRAMS.iter().zip(&limits) {
            let (name, limit, rss) = (program.name(), limit.limit / 1024, limit.rss / 1024);
            log_progress(&format!(
                "{mib} MiB: {name} has a limit of {limit} KiB and {rss} KiB resident"
            ))?;
        }
        let mut rows = Vec::new();
        for source in &sources {
            let replay = source.for_budget(budget);
            let runs =
                in_parallel(|idx, program| run_replay(program, &binary, limits[idx], &replay))?;
            let hits: Vec<String> = runs.iter().map(|run| format!("{:.2}", run.ratio.0)).collect();
            log_progress(&format!("{mib} MiB {}: {}", source.name, hits.join(" ")))?;
            let (copies, requests) = (replay.copies, replay.keys.len());
            rows.push(TraceResult { name: source.name.clone(), copies, requests, runs });
        }
        text.push_str(&section(mib, &limits, &rows)?);
        figures.push(figures_of(mib, &limits, &rows));
    }
    let budgets: Vec<String> =
        plan.budgets_mib.iter().map(|mib| format!(" --budget-mib {mib}")).collect();
    let of = if plan.of == MemoryMeasure::Whole { "whole" } else { "growth" };
    let command = format!(
        "cargo xtask bench hit-ratio servers --traces FOLDER{} --of {of}",
        budgets.concat()
    );
    let budgets: Vec<String> = plan.budgets_mib.iter().map(|mib| format!("-{mib}")).collect();
    let topic = format!("hit-ratio-servers-{of}{}", budgets.concat());
    let topic = report::Topic { name: &topic, title: "Hit ratio of servers" };
    report::write(root, topic, &command, &text, &json!(figures))
}

/// Calls `run` for every program in parallel.
fn in_parallel<T: Send>(
    run: impl Fn(usize, Program) -> anyhow::Result<T> + Sync,
) -> anyhow::Result<Vec<T>> {
    std::thread::scope(|scope| {
        let run = &run;
        let start = |(idx, &program)| scope.spawn(move || run(idx, program));
        let threads: Vec<_> = PROGRAMS.iter().enumerate().map(start).collect();
        let join = |thread: std::thread::ScopedJoinHandle<'_, anyhow::Result<T>>| {
            thread.join().map_err(|_| anyhow!("a load thread panicked"))?
        };
        threads.into_iter().map(join).collect()
    })
}

/// Finds the limit at which the server's resident memory matches the budget after `load`. A server
/// whose limit is in whole MiB gets the smallest limit that reaches the budget.
fn calibrate(
    program: Program,
    binary: &str,
    budget: u64,
    of: MemoryMeasure,
    load: &Replay,
) -> anyhow::Result<Limit> {
    let least = if program == Program::Ringhold { RINGHOLD_LIMIT_MIN } else { LIMIT_MIN };
    let step = if program == Program::Memcached { 1 << 20 } else { 1 };
    let empty = program.start(binary, least.max(budget), THREADS)?.settled_rss()?;
    let target = if of == MemoryMeasure::Whole { budget } else { budget + empty };
    let mut tried = Limit { limit: least, extra_flags: "", empty, rss: 0 };
    if program == Program::Memcached {
        for extra_flags in FACTORS {
            tried.extra_flags = extra_flags;
            if run_replay(program, binary, tried, load)?.rss <= target {
                break;
            }
        }
    }
    tried.limit = target.saturating_sub(empty).max(least);
    let mut best: Option<Limit> = None;
    for _ in 0..CORRECTIONS {
        tried.limit = tried.limit.next_multiple_of(step);
        tried.rss = run_replay(program, binary, tried, load)?.rss;
        if best.is_none_or(|best| is_nearer(tried.rss, best.rss, target)) {
            best = Some(tried);
        }
        let near = if step == 1 { target / TOLERANCE_DIVISOR } else { 0 };
        let next = (tried.limit + target).saturating_sub(tried.rss).max(least) / step * step;
        if tried.rss.abs_diff(target) <= near || next == tried.limit {
            break;
        }
        tried.limit = next;
    }
    best.context("calibration tried no limit")
}

/// Returns whether `rss` is a better match for `target` than `than`. Reaching the target takes
/// priority over being close to it.
fn is_nearer(rss: u64, than: u64, target: u64) -> bool {
    let is_enough = |rss: u64| rss + target / TOLERANCE_DIVISOR >= target;
    match (is_enough(rss), is_enough(than)) {
        (true, false) => true,
        (false, true) => false,
        _ => rss.abs_diff(target) < than.abs_diff(target),
    }
}

/// Starts the program with the given limit and replays the requests.
fn run_replay(
    program: Program,
    binary: &str,
    given: Limit,
    replay: &Replay,
) -> anyhow::Result<Run> {
    let server = program.start_with(binary, given.limit, THREADS, given.extra_flags)?;
    let (ratio, refused) = read_through(Client::open(server.port, program.protocol())?, replay)?;
    Ok(Run { ratio, rss: server.settled_rss()?, refused })
}

/// Replays the requests, and returns the hit ratio and the number of refused writes.
pub(super) fn read_through(mut client: Client, replay: &Replay) -> anyhow::Result<(Ratio, u64)> {
    let warm = replay.keys.len() / 4;
    let longest = (0..replay.count).map(value_len).max().unwrap_or(0);
    let value = vec![b'v'; usize::try_from(longest)?];
    let mut batches = vec![usize::MAX; replay.count as usize];
    let (mut hits, mut hit_bytes, mut bytes, mut refused) = (0u64, 0u64, 0u64, 0u64);
    let (mut at, mut missing) = (0, Vec::new());
    while at < replay.keys.len() {
        let len = batch_len(&replay.keys[at..], &mut batches, at);
        missing.iter().for_each(|&key| client.set(&name(key), &value[..stored_len(key)]));
        replay.keys[at..at + len].iter().for_each(|&key| client.get(&name(key)));
        client.flush()?;
        for _ in missing.drain(..) {
            refused += u64::from(!client.read_stored()?);
        }
        for (idx, &key) in replay.keys.iter().enumerate().skip(at).take(len) {
            let found = client.read_value()?.map(<[u8]>::len);
            ensure!(
                found.is_none_or(|len| len == stored_len(key)),
                "key {key} has a value of the wrong length"
            );
            if found.is_none() {
                missing.push(key);
            }
            if idx >= warm {
                bytes += value_len(key);
                hits += u64::from(found.is_some());
                hit_bytes += found.map_or(0, |_| value_len(key));
            }
        }
        at += len;
    }
    let percent = |part: u64, all: u64| part as f64 * 100.0 / all.max(1) as f64;
    let counted = u64::try_from(replay.keys.len() - warm)?;
    let ratio = (percent(hits, counted), percent(hit_bytes, bytes));
    Ok((ratio, refused))
}

/// Returns the length of the longest prefix of distinct keys, up to `BATCH`. `batches` records the
/// last batch in which each key appeared.
fn batch_len(keys: &[u32], batches: &mut [usize], batch: usize) -> usize {
    let is_new = |&&key: &&u32| std::mem::replace(&mut batches[key as usize], batch) != batch;
    keys.iter().take(BATCH).take_while(is_new).count()
}

fn stored_len(key: u32) -> usize {
    usize::try_from(value_len(key)).unwrap_or(usize::MAX)
}

fn name(key: u32) -> Vec<u8> {
    format!("{key:0width$}", width = usize::try_from(KEY_LEN).unwrap_or(16)).into_bytes()
}

fn introduction(of: MemoryMeasure) -> String {
    let memory = match of {
        MemoryMeasure::Whole => "The budget is the resident memory of the whole process",
        MemoryMeasure::Growth => {
            "The budget is the resident memory beyond that of the empty process"
        }
    };
    format!(
        "{memory}. Each server's own limit is calibrated to reach it, using Zipf 0.8 and the same \
         value sizes. Each server runs one thread, and Valkey uses `maxmemory-samples 5`. Traces \
         are replayed read-through against fresh processes, on all servers in parallel. Figures \
         are hit ratios in percent, excluding the first quarter of the requests, with byte hit \
         ratios in parentheses. Value sizes follow Facebook's ETC distribution (mean 329 B) and \
         are drawn once per key. *copies* is the number of times that a trace is repeated with \
         shifted keys to make its data three times the budget. *RSS* is each server's resident \
         memory after the trace, in column order.\n\nTarget: Ringhold's mean exceeds that of \
         every other server, and it trails none by more than {DEFICIT_MAX} points on any trace.\n\n"
    )
}

/// Returns the mean and minimum of Ringhold's hit ratio minus that of another server.
fn hit_ratio_lead(rows: &[TraceResult], peer: usize) -> (f64, f64) {
    let differences = rows.iter().map(|row| row.runs[0].ratio.0 - row.runs[peer].ratio.0);
    let sum: f64 = differences.clone().sum();
    (sum / rows.len().max(1) as f64, differences.fold(f64::INFINITY, f64::min))
}

fn section(mib: u64, limits: &[Limit], rows: &[TraceResult]) -> anyhow::Result<String> {
    let mut text = format!(
        "## {mib} MiB\n\n| | limit, KiB | empty, KiB | calibrated, KiB |\n|---|--:|--:|--:|\n"
    );
    for (program, limit) in PROGRAMS.iter().zip(limits) {
        let (name, kib) = (program.name(), |bytes: u64| bytes / 1024);
        writeln!(
            text,
            "| {name}{} | {} | {} | {} |",
            limit.extra_flags,
            kib(limit.limit),
            kib(limit.empty),
            kib(limit.rss)
        )?;
    }
    text.push_str("\n| trace | copies |");
    PROGRAMS.iter().try_for_each(|program| write!(text, " {} |", program.name()))?;
    PROGRAMS[1..].iter().try_for_each(|program| write!(text, " ours − {} |", program.name()))?;
    text.push_str(" RSS, MiB |\n|---|--:|--:|--:|--:|--:|--:|--:|--:|---|\n");
    for row in rows {
        write!(text, "| {} | {} |", row.name, row.copies)?;
        for run in &row.runs {
            write!(text, " {:.2} ({:.2}) |", run.ratio.0, run.ratio.1)?;
        }
        for peer in &row.runs[1..] {
            write!(text, " {:+.2} |", row.runs[0].ratio.0 - peer.ratio.0)?;
        }
        let rss = row.runs.iter().map(|run| format!("{:.1}", run.rss as f64 / f64::from(1 << 20)));
        writeln!(text, " {} |", rss.collect::<Vec<_>>().join(" "))?;
    }
    let count = rows.len().max(1) as f64;
    write!(text, "| **mean** | |")?;
    for idx in 0..PROGRAMS.len() {
        let sum = rows.iter().fold((0.0, 0.0), |sum, row| {
            (sum.0 + row.runs[idx].ratio.0, sum.1 + row.runs[idx].ratio.1)
        });
        write!(text, " {:.2} ({:.2}) |", sum.0 / count, sum.1 / count)?;
    }
    for peer in 1..PROGRAMS.len() {
        write!(text, " **{:+.2}** |", hit_ratio_lead(rows, peer).0)?;
    }
    text.push_str(
        " |\n\n| compared with | mean, points | target | minimum, points | target \
         |\n|---|--:|---|--:|---|\n",
    );
    for (peer, program) in PROGRAMS.iter().enumerate().skip(1) {
        let (mean, least) = hit_ratio_lead(rows, peer);
        let (name, is_above) = (program.name(), verdict(mean > 0.0));
        let is_near = verdict(least >= -DEFICIT_MAX);
        writeln!(text, "| {name} | {mean:+.2} | {is_above} | {least:+.2} | {is_near} |")?;
    }
    text.push('\n');
    Ok(text)
}

fn figures_of(mib: u64, limits: &[Limit], rows: &[TraceResult]) -> Value {
    let limits = PROGRAMS.iter().zip(limits).map(|(program, limit)| {
        json!({ "server": program.name(), "limit": limit.limit, "flags": limit.extra_flags, "empty_rss": limit.empty, "rss": limit.rss })
    });
    let rows = rows.iter().map(|row| {
        let runs = PROGRAMS.iter().zip(&row.runs).map(|(program, run)| {
            json!({ "server": program.name(), "hits": run.ratio.0, "bytes": run.ratio.1, "rss": run.rss,
                "refused": run.refused })
        });
        let runs: Vec<Value> = runs.collect();
        json!({ "trace": row.name, "copies": row.copies, "requests": row.requests, "runs": runs })
    });
    json!({ "budget_mib": mib, "limits": limits.collect::<Vec<_>>(), "rows": rows.collect::<Vec<_>>() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_ends_before_a_repeated_key() {
        let mut batches = vec![usize::MAX; 100];
        let keys: Vec<u32> = [1, 2, 1, 2, 2].into_iter().chain(0..100).collect();
        assert_eq!(batch_len(&keys, &mut batches, 0), 2);
        assert_eq!(batch_len(&keys[2..], &mut batches, 2), 2);
        assert_eq!(batch_len(&keys[4..], &mut batches, 4), 3, "2, 0 and 1");
        assert_eq!(batch_len(&keys[7..], &mut batches, 7), BATCH);
        assert_eq!(batch_len(&[], &mut batches, 8), 0);
    }
}
