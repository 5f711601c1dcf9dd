//! Key endpoints: single-key requests, waiting for a fill lease, listing and bulk deletion.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, Waker};
use std::time::Duration;

use hyper::header::{HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use ringhold_node::commands::keys::keyspace::{ScanCursor, ScanPosition, walk};
use ringhold_shard::Key;
use ringhold_shard::access::Access;
use ringhold_store::entry::Decision;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_wire::http::decode::prefers_wait;
use ringhold_wire::http::path::KeyPath;

use super::cluster_keys::{clear_cluster_keys, cluster_key_page};
use super::operations::{Operation, Subject};
use crate::admin::problem::Problem;
use crate::http::query::Query;
use crate::http::routes::{Call, Reply, State, text_reply};
use crate::http::server::long_uri;
use crate::http::server::read_body::ReceivedBody;
use ringhold_client::bodies::{KeyField, KeyPage};
use ringhold_host::clock::Clock;
use ringhold_server::shared::Shared;
use ringhold_shard::write_log::Brake;

/// Default and maximum number of keys on a page.
const PAGE_KEYS: u64 = 100;
const PAGE_KEYS_MAX: u64 = 1000;
/// Maximum number of entries scanned for one page or in one deletion step.
const SCAN_ENTRIES_MAX: u64 = 10_000;
/// Number of slots cleared per step.
const SLOTS_PER_STEP: u16 = 256;
/// How long a request waits for a deletion to finish before it responds with 202.
const SYNC_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time that a client may wait for another client's fill.
const WAIT_MAX: Duration = Duration::from_secs(60);
const FILL_LEASE: &str = ":fill-lease";
/// Polling interval for a key whose fill lease is managed by another member.
const REMOTE_LEASE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Receives the body of a key request, then executes the request as a worker would.
pub(crate) async fn key(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, body, .. } = call;
    let len_max = state.shared.node.geometry.value_len_max;
    let detail = "the body exceeds this node's value size limit (--max-value)";
    let received = state.receive(parts, body, len_max).await;
    let reply = match received.map_err(|it| it.problem("value-too-large", detail))? {
        ReceivedBody::Bytes(body) => state.serve(parts, &body.bytes, None).await?,
        ReceivedBody::Pages(body) => state.serve(parts, &[], Some(body)).await?,
    };
    match requested_wait(parts) {
        Some(wait) if reply.status() == StatusCode::ACCEPTED => {
            wait_for_fill(state, parts, wait, reply).await
        }
        _ => Ok(reply),
    }
}

/// Retries each time the key's fill lease ends, until the status is no longer 202 or `wait` has
/// elapsed.
async fn wait_for_fill(
    state: &State,
    parts: &Parts,
    wait: Duration,
    mut reply: Reply,
) -> Result<Reply, Problem> {
    let Some(KeyPath { namespace, key }) = KeyPath::parse(long_uri::path(parts)) else {
        return Ok(reply);
    };
    let bytes: Vec<u8> =
        percent_encoding::percent_decode_str(key.strip_suffix(FILL_LEASE).unwrap_or(key)).collect();
    let Ok((namespace, _)) = state.resolve_namespace(namespace) else {
        return Ok(reply);
    };
    let at = state.shared.node.locate(namespace, &bytes);
    let key = Key { namespace, bytes: &bytes, at };
    let shard = state.shared.shards.shard_of(at.slot);
    let lease_deadline =
        |waker: &Waker| state.shared.shards.write(shard).await_lease(key, state.now(), waker);
    let deadline = tokio::time::Instant::now() + wait;
    while reply.status() == StatusCode::ACCEPTED && tokio::time::Instant::now() < deadline {
        let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        if !state.shared.shards.read(shard).is_primary(at.slot) {
            // Another member manages the lease and sends no notification when it ends, so poll.
            drop(tokio::time::timeout(REMOTE_LEASE_POLL_INTERVAL, pending::<()>()).await);
        } else if let Some(expiry) = lease_deadline(&waker) {
            let lease = expiry.remaining(state.now().unix()) + Duration::from_millis(1);
            let until = deadline.min(tokio::time::Instant::now() + lease);
            let ended = poll_fn(|context| match lease_deadline(context.waker()) {
                Some(_) => Poll::Pending,
                None => Poll::Ready(()),
            });
            // Retry on a timeout as well as when the lease ends.
            drop(tokio::time::timeout_at(until, ended).await);
        }
        reply = state.serve(parts, &[], None).await?;
    }
    let name = HeaderName::from_static("cache-status");
    let status = reply.headers().get(&name).and_then(|status| status.to_str().ok());
    if reply.status() == StatusCode::OK
        && let Some(status) = status
        && let Ok(status) = HeaderValue::from_str(&format!("{status}; collapsed"))
    {
        reply.headers_mut().insert(name, status);
    }
    Ok(reply)
}

/// Returns one page of a namespace's keys.
pub(crate) async fn list(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name, query, .. } = call;
    let (namespace, _) = state.resolve_namespace(Some(name))?;
    let Some(params) = KeysQuery::of(query) else {
        return Err(Problem::bad_parameter(
            "limit must be 1 to 1000, and cursor the next field of the previous page",
        ));
    };
    let Some(from) = ScanCursor::of_number(params.cursor) else {
        return Err(Problem::new(
            400,
            "bad-cursor",
            "invalid cursor: pass the next field of the previous page",
        ));
    };
    if state.shared.node.loading.is_blocking() {
        return Err(Problem::not_served());
    }
    if state.shared.shards.is_routed() {
        let (keys, next) =
            cluster_key_page(state, namespace, &params).await.ok_or_else(Problem::not_served)?;
        return Ok(page(&keys, next));
    }
    let mut access = Access::each(&state.shared.shards);
    let mut keys = Vec::new();
    let finder = state.shared.node.layouts().finder(namespace);
    let from = from.resume(&finder);
    let next =
        walk(&mut access, namespace, from.position, SCAN_ENTRIES_MAX, state.now(), |entry| {
            if entry.key().starts_with(&params.prefix) {
                keys.push(entry.key().to_vec());
            }
            keys.len() as u64 >= params.limit
        });
    Ok(page(&keys, from.advance(next, &finder)))
}

/// Deletes all keys of a namespace, or those with a prefix. Works in steps so that other
/// requests are served meanwhile.
pub(crate) async fn clear(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name, parts, query, .. } = call;
    let (id, name) = state.resolve_namespace(Some(name))?;
    let prefix = query.bytes("prefix").unwrap_or_default().to_vec();
    if prefix.is_empty() && query.flag("all") != Some(true) {
        return Err(Problem::new(400, "nothing-named", "specify prefix=… or all=true"));
    }
    if state.shared.node.loading.is_blocking() {
        return Err(Problem::not_served());
    }
    if state.shared.node.write_log.state.brake() == Brake::Refuse {
        let detail = "the write log takes no writes: free or repair the disk of --snapshot-dir";
        return Err(Problem::new(507, "no-room", detail));
    }
    let subject = Subject::Keys { namespace: name, prefix: prefix.clone() };
    let operation =
        state.operations.begin(subject, state.now()).ok_or_else(Problem::too_many_operations)?;
    let task = tokio::spawn(run_clear(Arc::clone(state), Arc::clone(&operation), id, prefix));
    let is_async = parts
        .headers
        .get_all("prefer")
        .iter()
        .any(|preference| preference.to_str().is_ok_and(|text| text.contains("respond-async")));
    let has_ended = !is_async && tokio::time::timeout(SYNC_RESPONSE_TIMEOUT, task).await.is_ok();
    Ok(operation.reply(has_ended, state.now()))
}

async fn run_clear(state: Arc<State>, operation: Arc<Operation>, id: NamespaceId, prefix: Vec<u8>) {
    let Shared { shards, node, .. } = &*state.shared;
    let is_complete = match shards.is_routed() {
        true => clear_cluster_keys(&state, &operation, id, &prefix).await,
        false => clear_in_steps(&state.shared, &operation, id, &prefix, state.clock()).await,
    };
    if is_complete {
        if prefix.is_empty() {
            node.note_flush();
        }
        operation.complete();
    }
    operation.end(state.now());
}

/// Builds the response for a page of keys, with the cursor of the next page.
fn page(keys: &[Vec<u8>], next: Option<ScanCursor>) -> Reply {
    let keys = keys.iter().map(|key| KeyField::of(key)).collect();
    let next = next.map(|place| place.number().to_string());
    // `json_reply` would build a `Value` for each key.
    let json = serde_json::to_string(&KeyPage { keys, next }).expect("a page has only strings");
    text_reply("application/json", json + "\n")
}

/// Returns how long a fill lease request is willing to wait for another client's fill.
fn requested_wait(parts: &Parts) -> Option<Duration> {
    let is_lease = parts.method == Method::POST && long_uri::path(parts).ends_with(FILL_LEASE);
    let preferences = parts.headers.get_all("prefer");
    let wait = preferences.iter().find_map(|preference| prefers_wait(preference.as_bytes()));
    is_lease.then_some(wait).flatten().map(|secs| Duration::from_secs(secs).min(WAIT_MAX))
}

/// Deletes matching keys until none remain or the operation is canceled. Returns whether none
/// remain.
async fn clear_in_steps(
    shared: &Shared,
    operation: &Operation,
    namespace: NamespaceId,
    prefix: &[u8],
    mut clock: Clock,
) -> bool {
    let mut place = Some(ScanPosition::START);
    while let Some(from) = place.filter(|_| !operation.is_cancelled()) {
        let (next, deleted) = if prefix.is_empty() {
            clear_slots(shared, namespace, from, &mut clock)
        } else {
            delete_prefix_step(shared, namespace, prefix, from, &mut clock)
        };
        operation.deleted.fetch_add(deleted, Relaxed);
        operation.slots_done.store(next.map_or(SLOTS, |next| next.slot.number()), Relaxed);
        place = next;
        tokio::task::yield_now().await;
    }
    place.is_none()
}

/// Clears the next group of slots. Returns the position to resume at and the number of entries
/// deleted.
fn clear_slots(
    shared: &Shared,
    namespace: NamespaceId,
    from: ScanPosition,
    clock: &mut Clock,
) -> (Option<ScanPosition>, u64) {
    let shards = &shared.shards;
    let mut deleted = 0;
    let end = from.slot.number().saturating_add(SLOTS_PER_STEP);
    for slot in (from.slot.number()..end).filter_map(Slot::new) {
        let mut shard = shards.write(shards.shard_of(slot));
        let count = shard.store().slot_stats(namespace, slot).entries;
        if shard.is_used(namespace, slot) {
            deleted += count;
            shard.clear(namespace, slot, clock.now());
        }
    }
    (Slot::new(end).map(|slot| ScanPosition { slot, fragment: 0 }), deleted)
}

/// Deletes the next group of keys with a prefix. Returns the position to resume at and the number
/// of entries deleted.
fn delete_prefix_step(
    shared: &Shared,
    namespace: NamespaceId,
    prefix: &[u8],
    from: ScanPosition,
    clock: &mut Clock,
) -> (Option<ScanPosition>, u64) {
    let (now, mut access) = (clock.now(), Access::each(&shared.shards));
    let (mut found, mut deleted) = (Vec::new(), 0);
    let next = walk(&mut access, namespace, from, SCAN_ENTRIES_MAX, now, |entry| {
        if entry.key().starts_with(prefix) {
            found.push(entry.key().to_vec());
        }
        false
    });
    for bytes in &found {
        let key = Key { namespace, bytes, at: shared.node.locate(namespace, bytes) };
        let outcome = access.write(key.at.slot, |shard, _| {
            shard.update(key, now, |old| {
                deleted += u64::from(old.is_some());
                Decision::Delete
            })
        });
        debug_assert!(outcome.is_ok(), "a deletion allocates no memory");
    }
    (next, deleted)
}

/// Query parameters for listing keys.
pub(crate) struct KeysQuery {
    pub(crate) prefix: Vec<u8>,
    pub(crate) cursor: u64,
    pub(crate) limit: u64,
}

impl KeysQuery {
    /// Returns `None` if the cursor or the limit is out of range.
    fn of(query: &Query) -> Option<Self> {
        let prefix = query.bytes("prefix").unwrap_or_default().to_vec();
        let cursor = query.parsed("cursor").ok()?.unwrap_or(0);
        let limit = query.parsed("limit").ok()?.unwrap_or(PAGE_KEYS);
        (1..=PAGE_KEYS_MAX).contains(&limit).then_some(Self { prefix, cursor, limit })
    }
}
