//! A node's shards behind their locks, and the view by which requests are routed to them.
//!
//! The owner of the shards picks a [`Delivery`] and holds a `Shards<ItsDelivery>`. A reference to
//! that coerces to `&Shards`, which all other code takes, so that code is compiled only once.
//! Locking is a static call either way.
//!
//! Locks on several shards are taken only in ascending order; see [`super::access`].

mod sync;
#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::view::View;
use ringhold_request::forward_frame::SizeClass;
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;
pub use sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::shard::ShardState;
use crate::shard::write_log::LogState;

/// Shared access to a shard.
pub type ReadGuard<'a> = RwLockReadGuard<'a, ShardState>;
/// Exclusive access to a shard.
pub type WriteGuard<'a> = RwLockWriteGuard<'a, ShardState>;
/// The view used for routing. It is `None` on a standalone node, which serves every slot.
pub type Routes = Option<Arc<View>>;

/// Takes the output of shards and requests to other members.
pub trait Delivery: Debug {
    /// Implements [`Shards::flush`].
    fn flush(&self, shard: &mut ShardState, now: Now);

    /// Sends a [`ringhold_request::forward_frame`] frame to another member.
    fn send_request(&self, to: Member, frame: Vec<u8>);

    /// Like [`Self::send_request`], for a frame that is cheaper to copy than to allocate. It must
    /// not be a [long reply](ringhold_request::forward_frame::long_reply_len).
    fn send_copy(&self, to: Member, frame: &[u8]) {
        self.send_request(to, frame.to_vec());
    }

    /// Delivers a [`ringhold_request::forward_frame`] frame to this member, `me`, as if a peer had
    /// sent it.
    fn send_to_self(&self, me: Member, frame: Vec<u8>);

    /// Is to [`Self::send_to_self`] what [`Self::send_copy`] is to [`Self::send_request`].
    fn send_copy_to_self(&self, me: Member, frame: &[u8]) {
        self.send_to_self(me, frame.to_vec());
    }

    /// Returns the bytes of long replies ([`ringhold_request::forward_frame::long_reply_len`]) in
    /// class `class` that are queued for `to`. The recipient may be this member, `me`.
    fn undelivered_len(&self, to: Member, me: Member, class: SizeClass) -> usize;

    /// Sends a command to the metadata leader. It may be lost, as it is where there is no leader.
    fn propose(&self, _: Command) {}
}

/// The [`Delivery`] of shards that belong to no cluster.
#[derive(Clone, Copy, Debug)]
pub struct NoPeers;

impl Delivery for NoPeers {
    fn flush(&self, _: &mut ShardState, _: Now) {}

    fn send_request(&self, _: Member, _: Vec<u8>) {
        unreachable!("requests are forwarded only by a cluster view")
    }

    fn send_to_self(&self, _: Member, _: Vec<u8>) {
        unreachable!("requests are forwarded only by a cluster view")
    }

    fn undelivered_len(&self, _: Member, _: Member, _: SizeClass) -> usize {
        0
    }
}

/// A shard's lock, aligned so that no two shards share a cache line.
#[repr(align(128))]
#[derive(Debug)]
struct Padded(RwLock<ShardState>);

/// All shards of a node.
#[derive(Debug)]
pub struct Shards<D: ?Sized = dyn Delivery> {
    states: Box<[Padded]>,
    /// A thread holds the read lock for a whole batch.
    routes: RwLock<Routes>,
    /// Whether `routes` is set.
    is_routed: AtomicBool,
    is_single_threaded: bool,
    log_state: Arc<LogState>,
    /// The outputs that await delivery.
    pub outbox: D,
}

impl<D> Shards<D> {
    /// Puts each shard behind a lock.
    ///
    /// # Panics
    ///
    /// Panics unless the number of shards is a power of two.
    #[must_use]
    pub fn new(states: impl IntoIterator<Item = ShardState>, outbox: D) -> Self {
        let states: Box<[_]> = states.into_iter().map(|it| Padded(RwLock::new(it))).collect();
        assert!(states.len().is_power_of_two(), "the shard count is a power of two");
        let (routes, is_routed) = (RwLock::new(None), AtomicBool::new(false));
        let log_state = Arc::clone(&states[0].0.read().log.write_log.state);
        Self { states, routes, is_routed, is_single_threaded: false, log_state, outbox }
    }

    /// Declares that only one thread uses the shards. A wait for a lock could then never end, so it
    /// panics instead.
    #[must_use]
    pub fn single_threaded(self) -> Self {
        Self { is_single_threaded: true, ..self }
    }
}

impl<D: Delivery + ?Sized> Shards<D> {
    /// Returns the number of shards, which is a power of two.
    #[inline]
    pub fn count(&self) -> usize {
        self.states.len()
    }

    /// Returns the index of the shard that holds `slot`.
    #[inline]
    pub fn shard_of(&self, slot: Slot) -> usize {
        slot.index() & (self.count() - 1)
    }

    /// Locks shard `idx` for reading, blocking if necessary.
    #[inline]
    pub fn read(&self, idx: usize) -> ReadGuard<'_> {
        let lock = self.lock_of(idx);
        lock.try_read().unwrap_or_else(|| self.wait(|| lock.read()))
    }

    /// Locks shard `idx` for writing, blocking if necessary.
    #[inline]
    pub fn write(&self, idx: usize) -> WriteGuard<'_> {
        let lock = self.lock_of(idx);
        self.at_sync_point(lock.try_write().unwrap_or_else(|| self.wait(|| lock.write())))
    }

    /// Locks shard `idx` for writing if its lock is free.
    #[inline]
    pub fn try_write(&self, idx: usize) -> Option<WriteGuard<'_>> {
        self.lock_of(idx).try_write().map(|shard| self.at_sync_point(shard))
    }

    #[inline]
    fn at_sync_point<'s>(&self, mut shard: WriteGuard<'s>) -> WriteGuard<'s> {
        shard.advance_to(self.log_state.point());
        shard
    }

    /// Returns what the shards share about the write log.
    #[inline]
    pub fn log_state(&self) -> &Arc<LogState> {
        &self.log_state
    }

    /// Locks one shard after the other for reading.
    pub fn read_each(&self) -> impl Iterator<Item = ReadGuard<'_>> {
        (0..self.count()).map(|idx| self.read(idx))
    }

    /// Locks one shard after the other for writing.
    pub fn write_each(&self) -> impl Iterator<Item = WriteGuard<'_>> {
        (0..self.count()).map(|idx| self.write(idx))
    }

    /// Returns the lock of shard `idx`, for a caller that waits with a timeout. Its changes may
    /// precede the current sync point, so it must run no request and apply no message.
    #[inline]
    pub fn lock_of(&self, idx: usize) -> &RwLock<ShardState> {
        &self.states[idx].0
    }

    /// Returns the view used for routing.
    ///
    /// The view cannot change while the guard exists, so a caller that sees `None` may write to
    /// shards without admission checks.
    #[inline]
    pub fn routes(&self) -> RwLockReadGuard<'_, Routes> {
        self.routes.try_read().unwrap_or_else(|| self.wait(|| self.routes.read()))
    }

    /// Returns whether requests are routed, which is the case once the node is no longer
    /// standalone.
    #[inline]
    pub fn is_routed(&self) -> bool {
        self.is_routed.load(Ordering::Relaxed)
    }

    /// Waits for the batches in progress to end, and keeps new ones from starting.
    pub fn pause(&self) -> Pause<'_> {
        let routes = self.routes.try_write().unwrap_or_else(|| self.wait(|| self.routes.write()));
        Pause { routes, is_routed: &self.is_routed }
    }

    /// Like [`Self::pause`], but leaves the waiting to `lock`, which may give up.
    pub fn try_pause<'a>(
        &'a self,
        lock: impl FnOnce(&'a RwLock<Routes>) -> Option<RwLockWriteGuard<'a, Routes>>,
    ) -> Option<Pause<'a>> {
        Some(Pause { routes: lock(&self.routes)?, is_routed: &self.is_routed })
    }

    /// Flushes the pending replication messages and commit notifications of `shard`.
    ///
    /// Call it after each operation on a replicated shard while still holding the lock, so that a
    /// slot's messages are sent in the slot's order.
    #[inline]
    pub fn flush(&self, shard: &mut ShardState, now: Now) {
        self.outbox.flush(shard, now);
    }

    #[cold]
    #[inline(never)]
    fn wait<G>(&self, lock: impl FnOnce() -> G) -> G {
        assert!(!self.is_single_threaded, "a thread never waits for a lock that it holds");
        lock()
    }
}

/// A guard during which no batch is in progress, so that no shard stays locked for long.
#[derive(Debug)]
pub struct Pause<'a> {
    routes: RwLockWriteGuard<'a, Routes>,
    is_routed: &'a AtomicBool,
}

impl Pause<'_> {
    /// Routes the requests of later batches by `view`.
    pub fn route_by(&mut self, view: Arc<View>) {
        *self.routes = Some(view);
        self.is_routed.store(true, Ordering::Release);
    }
}
