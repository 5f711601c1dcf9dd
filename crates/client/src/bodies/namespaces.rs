//! Namespaces and their keys.

use ringhold_cluster::map::AckMode;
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
    /// The `maxmemory-policy` that is in effect here. Absent below feature version 6.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub eviction_policy: Option<String>,
    pub ack: String,
    pub layout: String,
    pub cross_slot_transactions: String,
    /// Absent if it is `slot`.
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
    pub keys: Vec<KeyField>,
    pub next: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Restored {
    pub written: u64,
    pub expired: u64,
    #[serde(default)]
    pub orphaned: u64,
}

/// An acknowledgment mode.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Ack {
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
