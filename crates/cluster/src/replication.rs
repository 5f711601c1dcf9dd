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
//!    Idle ───────────────────▶ Syncing ─────────────▶ Backup ◀───────────────────┐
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
mod all_slots;
mod backup;
mod dispatch;
pub mod effect_buffer;
mod eviction;
pub(crate) mod hot_key_leases;
mod log;
mod log_excess;
pub mod message;
mod primary;
mod propose;
mod queue;
mod received;
mod replica;
mod required;
mod resync;
mod retained;
mod scheduler;
pub(crate) mod slow_backups;
mod steady;
mod store;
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
use crate::map::{ISR_MAX, Map, TRANSFER_TARGETS_MAX};
use crate::replication::effect_buffer::{EffectBuffer, EffectBytes};
use crate::replication::message::{Message, Position, Stamp};
use crate::testing::mutants::{Rule, without};
use hot_key_leases::HotKeyLeases;
use log::Spares;
pub use log::WaitingReply;
pub use log_excess::LogExcess;
use replica::Replica;
pub use replica::{Phase, Role};
use scheduler::{NextCheck, Scheduler, SlotBitset};
use slow_backups::AckLatencies;
pub use store::{ApplyError, Digest, SlotStore, StoreRole};

/// Minimum timeout after which unacknowledged operations are sent again.
pub(crate) const RESEND_AFTER: Duration = Duration::from_millis(60);
/// Delay before a transfer restarts because its target ran out of memory or did not acknowledge the
/// end of the transfer.
pub const TRANSFER_RETRY_DELAY: Duration = Duration::from_millis(1500);
/// A backup gives up a slot after it has lacked memory for the next operation for this long.
pub(crate) const OUT_OF_MEMORY_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of operations in a slot's log. Writes wait while the log is full.
pub(crate) const LOG_COUNT_MAX: usize = 4096;
/// Maximum size of a slot's log in bytes. A single larger operation is admitted when the log is
/// empty.
pub(crate) const LOG_LEN_MAX: usize = 4 << 20;

/// Maximum age of an unacknowledged write in relaxed mode. Beyond it, replies wait for the commit.
pub(crate) const LAG_MAX: Duration = Duration::from_millis(10);
/// Maximum bytes of unacknowledged writes per slot in relaxed mode. Beyond it, replies wait for the
/// commit.
pub(crate) const LAG_LEN_MAX: usize = 1 << 20;

/// Maximum number of a shard's slots that are checked on every tick for their waiting replies. More
/// than this wait for a slow backup rather than for a lost message, and are only polled.
const WATCHED_MAX: usize = 8;

/// The members whose acknowledgments and read leases a primary needs.
pub(crate) type Required = ArrayVec<Member, { ISR_MAX + TRANSFER_TARGETS_MAX }>;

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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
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
    /// Waiting requests can be retried.
    Ready {
        /// The slot that became ready or freed log space.
        slot: Slot,
    },
    /// This member is no longer the primary, so waiting requests must be rerouted.
    Deposed {
        /// The slot for which this member stepped down.
        slot: Slot,
    },
    /// An invariant check failed, and this replica is now invalid.
    Invalidated {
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
    Deferred,
}

/// A map change that a shard requests for some of its slots. The shard repeats it on every tick
/// until the change appears in the map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proposal {
    /// Add a member to the in-sync set after its transfer has finished.
    Add {
        /// The transfer target.
        target: Member,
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
pub enum MigrationStep {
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

crate::codec::encoded_enum!(MigrationStep, "wish" { 0 => HandOver { to }, 1 => Remove { victim } });

/// The reason why a request cannot be executed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// This member is not the slot's primary. Holds the primary according to the local map, if
    /// there is another one.
    Elsewhere(Option<Member>),
    /// The request must wait: the primary is not ready yet or is waiting for a lease.
    Wait,
    /// The slot has fewer in-sync replicas than `min_insync`.
    TooFewReplicas,
    /// The write must wait until the backups have acknowledged earlier ones.
    Throttled,
}

/// The replication state of one shard's slots.
#[derive(Debug)]
pub struct Replicas {
    view: Arc<View>,
    shard: usize,
    shards_log2: u32,
    /// Indexed by slot number / shard count. Grows on demand; slots beyond the end are idle.
    slots: Vec<Replica>,
    /// Number of slots whose primary is this member.
    primary_count: usize,
    /// The state of every slot beyond the end of `slots`.
    idle: Replica,
    /// Pooled allocations for slots with writes in flight.
    spares: Spares,
    /// The last session id that this shard assigned.
    sid: u64,
    /// Slots with pending work.
    scheduler: Scheduler,
    /// Indices of the slots with unsent operations, without duplicates.
    unsent: Vec<usize>,
    /// Slots with an outgoing state transfer.
    transferring: SlotBitset,
    /// Round-robin cursor into `transferring`.
    transferring_next: usize,
    /// Slots with a resync that may be waiting for digests, or sending what they have revealed.
    comparing: Vec<Slot>,
    /// Acknowledgment latency of each backup.
    ack_latencies: AckLatencies,
    hot_key_leases: HotKeyLeases,
    /// Total size of the slot logs.
    log_sizes: LogSizes,
    /// Writes wait while the logs of this shard's primary slots hold at least this many bytes.
    logs_len_max: usize,
    /// The bytes by which all shards of the node exceed that limit.
    log_excess: Arc<LogExcess>,
}

/// Size of slot logs in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LogSizes {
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
            primary_count: 0,
            idle: Replica::default(),
            spares: Spares::default(),
            sid: 0,
            scheduler: Scheduler::new(slots),
            unsent: Vec::new(),
            transferring: SlotBitset::new(slots),
            transferring_next: 0,
            comparing: Vec::new(),
            ack_latencies: AckLatencies::default(),
            hot_key_leases: HotKeyLeases::default(),
            log_sizes: LogSizes::default(),
            logs_len_max: usize::MAX,
            log_excess: Arc::default(),
        }
    }

    /// Creates the state of shard `shard` out of `shards`, a power of two, for a member that has
    /// run standalone until now. The member stays the primary of every slot and keeps its data.
    ///
    /// # Panics
    ///
    /// Panics unless `view` shows the member as the primary and only in-sync member of each slot.
    #[must_use]
    pub fn standalone(view: Arc<View>, shard: usize, shards: usize) -> Self {
        let mut replicas = Self::new(view, shard, shards);
        let (map, me) = (replicas.map(), replicas.view.me);
        for slot in map.slots().filter(|slot| slot.index() & (shards - 1) == shard) {
            let config = map.slot(slot);
            assert!(
                config.primary == Some(me) && config.isr[..] == [me],
                "a standalone member is the primary and only replica of every slot"
            );
            *replicas.replica_mut(slot) = Replica::standalone(config.epoch, config.generation);
            replicas.primary_count += 1;
            replicas.wake(slot);
        }
        replicas
    }

    /// Makes writes wait while the logs of the primary slots hold `len_max` bytes or more. A single
    /// larger operation is still admitted, and counts toward `excess`. The logs must be empty.
    pub fn limit_logs(&mut self, len_max: usize, excess: Arc<LogExcess>) {
        (self.logs_len_max, self.log_excess) = (len_max, excess);
    }

    /// Changes the limit of [`Replicas::limit_logs`] while the logs are in use.
    pub fn resize_logs(&mut self, len_max: usize) {
        let excess = |len_max| self.log_sizes.own.saturating_sub(len_max);
        self.log_excess.change(excess(self.logs_len_max), excess(len_max));
        self.logs_len_max = len_max;
    }

    /// Returns the total size of the slot logs in bytes.
    #[must_use]
    pub fn logs_len(&self) -> usize {
        self.log_sizes.all
    }

    #[inline]
    fn log_size_of(&self, slot: Slot) -> LogSizes {
        let replica = self.replica(slot);
        let all = replica.log.len();
        LogSizes { all, own: if replica.primary.is_some() { all } else { 0 } }
    }

    /// Updates the log size totals after a change to `slot`, whose log had the size `before`.
    #[inline]
    fn update_log_sizes(&mut self, slot: Slot, before: LogSizes, out: &mut Outbox) {
        let after = self.log_size_of(slot);
        let own_before = self.log_sizes.own;
        self.log_sizes.all = self.log_sizes.all + after.all - before.all;
        self.log_sizes.own = self.log_sizes.own + after.own - before.own;
        let (own, len_max) = (self.log_sizes.own, self.logs_len_max);
        if own_before.max(own) < len_max {
            return;
        }
        let excess = |len: usize| len.saturating_sub(len_max);
        if self.log_excess.change(excess(own_before), excess(own)) || own < len_max {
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

    /// Returns the highest epoch of `slot` that this member has accepted.
    #[inline]
    #[must_use]
    pub fn epoch(&self, slot: Slot) -> Epoch {
        self.replica(slot).promised
    }

    /// Returns the sequence number of this replica's last operation on `slot`.
    #[must_use]
    pub fn last(&self, slot: Slot) -> Seq {
        self.replica(slot).log.last().seq
    }

    /// Returns the position of operation `seq` of `slot`, or `None` if it has been trimmed or has
    /// not arrived.
    #[must_use]
    pub fn position(&self, slot: Slot, seq: Seq) -> Option<Position> {
        self.replica(slot).log.at(seq)
    }

    /// Returns the last operation of `slot` that every in-sync member is known to have.
    #[must_use]
    pub fn commit(&self, slot: Slot) -> Seq {
        self.replica(slot).commit
    }

    /// Returns the number of operations on primary slots that a backup has yet to acknowledge.
    #[must_use]
    pub fn uncommitted_count(&self) -> u64 {
        let primaries = self.slots.iter().filter(|it| matches!(it.role, Role::Primary(_)));
        primaries.map(|it| it.log.last().seq.0.saturating_sub(it.commit.0)).sum()
    }

    /// Returns the number of primary slots and the number of backup or syncing slots. Takes time
    /// linear in the shard's slots.
    #[must_use]
    pub fn role_counts(&self) -> (u64, u64) {
        self.slots.iter().fold((0, 0), |(own, backups), replica| match replica.role {
            Role::Idle => (own, backups),
            Role::Syncing | Role::Backup => (own, backups + 1),
            Role::Primary(_) => (own + 1, backups),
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
            self.grow_slots(idx + 1);
        }
        (&mut self.slots[idx], &mut self.spares)
    }

    #[cold]
    fn grow_slots(&mut self, count: usize) {
        self.slots.resize_with(count, Replica::default);
    }

    /// Returns the slot at index `idx` of `slots`.
    fn slot_at(&self, idx: usize) -> Slot {
        let number = u16::try_from(idx << self.shards_log2 | self.shard).ok();
        number.and_then(Slot::new).expect("the index maps to a valid slot")
    }

    /// Prefetches the state that a read of `slot` needs.
    #[inline]
    pub fn prefetch_for_read(&self, slot: Slot) {
        prefetch(self.replica(slot));
    }

    /// Prefetches the state that a write or a message for `slot` needs, including the pointers that
    /// [`Replicas::prefetch_indirect`] follows.
    #[inline]
    pub fn prefetch_for_write(&self, slot: Slot) {
        prefetch_lines::<2>(self.replica(slot));
    }

    /// Prefetches the slot's heap-allocated state. Call this once the first prefetch has had time
    /// to complete.
    #[inline]
    pub fn prefetch_indirect(&self, slot: Slot) {
        let replica = self.replica(slot);
        let is_in_flight = replica.log.prefetch();
        if let Some(primary) = &replica.primary {
            prefetch_lines::<2>(&**primary);
            if !is_in_flight {
                self.spares.prefetch();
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
        self.scheduler.wake(self.index(slot));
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
        self.ack_latencies.retain(|member| map.is_alive(member));
        for slot in map.changed_in_shard(&old.map, self.shard, self.shards_log2) {
            let log_size = self.log_size_of(slot);
            self.configure(now, slot, old.map.slot(slot), store, out);
            self.update_log_sizes(slot, log_size, out);
        }
        self.discard_released(&old.map, store);
    }

    /// Runs timed work: ends fences, retransmits operations and starts transfers. Call this every
    /// 10 ms while [`Self::needs_ticks`], and otherwise every 100 ms.
    pub fn tick(&mut self, now: Instant, store: &mut impl SlotStore, out: &mut Outbox) {
        self.ack_latencies.excuse_busy(now, &self.view);
        self.ack_latencies.classify(now);
        self.ack_latencies.report_progress(&self.view.leases);
        self.hot_key_leases.tick(now);
        let mut watched = 0..WATCHED_MAX;
        for idx in self.scheduler.due(now) {
            let slot = self.slot_at(idx);
            if self.replica(slot).is_invalid {
                let is_listed = self.view.map.slot(slot).isr.contains(&self.view.me);
                self.scheduler
                    .reschedule(idx, if is_listed { NextCheck::Poll } else { NextCheck::OnWake });
            } else if self.replica(slot).primary.is_some() {
                let log_size = self.log_size_of(slot);
                self.tick_primary(now, slot, store, out);
                self.update_log_sizes(slot, log_size, out);
                let replica = self.replica(slot);
                if replica.role == Role::Primary(Phase::Fence) {
                    self.scheduler.fence(idx, replica.fence_until);
                } else {
                    let next = match self.has_work(slot) {
                        false => NextCheck::OnWake,
                        // Only waiting replies need every tick. Other work advances on a reply, a
                        // new map or the end of a fence.
                        true if replica.log.has_waiting() && watched.next().is_some() => {
                            NextCheck::Tick
                        }
                        true => NextCheck::Poll,
                    };
                    self.scheduler.reschedule(idx, next);
                }
                if self.may_propose(slot) {
                    self.scheduler.proposing.insert(idx);
                }
            }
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
    fn invalidate(
        &mut self,
        slot: Slot,
        check: &'static str,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        self.step_down(slot, out);
        let replica = self.replica_mut(slot);
        replica.is_invalid = true;
        replica.role = Role::Idle;
        replica.clear_log();
        store.clear(slot);
        store.set_role(slot, StoreRole::Nothing);
        self.wake(slot);
        out.events.push(Event::Invalidated { slot, check });
    }

    /// Checks the invariants of every slot of this shard.
    ///
    /// # Panics
    ///
    /// Panics if an invariant is violated.
    pub fn check_invariants(&self) {
        self.check_idle_primaries();
        let mut log_sizes = LogSizes::default();
        for slot in Slot::all().filter(|&slot| self.has(slot)) {
            let replica = self.replica(slot);
            assert!(
                replica.log.base().seq <= replica.commit,
                "the log starts at or before the commit"
            );
            assert!(replica.commit <= replica.log.last().seq, "the commit does not exceed the log");
            let may_retain =
                replica.role == Role::Idle && self.view.map.retains(self.view.me.node, slot);
            assert!(replica.retained.is_none() || may_retain, "the map lists retained entries");
            let is_primary = matches!(replica.role, Role::Primary(_));
            assert_eq!(replica.primary.is_some(), is_primary, "only a primary has primary state");
            let is_noted = replica.primary.iter().all(|it| it.is_changing || !it.has_change());
            assert!(is_noted, "`is_changing` is set while a membership change is pending");
            let required = self.required_by_map(slot);
            assert!(
                self.required_members(slot).eq(required),
                "the cached required set matches the map"
            );
            assert!(is_primary || !replica.log.has_waiting(), "only a primary has waiting replies");
            assert!(
                replica.log.is_in_order(replica.commit),
                "replies are released in gate order, at most once"
            );
            let LogSizes { all, own } = self.log_size_of(slot);
            log_sizes = LogSizes { all: log_sizes.all + all, own: log_sizes.own + own };
        }
        assert_eq!(log_sizes, self.log_sizes, "the log size totals match the logs");
    }
}
