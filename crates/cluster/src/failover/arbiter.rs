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

use std::collections::BTreeMap;

use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use crate::failover::{Suspicions, neighbors};
use crate::map::Map;
use crate::map::command::Command;
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};
use crate::timing::HEARTBEAT_PERIOD;

/// How long the leader holds a failure report before it decides.
pub const HOLD: Duration = Duration::from_millis(250);
/// The leader considers a member responsive for this long after its last metadata heartbeat.
pub const FRESH: Duration = HEARTBEAT_PERIOD.saturating_mul(5);

/// The leader's record of member heartbeats and of the failure reports awaiting a decision.
#[derive(Debug)]
pub struct Arbiter {
    /// The leader's own member.
    own: Member,
    elected_at: Instant,
    told: BTreeMap<Member, Told>,
    holds: BTreeMap<(Member, Member), Hold>,
}

/// The arrival time and contents of a member's latest metadata heartbeat.
#[derive(Clone, Debug)]
struct Told {
    at: Instant,
    unheard: Suspicions,
}

#[derive(Clone, Debug)]
struct Hold {
    began: Instant,
    /// The report is decided on the reporter's first heartbeat after this time.
    until: Instant,
    is_tie: bool,
    /// Whether the leader could not hear the suspect when the report arrived. If so, the hold ends
    /// as soon as a second member suspects it.
    is_unheard: bool,
    /// At most one command of each kind is held; a newer one replaces the older.
    removal: Option<Command>,
    taking_over: Option<Command>,
}

impl Hold {
    fn keep(&mut self, command: Command) {
        if matches!(command, Command::TakeOver { .. }) {
            self.taking_over = Some(command);
        } else {
            self.removal = Some(command);
        }
    }
}

/// The arbiter's immediate decision on a failure report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ruling {
    /// The leader should propose the command.
    Grant(Box<Command>),
    /// The report is held until it is decided or [`Arbiter::refused`] is called.
    Hold,
}

impl Arbiter {
    /// Creates the arbiter of the member `own`, which was elected leader at `now`.
    #[must_use]
    pub fn new(own: Member, now: Instant) -> Self {
        Self { own, elected_at: now, told: BTreeMap::new(), holds: BTreeMap::new() }
    }

    /// Returns the time at which this leader was elected.
    #[must_use]
    pub fn elected_at(&self) -> Instant {
        self.elected_at
    }

    /// Returns the time of `member`'s last heartbeat, or `None` if none arrived since the election.
    #[must_use]
    pub fn heard_at(&self, member: Member) -> Option<Instant> {
        self.told.get(&member).map(|told| told.at)
    }

    /// Returns whether any failure report awaits a decision.
    #[must_use]
    pub fn is_judging(&self) -> bool {
        !self.holds.is_empty()
    }

    /// Returns whether a heartbeat from `member` arrived within the last [`FRESH`].
    #[must_use]
    pub fn is_fresh(&self, now: Instant, member: Member) -> bool {
        self.heard_at(member).is_some_and(|at| now.since(at) < FRESH)
    }

    /// Records a metadata heartbeat and decides the reports that are due. Appends accepted commands
    /// to `granted`.
    pub fn hear(
        &mut self,
        now: Instant,
        (member, unheard): (Member, Suspicions),
        map: &Map,
        granted: &mut Vec<Command>,
    ) {
        self.told.retain(|told, _| map.is_alive(*told));
        if !map.is_alive(member) {
            return;
        }
        self.told.insert(member, Told { at: now, unheard });
        let due: Vec<(Member, Member)> = self
            .holds
            .iter()
            .filter(|((by, _), hold)| *by == member && now >= hold.until)
            .map(|(pair, _)| *pair)
            .collect();
        for (by, accused) in due {
            let still =
                self.told.get(&by).is_some_and(|told| told.unheard.suspects.contains(&accused));
            if still || without(Rule::AccusationLapse) {
                self.judge(now, (by, accused), map, granted);
            } else {
                mark("accusation.taken-back");
                self.holds.remove(&(by, accused));
            }
        }
        self.judge_seconded(now, map, granted);
    }

    /// Handles a failure report: `by` proposes `command` because it suspects `accused`.
    pub fn accuse(
        &mut self,
        now: Instant,
        (by, accused): (Member, Member),
        command: Command,
        map: &Map,
    ) -> Ruling {
        if !map.is_alive(accused) {
            return Ruling::Grant(Box::new(command));
        }
        if let Some(hold) = self.holds.get_mut(&(by, accused)) {
            hold.keep(command);
            return Ruling::Hold;
        }
        let is_heard = self.is_fresh(now, accused);
        let is_mine = by == self.own && !without(Rule::LeaderHold);
        let is_new = now.since(self.elected_at) < FRESH && !without(Rule::ElectionHold);
        let has_witness = || neighbors::peers(map, accused).iter().any(|&member| member != by);
        let is_held = is_heard || (is_mine || is_new) && has_witness();
        if !is_held {
            mark(if is_mine || is_new {
                "accusation.without-witness"
            } else {
                "accusation.of-unheard"
            });
            return Ruling::Grant(Box::new(command));
        }
        mark(match (is_heard, is_mine) {
            (true, _) => "accusation.held",
            (false, true) => "accusation.held-of-leader",
            (false, false) => "accusation.held-after-election",
        });
        let mut hold = Hold {
            began: now,
            until: now.after(HOLD),
            is_tie: false,
            is_unheard: !is_heard,
            removal: None,
            taking_over: None,
        };
        hold.keep(command);
        self.holds.insert((by, accused), hold);
        Ruling::Hold
    }

    /// Accepts all held reports about `accused`, whose process is gone: it refused a connection.
    pub fn refused(&mut self, accused: Member, granted: &mut Vec<Command>) {
        let pairs: Vec<_> = self.holds.keys().filter(|pair| pair.1 == accused).copied().collect();
        for pair in pairs {
            mark("accusation.of-refused");
            self.grant(pair, granted);
        }
    }

    /// Accepts reports about dead members, drops lapsed reports and decides seconded ones. Appends
    /// accepted commands to `granted`.
    pub fn tick(&mut self, now: Instant, map: &Map, granted: &mut Vec<Command>) {
        let dead: Vec<_> =
            self.holds.keys().filter(|pair| !map.is_alive(pair.1)).copied().collect();
        dead.into_iter().for_each(|pair| self.grant(pair, granted));
        // A report lapses if the reporter has died or sent no heartbeat since the hold ended.
        self.holds.retain(|(by, _), hold| {
            let is_kept = map.is_alive(*by) && now.since(hold.until) < FRESH;
            if !is_kept {
                mark("accusation.lapsed");
            }
            is_kept
        });
        self.judge_seconded(now, map, granted);
    }

    /// Returns the number of members that count as having lost contact with `member`.
    #[must_use]
    pub fn missing(&self, now: Instant, member: Member, map: &Map) -> usize {
        let fresh = |other: Member| self.told.get(&other).filter(|told| now.since(told.at) < FRESH);
        let others = || map.members().filter(|other| *other != member);
        let told = others()
            .filter(|&other| fresh(other).is_some_and(|told| told.unheard.contains(member)))
            .count();
        if member != self.own {
            return told;
        }
        // A member that others can hear but the leader cannot counts against the leader, because
        // the fault may be on the leader's side.
        let unheard = others().filter(|&other| fresh(other).is_none()).filter(|&other| {
            let hears_it = |witness: &Member| {
                *witness != member
                    && fresh(*witness).is_some_and(|told| !told.unheard.contains(other))
            };
            // Usually no member hears it, so this cheap test avoids computing its peers.
            map.members().any(|witness| hears_it(&witness))
                && neighbors::peers(map, other).iter().any(hears_it)
        });
        told + unheard.count()
    }

    /// Decides the reports whose suspect the leader cannot hear and a second member also suspects.
    fn judge_seconded(&mut self, now: Instant, map: &Map, granted: &mut Vec<Command>) {
        let unheard: Vec<_> = self
            .holds
            .iter()
            .filter(|((_, accused), hold)| hold.is_unheard && !self.is_fresh(now, *accused))
            .map(|(pair, _)| *pair)
            .collect();
        for (by, accused) in unheard {
            let is_seconded = self.told.iter().any(|(&member, told)| {
                member != by
                    && member != accused
                    && now.since(told.at) < FRESH
                    && told.unheard.suspects.contains(&accused)
            });
            if is_seconded {
                mark("accusation.seconded");
                self.judge(now, (by, accused), map, granted);
            }
        }
    }

    fn judge(
        &mut self,
        now: Instant,
        (by, accused): (Member, Member),
        map: &Map,
        granted: &mut Vec<Command>,
    ) {
        let against_accused = self.missing(now, accused, map);
        let against_accuser = self.missing(now, by, map);
        let counter_began = self.holds.get(&(accused, by)).map(|counter| counter.began);
        let Some(hold) = self.holds.get_mut(&(by, accused)) else { return };
        match against_accused.cmp(&against_accuser) {
            std::cmp::Ordering::Greater => {
                mark("accusation.won");
                self.convict((by, accused), granted);
            }
            std::cmp::Ordering::Less => {
                mark("accusation.lost");
                self.holds.remove(&(by, accused));
            }
            std::cmp::Ordering::Equal if !hold.is_tie => {
                mark("accusation.tie");
                hold.is_tie = true;
                hold.until = now.after(HOLD);
            }
            std::cmp::Ordering::Equal if now < hold.until => {}
            std::cmp::Ordering::Equal => {
                if counter_began.is_none_or(|began| hold.began <= began) {
                    mark("accusation.first-of-tie");
                    self.convict((by, accused), granted);
                } else {
                    mark("accusation.second-of-tie");
                    self.holds.remove(&(by, accused));
                }
            }
        }
    }

    /// Accepts a report after the count and drops the suspect's own reports. The member that takes
    /// over the suspect's slots soon stops exchanging heartbeats with it and could no longer count
    /// against it.
    fn convict(&mut self, (by, accused): (Member, Member), granted: &mut Vec<Command>) {
        self.grant((by, accused), granted);
        self.holds.retain(|(other, _), _| *other != accused);
    }

    fn grant(&mut self, pair: (Member, Member), granted: &mut Vec<Command>) {
        if let Some(hold) = self.holds.remove(&pair) {
            granted.extend(hold.removal.into_iter().chain(hold.taking_over));
        }
    }
}
