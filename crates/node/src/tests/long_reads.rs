//! Reads that yield to other clients.

use super::{World, send_all};
use crate::commands::collections::long_read::CHUNK_COUNT;

const COUNT: usize = 2 * CHUNK_COUNT + 1;

/// Runs `command` on a second connection.
fn run_beside(world: &mut World, command: &str) -> String {
    let first = std::mem::replace(&mut world.one, World::resp().one);
    let reply = send_all(world, format!("{command}\r\n").as_bytes());
    world.one = first;
    reply
}

/// Returns the reply that `command` has in a transaction, where it cannot yield.
fn atomic_reply(world: &mut World, command: &str) -> String {
    let replies = run_beside(world, &format!("MULTI\r\n{command}\r\nEXEC"));
    replies.strip_prefix("+OK\r\n+QUEUED\r\n*1\r\n").unwrap().to_owned()
}

#[test]
fn long_read_yields_and_returns_one_state_of_its_collection() {
    for (add, pattern, read) in [
        ("HSET k", "f# v", "HGETALL k"),
        ("SADD k", "m#", "SMEMBERS k"),
        ("LPUSH k", "e#", "LRANGE k 0 -1"),
        ("ZADD k", "1# m#", "ZRANGE k 0 -1 REV WITHSCORES"),
    ] {
        let world = &mut World::resp();
        world.fill(add, pattern, 0..COUNT);
        world.check(&format!("{read}\r\n"), "");
        let expected = atomic_reply(world, read);
        world.check("", "");
        world.check("", &expected);

        world.check(&format!("{read}\r\n"), "");
        run_beside(world, &format!("{add} {}", pattern.replace('#', "999999")));
        let changed = atomic_reply(world, read);
        assert!(changed.len() > expected.len());
        world.check("", &changed);
    }
}

#[test]
fn scan_with_a_large_count_yields() {
    let world = &mut World::resp();
    let pairs = Vec::from_iter((0..COUNT).map(|number| format!("k{number} v")));
    pairs.chunks(1000).for_each(|pairs| drop(world.lines(&format!("MSET {}", pairs.join(" ")))));
    let scan = "SCAN 0 MATCH k1* COUNT 15000";
    let expected = atomic_reply(world, scan);
    world.check(&format!("{scan}\r\n"), "");
    world.check("", &expected);
}
