//! A client of the replica read workload, with one request in flight.

use std::rc::Rc;

use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant, Now};

use super::{COUNTERS, Event};
use crate::cluster::conditions::Conditions;
use crate::cluster::node::{PORT_RESP, PORT_RESP_CLUSTER};
use crate::cluster::tag_of;
use crate::history::Layout;
use crate::machine::{Address, ConnId, HostId, Input, Machine, Output, Outputs};
use crate::workload::GROUP_LEN;

/// Time without a reply after which the client reconnects. It is short, so that a read that an
/// isolated node forwards does not keep the client from trying that node's other slots.
const TIMEOUT: Duration = Duration::from_millis(150);
const PAUSE_MAX_MS: u32 = 30;

#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    /// Increments this counter through any node.
    Writer(u32),
    /// Reads any counter on this node, and ignores redirects.
    Reader(HostId),
}

#[derive(Clone, Copy, Debug)]
enum State {
    Closed,
    Connecting,
    Idle,
    Waiting { counter: u32 },
}

#[derive(Debug)]
pub(super) struct Client {
    role: Role,
    prng: Prng,
    nodes: u32,
    conditions: Rc<Conditions>,
    conn: ConnId,
    state: State,
    input: String,
    /// When the client sends its next request, or gives up on the current one.
    due: Instant,
}

impl Machine for Client {
    fn step(&mut self, now: Now, input: Input<'_>, out: &mut Outputs) {
        let Conditions { layout, has_become_single, .. } = &*self.conditions;
        if layout.get() == Layout::Single && !has_become_single.get() {
            return;
        }
        self.state = match (input, self.state) {
            (Input::Opened(conn), _) if conn == self.conn => self.send(out),
            (Input::Closed(conn) | Input::Refused(conn), _) if conn == self.conn => State::Closed,
            (Input::Received { conn, bytes }, State::Waiting { counter }) if conn == self.conn => {
                let Some(state) = self.receive(bytes, counter) else { return };
                state
            }
            _ if now.instant < self.due => return,
            (_, State::Idle) => self.send(out),
            (_, State::Closed) => self.connect(out),
            (_, State::Connecting | State::Waiting { .. }) => {
                out.push(Output::Close(self.conn));
                self.connect(out)
            }
        };
        self.due = now.instant.after(match self.state {
            State::Idle | State::Closed => Duration::from_millis(self.below(PAUSE_MAX_MS).into()),
            State::Connecting | State::Waiting { .. } => TIMEOUT,
        });
        out.push(Output::WakeAt(self.due));
    }

    fn tick_stride(&self) -> u32 {
        10
    }
}

impl Client {
    pub(super) fn new(role: Role, seed: u64, nodes: u32, conditions: Rc<Conditions>) -> Self {
        let (prng, state, input) = (Prng::new(seed), State::Closed, String::new());
        Self { role, prng, nodes, conditions, conn: ConnId(0), state, input, due: Instant(0) }
    }

    fn below(&mut self, bound: u32) -> u32 {
        u32::try_from(self.prng.below(bound.into())).expect("the bound is a u32")
    }

    fn connect(&mut self, out: &mut Outputs) -> State {
        self.conn.0 += 1;
        let address = match self.role {
            Role::Writer(_) => Address { host: HostId(self.below(self.nodes)), port: PORT_RESP },
            Role::Reader(host) => Address { host, port: PORT_RESP_CLUSTER },
        };
        out.connect(self.conn, address);
        State::Connecting
    }

    fn send(&mut self, out: &mut Outputs) -> State {
        let (command, counter) = match self.role {
            Role::Writer(counter) => ("INCR", counter),
            Role::Reader(_) => ("READONLY\r\nGET", self.below(COUNTERS)),
        };
        let tag = tag_of(counter * GROUP_LEN).0;
        out.send(self.conn, format!("{command} {{{tag}}}counter\r\n").into_bytes());
        self.input.clear();
        self.conditions.read_log.borrow_mut().unchecked = Some(Event::Sent);
        State::Waiting { counter }
    }

    /// Returns `None` while the reply is incomplete.
    fn receive(&mut self, bytes: &[u8], counter: u32) -> Option<State> {
        self.input.push_str(&String::from_utf8_lossy(bytes));
        let mut lines = self.input.strip_suffix("\r\n")?.lines();
        let digits = match lines.nth(matches!(self.role, Role::Reader(_)).into())?.split_at(1) {
            ("-", _) => return Some(State::Idle),
            ("$", "-1") => "0",
            ("$", _) => lines.next()?,
            (_, digits) => digits,
        };
        let value = digits.parse().expect("a counter is a number");
        let event = Event::Received { role: self.role, counter, value };
        self.conditions.read_log.borrow_mut().unchecked = Some(event);
        Some(State::Idle)
    }
}
