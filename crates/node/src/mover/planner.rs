//! Decides when a namespace's next round begins, how wide it is, and which node serves its home.
//!
//! The home's primary plans, because it knows the home's size and load. Its state is only a hint,
//! so a successor starts over.

use ringhold_cluster::failover::neighbors;
use ringhold_cluster::map::backups::JobKind;
use ringhold_cluster::map::colocation::{
    Colocation, ColocationChange, Obstacle, Rule, SlotRange, Step,
};
use ringhold_shard::moves::QUICK_LEN_MAX;
use ringhold_types::id::{MapIdx, NamespaceId, NodeId};
use ringhold_types::slot::{SLOTS, Slot, hash_tag};
use ringhold_types::time::{Duration, Instant};

use super::policy::{Census, Policy, move_cost};
use super::{PLAN_INTERVAL, RESEND_INTERVAL};
use crate::colocation::samples::Sample;
use crate::colocation::size::{self, Size};
use crate::cross_slot::coordinator::Context;

/// The CPU time that one round aims for. Its keys are held for most of that.
const ROUND_COST: Duration = Duration::from_millis(100);
/// The entries of a round exist twice. They may take a node's memory divided by this.
const ROUND_MEMORY_DIVISOR: u64 = 32;
/// A round covers at least this many slots, unless rounds have failed.
const SLOTS_MIN: u16 = SLOTS / 2048;
/// The least time between two rounds, in which the held commands on all keys run.
const PAUSE_MIN: Duration = Duration::from_millis(30);
/// The pause after a failed round doubles up to this many times, from one second.
const DOUBLINGS_MAX: u32 = 9;
/// A move that would restart scans waits while one has continued this recently, up to a limit.
const SCAN_IDLE_TIME: Duration = Duration::from_secs(1);
const SCAN_WAIT_MAX: Duration = Duration::from_secs(60);
/// The learned rules of a home may have this much, and a quarter of the smallest node's memory.
const HOME_SIZE_MAX: Size = Size { key_count: 1_000_000, len: 1 << 30 };
/// The longest time that writes wait on the home's primary for the next plan, or for the map.
const GROWTH_WAIT_MAX: Duration = Duration::from_secs(1);
/// The home goes to a node whose clients have sent this share and rate of its requests for so long.
const CLIENT_SHARE_MIN: f64 = 0.75;
const CLIENT_RATE_MIN: f64 = 200.0;
const CLIENT_TIME_MIN: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct Planner {
    policy: Policy,
    /// The proposal that the record with this version does not show yet.
    proposal: Option<(MapIdx, ColocationChange)>,
    propose_at: Instant,
    /// The last time at which no round could begin.
    busy_at: Instant,
    /// Since when the rules in force have differed from the wanted ones.
    unsettled_since: Option<Instant>,
    /// The other node with most of the home's clients, and since when.
    favorite: Option<(NodeId, Instant)>,
    /// When the home may grow further, if its growth is limited.
    grow_at: Option<Instant>,
    /// Whether the next round waits for the index of the keys that leave.
    pub(super) is_indexing: bool,
}

impl Planner {
    pub(super) fn observe(&mut self, samples: Vec<Sample>, now: Instant) {
        self.policy.observe(samples, now);
    }

    /// Returns the change to propose now.
    pub(super) fn poll(
        &mut self,
        namespace: NamespaceId,
        ctx: &Context<'_>,
    ) -> Option<ColocationChange> {
        let (map, now, unused) = (&ctx.view.map, ctx.now.instant, Colocation::default());
        let record = map.colocation(namespace).unwrap_or(&unused);
        // A round would hold its keys until a timeout, for the vote of a silent member.
        if !map.may_move_keys(namespace) || neighbors::would_stall_round(ctx.view, now) {
            self.busy_at = now;
            self.proposal.take_if(|it| matches!(it.1, ColocationChange::Begin { .. }));
        }
        // The policy goes on while no round can begin, because only it notices an overflow.
        if map.colocations().round.as_ref().is_some_and(|it| it.namespace == namespace) {
            self.is_indexing = false;
            return None;
        }
        let home = &Home { namespace, ctx };
        self.is_indexing = home.index_leaving(record);
        self.proposal.take_if(|(ver, _)| *ver != record.ver);
        if self.proposal.is_none() {
            let Some(change) = self.next_change(record, home) else {
                return self.follow_clients(record, home);
            };
            self.proposal = Some((record.ver, change));
        } else if now < self.propose_at {
            return None;
        }
        self.propose_at = now.after(RESEND_INTERVAL);
        self.proposal.clone().map(|(_, change)| change)
    }

    /// Returns the change that starts or ends backpressure on an overflowing home, if one is due.
    pub(super) fn throttle(
        &mut self,
        namespace: NamespaceId,
        ctx: &Context<'_>,
    ) -> Option<ColocationChange> {
        let (home, unused) = (&Home { namespace, ctx }, Colocation::default());
        let record = ctx.view.map.colocation(namespace).unwrap_or(&unused);
        // If the other nodes are full too, waiting saves nothing.
        let is_hopeless = record.obstacle == Some(Obstacle::Memory) && record.failure_count > 1;
        let is_needed = !is_hopeless
            && self.policy.has_overflowed
            && home.is_crowded(record.is_throttled)
            && !home.is_stuck();
        let is_on = is_needed && record.next_step().is_some_and(|it| !it.is_inbound());
        // The rule must be dropped before the throttle can be proposed.
        let is_coming = !record.is_throttled && (is_on || is_needed && self.proposal.is_some());
        self.limit_growth(record, home, is_coming);
        (is_on != record.is_throttled).then_some(ColocationChange::Throttle { is_on })
    }

    /// A client can fill a small node before the map has a throttle. A learned home therefore grows
    /// by a limited amount per plan, and no further while a throttle is coming.
    fn limit_growth(&mut self, record: &Colocation, home: &Home<'_>, is_throttle_coming: bool) {
        let now = home.ctx.now.instant;
        if record.learned.is_empty() && !self.policy.has_overflowed {
            if self.grow_at.take().is_some() {
                home.limit_growth_until(now);
            }
        } else if self.grow_at.is_none_or(|at| now >= at && !is_throttle_coming) {
            self.grow_at = Some(now.after(PLAN_INTERVAL));
            home.limit_growth_until(now.after(GROWTH_WAIT_MAX));
        }
    }

    fn next_change(&mut self, record: &Colocation, home: &Home<'_>) -> Option<ColocationChange> {
        let (as_of, now) = (record.ver, home.ctx.now.instant);
        if let Some(learned) =
            self.policy.revise(record, home, now).filter(|it| *it != record.learned)
        {
            return Some(ColocationChange::Learn { as_of, learned });
        }
        let Some(step) = record.next_step() else {
            self.unsettled_since = None;
            return None;
        };
        let age = now.since(*self.unsettled_since.get_or_insert(now));
        let scanned_at = home.ctx.node.samples.scanned_at.get();
        let is_scanned =
            !step.is_inbound() && scanned_at > Instant(0) && now.since(scanned_at) < SCAN_IDLE_TIME;
        // A backup would have to copy each entry that moves.
        let awaits_scan = (is_scanned || home.ctx.node.cuts.has_reader(now))
            && age < SCAN_WAIT_MAX
            && !self.policy.is_urgent(now);
        // A home may be growing while it waits for keys to leave.
        let doublings_max = if step.is_inbound() { DOUBLINGS_MAX } else { DOUBLINGS_MAX / 3 };
        let pause = match record.obstacle {
            None | Some(Obstacle::Reconfiguration) => PAUSE_MIN,
            Some(_) => {
                Duration::from_secs(1 << record.failure_count.saturating_sub(1).min(doublings_max))
            }
        };
        let halvings = if matches!(record.obstacle, Some(Obstacle::Timeout | Obstacle::Memory)) {
            record.failure_count.min(4)
        } else {
            0
        };
        // An automatic restore waits for the learned rules to leave.
        let is_cleared = !step.is_inbound()
            && home.size().key_count == 0
            && home.ctx.view.map.running_job().is_some_and(|it| it.kind == JobKind::Restore);
        let is_loading = home.ctx.node.loading.is_active() && !is_cleared;
        (!awaits_scan && !self.is_indexing && now.since(self.busy_at) >= pause && !is_loading).then(
            || ColocationChange::Begin {
                as_of,
                slot_count: home.slots_per_round(&step) >> halvings,
            },
        )
    }

    fn follow_clients(&mut self, record: &Colocation, home: &Home<'_>) -> Option<ColocationChange> {
        let (view, now) = (home.ctx.view, home.ctx.now.instant);
        if now < self.propose_at || !record.has_rules() {
            return None;
        }
        self.propose_at = now.after(CLIENT_TIME_MIN / 10);
        let rates = self.policy.learner(now).rates_by_origin(&record.wanted());
        let rate_min = CLIENT_RATE_MIN.max(CLIENT_SHARE_MIN * rates.values().sum::<f64>());
        let node =
            rates.into_iter().find(|it| it.1 >= rate_min && it.0 != view.me.node).map(|it| it.0);
        self.favorite.take_if(|it| Some(it.0) != node);
        let (node, since) = *self.favorite.get_or_insert((node?, now));
        let (map, slot) = (&view.map, Slot::home_of(home.namespace));
        // Nothing here knows whether a large copy would fit.
        let is_allowed = map.balancing.tuning.is_enabled
            && map.node(node).is_some_and(|it| it.is_live_data_node())
            && (map.slot(slot).isr.iter().any(|it| it.node == node)
                || !home.size().exceeds(home.limit().scaled(1, 8)));
        (is_allowed && now.since(since) >= CLIENT_TIME_MIN)
            .then_some(ColocationChange::Place { as_of: map.idx, node })
    }
}

/// A namespace whose home this member serves.
struct Home<'a> {
    namespace: NamespaceId,
    ctx: &'a Context<'a>,
}

impl Home<'_> {
    /// Advances the index of the keys that leave, or drops it if none do. Returns whether work is
    /// left.
    fn index_leaving(&self, record: &Colocation) -> bool {
        let mut shard = self.ctx.shard_of(Slot::home_of(self.namespace));
        let Some(step) = record.next_step().filter(|step| !step.is_inbound()) else {
            shard.drop_leaving_index(self.namespace);
            return false;
        };
        !shard.index_leaving(self.namespace, &step)
    }

    fn slots_per_round(&self, step: &Step) -> u16 {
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
    fn is_stuck(&self) -> bool {
        let Context { node, view, now, .. } = self.ctx;
        !view.map.allows_rounds(self.namespace)
            || neighbors::would_stall_round(view, now.instant)
            || node.loading.is_active()
    }

    /// Returns whether further writes would soon fill this node while others have space.
    fn is_crowded(&self, was_crowded: bool) -> bool {
        // Held writes return faster than backpressure can, and a backup may have less space.
        let divisor = if was_crowded { 16 } else { 3 };
        self.size().len
            > (self.memory() / 3).min(self.ctx.node.budget.unprotected_bytes() / divisor)
    }

    fn limit_growth_until(&self, until: Instant) {
        let len = self.memory().min(self.ctx.node.budget.unprotected_bytes()) / 3;
        let slot = Slot::home_of(self.namespace);
        self.ctx.shard_of(slot).limit_home_growth(self.namespace, len, until);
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
        let Context { node, view, .. } = self.ctx;
        let others =
            view.map.nodes().filter(|(id, it)| *id != view.me.node && it.is_live_data_node());
        let limits =
            others.map(|(_, it)| it.announced.memory.max(view.map.memory)).filter(|it| *it > 0);
        limits.fold(node.memory_of(self.namespace), u64::min)
    }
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

    fn inside(&self, rule: &Rule) -> Size {
        self.in_home(&|key| rule.matches(hash_tag(key)))
    }

    fn outside(&self, rule: &Rule) -> Size {
        self.in_range(SlotRange { start: 0, end: SLOTS }, &|key| rule.matches(hash_tag(key)))
    }
}
