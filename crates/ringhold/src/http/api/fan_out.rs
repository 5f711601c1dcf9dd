//! What other nodes know: each of its own load, and of the operations that it began, while a client may be with any.

use std::time::Duration;

use hyper::Method;
use hyper::http::request::Parts;
use ringhold_types::id::NamespaceId;
use ringhold_wire::resp::reply::{Decoder, Item, Limits};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::operations::node_of;
use crate::http::routes::{Reply, State, json_reply};

/// How long the others are waited for.
const TELL_MAX: Duration = Duration::from_secs(3);
/// Answers of the cluster's own nodes.
const LIMITS: Limits = Limits { bulk_len_max: 16 << 20, elements_max: 1 << 20 };

impl State {
    /// The texts that all nodes answer to a command, one after another; `None`: one of the nodes does not answer.
    pub(crate) async fn ask_all(&self, words: &[&[u8]]) -> Option<Vec<Vec<u8>>> {
        let answer = timeout(TELL_MAX, self.command(NamespaceId::DEFAULT, words)).await.ok()?;
        let reply = Decoder::new(LIMITS).decode(&answer).ok()??;
        let text_of = |item| {
            let Item::Bulk(text) = item else { return None };
            Some(text.to_vec())
        };
        let is_list = matches!(reply.head, Item::Array(_));
        is_list.then(|| reply.items().filter_map(text_of).collect())
    }

    /// The operations of all nodes, after the one of this id was cancelled (empty: none is); `None`: one of the nodes does not answer.
    async fn told_operations(&self, cancelled: &str) -> Option<Vec<Value>> {
        let told = self.ask_all(&[b"CLUSTER", b"OPERATIONS", cancelled.as_bytes()]).await?;
        let mut all: Vec<Value> =
            told.iter().filter_map(|text| serde_json::from_slice(text).ok()).collect();
        // A witness is not asked by the others, nor by itself.
        let own = self.operations.json(self.now()).into_iter();
        let missing = own.filter(|own| all.iter().all(|told| told["id"] != own["id"]));
        all.extend(missing.collect::<Vec<_>>());
        all.sort_by_key(|it| (it["started_ms"].as_u64(), it["id"].as_str().map(str::to_owned)));
        Some(all)
    }

    /// All operations; if one of the nodes does not answer, those of this one.
    pub(crate) async fn all_operations(&self) -> Reply {
        let all = self.told_operations("").await;
        let all = all.unwrap_or_else(|| self.operations.json(self.now()));
        json_reply(&json!({ "operations": all }))
    }

    /// What another node answers of the operation `id` that it began; `None`: it is this one's, or nobody's.
    pub(crate) async fn others_operation(&self, id: &str, parts: &Parts) -> Option<Reply> {
        let name = node_of(id).filter(|name| *name != self.shared.node.name)?;
        let view = self.shared.board.view()?;
        view.map.nodes().find(|(_, record)| record.name.as_str() == name)?;
        let find = |all: Vec<Value>| all.into_iter().find(|operation| operation["id"] == id);
        let Some(all) = self.told_operations("").await else {
            let detail =
                format!("node {name} began it, and one of the nodes does not answer: ask again");
            return Some(self.problem(503, "not-told", &detail));
        };
        let operation = find(all)?;
        if parts.method != Method::DELETE {
            return Some(json_reply(&operation));
        }
        if operation["state"] != "running" {
            return Some(self.nothing_to_cancel());
        }
        let after = self.told_operations(id).await.and_then(find);
        Some(self.cancelled(&after.unwrap_or(operation)))
    }
}
