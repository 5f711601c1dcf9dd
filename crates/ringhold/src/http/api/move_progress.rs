//! How far an operation is that moves slots: its phase, and the bytes.
//!
//! No node knows the length of every slot. Who follows the operation has copies of many and counts the others by their mean, as they
//! were when it began, so `bytes_done` reaches `bytes_total` whatever clients write meanwhile.

use std::collections::VecDeque;

use ringhold_cluster::leader::target::Progress;
use ringhold_cluster::map::Map;
use ringhold_node::shard::access::Access;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Duration, Instant};

use crate::http::routes::State;

/// The rate is that of so long, or of a little more.
const RATE_WINDOW: Duration = Duration::from_secs(5);
/// Between two marks from which a rate is told.
const MARK_PERIOD: Duration = Duration::from_millis(500);

/// What is being done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The cluster decides on it.
    #[default]
    Deciding,
    /// Nodes are sent copies of slots.
    Copying,
    /// All copies are there: primaries hand over, and who is to have none any more drops its own.
    HandingOver,
    /// What moved is where it belongs, and the node that was to give it up is let go.
    Ending,
}

impl Phase {
    /// As interfaces name it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Deciding => "deciding",
            Self::Copying => "copying",
            Self::HandingOver => "handing_over",
            Self::Ending => "ending",
        }
    }
}

/// What an operation has moved.
#[derive(Debug, Default)]
pub(crate) struct Moved {
    pub(crate) phase: Phase,
    /// Bytes that were copied, and those that are to be in all; `None`: not known yet, or never to this node.
    pub(crate) bytes: Option<(u64, u64)>,
    /// When how many were copied, the oldest first.
    marks: VecDeque<(Instant, u64)>,
}

impl Moved {
    /// Looks at how far the slots have come.
    pub(crate) fn follow(&mut self, now: Instant, progress: &Progress, lens: &SlotLens) {
        let is_copied = progress.missing().next().is_none();
        self.phase = if is_copied { Phase::HandingOver } else { Phase::Copying };
        if let Some(left) = lens.left(progress) {
            self.note(now, left);
        }
    }

    /// So many bytes are still to be copied.
    fn note(&mut self, now: Instant, left: u64) {
        let total = self.bytes.map_or(left, |(_, total)| total);
        let done = total.saturating_sub(left);
        self.bytes = Some((done, total));
        if self.marks.back().is_none_or(|(at, _)| now.since(*at) >= MARK_PERIOD) {
            self.marks.push_back((now, done));
        }
        while self.marks.get(1).is_some_and(|(at, _)| now.since(*at) >= RATE_WINDOW) {
            self.marks.pop_front();
        }
    }

    /// Everything is where it belongs.
    pub(crate) fn complete(&mut self) {
        self.bytes = self.bytes.map(|(_, total)| (total, total));
    }

    /// Bytes a second of late; `None`: nobody knows.
    pub(crate) fn rate(&self, now: Instant) -> Option<u64> {
        let (done, _) = self.bytes?;
        let (at, before) = self.marks.front()?;
        Some(per_second(done.saturating_sub(*before), now.since(*at)))
    }

    /// Bytes a second of an operation that has taken so long; `None`: nobody knows.
    pub(crate) fn mean_rate(&self, elapsed: Duration) -> Option<u64> {
        self.bytes.map(|(done, _)| per_second(done, elapsed))
    }
}

fn per_second(bytes: u64, elapsed: Duration) -> u64 {
    let millis = elapsed.as_millis().max(1);
    u64::try_from(u128::from(bytes) * 1000 / millis).unwrap_or(u64::MAX)
}

/// The bytes of each slot, as far as a node can tell.
#[derive(Debug)]
pub(crate) struct SlotLens {
    /// `None`: the node has no copy of it.
    own: Vec<Option<u64>>,
    /// Of those that it has; `None`: it has none.
    mean: Option<u64>,
}

impl SlotLens {
    pub(crate) fn of(&self, slot: Slot) -> u64 {
        self.own.get(slot.index()).copied().flatten().or(self.mean).unwrap_or(0)
    }

    /// What is still to be copied; `None`: this node has nothing to judge by.
    pub(crate) fn left(&self, progress: &Progress) -> Option<u64> {
        let len =
            |(slot, count)| self.of(slot).saturating_mul(u64::try_from(count).unwrap_or(u64::MAX));
        self.mean.map(|_| progress.missing().map(len).fold(0, u64::saturating_add))
    }
}

impl State {
    /// The bytes of each slot as they are now.
    pub(crate) fn slot_lens(&self, map: &Map) -> SlotLens {
        let mut own = vec![None; usize::from(SLOTS)];
        let me = self.shared.board.view().map(|view| view.me);
        Access::each(&self.shared.shards).read_each(|cell| {
            let namespaces: Vec<_> = cell.shard().namespaces().collect();
            let is_mine = |slot: &Slot| me.is_some_and(|me| map.slot(*slot).isr.contains(&me));
            for slot in cell.slots().filter(is_mine) {
                let held = |namespace| cell.shard().slot_stats(namespace, slot).held;
                own[slot.index()] = Some(namespaces.iter().copied().map(held).sum());
            }
        });
        let (sum, count) = own
            .iter()
            .flatten()
            .fold((0, 0), |(sum, count): (u64, u64), len| (sum + len, count + 1));
        SlotLens { own, mean: sum.checked_div(count) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_that_of_the_last_seconds() {
        let start = Instant(1_000_000_000);
        let mut moved = Moved::default();
        assert_eq!(moved.rate(start), None);
        // A thousand bytes a second for ten seconds, then ten times as many.
        let mut left = 111_000;
        for tenth in 0..=200u32 {
            let now = start.after(Duration::from_millis(100) * tenth);
            moved.note(now, left);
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
    fn what_is_wanted_besides_later_on_takes_nothing_back() {
        let mut moved = Moved::default();
        moved.note(Instant(0), 100);
        moved.note(Instant(1), 300);
        assert_eq!(moved.bytes, Some((0, 100)));
        moved.complete();
        assert_eq!(moved.bytes, Some((100, 100)));
    }
}
