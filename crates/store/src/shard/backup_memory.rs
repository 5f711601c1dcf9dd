//! Room for entries that other members answer for: how much there is, what it can be had from, and who is to go.
//!
//! A copy is written whether this node wants it or not, and is never evicted here: its primary alone sees who reads it. So
//! room is made beforehand, from entries of the node's own slots; and the oldest copies are named to their primaries, which
//! give up those that nobody uses.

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

/// More than an entry takes beside what travels of it: its header, its word, the bookkeeping of a large value.
const COPY_OVERHEAD: u64 = 256;
/// Less than any entry takes with its word, in bytes.
const ENTRY_LEN_MIN: u64 = 20;
/// An entry that was used so often of late is not given up for another member's sake.
const USED_MIN: u8 = 2;

/// Bytes of entries, in whole segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Halves {
    /// Of slots that this node answers for.
    pub own: u64,
    /// Of slots that others answer for.
    pub copies: u64,
}

impl Space {
    /// Bytes of the Backup queue.
    fn copies_bytes(&self, common: &Common) -> u64 {
        let backup = Queue::Backup.idx();
        self.seg_count[backup] * common.seg_bytes() + self.large_bytes[backup]
    }
}

impl Shard {
    /// The most that `count` entries of `len` bytes in all take when they are written to the backup slot `slot`: with what
    /// its tables may grow by.
    #[must_use]
    pub fn need_of_copies(&self, slot: Slot, count: usize, len: usize) -> u64 {
        let table_idx = self.common.table_idx(slot);
        let tables = self.spaces.iter().map(|space| space.tables[table_idx].charge());
        let per_entry = u64::try_from(count).unwrap_or(u64::MAX).saturating_mul(COPY_OVERHEAD);
        let entries = per_entry.saturating_add(u64::try_from(len).unwrap_or(u64::MAX));
        // The rest of an open segment may be too short for any of them; a table is rebuilt beside itself, and at most half as
        // large again.
        let rest = 3 * tables.sum::<u64>() + 2 * self.common.seg_bytes();
        entries.saturating_mul(2).saturating_add(rest)
    }

    /// Gives the table of a slot, around the hash of `at`, the size that it needs for so many `entries` in all, if memory is free
    /// for that. To be called with each few entries that come in the order of a scan: in a table that grew with them they would all
    /// have their homes at its beginning, and filling it would take quadratic time.
    pub fn reserve(&mut self, ns: NamespaceId, at: KeyHash, entries: u64) {
        let Some(space) = self.spaces.iter_mut().find(|space| space.ns == ns) else { return };
        // Another member has said it: no more than could ever be here.
        let entries = entries.min(self.common.budget.limit() / ENTRY_LEN_MIN);
        space.reserve_table(&mut self.common, at, entries);
    }

    /// What the first entry of a namespace takes beside it: 0 when it has some here, `u64::MAX` when there are too many.
    #[must_use]
    pub fn need_of_space(&self, ns: NamespaceId) -> u64 {
        match (self.space(ns), self.check_spaces(ns)) {
            (Some(_), _) => 0,
            (None, Ok(())) => Space::fixed_charge(&self.common.geometry),
            (None, Err(_)) => u64::MAX,
        }
    }

    /// Whether `need` bytes of what another member has executed can certainly be written to `slot`. The reserve is for backup
    /// slots; a new primary takes what it lacks without it.
    #[must_use]
    pub fn has_room_for_copies(&self, slot: Slot, need: u64) -> bool {
        let purse = self.common.purse(slot);
        self.common.budget.used().saturating_add(need) <= self.common.budget.ceiling(purse)
    }

    /// Whether the reserve is untouched, and there is such room: if not, it is to be made.
    #[must_use]
    pub fn is_ready_for_copies(&self, slot: Slot, need: u64) -> bool {
        !self.is_over_limit() && self.has_room_for_copies(slot, need)
    }

    /// Whether less than half of the reserve is left.
    #[must_use]
    pub fn is_short_for_copies(&self) -> bool {
        let budget = &self.common.budget;
        let [common, all] =
            [BudgetClass::Common, BudgetClass::Backup].map(|purse| budget.ceiling(purse));
        budget.used() > common + (all - common) / 2 && all > common
    }

    /// Whether entries of a namespace may be evicted.
    #[must_use]
    pub fn evicts(&self, ns: NamespaceId) -> bool {
        self.space(ns).map_or_else(|| !self.unevicted.contains(&ns), |space| space.evicts)
    }

    /// The memory of all shards together, in bytes.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.common.budget.limit()
    }

    /// How many shards there are.
    #[must_use]
    pub fn count(&self) -> u64 {
        u64::try_from(self.common.geometry.shards).unwrap_or(u64::MAX)
    }

    /// Charges the caller's own memory, of which it has `now` bytes and had `before`: operations that others do not have yet are
    /// there whether there is room or not, and what is evicted next makes it.
    pub fn recharge(&self, before: u64, now: u64) {
        let budget = &self.common.budget;
        match now.checked_sub(before) {
            Some(more) => budget.hold(more),
            None => budget.release(before - now),
        }
    }

    /// Who has the memory. What changed its role counts as before until it is moved.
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

    /// Names the entries of backup slots that were written longest ago and not named since, until they have `len_max` bytes or
    /// their segment ends. How many bytes they have.
    pub fn name_oldest_copies(
        &mut self,
        len_max: u64,
        mut name: impl FnMut(NamespaceId, KeyHash, Version),
    ) -> u64 {
        let common = &self.common;
        let spaces = self.spaces.iter_mut().filter(|space| space.evicts);
        let Some(space) = spaces.max_by_key(|space| space.copies_bytes(common)) else { return 0 };
        let backup = Queue::Backup.idx();
        // Large values have little in their segment, which may be open for as long as there are any.
        let open = space.open[backup].iter().filter(|id| **id != 0);
        let segments = space.queues[backup].iter().chain(open).copied();
        let seg = |id: u32| &space.segs[id as usize];
        let (born, named_to) = space.named;
        let is_same = |id: u32| seg(id).born == born && seg(id).len as usize > named_to;
        // They are sealed in another order than they are born in: some are open for long.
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

    /// Evicts an entry that another member has named, unless it was changed since, is in use, or may not be evicted; whether
    /// it is gone. One that is kept for its use is kept less long for the next time.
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
