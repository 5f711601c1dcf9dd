//! Clients that write several keys atomically in a database without eviction, and never time out.
//!
//! Each client owns [`KEYS`] keys of one slot. A transaction or script writes its own number to the
//! start of each and pads it, so that full memory stops it halfway. A read follows every write. It
//! must find one number in all keys, and never that of a write that was refused.

use std::collections::BTreeSet;
use std::rc::Rc;

use ringhold_cluster::map::Map;
use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant, Now};

use super::conditions::Conditions;
use super::node::PORT_RESP;
use super::tag_of;
use crate::host::HostKind;
use crate::machine::{Address, ConnId, HostId, Input, Machine, Outputs, StartContext};
use crate::swarm::Mix;
use crate::workload::GROUP_LEN;
use crate::world::World;

pub(super) const DATABASE: NamespaceId = NamespaceId(2);
const CLIENTS: u32 = 6;
const KEYS: usize = 4;
/// The number of the first write. All numbers have as many digits.
const NUMBER_FIRST: u64 = 1_000_000;
/// Maximum bytes of padding per key under memory pressure, and otherwise.
const PAD_LEN_MAX: [u64; 2] = [120_000, 100];
/// The clients use the hosts below this number, which never start late.
const HOSTS: u32 = super::LATE_FROM;
/// A wait after which a reply would be in doubt if no member were busy.
const WAIT_LONG: Duration = Duration::from_secs(5);
const SCRIPT: &str = "for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1]) \
                      redis.call('SETRANGE', key, ARGV[2], '.') end";
/// The reply to the last command of every request.
const END: &str = "+PONG\r\n";

/// The state that the clients share with the checker.
#[derive(Debug, Default)]
pub(super) struct Observations {
    pub(super) may_start: bool,
    pub(super) partial_effect: Option<String>,
    /// The last error reply.
    pub(super) error: Option<String>,
    /// The number of replicas that every slot had at the last sample.
    pub(super) replicas_min: usize,
}

/// Returns whether `map` has turned eviction off for [`DATABASE`].
pub(super) fn has_database(map: &Map) -> bool {
    map.namespaces().any(|(id, _)| id == DATABASE)
}

pub(super) fn add_clients(world: &mut World, mix: &Mix, conditions: &Rc<Conditions>) {
    for number in 0..CLIENTS {
        let (conditions, host) = (Rc::clone(conditions), HostId(number % HOSTS.min(mix.nodes)));
        let tag = tag_of(number * GROUP_LEN).0;
        let factory = move |birth: &StartContext<'_>| -> Box<dyn Machine> {
            Box::new(Client {
                conditions: Rc::clone(&conditions),
                prng: Prng::new(birth.seed),
                host,
                keys: std::array::from_fn(|idx| format!("{{{tag}}}part-{idx}")),
                conn: ConnId(0),
                state: State::Closed,
                reply: String::new(),
                sent_at: Instant(0),
                number: NUMBER_FIRST,
                refused: BTreeSet::new(),
            })
        };
        world.add_host(HostKind::Client, Box::new(factory));
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Closed,
    Connecting,
    Idle,
    Writing,
    Reading,
}

#[derive(Debug)]
struct Client {
    conditions: Rc<Conditions>,
    prng: Prng,
    host: HostId,
    keys: [String; KEYS],
    conn: ConnId,
    state: State,
    reply: String,
    sent_at: Instant,
    /// The number of the last write, and those of the writes that were refused.
    number: u64,
    refused: BTreeSet<u64>,
}

impl Machine for Client {
    fn step(&mut self, now: Now, input: Input<'_>, out: &mut Outputs) {
        self.state = match (input, self.state) {
            (Input::Tick, State::Closed) if self.conditions.transactions.borrow().may_start => {
                self.conn.0 += 1;
                out.connect(self.conn, Address { host: self.host, port: PORT_RESP });
                State::Connecting
            }
            (Input::Tick, State::Idle) => self.write(now, out),
            (Input::Opened(_), _) => self.read(now, out),
            (Input::Closed(_) | Input::Refused(_), _) => State::Closed,
            (Input::Received { bytes, .. }, _) => {
                self.reply.push_str(&String::from_utf8_lossy(bytes));
                if self.reply.ends_with(END) { self.on_reply(now, out) } else { self.state }
            }
            (_, state) => state,
        };
    }

    fn tick_stride(&self) -> u32 {
        10
    }
}

impl Client {
    fn write(&mut self, now: Now, out: &mut Outputs) -> State {
        self.number += 1;
        let pad_len_max = PAD_LEN_MAX[usize::from(!self.conditions.is_tight.get())];
        let (number, offset) = (self.number, 10 + self.prng.below(pad_len_max));
        let commands = if self.prng.chance(1, 2) {
            self.transaction(|key| format!("SET {key} {number}\r\nSETRANGE {key} {offset} ."))
        } else {
            format!("EVAL \"{SCRIPT}\" {KEYS} {} {number} {offset}", self.keys.join(" "))
        };
        self.send(&commands, now, out);
        State::Writing
    }

    fn read(&mut self, now: Now, out: &mut Outputs) -> State {
        let last = NUMBER_FIRST.ilog10();
        let commands = self.transaction(|key| format!("GETRANGE {key} 0 {last}\r\nSTRLEN {key}"));
        self.send(&commands, now, out);
        State::Reading
    }

    fn transaction(&self, commands_for: impl Fn(&String) -> String) -> String {
        format!("MULTI\r\n{}\r\nEXEC", self.keys.each_ref().map(commands_for).join("\r\n"))
    }

    fn send(&mut self, commands: &str, now: Now, out: &mut Outputs) {
        (self.reply, self.sent_at) = (String::new(), now.instant);
        out.send(
            self.conn,
            format!("SELECT {}\r\n{commands}\r\nPING\r\n", DATABASE.0).into_bytes(),
        );
    }

    fn on_reply(&mut self, now: Now, out: &mut Outputs) -> State {
        if let Some(error) = self.reply.lines().find(|line| line.starts_with('-')) {
            if error.contains("OOM") {
                out.cover("transaction.out-of-memory");
            }
            if self.state == State::Writing && !error.starts_with("-INDOUBT") {
                self.refused.insert(self.number);
            }
            self.conditions.transactions.borrow_mut().error = Some(error.to_owned());
        } else if self.state == State::Reading {
            out.cover("transaction.checked");
            self.check();
        }
        if now.instant.since(self.sent_at) > WAIT_LONG {
            out.cover("transaction.waited-long");
        }
        if self.state == State::Writing { self.read(now, out) } else { State::Idle }
    }

    fn check(&self) {
        let lines =
            Vec::from_iter(self.reply.lines().filter(|it| !it.starts_with(['+', '*', '$'])));
        assert_eq!(lines.len(), 2 * KEYS, "each key has a number and a length");
        let is_refused = lines[0].parse().is_ok_and(|number| self.refused.contains(&number));
        if is_refused || lines.chunks(2).any(|key| *key != lines[..2]) {
            let text = format!("{:?} hold {lines:?}, refused: {is_refused}", self.keys);
            self.conditions.transactions.borrow_mut().partial_effect = Some(text);
        }
    }
}
