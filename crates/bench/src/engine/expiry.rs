//! Measures lookup latency while a million entries expire in the same millisecond.
//!
//! One worker is simulated, with a clock that advances by the CPU time of its calls. It ticks all
//! shards every 100 ms, and again immediately while work remains. Lookups arrive at a fixed rate.
//! The worker serves them after each `TICK_ITEMS` expired entries and between passes. Latency is
//! measured from arrival, so it includes the time spent waiting for ticks.

use std::fmt::Write as _;

use anyhow::ensure;
use ringhold_store::entry::Lookup;
use ringhold_types::entry::Deadlines;
use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, UnixTime};
use serde_json::{Value, json};

use super::{COPIED_MAX, EVACUATIONS_MAX, MaxWork, VALUE_LEN, key, ns};
use crate::clock::thread_time;
use crate::report::{log_progress, verdict};
use crate::shards::{NS, START, Shards};

const LIMIT: u64 = 1 << 30;
const ENTRIES: u32 = 1_000_000;
const TTL: Duration = Duration::from_secs(10);
/// The tick period of the real worker (`ringhold::worker::event_loop`). The next two constants are
/// its limits on items and shards before it serves clients again.
const TICK_NS: u64 = 100_000_000;
const TICK_ITEMS: u64 = 512;
const SHARDS_PER_BATCH: usize = 8;
/// Interval between lookups in nanoseconds.
const ARRIVAL_NS: u64 = 10_000;
/// Simulated time after the deadline, in nanoseconds.
const END_NS: u64 = 3_000_000_000;
/// Memory counts as reclaimed (reusable, or returned to the shared budget) when at most
/// `1 / BACK_PART` of the expired bytes is still held. Tables need not shrink.
const RECLAIM_DIVISOR: u64 = 10;
/// Targets for the reclaim time and the p99.9 lookup latency.
const RECLAIM_MAX_NS: u64 = 2_000_000_000;
const LATENCY_MAX_NS: u64 = 1_000_000;

/// Measurements and state of the simulated worker after the deadline.
#[derive(Default)]
struct Simulation {
    reclaim_ns: Option<u64>,
    latencies: Vec<u64>,
    ticks: u64,
    ticking_ns: u64,
    tick_max_ns: u64,
    pass_max_ns: u64,
    max_work: MaxWork,
    /// The next shard to tick. `has_more` records whether an earlier shard in this pass has work
    /// left.
    next_shard: usize,
    has_more: bool,
}

impl Simulation {
    /// Returns the given quantile of the latencies, which must already be sorted.
    fn latency(&self, thousandths: usize) -> u64 {
        let at = self.latencies.len() * thousandths / 1000;
        self.latencies.get(at).or_else(|| self.latencies.last()).copied().unwrap_or(0)
    }
}

/// Runs the simulation. Returns the report text and its figures.
pub(super) fn run() -> anyhow::Result<(String, Value)> {
    let mut shards = Shards::new(LIMIT, 1)?;
    let value = [b'v'; VALUE_LEN];
    for number in 0..ENTRIES {
        ensure!(shards.put(&key(number), &value, Deadlines::NEVER, START), "a write was rejected");
    }
    let before = held_bytes(&shards);
    let hard = START.after(TTL);
    for number in ENTRIES..2 * ENTRIES {
        let deadlines = Deadlines { hard: Some(hard), soft: None };
        ensure!(shards.put(&key(number), &value, deadlines, START), "a write was rejected");
    }
    let full = held_bytes(&shards);
    let mut simulation = simulate(&mut shards, hard, before + (full - before) / RECLAIM_DIVISOR);
    simulation.latencies.sort_unstable();
    let tables: u64 = shards.all.iter().map(|shard| shard.namespace_stats(NS).table_bytes).sum();
    let used = [before, full, held_bytes(&shards), tables, shards.budget.used()];
    log_progress(&format!(
        "expiry: memory reclaimed after {:?} ns, p99.9 {} ns",
        simulation.reclaim_ns,
        simulation.latency(999)
    ))?;
    Ok((page(&simulation, shards.all.len(), used)?, figures(&simulation, used)))
}

fn page(simulation: &Simulation, shards: usize, used: [u64; 5]) -> anyhow::Result<String> {
    let (p999, longest) = (simulation.latency(999), simulation.latency(1000));
    let is_reclaimed = simulation.reclaim_ns.is_some_and(|ns| ns <= RECLAIM_MAX_NS);
    let is_within = simulation.max_work.is_within(EVACUATIONS_MAX, COPIED_MAX);
    let mut text = format!(
        "## Expiry\n\n{ENTRIES} entries with a TTL of 10 s expire in the same millisecond, while \
         another {ENTRIES} stay. One worker serves all {} shards, on a simulated clock that \
         advances by its CPU time. It calls `tick` on every shard every 100 ms, and again \
         immediately while work remains. It serves lookups after at most {TICK_ITEMS} items or \
         {SHARDS_PER_BATCH} shards. Lookups of live entries arrive at {} per second until the \
         memory is reclaimed, and their latency is measured from arrival.\n\n| | measured | \
         target | |\n|---|--:|--:|---|\n",
        shards,
        1_000_000_000 / ARRIVAL_NS
    );
    let ms = |ns: u64| ns as f64 / 1e6;
    let back =
        simulation.reclaim_ns.map_or_else(|| "never".to_owned(), |ns| format!("{:.0}", ms(ns)));
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    writeln!(
        text,
        "| time until all but 1/{RECLAIM_DIVISOR} of the memory is reusable, ms | {back} | {} | {} |",
        ms(RECLAIM_MAX_NS),
        verdict(is_reclaimed)
    )?;
    writeln!(
        text,
        "| lookup p99.9, ms | {:.3} | {} | {} |",
        ms(p999),
        ms(LATENCY_MAX_NS),
        verdict(p999 < LATENCY_MAX_NS)
    )?;
    writeln!(
        text,
        "| lookup p50, p99, maximum, ms | {:.4} {:.3} {:.3} | | |",
        ms(simulation.latency(500)),
        ms(simulation.latency(990)),
        ms(longest)
    )?;
    writeln!(
        text,
        "| namespace memory before, at the peak, at the end; tables at the end; budget used at \
         the end, MiB | {:.1} {:.1} {:.1}; {:.1}; {:.1} | | |",
        mib(used[0]),
        mib(used[1]),
        mib(used[2]),
        mib(used[3]),
        mib(used[4])
    )?;
    writeln!(
        text,
        "| ticks; their CPU time, ms; longest tick, longest run of ticks between lookups, ms | \
         {}; {:.1}; {:.3}, {:.3} | | |",
        simulation.ticks,
        ms(simulation.ticking_ns),
        ms(simulation.tick_max_ns),
        ms(simulation.pass_max_ns)
    )?;
    writeln!(
        text,
        "| maximum per tick: segments, table entries moved, KiB copied | {} {} {:.1} | \
         {EVACUATIONS_MAX} 32768 64 | {} |\n",
        simulation.max_work.evacuations,
        simulation.max_work.table_moves,
        simulation.max_work.copied as f64 / 1024.0,
        verdict(is_within)
    )?;
    Ok(text)
}

fn figures(simulation: &Simulation, used: [u64; 5]) -> Value {
    json!({ "back_ns": simulation.reclaim_ns, "p50_ns": simulation.latency(500), "p99_ns": simulation.latency(990),
        "p999_ns": simulation.latency(999), "longest_ns": simulation.latency(1000),
        "held_before": used[0], "held_full": used[1], "held_after": used[2], "tables_after": used[3], "charged_after": used[4], "ticks": simulation.ticks,
        "ticking_ns": simulation.ticking_ns, "tick_max_ns": simulation.tick_max_ns, "pass_max_ns": simulation.pass_max_ns,
        "most_evacuations": simulation.max_work.evacuations, "most_words": simulation.max_work.table_moves,
        "most_copied": simulation.max_work.copied })
}

/// Returns the bytes that the namespace holds in all shards, excluding memory that a shard keeps
/// for reuse.
fn held_bytes(shards: &Shards) -> u64 {
    shards.all.iter().map(|shard| shard.namespace_stats(NS).charged_bytes).sum()
}

/// Simulates the worker from `deadline` on. Memory counts as reclaimed once at most `enough` bytes
/// are held.
fn simulate(shards: &mut Shards, deadline: UnixTime, enough: u64) -> Simulation {
    let mut simulation = Simulation::default();
    let mut prng = Prng::new(4);
    let (mut time, mut next_tick, mut arrival) = (0, TICK_NS, 0);
    while time < END_NS {
        let now = deadline.after(Duration::from_nanos(time));
        if time >= next_tick {
            let (spent, is_complete) = tick_some(shards, now, &mut simulation);
            time += spent;
            let has_more = !is_complete || std::mem::take(&mut simulation.has_more);
            next_tick = if has_more { time } else { time + TICK_NS };
            if simulation.reclaim_ns.is_none() && held_bytes(shards) <= enough {
                simulation.reclaim_ns = Some(time);
            }
        }
        while arrival <= time {
            let number = u32::try_from(prng.below(u64::from(ENTRIES))).unwrap_or(0);
            let begin = thread_time();
            let key = key(number);
            let at = shards.seed.key(&key);
            let is_hit = matches!(shards.of(at).lookup(NS, &key, at, now), Lookup::Hit(_));
            assert!(is_hit, "an entry without a deadline must not expire");
            time += ns(thread_time().saturating_sub(begin));
            if simulation.reclaim_ns.is_none() {
                simulation.latencies.push(time - arrival);
            }
            arrival += ARRIVAL_NS;
        }
        time = time.max(arrival.min(next_tick));
    }
    simulation
}

/// Continues the tick pass over the shards. Returns the CPU time in nanoseconds and whether the
/// pass is complete.
fn tick_some(shards: &mut Shards, now: UnixTime, simulation: &mut Simulation) -> (u64, bool) {
    let (mut spent, mut left) = (0, TICK_ITEMS);
    for _ in 0..SHARDS_PER_BATCH {
        let Some(shard) = shards.all.get_mut(simulation.next_shard) else { break };
        let (before, begin) = (shard.work(), thread_time());
        let tick = shard.tick(now, &mut shards.log, left);
        let time = ns(thread_time().saturating_sub(begin));
        simulation.max_work.note(before, shard.work());
        simulation.ticks += 1;
        simulation.tick_max_ns = simulation.tick_max_ns.max(time);
        simulation.has_more |= tick.has_more;
        simulation.next_shard += 1;
        spent += time;
        left = left.saturating_sub(tick.handled);
        if left == 0 {
            break;
        }
    }
    simulation.ticking_ns += spent;
    simulation.pass_max_ns = simulation.pass_max_ns.max(spent);
    let is_complete = simulation.next_shard >= shards.all.len();
    if is_complete {
        simulation.next_shard = 0;
    }
    (spent, is_complete)
}
