//! Stores slot configurations as a table of shared rows plus one row index per slot.
//!
//! Slots with the same history share a configuration, so a cluster of a few nodes has only hundreds
//! of rows, however many slots a change touches. A change is computed once per row, and queries
//! over all slots scan the rows. A new version of the map copies two bytes per slot and one pointer
//! per row. Simulated clusters use few slots (`Founding::slots`), so the row index that all
//! trailing slots share is stored once.
//!
//! Invariants: every slot's row exists; a row's count equals its number of slots, and rows with a
//! count of zero are on the free list; `places` consists of whole blocks, and all slots beyond it
//! use row `rest`.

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
const RESTING: usize = 64;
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
    places: Arc<[u16]>,
    /// Row index of all slots beyond `places`.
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
        if self.free.len() > RESTING
            && let Some(place) = self.free.pop_front()
        {
            self.all[usize::from(place)] = row;
            return place;
        }
        self.all.push(row);
        u16::try_from(self.all.len() - 1).expect("the number of slots bounds the number of rows")
    }

    /// Updates the counts for one slot that moves from row `from` to row `to`.
    fn pass(&mut self, from: u16, to: u16) {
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
enum Became {
    Untried,
    Same,
    Other(u16),
}

impl Table {
    /// Creates a table in which every slot has `config`.
    pub(crate) fn of(config: SlotConfig) -> Self {
        let row = Row { ver: config.ver, config: Arc::new(config), count: SLOTS };
        let rows = Rows { all: vec![row], free: VecDeque::new() };
        Self { places: Arc::default(), rest: 0, rows: Arc::new(rows) }
    }

    /// Creates a table in which the first `count` slots have `config` and the rest have the default
    /// configuration.
    pub(crate) fn of_first(count: u16, config: SlotConfig) -> Self {
        let (first, rest) = (usize::from(count), COUNT - usize::from(count));
        Self::of_runs(vec![(first, config), (rest, SlotConfig::default())])
    }

    /// Creates a table from (length, configuration) runs, starting at slot 0.
    ///
    /// # Panics
    ///
    /// If the lengths do not add up to the number of slots.
    pub(crate) fn of_runs(runs: Vec<(usize, SlotConfig)>) -> Self {
        let mut known: BTreeMap<SlotConfig, u16> = BTreeMap::new();
        let mut rows = Rows { all: Vec::new(), free: VecDeque::new() };
        let mut places = Vec::with_capacity(COUNT);
        for (count, config) in runs {
            let place = *known.entry(config).or_insert_with_key(|config| rows.add(config.clone()));
            places.resize(places.len() + count, place);
        }
        assert!(places.len() == COUNT, "runs must cover every slot");
        places.iter().for_each(|place| rows.all[usize::from(*place)].count += 1);
        let empty = (0..).zip(&rows.all).filter(|(_, row)| row.count == 0).map(|(place, _)| place);
        rows.free = empty.collect();
        let rest = places[COUNT - 1];
        let apart = places.iter().rposition(|place| *place != rest).map_or(0, |last| last + 1);
        places.truncate(apart.next_multiple_of(BLOCK));
        Self { places: places.into(), rest, rows: Arc::new(rows) }
    }

    /// Returns the row index of slot `idx`.
    #[inline]
    fn place(&self, idx: usize) -> usize {
        usize::from(self.places.get(idx).copied().unwrap_or(self.rest))
    }

    #[inline]
    fn row(&self, idx: usize) -> &Row {
        &self.rows.all[self.place(idx)]
    }

    /// Returns the configuration of `slot`.
    #[inline]
    pub(crate) fn get(&self, slot: Slot) -> &SlotConfig {
        &self.row(slot.index()).config
    }

    /// Returns the configurations as (length, configuration) runs, in slot order.
    pub(crate) fn runs(&self) -> Vec<(usize, &SlotConfig)> {
        let rest = (COUNT - self.places.len(), self.rest);
        let mut runs: Vec<(usize, &SlotConfig)> = Vec::new();
        for (count, place) in self.places.iter().map(|place| (1, *place)).chain([rest]) {
            let config = &*self.rows.all[usize::from(place)].config;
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

    /// Returns the slots whose configuration satisfies `is_it`.
    pub(crate) fn slots_where(&self, is_it: impl Fn(&SlotConfig) -> bool) -> SlotSet {
        let are: Vec<bool> =
            self.rows.all.iter().map(|row| row.count > 0 && is_it(&row.config)).collect();
        if !are.contains(&true) {
            return SlotSet::default();
        }
        let end = if are[usize::from(self.rest)] { COUNT } else { self.places.len() };
        Slot::all().take(end).filter(|slot| are[self.place(slot.index())]).collect()
    }

    /// Applies `change` to the configurations of `slots`, once per row. `change` returns whether it
    /// modified the configuration.
    pub(crate) fn change(
        &mut self,
        slots: &SlotSet,
        mut change: impl FnMut(&mut SlotConfig) -> bool,
    ) {
        let mut became = vec![Became::Untried; self.rows.all.len()];
        let mut changed = Vec::new();
        for slot in slots.iter() {
            let before = self.place(slot.index());
            if became[before] == Became::Untried {
                let mut config = (*self.rows.all[before].config).clone();
                became[before] = Became::Same;
                if change(&mut config) {
                    changed.push((before, config));
                }
            }
        }
        if changed.is_empty() {
            return;
        }
        if changed.iter().any(|(before, _)| *before == usize::from(self.rest)) {
            self.reach(slots);
        }
        let (places, rows) = (Arc::make_mut(&mut self.places), Arc::make_mut(&mut self.rows));
        for (before, config) in changed {
            became[before] = Became::Other(rows.add(config));
        }
        for slot in slots.iter() {
            // Slots beyond `places` are in a row that did not change.
            let Some(place) = places.get_mut(slot.index()) else { break };
            if let Became::Other(after) = became[usize::from(*place)] {
                rows.pass(*place, after);
                *place = after;
            }
        }
    }

    /// Extends `places` to cover all of `slots`.
    fn reach(&mut self, slots: &SlotSet) {
        let end = slots.iter().last().map_or(0, |slot| slot.index() + 1).next_multiple_of(BLOCK);
        if end > self.places.len() {
            let mut places = self.places.to_vec();
            places.resize(end, self.rest);
            self.places = places.into();
        }
    }

    /// Returns the slots whose configuration differs from `older`, among every 2^`log2`-th slot
    /// starting at `first`. Set `is_one_log` if both tables come from the same log, where equal
    /// `ver` implies equal configurations.
    pub(crate) fn changed<'t>(
        &'t self,
        older: &'t Self,
        (first, log2): (usize, u32),
        is_one_log: bool,
    ) -> impl Iterator<Item = Slot> + 't {
        let is_same = move |new: &Row, old: &Row| {
            new.ver == old.ver && (is_one_log || new.config == old.config)
        };
        let is_shared =
            Arc::ptr_eq(&self.places, &older.places) && Arc::ptr_eq(&self.rows, &older.rows);
        // Most slots keep their row index, so compare each row only once.
        let rows = self.rows.all.iter().zip(&older.rows.all).take_while(|_| !is_shared);
        let are_same: Vec<bool> = rows.clone().map(|(new, old)| is_same(new, old)).collect();
        // Unless a row has been reused, a slot with the same row index is unchanged.
        let is_reused = |((new, old), is_same): ((&Row, &Row), &bool)| {
            !is_same && new.count > 0 && old.count > 0
        };
        let is_each_looked_at = log2 > SPARSE_LOG2 || rows.zip(&are_same).any(is_reused);
        let len = BLOCK.max(1 << log2);
        let (rest, rest_before) = (self.row(COUNT - 1), older.row(COUNT - 1));
        let end = if is_shared {
            0
        } else if is_same(rest, rest_before) {
            self.places.len().max(older.places.len())
        } else {
            COUNT
        };
        let is_other = move |at: usize| {
            let block = |table: &'t Self| table.places.get(at..at + len);
            block(self).zip(block(older)).is_none_or(|(new, old)| new != old)
        };
        let blocks = (0..end).step_by(len);
        let blocks = blocks.filter(move |&at| is_each_looked_at || is_other(at));
        let slots = blocks.flat_map(move |at| (at + first..at + len).step_by(1 << log2));
        slots.filter_map(move |slot| {
            let (new, old) = (self.place(slot), older.place(slot));
            let is_same = if new == old {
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
        (0..COUNT).for_each(|slot| counts[self.place(slot)] += 1);
        assert!(self.places.len().is_multiple_of(BLOCK), "row indices must form whole blocks");
        for ((place, row), count) in (0..).zip(&self.rows.all).zip(counts) {
            assert_eq!(row.count, count, "a row's count must match its slots");
            assert_eq!(row.ver, row.config.ver, "a row's ver must match its configuration");
            let free = self.rows.free.iter().filter(|other| **other == place).count();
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
        let is_shared =
            Arc::ptr_eq(&self.places, &other.places) && Arc::ptr_eq(&self.rows, &other.rows);
        // Compare the configurations, not the row indices.
        is_shared || (0..COUNT).all(|slot| self.row(slot).config == other.row(slot).config)
    }
}

impl Eq for Table {}
