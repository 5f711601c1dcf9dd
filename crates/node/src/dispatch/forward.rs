//! Forwards requests to other members, or redirects Redis Cluster clients to them.

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Ticket;
use ringhold_types::id::{MapIdx, Member, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_types::time::Duration;
use ringhold_wire::http::decode::Method;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::table::CommandId;

use super::hot_key_cache::Borrow;
use super::route::{RouteContext, Step, Touched};
use super::{ConnectionInput, RequestBatch, RequestKind};
use crate::args::Args;
use crate::commands::{self, cluster};
use crate::error::Failure;
use crate::forward_frame::{ForwardedRequest, Frame, Language, ticket};
use crate::routing::merge::Merge;
use crate::routing::split::{self, Divided, PartOf, Scope};
use crate::session::reply_queue::{Part, Route, Scatter, Waits};
use crate::session::resp::Replies;
use crate::session::{Disposition, ProtocolState, Session};
use crate::shard::access::ShardLocks;
use crate::stats::Counter;

/// Maximum time to delay a redirect to a member that may not yet know that it owns the slot. That
/// member would redirect the client back, and clients follow only a few redirects. Members report
/// their current map to each other every 50 ms.
const SENT_BACK_MAX: Duration = Duration::from_millis(250);

/// Returns whether the primaries of `slots` are known to have applied the map that made them
/// primary. A dead primary is ignored, because it cannot redirect a client back.
fn know(view: &View, slots: &[Slot]) -> bool {
    slots.iter().all(|&slot| {
        let config = view.map.slot(slot);
        let primary = config.primary.filter(|primary| view.map.is_alive(*primary));
        primary.is_none_or(|primary| view.leases.has_applied(primary, config.ver))
    })
}

impl RequestBatch {
    /// Forwards, redirects or holds a request that this member cannot execute.
    pub(super) fn send_elsewhere<C: ShardLocks>(
        &mut self,
        idx: usize,
        (read, session): (&ConnectionInput, &mut Session),
        (Touched { scope, is_write }, is_behind): (Touched<'_>, bool),
        with: RouteContext<'_, C>,
    ) -> Step {
        if let Some(guest) = &mut session.guest {
            guest.elsewhere = Some(with.view.map.idx);
            return Step::Done;
        }
        let is_one = matches!(scope, Scope::Slot(_));
        let has_asked = session.backlog.as_ref().is_some_and(|backlog| backlog.has_asked());
        if is_behind || !is_one && has_asked {
            // The request must not overtake requests in flight, which may still be rerouted.
            return Step::Held;
        }
        if self.begin_procedure(idx, (read.connection, session), scope.slots(), with) {
            return Step::Done;
        }
        let wants_loan = match self.borrow(idx, (read, session), is_write, with) {
            Ok(wants_loan) => wants_loan,
            Err(Lent) => return Step::Done,
        };
        if session.is_cluster_view() && !wants_loan && !know(with.view, scope.slots()) {
            let since = *session.held_since.get_or_insert(with.now.instant);
            if with.now.instant.since(since) < SENT_BACK_MAX {
                return Step::Held;
            }
        }
        let asked = if session.is_cluster_view() && !wants_loan {
            Err(match scope.slots() {
                [slot] => cluster::moved(&with.view.map, *slot),
                _ => cluster::CROSS_SLOT,
            })
        } else {
            self.parts_of(idx, (read, session), scope, with)
        };
        match asked {
            Ok(divided) => {
                session.held_since = None;
                let touched = Touched { scope, is_write };
                let first = self.ask(read.connection, session, (divided, touched), wants_loan);
                if let Some(at) = self.requests[idx].key().filter(|_| wants_loan) {
                    self.borrowed.asked(at.hash, first, with.now.instant);
                }
                session.fate = self.fate_after(idx);
            }
            Err(failure) => self.fail(idx, session, &failure, with),
        }
        Step::Done
    }

    /// Rejects a request with an error instead of forwarding it.
    pub(super) fn fail<C: ShardLocks>(
        &mut self,
        idx: usize,
        session: &mut Session,
        Failure(text): &Failure,
        with: RouteContext<'_, C>,
    ) {
        let from = (self.output.bytes.len(), self.output.inserts.len());
        commands::failed(text, &mut self.counts, &mut self.output);
        self.end_refused(idx, session, from, with);
    }

    /// Splits a request into the parts that other members execute.
    fn parts_of<C: ShardLocks>(
        &self,
        idx: usize,
        (read, session): (&ConnectionInput, &mut Session),
        scope: &Scope,
        with: RouteContext<'_, C>,
    ) -> Result<Divided, Failure> {
        let whole = |slot, bytes, merge| Ok((vec![(Route::Slot(slot), bytes)], merge, Vec::new()));
        let (
            RequestKind::Resp { args, command: Some(id), is_inline, .. },
            ProtocolState::Resp(resp),
        ) = (&self.requests[idx].what, &mut session.speaks)
        else {
            let slot = scope.slots().first().copied().unwrap_or(Slot::MIN);
            return whole(slot, self.bytes_of(idx, read).to_vec(), Merge::One);
        };
        if let (Scope::Slot(slot), None, false) = (scope, &resp.queue, *is_inline) {
            // Forward the client's bytes unchanged.
            return whole(*slot, self.bytes_of(idx, read).to_vec(), Merge::One);
        }
        let map = &with.view.map;
        let nodes = map.nodes().filter(|(_, record)| record.is_alive);
        let holders = nodes.filter(|(_, record)| !record.announced.is_witness);
        let members: Vec<Member> = holders.map(|(node, record)| record.member(node)).collect();
        let among = (with.node.hash_seed, &members[..]);
        let input = if *is_inline { &self.inline } else { &self.input };
        let args = Args { input, ranges: &self.ranges[args.clone()] };
        let Some(queue) = resp.queue.take().filter(|_| *id == CommandId::Exec) else {
            return split::split(*id, args, among).map(|(parts, merge)| (parts, merge, Vec::new()));
        };
        let mut primaries = scope.slots().iter().map(|slot| map.slot(*slot).primary);
        let first = primaries.next();
        if let [slot, ..] = scope.slots()
            && primaries.all(|primary| Some(primary) == first)
        {
            return whole(*slot, split::transaction(&queue), Merge::Last);
        }
        split::split_queue(&queue, among)
    }

    /// Returns the connection's disposition after request `idx` has been forwarded.
    pub(super) fn fate_after(&self, idx: usize) -> Disposition {
        let is_kept = match &self.requests[idx].what {
            RequestKind::Http { is_keep_alive, .. } => *is_keep_alive,
            RequestKind::Resp { .. }
            | RequestKind::RespBroken(_)
            | RequestKind::HttpRefused(_)
            | RequestKind::HandOver
            | RequestKind::HttpContinue => true,
        };
        if is_kept { Disposition::Open } else { Disposition::Close }
    }

    /// Returns the original bytes of request `idx`.
    fn bytes_of(&self, idx: usize, read: &ConnectionInput) -> &[u8] {
        &self.input[self.requests[idx].start..self.start_after(idx, read)]
    }

    /// Returns the frame that forwards request `idx` unchanged. Returns `None` if the input buffer
    /// does not hold the request in a form that can be forwarded, as with an inline command or
    /// `EXEC`.
    pub(super) fn frame_of(
        &self,
        idx: usize,
        read: &ConnectionInput,
        spoken: Spoken,
    ) -> Option<Vec<u8>> {
        let is_whole = match &self.requests[idx].what {
            RequestKind::Resp { is_inline, command, .. } => {
                !is_inline && *command != Some(CommandId::Exec)
            }
            RequestKind::Http { .. } => true,
            RequestKind::RespBroken(_)
            | RequestKind::HttpRefused(_)
            | RequestKind::HandOver
            | RequestKind::HttpContinue => false,
        };
        is_whole.then(|| spoken.frame(self.bytes_of(idx, read), false))
    }

    /// Queues the parts of a request for forwarding. Returns the ticket of the first part.
    fn ask(
        &mut self,
        connection: usize,
        session: &mut Session,
        ((parts, merge, kinds), Touched { scope, is_write }): (Divided, Touched<'_>),
        wants_loan: bool,
    ) -> Ticket {
        let spoken = Spoken::of(session);
        let part = |(to, bytes): PartOf| Part::new(spoken.frame(&bytes, wants_loan), to, is_write);
        let mut parts = Box::new(Scatter::new(parts.into_iter().map(part).collect(), merge));
        parts.set_kinds(&kinds);
        parts.is_wide = scope.slots().len() > 1;
        let first = self.take_tickets(parts.tickets());
        let first_ticket = ticket(self.worker, connection, first);
        parts.set_tickets(first_ticket);
        let at = (self.output.bytes.len(), self.output.inserts.len());
        self.wait(at, first, Waits::Others(parts));
        if let (ProtocolState::Resp(resp), Some(waiting)) =
            (&mut session.speaks, self.waiting.last_mut())
        {
            waiting.reply.is_silent = resp.replies != Replies::On;
            if resp.replies == Replies::SkipNext {
                resp.replies = Replies::On;
            }
        }
        first_ticket
    }

    /// Tries to serve a read of a remote key from the hot-key cache. Returns `Err` if the reply was
    /// written, and otherwise whether the forwarded request should ask for a hot-key lease.
    fn borrow<C: ShardLocks>(
        &mut self,
        idx: usize,
        (read, session): (&ConnectionInput, &mut Session),
        is_write: bool,
        with: RouteContext<'_, C>,
    ) -> Result<bool, Lent> {
        let may_borrow = match (&self.requests[idx].what, &session.speaks) {
            (
                RequestKind::Resp { command: Some(CommandId::Get), is_inline: false, .. },
                ProtocolState::Resp(resp),
            ) => resp.is_plain() && (!resp.is_cluster_view || resp.is_read_only),
            (
                RequestKind::Http { plain: Some(plain), is_keep_alive, .. },
                ProtocolState::Http(_),
            ) => plain.method == Method::Get && *is_keep_alive,
            _ => false,
        };
        let Some(at) = self.requests[idx].key().filter(|_| may_borrow && !is_write) else {
            return Ok(false);
        };
        let request = (
            Spoken::of(session),
            &self.input[self.requests[idx].start..self.start_after(idx, read)],
        );
        let often = with.view.map.balancing.tuning.spread_from;
        self.borrowed.distrust(with.view.leases.distrusts());
        match self.borrowed.look(at.hash, request, (with.now.instant, often)) {
            Borrow::Answer(answer) => {
                self.output.bytes.extend_from_slice(answer);
                self.counts.add(Counter::Borrowed, 1);
                session.held_since = None;
                Err(Lent)
            }
            Borrow::Ask => Ok(true),
            Borrow::No => Ok(false),
        }
    }
}

/// Marks a read that was served from the hot-key cache.
struct Lent;

/// The namespace and protocol that a peer needs to decode a client's request and encode the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Spoken {
    pub(super) namespace: NamespaceId,
    pub(super) language: Language,
}

impl Spoken {
    pub(super) fn of(session: &Session) -> Self {
        let (namespace, language) = match &session.speaks {
            ProtocolState::Resp(resp) if resp.protocol == Protocol::Three => {
                (resp.namespace, Language::Resp3)
            }
            ProtocolState::Resp(resp) => (resp.namespace, Language::Resp2),
            ProtocolState::Http(_) => (NamespaceId::DEFAULT, Language::Http),
        };
        Self { namespace, language }
    }

    /// Builds the frame that forwards the request `bytes`, optionally asking for a hot-key lease.
    /// [`Scatter::set_tickets`] fills in the ticket later.
    pub(super) fn frame(self, bytes: &[u8], wants_loan: bool) -> Vec<u8> {
        let Self { namespace, language } = self;
        let (ticket, map) = (ticket(0, 0, 0), MapIdx(0));
        Frame::ForwardedRequest(ForwardedRequest {
            ticket,
            map,
            namespace,
            language,
            wants_loan,
            bytes,
        })
        .to_bytes()
    }
}
