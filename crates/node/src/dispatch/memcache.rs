//! Decodes the requests of memcached connections, and passes them to the general routing code.
//! See [`crate::memcache`].

mod fast;

use std::ops::Range;

use ringhold_request::args::Args;
use ringhold_shard::access::Access;
use ringhold_types::time::Now;
use ringhold_wire::memcache as wire;
use ringhold_wire::memcache::decode::{Decoded, Decoder};
use ringhold_wire::memcache::encode::{Envelope, Exchange};
use ringhold_wire::memcache::{Format, Invalid, Operation};
use ringhold_wire::resp::table::CommandId;

use super::route::{RouteContext, RouteOutcome};
use super::{ConnectionInput, Request, RequestBatch, RequestKind};
use crate::commands::{BatchContext, Call};
use crate::connection::{ConnectionState, Disposition};
use crate::input::footprint::Scope;
use crate::layout::Gate;
use crate::memcache::{self, access, errors};
use crate::session::{ProtocolState, Session};
use crate::state::NodeState;

/// Maximum number of requests decoded for a connection per batch. A request may take only two
/// bytes, and those behind one that is on hold are decoded again.
const REQUESTS_MAX: usize = 512;

/// A memcached request. These are stored apart from the [`Request`]s, to keep those small.
#[derive(Debug)]
pub(super) struct MemcacheRequest {
    request: wire::Request,
    /// Offset of the request in the input buffer.
    start: usize,
    /// The decoder's state at `start`, which may be in the middle of a line.
    decoder: Decoder,
}

impl RequestBatch {
    /// Decodes the range `bytes` of the input. Returns the offset of the first undecoded byte, and
    /// whether complete requests may follow it.
    #[inline(never)]
    pub(super) fn decode_memcache(
        &mut self,
        node: &NodeState,
        session: &mut ConnectionState,
        Range { mut start, end }: Range<usize>,
    ) -> (usize, bool) {
        let Some(mut state) = session.memcache.take() else { return (start, false) };
        let value_len_max = memcache::value_len_max(session, self.value_len_max);
        // A login changes the limit on values.
        let count_max = if session.is_authenticated { REQUESTS_MAX } else { 1 };
        let (namespace, requests_end) = (session.namespace, self.requests.len() + count_max);
        state.missing_len = 0;
        while start < end && self.requests.len() < requests_end {
            let (decoder, input) = (state.decoder, &self.input[..end]);
            let (mut request, next) = match state.decoder.decode(input, start, value_len_max) {
                Decoded::Request(request, next) => (request, next),
                Decoded::Discarded(next) => {
                    start = next;
                    continue;
                }
                Decoded::Incomplete(missing_len) => {
                    state.missing_len = missing_len;
                    break;
                }
            };
            let mut key = None;
            if !request.has_base64_key() {
                let bytes = &input[request.key.clone()];
                key = request.operation.is_keyed().then(|| node.hash_seed.key(bytes));
            } else if memcache::key_of(Exchange { request: &request, input }).is_empty() {
                request.operation = Operation::Invalid(Invalid::Base64);
            }
            if let Operation::Flush | Operation::ResetStats = request.operation {
                self.push_as_resp(&request.operation, start, session);
            } else {
                let (number, is_write) = (self.memcache.len(), request.operation.is_write());
                let kind = RequestKind::Memcache { number, key, namespace, is_write };
                self.requests.push(Request::new(start, kind));
            }
            self.memcache.push(MemcacheRequest { request, start, decoder });
            start = next;
        }
        let has_more = start < end && state.missing_len == 0;
        session.memcache = Some(state);
        (start, has_more)
    }

    /// Adds a flush as `FLUSHDB`, which reaches every primary, or a reset as `CONFIG RESETSTAT`.
    #[cold]
    fn push_as_resp(&mut self, operation: &Operation, start: usize, session: &ConnectionState) {
        let (id, argv): (_, &[&str]) = if let Operation::Flush = operation {
            (CommandId::FlushDb, &["FLUSHDB"])
        } else {
            (CommandId::Config, &["CONFIG", "RESETSTAT"])
        };
        let first = self.ranges.len();
        for arg in argv {
            self.ranges.push(self.inline.len()..self.inline.len() + arg.len());
            self.inline.extend_from_slice(arg.as_bytes());
        }
        let (args, command, namespace) = (first..self.ranges.len(), Some(id), session.namespace);
        let kind = RequestKind::Resp { args, command, key: None, namespace, is_inline: true };
        self.requests.push(Request::new(start, kind));
    }

    /// Returns the memcached request at offset `start` of the input buffer.
    fn memcache_at(&self, start: usize) -> &MemcacheRequest {
        &self.memcache[self.memcache.partition_point(|request| request.start < start)]
    }

    /// Returns the request with the `number` in its [`RequestKind::Memcache`].
    pub(super) fn exchange(&self, number: usize) -> Exchange<'_> {
        Exchange { request: &self.memcache[number].request, input: &self.input }
    }

    /// Makes the decoder of a memcached session resume at the request at offset `start`.
    pub(super) fn rewind_memcache(&self, session: &mut Session, start: usize) {
        if let Some(state) = session.memcache_mut() {
            state.decoder = self.memcache_at(start).decoder;
        }
    }

    /// Returns the slot of a request, and whether it may write.
    pub(super) fn memcache_scope(
        &self,
        number: usize,
        session: &ConnectionState,
        node: &NodeState,
    ) -> (Scope, bool) {
        let exchange = self.exchange(number);
        if !(exchange.request.operation.is_keyed() && session.is_authenticated) {
            return (Scope::Session, false);
        }
        let slot = node.layouts().slot_of(session.namespace, &memcache::key_of(exchange));
        (Scope::Slot(slot), exchange.request.operation.is_write())
    }

    /// Checks and routes request `idx` of a memcached client, and translates its failure.
    #[inline(never)]
    pub(super) fn route_memcache(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        batch: BatchContext<'_>,
        ctx: Option<RouteContext<'_>>,
    ) -> RouteOutcome {
        let request = &self.memcache_at(self.requests[idx].start).request;
        let (envelope, is_end) = (request.envelope(), request.format == Format::End);
        // The end of a list depends on whether any of its keys fails.
        if is_end && self.has_pending_replies(session)
            || session.reply_queue.as_ref().is_some_and(|it| it.has_barrier() || it.is_full())
        {
            return RouteOutcome::Held;
        }
        let (start, ticket) = (self.output.bytes.len(), self.ticket_next());
        self.envelope = Some(envelope);
        let outcome = match session.memcache_mut().map(|state| &mut state.list_error) {
            // The remaining keys of a failed list are skipped, since each might wait for a timeout.
            Some(error @ Some(_)) if is_end || envelope == Envelope::Listed => {
                self.output.bytes.extend(error.take_if(|_| is_end).unwrap_or_default());
                RouteOutcome::Done
            }
            Some(_) | None => self
                .admit_memcache(idx, session, batch, ctx)
                .unwrap_or_else(|| self.execute_general(idx, read, session, batch, ctx)),
        };
        self.envelope = None;
        // A reply that took a ticket is translated when it leaves the reply queue.
        if let Some(state) = session.memcache_mut().filter(|_| ticket == self.ticket_next()) {
            errors::translate(envelope, start, &mut self.output.bytes, &mut state.list_error);
        }
        if outcome == RouteOutcome::Done {
            session.end_hold();
        }
        outcome
    }

    /// Refuses or holds request `idx`. Returns `None` if it is to be routed.
    fn admit_memcache(
        &mut self,
        idx: usize,
        session: &mut Session,
        BatchContext { node, .. }: BatchContext<'_>,
        ctx: Option<RouteContext<'_>>,
    ) -> Option<RouteOutcome> {
        // The general path holds every request until the users are known.
        let (ProtocolState::Resp(resp), false) = (&mut session.protocol, self.is_awaiting_users)
        else {
            return None;
        };
        if !resp.refresh_user(node) {
            (session.disposition, resp.is_authenticated) = (Disposition::Close, false);
            return Some(RouteOutcome::Done);
        }
        let request = &self.memcache_at(self.requests[idx].start).request;
        let exchange = Exchange { request, input: &self.input };
        if access::is_optional_login(exchange, resp, node) {
            resp.set_user(None);
        }
        if let Err(failure) = access::admit(exchange, resp, node) {
            errors::write(&failure, &mut self.counts, &mut self.output);
            return Some(RouteOutcome::Done);
        }
        // A node of an older release cannot decode a forwarded memcached request.
        let is_gated = request.operation.is_keyed() && resp.is_authenticated;
        if !is_gated || node.layouts().is_gate(Gate::Open) {
            return None;
        }
        node.layouts().want_gate();
        ctx.map(|ctx| self.hold_for_map(idx, session, ctx))
    }

    /// Executes a request on this node.
    #[inline(never)]
    pub(super) fn execute_memcache(
        &mut self,
        number: usize,
        session: &mut ConnectionState,
        access: &mut Access<'_>,
        node: &NodeState,
        now: Now,
    ) -> Disposition {
        let exchange = Exchange { request: &self.memcache[number].request, input: &self.input };
        let mut call = Call {
            node,
            session,
            access,
            now,
            args: Args { input: &[], ranges: &[] },
            large: &mut [],
            may_exceed_budget: true,
            counts: &mut self.counts,
            out: &mut self.output,
        };
        memcache::execute(exchange, &mut call)
    }

    /// Shows a request to monitors as its equivalent RESP command and its key.
    pub(super) fn show_memcache(
        &self,
        number: usize,
        resp: &ConnectionState,
        node: &NodeState,
        wall: Now,
    ) {
        let exchange = self.exchange(number);
        let operation = &exchange.request.operation;
        if let [(id, _), ..] = access::equivalents(operation)
            && operation.is_keyed()
            && resp.is_authenticated
        {
            let args = [id.command().name.as_bytes(), &memcache::key_of(exchange)];
            let feed = &node.telemetry.monitors;
            feed.publish(wall, resp.namespace, &resp.record.address, args.into_iter());
        }
    }
}
