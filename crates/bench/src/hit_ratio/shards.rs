//! The storage engine as a node uses it, but without locks: all shards share one budget and evict
//! for each other.

use std::sync::Arc;

use anyhow::Context;
use ringhold_store::budget::{Budget, EngineConfig, Geometry};
use ringhold_store::entry::{Change, Decision, EntryRef, Log, Put, UpdateError, Value};
use ringhold_store::hash::{HashSeed, KeyHash};
use ringhold_store::shard::Shard;
use ringhold_types::entry::{ContentType, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

/// The namespace of all entries.
pub(super) const NS: NamespaceId = NamespaceId::DEFAULT;
/// The initial simulated time.
pub(super) const START: UnixTime = UnixTime(1_800_000_000_000);
/// Maximum number of attempts, with an eviction after each, before a write counts as rejected.
const ATTEMPTS_MAX: usize = 1000;

/// A replication log stub that assigns versions and allows every removal.
#[derive(Debug, Default)]
pub(super) struct VersionLog(u64);

impl Log for VersionLog {
    fn append(&mut self, _ns: NamespaceId, _slot: Slot, _change: Change<'_>) -> Version {
        self.0 += 1;
        Version(self.0)
    }

    fn may_remove(&self, _slot: Slot) -> bool {
        true
    }
}

/// All shards of one node.
#[derive(Debug)]
pub(super) struct Shards {
    pub(super) all: Vec<Shard>,
    geometry: Geometry,
    pub(super) seed: HashSeed,
    pub(super) log: VersionLog,
}

impl Shards {
    /// Creates empty shards with a shared limit of `limit` bytes.
    pub(super) fn new(limit: u64, cores: usize) -> anyhow::Result<Self> {
        let geometry = Geometry::new(&EngineConfig { limit, cores, value_len_max: None })
            .context("invalid memory limit")?;
        let budget = Budget::new(&geometry);
        let seed = HashSeed::new(1);
        let shard = |idx| Shard::new(idx, geometry, seed, Arc::clone(&budget));
        let all = (0..geometry.shards).map(shard).collect();
        Ok(Self { all, geometry, seed, log: VersionLog::default() })
    }

    /// Returns the shard that holds a key.
    #[inline]
    pub(super) fn of(&self, at: KeyHash) -> &Shard {
        &self.all[self.geometry.shard_of(at.slot)]
    }

    /// Stores a value without a TTL. Returns false if the write was rejected.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8]) -> bool {
        let at = self.seed.key(key);
        let idx = self.geometry.shard_of(at.slot);
        for _ in 0..ATTEMPTS_MAX {
            let put = Put {
                value: Value::Bytes(value),
                kind: 0,
                deadlines: Deadlines::NEVER,
                client_flags: 0,
                content_type: ContentType::NONE,
            };
            let decide = |_: Option<EntryRef<'_>>| Decision::Put(put);
            match self.all[idx].update(NS, key, at, START, &mut self.log, decide) {
                Ok(_) => return true,
                Err(UpdateError::NeedRoom { shard }) => {
                    self.all[shard].evict_one(START, &mut self.log);
                }
                Err(_) => return false,
            }
        }
        false
    }
}
