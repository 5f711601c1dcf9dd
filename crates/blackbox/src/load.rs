//! Clients that read and write every key during a fault or a cluster change.
//!
//! Each key has two clients. Each continuously writes a new number through one node and then reads
//! the key through the next.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{Builder, ScopedJoinHandle};
use std::time::Duration;

use anyhow::{anyhow, bail};

use crate::client::{Connection, ListenAddresses, Protocol, Reply, Request};
use crate::clock::Clock;
use crate::history::{Kind, Operation};

/// Delay before the next request after a rejection.
const PAUSE: Duration = Duration::from_millis(2);

/// Returns the name of key number `key`.
pub(crate) fn name_of(key: usize) -> String {
    format!("key{key}")
}

/// The configuration of a client workload.
#[derive(Clone, Debug)]
pub(crate) struct Load<'a> {
    pub(crate) keys: usize,
    pub(crate) addresses: Vec<ListenAddresses>,
    /// A node that one client of each key never contacts. That client's stalls then measure the
    /// cluster's recovery, not timeouts on the failed node.
    pub(crate) avoided: Option<usize>,
    /// The protocols of the two clients of a key.
    pub(crate) protocols: [Protocol; 2],
    pub(crate) clock: Clock,
    /// The most recently written number, shared by all clients to keep values unique.
    pub(crate) numbers: &'a AtomicU64,
}

/// The operations and failures that one client recorded.
#[derive(Debug)]
pub(crate) struct Log {
    pub(crate) key: usize,
    /// Whether this is the client that skips [`Load::avoided`].
    pub(crate) avoids: bool,
    /// Number of requests rejected as not executed.
    pub(crate) refused: u64,
    /// Number of reads that got no reply.
    pub(crate) reads_without_reply: u64,
    pub(crate) operations: Vec<Operation>,
}

impl Log {
    /// Returns the time of each acknowledged write and the gap since the previous one.
    pub(crate) fn write_gaps(&self) -> impl Iterator<Item = (Duration, Duration)> {
        let writes = self.operations.iter().filter(|it| it.kind == Kind::Write);
        let mut last = None;
        writes.filter_map(|it| it.end).map(move |now| {
            let wait = now - last.replace(now).unwrap_or(now);
            (now, wait)
        })
    }
}

/// State shared between the running clients and the thread that injects the fault.
#[derive(Debug)]
pub(crate) struct LoadProgress {
    /// Per key, the send time in microseconds of the last acknowledged write by the client that
    /// avoids a node.
    written: Vec<AtomicU64>,
    is_over: AtomicBool,
}

impl LoadProgress {
    /// Returns a key that has no acknowledged write sent after `time`.
    pub(crate) fn unwritten_since(&self, time: Duration) -> Option<usize> {
        let sent = |sent: &AtomicU64| Duration::from_micros(sent.load(Ordering::Relaxed));
        self.written.iter().position(|last| sent(last) <= time)
    }
}

impl Load<'_> {
    /// Runs the clients while `act` runs. Returns the result of `act` and the clients' logs.
    pub(crate) fn during<T>(
        &self,
        act: impl FnOnce(&LoadProgress) -> T,
    ) -> anyhow::Result<(T, Vec<Log>)> {
        let written = (0..self.keys).map(|_| AtomicU64::new(0)).collect();
        let progress = LoadProgress { written, is_over: AtomicBool::new(false) };
        std::thread::scope(|scope| {
            let start = |number: usize| {
                let client = self.client(number / 2, number % 2, &progress);
                Builder::new().spawn_scoped(scope, move || client.work())
            };
            let clients = (0..2 * self.keys).map(start).collect::<std::io::Result<Vec<_>>>();
            let result = act(&progress);
            progress.is_over.store(true, Ordering::Relaxed);
            let join = |client: ScopedJoinHandle<'_, anyhow::Result<Log>>| {
                client.join().map_err(|_| anyhow!("a client thread panicked"))?
            };
            let logs = clients?.into_iter().map(join).collect::<anyhow::Result<Vec<Log>>>()?;
            Ok((result, logs))
        })
    }

    fn client<'b>(&'b self, key: usize, which: usize, progress: &'b LoadProgress) -> Client<'b> {
        let avoids = which == 0;
        let count = self.addresses.len();
        let order = (0..count).map(|idx| (idx + key) % count);
        let targets = order.filter(|node| !avoids || Some(*node) != self.avoided);
        let addresses: Vec<ListenAddresses> = targets.map(|node| self.addresses[node]).collect();
        Client {
            load: self,
            progress,
            protocol: self.protocols[(key + which) % 2],
            connections: addresses.iter().map(|_| None).collect(),
            addresses,
            log: Log { key, avoids, refused: 0, reads_without_reply: 0, operations: Vec::new() },
        }
    }
}

struct Client<'a> {
    load: &'a Load<'a>,
    progress: &'a LoadProgress,
    protocol: Protocol,
    addresses: Vec<ListenAddresses>,
    /// One connection per node, opened on demand.
    connections: Vec<Option<Connection>>,
    log: Log,
}

impl Client<'_> {
    fn work(mut self) -> anyhow::Result<Log> {
        for iteration in 0.. {
            if self.progress.is_over.load(Ordering::Relaxed) {
                break;
            }
            let number = self.load.numbers.fetch_add(1, Ordering::Relaxed) + 1;
            self.exchange(iteration % self.addresses.len(), Request::Set(number))?;
            self.exchange((iteration + 1) % self.addresses.len(), Request::Get)?;
        }
        Ok(self.log)
    }

    fn exchange(&mut self, node_idx: usize, request: Request) -> anyhow::Result<()> {
        let connected = self.connections[node_idx].take();
        let open = || Connection::open(self.addresses[node_idx], self.protocol);
        let clock = self.load.clock;
        let Ok(mut connection) = connected.map_or_else(open, Ok) else {
            clock.wait(PAUSE);
            return Ok(());
        };
        let start = clock.now();
        let sent = connection.send(&name_of(self.log.key), request);
        let reply = sent.and_then(|()| connection.receive(request));
        let end = clock.now();
        if reply.is_ok() && connection.is_open() {
            self.connections[node_idx] = Some(connection);
        }
        let (kind, value, end) = match (reply, request) {
            (Ok(Reply::Done(value)), Request::Get) => (Kind::Read, value, Some(end)),
            (Ok(Reply::Done(value)), Request::Set(_)) => {
                if self.log.avoids {
                    let sent = u64::try_from(start.as_micros()).unwrap_or(u64::MAX);
                    self.progress.written[self.log.key].store(sent, Ordering::Relaxed);
                }
                (Kind::Write, value, Some(end))
            }
            (Ok(Reply::NotDone), _) => {
                self.log.refused += 1;
                clock.wait(PAUSE);
                return Ok(());
            }
            (Ok(Reply::InDoubt) | Err(_), Request::Get) => {
                self.log.reads_without_reply += 1;
                return Ok(());
            }
            (Ok(Reply::InDoubt) | Err(_), Request::Set(value)) => (Kind::Write, value, None),
            (Ok(Reply::Unexpected(text)), _) => bail!("unexpected reply to {request:?}: {text}"),
        };
        self.log.operations.push(Operation { kind, value, start, end });
        Ok(())
    }
}
