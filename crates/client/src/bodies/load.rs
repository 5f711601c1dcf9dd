//! The load of nodes, slots and keys.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{KeyField, Verbatim};

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Load {
    pub windows_s: Vec<u64>,
    pub imbalance: Option<f64>,
    pub unreported: Vec<String>,
    pub nodes: Vec<LoadRates>,
    pub slots: Vec<LoadRates>,
}

/// The load of a node, with `name` and `weight`, or of a slot, with `slot` and `node`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LoadRates {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weight: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    pub entries: u64,
    pub bytes: u64,
    #[serde(flatten)]
    pub short: Rates,
    pub long: Rates,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Rates {
    pub reads_per_s: f64,
    pub writes_per_s: f64,
    pub misses_per_s: f64,
    pub forwarded_per_s: f64,
    pub bytes_in_per_s: f64,
    pub bytes_out_per_s: f64,
    pub cpu: f64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct HotKeys {
    pub requests: Vec<Verbatim<HotKey>>,
    pub bytes: Vec<Verbatim<HotKey>>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct HotKey {
    #[serde(flatten)]
    pub key: KeyField,
    pub namespace: String,
    pub node: String,
    pub per_s: f64,
    pub error_per_s: f64,
}
