//! `cargo xtask bench memory`: measures the memory overhead per entry and the total memory of the
//! server process.
//!
//! *Overhead* is the server's resident memory, minus that of the empty process and the bytes of the
//! stored keys and values, divided by the number of entries. It is measured after the initial fill
//! and after a full turnover. A turnover overwrites every key once, in random order, with a value
//! of a different length, so that no value can reuse its predecessor's allocation.
//!
//! Each server runs once with ample memory and once with memory for four fifths of the entries. At
//! the end every remaining value is read back and verified.
//!
//! [`churn`] measures peak memory under mixed value sizes with idle connections, and [`start`]
//! measures a fresh process.

mod churn;
mod start;
#[cfg(test)]
mod tests;

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use ringhold_types::prng::Prng;
use serde_json::{Value, json};

use crate::client::{Client, pipelined};
use crate::report::{self, log_progress, verdict};
use crate::servers::{Program, build};

/// Key length in bytes.
const KEY_LEN: usize = 32;
/// Initial value length in bytes. `LENS` is the range of lengths for overwrites.
const FIRST_LEN: usize = 100;
const LENS: (usize, usize) = (80, 120);
/// Thread count for Ringhold and memcached.
const THREADS: usize = 2;
/// Number of client connections.
const CONNECTIONS: usize = 4;
/// Target for the overhead per entry after a turnover, in bytes.
const OVERHEAD_MAX: f64 = 26.0;
/// Memory limit of the constrained run, as a fraction of the memory used in the ample run.
const FULL_SHARE: (u64, u64) = (4, 5);

/// Command-line options.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    entries: u32,
    /// Number of times that every key is overwritten.
    rounds: u32,
    lens: Lengths,
}

/// The lengths of the values that overwrite the initial ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lengths {
    /// The initial length.
    Same,
    /// A random length whose allocation size differs from that of the previous value.
    Different,
}

impl Plan {
    /// Parses the command-line flags.
    pub(crate) fn parse(flags: &[&str]) -> anyhow::Result<Self> {
        let mut plan = Self { entries: 10_000_000, rounds: 1, lens: Lengths::Different };
        for pair in flags.chunks(2) {
            match *pair {
                ["--entries", number] => plan.entries = number.parse().context("--entries")?,
                ["--rounds", number] => plan.rounds = number.parse().context("--rounds")?,
                ["--lens", "same"] => plan.lens = Lengths::Same,
                ["--lens", "other"] => plan.lens = Lengths::Different,
                _ => bail!("usage: bench memory [--entries N] [--rounds N] [--lens same|other]"),
            }
        }
        ensure!(plan.entries > 0, "--entries must be at least 1");
        Ok(plan)
    }
}

/// Runs every part and writes the report.
pub(crate) fn run(root: &Path, plan: Plan) -> anyhow::Result<()> {
    let binary = build(root)?;
    let (start_text, start) = start::run(&binary)?;
    let (churn_text, churn) = churn::run(&binary)?;
    let mut rows = Vec::new();
    for program in [Program::Ringhold, Program::ValkeyLru, Program::Memcached] {
        let ample = ((u64::from(plan.entries) * 400) >> 20).max(64);
        let ample = overhead(program, &binary, plan, ample)?;
        let taken = ample.filled.context("the server evicted entries despite ample memory")?;
        let full = (taken - ample.empty) * FULL_SHARE.0 / FULL_SHARE.1;
        rows.push(ample);
        rows.push(overhead(program, &binary, plan, (full >> 20).max(8))?);
    }
    let text = format!("{}{churn_text}{start_text}", table(plan, &rows)?);
    let figures = json!({ "entries": plan.entries, "rounds": plan.rounds, "churn": churn, "start": start,
        "overhead": rows.iter().map(MemoryUsage::json).collect::<Vec<_>>() });
    let lens = if plan.lens == Lengths::Same { "same" } else { "other" };
    let command = format!(
        "cargo xtask bench memory --entries {} --rounds {} --lens {lens}",
        plan.entries, plan.rounds
    );
    let name = if plan.lens == Lengths::Same { "memory-same" } else { "memory" };
    let topic = report::Topic { name, title: "Memory" };
    report::write(root, topic, &command, &text, &figures)
}

/// Resident memory measurements of one server, in bytes.
struct MemoryUsage {
    program: Program,
    limit_mib: u64,
    empty: u64,
    /// Resident memory after the initial fill, or `None` if any entry was evicted.
    filled: Option<u64>,
    after_turnover: u64,
    entries: u32,
    /// Total bytes of the keys and values stored at the end.
    held: u64,
}

impl MemoryUsage {
    fn overhead_filled(&self, plan: Plan) -> Option<f64> {
        let held = u64::from(plan.entries) * as_u64(KEY_LEN + FIRST_LEN);
        self.filled.map(|filled| per_entry(filled, self.empty + held, plan.entries))
    }

    fn overhead(&self) -> f64 {
        per_entry(self.after_turnover, self.empty + self.held, self.entries)
    }

    fn json(&self) -> Value {
        json!({ "server": self.program.name(), "limit_mib": self.limit_mib, "empty_rss": self.empty,
            "filled_rss": self.filled, "turned_rss": self.after_turnover, "entries": self.entries,
            "key_and_value_bytes": self.held, "overhead_after_turnover": self.overhead() })
    }
}

fn per_entry(rss: u64, without: u64, entries: u32) -> f64 {
    (rss as f64 - without as f64) / f64::from(entries.max(1))
}

fn as_u64(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

/// Fills a server, overwrites every key and reads back the remaining entries.
fn overhead(
    program: Program,
    binary: &str,
    plan: Plan,
    limit_mib: u64,
) -> anyhow::Result<MemoryUsage> {
    let server = program.start(binary, limit_mib << 20, THREADS)?;
    let open = |_| Client::open(server.port, program.protocol());
    let mut clients = (0..CONNECTIONS).map(open).collect::<anyhow::Result<Vec<_>>>()?;
    let empty = server.settled_rss()?;
    let mut refused = write(&mut clients, 0..plan.entries, 0, plan.lens)?;
    let filled = server.settled_rss()?;
    log_progress(&format!("{} {limit_mib} MiB: filled, {} KiB", program.name(), filled / 1024))?;
    let mut numbers: Vec<u32> = (0..plan.entries).collect();
    for round in 1..=plan.rounds {
        shuffle(&mut numbers, round);
        refused += write(&mut clients, numbers.iter().copied(), round, plan.lens)?;
    }
    let after_turnover = server.settled_rss()?;
    let (entries, held) = read_back(&mut clients, plan)?;
    log_progress(&format!(
        "{} {limit_mib} MiB: overwritten, {} KiB, {entries} entries, {refused} writes rejected",
        program.name(),
        after_turnover / 1024
    ))?;
    let filled = (entries == plan.entries).then_some(filled);
    Ok(MemoryUsage { program, limit_mib, empty, filled, after_turnover, entries, held })
}

/// Writes the values for `round` and returns the number of rejected writes.
fn write(
    clients: &mut [Client],
    numbers: impl Iterator<Item = u32>,
    round: u32,
    lens: Lengths,
) -> anyhow::Result<u64> {
    let (mut value, mut refused) = (Vec::new(), 0);
    let set = |client: &mut Client, number: u32| {
        write_value(number, lens, round, &mut value);
        client.set(&key(number), &value);
    };
    pipelined(clients, numbers, set, |client, _| {
        refused += u64::from(!client.read_stored()?);
        Ok(())
    })?;
    Ok(refused)
}

/// Reads every key and verifies that its value is from the last round. Returns the number of
/// entries and the total bytes of their keys and values.
fn read_back(clients: &mut [Client], plan: Plan) -> anyhow::Result<(u32, u64)> {
    let (mut entries, mut bytes, mut value) = (0, 0, Vec::new());
    let get = |client: &mut Client, number: u32| client.get(&key(number));
    pipelined(clients, 0..plan.entries, get, |client, number| {
        if let Some(found) = client.read_value()? {
            write_value(number, plan.lens, plan.rounds, &mut value);
            ensure!(found == value, "key {number} does not have its most recent value");
            entries += 1;
            bytes += as_u64(KEY_LEN + value.len());
        }
        Ok(())
    })?;
    Ok((entries, bytes))
}

fn key(number: u32) -> [u8; KEY_LEN] {
    let (mut key, mut left) = ([b'0'; KEY_LEN], number);
    for digit in key.iter_mut().rev() {
        *digit += u8::try_from(left % 10).unwrap_or(0);
        left /= 10;
    }
    key
}

/// Returns the length of a key's value in `round`. The length is random, but never rounds to the
/// same allocation size as in the previous round.
fn value_len(number: u32, round: u32) -> usize {
    let mut len = FIRST_LEN;
    for round in 1..=round {
        let mut prng = Prng::new(u64::from(round) << 32 | u64::from(number));
        let before = len;
        while len.next_multiple_of(4) == before.next_multiple_of(4) {
            len = LENS.0 + usize::try_from(prng.below(as_u64(LENS.1 - LENS.0 + 1))).unwrap_or(0);
        }
    }
    len
}

fn write_value(number: u32, lens: Lengths, round: u32, value: &mut Vec<u8>) {
    value.clear();
    value.extend_from_slice(&number.to_le_bytes());
    value.extend_from_slice(&round.to_le_bytes());
    let len = if lens == Lengths::Same { FIRST_LEN } else { value_len(number, round) };
    value.resize(len, b'v');
}

fn shuffle(numbers: &mut [u32], seed: u32) {
    let mut prng = Prng::new(u64::from(seed));
    for at in (1..numbers.len()).rev() {
        numbers.swap(at, usize::try_from(prng.below(as_u64(at) + 1)).unwrap_or(0));
    }
}

fn table(plan: Plan, rows: &[MemoryUsage]) -> anyhow::Result<String> {
    let lens = match plan.lens {
        Lengths::Same => "the same length".to_owned(),
        Lengths::Different => {
            format!(
                "{} to {} B, none of which can reuse its predecessor's allocation",
                LENS.0, LENS.1
            )
        }
    };
    let mut text = format!(
        "## Overhead per entry\n\n{} entries with {KEY_LEN} B keys and {FIRST_LEN} B values, \
         without a TTL, followed by {} turnover(s) in random order with values of {}. Overhead is \
         the resident memory per entry, in bytes, beyond the empty process, the keys and the \
         values. Target: at most {OVERHEAD_MAX} after a turnover.\n\n| server | limit, MiB | \
         empty, KiB | filled, KiB | after turnover, KiB | final entries | overhead when filled | \
         overhead after turnover | target |\n|---|--:|--:|--:|--:|--:|--:|--:|---|\n",
        plan.entries, plan.rounds, lens
    );
    for row in rows {
        let filled = row.filled.map_or_else(|| "full".to_owned(), |rss| (rss / 1024).to_string());
        let fresh =
            row.overhead_filled(plan).map_or_else(String::new, |bytes| format!("{bytes:.1}"));
        let is_met = row.overhead() <= OVERHEAD_MAX;
        let target = if row.program == Program::Ringhold { verdict(is_met) } else { "" };
        writeln!(
            text,
            "| {} | {} | {} | {filled} | {} | {} | {fresh} | {:.1} | {target} |",
            row.program.name(),
            row.limit_mib,
            row.empty / 1024,
            row.after_turnover / 1024,
            row.entries,
            row.overhead()
        )?;
    }
    text.push('\n');
    Ok(text)
}
