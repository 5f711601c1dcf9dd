//! Writes strings in their [compressed form](crate::compression).

mod upkeep;

use alloc::sync::Arc;
use alloc::vec::Vec;

use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::ops::Found;
use super::{Shard, Target};
use crate::compression::{KIND_COMPRESSED, RAW_LENS, Trainer, Upkeep, is_candidate};
use crate::entry::{Change, ChangeValue, KIND_BYTES, Log, Put, UpdateError, Value};
use crate::hash::KeyHash;
use crate::namespace::NamespaceStore;

/// Number of entries from which a shard estimates its saving.
const ESTIMATE_COUNT: usize = 512;

/// Gives a log the raw bytes of a value that is stored compressed.
struct RawLog<'a> {
    raw: &'a [u8],
    log: &'a mut dyn Log,
}

impl Log for RawLog<'_> {
    fn append(&mut self, ns: NamespaceId, slot: Slot, change: Change<'_>) -> Version {
        let Change::Put { key, deadlines, client_flags, content_type, .. } = change else {
            return self.log.append(ns, slot, change);
        };
        let (value, kind) = (ChangeValue::Bytes(self.raw), KIND_BYTES);
        self.log.append(
            ns,
            slot,
            Change::Put { key, value, kind, deadlines, client_flags, content_type },
        )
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

impl Shard {
    /// Compresses the strings of these namespaces, and of no others. Ticks convert the entries.
    pub fn set_trainers(&mut self, trainers: Vec<(NamespaceId, Arc<dyn Trainer>)>) {
        self.trainers = trainers;
        (0..self.stores.len()).for_each(|idx| self.attach_trainer(idx));
    }

    pub(super) fn attach_trainer(&mut self, store_idx: usize) {
        let store = &mut self.stores[store_idx];
        let trainer = self.trainers.iter().find(|it| it.0 == store.ns).map(|it| &it.1);
        if trainer.is_some() || store.compression.is_some() {
            store.compression.get_or_insert_default().set_trainer(trainer);
        }
    }

    /// Retires the dictionaries of a namespace that is being flushed, which hold parts of its
    /// values.
    pub fn retire_dictionaries(&mut self, ns: NamespaceId) {
        let store = self.stores.iter_mut().find(|it| it.ns == ns);
        if let Some(compression) = store.and_then(|it| it.compression.as_mut()) {
            compression.trainer.iter().for_each(|it| it.reset());
            compression.must_go.fill(true);
            compression.upkeep = Upkeep::REWRITING;
        }
    }

    /// Estimates how many more bytes the namespace's entries would take without compression.
    #[must_use]
    pub fn estimate_saved_bytes(&self, ns: NamespaceId) -> u64 {
        let Some(store) = self.store(ns).filter(|it| it.compression.is_some()) else { return 0 };
        let mut saved = 0;
        let count =
            ESTIMATE_COUNT.div_ceil(store.tables.iter().filter(|it| it.len() > 0).count().max(1));
        for table in store.tables.iter().filter(|it| it.len() > 0) {
            let sum: usize = table.iter(0).take(count).map(|it| store.entry(it).saved_len()).sum();
            saved += (sum / count.min(table.len())) as u64 * table.len() as u64;
        }
        saved
    }

    /// Like [`Self::put`], but compresses a string if its namespace asks for that.
    #[inline(never)]
    pub(super) fn put_compressed(
        &mut self,
        target: Target<'_>,
        found: Option<Found>,
        mut put: Put<'_>,
        log: &mut dyn Log,
    ) -> Result<Version, UpdateError> {
        if let (&Value::Bytes(raw), KIND_BYTES) = (&put.value, put.kind)
            && let Some(stored) = self.compress(target, raw)
        {
            let put = Put { value: Value::Bytes(&stored), kind: KIND_COMPRESSED, ..put };
            return self.put(target, found, put, &mut RawLog { raw, log });
        }
        if let (Value::Large(writer), KIND_BYTES) = (&mut put.value, put.kind)
            && let Some(pages) = writer.as_ref().filter(|it| self.is_compressed(target, it.len()))
            && let raw = &Vec::from_iter(pages.chunks()).concat()
            && let Some(stored) = self.compress(target, raw)
        {
            let put = Put { value: Value::Bytes(&stored), kind: KIND_COMPRESSED, ..put };
            let version = self.put(target, found, put, &mut RawLog { raw, log })?;
            **writer = None;
            return Ok(version);
        }
        self.put(target, found, put, log)
    }

    /// Notes that a patch has added a part to a string that is being loaded, and left it raw. No
    /// part says that it is the last, so the string waits for [`Self::compress_loaded`].
    pub fn note_loaded_part(&mut self, target: Target<'_>) {
        if self.trainers.iter().any(|it| it.0 == target.ns) {
            self.loaded = Some((target.ns, target.key.into(), target.key_hash));
        }
    }

    /// Compresses the string that was last loaded in parts. Call it before the next entry.
    #[inline]
    pub fn compress_loaded(&mut self, now: UnixTime) {
        if let Some((ns, key, key_hash)) = self.loaded.take_if(|_| !self.normal.journal.is_open)
            && let Some(found) = self.find(Target { ns, key: &key, key_hash, now })
        {
            self.normal.begin_call();
            self.rewrite_item(found.store_idx, found.table_entry.location(), now, &mut 0);
        }
    }

    /// Returns whether a string of `len` bytes that is written to `target` may be compressed.
    fn is_compressed(&self, target: Target<'_>, len: usize) -> bool {
        // The limit on values applies to the raw length.
        !self.normal.is_patching
            && len <= self.normal.geometry.value_len_max.min(*RAW_LENS.end())
            && self.trainers.iter().any(|it| it.0 == target.ns)
    }

    fn compress(&mut self, target: Target<'_>, raw: &[u8]) -> Option<Vec<u8>> {
        self.is_compressed(target, raw.len()).then_some(())?;
        let idx = self.store_idx(target.ns, self.normal.budget_class(target.key_hash.slot))?;
        self.stores[idx].compression.as_mut()?.compress_new(raw)
    }
}

impl NamespaceStore {
    #[inline(always)]
    pub(super) fn may_compress(&self, value: &[u8]) -> bool {
        self.compression.is_some() && is_candidate(value)
    }
}
