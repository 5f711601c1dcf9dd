//! What the metadata leader does beside keeping the log: it judges accusations, declares the silent dead, gives slots
//! that lost every copy a new start, brings each slot to the owners that placement wants (sections 8 to 10), and
//! has load moved.
//!
//! It holds nothing that its successor would miss: what it measured begins afresh with each election, and what it wants
//! follows from the map.

pub mod explain;
mod migration;
pub mod target;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use crate::balancer::Balancer;
use crate::balancer::report::LoadReport;
use crate::failover::Suspicions;
use crate::failover::arbiter::{Arbiter, FRESH, Ruling};
use crate::failover::dead_nodes::Deaths;
use crate::map::Map;
use crate::map::command::{Batch, Command};
use crate::map::slot_set::SlotSet;
use crate::replication::Want;
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};
use crate::timing::HEARTBEAT_PERIOD;
use migration::Owning;

/// A metadata lease that was granted so long ago is over by any clock (section 13).
const LEASE_OVER: Duration = Duration::from_millis(10_800);
/// Placement gives nothing to a member that was not heard for so long.
const ABSENT: Duration = Duration::from_secs(1);
/// Between two looks at what slots lack.
const LOOK: Duration = Duration::from_millis(50);
/// A leader that is suspected gives way only when it was elected so long ago.
const SETTLED: Duration = HEARTBEAT_PERIOD.saturating_mul(10);

/// A leader's wish to a primary, for slots of one configuration each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationOrder {
    /// The primary.
    pub primary: Member,
    /// What is wanted.
    pub want: Want,
    /// Of which slots, as they are in the map of `as_of`.
    pub batch: Batch,
}

/// What the leader wants done.
#[derive(Debug, Default)]
pub struct LeadOut {
    /// To be proposed.
    pub commands: Vec<Command>,
    /// To be sent to primaries; said again while they are not fulfilled.
    pub wishes: Vec<MigrationOrder>,
    /// To be dialled: [`Lead::refused`] is to be told when that is refused.
    pub dials: BTreeSet<Member>,
    /// Leadership is to go to the voter of this member.
    pub abdicates_to: Option<Member>,
}

/// The leader of one term.
#[derive(Debug)]
pub struct Lead {
    own: Member,
    term: u64,
    arbiter: Arbiter,
    deaths: Deaths,
    owning: Owning,
    balancer: Balancer,
    /// Members whose process is gone, and which the map has for alive still.
    gone: BTreeSet<Member>,
    looked_at: Option<Instant>,
}

impl Lead {
    /// A leader elected now, in Raft term `term`, whose own member is `own`.
    #[must_use]
    pub fn new(now: Instant, own: Member, term: u64) -> Self {
        Self {
            own,
            term,
            arbiter: Arbiter::new(own, now),
            deaths: Deaths::new(now),
            owning: Owning::default(),
            balancer: Balancer::new(now),
            gone: BTreeSet::new(),
            looked_at: None,
        }
    }

    /// Its term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.term
    }

    /// When it was elected.
    #[must_use]
    pub fn elected_at(&self) -> Instant {
        self.arbiter.elected_at()
    }

    /// Whether it holds an accusation.
    #[must_use]
    pub fn is_judging(&self) -> bool {
        self.arbiter.is_judging()
    }

    /// When `member` was last heard; `None`: not since the election.
    #[must_use]
    pub fn heard_at(&self, member: Member) -> Option<Instant> {
        self.arbiter.heard_at(member)
    }

    /// Whether `member` is heard now: within [`FRESH`].
    #[must_use]
    pub fn is_heard(&self, now: Instant, member: Member) -> bool {
        self.arbiter.is_fresh(now, member)
    }

    /// Takes a metadata heartbeat of `member`, which is out of contact with `unheard`.
    pub fn hear(
        &mut self,
        now: Instant,
        (member, unheard): (Member, Suspicions),
        map: &Map,
        out: &mut LeadOut,
    ) {
        self.gone.remove(&member);
        self.arbiter.hear(now, (member, unheard), map, &mut out.commands);
    }

    /// Notes that another process waits for the name of `member`, which then does not count among many that are silent.
    pub fn note_claim(&mut self, now: Instant, member: Member) {
        self.deaths.claim(now, member);
    }

    /// Who is silent for [`META_DEAD`] and waits for an operator to be declared dead: too many fell silent together, or it may serve
    /// without a metadata lease.
    #[must_use]
    pub fn undeclared(&self) -> &[Member] {
        &self.deaths.undeclared
    }

    /// Takes what a member tells of its load.
    pub fn take_load(&mut self, now: Instant, member: Member, report: LoadReport) {
        self.balancer.take(now, member, report);
    }

    /// Takes an accusation: `command` is `by`'s, because it suspects `accused`.
    pub fn accuse(
        &mut self,
        now: Instant,
        (by, accused): (Member, Member),
        command: Command,
        (map, out): (&Map, &mut LeadOut),
    ) {
        if without(Rule::Arbitration) {
            return out.commands.push(command);
        }
        if self.is_refused(accused) {
            mark("accusation.of-refused");
            return out.commands.push(command);
        }
        if let Ruling::Grant(command) = self.arbiter.accuse(now, (by, accused), command, map) {
            out.commands.push(*command);
        }
        // Granted or held: whose process is gone, and does not merely stand still, is to be known.
        if map.is_alive(accused) {
            out.dials.insert(accused);
        }
    }

    /// Whether an operator's word, or the member's own, is enough to declare it dead: `by` is the member itself, it was let
    /// go and holds nothing, or it was not heard for so long that every lease it may have had is over.
    #[must_use]
    pub fn may_go(&self, now: Instant, (by, member): (Member, Member), map: &Map) -> bool {
        let silent_since =
            self.arbiter.heard_at(member).unwrap_or_else(|| self.arbiter.elected_at());
        by == member
            || is_leaving(map, member) && map.is_empty_handed(member)
            || now.since(silent_since) > LEASE_OVER
    }

    /// Whether the process of `member` has refused a dial since it was last heard.
    #[must_use]
    pub fn is_refused(&self, member: Member) -> bool {
        self.gone.contains(&member)
    }

    /// The process of `accused` refused the leader's dial.
    pub fn refused(&mut self, accused: Member, out: &mut LeadOut) {
        self.gone.insert(accused);
        self.arbiter.refused(accused, &mut out.commands);
    }

    /// Does what time brings; to be called every 10 ms. `voters`: the members that vote.
    pub fn tick(
        &mut self,
        now: Instant,
        map: &Map,
        voters: impl FnOnce() -> BTreeSet<Member>,
        out: &mut LeadOut,
    ) {
        self.gone.retain(|member| map.is_alive(*member));
        // The lateness of this very tick is judged before anybody is.
        self.deaths.tick(now, map);
        self.arbiter.tick(now, map, &mut out.commands);
        out.abdicates_to = self.heir(now, map, voters);
        if self.looked_at.is_some_and(|at| now.since(at) < LOOK) {
            return;
        }
        self.looked_at = Some(now);
        let heard = |member| self.arbiter.heard_at(member);
        self.deaths.declare(now, (map, self.term), heard, &mut out.commands);
        let is_there = |member: Member| {
            let heard_at =
                self.arbiter.heard_at(member).unwrap_or_else(|| self.arbiter.elected_at());
            member == self.own || now.since(heard_at) < ABSENT && !self.gone.contains(&member)
        };
        self.owning.look((map, self.term), is_there, out);
        self.declare_gone(now, map, &mut out.commands);
        self.balancer.look(now, map, &mut out.commands);
    }

    /// Declares those dead whose process has ended and which hold nothing: no lease of theirs can matter any more, and until then they
    /// pass for nodes that are there.
    fn declare_gone(&self, now: Instant, map: &Map, commands: &mut Vec<Command>) {
        if now.since(self.elected_at()) < FRESH {
            // Nobody can have been heard for long.
            return;
        }
        let is_over =
            |member: &Member| !self.arbiter.is_fresh(now, *member) && map.is_empty_handed(*member);
        for &member in self.gone.iter().filter(|member| is_over(member)) {
            mark("death.of-refused");
            commands.push(Command::DeclareDead { member, term: Some(self.term) });
        }
    }

    /// Who is to lead instead, when two or more suspect this leader's member, or its node leaves.
    fn heir(
        &self,
        now: Instant,
        map: &Map,
        voters: impl FnOnce() -> BTreeSet<Member>,
    ) -> Option<Member> {
        if is_leaving(map, self.own) {
            let mut others = voters().into_iter().filter(|&member| !is_leaving(map, member));
            return others.find(|&member| self.arbiter.is_fresh(now, member));
        }
        let is_settled = now.since(self.arbiter.elected_at()) >= SETTLED;
        let against_me = self.arbiter.missing(now, self.own, map);
        if !is_settled || against_me < 2 || without(Rule::Abdication) {
            return None;
        }
        let others = voters().into_iter().filter(|&member| member != self.own);
        let heard = others.filter(|&member| self.arbiter.is_fresh(now, member));
        let counted = heard.map(|member| (self.arbiter.missing(now, member, map), member));
        let heir = counted.min().filter(|(against, _)| *against < against_me)?;
        mark("lead.abdicates");
        Some(heir.1)
    }
}

/// Whether the member's node is to hold nothing any more.
fn is_leaving(map: &Map, member: Member) -> bool {
    map.node(member.node).is_some_and(|record| record.state.gives_up())
}

/// Slots grouped by what is to be done with them.
type Groups<K> = BTreeMap<K, SlotSet>;
