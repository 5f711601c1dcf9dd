//! The recent refusals that `ACL LOG` shows, and their totals.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::{Denial, User};
use crate::state::NodeState;
use crate::telemetry::lock;

const ENTRIES_MAX: usize = 128;
/// A refusal is added to an equal entry among this many newest, if that is at most this old.
const GROUPED_MAX: usize = 10;
const GROUPING_MS: u64 = 60_000;
/// Bytes of a key that are kept.
const OBJECT_LEN_MAX: usize = 256;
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
    id_next: AtomicU64,
    counts: [AtomicU64; REASONS.len()],
}

impl Denials {
    pub(crate) fn newest(&self, count: usize) -> Vec<Entry> {
        lock(&self.entries).iter().take(count).cloned().collect()
    }

    pub(crate) fn clear(&self) {
        lock(&self.entries).clear();
    }

    pub(super) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        REASONS.into_iter().zip(self.counts.iter().map(|count| count.load(Relaxed)))
    }
}

impl Denial<'_> {
    fn reason_and_object(self, node: &NodeState) -> (&'static str, String) {
        let text =
            |name: &[u8]| String::from_utf8_lossy(&name[..name.len().min(OBJECT_LEN_MAX)]).into();
        match self {
            Self::Command(permission) => ("command", permission.name().to_owned()),
            Self::Namespace(id) => ("database", node.namespaces.name_of(id)),
            Self::Key(key) => ("key", text(key)),
            Self::Channel(name) => ("channel", text(name)),
        }
    }

    /// Explains the refusal, in the words that Redis clients match.
    #[must_use]
    pub fn message(self, user: &User, node: &NodeState) -> String {
        let (reason, object) = self.reason_and_object(node);
        let verb = if reason == "command" { "run" } else { "access" };
        format!(
            "User {} has no permissions to {verb} the '{}' {reason}",
            user.name,
            object.escape_debug()
        )
    }

    /// Adds the refusal to the log.
    #[cold]
    pub fn record(self, user: &User, context: &'static str, address: &str, node: &NodeState) {
        let (reason, object) = self.reason_and_object(node);
        add(node, Refused { reason, context, object, user: user.name().to_owned() }, address);
    }
}

pub(super) fn record_login(node: &NodeState, user: &str, address: &str) {
    let (object, user) = ("AUTH".to_owned(), user.to_owned());
    add(node, Refused { reason: "auth", context: "toplevel", object, user }, address);
}

fn add(node: &NodeState, refused: Refused, address: &str) {
    let denials = &node.users.denials;
    let now_ms = node.clock.wall(node.clock.at(node.telemetry.now())).unix_micros / 1000;
    if let Some(idx) = REASONS.iter().position(|reason| *reason == refused.reason) {
        denials.counts[idx].fetch_add(1, Relaxed);
    }
    let mut entries = lock(&denials.entries);
    let is_same = |it: &Entry| it.refused == refused && it.updated_ms + GROUPING_MS > now_ms;
    let earlier = entries.iter().take(GROUPED_MAX).position(is_same);
    let (id, count, created_ms) = match earlier.and_then(|idx| entries.remove(idx)) {
        Some(entry) => (entry.id, entry.count + 1, entry.created_ms),
        None => (denials.id_next.fetch_add(1, Relaxed), 1, now_ms),
    };
    let address = address.to_owned();
    entries.push_front(Entry { refused, id, count, address, created_ms, updated_ms: now_ms });
    entries.truncate(ENTRIES_MAX);
}
