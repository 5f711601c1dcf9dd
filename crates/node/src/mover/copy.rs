//! Sends the moving entries, client records and watches of this member's slots to their targets.

use ringhold_cluster::codec::Encode;
use ringhold_cluster::map::colocation::{Colocation, Obstacle, RULES_MAX, Reason, Round};
use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_request::error::Fault;
use ringhold_shard::intents::AttemptId;
use ringhold_shard::moves::{Page, Pages, QUICK_WORK_MAX, ROUND_WORK_MAX, WorkLimits};
use ringhold_types::slot::Slot;

use super::home::is_half_full;
use super::walk::Walk;
use crate::cross_slot::coordinator::{Context, round};
use crate::encoding::encode_args;

/// Bytes and pages that are in flight together. The scan stays as many bytes ahead.
const WINDOW_LEN: usize = 512 << 10;
const WINDOW_COUNT: usize = 512;
/// Each slow key that stays in a home takes a rule. Further ones move.
const SLOW_KEYS_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct Copy {
    /// The intents from before this phase. Only they can have locked a moving key.
    intents: Vec<(Slot, AttemptId)>,
    walk: Walk,
    /// Whether `pages` has got everything.
    is_exported: bool,
    pages: Pages,
    /// The requests and the number of the first.
    pub(super) in_flight: Option<(u64, round::Round)>,
    /// The highest version of the source slots.
    pub(super) version: u64,
}

impl Copy {
    pub(super) fn new(round: &Round, ctx: &Context<'_>) -> Self {
        let sources = round.sources();
        let mut intents = Vec::new();
        for shard in ctx.shards.read_each().filter(|_| !without(Rule::CopyAfterIntents)) {
            let open = shard.open_attempts().map(|(id, slot, _)| (slot, id));
            intents.extend(open.filter(|&(slot, _)| sources.contains(slot)));
        }
        let mut walk = Walk::default();
        walk.follow(
            sources.slots().filter(|&it| it != round.home() || !round.step.is_inbound()),
            ctx.view,
        );
        Self {
            intents,
            walk,
            is_exported: false,
            pages: Pages::within(work_limits(round, ctx)),
            in_flight: None,
            version: 0,
        }
    }

    /// Returns whether every copy is committed.
    pub(super) fn is_finished(&self) -> bool {
        self.is_exported && (self.in_flight.is_none() || without(Rule::VoteAfterCopies))
    }

    /// Does a bounded amount of work. Returns whether more can be done at once.
    pub(super) fn advance(
        &mut self,
        round: &Round,
        ctx: &mut Context<'_>,
    ) -> Result<bool, Obstacle> {
        self.intents.retain(|&(slot, id)| ctx.shard_of(slot).intent(slot, id).is_some());
        if !self.intents.is_empty() {
            mark("move.awaited-intent");
            return Ok(false);
        }
        if let Some((_, requests)) = self.in_flight.take_if(|it| it.1.poll(ctx))
            && let Some(error) =
                requests.into_replies(ctx).bytes.iter().find(|it| !it.starts_with(b"+"))
        {
            return Err(Fault::from_reply(error).map_or(Obstacle::Memory, |_| Obstacle::Timeout));
        }
        let is_busy = !self.is_exported
            && self.pages.encoded_len() < WINDOW_LEN
            && self.export(round, ctx)?;
        if self.in_flight.is_none() && (self.is_exported || self.pages.encoded_len() >= WINDOW_LEN)
        {
            self.send(round, ctx);
        }
        Ok(is_busy)
    }

    fn export(&mut self, round: &Round, ctx: &Context<'_>) -> Result<bool, Obstacle> {
        let is_busy = self.walk.advance(round.namespace, ctx, &mut |shard, slot, fragment| {
            self.version = self.version.max(*shard.last_version_mut(slot));
            self.pages.add_entries(shard, round, slot, fragment, &ctx.node.content_types)
        })?;
        while self.walk.is_finished()
            && self.pages.encoded_len() < WINDOW_LEN
            && let Some(slot) = self.pages.deferred_slot()
        {
            self.pages.add_deferred(&ctx.shard_of(slot), round, &ctx.node.content_types);
        }
        self.is_exported = self.walk.is_finished() && self.pages.deferred_slot().is_none();
        if self.is_exported && !without(Rule::CopyClientRecords) {
            ctx.shards.read_each().for_each(|shard| self.pages.add_records(&shard, round));
        }
        if self.is_exported && ctx.view.map.has_version_6() {
            ctx.shards.read_each().for_each(|shard| self.pages.add_watches(&shard, round));
        }
        Ok(is_busy)
    }

    fn send(&mut self, round: &Round, ctx: &mut Context<'_>) {
        let (mut requests, mut len) = (Vec::new(), 0);
        while len < WINDOW_LEN
            && requests.len() < WINDOW_COUNT
            && let Some(page) = self.pages.pop()
        {
            len += page.encoded_len();
            let Page { slot, changes, watches } = page;
            let has_watches = !watches.is_empty();
            let args = [
                b"CLUSTER",
                &b"MOVE-PAGE"[..],
                &slot.to_bytes(),
                &round.phase_id.to_bytes(),
                &changes.finish(),
                &round.namespace.to_bytes(),
                &watches.to_bytes(),
            ];
            requests.push((slot, encode_args(if has_watches { &args } else { &args[..5] })));
        }
        if !requests.is_empty() {
            mark("move.copied");
            self.in_flight
                .insert(round::Round::new(&round::Requests::ToSlots(requests), ctx))
                .1
                .poll(ctx);
        }
    }
}

/// Returns how long the round may hold the clients of one entry or hash tag.
fn work_limits(round: &Round, ctx: &Context<'_>) -> WorkLimits {
    match ctx.view.map.colocation(round.namespace) {
        Some(record) if round.step.is_inbound() => limits_to_enter(round, record),
        Some(record) => limits_to_leave(round, record, ctx),
        None => WorkLimits::default(),
    }
}

/// A prefix enters with all its keys, or its transactions would stay spread. A whole namespace
/// enters only to save CPU time, which is not worth a slow hash tag.
fn limits_to_enter(Round { step, .. }: &Round, record: &Colocation) -> WorkLimits {
    let entering =
        record.learned.iter().filter(|(rule, _)| step.to.covers(rule) && !step.from.covers(rule));
    let tag_limits = entering.map(|(_, reason)| match reason {
        Reason::Clients => QUICK_WORK_MAX,
        Reason::Transactions | Reason::LongTransaction => ROUND_WORK_MAX,
        Reason::LargeKey | Reason::Layout => usize::MAX,
    });
    WorkLimits { entry: usize::MAX, tag: tag_limits.min().unwrap_or(usize::MAX) }
}

/// Moving a few entries out of the home spreads nothing, unless they would fill its node. Only one
/// slow hash tag of all namespaces stays, because several could grow beyond a move, and their homes
/// would then share a node for good.
fn limits_to_leave(round: &Round, record: &Colocation, ctx: &Context<'_>) -> WorkLimits {
    let kept_count = |record: &Colocation| {
        record.learned.values().filter(|reason| **reason == Reason::LargeKey).count()
    };
    // Another attempt at the same entries would hold them for as long, and fail again.
    let is_stuck = matches!(record.obstacle, Some(Obstacle::Timeout | Obstacle::Memory))
        && kept_count(record) < RULES_MAX;
    let may_entry_stay = kept_count(record) < SLOW_KEYS_MAX && !is_half_full(round.namespace, ctx);
    let mut records = ctx.view.map.colocations().namespaces.values();
    let may_tag_stay = records.all(|record| kept_count(record) == 0);
    WorkLimits {
        entry: if is_stuck || may_entry_stay { QUICK_WORK_MAX } else { usize::MAX },
        tag: if is_stuck || may_tag_stay { QUICK_WORK_MAX } else { ROUND_WORK_MAX },
    }
}
