//! Computes a key's slot and hash, once per operation.
//!
//! The hash is rapidhash V3 with a secret seed. It is identical on every platform and stable across
//! releases of that crate. Its top 26 bits are the *fragment*, which orders a slot's table and its
//! scans. The ghost table uses the low bits.

use rapidhash::v3::{RapidSecrets, rapidhash_v3_inline};
use ringhold_types::slot::Slot;

/// Width of a fragment, in bits. Changing it changes the peer protocol version.
pub const FRAGMENT_BITS: u32 = 26;

/// The secret hash seed that all nodes of a cluster share. It prevents clients from crafting keys
/// that collide in a table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct HashSeed {
    secrets: RapidSecrets,
}

impl core::fmt::Debug for HashSeed {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("HashSeed(secret)")
    }
}

impl HashSeed {
    /// Derives the hash secrets deterministically from `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { secrets: RapidSecrets::seed(seed) }
    }

    /// Returns the slot and hash of `key`.
    #[inline(always)]
    #[must_use]
    pub fn key(&self, key: &[u8]) -> KeyHash {
        KeyHash { slot: Slot::of_key(key), hash: self.hash(key) }
    }

    /// Returns the hash of `key` without computing its slot.
    #[inline]
    #[must_use]
    pub fn hash(&self, key: &[u8]) -> u64 {
        rapidhash_v3_inline::<true, true, false>(key, &self.secrets)
    }
}

/// The slot and the hash of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyHash {
    /// The slot of the key.
    pub slot: Slot,
    /// The key's hash under the cluster's seed.
    pub hash: u64,
}

impl KeyHash {
    /// A placeholder that stands for no key.
    pub(crate) const NONE: Self = Self { slot: Slot::MIN, hash: 0 };

    /// Returns the top [`FRAGMENT_BITS`] bits of the hash.
    #[inline]
    #[must_use]
    pub fn fragment(self) -> u32 {
        (self.hash >> (64 - FRAGMENT_BITS)) as u32
    }
}
