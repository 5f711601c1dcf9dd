//! Lets a shard's share of the memory follow its *large slots*, such as that of a busy hash tag.
//!
//! The fullest shard evicts first, which would always be the one with a large slot. The shards are
//! therefore compared as if that slot were spread over all of them. Their other entries then leave
//! at the same rate everywhere, and the slot competes with those under the ordinary policy, until
//! it has about half of the memory.

use super::Shard;
use crate::entry::{Eviction, Role};
use crate::namespace::{NamespaceStore, ShardContext};
use crate::table::Table;

/// A slot is large if it has this many times the entries of a typical one, and this many more.
const LARGE_FACTOR: u64 = 4;
const LARGE_EXCESS: u64 = 32;
/// A large slot brings its bytes divided by this for its part of the Small queue. Otherwise Small
/// would stay below its share, and every eviction would go to Main.
const SMALL_DIVISOR: u64 = 8;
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
            self.skew = Skew {
                primary_bytes: self.discount(Role::Primary, context),
                backup_bytes: self.discount(Role::Backup, context),
                charged_bytes: self.charged_bytes,
                work,
            };
        }
    }

    #[inline(never)]
    fn discount(&self, role: Role, context: &ShardContext) -> u64 {
        let count = |table: &Table| match self.eviction {
            Eviction::All => table.len() as u64,
            Eviction::Volatile => table.expiring_count(),
            Eviction::Off => 0,
        };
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
            return 0;
        }
        // Both are indexed by whether the slot is large.
        let (mut bytes, mut sampled) = ([0; 2], [0; 2]);
        for table in tables.filter(|it| it.len() > 0) {
            let mean = table.item_bytes() / table.len() as u64;
            bytes[usize::from(count(table) >= count_min)] += mean * count(table);
        }
        for entry in self.handles.sample(SAMPLE_COUNT).filter(|it| it.role == role) {
            let table = &self.tables[context.table_idx(entry.slot)];
            sampled[usize::from(count(table) >= count_min)] += entry.charge() >> 8;
        }
        let outside_log = self.evictable_large_bytes(role);
        let all = bytes[0] + bytes[1] + outside_log;
        let large =
            bytes[1] + outside_log / 256 * (256 * sampled[1] / (sampled[0] + sampled[1]).max(1));
        (large + large / SMALL_DIVISOR).min(all) - large / context.geometry.shards as u64
    }

    fn evictable_large_bytes(&self, role: Role) -> u64 {
        let usage = match self.eviction {
            Eviction::All => self.usage.total(),
            Eviction::Volatile | Eviction::Off => self.usage.with_ttl(),
        };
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
        self.normal.budget.skew.set(self.normal.idx, bytes);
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
