//! The first keys that have left this node, or that clients deleted although they were missing.
//!
//! If the node turns out to be in a cluster that was formed by accident, the other cluster may
//! still have values under these keys. Such a cluster is young, so the record keeps its oldest
//! deletions, and costs one branch once it is full.

use std::collections::BTreeMap;

use ringhold_store::budget::Geometry;
use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::Now;

use super::{Key, ShardState};

/// The record may take a shard's memory divided by this.
const MEMORY_DIVISOR: u64 = 1024;
/// Memory of a deletion apart from its key, in bytes.
const OVERHEAD_LEN: u64 = 64;

/// Why a key is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// A client has asked for that, whatever the key held.
    Requested,
    /// Its entry has expired or was evicted.
    Reclaimed,
}

/// The deletions of one shard.
#[derive(Debug)]
pub struct Deletions {
    /// The version that a write would have had at each key's last deletion.
    pub keys: BTreeMap<(NamespaceId, Box<[u8]>, Reason), Version>,
    /// The remaining bytes, or `None` once a key has been left out.
    free_len: Option<u64>,
}

impl Deletions {
    pub(super) fn new(geometry: &Geometry) -> Self {
        let free_len = Some(geometry.limit / geometry.shards as u64 / MEMORY_DIVISOR);
        Self { keys: BTreeMap::new(), free_len }
    }

    /// Returns whether further keys were deleted.
    #[must_use]
    pub fn has_overflowed(&self) -> bool {
        self.free_len.is_none()
    }

    #[inline]
    pub(super) fn note(&mut self, namespace: NamespaceId, key: &[u8], reason: Reason, now: Now) {
        // Repeats count too, so that no workload pays for the record forever.
        self.free_len =
            self.free_len.and_then(|it| it.checked_sub(OVERHEAD_LEN + key.len() as u64));
        if self.free_len.is_some() {
            self.insert(namespace, key, reason, now);
        }
    }

    #[cold]
    fn insert(&mut self, namespace: NamespaceId, key: &[u8], reason: Reason, now: Now) {
        self.keys.insert((namespace, key.into(), reason), Version(now.unix_micros));
    }
}

impl ShardState {
    /// Returns the deletions since the node started.
    #[must_use]
    pub fn deletions(&self) -> &Deletions {
        &self.log.deletions
    }

    /// Records that a client has deleted `key`. Removing the last element does not count.
    #[inline]
    pub fn note_deletion(&mut self, key: Key<'_>, now: Now) {
        self.log.deletions.note(key.namespace, key.bytes, Reason::Requested, now);
    }
}
