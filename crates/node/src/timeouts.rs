//! How long a request waits for the cluster before its client gets an error.
//!
//! No timeout counts the time in which a member is [busy](ringhold_cluster::failover::busy).

use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::map::view::{LEADER_TIMEOUT, View};
use ringhold_types::time::{Duration, Instant};

use crate::state::NodeState;

/// The range of the failover timeout, in seconds.
pub(crate) const FAILOVER_TIMEOUT_SECONDS: RangeInclusive<u64> = 1..=600;
/// How long a request waits for something other than a failover, such as a load or a missing
/// replica. A primary also returns a forwarded request to its sender after this time.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a request waits while no metadata leader responds, so that no failover can complete.
pub(crate) const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(3);
/// Time that the last send of a request has to fail or to be refused, so that it is not in doubt.
const LAST_SEND_TIME: Duration = Duration::from_secs(2);
/// Interval between retries of a request that no member can execute.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The timeouts that apply at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// For a request that a member has, or may have.
    pub(crate) sent: Duration,
    /// For a request that waits for a member that can execute it.
    pub(crate) unsent: Duration,
}

impl Timeouts {
    pub(crate) fn of(node: &NodeState, view: &View, now: Instant) -> Self {
        let configured = Duration::from_millis(node.tunables.failover_timeout_ms.load(Relaxed));
        // An election must not end the wait of the requests that are older than it.
        let grace = LEADERLESS_TIMEOUT - LEADER_TIMEOUT;
        let before = Instant(now.0.saturating_sub(Instant(0).after(grace).0));
        // A node that stops with its cluster must get to its snapshot.
        let is_stopping = node.process.is_draining.load(Relaxed);
        let timeout = if view.has_leader(before) && !is_stopping {
            configured
        } else {
            configured.min(LEADERLESS_TIMEOUT)
        };
        let unsent = if node.loading.is_active() { timeout.min(WAIT_TIMEOUT) } else { timeout };
        Self { sent: timeout + LAST_SEND_TIME, unsent }
    }
}

/// How long a request waits for reply memory or for space in a replication log.
pub(crate) const DEFERRAL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a long command waits for memory outside the entries before it is refused.
pub(crate) const MEMORY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the other nodes have to reply. Health checks rely on `INFO`, so it must not wait for a
/// failover.
pub(crate) const BROADCAST_TIMEOUT: Duration = Duration::from_millis(750);
