//! Tests of near-cache invalidation.

use ringhold_cluster::codec::{Decode as _, Encode as _};
use ringhold_cluster::map::ClusterId;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_request::client_policy::Freshness;
use ringhold_request::invalidation::InvalidPosition;
use ringhold_store::entry::{Decision, Put, Value};
use ringhold_types::entry::{ContentType, Deadlines};
use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::slot::SLOTS;

use super::*;
use crate::shard::Key;
use crate::shard::locks::{NoPeers, Shards};
use crate::shard::testing::{hash_seed, test_shards};

const SECOND: Duration = Duration::from_secs(1);

/// A standalone node, a client with a near cache, and a clock.
struct World {
    shards: Shards<NoPeers>,
    polls: InvalidationPolls,
    freshness: Freshness,
    since: Option<Position>,
    now: Now,
}

impl World {
    fn new() -> Self {
        let now = Now { instant: Instant(1), unix_micros: 1_800_000_000_000_000 };
        let (polls, freshness) = (InvalidationPolls::new(7), Freshness::new());
        Self { shards: test_shards(), polls, freshness, since: None, now }
    }

    fn advance(&mut self, time: Duration) {
        self.now.instant = self.now.instant.after(time);
        self.now.unix_micros +=
            u64::try_from(time.as_micros()).expect("the duration fits in a u64");
    }

    fn change(&self, key: &str, decision: Decision<'_>) {
        let at = hash_seed().key(key.as_bytes());
        let key = Key { namespace: NamespaceId::DEFAULT, bytes: key.as_bytes(), at };
        let mut shard = self.shards.write(self.shards.shard_of(at.slot));
        shard.update(key, self.now, |_| decision).expect("enough memory is free");
    }

    fn put(&self, key: &str, ttl: Option<Duration>) {
        let deadlines = Deadlines::until(ttl.map(|ttl| self.now.unix().after(ttl)));
        let (value, content_type) = (Value::Bytes(b"v"), ContentType::NONE);
        let put = Put { value, kind: 0, deadlines, client_flags: 0, content_type };
        self.change(key, Decision::Put(put));
    }

    /// Polls the node and applies the reply immediately.
    fn poll(&mut self) -> Invalidations {
        let invalidations = self.polls.poll(&self.shards, ClusterId(1), self.since, self.now);
        self.since = Some(invalidations.next);
        self.freshness.apply_invalidations(self.now.instant, &invalidations);
        invalidations
    }

    fn age(&self, stamp: &ringhold_request::client_policy::ReadStamp) -> Option<Duration> {
        self.freshness.age(stamp, self.now.instant)
    }
}

#[test]
fn unreported_values_are_confirmed_by_each_poll() {
    let mut world = World::new();
    assert!(world.poll().is_gap, "the first poll reports a gap");
    let [mine, other] = ["mine", "other"].map(|key| {
        world.put(key, None);
        world.freshness.read(key.as_bytes(), world.now.instant)
    });
    world.advance(SECOND);
    assert_eq!(world.age(&mine), Some(SECOND), "the value ages without polls");
    // Writes that preceded the reads are reported after them, so the values are conservatively
    // discarded.
    let invalidations = world.poll();
    assert!(!invalidations.is_gap && invalidations.served == SlotSet::all());
    assert_eq!(invalidations.changed.len(), 2);
    assert_eq!([world.age(&mine), world.age(&other)], [None; 2]);
    let [mine, other] =
        ["mine", "other"].map(|key| world.freshness.read(key.as_bytes(), world.now.instant));
    for _ in 0..20 {
        world.advance(SECOND);
        assert!(world.poll().changed.is_empty());
        assert_eq!([world.age(&mine), world.age(&other)], [Some(Duration::ZERO); 2]);
    }
    world.change("other", Decision::Delete);
    world.advance(SECOND);
    let slot = Slot::of_key(b"other");
    assert_eq!(world.poll().changed, [(slot, 1 << part_of(b"other"))]);
    assert_eq!([world.age(&mine), world.age(&other)], [Some(Duration::ZERO), None]);
}

#[test]
fn invalidation_during_a_read_discards_the_value() {
    let mut world = World::new();
    world.poll();
    let stamp = world.freshness.read(b"k", world.now.instant);
    // The read's reply has left the node. A write follows, and the next poll's reply overtakes the
    // read's.
    world.put("k", None);
    world.poll();
    assert_eq!(world.age(&stamp), None);
    let stamp = world.freshness.read(b"k", world.now.instant);
    world.poll();
    assert!(world.age(&stamp).is_some(), "a read after the invalidation is fresh");
    // The client's own writes invalidate values both when they start and when they finish.
    let write_guard = world.freshness.write(b"k");
    assert_eq!(world.age(&stamp), None);
    let stamp = world.freshness.read(b"k", world.now.instant);
    drop(write_guard);
    assert_eq!(world.age(&stamp), None);
}

/// The test must fail when its rule is disabled.
#[cfg(ringhold_mutants)]
#[test]
fn each_rule_has_its_history() {
    use ringhold_cluster::testing::mutants::{Rule, fails_without};

    fails_without(Rule::InvalidateOnChange, invalidation_during_a_read_discards_the_value);
}

#[test]
fn expired_value_is_no_longer_confirmed() {
    let mut world = World::new();
    world.put("k", Some(2 * SECOND));
    world.poll();
    let stamp = world.freshness.read(b"k", world.now.instant).with_ttl(2 * SECOND);
    for age in [0, 0, 1, 2] {
        world.advance(SECOND);
        // The entry is never accessed, so the node has not expired it yet.
        assert!(world.poll().changed.is_empty());
        assert_eq!(world.age(&stamp), Some(age * SECOND));
    }
}

#[test]
fn every_visible_change_is_reported() {
    let mut world = World::new();
    world.poll();
    let changed = |world: &mut World| world.poll().changed.len();
    world.put("k", Some(SECOND));
    assert_eq!(changed(&mut world), 1);
    world.change("k", Decision::Touch(Deadlines::until(None)));
    assert_eq!(changed(&mut world), 1, "a new deadline counts as a change");
    world.put("k", Some(SECOND));
    assert_eq!(changed(&mut world), 1);
    world.advance(2 * SECOND);
    // Accessing an expired entry removes it first.
    world.change("k", Decision::Keep);
    assert_eq!(changed(&mut world), 1);
    world.put("k", None);
    assert_eq!(changed(&mut world), 1);
    let slot = Slot::of_key(b"k");
    let idx = world.shards.shard_of(slot);
    world.shards.write(idx).clear(NamespaceId::DEFAULT, slot, world.now);
    assert_eq!(world.poll().changed, [(slot, u8::MAX)]);
    world.shards.write(idx).drop_namespace(NamespaceId(3));
    assert_eq!(changed(&mut world), usize::from(SLOTS) / world.shards.count());
}

#[test]
fn old_or_foreign_position_reports_a_gap() {
    let mut world = World::new();
    world.poll();
    let stamp = world.freshness.read(b"k", world.now.instant);
    world.advance(TRACKING_TIMEOUT);
    let tick = |world: &World| {
        for idx in 0..world.shards.count() {
            world.shards.write(idx).tick(world.now, 1);
        }
    };
    tick(&world);
    assert!(!world.poll().is_gap, "marks are kept until the timeout");
    assert!(world.age(&stamp).is_some());
    world.advance(TRACKING_TIMEOUT + Duration::from_nanos(1));
    tick(&world);
    let invalidations = world.poll();
    assert!(invalidations.is_gap && invalidations.changed.len() == usize::from(SLOTS));
    assert_eq!(world.age(&stamp), None);
    assert!(!world.poll().is_gap);
    world.polls = InvalidationPolls::new(8);
    assert!(world.poll().is_gap, "a position from another process causes a gap");
    // A poll number that this process never issued also causes a gap.
    world.since = Some(Position { process: 8, number: 1000 });
    assert!(world.poll().is_gap);
}

#[test]
fn interleaved_pollers_both_see_each_change() {
    let world = World::new();
    let mut since = [None; 2];
    for round in 0..20 {
        for since in &mut since {
            let invalidations = world.polls.poll(&world.shards, ClusterId(1), *since, world.now);
            assert_eq!(invalidations.is_gap, round == 0);
            assert_eq!(invalidations.changed.is_empty(), round == 1, "{round}");
            *since = Some(invalidations.next);
        }
        if round > 0 {
            world.put("k", None);
        }
    }
}

#[test]
fn invalidations_round_trip_and_bad_input_is_rejected() {
    let mut prng = Prng::new(1);
    let mut slot = || {
        Slot::new(u16::try_from(prng.below(SLOTS.into())).expect("the slot number fits in a u16"))
    };
    let changed: Vec<(Slot, u8)> =
        (1..200).map(|parts| (slot().expect("the slot number is valid"), parts)).collect();
    let invalidations = Invalidations {
        cluster: ClusterId(u128::MAX - 5),
        next: Position { process: u64::MAX, number: 3 },
        is_gap: true,
        served: changed.iter().map(|(slot, _)| *slot).collect(),
        changed,
    };
    let bytes = invalidations.to_bytes();
    assert_eq!(Invalidations::from_bytes(&bytes).as_ref(), Ok(&invalidations));
    for len in 0..bytes.len() {
        assert!(Invalidations::from_bytes(&bytes[..len]).is_err(), "{len}");
    }
    assert!(Invalidations::from_bytes(&[&*bytes, b"x"].concat()).is_err());
    assert!(Invalidations::from_bytes(b"\x02").is_err(), "an unknown format version is rejected");
    assert_eq!(invalidations.next.to_string().parse(), Ok(invalidations.next));
    for text in ["", "1", "1-", "-", "x-1", "1-2-3"] {
        assert_eq!(text.parse::<Position>(), Err(InvalidPosition), "{text}");
    }
}

#[test]
fn reader_of_a_home_gets_each_change_or_a_gap() {
    let (mut marks, mut since, mut nonce) = (ChangeMarks::new(1, 0), HomePosition::default(), 0);
    let mut count_after = |change: &dyn Fn(&mut ChangeMarks)| {
        change(&mut marks);
        nonce += 1;
        let reply = marks.poll_home(Slot::MIN, HomePoll { since, nonce }, Instant(1));
        since = reply.next;
        reply.changed.map(|it| it.len())
    };
    let delete = |marks: &mut ChangeMarks, count| {
        (0..count).for_each(|_| marks.mark_change(Slot::MIN, &Change::Delete { key: b"k" }));
    };
    assert_eq!(count_after(&|_| ()), None);
    for count in [0, 3, homes::CHANGES_MAX] {
        assert_eq!(count_after(&|it| delete(it, count)), Some(count));
    }
    assert_eq!(count_after(&|it| delete(it, homes::CHANGES_MAX + 1)), None);
    assert_eq!(count_after(&|it| it.mark_change(Slot::MIN, &Change::Clear)), None);
    assert_eq!(count_after(&|it| it.mark_role_change(Slot::MIN)), None);
    assert_eq!(count_after(&ChangeMarks::mark_all), None);
    assert_eq!(count_after(&ChangeMarks::mark_all_for_clients), Some(0));
}
