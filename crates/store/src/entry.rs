//! The types in a shard's interface: entries, decisions, changes and errors.

mod value;

use alloc::boxed::Box;
use alloc::sync::Arc;

use ringhold_types::entry::{ContentType, Deadlines, Lifetime, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::size::ByteSize;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use crate::collection::{Collection, Delta, Kind, View};
use crate::compression::{Compression, KIND_COMPRESSED};
use crate::handles::LargeValue;
use crate::hash::KeyHash;
use crate::item::Item;
use crate::large::{Large, LargeWriter};

pub use self::value::RawValue;
pub use crate::table::FREQ_MAX;

/// The kind of a byte string, whether or not it is compressed. The others are [collections](Kind).
pub const KIND_BYTES: u8 = 0;
/// Highest value kind that a caller may store.
pub const KIND_MAX: u8 = 6;

/// The result of a lookup.
#[derive(Clone, Copy, Debug)]
pub enum Lookup<'a> {
    /// The entry exists and has not expired.
    Hit(EntryRef<'a>),
    /// The entry has expired but has not been reclaimed. Treat it as missing. An `update` with
    /// [`Decision::Keep`] removes it.
    Expired,
    /// The key does not exist.
    Miss,
}

/// A read-only view of an entry, borrowed from its shard.
#[derive(Clone, Copy, Debug)]
pub struct EntryRef<'a> {
    pub(crate) item: Item<'a>,
    pub(crate) large_entry: Option<&'a crate::handles::LargeEntry>,
    pub(crate) compression: Option<&'a Compression>,
    pub(crate) freq: u8,
    pub(crate) fragment: u32,
}

/// A reference to a stored value.
#[derive(Clone, Copy, Debug)]
pub enum ValueRef<'a> {
    /// A value stored inline in the log.
    Bytes(&'a [u8]),
    /// A value stored in pages. Clone the `Arc` to use it after releasing the shard's lock.
    Large(&'a Arc<Large>),
}

impl ValueRef<'_> {
    /// Returns the length of the value, in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Large(large) => large.len(),
        }
    }

    /// Returns whether the value is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<'a> EntryRef<'a> {
    /// Returns the entry's key.
    #[inline]
    #[must_use]
    pub fn key(&self) -> &'a [u8] {
        self.large_entry.map_or_else(|| self.item.key(), |large_entry| &large_entry.key)
    }

    /// Returns the entry's collection as it is at `now`, or `None` for a string.
    #[inline]
    #[must_use]
    pub fn collection(&self, now: UnixTime) -> Option<View<'a>> {
        let kind = Kind::of(self.kind())?;
        Some(match self.large_entry.map(|large_entry| &large_entry.value) {
            None => View::of_packed(kind, self.item.value()),
            // A long key moves a packed value out of the log too.
            Some(LargeValue::Pages(large)) => View::of_packed(kind, large.chunk_at(0)),
            Some(LargeValue::Collection(collection)) => collection.view(now),
        })
    }

    /// Returns the entry's collection if it is not packed.
    #[inline]
    #[must_use]
    pub fn trees(&self) -> Option<&'a Collection> {
        match &self.large_entry?.value {
            LargeValue::Collection(collection) => Some(collection),
            LargeValue::Pages(_) => None,
        }
    }

    /// Returns the length of the value, or the memory of a collection that is not packed.
    #[inline]
    #[must_use]
    pub fn stored_len(&self) -> usize {
        let len_of = |it: &Collection| usize::try_from(it.charge()).unwrap_or(usize::MAX);
        self.trees().map_or_else(|| self.value_len(), len_of)
    }

    /// Returns the version assigned by the entry's last write.
    #[inline]
    #[must_use]
    pub fn version(&self) -> Version {
        self.item.version()
    }

    /// Returns the times at which the entry becomes stale and expires.
    #[inline]
    #[must_use]
    pub fn deadlines(&self) -> Deadlines {
        self.item.deadlines()
    }

    /// Returns the opaque flags that memcached clients store with a value.
    #[inline]
    #[must_use]
    pub fn client_flags(&self) -> u32 {
        self.item.client_flags()
    }

    /// Returns the value's content type.
    #[inline]
    #[must_use]
    pub fn content_type(&self) -> ContentType<'_> {
        self.item.content_type()
    }

    /// Returns the value's kind, which is [`KIND_BYTES`] for a plain byte string.
    #[must_use]
    pub fn kind(&self) -> u8 {
        match self.item.kind() {
            KIND_COMPRESSED => KIND_BYTES,
            kind => kind,
        }
    }

    /// Returns the entry's recent access frequency, from 0 to 3.
    #[must_use]
    pub fn freq(&self) -> u8 {
        self.freq
    }

    /// Returns the entry's memory usage in bytes, including its item, any large value and its table
    /// overhead.
    #[must_use]
    pub fn charge(&self) -> u64 {
        let large = self.large_entry.map(|large_entry| &large_entry.value);
        let key = self
            .large_entry
            .map_or(0, |large_entry| crate::handles::LargeEntry::key_charge(large_entry.key.len()));
        let weight = crate::item::weight(self.item.len(), large);
        weight.saturating_add(key).saturating_add(crate::evict::ENTRY_OVERHEAD)
    }

    /// Returns the hash fragment that determines the entry's position in a scan of its slot.
    #[must_use]
    pub fn fragment(&self) -> u32 {
        self.fragment
    }

    /// Returns whether the entry's hard deadline has passed.
    #[must_use]
    pub fn is_expired(&self, now: UnixTime) -> bool {
        self.item.is_expired(now)
    }
}

/// The value to store in a [`Put`].
#[derive(Debug)]
pub enum Value<'v> {
    /// Bytes that the store copies.
    Bytes(&'v [u8]),
    /// A completely received large value. The writer is taken only if the put succeeds.
    Large(&'v mut Option<LargeWriter>),
    /// A collection of the put's kind. It is taken only if the put succeeds.
    Collection(&'v mut Option<Box<Collection>>),
}

/// The new value and metadata of an entry.
#[derive(Debug)]
pub struct Put<'v> {
    /// The value to store.
    pub value: Value<'v>,
    /// The value's kind, at most [`KIND_MAX`].
    pub kind: u8,
    /// The times at which the entry becomes stale and expires.
    pub deadlines: Deadlines,
    /// Opaque client flags. Zero takes no space in the item.
    pub client_flags: u32,
    /// The content type. [`ContentType::NONE`] takes no space in the item.
    pub content_type: ContentType<'v>,
}

/// The action that the caller of `update` chooses after seeing the current entry.
#[derive(Debug)]
pub enum Decision<'v> {
    /// Changes nothing, except that an expired entry is removed if the log allows it.
    Keep,
    /// Stores a new value.
    Put(Put<'v>),
    /// Stores a value that the caller then removes from another key. Unlike a put, this succeeds in
    /// memory that is full of entries that may not be evicted.
    Move(Put<'v>),
    /// Changes the deadlines and keeps the version. Has no effect if the entry does not exist.
    Touch(Deadlines),
    /// Removes the entry if it exists, even if it has expired and was retained.
    Delete,
}

/// The result of a successful `update`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing changed, because the decision was to keep the entry or the entry did not exist.
    Kept,
    /// The value was stored.
    Put {
        /// The version assigned to the entry.
        version: Version,
        /// Whether the key was missing or expired before the write.
        created: bool,
    },
    /// The deadlines were changed.
    Touched,
    /// The entry was removed.
    Deleted,
}

/// The reason why an `update` failed. The requested change was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpdateError {
    /// Memory is full and eviction cannot free enough.
    #[error(
        "{}",
        if *.retry { "temporarily out of memory: a retry may succeed" } else { "out of memory" }
    )]
    Full {
        /// Whether a retry may succeed soon.
        retry: bool,
    },
    /// The value exceeds the maximum length.
    #[error(
        "value too large: {} exceeds the maximum of {}",
        ByteSize::from(*.len),
        ByteSize::from(*.max)
    )]
    TooLarge {
        /// The length of the value, in bytes.
        len: usize,
        /// The maximum length, in bytes.
        max: usize,
    },
    /// The key exceeds the maximum length.
    #[error("key too long: {len} bytes exceeds the maximum of {max} bytes")]
    KeyTooLong {
        /// The length of the key, in bytes.
        len: usize,
        /// The maximum length, in bytes.
        max: usize,
    },
    /// The maximum number of namespaces already have entries.
    #[error("too many namespaces: the maximum is {max}")]
    TooManySpaces {
        /// The maximum number of namespaces.
        max: usize,
    },
    /// Another shard should free memory first.
    ///
    /// The caller evicts one segment from that shard and retries. After repeated failures it calls
    /// `free_memory` on this shard instead. If no shard can evict, it fails with the error from
    /// `Shard::full_error`.
    #[error("out of memory until shard {shard} evicts entries")]
    NeedRoom {
        /// The index of the shard to evict from.
        shard: usize,
    },
}

/// How eviction chooses among the entries that it may remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ranking {
    /// By frequency, size and recency, in a mix that follows the workload.
    Adaptive,
    /// Approximately by the time of the last use.
    Recency,
}

/// The entries of a namespace that may be evicted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Eviction {
    /// Every entry.
    #[default]
    All,
    /// Entries whose writer has allowed it, by a TTL or by using a cache interface.
    Cached,
    /// Only entries that have a TTL.
    Volatile,
    /// None.
    Off,
}

impl Eviction {
    /// Returns whether an entry of this lifetime may be evicted.
    #[inline]
    #[must_use]
    pub fn applies_to(self, lifetime: Lifetime) -> bool {
        match self {
            Self::All => true,
            Self::Cached => lifetime >= Lifetime::Cached,
            Self::Volatile => lifetime == Lifetime::Expiring,
            Self::Off => false,
        }
    }
}

/// This node's replication role for a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// This node orders the slot's writes and evicts its entries based on usage.
    #[default]
    Primary,
    /// Another node is the primary. Entries stay until the primary replicates their removal.
    Backup,
}

/// A single change to a slot, as reported to the [`Log`].
#[derive(Debug)]
pub enum Change<'a> {
    /// An entry was created or overwritten.
    Put {
        /// The entry's key.
        key: &'a [u8],
        /// The new value.
        value: ChangeValue<'a>,
        /// The value's kind.
        kind: u8,
        /// The entry's deadlines.
        deadlines: Deadlines,
        /// Opaque client flags.
        client_flags: u32,
        /// The value's content type.
        content_type: ContentType<'a>,
    },
    /// A collection that is not packed was edited.
    Edit {
        /// The entry's key.
        key: &'a [u8],
        /// The version that the delta applies to.
        previous: Version,
        /// The edits.
        delta: Delta<'a>,
    },
    /// An entry's deadlines changed.
    Touch {
        /// The entry's key.
        key: &'a [u8],
        /// The new deadlines.
        deadlines: Deadlines,
    },
    /// A caller deleted an entry.
    Delete {
        /// The entry's key.
        key: &'a [u8],
    },
    /// An expired entry was removed.
    Expire {
        /// The entry's key.
        key: &'a [u8],
    },
    /// An entry was evicted to free memory.
    Evict {
        /// The entry's key.
        key: &'a [u8],
    },
    /// All of the slot's entries in this namespace were removed.
    Clear,
}

/// The value of a [`Change::Put`].
#[derive(Clone, Copy, Debug)]
pub enum ChangeValue<'a> {
    /// Contiguous bytes.
    Bytes(&'a [u8]),
    /// A value stored in pages. The log may keep a clone of the `Arc` until it has sent the change.
    Large(&'a Arc<Large>),
    /// A collection that is not packed.
    Collection(&'a Collection),
}

/// The entry that the next [`Change`] to a key replaces, edits or deletes.
#[derive(Clone, Copy, Debug)]
pub struct OldEntry {
    /// Its lifetime before the change.
    pub lifetime: Lifetime,
    /// Its version, or `None` if it has expired and so counts as missing.
    pub version: Option<Version>,
}

impl OldEntry {
    #[inline]
    pub(crate) fn of(entry: EntryRef<'_>, now: UnixTime) -> Self {
        let version = (!entry.item.is_expired(now)).then(|| entry.version());
        Self { lifetime: entry.item.lifetime(), version }
    }
}

/// A caller-supplied sink that receives every change in order. Evictions are reported before the
/// write that caused them.
pub trait Log {
    /// Records a change and returns its version. The version returned for a touch is not stored.
    fn append(&mut self, ns: NamespaceId, slot: Slot, change: Change<'_>) -> Version;

    /// Announces the entry that the next change finds. Evictions may be reported in between. There
    /// is no call for a new key on a fast path, or if the lifetime stays the same there.
    fn note_old_entry(&mut self, old: Option<OldEntry>) {
        let _: Option<OldEntry> = old;
    }

    /// Returns whether expired entries of `slot` may be removed now.
    fn may_remove(&self, slot: Slot) -> bool;

    /// Returns whether the entry `at` may be evicted now.
    fn may_evict(&self, at: KeyHash) -> bool {
        self.may_remove(at.slot)
    }

    /// Returns whether the entry of `key` in `slot` may for now neither expire nor be evicted.
    fn is_held(&self, ns: NamespaceId, slot: Slot, key: &[u8]) -> bool {
        let _: (NamespaceId, Slot, &[u8]) = (ns, slot, key);
        false
    }
}
