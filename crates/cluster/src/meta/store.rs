//! In-memory log storage for the `raft` crate: the persisted entries and the map that results from
//! them.
//!
//! Invariants: entries are contiguous from `base` + 1; `base` ≤ the map's index ≤ the last index;
//! all unapplied entries are kept. The newest applied entries are also kept, for slow followers.

use std::collections::VecDeque;
use std::sync::Arc;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};

use super::entry::{LogEntry, SavedMap};
use super::membership::Membership;
use crate::codec::Encode;
use crate::map::Map;

/// Number of entries above which the log is compacted to [`RETAINED_ENTRIES`].
pub(crate) const LOG_ENTRIES_MAX: usize = 8192;
/// Size in bytes above which the log is compacted to [`RETAINED_LEN`].
pub(crate) const LOG_LEN_MAX: usize = 8 << 20;
/// Number of entries that compaction keeps for slow followers. A follower that is further behind
/// gets a snapshot.
pub(crate) const RETAINED_ENTRIES: usize = 2048;
/// Number of bytes that compaction keeps for slow followers.
pub(crate) const RETAINED_LEN: usize = 2 << 20;
/// Maximum number of entries returned to `raft` per call. It calls again for the rest.
const READ_ENTRIES_MAX: usize = 4096;
/// Approximate memory overhead per entry, in bytes.
const ENTRY_OVERHEAD: usize = 64;

const _: () = assert!(RETAINED_ENTRIES < LOG_ENTRIES_MAX, "compaction must free some entries");
const _: () = assert!(RETAINED_LEN < LOG_LEN_MAX, "compaction must free some bytes");

#[derive(Debug)]
pub(super) struct Store {
    /// Index and term that precede the first entry.
    base: (u64, u64),
    entries: VecDeque<Entry>,
    /// Total size of the entries in bytes, including [`ENTRY_OVERHEAD`] for each.
    len: usize,
    pub(super) hard: HardState,
    /// Membership as of the map's index.
    pub(super) membership: Membership,
    pub(super) map: Arc<Map>,
}

impl Store {
    /// Creates the empty store of a joining node.
    pub(super) fn empty() -> Self {
        Self {
            base: (0, 0),
            entries: VecDeque::new(),
            len: 0,
            hard: HardState::default(),
            membership: Membership::default(),
            map: Arc::new(Map::unknown()),
        }
    }

    /// Replaces the log with snapshot `saved`, whose decoded form is `map`.
    pub(super) fn install(&mut self, saved: &SavedMap, map: Arc<Map>) {
        assert_eq!(map.idx.0, saved.idx, "the map's index must match the snapshot's");
        self.base = (saved.idx, saved.term);
        self.entries.clear();
        self.len = 0;
        self.hard.commit = self.hard.commit.max(saved.idx);
        self.hard.term = self.hard.term.max(saved.term);
        self.membership.clone_from(&saved.membership);
        self.map = map;
    }

    pub(super) fn append(&mut self, entries: Vec<Entry>) {
        let Some(first) = entries.first().map(|entry| entry.index) else { return };
        assert!(first > self.map.idx.0, "applied entries must not be overwritten");
        assert!(first <= self.last() + 1, "the log must have no gaps");
        while self.last() >= first {
            self.len -= self.entries.pop_back().as_ref().map_or(0, cost);
        }
        self.len += entries.iter().map(cost).sum::<usize>();
        self.entries.extend(entries);
    }

    pub(super) fn last(&self) -> u64 {
        self.entries.back().map_or(self.base.0, |entry| entry.index)
    }

    /// Returns the index that precedes the first entry.
    pub(super) fn base(&self) -> u64 {
        self.base.0
    }

    /// Drops the oldest applied entries if the log exceeds its limits.
    pub(super) fn compact(&mut self) {
        if self.entries.len() <= LOG_ENTRIES_MAX && self.len <= LOG_LEN_MAX {
            return;
        }
        while self.entries.len() > RETAINED_ENTRIES || self.len > RETAINED_LEN {
            let is_applied = |entry: &Entry| entry.index <= self.map.idx.0;
            if !self.entries.front().is_some_and(is_applied) {
                return;
            }
            let Some(entry) = self.entries.pop_front() else { return };
            self.base = (entry.index, entry.term);
            self.len -= cost(&entry);
        }
    }

    /// Returns a snapshot of the current map, or `None` if there is no map yet.
    pub(super) fn saved(&self) -> Option<SavedMap> {
        let idx = self.map.idx.0;
        let term = self.term(idx).ok().filter(|_| idx > 0)?;
        let map = self.map.to_bytes().into();
        Some(SavedMap { idx, term, membership: self.membership.clone(), map })
    }

    /// Returns the entries that have not been applied.
    pub(super) fn unapplied(&self) -> impl Iterator<Item = LogEntry> + '_ {
        self.entries.iter().filter(|entry| entry.index > self.map.idx.0).map(LogEntry::from_raft)
    }

    fn at(&self, idx: u64) -> Option<&Entry> {
        let back = self.last().checked_sub(idx)?;
        let position =
            self.entries.len().checked_sub(1)?.checked_sub(usize::try_from(back).ok()?)?;
        self.entries.get(position)
    }

    pub(super) fn check_invariants(&self) {
        let idxs = self.entries.iter().map(|entry| entry.index);
        assert!(idxs.eq(self.base.0 + 1..=self.last()), "entries must be contiguous");
        assert!(self.base.0 <= self.map.idx.0, "unapplied entries must be kept");
        assert!(self.map.idx.0 <= self.last(), "the applied index must not exceed the last index");
        assert_eq!(
            self.len,
            self.entries.iter().map(cost).sum::<usize>(),
            "the byte count must match the entries"
        );
    }
}

fn cost(entry: &Entry) -> usize {
    entry.data.len() + ENTRY_OVERHEAD
}

impl Storage for Store {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let is_unknown = self.membership.is_unknown();
        let conf_state = if is_unknown { ConfState::default() } else { self.membership.to_raft() };
        Ok(RaftState { hard_state: self.hard.clone(), conf_state })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        len_max: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.base.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        if high > self.last() + 1 {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let len_max: Option<u64> = len_max.into();
        // Without a size limit, `raft` expects every entry. It uses this to read the committed but
        // unapplied ones.
        let count_max = if len_max.is_some() { READ_ENTRIES_MAX } else { usize::MAX };
        let wanted = (low..high).map_while(|idx| self.at(idx)).take(count_max);
        let mut entries: Vec<Entry> = wanted.cloned().collect();
        raft::util::limit_size(&mut entries, len_max);
        Ok(entries)
    }

    fn term(&self, idx: u64) -> raft::Result<u64> {
        if idx == self.base.0 {
            return Ok(self.base.1);
        }
        match self.at(idx) {
            Some(entry) => Ok(entry.term),
            None if idx < self.base.0 => Err(Error::Store(StorageError::Compacted)),
            None => Err(Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, at_least: u64, _to: u64) -> raft::Result<Snapshot> {
        let saved = self.saved().filter(|saved| saved.idx >= at_least);
        let missing = Error::Store(StorageError::SnapshotTemporarilyUnavailable);
        saved.map(SavedMap::into_raft).ok_or(missing)
    }
}
