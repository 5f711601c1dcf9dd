//! Drives a [`MultiStepCommand`] from one step to the next.
//!
//! The current step is the last entry of the connection's reply queue. That entry has its own
//! tickets and timeouts and stores the command's state. The connection executes nothing else in the
//! meantime. When the step completes, the next step or the final reply replaces the entry.

use ringhold_types::slot::Slot;
use ringhold_types::time::Now;
use ringhold_wire::resp::table::CommandId;

use super::backpressure::charge;
use super::forward::Spoken;
use super::route::RouteContext;
use super::{RequestBatch, RequestKind};
use crate::args::Args;
use crate::buffer_budget::FREE_LEN_MAX;
use crate::commands::detach_watched;
use crate::error::Failure;
use crate::forward_frame::ticket;
use crate::routing::multi_step::{MultiStepCommand, Next, Placement, Request};
use crate::session::reply_queue::{Part, Resume, Route, Running, Scatter, Waits};
use crate::session::resp::Replies;
use crate::session::waiting::SessionWords;
use crate::session::{ProtocolState, Session};
use crate::shard::access::{Access, ShardLocks};
use crate::state::NodeState;

impl RequestBatch {
    /// Advances a command that [must complete](Session::must_go_on), outside a batch. Executes no
    /// other request of the session and releases no reply.
    pub fn go_on<C: ShardLocks>(
        &mut self,
        session: &mut Session,
        cells: &C,
        node: &NodeState,
        now: Now,
    ) {
        let routes = cells.routes();
        let Some(view) = routes.as_deref() else { return };
        self.handed_out = (self.output.bytes.len(), self.output.inserts.len());
        self.advance(session, Resume::Last, RouteContext { cells, node, now, view });
        session.plan_care(now);
        charge(session, node);
    }

    /// Starts request `idx`, which touches `slots`, if it is a multi-step command. Returns whether
    /// it is.
    pub(super) fn begin_procedure<C: ShardLocks>(
        &mut self,
        idx: usize,
        (connection, session): (usize, &mut Session),
        slots: &[Slot],
        with: RouteContext<'_, C>,
    ) -> bool {
        let (
            RequestKind::Resp { args, command: Some(id), is_inline, .. },
            ProtocolState::Resp(resp),
        ) = (&self.requests[idx].what, &mut session.speaks)
        else {
            return false;
        };
        if resp.is_cluster_view || !MultiStepCommand::is_needed(*id, slots, resp) {
            return false;
        }
        let input = if *is_inline { &self.inline } else { &self.input };
        let args = Args { input, ranges: &self.ranges[args.clone()] };
        let primary_of = &|slot| with.view.map.slot(slot).primary;
        let placement = Placement { seed: with.node.hash_seed, primary_of };
        let is_crowded = resp.watched_len > FREE_LEN_MAX && with.node.held.is_full();
        let begun = if *id == CommandId::Watch && is_crowded {
            Err(Failure::TRY_AGAIN)
        } else {
            MultiStepCommand::begin((*id, args), resp, placement)
        };
        session.held_since = None;
        let (procedure, next) = match begun {
            Ok(begun) => begun,
            Err(failure) => {
                self.fail(idx, session, &failure, with);
                return true;
            }
        };
        if resp.queue.take().is_some() {
            detach_watched(resp, &mut Access::each(with.cells), with.now);
        }
        let is_silent = resp.replies != Replies::On;
        if resp.replies == Replies::SkipNext {
            resp.replies = Replies::On;
        }
        self.follow(next, Box::new(Running { procedure, connection, is_silent }), session);
        true
    }

    /// Advances the multi-step command whose step has completed. Takes no shard lock, because the
    /// batch may hold a block's read locks.
    #[cold]
    pub(super) fn end_round<C: ShardLocks>(
        &mut self,
        round: Scatter,
        session: &mut Session,
        with: RouteContext<'_, C>,
    ) {
        let words = SessionWords::of(session, with.node, with.view.is_led(with.now.instant));
        let (Some((mut running, answers)), ProtocolState::Resp(resp)) =
            (round.into_answers(&words), &mut session.speaks)
        else {
            unreachable!("a step belongs to a multi-step command of a RESP client")
        };
        let next = running.procedure.advance(answers, resp);
        self.follow(next, running, session);
    }

    /// Queues the next step of a multi-step command, or writes its final reply.
    fn follow(&mut self, next: Next, running: Box<Running>, session: &Session) {
        let requests = match next {
            Next::Round(requests) => requests,
            Next::Reply(_) if running.is_silent => return,
            Next::Reply(bytes) => return self.output.bytes.extend_from_slice(&bytes),
        };
        let part = |Request { slot, namespace, bytes, is_write }| {
            let frame = Spoken { namespace, ..Spoken::of(session) }.frame(&bytes, false);
            Part::new(frame, Route::Slot(slot), is_write)
        };
        let connection = running.connection;
        let mut parts = Scatter::of_round(requests.into_iter().map(part).collect(), running);
        let first = self.take_tickets(parts.tickets());
        parts.set_tickets(ticket(self.worker, connection, first));
        let at = (self.output.bytes.len(), self.output.inserts.len());
        self.wait(at, first, Waits::Others(Box::new(parts)));
    }
}
