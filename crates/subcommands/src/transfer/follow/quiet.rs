//! Tells when clients have stopped writing to a source. A cut-over would lose their later writes.
//!
//! A source logs its own expiries and evictions as deletions. Those count only if its statistics
//! show that clients have deleted something meanwhile. The statistics cover all databases, and on a
//! replica also the expiries of its primary. So a deletion never counts if its entry was already
//! gone from the copy, where it has the same deadline.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ringhold_wire::rdb::aof::Command;

use crate::transfer::connection::field;
use crate::transfer::pacer::now;

/// The source must have had no write for twice the longest of this many last gaps between writes,
/// because a writer may only be pausing.
const GAP_COUNT: usize = 8;
/// The bounds of that time.
const QUIET_TIME_MIN: Duration = Duration::from_secs(3);
const QUIET_TIME_MAX: Duration = Duration::from_secs(30);
/// Writes that are closer count as one.
const BURST_TIME: Duration = Duration::from_millis(200);
/// The commands that a source may log as a deletion.
const DELETIONS: [&str; 6] = ["del", "unlink", "hdel", "getdel", "hgetdel", "delifeq"];

/// The last writes of clients to the imported databases of one primary.
#[derive(Default)]
pub(super) struct RecentWrites {
    /// When each burst was applied, newest first.
    times: VecDeque<Instant>,
    /// The calls of [`DELETIONS`] at the last check.
    deletion_count: Option<u64>,
    /// The deletions since then that may have changed the copy.
    effective_count: u64,
    /// The hash of the last notification, if that was for the expiry of a field.
    expired_hash: Option<Vec<u8>>,
}

impl RecentWrites {
    /// Notes a command of the replication stream.
    pub(super) fn note_command(&mut self, command: Command<'_>) {
        if is_deletion(command) {
            self.effective_count += 1;
        } else if !command.is(0, "select") && !command.is(0, "script") {
            self.note(now());
        }
    }

    /// Notes that `count` of the deletions have found nothing to delete in the copy.
    pub(super) fn note_ineffective(&mut self, count: u64) {
        self.effective_count = self.effective_count.saturating_sub(count);
    }

    /// Notes a keyspace notification about `key`.
    pub(super) fn note_notification(&mut self, message: Command<'_>, key: &[u8]) {
        let channel = message.arg(2);
        let name = match channel.starts_with(b"__keyevent@") {
            true => channel.rsplit(|it| *it == b':').next().unwrap_or_default(),
            false => message.arg(3),
        };
        let before =
            std::mem::replace(&mut self.expired_hash, (name == b"hexpired").then(|| key.to_vec()));
        // A hash is deleted when its last field expires.
        let is_emptied = name == b"del" && before.is_some_and(|it| it == key);
        if !is_emptied && !matches!(name, b"expired" | b"hexpired" | b"evicted") {
            self.note(now());
        }
    }

    /// Returns whether [`Self::note_command_stats`] is due.
    pub(super) const fn needs_command_stats(&self) -> bool {
        self.effective_count > 0 || self.deletion_count.is_none()
    }

    /// Takes a reply to `INFO commandstats`.
    pub(super) fn note_command_stats(&mut self, info: &str) {
        let calls = |name| {
            let stats = field(info, &format!("cmdstat_{name}"))?.strip_prefix("calls=")?;
            stats.split(',').next()?.parse::<u64>().ok()
        };
        let count = DELETIONS.into_iter().filter_map(calls).fold(0, u64::wrapping_add);
        if self.deletion_count.replace(count).is_some_and(|before| before != count) {
            self.note(now());
        }
        self.effective_count = 0;
    }

    /// Returns from when on the source counts as quiet, or `None` if it has had no write.
    pub(super) fn quiet_at(&self) -> Option<Instant> {
        let pairs = self.times.iter().zip(self.times.iter().skip(1));
        let gap = pairs.map(|(later, earlier)| *later - *earlier).max().unwrap_or_default();
        Some(*self.times.front()? + BURST_TIME + (2 * gap).clamp(QUIET_TIME_MIN, QUIET_TIME_MAX))
    }

    fn note(&mut self, at: Instant) {
        if self.times.front().is_none_or(|last| at >= *last + BURST_TIME) {
            self.times.push_front(at);
            self.times.truncate(GAP_COUNT + 1);
        }
    }
}

/// Returns whether a source may have logged `command` for an expiry or an eviction.
pub(super) fn is_deletion(command: Command<'_>) -> bool {
    DELETIONS.iter().any(|name| command.is(0, name))
}

#[cfg(test)]
mod tests {
    use ringhold_wire::rdb::aof::Decoder;

    use super::*;
    use crate::transfer::connection::encoded;

    #[test]
    fn deletion_of_an_entry_that_has_expired_in_the_copy_does_not_count() {
        let (mut writes, bytes) = (RecentWrites::default(), encoded(&[b"UNLINK", b"k"]));
        writes.note_command_stats("");
        for (ineffective_count, is_checked) in [(1, false), (0, true)] {
            let mut decoder = Decoder::default();
            decoder.decode(&bytes).unwrap().commands().for_each(|it| writes.note_command(it));
            writes.note_ineffective(ineffective_count);
            assert_eq!(writes.needs_command_stats(), is_checked);
        }
    }

    #[test]
    fn deletion_of_a_hash_whose_last_field_has_expired_does_not_count() {
        let mut writes = RecentWrites::default();
        for (name, is_written) in [("hexpired", false), ("del", false), ("del", true)] {
            let bytes = encoded(&[b"pmessage", b"*", b"__keyspace@0__:k", name.as_bytes()]);
            let mut decoder = Decoder::default();
            let unit = decoder.decode(&bytes).unwrap();
            unit.commands().for_each(|it| writes.note_notification(it, b"k"));
            assert_eq!(writes.quiet_at().is_some(), is_written);
        }
    }

    #[test]
    fn slow_writer_needs_a_longer_pause() {
        let start = now();
        for (period_ms, quiet_ms) in [(200, 3200), (5000, 10_200), (60_000, 30_200)] {
            let (mut writes, at) =
                (RecentWrites::default(), |ms| start + Duration::from_millis(ms));
            (0..20).for_each(|idx| writes.note(at(idx * period_ms)));
            assert_eq!(writes.quiet_at(), Some(at(19 * period_ms + quiet_ms)));
        }
    }

    #[test]
    fn deletion_counts_only_if_a_client_has_called_it() {
        let mut writes = RecentWrites::default();
        for (calls, is_written) in [(7, false), (7, false), (8, true)] {
            writes.note_command_stats(&format!("cmdstat_unlink:calls={calls},usec=1\r\n"));
            assert_eq!(writes.quiet_at().is_some(), is_written);
        }
    }
}
