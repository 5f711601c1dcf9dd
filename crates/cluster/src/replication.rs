//! Primary-backup replication of one shard's slots (docs/design/replication.md, sections 5 to 9).
//!
//! [`Replicas`] holds the replication state of every slot of a shard. Its inputs are views of the
//! map, messages from other members and the time. The caller checks whether a request may run
//! ([`Replicas::may_write`], [`Replicas::may_read`]), records the operation that it executed
//! ([`Replicas::append`]), and holds the reply until it gets an [`Event::Release`]. The data itself
//! is in the [`SlotStore`].
//!
//! ```text
//!           transfer starts            transfer ends
//!    Idle ───────────────────▶ Filling ─────────────▶ Backup ◀───────────────────┐
//!     ▲                           │ gap, or newer map    │ map names it          │ map names
//!     └───────────────────────────┴──────────────────────┤ primary               │ another
//!       map drops the replica                            ▼                       │ primary
//!                              Primary: Fence ─▶ Sync ─▶ Serving ─▶ Quiesce ─────┘
//! ```
//!
//! Correctness rests on the log rule: the logs of a slot's in-sync members are prefixes of one
//! another, and the shortest contains every acknowledged write.
//!
//! Invariants: `promised`, `commit` and the map index never decrease; the retained log starts at or
//! before `commit`; only a primary has followers, transfers and waiting replies.

mod admission;
mod backup;
pub mod effect_buffer;
mod eviction;
pub mod hot_key_leases;
mod log;
pub mod message;
mod primary;
mod propose;
mod queue;
mod replica;
mod scheduler;
pub mod slow_backups;
mod transfer;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrayvec::ArrayVec;
use ringhold_types::id::{Epoch, MapIdx, Member, Seq};
use ringhold_types::prefetch::{prefetch, prefetch_lines};
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Duration, Instant};

use crate::map::slot_set::SlotSet;
use crate::map::view::View;
use crate::map::{FILLING_MAX, ISR_MAX, Map};
use crate::replication::effect_buffer::{EffectBuffer, EffectBytes};
use crate::replication::message::{Body, Message, Position, Stamp};
use crate::testing::mutants::{Rule, without};
use hot_key_leases::HotKeyLeases;
use log::Spares;
use replica::{Needs, Replica};
pub use replica::{Phase, Role};
use scheduler::{Next, Scheduler, Set};
use slow_backups::Paces;

/// Timeout after which unacknowledged operations are sent again.
pub const RESEND_AFTER: Duration = Duration::from_millis(60);
/// Delay before a transfer restarts because its target ran out of memory or did not acknowledge the
/// end of the transfer.
pub const TRANSFER_STALL: Duration = Duration::from_millis(1500);
/// A backup gives up a slot after it has lacked memory for the next operation for this long.
pub const FULL_MAX: Duration = Duration::from_millis(500);
/// Maximum number of operations in a slot's log. Writes wait while the log is full.
pub const TAIL_COUNT_MAX: usize = 4096;
/// Maximum size of a slot's log in bytes. A single larger operation is admitted when the log is
/// empty.
pub const TAIL_LEN_MAX: usize = 4 << 20;

/// Maximum age of an unacknowledged write in relaxed mode. Beyond it, replies wait for the commit.
pub const LAG_MAX: Duration = Duration::from_millis(10);
/// Maximum bytes of unacknowledged writes per slot in relaxed mode. Beyond it, replies wait for the
/// commit.
pub const LAG_LEN_MAX: usize = 1 << 20;

/// The members whose acknowledgments and read leases a primary needs.
pub(crate) type Required = ArrayVec<Member, { ISR_MAX + FILLING_MAX }>;

/// The storage that holds the slots' data.
pub trait SlotStore {
    /// Applies an operation's effect atomically.
    ///
    /// # Errors
    ///
    /// [`Refused`] if memory is insufficient or the effect is malformed. Nothing was applied.
    fn apply(&mut self, slot: Slot, effect: &[u8]) -> Result<(), Refused>;

    /// Removes all data of a slot.
    fn clear(&mut self, slot: Slot);

    /// Sets the role in which the store holds a slot's data.
    fn set_kept(&mut self, slot: Slot, kept: Kept);

    /// Emits a bounded number of a slot's entries, starting at `cursor`, as effects that recreate
    /// them. Returns the next cursor, or `None` at the end. Every entry that exists for the whole
    /// scan is emitted.
    fn scan(
        &mut self,
        slot: Slot,
        cursor: Option<u64>,
        emit: &mut dyn FnMut(EffectBytes),
    ) -> Option<u64>;

    /// Returns the slot's clock and highest version.
    fn stamp(&self, slot: Slot) -> Stamp;

    /// Advances the slot's clock and highest version to at least `stamp`.
    fn observe(&mut self, slot: Slot, stamp: Stamp);
}

/// The role in which a store holds a slot's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kept {
    /// This node serves the slot, and expires and evicts its entries.
    Primary,
    /// Only the primary's operations change the slot.
    Backup,
    /// This node holds no replica of the slot.
    Nothing,
}

/// The reason why a store did not apply an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// There is not enough memory.
    NoRoom,
    /// The bytes are not a valid effect.
    Malformed,
}

/// An operation that the primary has executed and applied to its store.
#[derive(Clone, Debug)]
pub struct Executed {
    /// The changes that the operation made.
    pub effect: EffectBytes,
    /// The hash of the key that the operation touched, or 0 if it touched several.
    pub touched: u64,
    /// The slot's clock and highest version after the operation.
    pub stamp: Stamp,
}

/// A caller-chosen id for a reply that waits for a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The outcome of a reply that waited for a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// The operation is committed, so the reply can be sent unchanged.
    Done,
    /// The request was a write that may or may not have taken effect.
    InDoubt,
    /// The request changed nothing and may be retried on another node.
    NotExecuted,
}

/// A notification from replication to the code that executes requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A waiting reply can be sent.
    Release {
        /// The ticket that was passed to [`Replicas::wait`].
        ticket: Ticket,
        /// The outcome to report to the client.
        release: Release,
    },
    /// Held requests can be retried.
    Ready {
        /// The slot that became ready or freed log space.
        slot: Slot,
    },
    /// This member is no longer the primary, so held requests must be rerouted.
    Deposed {
        /// The slot for which this member stepped down.
        slot: Slot,
    },
    /// An invariant check failed, and this replica is now invalid.
    Void {
        /// The slot whose replica was discarded.
        slot: Slot,
        /// The failed check, A1 to A7 in section 16 of docs/design/replication.md.
        check: &'static str,
    },
}

/// The outputs of a call to [`Replicas`].
#[derive(Debug, Default)]
pub struct Outbox {
    /// Messages to send. The order must be preserved for each member and slot.
    pub messages: Vec<(Member, Message)>,
    /// Events for the code that holds requests and replies.
    pub events: Vec<Event>,
}

/// When to propose adding synced transfer targets to the in-sync set. In both cases the primary
/// requires their acknowledgments from now on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Additions {
    /// Propose them now.
    Proposed,
    /// Defer them to a later call, so that one map change covers more slots.
    Gathered,
}

/// A map change that a shard requests for some of its slots. The shard repeats it on every tick
/// until the change appears in the map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proposal {
    /// Add a member to the in-sync set after its transfer has finished.
    Add {
        /// The transfer target.
        who: Member,
        /// The transfer that synced the member.
        transfer_id: MapIdx,
    },
    /// Hand the slot over. The primary has already stopped serving it.
    HandOver {
        /// The new primary.
        to: Member,
    },
    /// Remove a backup that gave up the slot or from which the slot is migrating.
    Remove {
        /// The backup to remove.
        victim: Member,
    },
    /// Leave the in-sync set, because this member's replica is invalid.
    Resign,
}

/// The slots to which each proposal applies.
pub type Proposals = BTreeMap<Proposal, SlotSet>;

/// A migration step that the metadata leader requests from a slot's primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Want {
    /// Hand the slot over to another in-sync member.
    HandOver {
        /// The new primary.
        to: Member,
    },
    /// Remove a backup from the in-sync set.
    Remove {
        /// The backup to remove.
        victim: Member,
    },
}

crate::codec::encoded_enum!(Want, "wish" { 0 => HandOver { to }, 1 => Remove { victim } });

/// The reason why a request cannot be executed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// This member is not the slot's primary. Holds the primary according to the local map, if
    /// there is another one.
    Elsewhere(Option<Member>),
    /// The request must wait: the primary is not ready yet or is waiting for a lease.
    Held,
    /// The slot has fewer in-sync replicas than `min_insync`.
    TooFewCopies,
}

/// The replication state of one shard's slots.
#[derive(Debug)]
pub struct Replicas {
    view: Arc<View>,
    shard: usize,
    shards_log2: u32,
    /// Indexed by slot number / shard count. Grows on demand; slots beyond the end are idle.
    slots: Vec<Replica>,
    /// The state of every slot beyond the end of `slots`.
    idle: Replica,
    /// Pooled allocations for slots with writes in flight.
    spares: Spares,
    /// The last session id that this shard assigned.
    sid: u64,
    /// Slots with pending work.
    agenda: Scheduler,
    /// Indices of the slots with unsent operations, without duplicates.
    unsent: Vec<usize>,
    /// Slots with an outgoing state transfer.
    moving: Set,
    /// Round-robin cursor into `moving`.
    moving_next: usize,
    /// Acknowledgment latency of each backup.
    paces: Paces,
    loans: HotKeyLeases,
    /// Total size of the slot logs.
    tails: Tails,
    /// Writes wait while the logs of this shard's primary slots hold at least this many bytes.
    tails_len_max: usize,
}

/// Size of slot logs in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tails {
    /// Total for all slots.
    all: usize,
    /// Total for the slots of which this member is the primary.
    own: usize,
}

impl Replicas {
    /// Creates the state of shard `shard` out of `shards`, a power of two. All slots are idle,
    /// regardless of `view`, until [`Replicas::set_view`] supplies a newer view.
    #[must_use]
    pub fn new(view: Arc<View>, shard: usize, shards: usize) -> Self {
        let slots = usize::from(SLOTS) / shards;
        Self {
            view,
            shard,
            shards_log2: shards.trailing_zeros(),
            slots: Vec::new(),
            idle: Replica::default(),
            spares: Spares::default(),
            sid: 0,
            agenda: Scheduler::new(slots),
            unsent: Vec::new(),
            moving: Set::new(slots),
            moving_next: 0,
            paces: Paces::default(),
            loans: HotKeyLeases::default(),
            tails: Tails::default(),
            tails_len_max: usize::MAX,
        }
    }

    /// Creates the state of shard `shard` out of `shards`, a power of two, for a member that has
    /// run standalone until now. The member stays the primary of every slot and keeps its data.
    ///
    /// # Panics
    ///
    /// Panics unless `view` shows the member as the primary and only in-sync member of each slot.
    #[must_use]
    pub fn alone(view: Arc<View>, shard: usize, shards: usize) -> Self {
        let mut replicas = Self::new(view, shard, shards);
        let (map, me) = (replicas.map(), replicas.view.me);
        for slot in map.slots().filter(|slot| slot.index() & (shards - 1) == shard) {
            let config = map.slot(slot);
            assert!(
                config.primary == Some(me) && config.isr[..] == [me],
                "a standalone member is the primary and only replica of every slot"
            );
            *replicas.replica_mut(slot) = Replica::alone(config.epoch, config.generation);
            replicas.wake(slot);
        }
        replicas
    }

    /// Makes writes wait while the logs of the primary slots hold `len_max` bytes or more. A single
    /// larger operation is still admitted.
    pub fn bound_tails(&mut self, len_max: usize) {
        self.tails_len_max = len_max;
    }

    /// Returns the total size of the slot logs in bytes.
    #[must_use]
    pub fn tails_len(&self) -> usize {
        self.tails.all
    }

    #[inline]
    fn tail_of(&self, slot: Slot) -> Tails {
        let replica = self.replica(slot);
        let all = replica.tail.len();
        Tails { all, own: if replica.primary.is_some() { all } else { 0 } }
    }

    /// Updates the log size totals after a change to `slot`, whose log had the size `before`.
    #[inline]
    fn count_tail(&mut self, slot: Slot, before: Tails, out: &mut Outbox) {
        let after = self.tail_of(slot);
        let was_full = self.tails.own >= self.tails_len_max;
        self.tails.all = self.tails.all + after.all - before.all;
        self.tails.own = self.tails.own + after.own - before.own;
        if was_full && self.tails.own < self.tails_len_max {
            out.events.push(Event::Ready { slot });
        }
    }

    /// Returns the view that this shard has applied.
    #[must_use]
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// Returns this member's role for `slot`, which must belong to this shard.
    #[must_use]
    pub fn role(&self, slot: Slot) -> Role {
        self.replica(slot).role
    }

    /// Returns the sequence number of this replica's last operation on `slot`.
    #[must_use]
    pub fn last(&self, slot: Slot) -> Seq {
        self.replica(slot).tail.last().seq
    }

    /// Returns the position of operation `seq` of `slot`, or `None` if it has been trimmed or has
    /// not arrived.
    #[must_use]
    pub fn position(&self, slot: Slot, seq: Seq) -> Option<Position> {
        self.replica(slot).tail.at(seq)
    }

    /// Returns the last operation of `slot` that every in-sync member is known to have.
    #[must_use]
    pub fn commit(&self, slot: Slot) -> Seq {
        self.replica(slot).commit
    }

    /// Returns the number of primary slots and the number of backup or syncing slots. Takes time
    /// linear in the shard's slots.
    #[must_use]
    pub fn parts(&self) -> (u64, u64) {
        self.slots.iter().fold((0, 0), |(own, copies), replica| match replica.role {
            Role::Idle => (own, copies),
            Role::Filling | Role::Backup => (own, copies + 1),
            Role::Primary(_) => (own + 1, copies),
        })
    }

    /// Returns whether `slot` belongs to this shard.
    #[must_use]
    pub fn has(&self, slot: Slot) -> bool {
        slot.index() & ((1 << self.shards_log2) - 1) == self.shard
    }

    /// Returns the index of `slot` within this shard.
    #[inline]
    fn index(&self, slot: Slot) -> usize {
        slot.index() >> self.shards_log2
    }

    #[inline]
    fn replica(&self, slot: Slot) -> &Replica {
        self.slots.get(self.index(slot)).unwrap_or(&self.idle)
    }

    #[inline]
    fn replica_mut(&mut self, slot: Slot) -> &mut Replica {
        self.replica_with_spares(slot).0
    }

    /// Like `replica_mut`, but also borrows the allocation pool.
    #[inline]
    fn replica_with_spares(&mut self, slot: Slot) -> (&mut Replica, &mut Spares) {
        let idx = self.index(slot);
        if idx >= self.slots.len() {
            self.make_slots(idx + 1);
        }
        (&mut self.slots[idx], &mut self.spares)
    }

    #[cold]
    fn make_slots(&mut self, count: usize) {
        self.slots.resize_with(count, Replica::default);
    }

    /// Returns the slot at index `idx` of `slots`.
    fn slot_at(&self, idx: usize) -> Slot {
        let number = u16::try_from(idx << self.shards_log2 | self.shard).ok();
        number.and_then(Slot::new).expect("the index maps to a valid slot")
    }

    /// Prefetches the state that a read of `slot` needs.
    #[inline]
    pub fn fetch(&self, slot: Slot) {
        prefetch(self.replica(slot));
    }

    /// Prefetches the state that a write or a message for `slot` needs, including the pointers that
    /// [`Replicas::fetch_more`] follows.
    #[inline]
    pub fn fetch_to_write(&self, slot: Slot) {
        prefetch_lines::<2>(self.replica(slot));
    }

    /// Prefetches the slot's heap-allocated state. Call this once the first prefetch has had time
    /// to complete.
    #[inline]
    pub fn fetch_more(&self, slot: Slot) {
        let replica = self.replica(slot);
        let is_under_way = replica.tail.fetch();
        if let Some(primary) = &replica.primary {
            prefetch_lines::<2>(&**primary);
            if !is_under_way {
                self.spares.fetch();
            }
        }
    }

    /// Returns an empty buffer for the next operation's effect.
    #[inline]
    pub fn buffer(&mut self) -> EffectBuffer {
        self.spares.buffers.take()
    }

    /// Schedules `slot` for the next tick.
    fn wake(&mut self, slot: Slot) {
        self.agenda.wake(self.index(slot));
    }

    fn map(&self) -> Arc<Map> {
        Arc::clone(&self.view.map)
    }

    /// Applies a newer view. After this returns, no slot of this shard acts on an older one.
    pub fn set_view(
        &mut self,
        now: Instant,
        view: Arc<View>,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let old = std::mem::replace(&mut self.view, view);
        if self.view.map.idx < old.map.idx {
            self.view = old;
            return;
        }
        let map = Arc::clone(&self.view.map);
        self.paces.retain(|member| map.is_alive(member));
        let shard = (self.shard, self.shards_log2);
        for slot in map.changed_of_shard(&old.map, shard) {
            let tail = self.tail_of(slot);
            self.configure(now, (slot, old.map.slot(slot)), store, out);
            self.count_tail(slot, tail, out);
        }
    }

    /// Handles a replication message from another member.
    pub fn receive(
        &mut self,
        now: Instant,
        (from, message): (Member, &Message),
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let slot = message.slot;
        // An invalid replica can recover only through a new state transfer.
        let is_new = matches!(message.body, Body::TransferStart { .. });
        if !self.has(slot) || self.replica(slot).is_void && !is_new {
            return;
        }
        let at = (slot, from);
        let tail = self.tail_of(slot);
        match &message.body {
            &Body::Sync { epoch, generation, sid, ver } => {
                let session = backup::Session { epoch, generation, sid, ver };
                self.on_sync(at, session, store, out);
            }
            &Body::SyncAck { epoch, sid, last } => {
                self.on_sync_ack(now, at, (epoch, sid, last), store, out);
            }
            &Body::Fetch { epoch, sid, from } => self.on_fetch(at, (epoch, sid, from), store, out),
            &Body::Fetched { epoch, sid, from, ref operations } => {
                self.on_fetched(now, at, ((epoch, sid, from), operations), store, out);
            }
            &Body::Replicate { epoch, sid, prev, ref operations, commit, stamp } => {
                let head = backup::Head { epoch, sid, prev, commit, stamp };
                self.on_replicate(now, at, (head, operations), store, out);
            }
            &Body::Ack { epoch, sid, seq } => self.on_ack(now, at, (epoch, sid, seq), store, out),
            &Body::Gap { epoch, sid, last } => self.on_gap(now, at, (epoch, sid, last), out),
            &Body::Stale { promised } => self.on_stale(slot, promised, store, out),
            &Body::TransferStart { epoch, generation, sid, ver, transfer_id } => {
                let session = backup::Session { epoch, generation, sid, ver };
                self.on_transfer_start(at, session, transfer_id, store, out);
            }
            &Body::TransferPart { sid, number, ref effect } => {
                self.on_transfer_part(at, (sid, number), effect, store, out);
            }
            &Body::TransferDone { sid, number, base, ref tail, stamp } => {
                self.on_transfer_done(at, (sid, number), (base, tail, stamp), store, out);
            }
            &Body::GaveUp { sid } => self.on_gave_up(now, at, sid),
            // The caller handles this message, because evictions are executed like any other write.
            Body::Room { .. } => {}
        }
        self.count_tail(slot, tail, out);
    }

    /// Runs timed work: ends fences, retransmits operations and starts transfers. Call this every
    /// 10 ms.
    pub fn tick(&mut self, now: Instant, store: &mut impl SlotStore, out: &mut Outbox) {
        self.paces.judge(now);
        self.loans.tick(now);
        for idx in self.agenda.due(now) {
            let slot = self.slot_at(idx);
            if self.replica(slot).is_void {
                let is_listed = self.view.map.slot(slot).isr.contains(&self.view.me);
                self.agenda.keep(idx, if is_listed { Next::Turn } else { Next::Nothing });
            } else if self.replica(slot).primary.is_some() {
                let tail = self.tail_of(slot);
                self.tick_primary(now, slot, store, out);
                self.count_tail(slot, tail, out);
                let replica = self.replica(slot);
                if replica.role == Role::Primary(Phase::Fence) {
                    self.agenda.fence(idx, replica.fence_until);
                } else {
                    let next = match self.has_work(slot) {
                        false => Next::Nothing,
                        // Only waiting replies need every tick. Other work advances on a reply, a
                        // new map or the end of a fence.
                        true if replica.tail.has_waiting() => Next::Tick,
                        true => Next::Turn,
                    };
                    self.agenda.keep(idx, next);
                }
                if self.may_propose(slot) {
                    self.agenda.proposing.insert(idx);
                }
            }
        }
    }

    /// Returns the members whose acknowledgments and read leases the primary of `slot` needs: the
    /// other in-sync members in the newest map, plus every addition that it has proposed under this
    /// configuration.
    pub(crate) fn requires(&self, slot: Slot) -> impl Iterator<Item = Member> {
        let needs = self.replica(slot).needs;
        let one = if let Needs::One(member) = needs { Some(member) } else { None };
        let by_map = (needs == Needs::ByMap).then(|| self.requires_by_map(slot));
        one.into_iter().chain(by_map.into_iter().flatten())
    }

    /// Collects [`Replicas::requires`] into a list, for callers that modify the slot while they
    /// iterate.
    #[must_use]
    pub(crate) fn required(&self, slot: Slot) -> Required {
        let mut required = Required::new();
        match self.replica(slot).needs {
            Needs::Nobody => {}
            Needs::One(member) => required.push(member),
            Needs::ByMap => required.extend(self.requires_by_map(slot)),
        }
        required
    }

    fn requires_by_map(&self, slot: Slot) -> impl Iterator<Item = Member> {
        let isr = &self.view.map.slot(slot).isr;
        let in_sync = isr.iter().copied().filter(|member| *member != self.view.me);
        let pending = self.replica(slot).primary.iter().flat_map(|primary| &primary.pending_add);
        let is_added = |member: &Member| !isr.contains(member) && !without(Rule::PendingAdditions);
        in_sync.chain(pending.copied().filter(is_added))
    }

    /// Updates the cached required set of `slot` after a change to the map or to the proposed
    /// additions.
    fn note_needs(&mut self, slot: Slot) {
        let mut required = self.requires_by_map(slot);
        let needs = match (required.next(), required.next()) {
            (None, _) => Needs::Nobody,
            (Some(one), None) => Needs::One(one),
            (Some(_), Some(_)) => Needs::ByMap,
        };
        drop(required);
        let has_filling = !self.view.map.slot(slot).filling.is_empty();
        let replica = self.replica_mut(slot);
        if let Some(primary) = &mut replica.primary {
            replica.needs = needs;
            primary.is_changing = has_filling || primary.has_change();
        }
    }

    /// Returns the last operation of `slot` if it has not been sent to any backup yet.
    #[must_use]
    pub fn last_unsent(&self, slot: Slot) -> Option<Seq> {
        self.replica(slot).is_unsent.then(|| self.last(slot))
    }

    fn has_meta_lease(&self, now: Instant) -> bool {
        self.view.has_meta_lease(now) || without(Rule::MetaLease)
    }

    /// Raises the promised epoch of `slot`. Messages from lower epochs are rejected.
    fn promise(&mut self, slot: Slot, epoch: Epoch) {
        let replica = self.replica_mut(slot);
        replica.promised = replica.promised.max(epoch);
    }

    /// Allocates a session id.
    fn next_sid(&mut self) -> u64 {
        self.sid += 1;
        self.sid
    }

    /// Marks the replica invalid and discards its data after the invariant `check` failed.
    fn void(
        &mut self,
        slot: Slot,
        check: &'static str,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        self.step_down(slot, out);
        let replica = self.replica_mut(slot);
        replica.is_void = true;
        replica.role = Role::Idle;
        replica.forget();
        store.clear(slot);
        store.set_kept(slot, Kept::Nothing);
        self.wake(slot);
        out.events.push(Event::Void { slot, check });
    }

    /// Checks the invariants of every slot of this shard.
    ///
    /// # Panics
    ///
    /// Panics if an invariant is violated.
    pub fn check_invariants(&self) {
        let mut tails = Tails::default();
        for slot in Slot::all().filter(|&slot| self.has(slot)) {
            let replica = self.replica(slot);
            assert!(
                replica.tail.base().seq <= replica.commit,
                "the log starts at or before the commit"
            );
            assert!(
                replica.commit <= replica.tail.last().seq,
                "the commit does not exceed the log"
            );
            let is_primary = matches!(replica.role, Role::Primary(_));
            assert_eq!(replica.primary.is_some(), is_primary, "only a primary has primary state");
            let is_noted = replica.primary.iter().all(|it| it.is_changing || !it.has_change());
            assert!(is_noted, "`is_changing` is set while a membership change is pending");
            let required = self.requires_by_map(slot);
            assert!(self.requires(slot).eq(required), "the cached required set matches the map");
            assert!(
                is_primary || !replica.tail.has_waiting(),
                "only a primary has waiting replies"
            );
            assert!(
                replica.tail.is_in_order(replica.commit),
                "replies are released in gate order, at most once"
            );
            let Tails { all, own } = self.tail_of(slot);
            tails = Tails { all: tails.all + all, own: tails.own + own };
        }
        assert_eq!(tails, self.tails, "the log size totals match the logs");
    }
}
