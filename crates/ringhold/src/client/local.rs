//! Serves a client's requests directly on an in-process node, without a connection.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use ringhold_node::session::Session;
use ringhold_node::shard::Key;
use ringhold_node::shard::access::ShardLocks as _;
use ringhold_node::stats::Counter;
use ringhold_store::entry::{KIND_BYTES, Lookup, ValueRef};
use ringhold_types::entry::ContentType;
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::limits::KEY_LEN_MAX;
use ringhold_types::slot::Slot;
use ringhold_wire::http::response::{Asked, Decoder};
use tokio::time::timeout;

use super::connection::Broken;
use super::http::{answer_of, encode};
use super::oneshot::{Reply, reply};
use super::request::{Kind, Request};
use super::response::Answer;
use crate::http::{Answered, Local};
use crate::shared::Shared;

/// Maximum number of requests in flight, including canceled ones.
pub(super) const UNDER_WAY_MAX: usize = 16 * 1024;
/// The error text for requests to a stopped node.
pub(super) const STOPPED: &str = "the node in this process has stopped";

/// Reads a key of the default namespace without waiting. Returns the outer `None` unless this node
/// is the key's primary and the entry needs no special handling.
pub(super) fn tell(local: &Local, key: &[u8]) -> Option<Option<Bytes>> {
    let Shared { shards, node, .. } = &*local.shared;
    // Leave invalid keys to the normal path, which rejects them with the usual error.
    if is_stopped(local) || key.is_empty() || key.len() > KEY_LEN_MAX {
        return None;
    }
    let at = node.hash_seed.key(key);
    let key = Key { namespace: NamespaceId::DEFAULT, bytes: key, at };
    let now = local.now();
    let cell = shards.read(shards.shard_of(at.slot));
    let value = match cell.tell(key, now)? {
        Lookup::Hit(entry)
            if entry.kind() == KIND_BYTES && entry.content_type() == ContentType::NONE =>
        {
            match entry.value() {
                ValueRef::Bytes(bytes) => Some(Bytes::copy_from_slice(bytes)),
                ValueRef::Large(_) => return None,
            }
        }
        Lookup::Miss => None,
        Lookup::Hit(_) | Lookup::Expired => return None,
    };
    drop(cell);
    let counter = if value.is_some() { Counter::Hits } else { Counter::Misses };
    node.stats.add(0, counter, 1);
    Some(value)
}

/// Returns the HTTP addresses of a slot's owners, primary first.
pub(super) fn locate(local: &Local, slot: Slot) -> Vec<String> {
    let Some(view) = local.shared.board.view() else { return Vec::new() };
    let config = view.map.slot(slot);
    let backups = config.isr.iter().copied().filter(|member| Some(*member) != config.primary);
    let owners = config.primary.into_iter().chain(backups);
    let address = |member: Member| {
        let mut addresses = view.map.node(member.node)?.announced.http.0.iter();
        addresses.find(|address| !address.starts_with("unix:")).map(ToString::to_string)
    };
    owners.filter_map(address).collect()
}

/// Returns whether the node has stopped accepting requests.
pub(super) fn is_stopped(local: &Local) -> bool {
    local.shared.node.process.is_draining.load(Relaxed)
}

/// Executes a key request on the node. The caller is notified if it takes longer than `patience`.
pub(super) fn ask(
    local: &Arc<Local>,
    request: &Request<'_>,
    fields: &[u8],
    patience: Duration,
) -> Reply {
    let (mut answers, reply) = reply();
    let mut bytes = Vec::new();
    encode(request, fields, &mut bytes);
    let kind = request.kind();
    let served = local.serve(Session::http_of_node(), [&bytes, &[]]);
    if served.is_over() {
        answers.answer(read(served.take(), kind));
        return reply;
    }
    // The request was forwarded to another node, or is waiting for replication.
    tokio::spawn(async move {
        let mut end = std::pin::pin!(served.end());
        let answered = match timeout(patience, &mut end).await {
            Ok(answered) => answered,
            Err(_) => {
                answers.say_late();
                end.await
            }
        };
        answers.answer(read(answered, kind));
    });
    reply
}

/// Parses the node's HTTP output into a response, copying in any large values.
fn read(Answered { bytes, large }: Answered, kind: Kind) -> Result<Answer, Broken> {
    let broken = |why: &str| Broken::Silence(why.into());
    let head = Decoder::new().decode(&bytes, Asked::Other);
    let head = head.map_err(|error| broken(&error.to_string()))?;
    let head = head.ok_or_else(|| broken("the node produced no response"))?;
    let (mut answer, mut at) = (answer_of(&head, kind), head.bytes.len());
    if large.is_empty() {
        answer.body = Bytes::from(bytes).slice(at..);
        return Ok(answer);
    }
    let mut body = Vec::with_capacity(large.iter().map(|(_, insert)| insert.len).sum());
    for (place, insert) in &large {
        body.extend_from_slice(&bytes[at..*place]);
        at = *place;
        let (mut start, end) = (insert.start, insert.start + insert.len);
        while start < end {
            let chunk = insert.value.chunk_at(start);
            let len = chunk.len().min(end - start);
            body.extend_from_slice(&chunk[..len]);
            start += len;
        }
    }
    body.extend_from_slice(&bytes[at..]);
    answer.body = body.into();
    Ok(answer)
}
