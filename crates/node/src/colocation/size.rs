//! Estimates how much data a rule has, from a bounded number of this member's entries.

use std::collections::BTreeMap;
use std::ops::Add;

use ringhold_cluster::encoded_struct;
use ringhold_cluster::map::colocation::SlotRange;
use ringhold_shard::ShardState;
use ringhold_shard::locks::Shards;
use ringhold_store::entry::EntryRef;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::{Slot, hash_tag};

/// Number of entries that an estimate examines.
const EXAMINED_MAX: u64 = 2048;
const STEP_LEN: usize = 4096;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub key_count: u64,
    pub len: u64,
}
encoded_struct!(Size { key_count, len });

impl Add for Size {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { key_count: self.key_count + other.key_count, len: self.len + other.len }
    }
}

impl Size {
    /// Returns the exact size of `slot`. O(large values of the shard).
    #[must_use]
    pub fn of_slot(shard: &ShardState, namespace: NamespaceId, slot: Slot) -> Self {
        let stats = shard.store().slot_stats(namespace, slot);
        let large = shard.store().large_values().filter(|it| it.0 == slot).map(|it| it.1);
        Self { key_count: stats.entries, len: stats.item_bytes + large.sum::<u64>() }
    }

    pub(crate) fn exceeds(self, limit: Self) -> bool {
        self.key_count > limit.key_count || self.len > limit.len
    }

    pub(crate) fn scaled(self, numerator: u64, denominator: u64) -> Self {
        let scale = |it: u64| it.saturating_mul(numerator) / denominator.max(1);
        Self { key_count: scale(self.key_count), len: scale(self.len) }
    }
}

/// A sum over a sample. Its largest part counts only once, because that is often a queue's one
/// long list.
#[derive(Default)]
struct Tally {
    largest: Size,
    others: Size,
}

impl Tally {
    fn count(&mut self, mut part: Size) {
        if part.len > self.largest.len {
            std::mem::swap(&mut self.largest, &mut part);
        }
        self.others = self.others + part;
    }

    fn extrapolate(&self, total_count: u64, examined_count: u64) -> Size {
        self.largest + self.others.scaled(total_count, examined_count)
    }
}

/// Estimates the keys of `slot` for which `is_selected` holds.
pub(crate) fn in_slot(
    shard: &ShardState,
    namespace: NamespaceId,
    slot: Slot,
    is_selected: &dyn Fn(&[u8]) -> bool,
) -> Size {
    let mut tally = Tally::default();
    let examined_count = examine(shard, namespace, slot, |entry| {
        if is_selected(entry.key()) {
            tally.count(Size { key_count: 1, len: entry.charge() });
        }
    });
    tally.extrapolate(shard.store().slot_stats(namespace, slot).entries, examined_count)
}

/// Estimates each hash tag that has more than a few of the examined keys of `slot`.
pub(crate) fn of_tags(shard: &ShardState, namespace: NamespaceId, slot: Slot) -> Vec<Size> {
    /// A tag with fewer of them may be small, and among them by chance.
    const FOUND_COUNT_MIN: u64 = 8;
    let mut tallies = BTreeMap::<&[u8], Tally>::new();
    let examined_count = examine(shard, namespace, slot, |entry| {
        let tag = hash_tag(entry.key());
        if tag.len() < entry.key().len() {
            tallies.entry(tag).or_default().count(Size { key_count: 1, len: entry.charge() });
        }
    });
    let total_count = shard.store().slot_stats(namespace, slot).entries;
    let frequent = tallies.values().filter(|tally| tally.others.key_count >= FOUND_COUNT_MIN);
    frequent.map(|tally| tally.extrapolate(total_count, examined_count)).collect()
}

/// Visits a random sample of the entries of `slot`, and returns their number.
fn examine<'a>(
    shard: &'a ShardState,
    namespace: NamespaceId,
    slot: Slot,
    mut visit: impl FnMut(EntryRef<'a>),
) -> u64 {
    let mut count = 0;
    let mut next = Some(0);
    while let Some(fragment) = next.filter(|_| count < EXAMINED_MAX) {
        next = shard.store().scan_range(namespace, slot, fragment..u32::MAX, STEP_LEN, |entry| {
            count += 1;
            visit(entry);
        });
    }
    count
}

/// Like [`in_slot`], for the slots of `range` other than the home, on all members.
pub(crate) fn in_range(
    shards: &Shards,
    namespace: NamespaceId,
    range: SlotRange,
    is_selected: &dyn Fn(&[u8]) -> bool,
) -> Size {
    /// One slot alone would never be extrapolated.
    const SLOTS_MIN: u64 = 8;
    const SLOTS_MAX: u64 = 1024;
    let (mut tally, mut entry_count, mut slot_count) = (Tally::default(), 0, 0);
    for slot in range.slots().filter(|&it| it != Slot::home_of(namespace)) {
        if entry_count >= EXAMINED_MAX && slot_count >= SLOTS_MIN || slot_count == SLOTS_MAX {
            break;
        }
        let shard = shards.read(shards.shard_of(slot));
        if shard.is_primary(slot) {
            slot_count += 1;
            entry_count += shard.store().slot_stats(namespace, slot).entries;
            tally.count(in_slot(&shard, namespace, slot, is_selected));
        }
    }
    tally.extrapolate(range.count().into(), slot_count)
}
