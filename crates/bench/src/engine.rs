//! `cargo xtask bench engine`: checks the storage engine against its performance targets, without a
//! server.
//!
//! Times are the CPU time of a single thread wherever a call is long enough to measure that way.
//! Ratios are computed within a round, and the median is reported. Each part has its own module:
//! [`lookup`], [`longest`], [`expiry`], [`slot_scan`].

mod expiry;
mod longest;
mod lookup;
mod slot_scan;

use std::path::Path;

use anyhow::{Context, bail, ensure};
use ringhold_store::shard::WorkCounters;
use serde_json::json;

use crate::report;

/// Default key length in bytes.
const KEY_LEN: usize = 32;
const VALUE_LEN: usize = 100;
/// Limits on the work of a single call: segments evacuated, table entries moved and bytes copied.
/// See docs/design/engine.md.
const EVACUATIONS_MAX: u64 = 4;
const TABLE_MOVES_MAX: u64 = 32 * 1024;
const COPIED_MAX: u64 = 64 * 1024;

/// Names of the parts, as used in flags and reports.
const PARTS: [&str; 4] = ["lookup", "longest", "expiry", "scan"];

/// Command-line options.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    /// Number of operations in the search for the longest call.
    operations: u64,
    rounds: usize,
    /// The part to run, or `None` for all.
    part: Option<&'static str>,
}

impl Plan {
    /// Parses the command-line flags.
    pub(crate) fn parse(flags: &[&str]) -> anyhow::Result<Self> {
        let mut plan = Self { operations: 100_000_000, rounds: 5, part: None };
        for pair in flags.chunks(2) {
            match *pair {
                ["--operations", number] => {
                    plan.operations = number.parse().context("--operations")?;
                }
                ["--rounds", number] => plan.rounds = number.parse().context("--rounds")?,
                ["--part", name] => {
                    let known = PARTS.into_iter().find(|part| *part == name);
                    plan.part =
                        Some(known.with_context(|| format!("--part must be one of {PARTS:?}"))?);
                }
                _ => bail!("usage: bench engine [--operations N] [--rounds N] [--part NAME]"),
            }
        }
        ensure!(
            plan.rounds > 0 && plan.operations > 0,
            "--rounds and --operations must be at least 1"
        );
        Ok(plan)
    }
}

/// Runs the selected parts and writes the report.
pub(crate) fn run(root: &Path, plan: Plan) -> anyhow::Result<()> {
    let (mut text, mut figures) = (String::new(), json!({}));
    for part in PARTS.into_iter().filter(|part| plan.part.is_none_or(|only| only == *part)) {
        let (page, found) = match part {
            "lookup" => lookup::run(plan.rounds)?,
            "longest" => longest::run(plan.operations)?,
            "expiry" => expiry::run()?,
            _ => slot_scan::run(plan.rounds)?,
        };
        text.push_str(&page);
        figures[part] = found;
    }
    let only = plan.part.map_or_else(String::new, |part| format!(" --part {part}"));
    let command = format!(
        "cargo xtask bench engine --operations {} --rounds {}{only}",
        plan.operations, plan.rounds
    );
    let topic = plan.part.map_or_else(|| "engine".to_owned(), |part| format!("engine-{part}"));
    let topic = report::Topic { name: &topic, title: "Engine" };
    report::write(root, topic, &command, &text, &figures)
}

/// The maximum work done by any single call.
#[derive(Clone, Copy, Debug, Default)]
struct MaxWork {
    evacuations: u64,
    table_moves: u64,
    copied: u64,
}

impl MaxWork {
    /// Records a call that advanced the work counters from `before` to `after`.
    fn note(&mut self, before: WorkCounters, after: WorkCounters) {
        self.evacuations = self.evacuations.max(after.evacuations - before.evacuations);
        self.table_moves =
            self.table_moves.max(after.table_entries_moved - before.table_entries_moved);
        self.copied = self.copied.max(after.bytes_moved - before.bytes_moved);
    }

    /// Returns whether every call stayed within the given limits and `TABLE_MOVES_MAX`.
    fn is_within(&self, evacuations: u64, copied: u64) -> bool {
        self.evacuations <= evacuations
            && self.table_moves <= TABLE_MOVES_MAX
            && self.copied <= copied
    }
}

/// Formats a number as a key of [`KEY_LEN`] bytes.
fn key(number: u32) -> [u8; KEY_LEN] {
    let (mut key, mut left) = ([b'0'; KEY_LEN], number);
    for digit in key.iter_mut().rev() {
        *digit += u8::try_from(left % 10).unwrap_or(0);
        left /= 10;
    }
    key
}

/// Converts a duration to nanoseconds, saturating on overflow.
fn ns(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
