//! Values that a client keeps, so that popular keys are read without a request.
//!
//! A value is used while it is certain that it was the newest less than `max_staleness` ago: since the request was sent that read it, or the last question to its node that was
//! answered without naming it ([`super::invalidation`], [`Freshness`]). So no news has to arrive for a value to end: whatever becomes of nodes and connections, whoever is told one is told
//! what was overwritten less than `max_staleness` ago, if at all. What this client writes itself it reads at once.
//!
//! All times are by this machine's clock: while a virtual machine is paused that stands still, and so does the age of what is kept.

use std::fmt;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quick_cache::sync::Cache;
use quick_cache::{Equivalent, Weighter};
use ringhold_node::client_policy::{Freshness, Reading, Writing};
use ringhold_node::shard::invalidation::Invalidations;
use ringhold_types::time::Instant;
use tokio::sync::Notify;

use crate::clock::boot_time;

/// What all kept values take when nothing else is said, in bytes.
pub(super) const BYTES: u64 = 16 << 20;
/// What an entry takes beside its key and value.
const OVERHEAD: u64 = 128;
/// Between two questions about changes, at least and at most.
const PERIOD_MIN: Duration = Duration::from_millis(20);
const PERIOD_MAX: Duration = Duration::from_secs(1);
/// So many questions are asked within `max_staleness`: one may be late, or lost.
const PERIODS: u32 = 3;

/// Which keys are kept, and for how long.
#[derive(Clone, Debug)]
pub(super) struct Rule {
    /// The path of the keys of a namespace; `None`: of any.
    pub(super) path: Option<Box<str>>,
    pub(super) prefix: Box<[u8]>,
    pub(super) max_staleness: Duration,
}

/// How often values were kept: see [`ClientBuilder::near`](super::ClientBuilder::near).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NearStats {
    /// Reads that took no request.
    pub hits: u64,
    /// Reads of keys that may be kept, which took one.
    pub misses: u64,
    /// Kept values that were asked for and not used, since their keys had been written to, or may have been.
    pub invalidations: u64,
    /// How often all that was kept of a node's keys was forgotten: it did not know any more what had changed.
    pub flushes: u64,
    /// How long ago the values of `hits` were the newest for certain, on average.
    pub staleness_mean: Duration,
    /// The longest that it ever was.
    pub staleness_max: Duration,
    /// The bytes that are kept.
    pub bytes: u64,
}

/// The counters behind it; times in nanoseconds.
#[derive(Debug, Default)]
struct Counters {
    hits: AtomicU64,
    misses: AtomicU64,
    invalidations: AtomicU64,
    flushes: AtomicU64,
    staleness: AtomicU64,
    staleness_max: AtomicU64,
}

/// A key: the path of its namespace, and itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Place(Arc<str>, Box<[u8]>);

#[derive(Hash)]
struct PlaceRef<'a>(&'a str, &'a [u8]);

impl Equivalent<Place> for PlaceRef<'_> {
    fn equivalent(&self, place: &Place) -> bool {
        *self.0 == *place.0 && *self.1 == *place.1
    }
}

#[derive(Clone, Debug)]
struct Kept {
    value: Option<Bytes>,
    reading: Reading,
}

#[derive(Clone, Debug)]
struct Weight;

impl Weighter<Place, Kept> for Weight {
    fn weight(&self, place: &Place, kept: &Kept) -> u64 {
        let len = place.1.len() + kept.value.as_ref().map_or(0, Bytes::len);
        u64::try_from(len).unwrap_or(u64::MAX).saturating_add(OVERHEAD)
    }
}

/// The values.
pub(super) struct Near {
    rules: Vec<Rule>,
    kept: Cache<Place, Kept, Weight>,
    freshness: Freshness,
    counters: Counters,
    /// Nobody has read for a while, so no node is asked what has changed.
    is_idle: AtomicBool,
    /// That somebody reads, or that the client is gone.
    pub(super) woken: Arc<Notify>,
}

impl fmt::Debug for Near {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Near").field("rules", &self.rules).finish_non_exhaustive()
    }
}

impl Near {
    /// Keeps what these rules are about, if there are any, in so many bytes.
    pub(super) fn new(rules: &[Rule], bytes: u64) -> Option<Self> {
        if rules.is_empty() {
            return None;
        }
        let entries = usize::try_from(bytes / (4 * OVERHEAD)).unwrap_or(usize::MAX).max(1);
        Some(Self {
            rules: rules.to_vec(),
            kept: Cache::with_weighter(entries, bytes, Weight),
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
            bytes: self.kept.weight(),
        }
    }

    /// A value that is kept, or what is to be given back with the one that is read now; neither for other keys.
    pub(super) fn get(&self, (path, key): (&str, &[u8])) -> Result<Option<Bytes>, Option<Reading>> {
        let is_about = |rule: &&Rule| {
            key.starts_with(&rule.prefix) && rule.path.as_deref().is_none_or(|of| of == path)
        };
        let rule = self.rules.iter().find(is_about).ok_or(None)?;
        let (counters, now) = (&self.counters, boot_time());
        if self.is_idle.load(Ordering::Relaxed) && self.is_idle.swap(false, Ordering::AcqRel) {
            self.woken.notify_waiters();
        }
        if let Some(Kept { value, reading }) = self.kept.get(&PlaceRef(path, key)) {
            match self.freshness.age(&reading, now) {
                Some(age) if age < rule.max_staleness => {
                    counters.hit(age);
                    return Ok(value);
                }
                Some(_) => {}
                None => {
                    // Once only, as far as it is counted.
                    if self.kept.remove(&PlaceRef(path, key)).is_some() {
                        counters.invalidations.fetch_add(1, Ordering::Relaxed);
                    }
                }
            }
        }
        counters.misses.fetch_add(1, Ordering::Relaxed);
        Err(Some(self.freshness.read(key, now)))
    }

    /// Keeps a value that was read.
    pub(super) fn keep(
        &self,
        (path, key): (&Arc<str>, &[u8]),
        reading: Reading,
        value: Option<&Bytes>,
    ) {
        let kept = Kept { value: value.cloned(), reading };
        self.kept.insert(Place(Arc::clone(path), key.into()), kept);
    }

    /// Notes a write, until what is returned is dropped.
    pub(super) fn write(&self, key: &[u8]) -> Writing<'_> {
        self.freshness.write(key)
    }

    /// Uses nothing that was read before: many keys are deleted.
    pub(super) fn clear(&self) {
        self.freshness.forget();
    }

    /// How often nodes are to be asked what has changed; `None`: no value is kept for long enough to be worth it.
    pub(super) fn period(&self) -> Option<Duration> {
        let times = self.rules.iter().map(|rule| rule.max_staleness / PERIODS);
        Some(times.filter(|time| *time >= PERIOD_MIN / 2).min()?.clamp(PERIOD_MIN, PERIOD_MAX))
    }

    /// How many reads there were of what may be kept.
    pub(super) fn reads(&self) -> u64 {
        let Counters { hits, misses, .. } = &self.counters;
        hits.load(Ordering::Relaxed).wrapping_add(misses.load(Ordering::Relaxed))
    }

    /// Has the next read wake those who wait for `woken`.
    pub(super) fn rest(&self) {
        self.is_idle.store(true, Ordering::Release);
    }

    /// Takes what a node answers to the question that was sent at `asked`, and whether it had answered one before.
    pub(super) fn learn(&self, asked: Instant, news: &Invalidations, is_first: bool) {
        self.freshness.learn(asked, news);
        if news.is_gap && !is_first {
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
