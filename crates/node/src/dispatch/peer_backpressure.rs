//! Limits the memory used by long replies to other members.
//!
//! The reply to a forwarded request is a copy that stays in memory until the peer connection
//! accepts it, and its length is known only after execution. Over the limit, the reply to a read is
//! discarded, and a write that may return a value is not started. Both get
//! [`Outcome::RetryLater`]. No request waits on this node, so short replies are not delayed. See
//! docs/design/forwarding.md.
//!
//! Bound per member: three times [`undelivered_len_max`] plus one reply, and the same again for
//! each additional worker that produces replies at the same moment.

use ringhold_cluster::testing::coverage::mark;
use ringhold_request::forward_frame::{Outcome, SHORT_LEN_MAX, SizeClass};
use ringhold_types::id::Member;
use ringhold_wire::memcache::Operation;
use ringhold_wire::resp::table::CommandId;

use super::Sessions;
use super::env::Env;
use crate::connection::ConnectionState;
use crate::connection::source::{PeerReplyState, PeerRequest};
use crate::input::decoded::HttpRequest;
use crate::input::footprint::{self, Kind};
use crate::input::request::Request;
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
            let origin = sessions.session(idx).and_then(|session| session.state.peer());
            origin.is_some_and(|origin| origin.reply_state == PeerReplyState::Counted)
        });
    }

    /// Forgets the reply of the session that ran last, whose index is reused within the batch.
    pub(super) fn end_session(&mut self, idx: usize) {
        self.of_sessions.pop_if(|last| last.0 == idx);
    }

    /// Returns the total bytes of replies in class `class` that are queued for `to`. Queries the
    /// I/O layer at most once per batch.
    fn total(&mut self, to: Member, class: SizeClass, ctx: &Env<'_>) -> &mut usize {
        let at = self.totals.iter().position(|(of, _)| *of == (to, class)).unwrap_or_else(|| {
            let here = class.sum(self.of_sessions.iter().filter(|it| it.1 == to).map(|it| it.2));
            self.totals.push((
                (to, class),
                here + ctx.shards.outbox.undelivered_len(to, ctx.cluster().me, class),
            ));
            self.totals.len() - 1
        });
        &mut self.totals[at].1
    }

    /// Returns whether a forwarded request may be executed now.
    pub(super) fn admit(
        &mut self,
        request: &Request<'_>,
        state: &mut ConnectionState,
        env: &Env<'_>,
    ) -> bool {
        let may_be_long = match kind_of(request, state) {
            // A recorded reply cannot be discarded, but that of another read can.
            Kind::Read if state.recorded_request().is_none() => return true,
            Kind::Read | Kind::WriteReturningValue => true,
            Kind::Write | Kind::Enqueue => false,
        };
        let Some(peer) = state.peer_mut() else { return true };
        peer.reply_state = PeerReplyState::Final;
        // The reply length is unknown, so both classes need capacity. Medium replies exceed their
        // limit only through such writes, and only slightly unless there are many.
        let len_max = undelivered_len_max(env.node);
        !may_be_long
            || *self.total(peer.from, SizeClass::Medium, env) < 2 * len_max
                && *self.total(peer.from, SizeClass::Large, env) < len_max
    }

    /// Counts a reply of `len` bytes if it is long. Returns false if it is to be discarded, because
    /// its request is deferred.
    pub(super) fn add(
        &mut self,
        session: usize,
        peer: &mut PeerRequest,
        len: usize,
        env: &Env<'_>,
    ) -> bool {
        if len <= SHORT_LEN_MAX {
            return true;
        }
        let total = self.total(peer.from, SizeClass::of(len), env);
        let is_excess = peer.reply_state == PeerReplyState::Repeatable
            && *total >= undelivered_len_max(env.node);
        if is_excess || peer.returned == Some(Outcome::RetryLater) {
            mark("reply.deferred");
            peer.returned.get_or_insert(Outcome::RetryLater);
            return false;
        }
        peer.reply_state = PeerReplyState::Counted;
        *total += len;
        self.of_sessions.push((session, peer.from, len));
        true
    }
}

fn kind_of(request: &Request<'_>, state: &ConnectionState) -> Kind {
    const FILL_LEASE: &[u8] = b":fill-lease";
    let is_long = match (request.command, request.http()) {
        // Even a read-only transaction cannot be repeated, because its guards end their watches.
        (Some((CommandId::Exec, _)), _) => request.runs_any(state, |id, args, _| {
            matches!(footprint::kind(id, args), Kind::Read | Kind::WriteReturningValue)
        }),
        _ if !request.footprint(state).is_write => return Kind::Read,
        (Some((id, args)), _) => return footprint::kind(id, args),
        (None, Some(HttpRequest { head, .. })) => {
            head.starts_with(b"POST ") && head.windows(FILL_LEASE.len()).any(|it| it == FILL_LEASE)
        }
        (None, None) => {
            request.memcache().is_some_and(|it| matches!(it.request.operation, Operation::Get(_)))
        }
    };
    if is_long { Kind::WriteReturningValue } else { Kind::Write }
}
