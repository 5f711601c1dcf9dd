//! Tests of exact command replies at a fixed time. The replies match Redis 7.2, except as listed in
//! docs/compatibility.md.

use ringhold_cluster::map::layout::CrossSlotRule;
use ringhold_types::id::NamespaceId;
use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Replicas;
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;

use super::World;
use crate::commands::collections::long_read::CHUNK_COUNT;
use crate::layout::{NamespaceRules, Rules};

/// The time of a [`World`] in Unix seconds (2027-01-15).
const NOW_S: u64 = 1_800_000_000;

/// Sends each command in order on one connection and checks its reply. Expected replies omit the
/// final CRLF and use spaces for inner CRLFs.
#[track_caller]
pub(super) fn check(table: &[(&str, &str)]) {
    let mut world = World::resp();
    check_in(&mut world, table);
}

#[track_caller]
pub(super) fn check_in(world: &mut World, table: &[(&str, &str)]) {
    for (line, reply) in table {
        world.run_batch(format!("{line}\r\n").as_bytes());
        let text = String::from_utf8_lossy(&world.batch.output().bytes).into_owned();
        let is_line = reply.starts_with(['+', '-']);
        let text = if is_line { text.trim_end().to_owned() } else { text.replace("\r\n", " ") };
        assert_eq!(text.trim_end(), *reply, "{line}");
    }
}

pub(super) const NIL: &str = "$-1";
pub(super) const OK: &str = "+OK";
pub(super) const SYNTAX: &str = "-ERR syntax error";
pub(super) const NOT_INTEGER: &str = "-ERR value is not an integer or out of range";

#[test]
fn setex_and_setnx_store_values() {
    check(&[
        ("SETEX a 100 1", OK),
        ("GET a", "$1 1"),
        ("TTL a", ":100"),
        ("SETNX a 2", ":0"),
        ("SETNX b 2", ":1"),
        ("GET b", "$1 2"),
        ("TTL b", ":-1"),
    ]);
}

#[test]
fn unwatched_key_does_not_abort_a_transaction() {
    check(&[
        ("WATCH a", OK),
        ("SET a 1", OK),
        ("MULTI", OK),
        ("GET a", "+QUEUED"),
        ("EXEC", "*-1"),
        ("WATCH a", OK),
        ("SET a 2", OK),
        ("UNWATCH", OK),
        ("MULTI", OK),
        ("GET a", "+QUEUED"),
        ("EXEC", "*1 $1 2"),
    ]);
}

#[test]
fn config_get_returns_settings_that_clients_query() {
    check(&[
        ("CONFIG GET databases", "*2 $9 databases $2 16"),
        ("CONFIG GET save", "*2 $4 save $0"),
        ("CONFIG GET appendonly", "*2 $10 appendonly $2 no"),
        ("CONFIG GET replica-read-only", "*2 $17 replica-read-only $3 yes"),
        ("CONFIG GET timeout", "*2 $7 timeout $1 0"),
    ]);
}

#[test]
fn set_supports_deadlines_and_conditions() {
    check(&[
        ("SET a 1 EXAT 2600000000", OK),
        ("EXPIRETIME a", ":2600000000"),
        ("SET a 1 PXAT 2600000000123", OK),
        ("PEXPIRETIME a", ":2600000000123"),
        ("SET a 2 KEEPTTL", OK),
        ("PEXPIRETIME a", ":2600000000123"),
        ("SET a 3", OK),
        ("TTL a", ":-1"),
        ("SET a 1 EXAT 1", OK),
        ("GET a", NIL),
        ("SET a 1 EXAT 0", "-ERR invalid expire time in 'set' command"),
        ("SET a 1 PXAT -1", "-ERR invalid expire time in 'set' command"),
        ("SET a 1 EXAT x", NOT_INTEGER),
        ("SET a 1 EXAT 5 PXAT 5", SYNTAX),
        ("SET a 1 EXAT", SYNTAX),
        ("SET a old", OK),
        ("SET a new IFEQ other", NIL),
        ("SET a new IFEQ old", OK),
        ("SET a next IFEQ new GET", "$3 new"),
        ("SET a last IFEQ no GET", "$4 next"),
        ("SET none v IFEQ v", NIL),
        ("GET none", NIL),
        ("SET a v NX IFEQ next", SYNTAX),
        ("SET a v EX 10 IFEQ next", OK),
        ("TTL a", ":10"),
    ]);
}

#[test]
fn delifeq_deletes_only_a_matching_value() {
    check(&[
        ("SET a v", OK),
        ("DELIFEQ a other", ":0"),
        ("DELIFEQ a v", ":1"),
        ("DELIFEQ a v", ":0"),
        ("DELIFEQ a", "-ERR wrong number of arguments for 'delifeq' command"),
    ]);
}

#[test]
fn getex_returns_the_value_and_changes_the_ttl() {
    check(&[
        ("SET a v", OK),
        ("GETEX a", "$1 v"),
        ("GETEX a EX 10", "$1 v"),
        ("TTL a", ":10"),
        ("GETEX a PX 1500", "$1 v"),
        ("PTTL a", ":1500"),
        ("GETEX a EXAT 2600000000", "$1 v"),
        ("EXPIRETIME a", ":2600000000"),
        ("GETEX a PXAT 2600000000123", "$1 v"),
        ("PEXPIRETIME a", ":2600000000123"),
        ("GETEX a PERSIST", "$1 v"),
        ("TTL a", ":-1"),
        ("GETEX a EX 0", "-ERR invalid expire time in 'getex' command"),
        ("GETEX a FOO", SYNTAX),
        ("GETEX a EX 1 PX 1", SYNTAX),
        ("GETEX none EX 10", NIL),
        ("GETEX a EXAT 1", "$1 v"),
        ("GET a", NIL),
    ]);
}

#[test]
fn option_syntax_is_checked_before_numbers() {
    const INVALID: &str = "-ERR invalid expire time in 'set' command";
    const MIXED: &str = "-ERR NX and XX, GT or LT options at the same time are not compatible";
    check(&[
        ("SET a 1 NX NX", OK),
        ("SET a 2 XX XX", OK),
        ("SET a 2 NX XX", SYNTAX),
        ("SET a 2 KEEPTTL KEEPTTL", OK),
        ("SET a 2 KEEPTTL EX 10", SYNTAX),
        ("SET a 2 EX 10 KEEPTTL", SYNTAX),
        ("SET a 2 EX 0 EX 20", OK),
        ("TTL a", ":20"),
        ("SET a 2 EX 20 EX 0", INVALID),
        ("SET a 2 EX x PX 20", SYNTAX),
        ("SET a 2 EXAT 0 bad", SYNTAX),
        ("SET a 2 NX GET EX 0", INVALID),
        ("GETEX none EX 0", "-ERR invalid expire time in 'getex' command"),
        ("GETEX none EX x", NOT_INTEGER),
        ("GETEX none EX", SYNTAX),
        ("GETEX none EX 0 bad", SYNTAX),
        ("GETEX none PERSIST EX 10", SYNTAX),
        ("GETEX a EX 10 PERSIST", SYNTAX),
        ("GETEX a EX 0", "-ERR invalid expire time in 'getex' command"),
        ("GETEX a EX x", NOT_INTEGER),
        ("GETEX a EX 10 EX 30", "$1 2"),
        ("TTL a", ":30"),
        ("GETEX a PERSIST PERSIST", "$1 2"),
        ("TTL a", ":-1"),
        ("EXPIREAT a x NX XX", MIXED),
        ("PEXPIRE a x NX GT", MIXED),
        ("EXPIRE a x bad", "-ERR Unsupported option bad"),
        ("EXPIRE none x", NOT_INTEGER),
        ("EXPIRE a 10 NX NX", ":1"),
        // COPY, MEMORY and CLIENT KILL instead validate each argument in order.
        ("CLIENT KILL ID x BAD", "-ERR client-id should be greater than 0"),
        ("CLIENT KILL ID 99 BAD", SYNTAX),
        ("MEMORY USAGE a SAMPLES x bad", NOT_INTEGER),
        ("MEMORY USAGE a SAMPLES 1 bad", SYNTAX),
        ("COPY a b DB 16 bad", "-ERR DB index is out of range"),
        (
            "COPY a b DB 99999999999 bad",
            "-ERR value is out of range, value must between -2147483648 and 2147483647",
        ),
    ]);
}

#[test]
fn rejected_commands_abort_the_transaction() {
    const REFUSED: &str =
        "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command";
    const BROKEN: &str = "-EXECABORT Transaction discarded because of previous errors.";
    const NONE_OPEN: &str = "-ERR EXEC without MULTI";
    check(&[
        ("WATCH a", OK),
        ("MULTI", OK),
        ("SET a 1", "+QUEUED"),
        ("EXEC x", REFUSED),
        ("EXEC", NONE_OPEN),
        ("GET a", NIL),
        ("EXEC x", REFUSED),
        ("MULTI", OK),
        ("DISCARD x", "-ERR wrong number of arguments for 'discard' command"),
        ("EXEC", BROKEN),
        ("MULTI", OK),
        ("MULTI x", "-ERR wrong number of arguments for 'multi' command"),
        ("EXEC", BROKEN),
        ("MULTI", OK),
        ("WATCH", "-ERR wrong number of arguments for 'watch' command"),
        ("EXEC", BROKEN),
        ("MULTI", OK),
        ("WATCH a", "-ERR WATCH inside MULTI is not allowed"),
        ("MULTI", "-ERR MULTI calls can not be nested"),
        ("EXEC", "*0"),
        ("EXEC", NONE_OPEN),
    ]);
}

#[test]
fn multi_key_writes_are_all_or_nothing() {
    check(&[
        ("MSETNX a 1 b 2", ":1"),
        ("MSETNX b 3 c 4", ":0"),
        ("MGET a b c", "*3 $1 1 $1 2 $-1"),
        ("MSETNX a", "-ERR wrong number of arguments for 'msetnx' command"),
        ("MSETNX a 1 b", "-ERR wrong number of arguments for 'msetnx' command"),
        ("MSET a 9 b 8", OK),
        ("MGET a b", "*2 $1 9 $1 8"),
        ("EXISTS a b c a", ":3"),
        ("TOUCH a b c", ":2"),
        ("UNLINK a b c", ":2"),
        ("EXISTS a b", ":0"),
        ("UNLINK", "-ERR wrong number of arguments for 'unlink' command"),
    ]);
}

#[test]
fn decrements_and_float_increments_match_redis() {
    check(&[
        ("DECR n", ":-1"),
        ("DECRBY n 4", ":-5"),
        ("SET n -9223372036854775808", OK),
        ("DECR n", "-ERR increment or decrement would overflow"),
        ("DECRBY n -9223372036854775808", "-ERR decrement would overflow"),
        ("SET n x", OK),
        ("DECR n", NOT_INTEGER),
        ("SET f 10.5", OK),
        ("INCRBYFLOAT f 0.1", "$4 10.6"),
        ("INCRBYFLOAT f -5", "$3 5.6"),
        ("SET f 5.0e3", OK),
        ("INCRBYFLOAT f 2.0e2", "$4 5200"),
        ("INCRBYFLOAT new 3", "$1 3"),
        ("SET f 0x10", OK),
        ("INCRBYFLOAT f 0x1p3", "$2 24"),
        ("INCRBYFLOAT f x", "-ERR value is not a valid float"),
        ("INCRBYFLOAT n 1", "-ERR value is not a valid float"),
        ("INCRBYFLOAT f inf", "-ERR increment would produce NaN or Infinity"),
    ]);
}

#[test]
fn expire_honors_its_conditions() {
    check(&[
        ("SET a v", OK),
        ("TYPE a", "+string"),
        ("TYPE none", "+none"),
        ("PTTL a", ":-1"),
        ("PTTL none", ":-2"),
        ("EXPIRETIME a", ":-1"),
        ("PEXPIRETIME none", ":-2"),
        ("EXPIRE a 100 XX", ":0"),
        ("EXPIRE a 100 GT", ":0"),
        ("EXPIRE a 100 NX", ":1"),
        ("EXPIRE a 100 NX", ":0"),
        ("EXPIRE a 50 GT", ":0"),
        ("EXPIRE a 200 GT", ":1"),
        ("EXPIRE a 300 LT", ":0"),
        ("EXPIRE a 150 LT", ":1"),
        ("EXPIRE a 160 XX GT", ":1"),
        ("TTL a", ":160"),
        ("PTTL a", ":160000"),
        ("PEXPIRE a 5000", ":1"),
        ("PTTL a", ":5000"),
        ("PEXPIRE a 4000 GT", ":0"),
        ("EXPIREAT a 2600000000", ":1"),
        ("EXPIRETIME a", ":2600000000"),
        ("EXPIREAT a 2600000001 LT", ":0"),
        ("PEXPIREAT a 2600000000123", ":1"),
        ("PEXPIRETIME a", ":2600000000123"),
        ("PEXPIREAT a 2600000000124 NX", ":0"),
        ("PERSIST a", ":1"),
        ("EXPIRE a 1 LT", ":1"),
        ("EXPIRE none 1", ":0"),
        (
            "EXPIRE a 1 NX XX",
            "-ERR NX and XX, GT or LT options at the same time are not compatible",
        ),
        ("EXPIRE a 1 GT LT", "-ERR GT and LT options at the same time are not compatible"),
        ("EXPIRE a 1 FOO", "-ERR Unsupported option FOO"),
        ("EXPIRE a x", NOT_INTEGER),
        ("PEXPIRE a 9223372036854775807", "-ERR invalid expire time in 'pexpire' command"),
        ("EXPIREAT a 1", ":1"),
        ("EXISTS a", ":0"),
    ]);
}

#[test]
fn keys_are_listed_by_pattern_and_type() {
    check(&[
        ("SET one v", OK),
        ("KEYS *", "*1 $3 one"),
        ("KEYS o?e", "*1 $3 one"),
        ("KEYS [a-n]*", "*0"),
        ("KEYS", "-ERR wrong number of arguments for 'keys' command"),
        ("SCAN 0 COUNT 1000 TYPE string", "*2 $1 0 *1 $3 one"),
        ("SCAN 0 COUNT 1000 TYPE STRING MATCH o*", "*2 $1 0 *1 $3 one"),
        ("SCAN 0 COUNT 1000 TYPE hash", "*2 $1 0 *0"),
        ("SCAN 0 COUNT 1000 MATCH x*", "*2 $1 0 *0"),
        ("SCAN 0 TYPE", SYNTAX),
        ("SCAN 0 COUNT 0", SYNTAX),
        ("SCAN x", "-ERR invalid cursor"),
    ]);
}

#[test]
fn client_info_reflects_connection_settings() {
    let mut world = World::resp();
    check_in(
        &mut world,
        &[
            ("CLIENT SETINFO LIB-NAME lib", OK),
            ("CLIENT SETINFO lib-ver 1.2", OK),
            (
                "CLIENT SETINFO LIB-NAME \"a b\"",
                "-ERR lib-name cannot contain spaces, newlines or special characters.",
            ),
            ("CLIENT SETINFO FOO x", "-ERR Unrecognized option 'FOO'"),
            ("CLIENT SETNAME me", OK),
            ("CLIENT NO-EVICT on", OK),
            ("CLIENT NO-TOUCH on", OK),
            ("CLIENT NO-TOUCH x", SYNTAX),
            ("CLIENT NO-EVICT x", SYNTAX),
            ("CLIENT UNBLOCK 99999", ":0"),
            ("CLIENT UNBLOCK 99999 TIMEOUT", ":0"),
            ("CLIENT UNBLOCK x", NOT_INTEGER),
            ("CLIENT UNBLOCK 1 FOO", "-ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
            ("CLIENT PAUSE 1 FOO", "-ERR CLIENT PAUSE mode must be WRITE or ALL"),
            ("CLIENT PAUSE x", "-ERR timeout is not an integer or out of range"),
            ("CLIENT PAUSE -1", "-ERR timeout is negative"),
            ("SELECT 2", OK),
        ],
    );
    world.run_batch(b"CLIENT INFO\r\n");
    let text = String::from_utf8_lossy(&world.batch.output().bytes).into_owned();
    for field in [
        "id=1 addr=a:1 laddr=b:2 ",
        " name=me age=0 idle=0 flags=eT capa= db=2 ",
        " multi=-1 watch=0 ",
        " cmd=client|info user=default ",
        " resp=2 lib-name=lib lib-ver=1.2 tot-net-in=",
    ] {
        assert!(text.contains(field), "{field} is not in {text}");
    }
    // With NO-TOUCH, a read does not count as an access.
    check_in(
        &mut world,
        &[
            ("SET k v", OK),
            ("GET k", "$1 v"),
            ("OBJECT FREQ k", ":0"),
            ("CLIENT NO-TOUCH off", OK),
            ("GET k", "$1 v"),
            ("OBJECT FREQ k", ":1"),
        ],
    );
}

#[test]
fn write_that_leaves_the_value_counts_as_a_use() {
    for (create, created, command, reply) in [
        ("SET k v EX 100", OK, "GETEX k EX 200", "$1 v"),
        ("SET k v", OK, "GETEX k", "$1 v"),
        ("SET k v EX 100", OK, "EXPIRE k 200", ":1"),
        ("SET k v", OK, "EXPIRE k 200", ":1"),
        ("SET k v", OK, "SET k w NX", "$-1"),
        ("SET k v", OK, "SET k w NX GET", "$1 v"),
        ("SADD k m", ":1", "SADD k m", ":0"),
        ("ZADD k 1 m", ":1", "ZADD k 1 m", ":0"),
        ("HSET k f v", ":1", "HGETEX k FIELDS 1 f", "*1 $1 v"),
    ] {
        let frequency = "OBJECT FREQ k";
        check(&[(create, created), (frequency, ":0"), (command, reply), (frequency, ":1")]);
    }
}

#[test]
fn server_commands_match_redis() {
    let time = format!("*2 $10 {NOW_S} $1 0");
    check(&[
        ("TIME", time.as_str()),
        ("TIME x", "-ERR wrong number of arguments for 'time' command"),
        ("ROLE", "*3 $6 master :0 *0"),
        ("WAIT 0 0", ":0"),
        ("WAIT -1 300", ":0"),
        ("WAIT x 0", NOT_INTEGER),
        ("WAIT 0 x", "-ERR timeout is not an integer or out of range"),
        ("WAIT 0 -1", "-ERR timeout is negative"),
        ("COMMAND GETKEYSANDFLAGS SET a b", "*1 *2 $1 a *2 +OW +update"),
        ("COMMAND GETKEYSANDFLAGS SET a b GET", "*1 *2 $1 a *3 +RW +access +update"),
        (
            "COMMAND GETKEYSANDFLAGS MSET a 1 b 2",
            "*2 *2 $1 a *2 +OW +update *2 $1 b *2 +OW +update",
        ),
        ("COMMAND GETKEYSANDFLAGS PING", "-ERR The command has no key arguments"),
        ("COMMAND GETKEYSANDFLAGS NOSUCH a", "-ERR Invalid command specified"),
        ("COMMAND GETKEYSANDFLAGS GET", "-ERR Invalid number of arguments specified for command"),
        ("COMMAND COUNT", ":255"),
        (
            "COMMAND INFO role",
            "*1 *10 $4 role :1 *4 +noscript +loading +stale +fast :0 :0 :0 \
             *3 +@admin +@dangerous +@fast *0 *0 *0",
        ),
        (
            "CONFIG GET maxmemory-*",
            "*8 $17 maxmemory-clients $1 0 $27 maxmemory-eviction-tenacity $2 10 \
             $16 maxmemory-policy $12 volatile-lfu $17 maxmemory-samples $1 5",
        ),
        ("CONFIG SET maxmemory-samples 10 maxmemory-eviction-tenacity 0 maxmemory-clients 0", OK),
        ("CONFIG GET maxmemory-samples", "*2 $17 maxmemory-samples $2 10"),
        (
            "CONFIG SET maxmemory-samples 0",
            "-ERR CONFIG SET failed (possibly related to argument 'maxmemory-samples') - \
             argument must be between 1 and 2147483647 inclusive",
        ),
        (
            "CONFIG SET timeout 1 timeout 2",
            "-ERR CONFIG SET failed (possibly related to argument 'timeout') - duplicate parameter",
        ),
        (
            "CONFIG SET notify-keyspace-events Ex?",
            "-ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - \
             Invalid event class character. Use 'Ag$lshzxeKEtmdn'.",
        ),
        ("CONFIG SET notify-keyspace-events \"\"", OK),
        ("CONFIG RESETSTAT x", "-ERR wrong number of arguments for 'config|resetstat' command"),
    ]);
    let mut world = World::resp();
    let commands = |world: &mut World| {
        world.run_batch(b"INFO stats\r\n");
        let text = String::from_utf8_lossy(&world.batch.output().bytes).into_owned();
        let line = text.lines().find_map(|line| line.strip_prefix("total_commands_processed:"));
        line.expect("INFO has the field").parse::<u64>().expect("the field is a number")
    };
    check_in(&mut world, &[("GET a", NIL), ("GET a", NIL), ("GET a", NIL)]);
    assert!(commands(&mut world) >= 3);
    check_in(&mut world, &[("CONFIG RESETSTAT", OK)]);
    assert!(commands(&mut world) <= 1);
}

#[test]
fn command_list_is_an_array_in_resp3() {
    let mut world = World::resp();
    world.run_batch(b"HELLO 3\r\n");
    check_in(&mut world, &[("COMMAND LIST FILTERBY PATTERN config|r*", "*1 $16 config|resetstat")]);
}

#[test]
fn docs_and_help_describe_arguments() {
    let nx = "*8 $4 name $2 nx $4 type $10 pure-token $12 display_text $2 nx $5 token $2 NX";
    let yes = "*8 $4 name $2 on $4 type $10 pure-token $12 display_text $2 on $5 token $2 ON";
    let mut world = World::resp();
    for (line, part) in [
        ("COMMAND DOCS set", nx),
        ("COMMAND DOCS client|no-touch", yes),
        ("COMMAND DOCS mset", "$4 type $5 block $5 flags *1 +multiple $9 arguments *2 "),
        ("COMMAND DOCS copy", "$11 destination $14 key_spec_index :1 "),
        ("CONFIG HELP", "+SET parameter value [parameter value ...] "),
        ("OBJECT HELP", "+ENCODING key "),
        ("MEMORY HELP", "+USAGE key [SAMPLES count] "),
        ("CLIENT HELP", "+GETNAME +    Returns the name"),
    ] {
        world.run_batch(format!("{line}\r\n").as_bytes());
        let text = String::from_utf8_lossy(&world.batch.output().bytes).replace("\r\n", " ");
        assert!(text.contains(part), "{part} is not in {text}");
    }
}

#[test]
fn info_has_the_fields_that_exporters_read() {
    let mut world = World::resp();
    world.run_batch(b"INFO\r\n");
    let text = String::from_utf8_lossy(&world.batch.output().bytes).into_owned();
    for line in [
        "clients_in_timeout_table:0",
        "mem_replication_backlog:0",
        "mem_total_replication_buffers:0",
        "mem_cluster_links:0",
        "mem_aof_buffer:0",
        "number_of_cached_scripts:0",
        "lazyfreed_objects:0",
        "rdb_saves:0",
        "instantaneous_input_kbps:0.00",
        "instantaneous_output_kbps:0.00",
        "expired_stale_perc:0.00",
        "current_eviction_exceeded_time:0",
        "pubsubshard_channels:0",
        "tracking_total_keys:0",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is not in {text}");
    }
}

#[test]
fn key_notes_and_acl_categories_match_redis() {
    let mut world = World::resp();
    for (line, part) in [
        (
            "COMMAND INFO set",
            "$5\r\nnotes\r\n$48\r\nRW and ACCESS due to the optional `GET` argument\r\n",
        ),
        (
            "COMMAND INFO getex",
            "$5\r\nnotes\r\n$40\r\nRW and UPDATE because it changes the TTL\r\n",
        ),
        ("COMMAND INFO command", "*2\r\n+@connection\r\n+@slow\r\n"),
        ("COMMAND INFO command|count", "*2\r\n+@connection\r\n+@slow\r\n"),
    ] {
        world.run_batch(format!("{line}\r\n").as_bytes());
        let text = String::from_utf8_lossy(&world.batch.output().bytes).into_owned();
        assert!(text.contains(part), "{part} is not in {text}");
    }
}

#[test]
fn oversized_key_is_rejected_by_reads_and_writes() {
    let mut world = World::resp();
    let (long, longest) = ("k".repeat(65_536), "k".repeat(65_535));
    let refused = "-ERR key of 65536 bytes exceeds the limit of 65535 bytes\r\n";
    for elements in [
        &["GET", &long][..],
        &["MGET", "a", &long, "b"],
        &["EXISTS", "a", &long],
        &["TTL", &long],
        &["TYPE", &long],
        &["STRLEN", &long],
        &["GETRANGE", &long, "0", "1"],
        &["OBJECT", "ENCODING", &long],
        &["SET", &long, "v"],
        &["DEL", "a", &long],
        &["WATCH", "a", &long],
    ] {
        let mut command = format!("*{}\r\n", elements.len());
        for element in elements {
            command.extend([&format!("${}\r\n", element.len()), *element, "\r\n"]);
        }
        let (first, rest) = command.split_at(command.len().min(60_000));
        world.check(first, "");
        world.check(rest, refused);
    }
    let head = format!("*2\r\n$3\r\nGET\r\n$65535\r\n{}", &longest[..50_000]);
    world.check(&head, "");
    world.check(&format!("{}\r\n", &longest[50_000..]), "$-1\r\n");
    // The limit applies only to keys.
    world.check(
        &format!("ECHO {}\r\n", "v".repeat(100)),
        &format!("$100\r\n{}\r\n", "v".repeat(100)),
    );
}

#[test]
fn ttl_is_measured_on_the_slot_clock() {
    let advance_slot_clock = |world: &World| {
        let slot = Slot::of_key(b"k");
        let view =
            View { map: Arc::new(Map::unknown()), me: Member::default(), leases: Arc::default() };
        let (idx, count) = (world.shards.shard_of(slot), world.shards.count());
        let mut shard = world.shards.write(idx);
        shard.enable_replication(
            Replicas::new(Arc::new(view), idx, count),
            Arc::default(),
            Arc::default(),
        );
        shard.set_clock_ahead(slot, world.now, 5_000_000);
    };
    let mut world = World::resp();
    advance_slot_clock(&world);
    let table = [
        ("SET k 1 PX 1000", OK),
        ("PTTL k", ":1000"),
        ("GETEX k PX 2000", "$1 1"),
        ("PTTL k", ":2000"),
        ("PEXPIRE k 3000", ":1"),
        ("PTTL k", ":3000"),
        ("PSETEX k 4000 v", OK),
        ("PTTL k", ":4000"),
        (&format!("EXPIREAT k {}", NOW_S + 2), ":1"),
        ("PTTL k", ":2000"),
        ("EXPIRETIME k", &format!(":{}", NOW_S + 2)),
        (&format!("EXPIREAT k {NOW_S}"), ":1"),
        ("GET k", NIL),
    ];
    check_in(&mut world, &table);
    let mut world = World::http();
    advance_slot_clock(&world);
    let mut send = |line: &str| {
        let body = if line.starts_with("PUT") { "1\r\n\r\n1" } else { "0\r\n\r\n" };
        let request = format!("{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {body}");
        world.run_batch(request.as_bytes());
        String::from_utf8_lossy(&world.batch.output().bytes).into_owned()
    };
    for line in ["PUT /v1/keys/k?ttl=3s", "POST /v1/keys/k:touch?ttl=3s"] {
        assert!(send(line).starts_with("HTTP/1.1 20"), "{line}");
        let read = send("GET /v1/keys/k");
        assert!(read.contains("; ttl=2\r\n"), "{line}: {read}");
    }
}

#[test]
fn keys_yields_on_a_large_database_only_with_the_isolation_slot() {
    let (mut world, count) = (World::resp(), 2 * CHUNK_COUNT as u64 + 1);
    for first in (0..count).step_by(500) {
        let sets = (first..count.min(first + 500)).map(|number| format!("SET k{number} v\r\n"));
        world.run_batch(sets.collect::<String>().as_bytes());
    }
    let reply_to = |world: &mut World, line: &str| {
        world.run_batch(line.as_bytes());
        let mut batches = 1;
        while world.batch.output().bytes.is_empty() {
            assert!(world.has_work() && batches < 10, "KEYS makes progress");
            world.run_batch(b"");
            batches += 1;
        }
        (batches, String::from_utf8_lossy(&world.batch.output().bytes).into_owned())
    };
    assert_eq!(reply_to(&mut world, "KEYS k77\r\n").0, 1);
    let per_slot = NamespaceRules { cross_slot: CrossSlotRule::Allow, ..NamespaceRules::default() };
    let namespaces = [(NamespaceId::DEFAULT, per_slot)].into();
    world.node.layouts().set(Rules { namespaces, ..Rules::default() });
    for _ in 0..2 {
        let (batches, reply) = reply_to(&mut world, "KEYS *\r\nGET k1\r\n");
        assert_eq!((batches, reply.matches("\r\nk").count() as u64), (3, count));
        assert!(reply.starts_with(&format!("*{count}\r\n$")) && reply.ends_with("\r\nv\r\n"));
    }
    assert_eq!(reply_to(&mut world, "KEYS k77\r\n"), (3, "*1\r\n$3\r\nk77\r\n".to_owned()));
    let (batches, reply) = reply_to(&mut world, "MULTI\r\nKEYS k77\r\nEXEC\r\n");
    assert_eq!((batches, reply.ends_with("*1\r\n*1\r\n$3\r\nk77\r\n")), (1, true), "{reply}");
}

#[test]
fn keys_and_scan_find_all_keys_in_sparse_slots() {
    let mut world = World::resp();
    let mut keys: Vec<String> = (0..50).map(|number| format!("key:{number}")).collect();
    keys.iter().for_each(|key| world.check(&format!("SET {key} v\r\n"), "+OK\r\n"));
    keys.sort_unstable();
    let elements = |world: &mut World, command: &str| -> Vec<String> {
        world.run_batch(command.as_bytes());
        let reply = String::from_utf8_lossy(&world.batch.output().bytes).into_owned();
        reply
            .split("\r\n")
            .filter(|element| !element.starts_with(['*', '$']))
            .map(str::to_owned)
            .collect()
    };
    let sorted_keys = |elements: &[String]| -> Vec<String> {
        let mut found: Vec<_> =
            elements.iter().filter(|element| element.starts_with("key:")).collect();
        found.sort_unstable();
        found.into_iter().cloned().collect()
    };
    assert_eq!(sorted_keys(&elements(&mut world, "KEYS *\r\n")), keys);
    let (mut found, mut cursor) = (Vec::new(), "0".to_owned());
    loop {
        let page = elements(&mut world, &format!("SCAN {cursor} COUNT 3\r\n"));
        found.extend(sorted_keys(&page));
        cursor.clone_from(&page[0]);
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(sorted_keys(&found), keys);
}

#[test]
fn pipeline_of_expensive_commands_yields() {
    let value = "v".repeat(60_000);
    for (request, reply) in [
        ("KEYS *\r\n", "*1\r\n$1\r\nk\r\n"),
        ("MULTI\r\nKEYS *\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*1\r\n*1\r\n$1\r\nk\r\n"),
        ("COPY k k2 REPLACE\r\nDEL k2\r\n", ":1\r\n:1\r\n"),
        ("SETRANGE k2 59999 v\r\nDEL k2\r\n", ":60000\r\n:1\r\n"),
    ] {
        let mut world = World::resp();
        world.check(&format!("SET k {value}\r\n"), "+OK\r\n");
        world.run_batch(request.repeat(1_000).as_bytes());
        let mut replied_len = 0;
        loop {
            let len = world.batch.output().bytes.len();
            assert!(len < 500 * reply.len(), "{len} bytes in one batch: {request}");
            replied_len += len;
            if !world.has_work() {
                break;
            }
            world.run_batch(b"");
        }
        assert_eq!(replied_len, 1_000 * reply.len(), "{request}");
    }
}
