//! A member's part in moving keys to and from their homes (docs/design/colocation.md).
//!
//! The first worker runs it between batches. It carries out the phase of the map's round, sends
//! samples to the primaries of the homes, and [plans](planner) for the homes that it serves.

mod copy;
mod gathering;
mod home;
mod planner;
mod policy;
mod walk;

use std::collections::BTreeMap;
use std::ops::Range;

use ringhold_cluster::codec::Encode;
use ringhold_cluster::failover::neighbors::{is_failed_over, permanent_peers};
use ringhold_cluster::map::colocation::{ColocationChange, Obstacle, Phase, Round};
use ringhold_cluster::map::command::Command;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_shard::intents::NamespaceSet;
use ringhold_types::id::{MapIdx, Member, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use self::copy::Copy;
use self::planner::Planner;
use self::walk::Walk;
use crate::cross_slot::coordinator::{Context, round};
use crate::encoding::encode_args;
use crate::forward::scatter::Scatter;
use crate::state::NodeState;
use crate::timeouts::{RETRY_INTERVAL, Timeouts};

/// Interval at which a proposal is repeated until the map has it.
const RESEND_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between two plans.
const PLAN_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between a member's reports of samples, and the cluster size up to which that holds.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
const REPORTERS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Mover {
    task: Option<Task>,
    planners: BTreeMap<NamespaceId, Planner>,
    /// The map of the last poll.
    map_idx: u64,
    plan_at: Instant,
    /// Whether the next plan continues an index or ends a pause, and so needs a timer.
    is_plan_early: bool,
    report_at: Instant,
}

/// The work of one phase.
#[derive(Debug)]
struct Task {
    phase_id: MapIdx,
    since: Instant,
    poll_at: Instant,
    propose_at: Instant,
    excuse_at: Instant,
    work: Work,
}

#[derive(Debug)]
enum Work {
    Drain,
    Copy(Box<Copy>),
    Sweep(Walk),
    /// Only this proposal is left.
    Done(ColocationChange),
}

impl Mover {
    #[inline]
    pub(crate) fn is_due(&self, node: &NodeState, now: Instant) -> bool {
        now >= self.plan_at
            || self.poll_at().is_some_and(|at| at <= now)
            || node.latest_view.idx() > self.map_idx
            || node.samples.has_waiting()
    }

    /// Returns when a round, an index or a pause needs the next poll.
    #[inline]
    pub(crate) fn poll_at(&self) -> Option<Instant> {
        let plan_at = self.is_plan_early.then_some(self.plan_at);
        self.task.iter().map(|task| task.poll_at).chain(plan_at).min()
    }

    /// Returns the copies in flight and the number of the first, for an event on them.
    pub(crate) fn in_flight(&mut self) -> Option<(u64, &mut Scatter)> {
        let Some(Task { work: Work::Copy(copy), poll_at, .. }) = &mut self.task else {
            return None;
        };
        let (first, requests) = copy.in_flight.as_mut()?;
        *poll_at = Instant(0);
        Some((*first, &mut requests.parts))
    }

    /// Returns the numbers of the requests that may be sent again.
    pub(crate) fn open_numbers(&self) -> Option<Range<u64>> {
        let Work::Copy(copy) = &self.task.as_ref()?.work else { return None };
        copy.in_flight.as_ref().map(|(first, it)| *first..first + u64::from(it.parts.tickets()))
    }

    pub(crate) fn poll(&mut self, ctx: &mut Context<'_>) {
        let (map, now) = (&ctx.view.map, ctx.now.instant);
        let is_new_map = std::mem::replace(&mut self.map_idx, map.idx.0) != map.idx.0;
        // The layouts may be ahead of the view.
        let current = ctx.node.layouts().colocations().round.as_ref().map(|it| it.phase_id);
        let round = map.colocations().round.as_ref().filter(|it| Some(it.phase_id) == current);
        self.task.take_if(|task| round.is_none_or(|it| it.phase_id != task.phase_id));
        if let Some(round) = round {
            self.task.get_or_insert_with(|| Task::new(round, ctx)).poll(round, ctx);
        }
        let has_waiting = ctx.node.samples.has_waiting();
        if has_waiting || now >= self.report_at {
            self.report(ctx);
        }
        if has_waiting || is_new_map || now >= self.plan_at {
            self.plan(ctx);
            let next_at = |planner: &Planner| {
                if planner.is_indexing { Some(now) } else { planner.pause_end(now) }
            };
            let early_at = self.planners.values().filter_map(next_at).min();
            self.is_plan_early = early_at.is_some();
            self.plan_at = early_at.unwrap_or_else(|| now.after(PLAN_INTERVAL));
        }
    }

    /// Passes on the samples. A report may be lost.
    fn report(&mut self, ctx: &mut Context<'_>) {
        let factor = ctx.view.map.members().count().div_ceil(REPORTERS_MAX);
        self.report_at = ctx.now.instant.after(REPORT_INTERVAL * factor.try_into().unwrap_or(1));
        for (namespace, samples) in ctx.node.samples.take() {
            if serves_home(namespace, ctx) {
                self.planners.entry(namespace).or_default().observe(samples, ctx.now.instant);
                continue;
            }
            let home = Slot::home_of(namespace);
            let request = encode_args(&[
                b"CLUSTER",
                b"HOME",
                &home.to_bytes(),
                &namespace.to_bytes(),
                &samples.to_bytes(),
            ]);
            round::Round::new(&round::Requests::Reads(vec![(vec![home], request)]), ctx)
                .1
                .poll(ctx);
        }
    }

    fn plan(&mut self, ctx: &Context<'_>) {
        let is_gone = |id| !serves_home(id, ctx) || ctx.node.namespaces.is_deleted(id);
        for (id, _) in self.planners.extract_if(.., |&id, _| is_gone(id)) {
            ctx.shard_of(Slot::home_of(id)).drop_leaving_index(id);
        }
        for &id in ctx.view.map.colocations().namespaces.keys().filter(|id| serves_home(**id, ctx))
        {
            self.planners.entry(id).or_default();
        }
        for (&namespace, planner) in &mut self.planners {
            for change in
                planner.poll(namespace, ctx).into_iter().chain(planner.throttle(namespace, ctx))
            {
                ctx.shards.outbox.propose(Command::Colocate { namespace, change });
            }
        }
    }
}

fn serves_home(namespace: NamespaceId, ctx: &Context<'_>) -> bool {
    ctx.view.map.slot(Slot::home_of(namespace)).primary == Some(ctx.view.me)
}

impl Task {
    fn new(round: &Round, ctx: &Context<'_>) -> Self {
        let work = match round.phase {
            Phase::Drain
                if round.namespace == NamespaceId::DEFAULT
                    && ctx.now.instant < ctx.node.samples.no_moves_until.get() =>
            {
                Work::Done(ColocationChange::GiveUp {
                    phase_id: round.phase_id,
                    obstacle: Obstacle::Timeout,
                })
            }
            Phase::Drain => Work::Drain,
            Phase::Copy => Work::Copy(Box::new(Copy::new(round, ctx))),
            Phase::Confirm => Work::Done(vote(round, 0, ctx)),
            Phase::Sweep => Work::Sweep(Walk::default()),
        };
        let now = ctx.now.instant;
        let phase_id = round.phase_id;
        Self { phase_id, since: now, poll_at: now, propose_at: now, excuse_at: now, work }
    }

    fn poll(&mut self, round: &Round, ctx: &mut Context<'_>) {
        let (phase_id, now) = (self.phase_id, ctx.now.instant);
        let is_busy = self.advance(round, ctx);
        self.poll_at = if is_busy { now } else { now.after(RETRY_INTERVAL) };
        if now >= self.excuse_at {
            self.excuse_at = now.after(RESEND_INTERVAL);
            excuse_failed_over(round, ctx);
        }
        if now < self.propose_at {
            return;
        }
        let change = match &self.work {
            Work::Sweep(walk) if walk.is_finished() || now.since(self.since) >= RESEND_INTERVAL => {
                let slots = walk.done().iter().filter(|&it| round.unswept.contains(it));
                let Some(slots) = Some(slots.collect()).filter(|it| *it != Default::default())
                else {
                    return;
                };
                ColocationChange::Swept { phase_id, slots }
            }
            _ if timeout_of(round.phase, ctx).is_some_and(|it| now.since(self.since) >= it)
                || awaits_silent_member(round, ctx) =>
            {
                ColocationChange::GiveUp { phase_id, obstacle: Obstacle::Timeout }
            }
            Work::Done(change) if !round.votes.contains(&ctx.view.me) => change.clone(),
            Work::Drain | Work::Copy(_) | Work::Sweep(_) | Work::Done(_) => return,
        };
        self.propose_at = now.after(RESEND_INTERVAL);
        ctx.shards.outbox.propose(Command::Colocate { namespace: round.namespace, change });
    }

    /// Does a bounded amount of work. Returns whether more can be done at once.
    fn advance(&mut self, round: &Round, ctx: &mut Context<'_>) -> bool {
        let Round { namespace, phase_id, .. } = *round;
        self.work = Work::Done(match &mut self.work {
            Work::Drain if is_drained(round, ctx) || without(Rule::VoteAfterDrain) => {
                vote(round, 0, ctx)
            }
            Work::Drain | Work::Done(_) => return false,
            Work::Copy(copy) => match copy.advance(round, ctx) {
                Ok(_) if copy.is_finished() => vote(round, copy.version, ctx),
                Ok(is_busy) => return is_busy,
                Err(obstacle) => ColocationChange::GiveUp { phase_id, obstacle },
            },
            Work::Sweep(walk) => {
                let finder = ctx.node.layouts().finder(namespace);
                walk.follow(round.unswept.iter(), ctx.view);
                let swept = walk.advance(namespace, ctx, &mut |shard, slot, fragment| {
                    Ok(shard.sweep_moved(
                        round,
                        slot,
                        fragment,
                        &|key| finder.slot_of(key) != slot,
                        ctx.now,
                    ))
                });
                return swept == Ok(true);
            }
        });
        false
    }
}

/// Returns whether no request is left that the round would abort. A program with a fence may take
/// longer than the pause between two rounds, so it could otherwise never commit.
fn is_drained(round: &Round, ctx: &Context<'_>) -> bool {
    let is_fenced = || {
        let shard = ctx.shard_of(Slot::home_of(round.namespace));
        shard.fence_over(|| NamespaceSet::of(round.namespace)).is_some()
    };
    ctx.node.drains.are_done(round.phase_id) && !is_fenced()
}

fn vote(round: &Round, version: u64, ctx: &Context<'_>) -> ColocationChange {
    ColocationChange::Vote { by: ctx.view.me, phase_id: round.phase_id, version }
}

/// Proposes that the round goes on without the peers that have been failed over.
fn excuse_failed_over(round: &Round, ctx: &Context<'_>) {
    let Context { view, now, .. } = *ctx;
    // A member without slots may be new or cut off, and all its peers then seem silent.
    if round.phase == Phase::Sweep || !view.map.has_version_6() || view.map.holds_no_slots(view.me)
    {
        return;
    }
    for member in permanent_peers(&view.map, view.me) {
        if is_failed_over(view, member, now.instant) && is_awaited(round, member, ctx) {
            let change = ColocationChange::Excuse { phase_id: round.phase_id, member };
            ctx.shards.outbox.propose(Command::Colocate { namespace: round.namespace, change });
        }
    }
}

fn is_awaited(round: &Round, member: Member, ctx: &Context<'_>) -> bool {
    !round.votes.contains(&member) && !ctx.view.map.is_excused(member)
}

/// Returns whether the copy phase would hold its keys until its long timeout, for a missing vote.
fn awaits_silent_member(round: &Round, ctx: &Context<'_>) -> bool {
    round.phase == Phase::Copy && ctx.silent.iter().any(|&peer| is_awaited(round, peer, ctx))
}

/// Together, these leave a held request a third of its timeout.
fn timeout_of(phase: Phase, ctx: &Context<'_>) -> Option<Duration> {
    let timeout = Timeouts::of(ctx.node, ctx.view, ctx.now.instant).unsent;
    match phase {
        Phase::Drain => Some(timeout / 10),
        Phase::Copy => Some(timeout / 2),
        Phase::Confirm => Some(timeout / 20),
        Phase::Sweep => None,
    }
}
