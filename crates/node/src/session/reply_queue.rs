//! The replies of a connection that cannot leave yet, and those behind them.
//!
//! A reply waits until what it tells is committed (section 6.1 of docs/design/replication.md), or until the members that
//! execute its request have answered. Replies leave in the order of their requests. What a reply waits for has a ticket: a
//! number of its worker's, in the order in which they are given.
//!
//! Most are `+OK` of writes that came together, each of which waits for its own commit. They are one row here, whose parts leave as
//! those of many would.
//!
//! Bounds: a connection with [`REPLIES_MAX`] replies here, or [`TEXT_LEN_MAX`] bytes of them, executes nothing more until
//! some have left. What other members answer is bounded in [`long`].

pub(crate) mod reservation;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::Range;

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Release;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};
use ringhold_wire::resp::Protocol;

use crate::error::Fault;
use crate::forward_frame::Outcome;
use crate::output::{Insert, Output};
use crate::routing::scatter::DESERTED;
pub(crate) use crate::routing::scatter::{About, Part, Route, Running, Scatter};
use reservation::ANSWERS_LEN_MAX;
pub(crate) use reservation::{Claim, Resume};

/// The most replies that wait on one connection.
const REPLIES_MAX: usize = 4096;
/// The most bytes of replies that wait on one connection, beyond those of its last turn.
const TEXT_LEN_MAX: usize = 1024 * 1024;
/// The most bytes of requests that others execute, of one connection, before the last one.
const FRAMES_LEN_MAX: usize = 8 * 1024 * 1024;
/// A request that nobody can execute now is tried again for so long.
pub(crate) const HOLD: Duration = Duration::from_secs(1);
/// A write that was executed is acknowledged within this, or in doubt.
pub(crate) const ACK_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two looks at requests that nobody can execute now.
pub(crate) const RETRY_EVERY: Duration = Duration::from_millis(5);

/// What a reply waits for.
#[derive(Debug)]
pub(crate) enum Waits {
    /// That the replies before it have left.
    Turn,
    /// That operations are committed, a ticket each.
    Commits {
        /// How many are not.
        left: u32,
        /// Whether its request may have changed something.
        is_write: bool,
        /// The request of a read, for the next primary: should this member cease to be the primary before, what was read is
        /// void.
        again: Option<Box<Scatter>>,
    },
    /// That writes are committed, a ticket each: their replies are alike, and follow one another.
    Writes {
        /// How many there are, [`WRITES_MAX`] at most.
        count: u32,
        /// Those that are not committed, a bit each from the lowest on.
        missing: u64,
    },
    /// That other members have answered, a ticket for each part.
    Others(Box<Scatter>),
}

impl Waits {
    /// How many tickets it takes.
    pub(crate) fn tickets(&self) -> u32 {
        match self {
            Self::Turn => 0,
            Self::Commits { left, .. } => *left,
            Self::Writes { count, .. } => *count,
            Self::Others(parts) => parts.tickets(),
        }
    }

    /// How many replies wait for it.
    fn replies(&self) -> usize {
        if let Self::Writes { count, .. } = self { *count as usize } else { 1 }
    }

    fn others(&self) -> Option<&Scatter> {
        if let Self::Others(parts) = self { Some(parts) } else { None }
    }

    fn others_mut(&mut self) -> Option<&mut Scatter> {
        if let Self::Others(parts) = self { Some(parts) } else { None }
    }

    fn held_len(&self) -> usize {
        match self {
            Self::Turn | Self::Writes { .. } | Self::Commits { again: None, .. } => 0,
            Self::Commits { again: Some(parts), .. } | Self::Others(parts) => parts.held_len(),
        }
    }
}

/// The most writes whose replies are one row.
const WRITES_MAX: u32 = u64::BITS;

/// What may leave since something has happened that was waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Nothing more than before.
    Nothing,
    /// Some replies, and others that came with them soon after: it takes less to send them together.
    Some,
    /// Whatever there is.
    All,
}

/// A reply on its way into the backlog.
#[derive(Debug)]
pub(crate) struct Waiting {
    /// The first of its tickets.
    pub(crate) first: u32,
    pub(crate) waits: Waits,
    /// Whether the client wants no reply.
    pub(crate) is_silent: bool,
    /// Whether it wants a head without a body.
    pub(crate) is_head: bool,
}

impl Waiting {
    /// The reply of a write, which waits for one commit.
    pub(crate) fn of_write(first: u32) -> Self {
        let waits = Waits::Writes { count: 1, missing: 1 };
        Self { first, waits, is_silent: false, is_head: false }
    }

    /// Takes in the reply of a write that came next, has the next ticket, and is as long as each of the `len` bytes that are here; false: it is to
    /// stand for itself.
    pub(crate) fn join(&mut self, len: usize, next: usize) -> bool {
        let Waits::Writes { count, missing } = &mut self.waits else { return false };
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
    waiting: Waiting,
    tickets: u32,
    fault: Option<Fault>,
    since: Instant,
    /// The bytes of its request that are kept.
    held_len: usize,
    /// The bytes of it among the backlog's.
    len: usize,
    /// The large values in it; their places are counted from its first byte.
    inserts: Vec<Insert>,
}

impl Reply {
    /// The first ticket after its own.
    fn ticket_next(&self) -> u32 {
        self.waiting.first.wrapping_add(self.tickets)
    }

    /// Takes out the writes that are committed before the first that is not; how many replies that are, and their bytes.
    fn part_with_done(&mut self) -> Option<(u32, usize)> {
        let Waits::Writes { count, missing } = &mut self.waiting.waits else { return None };
        let done = missing.trailing_zeros();
        if self.fault.is_some() || done == 0 || done >= *count {
            return None;
        }
        let len = self.len / *count as usize * done as usize;
        *count -= done;
        *missing >>= done;
        self.waiting.first = self.waiting.first.wrapping_add(done);
        self.tickets -= done;
        self.len -= len;
        Some((done, len))
    }

    /// Whether it may leave once those before it have.
    fn is_over(&self) -> bool {
        self.fault.is_some()
            || match &self.waiting.waits {
                Waits::Turn => true,
                Waits::Commits { left, .. } => *left == 0,
                Waits::Writes { missing, .. } => *missing == 0,
                Waits::Others(parts) => parts.are_over(),
            }
    }
}

/// The replies of one connection, oldest first.
#[derive(Debug, Default)]
pub(crate) struct ReplyQueue {
    replies: VecDeque<Reply>,
    text: VecDeque<u8>,
    /// How many replies the rows are.
    count: usize,
    /// How many replies are others' to make.
    asked: usize,
    /// The bytes of requests that may have to be sent again.
    frames_len: usize,
    /// The bytes that other members have answered.
    answers_len: usize,
    /// Whether any request was put off since it was last empty.
    has_put_off: bool,
}

/// How a client is told what no shard says.
pub(crate) trait Words {
    /// The version of RESP in which answers are merged.
    fn protocol(&self) -> Protocol;
    /// Appends the answer of a request that failed; `is_head`: without a body.
    fn fault(&self, fault: Fault, is_head: bool, out: &mut Output);
}

impl ReplyQueue {
    /// Whether the connection has to wait until replies have left.
    pub(crate) fn is_crowded(&self) -> bool {
        self.count >= REPLIES_MAX
            || self.text.len() >= TEXT_LEN_MAX
            || self.frames_len >= FRAMES_LEN_MAX
            || self.answers_len >= ANSWERS_LEN_MAX
    }

    /// Whether no reply is here.
    pub(crate) fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }

    /// The bytes that it takes.
    pub(crate) fn held_len(&self) -> usize {
        self.text.len() + self.frames_len + self.answers_len
    }

    /// Those of them that other members have answered.
    pub(crate) fn answers_len(&self) -> usize {
        self.answers_len
    }

    /// Whether a request is with other members.
    #[inline]
    pub(crate) fn has_asked(&self) -> bool {
        self.asked > 0
    }

    /// Whether a request that would be answered at once has to wait for those before it.
    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.has_asked() || self.is_crowded()
    }

    fn others(&self) -> impl Iterator<Item = &Scatter> {
        let pending = self.replies.iter().filter(|reply| !reply.is_over());
        pending.filter_map(|reply| reply.waiting.waits.others())
    }

    /// Whether a request that touches one of `slots` has to wait: an earlier one on it is with another member, and must
    /// not be overtaken.
    pub(crate) fn is_ahead(&self, slots: &[Slot]) -> bool {
        self.has_asked() && self.others().any(|parts| parts.are_ahead(slots))
    }

    /// Whether a request on several slots is with other members, or one goes on in rounds: what follows it waits.
    pub(crate) fn is_spread(&self) -> bool {
        self.has_asked() && self.others().any(Scatter::are_spread)
    }

    /// Whether a command in rounds, or a write in parts, is under way. Nothing is executed behind one, so it is the last.
    pub(crate) fn must_go_on(&self) -> bool {
        let Some(last) = self.replies.back() else { return false };
        let is_open =
            |parts: &Scatter| parts.are_round() || !last.is_over() && parts.are_divided_write();
        last.waiting.waits.others().is_some_and(is_open)
    }

    /// Makes room for so many replies more, and so many bytes of them.
    pub(crate) fn reserve(&mut self, count: usize, len: usize) {
        self.replies.reserve(count);
        self.text.reserve(len);
    }

    /// Adds a reply, or part of one, that waits for nothing but those before it.
    pub(crate) fn push_ready(&mut self, bytes: &[u8], inserts: &[Insert], at: usize, now: Instant) {
        if !bytes.is_empty() || !inserts.is_empty() {
            let first = self.replies.back().map_or(0, Reply::ticket_next);
            let waits = Waits::Turn;
            let waiting = Waiting { first, waits, is_silent: false, is_head: false };
            self.push(waiting, bytes, inserts, at, now);
        }
    }

    /// Adds a reply that waits: these bytes, which begin at `at` of a turn's output as the places of `inserts` count.
    pub(crate) fn push(
        &mut self,
        waiting: Waiting,
        bytes: &[u8],
        inserts: &[Insert],
        at: usize,
        now: Instant,
    ) {
        if self.replies.len() == 1
            && let Some(only) = self.replies.front_mut().filter(|only| only.tickets == 0)
        {
            // Nobody had a ticket when it came: tickets are counted from the first row's.
            only.waiting.first = waiting.first;
        }
        self.text.extend(bytes);
        self.count += waiting.waits.replies();
        self.asked += usize::from(waiting.waits.others().is_some());
        let held_len = waiting.waits.held_len();
        self.frames_len += held_len;
        let inserts = inserts.iter().cloned();
        self.replies.push_back(Reply {
            tickets: waiting.waits.tickets(),
            waiting,
            fault: None,
            since: now,
            held_len,
            len: bytes.len(),
            inserts: inserts.map(|insert| Insert { at: insert.at - at, ..insert }).collect(),
        });
    }

    /// Where the reply is that has this ticket, or would be.
    fn row_of(&self, number: u32) -> Option<usize> {
        // Tickets are given in the order of replies, and a number is used again only after four billion others.
        let base = self.replies.front()?.waiting.first;
        let number = number.wrapping_sub(base);
        let is_before = |reply: &Reply| reply.ticket_next().wrapping_sub(base) <= number;
        Some(self.replies.partition_point(is_before))
    }

    /// The reply that has this ticket, and which of its tickets it is.
    fn find(&mut self, number: u32) -> Option<(&mut Reply, usize)> {
        let at = self.row_of(number)?;
        let base = self.replies.front()?.waiting.first;
        let reply = self.replies.get_mut(at).filter(|reply| !reply.is_over())?;
        let first = reply.waiting.first.wrapping_sub(base);
        let part = number.wrapping_sub(base).checked_sub(first)?;
        Some((reply, part as usize))
    }

    /// What a ticket stood for has happened. Whether replies may leave, or something is to be sent.
    pub(crate) fn release(&mut self, number: u32, release: Release) -> Progress {
        let Some((reply, part)) = self.find(number) else { return Progress::Nothing };
        if let Waits::Writes { missing, .. } = &mut reply.waiting.waits {
            if release == Release::Done {
                *missing &= !(1 << part);
                return match *missing {
                    0 => Progress::All,
                    left if left & 1 == 0 => Progress::Some,
                    _ => Progress::Nothing,
                };
            }
            if let Some(at) = self.row_of(number) {
                self.take_apart(at);
            }
        }
        match self.release_one(number, release) {
            true => Progress::All,
            false => Progress::Nothing,
        }
    }

    /// Makes row `at` one for each of its writes, which come to different ends.
    #[cold]
    fn take_apart(&mut self, at: usize) {
        let Some(Waits::Writes { count, missing }) =
            self.replies.get(at).map(|it| &it.waiting.waits)
        else {
            return;
        };
        let (count, missing) = (*count, *missing);
        let mut behind = self.replies.split_off(at);
        let Some(row) = behind.pop_front() else { return };
        for part in 0..count {
            let left = u32::from(missing >> part & 1 == 1);
            let first = row.waiting.first.wrapping_add(part);
            let waits = Waits::Commits { left, is_write: true, again: None };
            let waiting = Waiting { first, waits, is_silent: false, is_head: false };
            let (len, inserts) = (row.len / count as usize, Vec::new());
            self.replies.push_back(Reply { waiting, tickets: 1, len, inserts, ..row });
        }
        self.replies.append(&mut behind);
    }

    fn release_one(&mut self, number: u32, release: Release) -> bool {
        let Some((reply, _)) = self.find(number) else { return false };
        let Waits::Commits { left, again, .. } = &mut reply.waiting.waits else { return false };
        match (release, again.take()) {
            (Release::Done, kept) => {
                *left -= 1;
                *again = kept;
                // A command on all slots waits for thousands.
                return *left == 0;
            }
            (Release::InDoubt, _) => reply.fault = Some(Fault::InDoubt),
            (Release::NotExecuted, Some(parts)) => {
                reply.waiting.waits = Waits::Others(parts);
                self.asked += 1;
            }
            (Release::NotExecuted, None) => reply.fault = Some(Fault::NotServed),
        }
        true
    }

    /// Another member has answered. Whether the session is to be looked at.
    pub(crate) fn answer(&mut self, number: u32, map: MapIdx, outcome: Outcome<'_>) -> bool {
        let found = self.find(number);
        let parts = found.and_then(|(reply, part)| Some((reply.waiting.waits.others_mut()?, part)));
        let Some((parts, part)) = parts else { return false };
        let before = parts.answered_len;
        let is_awaited = parts.answer(part, map, outcome);
        self.answers_len += parts.answered_len - before;
        self.has_put_off |= matches!(outcome, Outcome::Later);
        is_awaited
    }

    /// What was to be sent with this ticket was not, and will not be. Whether the session is to be looked at.
    pub(crate) fn was_not_sent(&mut self, number: u32) -> bool {
        let found = self.find(number);
        let parts = found.and_then(|(reply, part)| Some((reply.waiting.waits.others_mut()?, part)));
        parts.is_some_and(|(parts, part)| parts.was_not_sent(part))
    }

    /// What was sent to `member` and is not answered may have been executed or not. Whether the session is to be looked at.
    pub(crate) fn lose(&mut self, member: Member) -> bool {
        let others = self.replies.iter_mut().filter_map(|reply| reply.waiting.waits.others_mut());
        others.filter_map(|parts| parts.lose(member).then_some(())).count() > 0
    }

    /// Sends what is to be sent, by the newest map, and gives up what waited for too long.
    pub(crate) fn look(
        &mut self,
        now: Instant,
        view: &View,
        mut send: impl FnMut(Member, Vec<u8>),
    ) {
        if self.has_asked() {
            for reply in self.replies.iter_mut().filter(|reply| !reply.is_over()) {
                if let Some(parts) = reply.waiting.waits.others_mut() {
                    parts.look((now, &mut reply.since), view, &mut send);
                }
            }
        }
        while let Some(at) = self.replies.iter().position(|reply| !reply.is_over())
            && now.since(self.replies[at].since) >= ACK_TIMEOUT
            && !self.replies[at].waiting.waits.others().is_some_and(Scatter::are_put_off)
        {
            if let Waits::Writes { .. } = self.replies[at].waiting.waits {
                // Some of them may be over.
                self.take_apart(at);
                continue;
            }
            let reply = &mut self.replies[at];
            let is_write = match &reply.waiting.waits {
                Waits::Turn => false,
                Waits::Writes { .. } => true,
                Waits::Commits { is_write, .. } => *is_write,
                Waits::Others(parts) => parts.are_writes(),
            };
            reply.fault = Some(if is_write { Fault::InDoubt } else { Fault::NotServed });
        }
    }

    /// Takes out the round of a procedure, if there is one and it is over. To be called before [`ReplyQueue::leave`].
    #[inline]
    pub(crate) fn take_round(&mut self) -> Option<Box<Scatter>> {
        if !self.has_asked() {
            return None;
        }
        let is_round = |reply: &Reply| reply.waiting.waits.others().is_some_and(Scatter::are_round);
        let reply = self.replies.pop_back_if(|reply| is_round(reply) && reply.is_over())?;
        self.count -= 1;
        self.asked -= 1;
        self.frames_len -= reply.held_len;
        let Waits::Others(parts) = reply.waiting.waits else { return None };
        self.answers_len -= parts.answered_len;
        Some(parts)
    }

    /// When to look at it again, whatever comes.
    pub(crate) fn care_at(&self, now: Instant) -> Option<Instant> {
        if self.has_asked() && self.others().any(Scatter::are_to_be_sent) {
            return Some(now.after(RETRY_EVERY));
        }
        let oldest = self.replies.iter().find(|reply| !reply.is_over())?;
        let end = oldest.since.after(ACK_TIMEOUT);
        Some(if self.has_asked() { end.min(now.after(DESERTED)) } else { end })
    }

    /// Hands out the replies that may leave.
    pub(crate) fn leave(&mut self, words: &impl Words, out: &mut Output) {
        // The bytes of those that have left.
        let mut left = 0;
        while let Some(reply) = self.replies.pop_front_if(|reply| reply.is_over()) {
            let (start, inserts) = (out.bytes.len(), out.inserts.len());
            let Waiting { waits, is_silent, is_head, .. } = reply.waiting;
            self.frames_len -= reply.held_len;
            self.count -= waits.replies();
            let own = left..left + reply.len;
            left = own.end;
            match (reply.fault, waits) {
                // Each part knows what it means that its time is over.
                (_, Waits::Others(parts)) => {
                    self.asked -= 1;
                    self.answers_len -= parts.answered_len;
                    parts.answer_client(words, is_head, out);
                }
                (Some(fault), _) => words.fault(fault, is_head, out),
                (None, Waits::Turn | Waits::Commits { .. } | Waits::Writes { .. }) => {
                    copy(&self.text, own, &mut out.bytes);
                    let placed = |insert: Insert| Insert { at: start + insert.at, ..insert };
                    out.inserts.extend(reply.inserts.into_iter().map(placed));
                }
            }
            if is_silent {
                out.truncate(start, inserts);
            }
        }
        if let Some(row) = self.replies.front_mut()
            && let Some((count, len)) = row.part_with_done()
        {
            self.count -= count as usize;
            copy(&self.text, left..left + len, &mut out.bytes);
            left += len;
        }
        self.text.drain(..left);
        if self.text.is_empty() {
            self.text.shrink_to(0);
        }
    }
}

/// Appends a part of the text.
fn copy(text: &VecDeque<u8>, part: Range<usize>, out: &mut Vec<u8>) {
    let (front, back) = text.as_slices();
    let of_back = |at: usize| at.saturating_sub(front.len());
    let of_front = |at: usize| at.min(front.len());
    out.extend_from_slice(&front[of_front(part.start)..of_front(part.end)]);
    out.extend_from_slice(&back[of_back(part.start)..of_back(part.end)]);
}
