//! The schedule of restarts: graceful stops of one node, and crashes of one, two and all.

use std::fmt;
use std::time::Duration;

use anyhow::ensure;
use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::Cluster;
use rustix::process::Signal;

use super::ledger::Ledger;

/// The node in which a leak adds up. It restarts only in the first quarter of a run and at its end.
pub(super) const STEADY_NODE: usize = 0;
/// The time between restarts in a long run. Each takes seconds, so they are a small part of it.
const PERIOD_MAX: Duration = Duration::from_secs(240);
/// How long the ledger is written before a crash of several nodes, so that some of its writes are
/// just older than those that may be lost.
const LEAD_TIME: Duration = Duration::from_secs(3);
const CYCLE: [Restart; 5] = [
    Restart::Crash(&[1, 2]),
    Restart::Single { node: 1, signal: Signal::KILL },
    Restart::Single { node: 2, signal: Signal::TERM },
    Restart::Single { node: 2, signal: Signal::KILL },
    Restart::Single { node: 1, signal: Signal::TERM },
];
pub(super) const CRASH_OF_ALL: Restart = Restart::Crash(&[0, 1, 2]);

/// Decides when the next restart is due. The first is due at once.
pub(super) struct Restarts {
    period: Duration,
    first_quarter: Duration,
    due: Duration,
    count: usize,
}

#[derive(Clone, Copy)]
pub(super) enum Restart {
    /// One node gets a signal, which must lose no write.
    Single { node: usize, signal: Signal },
    /// Several nodes are killed at once, which may lose the last second.
    Crash(&'static [usize]),
}

impl Restarts {
    /// Returns the schedule for a run of `duration`.
    pub(super) fn within(duration: Duration) -> Self {
        Self {
            period: PERIOD_MAX.min(duration / 3),
            first_quarter: duration / 4,
            due: Duration::ZERO,
            count: 0,
        }
    }

    /// Returns the next restart if it is due at `now`, the time since the run began.
    pub(super) fn take_due(&mut self, now: Duration) -> Option<Restart> {
        if now < self.due {
            return None;
        }
        let restart = if now < self.first_quarter && self.count % 2 == 1 {
            CRASH_OF_ALL
        } else {
            CYCLE[self.count % CYCLE.len()]
        };
        self.due = now + self.period;
        self.count += 1;
        Some(restart)
    }

    /// Returns the number of scheduled restarts so far.
    pub(super) fn count(&self) -> usize {
        self.count
    }
}

impl Restart {
    /// Ends the nodes while `ledger` is written, starts them again, and waits until every slot has
    /// all its replicas.
    pub(super) fn run(self, cluster: &mut Cluster, ledger: &mut Ledger) -> anyhow::Result<()> {
        // A stalled host can have cost a replica, and the loss of both is no fault of the nodes.
        cluster.await_healthy()?;
        match self {
            Self::Single { node, signal } => {
                ledger.write_during(|| restart_one(cluster, node, signal))
            }
            Self::Crash(nodes) => {
                let clock = ledger.clock;
                let killed_at = ledger.write_during(|| kill(cluster, nodes, clock))?;
                ledger.allow_loss_before(killed_at, nodes.len());
                cluster.restart_together(nodes)?;
                cluster.await_healthy()
            }
        }
    }
}

impl fmt::Display for Restart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Single { node, signal: Signal::KILL } => write!(f, "kill of n{node}"),
            Self::Single { node, .. } => write!(f, "stop of n{node}"),
            Self::Crash(nodes) => write!(f, "kill of {} nodes", nodes.len()),
        }
    }
}

fn restart_one(cluster: &mut Cluster, node: usize, signal: Signal) -> anyhow::Result<()> {
    let status = cluster.stop(node, signal)?;
    ensure!(signal == Signal::KILL || status.success(), "the node ended with {status}");
    cluster.restart(node)?;
    cluster.await_healthy()
}

/// Kills `nodes` after the lead time, and returns when that began.
fn kill(cluster: &Cluster, nodes: &[usize], clock: Clock) -> anyhow::Result<Duration> {
    clock.wait(LEAD_TIME);
    let killed_at = clock.now();
    for &node in nodes {
        cluster.signal(node, Signal::KILL)?;
    }
    Ok(killed_at)
}
