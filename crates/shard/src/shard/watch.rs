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
//! A key that [moves](super::moves) takes its watches along, because some clients do not retry an
//! aborted transaction. Its row in the new slot then also accepts the tokens of its [`Origin`]s.
//!
//! Invariant: a key has a row if and only if it is being watched.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringhold_cluster::codec::encoded_struct;
use ringhold_store::hash::KeyHash;
use ringhold_types::id::{Epoch, MapIdx, Member, NamespaceId};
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
/// The watches of a longer key do not move, and end when any key of its namespace does.
const MOVED_KEY_LEN_MAX: usize = 512;
/// A token outlasts this many moves. Each renews the timeout, so it needs another end.
const MOVES_MAX: u8 = 32;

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

/// The tokens of one issuer that were still valid when their key moved: those from `stamp` on.
#[derive(Clone, Copy, Debug)]
struct Origin {
    issuer: Issuer,
    stamp: u64,
    move_count: u8,
}
encoded_struct!(Origin { issuer, stamp, move_count });

/// The valid tokens of a key that is moving.
#[derive(Clone, Debug)]
pub struct MovedWatch {
    pub(crate) key: Arc<[u8]>,
    is_present: bool,
    origins: Vec<Origin>,
}
encoded_struct!(MovedWatch { key, is_present, origins });

/// A [`MovedWatch`] that waits in its target slot for the switch.
#[derive(Debug)]
pub(crate) struct Arrival {
    pub(crate) watch: MovedWatch,
    pub(crate) namespace: NamespaceId,
    pub(crate) at: KeyHash,
    pub(crate) receiver: Issuer,
    pub(crate) since: Instant,
}

/// The watched keys of a shard.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    rows: BTreeMap<(NamespaceId, u64), WatchedKey>,
    /// The detached watches with their deadlines, keyed by stamp.
    detached: BTreeMap<u64, (NamespaceId, KeyHash, Instant)>,
    /// The last stamp issued.
    stamp: u64,
    /// The watches of the last copy phase, and its id.
    arrivals: Vec<Arrival>,
    copy_id: MapIdx,
}

#[derive(Debug)]
struct WatchedKey {
    slot: Slot,
    /// `None` above [`MOVED_KEY_LEN_MAX`].
    key: Option<Arc<[u8]>>,
    watchers: u32,
    /// Stamp of the last change, or of the first watch, since earlier changes are unknown.
    changed: u64,
    /// Whether the key has an entry, in which case clearing its slot counts as a change.
    is_present: bool,
    /// Whether a token has been issued since the last change.
    has_own_token: bool,
    /// The tokens that came with the key, if it is unchanged since. They hold while the slot has
    /// the issuer that received them.
    inherited: Option<Box<(Issuer, Vec<Origin>)>>,
}

impl WatchedKey {
    fn change(&mut self, stamp: u64) {
        self.changed = stamp;
        self.has_own_token = false;
        self.inherited = None;
    }

    fn origins(&self, current: Option<Issuer>) -> &[Origin] {
        match self.inherited.as_deref() {
            Some((receiver, origins)) if Some(*receiver) == current => origins,
            Some(_) | None => &[],
        }
    }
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
            key: (bytes.len() <= MOVED_KEY_LEN_MAX).then(|| bytes.into()),
            slot: at.slot,
            watchers: 0,
            changed: self.stamp,
            is_present,
            has_own_token: true,
            inherited: None,
        });
        row.watchers += 1;
        row.has_own_token = true;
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

    /// Returns whether a key may have changed since `token` was issued. `current` is the issuer of
    /// its slot now.
    #[must_use]
    pub(crate) fn is_changed(&self, at: KeyHash, token: Token, current: Option<Issuer>) -> bool {
        let Some(row) = self.rows.get(&(token.namespace, at.hash)) else { return true };
        let accepts = |issuer, stamp| token.issuer == issuer && token.stamp >= stamp;
        !accepts(current, row.changed)
            && !row.origins(current).iter().any(|origin| accepts(Some(origin.issuer), origin.stamp))
    }

    /// Records a change to a key. `is_present` is whether the key has an entry afterward.
    pub(crate) fn note_change(&mut self, namespace: NamespaceId, hash: u64, is_present: bool) {
        if let Some(row) = self.rows.get_mut(&(namespace, hash)) {
            self.stamp += 1;
            row.change(self.stamp);
            row.is_present = is_present;
        }
    }

    /// Like [`Self::note_change`], for a change that a backup applies. In another slot than the
    /// watched one, that is the copy or the removal of a moving key.
    pub(crate) fn note_replicated(
        &mut self,
        namespace: NamespaceId,
        at: KeyHash,
        is_present: bool,
    ) {
        if self.rows.get(&(namespace, at.hash)).is_some_and(|row| row.slot == at.slot) {
            self.note_change(namespace, at.hash, is_present);
        }
    }

    /// Records that a slot was cleared. Keys that had no entry count as unchanged.
    pub(crate) fn note_clear(&mut self, namespace: NamespaceId, slot: Slot) {
        self.stamp += 1;
        for ((row_namespace, _), row) in &mut self.rows {
            if *row_namespace == namespace && row.slot == slot && row.is_present {
                row.change(self.stamp);
                row.is_present = false;
            }
        }
    }

    /// Returns the valid tokens of the moving keys, each with its slot. `issuer_of` returns the
    /// issuer of a slot if the key leaves that, and this member is its primary.
    pub(crate) fn departures(
        &self,
        namespace: NamespaceId,
        issuer_of: impl Fn(Slot, &[u8]) -> Option<Issuer>,
    ) -> impl Iterator<Item = (Slot, MovedWatch)> {
        self.rows.range((namespace, 0)..=(namespace, u64::MAX)).filter_map(move |(_, row)| {
            let key = row.key.as_ref()?;
            let issuer = issuer_of(row.slot, key)?;
            let mut origins = row.origins(Some(issuer)).to_vec();
            if row.has_own_token {
                origins.push(Origin { issuer, stamp: row.changed, move_count: 0 });
            }
            origins.retain(|origin| origin.move_count < MOVES_MAX);
            origins.iter_mut().for_each(|origin| origin.move_count += 1);
            let watch = MovedWatch { key: Arc::clone(key), is_present: row.is_present, origins };
            (!watch.origins.is_empty()).then_some((row.slot, watch))
        })
    }

    /// Forgets the arrivals of any other copy phase. Their round has aborted.
    pub(crate) fn expect_arrivals(&mut self, copy_id: MapIdx) {
        if std::mem::replace(&mut self.copy_id, copy_id) != copy_id {
            self.arrivals = Vec::new();
        }
    }

    pub(crate) fn add_arrival(&mut self, arrival: Arrival) {
        self.arrivals.push(arrival);
    }

    /// Makes the keys of a namespace count as changed if `has_moved` holds for their hash tag and
    /// hashed slot.
    pub(crate) fn invalidate(
        &mut self,
        namespace: NamespaceId,
        has_moved: impl Fn(&[u8], Slot) -> bool,
    ) {
        let is_elsewhere = |key: &[u8]| {
            let hashed = Slot::of_key(key);
            hashed != Slot::home_of(namespace) && has_moved(hash_tag(key), hashed)
        };
        self.stamp += 1;
        for (_, row) in self.rows.range_mut((namespace, 0)..=(namespace, u64::MAX)) {
            if row.key.as_deref().is_none_or(is_elsewhere) {
                row.change(self.stamp);
            }
        }
    }

    /// Turns the arrivals into detached watches, of which there may be `count_max`.
    pub(crate) fn admit_arrivals(&mut self, count_max: usize) {
        for Arrival { watch, namespace, at, receiver, since } in std::mem::take(&mut self.arrivals)
        {
            let stamp = self.add(Key { namespace, bytes: &watch.key, at }, watch.is_present);
            let row = self.rows.get_mut(&(namespace, at.hash)).expect("the key is watched");
            row.change(stamp);
            row.is_present = watch.is_present;
            row.inherited = Some(Box::new((receiver, watch.origins)));
            self.detach(at, Token { namespace, issuer: Some(receiver), stamp }, since, count_max);
        }
    }

    /// Returns the number of watched keys.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }
}
