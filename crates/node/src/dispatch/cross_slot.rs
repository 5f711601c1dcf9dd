//! Sends a client's [program](crate::cross_slot) to its anchor, and drives the
//! coordinator.

use ringhold_request::args::Args;
use ringhold_request::client_request::RequestTag;
use ringhold_shard::access::Access;
use ringhold_types::time::{Instant, Now};
use ringhold_wire::resp::table::CommandId;

use super::events::Events;
use super::route::{RouteContext, RouteOutcome};
use super::{RequestBatch, RequestKind, Sessions, settlement};
use crate::commands::detach_watched;
use crate::cross_slot::coordinator::Context;
use crate::cross_slot::program;
use crate::forward::client_context::ClientContext;
use crate::forward::merge::Merge;
use crate::forward::scatter::{Part, Scatter};
use crate::forward::split::Route;
use crate::input::footprint::{Kind, Scope};
use crate::session::{ProtocolState, Session};
use crate::snapshot::cut::is_cut;
use crate::state::NodeState;

/// Returns the request that runs the session's transaction, or else its command, as a program.
pub(super) fn program_request(
    (id, args): (CommandId, Args<'_>),
    tag: Option<RequestTag>,
    scope: &Scope,
    session: &Session,
    ctx: RouteContext<'_>,
) -> Scatter {
    let ProtocolState::Resp(resp) = &session.protocol else { unreachable!("a program is in RESP") };
    let anchor = match tag {
        Some(_) => program::anchor_with_id(scope),
        None => program::anchor_of(scope, ctx.view),
    };
    let mut request = program::request(anchor, scope, args, resp);
    tag.inspect(|it| it.wrap_command(&mut request, 0));
    let frame = ClientContext::of(session).frame_for(session, &request, false);
    let mut parts =
        Scatter::new(vec![Part::new(frame, Route::Slot(anchor), Kind::Write)], Merge::One);
    // It may use any key, so no other request of the connection runs beside it.
    parts.is_barrier = true;
    parts.script = id.with_source().and_then(|_| ctx.node.scripts.cache.named(args.get(1)));
    parts
}

impl RequestBatch {
    /// Returns whether a cluster runs request `idx`, whose keys are in `scope`, as a program.
    #[inline]
    pub(super) fn is_program(
        &self,
        idx: usize,
        session: &Session,
        scope: &Scope,
        node: &NodeState,
    ) -> bool {
        let (ProtocolState::Resp(resp), RequestKind::Resp { command: Some(id), .. }) =
            (&session.protocol, &self.requests[idx].kind)
        else {
            return false;
        };
        if *scope == Scope::AllSlots && self.command_of(idx).is_some_and(|it| is_cut(it.0, it.1)) {
            return session.forwarded.is_none();
        }
        let is_multi = resp.queue.is_some();
        (is_multi
            || program::may_compute_keys(*id)
            || *id == CommandId::SwapDb
            || scope.slots().len() > 1)
            && session.forwarded.is_none()
            && session.incoming.is_none()
            && !resp.queue.as_ref().is_some_and(|it| it.has_error)
            && self.runs_any(idx, session, node, |id, args, locator| {
                locator.is_atomic()
                    && match scope {
                        Scope::AllSlots => is_multi || id == CommandId::SwapDb,
                        Scope::Slots(_) => is_multi || program::is_indivisible(id, args),
                        Scope::Session | Scope::Slot(_) => program::may_stray(id, args, locator),
                    }
            })
    }

    /// Sends request `idx`, which is a program, once the earlier requests have their replies.
    pub(super) fn forward_program(
        &mut self,
        (idx, connection): (usize, usize),
        session: &mut Session,
        scope: &Scope,
        ctx: RouteContext<'_>,
    ) -> RouteOutcome {
        if session.reply_queue.as_ref().is_some_and(|queue| queue.has_forwarded()) {
            return RouteOutcome::Held;
        }
        let command = self.command_of(idx).expect("a program is a command");
        self.await_parts(
            Box::new(program_request(command, self.tag_of(idx), scope, session, ctx)),
            connection,
        );
        self.apply_reply_mode(session);
        session.end_hold();
        if let ProtocolState::Resp(resp) = &mut session.protocol
            && resp.queue.take().is_some()
        {
            detach_watched(resp, &mut Access::each(ctx.shards), ctx.now);
        }
        RouteOutcome::Done
    }

    /// Returns when [`Events::coordinate`] must be called next, even if no event arrives.
    #[inline]
    #[must_use]
    pub fn coordinate_at(&self) -> Option<Instant> {
        self.coordinator.poll_at()
    }
}

impl<S: Sessions> Events<'_, S> {
    /// Advances the transactions across slots. Call this between batches: after any event, and a
    /// few times per second.
    #[inline]
    pub fn coordinate(&mut self, now: Now) {
        let coordinator = &self.batch.coordinator;
        let recovers =
            self.batch.worker == 0 && coordinator.is_recovery_due(self.node, now.instant);
        if recovers
            || !self.sessions.peers.submissions.is_empty()
            || coordinator.poll_at().is_some_and(|at| at <= now.instant)
        {
            self.poll_coordinator(self.node.clock.catch_up(now));
        }
    }

    #[inline(never)]
    fn poll_coordinator(&mut self, now: Now) {
        let (shards, node, routes) = (self.shards, self.node, self.shards.routes());
        let RequestBatch { coordinator, number_next, counts, worker, .. } = &mut *self.batch;
        let Some(view) = routes.as_deref() else { return };
        let origin = settlement::origin(view.me, *worker);
        let ctx = &mut Context { shards, node, view, now, origin, number_next, counts };
        self.sessions.peers.submissions.drain(..).for_each(|it| coordinator.submit(it, now));
        if *worker == 0 && coordinator.is_recovery_due(node, now.instant) {
            coordinator.recover(ctx);
        }
        coordinator.poll(ctx);
        if coordinator.poll_at().is_none() {
            // No further batch may follow to publish the counters.
            node.stats.take(*worker, counts);
        }
    }
}
