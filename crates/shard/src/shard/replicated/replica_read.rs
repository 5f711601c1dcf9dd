//! Decides whether a backup can serve a read (docs/design/replication.md, section 12.1).

use ringhold_cluster::map::AckMode;
use ringhold_store::entry::Lookup;
use ringhold_types::time::{Now, UnixTime};

use crate::shard::effect::{self, Effect};
use crate::shard::{Key, ShardState};

impl ShardState {
    /// Returns the time at which this member can read `key` as a backup, if it can. Only the
    /// primary may report an expiry, because it must log the removal first.
    #[must_use]
    pub fn backup_read_clock(&self, key: Key<'_>, now: Now) -> Option<UnixTime> {
        let (replication, slot) = (self.replication()?, key.at.slot);
        let affects_key = |bytes: &[u8]| effect::changes(bytes).any(|it| may_affect(&it, key));
        // A relaxed write does not wait for backups, and a confirmed read must not rely on leases.
        let may_read = replication.ack_of(Some(key.namespace)) == AckMode::Strict
            && !self.has_locks(slot)
            && replication.replicas.may_read_as_backup(slot, now.instant, affects_key);
        may_read.then(|| UnixTime(replication.clocks.of_backup(slot, now) / 1000))
    }

    /// Looks up `key` if this member can read it as a backup. A read command at `now` then finds
    /// nothing expired, and therefore changes nothing.
    #[must_use]
    pub fn peek_as_backup(&self, key: Key<'_>, now: Now) -> Option<Lookup<'_>> {
        let clock = self.backup_read_clock(key, now)?;
        Some(self.store.peek(key.namespace, key.bytes, key.at, clock)).filter(|it| match it {
            Lookup::Hit(entry) => entry.collection(clock).is_none_or(|it| it.expired_count() == 0),
            Lookup::Miss => true,
            Lookup::Expired => false,
        })
    }
}

fn may_affect(change: &Effect<'_>, key: Key<'_>) -> bool {
    let is_record =
        matches!(change, Effect::Record(_) | Effect::Receipt { .. } | Effect::ClientEntry { .. });
    change.key().map_or(!is_record, |it| it == (key.namespace, key.bytes))
}
