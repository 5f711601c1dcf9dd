//! Exhaustive consistency checks of a shard, recomputed from its items.
//!
//! [`Shard::check_invariants`] walks from the tables to the items. These checks walk from the
//! segments to the tables, so they also find items that nothing points to.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use ringhold_types::time::UnixTime;

use super::Shard;
use crate::handles::Held;
use crate::item::Item;
use crate::namespace::{Common, Space};
use crate::segment::{CLASSES, Queue, State};
use crate::table::Location;

impl Shard {
    /// Returns the number of segment ids in all namespaces, including free ids.
    pub(crate) fn segments(&self) -> usize {
        self.spaces.iter().map(|space| space.segs.len()).sum()
    }

    /// Returns two numbers for each sealed segment of a TTL class outside the Backup queue. O(bytes
    /// in the shard).
    ///
    /// - The share that has expired but is not reclaimed, in 256ths. This is the greater of the
    ///   shares by log bytes and by bytes including large values.
    /// - The milliseconds until the segment's last entry expires.
    pub(crate) fn expired_parts(&self, now: UnixTime) -> Vec<(u64, u64)> {
        let mut parts = Vec::new();
        for space in &self.spaces {
            for (id, seg) in (0u32..).zip(&space.segs) {
                if seg.state != State::Sealed || seg.class == 0 || seg.queue == Queue::Backup {
                    continue;
                }
                let (mut offset, mut last) = (0, now.0);
                let (mut expired, mut whole) = ([0; 2], [0; 2]);
                while offset < seg.len as usize {
                    let location = Location::new(id, offset);
                    let item = space.item(location);
                    offset += item.len();
                    let held =
                        if item.is_large() { space.handles.get(item.handle()) } else { None };
                    let held = held.filter(|held| held.location == location);
                    let value = held.map(|held| &*held.value);
                    let bytes = [None, value].map(|value| crate::item::weight(item.len(), value));
                    let is_there = is_found(&self.common, space, item, held, location);
                    for (measure, bytes) in bytes.into_iter().enumerate() {
                        whole[measure] += bytes;
                        if is_there && item.is_expired(now) {
                            expired[measure] += bytes;
                        }
                    }
                    if is_there {
                        last = last.max(item.hard().map_or(u64::MAX, |hard| hard.0));
                    }
                }
                let shares = [0, 1].map(|measure| expired[measure] * 256 / whole[measure]);
                parts.push((shares[0].max(shares[1]), last - now.0));
            }
        }
        parts
    }

    /// Runs [`Shard::check_invariants`] and asserts that the segments and the tables agree. O(bytes
    /// in the shard).
    pub(crate) fn check_deeply(&self) {
        self.check_invariants();
        for space in &self.spaces {
            check_segments(space);
            check_items(&self.common, space);
        }
        let pool = &self.common.pool;
        assert!(
            pool.iter().all(|buf| buf.len() == self.common.geometry.seg_len),
            "pooled buffers have the segment size"
        );
        let held: u64 = self.spaces.iter().map(|space| space.held).sum();
        let spare =
            u64::try_from(pool.len()).expect("length is in range") * self.common.seg_bytes();
        assert_eq!(held + spare, self.stats().held, "charged bytes match actual usage");
    }
}

/// Asserts that every segment is in exactly one list and that the segment counters are correct.
fn check_segments(space: &Space) {
    let mut ids = BTreeSet::new();
    let mut once = |id: u32, state: State| {
        assert!(id > 0 && ids.insert(id), "segment {id} is in exactly one list");
        assert!(space.segs[id as usize].state == state, "segment {id} is {state:?}");
    };
    for queue in [Queue::Small, Queue::Main, Queue::Backup] {
        for &id in &space.queues[queue.idx()] {
            once(id, State::Sealed);
            assert!(space.segs[id as usize].queue == queue, "a sealed segment is in its own queue");
        }
        for class in 0..CLASSES {
            let id = space.open[queue.idx()][class];
            if id != 0 {
                once(id, State::Open);
                let seg = &space.segs[id as usize];
                assert!(
                    seg.queue == queue && usize::from(seg.class) == class,
                    "an open segment matches its queue and class"
                );
            }
        }
        let count = space.segs.iter().filter(|seg| seg.state != State::Hole && seg.queue == queue);
        let count = u64::try_from(count.count()).expect("count is in range");
        assert_eq!(
            count,
            space.seg_count[queue.idx()],
            "the segment count of {queue:?} is correct"
        );
    }
    for &id in &space.holes {
        once(id, State::Hole);
        assert!(space.bufs[id as usize].is_empty(), "a free segment id has no buffer");
    }
    assert_eq!(ids.len(), space.segs.len() - 1, "no segment id is leaked");
    let sealed = space.segs.iter().filter(|seg| seg.state == State::Sealed);
    assert_eq!(
        sealed.map(|seg| seg.dead()).sum::<u64>(),
        space.dead,
        "the dead byte count is correct"
    );
    let ttl = space.segs.iter().filter(|seg| seg.state != State::Hole && seg.class != 0).count();
    assert_eq!(
        u64::try_from(ttl).expect("count is in range"),
        space.ttl_segs,
        "the TTL segment count is correct"
    );
}

/// Asserts that every item is well formed, and that the indexed items match the tables, the
/// deadline bounds and the counters.
fn check_items(common: &Common, space: &Space) {
    let (mut entries, mut large_count) = (0, 0);
    let mut large_bytes = [0; 3];
    for (id, seg) in (0u32..).zip(&space.segs).filter(|(_, seg)| seg.state != State::Hole) {
        let (mut offset, mut live, mut timeless) = (0, 0, 0);
        while offset < seg.len as usize {
            let location = Location::new(id, offset);
            let item = space.item(location);
            offset += item.len();
            let held = if item.is_large() { space.handles.get(item.handle()) } else { None };
            let held = held.filter(|held| held.location == location);
            if let Some(held) = held {
                large_count += 1;
                large_bytes[seg.queue.idx()] +=
                    held.value.charge() + Held::key_charge(held.key.len());
                assert_eq!(
                    held.value.len(),
                    item.value_len(),
                    "the header has the large value's length"
                );
            }
            if !is_found(common, space, item, held, location) {
                continue;
            }
            entries += 1;
            live += u32::try_from(item.len()).expect("item length fits in u32");
            timeless += u32::from(item.hard().is_none());
            assert!(!item.is_large() || held.is_some(), "a live large item has its value");
            if seg.class != 0 {
                let hard = item.hard().map_or(0, |hard| hard.0);
                assert!(hard <= seg.max_deadline, "no deadline exceeds the segment's maximum");
            }
        }
        assert_eq!(offset, seg.len as usize, "segment {id} contains only whole items");
        assert!(seg.class == 0 || timeless <= seg.timeless, "items without a deadline are counted");
        assert!(live <= seg.live, "every indexed item counts as live");
        assert!(!space.detached.is_empty() || live == seg.live, "only indexed items count as live");
    }
    assert_eq!(entries, space.entries, "every table entry points to an item with its key");
    assert_eq!(large_bytes, space.large_bytes, "the large value byte counts are correct");
    assert_eq!(large_count, space.handles.iter().count(), "every handle belongs to an item");
}

/// Returns whether a table entry with the fragment of the item's key points to `location`.
fn is_found(
    common: &Common,
    space: &Space,
    item: Item<'_>,
    held: Option<&Held>,
    location: Location,
) -> bool {
    let key = match held {
        Some(held) => &held.key,
        None if item.is_large() => return false,
        None => item.key(),
    };
    let at = common.seed.key(key);
    let table = &space.tables[common.table_idx(at.slot)];
    table.find(at.fragment(), |word| word.location() == location).is_some()
}
