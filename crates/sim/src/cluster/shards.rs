//! The shards of a simulated node. One thread steps them all, so a conflicting lock panics.
//!
//! As in production, their output waits in the [`ShardOutbox`] until the node delivers it.

use std::cell::{Cell, RefCell, RefMut};
use std::ops::Deref;
use std::rc::Rc;

use ringhold_cluster::map::command::Command;
use ringhold_cluster::replication::message::Message;
use ringhold_cluster::replication::{Event, Phase, Release, Replicas, Role, Ticket};
use ringhold_membership::peers::Frames;
use ringhold_node::state::NodeState;
use ringhold_request::forward_frame::SizeClass;
use ringhold_shard::ShardState;
use ringhold_shard::locks::{self, Delivery, ReadGuard};
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use crate::cluster::conditions::Conditions;
use crate::cluster::journal::Journal;
use crate::cluster::node::stall::Stall;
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
    /// Commands for the metadata leader, which the next tick proposes.
    pub commands: Vec<Command>,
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
    /// Total number of evicted entries at the last check.
    evicted: u64,
    /// The worker's current stall, and the time that it read before.
    pub(super) stall: Cell<Option<(Stall, Now)>>,
    /// The replication messages that have arrived during the stall.
    pub(crate) unread: Vec<(Member, Vec<Message>)>,
}

impl Shards {
    /// Creates the empty shards of `node`.
    #[must_use]
    pub fn new(node: &NodeState, conditions: Rc<Conditions>) -> Self {
        let (outbox, backpressure_checks) = Default::default();
        let collector = Collector { outbox, conditions, journal: None, backpressure_checks };
        let locks = locks::Shards::new(node.new_shards(), collector).single_threaded();
        Self { locks, evicted: 0, stall: Cell::new(None), unread: Vec::new() }
    }

    /// Steps and flushes shard `idx`, unless a stalled worker holds it.
    pub(super) fn try_step(
        &self,
        now: Now,
        idx: usize,
        step: impl FnOnce(&mut ShardState),
    ) -> bool {
        if self.stall.get().is_some_and(|(stall, _)| stall.holds_shard(idx)) {
            return false;
        }
        let mut shard = self.write(idx);
        step(&mut shard);
        self.flush(&mut shard, now);
        true
    }

    /// Returns the pending output of the shards.
    pub fn pending(&self) -> RefMut<'_, ShardOutbox> {
        self.locks.outbox.outbox.borrow_mut()
    }

    /// Starts to record the serving history, for keys in a relaxed namespace.
    pub(crate) fn enable_journal(&mut self) {
        self.locks.outbox.journal = Some(RefCell::default());
    }

    /// Reports the serving history since the last call.
    pub(crate) fn report(&mut self, out: &mut Outputs) {
        self.locks.outbox.journal.iter_mut().for_each(|journal| journal.get_mut().report(out));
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
            for id in shard.store().namespaces() {
                let used = shard.store().used_slots(id, Slot::MIN);
                let served = used.filter(|&slot| shard.is_primary(slot));
                assert_eq!(
                    shard.entries(id),
                    served.map(|slot| shard.store().slot_stats(id, slot).entries).sum::<u64>(),
                    "the store knows the roles"
                );
            }
        }
    }

    /// Reclaims expired entries and records coverage for expiry and eviction.
    pub(crate) fn reclaim(&mut self, now: Now, items_max: u64, out: &mut Outputs) {
        let mut is_any = false;
        for mut shard in self.write_each() {
            let expired = shard.removed().expired;
            shard.tick(now, items_max);
            self.flush(&mut shard, now);
            is_any |= shard.removed().expired > expired;
        }
        if is_any {
            out.cover("cluster.expired");
        }
        let evicted = self.write_each().map(|shard| shard.removed().evicted).sum();
        if evicted > self.evicted {
            let count = evicted - std::mem::replace(&mut self.evicted, evicted);
            out.note(|| format!("evicted {count} entries"));
            out.cover("cluster.evicted");
        }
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
        // Every third node sends like one with many workers.
        let view = shard.replicas().map(|it| it.view()).filter(|it| it.me.node.0 % 3 == 2);
        let stripe_mask = view.map_or(0, |it| ringhold_membership::peers::stripe_mask(12, &it.map));
        let Some(outbox) = shard.outbox() else { return };
        let mut pending = self.outbox.borrow_mut();
        pending.messages.stripe_mask = stripe_mask;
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

    fn propose(&self, command: Command) {
        self.outbox.borrow_mut().commands.push(command);
    }

    fn send_to_self(&self, me: Member, frame: Vec<u8>) {
        self.outbox.borrow_mut().received.push((me, frame));
    }

    fn undelivered_len(&self, _to: Member, _me: Member, _length: SizeClass) -> usize {
        let checks = self.backpressure_checks.replace(self.backpressure_checks.get() + 1);
        let is_congested = checks.is_multiple_of(CONGESTED_EVERY) && !self.conditions.is_far.get();
        if is_congested { usize::MAX / 2 } else { 0 }
    }
}
