//! Frees memory for the operations that other members replicate to this one
//! (docs/design/replication.md, section 6.7).
//!
//! A cache is normally full, yet a backup must accept every write. Before a shard applies a
//! message, the node therefore evicts from the slots that it is the primary of, which is always
//! fast enough. On its own, this would let backup data crowd out a node's primary data. So when
//! memory is full and the primary slots hold much less than their share, the node nominates its
//! oldest backup entries to their primaries. The primaries evict the unused ones as ordinary
//! replicated operations. A node that has too little primary data to evict, such as one that is
//! still syncing its share, nominates entries in the same way until the message fits.

use std::collections::BTreeMap;
use std::mem;

use ringhold_cluster::replication::message::{Body, EntryVersion, Message};
use ringhold_cluster::replication::{Role, TRANSFER_RETRY_DELAY};
use ringhold_cluster::testing::coverage::mark;
use ringhold_store::hash::KeyHash;
use ringhold_store::shard::{Offer, Offered};
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now};

use super::super::ShardState;
use super::ReplicaStore;
use super::bulk::bulk_bytes_needed;
use crate::shard::access::OtherShards;
use crate::shard::effect;

/// Evictions are requested from other primaries when the local primary slots hold less than this
/// many quarters of their share.
const PRIMARY_QUARTERS_MIN: u64 = 3;
/// Maximum number of segments per shard and tick whose entries are nominated for eviction, beyond
/// as many as were written in that tick. A fixed number would fall behind fast writers.
const EXTRA_SEGMENTS_NOMINATED_MAX: u64 = 8;
/// Base number of eviction attempts per message. One more is allowed per [`EVICTED_LEN_MIN`] bytes
/// needed.
const EVICTIONS_MIN: u64 = 8;
/// Bytes that one eviction is assumed to free at least, even if most entries that it examines are
/// retained.
const EVICTED_LEN_MIN: u64 = 4096;
/// How long memory is kept free for a message that did not fit. This covers the restart of a
/// refused transfer.
const SHORTFALL_TIMEOUT: Duration = TRANSFER_RETRY_DELAY.saturating_add(Duration::from_millis(500));

/// A transfer that is refused again asks for twice its memory, but for no more extra than the limit
/// divided by this.
const MARGIN_DIVISOR: u64 = 8;

/// Memory that a slot needs and that evicting from the local primary slots did not free.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shortfall {
    slot: Slot,
    len: u64,
    until: Instant,
}

/// The backup entries that are nominated for eviction, by slot.
type Nominated = BTreeMap<Slot, Vec<EntryVersion>>;

fn collect_into(nominated: &mut Nominated) -> impl FnMut(Offered) {
    |Offered { ns, key_hash, version }| {
        let entry = EntryVersion { namespace: ns, hash: key_hash.hash, version };
        nominated.entry(key_hash.slot).or_default().push(entry);
    }
}

impl ReplicaStore<'_, '_> {
    /// Returns the memory to free for the operations in `message`, or `None` if they need none.
    #[inline]
    fn bytes_to_free(&self, message: &Message) -> Option<u64> {
        let slot = message.slot;
        if let Body::TransferPart { effect, .. } = &message.body {
            // A part is not sent again if it does not fit, so an estimate is not enough.
            let (_, changes) = effect::read(effect).ok()?;
            let need = self.memory_needed(slot, &changes, effect.len());
            return (1..u64::MAX).contains(&need).then_some(need);
        }
        let (Body::Replicate { operations, .. } | Body::Fetched { operations, .. }) = &message.body
        else {
            return None;
        };
        let bulk =
            operations.iter().filter_map(|it| bulk_bytes_needed(self.shard, slot, &it.effect));
        bulk.max().or_else(|| {
            let (count, len) =
                (operations.len(), operations.iter().map(|it| it.effect.len()).sum());
            (count > 0).then(|| self.shard.backup_bytes_needed(slot, count, len))
        })
    }

    /// Returns whether `message` can be applied without evicting anything.
    #[inline]
    pub(super) fn is_ready_for(&self, message: &Message) -> bool {
        match self.bytes_to_free(message) {
            Some(need) => {
                *self.needed_len == 0 && self.shard.is_ready_for_replicated(message.slot, need)
            }
            None => !matches!(message.body, Body::Evict { .. } | Body::EvictSpared { .. }),
        }
    }
}

impl ShardState {
    /// Handles a message that needs memory to be freed first, or that requests evictions.
    pub(super) fn receive_with_eviction(
        &mut self,
        now: Now,
        from: Member,
        message: &Message,
        others: &dyn OtherShards,
    ) {
        if let Body::Evict { entries } = &message.body {
            return self.evict_nominated(now, message.slot, from, entries, Offer::Unused);
        }
        if let Body::EvictSpared { entries } = &message.body {
            return self.evict_nominated(now, message.slot, from, entries, Offer::Spared);
        }
        self.free_memory_for_replicas(now, message, others);
        self.with_replication(now, |replicas, store, out| {
            replicas.receive(now.instant, from, message, store, out);
            store.log.delegated.end_message(message.slot, replicas);
        });
    }

    /// Evicts entries until the operations in `message` fit, or the attempts are used up.
    fn free_memory_for_replicas(&mut self, now: Now, message: &Message, others: &dyn OtherShards) {
        let mut need = None;
        self.with_replication(now, |_, store, _| need = store.bytes_to_free(message));
        let Some(need) = need else { return };
        let need = need.max(
            self.replication_mut().map_or(0, |replication| mem::take(&mut replication.needed_len)),
        );
        let round = self.replicas().and_then(|it| it.view().map.colocations().round.as_ref());
        if matches!(message.body, Body::TransferPart { .. })
            || round.is_some_and(|it| {
                it.targets().contains(message.slot) || it.sources().contains(message.slot)
            })
        {
            self.store.budget().stretch(need);
        }
        for _ in 0..EVICTIONS_MIN + (need + self.store.overdrawn_bytes()) / EVICTED_LEN_MIN {
            if self.store.is_ready_for_replicated(message.slot, need) {
                return;
            }
            if !self.evict_for_replicas(now, need, others) {
                break;
            }
            mark("memory.freed");
        }
        if !self.store.can_fit_replicated(message.slot, need) {
            self.note_shortfall(now.instant, message.slot, need);
        }
    }

    /// Evicts one segment for `need` replicated bytes. Returns false if it could not.
    ///
    /// A batch of messages reaches the shards in a fixed order. If each evicted for its own, the
    /// same few would find memory full every time and lose all their entries.
    fn evict_for_replicas(&mut self, now: Now, need: u64, others: &dyn OtherShards) -> bool {
        if let Some(replication) = self.replication_mut() {
            replication.note_memory_pressure();
        }
        // A need that cannot be met must not empty the whole node.
        let is_possible = self.store.can_free_for_backup(need);
        let evict = |idx| is_possible && others.evict_from(idx, None, now) == Some(true);
        self.store.fuller_shard().is_some_and(evict)
            || self.evict_one(now)
            || self.store.fullest_other().is_some_and(evict)
    }

    /// Counts the shard's slots by role if the map has changed.
    fn count_roles(&mut self) {
        let Some(replication) = self.replication_mut() else { return };
        let idx = replication.replicas.view().map.idx;
        if replication.slot_counts.0 != idx {
            let counts @ (primary_count, _) = replication.replicas.role_counts();
            replication.slot_counts = (idx, counts);
            self.store.set_primary_count(primary_count);
        }
    }

    /// Records that `need` bytes for `slot` could not be freed locally.
    fn note_shortfall(&mut self, now: Instant, slot: Slot, need: u64) {
        let slot_len = |namespace| self.store.slot_stats(namespace, slot).charged_bytes;
        let held_len: u64 = self.store.namespaces().map(slot_len).sum();
        let margin_len_max = self.store.budget().limit() / MARGIN_DIVISOR;
        let Some(replication) = self.replication_mut() else { return };
        // A refused transfer starts over, so it needs the memory for its earlier parts again.
        let is_syncing = replication.replicas.role(slot) == Role::Syncing;
        let mut len = need.saturating_add(if is_syncing { held_len } else { 0 });
        // Otherwise each attempt would get only one part further than the last.
        if is_syncing && replication.shortfall.is_some_and(|known| known.slot == slot) {
            len = len.saturating_add(len.min(margin_len_max));
        }
        if replication.shortfall.is_none_or(|known| known.len <= len) {
            let until = now.after(SHORTFALL_TIMEOUT);
            replication.shortfall = Some(Shortfall { slot, len, until });
        }
    }

    /// Returns the length of the recent shortfall, or 0 if there is none or it fits by now.
    fn shortfall_len(&mut self, now: Instant) -> u64 {
        let Some(replication) = self.replication_mut() else { return 0 };
        replication.shortfall.take_if(|shortfall| now >= shortfall.until);
        let shortfall = replication.shortfall;
        let is_unmet = |it: &Shortfall| !self.store.can_fit_replicated(it.slot, it.len);
        shortfall.filter(is_unmet).map_or(0, |shortfall| shortfall.len)
    }

    /// Requests evictions from other primaries if memory is full and their data exceeds its share,
    /// or if nothing else can make a message fit. Returns whether memory is full.
    pub(super) fn request_evictions(&mut self, now: Instant) -> bool {
        self.count_roles();
        self.request_spared_evictions(now);
        let shortfall_len = self.shortfall_len(now);
        let (evicted, opened_count) =
            (self.store.work().evicted, self.store.opened_segment_count());
        let Some(replication) = self.replication_mut() else { return false };
        let written_count =
            opened_count - mem::replace(&mut replication.opened_count, opened_count);
        let is_under_pressure = mem::take(&mut replication.is_under_pressure) || shortfall_len > 0;
        if mem::replace(&mut replication.evicted, evicted) == evicted && !is_under_pressure {
            return false;
        }
        let mut halves = self.store.usage_by_role();
        halves.backup_bytes = halves.backup_bytes.saturating_sub(self.store.backup_skew_bytes());
        let Some(replication) = self.replication_mut() else { return false };
        let (primary_slots, backup_slots) = replication.slot_counts.1;
        let share = (halves.primary_bytes + halves.backup_bytes).saturating_mul(primary_slots)
            / (primary_slots + backup_slots).max(1);
        let below_share = (share / 4 * PRIMARY_QUARTERS_MIN).saturating_sub(halves.primary_bytes);
        let mut missing = below_share.max(shortfall_len);
        let mut nominated = Nominated::new();
        for _ in 0..written_count + EXTRA_SEGMENTS_NOMINATED_MAX {
            if missing == 0 {
                break;
            }
            let len = self.store.offer_oldest_backup_entries(missing, collect_into(&mut nominated));
            missing = missing.saturating_sub(len);
        }
        self.send_nominated(nominated, Offer::Unused);
        true
    }

    /// Requests the eviction of large collections in use if their backups fill the memory.
    fn request_spared_evictions(&mut self, now: Instant) {
        if self.replicas().is_some() {
            let mut nominated = Nominated::new();
            self.store.offer_spared_backups(now, collect_into(&mut nominated));
            self.send_nominated(nominated, Offer::Spared);
        }
    }

    fn send_nominated(&mut self, nominated: Nominated, offer: Offer) {
        let Some(replication) = self.replication_mut() else { return };
        for (slot, entries) in nominated {
            let primary = replication.replicas.view().map.slot(slot).primary;
            if let Some(primary) = primary.filter(|_| !replication.is_primary(slot)) {
                mark("memory.eviction-requested");
                let body = match offer {
                    Offer::Unused => Body::Evict { entries },
                    Offer::Spared => Body::EvictSpared { entries },
                };
                replication.out.messages.push((primary, Message::new(slot, body)));
            }
        }
    }

    /// Evicts the entries of `slot` that the replica `from` nominated, unless they are in use.
    fn evict_nominated(
        &mut self,
        now: Now,
        slot: Slot,
        from: Member,
        nominated: &[EntryVersion],
        offer: Offer,
    ) {
        let Some(replication) = self.replication() else { return };
        let config = replication.replicas.view().map.slot(slot);
        let is_replica = config.isr.contains(&from) || config.transfer_id_of(from).is_some();
        if !is_replica || !replication.replicas.has(slot) {
            return;
        }
        let is_for_move = replication.replicas.view().map.is_receiving(from);
        self.log.begin(now);
        self.begin_batch(slot);
        for &EntryVersion { namespace, hash, version } in nominated {
            let offered = Offered { ns: namespace, key_hash: KeyHash { slot, hash }, version };
            if self.store.evict_offered(offered, offer, now.unix(), &mut self.log) {
                mark("memory.evicted-for-backup");
                self.store.budget().count_displaced(is_for_move.into());
            }
        }
        self.end_batches();
    }
}
