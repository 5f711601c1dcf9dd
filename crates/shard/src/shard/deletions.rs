//! The first keys and elements that have left this node, or that clients deleted although they were
//! missing.
//!
//! If the node turns out to be in a cluster that was formed by accident, the other cluster may
//! still have them. Such a cluster is young, so the record keeps its oldest deletions. Once it is
//! full, it keeps only which keys have lost something, and finally a time for each namespace.

use std::collections::BTreeMap;

use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_store::budget::Geometry;
use ringhold_store::collection::{Delta, Kind};
use ringhold_store::entry::Lookup;
use ringhold_store::shard::Target;
use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Now, UnixTime};

use super::{Key, ShardState};

/// The keys, the elements and the suspects may each take a shard's memory divided by this. A busy
/// queue must not displace the keys, whose omission makes a merge delete much more.
const MEMORY_DIVISOR: u64 = 1024;
/// The bytes of suspects that each namespace has for itself, however many the others have.
const RESERVED_LEN: u64 = 4096;
/// Memory of a deletion apart from its bytes.
const OVERHEAD_LEN: u64 = 64;

/// What the bytes of a [`Deletion`] are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A key that a client has deleted or replaced, whatever it held.
    Key,
    ExpiredKey,
    EvictedKey,
    /// The prefix of keys that a client has deleted.
    Prefix,
    /// A RESP command that removes elements.
    Command,
    /// A key of `key_len` bytes, and then the name of an element that its collection has lost.
    Element {
        kind: Kind,
        key_len: usize,
    },
}

/// One recorded deletion.
#[derive(Clone, Debug)]
pub struct Deletion {
    pub namespace: NamespaceId,
    pub subject: Subject,
    pub bytes: Box<[u8]>,
    /// The version that a write would have had at that time.
    pub version: Version,
}

/// The deletions of one shard.
#[derive(Debug)]
pub struct Deletions {
    /// Oldest first.
    pub recorded: Vec<Deletion>,
    /// The remaining bytes for keys and for elements, or `None` once one has been omitted.
    free_lens: [Option<u64>; 2],
    suspects_free_len: Option<u64>,
    /// By namespace id.
    omitted: Vec<Omitted>,
}

/// The deletions of one namespace that the record lacks. A time is that of the last one, or 0.
#[derive(Clone, Debug, Default)]
pub struct Omitted {
    /// Deletions of whole keys, including evictions.
    pub keys: Version,
    /// The keys from which clients have removed something unknown.
    pub suspects: BTreeMap<Box<[u8]>, Version>,
    /// Removals whose keys are not among the suspects.
    pub unknown: Version,
    pub lapses: Lapses,
    reserve_used: u64,
}

/// The first omitted keys that have expired or been evicted. A cache has no need for them, so they
/// must not displace its suspects.
#[derive(Clone, Debug, Default)]
pub struct Lapses {
    pub keys: Vec<(Box<[u8]>, Version)>,
    /// The time of the last one that is not among them.
    pub unknown: Version,
    /// The hashes of the others' [stems](Self::stem_of).
    pub stems: SlotSet,
    len: u64,
}

impl Lapses {
    /// Hashes the text before the first digit, which tells a lock from an account.
    #[must_use]
    pub fn stem_of(key: &[u8]) -> Slot {
        Slot::of_key(key.split(u8::is_ascii_digit).next().unwrap_or_default())
    }
    fn add(&mut self, key: &[u8], version: Version) {
        self.len += OVERHEAD_LEN + key.len() as u64;
        if self.len <= RESERVED_LEN {
            return self.keys.push((key.into(), version));
        }
        self.unknown = version;
        self.stems.insert(Self::stem_of(key));
    }
}

impl Deletions {
    pub(super) fn new(geometry: &Geometry) -> Self {
        let free_len = Some(geometry.limit / geometry.shards as u64 / MEMORY_DIVISOR);
        Self {
            recorded: Vec::new(),
            free_lens: [free_len; 2],
            suspects_free_len: free_len,
            omitted: Vec::new(),
        }
    }

    /// Returns whether the bytes of further elements are ignored.
    #[inline]
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.free_lens[1].is_none()
    }

    /// Returns what the record lacks of `namespace`.
    #[must_use]
    pub fn omitted(&self, namespace: NamespaceId) -> Omitted {
        self.omitted.get(usize::from(namespace.0)).cloned().unwrap_or_default()
    }

    /// Records a deletion. After an element, the caller must check [`Self::is_full`].
    pub fn note(&mut self, namespace: NamespaceId, subject: Subject, bytes: &[u8], now: Now) {
        let version = Version(now.unix_micros);
        let is_element = matches!(subject, Subject::Command | Subject::Element { .. });
        let free_len = &mut self.free_lens[usize::from(is_element)];
        *free_len = free_len.and_then(|it| it.checked_sub(OVERHEAD_LEN + bytes.len() as u64));
        if free_len.is_some() {
            return self.recorded.push(Deletion {
                namespace,
                subject,
                bytes: bytes.into(),
                version,
            });
        }
        if !is_element {
            self.omitted_mut(namespace).keys = version;
        }
        if subject == Subject::Key {
            self.suspect(namespace, bytes, now);
        } else if subject == Subject::Prefix {
            self.omitted_mut(namespace).unknown = version;
        } else if !is_element {
            self.omitted_mut(namespace).lapses.add(bytes, version);
        }
    }

    /// Records that a client has removed unknown elements of `key`.
    pub fn suspect(&mut self, namespace: NamespaceId, key: &[u8], now: Now) {
        let (version, free_len) = (Version(now.unix_micros), self.suspects_free_len);
        let omitted = self.omitted_mut(namespace);
        if omitted.unknown == Version(0)
            && let Some(known) = omitted.suspects.get_mut(key)
        {
            *known = version;
            return;
        }
        let len = OVERHEAD_LEN + key.len() as u64;
        if omitted.reserve_used + len <= RESERVED_LEN {
            omitted.reserve_used += len;
            omitted.suspects.insert(key.into(), version);
            return;
        }
        let free_len = free_len.and_then(|it| it.checked_sub(len));
        match free_len {
            Some(_) => _ = omitted.suspects.insert(key.into(), version),
            None => omitted.unknown = version,
        }
        self.suspects_free_len = free_len;
    }

    fn omitted_mut(&mut self, namespace: NamespaceId) -> &mut Omitted {
        let idx = usize::from(namespace.0);
        if self.omitted.len() <= idx {
            self.omitted.resize(idx + 1, Omitted::default());
        }
        &mut self.omitted[idx]
    }

    /// Forgets the deletions after the first `count`. A rollback undoes no eviction or expiry.
    pub(super) fn roll_back(&mut self, count: usize) {
        self.recorded
            .extract_if(count.., |it| {
                !matches!(it.subject, Subject::ExpiredKey | Subject::EvictedKey)
            })
            .for_each(drop);
    }
}

impl ShardState {
    /// Returns the deletions since the node started.
    #[inline]
    pub fn deletions(&mut self) -> &mut Deletions {
        &mut self.log.deletions
    }

    /// Records the named elements that `delta` removes from the collection at `key`, or all of its
    /// elements if there is no delta.
    #[inline(never)]
    pub fn note_removed_elements(&mut self, key: Key<'_>, delta: Option<Delta<'_>>, now: Now) {
        let Target { ns, key_hash, now: clock, .. } = self.target_of(key, now);
        let deletions = &mut self.log.deletions;
        if deletions.is_full() {
            return deletions.suspect(ns, key.bytes, now);
        }
        let mut note = |kind, name: &[u8]| {
            let subject = Subject::Element { kind, key_len: key.bytes.len() };
            deletions.note(ns, subject, &[key.bytes, name].concat(), now);
            !deletions.is_full()
        };
        if let Some(delta) = delta {
            delta.removed_names().all(|name| note(delta.kind(), name));
        } else if let Lookup::Hit(entry) = self.store.peek(ns, key.bytes, key_hash, clock)
            && let Some(view) = entry.collection(UnixTime(0))
        {
            view.range(0..view.stored_len()).all(|it| note(view.kind(), &it.name));
        }
        if deletions.is_full() {
            deletions.suspect(ns, key.bytes, now);
        }
    }

    /// Records that a client has deleted `key`. Removing the last element does not count.
    #[inline]
    pub fn note_deletion(&mut self, key: Key<'_>, now: Now) {
        self.log.deletions.note(key.namespace, Subject::Key, key.bytes, now);
    }
}
