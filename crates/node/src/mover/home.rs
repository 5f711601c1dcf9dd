//! Measures a home for its [planner](super::planner): its size, its node's room and its load.

use ringhold_cluster::failover::neighbors;
use ringhold_cluster::map::colocation::{Colocation, Rule, SlotRange, Step};
use ringhold_shard::moves::QUICK_LEN_MAX;
use ringhold_types::id::{NamespaceId, NodeId};
use ringhold_types::slot::{SLOTS, Slot, hash_tag};
use ringhold_types::time::{Duration, Instant};

use super::policy::{Census, move_cost};
use crate::colocation::size::{self, Size};
use crate::cross_slot::coordinator::Context;
use crate::load::Measure;

/// The CPU time that one round aims for. Its keys are held for most of that.
const ROUND_COST: Duration = Duration::from_millis(100);
/// The entries of a round exist twice. They may take a node's memory divided by this.
const ROUND_MEMORY_DIVISOR: u64 = 32;
/// A round covers at least this many slots, unless rounds have failed.
const SLOTS_MIN: u16 = SLOTS / 2048;
/// The learned prefixes of a home may have this much, and a quarter of the smallest node's memory.
const HOME_SIZE_MAX: Size = Size { key_count: 1_000_000, len: 1 << 30 };
/// The share of its workers, or for writes of one, from which a home is saturated.
const SATURATED_SHARE: f64 = 0.85;
/// A spread namespace needs about this many times the CPU time of a whole one.
const SPREAD_COST_FACTOR: f64 = 6.0;

/// A namespace whose home this member serves.
pub(super) struct Home<'a> {
    pub(super) namespace: NamespaceId,
    pub(super) ctx: &'a Context<'a>,
}

impl Home<'_> {
    /// Advances the index of the keys that leave, or drops it if none do. Returns whether work is
    /// left.
    pub(super) fn index_leaving(&self, record: &Colocation) -> bool {
        let mut shard = self.ctx.shard_of(Slot::home_of(self.namespace));
        let Some(step) = record.next_step().filter(|step| !step.is_inbound()) else {
            shard.drop_leaving_index(self.namespace);
            return false;
        };
        !shard.index_leaving(self.namespace, &step)
    }

    pub(super) fn slots_per_round(&self, step: &Step) -> u16 {
        let is_moving = &|key: &[u8]| step.affects(key);
        let (moving, scanned) = match step.is_inbound() {
            true => (self.in_range(step.range, is_moving), self.in_range(step.range, &|_| true)),
            // The index finds the keys without a scan.
            false => (self.in_home(is_moving), Size::default()),
        };
        let for_memory = moving.len / (self.memory() / ROUND_MEMORY_DIVISOR).max(1);
        let for_time = move_cost(moving, scanned).as_micros() / ROUND_COST.as_micros();
        let round_count = u16::try_from(1 + for_time.max(for_memory.into())).unwrap_or(u16::MAX);
        step.range.count().div_ceil(round_count).max(SLOTS_MIN)
    }

    /// Returns whether no round could begin even if none were open.
    pub(super) fn is_stuck(&self) -> bool {
        let Context { node, view, now, .. } = self.ctx;
        !view.map.allows_rounds(self.namespace)
            || neighbors::would_stall_round(view, now.instant)
            || node.loading.is_active()
    }

    /// Returns whether further writes would soon fill this node while others have space.
    pub(super) fn is_crowded(&self, was_crowded: bool) -> bool {
        // Held writes return faster than backpressure can, and a backup may have less space.
        let (divisor, free_divisor) = if was_crowded { (16, 3) } else { (3, 4) };
        let len_max = (self.memory() / 3).min(self.ctx.node.budget.unprotected_bytes() / divisor);
        self.free_len() < self.memory() / free_divisor
            && self.size().len + self.other_movable_lens().sum::<u64>() > len_max
    }

    pub(super) fn limit_growth_until(&self, until: Instant) {
        let memory = self.memory();
        let usable = memory.min(self.ctx.node.budget.unprotected_bytes()) / 3;
        let home_count = 1 + self.other_movable_lens().count() as u64;
        let len = usable.min((self.free_len() / 2).max(memory / 16)) / home_count;
        let slot = Slot::home_of(self.namespace);
        self.ctx.shard_of(slot).limit_home_growth(self.namespace, len, until);
    }

    /// Returns whether `node` may become the home's primary.
    pub(super) fn may_move_to(&self, node: NodeId) -> bool {
        let map = &self.ctx.view.map;
        let is_backup =
            map.slot(Slot::home_of(self.namespace)).isr.iter().any(|it| it.node == node);
        // Nothing here knows whether a large copy would fit.
        map.balancing.tuning.is_enabled
            && map.node(node).is_some_and(|it| it.is_live_data_node())
            && (is_backup || !self.size().exceeds(self.limit().scaled(1, 8)))
    }

    /// Returns the bytes that the namespace could gain without an eviction, on the smallest node.
    fn free_len(&self) -> u64 {
        let budget = &self.ctx.node.budget;
        let in_quota = self.memory().saturating_sub(budget.quota_used(self.namespace));
        in_quota.min(self.node_memory().saturating_sub(budget.used()))
    }

    /// Returns the bytes here of each other home that is spreading, or would if it grew.
    fn other_movable_lens(&self) -> impl Iterator<Item = u64> {
        let is_movable =
            |it: &Colocation| it.is_gathered() || it.next_step().is_some_and(|it| !it.is_inbound());
        let records = self.ctx.view.map.colocations().namespaces.iter();
        records
            .filter(move |(id, record)| **id != self.namespace && is_movable(record))
            .map(|(&namespace, _)| Home { namespace, ctx: self.ctx }.size().len)
            .filter(|len| *len > 0)
    }

    /// Measures the homes of which this node has a replica.
    fn occupancy(&self) -> Occupancy {
        let Context { node, view, .. } = self.ctx;
        let memory = self.node_memory();
        let mut len = 0;
        let mut gathered_len_max = 0;
        let mut free_len = memory.saturating_sub(node.budget.used());
        for (&id, record) in &view.map.colocations().namespaces {
            let slot = Slot::home_of(id);
            let size = Size::of_slot(&self.ctx.shard_of(slot), id, slot);
            if record.next_step().is_some_and(|step| !step.is_inbound()) {
                free_len += size.len;
                continue;
            }
            len += size.len;
            if record.is_gathered() && view.map.slot(slot).primary == Some(view.me) {
                gathered_len_max = gathered_len_max.max(size.len);
            }
        }
        // Beside a full cache, small homes displace little and save much.
        let floor = memory / if node.budget.is_mostly_protected() { 64 } else { 16 };
        let len_max = ((len + free_len) / 3 * 2).clamp(floor, memory / 2);
        Occupancy { len, len_max, gathered_len_max }
    }

    fn in_range(&self, range: SlotRange, is_selected: &dyn Fn(&[u8]) -> bool) -> Size {
        size::in_range(self.ctx.shards, self.namespace, range, is_selected)
    }

    fn in_home(&self, is_selected: &dyn Fn(&[u8]) -> bool) -> Size {
        let slot = Slot::home_of(self.namespace);
        size::in_slot(&self.ctx.shard_of(slot), self.namespace, slot, is_selected)
    }

    /// Returns what the namespace may use on the smallest node, which may have to take the home.
    fn memory(&self) -> u64 {
        self.node_memory().min(self.ctx.node.memory_of(self.namespace))
    }

    /// Returns the memory limit of the smallest node.
    fn node_memory(&self) -> u64 {
        let Context { node, view, .. } = self.ctx;
        let others =
            view.map.nodes().filter(|(id, it)| *id != view.me.node && it.is_live_data_node());
        let limits =
            others.map(|(_, it)| it.announced.memory.max(view.map.memory)).filter(|it| *it > 0);
        limits.fold(node.budget.limit(), u64::min)
    }
}

/// The bytes of a node's homes, apart from those that are spreading.
struct Occupancy {
    len: u64,
    /// Above this, they leave too little room for the writes that arrive while one spreads.
    len_max: u64,
    /// The largest one that this node may spread.
    gathered_len_max: u64,
}

/// Returns whether a home of this member is so large that even its large keys should spread.
pub(super) fn is_half_full(namespace: NamespaceId, ctx: &Context<'_>) -> bool {
    let home = Home { namespace, ctx };
    home.size().len > home.memory() / 2
}

impl Census for Home<'_> {
    fn is_learning(&self) -> bool {
        let Context { node, view, .. } = self.ctx;
        node.samples.are_wanted(self.namespace, node.layouts(), &view.map)
    }

    fn size(&self) -> Size {
        let slot = Slot::home_of(self.namespace);
        Size::of_slot(&self.ctx.shard_of(slot), self.namespace, slot)
    }

    fn limit(&self) -> Size {
        // The keys spread out before their node refuses writes that the others could take.
        let divisor = if self.ctx.node.budget.is_mostly_protected() { 64 } else { 4 };
        Size { len: HOME_SIZE_MAX.len.min(self.memory() / divisor), ..HOME_SIZE_MAX }
    }

    fn is_half_full(&self) -> bool {
        is_half_full(self.namespace, self.ctx)
    }

    fn large_key_count(&self) -> u64 {
        let home = Slot::home_of(self.namespace);
        let shard = self.ctx.shard_of(home);
        shard
            .store()
            .large_values()
            .filter(|it| it.0 == home && it.1 >= QUICK_LEN_MAX as u64 / 2)
            .count() as u64
    }

    fn tag_sizes(&self) -> Vec<Size> {
        let home = Slot::home_of(self.namespace);
        size::of_tags(&self.ctx.shard_of(home), self.namespace, home)
    }

    fn other_tag_sizes(&self) -> Vec<Size> {
        let ids = self.ctx.view.map.colocations().namespaces.keys();
        let others = ids.filter(|id| **id != self.namespace);
        others.flat_map(|&namespace| Home { namespace, ctx: self.ctx }.tag_sizes()).collect()
    }

    fn inside(&self, rule: &Rule) -> Size {
        self.in_home(&|key| rule.matches(hash_tag(key)))
    }

    fn outside(&self, rule: &Rule) -> Size {
        self.in_range(SlotRange { start: 0, end: SLOTS }, &|key| rule.matches(hash_tag(key)))
    }

    fn has_room_for(&self, more: Size) -> bool {
        let Occupancy { len, len_max, .. } = self.occupancy();
        len + more.len <= len_max / 2 && self.size().len + more.len <= self.memory() / 4
    }

    fn has_outgrown_node(&self) -> bool {
        let Occupancy { len, len_max, gathered_len_max } = self.occupancy();
        // The home may have grown since.
        let own_len = self.size().len;
        own_len > self.memory() / 2
            || len > len_max && own_len >= gathered_len_max
            // Homes leave one at a time, and only those that wait for their turn are throttled.
            || own_len > self.memory() / 64 && self.is_crowded(false)
    }

    fn is_saturated(&self) -> bool {
        let Context { node, view, now, .. } = self.ctx;
        let rates = node.load.recent_rates(Slot::home_of(self.namespace), now.instant);
        let [reads, writes, cpu_ns] =
            [Measure::Reads, Measure::Writes, Measure::CpuNanos].map(|it| rates[it as usize]);
        let cores = cpu_ns / 1e9;
        let workers = node.workers as f64;
        // A home runs one write at a time.
        let write_cores = cores * writes / (reads + writes).max(1.0);
        let all_workers = workers * view.map.data_node_count() as f64;
        (cores / workers).max(write_cores) >= SATURATED_SHARE
            && all_workers > SPREAD_COST_FACTOR * cores.max(1.0)
    }
}
