//! `POST` operations on a key: increment, touch, append and prepend.

use ringhold_store::entry::{Decision, EntryRef, Outcome, UpdateError};
use ringhold_types::entry::{Deadlines, Version};
use ringhold_types::time::Now;
use ringhold_wire::http::decode::{Method, Request};

use super::super::entry::{self, EntryError, Target, ValueType};
use super::super::ops::{self, Addition, NotAdded};
use super::super::ranges::{Part, rewrite};
use super::answer::{Answer, wide};
use super::{holds, terms_of};
use crate::args::LargeArg;
use crate::shard::Key;
use crate::shard::access::{Access, ShardLocks};

/// `:incr`: a missing counter starts at `initial=` and gets `ttl=`. An existing counter keeps its
/// TTL.
pub(super) fn incr<C: ShardLocks>(
    request: &Request<'_>,
    key: Key<'_>,
    access: &mut Access<'_, C>,
    now: Now,
    answer: &mut Answer<'_>,
) {
    let by = request.by;
    let terms = terms_of(request, answer.node.namespaces.default_ttl(key.namespace));
    let first = request.initial.checked_add(by);
    let addition = Addition { by, first, terms, is_end_kept: true };
    let target = Target { key, value_type: ValueType::String, now };
    match ops::add(access, target, addition, |old| holds(request, old.map(EntryRef::version))) {
        Ok(Ok((sum, Version(version)))) => {
            let mut text = itoa::Buffer::new();
            let body = text.format(sum).as_bytes();
            let mut head = answer.head(200);
            head.field("content-type", b"text/plain").etag(version);
            head.number("content-length", wide(body.len())).end();
            answer.out.bytes.extend_from_slice(body);
        }
        Ok(Err(NotAdded::Condition(before))) => answer.precondition_failed(before),
        Ok(Err(NotAdded::Overflow)) => {
            answer.simple_problem(
                409,
                "overflow",
                "the counter would overflow a signed 64-bit integer",
            );
        }
        Ok(Err(NotAdded::NotInteger)) => {
            answer.simple_problem(
                409,
                "not-an-integer",
                "the value is not a signed 64-bit integer",
            );
        }
        Err(error) => answer.failed(error),
    }
}

/// `:touch`: changes the TTL and keeps the value and version.
pub(super) fn touch<C: ShardLocks>(
    request: &Request<'_>,
    key: Key<'_>,
    access: &mut Access<'_, C>,
    now: Now,
    answer: &mut Answer<'_>,
) {
    let mut before = None;
    let target = Target { key, value_type: ValueType::Any, now };
    let outcome = entry::edit(access, target, |old, clock| {
        before = old.map(|entry| entry.version());
        let deadlines = Deadlines { hard: request.ttl.map(|ttl| clock.after(ttl)), soft: None };
        if holds(request, before) { Decision::Touch(deadlines) } else { Decision::Keep }
    });
    match outcome {
        Err(error) => answer.failed(error),
        Ok(Outcome::Touched) => answer.head(204).end(),
        // Preconditions are ignored if the request would fail without them (RFC 9110, 13.2.1).
        Ok(_) if before.is_none() => answer.missing(),
        Ok(_) => answer.precondition_failed(before),
    }
}

/// `:append` and `:prepend`: a missing key counts as an empty value.
pub(super) fn join<C: ShardLocks>(
    request: &Request<'_>,
    key: Key<'_>,
    (body, large): (&[u8], Option<&mut LargeArg>),
    access: &mut Access<'_, C>,
    now: Now,
    answer: &mut Answer<'_>,
) {
    let default_ttl = answer.node.namespaces.default_ttl(key.namespace);
    let mut before = None;
    let outcome = Part::sent(body, large.as_deref()).map_err(EntryError::from).and_then(|new| {
        let parts = |len, version| {
            before = version;
            let mut parts = vec![Part::Old(0, len), new];
            if request.method == Method::Prepend {
                parts.reverse();
            }
            holds(request, version).then_some(parts)
        };
        let received = large.map(|large| &mut large.writer);
        rewrite(access, key, now, default_ttl, (received, parts))
    });
    match outcome {
        Ok(Outcome::Put { version: Version(version), .. }) => answer.head(204).etag(version).end(),
        Ok(_) => answer.precondition_failed(before),
        Err(EntryError::Store(UpdateError::TooLarge { .. })) => answer.simple_problem(
            413,
            "value-too-large",
            "the value would exceed this node's limit (--max-value)",
        ),
        Err(error) => answer.failed(error),
    }
}
