//! Entry insertion: reserves space in the table and the log, then writes the item and its table
//! entry.

use ringhold_types::entry::Version;
use ringhold_types::time::UnixTime;

use crate::budget::BudgetClass;
use crate::hash::KeyHash;
use crate::item::{Draft, Payload};
use crate::namespace::{Common, RESERVE, Space};
use crate::segment::Queue;
use crate::table::{Table, TableEntry};

impl Space {
    /// Grows the slot's table until it can take one more entry for this key. Returns false if
    /// memory is exhausted.
    pub(crate) fn table_room(&mut self, common: &mut Common, at: KeyHash) -> bool {
        let table_idx = common.table_idx(at.slot);
        let fragment = at.fragment();
        let purse = common.purse(at.slot);
        // Both halves of a split have free positions, so this repeats only for extremely unlikely
        // hashes.
        while !self.tables[table_idx].has_room(fragment) {
            let plan = self.tables[table_idx].plan_growth(fragment);
            if !common.take(plan.charge(), purse) {
                return false;
            }
            self.rebuild(common, table_idx, plan);
        }
        true
    }

    /// Grows the table part that covers this key to the size it needs in a table of `entries`
    /// entries, as far as free memory allows.
    pub(crate) fn reserve_table(&mut self, common: &mut Common, at: KeyHash, entries: u64) {
        let table_idx = common.table_idx(at.slot);
        while let Some(plan) = self.tables[table_idx].plan_reserve(at.fragment(), entries)
            && common.take(plan.charge(), common.purse(at.slot))
        {
            self.rebuild(common, table_idx, plan);
        }
    }

    /// Shrinks an oversized table if the call's work limit and free memory allow it. An empty table
    /// is always freed.
    pub(crate) fn shrink_table(&mut self, common: &mut Common, table_idx: usize, fragment: u32) {
        let table = &mut self.tables[table_idx];
        if table.len() == 0 {
            let freed = table.charge();
            *table = Table::default();
            self.held -= freed;
            common.give(freed);
            return;
        }
        // Check the limits before building a plan. A rejected plan would otherwise be rebuilt on
        // every removal.
        if let Some(len) = table.shrunk_len(fragment)
            && common.may_move(len)
            && common.may_take(8 * u64::try_from(len).unwrap_or(u64::MAX))
            && let Some(plan) = table.plan_shrinking(fragment)
            && common.may_move(plan.words())
            && common.take(plan.charge(), BudgetClass::Common)
        {
            self.rebuild(common, table_idx, plan);
        }
    }

    fn rebuild(&mut self, common: &mut Common, table_idx: usize, plan: crate::table::Plan) {
        let (moved, freed) = self.tables[table_idx].rebuild(plan);
        common.work.words_moved += u64::try_from(moved).unwrap_or(u64::MAX);
        self.held = self.held + plan.charge() - freed;
        common.give(freed);
    }

    /// Ensures that the open segment can take an item of `len` bytes. Returns false if memory is
    /// exhausted.
    pub(crate) fn item_room(
        &mut self,
        common: &mut Common,
        (queue, class): (Queue, u8),
        len: usize,
        now: UnixTime,
    ) -> bool {
        self.open_room(common, (queue, class), len, now, RESERVE)
    }

    /// Returns whether an item of `len` bytes fits in the currently open segment.
    #[inline]
    pub(crate) fn is_open_for(
        &self,
        common: &Common,
        (queue, class): (Queue, u8),
        len: usize,
    ) -> bool {
        let id = self.open[queue.idx()][usize::from(class)];
        id != 0 && self.segs[id as usize].len as usize + len <= common.geometry.seg_len
    }

    /// Writes an item into previously reserved space. Repoints the table entry `old` to it, or
    /// inserts a new table entry.
    #[inline(always)]
    #[expect(clippy::too_many_arguments, reason = "internal helper that takes its caller's locals")]
    pub(crate) fn store(
        &mut self,
        common: &mut Common,
        at: KeyHash,
        (queue, class): (Queue, u8),
        draft: &Draft<'_>,
        version: Version,
        old: Option<(usize, TableEntry)>,
    ) {
        let len = draft.len();
        let id = self.open[queue.idx()][usize::from(class)] as usize;
        let offset = self.segs[id].len as usize;
        draft.encode(version, &mut self.bufs[id][offset..]);
        let location = self.bump(queue, class, len);
        if let Payload::Handle { handle, .. } = draft.payload {
            // Relocate the handle first. Marking the old item dead would free a handle that still
            // referred to it.
            self.handles.relocate(handle, location);
        }
        let table_idx = common.table_idx(at.slot);
        let bytes = u64::try_from(len).unwrap_or(u64::MAX);
        let deadline = self.item(location).hard();
        if let Some((idx, word)) = old {
            let item = self.item(word.location());
            let (before, deadline_before) = (item.len(), item.hard());
            let before = u64::try_from(before).unwrap_or(u64::MAX);
            self.expiring.change(deadline_before, deadline);
            let table = &mut self.tables[table_idx];
            table.set(idx, TableEntry::new(at.fragment(), word.hit().freq(), location));
            table.item_bytes = table.item_bytes + bytes - before;
            self.kill(common, word.location());
        } else {
            let table = &mut self.tables[table_idx];
            assert!(
                table.insert(TableEntry::new(at.fragment(), 0, location)),
                "the caller reserved table capacity"
            );
            table.item_bytes += bytes;
            self.entries += 1;
            self.expiring.change(None, deadline);
        }
    }
}
