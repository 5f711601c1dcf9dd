//! Stores slot configurations as a table of shared rows plus one row index per slot.
//!
//! Slots that a change leaves equal share a row, so a cluster of a few nodes has only hundreds
//! of rows, however many slots a change touches. A change is computed once per row, and queries
//! over all slots scan the rows. A new version of the map copies two bytes per slot and one pointer
//! per row. Simulated clusters use few slots (`BootstrapParams::slots`), so the row index that all
//! trailing slots share is stored once.
//!
//! Invariants: every slot's row exists; a row's count equals its number of slots, and rows with a
//! count of zero are on the free list; `row_indices` consists of whole blocks, and all slots beyond
//! it use row `rest`.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ringhold_types::id::MapIdx;
use ringhold_types::slot::{SLOTS, Slot};

use super::SlotConfig;
use crate::map::slot_set::SlotSet;

const COUNT: usize = SLOTS as usize;
/// Number of free rows kept before one is reused. Delaying reuse means that consecutive versions
/// rarely have different configurations in the same row, which keeps [`Table::changed`] fast.
const FREE_ROWS_MIN: usize = 64;
/// Number of slots whose row indices are compared at once.
const BLOCK: usize = 128;
/// A shard that has fewer than one in 2^`SPARSE_LOG2` of the slots checks each of its slots instead
/// of comparing blocks.
const SPARSE_LOG2: u32 = 4;

const _: () = assert!(COUNT.is_multiple_of(BLOCK) && BLOCK >= 1 << SPARSE_LOG2);

/// The configurations of all slots. Clones share unchanged data.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    /// Row index of each slot, starting at slot 0, in whole blocks.
    row_indices: Arc<[u16]>,
    /// Row index of all slots beyond `row_indices`.
    rest: u16,
    rows: Arc<Rows>,
}

#[derive(Clone, Debug)]
struct Rows {
    all: Vec<Row>,
    /// Unused rows, in the order in which they were freed.
    free: VecDeque<u16>,
}

#[derive(Clone, Debug)]
struct Row {
    config: Arc<SlotConfig>,
    /// Copy of the configuration's `ver`, so that comparing rows does not follow the pointer.
    ver: MapIdx,
    count: u16,
}

impl Rows {
    /// Adds a row for `config`, with no slots yet, and returns its index.
    fn add(&mut self, config: SlotConfig) -> u16 {
        let row = Row { ver: config.ver, config: Arc::new(config), count: 0 };
        if self.free.len() > FREE_ROWS_MIN
            && let Some(row_index) = self.free.pop_front()
        {
            self.all[usize::from(row_index)] = row;
            return row_index;
        }
        self.all.push(row);
        u16::try_from(self.all.len() - 1).expect("the number of slots bounds the number of rows")
    }

    /// Updates the counts for one slot that moves from row `from` to row `to`.
    fn move_slot(&mut self, from: u16, to: u16) {
        self.all[usize::from(to)].count += 1;
        let row = &mut self.all[usize::from(from)];
        row.count -= 1;
        if row.count == 0 {
            self.free.push_back(from);
        }
    }
}

/// The result of applying a change to one row.
#[derive(Clone, Copy, PartialEq)]
enum RowChange {
    Unvisited,
    Unchanged,
    MovedTo(u16),
}

impl Table {
    /// Creates a table in which every slot has `config`.
    pub(crate) fn uniform(config: SlotConfig) -> Self {
        let row = Row { ver: config.ver, config: Arc::new(config), count: SLOTS };
        let rows = Rows { all: vec![row], free: VecDeque::new() };
        Self { row_indices: Arc::default(), rest: 0, rows: Arc::new(rows) }
    }

    /// Creates a table in which the first `count` slots have `config` and the rest have the default
    /// configuration.
    pub(crate) fn with_first(count: u16, config: SlotConfig) -> Self {
        let (first, rest) = (usize::from(count), COUNT - usize::from(count));
        Self::from_runs(vec![(first, config), (rest, SlotConfig::default())])
    }

    /// Creates a table from (length, configuration) runs, starting at slot 0.
    ///
    /// # Panics
    ///
    /// If the lengths do not add up to the number of slots.
    pub(crate) fn from_runs(runs: Vec<(usize, SlotConfig)>) -> Self {
        let mut known: BTreeMap<SlotConfig, u16> = BTreeMap::new();
        let mut rows = Rows { all: Vec::new(), free: VecDeque::new() };
        let mut row_indices = Vec::with_capacity(COUNT);
        for (count, config) in runs {
            let row_index =
                *known.entry(config).or_insert_with_key(|config| rows.add(config.clone()));
            row_indices.resize(row_indices.len() + count, row_index);
        }
        assert!(row_indices.len() == COUNT, "runs must cover every slot");
        row_indices.iter().for_each(|row_index| rows.all[usize::from(*row_index)].count += 1);
        let empty =
            (0..).zip(&rows.all).filter(|(_, row)| row.count == 0).map(|(row_index, _)| row_index);
        rows.free = empty.collect();
        let rest = row_indices[COUNT - 1];
        let apart =
            row_indices.iter().rposition(|row_index| *row_index != rest).map_or(0, |last| last + 1);
        row_indices.truncate(apart.next_multiple_of(BLOCK));
        Self { row_indices: row_indices.into(), rest, rows: Arc::new(rows) }
    }

    /// Returns the row index of slot `idx`.
    #[inline]
    fn row_index(&self, idx: usize) -> usize {
        usize::from(self.row_indices.get(idx).copied().unwrap_or(self.rest))
    }

    #[inline]
    fn row(&self, idx: usize) -> &Row {
        &self.rows.all[self.row_index(idx)]
    }

    /// Returns the configuration of `slot`.
    #[inline]
    pub(crate) fn get(&self, slot: Slot) -> &SlotConfig {
        &self.row(slot.index()).config
    }

    /// Returns the configurations as (length, configuration) runs, in slot order.
    pub(crate) fn runs(&self) -> Vec<(usize, &SlotConfig)> {
        let rest = (COUNT - self.row_indices.len(), self.rest);
        let mut runs: Vec<(usize, &SlotConfig)> = Vec::new();
        for (count, row_index) in
            self.row_indices.iter().map(|row_index| (1, *row_index)).chain([rest])
        {
            let config = &*self.rows.all[usize::from(row_index)].config;
            match runs.last_mut() {
                Some((run, last)) if std::ptr::eq(*last, config) || *last == config => {
                    *run += count;
                }
                _ if count > 0 => runs.push((count, config)),
                _ => {}
            }
        }
        runs
    }

    /// Returns the configurations in use, each with its number of slots.
    pub(crate) fn configs(&self) -> impl Iterator<Item = (&SlotConfig, u16)> {
        let used = self.rows.all.iter().filter(|row| row.count > 0);
        used.map(|row| (&*row.config, row.count))
    }

    /// Returns the slots whose configuration satisfies `predicate`.
    pub(crate) fn slots_where(&self, predicate: impl Fn(&SlotConfig) -> bool) -> SlotSet {
        let matches: Vec<bool> =
            self.rows.all.iter().map(|row| row.count > 0 && predicate(&row.config)).collect();
        if !matches.contains(&true) {
            return SlotSet::default();
        }
        let end = if matches[usize::from(self.rest)] { COUNT } else { self.row_indices.len() };
        Slot::all().take(end).filter(|slot| matches[self.row_index(slot.index())]).collect()
    }

    /// Applies `change` to the configurations of `slots`, once per row. `change` returns whether it
    /// modified the configuration.
    pub(crate) fn change(
        &mut self,
        slots: &SlotSet,
        mut change: impl FnMut(&mut SlotConfig) -> bool,
    ) {
        let mut row_changes = vec![RowChange::Unvisited; self.rows.all.len()];
        let mut changed = Vec::new();
        for slot in slots.iter() {
            let before = self.row_index(slot.index());
            if row_changes[before] == RowChange::Unvisited {
                let mut config = (*self.rows.all[before].config).clone();
                row_changes[before] = RowChange::Unchanged;
                if change(&mut config) {
                    changed.push((before, config));
                }
            }
        }
        if changed.is_empty() {
            return;
        }
        if changed.iter().any(|(before, _)| *before == usize::from(self.rest)) {
            self.extend_to_cover(slots);
        }
        let (row_indices, rows) =
            (Arc::make_mut(&mut self.row_indices), Arc::make_mut(&mut self.rows));
        // Equal results share a row. Otherwise each restart would split the rows further.
        let mut added = BTreeMap::new();
        for (before, config) in changed {
            let after = added.entry(config).or_insert_with_key(|config| rows.add(config.clone()));
            row_changes[before] = RowChange::MovedTo(*after);
        }
        for slot in slots.iter() {
            // Slots beyond `row_indices` are in a row that did not change.
            let Some(row_index) = row_indices.get_mut(slot.index()) else { break };
            if let RowChange::MovedTo(after) = row_changes[usize::from(*row_index)] {
                rows.move_slot(*row_index, after);
                *row_index = after;
            }
        }
    }

    /// Extends `row_indices` to cover all of `slots`.
    fn extend_to_cover(&mut self, slots: &SlotSet) {
        let end = slots.iter().last().map_or(0, |slot| slot.index() + 1).next_multiple_of(BLOCK);
        if end > self.row_indices.len() {
            let mut row_indices = self.row_indices.to_vec();
            row_indices.resize(end, self.rest);
            self.row_indices = row_indices.into();
        }
    }

    /// Returns the slots whose configuration differs from `older`, among every 2^`log2`-th slot
    /// starting at `first`. Set `is_same_log` if both tables come from the same log, where equal
    /// `ver` implies equal configurations.
    pub(crate) fn changed<'t>(
        &'t self,
        older: &'t Self,
        first: usize,
        log2: u32,
        is_same_log: bool,
    ) -> impl Iterator<Item = Slot> + 't {
        let is_same = move |new: &Row, old: &Row| {
            new.ver == old.ver && (is_same_log || new.config == old.config)
        };
        let is_shared = Arc::ptr_eq(&self.row_indices, &older.row_indices)
            && Arc::ptr_eq(&self.rows, &older.rows);
        // Most slots keep their row index, so compare each row only once, unless there are more
        // rows than slots to check.
        let is_by_row = self.rows.all.len() <= COUNT >> log2;
        let rows =
            self.rows.all.iter().zip(&older.rows.all).take_while(|_| is_by_row && !is_shared);
        let are_same: Vec<bool> = rows.clone().map(|(new, old)| is_same(new, old)).collect();
        // Unless a row has been reused, a slot with the same row index is unchanged.
        let is_reused = |((new, old), is_same): ((&Row, &Row), &bool)| {
            !is_same && new.count > 0 && old.count > 0
        };
        let must_check_each =
            !is_by_row || log2 > SPARSE_LOG2 || rows.zip(&are_same).any(is_reused);
        let len = BLOCK.max(1 << log2);
        let (rest, rest_before) = (self.row(COUNT - 1), older.row(COUNT - 1));
        let end = if is_shared {
            0
        } else if is_same(rest, rest_before) {
            self.row_indices.len().max(older.row_indices.len())
        } else {
            COUNT
        };
        let is_other = move |at: usize| {
            let block = |table: &'t Self| table.row_indices.get(at..at + len);
            block(self).zip(block(older)).is_none_or(|(new, old)| new != old)
        };
        let blocks = (0..end).step_by(len);
        let blocks = blocks.filter(move |&at| must_check_each || is_other(at));
        let slots = blocks.flat_map(move |at| (at + first..at + len).step_by(1 << log2));
        slots.filter_map(move |slot| {
            let (new, old) = (self.row_index(slot), older.row_index(slot));
            let is_same = if is_by_row && new == old {
                are_same[new]
            } else {
                is_same(&self.rows.all[new], &older.rows.all[old])
            };
            let number = u16::try_from(slot).ok().filter(|_| !is_same);
            number.and_then(Slot::new)
        })
    }

    /// Checks the table's invariants.
    ///
    /// # Panics
    ///
    /// If an invariant is violated.
    pub(crate) fn check_invariants(&self) {
        let mut counts = vec![0u16; self.rows.all.len()];
        (0..COUNT).for_each(|slot| counts[self.row_index(slot)] += 1);
        assert!(self.row_indices.len().is_multiple_of(BLOCK), "row indices must form whole blocks");
        for ((row_index, row), count) in (0..).zip(&self.rows.all).zip(counts) {
            assert_eq!(row.count, count, "a row's count must match its slots");
            assert_eq!(row.ver, row.config.ver, "a row's ver must match its configuration");
            let free = self.rows.free.iter().filter(|other| **other == row_index).count();
            assert_eq!(
                free,
                usize::from(count == 0),
                "each empty row must be on the free list exactly once"
            );
        }
    }
}

impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        let is_shared = Arc::ptr_eq(&self.row_indices, &other.row_indices)
            && Arc::ptr_eq(&self.rows, &other.rows);
        // Compare the configurations, not the row indices.
        is_shared || (0..COUNT).all(|slot| self.row(slot).config == other.row(slot).config)
    }
}

impl Eq for Table {}
