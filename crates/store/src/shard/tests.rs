//! Exhaustive consistency checks of a shard, recomputed from its items.
//!
//! [`Shard::check_invariants`] walks from the tables to the items. These checks walk from the
//! segments to the tables, so they also find items that nothing points to.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use ringhold_types::time::UnixTime;

use super::Shard;
use crate::handles::LargeEntry;
use crate::item::Item;
use crate::namespace::{NamespaceStore, ShardContext};
use crate::segment::{Queue, SegmentState, TTL_CLASSES};
use crate::table::Location;

impl Shard {
    /// Returns the number of segment ids in all namespaces, including free ids.
    pub(crate) fn segments(&self) -> usize {
        self.stores.iter().map(|store| store.segs.len()).sum()
    }

    /// Returns two numbers for each sealed segment of a TTL class outside the Backup queue. O(bytes
    /// in the shard).
    ///
    /// - The share that has expired but is not reclaimed, in 256ths. This is the greater of the
    ///   shares by log bytes and by bytes including large values.
    /// - The milliseconds until the segment's last entry expires.
    pub(crate) fn expired_shares(&self, now: UnixTime) -> Vec<(u64, u64)> {
        let mut results = Vec::new();
        for store in &self.stores {
            for (id, seg) in (0u32..).zip(&store.segs) {
                if seg.state != SegmentState::Sealed || !seg.has_ttl() || seg.queue == Queue::Backup
                {
                    continue;
                }
                let (mut offset, mut last) = (0, now.0);
                let (mut expired, mut whole) = ([0; 2], [0; 2]);
                while offset < seg.len as usize {
                    let location = Location::new(id, offset);
                    let item = store.item(location);
                    offset += item.len();
                    let large_entry =
                        if item.is_large() { store.handles.get(item.handle()) } else { None };
                    let large_entry =
                        large_entry.filter(|large_entry| large_entry.location == location);
                    let value = large_entry.map(|large_entry| &large_entry.value);
                    let bytes = [None, value].map(|value| crate::item::weight(item.len(), value));
                    let is_live = is_indexed(&self.normal, store, item, large_entry, location);
                    for (measure, bytes) in bytes.into_iter().enumerate() {
                        whole[measure] += bytes;
                        if is_live && item.is_expired(now) {
                            expired[measure] += bytes;
                        }
                    }
                    if is_live {
                        last = last.max(item.hard().map_or(u64::MAX, |hard| hard.0));
                    }
                }
                let shares = [0, 1].map(|measure| expired[measure] * 256 / whole[measure]);
                results.push((shares[0].max(shares[1]), last - now.0));
            }
        }
        results
    }

    /// Runs [`Shard::check_invariants`] and asserts that the segments and the tables agree. O(bytes
    /// in the shard).
    pub(crate) fn check_consistency(&self) {
        self.check_invariants();
        for store in &self.stores {
            check_segments(store);
            check_items(&self.normal, store);
        }
        let pool = &self.normal.pool;
        assert!(
            pool.iter().all(|buf| buf.len() == self.normal.geometry.seg_len),
            "pooled buffers have the segment size"
        );
        let charged_bytes: u64 = self.stores.iter().map(|store| store.charged_bytes).sum();
        let spare =
            u64::try_from(pool.len()).expect("length is in range") * self.normal.seg_bytes();
        assert_eq!(
            charged_bytes + spare,
            self.stats().charged_bytes,
            "charged bytes match actual usage"
        );
    }
}

/// Asserts that every segment is in exactly one list and that the segment counters are correct.
fn check_segments(store: &NamespaceStore) {
    let mut ids = BTreeSet::new();
    let mut once = |id: u32, state: SegmentState| {
        assert!(id > 0 && ids.insert(id), "segment {id} is in exactly one list");
        assert!(store.segs[id as usize].state == state, "segment {id} is {state:?}");
    };
    for queue in [Queue::Small, Queue::Main, Queue::Backup] {
        for &id in &store.queues[queue.idx()] {
            once(id, SegmentState::Sealed);
            assert!(store.segs[id as usize].queue == queue, "a sealed segment is in its own queue");
        }
        for class in 0..TTL_CLASSES {
            let id = store.open[queue.idx()][class];
            if id != 0 {
                once(id, SegmentState::Open);
                let seg = &store.segs[id as usize];
                assert!(
                    seg.queue == queue && usize::from(seg.class) == class,
                    "an open segment matches its queue and class"
                );
            }
        }
        let count =
            store.segs.iter().filter(|seg| seg.state != SegmentState::Free && seg.queue == queue);
        let count = u64::try_from(count.count()).expect("count is in range");
        assert_eq!(
            count,
            store.usage.queue(queue).segs,
            "the segment count of {queue:?} is correct"
        );
    }
    for &id in &store.free_ids {
        once(id, SegmentState::Free);
        assert!(store.bufs[id as usize].is_empty(), "a free segment id has no buffer");
    }
    assert_eq!(ids.len(), store.segs.len() - 1, "no segment id is leaked");
    let sealed = store.segs.iter().filter(|seg| seg.state == SegmentState::Sealed);
    assert_eq!(
        sealed.map(|seg| seg.dead()).sum::<u64>(),
        store.usage.total().dead,
        "the dead byte count is correct"
    );
    let ttl =
        store.segs.iter().filter(|seg| seg.state != SegmentState::Free && seg.has_ttl()).count();
    assert_eq!(
        u64::try_from(ttl).expect("count is in range"),
        store.usage.with_ttl().segs,
        "the TTL segment count is correct"
    );
}

/// Asserts that every item is well formed, and that the indexed items match the tables, the
/// deadline bounds and the counters.
fn check_items(context: &ShardContext, store: &NamespaceStore) {
    let (mut entries, mut large_count) = (0, 0);
    let mut large_bytes = [0; 3];
    for (id, seg) in (0u32..).zip(&store.segs).filter(|(_, seg)| seg.state != SegmentState::Free) {
        let (mut offset, mut live, mut no_deadline_count) = (0, 0, 0);
        while offset < seg.len as usize {
            let location = Location::new(id, offset);
            let item = store.item(location);
            offset += item.len();
            let large_entry = if item.is_large() { store.handles.get(item.handle()) } else { None };
            let large_entry = large_entry.filter(|large_entry| large_entry.location == location);
            if let Some(large_entry) = large_entry {
                large_count += 1;
                large_bytes[seg.queue.idx()] +=
                    large_entry.value.charge() + LargeEntry::key_charge(large_entry.key.len());
                if let crate::handles::LargeValue::Pages(large) = &large_entry.value {
                    assert_eq!(large.len(), item.value_len(), "the header has the value's length");
                }
            }
            if !is_indexed(context, store, item, large_entry, location) {
                continue;
            }
            entries += 1;
            live += u32::try_from(item.len()).expect("item length fits in u32");
            no_deadline_count += u32::from(item.hard().is_none());
            assert!(!item.is_large() || large_entry.is_some(), "a live large item has its value");
            if seg.has_ttl() {
                let hard = item.hard().map_or(0, |hard| hard.0);
                assert!(hard <= seg.max_deadline, "no deadline exceeds the segment's maximum");
                assert!(
                    item.hard().is_none_or(|it| it.0 >= seg.min_deadline),
                    "no deadline precedes the segment's minimum"
                );
            }
        }
        assert_eq!(offset, seg.len as usize, "segment {id} contains only whole items");
        assert!(
            !seg.has_ttl() || no_deadline_count <= seg.no_deadline_count,
            "items without a deadline are counted"
        );
        assert!(live <= seg.live, "every indexed item counts as live");
        assert!(!store.detached.is_empty() || live == seg.live, "only indexed items count as live");
    }
    assert_eq!(entries, store.entries, "every table entry points to an item with its key");
    let counted =
        [Queue::Small, Queue::Main, Queue::Backup].map(|it| store.usage.queue(it).large_bytes);
    assert_eq!(large_bytes, counted, "the large value byte counts are correct");
    assert_eq!(large_count, store.handles.iter().count(), "every handle belongs to an item");
}

/// Returns whether a table entry with the fragment of the item's key points to `location`.
fn is_indexed(
    context: &ShardContext,
    store: &NamespaceStore,
    item: Item<'_>,
    large_entry: Option<&LargeEntry>,
    location: Location,
) -> bool {
    let key = match large_entry {
        Some(large_entry) => &large_entry.key,
        None if item.is_large() => return false,
        None => item.key(),
    };
    let key_hash = context.seed.key(key);
    let table = &store.tables[context.table_idx(key_hash.slot)];
    table.find(key_hash.fragment(), |table_entry| table_entry.location() == location).is_some()
}
