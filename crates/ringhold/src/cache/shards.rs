//! The shards of a [`Cache`](super::Cache), each behind a lock. They belong to no cluster.

use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use ringhold_cluster::map::view::View;
use ringhold_node::forward_frame::SizeClass;
use ringhold_node::shard::ShardState;
use ringhold_node::shard::access::ShardLocks;
use ringhold_types::id::Member;
use ringhold_types::time::Now;

/// A shard's lock, aligned so that no two shards share a cache line.
#[repr(align(128))]
struct Padded(RwLock<ShardState>);

pub(super) struct Shards(Box<[Padded]>);

impl Shards {
    pub(super) fn new(shards: impl Iterator<Item = ShardState>) -> Self {
        Self(shards.map(|shard| Padded(RwLock::new(shard))).collect())
    }
}

impl ShardLocks for Shards {
    type Read<'a> = RwLockReadGuard<'a, ShardState>;
    type Write<'a> = RwLockWriteGuard<'a, ShardState>;
    type Routes<'a> = &'a Option<Arc<View>>;

    fn routes(&self) -> Self::Routes<'_> {
        &None
    }

    /// A standalone shard has nothing to replicate.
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

    #[inline]
    fn count(&self) -> usize {
        self.0.len()
    }

    #[inline]
    fn read(&self, idx: usize) -> Self::Read<'_> {
        self.0[idx].0.read()
    }

    #[inline]
    fn write(&self, idx: usize) -> Self::Write<'_> {
        self.0[idx].0.write()
    }

    #[inline]
    fn try_write(&self, idx: usize) -> Option<Self::Write<'_>> {
        self.0[idx].0.try_write()
    }
}
