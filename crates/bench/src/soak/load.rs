//! The evictable load, which keeps the nodes full.
//!
//! A round has phases of strings, collections, streams and scripts. Each phase leaves holes of
//! other sizes in the heap. Meanwhile subscribers, tracking clients and blocked clients connect and
//! leave.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::ensure;
use ringhold_types::prng::Prng;

use super::ledger::Ledger;
use crate::client::{Client, Protocol};
use crate::clock;

const IDLE_CONNECTIONS: usize = 600;
/// Limits on one pipeline, in commands and in bytes.
const BATCH_COUNT_MAX: usize = 100;
const BATCH_LEN_MAX: usize = 1 << 20;
/// Has tabs for spaces, which separate a command's arguments here.
const SCRIPT: &str = "local\tt={}for\ti=1,200\tdo\tt[i]={id=i,text=ARGV[1]}end\t\
                      return\tredis.call('set',KEYS[1],cjson.encode(t))";

/// The number of commands in a phase, and the command for a unique number.
pub(super) type Phase = (usize, fn(usize) -> String);

pub(super) const PHASES: [Phase; 8] = [
    (20_000, |id| format!("SET k{id} {}", "x".repeat([100, 1000, 15_000][id % 3]))),
    (8000, |id| format!("HSET k{id} {}", pairs(30, 200))),
    (6000, |id| format!("RPUSH k{id} {0} {0} {0}", "x".repeat(6000))),
    (600, |id| format!("SET k{id} {}", "x".repeat(200_000))),
    (50_000, |id| format!("HSETEX k{id} EX 600 FIELDS 1 f {}", "x".repeat(800))),
    (5000, |id| format!("ZADD k{id} {}", pairs(20, 300))),
    (20_000, |id| format!("XADD s{} MAXLEN 20 * f {}", id % 2000, "x".repeat(3000))),
    (3000, |id| format!("EVAL {SCRIPT}--{id} 1 k{id} {}", "x".repeat(100))),
];

/// The clients that send the phases.
pub(super) struct Load {
    ports: Vec<u16>,
    writers: Vec<Client>,
    idle: VecDeque<Client>,
    prng: Prng,
    pause: Duration,
    /// The node of the last batch. Nodes take turns, so each has a constant number of connections.
    node: usize,
    write_count: usize,
    /// Commands in all batches.
    pub(super) request_count: usize,
    /// Commands that failed with an error that allows a retry.
    pub(super) failed_count: usize,
}

impl Load {
    /// Connects to the RESP `ports`. The load waits for `pause` after each batch.
    pub(super) fn connect(ports: &[u16], pause: Duration) -> anyhow::Result<Self> {
        Ok(Self {
            ports: ports.to_vec(),
            writers: open_all(ports)?,
            idle: VecDeque::new(),
            prng: Prng::new(1),
            pause,
            node: 0,
            write_count: 0,
            request_count: 0,
            failed_count: 0,
        })
    }

    /// Replaces the writers' connections after a restart.
    pub(super) fn reconnect(&mut self) -> anyhow::Result<()> {
        self.writers = open_all(&self.ports)?;
        Ok(())
    }

    /// Sends one phase, with a write to `ledger` after each batch.
    pub(super) fn run(
        &mut self,
        (count, command): Phase,
        ledger: &mut Ledger,
    ) -> anyhow::Result<()> {
        let batch_count = BATCH_COUNT_MAX.min(BATCH_LEN_MAX / command(0).len());
        for _ in 0..count / batch_count {
            let mut batch = Vec::from_iter((self.write_count..).take(batch_count).map(command));
            self.write_count += batch_count;
            batch.push(format!("PUBLISH c{} {}", self.prng.below(50), "m".repeat(200)));
            batch.extend(
                (0..5).map(|_| format!("TOUCH k{}", self.prng.below(self.write_count as u64))),
            );
            self.node = (self.node + 1) % self.ports.len();
            self.send(self.node, &batch)?;
            self.replace_idle_connections(self.node)?;
            ledger.write()?;
            clock::wait(self.pause);
        }
        Ok(())
    }

    /// Fails if so many commands failed that the figures mean little.
    pub(super) fn judge(&self) -> anyhow::Result<()> {
        let failed_count_max = self.request_count / 100;
        ensure!(
            self.failed_count <= failed_count_max,
            "over 1% of the commands failed: use an idle host"
        );
        Ok(())
    }

    fn send(&mut self, node: usize, batch: &[String]) -> anyhow::Result<()> {
        let client = &mut self.writers[node];
        batch.iter().for_each(|command| client.command(command.split(' ')));
        client.flush()?;
        self.request_count += batch.len();
        for command in batch {
            let reply = String::from_utf8_lossy(client.read_scalar()?);
            let is_temporary = is_temporary(&reply);
            ensure!(is_temporary || !reply.starts_with('-'), "{command:.30} failed: {reply}");
            self.failed_count += usize::from(is_temporary);
        }
        Ok(())
    }

    fn replace_idle_connections(&mut self, node: usize) -> anyhow::Result<()> {
        let id = self.write_count;
        for commands in [
            format!("SUBSCRIBE c{} own{id}", self.prng.below(50)),
            format!("CLIENT TRACKING ON; GET t{id}"),
            format!("BLPOP q{id} 0"),
        ] {
            let mut client = Client::open(self.ports[node], Protocol::Resp)?;
            commands.split("; ").for_each(|command| client.command(command.split(' ')));
            client.flush()?;
            self.idle.push_front(client);
        }
        self.idle.truncate(IDLE_CONNECTIONS);
        Ok(())
    }
}

/// Returns whether `reply` is an error of a failover, which a stalled host can cause.
pub(super) fn is_temporary(reply: &str) -> bool {
    ["-TRYAGAIN", "-INDOUBT", "-CLUSTERDOWN"].iter().any(|error| reply.starts_with(error))
}

fn open_all(ports: &[u16]) -> anyhow::Result<Vec<Client>> {
    ports.iter().map(|port| Client::open(*port, Protocol::Resp)).collect()
}

/// Returns `count` pairs of a number and a distinct text of about `len` bytes.
fn pairs(count: usize, len: usize) -> String {
    Vec::from_iter((0..count).map(|it| format!("{it} {it}{}", "x".repeat(len)))).join(" ")
}
