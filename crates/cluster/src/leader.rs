//! Duties of the metadata leader other than replicating the log.
//!
//! The leader arbitrates failure reports, declares unresponsive members dead, resets slots that
//! have lost every replica, migrates each slot to the owners that placement chose (sections 8 to
//! 10), and runs the balancer.
//!
//! No state has to pass to the next leader: measurements restart at each election, and the targets
//! are derived from the map.

pub mod explain;
mod migration;
mod pacing;
mod priority;
mod rebuild;
mod restore;
mod returns;
mod room;
mod snapshot_wait;
pub mod target;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};

use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use crate::balancer::Balancer;
use crate::balancer::report::LoadReport;
use crate::failover::arbiter::{Arbiter, Decision, FRESH};
use crate::failover::dead_nodes::{DeadNodeDetector, Evidence};
use crate::failover::links::LinkReport;
use crate::failover::slow_members::SlowMembers;
use crate::failover::{FailureReport, Suspicions};
use crate::map::Map;
use crate::map::command::{Batch, Command};
use crate::map::slot_set::SlotSet;
use crate::replication::MigrationStep;
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};
use crate::timing::HEARTBEAT_PERIOD;
use migration::MigrationPlan;
use pacing::JoinBatch;
use rebuild::RebuildDelay;
use returns::Returns;
use room::Room;
use snapshot_wait::SnapshotWait;

/// Percentage of its memory limit that transfers may fill on a member. Eviction starts at 96%, and
/// the rest is for clients and for the error of the estimate.
pub const FILL_PERCENT_MAX: u64 = 90;
/// Interval at which a missing load report is requested again.
const REPORT_REQUEST_INTERVAL: Duration = Duration::from_millis(200);
/// Time after which a granted metadata lease has expired on every node's clock (section 13).
const LEASE_EXPIRED_AFTER: Duration = Duration::from_millis(10_800);
/// Time without a heartbeat after which placement assigns no slots to a member.
const ABSENT_AFTER: Duration = Duration::from_secs(1);
/// Interval between checks of slot placement.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum time since its election before a suspected leader steps down.
const TENURE_MIN: Duration = HEARTBEAT_PERIOD.saturating_mul(10);
/// In a large cluster, placement waits this long after an election or a failure, so that it does
/// not delay the failover.
const FAILOVER_TIME: Duration = Duration::from_millis(500);
/// In a large cluster, a leader steps down only after it has been suspected for this long. Two of
/// many members are often late, above all while they connect to a new leader.
const STEP_DOWN_DELAY: Duration = Duration::from_secs(1);

/// An order from the leader to a primary about a batch of slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationOrder {
    /// The recipient.
    pub primary: Member,
    /// The requested action.
    pub action: MigrationStep,
    /// The affected slots, as of map index `as_of`.
    pub batch: Batch,
}

/// Actions that the leader asks its caller to perform.
#[derive(Debug, Default)]
pub struct LeaderOutput {
    /// Commands to propose.
    pub commands: Vec<Command>,
    /// Orders to send to primaries. They are repeated until they have been carried out.
    pub orders: Vec<MigrationOrder>,
    /// Members to probe with a new connection. Call [`Leader::on_connection_refused`] if the
    /// connection is refused.
    pub probes: BTreeSet<Member>,
    /// Members to request a load report from.
    pub report_requests: Vec<Member>,
    /// The voter to transfer leadership to.
    pub transfer_to: Option<Member>,
}

/// State of the metadata leader for one Raft term.
#[derive(Debug)]
pub struct Leader {
    own: Member,
    term: u64,
    arbiter: Arbiter,
    deaths: DeadNodeDetector,
    migrations: MigrationPlan,
    rebuild: RebuildDelay,
    returns: Returns,
    room: Room,
    slow: SlowMembers,
    snapshot_wait: SnapshotWait,
    balancer: Balancer,
    /// Members whose process has exited but which the map still lists as alive.
    exited: BTreeSet<Member>,
    proven_exits: BTreeSet<Member>,
    polled_at: Option<Instant>,
    joins: JoinBatch,
    /// Since when there has been no plan, or one that includes a failed member.
    failure_at: Option<Instant>,
    /// Since when at least two members have lost contact with this leader.
    suspected_at: Option<Instant>,
    /// The time that is added to timeouts ([`crate::failover::overload`]).
    slack: Duration,
}

impl Leader {
    /// Creates the state of member `own`, elected leader at `now` in Raft term `term`. A rebuild
    /// or a reset that would lose entries waits up to `rebuild_delay` for a lost node to return.
    #[must_use]
    pub fn new(now: Instant, own: Member, term: u64, rebuild_delay: Duration) -> Self {
        Self {
            own,
            term,
            arbiter: Arbiter::new(own, now),
            deaths: DeadNodeDetector::new(now, rebuild_delay),
            migrations: MigrationPlan::default(),
            rebuild: RebuildDelay::new(rebuild_delay),
            returns: Returns::new(rebuild_delay),
            room: Room::default(),
            slow: SlowMembers::new(own),
            snapshot_wait: SnapshotWait::new(rebuild_delay),
            balancer: Balancer::new(now, target::moves_toward),
            exited: BTreeSet::new(),
            proven_exits: BTreeSet::new(),
            polled_at: None,
            joins: JoinBatch::default(),
            failure_at: None,
            suspected_at: None,
            slack: Duration::ZERO,
        }
    }

    /// Returns the leader's Raft term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Returns the time of the election.
    #[must_use]
    pub fn elected_at(&self) -> Instant {
        self.arbiter.elected_at()
    }

    /// Returns whether a failure report is awaiting a decision.
    #[must_use]
    pub fn has_pending_report(&self) -> bool {
        self.arbiter.has_pending_reports()
    }

    /// Returns the time of the last heartbeat from `member`, or `None` if none has arrived since
    /// the election.
    #[must_use]
    pub fn heard_at(&self, member: Member) -> Option<Instant> {
        self.arbiter.heard_at(member)
    }

    /// Returns whether `member` has sent a heartbeat within [`FRESH`].
    #[must_use]
    pub fn is_responsive(&self, now: Instant, member: Member) -> bool {
        self.arbiter.is_fresh(now, member)
    }

    /// Gives a member that has not exited this much longer before it is declared dead.
    #[must_use]
    pub fn allowing_stalls(mut self, allowance: Duration) -> Self {
        self.deaths.stall_allowance = allowance;
        self
    }

    /// Extends the times after which a member is doubted or absent by `slack`.
    pub fn set_slack(&mut self, slack: Duration) {
        self.slack = slack;
    }

    /// Returns the members that may have failed, and that all their peers should therefore monitor.
    #[must_use]
    pub fn doubted(&self, now: Instant, map: &Map) -> Vec<Member> {
        self.arbiter.doubted(now, map, self.slack).union(&self.exited).copied().collect()
    }

    /// Handles a metadata heartbeat from `member`, which lists the peers that it cannot reach.
    pub fn on_heartbeat(
        &mut self,
        now: Instant,
        member: Member,
        suspicions: Suspicions,
        map: &Map,
        out: &mut LeaderOutput,
    ) {
        self.exited.remove(&member);
        self.arbiter.on_heartbeat(now, member, suspicions, map, &mut out.commands);
    }

    /// Records that another process is waiting to register under the name of `member`. That member
    /// then does not count toward a mass failure.
    pub fn note_claim(&mut self, now: Instant, member: Member) {
        self.deaths.claim(now, member);
    }

    /// Returns the members that have been unresponsive for [`META_DEAD`](crate::timing::META_DEAD)
    /// but that only an operator can declare dead, because too many failed at once, they may be
    /// serving without a metadata lease, or entries that may not be evicted would be lost.
    #[must_use]
    pub fn undeclared(&self) -> &[Member] {
        &self.deaths.undeclared
    }

    /// Returns the members that are too full of entries that may not be evicted to get all the
    /// replicas that placement gives them.
    #[must_use]
    pub fn full_members(&self) -> &[Member] {
        &self.room.full
    }

    /// Records which links of `member` are late or stalled.
    pub fn on_link_report(&mut self, now: Instant, member: Member, report: LinkReport) {
        self.slow.record(now, member, report);
    }

    /// Records a member's load report.
    pub fn on_load_report(&mut self, now: Instant, member: Member, report: LoadReport) {
        self.rebuild.record_report(member, &report);
        self.room.record_report(member, &report);
        self.balancer.record_report(now, member, report);
    }

    /// Handles a failure report: `report.by` requests `command` against `report.suspect`.
    pub fn report_failure(
        &mut self,
        now: Instant,
        report: FailureReport,
        command: Command,
        map: &Map,
        out: &mut LeaderOutput,
    ) {
        let suspect = report.suspect;
        if without(Rule::Arbitration) {
            return out.commands.push(command);
        }
        if self.has_refused_connection(suspect) {
            mark("report.of-refused");
            return out.commands.push(command);
        }
        if let Decision::Grant(command) = self.arbiter.report_failure(now, report, command, map) {
            out.commands.push(*command);
        }
        // Whether the report was granted or is pending, probe the suspect to find out if its
        // process has exited or is only stalled.
        if map.is_alive(suspect) {
            out.probes.insert(suspect);
        }
    }

    /// Returns whether a request from `by` is enough to declare `member` dead.
    ///
    /// That is the case if the member itself makes the request, if it is leaving and holds no
    /// slots, or if it has been unresponsive for so long that all its leases have expired.
    #[must_use]
    pub fn may_declare_dead(&self, now: Instant, member: Member, map: &Map, by: Member) -> bool {
        let unresponsive_since =
            self.arbiter.heard_at(member).unwrap_or_else(|| self.arbiter.elected_at());
        by == member
            || is_leaving(map, member) && map.holds_no_slots(member)
            || now.since(unresponsive_since) > LEASE_EXPIRED_AFTER
    }

    /// Returns whether `member` has refused a connection since its last heartbeat.
    #[must_use]
    pub fn has_refused_connection(&self, member: Member) -> bool {
        self.exited.contains(&member)
    }

    /// Records that `suspect` refused the leader's connection.
    pub fn on_connection_refused(&mut self, suspect: Member, out: &mut LeaderOutput) {
        self.exited.insert(suspect);
        self.arbiter.refused(suspect, &mut out.commands);
    }

    /// Sets the members whose process has provably ended. A refusal alone is no proof, because a
    /// firewall can cause it.
    pub fn set_proven_exits(&mut self, members: BTreeSet<Member>) {
        self.proven_exits = members;
    }

    /// Runs the leader's periodic work. Call it every 10 ms. `voters` returns the current voters.
    pub fn tick(
        &mut self,
        now: Instant,
        map: &Map,
        voters: impl FnOnce() -> BTreeSet<Member>,
        out: &mut LeaderOutput,
    ) {
        self.exited.retain(|member| map.is_alive(*member));
        // Check whether this tick itself is late before judging any member.
        self.deaths.tick(now, map);
        self.arbiter.tick(now, map, &mut out.commands);
        out.transfer_to = self.successor(now, map, voters);
        if self.polled_at.is_some_and(|at| now.since(at) < POLL_INTERVAL) {
            return;
        }
        self.polled_at = Some(now);
        let heard = |member| self.arbiter.heard_at(member);
        let evidence = Evidence { heard, exited: &self.proven_exits };
        out.probes.extend(self.deaths.declare(now, map, self.term, evidence, &mut out.commands));
        self.slow.poll(now, map, |member| self.arbiter.is_fresh(now, member), &mut out.commands);
        self.migrate(now, map, out);
        self.declare_exited_dead(now, map, &mut out.commands);
        self.balancer.poll(now, map, &mut out.commands, &mut out.report_requests);
    }

    /// Updates the placement and emits the steps toward it.
    fn migrate(&mut self, now: Instant, map: &Map, out: &mut LeaderOutput) {
        let is_present = |member: Member| {
            let heard_at =
                self.arbiter.heard_at(member).unwrap_or_else(|| self.arbiter.elected_at());
            member == self.own
                || now.since(heard_at) < ABSENT_AFTER + self.slack && !self.exited.contains(&member)
        };
        let data_nodes = map.nodes().filter(|(_, record)| record.is_live_data_node());
        let eligible = data_nodes
            .map(|(id, record)| record.member(id))
            .filter(|it| is_present(*it) && !map.is_slow(*it));
        let eligible: Vec<Member> = eligible.collect();
        let planned = self.migrations.eligible();
        let is_lost = |it: &Member| eligible.binary_search(it).is_err();
        let has_failure =
            planned.is_empty() || planned.iter().any(|it| is_lost(it) && !is_leaving(map, *it));
        self.failure_at = has_failure.then(|| self.failure_at.unwrap_or(now));
        // The loss of a member does not wait for a batch of joins.
        let is_batching = self.joins.poll(now, map, self.slack) && !planned.iter().any(is_lost);
        let is_failing_over =
            map.is_large() && self.failure_at.is_some_and(|at| now.since(at) < FAILOVER_TIME);
        if is_failing_over || is_batching && planned.is_empty() {
            return;
        }
        if !is_batching && self.migrations.update_targets(map, eligible) {
            self.rebuild.restart();
            self.room.on_new_plan(now);
        }
        // A new leader counts every member as present, including the one whose loss it replaces.
        let is_unheard = |it: &Member| *it != self.own && self.arbiter.heard_at(*it).is_none();
        if self.migrations.eligible().iter().any(is_unheard) {
            self.rebuild.note_unheard(now);
        }
        let deferred = self.rebuild.poll(now, map, &self.migrations, &mut out.report_requests);
        let awaited =
            self.returns.awaited_slots(now, map, self.migrations.eligible(), &self.proven_exits);
        self.migrations.poll(map, deferred, awaited);
        if let Some(withheld) = self.room.poll(now, map, &self.migrations, &mut out.report_requests)
        {
            self.migrations.withhold(map, withheld);
        }
        out.report_requests.sort_unstable();
        out.report_requests.dedup();
        out.commands.extend(returns::releases(map, &self.migrations));
        self.migrations.emit(now, self.term, out);
        self.snapshot_wait.postpone_resets(now, map, &mut out.commands);
    }

    /// Declares dead the members whose process has exited and that hold no slots. Their leases no
    /// longer matter, and they would otherwise still be listed as live nodes.
    fn declare_exited_dead(&self, now: Instant, map: &Map, commands: &mut Vec<Command>) {
        if now.since(self.elected_at()) < FRESH {
            // Too soon after the election to tell which members are unresponsive.
            return;
        }
        let is_over = |member: &Member| {
            // Behind a rejecting firewall, a member would lose the entries that it retains.
            let may_return =
                map.retentions().contains_key(&member.node) && !self.proven_exits.contains(member);
            !self.arbiter.is_fresh(now, *member) && map.holds_no_slots(*member) && !may_return
        };
        for &member in self.exited.iter().filter(|member| is_over(member)) {
            mark("death.of-refused");
            commands.push(Command::DeclareDead { member, term: Some(self.term) });
        }
    }

    /// Returns the voter that should take over leadership, if this leader may not vote, is slow,
    /// or is suspected by at least two members.
    fn successor(
        &mut self,
        now: Instant,
        map: &Map,
        voters: impl FnOnce() -> BTreeSet<Member>,
    ) -> Option<Member> {
        if !map.may_vote(self.own.node) || map.is_slow(self.own) {
            let mut others =
                voters().into_iter().filter(|it| map.may_vote(it.node) && !map.is_slow(*it));
            return others.find(|&member| self.arbiter.is_fresh(now, member));
        }
        let is_settled = now.since(self.arbiter.elected_at()) >= TENURE_MIN;
        let own_suspicions = self.arbiter.lost_contact_count(now, self.own, map);
        self.suspected_at = (own_suspicions >= 2).then(|| self.suspected_at.unwrap_or(now));
        let delay = if map.is_large() { STEP_DOWN_DELAY + self.slack } else { Duration::ZERO };
        let is_suspected = self.suspected_at.is_some_and(|at| now.since(at) >= delay);
        if !is_settled || !is_suspected || without(Rule::LeaderStepDown) {
            return None;
        }
        let others = voters().into_iter().filter(|&member| member != self.own);
        let heard = others.filter(|&member| self.arbiter.is_fresh(now, member));
        let counted =
            heard.map(|member| (self.arbiter.lost_contact_count(now, member, map), member));
        let successor = counted.min().filter(|(against, _)| *against < own_suspicions)?;
        mark("leader.stepped-down");
        Some(successor.1)
    }
}

/// Returns whether the member's node is draining or leaving.
fn is_leaving(map: &Map, member: Member) -> bool {
    map.node(member.node).is_some_and(|record| record.state.is_draining())
}

/// Slots grouped by their next action.
type Groups<K> = BTreeMap<K, SlotSet>;
