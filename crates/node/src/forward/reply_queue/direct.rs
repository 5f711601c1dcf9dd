//! The common case of a pending reply: a request for one slot that its primary executes at the
//! first attempt.
//!
//! Such a *direct* request allocates nothing. Its frame, and the reply of another member, are
//! ranges of one buffer per queue. A request that this member has executed keeps its frame as well,
//! in case the member is deposed before the commit. Any other event turns a direct request into a
//! [`Scatter`], which handles all failures.
//!
//! Invariant: all direct requests that await another member were routed by the same map.

use std::ops::Range;

use ringhold_request::forward_frame::RequestMode;
use ringhold_request::forward_frame::{
    ForwardedRequest, Frame, Sequence, add_sequence, connection_and_number_of, make_plain,
};
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::{Dependency, PendingReply, Reply, ReplyQueue};
use crate::forward::merge::Merge;
use crate::forward::scatter::{Part, Scatter, number_of};
use crate::forward::slot_order::{Predecessor, WrittenSlots};
use crate::forward::split::Route;
use crate::forward::split::keys::Readers;
use crate::input::footprint::Kind;

/// How long the first replies of a pipeline wait for the rest, so that one system call sends all.
pub(super) const GATHER_TIME_MAX: Duration = Duration::from_millis(5);
/// Unused bytes that the buffer may have in addition to as many as are in use.
const SLACK_LEN: usize = 16 * 1024;

/// The destination of a direct request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    /// The primary, or the backup that gets a [`RequestMode::Nearest`].
    pub(crate) primary: Member,
    pub(crate) slot: Slot,
    pub(crate) kind: Kind,
    /// Whether the primary keeps a completion record.
    pub(crate) is_recorded: bool,
    /// The map that has routed the request.
    pub(crate) map: MapIdx,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Another member has the request.
    Sent,
    /// Its reply is in the buffer.
    Answered,
    /// This member has executed the request, and the reply is in the queue's text.
    Committing,
    Committed,
}

#[derive(Debug)]
pub(crate) struct Direct {
    pub(super) target: Target,
    pub(super) stage: Stage,
    /// Whether it is an unrecorded read behind other requests for its slot. It starts over if one
    /// of those does, even if it has its reply.
    pub(super) is_provisional: bool,
    readers: Readers,
    /// Empty once the request cannot be sent again.
    pub(super) frame: Range<usize>,
    pub(super) reply: Range<usize>,
}

impl Direct {
    pub(super) fn is_finished(&self) -> bool {
        matches!(self.stage, Stage::Answered | Stage::Committed)
    }

    pub(super) fn is_repeatable(&self) -> bool {
        self.target.kind == Kind::Read && !self.target.is_recorded
    }

    /// Returns what the request with `ticket` is to later ones for its slot, if it is unfinished.
    pub(super) fn predecessor(&self, ticket: u32, number_next: u64) -> Predecessor {
        if self.target.is_recorded {
            Predecessor::Recorded(number_of(ticket, number_next))
        } else if self.is_repeatable() && self.readers == Readers::Primaries {
            Predecessor::Reads
        } else {
            Predecessor::Blocked
        }
    }
}

/// The state that the direct requests of a queue share.
#[derive(Debug, Default)]
pub(super) struct Directs {
    pub(super) buffer: Vec<u8>,
    pub(super) count: usize,
    sent_count: usize,
    committing_count: usize,
    /// Number of those that are unrecorded reads.
    committing_read_count: usize,
    map: MapIdx,
    /// Includes the slots of the unfinished writes other than enqueues.
    written: WrittenSlots,
}

impl Directs {
    /// Counts a new request, whose frame is at the end of the buffer from `start` on.
    #[inline]
    fn add(&mut self, target: Target, stage: Stage, start: usize) -> Direct {
        if !self.has_unfinished() {
            self.written = WrittenSlots::None;
        }
        self.note(target);
        let frame = start..self.buffer.len();
        let direct = Direct {
            target,
            stage,
            is_provisional: false,
            readers: Readers::Primaries,
            frame,
            reply: 0..0,
        };
        self.count += 1;
        self.sent_count += usize::from(stage == Stage::Sent);
        if stage == Stage::Committing {
            self.committing_count += 1;
            self.committing_read_count += usize::from(direct.is_repeatable());
        }
        direct
    }

    #[inline]
    fn note(&mut self, Target { slot, kind, .. }: Target) {
        if matches!(kind, Kind::Write | Kind::WriteReturningValue) {
            self.written.add(slot);
        }
    }

    /// Takes a request that leaves its stage out of the counts.
    #[inline]
    fn finish(&mut self, direct: &Direct) {
        self.sent_count -= usize::from(direct.stage == Stage::Sent);
        if direct.stage == Stage::Committing {
            self.committing_count -= 1;
            self.committing_read_count -= usize::from(direct.is_repeatable());
        }
    }

    #[inline]
    fn has_unfinished(&self) -> bool {
        self.sent_count + self.committing_count > 0
    }
}

impl Reply {
    pub(super) fn direct(&self) -> Option<&Direct> {
        let Dependency::Direct(direct) = &self.pending_reply.dependency else { return None };
        Some(direct)
    }
}

impl ReplyQueue {
    /// Appends a request for another member, and returns the frame that the caller must send.
    #[inline]
    pub(crate) fn push_direct(
        &mut self,
        request: ForwardedRequest<'_>,
        target: Target,
        sequence: Option<Sequence>,
        now: Instant,
    ) -> &[u8] {
        self.follow_map(target.map);
        let start = self.directs.buffer.len();
        Frame::ForwardedRequest(request).encode(&mut self.directs.buffer);
        let mut direct = self.directs.add(target, Stage::Sent, start);
        if let Some(sequence) = sequence {
            add_sequence(&mut self.directs.buffer, start, sequence);
            direct.is_provisional = !target.is_recorded;
        } else if request.mode == RequestMode::Nearest {
            direct.readers = Readers::Nearest;
        }
        let (_, number) = connection_and_number_of(request.ticket);
        self.push(PendingReply::new(number, Dependency::Direct(direct)), &[], &[], 0, now);
        &self.directs.buffer[start..]
    }

    /// Keeps the frame, which `encode` appends, of a request that this member has executed. The
    /// caller must push the returned dependency at once.
    #[inline]
    pub(crate) fn keep_local(
        &mut self,
        target: Target,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Dependency {
        let start = self.directs.buffer.len();
        encode(&mut self.directs.buffer);
        Dependency::Direct(self.directs.add(target, Stage::Committing, start))
    }

    /// Returns what precedes a new request for `slot`.
    #[inline]
    pub(crate) fn predecessor(&self, slot: Slot, number_next: u64) -> Predecessor {
        if self.scatter_count == 0 && !self.directs.has_unfinished() {
            return Predecessor::Clear;
        }
        let predecessor_of = |reply: &Reply| match &reply.pending_reply.dependency {
            Dependency::Direct(direct) if direct.target.slot == slot => {
                let is_open = direct.is_provisional || !direct.is_finished();
                is_open.then(|| direct.predecessor(reply.pending_reply.first_ticket, number_next))
            }
            Dependency::Peers(parts) => parts.predecessor(slot, number_next),
            Dependency::Direct(_)
            | Dependency::EarlierReplies
            | Dependency::Commits { .. }
            | Dependency::Writes { .. } => None,
        };
        self.find_in_slot(slot, predecessor_of).unwrap_or_default()
    }

    /// Returns whether a new request of `kind` would overtake a direct one if this member executed
    /// it now.
    #[inline]
    pub(crate) fn would_overtake_direct(&self, slot: Slot, kind: Kind) -> bool {
        // A local read is repeated if this member is deposed, and must not see a later write then.
        let awaits_read = kind != Kind::Read && self.directs.committing_read_count > 0;
        let is_ahead = |direct: &Direct| match direct.stage {
            _ if direct.target.slot != slot => false,
            Stage::Sent => true,
            Stage::Committing => awaits_read && direct.is_repeatable(),
            Stage::Answered | Stage::Committed => false,
        };
        let may_be_ahead = self.directs.sent_count > 0 && self.index.may_have_forwarded(slot)
            || awaits_read && self.index.may_have_local_read(slot);
        may_be_ahead && self.find_in_slot(slot, |it| is_ahead(it.direct()?).then_some(())).is_some()
    }

    /// Returns whether a plain write to a slot of this member must leave the fast path.
    #[inline]
    pub(crate) fn may_block_write(&self, slot: Slot) -> bool {
        self.may_block()
            || self.directs.committing_read_count > 0
                && self.would_overtake_direct(slot, Kind::Write)
    }

    /// Returns whether a new enqueue in `slot` may have to wait for an earlier write.
    pub(crate) fn may_await_data(&self, slot: Slot) -> bool {
        self.directs.has_unfinished() && self.directs.written.has_other_than(slot)
            || self.scatter_count > 0 && self.scatter().any(|it| it.writes_other_than(slot))
    }

    /// Stores the reply for ticket `number`. Returns false unless a direct request awaits it.
    #[inline]
    pub(super) fn answer_direct(&mut self, number: u32, bytes: &[u8]) -> bool {
        let Some(at) = self.replies.position_of(number) else { return false };
        let reply = &mut self.replies[at];
        let directs = &mut self.directs;
        let Dependency::Direct(direct @ Direct { stage: Stage::Sent, .. }) =
            &mut reply.pending_reply.dependency
        else {
            return false;
        };
        directs.finish(direct);
        let start = directs.buffer.len();
        (direct.stage, direct.reply) = (Stage::Answered, start..start + bytes.len());
        if !direct.is_provisional {
            direct.frame = 0..0;
            self.frames_len -= std::mem::take(&mut reply.buffered_len);
        }
        directs.buffer.extend_from_slice(bytes);
        self.peer_replies_len += bytes.len();
        true
    }

    /// Marks entry `at` as committed, which is a request that this member has executed.
    #[inline]
    pub(super) fn commit_direct(&mut self, at: usize) {
        if let Dependency::Direct(direct) = &mut self.replies[at].pending_reply.dependency {
            self.directs.finish(direct);
            direct.stage = Stage::Committed;
        }
    }

    /// Turns entry `at` into a [`Scatter`] if it is a direct request that may be sent again. A
    /// reply that it has is discarded.
    pub(super) fn promote(&mut self, at: usize) -> Option<&mut Scatter> {
        let reply = self.replies.get_mut(at)?;
        let direct = reply.direct().filter(|it| !it.is_finished() || it.is_provisional)?;
        let Target { primary, slot, kind, is_recorded, map } = direct.target;
        let directs = &mut self.directs;
        let mut frame = directs.buffer[direct.frame.clone()].to_vec();
        make_plain(&mut frame);
        let mut part = Part::new(frame, Route::Slot(slot), kind);
        part.readers = direct.readers;
        let part = part.sent(primary, reply.since, is_recorded.then_some(map));
        directs.finish(direct);
        directs.count -= 1;
        self.peer_replies_len -= direct.reply.len();
        self.scatter_count += 1;
        self.index.note_forwarded(slot);
        let mut parts = Scatter::new(vec![part], Merge::One);
        parts.routed_under = Some(map);
        reply.pending_reply.dependency = Dependency::Peers(parts.into());
        reply.pending_reply.dependency.scatter_mut()
    }

    /// Promotes entry `at` if it awaits another member.
    pub(super) fn promote_sent(&mut self, at: usize) {
        if self.replies.get(at).and_then(Reply::direct).is_some_and(|it| it.stage == Stage::Sent) {
            self.promote(at);
        }
    }

    pub(super) fn promote_all_sent(&mut self) {
        if self.directs.sent_count > 0 {
            (0..self.replies.len()).for_each(|at| self.promote_sent(at));
        }
    }

    /// Promotes the requests of an earlier map, whose slots may have moved, even to this member.
    #[inline]
    pub(super) fn follow_map(&mut self, map: MapIdx) {
        if std::mem::replace(&mut self.directs.map, map) != map {
            self.promote_all_sent();
        }
    }

    /// Returns until when the leading replies, which are ready, wait for the requests that were
    /// read together with theirs.
    pub(crate) fn gathers_until(&self, now: Instant) -> Option<Instant> {
        let first = self.replies.front().filter(|it| it.is_finished())?;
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
            directs.written = WrittenSlots::None;
            for reply in &mut *self.replies {
                let Dependency::Direct(direct) = &mut reply.pending_reply.dependency else {
                    continue;
                };
                for range in [&mut direct.frame, &mut direct.reply] {
                    let start = directs.buffer.len();
                    directs.buffer.extend_from_slice(&old[range.clone()]);
                    *range = start..directs.buffer.len();
                }
                directs.note(direct.target);
            }
        }
    }
}
