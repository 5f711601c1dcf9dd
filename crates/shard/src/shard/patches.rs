//! Ordered changes to parts of strings.

use ringhold_cluster::replication::message::Stamp;
use ringhold_store::entry::{Change, Log as _, OldEntry, UpdateError};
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
    /// Only replication and the write log see the patch. Observers see the put.
    fn append_patch(
        &mut self,
        target: Target<'_>,
        put: Change<'_>,
        previous: Version,
        patch: Patch<'_>,
    ) -> Version {
        let slot = target.key_hash.slot;
        if let Change::Put { deadlines, .. } = put {
            let lifetime = deadlines.lifetime();
            self.write_log.note_old_entry(Some(OldEntry { lifetime, version: Some(previous) }));
        }
        self.write_log.begin_edit();
        let version = if let OrderingMode::Replicated(replication) = &mut self.mode {
            let clock_us = replication.clock_of(slot, self.now);
            let last = &mut self.versions[slot.index() >> self.shards_log2];
            let version = last.next(clock_us);
            *last = version;
            let stamp = Stamp { clock_us, version: version.0 };
            replication.append_patch(target, previous, patch, stamp);
            self.note_stored(target.ns, slot, &put, version);
            self.changes.total += 1;
            self.notify_observers(target.ns, slot, &put);
            version
        } else {
            self.append(target.ns, slot, put)
        };
        self.write_log.end_patch(target, patch);
        version
    }
}
