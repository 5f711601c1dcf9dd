//! A client of the cluster: one operation at a time, in HTTP or RESP, to whichever node it is connected to.
//!
//! An operation that was sent and not answered is in doubt and never sent again, as is one that the cluster calls so; one that
//! was certainly not executed is not tried again either: the next one follows. [`Client::of_the_library`] does what the decisions of
//! [`ringhold_node::client_policy`] say instead, which are those of the library.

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

/// How long clients wait for an answer: some for less than a node holds a request, some until it tells that it is in doubt.
const PATIENCE: [Duration; 3] =
    [Duration::from_millis(400), Duration::from_millis(1500), Duration::from_secs(6)];
/// A probe begins an operation so often, and gives up the one before.
const PROBE_PERIOD: Duration = Duration::from_millis(30);
/// A client that hurries thinks so many times faster.
const HURRY: u32 = 4;
/// Ticks only end a client's patience: it takes one in so many.
const TICK_STRIDE: u32 = 10;
/// So many thousandths of the values are long, and so many while memory is tight.
const LONG_PER_MILLE: [u64; 2] = [10, 400];
/// One client in so many finds the nodes of its keys by itself.
const VIEWERS: u32 = 8;
/// One client of the library in so many keeps what it reads.
const KEEPERS: u32 = 7;
/// It is sent on so often at most for one operation.
const MOVES_MAX: u32 = 5;
/// One in so many operations goes to another node than the one before.
const STRAY: u64 = 20;
/// In a client's map slots have so many different owners.
const PLACES: u16 = 8;
/// One in so many has the client take another map.
const REMAP: u64 = 100;
/// How long after its dial failed it dials elsewhere.
const RETRY: Duration = Duration::from_millis(10);
/// Who has a lease to fill a key takes at most so long to find its value.
const FINDING_NANOS_MAX: u64 = 200 * MILLISECOND;

/// How an operation is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// By one request.
    Plain,
    /// By `MULTI`, its commands, `EXEC`.
    Transaction,
    /// By `WATCH` and `GET`; then it is a [`Form::Transaction`].
    Watch,
    /// By a lease to fill the key; then it is a [`Form::Fill`].
    Lease,
    /// Under the lease of this number.
    Fill(u64),
}

/// What an answer said.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Answer {
    /// It was executed.
    Done(Reply),
    /// Several keys were read.
    Values(Vec<Value>),
    /// It may have been.
    InDoubt,
    /// It was not.
    NotServed,
    /// It was not: there is no room for it.
    NoRoom,
    /// Its key is watched and has what is expected: the transaction may follow.
    Watched,
    /// This client is to fill the key, under the lease of this number.
    Leased(u64),
    /// It was not: another client fills the key, or the lease has ended.
    LeaseLost,
    /// It was not: this node has the key.
    Moved(HostId),
    /// It was not: its keys are in several slots, which the cluster view forbids.
    CrossSlot,
}

impl Answer {
    /// What the library hears when nothing was done, or it is not known.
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

/// The operation under way.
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
    /// How often it was sent to another node.
    moves: u32,
    /// What the library has decided about it so far.
    decided: Option<Call>,
    /// What its value is to be kept with.
    reading: Option<Reading>,
}

impl Current {
    /// Whether it is a transaction on a key that was watched before.
    fn is_watched(&self) -> bool {
        self.form == Form::Transaction && matches!(self.operation, Operation::Cas { .. })
    }
}

/// The machine.
#[derive(Debug)]
pub struct Client {
    prng: Prng,
    source: Source,
    nodes: u32,
    think: Duration,
    patience: Duration,
    conditions: Rc<Conditions>,
    /// Whether it asks only while the others are far behind.
    is_probe: bool,
    /// What it speaks where both can say it.
    language: Speaks,
    /// How it speaks RESP.
    resp: Speaks,
    /// The node to connect to, if it was told one.
    told: Option<HostId>,
    /// The node that it has connected to.
    host: HostId,
    /// What the library knows, if that decides.
    library: Option<(Table, Budget)>,
    /// Its number among the clients.
    number: u32,
    /// The values that it keeps, if it does.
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
    /// Client `number` of `nodes` nodes, which asks what `source` says, `think` apart on average.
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

    /// The same client as a probe; see [`Conditions`].
    #[must_use]
    pub fn into_probe(self) -> Self {
        Self { is_probe: true, patience: PROBE_PERIOD, ..self }
    }

    /// The same client, which asks again where the library's does; one of some keeps what it reads of the last of `keys` keys.
    #[must_use]
    pub fn of_the_library(mut self, keys: u32) -> Self {
        let count = u16::try_from(self.nodes).expect("there are few");
        // Half of those of each language.
        let is_mapped = self.number / 2 % 2 == 1;
        let table = if is_mapped { self.any_table() } else { Table::unknown(count) };
        self.library = Some((table, Budget::new()));
        self.near = self.number.is_multiple_of(KEEPERS).then(|| Near::new(self.nodes, keys));
        self
    }

    /// A map of the nodes as there may never have been one: whatever a client believes of where keys are, it is answered right.
    fn any_table(&mut self) -> Table {
        let count = u16::try_from(self.nodes).expect("there are few");
        let mut any_node = || {
            let node = self.prng.below(count.into());
            NodeIdx(u16::try_from(node).expect("there are few"))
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

    /// Has an operation that begins go to the node that the library's map names, if it names one.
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
        let node = call.target(table, slot, |_| true).expect("there are nodes");
        let host = HostId(u32::from(node.0));
        if self.conn.is_none() || self.host != host {
            self.told = Some(host);
            self.hang_up(out);
        }
    }

    /// Does what the library decides after this was heard; false: it decides nothing here.
    fn decide(&mut self, heard: Heard, now: Instant, out: &mut Outputs) -> bool {
        let (Some((table, budget)), Some(current)) = (&self.library, &mut self.current) else {
            return false;
        };
        let Some(call) = &mut current.decided else { return false };
        let past = self.patience.saturating_sub(current.deadline.since(now));
        let node = NodeIdx(u16::try_from(self.host.0).expect("there are few"));
        let when = || (past, self.prng.next_u64());
        let outcome = match call.judge(heard, (node, table), when, budget) {
            Next::Again { after } => {
                out.cover("cluster.asked-again");
                let slot = slot_of(key_of(&current.operation));
                let next = call.target(table, slot, |_| true).expect("there are nodes");
                self.told = Some(HostId(u32::from(next.0)));
                current.is_sent = false;
                current.retry_at = Some(now.after(after));
                out.push(Output::WakeAt(now.after(after)));
                self.hang_up(out);
                return true;
            }
            Next::Unknown => Outcome::Unknown,
            Next::NotDone => Outcome::NotApplied,
            Next::Take => unreachable!("only failures are judged"),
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
            // Leases to fill a key are given with HTTP, where versions are compared too; keys are watched with RESP.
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

    /// Has the values that are kept know of an operation that begins.
    fn begin_near(&self, operation: &Operation, now: Instant) -> Option<Reading> {
        let near = self.near.as_ref()?;
        if let Operation::Get(key) = operation {
            return Some(near.read(*key, now));
        }
        operation.keys().filter(|_| operation.is_write()).for_each(|key| near.write(key));
        None
    }

    /// And of one that ends.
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

    /// Sends the request, or dials so that it can be sent.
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

    /// Reads the answer, once it has come whole.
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

    /// Ends the operation, or goes on with its next request.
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
            // What was watched at the other node is not at this one.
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
                assert!(matches!(current.operation, Operation::SetMany(_)), "it has one key");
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
            // The key is watched no longer.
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

    /// Does nothing for a while.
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

/// The first key of an operation.
fn key_of(operation: &Operation) -> u32 {
    operation.keys().next().expect("an operation has a key").0
}

/// A reply that says this, of a version or of none (0).
fn done(value: u64, version: u64, is_applied: bool) -> Answer {
    Answer::Done(reply(value, version, is_applied))
}

fn reply(value: u64, version: u64, is_applied: bool) -> Reply {
    // Which generation answered is not told; resets are known to the history.
    Reply { value: Value(value), is_applied, version, generation: 1 }
}

/// A value as it is written: its number, and what makes it long.
fn text_of(value: Value) -> String {
    format!("{}{}", value.0, ".".repeat(value.padding_len()))
}

/// The number of the value that was read.
///
/// # Panics
///
/// When it is not as it was written.
fn number_of(text: &str) -> u64 {
    let (digits, padding) = text.split_at(text.find('.').unwrap_or(text.len()));
    let is_uniform = padding.is_empty() || padding[1..] == padding[..padding.len() - 1];
    assert!(is_uniform, "a value is read as it was written");
    let number = digits.parse().expect("a value is a number");
    assert_eq!(padding.len(), Value(number).padding_len(), "a value is read whole");
    number
}

/// Counts what was done.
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
