//! The response of `GET /v1/cluster/health`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The health of the cluster as one node sees it. The top-level fields repeat the worst problem.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Health {
    pub status: HealthStatus,
    /// One sentence.
    pub summary: String,
    /// Null without a problem.
    pub remedy: Option<String>,
    /// Worst first.
    pub problems: Vec<HealthProblem>,
    /// The nodes that this node suspects, but that have not been declared dead.
    pub unresponsive: Vec<String>,
    /// The nodes that get no slots because their links are slow.
    #[serde(default)]
    pub slow: Vec<String>,
}

/// With a warning, the cluster serves, but has less redundancy than it should or has lost entries.
/// In a critical state, requests fail or will at the next failure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum HealthStatus {
    Ok,
    Warning,
    #[default]
    Critical,
}

/// One problem and its remedy.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct HealthProblem {
    /// A stable name for the kind of problem.
    pub code: String,
    pub status: HealthStatus,
    pub summary: String,
    pub remedy: String,
}
