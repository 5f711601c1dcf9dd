//! Clients that read and write every key while something happens to the nodes.
//!
//! Each key has two, which write new numbers and read them back through the next node, without a pause.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{Builder, ScopedJoinHandle};
use std::time::Duration;

use anyhow::{anyhow, bail};

use crate::client::{Answer, Connection, ListenAddresses, Protocol, Request};
use crate::clock::Clock;
use crate::history::{Kind, Operation};

/// Between two tries after a refusal.
const PAUSE: Duration = Duration::from_millis(2);

/// What a key is called.
pub(crate) fn name_of(key: usize) -> String {
    format!("key{key}")
}

/// Who works with what.
#[derive(Clone, Debug)]
pub(crate) struct Load<'a> {
    pub(crate) keys: usize,
    pub(crate) doors: Vec<ListenAddresses>,
    /// One client of each key does not ask this node, so that its waiting is not for a node that is gone.
    pub(crate) avoided: Option<usize>,
    /// What the two clients of a key speak.
    pub(crate) protocols: [Protocol; 2],
    pub(crate) clock: Clock,
    /// The last number that was written.
    pub(crate) numbers: &'a AtomicU64,
}

/// What a client did and saw.
#[derive(Debug)]
pub(crate) struct Log {
    pub(crate) key: usize,
    /// Whether it does not ask the node that is to be avoided.
    pub(crate) avoids: bool,
    /// Requests answered as not executed.
    pub(crate) refused: u64,
    /// Reads without an answer.
    pub(crate) unanswered: u64,
    pub(crate) operations: Vec<Operation>,
}

impl Log {
    /// When writes were acknowledged, and for how long none had been.
    pub(crate) fn waits(&self) -> impl Iterator<Item = (Duration, Duration)> {
        let writes = self.operations.iter().filter(|it| it.kind == Kind::Write);
        let mut last = None;
        writes.filter_map(|it| it.end).map(move |now| {
            let wait = now - last.replace(now).unwrap_or(now);
            (now, wait)
        })
    }
}

/// What is known while clients work.
#[derive(Debug)]
pub(crate) struct Board {
    /// For each key when the last acknowledged write of the client that avoids a node was sent, in microseconds.
    written: Vec<AtomicU64>,
    is_over: AtomicBool,
}

impl Board {
    /// A key that has not been written since.
    pub(crate) fn unwritten_since(&self, time: Duration) -> Option<usize> {
        let sent = |sent: &AtomicU64| Duration::from_micros(sent.load(Ordering::Relaxed));
        self.written.iter().position(|last| sent(last) <= time)
    }
}

impl Load<'_> {
    /// Has the clients work while `act` does something: what that gave, and what they saw.
    pub(crate) fn during<T>(&self, act: impl FnOnce(&Board) -> T) -> anyhow::Result<(T, Vec<Log>)> {
        let written = (0..self.keys).map(|_| AtomicU64::new(0)).collect();
        let board = Board { written, is_over: AtomicBool::new(false) };
        std::thread::scope(|scope| {
            let start = |number: usize| {
                let client = self.client(number / 2, number % 2, &board);
                Builder::new().spawn_scoped(scope, move || client.work())
            };
            let clients = (0..2 * self.keys).map(start).collect::<std::io::Result<Vec<_>>>();
            let given = act(&board);
            board.is_over.store(true, Ordering::Relaxed);
            let join = |client: ScopedJoinHandle<'_, anyhow::Result<Log>>| {
                client.join().map_err(|_| anyhow!("a client fails"))?
            };
            let logs = clients?.into_iter().map(join).collect::<anyhow::Result<Vec<Log>>>()?;
            Ok((given, logs))
        })
    }

    fn client<'b>(&'b self, key: usize, which: usize, board: &'b Board) -> Client<'b> {
        let avoids = which == 0;
        let count = self.doors.len();
        let order = (0..count).map(|idx| (idx + key) % count);
        let asked = order.filter(|node| !avoids || Some(*node) != self.avoided);
        let doors: Vec<ListenAddresses> = asked.map(|node| self.doors[node]).collect();
        Client {
            load: self,
            board,
            protocol: self.protocols[(key + which) % 2],
            connections: doors.iter().map(|_| None).collect(),
            doors,
            log: Log { key, avoids, refused: 0, unanswered: 0, operations: Vec::new() },
        }
    }
}

struct Client<'a> {
    load: &'a Load<'a>,
    board: &'a Board,
    protocol: Protocol,
    doors: Vec<ListenAddresses>,
    /// One to each door.
    connections: Vec<Option<Connection>>,
    log: Log,
}

impl Client<'_> {
    fn work(mut self) -> anyhow::Result<Log> {
        for turn in 0.. {
            if self.board.is_over.load(Ordering::Relaxed) {
                break;
            }
            let number = self.load.numbers.fetch_add(1, Ordering::Relaxed) + 1;
            self.exchange(turn % self.doors.len(), Request::Set(number))?;
            self.exchange((turn + 1) % self.doors.len(), Request::Get)?;
        }
        Ok(self.log)
    }

    fn exchange(&mut self, door: usize, request: Request) -> anyhow::Result<()> {
        let connected = self.connections[door].take();
        let open = || Connection::open(self.doors[door], self.protocol);
        let clock = self.load.clock;
        let Ok(mut connection) = connected.map_or_else(open, Ok) else {
            clock.wait(PAUSE);
            return Ok(());
        };
        let start = clock.now();
        let sent = connection.send(&name_of(self.log.key), request);
        let answer = sent.and_then(|()| connection.receive(request));
        let end = clock.now();
        if answer.is_ok() && connection.is_open() {
            self.connections[door] = Some(connection);
        }
        let (kind, value, end) = match (answer, request) {
            (Ok(Answer::Done(value)), Request::Get) => (Kind::Read, value, Some(end)),
            (Ok(Answer::Done(value)), Request::Set(_)) => {
                if self.log.avoids {
                    let sent = u64::try_from(start.as_micros()).unwrap_or(u64::MAX);
                    self.board.written[self.log.key].store(sent, Ordering::Relaxed);
                }
                (Kind::Write, value, Some(end))
            }
            (Ok(Answer::NotDone), _) => {
                self.log.refused += 1;
                clock.wait(PAUSE);
                return Ok(());
            }
            (Ok(Answer::InDoubt) | Err(_), Request::Get) => {
                self.log.unanswered += 1;
                return Ok(());
            }
            (Ok(Answer::InDoubt) | Err(_), Request::Set(value)) => (Kind::Write, value, None),
            (Ok(Answer::Strange(text)), _) => bail!("{request:?} is answered {text}"),
        };
        self.log.operations.push(Operation { kind, value, start, end });
        Ok(())
    }
}
