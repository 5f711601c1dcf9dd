//! Decides on the leader which members are slow (docs/design/partial-failures.md).
//!
//! A faulty [link](super::links) counts against both of its ends. The member that has more of them
//! than each of its peers is marked as slow in the map. Its peers then take its slots, and
//! placement gives it none until its links have recovered. If all links are alike, no member is
//! marked.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use super::links::LinkReport;
use crate::map::Map;
use crate::map::command::Command;
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};

/// How long a report counts unless it is repeated.
const REPORT_TTL: Duration = Duration::from_millis(300);
/// How long a member must stand out if requests make no progress on one of its links.
const STALLED_TIME: Duration = Duration::from_millis(250);
/// How long it must stand out if its links are only late, so that requests still succeed.
const LATE_TIME: Duration = Duration::from_secs(2);
/// How long a single stalled link waits for a second one to show which end is at fault.
const TIE_TIME: Duration = Duration::from_millis(1500);
/// How long all links of a slow member must work before it gets slots again.
const RECOVERY_TIME: Duration = Duration::from_secs(1);
/// Late links cost no member its slots if fewer data nodes would be left.
const DATA_NODES_MIN: usize = 2;

/// The leader's record of faulty links.
#[derive(Debug)]
pub(crate) struct SlowMembers {
    own: Member,
    reports: BTreeMap<Member, (Instant, LinkReport)>,
    /// Since when the reports have called for a change of each member's mark.
    due_since: BTreeMap<Member, Instant>,
}

/// The faulty links of one member to members that are not slow.
#[derive(Debug, Default)]
struct Faults {
    peers: BTreeSet<Member>,
    has_stall: bool,
}

impl SlowMembers {
    pub(crate) fn new(own: Member) -> Self {
        Self { own, reports: BTreeMap::new(), due_since: BTreeMap::new() }
    }

    pub(crate) fn record(&mut self, now: Instant, member: Member, report: LinkReport) {
        self.reports.insert(member, (now, report));
    }

    /// Appends the commands that set and end marks.
    pub(crate) fn poll(
        &mut self,
        now: Instant,
        map: &Map,
        is_heard: impl Fn(Member) -> bool,
        commands: &mut Vec<Command>,
    ) {
        self.reports.retain(|member, (at, _)| map.is_alive(*member) && now.since(*at) < REPORT_TTL);
        let faults = self.faults(map, &is_heard);
        let is_fit = |it: &&Member| {
            is_heard(**it) && faults.get(it).is_none_or(|own| is_needed(map, **it, own))
        };
        let recovered = map.slow_members().iter().filter(is_fit).map(|it| (*it, RECOVERY_TIME));
        let culprit = self.culprit(map, &faults).filter(|_| !without(Rule::SlowMembers));
        let before = std::mem::take(&mut self.due_since);
        for (member, wait) in recovered.chain(culprit) {
            let since = before.get(&member).copied().unwrap_or(now);
            if now.since(since) < wait {
                self.due_since.insert(member, since);
            } else {
                let is_slow = !map.is_slow(member);
                mark(if is_slow { "slow.marked" } else { "slow.recovered" });
                commands.push(Command::SetSlow { member, is_slow });
            }
        }
    }

    fn faults(&self, map: &Map, is_heard: impl Fn(Member) -> bool) -> BTreeMap<Member, Faults> {
        let mut faults = BTreeMap::<Member, Faults>::new();
        for (&by, (_, report)) in &self.reports {
            // A stall stops the round trips of both ends. A long queue delays only those of one.
            let is_confirmed = |peer: &&Member| {
                let is_mutual = self.reports.get(peer).is_some_and(|it| it.1.stalled.contains(&by));
                // A slow member cannot prove its recovery to a peer that has gone silent.
                if map.is_slow(by) {
                    is_heard(**peer)
                } else {
                    is_mutual || !is_heard(**peer) || map.is_slow(**peer)
                }
            };
            let stalled = report.stalled.iter().filter(is_confirmed).map(|peer| (*peer, true));
            let links = stalled.chain(report.late.iter().map(|peer| (*peer, false)));
            for (peer, is_stalled) in links.filter(|it| map.is_alive(it.0)) {
                for (end, other) in
                    [(by, peer), (peer, by)].into_iter().filter(|it| !map.is_slow(it.1))
                {
                    let of_end = faults.entry(end).or_default();
                    of_end.peers.insert(other);
                    of_end.has_stall |= is_stalled;
                }
            }
        }
        faults
    }

    /// Returns the member to mark next, and for how long the reports must point to it.
    fn culprit(&self, map: &Map, faults: &BTreeMap<Member, Faults>) -> Option<(Member, Duration)> {
        let unmarked = faults.iter().filter(|(member, _)| !map.is_slow(**member));
        let (&member, own) = unmarked
            .max_by_key(|(member, it)| (it.peers.len(), it.has_stall, **member != self.own))?;
        let slow_count_max = (map.members().count() / 3).max(1);
        if map.slow_members().len() >= slow_count_max || is_needed(map, member, own) {
            return None;
        }
        let has_fewer = |peer| faults.get(peer).is_none_or(|it| it.peers.len() < own.peers.len());
        match (own.peers.iter().all(has_fewer), own.has_stall) {
            (true, true) => Some((member, STALLED_TIME)),
            (true, false) => Some((member, LATE_TIME)),
            (false, true) if own.peers.len() == 1 => Some((member, TIE_TIME)),
            (false, _) => None,
        }
    }
}

/// Returns whether the cluster is better off with `member` despite its `faults`.
fn is_needed(map: &Map, member: Member, faults: &Faults) -> bool {
    let is_other = |it: &Member| *it != member && map.is_data_member(*it) && !map.is_slow(*it);
    let needed =
        if faults.has_stall { 1 } else { DATA_NODES_MIN.max(map.settings.insync_min.into()) };
    map.members().filter(is_other).count() < needed
}
