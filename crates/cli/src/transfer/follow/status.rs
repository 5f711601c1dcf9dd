//! Shows the lag: in place on a terminal, and otherwise as lines on standard error.

use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use ringhold_types::size::ByteSize;

use crate::print_stderr;
use crate::transfer::pacer::now;
use crate::transfer::report::Report;

/// An unchanged line is repeated at this interval.
const REPEAT_PERIOD: Duration = Duration::from_secs(10);

/// How far the copy of one primary is behind.
#[derive(Default)]
pub(super) struct Lag {
    /// The reason why the lag is unknown.
    pub(super) obstacle: Option<String>,
    pub(super) len: u64,
    pub(super) stale_count: usize,
    /// The age of the oldest measured position that has not been reached.
    pub(super) time: Duration,
}

pub(super) struct Status {
    line: ProgressBar,
    last: Option<(String, Instant)>,
    /// Whether the warning about other writers has been shown.
    pub(super) has_named_writers: bool,
}

impl Status {
    pub(super) fn new() -> Self {
        let line = ProgressBar::new_spinner().with_finish(indicatif::ProgressFinish::AndClear);
        Self { line, last: None, has_named_writers: false }
    }

    pub(super) fn note(&self, text: &str) {
        self.line.suspend(|| print_stderr(text));
    }

    pub(super) fn show(&mut self, lags: impl Iterator<Item = Lag>, report: &Report) {
        let Lag { obstacle, len, stale_count, time } = lags.fold(Lag::default(), |all, one| Lag {
            obstacle: all.obstacle.or(one.obstacle),
            len: all.len + one.len,
            stale_count: all.stale_count + one.stale_count,
            time: all.time.max(one.time),
        });
        let mut text = obstacle.unwrap_or_else(|| match (len, stale_count, time.as_secs()) {
            (0, 0, 0) => "in sync: lag 0".to_owned(),
            (.., seconds) => {
                format!("following: lag {seconds} s, {}, {stale_count} keys to copy", ByteSize(len))
            }
        });
        text.extend(report.first_failure().map(|it| format!("; not imported: {it}")));
        if !self.line.is_hidden() {
            return self.line.set_message(text);
        }
        if self.last.as_ref().is_none_or(|(last, at)| *last != text || now() >= *at + REPEAT_PERIOD)
        {
            print_stderr(&text);
            self.last = Some((text, now()));
        }
    }
}
