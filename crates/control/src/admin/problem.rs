//! The failure of a request, as plain data. Its JSON form follows RFC 9457.

use ringhold_node::authorize::http::AccessError;
use ringhold_node::commands::http::not_served;
use ringhold_node::state::NodeState;
use ringhold_wire::http::decode::Refusal;
use ringhold_wire::http::encode::{ProblemDetails, problem};
use serde_json::Value;

/// The reason why a request failed. Its response carries it as an extension.
#[derive(Clone, Debug)]
pub(crate) struct Problem {
    pub(crate) status: u16,
    /// The stable identifier of the cause.
    pub(crate) code: &'static str,
    /// The explanation and the remedy. It may quote the client's input.
    pub(crate) detail: String,
    /// Whether the request may have had effects, whatever the status.
    may_have_written: bool,
}

impl Problem {
    pub(crate) fn new(status: u16, code: &'static str, detail: &str) -> Self {
        Self { status, code, detail: detail.to_owned(), may_have_written: false }
    }

    /// Like [`Self::new`], for a request that may have had effects.
    pub(crate) fn after_writes(status: u16, code: &'static str, detail: &str) -> Self {
        Self { may_have_written: true, ..Self::new(status, code, detail) }
    }

    pub(crate) fn bad_parameter(detail: &str) -> Self {
        Self::new(400, "bad-parameter", detail)
    }

    pub(crate) fn not_served() -> Self {
        not_served().into()
    }

    pub(crate) fn not_joined() -> Self {
        Self::new(503, "joining", "this node has not joined a cluster yet: retry shortly")
    }

    pub(crate) fn commit_timed_out() -> Self {
        let detail = "timed out waiting for the cluster to commit the change, which may still take effect: \
             a quorum of voters must be running; check GET /v1/cluster and retry";
        Self::new(503, "undecided", detail)
    }

    pub(crate) fn no_such_namespace() -> Self {
        let detail = "namespace not found: create it with PUT /v1/ns/{name}";
        Self::new(404, "no-such-namespace", detail)
    }

    pub(crate) fn too_many_operations() -> Self {
        let detail = "too many running operations: wait for one to finish";
        Self::new(503, "too-many-operations", detail)
    }

    pub(crate) fn json(&self, node: &NodeState) -> String {
        let quoted = Value::from(&*self.detail).to_string();
        let detail = &quoted[1..quoted.len() - 1];
        let details = ProblemDetails { status: self.status, code: self.code, detail };
        let text = problem(details, &node.name, node.latest_view.idx(), None);
        if !self.may_have_written {
            return text;
        }
        let mut json: Value = serde_json::from_str(&text).unwrap_or_default();
        json["outcome"] = "unknown".into();
        json.to_string()
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        Self::new(refusal.status, refusal.code, refusal.detail)
    }
}

impl From<AccessError> for Problem {
    fn from(error: AccessError) -> Self {
        error.refusal().into()
    }
}
