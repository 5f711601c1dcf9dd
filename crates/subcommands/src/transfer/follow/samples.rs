//! Turns measured positions of the source into the time up to which the copy is complete.

use std::collections::VecDeque;
use std::time::Instant;

use super::ledger::Ledger;

/// Maximum number of positions that are kept. Beyond it, the newest is replaced.
const SAMPLES_MAX: usize = 100_000;

pub(super) struct Samples {
    /// Positions that have not been reached, each with a time before its measurement.
    pending: VecDeque<(u64, Instant)>,
    /// A position that has been reached. It counts once the ledger has copied this many keys.
    reached: Option<(u64, Instant)>,
    pub(super) complete_at: Instant,
}

impl Samples {
    pub(super) fn new(complete_at: Instant) -> Self {
        Self { pending: VecDeque::new(), reached: None, complete_at }
    }

    pub(super) fn add(&mut self, position: u64, at: Instant) {
        self.pending.truncate(SAMPLES_MAX);
        self.pending.push_back((position, at));
    }

    /// Returns the last position, unless it has been reached.
    pub(super) fn newest(&self) -> Option<u64> {
        self.pending.back().map(|it| it.0)
    }

    pub(super) fn advance(&mut self, applied: u64, ledger: &Ledger) {
        let copied_count = ledger.copied_count();
        loop {
            if let Some((_, at)) = self.reached.take_if(|it| it.0 <= copied_count) {
                self.complete_at = at;
            }
            let count = self.pending.iter().take_while(|it| it.0 <= applied).count();
            if self.reached.is_some() || count == 0 {
                return;
            }
            let due_count = copied_count + ledger.stale_count() as u64;
            self.reached = self.pending.drain(..count).next_back().map(|it| (due_count, it.1));
        }
    }
}
