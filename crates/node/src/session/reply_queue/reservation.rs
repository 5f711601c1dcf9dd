//! Room for long answers of other members, whose length is not known before they come.
//!
//! That of a read which finds none is dropped, and its request is put off like one for which the other member had no room. Such a request is
//! sent again when its reply is the next to leave and its client takes answers. Nothing overtakes it: later requests on its slot wait, as they do
//! for any that is with another member. See docs/decisions/0070-room-for-answers-between-nodes.md.

use ringhold_types::id::MapIdx;
use ringhold_types::time::{Duration, Instant};

use super::ReplyQueue;
use crate::buffer_budget::FREE_LEN_MAX;

/// The most bytes of answers to reads that a connection keeps behind the reply that leaves next.
pub(crate) const ANSWERS_LEN_MAX: usize = 8 * 1024 * 1024;
/// A request whose turn it is, and for whose answer there is no room for so long, is not served.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// What a long answer needs of the account of all connections ([`crate::buffer_budget`]) to be kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// Nothing: it is within what a connection has free, or is not waited for.
    Nothing,
    /// Room, or that its connection goes first: its reply leaves next.
    Next,
    /// Room.
    Room,
    /// More than its connection may keep.
    TooMuch,
    /// Room in what is spared for that which cannot wait: it cannot be asked for again.
    Spare,
}

/// Whose requests that were put off are sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resume {
    /// Those of the reply that leaves next.
    Next,
    /// Those of the last reply, which [must go on](Backlog::must_go_on) although none leaves.
    Last,
}

impl ReplyQueue {
    /// What an answer of `len` bytes needs that has come with this ticket, by `map`.
    pub(crate) fn claim(&mut self, number: u32, map: MapIdx, len: usize) -> Claim {
        let (is_first, answers_len) = (self.row_of(number) == Some(0), self.answers_len);
        let found = self.find(number);
        let parts = found.and_then(|(reply, part)| Some((reply.waiting.waits.others()?, part)));
        let Some((parts, part)) = parts else { return Claim::Nothing };
        // There is at most one that is spread, and nothing follows it.
        let is_next = is_first || parts.are_spread();
        match parts.claim(part, map) {
            Some(claim) => claim,
            None if is_next && parts.answered_len + len <= FREE_LEN_MAX => Claim::Nothing,
            None if is_next => Claim::Next,
            None if answers_len + len <= FREE_LEN_MAX => Claim::Nothing,
            None if answers_len + len <= ANSWERS_LEN_MAX => Claim::Room,
            None => Claim::TooMuch,
        }
    }

    /// The answer with this ticket was dropped, although its request cannot be put off. Whether the session is to be looked at.
    pub(crate) fn lose_answer(&mut self, number: u32) -> bool {
        let found = self.find(number);
        let parts = found.and_then(|(reply, part)| Some((reply.waiting.waits.others_mut()?, part)));
        parts.map(|(parts, part)| parts.lose_answer(part)).is_some()
    }

    /// Has requests that were put off sent with the next look, if there is room for their answers.
    #[inline]
    pub(crate) fn resume(&mut self, whose: Resume, now: Instant, has_room: impl FnOnce() -> bool) {
        if !self.has_put_off {
            return;
        }
        let reply = match whose {
            Resume::Next => self.replies.iter_mut().find(|reply| !reply.is_over()),
            Resume::Last => self.replies.back_mut(),
        };
        if let Some(reply) = reply
            && let Some(parts) = reply.waiting.waits.others_mut()
            && parts.are_put_off()
            && parts.resume(now, has_room)
        {
            reply.since = now;
        }
    }
}
