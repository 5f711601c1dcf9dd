//! Tests that expired entries are reclaimed under any mix of TTLs (guarantee G4 in
//! docs/design/engine.md).

use alloc::format;
use alloc::vec::Vec;

use ringhold_types::entry::{ContentTypeId, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::time::UnixTime;

use super::harness::{CallKind, Harness, KIB, Key, bytes_of};
use super::reference_model::Content;
use super::{MultiShard, NS, START};
use crate::budget::Geometry;
use crate::entry::Decision;

/// Tick interval of an idle shard, in milliseconds.
const TICK_MS: u64 = 100;
/// The sweep skips a segment whose entries all expire within this many milliseconds.
const WAIT_MS: u64 = 1000;

/// Returns a geometry with one shard of `segments` segments. Below 512, the shard uses coarse TTL
/// classes.
fn geometry(segments: usize) -> Geometry {
    let seg_len = 16 * KIB;
    let limit = u64::try_from(segments * seg_len).expect("the limit fits in u64");
    Geometry { limit, seg_len, shards: 1, value_len_max: 128 * KIB, large_len_min: seg_len / 4 }
}

struct TtlWorkload {
    harness: Harness,
    prng: Prng,
    written: u64,
    /// Largest expired share of a sealed segment observed after a tick, in 256ths.
    expired_share_max: u64,
    /// Number of sealed TTL segments observed, summed over all ticks.
    seen: u64,
}

impl TtlWorkload {
    fn new(segments: usize) -> Self {
        let harness = Harness::new(geometry(segments));
        Self { harness, prng: Prng::new(3), written: 0, expired_share_max: 0, seen: 0 }
    }

    fn key(&self, n: u64) -> Key {
        self.harness.key(NamespaceId(0), format!("key:{n}").into_bytes())
    }

    fn write(&mut self, len: usize, ttl: u64) {
        let now = self.harness.model.now.0;
        let key = self.key(self.written);
        self.written += 1;
        let content = Content {
            value: bytes_of(self.written, len),
            kind: 0,
            deadlines: Deadlines::until(Some(UnixTime(now + ttl))),
            client_flags: 0,
            content_type: ContentTypeId::NONE,
            version: Version(0),
        };
        self.harness.put(&key, &content).expect("enough memory is available");
    }

    /// Advances the clock and ticks as a worker does, repeating immediately while work remains.
    fn tick(&mut self) {
        self.harness.model.now.0 += TICK_MS;
        let now = self.harness.model.now;
        while self
            .harness
            .call(0, CallKind::Tick, |shard, model| shard.tick(now, model, 512))
            .has_more
        {}
        for (expired, rest_ms) in self.harness.shards[0].expired_shares(now) {
            assert!(
                expired <= 256 / 3 || rest_ms <= WAIT_MS,
                "{expired}/256 of a segment has expired, and the rest expires in {rest_ms} ms"
            );
            self.expired_share_max =
                self.expired_share_max.max(if rest_ms > WAIT_MS { expired } else { 0 });
            self.seen += 1;
        }
    }
}

/// Writes entries with lengths and TTLs from `draw` for `for_ms` milliseconds, and asserts after
/// every tick that expired entries are being reclaimed.
fn check(segments: usize, for_ms: u64, mut draw: impl FnMut(&mut Prng) -> (usize, u64)) {
    let mut workload = TtlWorkload::new(segments);
    for step in 0..for_ms / TICK_MS {
        for _ in 0..3 {
            let (len, ttl) = draw(&mut workload.prng);
            workload.write(len, ttl);
        }
        workload.tick();
        // Occasionally lengthen or shorten the TTL of an existing entry.
        if step % 3 == 0 {
            let n = workload.prng.below(workload.written);
            let (key, (_, ttl)) = (workload.key(n), draw(&mut workload.prng));
            let hard = Some(UnixTime(workload.harness.model.now.0 + ttl));
            let touch = Deadlines::until(hard);
            let done = workload.harness.update(&key, CallKind::Update, |old| match old {
                Some(_) => Decision::Touch(touch),
                None => Decision::Keep,
            });
            done.expect("an existing deadline is updated in place");
        }
    }
    assert!(workload.seen > 100, "{} segments were observed", workload.seen);
    assert!(workload.expired_share_max > 0, "some segments were partly expired");
    workload.harness.finish();
}

fn len(prng: &mut Prng) -> usize {
    usize::try_from(200 + prng.below(400)).expect("length is in range")
}

#[test]
fn at_most_a_third_of_a_segment_is_expired_with_mixed_ttls() {
    for segments in [100, 600] {
        check(segments, 80_000, |prng| (len(prng), 500 + prng.below(50_000)));
        check(segments, 20_000, |prng| (len(prng), 1 + prng.below(3000)));
        // One entry in ten lives much longer than the others.
        check(segments, 60_000, |prng| {
            let short = 20_000 + prng.below(500);
            (len(prng), if prng.chance(1, 10) { 300_000 } else { short })
        });
    }
}

#[test]
fn at_most_a_third_is_expired_in_a_coarse_ttl_class() {
    let long = 36_000_000;
    check(100, 550_000, |prng| (len(prng), if prng.chance(1, 10) { long } else { 520_000 }));
}

#[test]
fn expired_share_includes_pages_of_large_values() {
    // A large value takes almost no space in the segment itself.
    check(600, 60_000, |prng| {
        if prng.chance(1, 30) { (20_000, 5000 + prng.below(2000)) } else { (len(prng), 60_000) }
    });
}

#[test]
fn entries_that_expire_together_are_reclaimed_without_copying() {
    let mut workload = TtlWorkload::new(600);
    for _ in 0..10 {
        for _ in 0..3000 {
            workload.write(300, 20_000);
        }
        workload.tick();
    }
    let entries = |workload: &TtlWorkload| workload.harness.shards[0].stats().entries;
    assert!(entries(&workload) > 10_000);
    workload.harness.model.now.0 += 20_000 - TICK_MS;
    workload.tick();
    assert_eq!(entries(&workload), 0, "all entries are reclaimed at the last deadline");
    assert_eq!(workload.harness.shards[0].work().items_moved, 0);
    workload.harness.finish();
}

#[test]
fn shortened_deadlines_trigger_a_sweep_of_a_sealed_segment() {
    let mut workload = TtlWorkload::new(600);
    for _ in 0..300 {
        workload.write(300, 30_000);
    }
    let keys: Vec<Key> = (0..300).filter(|n| n % 2 == 0).map(|n| workload.key(n)).collect();
    for key in keys {
        let hard = Some(UnixTime(workload.harness.model.now.0 + 5000));
        let touch = Decision::Touch(Deadlines::until(hard));
        let mut touch = Some(touch);
        workload
            .harness
            .update(&key, CallKind::Update, |_| touch.take().expect("once"))
            .expect("the deadline is updated in place");
    }
    for _ in 0..51 {
        workload.tick();
    }
    assert!(workload.seen > 100, "sealed segments were observed");
    let left = workload.harness.shards[0].stats().entries;
    assert!((150..200).contains(&left), "{left} of 300 entries remain, and 150 are unexpired");
    workload.harness.finish();
}

/// Writes a long-lived large value, a short-lived large value and some small values to the same
/// segment.
fn large_values_in_one_segment() -> TtlWorkload {
    let mut workload = TtlWorkload::new(600);
    workload.write(100_000, 60_000);
    workload.write(20_000, 10_000);
    for _ in 0..45 {
        workload.write(400, 60_000);
    }
    workload
}

fn delete(workload: &mut TtlWorkload, n: u64) {
    let key = workload.key(n);
    workload
        .harness
        .update(&key, CallKind::Update, |_| Decision::Delete)
        .expect("the operation allocates nothing");
}

#[test]
fn deleting_a_large_value_recomputes_the_expired_share() {
    let mut workload = large_values_in_one_segment();
    for _ in 0..102 {
        workload.tick();
    }
    delete(&mut workload, 0);
    for _ in 0..5 {
        workload.tick();
    }
    workload.harness.finish();
}

#[test]
fn reused_handle_does_not_count_toward_a_dead_item() {
    let mut workload = large_values_in_one_segment();
    delete(&mut workload, 0);
    workload.write(100_000, 400_000);
    for _ in 0..110 {
        workload.tick();
    }
    workload.harness.finish();
}

#[test]
fn sweeps_of_large_shards_come_to_rest_together() {
    let mut engine = MultiShard::new(64 << 20);
    let keys = ["{a}", "{b}"].map(|tag| (0..8000).map(move |n| format!("{tag}{n}")));
    keys.into_iter().flatten().for_each(|key| engine.write_to(NS, &key, 1000, Some(3_600_000)));
    let MultiShard { shards, log, seed, .. } = &mut engine;
    let first = seed.key(b"{a}").slot.index() % shards.len();
    for now in [START, UnixTime(START.0 + 100)] {
        // One shard is a step ahead of the other.
        assert!(shards[first].tick(now, log, 512).has_more);
        let is_busy = |_: &u32| {
            shards.iter_mut().fold(false, |all, it| all | it.tick(now, log, 512).has_more)
        };
        assert!((0..1000).take_while(is_busy).count() < 1000);
    }
}
