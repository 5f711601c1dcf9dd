//! Replicates edits of packed collections as deltas.

use std::cell::Cell;

use ringhold_cluster::replication::ApplyError;
use ringhold_cluster::replication::message::Stamp;
use ringhold_store::collection::Delta;
use ringhold_store::entry::{Change, Decision, Log, Lookup, OldEntry, Put, UpdateError, Value};
use ringhold_store::hash::KeyHash;
use ringhold_store::shard::Target;
use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Now, UnixTime};

use super::{ReplicaStore, hash_of};
use crate::shard::collections::NewCollection;
use crate::shard::effect::{Base, CollectionEffect};
use crate::shard::{Key, OrderingMode, ShardLog, ShardState};

/// A log that replicates the put of one key as a delta. Observers still see the put.
struct DeltaLog<'a> {
    log: &'a mut ShardLog,
    key: Key<'a>,
    delta: Delta<'a>,
    /// The version that the delta applies to, or `None` if that entry has been evicted.
    previous: &'a Cell<Option<Version>>,
}

impl ShardState {
    /// Applies `decision`, which stores the result of `delta` on the packed or missing collection
    /// at `key`. The backups and the write log get the delta if that is shorter.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if memory is exhausted. The collection is unchanged.
    #[inline]
    pub fn store_edited(
        &mut self,
        key: Key<'_>,
        decision: Decision<'_>,
        delta: Delta<'_>,
        now: Now,
    ) -> Result<(), UpdateError> {
        let is_shorter =
            |put: &Put<'_>| matches!(put.value, Value::Bytes(it) if delta.bytes().len() < it.len());
        if !matches!(&decision, Decision::Put(put) | Decision::Move(put) if is_shorter(put)) {
            return self.update(key, now, |_| decision).map(drop);
        }
        self.log.write_log.begin_edit();
        let stored = self.store_as_delta(key, decision, delta, now);
        let target = self.target_of(key, now);
        self.log.write_log.end_edit(target, delta);
        stored
    }

    #[inline]
    fn store_as_delta(
        &mut self,
        key: Key<'_>,
        decision: Decision<'_>,
        delta: Delta<'_>,
        now: Now,
    ) -> Result<(), UpdateError> {
        // An update decides whether a backup's lack of memory refuses the write.
        if !self.replicas().is_some_and(|it| it.has_followers(key.at.slot))
            || self.replication_mut().is_some_and(|it| it.is_replica_low_on_memory(key.at.slot))
        {
            return self.update(key, now, |_| decision).map(drop);
        }
        self.log.begin(now);
        let (clock, previous) = (self.clock(key.at.slot, now), &Cell::new(None));
        let log = &mut DeltaLog { log: &mut self.log, key, delta, previous };
        let stored = self.store.update(key.namespace, key.bytes, key.at, clock, log, |old| {
            previous.set(old.map(|it| it.version()));
            decision
        });
        if let (Err(_), Some(replication)) = (&stored, self.replication_mut()) {
            replication.note_memory_pressure();
        }
        stored.map(drop)
    }
}

impl Log for DeltaLog<'_> {
    fn append(&mut self, namespace: NamespaceId, slot: Slot, change: Change<'_>) -> Version {
        let (log, Key { bytes: key, at, .. }) = (&mut *self.log, self.key);
        if matches!(change, Change::Evict { key: it } | Change::Expire { key: it } if it == key) {
            self.previous.set(None);
        }
        let (Change::Put { .. }, Some(previous), OrderingMode::Replicated(replication)) =
            (&change, self.previous.get(), &mut log.mode)
        else {
            return log.append(namespace, slot, change);
        };
        let clock_us = replication.clock_of(slot, log.now);
        let last = &mut log.versions[slot.index() >> log.shards_log2];
        *last = last.next(clock_us);
        let (version, base) = (*last, Base::Version(previous));
        let effect = CollectionEffect { namespace, key, version, base, delta: self.delta };
        let stamp = Stamp { clock_us, version: version.0 };
        let stepped = replication
            .record(slot, Some(hash_of(at.hash)), stamp, |writer, _| writer.collection(&effect));
        if let Some((step, start)) = stepped {
            step.note_patch(namespace, key, start);
        }
        log.note_stored(namespace, slot, &change, version);
        log.notify_observers(namespace, slot, &change);
        version
    }

    fn note_old_entry(&mut self, old: Option<OldEntry>) {
        self.log.note_old_entry(old);
    }

    fn may_remove(&self, slot: Slot) -> bool {
        self.log.may_remove(slot)
    }

    fn may_evict(&self, at: KeyHash) -> bool {
        self.log.may_evict(at)
    }

    fn is_held(&self, ns: NamespaceId, slot: Slot, key: &[u8]) -> bool {
        self.log.is_held(ns, slot, key)
    }
}

impl ReplicaStore<'_, '_> {
    /// Returns whether `effect` edits a packed collection, which may need a new item.
    pub(super) fn edits_packed(&self, slot: Slot, effect: &CollectionEffect<'_>) -> bool {
        let at = KeyHash { slot, hash: self.log.seed.hash(effect.key) };
        let lookup = self.shard.peek(effect.namespace, effect.key, at, UnixTime(0));
        matches!(lookup, Lookup::Hit(entry) if entry.trees().is_none())
    }

    /// Applies `delta` to the packed collection at `target`.
    pub(super) fn edit_packed(
        &mut self,
        target: Target<'_>,
        delta: Delta<'_>,
    ) -> Result<(), ApplyError> {
        let Target { ns, key, key_hash, now } = target;
        let Lookup::Hit(entry) = self.shard.peek(ns, key, key_hash, UnixTime(0)) else {
            return Err(ApplyError::Malformed);
        };
        let view = entry.collection(UnixTime(0)).filter(|it| it.kind() == delta.kind());
        let (built, _) = view.ok_or(ApplyError::Malformed)?.with_delta(delta, &self.log.seed);
        let mut new = NewCollection::new(delta.kind(), built);
        let put = Decision::Put(new.put(entry.deadlines()));
        self.log.write_log.begin_edit();
        let stored = self.shard.update(ns, key, key_hash, now, self.log, |_| put);
        self.log.write_log.end_edit(target, delta);
        stored.map(drop).map_err(|_| ApplyError::OutOfMemory)
    }
}
