//! Limits the memory for long replies from other members, whose length is unknown until they
//! arrive.
//!
//! If there is no capacity for the reply to a read, the reply is discarded and the request is
//! deferred, as if the executing member had deferred it. The request is resent when its reply is
//! next in line and the client is reading replies. It cannot be overtaken, because later requests
//! for its slot wait as they do for any forwarded request. See docs/design/forwarding.md.

use ringhold_cluster::map::view::View;
use ringhold_types::id::MapIdx;
use ringhold_types::time::Instant;

use super::ReplyQueue;
use crate::forward::scatter::{Claim, Scatter};

/// Maximum bytes of read replies that a connection buffers behind the next reply to be sent.
pub(crate) const PEER_REPLIES_LEN_MAX: usize = 8 * 1024 * 1024;

/// Selects the entry whose deferred requests are resent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resume {
    /// The entry that is next in line.
    Next,
    /// The first entry that something which [must complete](ReplyQueue::must_complete) may depend
    /// on, even though no replies are being sent.
    Required,
}

impl ReplyQueue {
    /// Returns the claim for a reply of `len` bytes that arrived for ticket `number` under `map`.
    /// The connection may buffer `free_len` bytes without one.
    pub(crate) fn claim(&mut self, number: u32, map: MapIdx, len: usize, free_len: usize) -> Claim {
        if self.scatter_count == 0 && self.peer_replies_len + len <= free_len {
            return Claim::Nothing;
        }
        let is_first = self.replies.entry_idx_of(number) == Some(0);
        let peer_replies_len = self.peer_replies_len;
        let parts = self.find_scatter(number);
        let Some((parts, part)) = parts else { return Claim::Nothing };
        // A request that blocks later ones counts as next in line. There is at most one, and
        // nothing follows it.
        let is_next = is_first || parts.is_barrier;
        match parts.claim(part, map) {
            Some(claim) => claim,
            None if is_next && parts.replies_len + len <= free_len => Claim::Nothing,
            None if is_next => Claim::Next,
            None if peer_replies_len + len <= free_len => Claim::Nothing,
            None if peer_replies_len + len <= PEER_REPLIES_LEN_MAX => Claim::Budget,
            None => Claim::OverLimit,
        }
    }

    /// Records that the reply for ticket `number` was discarded although its request cannot be
    /// deferred. Returns whether the session needs to be polled.
    pub(crate) fn discard_reply(&mut self, number: u32) -> bool {
        let parts = self.find_scatter(number);
        parts.map(|(parts, part)| parts.discard_reply(part)).is_some()
    }

    /// Schedules deferred requests to be resent at the next poll, if there is capacity for their
    /// replies.
    #[inline]
    pub(crate) fn resume(
        &mut self,
        target: Resume,
        now: Instant,
        view: &View,
        has_capacity: impl FnOnce() -> bool,
    ) {
        if !self.has_deferred {
            return;
        }
        let reply = match target {
            Resume::Next => self.replies.iter_mut().find(|reply| !reply.is_finished()),
            Resume::Required => self.replies.iter_mut().find(|reply| {
                !reply.is_finished() && reply.scatter().is_some_and(Scatter::is_irrevocable)
            }),
        };
        if let Some(reply) = reply
            && let Some(parts) = reply.pending_reply.dependency.scatter_mut()
            && parts.has_deferred()
            && parts.resume(now, view, has_capacity)
        {
            reply.since = now;
        }
    }
}
