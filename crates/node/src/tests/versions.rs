//! Tests of the exact replies of the versioned commands. Versions start at the time of the
//! [`World`], in microseconds.

use ringhold_types::time::Duration;

use super::World;
use super::commands::{NIL, NOT_INTEGER, OK, SYNTAX, check, check_in};
use crate::session::Session;

const STALE: &str = "-ERR update version is stale";
const INVALID_VERSION: &str = "-ERR version is not an integer or out of range";

#[test]
fn exset_and_excad_require_a_matching_version() {
    check(&[
        ("EXGET a", NIL),
        ("EXSET a v", OK),
        ("EXGET a", "*2 $1 v :1800000000000000"),
        ("EXSET a w VER 1800000000000000 WITHVERSION", ":1800000000000001"),
        ("EXSET a x VER 1800000000000000", STALE),
        ("EXSET a x XX VER 1800000000000000 WITHVERSION", STALE),
        ("EXSET a x VER 0", STALE),
        ("EXGET a", "*2 $1 w :1800000000000001"),
        ("SET a plain", OK),
        ("EXGET a", "*2 $5 plain :1800000000000002"),
        ("EXCAD a 1800000000000001", ":0"),
        ("EXCAD a 1800000000000002", ":1"),
        ("EXCAD a 1800000000000002", ":-1"),
        // A missing key has no version, so `VER` is ignored.
        ("EXSET a v XX VER 1800000000000002", NIL),
        ("EXSET a v VER 7", OK),
        ("EXSET a w NX", NIL),
        ("EXSET a w XX", OK),
        ("GET a", "$1 w"),
    ]);
}

#[test]
fn keepmeta_keeps_the_ttl_and_takes_no_other() {
    check(&[
        ("EXSET a v EX 100", OK),
        ("EXSET a w VER 0 KEEPMETA", STALE),
        ("EXSET a w VER 1800000000000000 KEEPMETA", OK),
        ("TTL a", ":100"),
        ("EXSET a x KEEPMETA EX 5", "-ERR syntax error"),
        ("EXINCRBY n 1 KEEPMETA", "-ERR syntax error"),
        ("EXSET b x XX KEEPMETA", NIL),
        ("GET a", "$1 w"),
    ]);
}

#[test]
fn version_checks_see_earlier_writes_in_a_transaction() {
    check(&[
        ("EXSET a v", OK),
        ("MULTI", OK),
        ("EXSET a w VER 1800000000000000 WITHVERSION", "+QUEUED"),
        ("EXGET a", "+QUEUED"),
        ("EXSET a x VER 1800000000000000", "+QUEUED"),
        ("EXINCRBY n 2 DEF 5", "+QUEUED"),
        ("EXCAD a 1800000000000001", "+QUEUED"),
        (
            "EXEC",
            "*5 :1800000000000001 *2 $1 w :1800000000000001 -ERR update version is stale :5 :1",
        ),
    ]);
}

#[test]
fn exget_reports_the_ttl_set_by_exset() {
    let mut world = World::resp();
    check_in(
        &mut world,
        &[
            ("EXSET a v", OK),
            ("EXGET a WITHTTL", "*3 $1 v :1800000000000000 $-1"),
            ("EXSET a v PX 1500", OK),
            ("EXGET a WITHTTL", "*3 $1 v :1800000000000001 :1500"),
            ("EXSET a w KEEPTTL", OK),
            ("EXGET a withttl", "*3 $1 w :1800000000000002 :1500"),
            ("EXSET a w EX 2 STALEFOR 3000", OK),
            ("EXGET a WITHTTL", "*3 $1 w :1800000000000003 :2000"),
            ("PTTL a", ":5000"),
            // The hard deadline is clamped to the maximum.
            ("EXSET b v PX 9000000000000000 STALEFOR 9223372036854775807", OK),
            ("EXGET b WITHTTL", "*3 $1 v :1800000000000000 :9000000000000000"),
            ("PEXPIRETIME b", ":9223372036854775807"),
        ],
    );
    let advance = |world: &mut World, millis| {
        world.now.instant = world.now.instant.after(Duration::from_millis(millis));
        world.now.unix_micros += millis * 1000;
    };
    advance(&mut world, 2500);
    check_in(&mut world, &[("EXGET a WITHTTL", "*3 $1 w :1800000000000003 :-500")]);
    advance(&mut world, 2500);
    check_in(&mut world, &[("EXGET a WITHTTL", NIL)]);
}

#[test]
fn deadline_after_2059_is_kept_exactly() {
    check_in(
        &mut World::resp(),
        &[
            ("SET a v EX 3153600000", OK),
            ("TTL a", ":3153600000"),
            ("SET a w EX 10", OK),
            ("PEXPIREAT a 253402300799999", ":1"),
            ("APPEND a x", ":2"),
            ("RENAME a b", OK),
            ("PEXPIRETIME b", ":253402300799999"),
            ("PEXPIREAT b 9223372036854775807", ":1"),
            ("EXPIRETIME b", ":9223372036854776"),
            ("PERSIST b", ":1"),
            ("TTL b", ":-1"),
            ("GET b", "$2 wx"),
            ("HSET h f v", ":1"),
            ("HPEXPIREAT h 253402300799999 FIELDS 1 f", "*1 :1"),
            ("HPEXPIRETIME h FIELDS 1 f", "*1 :253402300799999"),
        ],
    );
}

#[test]
fn write_with_a_past_deadline_succeeds_and_expires() {
    check(&[
        ("EXSET a v PXAT 1", OK),
        ("EXGET a", NIL),
        ("EXSET a v", OK),
        ("EXSET a w EXAT 1 STALEFOR 1", OK),
        ("EXGET a", NIL),
        ("EXINCRBY n 1 PXAT 1", ":1"),
        ("EXINCRBY n 2", ":2"),
        ("EXINCRBY n 1 EXAT 1", ":3"),
        ("EXISTS n", ":0"),
    ]);
}

#[test]
fn exincrby_honors_initial_value_and_ttl_options() {
    check(&[
        ("EXINCRBY n 5", ":5"),
        ("EXINCRBY n -7 WITHVERSION", "*2 :-2 :1800000000000001"),
        ("EXINCRBY n 1 VER 1", STALE),
        ("EXINCRBY n 1 NX", NIL),
        ("EXINCRBY none 1 XX", NIL),
        ("EXINCRBY n 1 DEF 40 KEEPTTL", ":-1"),
        ("EXINCRBY m 1 DEF 40 PX 1000 KEEPTTL", ":40"),
        ("PTTL m", ":1000"),
        ("EXINCRBY m 1 DEF 40 PX 9000 KEEPTTL", ":41"),
        ("PTTL m", ":1000"),
        ("EXINCRBY m 1 PX 9000", ":42"),
        ("PTTL m", ":9000"),
        ("EXINCRBY m 1", ":43"),
        ("PTTL m", ":-1"),
        ("EXINCRBY m 9223372036854775807", "-ERR increment or decrement would overflow"),
        ("SET m x", OK),
        ("EXINCRBY m 1", NOT_INTEGER),
    ]);
}

#[test]
fn invalid_arguments_are_rejected() {
    const INVALID: &str = "-ERR invalid expire time in 'exset' command";
    check(&[
        ("EXGET", "-ERR wrong number of arguments for 'exget' command"),
        ("EXGET a WITHFLAGS", SYNTAX),
        ("EXGET a WITHTTL WITHTTL", SYNTAX),
        ("EXSET a v NX XX", SYNTAX),
        ("EXSET a v VER", SYNTAX),
        ("EXSET a v VER 1 VER 1", SYNTAX),
        ("EXSET a v VER x", INVALID_VERSION),
        ("EXSET a v VER -1", INVALID_VERSION),
        ("EXSET a v VER 72057594037927936", INVALID_VERSION),
        ("EXSET a v ABS 1", SYNTAX),
        ("EXSET a v FLAGS 1", SYNTAX),
        ("EXSET a v DEF 1", SYNTAX),
        ("EXSET a v EX 1 PX 1", SYNTAX),
        ("EXSET a v EX 1 KEEPTTL", SYNTAX),
        ("EXSET a v KEEPTTL STALEFOR 1", SYNTAX),
        ("EXSET a v PX 0", INVALID),
        ("EXSET a v PX 1 STALEFOR 0", INVALID),
        ("EXSET a v STALEFOR 1", "-ERR STALEFOR needs a time to live: add EX or PX"),
        ("EXCAD a x", INVALID_VERSION),
        ("EXINCRBY a x", NOT_INTEGER),
        ("EXINCRBY a 1 DEF x", NOT_INTEGER),
        ("EXINCRBY a 1 STALEFOR 1", SYNTAX),
        ("EXINCRBY a 1 MAX 1", SYNTAX),
        ("EXISTS a", ":0"),
    ]);
}

#[test]
fn exget_reads_a_negative_cache_entry_as_null() {
    let mut world = World::http();
    let absent = "PUT /v1/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\
        Content-Type: application/vnd.ringhold.absent\r\n\r\n";
    world.run_batch(absent.as_bytes());
    world.run_batch(absent.replace("absent", "other").replace("/a ", "/b ").as_bytes());
    let resp = World::resp().one.0;
    drop::<Session>(std::mem::replace(&mut world.one.0, resp));
    check_in(
        &mut world,
        &[("GET a", "$0"), ("EXGET a", NIL), ("EXGET b", "*2 $0  :1800000000000000")],
    );
}
