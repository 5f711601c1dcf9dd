//! Decides whether a backup can serve a read (docs/design/replication.md, section 12.1).

use ringhold_cluster::map::AckMode;
use ringhold_store::entry::Lookup;
use ringhold_types::time::{Now, UnixTime};

use crate::shard::{Key, ShardState};

impl ShardState {
    /// Returns whether this member can read `key` as a backup. If so, a read command at `now` finds
    /// nothing expired, and therefore changes nothing.
    pub fn may_read_as_backup(&self, key: Key<'_>, now: Now) -> bool {
        let Some(replication) = self.replication() else { return false };
        // A relaxed write does not wait for backups, and a confirmed read must not rely on leases.
        if replication.ack_of(Some(key.namespace)) != AckMode::Strict
            || self.has_locks(key.at.slot)
            || !replication.replicas.may_read_as_backup(key.at.slot, now.instant)
        {
            return false;
        }
        // Only the primary may report an expiry, because it must log the removal first.
        let clock = UnixTime(replication.clocks.of_backup(key.at.slot, now) / 1000);
        match self.store.peek(key.namespace, key.bytes, key.at, clock) {
            Lookup::Hit(entry) => entry.collection(clock).is_none_or(|it| it.expired_count() == 0),
            Lookup::Miss => true,
            Lookup::Expired => false,
        }
    }
}
