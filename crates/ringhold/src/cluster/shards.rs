//! Connects the node's shards to the membership state machine.
//!
//! A standalone node keeps no replication log, and its workers do no routing. When the map gains a
//! second member that may hold data, every shard switches to replicated mode while no worker is in
//! a batch ([`Shards::route_by`]). Existing data is kept.

use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::view::{Leases, View};
use ringhold_cluster::replication::Replicas;
use ringhold_cluster::replication::message::Message;
use ringhold_node::dispatch::prefetch;
use ringhold_node::membership::{self, Steps};
use ringhold_node::shard::ShardState;
use ringhold_node::shard::access::ShardLocks;
use ringhold_store::shard::Probe;
use ringhold_types::id::Member;
use ringhold_types::size::ByteSize;
use ringhold_types::time::Now;

use super::notice::Notice;
use crate::shards::Shards;
use crate::shared::Shared;

/// Whether a node's shards replicate their operations.
#[derive(Debug)]
enum Order {
    /// The node is standalone. Holds the last view in which it was.
    Alone(Option<Arc<View>>),
    /// The shards replicate to and from other members.
    Copied,
}

/// A member's shards, as driven by the cluster thread.
#[derive(Debug)]
pub(crate) struct MemberShards {
    shared: Arc<Shared>,
    order: Order,
}

impl MemberShards {
    /// Wraps the shards of a node that bootstraps a cluster and so starts standalone.
    pub(super) fn alone(shared: Arc<Shared>) -> Self {
        Self { shared, order: Order::Alone(None) }
    }

    /// Wraps the shards of a joining node. They are empty and serve no slot until the map assigns
    /// one.
    pub(super) fn joining(shared: Arc<Shared>) -> Self {
        let view = nobodys_view();
        let replicas = |idx, count| Replicas::new(Arc::clone(&view), idx, count);
        copy_all(&shared, Arc::clone(&view), replicas);
        Self { shared, order: Order::Copied }
    }

    /// Stops serving all slots if this node is standalone and holds no entries. Returns whether it
    /// did, in which case no acknowledged write is lost.
    pub(super) fn forsake(&mut self) -> bool {
        let shards = &self.shared.shards;
        let is_empty =
            || (0..shards.count()).all(|idx| shards.read(idx).shard().stats().entries == 0);
        if !self.is_alone() || !is_empty() {
            return false;
        }
        let view = nobodys_view();
        let mut is_forsaken = false;
        shards.route_if(Arc::clone(&view), || {
            // Check again, because a write may have arrived in the meantime.
            is_forsaken = is_empty();
            if is_forsaken {
                copy_each(&self.shared, |idx, count| Replicas::new(Arc::clone(&view), idx, count));
            }
            is_forsaken
        });
        if is_forsaken {
            self.order = Order::Copied;
        }
        is_forsaken
    }

    /// Returns whether this node is standalone.
    pub(super) fn is_alone(&self) -> bool {
        matches!(self.order, Order::Alone(_))
    }

    /// Applies the cluster's memory limit if it has changed since the previous map.
    fn follow_memory(&self, now: Now, map: &Map) {
        let Some(own) = self.shared.memory else { return };
        let before = self.shared.board.view().map_or(0, |view| view.map.memory);
        let limit = match map.memory {
            told if told == before => return,
            0 => own,
            told => told,
        };
        let refusal = if limit > 2 * own {
            Some(format!("{} exceeds the memory available on this machine", ByteSize(limit)))
        } else {
            self.shared.node.budget.set_limit(limit).err().map(|error| error.to_string())
        };
        if let Some(why) = refusal {
            self.shared.board.note(now.instant, Notice::MemoryStays { why });
        }
    }
}

/// Returns the view of a non-member, in which no slot has a primary.
fn nobodys_view() -> Arc<View> {
    let (map, leases) = (Arc::new(Map::unknown()), Arc::new(Leases::default()));
    Arc::new(View { map, me: Member::default(), leases })
}

/// Switches every shard to replicated mode and starts routing requests by `view`.
fn copy_all(shared: &Shared, view: Arc<View>, replicas: impl Fn(usize, usize) -> Replicas) {
    shared.shards.route_by(view, || copy_each(shared, replicas));
}

/// Switches every shard to replicated mode. No worker may be in a batch.
fn copy_each(shared: &Shared, replicas: impl Fn(usize, usize) -> Replicas) {
    let shards: &Shards = &shared.shards;
    for idx in 0..shards.count() {
        let content_types = Arc::clone(&shared.node.content_types);
        shards.write(idx).copy(replicas(idx, shards.count()), content_types);
    }
}

/// Gives any thread access to the shards of a node in replicated mode.
#[derive(Debug)]
pub(crate) struct Stepper<'s>(pub(crate) &'s Shared);

impl Steps for Stepper<'_> {
    fn count(&self) -> usize {
        self.0.shards.count()
    }

    fn step(&mut self, now: Now, idx: usize, step: impl FnOnce(&mut ShardState)) {
        let mut cell = self.0.shards.write(idx);
        step(&mut cell);
        self.0.shards.settle(&mut cell, now);
    }

    fn search(&self, messages: &[Message]) -> Vec<Probe> {
        prefetch::search(&self.0.shards, self.0.node.hash_seed, messages)
    }
}

impl Steps for MemberShards {
    fn count(&self) -> usize {
        if self.is_alone() { 0 } else { self.shared.shards.count() }
    }

    fn step(&mut self, now: Now, idx: usize, step: impl FnOnce(&mut ShardState)) {
        Stepper(&self.shared).step(now, idx, step);
    }

    fn search(&self, messages: &[Message]) -> Vec<Probe> {
        Stepper(&self.shared).search(messages)
    }
}

impl membership::Shards for MemberShards {
    fn publish(&mut self, now: Now, view: &Arc<View>) {
        self.shared.node.namespaces.follow(&view.map);
        self.follow_memory(now, &view.map);
        if let Order::Alone(last) = &mut self.order {
            if view.is_alone() {
                *last = Some(Arc::clone(view));
                self.shared.node.newest.set(Arc::clone(view));
                return self.shared.board.publish(view);
            }
            let last = last.take().unwrap_or_else(|| Arc::clone(view));
            let replicas = |idx, count| Replicas::alone(Arc::clone(&last), idx, count);
            copy_all(&self.shared, Arc::clone(view), replicas);
            self.order = Order::Copied;
        }
        for idx in 0..self.shared.shards.count() {
            self.step(now, idx, |cell| cell.set_view(now, Arc::clone(view)));
        }
        self.shared.shards.route_by(Arc::clone(view), || {});
        self.shared.node.newest.set(Arc::clone(view));
        self.shared.shards.post.retry_held();
        self.shared.board.publish(view);
    }
}
