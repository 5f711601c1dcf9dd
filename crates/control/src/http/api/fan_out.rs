//! Queries that fan out to all nodes. Each node tracks only its own load and the operations that it
//! started, but a client may be connected to any node.

use hyper::http::request::Parts;

use super::operations::node_of;
use crate::admin::problem::Problem;
use crate::http::access::{redact_operation, shows_operation};
use crate::http::routes::{Call, Reply, State, json_reply};
use ringhold_client::bodies::{Operation, Operations, Verbatim};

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
