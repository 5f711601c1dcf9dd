//! Hashes and removes ranges of a slot's entries for a resync (docs/design/resync.md).
//!
//! A digest covers everything that a transfer would send. Versions would not suffice: a change of
//! deadline keeps the version, a deposed primary may have used the same one for another value, and
//! an unfinished transfer leaves part of a collection. Expired entries count, because only an
//! operation removes them. The hash is part of the peer protocol.

use ringhold_cluster::replication::message::ScanRange;
use ringhold_cluster::replication::{ApplyError, Digest};
use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_store::collection::{Element, Kind, View};
use ringhold_store::entry::{Decision, EntryRef, ValueRef};
use ringhold_store::hash::{FRAGMENT_BITS, HashSeed, KeyHash};
use ringhold_types::entry::Deadlines;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::ReplicaStore;
use super::scan::position_of;
use crate::shard::effect::Effect;

/// A time at which no entry or field has expired.
const BEFORE_EXPIRY: UnixTime = UnixTime(0);

impl ReplicaStore<'_, '_> {
    pub(super) fn digest_range(&self, slot: Slot, range: ScanRange, len_max: usize) -> Digest {
        let (mut digest, mut rest) = (Digest { end: range.end, hash: 0, len: 0 }, range);
        while let Some((namespace, fragments)) = self.first_fragments(rest) {
            // An empty namespace must not end the range, because the other side may not know it.
            if digest.len >= len_max && self.shard.slot_stats(namespace, slot).entries > 0 {
                return Digest { end: rest.start, ..digest };
            }
            rest.start = position_of(namespace, fragments.end);
            let len_left = len_max.saturating_sub(digest.len);
            let next = self.shard.scan_range(namespace, slot, fragments, len_left, |entry| {
                // A sum does not depend on the order of entries with the same fragment.
                digest.hash = digest.hash.wrapping_add(self.hash_entry(namespace, &entry));
                digest.len += entry.key().len() + entry.stored_len();
            });
            if let Some(fragment) = next {
                return Digest { end: position_of(namespace, fragment), ..digest };
            }
        }
        digest
    }

    pub(super) fn remove_entries(&mut self, slot: Slot, mut rest: ScanRange) {
        while let Some((namespace, fragments)) = self.first_fragments(rest) {
            rest.start = position_of(namespace, fragments.end);
            let mut keys = Vec::new();
            self.shard.scan_range(namespace, slot, fragments, usize::MAX, |entry| {
                keys.push(entry.key().to_vec());
            });
            for key in keys {
                let at = KeyHash { slot, hash: self.log.seed.hash(&key) };
                let removed =
                    self.shard
                        .update(namespace, &key, at, BEFORE_EXPIRY, self.log, |_| Decision::Delete);
                assert!(removed.is_ok(), "a deletion needs no memory");
            }
        }
    }

    /// Returns whether `change` concerns entries from the cursor `compared` on, which must stay as
    /// they are. If so, applies only what it does to the slot's records.
    ///
    /// Fails for a clear of entries on both sides of the cursor. The transfer then starts again.
    pub(super) fn skip_uncompared(
        &mut self,
        slot: Slot,
        change: &Effect<'_>,
        compared: u64,
    ) -> Result<bool, ApplyError> {
        if let Effect::Clear { namespace } = *change {
            if position_of(namespace, 1 << FRAGMENT_BITS) <= compared {
                return Ok(false);
            }
            self.clear_namespace_records(namespace, slot);
            return (compared <= position_of(namespace, 0))
                .then_some(true)
                .ok_or(ApplyError::Malformed);
        }
        let Some((namespace, key)) = change.key() else { return Ok(false) };
        let at = KeyHash { slot, hash: self.log.seed.hash(key) };
        if position_of(namespace, at.fragment()) < compared {
            return Ok(false);
        }
        mark("resync.write-skipped");
        if !matches!(change, Effect::Touch { .. } | Effect::Remove { .. }) {
            self.log.leases.end(namespace, at.hash);
        }
        Ok(true)
    }

    fn hash_entry(&self, namespace: NamespaceId, entry: &EntryRef<'_>) -> u64 {
        let seed = &self.log.seed;
        let Ok(value) = entry.value() else { return seed.hash(entry.key()) };
        let value = match (entry.collection(BEFORE_EXPIRY), value.get()) {
            (Some(view), _) => hash_elements(seed, &view),
            (None, ValueRef::Bytes(bytes)) => seed.hash(bytes),
            // Another replica may have a value of one page in the log, or compressed.
            (None, ValueRef::Large(large)) => {
                let hashes = large.chunks().map(|it| seed.hash(it));
                hashes
                    .reduce(|hash, next| combine(seed, [hash, next]))
                    .unwrap_or_else(|| seed.hash(&[]))
            }
        };
        let deadlines =
            if without(Rule::ResyncDeadlines) { Deadlines::NEVER } else { entry.deadlines() };
        let [soft, hard] = deadlines.to_millis();
        combine(
            seed,
            [
                namespace.0.into(),
                seed.hash(entry.key()),
                entry.version().0,
                entry.kind().into(),
                entry.client_flags().into(),
                seed.hash(&self.content_types.text(entry.content_type())),
                soft.unwrap_or(u64::MAX),
                hard.unwrap_or(u64::MAX),
                value,
            ],
        )
    }
}

/// Hashes a collection. Only in a list does the order count, which elsewhere depends on the form.
fn hash_elements(seed: &HashSeed, view: &View<'_>) -> u64 {
    let hashes = (0..).zip(view.iter()).map(|(rank, stored)| {
        let Element { name, value, score, deadline } = stored.element();
        let rank = if view.kind() == Kind::List { rank } else { 0 };
        combine(
            seed,
            [
                rank,
                seed.hash(name),
                seed.hash(value),
                score.to_bits(),
                deadline.map_or(u64::MAX, |it| it.0),
            ],
        )
    });
    hashes.fold(0, u64::wrapping_add)
}

fn combine<const COUNT: usize>(seed: &HashSeed, numbers: [u64; COUNT]) -> u64 {
    seed.hash(numbers.map(u64::to_le_bytes).as_flattened())
}
