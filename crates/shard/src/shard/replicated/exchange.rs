//! Replicates the rename of a large collection within its slot without the elements.
//!
//! The primary stores an empty collection at the new key, exchanges the elements of both keys, and
//! deletes the old one. Only the exchange needs a change of its own. It refers to a second key,
//! which a replica in transfer may lack, so a slot with a transfer replicates the elements.

use ringhold_cluster::replication::ApplyError;
use ringhold_cluster::replication::message::Stamp;
use ringhold_cluster::testing::coverage::mark;
use ringhold_store::collection::{Collection, DeltaWriter};
use ringhold_store::entry::Lookup;
use ringhold_store::hash::KeyHash;
use ringhold_store::shard::Target;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Now, UnixTime};

use super::ReplicaStore;
use crate::shard::{Key, ShardState};

impl ShardState {
    /// Returns whether every replica of `slot` can apply an exchange.
    #[must_use]
    pub fn may_exchange(&self, slot: Slot) -> bool {
        self.replicas().is_some_and(|it| it.view().map.slot(slot).transfer_targets.is_empty())
    }

    /// Adds the exchange of two keys in one slot and namespace to the slot's atomic batch.
    pub(in crate::shard) fn replicate_exchange(&mut self, [one, other]: [Key<'_>; 2], now: Now) {
        let slot = one.at.slot;
        let (clock_us, version) =
            (self.log.now_of(slot, now).unix_micros, *self.last_version_mut(slot));
        if let Some(replication) =
            self.replication_mut().filter(|it| it.replicas.has_followers(slot))
        {
            assert!(other.at.slot == slot, "an operation has one slot");
            replication.record(slot, None, Stamp { clock_us, version }, |writer, _| {
                writer.exchange(one.namespace, [one.bytes, other.bytes]);
            });
        }
    }
}

impl ReplicaStore<'_, '_> {
    #[cold]
    pub(super) fn exchange(
        &mut self,
        slot: Slot,
        now: UnixTime,
        ns: NamespaceId,
        keys: [&[u8]; 2],
    ) -> Result<(), ApplyError> {
        let seed = self.log.seed;
        let [one, other] = keys.map(|key| Target {
            ns,
            key,
            key_hash: KeyHash { slot, hash: seed.hash(key) },
            now,
        });
        // The primary decides what has expired, so look at a time when nothing has.
        let kinds =
            [one, other].map(|it| match self.shard.peek(ns, it.key, it.key_hash, UnixTime(0)) {
                Lookup::Hit(entry) => entry.trees().map(Collection::kind),
                Lookup::Miss | Lookup::Expired => None,
            });
        let kind = kinds[0].filter(|_| kinds[0] == kinds[1]).ok_or(ApplyError::Malformed)?;
        let mut held = Collection::of(DeltaWriter::new(kind).delta(), &seed);
        for target in [one, other, one] {
            self.shard.swap_collection(target, &mut held);
        }
        for target in [one, other] {
            self.log.write_log.append_exchange(target, self.shard);
        }
        mark("collection.exchanged");
        Ok(())
    }
}
