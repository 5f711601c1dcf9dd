//! Handlers for HTTP requests on keys.

mod answer;
mod lease;
mod verbs;

use ringhold_store::entry::Lookup;
use ringhold_store::hash::KeyHash;
use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::{Duration, Now, UnixTime};
use ringhold_wire::http::decode::{Decoder, Method, Plain, Refusal, Request};
use ringhold_wire::http::encode::{Comparison, names_version};
use ringhold_wire::http::routes::name_of;

use answer::Answer;

use super::entry::{EntryError, Target, ValueType};
use super::ops::{self, Found, New, NotStored, Stored, Terms};
use super::options::Lifetime;
use crate::args::LargeArg;
use crate::output::Output;
use crate::session::Disposition;
use crate::shard::Key;
use crate::shard::access::{Access, ShardLocks};
use crate::shard::content_types::OwnContentType;
use crate::state::NodeState;
use crate::stats::{Counter, Counts};
use ringhold_store::entry::EntryRef;

/// The raw bytes of one request, with the results of routing it.
#[derive(Debug)]
pub struct Parts<'a> {
    /// The request line and header fields.
    pub head: &'a [u8],
    /// The buffered request body.
    pub body: &'a [u8],
    /// Slot and hash of the request's key.
    pub at: KeyHash,
    /// The body, if it was streamed into the store's pages.
    pub large: Option<LargeArg>,
    /// Whether another member has already authorized the client.
    pub is_trusted: bool,
}

/// Returns the error for a body over the value size limit. The connection closes because the body
/// is not read.
#[must_use]
pub fn too_large() -> Refusal {
    Refusal {
        status: 413,
        code: "value-too-large",
        detail: "the value exceeds this node's size limit (--max-value) or does not fit in its \
             namespace's quota",
        is_head: false,
        allow: None,
        used: None,
        is_for_control: false,
    }
}

/// Returns the error for a request that timed out while the buffer budget was exhausted.
#[must_use]
pub fn crowded() -> Refusal {
    Refusal {
        status: 503,
        code: "too-much-in-flight",
        detail: "too many bytes in flight for all clients (--max-in-flight), retry",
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
pub fn down() -> Refusal {
    Refusal {
        code: "cluster-down",
        detail: "the key's slot is unavailable and the request was not executed: this node cannot \
             reach a quorum of voters, see GET /v1/cluster",
        ..not_served()
    }
}

/// Returns the error for a write that was rejected because the slot has too few in-sync replicas.
#[must_use]
pub fn too_few_copies() -> Refusal {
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
        detail: "the write was executed but timed out waiting for acknowledgment: read the key to \
             check whether it took effect",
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
        detail: "too many connections to this node (--max-connections), retry",
        ..too_large()
    }
}

/// Decodes, authorizes and executes one request. Returns whether the connection stays open.
pub fn request<C: ShardLocks>(
    parts: Parts<'_>,
    access: &mut Access<'_, C>,
    (node, now): (&NodeState, Now),
    counts: &mut Counts,
    out: &mut Output,
) -> Disposition {
    counts.add(Counter::Requests, 1);
    let request = match Decoder::new().decode(parts.head) {
        Ok(Some(request)) => request,
        Ok(None) => return Disposition::Close,
        Err(refusal) => return refused(&refusal, node, out),
    };
    if !parts.is_trusted
        && let Some(refusal) = denied(&request, node)
    {
        let mut answer = Answer::to(&request, parts.at, node, out);
        answer.problem(&refusal);
        return answer.fate;
    }
    let Some(namespace) = namespace_of(&request, node) else {
        let mut answer = Answer::to(&request, parts.at, node, out);
        answer.simple_problem(
            404,
            "no-such-namespace",
            "namespace not found: create it with PUT /v1/ns/{name}",
        );
        return answer.fate;
    };
    serve(&Request { namespace, ..request }, parts, access, (node, now), counts, out)
}

/// Returns the ID of the request's namespace, or `None` if the namespace does not exist.
#[must_use]
pub fn namespace_of(request: &Request<'_>, node: &NodeState) -> Option<NamespaceId> {
    request
        .namespace_name
        .map_or(Some(request.namespace), |name| node.namespaces.id_of(&name_of(name)))
}

/// Executes a request that was already validated during decoding. Returns whether the connection
/// stays open.
pub fn plain<C: ShardLocks>(
    plain: &Plain,
    parts: Parts<'_>,
    access: &mut Access<'_, C>,
    (node, now): (&NodeState, Now),
    counts: &mut Counts,
    out: &mut Output,
) -> Disposition {
    counts.add(Counter::Requests, 1);
    let request = plain.request(parts.head);
    serve(&request, parts, access, (node, now), counts, out)
}

/// Appends the response to a plain `GET` or `HEAD`, given the result of a lookup made at slot time
/// `clock`. Returns whether the connection stays open.
///
/// Returns `None` and appends nothing if the full handler has to run instead: an expired entry must
/// be deleted through the log first, and a value of another type is an error.
#[inline]
pub fn answer_read(
    lookup: Lookup<'_>,
    (plain, at): (&Plain, KeyHash),
    (node, clock): (&NodeState, UnixTime),
    counts: &mut Counts,
    out: &mut Output,
) -> Option<Disposition> {
    let fate = if plain.is_keep_alive { Disposition::Open } else { Disposition::Close };
    let mut answer = Answer {
        node,
        fate,
        out,
        at: Some(at),
        is_hit: None,
        is_head: plain.method == Method::Head,
        is_keep_alive_told: plain.is_keep_alive_told,
    };
    match lookup {
        Lookup::Hit(entry) if ValueType::String.accepts(&entry) => {
            counts.add(Counter::Hits, 1);
            answer.value(&entry, clock);
        }
        Lookup::Miss => {
            counts.add(Counter::Misses, 1);
            answer.missing();
        }
        Lookup::Hit(_) | Lookup::Expired => return None,
    }
    counts.add(Counter::Requests, 1);
    Some(fate)
}

fn serve<C: ShardLocks>(
    request: &Request<'_>,
    mut parts: Parts<'_>,
    access: &mut Access<'_, C>,
    (node, now): (&NodeState, Now),
    counts: &mut Counts,
    out: &mut Output,
) -> Disposition {
    let mut answer = Answer::to(request, parts.at, node, out);
    let key = Key { namespace: request.namespace, bytes: &request.key, at: parts.at };
    let body = (parts.body, parts.large.as_mut());
    match request.method {
        Method::Get | Method::Head => read(request, key, access, now, &mut answer),
        Method::Put => put(request, key, body, access, now, &mut answer),
        Method::Delete => delete(request, key, access, now, &mut answer),
        Method::Incr => verbs::incr(request, key, access, now, &mut answer),
        Method::Touch => verbs::touch(request, key, access, now, &mut answer),
        Method::Append | Method::Prepend => {
            verbs::join(request, key, body, access, now, &mut answer);
        }
        Method::FillLease => lease::fill_lease(request, key, access, now, &mut answer),
    }
    match answer.is_hit {
        Some(true) => counts.add(Counter::Hits, 1),
        Some(false) => counts.add(Counter::Misses, 1),
        None => {}
    }
    answer.fate
}

/// Appends the error response for a request that could not be decoded.
pub fn refused(refusal: &Refusal, node: &NodeState, out: &mut Output) -> Disposition {
    let fate = if refusal.used.is_some() { Disposition::Open } else { Disposition::Close };
    let mut answer = Answer {
        node,
        fate,
        out,
        at: None,
        is_hit: None,
        is_head: refusal.is_head,
        is_keep_alive_told: false,
    };
    answer.problem(refusal);
    fate
}

/// Returns whether the request is authorized, so that its body may be streamed into the store. The
/// large body of an unauthorized request is discarded as it arrives, and the error follows it.
#[must_use]
pub fn may_send(request: &Request<'_>, node: &NodeState) -> bool {
    denied(request, node).is_none()
}

/// Returns the error for an unauthorized request, or `None` if access is allowed.
fn denied(request: &Request<'_>, node: &NodeState) -> Option<Refusal> {
    refusal_of_access(request.host, request.origin, request.authorization, node)
}

/// Checks the `Host`, `Origin` and `Authorization` header fields.
///
/// Returns an error for a host name that is not this node's, a cross-origin request, or a missing
/// or wrong password.
#[must_use]
pub fn refusal_of_access(
    host: Option<&[u8]>,
    origin: Option<&[u8]>,
    authorization: Option<&[u8]>,
    node: &NodeState,
) -> Option<Refusal> {
    let deny =
        |status, code, detail| Some(Refusal { status, code, detail, used: Some(0), ..too_large() });
    if !host.is_none_or(|host| is_our_name(host, node)) {
        return deny(
            403,
            "foreign-host",
            "host name not allowed: use an IP address, localhost or a name set with --server-name",
        );
    }
    if origin.is_some_and(|origin| !is_own_page(origin, host)) {
        return deny(403, "foreign-origin", "cross-origin requests are not allowed");
    }
    if node.passwords.are_required() {
        let token = authorization.and_then(|field| field.split_at_checked(7));
        let is_right = token.is_some_and(|(scheme, token)| {
            scheme.eq_ignore_ascii_case(b"bearer ") && node.passwords.accept(token.trim_ascii())
        });
        if !is_right {
            return deny(
                401,
                "unauthorized",
                "missing or wrong password: send it as Authorization: Bearer",
            );
        }
    }
    None
}

/// Returns whether the request is same-origin: `Origin` (RFC 6454, 7) has the same name and port as
/// `Host`.
fn is_own_page(origin: &[u8], host: Option<&[u8]>) -> bool {
    let authority = origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
    host.zip(authority).is_some_and(|(host, authority)| host.eq_ignore_ascii_case(authority))
}

/// Returns whether `Host` is an IP address, `localhost` or a configured name. Any other name could
/// be one that a malicious site has pointed at this machine (DNS rebinding).
fn is_our_name(host: &[u8], node: &NodeState) -> bool {
    let Ok(host) = std::str::from_utf8(host) else { return false };
    if let Some(literal) = host.strip_prefix('[') {
        return literal
            .split_once(']')
            .is_some_and(|(ip, _)| ip.parse::<std::net::Ipv6Addr>().is_ok());
    }
    let name = host.split_once(':').map_or(host, |(name, _)| name);
    name.eq_ignore_ascii_case("localhost")
        || name.parse::<std::net::Ipv4Addr>().is_ok()
        || node.server_names.iter().any(|known| known.eq_ignore_ascii_case(name))
}

fn read<C: ShardLocks>(
    request: &Request<'_>,
    key: Key<'_>,
    access: &mut Access<'_, C>,
    now: Now,
    answer: &mut Answer<'_>,
) {
    let is_expired = access.read(key.at.slot, |cell| match cell.lookup(key, now) {
        Lookup::Hit(entry) if !ValueType::String.accepts(&entry) => {
            answer.failed(EntryError::WrongType);
            false
        }
        Lookup::Hit(entry) => {
            answer.is_hit = Some(true);
            let clock = cell.clock(key.at.slot, now);
            let version = entry.version();
            let holds = |list, comparison| names_version(list, version.0, comparison);
            if !request.if_match.as_deref().is_none_or(|list| holds(list, Comparison::Strong)) {
                answer.precondition_failed(Some(version));
            } else if request
                .if_none_match
                .as_deref()
                .is_some_and(|list| holds(list, Comparison::Weak))
            {
                answer.not_modified(&entry, clock);
            } else {
                answer.value(&entry, clock);
            }
            false
        }
        Lookup::Miss => {
            answer.is_hit = Some(false);
            answer.missing();
            false
        }
        Lookup::Expired => true,
    });
    if is_expired {
        answer.is_hit = Some(false);
        access.write(key.at.slot, |cell, _| cell.reap(key, now));
        answer.missing();
    }
}

/// Returns whether a write's preconditions hold for the current entry version (RFC 9110, 13.2.2).
fn holds(request: &Request<'_>, old: Option<Version>) -> bool {
    let names = |list, comparison| {
        old.is_some_and(|Version(version)| names_version(list, version, comparison))
    };
    request.if_match.as_deref().is_none_or(|list| names(list, Comparison::Strong))
        && !request.if_none_match.as_deref().is_some_and(|list| names(list, Comparison::Weak))
}

/// Returns the TTL options that the request specifies.
fn terms_of(request: &Request<'_>, default_ttl: Option<Duration>) -> Terms {
    let lifetime = request.ttl.map_or(Lifetime::Default, Lifetime::For);
    Terms { lifetime, stale_for: request.stale_for, default_ttl }
}

/// Returns the content type to store with the body. If it is too long, appends an error response
/// and returns `None`.
fn content_type_of(request: &Request<'_>, answer: &mut Answer<'_>) -> Option<OwnContentType> {
    let kept = answer.node.content_types.keep(request.content_type, request.content_encoding).ok();
    if kept.is_none() {
        answer.simple_problem(
            400,
            "content-type-too-long",
            "Content-Type is limited to 255 bytes, or 254 bytes combined with Content-Encoding",
        );
    }
    kept
}

fn put<C: ShardLocks>(
    request: &Request<'_>,
    key: Key<'_>,
    (bytes, large): (&[u8], Option<&mut LargeArg>),
    access: &mut Access<'_, C>,
    now: Now,
    answer: &mut Answer<'_>,
) {
    let Some(content_type) = content_type_of(request, answer) else { return };
    let terms = terms_of(request, answer.node.namespaces.default_ttl(key.namespace));
    let content_type = content_type.borrow();
    let new = New { bytes, large, content_type, terms, lease: request.lease };
    let target = Target { key, value_type: ValueType::Any, now };
    match ops::put(access, target, new, |old| holds(request, old.map(EntryRef::version))) {
        Ok(Ok(Stored { version, is_created: true })) => {
            answer.head(201).etag(version.0).number("content-length", 0).end();
        }
        Ok(Ok(Stored { version, is_created: false })) => answer.head(204).etag(version.0).end(),
        Ok(Err(NotStored::LeaseLost)) => answer.simple_problem(
            412,
            "lease-lost",
            "the fill lease expired, or the key was written or deleted in the meantime: read the \
             key again",
        ),
        Ok(Err(NotStored::Endless)) => answer.simple_problem(
            400,
            "missing-ttl",
            "stale_for= requires ttl= or a default TTL on the namespace",
        ),
        Ok(Err(NotStored::Condition(before))) => answer.precondition_failed(before),
        Err(error) => answer.failed(error),
    }
}

fn delete<C: ShardLocks>(
    request: &Request<'_>,
    key: Key<'_>,
    access: &mut Access<'_, C>,
    now: Now,
    answer: &mut Answer<'_>,
) {
    let target = Target { key, value_type: ValueType::Any, now };
    match ops::delete(access, target, |old| holds(request, old.map(EntryRef::version))) {
        // Preconditions are ignored if the request would fail without them (RFC 9110, 13.2.1).
        Ok(Found { version: None, .. }) if request.is_strict => answer.missing(),
        Ok(Found { is_deleted: true, .. }) => answer.head(204).end(),
        Ok(Found { version, .. }) => answer.precondition_failed(version),
        Err(error) => answer.failed(error),
    }
}
