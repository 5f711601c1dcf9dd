//! The fast path for a client's request whose only key is on another member. It becomes a [direct
//! request](crate::forward::reply_queue::direct), and takes no shard lock.

use ringhold_cluster::map::view::View;
use ringhold_request::forward_frame::{ForwardedRequest, RequestMode, Sequence, ticket};
use ringhold_shard::Key;
use ringhold_types::id::MapIdx;
use ringhold_wire::http::decode::Method;
use ringhold_wire::resp::table::CommandId;

use super::forward::CacheHit;
use super::route::RouteContext;
use super::{ConnectionInput, RequestBatch, RequestKind};
use crate::forward::client_context::ClientContext;
use crate::forward::reply_queue::direct::Target;
use crate::forward::slot_order::Predecessor;
use crate::input::footprint::{self, Kind};
use crate::layout::{Gate, is_gated};
use crate::session::{ProtocolState, Session};
use crate::state::NodeState;
use crate::stats::Counter;

/// Maximum bytes of a direct request. A longer one costs more to copy than to allocate.
pub(super) const REQUEST_LEN_MAX: usize = 16_000;

impl RequestBatch {
    /// Takes the requests for other members' slots off the local fast paths.
    #[inline(never)]
    pub(super) fn mark_remote(&mut self, view: &View) {
        for request in &mut self.requests {
            request.location.take_if(|it| view.map.slot(it.slot()).primary != Some(view.me));
        }
    }

    /// Forwards request `idx`, or answers it from the hot-key cache. Returns false if it needs the
    /// general path.
    #[inline(never)]
    pub(super) fn forward_directly(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        ctx: RouteContext<'_>,
    ) -> bool {
        let bytes = self.requests[idx].start..self.start_after(idx, read);
        let target = self.direct_target(idx, session, ctx);
        let Some(target) = target.filter(|_| bytes.len() <= REQUEST_LEN_MAX) else { return false };
        let (queue, is_read) = (session.reply_queue.as_deref(), target.kind == Kind::Read);
        let link = queue.map_or(Predecessor::Clear, |it| it.link(target.slot, self.number_next));
        let epoch = ctx.view.map.slot(target.slot).epoch;
        let plain = Sequence { number: 0, predecessor: 0, epoch, may_be_applied: false };
        let sequence = match link {
            _ if target.kind == Kind::Enqueue
                && queue.is_some_and(|it| it.may_await_data(target.slot)) =>
            {
                return false;
            }
            _ if target.is_recorded => match link.predecessor() {
                Some(predecessor) => {
                    Some(Sequence { number: self.number_next, predecessor, ..plain })
                }
                None => return false,
            },
            Predecessor::Clear => None,
            Predecessor::Recorded(_) | Predecessor::Reads
                if is_read
                    && ctx.view.map.has_records()
                    && !queue.is_some_and(|it| it.has_deferred()) =>
            {
                Some(plain)
            }
            Predecessor::Recorded(_) | Predecessor::Reads | Predecessor::Blocked => return false,
        };
        let mode = match sequence
            .is_none()
            .then(|| self.read_hot_key(idx, read, session, !is_read, ctx))
        {
            Some(Ok(true)) => RequestMode::WantsLease,
            Some(Ok(false)) | None => RequestMode::Plain,
            Some(Err(CacheHit)) => return true,
        };
        let (ticket, now) =
            (ticket(self.worker, read.connection, self.take_tickets(1)), ctx.now.instant);
        if let Some(at) = self.requests[idx].key().filter(|_| mode == RequestMode::WantsLease) {
            self.hot_keys.record_lease_request(at.hash, ticket, now);
        }
        self.counts.add(Counter::Forwarded, session.is_client().into());
        self.queue_output(session, now);
        let ClientContext { namespace, protocol, .. } = ClientContext::of(session);
        let (map, bytes) = (MapIdx(0), &self.input[bytes]);
        let request = ForwardedRequest { ticket, map, namespace, protocol, mode, bytes };
        let queue = session.reply_queue.as_mut().expect("the output has been queued");
        ctx.shards
            .outbox
            .send_copy(target.primary, queue.push_direct(request, target, sequence, now));
        true
    }

    fn direct_target(
        &self,
        idx: usize,
        session: &mut Session,
        RouteContext { node, view, .. }: RouteContext<'_>,
    ) -> Option<Target> {
        let slot = self.requests[idx].key()?.slot;
        if session.forwarded.is_some()
            || session.incoming.is_some()
            || node.layouts().is_any_frozen()
            || session.reply_queue.as_ref().is_some_and(|it| it.is_full() || it.has_barrier())
            || self.is_inspected(session) && self.permitted_end(idx..idx + 1, session, node) == idx
        {
            return None;
        }
        let primary =
            view.map.slot(slot).primary.filter(|it| *it != view.me && view.map.is_alive(*it))?;
        let kind = match (&self.requests[idx].kind, &session.protocol) {
            (RequestKind::Resp { command: Some(id), namespace, .. }, ProtocolState::Resp(resp))
                if resp.is_plain()
                    && !resp.is_cluster_view
                    && *namespace == resp.namespace
                    && self.is_self_contained(idx, node) =>
            {
                match (id, self.command_of(idx)?.1) {
                    (CommandId::Get, _) => Kind::Read,
                    (id, args) => footprint::kind(*id, args),
                }
            }
            // The general path escapes slashes, and omits the body of an error for `HEAD`.
            (RequestKind::Http { plain: Some(plain), head, is_keep_alive: true, .. }, _)
                if plain.method != Method::Head
                    && !self.input[head.clone()][plain.key.clone()].contains(&b'/') =>
            {
                if plain.method == Method::Get { Kind::Read } else { Kind::Write }
            }
            _ => return None,
        };
        let is_recorded = kind != Kind::Read && view.map.has_records();
        Some(Target { primary, slot, kind, is_recorded, map: view.map.idx })
    }

    /// Returns whether command `idx` uses only its first key, and nothing of its connection but the
    /// database and the protocol version.
    #[inline]
    pub(super) fn is_self_contained(&self, idx: usize, node: &NodeState) -> bool {
        let RequestKind::Resp { command: Some(id), args, .. } = &self.requests[idx].kind else {
            return false;
        };
        id.is_self_contained(args.len())
            && (node.layouts().is_gate(Gate::Open) || !is_gated(id.command()))
    }

    /// Returns the key of command `idx` as the decoder has located it, if the command is
    /// self-contained and runs now.
    #[inline]
    pub(super) fn decoded_key(
        &self,
        idx: usize,
        session: &Session,
        node: &NodeState,
    ) -> Option<(CommandId, Key<'_>)> {
        let (
            &RequestKind::Resp {
                ref args,
                command: Some(id),
                key: Some(at),
                namespace,
                is_inline: false,
            },
            ProtocolState::Resp(resp),
        ) = (&self.requests[idx].kind, &session.protocol)
        else {
            return None;
        };
        let is_current =
            resp.is_authenticated && resp.queue.is_none() && namespace == resp.namespace;
        let bytes = &self.input[self.ranges[args.start + 1].clone()];
        (is_current && self.is_self_contained(idx, node))
            .then_some((id, Key { namespace, bytes, at }))
    }
}
