//! What a slot stores for the transactions that span slots (docs/design/cross-slot.md).
//!
//! An [`Intent`] holds the locks and the pending writes of one attempt. A decision, which only the
//! attempt's anchor slot has, says how many of those writes count. Both change through the slot's
//! log, so they survive a failover, a move and a planned stop.
//!
//! Invariant: only its own resolution changes a key that an intent writes. A locked key is
//! therefore not evicted, and the sweep for expired entries skips its slot.

mod fence;
mod locks;
mod publications;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

pub use fence::{FenceScope, FenceToken, NamespaceSet};
pub use locks::{Contention, Locks, Mode};
pub use publications::Publication;
use ringhold_cluster::codec::Encode;
use ringhold_cluster::replication::message::Stamp;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_cluster::{encoded_enum, encoded_struct};
use ringhold_store::hash::KeyHash;
use ringhold_store::shard::Shard;
use ringhold_store::{Reservation, entry};
use ringhold_types::id::{Epoch, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now};

use super::records::Origin;
use super::{Key, OrderingMode, ShardState};

/// Intents may take the node's memory divided by this.
const MEMORY_DIVISOR: u64 = 16;
/// Memory of an intent, and of each of its locks and writes apart from the command, in bytes.
const INTENT_OVERHEAD_LEN: usize = 512;
const ITEM_OVERHEAD_LEN: usize = 48;
/// A primary asks about an intent or a decision that has not changed for this long.
const OVERDUE_TIME: Duration = Duration::from_millis(100);

/// Identifies one attempt of a transaction in the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AttemptId {
    /// The slot whose log decides the attempt.
    pub anchor: Slot,
    pub coordinator: Origin,
    pub number: u64,
    /// Set for a *priority lock*, with which release 0.2.0 keeps a key absent during a pop. The
    /// reader of snapshots skips those, so this is otherwise `None`.
    pub pop_epoch: Option<Epoch>,
}
encoded_struct!(AttemptId { anchor, coordinator, number, pop_epoch });

/// The time at which the calls of an attempt run in one slot, however often they run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FixedTime {
    /// The slot's clock.
    pub clock_us: u64,
    pub wall_ms: u64,
}
encoded_struct!(FixedTime { clock_us, wall_ms });

/// A command that runs when its attempt commits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingWrite {
    /// The position among the attempt's calls to the slot.
    pub number: u64,
    pub namespace: NamespaceId,
    /// The slot's last version before the draft, from which the write gets the same versions again.
    pub version: u64,
    /// The command in RESP. `SPOP` is followed by the `SREM` that runs in its place.
    pub command: Arc<[u8]>,
}
encoded_struct!(PendingWrite { number, namespace, version, command });

/// One slot's share of an attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Intent {
    /// When the transaction arrived, on the cluster's clock. Its later attempts keep this.
    pub since_us: u64,
    pub time: FixedTime,
    pub locks: Locks,
    pub writes: Vec<PendingWrite>,
    /// Bytes by which the writes will make their values grow.
    pub growth: u64,
}
encoded_struct!(Intent { since_us, time, locks, writes, growth });

impl Intent {
    fn written(&self) -> NamespaceSet {
        self.writes.iter().map(|it| it.namespace).collect()
    }

    /// Returns the memory that the intent takes now or its writes will take, in bytes.
    #[must_use]
    pub fn charge(&self) -> u64 {
        let commands_len: usize = self.writes.iter().map(|it| it.command.len()).sum();
        let item_count = self.locks.count() + self.writes.len();
        (INTENT_OVERHEAD_LEN + ITEM_OVERHEAD_LEN * item_count) as u64
            + self.growth.min(u32::MAX.into()).max(commands_len as u64)
    }
}

/// The number of leading calls that take effect in each slot of an attempt.
pub type Decision = BTreeMap<Slot, u64>;

/// A replicated change to the transactions of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transition {
    /// Adds or replaces an intent.
    Prepare {
        id: AttemptId,
        intent: Intent,
    },
    /// Drops an intent. Its writes, if they count, are part of the same operation.
    Resolve {
        id: AttemptId,
    },
    Decide {
        id: AttemptId,
        decision: Decision,
    },
    /// Drops a decision whose intents are all resolved.
    Forget {
        id: AttemptId,
    },
    /// Stores the messages of the operation.
    Publish {
        publication: Publication,
    },
    /// Drops the publications up to `version`.
    Delivered {
        version: u64,
    },
}
encoded_enum!(Transition, "transition" {
    1 => Prepare { id, intent },
    2 => Resolve { id },
    3 => Decide { id, decision },
    4 => Forget { id },
    5 => Publish { publication },
    6 => Delivered { version },
});

/// What the primary of an anchor knows about an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    Running,
    Decided {
        decision: Decision,
    },
    /// It can no longer be decided, or it is finished and has no intents left.
    Over,
}
encoded_enum!(Status, "status" { 1 => Running, 2 => Decided { decision }, 3 => Over });

#[derive(Debug)]
struct Dated<T> {
    value: T,
    at: Instant,
    /// The quota for the writes of an intent. Only the primary that has drafted them holds it.
    reservations: Vec<Reservation>,
    /// Whether the memory limit counts it.
    is_charged: bool,
}

impl<T> Dated<T> {
    fn new(value: T, at: Instant) -> Self {
        Self { value, at, reservations: Vec::new(), is_charged: true }
    }
}

/// The intents and decisions of one shard.
#[derive(Debug, Default)]
pub(super) struct Intents {
    /// Invariant: no inner map is empty.
    by_slot: BTreeMap<Slot, BTreeMap<AttemptId, Dated<Intent>>>,
    decisions: BTreeMap<AttemptId, Dated<Decision>>,
    /// The attempts that this member coordinates, each with the epoch in which it may be decided.
    running: BTreeMap<AttemptId, Epoch>,
    publications: publications::Publications,
    waiters: locks::Waiters,
    fencing: fence::Fencing,
    /// Set while a key that no intent writes is checked for expiry.
    is_key_free: bool,
    /// Whether an intent or a decision has changed since the write log last had them.
    pub(super) has_changed: bool,
    /// The bytes of the intents and decisions that the memory limit does not count.
    pub(super) uncharged_len: u64,
    pub(super) node: Arc<NodeUsage>,
}

/// The memory of the intents and decisions in all shards.
#[derive(Debug, Default)]
pub(super) struct NodeUsage {
    /// In bytes.
    pub(super) len: AtomicU64,
    /// The arrival time of the oldest attempt that has found their share exceeded.
    oldest_us: AtomicU64,
    /// The bytes of the publications, which have a share of their own.
    publications_len: AtomicU64,
}

impl Intents {
    #[inline]
    pub(super) fn has(&self, slot: Slot) -> bool {
        !self.by_slot.is_empty() && self.by_slot.contains_key(&slot)
    }

    pub(super) fn has_attempt(&self, slot: Slot, id: AttemptId) -> bool {
        self.by_slot.get(&slot).is_some_and(|it| it.contains_key(&id))
    }

    #[inline]
    pub(super) fn may_expire(&self, slot: Slot) -> bool {
        !self.has(slot) || self.is_key_free || self.of(slot).next().is_none()
    }

    #[inline]
    pub(super) fn is_locked(&self, at: KeyHash) -> bool {
        self.has(at.slot) && self.of(at.slot).any(|(_, it)| it.locks.excludes(at.hash, Mode::Write))
    }

    fn of(&self, slot: Slot) -> impl Iterator<Item = (AttemptId, &Intent)> {
        self.by_slot.get(&slot).into_iter().flatten().map(|(id, it)| (*id, &it.value))
    }

    pub(super) fn apply(&mut self, slot: Slot, transition: Transition, store: &Shard, at: Instant) {
        // A refused attempt has a decision too, which is far smaller than its intents.
        let charge_of =
            |it: &Decision| [(INTENT_OVERHEAD_LEN + ITEM_OVERHEAD_LEN * it.len()) as u64, 0];
        // The bytes for the intents' share, and those for the memory limit.
        let lens_of = |it: &Dated<Intent>| {
            let len = it.value.charge();
            [len, if it.is_charged { len } else { 0 }]
        };
        let (added, removed) = match transition {
            Transition::Publish { publication } => {
                return self.add_publication(slot, publication, store);
            }
            Transition::Delivered { version } => {
                return self.drop_publications(slot, version, store);
            }
            Transition::Prepare { id, intent: value } => {
                // Evictable writes need no reservation, which would evict before the decision.
                let is_charged = value.writes.is_empty()
                    || value
                        .writes
                        .iter()
                        .any(|it| store.eviction(it.namespace) != entry::Eviction::All);
                let new = Dated { is_charged, ..Dated::new(value, at) };
                (
                    lens_of(&new),
                    self.by_slot.entry(slot).or_default().insert(id, new).as_ref().map(lens_of),
                )
            }
            Transition::Resolve { id } => {
                let old = self.by_slot.get_mut(&slot).and_then(|intents| intents.remove(&id));
                if self.of(slot).next().is_none() {
                    self.by_slot.remove(&slot);
                }
                ([0; 2], old.as_ref().map(lens_of))
            }
            Transition::Decide { id, decision: value } => {
                let added = charge_of(&value);
                (
                    added,
                    self.decisions.insert(id, Dated::new(value, at)).map(|it| charge_of(&it.value)),
                )
            }
            Transition::Forget { id } => {
                ([0; 2], self.decisions.remove(&id).map(|it| charge_of(&it.value)))
            }
        };
        self.has_changed = true;
        let removed = removed.unwrap_or_default();
        self.node.len.fetch_add(added[0].wrapping_sub(removed[0]), Relaxed);
        self.uncharged_len = self.uncharged_len + (added[0] - added[1]) - (removed[0] - removed[1]);
        store.update_charge(removed[1], added[1]);
    }

    /// Returns the transitions that give an empty replica the state of `slot`.
    pub(super) fn state_of(&self, slot: Slot) -> impl Iterator<Item = Transition> {
        let intents = self.of(slot).map(|(id, it)| Transition::Prepare { id, intent: it.clone() });
        let decisions = self.decisions.iter().filter(move |(id, _)| id.anchor == slot);
        intents
            .chain(decisions.map(|(&id, it)| Transition::Decide { id, decision: it.value.clone() }))
            .chain(
                self.publications_of(slot)
                    .map(|it| Transition::Publish { publication: it.clone() }),
            )
    }

    pub(super) fn clear(&mut self, slot: Slot, store: &Shard) {
        self.drop_publications(slot, u64::MAX, store);
        let decided = self.decisions.keys().filter(|id| id.anchor == slot);
        let ends = self.of(slot).map(|(id, _)| Transition::Resolve { id });
        for end in Vec::from_iter(ends.chain(decided.map(|&id| Transition::Forget { id }))) {
            self.apply(slot, end, store, Instant(0));
        }
    }

    /// Orders the pending writes to `namespace` before a flush of it, which thus erases them. A
    /// flush that waited instead would never find all slots free.
    pub(super) fn erase(&mut self, namespace: NamespaceId, slot: Slot, store: &Shard, at: Instant) {
        for (id, mut intent) in Vec::from_iter(self.of(slot).map(|(id, it)| (id, it.clone()))) {
            intent.writes.retain(|it| it.namespace != namespace);
            self.apply(slot, Transition::Prepare { id, intent }, store, at);
        }
    }

    /// Returns the earliest time at which a pending write to `slot` will look at its key.
    pub(super) fn clock_us_min(&self, slot: Slot) -> u64 {
        self.of(slot).map(|(_, it)| it.time.clock_us).min().unwrap_or(u64::MAX)
    }
}

impl ShardState {
    #[must_use]
    pub fn intent(&self, slot: Slot, id: AttemptId) -> Option<&Intent> {
        Some(&self.log.intents.by_slot.get(&slot)?.get(&id)?.value)
    }

    /// Replaces the quota that the intent of attempt `id` in `slot` holds until it changes or ends.
    pub fn hold_quota(&mut self, slot: Slot, id: AttemptId, growths: &[(NamespaceId, u64)]) {
        // A namespace that can evict everything gets back within its quota by itself.
        let reserve = |&(namespace, len): &_| {
            let is_needed = self.store.eviction(namespace) != entry::Eviction::All;
            is_needed.then(|| self.store.reserve_quota(namespace, len))?
        };
        if let Some(intent) = self.log.intents.by_slot.get_mut(&slot).and_then(|it| it.get_mut(&id))
        {
            intent.reservations = growths.iter().filter_map(reserve).collect();
        }
    }

    /// Returns whether a request to `slot` has to check for locks.
    #[inline]
    #[must_use]
    pub fn has_locks(&self, slot: Slot) -> bool {
        let intents = &self.log.intents;
        intents.has(slot) || intents.waiters.has(slot) || intents.fencing.current.is_some()
    }

    /// Runs `check`, which may remove the key `at` but no other, as if the slot had no intent,
    /// unless one writes the key. An expiry that a client has seen must be final, also for a fixed
    /// time.
    pub(super) fn for_key_alone<R>(
        &mut self,
        at: KeyHash,
        check: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let is_written =
            self.log.intents.of(at.slot).any(|(_, it)| it.locks.excludes(at.hash, Mode::Read));
        self.log.intents.is_key_free = !is_written;
        let result = check(self);
        self.log.intents.is_key_free = false;
        result
    }

    #[cold]
    pub(super) fn expire_beside_intents(
        &mut self,
        Key { namespace, bytes, at }: Key<'_>,
        now: Now,
    ) {
        let clock = self.clock(at.slot, now);
        // The caller's own update reports a key that is too long.
        _ = self.for_key_alone(at, |Self { store, log, .. }| {
            store.update(namespace, bytes, at, clock, log, |_| entry::Decision::Keep)
        });
    }

    #[must_use]
    pub fn pending_write_count(&self, namespace: NamespaceId) -> usize {
        let intents = self.log.intents.by_slot.values().flat_map(BTreeMap::values);
        intents.flat_map(|it| &it.value.writes).filter(|it| it.namespace == namespace).count()
    }

    /// Returns whether an attempt that arrived at `since_us` may add an intent. Once the intents
    /// exceed their share of the memory, only the oldest may, so that a large one can finish.
    #[must_use]
    pub fn admits_intent(&self, since_us: u64) -> bool {
        let NodeUsage { len, oldest_us, .. } = &*self.log.intents.node;
        if len.load(Relaxed) > self.store.limit() / MEMORY_DIVISOR {
            return since_us <= oldest_us.fetch_min(since_us, Relaxed);
        }
        oldest_us.store(u64::MAX, Relaxed);
        true
    }

    /// Applies and replicates `transition`, as a part of the atomic batch of `slot`.
    pub fn transition(&mut self, slot: Slot, transition: Transition, now: Now) {
        // The calls of an intent remove expired entries without a new version.
        *self.last_version_mut(slot) += 1;
        self.log.note_era(slot);
        let clock_us = self.log.now_of(slot, now).unix_micros;
        if let Transition::Resolve { .. } = transition
            && !without(Rule::VersionClock)
        {
            // The next transaction in this slot must not take an earlier time.
            *self.last_version_mut(slot) = clock_us.max(*self.last_version_mut(slot));
        }
        let stamp = Stamp { clock_us, version: *self.last_version_mut(slot) };
        if let OrderingMode::Replicated(replication) = &mut self.log.mode
            && !(without(Rule::ReplicateIntents)
                && matches!(transition, Transition::Prepare { .. }))
        {
            replication.append_record(slot, stamp, |it| it.transition(&transition.to_bytes()));
        }
        if let Transition::Prepare { id, intent } = &transition
            && self.fenced_by() != Some(*id)
        {
            self.break_fence(intent.written(), now.instant);
        }
        self.log.intents.apply(slot, transition, &self.store, now.instant);
        self.wake_waiters(slot);
    }

    /// Returns the last version of `slot`. A caller that lowers it for a write to locked keys must
    /// raise it again before any other write.
    pub fn last_version_mut(&mut self, slot: Slot) -> &mut u64 {
        &mut self.log.versions[slot.index() >> self.log.shards_log2].0
    }

    /// Returns what a snapshot must keep of the transactions in `slot`. No subscriber is left after
    /// a restart.
    pub fn saved_transitions(&self, slot: Slot) -> impl Iterator<Item = Transition> {
        let transitions = self.log.intents.state_of(slot);
        transitions
            .filter(|it| !matches!(it, Transition::Publish { .. }))
            .map(move |it| self.log.staging.inline(slot, it))
    }

    /// Returns `now`, or the earlier time at which a pending write to `slot` will look at its key.
    #[must_use]
    pub fn before_intents(&self, slot: Slot, now: Now) -> Now {
        Now { unix_micros: now.unix_micros.min(self.log.intents.clock_us_min(slot)), ..now }
    }

    /// Applies a transition from a snapshot, unless the load of `slot` has been canceled.
    pub fn load_transition(&mut self, slot: Slot, transition: Transition, now: Now) {
        if self.is_loading(slot) {
            self.log.intents.apply(slot, transition, &self.store, now.instant);
        }
    }

    /// Notes that this member coordinates `id` in the current epoch of its anchor.
    pub fn begin_attempt(&mut self, id: AttemptId) {
        let epoch = self.replicas().map(|it| it.epoch(id.anchor));
        self.log.intents.running.extend(epoch.map(|epoch| (id, epoch)));
    }

    /// Stops coordinating `id`. Returns whether it may be decided while the shard stays locked.
    pub fn end_attempt(&mut self, id: AttemptId) -> bool {
        let is_running = self.status_of(id) == Status::Running;
        self.log.intents.running.remove(&id);
        is_running
    }

    /// Returns the status of `id`. It is final once the anchor's log has committed up to here.
    #[must_use]
    pub fn status_of(&self, id: AttemptId) -> Status {
        let Intents { decisions, running, .. } = &self.log.intents;
        let is_current = |epoch: &Epoch| {
            self.replicas().is_some_and(|it| it.epoch(id.anchor) == *epoch)
                || without(Rule::DecideInEpoch)
        };
        match decisions.get(&id) {
            Some(decided) => Status::Decided { decision: decided.value.clone() },
            None if running.get(&id).is_some_and(is_current) => Status::Running,
            None => Status::Over,
        }
    }

    /// Returns whether `anchor` has a decision from `time` or earlier that is yet to be resolved.
    #[must_use]
    pub fn is_resolving(&self, anchor: Slot, time: Instant) -> bool {
        self.log.intents.decisions.iter().any(|(id, it)| id.anchor == anchor && it.at <= time)
    }

    /// Returns each intent and decision with its slot and the time of its last change.
    pub fn open_attempts(&self) -> impl Iterator<Item = (AttemptId, Slot, Instant)> {
        let Intents { by_slot, decisions, .. } = &self.log.intents;
        let intents =
            by_slot.iter().flat_map(|(slot, all)| all.iter().map(|(id, it)| (*id, *slot, it.at)));
        intents.chain(decisions.iter().map(|(id, it)| (*id, id.anchor, it.at)))
    }

    /// Returns the attempts in this member's slots whose coordinator may be gone.
    pub fn overdue_attempts(&self, now: Instant) -> impl Iterator<Item = (AttemptId, Slot)> {
        self.open_attempts()
            .filter(move |&(_, slot, at)| now.since(at) >= OVERDUE_TIME && self.is_primary(slot))
            .map(|(id, slot, _)| (id, slot))
    }
}
