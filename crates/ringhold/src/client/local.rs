//! Serves a client's requests directly on an in-process node, without a connection.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use ringhold_node::session::Session;
use ringhold_node::stats::Counter;
use ringhold_shard::Key;
use ringhold_store::entry::{KIND_BYTES, Lookup, ValueRef};
use ringhold_store::hash::KeyHash;
use ringhold_types::entry::ContentType;
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::limits::KEY_LEN_MAX;
use ringhold_types::slot::Slot;
use ringhold_wire::http::path::decode_name;
use ringhold_wire::http::response::{Decoder, RequestMethod};
use ringhold_wire::resp::command::command;
use tokio::time::timeout;

use super::connection::{BODY_LEN_MAX, TransportError};
use super::http::{encode, response_of};
use super::oneshot::{ResponseReceiver, response_channel};
use super::request::{Kind, Op, Request};
use super::resp::RespDecoder;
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
    let slot = layouts.slot_of(namespace, key);
    let at = KeyHash { slot, hash: node.hash_seed.hash(key) };
    let key = Key { namespace, bytes: key, at };
    let now = local.now();
    let shard = shards.read(shards.shard_of(at.slot));
    // This read is not part of a batch, so the layout may have changed before it got the lock.
    if layouts.is_frozen(namespace)
        || layouts.is_any_throttled()
        || layouts.round_is(|it| it.moves(namespace, key.bytes))
        || layouts.slot_of(namespace, key.bytes) != slot
    {
        return None;
    }
    let value = match shard.try_lookup(key, now)? {
        Lookup::Hit(entry)
            if entry.kind() == KIND_BYTES && entry.content_type() == ContentType::NONE =>
        {
            match entry.value().ok()?.get() {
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
/// namespace.
pub(super) fn locate(node: &LocalNode, path: &str, key: &[u8]) -> Vec<String> {
    let Some(view) = node.dispatcher().shared.status.view() else { return Vec::new() };
    let local = node.dispatcher();
    let slot = namespace_at(path, &local).map(|id| local.shared.node.layouts().slot_of(id, key));
    let config = view.map.slot(slot.unwrap_or_else(|| Slot::of_key(key)));
    let backups = config.isr.iter().copied().filter(|member| Some(*member) != config.primary);
    let owners = config.primary.into_iter().chain(backups);
    let address = |member: Member| {
        let mut addresses = view.map.node(member.node)?.announced.http.0.iter();
        addresses.find(|address| !address.starts_with("unix:")).map(ToString::to_string)
    };
    owners.filter_map(address).collect()
}

/// Returns the namespace whose keys have the prefix `path`, if it exists.
fn namespace_at(path: &str, local: &LocalDispatcher) -> Option<NamespaceId> {
    let name = path.strip_prefix("/v1/ns/").and_then(|rest| rest.strip_suffix("/keys/"));
    local.shared.node.namespaces.id_of(&decode_name(name.unwrap_or("default")))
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

/// Executes a key request or a command. Notifies the caller if it takes longer than `late_after`.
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
    let kind = request.kind();
    let served = if let Op::Command { args, .. } = request.op {
        let Some(namespace) = namespace_at(request.path, &local) else {
            let detail = Bytes::from_static(b"namespace not found: create it with PUT /v1/ns/NAME");
            sender.complete(Ok(Response::refusal(404, "no-such-namespace", detail)));
            return Ok(reply);
        };
        command(&mut bytes, args);
        local.serve_commands(namespace, &bytes, None)
    } else {
        encode(request, fields, &mut bytes);
        local.serve(Session::http_internal(), [&bytes, &[]])
    };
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

/// Parses the node's output into a response, copying in any large values.
fn parse_response(output: RequestOutput, kind: Kind) -> Result<Response, TransportError> {
    let broken = |why: &str| TransportError::NoResponse(why.into());
    let bytes = output.into_bytes(BODY_LEN_MAX).ok_or_else(|| broken("the reply is too large"))?;
    if let Kind::Command { .. } = kind {
        let decoded = RespDecoder::new(false).decode(&bytes, Some(kind));
        let decoded = decoded.ok().and_then(|(_, decoded)| decoded);
        return decoded.map(|it| it.response).ok_or_else(|| broken("the reply cannot be decoded"));
    }
    let head = Decoder::new().decode(&bytes, RequestMethod::Other);
    let head = head.map_err(|error| broken(&error.to_string()))?;
    let head = head.ok_or_else(|| broken("the node produced no response"))?;
    let (response, head_len) = (response_of(&head, kind), head.bytes.len());
    Ok(Response { body: Bytes::from(bytes).slice(head_len..), ..response })
}
