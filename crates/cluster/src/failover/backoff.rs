//! Extends the timeouts of a small cluster after stalls that ended by themselves
//! (docs/design/partial-failures.md).
//!
//! On hosts that are short of CPU time, each node stalls in turn. Failing them over gains nothing,
//! and leaves slots with one replica. A short stall therefore raises the timeouts by its length. A
//! long one is a failure, and raises them only if stalls keep recurring.
//!
//! Source: the timeout that grows after each false suspicion, in Chandra and Toueg (1996).

use std::collections::VecDeque;

use ringhold_types::time::{Duration, Instant};

/// A shorter silence is no stall, since it is far from causing a failover.
const STALL_MIN: Duration = Duration::from_millis(400);
/// A longer stall counts only if there have been [`RECURRING_COUNT`] stalls of any length.
const SHORT_STALL_MAX: Duration = Duration::from_millis(1200);
const RECURRING_COUNT: usize = 3;
/// Maximum extension, which bounds the time to detect a failure.
const BACKOFF_MAX: Duration = Duration::from_secs(3);
/// How long a stall counts after its end.
const MEMORY: Duration = Duration::from_secs(10);
/// Silences that end within this time are one stall, seen on several links.
const SAME_STALL: Duration = Duration::from_millis(250);

/// The recent stalls of one node and its peers.
#[derive(Debug, Default)]
pub struct Backoff {
    /// The end and the length of each stall, oldest first.
    stalls: VecDeque<(Instant, Duration)>,
}

impl Backoff {
    /// Records that this node or a peer has resumed after it was silent for `length`.
    pub fn note_silence(&mut self, now: Instant, length: Duration) {
        if length < STALL_MIN {
            return;
        }
        self.stalls.retain(|(end, _)| now.since(*end) < MEMORY);
        match self.stalls.back_mut().filter(|(end, _)| now.since(*end) < SAME_STALL) {
            Some((_, known)) => *known = length.min(*known),
            None => self.stalls.push_back((now, length)),
        }
    }

    /// Returns the number of recent stalls.
    #[must_use]
    pub fn stall_count(&self, now: Instant) -> usize {
        self.lengths(now).count()
    }

    /// Returns the time to add to the timeouts of failure detection.
    #[must_use]
    pub fn extension(&self, now: Instant) -> Duration {
        let is_recurring = self.stall_count(now) >= RECURRING_COUNT;
        let counted = self.lengths(now).filter(|it| is_recurring || *it <= SHORT_STALL_MAX);
        counted.max().unwrap_or_default().min(BACKOFF_MAX)
    }

    fn lengths(&self, now: Instant) -> impl Iterator<Item = Duration> {
        self.stalls.iter().filter(move |(end, _)| now.since(*end) < MEMORY).map(|it| it.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the extension at 12 s, after silences that are each an end and a length in ms.
    fn check(silences: &[(u64, u64)], expected_ms: u64) {
        let (mut backoff, at) =
            (Backoff::default(), |ms| Instant(0).after(Duration::from_millis(ms)));
        for &(end, length) in silences {
            backoff.note_silence(at(end), Duration::from_millis(length));
        }
        assert_eq!(
            backoff.extension(at(12_000)),
            Duration::from_millis(expected_ms),
            "{silences:?}"
        );
    }

    #[test]
    fn short_stalls_count_at_once_and_long_ones_if_they_recur() {
        check(&[(5000, 300)], 0);
        check(&[(5000, 700)], 700);
        check(&[(1000, 700)], 0);
        check(&[(5000, 2000), (5010, 2000), (5020, 2000)], 0);
        check(&[(3000, 2000), (6000, 2000), (9000, 2000)], 2000);
        check(&[(3000, 60_000), (6000, 500), (9000, 500)], 3000);
    }
}
