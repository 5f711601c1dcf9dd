//! Tests which reads get an early miss.

use ringhold_cluster::map::caching::Caching;
use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use super::World;
use crate::layout::{NamespaceRules, Rules};

fn world() -> World {
    let (world, id) = (World::resp(), NamespaceId::DEFAULT);
    let caching =
        [(id, Caching { early_refresh: vec!["page:".into()], ..Caching::default() })].into();
    world.node.layouts().set(Rules {
        namespaces: [(id, NamespaceRules::default())].into(),
        caching,
        ..Rules::default()
    });
    world
}

impl World {
    fn pause(&mut self, millis: u64) {
        self.now.instant = self.now.instant.after(Duration::from_millis(millis));
    }

    /// Lets time pass, and returns how many of 20 runs of `commands` miss.
    fn misses_after(&mut self, secs: u64, commands: &str) -> usize {
        self.now.unix_micros += secs * 1_000_000;
        let mut run = || {
            self.pause(60);
            commands.split("; ").filter(|it| self.run(it).contains("$-1")).count()
        };
        (0..20).map(|_| run()).sum()
    }
}

#[test]
fn one_read_misses_before_each_expiry_however_the_key_is_refilled() {
    let mut world = world();
    for write in ["SET page:1 v EX 100", "SET page:1 v EX 100 NX", "SETEX page:1 100 v"] {
        assert_eq!(world.run(write), "+OK");
        assert_eq!(world.misses_after(89, "GET page:1"), 0);
        assert_eq!(world.misses_after(2, "SET page:1 v NX"), 20);
        assert_eq!([world.run("TTL page:1"), world.run("GET page:1")], [":9", "$1 v"]);
        assert_eq!(world.misses_after(0, "GET page:1"), 1);
        assert_eq!(world.misses_after(8, "GET page:1"), 0);
        assert_eq!(world.misses_after(0, "MULTI; SET page:1 v NX; EXEC"), 20);
    }
    assert_eq!(world.misses_after(1, "GET page:1"), 20);
}

#[test]
fn locks_transactions_and_other_keys_never_miss_early() {
    for (writes, reads) in [
        ("SET other v EX 100", "GET other"),
        ("SET page:1 v EX 100 NX", "GET page:1"),
        ("SET page:1 v EX 9 NX; SET page:1 v EX 100 XX", "GET page:1"),
        ("SET page:1 v EX 100 NX; SET page:1 w KEEPTTL", "GET page:1"),
        ("SET page:1 v EX 9 NX; SET page:1 v EX 100", "GET page:1"),
        ("SETNX page:1 v; SETEX page:1 100 v", "GET page:1"),
        ("WATCH page:1; MULTI; SET page:1 v EX 100; EXEC", "GET page:1"),
        ("EVAL return(redis.call('setex','page:1',100,'v')) 0", "GET page:1"),
        ("SETNX page:1 v; EXPIRE page:1 100", "GET page:1"),
        ("SET page:1 v EX 100", "MULTI; GET page:1; EXEC"),
        ("SET page:1 v EX 100", "WATCH page:1; GET page:1"),
        ("SET page:1 v EX 100", "EVAL return(redis.call('get','page:1')) 0"),
        ("SET page:1 v EX 100", "GETEX page:1"),
    ] {
        let mut world = world();
        writes.split("; ").for_each(|it| drop(world.run(it)));
        assert_eq!(world.misses_after(95, reads), 0, "{writes}; {reads}");
    }
}

#[test]
fn miss_goes_to_a_read_that_can_act_on_it() {
    for (check, miss_count) in [
        ("GET page:1", 1),
        ("MGET page:1", 1),
        ("EXISTS page:1", 0),
        ("TTL page:1", 0),
        ("TYPE page:1", 0),
    ] {
        let mut world = world();
        world.run("SET page:1 v EX 100");
        world.now.unix_micros += 95_000_000;
        let is_miss = |_: &u8| {
            world.pause(1000);
            let is_miss = world.run(check).contains("$-1");
            if !is_miss {
                assert_eq!(world.run("GET page:1"), "$1 v", "after {check}");
            }
            is_miss
        };
        assert_eq!((0..20).filter(is_miss).count(), miss_count, "{check}");
    }
}

#[test]
fn read_after_a_slow_check_gets_the_value() {
    // The pauses before the check and before its read, which repeat.
    for (pauses_ms, miss_count) in [
        (&[2000, 900][..], 1),
        (&[300, 200], 0),
        (&[100, 200], 0),
        (&[90, 100], 0),
        (&[100, 900, 300, 400], 0),
        (&[0, 100], 0),
        (&[60, 0, 60, 0, 60, 500], 0),
    ] {
        let mut world = world();
        world.run("SET page:1 v EX 100");
        world.now.unix_micros += 95_000_000;
        let is_miss = |pauses_ms: &&[u64]| {
            world.pause(pauses_ms[0]);
            let is_miss = world.run("GET page:1").contains("$-1");
            world.pause(pauses_ms[1]);
            assert_eq!(world.run("GET page:1"), "$1 v", "{pauses_ms:?}");
            is_miss
        };
        let rounds = pauses_ms.chunks(2).cycle().take(30);
        assert_eq!(rounds.filter(is_miss).count(), miss_count, "{pauses_ms:?}");
    }
}

/// Lets connections read one entry until just before it expires. `pause_ms` returns the pause that
/// precedes a connection's read of that number. Returns the numbers of the reads that missed.
fn misses_of_pool(
    world: &mut World,
    size: usize,
    mut pause_ms: impl FnMut(u64) -> u64,
) -> Vec<u64> {
    world.run("SET page:1 v EX 100");
    world.pause(88_000);
    world.now.unix_micros += 88_000_000;
    let mut pool = Vec::from_iter((0..size).map(|_| (pause_ms(0), 0)));
    let (mut now_ms, mut misses) = (0, Vec::new());
    while now_ms < 11_000 {
        let (idx, (at_ms, number)) = pool.iter_mut().enumerate().min_by_key(|it| it.1.0).unwrap();
        world.pause(*at_ms - now_ms);
        world.now.unix_micros += 1000 * (*at_ms - now_ms);
        now_ms = *at_ms;
        world.one.0.record().unwrap().attach(0, idx);
        if world.run("GET page:1") != "$1 v" {
            misses.push(*number);
        }
        *number += 1;
        *at_ms += pause_ms(*number);
    }
    misses
}

#[test]
fn one_of_many_connections_that_read_at_random_times_misses() {
    let mut world = world();
    for (seed, pause_max_ms) in (0..40).zip([20, 200, 900].into_iter().cycle()) {
        let mut random = Prng::new(seed);
        let misses = misses_of_pool(&mut world, 20, |_| 1 + random.next_u64() % pause_max_ms);
        assert_eq!(misses.len(), 1, "seed {seed}");
    }
}

#[test]
fn one_of_many_connections_that_check_and_then_read_misses_in_its_check() {
    let mut world = world();
    for (seed, gap_ms) in (0..20).zip([0, 5, 60].into_iter().cycle()) {
        let mut random = Prng::new(seed);
        let pause_ms = |number| if number % 2 == 0 { 50 + random.next_u64() % 400 } else { gap_ms };
        let misses = misses_of_pool(&mut world, 20, pause_ms);
        assert!(matches!(misses[..], [number] if number % 2 == 0), "seed {seed}: {misses:?}");
    }
}

#[test]
fn few_connections_that_read_slowly_after_a_check_get_the_value() {
    let mut world = world();
    for seed in 0..20 {
        let mut random = Prng::new(seed);
        let pause_ms = |number| if number % 2 == 0 { random.next_u64() % 100 } else { 400 };
        assert_eq!(misses_of_pool(&mut world, 3, pause_ms), [0; 0], "seed {seed}");
    }
}

#[test]
fn check_just_before_the_entry_is_due_keeps_its_promise() {
    let mut world = world();
    world.run("SET page:1 v EX 100");
    world.now.unix_micros += 89_900_000;
    assert_eq!(world.run("EXISTS page:1"), ":1");
    world.now.unix_micros += 200_000;
    for _ in 0..10 {
        world.pause(60);
        assert_eq!(world.run("GET page:1"), "$1 v");
    }
    assert_eq!(world.misses_after(0, "GET page:1"), 1);
}

#[test]
fn keys_that_are_read_in_turn_each_miss_once() {
    let mut world = world();
    (0..2000).for_each(|it| drop(world.run(&format!("SET page:{it} v EX 100"))));
    let reads = Vec::from_iter((0..2000).map(|it| format!("GET page:{it}")));
    assert_eq!(world.misses_after(95, &reads.join("; ")), 2000);
    assert_eq!(world.run("SET page:1 w KEEPTTL"), "+OK");
    assert_eq!(world.misses_after(0, "GET page:1"), 0);
}

#[test]
fn full_cache_makes_room_for_a_refresh() {
    let mut world = world();
    (0..20_000).for_each(|it| drop(world.run(&format!("SET k{it} {it:0500} EX 900"))));
    world.run("SET page:1 v EX 100");
    let budget = &world.node.budget;
    while budget.has_capacity(8) {
        budget.charge_unchecked(8);
    }
    assert_eq!(world.misses_after(95, "GET page:1"), 1);
}
