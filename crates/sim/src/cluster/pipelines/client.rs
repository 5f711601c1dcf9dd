//! A RESP client that sends one pipeline at a time, and compares the replies with its model.

use std::rc::Rc;

use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant, Now};

use super::Observations;
use super::script::{Model, Pipeline, Shape};
use crate::cluster::conditions::Conditions;
use crate::cluster::node::PORT_RESP;
use crate::history::Layout;
use crate::machine::{Address, ConnId, HostId, Input, Machine, Output, Outputs};
use crate::time::Moment;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A healthy node that has not replied by then has failed its client.
const REPLY_TIMEOUT: Duration = Duration::from_secs(25);
const PAUSE_MAX_MS: u64 = 20;

#[derive(Debug)]
struct InFlight {
    pipeline: Pipeline,
    shape: Option<Shape>,
    received: String,
    sent_at: (Instant, Moment),
}

#[derive(Debug)]
enum State {
    Closed,
    Connecting,
    Idle,
    Waiting(InFlight),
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
    model: Model,
    sent_count: usize,
    /// When the current state ends by itself.
    due: Instant,
}

impl Machine for Client {
    #[expect(clippy::wildcard_enum_match_arm, reason = "any other input acts as a tick")]
    fn step(&mut self, now: Now, input: Input<'_>, out: &mut Outputs) {
        let conditions = Rc::clone(&self.conditions);
        if conditions.layout.get() == Layout::Single && !conditions.has_become_single.get() {
            return;
        }
        let (seen, now) = (&mut *conditions.pipelines.borrow_mut(), now.instant);
        match input {
            Input::Opened(conn) if conn == self.conn => self.pause(State::Idle, now, out),
            Input::Closed(conn) | Input::Refused(conn) if conn == self.conn => {
                self.pause(State::Closed, now, out);
            }
            Input::Received { conn, bytes } if conn == self.conn => {
                self.receive(bytes, now, seen, out);
            }
            _ if now < self.due => {}
            _ => match &self.state {
                State::Closed => self.connect(now, out),
                State::Connecting => self.close(now, out),
                State::Idle => self.send(now, seen, out),
                State::Waiting(InFlight { sent_at, .. }) => {
                    seen.errors.push((self.host, sent_at.1, "no reply".to_owned()));
                    self.close(now, out);
                }
            },
        }
    }

    fn tick_stride(&self) -> u32 {
        10
    }
}

impl Client {
    pub(super) fn new(number: u32, seed: u64, nodes: u32, conditions: Rc<Conditions>) -> Self {
        Self {
            number,
            prng: Prng::new(seed),
            nodes,
            conditions,
            conn: ConnId(0),
            host: HostId(0),
            state: State::Closed,
            model: Model::default(),
            sent_count: 0,
            due: Instant(0),
        }
    }

    fn pause(&mut self, state: State, now: Instant, out: &mut Outputs) {
        self.state = state;
        self.due = now.after(Duration::from_millis(self.prng.below(PAUSE_MAX_MS)));
        out.push(Output::WakeAt(self.due));
    }

    fn connect(&mut self, now: Instant, out: &mut Outputs) {
        self.conn.0 += 1;
        let any = u32::try_from(self.prng.below(self.nodes.into())).expect("the bound is a u32");
        self.host =
            HostId(if self.conditions.is_far.get() { self.number % self.nodes } else { any });
        self.model = Model::new(format!("p{}:{}", self.number, self.conn.0));
        (self.state, self.due) = (State::Connecting, now.after(CONNECT_TIMEOUT));
        out.connect(self.conn, Address { host: self.host, port: PORT_RESP });
    }

    fn close(&mut self, now: Instant, out: &mut Outputs) {
        out.push(Output::Close(self.conn));
        self.pause(State::Closed, now, out);
    }

    fn send(&mut self, now: Instant, seen: &Observations, out: &mut Outputs) {
        let shape =
            self.conditions.is_far.get().then(|| Shape::ALL[self.sent_count % Shape::ALL.len()]);
        let pipeline = match shape {
            Some(shape) => self.model.shaped(shape),
            None => self.model.random(&mut self.prng),
        };
        out.send(self.conn, pipeline.requests.clone());
        let sent = InFlight { pipeline, shape, received: String::new(), sent_at: (now, seen.now) };
        (self.state, self.due) = (State::Waiting(sent), now.after(REPLY_TIMEOUT));
        self.sent_count += 1;
    }

    fn receive(&mut self, bytes: &[u8], now: Instant, seen: &mut Observations, out: &mut Outputs) {
        let State::Waiting(sent) = &mut self.state else { return };
        sent.received.push_str(&String::from_utf8_lossy(bytes));
        let lines = sent.received.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        let mut expected = sent.pipeline.replies.split_inclusive('\n');
        if let Some(line) = { lines }.find(|line| Some(*line) != expected.next()) {
            let requests = String::from_utf8_lossy(&sent.pipeline.requests);
            let words = Vec::from_iter(requests.lines().filter(|it| !it.starts_with(['*', '$'])));
            let (replies, received) = (&sent.pipeline.replies, &sent.received);
            let text = format!("{} got {received:?}, not {replies:?}", words.join(" "));
            if line.starts_with('-') {
                seen.errors.push((self.host, sent.sent_at.1, text));
            } else {
                seen.wrong_reply.get_or_insert(text);
            }
            self.close(now, out);
        } else if sent.received.len() == sent.pipeline.replies.len() {
            out.cover("pipeline.completed");
            let took = now.since(sent.sent_at.0);
            let slowest = seen.slowest.entry(self.host).or_default();
            *slowest = (took, sent.sent_at.1).max(*slowest);
            if let Some(shape) = sent.shape {
                let shortest = seen.durations.entry((shape, self.host)).or_insert(took);
                *shortest = took.min(*shortest);
                seen.undisturbed_count = seen.undisturbed_count.saturating_sub(1);
            }
            self.pause(State::Idle, now.after(seen.extra_pause), out);
        }
    }
}
