//! Fault injection rounds: one node fails per round while clients read and write every key.
//!
//! Each key has one HTTP client and one RESP client. One of the two avoids the faulty node, so its
//! stalls measure the cluster's recovery instead of its own timeouts. The other uses all nodes.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::process::Signal;

use crate::client::{Connection, Protocol, Reply, Request};
use crate::clock::Clock;
use crate::cluster::{Cluster, Role};
use crate::history::{Kind, Operation, Register};
use crate::load::{Load, LoadProgress, Log, name_of};
use crate::network::{Link, Network};

/// How long clients run before the fault.
const BEFORE: Duration = Duration::from_millis(500);
/// How long the fault continues after every key has accepted a write again.
const AFTER: Duration = Duration::from_millis(300);
/// Maximum time for which a key may be unwritable.
pub const STALL_MAX: Duration = Duration::from_secs(5);

/// A fault to inject into one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// `kill -9`.
    Kill,
    /// `SIGSTOP` until the other nodes have taken over. Simulates a hung process.
    Stop,
    /// `SIGSTOP` for a fixed time, which may end before, during or after the failover.
    Pause(Duration),
    /// The node's link goes down. Simulates a lost host.
    HostLoss,
    /// The node is cut off from the other nodes in both directions. Clients still reach it.
    Cut,
    /// The node receives nothing from the other nodes.
    InboundCut,
    /// The other nodes receive nothing from the node.
    OutboundCut,
    /// The link between the node and the next node is cut in both directions.
    Link,
}

impl Fault {
    /// Returns whether the fault requires a virtual network.
    #[must_use]
    pub fn needs_network(self) -> bool {
        !matches!(self, Self::Kill | Self::Stop | Self::Pause(_))
    }

    /// Returns whether the node still receives client requests during the fault. It may reply
    /// later.
    fn is_reachable(self) -> bool {
        !matches!(self, Self::Kill | Self::HostLoss)
    }
}

/// The longest gap between acknowledged writes to one key, in each phase of a round.
#[derive(Clone, Copy, Debug)]
pub struct WriteStalls {
    /// The faulty node's role for the key.
    pub role: Role,
    /// Before the fault.
    pub before: Duration,
    /// During the fault.
    pub during: Duration,
    /// After the fault ended.
    pub after: Duration,
}

/// The client-side results of one round.
#[derive(Clone, Debug, Default)]
pub struct Round {
    /// The write stalls of each key.
    pub waits: Vec<WriteStalls>,
    /// Number of acknowledged writes.
    pub acked: u64,
    /// Number of writes with an unknown outcome.
    pub in_doubt: u64,
    /// Number of requests rejected as not executed.
    pub refused: u64,
    /// Number of successful reads.
    pub reads: u64,
    /// Number of successful reads that were sent to the faulty node at the end of the fault. Except
    /// for a pause, the other nodes had taken over by then.
    pub late_reads: u64,
}

/// A running cluster and the recorded history of each key.
#[derive(Debug)]
pub struct Trial {
    pub(crate) clock: Clock,
    pub(crate) cluster: Cluster,
    pub(crate) registers: Vec<Register>,
    /// The most recently written number.
    pub(crate) numbers: AtomicU64,
}

/// A read that was sent to the faulty node and whose reply is still pending.
struct PendingRead {
    key: usize,
    start: Duration,
    connection: Connection,
}

impl Trial {
    /// Starts three nodes of `program`, on a virtual network if `needs_network` is set.
    ///
    /// # Errors
    ///
    /// Fails if the nodes do not form a cluster.
    pub fn start(program: &str, keys: usize, needs_network: bool) -> anyhow::Result<Self> {
        let clock = Clock::start();
        let network = if needs_network { Some(Network::start(3)?) } else { None };
        let cluster = Cluster::start(program, network, &["64MiB"; 3], clock)?;
        let registers = vec![Register::default(); keys];
        Ok(Self { clock, cluster, registers, numbers: AtomicU64::new(0) })
    }

    /// Injects `fault` into node `victim`, ends the fault, and waits until the cluster is healthy.
    ///
    /// # Errors
    ///
    /// Fails if the history is not linearizable (a lost write or a stale read), a key is unwritable
    /// for [`STALL_MAX`], or the cluster does not recover.
    pub fn round(&mut self, victim: usize, fault: Fault) -> anyhow::Result<Round> {
        let keys = self.registers.len();
        let role = |key| self.cluster.role(victim, &name_of(key));
        let roles = (0..keys).map(role).collect::<anyhow::Result<Vec<Role>>>()?;
        let clock = self.clock;
        let load = Load {
            keys,
            addresses: self.cluster.client_addresses(),
            avoided: Some(victim),
            protocols: [Protocol::Http, Protocol::Resp],
            clock,
            numbers: &self.numbers,
        };
        let cluster = &mut self.cluster;
        let (times, logs) =
            load.during(|progress| run_fault(cluster, clock, victim, fault, progress, keys))?;
        // Check the history before reporting a stall: a wrong reply is the more serious and more
        // informative failure.
        let times = times.map(|(times, late)| (times, self.late_reads(late)));
        let (times, late) = match times {
            Ok((times, late)) => (Ok(times), late?),
            Err(error) => (Err(error), Vec::new()),
        };
        self.check_histories(&logs, &late)?;
        Ok(summary(&roles, times?, &logs, late.len()))
    }

    /// Collects the replies to the reads that were sent to the node during its fault.
    fn late_reads(&self, late: Vec<PendingRead>) -> anyhow::Result<Vec<(usize, Operation)>> {
        let mut reads = Vec::new();
        for PendingRead { key, start, mut connection } in late {
            // The node may close the connection instead of replying.
            match connection.receive(Request::Get) {
                Ok(Reply::Done(value)) => {
                    let end = Some(self.clock.now());
                    reads.push((key, Operation { kind: Kind::Read, value, start, end }));
                }
                Ok(Reply::Unexpected(reply)) => {
                    bail!("unexpected reply to a read of {}: {reply}", name_of(key))
                }
                Ok(Reply::NotDone | Reply::InDoubt) | Err(_) => {}
            }
        }
        Ok(reads)
    }

    /// Checks the history of every key. All clients must have stopped.
    pub(crate) fn check_histories(
        &mut self,
        logs: &[Log],
        late: &[(usize, Operation)],
    ) -> anyhow::Result<()> {
        for log in logs {
            self.registers[log.key].extend(log.operations.iter().copied());
        }
        for (key, read) in late {
            self.registers[*key].extend([*read]);
        }
        for key in 0..self.registers.len() {
            let last = self.read(key)?;
            let register = &mut self.registers[key];
            register.extend([last]);
            register.check().with_context(|| format!("{} is not linearizable", name_of(key)))?;
            register.prune(last.value);
        }
        Ok(())
    }

    /// Reads a key, trying the nodes in turn until one replies.
    fn read(&self, key: usize) -> anyhow::Result<Operation> {
        let mut addresses = self.cluster.client_addresses().into_iter().cycle();
        let read = self.clock.wait_for(STALL_MAX, || {
            let start = self.clock.now();
            let mut connection = Connection::open(addresses.next()?, Protocol::Http).ok()?;
            connection.send(&name_of(key), Request::Get).ok()?;
            let Ok(Reply::Done(value)) = connection.receive(Request::Get) else { return None };
            Some(Operation { kind: Kind::Read, value, start, end: Some(self.clock.now()) })
        });
        read.with_context(|| format!("timed out reading {}", name_of(key)))
    }
}

/// The start and end time of a fault.
#[derive(Clone, Copy)]
struct FaultInterval {
    begin: Duration,
    end: Duration,
}

/// Injects a fault, ends it, and waits for recovery. Runs while the clients are active.
fn run_fault(
    cluster: &mut Cluster,
    clock: Clock,
    victim: usize,
    fault: Fault,
    progress: &LoadProgress,
    keys: usize,
) -> anyhow::Result<(FaultInterval, Vec<PendingRead>)> {
    clock.wait(BEFORE);
    let begin = clock.now();
    inject(cluster, victim, fault)?;
    // Writes sent while the fault was being injected do not prove recovery.
    let injected_at = clock.now();
    if let Fault::Pause(length) = fault {
        clock.wait(length);
    } else {
        let is_written = || progress.unwritten_since(injected_at).is_none().then_some(());
        if clock.wait_for(STALL_MAX, is_written).is_none() {
            let key = progress.unwritten_since(injected_at).map(name_of).unwrap_or_default();
            bail!("{key} was unwritable for {STALL_MAX:?}");
        }
        clock.wait(AFTER);
    }
    let mut late = Vec::new();
    if fault.is_reachable() {
        for key in 0..keys {
            let protocol = if key % 2 == 0 { Protocol::Resp } else { Protocol::Http };
            let mut connection = Connection::open(cluster.client_addresses()[victim], protocol)?;
            let start = clock.now();
            connection.send(&name_of(key), Request::Get)?;
            late.push(PendingRead { key, start, connection });
        }
    }
    let end = clock.now();
    match fault {
        Fault::Kill => cluster.restart(victim)?,
        Fault::Stop | Fault::Pause(_) => cluster.signal(victim, Signal::CONT)?,
        Fault::HostLoss | Fault::Cut | Fault::InboundCut | Fault::OutboundCut | Fault::Link => {
            cluster.network()?.heal()?;
        }
    }
    cluster.await_healthy()?;
    Ok((FaultInterval { begin, end }, late))
}

fn inject(cluster: &Cluster, victim: usize, fault: Fault) -> anyhow::Result<()> {
    let next = (victim + 1) % 3;
    let (both, last) = ([next, (victim + 2) % 3], [next]);
    let (inbound, outbound) = match fault {
        Fault::Kill => return cluster.signal(victim, Signal::KILL),
        Fault::Stop | Fault::Pause(_) => return cluster.signal(victim, Signal::STOP),
        Fault::HostLoss => return cluster.network()?.set_link(victim, Link::Down),
        Fault::Cut => (&both[..], &both[..]),
        Fault::InboundCut => (&both[..], &[][..]),
        Fault::OutboundCut => (&[][..], &both[..]),
        Fault::Link => (&last[..], &last[..]),
    };
    let network = cluster.network()?;
    inbound.iter().try_for_each(|source| network.block_traffic(victim, *source))?;
    outbound.iter().try_for_each(|target| network.block_traffic(*target, victim))
}

fn summary(roles: &[Role], fault: FaultInterval, logs: &[Log], late_reads: usize) -> Round {
    let late_reads = late_reads as u64;
    let mut round = Round { reads: late_reads, late_reads, ..Round::default() };
    for log in logs {
        round.refused += log.refused;
        for operation in &log.operations {
            match (operation.kind, operation.end) {
                (Kind::Read, _) => round.reads += 1,
                (Kind::Write, None) => round.in_doubt += 1,
                (Kind::Write, Some(_)) => round.acked += 1,
            }
        }
        if log.avoids {
            let mut waits = [Duration::ZERO; 3];
            for (now, wait) in log.write_gaps() {
                let phase = usize::from(now > fault.begin) + usize::from(now > fault.end);
                waits[phase] = waits[phase].max(wait);
            }
            let [before, during, after] = waits;
            round.waits.push(WriteStalls { role: roles[log.key], before, during, after });
        }
    }
    round
}
