//! Collects the replies of a batch. One that waits for a commit or for another member moves to
//! its connection's [`ReplyQueue`], with all replies behind it.

use std::ops::Range;

use ringhold_cluster::replication::Ticket;
use ringhold_request::forward_frame::{Frame, RequestMode, set_ticket, ticket};
use ringhold_request::output::{Output, OutputPosition, copy_inserts};
use ringhold_shard::ShardState;
use ringhold_shard::access::Access;
use ringhold_shard::records::RequestId;
use ringhold_types::id::{Member, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;
use ringhold_wire::memcache::encode::Envelope;

use super::client_context::{ClientContext, prefix_of};
use super::reply_queue::direct::Target;
use super::reply_queue::pool::QueuePool;
use super::reply_queue::{Dependency, PendingReply, ReplyQueue};
use super::scatter::Scatter;
use super::slot_order::Predecessor;
use crate::commands::write_error;
use crate::connection::ConnectionState;
use crate::connection::source::origin_of;
use crate::forward::backup_hits::BackupHits;
use crate::input::footprint::Kind;
use crate::input::request::Request;
use crate::stats::Counts;

/// The replies and counters of one batch.
#[derive(Debug, Default)]
pub(crate) struct ReplyBuffer {
    pub(crate) output: Output,
    pub(crate) counts: Counts,
    pub(crate) tickets: Tickets,
    pub(crate) pool: QueuePool,
    pub(crate) backup_hits: BackupHits,
    /// The replies of the current connection that are in the output but cannot be sent yet.
    unready: Vec<Unready>,
    /// The position up to which the current connection's output is final.
    released_end: OutputPosition,
}

/// Numbers the requests of one worker.
#[derive(Debug, Default)]
pub(crate) struct Tickets {
    pub(crate) worker: usize,
    /// The number of the next request. Its low 32 bits are the next ticket.
    pub(crate) number_next: u64,
}

#[derive(Debug)]
struct Unready {
    span: Range<OutputPosition>,
    reply: PendingReply,
}

/// The replies of one connection.
pub(crate) struct Replies<'a> {
    buffer: &'a mut ReplyBuffer,
    pub(crate) queue: &'a mut Option<Box<ReplyQueue>>,
    pub(crate) connection: usize,
}

/// The unfinished replies ahead of a connection's next request.
#[derive(Clone, Copy, Default)]
pub(crate) struct Pending<'a> {
    pub(crate) queue: Option<&'a ReplyQueue>,
    pub(crate) is_any: bool,
    number_next: u64,
}

/// The state of the [`Replies`] before a request.
#[derive(Clone, Copy)]
pub(crate) struct ReplyStart {
    pub(crate) position: OutputPosition,
    pub(crate) number: u64,
    unready_count: usize,
}

/// A client's request as it would be sent to the next primary.
pub(crate) enum Resend<'a> {
    Unchanged(ClientContext, &'a [u8]),
    /// As this frame, which lacks its ticket.
    Frame(Vec<u8>),
}

impl<'a> Resend<'a> {
    #[inline]
    pub(crate) fn of(
        request: &Request<'a>,
        state: &ConnectionState,
        client: ClientContext,
    ) -> Self {
        let is_unchanged =
            request.command.is_some() && !request.is_inline() && request.id.is_none();
        if is_unchanged && !client.is_no_touch && prefix_of(state).is_empty() {
            return Self::Unchanged(client, request.bytes());
        }
        let (client, bytes) = client.with_request(request);
        Self::Frame(client.frame_for(state, &bytes, false))
    }
}

impl Tickets {
    #[inline]
    pub(crate) fn peek(&self) -> u32 {
        u32::try_from(self.number_next & u64::from(u32::MAX)).expect("the mask has 32 bits")
    }

    /// Reserves `count` consecutive ticket numbers and returns the first.
    #[inline]
    pub(crate) fn take(&mut self, count: u32) -> u32 {
        let first = self.peek();
        self.number_next += u64::from(count);
        first
    }

    /// Returns the id of a client's request that takes the next ticket.
    #[inline]
    pub(crate) fn next_id(&self, me: Member) -> RequestId {
        RequestId { origin: origin_of(me, self.worker), number: self.number_next }
    }
}

impl Pending<'_> {
    /// Returns whether no request may start: the queue is full, or a command must run alone.
    #[inline]
    pub(crate) fn blocks_all(self) -> bool {
        self.queue.is_some_and(|it| it.has_barrier() || it.is_full())
    }

    pub(crate) fn has_forwarded(self) -> bool {
        self.queue.is_some_and(ReplyQueue::has_forwarded)
    }

    #[inline]
    pub(crate) fn predecessor(self, slot: Slot) -> Predecessor {
        self.queue.map_or(Predecessor::Clear, |it| it.predecessor(slot, self.number_next))
    }

    /// Returns whether a request for one of `slots` is unfinished.
    pub(crate) fn uses_any(self, slots: &[Slot]) -> bool {
        self.queue.is_some()
            && slots.iter().any(|&slot| self.predecessor(slot) != Predecessor::Clear)
    }
}

impl ReplyBuffer {
    #[inline]
    pub(crate) fn of<'a>(
        &'a mut self,
        connection: usize,
        queue: &'a mut Option<Box<ReplyQueue>>,
    ) -> Replies<'a> {
        Replies { buffer: self, queue, connection }
    }

    /// Makes all output so far final, and returns its end.
    #[inline]
    pub(crate) fn release(&mut self) -> OutputPosition {
        self.release_until(self.output.position());
        self.released_end
    }

    /// Makes the output before `end` final. None of it may be pending.
    #[inline]
    pub(crate) fn release_until(&mut self, end: OutputPosition) {
        self.released_end = end;
    }

    pub(crate) fn unreleased_len(&self) -> usize {
        self.output.len_since(self.released_end)
    }

    pub(crate) fn discard_unreleased(&mut self) {
        self.output.truncate(self.released_end.bytes, self.released_end.inserts);
        self.unready.clear();
    }

    /// Removes and returns the output after `from`.
    pub(crate) fn take_output(&mut self, from: OutputPosition) -> Vec<u8> {
        let bytes = self.copy_output(from);
        self.output.truncate(from.bytes, from.inserts);
        bytes
    }

    pub(crate) fn copy_output(&self, from: OutputPosition) -> Vec<u8> {
        let mut bytes = Vec::new();
        copy_inserts(
            &self.output.bytes,
            from.bytes,
            &self.output.inserts[from.inserts..],
            &mut bytes,
        );
        bytes
    }

    /// Returns the pending replies that are not in the queue yet.
    #[inline]
    pub(crate) fn unready(
        &self,
    ) -> impl DoubleEndedIterator<Item = &PendingReply> + ExactSizeIterator {
        self.unready.iter().map(|it| &it.reply)
    }

    /// Forgets the unqueued replies, because the caller keeps them itself.
    pub(crate) fn forget_unready(&mut self) {
        self.unready.clear();
    }

    /// Returns whether the reply at `from` is pending.
    pub(crate) fn is_pending(&self, from: OutputPosition) -> bool {
        self.unready.last().is_some_and(|it| it.span.end.bytes > from.bytes)
    }

    /// Appends and counts a RESP error.
    pub(crate) fn error(&mut self, text: &str) {
        write_error(text, &mut self.counts, &mut self.output);
    }

    /// Makes the reply at `from` wait for `dependency`, whose tickets begin at `first_ticket`.
    pub(crate) fn hold(
        &mut self,
        from: OutputPosition,
        first_ticket: u32,
        dependency: Dependency,
    ) -> &mut PendingReply {
        let span = from..self.output.position();
        // An executed request without output means that replies are turned off, so errors are
        // suppressed too.
        let is_suppressed =
            matches!(dependency, Dependency::Commits { .. } | Dependency::Direct(_))
                && from == span.end;
        let reply = PendingReply {
            first_ticket,
            dependency,
            is_suppressed,
            is_head: false,
            envelope: None,
        };
        &mut self.unready.push_mut(Unready { span, reply }).reply
    }

    /// Like [`Self::hold`] for a plain write. Merges its reply with the preceding ones if possible.
    pub(crate) fn hold_write(&mut self, from: OutputPosition, number: u32) {
        let end = self.output.position();
        if end.bytes == from.bytes {
            self.hold(from, number, Dependency::Commits { remaining: 1, is_write: true });
        } else if let Some(Unready { span, reply }) = self.unready.last_mut()
            && span.end == from
            && reply.first_ticket.wrapping_add(reply.dependency.tickets()) == number
            && reply.join(span.end.bytes - span.start.bytes, end.bytes - from.bytes)
        {
            span.end.bytes = end.bytes;
        } else {
            self.unready.push(Unready { span: from..end, reply: PendingReply::of_write(number) });
        }
    }
}

impl std::ops::Deref for Replies<'_> {
    type Target = ReplyBuffer;

    #[inline]
    fn deref(&self) -> &ReplyBuffer {
        self.buffer
    }
}

impl std::ops::DerefMut for Replies<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut ReplyBuffer {
        self.buffer
    }
}

impl Replies<'_> {
    #[inline]
    pub(crate) fn pending(&self) -> Pending<'_> {
        let is_any = self.queue.is_some() || !self.unready.is_empty();
        Pending { queue: self.queue.as_deref(), is_any, number_next: self.tickets.number_next }
    }

    /// Like [`Self::pending`], while the caller appends replies that are ready.
    #[inline]
    pub(crate) fn split(&mut self) -> (Pending<'_>, &mut ReplyBuffer) {
        let Pending { is_any, number_next, .. } = self.pending();
        (Pending { queue: self.queue.as_deref(), is_any, number_next }, self.buffer)
    }

    #[inline]
    pub(crate) fn start(&self) -> ReplyStart {
        ReplyStart {
            position: self.output.position(),
            number: self.tickets.number_next,
            unready_count: self.unready.len(),
        }
    }

    #[inline]
    pub(crate) fn ticket(&self, number: u32) -> Ticket {
        ticket(self.tickets.worker, self.connection, number)
    }

    /// Delays the reply at `from` until all `commit_points` are reached.
    pub(crate) fn await_commits(
        &mut self,
        from: OutputPosition,
        commit_points: &[(Slot, Seq)],
        is_write: bool,
        access: &mut Access<'_>,
    ) {
        let remaining @ 1.. = u32::try_from(commit_points.len()).unwrap_or(u32::MAX) else {
            return;
        };
        let first = self.tickets.take(remaining);
        for (number, &(slot, seq)) in (0u32..).zip(commit_points) {
            let ticket = self.ticket(first.wrapping_add(number));
            access.write(slot, |shard, _| shard.wait(slot, seq, ticket, is_write));
        }
        self.hold(from, first, Dependency::Commits { remaining, is_write });
    }

    /// Delays a client's reply at `from` until `seq` commits, and keeps its request for the next
    /// primary. The output must be queued before the next request.
    #[inline]
    pub(crate) fn await_commit_or_resend(
        &mut self,
        from: OutputPosition,
        seq: Seq,
        target: Target,
        shard: &mut ShardState,
        resend: Resend<'_>,
    ) -> &mut PendingReply {
        let number = self.tickets.take(1);
        let ticket = self.ticket(number);
        shard.wait(target.slot, seq, ticket, target.kind != Kind::Read);
        let queue = self.queue.get_or_insert_with(|| self.buffer.pool.take());
        let dependency = queue.keep_local(target, |out| match resend {
            Resend::Unchanged(client, bytes) => {
                Frame::ForwardedRequest(client.request(ticket, RequestMode::Plain, bytes))
                    .encode(out);
            }
            Resend::Frame(mut frame) => {
                set_ticket(&mut frame, ticket);
                out.append(&mut frame);
            }
        });
        self.hold(from, number, dependency)
    }

    /// Makes the next reply that of `parts`, which other members execute.
    pub(crate) fn await_parts(&mut self, mut parts: Scatter) -> &mut PendingReply {
        let first = self.tickets.take(parts.tickets());
        parts.set_tickets(self.ticket(first));
        self.buffer.hold(self.buffer.output.position(), first, Dependency::Peers(Box::new(parts)))
    }

    /// Sets the form of the errors for the request at `start`. If it was forwarded, it enters the
    /// queue now, so that later requests see it and do not overtake it.
    pub(crate) fn seal(
        &mut self,
        start: ReplyStart,
        is_head: bool,
        envelope: Option<Envelope>,
        now: Instant,
    ) {
        let mut is_forwarded = false;
        for Unready { reply, .. } in &mut self.unready[start.unready_count..] {
            reply.is_head = is_head;
            reply.envelope = envelope;
            is_forwarded |=
                matches!(reply.dependency, Dependency::Peers(_) | Dependency::Direct(_));
        }
        if is_forwarded {
            self.enqueue(now);
        }
    }

    /// Moves the unreleased output into the queue.
    pub(crate) fn enqueue(&mut self, now: Instant) -> &mut ReplyQueue {
        let ReplyBuffer { output, pool, unready, released_end, .. } = &mut *self.buffer;
        let queue = self.queue.get_or_insert_with(|| pool.take());
        let mut at = *released_end;
        if unready.is_empty() && at == output.position() {
            return queue;
        }
        let Output { bytes, inserts, .. } = &*output;
        for Unready { span: Range { start, end }, reply } in unready.drain(..) {
            queue.push_ready(
                &bytes[at.bytes..start.bytes],
                &inserts[at.inserts..start.inserts],
                at.bytes,
                now,
            );
            let large = &inserts[start.inserts..end.inserts];
            queue.push(reply, &bytes[start.bytes..end.bytes], large, start.bytes, now);
            at = end;
        }
        queue.push_ready(&bytes[at.bytes..], &inserts[at.inserts..], at.bytes, now);
        output.truncate(released_end.bytes, released_end.inserts);
        queue
    }
}
