//! The status of one node, and the requests that change a node.

use ringhold_types::limits::ZONE_LEN_MAX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Node {
    pub node: String,
    pub version: String,
    pub run_id: String,
    #[schemars(extend("enum" = ["leader", "voter", "observer", null]))]
    pub role: Option<String>,
    #[schemars(extend("enum" = ["joining", "standby", "active", "draining", "witness", "removed"]))]
    pub state: String,
    pub uptime_s: u64,
    pub workers: usize,
    pub connections: usize,
    pub entries: u64,
    pub memory: NodeMemory,
    pub engine: Engine,
    pub value_len_max: usize,
    pub listeners: Option<Listeners>,
    pub health: Option<NodeHealth>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct NodeMemory {
    pub limit_bytes: u64,
    pub used_bytes: u64,
    pub resident_bytes: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Engine {
    pub shards: usize,
    pub segment_bytes: usize,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Listeners {
    pub http: Vec<String>,
    pub resp: Vec<String>,
    pub resp_cluster: Vec<String>,
    pub peer: Vec<String>,
}

/// Indicators that are all zero, false, empty or null in a healthy cluster.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct NodeHealth {
    pub quorum_lost: Option<bool>,
    pub unresponsive_nodes: Vec<String>,
    pub degraded_slots: usize,
    pub missing_voters: Option<usize>,
    pub cut_links: usize,
    pub invalidated_replicas: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SafeToStop {
    pub node: String,
    #[schemars(extend("const" = true))]
    pub safe: bool,
}

/// A request that activates a standby node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewNode {
    /// The node's name or peer address.
    pub peer: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0.01, max = 100))]
    pub weight: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = ZONE_LEN_MAX))]
    pub zone: Option<String>,
}

/// A request that changes a node's weight, zone or drain state.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeChange {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0.01, max = 100))]
    pub weight: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = ZONE_LEN_MAX))]
    pub zone: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<bool>,
}
