//! Tests that the work of every call is bounded (guarantee G5 in docs/design/engine.md).

use alloc::format;
use alloc::vec::Vec;

use ringhold_types::entry::{ContentTypeId, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::twin::Content;
use super::world::{Call, KIB, Key, World, bytes_of};
use crate::budget::{EngineConfig, Geometry};
use crate::entry::Decision;
use crate::shard::{EVACUATIONS_MAX, Work};

/// Maximum number of table entries that one call moves.
const WORDS_MAX: u64 = 32 * 1024;
/// Maximum bytes that one call copies in addition to the caller's data, unless a segment is larger.
const COPIED_MAX: u64 = 64 * 1024;

/// Asserts that one call stayed within its work limits.
///
/// `is_kept` means that some entries may not be removed. Those are always copied, and an evacuation
/// may run out of memory and be followed by one in another namespace.
pub(super) fn check(geometry: &Geometry, call: Call, is_kept: bool, work: Work) {
    let seg_bytes = u64::try_from(geometry.seg_len).expect("length is in range");
    let (evacuations, copied) = match call {
        Call::Update | Call::Tick | Call::Configure => (EVACUATIONS_MAX, COPIED_MAX),
        // A large value raises the limits in proportion to its size (docs/design/engine.md).
        Call::Large { charge } => {
            let filled = charge.div_ceil(seg_bytes);
            (EVACUATIONS_MAX + filled + filled / 2, COPIED_MAX + charge / 2)
        }
        Call::Evict if is_kept => (EVACUATIONS_MAX, COPIED_MAX),
        Call::Evict => (1, COPIED_MAX),
        Call::Other => (0, 0),
    };
    assert!(work.evacuations <= evacuations, "{call:?}: {work:?}, at most {evacuations}");
    assert!(work.bytes_moved <= work.evacuations * seg_bytes, "{call:?}: {work:?}");
    assert!(work.words_moved <= WORDS_MAX, "{call:?}: {work:?}");
    // A segment is always evacuated whole, so the copy limit is at least one segment.
    let copied = copied.max(seg_bytes);
    assert!(is_kept || work.bytes_moved <= copied, "{call:?}: {work:?}, at most {copied}");
}

fn slot_of(tag: u64) -> Slot {
    Slot::of_key(format!("{tag}").as_bytes())
}

/// A fixture that fills an engine with realistically sized segments.
struct Full {
    world: World,
    prng: Prng,
}

impl Full {
    fn new() -> Self {
        let config = EngineConfig { limit: 8 << 20, cores: 1, value_len_max: None };
        let mut geometry = Geometry::new(&config).expect("the configuration is valid");
        // With this size, four segments exceed the copy limit of a call.
        geometry.seg_len = 32 * KIB;
        geometry.large_len_min = geometry.seg_len / 4;
        Self { world: World::new(geometry), prng: Prng::new(1) }
    }

    /// Returns a key in one of three slots of shard 0, so that all eviction happens in that shard.
    fn key(&self, ns: u16, n: u64) -> Key {
        let is_there = |tag: &u64| self.world.geometry.shard_of(slot_of(*tag)) == 0;
        let tag = (0..).filter(is_there).nth(usize::try_from(n % 3).expect("index is in range"));
        let bytes = format!("{{{}}}{n}", tag.expect("the tag iterator is infinite")).into_bytes();
        self.world.key(NamespaceId(ns), bytes)
    }

    fn put(&mut self, key: &Key, len: usize, ttl: Option<u64>) {
        let now = self.world.twin.now.0;
        let content = Content {
            value: bytes_of(self.prng.next_u64(), len),
            kind: 0,
            deadlines: Deadlines { hard: ttl.map(|ttl| UnixTime(now + ttl)), soft: None },
            client_flags: 0,
            content_type: ContentTypeId::NONE,
            version: Version(0),
        };
        self.world.put(key, &content).expect("enough memory is available");
    }

    /// Returns the minimum namespace quota for one shard, in bytes.
    fn quota_min(&self) -> u64 {
        let geometry = &self.world.geometry;
        geometry.quota_min() / u64::try_from(geometry.shards).expect("count is in range")
    }

    fn evacuations(&self, call: &str) -> u64 {
        self.world.most.get(call).map_or(0, |work| work.evacuations)
    }

    fn tick(&mut self, idx: usize) -> bool {
        let now = self.world.twin.now;
        self.world.call(idx, Call::Tick, |shard, twin| shard.tick(now, twin, 10_000)).more
    }
}

#[test]
fn calls_on_a_full_shard_do_no_more_than_they_may() {
    let mut full = Full::new();
    let idx = 0;
    // All entries are hot, so evacuations copy nearly everything. Varying sizes prevent in-place
    // writes.
    for n in 0..60_000 {
        let name = full.prng.below(12_000);
        let key = full.key(0, name);
        let (ttl, len) = (n % 4 == 0, 100 + usize::try_from(n % 900).expect("length is in range"));
        full.put(&key, len, ttl.then_some(5000 + n % 3000));
        full.world.check_key(&key, true);
        full.world.check_key(&key, true);
    }
    assert!(full.evacuations("update") >= 2, "some writes evacuate several segments");
    for n in 0..200 {
        let key = full.key(0, 100_000 + n % 7);
        full.put(&key, 200_000 + usize::try_from(n).expect("length is in range") * 1000, None);
    }
    assert!(full.evacuations("large") > EVACUATIONS_MAX, "a large value may need many segments");
    for wave in 0..4 {
        for n in 0..3000 {
            let key = full.key(1, wave * 3000 + n);
            full.put(&key, 300, Some(1000));
        }
        full.world.twin.now.0 += 10_000;
        while full.tick(idx) {}
    }
    assert!(full.evacuations("tick") >= EVACUATIONS_MAX, "a tick sweeps several segments");
    // Lower the quota far below current usage, then lower the memory limit.
    let (now, quota) = (full.world.twin.now, full.quota_min());
    let mut calls = 0;
    while !full.world.call(idx, Call::Configure, |shard, twin| {
        shard
            .configure(NamespaceId(0), Some(quota), true, now, twin)
            .expect("enough memory is available")
    }) {
        calls += 1;
    }
    assert!(calls > 10, "a lowered quota is reached in steps: {calls} calls");
    full.world.budget.set_limit(6 << 20).expect("the limit is within the engine's range");
    while full.tick(idx) {}
    assert!(full.world.budget.used() <= full.world.budget.limit(), "the lowered limit is reached");
    full.world.end();
}

#[test]
fn namespace_can_be_written_after_its_quota_was_lowered_far() {
    let mut full = Full::new();
    for n in 0..60_000 {
        let key = full.key(0, n);
        full.put(&key, 10, None);
    }
    let (now, quota) = (full.world.twin.now, full.quota_min());
    while !full.world.call(0, Call::Configure, |shard, twin| {
        shard
            .configure(NamespaceId(0), Some(quota), true, now, twin)
            .expect("enough memory is available")
    }) {}
    for n in 0..100 {
        while full.tick(0) {}
        let key = full.key(0, n);
        full.put(&key, 10, None);
    }
    let held = full.world.shards[0].space_stats(NamespaceId(0)).held;
    assert!(held <= quota, "{held} bytes are charged against a quota of {quota}");
    full.world.end();
}

#[test]
fn a_call_that_enlarges_a_table_makes_no_other_much_smaller() {
    let mut full = Full::new();
    let is_there = |tag: &u64| full.world.shard_of(slot_of(*tag)) == 0;
    let tags: Vec<u64> = (0..).filter(is_there).take(4).collect();
    let key = |full: &Full, tag: usize, n: u64| {
        full.world.key(NamespaceId(0), format!("{{{}}}{n}", tags[tag]).into_bytes())
    };
    let put = |full: &mut Full, tag: usize, n: u64, ttl: Option<u64>| {
        let key = key(full, tag, n);
        full.put(&key, 0, ttl);
    };
    let delete = |full: &mut Full, tag: usize, n: u64| {
        let key = key(full, tag, n);
        full.world.update(&key, Call::Update, |_| Decision::Delete).expect("the entry exists");
    };
    let table_bytes = |full: &Full, tag: usize| {
        full.world.shards[0].slot_stats(NamespaceId(0), slot_of(tags[tag])).table_bytes
    };
    // Use two tables to find the entry counts at which a table grows and shrinks.
    for n in 0..24_000 {
        put(&mut full, 0, n, None);
        put(&mut full, 1, n, None);
    }
    let before = [table_bytes(&full, 0), table_bytes(&full, 1)];
    let (mut grown, mut shrunk) = (24_000, 24_000);
    while table_bytes(&full, 0) == before[0] {
        put(&mut full, 0, grown, None);
        grown += 1;
    }
    while table_bytes(&full, 1) == before[1] {
        shrunk -= 1;
        delete(&mut full, 1, shrunk);
    }
    (0..grown).for_each(|n| delete(&mut full, 0, n));
    (0..shrunk).for_each(|n| delete(&mut full, 1, n));
    // Bring two other tables to one entry short of those counts. All entries of the second one will
    // expire.
    (0..grown - 1).for_each(|n| put(&mut full, 2, n, None));
    (0..24_000).for_each(|n| put(&mut full, 3, n, Some(5_000)));
    (shrunk + 1..24_000).for_each(|n| delete(&mut full, 3, n));
    assert_eq!([table_bytes(&full, 2), table_bytes(&full, 3)], before);
    while full.tick(0) {}
    full.world.twin.now.0 += 10_000;
    // Leave enough memory to shrink a table immediately, but to grow one only after reclaiming
    // entries.
    let free = full.world.budget.limit() - full.world.budget.used();
    full.world.charge(free - before[0]);
    full.world.most.clear();
    put(&mut full, 2, grown - 1, None);
    let work = full.world.most["update"];
    assert!(work.expired > 0 && work.words_moved > 20_000, "{work:?}");
    assert!(table_bytes(&full, 2) > before[0]);
    full.world.end();
}
