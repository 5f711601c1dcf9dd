//! The state of a client connection: negotiated options, unexecuted input and pending replies.

pub(crate) mod interception;
pub(crate) mod partial;
pub(crate) mod pending;
pub(crate) mod pipeline_faults;
mod pushes;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ringhold_request::buffer_budget::{BufferBudget, FREE_LEN_MAX, Waiting};
use ringhold_request::forward_frame::Sequence;
use ringhold_request::output::Output;
use ringhold_shard::access::Access;
use ringhold_shard::client_registry::{ClientRecord, Input};
use ringhold_shard::locks::Shards;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Instant, Now};
use ringhold_wire::http::decode::Decoder as HttpDecoder;
use ringhold_wire::resp::count::CommandCounter;
use ringhold_wire::resp::decode::Decoder as RespDecoder;

use crate::authorize::http::{HttpAccess, HttpLogin};
use crate::commands::{http as execute_http, unwatch_all, write_overloaded, write_too_slow};
use crate::connection::http::HttpSession;
use crate::connection::large_value::{Body, StreamedValue};
use crate::connection::{ConnectionState, Disposition, RdbRequest, ReplyMode};
use crate::forward::reply_queue::ReplyQueue;
use crate::state::NodeState;
use crate::telemetry::OpenSample;

pub use crate::forward::reply_queue::Progress;

/// A write that is waiting for replication to catch up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Throttled {
    pub(crate) since: Instant,
    /// A slot of the write whose log is full, or `None` for a keyless command.
    pub(crate) slot: Option<Slot>,
}

/// The state of one connection.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags of a connection")]
pub struct Session {
    pub(crate) protocol: ProtocolState,
    /// Input that was received but not executed.
    pub(crate) leftover: Vec<u8>,
    /// Bytes currently charged to the node's buffer budget for this connection.
    pub(crate) buffered_len: usize,
    /// Whether the connection has priority, which lets it exceed the buffer budget.
    pub(crate) has_priority: bool,
    /// Whether a request has been executed since the connection got priority.
    pub(crate) is_served: bool,
    /// Whether the next request was deferred because the buffer budget is full.
    pub(crate) is_deferred: bool,
    /// Set while the connection waits for the buffer budget.
    pub(crate) budget_wait: Option<Waiting>,
    pub(crate) disposition: Disposition,
    /// Whether `leftover` may hold a complete request, for example because execution stopped at the
    /// output limit.
    pub(crate) has_work: bool,
    /// Whether execution is suspended, for example by `CLIENT PAUSE` or by a request on hold.
    pub(crate) is_paused: bool,
    /// Wrapping count of the batches that contained a complete request of this connection.
    pub(crate) batches_served: u32,
    /// Number of bytes that must arrive before `leftover` is worth decoding again.
    pub(crate) missing_len: usize,
    /// A large value that is being received.
    pub(crate) incoming: Option<Box<StreamedValue>>,
    /// Replies that cannot be sent yet.
    pub(crate) reply_queue: Option<Box<ReplyQueue>>,
    /// Time since which the next request has been on hold because no member can execute it.
    pub(crate) held_since: Option<Instant>,
    /// Set while that request is a write that waits for replication.
    pub(crate) throttled: Option<Throttled>,
    /// Time at which the session must be polled, even if no event arrives.
    pub(crate) poll_at: Option<Instant>,
    /// Set if the session runs a request that another member forwarded.
    pub(crate) forwarded: Option<ForwardedOrigin>,
    /// The latency samples of pending replies, oldest first.
    pub(crate) open_samples: Vec<OpenSample>,
    /// Whether monitors have seen the next request, which has not completed.
    pub(crate) is_request_shown: bool,
    /// Whether a write has arrived since the reply queue was last empty.
    pub(crate) has_pipelined_write: bool,
    /// Whether input was left unexecuted behind the pending replies.
    pub(crate) has_held_input: bool,
    /// Whether the client has closed its side of the connection.
    pub(crate) is_input_closed: bool,
}

/// The origin and status of a forwarded request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ForwardedOrigin {
    /// The requesting member.
    pub(crate) from: Member,
    /// The index of the requesting worker.
    pub(crate) worker: usize,
    /// Set if the request may be sent several times.
    pub(crate) sequence: Option<Sequence>,
    /// The index of the client's connection, if this is the first send of such a request.
    pub(crate) connection: Option<u32>,
    /// The node's view count at the execution, if the reply was delegated to the requester.
    pub(crate) delegated_at: Option<u64>,
    /// Whether the reply accounts for the earlier sends of the request.
    pub(crate) is_conclusive: bool,
    /// Whether this member was deposed before the sequenced request committed.
    pub(crate) is_deposed: bool,
    /// Index of the map whose slot assignment a keyless request refers to. It is 0 for a request
    /// that is routed by its keys.
    pub(crate) map: MapIdx,
    /// Set if another member must execute the request, according to the map with this index.
    pub(crate) redirect_map: Option<MapIdx>,
    pub(crate) lease: HotKeyLease,
    pub(crate) reply_state: PeerReplyState,
}

/// Backpressure state of the reply to a forwarded request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PeerReplyState {
    /// The request has changed nothing, so the reply can be discarded.
    #[default]
    Repeatable,
    /// The reply cannot be discarded.
    Final,
    /// The reply is long and has been counted as undelivered.
    Counted,
    /// The request was deferred for lack of reply memory, and has changed nothing.
    Deferred,
}

/// State of the hot-key lease for a forwarded request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum HotKeyLease {
    /// No lease was requested.
    #[default]
    No,
    /// The peer has requested a lease.
    Requested,
    /// A lease was granted for this many microseconds.
    Granted(u32),
}

/// The protocol-specific state of a connection.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would add a cache miss to every RESP request")]
pub(crate) enum ProtocolState {
    Resp(ConnectionState),
    Http(HttpSession),
}

impl Session {
    /// Creates a RESP session.
    #[must_use]
    pub fn resp(record: Arc<ClientRecord>, is_password_required: bool) -> Self {
        Self::new(ProtocolState::Resp(ConnectionState::of_client(record, is_password_required)))
    }

    /// Creates a RESP session for a Redis Cluster client, which is redirected to other nodes.
    #[must_use]
    pub fn resp_cluster(record: Arc<ClientRecord>, is_password_required: bool) -> Self {
        let mut resp = ConnectionState::of_client(record, is_password_required);
        resp.is_cluster_view = true;
        Self::new(ProtocolState::Resp(resp))
    }

    /// Creates an HTTP session for a client whose address is unknown.
    #[must_use]
    pub fn http() -> Self {
        Self::http_from("http:0")
    }

    /// Creates an HTTP session for the client at `address`.
    #[must_use]
    pub fn http_from(address: &str) -> Self {
        Self::new(ProtocolState::Http(HttpSession::new(HttpAccess::Client(HttpLogin::new(
            address,
        )))))
    }

    /// Creates an HTTP session for requests from this process, which need no password.
    #[must_use]
    pub fn http_internal() -> Self {
        Self::new(ProtocolState::Http(HttpSession::new(HttpAccess::Trusted)))
    }

    /// Creates an HTTP session for one request whose body has already been received. The input must
    /// be only the request head, including the body length.
    #[must_use]
    pub fn http_with_body(body: Body) -> Self {
        let incoming = Some(Box::new(body.into_streamed_value()));
        Self { incoming, ..Self::http() }
    }

    pub(crate) fn new(protocol: ProtocolState) -> Self {
        Self {
            protocol,
            leftover: Vec::new(),
            buffered_len: 0,
            has_priority: false,
            is_served: false,
            is_deferred: false,
            budget_wait: None,
            disposition: Disposition::Open,
            has_work: false,
            is_paused: false,
            batches_served: 0,
            missing_len: 0,
            incoming: None,
            reply_queue: None,
            held_since: None,
            throttled: None,
            poll_at: None,
            forwarded: None,
            open_samples: Vec::new(),
            is_request_shown: false,
            has_pipelined_write: false,
            has_held_input: false,
            is_input_closed: false,
        }
    }

    /// Resets the decoder, so that it restarts at the first unexecuted byte.
    pub(crate) fn reset_decoder(&mut self) {
        self.missing_len = 0;
        match &mut self.protocol {
            ProtocolState::Resp(resp) => resp.decoder = RespDecoder::new(),
            ProtocolState::Http(http) => http.decoder = HttpDecoder::new(),
        }
    }

    /// Records that the next request is not on hold.
    #[inline]
    pub(crate) fn end_hold(&mut self) {
        (self.held_since, self.throttled) = (None, None);
    }

    /// Returns whether a large value is being received and is still incomplete.
    #[inline]
    pub(crate) fn awaits_value(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| !incoming.is_complete())
    }

    /// Returns what happens to the connection after its replies have been sent.
    #[must_use]
    pub fn disposition(&self) -> Disposition {
        self.disposition
    }

    /// Returns whether there may be received requests that are ready to execute.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.has_work
    }

    /// Returns how many bytes may be read from the connection now. 0 means that it must wait for
    /// the buffer budget.
    pub fn read_allowance(&mut self, node: &NodeState) -> usize {
        // A streamed value is charged to the store instead.
        if self.awaits_value() || !node.buffer_budget.is_full() {
            return usize::MAX;
        }
        // Priority covers one request, so it does not apply while an earlier one is still buffered.
        let forwarded_len = self.forwarded_len();
        if forwarded_len < FREE_LEN_MAX && self.may_exceed(node) {
            return usize::MAX;
        }
        FREE_LEN_MAX.saturating_sub(self.leftover.len().max(forwarded_len))
    }

    /// Returns the bytes of forwarded requests that are kept until their replies arrive.
    fn forwarded_len(&self) -> usize {
        self.reply_queue.as_ref().map_or(0, |queue| queue.frames_len())
    }

    /// Returns whether input may be buffered while the client is not reading its replies.
    #[must_use]
    pub fn may_read_ahead(&self) -> bool {
        self.disposition == Disposition::Open
            && matches!(&self.protocol, ProtocolState::Resp(resp) if resp.is_authenticated)
    }

    /// Returns whether the next command is a transaction that other members are already executing.
    #[must_use]
    pub fn has_begun_next_command(&self) -> bool {
        let ProtocolState::Resp(resp) = &self.protocol else { return false };
        resp.has_flushed
            || resp.interception.as_ref().is_some_and(|interception| interception.is_transaction())
    }

    /// Returns whether the next request has flushed, and waits for a backup.
    #[inline]
    pub(crate) fn has_flushed(&self) -> bool {
        matches!(&self.protocol, ProtocolState::Resp(resp) if resp.has_flushed)
    }

    /// Discards the commands that have not been executed and marks the connection for closing.
    /// Returns how many of them are complete, and leaves `counter` at the end of the input.
    pub fn abandon_commands(&mut self, counter: &mut CommandCounter) -> u64 {
        self.disposition = Disposition::Close;
        (self.has_work, self.is_paused, self.missing_len) = (false, false, 0);
        self.end_hold();
        let mut count = counter.count(&self.take_leftover());
        if let Some(incoming) = self.incoming.take() {
            counter.extend_argument(incoming.remaining_len());
        }
        if let ProtocolState::Resp(resp) = &mut self.protocol {
            count += u64::from(resp.wait.take().is_some_and(|wait| wait.has_reply));
        }
        count
    }

    /// Returns whether the connection may exceed the buffer budget. Takes priority if the
    /// connection needs it and no other connection has it.
    pub(crate) fn may_exceed(&mut self, node: &NodeState) -> bool {
        let is_needed = self.is_deferred || self.leftover.len() >= FREE_LEN_MAX;
        self.has_priority || is_needed && self.try_take_priority(&node.buffer_budget)
    }

    /// Takes priority unless another connection has it. Returns whether this connection has
    /// priority.
    fn try_take_priority(&mut self, budget: &BufferBudget) -> bool {
        if !self.has_priority && budget.try_take_priority() {
            (self.has_priority, self.is_served) = (true, false);
        }
        self.has_priority
    }

    /// Releases priority once the request that needed it has been executed and the client has read
    /// most of the reply. `unsent_len` is the number of reply bytes not yet sent.
    #[inline]
    pub fn release_priority(&mut self, budget: &BufferBudget, unsent_len: usize) {
        if self.has_priority
            && self.is_served
            && unsent_len.max(self.forwarded_len()) <= FREE_LEN_MAX
        {
            self.has_priority = false;
            budget.release_priority();
        }
    }

    /// Records that the connection is waiting for the buffer budget. Returns whether the wait has
    /// timed out, in which case the caller must abort the request.
    pub fn has_budget_wait_timed_out(&mut self, node: &NodeState, now: Now) -> bool {
        node.buffer_budget.has_timed_out(&mut self.budget_wait, now.instant)
    }

    /// Returns whether the connection is waiting for the buffer budget.
    #[must_use]
    pub fn awaits_budget(&self) -> bool {
        self.budget_wait.is_some()
    }

    /// Returns whether execution is suspended, for example by `CLIENT PAUSE`. The caller must add
    /// the connection to a batch again when the pause may have ended.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Returns whether a command is still blocked at `now`. Further input must not be processed
    /// until it ends.
    #[must_use]
    pub fn is_waiting(&self, node: &NodeState, now: Now) -> bool {
        let ProtocolState::Resp(ConnectionState { wait: Some(wait), record, .. }) = &self.protocol
        else {
            return false;
        };
        !record.is_unblocked()
            && wait.until.is_none_or(|until| now.instant < until)
            && !node.process.is_draining.load(Ordering::Relaxed)
    }

    /// Returns the deadline of the blocked command, if it has one.
    #[must_use]
    pub(crate) fn wait_deadline(&self) -> Option<Instant> {
        match &self.protocol {
            ProtocolState::Resp(resp) => resp.wait.and_then(|wait| wait.until),
            ProtocolState::Http(_) => None,
        }
    }

    /// Returns whether there is a blocked command, even one whose wait is over.
    #[must_use]
    pub fn has_wait(&self) -> bool {
        matches!(&self.protocol, ProtocolState::Resp(resp) if resp.wait.is_some())
    }

    /// Returns whether the session has no pending work and no bytes of its next request.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.disposition == Disposition::Open
            && self.leftover.is_empty()
            && self.incoming.is_none()
            && self.reply_queue.is_none()
            && !self.has_work
            && !self.is_paused
            && !self.has_wait()
            && !self.awaits_budget()
    }

    /// Returns whether no bytes of a request are buffered.
    #[must_use]
    pub fn is_between_requests(&self) -> bool {
        self.leftover.is_empty()
    }

    /// Returns a wrapping count of the batches that contained a complete request of this
    /// connection.
    #[must_use]
    pub fn batches_served(&self) -> u32 {
        self.batches_served
    }

    /// Returns the number of bytes received for the incomplete request.
    #[must_use]
    pub fn received_len(&self) -> usize {
        let incoming = self.incoming.as_ref().map_or(0, |incoming| incoming.received_len());
        self.leftover.len() + incoming
    }

    /// Removes and returns the input that was received but not executed.
    #[must_use]
    pub fn take_leftover(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.leftover)
    }

    /// Counts a batch that contained a complete request, and publishes the session's state to the
    /// client registry.
    pub(crate) fn record_batch(&mut self, now: Now) {
        self.batches_served = self.batches_served.wrapping_add(1);
        if let ProtocolState::Resp(resp) = &self.protocol {
            resp.record.update(resp.state(now));
        }
    }

    /// Counts received bytes and executed requests for `CLIENT LIST`.
    #[inline]
    pub(crate) fn add_totals(&mut self, received_len: usize, request_count: usize) {
        if let ProtocolState::Resp(resp) = &mut self.protocol {
            resp.totals[0] += received_len as u64;
            resp.totals[1] += request_count as u64;
        }
    }

    /// Publishes the session's input buffer usage to the client registry.
    pub(crate) fn publish_buffer_usage(&self, node: &NodeState) {
        let ProtocolState::Resp(resp) = &self.protocol else { return };
        let (len, capacity) = (self.leftover.len(), self.leftover.capacity());
        resp.record.set_input(Input {
            len,
            free: capacity - len,
            args: resp.decoder.allocated_len(),
            queue: resp.queue.as_ref().map_or(0, |queue| queue.buffered_len()),
        });
        node.clients.record_buffer_sizes(len, 0);
    }

    /// Aborts a request that arrives too slowly or has timed out waiting for the buffer budget.
    /// Marks the connection for closing and appends an error, unless replies are turned off.
    pub fn abort_request(&mut self, node: &NodeState, out: &mut Output) {
        self.disposition = Disposition::Close;
        let (is_over_budget, start) = (self.awaits_budget(), out.bytes.len());
        match &self.protocol {
            ProtocolState::Resp(resp) if resp.reply_mode != ReplyMode::On => {}
            ProtocolState::Resp(_) if is_over_budget => write_overloaded(out),
            ProtocolState::Resp(_) => write_too_slow(out),
            ProtocolState::Http(_) => {
                let refusal = if is_over_budget {
                    execute_http::overloaded()
                } else {
                    execute_http::too_slow()
                };
                execute_http::write_refusal(&refusal, node, out);
            }
        }
        self.translate_last_error(start, out);
    }

    /// Returns whether the requests come from a client of this node, and not from a node.
    pub(crate) fn is_client(&self) -> bool {
        self.forwarded.is_none() && !self.record().is_some_and(|record| record.is_internal())
    }

    /// Takes the request with which a RESP connection is handed over.
    pub fn take_rdb_request(&mut self) -> Option<Box<RdbRequest>> {
        let ProtocolState::Resp(resp) = &mut self.protocol else { return None };
        resp.rdb_request.take()
    }

    /// Returns whether the client has authenticated, or need not.
    #[must_use]
    pub fn is_authenticated(&self, node: &NodeState) -> bool {
        match &self.protocol {
            ProtocolState::Resp(resp) => resp.is_authenticated || !node.users.is_login_required(),
            ProtocolState::Http(HttpSession { access: HttpAccess::Client(login), .. }) => {
                login.is_authenticated(node)
            }
            ProtocolState::Http(_) => true,
        }
    }

    /// Returns whether the connection has any messaging state.
    #[inline]
    pub(crate) fn uses_messaging(&self) -> bool {
        matches!(&self.protocol, ProtocolState::Resp(resp) if resp.messaging.is_some())
    }

    /// Returns whether the request has left a program for the coordinator instead of a reply.
    #[inline]
    pub(crate) fn has_program(&self) -> bool {
        matches!(&self.protocol, ProtocolState::Resp(resp) if resp.role.is_some())
    }

    /// Returns whether [`Self::end`] may lock shards.
    pub(crate) fn has_watches(&self) -> bool {
        matches!(&self.protocol, ProtocolState::Resp(resp) if !resp.watched.is_empty())
    }

    /// Returns whether the client has sent `MONITOR`.
    #[must_use]
    pub fn is_monitor(&self) -> bool {
        matches!(&self.protocol, ProtocolState::Resp(resp) if resp.monitor.is_some())
    }

    /// Returns the client record, or `None` for an HTTP session.
    #[must_use]
    pub fn record(&self) -> Option<&Arc<ClientRecord>> {
        match &self.protocol {
            ProtocolState::Resp(resp) => Some(&resp.record),
            ProtocolState::Http(_) => None,
        }
    }

    /// Releases the session's watches and its share of the buffer budget. Call it exactly once,
    /// before dropping the session.
    pub fn end(&mut self, shards: &Shards, node: &NodeState) {
        node.buffer_budget.change(std::mem::take(&mut self.buffered_len), 0);
        self.is_served = true;
        self.incoming = None;
        self.reply_queue = None;
        self.release_priority(&node.buffer_budget, 0);
        if let ProtocolState::Resp(resp) = &mut self.protocol {
            unwatch_all(resp, &mut Access::each(shards));
            resp.end_messaging(&node.broker);
        }
    }
}
