//! Memory management for backup slots: capacity checks and the selection of eviction candidates.
//!
//! A backup must apply every replicated write. It never evicts such entries itself, because only
//! the primary sees their reads. Instead, it frees memory in advance by evicting from its own
//! primary slots. It also offers its oldest backup entries to their primaries, which evict the
//! unused ones.

use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;

use super::Shard;
use crate::budget::BudgetClass;
use crate::entry::{Change, Log, Role};
use crate::hash::KeyHash;
use crate::namespace::{Common, Space};
use crate::segment::Queue;
use crate::table::{Location, TableEntry};

/// Upper bound on an entry's size beyond its replicated bytes: the header, the table entry and the
/// metadata of a large value.
const COPY_OVERHEAD: u64 = 256;
/// Lower bound on the size of an entry including its table entry, in bytes.
const ENTRY_LEN_MIN: u64 = 20;
/// Access frequency at or above which an entry is not evicted at another member's request.
const USED_MIN: u8 = 2;

/// Memory usage by replication role, counted in whole segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Halves {
    /// Bytes used by slots for which this node is the primary.
    pub own: u64,
    /// Bytes used by slots for which this node is a backup.
    pub copies: u64,
}

impl Space {
    /// Returns the bytes used by the Backup queue, including large values.
    fn copies_bytes(&self, common: &Common) -> u64 {
        let backup = Queue::Backup.idx();
        self.seg_count[backup] * common.seg_bytes() + self.large_bytes[backup]
    }
}

impl Shard {
    /// Returns an upper bound on the memory needed to write `count` entries totaling `len` bytes to
    /// the backup slot `slot`, including table growth.
    #[must_use]
    pub fn need_of_copies(&self, slot: Slot, count: usize, len: usize) -> u64 {
        let table_idx = self.common.table_idx(slot);
        let tables = self.spaces.iter().map(|space| space.tables[table_idx].charge());
        let per_entry = u64::try_from(count).unwrap_or(u64::MAX).saturating_mul(COPY_OVERHEAD);
        let entries = per_entry.saturating_add(u64::try_from(len).unwrap_or(u64::MAX));
        // The remainder of an open segment may be too short for any of the entries. A table is
        // rebuilt while the old one still exists, and grows by at most half.
        let rest = 3 * tables.sum::<u64>() + 2 * self.common.seg_bytes();
        entries.saturating_mul(2).saturating_add(rest)
    }

    /// Presizes the part of a slot's table that covers the given hash for a total of `entries`
    /// entries, if memory is free.
    ///
    /// Call this every few entries when inserting in scan order. If the table grew on demand, all
    /// of those entries would hash to its start and inserting them would take quadratic time.
    pub fn reserve(&mut self, ns: NamespaceId, at: KeyHash, entries: u64) {
        let Some(space) = self.spaces.iter_mut().find(|space| space.ns == ns) else { return };
        // The count comes from another member, so cap it at the most that could fit in memory.
        let entries = entries.min(self.common.budget.limit() / ENTRY_LEN_MIN);
        space.reserve_table(&mut self.common, at, entries);
    }

    /// Returns the extra memory that the first entry of a namespace needs: 0 if the namespace
    /// already has storage in this shard, or `u64::MAX` if it cannot be created.
    #[must_use]
    pub fn need_of_space(&self, ns: NamespaceId) -> u64 {
        match (self.space(ns), self.check_spaces(ns)) {
            (Some(_), _) => 0,
            (None, Ok(())) => Space::fixed_charge(&self.common.geometry),
            (None, Err(_)) => u64::MAX,
        }
    }

    /// Returns whether replicated writes that need `need` bytes are guaranteed to fit in `slot`.
    ///
    /// Only backup slots may use the reserve. A new primary that is catching up must do without it.
    #[must_use]
    pub fn has_room_for_copies(&self, slot: Slot, need: u64) -> bool {
        let purse = self.common.purse(slot);
        self.common.budget.used().saturating_add(need) <= self.common.budget.ceiling(purse)
    }

    /// Returns whether the writes fit and the backup reserve is unused. If not, the caller should
    /// free memory first.
    #[must_use]
    pub fn is_ready_for_copies(&self, slot: Slot, need: u64) -> bool {
        !self.is_over_limit() && self.has_room_for_copies(slot, need)
    }

    /// Returns whether less than half of the backup reserve is free.
    #[must_use]
    pub fn is_short_for_copies(&self) -> bool {
        let budget = &self.common.budget;
        let [common, all] =
            [BudgetClass::Common, BudgetClass::Backup].map(|purse| budget.ceiling(purse));
        budget.used() > common + (all - common) / 2 && all > common
    }

    /// Returns whether eviction is enabled for a namespace.
    #[must_use]
    pub fn evicts(&self, ns: NamespaceId) -> bool {
        self.space(ns).map_or_else(|| !self.unevicted.contains(&ns), |space| space.evicts)
    }

    /// Returns the memory limit of the whole engine, in bytes.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.common.budget.limit()
    }

    /// Returns the number of shards in the engine.
    #[must_use]
    pub fn count(&self) -> u64 {
        u64::try_from(self.common.geometry.shards).unwrap_or(u64::MAX)
    }

    /// Changes the charge for the caller's own memory from `before` to `now` bytes.
    ///
    /// An increase succeeds even past the limit, because unreplicated operations must be kept.
    /// Later evictions make up for it.
    pub fn recharge(&self, before: u64, now: u64) {
        let budget = &self.common.budget;
        match now.checked_sub(before) {
            Some(more) => budget.hold(more),
            None => budget.release(before - now),
        }
    }

    /// Returns the shard's memory usage by role. Entries of a slot that changed its role may count
    /// under the old role until they are moved.
    #[must_use]
    pub fn halves(&self) -> Halves {
        let mut halves = Halves::default();
        for space in &self.spaces {
            let backup = space.copies_bytes(&self.common);
            let copies = backup.saturating_sub(space.promoted);
            let primary = space.primary_bytes(&self.common).iter().sum::<u64>();
            halves.copies += copies;
            halves.own += primary + (backup - copies);
        }
        halves
    }

    /// Passes the oldest backup entries that have not been offered for eviction yet to `name`.
    ///
    /// Stops after `len_max` bytes or at the end of their segment. Returns the bytes offered.
    pub fn name_oldest_copies(
        &mut self,
        len_max: u64,
        mut name: impl FnMut(NamespaceId, KeyHash, Version),
    ) -> u64 {
        let common = &self.common;
        let spaces = self.spaces.iter_mut().filter(|space| space.evicts);
        let Some(space) = spaces.max_by_key(|space| space.copies_bytes(common)) else { return 0 };
        let backup = Queue::Backup.idx();
        // Include open segments. Large values take little log space, so their segment may never
        // fill up.
        let open = space.open[backup].iter().filter(|id| **id != 0);
        let segments = space.queues[backup].iter().chain(open).copied();
        let seg = |id: u32| &space.segs[id as usize];
        let (born, named_to) = space.named;
        let is_same = |id: u32| seg(id).born == born && seg(id).len as usize > named_to;
        // Order by creation, not by queue position: some segments stay open for a long time and are
        // sealed late.
        let next = segments.clone().filter(|&id| seg(id).born > born || is_same(id));
        let next = next.min_by_key(|&id| seg(id).born);
        let Some(id) = next.or_else(|| segments.min_by_key(|&id| seg(id).born)) else { return 0 };
        let mut offset = if is_same(id) { named_to } else { 0 };
        let mut named_len = 0;
        while offset < seg(id).len as usize && named_len < len_max {
            let location = Location::new(id, offset);
            let item = space.item(location);
            offset += item.len();
            let Some(at) = space.key_of(common, location) else { continue };
            let table = &space.tables[common.table_idx(at.slot)];
            let is_there = table.find(at.fragment(), |word| word.location() == location).is_some();
            if is_there && common.role(at.slot) == Role::Backup {
                let apart = if item.is_large() { item.value_len() } else { 0 };
                named_len += u64::try_from(item.len() + apart).unwrap_or(u64::MAX);
                name(space.ns, at, item.version());
            }
        }
        space.named = (seg(id).born, offset);
        named_len
    }

    /// Evicts an entry that a backup has offered for eviction, and returns whether it was removed.
    ///
    /// The entry stays if it has changed since, is frequently accessed or may not be evicted. If it
    /// stays because of its frequency, the frequency is lowered by one.
    pub fn evict_named(
        &mut self,
        (ns, at): (NamespaceId, KeyHash),
        version: Version,
        log: &mut impl Log,
    ) -> bool {
        let table_idx = self.common.table_idx(at.slot);
        let Some(space) = self.spaces.iter_mut().find(|space| space.ns == ns && space.evicts)
        else {
            return false;
        };
        let is_named = |word: TableEntry| space.item(word.location()).version() == version;
        let found = space.tables[table_idx].find(at.fragment(), is_named);
        let Some((idx, word)) = found.filter(|_| log.may_evict(at.slot)) else { return false };
        if word.freq() >= USED_MIN {
            let colder = TableEntry::new(at.fragment(), word.freq() - 1, word.location());
            space.tables[table_idx].set(idx, colder);
            return false;
        }
        let common = &mut self.common;
        space.remove_entry(common, log, (table_idx, at.slot), (idx, word), |key| Change::Evict {
            key,
        });
        space.shrink_table(common, table_idx, at.fragment());
        true
    }
}
