//! The keys that clients had better ask any node for (docs/design/hot-keys.md).

use std::sync::atomic::{AtomicU64, Ordering};

/// There are so many at a time.
const KEYS: usize = 8;

/// The hashes of these keys, and 0 after the last one.
#[derive(Debug, Default)]
pub(super) struct Spread([AtomicU64; KEYS]);

impl Spread {
    fn hashes(&self) -> impl Iterator<Item = u64> {
        let all = self.0.iter().map(|hash| hash.load(Ordering::Relaxed));
        all.take_while(|hash| *hash != 0)
    }

    /// Whether the key with this hash is one.
    #[inline]
    pub(super) fn has(&self, hash: u64) -> bool {
        self.hashes().any(|it| it == hash)
    }

    /// From now on it is the first ones of these.
    pub(super) fn set(&self, hashes: impl Iterator<Item = u64>) {
        let hashes = hashes.chain(std::iter::repeat(0));
        self.0.iter().zip(hashes).for_each(|(place, hash)| place.store(hash, Ordering::Relaxed));
    }
}
