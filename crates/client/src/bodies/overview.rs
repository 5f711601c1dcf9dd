//! The responses of `GET /v1/cluster/overview` and `GET /v1/cluster/history`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Health;

/// The health and the current figures of the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Overview {
    /// The node that responded.
    pub node: String,
    /// Its Unix time.
    pub time_ms: u64,
    pub health: Health,
    pub total: Current,
    pub nodes: Vec<NodeOverview>,
    /// The namespaces that the sender may see, without unused numbered databases.
    pub namespaces: Vec<NamespaceUsage>,
    /// The live nodes that did not respond.
    pub unreported: Vec<String>,
}

/// The current figures of one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct NodeOverview {
    #[serde(flatten)]
    pub current: Current,
    /// The node's release, if it reports one.
    pub version: Option<String>,
    /// The round trip from the responding node to this one, if they exchange heartbeats.
    pub round_trip_us: Option<f64>,
}

/// The figures of the last few seconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Current {
    #[serde(flatten)]
    pub figures: Figures<Option<f64>, Option<u64>>,
    pub memory_limit_bytes: u64,
    /// Counted on the primaries.
    pub entries: u64,
}

/// The entries and memory of a namespace.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct NamespaceUsage {
    pub name: String,
    pub entries: u64,
    /// Including all replicas.
    pub used_bytes: u64,
    pub quota_bytes: Option<u64>,
}

/// The figures of the last hour, in steps.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct History {
    pub step_ms: u64,
    /// The Unix time at which each step ended.
    pub time_ms: Vec<u64>,
    pub total: Series,
    pub nodes: Vec<Series>,
    /// The live nodes that did not respond.
    pub unreported: Vec<String>,
}

/// Figures with one value for each step.
pub type Series = Figures<Vec<Option<f64>>, Vec<Option<u64>>>;

/// The figures of one node, or their total. A value is null where it is unknown.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Figures<Real, Whole> {
    /// The node. The total has no name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub requests_per_s: Real,
    pub errors_per_s: Real,
    pub evictions_per_s: Real,
    pub cross_slot_transactions_per_s: Real,
    pub transaction_rounds_per_s: Real,
    pub lock_waits_per_s: Real,
    /// From 0 to 1.
    pub hit_ratio: Real,
    pub p50_us: Real,
    pub p99_us: Real,
    pub memory_used_bytes: Whole,
    pub connections: Whole,
    /// The CPU time of the process, in cores.
    pub cpu: Real,
}

impl Overview {
    /// Returns the figures of the node with that name.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<&NodeOverview> {
        self.nodes.iter().find(|it| it.current.figures.name.as_deref() == Some(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_that_an_older_release_lacks_are_unknown() {
        let text = r#"{"name":"a","requests_per_s":2,"memory_limit_bytes":9,"entries":1}"#;
        let NodeOverview { current, version, round_trip_us } = serde_json::from_str(text).unwrap();
        assert_eq!((current.figures.requests_per_s, current.figures.cpu), (Some(2.0), None));
        assert_eq!((version, round_trip_us), (None, None));
    }
}
