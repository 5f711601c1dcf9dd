//! Arbitration of failure reports on the metadata leader (docs/design/replication.md, section 8.2).
//!
//! Arbitration keeps one sick node, even the leader, from shrinking slots to itself and then dying
//! with the only replica.
//!
//! Every metadata heartbeat lists the peers that its sender suspects or reaches only through a
//! relay. A failure report is a `RemoveReplica` or `TakeOver` command proposed on suspicion. The
//! leader normally accepts it at once if it does not hear the suspect either. Otherwise it holds
//! the report for [`HOLD`] and then compares how many members have lost contact with the suspect
//! and how many with the reporter.
//!
//! A relayed link counts as lost. Most members may still reach a sick node through the leader, and
//! the one member without a relay would otherwise be the only one to count against it.
//!
//! ```text
//!           suspect is not heard, is dead, or refuses connections
//!   report ────────────────────────────────────────────────────▶ granted
//!      │ suspect is heard                                           ▲
//!      ▼           still suspected, and more have lost the suspect  │
//!    held ── HOLD ──▶ due ──────────────────────────────────────────┤
//!                      │ tie: HOLD again, then the earlier report wins
//!                      └──▶ dropped: fewer have lost the suspect, the suspicion
//!                           ended, or the reporter is not heard for 5 periods
//! ```

use std::collections::{BTreeMap, BTreeSet};

use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::{Duration, Instant};

use crate::failover::{FailureReport, Suspicions, neighbors};
use crate::map::Map;
use crate::map::command::Command;
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};
use crate::timing::HEARTBEAT_PERIOD;

/// How long the leader holds a failure report before it decides.
pub(crate) const HOLD: Duration = Duration::from_millis(250);
/// The leader considers a member responsive for this long after its last metadata heartbeat.
pub(crate) const FRESH: Duration = HEARTBEAT_PERIOD.saturating_mul(5);

/// The leader's record of member heartbeats and of the failure reports awaiting a decision.
#[derive(Debug)]
pub(crate) struct Arbiter {
    /// The leader's own member.
    own: Member,
    elected_at: Instant,
    reported: BTreeMap<Member, LastHeartbeat>,
    /// The index of the map whose dead members were last removed from `reported`.
    pruned_idx: MapIdx,
    holds: BTreeMap<FailureReport, Hold>,
}

/// The arrival time and contents of a member's latest metadata heartbeat.
#[derive(Clone, Debug)]
struct LastHeartbeat {
    at: Instant,
    suspicions: Suspicions,
}

#[derive(Clone, Debug)]
struct Hold {
    began: Instant,
    /// The report is decided on the reporter's first heartbeat after this time.
    until: Instant,
    is_tie: bool,
    /// Whether the leader could not hear the suspect when the report arrived. If so, the hold ends
    /// as soon as a second member suspects it.
    is_suspect_unresponsive: bool,
    /// At most one command of each kind is held; a newer one replaces the older.
    removal: Option<Command>,
    takeover: Option<Command>,
}

impl Hold {
    fn keep(&mut self, command: Command) {
        if matches!(command, Command::TakeOver { .. }) {
            self.takeover = Some(command);
        } else {
            self.removal = Some(command);
        }
    }
}

/// The arbiter's immediate decision on a failure report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The leader should propose the command.
    Grant(Box<Command>),
    /// The report is held until it is decided or [`Arbiter::refused`] is called.
    Hold,
}

impl Arbiter {
    /// Creates the arbiter of the member `own`, which was elected leader at `now`.
    #[must_use]
    pub(crate) fn new(own: Member, now: Instant) -> Self {
        Self {
            own,
            elected_at: now,
            reported: BTreeMap::new(),
            pruned_idx: MapIdx(0),
            holds: BTreeMap::new(),
        }
    }

    /// Returns the time at which this leader was elected.
    #[must_use]
    pub(crate) fn elected_at(&self) -> Instant {
        self.elected_at
    }

    /// Returns the time of `member`'s last heartbeat, or `None` if none arrived since the election.
    #[must_use]
    pub(crate) fn heard_at(&self, member: Member) -> Option<Instant> {
        self.reported.get(&member).map(|reported| reported.at)
    }

    /// Returns whether any failure report awaits a decision.
    #[must_use]
    pub(crate) fn has_pending_reports(&self) -> bool {
        !self.holds.is_empty()
    }

    /// Returns whether a heartbeat from `member` arrived within the last [`FRESH`].
    #[must_use]
    pub(crate) fn is_fresh(&self, now: Instant, member: Member) -> bool {
        self.heard_at(member).is_some_and(|at| now.since(at) < FRESH)
    }

    /// Returns the members that have sent no heartbeat for [`FRESH`] plus `slack`, or with which a
    /// responsive member has lost contact.
    pub(crate) fn doubted(&self, now: Instant, map: &Map, slack: Duration) -> BTreeSet<Member> {
        let unheard = map.members().filter(|member| {
            now.since(self.heard_at(*member).unwrap_or(self.elected_at)) >= FRESH + slack
        });
        let fresh = self.reported.values().filter(|it| now.since(it.at) < FRESH);
        let lost = fresh.flat_map(|it| it.suspicions.suspects.iter().chain(&it.suspicions.relayed));
        unheard.chain(lost.copied().filter(|member| map.is_alive(*member))).collect()
    }

    /// Records a metadata heartbeat and decides the reports that are due. Appends accepted commands
    /// to `granted`.
    pub(crate) fn on_heartbeat(
        &mut self,
        now: Instant,
        member: Member,
        suspicions: Suspicions,
        map: &Map,
        granted: &mut Vec<Command>,
    ) {
        if std::mem::replace(&mut self.pruned_idx, map.idx) != map.idx {
            self.reported.retain(|reported, _| map.is_alive(*reported));
        }
        if !map.is_alive(member) {
            return;
        }
        self.reported.insert(member, LastHeartbeat { at: now, suspicions });
        let due: Vec<FailureReport> = self
            .holds
            .iter()
            .filter(|(report, hold)| report.by == member && now >= hold.until)
            .map(|(report, _)| *report)
            .collect();
        for report in due {
            let is_still_suspected = self
                .reported
                .get(&report.by)
                .is_some_and(|reported| reported.suspicions.suspects.contains(&report.suspect));
            if is_still_suspected || without(Rule::ReportWithdrawal) {
                self.decide(now, report, map, granted);
            } else {
                mark("report.withdrawn");
                self.holds.remove(&report);
            }
        }
        self.decide_seconded(now, map, granted);
    }

    /// Handles a failure report: `report.by` proposes `command` against `report.suspect`.
    pub(crate) fn report_failure(
        &mut self,
        now: Instant,
        report: FailureReport,
        command: Command,
        map: &Map,
    ) -> Decision {
        let FailureReport { by, suspect } = report;
        if !map.is_alive(suspect) || map.is_slow(suspect) && !map.is_slow(by) {
            return Decision::Grant(Box::new(command));
        }
        if map.is_slow(by) && self.is_fresh(now, suspect) {
            // The fault is known to be on the reporter's side. It repeats a report that still
            // applies.
            return Decision::Hold;
        }
        if let Some(hold) = self.holds.get_mut(&report) {
            hold.keep(command);
            return Decision::Hold;
        }
        let is_heard = self.is_fresh(now, suspect);
        let is_mine = by == self.own && !without(Rule::LeaderHold);
        let is_new = now.since(self.elected_at) < FRESH && !without(Rule::ElectionHold);
        let has_witness =
            || neighbors::permanent_peers(map, suspect).iter().any(|&member| member != by);
        let is_held = is_heard || (is_mine || is_new) && has_witness();
        if !is_held {
            mark(if is_mine || is_new {
                "report.without-witness"
            } else {
                "report.of-unresponsive"
            });
            return Decision::Grant(Box::new(command));
        }
        mark(match (is_heard, is_mine) {
            (true, _) => "report.held",
            (false, true) => "report.held-of-leader",
            (false, false) => "report.held-after-election",
        });
        let mut hold = Hold {
            began: now,
            until: now.after(HOLD),
            is_tie: false,
            is_suspect_unresponsive: !is_heard,
            removal: None,
            takeover: None,
        };
        hold.keep(command);
        self.holds.insert(report, hold);
        Decision::Hold
    }

    /// Accepts all held reports about `suspect`, whose process is gone: it refused a connection.
    pub(crate) fn refused(&mut self, suspect: Member, granted: &mut Vec<Command>) {
        let reports: Vec<_> =
            self.holds.keys().filter(|report| report.suspect == suspect).copied().collect();
        for report in reports {
            mark("report.of-refused");
            self.grant(report, granted);
        }
    }

    /// Accepts reports about dead members, drops lapsed reports and decides seconded ones. Appends
    /// accepted commands to `granted`.
    pub(crate) fn tick(&mut self, now: Instant, map: &Map, granted: &mut Vec<Command>) {
        let dead: Vec<_> =
            self.holds.keys().filter(|report| !map.is_alive(report.suspect)).copied().collect();
        dead.into_iter().for_each(|report| self.grant(report, granted));
        // A report lapses if the reporter has died or sent no heartbeat since the hold ended.
        self.holds.retain(|report, hold| {
            let is_kept = map.is_alive(report.by) && now.since(hold.until) < FRESH;
            if !is_kept {
                mark("report.expired");
            }
            is_kept
        });
        self.decide_seconded(now, map, granted);
    }

    /// Returns the number of members that count as having lost contact with `member`.
    #[must_use]
    pub(crate) fn lost_contact_count(&self, now: Instant, member: Member, map: &Map) -> usize {
        let fresh = |other: Member| {
            self.reported.get(&other).filter(|reported| now.since(reported.at) < FRESH)
        };
        let others = || map.members().filter(|other| *other != member);
        let reported = others()
            .filter(|&other| {
                fresh(other).is_some_and(|reported| reported.suspicions.contains(member))
            })
            .count();
        if member != self.own {
            return reported;
        }
        // A member that others can hear but the leader cannot counts against the leader, because
        // the fault may be on the leader's side.
        let unresponsive = others().filter(|&other| fresh(other).is_none()).filter(|&other| {
            let hears_it = |witness: &Member| {
                *witness != member
                    && fresh(*witness).is_some_and(|reported| !reported.suspicions.contains(other))
            };
            // Usually no member hears it, so this cheap test avoids computing its peers.
            map.members().any(|witness| hears_it(&witness))
                && neighbors::permanent_peers(map, other).iter().any(hears_it)
        });
        reported + unresponsive.count()
    }

    /// Decides the reports whose suspect the leader cannot hear and a second member also suspects.
    fn decide_seconded(&mut self, now: Instant, map: &Map, granted: &mut Vec<Command>) {
        let unresponsive: Vec<_> = self
            .holds
            .iter()
            .filter(|(report, hold)| {
                hold.is_suspect_unresponsive && !self.is_fresh(now, report.suspect)
            })
            .map(|(report, _)| *report)
            .collect();
        for report in unresponsive {
            let FailureReport { by, suspect } = report;
            let is_seconded = self.reported.iter().any(|(&member, reported)| {
                member != by
                    && member != suspect
                    && now.since(reported.at) < FRESH
                    && reported.suspicions.suspects.contains(&suspect)
            });
            if is_seconded {
                mark("report.corroborated");
                self.decide(now, report, map, granted);
            }
        }
    }

    fn decide(
        &mut self,
        now: Instant,
        report: FailureReport,
        map: &Map,
        granted: &mut Vec<Command>,
    ) {
        let FailureReport { by, suspect } = report;
        let against_suspect = self.lost_contact_count(now, suspect, map);
        let against_reporter = self.lost_contact_count(now, by, map);
        let counter_began = self
            .holds
            .get(&FailureReport { by: suspect, suspect: by })
            .map(|counter| counter.began);
        let Some(hold) = self.holds.get_mut(&report) else { return };
        match against_suspect.cmp(&against_reporter) {
            std::cmp::Ordering::Greater => {
                mark("report.won");
                self.uphold(report, granted);
            }
            std::cmp::Ordering::Less => {
                mark("report.lost");
                self.holds.remove(&report);
            }
            std::cmp::Ordering::Equal if !hold.is_tie => {
                mark("report.tie");
                hold.is_tie = true;
                hold.until = now.after(HOLD);
            }
            std::cmp::Ordering::Equal if now < hold.until => {}
            std::cmp::Ordering::Equal => {
                if counter_began.is_none_or(|began| hold.began <= began) {
                    mark("report.first-of-tie");
                    self.uphold(report, granted);
                } else {
                    mark("report.second-of-tie");
                    self.holds.remove(&report);
                }
            }
        }
    }

    /// Accepts a report after the count and drops the suspect's own reports. The member that takes
    /// over the suspect's slots soon stops exchanging heartbeats with it and could no longer count
    /// against it.
    fn uphold(&mut self, report: FailureReport, granted: &mut Vec<Command>) {
        self.grant(report, granted);
        self.holds.retain(|other, _| other.by != report.suspect);
    }

    fn grant(&mut self, report: FailureReport, granted: &mut Vec<Command>) {
        if let Some(hold) = self.holds.remove(&report) {
            granted.extend(hold.removal.into_iter().chain(hold.takeover));
        }
    }
}
