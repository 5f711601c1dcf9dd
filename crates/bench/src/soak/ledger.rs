//! Writes to two databases without eviction, and checks that no acknowledged write is lost.
//!
//! The ledger has a fixed number of records. Each write raises a record's number by one, and its
//! reply shows the number before, so a later write cannot hide a loss. After a write with an
//! unknown outcome, the record may have either number, and is not written until a check has read
//! it. The same holds after a write that a crash of several nodes may have undone.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::Cluster;
use ringhold_types::prng::Prng;
use serde_json::json;

use crate::client::{Client, Protocol};
use crate::clock;

/// Fewer than the batches of a round, so the first round writes every record.
const RECORD_COUNT: usize = 1200;
/// It does not learn, so the keys of a pair stay in their own slots.
const SPREAD_DATABASE: usize = 1;
/// It [gathers and spreads](super::moves).
pub(super) const MOVING_DATABASE: usize = 2;
/// The writes that a crash of several nodes may lose (docs/guide/snapshots.md).
const LOSS_WINDOW: Duration = Duration::from_secs(1);
/// The pause between writes during a restart.
const WRITE_PAUSE: Duration = Duration::from_millis(5);
/// How long a check repeats a read that fails. A stalled host can cause a failover.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The errors which say that a write was not applied.
const REFUSALS: [&str; 5] = ["-TRYAGAIN", "-CLUSTERDOWN", "-NOREPLICAS", "-OOM", "-LOADING"];

/// What the cluster must hold, and the connections that write it.
pub(super) struct Ledger {
    ports: Vec<u16>,
    /// A connection to each node, or `None` after a failure.
    clients: Vec<Option<Client>>,
    records: Vec<Record>,
    next_idx: usize,
    prng: Prng,
    /// The clock of the acknowledgments.
    pub(super) clock: Clock,
    pub(super) outcomes: Outcomes,
}

/// The number of writes with each outcome.
#[derive(Default)]
pub(super) struct Outcomes {
    acknowledged_count: usize,
    refused_count: usize,
    unknown_count: usize,
}

struct Record {
    kind: Kind,
    database: usize,
    keys: Vec<String>,
    /// The value of each key. A missing key counts as 0.
    numbers: Vec<u64>,
    /// Whether the numbers may also be one higher.
    is_in_doubt: bool,
    /// Whether that may hold for only one of them.
    may_be_torn: bool,
    /// When its last write was acknowledged.
    acknowledged_at: Option<Duration>,
}

#[derive(Clone, Copy)]
enum Kind {
    /// One key that is incremented.
    Counter,
    /// One key that is overwritten.
    Register,
    /// Two keys in different slots that one transaction increments.
    Pair,
}

impl Ledger {
    /// Turns eviction off in its databases. `ports` are the nodes' RESP ports.
    pub(super) fn create(cluster: &Cluster, ports: &[u16]) -> anyhow::Result<Self> {
        for (database, is_learning) in [(SPREAD_DATABASE, false), (MOVING_DATABASE, true)] {
            let settings = json!({"eviction": false, "colocation_edit": {"learning": is_learning}});
            cluster.request(0, &format!("PATCH /v1/ns/db{database}"), &settings.to_string())?;
        }
        Ok(Self {
            ports: ports.to_vec(),
            clients: ports.iter().map(|_| None).collect(),
            records: (0..RECORD_COUNT).map(Record::new).collect(),
            next_idx: 0,
            prng: Prng::new(2),
            clock: Clock::start(),
            outcomes: Outcomes::default(),
        })
    }

    /// Writes the next record through a random node, unless that node is down.
    pub(super) fn write(&mut self) -> anyhow::Result<()> {
        let node = usize::try_from(self.prng.below(self.ports.len() as u64))?;
        let open = || Client::open(self.ports[node], Protocol::Resp);
        let client = self.clients[node].take().map_or_else(open, Ok);
        let Ok(mut client) = client else { return Ok(()) };
        let record = &mut self.records[self.next_idx];
        self.next_idx = (self.next_idx + 1) % RECORD_COUNT;
        if record.is_in_doubt {
            return Ok(());
        }
        match record.write(&mut client) {
            Ok(Ok(replies)) => {
                record.acknowledge(&replies)?;
                record.acknowledged_at = Some(self.clock.now());
                self.outcomes.acknowledged_count += 1;
                self.clients[node] = Some(client);
            }
            Ok(Err(error)) if REFUSALS.iter().any(|it| error.starts_with(it)) => {
                self.outcomes.refused_count += 1;
            }
            Ok(Err(error)) if !error.starts_with("-INDOUBT") => {
                bail!("the write of {:?} failed: {error}", record.keys);
            }
            Ok(Err(_)) | Err(_) => {
                record.is_in_doubt = true;
                self.outcomes.unknown_count += 1;
            }
        }
        Ok(())
    }

    /// Keeps writing while `act` runs. `act` stays on this thread, because a node ends with the
    /// thread that started it.
    pub(super) fn write_during<T>(
        &mut self,
        act: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    self.write()?;
                    clock::wait(WRITE_PAUSE);
                }
                anyhow::Ok(())
            });
            let acted = act();
            is_done.store(true, Ordering::Relaxed);
            writer.join().map_err(|_| anyhow!("the ledger's writer panicked"))?.and(acted)
        })
    }

    /// Lets the next check miss the writes of the last second before a crash at `killed_at`. The
    /// writes of all records take longer than that, so each has at most one of them.
    ///
    /// A node that survives keeps its share of such a transaction (docs/guide/exceptions.md).
    pub(super) fn allow_loss_before(&mut self, killed_at: Duration, killed_count: usize) {
        for record in &mut self.records {
            if record.acknowledged_at.is_some_and(|at| at + LOSS_WINDOW > killed_at) {
                record.numbers.iter_mut().for_each(|number| *number -= 1);
                record.is_in_doubt = true;
            }
            record.may_be_torn = killed_count < self.ports.len();
        }
    }

    /// Reads every record through every node, and fails if one has a wrong number.
    pub(super) fn check(&mut self) -> anyhow::Result<()> {
        for &port in &self.ports {
            let mut read = Ok(Vec::new());
            Clock::start().wait_for(READ_TIMEOUT, || {
                read = read_all(port, &self.records);
                read.is_ok().then_some(())
            });
            let numbers = read.context("cannot read the ledger")?;
            self.records.iter_mut().zip(numbers).try_for_each(|(it, found)| it.settle(found))?;
        }
        Ok(())
    }
}

impl Outcomes {
    /// Fails if so few writes were acknowledged that the ledger proves little.
    pub(super) fn judge(&self) -> anyhow::Result<()> {
        let failed_count = self.refused_count + self.unknown_count;
        ensure!(self.acknowledged_count > failed_count, "most of the ledger's writes failed");
        Ok(())
    }
}

impl fmt::Display for Outcomes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged_count, refused_count, unknown_count } = self;
        write!(f, "{acknowledged_count} writes acknowledged, ")?;
        write!(f, "{refused_count} refused, {unknown_count} with an unknown outcome")
    }
}

impl Record {
    fn new(idx: usize) -> Self {
        let (kind, names): (_, &[&str]) = match idx % 3 {
            0 => (Kind::Counter, &["counter"]),
            1 => (Kind::Register, &["register"]),
            _ => (Kind::Pair, &["left", "right"]),
        };
        let keys = names.iter().map(|name| format!("{name}:{idx}")).collect();
        let database = if idx.is_multiple_of(2) { SPREAD_DATABASE } else { MOVING_DATABASE };
        Self {
            kind,
            database,
            keys,
            numbers: vec![0; names.len()],
            is_in_doubt: false,
            may_be_torn: false,
            acknowledged_at: None,
        }
    }

    /// Sends the next write. Returns the reply for each key, or else the first error reply.
    /// Fails if the connection does.
    fn write(&self, client: &mut Client) -> anyhow::Result<Result<Vec<String>, String>> {
        let (key, next) = (&self.keys[0], self.numbers[0] + 1);
        // `SELECT` has a line. So do the commands of a transaction, and the length of its array.
        let (commands, skipped_count) = match self.kind {
            Kind::Counter => (format!("INCR {key}"), 1),
            Kind::Register => (format!("SET {key} {next} GET"), 1),
            Kind::Pair => (format!("MULTI; INCR {key}; INCR {}; EXEC", self.keys[1]), 5),
        };
        select(client, self.database);
        commands.split("; ").for_each(|command| client.command(command.split(' ')));
        client.flush()?;
        let mut replies = Vec::new();
        for _ in 0..skipped_count + self.keys.len() {
            let reply = String::from_utf8_lossy(client.read_scalar()?).into_owned();
            if reply.starts_with('-') {
                return Ok(Err(reply));
            }
            replies.push(reply);
        }
        Ok(Ok(replies.split_off(skipped_count)))
    }

    /// Counts a write, and fails unless its `replies` show that it found the expected number.
    fn acknowledge(&mut self, replies: &[String]) -> anyhow::Result<()> {
        let reply_after = |&number: &u64| match self.kind {
            Kind::Counter | Kind::Pair => format!(":{}", number + 1),
            Kind::Register if number == 0 => "$-1".to_owned(),
            Kind::Register => number.to_string(),
        };
        let expected = Vec::from_iter(self.numbers.iter().map(reply_after));
        ensure!(
            replies == expected,
            "a write is lost or repeated: {:?} replied {replies:?} instead of {expected:?}",
            self.keys
        );
        self.numbers.iter_mut().for_each(|number| *number += 1);
        Ok(())
    }

    /// Ends any doubt, and fails unless the keys were `found` with possible numbers.
    fn settle(&mut self, found: Vec<u64>) -> anyhow::Result<()> {
        let pairs = found.iter().zip(&self.numbers);
        let gains = Vec::from_iter(pairs.map(|(found, known)| found.checked_sub(*known)));
        let gain_max = u64::from(self.is_in_doubt);
        let is_possible = gains.iter().all(|gain| gain.is_some_and(|gain| gain <= gain_max));
        let is_whole = gains.iter().all(|gain| *gain == gains[0]);
        ensure!(
            is_possible && (is_whole || self.may_be_torn),
            "a write is lost, repeated or torn: {:?} hold {found:?} instead of {:?} plus {gain_max} \
             in doubt",
            self.keys,
            self.numbers
        );
        self.numbers = found;
        self.is_in_doubt = false;
        self.may_be_torn = false;
        Ok(())
    }
}

/// Queues a `SELECT`.
pub(super) fn select(client: &mut Client, database: usize) {
    client.command(["SELECT", &database.to_string()].into_iter());
}

/// Returns the numbers in the keys of each record.
fn read_all(port: u16, records: &[Record]) -> anyhow::Result<Vec<Vec<u64>>> {
    let mut client = Client::open(port, Protocol::Resp)?;
    for record in records {
        select(&mut client, record.database);
        record.keys.iter().for_each(|key| client.get(key.as_bytes()));
    }
    client.flush()?;
    records.iter().map(|record| read_numbers(&mut client, record)).collect()
}

fn read_numbers(client: &mut Client, record: &Record) -> anyhow::Result<Vec<u64>> {
    ensure!(client.read_scalar()? == b"+OK", "cannot select the ledger's database");
    let mut read = || Ok(std::str::from_utf8(client.read_value()?.unwrap_or(b"0"))?.parse()?);
    record.keys.iter().map(|_| read()).collect()
}
