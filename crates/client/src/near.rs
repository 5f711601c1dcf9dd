//! The near cache: values kept in the client, so that popular keys are read without a request.
//!
//! A value is served only while it is known to have been current less than `max_staleness` ago. Its
//! age counts from the send time of the read that fetched it, or of the last invalidation poll that
//! did not list it ([`super::invalidation`], [`Freshness`]). A value therefore expires without any
//! message arriving, and the staleness bound holds even if nodes or connections fail. The client
//! sees its own writes immediately.
//!
//! Ages are measured by this machine's clock. That clock stops while a virtual machine is paused,
//! so cached values do not age during the pause.

use std::fmt;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quick_cache::sync::Cache;
use quick_cache::{Equivalent, Weighter};
use ringhold_request::client_policy::{Freshness, ReadStamp, WriteGuard};
use ringhold_request::invalidation::Invalidations;
use ringhold_types::time::Instant;
use tokio::sync::Notify;

use ringhold_host::clock::boot_time;

/// Default capacity of the near cache, in bytes.
pub(super) const DEFAULT_CAPACITY: u64 = 16 << 20;
/// Bytes charged per entry in addition to its key and value.
const OVERHEAD: u64 = 128;
/// Minimum and maximum interval between invalidation polls.
const PERIOD_MIN: Duration = Duration::from_millis(20);
const PERIOD_MAX: Duration = Duration::from_secs(1);
/// Number of polls per `max_staleness`, so that one can be late or lost.
const POLLS_PER_STALENESS: u32 = 3;

/// Selects the keys to cache and their staleness bound.
#[derive(Clone, Debug)]
pub(super) struct Rule {
    /// The namespace's path prefix. `None` matches every namespace.
    pub(super) path: Option<Box<str>>,
    pub(super) prefix: Box<[u8]>,
    pub(super) max_staleness: Duration,
}

/// Near cache statistics. See [`ClientBuilder::near`](super::ClientBuilder::near).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NearStats {
    /// Number of reads served without a request.
    pub hits: u64,
    /// Number of reads of cacheable keys that needed a request.
    pub misses: u64,
    /// Number of cached values discarded on read because their key was, or may have been, written.
    pub invalidations: u64,
    /// Number of times that all values from a node were discarded because the node could no longer
    /// list its changes.
    pub flushes: u64,
    /// Mean age of the values served as `hits`. A value's age is the time since it was last known
    /// to be current.
    pub staleness_mean: Duration,
    /// Maximum age of any value served.
    pub staleness_max: Duration,
    /// Current size of the near cache, in bytes.
    pub bytes: u64,
}

/// The counters behind [`NearStats`]. Times are in nanoseconds.
#[derive(Debug, Default)]
struct Counters {
    hits: AtomicU64,
    misses: AtomicU64,
    invalidations: AtomicU64,
    flushes: AtomicU64,
    staleness: AtomicU64,
    staleness_max: AtomicU64,
}

/// A cache key: the namespace's path prefix and the key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct CacheKey(Arc<str>, Box<[u8]>);

#[derive(Hash)]
struct CacheKeyRef<'a>(&'a str, &'a [u8]);

impl Equivalent<CacheKey> for CacheKeyRef<'_> {
    fn equivalent(&self, cache_key: &CacheKey) -> bool {
        *self.0 == *cache_key.0 && *self.1 == *cache_key.1
    }
}

#[derive(Clone, Debug)]
struct CachedValue {
    value: Option<Bytes>,
    reading: ReadStamp,
}

#[derive(Clone, Debug)]
struct Weight;

impl Weighter<CacheKey, CachedValue> for Weight {
    fn weight(&self, cache_key: &CacheKey, cached: &CachedValue) -> u64 {
        let len = cache_key.1.len() + cached.value.as_ref().map_or(0, Bytes::len);
        u64::try_from(len).unwrap_or(u64::MAX).saturating_add(OVERHEAD)
    }
}

/// A client's near cache.
pub(super) struct NearCache {
    rules: Vec<Rule>,
    cached: Cache<CacheKey, CachedValue, Weight>,
    freshness: Freshness,
    counters: Counters,
    /// Whether invalidation polling is suspended because there have been no recent reads.
    is_idle: AtomicBool,
    /// Notified when reads resume or the client is dropped.
    pub(super) woken: Arc<Notify>,
}

impl fmt::Debug for NearCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Near").field("rules", &self.rules).finish_non_exhaustive()
    }
}

impl NearCache {
    /// Creates a near cache with a capacity of `bytes`, or `None` if there are no rules.
    pub(super) fn new(rules: &[Rule], bytes: u64) -> Option<Self> {
        if rules.is_empty() {
            return None;
        }
        let entries = usize::try_from(bytes / (4 * OVERHEAD)).unwrap_or(usize::MAX).max(1);
        Some(Self {
            rules: rules.to_vec(),
            cached: Cache::with_weighter(entries, bytes, Weight),
            freshness: Freshness::new(),
            counters: Counters::default(),
            is_idle: AtomicBool::new(false),
            woken: Arc::default(),
        })
    }

    pub(super) fn stats(&self) -> NearStats {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let Counters { hits, misses, invalidations, flushes, staleness, staleness_max } =
            &self.counters;
        let hits = count(hits);
        NearStats {
            hits,
            misses: count(misses),
            invalidations: count(invalidations),
            flushes: count(flushes),
            staleness_mean: Duration::from_nanos(count(staleness) / hits.max(1)),
            staleness_max: Duration::from_nanos(count(staleness_max)),
            bytes: self.cached.weight(),
        }
    }

    /// Returns the cached value on a hit. On a miss, returns the token to pass to
    /// [`NearCache::insert`] with the fetched value, or `None` if the key is not cacheable.
    pub(super) fn get(&self, path: &str, key: &[u8]) -> Result<Option<Bytes>, Option<ReadStamp>> {
        let matches_key = |rule: &&Rule| {
            key.starts_with(&rule.prefix) && rule.path.as_deref().is_none_or(|of| of == path)
        };
        let rule = self.rules.iter().find(matches_key).ok_or(None)?;
        let (counters, now) = (&self.counters, boot_time());
        if self.is_idle.load(Ordering::Relaxed) && self.is_idle.swap(false, Ordering::AcqRel) {
            self.woken.notify_waiters();
        }
        if let Some(CachedValue { value, reading }) = self.cached.get(&CacheKeyRef(path, key)) {
            match self.freshness.age(&reading, now) {
                Some(age) if age < rule.max_staleness => {
                    counters.hit(age);
                    return Ok(value);
                }
                Some(_) => {}
                None => {
                    // Count the invalidation only in the thread that removes the entry.
                    if self.cached.remove(&CacheKeyRef(path, key)).is_some() {
                        counters.invalidations.fetch_add(1, Ordering::Relaxed);
                    }
                }
            }
        }
        counters.misses.fetch_add(1, Ordering::Relaxed);
        Err(Some(self.freshness.read(key, now)))
    }

    /// Caches a value that was read from a node.
    pub(super) fn insert(
        &self,
        path: &Arc<str>,
        key: &[u8],
        reading: ReadStamp,
        value: Option<&Bytes>,
    ) {
        let cached = CachedValue { value: value.cloned(), reading };
        self.cached.insert(CacheKey(Arc::clone(path), key.into()), cached);
    }

    /// Marks a write to `key` as in progress until the returned guard is dropped.
    pub(super) fn write(&self, key: &[u8]) -> WriteGuard<'_> {
        self.freshness.write(key)
    }

    /// Invalidates all cached values.
    pub(super) fn clear(&self) {
        self.freshness.invalidate_all();
    }

    /// Returns the invalidation polling interval, or `None` if every staleness bound is too short
    /// to benefit from polling.
    pub(super) fn period(&self) -> Option<Duration> {
        let times = self.rules.iter().map(|rule| rule.max_staleness / POLLS_PER_STALENESS);
        Some(times.filter(|time| *time >= PERIOD_MIN / 2).min()?.clamp(PERIOD_MIN, PERIOD_MAX))
    }

    /// Returns the number of reads of cacheable keys.
    pub(super) fn reads(&self) -> u64 {
        let Counters { hits, misses, .. } = &self.counters;
        hits.load(Ordering::Relaxed).wrapping_add(misses.load(Ordering::Relaxed))
    }

    /// Marks the cache as idle, so that the next read notifies `woken`.
    pub(super) fn mark_idle(&self) {
        self.is_idle.store(true, Ordering::Release);
    }

    /// Applies the response to a poll that was sent at `sent_at`. `is_first` marks the first
    /// response from that node.
    pub(super) fn apply_invalidations(
        &self,
        sent_at: Instant,
        invalidations: &Invalidations,
        is_first: bool,
    ) {
        self.freshness.apply_invalidations(sent_at, invalidations);
        if invalidations.is_gap && !is_first {
            self.counters.flushes.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Counters {
    fn hit(&self, age: Duration) {
        let nanos = u64::try_from(age.as_nanos()).unwrap_or(u64::MAX);
        self.hits.fetch_add(1, Ordering::Relaxed);
        self.staleness.fetch_add(nanos, Ordering::Relaxed);
        if self.staleness_max.load(Ordering::Relaxed) < nanos {
            self.staleness_max.fetch_max(nanos, Ordering::Relaxed);
        }
    }
}
