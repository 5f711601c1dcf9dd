//! Protects a write that no single operation decides, such as a publish, a blocking pop or a change
//! of the cluster.
//!
//! The request *claims* its key in a replicated record before it runs, and then replaces the claim
//! with its response. If its node dies in between, the claim stays, so it still runs at most once.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use hyper::header::{HeaderName, HeaderValue};
use hyper::http::request::Parts;
use ringhold_cluster::codec::{Decode, Encode, encoded_struct};
use ringhold_node::commands::http::idempotency::tenant_of;
use ringhold_request::client_request::{CLAIMED, RELEASED, RETENTION, SentId};
use ringhold_request::error::class::classify;
use ringhold_types::id::NamespaceId;
use tokio::time::{sleep, timeout};

use super::{is_fill_lease, mark_ignored};
use crate::admin::problem::Problem;
use crate::http::access::principal;
use crate::http::api::upstash::restate_problem;
use crate::http::routes::{Call, Reply, State};
use crate::http::server::long_uri;
use crate::http::table::{Class, Handler, class_of};

/// A repeated request polls this often for the response of the first, at intervals that double.
const POLL_COUNT: u32 = 8;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(8);
/// No route takes a body that exceeds two values by more than this many bytes.
const BODY_MARGIN_LEN: usize = 64 << 20;

/// A response in a record.
struct Stored {
    status: u16,
    fields: Vec<Field>,
    body: Arc<[u8]>,
}
encoded_struct!(Stored { status, fields, body });

struct Field {
    name: Arc<str>,
    value: Arc<[u8]>,
}
encoded_struct!(Field { name, value });

/// Reads the body and passes it to `handler`, unless the request has run before.
pub(crate) async fn handle_once(handler: Handler, call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, query, name, body } = call;
    let len_max = BODY_MARGIN_LEN + 2 * state.shared.node.geometry.value_len_max;
    let body = state.read_buffered(body, len_max).await;
    let body = body.map_err(|it| it.problem("body-too-large", "send less at a time"))?;
    let tag = claim_tag(state, parts, &body.bytes);
    let write =
        async { handler(Call { state, parts, query, name, body: body.into_upload() }).await };
    run_once(state, tag, parts, write).await
}

/// Returns the tag that a request claims, or `None` if the cluster has no claims yet.
pub(crate) fn claim_tag(state: &State, parts: &Parts, body: &[u8]) -> Option<SentId> {
    let scope = [b"claim", long_uri::path(parts).as_bytes()];
    let lease = parts.headers.get("ringhold-fill-lease").map_or(&[][..], HeaderValue::as_bytes);
    let request =
        [parts.method.as_str().as_bytes(), long_uri::target(parts).as_bytes(), lease, body];
    let mut tag = state.idempotency_tag(parts, &scope, &request)?;
    let user = principal(parts).user.name().as_bytes();
    tag.id.tenant = Some(tenant_of(user, NamespaceId::DEFAULT, &state.shared.node));
    Some(tag)
}

/// Awaits `write` if `tag` can be claimed, and otherwise returns the earlier response.
pub(crate) async fn run_once(
    state: &State,
    tag: Option<SentId>,
    parts: &Parts,
    write: impl Future<Output = Result<Reply, Problem>>,
) -> Result<Reply, Problem> {
    let Some(tag) = tag else { return Ok(mark_ignored(state.render(write.await))) };
    if let Some(reply) = claim(state, tag).await? {
        return Ok(reply);
    }
    let mut write = pin!(write);
    let mut reply = loop {
        match timeout(RETENTION / 3, &mut write).await {
            Ok(outcome) => break state.render(outcome),
            Err(_) => drop(exchange(state, tag, Some(CLAIMED)).await),
        }
    };
    if class_of(parts) == Class::Upstash {
        restate_problem(&mut reply);
    }
    let record = match has_no_effect(parts, &reply) {
        true => RELEASED.to_vec(),
        false => encode(&reply, state.shared.node.geometry.value_len_max).unwrap_or_default(),
    };
    // If this fails, the claim stays and a repeated request is refused.
    exchange(state, tag, Some(&record)).await;
    Ok(reply)
}

/// Claims `tag`. Returns the response to send instead if the request must not run.
async fn claim(state: &State, tag: SentId) -> Result<Option<Reply>, Problem> {
    for number in 0..POLL_COUNT {
        let reply = exchange(state, tag, None).await;
        let mut lines =
            reply.strip_suffix(b"\r\n").unwrap_or_default().splitn(2, |it| *it == b'\n');
        match (lines.next().unwrap_or_default(), lines.next()) {
            (b"$-1", _) => return Ok(None),
            (_, Some(CLAIMED)) => sleep(POLL_INTERVAL_MIN * (1 << number)).await,
            (_, Some(record)) => {
                let detail = "the write was executed, but its response was too long to keep";
                return decode(record)
                    .map(Some)
                    .ok_or_else(|| Problem::new(504, "in-doubt", detail));
            }
            (line, None) => return Err(claim_problem(line.get(1..).unwrap_or_default())),
        }
    }
    let detail = "the first request with this key is still running, or its node has failed: \
        retry, or check whether it took effect";
    Err(Problem::after_writes(409, "idempotency-key-in-use", detail))
}

fn claim_problem(error: &[u8]) -> Problem {
    if error.starts_with(b"ID") {
        let class = classify(error);
        return Problem::new(class.status, class.code, &String::from_utf8_lossy(error));
    }
    let detail = "the slot that records the Idempotency-Key is unavailable: retry, or send the \
        request without one";
    Problem::new(503, "not-served", detail)
}

async fn exchange(state: &State, tag: SentId, record: Option<&[u8]>) -> Vec<u8> {
    let (key, tag) = (tag.id.name.to_string(), tag.to_string());
    let mut args = vec![&b"CLUSTER"[..], b"KEY-CLAIM", key.as_bytes(), tag.as_bytes()];
    args.extend(record);
    state.command(NamespaceId::DEFAULT, &args).await
}

/// Returns whether a request with this response has changed nothing, and may run again.
fn has_no_effect(parts: &Parts, reply: &Reply) -> bool {
    match reply.status().as_u16() {
        401 | 403 | 429 | 507 => true,
        // A change of the metadata that has timed out may still commit.
        503 => reply.extensions().get::<Problem>().is_none_or(|it| it.code != "undecided"),
        200 | 202 => is_fill_lease(parts),
        _ => false,
    }
}

/// Returns the record of a response, unless it would exceed `len_max` bytes.
fn encode(reply: &Reply, len_max: usize) -> Option<Vec<u8>> {
    let body = reply.body().as_bytes().filter(|it| it.len() <= len_max)?.into();
    let fields = reply
        .headers()
        .iter()
        .map(|(name, value)| Field { name: name.as_str().into(), value: value.as_bytes().into() });
    let stored = Stored { status: reply.status().as_u16(), fields: fields.collect(), body };
    Some(stored.to_bytes()).filter(|it| it.len() <= len_max)
}

fn decode(state: &[u8]) -> Option<Reply> {
    let (stored, mut reply) = (Stored::from_bytes(state).ok()?, Reply::default());
    *reply.status_mut() = StatusCode::from_u16(stored.status).ok()?;
    for Field { name, value } in stored.fields {
        let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
        reply.headers_mut().append(name, HeaderValue::from_bytes(&value).ok()?);
    }
    reply.body_mut().push(stored.body.to_vec());
    Some(reply)
}
