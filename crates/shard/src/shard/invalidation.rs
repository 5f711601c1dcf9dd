//! Tracks recent changes to a node's slots, so that clients can invalidate their near caches.
//!
//! Clients poll for changes. The node numbers the polls in increasing order, and each shard marks a
//! change with the latest poll number that it has seen. A client passes the number of its previous
//! poll and receives every change with that mark or a higher one. Changes are tracked per slot in
//! [`PARTS`] groups of keys, so a shard's marks have a fixed size regardless of the write rate, and
//! no change is ever dropped.
//!
//! A slot counts as changed when the node starts serving it, because the node has not seen the
//! changes made elsewhere. Any unreported part of a [served](Invalidations::served) slot is
//! therefore unchanged since the client's previous poll.
//!
//! Changes are tracked only while clients poll. If a client's previous poll is too old or went to
//! another process, the reply reports a gap, meaning that everything may have changed.

mod homes;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use ringhold_cluster::map::ClusterId;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_request::invalidation::{Invalidations, PARTS, Position, part_of};
use ringhold_store::entry::Change;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now};

use self::homes::HomeLog;
pub use self::homes::{HomeChanges, HomePoll, HomePosition};
use crate::shard::locks::Shards;

/// How long changes are tracked after the last poll.
pub(crate) const TRACKING_TIMEOUT: Duration = Duration::from_secs(10);

/// Numbers and serves the invalidation polls of one process.
#[derive(Debug)]
pub struct InvalidationPolls {
    process: u64,
    last: AtomicU64,
}

impl InvalidationPolls {
    /// Creates the counter. `process` is a random number that distinguishes this process from
    /// others.
    #[must_use]
    pub const fn new(process: u64) -> Self {
        Self { process, last: AtomicU64::new(0) }
    }

    /// Serves a poll on a member of `cluster`. `since` is the client's previous position, if any.
    /// `now` must have been read after the poll arrived.
    pub fn poll(
        &self,
        shards: &Shards,
        cluster: ClusterId,
        since: Option<Position>,
        now: Now,
    ) -> Invalidations {
        let number = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        let next = Position { process: self.process, number };
        let since = since.filter(|since| since.process == self.process && since.number < number);
        let mut invalidations =
            Invalidations { cluster, next, is_gap: since.is_none(), ..Invalidations::default() };
        let since = since.map_or(0, |since| since.number);
        for idx in 0..shards.count() {
            shards.write(idx).collect_invalidations(number, now, since, &mut invalidations);
        }
        invalidations
    }
}

/// The change marks of one shard.
#[derive(Debug)]
pub(crate) struct ChangeMarks {
    /// Number of the latest poll that this shard has seen.
    last: u64,
    /// Number of the poll with which tracking started, or `None` before the first.
    first: Option<u64>,
    polled_at: Instant,
    /// Mark of each part of each slot, indexed by slot number / shard count.
    parts: Box<[[u64; PARTS]]>,
    /// Highest mark of each slot, so that unchanged slots can be skipped quickly.
    slots: Box<[u64]>,
    shards_log2: u32,
    /// The homes whose changes other nodes fetch. A change of a whole slot ends its log.
    homes: BTreeMap<Slot, HomeLog>,
}

impl ChangeMarks {
    /// Creates the marks for a shard with `slots` slots.
    pub(crate) fn new(slots: usize, shards_log2: u32) -> Self {
        Self {
            last: 0,
            first: None,
            polled_at: Instant::default(),
            parts: vec![[0; PARTS]; slots].into_boxed_slice(),
            slots: vec![0; slots].into_boxed_slice(),
            shards_log2,
            homes: BTreeMap::new(),
        }
    }

    pub(crate) fn record_poll(&mut self, number: u64, now: Instant) {
        self.first.get_or_insert(number);
        self.last = self.last.max(number);
        self.polled_at = now;
    }

    pub(crate) fn poll_home(&mut self, home: Slot, poll: HomePoll, now: Instant) -> HomeChanges {
        self.polled_at = now;
        self.homes.entry(home).or_insert_with(|| HomeLog::new(poll.nonce)).since(poll.since)
    }

    /// Returns whether clients have stopped polling.
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        now.since(self.polled_at) > TRACKING_TIMEOUT
    }

    /// Returns whether changes since poll `since` may have been missed.
    pub(crate) fn is_gap(&self, since: u64) -> bool {
        self.first.is_none_or(|first| since < first)
    }

    /// Returns the bit mask of the parts of `slot` that changed since poll `since`.
    #[inline]
    pub(crate) fn changed(&self, slot: Slot, since: u64) -> u8 {
        let idx = slot.index() >> self.shards_log2;
        if self.slots[idx] < since {
            return 0;
        }
        let marks = &self.parts[idx];
        (0..PARTS).fold(0, |parts, part| parts | u8::from(marks[part] >= since) << part)
    }

    /// Marks a change in `slot`. Never inlined, to keep the write path small on the many nodes that
    /// are never polled.
    #[inline(never)]
    pub(crate) fn mark_change(&mut self, slot: Slot, change: &Change<'_>) {
        if without(Rule::InvalidateOnChange) {
            return;
        }
        match change {
            Change::Put { key, .. }
            | Change::Edit { key, .. }
            | Change::Touch { key, .. }
            | Change::Delete { key }
            | Change::Expire { key }
            | Change::Evict { key } => {
                self.mark_part(slot, part_of(key));
                if let Some(log) = self.homes.get_mut(&slot) {
                    log.push(key);
                }
            }
            Change::Clear => self.mark_slot(slot),
        }
    }

    pub(crate) fn mark_part(&mut self, slot: Slot, part: usize) {
        let idx = slot.index() >> self.shards_log2;
        self.parts[idx][part % PARTS] = self.last;
        self.slots[idx] = self.last;
    }

    /// Marks all parts of `slot` as changed.
    pub(crate) fn mark_slot(&mut self, slot: Slot) {
        let idx = slot.index() >> self.shards_log2;
        self.homes.remove(&slot);
        self.parts[idx] = [self.last; PARTS];
        self.slots[idx] = self.last;
    }

    /// Marks `slot` as changed because this member's role in it changed, and changes made elsewhere
    /// are not tracked here.
    pub(crate) fn mark_role_change(&mut self, slot: Slot) {
        if !without(Rule::InvalidateOnServe) {
            self.mark_slot(slot);
        }
    }

    /// Marks all slots as changed.
    pub(crate) fn mark_all(&mut self) {
        self.homes.clear();
        self.mark_all_for_clients();
    }

    /// The same for changes elsewhere, which the readers of this shard's homes need not know.
    pub(crate) fn mark_all_for_clients(&mut self) {
        self.parts.fill([self.last; PARTS]);
        self.slots.fill(self.last);
    }
}
