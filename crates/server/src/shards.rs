//! The server's shards, and the operations on them that need a clock.

#[cfg(test)]
mod tests;

use ringhold_shard::locks::{self, RwLock, RwLockWriteGuard};
use ringhold_types::time::Duration;

use crate::peer::outbox::SharedOutbox;
use ringhold_host::clock::Clock;

/// All shards of this node.
pub type Shards = locks::Shards<SharedOutbox>;

/// Drops the leases that this node holds if the clock has jumped.
pub fn check_clock(shards: &Shards, clock: &mut Clock) {
    if clock.has_jumped()
        && let Some(view) = &*shards.routes()
    {
        view.leases.distrust();
    }
}

/// Takes `lock` for writing, unless that takes longer than `wait`.
pub(crate) fn write_within<T>(lock: &RwLock<T>, wait: Duration) -> Option<RwLockWriteGuard<'_, T>> {
    // A timed wait first yields the CPU several times, even if it has no time. On a loaded machine,
    // doing that for every shard would take longer than a lease lasts.
    if wait.is_zero() { lock.try_write() } else { lock.try_write_for(wait) }
}
