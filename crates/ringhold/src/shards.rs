//! The node's [`ShardState`]s, each behind a reader-writer lock.
//!
//! Locks on several shards are taken only in ascending order; see `ringhold_node::shard::access`.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ringhold_cluster::map::view::View;
use ringhold_node::forward_frame::SizeClass;
use ringhold_node::messaging::Broker;
use ringhold_node::shard::ShardState;
use ringhold_node::shard::access::ShardLocks;
use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Now};

use crate::clock::Clock;
use crate::locks::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use crate::peer::outbox::SharedOutbox;

/// A shard's lock, aligned so that no two shards share a cache line.
#[repr(align(128))]
#[derive(Debug)]
struct Padded(RwLock<ShardState>);

/// All shards of this node.
#[derive(Debug)]
pub(crate) struct Shards {
    shards: Box<[Padded]>,
    /// The view by which requests are routed. A thread holds the read lock for a whole batch.
    routes: RwLock<Option<Arc<View>>>,
    /// Whether `routes` is set.
    is_routed: AtomicBool,
    /// The outputs of the shards that await delivery.
    pub(crate) outbox: SharedOutbox,
}

/// A guard during which no batch is in progress, so that no shard stays locked for long.
#[derive(Debug)]
pub(crate) struct Pause<'a> {
    routes: RwLockWriteGuard<'a, Option<Arc<View>>>,
    is_routed: &'a AtomicBool,
}

impl Pause<'_> {
    /// Routes the requests of later batches by `view`.
    pub(crate) fn route_by(&mut self, view: Arc<View>) {
        *self.routes = Some(view);
        self.is_routed.store(true, Ordering::Release);
    }
}

impl Shards {
    /// Puts each shard behind a lock.
    ///
    /// # Panics
    ///
    /// Panics unless the number of shards is a power of two.
    #[must_use]
    pub(crate) fn new(shards: Vec<ShardState>) -> Self {
        assert!(shards.len().is_power_of_two(), "the shard count is a power of two");
        Self {
            shards: shards.into_iter().map(|shard| Padded(RwLock::new(shard))).collect(),
            routes: RwLock::new(None),
            is_routed: AtomicBool::new(false),
            outbox: SharedOutbox::default(),
        }
    }

    /// Makes the shards report to `broker`, and the outbox deliver its outputs.
    #[must_use]
    pub(crate) fn with_broker(mut self, broker: &Arc<Broker>) -> Self {
        self.shards.iter().for_each(|shard| shard.0.write().set_broker(broker));
        self.outbox.broker = Arc::clone(broker);
        self
    }

    /// Routes requests by `view` from now on. `prepare` runs while no batch is in progress, so a
    /// batch that assumes a standalone node never sees a replicated shard.
    pub(crate) fn route_by(&self, view: Arc<View>, prepare: impl FnOnce()) {
        let mut pause = Pause { routes: self.routes.write(), is_routed: &self.is_routed };
        prepare();
        pause.route_by(view);
    }

    /// Waits up to `wait` for the batches in progress to end, and keeps new ones from starting.
    pub(crate) fn pause_within(&self, wait: Duration) -> Option<Pause<'_>> {
        Some(Pause { routes: write_within(&self.routes, wait)?, is_routed: &self.is_routed })
    }

    /// Returns whether requests are routed, which is the case once the node is no longer
    /// standalone.
    #[inline]
    pub(crate) fn is_routed(&self) -> bool {
        self.is_routed.load(Ordering::Relaxed)
    }

    /// Locks shard `idx` for writing, unless that takes longer than `wait`.
    pub(crate) fn write_within(
        &self,
        idx: usize,
        wait: Duration,
    ) -> Option<RwLockWriteGuard<'_, ShardState>> {
        write_within(&self.shards[idx].0, wait)
    }

    /// Drops the leases that this node holds if the clock has jumped.
    pub(crate) fn check_clock(&self, clock: &mut Clock) {
        if clock.has_jumped()
            && let Some(view) = &*self.routes.read()
        {
            view.leases.distrust();
        }
    }
}

/// A timed wait first yields the CPU several times, even if it has no time. On a loaded machine,
/// doing that for every shard would take longer than a lease lasts.
fn write_within<T>(lock: &RwLock<T>, wait: Duration) -> Option<RwLockWriteGuard<'_, T>> {
    if wait.is_zero() { lock.try_write() } else { lock.try_write_for(wait) }
}

impl ShardLocks for Shards {
    type Read<'a> = RwLockReadGuard<'a, ShardState>;
    type Write<'a> = RwLockWriteGuard<'a, ShardState>;
    type Routes<'a> = RwLockReadGuard<'a, Option<Arc<View>>>;

    #[inline]
    fn routes(&self) -> Self::Routes<'_> {
        self.routes.read()
    }

    fn flush(&self, shard: &mut ShardState, now: Now) {
        shard.flush(now);
        if let Some(outbox) = shard.outbox() {
            self.outbox.take_from(outbox);
        }
    }

    fn send_request(&self, to: Member, frame: Vec<u8>) {
        self.outbox.send_request(to, frame);
    }

    #[inline]
    fn send_copy(&self, to: Member, frame: &[u8]) {
        self.outbox.send_copy(to, frame);
    }

    fn send_to_self(&self, me: Member, frame: Vec<u8>) {
        self.outbox.route_received(me, frame);
    }

    fn undelivered_len(&self, to: Member, me: Member, length: SizeClass) -> usize {
        if to == me {
            self.outbox.unread_len(me, length)
        } else {
            self.outbox.unsent_len(to, length)
        }
    }

    #[inline]
    fn count(&self) -> usize {
        self.shards.len()
    }

    #[inline]
    fn read(&self, idx: usize) -> Self::Read<'_> {
        self.shards[idx].0.read()
    }

    #[inline]
    fn write(&self, idx: usize) -> Self::Write<'_> {
        self.shards[idx].0.write()
    }

    #[inline]
    fn try_write(&self, idx: usize) -> Option<Self::Write<'_>> {
        self.shards[idx].0.try_write()
    }
}
