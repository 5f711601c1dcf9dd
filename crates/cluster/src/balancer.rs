//! Load is moved from loaded to less loaded nodes.
//!
//! Every member tells the metadata leader what its slots cost ([`report`]). When a node has had more than its share for a while, the
//! leader looks for a better distribution ([`scales`]): first by having backups take over, which moves no data, then by moving copies.
//! What it decides is in the map: the owners that placement is to give some slots, and a record of why
//! ([`record`]), to which the gain that was measured is added. So every node can tell it, and a new leader goes on from there.
//!
//! It does not oscillate: nothing is concluded before the slots that were moved have been measured anew where they are, a slot that was moved stays for a while, and it
//! begins at a higher level than it stops at.

pub mod planner;
pub mod report;

use std::collections::BTreeMap;
use std::sync::Arc;

use ringhold_types::id::{MapIdx, Member, NodeId};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use crate::map::Map;
use crate::map::balancing::{Balancing, Cause, Decision, Level, Means, Outcome};
use crate::map::command::Command;
use crate::map::health::is_complete;
use crate::map::slot_set::SlotSet;
use planner::LoadModel;
use report::LoadReport;

/// How often members tell their load.
pub const REPORT_EVERY: Duration = Duration::from_secs(2);
/// Who has not told its load for so long has not told it.
const REPORT_AGE_MAX: Duration = Duration::from_secs(10);
/// Slots that the balancer moves, and of which none has got anywhere for so long, stay where they are: whoever was to have them may have no room.
const STALLED: Duration = Duration::from_secs(60);
/// Of so many decisions it counts how many hardly helped: for each, the next one waits for a cooldown longer. One about load is forgiven: it may have
/// been made of a load that had only begun.
const TRIES: usize = 4;
/// Unless the node with most has so much more than after the last one, or had after it than before.
const WORSE: Level = 100;
/// Between two looks at what was told.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The balancer of one metadata leader.
#[derive(Debug)]
pub struct Balancer {
    reports: BTreeMap<Member, (Instant, LoadReport)>,
    /// The slots as they were at the last look.
    map: Map,
    /// Since when they are where they should be.
    quiet_since: Instant,
    /// Since when slots are to move and none does.
    stalled_since: Option<Instant>,
    /// Whether nodes came or went since the last decision.
    is_disturbed: bool,
    /// Since when there is something to be made better.
    above_since: Option<Instant>,
    looked_at: Instant,
}

impl Balancer {
    /// That of a leader elected now: it knows nothing yet.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self {
            reports: BTreeMap::new(),
            map: Map::unknown(),
            quiet_since: now,
            stalled_since: None,
            is_disturbed: false,
            above_since: None,
            looked_at: now,
        }
    }

    /// Takes what a member tells of its load. What cannot be true is as if nothing had been told.
    pub fn take(&mut self, now: Instant, member: Member, report: LoadReport) {
        if report.is_plausible() {
            self.reports.insert(member, (now, report));
        } else {
            self.reports.remove(&member);
        }
    }

    /// Decides, if it is time and there is something to be made better.
    pub fn look(&mut self, now: Instant, map: &Map, out: &mut Vec<Command>) {
        if now.since(self.looked_at) < LOOK_EVERY {
            return;
        }
        self.looked_at = now;
        if let Some(number) = map.under_way().filter(|_| !map.balancing.tuning.is_on) {
            out.push(Command::BalancerOutcome { number, outcome: Outcome::Cancelled });
            return;
        }
        let has_changed = map.changed_since(&self.map).next().is_some();
        if has_changed || !is_at_rest(map) {
            self.is_disturbed |= self.map.idx > MapIdx(0) && self.map.nodes != map.nodes;
            (self.map, self.quiet_since, self.above_since) = (map.clone(), now, None);
            if has_changed {
                self.stalled_since = None;
            }
            if now.since(*self.stalled_since.get_or_insert(now)) >= STALLED {
                let outcome = Outcome::GivenUp;
                let last = map.under_way();
                out.extend(last.map(|number| Command::BalancerOutcome { number, outcome }));
            }
            return;
        }
        self.stalled_since = None;
        let tuning = map.balancing.tuning;
        let settled_at = self.quiet_since.after(seconds(tuning.settle_s));
        let is_fresh = |at: Instant| at >= settled_at && now.since(at) < REPORT_AGE_MAX;
        self.reports.retain(|member, _| map.is_alive(*member));
        let fresh = self.reports.iter().filter(|(_, (at, _))| is_fresh(*at));
        let fresh = fresh.map(|(member, (_, report))| (*member, report)).collect();
        let now_ms = self.wall_clock(now);
        let Ok(scales) = LoadModel::new(map, &fresh, &resting(&map.balancing, now_ms)) else {
            self.above_since = None;
            return;
        };
        if let Some(last) = map.balancing.decisions.last().filter(|last| last.outcome.is_none()) {
            // A leader that was elected since has not seen who came or went.
            let has_gone = last.figures.iter().any(|it| map.taker(it.node).is_none());
            let outcome = match self.is_disturbed || has_gone {
                true => Outcome::Disturbed,
                false => Outcome::Measured { level: scales.level_by(last.cause) },
            };
            out.push(Command::BalancerOutcome { number: last.number, outcome });
        }
        if !tuning.is_on || scales.causes().next().is_none() {
            self.above_since = None;
            return;
        }
        let since = *self.above_since.get_or_insert(now);
        if now.since(since) < seconds(tuning.hold_s) {
            return;
        }
        self.above_since = None;
        let is_in_vain =
            |cause: &Cause| waits_ms(&map.balancing, *cause, (scales.top(), now_ms)) > 0;
        // A search takes a while: none is made for what would not be done.
        let Some(cause) = scales.causes().find(|cause| !is_in_vain(cause)) else { return };
        let (decision, overrides) = scales.decide(cause, (map.balancing.next(), now_ms));
        // Where memory cannot be relieved it is about load.
        if decision.cause != cause && is_in_vain(&decision.cause) {
            return;
        }
        let is_nothing = |it: &Decision| it.chosen.means == Means::Nothing;
        let cooldown_ms = u64::from(tuning.cooldown_s) * 1000;
        let is_known = map.balancing.decisions.last().is_some_and(|last| {
            is_nothing(last) && now_ms.saturating_sub(last.at_ms) < cooldown_ms
        });
        if !is_nothing(&decision) || !is_known {
            self.is_disturbed = false;
            let decision = Box::new(decision);
            out.push(Command::BalancerRecord { decision, overrides, as_of: map.idx });
        }
    }

    /// What the wall clocks of half of the members say at least, in milliseconds: one may be wrong, and a leader without data tells no load itself.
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

/// For how many milliseconds more nothing is done for this cause, since what was done for it of late has hardly helped: what moves with a slot is told by a sample. `top`:
/// the load that the node with most has now.
#[must_use]
pub fn waits_ms(balancing: &Balancing, cause: Cause, (top, now_ms): (Level, u64)) -> u64 {
    let is_try = |it: &&Decision| it.cause == cause && it.chosen.means != Means::Nothing;
    let mut tries = balancing.decisions.iter().rev().filter(is_try).take(TRIES).peekable();
    let Some(last) = tries.peek().copied() else { return 0 };
    let has_failed = |it: &&Decision| match it.outcome {
        Some(Outcome::GivenUp) => true,
        // Clients do something else since: that says nothing about the decision.
        Some(Outcome::Measured { level }) if level >= it.before().saturating_add(WORSE) => false,
        // More is written while memory is relieved.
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
    let is_worse = cause == Cause::Load && top >= level.saturating_add(WORSE);
    let failed: Vec<&Decision> = tries.filter(has_failed).collect();
    let has_moved = failed.iter().any(|it| it.outcome != Some(Outcome::GivenUp));
    let forgiven = usize::from(cause == Cause::Load && has_moved);
    let failed = (failed.len() - forgiven) as u64;
    // Giving up takes as long as that.
    let stalled_ms = u64::try_from(STALLED.as_millis()).unwrap_or(u64::MAX);
    let wait_ms = (u64::from(balancing.tuning.cooldown_s) * 1000 + stalled_ms) * failed;
    // Of a clock that went back, nobody knows how long ago it was.
    if is_worse || now_ms < last.at_ms {
        return 0;
    }
    (last.at_ms + wait_ms).saturating_sub(now_ms)
}

/// The slots that were moved so lately that they stay.
#[must_use]
pub fn resting(balancing: &Balancing, now_ms: u64) -> SlotSet {
    let cooldown = u64::from(balancing.tuning.cooldown_s) * 1000;
    // Of a clock that went back, nobody knows how long ago it was.
    let is_recent = |at_ms: u64| at_ms <= now_ms && now_ms - at_ms < cooldown;
    let recent = balancing.decisions.iter().filter(|decision| is_recent(decision.at_ms));
    let mut resting = SlotSet::default();
    recent.flat_map(|decision| &decision.shifts).for_each(|shift| resting.extend(&shift.slots));
    resting
}

impl Map {
    /// The present process of a node, if that takes data.
    fn taker(&self, node: NodeId) -> Option<Member> {
        let record = self.node(node).filter(|record| record.takes_data())?;
        Some(record.member(node))
    }

    /// Whether `slot` is where the balancer wants it, as far as there are such nodes.
    fn is_placed(&self, slot: Slot) -> bool {
        let config = self.slot(slot);
        let owners = self.balancing.owners_of(slot).iter();
        let mut owners = owners.filter_map(|node| self.taker(*node));
        owners.next().is_none_or(|first| config.primary == Some(first))
            && owners.all(|owner| config.isr.contains(&owner))
    }

    /// Has the slots of a decision that are not where they were to go stay where they are.
    pub(crate) fn give_up(&mut self, number: u64) {
        let decision = self.balancing.decisions.iter().find(|decision| decision.number == number);
        let Some(decision) = decision.filter(|decision| decision.outcome.is_none()) else { return };
        let slots = decision.shifts.iter().flat_map(|shift| shift.slots.iter());
        let mut owners: BTreeMap<Vec<NodeId>, SlotSet> = BTreeMap::new();
        for slot in slots.filter(|slot| !self.is_placed(*slot)) {
            let config = self.slot(slot);
            let others = config.isr.iter().copied().filter(|it| Some(*it) != config.primary);
            let present = config.primary.into_iter().chain(others).map(|member| member.node);
            owners.entry(present.collect()).or_default().insert(slot);
        }
        let balancing = Arc::make_mut(&mut self.balancing);
        owners.iter().for_each(|(owners, slots)| balancing.place(slots, owners));
    }

    /// The number of the last decision, if slots still wait for what it wants.
    fn under_way(&self) -> Option<u64> {
        let last = self.balancing.decisions.last().filter(|last| last.outcome.is_none())?;
        let mut slots = last.shifts.iter().flat_map(|shift| shift.slots.iter());
        slots.any(|slot| !self.is_placed(slot)).then_some(last.number)
    }
}

/// Whether every slot has its copies, and those that the balancer placed are where it wants them.
fn is_at_rest(map: &Map) -> bool {
    let is_placed = |of: &crate::map::balancing::Override| {
        let wanted = of.owners.first().and_then(|node| map.taker(*node));
        wanted.is_none() || of.slots.iter().all(|slot| map.slot(slot).primary == wanted)
    };
    is_complete(map) && map.balancing.overrides.iter().all(is_placed)
}

fn seconds(count: u32) -> Duration {
    Duration::from_secs(count.into())
}
