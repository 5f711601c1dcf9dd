//! Hot keys, whose reads a client spreads across all nodes (docs/design/hot-keys.md).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ringhold_store::hash::HashSeed;
use ringhold_types::time::{Duration, Instant};

/// Number of buckets. Keys that hash to the same bucket evict each other.
const BUCKET_COUNT: usize = 64;
/// How long a key stays hot after the last response that marked it as hot.
const HINT_TTL: Duration = Duration::from_secs(10);
const SECOND_NANOS: u64 = 1_000_000_000;

/// A thread-safe set of the keys that responses have recently marked as hot.
#[derive(Debug)]
pub struct HotKeySet {
    seed: HashSeed,
    /// Whether any key was ever marked. Most clients never see a hot key.
    has_any: AtomicBool,
    /// Each bucket packs the upper half of a key's hash and the second at which the entry expires.
    buckets: [AtomicU64; BUCKET_COUNT],
}

impl HotKeySet {
    /// Creates an empty set that hashes keys with `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let buckets = std::array::from_fn(|_| AtomicU64::new(0));
        Self { seed: HashSeed::new(seed), has_any: AtomicBool::new(false), buckets }
    }

    /// Returns the bucket for `key` and the hash bits that identify the key in it.
    fn find(&self, key: &[u8]) -> (&AtomicU64, u64) {
        let hash = self.seed.hash(key);
        (&self.buckets[usize::try_from(hash % BUCKET_COUNT as u64).unwrap_or(0)], hash >> 32)
    }

    /// Records that a response received at `now` marked `key` as hot.
    #[cold]
    pub fn insert(&self, key: &[u8], now: Instant) {
        let (bucket, hash) = self.find(key);
        let until = now.after(HINT_TTL).0 / SECOND_NANOS;
        bucket.store(hash << 32 | (until & u64::from(u32::MAX)), Ordering::Relaxed);
        self.has_any.store(true, Ordering::Relaxed);
    }

    /// Returns whether `key` is hot at the time returned by `now`. Costs one atomic load if no key
    /// was ever marked.
    #[inline]
    #[must_use]
    pub fn contains(&self, key: &[u8], now: impl FnOnce() -> Instant) -> bool {
        self.has_any.load(Ordering::Relaxed) && {
            let (bucket, hash) = self.find(key);
            let known = bucket.load(Ordering::Relaxed);
            known >> 32 == hash && now().0 / SECOND_NANOS < known & u64::from(u32::MAX)
        }
    }
}
