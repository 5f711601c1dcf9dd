//! Entry insertion: reserves space in the table and the log, then writes the item and its table
//! entry.

use ringhold_types::entry::{Deadlines, Version};
use ringhold_types::time::UnixTime;

use crate::budget::BudgetClass;
use crate::hash::KeyHash;
use crate::item::{ItemDraft, Payload};
use crate::namespace::{NamespaceStore, SPARE_BUFFERS, ShardContext};
use crate::segment::SegmentKind;
use crate::table::{Table, TableEntry};

impl NamespaceStore {
    /// Grows the slot's table until it can take one more entry for this key. Returns false if
    /// memory is exhausted.
    pub(crate) fn ensure_table_capacity(
        &mut self,
        context: &mut ShardContext,
        key_hash: KeyHash,
    ) -> bool {
        let table_idx = context.table_idx(key_hash.slot);
        let fragment = key_hash.fragment();
        let budget_class = context.budget_class(key_hash.slot);
        // Both halves of a split have free positions, so this repeats only for extremely unlikely
        // hashes.
        while !self.tables[table_idx].has_capacity(fragment) {
            let plan = self.tables[table_idx].plan_growth(fragment);
            if !context.charge(plan.charge(), budget_class) {
                return false;
            }
            self.rebuild(context, table_idx, plan);
        }
        true
    }

    /// Grows the table part that covers this key to the size it needs in a table of `entries`
    /// entries, as far as free memory allows.
    pub(crate) fn reserve_table(
        &mut self,
        context: &mut ShardContext,
        key_hash: KeyHash,
        entries: u64,
    ) {
        let table_idx = context.table_idx(key_hash.slot);
        while let Some(plan) = self.tables[table_idx].plan_reserve(key_hash.fragment(), entries)
            && context.charge(plan.charge(), context.budget_class(key_hash.slot))
        {
            self.rebuild(context, table_idx, plan);
        }
    }

    /// Shrinks an oversized table if the call's work limit and free memory allow it. An empty table
    /// is always freed.
    pub(crate) fn shrink_table(
        &mut self,
        context: &mut ShardContext,
        table_idx: usize,
        fragment: u32,
    ) {
        let table = &mut self.tables[table_idx];
        if table.len() == 0 {
            let freed = table.charge();
            *table = Table::default();
            self.charged_bytes -= freed;
            context.release(freed);
            return;
        }
        // Check the limits before building a plan. A rejected plan would otherwise be rebuilt on
        // every removal.
        if let Some(len) = table.shrunk_len(fragment)
            && context.may_move(len)
            && context.can_charge(8 * u64::try_from(len).unwrap_or(u64::MAX))
            && let Some(plan) = table.plan_shrinking(fragment)
            && context.may_move(plan.positions())
            && context.charge(plan.charge(), BudgetClass::Normal)
        {
            self.rebuild(context, table_idx, plan);
        }
    }

    fn rebuild(
        &mut self,
        context: &mut ShardContext,
        table_idx: usize,
        plan: crate::table::RebuildPlan,
    ) {
        let (moved, freed) = self.tables[table_idx].rebuild(plan);
        context.work.table_entries_moved += u64::try_from(moved).unwrap_or(u64::MAX);
        self.charged_bytes = self.charged_bytes + plan.charge() - freed;
        context.release(freed);
    }

    /// Ensures that the open segment can take an item of `len` bytes. Returns false if memory is
    /// exhausted.
    pub(crate) fn ensure_item_capacity(
        &mut self,
        context: &mut ShardContext,
        kind: SegmentKind,
        len: usize,
        now: UnixTime,
    ) -> bool {
        self.ensure_open_segment(context, kind, len, now, SPARE_BUFFERS)
    }

    /// Returns whether an item of `len` bytes fits in the currently open segment.
    #[inline]
    pub(crate) fn fits_open_segment(&self, kind: SegmentKind, len: usize) -> bool {
        let id = self.open[kind.queue.idx()][usize::from(kind.class)];
        id != 0 && self.segs[id as usize].len as usize + len <= self.bufs[id as usize].len()
    }

    /// Writes an item into previously reserved space. Repoints the table entry `old` to it, or
    /// inserts a new table entry.
    #[inline(always)]
    #[expect(clippy::too_many_arguments, reason = "internal helper that takes its caller's locals")]
    pub(crate) fn write_item(
        &mut self,
        context: &mut ShardContext,
        key_hash: KeyHash,
        kind: SegmentKind,
        draft: &ItemDraft<'_>,
        version: Version,
        old: Option<(usize, TableEntry)>,
    ) {
        let len = draft.len();
        let id = self.open[kind.queue.idx()][usize::from(kind.class)] as usize;
        let offset = self.segs[id].len as usize;
        self.segs[id].written_at = context.turnover_bytes;
        draft.encode(version, &mut self.bufs[id][offset..]);
        let location = self.allocate_item(kind.queue, kind.class, len);
        if let Payload::Handle { handle, .. } = draft.payload {
            // Relocate the handle first. Marking the old item dead would free a handle that still
            // referred to it.
            self.handles.relocate(handle, location);
        }
        let table_idx = context.table_idx(key_hash.slot);
        let deadlines = self.item(location).deadlines();
        if let Some((idx, table_entry)) = old {
            let item = self.item(table_entry.location());
            let before = item.len();
            self.record_deadlines(context, table_idx, item.deadlines(), deadlines);
            let table = &mut self.tables[table_idx];
            table.set(
                idx,
                TableEntry::new(key_hash.fragment(), table_entry.with_hit().freq(), location),
            );
            table.record_len(before, len);
            self.totals.of_mut(context.roles[table_idx]).record_len(before, len);
            self.mark_dead(context, table_entry.location());
        } else {
            let table = &mut self.tables[table_idx];
            assert!(
                table.insert(TableEntry::new(key_hash.fragment(), 0, location)),
                "the caller reserved table capacity"
            );
            table.record_len(0, len);
            self.used.record_len(table_idx, table.len());
            self.totals.of_mut(context.roles[table_idx]).record_len(0, len);
            self.entries += 1;
            self.record_deadlines(context, table_idx, Deadlines::NEVER, deadlines);
        }
    }
}
