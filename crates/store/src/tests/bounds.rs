//! Tests that the work of every call is bounded (guarantee G5 in docs/design/engine.md).

use alloc::format;
use alloc::vec::Vec;

use ringhold_types::entry::{ContentTypeId, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::harness::{CallKind, Harness, KIB, Key, bytes_of};
use super::reference_model::Content;
use crate::budget::{EngineConfig, Geometry};
use crate::entry::Decision;
use crate::entry::Eviction;
use crate::shard::{EVACUATIONS_MAX, WorkCounters};

/// Maximum number of table entries that one call moves.
const TABLE_ENTRIES_MOVED_MAX: u64 = 32 * 1024;
/// Maximum bytes that one call copies in addition to the caller's data, unless a segment is larger.
const COPIED_MAX: u64 = 64 * 1024;

/// Asserts that one call stayed within its work limits.
///
/// `has_unremovable` means that some entries may not be removed. Those are always copied, and an
/// evacuation may run out of memory and be followed by one in another namespace.
pub(super) fn check(
    geometry: &Geometry,
    call: CallKind,
    has_unremovable: bool,
    work: WorkCounters,
) {
    let seg_bytes = u64::try_from(geometry.seg_len).expect("length is in range");
    let (evacuations, copied) = match call {
        CallKind::Update | CallKind::Tick | CallKind::Configure => (EVACUATIONS_MAX, COPIED_MAX),
        // A large value raises the limits in proportion to its size (docs/design/engine.md).
        CallKind::Large { charge } => {
            let filled = charge.div_ceil(seg_bytes);
            (EVACUATIONS_MAX + filled + filled / 2, COPIED_MAX + charge / 2)
        }
        CallKind::Evict if has_unremovable => (EVACUATIONS_MAX, COPIED_MAX),
        CallKind::Evict => (1, COPIED_MAX),
        CallKind::Other => (0, 0),
    };
    assert!(work.evacuations <= evacuations, "{call:?}: {work:?}, at most {evacuations}");
    assert!(work.bytes_moved <= work.evacuations * seg_bytes, "{call:?}: {work:?}");
    assert!(work.table_entries_moved <= TABLE_ENTRIES_MOVED_MAX, "{call:?}: {work:?}");
    // A segment is always evacuated whole, so the copy limit is at least one segment.
    let copied = copied.max(seg_bytes);
    assert!(has_unremovable || work.bytes_moved <= copied, "{call:?}: {work:?}, at most {copied}");
}

fn slot_of(tag: u64) -> Slot {
    Slot::of_key(format!("{tag}").as_bytes())
}

/// A fixture that fills an engine with realistically sized segments.
struct FullEngine {
    world: Harness,
    prng: Prng,
}

impl FullEngine {
    fn new() -> Self {
        let config = EngineConfig { limit: 8 << 20, cores: 1, value_len_max: None };
        let mut geometry = Geometry::new(&config).expect("the configuration is valid");
        // With this size, four segments exceed the copy limit of a call.
        geometry.seg_len = 32 * KIB;
        geometry.large_len_min = geometry.seg_len / 4;
        Self { world: Harness::new(geometry), prng: Prng::new(1) }
    }

    /// Returns a key in one of three slots of shard 0, so that all eviction happens in that shard.
    fn key(&self, ns: u16, n: u64) -> Key {
        let is_in_shard = |tag: &u64| self.world.geometry.shard_of(slot_of(*tag)) == 0;
        let tag = (0..).filter(is_in_shard).nth(usize::try_from(n % 3).expect("index is in range"));
        let bytes = format!("{{{}}}{n}", tag.expect("the tag iterator is infinite")).into_bytes();
        self.world.key(NamespaceId(ns), bytes)
    }

    fn put(&mut self, key: &Key, len: usize, ttl: Option<u64>) {
        let now = self.world.model.now.0;
        let content = Content {
            value: bytes_of(self.prng.next_u64(), len),
            kind: 0,
            deadlines: Deadlines::until(ttl.map(|ttl| UnixTime(now + ttl))),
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
        self.world.work_max.get(call).map_or(0, |work| work.evacuations)
    }

    fn tick(&mut self, idx: usize) -> bool {
        let now = self.world.model.now;
        self.world.call(idx, CallKind::Tick, |shard, model| shard.tick(now, model, 10_000)).has_more
    }
}

#[test]
fn calls_on_a_full_shard_stay_within_work_limits() {
    let mut engine = FullEngine::new();
    let idx = 0;
    // All entries are hot, so evacuations copy nearly everything. Varying sizes prevent in-place
    // writes.
    for n in 0..60_000 {
        let name = engine.prng.below(12_000);
        let key = engine.key(0, name);
        let (ttl, len) = (n % 4 == 0, 100 + usize::try_from(n % 900).expect("length is in range"));
        engine.put(&key, len, ttl.then_some(5000 + n % 3000));
        engine.world.check_key(&key, true);
        engine.world.check_key(&key, true);
    }
    assert!(engine.evacuations("update") >= 2, "some writes evacuate several segments");
    for n in 0..200 {
        let key = engine.key(0, 100_000 + n % 7);
        engine.put(&key, 200_000 + usize::try_from(n).expect("length is in range") * 1000, None);
    }
    assert!(engine.evacuations("large") > EVACUATIONS_MAX, "a large value may need many segments");
    for wave in 0..4 {
        for n in 0..3000 {
            let key = engine.key(1, wave * 3000 + n);
            engine.put(&key, 300, Some(1000));
        }
        engine.world.model.now.0 += 10_000;
        while engine.tick(idx) {}
    }
    assert!(engine.evacuations("tick") >= EVACUATIONS_MAX, "a tick sweeps several segments");
    // Lower the quota far below current usage, then lower the memory limit.
    let (now, quota) = (engine.world.model.now, engine.quota_min());
    let mut calls = 0;
    while !engine.world.call(idx, CallKind::Configure, |shard, model| {
        shard
            .configure(NamespaceId(0), Some(quota), Eviction::All, now, model)
            .expect("enough memory is available")
    }) {
        calls += 1;
    }
    assert!(calls > 10, "a lowered quota is reached in steps: {calls} calls");
    engine.world.budget.set_limit(6 << 20).expect("the limit is within the engine's range");
    while engine.tick(idx) {}
    assert!(
        engine.world.budget.used() <= engine.world.budget.limit(),
        "the lowered limit is reached"
    );
    engine.world.finish();
}

#[test]
fn namespace_is_writable_after_a_large_quota_reduction() {
    let mut engine = FullEngine::new();
    for n in 0..60_000 {
        let key = engine.key(0, n);
        engine.put(&key, 10, None);
    }
    let (now, quota) = (engine.world.model.now, engine.quota_min());
    while !engine.world.call(0, CallKind::Configure, |shard, model| {
        shard
            .configure(NamespaceId(0), Some(quota), Eviction::All, now, model)
            .expect("enough memory is available")
    }) {}
    for n in 0..100 {
        while engine.tick(0) {}
        let key = engine.key(0, n);
        engine.put(&key, 10, None);
    }
    let charged_bytes = engine.world.shards[0].namespace_stats(NamespaceId(0)).charged_bytes;
    assert!(charged_bytes <= quota, "{charged_bytes} bytes are charged against a quota of {quota}");
    engine.world.finish();
}

#[test]
fn table_growth_and_shrinking_share_one_work_limit() {
    let mut engine = FullEngine::new();
    let is_in_shard = |tag: &u64| engine.world.shard_of(slot_of(*tag)) == 0;
    let tags: Vec<u64> = (0..).filter(is_in_shard).take(4).collect();
    let key = |engine: &FullEngine, tag: usize, n: u64| {
        engine.world.key(NamespaceId(0), format!("{{{}}}{n}", tags[tag]).into_bytes())
    };
    let put = |engine: &mut FullEngine, tag: usize, n: u64, ttl: Option<u64>| {
        let key = key(engine, tag, n);
        engine.put(&key, 0, ttl);
    };
    let delete = |engine: &mut FullEngine, tag: usize, n: u64| {
        let key = key(engine, tag, n);
        engine
            .world
            .update(&key, CallKind::Update, |_| Decision::Delete)
            .expect("the entry exists");
    };
    let table_bytes = |engine: &FullEngine, tag: usize| {
        engine.world.shards[0].slot_stats(NamespaceId(0), slot_of(tags[tag])).table_bytes
    };
    // Use two tables to find the entry counts at which a table grows and shrinks.
    for n in 0..24_000 {
        put(&mut engine, 0, n, None);
        put(&mut engine, 1, n, None);
    }
    let before = [table_bytes(&engine, 0), table_bytes(&engine, 1)];
    let (mut grown, mut shrunk) = (24_000, 24_000);
    while table_bytes(&engine, 0) == before[0] {
        put(&mut engine, 0, grown, None);
        grown += 1;
    }
    while table_bytes(&engine, 1) == before[1] {
        shrunk -= 1;
        delete(&mut engine, 1, shrunk);
    }
    (0..grown).for_each(|n| delete(&mut engine, 0, n));
    (0..shrunk).for_each(|n| delete(&mut engine, 1, n));
    // Bring two other tables to one entry short of those counts. All entries of the second one will
    // expire.
    (0..grown - 1).for_each(|n| put(&mut engine, 2, n, None));
    (0..24_000).for_each(|n| put(&mut engine, 3, n, Some(5_000)));
    (shrunk + 1..24_000).for_each(|n| delete(&mut engine, 3, n));
    assert_eq!([table_bytes(&engine, 2), table_bytes(&engine, 3)], before);
    while engine.tick(0) {}
    engine.world.model.now.0 += 10_000;
    // Leave enough memory to shrink a table immediately, but to grow one only after reclaiming
    // entries.
    let free = engine.world.budget.limit() - engine.world.budget.used();
    engine.world.charge(free - before[0]);
    engine.world.work_max.clear();
    put(&mut engine, 2, grown - 1, None);
    let work = engine.world.work_max["update"];
    assert!(work.expired > 0 && work.table_entries_moved > 20_000, "{work:?}");
    assert!(table_bytes(&engine, 2) > before[0]);
    engine.world.finish();
}
