//! Spares large collections that are in use from eviction.
//!
//! An edited collection keeps its place in the log, and its shard is the fullest, so eviction
//! reaches it several times for a single write. Frequencies cannot protect it against that. It is
//! instead set aside for a period, during which the other entries share the remaining memory.
//! The same applies to a string that has been patched.

use alloc::vec::Vec;

use ringhold_types::time::{Duration, UnixTime};

use crate::entry::Role;
use crate::hash::KeyHash;
use crate::namespace::{NamespaceStore, ShardContext};
use crate::table::TableEntry;

/// How long a collection is spared after it was last found to have been used.
const PERIOD: Duration = Duration::from_secs(30);
/// A spared collection has at least the limit, or a shard's part of the quota, divided by this.
const SIZE_DIVISOR: u64 = 256;
/// The limit or quota divided by this is always left to entries that are not spared.
const REST_DIVISOR: u64 = 8;

/// Returns the most bytes that are spared within a limit or quota of `bytes`.
pub(crate) fn spared_max(bytes: u64) -> u64 {
    bytes - bytes / REST_DIVISOR
}

/// Returns the fewest bytes of a collection that is spared within a limit of `bytes`.
pub(crate) fn spared_len_min(bytes: u64) -> u64 {
    bytes / SIZE_DIVISOR
}

/// Returns the part of the memory for spared collections that is taken by what cannot be evicted,
/// and by the backups of what other nodes may spare.
fn taken_by_others(context: &ShardContext) -> u64 {
    let budget = &context.budget;
    let protected_bytes = spared_max(budget.committed());
    let backup_bytes = budget.backup_spareable_bytes.total();
    if backup_bytes == 0 {
        return protected_bytes;
    }
    // On a small node, the fixed costs would leave no room for a replicated write. Once there are
    // protected entries, the committed bytes include the directories.
    let fixed_bytes = budget.directory_bytes() + context.geometry.working_segments_len();
    backup_bytes + protected_bytes.max(fixed_bytes)
}

/// Returns how much of [`taken_by_others`] counts against a collection of `bytes`. Together with
/// the spared collections it must not fill the memory, or no write could make room.
fn left_to_others(context: &ShardContext, bytes: u64) -> u64 {
    // One that outweighs the other spared collections leaves less, so that they give way first.
    let percent = (100 * context.budget.spared() / bytes.max(1)).min(100);
    taken_by_others(context) / 100 * percent
}

/// Returns whether more is spared, here and by the primaries of this node's backups, than fits.
pub(crate) fn is_too_much_spared(context: &ShardContext) -> bool {
    context.budget.spared() + taken_by_others(context) > spared_max(context.budget.limit())
}

/// A collection that is set aside.
#[derive(Debug)]
pub(crate) struct Spared {
    handle: u32,
    until: UnixTime,
    /// Its size at the last tick.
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
        let value = found.large_entry.map(|it| &it.value);
        let Some(value) = value.filter(|it| it.is_edited_in_place()) else { return false };
        let (bytes, handle) = (value.charge(), found.item.handle());
        let until = self.stop_sparing(context, handle).filter(|until| *until > now);
        let Some(until) = (entry.freq() > 0).then(|| now.after(PERIOD)).or(until) else {
            return false;
        };
        let (limit, quota) = (context.budget.limit(), self.quota.as_ref());
        let fits = |spared: u64, all: u64| spared + bytes <= spared_max(all);
        let part = quota.map_or(limit, |it| limit.min(it.limit / it.shard_count()));
        let is_spared = bytes >= spared_len_min(part)
            && fits(context.budget.spared() + left_to_others(context, bytes), limit)
            && quota.is_none_or(|it| fits(it.spared_elsewhere() + self.spared_bytes(), it.limit));
        if is_spared {
            self.spared.push(Spared { handle, until, bytes });
            context.budget.report_spared(context.idx, 0, bytes);
        }
        is_spared
    }

    /// Returns whether a spared entry is larger than all other spared ones of the node together.
    pub(crate) fn outweighs_other_spared(&self, context: &ShardContext, entry: TableEntry) -> bool {
        let bytes = self.entry(entry).large_entry.map_or(0, |it| it.value.charge());
        2 * bytes > context.budget.spared()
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

    /// Counts the spared collections at their current size, or their growth would come out of this
    /// shard alone. At the end of its period, a collection gets another if it has been used.
    pub(crate) fn review_spared(&mut self, context: &ShardContext, now: UnixTime) {
        let is_due = |it: &&Spared| {
            it.until <= now
                || self.handles.get(it.handle).is_none_or(|held| {
                    held.value.charge() != it.bytes || context.role(held.slot) != Role::Primary
                })
        };
        for handle in Vec::from_iter(self.spared.iter().filter(is_due).map(|it| it.handle)) {
            let found = self.handles.get(handle).and_then(|held| {
                let at = KeyHash { slot: held.slot, hash: context.seed.hash(&held.key) };
                let table_idx = context.table_idx(at.slot);
                let (idx, entry) = self.find(table_idx, at, &held.key)?;
                let is_evictable = context.role(at.slot) == Role::Primary
                    && self.eviction.applies_to(self.item(entry.location()).lifetime());
                (is_evictable && entry.location() == held.location)
                    .then_some((table_idx, idx, entry))
            });
            match found {
                Some((table_idx, idx, entry)) if self.spare(context, entry, now) => {
                    let unused = TableEntry::new(entry.fragment(), 0, entry.location());
                    self.tables[table_idx].set(idx, unused);
                }
                Some(_) | None => _ = self.stop_sparing(context, handle),
            }
        }
    }
}
