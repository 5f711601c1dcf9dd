//! Executes key requests with the same code that the workers use.
//!
//! A request that arrives through the control plane, or from within this process, is encoded in the
//! plain form that workers parse and executed in a request batch. Its response is then parsed back.
//! The behavior of the key routes is therefore defined in one place.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::{
    AUTHORIZATION, CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderName,
    HeaderValue, IF_MATCH, IF_NONE_MATCH, ORIGIN,
};
use hyper::http::request::Parts;
use hyper::{Response, StatusCode};
use parking_lot::Mutex;
use ringhold_cluster::replication::Ticket;
use ringhold_node::buffer_budget::BufferBudget;
use ringhold_node::client_registry::ClientRecord;
use ringhold_node::dispatch::{RequestBatch, Sessions};
use ringhold_node::forward_frame::{Frame, place_of};
use ringhold_node::output::Insert;
use ringhold_node::session::large_value::Body;
use ringhold_node::session::{Progress, Session};
use ringhold_types::id::NamespaceId;
use ringhold_types::time::Now;
use ringhold_wire::http::encode::Head;
use ringhold_wire::http::response::{Asked, Decoder};
use ringhold_wire::resp::command::command;

use super::routes::{Reply, State};
use super::server::body::Answer;
use super::server::long_uri;
use crate::clock::{Clock, SharedClock};
use crate::shared::Shared;
use crate::worker::mailbox::{Mail, Mailbox};

/// Request headers that affect key requests.
const FIELDS: [HeaderName; 8] = [
    AUTHORIZATION,
    CONTENT_ENCODING,
    CONTENT_TYPE,
    ORIGIN,
    IF_MATCH,
    IF_NONE_MATCH,
    HeaderName::from_static("ringhold-fill-lease"),
    HeaderName::from_static("ringhold-ttl"),
];

/// Polling interval while waiting for all in-flight requests to finish.
const LOOK_AGAIN: Duration = Duration::from_millis(10);
/// Maximum interval between checks of a waiting request, even if no event arrives.
const CARE_EVERY: Duration = Duration::from_millis(100);

/// The control plane's equivalent of a worker, with one session per request.
#[derive(Debug)]
struct Loopback {
    turn: RequestBatch,
    clock: Clock,
    desk: Desk,
}

/// The in-flight requests, indexed by session number.
#[derive(Debug, Default)]
struct Desk {
    rows: Vec<Option<Row>>,
    free: Vec<usize>,
}

#[derive(Debug)]
struct Row {
    session: Session,
    /// Waker of the task that awaits the response.
    waker: Option<Waker>,
    /// Whether an event that the session was waiting for has arrived.
    is_told: bool,
    answered: Answered,
}

/// The output of a request so far.
#[derive(Debug, Default)]
pub(crate) struct Answered {
    pub(crate) bytes: Vec<u8>,
    /// Large values in the output, each with its offset in `bytes`.
    pub(crate) large: Vec<(usize, Insert)>,
}

impl Sessions for Desk {
    fn session(&mut self, idx: usize) -> Option<&mut Session> {
        self.row(idx).map(|row| &mut row.session)
    }
}

impl Desk {
    fn row(&mut self, idx: usize) -> Option<&mut Row> {
        self.rows.get_mut(idx)?.as_mut()
    }

    fn insert(&mut self, session: Session) -> usize {
        let (waker, is_told, answered) = (None, false, Answered::default());
        let row = Some(Row { session, waker, is_told, answered });
        match self.free.pop() {
            Some(idx) => {
                self.rows[idx] = row;
                idx
            }
            None => {
                self.rows.push(row);
                self.rows.len() - 1
            }
        }
    }
}

impl Loopback {
    fn new(shared: &Shared) -> Self {
        // Use the first index after those of the workers.
        let turn = RequestBatch::new(&shared.node, shared.workers);
        Self { turn, clock: Clock::start(), desk: Desk::default() }
    }

    /// Runs one batch that feeds a prefix of `bytes` to session `idx`. Returns the number of bytes
    /// consumed.
    fn turn(&mut self, idx: usize, bytes: &[u8], shared: &Shared) -> usize {
        let Some(row) = self.desk.row(idx) else { return bytes.len() };
        row.is_told = false;
        self.turn.begin();
        let mut len = 0;
        if !bytes.is_empty() {
            let space = self.turn.space(&mut row.session);
            len = bytes.len().min(space.len());
            space[..len].copy_from_slice(&bytes[..len]);
        }
        self.turn.received(&shared.node, idx, &mut row.session, len);
        let now = self.clock.now();
        shared.shards.check_clock(&mut self.clock);
        self.turn.execute(&mut self.desk, &shared.shards, &shared.node, now);
        self.turn.tell_load(&shared.node, now);
        if let Some(row) = self.desk.row(idx) {
            let (output, answered) = (self.turn.output(), &mut row.answered);
            let start = answered.bytes.len();
            let inserts = output.inserts.iter().cloned();
            answered.large.extend(inserts.map(|insert| (start + insert.at, insert)));
            answered.bytes.extend_from_slice(&output.bytes);
        }
        // Reset the batch now, so that it does not keep this response's values alive until the next
        // request.
        self.turn.begin();
        if shared.shards.is_routed() {
            shared.shards.post.deliver();
        }
        len
    }

    /// Processes messages from other members and from the shards.
    fn take_mail(&mut self, mailbox: &Mailbox, held: &BufferBudget) {
        for mail in mailbox.take() {
            match mail {
                Mail::Released(released) => released.into_iter().for_each(|(ticket, release)| {
                    self.tell(ticket, |session, number| {
                        session.released(number, release) != Progress::Nothing
                    });
                }),
                Mail::Request { frame, .. } => {
                    if let Ok(Frame::Answer { ticket, map, outcome }) = Frame::from_bytes(&frame) {
                        self.tell(ticket, |it, number| it.answered(number, map, outcome, held));
                    }
                }
                Mail::Unsent { ticket } => self.tell(ticket, Session::unsent),
                Mail::Lost { to } => self.tell_all(|session| session.lost(to)),
                // Only workers read peer connections.
                Mail::Inlet(_) | Mail::RequestInlet(_) => {}
                #[cfg(test)]
                Mail::Hang(_) => {}
                Mail::Retry | Mail::CloseListeners | Mail::Drain => self.tell_all(|_| true),
            }
        }
    }

    fn tell(&mut self, ticket: Ticket, tell: impl FnOnce(&mut Session, u32) -> bool) {
        let (idx, number) = place_of(ticket);
        if let Some(row) = self.desk.row(idx)
            && tell(&mut row.session, number)
        {
            row.wake();
        }
    }

    fn tell_all(&mut self, tell: impl Fn(&mut Session) -> bool) {
        for row in self.desk.rows.iter_mut().flatten() {
            if tell(&mut row.session) {
                row.wake();
            }
        }
    }
}

impl Row {
    fn wake(&mut self) {
        self.is_told = true;
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn is_waiting(&self) -> bool {
        self.session.awaits_replies() || self.session.is_paused()
    }
}

/// Executes requests that do not come through a worker. Usable from any thread; runs one batch at a
/// time.
#[derive(Debug)]
pub(crate) struct Local {
    pub(crate) shared: Arc<Shared>,
    /// Clock for callers that read a shard outside a batch. It is shared so that a clock jump is
    /// detected only once.
    clock: SharedClock,
    loopback: Mutex<Loopback>,
}

impl Local {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { loopback: Mutex::new(Loopback::new(&shared)), clock: SharedClock::start(), shared }
    }

    /// Returns the time to use when reading a shard outside a batch.
    pub(crate) fn now(&self) -> Now {
        let shards = &self.shared.shards;
        let check = |clock: &mut Clock| shards.check_clock(clock);
        // A standalone node holds no leases, so a clock error cannot invalidate any.
        if shards.is_routed() { self.clock.now(check) } else { self.clock.now_unchecked(check) }
    }

    /// Processes messages from other members and from the shards.
    pub(super) fn take_mail(&self, mailbox: &Mailbox) {
        self.loopback.lock().take_mail(mailbox, &self.shared.node.held);
    }

    /// Returns the number of in-flight requests.
    pub(crate) fn under_way(&self) -> usize {
        let loopback = self.loopback.lock();
        loopback.desk.rows.len() - loopback.desk.free.len()
    }

    /// Waits until no request is in flight.
    pub(super) async fn answered(&self) {
        while self.under_way() > 0 {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Feeds one request, given in two parts, to `session`, and executes it as far as possible
    /// without waiting.
    pub(crate) fn serve(self: &Arc<Self>, session: Session, parts: [&[u8]; 2]) -> Served {
        let idx = self.loopback.lock().desk.insert(session);
        for mut rest in parts {
            while !rest.is_empty() {
                let taken = self.loopback.lock().turn(idx, rest, &self.shared);
                rest = &rest[taken..];
            }
        }
        Served { local: Arc::clone(self), idx }
    }
}

/// Handle to an in-flight request. Dropping it releases the request's resources.
#[derive(Debug)]
pub(crate) struct Served {
    local: Arc<Local>,
    idx: usize,
}

impl Drop for Served {
    fn drop(&mut self) {
        let Local { shared, loopback, .. } = &*self.local;
        let mut loopback = loopback.lock();
        if let Some(mut row) = loopback.desk.rows.get_mut(self.idx).and_then(Option::take) {
            loopback.desk.free.push(self.idx);
            drop(loopback);
            row.session.end(&shared.shards, &shared.node);
        }
    }
}

impl Served {
    /// Returns whether the response is complete.
    pub(crate) fn is_over(&self) -> bool {
        self.local.loopback.lock().desk.row(self.idx).is_none_or(|row| !row.is_waiting())
    }

    /// Waits for the complete response. Requires a tokio runtime with timers enabled.
    pub(crate) async fn end(self) -> Answered {
        while self.wait().await {
            self.local.loopback.lock().turn(self.idx, &[], &self.local.shared);
        }
        self.take()
    }

    /// Takes the output produced so far.
    pub(crate) fn take(&self) -> Answered {
        let mut loopback = self.local.loopback.lock();
        loopback.desk.row(self.idx).map(|row| std::mem::take(&mut row.answered)).unwrap_or_default()
    }

    /// Waits for an event or for the session's next timer. Returns false if the request is not
    /// waiting for anything.
    async fn wait(&self) -> bool {
        let until = {
            let mut loopback = self.local.loopback.lock();
            let now = loopback.clock.now().instant;
            let row = loopback.desk.row(self.idx).filter(|row| row.is_waiting());
            let Some(row) = row else { return false };
            row.session.care_at().map_or(CARE_EVERY, |at| at.since(now).min(CARE_EVERY))
        };
        let told = poll_fn(|context| {
            let mut loopback = self.local.loopback.lock();
            let Some(row) = loopback.desk.row(self.idx) else { return Poll::Ready(()) };
            if row.is_told {
                return Poll::Ready(());
            }
            row.waker = Some(context.waker().clone());
            Poll::Pending
        });
        drop(tokio::time::timeout(until, told).await);
        true
    }
}

impl State {
    /// Executes a key request. Returns `None` if the response cannot be parsed, which indicates a
    /// bug.
    pub(super) async fn serve(&self, parts: &Parts, body: &[u8]) -> Option<Reply> {
        let head = plain_head(parts, body.len());
        self.serve_plain(&head, body).await
    }

    /// Executes a request whose body is already in store pages. Returns `None` if the response
    /// cannot be parsed.
    pub(super) async fn serve_received(&self, parts: &Parts, body: Body) -> Option<Reply> {
        let head = plain_head(parts, body.len());
        let answered = self.local.serve(Session::http_with(body), [&head, &[]]).end().await;
        reply_of(answered, head.starts_with(b"HEAD "))
    }

    /// Executes a request that is already encoded as plain HTTP/1.1. Returns `None` if the response
    /// cannot be parsed.
    pub(super) async fn serve_plain(&self, head: &[u8], body: &[u8]) -> Option<Reply> {
        let answered = self.local.serve(Session::http(), [head, body]).end().await;
        reply_of(answered, head.starts_with(b"HEAD "))
    }

    /// Executes a command in a namespace, on all members involved, and returns its RESP2 reply.
    pub(super) async fn command(&self, namespace: NamespaceId, words: &[&[u8]]) -> Vec<u8> {
        let now = self.now().unix();
        let record = ClientRecord::new(0, "control:0".into(), "control:0".into(), now);
        let session = Session::of_node(Arc::new(record), namespace);
        let mut bytes = Vec::new();
        command(&mut bytes, words);
        self.local.serve(session, [&bytes, &[]]).end().await.bytes
    }
}

/// Parses a request's output into a hyper response.
fn reply_of(Answered { bytes, large }: Answered, is_head: bool) -> Option<Reply> {
    let asked = if is_head { Asked::Head } else { Asked::Other };
    let read = Decoder::new().decode(&bytes, asked).ok().flatten()?;
    let mut response = Response::new(Answer::default());
    *response.status_mut() = StatusCode::from_u16(read.status).ok()?;
    let mut is_sound = true;
    let fields = read.fields(|name, value| {
        let name = HeaderName::from_bytes(name.as_bytes());
        let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(value)) else {
            is_sound = false;
            return;
        };
        if name != CONNECTION && (name != CONTENT_LENGTH || is_head) {
            response.headers_mut().append(name, value);
        }
    });
    if fields.is_err() || !is_sound {
        return None;
    }
    let head_len = read.bytes.len();
    let answered = Bytes::from(bytes);
    let mut at = head_len;
    for (place, insert) in large {
        response.body_mut().push(answered.slice(at..place));
        response.body_mut().push_large(insert.value, insert.start, insert.len);
        at = place;
    }
    response.body_mut().push(answered.slice(at..));
    Some(response)
}

/// Returns the target host. The authority in the request line, or the HTTP/2 `:authority`, takes
/// precedence over `Host` (RFC 9112, 3.2.2).
pub(super) fn host_of(parts: &Parts) -> Option<&[u8]> {
    let authority = parts.uri.authority().map(|authority| authority.as_str().as_bytes());
    authority.or_else(|| parts.headers.get(HOST).map(HeaderValue::as_bytes))
}

/// Encodes the request head in the plain form that workers parse.
pub(super) fn plain_head(parts: &Parts, body_len: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut head = Head::request(&mut bytes, parts.method.as_str(), long_uri::target(parts));
    head.number("content-length", u64::try_from(body_len).unwrap_or(u64::MAX));
    head.field("host", host_of(parts).unwrap_or_default());
    for name in FIELDS {
        for value in parts.headers.get_all(&name) {
            head.field(name.as_str(), value.as_bytes());
        }
    }
    head.end();
    bytes
}
