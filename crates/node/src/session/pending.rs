//! Session methods for pending replies and forwarded requests. The I/O layer calls them to report
//! commits, peer replies and send failures.

use std::sync::Arc;

use ringhold_cluster::replication::Release;
use ringhold_request::buffer_budget::BufferBudget;
use ringhold_request::error::Fault;
use ringhold_request::forward_frame::{
    ClientProtocol, ForwardedRequest, Outcome, RequestMode, SHORT_LEN_MAX,
    connection_and_number_of, worker_of,
};
use ringhold_request::output::Output;
use ringhold_shard::client_registry::ClientRecord;
use ringhold_types::id::{MapIdx, Member, NamespaceId};
use ringhold_types::time::{Instant, Now};
use ringhold_wire::http::decode::Refusal;
use ringhold_wire::resp::Protocol;

use super::pipeline_faults::mark_alone;
use super::{ForwardedOrigin, HotKeyLease, PeerReplyState, ProtocolState, Session};
use crate::authorize::http::{HttpAccess, Principal};
use crate::commands::{self, http};
use crate::connection::ConnectionState;
use crate::connection::login::Login;
use crate::forward::faults::ReplyFormatter;
use crate::forward::reply_queue::{Progress, ReplyQueue};
use crate::forward::scatter::Claim;
use crate::loading::LOADING;
use crate::state::NodeState;
use crate::timeouts::RETRY_INTERVAL;

impl ForwardedOrigin {
    pub(crate) fn of(from: Member, request: &ForwardedRequest<'_>) -> Self {
        let plain = Self { from, worker: worker_of(request.ticket), ..Self::default() };
        match request.mode {
            RequestMode::Plain | RequestMode::Chained => Self { map: request.map, ..plain },
            RequestMode::WantsLease => Self { lease: HotKeyLease::Requested, ..plain },
            RequestMode::Sequenced(sequence) => {
                let (connection, _) = connection_and_number_of(request.ticket);
                let connection =
                    u32::try_from(connection).ok().filter(|_| request.map == MapIdx(0));
                Self { sequence: Some(sequence), connection, ..plain }
            }
        }
    }
}

impl Session {
    /// Creates a session for forwarded requests. The caller sets the origin and the namespace.
    pub(crate) fn for_peer(protocol: ClientProtocol, record: Arc<ClientRecord>) -> Self {
        let mut resp = ConnectionState::new(record);
        match protocol {
            ClientProtocol::Http => return Self::http_internal(),
            ClientProtocol::Memcache => resp.memcache = Some(Box::default()),
            ClientProtocol::Resp3 => resp.protocol = Protocol::Three,
            ClientProtocol::Resp2 => {}
        }
        Self::new(ProtocolState::Resp(resp))
    }

    /// Creates a session for a command that this node itself issues on `namespace`. The command is
    /// routed like a client's.
    #[must_use]
    pub fn internal(record: Arc<ClientRecord>, namespace: NamespaceId) -> Self {
        let mut resp = ConnectionState::new(record);
        resp.namespace = namespace;
        if !resp.record.is_internal() {
            resp.login = Login::embedded();
        }
        Self::new(ProtocolState::Resp(resp))
    }

    /// Subjects a session of the control plane to the permissions of `client`.
    #[must_use]
    pub fn on_behalf_of(mut self, client: &Principal) -> Self {
        match &mut self.protocol {
            ProtocolState::Resp(resp) => (resp.login, resp.is_buffered) = (Login::of(client), true),
            ProtocolState::Http(http) => http.access = HttpAccess::Authenticated(client.clone()),
        }
        self
    }

    /// Returns the outcome of a forwarded request, given the reply bytes written so far. Returns
    /// `None` if the request is not finished.
    #[must_use]
    pub(crate) fn forwarded_outcome<'a>(&self, reply: &'a [u8]) -> Option<Outcome<'a>> {
        let origin = self.forwarded?;
        let may_be_applied = origin.sequence.is_some_and(|it| it.may_be_applied);
        match origin.redirect_map {
            _ if origin.is_deposed => Some(Outcome::Unknown),
            Some(idx) => Some(Outcome::NotPrimary(idx)),
            None if origin.reply_state == PeerReplyState::Deferred => Some(Outcome::RetryLater),
            None if self.awaits_replies() || self.is_paused || self.has_work => None,
            // A refusal says nothing about an earlier send.
            None if may_be_applied && !origin.is_conclusive => Some(Outcome::NotPrimary(MapIdx(0))),
            None => Some(match origin.lease {
                HotKeyLease::Granted(micros) => Outcome::Leased(micros, reply),
                HotKeyLease::No | HotKeyLease::Requested => Outcome::Done(reply),
            }),
        }
    }

    /// Returns whether the client is redirected for keys on other members instead of having its
    /// requests forwarded.
    #[must_use]
    pub fn is_cluster_view(&self) -> bool {
        matches!(&self.protocol, ProtocolState::Resp(resp) if resp.is_cluster_view)
    }

    /// Returns whether any replies are pending. The connection must stay open until they have been
    /// sent.
    #[must_use]
    pub fn awaits_replies(&self) -> bool {
        self.reply_queue.is_some()
    }

    /// Returns whether ending the session now would leave a command partially applied.
    ///
    /// While the client is disconnected or not reading replies, the caller must poll such a session
    /// with [`crate::dispatch::RequestBatch::continue_command`].
    #[must_use]
    pub fn must_complete(&self) -> bool {
        self.reply_queue.as_ref().is_some_and(|queue| queue.must_complete())
    }

    /// Handles the outcome of the commit with ticket `number`. The session needs to be polled
    /// unless the result is [`Progress::Nothing`].
    pub fn on_release(&mut self, number: u32, release: Release) -> Progress {
        if release != Release::Done
            && let (Some(origin), Some(queue)) = (&mut self.forwarded, &mut self.reply_queue)
            && (origin.sequence.is_some() || release == Release::NotExecuted)
        {
            // The sender takes the request to the next primary.
            let progress = queue.release(number, release);
            if progress != Progress::Nothing {
                origin.is_deposed = origin.sequence.is_some();
                origin.redirect_map = Some(MapIdx(0));
            }
            return progress;
        }
        let queue = self.reply_queue.as_mut();
        queue.map_or(Progress::Nothing, |queue| queue.release(number, release))
    }

    /// Handles a peer's reply to the request with ticket `number`. Returns whether the session
    /// needs to be polled.
    pub fn on_peer_reply(
        &mut self,
        number: u32,
        map: MapIdx,
        outcome: Outcome<'_>,
        budget: &BufferBudget,
    ) -> bool {
        match outcome {
            Outcome::Done(bytes) | Outcome::Leased(_, bytes) if bytes.len() > SHORT_LEN_MAX => {
                self.on_long_peer_reply(number, map, bytes, budget)
            }
            Outcome::Done(_)
            | Outcome::Leased(..)
            | Outcome::NotPrimary(_)
            | Outcome::RetryLater
            | Outcome::Unknown => {
                self.with_reply_queue(|queue| queue.on_reply(number, map, outcome))
            }
        }
    }

    /// Buffers a long reply if the budget allows it. Returns whether the session needs to be
    /// polled.
    fn on_long_peer_reply(
        &mut self,
        number: u32,
        map: MapIdx,
        bytes: &[u8],
        budget: &BufferBudget,
    ) -> bool {
        let Some(mut queue) = self.reply_queue.take() else { return false };
        let outcome = match queue.claim(number, map, bytes.len()) {
            Claim::Reserve if budget.is_exhausted() => None,
            Claim::Nothing | Claim::Reserve => Some(Outcome::Done(bytes)),
            Claim::Next if self.may_buffer_next_reply(budget) => Some(Outcome::Done(bytes)),
            Claim::Budget if !budget.is_full() => Some(Outcome::Done(bytes)),
            Claim::Next | Claim::Budget | Claim::OverLimit => Some(Outcome::RetryLater),
        };
        let before = queue.peer_replies_len();
        let is_awaited = match outcome {
            Some(outcome) => queue.on_reply(number, map, outcome),
            None => queue.discard_reply(number),
        };
        // Charge the budget now, because many replies may arrive before the session's next batch.
        let held = self.buffered_len + queue.peer_replies_len() - before;
        budget.change(std::mem::replace(&mut self.buffered_len, held), held);
        self.reply_queue = Some(queue);
        is_awaited
    }

    /// Returns whether the session may buffer the next reply in line, whatever its length. Tries to
    /// take priority if the budget is full.
    pub(crate) fn may_buffer_next_reply(&mut self, budget: &BufferBudget) -> bool {
        !budget.is_full() || self.try_take_priority(budget)
    }

    /// Handles a failure to send the request with ticket `number`. Returns whether the session
    /// needs to be polled.
    pub fn on_send_failed(&mut self, number: u32) -> bool {
        self.with_reply_queue(|queue| queue.on_send_failed(number))
    }

    /// Handles the possible loss of requests to `member`. Returns whether the session needs to be
    /// polled.
    pub fn on_peer_lost(&mut self, member: Member) -> bool {
        self.with_reply_queue(|queue| queue.mark_lost(member))
    }

    fn with_reply_queue(&mut self, act: impl FnOnce(&mut ReplyQueue) -> bool) -> bool {
        self.reply_queue.as_mut().is_some_and(|queue| act(queue))
    }

    /// Computes when the session must be polled next, even if no event arrives.
    pub(crate) fn schedule_poll(&mut self, now: Now) {
        let held = self.held_since.map(|_| now.instant.after(RETRY_INTERVAL));
        let queue = self.reply_queue.as_ref().and_then(|queue| queue.next_poll_at(now.instant));
        let probe = self.reply_queue.as_ref().filter(|_| self.uses_messaging());
        // Before feature version 3 no probe is sent, so its time stays in the past.
        let probe = probe.and_then(|queue| queue.probe_at()).filter(|at| *at > now.instant);
        self.poll_at = [held, queue, probe].into_iter().flatten().min();
    }

    /// Returns when the session must be polled next, or `None` if it only needs polling after an
    /// event.
    #[must_use]
    pub fn next_poll_at(&self) -> Option<Instant> {
        [self.wait_deadline(), self.poll_at].into_iter().flatten().min()
    }
}

/// Formats faults in the protocol of one session.
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub(crate) struct SessionFormatter<'a> {
    /// The RESP version, or `None` for HTTP.
    protocol: Option<Protocol>,
    node: &'a NodeState,
    has_leader: bool,
    /// Whether an unavailable slot is reported as loading. Nodes do not say that to each other.
    is_loading: bool,
    /// Whether the request goes back to the member that sent it, so that no client sees a fault.
    is_returned: bool,
    /// The number of later replies from which on an error may be followed by a write.
    followed_from: Option<usize>,
}

impl<'a> SessionFormatter<'a> {
    /// Creates a formatter for `session`. `has_leader` is true if the cluster has a leader with a
    /// quorum, which can reassign slots.
    pub(crate) fn of(session: &Session, node: &'a NodeState, has_leader: bool) -> Self {
        let protocol = match &session.protocol {
            ProtocolState::Resp(resp) => Some(resp.protocol),
            ProtocolState::Http(_) => None,
        };
        Self {
            protocol,
            node,
            has_leader,
            is_loading: session.is_client() && node.loading.is_active(),
            is_returned: session.forwarded.is_some_and(|it| it.redirect_map.is_some()),
            followed_from: session.followed_from(),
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
                commands::fault_text(self.reported(fault))
            }
        }
    }
}

impl ReplyFormatter for SessionFormatter<'_> {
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
