//! The shards of a simulated node. One thread steps them all, so they need no locks.
//!
//! As in production, their output waits in the [`ShardOutbox`] until the node delivers it.

mod layouts;

use std::cell::{Cell, RefCell, RefMut};
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::view::{Leases, View};
use ringhold_cluster::replication::message::Message;
use ringhold_cluster::replication::{Event, Phase, Release, Replicas, Role, Ticket};
use ringhold_membership::peers::Frames;
use ringhold_node::namespaces::configure;
use ringhold_node::state::NodeState;
use ringhold_request::forward_frame::SizeClass;
use ringhold_shard::content_types::ContentTypes;
use ringhold_shard::locks::{self, Delivery, ReadGuard, WriteGuard};
use ringhold_shard::{ShardState, member};
use ringhold_store::hash::HashSeed;
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use crate::cluster::conditions::Conditions;
use crate::cluster::journal::Journal;
use crate::cluster::memory::Memory;
use crate::cluster::node::stall::Stall;
use crate::cluster::worker::Worker;
use crate::machine::Outputs;

/// One long reply in this many finds its connection congested. The simulated network has no
/// bandwidth limit, so backpressure would not occur otherwise.
const CONGESTED_EVERY: u64 = 8;

/// Pending output for other members and for clients that wait on this node.
#[derive(Debug, Default)]
pub struct ShardOutbox {
    /// Replication messages for other members.
    pub messages: Frames,
    /// Outgoing frames of forwarded requests and their replies.
    pub requests: Vec<(Member, Vec<u8>)>,
    /// Incoming frames of forwarded requests and their replies, including those that this member
    /// sent to itself.
    pub received: Vec<(Member, Vec<u8>)>,
    /// Replies that were waiting for a commit and can now be sent.
    pub released: Vec<(Ticket, Release)>,
    /// Whether waiting requests can be retried.
    pub is_ready: bool,
    /// Slots whose replica was invalidated, each with the name of the failed check.
    pub invalidated: Vec<(Slot, &'static str)>,
}

impl ShardOutbox {
    /// Returns whether nothing is pending for the worker or for other members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.requests.is_empty()
            && self.received.is_empty()
            && self.released.is_empty()
            && !self.is_ready
    }
}

/// All shards of one simulated node.
#[derive(Debug)]
pub struct Shards {
    locks: locks::Shards<Collector>,
    content_types: Arc<ContentTypes>,
    hash_seed: HashSeed,
    /// Coverage events that have not been reported yet.
    pub covered: Vec<&'static str>,
    /// Total number of evicted entries at the last check.
    evicted: u64,
    /// The latest view, while this node has bootstrapped a cluster and is still its only member.
    standalone_view: Option<Arc<View>>,
    /// Present only if the node runs the layout driver.
    layouts: Option<layouts::Layouts>,
    /// Present only if the namespaces of this node follow the map without that driver.
    namespaces_of: Option<Rc<NodeState>>,
    /// The worker's current stall, and the time that it read before.
    pub(super) stall: Cell<Option<(Stall, Now)>>,
    /// The replication messages that have arrived during the stall.
    pub(crate) unread: Vec<(Member, Vec<Message>)>,
}

impl Shards {
    /// Creates empty shards for a node that bootstraps or joins a cluster.
    #[must_use]
    pub fn new(
        memory: &Memory,
        content_types: Arc<ContentTypes>,
        conditions: Rc<Conditions>,
        is_bootstrap: bool,
    ) -> Self {
        let count = memory.geometry.shards;
        let shard = |idx| ShardState::new(idx, &memory.geometry, memory.seed, &memory.budget);
        let view = Arc::new(View {
            map: Arc::new(Map::unknown()),
            me: Member::default(),
            leases: Arc::new(Leases::default()),
        });
        let collector = Collector {
            outbox: RefCell::default(),
            conditions,
            journal: None,
            backpressure_checks: Cell::new(0),
        };
        let shards = Self {
            locks: locks::Shards::new((0..count).map(shard), collector).single_threaded(),
            content_types,
            hash_seed: memory.seed,
            covered: Vec::new(),
            evicted: 0,
            layouts: None,
            namespaces_of: None,
            stall: Cell::new(None),
            unread: Vec::new(),
            standalone_view: is_bootstrap.then(|| Arc::clone(&view)),
        };
        if !is_bootstrap {
            shards.enable_replication(&view, |idx| Replicas::new(Arc::clone(&view), idx, count));
        }
        shards
    }

    /// Returns the pending output of the shards.
    pub fn pending(&self) -> RefMut<'_, ShardOutbox> {
        self.locks.outbox.outbox.borrow_mut()
    }

    /// Starts to record the serving history, for keys in a relaxed namespace.
    pub(crate) fn enable_journal(&mut self) {
        self.locks.outbox.journal = Some(RefCell::default());
    }

    /// Reports the serving history and the coverage since the last call.
    pub(crate) fn report(&mut self, out: &mut Outputs) {
        self.locks.outbox.journal.iter_mut().for_each(|journal| journal.get_mut().report(out));
        self.covered.drain(..).for_each(|event| out.cover(event));
    }

    /// Makes `node` apply the settings of the namespaces in the map.
    pub(crate) fn follow_namespaces(&mut self, node: Rc<NodeState>) {
        self.namespaces_of = Some(node);
    }

    /// Applies the messages that have waited for the end of a stall.
    pub(super) fn receive_unread(&mut self, now: Now) {
        for (from, messages) in std::mem::take(&mut self.unread) {
            member::MemberShards::receive(self, now, from, messages);
        }
    }

    /// Does the part of the server's control plane, which turns eviction off in the shards.
    fn apply_namespaces(&self, now: Now, map: &Map) {
        let Some(node) = &self.namespaces_of else { return };
        node.namespaces.apply_map(map);
        for namespace in node.namespaces.all().iter().filter(|it| !it.policy.is_evicted) {
            configure(self, namespace, now).expect("the namespace is older than the first squeeze");
        }
    }

    fn are_routes_held(&self) -> bool {
        self.stall.get().is_some_and(|(stall, _)| stall.holds_routes())
    }

    /// Returns the shards for a node that bootstraps, to replace these unused ones.
    pub(crate) fn standalone(&self, memory: &Memory) -> Self {
        Self::new(
            memory,
            Arc::clone(&self.content_types),
            Rc::clone(&self.locks.outbox.conditions),
            true,
        )
    }

    /// Returns whether the node is its cluster's only member and holds no entries.
    pub(crate) fn is_standalone_and_empty(&self) -> bool {
        let is_empty = |state: WriteGuard<'_>| state.store().stats().entries == 0;
        self.standalone_view.is_some() && self.write_each().all(is_empty)
    }

    /// Enables replication on every shard and routes requests by `view`.
    fn enable_replication(&self, view: &Arc<View>, replicas: impl Fn(usize) -> Replicas) {
        let log_excess = self.read(0).new_log_excess();
        for (idx, mut shard) in self.write_each().enumerate() {
            let (types, excess) = (Arc::clone(&self.content_types), Arc::clone(&log_excess));
            shard.enable_replication(replicas(idx), types, excess);
        }
        self.pause().route_by(Arc::clone(view));
    }

    /// Returns whether the outbox has anything for this node's worker.
    pub(crate) fn has_notifications(&self) -> bool {
        let outbox = self.pending();
        outbox.is_ready || !outbox.released.is_empty() || !outbox.received.is_empty()
    }

    /// Returns the replication state of a slot's shard, or `None` if this node has always been the
    /// only member.
    #[must_use]
    pub(crate) fn replicas(&self, slot: Slot) -> Option<impl Deref<Target = Replicas>> {
        ReadGuard::try_map(self.read(self.shard_of(slot)), ShardState::replicas).ok()
    }

    /// Returns whether this node's replica of a slot was ever invalidated.
    #[must_use]
    pub(crate) fn was_invalidated(&self, slot: Slot) -> bool {
        self.pending().invalidated.iter().any(|it| it.0 == slot)
    }

    /// Returns this member's role for a slot.
    #[must_use]
    pub fn role(&self, slot: Slot) -> Role {
        let shard = self.read(self.shard_of(slot));
        shard.replicas().map_or(Role::Primary(Phase::Serving), |replicas| replicas.role(slot))
    }

    /// Checks the invariants of every shard.
    ///
    /// # Panics
    ///
    /// Panics if an invariant is violated.
    pub fn check_invariants(&self) {
        for shard in self.write_each() {
            shard.replicas().inspect(|replicas| replicas.check_invariants());
            shard.check_invariants();
        }
    }

    /// Reclaims expired entries and records coverage for expiry and eviction.
    pub(crate) fn reclaim(&mut self, now: Now, items_max: u64) {
        let mut is_any = false;
        for mut shard in self.write_each() {
            let expired = shard.removed().expired;
            shard.tick(now, items_max);
            self.flush(&mut shard, now);
            is_any |= shard.removed().expired > expired;
        }
        if is_any {
            self.covered.push("cluster.expired");
        }
        let evicted = self.write_each().map(|shard| shard.removed().evicted).sum();
        if evicted > self.evicted {
            self.evicted = evicted;
            self.covered.push("cluster.evicted");
        }
    }
}

impl member::MemberShards for Shards {
    fn count(&self) -> usize {
        if self.standalone_view.is_some() { 0 } else { self.locks.count() }
    }

    fn try_step(&mut self, now: Now, idx: usize, step: impl FnOnce(&mut ShardState)) -> bool {
        if self.stall.get().is_some_and(|(stall, _)| stall.holds_shard(idx)) {
            return false;
        }
        let mut shard = self.write(idx);
        step(&mut shard);
        self.flush(&mut shard, now);
        true
    }

    fn try_publish(&mut self, now: Now, view: &Arc<View>) -> bool {
        self.publish_each(now, view, |_| {});
        !self.are_routes_held()
    }

    fn receive(&mut self, now: Now, from: Member, messages: Vec<Message>) {
        if self.stall.get().is_some() {
            self.unread.push((from, messages));
        } else if self.standalone_view.is_none() {
            member::receive(now, from, &messages, self, self.hash_seed);
        }
    }
}

/// Wraps a node's shards so that the worker serves clients while the shards adopt a new view one at
/// a time.
#[derive(Debug)]
pub(crate) struct Staggered<'a> {
    pub shards: &'a mut Shards,
    /// The worker to run after each shard is updated.
    pub worker: &'a mut Worker,
    /// Collects the worker's outputs.
    pub out: &'a mut Outputs,
}

impl member::MemberShards for Staggered<'_> {
    fn count(&self) -> usize {
        member::MemberShards::count(self.shards)
    }

    fn try_step(&mut self, now: Now, idx: usize, step: impl FnOnce(&mut ShardState)) -> bool {
        self.shards.try_step(now, idx, step)
    }

    fn receive(&mut self, now: Now, from: Member, messages: Vec<Message>) {
        self.shards.receive(now, from, messages);
    }

    fn try_publish(&mut self, now: Now, view: &Arc<View>) -> bool {
        let (worker, out) = (&mut *self.worker, &mut *self.out);
        self.shards.publish_each(now, view, |shards| {
            if worker.has_ready_sessions() {
                out.cover("cluster.shard-behind");
                worker.serve(now, shards, out);
            }
        });
        !self.shards.are_routes_held()
    }
}

impl Shards {
    /// Adopts `view`, and calls `between` after each shard that gets it.
    fn publish_each(&mut self, now: Now, view: &Arc<View>, between: impl FnMut(&Self)) {
        self.covered.push("cluster.publish");
        self.apply_namespaces(now, &view.map);
        if self.standalone_view.is_some() && self.are_routes_held() {
            return;
        }
        if let Some(mut layouts) = self.layouts.take() {
            let is_for_shards = layouts.publish(now, view, self);
            self.layouts = Some(layouts);
            if !is_for_shards {
                return;
            }
        }
        if let Some(last) = self.standalone_view.take() {
            if view.is_standalone() {
                self.standalone_view = Some(Arc::clone(view));
                return;
            }
            self.leave_standalone(&last, view);
        }
        self.set_view(now, view, between);
    }

    /// Enables replication under `last`, the last standalone view, and routes requests by `routes`.
    fn leave_standalone(&self, last: &Arc<View>, routes: &Arc<View>) {
        let count = self.locks.count();
        self.enable_replication(routes, |idx| Replicas::standalone(Arc::clone(last), idx, count));
    }

    fn set_view(&mut self, now: Now, view: &Arc<View>, mut between: impl FnMut(&Self)) {
        for idx in 0..self.locks.count() {
            member::MemberShards::try_step(self, now, idx, |shard| {
                shard.set_view(now, Arc::clone(view));
            });
            between(self);
        }
        if self.are_routes_held() {
            return self.covered.push("stall.view-postponed");
        }
        self.pause().route_by(Arc::clone(view));
        self.pending().is_ready = true;
    }
}

impl Deref for Shards {
    type Target = locks::Shards;

    fn deref(&self) -> &Self::Target {
        &self.locks
    }
}

/// Collects the output of the shards.
#[derive(Debug)]
struct Collector {
    outbox: RefCell<ShardOutbox>,
    conditions: Rc<Conditions>,
    /// Serving history, present only if the keys are in a relaxed namespace.
    journal: Option<RefCell<Journal>>,
    /// Number of backpressure checks made for long replies.
    backpressure_checks: Cell<u64>,
}

impl Delivery for Collector {
    fn flush(&self, shard: &mut ShardState, now: Now) {
        shard.flush(now);
        if let (Some(journal), Some(replicas)) = (&self.journal, shard.replicas()) {
            journal.borrow_mut().record(replicas);
        }
        let Some(outbox) = shard.outbox() else { return };
        let mut pending = self.outbox.borrow_mut();
        for (to, mut message) in outbox.messages.drain(..) {
            if self.conditions.is_corrupting.get() {
                self.conditions.corrupt(to, &mut message);
            }
            pending.messages.push(to, &message);
        }
        for event in outbox.events.drain(..) {
            match event {
                Event::Release { ticket, release } => pending.released.push((ticket, release)),
                Event::Ready { .. } | Event::Deposed { .. } => pending.is_ready = true,
                Event::Invalidated { slot, check } => pending.invalidated.push((slot, check)),
            }
        }
    }

    fn send_request(&self, to: Member, frame: Vec<u8>) {
        self.outbox.borrow_mut().requests.push((to, frame));
    }

    fn send_to_self(&self, me: Member, frame: Vec<u8>) {
        self.outbox.borrow_mut().received.push((me, frame));
    }

    fn undelivered_len(&self, _to: Member, _me: Member, _length: SizeClass) -> usize {
        let checks = self.backpressure_checks.replace(self.backpressure_checks.get() + 1);
        if checks.is_multiple_of(CONGESTED_EVERY) { usize::MAX / 2 } else { 0 }
    }
}
