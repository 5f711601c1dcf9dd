//! The slots that a shard loads from a snapshot, and those that it saves to one.
//!
//! A slot that is being loaded is idle to replication. The store holds it as a backup, so that no
//! entry is evicted or refused by a quota.

use std::mem;
use std::sync::Arc;

use ringhold_cluster::codec::encoded_struct;
use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::{Replicas, Role as ReplicaRole};
use ringhold_store::entry::{Decision, Put, Role, UpdateError};
use ringhold_store::large::Patch;
use ringhold_store::shard::capture::Moment;
use ringhold_types::entry::Version;
use ringhold_types::id::{Generation, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use super::content_types::ContentTypes;
use super::effect::VERSION_MAX;
use super::{Key, OrderingMode, ShardLog, ShardState};

/// A slot of which a snapshot has all entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedSlot {
    pub slot: Slot,
    pub generation: Generation,
    /// The slot's highest version, which may be that of a deleted entry.
    pub version: u64,
}

encoded_struct!(SavedSlot { slot, generation, version });

/// A slot whose entries are from a snapshot, and which the map has not restored yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Loading {
    saved: Member,
    generation: Generation,
    is_complete: bool,
}

impl ShardLog {
    /// Returns the generation of `slot` if it has been loaded completely.
    pub(super) fn loaded_generation(&self, slot: Slot) -> Option<Generation> {
        self.loading.get(&slot).filter(|it| it.is_complete).map(|it| it.generation)
    }
}

impl ShardState {
    /// Starts to load a slot from the snapshot of `saved`. Returns false if the slot has been
    /// restored or reset meanwhile.
    pub fn begin_load(
        &mut self,
        SavedSlot { slot, generation, version }: SavedSlot,
        saved: Member,
    ) -> bool {
        let is_awaited = self.replicas().is_none_or(|replicas| {
            replicas.role(slot) == ReplicaRole::Idle
                && replicas.view().map.slot(slot).isr.contains(&saved)
        });
        if is_awaited {
            let loading = Loading { saved, generation, is_complete: false };
            if self.log.loading.insert(slot, loading).is_some() {
                self.discard_load(slot);
            }
            self.log.write_log.loading.insert(slot);
            self.store.set_role(slot, Role::Backup);
            self.raise_version(slot, Version(version));
        }
        is_awaited
    }

    /// Starts to load outdated entries, which only shorten the slot's next transfer. Returns false
    /// if the map does not list the slot as retained, or the transfer has begun.
    pub fn begin_retained_load(&mut self, SavedSlot { slot, generation, .. }: SavedSlot) -> bool {
        let is_due = self
            .replication_mut()
            .is_some_and(|it| it.replicas.begin_retained_load(slot, generation));
        if is_due {
            self.store.set_role(slot, Role::Backup);
        }
        is_due
    }

    /// Makes the later versions of a slot that is being loaded exceed `version`.
    pub fn raise_version(&mut self, slot: Slot, version: Version) {
        let last = &mut self.log.versions[slot.index() >> self.log.shards_log2];
        *last = version.min(VERSION_MAX).max(*last);
    }

    /// Returns the present state of `slot`, which must have no pending write, for a capture.
    #[must_use]
    pub fn moment(&self, slot: Slot, now: Now) -> Moment {
        let version = self.log.versions[slot.index() >> self.log.shards_log2];
        Moment { clock: self.clock(slot, now), version }
    }

    /// Returns whether a load of `slot` may continue.
    pub fn is_loading(&self, slot: Slot) -> bool {
        self.log.loading.contains_key(&slot)
            || self.replicas().is_some_and(|it| it.is_loading_retained(slot))
    }

    /// Records that `slot` has all its entries. Returns false if its load has been canceled.
    pub fn complete_load(&mut self, slot: Slot) -> bool {
        self.log.write_log.loading.remove(slot);
        self.log.loading.get_mut(&slot).map(|it| it.is_complete = true).is_some()
    }

    /// Ends the loads that `view` has decided. A slot keeps its entries only if it was restored to
    /// this member.
    pub fn settle_loads(&mut self, View { map, me, .. }: &View) {
        let is_decided = |slot: &Slot, it: &mut Loading| !map.slot(*slot).isr.contains(&it.saved);
        for (slot, loading) in self.log.loading.extract_if(.., is_decided).collect::<Vec<_>>() {
            let config = map.slot(slot);
            if config.primary != Some(*me) || config.generation != loading.generation {
                self.discard_load(slot);
            } else {
                // A snapshot has no receipts, and a member that has not stopped may repeat a pop.
                self.log.receipts.note_loss(slot, self.log.now.instant);
            }
            self.log.write_log.loading.remove(slot);
            self.store.set_role(slot, Role::Primary);
        }
        self.store.report_roles();
    }

    fn discard_load(&mut self, slot: Slot) {
        self.log.intents.clear(slot, &self.store);
        self.log.client_records.clear(slot);
        self.with_version(Version::default(), |Self { store, log, .. }| {
            for id in Vec::from_iter(store.namespaces()) {
                store.clear(id, slot, log);
            }
        });
    }

    /// Runs `write` so that its changes get `version`, and are neither replicated nor observed.
    #[inline]
    pub fn with_version<R>(&mut self, version: Version, write: impl FnOnce(&mut Self) -> R) -> R {
        let mode = mem::replace(&mut self.log.mode, OrderingMode::Applying(version));
        let result = write(self);
        self.log.mode = mode;
        result
    }

    /// Replaces the entry at `key`, on a fast path if its slot is being loaded.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if memory is exhausted or the value is too long.
    #[inline]
    pub fn put_saved(&mut self, key: Key<'_>, put: Put<'_>, now: Now) -> Result<(), UpdateError> {
        self.store.compress_loaded(self.clock(key.at.slot, now));
        match self.store.insert_backup_entry(self.target_of(key, now), &put, &mut self.log) {
            Some(_) => Ok(()),
            None => self.update(key, now, |_| Decision::Put(put)).map(drop),
        }
    }

    /// Appends a later part of a saved string, whose earlier parts have `len` bytes.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if memory is exhausted or the string gets too long.
    pub fn extend_saved(
        &mut self,
        key: Key<'_>,
        len: usize,
        part: &[u8],
        now: Now,
    ) -> Result<bool, UpdateError> {
        let result = self.patch(key, Patch { growth: part.len(), spans: &[(len, part)] }, now);
        self.store.note_loaded_part(self.target_of(key, now));
        result
    }

    /// Gives up every role but keeps the entries. Returns the slots of which it has all.
    pub fn retire(&mut self, view: &View, content_types: &Arc<ContentTypes>) -> Vec<SavedSlot> {
        let saved = |slot: Slot| {
            let config = view.map.slot(slot);
            let held = match self.replicas() {
                Some(replicas) => replicas.whole_generation(slot),
                None => config.isr.contains(&view.me).then_some(config.generation),
            };
            // The map may have restored a loaded slot without this member's knowledge.
            let generation = held.or_else(|| self.log.loaded_generation(slot))?;
            let version = self.log.versions[slot.index() >> self.log.shards_log2].0;
            Some(SavedSlot { slot, generation, version })
        };
        let slots = self.slots().filter_map(saved).collect();
        let idle = Replicas::new(View::of_non_member(), self.idx, 1 << self.log.shards_log2);
        self.enable_replication(idle, Arc::clone(content_types), self.new_log_excess());
        slots
    }
}
