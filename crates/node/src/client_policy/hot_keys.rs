//! Keys that are read so often that a client asks any node for them (docs/design/hot-keys.md).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ringhold_store::hash::HashSeed;
use ringhold_types::time::{Duration, Instant};

/// So many keys are known at a time; two that share a row push each other out.
const ROWS: usize = 64;
/// A key is one for so long after the last answer that said so.
const LASTS: Duration = Duration::from_secs(10);
const SECOND_NANOS: u64 = 1_000_000_000;

/// The keys of which answers said so. Any number of threads may use it.
#[derive(Debug)]
pub struct Spread {
    seed: HashSeed,
    /// Whether there ever was one: most clients know none.
    is_any: AtomicBool,
    /// The upper half of a key's hash, and until which second it is one.
    rows: [AtomicU64; ROWS],
}

impl Spread {
    /// None yet; the keys' hashes are a function of `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let rows = std::array::from_fn(|_| AtomicU64::new(0));
        Self { seed: HashSeed::new(seed), is_any: AtomicBool::new(false), rows }
    }

    /// Where a key is, and the part of its hash that is there.
    fn find(&self, key: &[u8]) -> (&AtomicU64, u64) {
        let hash = self.seed.hash(key);
        (&self.rows[usize::try_from(hash % ROWS as u64).unwrap_or(0)], hash >> 32)
    }

    /// Notes that an answer which came `now` said that this key is one.
    #[cold]
    pub fn note(&self, key: &[u8], now: Instant) {
        let (row, hash) = self.find(key);
        let until = now.after(LASTS).0 / SECOND_NANOS;
        row.store(hash << 32 | (until & u64::from(u32::MAX)), Ordering::Relaxed);
        self.is_any.store(true, Ordering::Relaxed);
    }

    /// Whether this key is one at the time that `now` tells. While none is known that costs one load.
    #[inline]
    #[must_use]
    pub fn has(&self, key: &[u8], now: impl FnOnce() -> Instant) -> bool {
        self.is_any.load(Ordering::Relaxed) && {
            let (row, hash) = self.find(key);
            let known = row.load(Ordering::Relaxed);
            known >> 32 == hash && now().0 / SECOND_NANOS < known & u64::from(u32::MAX)
        }
    }
}
