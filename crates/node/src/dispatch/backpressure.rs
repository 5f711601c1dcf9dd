//! Charges connections to the [buffer budget](ringhold_request::buffer_budget) after a batch, and
//! defers requests while the budget is full.

use ringhold_request::buffer_budget::FREE_LEN_MAX;
use ringhold_types::time::Now;

use super::RequestBatch;
use crate::connection::Disposition;
use crate::forward::reply_queue::ReplyQueue;
use crate::session::{ProtocolState, Session};
use crate::state::NodeState;

impl RequestBatch {
    /// Handles a request that was deferred because its reply does not fit the buffer budget.
    ///
    /// The request waits until the budget has capacity or the connection gets priority. If the wait
    /// times out, the connection is closed. A partially executed request continues in the next
    /// batch.
    pub(super) fn defer(&mut self, session: &mut Session, node: &NodeState, now: Now) {
        let is_started =
            matches!(&session.protocol, ProtocolState::Resp(resp) if resp.long_read.is_some());
        if is_started || session.may_exceed(node) {
            session.has_work = true;
        } else if !session.has_budget_wait_timed_out(node, now) {
            session.is_paused = true;
        } else if session.reply_queue.is_some() {
            // Earlier replies are pending, so the client would attribute an error to the wrong
            // request.
            session.disposition = Disposition::Close;
        } else {
            session.abort_request(node, &mut self.output);
        }
        session.is_deferred = false;
    }
}

/// Charges the connection's buffered bytes to the buffer budget.
///
/// Queued local replies cannot be produced again, so the connection is closed if even the budget's
/// reserve is used up. Replies from peers do not count toward closing, because they were admitted
/// when they arrived.
pub(super) fn charge(session: &mut Session, node: &NodeState) {
    let buffered = session.leftover.len()
        + match &session.protocol {
            ProtocolState::Resp(resp) => resp.buffered_len(),
            ProtocolState::Http(_) => 0,
        }
        + session.reply_queue.as_ref().map_or(0, |queue| queue.buffered_len());
    let before = std::mem::replace(&mut session.buffered_len, buffered);
    if before > 0 || buffered > 0 {
        session.publish_buffer_usage(node);
    }
    node.buffer_budget.change(before, buffered);
    let is_long = |queue: &ReplyQueue| buffered - queue.peer_replies_len() > FREE_LEN_MAX;
    if session.reply_queue.as_deref().is_some_and(is_long) && node.buffer_budget.is_exhausted() {
        session.disposition = Disposition::Close;
    }
}
