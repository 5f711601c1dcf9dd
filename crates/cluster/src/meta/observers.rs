//! Distributes committed entries to observers: nodes that follow the map without being Raft
//! members.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use ringhold_types::id::MapIdx;

use crate::codec::{Decode, Malformed, encoded_struct};
use crate::map::Map;
use crate::map::command::Command;

/// Maximum number of committed entries kept for observers. An observer that is further behind gets
/// the whole map.
pub(crate) const HISTORY_ENTRIES_MAX: usize = 4096;
/// Maximum total size of the commands kept for observers, in bytes.
pub(crate) const HISTORY_LEN_MAX: usize = 4 << 20;

/// A committed log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    pub idx: MapIdx,
    pub term: u64,
    /// The encoded commands, which [`commands`] decodes. Empty if the entry has none.
    pub bytes: Bytes,
}

encoded_struct!(Committed { idx, term, bytes });

/// Decodes the commands of an entry.
///
/// # Errors
///
/// [`Malformed`] if `bytes` is not a list of commands.
pub fn commands(bytes: &[u8]) -> Result<Vec<Command>, Malformed> {
    if bytes.is_empty() { Ok(Vec::new()) } else { Vec::from_bytes(bytes) }
}

/// The result of passing a committed entry to an observer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observed {
    /// The entry was next in sequence and has been applied.
    Applied { commands: Vec<Command> },
    /// The map already includes the entry.
    AlreadyApplied,
    /// Earlier entries are missing. The observer must request the entries after `have`, or a
    /// snapshot.
    Gap {
        /// The index of the observer's map.
        have: MapIdx,
    },
}

/// Applies a committed entry to an observer's map if it is the next in sequence. A shared map is
/// cloned first, and the clone shares its unchanged slots.
///
/// # Errors
///
/// [`Malformed`] if the entry's commands cannot be decoded. The map is unchanged and stays behind
/// until the node can decode the entry or receives a snapshot.
pub fn observe(map: &mut Arc<Map>, committed: &Committed) -> Result<Observed, Malformed> {
    if committed.idx <= map.idx {
        return Ok(Observed::AlreadyApplied);
    }
    if map.idx.0.checked_add(1) != Some(committed.idx.0) || map.idx.0 == 0 {
        return Ok(Observed::Gap { have: map.idx });
    }
    let commands = commands(&committed.bytes)?;
    Arc::make_mut(map).apply(committed.idx, committed.term, &commands);
    Ok(Observed::Applied { commands })
}

/// The updates that bring an observer's map up to date.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatchUp {
    /// The missing entries, in order. Empty if the observer is up to date.
    Entries(Vec<Committed>),
    /// The whole map, because the missing entries are no longer kept.
    Map(Arc<Map>),
}

/// The most recent committed entries, ending at the current map.
#[derive(Debug, Default)]
pub struct History {
    entries: VecDeque<Committed>,
    len: usize,
}

impl History {
    /// Appends the next entry and drops the oldest ones beyond the limits.
    pub fn push(&mut self, committed: Committed) {
        self.len += committed.bytes.len();
        self.entries.push_back(committed);
        while self.entries.len() > HISTORY_ENTRIES_MAX || self.len > HISTORY_LEN_MAX {
            self.len -= self.entries.pop_front().map_or(0, |oldest| oldest.bytes.len());
        }
    }

    /// Discards all entries, after the map has been replaced by a snapshot.
    pub fn clear(&mut self) {
        self.entries.clear();
        self.len = 0;
    }

    /// Returns the updates needed by an observer whose map is at `idx`. `map` is the current map.
    #[must_use]
    pub fn since(&self, idx: MapIdx, map: &Arc<Map>) -> CatchUp {
        if idx >= map.idx {
            return CatchUp::Entries(Vec::new());
        }
        let known = self.entries.iter().skip_while(|entry| entry.idx <= idx);
        let entries: Vec<Committed> = known.cloned().collect();
        match entries.first() {
            Some(first) if first.idx.0 == idx.0 + 1 && idx.0 > 0 => CatchUp::Entries(entries),
            Some(_) | None => CatchUp::Map(Arc::clone(map)),
        }
    }

    pub(super) fn check_invariants(&self, map: &Map) {
        let len: usize = self.entries.iter().map(|entry| entry.bytes.len()).sum();
        assert_eq!(len, self.len, "the byte count must match the entries");
        let idxs: Vec<u64> = self.entries.iter().map(|entry| entry.idx.0).collect();
        assert!(
            idxs.windows(2).all(|pair| pair[0] + 1 == pair[1]),
            "the history must have no gaps"
        );
        assert!(
            idxs.last().is_none_or(|&last| last == map.idx.0),
            "the history must end at the map's index"
        );
    }
}
