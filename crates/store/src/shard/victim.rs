//! Chooses the namespace that gives up memory.
//!
//! Each namespace has its own queues, and the largest one evicts. Its size counts by the
//! [demand](super::demand) for its entries. That alone would leave an equal share to a namespace
//! that nobody uses. A segment of another namespace therefore goes first once it is *idle*: the
//! shard has evicted as much as it holds since that segment's last item. Its entries stay if they
//! have been read meanwhile. LRU would have evicted the others by then.
//!
//! Among namespaces that rank by recency, a segment is idle as soon as it is older than all of the
//! largest one.

use ringhold_types::time::UnixTime;

use super::Shard;
use crate::entry::{Eviction, Log, Ranking};
use crate::evict::EvacuationMode;
use crate::namespace::{NamespaceStore, ShardContext};
use crate::segment::{Queue, Segment};

impl Shard {
    /// Evicts one segment from the namespace at index `only`. Without one, takes an idle segment,
    /// or else tries the namespaces in descending order of size while the work limit allows.
    pub(super) fn evict_from(
        &mut self,
        only: Option<usize>,
        now: UnixTime,
        log: &mut dyn Log,
        mode: EvacuationMode,
    ) -> bool {
        self.report_skew();
        if let Some(idx) = only {
            let is_freed = self.stores[idx].evict_segment(&mut self.normal, log, now, mode);
            self.stores[idx].recount_quota(&self.normal);
            return is_freed;
        }
        if self.normal.free_garbage(self.normal.seg_bytes()) > 0 {
            self.normal.work.evacuations += 1;
            return true;
        }
        self.measure_demand();
        let before = self.normal.evicted_bytes;
        let is_freed = self.evict_idle_or_largest(now, log, mode);
        self.normal.turnover_bytes += self.normal.evicted_bytes - before;
        is_freed
    }

    fn evict_idle_or_largest(
        &mut self,
        now: UnixTime,
        log: &mut dyn Log,
        mode: EvacuationMode,
    ) -> bool {
        // A forced evacuation would drop the entries that are in use with the others.
        if mode == EvacuationMode::Policy
            && let Some((idx, id)) = self.idle_segment()
        {
            let store = &mut self.stores[idx];
            let is_freed = store.evacuate(&mut self.normal, log, now, id, EvacuationMode::Recency);
            // An evacuation fails if it has no memory for its copies. A forced one makes none.
            return is_freed
                || self.normal.evacuations_left() > 0
                    && self.evict_from_largest(now, log, EvacuationMode::Force);
        }
        self.evict_from_largest(now, log, mode)
    }

    fn evict_from_largest(
        &mut self,
        now: UnixTime,
        log: &mut dyn Log,
        mode: EvacuationMode,
    ) -> bool {
        let mut tried = 0u64;
        // Namespaces with eviction disabled are included, because they can still be compacted.
        while let Some(idx) = self.largest(|idx| tried >> idx & 1 == 0) {
            if self.stores[idx].evict_segment(&mut self.normal, log, now, mode) {
                return true;
            }
            if self.normal.evacuations_left() == 0 {
                return false;
            }
            tried |= 1 << idx;
        }
        false
    }

    /// Returns the index of the largest namespace among the candidates.
    fn largest(&self, is_candidate: impl Fn(usize) -> bool) -> Option<usize> {
        (0..self.stores.len()).filter(|&idx| is_candidate(idx)).max_by_key(|&idx| {
            let it = &self.stores[idx];
            let kept = it.spared_bytes() + it.skew.primary_bytes + it.unprotected_backup_bytes();
            // A namespace that evicts nothing is compacted before a smaller one evicts.
            let protected = match it.eviction {
                Eviction::Off => 0,
                Eviction::All | Eviction::Cached | Eviction::Volatile => {
                    it.protected_bytes(&self.normal)
                }
            };
            it.demand.weigh(it.charged_bytes.saturating_sub(kept + protected))
        })
    }

    /// Returns the namespace's index and the id of the segment that has been idle the longest. The
    /// largest namespace is left to its own policy, which keeps part of a loop for longer.
    fn idle_segment(&mut self) -> Option<(usize, u32)> {
        if self.stores.len() == 1 {
            return None;
        }
        let largest = self.largest(|idx| self.stores[idx].can_evict())?;
        let (context, store) = (&self.normal, &mut self.stores[largest]);
        let fronts = [Queue::Small, Queue::Main].map(|queue| store.front(queue));
        let oldest_at = fronts.iter().flatten().map(|&id| store.segs[id as usize].written_at).min();
        let oldest_at = oldest_at.filter(|_| store.ranking == Ranking::Recency).unwrap_or(0);
        let others = self.stores.iter_mut().enumerate().filter(|it| it.0 != largest);
        let idle = others.filter_map(|(idx, store)| {
            let before = if store.ranking == Ranking::Recency { oldest_at } else { 0 };
            Some((store.idle_segment(context, before)?, idx))
        });
        idle.min().map(|((_, id), idx)| (idx, id))
    }
}

impl ShardContext {
    /// Returns the bytes that the shard evicts in one turnover.
    pub(super) fn turnover_len(&self) -> u64 {
        self.budget.shard_bytes_freeable(self.idx) + self.budget.skew.of(self.idx)
    }
}

impl NamespaceStore {
    /// Returns the turnover at the last write and the id of the segment that has been idle the
    /// longest, among those that eviction would take next. One that was last written `before` that
    /// turnover is idle in any case.
    pub(crate) fn idle_segment(
        &mut self,
        context: &ShardContext,
        before: u64,
    ) -> Option<(u64, u32)> {
        // A transaction that has cleared a slot keeps all segments of its namespace in place.
        if !self.can_evict() || context.journal.cleared_bytes.contains_key(&self.ns) {
            return None;
        }
        let idle_end = context.turnover_bytes.saturating_sub(context.turnover_len()).max(before);
        let fronts = [Queue::Small, Queue::Main, Queue::Backup].map(|queue| {
            (queue != Queue::Backup || self.promoted > 0).then(|| self.front(queue)).flatten()
        });
        let first_class = self.eviction.first_class();
        let open = self.open.iter().flat_map(|ids| &ids[first_class..]).filter(|id| **id != 0);
        let all = fronts.iter().flatten().chain(open).map(|&id| (&self.segs[id as usize], id));
        // Only a promotion leaves entries of primary slots in the Backup queue.
        let is_primary = |seg: &Segment| {
            seg.queue != Queue::Backup || self.promoted > 0 && seg.creation_seq <= self.promoted_seq
        };
        let idle = all.filter(|(seg, _)| is_primary(seg) && seg.written_at < idle_end);
        idle.map(|(seg, id)| (seg.written_at, id)).min()
    }
}
