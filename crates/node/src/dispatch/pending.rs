//! Holds back the replies that wait for a commit or for another member, and releases them in order.

use std::ops::Range;

use ringhold_request::error::Fault;
use ringhold_request::forward_frame::ticket;
use ringhold_request::output::OutputPosition;
use ringhold_shard::access::Access;
use ringhold_shard::locks::Shards;
use ringhold_types::id::Seq;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Instant, Now};
use smallvec::SmallVec;

use super::direct::REQUEST_LEN_MAX;
use super::route::RouteContext;
use super::{ConnectionInput, RequestBatch};
use crate::forward::probes;
use crate::forward::reply_queue::{self, Dependency, ReplyQueue, Resume};
use crate::forward::scatter::SendContext;
use crate::session::Session;
use crate::session::pending::SessionFormatter;
use crate::session::pipeline_faults::mark_alone;
use crate::stats::Counter;
use crate::timeouts::Timeouts;

/// A reply of the current connection that cannot be sent with this batch.
#[derive(Debug)]
pub(super) struct PendingOutput {
    /// The ranges of the reply's bytes and large values in the output.
    pub(super) bytes: Range<usize>,
    pub(super) inserts: Range<usize>,
    pub(super) reply: reply_queue::PendingReply,
}

/// The operations, as slot and sequence number, that must commit before a reply is sent.
pub(super) type Gates = SmallVec<[(Slot, Seq); 1]>;

/// The commits that a reply waits for, and how to handle their failure.
pub(super) struct Gated {
    pub(super) gates: Gates,
    pub(super) is_write: bool,
}

impl RequestBatch {
    /// Holds back the reply that starts at output position `from` until all `gates` are committed.
    pub(super) fn await_commits(
        &mut self,
        connection: usize,
        from: OutputPosition,
        Gated { gates, is_write }: Gated,
        access: &mut Access<'_>,
    ) {
        let left = u32::try_from(gates.len()).unwrap_or(u32::MAX);
        if left == 0 {
            return;
        }
        let first = self.take_tickets(left);
        for (number, (slot, gate)) in (0u32..).zip(gates) {
            let ticket = ticket(self.worker, connection, first.wrapping_add(number));
            access.write(slot, |shard, _| shard.wait(slot, gate, ticket, is_write));
        }
        self.wait(from, first, Dependency::Commits { remaining: left, is_write });
    }

    /// Marks the reply that starts at output position `from` as pending.
    pub(super) fn wait(&mut self, from: OutputPosition, first: u32, waits: Dependency) {
        // An executed request without output means that replies are turned off, so errors are
        // suppressed too.
        let is_suppressed = matches!(waits, Dependency::Commits { .. } | Dependency::Direct(_))
            && from == self.output.position();
        self.waiting.push(PendingOutput {
            bytes: from.bytes..self.output.bytes.len(),
            inserts: from.inserts..self.output.inserts.len(),
            reply: reply_queue::PendingReply {
                first_ticket: first,
                dependency: waits,
                is_suppressed,
                is_head: false,
                envelope: self.envelope,
            },
        });
    }

    /// Marks the reply to a plain write, which starts at `from`, as pending. Merges it with the
    /// preceding write replies if possible.
    pub(super) fn wait_for_write(&mut self, from: OutputPosition, first: u32) {
        let OutputPosition { bytes: end, inserts } = self.output.position();
        if end == from.bytes {
            // The client has turned replies off.
            return self.wait(from, first, Dependency::Commits { remaining: 1, is_write: true });
        }
        if let Some(PendingOutput { bytes, inserts: own, reply }) = self.waiting.last_mut()
            && bytes.end == from.bytes
            && own.end == from.inserts
            && reply.first_ticket.wrapping_add(reply.dependency.tickets()) == first
            && reply.join(bytes.len(), end - from.bytes)
        {
            bytes.end = end;
            return;
        }
        let reply = reply_queue::PendingReply::of_write(first);
        self.waiting.push(PendingOutput {
            bytes: from.bytes..end,
            inserts: from.inserts..inserts,
            reply,
        });
    }

    /// Reserves `count` consecutive ticket numbers and returns the first.
    pub(super) fn take_tickets(&mut self, count: u32) -> u32 {
        let first = self.ticket_next();
        self.number_next += u64::from(count);
        first
    }

    #[inline]
    pub(super) fn ticket_next(&self) -> u32 {
        u32::try_from(self.number_next & u64::from(u32::MAX)).expect("the mask has 32 bits")
    }

    /// Moves the connection's unreleased output from the batch into its reply queue.
    pub(super) fn queue_output(&mut self, session: &mut Session, now: Instant) {
        let queue = session.reply_queue.get_or_insert_with(|| self.queue_pool.take());
        let from = self.released_end;
        if self.waiting.is_empty() && from == self.output.position() {
            return;
        }
        let (bytes, inserts, mut at) = (&self.output.bytes, &self.output.inserts, from);
        for PendingOutput { bytes: own, inserts: large, reply } in self.waiting.drain(..) {
            queue.push_ready(
                &bytes[at.bytes..own.start],
                &inserts[at.inserts..large.start],
                at.bytes,
                now,
            );
            at = OutputPosition { bytes: own.end, inserts: large.end };
            queue.push(reply, &bytes[own.clone()], &inserts[large], own.start, now);
        }
        queue.push_ready(&bytes[at.bytes..], &inserts[at.inserts..], at.bytes, now);
        self.output.truncate(from.bytes, from.inserts);
    }

    fn has_write(&self, mut requests: Range<usize>) -> bool {
        requests.any(|idx| {
            !self.requests[idx].is_get()
                && self
                    .command_of(idx)
                    .is_some_and(|(id, _)| id.command().is_write() || id.publishes())
        })
    }

    #[inline]
    pub(super) fn note_pipelined_writes(&self, read: &ConnectionInput, session: &mut Session) {
        session.has_held_input = !session.leftover.is_empty();
        if self.has_pending_replies(session) && !session.has_pipelined_write {
            session.has_pipelined_write = self.has_write(read.requests.clone());
        }
    }

    /// [Marks](crate::session::pipeline_faults) the error of request `idx` if a write may follow.
    #[cold]
    pub(super) fn finish_error(
        &mut self,
        idx: usize,
        start: usize,
        read: &ConnectionInput,
        session: &Session,
    ) {
        let is_pending = self.waiting.last().is_some_and(|it| it.bytes.end > start);
        // A restore refuses the later writes too.
        if Fault::from_reply(&self.output.bytes[start..]).is_some()
            && !is_pending
            && !self.is_restoring
            && session.is_single_server_client()
            && (read.decoded < read.bytes.end || self.has_write(idx + 1..read.requests.end))
        {
            mark_alone(&mut self.output.bytes, start);
        }
    }

    /// Queues the connection's replies that must wait, and releases those that are ready into the
    /// output.
    pub(super) fn release_ready_replies(&mut self, session: &mut Session, ctx: RouteContext<'_>) {
        if !self.waiting.is_empty() || session.reply_queue.is_some() {
            self.queue_output(session, ctx.now.instant);
        }
        self.advance(session, Resume::Next, ctx);
        let is_due = |it: &mut Box<ReplyQueue>| it.gathers_until(ctx.now.instant).is_none();
        if let Some(mut queue) = session.reply_queue.take_if(is_due) {
            let is_led = ctx.view.has_leader(ctx.now.instant);
            let (before, from) = (queue.peer_replies_len(), self.output.position());
            queue.drain_ready(&SessionFormatter::of(session, ctx.node, is_led), &mut self.output);
            if let (Some(error), Some(state)) = (queue.list_error.take(), session.memcache_mut()) {
                state.list_error.get_or_insert(error);
            }
            // If the session took priority for a peer's reply, that reply may now have been
            // released.
            session.is_served |= queue.peer_replies_len() < before || queue.is_empty();
            session.reply_queue = self.queue_pool.unless_empty(queue);
            if !session.open_samples.is_empty() {
                self.release_samples(session);
            }
            if session.reply_queue.is_none() {
                session.has_pipelined_write = false;
                self.take_intercepted_reply(from, session);
            }
        }
        self.released_end = self.output.position();
    }

    /// Sends the session's pending requests to other members, and advances a multi-step command
    /// whose step has completed.
    pub(super) fn advance(&mut self, session: &mut Session, target: Resume, ctx: RouteContext<'_>) {
        while let Some(mut queue) = session.reply_queue.take() {
            queue.resume(target, ctx.now.instant, ctx.view, || {
                session.may_buffer_next_reply(&ctx.node.buffer_budget)
            });
            let (is_client, uses_messaging) = (session.is_client(), session.uses_messaging());
            let queue = session.reply_queue.insert(queue);
            let (now, view, number_next) = (ctx.now.instant, ctx.view, self.number_next);
            let timeouts = Timeouts::of(ctx.node, view, now);
            let sending = SendContext { now, view, timeouts, number_next, has_deferred: false };
            queue.poll(sending, |to, frame| {
                let (is_local, outbox) = (to == ctx.view.me, &ctx.shards.outbox);
                self.counts.add(Counter::Forwarded, (is_client && !is_local).into());
                match (is_local, frame.len() <= REQUEST_LEN_MAX) {
                    (true, true) => outbox.send_copy_to_self(to, frame),
                    (true, false) => outbox.send_to_self(to, frame.to_vec()),
                    (false, true) => outbox.send_copy(to, frame),
                    (false, false) => outbox.send_request(to, frame.to_vec()),
                }
            });
            if uses_messaging && view.map.has_records() {
                probes::send(queue.take_probe(now), view, ctx.shards);
            }
            let Some(step) = queue.take_finished_step() else { return };
            self.end_step(*step, session, ctx);
            self.queue_output(session, ctx.now.instant);
        }
    }

    /// Flushes the pending replication messages and notifications of the batch's dirty shards.
    pub(super) fn flush_dirty_shards(&mut self, shards: &Shards, now: Now) {
        for shard_idx in std::mem::take(&mut self.dirty).iter() {
            shards.flush(&mut shards.write(shard_idx), now);
        }
    }
}
