//! Decides when a namespace's next round begins, how wide it is, and which node serves its home.
//!
//! The home's primary plans, because it knows the home's size and load. Its state is only a hint,
//! so a successor starts over.

use ringhold_cluster::failover::neighbors;
use ringhold_cluster::map::backups::JobKind;
use ringhold_cluster::map::colocation::{Colocation, ColocationChange, Obstacle, Reason};
use ringhold_types::id::{MapIdx, NamespaceId, NodeId};
use ringhold_types::time::{Duration, Instant};

use super::gathering::CLIENT_SHARE_MIN;
use super::home::Home;
use super::policy::{Census, Policy};
use super::{PLAN_INTERVAL, RESEND_INTERVAL};
use crate::colocation::samples::Sample;
use crate::cross_slot::coordinator::Context;

/// The least time between two rounds, in which the held commands on all keys run.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The pause after a failed round doubles up to this many times, from one second.
const DOUBLINGS_MAX: u32 = 9;
/// A move that would restart scans waits while one has continued this recently, up to a limit.
const SCAN_IDLE_TIME: Duration = Duration::from_secs(1);
const SCAN_WAIT_MAX: Duration = Duration::from_secs(60);
/// The longest time that writes wait on the home's primary for the next plan, or for the map.
const GROWTH_WAIT_MAX: Duration = Duration::from_secs(1);
/// The home goes to a node whose clients have sent most of its requests, at this rate for so long.
const CLIENT_RATE_MIN: f64 = 200.0;
const CLIENT_TIME_MIN: Duration = Duration::from_secs(20);
/// The longest time that a namespace waits for its home to reach another node, before it gathers.
const PLACEMENT_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Planner {
    policy: Policy,
    /// The proposal that the record with this version does not show yet.
    proposal: Option<(MapIdx, ColocationChange)>,
    propose_at: Instant,
    gap: Gap,
    /// When this namespace was last seen in a round. Its backoff counts from then, because the
    /// rounds of others could otherwise keep a full home waiting.
    moved_at: Instant,
    /// Since when the rules in force have differed from the wanted ones.
    unsettled_since: Option<Instant>,
    /// The other node with most of the home's clients, and since when.
    favorite: Option<(NodeId, Instant)>,
    /// Since when the home has been on its way to the node that is to gather the namespace.
    placed_at: Option<Instant>,
    /// When the home may grow further, if its growth is limited.
    grow_at: Option<Instant>,
    /// Whether the next round waits for the index of the keys that leave.
    pub(super) is_indexing: bool,
}

/// Whether a round could begin. The pause counts from the first poll that finds so: the last poll
/// of a round may be long before its end, and rounds without a gap would starve the held commands.
#[derive(Clone, Copy, Debug)]
enum Gap {
    Closed,
    Since(Instant),
}

impl Default for Gap {
    fn default() -> Self {
        Self::Since(Instant(0))
    }
}

impl Gap {
    fn open(&mut self, now: Instant) {
        if matches!(self, Self::Closed) {
            *self = Self::Since(now);
        }
    }

    fn has_lasted(self, pause: Duration, now: Instant) -> bool {
        matches!(self, Self::Since(since) if now.since(since) >= pause)
    }
}

impl Planner {
    pub(super) fn observe(&mut self, samples: Vec<Sample>, now: Instant) {
        self.policy.observe(samples, now);
    }

    /// Returns when the pause between two rounds ends, if that is after `now`.
    pub(super) fn pause_end(&self, now: Instant) -> Option<Instant> {
        let Gap::Since(since) = self.gap else { return None };
        Some(since.after(PAUSE_MIN)).filter(|end| *end > now && self.unsettled_since.is_some())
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
        if map.may_move_keys(namespace) && !neighbors::would_stall_round(ctx.view, now) {
            self.gap.open(now);
        } else {
            self.gap = Gap::Closed;
            self.proposal.take_if(|it| matches!(it.1, ColocationChange::Begin { .. }));
        }
        // The policy goes on while no round can begin, because only it notices an overflow.
        if map.colocations().round.as_ref().is_some_and(|it| it.namespace == namespace) {
            self.is_indexing = false;
            self.moved_at = now;
            return None;
        }
        let home = &Home { namespace, ctx };
        self.is_indexing = home.index_leaving(record);
        self.proposal.take_if(|(ver, _)| *ver != record.ver);
        if self.proposal.is_none() {
            let Some(change) = self.next_change(record, home) else {
                return self.follow_clients(record, home);
            };
            if let Some(node) = self.node_to_gather_on(&change, record, home) {
                return Some(ColocationChange::Place { as_of: map.idx, node });
            }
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
        if record.learned.values().all(|reason| *reason == Reason::Layout)
            && !self.policy.has_overflowed
        {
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
        let doublings_max = match step.is_inbound() {
            true => DOUBLINGS_MAX,
            false if record.is_throttled => 0,
            false => DOUBLINGS_MAX / 3,
        };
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
        let has_paused = self.gap.has_lasted(PAUSE_MIN, now) && now.since(self.moved_at) >= pause;
        let is_loading = home.ctx.node.loading.is_active() && !is_cleared;
        (!awaits_scan && !self.is_indexing && has_paused && !is_loading).then(|| {
            ColocationChange::Begin { as_of, slot_count: home.slots_per_round(&step) >> halvings }
        })
    }

    /// Returns the node that should get the home before `change` gathers the namespace. It is the
    /// one with the clients, or else with the other homes, and it knows whether the keys fit there.
    fn node_to_gather_on(
        &mut self,
        change: &ColocationChange,
        record: &Colocation,
        home: &Home<'_>,
    ) -> Option<NodeId> {
        let ColocationChange::Learn { learned, .. } = change else { return None };
        if record.is_gathered() || !learned.values().any(|reason| *reason == Reason::Clients) {
            return None;
        }
        let Context { view, now, .. } = *home.ctx;
        let shared = || Some(view.map.slot(view.map.shared_home()?).primary?.node);
        let node = self.policy.node_of_clients().or_else(shared)?;
        if node == view.me.node || !home.may_move_to(node) {
            return None;
        }
        let since = *self.placed_at.get_or_insert(now.instant);
        (now.instant.since(since) < PLACEMENT_WAIT_MAX).then_some(node)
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
        (home.may_move_to(node) && now.since(since) >= CLIENT_TIME_MIN)
            .then_some(ColocationChange::Place { as_of: view.map.idx, node })
    }
}
