//! Copies entries between their hashed slot and their home, and deletes the copy that is left over
//! (docs/design/colocation.md).
//!
//! Both are replicated writes. They keep each entry's version, and no observer hears of them.

mod export;
mod index;
mod work;

use std::sync::Arc;

pub use export::{Page, Pages};
pub(super) use index::LeavingKeys;
use ringhold_cluster::map::colocation::{Colocations, Phase, Round, Switch};
use ringhold_cluster::replication::message::Stamp;
use ringhold_store::collection::{Built, Collection, imported};
use ringhold_store::entry::{Change, Decision, Log, OldEntry, Put, UpdateError, Value};
use ringhold_store::hash::KeyHash;
use ringhold_types::entry::Version;
use ringhold_types::id::{MapIdx, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Now, UnixTime};
pub use work::{ENTRY_LEN_MAX, QUICK_LEN_MAX, QUICK_WORK_MAX, ROUND_WORK_MAX, WorkLimits};

use super::collections::NewCollection;
use super::content_types::ContentTypes;
use super::effect::{Base, CollectionEffect, Effect, VERSION_MAX};
use super::{Key, OrderingMode, ShardLog, ShardState};

/// Bytes of entries that one step of a scan examines.
const STEP_LEN: usize = 64 << 10;

impl ShardLog {
    /// Returns whether the entry of `key` in `slot` may be one of two, of which the other counts or
    /// will count. Its removal would be announced for a key that lives on, and later once more.
    pub(super) fn has_second_copy(&self, namespace: NamespaceId, slot: Slot, key: &[u8]) -> bool {
        let round = self.colocations.round.as_ref().filter(|it| it.namespace == namespace);
        round.is_some_and(|round| match round.phase {
            Phase::Drain => false,
            Phase::Copy | Phase::Confirm => round.moves(namespace, key),
            Phase::Sweep if self.colocations.is_at_home(namespace, key) => slot != round.home(),
            Phase::Sweep => slot != Slot::of_key(key),
        })
    }
}

/// A log that hides the changes to one key from observers.
struct MoveLog<'a> {
    log: &'a mut ShardLog,
    version: Version,
}

impl Log for MoveLog<'_> {
    fn append(&mut self, namespace: NamespaceId, slot: Slot, change: Change<'_>) -> Version {
        let log = &mut *self.log;
        let (
            Change::Put { .. } | Change::Edit { .. } | Change::Delete { .. },
            OrderingMode::Replicated(replication),
        ) = (&change, &mut log.mode)
        else {
            return log.append(namespace, slot, change);
        };
        let last = &mut log.versions[slot.index() >> log.shards_log2];
        *last = self.version.max(*last);
        let stamp =
            Stamp { clock_us: replication.clock_of(slot, log.now), version: self.version.0 };
        replication.append(namespace, slot, &change, stamp, log.seed);
        log.note_stored(namespace, slot, &change, self.version);
        self.version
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

impl ShardState {
    /// Writes one change of a [`Page`] to the atomic batch of `slot`. Returns false if it is
    /// invalid, or continues a collection that has been evicted.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if this member or a backup lacks the memory.
    pub fn import_moved(
        &mut self,
        slot: Slot,
        change: &Effect<'_>,
        types: &ContentTypes,
        now: Now,
    ) -> Result<bool, UpdateError> {
        if let Effect::ClientEntry { id, record } = *change {
            self.add_client_record(slot, id, record, now);
            return Ok(true);
        }
        let Some((namespace, bytes)) = change.key().filter(|_| change.is_valid_in(slot)) else {
            return Ok(false);
        };
        let key = Key { namespace, bytes, at: KeyHash { slot, hash: self.log.seed.hash(bytes) } };
        self.log.begin(now);
        if let Effect::Put { version, kind, client_flags, deadlines, content_type, value, .. } =
            *change
        {
            let (own_type, value) = (types.intern_text(content_type), imported(kind, value));
            let put = Put {
                value: Value::Bytes(&value),
                kind,
                deadlines,
                client_flags,
                content_type: own_type.borrow(),
            };
            return self.put_moved(key, put, version).map(|()| true);
        }
        let Effect::Collection(CollectionEffect { version, base, delta, .. }) = *change else {
            return Ok(false);
        };
        if let Base::Empty(deadlines) = base {
            let trees = Built::Trees(Collection::of(delta, &self.log.seed));
            let mut new = NewCollection::new(delta.kind(), trees);
            return self.put_moved(key, new.put(deadlines), version).map(|()| true);
        } else if slot == Slot::home_of(namespace) && self.would_overfill_backup(key, now) {
            return Err(UpdateError::Full { retry: false });
        }
        let target = self.target_of(key, now);
        let log = &mut MoveLog { log: &mut self.log, version };
        Ok(self.store.edit_collection(target, delta, log)?.is_some())
    }

    fn put_moved(
        &mut self,
        key: Key<'_>,
        put: Put<'_>,
        version: Version,
    ) -> Result<(), UpdateError> {
        // Like a rename, the way out of a full home may use the memory that new keys leave free.
        let is_inbound = key.at.slot == Slot::home_of(key.namespace);
        if is_inbound
            && let OrderingMode::Replicated(replication) = &self.log.mode
            && replication.is_replica_low_on_memory(key.at.slot)
            && !self.store.eviction(key.namespace).applies_to(put.deadlines.lifetime())
        {
            return Err(UpdateError::Full { retry: false });
        }
        let clock = self.clock(key.at.slot, self.log.now);
        let log = &mut MoveLog { log: &mut self.log, version };
        self.store
            .update(key.namespace, key.bytes, key.at, clock, log, |_| {
                if is_inbound { Decision::Put(put) } else { Decision::Move(put) }
            })
            .map(drop)
    }

    /// Deletes the next entries of `slot` for which `is_stray` holds. Returns the fragment at which
    /// the slot continues.
    pub fn sweep_moved(
        &mut self,
        round: &Round,
        slot: Slot,
        fragment: u32,
        is_stray: &dyn Fn(&[u8]) -> bool,
        now: Now,
    ) -> Option<u32> {
        let namespace = round.namespace;
        let mut strays = Vec::new();
        let next = self.scan_moving(round, slot, fragment, |entry| {
            strays.extend(is_stray(entry.key()).then(|| entry.key().to_vec()));
        });
        self.log.begin(now);
        self.begin_batch(slot);
        let version = Version(*self.last_version_mut(slot));
        for key in strays {
            let at = KeyHash { slot, hash: self.log.seed.hash(&key) };
            let log = &mut MoveLog { log: &mut self.log, version };
            // Nothing has expired at time 0, so no client hears of an expiry of this copy.
            let deleted =
                self.store.update(namespace, &key, at, UnixTime(0), log, |_| Decision::Delete);
            assert!(deleted.is_ok(), "a deletion needs no memory");
        }
        self.end_batches();
        next
    }

    /// Prepares the slots that have gained keys. No request may have used them under `all` yet.
    pub fn follow_switches(&mut self, all: &Arc<Colocations>) {
        let old = std::mem::replace(&mut self.log.colocations, Arc::clone(all));
        for (namespace, has_moved) in all.switches_since(&old) {
            let Switch { targets, version, .. } = all.namespaces[&namespace].switch;
            for slot in self.slots().filter(|&it| targets.contains(it)) {
                let last = self.last_version_mut(slot);
                *last = version.min(VERSION_MAX.0).max(*last);
            }
            // A key may have returned, and these have missed its changes in the other slot.
            self.log.watches.invalidate(namespace, has_moved);
            self.log.leases.end_slots(namespace, targets);
            self.log.marks.iter_mut().for_each(|it| it.mark_all());
        }
        if all.switch_count == old.switch_count.wrapping_add(1) {
            self.log.watches.admit_arrivals(self.detached_watches_max());
        }
        // Every target votes in the copy phase, so none keeps the arrivals of an aborted round.
        match &all.round {
            Some(round) if round.phase == Phase::Copy => {
                self.log.watches.expect_arrivals(round.phase_id);
            }
            Some(round)
                if round.phase == Phase::Confirm && all.switch_count == old.switch_count => {}
            Some(_) | None => self.log.watches.expect_arrivals(MapIdx(0)),
        }
    }
}
