//! Tests of exact command replies at a fixed time. The replies match Redis 7.2, except as listed in
//! docs/compatibility.md.

use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Replicas;
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;

use super::World;
use crate::commands::keyspace::KEYS_STEP;
use crate::shard::access::ShardLocks as _;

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
        world.turn(format!("{line}\r\n").as_bytes());
        let text = String::from_utf8_lossy(&world.turn.output().bytes).into_owned();
        let is_line = reply.starts_with(['+', '-']);
        let text = if is_line { text.trim_end().to_owned() } else { text.replace("\r\n", " ") };
        assert_eq!(text.trim_end(), *reply, "{line}");
    }
}

pub(super) const NIL: &str = "$-1";
pub(super) const OK: &str = "+OK";
pub(super) const SYNTAX: &str = "-ERR syntax error";
pub(super) const NO_INTEGER: &str = "-ERR value is not an integer or out of range";

#[test]
fn setex_and_setnx_set() {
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
fn a_key_that_is_not_watched_any_more_stops_no_transaction() {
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
fn settings_that_clients_and_frameworks_ask_for_are_told() {
    check(&[
        ("CONFIG GET databases", "*2 $9 databases $2 16"),
        ("CONFIG GET save", "*2 $4 save $0"),
        ("CONFIG GET appendonly", "*2 $10 appendonly $2 no"),
        ("CONFIG GET replica-read-only", "*2 $17 replica-read-only $3 yes"),
        ("CONFIG GET timeout", "*2 $7 timeout $1 0"),
    ]);
}

#[test]
fn set_has_ends_and_conditions() {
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
        ("SET a 1 EXAT x", NO_INTEGER),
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
fn a_key_is_deleted_if_it_equals() {
    check(&[
        ("SET a v", OK),
        ("DELIFEQ a other", ":0"),
        ("DELIFEQ a v", ":1"),
        ("DELIFEQ a v", ":0"),
        ("DELIFEQ a", "-ERR wrong number of arguments for 'delifeq' command"),
    ]);
}

#[test]
fn getex_reads_and_changes_the_end() {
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
fn the_words_of_a_command_are_checked_before_its_numbers() {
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
        ("GETEX none EX 0", NIL),
        ("GETEX none EX x", NIL),
        ("GETEX none EX", SYNTAX),
        ("GETEX none EX 0 bad", SYNTAX),
        ("GETEX none PERSIST EX 10", SYNTAX),
        ("GETEX a EX 10 PERSIST", SYNTAX),
        ("GETEX a EX 0", "-ERR invalid expire time in 'getex' command"),
        ("GETEX a EX x", NO_INTEGER),
        ("GETEX a EX 10 EX 30", "$1 2"),
        ("TTL a", ":30"),
        ("GETEX a PERSIST PERSIST", "$1 2"),
        ("TTL a", ":-1"),
        ("EXPIREAT a x NX XX", MIXED),
        ("PEXPIRE a x NX GT", MIXED),
        ("EXPIRE a x bad", "-ERR Unsupported option bad"),
        ("EXPIRE none x", NO_INTEGER),
        ("EXPIRE a 10 NX NX", ":1"),
        // COPY, MEMORY and CLIENT KILL instead validate each argument in order.
        ("CLIENT KILL ID x BAD", "-ERR client-id should be greater than 0"),
        ("CLIENT KILL ID 99 BAD", SYNTAX),
        ("MEMORY USAGE a SAMPLES x bad", NO_INTEGER),
        ("MEMORY USAGE a SAMPLES 1 bad", SYNTAX),
        ("COPY a b DB 16 bad", "-ERR DB index is out of range"),
        (
            "COPY a b DB 99999999999 bad",
            "-ERR value is out of range, value must between -2147483648 and 2147483647",
        ),
    ]);
}

#[test]
fn a_refused_exec_ends_the_transaction_and_other_refusals_break_it() {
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
fn several_keys_are_set_together_or_not_at_all() {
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
fn numbers_are_counted_down_and_in_fractions() {
    check(&[
        ("DECR n", ":-1"),
        ("DECRBY n 4", ":-5"),
        ("SET n -9223372036854775808", OK),
        ("DECR n", "-ERR increment or decrement would overflow"),
        ("DECRBY n -9223372036854775808", "-ERR decrement would overflow"),
        ("SET n x", OK),
        ("DECR n", NO_INTEGER),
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
fn ends_are_set_under_conditions_and_read() {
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
        ("EXPIRE a x", NO_INTEGER),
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
fn a_client_describes_itself() {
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
            ("CLIENT UNBLOCK x", NO_INTEGER),
            ("CLIENT UNBLOCK 1 FOO", "-ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
            ("CLIENT PAUSE 1 FOO", "-ERR CLIENT PAUSE mode must be WRITE or ALL"),
            ("CLIENT PAUSE x", "-ERR timeout is not an integer or out of range"),
            ("CLIENT PAUSE -1", "-ERR timeout is negative"),
            ("SELECT 2", OK),
        ],
    );
    world.turn(b"CLIENT INFO\r\n");
    let text = String::from_utf8_lossy(&world.turn.output().bytes).into_owned();
    for field in [
        "id=1 addr=a:1 laddr=b:2 ",
        " name=me age=0 idle=0 flags=eT db=2 ",
        " multi=-1 watch=0 ",
        " cmd=client|info user=default ",
        " resp=2 lib-name=lib lib-ver=1.2\n",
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
fn the_server_describes_itself() {
    let time = format!("*2 $10 {NOW_S} $1 0");
    check(&[
        ("TIME", time.as_str()),
        ("TIME x", "-ERR wrong number of arguments for 'time' command"),
        ("ROLE", "*3 $6 master :0 *0"),
        ("WAIT 0 0", ":0"),
        ("WAIT -1 300", ":0"),
        ("WAIT x 0", NO_INTEGER),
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
        ("COMMAND COUNT", ":74"),
        (
            "COMMAND INFO role",
            "*1 *10 $4 role :1 *4 +noscript +loading +stale +fast :0 :0 :0 \
             *3 +@admin +@dangerous +@fast *0 *0 *0",
        ),
        (
            "CONFIG GET maxmemory-*",
            "*8 $17 maxmemory-clients $1 0 $27 maxmemory-eviction-tenacity $2 10 \
             $16 maxmemory-policy $11 allkeys-lfu $17 maxmemory-samples $1 5",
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
            "CONFIG SET notify-keyspace-events Ex",
            "-ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - \
             can't set immutable config",
        ),
        ("CONFIG SET notify-keyspace-events \"\"", OK),
        ("CONFIG RESETSTAT x", "-ERR wrong number of arguments for 'config|resetstat' command"),
    ]);
    let mut world = World::resp();
    let commands = |world: &mut World| {
        world.turn(b"INFO stats\r\n");
        let text = String::from_utf8_lossy(&world.turn.output().bytes).into_owned();
        let line = text.lines().find_map(|line| line.strip_prefix("total_commands_processed:"));
        line.expect("INFO has the field").parse::<u64>().expect("the field is a number")
    };
    check_in(&mut world, &[("GET a", NIL), ("GET a", NIL), ("GET a", NIL)]);
    assert!(commands(&mut world) >= 3);
    check_in(&mut world, &[("CONFIG RESETSTAT", OK)]);
    assert!(commands(&mut world) <= 1);
}

#[test]
fn names_of_commands_are_an_array_in_either_version_of_the_protocol() {
    let mut world = World::resp();
    world.turn(b"HELLO 3\r\n");
    check_in(&mut world, &[("COMMAND LIST FILTERBY PATTERN config|r*", "*1 $16 config|resetstat")]);
}

#[test]
fn the_arguments_of_commands_are_described() {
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
        world.turn(format!("{line}\r\n").as_bytes());
        let text = String::from_utf8_lossy(&world.turn.output().bytes).replace("\r\n", " ");
        assert!(text.contains(part), "{part} is not in {text}");
    }
}

#[test]
fn info_has_what_exporters_read() {
    let mut world = World::resp();
    world.turn(b"INFO\r\n");
    let text = String::from_utf8_lossy(&world.turn.output().bytes).into_owned();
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
fn keys_have_notes_and_commands_categories_as_in_redis() {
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
        world.turn(format!("{line}\r\n").as_bytes());
        let text = String::from_utf8_lossy(&world.turn.output().bytes).into_owned();
        assert!(text.contains(part), "{part} is not in {text}");
    }
}

#[test]
fn a_key_over_the_limit_is_refused_by_reads_too() {
    let mut world = World::resp();
    let (long, longest) = ("k".repeat(65_536), "k".repeat(65_535));
    let refused = "-ERR key of 65536 bytes exceeds the limit of 65535 bytes\r\n";
    for words in [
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
        let mut command = format!("*{}\r\n", words.len());
        for word in words {
            command.extend([&format!("${}\r\n", word.len()), *word, "\r\n"]);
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
fn a_time_to_live_counts_from_the_clock_of_the_slot() {
    let ahead = |world: &World| {
        let slot = Slot::of_key(b"k");
        let view =
            View { map: Arc::new(Map::unknown()), me: Member::default(), leases: Arc::default() };
        let (idx, count) = (world.cells.shard_of(slot), world.cells.count());
        let mut cell = world.cells.write(idx);
        cell.copy(Replicas::new(Arc::new(view), idx, count), Arc::default());
        cell.put_ahead(slot, world.now, 5_000_000);
    };
    let mut world = World::resp();
    ahead(&world);
    let table = [
        ("SET k 1 PX 1000", OK),
        ("PTTL k", ":1000"),
        ("GETEX k PX 2000", "$1 1"),
        ("PTTL k", ":2000"),
        ("PEXPIRE k 3000", ":1"),
        ("PTTL k", ":3000"),
        ("PSETEX k 4000 v", OK),
        ("PTTL k", ":4000"),
        (&format!("EXPIREAT k {}", NOW_S + 4), ":1"),
        ("GET k", NIL),
    ];
    check_in(&mut world, &table);
    let mut world = World::http();
    ahead(&world);
    let mut ask = |line: &str| {
        let request = format!("{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n1");
        world.turn(request.as_bytes());
        String::from_utf8_lossy(&world.turn.output().bytes).into_owned()
    };
    for line in ["PUT /v1/keys/k?ttl=3s", "POST /v1/keys/k:touch?ttl=3s"] {
        assert!(ask(line).starts_with("HTTP/1.1 20"), "{line}");
        let read = ask("GET /v1/keys/k");
        assert!(read.contains("max-age=2\r\n"), "{line}: {read}");
    }
}

#[test]
fn keys_of_many_entries_leaves_others_their_turns() {
    let (mut world, count) = (World::resp(), 2 * KEYS_STEP + 1);
    for first in (0..count).step_by(500) {
        let sets = (first..count.min(first + 500)).map(|number| format!("SET k{number} v\r\n"));
        world.turn(sets.collect::<String>().as_bytes());
    }
    let answer_of = |world: &mut World, line: &str| {
        world.turn(line.as_bytes());
        let mut turns = 1;
        while world.turn.output().bytes.is_empty() {
            assert!(world.one.0.has_work() && turns < 10, "KEYS makes progress");
            world.turn(b"");
            turns += 1;
        }
        (turns, String::from_utf8_lossy(&world.turn.output().bytes).into_owned())
    };
    for _ in 0..2 {
        let (turns, answer) = answer_of(&mut world, "KEYS *\r\nGET k1\r\n");
        assert_eq!((turns, answer.matches("\r\nk").count() as u64), (3, count));
        assert!(answer.starts_with(&format!("*{count}\r\n$")) && answer.ends_with("\r\nv\r\n"));
    }
    assert_eq!(answer_of(&mut world, "KEYS k77\r\n"), (3, "*1\r\n$3\r\nk77\r\n".to_owned()));
    let (turns, answer) = answer_of(&mut world, "MULTI\r\nKEYS k77\r\nEXEC\r\n");
    assert_eq!((turns, answer.ends_with("*1\r\n*1\r\n$3\r\nk77\r\n")), (1, true), "{answer}");
}

#[test]
fn few_keys_are_all_found_among_many_slots() {
    let mut world = World::resp();
    let mut keys: Vec<String> = (0..50).map(|number| format!("key:{number}")).collect();
    keys.iter().for_each(|key| world.check(&format!("SET {key} v\r\n"), "+OK\r\n"));
    keys.sort_unstable();
    let words = |world: &mut World, command: &str| -> Vec<String> {
        world.turn(command.as_bytes());
        let answer = String::from_utf8_lossy(&world.turn.output().bytes).into_owned();
        answer
            .split("\r\n")
            .filter(|word| !word.starts_with(['*', '$']))
            .map(str::to_owned)
            .collect()
    };
    let of = |words: &[String]| -> Vec<String> {
        let mut found: Vec<_> = words.iter().filter(|word| word.starts_with("key:")).collect();
        found.sort_unstable();
        found.into_iter().cloned().collect()
    };
    assert_eq!(of(&words(&mut world, "KEYS *\r\n")), keys);
    let (mut found, mut cursor) = (Vec::new(), "0".to_owned());
    loop {
        let page = words(&mut world, &format!("SCAN {cursor} COUNT 3\r\n"));
        found.extend(of(&page));
        cursor.clone_from(&page[0]);
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(of(&found), keys);
}

#[test]
fn a_connection_with_many_long_requests_leaves_others_their_turn() {
    let value = "v".repeat(60_000);
    for (request, answer) in [
        ("KEYS *\r\n", "*1\r\n$1\r\nk\r\n"),
        ("MULTI\r\nKEYS *\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*1\r\n*1\r\n$1\r\nk\r\n"),
        ("COPY k k2 REPLACE\r\nDEL k2\r\n", ":1\r\n:1\r\n"),
        ("SETRANGE k 0 v\r\n", ":60000\r\n"),
    ] {
        let mut world = World::resp();
        world.check(&format!("SET k {value}\r\n"), "+OK\r\n");
        world.turn(request.repeat(1_000).as_bytes());
        let mut answered = 0;
        loop {
            let len = world.turn.output().bytes.len();
            assert!(len < 500 * answer.len(), "{len} bytes in one batch: {request}");
            answered += len;
            if !world.one.0.has_work() {
                break;
            }
            world.turn(b"");
        }
        assert_eq!(answered, 1_000 * answer.len(), "{request}");
    }
}
