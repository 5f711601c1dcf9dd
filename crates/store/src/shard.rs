//! A shard: the part of a node's memory that one lock protects.
//!
//! Lookups take `&self` and all other operations take `&mut self`. No call blocks. A call evacuates
//! at most [`EVACUATIONS_MAX`] segments, plus 1.5 times the number of segments that its large value
//! fills.

mod backup_memory;
mod ops;
mod probe;
#[cfg(test)]
mod tests;

use alloc::sync::Arc;
use alloc::vec::Vec;

use ringhold_types::id::NamespaceId;
use ringhold_types::limits::NAMESPACES_MAX;
use ringhold_types::prng::Prng;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use crate::budget::{Budget, BudgetClass, Geometry};
use crate::entry::{EntryRef, Log, Lookup, Role, UpdateError};
use crate::evict::Mode;
use crate::expiry::TickWork;
use crate::hash::{HashSeed, KeyHash};
pub use crate::namespace::Work;
use crate::namespace::{Common, Detached, RESERVE, Space};
use crate::segment::Queue;
use crate::table::Table;
use crate::ttl_stats::Expiring;
pub use backup_memory::Halves;
use probe::fetch_lines;
pub use probe::{Probe, Search};

/// Maximum number of segments that one call evacuates. A call that writes a large value may
/// evacuate three more for every two that the value fills.
pub const EVACUATIONS_MAX: u64 = 4;
/// Prefetch distance of a scan, in entries.
const SCAN_AHEAD: usize = 16;
/// A shard with fewer segments than this uses only three TTL classes.
const COARSE_SEGMENTS: u64 = 512;
/// Number of final evacuations of a small write that drop every evictable entry.
const FORCED: u64 = 1;

/// One shard of a node's storage engine.
#[derive(Debug)]
pub struct Shard {
    common: Common,
    spaces: Vec<Space>,
    /// Namespaces with eviction disabled, recorded here while they have no storage in this shard.
    unevicted: Vec<NamespaceId>,
    /// Index of the namespace that a tick processes first. Rotates with every tick.
    first_space: usize,
    prng: Prng,
}

/// Entry count and memory usage of a shard, a namespace or a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Number of entries, including expired ones that have not been reclaimed.
    pub entries: u64,
    /// Bytes of the items in the log and of their large values. [`Shard::slot_stats`] excludes
    /// large values. Cleared entries count until a tick reclaims them.
    pub item_bytes: u64,
    /// Bytes of the hash tables.
    pub table_bytes: u64,
    /// Total bytes charged. For a slot, the sum of its item and table bytes.
    pub held: u64,
}

/// The result of a tick.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tick {
    /// Number of entries removed or moved.
    pub handled: u64,
    /// Number of those entries that belonged to cleared slots and could have waited, because their
    /// memory is not needed yet.
    pub unneeded: u64,
    /// Whether work remains, in which case the next tick should run soon.
    pub more: bool,
    /// Whether the remaining work is urgent: an unfinished expiry sweep, or memory that is needed
    /// now.
    pub is_urgent: bool,
}

/// The limit that caused an allocation to fail.
enum Want {
    Quota,
    Engine,
}

impl Shard {
    /// Creates shard `idx` of an engine with the given geometry and charges its spare buffers.
    ///
    /// # Panics
    ///
    /// Panics if the budget has no memory left for the spare buffers.
    #[must_use]
    pub fn new(idx: usize, geometry: Geometry, seed: HashSeed, budget: Arc<Budget>) -> Self {
        let roles = alloc::vec![Role::Primary; geometry.slots_per_shard()].into_boxed_slice();
        let prng = Prng::new(u64::try_from(idx).unwrap_or(0));
        let shards = u64::try_from(geometry.shards).unwrap_or(1);
        let seg_bytes = u64::try_from(geometry.seg_len).unwrap_or(u64::MAX);
        let mut common = Common {
            idx,
            geometry,
            seed,
            budget,
            pool: Vec::new(),
            roles,
            born: 0,
            work: Work::default(),
            before: Work::default(),
            brought: 0,
            growth: 0,
            is_coarse: geometry.limit / shards < COARSE_SEGMENTS * seg_bytes,
        };
        for _ in 0..RESERVE {
            let buf = common.buffer(usize::MAX, BudgetClass::Common);
            common.pool.push(buf.expect("the spare buffers of a new shard fit in the budget"));
        }
        Self { common, spaces: Vec::new(), unevicted: Vec::new(), first_space: 0, prng }
    }

    /// Looks up an entry and, on a hit, raises its access frequency.
    #[inline]
    #[must_use]
    pub fn lookup(&self, ns: NamespaceId, key: &[u8], at: KeyHash, now: UnixTime) -> Lookup<'_> {
        self.look(ns, key, at, now, |table, idx| table.bump(idx))
    }

    /// Looks up an entry without changing its access frequency.
    #[must_use]
    pub fn peek(&self, ns: NamespaceId, key: &[u8], at: KeyHash, now: UnixTime) -> Lookup<'_> {
        self.look(ns, key, at, now, |_, _| ())
    }

    #[inline]
    fn look(
        &self,
        ns: NamespaceId,
        key: &[u8],
        at: KeyHash,
        now: UnixTime,
        hit: impl FnOnce(&Table, usize),
    ) -> Lookup<'_> {
        let Some(space) = self.space(ns) else { return Lookup::Miss };
        let table_idx = self.common.table_idx(at.slot);
        let Some((idx, word)) = space.find(table_idx, at, key) else { return Lookup::Miss };
        let entry = space.entry(word);
        if entry.item.is_expired(now) {
            return Lookup::Expired;
        }
        hit(&space.tables[table_idx], idx);
        Lookup::Hit(entry)
    }

    /// Visits the unexpired entries of a slot in fragment order, starting at `from_fragment`.
    ///
    /// Stops once the keys and values total `max_bytes`, but never between entries with the same
    /// fragment. Returns the fragment to resume at, or `None` at the end of the slot.
    #[expect(
        clippy::too_many_arguments,
        reason = "the scan position, its bound and the visitor are independent"
    )]
    pub fn scan(
        &self,
        ns: NamespaceId,
        slot: Slot,
        from_fragment: u32,
        max_bytes: usize,
        now: UnixTime,
        mut visit: impl FnMut(EntryRef<'_>),
    ) -> Option<u32> {
        let space = self.space(ns)?;
        let (mut bytes, mut last) = (0, None);
        let mut words = space.tables[self.common.table_idx(slot)].iter(from_fragment);
        let mut fetch = || words.next().inspect(|it| fetch_lines(space.item_hint(it.location())));
        let mut ahead: [_; SCAN_AHEAD] = core::array::from_fn(|_| fetch());
        loop {
            for row in &mut ahead {
                let word = (*row)?;
                *row = fetch();
                if bytes >= max_bytes && last.is_some_and(|last| last != word.fragment()) {
                    return Some(word.fragment());
                }
                last = Some(word.fragment());
                let entry = space.entry(word);
                bytes = bytes.saturating_add(entry.key().len() + entry.value().len());
                if !entry.item.is_expired(now) {
                    visit(entry);
                }
            }
        }
    }

    /// Iterates over the entry counts of the shard's slots in slot order, including expired entries
    /// that have not been reclaimed. Yields nothing if the namespace has no storage in this shard.
    pub fn slot_lens(&self, ns: NamespaceId) -> impl Iterator<Item = usize> {
        self.space(ns).into_iter().flat_map(|space| space.tables.iter().map(Table::len))
    }

    /// Removes all entries of a slot atomically. Later ticks reclaim their memory.
    pub fn clear(&mut self, ns: NamespaceId, slot: Slot, log: &mut impl Log) {
        let table_idx = self.common.table_idx(slot);
        log.append(ns, slot, crate::entry::Change::Clear);
        let Some(space) = self.spaces.iter_mut().find(|space| space.ns == ns) else { return };
        if space.tables[table_idx].len() == 0 {
            space.shrink_table(&mut self.common, table_idx, 0);
            return;
        }
        let table = core::mem::take(&mut space.tables[table_idx]);
        self.common.born += 1;
        let left = space.entries - u64::try_from(table.len()).unwrap_or(0);
        space.expiring = space.expiring.part(left, space.entries);
        space.entries = left;
        space.detached.push_back(Detached { table, at: self.common.born, from: 0 });
    }

    /// Performs background work: reclaims expired and cleared entries, compacts dead space and
    /// evicts down to a lowered limit or quota.
    ///
    /// Processes about `max_items` entries across all namespaces. It may exceed that to finish a
    /// segment or table.
    pub fn tick(&mut self, now: UnixTime, log: &mut impl Log, max_items: u64) -> Tick {
        self.common.begin_call();
        let count = self.spaces.len();
        // Rotate the starting namespace so that none is starved.
        self.first_space = (self.first_space + 1) % count.max(1);
        // When a limit is exceeded, reserve half of the evacuations for eviction, which is certain
        // to free memory.
        let is_over = self.is_over_limit() || self.spaces.iter().any(|space| self.is_over(space));
        let reclaimed = if is_over { EVACUATIONS_MAX / 2 } else { EVACUATIONS_MAX };
        let work = TickWork::new(&self.common, max_items, reclaimed);
        let (mut walked, mut counted, mut tick) = (0, 0, Tick::default());
        for step in 0..count {
            let space = &mut self.spaces[(self.first_space + step) % count];
            let left = max_items.saturating_sub(walked + work.items(&self.common));
            let is_needed = space.is_nearly_full(&self.common);
            let cleared = space.walk_detached(&mut self.common, left);
            walked += cleared;
            tick.unneeded += if is_needed { 0 } else { cleared };
            tick.more |= !space.detached.is_empty();
            tick.is_urgent |= is_needed && !space.detached.is_empty();
            tick.is_urgent |= space.sweep(&mut self.common, log, now, work, &mut counted);
            // Live byte counts are inaccurate until all cleared tables have been reclaimed, so
            // compaction waits for that.
            if space.detached.is_empty() {
                space.compact(&mut self.common, log, now, work);
            }
        }
        // Release buffers that were freed and not reused since the last tick, so that other shards
        // can use the memory.
        while self.common.trim() {}
        while self.common.evacuations_left() > 0 && self.is_over_limit() {
            // Sweeping and compaction count toward the copy limit. Once it is reached, eviction is
            // forced.
            let mode = if self.common.may_judge() { self.mode() } else { Mode::Force };
            if !self.evict_somewhere(None, now, log, mode) {
                break;
            }
            tick.is_urgent = true;
            while self.common.trim() {}
        }
        for step in 0..count {
            let idx = (self.first_space + step) % count;
            if self.is_over(&self.spaces[idx]) {
                tick.is_urgent |= !self.shed(idx, now, log);
            }
        }
        Tick {
            handled: walked + work.items(&self.common),
            more: tick.more || tick.is_urgent,
            ..tick
        }
    }

    /// Returns whether usage exceeds the ceiling for primary slots, for example after the limit was
    /// lowered.
    fn is_over_limit(&self) -> bool {
        self.common.budget.used() > self.common.budget.ceiling(BudgetClass::Common)
    }

    /// Returns whether a namespace exceeds its quota and has eviction enabled.
    fn is_over(&self, space: &Space) -> bool {
        space.evicts && !space.is_within_quota(&self.common, 0)
    }

    /// Evicts one segment and releases its memory for use by any shard. Returns false if nothing
    /// could be evicted.
    pub fn evict_one(&mut self, now: UnixTime, log: &mut impl Log) -> bool {
        self.common.begin_call();
        let evicted = self.evict_here(now, log);
        while self.common.trim() {}
        evicted
    }

    /// Evicts one segment and keeps its buffer for this shard's next write. Returns false if
    /// nothing could be evicted.
    pub fn make_room(&mut self, now: UnixTime, log: &mut impl Log) -> bool {
        self.common.begin_call();
        self.evict_here(now, log)
    }

    fn evict_here(&mut self, now: UnixTime, log: &mut dyn Log) -> bool {
        self.evict_somewhere(None, now, log, self.mode())
    }

    /// Returns the mode for the next evacuation. Without a full set of spare buffers it has nowhere
    /// to copy to, so eviction is forced.
    fn mode(&self) -> Mode {
        if self.common.pool.len() < RESERVE { Mode::Force } else { Mode::Judge }
    }

    /// Sets the role of a slot. Its entries change queues only during later evacuations.
    pub fn set_role(&mut self, slot: Slot, role: Role) {
        let table_idx = self.common.table_idx(slot);
        let before = core::mem::replace(&mut self.common.roles[table_idx], role);
        match (before, role) {
            (Role::Primary, Role::Backup) => self.common.budget.add_backup(),
            (Role::Backup, Role::Primary) => {
                self.common.budget.drop_backup();
                for space in &mut self.spaces {
                    space.promoted += space.tables[table_idx].item_bytes;
                }
            }
            (Role::Primary, Role::Primary) | (Role::Backup, Role::Backup) => {}
        }
    }

    /// Returns this node's role for `slot`.
    #[must_use]
    pub fn role(&self, slot: Slot) -> Role {
        self.common.role(slot)
    }

    /// Sets a namespace's quota in this shard, in bytes, and whether its entries may be evicted.
    /// Entries of backup slots do not count toward the quota.
    ///
    /// Returns false if the namespace still has to evict to meet its quota. Each call evicts a few
    /// segments. If there is no quota and the namespace has no storage in this shard, the call
    /// allocates none and cannot fail.
    ///
    /// # Errors
    ///
    /// Returns an [`UpdateError`] if there is no memory for the namespace's tables or there are too
    /// many namespaces.
    pub fn configure(
        &mut self,
        ns: NamespaceId,
        quota: Option<u64>,
        evicts: bool,
        now: UnixTime,
        log: &mut impl Log,
    ) -> Result<bool, UpdateError> {
        self.common.begin_call();
        if quota.is_none() && self.space(ns).is_none() {
            self.unevicted.retain(|&other| other != ns);
            if !evicts {
                self.unevicted.push(ns);
            }
            return Ok(true);
        }
        self.check_spaces(ns)?;
        let idx = self.with_room(now, log, (0, FORCED), |shard| {
            shard.space_idx(ns, BudgetClass::Common).ok_or((None, Want::Engine))
        })?;
        self.spaces[idx].quota = quota;
        self.spaces[idx].evicts = evicts;
        Ok(!evicts || self.shed(idx, now, log))
    }

    /// Evacuates one segment ahead of need, once the open segment is half full.
    ///
    /// The write that opens the next segment then finds a free buffer and does not hit its work
    /// limit, which would force it to drop useful entries.
    fn evict_ahead(
        &mut self,
        ns: NamespaceId,
        (queue, class): (Queue, u8),
        now: UnixTime,
        log: &mut dyn Log,
    ) {
        let common = &self.common;
        if common.pool.len() > RESERVE {
            return;
        }
        let Some(idx) = self.spaces.iter().position(|space| space.ns == ns) else { return };
        let space = &self.spaces[idx];
        let open = space.open[queue.idx()][usize::from(class)] as usize;
        if (space.segs[open].len as usize) * 2 < common.geometry.seg_len {
            return;
        }
        // Allocating a large value's pages may have used up the call's work limit.
        if common.evacuations_left() <= FORCED || !common.may_judge() {
            return;
        }
        let seg_bytes = common.seg_bytes();
        let is_over = !space.is_within_quota(common, seg_bytes);
        if !is_over
            && (common.budget.has_room(2 * seg_bytes)
                || !common.budget.has_fair_share(common.idx, seg_bytes))
        {
            return;
        }
        self.evict_somewhere(is_over.then_some(idx), now, log, self.mode());
    }

    /// Evicts from a namespace that exceeds its quota. Returns true if it meets the quota or has
    /// nothing to evict, and false if the call reached its work limit first.
    fn shed(&mut self, idx: usize, now: UnixTime, log: &mut dyn Log) -> bool {
        while !self.spaces[idx].is_within_quota(&self.common, 0) {
            if self.common.evacuations_left() == 0 {
                return false;
            }
            if !self.spaces[idx].evict_segment(&mut self.common, log, now, Mode::Force) {
                return true;
            }
            while self.common.trim() {}
        }
        true
    }

    /// Drops all data of a namespace without logging any change. Returns true if the namespace had
    /// storage in this shard.
    pub fn drop_space(&mut self, ns: NamespaceId) -> bool {
        self.unevicted.retain(|&other| other != ns);
        let Some(at) = self.spaces.iter().position(|space| space.ns == ns) else { return false };
        let space = self.spaces.swap_remove(at);
        space.retire(&self.common);
        true
    }

    /// Returns the shard's cumulative work counters.
    #[must_use]
    pub fn work(&self) -> Work {
        self.common.work
    }

    /// Iterates over the namespaces that have storage in this shard.
    pub fn namespaces(&self) -> impl Iterator<Item = NamespaceId> {
        self.spaces.iter().map(|space| space.ns)
    }

    /// Returns statistics summed over all namespaces. The charged bytes also include pooled
    /// buffers.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let sum = |of: fn(&Stats) -> u64| self.spaces.iter().map(|space| of(&space.stats())).sum();
        Stats {
            entries: sum(|stats| stats.entries),
            item_bytes: sum(|stats| stats.item_bytes),
            table_bytes: sum(|stats| stats.table_bytes),
            held: self.common.budget.held(self.common.idx),
        }
    }

    /// Returns the statistics of one namespace. O(slots per shard).
    #[must_use]
    pub fn space_stats(&self, ns: NamespaceId) -> Stats {
        self.space(ns).map_or_else(Stats::default, Space::stats)
    }

    /// Returns the TTL statistics of one namespace. O(1).
    #[must_use]
    pub fn expiring(&self, ns: NamespaceId) -> Expiring {
        self.space(ns).map_or_else(Expiring::default, |space| space.expiring)
    }

    /// Returns the statistics of one slot in one namespace. O(parts of the slot's table).
    #[must_use]
    pub fn slot_stats(&self, ns: NamespaceId, slot: Slot) -> Stats {
        let table = self.space(ns).map(|space| &space.tables[self.common.table_idx(slot)]);
        table.map_or_else(Stats::default, |table| Stats {
            entries: u64::try_from(table.len()).unwrap_or(u64::MAX),
            item_bytes: table.item_bytes,
            table_bytes: table.charge(),
            held: table.item_bytes + table.charge(),
        })
    }

    /// Asserts the invariants of all of the shard's data structures. O(entries).
    pub fn check_invariants(&self) {
        for space in &self.spaces {
            space.check_invariants();
        }
        let reserve = u64::try_from(self.common.pool.len()).unwrap_or(0) * self.common.seg_bytes();
        let held: u64 = self.spaces.iter().map(|space| space.held).sum();
        assert!(
            held + reserve <= self.common.budget.held(self.common.idx),
            "all of the shard's memory is charged"
        );
    }

    #[inline]
    fn space(&self, ns: NamespaceId) -> Option<&Space> {
        self.spaces.iter().find(|space| space.ns == ns)
    }

    /// Returns the index of the store for `ns`, creating the store if necessary. Returns `None` if
    /// it cannot be allocated.
    fn space_idx(&mut self, ns: NamespaceId, purse: BudgetClass) -> Option<usize> {
        if let Some(at) = self.spaces.iter().position(|space| space.ns == ns) {
            return Some(at);
        }
        if self.spaces.len() >= NAMESPACES_MAX {
            return None;
        }
        let charge = Space::fixed_charge(&self.common.geometry);
        if !self.common.budget.add_directory(charge) {
            return None;
        }
        if !self.common.take(charge, purse) {
            self.common.budget.drop_directory(charge);
            return None;
        }
        let evicts = !self.unevicted.contains(&ns);
        self.spaces.push(Space { evicts, ..Space::new(ns, &self.common.geometry) });
        Some(self.spaces.len() - 1)
    }

    /// Fails if creating a store for `ns` would exceed the namespace limit or the memory allowed
    /// for directories.
    fn check_spaces(&self, ns: NamespaceId) -> Result<(), UpdateError> {
        if self.space(ns).is_some() {
            return Ok(());
        }
        if self.spaces.len() >= NAMESPACES_MAX {
            return Err(UpdateError::TooManySpaces { max: NAMESPACES_MAX });
        }
        let charge = Space::fixed_charge(&self.common.geometry);
        if !self.common.budget.has_room_for_directory(charge) {
            return Err(UpdateError::Full { retry: false });
        }
        Ok(())
    }

    /// Returns the error for a write that fails because no shard can evict anything.
    #[must_use]
    pub fn full(&self) -> UpdateError {
        let retry = self.common.budget.in_flight() > 0 || self.spaces.iter().any(|s| s.evicts);
        UpdateError::Full { retry }
    }

    /// Retries `attempt`, evicting between attempts, until it succeeds or the call reaches its work
    /// limit.
    ///
    /// Leaves `kept` evacuations for later steps of the call. The last `forced` evacuations drop
    /// every evictable entry. If this shard cannot free enough, the error names another shard to
    /// evict from.
    fn with_room<T>(
        &mut self,
        now: UnixTime,
        log: &mut dyn Log,
        (kept, forced): (u64, u64),
        mut attempt: impl FnMut(&mut Self) -> Result<T, (Option<usize>, Want)>,
    ) -> Result<T, UpdateError> {
        let mut is_first = true;
        loop {
            let (space_idx, want) = match attempt(self) {
                Ok(done) => return Ok(done),
                Err(refused) => refused,
            };
            let slack = self.common.seg_bytes();
            let only = match want {
                Want::Quota => space_idx,
                Want::Engine => {
                    let has_share = self.common.budget.has_fair_share(self.common.idx, slack);
                    if is_first
                        && !has_share
                        && let Some(shard) = self.fullest_of_four()
                    {
                        return Err(UpdateError::NeedRoom { shard });
                    }
                    None
                }
            };
            is_first = false;
            let left = self.common.evacuations_left().saturating_sub(kept);
            let is_judged = left > forced && self.common.may_judge();
            let mode = if is_judged { self.mode() } else { Mode::Force };
            let before = self.common.work.evacuations;
            if left > 0 && self.evict_somewhere(only, now, log, mode) {
                continue;
            }
            // A policy evacuation that ran out of memory for copies is followed by a forced one,
            // which copies nothing.
            if mode != Mode::Force && self.common.work.evacuations > before {
                continue;
            }
            return Err(match (only, self.fullest_other()) {
                (Some(idx), _) => UpdateError::Full { retry: self.spaces[idx].evicts },
                (None, Some(shard)) => UpdateError::NeedRoom { shard },
                (None, None) => self.full(),
            });
        }
    }

    /// Evicts one segment from the namespace at index `only`, or else from the largest namespace
    /// that can free one.
    ///
    /// Tries namespaces in descending order of size while the work limit allows. All namespaces of
    /// a shard have the same fair share, so the largest exceeds it the most.
    fn evict_somewhere(
        &mut self,
        only: Option<usize>,
        now: UnixTime,
        log: &mut dyn Log,
        mode: Mode,
    ) -> bool {
        if let Some(idx) = only {
            return self.spaces[idx].evict_segment(&mut self.common, log, now, mode);
        }
        let mut tried = 0u64;
        loop {
            let able = self.spaces.iter().enumerate();
            // Namespaces with eviction disabled are included, because they can still be compacted.
            let able = able.filter(|(idx, _)| tried >> idx & 1 == 0);
            let Some((idx, _)) = able.max_by_key(|(_, space)| space.held) else { return false };
            if self.spaces[idx].evict_segment(&mut self.common, log, now, mode) {
                return true;
            }
            if self.common.evacuations_left() == 0 {
                return false;
            }
            tried |= 1 << idx;
        }
    }

    /// Returns the shard, other than this one, that holds the most memory.
    fn fullest_other(&self) -> Option<usize> {
        let others = (0..self.common.geometry.shards).filter(|&idx| idx != self.common.idx);
        others.max_by_key(|&idx| self.common.budget.held(idx))
    }

    /// Samples four random shards and returns the fullest, if it holds more memory than this one.
    fn fullest_of_four(&mut self) -> Option<usize> {
        let shards = u64::try_from(self.common.geometry.shards).unwrap_or(1);
        let mut best = self.common.idx;
        for _ in 0..4 {
            let drawn = usize::try_from(self.prng.below(shards)).unwrap_or(0);
            if self.common.budget.held(drawn) > self.common.budget.held(best) {
                best = drawn;
            }
        }
        (best != self.common.idx).then_some(best)
    }
}

impl Drop for Shard {
    fn drop(&mut self) {
        for space in core::mem::take(&mut self.spaces) {
            space.retire(&self.common);
        }
        let pool = u64::try_from(self.common.pool.len()).unwrap_or(0);
        self.common.give(pool * self.common.seg_bytes());
        for _ in self.common.roles.iter().filter(|&&role| role == Role::Backup) {
            self.common.budget.drop_backup();
        }
    }
}
