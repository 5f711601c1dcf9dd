//! Charges connections to the [buffer budget](crate::buffer_budget) after a batch, and defers
//! requests while the budget is full.

use ringhold_types::time::Now;

use super::RequestBatch;
use crate::buffer_budget::FREE_LEN_MAX;
use crate::session::reply_queue::ReplyQueue;
use crate::session::{Disposition, ProtocolState, Session};
use crate::state::NodeState;

impl RequestBatch {
    /// Handles a request that was deferred because its reply does not fit the buffer budget.
    ///
    /// The request waits until the budget has capacity or the connection gets priority. If the wait
    /// times out, the connection is closed. A partially executed request continues in the next
    /// batch.
    pub(super) fn put_off(&mut self, session: &mut Session, node: &NodeState, now: Now) {
        let is_begun =
            matches!(&session.speaks, ProtocolState::Resp(resp) if resp.listing.is_some());
        if is_begun || session.may_exceed(node) {
            session.has_work = true;
        } else if !session.waits_in_vain(node, now) {
            session.is_paused = true;
        } else if session.backlog.is_some() {
            // Earlier replies are pending, so the client would attribute an error to the wrong
            // request.
            session.fate = Disposition::Close;
        } else {
            session.give_up(node, &mut self.output);
        }
        session.is_put_off = false;
    }
}

/// Charges the connection's buffered bytes to the buffer budget.
///
/// Queued local replies cannot be produced again, so the connection is closed if even the budget's
/// reserve is used up. Replies from peers do not count toward closing, because they were admitted
/// when they arrived.
pub(super) fn charge(session: &mut Session, node: &NodeState) {
    let held = session.leftover.len()
        + match &session.speaks {
            ProtocolState::Resp(resp) => resp.held_len(),
            ProtocolState::Http(_) => 0,
        }
        + session.backlog.as_ref().map_or(0, |backlog| backlog.held_len());
    let before = std::mem::replace(&mut session.held, held);
    if before > 0 || held > 0 {
        session.tell_held(node);
    }
    node.held.change(before, held);
    let is_long = |backlog: &ReplyQueue| held - backlog.answers_len() > FREE_LEN_MAX;
    if session.backlog.as_deref().is_some_and(is_long) && node.held.is_spent() {
        session.fate = Disposition::Close;
    }
}
