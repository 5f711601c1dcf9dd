//! Spares large collections that are in use from eviction.
//!
//! An edited collection keeps its place in the log, and its shard is the fullest, so eviction
//! reaches it several times for a single write. Frequencies cannot protect it against that. It is
//! instead set aside for a period, during which the other entries share the remaining memory.
//! The same applies to a string that has been patched.

use ringhold_types::time::{Duration, UnixTime};

use crate::handles::LargeValue;
use crate::namespace::{NamespaceStore, ShardContext};
use crate::table::TableEntry;

/// How long a collection is spared after eviction last found that it had been used.
const PERIOD: Duration = Duration::from_secs(30);
/// A spared collection has at least the limit, or a shard's part of the quota, divided by this.
const SIZE_DIVISOR: u64 = 256;
/// The limit or quota divided by this is always left to entries that are not spared.
const REST_DIVISOR: u64 = 8;

/// Returns the most bytes that are spared within a limit or quota of `bytes`.
pub(crate) fn spared_max(bytes: u64) -> u64 {
    bytes - bytes / REST_DIVISOR
}

/// A collection that is set aside.
#[derive(Debug)]
pub(crate) struct Spared {
    handle: u32,
    until: UnixTime,
    /// Its size when eviction last reached it.
    bytes: u64,
}

impl NamespaceStore {
    /// Returns whether an entry that eviction has reached is spared. If so, the caller lowers its
    /// frequency.
    #[cold]
    pub(crate) fn spare(
        &mut self,
        context: &ShardContext,
        entry: TableEntry,
        now: UnixTime,
    ) -> bool {
        let found = self.entry(entry);
        let bytes = match found.large_entry.map(|it| &it.value) {
            Some(LargeValue::Collection(collection)) => collection.charge(),
            Some(LargeValue::Pages(large)) if large.is_patched => large.charge(),
            Some(LargeValue::Pages(_)) | None => return false,
        };
        let handle = found.item.handle();
        let until = self.stop_sparing(context, handle).filter(|until| *until > now);
        let Some(until) = (entry.freq() > 0).then(|| now.after(PERIOD)).or(until) else {
            return false;
        };
        let (limit, quota) = (context.budget.limit(), self.quota.as_ref());
        let fits = |spared: u64, all: u64| spared + bytes <= spared_max(all);
        let part = quota.map_or(limit, |it| limit.min(it.limit / it.shard_count()));
        let is_spared = bytes >= part / SIZE_DIVISOR
            && fits(context.budget.spared(), limit)
            && quota.is_none_or(|it| fits(it.spared_elsewhere() + self.spared_bytes(), it.limit));
        if is_spared {
            self.spared.push(Spared { handle, until, bytes });
            context.budget.report_spared(context.idx, 0, bytes);
        }
        is_spared
    }

    pub(crate) fn spared_bytes(&self) -> u64 {
        self.spared.iter().map(|it| it.bytes).sum()
    }

    /// Returns the bytes of the spared collections in each queue, indexed by queue.
    pub(crate) fn spared_bytes_by_queue(&self) -> [u64; 3] {
        let mut bytes = [0; 3];
        for entry in self.spared.iter().filter_map(|it| self.handles.get(it.handle)) {
            bytes[self.segs[entry.location.seg()].queue.idx()] += entry.value.charge();
        }
        bytes
    }

    /// Stops sparing a collection. Returns the end of its period, if it had one.
    pub(crate) fn stop_sparing(&mut self, context: &ShardContext, handle: u32) -> Option<UnixTime> {
        let idx = self.spared.iter().position(|it| it.handle == handle)?;
        let Spared { until, bytes, .. } = self.spared.swap_remove(idx);
        context.budget.report_spared(context.idx, bytes, 0);
        Some(until)
    }

    /// Stops sparing the collections whose period has ended.
    pub(crate) fn end_spare_periods(&mut self, context: &ShardContext, now: UnixTime) {
        while let Some(ended) = self.spared.iter().find(|it| it.until <= now) {
            self.stop_sparing(context, ended.handle);
        }
    }
}
