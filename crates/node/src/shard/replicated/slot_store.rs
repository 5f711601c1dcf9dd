//! The store as the replication protocol sees it: applies effects on a backup and scans a slot for
//! a transfer.

use ringhold_cluster::replication::effect_buffer::EffectBytes;
use ringhold_cluster::replication::message::Stamp;
use ringhold_cluster::replication::{ApplyError, SlotStore, StoreRole};
use ringhold_store::entry::{Decision, Put, Role, Value};
use ringhold_store::hash::KeyHash;
use ringhold_store::shard::{Probe, Shard, Target};
use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;
use smallvec::SmallVec;

use super::Clocks;
use crate::shard::content_types::ContentTypes;
use crate::shard::effect::{self, Effect, PlainPut, VERSION_MAX, Writer};
use crate::shard::{OrderingMode, ShardLog};

/// Bytes of entries that one step of a slot scan emits. Entries with the same hash fragment are
/// never split across steps.
pub(super) const SCAN_STEP_LEN: usize = 16 * 1024;
/// Target size in bytes of a transfer part. The last entry may exceed it.
pub(super) const PART_LEN: usize = 4 * 1024;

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
        if let [Effect::Put { namespace, .. }] = changes {
            let namespace_len = self.shard.namespace_bytes_needed(*namespace);
            return self.shard.backup_bytes_needed(slot, 1, len).saturating_add(namespace_len);
        }
        let mut namespaces = SmallVec::<[NamespaceId; 4]>::new();
        let mut written = 0;
        for change in changes {
            if let Effect::Put { namespace, .. } | Effect::Touch { namespace, .. } = change {
                written += 1;
                if !namespaces.contains(namespace) {
                    namespaces.push(*namespace);
                }
            }
        }
        if written == 0 {
            return 0;
        }
        let namespace_lens =
            namespaces.into_iter().map(|namespace| self.shard.namespace_bytes_needed(namespace));
        namespace_lens.fold(self.shard.backup_bytes_needed(slot, written, len), u64::saturating_add)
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

    /// Emits the fill leases of `slot` as one operation.
    fn emit_leases(&self, slot: Slot, clock: UnixTime, emit: &mut dyn FnMut(EffectBytes)) {
        let mut writer = Writer::new(clock);
        for (namespace, hash, grant) in self.log.leases.of_slot(slot) {
            writer.lease(namespace, hash, grant);
        }
        if !writer.is_empty() {
            emit(writer.finish());
        }
    }

    /// Applies one change. Returns false if there is not enough memory.
    fn change(&mut self, slot: Slot, clock: UnixTime, change: &Effect<'_>) -> bool {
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
                self.shard.clear(namespace, slot, self.log);
                self.log.leases.end_slot(namespace, slot);
                return true;
            }
            Effect::Reserve { .. } => return true,
            Effect::Lease { namespace, hash, grant } => {
                // If there is no capacity, the lease counts as ended after a failover to this
                // member, and its holder requests a new one.
                self.log.leases.insert(namespace, KeyHash { slot, hash }, grant);
                return true;
            }
        };
        // The caller has verified that the key belongs to this slot.
        let at = KeyHash { slot, hash: self.log.seed.hash(key) };
        if !self.log.leases.is_empty()
            && matches!(change, Effect::Put { .. } | Effect::Delete { .. })
        {
            self.log.leases.end(namespace, at.hash);
        }
        let own_type;
        let decision = match *change {
            Effect::Put { kind, client_flags, deadlines, content_type, value, .. } => {
                own_type = self.content_types.intern_text(content_type);
                let content_type = own_type.borrow();
                let value = Value::Bytes(value);
                let put = Put { value, kind, deadlines, client_flags, content_type };
                let target = Target { ns: namespace, key, key_hash: at, now: clock };
                if self.shard.insert_backup_entry(target, &put, self.log).is_some() {
                    return true;
                }
                Decision::Put(put)
            }
            Effect::Touch { deadlines, .. } => Decision::Touch(deadlines),
            Effect::Delete { .. }
            | Effect::Remove { .. }
            | Effect::Clear { .. }
            | Effect::Lease { .. }
            | Effect::Reserve { .. } => Decision::Delete,
        };
        self.shard.update(namespace, key, at, clock, self.log, |_| decision).is_ok()
    }

    /// Fast path for a plain put that overwrites a value of the same length. Returns false, without
    /// changing anything, in all other cases.
    fn replace(&mut self, slot: Slot, effect: &[u8]) -> bool {
        // A write must end the key's fill lease, which this path does not do.
        if self.probe.key_hash().slot != slot || !self.log.leases.is_empty() {
            return false;
        }
        let Some(PlainPut { namespace, key, version, value }) = effect::plain_put(effect) else {
            return false;
        };
        self.apply_as(version);
        let is_done = self.shard.replace(self.probe, namespace, key, value, self.log).is_some();
        if is_done {
            let last = self.version(slot);
            *last = version.max(*last);
        }
        is_done
    }
}

impl SlotStore for ReplicaStore<'_, '_> {
    fn apply(&mut self, slot: Slot, effect: &[u8]) -> Result<(), ApplyError> {
        if self.replace(slot, effect) {
            return Ok(());
        }
        let (clock, changes) = effect::read(effect).map_err(|_| ApplyError::Malformed)?;
        // This member may not know the primary's layout yet, so a home slot accepts every key.
        let is_here = |(id, key)| Slot::of_key(key) == slot || Slot::home_of(id) == slot;
        if !changes.iter().all(|change| change.key().is_none_or(is_here)) {
            return Err(ApplyError::Malformed);
        }
        let need = self.memory_needed(slot, &changes, effect.len());
        if need > 0 && !self.shard.can_fit_replicated(slot, need) {
            // `u64::MAX` means that there are too many namespaces, which freeing memory cannot fix.
            *self.needed_len = if need < u64::MAX { need } else { 0 };
            return Err(ApplyError::OutOfMemory);
        }
        for (number, change) in changes.iter().enumerate() {
            if !self.change(slot, clock, change) {
                // Memory was checked for all changes, so only the first should fail. A partly
                // applied operation invalidates the replica.
                return Err(if number == 0 {
                    ApplyError::OutOfMemory
                } else {
                    ApplyError::Malformed
                });
            }
        }
        // Grow the table for the following parts only now, because the memory check for this part
        // did not include it.
        if let [Effect::Reserve { namespace, entries }, .., Effect::Put { key, .. }] = changes[..] {
            self.shard.reserve(namespace, KeyHash { slot, hash: self.log.seed.hash(key) }, entries);
        }
        Ok(())
    }

    fn clear(&mut self, slot: Slot) {
        let namespaces: Vec<NamespaceId> = self.shard.namespaces().collect();
        namespaces.into_iter().for_each(|namespace| self.shard.clear(namespace, slot, self.log));
        self.log.leases.invalidate_slot(slot);
        self.clocks.release(slot);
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

    fn scan(
        &mut self,
        slot: Slot,
        cursor: Option<u64>,
        emit: &mut dyn FnMut(EffectBytes),
    ) -> Option<u64> {
        let (first, from) = split_cursor(cursor.unwrap_or(0));
        let mut namespaces: SmallVec<[NamespaceId; 8]> =
            self.shard.namespaces().filter(|namespace| *namespace >= first).collect();
        namespaces.sort_unstable();
        let clock = UnixTime(self.clocks.of(slot, self.log.now) / 1000);
        let mut namespaces = namespaces.into_iter().peekable();
        let Some(namespace) = namespaces.next() else {
            self.emit_leases(slot, clock, emit);
            return None;
        };
        let from = if namespace == first { from } else { 0 };
        // Batch the entries because there can be millions, but keep the parts small because the
        // receiver needs memory for a whole part at once.
        let entries = self.shard.slot_stats(namespace, slot).entries;
        let mut part = None;
        let next = self.shard.scan(namespace, slot, from, SCAN_STEP_LEN, clock, |entry| {
            let writer = part.get_or_insert_with(|| {
                Writer::for_transfer_part(clock, namespace, entries, 2 * PART_LEN)
            });
            writer.entry(namespace, &entry, self.content_types);
            if let Some(writer) = part.take_if(|writer| writer.len() >= PART_LEN) {
                emit(writer.finish());
            }
        });
        if let Some(writer) = part {
            emit(writer.finish());
        }
        match next {
            Some(fragment) => Some(cursor_of(namespace, fragment)),
            None => match namespaces.peek() {
                Some(&namespace) => Some(cursor_of(namespace, 0)),
                None => {
                    self.emit_leases(slot, clock, emit);
                    None
                }
            },
        }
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

/// Packs a namespace and a hash fragment into a scan cursor.
fn cursor_of(namespace: NamespaceId, fragment: u32) -> u64 {
    u64::from(namespace.0) << 32 | u64::from(fragment)
}

fn split_cursor(cursor: u64) -> (NamespaceId, u32) {
    let namespace = u16::try_from(cursor >> 32).unwrap_or(u16::MAX);
    (NamespaceId(namespace), u32::try_from(cursor & 0xFFFF_FFFF).unwrap_or(u32::MAX))
}
