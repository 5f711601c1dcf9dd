//! The stage that stores a request's wait, or else completes its reply.

use std::borrow::Cow;

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Admission;
use ringhold_request::client_policy::command::CommandRules;
use ringhold_request::error::{Failure, Fault};
use ringhold_request::forward_frame::Outcome;
use ringhold_shard::access::Access;
use ringhold_shard::locks::Shards;
use ringhold_shard::messaging::Barrier;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;
use ringhold_wire::memcache::Format;
use ringhold_wire::memcache::encode::Envelope;
use ringhold_wire::resp::table::CommandId;

use super::env::Env;
use super::order::ArrivalOrder;
use super::stop::{Flow, Stop};
use crate::authorize::audit::may_be_audited;
use crate::commands::http::idempotency;
use crate::commands::{self, Call, unwatch_all};
use crate::connection::dialect::MemcacheState;
use crate::connection::login::record_command;
use crate::connection::{ConnectionState, Disposition};
use crate::forward::faults::{Abort, mark_alone};
use crate::forward::replies::{Replies, ReplyStart};
use crate::input::decoded::{Body, HttpRequest};
use crate::input::footprint::Scope;
use crate::input::request::Request;
use crate::memcache::errors;
use crate::session::continuation::Continuation;
use crate::session::wait::{Timeout, Wait, Waiting};
use crate::stats::Counter;
use crate::timeouts::{DEFERRAL_TIMEOUT, LEADERLESS_TIMEOUT, Timeouts, WAIT_TIMEOUT};

pub(super) struct Finisher<'a, 'r> {
    pub(super) request: &'a Request<'a>,
    pub(super) state: &'a mut ConnectionState,
    pub(super) replies: &'a mut Replies<'r>,
    pub(super) continuation: &'a mut Continuation,
    pub(super) order: &'a mut ArrivalOrder,
    pub(super) env: &'a Env<'a>,
    pub(super) start: ReplyStart,
}

/// Makes a connection wait for a `reason` that cannot time out now.
pub(super) fn suspend(wait: &mut Option<Waiting>, reason: Wait, now: Now) {
    *wait = Some(Waiting::after(*wait, reason, now.instant));
}

/// Returns whether writes to `slot` must wait for replication, and for nothing else.
pub(super) fn is_lagging(slot: Slot, shards: &Shards, now: Now) -> bool {
    shards.read(shards.shard_of(slot)).may_write(slot, now) == Err(Admission::Throttled)
}

impl Finisher<'_, '_> {
    #[inline(always)]
    pub(super) fn finish(mut self, result: Flow, wait: &mut Option<Waiting>) {
        if let Err(stop) = result
            && let Some(waiting) = self.stop(stop, *wait)
        {
            *wait = Some(waiting);
            return;
        }
        *wait = None;
        if self.env.view.is_some() {
            self.end_routing();
            if self.continuation.awaits_reply() {
                return self.withhold_reply(wait);
            }
        }
        self.state.is_request_shown = false;
        if self.replies.output.bytes.get(self.start.position.bytes) == Some(&b'-') {
            self.mark_error();
        }
        if let Some((id, args)) = self.request.command.filter(|it| may_be_audited(it.0))
            && self.state.is_client()
            && self.state.is_authenticated
        {
            let reply = self.replies.output.bytes.get(self.start.position.bytes..);
            record_command(id, args, reply.unwrap_or_default(), self.state, self.env.node);
        }
        if self.state.messaging.is_some() {
            self.end_messaging();
        }
        if let Some(envelope) = self.envelope()
            // A reply that took a ticket is translated when it leaves the queue.
            && self.start.number == self.replies.tickets.number_next
            && let Some(MemcacheState { list_error, .. }) = self.state.memcache_mut()
        {
            errors::translate(
                envelope,
                self.start.position.bytes,
                &mut self.replies.output.bytes,
                list_error,
            );
        }
    }

    /// Returns the wait of a request that has stopped, or else writes its reply.
    #[inline(never)]
    fn stop(&mut self, stop: Stop, before: Option<Waiting>) -> Option<Waiting> {
        let Self { request, env, .. } = *self;
        match stop {
            Stop::Wait(reason) => {
                return self.wait(reason, before).map_or_else(|it| self.time_out(it), Some);
            }
            Stop::PassOn => unreachable!("the last destination takes every request"),
            Stop::Refuse(failure) => {
                let Body::Resp(id, args) = request.body() else { unreachable!("it is a command") };
                let access = &mut Access::each(env.shards);
                let call = Call { args, ..env.call(self.state, access, self.replies) };
                commands::command(id, Some(&failure), call).expect("a refusal is final");
            }
            Stop::Fail(Failure { text, .. }) => {
                match (request.http().and_then(|it| Some((it.parse()?, it.at))), text) {
                    (Some((http, at)), Cow::Borrowed(text)) => {
                        idempotency::respond(
                            &http,
                            at,
                            Err(text),
                            env.node,
                            &mut self.replies.output,
                        );
                    }
                    (_, text) => self.replies.error(&text),
                }
                self.end_rejected();
            }
            // The sender decides how long its client waits.
            Stop::Fault(Fault::NotServed)
                if self.state.is_peer()
                    && let Some(view) = env.view =>
            {
                return self.stop(Stop::Return(Outcome::NotPrimary(view.map.idx)), None);
            }
            Stop::Fault(fault) => {
                env.write_fault(fault, request, self.state, &mut self.replies.output);
                self.end_rejected();
            }
            Stop::Return(outcome) => self.state.peer_mut()?.returned = Some(outcome),
            Stop::Skip => {
                let is_end = request.as_memcache().request.format == Format::End;
                let error = self.state.memcache_mut()?.list_error.take_if(|_| is_end);
                self.replies.output.bytes.extend(error.unwrap_or_default());
            }
            Stop::Close => self.state.disposition = Disposition::Close,
        }
        // The next request must not pick up what this one has left.
        self.state.incoming = None;
        self.state.long_read = None;
        self.state.changed_count = None;
        if !self.continuation.awaits_reply() {
            self.continuation.take();
        }
        None
    }

    fn time_out(&mut self, stop: Stop) -> Option<Waiting> {
        self.stop(stop, None);
        // The rest of a pipeline would run outside its transaction, or in another database.
        if let Some((_, args)) = self.request.command.filter(|_| self.env.is_awaiting_users)
            && self.state.is_client()
            && CommandRules::of(args.get(0), args.get(1)).needs_connection
        {
            self.state.disposition = Disposition::Close;
        }
        None
    }

    /// Starts or continues a wait. Fails with the outcome of the request once it has timed out.
    fn wait(&mut self, mut reason: Wait, before: Option<Waiting>) -> Flow<Waiting> {
        let Self { request, env: &Env { shards, now, view, .. }, .. } = *self;
        let mut lagging_slot = None;
        if let Wait::OlderRequest | Wait::ReplicationLog = reason {
            let slots = request.footprint(self.state).scope.slots();
            lagging_slot = slots.iter().copied().find(|&slot| is_lagging(slot, shards, now));
            reason = lagging_slot.map_or(reason, |_| Wait::ReplicationLog);
        }
        let mut waiting = Waiting::after(before, reason, now.instant);
        if reason == Wait::ReplicationLog {
            waiting.lagging_since.get_or_insert(now.instant);
            waiting.lagging_slot = lagging_slot;
        }
        self.check_timeout(&mut waiting)?;
        if let Some(view) = view.filter(|_| ArrivalOrder::applies_to(request, self.state)) {
            match &request.footprint(self.state).scope {
                _ if !reason.policy().keeps_turn => self.order.leave(self.replies.connection),
                // A group of keys would block all of its slots. Its sender splits it instead.
                Scope::Slots(_) if request.command_id().is_some_and(super::fast::is_batch_read) => {
                    return Err(Stop::Return(Outcome::NotPrimary(view.map.idx)));
                }
                scope @ (Scope::Session | Scope::Slot(_) | Scope::Slots(_) | Scope::AllSlots) => {
                    self.order.join(scope.slots(), self.replies.connection);
                }
            }
        }
        Ok(waiting)
    }

    fn check_timeout(&mut self, waiting: &mut Waiting) -> Flow {
        let node = self.env.node;
        let now = self.env.now.instant;
        let timeout = waiting.reason.policy().timeout;
        let latest = self
            .env
            .view
            .is_none()
            .then(|| node.latest_view.get().unwrap_or_else(View::of_non_member));
        let view = latest.as_deref().unwrap_or_else(|| self.env.cluster());
        let since =
            if timeout == Timeout::Replication { waiting.lagging_since } else { waiting.since };
        let since = since.unwrap_or(now);
        let (time, fault) = match timeout {
            Timeout::Short(fault) => (WAIT_TIMEOUT, fault),
            Timeout::Election if node.loading.is_active() => (WAIT_TIMEOUT, Fault::NotServed),
            Timeout::Election => (LEADERLESS_TIMEOUT, Fault::NotServed),
            Timeout::Failover if self.state.is_peer() => (WAIT_TIMEOUT, Fault::NotServed),
            Timeout::Failover => (Timeouts::of(node, view, now).unsent, Fault::NotServed),
            Timeout::Replication if !self.state.is_peer() => (DEFERRAL_TIMEOUT, Fault::NotServed),
            Timeout::Replication
                if now.since(since) >= WAIT_TIMEOUT || node.buffer_budget.is_full_for_peers() =>
            {
                return Err(Stop::Return(Outcome::RetryLater));
            }
            Timeout::Stall if node.buffer_budget.has_timed_out(&mut waiting.stall, now) => {
                // Behind pending replies, the client would attribute an error to the wrong request.
                if self.replies.queue.is_none() {
                    Abort::OverBudget.apply(self.state, node, &mut self.replies.output);
                }
                return Err(Stop::Close);
            }
            Timeout::Never | Timeout::Replication | Timeout::Stall => return Ok(()),
        };
        if view.busy().has_passed(time, since, now) { Err(Stop::Fault(fault)) } else { Ok(()) }
    }

    /// Does for a rejected request what its handler would have: ends the transaction and applies
    /// `CLIENT REPLY`.
    fn end_rejected(&mut self) {
        self.state.transaction = None;
        self.state.disposition = self.request.disposition();
        if self.request.is(CommandId::Exec) {
            unwatch_all(self.state, &mut Access::each(self.env.shards));
        }
        if self.state.skips_reply() {
            self.replies.take_output(self.start.position);
        }
    }

    /// Ends the state that a request has only in a cluster, and queues a forwarded one.
    fn end_routing(&mut self) {
        // The local commands of a forwarded transaction have yet to use the replies.
        self.state.broadcast.take_if(|_| !self.continuation.awaits_reply());
        // A read that has yielded may since have been forwarded.
        self.state.long_read = None;
        if !self.state.is_peer() {
            if self.request.is(CommandId::Exec)
                && self.request.footprint(self.state).scope.spans_slots()
            {
                self.replies.counts.add(Counter::CrossSlotTransactions, 1);
            }
            if self.continuation.awaits_reply() {
                self.replies.release_until(self.start.position);
            }
        } else if !self.order.is_empty() {
            self.order.leave(self.replies.connection);
        }
        if self.replies.unready().len() > 0 {
            let is_head = self.request.http().is_some_and(HttpRequest::is_head);
            let envelope = self.envelope().filter(|_| !self.continuation.awaits_reply());
            self.replies.seal(self.start, is_head, envelope, self.env.now.instant);
        }
    }

    /// Leaves the reply to the continuation, which goes on once it has that.
    fn withhold_reply(&mut self, wait: &mut Option<Waiting>) {
        if !self.replies.pending().is_any {
            self.continuation.receive(|| self.replies.take_output(self.start.position));
        }
        suspend(wait, Wait::PeerReplies, self.env.now);
    }

    /// Returns the form of an error for a memcached client.
    #[inline]
    fn envelope(&self) -> Option<Envelope> {
        (self.state.is_memcache() && !self.state.is_peer())
            .then(|| self.request.as_memcache().request.envelope())
    }

    /// [Marks](mark_alone) the request's error if a write may follow. During a restore, none runs.
    #[cold]
    fn mark_error(&mut self) {
        let from = self.start.position;
        if Fault::from_reply(&self.replies.output.bytes[from.bytes..]).is_some()
            && !self.replies.is_pending(from)
            && !self.env.is_restoring
            && self.state.is_single_server_client()
            && self.request.may_precede_write()
        {
            mark_alone(&mut self.replies.output.bytes, from.bytes);
        }
    }

    /// Publishes the request's remaining messages, and makes its reply wait for their delivery.
    #[inline(never)]
    fn end_messaging(&mut self) {
        let Self { state, replies, .. } = self;
        let broker = &self.env.node.broker;
        state.end_blocking(broker);
        let keeps_caching = state.transaction.is_some() || self.request.is(CommandId::Client);
        let sender = state.peer().map(|it| it.from);
        let messaging = state.messaging();
        messaging.tracking.iter_mut().for_each(|it| it.is_caching_given &= keeps_caching);
        if messaging.caller.is_some() {
            messaging.caller_member = sender;
        }
        for message in std::mem::take(&mut messaging.unpublished) {
            broker.publish(message, &mut messaging.awaited, self.env.now);
        }
        messaging.unpublished_len = 0;
        let awaited = std::mem::take(&mut messaging.awaited);
        let barrier = match std::mem::take(&mut messaging.is_confirming) {
            true => Barrier::Confirmation,
            false => Barrier::Delivery,
        };
        let from = self.start.position;
        if !awaited.is_empty()
            && !replies.is_pending(from)
            && from.inserts == replies.output.inserts.len()
        {
            let number = replies.tickets.take(1);
            broker.release_after(&awaited, barrier, replies.ticket(number));
            replies.hold_write(from, number);
        }
        state.messaging.take_if(|it| it.is_unused());
    }
}
