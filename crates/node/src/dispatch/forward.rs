//! Forwards requests to other members, or redirects Redis Cluster clients to them.

use std::borrow::Cow;

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Ticket;
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::forward_frame::{ClientProtocol, ticket};
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::Duration;
use ringhold_wire::http::decode::Method;
use ringhold_wire::resp::table::CommandId;

use super::recording::Resend;
use super::route::{Footprint, RouteContext, RouteOutcome};
use super::{ConnectionInput, RequestBatch, RequestKind};
use crate::commands;
use crate::commands::server::cluster;
use crate::connection::locator::Locator;
use crate::connection::{Disposition, ReplyMode};
use crate::encoding::encode_command;
use crate::forward::client_context::{ClientContext, prefix_of};
use crate::forward::hot_key_cache::CacheDecision;
use crate::forward::merge::Merge;
use crate::forward::multi_step::MultiStepCommand;
use crate::forward::reply_queue::Dependency;
use crate::forward::scatter::{PIPELINED_PARTS_MAX, Part, Scatter};
use crate::forward::slot_order::Predecessor;
use crate::forward::split::{self, Route, RoutedCommand, SplitRequest};
use crate::input::footprint::{self, Kind, Scope};
use crate::session::{ProtocolState, Session};
use crate::stats::Counter;

/// Maximum time to delay a redirect to a member that may not yet know that it owns the slot. That
/// member would redirect the client back, and clients follow only a few redirects. Members report
/// their current map to each other every 50 ms. A redirect to a process that has exited waits
/// too, because the failover usually commits within this time.
const REDIRECT_DELAY_MAX: Duration = Duration::from_millis(250);

/// Returns whether the primaries of `slots` are known to have applied the map that made them
/// primary. A dead primary is ignored, because it cannot redirect a client back.
fn are_primaries_current(view: &View, slots: &[Slot]) -> bool {
    slots.iter().all(|&slot| {
        let config = view.map.slot(slot);
        let primary = config.primary.filter(|primary| view.map.is_alive(*primary));
        primary.is_none_or(|primary| view.leases.has_applied(primary, config.ver))
    })
}

impl RequestBatch {
    /// Forwards, redirects or holds a request that this member cannot execute.
    pub(super) fn forward_or_redirect(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        footprint: Footprint<'_>,
        ctx: RouteContext<'_>,
    ) -> RouteOutcome {
        if let Some(origin) = &mut session.forwarded {
            origin.redirect_map = Some(ctx.view.map.idx);
            return RouteOutcome::Done;
        }
        if !footprint.is_write
            && !self.is_behind(session, footprint.scope)
            && (self.read_backup(idx, session, ctx)
                || self.read_replica(idx, session, footprint.scope, ctx))
        {
            session.end_hold();
            return RouteOutcome::Done;
        }
        let outcome = self.forward_without_local_commands(idx, read, session, footprint, ctx);
        outcome.unwrap_or_else(|| self.forward_parts(idx, read, session, footprint, ctx))
    }

    /// Does the same for a client's request that needs nothing from this node.
    pub(super) fn forward_parts(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        footprint: Footprint<'_>,
        ctx: RouteContext<'_>,
    ) -> RouteOutcome {
        let Footprint { scope, is_write } = footprint;
        if self.is_program(idx, session, scope, ctx.node) {
            return self.forward_program((idx, read.connection), session, scope, ctx);
        }
        let (is_single_slot, is_behind) =
            (matches!(scope, Scope::Slot(_)), self.is_behind(session, scope));
        let has_forwarded = session.reply_queue.as_ref().is_some_and(|queue| queue.has_forwarded());
        if has_forwarded && self.is_barrier(idx, session, scope) && (is_behind || !is_single_slot) {
            // The request must not overtake requests in flight, which may still be rerouted.
            return RouteOutcome::Held;
        }
        if self.begin_multi_step(idx, read.connection, session, scope.slots(), ctx) {
            return RouteOutcome::Done;
        }
        if !is_single_slot && let Some(parts) = self.key_groups(idx, session, ctx) {
            session.end_hold();
            self.await_parts(Box::new(parts), read.connection);
            return RouteOutcome::Done;
        }
        let wants_lease = match self.read_hot_key(idx, read, session, is_write || is_behind, ctx) {
            Ok(wants_lease) => wants_lease,
            Err(CacheHit) => return RouteOutcome::Done,
        };
        let is_redirected = session.is_cluster_view()
            && !wants_lease
            && !self.is_replica_read(idx, session, scope, ctx);
        if is_redirected && !are_primaries_current(ctx.view, scope.slots()) {
            let since = *session.held_since.get_or_insert(ctx.now.instant);
            if ctx.now.instant.since(since) < REDIRECT_DELAY_MAX {
                return RouteOutcome::Held;
            }
        }
        let kind = self.ordering_kind(idx, session, is_write);
        let split_result = if is_redirected {
            Err(match scope.slots() {
                [slot] => {
                    cluster::moved(&ctx.view.map, *slot, self.slot_for_client(idx).unwrap_or(*slot))
                }
                _ => cluster::CROSS_SLOT,
            })
        } else {
            self.split_request_parts(idx, read, session, scope, ctx)
        };
        match split_result {
            Ok(mut split_request) => {
                session.end_hold();
                let by_digest = self.command_of(idx).filter(|(id, _)| id.with_source().is_some());
                split_request.script =
                    by_digest.and_then(|(_, args)| ctx.node.scripts.cache.named(args.get(1)));
                let first = self.forward(
                    read.connection,
                    session,
                    split_request,
                    (scope, kind),
                    wants_lease,
                );
                if let Some(at) = self.requests[idx].key().filter(|_| wants_lease) {
                    self.hot_keys.record_lease_request(at.hash, first, ctx.now.instant);
                }
                session.disposition = self.disposition_after(idx);
            }
            Err(failure) => self.fail(idx, session, &failure, ctx),
        }
        RouteOutcome::Done
    }

    /// Returns whether an earlier request for one of the slots in `scope` is unfinished.
    fn is_behind(&self, session: &Session, scope: &Scope) -> bool {
        session.reply_queue.as_ref().is_some_and(|queue| {
            scope
                .slots()
                .iter()
                .any(|slot| queue.link(*slot, self.number_next) != Predecessor::Clear)
        })
    }

    /// Returns whether request `idx` cannot be in flight together with others.
    fn is_barrier(&self, idx: usize, session: &Session, scope: &Scope) -> bool {
        let (Some((id, args)), ProtocolState::Resp(resp)) =
            (self.command_of(idx), &session.protocol)
        else {
            return false;
        };
        let queued = resp.queue.iter().flat_map(|queue| queue.iter());
        let part_count_max = args.len() + queued.map(|(_, args)| args.len()).sum::<usize>();
        *scope == Scope::AllSlots
            || scope.slots().len() > 1 && part_count_max > PIPELINED_PARTS_MAX
            || MultiStepCommand::is_needed(id, scope.slots(), resp)
    }

    /// Returns the kind of request `idx` as far as its order in a pipeline depends on it.
    pub(super) fn ordering_kind(&self, idx: usize, session: &Session, is_write: bool) -> Kind {
        let announces = |id, args: Args<'_>| footprint::kind(id, args) == Kind::Enqueue;
        let is_announcement = match (self.command_of(idx), &session.protocol) {
            _ if !is_write => return Kind::Read,
            (Some((CommandId::Exec, _)), ProtocolState::Resp(resp)) => {
                resp.queue.iter().flat_map(|it| it.iter()).any(|(id, args)| announces(id, args))
            }
            (Some((id, args)), _) => announces(id, args),
            (None, _) => false,
        };
        if is_announcement { Kind::Enqueue } else { Kind::Write }
    }

    /// Returns the parts of request `idx` if it is an `MGET` that can be grouped by primary.
    fn key_groups(&self, idx: usize, session: &Session, ctx: RouteContext<'_>) -> Option<Scatter> {
        match (self.command_of(idx)?, &session.protocol) {
            ((CommandId::MGet, args), ProtocolState::Resp(resp))
                if resp.is_plain() && !resp.is_cluster_view =>
            {
                Scatter::of_key_groups(
                    args,
                    ClientContext::of(session),
                    Locator::of(ctx.node, resp),
                    &ctx.view.map,
                )
            }
            _ => None,
        }
    }

    /// Makes the connection's next reply wait for `parts`. Returns the ticket of the first part.
    pub(super) fn await_parts(&mut self, mut parts: Box<Scatter>, connection: usize) -> Ticket {
        let first = self.take_tickets(parts.tickets());
        let first_ticket = ticket(self.worker, connection, first);
        parts.set_tickets(first_ticket);
        self.wait(self.output.position(), first, Dependency::Peers(parts));
        first_ticket
    }

    /// Rejects a request with an error instead of forwarding it.
    pub(super) fn fail(
        &mut self,
        idx: usize,
        session: &mut Session,
        Failure { text, .. }: &Failure,
        ctx: RouteContext<'_>,
    ) {
        let from = self.output.position();
        commands::write_error(text, &mut self.counts, &mut self.output);
        self.finish_rejected(idx, session, from, ctx);
    }

    /// Splits a request into the parts that other members execute.
    fn split_request_parts(
        &self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        scope: &Scope,
        ctx: RouteContext<'_>,
    ) -> Result<SplitRequest, Failure> {
        let whole =
            |slot, bytes, merge| Ok(SplitRequest::of((vec![(Route::Slot(slot), bytes)], merge)));
        let client = ClientContext::of(session);
        let (
            RequestKind::Resp { args, command: Some(id), is_inline, .. },
            ProtocolState::Resp(resp),
        ) = (&self.requests[idx].kind, &mut session.protocol)
        else {
            let slot = scope.slots().first().copied().unwrap_or(Slot::MIN);
            let (client, bytes) = self.forwarded_form(idx, read, client);
            return Ok(SplitRequest { contexts: vec![client], ..whole(slot, bytes, Merge::One)? });
        };
        if let (Scope::Slot(slot), None, false) = (scope, &resp.queue, *is_inline) {
            // Forward the client's bytes unchanged.
            return whole(*slot, self.bytes_of(idx, read).into_owned(), Merge::One);
        }
        let map = &ctx.view.map;
        let nodes = map.nodes().filter(|(_, record)| record.is_alive);
        let data_nodes = nodes.filter(|(_, record)| !record.announced.is_witness);
        let members: Vec<Member> = data_nodes.map(|(node, record)| record.member(node)).collect();
        let locator = Locator::of(ctx.node, resp);
        let input = if *is_inline { &self.inline } else { &self.input };
        let args = Args { input, ranges: &self.ranges[args.clone()] };
        let Some(queue) = resp.queue.take().filter(|_| *id == CommandId::Exec) else {
            return split::split(*id, args, locator, &members).map(SplitRequest::of);
        };
        let mut primaries = scope.slots().iter().map(|slot| map.slot(*slot).primary);
        let first = primaries.next();
        if let [slot, ..] = scope.slots()
            && primaries.all(|primary| Some(primary) == first)
        {
            return whole(*slot, split::encode_transaction(&queue, self.tag_of(idx)), Merge::Last);
        }
        split::split_queue(&queue, client, locator, &members)
    }

    /// Returns the connection's disposition after request `idx` has been forwarded.
    pub(super) fn disposition_after(&self, idx: usize) -> Disposition {
        let is_kept = match &self.requests[idx].kind {
            RequestKind::Http { is_keep_alive, .. } => *is_keep_alive,
            RequestKind::Resp { .. }
            | RequestKind::Memcache { .. }
            | RequestKind::RespInvalid(_)
            | RequestKind::HttpRejected(_)
            | RequestKind::HandOver
            | RequestKind::HttpContinue => true,
        };
        if is_kept { Disposition::Open } else { Disposition::Close }
    }

    /// Returns the client's bytes of request `idx`. Only a tag changes.
    fn bytes_of(&self, idx: usize, read: &ConnectionInput) -> Cow<'_, [u8]> {
        let bytes = &self.input[self.requests[idx].start..self.start_after(idx, read)];
        self.with_tenant(idx, bytes).map_or(Cow::Borrowed(bytes), Cow::Owned)
    }

    /// Returns HTTP or memcached request `idx` in the form in which it is forwarded.
    fn forwarded_form(
        &self,
        idx: usize,
        read: &ConnectionInput,
        client: ClientContext,
    ) -> (ClientContext, Vec<u8>) {
        let bytes = self.bytes_of(idx, read);
        let RequestKind::Memcache { number, .. } = self.requests[idx].kind else {
            return (client, with_escaped_key(&bytes));
        };
        let exchange = self.exchange(number);
        let bytes =
            exchange.detach(&crate::memcache::key_of(exchange)).unwrap_or_else(|| bytes.to_vec());
        (ClientContext { protocol: ClientProtocol::Memcache, ..client }, bytes)
    }

    /// Returns the form in which request `idx` can be forwarded as a whole. Returns `None` for
    /// `EXEC`, whose commands are not in the input buffer.
    #[inline]
    pub(super) fn resend_of(
        &self,
        idx: usize,
        read: &ConnectionInput,
        client: ClientContext,
        session: &Session,
    ) -> Option<Resend> {
        let frame = match &self.requests[idx].kind {
            RequestKind::Resp { command: Some(CommandId::Exec), .. }
            | RequestKind::RespInvalid(_)
            | RequestKind::HttpRejected(_)
            | RequestKind::HandOver
            | RequestKind::HttpContinue => return None,
            RequestKind::Resp { is_inline: true, .. } => {
                client.frame_for(session, &encode_command(self.command_of(idx)?.1), false)
            }
            RequestKind::Resp { .. }
                if !client.is_no_touch
                    && !self.requests[idx].has_tag
                    && prefix_of(session).is_empty() =>
            {
                let bytes = self.requests[idx].start..self.start_after(idx, read);
                return Some(Resend::Input(client.namespace, client.protocol, bytes));
            }
            RequestKind::Resp { .. } => client.frame_for(session, &self.bytes_of(idx, read), false),
            RequestKind::Http { .. } | RequestKind::Memcache { .. } => {
                let (client, bytes) = self.forwarded_form(idx, read, client);
                client.frame(&bytes, false)
            }
        };
        Some(Resend::Frame(frame))
    }

    /// Queues the parts of a request for forwarding. Returns the ticket of the first part.
    fn forward(
        &mut self,
        connection: usize,
        session: &mut Session,
        SplitRequest { parts, merge, kinds, contexts, script }: SplitRequest,
        (scope, kind): (&Scope, Kind),
        wants_lease: bool,
    ) -> Ticket {
        let client = ClientContext::of(session);
        let mut contexts = contexts.into_iter();
        // A transaction on the slots of one member is not split.
        let other_slots = scope.slots().get(1..).filter(|_| matches!(merge, Merge::Last));
        let part = |(to, bytes): RoutedCommand| {
            let frame = contexts.next().unwrap_or(client).frame_for(session, &bytes, wants_lease);
            Part::new(frame, to, kind).with_other_slots(other_slots.unwrap_or_default().to_vec())
        };
        let mut parts = Box::new(Scatter::new(parts.into_iter().map(part).collect(), merge));
        parts.set_kinds(&kinds);
        parts.script = script;
        parts.is_spanning = other_slots.is_some_and(|slots| !slots.is_empty());
        let first_ticket = self.await_parts(parts, connection);
        self.apply_reply_mode(session);
        first_ticket
    }

    /// Applies `CLIENT REPLY` to the request that has just been queued for forwarding.
    pub(super) fn apply_reply_mode(&mut self, session: &mut Session) {
        if let (ProtocolState::Resp(resp), Some(waiting)) =
            (&mut session.protocol, self.waiting.last_mut())
        {
            waiting.reply.is_suppressed = resp.reply_mode != ReplyMode::On;
            if resp.reply_mode == ReplyMode::SkipNext {
                resp.reply_mode = ReplyMode::On;
            }
        }
    }

    /// Tries to serve a read of a remote key from the hot-key cache. Returns `Err` if the reply was
    /// written, and otherwise whether the forwarded request should ask for a hot-key lease.
    #[inline]
    pub(super) fn read_hot_key(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        is_write: bool,
        ctx: RouteContext<'_>,
    ) -> Result<bool, CacheHit> {
        let is_cacheable = match (&self.requests[idx].kind, &session.protocol) {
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
        let Some(at) = self.requests[idx].key().filter(|_| is_cacheable && !is_write) else {
            return Ok(false);
        };
        if self.decoded_namespace(idx, ctx.node).is_some_and(|it| !ctx.node.layouts().is_plain(it))
        {
            return Ok(false);
        }
        let client = ClientContext::of(session);
        let request = &self.input[self.requests[idx].start..self.start_after(idx, read)];
        let hot_rate_min = ctx.view.map.balancing.tuning.hot_key_reads_min;
        self.hot_keys.clear_on_clock_fault(ctx.view.leases.clock_faults());
        match self.hot_keys.lookup(at.hash, client, request, ctx.now.instant, hot_rate_min) {
            CacheDecision::Hit(reply) => {
                self.output.bytes.extend_from_slice(reply);
                self.counts.add(Counter::LeasedReads, 1);
                session.end_hold();
                Err(CacheHit)
            }
            CacheDecision::RequestLease => Ok(true),
            CacheDecision::Miss => Ok(false),
        }
    }
}

/// Marks a read that was served from the hot-key cache.
pub(super) struct CacheHit;

/// Copies an HTTP key request, with each `/` in its key written as `%2F`. A primary of an older
/// release would not take the request for a key request, and would send no response.
fn with_escaped_key(request: &[u8]) -> Vec<u8> {
    let method_len = request.iter().position(|&byte| byte == b' ').unwrap_or(0);
    let path = request[method_len..].trim_ascii_start();
    let start = request.len() - path.len();
    let path = path.split(|byte| matches!(byte, b' ' | b'?')).next().unwrap_or_default();
    let route = path.windows(4).position(|it| it == b"/v1/").map_or(&[][..], |at| &path[at..]);
    let segments = if route.starts_with(b"/v1/ns/") { 6 } else { 4 };
    let key = route.splitn(segments, |&byte| byte == b'/').nth(segments - 1);
    let Some(key) = key.filter(|key| key.contains(&b'/')) else { return request.to_vec() };
    let end = start + path.len();
    let escaped = key.split(|&byte| byte == b'/').collect::<Vec<_>>().join(&b"%2F"[..]);
    [&request[..end - key.len()], &escaped, &request[end..]].concat()
}

#[cfg(test)]
mod tests {
    use super::with_escaped_key;

    #[test]
    fn only_slashes_in_the_key_are_escaped() {
        for (target, expected) in [
            ("/v1/keys/a", "/v1/keys/a"),
            ("/v1/keys/users/42/", "/v1/keys/users%2F42%2F"),
            ("/v1/keys/v1/ns/a:incr?by=1/2", "/v1/keys/v1%2Fns%2Fa:incr?by=1/2"),
            ("/v1/ns/keys/keys/a/b", "/v1/ns/keys/keys/a%2Fb"),
            ("http://host/v1/keys/a/b", "http://host/v1/keys/a%2Fb"),
        ] {
            let request = |target| format!("PUT {target} HTTP/1.1\r\na: b/c\r\n\r\n/v1/keys/x/y");
            assert_eq!(with_escaped_key(request(target).as_bytes()), request(expected).as_bytes());
        }
    }
}
