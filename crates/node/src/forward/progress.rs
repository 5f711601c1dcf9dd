//! Sends a connection's pending requests, and takes a multi-step command from round to round.
//!
//! The current round is the last entry of the reply queue, and stores the command's state. The
//! connection executes nothing else until the next round or the final reply has replaced it.

use ringhold_cluster::map::view::View;

use super::client_context::ClientContext;
use super::faults::{FaultFormatter, ReplyFormatter as _};
use super::multi_step::{Next, Request};
use super::probes;
use super::replies::Replies;
use super::reply_queue::reservation::Resume;
use super::scatter::{Part, RunningCommand, Scatter, SendContext};
use super::split::Route;
use crate::connection::ConnectionState;
use crate::encoding::error;
use crate::input::footprint::Kind;
use crate::state::BatchContext;
use crate::stats::Counter;
use crate::timeouts::Timeouts;

/// Maximum bytes of a request that is copied to the outbox. A longer one costs more to copy than
/// to allocate.
pub(crate) const COPIED_LEN_MAX: usize = 16_000;

impl Replies<'_> {
    /// Sends what is due. Takes no shard lock, because the batch may hold a block's read locks.
    pub(crate) fn advance(
        &mut self,
        state: &mut ConnectionState,
        resume: Resume,
        formatter: &FaultFormatter<'_>,
        view: &View,
        BatchContext { shards, node, now }: BatchContext<'_>,
    ) {
        let now = now.instant;
        while let Some(mut queue) = self.queue.take() {
            queue.resume(resume, now, view, || state.priority.may_buffer(&node.buffer_budget));
            let timeouts = Timeouts::of(node, view, now);
            let number_next = self.tickets.number_next;
            queue.poll(
                SendContext { now, view, timeouts, number_next, has_deferred: false },
                |to, frame| {
                    self.counts
                        .add(Counter::Forwarded, (state.is_client() && to != view.me).into());
                    match (to == view.me, frame.len() <= COPIED_LEN_MAX) {
                        (true, true) => shards.outbox.send_copy_to_self(to, frame),
                        (true, false) => shards.outbox.send_to_self(to, frame.to_vec()),
                        (false, true) => shards.outbox.send_copy(to, frame),
                        (false, false) => shards.outbox.send_request(to, frame.to_vec()),
                    }
                },
            );
            if state.messaging.is_some() {
                probes::send(queue.take_probe(now), view, shards);
            }
            let Some(round) = self.queue.insert(queue).take_finished_round() else { return };
            let (mut running, replies) =
                round.into_replies(formatter).expect("a round has its command");
            let next = running.command.advance(replies, state);
            let start = self.output.bytes.len();
            self.continue_command(running, next, state);
            formatter.finish_error(&mut self.output, start, 0);
            self.enqueue(now);
        }
    }

    /// Queues the next round of a multi-step command, or writes its final reply.
    pub(crate) fn continue_command(
        &mut self,
        running: Box<RunningCommand>,
        next: Next,
        state: &ConnectionState,
    ) {
        let requests = match next {
            Next::Round(requests) => requests,
            Next::Reply(_) | Next::Refusal(_) if running.is_suppressed => return,
            Next::Refusal(failure) => return self.output.bytes.extend(error(&failure.text)),
            Next::Reply(bytes) => return self.output.bytes.extend_from_slice(&bytes),
        };
        let part = |Request { slot, namespace, bytes, is_write }| {
            let client = ClientContext { namespace, ..ClientContext::of(state) };
            Part::new(client.frame_for(state, &bytes, false), Route::Slot(slot), Kind::of(is_write))
        };
        self.await_parts(Scatter::of_round(requests.into_iter().map(part).collect(), running));
    }
}
