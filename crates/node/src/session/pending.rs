//! Session methods for pending replies and forwarded requests. The I/O layer calls them to report
//! commits, peer replies and send failures.

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Release;
use ringhold_request::buffer_budget::BufferBudget;
use ringhold_request::forward_frame::{Outcome, SHORT_LEN_MAX};
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::Instant;

use super::Session;
use crate::connection::source::HotKeyLease;
use crate::forward::faults::FaultFormatter;
use crate::forward::reply_queue::{Progress, ReplyQueue};
use crate::forward::scatter::Claim;
use crate::state::NodeState;

impl Session {
    /// Returns the outcome of a forwarded request, given the reply bytes written so far. Returns
    /// `None` if the request is not finished.
    #[must_use]
    pub(crate) fn forwarded_outcome<'a>(&self, reply: &'a [u8]) -> Option<Outcome<'a>> {
        let origin = self.state.peer()?;
        let may_be_applied = origin.sequence.is_some_and(|it| it.may_be_applied);
        match origin.returned {
            Some(outcome) => Some(outcome),
            None if self.awaits_replies() || self.wait.is_some() => None,
            // A refusal says nothing about an earlier send.
            None if may_be_applied && !origin.is_conclusive => Some(Outcome::NotPrimary(MapIdx(0))),
            None => Some(match origin.lease {
                HotKeyLease::Granted(micros) => Outcome::Leased(micros, reply),
                HotKeyLease::No | HotKeyLease::Requested => Outcome::Done(reply),
            }),
        }
    }

    /// Returns the formatter for the faults of the pending replies.
    #[inline]
    pub(crate) fn formatter<'a>(
        &self,
        node: &'a NodeState,
        view: &View,
        now: Instant,
    ) -> FaultFormatter<'a> {
        let mut formatter = FaultFormatter::of(&self.state, node, view, now);
        let is_marked = (self.has_later_input || self.has_pipelined_write)
            && self.state.is_single_server_client()
            && self.continuation.work().is_none();
        formatter.followed_from = is_marked.then_some(usize::from(!self.has_later_input));
        formatter
    }

    /// Returns whether any replies are pending. The connection must stay open until they have been
    /// sent.
    #[must_use]
    pub fn awaits_replies(&self) -> bool {
        self.reply_queue.is_some()
    }

    /// Returns whether ending the session now would leave a command partially applied.
    ///
    /// While the client is disconnected or not reading replies, the caller must poll such a session
    /// with [`crate::dispatch::RequestBatch::continue_command`].
    #[must_use]
    pub fn must_complete(&self) -> bool {
        self.reply_queue.as_ref().is_some_and(|queue| queue.must_complete())
    }

    /// Handles the outcome of the commit with ticket `number`. The session needs to be polled
    /// unless the result is [`Progress::Nothing`].
    pub fn on_release(&mut self, number: u32, release: Release) -> Progress {
        if release != Release::Done
            && let (Some(origin), Some(queue)) = (self.state.peer_mut(), &mut self.reply_queue)
            && (origin.sequence.is_some() || release == Release::NotExecuted)
        {
            // The sender takes the request to the next primary.
            let progress = queue.release(number, release);
            if progress != Progress::Nothing {
                origin.returned = Some(
                    origin.sequence.map_or(Outcome::NotPrimary(MapIdx(0)), |_| Outcome::Unknown),
                );
            }
            return progress;
        }
        let queue = self.reply_queue.as_mut();
        queue.map_or(Progress::Nothing, |queue| queue.release(number, release))
    }

    /// Handles a peer's reply to the request with ticket `number`. Returns whether the session
    /// needs to be polled.
    pub fn on_peer_reply(
        &mut self,
        number: u32,
        map: MapIdx,
        outcome: Outcome<'_>,
        budget: &BufferBudget,
    ) -> bool {
        match outcome {
            Outcome::Done(bytes) | Outcome::Leased(_, bytes) if bytes.len() > SHORT_LEN_MAX => {
                self.on_long_peer_reply(number, map, bytes, budget)
            }
            Outcome::Done(_)
            | Outcome::Leased(..)
            | Outcome::NotPrimary(_)
            | Outcome::RetryLater
            | Outcome::Unknown => {
                self.with_reply_queue(|queue| queue.on_reply(number, map, outcome))
            }
        }
    }

    /// Buffers a long reply if the budget allows it. Returns whether the session needs to be
    /// polled.
    fn on_long_peer_reply(
        &mut self,
        number: u32,
        map: MapIdx,
        bytes: &[u8],
        budget: &BufferBudget,
    ) -> bool {
        let Some(mut queue) = self.reply_queue.take() else { return false };
        let outcome = match queue.claim(number, map, bytes.len(), budget.free_len()) {
            Claim::Reserve if budget.is_exhausted() => None,
            Claim::Nothing | Claim::Reserve => Some(Outcome::Done(bytes)),
            Claim::Next if self.state.priority.may_buffer(budget) => Some(Outcome::Done(bytes)),
            Claim::Budget if !budget.is_full() => Some(Outcome::Done(bytes)),
            Claim::Next | Claim::Budget | Claim::OverLimit => Some(Outcome::RetryLater),
        };
        let before = queue.peer_replies_len();
        let is_awaited = match outcome {
            Some(outcome) => queue.on_reply(number, map, outcome),
            None => queue.discard_reply(number),
        };
        // Charge the budget now, because many replies may arrive before the session's next batch.
        let held = self.buffered_len + queue.peer_replies_len() - before;
        budget.change(std::mem::replace(&mut self.buffered_len, held), held);
        self.reply_queue = Some(queue);
        is_awaited
    }

    /// Handles a failure to send the request with ticket `number`. Returns whether the session
    /// needs to be polled.
    pub fn on_send_failed(&mut self, number: u32) -> bool {
        self.with_reply_queue(|queue| queue.on_send_failed(number))
    }

    /// Handles the possible loss of requests to `member`. Returns whether the session needs to be
    /// polled.
    pub fn on_peer_lost(&mut self, member: Member) -> bool {
        self.with_reply_queue(|queue| queue.mark_lost(member))
    }

    fn with_reply_queue(&mut self, act: impl FnOnce(&mut ReplyQueue) -> bool) -> bool {
        self.reply_queue.as_mut().is_some_and(|queue| act(queue))
    }
}
