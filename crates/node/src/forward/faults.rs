//! Writes the errors for requests that the cluster could not serve, in their client's protocol.

use ringhold_cluster::map::view::View;
use ringhold_request::error::Fault;
use ringhold_request::error::class::ALONE_SUFFIX;
use ringhold_request::forward_frame::ClientProtocol;
use ringhold_request::output::Output;
use ringhold_types::time::Instant;
use ringhold_wire::http::decode::Refusal;
use ringhold_wire::resp::Protocol;

use crate::commands::{self, fault_text, http};
use crate::connection::{ConnectionState, Disposition, ReplyMode};
use crate::loading::LOADING;
use crate::state::NodeState;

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

/// Formats faults in the protocol of one session.
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub(crate) struct FaultFormatter<'a> {
    /// The RESP version, or `None` for HTTP.
    protocol: Option<Protocol>,
    node: &'a NodeState,
    has_leader: bool,
    /// Whether an unavailable slot is reported as loading. Nodes do not say that to each other.
    is_loading: bool,
    /// Whether the request goes back to the member that sent it, so that no client sees a fault.
    is_returned: bool,
    /// The number of later replies from which on an error may be followed by a write.
    pub(crate) followed_from: Option<usize>,
}

impl<'a> FaultFormatter<'a> {
    pub(crate) fn of(
        state: &ConnectionState,
        node: &'a NodeState,
        view: &View,
        now: Instant,
    ) -> Self {
        Self {
            protocol: (!state.is_http()).then_some(state.protocol),
            node,
            has_leader: view.has_leader(now),
            is_loading: state.is_client() && node.loading.is_active(),
            is_returned: state.peer().is_some_and(|it| it.returned.is_some()),
            followed_from: None,
        }
    }

    /// Creates a formatter for the faults of an executed request that was forwarded in `protocol`.
    pub(crate) fn of_peer(protocol: ClientProtocol, node: &'a NodeState) -> Self {
        Self {
            protocol: (protocol != ClientProtocol::Http).then_some(Protocol::Two),
            node,
            has_leader: true,
            is_loading: false,
            is_returned: false,
            followed_from: None,
        }
    }

    fn reported(&self, fault: Fault) -> Fault {
        if fault == Fault::NotServed && !self.has_leader { Fault::Down } else { fault }
    }

    fn text(&self, fault: Fault) -> &'static str {
        match fault {
            Fault::NotServed | Fault::Down if self.is_loading => LOADING,
            Fault::NotServed | Fault::Down | Fault::InDoubt | Fault::TooFewReplicas => {
                fault_text(self.reported(fault))
            }
        }
    }
}

impl ReplyFormatter for FaultFormatter<'_> {
    fn protocol(&self) -> Protocol {
        self.protocol.unwrap_or(Protocol::Two)
    }

    fn finish_error(&self, out: &mut Output, start: usize, queued_count: usize) {
        if self.followed_from.is_some_and(|count| queued_count >= count) {
            mark_alone(&mut out.bytes, start);
        }
    }

    fn count(&self, fault: Fault) {
        // HTTP errors are counted when they are written.
        if self.protocol.is_some() && !self.is_returned {
            self.node.stats.add_error(self.text(fault));
        }
    }

    fn fault(&self, fault: Fault, is_head: bool, out: &mut Output) {
        let fault = self.reported(fault);
        let refusal = match (self.protocol, fault) {
            (Some(_), _) if self.text(fault) == LOADING => {
                return commands::write_fault_text(LOADING, out);
            }
            (Some(_), _) => return commands::write_fault(fault, out),
            (None, Fault::InDoubt) => http::in_doubt(),
            (None, Fault::NotServed) => http::not_served(),
            (None, Fault::Down) => http::cluster_down(),
            (None, Fault::TooFewReplicas) => http::too_few_replicas(),
        };
        http::write_refusal(&Refusal { is_head, ..refusal }, self.node, out);
    }
}

/// Keeps a client from repeating its whole pipeline because of the last reply, which begins at
/// `start`.
///
/// On one Redis, `TRYAGAIN`, `LOADING` and their relatives concern the whole server, so go-redis
/// sends a pipeline again if its first reply is one. Here the writes behind it may have run. The
/// code then gets a suffix, which no such client retries.
#[cold]
pub(crate) fn mark_alone(bytes: &mut Vec<u8>, start: usize) {
    let [b'-', error @ .., _, _] = &bytes[start..] else { return };
    let texts = [Fault::NotServed, Fault::Down, Fault::TooFewReplicas].map(fault_text);
    let found = texts.into_iter().chain([LOADING]).find(|it| it.as_bytes() == error);
    if let Some(end) = found.and_then(|it| it.find(' ')).map(|len| start + 1 + len) {
        bytes.splice(end..end, ALONE_SUFFIX.bytes());
    }
}

/// The reason for closing a connection in the middle of a request.
#[derive(Clone, Copy, Debug)]
pub enum Abort {
    /// The request arrives too slowly.
    TooSlow,
    /// It has timed out waiting for the buffer budget.
    OverBudget,
    /// The process has no memory to receive it.
    NoMemory,
}

impl Abort {
    /// Marks the connection for closing and appends an error, unless replies are turned off.
    pub(crate) fn apply(self, state: &mut ConnectionState, node: &NodeState, out: &mut Output) {
        state.disposition = Disposition::Close;
        // HTTP errors are counted when they are written.
        match self {
            _ if state.is_http() => {}
            Self::TooSlow => node.stats.add_error("ERR"),
            Self::OverBudget => node.stats.add_error("TRYAGAIN"),
            Self::NoMemory => node.stats.add_error("OOM"),
        }
        match self {
            _ if state.reply_mode != ReplyMode::On => {}
            Self::TooSlow if state.is_http() => {
                _ = http::write_refusal(&http::too_slow(), node, out);
            }
            Self::OverBudget if state.is_http() => {
                _ = http::write_refusal(&http::overloaded(), node, out);
            }
            Self::NoMemory if state.is_http() => {
                _ = http::write_refusal(&http::no_memory(), node, out);
            }
            Self::NoMemory => commands::write_no_memory(out),
            Self::TooSlow => commands::write_too_slow(out),
            Self::OverBudget => commands::write_overloaded(out),
        }
    }
}
