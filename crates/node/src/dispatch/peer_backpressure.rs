//! Limits the memory used by long replies to other members.
//!
//! The reply to a forwarded request is a copy that stays in memory until the peer connection
//! accepts it, and its length is known only after execution. Over the limit, the reply to a read is
//! discarded, and a write that may return a value is not started. Both get
//! [`Outcome::RetryLater`](ringhold_request::forward_frame::Outcome::RetryLater). No request waits
//! on this node, so short replies are not delayed. See docs/design/forwarding.md.
//!
//! Bound per member: three times [`undelivered_len_max`] plus one reply, and the same again for
//! each additional worker that produces replies at the same moment.

use ringhold_cluster::testing::coverage::mark;
use ringhold_request::args::Args;
use ringhold_request::forward_frame::{SHORT_LEN_MAX, SizeClass};
use ringhold_types::id::Member;
use ringhold_wire::memcache::Operation;
use ringhold_wire::resp::table::CommandId;

use super::route::{Footprint, RouteContext};
use super::{RequestBatch, RequestKind, Sessions};
use crate::input::footprint::{self, Kind};
use crate::session::{PeerReplyState, ProtocolState, Session};
use crate::state::NodeState;

/// Maximum bytes of queued replies per member and [`SizeClass`] class. An acknowledgment may have
/// to wait behind this much data, which takes a seventh of a second at 1 Gbit/s.
const UNDELIVERED_LEN_MAX: usize = 16 * 1024 * 1024;

/// Returns that limit, reduced on a node with a small buffer budget.
fn undelivered_len_max(node: &NodeState) -> usize {
    (node.buffer_budget.len_max() / 4).min(UNDELIVERED_LEN_MAX)
}

/// Tracks long replies that have been produced but not delivered.
#[derive(Debug, Default)]
pub(super) struct Undelivered {
    /// Session index, requesting member and length of each reply that a peer session still holds.
    of_sessions: Vec<(usize, Member, usize)>,
    /// Total bytes per member and size class, computed on demand once per batch.
    totals: Vec<((Member, SizeClass), usize)>,
}

impl Undelivered {
    /// Resets the totals and forgets the replies that have been passed to the I/O layer.
    pub(super) fn begin_batch(&mut self, sessions: &mut impl Sessions) {
        self.totals.clear();
        self.of_sessions.retain(|&(idx, ..)| {
            let origin = sessions.session(idx).and_then(|session| session.forwarded);
            origin.is_some_and(|origin| origin.reply_state == PeerReplyState::Counted)
        });
    }

    /// Forgets the reply of the session that ran last, whose index is reused within the batch.
    pub(super) fn end_session(&mut self, idx: usize) {
        self.of_sessions.pop_if(|last| last.0 == idx);
    }

    /// Returns the total bytes of replies in class `class` that are queued for `to`. Queries the
    /// I/O layer at most once per batch.
    fn total(&mut self, to: Member, class: SizeClass, ctx: RouteContext<'_>) -> &mut usize {
        let at = self.totals.iter().position(|(of, _)| *of == (to, class)).unwrap_or_else(|| {
            let here = class.sum(self.of_sessions.iter().filter(|it| it.1 == to).map(|it| it.2));
            self.totals.push((
                (to, class),
                here + ctx.shards.outbox.undelivered_len(to, ctx.view.me, class),
            ));
            self.totals.len() - 1
        });
        &mut self.totals[at].1
    }
}

impl RequestBatch {
    /// Returns whether forwarded request `idx` may be executed now. If not, marks it as deferred.
    pub(super) fn may_begin(
        &mut self,
        idx: usize,
        session: &mut Session,
        Footprint { is_write, .. }: Footprint<'_>,
        ctx: RouteContext<'_>,
    ) -> bool {
        let kind = self.kind_of(idx, session, is_write);
        // A recorded reply cannot be discarded.
        let is_kept = kind == Kind::Read && session.recorded_request().is_some();
        let kind = if is_kept { Kind::WriteReturningValue } else { kind };
        let Some(origin) = session.forwarded.as_mut().filter(|_| kind != Kind::Read) else {
            return true;
        };
        // The reply length is unknown, so both classes need capacity. Medium replies exceed their
        // limit only through such writes, and only slightly unless there are many.
        let is_free = |(class, limit)| *self.undelivered.total(origin.from, class, ctx) < limit;
        let len_max = undelivered_len_max(ctx.node);
        let limits = [(SizeClass::Medium, 2 * len_max), (SizeClass::Large, len_max)];
        let has_capacity = kind != Kind::WriteReturningValue || limits.into_iter().all(is_free);
        origin.reply_state =
            if has_capacity { PeerReplyState::Final } else { PeerReplyState::Deferred };
        has_capacity
    }

    fn kind_of(&self, idx: usize, session: &Session, is_write: bool) -> Kind {
        let is_long = match (&self.requests[idx].kind, &session.protocol) {
            // Even a read-only transaction cannot be repeated, because its guards end their
            // watches.
            (
                RequestKind::Resp { command: Some(CommandId::Exec), .. },
                ProtocolState::Resp(resp),
            ) => {
                let mut queued = resp.queue.iter().flat_map(|queue| queue.iter());
                queued.any(|(id, args)| {
                    matches!(footprint::kind(id, args), Kind::Read | Kind::WriteReturningValue)
                })
            }
            _ if !is_write => return Kind::Read,
            (RequestKind::Resp { command: Some(id), args, is_inline, .. }, _) => {
                let input = if *is_inline { &self.inline } else { &self.input };
                return footprint::kind(*id, Args { input, ranges: &self.ranges[args.clone()] });
            }
            (RequestKind::Http { head, .. }, _) => {
                let (head, verb) = (&self.input[head.clone()], b":fill-lease");
                head.starts_with(b"POST ") && head.windows(verb.len()).any(|it| it == verb)
            }
            (&RequestKind::Memcache { number, .. }, _) => {
                matches!(self.exchange(number).request.operation, Operation::Get(_))
            }
            _ => false,
        };
        if is_long { Kind::WriteReturningValue } else { Kind::Write }
    }

    /// Counts the reply just written for a peer session if it is long. Discards a repeatable reply
    /// that exceeds the limit, and defers its request.
    pub(super) fn limit_peer_reply(
        &mut self,
        connection: usize,
        session: &mut Session,
        ctx: RouteContext<'_>,
    ) {
        let from = self.released_end;
        let inserted: usize =
            self.output.inserts[from.inserts..].iter().map(|insert| insert.len).sum();
        let len = self.output.bytes.len() - from.bytes + inserted;
        let Some(origin) = session.forwarded.as_mut().filter(|_| len > SHORT_LEN_MAX) else {
            return;
        };
        let total = self.undelivered.total(origin.from, SizeClass::of(len), ctx);
        let is_kept = match origin.reply_state {
            PeerReplyState::Repeatable => *total < undelivered_len_max(ctx.node),
            PeerReplyState::Final | PeerReplyState::Counted => true,
            PeerReplyState::Deferred => false,
        };
        if is_kept {
            origin.reply_state = PeerReplyState::Counted;
            *total += len;
            return self.undelivered.of_sessions.push((connection, origin.from, len));
        }
        mark("reply.deferred");
        origin.reply_state = PeerReplyState::Deferred;
        self.output.truncate(from.bytes, from.inserts);
        self.waiting.clear();
        self.held_requests.retain(|held| held.1 != connection);
    }
}
