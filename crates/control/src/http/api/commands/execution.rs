//! Runs the commands of one request in a session of their own.

use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;

use hyper::http::request::Parts;
use ringhold_node::auth::{Permission, Target};
use ringhold_node::authorize::http::AccessError;
use ringhold_node::dispatch::READ_LEN;
use ringhold_request::client_policy::command::{NEEDS_CONNECTION, NEEDS_CONNECTION_DETAIL};
use ringhold_request::error::class::{SCRIPT_ERROR, classify_command, classify_script};
use ringhold_types::id::NamespaceId;
use ringhold_types::size::ByteSize;
use ringhold_wire::resp::reply::{Decoder, Item, Reply};
use ringhold_wire::resp::table::CommandId;

use super::encoded::Encoded;
use crate::admin::problem::Problem;
use crate::http::access::principal;
use crate::http::idempotency::client_gone;
use crate::http::routes::State;
use crate::local_dispatch::{LIMITS, RequestOutput, until};

/// Size limit in bytes for a body and for the reply to a read, unless two values of `--max-value`
/// are more.
const LEN_MAX: usize = 16 * 1024 * 1024;

/// Returns the size limit in bytes for a body and for the reply to a read.
pub(crate) fn len_max(state: &State) -> usize {
    LEN_MAX.max(2 * state.shared.node.geometry.value_len_max)
}

/// Commands that their sender may start.
pub(crate) struct Execution<'a> {
    state: &'a State,
    parts: &'a Parts,
    namespace: NamespaceId,
    request: &'a Encoded,
}

impl<'a> Execution<'a> {
    pub(crate) fn admit(
        state: &'a State,
        parts: &'a Parts,
        namespace: NamespaceId,
        request: &'a Encoded,
    ) -> Result<Self, Problem> {
        if request.needs_connection {
            return Err(Problem::new(400, NEEDS_CONNECTION, NEEDS_CONNECTION_DETAIL));
        }
        if request.is_transaction && !state.shared.node.disabled_commands.allow_transactions() {
            // Without `MULTI`, the commands would run one by one.
            let detail = "MULTI or EXEC is disabled on this node";
            return Err(Problem::new(400, "unknown-command", detail));
        }
        check_sender(state, request, parts)?;
        Ok(Self { state, parts, namespace, request })
    }

    /// Runs a command or a transaction, and returns its replies.
    pub(crate) async fn run(&self) -> Result<Vec<u8>, Problem> {
        self.replies_of(self.send(&self.request.bytes).await)
    }

    /// Runs `bytes`, which are the request's with or without an id.
    pub(super) async fn send(&self, bytes: &[u8]) -> RequestOutput {
        let sender = Some(principal(self.parts));
        let session = self.state.local.serve_commands(self.namespace, bytes, sender);
        match self.request.may_block {
            true => session.response_unless(client_gone(self.parts)).await,
            false => session.response().await,
        }
    }

    pub(super) fn replies_of(&self, output: RequestOutput) -> Result<Vec<u8>, Problem> {
        // A write may have removed what it returns. The node has rolled it back if the reply
        // exceeds its own limit.
        let len_max = if self.request.is_write { usize::MAX } else { len_max(self.state) };
        let Some(replies) = output.into_bytes(len_max) else {
            let limit = ByteSize::from(len_max);
            let detail = format!("executed, but the reply exceeds {limit}: request less at a time");
            return Err(self.unreported(&detail));
        };
        if replies.is_empty() { Err(session_ended(self.state)) } else { Ok(replies) }
    }

    /// Runs independent commands, and returns their replies. These end early if the session does.
    pub(crate) async fn run_pipeline(&self) -> Result<Vec<u8>, Problem> {
        let len_max = self.state.shared.node.buffer_budget.reply_len_max();
        let sender = Some(principal(self.parts));
        let session = self.state.local.serve_commands(self.namespace, &[], sender);
        let mut unsent = self.request.bytes.chunks(READ_LEN);
        let mut replies = Vec::new();
        loop {
            if session.accepts_input()
                && let Some(chunk) = unsent.next()
            {
                session.feed(chunk);
            } else if !self.unless_gone(session.advance()).await {
                return Ok(replies);
            }
            let Some(more) = session.take().into_bytes(len_max - replies.len()) else {
                let limit = ByteSize::from(len_max);
                return Err(self.unreported(&format!(
                    "the pipeline was stopped, because its replies exceed {limit}: request less at \
                     a time"
                )));
            };
            replies.extend(more);
            // Other connections share this thread.
            tokio::task::yield_now().await;
        }
    }

    /// Returns false if the client leaves first, so that a blocking command takes no element.
    async fn unless_gone(&self, step: impl Future<Output = bool>) -> bool {
        if !self.request.may_block {
            return step.await;
        }
        let mut is_running = false;
        until(pin!(client_gone(self.parts)), async { is_running = step.await }).await;
        is_running
    }

    /// Returns the last of the `replies`, or the problem of the first that is an error.
    pub(crate) fn result_of<'r>(&self, mut replies: &'r [u8]) -> Result<Reply<'r>, Problem> {
        while let Ok(Some(reply)) = Decoder::new(LIMITS).decode(replies) {
            replies = &replies[reply.bytes.len()..];
            if let Item::Error(error) = reply.head {
                return Err(self.problem_of(error));
            }
            if replies.is_empty() {
                return Ok(reply);
            }
        }
        Err(self.unreported("executed, but the reply is nested too deeply or has too long a line"))
    }

    fn problem_of(&self, error: &[u8]) -> Problem {
        let class =
            if self.request.is_script { classify_script(error) } else { classify_command(error) };
        let detail = String::from_utf8_lossy(error);
        match class.code {
            SCRIPT_ERROR => Problem::after_writes(class.status, class.code, &detail),
            code => Problem::new(class.status, code, &detail),
        }
    }

    /// Builds the error for a request whose reply cannot be delivered.
    fn unreported(&self, detail: &str) -> Problem {
        match self.request.is_write {
            true => Problem::after_writes(500, "reply-too-large", detail),
            false => Problem::new(413, "reply-too-large", detail),
        }
    }
}

/// Builds the error for a waiting command whose session was closed.
pub(crate) fn session_ended(state: &State) -> Problem {
    if !state.shared.node.process.is_draining.load(Relaxed) {
        return AccessError::Unauthorized.into();
    }
    Problem::new(503, "not-served", "the node is shutting down: retry on another node")
}

/// Refuses a user who was deleted during the upload, or who may not open a transaction.
fn check_sender(state: &State, request: &Encoded, parts: &Parts) -> Result<(), Problem> {
    let (node, sender) = (&state.shared.node, principal(parts));
    let user = node.users.current(&sender.user).ok_or(AccessError::Unauthorized)?;
    let needed = [CommandId::Multi, CommandId::Exec].map(|id| Permission::of(id, b""));
    let denial = needed.iter().find_map(|it| user.check(*it, Target::Nothing).err());
    let Some(denial) = denial.filter(|_| request.is_transaction) else { return Ok(()) };
    denial.record(&user, "http", &sender.address, node);
    Err(Problem::new(403, "forbidden", &denial.message(&user, node)))
}
