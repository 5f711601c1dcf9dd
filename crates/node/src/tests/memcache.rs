//! The memcached protocol on one node. `tests/differential` compares the ordinary replies with
//! those of memcached, so these tests cover the rest.

use std::sync::Arc;

use ringhold_request::error::Fault;
use ringhold_request::output::Output;
use ringhold_shard::client_registry::ClientEntry;

use super::access::users_of;
use super::{World, send_all};
use crate::commands::write_fault;
use crate::connection::Disposition;
use crate::dispatch::forwarded::copy_output;
use crate::session::Session;
use crate::state::DisabledCommands;

fn connect(is_password_required: bool) -> World {
    World::new(|now| {
        let record = ClientEntry::new(1, "a:1".into(), "b:2".into(), now.unix());
        Session::memcache(Arc::new(record), is_password_required)
    })
}

fn set_users(world: &World, text: &str) {
    world.node.users.change_local(&world.node.namespaces, |known| *known = users_of(text).local());
}

fn send(world: &mut World, mut bytes: &[u8]) -> Vec<u8> {
    let mut replies = Vec::new();
    while world.has_work() || !bytes.is_empty() {
        let len_max = if world.has_work() { 0 } else { bytes.len().min(10_000) };
        world.batch.begin();
        let len = len_max.min(world.batch.read_buffer(&mut world.one.0).len());
        world.run_batch(&bytes[..len]);
        bytes = &bytes[len..];
        copy_output(world.batch.output(), world.batch.output_of(0), &mut replies);
    }
    replies
}

/// Sends `lines` and returns the reply. `; ` stands for a line break in both.
fn run(world: &mut World, lines: &str) -> String {
    let reply = send(world, format!("{lines}; ").replace("; ", "\r\n").as_bytes());
    String::from_utf8_lossy(&reply).trim_end().replace("\r\n", "; ")
}

/// Compares the reply line by line. `…` stands for the rest of a line.
#[track_caller]
fn check(world: &mut World, lines: &str, expected: &str) {
    let reply = run(world, lines);
    let is_match = |(line, expected): (&str, &str)| {
        expected.strip_suffix('…').map_or(line == expected, |start| line.starts_with(start))
    };
    assert_eq!(reply.split("; ").count(), expected.split("; ").count(), "{reply:.500}");
    assert!(reply.split("; ").zip(expected.split("; ")).all(is_match), "{reply:.500}");
}

#[track_caller]
fn check_resp(world: &mut World, lines: &str, expected: &str) {
    let session = std::mem::replace(&mut world.one, World::resp().one);
    check(world, lines, expected);
    world.one = session;
}

fn cas_of(world: &mut World, line: &str) -> String {
    run(world, line).split(' ').find_map(|flag| flag.strip_prefix('c')).unwrap().to_owned()
}

/// Sends a binary request without extras, and returns the status of its reply.
fn binary_status(world: &mut World, opcode: u8, key: &str, value: &str) -> u8 {
    let mut header = [0; 24];
    (header[0], header[1], header[15]) = (0x80, opcode, 42);
    [header[3], header[11]] = [key.len(), key.len() + value.len()].map(|it| it.try_into().unwrap());
    let reply = send(world, &[&header, key.as_bytes(), value.as_bytes()].concat());
    assert_eq!((reply[0], reply[1], reply[15]), (0x81, opcode, 42));
    assert_eq!(reply.len(), 24 + usize::from(reply[11]));
    reply[7]
}

#[test]
fn keys_and_ttls_are_shared_with_resp() {
    let world = &mut connect(false);
    check(world, "set a 7 10 1; 1; set b 0 1800000020 1; 2", "STORED; STORED");
    check_resp(world, "GET a; TTL a; TTL b; SET c 3 PX 1500", "$1; 1; :10; :20; +OK");
    check(world, "incr a 1; mg a f t; mg c f t; me b", "2; HD f7 t10; HD f0 t2; ME b exp=20 cas=…");
    world.now.unix_micros += 10_000_000;
    check(world, "get a b c; add a 0 0 0; ", "VALUE b 0 1; 2; END; STORED");
}

#[test]
fn client_flags_survive_edits_over_resp_but_not_replacement() {
    let world = &mut connect(false);
    let streamed = format!("*3; $6; APPEND; $1; k; $300000; {}", "v".repeat(300_000));
    for (command, reply, flags) in [
        ("INCR k", ":11", 7),
        ("INCRBYFLOAT k 0.5", "$4; 10.5", 7),
        ("APPEND k 0", ":3", 7),
        (&streamed, ":300002", 7),
        ("SETRANGE k 0 2", ":2", 7),
        ("SETRANGE k 99999 2", ":100000", 7),
        ("SETBIT k 99 1", ":0", 7),
        ("BITOP NOT k k", ":2", 0),
        ("SET k 1 KEEPTTL", "+OK", 0),
    ] {
        check(world, "ms k 2 F7; 10", "HD");
        check_resp(world, command, reply);
        assert_eq!(run(world, "mg k f"), format!("HD f{flags}"), "{command:.30}");
    }
    let empty_sketch = [&b"ms k 18 F7\r\nHYLL\x01"[..], &[0; 11], b"\x7F\xFF\r\n"].concat();
    assert_eq!(send(world, &empty_sketch), b"HD\r\n");
    check_resp(world, "PFADD k a; PFMERGE k other", ":1; +OK");
    check(world, "mg k f", "HD f7");
}

#[test]
fn other_types_fail_reads_but_can_be_replaced() {
    let (world, error) = (&mut connect(false), "CLIENT_ERROR WRONGTYPE…");
    check_resp(world, "SADD s m; SET a 1", ":1; +OK");
    for lines in ["get s", "gat 1 s", "incr s 1", "append s 0 0 1; v", "md s I", "mg s N9", "me s"]
    {
        check(world, lines, error);
    }
    check(world, "get a s a; get x y", &format!("VALUE a 0 1; 1; {error}; END"));
    check(world, "incr s 1 noreply; add s 0 0 1; v; ms s 1; v; mg s s", "NOT_STORED; HD; HD s1");
}

#[test]
fn long_list_of_keys_resumes_in_the_middle_of_its_line() {
    let (world, value) = (&mut connect(false), "v".repeat(3000));
    let cas = cas_of(world, &format!("ms key 3000 c; {value}"));
    let expected = format!("VALUE key 0 3000 {cas}; {value}; ").repeat(1500) + "END; MN";
    check(world, &format!("gets{}; mn", " key none".repeat(1500)), &expected);
}

#[test]
fn large_value_is_charged_while_it_arrives() {
    let (world, value) = (&mut connect(false), "v".repeat(300_000));
    send_all(world, format!("set k 5 0 300000\r\n{value}").as_bytes());
    assert!(world.node.buffer_budget.bytes() > 200_000);
    let expected = format!("STORED; STORED; VALUE k 5 300001; <{value}; END");
    check(world, "; prepend k 0 0 1; <; get k", &expected);
    assert_eq!(world.node.buffer_budget.bytes(), 0);
}

#[test]
fn oversized_value_is_discarded_and_only_a_set_removes_the_old_one() {
    let (world, error) = (&mut connect(false), "SERVER_ERROR object too large for cache");
    let len = world.node.geometry.value_len_max;
    let value = "v".repeat(len);
    check(world, &format!("ms k 1; v; append k 0 0 {len}; {value}"), &format!("HD; {error}"));
    check(world, &format!("ms k {} MR; {value}", len + 3), error);
    assert_eq!(world.node.buffer_budget.bytes(), 0);
    check(world, "v; mg k s", "HD s1");
    set_users(world, "user default on nopass role=read-only");
    check(world, &format!("ms k {}; {value}v; mg k", len + 1), &format!("{error}; HD"));
    set_users(world, "user default on nopass ~* +get +set");
    check(world, &format!("ms k {}; {value}v; mg k", len + 1), &format!("{error}; EN"));
}

#[test]
fn one_client_wins_a_missing_key_and_fills_it_with_its_cas() {
    let world = &mut connect(false);
    check(world, "mg k N10 t v; mg k N10; mg k; get k", "VA 0 t10 W; ; HD Z; EN; END");
    let expired = cas_of(world, "mg k N10 c");
    world.now.unix_micros += 10_000_000;
    let cas = cas_of(world, "mg k N10 c");
    check(world, &format!("ms k 1 C{expired}; a; ms k 1 C{cas}; b; mg k N10"), "NF; HD; HD");
}

#[test]
fn write_or_delete_outdates_a_fill() {
    let world = &mut connect(false);
    let [a, b, c] = ["a", "b", "c"].map(|key| cas_of(world, &format!("mg {key} N10 c")));
    check_resp(world, "SET a new; DEL b", "+OK; :0");
    check(world, &format!("ms a 1 C{a}; v; ms b 1 C{b}; v"), "EX; NF");
    check(world, &format!("md c C1; mg c N10; md c C{c}; mg c N10"), "EX; HD Z; HD; HD W");
}

#[test]
fn refresh_passes_to_another_client_if_the_winner_fails() {
    let world = &mut connect(false);
    check(world, "ms k 1 F3; v; md k I; mg k f; mg k T99", "HD; HD; HD f3 X W; HD Z X");
    world.now.unix_micros += 30_000_000;
    check(world, "get k; mg k; ms k 1; w; mg k", "VALUE k 3 1; v; END; HD X W; HD; HD");
}

#[test]
fn text_client_logs_in_and_gets_its_permissions() {
    let world = &mut connect(true).with_single_db1();
    set_users(world, "user u on >secret +get +set ~a* %R~r bind=db1");
    for lines in
        ["get a", "get a b", "flush_all", "stats", "stats reset", "ms a 1; v", "set a 0 0 1; v"]
    {
        check(world, lines, "CLIENT_ERROR NOAUTH…");
    }
    check(world, "set x 0 0 7; u wrong", "CLIENT_ERROR WRONGPASS…");
    let lines = format!("set x 0 0 8; u secret; ms a 5000; {}; mg a s; mg r", "v".repeat(5000));
    check(world, &lines, "STORED; HD; HD s5000; EN");
    let writes = ["ms r 1; v", "mg r N1", "gat 1 a", "delete a", "incr a 1", "flush_all"];
    for lines in
        ["get b", "get r b r", "mg aw== b", "stats", "stats reset"].into_iter().chain(writes)
    {
        check(world, lines, "CLIENT_ERROR NOPERM…");
    }
    set_users(world, "user default on nopass +@all ~*");
    check_resp(world, "DBSIZE; SELECT 1; STRLEN a; DBSIZE", ":0; +OK; :5000; :1");
    check(world, "get a", "");
    assert_eq!(world.one.0.state.disposition, Disposition::Close, "the user was deleted");
}

#[test]
fn binary_client_logs_in_with_sasl_plain() {
    let world = &mut connect(true);
    set_users(world, "user u on >secret +get ~a");
    for (opcode, key, value, status) in [
        (0x09, "a", "", 0x20),
        (0x20, "", "", 0),
        (0x21, "CRAM-MD5", "\0u\0secret", 0x20),
        (0x21, "PLAIN", "\0u\0wrong", 0x20),
        (0x21, "PLAIN", "\0u\0secret", 0),
        (0x00, "a", "", 0x01),
        (0x09, "b", "", 0x20),
        (0x18, "", "", 0x20),
    ] {
        assert_eq!(binary_status(world, opcode, key, value), status, "{opcode} {key}");
    }
}

#[test]
fn disabled_commands_refuse_requests() {
    let world = &mut connect(false);
    world.node.disabled_commands = DisabledCommands::of(&["flushdb".into(), "set".into()]).unwrap();
    check(
        world,
        "flush_all; ms k 1; v; mg k",
        "SERVER_ERROR disabled…; SERVER_ERROR disabled…; EN",
    );
}

#[test]
fn only_faults_without_an_effect_are_temporary_failures() {
    let world = &mut connect(false);
    assert_eq!(binary_status(world, 0x0A, "", ""), 0);
    for (fault, status) in [(Fault::NotServed, 0x86), (Fault::Down, 0x86), (Fault::InDoubt, 0x84)] {
        let mut out = Output::default();
        write_fault(fault, &mut out);
        world.one.0.translate_last_error(0, &mut out);
        assert_eq!(out.bytes[7], status);
    }
}

#[test]
fn client_pause_holds_writes() {
    let world = &mut connect(false);
    check_resp(world, "CLIENT PAUSE 10000 WRITE", "+OK");
    check(world, "mg k; ms k 1; v", "EN");
    check_resp(world, "CLIENT UNPAUSE", "+OK");
    check(world, "mg k s", "HD; HD s1");
}

#[test]
fn stats_count_keys_and_requests() {
    let stats = run(&mut connect(false), "ms a 1; v; get a b c; stats");
    for stat in ["cmd_get 3", "get_hits 1", "get_misses 2", "cmd_set 1", "curr_items 1"] {
        assert!(stats.contains(&format!("STAT {stat};")), "{stat}: {stats}");
    }
}

#[test]
fn stats_reset_zeroes_the_counters() {
    let world = &mut connect(false);
    check(world, "get a b; stats reset; get a", "END; RESET; END");
    assert!(run(world, "stats").contains("STAT get_misses 1;"));
    assert_eq!(binary_status(&mut connect(false), 0x10, "reset", ""), 0);
}

#[test]
fn unknown_group_of_stats_is_an_unknown_command() {
    check(&mut connect(false), "stats none; lru_crawler enable", "ERROR; ERROR");
}

#[test]
fn list_of_keys_needs_permissions_and_omits_what_the_user_may_not_read() {
    let world = &mut connect(false);
    check(world, "set shop:1 0 0 2; ab; set billing:1 0 0 1; c", "STORED; STORED");
    set_users(world, "user default on nopass ~shop:* +@all");
    assert_eq!(run(world, "stats cachedump 1 0"), "ITEM shop:1 [2 b; 0 s]; END");
    for rule in ["-scan", "-ttl"] {
        set_users(world, &format!("user default on nopass ~* +@all {rule}"));
        check(world, "stats cachedump 1 0", "CLIENT_ERROR NOPERM…");
        check(world, "lru_crawler metadump all", "CLIENT_ERROR NOPERM…");
    }
}
