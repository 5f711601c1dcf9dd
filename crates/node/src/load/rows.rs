//! Stores the statistics of all slots compactly.
//!
//! A busy node soon has a row for every slot, and that memory is outside its limit. Rates are
//! estimates from samples, so they are stored in single precision. A checkpoint is of use for two
//! intervals only, so only the slots that were sampled in those have one.

use std::collections::BTreeMap;

use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::Instant;

use super::long_term::Checkpoint;
use super::{Amounts, MEASURES, SlotStats, WINDOWS};

/// Number of consecutive rows that are allocated together.
const PAGE_ROWS: usize = 64;
/// Number of pages for all slots and for the row without a slot, which is the first.
pub(super) const PAGES: usize = (SLOTS as usize + 1).div_ceil(PAGE_ROWS);

type Rates = [f32; MEASURES];

/// The statistics per slot. The key `None` collects the costs that belong to no slot.
#[derive(Debug, Default)]
pub(super) struct Rows {
    /// When a request for any slot was last sampled.
    pub(super) slot_sampled_at: Option<Instant>,
    pages: BTreeMap<usize, Box<[Option<Row>]>>,
    /// The start and the checkpoints of the last two intervals with samples, oldest first.
    intervals: [(Instant, BTreeMap<Option<Slot>, Rates>); 2],
}

/// A [`SlotStats`] without its checkpoints.
#[derive(Clone, Copy, Debug)]
struct Row {
    since: Instant,
    at: Instant,
    rates: [Rates; WINDOWS.len()],
    total: Amounts,
    measured: [f32; WINDOWS.len()],
}

impl Rows {
    /// Changes the statistics of `slot`, which start empty.
    pub(super) fn update(&mut self, slot: Option<Slot>, change: impl FnOnce(&mut SlotStats)) {
        let idx = slot.map_or(0, |slot| slot.index() + 1);
        let mut stats = self.get(idx).map(|(_, stats)| stats).unwrap_or_default();
        change(&mut stats);
        let SlotStats { since, at, rates, total, measured, checkpoints } = stats;
        let page =
            self.pages.entry(idx / PAGE_ROWS).or_insert_with(|| vec![None; PAGE_ROWS].into());
        page[idx % PAGE_ROWS] =
            Some(Row { since, at, rates: rates.map(narrow), total, measured: narrow(measured) });
        if checkpoints[1].at > self.intervals[1].0 {
            self.intervals.swap(0, 1);
            self.intervals[1] = (checkpoints[1].at, BTreeMap::new());
        }
        for (start, rates) in self.intervals.iter_mut().filter(|it| it.0 > Instant::default()) {
            match checkpoints.iter().find(|it| it.at == *start) {
                Some(checkpoint) => rates.insert(slot, narrow(checkpoint.rates)),
                None => rates.remove(&slot),
            };
        }
    }

    /// Returns the rows of one of the [`PAGES`], in slot order.
    pub(super) fn page(&self, page: usize) -> impl Iterator<Item = (Option<Slot>, SlotStats)> {
        let count = self.pages.get(&page).map_or(0, |rows| rows.len());
        (0..count).filter_map(move |at| self.get(page * PAGE_ROWS + at))
    }

    pub(super) fn get(&self, idx: usize) -> Option<(Option<Slot>, SlotStats)> {
        let Row { since, at, rates, total, measured } =
            self.pages.get(&(idx / PAGE_ROWS))?[idx % PAGE_ROWS]?;
        let slot = idx.checked_sub(1).and_then(|it| Slot::new(it.try_into().ok()?));
        let mut checkpoints = [Checkpoint::default(); 2];
        for (at, rates) in self.intervals.iter().filter_map(|it| Some((it.0, it.1.get(&slot)?))) {
            checkpoints = [checkpoints[1], Checkpoint { at, rates: rates.map(f64::from) }];
        }
        let (rates, measured) = (rates.map(|it| it.map(f64::from)), measured.map(f64::from));
        Some((slot, SlotStats { since, at, rates, total, measured, checkpoints }))
    }
}

#[expect(clippy::cast_possible_truncation, reason = "the sampling error is far larger")]
fn narrow<const N: usize>(values: [f64; N]) -> [f32; N] {
    values.map(|value| value as f32)
}
