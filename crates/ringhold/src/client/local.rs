//! Serves a client's requests directly on an in-process node, without a connection.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use ringhold_node::session::Session;
use ringhold_node::shard::Key;
use ringhold_node::shard::access::ShardLocks as _;
use ringhold_node::stats::Counter;
use ringhold_store::entry::{KIND_BYTES, Lookup, ValueRef};
use ringhold_store::hash::KeyHash;
use ringhold_types::entry::ContentType;
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::limits::KEY_LEN_MAX;
use ringhold_types::slot::Slot;
use ringhold_wire::http::response::{Decoder, RequestMethod};
use tokio::time::timeout;

use super::connection::TransportError;
use super::http::{encode, response_of};
use super::oneshot::{ResponseReceiver, response_channel};
use super::request::{Kind, Request};
use super::response::Response;
use crate::http::{LocalDispatcher, RequestOutput};
pub(super) use crate::node::LocalNode;
use crate::shared::Shared;

/// Maximum number of requests in flight, including canceled ones.
const IN_FLIGHT_MAX: usize = 16 * 1024;

/// Reads a key of the default namespace without waiting. Returns the outer `None` unless this node
/// is the key's primary and the entry needs no special handling.
pub(super) fn read_now(node: &LocalNode, key: &[u8]) -> Option<Option<Bytes>> {
    let local = &node.dispatcher();
    let Shared { shards, node, .. } = &*local.shared;
    // Leave invalid keys to the normal path, which rejects them with the usual error.
    if is_draining(local) || key.is_empty() || key.len() > KEY_LEN_MAX {
        return None;
    }
    let (layouts, namespace) = (node.layouts(), NamespaceId::DEFAULT);
    let home = layouts.home(namespace);
    let slot = home.unwrap_or_else(|| Slot::of_key(key));
    let at = KeyHash { slot, hash: node.hash_seed.hash(key) };
    let key = Key { namespace, bytes: key, at };
    let now = local.now();
    let shard = shards.read(shards.shard_of(at.slot));
    // This read is not part of a batch, so the layout may have changed before it got the lock.
    if layouts.is_frozen(namespace) || layouts.home(namespace) != home {
        return None;
    }
    let value = match shard.try_lookup(key, now)? {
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
    drop(shard);
    let counter = if value.is_some() { Counter::Hits } else { Counter::Misses };
    node.stats.add(0, counter, 1);
    Some(value)
}

/// Returns the HTTP addresses of a key's owners, primary first. `path` is the prefix of its
/// namespace, and `slot` its slot if that is sharded.
pub(super) fn locate(node: &LocalNode, path: &str, slot: Slot) -> Vec<String> {
    let Some(view) = node.dispatcher().shared.status.view() else { return Vec::new() };
    let namespaces = node.dispatcher().shared.node.namespaces.all();
    let single = namespaces.iter().find(|it| it.is_single && super::path_of(&it.name) == path);
    let config = view.map.slot(single.map_or(slot, |it| Slot::home_of(it.id)));
    let backups = config.isr.iter().copied().filter(|member| Some(*member) != config.primary);
    let owners = config.primary.into_iter().chain(backups);
    let address = |member: Member| {
        let mut addresses = view.map.node(member.node)?.announced.http.0.iter();
        addresses.find(|address| !address.starts_with("unix:")).map(ToString::to_string)
    };
    owners.filter_map(address).collect()
}

fn is_draining(local: &LocalDispatcher) -> bool {
    local.shared.node.process.is_draining.load(Relaxed)
}

/// Returns whether the node has stopped accepting requests for good.
pub(super) fn is_stopped(node: &LocalNode) -> bool {
    node.is_final() && is_draining(&node.dispatcher())
}

/// Returns the reason why the node accepts no requests, if there is one.
pub(super) fn why_down(node: &LocalNode) -> Option<&'static str> {
    is_draining(&node.dispatcher()).then(|| match node.is_final() {
        true => "the node in this process has stopped",
        false => "the node in this process is rejoining its cluster",
    })
}

/// Executes a key request on the node. The caller is notified if it takes longer than `late_after`.
pub(super) fn send(
    node: &LocalNode,
    request: &Request<'_>,
    fields: &[u8],
    late_after: Duration,
) -> Result<ResponseReceiver, &'static str> {
    let local = node.dispatcher();
    if local.in_flight() >= IN_FLIGHT_MAX {
        return Err("too many requests in flight to the in-process node");
    }
    let (mut sender, reply) = response_channel();
    let mut bytes = Vec::new();
    encode(request, fields, &mut bytes);
    let kind = request.kind();
    let served = local.serve(Session::http_internal(), [&bytes, &[]]);
    if served.is_complete() {
        sender.complete(parse_response(served.take(), kind));
        return Ok(reply);
    }
    // The request was forwarded to another node, or is waiting for replication.
    tokio::spawn(async move {
        let mut end = std::pin::pin!(served.response());
        let output = match timeout(late_after, &mut end).await {
            Ok(output) => output,
            Err(_) => {
                sender.notify_late();
                end.await
            }
        };
        sender.complete(parse_response(output, kind));
    });
    Ok(reply)
}

/// Parses the node's HTTP output into a response, copying in any large values.
fn parse_response(
    RequestOutput { bytes, large }: RequestOutput,
    kind: Kind,
) -> Result<Response, TransportError> {
    let broken = |why: &str| TransportError::NoResponse(why.into());
    let head = Decoder::new().decode(&bytes, RequestMethod::Other);
    let head = head.map_err(|error| broken(&error.to_string()))?;
    let head = head.ok_or_else(|| broken("the node produced no response"))?;
    let (mut response, mut at) = (response_of(&head, kind), head.bytes.len());
    if large.is_empty() {
        response.body = Bytes::from(bytes).slice(at..);
        return Ok(response);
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
    response.body = body.into();
    Ok(response)
}
