//! The progress bar and the final report of a transfer.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use indicatif::{ProgressBar, ProgressStyle};
use ringhold_wire::rdb::RdbError;
use serde_json::{Value, json};

use super::Job;
use super::connection::shown;
use super::pacer::now;
use crate::Exit;

/// Maximum number of distinct failures. Further ones are counted together.
const REASONS_MAX: usize = 32;
/// Maximum number of keys that are named for each reason.
const EXAMPLES_MAX: usize = 5;

/// The reason why a key was not copied, or did not match.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Skip {
    Exists,
    Expired,
    /// The two sides differ in the way that is described.
    Differs(&'static str),
    /// The key should have been copied. The text is safe to print.
    Failed(String),
}

impl From<RdbError> for Skip {
    fn from(error: RdbError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl Skip {
    fn code_and_reason(&self) -> (&'static str, &str) {
        match self {
            Self::Exists => ("exists", "already in the target (--replace overwrites)"),
            Self::Expired => ("expired", "expired or deleted in the source"),
            Self::Differs(how) => ("differs", how),
            Self::Failed(text) => ("failed", text),
        }
    }
}

#[derive(Default)]
struct Skipped {
    count: u64,
    /// Source databases and printable keys.
    examples: Vec<(u64, String)>,
}

pub(super) struct Report {
    /// Whether the whole source has been read.
    is_finished: bool,
    has_losses: bool,
    /// What happens to a key, such as "imported".
    verb: &'static str,
    start: Instant,
    done_count: u64,
    /// Further figures, by their names in JSON.
    totals: BTreeMap<&'static str, u64>,
    skipped: BTreeMap<Skip, Skipped>,
    warnings: BTreeMap<&'static str, u64>,
}

impl Job {
    /// Prints the report, also if an error has ended the transfer early.
    pub(super) fn conclude(
        mut self,
        result: anyhow::Result<()>,
        out: &mut dyn Write,
    ) -> anyhow::Result<Exit> {
        let report = &mut self.report;
        report.is_finished = result.is_ok();
        let text = if self.args.json { format!("{}\n", report.json()) } else { report.text() };
        out.write_all(text.as_bytes()).context(crate::STDOUT)?;
        result.map(|()| if report.has_failures() { Exit::NotDone } else { Exit::Done })
    }
}

impl Report {
    pub(super) fn new(verb: &'static str) -> Self {
        let (totals, skipped, warnings) = Default::default();
        let (is_finished, has_losses, start) = (false, false, now());
        Self { is_finished, has_losses, verb, start, done_count: 0, totals, skipped, warnings }
    }

    pub(super) fn done_count(&self) -> u64 {
        self.done_count
    }

    /// Adds to one of the further figures.
    pub(super) fn count(&mut self, name: &'static str, count: u64) {
        *self.totals.entry(name).or_default() += count;
    }

    /// Moves the keys that were done since there were `done_count` to one of the further figures.
    pub(super) fn count_as(&mut self, name: &'static str, done_count: u64) {
        let count = std::mem::replace(&mut self.done_count, done_count) - done_count;
        self.count(name, count);
    }

    /// Forgets the keys that were copied, because they are about to be copied again.
    pub(super) fn restart(&mut self) {
        self.done_count = 0;
        self.totals.remove("function_libraries");
        self.skipped.clear();
    }

    /// Returns the number of keys that were skipped because the target has them.
    pub(super) fn existing_count(&self) -> u64 {
        self.skipped.get(&Skip::Exists).map_or(0, |it| it.count)
    }

    /// Returns the description of a key that has failed, if there is one.
    pub(super) fn first_failure(&self) -> Option<String> {
        let (skip, skipped) = self.skipped.iter().find(|it| matches!(it.0, Skip::Failed(_)))?;
        Some(format!("{}: {}", skipped.examples.first()?.1, skip.code_and_reason().1))
    }

    pub(super) fn record(&mut self, database: u64, key: &[u8], outcome: Result<(), Skip>) {
        let skip = match outcome {
            Ok(()) => {
                self.done_count += 1;
                return;
            }
            Err(skip @ Skip::Failed(_))
                if self.skipped.len() >= REASONS_MAX && !self.skipped.contains_key(&skip) =>
            {
                Skip::Failed("other errors".to_owned())
            }
            Err(skip) => skip,
        };
        let skipped = self.skipped.entry(skip).or_default();
        skipped.count += 1;
        if skipped.examples.len() < EXAMPLES_MAX {
            skipped.examples.push((database, shown(key)));
        }
    }

    /// Counts something that the user must know, other than a skipped key.
    pub(super) fn warn(&mut self, what: &'static str, count: u64) {
        if count > 0 {
            *self.warnings.entry(what).or_default() += count;
        }
    }

    /// Counts a loss other than a skipped key. It makes the transfer fail.
    pub(super) fn lose(&mut self, what: &'static str, count: u64) {
        self.warn(what, count);
        self.has_losses |= count > 0;
    }

    pub(super) fn has_failures(&self) -> bool {
        let is_failure = |skip: &Skip| matches!(skip, Skip::Failed(_) | Skip::Differs(_));
        self.has_losses || self.skipped.keys().any(is_failure)
    }

    fn text(&self) -> String {
        let keys = |count| format!("{count} {}", if count == 1_u64 { "key" } else { "keys" });
        let seconds = (now() - self.start).as_secs_f64();
        let mut lines = vec![format!("{} {} in {seconds:.1} s", self.verb, keys(self.done_count))];
        lines.extend(
            self.totals.iter().map(|(name, it)| format!("{}: {it}", name.replace('_', " "))),
        );
        for (skip, Skipped { count, examples }) in &self.skipped {
            let verb = if matches!(skip, Skip::Differs(_)) { "found" } else { "skipped" };
            lines.push(format!("{verb} {}: {}", keys(*count), skip.code_and_reason().1));
            lines.extend(examples.iter().map(|(database, key)| format!("  db{database} {key}")));
        }
        lines.extend(self.warnings.iter().map(|(what, count)| format!("warning: {what}: {count}")));
        lines.join("\n") + "\n"
    }

    fn json(&self) -> Value {
        let skipped = self.skipped.iter().map(|(skip, Skipped { count, examples })| {
            let (code, reason) = skip.code_and_reason();
            let examples =
                Value::from_iter(examples.iter().map(|(db, key)| json!({ "db": db, "key": key })));
            json!({ "code": code, "reason": reason, "count": count, "examples": examples })
        });
        let warnings =
            self.warnings.iter().map(|(what, count)| json!({ "reason": what, "count": count }));
        let mut report = json!({
            "finished": self.is_finished,
            self.verb: self.done_count,
            "elapsed_s": (now() - self.start).as_secs_f64(),
            "skipped": Value::from_iter(skipped),
            "warnings": Value::from_iter(warnings),
        });
        self.totals.iter().for_each(|(name, count)| report[name] = json!(count));
        report
    }
}

/// Returns a bar that shows only on a terminal, until it is dropped. `amount` is a template.
pub(super) fn progress_bar(phase: &'static str, amount: &str, total: u64) -> ProgressBar {
    let template = format!("{phase:9} {{elapsed}} {{wide_bar}} {amount}, {{eta}} left");
    let style = ProgressStyle::with_template(&template).expect("the template is valid");
    let bar = ProgressBar::new(total).with_style(style);
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}
