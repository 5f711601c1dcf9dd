//! Large values that a restore or an import sends in parts. Each is built outside the keyspace,
//! and replaces its key only when it is complete.
//!
//! The backups build it too, so the last operation is short however large the value is. A transfer
//! leaves staged values out. If the slot's replicas have changed since the first part, the value
//! is therefore replicated as an ordinary write, or its sender starts again.

pub mod copies;

use std::collections::BTreeMap;
use std::sync::Arc;

use ringhold_cluster::codec::Encode;
use ringhold_cluster::replication::message::Stamp;
use ringhold_cluster::{encoded_enum, encoded_struct};
use ringhold_store::Reservation;
use ringhold_store::collection::{Collection, Delta, Kind};
use ringhold_store::entry::{Decision, KIND_BYTES, Log, Put, UpdateError, Value};
use ringhold_store::hash::HashSeed;
use ringhold_store::shard::capture::Contents;
use ringhold_store::shard::{Shard, Target};
use ringhold_types::entry::{Deadlines, Lifetime};
use ringhold_types::id::{MapIdx, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now};

use super::content_types::ContentTypes;
use super::intents::Intents;
use super::{Key, OrderingMode, ShardState};

/// A primary takes no further part after this long. Every replica drops the value after twice that.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Memory of a staged value apart from its key and contents, in bytes.
const OVERHEAD_LEN: u64 = 512;

/// The place of a part in its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartId {
    /// A random number, which differs for each attempt to send the value.
    pub value: u64,
    /// The number of earlier parts.
    pub number: u64,
}
encoded_struct!(PartId { value, number });

/// What an entry has besides its value. The [encoded deadlines](Deadlines::to_millis) are on the
/// slot's clock.
#[derive(Clone, Debug, Default)]
pub struct Metadata {
    pub soft_ms: Option<u64>,
    pub hard_ms: Option<u64>,
    pub client_flags: u32,
    pub content_type: Arc<[u8]>,
}
encoded_struct!(Metadata { soft_ms, hard_ms, client_flags, content_type });

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    pub(super) slot: Slot,
    pub(super) namespace: NamespaceId,
    pub(super) key: Arc<[u8]>,
}
encoded_struct!(Name { slot, namespace, key });

impl Name {
    fn of(key: Key<'_>) -> Self {
        Self { slot: key.at.slot, namespace: key.namespace, key: key.bytes.into() }
    }
}

/// A replicated change to a staged value.
#[derive(Debug)]
pub(super) enum StagingChange {
    Add {
        name: Name,
        part: PartId,
        kind: u8,
        bytes: Arc<[u8]>,
    },
    Install {
        name: Name,
        last: PartId,
        version: u64,
        metadata: Metadata,
    },
    Discard {
        name: Name,
    },
    /// Installs a [copy](copies) at `key`.
    InstallCopy {
        name: Name,
        last: PartId,
        version: u64,
        metadata: Metadata,
        key: Arc<[u8]>,
    },
}
encoded_enum!(StagingChange, "staging" {
    1 => Add { name, part, kind, bytes },
    2 => Install { name, last, version, metadata },
    3 => Discard { name },
    4 => InstallCopy { name, last, version, metadata, key },
});

/// The parts of one value so far.
#[derive(Debug)]
pub(super) struct Staged {
    pub(super) last: PartId,
    string: Vec<u8>,
    collection: Option<Box<Collection>>,
    changed_at: Instant,
    charged_len: u64,
    quota: Option<Reservation>,
    /// The version of the slot's configuration under which every replica got the first part.
    shared_under: Option<MapIdx>,
}

impl Staged {
    /// Writes the value to `target`. Its memory has been admitted part by part.
    pub(super) fn store(
        mut self,
        target: Target<'_>,
        metadata: &Metadata,
        types: &ContentTypes,
        store: &mut Shard,
        log: &mut impl Log,
    ) -> Result<(), UpdateError> {
        let (kind, value) = match &self.collection {
            Some(it) => (it.kind() as u8, Value::Collection(&mut self.collection)),
            None => (KIND_BYTES, Value::Bytes(&self.string)),
        };
        let own_type = types.intern_text(&metadata.content_type);
        let deadlines = Deadlines::from_millis([metadata.soft_ms, metadata.hard_ms]);
        let (client_flags, content_type) = (metadata.client_flags, own_type.borrow());
        let put = Decision::Put(Put { value, kind, deadlines, client_flags, content_type });
        store.update(target.ns, target.key, target.key_hash, target.now, log, |_| put).map(drop)
    }

    /// Returns whether this is a collection without elements, which no key may hold.
    pub(super) fn is_empty_collection(&self) -> bool {
        self.collection.as_ref().is_some_and(|it| it.count() == 0)
    }
}

/// The staged values of one shard.
#[derive(Debug, Default)]
pub(super) struct Staging(BTreeMap<Name, Staged>);

impl Staging {
    /// Starts a value with its first part. The caller then [adds](Self::add) that.
    pub(super) fn begin(
        &mut self,
        name: &Name,
        part: PartId,
        store: &Shard,
        now: Instant,
    ) -> &mut Staged {
        self.take(name, store);
        let (string, collection, charged_len, quota, shared_under) = Default::default();
        let staged = Staged {
            last: part,
            string,
            collection,
            changed_at: now,
            charged_len,
            quota,
            shared_under,
        };
        self.0.entry(name.clone()).or_insert(staged)
    }

    /// Appends a part. Returns `None` if it does not continue the staged value.
    pub(super) fn add(
        &mut self,
        name: &Name,
        part: PartId,
        contents: Contents<'_>,
        store: &Shard,
        seed: &HashSeed,
    ) -> Option<&mut Staged> {
        let previous = PartId { number: part.number.saturating_sub(1), ..part };
        let staged = self.0.get_mut(name).filter(|it| it.last == previous)?;
        match (contents, &mut staged.collection) {
            (Contents::Bytes(KIND_BYTES, bytes), None) => staged.string.extend_from_slice(bytes),
            (Contents::Elements(delta), none @ None) if part.number == 0 => {
                *none = Some(Collection::of(delta, seed));
            }
            (Contents::Elements(delta), Some(it)) if it.kind() == delta.kind() => it.extend(delta),
            (Contents::Bytes(..) | Contents::Elements(_), _) => return None,
        }
        let value_len =
            staged.collection.as_ref().map_or(staged.string.len() as u64, |it| it.charge());
        let len = OVERHEAD_LEN + name.key.len() as u64 + value_len;
        store.update_charge(std::mem::replace(&mut staged.charged_len, len), len);
        staged.last = part;
        Some(staged)
    }

    pub(super) fn touch(&mut self, name: &Name, now: Instant) {
        self.0.get_mut(name).into_iter().for_each(|it| it.changed_at = now);
    }

    pub(super) fn take(&mut self, name: &Name, store: &Shard) -> Option<Staged> {
        self.0.remove(name).inspect(|it| store.update_charge(it.charged_len, 0))
    }

    pub(super) fn clear(&mut self, slot: Slot, store: &Shard) {
        let gone = self.0.extract_if(.., |name, _| name.slot == slot);
        gone.for_each(|(_, it)| store.update_charge(it.charged_len, 0));
    }

    pub(super) fn tick(&mut self, store: &Shard, intents: &Intents, now: Instant) {
        let gone = self.0.extract_if(.., |name, it| match copies::attempt_of(&name.key) {
            Some(id) => !intents.has_attempt(name.slot, id),
            None => now.since(it.changed_at) >= 2 * IDLE_MAX,
        });
        gone.for_each(|(_, it)| store.update_charge(it.charged_len, 0));
    }
}

/// Decodes the part in a [`StagingChange::Add`].
pub(super) fn parse_contents(kind: u8, bytes: &[u8]) -> Option<Contents<'_>> {
    match Kind::of(kind) {
        Some(kind) => Delta::parse(kind, bytes).map(Contents::Elements),
        None => Some(Contents::Bytes(kind, bytes)),
    }
}

impl ShardState {
    /// Adds a part to the value for `key`, in the atomic batch of its slot. A repeated part has no
    /// effect. Returns false if the earlier parts are gone.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if the value does not fit. Nothing has changed.
    pub fn stage(
        &mut self,
        key: Key<'_>,
        part: PartId,
        contents: Contents<'_>,
        lifetime: Lifetime,
        now: Now,
    ) -> Result<bool, UpdateError> {
        let name = Name::of(key);
        let is_same = |it: &&Staged| {
            it.last.value == part.value && now.instant.since(it.changed_at) < IDLE_MAX
        };
        let len = match self.log.staging.0.get(&name).filter(is_same) {
            Some(staged) if part.number <= staged.last.number => return Ok(true),
            Some(staged) => staged.charged_len,
            // A packed collection is never split.
            None if part.number == 0 && !matches!(contents, Contents::Bytes(1.., _)) => 0,
            None => return Ok(false),
        };
        let (kind, bytes, growth) = match contents {
            Contents::Bytes(kind, bytes) => (kind, bytes, bytes.len() as u64),
            Contents::Elements(delta) => (delta.kind() as u8, delta.bytes(), delta.growth()),
        };
        self.log.begin(now);
        if let OrderingMode::Replicated(replication) = &self.log.mode
            && replication.is_replica_low_on_memory(name.slot)
            && !self.store.eviction(key.namespace).applies_to(lifetime)
        {
            return Err(UpdateError::Full { retry: false });
        }
        if part.number == 0 {
            // An interrupted attempt must not take the memory for this one.
            self.discard_staged(key, now);
        }
        let target = self.target_of(key, now);
        self.store.admit_staged(
            target,
            lifetime,
            len + growth,
            OVERHEAD_LEN + growth,
            &mut self.log,
        )?;
        if part.number == 0 {
            let config = self.stable_config(name.slot);
            self.log.staging.begin(&name, part, &self.store, now.instant).shared_under = config;
        }
        let Some(staged) = self.log.staging.add(&name, part, contents, &self.store, &self.log.seed)
        else {
            return Ok(false);
        };
        staged.changed_at = now.instant;
        staged.quota = self.store.reserve_quota(key.namespace, staged.charged_len);
        self.replicate_staging(key.at.slot, now, || StagingChange::Add {
            name,
            part,
            kind,
            bytes: bytes.into(),
        });
        Ok(true)
    }

    /// Returns the collection that `part` would continue.
    #[must_use]
    pub fn staged_before(&self, key: Key<'_>, part: PartId) -> Option<&Collection> {
        let previous = PartId { number: part.number.checked_sub(1)?, ..part };
        self.log
            .staging
            .0
            .get(&Name::of(key))
            .filter(|it| it.last == previous)?
            .collection
            .as_deref()
    }

    /// Replaces `key` with its staged value. Returns false, and drops the value, if the backups
    /// would need an operation of over `len_max` bytes for that.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if the value is too long. The key is unchanged.
    pub fn install_staged(
        &mut self,
        key: Key<'_>,
        metadata: &Metadata,
        types: &ContentTypes,
        len_max: usize,
        now: Now,
    ) -> Result<bool, UpdateError> {
        let (name, target) = (Name::of(key), self.target_of(key, now));
        let Some(mut staged) = self.log.staging.take(&name, &self.store) else { return Ok(false) };
        staged.quota = None;
        let (slot, is_alone) = (name.slot, self.is_alone(name.slot));
        self.log.begin(now);
        self.store.set_overdraft(true);
        let result = if staged.is_empty_collection() {
            self.update(key, now, |_| Decision::Delete).map(|_| true)
        } else if self.is_shared(slot, &staged) && !is_alone {
            self.install_on_all_replicas(name.clone(), staged, target, metadata, types)
                .map(|()| true)
        } else if is_alone || staged.charged_len <= len_max as u64 {
            staged.store(target, metadata, types, &mut self.store, &mut self.log).map(|()| true)
        } else {
            Ok(false)
        };
        self.store.set_overdraft(false);
        self.replicate_staging(slot, now, || StagingChange::Discard { name });
        result
    }

    fn is_alone(&self, slot: Slot) -> bool {
        self.replicas().is_none_or(|it| !it.has_followers(slot))
    }

    /// Returns whether every replica of `slot` has all parts of `staged`.
    fn is_shared(&self, slot: Slot, staged: &Staged) -> bool {
        staged.shared_under.is_some_and(|it| self.stable_config(slot) == Some(it))
    }

    /// Drops the staged value for `key`, if there is one.
    pub fn discard_staged(&mut self, key: Key<'_>, now: Now) {
        let name = Name::of(key);
        if self.log.staging.take(&name, &self.store).is_some() {
            self.replicate_staging(key.at.slot, now, || StagingChange::Discard { name });
        }
    }

    /// Returns the version of the slot's configuration if all its replicas take staged parts.
    fn stable_config(&self, slot: Slot) -> Option<MapIdx> {
        let map = &self.replicas()?.view().map;
        let config = map.slot(slot);
        config.transfer_targets.is_empty().then_some(config.ver)
    }

    fn replicate_staging(&mut self, slot: Slot, now: Now, change: impl FnOnce() -> StagingChange) {
        let stamp = Stamp {
            clock_us: self.log.now_of(slot, now).unix_micros,
            version: *self.last_version_mut(slot),
        };
        if let OrderingMode::Replicated(replication) = &mut self.log.mode {
            replication.append_record(slot, stamp, |it| it.staging(&change().to_bytes()));
        }
    }
}
