//! Cluster status and administration from a client.

use std::time::Duration;

use percent_encoding::percent_encode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::sleep;

use super::http::ESCAPED;
use super::request::{RawHttp, Request};
use super::{Client, ClientError, refused};

/// Interval between polls of an operation.
const POLL_PERIOD: Duration = Duration::from_millis(100);
const JSON: &str = "content-type: application/json\r\n";

/// The state of a cluster, as seen by one of its nodes.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The map index, which increases with every change.
    pub index: u64,
    /// The nodes, in the order in which they first joined.
    pub nodes: Vec<NodeStatus>,
    /// Number of slots being served, out of 16,384.
    pub served: usize,
    /// Number of slots that have their configured number of replicas.
    pub replicated: usize,
}

/// The state of one node in a cluster.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The node's name.
    pub name: String,
    /// Whether the node is alive, meaning that it has not been declared dead.
    #[serde(rename = "alive")]
    pub is_alive: bool,
    /// The node's state: `active`, `standby`, `draining`, `witness` or `removed`.
    pub state: String,
    /// The node's relative share of the slots.
    pub weight: f64,
    /// The node's addresses for other nodes.
    pub peer: Vec<String>,
    /// The node's HTTP addresses.
    pub http: Vec<String>,
    /// Number of slots for which the node is the primary.
    pub primaries: usize,
    /// Number of slot replicas that the node holds, including primaries.
    pub copies: usize,
}

/// The progress of a cluster change or a bulk deletion.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct Progress {
    /// The operation's id.
    pub id: String,
    /// The operation's state: `running`, `done` or `cancelled`.
    pub state: String,
    /// Number of slots completed.
    pub slots_done: u64,
    /// Total number of slots to process.
    pub slots_total: u64,
    /// Number of keys deleted, for a bulk deletion.
    pub deleted: Option<u64>,
    /// Number of bytes moved, if known.
    pub bytes_done: Option<u64>,
    /// Total number of bytes to move, if known.
    pub bytes_total: Option<u64>,
}

/// How to handle a node's data when removing the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Removal {
    /// Move the data to other nodes first, while it continues to be served.
    Drain,
    /// Treat the node as permanently dead, and rebuild its replicas from the surviving ones.
    Dead,
}

/// A handle to a cluster change or a bulk deletion. The operation continues if the handle is
/// dropped.
#[derive(Clone, Debug)]
pub struct Operation {
    client: Client,
    /// Addresses of the node being removed. Progress must be polled from another node.
    avoid: Vec<String>,
    progress: Progress,
}

impl Operation {
    /// Returns the most recently fetched progress, without sending a request.
    #[must_use]
    pub const fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Fetches the current progress.
    ///
    /// # Errors
    ///
    /// Returns a [`ClientError`] if the request fails. The operation itself is not affected.
    pub async fn update(&mut self) -> Result<&Progress, ClientError> {
        let id = percent_encode(self.progress.id.as_bytes(), ESCAPED);
        let path = format!("/v1/cluster/operations/{id}");
        let request = Request { avoid: &self.avoid, ..Request::read(&path, "") };
        self.progress = self.client.request_json(&request).await?;
        if self.progress.state != "running" {
            self.client.clear_near_cache();
        }
        Ok(&self.progress)
    }

    /// Waits until the operation is done or canceled, polling ten times per second. Check
    /// [`Progress::state`] for the result.
    ///
    /// # Errors
    ///
    /// See [`Operation::update`]. To resume waiting after an error, clone the handle first.
    pub async fn end(mut self) -> Result<Progress, ClientError> {
        while self.progress.state == "running" {
            sleep(POLL_PERIOD).await;
            self.update().await?;
        }
        Ok(self.progress)
    }
}

impl Client {
    /// Returns the state of the cluster, as seen by one of its nodes.
    ///
    /// # Errors
    ///
    /// Returns any [`ClientError`] except [`ClientError::Unknown`].
    pub async fn cluster(&self) -> Result<ClusterStatus, ClientError> {
        self.request_json(&Request::read("/v1/cluster?slots=false", "")).await
    }

    /// Adds a running standby node to the cluster. `peer` is its peer address, as `HOST:PORT`.
    ///
    /// Start the node with `ringhold serve --standby --join …`, or by setting `is_standby` through
    /// `NodeBuilder::configure`. The node receives its share of the data,
    /// and no other data moves.
    ///
    /// ```no_run
    /// # async fn example(client: ringhold::Client) -> Result<(), ringhold::ClientError> {
    /// use ringhold::client::Removal;
    ///
    /// let added = client.add_node("10.0.0.4:7381").await?.end().await?;
    /// println!("{}: {} slots moved", added.state, added.slots_done);
    /// client.remove_node("old", Removal::Drain).await?.end().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`ClientError::Refused`] if no such node is running.
    /// - [`ClientError::Unknown`] if the change may or may not have started.
    pub async fn add_node(&self, peer: &str) -> Result<Operation, ClientError> {
        let body = json!({ "peer": peer }).to_string();
        let raw = RawHttp { fields: JSON, body: Some(body.as_bytes()), ..RawHttp::of("POST") };
        self.start_operation(&Request::write("/v1/cluster/nodes", raw)).await
    }

    /// Removes the node called `name` from the cluster.
    ///
    /// # Errors
    ///
    /// - [`ClientError::Refused`] if there is no such node, or it holds the only replica of some
    ///   slots.
    /// - [`ClientError::Unknown`] if the removal may or may not have started.
    pub async fn remove_node(&self, name: &str, how: Removal) -> Result<Operation, ClientError> {
        let mode = match how {
            Removal::Drain => "drain",
            Removal::Dead => "dead",
        };
        let escaped = percent_encode(name.as_bytes(), ESCAPED);
        let path = format!("/v1/cluster/nodes/{escaped}?mode={mode}");
        let mut nodes = self.cluster().await?.nodes.into_iter();
        let avoid = nodes.find(|node| node.name == name).map(|node| node.http).unwrap_or_default();
        let remove = Request::write(&path, RawHttp::of("DELETE"));
        self.start_operation(&Request { avoid: &avoid, ..remove }).await
    }

    pub(super) async fn start_operation(
        &self,
        request: &Request<'_>,
    ) -> Result<Operation, ClientError> {
        let progress = self.request_json(request).await?;
        Ok(Operation { client: self.clone(), avoid: request.avoid.to_vec(), progress })
    }

    async fn request_json<T: DeserializeOwned>(
        &self,
        request: &Request<'_>,
    ) -> Result<T, ClientError> {
        // The cluster may take several seconds to commit a change.
        let response = self.inner.exchange(&Request { is_long_poll: true, ..*request }).await?;
        if !matches!(response.status, 200 | 202) {
            return Err(refused(&response));
        }
        serde_json::from_slice(&response.body)
            .map_err(|error| ClientError::Value { why: error.to_string() })
    }
}
