//! Tests of the collection commands where a comparison with Valkey cannot reach: time, randomness
//! and cursors. tests/differential covers the rest.

use std::collections::BTreeSet;

use super::World;
use super::commands::{NIL, OK, check, check_in};

impl World {
    /// Runs an inline command and returns the lines of its reply, without length headers.
    pub(super) fn lines(&mut self, command: &str) -> Vec<String> {
        let reply = super::send_all(self, format!("{command}\r\n").as_bytes());
        reply.lines().filter(|line| !line.starts_with(['*', '$'])).map(str::to_owned).collect()
    }

    /// Runs `command` with `pattern` appended once per number, in place of its `#`.
    pub(super) fn fill(&mut self, command: &str, pattern: &str, numbers: std::ops::Range<usize>) {
        let args: Vec<_> = numbers.map(|it| pattern.replace('#', &it.to_string())).collect();
        for args in args.chunks(1 + 4000 / pattern.len()) {
            let reply = self.lines(&format!("{command} {}", args.join(" ")));
            assert!(reply[0].starts_with(':'), "{reply:?}");
        }
    }

    /// Runs one tick of each shard, and returns whether work remains.
    pub(super) fn tick_once(&self) -> bool {
        let ticks = (0..self.shards.count()).map(|idx| self.shards.write(idx).tick(self.now, 1000));
        ticks.filter(|tick| tick.has_more).count() > 0
    }
}

#[test]
fn each_type_is_created_by_a_write_and_deleted_when_empty() {
    for (add, name, remove) in [
        ("HSET k a 1", "+hash", "HDEL k a"),
        ("SADD k a a", "+set", "SREM k a a"),
        ("ZADD k 1 a 2 a", "+zset", "ZREMRANGEBYSCORE k (1 2"),
        ("RPUSH k a", "+list", "LREM k 0 a"),
    ] {
        check(&[(add, ":1"), ("TYPE k", name), (remove, ":1"), ("EXISTS k", ":0")]);
    }
}

#[test]
fn field_expires_at_its_deadline_and_takes_an_empty_hash_with_it() {
    let world = &mut World::resp();
    check_in(world, &[("HSET h a 1 b 2", ":2"), ("HPEXPIRE h 10 FIELDS 2 a x", "*2 :1 :-2")]);
    world.now.unix_micros += 9000;
    check_in(world, &[("HINCRBY h a 1", ":2"), ("HPTTL h FIELDS 2 a b", "*2 :1 :-1")]);
    world.now.unix_micros += 1000;
    check_in(
        world,
        &[("HGET h a", NIL), ("HLEN h", ":1"), ("HGETEX h PX 5 FIELDS 1 b", "*1 $1 2")],
    );
    world.now.unix_micros += 5000;
    world.tick_once();
    check_in(world, &[("DBSIZE", ":0")]);
}

#[test]
fn fields_that_expire_together_are_hidden_before_they_are_removed() {
    let world = &mut World::resp();
    (0..3000).for_each(|number| drop(world.lines(&format!("HSETEX h PX 1 FIELDS 1 {number} v"))));
    check_in(world, &[("HSET h kept v", ":1"), ("RENAME h g", OK)]);
    world.now.unix_micros += 1000;
    assert_eq!(world.lines("HGETALL g"), ["kept", "v"]);
    assert_eq!(world.lines("HRANDFIELD g -2"), ["kept", "kept"]);
    assert_eq!(world.lines("HSCAN g 0 COUNT 9999 NOVALUES"), ["0", "kept"]);
    check_in(world, &[("HSETNX g 999 v", ":1"), ("HDEL g 998", ":0"), ("HLEN g", ":2")]);
    while world.tick_once() {}
    assert!(world.lines("MEMORY USAGE g")[0][1..].parse::<u32>().unwrap() < 2000);
}

#[test]
fn scan_returns_each_lasting_member_once_while_the_set_changes() {
    let world = &mut World::resp();
    world.fill("SADD s", "old#", 0..2000);
    let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
    for page in 0.. {
        let mut lines = world.lines(&format!("SSCAN s {cursor} MATCH old* COUNT 100"));
        cursor = lines.remove(0);
        seen.extend(lines);
        world.fill(if page < 10 { "SADD s" } else { "SREM s" }, "new#", 0..page * 200);
        if cursor == "0" {
            assert!(page >= 20);
            break;
        }
    }
    assert_eq!((seen.len(), BTreeSet::from_iter(&seen).len()), (2000, 2000));
}

#[test]
fn random_members_are_uniform_and_pops_are_distinct() {
    let world = &mut World::resp();
    world.fill("SADD s", "#", 0..4);
    let drawn: Vec<_> = (0..400).flat_map(|_| world.lines("SRANDMEMBER s 2")).collect();
    for member in ["0", "1", "2", "3"] {
        assert!((160..240).contains(&drawn.iter().filter(|it| *it == member).count()));
    }
    world.fill("SADD s", "#", 0..1000);
    let popped: BTreeSet<_> = (0..4).flat_map(|_| world.lines("SPOP s 250")).collect();
    assert_eq!(popped.len(), 1000);
    check_in(world, &[("EXISTS s", ":0")]);
}

#[test]
fn only_a_change_aborts_a_watching_transaction() {
    let world = &mut World::resp();
    for count in [1, 2000] {
        world.fill("SADD s", "#", 0..count);
        for (command, result) in [("SADD s 0", "*0"), ("SREM s x", "*0"), ("SREM s 0", "*-1")] {
            world.lines(&format!("WATCH s\r\n{command}\r\nMULTI"));
            check_in(world, &[("EXEC", result)]);
        }
    }
}

#[test]
fn packed_collection_works_under_a_key_that_is_too_long_for_the_log() {
    let (world, key) = (&mut World::resp(), "k".repeat(10_000));
    world.lines(&format!("RPUSH {key} a b\r\nLPOP {key}"));
    assert_eq!(world.lines(&format!("LRANGE {key} 0 -1")), ["b"]);
}
