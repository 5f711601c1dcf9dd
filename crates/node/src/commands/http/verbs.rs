//! `POST` operations on a key: increment, touch, append and prepend.

use ringhold_shard::Key;
use ringhold_shard::access::Access;
use ringhold_store::entry::{Decision, EntryRef, Outcome, UpdateError};
use ringhold_types::entry::{Deadlines, Version};
use ringhold_types::time::Now;
use ringhold_wire::http::decode::{Method, Request};

use super::response::{ResponseWriter, to_u64};
use super::{Body, preconditions_hold, ttl_options_of};
use crate::commands::entry::{
    EntryError, Target, ValueType, {self},
};
use crate::commands::ops::{
    Increment, NotAdded, stays_cached, {self},
};
use crate::commands::options::Expiry;
use crate::commands::strings::ranges::{Segment, rewrite};

/// `:incr`: a missing counter starts at `initial=` and gets `ttl=`. An existing counter keeps its
/// TTL.
pub(super) fn incr(
    request: &Request<'_>,
    key: Key<'_>,
    access: &mut Access<'_>,
    now: Now,
    response: &mut ResponseWriter<'_>,
) {
    let by = request.by;
    let default_ttl = response.node.namespaces.default_ttl(key.namespace);
    let ttl_options = ttl_options_of(request, Expiry::Default, default_ttl);
    let first = request.initial.checked_add(by);
    let addition = Increment { by, initial: first, ttl_options, is_ttl_kept: true };
    let target = Target { key, value_type: ValueType::String, now };
    match ops::add(access, target, addition, |old| {
        preconditions_hold(request, old.map(EntryRef::version))
    }) {
        Ok(Ok((sum, Version(version)))) => {
            let mut text = itoa::Buffer::new();
            let body = text.format(sum).as_bytes();
            let mut head = response.head(200);
            head.field("content-type", b"text/plain").etag(version);
            head.number("content-length", to_u64(body.len())).end();
            response.out.bytes.extend_from_slice(body);
        }
        Ok(Err(NotAdded::Condition(before))) => response.precondition_failed(before),
        Ok(Err(NotAdded::Overflow)) => {
            response.simple_problem(
                409,
                "overflow",
                "the counter would overflow a signed 64-bit integer",
            );
        }
        Ok(Err(NotAdded::NotInteger)) => {
            response.simple_problem(
                409,
                "not-an-integer",
                "the value is not a signed 64-bit integer",
            );
        }
        Err(error) => response.failed(error),
    }
}

/// `:touch`: changes the TTL and keeps the value and version.
pub(super) fn touch(
    request: &Request<'_>,
    key: Key<'_>,
    access: &mut Access<'_>,
    now: Now,
    response: &mut ResponseWriter<'_>,
) {
    let mut before = None;
    let target = Target { key, value_type: ValueType::Any, now };
    let outcome = entry::edit(access, target, |old, clock| {
        before = old.map(|entry| entry.version());
        let deadlines = Deadlines {
            is_cached: old.is_some_and(|it| stays_cached(it.deadlines(), response.node)),
            ..Deadlines::until(request.ttl.map(|ttl| clock.after(ttl)))
        };
        if preconditions_hold(request, before) {
            Decision::Touch(deadlines)
        } else {
            Decision::Keep
        }
    });
    match outcome {
        Err(error) => response.failed(error),
        Ok(Outcome::Touched) => response.head(204).end(),
        // Preconditions are ignored if the request would fail without them (RFC 9110, 13.2.1).
        Ok(_) if before.is_none() => response.not_found(),
        Ok(_) => response.precondition_failed(before),
    }
}

/// `:append` and `:prepend`: a missing key counts as an empty value.
pub(super) fn concatenate(
    request: &Request<'_>,
    key: Key<'_>,
    Body { bytes, large }: Body<'_>,
    access: &mut Access<'_>,
    now: Now,
    response: &mut ResponseWriter<'_>,
) {
    let default_ttl = response.node.namespaces.default_ttl(key.namespace);
    let mut before = None;
    let outcome =
        Segment::from_request(bytes, large.as_deref()).map_err(EntryError::from).and_then(|new| {
            let parts = |len, version| {
                before = version;
                let mut parts = vec![Segment::Old(0, len), new];
                if request.method == Method::Prepend {
                    parts.reverse();
                }
                preconditions_hold(request, version).then_some(parts)
            };
            let received = large.map(|large| &mut large.writer);
            rewrite(access, key, now, default_ttl, received, parts)
        });
    match outcome {
        Ok(Outcome::Put { version: Version(version), .. }) => {
            response.head(204).etag(version).end();
        }
        Ok(_) => response.precondition_failed(before),
        Err(EntryError::Store(UpdateError::TooLarge { .. })) => response.simple_problem(
            413,
            "value-too-large",
            "the value would exceed this node's limit (--max-value)",
        ),
        Err(error) => response.failed(error),
    }
}
