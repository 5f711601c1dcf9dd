//! What the nodes bear, and how it could be better: a search on the figures of one moment.
//!
//! How to share out slots so that the busiest node has least is a bin-packing problem, so this is a heuristic: first the heaviest slots
//! that fit fill up the nodes that have less than their share, then the busiest node is relieved step by step, by one
//! slot or by two, while each step helps.
//!
//! Many clients ask one node for everything, which sends on what others have. Such a node gains little when a slot leaves it, or nothing: it sends on the
//! requests for that one as well. What it costs a node to have a slot is less by that (`LoadModel::cost`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrayvec::ArrayVec;
use ringhold_types::id::{Member, NodeId};
use ringhold_types::limits::REPLICAS_MAX;
use ringhold_types::slot::Slot;

use super::report::{Cost, LoadReport};
use crate::map::Map;
use crate::map::balancing::{
    Alternative, Balancing, Cause, Decision, Figure, Level, Means, Mix, NAMED_MAX, Override, Shift,
    Tuning,
};
use crate::map::slot_set::SlotSet;

/// The load of all slots and nodes together.
const WHOLE: u128 = 1_000_000_000_000;
/// Parts of all operations are counted in so small ones that their product with a load has 64 bits: a search multiplies them a million times.
const PART_BITS: u32 = 20;
const LOAD_MAX: u64 = 1 << (63 - PART_BITS);
/// A node's fair part of the load.
const FAIR: Level = 1000;
/// A step that makes the busiest node's part smaller by less than this is not worth its trouble.
const STEP_MIN: Level = 10;
/// Data is moved only if that makes it smaller by so much more.
const COPIES_MIN: Level = 30;
/// The most steps of one search, and the slots of a node that each looks at.
const STEPS_MAX: usize = 64;
const LOOKED_AT_MAX: usize = 32;
/// Who sends on less than one in so many requests of the cluster is taken for one who sends on so many.
const SENT_ON_PARTS: u64 = 4;
/// What a node sends on is told as a reason if it has so much for that.
const ELSEWHERE_MIN: Level = 100;
/// A node with so much of its memory in use, in thousandths, is relieved, if another one has so much less.
const MEMORY_HIGH: Level = 900;
/// It is relieved until it has so much in use, by as many decisions as that takes: else it would be as full again a moment later.
const MEMORY_EASED: Level = 800;
const MEMORY_APART: Level = 150;
/// Then so many times as many slots are copied at a time: who waits for room evicts meanwhile.
const MEMORY_COPIES: u32 = 16;

/// From how full a node is relieved: who was relieved a moment ago is until the end.
fn memory_high(balancing: &Balancing) -> Level {
    let last = balancing.decisions.last().map(|decision| decision.cause);
    if last == Some(Cause::Memory) { MEMORY_EASED } else { MEMORY_HIGH }
}

/// A node that takes data.
#[derive(Clone, Debug)]
struct NodeLoad {
    member: Member,
    zone: Arc<str>,
    /// Its part of the load is to be in proportion to this.
    weight: u64,
    load: u64,
    /// The part of it that is for keys of others.
    elsewhere: u64,
    /// What that would be if it had no slot and sent on everything that its clients ask for.
    sent_on: u64,
    used: u64,
    limit: u64,
}

/// A slot, with what it costs its primary.
#[derive(Clone, Debug)]
struct Item {
    slot: Slot,
    load: u64,
    /// Its part of all operations, of `1 << PART_BITS`.
    part: u64,
    len: u64,
    /// Indices of nodes, the primary first.
    owners: ArrayVec<usize, { REPLICAS_MAX as usize }>,
    /// Whether it was moved a moment ago.
    stays: bool,
}

/// The nodes and slots of a cluster with what they cost.
#[derive(Clone, Debug)]
pub struct LoadModel {
    bearers: Vec<NodeLoad>,
    items: Vec<Item>,
    weights: u64,
    loads: u64,
    is_busy: bool,
    /// A node with so much of its memory in use is relieved.
    memory_high: Level,
    tuning: Tuning,
    /// The slots that placement was told the owners of.
    placed: SlotSet,
}

/// What may still be copied.
#[derive(Clone, Copy, Debug, Default)]
struct Budget {
    slots: u32,
    /// In bytes.
    len: u64,
}

impl Budget {
    /// A slot of so many bytes is copied.
    fn take(&mut self, len: u64) {
        (self.slots, self.len) = (self.slots - 1, self.len - len);
    }
}

/// A step of the search: this slot goes there, and makes another one go on from there, or back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Step {
    /// What the busiest of these nodes has after it.
    level: Level,
    item: usize,
    to: usize,
    next: Option<(usize, usize)>,
}

impl LoadModel {
    /// Those of the nodes that take data; `stay`: slots that may not be moved.
    ///
    /// # Errors
    ///
    /// The first node that has not told its load.
    pub fn new(
        map: &Map,
        reports: &BTreeMap<Member, &LoadReport>,
        stay: &SlotSet,
    ) -> Result<Self, NodeId> {
        let tuning = map.balancing.tuning;
        let takers: Vec<_> = map.nodes().filter(|(_, it)| it.is_alive && it.takes_data()).collect();
        let all: Vec<&LoadReport> = takers
            .iter()
            .map(|(id, record)| reports.get(&record.member(*id)).copied().ok_or(*id))
            .collect::<Result<_, _>>()?;
        let whole = all.iter().fold(Cost::default(), |sum, report| sum.and(report.sum()));
        let load_of = |cost: Cost| load(tuning.mix, cost, whole);
        let hundredths: Vec<u64> =
            takers.iter().map(|(_, it)| it.announced.weight.hundredths().into()).collect();
        let weights = capable(&hundredths, &all);
        let operations = |report: &LoadReport| -> u64 {
            report.slots.iter().map(|told| told.cost.operations).fold(0, u64::saturating_add)
        };
        let asked = all.iter().map(|report| operations(report)).fold(0, u64::saturating_add).max(1);
        let bearers: Vec<NodeLoad> = takers
            .iter()
            .zip(&all)
            .zip(weights)
            .map(|(((id, record), report), weight)| NodeLoad {
                member: record.member(*id),
                zone: Arc::clone(&record.announced.zone),
                weight,
                load: load_of(report.sum()),
                elsewhere: load_of(report.elsewhere),
                // It sends on what it does not have, and clients ask every node for the same. Of few requests that is not believed.
                sent_on: of(
                    load_of(report.elsewhere),
                    asked,
                    asked.saturating_sub(operations(report)).max(asked / SENT_ON_PARTS),
                )
                .min(LOAD_MAX),
                used: report.used,
                limit: report.limit.max(1),
            })
            .collect();
        let index: BTreeMap<Member, usize> =
            bearers.iter().enumerate().map(|(idx, bearer)| (bearer.member, idx)).collect();
        let mut items = Vec::new();
        for (idx, told) in all
            .iter()
            .enumerate()
            .flat_map(|(idx, report)| report.slots.iter().map(move |told| (idx, told)))
        {
            let config = map.slot(told.slot);
            let others = config.isr.iter().filter(|member| Some(**member) != config.primary);
            let others = others.filter_map(|member| index.get(member).copied());
            // Who has handed it over since tells what it does not have.
            if config.primary == Some(bearers[idx].member) {
                items.push(Item {
                    slot: told.slot,
                    load: load_of(told.cost),
                    part: of(told.cost.operations, 1 << PART_BITS, asked),
                    len: told.len,
                    owners: std::iter::once(idx).chain(others).take(REPLICAS_MAX.into()).collect(),
                    stays: stay.contains(told.slot),
                });
            }
        }
        let mut placed = SlotSet::default();
        map.balancing.overrides.iter().for_each(|of| placed.extend(&of.slots));
        let most = u64::from(tuning.busy_min).saturating_mul(1_000_000);
        Ok(Self {
            weights: bearers.iter().map(|bearer| bearer.weight).sum::<u64>().max(1),
            loads: bearers.iter().map(|bearer| bearer.load).sum::<u64>().max(1),
            is_busy: all.iter().any(|report| report.sum().cpu >= most),
            memory_high: memory_high(&map.balancing),
            bearers,
            items,
            tuning,
            placed,
        })
    }

    /// What each node has.
    pub fn levels(&self) -> impl Iterator<Item = (NodeId, Level)> + '_ {
        (0..self.bearers.len()).map(|idx| (self.bearers[idx].member.node, self.level(idx)))
    }

    /// The part of a node's share that the requests of `slot` are.
    #[must_use]
    pub fn level_of(&self, slot: Slot) -> Level {
        let item = self.items.iter().find(|item| item.slot == slot);
        item.map_or(0, |item| self.level_with(item.owners[0], item.load))
    }

    /// Whether any node uses enough of a processor for load to matter.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// What the node with most load has.
    #[must_use]
    pub fn top(&self) -> Level {
        self.level_by(Cause::Load)
    }

    /// What the node with most has of what `cause` is about.
    #[must_use]
    pub fn level_by(&self, cause: Cause) -> Level {
        (0..self.bearers.len()).map(|idx| self.level_of_node(cause, idx)).max().unwrap_or_default()
    }

    fn level_of_node(&self, cause: Cause, idx: usize) -> Level {
        match cause {
            Cause::Load => self.level(idx),
            Cause::Memory => self.fullness(idx),
        }
    }

    /// What all nodes have beyond the goal.
    fn excess(&self) -> Level {
        let beyond = |(_, level): (NodeId, Level)| level.saturating_sub(self.tuning.goal);
        self.levels().map(beyond).fold(0, Level::saturating_add)
    }

    /// What is to be made better now, if anything, the more urgent first.
    pub fn causes(&self) -> impl Iterator<Item = Cause> {
        let is_full = self.crowded(self.memory_high).is_some();
        let memory = is_full.then_some(Cause::Memory);
        memory.into_iter().chain(self.is_uneven().then_some(Cause::Load))
    }

    fn is_uneven(&self) -> bool {
        self.is_busy && self.top() >= self.tuning.threshold
    }

    /// The best way that is found, and the owners that slots are to have for it. `number` and `at_ms` are the decision's.
    #[must_use]
    pub fn decide(&self, cause: Cause, (number, at_ms): (u64, u64)) -> (Decision, Vec<Override>) {
        let outcome = |scales: &Self, means| Alternative {
            means,
            level: scales.level_by(cause),
            len: scales.moved_from(self).map(|(_, now)| now.len).sum(),
        };
        let mut refused = vec![outcome(self, Means::Nothing)];
        let (mut chosen, mut means) = (self.clone(), Means::HandOvers);
        if cause == Cause::Memory {
            (chosen, means) = (self.relieved(), Means::Copies);
            if chosen.moved_from(self).next().is_none() {
                if self.is_uneven() {
                    return self.decide(Cause::Load, (number, at_ms));
                }
                means = Means::Nothing;
            }
        } else {
            chosen.hand_over();
            chosen.improve(Budget::default());
            let mut copied = chosen.clone();
            let left = copied.copy(self.budget(1));
            copied.improve(left);
            if copied.excess() + COPIES_MIN <= chosen.excess() {
                refused.push(outcome(&chosen, Means::HandOvers));
                (chosen, means) = (copied, Means::Copies);
            } else if copied.excess() < chosen.excess() {
                refused.push(outcome(&copied, Means::Copies));
            }
            if chosen.excess() + STEP_MIN > self.excess() {
                (chosen, means) = (self.clone(), Means::Nothing);
            }
        }
        refused.retain(|refused| refused.means != means);
        let shifts = chosen.shifts(self);
        let fullest = (0..self.bearers.len()).max_by_key(|&idx| self.level_of_node(cause, idx));
        if let Some(idx) = fullest.filter(|_| cause == Cause::Load) {
            let elsewhere = self.bearers[idx].elsewhere;
            if self.level_with(idx, elsewhere) >= ELSEWHERE_MIN {
                let level = self.level_less(idx, elsewhere);
                refused.push(Alternative { means: Means::Clients, level, len: 0 });
            }
        }
        let is_named = |node: NodeId| shifts.iter().any(|it| it.from == node || it.to == node);
        let figures = (0..self.bearers.len())
            .filter(|idx| Some(*idx) == fullest || is_named(self.bearers[*idx].member.node));
        let figure = |idx: usize| Figure {
            node: self.bearers[idx].member.node,
            before: self.level_of_node(cause, idx),
            predicted: chosen.level_of_node(cause, idx),
        };
        let overrides = chosen.overrides(self, &shifts);
        let decision = Decision {
            number,
            at_ms,
            cause,
            figures: figures.map(figure).take(NAMED_MAX).collect(),
            heaviest: chosen.obstacle(cause),
            outcome: None,
            chosen: outcome(&chosen, means),
            refused,
            shifts,
        };
        (decision, overrides)
    }

    /// The part of the load that a node has with this, for its weight.
    fn level_with(&self, idx: usize, load: u64) -> Level {
        let (all, weight) = (u128::from(self.loads), u128::from(self.bearers[idx].weight));
        let level = u128::from(load) * u128::from(self.weights) * u128::from(FAIR) / (all * weight);
        Level::try_from(level).unwrap_or(Level::MAX)
    }

    fn level(&self, idx: usize) -> Level {
        self.level_with(idx, self.bearers[idx].load)
    }

    /// What a node bears more when it is the primary of this slot than when it is not.
    fn cost(&self, item: usize, idx: usize) -> u64 {
        let Item { load, part, .. } = self.items[item];
        load.saturating_sub((self.bearers[idx].sent_on * part) >> PART_BITS)
    }

    fn level_less(&self, idx: usize, load: u64) -> Level {
        self.level_with(idx, self.bearers[idx].load.saturating_sub(load))
    }

    fn level_more(&self, idx: usize, load: u64) -> Level {
        self.level_with(idx, self.bearers[idx].load.saturating_add(load))
    }

    /// The part of its memory that a node uses.
    fn fullness(&self, idx: usize) -> Level {
        let NodeLoad { used, limit, .. } = self.bearers[idx];
        let level = u128::from(used) * u128::from(FAIR) / u128::from(limit);
        Level::try_from(level).unwrap_or(Level::MAX)
    }

    /// The node with most load, if that is more than it should be; `done`: of these nothing more is to be had.
    fn busiest(&self, done: &BTreeSet<usize>) -> Option<usize> {
        let left = (0..self.bearers.len()).filter(|idx| !done.contains(idx));
        left.max_by_key(|&idx| self.level(idx)).filter(|&idx| self.level(idx) > self.tuning.goal)
    }

    /// The slots of a node as primary that may move and cost something, with what that is.
    fn movable(&self, idx: usize) -> Vec<(Reverse<u64>, usize)> {
        let items = self.items.iter().enumerate();
        let its = items.filter(|(_, it)| it.owners.first() == Some(&idx) && !it.stays);
        let costs = its.map(|(item, _)| (Reverse(self.cost(item, idx)), item));
        costs.filter(|(Reverse(cost), _)| *cost > 0).collect()
    }

    /// The same, the heaviest first.
    fn heaviest(&self, idx: usize) -> Vec<usize> {
        let mut heaviest = self.movable(idx);
        heaviest.sort_unstable();
        heaviest.into_iter().map(|(_, item)| item).collect()
    }

    /// Gives a slot the primary `to`: one of its backups, or a node that takes the place of the one it leaves.
    fn give(&mut self, item: usize, to: usize) {
        let from = self.items[item].owners[0];
        let (less, more) = (self.cost(item, from), self.cost(item, to));
        let Item { owners, len, .. } = &mut self.items[item];
        match owners.iter().position(|owner| *owner == to) {
            Some(at) => owners.swap(0, at),
            None => {
                owners[0] = to;
                self.bearers[to].used += *len;
                self.bearers[from].used = self.bearers[from].used.saturating_sub(*len);
            }
        }
        self.bearers[from].load = self.bearers[from].load.saturating_sub(less);
        self.bearers[to].load += more;
    }

    /// Fills up the nodes below their share with slots of those above it, of which they have a copy.
    fn hand_over(&mut self) {
        let mut done = BTreeSet::new();
        while let Some(from) = self.busiest(&done) {
            done.insert(from);
            for item in self.heaviest(from) {
                let backups: Vec<usize> = self.items[item].owners.iter().skip(1).copied().collect();
                if !self.fill_up(item, backups.into_iter()) {
                    break;
                }
            }
        }
    }

    /// The same with slots that they get a copy of, as many as may move; how many more may.
    fn copy(&mut self, mut left: Budget) -> Budget {
        let mut done = BTreeSet::new();
        while let Some(from) = self.busiest(&done) {
            done.insert(from);
            for item in self.heaviest(from) {
                let len = self.items[item].len;
                if left.slots == 0 {
                    return left;
                }
                if len > left.len {
                    continue;
                }
                let places = (0..self.bearers.len()).filter(|&to| self.has_place(item, 0, to));
                let places: Vec<usize> = places.collect();
                if !self.fill_up(item, places.into_iter()) {
                    break;
                }
                if self.items[item].owners[0] != from {
                    left.take(len);
                }
            }
        }
        left
    }

    /// Gives a slot to the one among `others` with least load, if neither has more, or the old primary less, than its share then. Whether that one still has too
    /// much.
    fn fill_up(&mut self, item: usize, others: impl Iterator<Item = usize>) -> bool {
        let from = self.items[item].owners[0];
        if self.level(from) <= self.tuning.goal {
            return false;
        }
        let after = |to: usize| self.level_more(to, self.cost(item, to));
        let left = self.level_less(from, self.cost(item, from));
        let fits = |&to: &usize| after(to) <= FAIR && left >= FAIR;
        if let Some(to) = others.min_by_key(|&to| after(to)).filter(fits) {
            self.give(item, to);
        }
        true
    }

    /// Relieves the busiest nodes while a step helps, also by moving so much data.
    fn improve(&mut self, mut left: Budget) {
        let mut done = BTreeSet::new();
        for _ in 0..STEPS_MAX {
            let Some(from) = self.busiest(&done) else { return };
            let step = self.steps(from, (left.slots > 0).then_some(left.len)).min();
            let level = self.level(from);
            let Some(step) = step.filter(|step| step.level + STEP_MIN <= level) else {
                done.insert(from);
                continue;
            };
            if !self.items[step.item].owners.contains(&step.to) {
                left.take(self.items[step.item].len);
            }
            self.give(step.item, step.to);
            if let Some((next, to)) = step.next {
                self.give(next, to);
            }
        }
    }

    /// What one decision may move: so many times as many slots as at a time.
    fn budget(&self, times: u32) -> Budget {
        let len = self.tuning.rate.saturating_mul(self.tuning.settle_s.into());
        Budget { slots: self.tuning.copies_max * times, len }
    }

    /// The steps that there are from a node; with data, of at most so many bytes, if a number is given.
    fn steps(&self, from: usize, len_max: Option<u64>) -> impl Iterator<Item = Step> {
        let mut steps = Vec::new();
        let mut of_others: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for item in self.heaviest(from).into_iter().take(LOOKED_AT_MAX) {
            let Item { len, owners, .. } = &self.items[item];
            let given = self.cost(item, from);
            let after = |to: usize| {
                self.level_less(from, given).max(self.level_more(to, self.cost(item, to)))
            };
            for &to in owners.iter().skip(1) {
                steps.push(Step { level: after(to), item, to, next: None });
                let taken = self.cost(item, to);
                let others = of_others.entry(to).or_insert_with(|| self.heaviest(to));
                let others = others.iter().filter(|&&next| self.cost(next, to) < taken);
                for &next in others.take(LOOKED_AT_MAX) {
                    let level = self.level_more(to, taken - self.cost(next, to));
                    for &third in self.items[next].owners.iter().skip(1) {
                        let more = self.cost(next, third);
                        let level = level.max(if third == from {
                            self.level_less(from, given.saturating_sub(more))
                        } else {
                            self.level_less(from, given).max(self.level_more(third, more))
                        });
                        steps.push(Step { level, item, to, next: Some((next, third)) });
                    }
                }
            }
            for to in (0..self.bearers.len()).filter(|_| len_max.is_some_and(|max| *len <= max)) {
                if self.has_place(item, 0, to) {
                    steps.push(Step { level: after(to), item, to, next: None });
                }
            }
        }
        steps.into_iter()
    }

    /// Whether `to` can take the place of the owner at `at`: it has room, and no other copy is in its zone that was not before.
    fn has_place(&self, item: usize, at: usize, to: usize) -> bool {
        let Item { owners, len, .. } = &self.items[item];
        let zone_of = |idx: usize| &self.bearers[idx].zone;
        let mut others = owners.iter().filter(|&&owner| owner != owners[at]);
        let has_zone = zone_of(owners[at]) == zone_of(to)
            || others.all(|&owner| zone_of(owner) != zone_of(to));
        let NodeLoad { used, limit, .. } = self.bearers[to];
        let has_room = used.saturating_add(*len) <= limit / 1000 * u64::from(MEMORY_HIGH);
        !owners.contains(&to) && has_zone && has_room
    }

    /// The fullest node, if its memory is nearly used up, and the emptiest, if that has room.
    fn crowded(&self, from: Level) -> Option<(usize, usize)> {
        let nodes = || 0..self.bearers.len();
        let full = nodes().max_by_key(|&idx| self.fullness(idx))?;
        let free = nodes().min_by_key(|&idx| self.fullness(idx))?;
        let most = self.fullness(full);
        (most >= from && self.fullness(free) + MEMORY_APART <= most).then_some((full, free))
    }

    /// The same with copies of the largest slots moved from the fullest node to where there is room; copies that only follow go first, since they take
    /// no load with them.
    fn relieved(&self) -> Self {
        let mut scales = self.clone();
        let mut left = self.budget(MEMORY_COPIES);
        while let Some((full, free)) = scales.crowded(MEMORY_EASED).filter(|_| left.slots > 0) {
            let place = |item: usize| {
                let Item { owners, len, stays, .. } = &scales.items[item];
                let at = owners.iter().position(|owner| *owner == full)?;
                let may_go = !stays && *len > 0 && scales.has_place(item, at, free);
                may_go.then_some((at == 0, Reverse(*len), item))
            };
            let mut places: Vec<_> = (0..scales.items.len()).filter_map(place).collect();
            places.sort_unstable();
            let before = left.slots;
            for (is_primary, Reverse(len), item) in places {
                if left.slots == 0 || scales.crowded(MEMORY_EASED) != Some((full, free)) {
                    break;
                }
                if len > left.len || !scales.has_place(item, 0, free) && is_primary {
                    continue;
                }
                if is_primary {
                    scales.give(item, free);
                } else {
                    let others = scales.items[item].owners.iter_mut();
                    others.filter(|owner| **owner == full).for_each(|owner| *owner = free);
                    scales.bearers[free].used += len;
                    scales.bearers[full].used = scales.bearers[full].used.saturating_sub(len);
                }
                scales.items[item].stays = true;
                left.take(len);
            }
            if left.slots == before {
                break;
            }
        }
        scales
    }

    /// The slots whose data is elsewhere than in `before`, as they were and are.
    fn moved_from<'s>(&'s self, before: &'s Self) -> impl Iterator<Item = (&'s Item, &'s Item)> {
        let has_moved = |(old, new): &(&Item, &Item)| {
            new.owners.iter().any(|owner| !old.owners.contains(owner))
        };
        before.items.iter().zip(&self.items).filter(has_moved)
    }

    /// What placement has to be told for these shifts. Where nobody asks for a slot any more that it was told of before, it decides again.
    fn overrides(&self, before: &Self, shifts: &[Shift]) -> Vec<Override> {
        let mut overrides: BTreeMap<ArrayVec<NodeId, { REPLICAS_MAX as usize }>, SlotSet> =
            BTreeMap::new();
        let is_shifted = |slot: Slot| shifts.iter().any(|shift| shift.slots.contains(slot));
        let mut idle = self.placed.clone();
        for (old, new) in before.items.iter().zip(&self.items) {
            idle.remove(new.slot);
            if old.owners == new.owners || !is_shifted(new.slot) {
                continue;
            }
            let is_copied = new.owners.iter().any(|owner| !old.owners.contains(owner));
            // Where only the primary changes, the other copies are placement's.
            let named = if is_copied { new.owners.len() } else { 1 };
            let owners = new.owners.iter().take(named);
            let owners = owners.map(|&owner| self.bearers[owner].member.node).collect();
            overrides.entry(owners).or_default().insert(new.slot);
        }
        if !idle.is_empty() {
            overrides.insert(ArrayVec::new(), idle);
        }
        overrides.into_iter().map(|(owners, slots)| Override { owners, slots }).collect()
    }

    /// Which slots go from whom to whom.
    fn shifts(&self, before: &Self) -> Vec<Shift> {
        let mut shifts: BTreeMap<(NodeId, NodeId, bool), SlotSet> = BTreeMap::new();
        let node = |idx: usize| self.bearers[idx].member.node;
        for (old, new) in before.items.iter().zip(&self.items) {
            let come = new.owners.iter().find(|owner| !old.owners.contains(owner));
            let gone = old.owners.iter().find(|owner| !new.owners.contains(owner));
            let shift = match come.zip(gone) {
                Some((&to, &from)) => (node(from), node(to), true),
                None if old.owners[0] != new.owners[0] => {
                    (node(old.owners[0]), node(new.owners[0]), false)
                }
                None => continue,
            };
            shifts.entry(shift).or_default().insert(new.slot);
        }
        let shift = |((from, to, is_copied), slots)| Shift { from, to, is_copied, slots };
        shifts.into_iter().map(shift).take(NAMED_MAX).collect()
    }

    /// The heaviest slot of the busiest node, if that still has too much, and half of it or more is this slot's.
    fn obstacle(&self, cause: Cause) -> Option<Slot> {
        let busiest = self.busiest(&BTreeSet::new()).filter(|_| cause == Cause::Load)?;
        let its = self.items.iter().filter(|item| item.owners[0] == busiest);
        let most = its.max_by_key(|item| item.load)?;
        let is_too_much = self.level(busiest) >= self.tuning.threshold;
        (is_too_much && 2 * most.load >= self.bearers[busiest].load).then_some(most.slot)
    }
}

/// `amount` × `part` / `whole`; 0 where there is no whole.
fn of(amount: u64, part: u64, whole: u64) -> u64 {
    let product = u128::from(amount) * u128::from(part);
    product.checked_div(u128::from(whole)).map_or(0, |it| u64::try_from(it).unwrap_or(u64::MAX))
}

/// The part that `cost` has of `whole`.
fn load(mix: Mix, cost: Cost, whole: Cost) -> u64 {
    let measures = [
        (mix.cpu, cost.cpu, whole.cpu),
        (mix.bytes, cost.bytes, whole.bytes),
        (mix.operations, cost.operations, whole.operations),
    ];
    let counted = measures.iter().filter(|(weight, _, whole)| *weight > 0 && *whole > 0);
    let (sum, weights) = counted.fold((0, 0), |(sum, weights), &(weight, part, whole)| {
        let part = u128::from(part) * WHOLE / u128::from(whole);
        (sum + part * u128::from(weight), weights + u128::from(weight))
    });
    u64::try_from(sum / weights.max(1)).unwrap_or(u64::MAX)
}

/// The weights of nodes, less where a node can do less for its weight than most.
fn capable(weights: &[u64], reports: &[&LoadReport]) -> Vec<u64> {
    let capacity = |(weight, report): (&u64, &&LoadReport)| {
        u64::from(report.capacity) * 1_000_000 / (*weight).max(1)
    };
    let each: Vec<u64> = weights.iter().zip(reports).map(capacity).collect();
    let sorted: BTreeSet<(u64, usize)> = each.iter().copied().zip(0..).collect();
    let usual = sorted.iter().nth(each.len() / 2).map_or(1, |(capacity, _)| (*capacity).max(1));
    let scaled = |(weight, capacity): (&u64, &u64)| {
        (u128::from(*weight) * 1000 * u128::from((*capacity).min(usual)) / u128::from(usual)).max(1)
    };
    let scaled = weights.iter().zip(&each).map(scaled);
    scaled.map(|weight| u64::try_from(weight).unwrap_or(u64::MAX)).collect()
}
