//! The response of `GET /v1/permissions`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The actions that the sender of a request may take on this node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[expect(clippy::struct_excessive_bools, reason = "independent JSON fields")]
pub struct Permissions {
    /// The user's name.
    pub user: String,
    /// The namespaces in which the user has access to keys.
    pub namespaces: Vec<String>,
    /// The namespace that the other fields apply to. Null if the user has access to none.
    pub namespace: Option<String>,
    /// The commands that are allowed and enabled, such as `get` and `client|list`.
    pub commands: Vec<String>,
    /// Whether the user may change the cluster and its namespaces.
    pub may_manage: bool,
    /// Whether the user may measure the memory of the namespace.
    pub may_measure_memory: bool,
    /// Whether this listener refuses administrative changes, because the node has `--admin`.
    pub needs_admin_listener: bool,
}
