//! A simulated cluster client that sends one operation at a time, over HTTP or RESP, to whichever
//! node it is connected to.
//!
//! By default the client never retries. An operation is in doubt if it gets no reply or the cluster
//! reports it as such. After an in-doubt or rejected operation, the client moves on to the next
//! one. A client made by [`Client::of_the_library`] instead follows
//! [`ringhold_node::client_policy`], as the client library does.

mod http;
mod near;
mod resp;

use std::rc::Rc;

use ringhold_node::client_policy::{Budget, Call, Effect, Heard, Next, Reading, Table};
use ringhold_ring::owners::{NodeIdx, Owners};
use ringhold_types::prng::Prng;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Duration, Instant, Now};

use crate::cluster::client::near::Near;
use crate::cluster::conditions::Conditions;
use crate::cluster::node::{PORT_HTTP, PORT_RESP, PORT_VIEW};
use crate::cluster::slot_of;
use crate::cluster::worker::Speaks;
use crate::history::{CallId, Operation, Outcome, Reply, Value};
use crate::machine::{Address, ConnId, HostId, Input, Machine, Output, Outputs};
use crate::time::{MILLISECOND, nanos};
use crate::workload::{GROUP_LEN, Source};

/// Request timeouts. Some are shorter than the time a node holds a request, and one is long enough
/// for the node to report it as in doubt.
const PATIENCE: [Duration; 3] =
    [Duration::from_millis(400), Duration::from_millis(1500), Duration::from_secs(6)];
/// Interval at which a probe client abandons its current operation and starts the next.
const PROBE_PERIOD: Duration = Duration::from_millis(30);
/// Factor by which think time shrinks while the run is behind its target rate.
const HURRY: u32 = 4;
/// A client receives one tick in this many, because it needs ticks only to detect timeouts.
const TICK_STRIDE: u32 = 10;
/// Share of long values, per mille: normally, and while memory is tight.
const LONG_PER_MILLE: [u64; 2] = [10, 400];
/// One client in this many uses the cluster view and follows `MOVED` redirects.
const VIEWERS: u32 = 8;
/// One library client in this many has a near cache.
const KEEPERS: u32 = 7;
/// Maximum number of redirects followed for one operation.
const MOVES_MAX: u32 = 5;
/// One operation in this many reconnects to a random node.
const STRAY: u64 = 20;
/// Number of slot groups, each with its own owners, in a client's routing table.
const PLACES: u16 = 8;
/// One operation in this many replaces the client's routing table.
const REMAP: u64 = 100;
/// Delay before connecting to another node after a failed connection attempt.
const RETRY: Duration = Duration::from_millis(10);
/// Maximum time that the holder of a fill lease takes to load the value, in nanoseconds.
const FINDING_NANOS_MAX: u64 = 200 * MILLISECOND;

/// The way in which an operation is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// A single request.
    Plain,
    /// `MULTI`, the commands, and `EXEC`.
    Transaction,
    /// `WATCH` and `GET`, followed by a [`Form::Transaction`].
    Watch,
    /// A request for a fill lease, followed by a [`Form::Fill`].
    Lease,
    /// A write under the fill lease with this number.
    Fill(u64),
}

/// The meaning of a reply, independent of the protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Answer {
    /// The operation was executed.
    Done(Reply),
    /// The values returned by a multi-key read.
    Values(Vec<Value>),
    /// The operation may or may not have been executed.
    InDoubt,
    /// The operation was not executed.
    NotServed,
    /// Not executed: the node is out of memory.
    NoRoom,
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

impl Answer {
    /// Converts a rejected or in-doubt reply to the input of the library's retry policy.
    fn failure(&self) -> Option<Heard> {
        match self {
            Self::NotServed => Some(Heard::Status(503)),
            Self::InDoubt => Some(Heard::Status(504)),
            Self::Done(_)
            | Self::Values(_)
            | Self::NoRoom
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
struct Current {
    call: u32,
    operation: Operation,
    version: u64,
    speaks: Speaks,
    form: Form,
    deadline: Instant,
    retry_at: Option<Instant>,
    is_sent: bool,
    /// Number of redirects followed so far.
    moves: u32,
    /// State of the library's retry policy for this operation.
    decided: Option<Call>,
    /// Near-cache token to store with the value that is read.
    reading: Option<Reading>,
}

impl Current {
    /// Returns whether this is a transaction on a previously watched key.
    fn is_watched(&self) -> bool {
        self.form == Form::Transaction && matches!(self.operation, Operation::Cas { .. })
    }
}

/// The state machine of a simulated client.
#[derive(Debug)]
pub struct Client {
    prng: Prng,
    source: Source,
    nodes: u32,
    think: Duration,
    patience: Duration,
    conditions: Rc<Conditions>,
    /// Whether this client sends requests only while the run is far behind its target rate.
    is_probe: bool,
    /// Preferred protocol for operations that both HTTP and RESP support.
    language: Speaks,
    /// RESP mode: plain or cluster view.
    resp: Speaks,
    /// Node for the next connection, if a redirect or the routing table chose one.
    told: Option<HostId>,
    /// Node of the current connection.
    host: HostId,
    /// Routing table and retry budget, if the client follows the library's policy.
    library: Option<(Table, Budget)>,
    /// Index among the clients.
    number: u32,
    /// Near cache, if the client has one.
    near: Option<Near>,
    conn: Option<(ConnId, Speaks)>,
    is_open: bool,
    conn_next: u32,
    stream: Vec<u8>,
    calls: u32,
    current: Option<Current>,
    next_at: Instant,
}

impl Client {
    /// Creates client `number` for a cluster of `nodes` nodes. It runs the operations from `source`
    /// with a mean pause of `think`.
    #[must_use]
    pub fn new(
        seed: u64,
        source: Source,
        (number, nodes): (u32, u32),
        think: Duration,
        conditions: Rc<Conditions>,
    ) -> Self {
        Self {
            conditions,
            is_probe: false,
            prng: Prng::new(seed),
            source,
            nodes,
            think,
            patience: PATIENCE[number as usize % PATIENCE.len()],
            language: if number % 2 == 1 { Speaks::Resp } else { Speaks::Http },
            resp: if number % VIEWERS == 1 { Speaks::View } else { Speaks::Resp },
            told: None,
            host: HostId(0),
            library: None,
            number,
            near: None,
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
    pub fn into_probe(self) -> Self {
        Self { is_probe: true, patience: PROBE_PERIOD, ..self }
    }

    /// Makes this client route and retry like the client library. Some such clients also get a near
    /// cache for the last few of the `keys` keys.
    #[must_use]
    pub fn of_the_library(mut self, keys: u32) -> Self {
        let count = u16::try_from(self.nodes).expect("the node count fits in a u16");
        // Half of the clients of each protocol get a routing table.
        let is_mapped = self.number / 2 % 2 == 1;
        let table = if is_mapped { self.any_table() } else { Table::unknown(count) };
        self.library = Some((table, Budget::new()));
        self.near = self.number.is_multiple_of(KEEPERS).then(|| Near::new(self.nodes, keys));
        self
    }

    /// Generates a random routing table that may never have matched the cluster. Replies must be
    /// correct however wrong the table is.
    fn any_table(&mut self) -> Table {
        let count = u16::try_from(self.nodes).expect("the node count fits in a u16");
        let mut any_node = || {
            let node = self.prng.below(count.into());
            NodeIdx(u16::try_from(node).expect("a node index fits in a u16"))
        };
        let mut owners = || {
            let mut owners = Owners::NONE;
            owners.push(any_node());
            owners.push(any_node());
            owners
        };
        let groups: Vec<Owners> = (0..PLACES).map(|_| owners()).collect();
        let group_of = (0..SLOTS).map(|slot| slot % PLACES).collect();
        Table::new(count, groups, group_of).expect("every slot has a group")
    }

    /// Routes a new operation to the node in the routing table, if the table has one for its slot.
    fn route(&mut self, out: &mut Outputs) {
        if self.library.as_ref().is_some_and(|(table, _)| !table.owners(Slot::MIN).is_empty())
            && self.prng.chance(1, REMAP)
        {
            let table = self.any_table();
            self.library.iter_mut().for_each(|library| library.0 = table.clone());
        }
        let (Some((table, _)), Some(current)) = (&self.library, &mut self.current) else { return };
        let slot = slot_of(key_of(&current.operation));
        let Some(call) = current.decided.as_mut().filter(|_| !table.owners(slot).is_empty()) else {
            return;
        };
        let node = call.target(table, slot, |_| true).expect("the routing table has nodes");
        let host = HostId(u32::from(node.0));
        if self.conn.is_none() || self.host != host {
            self.told = Some(host);
            self.hang_up(out);
        }
    }

    /// Applies the library's retry policy to a failure. Returns false if the policy does not apply
    /// to this operation.
    fn decide(&mut self, heard: Heard, now: Instant, out: &mut Outputs) -> bool {
        let (Some((table, budget)), Some(current)) = (&self.library, &mut self.current) else {
            return false;
        };
        let Some(call) = &mut current.decided else { return false };
        let past = self.patience.saturating_sub(current.deadline.since(now));
        let node = NodeIdx(u16::try_from(self.host.0).expect("a node index fits in a u16"));
        let when = || (past, self.prng.next_u64());
        let outcome = match call.judge(heard, (node, table), when, budget) {
            Next::Again { after } => {
                out.cover("cluster.asked-again");
                let slot = slot_of(key_of(&current.operation));
                let next = call.target(table, slot, |_| true).expect("the routing table has nodes");
                self.told = Some(HostId(u32::from(next.0)));
                current.is_sent = false;
                current.retry_at = Some(now.after(after));
                out.push(Output::WakeAt(now.after(after)));
                self.hang_up(out);
                return true;
            }
            Next::Unknown => Outcome::Unknown,
            Next::NotDone => Outcome::NotApplied,
            Next::Take => unreachable!("only failures reach the retry policy"),
        };
        self.finish(now, outcome, out);
        true
    }

    fn tick(&mut self, now: Instant, out: &mut Outputs) {
        if let Some(near) = &mut self.near {
            near.tick(now, &mut self.conn_next, out);
        }
        let Some(current) = &mut self.current else {
            if now >= self.next_at && (!self.is_probe || self.conditions.needs_probes()) {
                self.begin(now, out);
            }
            return;
        };
        if now >= current.deadline {
            let outcome = if current.is_sent { Outcome::Unknown } else { Outcome::NotApplied };
            self.hang_up(out);
            self.finish(now, outcome, out);
        } else if current.retry_at.is_some_and(|at| now >= at) {
            current.retry_at = None;
            self.attempt(out);
        }
    }

    fn begin(&mut self, now: Instant, out: &mut Outputs) {
        if self.is_probe {
            self.next_at = now.after(PROBE_PERIOD);
            out.push(Output::WakeAt(self.next_at));
        }
        let are_long = self.conditions.is_tight.get() || self.conditions.is_heavy.get();
        self.source.set_long(LONG_PER_MILLE[usize::from(are_long)]);
        let (mut operation, version) = self.source.next_operation();
        if let (Some(near), Operation::Get(key)) = (&mut self.near, &mut operation) {
            *key = near.favourite(*key);
            if near.recall(*key, now, out) {
                return self.think(now, out);
            }
        }
        let reading = self.begin_near(&operation, now);
        let speaks = match operation {
            Operation::GetMany(_) | Operation::SetMany(_) => Speaks::Resp,
            // Fill leases and version comparison use HTTP. `WATCH` uses RESP.
            Operation::Cas { expected: Value::ABSENT, .. } => Speaks::Http,
            Operation::Cas { .. } if version > 0 => Speaks::Http,
            Operation::Cas { .. } => Speaks::Resp,
            Operation::Get(_)
            | Operation::Set(..)
            | Operation::SetFor(..)
            | Operation::Delete(_)
            | Operation::Incr(_) => self.language,
        };
        let speaks = if speaks == Speaks::Http { speaks } else { self.resp };
        let form = if matches!(operation, Operation::Cas { expected: Value::ABSENT, .. }) {
            Form::Lease
        } else if matches!(operation, Operation::Cas { .. }) && speaks != Speaks::Http {
            Form::Watch
        } else if matches!(operation, Operation::SetMany(_)) && self.prng.chance(1, 2) {
            Form::Transaction
        } else {
            Form::Plain
        };
        let call = self.calls;
        self.calls += 1;
        out.push(Output::Invoked { call: CallId(call), operation: operation.clone() });
        let deadline = now.after(self.patience);
        let is_decided = self.library.is_some() && form == Form::Plain;
        let effect = if operation.is_write() { Effect::Write } else { Effect::Read };
        self.current = Some(Current {
            reading,
            decided: is_decided.then(|| Call::new(effect, self.patience)),
            call,
            operation,
            version,
            speaks,
            form,
            deadline,
            retry_at: None,
            is_sent: false,
            moves: 0,
        });
        if self.prng.chance(1, STRAY) || self.conn.is_some_and(|conn| conn.1 != speaks) {
            self.hang_up(out);
        }
        self.route(out);
        self.attempt(out);
    }

    /// Notifies the near cache that an operation starts.
    fn begin_near(&self, operation: &Operation, now: Instant) -> Option<Reading> {
        let near = self.near.as_ref()?;
        if let Operation::Get(key) = operation {
            return Some(near.read(*key, now));
        }
        operation.keys().filter(|_| operation.is_write()).for_each(|key| near.write(key));
        None
    }

    /// Notifies the near cache that an operation has finished.
    fn end_near(&mut self, current: &Current, outcome: Outcome) {
        let Some(near) = &mut self.near else { return };
        match (&current.operation, outcome, current.reading) {
            (Operation::Get(key), Outcome::Done(reply), Some(reading)) => {
                near.keep(*key, reply.value, (CallId(current.call), reading));
            }
            (Operation::Get(_) | Operation::GetMany(_), ..) => {}
            _ => current.operation.keys().for_each(|key| near.write(key)),
        }
    }

    /// Sends the request, or opens a connection first if there is none.
    fn attempt(&mut self, out: &mut Outputs) {
        let Some(current) = &mut self.current else { return };
        let Some((conn, _)) = self.conn else {
            let conn = ConnId(self.conn_next);
            self.conn_next += 1;
            self.conn = Some((conn, current.speaks));
            self.is_open = false;
            self.stream.clear();
            let any = HostId(u32::try_from(self.prng.below(u64::from(self.nodes))).unwrap_or(0));
            let host = self.told.take().unwrap_or(any);
            self.host = host;
            let port = match current.speaks {
                Speaks::Http => PORT_HTTP,
                Speaks::Resp => PORT_RESP,
                Speaks::View => PORT_VIEW,
            };
            return out.connect(conn, Address { host, port });
        };
        if self.is_open && !current.is_sent {
            current.is_sent = true;
            let mut bytes = out.buffer();
            match current.speaks {
                Speaks::Http => {
                    let asked = (&current.operation, current.form, current.version);
                    http::request(asked, &mut bytes);
                }
                Speaks::Resp | Speaks::View => {
                    resp::request(&current.operation, current.form, &mut bytes);
                }
            }
            out.send(conn, bytes);
        }
    }

    fn hang_up(&mut self, out: &mut Outputs) {
        if let Some((conn, _)) = self.conn.take() {
            out.push(Output::Close(conn));
        }
        self.is_open = false;
    }

    fn lost(&mut self, conn: ConnId, now: Instant, out: &mut Outputs) {
        if self.conn.is_none_or(|(own, _)| own != conn) {
            return;
        }
        self.conn = None;
        self.is_open = false;
        let is_sent = self.current.as_ref().is_some_and(|current| current.is_sent);
        if self.decide(if is_sent { Heard::Silence } else { Heard::NotAsked }, now, out) {
            return;
        }
        match &mut self.current {
            Some(current) if current.is_sent => self.finish(now, Outcome::Unknown, out),
            Some(current) => {
                let at = now.after(RETRY);
                current.retry_at = Some(at);
                out.push(Output::WakeAt(at));
            }
            None => {}
        }
    }

    /// Handles the reply once it is complete.
    fn received(&mut self, now: Instant, out: &mut Outputs) {
        let Some(current) = &mut self.current else { return };
        let answer = match current.speaks {
            Speaks::Http => http::answer(&current.operation, current.form, &mut self.stream),
            Speaks::Resp | Speaks::View => {
                resp::answer(&current.operation, current.form, &mut self.stream)
            }
        };
        let Some(answer) = answer else { return };
        if answer.failure().is_some_and(|heard| self.decide(heard, now, out)) {
            return;
        }
        self.act_on(answer, now, out);
    }

    /// Finishes the operation, or continues with its next request.
    fn act_on(&mut self, answer: Answer, now: Instant, out: &mut Outputs) {
        let Some(current) = &mut self.current else { return };
        let was_watching = current.form == Form::Watch;
        let outcome = match answer {
            Answer::Watched => {
                current.form = Form::Transaction;
                current.is_sent = false;
                return self.attempt(out);
            }
            Answer::Leased(lease) => {
                current.form = Form::Fill(lease);
                current.is_sent = false;
                let found = Duration::from_nanos(self.prng.below(FINDING_NANOS_MAX));
                current.retry_at = Some(now.after(found));
                return out.push(Output::WakeAt(now.after(found)));
            }
            // A `WATCH` does not carry over to another node, so a watched transaction is not
            // redirected.
            Answer::Moved(host) if current.moves < MOVES_MAX && !current.is_watched() => {
                out.cover("cluster.moved");
                current.moves += 1;
                current.is_sent = false;
                self.told = Some(host);
                self.hang_up(out);
                return self.attempt(out);
            }
            Answer::Moved(_) => Outcome::NotApplied,
            Answer::CrossSlot => {
                assert!(
                    matches!(current.operation, Operation::SetMany(_)),
                    "CROSSSLOT for an operation in a single slot"
                );
                out.cover("cluster.cross-slot");
                Outcome::NotApplied
            }
            Answer::LeaseLost => {
                out.cover("cluster.lease-lost");
                Outcome::NotApplied
            }
            Answer::Done(reply) => {
                cover(&current.operation, current.form, &reply, out);
                self.source.answered(&current.operation, &reply);
                Outcome::Done(reply)
            }
            Answer::Values(values) => {
                out.cover("cluster.read-many");
                out.push(Output::Saw { call: CallId(current.call), values });
                Outcome::Done(reply(0, 0, true))
            }
            Answer::InDoubt => {
                out.cover("cluster.in-doubt");
                Outcome::Unknown
            }
            Answer::NotServed => {
                out.cover("cluster.not-served");
                Outcome::NotApplied
            }
            Answer::NoRoom => {
                out.cover("cluster.no-room");
                Outcome::NotApplied
            }
        };
        if was_watching {
            // Closing the connection clears the `WATCH`.
            self.hang_up(out);
        }
        self.finish(now, outcome, out);
    }

    fn finish(&mut self, now: Instant, outcome: Outcome, out: &mut Outputs) {
        let Some(current) = self.current.take() else { return };
        self.end_near(&current, outcome);
        out.push(Output::Returned { call: CallId(current.call), outcome });
        self.think(now, out);
    }

    /// Schedules the next operation after a random think time.
    fn think(&mut self, now: Instant, out: &mut Outputs) {
        if !self.is_probe {
            let mean = if self.conditions.is_behind() { self.think / HURRY } else { self.think };
            self.next_at = now.after(Duration::from_nanos(self.prng.below(1 + 2 * nanos(mean))));
        }
        out.push(Output::WakeAt(self.next_at));
    }
}

impl Machine for Client {
    fn tick_stride(&self) -> u32 {
        if self.near.is_some() { 1 } else { TICK_STRIDE }
    }

    fn step(&mut self, now: Now, input: Input<'_>, out: &mut Outputs) {
        let now = now.instant;
        if self.near.as_mut().is_some_and(|near| near.step(now, &input, out)) {
            return;
        }
        let is_own = |conn| self.conn.is_some_and(|(own, _)| own == conn);
        match input {
            Input::Tick => self.tick(now, out),
            Input::Opened(conn) if is_own(conn) => {
                self.is_open = true;
                self.attempt(out);
            }
            Input::Refused(conn) | Input::Closed(conn) => self.lost(conn, now, out),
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
fn done(value: u64, version: u64, is_applied: bool) -> Answer {
    Answer::Done(reply(value, version, is_applied))
}

fn reply(value: u64, version: u64, is_applied: bool) -> Reply {
    // Replies do not carry the generation. The history records slot resets separately.
    Reply { value: Value(value), is_applied, version, generation: 1 }
}

/// Encodes a value as its number followed by padding.
fn text_of(value: Value) -> String {
    format!("{}{}", value.0, ".".repeat(value.padding_len()))
}

/// Decodes the number of a value that was read.
///
/// # Panics
///
/// Panics if the value is corrupt or truncated.
fn number_of(text: &str) -> u64 {
    let (digits, padding) = text.split_at(text.find('.').unwrap_or(text.len()));
    let is_uniform = padding.is_empty() || padding[1..] == padding[..padding.len() - 1];
    assert!(is_uniform, "the padding of a value is corrupt");
    let number = digits.parse().expect("a value starts with a number");
    assert_eq!(padding.len(), Value(number).padding_len(), "a value has the wrong length");
    number
}

/// Records coverage events for an executed operation.
fn cover(operation: &Operation, form: Form, reply: &Reply, out: &mut Outputs) {
    if reply.value.padding_len() > 0 {
        out.cover("cluster.long-value");
    }
    if matches!(form, Form::Fill(_)) {
        out.cover("cluster.filled");
    }
    if form == Form::Transaction {
        let is_watched = matches!(operation, Operation::Cas { .. });
        out.cover(if is_watched { "cluster.watched" } else { "cluster.transaction" });
    }
    if let Operation::SetMany(pairs) = operation
        && pairs.iter().any(|pair| pair.0.0 / GROUP_LEN != pairs[0].0.0 / GROUP_LEN)
    {
        out.cover("cluster.many-slots");
    }
}
