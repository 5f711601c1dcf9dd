//! Limits how often the same line is logged, as happens when a node crashes in a loop.

use std::collections::BTreeMap;
use std::time::Duration;

/// The interval within which repeats are counted.
pub(super) const WINDOW: Duration = Duration::from_secs(10);
/// Maximum number of times that one line is written per window.
const REPEATS_MAX: u32 = 5;
/// Maximum number of distinct lines that are tracked. Further ones are always written.
const LINES_MAX: usize = 1024;

/// The lines of the current window.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    counts: BTreeMap<Vec<u8>, u32>,
    suppressed: u64,
}

impl Repeats {
    /// Counts a line and returns whether to write it.
    pub(super) fn admit(&mut self, line: &[u8]) -> bool {
        // In both formats, the first `Z` ends the timestamp.
        let text = line.iter().position(|byte| *byte == b'Z').map_or(line, |at| &line[at..]);
        if self.counts.len() >= LINES_MAX && !self.counts.contains_key(text) {
            return true;
        }
        let count = self.counts.entry(text.to_vec()).or_default();
        *count = count.saturating_add(1);
        self.suppressed += u64::from(*count > REPEATS_MAX);
        *count <= REPEATS_MAX
    }

    /// Starts a new window. Returns the number of lines that the last one suppressed.
    pub(super) fn end_window(&mut self) -> u64 {
        std::mem::take(self).suppressed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_of_a_line_are_suppressed_until_the_window_ends() {
        let mut repeats = Repeats::default();
        let line =
            |second: u32, node: &str| format!("2030-01-01T00:00:0{second}Z INFO {node} joined");
        let written = (0..8).filter(|second| repeats.admit(line(*second, "a").as_bytes())).count();
        assert_eq!(written, 5);
        assert!(repeats.admit(line(8, "b").as_bytes()), "other lines are not affected");
        assert_eq!(repeats.end_window(), 3);
        assert!(repeats.admit(line(9, "a").as_bytes()));
    }
}
