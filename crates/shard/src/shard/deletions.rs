//! The first keys that clients have deleted on this node, whether they existed or not.
//!
//! If the node turns out to be in a cluster that was formed by accident, the other cluster may
//! still have values under these keys. Such a cluster is young, so the record keeps its oldest
//! deletions, and costs one branch once it is full.

use std::collections::BTreeMap;

use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::Now;

use super::{Key, ShardState};

/// The record may take a shard's memory divided by this.
const MEMORY_DIVISOR: u64 = 1024;
/// Memory of a deletion apart from its key, in bytes.
const OVERHEAD_LEN: u64 = 64;

/// The deletions of one shard.
#[derive(Debug, Default)]
pub struct Deletions {
    /// The version that a write would have had at each key's last deletion.
    pub keys: BTreeMap<(NamespaceId, Box<[u8]>), Version>,
    /// Whether further keys were deleted.
    pub has_overflowed: bool,
    len: u64,
}

impl ShardState {
    /// Returns the deletions since the node started.
    #[must_use]
    pub fn deletions(&self) -> &Deletions {
        &self.log.deletions
    }

    #[cold]
    pub(super) fn note_deletion(&mut self, key: Key<'_>, now: Now) {
        let len_max = (self.store.limit() >> self.log.shards_log2) / MEMORY_DIVISOR;
        let Deletions { keys, has_overflowed, len } = &mut self.log.deletions;
        // Repeats count too, so that no workload pays for the record forever.
        *len += OVERHEAD_LEN + key.bytes.len() as u64;
        *has_overflowed = *len > len_max;
        if !*has_overflowed {
            keys.insert((key.namespace, key.bytes.into()), Version(now.unix_micros));
        }
    }
}
