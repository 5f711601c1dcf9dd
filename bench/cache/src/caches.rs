//! Adapters that put the compared caches behind one trait. Each cache is used as its documentation
//! recommends.
//!
//! All caches are limited by bytes. Ringhold does its own accounting. The others get a weigher that
//! counts the key, the value, their handles and a per-entry overhead. Each cache returns values in
//! its own way: the others clone an `Arc`, and Ringhold either copies the value (`get`) or borrows
//! it (`read`).

use std::sync::Arc;

use clap::ValueEnum;

type Key = Box<[u8]>;
type Value = Arc<[u8]>;

/// Per-entry overhead of moka in bytes, according to its maintainer:
/// <https://github.com/moka-rs/moka/issues/201>.
const MOKA_OVERHEAD: usize = 152;
/// Per-entry overhead of `quick_cache` in bytes: its documented formula
/// `(size_of::<K>() + size_of::<V>() + 21) * 1.5` minus the handles. The formula's rounding to a
/// power of two is omitted, which favors `quick_cache`.
const QUICK_OVERHEAD: usize = 48;
/// Per-entry overhead of foyer in bytes. Its documentation gives no figure, so this is the size of
/// its record fields plus its table slot.
const FOYER_OVERHEAD: usize = 96;
/// Size in bytes of the two reference counts that precede an `Arc`'s data.
const COUNTS_LEN: usize = 16;

/// A thread-safe cache. Every implementation is called through `dyn`, so the dispatch cost is
/// equal.
pub(crate) trait Cache: Sync + Send {
    /// Reads a value and returns its length and first byte, which the caller uses to verify it.
    fn read(&self, key: &[u8]) -> Option<(usize, u8)>;
    /// Stores a copy of `value`.
    fn set(&self, key: &[u8], value: &[u8]);
}

/// The caches under comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    Ringhold,
    RingholdRead,
    Moka,
    QuickCache,
    Foyer,
}

impl Kind {
    /// The distinct caches. Omits [`Kind::RingholdRead`], which is the same cache as `Ringhold`.
    pub(crate) const CACHES: [Self; 4] =
        [Self::Ringhold, Self::Moka, Self::QuickCache, Self::Foyer];
    /// All variants, with the baseline first.
    pub(crate) const ALL: [Self; 5] =
        [Self::Ringhold, Self::RingholdRead, Self::Moka, Self::QuickCache, Self::Foyer];

    /// Returns the name used in tables.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ringhold => "Ringhold",
            Self::RingholdRead => "Ringhold, `read`",
            Self::Moka => "moka",
            Self::QuickCache => "quick_cache",
            Self::Foyer => "foyer",
        }
    }

    /// Creates an empty cache limited to `limit` bytes.
    pub(crate) fn open(self, limit: usize) -> anyhow::Result<Box<dyn Cache>> {
        let bytes = u64::try_from(limit)?;
        Ok(match self {
            Self::Ringhold => Box::new(Copying(ringhold::Cache::new(bytes)?)),
            Self::RingholdRead => Box::new(Lending(ringhold::Cache::new(bytes)?)),
            Self::Moka => {
                let weigh = |key: &Key, value: &Value| {
                    u32::try_from(weight(key, value, MOKA_OVERHEAD)).unwrap_or(u32::MAX)
                };
                Box::new(moka::sync::Cache::builder().max_capacity(bytes).weigher(weigh).build())
            }
            Self::QuickCache => {
                let entries = limit / ENTRY_LEN_EXPECTED;
                Box::new(quick_cache::sync::Cache::with_weighter(entries, bytes, QuickWeighter))
            }
            Self::Foyer => {
                let weigh = |key: &Key, value: &Value| weight(key, value, FOYER_OVERHEAD);
                let cache: FoyerCache =
                    foyer_memory::CacheBuilder::new(limit).with_weighter(weigh).build();
                Box::new(cache)
            }
        })
    }
}

/// Assumed entry size in bytes. `quick_cache` needs an estimate of the entry count that is accurate
/// within "one or even two orders of magnitude".
const ENTRY_LEN_EXPECTED: usize = 500;

type FoyerCache = foyer_memory::Cache<Key, Value>;

/// Returns the weight of an entry in bytes.
fn weight(key: &Key, value: &Value, overhead: usize) -> usize {
    size_of::<Key>() + size_of::<Value>() + COUNTS_LEN + key.len() + value.len() + overhead
}

fn seen(value: &[u8]) -> (usize, u8) {
    (value.len(), value.first().copied().unwrap_or(0))
}

/// Reads with `get`, which copies the value.
struct Copying(ringhold::Cache);

impl Cache for Copying {
    fn read(&self, key: &[u8]) -> Option<(usize, u8)> {
        self.0.get(key).map(|value| seen(&value))
    }

    fn set(&self, key: &[u8], value: &[u8]) {
        self.0.set(key, value).expect("eviction frees enough memory");
    }
}

/// Reads with `read`, which borrows the value in place.
struct Lending(ringhold::Cache);

impl Cache for Lending {
    fn read(&self, key: &[u8]) -> Option<(usize, u8)> {
        self.0.read(key, seen)
    }

    fn set(&self, key: &[u8], value: &[u8]) {
        self.0.set(key, value).expect("eviction frees enough memory");
    }
}

impl Cache for moka::sync::Cache<Key, Value> {
    fn read(&self, key: &[u8]) -> Option<(usize, u8)> {
        self.get(key).map(|value| seen(&value))
    }

    fn set(&self, key: &[u8], value: &[u8]) {
        self.insert(key.into(), value.into());
    }
}

#[derive(Clone)]
struct QuickWeighter;

impl quick_cache::Weighter<Key, Value> for QuickWeighter {
    fn weight(&self, key: &Key, value: &Value) -> u64 {
        weight(key, value, QUICK_OVERHEAD) as u64
    }
}

impl Cache for quick_cache::sync::Cache<Key, Value, QuickWeighter> {
    fn read(&self, key: &[u8]) -> Option<(usize, u8)> {
        self.get(key).map(|value| seen(&value))
    }

    fn set(&self, key: &[u8], value: &[u8]) {
        self.insert(key.into(), value.into());
    }
}

impl Cache for FoyerCache {
    fn read(&self, key: &[u8]) -> Option<(usize, u8)> {
        self.get(key).map(|entry| seen(entry.value()))
    }

    fn set(&self, key: &[u8], value: &[u8]) {
        drop(self.insert(key.into(), value.into()));
    }
}
