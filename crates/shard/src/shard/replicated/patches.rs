//! Replicates patches of strings: logs them on the primary and applies them on a backup.

use ringhold_cluster::replication::ApplyError;
use ringhold_cluster::replication::message::Stamp;
use ringhold_cluster::testing::coverage::mark;
use ringhold_store::entry::{Lookup, ValueRef};
use ringhold_store::hash::KeyHash;
use ringhold_store::large::Patch;
use ringhold_store::shard::Target;
use ringhold_types::entry::Version;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::slot_store::Holding;
use super::{ReplicaStore, Replication, hash_of};
use crate::shard::effect::{PatchEffect, encode_spans};

impl Replication {
    /// Appends a patch of version `previous` to its slot's replication log.
    pub(in crate::shard) fn append_patch(
        &mut self,
        target: Target<'_>,
        previous: Version,
        patch: Patch<'_>,
        stamp: Stamp,
    ) {
        let Target { ns: namespace, key, key_hash: at, .. } = target;
        if !self.replicas.has_followers(at.slot) {
            return;
        }
        let (version, spans) = (Version(stamp.version), &encode_spans(patch.spans));
        let effect = PatchEffect { namespace, key, version, previous, growth: patch.growth, spans };
        let stepped =
            self.record(at.slot, Some(hash_of(at.hash)), stamp, |writer, _| writer.patch(&effect));
        if let Some((step, start)) = stepped {
            step.note_patch(namespace, key, start);
        }
    }
}

impl ReplicaStore<'_, '_> {
    /// Estimates the memory that a patch needs.
    pub(super) fn patch_bytes_needed(&self, slot: Slot, effect: &PatchEffect<'_>) -> u64 {
        let at = KeyHash { slot, hash: self.log.seed.hash(effect.key) };
        // A node with more memory than the primary keeps longer strings in its log.
        if let Lookup::Hit(entry) = self.shard.peek(effect.namespace, effect.key, at, UnixTime(0))
            && entry
                .uncompressed()
                .is_none_or(|it| effect.growth > 0 && matches!(it, ValueRef::Bytes(_)))
        {
            return (effect.key.len() + entry.value_len() + effect.growth) as u64;
        }
        effect.growth as u64
    }

    #[inline(never)]
    pub(super) fn apply_patch(
        &mut self,
        slot: Slot,
        now: UnixTime,
        effect: &PatchEffect<'_>,
        holding: Holding,
    ) -> Result<(), ApplyError> {
        let PatchEffect { namespace: ns, key, version, previous, growth, .. } = *effect;
        let target =
            Target { ns, key, key_hash: KeyHash { slot, hash: self.log.seed.hash(key) }, now };
        self.begin_write(target, version);
        if !self.has_version(target, previous, holding)? {
            return Ok(());
        }
        if holding != Holding::Everything {
            mark("string.patched-in-transfer");
        }
        let spans = &effect.decode_spans().map_err(|_| ApplyError::Malformed)?;
        match self.shard.patch(target, Patch { growth, spans }, self.log) {
            Ok(true) => Ok(()),
            Ok(false) => Err(ApplyError::Malformed),
            Err(_) => Err(ApplyError::OutOfMemory),
        }
    }
}
