//! Load balancer: moves slots from heavily loaded nodes to lightly loaded ones.
//!
//! Every member reports the cost of its slots to the metadata leader ([`report`]). When a node has
//! exceeded its share for some time, the leader searches for a better distribution ([`planner`]).
//! It first tries promoting backups, which moves no data, and then moving replicas. The result is
//! stored in the map as placement overrides and a decision record ([`crate::map::balancing`]), to
//! which the measured outcome is added later. Any node can therefore report a decision, and a new
//! leader continues from it.
//!
//! Three rules prevent oscillation: the balancer waits until moved slots have been measured on
//! their new nodes, a moved slot stays in place for a cooldown period, and the level that starts
//! balancing is higher than the level that stops it. Overrides end with their reason (`expiry`),
//! and when the nodes change ([`crate::map::overrides`]).

mod expiry;
pub mod planner;
pub mod report;

use std::collections::BTreeMap;
use std::sync::Arc;

use ringhold_types::id::{MapIdx, Member, NodeId};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use crate::map::Map;
use crate::map::balancing::{Balancing, Cause, Decision, Level, Outcome, Strategy};
use crate::map::command::Command;
use crate::map::health::is_complete;
use crate::map::slot_set::SlotSet;
use expiry::{Expiry, FindMoves};
use planner::{DecisionStamp, LoadModel};
use report::LoadReport;

/// Interval between a member's load reports. An idle member sends only every third.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// Age at which a load report is ignored.
const REPORT_AGE_MAX: Duration = Duration::from_secs(10);
/// Time without progress after which a move is abandoned and its slots stay where they are. The
/// target node may be out of memory.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of recent decisions checked for failures. Each decision that barely helped delays the
/// next one by a further cooldown period. One failure about load is not counted, because it may
/// have been based on a workload that had only just started.
const BACKOFF_WINDOW: usize = 4;
/// Rise in the busiest node's level that indicates a changed workload. Such a rise since the last
/// decision cancels the backoff, and a decision followed by such a rise does not count as a
/// failure.
const WORKLOAD_CHANGE_MIN: Level = 100;
/// Interval between evaluations of the load reports.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Balancer state for one metadata leader.
#[derive(Debug)]
pub(crate) struct Balancer {
    reports: BTreeMap<Member, (Instant, LoadReport)>,
    /// The map at the last poll.
    map: Map,
    /// Time since which all slots have been in place.
    quiet_since: Instant,
    /// Time since which pending moves have made no progress.
    stalled_since: Option<Instant>,
    /// Whether nodes have joined or left since the last decision.
    have_nodes_changed: bool,
    /// Time since which load or memory use has been above its threshold.
    above_since: Option<Instant>,
    /// When new reports were requested for a decision. A small cache can fill between two periodic
    /// ones, and a move to a full node would evict its entries.
    requested_at: Option<Instant>,
    polled_at: Instant,
    expiry: Expiry,
}

impl Balancer {
    /// Creates the balancer of a leader elected at `now`, with no load reports yet.
    #[must_use]
    pub(crate) fn new(now: Instant, find_moves: FindMoves) -> Self {
        Self {
            reports: BTreeMap::new(),
            map: Map::unknown(),
            quiet_since: now,
            stalled_since: None,
            have_nodes_changed: false,
            above_since: None,
            requested_at: None,
            polled_at: now,
            expiry: Expiry::new(find_moves),
        }
    }

    /// Records a member's load report. An implausible report is dropped along with the member's
    /// previous one.
    pub(crate) fn record_report(&mut self, now: Instant, member: Member, report: LoadReport) {
        if report.is_plausible() {
            self.reports.insert(member, (now, report));
        } else {
            self.reports.remove(&member);
        }
    }

    /// Evaluates the reports if the poll interval has passed or the requested ones have arrived.
    /// Appends any decision or outcome to `out`, and the members that must report to `requests`.
    pub(crate) fn poll(
        &mut self,
        now: Instant,
        map: &Map,
        out: &mut Vec<Command>,
        requests: &mut Vec<Member>,
    ) {
        let is_current =
            self.requested_at.is_some_and(|at| self.unreported(at, map).next().is_none());
        if now.since(self.polled_at) < POLL_INTERVAL && !is_current {
            return;
        }
        self.polled_at = now;
        let requested_at = self.requested_at.take().unwrap_or(now);
        if let Some(number) = map.pending_decision().filter(|_| !map.balancing.tuning.is_enabled) {
            out.push(Command::BalancerOutcome { number, outcome: Outcome::Cancelled });
            return;
        }
        if self.is_moving(now, map, out) {
            return;
        }
        let tuning = map.balancing.tuning;
        let settled_at = self.quiet_since.after(seconds(tuning.settle_s));
        let is_fresh = |at: Instant| at >= settled_at && now.since(at) < REPORT_AGE_MAX;
        self.reports.retain(|member, _| map.is_alive(*member));
        let fresh = self.reports.iter().filter(|(_, (at, _))| is_fresh(*at));
        let fresh = fresh.map(|(member, (_, report))| (*member, report)).collect();
        let now_ms = self.wall_clock(now);
        let Ok(model) = LoadModel::new(map, &fresh, &slots_in_cooldown(&map.balancing, now_ms))
        else {
            self.above_since = None;
            return;
        };
        out.extend(self.measured_outcome(map, &model));
        if let Some(kind) = self.expiry.poll(now, map, &model) {
            if !is_current {
                return self.request_reports(requested_at, map, requests);
            }
            return out.push(Command::EndOverrides { kind });
        }
        if !tuning.is_enabled || model.causes().next().is_none() {
            self.above_since = None;
            return;
        }
        let since = *self.above_since.get_or_insert(now);
        if now.since(since) < seconds(tuning.hold_s) {
            return;
        }
        let is_backing_off =
            |cause: &Cause| backoff_ms(&map.balancing, *cause, model.load_level_max(), now_ms) > 0;
        // The search is expensive, so skip causes that are in backoff.
        let Some(cause) = model.causes().find(|cause| !is_backing_off(cause)) else {
            self.above_since = None;
            return;
        };
        if !is_current {
            return self.request_reports(requested_at, map, requests);
        }
        self.above_since = None;
        let stamp = DecisionStamp { number: map.balancing.next_number(), at_ms: now_ms };
        let (decision, overrides) = model.decide(cause, stamp);
        // If memory pressure cannot be relieved, `decide` falls back to balancing load.
        if decision.cause != cause && is_backing_off(&decision.cause) {
            return;
        }
        let is_nothing = |it: &Decision| it.chosen.strategy == Strategy::Nothing;
        let cooldown_ms = u64::from(tuning.cooldown_s) * 1000;
        let is_known = map.balancing.decisions.last().is_some_and(|last| {
            is_nothing(last) && now_ms.saturating_sub(last.at_ms) < cooldown_ms
        });
        if !is_nothing(&decision) || !is_known {
            self.have_nodes_changed = false;
            let decision = Box::new(decision);
            out.push(Command::BalancerRecord { decision, overrides, as_of: map.idx });
        }
    }

    /// Returns the command that records the outcome of the last decision, if it has none yet.
    fn measured_outcome(&self, map: &Map, model: &LoadModel) -> Option<Command> {
        let last = map.balancing.decisions.last().filter(|last| last.outcome.is_none())?;
        // A leader elected after the decision has not seen nodes join or leave.
        let has_gone = last.node_levels.iter().any(|it| map.data_member(it.node).is_none());
        let outcome = match self.have_nodes_changed || has_gone {
            true => Outcome::Disturbed,
            false => Outcome::Measured { level: model.level_by(last.cause) },
        };
        Some(Command::BalancerOutcome { number: last.number, outcome })
    }

    /// Adds the members that have not reported since `since` to `requests`.
    fn request_reports(&mut self, since: Instant, map: &Map, requests: &mut Vec<Member>) {
        self.requested_at = Some(since);
        requests.extend(self.unreported(since, map));
    }

    /// Returns whether any slot is out of place or has just moved. Abandons a stalled move.
    fn is_moving(&mut self, now: Instant, map: &Map, out: &mut Vec<Command>) -> bool {
        let has_changed = map.changed_since(&self.map).next().is_some();
        if !has_changed && is_settled(map) {
            self.stalled_since = None;
            return false;
        }
        self.have_nodes_changed |= self.map.idx > MapIdx(0) && self.map.nodes != map.nodes;
        (self.map, self.quiet_since, self.above_since) = (map.clone(), now, None);
        if has_changed {
            self.stalled_since = None;
        }
        if now.since(*self.stalled_since.get_or_insert(now)) >= STALL_TIMEOUT {
            let (last, outcome) = (map.pending_decision(), Outcome::GivenUp);
            out.extend(last.map(|number| Command::BalancerOutcome { number, outcome }));
        }
        true
    }

    /// Returns the data members whose last report is from before `since`.
    fn unreported(&self, since: Instant, map: &Map) -> impl Iterator<Item = Member> {
        let older = self.reports.iter().filter(move |(_, (at, _))| *at < since);
        older.map(|(member, _)| *member).filter(|member| map.is_data_member(*member))
    }

    /// Returns the median of the members' wall clocks, in milliseconds. A single clock may be
    /// wrong, and a leader that holds no data sends no report of its own.
    fn wall_clock(&self, now: Instant) -> u64 {
        let clock = |(at, report): &(Instant, LoadReport)| {
            let past = u64::try_from(now.since(*at).as_millis()).unwrap_or(u64::MAX);
            report.at_ms.saturating_add(past)
        };
        let mut clocks: Vec<u64> = self.reports.values().map(clock).collect();
        clocks.sort_unstable();
        clocks.get(clocks.len() / 2).copied().unwrap_or_default()
    }
}

/// Returns the remaining backoff for `cause`, in milliseconds.
///
/// The balancer backs off when its recent decisions barely helped, which can happen because slot
/// costs are estimated from a sample. `top` is the current load level of the busiest node.
#[must_use]
pub fn backoff_ms(balancing: &Balancing, cause: Cause, top: Level, now_ms: u64) -> u64 {
    let is_attempt = |it: &&Decision| it.cause == cause && it.chosen.strategy != Strategy::Nothing;
    let mut attempts =
        balancing.decisions.iter().rev().filter(is_attempt).take(BACKOFF_WINDOW).peekable();
    let Some(last) = attempts.peek().copied() else { return 0 };
    let has_failed = |it: &&Decision| match it.outcome {
        Some(Outcome::GivenUp) => true,
        // The workload has changed, so the result does not reflect on the decision.
        Some(Outcome::Measured { level })
            if level >= it.before().saturating_add(WORKLOAD_CHANGE_MIN) =>
        {
            false
        }
        // Only load decisions are judged by their gain: writes continue while memory is being
        // freed.
        Some(Outcome::Measured { level }) if cause == Cause::Load => {
            let gain = |level: Level| u64::from(it.before().saturating_sub(level));
            4 * gain(level) < gain(it.chosen.level)
        }
        Some(Outcome::Measured { .. } | Outcome::Disturbed | Outcome::Cancelled) | None => false,
    };
    let level = match last.outcome {
        Some(Outcome::Measured { level }) => level,
        Some(Outcome::GivenUp | Outcome::Disturbed | Outcome::Cancelled) | None => last.before(),
    };
    let is_worse = cause == Cause::Load && top >= level.saturating_add(WORKLOAD_CHANGE_MIN);
    let failed: Vec<&Decision> = attempts.filter(has_failed).collect();
    let has_moved = failed.iter().any(|it| it.outcome != Some(Outcome::GivenUp));
    let forgiven = usize::from(cause == Cause::Load && has_moved);
    let failed = (failed.len() - forgiven) as u64;
    // Each failure also adds the time that it takes to abandon a stalled move.
    let stalled_ms = u64::try_from(STALL_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
    let wait_ms = (u64::from(balancing.tuning.cooldown_s) * 1000 + stalled_ms) * failed;
    // If the clock went backward, the age of the decision is unknown.
    if is_worse || now_ms < last.at_ms {
        return 0;
    }
    (last.at_ms + wait_ms).saturating_sub(now_ms)
}

/// Returns the slots that were moved within the cooldown period and must not move again yet.
#[must_use]
pub fn slots_in_cooldown(balancing: &Balancing, now_ms: u64) -> SlotSet {
    let cooldown = u64::from(balancing.tuning.cooldown_s) * 1000;
    // If the clock went backward, the age of the decision is unknown.
    let is_recent = |at_ms: u64| at_ms <= now_ms && now_ms - at_ms < cooldown;
    let recent = balancing.decisions.iter().filter(|decision| is_recent(decision.at_ms));
    let mut slots_in_cooldown = SlotSet::default();
    recent
        .flat_map(|decision| &decision.moves)
        .for_each(|shift| slots_in_cooldown.extend(&shift.slots));
    slots_in_cooldown
}

impl Map {
    /// Returns the current incarnation of `node` if it is a live data node.
    fn data_member(&self, node: NodeId) -> Option<Member> {
        let record = self.node(node).filter(|record| record.is_live_data_node())?;
        Some(record.member(node))
    }

    /// Returns whether `slot` is on the owners that the balancer chose, ignoring those that are no
    /// longer data nodes.
    fn is_placed(&self, slot: Slot) -> bool {
        let config = self.slot(slot);
        let owners = self.balancing.owners_of(slot).iter();
        let mut owners = owners.filter_map(|node| self.data_member(*node));
        owners.next().is_none_or(|first| config.primary == Some(first))
            && owners.all(|owner| config.isr.contains(&owner))
    }

    /// Abandons decision `number`: pins each slot that has not reached its target to its current
    /// owners.
    pub(crate) fn abandon_decision(&mut self, number: u64) {
        let decision = self.balancing.decisions.iter().find(|decision| decision.number == number);
        let Some(decision) = decision.filter(|decision| decision.outcome.is_none()) else { return };
        let slots = decision.moves.iter().flat_map(|shift| shift.slots.iter());
        let mut owners: BTreeMap<Vec<NodeId>, SlotSet> = BTreeMap::new();
        for slot in slots.filter(|slot| !self.is_placed(*slot)) {
            let config = self.slot(slot);
            let others = config.isr.iter().copied().filter(|it| Some(*it) != config.primary);
            let present = config.primary.into_iter().chain(others).map(|member| member.node);
            owners.entry(present.collect()).or_default().insert(slot);
        }
        let balancing = Arc::make_mut(&mut self.balancing);
        owners.iter().for_each(|(owners, slots)| balancing.set_override(slots, owners));
    }

    /// Returns the number of the last decision if some of its slots have not yet reached their
    /// targets.
    fn pending_decision(&self) -> Option<u64> {
        let last = self.balancing.decisions.last().filter(|last| last.outcome.is_none())?;
        let mut slots = last.moves.iter().flat_map(|shift| shift.slots.iter());
        slots.any(|slot| !self.is_placed(slot)).then_some(last.number)
    }
}

/// Returns whether every slot is fully replicated and every slot placed by the balancer has the
/// chosen primary.
fn is_settled(map: &Map) -> bool {
    let is_placed = |of: &crate::map::balancing::Override| {
        let wanted = of.owners.first().and_then(|node| map.data_member(*node));
        wanted.is_none() || of.slots.iter().all(|slot| map.slot(slot).primary == wanted)
    };
    is_complete(map) && map.balancing.overrides.iter().all(is_placed)
}

fn seconds(count: u32) -> Duration {
    Duration::from_secs(count.into())
}
