//! Reads and changes the cluster from this node. The routes and the backup threads both call these
//! functions, which take no HTTP request and check no permission.

mod backup_pace;
pub(crate) mod caching;
pub(crate) mod cut;
pub(crate) mod json;
mod layouts;
pub(crate) mod manifest;
pub(crate) mod namespace_settings;
pub(crate) mod namespaces;
pub(crate) mod pages;
pub(crate) mod problem;
pub(crate) mod scripts;
pub(crate) mod settings;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::view::View;
use ringhold_host::clock::Clock;
use ringhold_node::dispatch::READ_LEN;
use ringhold_server::shared::Shared;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::{Duration, Instant, Now};
use ringhold_wire::http::path::decode_name;
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::reply::{Decoder, Item, Limits};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use self::backup_pace::Pacer;
use self::problem::Problem;
use crate::local_dispatch::LocalDispatcher;

/// How long a request waits for a cluster command to commit.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which an uncommitted command is resent.
pub(crate) const RESEND_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for the replies of the other nodes.
const FAN_OUT_TIMEOUT: Duration = Duration::from_secs(3);
/// Decoder limits for replies from cluster nodes.
const LIMITS: Limits = Limits { bulk_len_max: 16 << 20, elements_max: 1 << 20 };

/// The control plane's access to its node and cluster.
#[derive(Debug)]
pub(crate) struct Admin {
    pub(crate) shared: Arc<Shared>,
    pub(crate) local: Arc<LocalDispatcher>,
    clock: Mutex<Clock>,
    /// When this node last told all nodes that a restore is in progress.
    refilled_at: Mutex<Option<Instant>>,
    backup_pacer: Mutex<Pacer>,
    /// Held while the settings of a namespace are read and changed.
    namespace_turn: tokio::sync::Mutex<()>,
}

/// The replies to a query that tolerates missing nodes.
#[derive(Debug, Default)]
pub(crate) struct NodeReplies {
    /// The bulk strings in each data node's reply, by node name.
    pub(crate) nodes: BTreeMap<String, Vec<Vec<u8>>>,
    /// The live data nodes that did not reply in time, or whose release lacks the command.
    pub(crate) unreported: Vec<String>,
}

impl Admin {
    pub(crate) fn new(local: Arc<LocalDispatcher>) -> Self {
        let shared = Arc::clone(&local.shared);
        let clock = Mutex::new(Clock::of(&shared.node.clock));
        let (refilled_at, backup_pacer, namespace_turn) = Default::default();
        Self { shared, local, clock, refilled_at, backup_pacer, namespace_turn }
    }

    pub(crate) fn now(&self) -> Now {
        self.clock.lock().now()
    }

    /// Returns a clock for a task of its own.
    pub(crate) fn clock(&self) -> Clock {
        self.clock.lock().clone()
    }

    /// Returns this node's view of the cluster, or fails if it has none yet.
    pub(crate) fn view(&self) -> Result<Arc<View>, Problem> {
        self.shared.status.view().ok_or_else(Problem::not_joined)
    }

    /// Resolves the namespace in a key path to its id and decoded name. `None` selects `default`.
    pub(crate) fn resolve_namespace(
        &self,
        name: Option<&str>,
    ) -> Result<(NamespaceId, String), Problem> {
        let name = self.namespace_name(name.unwrap_or("default"));
        let id = self.shared.node.namespaces.id_of(&name).ok_or_else(Problem::no_such_namespace)?;
        Ok((id, name))
    }

    /// Returns the namespace name that a percent-encoded path segment stands for.
    pub(crate) fn namespace_name(&self, segment: &str) -> String {
        self.shared.node.namespaces.unaliased(&decode_name(segment)).to_owned()
    }

    /// Proposes `command` repeatedly until this node's map satisfies `is_done`. Fails after
    /// [`COMMIT_TIMEOUT`]; the command may still commit later.
    pub(crate) async fn propose(
        &self,
        command: &Command,
        is_done: impl Fn(&Map) -> bool,
    ) -> Result<(), Problem> {
        let decided = async {
            loop {
                self.shared.shards.outbox.send_command(command.clone());
                // Resend: the command is lost if the metadata leader fails.
                if timeout(RESEND_INTERVAL, self.shared.status.await_map(&is_done)).await.is_ok() {
                    return;
                }
            }
        };
        timeout(COMMIT_TIMEOUT, decided).await.map_err(|_| Problem::commit_timed_out())
    }

    /// Executes a command in a namespace, on all members involved, and returns its RESP2 reply.
    pub(crate) async fn command(&self, namespace: NamespaceId, args: &[&[u8]]) -> Vec<u8> {
        self.local.command(namespace, args).await
    }

    /// Like [`Self::command`] for a pipeline. Returns the replies one after another.
    async fn commands(&self, namespace: NamespaceId, commands: &[[&[u8]; 4]]) -> Vec<u8> {
        let session = self.local.serve(self.local.own_session(namespace), [&[], &[]]);
        let mut commands = commands
            .iter()
            .map(|args| {
                let mut bytes = Vec::new();
                command(&mut bytes, args);
                bytes
            })
            .collect::<Vec<_>>()
            .into_iter()
            .peekable();
        loop {
            if let Some(mut bytes) = commands.next_if(|_| session.accepts_input()) {
                while let Some(more) = commands.next_if(|it| bytes.len() + it.len() <= READ_LEN) {
                    bytes.extend_from_slice(&more);
                }
                session.feed(&bytes);
            } else if !session.advance().await {
                return session.take().bytes;
            }
            // Other connections share this thread.
            tokio::task::yield_now().await;
        }
    }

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

    /// Returns the report of each node by name, and the names of the live nodes that gave none.
    pub(crate) async fn collect<R: DeserializeOwned>(
        &self,
        kind: &str,
        number: u64,
    ) -> (BTreeMap<String, R>, Vec<String>) {
        let number = number.to_string();
        let args = ["CLUSTER", "REPORT", kind, &number].map(str::as_bytes);
        let (mut replies, mut reports) = (self.query_each_node(&args).await, BTreeMap::new());
        for (name, texts) in replies.nodes {
            match texts.first().and_then(|text| serde_json::from_slice(text).ok()) {
                Some(report) => drop(reports.insert(name, report)),
                None => replies.unreported.push(name),
            }
            // Other connections share this thread.
            tokio::task::yield_now().await;
        }
        (reports, replies.unreported)
    }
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
