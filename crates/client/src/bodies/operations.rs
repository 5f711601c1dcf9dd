//! Long-running operations, and the plan that a dry run returns instead.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ValueField, Verbatim};

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Operations {
    pub operations: Vec<Verbatim<Operation>>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Operation {
    pub id: String,
    #[schemars(extend("enum" = ["clear", "add", "drain", "remove", "weight", "zone", "settings", "rebalance"]))]
    pub kind: String,
    #[schemars(extend("enum" = ["running", "done", "cancelled"]))]
    pub state: String,
    pub slots_done: u64,
    pub slots_total: u64,
    pub started_ms: u64,
    pub elapsed_ms: u64,
    pub remaining_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<ValueField>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted: Option<u64>,
    #[serde(flatten)]
    pub migration: Option<Migration>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Migration {
    pub node: Option<String>,
    pub slots_lost: usize,
    /// The risks of the change: slots end up with fewer replicas than configured, or a node removed
    /// as dead keeps serving while `auto_reset` is off.
    pub warnings: Vec<String>,
    /// The reason why the operation can no longer be canceled.
    pub cannot_cancel: Option<String>,
    #[schemars(extend("enum" = ["deciding", "copying", "handing_over", "ending", null]))]
    pub phase: Option<String>,
    pub bytes_done: Option<u64>,
    pub bytes_total: Option<u64>,
    pub bytes_per_s: Option<u64>,
}

#[derive(Debug, JsonSchema)]
#[serde(untagged)]
pub enum Rebalance {
    Started(Box<Operation>),
    DryRun(RebalancePlan),
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RebalancePlan {
    pub index: u64,
    pub slots: u64,
    pub bytes: u64,
    pub hand_overs: u64,
    pub slots_lost: usize,
    pub warnings: Vec<String>,
    pub imbalance_before: f64,
    pub imbalance_after: f64,
    pub moves: Vec<PlannedMove>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct PlannedMove {
    pub from: Option<String>,
    pub to: Option<String>,
    pub slots: u64,
    pub bytes: u64,
}

impl Operation {
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.state == "running"
    }
}
