//! Shows the lag: in place on a terminal, and otherwise as lines on standard error.
//!
//! It has a thread of its own, so the lag keeps growing while the import waits for a server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use parking_lot::Mutex;
use ringhold_types::size::ByteSize;

use crate::print_stderr;
use crate::transfer::pacer::now;
use crate::transfer::report::Report;

const SHOW_PERIOD: Duration = Duration::from_secs(1);
/// An unchanged line is repeated at this interval.
const REPEAT_PERIOD: Duration = Duration::from_secs(10);

/// How far the copy of one primary is behind.
pub(super) struct Lag {
    /// The reason why the lag is unknown.
    pub(super) obstacle: Option<String>,
    pub(super) len: u64,
    pub(super) stale_count: usize,
    /// Ringhold has every write that the source had at this time.
    pub(super) complete_at: Instant,
}

pub(super) struct Status(Arc<Mutex<Board>>);

struct Board {
    line: ProgressBar,
    /// `None` during a copy, which shows its own progress.
    lag: Option<Lag>,
    failure: Option<String>,
    last: Option<(String, Instant)>,
}

impl Status {
    pub(super) fn start() -> anyhow::Result<Self> {
        let line = ProgressBar::new_spinner().with_finish(indicatif::ProgressFinish::AndClear);
        let board = Arc::new(Mutex::new(Board { line, lag: None, failure: None, last: None }));
        let weak = Arc::downgrade(&board);
        std::thread::Builder::new().name("status".to_owned()).spawn(move || {
            while weak.upgrade().inspect(|board| board.lock().show()).is_some() {
                std::thread::park_timeout(SHOW_PERIOD);
            }
        })?;
        Ok(Self(board))
    }

    pub(super) fn note(&self, text: &str) {
        self.0.lock().line.suspend(|| print_stderr(text));
    }

    /// Shows no lag until the next update.
    pub(super) fn clear(&self) {
        let mut board = self.0.lock();
        (board.lag, board.last) = (None, None);
        board.line.set_message("");
    }

    pub(super) fn update(&self, lags: impl Iterator<Item = Lag>, report: &Report) {
        let lag = lags.reduce(|all, one| Lag {
            obstacle: all.obstacle.or(one.obstacle),
            len: all.len + one.len,
            stale_count: all.stale_count + one.stale_count,
            complete_at: all.complete_at.min(one.complete_at),
        });
        let mut board = self.0.lock();
        (board.lag, board.failure) = (lag, report.first_failure());
    }
}

impl Drop for Status {
    /// No line may follow the report.
    fn drop(&mut self) {
        self.clear();
    }
}

impl Board {
    fn show(&mut self) {
        let Some(Lag { obstacle, len, stale_count, complete_at }) = &self.lag else { return };
        let mut text = match (obstacle, *len, stale_count, (now() - *complete_at).as_secs()) {
            (Some(obstacle), ..) => obstacle.clone(),
            (None, 0, 0, 0) => "in sync: lag 0".to_owned(),
            (None, len, _, seconds) => {
                format!("following: lag {seconds} s, {}, {stale_count} keys to copy", ByteSize(len))
            }
        };
        text.extend(self.failure.as_ref().map(|it| format!("; not imported: {it}")));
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
