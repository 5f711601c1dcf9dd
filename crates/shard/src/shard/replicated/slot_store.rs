//! The store as the replication protocol sees it: applies effects on a backup and scans a slot for
//! a transfer.

use ringhold_cluster::codec::Decode;
use ringhold_cluster::replication::effect_buffer::EffectBytes;
use ringhold_cluster::replication::message::{ScanRange, Stamp};
use ringhold_cluster::replication::{ApplyError, Digest, SlotStore, StoreRole};
use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_store::collection::{Built, Collection, DeltaWriter, imported};
use ringhold_store::entry::{Change, Decision, Lookup, Outcome, Put, Role, Value};
use ringhold_store::hash::KeyHash;
use ringhold_store::shard::{Probe, Shard, Target};
use ringhold_types::entry::Version;
use ringhold_types::id::{Epoch, Generation, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;
use smallvec::SmallVec;

use super::Clocks;
use super::bulk::bulk_bytes_needed;
use crate::diagnostics::Cause;
use crate::shard::collections::NewCollection;
use crate::shard::content_types::ContentTypes;
use crate::shard::effect::{self, Base, CollectionEffect, Effect, PlainPut, Record, VERSION_MAX};
use crate::shard::{OrderingMode, ShardLog};

/// The least number of versions that are skipped. A lost primary is unlikely to have used as many.
const VERSION_GAP: u64 = 1 << 24;
/// This many consecutive epochs skip different amounts. It is odd, because the takeover of a
/// metadata log advances the epochs by a power of two.
const VERSION_GAP_COUNT: u64 = 61;

/// How much of its slot a replica holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Holding {
    Everything,
    /// Only what a transfer has sent so far, and outdated entries from the cursor `compared` on.
    Part {
        compared: u64,
    },
}

/// The [`SlotStore`] through which replication reads and modifies a shard's data.
pub(super) struct ReplicaStore<'a, 'm> {
    pub(super) shard: &'a mut Shard,
    pub(super) log: &'a mut ShardLog,
    pub(super) clocks: &'a mut Clocks,
    pub(super) content_types: &'a ContentTypes,
    pub(super) needed_len: &'a mut u64,
    /// Prefetched lookup of the next entry to change, if any.
    pub(super) probe: &'m Probe,
}

impl ReplicaStore<'_, '_> {
    /// Returns an upper bound on the memory needed to apply `changes`, whose encoding is `len`
    /// bytes long.
    pub(super) fn memory_needed(&self, slot: Slot, changes: &[Effect<'_>], len: usize) -> u64 {
        // Fast path for the common single put.
        if let [Effect::Put { namespace, .. }]
        | [Effect::Put { namespace, .. }, Effect::Record { .. }] = changes
        {
            let namespace_len = self.shard.namespace_bytes_needed(*namespace);
            return self.shard.backup_bytes_needed(slot, 1, len).saturating_add(namespace_len);
        }
        let mut namespaces = SmallVec::<NamespaceId, 4>::new();
        let (mut written, mut growth) = (0, 0);
        for change in changes {
            if let Effect::Collection(effect) = change {
                growth += effect.delta.growth();
                // Each new item replaces one of about its length, so several are left to the
                // overdraft, as in a long operation.
                written += usize::from(written == 0 && self.edits_packed(slot, effect));
            } else if let Effect::Staging(bytes) = change {
                growth += bytes.len() as u64;
            } else if let Effect::Patch(effect) = change {
                growth += self.patch_bytes_needed(slot, effect);
                written = written.max(usize::from(effect.growth > 0));
            }
            if let Effect::Put { namespace, .. }
            | Effect::Touch { namespace, .. }
            | Effect::Collection(CollectionEffect {
                namespace, base: Base::Empty(_), ..
            }) = change
            {
                written += 1;
                if !namespaces.contains(namespace) {
                    namespaces.push(*namespace);
                }
            }
        }
        if written == 0 {
            return growth;
        }
        let namespace_lens =
            namespaces.into_iter().map(|namespace| self.shard.namespace_bytes_needed(namespace));
        namespace_lens
            .fold(growth + self.shard.backup_bytes_needed(slot, written, len), u64::saturating_add)
    }

    fn apply_changes(
        &mut self,
        slot: Slot,
        effect: &[u8],
        holding: Holding,
    ) -> Result<(), ApplyError> {
        let (clock, changes) = effect::read(effect).map_err(|_| ApplyError::Malformed)?;
        if !changes.iter().all(|change| change.is_valid_in(slot)) {
            return Err(ApplyError::Malformed);
        }
        let mut need = self.memory_needed(slot, &changes, effect.len());
        let is_whole = holding == Holding::Everything && need < u64::MAX;
        let bulk_need = if is_whole { bulk_bytes_needed(self.shard, slot, effect) } else { None };
        need = need.min(bulk_need.unwrap_or(need));
        if need > 0 && !self.shard.can_fit_replicated(slot, need) {
            // `u64::MAX` means that there are too many namespaces, which freeing memory cannot fix.
            *self.needed_len = if need < u64::MAX { need } else { 0 };
            return Err(ApplyError::OutOfMemory);
        }
        // An operation must not stop halfway, even if other shards have taken the memory since.
        self.shard.set_overdraft(true);
        let applied = changes.iter().enumerate().try_for_each(|(number, change)| {
            if let Holding::Part { compared } = holding
                && compared < ScanRange::ALL.end
                && self.skip_uncompared(slot, change, compared)?
            {
                return Ok(());
            }
            // A partly applied operation invalidates the replica.
            let changed = self.change(slot, clock, change, holding);
            changed.map_err(|error| if number == 0 { error } else { ApplyError::Malformed })
        });
        self.shard.set_overdraft(false);
        if bulk_need.is_some() {
            self.shard.free_removed_data();
        }
        applied?;
        // Grow the table for the following parts only now, because the memory check for this part
        // did not include it.
        if let [Effect::Reserve { namespace, entries }, .., Effect::Put { key, .. }] = changes[..] {
            self.shard.reserve(namespace, KeyHash { slot, hash: self.log.seed.hash(key) }, entries);
            self.log.write_log.append_size(namespace, slot, entries);
        }
        Ok(())
    }

    /// Sets the version of the next entry to be written.
    fn apply_as(&mut self, version: Version) {
        if let OrderingMode::Applying(next) = &mut self.log.mode {
            *next = version;
        }
    }

    fn version(&mut self, slot: Slot) -> &mut Version {
        &mut self.log.versions[slot.index() >> self.log.shards_log2]
    }

    /// Prepares a write of `target` that produces `version`.
    pub(super) fn begin_write(&mut self, target: Target<'_>, version: Version) {
        self.apply_as(version);
        let last = self.version(target.key_hash.slot);
        *last = version.max(*last);
        self.log.leases.end(target.ns, target.key_hash.hash);
    }

    /// Checks that the entry has the version that a delta applies to. Returns false if the delta is
    /// to be ignored.
    pub(super) fn has_version(
        &self,
        target: Target<'_>,
        previous: Version,
        holding: Holding,
    ) -> Result<bool, ApplyError> {
        // The primary decides what has expired, so look at a time when nothing has.
        match self.shard.peek(target.ns, target.key, target.key_hash, UnixTime(0)) {
            Lookup::Hit(entry) if entry.version() == previous || without(Rule::DeltaVersion) => {
                Ok(true)
            }
            // The scan has yet to reach the key.
            Lookup::Miss if holding != Holding::Everything => Ok(false),
            Lookup::Hit(_) | Lookup::Miss | Lookup::Expired => Err(ApplyError::Malformed),
        }
    }

    /// Creates or edits a collection.
    #[inline(never)]
    fn change_collection(
        &mut self,
        slot: Slot,
        now: UnixTime,
        effect: &CollectionEffect<'_>,
        holding: Holding,
    ) -> Result<(), ApplyError> {
        let CollectionEffect { namespace: ns, key, version, base, delta } = *effect;
        let key_hash = KeyHash { slot, hash: self.log.seed.hash(key) };
        let target = Target { ns, key, key_hash, now };
        self.begin_write(target, version);
        let previous = match base {
            Base::Version(previous) => previous,
            Base::Empty(deadlines) => {
                let mut new = NewCollection::new(
                    delta.kind(),
                    Built::Trees(Collection::of(delta, &self.log.seed)),
                );
                let put = Decision::Put(new.put(deadlines));
                let stored = self.shard.update(ns, key, key_hash, now, self.log, |_| put);
                return stored.map(drop).map_err(|_| ApplyError::OutOfMemory);
            }
        };
        if !self.has_version(target, previous, holding)? {
            return Ok(());
        }
        let (nothing, mut delta) = (DeltaWriter::new(delta.kind()), delta);
        if holding != Holding::Everything && version != previous {
            mark("collection.edited-in-transfer");
            if without(Rule::DeltaInTransfer) {
                delta = nothing.delta();
            }
        }
        match self.shard.edit_collection(target, delta, self.log) {
            Ok(Some(_)) => Ok(()),
            Ok(None) => self.edit_packed(target, delta),
            Err(_) => Err(ApplyError::OutOfMemory),
        }
    }

    #[inline]
    fn keep_record(&mut self, slot: Slot, record: Record<'_>) {
        self.log.records.insert(slot, record.id, record.reply, self.shard);
        self.log.delegated.offer(record);
    }

    /// Stores the reply in `change`, if it has one.
    fn keep_reply(&mut self, slot: Slot, change: &Effect<'_>) {
        if let Effect::Record(record) = *change {
            self.keep_record(slot, record);
        } else if let Effect::ClientEntry { id, record } = *change {
            self.log.client_records.insert(slot, id, record, self.shard, self.log.now);
        } else if let Effect::Receipt { id, reply } = *change {
            self.log.receipts.insert(slot, id, reply, self.shard, self.log.now);
        }
    }

    fn transition(&mut self, slot: Slot, bytes: &[u8]) -> Result<(), ApplyError> {
        let transition = Decode::from_bytes(bytes).map_err(|_| ApplyError::Malformed)?;
        self.log.intents.apply(slot, transition, self.shard, self.log.now.instant);
        Ok(())
    }

    fn clear_namespace(&mut self, namespace: NamespaceId, slot: Slot) {
        self.shard.clear(namespace, slot, self.log);
        self.clear_namespace_records(namespace, slot);
    }

    pub(super) fn clear_namespace_records(&mut self, namespace: NamespaceId, slot: Slot) {
        self.log.with_removals(|removals, now| removals.note_clear(namespace, slot, now));
        self.log.leases.end_slot(namespace, slot);
        self.log.intents.erase(namespace, slot, self.shard, self.log.now.instant);
    }

    /// Applies one change.
    pub(super) fn change(
        &mut self,
        slot: Slot,
        clock: UnixTime,
        change: &Effect<'_>,
        holding: Holding,
    ) -> Result<(), ApplyError> {
        let (namespace, key) = match *change {
            Effect::Put { namespace, key, version, .. } => {
                self.apply_as(version);
                let last = self.version(slot);
                *last = version.max(*last);
                (namespace, key)
            }
            Effect::Touch { namespace, key, .. }
            | Effect::Delete { namespace, key }
            | Effect::Remove { namespace, key } => (namespace, key),
            Effect::Clear { namespace } => {
                self.shard.retire_dictionaries(namespace);
                self.clear_namespace(namespace, slot);
                return Ok(());
            }
            Effect::Collection(ref effect) => {
                return self.change_collection(slot, clock, effect, holding);
            }
            Effect::Patch(ref effect) => return self.apply_patch(slot, clock, effect, holding),
            Effect::Exchange { .. } if holding != Holding::Everything => {
                return Err(ApplyError::Malformed);
            }
            Effect::Exchange { namespace, keys } => {
                return self.exchange(slot, clock, namespace, keys);
            }
            Effect::Reserve { .. } => return Ok(()),
            Effect::Staging(bytes) => return self.change_staged(slot, clock, bytes),
            Effect::Transition(bytes) => return self.transition(slot, bytes),
            Effect::Receipt { .. } | Effect::Record { .. } | Effect::ClientEntry { .. } => {
                self.keep_reply(slot, change);
                return Ok(());
            }
            Effect::Lease { namespace, hash, grant } => {
                // If there is no capacity, the lease counts as ended after a failover to this
                // member, and its holder requests a new one.
                self.log.leases.insert(namespace, KeyHash { slot, hash }, grant);
                return Ok(());
            }
        };
        // The caller has verified that the key belongs to this slot.
        let at = KeyHash { slot, hash: self.log.seed.hash(key) };
        if !self.log.leases.is_empty()
            && matches!(change, Effect::Put { .. } | Effect::Delete { .. })
        {
            self.log.leases.end(namespace, at.hash);
        }
        self.change_entry(Target { ns: namespace, key, key_hash: at, now: clock }, change)
    }

    /// Applies a put, a touch or a removal.
    #[inline]
    fn change_entry(&mut self, target: Target<'_>, change: &Effect<'_>) -> Result<(), ApplyError> {
        let (own_type, own_value);
        let decision = match *change {
            Effect::Put { kind, client_flags, deadlines, content_type, value, .. } => {
                own_type = self.content_types.intern_text(content_type);
                let content_type = own_type.borrow();
                own_value = imported(kind, value);
                let value = Value::Bytes(&own_value);
                let put = Put { value, kind, deadlines, client_flags, content_type };
                if self.shard.insert_backup_entry(target, &put, self.log).is_some() {
                    return Ok(());
                }
                Decision::Put(put)
            }
            Effect::Touch { deadlines, .. } => Decision::Touch(deadlines),
            Effect::Delete { .. }
            | Effect::Remove { .. }
            | Effect::Clear { .. }
            | Effect::Lease { .. }
            | Effect::Receipt { .. }
            | Effect::Record { .. }
            | Effect::ClientEntry { .. }
            | Effect::Transition(_)
            | Effect::Staging(_)
            | Effect::Exchange { .. }
            | Effect::Collection(_)
            | Effect::Patch(_)
            | Effect::Reserve { .. } => return self.remove(target, change),
        };
        self.shard
            .update(target.ns, target.key, target.key_hash, target.now, self.log, |_| decision)
            .map(drop)
            .map_err(|_| ApplyError::OutOfMemory)
    }

    /// Removes an entry and records why. An effect does not distinguish expiry from eviction, but
    /// the entry's deadline does.
    fn remove(&mut self, target: Target<'_>, change: &Effect<'_>) -> Result<(), ApplyError> {
        let Target { ns, key, key_hash, now } = target;
        let mut cause = Cause::Deleted;
        let outcome = self.shard.update(ns, key, key_hash, now, self.log, |unexpired| {
            if let Effect::Remove { .. } = change {
                cause = if unexpired.is_some() { Cause::Evicted } else { Cause::Expired };
            }
            Decision::Delete
        });
        if outcome.map_err(|_| ApplyError::OutOfMemory)? == Outcome::Deleted {
            self.log.with_removals(|removals, now| removals.note_key(ns, key_hash, cause, now));
        }
        Ok(())
    }

    /// Fast path for a plain put that overwrites a value of the same length. Returns false, without
    /// changing anything, in all other cases.
    fn replace(&mut self, slot: Slot, effect: &[u8]) -> bool {
        // A write must end the key's fill lease, which this path does not do.
        if self.probe.key_hash().slot != slot || !self.log.leases.is_empty() {
            return false;
        }
        let Some((PlainPut { namespace, key, version, value }, record)) = effect::plain_put(effect)
        else {
            return false;
        };
        self.apply_as(version);
        let is_done = self.shard.replace(self.probe, namespace, key, value, self.log).is_some();
        if is_done {
            let last = self.version(slot);
            *last = version.max(*last);
            if let Some(record) = record {
                self.keep_record(slot, record);
            }
        }
        is_done
    }
}

impl SlotStore for ReplicaStore<'_, '_> {
    fn apply(&mut self, slot: Slot, effect: &[u8]) -> Result<(), ApplyError> {
        if self.replace(slot, effect) {
            Ok(())
        } else {
            self.apply_changes(slot, effect, Holding::Everything)
        }
    }

    fn apply_part(&mut self, slot: Slot, effect: &[u8], compared: u64) -> Result<(), ApplyError> {
        self.log.with_removals(|removals, now| removals.note_sync(slot, now));
        self.apply_changes(slot, effect, Holding::Part { compared })
    }

    fn is_loaded(&self, slot: Slot, generation: Generation) -> bool {
        self.log.loaded_generation(slot) == Some(generation)
    }

    fn clear(&mut self, slot: Slot) {
        let namespaces: Vec<NamespaceId> = self.shard.namespaces().collect();
        namespaces.into_iter().for_each(|namespace| self.shard.clear(namespace, slot, self.log));
        self.clear_records(slot);
    }

    fn clear_records(&mut self, slot: Slot) {
        self.log.loading.remove(&slot);
        self.log.write_log.loading.remove(slot);
        // Watches must end, because this member will not see the next changes.
        for namespace in self.shard.namespaces() {
            self.log.notify_watches(namespace, slot, &Change::Clear);
        }
        self.log.with_removals(|removals, now| removals.note_sync(slot, now));
        self.log.leases.invalidate_slot(slot);
        self.log.receipts.clear(slot, self.shard);
        self.log.records.clear(slot);
        self.log.intents.clear(slot, self.shard);
        self.log.client_records.clear(slot);
        self.log.staging.clear(slot, self.shard);
        self.clocks.release(slot);
    }

    fn skip_versions(&mut self, slot: Slot, epoch: Epoch) {
        // While a slot's version is ahead of the clock, it counts up by one. The lost primary may
        // have counted from the same version, and so may that of an earlier epoch.
        let clock_us = self.log.now.unix_micros;
        let last = self.version(slot);
        if last.0 >= clock_us {
            let gap = VERSION_GAP * (1 + epoch.0 % VERSION_GAP_COUNT);
            *last = Version(last.0 + gap).min(VERSION_MAX).max(*last);
        }
    }

    fn set_role(&mut self, slot: Slot, kept: StoreRole) {
        let role = match kept {
            StoreRole::Primary | StoreRole::Nothing => Role::Primary,
            StoreRole::Backup => Role::Backup,
        };
        if kept == StoreRole::Primary {
            self.clocks.take_over(slot, self.log.now);
        } else {
            self.clocks.release(slot);
        }
        if let Some(marks) = &mut self.log.marks {
            marks.mark_role_change(slot);
        }
        self.shard.set_role(slot, role);
    }

    fn remove_range(&mut self, slot: Slot, range: ScanRange) {
        self.remove_entries(slot, range);
    }

    fn digest(&self, slot: Slot, range: ScanRange, len_max: usize) -> Digest {
        self.digest_range(slot, range, len_max)
    }

    fn scan(
        &mut self,
        slot: Slot,
        range: ScanRange,
        emit: &mut dyn FnMut(EffectBytes),
    ) -> Option<u64> {
        self.scan_step(slot, range, emit)
    }

    fn scan_records(&self, slot: Slot, emit: &mut dyn FnMut(EffectBytes)) {
        self.emit_records(slot, emit);
    }

    fn stamp(&self, slot: Slot) -> Stamp {
        let version = self.log.versions[slot.index() >> self.log.shards_log2].0;
        Stamp { clock_us: self.clocks.of(slot, self.log.now), version }
    }

    fn observe(&mut self, slot: Slot, stamp: Stamp) {
        let last = self.version(slot);
        *last = Version(stamp.version).min(VERSION_MAX).max(*last);
        self.clocks.observe(slot, stamp.clock_us.min(VERSION_MAX.0), self.log.now);
    }
}
