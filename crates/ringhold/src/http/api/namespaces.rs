//! `/v1/ns`: namespaces, their settings and their usage.

use std::sync::Arc;

use hyper::StatusCode;
use hyper::http::request::Parts;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::config::{EVICTION_POLICY, NO_EVICTION};
use ringhold_cluster::map::imports::Step;
use ringhold_cluster::map::{AckMode, Map, NamespaceRecord};
use ringhold_node::namespaces::{
    Namespace, NamespaceError, NamespacePolicy, Namespaces, configure, drop_from,
};
use ringhold_node::state::NodeState;
use ringhold_shard::access::Access;
use ringhold_store::entry::UpdateError;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_types::size::ByteSize;
use ringhold_wire::http::decode::TTL_MAX;
use ringhold_wire::http::routes::decode_name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::caching::{CachingChange, Compression, Reads};
use super::layouts::{CrossSlot, Isolation, Layout, LayoutSettings};
use crate::bodies::{self, variant_name};
use crate::http::request_body::{JsonDuration, JsonSize, SETTINGS_LEN_MAX, parse_json};
use crate::http::routes::{Reply, State, json_reply};
use crate::http::server::body::ResponseBody;
use crate::http::server::upload::Upload;

/// A valid body, for error responses.
const EXAMPLE: &str = r#"{"quota":"64MiB","default_ttl":"5m","eviction":true,"ack":"strict"}"#;

/// Namespace settings in a request body. The read-only fields are accepted so that a response can
/// be sent back.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NamespaceSettings")]
pub(super) struct SettingsBody {
    quota: Option<JsonSize>,
    default_ttl: Option<JsonDuration>,
    /// By default, true if sharded and false if single.
    eviction: Option<bool>,
    ack: Option<Ack>,
    /// Unchanged if omitted.
    layout: Option<Layout>,
    /// Unchanged if omitted.
    cross_slot_transactions: Option<CrossSlot>,
    /// Unchanged if omitted.
    isolation: Option<Isolation>,
    /// Unchanged if omitted.
    colocation: Option<bodies::ColocationSettings>,
    /// Unchanged if omitted.
    compression: Option<Compression>,
    /// Unchanged if omitted.
    reads: Option<Reads>,
    /// The prefixes of the keys that one `GET` misses shortly before they expire. Unchanged if
    /// omitted.
    early_refresh: Option<Vec<String>>,
    /// Must equal the name in the path.
    name: Option<String>,
    /// Read-only, and ignored.
    #[serde(rename = "id")]
    _id: Option<u64>,
    /// Read-only, and ignored.
    #[serde(rename = "entries")]
    _entries: Option<u64>,
    /// Read-only, and ignored.
    #[serde(rename = "entries_partial")]
    _entries_partial: Option<bool>,
    /// Read-only, and ignored.
    #[serde(rename = "used_bytes")]
    _used_bytes: Option<u64>,
}

/// An acknowledgment mode.
#[derive(Clone, Copy, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub(crate) enum Ack {
    Strict,
    Relaxed,
    Confirm,
}

impl From<Ack> for AckMode {
    fn from(ack: Ack) -> Self {
        match ack {
            Ack::Strict => Self::Strict,
            Ack::Relaxed => Self::Relaxed,
            Ack::Confirm => Self::Confirm,
        }
    }
}

impl From<AckMode> for Ack {
    fn from(ack: AckMode) -> Self {
        match ack {
            AckMode::Strict => Self::Strict,
            AckMode::Relaxed => Self::Relaxed,
            AckMode::Confirm => Self::Confirm,
        }
    }
}

impl State {
    /// Lists the namespaces that the sender may see.
    pub(crate) fn namespaces(&self, parts: &Parts) -> Reply {
        let mut rows = self.shared.node.namespaces.all();
        rows.retain(|it| self.shows_namespace(&it.name, parts));
        let namespaces =
            rows.iter().map(|it| settings_body(it, &self.shared.node).into()).collect();
        json_reply(&bodies::Namespaces { namespaces })
    }

    /// Returns a namespace's settings and usage.
    pub(crate) async fn namespace(&self, name: &str) -> Reply {
        match self.shared.node.namespaces.get(name) {
            Some(namespace) => json_reply(&self.namespace_body(&namespace).await),
            None => self.no_such_namespace(),
        }
    }

    /// Reports the entries of the whole cluster, but the bytes of this node, to which the quota
    /// applies.
    async fn namespace_body(&self, namespace: &Namespace) -> bodies::Namespace {
        let entries = self.count_keys(namespace.id).await;
        let (mut own_entries, mut bytes) = (0, 0);
        Access::each(&self.shared.shards).read_each(|shard| {
            own_entries += shard.entries(namespace.id);
            bytes += shard.store().namespace_usage(namespace.id).1;
        });
        bodies::Namespace {
            entries: Some(entries.unwrap_or(own_entries)),
            entries_partial: entries.is_none(),
            used_bytes: Some(bytes),
            ..settings_body(namespace, &self.shared.node)
        }
    }

    pub(crate) fn no_such_namespace(&self) -> Reply {
        let detail = "namespace not found: create it with PUT /v1/ns/{name}";
        self.problem(404, "no-such-namespace", detail)
    }

    /// Creates a namespace or replaces its settings.
    pub(crate) async fn put_namespace(
        &self,
        name: &str,
        parts: &Parts,
        body: Upload,
    ) -> Result<Reply, Reply> {
        let body = self.json_body(parts, body, SETTINGS_LEN_MAX).await?;
        self.configure_namespace(name, if body.bytes.is_empty() { b"{}" } else { &body.bytes })
            .await
    }

    /// Like [`Self::put_namespace`], with the JSON of the body.
    pub(crate) async fn configure_namespace(
        &self,
        name: &str,
        text: &[u8],
    ) -> Result<Reply, Reply> {
        let settings: SettingsBody = parse_json(text).map_err(|why| {
            let detail = format!("{why}; a valid body is {EXAMPLE}, with all fields optional");
            let code = match why.split(':').next() {
                Some("quota") => "bad-quota",
                Some("default_ttl") => "bad-ttl",
                _ => "bad-namespace",
            };
            self.problem(400, code, &detail)
        })?;
        if settings.name.as_ref().is_some_and(|other| other != name) {
            let detail = "name differs from the name in the path: a namespace cannot be renamed; \
                 to copy its settings, omit name";
            return Err(self.problem(400, "bad-namespace", detail));
        }
        self.apply_settings(name, &settings).await
    }

    async fn apply_settings(&self, name: &str, settings: &SettingsBody) -> Result<Reply, Reply> {
        let namespaces = &self.shared.node.namespaces;
        // Omitted layout settings are kept, because older clients do not know them.
        let current = namespaces.get(name).as_ref().map(LayoutSettings::of).unwrap_or_default();
        let wanted = LayoutSettings {
            layout: settings.layout.unwrap_or(current.layout),
            cross_slot: settings.cross_slot_transactions.unwrap_or(current.cross_slot),
            isolation: settings.isolation.unwrap_or(current.isolation),
        };
        let policy = self.parse_policy(name, settings, wanted.layout).map_err(|it| *it)?;
        namespaces.check_create(name).map_err(|error| self.namespace_problem(error))?;
        if let Some(refusal) = self.check_layout(wanted, policy.quota) {
            return Err(refusal);
        }
        let preferences =
            self.check_colocation(name, settings.colocation.as_ref()).map_err(|it| *it)?;
        let change = CachingChange {
            compression: settings.compression,
            reads: settings.reads,
            ack: policy.ack,
            early_refresh: settings.early_refresh.as_deref(),
        };
        let caching = self.check_caching(name, change).map_err(|it| *it)?;
        // The layout goes first, so that nothing else changes if it is refused.
        if wanted != current {
            self.put_layout(name, wanted).await?;
        }
        let is_new = namespaces.get(name).is_none();
        let record = Self::record_of(name, policy);
        let is_committed = |map: &Map| map.namespaces().any(|(_, known)| *known == record);
        if !self.propose(&Command::PutNamespace { record: record.clone() }, is_committed).await {
            return Err(self.commit_timed_out());
        }
        if is_new && wanted != current {
            self.put_layout(name, wanted).await?;
        }
        // A concurrent request may already have deleted the namespace.
        let namespace = namespaces.get(name).ok_or_else(|| self.no_such_namespace())?;
        if let Some(caching) = caching {
            self.put_caching(namespace.id, caching).await?;
        }
        if let Some(preferences) = preferences {
            self.put_colocation(namespace.id, preferences).await?;
        }
        if !(is_new && policy == NamespacePolicy::default()) {
            // Keep the namespace: it may already be in use on other nodes.
            self.configure_shards(&namespace).await.map_err(|error| self.out_of_memory(error))?;
        }
        let mut reply = json_reply(&self.namespace_body(&namespace).await);
        if is_new {
            *reply.status_mut() = StatusCode::CREATED;
        }
        Ok(reply)
    }

    /// Builds the map record for a namespace.
    fn record_of(name: &str, policy: NamespacePolicy) -> NamespaceRecord {
        NamespaceRecord {
            name: name.into(),
            ack: policy.ack,
            default_ttl_ms: policy
                .default_ttl
                .map(|ttl| ttl.as_millis().try_into().unwrap_or(u64::MAX)),
            quota: policy.quota,
            is_evictable: policy.is_evicted,
        }
    }

    /// Applies the settings to every shard, repeating until the namespace is within its quota.
    ///
    /// Stops if the settings change meanwhile. The task that changed them applies the new settings,
    /// and the old ones must not overwrite those.
    async fn configure_shards(&self, namespace: &Namespace) -> Result<(), UpdateError> {
        let is_same =
            || self.shared.node.namespaces.get(&namespace.name).as_ref() == Some(namespace);
        while is_same() && !configure(&self.shared.shards, namespace, self.now())? {
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Deletes a namespace and all its keys.
    pub(crate) async fn delete_namespace(&self, name: &str) -> Result<Reply, Reply> {
        let id = self
            .shared
            .node
            .namespaces
            .check_delete(name)
            .map_err(|it| self.namespace_problem(it))?;
        let is_gone = |map: &Map| map.namespaces().all(|(known, _)| known != id);
        if !self.propose(&Command::DropNamespace { namespace: id }, is_gone).await {
            return Err(self.commit_timed_out());
        }
        drop_from(&self.shared.shards, id);
        self.save_flush(id, name).await?;
        self.end_import_into(id).await;
        let mut reply = Reply::new(ResponseBody::default());
        *reply.status_mut() = StatusCode::NO_CONTENT;
        Ok(reply)
    }

    /// Removes the record of an import into a deleted namespace. A record that stays protects
    /// nothing, because the id of a namespace is never used again.
    async fn end_import_into(&self, namespace: NamespaceId) {
        let without_it = |map: &Map| {
            let (id, _) = map.imports().by_id.iter().find(|it| it.1.namespaces == [namespace])?;
            Some(map.imports().after(*id, Step::End))
        };
        if let Some(imports) = self.shared.status.view().and_then(|it| without_it(&it.map)) {
            self.propose(&Command::SetImports { imports }, |map| without_it(map).is_none()).await;
        }
    }

    /// Applies the namespace changes of each new map to the shards. Never returns.
    pub(crate) async fn follow_namespaces(self: Arc<Self>) {
        let mut applied = Namespaces::default().all();
        loop {
            let after = self.shared.status.view().map_or(0, |view| view.map.idx.0);
            let all = self.shared.node.namespaces.all();
            let is_gone = |row: &&Namespace| all.iter().all(|now| now.id != row.id);
            applied.iter().filter(is_gone).for_each(|row| drop_from(&self.shared.shards, row.id));
            for changed in all.iter().filter(|row| !applied.contains(row)) {
                if self.configure_shards(changed).await.is_err() {
                    // Ignored: writes to the namespace will also run out of memory and report that.
                }
            }
            applied = all;
            self.shared.status.await_newer(after).await;
        }
    }

    /// Resolves the namespace in a key path to its id and decoded name. `None` selects `default`.
    pub(crate) fn resolve_namespace(&self, name: Option<&str>) -> Option<(NamespaceId, String)> {
        let name = decode_name(name.unwrap_or("default"));
        self.shared.node.namespaces.id_of(&name).map(|id| (id, name.into_owned()))
    }

    fn parse_policy(
        &self,
        name: &str,
        settings: &SettingsBody,
        layout: Layout,
    ) -> Result<NamespacePolicy, Box<Reply>> {
        let node = &self.shared.node;
        let quota = settings.quota.map(|JsonSize(size)| size.of(node.budget.limit()));
        let min = node.geometry.quota_min();
        if quota.is_some_and(|quota| quota < min) {
            let detail =
                format!("quota must be at least {} ({min} bytes) on this node", ByteSize(min));
            return Err(Box::new(self.problem(400, "bad-quota", &detail)));
        }
        let default_ttl = settings.default_ttl.map(|JsonDuration(ttl)| ttl);
        if default_ttl.is_some_and(|ttl| ttl.is_zero() || ttl > TTL_MAX) {
            let detail = "default_ttl must be from 1ms to ten years, or null for none";
            return Err(Box::new(self.problem(400, "bad-ttl", detail)));
        }
        let view = self.shared.status.view();
        let ack = view.as_ref().map_or(AckMode::Strict, |view| view.map.ack);
        let stored = view.as_ref().and_then(|it| it.map.config().values.get(EVICTION_POLICY));
        let is_protected = node.namespaces.id_of(name).is_some_and(|id| id.0 < DATABASES)
            && stored.map_or(&*self.shared.config.maxmemory_policy, |it| it) == NO_EVICTION;
        Ok(NamespacePolicy {
            quota,
            default_ttl,
            // A single namespace typically holds queues, and evicting one loses jobs.
            is_evicted: settings.eviction.unwrap_or(layout == Layout::Sharded && !is_protected),
            ack: settings.ack.map_or(ack, AckMode::from),
        })
    }

    fn namespace_problem(&self, error: NamespaceError) -> Reply {
        match error {
            NamespaceError::BadName => self.problem(
                400,
                "bad-name",
                "a namespace name must be 1 to 64 characters from a-z, 0-9, -, _ and .",
            ),
            NamespaceError::TooMany | NamespaceError::IdsExhausted => self.problem(
                409,
                "too-many-namespaces",
                "the limit of 64 namespaces, including the 16 databases, is reached: delete one \
                 first",
            ),
            NamespaceError::Missing => self.no_such_namespace(),
            NamespaceError::Database => self.problem(
                409,
                "is-a-database",
                "a database cannot be deleted: empty it with DELETE /v1/ns/{name}/keys?all=true",
            ),
        }
    }

    fn out_of_memory(&self, error: UpdateError) -> Reply {
        match error {
            UpdateError::Full { retry: false } | UpdateError::TooManySpaces { .. } => {
                self.problem(507, "no-room", "out of memory for the namespace's tables")
            }
            UpdateError::Full { retry: true }
            | UpdateError::NeedRoom { .. }
            | UpdateError::TooLarge { .. }
            | UpdateError::KeyTooLong { .. } => {
                self.problem(503, "no-room-now", "temporarily out of memory: retry")
            }
        }
    }
}

pub(crate) fn settings_body(namespace: &Namespace, node: &NodeState) -> bodies::Namespace {
    let NamespacePolicy { quota, default_ttl, is_evicted, ack } = namespace.policy;
    let LayoutSettings { layout, cross_slot, isolation } = LayoutSettings::of(namespace);
    let caching = node.layouts().caching(namespace.id);
    bodies::Namespace {
        name: namespace.name.to_string(),
        id: namespace.id.0,
        quota,
        default_ttl: default_ttl.map(|ttl| format!("{}ms", ttl.as_millis())),
        eviction: is_evicted,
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
