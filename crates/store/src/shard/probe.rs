//! A look-up in steps, so that the cache misses of many look-ups overlap (ENGINE.md 12, "Batched look-up"; the method
//! is group prefetching: Chen and others, "Improving Hash Join Performance through Prefetching", ICDE 2004).
//!
//! A step reads what was fetched and finds what the next one will read; [`Search::fetch`] and [`Probe::fetch`] have that
//! fetched. The caller, who holds the locks of all shards concerned, does each for all its keys before the next.

use ringhold_types::id::NamespaceId;
use ringhold_types::prefetch::{Hint, prefetch};
use ringhold_types::time::UnixTime;

use super::Shard;
use crate::entry::{EntryRef, Lookup};
use crate::hash::KeyHash;
use crate::namespace::Space;
use crate::table::{FREQ_MAX, Run, Table, TableEntry};

/// A look-up under way: what the next step reads.
#[derive(Clone, Copy, Debug)]
pub struct Search<'s> {
    fragment: u32,
    /// What has the items.
    space: &'s Space,
    /// The table of the slot.
    table: &'s Table,
    /// Where the key's word is or would be.
    run: Run<'s>,
}

impl Search<'_> {
    /// The second step: where the key's word is or would be.
    #[inline(always)]
    pub fn find_words(&mut self) {
        self.run = self.table.run(self.fragment);
    }

    /// Has the processor fetch those words.
    ///
    /// To be called for all look-ups in a loop that does nothing else: a processor runs only some two hundred instructions ahead of
    /// a load that it waits for, so only misses that stand close together overlap.
    #[inline]
    pub fn fetch(&self) {
        if let Some(words) = self.run.hint() {
            words.fetch(0);
            words.fetch(RUN_LEN * size_of::<TableEntry>());
        }
    }

    /// The third step: the word, and where its item is. `probe` is what [`Shard::search`] gave with this search.
    #[inline(always)]
    pub fn find(&self, probe: &mut Probe) {
        probe.found = self.run.find(self.fragment, |_| true);
        probe.item = probe.found.map(|(_, word)| self.space.item_hint(word.location()));
    }
}

/// What a look-up in steps has found. It holds while the shard's lock is held; after that it says where to look first.
#[derive(Clone, Copy, Debug)]
pub struct Probe {
    pub(super) at: KeyHash,
    pub(super) space_idx: usize,
    pub(super) table_idx: usize,
    /// The first word with the key's fragment, and its index.
    pub(super) found: Option<(usize, TableEntry)>,
    /// Where the item of that word is.
    item: Option<Hint>,
}

impl Probe {
    /// A look-up of nothing.
    pub const NONE: Self =
        Self { at: KeyHash::NONE, space_idx: usize::MAX, table_idx: 0, found: None, item: None };

    /// The slot and hash that are looked up.
    #[inline]
    #[must_use]
    pub const fn at(&self) -> KeyHash {
        self.at
    }

    /// Has the processor fetch the item, in a loop like that of [`Search::fetch`].
    #[inline]
    pub fn fetch(&self) {
        if let Some(item) = self.item {
            fetch_lines(item);
        }
    }
}

/// The lines of an item that are fetched, by their distance from its start in bytes: entries of usual size have no more.
const ITEM_LINES: [usize; 3] = [0, 64, 128];

/// Has an item fetched.
#[inline]
pub(super) fn fetch_lines(item: Hint) {
    for line in ITEM_LINES {
        item.fetch(line);
    }
}

/// How far from its home a word is looked for in fetched memory, in words: most stand no farther, and what lies on the
/// line of the home costs nothing more.
const RUN_LEN: usize = 5;

impl Shard {
    /// The first step: where the slot's table is. There is no search when the namespace has no entries here.
    #[inline(always)]
    #[must_use]
    pub fn search(&self, ns: NamespaceId, at: KeyHash) -> (Probe, Option<Search<'_>>) {
        let table_idx = self.common.table_idx(at.slot);
        let Some(space_idx) = self.spaces.iter().position(|space| space.ns == ns) else {
            return (Probe { at, ..Probe::NONE }, None);
        };
        let space = &self.spaces[space_idx];
        let table = &space.tables[table_idx];
        prefetch(table);
        let search = Search { fragment: at.fragment(), space, table, run: Run::EMPTY };
        (Probe { at, space_idx, table_idx, ..Probe::NONE }, Some(search))
    }

    /// The namespace of what is looked up; `None` when it has no entries here.
    #[inline]
    #[must_use]
    pub fn namespace_of(&self, probe: &Probe) -> Option<NamespaceId> {
        self.spaces.get(probe.space_idx).map(|space| space.ns)
    }

    /// The last step for most reads: the value of `key`, and it counts as a hit. `None` when more has to be looked at
    /// ([`Shard::finish`]).
    #[inline(always)]
    #[must_use]
    pub fn finish_plain(&self, probe: &Probe, key: &[u8], now: UnixTime) -> Option<&[u8]> {
        let space = self.spaces.get(probe.space_idx)?;
        let (idx, word) = probe.found?;
        let item = space.item(word.location());
        let value = item.plain_value_of(key).filter(|_| !item.is_expired(now))?;
        // A key that is read all the time has them all: its table need not be looked up.
        if word.freq() < FREQ_MAX {
            space.tables[probe.table_idx].bump(idx);
        }
        Some(value)
    }

    /// The last step: what [`Shard::lookup`] of `key` answers.
    #[inline]
    #[must_use]
    pub fn finish(&self, probe: &Probe, key: &[u8], now: UnixTime) -> Lookup<'_> {
        let Some(space) = self.spaces.get(probe.space_idx) else { return Lookup::Miss };
        let Some((idx, word)) = probe.found else { return Lookup::Miss };
        let item = space.item(word.location());
        if item.is_large() || item.key() != key {
            // A large value's key is not in its item; or another key of the same fragment stands first.
            return self.lookup(space.ns, key, probe.at, now);
        }
        if item.is_expired(now) {
            return Lookup::Expired;
        }
        space.tables[probe.table_idx].bump(idx);
        Lookup::Hit(EntryRef { item, held: None, freq: word.freq(), fragment: word.fragment() })
    }
}
