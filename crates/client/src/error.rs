//! Client errors.

use std::fmt;
use std::time::Duration;

/// An error from a [`Client`](super::Client) request.
///
/// A failed write was definitely not applied, unless the error is [`ClientError::Unknown`] or
/// [`ClientError::Script`].
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// No node could be reached. The request was not applied.
    #[error(fmt = write_unreachable)]
    Unreachable {
        /// The nodes that were tried last, each with the cause of the failure.
        tried: Vec<FailedAttempt>,
    },
    /// A node rejected the request. It was not applied.
    #[error(fmt = write_refused)]
    Refused(Problem),
    /// A write was sent but its outcome is unknown: it may have been applied, or may still be. Read
    /// the key to find out.
    #[error("the write may or may not have been applied: no result from {node}: {why}")]
    Unknown {
        /// The node to which the write was sent.
        node: String,
        /// The reason why the outcome is unknown.
        why: String,
    },
    /// The timeout expired. The request was not applied.
    ///
    /// Either a read got no response, or the request was never sent because the client had too many
    /// requests in flight.
    #[error("timed out after {after:?}")]
    TimedOut {
        /// How long the client waited.
        after: Duration,
    },
    /// A value could not be encoded, or decoded as the requested type.
    #[error("invalid value: {why}")]
    Value {
        /// The encoding or decoding error.
        why: String,
    },
    /// A response was not valid for this version. The server runs another release or is not a
    /// Ringhold node.
    #[error("incompatible response from {node}, which may run another version: {why}")]
    Incompatible {
        /// The server's address.
        node: String,
        /// The problem with the response.
        why: String,
    },
    /// A script ended with an error. The writes that it made before remain.
    #[error("the script failed: {message}")]
    Script {
        /// The error reply, starting with its code.
        message: String,
    },
}

/// A node that could not be reached.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedAttempt {
    /// The node's address.
    pub node: String,
    /// The cause of the failure.
    pub why: String,
}

/// The details of a rejected request (RFC 9457).
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Problem {
    /// The HTTP status code.
    pub status: u16,
    /// The stable error code, such as `value-too-large`. Empty if the response did not come from a
    /// Ringhold node.
    pub code: String,
    /// A description of the problem and its fix.
    pub detail: String,
}

impl Problem {
    /// Parses the body of an error response.
    pub(super) fn read(status: u16, body: &[u8]) -> Self {
        let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let text = |field: &str| json[field].as_str().unwrap_or_default().to_owned();
        Self { status, code: text("code"), detail: text("detail") }
    }
}

fn write_unreachable(tried: &[FailedAttempt], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_str("no node is reachable")?;
    for (idx, FailedAttempt { node, why }) in tried.iter().enumerate() {
        write!(f, "{} {node}: {why}", if idx == 0 { ":" } else { ";" })?;
    }
    if tried.is_empty() { f.write_str(": no address was given") } else { Ok(()) }
}

fn write_refused(problem: &Problem, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let Problem { status, code, detail } = problem;
    if code.is_empty() {
        return write!(f, "refused with status {status}{detail}");
    }
    write!(f, "refused: {code}: {detail}")
}
