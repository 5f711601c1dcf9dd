//! A RESP client that sends one request on the shared counters at a time.
//!
//! Each of its transactions also increments a counter of its connection, whose value it knows.

use std::rc::Rc;

use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant, Now};

use super::graph::Operation;
use super::{CLIENTS, DATABASE};
use crate::cluster::conditions::Conditions;
use crate::cluster::node::PORT_RESP;
use crate::cluster::tag_of;
use crate::machine::{Address, ConnId, HostId, Input, Machine, Output, Outputs};
use crate::time::Moment;
use crate::workload::GROUP_LEN;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const REPLY_TIMEOUT: Duration = Duration::from_secs(25);
const PAUSE_MAX_MS: u64 = 30;
/// What a plain write adds. The remainder of a counter is thus its number of transactions.
pub(super) const PLAIN_STEP: u64 = 1 << 20;
/// Chooses its odd counter by the value of its even one.
const SCRIPT: &str = "local v = redis.call('incr', ARGV[1]) \
    return {v, redis.call('incr', ARGV[v % 3 + 3]), redis.call('incr', ARGV[2])}";

const CENSUS: &str = "return {#redis.call('keys', 'new:*'), redis.call('get', ARGV[1])}";

/// A request, with the numbers of the counters that it names.
#[derive(Clone, Copy, Debug)]
enum Request {
    /// Fails until the node knows that the database is atomic.
    Probe,
    Get(u64),
    Add(u64),
    Audit,
    /// Plain commands that must run in order: each counter, and what is added to it if anything.
    Pipeline([(u64, u64); 6]),
    /// Increments two counters and reads a third.
    Multi([u64; 3]),
    /// The same, but watches and reads the third before the transaction.
    Watch([u64; 3]),
    Script(u64),
    /// Creates a key in the slot of a counter, and counts it in another slot.
    Create(u64),
    /// Compares the number of such keys with that count.
    Census,
}

#[derive(Debug)]
enum State {
    Closed,
    Connecting,
    Idle,
    Waiting { request: Request, after: usize, since: Moment },
}

#[derive(Debug)]
pub(super) struct Client {
    number: u32,
    prng: Prng,
    nodes: u32,
    conditions: Rc<Conditions>,
    conn: ConnId,
    host: HostId,
    state: State,
    /// When the current state ends by itself.
    due: Instant,
    received: String,
    committed_count: u64,
}

impl Machine for Client {
    fn step(&mut self, Now { instant: now, .. }: Now, input: Input<'_>, out: &mut Outputs) {
        match (input, &self.state) {
            (Input::Received { conn, bytes }, _) if conn == self.conn => {
                self.receive(bytes, now, out);
            }
            (Input::Closed(conn) | Input::Refused(conn), _) if conn == self.conn => {
                self.pause(State::Closed, now, out);
            }
            _ if !self.is_active() => {}
            (Input::Opened(conn), _) if conn == self.conn => self.send(Request::Probe, now, out),
            _ if now < self.due => {}
            (_, State::Closed) => {
                (self.conn.0, self.committed_count) = (self.conn.0 + 1, 0);
                self.host = HostId(
                    self.prng.below(self.nodes.into()).try_into().expect("the bound is a u32"),
                );
                (self.state, self.due) = (State::Connecting, now.after(CONNECT_TIMEOUT));
                out.connect(self.conn, Address { host: self.host, port: PORT_RESP });
            }
            (_, State::Idle) => {
                let request = self.choose();
                self.send(request, now, out);
            }
            (_, State::Connecting | State::Waiting { .. }) => self.give_up(now, out),
        }
    }

    fn tick_stride(&self) -> u32 {
        10
    }
}

impl Client {
    pub(super) fn new(number: u32, seed: u64, nodes: u32, conditions: Rc<Conditions>) -> Self {
        let (prng, conn, host, state) = (Prng::new(seed), ConnId(0), HostId(0), State::Closed);
        let (due, received, committed_count) = Default::default();
        Self { number, prng, nodes, conditions, conn, host, state, due, received, committed_count }
    }

    fn time(&self) -> Moment {
        self.conditions.pipelines.borrow().now
    }

    fn is_active(&self) -> bool {
        let seen = self.conditions.cross_slot.borrow();
        seen.is_enabled && seen.is_running
    }

    fn is_isolated(&self) -> bool {
        self.conditions.cross_slot.borrow().is_isolated.get(&self.host) == Some(&true)
    }

    fn pause(&mut self, state: State, now: Instant, out: &mut Outputs) {
        (self.state, self.due) =
            (state, now.after(Duration::from_millis(self.prng.below(PAUSE_MAX_MS))));
        out.push(Output::WakeAt(self.due));
    }

    fn give_up(&mut self, now: Instant, out: &mut Outputs) {
        if let State::Waiting { request, since, .. } = self.state
            && !matches!(request, Request::Probe)
        {
            let text = format!("{request:?} got {:?}", self.received);
            self.conditions.pipelines.borrow_mut().errors.push((self.host, since, text));
        }
        out.push(Output::Close(self.conn));
        self.pause(State::Closed, now, out);
    }

    fn choose(&mut self) -> Request {
        let any = self.prng.below(6);
        let keys = [any, (any + 1 + 2 * self.prng.below(3)) % 6, (any + 2) % 6];
        match self.prng.below(12) {
            0 | 1 if self.is_isolated() => {
                let has_writes = self.prng.below(2);
                let mut command =
                    || (self.prng.below(6), has_writes * self.prng.below(2) * PLAIN_STEP);
                Request::Pipeline([(); 6].map(|()| command()))
            }
            0..3 => Request::Get(any),
            3 => Request::Add(any),
            4 => Request::Audit,
            5 => Request::Watch(keys),
            6 => Request::Script(any / 2 * 2),
            7 if self.prng.below(3) == 0 => Request::Census,
            7 | 8 => Request::Create(any),
            _ => Request::Multi(keys),
        }
    }

    fn send(&mut self, request: Request, now: Instant, out: &mut Outputs) {
        let own = format!("k{}:{}", self.number, self.conn.0);
        let mut text = match request {
            Request::Probe => format!("SELECT {};SMOVE k0:set k1:set m", DATABASE.0),
            Request::Get(key) => format!("GET k{key}"),
            Request::Add(key) => format!("INCRBY k{key} {PLAIN_STEP}"),
            Request::Create(key) => {
                format!(
                    "MULTI;SET k{key}:new:{} x;INCR k7;INCR {own};EXEC",
                    self.prng.below(u64::MAX)
                )
            }
            Request::Census => format!("EVAL \"{CENSUS}\" 0 k7"),
            Request::Pipeline(commands) => {
                let text_of = |(key, step)| match step {
                    0 => format!("GET k{key}"),
                    _ => format!("INCRBY k{key} {step}"),
                };
                commands.map(text_of).join(";")
            }
            Request::Audit if self.is_isolated() => {
                out.cover("transaction.isolated");
                "MGET k0 k1 k2 k3 k4 k5".to_owned()
            }
            Request::Audit => "MULTI;MGET k0 k1 k2 k3 k4 k5;EXEC".to_owned(),
            Request::Multi([a, b, c]) => {
                format!("MULTI;GET k{c};INCR k{a};INCR k{b};INCR {own};EXEC")
            }
            Request::Watch([a, b, c]) => {
                format!("WATCH k{c};GET k{c};MULTI;INCR k{a};INCR k{b};INCR {own};EXEC")
            }
            Request::Script(key) => format!("EVAL \"{SCRIPT}\" 0 k{key} {own} k1 k3 k5"),
        };
        // A simulated cluster has few slots, and the tags select among those.
        for key in 0..CLIENTS {
            text = text
                .replace(&format!(" k{key}"), &format!(" {{{}}}k{key}", tag_of(key * GROUP_LEN).0));
        }
        // The prefix lets plain writes pass the fence of a census.
        let text = text.replace("SET {", "SET new:{");
        out.send(self.conn, format!("{text};PING;").replace(';', "\r\n").into_bytes());
        let (after, since) = (self.conditions.cross_slot.borrow().operations.len(), self.time());
        (self.state, self.due) =
            (State::Waiting { request, after, since }, now.after(REPLY_TIMEOUT));
        self.received.clear();
    }

    fn receive(&mut self, bytes: &[u8], now: Instant, out: &mut Outputs) {
        let State::Waiting { request, after, .. } = self.state else { return };
        self.received.push_str(&String::from_utf8_lossy(bytes));
        if !self.received.ends_with("+PONG\r\n") {
            return;
        } else if self.received.lines().any(|line| line.starts_with('-')) {
            return self.give_up(now, out);
        }
        let number_of = |line: &str| {
            if line == "$-1" { Some(0) } else { line.trim_start_matches(':').parse().ok() }
        };
        let values = Vec::from_iter(self.received.lines().filter_map(number_of));
        let accesses = self.accesses_of(request, &values);
        self.pause(State::Idle, now, out);
        let mut seen = self.conditions.cross_slot.borrow_mut();
        if let (Request::Pipeline(_), Some(accesses)) = (request, &accesses) {
            for (idx, &access) in accesses.iter().enumerate() {
                let operation = Operation { after, is_pipelined: idx > 0, accesses: vec![access] };
                seen.operations.push((self.time(), operation));
            }
        } else if let Some(accesses) = accesses {
            seen.operations.push((self.time(), Operation { after, is_pipelined: false, accesses }));
        } else {
            let text = format!("{request:?} got {values:?} after {} commits", self.committed_count);
            seen.wrong_reply.get_or_insert_with(|| (self.time(), text));
        }
    }

    /// Returns `None` if the reply is wrong by itself.
    fn accesses_of(&mut self, request: Request, values: &[u64]) -> Option<Vec<(u64, [u64; 2])>> {
        let (own, accesses) = match (request, values) {
            (Request::Probe, [0]) => return Some(Vec::new()),
            (Request::Get(key) | Request::Watch([.., key]), &[value]) => {
                return Some(vec![(key, [value; 2])]);
            }
            (Request::Add(key), &[value]) => return Some(vec![(key, [value - PLAIN_STEP, value])]),
            (Request::Pipeline(commands), [_, _, _, _, _, _]) => {
                let access = |((key, step), &value)| (key, [value - step, value]);
                return Some(commands.into_iter().zip(values).map(access).collect());
            }
            (Request::Audit, &[a, b, c, d, e, f])
                if (a + c + e) % PLAIN_STEP == (b + d + f) % PLAIN_STEP =>
            {
                return Some((0..).zip(values.iter().map(|&it| [it; 2])).collect());
            }
            (Request::Multi(keys) | Request::Watch(keys), &[read, one, other, own]) => (
                own,
                keys.into_iter().zip([[one - 1, one], [other - 1, other], [read; 2]]).collect(),
            ),
            (Request::Script(key), &[even, odd, own]) => {
                (own, vec![(key, [even - 1, even]), (even % 3 * 2 + 1, [odd - 1, odd])])
            }
            (Request::Create(_), &[count, own]) => (own, vec![(7, [count - 1, count])]),
            (Request::Census, &[found, count]) if found == count => {
                return Some(vec![(7, [count; 2])]);
            }
            _ => return None,
        };
        self.committed_count += 1;
        (own == self.committed_count).then_some(accesses)
    }
}
