//! The engine alone: a cache in this process, without a network.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ringhold_node::shard::access::{Access, with_room};
use ringhold_node::shard::{Key, ShardState};
use ringhold_store::budget::{Budget, ConfigError, EngineConfig, Geometry};
use ringhold_store::entry::{
    Decision, KIND_BYTES, Lookup, Outcome, Put, UpdateError, Value, ValueRef,
};
use ringhold_store::hash::HashSeed;
use ringhold_types::entry::{ContentType, Deadlines};
use ringhold_types::id::NamespaceId;
use ringhold_types::time::{Instant, Now, UnixTime};
use rustix::time::{ClockId, clock_gettime};

use crate::random::random_u64;
use crate::shards::Shards;

/// After so many writes one looks for entries of its shard that have expired, and at most at so many.
const WRITES_PER_TICK: u64 = 64;
const TICK_ITEMS: u64 = 256;

/// A cache in this process: the memory of a node, and nothing else of it. Any thread can use it at any time; there is no runtime, and no thread of its own.
///
/// It never takes more than it was given: when it is full, entries that nobody read lately make room. Values are copied in and out. It has no namespaces; [`Cache::set_for`] and [`Cache::remove`] are what
/// [`Client`](crate::Client) calls `set(…).ttl(…)` and `delete`.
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
    shards: Shards,
    seed: HashSeed,
    /// The wall clock when the monotonic one was at 0, in microseconds.
    unix_start: u64,
    budget: Arc<Budget>,
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache").field("entries", &self.len()).finish_non_exhaustive()
    }
}

/// Why a [`Cache`] was not made, or an entry not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CacheError {
    /// The memory cannot be divided as asked for.
    Memory(ConfigError),
    /// The entry cannot be stored; the one before stays.
    Entry(UpdateError),
}

impl fmt::Display for CacheError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Memory(error) => error.fmt(f),
            Self::Entry(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for CacheError {}

impl Cache {
    /// An empty cache that takes at most so many bytes, its tables included; 8 MiB is the least.
    ///
    /// # Errors
    ///
    /// [`CacheError::Memory`]: it is too little, or more than can be addressed.
    pub fn new(bytes: u64) -> Result<Self, CacheError> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let config = EngineConfig { limit: bytes, cores, value_len_max: None };
        let geometry = Geometry::new(&config).map_err(CacheError::Memory)?;
        // Keys may be chosen by others: without a secret they could be made to meet in one place.
        let seed = HashSeed::new(random_u64().unwrap_or_default());
        let budget = Budget::new(&geometry);
        let cells = (0..geometry.shards).map(|idx| ShardState::new(idx, &geometry, seed, &budget));
        let unix_start = micros(ClockId::Realtime).saturating_sub(micros(ClockId::Monotonic));
        Ok(Self { shards: Shards::new(cells.collect()), seed, unix_start, budget })
    }

    /// A copy of a value; `None`: there is none.
    #[must_use]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<Vec<u8>> {
        self.read(key, <[u8]>::to_vec)
    }

    /// What `read` makes of a value, which is not copied unless it is longer than 64 KiB; `None`: there is none. Writes to entries nearby wait meanwhile; `read` must not use this cache.
    pub fn read<R>(&self, key: impl AsRef<[u8]>, read: impl FnOnce(&[u8]) -> R) -> Option<R> {
        let (key, now) = (self.key(key.as_ref()), self.now());
        Access::each(&self.shards).read(key.at.slot, |cell| {
            let Lookup::Hit(entry) = cell.lookup(key, now) else { return None };
            Some(match entry.value() {
                ValueRef::Bytes(bytes) => read(bytes),
                ValueRef::Large(large) => read(&large.chunks().collect::<Vec<_>>().concat()),
            })
        })
    }

    /// Stores a value that lives until it has to make room.
    ///
    /// # Errors
    ///
    /// [`CacheError::Entry`]: key or value are too long (64 KiB, and 8 MiB or an eighth of the cache).
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), CacheError> {
        self.store((key.as_ref(), value.as_ref()), None)
    }

    /// Stores a value that lives for `ttl` at most.
    ///
    /// # Errors
    ///
    /// As [`Cache::set`].
    pub fn set_for(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<(), CacheError> {
        self.store((key.as_ref(), value.as_ref()), Some(ttl))
    }

    fn store(&self, (key, value): (&[u8], &[u8]), ttl: Option<Duration>) -> Result<(), CacheError> {
        let put = |hard| {
            let deadlines = Deadlines { hard, soft: None };
            let (value, content_type) = (Value::Bytes(value), ContentType::NONE);
            Decision::Put(Put { value, kind: KIND_BYTES, deadlines, client_flags: 0, content_type })
        };
        self.change(key, ttl, put).map(drop).map_err(CacheError::Entry)
    }

    /// Removes a key; whether it had a value.
    pub fn remove(&self, key: impl AsRef<[u8]>) -> bool {
        let removed = self.change(key.as_ref(), None, |_| Decision::Delete);
        matches!(removed, Ok(Outcome::Deleted))
    }

    /// Does what `decide` says, which is told when an entry ends that lives for `ttl`.
    fn change<'v>(
        &self,
        key: &[u8],
        ttl: Option<Duration>,
        decide: impl Fn(Option<UnixTime>) -> Decision<'v>,
    ) -> Result<Outcome, UpdateError> {
        let (key, now) = (self.key(key), self.now());
        Access::each(&self.shards).write(key.at.slot, |cell, cells| {
            // One write in so many, as the clock has it.
            if (now.unix_micros / 8).is_multiple_of(WRITES_PER_TICK) {
                cell.tick(now, TICK_ITEMS);
            }
            let end = cell.end_after(ttl, key.at.slot, now);
            with_room(cells, cell, now, |cell| cell.update(key, now, |_| decide(end)))
        })
    }

    /// Removes everything.
    pub fn clear(&self) {
        let now = self.now();
        Access::each(&self.shards)
            .change_each(|cell, slot| cell.clear(NamespaceId::DEFAULT, slot, now));
    }

    /// The number of entries, those included that have expired and were not looked for yet. Looks at every shard.
    #[must_use]
    pub fn len(&self) -> u64 {
        let mut entries = 0;
        Access::each(&self.shards).read_each(|cell| entries += cell.shard().stats().entries);
        entries
    }

    /// Whether there is no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes that are in use, of those that the cache was given.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.budget.used()
    }

    fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        Key { namespace: NamespaceId::DEFAULT, bytes, at: self.seed.key(bytes) }
    }

    /// Time goes on evenly, whatever becomes of the wall clock.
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
    fn entries_live_until_they_are_removed_expire_or_have_to_make_room() {
        let cache = Cache::new(16 << 20).expect("that is enough");
        assert!(cache.is_empty() && !cache.remove("k") && cache.get("k").is_none());
        cache.set("k", "one").expect("there is room");
        cache.set("k", "two").expect("there is room");
        assert_eq!((cache.get("k").as_deref(), cache.len()), (Some(&b"two"[..]), 1));
        let long = vec![b'x'; 1 << 20];
        cache.set("long", &long).expect("there is room");
        assert_eq!(cache.read("long", |value| value == long), Some(true));
        assert!(matches!(cache.set("k", vec![0; 4 << 20]), Err(CacheError::Entry(_))));
        assert_eq!(cache.get("k").as_deref(), Some(&b"two"[..]), "the one before stays");
        cache.set_for("short", "x", Duration::from_millis(20)).expect("there is room");
        assert!(cache.get("short").is_some());
        while cache.get("short").is_some() {}
        cache.clear();
        assert!(cache.get("k").is_none());
        for number in 0..400_000u32 {
            cache.set(number.to_be_bytes(), [b'v'; 100]).expect("others make room");
            assert!(cache.used_bytes() <= 16 << 20);
        }
        assert!((50_000..200_000).contains(&cache.len()), "{cache:?}");
        let kept = |number: &u32| cache.get(number.to_be_bytes()).is_some();
        assert!((399_000..400_000).filter(kept).count() > 900, "what is new stays");
        assert!(Cache::new(1000).is_err());
    }

    #[test]
    fn many_threads_use_it_at_once() {
        let cache = Cache::new(16 << 20).expect("that is enough");
        std::thread::scope(|scope| {
            for thread in 0..4u32 {
                let cache = &cache;
                scope.spawn(move || {
                    for number in 0..50_000u32 {
                        let key = [thread.to_be_bytes(), (number % 1000).to_be_bytes()].concat();
                        cache.set(&key, number.to_be_bytes()).expect("there is room");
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
