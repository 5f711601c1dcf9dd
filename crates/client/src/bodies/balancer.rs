//! The balancer's settings, decisions and explanations.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, JsonSchema)]
pub struct Balancer {
    pub enabled: bool,
    pub threshold: f64,
    pub goal: f64,
    pub hold_s: u32,
    pub settle_s: u32,
    pub cooldown_s: u32,
    pub copies: u32,
    pub bytes_per_s: u64,
    pub busy: f64,
    pub cpu: u8,
    pub bytes: u8,
    pub operations: u8,
    pub hot_key_reads_per_s: u32,
    pub hot_key_lease_ms: u32,
    pub placed_slots: usize,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Decisions {
    pub decisions: Vec<Decision>,
}

/// A decision. In its levels, 1 is a node's fair share of the load or all of its memory.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[expect(clippy::struct_excessive_bools, reason = "released JSON fields")]
pub struct Decision {
    pub number: u64,
    pub at_ms: u64,
    #[schemars(extend("enum" = ["load", "memory"]))]
    pub cause: String,
    pub before: f64,
    pub chosen: Alternative,
    pub refused: Vec<Alternative>,
    #[serde(skip_deserializing)]
    pub nodes: Vec<NodeLevels>,
    #[serde(skip_deserializing)]
    pub moves: Vec<SlotMove>,
    pub heaviest_slot: Option<u16>,
    pub measured: Option<f64>,
    pub disturbed: bool,
    pub given_up: bool,
    pub cancelled: bool,
    pub text: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Alternative {
    #[schemars(extend("enum" = ["nothing", "hand-overs", "copies", "clients"]))]
    pub means: String,
    pub most: f64,
    pub bytes: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct NodeLevels {
    pub node: String,
    pub before: f64,
    pub predicted: f64,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct SlotMove {
    pub from: String,
    pub to: String,
    pub copied: bool,
    pub slots: Vec<(u16, u16)>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct BalancerPlan {
    pub enabled: bool,
    pub due: bool,
    pub imbalance: f64,
    pub nodes: Vec<NodeLoad>,
    pub decision: Decision,
    pub why: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct NodeLoad {
    pub node: Option<String>,
    pub load: f64,
}

/// The explanation of a node's load or a slot's placement.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Reason {
    pub node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot: Option<u16>,
    pub load: Option<f64>,
    pub why: String,
    pub decisions: Vec<Decision>,
}
