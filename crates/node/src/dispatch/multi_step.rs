//! Drives a [`MultiStepCommand`] from one step to the next.
//!
//! The current step is the last entry of the connection's reply queue. That entry has its own
//! tickets and timeouts and stores the command's state. The connection executes nothing else in the
//! meantime. When the step completes, the next step or the final reply replaces the entry.

use ringhold_request::args::Args;
use ringhold_request::buffer_budget::FREE_LEN_MAX;
use ringhold_request::error::Failure;
use ringhold_request::forward_frame::ticket;
use ringhold_shard::access::Access;
use ringhold_shard::locks::Shards;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;
use ringhold_wire::resp::table::CommandId;

use super::backpressure::charge;
use super::route::RouteContext;
use super::{RequestBatch, RequestKind};
use crate::commands::detach_watched;
use crate::connection::ReplyMode;
use crate::connection::locator::Locator;
use crate::encoding::error;
use crate::forward::client_context::ClientContext;
use crate::forward::faults::ReplyFormatter as _;
use crate::forward::multi_step::{MultiStepCommand, Next, Placement, Request};
use crate::forward::reply_queue::{Dependency, Resume};
use crate::forward::scatter::{Part, RunningCommand, Scatter};
use crate::forward::split::Route;
use crate::input::footprint::Kind;
use crate::session::pending::SessionFormatter;
use crate::session::{ProtocolState, Session};
use crate::state::NodeState;

impl RequestBatch {
    /// Advances a command that [must complete](Session::must_complete), outside a batch. Executes
    /// no other request of the session and releases no reply.
    pub fn continue_command(
        &mut self,
        session: &mut Session,
        shards: &Shards,
        node: &NodeState,
        now: Now,
    ) {
        let routes = shards.routes();
        let Some(view) = routes.as_deref() else { return };
        self.released_end = self.output.position();
        self.advance(session, Resume::Required, RouteContext { shards, node, now, view });
        session.schedule_poll(now);
        charge(session, node);
    }

    /// Starts request `idx`, which touches `slots`, if it is a multi-step command. Returns whether
    /// it is.
    pub(super) fn begin_multi_step(
        &mut self,
        idx: usize,
        connection: usize,
        session: &mut Session,
        slots: &[Slot],
        ctx: RouteContext<'_>,
    ) -> bool {
        let (
            RequestKind::Resp { args, command: Some(id), is_inline, .. },
            ProtocolState::Resp(resp),
        ) = (&self.requests[idx].kind, &mut session.protocol)
        else {
            return false;
        };
        if resp.is_cluster_view || !MultiStepCommand::is_needed(*id, slots, resp) {
            return false;
        }
        let input = if *is_inline { &self.inline } else { &self.input };
        let args = Args { input, ranges: &self.ranges[args.clone()] };
        let primary_of = &|slot| ctx.view.map.slot(slot).primary;
        let (locator, feature_version) =
            (Locator::of(ctx.node, resp), ctx.view.map.feature_version());
        let placement = Placement { locator, primary_of, feature_version };
        let is_over_budget = resp.watched_len > FREE_LEN_MAX && ctx.node.buffer_budget.is_full();
        let started = if *id == CommandId::Watch && is_over_budget {
            Err(Failure::TRY_AGAIN)
        } else {
            MultiStepCommand::begin(*id, args, resp, placement)
        };
        (session.held_since, session.throttled) = (None, None);
        let (command, next) = match started {
            Ok(started) => started,
            Err(failure) => {
                self.fail(idx, session, &failure, ctx);
                return true;
            }
        };
        if resp.queue.take().is_some() {
            detach_watched(resp, &mut Access::each(ctx.shards), ctx.now);
        }
        let is_suppressed = resp.reply_mode != ReplyMode::On;
        if resp.reply_mode == ReplyMode::SkipNext {
            resp.reply_mode = ReplyMode::On;
        }
        self.apply_next(
            next,
            Box::new(RunningCommand { command, connection, is_suppressed }),
            session,
        );
        true
    }

    /// Advances the multi-step command whose step has completed. Takes no shard lock, because the
    /// batch may hold a block's read locks.
    #[cold]
    pub(super) fn end_step(&mut self, step: Scatter, session: &mut Session, ctx: RouteContext<'_>) {
        let formatter =
            SessionFormatter::of(session, ctx.node, ctx.view.has_leader(ctx.now.instant));
        let (Some((mut running, replies)), ProtocolState::Resp(resp)) =
            (step.into_replies(&formatter), &mut session.protocol)
        else {
            unreachable!("a step belongs to a multi-step command of a RESP client")
        };
        let next = running.command.advance(replies, resp);
        let start = self.output.bytes.len();
        self.apply_next(next, running, session);
        formatter.finish_error(&mut self.output, start, 0);
    }

    /// Queues the next step of a multi-step command, or writes its final reply.
    fn apply_next(&mut self, next: Next, running: Box<RunningCommand>, session: &Session) {
        let requests = match next {
            Next::Step(requests) => requests,
            Next::Reply(_) | Next::Refusal(_) if running.is_suppressed => return,
            Next::Refusal(failure) => return self.output.bytes.extend(error(&failure.text)),
            Next::Reply(bytes) => return self.output.bytes.extend_from_slice(&bytes),
        };
        let part = |Request { slot, namespace, bytes, is_write }| {
            let frame = ClientContext { namespace, ..ClientContext::of(session) }
                .frame_for(session, &bytes, false);
            Part::new(frame, Route::Slot(slot), Kind::of(is_write))
        };
        let connection = running.connection;
        let mut parts = Scatter::of_step(requests.into_iter().map(part).collect(), running);
        let first = self.take_tickets(parts.tickets());
        parts.set_tickets(ticket(self.worker, connection, first));
        let at = self.output.position();
        self.wait(at, first, Dependency::Peers(Box::new(parts)));
    }
}
