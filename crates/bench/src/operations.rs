//! `cargo xtask bench operations`: measures how planned cluster changes affect clients, and how
//! much data they move.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, bail};
use ringhold_blackbox::operations::{Change, MOVED_REPLICAS_MIN};
use ringhold_blackbox::trial::Trial;
use serde_json::json;

use crate::report::{self, verdict};
use crate::servers::build;

/// Number of keys. Each key has two clients.
const KEYS: usize = 24;
/// Maximum ratio of moved replicas to the theoretical minimum.
const MOVED_MAX: f64 = 1.05;

/// The changes, in an order that restores the original cluster.
const CHANGES: [(Change, &str); 5] = [
    (Change::Add, "add a fourth node"),
    (Change::Drain, "drain the node"),
    (Change::Undrain, "undrain the node"),
    (Change::Remove, "remove the node"),
    (Change::Restart, "rolling restart of three nodes"),
];

/// Parses the flags and returns the number of rounds.
pub(crate) fn parse(flags: &[&str]) -> anyhow::Result<usize> {
    match *flags {
        [] => Ok(5),
        ["--rounds", number] => number.parse().context("--rounds"),
        _ => bail!("usage: bench operations [--rounds N]"),
    }
}

/// Applies the changes and writes the report.
///
/// # Errors
///
/// Fails if a change does not complete or an acknowledged write is lost.
pub(crate) fn run(root: &Path, rounds: usize) -> anyhow::Result<()> {
    let binary = build(root)?;
    let mut trial = Trial::start(&binary, KEYS, false)?;
    let mut outcomes = CHANGES.map(|_| Vec::new());
    for _ in 0..rounds {
        for ((change, name), outcomes) in CHANGES.iter().zip(&mut outcomes) {
            let outcome = trial.change(*change)?;
            report::log_progress(&format!("{name}: {outcome:?}"))?;
            outcomes.push(outcome);
        }
    }
    let mut text = format!(
        "Three nodes run on this machine with two replicas of each slot. Each of {KEYS} keys has \
         two clients that write and read continuously through all nodes over HTTP/1.1, without \
         retries. Counts are totals and times are maximums over {rounds} rounds.\n\n| change | \
         requests | rejected as not executed | failed (target: 0) | longest time without an \
         acknowledgment for a key, ms | duration, ms | replicas moved / minimum (target: ≤ \
         {MOVED_MAX}) |\n|---|--:|--:|--:|--:|--:|--:|\n"
    );
    let mut figures = json!({});
    for ((_, name), outcomes) in CHANGES.iter().zip(&outcomes) {
        let sum = |of: fn(&_) -> u64| outcomes.iter().map(of).sum::<u64>();
        let (succeeded, refused) = (sum(|it| it.succeeded), sum(|it| it.refused));
        let failed = sum(|it| it.failed);
        let longest = outcomes.iter().map(|it| it.longest_stall.as_millis()).max().unwrap_or(0);
        let took = outcomes.iter().map(|it| it.took.as_millis()).max().unwrap_or(0);
        let replicas: Option<Vec<u64>> = outcomes.iter().map(|it| it.moved_replicas).collect();
        let moved = replicas.map_or_else(String::new, |replicas| {
            let least = MOVED_REPLICAS_MIN * replicas.len() as u64;
            #[expect(
                clippy::cast_precision_loss,
                reason = "the ratio is printed with two decimals"
            )]
            let ratio = replicas.iter().sum::<u64>() as f64 / least as f64;
            format!("{ratio:.2} {}", verdict(ratio <= MOVED_MAX))
        });
        writeln!(
            text,
            "| {name} | {succeeded} | {refused} | {failed} {} | {longest} | {took} | {moved} |",
            verdict(failed == 0),
        )?;
        figures[name] = json!({ "answered": succeeded, "refused": refused, "failed": failed, "longest_ms": u64::try_from(longest)?,
            "took_ms": u64::try_from(took)?, "moved": moved });
    }
    let command = format!("cargo xtask bench operations --rounds {rounds}");
    let topic = report::Topic { name: "operations", title: "Planned changes" };
    report::write(root, topic, &command, &text, &figures)
}
