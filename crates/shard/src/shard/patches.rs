//! Ordered changes to parts of strings.

use ringhold_cluster::replication::message::Stamp;
use ringhold_store::entry::{Change, Log as _, UpdateError};
use ringhold_store::large::Patch;
use ringhold_store::shard::{PatchLog, Target};
use ringhold_types::entry::Version;
use ringhold_types::time::Now;

use super::{Key, OrderingMode, ShardLog, ShardState};

impl ShardState {
    /// Applies `patch` to the string at `key`. Returns false if the key has been evicted.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if memory is exhausted or the string gets too long. It is then unchanged.
    pub fn patch(&mut self, key: Key<'_>, patch: Patch<'_>, now: Now) -> Result<bool, UpdateError> {
        self.log.begin(now);
        if patch.growth > 0 && self.would_overfill_backup(key, now) {
            return Err(UpdateError::Full { retry: false });
        }
        let patched = self.store.patch(self.target_of(key, now), patch, &mut self.log);
        if let (Err(_), OrderingMode::Replicated(replication)) = (&patched, &mut self.log.mode) {
            replication.note_memory_pressure();
        }
        patched
    }
}

impl PatchLog for ShardLog {
    /// Only replication sees the patch. Observers see the put.
    fn append_patch(
        &mut self,
        target: Target<'_>,
        put: Change<'_>,
        previous: Version,
        patch: Patch<'_>,
    ) -> Version {
        let slot = target.key_hash.slot;
        let OrderingMode::Replicated(replication) = &mut self.mode else {
            return self.append(target.ns, slot, put);
        };
        let clock_us = replication.clock_of(slot, self.now);
        let last = &mut self.versions[slot.index() >> self.shards_log2];
        let version = last.next(clock_us);
        *last = version;
        replication.append_patch(target, previous, patch, Stamp { clock_us, version: version.0 });
        self.changes.total += 1;
        self.notify_observers(target.ns, slot, &put);
        version
    }
}
