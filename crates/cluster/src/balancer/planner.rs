//! Models the load of each node from one set of reports and searches for a better slot assignment.
//!
//! Minimizing the load of the busiest node is a bin-packing problem, so the search is a heuristic.
//! First, nodes below their share receive the heaviest slots that fit. Then the busiest node sheds
//! load in steps of one or two slot moves, for as long as each step helps.
//!
//! Many clients send all requests to one node, which forwards those for other nodes' slots. Such a
//! node gains little or nothing by giving up a slot, because it must then forward that slot's
//! requests too. `LoadModel::cost` subtracts this forwarding cost from the cost of owning a slot.

mod returns;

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
    Alternative, Balancing, Cause, DECISION_ITEMS_MAX, Decision, Level, LoadWeights, NodeLevels,
    Override, SlotMove, Strategy, Tuning,
};
use crate::map::overrides::OverrideKind;
use crate::map::slot_set::SlotSet;

/// Fixed-point value that represents the total load of the cluster.
const TOTAL_LOAD: u128 = 1_000_000_000_000;
/// Fixed-point precision of a slot's fraction of all operations. The product of a fraction and a
/// load must fit in 64 bits, because a search computes it about a million times.
const FRACTION_BITS: u32 = 20;
const LOAD_MAX: u64 = 1 << (63 - FRACTION_BITS);
/// Level of a node that has exactly its fair share of the load.
const FAIR_SHARE: Level = 1000;
/// Minimum reduction in the busiest node's level that justifies a step.
const STEP_GAIN_MIN: Level = 10;
/// A step must also gain this fraction of its slot's load. Otherwise it only moves the hot spot.
const STEP_GAIN_DIVISOR: u64 = 20;
/// Minimum additional reduction that justifies moving data.
const COPY_GAIN_MIN: Level = 30;
/// Maximum number of steps in one search, and of slots per node that a step considers.
const STEPS_MAX: usize = 64;
const CANDIDATES_MAX: usize = 32;
/// When forwarding cost is extrapolated, a node is assumed to forward at least one in this many of
/// the cluster's requests.
const FORWARDED_DIVISOR_MAX: u64 = 4;
/// Level of forwarding load from which a decision lists better client routing as an alternative.
const FORWARDING_LEVEL_MIN: Level = 100;
/// Memory use, in thousandths of the limit, at which data is moved off a node, provided that
/// another node is lower by `MEMORY_GAP_MIN`.
const MEMORY_HIGH: Level = 900;
/// Memory use at which data stops being moved off a node, which may take several decisions.
/// Stopping earlier would let the node fill up again almost at once.
const MEMORY_TARGET: Level = 800;
const MEMORY_GAP_MIN: Level = 150;
/// Multiplier of the per-decision slot limit under memory pressure. A full node keeps evicting
/// entries until data has moved off it.
const MEMORY_BUDGET_FACTOR: u32 = 16;

/// Returns the memory level from which data is moved off a node. After a memory decision this is
/// the lower level, so that the work is completed.
fn memory_high(balancing: &Balancing) -> Level {
    let last = balancing.decisions.last().map(|decision| decision.cause);
    if last == Some(Cause::Memory) { MEMORY_TARGET } else { MEMORY_HIGH }
}

/// Load and memory use of one data node.
#[derive(Clone, Debug)]
struct NodeLoad {
    member: Member,
    zone: Arc<str>,
    /// The node's fair share of the load is proportional to this weight.
    weight: u64,
    /// CPU use, and the use from which the node is busy, in nanoseconds per second.
    cpu: u64,
    busy_cpu: u64,
    load: u64,
    /// Part of `load` spent on forwarding requests to other nodes.
    forwarding_load: u64,
    /// Estimated forwarding load if the node had no slots and forwarded every request.
    forwarding_load_max: u64,
    used: u64,
    /// Memory use while the planned moves run, when no outgoing replica has been dropped yet.
    used_peak: u64,
    limit: u64,
}

impl NodeLoad {
    fn is_busy(&self) -> bool {
        self.cpu >= self.busy_cpu
    }
}

/// A slot and its cost to its primary.
#[derive(Clone, Debug)]
struct ModelSlot {
    slot: Slot,
    load: u64,
    /// The slot's fraction of all operations, out of `1 << PART_BITS`.
    part: u64,
    len: u64,
    /// Node indices, primary first.
    owners: ArrayVec<usize, { REPLICAS_MAX as usize }>,
    /// Whether the slot must stay: it was moved recently, or is a home.
    is_pinned: bool,
}

/// The nodes and slots of a cluster, with their costs.
#[derive(Clone, Debug)]
pub struct LoadModel {
    nodes: Vec<NodeLoad>,
    items: Vec<ModelSlot>,
    weights: u64,
    loads: u64,
    /// Memory level from which data is moved off a node.
    memory_high: Level,
    tuning: Tuning,
    /// Slots whose override says where their data is.
    copied: SlotSet,
}

/// Remaining number of slots and bytes that a decision may copy.
#[derive(Clone, Copy, Debug, Default)]
struct Budget {
    slots: u32,
    len: u64,
}

impl Budget {
    /// Charges the budget for one slot of `len` bytes.
    fn take(&mut self, len: u64) {
        (self.slots, self.len) = (self.slots - 1, self.len - len);
    }
}

/// One search step: moves slot `item` to node `to`, and optionally moves another slot off `to`,
/// either to a third node or back to the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Step {
    /// Highest level among the affected nodes after the step.
    level: Level,
    item: usize,
    to: usize,
    next: Option<(usize, usize)>,
}

/// The number and time with which a decision is recorded.
#[derive(Clone, Copy, Debug)]
pub struct DecisionStamp {
    pub number: u64,
    /// The time of the decision, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

/// Returns the total number of operations on the slots in `report`.
fn operations(report: &LoadReport) -> u64 {
    report.slots.iter().map(|slot_cost| slot_cost.cost.operations).fold(0, u64::saturating_add)
}

/// Extrapolates a node's maximum forwarding load from its `current` one, assuming that clients send
/// the same mix of requests to every node.
fn forwarding_load_max(current: u64, report: &LoadReport, operations_total: u64) -> u64 {
    // The lower bound guards against too small a sample.
    let on_other_nodes = operations_total
        .saturating_sub(operations(report))
        .max(operations_total / FORWARDED_DIVISOR_MAX);
    mul_div(current, operations_total, on_other_nodes).min(LOAD_MAX)
}

impl LoadModel {
    /// Builds the model of the live data nodes. Slots in `pinned` must not be moved. Nor must the
    /// homes of rules, which follow their clients: no report says where those are.
    ///
    /// # Errors
    ///
    /// Returns the first node that has no report in `reports`.
    pub fn new(
        map: &Map,
        reports: &BTreeMap<Member, &LoadReport>,
        pinned: &SlotSet,
    ) -> Result<Self, NodeId> {
        let tuning = map.balancing.tuning;
        let data_nodes: Vec<_> =
            map.nodes().filter(|(_, it)| it.is_alive && it.is_live_data_node()).collect();
        let all: Vec<&LoadReport> = data_nodes
            .iter()
            .map(|(id, record)| reports.get(&record.member(*id)).copied().ok_or(*id))
            .collect::<Result<_, _>>()?;
        let whole = all.iter().fold(Cost::default(), |sum, report| sum.plus(report.sum()));
        let load_of = |cost: Cost| load(tuning.mix, cost, whole);
        let hundredths: Vec<u64> =
            data_nodes.iter().map(|(_, it)| it.announced.weight.hundredths().into()).collect();
        let weights = effective_weights(&hundredths, &all);
        let operations_total =
            all.iter().map(|report| operations(report)).fold(0, u64::saturating_add).max(1);
        let nodes: Vec<NodeLoad> = data_nodes
            .iter()
            .zip(&all)
            .zip(weights)
            .map(|(((id, record), report), weight)| NodeLoad {
                member: record.member(*id),
                zone: Arc::clone(&record.announced.zone),
                weight,
                cpu: report.sum().cpu,
                busy_cpu: tuning.busy_cpu(report.capacity),
                load: load_of(report.sum()),
                forwarding_load: load_of(report.forwarded),
                forwarding_load_max: forwarding_load_max(
                    load_of(report.forwarded),
                    report,
                    operations_total,
                ),
                used: report.used,
                used_peak: report.used,
                limit: report.limit.max(1),
            })
            .collect();
        let index: BTreeMap<Member, usize> =
            nodes.iter().enumerate().map(|(idx, node_load)| (node_load.member, idx)).collect();
        let (mut items, homes) = (Vec::new(), map.colocations().homes());
        for (idx, slot_cost) in all
            .iter()
            .enumerate()
            .flat_map(|(idx, report)| report.slots.iter().map(move |slot_cost| (idx, slot_cost)))
        {
            let config = map.slot(slot_cost.slot);
            let others = config.isr.iter().filter(|member| Some(**member) != config.primary);
            let others = others.filter_map(|member| index.get(member).copied());
            // The report may list a slot that has been handed over since.
            if config.primary == Some(nodes[idx].member) {
                items.push(ModelSlot {
                    slot: slot_cost.slot,
                    load: load_of(slot_cost.cost),
                    part: mul_div(slot_cost.cost.operations, 1 << FRACTION_BITS, operations_total),
                    len: slot_cost.len,
                    owners: std::iter::once(idx).chain(others).take(REPLICAS_MAX.into()).collect(),
                    is_pinned: pinned.contains(slot_cost.slot) || homes.contains(slot_cost.slot),
                });
            }
        }
        Ok(Self {
            weights: nodes.iter().map(|node_load| node_load.weight).sum::<u64>().max(1),
            loads: nodes.iter().map(|node_load| node_load.load).sum::<u64>().max(1),
            memory_high: memory_high(&map.balancing),
            nodes,
            items,
            tuning,
            copied: map.overridden_slots(OverrideKind::Copies),
        })
    }

    /// Returns the load level of each node.
    pub fn levels(&self) -> impl Iterator<Item = (NodeId, Level)> + '_ {
        (0..self.nodes.len()).map(|idx| (self.nodes[idx].member.node, self.level(idx)))
    }

    /// Returns the load of `slot` in thousandths of its primary's fair share.
    #[must_use]
    pub fn level_of(&self, slot: Slot) -> Level {
        let item = self.items.iter().find(|item| item.slot == slot);
        item.map_or(0, |item| self.level_with(item.owners[0], item.load))
    }

    /// Returns whether any node uses enough CPU for load balancing to matter.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.nodes.iter().any(NodeLoad::is_busy)
    }

    /// Returns the load level of the busiest node.
    #[must_use]
    pub fn load_level_max(&self) -> Level {
        self.level_by(Cause::Load)
    }

    /// Returns the highest load level or memory level of any node, depending on `cause`.
    #[must_use]
    pub(crate) fn level_by(&self, cause: Cause) -> Level {
        (0..self.nodes.len()).map(|idx| self.level_of_node(cause, idx)).max().unwrap_or_default()
    }

    fn level_of_node(&self, cause: Cause, idx: usize) -> Level {
        match cause {
            Cause::Load => self.level(idx),
            Cause::Memory => self.memory_level(idx),
        }
    }

    /// Returns the sum, over all nodes, of the load above the target level.
    fn excess(&self) -> Level {
        let beyond = |(_, level): (NodeId, Level)| level.saturating_sub(self.tuning.goal);
        self.levels().map(beyond).fold(0, Level::saturating_add)
    }

    /// Returns the current reasons to rebalance, most urgent first.
    pub fn causes(&self) -> impl Iterator<Item = Cause> {
        let is_full = self.memory_imbalance(self.memory_high).is_some();
        let memory = is_full.then_some(Cause::Memory);
        memory.into_iter().chain(self.is_uneven().then_some(Cause::Load))
    }

    pub(super) fn is_uneven(&self) -> bool {
        (0..self.nodes.len()).any(|idx| self.is_overloaded(idx))
    }

    /// Returns whether node `idx` is busy and at or above the threshold. The clients of any other
    /// node would gain nothing from a move.
    fn is_overloaded(&self, idx: usize) -> bool {
        self.nodes[idx].is_busy() && self.level(idx) >= self.tuning.threshold
    }

    /// Searches for the best rebalancing plan and returns it with the placement overrides that
    /// carry it out. `stamp` is recorded in the decision.
    #[must_use]
    pub fn decide(&self, cause: Cause, stamp: DecisionStamp) -> (Decision, Vec<Override>) {
        let DecisionStamp { number, at_ms } = stamp;
        let outcome = |model: &Self, means| Alternative {
            strategy: means,
            level: model.level_by(cause),
            len: model.moved_from(self).map(|(_, now)| now.len).sum(),
        };
        let mut rejected = vec![outcome(self, Strategy::Nothing)];
        let (mut chosen, mut means) = (self.clone(), Strategy::HandOvers);
        if cause == Cause::Memory {
            (chosen, means) = (self.with_memory_rebalanced(), Strategy::Copies);
            if chosen.moved_from(self).next().is_none() {
                if self.is_uneven() {
                    return self.decide(Cause::Load, stamp);
                }
                means = Strategy::Nothing;
            }
        } else {
            chosen.hand_over();
            chosen.improve(Budget::default());
            let mut copied = chosen.clone();
            let left = copied.copy(self.budget(1));
            copied.improve(left);
            if copied.excess() + COPY_GAIN_MIN <= chosen.excess() {
                rejected.push(outcome(&chosen, Strategy::HandOvers));
                (chosen, means) = (copied, Strategy::Copies);
            } else if copied.excess() < chosen.excess() {
                rejected.push(outcome(&copied, Strategy::Copies));
            }
            if chosen.excess() + STEP_GAIN_MIN > self.excess() || !chosen.relieves(self) {
                (chosen, means) = (self.clone(), Strategy::Nothing);
            }
        }
        rejected.retain(|rejected| rejected.strategy != means);
        let moves = chosen.moves(self);
        let fullest = (0..self.nodes.len()).max_by_key(|&idx| self.level_of_node(cause, idx));
        if let Some(idx) = fullest.filter(|_| cause == Cause::Load) {
            let forwarding_load = self.nodes[idx].forwarding_load;
            if self.level_with(idx, forwarding_load) >= FORWARDING_LEVEL_MIN {
                let level = self.level_less(idx, forwarding_load);
                rejected.push(Alternative { strategy: Strategy::Clients, level, len: 0 });
            }
        }
        let is_named = |node: NodeId| moves.iter().any(|it| it.from == node || it.to == node);
        let figures = (0..self.nodes.len())
            .filter(|idx| Some(*idx) == fullest || is_named(self.nodes[*idx].member.node));
        let figure = |idx: usize| NodeLevels {
            node: self.nodes[idx].member.node,
            before: self.level_of_node(cause, idx),
            predicted: chosen.level_of_node(cause, idx),
        };
        let overrides = chosen.overrides(self, &moves);
        let decision = Decision {
            number,
            at_ms,
            cause,
            node_levels: figures.map(figure).take(DECISION_ITEMS_MAX).collect(),
            heaviest: chosen.dominant_slot(cause),
            outcome: None,
            chosen: outcome(&chosen, means),
            rejected,
            moves,
        };
        (decision, overrides)
    }

    /// Returns whether a node that was overloaded in `before` has less load now.
    /// Evening out nodes that would not have started the balancer is no reason to move slots.
    fn relieves(&self, before: &Self) -> bool {
        (0..self.nodes.len()).any(|idx| {
            before.is_overloaded(idx)
                && self.level(idx).saturating_add(STEP_GAIN_MIN) <= before.level(idx)
        })
    }

    /// Returns the level that node `idx` would have with `load`, given its weight.
    fn level_with(&self, idx: usize, load: u64) -> Level {
        let (all, weight) = (u128::from(self.loads), u128::from(self.nodes[idx].weight));
        let level =
            u128::from(load) * u128::from(self.weights) * u128::from(FAIR_SHARE) / (all * weight);
        Level::try_from(level).unwrap_or(Level::MAX)
    }

    fn level(&self, idx: usize) -> Level {
        self.level_with(idx, self.nodes[idx].load)
    }

    /// Returns the extra load that node `idx` has as the slot's primary, compared with forwarding
    /// the slot's requests.
    fn cost(&self, item: usize, idx: usize) -> u64 {
        let ModelSlot { load, part, .. } = self.items[item];
        load.saturating_sub((self.nodes[idx].forwarding_load_max * part) >> FRACTION_BITS)
    }

    fn level_less(&self, idx: usize, load: u64) -> Level {
        self.level_with(idx, self.nodes[idx].load.saturating_sub(load))
    }

    fn level_more(&self, idx: usize, load: u64) -> Level {
        self.level_with(idx, self.nodes[idx].load.saturating_add(load))
    }

    /// Returns the memory use of node `idx`, in thousandths of its limit.
    fn memory_level(&self, idx: usize) -> Level {
        let NodeLoad { used, limit, .. } = self.nodes[idx];
        let level = u128::from(used) * u128::from(FAIR_SHARE) / u128::from(limit);
        Level::try_from(level).unwrap_or(Level::MAX)
    }

    /// Returns the busiest node outside `done`, if it is above the target level.
    fn busiest(&self, done: &BTreeSet<usize>) -> Option<usize> {
        let left = (0..self.nodes.len()).filter(|idx| !done.contains(idx));
        left.max_by_key(|&idx| self.level(idx)).filter(|&idx| self.level(idx) > self.tuning.goal)
    }

    /// Returns the movable slots whose primary is node `idx`, each with its cost. A slot stays if
    /// the node would keep more than half of its load as forwarding: the cluster would gain more
    /// work than the node loses, and the clients a hop.
    fn movable(&self, idx: usize) -> Vec<(Reverse<u64>, usize)> {
        let items = self.items.iter().enumerate();
        let its = items.filter(|(_, it)| it.owners.first() == Some(&idx) && !it.is_pinned);
        let costs = its.map(|(item, _)| (Reverse(self.cost(item, idx)), item));
        costs.filter(|&(Reverse(cost), item)| cost > self.items[item].load / 2).collect()
    }

    /// Returns the movable slots of node `idx`, heaviest first.
    fn heaviest(&self, idx: usize) -> Vec<usize> {
        let mut heaviest = self.movable(idx);
        heaviest.sort_unstable();
        heaviest.into_iter().map(|(_, item)| item).collect()
    }

    /// Makes `to` the slot's primary. If `to` is not already a backup, it replaces the old primary
    /// as an owner.
    fn set_primary(&mut self, item: usize, to: usize) {
        let from = self.items[item].owners[0];
        let (less, more) = (self.cost(item, from), self.cost(item, to));
        let ModelSlot { owners, len, .. } = &mut self.items[item];
        match owners.iter().position(|owner| *owner == to) {
            Some(at) => owners.swap(0, at),
            None => {
                owners[0] = to;
                let len = *len;
                self.move_memory(len, from, to);
            }
        }
        self.nodes[from].load = self.nodes[from].load.saturating_sub(less);
        self.nodes[to].load += more;
    }

    fn move_memory(&mut self, len: u64, from: usize, to: usize) {
        self.nodes[from].used = self.nodes[from].used.saturating_sub(len);
        self.nodes[to].used += len;
        self.nodes[to].used_peak += len;
    }

    /// Hands over slots from overloaded primaries to backups that are below their share.
    fn hand_over(&mut self) {
        let mut done = BTreeSet::new();
        while let Some(from) = self.busiest(&done) {
            done.insert(from);
            for item in self.heaviest(from) {
                let backups: Vec<usize> = self.items[item].owners.iter().skip(1).copied().collect();
                if !self.try_offload(item, backups.into_iter()) {
                    break;
                }
            }
        }
    }

    /// Copies slots from overloaded primaries to nodes that are below their share. Returns the
    /// unused budget.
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
                let places =
                    (0..self.nodes.len()).filter(|&to| self.can_replace_owner(item, 0, to));
                let places: Vec<usize> = places.collect();
                if !self.try_offload(item, places.into_iter()) {
                    break;
                }
                if self.items[item].owners[0] != from {
                    left.take(len);
                }
            }
        }
        left
    }

    /// Moves a slot to the least loaded of `others`, unless that would put the new primary above
    /// its share or the old primary below its share. Returns false, without moving it, if the old
    /// primary has already reached the target level.
    fn try_offload(&mut self, item: usize, others: impl Iterator<Item = usize>) -> bool {
        let from = self.items[item].owners[0];
        if self.level(from) <= self.tuning.goal {
            return false;
        }
        let after = |to: usize| self.level_more(to, self.cost(item, to));
        let left = self.level_less(from, self.cost(item, from));
        let fits = |&to: &usize| after(to) <= FAIR_SHARE && left >= FAIR_SHARE;
        if let Some(to) = others.min_by_key(|&to| after(to)).filter(fits) {
            self.set_primary(item, to);
        }
        true
    }

    /// Moves slots off the busiest nodes while a step helps, copying no more data than `left`
    /// allows.
    fn improve(&mut self, mut left: Budget) {
        let mut done = BTreeSet::new();
        for _ in 0..STEPS_MAX {
            let Some(from) = self.busiest(&done) else { return };
            let level = self.level(from);
            let helps = |step: &Step| {
                let gain_min =
                    self.level_with(from, self.cost(step.item, from) / STEP_GAIN_DIVISOR);
                step.level.saturating_add(gain_min.max(STEP_GAIN_MIN)) <= level
            };
            let steps = self.steps(from, (left.slots > 0).then_some(left.len));
            let Some(step) = steps.filter(helps).min() else {
                done.insert(from);
                continue;
            };
            if !self.items[step.item].owners.contains(&step.to) {
                left.take(self.items[step.item].len);
            }
            self.set_primary(step.item, step.to);
            if let Some((next, to)) = step.next {
                self.set_primary(next, to);
            }
        }
    }

    /// Returns the copy budget of one decision, with the slot limit multiplied by `times`.
    fn budget(&self, times: u32) -> Budget {
        let len = self.tuning.rate.saturating_mul(self.tuning.settle_s.into());
        Budget { slots: self.tuning.copies_max * times, len }
    }

    /// Lists the possible steps that move a slot off node `from`. With `len_max`, includes steps
    /// that copy a slot of up to that many bytes.
    fn steps(&self, from: usize, len_max: Option<u64>) -> impl Iterator<Item = Step> {
        let mut steps = Vec::new();
        let mut of_others: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for item in self.heaviest(from).into_iter().take(CANDIDATES_MAX) {
            let ModelSlot { len, owners, .. } = &self.items[item];
            let given = self.cost(item, from);
            let after = |to: usize| {
                self.level_less(from, given).max(self.level_more(to, self.cost(item, to)))
            };
            for &to in owners.iter().skip(1) {
                steps.push(Step { level: after(to), item, to, next: None });
                let taken = self.cost(item, to);
                let others = of_others.entry(to).or_insert_with(|| self.heaviest(to));
                let others = others.iter().filter(|&&next| self.cost(next, to) < taken);
                for &next in others.take(CANDIDATES_MAX) {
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
            for to in (0..self.nodes.len()).filter(|_| len_max.is_some_and(|max| *len <= max)) {
                if self.can_replace_owner(item, 0, to) {
                    steps.push(Step { level: after(to), item, to, next: None });
                }
            }
        }
        steps.into_iter()
    }

    /// Returns whether `to` can replace the owner at position `at`: it must have enough free
    /// memory, and the move must not newly put two replicas in one zone.
    fn can_replace_owner(&self, item: usize, at: usize, to: usize) -> bool {
        let ModelSlot { owners, len, .. } = &self.items[item];
        let zone_of = |idx: usize| &self.nodes[idx].zone;
        let mut others = owners.iter().filter(|&&owner| owner != owners[at]);
        let has_zone = zone_of(owners[at]) == zone_of(to)
            || others.all(|&owner| zone_of(owner) != zone_of(to));
        let NodeLoad { used_peak, limit, .. } = self.nodes[to];
        let has_memory = used_peak.saturating_add(*len) <= limit / 1000 * u64::from(MEMORY_HIGH);
        !owners.contains(&to) && has_zone && has_memory
    }

    /// Returns the fullest and the emptiest node, if the fullest has reached memory level `from`
    /// and the emptiest is sufficiently lower.
    fn memory_imbalance(&self, from: Level) -> Option<(usize, usize)> {
        let nodes = || 0..self.nodes.len();
        let full = nodes().max_by_key(|&idx| self.memory_level(idx))?;
        let free = nodes().min_by_key(|&idx| self.memory_level(idx))?;
        let most = self.memory_level(full);
        (most >= from && self.memory_level(free) + MEMORY_GAP_MIN <= most).then_some((full, free))
    }

    /// Returns the model after moving the largest slots from the fullest node to the emptiest.
    /// Backup replicas move first, because they take no request load with them.
    fn with_memory_rebalanced(&self) -> Self {
        let mut model = self.clone();
        let mut left = self.budget(MEMORY_BUDGET_FACTOR);
        while let Some((full, free)) =
            model.memory_imbalance(MEMORY_TARGET).filter(|_| left.slots > 0)
        {
            let place = |item: usize| {
                let ModelSlot { owners, len, is_pinned, .. } = &model.items[item];
                let at = owners.iter().position(|owner| *owner == full)?;
                let may_go = !is_pinned && *len > 0 && model.can_replace_owner(item, at, free);
                may_go.then_some((at == 0, Reverse(*len), item, at))
            };
            let mut places: Vec<_> = (0..model.items.len()).filter_map(place).collect();
            places.sort_unstable();
            let before = left.slots;
            for (is_primary, Reverse(len), item, at) in places {
                if left.slots == 0 || model.memory_imbalance(MEMORY_TARGET) != Some((full, free)) {
                    break;
                }
                if len > left.len || !model.can_replace_owner(item, at, free) {
                    continue;
                }
                if is_primary {
                    model.set_primary(item, free);
                } else {
                    model.items[item].owners[at] = free;
                    model.move_memory(len, full, free);
                }
                model.items[item].is_pinned = true;
                left.take(len);
            }
            if left.slots == before {
                break;
            }
        }
        model
    }

    /// Returns the slots that have gained an owner since `before`, as (old, new) pairs.
    fn moved_from<'s>(
        &'s self,
        before: &'s Self,
    ) -> impl Iterator<Item = (&'s ModelSlot, &'s ModelSlot)> {
        let has_moved = |(old, new): &(&ModelSlot, &ModelSlot)| {
            new.owners.iter().any(|owner| !old.owners.contains(owner))
        };
        before.items.iter().zip(&self.items).filter(has_moved)
    }

    /// Returns the placement overrides that carry out `moves`.
    fn overrides(&self, before: &Self, moves: &[SlotMove]) -> Vec<Override> {
        let mut overrides: BTreeMap<ArrayVec<NodeId, { REPLICAS_MAX as usize }>, SlotSet> =
            BTreeMap::new();
        let is_shifted = |slot: Slot| moves.iter().any(|slot_move| slot_move.slots.contains(slot));
        for (old, new) in before.items.iter().zip(&self.items) {
            if old.owners == new.owners || !is_shifted(new.slot) {
                continue;
            }
            let is_copied = self.copied.contains(new.slot)
                || new.owners.iter().any(|owner| !old.owners.contains(owner));
            // If only the primary changes, placement still chooses the backups.
            let named = if is_copied { new.owners.len() } else { 1 };
            let owners = new.owners.iter().take(named);
            let owners = owners.map(|&owner| self.nodes[owner].member.node).collect();
            overrides.entry(owners).or_default().insert(new.slot);
        }
        overrides.into_iter().map(|(owners, slots)| Override { owners, slots }).collect()
    }

    /// Returns the slot moves since `before`, grouped by source and destination.
    fn moves(&self, before: &Self) -> Vec<SlotMove> {
        let mut moves: BTreeMap<(NodeId, NodeId, bool), SlotSet> = BTreeMap::new();
        let node = |idx: usize| self.nodes[idx].member.node;
        for (old, new) in before.items.iter().zip(&self.items) {
            let added = new.owners.iter().find(|owner| !old.owners.contains(owner));
            let removed = old.owners.iter().find(|owner| !new.owners.contains(owner));
            let slot_move = match added.zip(removed) {
                Some((&to, &from)) => (node(from), node(to), true),
                None if old.owners[0] != new.owners[0] => {
                    (node(old.owners[0]), node(new.owners[0]), false)
                }
                None => continue,
            };
            moves.entry(slot_move).or_default().insert(new.slot);
        }
        let slot_move = |((from, to, is_copied), slots)| SlotMove { from, to, is_copied, slots };
        moves.into_iter().map(slot_move).take(DECISION_ITEMS_MAX).collect()
    }

    /// Returns the heaviest slot of the busiest node, if that node is still overloaded and the slot
    /// causes at least half of its load.
    fn dominant_slot(&self, cause: Cause) -> Option<Slot> {
        let busiest = self.busiest(&BTreeSet::new()).filter(|_| cause == Cause::Load)?;
        let its = self.items.iter().filter(|item| item.owners[0] == busiest);
        let most = its.max_by_key(|item| item.load)?;
        let is_too_much = self.level(busiest) >= self.tuning.threshold;
        (is_too_much && 2 * most.load >= self.nodes[busiest].load).then_some(most.slot)
    }
}

/// Returns `amount` × `part` / `whole`, or 0 if `whole` is 0.
fn mul_div(amount: u64, part: u64, whole: u64) -> u64 {
    let product = u128::from(amount) * u128::from(part);
    product.checked_div(u128::from(whole)).map_or(0, |it| u64::try_from(it).unwrap_or(u64::MAX))
}

/// Returns `cost` as a fixed-point fraction of `whole`, with the metrics weighted by `mix`.
fn load(mix: LoadWeights, cost: Cost, whole: Cost) -> u64 {
    let measures = [
        (mix.cpu, cost.cpu, whole.cpu),
        (mix.bytes, cost.bytes, whole.bytes),
        (mix.operations, cost.operations, whole.operations),
    ];
    let counted = measures.iter().filter(|(weight, _, whole)| *weight > 0 && *whole > 0);
    let (sum, weights) = counted.fold((0, 0), |(sum, weights), &(weight, part, whole)| {
        let part = u128::from(part) * TOTAL_LOAD / u128::from(whole);
        (sum + part * u128::from(weight), weights + u128::from(weight))
    });
    u64::try_from(sum / weights.max(1)).unwrap_or(u64::MAX)
}

/// Returns the node weights, scaled down for nodes whose CPU capacity per unit of weight is below
/// the median.
fn effective_weights(weights: &[u64], reports: &[&LoadReport]) -> Vec<u64> {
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
