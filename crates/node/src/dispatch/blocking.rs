//! Drives a [`Blocked`] command.
//!
//! The request stays on hold at the head of the connection's input, and is routed again after each
//! event. It is therefore authorized again, and follows changes of the layout. In a cluster, every
//! attempt is an [intercepted](super::intercept) forwarded request, even if this member is the
//! primary, so that one path handles all failures.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_request::args::blocking::Request;
use ringhold_request::error::Fault;
use ringhold_shard::access::Access;
use ringhold_shard::client_registry::Unblocked;
use ringhold_shard::messaging::caller::{Attempt, AttemptId, Caller, PriorityLock};
use ringhold_shard::messaging::waiters::Line;
use ringhold_shard::messaging::{Party, Sleeper};
use ringhold_shard::records::RequestId;
use ringhold_shard::{Key, intents};
use ringhold_store::collection;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Now};
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::{CommandId, Flags};

use super::cross_slot::program_request;
use super::route::{RouteContext, RouteOutcome};
use super::{ConnectionInput, RequestBatch, RequestKind};
use crate::commands::collections::blocking;
use crate::commands::server::cluster;
use crate::commands::{self, BatchContext};
use crate::connection::blocked::{Blocked, Next, Plan};
use crate::connection::locator::Locator;
use crate::connection::transaction::Queue;
use crate::connection::{ConnectionState, Disposition, ReplyMode};
use crate::encoding::{encode_command, error};
use crate::forward::client_context::ClientContext;
use crate::forward::merge::Merge;
use crate::forward::scatter::{Part, Scatter};
use crate::forward::split::Route;
use crate::input::footprint::{self, Kind, Scope};
use crate::layout::Gate;
use crate::session::{ProtocolState, Session};
use crate::state::NodeState;
use crate::timeouts::{HOLD_TIMEOUT, RETRY_INTERVAL};

/// The longest time that a pop waits for a woken client, whose node may have failed.
const DEFERENCE_MAX: Duration = Duration::from_millis(250);

impl RequestBatch {
    /// Returns whether request `idx` is a pop that must let a woken client go first, and if so puts
    /// it on hold.
    #[inline]
    #[expect(clippy::wildcard_enum_match_arm, reason = "only pops can overtake")]
    pub(super) fn defers_to_waiter(
        &self,
        idx: usize,
        session: &mut Session,
        node: &NodeState,
        now: Now,
    ) -> bool {
        use CommandId as C;
        let RequestKind::Resp { command: Some(id), .. } = self.requests[idx].kind else {
            return false;
        };
        let (kind, key_idx) = match id {
            C::LPop | C::RPop | C::LMove | C::RPopLPush => (collection::Kind::List, 1),
            C::ZPopMin | C::ZPopMax => (collection::Kind::SortedSet, 1),
            C::LMPop => (collection::Kind::List, 2),
            C::ZMPop => (collection::Kind::SortedSet, 2),
            _ => return false,
        };
        let (Some((_, args)), ProtocolState::Resp(resp)) =
            (self.command_of(idx), &session.protocol)
        else {
            return false;
        };
        resp.queue.is_none()
            && node.broker.awaits_pop(key_of(resp, args.get(key_idx), node).id(), kind as u8)
            && now.instant.since(*session.held_since.get_or_insert(now.instant)) < DEFERENCE_MAX
    }

    /// Returns the attempt that request `idx` makes, with its command and its keys.
    pub(super) fn attempt_of<'a>(
        &'a self,
        idx: usize,
        session: &Session,
        node: &NodeState,
    ) -> Option<(Attempt, Request<'a>, Vec<Key<'a>>)> {
        let ProtocolState::Resp(resp) = &session.protocol else { return None };
        let (attempt, (id, args)) = (resp.caller()?.attempt?, self.command_of(idx)?);
        let request =
            id.command().flags.has(Flags::BLOCKING).then(|| Request::parse(id, args))??;
        let keys = request.keys.clone().map(|idx| key_of(resp, args.get(idx), node)).collect();
        Some((attempt, request, keys))
    }

    /// Returns whether request `idx` is the first attempt under a priority lock, and older waiters
    /// are about to take all elements of its key. It can then neither pop nor lock.
    #[inline(never)]
    pub(super) fn awaits_older_waiter(
        &self,
        idx: usize,
        session: &Session,
        access: &Access<'_>,
        RouteContext { node, now, .. }: RouteContext<'_>,
    ) -> bool {
        let Some((attempt, request, keys)) = self.attempt_of(idx, session, node) else {
            return false;
        };
        let (&[key], Some(lock)) = (&keys[..], attempt.lock) else { return false };
        let len = access.read(key.at.slot, |shard| blocking::len_of(key, shard, now));
        let party = Party { member: session.forwarded.map(|it| it.from), id: attempt.id.waiter };
        let line = Line::Pop(request.kind() as u8);
        lock.id.anchor != key.at.slot
            && len > 0
            && session.held_since.is_none_or(|since| now.instant.since(since) < HOLD_TIMEOUT / 2)
            && node.broker.is_claimed(party, attempt.since_us, line, key.id(), len)
    }

    /// Starts or continues request `idx` of a client. Returns `None` if it does not block.
    pub(super) fn execute_blocking(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        batch: BatchContext<'_>,
        ctx: Option<RouteContext<'_>>,
    ) -> Option<RouteOutcome> {
        let (id, args) = self.command_of(idx)?;
        let (request, is_clustered) = (Request::parse(id, args)?, ctx.is_some());
        if self.has_pending_replies(session) {
            return Some(RouteOutcome::Held);
        }
        let ProtocolState::Resp(resp) = &mut session.protocol else { return None };
        let locator = Locator::of(batch.node, resp);
        let plan = match plan_of(&request, locator) {
            _ if !is_clustered => Plan::Together,
            // Until the client has read the earlier replies, the second attempt may not be sent.
            Plan::Coupled if idx > read.requests.start => Plan::FirstThenAll,
            plan @ (Plan::Together | Plan::EachKey | Plan::Coupled | Plan::FirstThenAll) => plan,
        };
        let is_early = |it: &RouteContext<'_>| !it.view.map.has_records() && locator.is_atomic();
        if let Some(ctx) = ctx.filter(|it| plan != Plan::Together && is_early(it)) {
            return Some(self.hold_for_map(idx, session, ctx));
        }
        let next = if let Some(reply) = resp.interception.take().and_then(|it| it.into_reply()) {
            let (first_slot, blocked) =
                (locator.key(args.get(request.keys.start)).slot, blocked_of(resp));
            let locked_slot = (blocked.key == Some(1)).then_some(first_slot);
            let next = blocked.on_reply(reply, batch.now.instant);
            if let Some(lock) = blocked.take_unused_lock(&next) {
                self.coordinator.priority_locks.end(lock.id, locked_slot);
            }
            next
        } else if is_clustered && is_refused(&request, resp, locator) {
            return None;
        } else if resp.blocked().is_some() {
            Next::Sleep
        } else if let Err(failure) = request.check_key_count() {
            Next::Reply(error(&failure.text))
        } else {
            begin(&request, resp, batch).begin_round(plan);
            Next::Attempt
        };
        self.drive((idx, read.connection), (next, plan), session, batch, ctx)
    }

    /// Continues the blocked request `idx` from step `next`, until it ends or has to wait.
    fn drive(
        &mut self,
        (idx, connection): (usize, usize),
        (mut next, plan): (Next, Plan),
        session: &mut Session,
        batch: BatchContext<'_>,
        ctx: Option<RouteContext<'_>>,
    ) -> Option<RouteOutcome> {
        loop {
            let ProtocolState::Resp(resp) = &mut session.protocol else { return None };
            if let Some(blocked) = resp.blocked().filter(|_| session.is_input_closed) {
                next = blocked.without_client(next);
            }
            next = match (next, ctx) {
                (Next::Attempt, None) => self.attempt_here(idx, resp, batch),
                (Next::Attempt, Some(ctx)) => {
                    match self.send_attempt(idx, connection, session, ctx) {
                        Ok(()) => return Some(RouteOutcome::Held),
                        Err(redirect) => Next::Reply(redirect),
                    }
                }
                // Clients reconnect after a close, whereas few expect a timeout that is early.
                (Next::Sleep, _) if batch.node.process.is_draining.load(Relaxed) => Next::Close,
                (Next::Close, _) => {
                    session.disposition = Disposition::Close;
                    return Some(RouteOutcome::Done);
                }
                (Next::Sleep, _) => match wake(resp, plan, batch) {
                    Some(next) => next,
                    None => {
                        session.end_hold();
                        return Some(RouteOutcome::Held);
                    }
                },
                (Next::Fail(fault), _) => Next::Reply(error(commands::fault_text(fault))),
                (Next::Reply(reply), _) => {
                    match resp.reply_mode {
                        ReplyMode::On => self.output.bytes.extend_from_slice(&reply),
                        ReplyMode::SkipNext => resp.reply_mode = ReplyMode::On,
                        ReplyMode::Off => {}
                    }
                    return Some(RouteOutcome::Done);
                }
            };
        }
    }

    /// Returns the arguments of the current attempt and its slot, and marks the caller with it.
    fn prepare_attempt(
        &self,
        idx: usize,
        resp: &mut ConnectionState,
        node: &NodeState,
    ) -> (Queue, Slot) {
        let (id, args) = self.command_of(idx).expect("the request is a command");
        let request = Request::parse(id, args).expect("the command blocks");
        let (locator, client) = (Locator::of(node, resp), resp.record.id);
        let blocked = blocked_of(resp);
        let slot = locator.key(args.get(request.keys.start + blocked.key.unwrap_or(0))).slot;
        let (command, attempt) = (Queue::of(id, &blocked.argv(&request)), Some(blocked.attempt));
        resp.messaging().caller =
            Some(Caller { client, attempt, ..resp.caller().unwrap_or_default() });
        (resp.command, resp.subcommand) = (id as u16, u8::MAX);
        (command, slot)
    }

    fn attempt_here(
        &mut self,
        idx: usize,
        resp: &mut ConnectionState,
        BatchContext { shards, node, now }: BatchContext<'_>,
    ) -> Next {
        let (command, _) = self.prepare_attempt(idx, resp, node);
        let (id, args) = command.iter().next().expect("an attempt is one command");
        let (start, mode) =
            (self.output.bytes.len(), std::mem::replace(&mut resp.reply_mode, ReplyMode::On));
        let call = commands::Call {
            node,
            session: resp,
            access: &mut Access::each(shards),
            now,
            args,
            large: &mut [],
            may_exceed_budget: true,
            counts: &mut self.counts,
            out: &mut self.output,
        };
        let result = commands::command(Some(id), call);
        assert!(result.is_ok(), "a command that may exceed the budget is not deferred");
        resp.reply_mode = mode;
        let reply = self.output.bytes.split_off(start);
        // There is no failover to wait for, so every error is final.
        if reply.starts_with(b"-") {
            Next::Reply(reply)
        } else {
            blocked_of(resp).on_reply(reply, now.instant)
        }
    }

    /// Fails with the `MOVED` reply if the client must go to another node itself.
    fn send_attempt(
        &mut self,
        idx: usize,
        connection: usize,
        session: &mut Session,
        ctx: RouteContext<'_>,
    ) -> Result<(), Vec<u8>> {
        let ProtocolState::Resp(resp) = &mut session.protocol else { return Ok(()) };
        if blocked_of(resp).lacks_lock() {
            self.begin_priority_lock(idx, resp, ctx);
        }
        let (command, slot) = self.prepare_attempt(idx, resp, ctx.node);
        let is_redirected =
            resp.is_cluster_view && ctx.view.map.slot(slot).primary != Some(ctx.view.me);
        let blocked = blocked_of(resp);
        if is_redirected && !blocked.attempt.is_repeated {
            let named = self.slot_for_client(idx).unwrap_or(slot);
            return Err(error(&cluster::moved(&ctx.view.map, slot, named).text));
        }
        let not_before = blocked.failing_since.map(|_| ctx.now.instant.after(RETRY_INTERVAL));
        let (id, args) = command.iter().next().expect("an attempt is one command");
        let is_repeated = blocked.attempt.is_repeated;
        if let scope @ Scope::Slots(_) = footprint::scope(id, args, Locator::of(ctx.node, resp)) {
            if is_repeated {
                // A program leaves no receipt, and its record is gone.
                return Err(error(commands::fault_text(Fault::InDoubt)));
            }
            self.send_intercepted(
                program_request((id, args), None, &scope, session, ctx),
                connection,
                session,
            );
            return Ok(());
        }
        let bytes = encode_command(args);
        let frame = ClientContext::of(session).frame_for(session, &bytes, false);
        let part = Part::new(frame, Route::Slot(slot), Kind::of(id.command().is_write()))
            .delayed(not_before);
        self.send_intercepted(Scatter::new(vec![part], Merge::One), connection, session);
        Ok(())
    }

    /// Creates the priority lock for a round of request `idx`, which has two keys.
    fn begin_priority_lock(
        &mut self,
        idx: usize,
        resp: &mut ConnectionState,
        RouteContext { node, view, now, .. }: RouteContext<'_>,
    ) {
        let (id, args) = self.command_of(idx).expect("the request is a command");
        let second = Request::parse(id, args).expect("the command blocks").keys.start + 1;
        let anchor = Locator::of(node, resp).key(args.get(second)).slot;
        let RequestId { origin: coordinator, number } = self.next_id(view.me);
        self.take_tickets(1);
        let pop_epoch = Some(view.map.slot(anchor).epoch);
        let id = intents::AttemptId { anchor, coordinator, number, pop_epoch };
        let blocked = blocked_of(resp);
        self.coordinator.priority_locks.begin(id, &blocked.lock_owner, now.instant);
        blocked.attempt.lock = Some(PriorityLock { id, since_us: now.unix_micros });
    }
}

fn key_of<'a>(resp: &ConnectionState, bytes: &'a [u8], node: &NodeState) -> Key<'a> {
    Key { namespace: resp.namespace, bytes, at: node.locate(resp.namespace, bytes) }
}

fn plan_of(request: &Request<'_>, locator: Locator<'_>) -> Plan {
    match locator.spans_slots(request.id, request.args) {
        false => Plan::Together,
        true if request.is_move() || request.is_stream_read() || !locator.is_atomic() => {
            Plan::EachKey
        }
        true if request.keys.len() == 2 => Plan::Coupled,
        true => Plan::FirstThenAll,
    }
}

fn blocked_of(resp: &mut ConnectionState) -> &mut Blocked {
    resp.messaging().blocked.as_mut().expect("a command is blocked")
}

/// Returns whether ordinary routing must reject the command.
fn is_refused(request: &Request<'_>, resp: &ConnectionState, locator: Locator<'_>) -> bool {
    let must_be_atomic = request.is_move() && !locator.is_atomic() || resp.is_cluster_view;
    locator.node.layouts().is_gate(Gate::Closed)
        || must_be_atomic && locator.spans_slots(request.id, request.args)
}

fn begin<'s>(
    request: &Request<'_>,
    resp: &'s mut ConnectionState,
    BatchContext { node, now, .. }: BatchContext<'_>,
) -> &'s mut Blocked {
    resp.record.inbox.set_woken(false);
    resp.record.begin_wait(request.timeout.is_some());
    let waiter = node.broker.add_sleeper(Sleeper {
        record: Arc::clone(&resp.record),
        namespace: resp.namespace,
        slots: request.keys.clone().map(|idx| Slot::of_key(request.args.get(idx))).collect(),
    });
    let attempt = Attempt {
        id: AttemptId { waiter, number: 0 },
        since_us: now.unix_micros,
        ..Attempt::default()
    };
    let deadline = request.timeout.map(|timeout| now.instant.after(timeout));
    let mut blocked = Blocked::new(attempt, deadline, request.keys.len());
    blocked.reads_all = request.is_stream_read();
    resp.messaging().blocked.insert(Box::new(blocked))
}

/// Returns how a sleeping command continues, or `None` if it sleeps on.
fn wake(resp: &mut ConnectionState, plan: Plan, batch: BatchContext<'_>) -> Option<Next> {
    if resp.record.is_unblocked() || blocked_of(resp).is_expired(batch.now.instant) {
        let mut reply = Vec::new();
        let mut encoder = Encoder::new(&mut reply, resp.protocol);
        match resp.record.end_wait() {
            Unblocked::WithError => encoder.error(commands::UNBLOCKED),
            Unblocked::No | Unblocked::AsTimedOut => encoder.null_array(),
        }
        return Some(Next::Reply(reply));
    }
    resp.record.inbox.is_woken().then(|| {
        resp.record.inbox.set_woken(false);
        blocked_of(resp).begin_round(plan);
        Next::Attempt
    })
}
