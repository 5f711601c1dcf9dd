//! Requests to a node in this process: its own code serves them, and there is no connection between.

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

/// The most requests that are under way, those that nobody waits for any longer included.
pub(super) const UNDER_WAY_MAX: usize = 16 * 1024;
/// Why a node that was stopped answers nothing.
pub(super) const STOPPED: &str = "the node in this process has stopped";

/// The value of a key of the default namespace, or that it has none, if that can be told at once: this node decides about the key, and nothing is
/// special about the entry.
pub(super) fn tell(local: &Local, key: &[u8]) -> Option<Option<Bytes>> {
    let Shared { shards, node, .. } = &*local.shared;
    // What no key can be is refused like anywhere else.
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

/// Where the nodes are that have a slot, its primary first.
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

/// Whether the node answers nothing any more.
pub(super) fn is_stopped(local: &Local) -> bool {
    local.shared.node.process.is_draining.load(Relaxed)
}

/// Has the node serve a request on a key; who waits is told when that has taken longer than `patience`.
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
    // Others have the key, or are to have a copy first.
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

/// Reads an answer, whose body has the length that its head says.
fn read(Answered { bytes, large }: Answered, kind: Kind) -> Result<Answer, Broken> {
    let broken = |why: &str| Broken::Silence(why.into());
    let head = Decoder::new().decode(&bytes, Asked::Other);
    let head = head.map_err(|error| broken(&error.to_string()))?;
    let head = head.ok_or_else(|| broken("the node did not answer"))?;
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
