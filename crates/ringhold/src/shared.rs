//! What the workers share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ringhold_node::state::NodeState;
use ringhold_node::stats::Counter;

use crate::cluster::MemberStatus;
use crate::settings::{Drain, IoUring};
use crate::shards::Shards;
use crate::watchdog::Pulses;

/// What every worker can reach.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) node: NodeState,
    pub(crate) shards: Shards,
    /// What is known of the cluster.
    pub(crate) board: MemberStatus,
    /// What entries may take while the cluster has no setting for that, in bytes; `None`: that is not for the cluster to say.
    pub(crate) memory: Option<u64>,
    /// When a connection is given up in the middle of a request, or of an answer that is not read.
    pub(crate) stall_timeout: Duration,
    /// How long a stop waits for requests of the control plane.
    pub(crate) drain_timeout: Duration,
    /// What others must have before it leaves.
    pub(crate) drain: Drain,
    /// Whether workers serve many connections with one system call, where the system has it.
    pub(crate) io_uring: IoUring,
    /// The number of workers.
    pub(crate) workers: usize,
    /// Whether they make progress.
    pub(crate) pulses: Pulses,
    /// The Unix sockets that are listened on, by protocol: HTTP, RESP, and its cluster view. No other node is told of them.
    pub(crate) unix_listeners: [Vec<String>; 3],
    /// The number that the next connection gets.
    pub(crate) client_id_next: AtomicU64,
    /// The connections of RESP's standalone view that were closed because the node stops.
    pub(crate) standalone_closed_count: AtomicU64,
}

impl Shared {
    /// Counts a new connection and gives it a number; `None` when there are too many.
    pub(crate) fn admit(&self, worker: usize) -> Option<u64> {
        let most = self.node.tunables.connections_max.load(Ordering::Relaxed);
        if self.node.process.connections.fetch_add(1, Ordering::Relaxed) >= most {
            self.left();
            self.node.stats.add(worker, Counter::ConnectionsRejected, 1);
            return None;
        }
        self.node.stats.add(worker, Counter::Connections, 1);
        Some(self.client_id_next.fetch_add(1, Ordering::Relaxed))
    }

    /// Counts a connection that is gone.
    pub(crate) fn left(&self) {
        self.node.process.connections.fetch_sub(1, Ordering::Relaxed);
    }

    /// A connection without a request for so long is closed; `None`: never.
    pub(crate) fn idle_timeout(&self) -> Option<Duration> {
        let millis = self.node.tunables.idle_timeout_ms.load(Ordering::Relaxed);
        (millis > 0).then(|| Duration::from_millis(millis))
    }
}
