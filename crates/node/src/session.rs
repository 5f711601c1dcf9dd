//! A client connection's protocol state: what was agreed, and what was received but not executed.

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

/// What becomes of a connection once its answers have left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposition {
    /// It stays.
    Open,
    /// It is served by the control plane from its first unexecuted byte on.
    HandOver,
    /// It is closed: the client asked for it, or sent what cannot be understood.
    Close,
}

/// The state of one connection.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "facts about a connection, in any combination")]
pub struct Session {
    /// What its client speaks.
    pub(crate) speaks: ProtocolState,
    /// Bytes that were received and belong to no executed request.
    pub(crate) leftover: Vec<u8>,
    /// The bytes that the node's account has for it.
    pub(crate) held: usize,
    /// Whether it may hold more, whatever others hold.
    pub(crate) is_first: bool,
    /// Whether a request was executed since it may.
    pub(crate) is_served: bool,
    /// Whether its next request was not executed, since there is no room for what it would hold.
    pub(crate) is_put_off: bool,
    /// Since when it waits for others to hold less.
    pub(crate) awaits_room: Option<Waiting>,
    /// What becomes of the connection.
    pub(crate) fate: Disposition,
    /// Whether the leftover may hold a whole request (execution stopped because of the length of the answers).
    pub(crate) has_work: bool,
    /// Whether its requests wait for the end of a pause.
    pub(crate) is_paused: bool,
    /// How many turns had a whole request of it, wrapping.
    pub(crate) turns_served: u32,
    /// How many bytes must come until the leftover need be decoded again.
    pub(crate) missing: usize,
    /// A large value that is being received.
    pub(crate) incoming: Option<Box<Incoming>>,
    /// Replies that cannot leave yet.
    pub(crate) backlog: Option<Box<ReplyQueue>>,
    /// Since when its next request waits for somebody who can execute it.
    pub(crate) held_since: Option<Instant>,
    /// When what waits is to be looked at again, whatever comes.
    pub(crate) care: Option<Instant>,
    /// What it is, if it is no client's: the one request of another member.
    pub(crate) guest: Option<ForwardedOrigin>,
}

/// A request of another member that is executed here.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ForwardedOrigin {
    /// Who asks.
    pub(crate) from: Member,
    /// It is about the slots that this map gives this member; 0: about those of its keys.
    pub(crate) map: MapIdx,
    /// Another member is to execute it, in the map of this index.
    pub(crate) elsewhere: Option<MapIdx>,
    pub(crate) loan: Loan,
    pub(crate) answering: Answering,
}

/// How far the answer of a guest's request is with the room that it needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Answering {
    /// It can be dropped: nothing was changed.
    #[default]
    Repeatable,
    /// It cannot be.
    Final,
    /// It is long, and counts as undelivered.
    Counted,
    /// There is no room for it, and nothing was changed.
    PutOff,
}

/// Whether the answer of a guest's request is lent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Loan {
    /// Nobody wants that.
    #[default]
    No,
    /// Who asks wants it.
    Wanted,
    /// It is, for so many microseconds.
    Given(u32),
}

/// The protocol of a connection.
#[derive(Debug)]
pub(crate) enum ProtocolState {
    Resp(RespSession),
    Http(HttpSession),
}

impl Session {
    /// A session that speaks RESP.
    #[must_use]
    pub fn resp(record: Arc<ClientRecord>, is_password_required: bool) -> Self {
        Self::new(ProtocolState::Resp(RespSession::new(record, is_password_required)))
    }

    /// A session that speaks RESP and is shown the cluster.
    #[must_use]
    pub fn resp_cluster(record: Arc<ClientRecord>, is_password_required: bool) -> Self {
        let mut resp = RespSession::new(record, is_password_required);
        resp.is_cluster_view = true;
        Self::new(ProtocolState::Resp(resp))
    }

    /// A session that speaks HTTP.
    #[must_use]
    pub fn http() -> Self {
        Self::new(ProtocolState::Http(HttpSession::default()))
    }

    /// A session that speaks HTTP with this process itself, which needs no password.
    #[must_use]
    pub fn http_of_node() -> Self {
        Self::new(ProtocolState::Http(HttpSession { is_trusted: true, ..HttpSession::default() }))
    }

    /// A session that speaks HTTP, for one request whose body has come: what is received is its head, with the body's
    /// length and without the body.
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

    /// Has the decoder begin again with the first unexecuted byte.
    pub(crate) fn forget_progress(&mut self) {
        self.missing = 0;
        match &mut self.speaks {
            ProtocolState::Resp(resp) => resp.decoder = RespDecoder::new(),
            ProtocolState::Http(http) => http.decoder = HttpDecoder::new(),
        }
    }

    /// Whether a large value is coming in of which bytes are missing.
    #[inline]
    pub(crate) fn awaits_value(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| !incoming.is_whole())
    }

    /// What becomes of the connection once its answers have left.
    #[must_use]
    pub fn fate(&self) -> Disposition {
        self.fate
    }

    /// Whether requests may wait that were received and not executed.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.has_work
    }

    /// How many bytes may be received of it now; 0: it waits until all connections together hold less.
    pub fn room(&mut self, node: &NodeState) -> usize {
        // A value that goes into pages is the store's; and who is not read is not handed the replies of other members either.
        let is_free = self.awaits_value() || self.backlog.is_some();
        if is_free || !node.held.is_full() || self.may_exceed(node) {
            return usize::MAX;
        }
        FREE_LEN_MAX.saturating_sub(self.leftover.len())
    }

    /// Whether it may hold more than others leave; one that needs it may, as long as no other does.
    pub(crate) fn may_exceed(&mut self, node: &NodeState) -> bool {
        let is_needed = self.is_put_off || self.leftover.len() >= FREE_LEN_MAX;
        self.is_first || is_needed && self.go_first(&node.held)
    }

    /// Has it go first, unless another does; whether it does.
    fn go_first(&mut self, account: &BufferBudget) -> bool {
        if !self.is_first && account.go_first() {
            (self.is_first, self.is_served) = (true, false);
        }
        self.is_first
    }

    /// Lets others go first, once the request is executed that it went first for and its answer is taken; `unsent_len`: the
    /// bytes of its answers that are not.
    #[inline]
    pub fn let_others(&mut self, account: &BufferBudget, unsent_len: usize) {
        if self.is_first && self.is_served && unsent_len <= FREE_LEN_MAX {
            self.is_first = false;
            account.let_others();
        }
    }

    /// Notes that it waits for others to hold less; whether that is in vain, and it is to be given up.
    pub fn waits_in_vain(&mut self, node: &NodeState, now: Now) -> bool {
        node.held.is_in_vain(&mut self.awaits_room, now.instant)
    }

    /// Whether it waits for others to hold less.
    #[must_use]
    pub fn awaits_room(&self) -> bool {
        self.awaits_room.is_some()
    }

    /// Whether its requests wait for the end of a `CLIENT PAUSE`; it is to be read again when that may be over.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Whether a command of it waits that is not to be ended now: nothing is to be done with what it sends.
    #[must_use]
    pub fn is_waiting(&self, node: &NodeState, now: Now) -> bool {
        let ProtocolState::Resp(RespSession { wait: Some(wait), record, .. }) = &self.speaks else {
            return false;
        };
        !record.is_unblocked()
            && wait.until.is_none_or(|until| now.instant < until)
            && !node.process.is_draining.load(Ordering::Relaxed)
    }

    /// When the command that waits is to be ended, if it has a time.
    #[must_use]
    pub fn wait_end(&self) -> Option<Instant> {
        match &self.speaks {
            ProtocolState::Resp(resp) => resp.wait.and_then(|wait| wait.until),
            ProtocolState::Http(_) => None,
        }
    }

    /// Whether a command of it waits, ended or not.
    #[must_use]
    pub fn has_wait(&self) -> bool {
        matches!(&self.speaks, ProtocolState::Resp(resp) if resp.wait.is_some())
    }

    /// Whether it waits for nothing but bytes of its next request, of which none has been received.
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

    /// Whether no part of a request has been received.
    #[must_use]
    pub fn is_between_requests(&self) -> bool {
        self.leftover.is_empty()
    }

    /// How many turns had a whole request of it; begins again after the greatest number.
    #[must_use]
    pub fn turns_served(&self) -> u32 {
        self.turns_served
    }

    /// The bytes of the request that has not come whole.
    #[must_use]
    pub fn received_len(&self) -> usize {
        let incoming = self.incoming.as_ref().map_or(0, |incoming| incoming.received_len());
        self.leftover.len() + incoming
    }

    /// Takes the bytes that were received and belong to no executed request.
    #[must_use]
    pub fn take_leftover(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.leftover)
    }

    /// Counts a turn that had a whole request of it, and has others know what it did.
    pub(crate) fn note_turn(&mut self, now: Now) {
        self.turns_served = self.turns_served.wrapping_add(1);
        if let ProtocolState::Resp(resp) = &self.speaks {
            resp.record.update(resp.state(now));
        }
    }

    /// Has others know what it holds of requests.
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

    /// Gives up a request that comes too slowly, or waits for room in vain: appends what its client is told, if it is to be
    /// told anything.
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

    /// The record of a RESP client.
    #[must_use]
    pub fn record(&self) -> Option<&Arc<ClientRecord>> {
        match &self.speaks {
            ProtocolState::Resp(resp) => Some(&resp.record),
            ProtocolState::Http(_) => None,
        }
    }

    /// Ends it: what it holds in the shards is given back. To be called once, before it is dropped.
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
