//! Processes the requests of many connections as one batch, in three phases.
//!
//! 1. The worker reads each ready connection into the batch's input buffer
//!    ([`RequestBatch::read_buffer`], [`RequestBatch::received`]), and every complete request is
//!    decoded.
//! 2. [`RequestBatch::execute`] runs the requests in order, in blocks. It prefetches the memory for
//!    all keys of a block together, so that the cache misses overlap.
//! 3. The worker sends the replies, which are stored consecutively in one output buffer
//!    ([`RequestBatch::output_of`]).
//!
//! Limits: a batch reads at most [`READ_LEN`] bytes from a connection. It produces at most
//! `CONNECTION_OUTPUT_LEN_MAX` bytes plus one more reply for that connection, whose remaining
//! requests wait until that output has been sent. Expensive requests also make the remaining ones
//! wait for a later batch.

mod access;
mod backpressure;
mod backup_read;
mod blocking;
mod client_ids;
mod cross_slot;
mod decode;
mod direct;
pub mod events;
mod execute;
mod flush;
mod forward;
pub mod forwarded;
mod intercept;
mod key_locks;
mod keyless;
mod latency;
mod layout;
mod local;
mod measure;
mod memcache;
mod messaging;
mod monitor;
mod multi_step;
mod peer_backpressure;
mod peer_batch;
mod pending;
mod probes;
mod recording;
mod route;
mod settlement;
mod throttle;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ringhold_cluster::replication::Ticket;
use ringhold_cluster::timing::HOT_KEY_LEASE_MAX;
use ringhold_request::client_request::RequestTag;
use ringhold_request::forward_frame::Outcome;
use ringhold_request::output::{Insert, Output, OutputPosition};
use ringhold_shard::prefetch::{KeyLocation, ShardSet};
use ringhold_store::hash::KeyHash;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::VALUE_LEN_CEILING;
use ringhold_types::slot::Slot;
use ringhold_types::time::Duration;
use ringhold_wire::http::decode::{Method, PlainRequest, Refusal};
use ringhold_wire::memcache::encode::Envelope;
use ringhold_wire::resp::decode::DecodeError;
use ringhold_wire::resp::table::CommandId;

use self::decode::{close_after_last_request, decode_http, decode_resp};
use self::latency::LatencySamples;
use self::memcache::MemcacheRequest;
use self::peer_backpressure::Undelivered;
use self::peer_batch::PeerBatch;
use self::pending::PendingOutput;
use self::settlement::Settlement;
use crate::authorize::http::AccessError;
use crate::connection::Disposition;
use crate::cross_slot::coordinator::Coordinator;
use crate::forward::hot_key_cache::HotKeyCache;
use crate::forward::reply_queue::pool::QueuePool;
use crate::load::Sampler;
use crate::session::partial::still_missing_len;
use crate::session::{ProtocolState, Session};
use crate::state::NodeState;
use crate::stats::{Counter, Counts};

/// Maximum number of bytes read from a connection at once.
pub const READ_LEN: usize = 64 * 1024;
/// Size of the input buffer in bytes, enough for 16 full reads per batch.
const INPUT_LEN: usize = 16 * READ_LEN;
/// Number of requests at which a batch accepts no more connections. It is large enough to amortize
/// the phases, and small enough that requests and replies stay in the core's private cache between
/// them.
const BATCH_REQUESTS_MAX: usize = 512;
/// A connection with more unexecuted bytes than this is read and executed separately from the
/// others.
const SHARED_LEFTOVER_MAX: usize = 4 * READ_LEN;
/// Reply bytes per connection and batch. Above this limit, the connection's remaining requests wait
/// until the replies have been sent.
const CONNECTION_OUTPUT_LEN_MAX: usize = 256 * 1024;

/// Work limit of a batch, in bytes that requests touch in addition to their own entries. Above this
/// limit, each connection executes one more expensive request and its remaining requests wait for
/// the next batch, so that other connections are served in between.
const WORK_MAX: u64 = 1 << 20;
/// Work per request that does not count toward that limit: enough to change ten elements.
const ORDINARY_WORK: u64 = 40 * 1024;

/// Access to the sessions of a worker's connections.
pub trait Sessions {
    /// Returns the session of connection `idx`, or `None` if it no longer exists.
    fn session(&mut self, idx: usize) -> Option<&mut Session>;
}

/// The requests and replies of one event loop iteration.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about the node")]
pub struct RequestBatch {
    input: Vec<u8>,
    /// Number of bytes of `input` in use.
    input_len: usize,
    /// The arguments of all RESP commands, as ranges of `input`.
    ranges: Vec<Range<usize>>,
    requests: Vec<Request>,
    memcache: Vec<MemcacheRequest>,
    /// Set while the request of a memcached client is routed, for its pending reply.
    envelope: Option<Envelope>,
    reads: Vec<ConnectionInput>,
    output_ranges: Vec<OutputRange>,
    output: Output,
    /// Work that the batch's requests did in addition to reading and writing their own entries, in
    /// bytes touched.
    work: u64,
    /// The number of long requests that have finished. See [`Self::with_progress`].
    progress: Arc<AtomicU64>,
    /// The arguments of inline commands.
    inline: Vec<u8>,
    counts: Counts,
    value_len_max: usize,
    /// The tag of the last routed request that had one, with its tenant.
    tag: Option<RequestTag>,
    /// Index of the worker whose statistics receive `counts`.
    worker: usize,
    /// Replies of the current connection that cannot be sent with this batch.
    waiting: Vec<PendingOutput>,
    /// Output position (bytes, inserts) up to which the current connection's replies are final.
    released_end: OutputPosition,
    /// The number of this worker's next request. Its low 32 bits are the next ticket.
    number_next: u64,
    settlement: Settlement,
    coordinator: Coordinator,
    /// Shards that may have pending replication messages or notifications.
    dirty: ShardSet,
    /// Slot and connection of each forwarded request that is on hold, oldest first.
    held_requests: Vec<(Slot, usize)>,
    /// The generation of the users at the start of the batch.
    users_generation: u64,
    /// Whether the stored users were unknown at the start of the batch.
    is_awaiting_users: bool,
    /// Whether the requests of clients wait for a restore.
    is_restoring: bool,
    /// Whether `INFO writers` has recently asked for a count of write requests.
    counts_writes: bool,
    sampler: Sampler,
    latency: LatencySamples,
    hot_keys: HotKeyCache,
    undelivered: Undelivered,
    queue_pool: QueuePool,
    peers: PeerBatch,
}

/// One connection's share of a batch.
#[derive(Clone, Debug)]
struct ConnectionInput {
    connection: usize,
    /// Its range of the input buffer.
    bytes: Range<usize>,
    /// Its range of the batch's requests.
    requests: Range<usize>,
    /// Offset of its first undecoded byte.
    decoded: usize,
}

/// One decoded request.
#[derive(Clone, Debug)]
struct Request {
    /// Location of the request's first key, for prefetching. `None` if the key is not served here.
    location: Option<KeyLocation>,
    /// Offset of the request in the input buffer.
    start: usize,
    kind: RequestKind,
    /// Whether the client has given it an [id](client_ids), which no fast path handles.
    has_tag: bool,
}

#[derive(Clone, Debug)]
enum RequestKind {
    Resp {
        args: Range<usize>,
        command: Option<CommandId>,
        /// Slot and hash of the first key.
        key: Option<KeyHash>,
        /// The database that was selected when the command was decoded.
        namespace: NamespaceId,
        /// Whether the argument ranges refer to the `inline` buffer instead of the input buffer.
        is_inline: bool,
    },
    RespInvalid(DecodeError),
    Http {
        head: Range<usize>,
        body: Range<usize>,
        key: KeyHash,
        /// The decoded request, if it is simple enough that the head need not be parsed again.
        plain: Option<PlainRequest>,
        /// Whether the connection stays open after the response.
        is_keep_alive: bool,
        /// Whether the client is authorized to send this request.
        access: Result<(), AccessError>,
    },
    HttpRejected(Refusal),
    /// The control plane serves the connection from this request on.
    HandOver,
    /// The client waits for `100 Continue` before it sends the body.
    HttpContinue,
    Memcache {
        /// Index among the batch's memcached requests.
        number: usize,
        /// Slot and hash of the key, if the request may take a fast path.
        key: Option<KeyHash>,
        /// The session's namespace when the request was decoded.
        namespace: NamespaceId,
        is_write: bool,
    },
}

impl Request {
    /// Returns whether the request can authenticate the client, which changes the limits for
    /// decoding its later requests.
    fn may_authenticate(&self) -> bool {
        matches!(
            self.kind,
            RequestKind::Resp { command: Some(CommandId::Auth | CommandId::Hello), .. }
        )
    }

    /// Returns the slot and hash of the first key.
    fn key(&self) -> Option<KeyHash> {
        match &self.kind {
            RequestKind::Resp { key, .. } | RequestKind::Memcache { key, .. } => *key,
            RequestKind::Http { key, .. } => Some(*key),
            RequestKind::RespInvalid(_)
            | RequestKind::HttpRejected(_)
            | RequestKind::HandOver
            | RequestKind::HttpContinue => None,
        }
    }

    #[inline]
    fn is_get(&self) -> bool {
        matches!(self.kind, RequestKind::Resp { command: Some(CommandId::Get), .. })
    }

    /// Creates a request whose bytes begin at offset `start` of the input buffer.
    #[inline(always)]
    fn new(start: usize, kind: RequestKind) -> Self {
        let location = match &kind {
            RequestKind::Resp { key, namespace, command, .. } => {
                let may_write = *command != Some(CommandId::Get);
                key.map(|at| KeyLocation::new(*namespace, at, may_write))
            }
            RequestKind::Memcache { key, namespace, is_write, .. } => {
                key.map(|at| KeyLocation::new(*namespace, at, *is_write))
            }
            RequestKind::Http { key, plain, .. } => {
                let (namespace, may_write) = match plain {
                    None => (NamespaceId::DEFAULT, true),
                    Some(plain) => {
                        (plain.namespace, !matches!(plain.method, Method::Get | Method::Head))
                    }
                };
                Some(KeyLocation::new(namespace, *key, may_write))
            }
            RequestKind::RespInvalid(_)
            | RequestKind::HttpRejected(_)
            | RequestKind::HandOver
            | RequestKind::HttpContinue => None,
        };
        Self { location, start, kind, has_tag: false }
    }
}

/// The part of a batch's output that goes to one connection.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionOutput<'a> {
    /// Index of the connection.
    pub connection: usize,
    /// Start offset in the output buffer.
    pub from: usize,
    /// End offset in the output buffer, exclusive.
    pub to: usize,
    /// Large values to insert within that range.
    pub inserts: &'a [Insert],
}

#[derive(Clone, Debug)]
struct OutputRange {
    connection: usize,
    bytes: Range<usize>,
    inserts: Range<usize>,
}

impl RequestBatch {
    /// Creates an empty batch for worker `worker`. Allocates a 1 MiB input buffer.
    #[must_use]
    pub fn new(node: &NodeState, worker: usize) -> Self {
        // A replaced metadata log can give out an incarnation twice. The later process then still
        // starts beyond the numbers of the earlier one.
        let number_next = (1 << 32) + (node.started.unix_micros << 8);
        Self {
            input: vec![0; INPUT_LEN],
            input_len: 0,
            ranges: Vec::new(),
            requests: Vec::new(),
            memcache: Vec::new(),
            envelope: None,
            reads: Vec::new(),
            output_ranges: Vec::new(),
            output: Output::default(),
            work: 0,
            progress: Arc::default(),
            inline: Vec::new(),
            counts: Counts::default(),
            value_len_max: node.geometry.value_len_max,
            tag: None,
            worker,
            waiting: Vec::new(),
            released_end: OutputPosition::default(),
            number_next,
            settlement: Settlement::new(number_next),
            coordinator: Coordinator::default(),
            dirty: ShardSet::default(),
            held_requests: Vec::new(),
            sampler: Sampler::new(&node.load, worker, worker < node.workers),
            users_generation: 0,
            is_awaiting_users: false,
            is_restoring: false,
            counts_writes: false,
            latency: LatencySamples::default(),
            hot_keys: HotKeyCache::default(),
            undelivered: Undelivered::default(),
            queue_pool: QueuePool::default(),
            peers: PeerBatch::default(),
        }
    }

    /// Makes every long request increment `progress` when it ends, so that another thread can tell
    /// a batch of many such requests from one that hangs.
    #[must_use]
    pub fn with_progress(self, progress: Arc<AtomicU64>) -> Self {
        Self { progress, ..self }
    }

    /// Resets the buffers for a new batch.
    pub fn begin(&mut self) {
        self.input_len = 0;
        self.ranges.clear();
        self.requests.clear();
        self.memcache.clear();
        self.reads.clear();
        self.output_ranges.clear();
        self.output.clear();
        self.work = 0;
        self.inline.clear();
        if self.input.len() > INPUT_LEN {
            self.input.truncate(INPUT_LEN);
            self.input.shrink_to_fit();
        }
    }

    /// Returns whether the batch has capacity to read another connection.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.requests.len() < BATCH_REQUESTS_MAX
            && self.input_len + SHARED_LEFTOVER_MAX + READ_LEN <= INPUT_LEN
    }

    /// Returns the buffer for the next read of `session`. It is either the pages of a large value
    /// that is being received, or a part of the input buffer that leaves space for the session's
    /// unexecuted bytes.
    pub fn read_buffer<'s>(&'s mut self, session: &'s mut Session) -> &'s mut [u8] {
        let is_separate = session.missing_len > 0 || session.awaits_value();
        if let Some(incoming) = &mut session.incoming
            && let Some(spare) = incoming.spare()
        {
            return spare;
        }
        let from = self.input_len + if is_separate { 0 } else { session.leftover.len() };
        if from + READ_LEN > self.input.len() {
            self.input.resize(from + READ_LEN, 0);
        }
        &mut self.input[from..from + READ_LEN]
    }

    /// Records that `len` bytes were read into [`RequestBatch::read_buffer`], and decodes all
    /// complete requests.
    pub fn received(
        &mut self,
        node: &NodeState,
        connection: usize,
        session: &mut Session,
        len: usize,
    ) {
        self.counts.add(Counter::BytesIn, len as u64);
        session.add_totals(len, 0);
        if session.disposition != Disposition::Open {
            // The connection only waits for its last replies. Any remaining input belongs to the
            // control plane.
            session.is_paused = false;
            return self.push_empty_read(connection);
        }
        let start = self.input_len;
        let is_fresh =
            session.leftover.is_empty() && session.missing_len == 0 && session.incoming.is_none();
        let end = if is_fresh { Some(start + len) } else { self.prepend_leftover(session, len) };
        match end {
            Some(end) => self.decode(node, connection, session, end),
            None => self.push_empty_read(connection),
        }
    }

    /// Decodes the new input of `session`, which ends at offset `end`.
    #[inline(always)]
    fn decode(
        &mut self,
        node: &NodeState,
        connection: usize,
        session: &mut Session,
        mut end: usize,
    ) {
        let start = std::mem::replace(&mut self.input_len, end);
        session.has_work = false;
        session.is_paused = false;
        let first = self.requests.len();
        let decoded = match &mut session.protocol {
            ProtocolState::Resp(resp) if resp.memcache.is_some() => {
                let (decoded, has_more) = self.decode_memcache(node, resp, start..end);
                session.has_work = has_more;
                decoded
            }
            ProtocolState::Resp(resp) => {
                let limits = resp.limits(VALUE_LEN_CEILING);
                let decoded = decode_resp(self, node, resp, limits, start..end);
                session.has_work = !resp.is_authenticated
                    && decoded < end
                    && self.requests[first..].last().is_some_and(Request::may_authenticate);
                decoded
            }
            ProtocolState::Http(http) => {
                let is_body_streamed = session.incoming.is_some();
                let decoded = decode_http(self, node, http, start..end, is_body_streamed);
                let is_leaving = node.process.is_leaving.load(Ordering::Relaxed);
                if is_leaving && decoded == end && session.forwarded.is_none() {
                    end = close_after_last_request(self, node, http, first, is_body_streamed);
                    end
                } else {
                    decoded
                }
            }
        };
        self.reads.push(ConnectionInput {
            connection,
            bytes: start..end,
            requests: first..self.requests.len(),
            decoded,
        });
    }

    /// Places the unexecuted bytes of `session` in front of the `len` new bytes, at the end of the
    /// input buffer. Returns the end offset of the result, or `None` if more input is needed before
    /// decoding.
    fn prepend_leftover(&mut self, session: &mut Session, mut len: usize) -> Option<usize> {
        let start = self.input_len;
        if session.missing_len > 0 {
            session.leftover.extend_from_slice(&self.input[start..start + len]);
            session.missing_len = session.missing_len.saturating_sub(len);
            if session.missing_len == 0 {
                session.missing_len = still_missing_len(session, self.value_len_max);
            }
            if session.missing_len > 0 {
                return None;
            }
            len = 0;
        }
        // Bytes that follow the large value are appended to the retained start of its request.
        let mut unread = start..start + len;
        if let Some(incoming) = &mut session.incoming
            && !incoming.is_complete()
        {
            if incoming.spare().is_some() {
                incoming.advance(len);
                unread = start..start;
            } else {
                unread.start += incoming.take(&self.input[unread.clone()]);
            }
            if session.awaits_value() {
                return None;
            }
        } else {
            unread = start + session.leftover.len()..start + session.leftover.len() + len;
        }
        let from = start + session.leftover.len();
        let end = from + unread.len();
        if end > self.input.len() {
            self.input.resize(end, 0);
        }
        self.input.copy_within(unread, from);
        self.input[start..from].copy_from_slice(&session.leftover);
        // Free the buffer, so that an idle connection uses no memory for past input.
        session.leftover = Vec::new();
        Some(end)
    }

    /// Adds a connection that has no input to decode yet.
    fn push_empty_read(&mut self, connection: usize) {
        let (start, request) = (self.input_len, self.requests.len());
        let (bytes, requests) = (start..start, request..request);
        self.reads.push(ConnectionInput { connection, bytes, requests, decoded: start });
    }

    /// Caches a peer's reply if it comes with a hot-key lease. Call this before passing the reply
    /// to the session.
    fn cache_leased_reply(&mut self, ticket: Ticket, outcome: Outcome<'_>) {
        if let Outcome::Leased(micros, reply) = outcome {
            let length = Duration::from_micros(micros.into()).min(HOT_KEY_LEASE_MAX);
            self.hot_keys.insert_leased(ticket, length, reply);
        }
    }

    /// Returns the number of connections that have output, which may be empty.
    #[must_use]
    pub fn output_count(&self) -> usize {
        self.output_ranges.len()
    }

    /// Returns the output of the connection that was read at position `number`.
    ///
    /// # Panics
    ///
    /// If `number` is not less than [`RequestBatch::output_count`].
    #[must_use]
    pub fn output_of(&self, number: usize) -> ConnectionOutput<'_> {
        let reply = &self.output_ranges[number];
        ConnectionOutput {
            connection: reply.connection,
            from: reply.bytes.start,
            to: reply.bytes.end,
            inserts: &self.output.inserts[reply.inserts.clone()],
        }
    }

    /// Returns the output of the whole batch.
    #[must_use]
    pub fn output(&self) -> &Output {
        &self.output
    }
}
