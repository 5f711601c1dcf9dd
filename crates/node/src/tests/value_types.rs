//! String operations reject a value of another type; operations on keys accept it.

use ringhold_shard::Key;
use ringhold_store::entry::{Decision, Put, Value};
use ringhold_types::entry::{ContentType, Deadlines};
use ringhold_types::id::NamespaceId;

use super::World;

const KIND_HASH: u8 = 1;
const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n";

/// Stores a hash under the key `h`. Its bytes would also be a valid counter.
fn with_hash(world: World) -> World {
    let at = world.node.hash_seed.key(b"h");
    let key = Key { namespace: NamespaceId::DEFAULT, bytes: b"h", at };
    let put = Put {
        value: Value::Bytes(b"1"),
        kind: KIND_HASH,
        deadlines: Deadlines::NEVER,
        client_flags: 0,
        content_type: ContentType::NONE,
    };
    let mut shard = world.shards.write(world.shards.shard_of(at.slot));
    shard.update(key, world.now, |_| Decision::Put(put)).unwrap();
    drop(shard);
    world
}

#[test]
fn string_commands_reject_other_types() {
    let mut world = with_hash(World::resp());
    // An array takes the GET fast path; the inline commands below take the handlers.
    world.check("*2\r\n$3\r\nGET\r\n$1\r\nh\r\n", WRONG_TYPE);
    for command in [
        "GET h",
        "GETEX h PERSIST",
        "GETDEL h",
        "GETSET h v",
        "SET h v GET",
        "SET h v IFEQ 1",
        "DELIFEQ h 1",
        "APPEND h v",
        "SETRANGE h 0 v",
        "GETRANGE h 0 -1",
        "STRLEN h",
        "INCR h",
        "INCRBYFLOAT h 1",
        "EXGET h",
        "EXSET h v",
        "EXCAD h 1",
        "EXINCRBY h 1",
    ] {
        world.check(&format!("{command}\r\n"), WRONG_TYPE);
    }
    world.check("MGET h\r\n", "*1\r\n$-1\r\n");
    world.check("TYPE h\r\n", "+hash\r\n");
}

#[test]
fn key_commands_and_set_accept_every_type() {
    let mut world = with_hash(World::resp());
    world.check("EXISTS h\r\nEXPIRE h 9\r\nTTL h\r\nPERSIST h\r\n", ":1\r\n:1\r\n:9\r\n:1\r\n");
    world.check("COPY h c\r\nTYPE c\r\nDEL c\r\n", ":1\r\n+hash\r\n:1\r\n");
    world.check("*3\r\n$3\r\nSET\r\n$1\r\nh\r\n$1\r\nv\r\n", "+OK\r\n");
    world.check("TYPE h\r\n", "+string\r\n");
}

#[test]
fn http_string_operations_reject_other_types() {
    let mut world = with_hash(World::http());
    for (method, suffix) in [("POST", ":incr"), ("POST", ":append")] {
        let head = format!("{method} /v1/keys/h{suffix} HTTP/1.1\r\nhost: localhost\r\n\r\n");
        world.run_batch(head.as_bytes());
        let response = String::from_utf8_lossy(&world.batch.output().bytes);
        assert!(response.starts_with("HTTP/1.1 409"), "{method} {suffix}: {response}");
        assert!(response.contains("wrong-type"), "{response}");
    }
}
