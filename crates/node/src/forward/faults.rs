//! Writes the errors for requests that the cluster could not serve, in the protocol of their client.

use ringhold_request::error::Fault;
use ringhold_request::output::Output;
use ringhold_wire::resp::Protocol;

/// Encodes replies that do not come from a shard in the client's protocol.
pub(crate) trait ReplyFormatter {
    /// Returns the RESP version for merged replies.
    fn protocol(&self) -> Protocol;
    /// Appends the error reply for `fault`. If `is_head`, an HTTP response has no body.
    fn fault(&self, fault: Fault, is_head: bool, out: &mut Output);
    /// Counts a fault that reaches the client.
    fn count(&self, _fault: Fault) {}
    /// Adapts the error at `start`, behind which `queued_count` replies wait, to its pipeline.
    fn finish_error(&self, _out: &mut Output, _start: usize, _queued_count: usize) {}
}
