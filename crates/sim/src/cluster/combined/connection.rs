//! The RESP client of an application. It sends at a fixed rate, without waiting for replies, and
//! moves to another node when its own fails.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt::Debug;
use std::rc::Rc;

use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant, Now};
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::reply::{Decoder, Item, Limits, Reply};

use super::DATABASE;
use super::ledger::{Ledger, Stage};
use crate::cluster::node::PORT_RESP;
use crate::machine::{Address, ConnId, HostId, Input, Machine, Output, Outputs};
use crate::time::Moment;

const LIMITS: Limits = Limits { bulk_len_max: 1 << 30, elements_max: 1 << 30 };
/// A client gives up on its node after this long. It exceeds the bound on a wait.
const TIMEOUT: Duration = Duration::from_millis(3500);
const OVERDUE_TIME: Duration = Duration::from_secs(1);

/// The commands of one request.
#[derive(Debug, Default)]
pub(super) struct Commands {
    pub(super) bytes: Vec<u8>,
    pub(super) count: usize,
}

impl Commands {
    pub(super) fn add(&mut self, words: &[&str]) {
        self.count += 1;
        let mut encoder = Encoder::new(&mut self.bytes, Protocol::Two);
        encoder.array(words.len());
        words.iter().for_each(|it| encoder.bulk(it.as_bytes()));
    }
}

pub(super) trait Application: Debug + 'static {
    /// What the application remembers of a request in flight.
    type Request: Debug;
    const PORT: u16 = PORT_RESP;
    /// The most requests in flight.
    const DEPTH: usize = 1;
    /// The number of requests like its own that one may wait for, including itself.
    const TURNS: u32 = 1;

    /// Adds the commands with which each connection begins.
    fn greet(&mut self, commands: &mut Commands) {
        commands.add(&["SELECT", &DATABASE.0.to_string()]);
    }

    fn next(&mut self, commands: &mut Commands, ledger: &mut Ledger) -> Option<Self::Request>;

    /// Takes the reply to a request's last command, or `None` after an error or a timeout.
    fn finish(&mut self, request: Self::Request, reply: Option<Reply<'_>>, ledger: &mut Ledger);

    /// Returns whether it no longer expects a reply that is overdue.
    fn gives_up(&self, _: &Ledger) -> bool {
        false
    }

    fn on_message(&mut self, message: Reply<'_>, ledger: &mut Ledger) {
        ledger
            .report("wrong-reply", &format!("{} without a request", message.bytes.escape_ascii()));
    }
}

#[derive(Debug)]
pub(super) struct Connection<A: Application> {
    application: A,
    interval: Duration,
    ledger: Rc<RefCell<Ledger>>,
    prng: Prng,
    node_count: u64,
    conn: ConnId,
    /// `None` while the connection is closed.
    host: Option<HostId>,
    /// The requests in flight, each with its number of missing replies. The greeting is `None`.
    pending: VecDeque<(Option<A::Request>, usize)>,
    /// Since when the first of them has been the first.
    since: Moment,
    received: Vec<u8>,
    due: Instant,
}

impl<A: Application> Connection<A> {
    pub(super) fn new(
        application: A,
        interval: Duration,
        seed: u64,
        node_count: u64,
        ledger: Rc<RefCell<Ledger>>,
    ) -> Self {
        Self {
            application,
            interval,
            ledger,
            prng: Prng::new(seed),
            node_count,
            conn: ConnId(0),
            host: None,
            pending: VecDeque::new(),
            since: Moment::ZERO,
            received: Vec::new(),
            due: Instant(0),
        }
    }

    fn act(&mut self, ledger: &mut Ledger, out: &mut Outputs) {
        let Some(host) = self.host else { return self.connect(ledger.now, out) };
        let timeout = if self.application.gives_up(ledger) { OVERDUE_TIME } else { TIMEOUT };
        match self.pending.front() {
            Some(_) if ledger.now.since(self.since) > timeout => {
                out.push(Output::Close(self.conn));
                return self.on_closed(ledger);
            }
            Some((Some(request), _)) => ledger.check_wait(host, self.since, request, A::TURNS),
            Some((None, _)) => return,
            None => self.since = ledger.now,
        }
        let mut commands = Commands::default();
        if self.pending.len() < A::DEPTH
            && let Some(request) = self.application.next(&mut commands, ledger)
        {
            self.pending.push_back((Some(request), commands.count));
            out.send(self.conn, commands.bytes);
        }
    }

    fn connect(&mut self, now: Moment, out: &mut Outputs) {
        let host = HostId(self.prng.below(self.node_count).try_into().expect("nodes are few"));
        self.conn.0 += 1;
        (self.host, self.since) = (Some(host), now);
        self.pending.push_back((None, 0));
        out.connect(self.conn, Address { host, port: A::PORT });
    }

    fn on_closed(&mut self, ledger: &mut Ledger) {
        self.host = None;
        self.received.clear();
        for request in self.pending.drain(..).filter_map(|it| it.0) {
            self.application.finish(request, None, ledger);
        }
    }

    fn receive(&mut self, host: HostId, bytes: &[u8], ledger: &mut Ledger) {
        let mut received = std::mem::take(&mut self.received);
        received.extend_from_slice(bytes);
        let mut rest = &received[..];
        while let Some(reply) = Decoder::new(LIMITS).decode(rest).expect("a node sends RESP") {
            rest = &rest[reply.bytes.len()..];
            self.on_reply(host, reply, ledger);
        }
        self.received.extend_from_slice(rest);
    }

    fn on_reply(&mut self, host: HostId, reply: Reply<'_>, ledger: &mut Ledger) {
        let Some((_, missing_count)) = self.pending.front_mut() else {
            return self.application.on_message(reply, ledger);
        };
        *missing_count -= 1;
        let Some((Some(request), _)) = self.pending.pop_front_if(|it| it.1 == 0) else { return };
        let since = std::mem::replace(&mut self.since, ledger.now);
        ledger.check_wait(host, since, &request, A::TURNS);
        // The errors of internal commands are for the control plane, which acts on them.
        let has_failed =
            A::PORT == PORT_RESP && reply.items().any(|it| matches!(it, Item::Error(_)));
        if has_failed {
            ledger.errors.push((
                host,
                since,
                format!("{request:?}: {}", reply.bytes.escape_ascii()),
            ));
        }
        self.application.finish(request, (!has_failed).then_some(reply), ledger);
    }
}

impl<A: Application> Machine for Connection<A> {
    fn step(&mut self, now: Now, input: Input<'_>, out: &mut Outputs) {
        let shared = Rc::clone(&self.ledger);
        let ledger = &mut *shared.borrow_mut();
        match (input, self.host) {
            (Input::Opened(conn), Some(_)) if conn == self.conn => {
                let mut commands = Commands::default();
                self.application.greet(&mut commands);
                self.pending = [(None, commands.count)].into();
                out.send(conn, commands.bytes);
            }
            (Input::Closed(conn) | Input::Refused(conn), _) if conn == self.conn => {
                self.on_closed(ledger);
            }
            (Input::Received { conn, bytes }, Some(host)) if conn == self.conn => {
                self.receive(host, bytes, ledger);
            }
            _ if now.instant < self.due
                || matches!(ledger.stage, Stage::Waiting | Stage::Stopped) => {}
            _ => {
                self.due = now.instant.after(self.interval);
                out.push(Output::WakeAt(self.due));
                self.act(ledger, out);
            }
        }
    }

    fn tick_stride(&self) -> u32 {
        10
    }
}
