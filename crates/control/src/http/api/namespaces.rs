//! `/v1/ns`: namespaces, their settings and their usage.

use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::imports::Step;
use ringhold_node::namespaces::{Namespace, NamespaceError, NamespacePolicy, configure, drop_from};
use ringhold_node::state::NodeState;
use ringhold_shard::access::Access;
use ringhold_store::entry::UpdateError;
use ringhold_types::id::NamespaceId;
use ringhold_wire::http::path::decode_name;

use super::caching::{Compression, Reads};
use super::layouts::{Isolation, LayoutSettings};
use crate::http::problem::Problem;
use crate::http::routes::{Call, Reply, State, json_reply, no_content};
use ringhold_client::bodies;
use ringhold_client::bodies::Ack;
use ringhold_client::bodies::variant_name;

impl State {
    /// Resolves the namespace in a key path to its id and decoded name. `None` selects `default`.
    pub(crate) fn resolve_namespace(
        &self,
        name: Option<&str>,
    ) -> Result<(NamespaceId, String), Problem> {
        let name = decode_name(name.unwrap_or("default"));
        let id = self.shared.node.namespaces.id_of(&name).ok_or_else(Problem::no_such_namespace)?;
        Ok((id, name.into_owned()))
    }
}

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
    let namespace = state.shared.node.namespaces.get(&decode_name(name));
    let namespace = namespace.ok_or_else(Problem::no_such_namespace)?;
    Ok(json_reply(&namespace_body(state, &namespace).await))
}

/// Reports the entries of the whole cluster, but the bytes of this node, to which the quota
/// applies.
pub(super) async fn namespace_body(state: &State, namespace: &Namespace) -> bodies::Namespace {
    let entries = state.count_keys(namespace.id).await;
    let (mut own_entries, mut bytes) = (0, 0);
    Access::each(&state.shared.shards).read_each(|shard| {
        own_entries += shard.entries(namespace.id);
        bytes += shard.store().namespace_usage(namespace.id).1;
    });
    bodies::Namespace {
        entries: Some(entries.unwrap_or(own_entries)),
        entries_partial: entries.is_none(),
        used_bytes: Some(bytes),
        ..settings_body(namespace, &state.shared.node)
    }
}

/// Applies the settings to every shard, repeating until the namespace is within its quota.
///
/// Stops if the settings change meanwhile. The task that changed them applies the new settings,
/// and the old ones must not overwrite those.
pub(super) async fn configure_shards(
    state: &State,
    namespace: &Namespace,
) -> Result<(), UpdateError> {
    let is_same = || state.shared.node.namespaces.get(&namespace.name).as_ref() == Some(namespace);
    while is_same() && !configure(&state.shared.shards, namespace, state.now())? {
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// Deletes a namespace and all its keys.
pub(crate) async fn delete_namespace(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name, .. } = call;
    let name = &decode_name(name);
    let id = state.shared.node.namespaces.check_delete(name).map_err(namespace_problem)?;
    let is_gone = |map: &Map| map.namespaces().all(|(known, _)| known != id);
    state.propose(&Command::DropNamespace { namespace: id }, is_gone).await?;
    drop_from(&state.shared.shards, id);
    state.save_flush(id, name).await?;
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

/// Applies the namespace changes of each new map to the shards. Never returns.
pub(crate) async fn follow_namespaces(state: Arc<State>) {
    let mut applied = Vec::new();
    loop {
        let after = state.shared.status.view().map_or(0, |view| view.map.idx.0);
        let all = state.shared.node.namespaces.all();
        let is_gone = |row: &&Namespace| all.iter().all(|now| now.id != row.id);
        applied.iter().filter(is_gone).for_each(|row| drop_from(&state.shared.shards, row.id));
        for changed in all.iter().filter(|row| !applied.contains(row)) {
            if configure_shards(&state, changed).await.is_err() {
                // Ignored: writes to the namespace will also run out of memory and report that.
            }
        }
        warn_of_eviction(&applied, &all);
        applied = all;
        state.shared.status.await_newer(after).await;
    }
}

/// Warns of the namespaces whose entries have lost their protection.
fn warn_of_eviction(before: &[Namespace], after: &[Namespace]) {
    let was_protected = |id| before.iter().any(|it| it.id == id && !it.policy.eviction.evicts());
    let changed = after.iter().filter(|it| it.policy.eviction.evicts() && was_protected(it.id));
    let names = Vec::from_iter(changed.map(|it| it.name.as_str())).join(", ");
    if !names.is_empty() {
        tracing::warn!(
            "eviction has been turned on in {names}: `ringhold ns update NAME --no-eviction` \
             protects a namespace again"
        );
    }
}

pub(super) fn namespace_problem(error: NamespaceError) -> Problem {
    match error {
        NamespaceError::BadName => Problem::new(
            400,
            "bad-name",
            "a namespace name must be 1 to 64 characters from a-z, 0-9, -, _ and .",
        ),
        NamespaceError::TooMany | NamespaceError::IdsExhausted => Problem::new(
            409,
            "too-many-namespaces",
            "the limit of 64 namespaces, including the 16 databases, is reached: delete one \
             first",
        ),
        NamespaceError::Missing => Problem::no_such_namespace(),
        NamespaceError::Database => Problem::new(
            409,
            "is-a-database",
            "a database cannot be deleted: empty it with DELETE /v1/ns/{name}/keys?all=true",
        ),
    }
}

pub(crate) fn settings_body(namespace: &Namespace, node: &NodeState) -> bodies::Namespace {
    let NamespacePolicy { quota, default_ttl, eviction, ack } = namespace.policy;
    let LayoutSettings { layout, cross_slot, isolation } = LayoutSettings::of(namespace);
    let caching = node.layouts().caching(namespace.id);
    bodies::Namespace {
        name: namespace.name.to_string(),
        id: namespace.id.0,
        quota,
        default_ttl: default_ttl.map(|ttl| format!("{}ms", ttl.as_millis())),
        eviction: eviction.evicts(),
        eviction_policy: node.namespaces.has_cached_entries().then(|| eviction.name.to_owned()),
        ack: variant_name(Ack::from(ack)),
        layout: variant_name(layout),
        cross_slot_transactions: variant_name(cross_slot),
        isolation: (isolation != Isolation::default()).then(|| variant_name(isolation)),
        colocation: super::colocation::settings_of(namespace.id, node),
        compression: caching.is_compressed.then(|| variant_name(Compression::Zstd)),
        reads: caching.reads_nearest.then(|| variant_name(Reads::Nearest)),
        early_refresh: caching.early_refresh.iter().map(ToString::to_string).collect(),
        ..bodies::Namespace::default()
    }
}
