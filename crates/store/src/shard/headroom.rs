//! Keeps a way out of memory that is full of entries that may not be evicted.
//!
//! Giving an entry a TTL or a new key writes a new item before the old one becomes dead space, so
//! both need free memory. Writes that add protected entries therefore stop short of the limit. They
//! are admitted by *committed* bytes, which exclude dead space, so a delete makes room at once.
//! Compaction supplies the actual memory later. See "Full memory without eviction" in
//! docs/design/engine.md.

use alloc::vec::Vec;

use ringhold_types::id::NamespaceId;
use ringhold_types::time::UnixTime;

use super::Shard;
use crate::entry::{Eviction, Log};
use crate::evict::EvacuationMode;
use crate::namespace::{NamespaceStore, SPARE_BUFFERS, ShardContext};
use crate::segment::{Segment, SegmentState};

/// Maximum growth of an item that gets a TTL, in bytes: the deadline and padding.
const TTL_GROWTH: u64 = 8;
/// Maximum unused space of a shard's open segments that counts as free, in segments. Only writes of
/// the same kind can use that space, so more of it would eat into the headroom.
const OPEN_SEGMENTS_FREE_MAX: u64 = 2;
/// Number of cleared entries that a write reclaims in place of one evacuation.
const CLEARED_PER_STEP: u64 = 256;

/// When a write reports the shard's protected entries.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reporting {
    /// All entries may be evicted.
    Never,
    /// The limit is far away, so the changes within the memory that the shard had at the last
    /// report can wait for a tick.
    OnAllocation([u64; 2]),
    Always,
}

impl NamespaceStore {
    /// Returns the number of entries that may not be evicted.
    fn protected_count(&self) -> u64 {
        self.totals.protected_count(self.eviction)
    }

    /// Returns the bytes that neither eviction nor compaction can free.
    pub(super) fn protected_bytes(&self, context: &ShardContext) -> u64 {
        if !self.is_protecting() {
            return 0;
        }
        let freeable =
            self.usage.evictable(self.eviction).bytes() + self.usage.protected(self.eviction).dead;
        let bytes = self.charged_bytes - freeable;
        if self.cleared_entries == 0 {
            return bytes;
        }
        // Cleared entries count as live until a tick reaches them, so assume an average size.
        let fixed = Self::fixed_charge(&context.geometry);
        fixed + (bytes - fixed) / (self.entries + self.cleared_entries) * self.entries
    }

    /// Returns the bytes without a live item in the open segments that hold protected entries.
    fn open_bytes_unused(&self) -> u64 {
        let class_count = self.eviction.first_class();
        let ids = self.open.iter().flat_map(|ids| &ids[..class_count]).filter(|id| **id != 0);
        ids.map(|&id| self.bufs[id as usize].len() as u64 - u64::from(self.segs[id as usize].live))
            .sum()
    }

    /// Reclaims some cleared or dead space, however much copying that takes per byte. Returns false
    /// if there is none.
    fn reclaim_any(
        &mut self,
        context: &mut ShardContext,
        log: &mut dyn Log,
        now: UnixTime,
    ) -> bool {
        let may_copy = context.pool.len() >= SPARE_BUFFERS && context.may_apply_policy();
        let Some(cleared_seq) = self.detached.back().map(|detached| detached.cleared_seq) else {
            let id = self.pick_sparsest().filter(|_| may_copy);
            return id
                .is_some_and(|id| self.evacuate(context, log, now, id, EvacuationMode::Compact));
        };
        // This frees large values and tables. A segment holds items of many slots, so it would be
        // freed only near the end of the walk. Evacuating it skips the cleared items instead.
        self.reclaim_detached(context, CLEARED_PER_STEP);
        let is_older = |seg: &Segment| seg.creation_seq <= cleared_seq;
        let mut oldest = self.queues.iter().filter_map(|queue| queue.front().copied());
        match oldest.find(|&id| may_copy && is_older(&self.segs[id as usize])) {
            Some(id) => drop(self.evacuate(context, log, now, id, EvacuationMode::Compact)),
            None => context.work.evacuations += 1,
        }
        true
    }

    /// Returns the segment with the most dead bytes in the next sample, if any has some.
    pub(crate) fn pick_sparsest(&mut self) -> Option<u32> {
        if self.usage.total().dead == 0 {
            return None;
        }
        let sample = self.next_sample().map(|idx| (idx, &self.segs[idx]));
        let sealed = sample.filter(|(_, seg)| seg.state == SegmentState::Sealed && seg.dead() > 0);
        sealed.max_by_key(|(_, seg)| seg.dead()).and_then(|(idx, _)| u32::try_from(idx).ok())
    }
}

impl Shard {
    /// Returns which entries of a namespace may be evicted.
    #[inline]
    #[must_use]
    pub fn eviction(&self, ns: NamespaceId) -> Eviction {
        let found = self.protected.iter().find(|(other, _)| *other == ns);
        found.map_or(Eviction::All, |(_, eviction)| *eviction)
    }

    /// Returns whether this shard holds an entry that may not be evicted.
    #[must_use]
    pub fn has_protected_entries(&self) -> bool {
        self.stores.iter().any(|store| store.protected_count() > 0)
    }

    /// Like [`Self::has_protected_entries`], in one namespace.
    #[must_use]
    pub fn has_protected_entries_in(&self, ns: NamespaceId) -> bool {
        self.store(ns).is_some_and(|store| store.protected_count() > 0)
    }

    /// Returns for each slot of the shard about the bytes of the entries that may not be evicted,
    /// or `None` if all namespaces may evict everything. O(slots and large values).
    #[must_use]
    pub fn protected_slots(&self) -> Option<Vec<u64>> {
        self.protected.first()?;
        let mut lens = alloc::vec![0; self.normal.geometry.slots_per_shard()];
        for store in self.stores.iter().filter(|it| it.protected_count() > 0) {
            for (len, table) in lens.iter_mut().zip(&store.tables).filter(|it| it.1.len() > 0) {
                let count = table.len() as u64;
                let kept_count = count - table.evictable_count(store.eviction);
                *len += (table.item_bytes() + table.charge()) / count * kept_count;
            }
            for large in store.handles.iter() {
                if !store.eviction.applies_to(store.item(large.location).lifetime()) {
                    lens[self.normal.table_idx(large.slot)] += large.charge();
                }
            }
        }
        Some(lens)
    }

    /// Reports this shard's protected entries to the budget after a write. The report of a tick
    /// would come too late, because large values can fill memory between two ticks.
    #[inline]
    pub(super) fn report_protected_if_needed(&mut self) {
        let is_needed = match self.reporting {
            Reporting::Never => false,
            Reporting::OnAllocation(reported) => reported != self.allocation_mark(),
            Reporting::Always => true,
        };
        if is_needed {
            self.report_protected();
        }
    }

    /// Returns numbers that change whenever the shard allocates or frees memory.
    #[inline]
    fn allocation_mark(&self) -> [u64; 2] {
        let context = &self.normal;
        [context.budget.shard_bytes(context.idx), context.creation_seq + context.work.evacuations]
    }

    /// Reports this shard's protected entries and its usage of quotas to the budget.
    #[inline(never)]
    pub(super) fn report_protected(&mut self) {
        let context = &self.normal;
        self.stores.iter_mut().for_each(|store| store.report_quota(context));
        let (mut protected, mut unused, mut growth) = (0, 0, 0);
        for store in self.stores.iter().filter(|store| store.is_protecting()) {
            protected += store.protected_bytes(context);
            unused += store.open_bytes_unused();
            growth +=
                TTL_GROWTH * (store.entries - store.expiring.count).min(store.protected_count());
        }
        let spare =
            if self.protected.is_empty() { 0 } else { SPARE_BUFFERS as u64 * context.seg_bytes() };
        let unused = unused.min(OPEN_SEGMENTS_FREE_MAX * context.seg_bytes());
        // The directories of the other namespaces cannot be evicted either.
        let others = self.stores.iter().filter(|store| !store.is_protecting()).count();
        let others = if self.protected.is_empty() { 0 } else { others as u64 };
        let directories = others * NamespaceStore::fixed_charge(&context.geometry);
        let committed = (protected + spare + growth + directories).saturating_sub(unused);
        let before = core::mem::replace(&mut self.committed, committed);
        context.budget.report_protected(context.idx, protected, before, committed);
        let has_quota = self.stores.iter().any(|it| it.quota.is_some());
        self.reporting = if has_quota || context.budget.is_mostly_protected() {
            Reporting::Always
        } else if self.protected.is_empty() {
            Reporting::Never
        } else {
            Reporting::OnAllocation(self.allocation_mark())
        };
    }

    /// The last resort when nothing can be evicted: reclaims space in the namespace at index
    /// `only`, or in any namespace with protected entries or cleared slots. Returns whether it made
    /// progress.
    pub(super) fn reclaim_any(
        &mut self,
        only: Option<usize>,
        now: UnixTime,
        log: &mut dyn Log,
    ) -> bool {
        let context = &mut self.normal;
        self.stores.iter_mut().enumerate().any(|(idx, store)| {
            only.is_none_or(|only| only == idx)
                && (store.is_protecting() || !store.detached.is_empty())
                && context.evacuations_left() > 0
                && store.reclaim_any(context, log, now)
        })
    }
}
