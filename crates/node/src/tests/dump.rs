//! Tests of `DUMP` and `RESTORE`. `.ci/migration` compares them with real servers.

use ringhold_store::entry::Eviction;
use ringhold_types::prng::Prng;
use ringhold_wire::rdb::encode::{Payload, seal};
use ringhold_wire::rdb::{Element, Kind};
use ringhold_wire::resp::command::command;

use super::collection_limits::{check_memory, small_node};
use super::commands::{NIL, OK, SYNTAX, check_in};
use super::{World, send_all};

/// Commands that create the key `k`, and commands that read it.
const VALUES: [(&str, &str); 7] = [
    ("SET k value", "GET k"),
    ("RPUSH k a 1 a", "LRANGE k 0 -1"),
    ("SADD k a b", "SMEMBERS k"),
    ("ZADD k -inf a 0.1 b", "ZRANGE k 0 -1 WITHSCORES"),
    ("HSET k a 1 b 2", "HGETALL k"),
    ("HSET k a 1 b 2\r\nHPEXPIRE k 5 FIELDS 1 a", "HGETALL k\r\nHPTTL k FIELDS 2 a b"),
    (
        "XADD k 1-5 f 1\r\nXADD k 2 f 2\r\nXADD k * g 3 h 4\r\nXGROUP CREATE k g 0\r\n\
         XREADGROUP GROUP g c COUNT 2 STREAMS k >\r\nXDEL k 2",
        "XINFO STREAM k FULL\r\nXINFO CONSUMERS k g\r\nXREADGROUP GROUP g d STREAMS k >\r\n\
         XAUTOCLAIM k g d 0 0\r\nXADD k * f 5\r\nXGROUP CREATE k h 0\r\nXINFO GROUPS k",
    ),
];

fn dump_of(world: &mut World, commands: &str) -> Vec<u8> {
    world.lines(&format!("DEL k\r\n{commands}"));
    world.run_batch(b"DUMP k\r\n");
    let reply = &world.batch.output().bytes;
    reply[reply.iter().position(|byte| *byte == b'\n').unwrap() + 1..reply.len() - 2].to_vec()
}

/// Restores `k`. `options` starts with the TTL.
fn restore(world: &mut World, payload: &[u8], options: &str) -> String {
    let mut args =
        Vec::from_iter(["RESTORE", "k"].into_iter().chain(options.split(' ')).map(str::as_bytes));
    args.insert(3, payload);
    let mut bytes = Vec::new();
    command(&mut bytes, &args);
    send_all(world, &bytes).trim_end().to_owned()
}

fn list_of(count: usize, len: usize) -> Vec<u8> {
    let (mut payload, name) = (Payload::new(Kind::List, count), &vec![b'v'; len]);
    (0..count).for_each(|_| payload.element(Element { name, ..Element::default() }));
    payload.finish()
}

#[test]
fn restored_value_behaves_like_its_original() {
    let world = &mut World::resp();
    for (write, read) in VALUES {
        let (payload, expected) = (dump_of(world, write), world.lines(read));
        world.lines("SET k other");
        assert_eq!(restore(world, &payload, "0 REPLACE"), OK);
        assert_eq!(world.lines(read), expected);
    }
}

#[test]
fn options_decide_the_ttl_and_the_fate_of_an_existing_key() {
    let world = &mut World::resp();
    let payload = dump_of(world, "SET k v PX 3");
    for (options, reply, ttl) in [
        ("0", "-BUSYKEY Target key name already exists.", ":3"),
        ("-1 REPLACE", "-ERR Invalid TTL value, must be >= 0", ":3"),
        ("0 REPLACE FREQ 1 IDLETIME 1", SYNTAX, ":3"),
        ("0 REPLACE FREQ 255", OK, ":-1"),
        ("7 REPLACE IDLETIME 9", OK, ":7"),
        ("9223372036854775807 REPLACE", OK, ":9223370236854775807"),
        ("1800000000009 ABSTTL REPLACE", OK, ":9"),
        ("1800000000000 ABSTTL REPLACE", OK, ":-2"),
    ] {
        assert_eq!(restore(world, &payload, options), reply);
        check_in(world, &[("PTTL k", ttl)]);
    }
    check_in(
        world,
        &[("DUMP k", NIL), ("RESTORE k 0 x", "-ERR DUMP payload version or checksum are wrong")],
    );
}

#[test]
fn expired_fields_are_neither_dumped_nor_restored() {
    let world = &mut World::resp();
    let payload = dump_of(world, "HSETEX k PX 5 FIELDS 1 a 1");
    world.now.unix_micros += 5000;
    check_in(world, &[("DUMP k", NIL)]);
    assert_eq!(restore(world, &payload, "0"), OK);
    check_in(world, &[("EXISTS k", ":0")]);
}

#[test]
fn payload_may_exceed_the_value_limit_but_an_element_may_not() {
    let world = &mut World::resp();
    assert_eq!(restore(world, &list_of(9, 1 << 20), "0"), OK);
    for (count, len, error) in
        [(1, 9 << 20, "--max-value"), (33, 1 << 20, "ringhold import"), (0, 0, "Bad data")]
    {
        assert!(restore(world, &list_of(count, len), "0 REPLACE").contains(error), "{error}");
        check_in(world, &[("LLEN k", ":9")]);
    }
}

#[test]
fn mutated_payload_gives_a_usable_value_or_changes_nothing() {
    let (world, mut prng) = (&mut small_node(None, Eviction::default()), Prng::new(1));
    for (write, read) in VALUES {
        let payload = dump_of(world, write);
        for _ in 0..8 * payload.len() {
            let mut value = payload[..payload.len() - 10].to_vec();
            let idx = usize::try_from(prng.below(value.len() as u64)).unwrap();
            value[idx] = prng.next_u64().to_le_bytes()[0];
            world.lines("SET k old");
            let is_refused = restore(world, &seal(value, 80), "0 REPLACE") != OK;
            world.run_batch(format!("{read}\r\nDUMP k\r\nGET k\r\n").as_bytes());
            assert_eq!(world.batch.output().bytes.ends_with(b"$3\r\nold\r\n"), is_refused);
        }
        check_memory(world);
    }
}
