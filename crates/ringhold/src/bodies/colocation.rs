//! The keys that a cluster keeps together.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A namespace's choices. A prefix applies to the hash tag of a key that has one.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ColocationSettings {
    /// Whether the cluster finds the prefixes that transactions use together.
    pub learning: bool,
    /// The prefixes that are always kept together.
    pub pinned: Vec<String>,
    /// The prefixes that are never learned.
    pub excluded: Vec<String>,
}

impl Default for ColocationSettings {
    fn default() -> Self {
        Self { learning: true, pinned: Vec::new(), excluded: Vec::new() }
    }
}

/// The namespaces that have rules, if the sender may list their keys.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Colocation {
    pub namespaces: Vec<Home>,
}

/// The slot that holds the keys of a namespace's rules.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Home {
    pub name: String,
    pub slot: u16,
    /// The slot's primary.
    pub node: Option<String>,
    pub rules: Vec<ColocationRule>,
    /// Why the last move has failed. It is tried again.
    pub obstacle: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ColocationRule {
    /// A glob pattern for the hash tag, or for a key without one.
    pub pattern: String,
    #[schemars(extend("enum" = ["pinned", "transactions", "long-transaction", "large-key", "none"]))]
    pub reason: String,
    #[schemars(extend("enum" = ["together", "entering", "leaving"]))]
    pub state: String,
    /// The share of the hashed slots whose matching keys are in the home.
    #[schemars(range(min = 0, max = 1))]
    pub share: f64,
    /// Estimates for one replica of the home. Null if its primary has not responded.
    pub keys: Option<u64>,
    pub bytes: Option<u64>,
}

/// The keys that may be in a home slot, for clients that route or cache.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct RoutingRules {
    /// The `rules` parameter of `/v1/changes`. Null if some rules are hidden from the sender.
    pub version: Option<u64>,
    /// The home slot and its rules, by namespace, in base64 of the peer protocol's encoding.
    pub namespaces: BTreeMap<String, String>,
}
