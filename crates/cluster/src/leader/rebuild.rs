//! Postpones a rebuild that would evict entries while a lost node may still return
//! (docs/design/migration.md, "Restarts").
//!
//! A node is *awaited* for the rebuild delay after it starts to drain or stops responding, unless
//! an operator removes it. Meanwhile a member gets new replicas only if a recent load report shows
//! that all of them fit, or if it is empty and takes the place of the lost node. The delay does not
//! run during a [planned stop](crate::map::stops).
//!
//! The timers are not in the map, so a new leader starts them again.

use std::collections::{BTreeMap, BTreeSet};

use ringhold_types::id::{Member, NodeId};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::migration::MigrationPlan;
use super::{FILL_PERCENT_MAX, REPORT_REQUEST_INTERVAL};
use crate::balancer::report::LoadReport;
use crate::map::Map;
use crate::map::node::NodeState;
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};

/// The memory use that a member reported.
#[derive(Debug)]
struct Usage {
    used: u64,
    limit: u64,
}

/// The load reports that have arrived since they were first requested for the current plan. Older
/// ones are not used, because a small cache can fill between two periodic reports.
#[derive(Debug, Default)]
struct Survey {
    requested_at: Instant,
    usages: BTreeMap<Member, Usage>,
    /// Bytes of each slot that has entries.
    slot_lens: BTreeMap<Slot, u64>,
    /// Whether a report has arrived since the last evaluation.
    has_news: bool,
}

/// The rebuild delay of one metadata leader.
#[derive(Debug)]
pub(super) struct RebuildDelay {
    delay: Duration,
    /// For each lost node, the time until which it is awaited. An entry stays until the node has
    /// its replicas back, so that a crash loop does not extend the wait.
    deadlines: BTreeMap<NodeId, Instant>,
    /// The members that the plan has replicas for and that are not known to have memory for them.
    /// `None` until a node is awaited under the current plan.
    deferred: Option<BTreeSet<Member>>,
    survey: Option<Survey>,
    /// When an eligible member last had sent no heartbeat to this leader.
    unheard_at: Option<Instant>,
}

impl RebuildDelay {
    pub(super) fn new(delay: Duration) -> Self {
        Self { delay, deadlines: BTreeMap::new(), deferred: None, survey: None, unheard_at: None }
    }

    /// Discards the decisions about the previous plan.
    pub(super) fn restart(&mut self) {
        (self.deferred, self.survey) = (None, None);
    }

    /// Makes the poll at `now` await a member that may be lost without the leader knowing yet.
    pub(super) fn note_unheard(&mut self, now: Instant) {
        self.unheard_at = (!self.delay.is_zero()).then_some(now);
    }

    /// Records a member's load report, if a decision is waiting for it.
    pub(super) fn record_report(&mut self, member: Member, report: &LoadReport) {
        let Some(survey) = &mut self.survey else { return };
        survey.usages.insert(member, Usage { used: report.used, limit: report.limit });
        survey.slot_lens.extend(report.slots.iter().map(|it| (it.slot, it.len)));
        survey.has_news = true;
    }

    /// Returns the members whose new replicas must wait, and adds the members whose load report is
    /// needed to `requests`.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        map: &Map,
        plan: &MigrationPlan,
        requests: &mut Vec<Member>,
    ) -> &BTreeSet<Member> {
        static NONE: BTreeSet<Member> = BTreeSet::new();
        if !self.update_deadlines(now, map, plan.eligible()) && self.unheard_at != Some(now) {
            self.restart();
            return &NONE;
        }
        let awaits_loads = !without(Rule::SurveyAfterLoad);
        let deferred = self.deferred.get_or_insert_with(|| {
            let holds_slots = |member: &Member| map.configs().any(|it| it.0.isr.contains(member));
            // A node that restarts with its cluster is empty only until it has its own slots back.
            let is_returning =
                |it: &Member| map.saves_snapshots(it.node) && it.incarnation.0 > 1 && awaits_loads;
            incoming(map, plan)
                .into_keys()
                .filter(|it| is_returning(it) || holds_slots(it))
                .collect()
        });
        // A report from before a load or a transfer lacks the entries that it brings.
        let is_filling = map.loading_nodes().next().is_some()
            || deferred
                .iter()
                .any(|it| map.claims().contains_key(&it.node) && map.is_receiving(*it));
        if deferred.is_empty() || awaits_loads && is_filling {
            self.survey = None;
            return deferred;
        }
        // Only its primary reports a slot, so wait for the failover or the handover.
        let is_moving = |primary: Member, isr: &[Member]| {
            !plan.eligible().contains(&primary) && isr.iter().any(|it| plan.eligible().contains(it))
        };
        if map
            .configs()
            .any(|(it, _)| it.primary.is_some_and(|primary| is_moving(primary, &it.isr)))
        {
            return deferred;
        }
        let survey = self.survey.get_or_insert_default();
        let primaries = map.configs().filter_map(|(config, _)| config.primary);
        let stopping = primaries.filter(|it| map.is_alive(*it) && map.is_stopped(it.node));
        let asked = stopping.chain(plan.eligible().iter().copied()).collect();
        survey.request_missing(now, &asked, requests);
        let is_complete = asked.iter().all(|member| survey.usages.contains_key(member));
        if is_complete && std::mem::take(&mut survey.has_news) {
            let incoming = incoming(map, plan);
            let slot_len_mean = survey.slot_len_mean(map);
            deferred.retain(|member| {
                incoming.get(member).is_some_and(|it| !survey.fits(*member, it, slot_len_mean))
            });
            mark(if deferred.is_empty() { "rebuild.fits" } else { "rebuild.deferred" });
        }
        deferred
    }

    /// Starts and ends the timers of lost nodes. Returns whether any node is awaited.
    fn update_deadlines(&mut self, now: Instant, map: &Map, eligible: &[Member]) -> bool {
        self.deadlines.retain(|node, _| map.node(*node).is_some());
        let mut is_awaited = false;
        for (node, record) in map.nodes() {
            let member = record.member(node);
            let may_return = !record.announced.is_witness
                && matches!(record.state, NodeState::Active | NodeState::Draining);
            if may_return && !eligible.contains(&member) {
                if map.is_wait_suspended(node) {
                    self.deadlines.remove(&node);
                }
                is_awaited |=
                    now < *self.deadlines.entry(node).or_insert_with(|| now.after(self.delay));
            } else if self.deadlines.contains_key(&node) && has_synced(map, member) {
                self.deadlines.remove(&node);
            }
        }
        if is_awaited && map.claims().is_empty() && is_replicated(map, eligible) {
            // Nothing is left to rebuild. This also covers nodes lost long before the election.
            self.deadlines.values_mut().for_each(|deadline| *deadline = now);
            return false;
        }
        is_awaited
    }
}

impl Survey {
    fn request_missing(
        &mut self,
        now: Instant,
        members: &BTreeSet<Member>,
        requests: &mut Vec<Member>,
    ) {
        if now.since(self.requested_at) >= REPORT_REQUEST_INTERVAL {
            self.requested_at = now;
            requests.extend(members.iter().filter(|member| !self.usages.contains_key(member)));
        }
    }

    /// Returns the memory that the reporting members use per replica, in bytes.
    fn slot_len_mean(&self, map: &Map) -> u64 {
        let used = self.usages.values().fold(0, |sum: u64, usage| sum.saturating_add(usage.used));
        let replicas = map.configs().map(|(config, count)| {
            let holders = config.isr.iter().filter(|member| self.usages.contains_key(member));
            holders.count() as u64 * u64::from(count)
        });
        used / replicas.sum::<u64>().max(1)
    }

    /// Returns whether `member` can add `slots` without evicting.
    fn fits(&self, member: Member, slots: &[Slot], slot_len_mean: u64) -> bool {
        let lens = slots.iter().filter_map(|slot| self.slot_lens.get(slot));
        // The reported lengths show skew. The mean includes the engine's overhead, and covers slots
        // whose primary changed while the reports were made.
        let reported = lens.fold(0, |sum: u64, len| sum.saturating_add(*len));
        let added = reported.max(slot_len_mean.saturating_mul(slots.len() as u64));
        self.usages.get(&member).is_some_and(|usage| {
            usage.used.saturating_add(added) <= usage.limit / 100 * FILL_PERCENT_MAX
        })
    }
}

/// Returns, for each member, the slots that the plan gives it and that it does not hold yet.
fn incoming(map: &Map, plan: &MigrationPlan) -> BTreeMap<Member, Vec<Slot>> {
    let mut incoming = BTreeMap::<Member, Vec<Slot>>::new();
    plan.incoming(map).for_each(|(slot, owner)| incoming.entry(owner).or_default().push(slot));
    incoming
}

/// Returns whether `member` holds slots and is not syncing any.
fn has_synced(map: &Map, member: Member) -> bool {
    !map.holds_no_slots(member) && !map.is_receiving(member)
}

/// Returns whether the `eligible` members alone hold all the replicas that they can.
fn is_replicated(map: &Map, eligible: &[Member]) -> bool {
    let wanted = usize::from(map.settings.replicas).min(eligible.len());
    let mut used = map.configs().filter(|(config, _)| config.primary.is_some());
    used.all(|(config, _)| config.isr.iter().filter(|it| eligible.contains(it)).count() >= wanted)
}
