//! Frees memory for the operations that other members replicate to this one
//! (docs/design/replication.md, section 6.7).
//!
//! A cache is normally full, yet a backup must accept every write. Before a shard applies a
//! message, it therefore evicts entries from the slots that it is the primary of, which is always
//! fast enough. On its own, this would let backup data crowd out a node's primary data. So when
//! memory is full and the primary slots hold much less than their share, the node nominates its
//! oldest backup entries to their primaries. The primaries evict the unused ones as ordinary
//! replicated operations.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use ringhold_cluster::replication::message::{Body, Message, Written};
use ringhold_cluster::testing::coverage::mark;
use ringhold_store::hash::KeyHash;
use ringhold_store::shard::Shard;
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use super::super::ShardState;
use super::Copies;
use crate::shard::effect;

/// Evictions are requested from other primaries when the local primary slots hold less than this
/// many quarters of their share.
const OWN_QUARTERS_MIN: u64 = 3;
/// Maximum number of segments per shard and tick whose entries are nominated for eviction.
const SEGMENTS_NAMED_MAX: usize = 8;
/// Base number of eviction attempts per message. One more is allowed per [`EVICTED_LEN_MIN`] bytes
/// needed.
const EVICTIONS_MIN: u64 = 8;
/// Bytes that one eviction is assumed to free at least, even if most entries that it examines are
/// retained.
const EVICTED_LEN_MIN: u64 = 4096;

/// Returns an upper bound on the memory that the operations in `message` need in `shard`, or `None`
/// if it has no operations.
#[inline]
fn need_of(shard: &Shard, message: &Message) -> Option<u64> {
    let (count, len) = if let Body::Replicate { operations, .. }
    | Body::Fetched { operations, .. } = &message.body
    {
        let lens = operations.iter().map(|operation| operation.effect.len());
        (operations.len(), lens.sum())
    } else if let Body::TransferPart { effect, .. } = &message.body {
        (effect::written(effect), effect.len())
    } else {
        return None;
    };
    (count > 0).then(|| shard.need_of_copies(message.slot, count, len))
}

impl Copies<'_, '_> {
    /// Returns whether `message` can be applied without evicting anything.
    #[inline]
    pub(super) fn is_ready_for(&self, message: &Message) -> bool {
        match need_of(self.shard, message) {
            Some(need) => *self.lacking == 0 && self.shard.is_ready_for_copies(message.slot, need),
            None => !matches!(message.body, Body::Room { .. }),
        }
    }
}

impl ShardState {
    /// Handles a message that needs memory to be freed first, or that requests evictions.
    pub(super) fn receive_with_room(&mut self, now: Now, from: Member, message: &Message) {
        if let Body::Room { entries } = &message.body {
            return self.give_room(now, (message.slot, from), entries);
        }
        self.make_room_for_copies(now, message);
        self.with_copies(now, |replicas, store, out| {
            replicas.receive(now.instant, (from, message), store, out);
        });
    }

    /// Evicts entries until the operations in `message` fit, or the attempts are used up.
    fn make_room_for_copies(&mut self, now: Now, message: &Message) {
        let Some(need) = need_of(&self.shard, message) else { return };
        let need = need.max(self.copied_mut().map_or(0, |copied| mem::take(&mut copied.lacking)));
        for _ in 0..EVICTIONS_MIN + need / EVICTED_LEN_MIN {
            if self.shard.is_ready_for_copies(message.slot, need) {
                return;
            }
            if let Some(copied) = self.copied_mut() {
                copied.note_crowded();
            }
            if !self.evict_one(now) {
                return;
            }
            mark("room.made");
        }
    }

    /// Requests evictions from other primaries if memory is full and their data exceeds its share.
    pub(super) fn ask_for_room(&mut self) {
        let evicted = self.shard.work().evicted;
        let Some(copied) = self.copied_mut() else { return };
        let is_crowded = mem::take(&mut copied.is_crowded);
        if mem::replace(&mut copied.evicted, evicted) == evicted && !is_crowded {
            return;
        }
        let halves = self.shard.halves();
        let Some(copied) = self.copied_mut() else { return };
        let map = Arc::clone(&copied.replicas.view().map);
        if copied.parts.0 != map.idx {
            copied.parts = (map.idx, copied.replicas.parts());
        }
        let (own, copies) = copied.parts.1;
        let part = (halves.own + halves.copies).saturating_mul(own) / (own + copies).max(1);
        let mut missing = (part / 4 * OWN_QUARTERS_MIN).saturating_sub(halves.own);
        let mut named: BTreeMap<Slot, Vec<Written>> = BTreeMap::new();
        for _ in 0..SEGMENTS_NAMED_MAX {
            if missing == 0 {
                break;
            }
            let len = self.shard.name_oldest_copies(missing, |namespace, at, version| {
                let entry = Written { namespace, hash: at.hash, version };
                named.entry(at.slot).or_default().push(entry);
            });
            missing = missing.saturating_sub(len);
        }
        let Some(copied) = self.copied_mut() else { return };
        for (slot, entries) in named {
            let primary = map.slot(slot).primary;
            if let Some(primary) = primary.filter(|_| !copied.is_primary(slot)) {
                mark("room.asked");
                let body = Body::Room { entries };
                copied.out.messages.push((primary, Message { slot, body }));
            }
        }
    }

    /// Evicts the entries of `slot` that the replica `from` nominated, unless they are in use.
    fn give_room(&mut self, now: Now, (slot, from): (Slot, Member), named: &[Written]) {
        let Some(copied) = self.copied() else { return };
        let config = copied.replicas.view().map.slot(slot);
        let has_copy = config.isr.contains(&from) || config.transfer_id_of(from).is_some();
        if !has_copy || !copied.replicas.has(slot) {
            return;
        }
        self.log.begin(now);
        self.begin_step(slot);
        for &Written { namespace, hash, version } in named {
            let at = KeyHash { slot, hash };
            if self.shard.evict_named((namespace, at), version, &mut self.log) {
                mark("room.given");
            }
        }
        self.end_step();
    }
}
