//! Routes requests on a cluster member: each one is executed locally, put on hold, or forwarded.
//!
//! A request's arguments determine the slots that it touches ([`crate::forward::split`]). If this
//! member is the primary of all of them, it [executes](super::local) the request. Pending replies
//! are kept in the connection's [reply queue](crate::forward::reply_queue) while its later requests
//! proceed.

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Admission;
use ringhold_request::args::Args;
use ringhold_request::error::Fault;
use ringhold_request::output::OutputPosition;
use ringhold_shard::ShardState;
use ringhold_shard::access::Access;
use ringhold_shard::locks::Shards;
use ringhold_types::id::MapIdx;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;
use ringhold_wire::http::decode::Method;
use ringhold_wire::resp::table::{CommandId, Traits};

use super::throttle::is_throttled;
use super::{ConnectionInput, RequestBatch, RequestKind};
use crate::commands::{BatchContext, unwatch_all};
use crate::connection::ReplyMode;
use crate::connection::locator::Locator;
use crate::forward::faults::ReplyFormatter as _;
use crate::forward::reply_queue::{Dependency, ReplyQueue};
use crate::input::footprint::{self, Scope, is_refused_in_cluster};
use crate::session::pending::SessionFormatter;
use crate::session::{ProtocolState, Session};
use crate::state::NodeState;
use crate::timeouts::{HOLD_TIMEOUT, Timeouts};

/// The result of routing a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RouteOutcome {
    /// The reply has been written or queued.
    Done,
    /// The request is on hold, together with all later requests of its connection.
    Held,
}

/// The shards, node state, time and cluster view used to route a request.
#[derive(Clone, Copy)]
pub(super) struct RouteContext<'a> {
    pub(super) shards: &'a Shards,
    pub(super) node: &'a NodeState,
    pub(super) now: Now,
    pub(super) view: &'a View,
}

/// Advances the time of a batch past a long request, which would otherwise count against the TTLs
/// that later requests set.
#[inline]
pub(super) fn catch_up(batch: &mut BatchContext<'_>, ctx: &mut Option<RouteContext<'_>>) {
    let now = batch.node.clock.catch_up(batch.now);
    if now.instant > batch.now.instant {
        batch.now = now;
        ctx.iter_mut().for_each(|ctx| ctx.now = now);
    }
}

/// The slots that a request touches, and whether it may write to them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Footprint<'a> {
    pub(super) scope: &'a Scope,
    pub(super) is_write: bool,
}

impl RequestBatch {
    /// Executes request `idx` locally, forwards it, or puts it on hold.
    pub(super) fn execute_routed(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        ctx: RouteContext<'_>,
    ) -> RouteOutcome {
        if session.reply_queue.as_ref().is_some_and(|it| it.has_barrier() || it.is_full()) {
            return RouteOutcome::Held;
        }
        let before = self.waiting.len();
        let step = self.intercept(idx, read.connection, session, ctx);
        let step = step.unwrap_or_else(|| self.execute_in_order(idx, read, session, ctx));
        if let (RouteOutcome::Done, ProtocolState::Resp(resp)) = (step, &mut session.protocol) {
            resp.broadcast = None;
            // A read that has yielded may since have been forwarded or rejected.
            resp.long_read.take_if(|_| !session.is_deferred);
        }
        let is_head = self.is_head(idx);
        let mut has_forwarded = false;
        for waiting in &mut self.waiting[before..] {
            waiting.reply.is_head = is_head;
            has_forwarded |=
                matches!(waiting.reply.dependency, Dependency::Peers(_) | Dependency::Direct(_));
        }
        if has_forwarded {
            // Update the reply queue now, so that later requests see the forwarded one and do not
            // overtake it.
            self.queue_output(session, ctx.now.instant);
        }
        step
    }

    /// Routes a request. A forwarded request is put on hold if an earlier one is on hold for any of
    /// its slots.
    fn execute_in_order(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        ctx: RouteContext<'_>,
    ) -> RouteOutcome {
        let (scope, is_write) = self.scope_of(idx, session, ctx.node);
        let footprint = Footprint { scope: &scope, is_write };
        if session.forwarded.is_none() {
            if let Err(failure) = self.check_transaction_scope(session, &scope, ctx.node) {
                self.fail(idx, session, &failure, ctx);
                return RouteOutcome::Done;
            }
            return self.route_by_scope(idx, read, session, footprint, ctx);
        }
        if self.is_transaction_message(idx) || session.is_awaited_attempt() {
            // The requests on hold may be waiting for this one: for its locks, or for its pop.
            return self.route_by_scope(idx, read, session, footprint, ctx);
        }
        // Forwarded requests for a slot execute in arrival order, so none may overtake one that is
        // on hold.
        let mut waiting =
            self.held_requests.iter().filter(|(slot, _)| scope.slots().contains(slot));
        let step = if waiting.next().is_none_or(|(_, first)| *first == read.connection) {
            self.route_by_scope(idx, read, session, footprint, ctx)
        } else if scope.slots().iter().any(|&slot| is_throttled(slot, ctx.shards, ctx.now)) {
            self.throttle(idx, session, scope.slots(), ctx)
        } else {
            self.hold(idx, session, Fault::NotServed, ctx)
        };
        if step != RouteOutcome::Held {
            self.held_requests.retain(|held| held.1 != read.connection);
            return step;
        }
        if let (Scope::Slots(_), Some((CommandId::MGet, _))) = (&scope, self.command_of(idx)) {
            // On hold, a group of keys would block all of its slots. Its sender splits it instead.
            return self.forward_or_redirect(idx, read, session, footprint, ctx);
        }
        for &slot in scope.slots() {
            if !self.held_requests.contains(&(slot, read.connection)) {
                self.held_requests.push((slot, read.connection));
            }
        }
        step
    }

    fn route_by_scope(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        footprint: Footprint<'_>,
        ctx: RouteContext<'_>,
    ) -> RouteOutcome {
        if self.is_frozen(idx, session, ctx.node) || self.awaits_gate(idx, session, ctx.node) {
            return self.hold_for_map(idx, session, ctx);
        }
        if self.defers_to_waiter(idx, session, ctx.node, ctx.now) {
            return RouteOutcome::Held;
        }
        if self.is_program(idx, session, footprint.scope, ctx.node) {
            if !ctx.view.map.has_records() {
                return self.hold_for_map(idx, session, ctx);
            }
            let outcome = self.forward_without_local_commands(idx, read, session, footprint, ctx);
            return outcome.unwrap_or_else(|| {
                self.forward_program((idx, read.connection), session, footprint.scope, ctx)
            });
        }
        let slots = footprint.scope.slots();
        let is_behind = session.reply_queue.as_ref().is_some_and(|queue| {
            queue.would_overtake(slots, self.ordering_kind(idx, session, footprint.is_write))
        });
        // Neither of these can be forwarded, which is how other requests wait for their turn.
        if is_behind && (session.incoming.is_some() || session.is_cluster_view()) {
            return RouteOutcome::Held;
        }
        let sender_map = session.forwarded.map_or(MapIdx(0), |origin| origin.map);
        let must_forward = is_behind
            || self.needs_records(idx, session, footprint, ctx.view)
            || sender_map != MapIdx(0) && sender_map != ctx.view.map.idx;
        let admission = match footprint.scope {
            Scope::Session => {
                let access = &mut Access::each(ctx.shards);
                self.execute_one(idx, session, access, ctx.node, ctx.now);
                return RouteOutcome::Done;
            }
            _ if must_forward => Err(Admission::Elsewhere(None)),
            _ if session.forwarded.is_some() && !self.may_begin(idx, session, footprint, ctx) => {
                Ok(())
            }
            Scope::AllSlots if session.forwarded.is_some() => {
                self.execute_keyless(idx, read, session, footprint.is_write, ctx)
            }
            Scope::AllSlots if session.is_cluster_view() => self
                .execute_keyless(idx, read, session, footprint.is_write, ctx)
                .map_err(without_redirect),
            Scope::AllSlots => Err(Admission::Elsewhere(None)),
            Scope::Slot(_) | Scope::Slots(_) => {
                self.execute_locally(idx, read, session, footprint, ctx)
            }
        };
        match admission {
            Err(Admission::Elsewhere(_)) if session.incoming.is_some() => {
                // The slot moved while the value was being received. The request has had no effect.
                self.reject(idx, session, Fault::NotServed, ctx)
            }
            Ok(()) => {
                session.end_hold();
                RouteOutcome::Done
            }
            // Without a current map, the member that is listed as primary may be gone too.
            Err(Admission::Elsewhere(_) | Admission::Held) if is_down(session, &ctx) => {
                self.hold(idx, session, Fault::Down, ctx)
            }
            Err(Admission::Elsewhere(_)) => {
                self.forward_or_redirect(idx, read, session, footprint, ctx)
            }
            Err(Admission::Held) => {
                request_leases(footprint.scope, ctx.view);
                self.hold(idx, session, Fault::NotServed, ctx)
            }
            Err(Admission::Throttled) => self.throttle(idx, session, slots, ctx),
            Err(Admission::TooFewReplicas) => self.hold(idx, session, Fault::TooFewReplicas, ctx),
        }
    }

    /// Returns the slots that request `idx` touches, and whether it may write.
    pub(super) fn scope_of(
        &self,
        idx: usize,
        session: &Session,
        node: &NodeState,
    ) -> (Scope, bool) {
        if session.incoming.as_ref().is_some_and(|incoming| incoming.is_too_long()) {
            return (Scope::Session, false);
        }
        if let Some((id, key)) = self.decoded_key(idx, session, node) {
            return (Scope::Slot(key.at.slot), id.command().is_write());
        }
        match (&self.requests[idx].kind, &session.protocol) {
            (
                RequestKind::Resp { args, command: Some(id), is_inline, .. },
                ProtocolState::Resp(resp),
            ) => {
                let input = if *is_inline { &self.inline } else { &self.input };
                let args = Args { input, ranges: &self.ranges[args.clone()] };
                if !resp.is_authenticated || !id.command().accepts_arity(args.len()) {
                    return (Scope::Session, false);
                }
                let locator = Locator::of(node, resp);
                let is_refused = |(id, args, locator)| is_refused_in_cluster(id, args, locator);
                match (&resp.queue, id) {
                    (Some(queue), CommandId::Exec)
                        if !queue.has_error && !locator.through(queue).any(is_refused) =>
                    {
                        let watched = resp.watched.values().map(|watched| watched.at.slot);
                        let is_write = queue.iter().any(|(id, _)| id.command().is_write());
                        (footprint::scope_of_queue(queue, watched, locator), is_write)
                    }
                    (Some(_), _) => (Scope::Session, false),
                    (None, id) if is_refused((*id, args, locator)) => (Scope::Session, false),
                    // Reject an internal command locally. If it were forwarded, the peer would
                    // trust it as coming from this member.
                    (None, id)
                        if id.resolve(args.get(1)).traits.has(Traits::INTERNAL)
                            && !resp.record.is_internal() =>
                    {
                        (Scope::Session, false)
                    }
                    // A member that sums the key counts needs all of them under one map.
                    (None, CommandId::Info) if session.forwarded.is_some() => {
                        (Scope::AllSlots, false)
                    }
                    (None, id) => {
                        (footprint::scope(*id, args, locator), footprint::is_write(*id, args))
                    }
                }
            }
            (&RequestKind::Memcache { number, .. }, ProtocolState::Resp(resp)) => {
                self.memcache_scope(number, resp, node)
            }
            // Reject an unauthorized request locally, because the primary treats forwarded requests
            // as authorized.
            (RequestKind::Http { access: Err(_), .. }, _) => (Scope::Session, false),
            (RequestKind::Http { key, plain, head, .. }, ProtocolState::Http(_)) => {
                let head = &self.input[head.clone()];
                let is_read = match plain {
                    Some(plain) => matches!(plain.method, Method::Get | Method::Head),
                    None => head.starts_with(b"GET ") || head.starts_with(b"HEAD "),
                };
                (Scope::Slot(key.slot), !is_read)
            }
            _ => (Scope::Session, false),
        }
    }

    /// Puts a request on hold until it can be executed. Once its wait has timed out, rejects it
    /// with `fault`.
    fn hold(
        &mut self,
        idx: usize,
        session: &mut Session,
        fault: Fault,
        ctx: RouteContext<'_>,
    ) -> RouteOutcome {
        let since = *session.held_since.get_or_insert(ctx.now.instant);
        let timeout = if session.forwarded.is_some() || fault != Fault::NotServed {
            HOLD_TIMEOUT
        } else {
            Timeouts::of(ctx.node, ctx.view, ctx.now.instant).unsent
        };
        if !ctx.view.busy().has_passed(timeout, since, ctx.now.instant) {
            return RouteOutcome::Held;
        }
        self.reject(idx, session, fault, ctx)
    }

    /// Replies to request `idx` with the error for `fault`.
    pub(super) fn reject(
        &mut self,
        idx: usize,
        session: &mut Session,
        fault: Fault,
        ctx: RouteContext<'_>,
    ) -> RouteOutcome {
        session.end_hold();
        // Drop the request's large value, so that the next request does not pick it up.
        session.incoming = None;
        if let Some(origin) = &mut session.forwarded
            && fault == Fault::NotServed
            && ctx.view.map.has_records()
        {
            // The sender decides how long its client waits.
            origin.redirect_map = Some(ctx.view.map.idx);
            return RouteOutcome::Done;
        }
        let from = self.output.position();
        let is_led = ctx.view.has_leader(ctx.now.instant);
        let formatter = SessionFormatter::of(session, ctx.node, is_led);
        formatter.count(fault);
        formatter.fault(fault, self.is_head(idx), &mut self.output);
        self.finish_rejected(idx, session, from, ctx);
        session.disposition = self.disposition_after(idx);
        RouteOutcome::Done
    }

    /// Updates the session after a rejected request as execution would have: ends the transaction
    /// and applies `CLIENT REPLY` to the error that starts at `from`.
    pub(super) fn finish_rejected(
        &mut self,
        idx: usize,
        session: &mut Session,
        from: OutputPosition,
        ctx: RouteContext<'_>,
    ) {
        let ProtocolState::Resp(resp) = &mut session.protocol else { return };
        resp.queue = None;
        if matches!(
            self.requests[idx].kind,
            RequestKind::Resp { command: Some(CommandId::Exec), .. }
        ) {
            unwatch_all(resp, &mut Access::each(ctx.shards));
        }
        if resp.reply_mode != ReplyMode::On {
            self.output.truncate(from.bytes, from.inserts);
        }
        if resp.reply_mode == ReplyMode::SkipNext {
            resp.reply_mode = ReplyMode::On;
        }
    }

    /// Returns whether request `idx` is an HTTP `HEAD` request.
    fn is_head(&self, idx: usize) -> bool {
        match &self.requests[idx].kind {
            RequestKind::Http { plain: Some(plain), .. } => plain.method == Method::Head,
            RequestKind::Http { head, .. } => self.input[head.clone()].starts_with(b"HEAD "),
            RequestKind::Resp { .. }
            | RequestKind::Memcache { .. }
            | RequestKind::RespInvalid(_)
            | RequestKind::HttpRejected(_)
            | RequestKind::HandOver
            | RequestKind::HttpContinue => false,
        }
    }
}

/// A command on all slots has nowhere to redirect to. The next view leaves out a slot that has
/// moved.
fn without_redirect(admission: Admission) -> Admission {
    match admission {
        Admission::Elsewhere(_) | Admission::Held => Admission::Held,
        Admission::TooFewReplicas | Admission::Throttled => admission,
    }
}

/// Requests all read leases for `scope` together. A large cluster renews them on demand, and
/// admission stops at the first that is missing.
fn request_leases(scope: &Scope, view: &View) {
    if *scope == Scope::AllSlots {
        view.map.members().for_each(|member| view.leases.want(member));
    }
    for &slot in scope.slots() {
        view.map.slot(slot).isr.iter().for_each(|member| view.leases.want(*member));
    }
}

/// Returns whether a Redis Cluster client must get `CLUSTERDOWN`, because this node has no valid
/// metadata lease.
fn is_down(session: &Session, ctx: &RouteContext<'_>) -> bool {
    session.is_cluster_view() && !ctx.view.has_meta_lease(ctx.now.instant)
}

/// Returns whether a plain write to `slot` can be executed immediately on a replicated shard.
pub(super) fn is_admitted(
    shard: &ShardState,
    slot: Slot,
    now: Now,
    queue: Option<&ReplyQueue>,
) -> bool {
    let is_unblocked = !queue.is_some_and(|queue| queue.may_block_write(slot));
    is_unblocked && !shard.has_locks(slot) && shard.may_write(slot, now).is_ok()
}
