//! Watched keys of one shard: `WATCH` asks whether a key was changed until `EXEC`.
//!
//! Every change of a watched key, a change of its time to live included, gives it the shard's next stamp; a session
//! remembers the stamp of the moment it began to watch. Keys are known by namespace and hash: two keys of equal 64-bit
//! hash would fail each other's transactions, which is allowed, and never let a changed one pass.
//!
//! A watch for a client of another member is *detached*: no session here ends it, so it ends with its transaction, after
//! [`DETACHED_LIFE`], or when there are too many. A key that was not watched all the time counts as changed.
//!
//! Invariant: a key has a row exactly while somebody watches it.

use std::collections::BTreeMap;

use ringhold_cluster::codec::encoded_struct;
use ringhold_store::hash::KeyHash;
use ringhold_types::id::{Epoch, Member, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

/// A detached watch ends after this: its client may be gone.
pub const DETACHED_LIFE: Duration = Duration::from_secs(600);
/// The most detached watches of a node, divided evenly among its shards; beyond it the oldest ends. Each takes about 150 bytes.
pub const DETACHED_MAX: usize = 1 << 18;
/// So many a shard has room for in any case: all that one transaction may have.
pub const DETACHED_MIN: usize = 1024;

/// Says where and since when a key is watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    pub(crate) namespace: NamespaceId,
    /// `None`: a node alone.
    pub(crate) issuer: Option<Issuer>,
    pub(crate) stamp: u64,
}

/// The primary that gave a token. No other knows its stamps, and in a later epoch it may have missed changes itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Issuer {
    pub(crate) member: Member,
    pub(crate) epoch: Epoch,
}

encoded_struct!(Token { namespace, issuer, stamp });
encoded_struct!(Issuer { member, epoch });

/// The watched keys of a shard.
#[derive(Debug, Default)]
pub struct Watches {
    rows: BTreeMap<(NamespaceId, u64), Row>,
    /// The detached watches by their stamps, and when each ends.
    detached: BTreeMap<u64, (NamespaceId, KeyHash, Instant)>,
    /// The last stamp given.
    stamp: u64,
}

#[derive(Debug)]
struct Row {
    slot: Slot,
    watchers: u32,
    /// The stamp of the last change, or of the first watch: what happened before that is not known.
    changed: u64,
    /// Whether there is an entry, so that clearing its slot is a change.
    is_present: bool,
}

impl Watches {
    /// Whether no key is watched.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Begins to watch a key, which has an entry or not; the stamp to ask with.
    pub fn add(&mut self, namespace: NamespaceId, at: KeyHash, is_present: bool) -> u64 {
        self.stamp += 1;
        let row = self.rows.entry((namespace, at.hash)).or_insert(Row {
            slot: at.slot,
            watchers: 0,
            changed: self.stamp,
            is_present,
        });
        row.watchers += 1;
        // Of another key with the same hash, perhaps.
        row.is_present |= is_present;
        self.stamp
    }

    /// Ends watching a key that [`Watches::add`] began with.
    pub fn remove(&mut self, namespace: NamespaceId, at: KeyHash) {
        if let Some(row) = self.rows.get_mut(&(namespace, at.hash)) {
            row.watchers -= 1;
            if row.watchers == 0 {
                self.rows.remove(&(namespace, at.hash));
            }
        }
    }

    /// Detaches a watch; the oldest one ends if there are more than `count_max` then.
    pub fn detach(&mut self, at: KeyHash, token: Token, now: Instant, count_max: usize) {
        self.detached.insert(token.stamp, (token.namespace, at, now.after(DETACHED_LIFE)));
        if self.detached.len() > count_max
            && let Some(&oldest) = self.detached.keys().next()
        {
            self.end_detached(oldest);
        }
    }

    /// Ends the detached watch that began with `stamp`, unless it has ended.
    pub fn end_detached(&mut self, stamp: u64) {
        if let Some((namespace, at, _)) = self.detached.remove(&stamp) {
            self.remove(namespace, at);
        }
    }

    /// Ends the oldest detached watches as far as their time is over.
    pub fn tick(&mut self, now: Instant) {
        while let Some((&stamp, &(.., end))) = self.detached.first_key_value()
            && end <= now
        {
            self.end_detached(stamp);
        }
    }

    /// Whether a watched key was changed since `stamp`.
    #[must_use]
    pub fn is_changed(&self, namespace: NamespaceId, at: KeyHash, stamp: u64) -> bool {
        self.rows.get(&(namespace, at.hash)).is_none_or(|row| row.changed > stamp)
    }

    /// Notes a change of a key, after which it has an entry or not.
    pub fn note(&mut self, namespace: NamespaceId, hash: u64, is_present: bool) {
        if let Some(row) = self.rows.get_mut(&(namespace, hash)) {
            self.stamp += 1;
            row.changed = self.stamp;
            row.is_present = is_present;
        }
    }

    /// Notes that all keys of a slot are gone. A key that had no entry is as it was.
    pub fn note_clear(&mut self, namespace: NamespaceId, slot: Slot) {
        self.stamp += 1;
        for ((row_namespace, _), row) in &mut self.rows {
            if *row_namespace == namespace && row.slot == slot && row.is_present {
                row.changed = self.stamp;
                row.is_present = false;
            }
        }
    }

    /// How many keys are watched.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }
}
