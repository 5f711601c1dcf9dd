//! Handlers for HTTP requests on keys.

pub mod idempotency;
mod lease;
mod page;
mod response;
mod verbs;

use ringhold_request::args::LargeArg;
use ringhold_request::output::Output;
use ringhold_shard::access::Access;
use ringhold_shard::content_types::OwnedContentType;
use ringhold_shard::{Key, ShardState};
use ringhold_store::entry::{EntryRef, Lookup};
use ringhold_store::hash::KeyHash;
use ringhold_types::entry::Version;
use ringhold_types::time::{Duration, Now, UnixTime};
use ringhold_wire::http::decode::{Decoder, Method, PlainRequest, Refusal, Request};
use ringhold_wire::http::encode::{Comparison, matches_version};

use self::response::ResponseWriter;
use super::entry::{Target, ValueType};
use super::ops::{self, DeleteResult, NewValue, NotStored, Stored, TtlOptions};
use super::options::Expiry;
use crate::authorize::http::{AccessError, namespace_of, too_large};
use crate::connection::Disposition;
use crate::state::NodeState;
use crate::stats::{Counter, Counts};
use crate::telemetry::http_args;

/// The node state and time for a request, and the destinations of its counters and response.
pub(crate) struct RequestContext<'a> {
    pub(crate) node: &'a NodeState,
    pub(crate) now: Now,
    pub(crate) counts: &'a mut Counts,
    pub(crate) out: &'a mut Output,
}

/// The result of looking up the key of a plain read.
pub(crate) struct KeyLookup<'a> {
    pub(crate) lookup: Lookup<'a>,
    /// Slot and hash of the key.
    pub(crate) at: KeyHash,
    /// The slot time at which the lookup was made.
    pub(crate) clock: UnixTime,
}

/// The body of a request.
struct Body<'a> {
    /// The buffered bytes.
    bytes: &'a [u8],
    /// The body, if it was streamed into the store's pages.
    large: Option<&'a mut LargeArg>,
}

/// The raw bytes of one request, with the results of routing it.
#[derive(Debug)]
pub struct RawRequest<'a> {
    /// The request line and header fields.
    pub head: &'a [u8],
    /// The buffered request body.
    pub body: &'a [u8],
    /// Slot and hash of the request's key.
    pub at: KeyHash,
    /// The body, if it was streamed into the store's pages.
    pub(crate) large: Option<LargeArg>,
    /// The decision that was made before the request was routed.
    pub access: Result<(), AccessError>,
}

/// Returns the error for a request that timed out while the buffer budget was exhausted.
#[must_use]
pub fn overloaded() -> Refusal {
    Refusal {
        status: 503,
        code: "too-much-in-flight",
        detail: "too many bytes in flight for all clients (--max-in-flight), retry",
        ..too_large()
    }
}

/// Returns the error for a request that the process has no memory to receive.
#[must_use]
pub fn no_memory() -> Refusal {
    Refusal {
        status: 507,
        code: "no-room",
        detail: "the request is too long for the free memory outside --memory: retry or split it, \
                 or raise the container's limit",
        ..too_large()
    }
}

/// Returns the error for a request whose slot has no live replica, or whose primary is not ready.
#[must_use]
pub fn not_served() -> Refusal {
    Refusal {
        status: 503,
        code: "not-served",
        detail: "the key's slot is temporarily unavailable and the request was not executed, retry",
        used: Some(0),
        ..too_large()
    }
}

/// Returns the error for a request whose slot is unavailable while there is no quorum to assign a
/// primary.
#[must_use]
pub(crate) fn cluster_down() -> Refusal {
    Refusal {
        code: "cluster-down",
        detail: "the key's slot is unavailable and the request was not executed: this node cannot \
             reach a quorum of voters, see GET /v1/cluster",
        ..not_served()
    }
}

/// Returns the error for a write that was rejected because the slot has too few in-sync replicas.
#[must_use]
pub(crate) fn too_few_replicas() -> Refusal {
    Refusal {
        status: 503,
        code: "too-few-copies",
        detail: "the key's slot has fewer in-sync replicas than --min-insync and the write was not \
             executed: start a node or wait for a replica to sync",
        used: Some(0),
        ..too_large()
    }
}

/// Returns the error for a write that was executed but may not survive a failover.
#[must_use]
pub fn in_doubt() -> Refusal {
    Refusal {
        status: 504,
        code: "in-doubt",
        detail: "the write may have been executed, but was not acknowledged in time: read the key \
             to check whether it took effect",
        used: Some(0),
        ..too_large()
    }
}

/// Returns the error for a request whose bytes arrived too slowly.
#[must_use]
pub fn too_slow() -> Refusal {
    Refusal {
        status: 408,
        code: "request-too-slow",
        detail: "timed out reading the request: send it without pauses",
        ..too_large()
    }
}

/// Returns the error for a connection over the connection limit. The connection closes.
#[must_use]
pub fn too_many_connections() -> Refusal {
    Refusal {
        status: 503,
        code: "too-many-connections",
        detail: "too many connections to this node (--max-connections or maxclients), retry",
        ..too_large()
    }
}

/// Executes a request, and adds it to the slow log if necessary. `decoded` is its plain form, if it
/// has one. Returns whether the connection stays open.
pub(crate) fn execute(
    decoded: Option<&PlainRequest>,
    raw: RawRequest<'_>,
    access: &mut Access<'_>,
    ctx: RequestContext<'_>,
) -> Disposition {
    let (node, now, head) = (ctx.node, ctx.now, raw.head);
    let is_timed = ctx.counts.timings.is_tracing || decoded.is_none();
    let start = is_timed.then(|| node.telemetry.now());
    let disposition = match decoded {
        Some(decoded) => plain(decoded, raw, access, ctx),
        None => request(raw, access, ctx),
    };
    let (log, duration) =
        (&node.telemetry.slow_log, start.map(|it| node.telemetry.now().since(it)));
    if let Some(duration) = duration.filter(|duration| log.is_slow(*duration)) {
        log.add(node.clock.wall(now), duration, http_args(head).into_iter(), None);
    }
    disposition
}

/// Decodes and executes one request. Returns whether the connection stays open.
fn request(
    raw: RawRequest<'_>,
    access: &mut Access<'_>,
    RequestContext { node, now, counts, out }: RequestContext<'_>,
) -> Disposition {
    counts.add(Counter::Requests, 1);
    let request = match Decoder::new().decode(raw.head) {
        Ok(Some(request)) => request,
        Ok(None) => return Disposition::Close,
        Err(refusal) => return write_refusal(&refusal, node, out),
    };
    if let Err(error) = raw.access {
        let mut response = ResponseWriter::to(&request, raw.at, node, out);
        response.problem(&error.refusal());
        return response.disposition;
    }
    let Some(namespace) = namespace_of(&request, node) else {
        let mut response = ResponseWriter::to(&request, raw.at, node, out);
        response.simple_problem(
            404,
            "no-such-namespace",
            "namespace not found: create it with `ringhold ns set NAME` or PUT /v1/ns/NAME",
        );
        return response.disposition;
    };
    let ctx = RequestContext { node, now, counts, out };
    serve(&Request { namespace, ..request }, raw, access, ctx)
}

/// Executes a request that was already validated during decoding. Returns whether the connection
/// stays open.
fn plain(
    plain: &PlainRequest,
    raw: RawRequest<'_>,
    access: &mut Access<'_>,
    ctx: RequestContext<'_>,
) -> Disposition {
    ctx.counts.add(Counter::Requests, 1);
    let request = plain.request(raw.head);
    serve(&request, raw, access, ctx)
}

/// Appends the response to a plain `GET` or `HEAD`, given the result of a lookup made at slot time
/// `clock`. Returns whether the connection stays open.
///
/// Returns `None` and appends nothing if the full handler has to run instead: an expired entry must
/// be deleted through the log first, and a collection is read in pages.
#[inline]
pub(crate) fn respond_to_read(
    plain: &PlainRequest,
    KeyLookup { lookup, at, clock }: KeyLookup<'_>,
    node: &NodeState,
    counts: &mut Counts,
    out: &mut Output,
) -> Option<Disposition> {
    let disposition = if plain.is_keep_alive { Disposition::Open } else { Disposition::Close };
    let mut response = ResponseWriter {
        node,
        disposition,
        out,
        at: Some(at),
        is_hit: None,
        is_head: plain.method == Method::Head,
        must_confirm_keep_alive: plain.must_confirm_keep_alive,
    };
    match lookup {
        Lookup::Hit(entry) if ValueType::String.accepts(&entry) => {
            counts.add(Counter::Hits, 1);
            response.value(&entry, clock);
        }
        Lookup::Miss => {
            counts.add(Counter::Misses, 1);
            response.not_found();
        }
        Lookup::Hit(_) | Lookup::Expired => return None,
    }
    counts.add(Counter::Requests, 1);
    Some(disposition)
}

fn serve(
    request: &Request<'_>,
    mut raw: RawRequest<'_>,
    access: &mut Access<'_>,
    RequestContext { node, now, counts, out }: RequestContext<'_>,
) -> Disposition {
    let mut response = ResponseWriter::to(request, raw.at, node, out);
    let key = Key { namespace: request.namespace, bytes: &request.key, at: raw.at };
    let body = Body { bytes: raw.body, large: raw.large.as_mut() };
    match request.method {
        Method::Get | Method::Head => read(request, key, access, now, &mut response),
        Method::Put => put(request, key, body, access, now, &mut response),
        Method::Delete => delete(request, key, access, now, &mut response),
        Method::Incr => verbs::incr(request, key, access, now, &mut response),
        Method::Touch => verbs::touch(request, key, access, now, &mut response),
        Method::Append | Method::Prepend => {
            verbs::concatenate(request, key, body, access, now, &mut response);
        }
        Method::FillLease => lease::fill_lease(request, key, access, now, &mut response),
    }
    match response.is_hit {
        Some(true) => counts.add(Counter::Hits, 1),
        Some(false) => counts.add(Counter::Misses, 1),
        None => {}
    }
    response.disposition
}

/// Appends the error response for a request that could not be decoded.
pub fn write_refusal(refusal: &Refusal, node: &NodeState, out: &mut Output) -> Disposition {
    let disposition = if refusal.used.is_some() { Disposition::Open } else { Disposition::Close };
    let mut response = ResponseWriter {
        node,
        disposition,
        out,
        at: None,
        is_hit: None,
        is_head: refusal.is_head,
        must_confirm_keep_alive: false,
    };
    response.problem(refusal);
    disposition
}

fn read(
    request: &Request<'_>,
    key: Key<'_>,
    access: &mut Access<'_>,
    now: Now,
    response: &mut ResponseWriter<'_>,
) {
    let mut is_collection = false;
    let is_expired = access.read(key.at.slot, |shard| match shard.lookup(key, now) {
        Lookup::Hit(entry) if !ValueType::String.accepts(&entry) => {
            is_collection = true;
            false
        }
        Lookup::Hit(entry) => {
            respond_to_hit(request, &entry, shard.clock(key.at.slot, now), response);
            false
        }
        Lookup::Miss => {
            response.is_hit = Some(false);
            response.not_found();
            false
        }
        Lookup::Expired => true,
    });
    if is_collection {
        page::read(request, key, access, now, response);
    } else if is_expired {
        response.is_hit = Some(false);
        access.write(key.at.slot, |shard, _| shard.remove_if_expired(key, now));
        response.not_found();
    }
}

/// Responds to a read that found `entry` at slot time `clock`.
fn respond_to_hit(
    request: &Request<'_>,
    entry: &EntryRef<'_>,
    clock: UnixTime,
    response: &mut ResponseWriter<'_>,
) {
    response.is_hit = Some(true);
    let version = entry.version();
    let names = |list, comparison| matches_version(list, version.0, comparison);
    if !request.if_match.as_deref().is_none_or(|list| names(list, Comparison::Strong)) {
        response.precondition_failed(Some(version));
    } else if request.if_none_match.as_deref().is_some_and(|list| names(list, Comparison::Weak)) {
        response.not_modified(entry, clock);
    } else {
        response.value(entry, clock);
    }
}

/// Responds to an authorized `consistency=eventual` read from the backup in `shard`. Returns
/// whether the connection stays open.
///
/// Returns `None` and appends nothing for any other request, and unless the backup has a value. A
/// miss or an expiry is left to the primary.
pub(crate) fn read_backup(
    head: &[u8],
    at: KeyHash,
    shard: &ShardState,
    RequestContext { node, now, counts, out }: RequestContext<'_>,
) -> Option<Disposition> {
    let request = Decoder::new().decode(head).ok()?.filter(|request| request.is_eventual)?;
    let key = Key { namespace: namespace_of(&request, node)?, bytes: &request.key, at };
    let Lookup::Hit(entry) = shard.lookup(key, now) else { return None };
    if !ValueType::String.accepts(&entry) {
        return None;
    }
    let mut response = ResponseWriter::to(&request, at, node, out);
    respond_to_hit(&request, &entry, shard.clock(at.slot, now), &mut response);
    counts.add(Counter::Requests, 1);
    counts.add(Counter::Hits, 1);
    Some(response.disposition)
}

/// Returns whether a write's preconditions hold for the current entry version (RFC 9110, 13.2.2).
fn preconditions_hold(request: &Request<'_>, old: Option<Version>) -> bool {
    let names = |list, comparison| {
        old.is_some_and(|Version(version)| matches_version(list, version, comparison))
    };
    request.if_match.as_deref().is_none_or(|list| names(list, Comparison::Strong))
        && !request.if_none_match.as_deref().is_some_and(|list| names(list, Comparison::Weak))
}

/// Returns the TTL options that the request specifies. `fallback` applies if it has no TTL.
fn ttl_options_of(
    request: &Request<'_>,
    fallback: Expiry,
    default_ttl: Option<Duration>,
) -> TtlOptions {
    let expiry = request.ttl.map_or(fallback, Expiry::For);
    TtlOptions { stale_for: request.stale_for, ..TtlOptions::of(expiry, default_ttl) }
}

/// Returns the content type to store with the body. If it is too long, appends an error response
/// and returns `None`.
fn content_type_of(
    request: &Request<'_>,
    response: &mut ResponseWriter<'_>,
) -> Option<OwnedContentType> {
    let kept =
        response.node.content_types.intern(request.content_type, request.content_encoding).ok();
    if kept.is_none() {
        response.simple_problem(
            400,
            "content-type-too-long",
            "Content-Type is limited to 255 bytes, or 254 bytes combined with Content-Encoding",
        );
    }
    kept
}

fn put(
    request: &Request<'_>,
    key: Key<'_>,
    Body { bytes, large }: Body<'_>,
    access: &mut Access<'_>,
    now: Now,
    response: &mut ResponseWriter<'_>,
) {
    let Some(content_type) = content_type_of(request, response) else { return };
    let default_ttl = response.node.namespaces.default_ttl(key.namespace);
    let ttl_options = ttl_options_of(request, Expiry::of_cache(response.node), default_ttl);
    let content_type = content_type.borrow();
    let new = NewValue { bytes, large, content_type, ttl_options, lease: request.lease };
    let target = Target { key, value_type: ValueType::Any, now };
    match ops::put(access, target, new, |old| {
        preconditions_hold(request, old.map(EntryRef::version))
    }) {
        Ok(Ok(Stored { version, is_created: true })) => {
            response.head(201).etag(version.0).number("content-length", 0).end();
        }
        Ok(Ok(Stored { version, is_created: false })) => response.head(204).etag(version.0).end(),
        Ok(Err(NotStored::LeaseLost)) => response.simple_problem(
            412,
            "lease-lost",
            "the fill lease expired, or the key was written or deleted in the meantime: read the \
             key again",
        ),
        Ok(Err(NotStored::MissingTtl)) => response.simple_problem(
            400,
            "missing-ttl",
            "stale_for= requires ttl= or a default TTL on the namespace",
        ),
        Ok(Err(NotStored::Condition(before))) => response.precondition_failed(before),
        Err(error) => response.failed(error),
    }
}

fn delete(
    request: &Request<'_>,
    key: Key<'_>,
    access: &mut Access<'_>,
    now: Now,
    response: &mut ResponseWriter<'_>,
) {
    let target = Target { key, value_type: ValueType::Any, now };
    match ops::delete(access, target, |old| preconditions_hold(request, old.map(EntryRef::version)))
    {
        // Preconditions are ignored if the request would fail without them (RFC 9110, 13.2.1).
        Ok(DeleteResult { version: None, .. }) if request.is_strict => response.not_found(),
        Ok(DeleteResult { is_deleted: true, .. }) => response.head(204).end(),
        Ok(DeleteResult { version, .. }) => response.precondition_failed(version),
        Err(error) => response.failed(error),
    }
}
