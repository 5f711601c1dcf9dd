//! Keeps a connection's pending replies in request order.
//!
//! A reply waits until the state that it reveals is committed (section 6.1 of
//! docs/design/replication.md), or until the members that execute its request have replied. Later
//! replies wait behind it. Each awaited event has a ticket, a number that the worker issues
//! sequentially.
//!
//! A run of short replies that each wait for one event, as those of pipelined publishes do, is
//! stored as one entry. Its replies are released as if they were separate.
//!
//! Limits: a connection with [`REPLIES_MAX`] queued replies, [`SCATTERS_MAX`] that are not
//! [direct], or [`TEXT_LEN_MAX`] bytes of them executes no more requests until some have been
//! released. [`reservation`] limits the replies from
//! other members.

pub(crate) mod direct;
mod entries;
mod index;
mod open;
pub(crate) mod pool;
pub(crate) mod reservation;
mod sending;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::Range;

use ringhold_cluster::replication::Release;
use ringhold_request::error::Fault;
use ringhold_request::forward_frame::Outcome;
use ringhold_request::output::{Insert, Output};
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;
use ringhold_wire::memcache::encode::Envelope;

use self::direct::{Direct, Directs, Stage};
use self::entries::Entries;
use self::index::SlotIndex;
use self::reservation::PEER_REPLIES_LEN_MAX;
use super::faults::ReplyFormatter;
use super::scatter::Scatter;
use super::slot_order::RECORDED_READ_LEN_MAX;
use crate::input::footprint::Kind;
use crate::memcache;

/// Maximum number of queued replies per connection.
const REPLIES_MAX: usize = 4096;
/// Maximum number of those that are not direct. Each poll visits all of them.
const SCATTERS_MAX: usize = 256;
/// Maximum bytes of queued replies per connection, not counting its latest batch.
const TEXT_LEN_MAX: usize = 1024 * 1024;
/// Bytes of capacity for replies that a queue keeps when it holds none.
const TEXT_CAPACITY_KEPT: usize = 4000;
/// Maximum bytes of forwarded requests per connection, not counting the latest request.
const FRAMES_LEN_MAX: usize = 8 * 1024 * 1024;

/// The event that a reply waits for.
#[derive(Debug)]
pub(crate) enum Dependency {
    /// Only the release of earlier replies.
    EarlierReplies,
    /// The commit of one or more operations, with one ticket each.
    Commits {
        /// Number of operations not yet committed.
        remaining: u32,
        /// Whether the request may have changed data.
        is_write: bool,
    },
    /// The commits of consecutive writes whose replies have the same length, with one ticket each.
    Writes {
        /// Number of writes, at most [`WRITES_MAX`].
        count: u32,
        /// Bit mask of the uncommitted writes. The lowest bit is the first write.
        missing: u64,
    },
    /// Replies from other members, with one ticket per part.
    Peers(Box<Scatter>),
    /// The reply of one primary, or a commit on this member, with one ticket.
    Direct(Direct),
}

impl Dependency {
    /// Returns the number of tickets that the entry uses.
    pub(crate) fn tickets(&self) -> u32 {
        match self {
            Self::EarlierReplies => 0,
            Self::Commits { remaining, .. } => *remaining,
            Self::Writes { count, .. } => *count,
            Self::Peers(parts) => parts.tickets(),
            Self::Direct(_) => 1,
        }
    }

    /// Returns the number of client replies in the entry.
    pub(crate) fn replies(&self) -> usize {
        if let Self::Writes { count, .. } = self { *count as usize } else { 1 }
    }

    fn scatter(&self) -> Option<&Scatter> {
        if let Self::Peers(parts) = self { Some(parts) } else { None }
    }

    fn scatter_mut(&mut self) -> Option<&mut Scatter> {
        if let Self::Peers(parts) = self { Some(parts) } else { None }
    }

    fn buffered_len(&self) -> usize {
        match self {
            Self::EarlierReplies | Self::Writes { .. } | Self::Commits { .. } => 0,
            Self::Peers(parts) => parts.buffered_len(),
            Self::Direct(direct) => direct.frame.len(),
        }
    }
}

/// Maximum number of write replies in one queue entry.
const WRITES_MAX: u32 = u64::BITS;

/// Indicates which replies an event has made ready to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// No additional replies.
    Nothing,
    /// Some replies of a run of writes. The others should follow shortly, and sending them together
    /// is cheaper.
    Some,
    /// An entry has completed, so send all replies that are ready.
    All,
}

/// The metadata of a pending reply.
#[derive(Debug)]
pub(crate) struct PendingReply {
    /// The first of its ticket numbers.
    pub(crate) first_ticket: u32,
    pub(crate) dependency: Dependency,
    /// Whether the client has turned replies off.
    pub(crate) is_suppressed: bool,
    /// Whether the request is an HTTP `HEAD`, whose response has no body.
    pub(crate) is_head: bool,
    /// For a memcached client, the form in which a failure is reported.
    pub(crate) envelope: Option<Envelope>,
}

impl PendingReply {
    fn new(first_ticket: u32, dependency: Dependency) -> Self {
        Self { first_ticket, dependency, is_suppressed: false, is_head: false, envelope: None }
    }

    /// Creates the entry for a write that waits for one commit.
    pub(crate) fn of_write(first: u32) -> Self {
        Self::new(first, Dependency::Writes { count: 1, missing: 1 })
    }

    /// Extends a run of write replies, `len` bytes in total, by a reply of `next` bytes. The new
    /// write must directly follow the run and have the next ticket.
    ///
    /// Returns false if the reply needs its own entry, because its length differs or the run is
    /// full.
    pub(crate) fn join(&mut self, len: usize, next: usize) -> bool {
        let Dependency::Writes { count, missing } = &mut self.dependency else { return false };
        if *count >= WRITES_MAX || next * *count as usize != len {
            return false;
        }
        *missing |= 1 << *count;
        *count += 1;
        true
    }
}

#[derive(Debug)]
struct Reply {
    pending_reply: PendingReply,
    tickets: u32,
    fault: Option<Fault>,
    since: Instant,
    /// Bytes retained for resending the request.
    buffered_len: usize,
    /// Number of bytes that the reply occupies in the queue's `text`.
    len: usize,
    /// The reply's large values, with offsets relative to its first byte.
    inserts: Vec<Insert>,
}

impl Reply {
    fn scatter(&self) -> Option<&Scatter> {
        self.pending_reply.dependency.scatter()
    }

    /// Returns the first ticket number after those of this entry.
    fn ticket_next(&self) -> u32 {
        self.pending_reply.first_ticket.wrapping_add(self.tickets)
    }

    /// Removes the leading committed writes from a partially committed run. Returns their number
    /// and the total length of their replies.
    fn take_committed_prefix(&mut self) -> Option<(u32, usize)> {
        let Dependency::Writes { count, missing } = &mut self.pending_reply.dependency else {
            return None;
        };
        let done = missing.trailing_zeros();
        if self.fault.is_some() || done == 0 || done >= *count {
            return None;
        }
        let len = self.len / *count as usize * done as usize;
        *count -= done;
        *missing >>= done;
        self.pending_reply.first_ticket = self.pending_reply.first_ticket.wrapping_add(done);
        self.tickets -= done;
        self.len -= len;
        Some((done, len))
    }

    /// Returns whether the reply can be sent once the earlier replies have been.
    fn is_finished(&self) -> bool {
        self.fault.is_some()
            || match &self.pending_reply.dependency {
                Dependency::EarlierReplies => true,
                Dependency::Commits { remaining, .. } => *remaining == 0,
                Dependency::Writes { missing, .. } => *missing == 0,
                Dependency::Peers(parts) => parts.is_finished(),
                Dependency::Direct(direct) => direct.is_finished(),
            }
    }
}

/// The pending replies of one connection, oldest first.
#[derive(Debug, Default)]
pub(crate) struct ReplyQueue {
    replies: Entries,
    text: VecDeque<u8>,
    /// Number of client replies in all entries.
    count: usize,
    /// Number of [`Dependency::Peers`] entries.
    scatter_count: usize,
    directs: Directs,
    index: SlotIndex,
    /// Bytes of requests retained for resending.
    frames_len: usize,
    /// Bytes of replies received from other members.
    peer_replies_len: usize,
    /// Whether any request has been deferred since the queue was last empty.
    has_deferred: bool,
    /// The failure of a key in a memcached `get`, until the session takes it.
    pub(crate) list_error: Option<Vec<u8>>,
}

impl ReplyQueue {
    /// Returns whether the queue has reached a limit, so that the connection must wait until
    /// replies have been released.
    pub(crate) fn is_full(&self) -> bool {
        self.count >= REPLIES_MAX
            || self.scatter_count >= SCATTERS_MAX
            || self.text.len() >= TEXT_LEN_MAX
            || self.frames_len >= FRAMES_LEN_MAX
            || self.peer_replies_len >= PEER_REPLIES_LEN_MAX
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }

    /// Returns the first ticket of the oldest entry.
    pub(crate) fn oldest_ticket(&self) -> Option<u32> {
        self.replies.front().map(|reply| reply.pending_reply.first_ticket)
    }

    /// Returns the memory that the queue uses, in bytes.
    pub(crate) fn buffered_len(&self) -> usize {
        self.text.len() + self.frames_len + self.peer_replies_len
    }

    /// Returns the bytes of requests retained for resending.
    pub(crate) fn frames_len(&self) -> usize {
        self.frames_len
    }

    /// Returns the bytes of buffered replies from other members.
    pub(crate) fn peer_replies_len(&self) -> usize {
        self.peer_replies_len
    }

    /// Returns whether a request has been deferred, or a read has been too long to be recorded,
    /// since the queue was last empty.
    pub(crate) fn has_deferred(&self) -> bool {
        self.has_deferred
    }

    /// Returns whether any entry is a request that was forwarded, or may yet be.
    #[inline]
    pub(crate) fn has_forwarded(&self) -> bool {
        self.scatter_count + self.directs.count > 0
    }

    /// Returns whether a new request must check its ordering against the queue, which rules out the
    /// fast path. Direct requests do not: their slots are not local under the current map.
    #[inline]
    pub(crate) fn may_block(&self) -> bool {
        self.scatter_count > 0 || self.is_full()
    }

    fn scatter(&self) -> impl Iterator<Item = &Scatter> {
        let pending = self.replies.iter().filter(|reply| !reply.is_finished());
        pending.filter_map(|reply| reply.pending_reply.dependency.scatter())
    }

    /// Returns whether this member may not execute a new request of `kind` on `slots` now, because
    /// it would overtake an earlier one.
    pub(crate) fn would_overtake(&self, slots: &[Slot], kind: Kind) -> bool {
        let is_ahead = |&slot: &Slot| {
            let open_part = |it: &Reply| it.scatter()?.has_open(slot).then_some(());
            self.scatter_count > 0
                && self.index.may_have_forwarded(slot)
                && self.find_in_slot(slot, open_part).is_some()
                || self.would_overtake_direct(slot, kind)
                || kind == Kind::Enqueue && self.may_await_data(slot)
        };
        slots.iter().any(is_ahead)
    }

    /// Returns whether a request is in flight that blocks all later ones.
    pub(crate) fn has_barrier(&self) -> bool {
        let mut scatters = self.replies.iter().rev().filter(|reply| reply.scatter().is_some());
        let is_blocking =
            |it: &Reply| !it.is_finished() && it.scatter().is_some_and(|it| it.is_barrier);
        self.index.unlisted_count > 0 && scatters.next().is_some_and(is_blocking)
    }

    /// Returns whether a multi-step command, a program or a split write is in progress.
    pub(crate) fn must_complete(&self) -> bool {
        let is_open = |reply: &Reply| {
            reply.scatter().is_some_and(|parts| {
                let has_begun = parts.is_barrier && parts.has_writes()
                    || parts.is_split_write() && parts.has_begun();
                parts.is_round() || !reply.is_finished() && has_begun
            })
        };
        self.scatter_count > 0 && self.replies.iter().any(is_open)
    }

    /// Appends reply bytes that wait only for earlier replies.
    #[inline]
    pub(crate) fn push_ready(&mut self, bytes: &[u8], inserts: &[Insert], at: usize, now: Instant) {
        if !bytes.is_empty() || !inserts.is_empty() {
            let first = self.replies.back().map_or(0, Reply::ticket_next);
            let dependency = Dependency::EarlierReplies;
            let pending_reply = PendingReply::new(first, dependency);
            self.push(pending_reply, bytes, inserts, at, now);
        }
    }

    /// Appends a pending reply. `at` is the offset of `bytes` in the batch's output, to which the
    /// offsets in `inserts` are relative.
    #[inline]
    pub(crate) fn push(
        &mut self,
        pending_reply: PendingReply,
        bytes: &[u8],
        inserts: &[Insert],
        at: usize,
        now: Instant,
    ) {
        if self.replies.len() == 1
            && let Some(only) = self.replies.front_mut().filter(|only| only.tickets == 0)
        {
            // Tickets are counted from the first entry, and this one was queued without a ticket to
            // start from.
            only.pending_reply.first_ticket = pending_reply.first_ticket;
        }
        if !bytes.is_empty() {
            self.text.extend(bytes);
        }
        self.count += pending_reply.dependency.replies();
        self.scatter_count += usize::from(pending_reply.dependency.scatter().is_some());
        self.index.add(pending_reply.first_ticket, &pending_reply.dependency);
        let buffered_len = pending_reply.dependency.buffered_len();
        self.frames_len += buffered_len;
        let inserts = inserts.iter().cloned();
        self.replies.push_back(Reply {
            tickets: pending_reply.dependency.tickets(),
            pending_reply,
            fault: None,
            since: now,
            buffered_len,
            len: bytes.len(),
            inserts: inserts.map(|insert| Insert { at: insert.at - at, ..insert }).collect(),
        });
    }

    /// Returns the forwarded request with ticket `number`, and its part. Promotes a direct one.
    fn find_scatter(&mut self, number: u32) -> Option<(&mut Scatter, usize)> {
        self.promote_sent(self.replies.entry_idx_of(number)?);
        let (reply, part) = self.replies.find(number)?;
        Some((reply.pending_reply.dependency.scatter_mut()?, part))
    }

    /// Handles the outcome of the commit with ticket `number`. Returns whether this made replies or
    /// a retry ready to send.
    pub(crate) fn release(&mut self, number: u32, release: Release) -> Progress {
        if let Some(at) = self.replies.position_of(number)
            && self.replies[at].direct().is_some_and(|it| it.stage == Stage::Committing)
        {
            match release {
                Release::Done => self.commit_direct(at),
                Release::InDoubt | Release::NotExecuted => {
                    self.promote(at).into_iter().for_each(|parts| parts.discard_reply(0));
                }
            }
            return Progress::All;
        }
        let Some((reply, part)) = self.replies.find(number) else { return Progress::Nothing };
        if let Dependency::Writes { missing, .. } = &mut reply.pending_reply.dependency {
            if release == Release::Done {
                *missing &= !(1 << part);
                return match *missing {
                    0 => Progress::All,
                    remaining if remaining & 1 == 0 => Progress::Some,
                    _ => Progress::Nothing,
                };
            }
            if let Some(at) = self.replies.entry_idx_of(number) {
                self.split_writes(at);
            }
        }
        match self.release_one(number, release) {
            true => Progress::All,
            false => Progress::Nothing,
        }
    }

    /// Splits the run of writes at index `at` into one entry per write, because their outcomes
    /// differ.
    #[cold]
    fn split_writes(&mut self, at: usize) {
        let Some(Dependency::Writes { count, missing }) =
            self.replies.get(at).map(|it| &it.pending_reply.dependency)
        else {
            return;
        };
        let count = *count;
        let missing = *missing;
        let mut behind = self.replies.split_off(at);
        let Some(entry) = behind.pop_front() else { return };
        for part in 0..count {
            let remaining = u32::from(missing >> part & 1 == 1);
            let first = entry.pending_reply.first_ticket.wrapping_add(part);
            let dependency = Dependency::Commits { remaining, is_write: true };
            let pending_reply = PendingReply::new(first, dependency);
            let len = entry.len / count as usize;
            let inserts = Vec::new();
            self.replies.push_back(Reply { pending_reply, tickets: 1, len, inserts, ..entry });
        }
        self.replies.append(&mut behind);
    }

    fn release_one(&mut self, number: u32, release: Release) -> bool {
        let Some((reply, _)) = self.replies.find(number) else { return false };
        let Dependency::Commits { remaining, .. } = &mut reply.pending_reply.dependency else {
            return false;
        };
        match release {
            Release::Done => {
                *remaining -= 1;
                // Report progress only for the last commit, because a command on all slots waits
                // for thousands.
                return *remaining == 0;
            }
            Release::InDoubt => reply.fault = Some(Fault::InDoubt),
            Release::NotExecuted => reply.fault = Some(Fault::NotServed),
        }
        true
    }

    /// Handles a reply from another member. Returns whether the session needs to be polled.
    pub(crate) fn on_reply(&mut self, number: u32, map: MapIdx, outcome: Outcome<'_>) -> bool {
        if let (Outcome::Done(bytes), MapIdx(0)) = (outcome, map)
            && self.answer_direct(number, bytes)
        {
            return true;
        }
        let parts = self.find_scatter(number);
        let Some((parts, part)) = parts else { return false };
        let before = parts.replies_len;
        let is_awaited = parts.on_reply(part, map, outcome);
        let is_unrecorded = parts.is_recorded_read(part)
            && matches!(outcome, Outcome::Done(it) if it.len() > RECORDED_READ_LEN_MAX);
        self.peer_replies_len += parts.replies_len - before;
        self.has_deferred |= is_unrecorded || matches!(outcome, Outcome::RetryLater);
        is_awaited
    }

    /// Handles a failure to send the request with ticket `number`. Returns whether the session
    /// needs to be polled.
    pub(crate) fn on_send_failed(&mut self, number: u32) -> bool {
        let parts = self.find_scatter(number);
        parts.is_some_and(|(parts, part)| parts.on_send_failed(part))
    }

    /// Marks all unanswered requests to `member` as having an unknown outcome. Returns whether the
    /// session needs to be polled.
    pub(crate) fn mark_lost(&mut self, member: Member) -> bool {
        self.promote_all_sent();
        let scatter = self
            .replies
            .iter_mut()
            .filter_map(|reply| reply.pending_reply.dependency.scatter_mut());
        scatter.filter_map(|parts| parts.mark_lost(member).then_some(())).count() > 0
    }

    /// Removes and returns the current round of a multi-step command if it has completed. Call this
    /// before [`ReplyQueue::drain_ready`].
    #[inline]
    pub(crate) fn take_finished_round(&mut self) -> Option<Box<Scatter>> {
        if self.scatter_count == 0 {
            return None;
        }
        let is_round =
            |reply: &Reply| reply.pending_reply.dependency.scatter().is_some_and(Scatter::is_round);
        let reply = self.replies.pop_back_if(|reply| is_round(reply) && reply.is_finished())?;
        self.count -= 1;
        self.scatter_count -= 1;
        self.frames_len -= reply.buffered_len;
        let Dependency::Peers(parts) = reply.pending_reply.dependency else { return None };
        self.index.remove(&parts);
        self.peer_replies_len -= parts.replies_len;
        Some(parts)
    }

    /// Moves the replies that are ready to `out`, in order.
    pub(crate) fn drain_ready(&mut self, formatter: &impl ReplyFormatter, out: &mut Output) {
        // Number of bytes of `text` that have been released.
        let mut released_len = 0;
        while let Some(reply) = self.replies.pop_front_if(|reply| reply.is_finished()) {
            let start = out.bytes.len();
            let inserts = out.inserts.len();
            let PendingReply { dependency, is_suppressed, is_head, envelope, .. } =
                reply.pending_reply;
            self.frames_len -= reply.buffered_len;
            self.count -= dependency.replies();
            let own = released_len..released_len + reply.len;
            released_len = own.end;
            self.directs.count -= usize::from(matches!(dependency, Dependency::Direct(_)));
            match (reply.fault, dependency) {
                // Ignore the entry's fault, because each part derives its own error from a timeout.
                (_, Dependency::Peers(parts)) => {
                    self.scatter_count -= 1;
                    self.index.remove(&parts);
                    self.peer_replies_len -= parts.replies_len;
                    parts.write_reply(formatter, is_head, out);
                }
                (_, Dependency::Direct(direct)) if direct.stage == Stage::Answered => {
                    self.peer_replies_len -= direct.reply.len();
                    out.bytes.extend_from_slice(&self.directs.buffer[direct.reply]);
                }
                (Some(fault), _) => {
                    formatter.count(fault);
                    formatter.fault(fault, is_head, out);
                }
                (
                    None,
                    Dependency::EarlierReplies
                    | Dependency::Commits { .. }
                    | Dependency::Writes { .. }
                    | Dependency::Direct(_),
                ) => {
                    copy_range(&self.text, own, &mut out.bytes);
                    let placed = |insert: Insert| Insert { at: start + insert.at, ..insert };
                    out.inserts.extend(reply.inserts.into_iter().map(placed));
                }
            }
            if let Some(envelope) = envelope {
                memcache::errors::translate(envelope, start, &mut out.bytes, &mut self.list_error);
            } else if is_suppressed {
                out.truncate(start, inserts);
            } else if out.bytes.get(start) == Some(&b'-') {
                formatter.finish_error(out, start, self.count);
            }
        }
        if let Some(entry) = self.replies.front_mut()
            && let Some((count, len)) = entry.take_committed_prefix()
        {
            self.count -= count as usize;
            copy_range(&self.text, released_len..released_len + len, &mut out.bytes);
            released_len += len;
        }
        self.text.drain(..released_len);
        if self.text.is_empty() {
            self.text.shrink_to(TEXT_CAPACITY_KEPT);
        }
        self.index.prune(self.oldest_ticket().filter(|_| self.has_forwarded()));
        self.compact_directs();
    }
}

/// Appends the range `part` of `text` to `out`.
fn copy_range(text: &VecDeque<u8>, part: Range<usize>, out: &mut Vec<u8>) {
    let (front, back) = text.as_slices();
    let of_back = |at: usize| at.saturating_sub(front.len());
    let of_front = |at: usize| at.min(front.len());
    out.extend_from_slice(&front[of_front(part.start)..of_front(part.end)]);
    out.extend_from_slice(&back[of_back(part.start)..of_back(part.end)]);
}
