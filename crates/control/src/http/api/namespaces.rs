//! `/v1/ns`: namespaces, their settings and their usage.

use hyper::{Method, StatusCode};
use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::imports::Step;
use ringhold_node::namespaces::drop_from;
use ringhold_types::id::NamespaceId;

use crate::admin::namespace_settings::{Omitted, change};
use crate::admin::namespaces::{namespace_body, namespace_problem, settings_body};
use crate::admin::problem::Problem;
use crate::http::request_body::SETTINGS_LEN_MAX;
use crate::http::routes::{Call, Reply, State, json_reply, no_content};
use ringhold_client::bodies;

/// Lists the namespaces that the sender may see.
pub(crate) async fn namespaces(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, .. } = call;
    let mut rows = state.shared.node.namespaces.all();
    rows.retain(|it| state.shows_namespace(&it.name, parts));
    let namespaces = rows.iter().map(|it| settings_body(it, &state.shared.node).into()).collect();
    Ok(json_reply(&bodies::Namespaces { namespaces }))
}

/// Returns a namespace's settings and usage.
pub(crate) async fn namespace(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name, .. } = call;
    let namespace = state.shared.node.namespaces.get(&state.namespace_name(name));
    let namespace = namespace.ok_or_else(Problem::no_such_namespace)?;
    Ok(json_reply(&namespace_body(state, &namespace).await))
}

/// `PUT` creates a namespace or replaces its settings, and `PATCH` changes the given ones.
pub(crate) async fn change_namespace(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, name, body, .. } = call;
    let omitted = if parts.method == Method::PUT { Omitted::Reset } else { Omitted::Keep };
    let body = state.json_body(parts, body, SETTINGS_LEN_MAX).await?;
    let changed = change(state, &state.namespace_name(name), &body.bytes, omitted).await?;
    let mut reply = json_reply(&changed.namespace);
    if changed.is_new {
        *reply.status_mut() = StatusCode::CREATED;
    }
    Ok(reply)
}

/// Deletes a namespace and all its keys.
pub(crate) async fn delete_namespace(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name, .. } = call;
    let name = &state.namespace_name(name);
    let id = state.shared.node.namespaces.check_delete(name).map_err(namespace_problem)?;
    let is_gone = |map: &Map| map.namespaces().all(|(known, _)| known != id);
    state.propose(&Command::DropNamespace { namespace: id }, is_gone).await?;
    drop_from(&state.shared.shards, id);
    state.shared.node.note_flush();
    end_import_into(state, id).await;
    Ok(no_content())
}

/// Removes the record of an import into a deleted namespace. A record that stays protects
/// nothing, because the id of a namespace is never used again.
async fn end_import_into(state: &State, namespace: NamespaceId) {
    let without_it = |map: &Map| {
        let (id, _) = map.imports().by_id.iter().find(|it| it.1.namespaces == [namespace])?;
        Some(map.imports().after(*id, Step::End))
    };
    if let Some(imports) = state.shared.status.view().and_then(|it| without_it(&it.map)) {
        drop(
            state.propose(&Command::SetImports { imports }, |map| without_it(map).is_none()).await,
        );
    }
}
