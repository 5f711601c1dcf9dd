//! Progress of an operation that migrates slots: its phase, bytes copied and transfer rate.
//!
//! No node knows the size of every slot. The node that tracks the operation measures the slots that
//! it holds and uses their mean size for the others. Sizes are fixed when the operation starts, so
//! `bytes_done` reaches `bytes_total` regardless of concurrent writes.

use std::collections::VecDeque;

use ringhold_cluster::leader::target::Progress;
use ringhold_cluster::map::Map;
use ringhold_shard::access::Access;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Duration, Instant};

use crate::http::routes::State;

/// Window over which the transfer rate is averaged. The actual window may be slightly longer.
const RATE_WINDOW: Duration = Duration::from_secs(5);
/// Minimum interval between two samples for the transfer rate.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The phase of a migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    /// The cluster is committing the change.
    #[default]
    Deciding,
    /// Slot data is being copied to the new replicas.
    Copying,
    /// All replicas are in sync. Primaries hand over, and former owners drop their replicas.
    HandingOver,
    /// All slots are in place, and the node that gave them up is being released.
    Ending,
}

/// The phase and byte counts of a migration.
#[derive(Debug, Default)]
pub(crate) struct MigrationProgress {
    pub(crate) phase: Phase,
    /// Bytes copied and total bytes to copy. `None` if not yet known, or if this node cannot
    /// estimate them.
    pub(crate) bytes: Option<(u64, u64)>,
    /// Samples of (time, bytes copied), oldest first.
    samples: VecDeque<(Instant, u64)>,
}

impl MigrationProgress {
    /// Updates the phase and byte counts from `progress`.
    pub(crate) fn update(&mut self, now: Instant, progress: &Progress, lens: &SlotLens) {
        let is_copied = progress.missing().next().is_none();
        self.phase = if is_copied { Phase::HandingOver } else { Phase::Copying };
        if let Some(left) = lens.left(progress) {
            self.record_remaining(now, left);
        }
    }

    /// Records that `left` bytes remain to be copied.
    fn record_remaining(&mut self, now: Instant, left: u64) {
        let total = self.bytes.map_or(left, |(_, total)| total);
        let done = total.saturating_sub(left);
        self.bytes = Some((done, total));
        if self.samples.back().is_none_or(|(at, _)| now.since(*at) >= SAMPLE_INTERVAL) {
            self.samples.push_back((now, done));
        }
        while self.samples.get(1).is_some_and(|(at, _)| now.since(*at) >= RATE_WINDOW) {
            self.samples.pop_front();
        }
    }

    /// Marks all bytes as copied.
    pub(crate) fn complete(&mut self) {
        self.bytes = self.bytes.map(|(_, total)| (total, total));
    }

    /// Returns the recent transfer rate in bytes per second, or `None` if unknown.
    pub(crate) fn rate(&self, now: Instant) -> Option<u64> {
        let (done, _) = self.bytes?;
        let (at, before) = self.samples.front()?;
        Some(per_second(done.saturating_sub(*before), now.since(*at)))
    }

    /// Returns the mean transfer rate over `elapsed` in bytes per second, or `None` if unknown.
    pub(crate) fn mean_rate(&self, elapsed: Duration) -> Option<u64> {
        self.bytes.map(|(done, _)| per_second(done, elapsed))
    }
}

fn per_second(bytes: u64, elapsed: Duration) -> u64 {
    let millis = elapsed.as_millis().max(1);
    u64::try_from(u128::from(bytes) * 1000 / millis).unwrap_or(u64::MAX)
}

/// This node's estimate of each slot's size in bytes.
#[derive(Debug)]
pub(crate) struct SlotLens {
    /// Measured size by slot. `None` if this node has no replica of the slot.
    own: Vec<Option<u64>>,
    /// Mean of the measured sizes. `None` if this node holds no slots.
    mean: Option<u64>,
}

impl SlotLens {
    pub(crate) fn of(&self, slot: Slot) -> u64 {
        self.own.get(slot.index()).copied().flatten().or(self.mean).unwrap_or(0)
    }

    /// Estimates the bytes left to copy. Returns `None` if this node holds no slots to estimate
    /// from.
    pub(crate) fn left(&self, progress: &Progress) -> Option<u64> {
        let len =
            |(slot, count)| self.of(slot).saturating_mul(u64::try_from(count).unwrap_or(u64::MAX));
        self.mean.map(|_| progress.missing().map(len).fold(0, u64::saturating_add))
    }
}

/// Measures the current size of each slot that this node holds.
pub(crate) fn slot_lens(state: &State, map: &Map) -> SlotLens {
    let mut own: Vec<Option<u64>> = vec![None; usize::from(SLOTS)];
    let me = state.shared.status.view().map(|view| view.me);
    Access::each(&state.shared.shards).read_each(|shard| {
        let namespaces: Vec<_> = shard.store().namespaces().collect();
        let is_mine = |slot: &Slot| me.is_some_and(|me| map.slot(*slot).isr.contains(&me));
        for slot in shard.slots().filter(is_mine) {
            let held = |namespace| shard.store().slot_stats(namespace, slot).charged_bytes;
            own[slot.index()] = Some(namespaces.iter().copied().map(held).sum());
        }
        for (slot, len) in shard.store().large_values() {
            own[slot.index()] = own[slot.index()].map(|sum| sum + len);
        }
    });
    let (sum, count) =
        own.iter().flatten().fold((0, 0), |(sum, count): (u64, u64), len| (sum + len, count + 1));
    SlotLens { own, mean: sum.checked_div(count) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_covers_only_the_recent_window() {
        let start = Instant(1_000_000_000);
        let mut moved = MigrationProgress::default();
        assert_eq!(moved.rate(start), None);
        // 1,000 bytes per second for ten seconds, then 10,000.
        let mut left = 111_000;
        for tenth in 0..=200u32 {
            let now = start.after(Duration::from_millis(100) * tenth);
            moved.record_remaining(now, left);
            match tenth {
                100 => assert_eq!(moved.rate(now), Some(1000)),
                200 => assert_eq!(moved.rate(now), Some(10_000)),
                _ => {}
            }
            left -= if tenth < 100 { 100 } else { 1000 };
        }
        assert_eq!(moved.bytes, Some((110_000, 111_000)));
        assert_eq!(moved.mean_rate(Duration::from_secs(20)), Some(5500));
    }

    #[test]
    fn total_stays_fixed_when_remaining_bytes_grow() {
        let mut moved = MigrationProgress::default();
        moved.record_remaining(Instant(0), 100);
        moved.record_remaining(Instant(1), 300);
        assert_eq!(moved.bytes, Some((0, 100)));
        moved.complete();
        assert_eq!(moved.bytes, Some((100, 100)));
    }
}
