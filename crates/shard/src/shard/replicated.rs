//! Replication of a shard's slots: operations executed here are sent to the backups, and operations
//! from other primaries are applied here.
//!
//! [`Replicas`] orders each slot's operations, and the storage engine holds the data. The engine
//! never removes entries on its own while it applies another member's operation. Memory is freed
//! beforehand, by operations on this member's own slots.

mod admission;
mod atomic_batch;
mod bulk;
mod clocks;
mod exchange;
mod memory;
mod packed;
mod patches;
mod ranges;
mod replay;
mod replica_read;
mod scan;
mod slot_store;
mod staged;
#[cfg(test)]
mod tests;

use std::mem;
use std::sync::Arc;

use admission::HomeLimit;
use atomic_batch::AtomicBatch;
use clocks::Clocks;
use memory::Shortfall;
pub use replay::Replayed;
use ringhold_cluster::map::AckMode;
use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::message::{Message, Stamp};
use ringhold_cluster::replication::{
    Additions, Executed, LogExcess, MigrationStep, Outbox, Proposals, Replicas, Role as ReplicaRole,
};
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_store::entry::{Change, ChangeValue};
use ringhold_store::hash::{HashSeed, KeyHash};
use ringhold_store::shard::Probe;
use ringhold_types::entry::Version;
use ringhold_types::id::{MapIdx, Member, NamespaceId};
use ringhold_types::prefetch::prefetch;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now, UnixTime};
use slot_store::ReplicaStore;
use smallvec::SmallVec;

use super::{OrderingMode, ShardState};
use crate::shard::access::OtherShards;
use crate::shard::content_types::ContentTypes;
use crate::shard::effect::Writer;
use crate::shard::fill_leases::Grant;
use crate::shard::receipts::ReceiptId;

/// Uncommitted operations may use at most 1/n of the memory limit.
const LOG_MEMORY_DIVISOR: u64 = 16;
/// Maximum bytes of uncommitted operations per shard.
const LOG_LEN_MAX: usize = 4 << 20;
/// Maximum bytes by which all shards together exceed their limits. Twice this much fits the send
/// queue to a backup.
const LOG_EXCESS_LEN_MAX: usize = 32 << 20;
/// Number of atomic batches for which a shard keeps its allocation.
const STEPS_KEPT_MAX: usize = 16;

/// The state of a shard after a tick of its replication.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ticked {
    /// The largest amount by which the clock of a slot that was taken over is ahead of the node's.
    pub clock_offset: Duration,
    /// Whether the next tick must not be skipped.
    pub has_work: bool,
}

/// The replication state of a shard.
#[derive(Debug)]
pub(super) struct Replication {
    pub(super) replicas: Replicas,
    /// Pending messages and events.
    out: Outbox,
    /// Time of the current call.
    now: Instant,
    /// The atomic batches being executed, in slot order.
    steps: SmallVec<AtomicBatch, 1>,
    clocks: Clocks,
    content_types: Arc<ContentTypes>,
    /// The acknowledgment modes of all non-strict namespaces.
    modes: Vec<(NamespaceId, AckMode)>,
    home_limits: Vec<HomeLimit>,
    /// Bytes needed by the last operation that was rejected for lack of memory, or 0.
    needed_len: u64,
    /// The largest recent need for memory that only other primaries can meet.
    shortfall: Option<Shortfall>,
    /// Whether memory had to be freed since the last tick.
    is_under_pressure: bool,
    /// The eviction count at the last tick.
    evicted: u64,
    /// The number of segments opened until the last tick.
    opened_count: u64,
    /// Bytes currently charged for uncommitted operations.
    log_len: u64,
    /// A map index and, according to that map, the numbers of slots for which this member is the
    /// primary and a backup.
    slot_counts: (MapIdx, (u64, u64)),
}

/// The keys that an operation changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Touched {
    None,
    One(u64),
    All,
}

impl Touched {
    fn and(self, key: Option<u64>) -> Self {
        match (self, key) {
            (Self::None, Some(hash)) => Self::One(hash),
            (Self::One(one), Some(hash)) if one == hash => self,
            _ => Self::All,
        }
    }

    /// Returns the representation used by [`Executed`], in which 0 stands for all keys.
    fn hash(self) -> u64 {
        if let Self::One(hash) = self { hash } else { 0 }
    }
}

/// Returns the nonzero hash that identifies a key among the uncommitted operations.
fn hash_of(hash: u64) -> u64 {
    hash | 1
}

impl Replication {
    pub(super) fn begin(&mut self, now: Instant) {
        self.now = now;
    }

    pub(super) fn may_remove(&self, slot: Slot) -> bool {
        self.replicas.may_remove(slot, self.now)
    }

    pub(super) fn may_evict(&self, slot: Slot) -> bool {
        self.replicas.may_evict(slot, self.now)
    }

    /// Returns whether this member is the primary of `slot`, in any phase.
    #[inline]
    pub(super) fn is_primary(&self, slot: Slot) -> bool {
        matches!(self.replicas.role(slot), ReplicaRole::Primary(_))
    }

    /// Returns whether a read of this key can be answered immediately.
    #[inline]
    pub(super) fn may_reply_immediately(&self, at: KeyHash, now: Now) -> bool {
        self.replicas.may_reply_now(at.slot, now.instant, hash_of(at.hash))
    }

    /// Returns whether all namespaces are in strict mode.
    #[inline]
    pub(super) fn is_all_strict(&self) -> bool {
        self.modes.is_empty()
    }

    /// Returns the slots for which this member may currently serve reads.
    pub(super) fn readable(&self, now: Instant) -> impl Iterator<Item = Slot> {
        self.replicas.readable(now)
    }

    /// Records that memory had to be freed.
    pub(super) fn note_memory_pressure(&mut self) {
        self.is_under_pressure = true;
    }

    /// Returns whether another member that must store the writes to `slot` is almost out of memory.
    pub(super) fn is_replica_low_on_memory(&self, slot: Slot) -> bool {
        self.replicas.is_backup_low_on_memory(slot)
    }

    /// Returns the time of `slot` in microseconds at `now`.
    #[inline]
    pub(super) fn clock_of(&self, slot: Slot, now: Now) -> u64 {
        self.clocks.of(slot, now)
    }

    pub(super) fn is_clock_stopped(&self) -> bool {
        self.clocks.stopped.is_some()
    }

    /// Appends a locally executed change to its slot's replication log.
    pub(super) fn append(
        &mut self,
        namespace: NamespaceId,
        slot: Slot,
        change: &Change<'_>,
        stamp: Stamp,
        seed: HashSeed,
    ) {
        if !self.replicas.has_followers(slot) {
            return;
        }
        let key = match change {
            Change::Put { key, .. }
            | Change::Edit { key, .. }
            | Change::Touch { key, .. }
            | Change::Delete { key }
            | Change::Expire { key }
            | Change::Evict { key } => Some(hash_of(seed.hash(key))),
            Change::Clear => None,
        };
        let is_removal = matches!(change, Change::Expire { .. } | Change::Evict { .. });
        // An even hash matches no key, so reads do not wait for the removal.
        let key = if is_removal && without(Rule::EvictionGate) { Some(2) } else { key };
        let stepped = self.record(slot, key, stamp, |writer, content_types| {
            writer.stored_change(namespace, change, Version(stamp.version), content_types);
        });
        // Later deltas need the put of a collection, so it is never dropped as superseded.
        if let (Some((step, start)), Change::Put { key, value, .. }) = (stepped, change)
            && !matches!(value, ChangeValue::Collection(_))
        {
            step.note_put(namespace, key, start);
        }
    }

    /// Appends a granted fill lease to its slot's replication log.
    pub(super) fn append_lease(
        &mut self,
        namespace: NamespaceId,
        at: KeyHash,
        grant: Grant,
        stamp: Stamp,
    ) {
        if self.replicas.has_followers(at.slot) {
            let key = Some(hash_of(at.hash));
            self.record(at.slot, key, stamp, |writer, _| writer.lease(namespace, at.hash, grant));
        }
    }

    /// Appends the receipt of a blocking pop to its slot's replication log.
    pub(super) fn append_receipt(&mut self, slot: Slot, id: ReceiptId, reply: &[u8], stamp: Stamp) {
        if self.replicas.has_followers(slot) {
            self.record(slot, None, stamp, |writer, _| writer.receipt(id, reply));
        }
    }

    /// Appends the completion record of a request to the atomic batch of `slot`.
    #[inline]
    pub(super) fn append_record(
        &mut self,
        slot: Slot,
        stamp: Stamp,
        write: impl FnOnce(&mut Writer),
    ) {
        if !self.replicas.has_followers(slot) {
            return;
        }
        let step = self.steps.iter_mut().find(|step| step.slot == slot);
        let step = step.expect("a record belongs to a step");
        let clock = UnixTime(stamp.clock_us / 1000);
        let writer =
            step.writer.get_or_insert_with(|| Writer::with_buffer(self.replicas.buffer(), clock));
        write(writer);
        step.stamp = stamp;
        if step.touched == Touched::None {
            step.touched = Touched::One(admission::TOUCHES_NOTHING);
        }
    }

    /// Adds a change to the atomic batch's operation, or appends it as a separate operation. In the
    /// first case, returns the batch and the offset of the change.
    fn record(
        &mut self,
        slot: Slot,
        key: Option<u64>,
        stamp: Stamp,
        write: impl FnOnce(&mut Writer, &ContentTypes),
    ) -> Option<(&mut AtomicBatch, usize)> {
        let clock = UnixTime(stamp.clock_us / 1000);
        if let Ok(idx) = self.steps.binary_search_by_key(&slot, |step| step.slot) {
            let (step, replicas) = (&mut self.steps[idx], &mut self.replicas);
            let writer =
                step.writer.get_or_insert_with(|| Writer::with_buffer(replicas.buffer(), clock));
            let start = writer.len();
            write(writer, &self.content_types);
            step.touched = step.touched.and(key);
            step.stamp = stamp;
            return Some((step, start));
        }
        let mut writer = Writer::with_buffer(self.replicas.buffer(), clock);
        write(&mut writer, &self.content_types);
        self.append_operation(slot, writer, Touched::None.and(key), stamp);
        None
    }

    fn append_operation(&mut self, slot: Slot, writer: Writer, touched: Touched, stamp: Stamp) {
        let executed = Executed { effect: writer.finish(), touched: touched.hash(), stamp };
        self.replicas.append(slot, executed, &mut self.out);
    }
}

impl ShardState {
    /// Enables replication on this shard. From now on, the published views determine this member's
    /// role in each slot. All shards of the node must get the same `log_excess`
    /// ([`ShardState::new_log_excess`]).
    pub fn enable_replication(
        &mut self,
        mut replicas: Replicas,
        content_types: Arc<ContentTypes>,
        log_excess: Arc<LogExcess>,
    ) {
        replicas.limit_logs(self.logs_len_max(), log_excess);
        let modes = admission::modes_of(&replicas.view().map);
        // Discard the change marks, since the shard may now belong to a different cluster.
        self.log.marks = None;
        self.log.mode = OrderingMode::Replicated(Box::new(Replication {
            replicas,
            out: Outbox::default(),
            now: Instant::default(),
            steps: SmallVec::new(),
            clocks: Clocks::new(self.log.versions.len(), self.log.shards_log2),
            content_types,
            modes,
            home_limits: Vec::new(),
            needed_len: 0,
            shortfall: None,
            is_under_pressure: false,
            evicted: 0,
            opened_count: 0,
            log_len: 0,
            slot_counts: (MapIdx(0), (0, 0)),
        }));
    }

    /// Gives this shard 1/`divisor` of the node's limits on watches and uncommitted operations.
    pub fn share_limits(&mut self, divisor: usize) {
        self.limit_divisor = divisor.max(1);
        let len_max = self.logs_len_max();
        if let Some(replication) = self.replication_mut() {
            replication.replicas.resize_logs(len_max);
        }
    }

    fn logs_len_max(&self) -> usize {
        let total = usize::try_from(self.store.limit() / LOG_MEMORY_DIVISOR).unwrap_or(usize::MAX);
        (total / self.limit_divisor).min(LOG_LEN_MAX)
    }

    /// Creates the limit on large uncommitted operations for the node of this shard.
    #[must_use]
    pub fn new_log_excess(&self) -> Arc<LogExcess> {
        let len_max = self.store.limit() / LOG_MEMORY_DIVISOR;
        Arc::new(LogExcess::new(
            usize::try_from(len_max).unwrap_or(usize::MAX).min(LOG_EXCESS_LEN_MAX),
        ))
    }

    /// Returns the replication state of the shard's slots, or `None` on a standalone node.
    #[must_use]
    pub fn replicas(&self) -> Option<&Replicas> {
        self.replication().map(|replication| &replication.replicas)
    }

    /// Returns the number of outdated entries of `namespace` that idle slots retain for a resync.
    #[must_use]
    pub fn retained_entry_count(&self, namespace: NamespaceId) -> u64 {
        let retained =
            self.slots().filter(|slot| self.replicas().is_some_and(|it| it.is_retained(*slot)));
        retained.map(|slot| self.store.slot_stats(namespace, slot).entries).sum()
    }

    /// Prefetches the replication state of `slot` into the CPU cache. See
    /// [`Replicas::prefetch_for_read`].
    #[inline]
    pub(crate) fn prefetch_replication(&self, slot: Slot, may_write: bool) {
        match self.replication() {
            Some(Replication { replicas, clocks, .. }) if may_write => {
                replicas.prefetch_for_write(slot);
                clocks.prefetch(slot);
            }
            Some(Replication { replicas, .. }) => replicas.prefetch_for_read(slot),
            None => {}
        }
        if may_write {
            prefetch(&self.log.versions[slot.index() >> self.log.shards_log2]);
        }
    }

    /// Runs the second prefetch stage, once the first has completed. See
    /// [`Replicas::prefetch_indirect`].
    #[inline]
    pub(crate) fn prefetch_replication_more(&self, slot: Slot) {
        if let Some(replicas) = self.replicas() {
            replicas.prefetch_indirect(slot);
        }
    }

    fn replication(&self) -> Option<&Replication> {
        if let OrderingMode::Replicated(replication) = &self.log.mode {
            Some(replication)
        } else {
            None
        }
    }

    pub(super) fn replication_mut(&mut self) -> Option<&mut Replication> {
        if let OrderingMode::Replicated(replication) = &mut self.log.mode {
            Some(replication)
        } else {
            None
        }
    }

    /// Returns the pending replication outputs for the caller to drain, or `None` on a standalone
    /// node.
    pub fn outbox(&mut self) -> Option<&mut Outbox> {
        let point = self.log.write_log.state.point();
        let out = &mut self.replication_mut()?.out;
        if point > 0 {
            out.messages.iter_mut().for_each(|(_, message)| message.sync_point = point);
        }
        Some(out)
    }

    /// Begins an atomic batch. All changes to `slot` until [`ShardState::end_batches`] form one
    /// operation. Batches for several slots must begin in ascending order.
    pub fn begin_batch(&mut self, slot: Slot) {
        self.log.observer.pushed.clear();
        if let Some(Replication { steps, .. }) = self.replication_mut() {
            assert!(steps.last().is_none_or(|last| last.slot < slot), "steps begin in slot order");
            steps.push(AtomicBatch::new(slot));
        }
    }

    /// Returns the encoded length of the changes in the atomic batch of `slot`, in bytes.
    pub fn batch_len(&self, slot: Slot) -> usize {
        let Some(Replication { steps, .. }) = self.replication() else { return 0 };
        let idx = steps.binary_search_by_key(&slot, |step| step.slot).ok();
        idx.and_then(|idx| steps[idx].writer.as_ref()).map_or(0, Writer::len)
    }

    /// Drops the changes of a transaction from the open atomic batches.
    pub(super) fn roll_back_batches(&mut self) {
        if let Some(replication) = self.replication_mut() {
            replication.steps.iter_mut().for_each(AtomicBatch::roll_back);
        }
    }

    pub(super) fn has_open_batch(&self) -> bool {
        self.replication().is_some_and(|it| !it.steps.is_empty())
    }

    /// Ends all atomic batches and appends their changes to the replication logs.
    pub fn end_batches(&mut self) {
        let Some(replication) = self.replication_mut() else { return };
        while let Some(mut step) = replication.steps.pop() {
            if let Some(writer) = step.take_writer() {
                replication.append_operation(step.slot, writer, step.touched, step.stamp);
            }
        }
        if replication.steps.capacity() > STEPS_KEPT_MAX {
            replication.steps = SmallVec::new();
        }
    }

    /// Stops the clock of one slot at a time in microseconds, or lets it run again. It must run
    /// before the shard's lock is released.
    pub fn stop_clock(&mut self, at: Option<(Slot, u64)>) {
        self.replication_mut().into_iter().for_each(|it| it.clocks.stopped = at);
    }

    /// Applies a newer view.
    pub fn set_view(&mut self, now: Now, view: Arc<View>) {
        let old = self.replicas().map(|replicas| Arc::clone(&replicas.view().map));
        let new = Arc::clone(&view);
        self.log.records.count_view();
        old.iter().for_each(|old| self.check_fence(old, &new, now.instant));
        self.with_replication(now, |replicas, store, out| {
            replicas.set_view(now.instant, view, store, out);
        });
        if let Some(old) = old {
            self.note_resets(&old, &new.map);
            self.settle_loads(&new);
        }
        if let Some(replication) = self.replication_mut() {
            replication.modes = admission::modes_of(&replication.replicas.view().map);
        }
    }

    /// Applies another member's messages in order. Each probe is the prefetched lookup, if any, of
    /// the first key that its message changes.
    pub fn receive<'m>(
        &mut self,
        now: Now,
        from: Member,
        mut messages: impl Iterator<Item = (&'m Message, &'m Probe)>,
        others: &dyn OtherShards,
    ) {
        loop {
            // Freeing memory creates local operations, which the shard can execute only between
            // remote ones. So stop at a message that needs memory.
            let mut stopped_at = None;
            self.with_replication(now, |replicas, store, out| {
                for (message, probe) in messages.by_ref() {
                    if !store.is_ready_for(message) {
                        stopped_at = Some(message);
                        return;
                    }
                    store.probe = probe;
                    replicas.receive(now.instant, from, message, store, out);
                    store.log.delegated.end_message(message.slot, replicas);
                }
            });
            let Some(message) = stopped_at else { return };
            self.receive_with_eviction(now, from, message, others);
        }
    }

    /// Runs the replication timers (see [`Replicas::tick`]).
    pub fn tick_replication(&mut self, now: Now) -> Ticked {
        self.with_replication(now, |replicas, store, out| replicas.tick(now.instant, store, out));
        let is_full = self.request_evictions(now.instant);
        self.replication_mut().map_or_default(|replication| Ticked {
            clock_offset: replication.clocks.tick(now),
            has_work: is_full || replication.replicas.needs_ticks(now.instant),
        })
    }

    /// Returns whether any slot is being transferred to another member. See [`Replicas::transfer`].
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.replicas().is_some_and(Replicas::is_transferring)
    }

    /// Sends slot data to syncing replicas. See [`Replicas::transfer`].
    pub fn transfer(&mut self, now: Now, len_left: &mut isize) {
        self.with_replication(now, |replicas, store, out| {
            replicas.transfer(now.instant, len_left, store, out);
        });
    }

    /// Adds this shard's pending metadata proposals to `proposals`. See [`Replicas::propose`].
    pub fn propose(&mut self, now: Now, additions: Additions, proposals: &mut Proposals) {
        if let Some(replication) = self.replication_mut() {
            replication.replicas.propose(now.instant, additions, proposals);
        }
    }

    /// Sends the operations executed since the last call.
    pub fn flush(&mut self, now: Now) {
        let OrderingMode::Replicated(replication) = &mut self.log.mode else { return };
        replication.replicas.flush(now.instant, &mut replication.out);
        // A transaction may still be refused, so its pending writes must not cause evictions.
        let len =
            (replication.replicas.logs_len() as u64).saturating_sub(self.log.intents.uncharged_len);
        let len = self.store.transient_charge(len);
        if len != replication.log_len {
            self.store.update_charge(mem::replace(&mut replication.log_len, len), len);
        }
        if self.log.observer.has_messages() {
            self.flush_messages(now);
        }
    }

    /// Accepts a migration order from the metadata leader for version `ver` of a slot's
    /// configuration, unless it would break a fence.
    pub fn want(&mut self, now: Now, slot: Slot, ver: MapIdx, want: MigrationStep) {
        if matches!(want, MigrationStep::HandOver { .. }) && self.defers_handover(now.instant) {
            return;
        }
        if let Some(replication) = self.replication_mut() {
            replication.replicas.request_migration_step(slot, ver, want);
        }
    }

    /// Handles the replacement of a broken connection to `member`.
    pub fn reconnected(&mut self, now: Now, member: Member) {
        if let Some(replication) = self.replication_mut() {
            replication.replicas.reconnected(now.instant, member, &mut replication.out);
        }
    }

    /// Calls `act` with the replication state, the slot data and the outbox. Does nothing on a
    /// standalone node.
    fn with_replication<'m>(
        &mut self,
        now: Now,
        act: impl FnOnce(&mut Replicas, &mut ReplicaStore<'_, 'm>, &mut Outbox),
    ) {
        self.log.begin(now);
        let order = mem::replace(&mut self.log.mode, OrderingMode::Applying(Version::default()));
        let OrderingMode::Replicated(mut replication) = order else {
            self.log.mode = order;
            return;
        };
        let Replication { replicas, out, clocks, content_types, needed_len, .. } =
            &mut *replication;
        let (shard, log) = (&mut self.store, &mut self.log);
        let probe = &Probe::NONE;
        act(
            replicas,
            &mut ReplicaStore { shard, log, clocks, content_types, needed_len, probe },
            out,
        );
        self.log.mode = OrderingMode::Replicated(replication);
        self.store.report_roles();
    }
}

impl ShardState {
    /// Sets the clock of `slot` ahead of the node's, as if taken over from a primary with a fast
    /// clock. Only tests call this.
    pub fn set_clock_ahead(&mut self, slot: Slot, now: Now, by_us: u64) {
        use ringhold_cluster::replication::{SlotStore as _, StoreRole};

        self.with_replication(now, |_, store, _| {
            store.observe(slot, Stamp { clock_us: now.unix_micros + by_us, version: 0 });
            store.set_role(slot, StoreRole::Primary);
        });
    }
}
