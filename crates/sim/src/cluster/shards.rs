//! The shards of a simulated node, behind no locks: one thread steps them all.
//!
//! What they want told waits in the [`Post`], as at the real edge, until the node has it carried on.

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::rc::Rc;
use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::view::{Leases, View};
use ringhold_cluster::replication::message::Message;
use ringhold_cluster::replication::{Event, Phase, Release, Replicas, Role, Ticket};
use ringhold_node::dispatch::prefetch;
use ringhold_node::forward_frame::Length;
use ringhold_node::membership::peers::Frames;
use ringhold_node::membership::{self, Steps};
use ringhold_node::shard::ShardState;
use ringhold_node::shard::access::ShardLocks;
use ringhold_node::shard::content_types::ContentTypes;
use ringhold_store::hash::HashSeed;
use ringhold_store::shard::Probe;
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use crate::cluster::conditions::Conditions;
use crate::cluster::journal::Journal;
use crate::cluster::memory::Memory;
use crate::cluster::worker::Worker;
use crate::machine::Outputs;

/// The network has no bandwidth, so nothing waits for it: one long answer in so many finds its connection full all the same.
const CONGESTED_EVERY: u64 = 8;

/// What is to be told to other members, and to the clients that wait here.
#[derive(Debug, Default)]
pub struct Post {
    /// About slots, for other members.
    pub messages: Frames,
    /// Frames about clients' requests, for other members.
    pub requests: Vec<(Member, Vec<u8>)>,
    /// Frames about clients' requests that have come, this member's own for itself among them.
    pub came: Vec<(Member, Vec<u8>)>,
    /// Replies that waited for a commit.
    pub released: Vec<(Ticket, Release)>,
    /// Whether requests that wait may be tried again.
    pub is_ready: bool,
    /// Copies that failed a check, and which.
    pub voided: Vec<(Slot, &'static str)>,
}

impl Post {
    /// Whether there is nothing in it for the worker, nor for other members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.requests.is_empty()
            && self.came.is_empty()
            && self.released.is_empty()
            && !self.is_ready
    }
}

/// The shards.
#[derive(Debug)]
pub struct Shards {
    cells: Vec<RefCell<ShardState>>,
    routes: RefCell<Option<Arc<View>>>,
    /// What they want told.
    pub post: RefCell<Post>,
    content_types: Arc<ContentTypes>,
    hash_seed: HashSeed,
    conditions: Rc<Conditions>,
    /// Kept where keys are in a relaxed namespace.
    pub journal: Option<RefCell<Journal>>,
    /// Events to be counted.
    pub covered: Vec<&'static str>,
    /// Entries that had to make room, as last counted.
    evicted: u64,
    /// The last view of a node that founded a cluster and is alone in it still.
    alone: Option<Arc<View>>,
    /// How often room for a long answer was asked for.
    room_asked: Cell<u64>,
}

impl Shards {
    /// Empty ones, of a node that founds a cluster or comes into one.
    #[must_use]
    pub fn new(
        memory: &Memory,
        content_types: Arc<ContentTypes>,
        conditions: Rc<Conditions>,
        is_founder: bool,
    ) -> Self {
        let count = memory.geometry.shards;
        let cell = |idx| ShardState::new(idx, &memory.geometry, memory.seed, &memory.budget);
        let view = Arc::new(View {
            map: Arc::new(Map::unknown()),
            me: Member::default(),
            leases: Arc::new(Leases::default()),
        });
        let shards = Self {
            cells: (0..count).map(|idx| RefCell::new(cell(idx))).collect(),
            routes: RefCell::new(None),
            post: RefCell::default(),
            content_types,
            hash_seed: memory.seed,
            covered: Vec::new(),
            evicted: 0,
            conditions,
            journal: None,
            room_asked: Cell::new(0),
            alone: is_founder.then(|| Arc::clone(&view)),
        };
        if !is_founder {
            shards.copy(&view, |idx| Replicas::new(Arc::clone(&view), idx, count));
        }
        shards
    }

    /// Turns every shard into one with copies, and has requests routed by `view`.
    fn copy(&self, view: &Arc<View>, replicas: impl Fn(usize) -> Replicas) {
        for (idx, cell) in self.cells.iter().enumerate() {
            cell.borrow_mut().copy(replicas(idx), Arc::clone(&self.content_types));
        }
        *self.routes.borrow_mut() = Some(Arc::clone(view));
    }

    /// Sends the answer of a request to the member that asked, which may be this one.
    pub fn answer(&self, to: Member, frame: Vec<u8>) {
        if self.routes.borrow().as_ref().is_some_and(|view| view.me == to) {
            self.request_here(to, frame);
        } else {
            self.send_request(to, frame);
        }
    }

    /// The replication of a slot's shard; `None`: the node has been alone until now.
    #[must_use]
    pub fn replicas(&self, slot: Slot) -> Option<Ref<'_, Replicas>> {
        Ref::filter_map(self.read(self.shard_of(slot)), ShardState::replicas).ok()
    }

    /// Whether its copy of a slot has ever failed a check.
    #[must_use]
    pub fn has_voided(&self, slot: Slot) -> bool {
        self.post.borrow().voided.iter().any(|it| it.0 == slot)
    }

    /// What this member is to a slot.
    #[must_use]
    pub fn role(&self, slot: Slot) -> Role {
        let cell = self.read(self.shard_of(slot));
        cell.replicas().map_or(Role::Primary(Phase::Serving), |replicas| replicas.role(slot))
    }

    /// Checks what must always hold.
    ///
    /// # Panics
    ///
    /// When it does not.
    pub fn check_invariants(&self) {
        for cell in &self.cells {
            let cell = cell.borrow();
            cell.replicas().inspect(|replicas| replicas.check_invariants());
            cell.check_invariants();
        }
    }

    /// Reclaims what expired.
    pub fn reclaim(&mut self, now: Now, items_max: u64) {
        let mut is_any = false;
        for cell in &self.cells {
            let mut cell = cell.borrow_mut();
            let expired = cell.removed().expired;
            cell.tick(now, items_max);
            self.settle(&mut cell, now);
            is_any |= cell.removed().expired > expired;
        }
        if is_any {
            self.covered.push("cluster.expired");
        }
        let evicted = self.cells.iter().map(|cell| cell.borrow().removed().evicted).sum();
        if evicted > self.evicted {
            self.evicted = evicted;
            self.covered.push("cluster.evicted");
        }
    }
}

impl Steps for Shards {
    fn count(&self) -> usize {
        if self.alone.is_some() { 0 } else { self.cells.len() }
    }

    fn step(&mut self, now: Now, idx: usize, step: impl FnOnce(&mut ShardState)) {
        let mut cell = self.cells[idx].borrow_mut();
        step(&mut cell);
        self.settle(&mut cell, now);
    }

    fn search(&self, messages: &[Message]) -> Vec<Probe> {
        prefetch::search(self, self.hash_seed, messages)
    }
}

impl membership::Shards for Shards {
    fn publish(&mut self, now: Now, view: &Arc<View>) {
        self.publish_each(now, view, |_| {});
    }
}

/// The shards of a node whose worker serves clients while they learn of a new view, one after the other.
#[derive(Debug)]
pub struct Staggered<'a> {
    /// The shards.
    pub shards: &'a mut Shards,
    /// Who serves.
    pub worker: &'a mut Worker,
    /// What it wants done.
    pub out: &'a mut Outputs,
}

impl Steps for Staggered<'_> {
    fn count(&self) -> usize {
        Steps::count(self.shards)
    }

    fn step(&mut self, now: Now, idx: usize, step: impl FnOnce(&mut ShardState)) {
        self.shards.step(now, idx, step);
    }

    fn search(&self, messages: &[Message]) -> Vec<Probe> {
        self.shards.search(messages)
    }
}

impl membership::Shards for Staggered<'_> {
    fn publish(&mut self, now: Now, view: &Arc<View>) {
        let (worker, out) = (&mut *self.worker, &mut *self.out);
        self.shards.publish_each(now, view, |shards| {
            if worker.is_asked() {
                out.cover("cluster.shard-behind");
                worker.serve(now, shards, out);
            }
        });
    }
}

impl Shards {
    /// Hands a view to every shard, and lets `between` happen after each.
    fn publish_each(&mut self, now: Now, view: &Arc<View>, mut between: impl FnMut(&Self)) {
        self.covered.push("cluster.publish");
        if let Some(last) = self.alone.take() {
            if view.is_alone() {
                self.alone = Some(Arc::clone(view));
                return;
            }
            let count = self.cells.len();
            self.copy(view, |idx| Replicas::alone(Arc::clone(&last), idx, count));
        }
        for idx in 0..self.cells.len() {
            self.step(now, idx, |cell| cell.set_view(now, Arc::clone(view)));
            between(self);
        }
        *self.routes.borrow_mut() = Some(Arc::clone(view));
        self.post.borrow_mut().is_ready = true;
    }
}

impl ShardLocks for Shards {
    type Read<'a> = Ref<'a, ShardState>;
    type Write<'a> = RefMut<'a, ShardState>;
    type Routes<'a> = Ref<'a, Option<Arc<View>>>;

    fn routes(&self) -> Self::Routes<'_> {
        self.routes.borrow()
    }

    fn settle(&self, cell: &mut ShardState, now: Now) {
        cell.flush(now);
        if let (Some(journal), Some(replicas)) = (&self.journal, cell.replicas()) {
            journal.borrow_mut().note(replicas);
        }
        let Some(outbox) = cell.outbox() else { return };
        let mut post = self.post.borrow_mut();
        for (to, mut message) in outbox.messages.drain(..) {
            if self.conditions.is_garbling.get() {
                self.conditions.garble(to, &mut message);
            }
            post.messages.push(to, &message);
        }
        for event in outbox.events.drain(..) {
            match event {
                Event::Release { ticket, release } => post.released.push((ticket, release)),
                Event::Ready { .. } | Event::Deposed { .. } => post.is_ready = true,
                Event::Void { slot, check } => post.voided.push((slot, check)),
            }
        }
    }

    fn send_request(&self, to: Member, frame: Vec<u8>) {
        self.post.borrow_mut().requests.push((to, frame));
    }

    fn request_here(&self, me: Member, frame: Vec<u8>) {
        self.post.borrow_mut().came.push((me, frame));
    }

    fn undelivered_len(&self, _to: Member, _me: Member, _length: Length) -> usize {
        let asked = self.room_asked.replace(self.room_asked.get() + 1);
        if asked.is_multiple_of(CONGESTED_EVERY) { usize::MAX / 2 } else { 0 }
    }

    fn count(&self) -> usize {
        self.cells.len()
    }

    fn read(&self, idx: usize) -> Self::Read<'_> {
        self.cells[idx].borrow()
    }

    fn write(&self, idx: usize) -> Self::Write<'_> {
        self.cells[idx].borrow_mut()
    }

    fn try_write(&self, idx: usize) -> Option<Self::Write<'_>> {
        self.cells[idx].try_borrow_mut().ok()
    }
}
