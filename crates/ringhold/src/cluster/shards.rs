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
use ringhold_node::membership::{self, ShardAccess};
use ringhold_node::shard::ShardState;
use ringhold_node::shard::access::ShardLocks;
use ringhold_store::shard::Probe;
use ringhold_types::id::Member;
use ringhold_types::size::ByteSize;
use ringhold_types::time::{Duration, Instant, Now};

use super::notice::Notice;
use crate::shards::Shards;
use crate::shared::Shared;

/// How long periodic work waits for a shard's lock before it skips the shard.
const LOCK_WAIT: Duration = Duration::from_millis(5);

/// Whether a node's shards replicate their operations.
#[derive(Debug)]
enum Mode {
    /// The node is standalone. Holds the last view in which it was.
    Standalone(Option<Arc<View>>),
    /// The shards replicate to and from other members.
    Replicated,
}

/// A member's shards, as driven by the cluster thread.
#[derive(Debug)]
pub(crate) struct MemberShards {
    shared: Arc<Shared>,
    mode: Mode,
    /// The time of the last step that skipped a shard. That step waits for no further shard,
    /// because a transaction may hold all of them.
    skipped_at: Option<Instant>,
}

impl MemberShards {
    /// Wraps the shards of a node that bootstraps a cluster and so starts standalone.
    pub(super) fn standalone(shared: Arc<Shared>) -> Self {
        Self { shared, mode: Mode::Standalone(None), skipped_at: None }
    }

    /// Wraps the shards of a joining node. They are empty and serve no slot until the map assigns
    /// one.
    pub(super) fn joining(shared: Arc<Shared>) -> Self {
        let view = non_member_view();
        let replicas = |idx, count| Replicas::new(Arc::clone(&view), idx, count);
        start_replicating(&shared, Arc::clone(&view), replicas);
        Self { shared, mode: Mode::Replicated, skipped_at: None }
    }

    /// Stops serving all slots if this node is standalone and holds no entries. Returns whether it
    /// did, in which case no acknowledged write is lost.
    pub(super) fn stop_serving_if_empty(&mut self) -> bool {
        let shards = &self.shared.shards;
        let is_empty =
            || (0..shards.count()).all(|idx| shards.read(idx).store().stats().entries == 0);
        if !self.is_standalone() || !is_empty() {
            return false;
        }
        let view = non_member_view();
        let mut has_stopped = false;
        shards.route_if(Arc::clone(&view), || {
            // Check again, because a write may have arrived in the meantime.
            has_stopped = is_empty();
            if has_stopped {
                convert_shards(&self.shared, |idx, count| {
                    Replicas::new(Arc::clone(&view), idx, count)
                });
            }
            has_stopped
        });
        if has_stopped {
            self.mode = Mode::Replicated;
        }
        has_stopped
    }

    /// Returns whether this node is standalone.
    pub(super) fn is_standalone(&self) -> bool {
        matches!(self.mode, Mode::Standalone(_))
    }

    /// Applies the cluster's memory limit if it has changed since the previous map.
    fn apply_memory_limit(&self, now: Now, map: &Map) {
        let Some(own) = self.shared.memory else { return };
        let before = self.shared.status.view().map_or(0, |view| view.map.memory);
        let limit = match map.memory {
            configured if configured == before => return,
            0 => own,
            configured => configured,
        };
        let refusal = if limit > 2 * own {
            Some(format!("{} exceeds the memory available on this machine", ByteSize(limit)))
        } else {
            self.shared.node.budget.set_limit(limit).err().map(|error| error.to_string())
        };
        if let Some(why) = refusal {
            self.shared.status.note(now.instant, Notice::MemoryStays { why });
        }
    }
}

/// Returns the view of a non-member, in which no slot has a primary.
fn non_member_view() -> Arc<View> {
    let (map, leases) = (Arc::new(Map::unknown()), Arc::new(Leases::default()));
    Arc::new(View { map, me: Member::default(), leases })
}

/// Switches every shard to replicated mode and starts routing requests by `view`.
fn start_replicating(
    shared: &Shared,
    view: Arc<View>,
    replicas: impl Fn(usize, usize) -> Replicas,
) {
    shared.shards.route_by(view, || convert_shards(shared, replicas));
}

/// Switches every shard to replicated mode. No worker may be in a batch.
fn convert_shards(shared: &Shared, replicas: impl Fn(usize, usize) -> Replicas) {
    let shards: &Shards = &shared.shards;
    let log_excess = shards.read(0).new_log_excess();
    for idx in 0..shards.count() {
        let content_types = Arc::clone(&shared.node.content_types);
        let replicas = replicas(idx, shards.count());
        shards.write(idx).enable_replication(replicas, content_types, Arc::clone(&log_excess));
    }
}

/// Gives any thread access to the shards of a node in replicated mode.
#[derive(Debug)]
pub(crate) struct Stepper<'s>(pub(crate) &'s Shared);

impl ShardAccess for Stepper<'_> {
    fn count(&self) -> usize {
        self.0.shards.count()
    }

    fn step(&mut self, now: Now, idx: usize, step: impl FnOnce(&mut ShardState)) {
        let mut shard = self.0.shards.write(idx);
        step(&mut shard);
        self.0.shards.flush(&mut shard, now);
    }

    fn search(&self, messages: &[Message]) -> Vec<Probe> {
        prefetch::probe_messages(&self.0.shards, self.0.node.hash_seed, messages)
    }
}

impl ShardAccess for MemberShards {
    fn count(&self) -> usize {
        if self.is_standalone() { 0 } else { self.shared.shards.count() }
    }

    fn step(&mut self, now: Now, idx: usize, step: impl FnOnce(&mut ShardState)) {
        Stepper(&self.shared).step(now, idx, step);
    }

    fn try_step(&mut self, now: Now, idx: usize, step: impl FnOnce(&mut ShardState)) -> bool {
        let wait = if self.skipped_at == Some(now.instant) { Duration::ZERO } else { LOCK_WAIT };
        let Some(mut shard) = self.shared.shards.write_within(idx, wait) else {
            self.skipped_at = Some(now.instant);
            return false;
        };
        step(&mut shard);
        self.shared.shards.flush(&mut shard, now);
        true
    }

    fn search(&self, messages: &[Message]) -> Vec<Probe> {
        Stepper(&self.shared).search(messages)
    }
}

impl membership::Shards for MemberShards {
    fn publish(&mut self, now: Now, view: &Arc<View>) {
        self.shared.node.namespaces.apply_map(&view.map);
        self.apply_memory_limit(now, &view.map);
        if let Mode::Standalone(last) = &mut self.mode {
            if view.is_standalone() {
                *last = Some(Arc::clone(view));
                self.shared.node.latest_view.set(Arc::clone(view));
                return self.shared.status.publish(view);
            }
            let last = last.take().unwrap_or_else(|| Arc::clone(view));
            let replicas = |idx, count| Replicas::standalone(Arc::clone(&last), idx, count);
            start_replicating(&self.shared, Arc::clone(view), replicas);
            self.mode = Mode::Replicated;
        }
        for idx in 0..self.shared.shards.count() {
            self.step(now, idx, |shard| shard.set_view(now, Arc::clone(view)));
        }
        self.shared.shards.route_by(Arc::clone(view), || {});
        self.shared.node.latest_view.set(Arc::clone(view));
        self.shared.shards.outbox.retry_held();
        self.shared.status.publish(view);
    }
}
