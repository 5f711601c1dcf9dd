//! Ordered changes to collections: storing, editing and the expiry of hash fields.

use ringhold_store::collection::{Built, Collection, Delta, DeltaWriter, Kind};
use ringhold_store::entry::{Decision, Eviction, Log as _, Lookup, Put, UpdateError, Value};
use ringhold_store::hash::HashSeed;
use ringhold_store::shard::Target;
use ringhold_types::entry::{ContentType, Deadlines};
use ringhold_types::time::Now;

use super::access::{Access, with_eviction};
use super::{Key, OrderingMode, ShardState};
use crate::diagnostics::Cause;

/// Maximum number of expired fields that one call removes from one hash.
const EXPIRED_FIELDS_MAX: usize = 256;
/// That call also stops after this many bytes of names.
const EXPIRED_NAMES_LEN_MAX: usize = 64 * 1024;

/// A collection that is about to be stored. It survives a put that fails for lack of memory.
#[derive(Debug)]
pub struct NewCollection {
    kind: Kind,
    packed: Vec<u8>,
    trees: Option<Box<Collection>>,
}

impl NewCollection {
    pub fn new(kind: Kind, built: Built) -> Self {
        match built {
            Built::Packed(packed) => Self { kind, packed, trees: None },
            Built::Trees(trees) => Self { kind, packed: Vec::new(), trees: Some(trees) },
        }
    }

    pub fn put(&mut self, deadlines: Deadlines) -> Put<'_> {
        let value = match &mut self.trees {
            None => Value::Bytes(&self.packed),
            trees => Value::Collection(trees),
        };
        let (kind, content_type) = (self.kind as u8, ContentType::NONE);
        Put { value, kind, deadlines, client_flags: 0, content_type }
    }
}

/// The move of an unpacked collection to another key of its namespace. In a cluster, both must be
/// in a slot that [may exchange](ShardState::may_exchange) them.
#[derive(Clone, Copy, Debug)]
pub struct TreesMove<'k> {
    pub source: Key<'k>,
    pub target: Key<'k>,
    pub kind: Kind,
    pub deadlines: Deadlines,
}

impl TreesMove<'_> {
    /// Moves the elements in O(1). Both shards must be locked, and the caller deletes the source.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if memory is exhausted.
    pub fn run(
        self,
        access: &mut Access<'_>,
        seed: &HashSeed,
        now: Now,
    ) -> Result<(), UpdateError> {
        let Self { source, target, kind, deadlines } = self;
        let empty = Collection::of(DeltaWriter::new(kind).delta(), seed);
        let mut placeholder = NewCollection::new(kind, Built::Trees(empty));
        access.write(target.at.slot, |shard, shards| {
            with_eviction(shards, shard, now, |shard| {
                let decision = Decision::Move(placeholder.put(deadlines));
                shard.update(target, now, |_| decision)
            })
        })?;
        if exchange_trees(access, [source, target], kind, now) {
            access.write(source.at.slot, |it, _| it.replicate_exchange([source, target], now));
            access.record_exchange([source, target], kind);
        } else {
            // The source was evicted to free memory for the placeholder.
            access.write(target.at.slot, |shard, _| {
                shard.update(target, now, |_| Decision::Delete)
            })?;
        }
        Ok(())
    }
}

/// Exchanges the unpacked collections of two keys in O(1). The second key must have one. Returns
/// false if the first has none.
pub(super) fn exchange_trees(
    access: &mut Access<'_>,
    [one, other]: [Key<'_>; 2],
    kind: Kind,
    now: Now,
) -> bool {
    let seed = access.read(one.at.slot, |shard| shard.log.seed);
    let mut held = Collection::of(DeltaWriter::new(kind).delta(), &seed);
    [one, other, one]
        .into_iter()
        .all(|key| access.write(key.at.slot, |it, _| it.swap_collection(key, &mut held, now)))
}

impl ShardState {
    /// Applies `delta` to the unpacked collection at `key`, and deletes the key if no element is
    /// left. Returns the new length, or `None` if the key has been evicted.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if memory is exhausted. The collection is unchanged.
    pub fn edit_collection(
        &mut self,
        key: Key<'_>,
        delta: Delta<'_>,
        now: Now,
    ) -> Result<Option<usize>, UpdateError> {
        self.log.begin(now);
        if delta.adds() && !delta.may_use_headroom() && self.would_overfill_backup(key, now) {
            return Err(UpdateError::Full { retry: false });
        }
        let target = self.target_of(key, now);
        let edited = self.store.edit_collection(target, delta, &mut self.log);
        if let (Err(_), OrderingMode::Replicated(replication)) = (&edited, &mut self.log.mode) {
            replication.note_memory_pressure();
        }
        let len = edited?.map(|collection| collection.view(target.now).len());
        if len == Some(0) {
            self.update(key, now, |_| Decision::Delete)?;
        }
        Ok(len)
    }

    /// Exchanges the unpacked collection at `key` with `other`. See
    /// [`ringhold_store::shard::Shard::swap_collection`].
    fn swap_collection(&mut self, key: Key<'_>, other: &mut Collection, now: Now) -> bool {
        let target = self.target_of(key, now);
        self.log.write_log.append_exchange(target, &self.store);
        self.store.swap_collection(target, other)
    }

    /// Adds to the statistics of removals.
    pub fn count_expired_fields(&mut self, count: usize) {
        self.log.removed.expired_fields += count as u64;
    }

    /// Removes some expired fields of the hash at `key`, if this member may, and returns their
    /// number. The operation also tells the backups the slot's time, so no field that is hidden now
    /// can reappear after a failover.
    pub fn expire_fields(&mut self, key: Key<'_>, now: Now) -> usize {
        self.log.begin(now);
        let may_remove = self.for_key_alone(key.at, |shard| shard.log.may_remove(key.at.slot))
            && !self.log.is_held(key.namespace, key.at.slot, key.bytes);
        let Lookup::Hit(entry) = self.peek(key, now) else { return 0 };
        let hash = entry.collection(self.clock(key.at.slot, now));
        let Some(hash) = hash.filter(|_| may_remove) else { return 0 };
        let mut expired = DeltaWriter::new(Kind::Hash);
        for name in hash.expired_names().take(EXPIRED_FIELDS_MAX) {
            if expired.delta().bytes().len() < EXPIRED_NAMES_LEN_MAX {
                expired.remove(name);
            }
        }
        let count = expired.delta().edit_count();
        if count > 0 {
            // The expiry is not an effect of the running command.
            let capture = self.replace_capture(None);
            let edited = self.edit_collection(key, expired.delta(), now);
            self.replace_capture(capture);
            assert!(edited.is_ok(), "removing fields needs no memory");
            self.count_expired_fields(count);
            if let Lookup::Miss = self.peek(key, now) {
                self.log.with_removals(|it, now| {
                    it.note_key(key.namespace, key.at, Cause::Expired, now);
                });
            }
        }
        count
    }

    /// Removes about `count_max` expired fields of any hashes, and returns their number.
    pub(super) fn sweep_fields(&mut self, now: Now, count_max: u64) -> u64 {
        let mut count = 0;
        for due in self.store.due_hashes(now.unix()) {
            if count < count_max {
                // The edit and the deletion of an emptied hash must be one operation.
                self.begin_batch(due.key_hash.slot);
                let key = Key { namespace: due.ns, bytes: &due.key, at: due.key_hash };
                count += self.expire_fields(key, now) as u64;
                self.end_batches();
            }
        }
        count
    }

    /// Returns whether `key` cannot be evicted and one of its backups is short of memory.
    pub(super) fn would_overfill_backup(&self, key: Key<'_>, now: Now) -> bool {
        let OrderingMode::Replicated(replication) = &self.log.mode else { return false };
        let eviction = self.store.eviction(key.namespace);
        eviction != Eviction::All
            && !self.store.may_use_headroom()
            && replication.is_replica_low_on_memory(key.at.slot)
            && matches!(self.peek(key, now), Lookup::Hit(it) if !eviction.applies_to(it.deadlines().lifetime()))
    }

    pub(super) fn target_of<'k>(&self, key: Key<'k>, now: Now) -> Target<'k> {
        let now = self.clock(key.at.slot, now);
        Target { ns: key.namespace, key: key.bytes, key_hash: key.at, now }
    }
}
