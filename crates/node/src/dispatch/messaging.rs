//! The steps around a request that uses [messaging](ringhold_shard::messaging), and the output of
//! pushes.

use std::sync::Arc;

use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_request::args::Args;
use ringhold_request::forward_frame::ticket;
use ringhold_request::output::OutputPosition;
use ringhold_script::Script;
use ringhold_shard::access::Access;
use ringhold_shard::messaging::{Awaited, Message};
use ringhold_shard::observer::HeldMessages;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::table::{CommandId, Flags};

use super::route::{RouteContext, RouteOutcome};
use super::{ConnectionInput, RequestBatch};
use crate::commands::BatchContext;
use crate::connection::locator::Locator;
use crate::forward::reply_queue::Dependency;
use crate::session::{ProtocolState, Session};
use crate::state::NodeState;

/// Output bytes of a batch above which pushes are left to [`Session::continue_pushes`].
const OUTPUT_LEN_MAX: usize = 4 << 20;

/// The arguments of the [`HeldMessages`] that the reply to a script or a transaction waits for.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    messages: Vec<Message>,
    awaited: Option<Awaited>,
}

impl Outgoing {
    /// Takes the messages of the request that has just run in the open steps of `slots`, and makes
    /// them part of its operation if it has only one. Returns `None` if the reply waits for none.
    #[inline(never)]
    pub(super) fn take_from(
        session: &mut Session,
        slots: &[Slot],
        access: &mut Access<'_>,
        ctx: RouteContext<'_>,
    ) -> Option<Self> {
        let ProtocolState::Resp(resp) = &mut session.protocol else { return None };
        let messages = std::mem::take(&mut resp.messaging().unpublished);
        if messages.is_empty() {
            return std::mem::take(&mut resp.messaging().awaits_earlier).then(Self::default);
        }
        let (&[slot], 4..) = (slots, ctx.view.map.feature_version()) else {
            return Some(Self { messages, awaited: Some(Awaited::new()) });
        };
        let (broker, now) = (&ctx.node.broker, ctx.now);
        let awaited =
            access.write(slot, |shard, _| shard.add_publication(slot, messages, broker, now));
        Some(Self { messages: Vec::new(), awaited: Some(awaited) })
    }
}

impl RequestBatch {
    /// Writes the pushes that precede the requests of `read`. Returns whether those may execute.
    #[inline(never)]
    pub(super) fn push_before_requests(
        &mut self,
        read: &ConnectionInput,
        session: &mut Session,
        node: &NodeState,
    ) -> bool {
        if self.write_pushes(session, node) {
            return true;
        }
        if !read.requests.is_empty() {
            // A full reply queue must drain first.
            (session.has_work, session.is_paused) = (session.has_pushes(), !session.has_pushes());
        }
        false
    }

    /// Writes the pushes that the requests have caused, so that a client gets the invalidation for
    /// its own write together with the reply.
    #[inline(never)]
    pub(super) fn push_after_requests(
        &mut self,
        from: OutputPosition,
        session: &mut Session,
        node: &NodeState,
    ) {
        if self.waiting.is_empty() && self.output.bytes.len() < from.bytes + 1024 {
            self.write_pushes(session, node);
        }
    }

    fn write_pushes(&mut self, session: &mut Session, node: &NodeState) -> bool {
        session
            .write_pushes(node, Some(&mut self.output.bytes).filter(|it| it.len() < OUTPUT_LEN_MAX))
    }

    /// Prepares request `idx`, and runs it if it blocks. Returns `None` if it is routed as usual.
    #[inline(never)]
    pub(super) fn before_messaging(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        batch: BatchContext<'_>,
        ctx: Option<RouteContext<'_>>,
    ) -> Option<RouteOutcome> {
        // The later steps of an earlier command still need its caller.
        if session.reply_queue.as_ref().is_some_and(|it| it.has_barrier()) {
            return Some(RouteOutcome::Held);
        }
        if session.forwarded.is_some() {
            // A forwarded script publishes over the links of this node.
            let ctx = ctx.filter(|_| self.runs_any(idx, session, batch.node, may_publish))?;
            let is_queued = self.held_requests.iter().any(|(_, held)| *held == read.connection);
            return (!is_queued && ctx.node.broker.is_congested())
                .then(|| self.hold_for_map(idx, session, ctx));
        }
        let has_pending = self.has_pending_replies(session);
        let (id, _) = self.command_of(idx)?;
        let ProtocolState::Resp(resp) = &mut session.protocol else { return None };
        resp.set_caller(Some(id));
        if resp.is_in_subscribed_mode() && !id.is_allowed_while_subscribed() {
            self.execute_one(idx, session, &mut Access::each(batch.shards), batch.node, batch.now);
            return Some(RouteOutcome::Done);
        }
        if id.command().flags.has(Flags::BLOCKING) && resp.is_authenticated && resp.queue.is_none()
        {
            // Ending a wait touches no entry.
            let is_over = resp.record.is_unblocked()
                || resp.blocked().is_some_and(|it| it.is_expired(batch.now.instant));
            // A new round in a frozen namespace would be routed by a layout that is about to
            // change.
            let is_same_round = resp.interception.is_some() || session.is_asleep();
            let may_attempt = is_over || is_same_round || !self.is_frozen(idx, session, batch.node);
            return may_attempt.then(|| self.execute_blocking(idx, read, session, batch, ctx))?;
        }
        let is_after_publish = resp.command == id as u16
            && id.publishes()
            && !session.reply_queue.as_ref().is_some_and(|it| it.has_forwarded());
        let ctx = ctx.filter(|_| self.runs_any(idx, session, batch.node, may_publish))?;
        // A subscriber must find the data that the connection wrote before it published.
        if has_pending && !is_after_publish && !without(Rule::PublishOrder) {
            return Some(RouteOutcome::Held);
        }
        let has_begun = session.has_begun_next_command();
        (!has_begun && (ctx.node.broker.is_congested() || !ctx.view.map.is_alive(ctx.view.me)))
            .then(|| self.hold_for_map(idx, session, ctx))
    }

    /// Finishes request `idx`, whose reply starts at `from`.
    #[inline(never)]
    pub(super) fn after_messaging(
        &mut self,
        idx: usize,
        connection: usize,
        from: OutputPosition,
        session: &mut Session,
        BatchContext { node, now, .. }: BatchContext<'_>,
    ) {
        session.end_hold();
        let id = self.command_of(idx).map(|(id, _)| id);
        let ProtocolState::Resp(resp) = &mut session.protocol else { return };
        resp.end_blocking(&node.broker);
        let keeps_caching = resp.queue.is_some() || id == Some(CommandId::Client);
        let messaging = resp.messaging();
        messaging.tracking.iter_mut().for_each(|it| it.is_caching_given &= keeps_caching);
        if messaging.caller.is_some() {
            messaging.caller_member = session.forwarded.map(|origin| origin.from);
        }
        for message in std::mem::take(&mut messaging.unpublished) {
            node.broker.publish(message, &mut messaging.awaited, now);
        }
        messaging.unpublished_len = 0;
        let awaited = std::mem::take(&mut messaging.awaited);
        let is_pending = self.waiting.last().is_some_and(|last| last.bytes.end > from.bytes);
        if !awaited.is_empty() && !is_pending && from.inserts == self.output.inserts.len() {
            let number = self.take_tickets(1);
            node.broker.release_after(&awaited, ticket(self.worker, connection, number));
            self.wait_for_write(from, number);
        }
        resp.messaging.take_if(|it| it.is_unused());
    }

    /// Makes the recorded reply to request `idx` wait for the commit and for the messages of its
    /// execution, which may still be on their way. Returns false if it cannot have published any.
    pub(super) fn hold_recorded_reply(
        &mut self,
        (idx, connection, session): (usize, usize, &Session),
        from: OutputPosition,
        slot: Slot,
        access: &mut Access<'_>,
        ctx: RouteContext<'_>,
    ) -> bool {
        let is_held = self
            .runs_any(idx, session, ctx.node, |id, _, _| id.publishes() || id.runs_script())
            || self.is_transaction_message(idx)
                && access.read(slot, |it| it.has_publications(slot));
        if is_held {
            self.await_delivery(connection, from, (Outgoing::default(), &[slot]), access, ctx);
        }
        is_held
    }

    /// Publishes `messages` after the commit in all `slots`, and holds the reply until they arrive.
    pub(super) fn await_delivery(
        &mut self,
        connection: usize,
        from: OutputPosition,
        (Outgoing { messages, awaited }, slots): (Outgoing, &[Slot]),
        access: &mut Access<'_>,
        ctx: RouteContext<'_>,
    ) {
        let remaining = u32::try_from(slots.len() + 1).expect("there are 16384 slots");
        let first = self.take_tickets(remaining);
        let nth_ticket = |number| ticket(self.worker, connection, first.wrapping_add(number));
        let held = HeldMessages::new(messages, awaited, Some(nth_ticket(0)));
        for (number, &slot) in (1..).zip(slots) {
            self.dirty.insert(ctx.shards.shard_of(slot));
            access.write(slot, |shard, _| {
                shard.hold_messages(slot, Arc::clone(&held));
                let last = shard.replicas().expect("the shard is replicated").last(slot);
                shard.wait(slot, last, nth_ticket(number), true);
            });
        }
        held.release(&ctx.node.broker, ctx.now);
        self.wait(from, first, Dependency::Commits { remaining, is_write: true });
    }
}

fn may_publish(id: CommandId, args: Args<'_>, locator: Locator<'_>) -> bool {
    if id == CommandId::EvalSha {
        return locator.node.scripts.cache.named(args.get(1)).is_some_and(|it| it.may_publish);
    }
    if id == CommandId::FCall {
        return locator.node.functions.get(args.get(1)).is_some_and(|it| it.library.may_publish);
    }
    id.publishes() || id == CommandId::Eval && Script::mentions_publish(args.get(1))
}
