//! The state of a client connection: negotiated options, unexecuted input and pending replies.

pub mod http;
pub mod large_value;
pub(crate) mod partial;
pub(crate) mod queue;
pub(crate) mod reply_queue;
pub mod resp;
pub(crate) mod waiting;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::{Instant, Now};
use ringhold_wire::http::decode::Decoder as HttpDecoder;
use ringhold_wire::resp::decode::Decoder as RespDecoder;

use crate::buffer_budget::{BufferBudget, FREE_LEN_MAX, Waiting};
use crate::client_registry::{ClientRecord, Input};
use crate::commands::{crowded, forget_watched, http as execute_http, too_slow};
use crate::output::Output;
use crate::session::http::HttpSession;
use crate::session::large_value::{Body, Incoming};
pub use crate::session::reply_queue::Progress;
use crate::session::reply_queue::ReplyQueue;
use crate::session::resp::{Replies, RespSession};
use crate::shard::access::{Access, ShardLocks};
use crate::state::NodeState;

/// What happens to a connection after its replies have been sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposition {
    /// The connection stays open.
    Open,
    /// The control plane takes over the connection, starting at the first unexecuted byte.
    HandOver,
    /// The connection is closed, for example on the client's request or after a protocol error.
    Close,
}

/// The state of one connection.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags of a connection")]
pub struct Session {
    pub(crate) speaks: ProtocolState,
    /// Input that was received but not executed.
    pub(crate) leftover: Vec<u8>,
    /// Bytes currently charged to the node's buffer budget for this connection.
    pub(crate) held: usize,
    /// Whether the connection has priority, which lets it exceed the buffer budget.
    pub(crate) is_first: bool,
    /// Whether a request has been executed since the connection got priority.
    pub(crate) is_served: bool,
    /// Whether the next request was deferred because the buffer budget is full.
    pub(crate) is_put_off: bool,
    /// Set while the connection waits for the buffer budget.
    pub(crate) awaits_room: Option<Waiting>,
    pub(crate) fate: Disposition,
    /// Whether `leftover` may hold a complete request, for example because execution stopped at the
    /// output limit.
    pub(crate) has_work: bool,
    /// Whether execution is suspended, for example by `CLIENT PAUSE` or by a request on hold.
    pub(crate) is_paused: bool,
    /// Wrapping count of the batches that contained a complete request of this connection.
    pub(crate) turns_served: u32,
    /// Number of bytes that must arrive before `leftover` is worth decoding again.
    pub(crate) missing: usize,
    /// A large value that is being received.
    pub(crate) incoming: Option<Box<Incoming>>,
    /// Replies that cannot be sent yet.
    pub(crate) backlog: Option<Box<ReplyQueue>>,
    /// Time since which the next request has been on hold because no member can execute it.
    pub(crate) held_since: Option<Instant>,
    /// Time at which the session must be polled, even if no event arrives.
    pub(crate) care: Option<Instant>,
    /// Set if the session runs a request that another member forwarded.
    pub(crate) guest: Option<ForwardedOrigin>,
}

/// The origin and status of a forwarded request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ForwardedOrigin {
    /// The requesting member.
    pub(crate) from: Member,
    /// Index of the map whose slot assignment a keyless request refers to. It is 0 for a request
    /// that is routed by its keys.
    pub(crate) map: MapIdx,
    /// Set if another member must execute the request, according to the map with this index.
    pub(crate) elsewhere: Option<MapIdx>,
    pub(crate) loan: Loan,
    pub(crate) answering: Answering,
}

/// Backpressure state of the reply to a forwarded request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Answering {
    /// The request has changed nothing, so the reply can be discarded.
    #[default]
    Repeatable,
    /// The reply cannot be discarded.
    Final,
    /// The reply is long and has been counted as undelivered.
    Counted,
    /// The request was deferred for lack of reply memory, and has changed nothing.
    PutOff,
}

/// State of the hot-key lease for a forwarded request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Loan {
    /// No lease was requested.
    #[default]
    No,
    /// The peer has requested a lease.
    Wanted,
    /// A lease was granted for this many microseconds.
    Given(u32),
}

/// The protocol-specific state of a connection.
#[derive(Debug)]
pub(crate) enum ProtocolState {
    Resp(RespSession),
    Http(HttpSession),
}

impl Session {
    /// Creates a RESP session.
    #[must_use]
    pub fn resp(record: Arc<ClientRecord>, is_password_required: bool) -> Self {
        Self::new(ProtocolState::Resp(RespSession::new(record, is_password_required)))
    }

    /// Creates a RESP session for a Redis Cluster client, which is redirected to other nodes.
    #[must_use]
    pub fn resp_cluster(record: Arc<ClientRecord>, is_password_required: bool) -> Self {
        let mut resp = RespSession::new(record, is_password_required);
        resp.is_cluster_view = true;
        Self::new(ProtocolState::Resp(resp))
    }

    /// Creates an HTTP session.
    #[must_use]
    pub fn http() -> Self {
        Self::new(ProtocolState::Http(HttpSession::default()))
    }

    /// Creates an HTTP session for requests from this process, which need no password.
    #[must_use]
    pub fn http_of_node() -> Self {
        Self::new(ProtocolState::Http(HttpSession { is_trusted: true, ..HttpSession::default() }))
    }

    /// Creates an HTTP session for one request whose body has already been received. The input must
    /// be only the request head, including the body length.
    #[must_use]
    pub fn http_with(body: Body) -> Self {
        let incoming = Some(Box::new(body.into_incoming()));
        Self { incoming, ..Self::http() }
    }

    fn new(speaks: ProtocolState) -> Self {
        Self {
            speaks,
            leftover: Vec::new(),
            held: 0,
            is_first: false,
            is_served: false,
            is_put_off: false,
            awaits_room: None,
            fate: Disposition::Open,
            has_work: false,
            is_paused: false,
            turns_served: 0,
            missing: 0,
            incoming: None,
            backlog: None,
            held_since: None,
            care: None,
            guest: None,
        }
    }

    /// Resets the decoder, so that it restarts at the first unexecuted byte.
    pub(crate) fn forget_progress(&mut self) {
        self.missing = 0;
        match &mut self.speaks {
            ProtocolState::Resp(resp) => resp.decoder = RespDecoder::new(),
            ProtocolState::Http(http) => http.decoder = HttpDecoder::new(),
        }
    }

    /// Returns whether a large value is being received and is still incomplete.
    #[inline]
    pub(crate) fn awaits_value(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| !incoming.is_whole())
    }

    /// Returns what happens to the connection after its replies have been sent.
    #[must_use]
    pub fn fate(&self) -> Disposition {
        self.fate
    }

    /// Returns whether there may be received requests that are ready to execute.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.has_work
    }

    /// Returns how many bytes may be read from the connection now. 0 means that it must wait for
    /// the buffer budget.
    pub fn room(&mut self, node: &NodeState) -> usize {
        // A streamed value is charged to the store instead. A connection with queued replies must
        // stay readable, because it gets the replies from other members only when it is read.
        let is_free = self.awaits_value() || self.backlog.is_some();
        if is_free || !node.held.is_full() || self.may_exceed(node) {
            return usize::MAX;
        }
        FREE_LEN_MAX.saturating_sub(self.leftover.len())
    }

    /// Returns whether the connection may exceed the buffer budget. Takes priority if the
    /// connection needs it and no other connection has it.
    pub(crate) fn may_exceed(&mut self, node: &NodeState) -> bool {
        let is_needed = self.is_put_off || self.leftover.len() >= FREE_LEN_MAX;
        self.is_first || is_needed && self.go_first(&node.held)
    }

    /// Takes priority unless another connection has it. Returns whether this connection has
    /// priority.
    fn go_first(&mut self, account: &BufferBudget) -> bool {
        if !self.is_first && account.go_first() {
            (self.is_first, self.is_served) = (true, false);
        }
        self.is_first
    }

    /// Releases priority once the request that needed it has been executed and the client has read
    /// most of the reply. `unsent_len` is the number of reply bytes not yet sent.
    #[inline]
    pub fn let_others(&mut self, account: &BufferBudget, unsent_len: usize) {
        if self.is_first && self.is_served && unsent_len <= FREE_LEN_MAX {
            self.is_first = false;
            account.let_others();
        }
    }

    /// Records that the connection is waiting for the buffer budget. Returns whether the wait has
    /// timed out, in which case the caller must abort the request.
    pub fn waits_in_vain(&mut self, node: &NodeState, now: Now) -> bool {
        node.held.is_in_vain(&mut self.awaits_room, now.instant)
    }

    /// Returns whether the connection is waiting for the buffer budget.
    #[must_use]
    pub fn awaits_room(&self) -> bool {
        self.awaits_room.is_some()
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
        let ProtocolState::Resp(RespSession { wait: Some(wait), record, .. }) = &self.speaks else {
            return false;
        };
        !record.is_unblocked()
            && wait.until.is_none_or(|until| now.instant < until)
            && !node.process.is_draining.load(Ordering::Relaxed)
    }

    /// Returns the deadline of the blocked command, if it has one.
    #[must_use]
    pub fn wait_end(&self) -> Option<Instant> {
        match &self.speaks {
            ProtocolState::Resp(resp) => resp.wait.and_then(|wait| wait.until),
            ProtocolState::Http(_) => None,
        }
    }

    /// Returns whether there is a blocked command, even one whose wait is over.
    #[must_use]
    pub fn has_wait(&self) -> bool {
        matches!(&self.speaks, ProtocolState::Resp(resp) if resp.wait.is_some())
    }

    /// Returns whether the session has no pending work and no bytes of its next request.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.fate == Disposition::Open
            && self.leftover.is_empty()
            && self.incoming.is_none()
            && self.backlog.is_none()
            && !self.has_work
            && !self.is_paused
            && !self.has_wait()
            && !self.awaits_room()
    }

    /// Returns whether no bytes of a request are buffered.
    #[must_use]
    pub fn is_between_requests(&self) -> bool {
        self.leftover.is_empty()
    }

    /// Returns a wrapping count of the batches that contained a complete request of this
    /// connection.
    #[must_use]
    pub fn turns_served(&self) -> u32 {
        self.turns_served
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
    pub(crate) fn note_turn(&mut self, now: Now) {
        self.turns_served = self.turns_served.wrapping_add(1);
        if let ProtocolState::Resp(resp) = &self.speaks {
            resp.record.update(resp.state(now));
        }
    }

    /// Publishes the session's input buffer usage to the client registry.
    pub(crate) fn tell_held(&self, node: &NodeState) {
        let ProtocolState::Resp(resp) = &self.speaks else { return };
        let (len, room) = (self.leftover.len(), self.leftover.capacity());
        resp.record.hold_input(Input {
            len,
            free: room - len,
            args: resp.decoder.held_len(),
            queue: resp.queue.as_ref().map_or(0, |queue| queue.held_len()),
        });
        node.clients.note_buffers(len, 0);
    }

    /// Aborts a request that arrives too slowly or has timed out waiting for the buffer budget.
    /// Marks the connection for closing and appends an error, unless replies are turned off.
    pub fn give_up(&mut self, node: &NodeState, out: &mut Output) {
        self.fate = Disposition::Close;
        let is_crowded = self.awaits_room();
        match &self.speaks {
            ProtocolState::Resp(resp) if resp.replies != Replies::On => {}
            ProtocolState::Resp(_) if is_crowded => crowded(out),
            ProtocolState::Resp(_) => too_slow(out),
            ProtocolState::Http(_) => {
                let why =
                    if is_crowded { execute_http::crowded() } else { execute_http::too_slow() };
                execute_http::refused(&why, node, out);
            }
        }
    }

    /// Returns the client record, or `None` for an HTTP session.
    #[must_use]
    pub fn record(&self) -> Option<&Arc<ClientRecord>> {
        match &self.speaks {
            ProtocolState::Resp(resp) => Some(&resp.record),
            ProtocolState::Http(_) => None,
        }
    }

    /// Releases the session's watches and its share of the buffer budget. Call it exactly once,
    /// before dropping the session.
    pub fn end<C: ShardLocks>(&mut self, cells: &C, node: &NodeState) {
        node.held.change(std::mem::take(&mut self.held), 0);
        self.is_served = true;
        self.let_others(&node.held, 0);
        self.incoming = None;
        self.backlog = None;
        if let ProtocolState::Resp(resp) = &mut self.speaks {
            forget_watched(resp, &mut Access::each(cells));
        }
    }
}
