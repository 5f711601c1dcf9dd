//! Completes the prefetched lookup of a fast loop, on a primary or on a backup.

use ringhold_shard::{Key, ShardState};
use ringhold_store::entry::Lookup;
use ringhold_store::shard::Probe;
use ringhold_types::time::{Now, UnixTime};

use crate::forward::backup_hits::BackupHits;
use crate::forward::replies::Pending;

/// The lookups of one connection.
pub(super) struct Lookups<'a> {
    /// The earlier requests, which a backup may not have seen. `None` unless backups may be read.
    pub(super) pending: Option<Pending<'a>>,
    pub(super) hits: &'a mut BackupHits,
    pub(super) now: Now,
    /// The number of keys that were read on a backup.
    pub(super) backup_count: u64,
}

impl Lookups<'_> {
    /// Counts a hit. Returns `None` if the read needs the stages.
    #[inline]
    pub(super) fn finish<'s>(
        &mut self,
        shard: &'s ShardState,
        probe: &Probe,
        key: Key<'_>,
    ) -> Option<Lookup<'s>> {
        let Some(clock) = self.backup_clock(shard, key) else {
            return shard.finish(probe, key.bytes, self.now);
        };
        let lookup = shard.store().finish(probe, key.bytes, clock);
        if let Lookup::Hit(entry) = lookup {
            self.hits.add(key, entry.freq(), shard);
        }
        Some(lookup)
    }

    /// Like [`Self::finish`], without a hit.
    pub(super) fn peek<'s>(
        &mut self,
        shard: &'s ShardState,
        probe: &Probe,
        key: Key<'_>,
    ) -> Option<Lookup<'s>> {
        let clock = self.backup_clock(shard, key).or_else(|| shard.read_clock(probe, self.now))?;
        Some(shard.store().peek(key.namespace, key.bytes, key.at, clock))
    }

    #[inline]
    fn backup_clock(&mut self, shard: &ShardState, key: Key<'_>) -> Option<UnixTime> {
        self.pending.filter(|it| !it.uses_any(&[key.at.slot]))?;
        shard.backup_read_clock(key, self.now).inspect(|_| self.backup_count += 1)
    }
}
