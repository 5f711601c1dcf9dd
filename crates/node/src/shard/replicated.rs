//! Replication of a shard's slots: operations executed here are sent to the backups, and operations
//! from other primaries are applied here.
//!
//! [`Replicas`] orders each slot's operations, and the storage engine holds the data. The engine
//! never removes entries on its own while it applies another member's operation. Memory is freed
//! beforehand, by operations on this member's own slots.

mod admission;
mod memory;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use ringhold_cluster::map::AckMode;
use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::effect_buffer::EffectBytes;
use ringhold_cluster::replication::message::{Message, Stamp};
use ringhold_cluster::replication::{
    Additions, Executed, Kept, Outbox, Proposals, Refused, Replicas, Role as ReplicaRole,
    SlotStore, Want,
};
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_store::entry::{Change, Decision, Put, Role, Value};
use ringhold_store::hash::{HashSeed, KeyHash};
use ringhold_store::shard::{Probe, Shard};
use ringhold_types::entry::Version;
use ringhold_types::id::{MapIdx, Member, NamespaceId};
use ringhold_types::prefetch::prefetch;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now, UnixTime};
use smallvec::SmallVec;

use super::{CellLog, Order, ShardState};
use crate::shard::content_types::ContentTypes;
use crate::shard::effect::{self, Effect, Plain, VERSION_MAX, Writer};
use crate::shard::fill_leases::Grant;

/// Bytes of entries that one step of a slot scan emits. Entries with the same hash fragment are
/// never split across steps.
const SCAN_STEP_LEN: usize = 16 * 1024;
/// Target size in bytes of a transfer part. The last entry may exceed it.
const PART_LEN: usize = 4 * 1024;
/// Uncommitted operations may use at most 1/n of the memory limit.
const TAILS_PART: u64 = 16;
/// Maximum bytes of uncommitted operations per shard.
const TAILS_LEN_MAX: usize = 4 << 20;
/// A slot clock that is ahead of the node's runs slower by 1/n until the two agree, so it never
/// goes backward.
const SLEW_PART: u64 = 100;
/// Two nodes' clocks drift apart by at most 1/n of the elapsed time: each may be off by 4%, plus 3%
/// for slewing.
const DRIFT_PART: u64 = 8;
/// Interval in microseconds at which the offsets of clocks that have caught up are removed.
const CLEAR_EVERY_US: u64 = 1_000_000;

/// The replication state of a shard.
#[derive(Debug)]
pub(super) struct Copied {
    replicas: Replicas,
    /// Pending messages and events.
    out: Outbox,
    /// Time of the current call.
    now: Instant,
    /// The step being executed, whose changes form one operation.
    step: Option<Step>,
    clocks: Clocks,
    content_types: Arc<ContentTypes>,
    /// The acknowledgment modes of all non-strict namespaces.
    modes: Vec<(NamespaceId, AckMode)>,
    /// Bytes needed by the last operation that was rejected for lack of memory, or 0.
    lacking: u64,
    /// Whether memory had to be freed since the last tick.
    is_crowded: bool,
    /// The eviction count at the last tick.
    evicted: u64,
    /// Bytes currently charged for uncommitted operations.
    tails_len: u64,
    /// A map index and, according to that map, the numbers of slots for which this member is the
    /// primary and a backup.
    parts: (MapIdx, (u64, u64)),
}

/// Per-slot clocks in Unix microseconds, which continue across primary changes
/// (docs/design/replication.md, section 6.6).
///
/// A new primary continues from where the previous primary's clock would be now. It lags by at most
/// the message delay and is never ahead, because a handover must not expire entries with a short
/// time to live.
#[derive(Debug)]
struct Clocks {
    /// Observed clock offset of each slot's remote primary, indexed by slot number / shard count.
    seen: Box<[Ahead]>,
    /// Upper bound on the offsets in `seen`.
    furthest_seen: Ahead,
    shards_log2: u32,
    /// Offsets of the local primary slots whose clocks are, or recently were, ahead of the node's.
    ahead: BTreeMap<Slot, Ahead>,
    /// The largest offset in `ahead`.
    furthest: Ahead,
    /// Node time at which `ahead` was last pruned.
    cleared_at: u64,
}

/// How far a slot's clock was ahead of the node's (`by`) at node time `at`, both in microseconds.
#[derive(Clone, Copy, Debug, Default)]
struct Ahead {
    by: u64,
    at: u64,
}

impl Ahead {
    /// Returns the offset that remains at node time `micros`, after slewing.
    fn left(self, micros: u64) -> u64 {
        self.by.saturating_sub(micros.saturating_sub(self.at) / SLEW_PART)
    }
}

impl Clocks {
    /// Returns the time of `slot` at node time `micros`.
    #[inline]
    fn of(&self, slot: Slot, micros: u64) -> u64 {
        if self.ahead.is_empty() {
            return micros;
        }
        micros + self.ahead.get(&slot).map_or(0, |ahead| ahead.left(micros))
    }

    /// Records that the remote primary of `slot` reported `clock_us` at node time `micros`.
    fn observe(&mut self, slot: Slot, clock_us: u64, micros: u64) {
        let by = clock_us.saturating_sub(micros);
        let furthest = self.furthest_seen.left(micros);
        if by == 0 && furthest == 0 {
            return;
        }
        let seen = &mut self.seen[slot.index() >> self.shards_log2];
        // A delayed stamp understates the offset, so keep the known offset, less the possible drift
        // since it was observed.
        let known = seen.by.saturating_sub(micros.saturating_sub(seen.at).div_ceil(DRIFT_PART));
        *seen = Ahead { by: by.max(known), at: micros };
        if by > furthest {
            self.furthest_seen = *seen;
        }
    }

    /// Continues the clock of `slot` from the previous primary's, as this member becomes the
    /// primary.
    fn take_over(&mut self, slot: Slot, micros: u64) {
        let by = self.seen[slot.index() >> self.shards_log2].left(micros);
        if micros + by > self.of(slot, micros) {
            self.ahead.insert(slot, Ahead { by, at: micros });
            self.furthest = Ahead { by: by.max(self.furthest.left(micros)), at: micros };
        }
    }

    /// Removes the offsets that have reached zero. This runs only periodically, because there are
    /// thousands after a failover.
    fn tick(&mut self, micros: u64) {
        if micros.saturating_sub(self.cleared_at) >= CLEAR_EVERY_US {
            self.cleared_at = micros;
            self.ahead.retain(|_, ahead| ahead.left(micros) > 0);
        }
    }
}

/// Changes to one slot that are applied atomically.
#[derive(Debug)]
struct Step {
    slot: Slot,
    writer: Option<Writer>,
    touched: Touched,
    stamp: Stamp,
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

impl Copied {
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
    pub(super) fn tells_at_once(&self, at: KeyHash, now: Now) -> bool {
        self.replicas.may_tell(at.slot, now.instant, hash_of(at.hash))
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
    pub(super) fn note_crowded(&mut self) {
        self.is_crowded = true;
    }

    /// Returns whether another member that must store the writes to `slot` is almost out of memory.
    pub(super) fn is_short_of_room(&self, slot: Slot) -> bool {
        self.replicas.is_short_of_room(slot)
    }

    /// Returns the time of `slot` in microseconds at node time `micros`.
    #[inline]
    pub(super) fn clock_of(&self, slot: Slot, micros: u64) -> u64 {
        self.clocks.of(slot, micros)
    }

    /// Appends a locally executed change to its slot's replication log.
    pub(super) fn append(
        &mut self,
        (namespace, slot): (NamespaceId, Slot),
        change: &Change<'_>,
        (version, stamp): (Version, Stamp),
        seed: HashSeed,
    ) {
        if !self.replicas.is_followed(slot) {
            return;
        }
        let key = match change {
            Change::Put { key, .. }
            | Change::Touch { key, .. }
            | Change::Delete { key }
            | Change::Expire { key }
            | Change::Evict { key } => Some(hash_of(seed.hash(key))),
            Change::Clear => None,
        };
        let is_removal = matches!(change, Change::Expire { .. } | Change::Evict { .. });
        // An even hash matches no key, so reads do not wait for the removal.
        let key = if is_removal && without(Rule::EvictionGate) { Some(2) } else { key };
        self.record((slot, key), stamp, |writer, content_types| {
            writer.change(namespace, change, version, content_types);
        });
    }

    /// Appends a granted fill lease to its slot's replication log.
    pub(super) fn append_lease(
        &mut self,
        (namespace, at): (NamespaceId, KeyHash),
        grant: Grant,
        stamp: Stamp,
    ) {
        if self.replicas.is_followed(at.slot) {
            let touched = (at.slot, Some(hash_of(at.hash)));
            self.record(touched, stamp, |writer, _| writer.lease(namespace, at.hash, grant));
        }
    }

    /// Adds a change to the current step's operation, or appends it as a separate operation.
    fn record(
        &mut self,
        (slot, key): (Slot, Option<u64>),
        stamp: Stamp,
        write: impl FnOnce(&mut Writer, &ContentTypes),
    ) {
        let clock = UnixTime(stamp.clock_us / 1000);
        if let Some(step) = self.step.as_mut().filter(|step| step.slot == slot) {
            let replicas = &mut self.replicas;
            let writer = step.writer.get_or_insert_with(|| Writer::on(replicas.buffer(), clock));
            write(writer, &self.content_types);
            step.touched = step.touched.and(key);
            step.stamp = stamp;
            return;
        }
        let mut writer = Writer::on(self.replicas.buffer(), clock);
        write(&mut writer, &self.content_types);
        self.take(slot, writer, Touched::None.and(key), stamp);
    }

    fn take(&mut self, slot: Slot, writer: Writer, touched: Touched, stamp: Stamp) {
        let executed = Executed { effect: writer.finish(), touched: touched.hash(), stamp };
        self.replicas.append(slot, executed, &mut self.out);
    }
}

impl ShardState {
    /// Enables replication on this shard. From now on, the published views determine this member's
    /// role in each slot.
    pub fn copy(&mut self, mut replicas: Replicas, content_types: Arc<ContentTypes>) {
        let share = self.shard.limit() / TAILS_PART / self.shard.count();
        replicas.bound_tails(usize::try_from(share).unwrap_or(usize::MAX).min(TAILS_LEN_MAX));
        let modes = admission::modes_of(&replicas.view().map);
        // Discard the change marks, since the shard may now belong to a different cluster.
        self.log.marks = None;
        self.log.order = Order::Copied(Box::new(Copied {
            replicas,
            out: Outbox::default(),
            now: Instant::default(),
            step: None,
            clocks: Clocks {
                furthest: Ahead::default(),
                furthest_seen: Ahead::default(),
                seen: vec![Ahead::default(); self.log.versions.len()].into_boxed_slice(),
                shards_log2: self.log.shards_log2,
                ahead: BTreeMap::new(),
                cleared_at: 0,
            },
            content_types,
            modes,
            lacking: 0,
            is_crowded: false,
            evicted: 0,
            tails_len: 0,
            parts: (MapIdx(0), (0, 0)),
        }));
    }

    /// Returns the replication state of the shard's slots, or `None` on a standalone node.
    #[must_use]
    pub fn replicas(&self) -> Option<&Replicas> {
        self.copied().map(|copied| &copied.replicas)
    }

    /// Prefetches the replication state of `slot` into the CPU cache. See [`Replicas::fetch`].
    #[inline]
    pub(crate) fn fetch_order(&self, slot: Slot, may_write: bool) {
        match self.replicas() {
            Some(replicas) if may_write => replicas.fetch_to_write(slot),
            Some(replicas) => replicas.fetch(slot),
            None => {}
        }
        if may_write {
            prefetch(&self.log.versions[slot.index() >> self.log.shards_log2]);
        }
    }

    /// Runs the second prefetch stage, once the first has completed. See [`Replicas::fetch_more`].
    #[inline]
    pub(crate) fn fetch_more_order(&self, slot: Slot) {
        if let Some(replicas) = self.replicas() {
            replicas.fetch_more(slot);
        }
    }

    fn copied(&self) -> Option<&Copied> {
        if let Order::Copied(copied) = &self.log.order { Some(copied) } else { None }
    }

    fn copied_mut(&mut self) -> Option<&mut Copied> {
        if let Order::Copied(copied) = &mut self.log.order { Some(copied) } else { None }
    }

    /// Returns the pending replication outputs for the caller to drain, or `None` on a standalone
    /// node.
    pub fn outbox(&mut self) -> Option<&mut Outbox> {
        self.copied_mut().map(|copied| &mut copied.out)
    }

    /// Begins a step. All changes to `slot` until [`ShardState::end_step`] form one operation.
    pub fn begin_step(&mut self, slot: Slot) {
        if let Some(copied) = self.copied_mut() {
            assert!(copied.step.is_none(), "steps must not be nested");
            let (touched, stamp) = (Touched::None, Stamp::default());
            copied.step = Some(Step { slot, writer: None, touched, stamp });
        }
    }

    /// Ends the current step and appends its changes, if any, to the replication log.
    pub fn end_step(&mut self) {
        let Some(copied) = self.copied_mut() else { return };
        let Some(step) = copied.step.take() else { return };
        if let Some(writer) = step.writer {
            copied.take(step.slot, writer, step.touched, step.stamp);
        }
    }

    /// Applies a newer view.
    pub fn set_view(&mut self, now: Now, view: Arc<View>) {
        self.with_copies(now, |replicas, store, out| {
            replicas.set_view(now.instant, view, store, out);
        });
        if let Some(copied) = self.copied_mut() {
            copied.modes = admission::modes_of(&copied.replicas.view().map);
        }
    }

    /// Applies another member's messages in order. Each probe is the prefetched lookup, if any, of
    /// the first key that its message changes.
    pub fn receive<'m>(
        &mut self,
        now: Now,
        from: Member,
        mut messages: impl Iterator<Item = (&'m Message, &'m Probe)>,
    ) {
        loop {
            // Freeing memory creates local operations, which the shard can execute only between
            // remote ones. So stop at a message that needs memory.
            let mut stopped_at = None;
            self.with_copies(now, |replicas, store, out| {
                for (message, probe) in messages.by_ref() {
                    if !store.is_ready_for(message) {
                        stopped_at = Some(message);
                        return;
                    }
                    store.probe = probe;
                    replicas.receive(now.instant, (from, message), store, out);
                }
            });
            let Some(message) = stopped_at else { return };
            self.receive_with_room(now, from, message);
        }
    }

    /// Runs the replication timers (see [`Replicas::tick`]). Returns the largest amount by which
    /// the clock of a slot that was taken over is ahead of the node's.
    pub fn tick_copies(&mut self, now: Now) -> Duration {
        self.with_copies(now, |replicas, store, out| replicas.tick(now.instant, store, out));
        self.ask_for_room();
        let Some(copied) = self.copied_mut() else { return Duration::ZERO };
        copied.clocks.tick(now.unix_micros);
        Duration::from_micros(copied.clocks.furthest.left(now.unix_micros))
    }

    /// Returns whether any slot is being transferred to another member. See [`Replicas::transfer`].
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.replicas().is_some_and(Replicas::is_transferring)
    }

    /// Sends slot data to syncing replicas. See [`Replicas::transfer`].
    pub fn transfer(&mut self, now: Now, len_left: &mut isize) {
        self.with_copies(now, |replicas, store, out| {
            replicas.transfer(now.instant, len_left, store, out);
        });
    }

    /// Adds this shard's pending metadata proposals to `proposals`. See [`Replicas::propose`].
    pub fn propose(&mut self, now: Now, additions: Additions, proposals: &mut Proposals) {
        if let Some(copied) = self.copied_mut() {
            copied.replicas.propose(now.instant, additions, proposals);
        }
    }

    /// Sends the operations executed since the last call.
    pub fn flush(&mut self, now: Now) {
        let Order::Copied(copied) = &mut self.log.order else { return };
        copied.replicas.flush(now.instant, &mut copied.out);
        let len = copied.replicas.tails_len() as u64;
        if len != copied.tails_len {
            self.shard.recharge(mem::replace(&mut copied.tails_len, len), len);
        }
    }

    /// Accepts a migration order from the metadata leader for version `ver` of a slot's
    /// configuration.
    pub fn want(&mut self, slot: Slot, ver: MapIdx, want: Want) {
        if let Some(copied) = self.copied_mut() {
            copied.replicas.want(slot, ver, want);
        }
    }

    /// Handles the replacement of a broken connection to `member`.
    pub fn reconnected(&mut self, now: Now, member: Member) {
        if let Some(copied) = self.copied_mut() {
            copied.replicas.reconnected(now.instant, member, &mut copied.out);
        }
    }

    /// Calls `act` with the replication state, the slot data and the outbox. Does nothing on a
    /// standalone node.
    fn with_copies<'m>(
        &mut self,
        now: Now,
        act: impl FnOnce(&mut Replicas, &mut Copies<'_, 'm>, &mut Outbox),
    ) {
        self.log.begin(now);
        let order = mem::replace(&mut self.log.order, Order::Applied(Version::default()));
        let Order::Copied(mut copied) = order else {
            self.log.order = order;
            return;
        };
        let Copied { replicas, out, clocks, content_types, lacking, .. } = &mut *copied;
        let (shard, log) = (&mut self.shard, &mut self.log);
        let probe = &Probe::NONE;
        act(replicas, &mut Copies { shard, log, clocks, content_types, lacking, probe }, out);
        self.log.order = Order::Copied(copied);
    }
}

#[cfg(test)]
impl ShardState {
    /// Sets the clock of `slot` ahead of the node's, as if taken over from a primary with a fast
    /// clock.
    pub(crate) fn put_ahead(&mut self, slot: Slot, now: Now, by_us: u64) {
        self.with_copies(now, |_, store, _| {
            store.observe(slot, Stamp { clock_us: now.unix_micros + by_us, version: 0 });
            store.set_kept(slot, Kept::Primary);
        });
    }
}

/// The [`SlotStore`] through which replication reads and modifies a shard's data.
struct Copies<'a, 'm> {
    shard: &'a mut Shard,
    log: &'a mut CellLog,
    clocks: &'a mut Clocks,
    content_types: &'a ContentTypes,
    lacking: &'a mut u64,
    /// Prefetched lookup of the next entry to change, if any.
    probe: &'m Probe,
}

impl Copies<'_, '_> {
    /// Returns an upper bound on the memory needed to apply `changes`, whose encoding is `len`
    /// bytes long.
    fn need_of(&self, slot: Slot, changes: &[Effect<'_>], len: usize) -> u64 {
        // Fast path for the common single put.
        if let [Effect::Put { namespace, .. }] = changes {
            let of_space = self.shard.need_of_space(*namespace);
            return self.shard.need_of_copies(slot, 1, len).saturating_add(of_space);
        }
        let mut namespaces = SmallVec::<[NamespaceId; 4]>::new();
        let mut written = 0;
        for change in changes {
            if let Effect::Put { namespace, .. } | Effect::Touch { namespace, .. } = change {
                written += 1;
                if !namespaces.contains(namespace) {
                    namespaces.push(*namespace);
                }
            }
        }
        if written == 0 {
            return 0;
        }
        let spaces = namespaces.into_iter().map(|namespace| self.shard.need_of_space(namespace));
        spaces.fold(self.shard.need_of_copies(slot, written, len), u64::saturating_add)
    }

    /// Sets the version of the next entry to be written.
    fn apply_as(&mut self, version: Version) {
        if let Order::Applied(next) = &mut self.log.order {
            *next = version;
        }
    }

    fn version(&mut self, slot: Slot) -> &mut Version {
        &mut self.log.versions[slot.index() >> self.log.shards_log2]
    }

    /// Emits the fill leases of `slot` as one operation.
    fn hand_out_leases(&self, slot: Slot, clock: UnixTime, emit: &mut dyn FnMut(EffectBytes)) {
        let mut writer = Writer::new(clock);
        for (namespace, hash, grant) in self.log.leases.of_slot(slot) {
            writer.lease(namespace, hash, grant);
        }
        if !writer.is_empty() {
            emit(writer.finish());
        }
    }

    /// Applies one change. Returns false if there is not enough memory.
    fn change(&mut self, slot: Slot, clock: UnixTime, change: &Effect<'_>) -> bool {
        let (namespace, key) = match *change {
            Effect::Put { namespace, key, version, .. } => {
                self.apply_as(version);
                let last = self.version(slot);
                *last = version.max(*last);
                (namespace, key)
            }
            Effect::Touch { namespace, key, .. }
            | Effect::Delete { namespace, key }
            | Effect::Remove { namespace, key } => (namespace, key),
            Effect::Clear { namespace } => {
                self.shard.clear(namespace, slot, self.log);
                self.log.leases.end_slot(namespace, slot);
                return true;
            }
            Effect::Reserve { .. } => return true,
            Effect::Lease { namespace, hash, grant } => {
                // If there is no capacity, the lease counts as ended after a failover to this
                // member, and its holder requests a new one.
                self.log.leases.keep((namespace, KeyHash { slot, hash }), grant);
                return true;
            }
        };
        // The caller has verified that the key belongs to this slot.
        let at = KeyHash { slot, hash: self.log.seed.hash(key) };
        if !self.log.leases.is_empty()
            && matches!(change, Effect::Put { .. } | Effect::Delete { .. })
        {
            self.log.leases.end(namespace, at.hash);
        }
        let own_type;
        let decision = match *change {
            Effect::Put { kind, client_flags, deadlines, content_type, value, .. } => {
                own_type = self.content_types.keep_text(content_type);
                let content_type = own_type.borrow();
                let value = Value::Bytes(value);
                let put = Put { value, kind, deadlines, client_flags, content_type };
                if self.shard.add_copy((namespace, key, at), &put, clock, self.log).is_some() {
                    return true;
                }
                Decision::Put(put)
            }
            Effect::Touch { deadlines, .. } => Decision::Touch(deadlines),
            Effect::Delete { .. }
            | Effect::Remove { .. }
            | Effect::Clear { .. }
            | Effect::Lease { .. }
            | Effect::Reserve { .. } => Decision::Delete,
        };
        self.shard.update(namespace, key, at, clock, self.log, |_| decision).is_ok()
    }

    /// Fast path for a plain put that overwrites a value of the same length. Returns false, without
    /// changing anything, in all other cases.
    fn replace(&mut self, slot: Slot, effect: &[u8]) -> bool {
        // A write must end the key's fill lease, which this path does not do.
        if self.probe.at().slot != slot || !self.log.leases.is_empty() {
            return false;
        }
        let Some(Plain { namespace, key, version, value }) = effect::plain_put(effect) else {
            return false;
        };
        self.apply_as(version);
        let is_done = self.shard.replace(self.probe, (namespace, key), value, self.log).is_some();
        if is_done {
            let last = self.version(slot);
            *last = version.max(*last);
        }
        is_done
    }
}

impl SlotStore for Copies<'_, '_> {
    fn apply(&mut self, slot: Slot, effect: &[u8]) -> Result<(), Refused> {
        if self.replace(slot, effect) {
            return Ok(());
        }
        let (clock, changes) = effect::read(effect).map_err(|_| Refused::Malformed)?;
        let is_here = |key: &[u8]| Slot::of_key(key) == slot;
        if !changes.iter().all(|change| change.key().is_none_or(is_here)) {
            return Err(Refused::Malformed);
        }
        let need = self.need_of(slot, &changes, effect.len());
        if need > 0 && !self.shard.has_room_for_copies(slot, need) {
            // `u64::MAX` means that there are too many namespaces, which freeing memory cannot fix.
            *self.lacking = if need < u64::MAX { need } else { 0 };
            return Err(Refused::NoRoom);
        }
        for (number, change) in changes.iter().enumerate() {
            if !self.change(slot, clock, change) {
                // Memory was checked for all changes, so only the first should fail. A partly
                // applied operation invalidates the replica.
                return Err(if number == 0 { Refused::NoRoom } else { Refused::Malformed });
            }
        }
        // Grow the table for the following parts only now, because the memory check for this part
        // did not include it.
        if let [Effect::Reserve { namespace, entries }, .., Effect::Put { key, .. }] = changes[..] {
            self.shard.reserve(namespace, KeyHash { slot, hash: self.log.seed.hash(key) }, entries);
        }
        Ok(())
    }

    fn clear(&mut self, slot: Slot) {
        let namespaces: Vec<NamespaceId> = self.shard.namespaces().collect();
        namespaces.into_iter().for_each(|namespace| self.shard.clear(namespace, slot, self.log));
        self.log.leases.forget_slot(slot);
        self.clocks.ahead.remove(&slot);
    }

    fn set_kept(&mut self, slot: Slot, kept: Kept) {
        let role = match kept {
            Kept::Primary | Kept::Nothing => Role::Primary,
            Kept::Backup => Role::Backup,
        };
        if kept == Kept::Primary {
            self.clocks.take_over(slot, self.log.micros);
        } else {
            self.clocks.ahead.remove(&slot);
        }
        if let Some(marks) = &mut self.log.marks {
            marks.note_role(slot);
        }
        self.shard.set_role(slot, role);
    }

    fn scan(
        &mut self,
        slot: Slot,
        cursor: Option<u64>,
        emit: &mut dyn FnMut(EffectBytes),
    ) -> Option<u64> {
        let (first, from) = place_of(cursor.unwrap_or(0));
        let mut namespaces: SmallVec<[NamespaceId; 8]> =
            self.shard.namespaces().filter(|namespace| *namespace >= first).collect();
        namespaces.sort_unstable();
        let clock = UnixTime(self.clocks.of(slot, self.log.micros) / 1000);
        let mut namespaces = namespaces.into_iter().peekable();
        let Some(namespace) = namespaces.next() else {
            self.hand_out_leases(slot, clock, emit);
            return None;
        };
        let from = if namespace == first { from } else { 0 };
        // Batch the entries because there can be millions, but keep the parts small because the
        // receiver needs memory for a whole part at once.
        let all = (namespace, self.shard.slot_stats(namespace, slot).entries);
        let mut part = None;
        let next = self.shard.scan(namespace, slot, from, SCAN_STEP_LEN, clock, |entry| {
            let writer = part.get_or_insert_with(|| Writer::of_part(clock, all, 2 * PART_LEN));
            writer.entry(namespace, &entry, self.content_types);
            if let Some(writer) = part.take_if(|writer| writer.len() >= PART_LEN) {
                emit(writer.finish());
            }
        });
        if let Some(writer) = part {
            emit(writer.finish());
        }
        match next {
            Some(fragment) => Some(cursor_of(namespace, fragment)),
            None => match namespaces.peek() {
                Some(&namespace) => Some(cursor_of(namespace, 0)),
                None => {
                    self.hand_out_leases(slot, clock, emit);
                    None
                }
            },
        }
    }

    fn stamp(&self, slot: Slot) -> Stamp {
        let version = self.log.versions[slot.index() >> self.log.shards_log2].0;
        Stamp { clock_us: self.clocks.of(slot, self.log.micros), version }
    }

    fn observe(&mut self, slot: Slot, stamp: Stamp) {
        let last = self.version(slot);
        *last = Version(stamp.version).min(VERSION_MAX).max(*last);
        self.clocks.observe(slot, stamp.clock_us.min(VERSION_MAX.0), self.log.micros);
    }
}

/// Packs a namespace and a hash fragment into a scan cursor.
fn cursor_of(namespace: NamespaceId, fragment: u32) -> u64 {
    u64::from(namespace.0) << 32 | u64::from(fragment)
}

fn place_of(cursor: u64) -> (NamespaceId, u32) {
    let namespace = u16::try_from(cursor >> 32).unwrap_or(u16::MAX);
    (NamespaceId(namespace), u32::try_from(cursor & 0xFFFF_FFFF).unwrap_or(u32::MAX))
}
