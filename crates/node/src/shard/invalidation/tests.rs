//! Tests of near-cache invalidation.

use ringhold_cluster::codec::{Decode as _, Encode as _};
use ringhold_cluster::map::ClusterId;
use ringhold_store::entry::{Decision, Put, Value};
use ringhold_types::entry::{ContentType, Deadlines};
use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::slot::SLOTS;

use super::*;
use crate::client_policy::Freshness;
use crate::shard::Key;
use crate::tests::{Bare, bare_cells, hash_seed};

const SECOND: Duration = Duration::from_secs(1);

/// A standalone node, a client with a near cache, and a clock.
struct World {
    cells: Bare,
    questions: Questions,
    freshness: Freshness,
    since: Option<Position>,
    now: Now,
}

impl World {
    fn new() -> Self {
        let now = Now { instant: Instant(1), unix_micros: 1_800_000_000_000_000 };
        let (questions, freshness) = (Questions::new(7), Freshness::new());
        Self { cells: bare_cells(), questions, freshness, since: None, now }
    }

    fn pass(&mut self, time: Duration) {
        self.now.instant = self.now.instant.after(time);
        self.now.unix_micros +=
            u64::try_from(time.as_micros()).expect("the duration fits in a u64");
    }

    fn change(&self, key: &str, decision: Decision<'_>) {
        let at = hash_seed().key(key.as_bytes());
        let key = Key { namespace: NamespaceId::DEFAULT, bytes: key.as_bytes(), at };
        let mut cell = self.cells.write(self.cells.shard_of(at.slot));
        cell.update(key, self.now, |_| decision).expect("enough memory is free");
    }

    fn put(&self, key: &str, ttl: Option<Duration>) {
        let deadlines = Deadlines { hard: ttl.map(|ttl| self.now.unix().after(ttl)), soft: None };
        let (value, content_type) = (Value::Bytes(b"v"), ContentType::NONE);
        let put = Put { value, kind: 0, deadlines, client_flags: 0, content_type };
        self.change(key, Decision::Put(put));
    }

    /// Polls the node and applies the reply immediately.
    fn ask(&mut self) -> Invalidations {
        let news = self.questions.answer((&self.cells, ClusterId(1)), self.since, self.now);
        self.since = Some(news.next);
        self.freshness.learn(self.now.instant, &news);
        news
    }

    fn age(&self, reading: &crate::client_policy::Reading) -> Option<Duration> {
        self.freshness.age(reading, self.now.instant)
    }
}

#[test]
fn what_is_not_named_was_the_newest_when_the_node_was_asked() {
    let mut world = World::new();
    assert!(world.ask().is_gap, "the first poll reports a gap");
    let [mine, other] = ["mine", "other"].map(|key| {
        world.put(key, None);
        world.freshness.read(key.as_bytes(), world.now.instant)
    });
    world.pass(SECOND);
    assert_eq!(world.age(&mine), Some(SECOND), "the value ages without polls");
    // Writes that preceded the reads are reported after them, so the values are conservatively
    // discarded.
    let news = world.ask();
    assert!(!news.is_gap && news.served == SlotSet::all());
    assert_eq!(news.changed.len(), 2);
    assert_eq!([world.age(&mine), world.age(&other)], [None; 2]);
    let [mine, other] =
        ["mine", "other"].map(|key| world.freshness.read(key.as_bytes(), world.now.instant));
    for _ in 0..20 {
        world.pass(SECOND);
        assert!(world.ask().changed.is_empty());
        assert_eq!([world.age(&mine), world.age(&other)], [Some(Duration::ZERO); 2]);
    }
    world.change("other", Decision::Delete);
    world.pass(SECOND);
    let slot = Slot::of_key(b"other");
    assert_eq!(world.ask().changed, [(slot, 1 << part_of(b"other"))]);
    assert_eq!([world.age(&mine), world.age(&other)], [Some(Duration::ZERO), None]);
}

#[test]
fn what_was_being_read_while_news_came_may_be_older_than_they_are() {
    let mut world = World::new();
    world.ask();
    let reading = world.freshness.read(b"k", world.now.instant);
    // The read's reply has left the node. A write follows, and the next poll's reply overtakes the
    // read's.
    world.put("k", None);
    world.ask();
    assert_eq!(world.age(&reading), None);
    let reading = world.freshness.read(b"k", world.now.instant);
    world.ask();
    assert!(world.age(&reading).is_some(), "a read after the invalidation is fresh");
    // The client's own writes invalidate values both when they start and when they finish.
    let writing = world.freshness.write(b"k");
    assert_eq!(world.age(&reading), None);
    let reading = world.freshness.read(b"k", world.now.instant);
    drop(writing);
    assert_eq!(world.age(&reading), None);
}

/// The test must fail when its rule is disabled.
#[cfg(ringhold_mutants)]
#[test]
fn each_rule_has_its_history() {
    use ringhold_cluster::testing::mutants::{Rule, fails_without};

    fails_without(
        Rule::ChangesTold,
        what_was_being_read_while_news_came_may_be_older_than_they_are,
    );
}

#[test]
fn a_value_whose_time_is_over_is_not_confirmed_any_more() {
    let mut world = World::new();
    world.put("k", Some(2 * SECOND));
    world.ask();
    let reading = world.freshness.read(b"k", world.now.instant).ending_after(2 * SECOND);
    for age in [0, 0, 1, 2] {
        world.pass(SECOND);
        // The entry is never accessed, so the node has not expired it yet.
        assert!(world.ask().changed.is_empty());
        assert_eq!(world.age(&reading), Some(age * SECOND));
    }
}

#[test]
fn everything_that_makes_a_read_answer_otherwise_is_a_change() {
    let mut world = World::new();
    world.ask();
    let changed = |world: &mut World| world.ask().changed.len();
    world.put("k", Some(SECOND));
    assert_eq!(changed(&mut world), 1);
    world.change("k", Decision::Touch(Deadlines { hard: None, soft: None }));
    assert_eq!(changed(&mut world), 1, "a new deadline counts as a change");
    world.put("k", Some(SECOND));
    assert_eq!(changed(&mut world), 1);
    world.pass(2 * SECOND);
    // Accessing an expired entry removes it first.
    world.change("k", Decision::Keep);
    assert_eq!(changed(&mut world), 1);
    world.put("k", None);
    assert_eq!(changed(&mut world), 1);
    let slot = Slot::of_key(b"k");
    let idx = world.cells.shard_of(slot);
    world.cells.write(idx).clear(NamespaceId::DEFAULT, slot, world.now);
    assert_eq!(world.ask().changed, [(slot, u8::MAX)]);
    world.cells.write(idx).drop_namespace(NamespaceId(3));
    assert_eq!(changed(&mut world), usize::from(SLOTS) / world.cells.count());
}

#[test]
fn who_asked_too_long_ago_or_another_process_has_missed_something() {
    let mut world = World::new();
    world.ask();
    let reading = world.freshness.read(b"k", world.now.instant);
    world.pass(ASKED_WITHIN);
    let tick = |world: &World| {
        for idx in 0..world.cells.count() {
            world.cells.write(idx).tick(world.now, 1);
        }
    };
    tick(&world);
    assert!(!world.ask().is_gap, "marks are kept until the timeout");
    assert!(world.age(&reading).is_some());
    world.pass(ASKED_WITHIN + Duration::from_nanos(1));
    tick(&world);
    let news = world.ask();
    assert!(news.is_gap && news.changed.len() == usize::from(SLOTS));
    assert_eq!(world.age(&reading), None);
    assert!(!world.ask().is_gap);
    world.questions = Questions::new(8);
    assert!(world.ask().is_gap, "a position from another process causes a gap");
    // A poll number that this process never issued also causes a gap.
    world.since = Some(Position { process: 8, number: 1000 });
    assert!(world.ask().is_gap);
}

#[test]
fn two_who_ask_in_turn_are_both_told() {
    let world = World::new();
    let mut since = [None; 2];
    for round in 0..20 {
        for since in &mut since {
            let news = world.questions.answer((&world.cells, ClusterId(1)), *since, world.now);
            assert_eq!(news.is_gap, round == 0);
            assert_eq!(news.changed.is_empty(), round == 1, "{round}");
            *since = Some(news.next);
        }
        if round > 0 {
            world.put("k", None);
        }
    }
}

#[test]
fn news_are_read_as_they_were_written_and_nothing_else_is() {
    let mut prng = Prng::new(1);
    let mut slot = || {
        Slot::new(u16::try_from(prng.below(SLOTS.into())).expect("the slot number fits in a u16"))
    };
    let changed: Vec<(Slot, u8)> =
        (1..200).map(|parts| (slot().expect("the slot number is valid"), parts)).collect();
    let news = Invalidations {
        cluster: ClusterId(u128::MAX - 5),
        next: Position { process: u64::MAX, number: 3 },
        is_gap: true,
        served: changed.iter().map(|(slot, _)| *slot).collect(),
        changed,
    };
    let bytes = news.to_bytes();
    assert_eq!(Invalidations::from_bytes(&bytes).as_ref(), Ok(&news));
    for len in 0..bytes.len() {
        assert!(Invalidations::from_bytes(&bytes[..len]).is_err(), "{len}");
    }
    assert!(Invalidations::from_bytes(&[&*bytes, b"x"].concat()).is_err());
    assert!(Invalidations::from_bytes(b"\x02").is_err(), "an unknown format version is rejected");
    assert_eq!(news.next.to_string().parse(), Ok(news.next));
    for text in ["", "1", "1-", "-", "x-1", "1-2-3"] {
        assert_eq!(text.parse::<Position>(), Err(NoPosition), "{text}");
    }
}
