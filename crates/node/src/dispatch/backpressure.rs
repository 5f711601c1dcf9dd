//! What connections hold after a turn, and those that wait until others hold less ([`crate::buffer_budget`]).

use ringhold_types::time::Now;

use super::RequestBatch;
use crate::buffer_budget::FREE_LEN_MAX;
use crate::session::reply_queue::ReplyQueue;
use crate::session::{Disposition, ProtocolState, Session};
use crate::state::NodeState;

impl RequestBatch {
    /// Has a request that finds no room for its answer wait: until others hold less, or it goes first. One that has waited
    /// in vain is given up with its connection. One that has done a part goes on in the next turn.
    pub(super) fn put_off(&mut self, session: &mut Session, node: &NodeState, now: Now) {
        let is_begun =
            matches!(&session.speaks, ProtocolState::Resp(resp) if resp.listing.is_some());
        if is_begun || session.may_exceed(node) {
            session.has_work = true;
        } else if !session.waits_in_vain(node, now) {
            session.is_paused = true;
        } else if session.backlog.is_some() {
            // Who reads replies in their order would take it for that of an earlier request.
            session.fate = Disposition::Close;
        } else {
            session.give_up(node, &mut self.output);
        }
        session.is_put_off = false;
    }
}

/// Accounts for what the connection holds. Replies that wait cannot be made again: when even what is spared for them is used
/// up, the connection closes. Answers of other members had room when they came.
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
