//! Tests that expired entries are reclaimed under any mix of TTLs (guarantee G4 in
//! docs/design/engine.md).

use alloc::format;
use alloc::vec::Vec;

use ringhold_types::entry::{ContentTypeId, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::time::UnixTime;

use super::twin::Content;
use super::world::{Call, KIB, Key, World, bytes_of};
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

struct Mixed {
    world: World,
    prng: Prng,
    written: u64,
    /// Largest expired share of a sealed segment observed after a tick, in 256ths.
    most: u64,
    /// Number of sealed TTL segments observed, summed over all ticks.
    seen: u64,
}

impl Mixed {
    fn new(segments: usize) -> Self {
        let world = World::new(geometry(segments));
        Self { world, prng: Prng::new(3), written: 0, most: 0, seen: 0 }
    }

    fn key(&self, n: u64) -> Key {
        self.world.key(NamespaceId(0), format!("key:{n}").into_bytes())
    }

    fn write(&mut self, len: usize, ttl: u64) {
        let now = self.world.twin.now.0;
        let key = self.key(self.written);
        self.written += 1;
        let content = Content {
            value: bytes_of(self.written, len),
            kind: 0,
            deadlines: Deadlines { hard: Some(UnixTime(now + ttl)), soft: None },
            client_flags: 0,
            content_type: ContentTypeId::NONE,
            version: Version(0),
        };
        self.world.put(&key, &content).expect("enough memory is available");
    }

    /// Advances the clock and ticks as a worker does, repeating immediately while work remains.
    fn tick(&mut self) {
        self.world.twin.now.0 += TICK_MS;
        let now = self.world.twin.now;
        while self.world.call(0, Call::Tick, |shard, twin| shard.tick(now, twin, 512)).more {}
        for (expired, rest_ms) in self.world.shards[0].expired_parts(now) {
            assert!(
                expired <= 256 / 3 || rest_ms <= WAIT_MS,
                "{expired}/256 of a segment has expired, and the rest expires in {rest_ms} ms"
            );
            self.most = self.most.max(if rest_ms > WAIT_MS { expired } else { 0 });
            self.seen += 1;
        }
    }
}

/// Writes entries with lengths and TTLs from `draw` for `for_ms` milliseconds, and asserts after
/// every tick that expired entries are being reclaimed.
fn check(segments: usize, for_ms: u64, mut draw: impl FnMut(&mut Prng) -> (usize, u64)) {
    let mut mixed = Mixed::new(segments);
    for step in 0..for_ms / TICK_MS {
        for _ in 0..3 {
            let (len, ttl) = draw(&mut mixed.prng);
            mixed.write(len, ttl);
        }
        mixed.tick();
        // Occasionally lengthen or shorten the TTL of an existing entry.
        if step % 3 == 0 {
            let n = mixed.prng.below(mixed.written);
            let (key, (_, ttl)) = (mixed.key(n), draw(&mut mixed.prng));
            let hard = Some(UnixTime(mixed.world.twin.now.0 + ttl));
            let touch = Deadlines { hard, soft: None };
            let done = mixed.world.update(&key, Call::Update, |old| match old {
                Some(_) => Decision::Touch(touch),
                None => Decision::Keep,
            });
            done.expect("an existing deadline is updated in place");
        }
    }
    assert!(mixed.seen > 100, "{} segments were observed", mixed.seen);
    assert!(mixed.most > 0, "some segments were partly expired");
    mixed.world.end();
}

fn len(prng: &mut Prng) -> usize {
    usize::try_from(200 + prng.below(400)).expect("length is in range")
}

#[test]
fn a_third_of_a_sealed_segment_is_expired_at_most_where_times_to_live_are_mixed() {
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
fn a_third_is_expired_at_most_where_one_class_has_ten_minutes_and_ten_hours() {
    let long = 36_000_000;
    check(100, 550_000, |prng| (len(prng), if prng.chance(1, 10) { long } else { 520_000 }));
}

#[test]
fn values_in_pages_count_with_their_pages() {
    // A large value takes almost no space in the segment itself.
    check(600, 60_000, |prng| {
        if prng.chance(1, 30) { (20_000, 5000 + prng.below(2000)) } else { (len(prng), 60_000) }
    });
}

#[test]
fn what_expires_together_is_given_back_at_once_and_nothing_is_copied_for_it() {
    let mut mixed = Mixed::new(600);
    for _ in 0..10 {
        for _ in 0..3000 {
            mixed.write(300, 20_000);
        }
        mixed.tick();
    }
    let entries = |mixed: &Mixed| mixed.world.shards[0].stats().entries;
    assert!(entries(&mixed) > 10_000);
    mixed.world.twin.now.0 += 20_000 - TICK_MS;
    mixed.tick();
    assert_eq!(entries(&mixed), 0, "all entries are reclaimed at the last deadline");
    assert_eq!(mixed.world.shards[0].work().items_moved, 0);
    mixed.world.end();
}

#[test]
fn deadlines_that_are_drawn_nearer_count_in_a_sealed_segment() {
    let mut mixed = Mixed::new(600);
    for _ in 0..300 {
        mixed.write(300, 30_000);
    }
    let keys: Vec<Key> = (0..300).filter(|n| n % 2 == 0).map(|n| mixed.key(n)).collect();
    for key in keys {
        let hard = Some(UnixTime(mixed.world.twin.now.0 + 5000));
        let touch = Decision::Touch(Deadlines { hard, soft: None });
        let mut touch = Some(touch);
        mixed
            .world
            .update(&key, Call::Update, |_| touch.take().expect("once"))
            .expect("the deadline is updated in place");
    }
    for _ in 0..51 {
        mixed.tick();
    }
    assert!(mixed.seen > 100, "sealed segments were observed");
    let left = mixed.world.shards[0].stats().entries;
    assert!((150..200).contains(&left), "{left} of 300 entries remain, and 150 are unexpired");
    mixed.world.end();
}

/// Writes a long-lived large value, a short-lived large value and some small values to the same
/// segment.
fn values_beside_one_another() -> Mixed {
    let mut mixed = Mixed::new(600);
    mixed.write(100_000, 60_000);
    mixed.write(20_000, 10_000);
    for _ in 0..45 {
        mixed.write(400, 60_000);
    }
    mixed
}

fn delete(mixed: &mut Mixed, n: u64) {
    let key = mixed.key(n);
    mixed
        .world
        .update(&key, Call::Update, |_| Decision::Delete)
        .expect("the operation allocates nothing");
}

#[test]
fn what_is_expired_counts_for_more_when_a_living_value_goes() {
    let mut mixed = values_beside_one_another();
    for _ in 0..102 {
        mixed.tick();
    }
    delete(&mut mixed, 0);
    for _ in 0..5 {
        mixed.tick();
    }
    mixed.world.end();
}

#[test]
fn a_value_that_is_gone_does_not_count_with_what_its_handle_has_become() {
    let mut mixed = values_beside_one_another();
    delete(&mut mixed, 0);
    mixed.write(100_000, 400_000);
    for _ in 0..110 {
        mixed.tick();
    }
    mixed.world.end();
}
