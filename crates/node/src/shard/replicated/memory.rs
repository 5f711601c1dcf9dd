//! Room for what other members' operations bring (section 6.7 of the design).
//!
//! A cache is full all the time, and a copy has to be written all the same. So a shard makes room before it takes a message:
//! it evicts from the slots that it answers for, and that is always quick enough. If that were all, whose slots have few
//! bytes would lose the rest to others: so a node whose own slots have much less than their part of a full memory names its
//! oldest copies to their primaries, which evict those that nobody uses, each in its slot's order.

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

/// Others are asked for room when the own slots have less than so many quarters of their part.
const OWN_QUARTERS_MIN: u64 = 3;
/// The most segments of a shard whose entries are named in one tick.
const SEGMENTS_NAMED_MAX: usize = 8;
/// Evictions that a message is worth, beside one for each [`EVICTED_LEN_MIN`] bytes that it needs.
const EVICTIONS_MIN: u64 = 8;
/// Bytes that an eviction brings at least, when much of what it looks at is kept.
const EVICTED_LEN_MIN: u64 = 4096;

/// The most bytes that the operations of `message` take in `shard`; `None`: it has none.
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
    /// Whether `message` can be taken without evicting anything.
    #[inline]
    pub(super) fn is_ready_for(&self, message: &Message) -> bool {
        match need_of(self.shard, message) {
            Some(need) => *self.lacking == 0 && self.shard.is_ready_for_copies(message.slot, need),
            None => !matches!(message.body, Body::Room { .. }),
        }
    }
}

impl ShardState {
    /// Takes a message that needs room, or asks for it.
    pub(super) fn receive_with_room(&mut self, now: Now, from: Member, message: &Message) {
        if let Body::Room { entries } = &message.body {
            return self.give_room(now, (message.slot, from), entries);
        }
        self.make_room_for_copies(now, message);
        self.with_copies(now, |replicas, store, out| {
            replicas.receive(now.instant, (from, message), store, out);
        });
    }

    /// Makes room for the operations of `message`.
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

    /// Asks others for room, if what they answer for has more than its part of a memory that is full.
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

    /// Evicts what `from`, who has a copy of `slot`, has no room for, unless it is in use.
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
