//! Requests that need other members' replies before they can finish on this node: a [broadcast],
//! and a forwarded transaction with [local commands](crate::forward::local_commands).
//!
//! Such a request waits until the connection has no pending replies, so that the reply to what it
//! forwards is the only one in the reply queue. It stays on hold until that reply is released,
//! which is taken from the output instead of being sent. The request is then executed again and
//! finishes.

use ringhold_request::args::Args;
use ringhold_request::output::OutputPosition;
use ringhold_shard::access::Access;
use ringhold_wire::resp::table::CommandId;

use super::route::{Footprint, RouteContext, RouteOutcome};
use super::{ConnectionInput, RequestBatch, RequestKind};
use crate::commands;
use crate::connection::broadcast::BroadcastResult;
use crate::connection::locator::Locator;
use crate::connection::transaction::LocalCommands;
use crate::connection::{ConnectionState, ReplyMode};
use crate::forward::client_context::ClientContext;
use crate::forward::local_commands::is_local;
use crate::forward::merge::Merge;
use crate::forward::scatter::{Part, Scatter};
use crate::forward::{broadcast, scripts};
use crate::input::footprint::Kind;
use crate::session::interception::Interception;
use crate::session::{ProtocolState, Session};

/// Returns the state of an authenticated RESP client of this node.
fn resp_client(session: &mut Session) -> Option<&mut ConnectionState> {
    let ProtocolState::Resp(resp) = &mut session.protocol else { return None };
    (session.forwarded.is_none() && resp.is_authenticated).then_some(resp)
}

impl RequestBatch {
    /// Starts or continues the interception for request `idx`. Returns `None` if the request is to
    /// be routed as usual.
    #[inline]
    pub(super) fn intercept(
        &mut self,
        idx: usize,
        connection: usize,
        session: &mut Session,
        ctx: RouteContext<'_>,
    ) -> Option<RouteOutcome> {
        let RequestKind::Resp {
            command:
                Some(
                    id @ (CommandId::Info
                    | CommandId::Acl
                    | CommandId::Client
                    | CommandId::Cluster
                    | CommandId::SlowLog
                    | CommandId::CommandLog
                    | CommandId::Config
                    | CommandId::Exec
                    | CommandId::Script
                    | CommandId::Function
                    | CommandId::EvalSha
                    | CommandId::EvalShaRo),
                ),
            ..
        } = self.requests[idx].kind
        else {
            return None;
        };
        let resp = resp_client(session)?;
        match resp.interception.take_if(|it| it.reply.is_some()).map(|it| *it) {
            Some(Interception { transaction: Some((local, mode)), reply }) => {
                self.finish_transaction(&local, mode, &reply.unwrap_or_default(), resp, ctx);
                Some(RouteOutcome::Done)
            }
            Some(Interception { transaction: None, reply }) => {
                let reply = reply.unwrap_or_default();
                if !matches!(id, CommandId::Cluster | CommandId::SlowLog | CommandId::CommandLog) {
                    scripts::add_fetched(&reply, ctx.node);
                }
                resp.broadcast = Some(Box::new(BroadcastResult::of(reply)));
                None
            }
            None if resp.interception.is_some() => Some(RouteOutcome::Held),
            None if resp.broadcast.is_some() => None,
            None => self.begin_broadcast(idx, connection, session, ctx),
        }
    }

    fn begin_broadcast(
        &mut self,
        idx: usize,
        connection: usize,
        session: &mut Session,
        ctx: RouteContext<'_>,
    ) -> Option<RouteOutcome> {
        let has_pending = self.has_pending_replies(session);
        let RequestKind::Resp { args, command: Some(id), is_inline, .. } = &self.requests[idx].kind
        else {
            return None;
        };
        let resp = resp_client(session)?;
        let input = if *is_inline { &self.inline } else { &self.input };
        let args = Args { input, ranges: &self.ranges[args.clone()] };
        let requests = broadcast::requests(*id, args, resp, ctx.node, ctx.view)?;
        // Without a quorum some nodes are unreachable, and `INFO` must report that at once.
        if requests.is_empty()
            || matches!(id, CommandId::Info | CommandId::Exec)
                && !ctx.view.has_quorum(ctx.now.instant)
        {
            return None;
        }
        if has_pending {
            return Some(RouteOutcome::Held);
        }
        if scripts::is_kill(*id, args) {
            ctx.node.scripts.kill_switch.kill_everywhere();
        }
        let part = |(to, bytes): (_, Vec<u8>)| {
            Part::new(ClientContext::RESP.frame(&bytes, false), to, Kind::Read)
        };
        let mut parts = Scatter::new(requests.into_iter().map(part).collect(), Merge::Each);
        parts.broadcast_at = Some(ctx.now.instant);
        self.send_intercepted(parts, connection, session);
        Some(RouteOutcome::Held)
    }

    /// Forwards `parts` for a connection without pending replies, and intercepts their reply.
    pub(super) fn send_intercepted(
        &mut self,
        parts: Scatter,
        connection: usize,
        session: &mut Session,
    ) {
        self.released_end = self.output.position();
        self.await_parts(Box::new(parts), connection);
        if let ProtocolState::Resp(resp) = &mut session.protocol {
            resp.interception = Some(Box::new(Interception { transaction: None, reply: None }));
        }
    }

    /// Forwards the `EXEC` at `idx` without its local commands. Returns `None` if the request is
    /// not a transaction that has any.
    pub(super) fn forward_without_local_commands(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        footprint: Footprint<'_>,
        ctx: RouteContext<'_>,
    ) -> Option<RouteOutcome> {
        let has_pending = self.has_pending_replies(session);
        let resp = resp_client(session)?;
        let locator = Locator::of(ctx.node, resp);
        let queue = resp.queue.as_deref_mut().filter(|_| !resp.is_cluster_view)?;
        scripts::add_sources(queue, locator);
        if !locator
            .through(queue)
            .any(|(id, args, locator)| is_local(id, args, locator, footprint.scope))
        {
            return None;
        }
        if has_pending {
            return Some(RouteOutcome::Held);
        }
        let local = LocalCommands::take_from(queue, locator, footprint.scope);
        // The reply shows whether the transaction was executed, so it is needed in every mode.
        let transaction = Some((local, std::mem::replace(&mut resp.reply_mode, ReplyMode::On)));
        resp.interception = Some(Box::new(Interception { transaction, reply: None }));
        let from = self.output.position();
        self.released_end = from;
        self.forward_parts(idx, read, session, footprint, ctx);
        if self.waiting.is_empty() {
            self.take_intercepted_reply(from, session);
            return self.intercept(idx, read.connection, session, ctx);
        }
        Some(RouteOutcome::Held)
    }

    pub(super) fn has_pending_replies(&self, session: &Session) -> bool {
        session.reply_queue.is_some() || !self.waiting.is_empty()
    }

    /// Moves the output after `from` to the session's interception, if it has one.
    #[inline]
    pub(super) fn take_intercepted_reply(&mut self, from: OutputPosition, session: &mut Session) {
        if let ProtocolState::Resp(ConnectionState { interception: Some(interception), .. }) =
            &mut session.protocol
        {
            interception.reply = Some(self.take_output(from));
            (session.has_work, session.is_paused) = (true, false);
        }
    }

    /// Runs the local commands of a transaction and writes its complete reply.
    fn finish_transaction(
        &mut self,
        local: &LocalCommands,
        mode: ReplyMode,
        reply: &[u8],
        resp: &mut ConnectionState,
        ctx: RouteContext<'_>,
    ) {
        let from = self.output.position();
        resp.reply_mode = if mode == ReplyMode::Off { mode } else { ReplyMode::On };
        let mut call = commands::Call {
            node: ctx.node,
            session: resp,
            access: &mut Access::each(ctx.shards),
            now: ctx.now,
            args: Args { input: &[], ranges: &[] },
            large: &mut [],
            may_exceed_budget: true,
            counts: &mut self.counts,
            out: &mut self.output,
        };
        commands::finish_forwarded(local, reply, &mut call);
        if mode != ReplyMode::On || resp.reply_mode != ReplyMode::On {
            self.output.truncate(from.bytes, from.inserts);
        }
    }
}
