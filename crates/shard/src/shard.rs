//! One shard of the store together with the ordering state of its slots, so that the two cannot
//! diverge.
//!
//! A [`ShardState`] executes operations on its keys and stamps every change with the slot's next
//! version. Changes take `&mut self` and lookups take `&self`. [`locks::Shards`] puts it behind a
//! lock.
//!
//! Invariant: the version of a slot never decreases.

pub mod access;
mod change_count;
mod change_marks;
pub mod client_records;
pub mod collections;
pub mod content_types;
mod delegation;
pub mod effect;
pub mod eras;
pub mod fill_leases;
pub mod intents;
pub mod invalidation;
mod lease_grants;
pub mod locks;
pub mod member;
pub mod moves;
pub mod observer;
mod patches;
pub mod prefetch;
pub mod receipts;
pub mod records;
mod removals;
mod replicated;
pub mod slot_walk;
mod snapshots;
pub mod staging;
pub mod testing;
pub mod transaction;
pub mod watch;
mod watches;
pub mod write_log;

use std::collections::BTreeMap;
use std::sync::Arc;

use removals::Removals;
use replicated::Replication;
pub use replicated::Ticked;
use ringhold_cluster::map::colocation::Colocations;
use ringhold_cluster::replication::message::Stamp;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_store::budget::{Budget, Geometry};
use ringhold_store::entry::{
    Change, Decision, EntryRef, Eviction, Log, Lookup, OldEntry, Outcome, UpdateError,
};
use ringhold_store::hash::{HashSeed, KeyHash};
use ringhold_store::large::{Arrival, IncomingValue, LargeWriter};
use ringhold_store::shard::{ExpiredKey, PlainValue, Probe, Shard, TickOutcome};
use ringhold_store::ttl_stats::TtlStats;
use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Duration, Instant, Now, UnixTime};
pub use snapshots::SavedSlot;

use crate::diagnostics::Cause;
use crate::messaging::KeyId;
use crate::shard::client_records::ClientRecords;
use crate::shard::fill_leases::Leases;
use crate::shard::invalidation::ChangeMarks;
use crate::shard::observer::Observer;
use crate::shard::receipts::Receipts;
use crate::shard::records::Records;
use crate::shard::watch::Watches;

/// A key with its slot and hash, which are computed once per request.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    pub namespace: NamespaceId,
    /// The key itself.
    pub bytes: &'a [u8],
    /// The key's slot and hash.
    pub at: KeyHash,
}

impl Key<'_> {
    pub fn id(&self) -> KeyId {
        KeyId { namespace: self.namespace, hash: self.at.hash }
    }
}

/// One shard of the store and the state of its slots.
#[derive(Debug)]
pub struct ShardState {
    idx: usize,
    /// The shard gets 1/n of the node's limits on watches and uncommitted operations.
    limit_divisor: usize,
    store: Shard,
    log: ShardLog,
}

/// Assigns versions to the changes in one shard, and passes the changes to replication and
/// observers.
#[derive(Debug)]
struct ShardLog {
    /// The time of the current call.
    now: Now,
    /// The latest version of each slot in this shard, indexed by slot number divided by the shard
    /// count.
    versions: Box<[Version]>,
    /// Base-2 logarithm of the shard count.
    shards_log2: u32,
    removed: Removed,
    changes: change_count::ChangeCount,
    /// The reasons for recent removals, or `None` if diagnostics are off.
    removals: Option<Box<Removals>>,
    seed: HashSeed,
    watches: Watches,
    leases: Leases,
    observer: Observer,
    receipts: Receipts,
    records: Records,
    delegated: delegation::DelegatedReplies,
    client_records: ClientRecords,
    /// The time of the last tick in a cluster.
    ticked_at: Option<Instant>,
    intents: intents::Intents,
    staging: staging::Staging,
    /// The rules that the node's layouts reflect. The shard's view may be behind them.
    colocations: Arc<Colocations>,
    /// An index for each home from which this member moves keys.
    leaving: BTreeMap<NamespaceId, moves::LeavingKeys>,
    /// `Some` while the shard takes part in a transaction.
    participation: Option<transaction::Participation>,
    /// Recent changes for near cache invalidation, or `None` if no client is requesting them.
    marks: Option<Box<ChangeMarks>>,
    /// The id of the latest transfer of a collection in chunks.
    last_transfer_id: u32,
    loading: BTreeMap<Slot, snapshots::Loading>,
    mode: OrderingMode,
    write_log: write_log::LogBuffer,
    eras: eras::ChangeEras,
}

/// Determines where the version of a change comes from.
#[derive(Debug)]
enum OrderingMode {
    /// A standalone node assigns versions locally and replicates nothing.
    Standalone,
    /// This member assigns versions for the slots of which it is the primary, and replicates the
    /// changes to their backups.
    Replicated(Box<Replication>),
    /// An operation from another member is being applied with this version.
    Applying(Version),
}

/// Counts of entries that a shard removed without a client request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    /// Number of entries that expired.
    pub expired: u64,
    /// Number of entries that were evicted to free memory.
    pub evicted: u64,
    /// Number of hash fields that expired.
    pub expired_fields: u64,
}

impl Removed {
    pub fn add(&mut self, other: Self) {
        self.expired += other.expired;
        self.evicted += other.evicted;
        self.expired_fields += other.expired_fields;
    }
}

impl Log for ShardLog {
    #[inline]
    fn append(&mut self, namespace: NamespaceId, slot: Slot, change: Change<'_>) -> Version {
        let micros = match &self.mode {
            OrderingMode::Standalone => self.now.unix_micros,
            OrderingMode::Replicated(replication) => replication.clock_of(slot, self.now),
            OrderingMode::Applying(version) => {
                let version = *version;
                self.note_stored(namespace, slot, &change, version);
                // A change from another primary also invalidates local watches. Fill leases are
                // ended by the replicated operation itself.
                if !self.watches.is_empty() {
                    self.notify_watches(namespace, slot, &change);
                }
                return version;
            }
        };
        let last = &mut self.versions[slot.index() >> self.shards_log2];
        // The draft of a write and its resolution may remove different entries on the way.
        let is_incidental = matches!(change, Change::Expire { .. } | Change::Evict { .. })
            && matches!(&self.mode, OrderingMode::Replicated(it) if it.is_clock_stopped());
        if !matches!(change, Change::Touch { .. }) && !is_incidental {
            *last = last.next(if without(Rule::VersionClock) { 0 } else { micros });
        }
        let version = *last;
        // A transaction detects every change, and its time, by the slot's last version.
        if let Change::Touch { .. } = change {
            *last = last.next(if without(Rule::VersionClock) { 0 } else { micros });
        }
        self.note_stored(namespace, slot, &change, version);
        if let OrderingMode::Replicated(replication) = &mut self.mode {
            let stamp = Stamp { clock_us: micros, version: version.0 };
            replication.append(namespace, slot, &change, stamp, self.seed);
        }
        match &change {
            Change::Expire { key } => self.note_removal(namespace, slot, key, Cause::Expired),
            Change::Evict { key } => self.note_removal(namespace, slot, key, Cause::Evicted),
            Change::Delete { key } => self.note_removal(namespace, slot, key, Cause::Deleted),
            Change::Put { .. } | Change::Edit { .. } | Change::Touch { .. } | Change::Clear => {}
        }
        self.changes.total +=
            u64::from(!matches!(change, Change::Expire { .. } | Change::Evict { .. }));
        if self.marks.is_some()
            | self.participation.is_some()
            | !self.watches.is_empty()
            | !self.leases.is_empty()
            | self.observer.active_broker().is_some()
        {
            self.notify_observers(namespace, slot, &change);
        }
        version
    }

    #[inline]
    fn note_old_entry(&mut self, old: Option<OldEntry>) {
        self.write_log.note_old_entry(old);
    }

    #[inline]
    fn may_remove(&self, slot: Slot) -> bool {
        match &self.mode {
            // A standalone node is the serving primary of every slot and has no backups to wait
            // for. But the rest of a write log may yet extend a TTL.
            OrderingMode::Standalone => self.loading.is_empty(),
            OrderingMode::Replicated(replication) => {
                replication.may_remove(slot) && self.intents.may_expire(slot)
            }
            OrderingMode::Applying(_) => false,
        }
    }

    #[inline]
    fn may_evict(&self, at: KeyHash) -> bool {
        match &self.mode {
            OrderingMode::Replicated(replication) => {
                replication.may_evict(at.slot) && !self.intents.is_locked(at)
            }
            OrderingMode::Standalone | OrderingMode::Applying(_) => self.may_remove(at.slot),
        }
    }

    #[inline]
    fn is_held(&self, namespace: NamespaceId, slot: Slot, key: &[u8]) -> bool {
        self.colocations.round.is_some() && self.has_second_copy(namespace, slot, key)
    }
}

impl ShardLog {
    /// Follows a change of the store. Every one passes here, whatever the member's role is.
    #[inline]
    fn note_stored(
        &mut self,
        namespace: NamespaceId,
        slot: Slot,
        change: &Change<'_>,
        version: Version,
    ) {
        self.note_era(slot);
        self.write_log.append(namespace, slot, change, version);
        if !self.leaving.is_empty() {
            self.note_leaving(namespace, slot, change);
        }
    }

    /// Records the time of the current call.
    #[inline]
    fn begin(&mut self, now: Now) {
        self.now = now;
        if let OrderingMode::Replicated(replication) = &mut self.mode {
            replication.begin(now.instant);
        }
    }

    /// Returns the time on the clock of `slot` at `now`.
    #[inline]
    fn clock(&self, slot: Slot, now: Now) -> UnixTime {
        match &self.mode {
            OrderingMode::Replicated(replication) => {
                UnixTime(replication.clock_of(slot, now) / 1000)
            }
            OrderingMode::Standalone | OrderingMode::Applying(_) => now.unix(),
        }
    }

    /// Returns `now` with its deadline clock replaced by that of `slot`.
    #[inline]
    fn now_of(&self, slot: Slot, now: Now) -> Now {
        match &self.mode {
            OrderingMode::Replicated(replication) => {
                Now { unix_micros: replication.clock_of(slot, now), ..now }
            }
            OrderingMode::Standalone | OrderingMode::Applying(_) => now,
        }
    }

    /// Reports a change from another primary to the watches of the affected keys.
    #[cold]
    fn notify_watches(&mut self, namespace: NamespaceId, slot: Slot, change: &Change<'_>) {
        let at = |key: &[u8]| KeyHash { slot, hash: self.seed.hash(key) };
        match change {
            Change::Put { key, .. } | Change::Edit { key, .. } | Change::Touch { key, .. } => {
                self.watches.note_replicated(namespace, at(key), true);
            }
            Change::Delete { key } | Change::Expire { key } | Change::Evict { key } => {
                self.watches.note_replicated(namespace, at(key), false);
            }
            Change::Clear => self.watches.note_clear(namespace, slot),
        }
    }
}

impl ShardState {
    /// Creates the empty shard `idx` of a store with the given geometry.
    #[must_use]
    pub fn new(idx: usize, geometry: &Geometry, seed: HashSeed, budget: &Arc<Budget>) -> Self {
        let slots = usize::from(SLOTS) / geometry.shards;
        Self {
            idx,
            limit_divisor: geometry.shards,
            store: Shard::new(idx, *geometry, seed, Arc::clone(budget)),
            log: ShardLog {
                now: Now::default(),
                versions: vec![Version::default(); slots].into_boxed_slice(),
                shards_log2: geometry.shards.trailing_zeros(),
                removed: Removed::default(),
                changes: change_count::ChangeCount::default(),
                removals: None,
                seed,
                watches: Watches::default(),
                leases: Leases::new(Arc::clone(budget)),
                observer: Observer::default(),
                receipts: Receipts::default(),
                records: Records::default(),
                delegated: delegation::DelegatedReplies::default(),
                client_records: ClientRecords::default(),
                ticked_at: None,
                intents: intents::Intents::default(),
                staging: staging::Staging::default(),
                colocations: Arc::default(),
                leaving: BTreeMap::new(),
                participation: None,
                marks: None,
                last_transfer_id: 0,
                loading: BTreeMap::new(),
                mode: OrderingMode::Standalone,
                write_log: write_log::LogBuffer::new(),
                eras: eras::ChangeEras::new(slots),
            },
        }
    }

    /// Returns whether the shard is standalone, that is, not replicated.
    #[inline]
    #[must_use]
    pub fn is_standalone(&self) -> bool {
        matches!(self.log.mode, OrderingMode::Standalone)
    }

    /// Returns whether this member is the primary of `slot`. The shard may also hold backups of
    /// other members' slots.
    #[inline]
    #[must_use]
    pub fn is_primary(&self, slot: Slot) -> bool {
        match &self.log.mode {
            OrderingMode::Standalone => true,
            OrderingMode::Replicated(replication) => replication.is_primary(slot),
            OrderingMode::Applying(_) => false,
        }
    }

    /// Returns the number of entries of `namespace` in the slots for which this member is the
    /// primary. The count includes expired entries that have not been reclaimed.
    #[must_use]
    pub fn entries(&self, namespace: NamespaceId) -> u64 {
        if self.is_standalone() {
            return self.store.entry_count(namespace);
        }
        self.store.primary_entry_count(namespace)
    }

    /// Returns expiry statistics for the entries that [`Self::entries`] counts. The count is exact.
    #[must_use]
    pub fn expiring(&self, namespace: NamespaceId) -> TtlStats {
        self.store.ttl_stats(namespace)
    }

    /// Estimates how many of the entries that [`Self::entries`] counts are hashes with field TTLs.
    #[must_use]
    pub fn expiring_hashes(&self, namespace: NamespaceId) -> u64 {
        self.store.expiring_hashes(namespace, |slot| self.is_standalone() || self.is_primary(slot))
    }

    /// Returns the slots of this shard in ascending order.
    pub fn slots(&self) -> impl Iterator<Item = Slot> + use<> {
        let (first, shards_log2) = (self.idx, self.log.shards_log2);
        (first..usize::from(SLOTS)).step_by(1 << shards_log2).filter_map(|number| {
            let number = u16::try_from(number).ok()?;
            Slot::new(number)
        })
    }

    /// Returns the underlying store, for lookups, scans and statistics.
    #[inline]
    #[must_use]
    pub fn store(&self) -> &Shard {
        &self.store
    }

    /// Returns the underlying store, for settings that are not ordered operations (quotas and
    /// limits).
    pub fn store_mut(&mut self) -> &mut Shard {
        &mut self.store
    }

    /// Returns the counts of expired and evicted entries since startup.
    #[must_use]
    pub fn removed(&self) -> Removed {
        self.log.removed
    }

    /// Returns the time on the clock of `slot` at `now`. The deadlines of the slot's entries refer
    /// to this clock.
    #[inline]
    #[must_use]
    pub fn clock(&self, slot: Slot, now: Now) -> UnixTime {
        self.log.clock(slot, now)
    }

    /// Returns the deadline of an entry in `slot` that lives for `ttl` from `now`, or `None` if
    /// there is no `ttl`.
    #[inline]
    #[must_use]
    pub fn deadline_after(&self, ttl: Option<Duration>, slot: Slot, now: Now) -> Option<UnixTime> {
        ttl.map(|ttl| self.clock(slot, now).after(ttl))
    }

    /// Looks up `key` and counts a hit for the eviction policy.
    #[inline]
    #[must_use]
    pub fn lookup(&self, key: Key<'_>, now: Now) -> Lookup<'_> {
        self.store.lookup(key.namespace, key.bytes, key.at, self.log.clock(key.at.slot, now))
    }

    /// Looks up `key` without counting a hit.
    #[inline]
    #[must_use]
    pub fn peek(&self, key: Key<'_>, now: Now) -> Lookup<'_> {
        self.store.peek(key.namespace, key.bytes, key.at, self.log.clock(key.at.slot, now))
    }

    /// Reads and updates `key` atomically. See [`Shard::update`].
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if memory is exhausted or a limit is exceeded.
    #[inline]
    pub fn update<'v>(
        &mut self,
        key: Key<'_>,
        now: Now,
        decide: impl FnOnce(Option<EntryRef<'_>>) -> Decision<'v>,
    ) -> Result<Outcome, UpdateError> {
        self.log.begin(now);
        if self.log.intents.has(key.at.slot) {
            self.expire_beside_intents(key, now);
        }
        let (mut is_delete, mut is_rejected) = (false, false);
        // An entry that cannot be evicted must also fit on the backups, so reject it while one of
        // them is short of memory.
        let eviction = self.store.eviction(key.namespace);
        let is_backup_full = matches!(&self.log.mode, OrderingMode::Replicated(replication)
            if eviction != Eviction::All
                && !self.store.may_use_headroom()
                && replication.is_replica_low_on_memory(key.at.slot));
        let decide = |old: Option<EntryRef<'_>>| {
            let decision = decide(old);
            is_delete = matches!(decision, Decision::Delete);
            is_rejected = is_backup_full
                && matches!(&decision, Decision::Put(put) if !eviction.applies_to(put.deadlines.lifetime()));
            if is_rejected { Decision::Keep } else { decision }
        };
        let clock = self.log.clock(key.at.slot, now);
        let (bytes, at, log) = (key.bytes, key.at, &mut self.log);
        let outcome = self.store.update(key.namespace, bytes, at, clock, log, decide);
        if is_rejected {
            return Err(UpdateError::Full { retry: false });
        }
        if outcome.is_err()
            && let OrderingMode::Replicated(replication) = &mut self.log.mode
        {
            replication.note_memory_pressure();
        }
        // Deleting a missing key must also end its fill lease, on every replica. The lease holder
        // has loaded data that is now stale and may complete the fill on another node.
        if is_delete
            && outcome == Ok(Outcome::Kept)
            && self.log.leases.has_key(key.namespace, at.hash)
        {
            self.log.append(key.namespace, at.slot, Change::Delete { key: bytes });
        }
        outcome
    }

    /// Looks up `key` and counts a hit if the read can be served immediately. See
    /// [`ShardState::finish`].
    #[inline]
    #[must_use]
    pub fn try_lookup(&self, key: Key<'_>, now: Now) -> Option<Lookup<'_>> {
        let is_plain = match &self.log.mode {
            OrderingMode::Standalone => true,
            OrderingMode::Replicated(replication) => {
                replication.is_all_strict()
                    && replication.may_reply_immediately(key.at, now)
                    && !self.has_locks(key.at.slot)
            }
            OrderingMode::Applying(_) => false,
        };
        if is_plain {
            return Some(self.lookup(key, now));
        }
        let (mut probe, search) = self.store.search(key.namespace, key.at);
        if let Some(mut search) = search {
            search.locate_run();
            search.find(&mut probe);
        }
        self.finish(&probe, key.bytes, now)
    }

    /// Completes the lookup that `probe` started. Returns `None` if the read must go to another
    /// member or wait for a commit.
    #[inline]
    #[must_use]
    pub fn finish(&self, probe: &Probe, key: &[u8], now: Now) -> Option<Lookup<'_>> {
        Some(self.store.finish(probe, key, self.read_clock(probe, now)?))
    }

    /// Fast path of [`ShardState::finish`]: returns the value and counts a hit if the read can be
    /// served immediately and needs no further checks.
    #[inline(always)]
    #[must_use]
    pub fn finish_plain(&self, probe: &Probe, key: &[u8], now: Now) -> Option<&[u8]> {
        self.store.finish_plain(probe, key, self.read_clock(probe, now)?)
    }

    /// Returns the time at which to evaluate a read of the probed key, or `None` if the read cannot
    /// be served immediately.
    #[inline(always)]
    #[must_use]
    pub fn read_clock(&self, probe: &Probe, now: Now) -> Option<UnixTime> {
        match &self.log.mode {
            OrderingMode::Standalone => Some(now.unix()),
            OrderingMode::Replicated(replication)
                if replication.may_reply_immediately(probe.key_hash(), now)
                    && !self.has_locks(probe.key_hash().slot)
                    && !self.must_confirm(replication, probe) =>
            {
                Some(self.log.clock(probe.key_hash().slot, now))
            }
            OrderingMode::Replicated(_) | OrderingMode::Applying(_) => None,
        }
    }

    /// Overwrites the probed entry with a plain value without deadlines. See [`Shard::replace`].
    #[inline(always)]
    pub fn replace(
        &mut self,
        probe: &Probe,
        key: Key<'_>,
        now: Now,
        value: PlainValue<'_>,
    ) -> Option<Version> {
        self.log.begin(now);
        self.store.replace(probe, key.namespace, key.bytes, value, &mut self.log)
    }

    /// Sets a namespace's quota for the node, in bytes, and which entries can be evicted.
    /// Returns whether the namespace is within the quota. Call it again until it is.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if there is no memory for the namespace's bookkeeping.
    pub fn configure(
        &mut self,
        namespace: NamespaceId,
        quota: Option<u64>,
        eviction: Eviction,
        now: Now,
    ) -> Result<bool, UpdateError> {
        self.log.begin(now);
        let result = self.store.configure(namespace, quota, eviction, now.unix(), &mut self.log);
        self.set_logged_policy(namespace, self.store.eviction(namespace));
        result
    }

    /// Removes all entries and fill leases of a namespace from this shard.
    pub fn drop_namespace(&mut self, namespace: NamespaceId) {
        self.log.leases.end_namespace(namespace);
        self.log.observer.active_broker().inspect(|broker| broker.slot_cleared());
        if let Some(marks) = &mut self.log.marks {
            marks.mark_all();
        }
        self.log.with_removals(|removals, _| removals.drop_namespace(namespace));
        self.store.drop_namespace(namespace);
    }

    /// Drops every namespace for which `has` returns false.
    pub fn drop_unknown_namespaces(&mut self, has: impl Fn(NamespaceId) -> bool) {
        let unknown: Vec<_> = self.store.namespaces().filter(|&id| !has(id)).collect();
        unknown.into_iter().for_each(|id| self.drop_namespace(id));
    }

    /// Allocates pages for a value of `len` bytes in `namespace`. See [`Shard::begin_large`].
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if memory is exhausted or the value is too large.
    pub fn begin_large(
        &mut self,
        namespace: NamespaceId,
        len: usize,
        arrival: Arrival,
        now: Now,
    ) -> Result<LargeWriter, UpdateError> {
        self.log.begin(now);
        self.store.begin_large(namespace, IncomingValue { len, arrival }, now.unix(), &mut self.log)
    }

    /// Grows the allocation of a large value to at least `len` bytes. See [`Shard::grow_large`].
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if memory is exhausted or the value is too large. The writer is then
    /// unchanged.
    pub fn grow_large(
        &mut self,
        namespace: NamespaceId,
        writer: &mut LargeWriter,
        len: usize,
        arrival: Arrival,
        now: Now,
    ) -> Result<(), UpdateError> {
        self.log.begin(now);
        self.store.grow_large(
            namespace,
            writer,
            IncomingValue { len, arrival },
            now.unix(),
            &mut self.log,
        )
    }

    /// Atomically removes all entries of `namespace` in `slot`.
    pub fn clear(&mut self, namespace: NamespaceId, slot: Slot, now: Now) {
        self.log.begin(now);
        self.store.clear(namespace, slot, &mut self.log);
        self.store.retire_dictionaries(namespace);
        // A transaction has waited for the intents of others.
        if self.log.participation.is_none() {
            self.log.intents.erase(namespace, slot, &self.store, now.instant);
        }
        self.log.with_removals(|removals, now| removals.note_clear(namespace, slot, now));
    }

    /// Returns whether `slot` has entries or fill leases in `namespace`, so that clearing it would
    /// have an effect.
    #[must_use]
    pub fn is_used(&self, namespace: NamespaceId, slot: Slot) -> bool {
        self.store.slot_stats(namespace, slot).entries > 0
            || !self.log.leases.is_empty()
                && self.log.leases.of_slot(slot).any(|(of, ..)| of == namespace)
    }

    /// Returns whether any key in `namespace` has a fill lease.
    #[must_use]
    pub fn has_fill_leases(&self, namespace: NamespaceId) -> bool {
        self.log.leases.has(namespace)
    }

    /// Removes `key` if it has expired, so that the expiry is an ordered operation of the slot
    /// before any client observes it.
    pub fn remove_if_expired(&mut self, key: Key<'_>, now: Now) {
        let kept = self.update(key, now, |_| Decision::Keep);
        assert!(kept.is_ok(), "keeping an entry needs no memory");
    }

    /// Evicts one of this shard's segments to free memory for its own next write. Returns false if
    /// nothing could be evicted.
    pub(crate) fn free_memory(&mut self, now: Now) -> bool {
        self.log.begin(now);
        self.store.free_memory(now.unix(), &mut self.log)
    }

    /// Evicts one of this shard's segments to free memory for other shards. Returns false if
    /// nothing could be evicted.
    pub fn evict_one(&mut self, now: Now) -> bool {
        self.log.begin(now);
        self.store.evict_one(now.unix(), &mut self.log)
    }

    /// Reclaims up to `items_max` expired or detached items. Call it every 100 ms, and again
    /// immediately while the result reports remaining work.
    pub fn tick(&mut self, now: Now, items_max: u64) -> TickOutcome {
        self.log.begin(now);
        self.log.leases.tick(now);
        self.log.watches.tick(now.instant);
        self.renew_records_after_gap(now.instant);
        self.log.receipts.tick(&self.store, &self.log.mode, now);
        self.trim_records();
        self.log.intents.tick(now.instant);
        self.log.staging.tick(&self.store, &self.log.intents, now.instant);
        self.tick_publications(now);
        self.log.client_records.tick(&self.store, &self.log.mode, now);
        self.log.marks.take_if(|marks| marks.is_idle(now.instant));
        let mut tick = self.store.tick(now.unix(), &mut self.log, items_max);
        self.remove_expired_promptly(now);
        let field_count = self.sweep_fields(now, items_max);
        tick.handled += field_count;
        tick.is_urgent |= field_count > 0;
        tick.has_more |= tick.is_urgent;
        tick
    }

    /// Removes single expired entries while clients await their events or invalidations.
    fn remove_expired_promptly(&mut self, now: Now) {
        let is_wanted = self.log.observer.active_broker().is_some_and(|it| it.wants_expiry());
        if !is_wanted || self.store.namespaces().all(|it| self.expiring(it).count == 0) {
            return;
        }
        let latest = self.slots().map(|slot| self.clock(slot, now)).max().unwrap_or_default();
        for ExpiredKey { ns, key, key_hash } in self.store.expired_keys(latest, &self.log) {
            self.remove_if_expired(Key { namespace: ns, bytes: &key, at: key_hash }, now);
        }
    }

    /// Checks the shard's invariants.
    ///
    /// # Panics
    ///
    /// If an invariant is violated.
    pub fn check_invariants(&self) {
        self.store.check_invariants();
    }
}
