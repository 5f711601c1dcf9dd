//! The watched keys of one shard, used to detect changes between `WATCH` and `EXEC`.
//!
//! Every change to a watched key, including a change of its time to live, assigns it the shard's
//! next stamp. A session remembers the stamp at which it started watching. Keys are identified by
//! namespace and hash. Two keys with the same 64-bit hash could abort each other's transactions,
//! which is allowed, but a change is never missed.
//!
//! A watch on behalf of another member's client is *detached*, because no local session owns it. It
//! ends with its transaction, after [`DETACHED_TIMEOUT`], or when there are too many. A key that
//! was not watched continuously counts as changed.
//!
//! Invariant: a key has a row if and only if it is being watched.

use std::collections::BTreeMap;

use ringhold_cluster::codec::encoded_struct;
use ringhold_cluster::map::colocation::PREFIX_LEN_MAX;
use ringhold_store::hash::KeyHash;
use ringhold_types::id::{Epoch, Member, NamespaceId};
use ringhold_types::slot::{Slot, hash_tag};
use ringhold_types::time::{Duration, Instant};

use super::Key;

/// Time after which a detached watch expires, since its client may be gone.
pub const DETACHED_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum number of detached watches per node, divided evenly among the shards. Beyond that, the
/// oldest is dropped. Each takes about 200 bytes.
pub const DETACHED_MAX: usize = 1 << 18;
/// Minimum per-shard limit on detached watches, which is the most that one transaction may have.
pub const DETACHED_MIN: usize = 1024;

/// Identifies where and since when a key is watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    pub namespace: NamespaceId,
    /// `None` on a standalone node.
    pub issuer: Option<Issuer>,
    pub(crate) stamp: u64,
}

/// The primary that issued a token. Its stamps mean nothing to other members, and in a later epoch
/// it may itself have missed changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Issuer {
    pub member: Member,
    pub epoch: Epoch,
}

encoded_struct!(Token { namespace, issuer, stamp });
encoded_struct!(Issuer { member, epoch });

/// The watched keys of a shard.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    rows: BTreeMap<(NamespaceId, u64), WatchedKey>,
    /// The detached watches with their deadlines, keyed by stamp.
    detached: BTreeMap<u64, (NamespaceId, KeyHash, Instant)>,
    /// The last stamp issued.
    stamp: u64,
}

#[derive(Debug)]
struct WatchedKey {
    slot: Slot,
    /// What a rule can tell of the key: its hashed slot and the start of its hash tag.
    hashed: Slot,
    tag: Box<[u8]>,
    watchers: u32,
    /// Stamp of the last change, or of the first watch, since earlier changes are unknown.
    changed: u64,
    /// Whether the key has an entry, in which case clearing its slot counts as a change.
    is_present: bool,
}

impl Watches {
    /// Returns whether no key is watched.
    #[inline]
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Starts watching a key and returns the stamp for later change checks. `is_present` is whether
    /// the key has an entry.
    pub(crate) fn add(&mut self, Key { namespace, bytes, at }: Key<'_>, is_present: bool) -> u64 {
        self.stamp += 1;
        let row = self.rows.entry((namespace, at.hash)).or_insert_with(|| WatchedKey {
            hashed: Slot::of_key(bytes),
            tag: hash_tag(bytes).iter().copied().take(PREFIX_LEN_MAX + 1).collect(),
            slot: at.slot,
            watchers: 0,
            changed: self.stamp,
            is_present,
        });
        row.watchers += 1;
        // The key may have moved within this shard since the first watch.
        row.slot = at.slot;
        // The row may be shared with another key that has the same hash.
        row.is_present |= is_present;
        self.stamp
    }

    /// Ends a watch started by [`Watches::add`].
    pub(crate) fn remove(&mut self, namespace: NamespaceId, at: KeyHash) {
        if let Some(row) = self.rows.get_mut(&(namespace, at.hash)) {
            row.watchers -= 1;
            if row.watchers == 0 {
                self.rows.remove(&(namespace, at.hash));
            }
        }
    }

    /// Detaches a watch, and ends the oldest detached watch if there are now more than `count_max`.
    pub(crate) fn detach(&mut self, at: KeyHash, token: Token, now: Instant, count_max: usize) {
        self.detached.insert(token.stamp, (token.namespace, at, now.after(DETACHED_TIMEOUT)));
        if self.detached.len() > count_max
            && let Some(&oldest) = self.detached.keys().next()
        {
            self.end_detached(oldest);
        }
    }

    /// Ends the detached watch that started at `stamp`, if it is still active.
    pub(crate) fn end_detached(&mut self, stamp: u64) {
        if let Some((namespace, at, _)) = self.detached.remove(&stamp) {
            self.remove(namespace, at);
        }
    }

    /// Ends the detached watches that have expired.
    pub(crate) fn tick(&mut self, now: Instant) {
        while let Some((&stamp, &(.., end))) = self.detached.first_key_value()
            && end <= now
        {
            self.end_detached(stamp);
        }
    }

    pub(crate) fn has(&self, namespace: NamespaceId, at: KeyHash) -> bool {
        self.rows.contains_key(&(namespace, at.hash))
    }

    /// Returns whether a watched key has changed since `stamp`.
    #[must_use]
    pub(crate) fn is_changed(&self, namespace: NamespaceId, at: KeyHash, stamp: u64) -> bool {
        self.rows.get(&(namespace, at.hash)).is_none_or(|row| row.changed > stamp)
    }

    /// Records a change to a key. `is_present` is whether the key has an entry afterward.
    pub(crate) fn note_change(&mut self, namespace: NamespaceId, hash: u64, is_present: bool) {
        if let Some(row) = self.rows.get_mut(&(namespace, hash)) {
            self.stamp += 1;
            row.changed = self.stamp;
            row.is_present = is_present;
        }
    }

    /// Records that a slot was cleared. Keys that had no entry count as unchanged.
    pub(crate) fn note_clear(&mut self, namespace: NamespaceId, slot: Slot) {
        self.stamp += 1;
        for ((row_namespace, _), row) in &mut self.rows {
            if *row_namespace == namespace && row.slot == slot && row.is_present {
                row.changed = self.stamp;
                row.is_present = false;
            }
        }
    }

    /// Makes the keys of a namespace count as changed if `has_moved` holds for their hash tag and
    /// hashed slot.
    pub(crate) fn invalidate(
        &mut self,
        namespace: NamespaceId,
        has_moved: impl Fn(&[u8], Slot) -> bool,
    ) {
        self.stamp += 1;
        let rows = self.rows.range_mut((namespace, 0)..=(namespace, u64::MAX)).map(|it| it.1);
        for row in rows.filter(|it| has_moved(&it.tag, it.hashed)) {
            row.changed = self.stamp;
        }
    }

    /// Returns the number of watched keys.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }
}
