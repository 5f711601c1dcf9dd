//! The pace of a backup. While clients read, it works in short rounds with pauses, because a thread
//! that never sleeps delays the workers that share its CPU by whole scheduler slices.

use ringhold_types::time::{Duration, Instant};

/// Time over which the rate of reads is measured.
const WINDOW: Duration = Duration::from_millis(50);
/// Reads per second on this node from which a backup yields to them.
const READ_RATE_MIN: u128 = 200;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Pace {
    #[default]
    Full,
    Yielding,
}

impl Pace {
    /// Returns the bytes that one round of reads aims for.
    pub(crate) const fn round_len(self) -> usize {
        match self {
            Self::Full => 256 * 1024,
            Self::Yielding => 32 * 1024,
        }
    }

    /// Returns the bytes at which a response ends.
    pub(crate) const fn response_len(self) -> usize {
        4 * self.round_len()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Pacer {
    pace: Pace,
    /// The start of the window, and the node's reads until then.
    since: Instant,
    read_count: u64,
}

impl Pacer {
    pub(crate) fn pace(&mut self, now: Instant, read_count: u64) -> Pace {
        let elapsed = now.since(self.since);
        if elapsed >= WINDOW {
            let rate =
                u128::from(read_count.saturating_sub(self.read_count)) * 1000 / elapsed.as_millis();
            let pace = if rate >= READ_RATE_MIN { Pace::Yielding } else { Pace::Full };
            *self = Self { pace, since: now, read_count };
        }
        self.pace
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_yields_only_while_clients_read() {
        let mut pacer = Pacer::default();
        let paces = [(1, 2), (2, 100), (2, 100), (3, 101)]
            .map(|(at, count)| pacer.pace(Instant(0).after(WINDOW * at), count));
        assert_eq!(paces, [Pace::Full, Pace::Yielding, Pace::Yielding, Pace::Full]);
    }
}
