//! One shard of memory with the state of its slots, so that data and its order can never part.
//!
//! A [`ShardState`] executes what is asked of its keys and stamps every change with the slot's next version. It is
//! `&mut self` for changes and `&self` for look-ups; the edge puts a lock around it, the simulator nothing.
//!
//! Invariant: the version of a slot never decreases.

pub mod access;
mod change_marks;
pub mod content_types;
pub mod effect;
pub mod fill_leases;
pub mod invalidation;
mod replicated;
pub(crate) mod slot_walk;
pub mod watch;
mod watches;

use std::sync::Arc;
use std::task::Waker;

use ringhold_cluster::replication::message::Stamp;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_store::budget::{Budget, Geometry};
use ringhold_store::entry::{Change, Decision, EntryRef, Log, Lookup, Outcome, UpdateError};
use ringhold_store::hash::{HashSeed, KeyHash};
use ringhold_store::large::{Coming, LargeWriter};
use ringhold_store::shard::{Probe, Shard, Tick};
use ringhold_store::ttl_stats::Expiring;
use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Duration, Now, UnixTime};

use crate::shard::fill_leases::{Claim, Grant, LeaseLost, Leases};
use crate::shard::invalidation::Marks;
use crate::shard::watch::Watches;
use replicated::Copied;

/// A key with what is computed from it once per request.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    /// The namespace it is in.
    pub namespace: NamespaceId,
    /// Its bytes.
    pub bytes: &'a [u8],
    /// Its slot and hash.
    pub at: KeyHash,
}

/// One shard and its slots.
#[derive(Debug)]
pub struct ShardState {
    idx: usize,
    shard: Shard,
    log: CellLog,
}

/// The order of the changes of one shard's slots.
#[derive(Debug)]
struct CellLog {
    /// The slot's clock at the present call, in microseconds since 1970.
    micros: u64,
    /// The last version of each slot of this shard; index: slot number / shards.
    versions: Box<[Version]>,
    /// The number of shards, as a power of two.
    shards_log2: u32,
    removed: Removed,
    seed: HashSeed,
    watches: Watches,
    leases: Leases,
    /// What was changed lately; `None`: nobody asks.
    marks: Option<Box<Marks>>,
    order: Order,
}

/// Where the place of a change in its slot's order comes from.
#[derive(Debug)]
enum Order {
    /// From here, and nobody else needs to know of it: a node alone.
    Alone,
    /// From here, for the slots that this member is primary of; their other copies are told.
    Copied(Box<Copied>),
    /// From another member: what is changed now is an operation of that member's.
    Applied(Version),
}

/// Entries that left a shard other than by a client's wish.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    /// Entries whose time was over.
    pub expired: u64,
    /// Entries that had to make room.
    pub evicted: u64,
}

impl CellLog {
    /// Reports a change to near caches, `WATCH` and fill leases. Most shards have none of them, so
    /// the write path pays one branch for all observers.
    #[inline(never)]
    fn notify_observers(&mut self, namespace: NamespaceId, slot: Slot, change: &Change<'_>) {
        if let Some(marks) = &mut self.marks {
            marks.note(slot, change);
        }
        if !self.watches.is_empty() {
            self.tell_watches(namespace, slot, change);
        }
        if !self.leases.is_empty() {
            self.end_leases(namespace, slot, change);
        }
    }
}

impl Log for CellLog {
    #[inline]
    fn append(&mut self, namespace: NamespaceId, slot: Slot, change: Change<'_>) -> Version {
        let micros = match &self.order {
            Order::Alone => self.micros,
            Order::Copied(copied) => copied.clock_of(slot, self.micros),
            Order::Applied(version) => {
                let version = *version;
                // Who watches here has read what another member has changed since. What ends a lease is said by the operation.
                if !self.watches.is_empty() {
                    self.tell_watches(namespace, slot, &change);
                }
                return version;
            }
        };
        let last = &mut self.versions[slot.index() >> self.shards_log2];
        if !matches!(change, Change::Touch { .. }) {
            *last = last.next(if without(Rule::VersionClock) { 0 } else { micros });
        }
        let version = *last;
        if let Order::Copied(copied) = &mut self.order {
            let stamp = Stamp { clock_us: micros, version: version.0 };
            copied.append((namespace, slot), &change, (version, stamp), self.seed);
        }
        match &change {
            Change::Expire { .. } => self.removed.expired += 1,
            Change::Evict { .. } => self.removed.evicted += 1,
            Change::Put { .. } | Change::Touch { .. } | Change::Delete { .. } | Change::Clear => {}
        }
        if self.marks.is_some() | !self.watches.is_empty() | !self.leases.is_empty() {
            self.notify_observers(namespace, slot, &change);
        }
        version
    }

    #[inline]
    fn may_remove(&self, slot: Slot) -> bool {
        match &self.order {
            // A node alone is the serving primary of every slot and has nobody to wait for.
            Order::Alone => true,
            Order::Copied(copied) => copied.may_remove(slot),
            Order::Applied(_) => false,
        }
    }

    #[inline]
    fn may_evict(&self, slot: Slot) -> bool {
        match &self.order {
            Order::Copied(copied) => copied.may_evict(slot),
            Order::Alone | Order::Applied(_) => self.may_remove(slot),
        }
    }
}

impl CellLog {
    /// Notes the time of a call.
    #[inline]
    fn begin(&mut self, now: Now) {
        self.micros = now.unix_micros;
        if let Order::Copied(copied) = &mut self.order {
            copied.begin(now.instant);
        }
    }

    /// What the clock of `slot` says at `now`.
    #[inline]
    fn clock(&self, slot: Slot, now: Now) -> UnixTime {
        match &self.order {
            Order::Copied(copied) => UnixTime(copied.clock_of(slot, now.unix_micros) / 1000),
            Order::Alone | Order::Applied(_) => now.unix(),
        }
    }

    /// `now` with the wall clock of `slot`.
    #[inline]
    fn now_of(&self, slot: Slot, now: Now) -> Now {
        match &self.order {
            Order::Copied(copied) => {
                Now { unix_micros: copied.clock_of(slot, now.unix_micros), ..now }
            }
            Order::Alone | Order::Applied(_) => now,
        }
    }

    /// Tells those who watch the changed key.
    #[cold]
    fn tell_watches(&mut self, namespace: NamespaceId, slot: Slot, change: &Change<'_>) {
        match change {
            Change::Put { key, .. } | Change::Touch { key, .. } => {
                self.watches.note(namespace, self.seed.key(key).hash, true);
            }
            Change::Delete { key } | Change::Expire { key } | Change::Evict { key } => {
                self.watches.note(namespace, self.seed.key(key).hash, false);
            }
            Change::Clear => self.watches.note_clear(namespace, slot),
        }
    }

    /// Ends the leases of what a client has written or deleted.
    #[cold]
    fn end_leases(&mut self, namespace: NamespaceId, slot: Slot, change: &Change<'_>) {
        match change {
            Change::Put { key, .. } | Change::Delete { key } => {
                self.leases.end(namespace, self.seed.key(key).hash);
            }
            Change::Touch { .. } | Change::Expire { .. } | Change::Evict { .. } => {}
            Change::Clear => self.leases.end_slot(namespace, slot),
        }
    }
}

impl ShardState {
    /// Shard `idx` of a node whose engine has this geometry, with nothing in it.
    #[must_use]
    pub fn new(idx: usize, geometry: &Geometry, seed: HashSeed, budget: &Arc<Budget>) -> Self {
        let slots = usize::from(SLOTS) / geometry.shards;
        Self {
            idx,
            shard: Shard::new(idx, *geometry, seed, Arc::clone(budget)),
            log: CellLog {
                micros: 0,
                versions: vec![Version::default(); slots].into_boxed_slice(),
                shards_log2: geometry.shards.trailing_zeros(),
                removed: Removed::default(),
                seed,
                watches: Watches::default(),
                leases: Leases::new(Arc::clone(budget)),
                marks: None,
                order: Order::Alone,
            },
        }
    }

    /// Whether nobody else has, or is told of, what is in this shard.
    #[inline]
    #[must_use]
    pub fn is_alone(&self) -> bool {
        matches!(self.log.order, Order::Alone)
    }

    /// Whether this member answers for what is in `slot`; other members' slots may have their copies here.
    #[inline]
    #[must_use]
    pub fn is_ours(&self, slot: Slot) -> bool {
        match &self.log.order {
            Order::Alone => true,
            Order::Copied(copied) => copied.is_primary(slot),
            Order::Applied(_) => false,
        }
    }

    /// The entries of a namespace that this member answers for, expired ones that have not been reclaimed yet included.
    #[must_use]
    pub fn entries(&self, namespace: NamespaceId) -> u64 {
        if self.is_alone() {
            return self.shard.space_stats(namespace).entries;
        }
        let ours = self.slots().filter(|&slot| self.is_ours(slot));
        ours.map(|slot| self.shard.slot_stats(namespace, slot).entries).sum()
    }

    /// Those of them that have a deadline: an estimate where copies of other members' entries are among them.
    #[must_use]
    pub fn expiring(&self, namespace: NamespaceId) -> Expiring {
        let all = self.shard.expiring(namespace);
        if self.is_alone() {
            return all;
        }
        all.part(self.entries(namespace), self.shard.space_stats(namespace).entries)
    }

    /// The slots of this shard, in ascending order.
    pub fn slots(&self) -> impl Iterator<Item = Slot> + use<> {
        let (first, shards_log2) = (self.idx, self.log.shards_log2);
        (first..usize::from(SLOTS)).step_by(1 << shards_log2).filter_map(|number| {
            let number = u16::try_from(number).ok()?;
            Slot::new(number)
        })
    }

    /// The engine's part, for look-ups, scans and statistics.
    #[inline]
    #[must_use]
    pub fn shard(&self) -> &Shard {
        &self.shard
    }

    /// The engine's part, for settings that change nothing in the order (quotas, limits).
    pub fn shard_mut(&mut self) -> &mut Shard {
        &mut self.shard
    }

    /// What left this shard on its own since the start.
    #[must_use]
    pub fn removed(&self) -> Removed {
        self.log.removed
    }

    /// What the clock of `slot` says at `now`: what deadlines of its entries are counted from.
    #[inline]
    #[must_use]
    pub fn clock(&self, slot: Slot, now: Now) -> UnixTime {
        self.log.clock(slot, now)
    }

    /// When an entry of `slot` ends that is to live for `ttl` from `now` on; `None`: it has no end.
    #[inline]
    #[must_use]
    pub fn end_after(&self, ttl: Option<Duration>, slot: Slot, now: Now) -> Option<UnixTime> {
        ttl.map(|ttl| self.clock(slot, now).after(ttl))
    }

    /// Looks `key` up and counts a hit for its place in memory.
    #[inline]
    #[must_use]
    pub fn lookup(&self, key: Key<'_>, now: Now) -> Lookup<'_> {
        self.shard.lookup(key.namespace, key.bytes, key.at, self.log.clock(key.at.slot, now))
    }

    /// Looks `key` up as one who only wants to know: no hit is counted.
    #[inline]
    #[must_use]
    pub fn peek(&self, key: Key<'_>, now: Now) -> Lookup<'_> {
        self.shard.peek(key.namespace, key.bytes, key.at, self.log.clock(key.at.slot, now))
    }

    /// Reads and changes `key` in one step; see [`Shard::update`].
    ///
    /// # Errors
    ///
    /// [`UpdateError`]: no room, or over a limit.
    #[inline]
    pub fn update<'v>(
        &mut self,
        key: Key<'_>,
        now: Now,
        decide: impl FnOnce(Option<EntryRef<'_>>) -> Decision<'v>,
    ) -> Result<Outcome, UpdateError> {
        self.log.begin(now);
        let (mut is_delete, mut is_refused) = (false, false);
        // What is not evicted must fit where its copies are, before it is told to be there.
        let is_short = matches!(&self.log.order, Order::Copied(copied)
            if !self.shard.evicts(key.namespace) && copied.is_short_of_room(key.at.slot));
        let decide = |old: Option<EntryRef<'_>>| {
            let decision = decide(old);
            is_delete = matches!(decision, Decision::Delete);
            is_refused = is_short && matches!(decision, Decision::Put(_));
            if is_refused { Decision::Keep } else { decision }
        };
        let clock = self.log.clock(key.at.slot, now);
        let (bytes, at, log) = (key.bytes, key.at, &mut self.log);
        let outcome = self.shard.update(key.namespace, bytes, at, clock, log, decide);
        if is_refused {
            return Err(UpdateError::Full { retry: false });
        }
        if outcome.is_err()
            && let Order::Copied(copied) = &mut self.log.order
        {
            copied.note_crowded();
        }
        // Also of a key that is missing: whoever is filling it has read what is deleted now, and may be filling it elsewhere.
        if is_delete && !self.log.leases.is_empty() && self.log.leases.end(key.namespace, at.hash) {
            self.log.append(key.namespace, at.slot, Change::Delete { key: bytes });
        }
        outcome
    }

    /// Looks `key` up and counts a hit, if what is there can be told at once: see [`ShardState::finish`].
    #[inline]
    #[must_use]
    pub fn tell(&self, key: Key<'_>, now: Now) -> Option<Lookup<'_>> {
        let is_plain = match &self.log.order {
            Order::Alone => true,
            Order::Copied(copied) => copied.is_all_strict() && copied.tells_at_once(key.at, now),
            Order::Applied(_) => false,
        };
        if is_plain {
            return Some(self.lookup(key, now));
        }
        let (mut probe, search) = self.shard.search(key.namespace, key.at);
        if let Some(mut search) = search {
            search.find_words();
            search.find(&mut probe);
        }
        self.finish(&probe, key.bytes, now)
    }

    /// What a probe has found, if it can be told at once: `None` when another member has to be asked, or a commit is waited
    /// for.
    #[inline]
    #[must_use]
    pub fn finish(&self, probe: &Probe, key: &[u8], now: Now) -> Option<Lookup<'_>> {
        Some(self.shard.finish(probe, key, self.read_clock(probe, now)?))
    }

    /// The value that a probe has found, if it can be told at once and no more has to be looked at ([`ShardState::finish`]);
    /// that counts as a hit.
    #[inline(always)]
    #[must_use]
    pub fn finish_plain(&self, probe: &Probe, key: &[u8], now: Now) -> Option<&[u8]> {
        self.shard.finish_plain(probe, key, self.read_clock(probe, now)?)
    }

    /// The time that a read of what was probed is done at; `None` when it cannot be answered at once.
    #[inline(always)]
    fn read_clock(&self, probe: &Probe, now: Now) -> Option<UnixTime> {
        match &self.log.order {
            Order::Alone => Some(now.unix()),
            Order::Copied(copied)
                if copied.tells_at_once(probe.at(), now) && !self.must_confirm(copied, probe) =>
            {
                Some(self.log.clock(probe.at().slot, now))
            }
            Order::Copied(_) | Order::Applied(_) => None,
        }
    }

    /// Writes plain bytes without deadlines over the entry that was probed; see [`Shard::replace`].
    #[inline]
    pub fn replace(
        &mut self,
        probe: &Probe,
        key: Key<'_>,
        now: Now,
        value: &[u8],
    ) -> Option<Version> {
        self.log.begin(now);
        self.shard.replace(probe, (key.namespace, key.bytes), value, &mut self.log)
    }

    /// Gives the lease to fill `key` to the caller, for `within`, unless somebody has it.
    pub fn claim_lease(
        &mut self,
        key: Key<'_>,
        now: Now,
        within: Duration,
        ttl: Option<Duration>,
    ) -> Claim {
        self.log.begin(now);
        let now = self.log.now_of(key.at.slot, now);
        let claim = self.log.leases.claim((key.namespace, key.at), now, within, ttl);
        if let Claim::Granted(grant) = claim {
            self.order_lease(key, grant, now);
        }
        claim
    }

    /// Ends the lease to fill `key` under `number`, if there is one: its holder will not fill it.
    pub fn give_back_lease(&mut self, key: Key<'_>, number: u64, now: Now) {
        self.log.begin(now);
        let now = self.log.now_of(key.at.slot, now);
        let place = (key.namespace, key.at);
        let Ok(ttl) = self.log.leases.terms(place, number, now) else { return };
        self.log.leases.end(key.namespace, key.at.hash);
        // To the other copies it is one whose time is over.
        self.order_lease(key, Grant { number, end: UnixTime(0), ttl }, now);
    }

    /// Takes a lease into its slot's order.
    fn order_lease(&mut self, key: Key<'_>, grant: Grant, now: Now) {
        let version = self.log.versions[key.at.slot.index() >> self.log.shards_log2].0;
        let stamp = Stamp { clock_us: now.unix_micros, version };
        if let Order::Copied(copied) = &mut self.log.order {
            copied.append_lease((key.namespace, key.at), grant, stamp);
        }
    }

    /// The time to live that a fill of `key` under lease `number` gets when it names none.
    ///
    /// # Errors
    ///
    /// When the lease has ended.
    pub fn lease_terms(
        &self,
        key: Key<'_>,
        number: u64,
        now: Now,
    ) -> Result<Option<Duration>, LeaseLost> {
        let now = self.log.now_of(key.at.slot, now);
        self.log.leases.terms((key.namespace, key.at), number, now)
    }

    /// Has `waker` woken when the lease of `key` ends otherwise than by its time; when to ask again in any case. `None`:
    /// there is no lease.
    pub fn await_lease(&mut self, key: Key<'_>, now: Now, waker: &Waker) -> Option<UnixTime> {
        let now = self.log.now_of(key.at.slot, now);
        self.log.leases.wait((key.namespace, key.at), now, waker)
    }

    /// Says what a namespace may take in this shard, in bytes, and whether its entries may be evicted. Whether it is
    /// within that already; while it is not, call again.
    ///
    /// # Errors
    ///
    /// [`UpdateError`]: there is no room for its bookkeeping.
    pub fn configure(
        &mut self,
        namespace: NamespaceId,
        quota: Option<u64>,
        is_evicted: bool,
        now: Now,
    ) -> Result<bool, UpdateError> {
        self.log.begin(now);
        self.shard.configure(namespace, quota, is_evicted, now.unix(), &mut self.log)
    }

    /// Takes everything of a namespace out of this shard.
    pub fn drop_namespace(&mut self, namespace: NamespaceId) {
        self.log.leases.end_namespace(namespace);
        if let Some(marks) = &mut self.log.marks {
            marks.note_all();
        }
        self.shard.drop_space(namespace);
    }

    /// Takes out what is of none of the namespaces that `has` knows.
    pub fn drop_unknown(&mut self, has: impl Fn(NamespaceId) -> bool) {
        let unknown: Vec<_> = self.shard.namespaces().filter(|&id| !has(id)).collect();
        unknown.into_iter().for_each(|id| self.drop_namespace(id));
    }

    /// Makes room for a value of `len` bytes of `namespace`; see [`Shard::begin_large`].
    ///
    /// # Errors
    ///
    /// [`UpdateError`]: no room, or over the limit.
    pub fn begin_large(
        &mut self,
        namespace: NamespaceId,
        (len, coming): (usize, Coming),
        now: Now,
    ) -> Result<LargeWriter, UpdateError> {
        self.log.begin(now);
        self.shard.begin_large(namespace, (len, coming), now.unix(), &mut self.log)
    }

    /// Makes room for at least `len` bytes of a value, more than were announced; see [`Shard::grow_large`].
    ///
    /// # Errors
    ///
    /// [`UpdateError`]: no room, or over the limit; the writer is as it was.
    pub fn grow_large(
        &mut self,
        namespace: NamespaceId,
        writer: &mut LargeWriter,
        (len, coming): (usize, Coming),
        now: Now,
    ) -> Result<(), UpdateError> {
        self.log.begin(now);
        self.shard.grow_large(namespace, writer, (len, coming), now.unix(), &mut self.log)
    }

    /// Removes all entries of a slot of `namespace` at once.
    pub fn clear(&mut self, namespace: NamespaceId, slot: Slot, now: Now) {
        self.log.begin(now);
        self.shard.clear(namespace, slot, &mut self.log);
    }

    /// Whether there is anything of a slot in a namespace that clearing it would end: entries, or leases to fill a key.
    #[must_use]
    pub fn is_used(&self, namespace: NamespaceId, slot: Slot) -> bool {
        self.shard.slot_stats(namespace, slot).entries > 0
            || !self.log.leases.is_empty()
                && self.log.leases.of_slot(slot).any(|(of, ..)| of == namespace)
    }

    /// Whether somebody has a lease to fill a key of a namespace.
    #[must_use]
    pub fn is_filled(&self, namespace: NamespaceId) -> bool {
        self.log.leases.has(namespace)
    }

    /// Removes `key` if its time is over, so that "expired" is an operation in the slot's order before anybody is
    /// told of it.
    pub fn reap(&mut self, key: Key<'_>, now: Now) {
        let kept = self.update(key, now, |_| Decision::Keep);
        assert!(kept.is_ok(), "keeping needs no room");
    }

    /// Makes room for this shard's next write by evicting one segment of its own; false when nothing could go.
    pub fn make_room(&mut self, now: Now) -> bool {
        self.log.begin(now);
        self.shard.make_room(now.unix(), &mut self.log)
    }

    /// Makes room for other shards by evicting one segment of this one; false when nothing could go.
    pub fn evict_one(&mut self, now: Now) -> bool {
        self.log.begin(now);
        self.shard.evict_one(now.unix(), &mut self.log)
    }

    /// Reclaims what expired and what is detached; bounded by `items_max`. To be called every 100 ms, and again at
    /// once while it says that more is left.
    pub fn tick(&mut self, now: Now, items_max: u64) -> Tick {
        self.log.begin(now);
        self.log.leases.tick(now);
        self.log.watches.tick(now.instant);
        self.log.marks.take_if(|marks| marks.is_over(now.instant));
        self.shard.tick(now.unix(), &mut self.log, items_max)
    }

    /// Checks what must always hold.
    ///
    /// # Panics
    ///
    /// When it does not.
    pub fn check_invariants(&self) {
        self.shard.check_invariants();
    }
}
