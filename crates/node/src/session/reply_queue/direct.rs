//! The common case of forwarding: a request for one slot, sent once and answered by the primary.
//!
//! Such a *direct* request allocates nothing. Its frame, and later its reply, are ranges of one
//! buffer per queue. Any other event turns it into a [`Scatter`], which handles all failures.
//!
//! A request for the slot of the write just before it is *chained*: it is sent without waiting, and
//! the primary refuses it unless it has executed that write. A refused request is sent again once
//! the earlier ones of its chain have finished. Nothing is chained to a read, which may be
//! repeated, or to a write that returns a value, whose reply cannot be discarded.
//!
//! Invariant: all unanswered direct requests were routed by the same map.

use std::ops::Range;

use ringhold_request::forward_frame::{ForwardedRequest, Frame, connection_and_number_of, unchain};
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::{Dependency, Part, PendingReply, Reply, ReplyQueue, Route, Scatter};
use crate::routing::merge::Merge;
use crate::routing::split::Kind;

/// How long the first replies of a pipeline wait for the rest, so that one system call sends all.
pub(super) const GATHER_TIME_MAX: Duration = Duration::from_millis(5);
/// Unused bytes that the buffer may have in addition to as many as are in use.
const SLACK_LEN: usize = 16 * 1024;
/// No request is chained once a queue has this many, because a refused chain is resent one by one.
const CHAIN_LEN_MAX: usize = 256;
const FILTER_WORDS: usize = 16;

/// The destination of a direct request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    pub(crate) primary: Member,
    pub(crate) slot: Slot,
    pub(crate) kind: Kind,
}

#[derive(Debug)]
pub(crate) struct Direct {
    target: Target,
    pub(super) is_answered: bool,
    /// The frame or, once it is answered, the reply.
    pub(super) bytes: Range<usize>,
}

/// The state that the direct requests of a queue share.
#[derive(Debug, Default)]
pub(super) struct Directs {
    pub(super) buffer: Vec<u8>,
    pub(super) count: usize,
    unanswered_count: usize,
    map: MapIdx,
    /// Has a bit set for the slot of each unanswered request, and possibly others.
    slot_filter: [u64; FILTER_WORDS],
}

fn filter_position(slot: Slot) -> (usize, u64) {
    (slot.index() / 64 % FILTER_WORDS, 1 << (slot.index() % 64))
}

impl Reply {
    fn unanswered(&self) -> Option<&Direct> {
        let Dependency::Direct(direct) = &self.pending_reply.dependency else { return None };
        (!direct.is_answered).then_some(direct)
    }
}

impl ReplyQueue {
    /// Appends a request that map `map` has routed, and returns the frame that the caller must
    /// send.
    #[inline]
    pub(crate) fn push_direct(
        &mut self,
        request: ForwardedRequest<'_>,
        target: Target,
        map: MapIdx,
        now: Instant,
    ) -> &[u8] {
        self.follow_map(map);
        let directs = &mut self.directs;
        if directs.unanswered_count == 0 {
            directs.slot_filter.fill(0);
        }
        let (word, bit) = filter_position(target.slot);
        directs.slot_filter[word] |= bit;
        directs.count += 1;
        directs.unanswered_count += 1;
        let start = directs.buffer.len();
        Frame::ForwardedRequest(request).encode(&mut directs.buffer);
        let direct = Direct { target, is_answered: false, bytes: start..directs.buffer.len() };
        let (_, number) = connection_and_number_of(request.ticket);
        self.push(PendingReply::new(number, Dependency::Direct(direct)), &[], &[], 0, now);
        &self.directs.buffer[start..]
    }

    /// Returns whether a direct request for `slot` is unanswered.
    #[inline]
    pub(super) fn awaits_slot(&self, slot: Slot) -> bool {
        let (word, bit) = filter_position(slot);
        self.directs.unanswered_count > 0
            && self.directs.slot_filter[word] & bit != 0
            && self
                .replies
                .iter()
                .rev()
                .filter_map(Reply::unanswered)
                .any(|it| it.target.slot == slot)
    }

    /// Returns whether a request for `slot` with ticket `number` can be chained to the last entry.
    pub(crate) fn may_chain(&self, slot: Slot, number: u32) -> bool {
        let last = self.replies.back().filter(|it| it.ticket_next() == number);
        self.directs.count < CHAIN_LEN_MAX
            && last
                .and_then(Reply::unanswered)
                .is_some_and(|it| it.target.slot == slot && it.target.kind == Kind::Write)
    }

    /// Stores the reply for ticket `number`. Returns false unless a direct request awaits it.
    #[inline]
    pub(super) fn answer_direct(&mut self, number: u32, bytes: &[u8]) -> bool {
        let start = self.directs.buffer.len();
        let Some((reply, _)) = self.find(number) else { return false };
        let Dependency::Direct(direct) = &mut reply.pending_reply.dependency else { return false };
        (direct.is_answered, direct.bytes) = (true, start..start + bytes.len());
        self.frames_len -= std::mem::take(&mut reply.buffered_len);
        self.directs.buffer.extend_from_slice(bytes);
        self.directs.unanswered_count -= 1;
        self.peer_replies_len += bytes.len();
        true
    }

    /// Turns entry `at` into a [`Scatter`] if it is an unanswered direct request.
    pub(super) fn promote(&mut self, at: usize) {
        let Some(reply) = self.replies.get_mut(at) else { return };
        let Some(Direct { target, bytes, .. }) = reply.unanswered() else { return };
        let mut frame = self.directs.buffer[bytes.clone()].to_vec();
        let is_chained = unchain(&mut frame);
        let part = Part::new(frame, Route::Slot(target.slot), target.kind != Kind::Read);
        let mut parts = Scatter::new(vec![part.sent(target.primary, reply.since)], Merge::One);
        parts.is_chained = is_chained;
        reply.pending_reply.dependency = Dependency::Peers(Box::new(parts));
        self.directs.count -= 1;
        self.directs.unanswered_count -= 1;
        self.scatter_count += 1;
    }

    pub(super) fn promote_all(&mut self) {
        if self.directs.unanswered_count > 0 {
            (0..self.replies.len()).for_each(|at| self.promote(at));
        }
    }

    /// Promotes the requests of an earlier map, whose slots may have moved, even to this member.
    #[inline]
    pub(super) fn follow_map(&mut self, map: MapIdx) {
        if std::mem::replace(&mut self.directs.map, map) != map {
            self.promote_all();
        }
    }

    /// Returns until when the leading replies, which are ready, wait for direct requests that were
    /// read together with theirs.
    pub(crate) fn gathers_until(&self, now: Instant) -> Option<Instant> {
        let first = self.replies.front().filter(|it| self.directs.count > 0 && it.is_finished())?;
        let end = first.since.after(GATHER_TIME_MAX);
        let mut pipeline = self.replies.iter().take_while(|it| it.since == first.since);
        (now < end && !self.is_full() && pipeline.any(|it| !it.is_finished())).then_some(end)
    }

    /// Frees the space of released requests. A busy connection may never have an empty queue.
    pub(super) fn compact_directs(&mut self) {
        let directs = &mut self.directs;
        if directs.count == 0 {
            directs.buffer.clear();
            directs.buffer.shrink_to(SLACK_LEN);
        } else if directs.buffer.len() > 2 * (self.frames_len + self.peer_replies_len) + SLACK_LEN {
            let old = std::mem::take(&mut directs.buffer);
            directs.slot_filter.fill(0);
            for reply in &mut self.replies {
                if let Dependency::Direct(direct) = &mut reply.pending_reply.dependency {
                    let (start, (word, bit)) =
                        (directs.buffer.len(), filter_position(direct.target.slot));
                    directs.buffer.extend_from_slice(&old[direct.bytes.clone()]);
                    direct.bytes = start..directs.buffer.len();
                    directs.slot_filter[word] |= bit;
                }
            }
        }
    }
}
