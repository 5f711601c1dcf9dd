//! Session methods for pending replies and forwarded requests. The I/O layer calls them to report
//! commits, peer replies and send failures.

use std::sync::Arc;

use ringhold_cluster::replication::Release;
use ringhold_types::id::{MapIdx, Member, NamespaceId};
use ringhold_types::time::{Instant, Now};
use ringhold_wire::http::decode::Refusal;
use ringhold_wire::resp::Protocol;

use super::http::HttpSession;
use super::resp::RespSession;
use super::{Answering, ForwardedOrigin, Loan, ProtocolState, Session};
use crate::buffer_budget::BufferBudget;
use crate::client_registry::ClientRecord;
use crate::commands::{self, http};
use crate::error::Fault;
use crate::forward_frame::{ForwardedRequest, Language, Outcome, SHORT_LEN_MAX};
use crate::output::Output;
use crate::session::reply_queue::{Claim, Progress, RETRY_EVERY, ReplyQueue, Words};
use crate::state::NodeState;

impl Session {
    /// Creates the session for one request that member `from` forwarded. All such sessions share
    /// `record`.
    #[must_use]
    pub fn guest(from: Member, ask: &ForwardedRequest<'_>, record: Arc<ClientRecord>) -> Self {
        let speaks = match ask.language {
            Language::Http => {
                ProtocolState::Http(HttpSession { is_trusted: true, ..HttpSession::default() })
            }
            language @ (Language::Resp2 | Language::Resp3) => {
                let mut resp = RespSession::new(record, false);
                resp.namespace = ask.namespace;
                resp.protocol =
                    if language == Language::Resp3 { Protocol::Three } else { Protocol::Two };
                ProtocolState::Resp(resp)
            }
        };
        let mut session = Self::new(speaks);
        let loan = if ask.wants_loan { Loan::Wanted } else { Loan::No };
        let answering = Answering::Repeatable;
        session.guest =
            Some(ForwardedOrigin { from, map: ask.map, elsewhere: None, loan, answering });
        session.leftover = ask.bytes.to_vec();
        session
    }

    /// Creates a session for a command that this node itself issues on `namespace`. The command is
    /// routed like a client's.
    #[must_use]
    pub fn of_node(record: Arc<ClientRecord>, namespace: NamespaceId) -> Self {
        let mut resp = RespSession::new(record, false);
        resp.namespace = namespace;
        Self::new(ProtocolState::Resp(resp))
    }

    /// Returns the outcome of a forwarded request, given the reply bytes written so far. Returns
    /// `None` if the request is not finished.
    #[must_use]
    pub fn outcome_of_guest<'a>(&self, answer: &'a [u8]) -> Option<Outcome<'a>> {
        let guest = self.guest?;
        match guest.elsewhere {
            Some(idx) => Some(Outcome::Elsewhere(idx)),
            None if guest.answering == Answering::PutOff => Some(Outcome::Later),
            None if self.awaits_replies() || self.is_paused => None,
            None => Some(match guest.loan {
                Loan::Given(micros) => Outcome::Lent(micros, answer),
                Loan::No | Loan::Wanted => Outcome::Done(answer),
            }),
        }
    }

    /// Returns whether the client is redirected for keys on other members instead of having its
    /// requests forwarded.
    #[must_use]
    pub fn is_cluster_view(&self) -> bool {
        matches!(&self.speaks, ProtocolState::Resp(resp) if resp.is_cluster_view)
    }

    /// Returns whether any replies are pending. The connection must stay open until they have been
    /// sent.
    #[must_use]
    pub fn awaits_replies(&self) -> bool {
        self.backlog.is_some()
    }

    /// Returns whether ending the session now would leave a command partially applied.
    ///
    /// While the client is disconnected or not reading replies, the caller must poll such a session
    /// with [`crate::dispatch::RequestBatch::go_on`].
    #[must_use]
    pub fn must_go_on(&self) -> bool {
        self.backlog.as_ref().is_some_and(|backlog| backlog.must_go_on())
    }

    /// Handles the outcome of the commit with ticket `number`. The session needs to be polled
    /// unless the result is [`Progress::Nothing`].
    pub fn released(&mut self, number: u32, release: Release) -> Progress {
        if let Some(guest) = self.guest.as_mut().filter(|_| release != Release::Done) {
            // The reply will come from another primary, which has granted no lease.
            guest.loan = Loan::No;
        }
        let backlog = self.backlog.as_mut();
        backlog.map_or(Progress::Nothing, |backlog| backlog.release(number, release))
    }

    /// Handles a peer's reply to the request with ticket `number`. Returns whether the session
    /// needs to be polled.
    pub fn answered(
        &mut self,
        number: u32,
        map: MapIdx,
        outcome: Outcome<'_>,
        account: &BufferBudget,
    ) -> bool {
        match outcome {
            Outcome::Done(bytes) | Outcome::Lent(_, bytes) if bytes.len() > SHORT_LEN_MAX => {
                self.answered_at_length(number, map, bytes, account)
            }
            Outcome::Done(_) | Outcome::Lent(..) | Outcome::Elsewhere(_) | Outcome::Later => {
                self.in_backlog(|backlog| backlog.answer(number, map, outcome))
            }
        }
    }

    /// Buffers a long reply if the budget allows it. Returns whether the session needs to be
    /// polled.
    fn answered_at_length(
        &mut self,
        number: u32,
        map: MapIdx,
        bytes: &[u8],
        account: &BufferBudget,
    ) -> bool {
        let Some(mut backlog) = self.backlog.take() else { return false };
        let outcome = match backlog.claim(number, map, bytes.len()) {
            Claim::Spare if account.is_spent() => None,
            Claim::Nothing | Claim::Spare => Some(Outcome::Done(bytes)),
            Claim::Next if self.has_room_for_next(account) => Some(Outcome::Done(bytes)),
            Claim::Room if !account.is_full() => Some(Outcome::Done(bytes)),
            Claim::Next | Claim::Room | Claim::TooMuch => Some(Outcome::Later),
        };
        let before = backlog.answers_len();
        let is_awaited = match outcome {
            Some(outcome) => backlog.answer(number, map, outcome),
            None => backlog.lose_answer(number),
        };
        // Charge the budget now, because many replies may arrive before the session's next batch.
        let held = self.held + backlog.answers_len() - before;
        account.change(std::mem::replace(&mut self.held, held), held);
        self.backlog = Some(backlog);
        is_awaited
    }

    /// Returns whether the session may buffer the next reply in line, whatever its length. Tries to
    /// take priority if the budget is full.
    pub(crate) fn has_room_for_next(&mut self, account: &BufferBudget) -> bool {
        !account.is_full() || self.go_first(account)
    }

    /// Handles a failure to send the request with ticket `number`. Returns whether the session
    /// needs to be polled.
    pub fn unsent(&mut self, number: u32) -> bool {
        self.in_backlog(|backlog| backlog.was_not_sent(number))
    }

    /// Handles the possible loss of requests to `member`. Returns whether the session needs to be
    /// polled.
    pub fn lost(&mut self, member: Member) -> bool {
        self.in_backlog(|backlog| backlog.lose(member))
    }

    fn in_backlog(&mut self, act: impl FnOnce(&mut ReplyQueue) -> bool) -> bool {
        self.backlog.as_mut().is_some_and(|backlog| act(backlog))
    }

    /// Computes when the session must be polled next, even if no event arrives.
    pub(crate) fn plan_care(&mut self, now: Now) {
        let held = self.held_since.map(|_| now.instant.after(RETRY_EVERY));
        let backlog = self.backlog.as_ref().and_then(|backlog| backlog.care_at(now.instant));
        self.care = [held, backlog].into_iter().flatten().min();
    }

    /// Returns when the session must be polled next, or `None` if it only needs polling after an
    /// event.
    #[must_use]
    pub fn care_at(&self) -> Option<Instant> {
        [self.wait_end(), self.care].into_iter().flatten().min()
    }
}

/// Formats faults in the protocol of one session.
pub(crate) struct SessionWords<'a> {
    /// The RESP version, or `None` for HTTP.
    protocol: Option<Protocol>,
    node: &'a NodeState,
    is_led: bool,
}

impl<'a> SessionWords<'a> {
    /// Creates a formatter for `session`. `is_led` is true if the cluster has a leader with a
    /// quorum, which can reassign slots.
    pub(crate) fn of(session: &Session, node: &'a NodeState, is_led: bool) -> Self {
        let protocol = match &session.speaks {
            ProtocolState::Resp(resp) => Some(resp.protocol),
            ProtocolState::Http(_) => None,
        };
        Self { protocol, node, is_led }
    }
}

impl Words for SessionWords<'_> {
    fn protocol(&self) -> Protocol {
        self.protocol.unwrap_or(Protocol::Two)
    }

    fn fault(&self, fault: Fault, is_head: bool, out: &mut Output) {
        let is_down = fault == Fault::NotServed && !self.is_led;
        let fault = if is_down { Fault::Down } else { fault };
        let refusal = match (self.protocol, fault) {
            (Some(_), _) => return commands::fault(fault, out),
            (None, Fault::InDoubt) => http::in_doubt(),
            (None, Fault::NotServed) => http::not_served(),
            (None, Fault::Down) => http::down(),
            (None, Fault::TooFewCopies) => http::too_few_copies(),
        };
        http::refused(&Refusal { is_head, ..refusal }, self.node, out);
    }
}
