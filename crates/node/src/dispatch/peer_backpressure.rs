//! Room for long answers to other members: a guest's answer is a copy, which waits until its connection takes it.
//!
//! How long an answer is shows when its request is executed. That of a read is dropped if there is no room; a write that may answer with a
//! value is not begun then. Either is answered [`Outcome::Later`](crate::forward_frame::Outcome::Later), and nothing waits here: short answers
//! pass. See docs/decisions/0070-room-for-answers-between-nodes.md.
//!
//! Bounds: for each member three times [`UNDELIVERED_LEN_MAX`] and one answer, and as much for each further worker that makes some at the same moment.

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

/// While so many bytes of answers of one [`Length`] wait for a member no other of it is added: a seventh of a second at 1 Gbit/s, which is what an acknowledgement
/// may have to wait behind them.
const UNDELIVERED_LEN_MAX: usize = 16 * 1024 * 1024;

/// The long answers that are made and not delivered.
#[derive(Debug, Default)]
pub(super) struct Undelivered {
    /// Those of guests that are still here: the guest's number, who asked, and the bytes.
    of_guests: Vec<(usize, Member, usize)>,
    /// The bytes of all, for the members for which that was needed in this turn.
    totals: Vec<((Member, Length), usize)>,
}

impl Undelivered {
    /// Forgets the answers that are the edge's by now.
    pub(super) fn begin_turn(&mut self, sessions: &mut impl Sessions) {
        self.totals.clear();
        self.of_guests.retain(|&(idx, ..)| {
            let guest = sessions.session(idx).and_then(|session| session.guest);
            guest.is_some_and(|guest| guest.answering == Answering::Counted)
        });
    }

    /// The bytes of answers of this `length` that wait for `to`; the edge is asked once a turn.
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
    /// Whether request `idx` of a guest is to be executed; otherwise it is put off.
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
        // Its length is not known yet. Medium ones pass their limit only by such answers, and by little unless there are many.
        let is_free = |(length, most)| *self.undelivered.total((guest.from, length), with) < most;
        let limits =
            [(Length::Medium, 2 * UNDELIVERED_LEN_MAX), (Length::Large, UNDELIVERED_LEN_MAX)];
        let has_room = kind == Kind::Write || limits.into_iter().all(is_free);
        guest.answering = if has_room { Answering::Final } else { Answering::PutOff };
        has_room
    }

    fn kind_of(&self, idx: usize, session: &Session, is_write: bool) -> Kind {
        let is_long = match (&self.requests[idx].what, &session.speaks) {
            // One that only reads cannot be repeated either: its guards end their watches.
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

    /// Counts what was just written for a guest if it is long, or takes it back if there is no room for it.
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
