//! Adapts the real storage engine to the hit-ratio benchmark, evicting as a node does.

use ringhold_store::entry::Lookup;
use ringhold_store::shard::Shard;
use ringhold_store::sizing::SizingCounts;
use ringhold_types::time::UnixTime;

use super::policies::Cache;
use super::requests::{KEY_LEN, value_len};
use super::shards::{NS, START, Shards};

/// The simulated request rate. The longest replay ends before the estimators first halve their
/// counts.
const REQUESTS_PER_MS: u64 = 25;
/// The interval between ticks, as in a node.
const TICK_MS: u64 = 100;

/// All shards of one node.
pub(super) struct Engine {
    shards: Shards,
    bytes: Vec<u8>,
    /// The simulated time, in requests.
    elapsed: u64,
    /// Number of rejected writes.
    pub(super) refused: u64,
}

impl Engine {
    pub(super) fn new(budget: u64, cores: usize) -> anyhow::Result<Self> {
        Ok(Self {
            shards: Shards::new(budget, cores)?,
            bytes: vec![0; 1 << 20],
            elapsed: 0,
            refused: 0,
        })
    }

    pub(super) fn enable_sizing(&mut self) {
        self.shards.all.iter_mut().for_each(Shard::enable_sizing);
    }

    /// Advances the time by one request, and ticks the shards when that is due.
    pub(super) fn advance(&mut self) {
        self.elapsed += 1;
        if self.elapsed.is_multiple_of(TICK_MS * REQUESTS_PER_MS) {
            let now = self.now();
            for shard in &mut self.shards.all {
                shard.tick(now, &mut self.shards.log, 1024);
            }
        }
    }

    /// Returns the estimators' counts, summed over all shards.
    pub(super) fn sizing(&self) -> SizingCounts {
        let mut sum = SizingCounts::default();
        self.shards.all.iter().flat_map(Shard::sizing).for_each(|(_, counts)| sum.merge(&counts));
        sum
    }

    fn now(&self) -> UnixTime {
        UnixTime(START.0 + self.elapsed / REQUESTS_PER_MS)
    }

    /// Returns the numbers of evacuated segments, moved items and evicted items.
    pub(super) fn work(&self) -> (u64, u64, u64) {
        self.shards.all.iter().map(Shard::work).fold((0, 0, 0), |sum, work| {
            (sum.0 + work.evacuations, sum.1 + work.items_moved, sum.2 + work.evicted)
        })
    }
}

impl Cache for Engine {
    fn get(&mut self, key: u32) -> bool {
        let text = format!("{key:0width$}", width = usize::try_from(KEY_LEN).unwrap_or(16));
        let at = self.shards.seed.key(text.as_bytes());
        if matches!(self.shards.of(at).lookup(NS, text.as_bytes(), at, self.now()), Lookup::Hit(_))
        {
            return true;
        }
        let len = usize::try_from(value_len(key)).unwrap_or(0);
        let is_stored = self.shards.put(text.as_bytes(), &self.bytes[..len]);
        self.refused += u64::from(!is_stored);
        false
    }
}
