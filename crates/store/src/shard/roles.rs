//! Changes of a slot's role, and the memory that each role holds.
//!
//! A change moves nothing, so the slot's items are *misplaced* until an evacuation reaches them:
//! after a promotion in the Backup queue, and after a demotion outside it. Quotas and eviction must
//! follow the role at once. Large values are therefore counted by role and not by queue, and the
//! segments of a namespace with a quota are divided in proportion to each role's items.

use core::mem;

use ringhold_types::slot::Slot;

use super::{Shard, Skew};
use crate::entry::Role;
use crate::handles::{LargeEntry, LargeValue};
use crate::namespace::{NamespaceStore, ShardContext};
use crate::quota::Quota;
use crate::segment::Queue;
use crate::spare::spared_len_min;

/// The counters that attribute a namespace's memory in one shard to the roles.
#[derive(Debug, Default)]
pub(crate) struct RoleUsage {
    /// Bytes of the large entries that are marked as belonging to a backup slot.
    pub(crate) backup_large_bytes: u64,
    /// The part of those in entries that are edited in place and have `spareable_len_min` bytes.
    pub(super) backup_spareable_bytes: u64,
    spareable_len_min: u64,
    /// By how many bytes the segments of backup slots exceed those of the Backup queue. `None`
    /// until a slot with entries changes its role.
    misplaced_bytes: Option<i64>,
    /// Whether such a change has happened since the last [`Shard::report_roles`].
    is_stale: bool,
}

impl RoleUsage {
    /// Accounts for a large entry of a backup slot that has changed from `before` to `after` bytes.
    pub(crate) fn resize_backup(&mut self, value: &LargeValue, before: u64, after: u64) {
        if value.is_edited_in_place() {
            self.backup_spareable_bytes =
                self.backup_spareable_bytes - self.spareable(before) + self.spareable(after);
        }
        self.backup_large_bytes = self.backup_large_bytes - before + after;
    }

    /// Accounts for a string that is about to be patched for the first time.
    pub(super) fn note_first_patch(&mut self, entry: &LargeEntry) {
        if entry.role == Role::Backup {
            self.backup_spareable_bytes += self.spareable(entry.charge());
        }
    }

    fn spareable(&self, len: u64) -> u64 {
        if len >= self.spareable_len_min { len } else { 0 }
    }
}

impl Shard {
    /// Sets the role of a slot in O(namespaces). Its memory counts under the new role from the next
    /// tick or [`Shard::report_roles`] on.
    pub fn set_role(&mut self, slot: Slot, role: Role) {
        let table_idx = self.normal.table_idx(slot);
        let before = mem::replace(&mut self.normal.roles[table_idx], role);
        match (before, role) {
            (Role::Primary, Role::Backup) => {
                self.normal.budget.add_backup();
                self.detach_captures(None, slot);
                let estimators = self.stores.iter_mut().flat_map(|store| &mut store.estimator);
                estimators.for_each(|estimator| estimator.drop_slot(slot));
            }
            (Role::Backup, Role::Primary) => {
                self.normal.budget.drop_backup();
                for store in &mut self.stores {
                    store.promoted += store.tables[table_idx].item_bytes();
                    store.promoted_seq = self.normal.creation_seq;
                }
            }
            (Role::Primary, Role::Primary) | (Role::Backup, Role::Backup) => return,
        }
        for store in &mut self.stores {
            store.by_role.is_stale |= store.tables[table_idx].len() > 0;
            store.totals.of_mut(before).remove(&store.tables[table_idx]);
            store.totals.of_mut(role).add(&store.tables[table_idx]);
        }
    }

    /// Sets the number of slots that this shard serves as primary. The shards divide memory and
    /// quotas in that proportion.
    pub fn set_primary_count(&self, count: u64) {
        self.normal.budget.weights.set(self.normal.idx, count.max(1));
    }

    /// Reports the memory of backup slots to the other shards. Call it after a series of replicated
    /// writes or role changes. After the latter it takes O(large values + slots).
    #[inline]
    pub fn report_roles(&mut self) {
        let (mut bytes, mut spareable_bytes) = (0, 0);
        let len_min = spared_len_min(self.normal.budget.limit());
        for store in &mut self.stores {
            if store.by_role.is_stale {
                store.recount_roles(&self.normal);
            }
            if store.by_role.spareable_len_min != len_min {
                store.by_role.spareable_len_min = len_min;
                store.by_role.backup_spareable_bytes = store.count_spareable_backups();
            }
            let unprotected = store.unprotected_backup_bytes();
            bytes += unprotected;
            spareable_bytes += unprotected.min(store.by_role.backup_spareable_bytes);
        }
        self.normal.budget.backup_bytes.set(self.normal.idx, bytes);
        self.normal.budget.backup_spareable_bytes.set(self.normal.idx, spareable_bytes);
        self.report_skew();
    }
}

impl NamespaceStore {
    /// Returns the bytes of the segments and large values of backup slots.
    #[inline]
    pub(super) fn backup_bytes(&self) -> u64 {
        let queued = self.usage.queue(Queue::Backup).buf_bytes;
        let in_segments = match self.by_role.misplaced_bytes.filter(|_| self.quota.is_some()) {
            Some(misplaced) => queued.saturating_add_signed(misplaced),
            None => queued.saturating_sub(self.promoted),
        };
        in_segments + self.by_role.backup_large_bytes
    }

    /// Returns the part of [`Self::backup_bytes`] that only its role keeps from eviction.
    #[inline]
    pub(super) fn unprotected_backup_bytes(&self) -> u64 {
        if !self.is_protecting() {
            return self.backup_bytes();
        }
        self.usage.evictable_in(Queue::Backup, self.eviction).bytes().min(self.backup_bytes())
    }

    /// Returns about how many bytes of the Backup queue belong to primary slots.
    pub(crate) fn promoted_bytes(&self) -> u64 {
        if self.promoted == 0 {
            return 0;
        }
        let large_bytes = self.usage.queue(Queue::Backup).large_bytes;
        self.promoted + large_bytes.saturating_sub(self.by_role.backup_large_bytes)
    }

    /// Returns whether a segment of the Backup queue that eviction applies to predates a promotion.
    pub(crate) fn may_hold_promoted(&self) -> bool {
        let open = self.open[Queue::Backup.idx()].iter().filter(|id| **id != 0);
        let mut segs =
            self.queues[Queue::Backup.idx()].iter().chain(open).map(|id| &self.segs[*id as usize]);
        segs.any(|seg| {
            seg.creation_seq <= self.promoted_seq && self.eviction.applies_to(seg.lifetime())
        })
    }

    /// Accounts for the large entry at `handle` having changed from `before` to `after` bytes.
    pub(super) fn resize_large(&mut self, handle: u32, before: u64, after: u64) {
        let entry = self.handles.get(handle).expect("a resized value has a handle");
        let resize = |bytes: &mut u64| *bytes = *bytes - before + after;
        resize(&mut self.usage.of(self.segs[entry.location.seg()].kind()).large_bytes);
        resize(&mut self.charged_bytes);
        if entry.role == Role::Backup {
            let charge = entry.charge();
            self.by_role.resize_backup(&entry.value, charge + before - after, charge);
        }
    }

    fn large_backups(&self) -> impl Iterator<Item = &LargeEntry> {
        self.handles.iter().filter(|it| it.role == Role::Backup)
    }

    /// Returns the entries of backup slots that their primaries may be sparing.
    pub(super) fn spareable_backups(&self) -> impl Iterator<Item = &LargeEntry> {
        let len_min = self.by_role.spareable_len_min;
        self.large_backups()
            .filter(move |it| it.value.is_edited_in_place() && it.charge() >= len_min)
    }

    #[cold]
    fn count_spareable_backups(&self) -> u64 {
        self.spareable_backups().map(LargeEntry::charge).sum()
    }

    /// Panics unless the counters of the large entries of backup slots are exact.
    pub(crate) fn check_backup_counters(&self) {
        let large_bytes: u64 = self.large_backups().map(LargeEntry::charge).sum();
        assert_eq!(large_bytes, self.by_role.backup_large_bytes);
        assert_eq!(self.count_spareable_backups(), self.by_role.backup_spareable_bytes);
    }

    /// Divides the segments between the roles again, if a quota depends on that. O(slots).
    pub(super) fn count_misplaced(&mut self, context: &ShardContext) {
        if self.quota.is_none() || self.by_role.misplaced_bytes.is_none() {
            return;
        }
        let (mut all, mut backup) = (0, 0);
        for (table, role) in self.tables.iter().zip(&context.roles) {
            all += table.item_bytes();
            backup += if *role == Role::Backup { table.item_bytes() } else { 0 };
        }
        let segs = self.usage.total().segs * backup / all.max(1);
        let misplaced = segs.cast_signed() - self.usage.queue(Queue::Backup).segs.cast_signed();
        self.by_role.misplaced_bytes = Some(misplaced * context.seg_bytes().cast_signed());
    }

    #[cold]
    fn recount_roles(&mut self, context: &ShardContext) {
        for entry in self.handles.iter_mut().filter(|it| it.role != context.role(it.slot)) {
            entry.role = context.role(entry.slot);
            match entry.role {
                Role::Backup => self.by_role.resize_backup(&entry.value, 0, entry.charge()),
                Role::Primary => self.by_role.resize_backup(&entry.value, entry.charge(), 0),
            }
        }
        self.by_role = RoleUsage { misplaced_bytes: Some(0), is_stale: false, ..self.by_role };
        self.skew = Skew::default();
        self.recount_quota(context);
        self.quota.iter().for_each(Quota::tolerate_usage);
    }
}
