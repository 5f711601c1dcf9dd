//! Namespaces and their keys.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{KeyField, Verbatim};

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Namespaces {
    pub namespaces: Vec<Verbatim<Namespace>>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Namespace {
    pub name: String,
    pub id: u16,
    pub quota: Option<u64>,
    #[schemars(example = &"5m")]
    pub default_ttl: Option<String>,
    pub eviction: bool,
    pub ack: String,
    pub layout: String,
    pub cross_slot_transactions: String,
    /// Absent if it is `slot`, so that a node of an older release accepts these settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub isolation: Option<String>,
    /// Absent if it has the defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub colocation: Option<super::ColocationSettings>,
    /// Absent if it is `off`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compression: Option<String>,
    /// Absent if it is `primary`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reads: Option<String>,
    /// The key prefixes with early refresh. Absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub early_refresh: Vec<String>,
    /// The keys in the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entries: Option<u64>,
    /// Present if a node did not respond, so that `entries` counts only the keys of this node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub entries_partial: bool,
    /// The memory used on this node, including all replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used_bytes: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct KeyPage {
    pub keys: Vec<Verbatim<KeyField>>,
    pub next: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Restored {
    pub written: u64,
    pub expired: u64,
    #[serde(default)]
    pub orphaned: u64,
}
