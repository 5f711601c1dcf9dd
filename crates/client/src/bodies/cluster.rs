//! The cluster map, its nodes and its settings.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Listeners, Verbatim};

/// One node's view of the cluster map.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Cluster {
    pub index: u64,
    pub id: String,
    pub settings: ClusterSettings,
    #[serde(skip_deserializing)]
    pub metadata: Metadata,
    pub served: usize,
    pub replicated: usize,
    pub degraded: usize,
    pub moving: usize,
    pub nodes: Vec<Verbatim<ClusterNode>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub feature_version: Option<u16>,
    /// The slot of each single namespace, by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home_slots: Option<BTreeMap<String, u16>>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub rules: Option<super::RoutingRules>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub slots: Option<Vec<SlotRange>>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub packed: Option<PackedSlots>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ClusterSettings {
    pub replicas: u8,
    pub min_insync: u8,
    pub auto_reset: bool,
    pub voters: u8,
    pub transfer_rate: u64,
    pub memory: u64,
    pub ack: String,
    #[serde(default)]
    pub config: BTreeMap<String, String>,
}

/// The metadata group. While a voter is missing, one more failure may cost the quorum.
#[derive(Debug, Default, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct Metadata {
    pub leader: Option<u32>,
    pub voters: Option<Vec<u32>>,
    pub missing_voters: Option<usize>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterNode {
    pub id: u32,
    pub name: String,
    pub incarnation: u32,
    pub alive: bool,
    #[schemars(extend("enum" = ["standby", "active", "draining", "witness", "removed"]))]
    pub state: String,
    pub weight: f64,
    pub zone: String,
    /// The node's memory limit for entries at startup.
    pub memory_bytes: u64,
    #[serde(flatten)]
    pub listeners: Listeners,
    pub primaries: usize,
    pub copies: usize,
}

/// Consecutive slots with the same owners.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SlotRange {
    pub first: u16,
    pub last: u16,
    pub primary: Option<u32>,
    pub replicas: Vec<u32>,
    pub generation: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub syncing: Vec<u32>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct PackedSlots {
    /// Each distinct list of owners, with the live primary first, or null if there is none.
    pub owners: Vec<Vec<Option<u32>>>,
    /// Each slot's index into `owners`, as a big-endian 16-bit integer.
    #[schemars(extend("contentEncoding" = "base64"))]
    pub slots: String,
}

/// The slot of a key and its owners.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Location {
    pub slot: u16,
    pub index: u64,
    pub primary: Option<ClusterNode>,
    pub replicas: Vec<ClusterNode>,
    pub natural: Vec<String>,
    pub why: String,
}

/// The stored settings, and those in effect on each node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Settings {
    pub settings: Verbatim<ClusterSettings>,
    pub feature_version: Option<u16>,
    pub nodes: BTreeMap<String, BTreeMap<String, String>>,
    pub differences: Vec<String>,
    pub unreported: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Stopping {
    pub nodes: Vec<String>,
    pub warnings: Vec<String>,
}
