//! Queries that fan out to all nodes. Each node tracks only its own load and the operations that it
//! started, but a client may be connected to any node.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::http::request::Parts;
use ringhold_types::id::NamespaceId;
use ringhold_wire::resp::reply::{Decoder, Item, Limits};
use tokio::time::timeout;

use super::operations::node_of;
use crate::http::access::{redact_operation, shows_operation};
use crate::http::problem::Problem;
use crate::http::routes::{Call, Reply, State, json_reply};
use ringhold_client::bodies::{Operation, Operations, Verbatim};

/// How long to wait for the replies of the other nodes.
const FAN_OUT_TIMEOUT: Duration = Duration::from_secs(3);
/// Decoder limits for replies from cluster nodes.
const LIMITS: Limits = Limits { bulk_len_max: 16 << 20, elements_max: 1 << 20 };

/// The replies to a query that tolerates missing nodes.
#[derive(Debug, Default)]
pub(crate) struct NodeReplies {
    /// The bulk strings in each data node's reply, by node name.
    pub(crate) nodes: BTreeMap<String, Vec<Vec<u8>>>,
    /// The live data nodes that did not reply in time, or whose release lacks the command.
    pub(crate) unreported: Vec<String>,
}

impl State {
    /// Runs a keyless command, which returns a status or a flat array, on each node that responds
    /// within a second.
    pub(crate) async fn query_each_node(&self, args: &[&[u8]]) -> NodeReplies {
        let args = [&[&b"CLUSTER"[..], b"EACH-NODE"], args].concat();
        let bytes = timeout(FAN_OUT_TIMEOUT, self.command(NamespaceId::DEFAULT, &args)).await;
        let nodes = bytes.ok().and_then(|bytes| texts_by_node(&bytes)).unwrap_or_default();
        let mut replies = NodeReplies { nodes, unreported: Vec::new() };
        let view = self.shared.status.view();
        for (_, record) in view.iter().flat_map(|view| view.map.nodes()) {
            let name = record.name.as_str();
            if record.announced.is_witness {
                replies.nodes.remove(name);
            } else if record.is_alive && !replies.nodes.contains_key(name) {
                replies.unreported.push(name.to_owned());
            }
        }
        replies
    }

    /// Runs a command on all nodes and returns the bulk strings of their replies, concatenated.
    /// Returns `None` if any node fails to reply.
    pub(crate) async fn query_all_nodes(&self, args: &[&[u8]]) -> Option<Vec<Vec<u8>>> {
        let bytes =
            timeout(FAN_OUT_TIMEOUT, self.command(NamespaceId::DEFAULT, args)).await.ok()?;
        let reply = Decoder::new(LIMITS).decode(&bytes).ok()??;
        let is_list = matches!(reply.head, Item::Array(_));
        is_list.then(|| reply.items().filter_map(text_of).collect())
    }

    /// Returns the number of keys of a namespace in the whole cluster, as `DBSIZE` reports it.
    /// Returns `None` if any node fails to reply.
    pub(crate) async fn count_keys(&self, namespace: NamespaceId) -> Option<u64> {
        let bytes = timeout(FAN_OUT_TIMEOUT, self.command(namespace, &[b"DBSIZE"])).await.ok()?;
        let Item::Integer(count) = Decoder::new(LIMITS).decode(&bytes).ok()??.head else {
            return None;
        };
        count.try_into().ok()
    }
}

/// Returns the operations of all nodes, after canceling the one with the given id (none if the
/// id is empty). Returns `None` if any node fails to reply.
async fn collect_operations(state: &State, cancelled: &str) -> Option<Vec<Verbatim<Operation>>> {
    let reported =
        state.query_all_nodes(&[b"CLUSTER", b"OPERATIONS", cancelled.as_bytes()]).await?;
    let mut all: Vec<Verbatim<Operation>> =
        reported.iter().filter_map(|text| serde_json::from_slice(text).ok()).collect();
    // The fan-out skips witnesses, even when it starts on one, so add this node's own
    // operations.
    let own = state.operations.json(state.now()).into_iter();
    let missing = own.filter(|own| all.iter().all(|reported| reported.id != own.id));
    all.extend(missing.collect::<Vec<_>>());
    all.sort_by_key(|it| (it.started_ms, it.id.clone()));
    Some(all)
}

/// Lists the operations of all nodes, or only this node's if any node fails to reply.
pub(crate) async fn all_operations(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, .. } = call;
    let all = collect_operations(state, "").await;
    let all = all.unwrap_or_else(|| state.operations.json(state.now()));
    let shown = all.into_iter().filter(|it| shows_operation(state, it, parts));
    let operations = shown.map(|it| redact_operation(state, it, parts)).collect();
    Ok(json_reply(&Operations { operations }))
}

/// Returns an operation of any node.
pub(crate) async fn read_operation(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name: id, parts, .. } = call;
    Ok(json_reply(&find_operation(state, id, parts).await?))
}

/// Cancels an operation on the node that started it.
pub(crate) async fn cancel_operation(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name: id, parts, .. } = call;
    let before = find_operation(state, id, parts).await?;
    if !before.is_running() {
        return Err(Problem::new(409, "operation-ended", "the operation has already ended"));
    }
    let after = match state.operations.get(id) {
        Some(own) => {
            own.cancel();
            Some(own.json(state.now()))
        }
        None => collect_operations(state, id).await.into_iter().flatten().find(|it| it.id == id),
    };
    let operation = after.map_or(before, |it| redact_operation(state, it, parts));
    match operation.migration.as_ref().and_then(|it| it.cannot_cancel.as_ref()) {
        Some(why) => Err(Problem::new(409, "cannot-cancel", why)),
        None => Ok(json_reply(&operation)),
    }
}

/// Returns operation `id` as the sender may see it.
async fn find_operation(
    state: &State,
    id: &str,
    parts: &Parts,
) -> Result<Verbatim<Operation>, Problem> {
    let is_known =
        |name| state.view().is_ok_and(|it| it.map.nodes().any(|it| it.1.name.as_str() == name));
    let all = match node_of(id).filter(|name| *name != state.shared.node.name && is_known(*name)) {
        Some(name) => collect_operations(state, "").await.ok_or_else(|| {
            let detail =
                format!("the operation belongs to node {name}, and a node did not respond: retry");
            Problem::new(503, "not-told", &detail)
        })?,
        None => state.operations.json(state.now()),
    };
    let found = all.into_iter().find(|it| it.id == id && shows_operation(state, it, parts));
    let detail = "operation not found: it never existed, ended long ago, or its node has stopped";
    let operation = found.ok_or_else(|| Problem::new(404, "no-such-operation", detail))?;
    Ok(redact_operation(state, operation, parts))
}

/// Parses the reply to `CLUSTER EACH-NODE`.
fn texts_by_node(bytes: &[u8]) -> Option<BTreeMap<String, Vec<Vec<u8>>>> {
    let reply = Decoder::new(LIMITS).decode(bytes).ok()??;
    let (mut items, mut nodes) = (reply.items().skip(1), BTreeMap::new());
    while let Some(Item::Bulk(name)) = items.next() {
        let len = if let Item::Array(len) = items.next()? { len } else { 0 };
        let texts = items.by_ref().take(len).filter_map(text_of).collect();
        nodes.insert(String::from_utf8_lossy(name).into_owned(), texts);
    }
    Some(nodes)
}

fn text_of(item: Item<'_>) -> Option<Vec<u8>> {
    let Item::Bulk(text) = item else { return None };
    Some(text.to_vec())
}
