//! Lets a shard's share of the memory follow its *large slots*, such as that of a busy hash tag.
//!
//! The fullest shard evicts first, which would always be the one with a large slot. The shards are
//! therefore compared as if that slot were spread over all of them. Their other entries then leave
//! at the same rate everywhere, and the slot competes with those under the ordinary policy. What
//! it has beyond half of the memory counts for its shard alone.

use core::sync::atomic::Ordering::Relaxed;

use super::Shard;
use crate::entry::Role;
use crate::namespace::{NamespaceStore, ShardContext};
use crate::segment::Queue;
use crate::table::{Location, Table};

/// A slot is large if it has this many times the entries of a typical one, and this many more.
const LARGE_FACTOR: u64 = 4;
const LARGE_EXCESS: u64 = 32;
/// Number of Small's newest segments that show how much is written to the large slots.
const RECENT_COUNT: usize = 8;
/// The slots are measured again after this many segments were opened or evacuated, or once the
/// memory has changed by its size divided by this.
const PERIOD: u64 = 64;
/// Number of large values from which the share of the large slots is estimated.
const SAMPLE_COUNT: usize = 256;

/// The bytes of a namespace that do not count when its shard is compared with others.
#[derive(Debug, Default)]
pub(crate) struct Skew {
    pub(super) primary_bytes: u64,
    backup_bytes: u64,
    /// The part of `primary_bytes` that gets no new entries, and so needs no share of Small.
    pub(crate) settled_bytes: u64,
    /// The entries without a TTL in the large slots.
    pub(crate) persistent_count: u64,
    /// The namespace's memory and the shard's work at the last measurement.
    charged_bytes: u64,
    work: u64,
}

impl NamespaceStore {
    /// Measures the large slots if they may have changed. O(slots) in that case.
    #[inline]
    fn update_skew(&mut self, context: &ShardContext) {
        let work = context.creation_seq + context.work.evacuations;
        let change = self.charged_bytes.abs_diff(self.skew.charged_bytes);
        if work - self.skew.work >= PERIOD
            || change > 4 * context.seg_bytes() + self.charged_bytes / PERIOD
        {
            self.skew = Skew { charged_bytes: self.charged_bytes, work, ..Skew::default() };
            self.measure_skew(Role::Primary, context);
            self.measure_skew(Role::Backup, context);
        }
    }

    #[inline(never)]
    fn measure_skew(&mut self, role: Role, context: &ShardContext) {
        let count = |table: &Table| table.evictable_count(self.eviction);
        let tables =
            self.tables.iter().zip(&context.roles).filter(|it| *it.1 == role).map(|it| it.0);
        let (mut sum, mut max) = (0, 0);
        for count in tables.clone().map(count) {
            sum += count;
            max = count.max(max);
        }
        let typical = (sum - max) / context.budget.weights.of(context.idx).max(1);
        let count_min = LARGE_FACTOR * typical + LARGE_EXCESS;
        if max < count_min {
            return;
        }
        let is_large = |slot| count(&self.tables[context.table_idx(slot)]) >= count_min;
        let mut bytes = 0;
        for table in tables.filter(|it| count(it) >= count_min) {
            bytes += table.item_bytes() / table.len() as u64 * count(table);
            self.skew.persistent_count += table.len() as u64 - table.counts().expiring;
        }
        let (mut sampled, mut sampled_large) = (1, 0);
        for entry in self.handles.sample(SAMPLE_COUNT).filter(|it| it.role == role) {
            sampled += entry.charge();
            sampled_large += entry.charge() * u64::from(is_large(entry.slot));
        }
        bytes += self.evictable_large_bytes(role) / 1024 * (1024 * sampled_large / sampled);
        let memory = context.budget.limit().saturating_sub(context.budget.backup_bytes.total());
        let half = memory.min(self.quota_limit().unwrap_or(u64::MAX)) / 2;
        let is_dominant = bytes > half;
        bytes = bytes.min(half);
        bytes -= bytes / context.geometry.shards as u64;
        if role == Role::Backup {
            self.skew.backup_bytes = bytes;
            return;
        }
        let recent = self.queues[Queue::Small.idx()].iter().rev().take(RECENT_COUNT);
        let is_ordinary = |id: &&u32| {
            self.segs[**id as usize].len > 0
                && self
                    .key_hash_of(context, Location::new(**id, 0))
                    .is_some_and(|it| !is_large(it.slot))
        };
        if !is_dominant {
            self.skew.settled_bytes =
                bytes / recent.len().max(1) as u64 * recent.filter(is_ordinary).count() as u64;
        }
        self.skew.primary_bytes = bytes;
    }

    fn evictable_large_bytes(&self, role: Role) -> u64 {
        let usage = self.usage.evictable(self.eviction);
        let backup = self.by_role.backup_large_bytes.min(usage.large_bytes);
        match role {
            Role::Backup => backup,
            Role::Primary => (usage.large_bytes - backup).saturating_sub(self.spared_bytes()),
        }
    }
}

impl Shard {
    /// Reports the large primary slots to the other shards.
    #[inline]
    pub(super) fn report_skew(&mut self) {
        self.stores.iter_mut().for_each(|it| it.update_skew(&self.normal));
        let bytes = self.stores.iter().map(|it| it.skew.primary_bytes).sum();
        let ShardContext { budget, idx, .. } = &self.normal;
        budget.skew.set(*idx, bytes);
        if bytes > 0 && self.skewed_shard().is_none_or(|it| self.fullness(it) < self.fullness(*idx))
        {
            budget.skewed_idx.store(*idx, Relaxed);
        }
    }

    fn skewed_shard(&self) -> Option<usize> {
        let budget = &self.normal.budget;
        Some(budget.skewed_idx.load(Relaxed)).filter(|&it| budget.skew.of(it) > 0)
    }

    /// Returns the measure by which shard `idx` is chosen for eviction.
    pub(super) fn fullness(&self, idx: usize) -> u64 {
        self.normal.budget.weighted(idx, self.normal.budget.shard_bytes_freeable(idx))
    }

    /// Returns a shard with a large slot that is fuller than this one by an eighth.
    pub(super) fn overfull_shard(&self) -> Option<usize> {
        self.skewed_shard().filter(|&it| self.fullness(it) / 9 > self.fullness(self.normal.idx) / 8)
    }

    /// Returns the bytes of the large backup slots that exceed this shard's part of them.
    #[must_use]
    pub fn backup_skew_bytes(&self) -> u64 {
        self.stores.iter().map(|it| it.skew.backup_bytes).sum()
    }

    /// Returns a shard to evict from instead of dropping a segment unexamined. The entries of a
    /// large slot fill long runs of segments, which may all be in use.
    pub(super) fn shard_to_spare_large_slot(&self) -> Option<usize> {
        let ShardContext { budget, idx, .. } = &self.normal;
        let own = (budget.skew.of(*idx) > 0).then(|| budget.shard_bytes_freeable(*idx))?;
        self.fullest_other().filter(|&it| {
            budget.shard_bytes_freeable(it) > own / 2 + PERIOD / 4 * self.normal.seg_bytes()
        })
    }
}
