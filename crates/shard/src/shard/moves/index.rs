//! Finds the keys that leave a home in one round, without a scan of the whole home.
//!
//! A round covers a range of hashed slots, but a table is ordered by fragment. The home's primary
//! therefore scans the home once, before the first round, and lists the fragments of the leaving
//! keys by hashed slot. The index takes four bytes per key, and up to as many of spare capacity.
//!
//! Invariant: the index has the fragment of every leaving key that its scan has passed. It may
//! have others, because it does not follow deletions.

#[cfg(test)]
mod tests;

use ringhold_cluster::map::colocation::{Round, RuleSet, SlotRange, Step};
use ringhold_cluster::testing::coverage::mark;
use ringhold_store::entry::{Change, EntryRef};
use ringhold_store::hash::HashSeed;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::{SLOTS, Slot, hash_tag};

use super::STEP_LEN;
use crate::shard::{ShardLog, ShardState};

/// Number of entries after which a step of the index's scan ends.
const INDEX_STEP_COUNT: usize = 8192;
/// Maximum number of fragments that one step of a round visits.
const VISIT_STEP_COUNT: usize = 1024;
/// An index may have this many fragments, and two for each entry that the home had at its start.
/// Beyond that it is dropped, because short-lived keys would make it grow without bound.
const SPARE_COUNT: u64 = 1 << 16;

#[derive(Debug)]
pub(in crate::shard) struct LeavingKeys {
    /// A key leaves if it matches `from` and not `to`.
    from: RuleSet,
    to: RuleSet,
    /// For each hashed slot, distinct fragments in ascending order.
    fragments: Vec<Vec<u32>>,
    /// Number of further fragments at which the index is dropped.
    free_count: u64,
    /// The fragment at which the scan continues, or `None` if the index is complete.
    scan_at: Option<u32>,
}

impl LeavingKeys {
    fn new(step: &Step, entry_count: u64) -> Self {
        Self {
            from: step.from.clone(),
            to: step.to.clone(),
            fragments: vec![Vec::new(); SLOTS.into()],
            free_count: 2 * entry_count + SPARE_COUNT,
            scan_at: Some(0),
        }
    }

    fn is_for(&self, step: &Step) -> bool {
        self.from == step.from && self.to == step.to
    }

    fn add(&mut self, key: &[u8], seed: HashSeed) {
        let tag = hash_tag(key);
        if !self.from.matches(tag) || self.to.matches(tag) {
            return;
        }
        let at = seed.key(key);
        let (fragments, fragment) = (&mut self.fragments[at.slot.index()], at.fragment());
        // The scan only appends, and a search would miss the CPU's cache several times.
        let position = match fragments.last() {
            Some(&last) if last >= fragment => fragments.binary_search(&fragment),
            Some(_) | None => Err(fragments.len()),
        };
        if let Err(idx) = position {
            fragments.insert(idx, fragment);
            self.free_count = self.free_count.saturating_sub(1);
        }
    }

    /// Returns the first [`VISIT_STEP_COUNT`] fragments of `range`, from `start` on.
    fn select(&self, range: SlotRange, start: u32) -> Vec<u32> {
        let mut selected = Vec::new();
        for slot in range.slots() {
            let fragments = &self.fragments[slot.index()];
            let first = fragments.partition_point(|&fragment| fragment < start);
            selected.extend(fragments[first..].iter().take(VISIT_STEP_COUNT));
        }
        selected.sort_unstable();
        selected.dedup();
        selected.truncate(VISIT_STEP_COUNT);
        selected
    }
}

impl ShardLog {
    /// Adds a key that is written to an indexed home.
    #[cold]
    pub(in crate::shard) fn note_leaving(
        &mut self,
        namespace: NamespaceId,
        slot: Slot,
        change: &Change<'_>,
    ) {
        if let Change::Put { key, .. } | Change::Edit { key, .. } = *change
            && slot == Slot::home_of(namespace)
            && let Some(index) = self.leaving.get_mut(&namespace)
        {
            index.add(key, self.seed);
            if index.free_count == 0 {
                self.leaving.remove(&namespace);
            }
        }
    }
}

impl ShardState {
    /// Indexes some more of the keys that leave the home under the rules of `step`, whatever their
    /// hashed slots are. Returns whether the index is complete.
    pub fn index_leaving(&mut self, namespace: NamespaceId, step: &Step) -> bool {
        let (home, seed) = (Slot::home_of(namespace), self.log.seed);
        if self.log.leaving.get(&namespace).is_some_and(|index| !index.is_for(step)) {
            self.drop_leaving_index(namespace);
        }
        let new = || LeavingKeys::new(step, self.store.slot_stats(namespace, home).entries);
        let index = self.log.leaving.entry(namespace).or_insert_with(new);
        let mut count = 0;
        while let Some(start) = index.scan_at
            && count < INDEX_STEP_COUNT
        {
            let add = |entry: EntryRef<'_>| {
                index.add(entry.key(), seed);
                count += 1;
            };
            index.scan_at = self.store.scan_range(namespace, home, start..u32::MAX, STEP_LEN, add);
        }
        index.scan_at.is_none()
    }

    pub fn drop_leaving_index(&mut self, namespace: NamespaceId) {
        self.log.leaving.remove(&namespace);
    }

    /// Visits the next entries of `slot`, among which are all that `round` moves. Returns the
    /// fragment at which the slot continues.
    ///
    /// Without a complete index, as on a new primary, those are all of the slot's entries.
    pub(super) fn scan_moving<'a>(
        &'a self,
        round: &Round,
        slot: Slot,
        start: u32,
        mut visit: impl FnMut(EntryRef<'a>),
    ) -> Option<u32> {
        let index = self.log.leaving.get(&round.namespace).filter(|index| {
            slot == round.home() && index.scan_at.is_none() && index.is_for(&round.step)
        });
        let Some(index) = index else {
            return self.store.scan_range(round.namespace, slot, start..u32::MAX, STEP_LEN, visit);
        };
        mark("move.indexed");
        let mut len = 0;
        for (count, fragment) in (1..).zip(index.select(round.step.range, start)) {
            // The last fragment of a full selection begins the next one.
            if len >= STEP_LEN || count == VISIT_STEP_COUNT {
                return Some(fragment);
            }
            self.store.scan_range(round.namespace, slot, fragment..fragment + 1, 0, |entry| {
                len += entry.key().len() + entry.stored_len();
                visit(entry);
            });
        }
        None
    }
}
