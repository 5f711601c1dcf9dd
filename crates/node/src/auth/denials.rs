//! The recent refusals that `ACL LOG` shows, and their totals.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::telemetry::lock;

const LEN_DEFAULT: usize = 128;
/// A refusal is added to an equal entry among this many newest, if that is at most this old.
const GROUPED_MAX: usize = 10;
const GROUPING_MS: u64 = 60_000;
const REASONS: [&str; 5] = ["auth", "channel", "command", "database", "key"];

/// What was refused, and to whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refused {
    pub(crate) reason: &'static str,
    /// `toplevel`, `multi`, `lua`, `http` or `memcached`.
    pub(crate) context: &'static str,
    pub(crate) object: String,
    pub(crate) user: String,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) refused: Refused,
    pub(crate) id: u64,
    pub(crate) count: u64,
    /// The address of the last client.
    pub(crate) address: String,
    pub(crate) created_ms: u64,
    pub(crate) updated_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Denials {
    /// Newest first.
    entries: Mutex<VecDeque<Entry>>,
    len_max: Mutex<Option<usize>>,
    id_next: AtomicU64,
    counts: [AtomicU64; REASONS.len()],
}

impl Denials {
    pub(crate) fn add(&self, refused: Refused, address: &str, now_ms: u64) {
        if let Some(idx) = REASONS.iter().position(|reason| *reason == refused.reason) {
            self.counts[idx].fetch_add(1, Relaxed);
        }
        let mut entries = lock(&self.entries);
        let is_same = |it: &Entry| it.refused == refused && it.updated_ms + GROUPING_MS > now_ms;
        let earlier = entries.iter().take(GROUPED_MAX).position(is_same);
        let (id, count, created_ms) = match earlier.and_then(|idx| entries.remove(idx)) {
            Some(entry) => (entry.id, entry.count + 1, entry.created_ms),
            None => (self.id_next.fetch_add(1, Relaxed), 1, now_ms),
        };
        let address = address.to_owned();
        entries.push_front(Entry { refused, id, count, address, created_ms, updated_ms: now_ms });
        entries.truncate(self.len_max());
    }

    pub(crate) fn len_max(&self) -> usize {
        lock(&self.len_max).unwrap_or(LEN_DEFAULT)
    }

    pub(crate) fn set_len_max(&self, len_max: usize) {
        *lock(&self.len_max) = Some(len_max);
        lock(&self.entries).truncate(len_max);
    }

    pub(crate) fn newest(&self, count: usize) -> Vec<Entry> {
        lock(&self.entries).iter().take(count).cloned().collect()
    }

    pub(crate) fn clear(&self) {
        lock(&self.entries).clear();
    }

    pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        REASONS.into_iter().zip(self.counts.iter().map(|count| count.load(Relaxed)))
    }
}
