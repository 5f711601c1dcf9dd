//! Replicates the write of a [staged value](crate::shard::staging) without its contents.

use ringhold_cluster::codec::{Decode, Encode};
use ringhold_cluster::replication::ApplyError;
use ringhold_cluster::replication::message::Stamp;
use ringhold_cluster::testing::coverage::mark;
use ringhold_store::entry::{Change, Log, OldEntry, UpdateError};
use ringhold_store::hash::KeyHash;
use ringhold_store::shard::Target;
use ringhold_types::entry::{ContentType, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::{ReplicaStore, hash_of};
use crate::shard::content_types::{ContentTypes, is_valid_text};
use crate::shard::effect::VERSION_MAX;
use crate::shard::staging::{Metadata, Name, PartId, Staged, StagingChange, parse_contents};
use crate::shard::{OrderingMode, ShardLog, ShardState};

/// A log that replicates a put as [`StagingChange::Install`]. Observers still see the put.
struct InstallLog<'a> {
    log: &'a mut ShardLog,
    name: Name,
    last: PartId,
    metadata: &'a Metadata,
}

impl ShardState {
    /// Writes a value of which every replica has all parts.
    pub(in crate::shard) fn install_on_all_replicas(
        &mut self,
        name: Name,
        staged: Staged,
        target: Target<'_>,
        metadata: &Metadata,
        types: &ContentTypes,
    ) -> Result<(), UpdateError> {
        let log = &mut InstallLog { log: &mut self.log, name, last: staged.last, metadata };
        staged.store(target, metadata, types, &mut self.store, log)
    }
}

impl Log for InstallLog<'_> {
    fn append(&mut self, namespace: NamespaceId, slot: Slot, change: Change<'_>) -> Version {
        let log = &mut *self.log;
        let (Change::Put { key, .. }, OrderingMode::Replicated(replication)) =
            (&change, &mut log.mode)
        else {
            return log.append(namespace, slot, change);
        };
        let clock_us = replication.clock_of(slot, log.now);
        let latest = &mut log.versions[slot.index() >> log.shards_log2];
        *latest = latest.next(clock_us);
        let (version, name, metadata) = (latest.0, self.name.clone(), self.metadata.clone());
        let last = self.last;
        let install = match *name.key == **key {
            true => StagingChange::Install { name, last, version, metadata },
            false => {
                StagingChange::InstallCopy { name, last, version, metadata, key: (*key).into() }
            }
        };
        let (touched, stamp) = (hash_of(log.seed.hash(key)), Stamp { clock_us, version });
        replication.record(slot, Some(touched), stamp, |it, _| it.staging(&install.to_bytes()));
        log.note_stored(namespace, slot, &change, Version(version));
        log.notify_observers(namespace, slot, &change);
        Version(version)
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
    /// Applies an encoded [`StagingChange`].
    #[cold]
    pub(super) fn change_staged(
        &mut self,
        slot: Slot,
        now: UnixTime,
        bytes: &[u8],
    ) -> Result<(), ApplyError> {
        let instant = self.log.now.instant;
        let ShardLog { staging, seed, .. } = &mut *self.log;
        match StagingChange::from_bytes(bytes).map_err(|_| ApplyError::Malformed)? {
            StagingChange::Add { name, part, kind, bytes } => {
                let contents = parse_contents(kind, &bytes).ok_or(ApplyError::Malformed)?;
                if part.number == 0 {
                    staging.begin(&name, part, self.shard, instant);
                }
                // A replica that has joined after the first part ignores the others.
                staging.add(&name, part, contents, self.shard, seed);
                staging.touch(&name, instant);
            }
            StagingChange::Discard { name } => drop(staging.take(&name, self.shard)),
            StagingChange::Install { name, last, version, metadata } => {
                let staged = staging.take(&name, self.shard).filter(|it| it.last == last);
                return self.install(
                    staged,
                    (slot, name.namespace, &name.key),
                    Version(version),
                    &metadata,
                    now,
                );
            }
            StagingChange::InstallCopy { name, last, version, metadata, key } => {
                mark("transaction.copy-installed");
                let staged = staging.take(&name, self.shard).filter(|it| it.last == last);
                return self.install(
                    staged,
                    (slot, name.namespace, &key),
                    Version(version),
                    &metadata,
                    now,
                );
            }
        }
        Ok(())
    }

    fn install(
        &mut self,
        staged: Option<Staged>,
        (slot, ns, key): (Slot, NamespaceId, &[u8]),
        version: Version,
        metadata: &Metadata,
        now: UnixTime,
    ) -> Result<(), ApplyError> {
        let is_valid = [Slot::of_key(key), Slot::home_of(ns)].contains(&slot)
            && version <= VERSION_MAX
            && metadata.content_type.len() <= ContentType::TEXT_LEN_MAX
            && is_valid_text(&metadata.content_type);
        let staged = staged.filter(|it| is_valid && !it.is_empty_collection());
        let key_hash = KeyHash { slot, hash: self.log.seed.hash(key) };
        let (staged, target) =
            (staged.ok_or(ApplyError::Malformed)?, Target { ns, key, key_hash, now });
        self.begin_write(target, version);
        let stored = staged.store(target, metadata, self.content_types, self.shard, self.log);
        stored.map_err(|_| ApplyError::Malformed)
    }
}
