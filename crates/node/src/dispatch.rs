//! One turn of a worker: the requests of many connections, three passes at a time.
//!
//! The worker reads each ready connection into the turn's one input buffer ([`RequestBatch::space`], [`RequestBatch::received`]),
//! which decodes every complete request. [`RequestBatch::execute`] then goes over the requests in blocks: the memory that a
//! block's keys live in is fetched for all of them at once, so that the misses overlap, and the requests are executed
//! in their order. Their answers stand one after another in one output, which the worker sends
//! ([`RequestBatch::answer`]).
//!
//! Bounds: a connection is read at most [`READ_LEN`] bytes a turn; it is answered at most `ANSWER_LEN_MAX` bytes and
//! one more request's answer, the rest of its requests waits until that has been sent. So it does after long requests.

mod backpressure;
mod decode;
mod execute;
mod forward;
pub mod forwarded;
mod hot_key_cache;
mod keyless;
mod measure;
mod multi_step;
mod peer_backpressure;
pub mod prefetch;
mod route;

use std::ops::Range;
use std::sync::atomic::Ordering;

use ringhold_cluster::replication::Ticket;
use ringhold_cluster::timing::HOT_KEY_LEASE_MAX;
use ringhold_store::hash::KeyHash;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::VALUE_LEN_CEILING;
use ringhold_types::slot::Slot;
use ringhold_types::time::Duration;
use ringhold_wire::http::decode::{Method, Plain, Refusal};
use ringhold_wire::resp::decode::DecodeError;
use ringhold_wire::resp::table::CommandId;

use crate::dispatch::prefetch::{Place, ShardSet};
use crate::forward_frame::Outcome;
use crate::load::Sampler;
use crate::output::{Insert, Output};
use crate::session::{Disposition, ProtocolState, Session};
use crate::state::NodeState;
use crate::stats::{Counter, Counts};
use decode::{decode_http, decode_resp, end_with_last};
use hot_key_cache::Borrowed;
use peer_backpressure::Undelivered;
use route::Waiting;

/// How much is read from a connection at once, in bytes.
pub const READ_LEN: usize = 64 * 1024;
/// The length of the input buffer, in bytes: so many full reads fit into a turn.
const INPUT_LEN: usize = 16 * READ_LEN;
/// A turn that has so many requests takes no further connection: enough for the passes to be worth it, few enough that
/// the requests, their bytes and their answers stay in the core's own cache from one pass to the next.
const TURN_REQUESTS: usize = 512;
/// A connection with more unexecuted bytes than this is read and executed apart from the others.
const SHARED_LEFTOVER_MAX: usize = 4 * READ_LEN;
/// When a connection's answers of one turn are longer, its further requests wait until they are sent.
const ANSWER_LEN_MAX: usize = 256 * 1024;

/// When the requests of a turn have touched so many bytes beside their own entries, each connection has one more such request
/// executed and its further ones wait for the next turn, so that the others are served in between.
const EFFORT_MAX: u64 = 1 << 20;

/// The worker's connections.
pub trait Sessions {
    /// The session of connection `idx`, while it exists.
    fn session(&mut self, idx: usize) -> Option<&mut Session>;
}

/// The requests and answers of one turn.
#[derive(Debug)]
pub struct RequestBatch {
    input: Vec<u8>,
    /// The bytes of `input` that are taken.
    input_len: usize,
    /// The arguments of all RESP commands, as ranges of `input`.
    ranges: Vec<Range<usize>>,
    requests: Vec<Request>,
    reads: Vec<ConnectionInput>,
    answers: Vec<Answer>,
    output: Output,
    /// What the turn's requests did beside reading and writing their own entries, in bytes touched.
    effort: u64,
    /// The words of inline commands.
    inline: Vec<u8>,
    counts: Counts,
    value_len_max: usize,
    /// Whose counters the counts are added to.
    worker: usize,
    /// Replies of the present connection that cannot leave with this turn.
    waiting: Vec<Waiting>,
    /// Up to where in the output it is certain what the present connection gets.
    handed_out: (usize, usize),
    /// The next ticket of this worker.
    ticket_next: u32,
    /// The shards that have something to tell.
    dirty: ShardSet,
    /// The slots for which requests of other members wait, and those requests' connections, the first to come first.
    held: Vec<(Slot, usize)>,
    sampler: Sampler,
    borrowed: Borrowed,
    undelivered: Undelivered,
}

/// What one connection contributed.
#[derive(Clone, Debug)]
struct ConnectionInput {
    connection: usize,
    /// Its bytes in the input.
    bytes: Range<usize>,
    /// Its requests.
    requests: Range<usize>,
    /// Where its first undecoded byte is.
    decoded: usize,
}

/// One decoded request.
#[derive(Clone, Debug)]
struct Request {
    /// Where the memory of its (first) key is.
    place: Option<Place>,
    /// Where its first byte is.
    start: usize,
    what: RequestKind,
}

#[derive(Clone, Debug)]
enum RequestKind {
    Resp {
        args: Range<usize>,
        command: Option<CommandId>,
        /// What is computed from its first key.
        key: Option<KeyHash>,
        /// The database at the time of decoding.
        namespace: NamespaceId,
        /// Whether the arguments are ranges of the inline words.
        is_inline: bool,
    },
    RespBroken(DecodeError),
    Http {
        head: Range<usize>,
        body: Range<usize>,
        key: KeyHash,
        /// What was decoded, when that is all there is to know.
        plain: Option<Plain>,
        /// Whether its connection stays.
        is_keep_alive: bool,
        /// Whether it is served to whom sent it.
        is_let_in: bool,
    },
    HttpRefused(Refusal),
    /// From here on the connection is the control plane's.
    HandOver,
    /// The client waits for leave to send the body.
    HttpContinue,
}

impl Request {
    /// Whether what its client may send changes when it succeeds.
    fn may_authenticate(&self) -> bool {
        matches!(
            self.what,
            RequestKind::Resp { command: Some(CommandId::Auth | CommandId::Hello), .. }
        )
    }

    /// What is computed from its first key.
    fn key(&self) -> Option<KeyHash> {
        match &self.what {
            RequestKind::Resp { key, .. } => *key,
            RequestKind::Http { key, .. } => Some(*key),
            RequestKind::RespBroken(_)
            | RequestKind::HttpRefused(_)
            | RequestKind::HandOver
            | RequestKind::HttpContinue => None,
        }
    }

    #[inline]
    fn is_get(&self) -> bool {
        matches!(self.what, RequestKind::Resp { command: Some(CommandId::Get), .. })
    }

    /// What the bytes from `start` on ask for.
    #[inline(always)]
    fn new(start: usize, what: RequestKind) -> Self {
        let place = match &what {
            RequestKind::Resp { key, namespace, command, .. } => {
                let may_write = *command != Some(CommandId::Get);
                key.map(|at| Place::new(*namespace, at, may_write))
            }
            RequestKind::Http { key, plain, .. } => {
                let (namespace, may_write) = match plain {
                    None => (NamespaceId::DEFAULT, true),
                    Some(plain) => {
                        (plain.namespace, !matches!(plain.method, Method::Get | Method::Head))
                    }
                };
                Some(Place::new(namespace, *key, may_write))
            }
            RequestKind::RespBroken(_)
            | RequestKind::HttpRefused(_)
            | RequestKind::HandOver
            | RequestKind::HttpContinue => None,
        };
        Self { place, start, what }
    }
}

/// What is to be sent to one connection.
#[derive(Clone, Copy, Debug)]
pub struct AnswerRef<'a> {
    /// The connection.
    pub connection: usize,
    /// Its first byte in the output.
    pub from: usize,
    /// The end of its bytes.
    pub to: usize,
    /// The large values between them.
    pub inserts: &'a [Insert],
}

#[derive(Clone, Debug)]
struct Answer {
    connection: usize,
    bytes: Range<usize>,
    inserts: Range<usize>,
}

impl RequestBatch {
    /// An empty turn of worker `worker`; it takes a megabyte for its input.
    #[must_use]
    pub fn new(node: &NodeState, worker: usize) -> Self {
        Self {
            input: vec![0; INPUT_LEN],
            input_len: 0,
            ranges: Vec::new(),
            requests: Vec::new(),
            reads: Vec::new(),
            answers: Vec::new(),
            output: Output::default(),
            effort: 0,
            inline: Vec::new(),
            counts: Counts::default(),
            value_len_max: node.geometry.value_len_max,
            worker,
            waiting: Vec::new(),
            handed_out: (0, 0),
            ticket_next: 0,
            dirty: ShardSet::default(),
            held: Vec::new(),
            sampler: Sampler::new(&node.load, worker, worker < node.workers),
            borrowed: Borrowed::default(),
            undelivered: Undelivered::default(),
        }
    }

    /// Begins a new turn.
    pub fn begin(&mut self) {
        self.input_len = 0;
        self.ranges.clear();
        self.requests.clear();
        self.reads.clear();
        self.answers.clear();
        self.output.clear();
        self.effort = 0;
        self.inline.clear();
        if self.input.len() > INPUT_LEN {
            self.input.truncate(INPUT_LEN);
            self.input.shrink_to_fit();
        }
    }

    /// Whether another connection can be read in this turn.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.requests.len() < TURN_REQUESTS
            && self.input_len + SHARED_LEFTOVER_MAX + READ_LEN <= INPUT_LEN
    }

    /// Where the next bytes of `session` go: behind its unexecuted ones, or straight into the value that comes in.
    pub fn space<'s>(&'s mut self, session: &'s mut Session) -> &'s mut [u8] {
        let is_apart = session.missing > 0 || session.awaits_value();
        if let Some(incoming) = &mut session.incoming
            && let Some(spare) = incoming.spare()
        {
            return spare;
        }
        let from = self.input_len + if is_apart { 0 } else { session.leftover.len() };
        if from + READ_LEN > self.input.len() {
            self.input.resize(from + READ_LEN, 0);
        }
        &mut self.input[from..from + READ_LEN]
    }

    /// Notes that `len` bytes were put where [`RequestBatch::space`] said, and decodes what is complete.
    pub fn received(
        &mut self,
        node: &NodeState,
        connection: usize,
        session: &mut Session,
        len: usize,
    ) {
        self.counts.add(Counter::BytesIn, len as u64);
        if session.fate != Disposition::Open {
            // Only its last replies are waited for; what is left of its bytes is the control plane's.
            session.is_paused = false;
            return self.pass(connection);
        }
        let start = self.input_len;
        let is_fresh =
            session.leftover.is_empty() && session.missing == 0 && session.incoming.is_none();
        let end = if is_fresh { Some(start + len) } else { self.join(session, len) };
        let Some(mut end) = end else { return self.pass(connection) };
        self.input_len = end;
        session.has_work = false;
        session.is_paused = false;
        let first = self.requests.len();
        let decoded = match &mut session.speaks {
            ProtocolState::Resp(resp) => {
                let limits = resp.limits(VALUE_LEN_CEILING);
                let decoded = decode_resp(self, node, resp, limits, start..end);
                session.has_work = !resp.is_authenticated
                    && decoded < end
                    && self.requests[first..].last().is_some_and(Request::may_authenticate);
                decoded
            }
            ProtocolState::Http(http) => {
                let is_body_apart = session.incoming.is_some();
                let decoded = decode_http(self, node, http, start..end, is_body_apart);
                let is_leaving = node.process.is_leaving.load(Ordering::Relaxed);
                if is_leaving && decoded == end && session.guest.is_none() {
                    end = end_with_last(self, node, http, first, is_body_apart);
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

    /// Puts what `session` has left over before the `len` bytes that came, at the end of the input; where they end then.
    /// `None`: more has to come before anything can be decoded.
    fn join(&mut self, session: &mut Session, mut len: usize) -> Option<usize> {
        let start = self.input_len;
        if session.missing > 0 {
            session.leftover.extend_from_slice(&self.input[start..start + len]);
            session.missing = session.missing.saturating_sub(len);
            if session.missing > 0 {
                return None;
            }
            len = 0;
        }
        // What is not the value's follows behind what is kept of its request.
        let mut unread = start..start + len;
        if let Some(incoming) = &mut session.incoming
            && !incoming.is_whole()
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
        // Given back, not kept: a connection between requests takes no memory for what it received before.
        session.leftover = Vec::new();
        Some(end)
    }

    /// Notes a connection of which nothing can be decoded yet.
    fn pass(&mut self, connection: usize) {
        let (start, request) = (self.input_len, self.requests.len());
        let (bytes, requests) = (start..start, request..request);
        self.reads.push(ConnectionInput { connection, bytes, requests, decoded: start });
    }

    /// Notes what another member has answered, if it may be told to others who ask the same; to be called before the session
    /// is told.
    pub fn answered(&mut self, ticket: Ticket, outcome: Outcome<'_>) {
        if let Outcome::Lent(micros, answer) = outcome {
            let length = Duration::from_micros(micros.into()).min(HOT_KEY_LEASE_MAX);
            self.borrowed.lent(ticket, length, answer);
        }
    }

    /// How many connections have an answer (which may be empty).
    #[must_use]
    pub fn answers(&self) -> usize {
        self.answers.len()
    }

    /// Answer `number`, in the order of reading.
    ///
    /// # Panics
    ///
    /// Unless `number` < [`RequestBatch::answers`].
    #[must_use]
    pub fn answer(&self, number: usize) -> AnswerRef<'_> {
        let answer = &self.answers[number];
        AnswerRef {
            connection: answer.connection,
            from: answer.bytes.start,
            to: answer.bytes.end,
            inserts: &self.output.inserts[answer.inserts.clone()],
        }
    }

    /// All answers of the turn.
    #[must_use]
    pub fn output(&self) -> &Output {
        &self.output
    }
}
