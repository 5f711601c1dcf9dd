//! A simulated cluster client that sends one operation at a time, over HTTP or RESP, to whichever
//! node it is connected to.
//!
//! By default the client never retries. An operation is in doubt if it gets no reply or the cluster
//! reports it as such. After an in-doubt or rejected operation, the client moves on to the next
//! one. A client made by [`Client::with_library_policy`] instead follows
//! [`ringhold_request::client_policy`], as the client library does.

mod collections;
mod http;
mod library;
mod near_cache;
pub(super) mod resp;

use std::rc::Rc;

use ringhold_request::client_policy::{
    AttemptOutcome, Call, Lanes, ReadStamp, RetryBudget, RoutingTable,
};
use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant, Now};

use crate::cluster::client::near_cache::NearCache;
use crate::cluster::conditions::Conditions;
use crate::cluster::layouts;
use crate::cluster::node::{PORT_HTTP, PORT_RESP, PORT_RESP_CLUSTER};
use crate::cluster::worker::Protocol;
use crate::history::{CallId, Key, Layout, Operation, Outcome, Reply, Value};
use crate::machine::{Address, ConnId, HostId, Input, Machine, Output, Outputs};
use crate::time::{MILLISECOND, nanos};
use crate::workload::Workload;

/// Request timeouts. Some are shorter than the time a node holds a request, and one is long enough
/// for the node to report it as in doubt.
const TIMEOUTS: [Duration; 3] =
    [Duration::from_millis(400), Duration::from_millis(1500), Duration::from_secs(6)];
/// Interval at which a probe client abandons its current operation and starts the next.
const PROBE_PERIOD: Duration = Duration::from_millis(30);
/// Factor by which think time shrinks while the run is behind its target rate.
const CATCH_UP_FACTOR: u32 = 4;
/// A client receives one tick in this many, because it needs ticks only to detect timeouts.
const TICK_STRIDE: u32 = 10;
/// Share of long values, per mille: normally, and while memory is tight.
const LONG_PER_MILLE: [u64; 2] = [10, 400];
/// One client in this many uses the cluster view and follows `MOVED` redirects.
const CLIENTS_PER_VIEW_CLIENT: u32 = 8;
/// Maximum number of redirects followed for one operation.
const REDIRECTS_MAX: u32 = 5;
/// One operation in this many reconnects to a random node.
const OPERATIONS_PER_RECONNECT: u64 = 20;
/// Delay before connecting to another node after a failed connection attempt.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// Maximum time that the holder of a fill lease takes to load the value, in nanoseconds.
const LOAD_NANOS_MAX: u64 = 200 * MILLISECOND;

/// The purpose of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// Runs the general workload.
    General,
    /// Sends requests only while the run is far behind its target rate.
    Probe,
    /// Uses the database whose layout keeps changing.
    Layouts,
}

/// The way in which an operation is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestForm {
    /// A single request.
    Plain,
    /// An `MGET` that also reads missing keys of other slots.
    Padded,
    /// `MULTI`, the commands, and `EXEC`.
    Transaction,
    /// `WATCH` and `GET`, followed by a [`RequestForm::Transaction`].
    Watch,
    /// A request for a fill lease, followed by a [`RequestForm::Fill`].
    Lease,
    /// A write under the fill lease with this number.
    Fill(u64),
}

/// The meaning of a reply, independent of the protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ParsedReply {
    /// The operation was executed.
    Done(Reply),
    /// The values returned by a multi-key read.
    Values(Vec<Value>),
    /// The operation may or may not have been executed.
    InDoubt,
    /// The operation was not executed.
    NotServed,
    /// Not executed: the node is out of memory.
    OutOfMemory,
    /// The key is watched and holds the expected value, so the transaction can follow.
    Watched,
    /// This client was granted the fill lease with this number.
    Leased(u64),
    /// Not executed: another client holds the fill lease, or the lease has ended.
    LeaseLost,
    /// Not executed: the key belongs to the node on this host.
    Moved(HostId),
    /// Not executed: the keys span several slots, which the cluster view forbids.
    CrossSlot,
}

impl ParsedReply {
    /// Converts a rejected or in-doubt reply to the input of the library's retry policy.
    fn failure(&self) -> Option<AttemptOutcome> {
        match self {
            Self::NotServed => Some(AttemptOutcome::Status(503)),
            Self::InDoubt => Some(AttemptOutcome::Status(504)),
            Self::Done(_)
            | Self::Values(_)
            | Self::OutOfMemory
            | Self::Watched
            | Self::Leased(_)
            | Self::LeaseLost
            | Self::Moved(_)
            | Self::CrossSlot => None,
        }
    }
}

/// The operation in flight.
#[derive(Debug)]
struct InFlight {
    call: u32,
    operation: Operation,
    version: u64,
    protocol: Protocol,
    form: RequestForm,
    deadline: Instant,
    retry_at: Option<Instant>,
    is_sent: bool,
    /// Number of redirects followed so far.
    redirects: u32,
    /// State of the library's retry policy for this operation.
    retry_state: Option<Call>,
    /// Near-cache token to store with the value that is read.
    reading: Option<ReadStamp>,
}

impl InFlight {
    /// Returns whether this is a transaction on a previously watched key.
    fn is_watched(&self) -> bool {
        self.form == RequestForm::Transaction && matches!(self.operation, Operation::Cas { .. })
    }
}

/// Returns whether a write has neither a TTL nor a cache interface, so that the default policy must
/// keep it.
fn is_persistent(operation: &Operation, protocol: Protocol) -> bool {
    match operation {
        Operation::Set(..) | Operation::Cas { .. } => protocol != Protocol::Http,
        Operation::SetMany(_) | Operation::Incr(_) => true,
        Operation::SetFor(..)
        | Operation::Get(_)
        | Operation::GetMany(_)
        | Operation::Delete(_) => false,
    }
}

/// The state machine of a simulated client.
#[derive(Debug)]
pub struct Client {
    prng: Prng,
    source: Workload,
    nodes: u32,
    think: Duration,
    timeout: Duration,
    conditions: Rc<Conditions>,
    role: Role,
    /// Preferred protocol for operations that both HTTP and RESP support.
    preferred_protocol: Protocol,
    /// RESP mode: plain or cluster view.
    resp: Protocol,
    /// Node for the next connection, if a redirect or the routing table chose one.
    next_host: Option<HostId>,
    /// Node of the current connection.
    host: HostId,
    /// Routing table and retry budget, if the client follows the library's policy.
    library: Option<(RoutingTable, RetryBudget)>,
    lanes: Box<Lanes>,
    /// Index among the clients.
    number: u32,
    /// Near cache, if the client has one.
    near_cache: Option<NearCache>,
    conn: Option<(ConnId, Protocol)>,
    is_open: bool,
    conn_next: u32,
    stream: Vec<u8>,
    calls: u32,
    current: Option<InFlight>,
    next_at: Instant,
}

impl Client {
    /// Creates client `number` for a cluster of `nodes` nodes. It runs the operations from `source`
    /// with a mean pause of `think`.
    #[must_use]
    pub fn new(
        number: u32,
        seed: u64,
        source: Workload,
        nodes: u32,
        think: Duration,
        conditions: Rc<Conditions>,
    ) -> Self {
        Self {
            conditions,
            role: Role::General,
            prng: Prng::new(seed),
            source,
            nodes,
            think,
            timeout: TIMEOUTS[number as usize % TIMEOUTS.len()],
            preferred_protocol: if number % 2 == 1 { Protocol::Resp } else { Protocol::Http },
            resp: if number % CLIENTS_PER_VIEW_CLIENT == 1 {
                Protocol::View
            } else {
                Protocol::Resp
            },
            next_host: None,
            host: HostId(0),
            library: None,
            lanes: Box::default(),
            number,
            near_cache: None,
            conn: None,
            is_open: false,
            conn_next: 0,
            stream: Vec::new(),
            calls: 0,
            current: None,
            next_at: Instant::default(),
        }
    }

    /// Turns this client into a probe; see [`Conditions`].
    #[must_use]
    pub(crate) fn into_probe(self) -> Self {
        Self { role: Role::Probe, timeout: PROBE_PERIOD, ..self }
    }

    /// Makes this client use only the key of [`layouts`], over plain RESP.
    #[must_use]
    pub(crate) fn into_layout_client(self) -> Self {
        Self {
            role: Role::Layouts,
            preferred_protocol: Protocol::Resp,
            resp: Protocol::Resp,
            ..self
        }
    }

    fn tick(&mut self, now: Instant, out: &mut Outputs) {
        if let Some(near_cache) = &mut self.near_cache {
            near_cache.tick(now, &mut self.conn_next, out);
        }
        let Some(current) = &mut self.current else {
            let is_needed = self.role != Role::Probe || self.conditions.needs_probes();
            let gives_way =
                self.has_collections() && self.conditions.pipelines.borrow().is_timing();
            if now >= self.next_at && is_needed && !gives_way {
                self.begin(now, out);
            }
            return;
        };
        if now >= current.deadline {
            let outcome = if current.is_sent { Outcome::Unknown } else { Outcome::NotApplied };
            self.disconnect(out);
            self.finish(now, outcome, out);
        } else if current.retry_at.is_some_and(|at| now >= at) {
            current.retry_at = None;
            self.attempt(out);
        }
    }

    fn begin(&mut self, now: Instant, out: &mut Outputs) {
        if self.role == Role::Probe {
            self.next_at = now.after(PROBE_PERIOD);
            out.push(Output::WakeAt(self.next_at));
        }
        let are_long = self.conditions.is_tight.get() || self.conditions.is_heavy.get();
        let has_collections = self.has_collections();
        self.source.set_long(if has_collections {
            0
        } else {
            LONG_PER_MILLE[usize::from(are_long)]
        });
        let (mut operation, version) = self.next_operation();
        if let (Some(near_cache), Operation::Get(key)) = (&mut self.near_cache, &mut operation) {
            *key = near_cache.cached_key(*key);
            if near_cache.try_serve(*key, now, out) {
                return self.think(now, out);
            }
        }
        let reading = self.begin_near(&operation, now);
        let protocol = match operation {
            _ if has_collections => Protocol::Resp,
            Operation::GetMany(_) | Operation::SetMany(_) => Protocol::Resp,
            // Fill leases and version comparison use HTTP. `WATCH` uses RESP.
            Operation::Cas { expected: Value::ABSENT, .. } => Protocol::Http,
            Operation::Cas { .. } if version > 0 => Protocol::Http,
            Operation::Cas { .. } => Protocol::Resp,
            Operation::Get(_)
            | Operation::Set(..)
            | Operation::SetFor(..)
            | Operation::Delete(_)
            | Operation::Incr(_) => self.preferred_protocol,
        };
        let protocol = if protocol == Protocol::Http { protocol } else { self.resp };
        let form = self.choose_form(&operation, protocol);
        let call = self.calls;
        self.calls += 1;
        out.push(Output::Invoked { call: CallId(call), operation: operation.clone() });
        if self.conditions.has_default_policy.get() && is_persistent(&operation, protocol) {
            out.push(Output::Protected { call: CallId(call) });
        }
        let deadline = now.after(self.timeout);
        let uses_policy = self.library.is_some() && form == RequestForm::Plain;
        self.current = Some(InFlight {
            reading,
            retry_state: uses_policy.then(|| self.library_call(&operation, protocol)),
            call,
            operation,
            version,
            protocol,
            form,
            deadline,
            retry_at: None,
            is_sent: false,
            redirects: 0,
        });
        if self.prng.chance(1, OPERATIONS_PER_RECONNECT)
            || self.conn.is_some_and(|conn| conn.1 != protocol)
        {
            self.disconnect(out);
        }
        self.route(out);
        self.attempt(out);
    }

    /// Returns the next operation and, for a `Cas`, the expected version.
    fn next_operation(&mut self) -> (Operation, u64) {
        if self.role == Role::Layouts {
            return (layouts::operation(self.number, self.calls), 0);
        }
        let (operation, version) = self.source.next_operation();
        match self.conditions.layout.get() {
            Layout::Sharded => (operation, version),
            Layout::Single if self.conditions.has_become_single.get() => {
                (self.source.spread(operation), version)
            }
            // The operations of a `single` namespace begin once it has that layout.
            Layout::Single => (Operation::Get(Key(key_of(&operation))), 0),
        }
    }

    fn has_collections(&self) -> bool {
        self.conditions.has_collections.get() && self.role != Role::Layouts
    }

    /// Returns whether the keys are in several slots, so that one script cannot use them all.
    fn spans_slots(&self, operation: &Operation) -> bool {
        self.conditions.layout.get() == Layout::Sharded && operation.spans_groups()
    }

    /// Notifies the near cache that an operation starts.
    fn begin_near(&self, operation: &Operation, now: Instant) -> Option<ReadStamp> {
        let near_cache = self.near_cache.as_ref()?;
        if let Operation::Get(key) = operation {
            return Some(near_cache.read(*key, now));
        }
        operation.keys().filter(|_| operation.is_write()).for_each(|key| near_cache.write(key));
        None
    }

    /// Notifies the near cache that an operation has finished.
    fn end_near(&mut self, current: &InFlight, outcome: Outcome) {
        let Some(near_cache) = &mut self.near_cache else { return };
        match (&current.operation, outcome, current.reading) {
            (Operation::Get(key), Outcome::Done(reply), Some(reading)) => {
                near_cache.insert(*key, reply.value, CallId(current.call), reading);
            }
            (Operation::Get(_) | Operation::GetMany(_), ..) => {}
            _ => current.operation.keys().for_each(|key| near_cache.write(key)),
        }
    }

    /// Sends the request, or opens a connection first if there is none.
    fn attempt(&mut self, out: &mut Outputs) {
        let has_collections = self.has_collections();
        let Some(current) = &mut self.current else { return };
        let Some((conn, _)) = self.conn else {
            let conn = ConnId(self.conn_next);
            self.conn_next += 1;
            self.conn = Some((conn, current.protocol));
            self.is_open = false;
            self.stream.clear();
            let any = HostId(u32::try_from(self.prng.below(u64::from(self.nodes))).unwrap_or(0));
            let host = self.next_host.take().unwrap_or(any);
            self.host = host;
            let port = match current.protocol {
                Protocol::Http => PORT_HTTP,
                Protocol::Resp => PORT_RESP,
                Protocol::View => PORT_RESP_CLUSTER,
            };
            return out.connect(conn, Address { host, port });
        };
        if self.is_open && !current.is_sent {
            current.is_sent = true;
            let mut bytes = out.buffer();
            match current.protocol {
                _ if has_collections => {
                    collections::request(&current.operation, current.form, &mut bytes);
                }
                Protocol::Http => {
                    http::request(&current.operation, current.form, current.version, &mut bytes);
                }
                Protocol::Resp | Protocol::View => {
                    resp::request(&current.operation, current.form, &mut bytes);
                }
            }
            match (current.retry_state.as_ref().and_then(Call::tag), current.protocol) {
                (Some(tag), Protocol::Http) => tag.add_header(&mut bytes, 0),
                (Some(tag), Protocol::Resp | Protocol::View) => tag.wrap_command(&mut bytes, 0),
                (None, _) => {}
            }
            out.send(conn, bytes);
        }
    }

    fn choose_form(&mut self, operation: &Operation, protocol: Protocol) -> RequestForm {
        let has_collections = self.has_collections();
        if matches!(operation, Operation::Cas { expected: Value::ABSENT, .. }) {
            RequestForm::Lease
        } else if matches!(operation, Operation::Cas { .. }) && protocol != Protocol::Http {
            RequestForm::Watch
        } else if matches!(operation, Operation::SetMany(_))
            && (self.prng.chance(1, 2) || has_collections && self.spans_slots(operation))
        {
            RequestForm::Transaction
        } else if matches!(operation, Operation::GetMany(_))
            && protocol == Protocol::Resp
            && !has_collections
            && self.calls.is_multiple_of(3)
        {
            RequestForm::Padded
        } else {
            RequestForm::Plain
        }
    }

    fn disconnect(&mut self, out: &mut Outputs) {
        if let Some((conn, _)) = self.conn.take() {
            out.push(Output::Close(conn));
        }
        self.is_open = false;
    }

    fn on_disconnect(&mut self, conn: ConnId, now: Instant, out: &mut Outputs) {
        if self.conn.is_none_or(|(own, _)| own != conn) {
            return;
        }
        self.conn = None;
        self.is_open = false;
        let is_sent = self.current.as_ref().is_some_and(|current| current.is_sent);
        if self.apply_retry_policy(
            if is_sent { AttemptOutcome::NoResponse } else { AttemptOutcome::NotSent },
            now,
            out,
        ) {
            return;
        }
        match &mut self.current {
            Some(current) if current.is_sent => self.finish(now, Outcome::Unknown, out),
            Some(current) => {
                let at = now.after(RETRY_DELAY);
                current.retry_at = Some(at);
                out.push(Output::WakeAt(at));
            }
            None => {}
        }
    }

    /// Handles the reply once it is complete.
    fn received(&mut self, now: Instant, out: &mut Outputs) {
        let Some(current) = &mut self.current else { return };
        let parsed = match current.protocol {
            Protocol::Http => {
                http::parse_response(&current.operation, current.form, &mut self.stream)
            }
            Protocol::Resp | Protocol::View => {
                resp::parse_reply(&current.operation, current.form, &mut self.stream)
            }
        };
        let Some(parsed) = parsed else { return };
        if matches!(parsed, ParsedReply::InDoubt) {
            out.cover("cluster.in-doubt");
        }
        if parsed.failure().is_some_and(|failure| self.apply_retry_policy(failure, now, out)) {
            return;
        }
        self.handle_reply(parsed, now, out);
    }

    /// Finishes the operation, or continues with its next request.
    fn handle_reply(&mut self, parsed: ParsedReply, now: Instant, out: &mut Outputs) {
        let Some(current) = &mut self.current else { return };
        let was_watching = current.form == RequestForm::Watch;
        let layout = self.conditions.layout.get();
        let outcome = match parsed {
            ParsedReply::Watched => {
                current.form = RequestForm::Transaction;
                current.is_sent = false;
                return self.attempt(out);
            }
            ParsedReply::Leased(lease) => {
                current.form = RequestForm::Fill(lease);
                current.is_sent = false;
                let found = Duration::from_nanos(self.prng.below(LOAD_NANOS_MAX));
                current.retry_at = Some(now.after(found));
                return out.push(Output::WakeAt(now.after(found)));
            }
            // A `WATCH` does not carry over to another node, so a watched transaction is not
            // redirected.
            ParsedReply::Moved(host)
                if current.redirects < REDIRECTS_MAX && !current.is_watched() =>
            {
                out.cover("cluster.moved");
                current.redirects += 1;
                current.is_sent = false;
                self.next_host = Some(host);
                self.disconnect(out);
                return self.attempt(out);
            }
            ParsedReply::Moved(_) => Outcome::NotApplied,
            ParsedReply::CrossSlot => {
                assert!(
                    layout == Layout::Sharded && current.operation.spans_groups(),
                    "CROSSSLOT for an operation in a single slot"
                );
                out.cover("cluster.cross-slot");
                Outcome::NotApplied
            }
            ParsedReply::LeaseLost => {
                out.cover("cluster.lease-lost");
                Outcome::NotApplied
            }
            ParsedReply::Done(reply) => {
                cover(&current.operation, current.form, layout, &reply, out);
                self.source.record_reply(&current.operation, &reply);
                Outcome::Done(reply)
            }
            ParsedReply::Values(values) => {
                out.cover("cluster.read-many");
                if current.operation.spans_groups() {
                    out.cover("single.read-across-groups");
                }
                out.push(Output::ValuesRead { call: CallId(current.call), values });
                Outcome::Done(reply(0, 0, true))
            }
            ParsedReply::InDoubt => Outcome::Unknown,
            ParsedReply::NotServed => {
                out.cover("cluster.not-served");
                Outcome::NotApplied
            }
            ParsedReply::OutOfMemory => {
                out.cover("cluster.out-of-memory");
                Outcome::NotApplied
            }
        };
        if was_watching {
            // Closing the connection clears the `WATCH`.
            self.disconnect(out);
        }
        self.finish(now, outcome, out);
    }

    fn finish(&mut self, now: Instant, outcome: Outcome, out: &mut Outputs) {
        let Some(mut current) = self.current.take() else { return };
        let outcome = match (&mut current.retry_state, outcome) {
            (Some(call), Outcome::Done(_)) => {
                call.release(&self.lanes);
                outcome
            }
            (Some(call), Outcome::NotApplied) if call.is_in_doubt() => Outcome::Unknown,
            _ => outcome,
        };
        self.end_near(&current, outcome);
        out.push(Output::Returned { call: CallId(current.call), outcome });
        self.think(now, out);
    }

    /// Schedules the next operation after a random think time.
    fn think(&mut self, now: Instant, out: &mut Outputs) {
        if self.role != Role::Probe {
            let mean =
                if self.conditions.is_behind() { self.think / CATCH_UP_FACTOR } else { self.think };
            self.next_at = now.after(Duration::from_nanos(self.prng.below(1 + 2 * nanos(mean))));
        }
        out.push(Output::WakeAt(self.next_at));
    }
}

impl Machine for Client {
    fn tick_stride(&self) -> u32 {
        if self.near_cache.is_some() { 1 } else { TICK_STRIDE }
    }

    fn step(&mut self, now: Now, input: Input<'_>, out: &mut Outputs) {
        let now = now.instant;
        if self.near_cache.as_mut().is_some_and(|near_cache| near_cache.step(now, &input, out)) {
            return;
        }
        let is_own = |conn| self.conn.is_some_and(|(own, _)| own == conn);
        match input {
            Input::Tick => self.tick(now, out),
            Input::Opened(conn) if is_own(conn) => {
                self.is_open = true;
                self.attempt(out);
            }
            Input::Refused(conn) | Input::Closed(conn) => self.on_disconnect(conn, now, out),
            Input::Received { conn, bytes } if is_own(conn) => {
                self.stream.extend_from_slice(bytes);
                self.received(now, out);
            }
            Input::Start
            | Input::Opened(_)
            | Input::Accepted { .. }
            | Input::Received { .. }
            | Input::Synced(_)
            | Input::DiskFailed(_)
            | Input::Contents { .. } => {}
        }
    }
}

/// Returns the first key of an operation.
fn key_of(operation: &Operation) -> u32 {
    operation.keys().next().expect("an operation has a key").0
}

/// Builds the result of an executed operation. `version` is 0 if the reply had none.
fn done(value: u64, version: u64, is_applied: bool) -> ParsedReply {
    ParsedReply::Done(reply(value, version, is_applied))
}

fn reply(value: u64, version: u64, is_applied: bool) -> Reply {
    // Replies do not carry the generation. The history records slot resets separately.
    Reply { value: Value(value), is_applied, version, generation: 1 }
}

/// Encodes a value as its number followed by padding.
fn encode_value(value: Value) -> String {
    format!("{}{}", value.0, ".".repeat(value.padding_len()))
}

/// Decodes the number of a value that was read.
///
/// # Panics
///
/// Panics if the value is corrupt or truncated.
fn decode_value(text: &str) -> u64 {
    let (digits, padding) = text.split_at(text.find('.').unwrap_or(text.len()));
    let is_uniform = padding.is_empty() || padding[1..] == padding[..padding.len() - 1];
    assert!(is_uniform, "the padding of a value is corrupt");
    let number = digits.parse().expect("a value starts with a number");
    assert_eq!(padding.len(), Value(number).padding_len(), "a value has the wrong length");
    number
}

/// Records coverage events for an executed operation.
fn cover(
    operation: &Operation,
    form: RequestForm,
    layout: Layout,
    reply: &Reply,
    out: &mut Outputs,
) {
    if *operation == Operation::Get(layouts::KEY) && reply.value != Value::ABSENT {
        out.cover("layout.read-back");
    }
    if reply.value.padding_len() > 0 {
        out.cover("cluster.long-value");
    }
    if matches!(form, RequestForm::Fill(_)) {
        out.cover("cluster.filled");
    }
    if form == RequestForm::Transaction {
        let is_watched = matches!(operation, Operation::Cas { .. });
        out.cover(if is_watched { "cluster.watched" } else { "cluster.transaction" });
    }
    if operation.spans_groups() {
        out.cover(match (layout, form) {
            (Layout::Sharded, _) => "cluster.many-slots",
            (Layout::Single, RequestForm::Transaction) => "single.transaction-across-groups",
            (Layout::Single, _) => "single.write-across-groups",
        });
    }
}
