//! The keys whose reads clients should spread across all nodes (docs/design/hot-keys.md).

use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of hinted keys.
const KEY_COUNT_MAX: usize = 8;

/// Hashes of the hinted keys, padded with zeros.
#[derive(Debug, Default)]
pub(super) struct HotKeyHints([AtomicU64; KEY_COUNT_MAX]);

impl HotKeyHints {
    fn hashes(&self) -> impl Iterator<Item = u64> {
        let all = self.0.iter().map(|hash| hash.load(Ordering::Relaxed));
        all.take_while(|hash| *hash != 0)
    }

    /// Returns whether the key with this hash is hinted.
    #[inline]
    pub(super) fn contains(&self, hash: u64) -> bool {
        self.hashes().any(|it| it == hash)
    }

    /// Replaces the set with the first [`KEY_COUNT_MAX`] of `hashes`.
    pub(super) fn set(&self, hashes: impl Iterator<Item = u64>) {
        let hashes = hashes.chain(std::iter::repeat(0));
        self.0.iter().zip(hashes).for_each(|(place, hash)| place.store(hash, Ordering::Relaxed));
    }
}
