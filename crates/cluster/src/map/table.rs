//! Who holds each slot, as a table of the configurations that there are and each slot's row in it.
//!
//! Slots that have the same history have the same configuration, so there are few rows: hundreds in a cluster of a few
//! nodes, however many slots a change touches. A change is worked out once for each row; a new version of the map copies
//! two bytes a slot and a pointer a row; and what is asked of all slots is asked of the rows. Simulated clusters use few
//! slots (`Founding::slots`): the row that all later ones share is kept once.
//!
//! Invariants: each slot's row is in the table; a row's count is the number of its slots, and rows of none are free;
//! `places` is whole blocks, and all slots after it are in row `rest`.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ringhold_types::id::MapIdx;
use ringhold_types::slot::{SLOTS, Slot};

use super::SlotConfig;
use crate::map::slot_set::SlotSet;

const COUNT: usize = SLOTS as usize;
/// So many rows stay free before one is used again: versions that follow one another seldom have different
/// configurations in one row, and are compared quickly ([`Table::changed`]).
const RESTING: usize = 64;
/// Slots whose rows are compared at once.
const BLOCK: usize = 128;
/// A shard with fewer slots than one in two to this power looks at each of them.
const SPARSE_LOG2: u32 = 4;

const _: () = assert!(COUNT.is_multiple_of(BLOCK) && BLOCK >= 1 << SPARSE_LOG2);

/// The configurations of all slots. Copies share what neither changes.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    /// The row of each slot, from the first on; whole blocks.
    places: Arc<[u16]>,
    /// The row of all others.
    rest: u16,
    rows: Arc<Rows>,
}

#[derive(Clone, Debug)]
struct Rows {
    all: Vec<Row>,
    /// The rows without a slot, the first to be free first.
    free: VecDeque<u16>,
}

#[derive(Clone, Debug)]
struct Row {
    config: Arc<SlotConfig>,
    /// The configuration's, beside the others'.
    ver: MapIdx,
    count: u16,
}

impl Rows {
    /// The row of a configuration that has no slot yet.
    fn add(&mut self, config: SlotConfig) -> u16 {
        let row = Row { ver: config.ver, config: Arc::new(config), count: 0 };
        if self.free.len() > RESTING
            && let Some(place) = self.free.pop_front()
        {
            self.all[usize::from(place)] = row;
            return place;
        }
        self.all.push(row);
        u16::try_from(self.all.len() - 1).expect("rows have slots, which are fewer")
    }

    /// A slot goes from one row to another.
    fn pass(&mut self, from: u16, to: u16) {
        self.all[usize::from(to)].count += 1;
        let row = &mut self.all[usize::from(from)];
        row.count -= 1;
        if row.count == 0 {
            self.free.push_back(from);
        }
    }
}

/// What a change made of a row.
#[derive(Clone, Copy, PartialEq)]
enum Became {
    Untried,
    Same,
    Other(u16),
}

impl Table {
    /// All slots of one configuration.
    pub(crate) fn of(config: SlotConfig) -> Self {
        let row = Row { ver: config.ver, config: Arc::new(config), count: SLOTS };
        let rows = Rows { all: vec![row], free: VecDeque::new() };
        Self { places: Arc::default(), rest: 0, rows: Arc::new(rows) }
    }

    /// The first `count` slots of one configuration, the others of none.
    pub(crate) fn of_first(count: u16, config: SlotConfig) -> Self {
        let (first, rest) = (usize::from(count), COUNT - usize::from(count));
        Self::of_runs(vec![(first, config), (rest, SlotConfig::default())])
    }

    /// Slot by slot, from the first on: runs of equal configurations, each with its length.
    ///
    /// # Panics
    ///
    /// Unless the lengths sum up to the number of slots.
    pub(crate) fn of_runs(runs: Vec<(usize, SlotConfig)>) -> Self {
        let mut known: BTreeMap<SlotConfig, u16> = BTreeMap::new();
        let mut rows = Rows { all: Vec::new(), free: VecDeque::new() };
        let mut places = Vec::with_capacity(COUNT);
        for (count, config) in runs {
            let place = *known.entry(config).or_insert_with_key(|config| rows.add(config.clone()));
            places.resize(places.len() + count, place);
        }
        assert!(places.len() == COUNT, "every slot is in a run");
        places.iter().for_each(|place| rows.all[usize::from(*place)].count += 1);
        let empty = (0..).zip(&rows.all).filter(|(_, row)| row.count == 0).map(|(place, _)| place);
        rows.free = empty.collect();
        let rest = places[COUNT - 1];
        let apart = places.iter().rposition(|place| *place != rest).map_or(0, |last| last + 1);
        places.truncate(apart.next_multiple_of(BLOCK));
        Self { places: places.into(), rest, rows: Arc::new(rows) }
    }

    /// The row that the slot of this index is in.
    #[inline]
    fn place(&self, idx: usize) -> usize {
        usize::from(self.places.get(idx).copied().unwrap_or(self.rest))
    }

    #[inline]
    fn row(&self, idx: usize) -> &Row {
        &self.rows.all[self.place(idx)]
    }

    /// The configuration of a slot.
    #[inline]
    pub(crate) fn get(&self, slot: Slot) -> &SlotConfig {
        &self.row(slot.index()).config
    }

    /// The configurations in the order of the slots, each with the number of slots that follow one another with it.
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

    /// The configurations that there are, each with the number of its slots.
    pub(crate) fn configs(&self) -> impl Iterator<Item = (&SlotConfig, u16)> {
        let used = self.rows.all.iter().filter(|row| row.count > 0);
        used.map(|row| (&*row.config, row.count))
    }

    /// The slots of whose configuration `is_it` holds.
    pub(crate) fn slots_where(&self, is_it: impl Fn(&SlotConfig) -> bool) -> SlotSet {
        let are: Vec<bool> =
            self.rows.all.iter().map(|row| row.count > 0 && is_it(&row.config)).collect();
        if !are.contains(&true) {
            return SlotSet::default();
        }
        let end = if are[usize::from(self.rest)] { COUNT } else { self.places.len() };
        Slot::all().take(end).filter(|slot| are[self.place(slot.index())]).collect()
    }

    /// Does `change` to the configurations of `slots`, once to equal ones; it says whether it did anything.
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
            // Those beyond are in a row that has not changed.
            let Some(place) = places.get_mut(slot.index()) else { break };
            if let Became::Other(after) = became[usize::from(*place)] {
                rows.pass(*place, after);
                *place = after;
            }
        }
    }

    /// Gives each of `slots` a place of its own.
    fn reach(&mut self, slots: &SlotSet) {
        let end = slots.iter().last().map_or(0, |slot| slot.index() + 1).next_multiple_of(BLOCK);
        if end > self.places.len() {
            let mut places = self.places.to_vec();
            places.resize(end, self.rest);
            self.places = places.into();
        }
    }

    /// The slots, every 2^`log2`-th from `first` on, whose configuration is another one in `older`. `is_one_log`: both are
    /// of one log, where configurations of equal ver are equal.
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
        // Most slots are in the row that they were in: whether that is still the same is found once.
        let rows = self.rows.all.iter().zip(&older.rows.all).take_while(|_| !is_shared);
        let are_same: Vec<bool> = rows.clone().map(|(new, old)| is_same(new, old)).collect();
        // Unless a row has had other slots meanwhile, a slot that is in the row that it was in has not changed.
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

    /// Checks what must always hold.
    ///
    /// # Panics
    ///
    /// When it does not.
    pub(crate) fn check_invariants(&self) {
        let mut counts = vec![0u16; self.rows.all.len()];
        (0..COUNT).for_each(|slot| counts[self.place(slot)] += 1);
        assert!(self.places.len().is_multiple_of(BLOCK), "places are whole blocks");
        for ((place, row), count) in (0..).zip(&self.rows.all).zip(counts) {
            assert_eq!(row.count, count, "a row's slots are counted");
            assert_eq!(row.ver, row.config.ver, "a row has the ver of its configuration");
            let free = self.rows.free.iter().filter(|other| **other == place).count();
            assert_eq!(free, usize::from(count == 0), "rows without slots are free, once");
        }
    }
}

impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        let is_shared =
            Arc::ptr_eq(&self.places, &other.places) && Arc::ptr_eq(&self.rows, &other.rows);
        // Whatever the rows are that the configurations are in.
        is_shared || (0..COUNT).all(|slot| self.row(slot).config == other.row(slot).config)
    }
}

impl Eq for Table {}
