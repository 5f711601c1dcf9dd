//! The progress bar and the final report of an import.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use ringhold_wire::rdb::RdbError;
use serde_json::{Value, json};

use super::connection::shown;
use super::pacer::now;

/// Maximum number of distinct failures. Further ones are counted together.
const REASONS_MAX: usize = 32;
/// Maximum number of keys that are named for each reason.
const EXAMPLES_MAX: usize = 5;

/// The reason why a key was not imported.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Skip {
    Exists,
    Expired,
    /// The key should have been imported. The text is safe to print.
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
            Self::Exists => ("exists", "already in Ringhold (--replace overwrites)"),
            Self::Expired => ("expired", "expired or deleted in the source"),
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
    pub(super) is_finished: bool,
    pub(super) has_evictions: bool,
    start: Instant,
    imported_count: u64,
    skipped: BTreeMap<Skip, Skipped>,
    warnings: BTreeMap<&'static str, u64>,
}

impl Report {
    pub(super) fn new() -> Self {
        let (skipped, warnings) = Default::default();
        Self {
            is_finished: false,
            has_evictions: false,
            start: now(),
            imported_count: 0,
            skipped,
            warnings,
        }
    }

    pub(super) fn record(&mut self, database: u64, key: &[u8], outcome: Result<(), Skip>) {
        let skip = match outcome {
            Ok(()) => {
                self.imported_count += 1;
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

    /// Counts a loss other than a skipped key.
    pub(super) fn warn(&mut self, what: &'static str, count: u64) {
        if count > 0 {
            *self.warnings.entry(what).or_default() += count;
        }
    }

    pub(super) fn has_failures(&self) -> bool {
        self.has_evictions || self.skipped.keys().any(|skip| matches!(skip, Skip::Failed(_)))
    }

    pub(super) fn text(&self) -> String {
        let keys = |count| format!("{count} {}", if count == 1_u64 { "key" } else { "keys" });
        let seconds = (now() - self.start).as_secs_f64();
        let mut lines = vec![format!("imported {} in {seconds:.1} s", keys(self.imported_count))];
        for (skip, Skipped { count, examples }) in &self.skipped {
            lines.push(format!("skipped {}: {}", keys(*count), skip.code_and_reason().1));
            lines.extend(examples.iter().map(|(database, key)| format!("  db{database} {key}")));
        }
        lines.extend(self.warnings.iter().map(|(what, count)| format!("warning: {what}: {count}")));
        lines.join("\n") + "\n"
    }

    pub(super) fn json(&self) -> Value {
        let skipped = self.skipped.iter().map(|(skip, Skipped { count, examples })| {
            let (code, reason) = skip.code_and_reason();
            let examples =
                Value::from_iter(examples.iter().map(|(db, key)| json!({ "db": db, "key": key })));
            json!({ "code": code, "reason": reason, "count": count, "examples": examples })
        });
        let warnings =
            self.warnings.iter().map(|(what, count)| json!({ "reason": what, "count": count }));
        json!({
            "finished": self.is_finished,
            "imported": self.imported_count,
            "elapsed_s": (now() - self.start).as_secs_f64(),
            "skipped": Value::from_iter(skipped),
            "warnings": Value::from_iter(warnings),
        })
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
