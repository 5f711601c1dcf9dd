//! An in-process cache: the storage engine without networking.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ringhold_shard::access::{Access, with_eviction};
use ringhold_shard::locks::{NoPeers, Shards};
use ringhold_shard::{Key, ShardState};
use ringhold_store::budget::{Budget, ConfigError, EngineConfig, Geometry};
use ringhold_store::entry::{Decision, KIND_BYTES, Lookup, Outcome, Put, UpdateError, Value};
use ringhold_store::hash::HashSeed;
use ringhold_types::entry::{ContentType, Deadlines};
use ringhold_types::id::NamespaceId;
use ringhold_types::time::{Instant, Now, UnixTime};
use rustix::time::{ClockId, clock_gettime};

use ringhold_host::random::random_u64;

/// About one write in `WRITES_PER_TICK` also removes expired entries from its shard, examining at
/// most `TICK_ITEMS` entries.
const WRITES_PER_TICK: u64 = 64;
const TICK_ITEMS: u64 = 256;

/// An in-process cache that uses a node's storage engine without any networking.
///
/// The cache is thread-safe. It needs no async runtime and starts no threads.
///
/// Memory use never exceeds the configured limit: a full cache evicts entries that have not been
/// read recently. Values are copied in and out. There are no namespaces. [`Cache::set_for`] and
/// [`Cache::remove`] correspond to `set(…).ttl(…)` and `delete` on a [`Client`](crate::Client).
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// let cache = ringhold::Cache::new(64 << 20)?;
/// cache.set("greeting", "hello")?;
/// assert_eq!(cache.get("greeting").as_deref(), Some(&b"hello"[..]));
/// assert_eq!(cache.read("greeting", |value| value.len()), Some(5));
///
/// cache.set_for("token", "secret", Duration::from_secs(60))?;
/// assert!(cache.remove("token") && cache.get("token").is_none());
/// # Ok::<(), ringhold::CacheError>(())
/// ```
pub struct Cache {
    shards: Shards<NoPeers>,
    seed: HashSeed,
    /// Unix time in microseconds at which the monotonic clock read 0.
    unix_start: u64,
    budget: Arc<Budget>,
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache").field("entries", &self.len()).finish_non_exhaustive()
    }
}

/// An error from creating a [`Cache`] or storing an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CacheError {
    /// The memory limit is invalid.
    #[error(transparent)]
    Memory(ConfigError),
    /// The entry could not be stored. Any previous value is unchanged.
    #[error(transparent)]
    Entry(UpdateError),
}

impl Cache {
    /// Creates an empty cache that uses at most `bytes` of memory, including its index. The minimum
    /// is 8 MiB.
    ///
    /// # Errors
    ///
    /// Returns [`CacheError::Memory`] if `bytes` is too small, or too large to address.
    pub fn new(bytes: u64) -> Result<Self, CacheError> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let config = EngineConfig { limit: bytes, cores, value_len_max: None };
        let geometry = Geometry::new(&config).map_err(CacheError::Memory)?;
        // A random seed prevents untrusted keys from being chosen to collide.
        let seed = HashSeed::new(random_u64().unwrap_or_default());
        let budget = Budget::new(&geometry);
        let shards = (0..geometry.shards).map(|idx| ShardState::new(idx, &geometry, seed, &budget));
        let unix_start = micros(ClockId::Realtime).saturating_sub(micros(ClockId::Monotonic));
        Ok(Self { shards: Shards::new(shards, NoPeers), seed, unix_start, budget })
    }

    /// Returns a copy of the value of `key`, or `None` if the key is missing.
    #[must_use]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<Vec<u8>> {
        self.read(key, <[u8]>::to_vec)
    }

    /// Calls `read` with the value of `key` and returns its result, or `None` if the key is
    /// missing.
    ///
    /// Values up to 64 KiB are not copied. Writes to the same shard block while `read` runs, so
    /// `read` must not use this cache.
    pub fn read<R>(&self, key: impl AsRef<[u8]>, read: impl FnOnce(&[u8]) -> R) -> Option<R> {
        let (key, now) = (self.key(key.as_ref()), self.now());
        Access::each(&self.shards).read(key.at.slot, |shard| {
            let Lookup::Hit(entry) = shard.lookup(key, now) else { return None };
            Some(read(&entry.value().ok()?.into_bytes()))
        })
    }

    /// Stores a value without expiry. It remains until it is removed or evicted.
    ///
    /// # Errors
    ///
    /// Returns [`CacheError::Entry`] if the key exceeds 64 KiB, or the value exceeds 8 MiB or one
    /// eighth of the cache, whichever is less.
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), CacheError> {
        self.store(key.as_ref(), value.as_ref(), None)
    }

    /// Stores a value that expires after `ttl`. It may be evicted earlier.
    ///
    /// # Errors
    ///
    /// See [`Cache::set`].
    pub fn set_for(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<(), CacheError> {
        self.store(key.as_ref(), value.as_ref(), Some(ttl))
    }

    fn store(&self, key: &[u8], value: &[u8], ttl: Option<Duration>) -> Result<(), CacheError> {
        let put = |hard| {
            let deadlines = Deadlines::until(hard);
            let (value, content_type) = (Value::Bytes(value), ContentType::NONE);
            Decision::Put(Put { value, kind: KIND_BYTES, deadlines, client_flags: 0, content_type })
        };
        self.change(key, ttl, put).map(drop).map_err(CacheError::Entry)
    }

    /// Removes `key` and returns whether it existed.
    pub fn remove(&self, key: impl AsRef<[u8]>) -> bool {
        let removed = self.change(key.as_ref(), None, |_| Decision::Delete);
        matches!(removed, Ok(Outcome::Deleted))
    }

    /// Applies the decision of `decide`, which receives the deadline that corresponds to `ttl`.
    fn change<'v>(
        &self,
        key: &[u8],
        ttl: Option<Duration>,
        decide: impl Fn(Option<UnixTime>) -> Decision<'v>,
    ) -> Result<Outcome, UpdateError> {
        let (key, now) = (self.key(key), self.now());
        Access::each(&self.shards).write(key.at.slot, |shard, shards| {
            // Sample writes by the clock, which avoids keeping a counter.
            if (now.unix_micros / 8).is_multiple_of(WRITES_PER_TICK) {
                shard.tick(now, TICK_ITEMS);
            }
            let deadline = shard.deadline_after(ttl, key.at.slot, now);
            with_eviction(shards, shard, now, |shard| shard.update(key, now, |_| decide(deadline)))
        })
    }

    /// Removes all entries.
    pub fn clear(&self) {
        Access::each(&self.shards).clear(&[NamespaceId::DEFAULT], self.now());
    }

    /// Returns the number of entries, including expired ones that have not been removed yet. Visits
    /// every shard.
    #[must_use]
    pub fn len(&self) -> u64 {
        let mut entries = 0;
        Access::each(&self.shards).read_each(|shard| entries += shard.store().stats().entries);
        entries
    }

    /// Returns whether the cache has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of bytes of the memory limit that are in use.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.budget.used()
    }

    fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        Key { namespace: NamespaceId::DEFAULT, bytes, at: self.seed.key(bytes) }
    }

    /// Derives the current time from the monotonic clock, so that wall clock changes do not affect
    /// expiry.
    fn now(&self) -> Now {
        let micros = micros(ClockId::Monotonic);
        Now {
            instant: Instant(micros.saturating_mul(1000)),
            unix_micros: self.unix_start.saturating_add(micros),
        }
    }
}

fn micros(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    seconds
        .saturating_mul(1_000_000)
        .saturating_add(u64::try_from(time.tv_nsec / 1000).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_remain_until_removed_expired_or_evicted() {
        let cache = Cache::new(16 << 20).expect("the limit is valid");
        assert!(cache.is_empty() && !cache.remove("k") && cache.get("k").is_none());
        cache.set("k", "one").expect("the entry fits");
        cache.set("k", "two").expect("the entry fits");
        assert_eq!((cache.get("k").as_deref(), cache.len()), (Some(&b"two"[..]), 1));
        let long = vec![b'x'; 1 << 20];
        cache.set("long", &long).expect("the entry fits");
        assert_eq!(cache.read("long", |value| value == long), Some(true));
        assert!(matches!(cache.set("k", vec![0; 4 << 20]), Err(CacheError::Entry(_))));
        assert_eq!(cache.get("k").as_deref(), Some(&b"two"[..]), "the previous value remains");
        cache.set_for("short", "x", Duration::from_millis(20)).expect("the entry fits");
        assert!(cache.get("short").is_some());
        while cache.get("short").is_some() {}
        cache.clear();
        assert!(cache.get("k").is_none());
        for number in 0..400_000u32 {
            cache.set(number.to_be_bytes(), [b'v'; 100]).expect("eviction frees memory");
            assert!(cache.used_bytes() <= 16 << 20);
        }
        assert!((50_000..200_000).contains(&cache.len()), "{cache:?}");
        let kept = |number: &u32| cache.get(number.to_be_bytes()).is_some();
        assert!((399_000..400_000).filter(kept).count() > 900, "recent entries survive");
        assert!(Cache::new(1000).is_err());
    }

    #[test]
    fn cache_supports_concurrent_threads() {
        let cache = Cache::new(16 << 20).expect("the limit is valid");
        std::thread::scope(|scope| {
            for thread in 0..4u32 {
                let cache = &cache;
                scope.spawn(move || {
                    for number in 0..50_000u32 {
                        let key = [thread.to_be_bytes(), (number % 1000).to_be_bytes()].concat();
                        cache.set(&key, number.to_be_bytes()).expect("the entry fits");
                        assert_eq!(cache.get(&key).as_deref(), Some(&number.to_be_bytes()[..]));
                        let other = [((thread + 1) % 4).to_be_bytes(), 7u32.to_be_bytes()].concat();
                        let seen = cache.read(other, |value| value.len());
                        assert!(matches!(seen, None | Some(4)));
                    }
                });
            }
        });
        assert_eq!(cache.len(), 4000);
    }
}
