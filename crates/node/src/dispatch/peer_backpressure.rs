//! Limits the memory used by long replies to other members.
//!
//! The reply to a forwarded request is a copy that stays in memory until the peer connection
//! accepts it, and its length is known only after execution. Over the limit, the reply to a read is
//! discarded, and a write that may return a value is not started. Both get
//! [`Outcome::Later`](crate::forward_frame::Outcome::Later). No request waits on this node, so
//! short replies are not delayed. See docs/design/forwarding.md.
//!
//! Bound per member: three times [`UNDELIVERED_LEN_MAX`] plus one reply, and the same again for
//! each additional worker that produces replies at the same moment.

use ringhold_cluster::testing::coverage::mark;
use ringhold_types::id::Member;
use ringhold_wire::resp::table::CommandId;

use super::route::{RouteContext, Touched};
use super::{RequestBatch, RequestKind, Sessions};
use crate::args::Args;
use crate::forward_frame::{Length, SHORT_LEN_MAX};
use crate::routing::split::{self, Kind};
use crate::session::{Answering, ProtocolState, Session};
use crate::shard::access::ShardLocks;

/// Maximum bytes of queued replies per member and [`Length`] class. An acknowledgment may have to
/// wait behind this much data, which takes a seventh of a second at 1 Gbit/s.
const UNDELIVERED_LEN_MAX: usize = 16 * 1024 * 1024;

/// Tracks long replies that have been produced but not delivered.
#[derive(Debug, Default)]
pub(super) struct Undelivered {
    /// Session index, requesting member and length of each reply that a peer session still holds.
    of_guests: Vec<(usize, Member, usize)>,
    /// Total bytes per member and size class, computed on demand once per batch.
    totals: Vec<((Member, Length), usize)>,
}

impl Undelivered {
    /// Resets the totals and forgets the replies that have been passed to the I/O layer.
    pub(super) fn begin_turn(&mut self, sessions: &mut impl Sessions) {
        self.totals.clear();
        self.of_guests.retain(|&(idx, ..)| {
            let guest = sessions.session(idx).and_then(|session| session.guest);
            guest.is_some_and(|guest| guest.answering == Answering::Counted)
        });
    }

    /// Returns the total bytes of replies in class `length` that are queued for `to`. Queries the
    /// I/O layer at most once per batch.
    fn total<C: ShardLocks>(
        &mut self,
        (to, length): (Member, Length),
        with: RouteContext<'_, C>,
    ) -> &mut usize {
        let at = self.totals.iter().position(|(of, _)| *of == (to, length)).unwrap_or_else(|| {
            let here = length.sum(self.of_guests.iter().filter(|it| it.1 == to).map(|it| it.2));
            self.totals
                .push(((to, length), here + with.cells.undelivered_len(to, with.view.me, length)));
            self.totals.len() - 1
        });
        &mut self.totals[at].1
    }
}

impl RequestBatch {
    /// Returns whether forwarded request `idx` may be executed now. If not, marks it as deferred.
    pub(super) fn may_begin<C: ShardLocks>(
        &mut self,
        idx: usize,
        session: &mut Session,
        Touched { is_write, .. }: Touched<'_>,
        with: RouteContext<'_, C>,
    ) -> bool {
        let kind = self.kind_of(idx, session, is_write);
        let Some(guest) = session.guest.as_mut().filter(|_| kind != Kind::Read) else {
            return true;
        };
        // The reply length is unknown, so both classes need capacity. Medium replies exceed their
        // limit only through such writes, and only slightly unless there are many.
        let is_free = |(length, most)| *self.undelivered.total((guest.from, length), with) < most;
        let limits =
            [(Length::Medium, 2 * UNDELIVERED_LEN_MAX), (Length::Large, UNDELIVERED_LEN_MAX)];
        let has_room = kind == Kind::Write || limits.into_iter().all(is_free);
        guest.answering = if has_room { Answering::Final } else { Answering::PutOff };
        has_room
    }

    fn kind_of(&self, idx: usize, session: &Session, is_write: bool) -> Kind {
        let is_long = match (&self.requests[idx].what, &session.speaks) {
            // Even a read-only transaction cannot be repeated, because its guards end their
            // watches.
            (
                RequestKind::Resp { command: Some(CommandId::Exec), .. },
                ProtocolState::Resp(resp),
            ) => {
                let mut queued = resp.queue.iter().flat_map(|queue| queue.iter());
                queued.any(|(id, args)| split::kind(id, args) != Kind::Write)
            }
            _ if !is_write => return Kind::Read,
            (RequestKind::Resp { command: Some(id), args, is_inline, .. }, _) => {
                let input = if *is_inline { &self.inline } else { &self.input };
                return split::kind(*id, Args { input, ranges: &self.ranges[args.clone()] });
            }
            (RequestKind::Http { head, .. }, _) => {
                let (head, verb) = (&self.input[head.clone()], b":fill-lease");
                head.starts_with(b"POST ") && head.windows(verb.len()).any(|it| it == verb)
            }
            _ => false,
        };
        if is_long { Kind::Exchange } else { Kind::Write }
    }

    /// Counts the reply just written for a peer session if it is long. Discards a repeatable reply
    /// that exceeds the limit, and defers its request.
    pub(super) fn weigh_answer<C: ShardLocks>(
        &mut self,
        connection: usize,
        session: &mut Session,
        with: RouteContext<'_, C>,
    ) {
        let from = self.handed_out;
        let inserted: usize = self.output.inserts[from.1..].iter().map(|insert| insert.len).sum();
        let len = self.output.bytes.len() - from.0 + inserted;
        let Some(guest) = session.guest.as_mut().filter(|_| len > SHORT_LEN_MAX) else { return };
        let total = self.undelivered.total((guest.from, Length::of(len)), with);
        let is_kept = match guest.answering {
            Answering::Repeatable => *total < UNDELIVERED_LEN_MAX,
            Answering::Final | Answering::Counted => true,
            Answering::PutOff => false,
        };
        if is_kept {
            guest.answering = Answering::Counted;
            *total += len;
            return self.undelivered.of_guests.push((connection, guest.from, len));
        }
        mark("answer.put-off");
        guest.answering = Answering::PutOff;
        self.output.truncate(from.0, from.1);
        self.waiting.clear();
        self.held.retain(|held| held.1 != connection);
    }
}
