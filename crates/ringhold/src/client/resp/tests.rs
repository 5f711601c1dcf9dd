//! Byte-level tests of RESP request encoding and reply decoding.

use std::time::Duration;

use super::*;
use crate::client::request::Words;
use crate::client::response::More;

const SECOND: Duration = Duration::from_secs(1);

const PUT: Put<'static> = Put {
    value: b"v",
    ttl: None,
    stale_for: None,
    condition: Condition::Always,
    is_version_wanted: false,
    fields: "",
};

fn written(ask: Ask<'_>) -> String {
    let mut out = Vec::new();
    encode(&Request::on(KEYS, b"k", ask), &mut out);
    // Skip the length lines between the arguments.
    let text = String::from_utf8(out).expect("the command is UTF-8");
    text.lines().skip(2).step_by(2).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_request_takes_the_plainest_command_that_has_words_for_it() {
    let add = |by, initial, ttl| Ask::Add { by, initial, ttl };
    let version = Condition::Version(Version(7));
    for (ask, expected) in [
        (Ask::Value, "GET k"),
        (Ask::Entry, "EXGET k WITHTTL"),
        (Ask::Put(PUT), "SET k v"),
        (Ask::Put(Put { ttl: Some(SECOND), ..PUT }), "SET k v PX 1000"),
        (Ask::Put(Put { condition: Condition::Absent, ..PUT }), "SET k v NX"),
        (Ask::Put(Put { is_version_wanted: true, ..PUT }), "EXSET k v WITHVERSION"),
        (Ask::Put(Put { condition: version, ..PUT }), "EXSET k v XX VER 7"),
        (
            Ask::Put(Put {
                ttl: Some(Duration::from_nanos(1)),
                stale_for: Some(SECOND),
                condition: version,
                is_version_wanted: true,
                ..PUT
            }),
            "EXSET k v XX VER 7 PX 1 STALEFOR 1000 WITHVERSION",
        ),
        (Ask::Delete, "DEL k"),
        (Ask::DeleteVersion(Version(7)), "EXCAD k 7"),
        (add(-2, 0, None), "INCRBY k -2"),
        (add(-2, 10, None), "EXINCRBY k -2 DEF 8 KEEPTTL"),
        (add(1, 0, Some(SECOND)), "EXINCRBY k 1 DEF 1 PX 1000 KEEPTTL"),
        (Ask::Touch(SECOND), "PEXPIRE k 1000"),
        (Ask::Append(b"more"), "APPEND k more"),
    ] {
        assert_eq!(written(ask), expected);
    }
}

#[test]
fn what_only_http_knows_or_refuses_goes_there() {
    let forever = Some(TTL_MAX + SECOND);
    for (path, key, ask) in [
        ("/v1/ns/db1/keys/", "k", Ask::Value),
        (KEYS, "", Ask::Value),
        (KEYS, "k", Ask::Other(Words::of("POST"))),
        (KEYS, "k", Ask::Put(Put { fields: "content-type: text/plain\r\n", ..PUT })),
        (KEYS, "k", Ask::Put(Put { ttl: forever, ..PUT })),
        (KEYS, "k", Ask::Add { by: 1, initial: i64::MAX, ttl: None }),
    ] {
        assert!(!can_say(&Request::on(path, key.as_bytes(), ask)), "{ask:?}");
    }
    assert!(can_say(&Request::on(KEYS, b"k", Ask::Value)));
}

/// Decodes `bytes`, delivered `piece` bytes at a time, and formats the response. Returns `None` if
/// the reply is invalid.
fn heard(bytes: &[u8], kind: Kind, piece: usize) -> Option<String> {
    let (mut ear, mut end) = (RespDecoder::new(false), 0);
    while end < bytes.len() {
        end = bytes.len().min(end + piece);
        match ear.hear(&bytes[..end], Some(kind)) {
            Ok((used, Some(Said { answer, is_last }))) => {
                assert_eq!((used, end), (bytes.len(), bytes.len()));
                let Answer { status, version, absence, body, more, .. } = answer;
                let More { ttl_s, code, .. } = *more.unwrap_or_default();
                let body = String::from_utf8_lossy(&body).into_owned();
                let version = version.map_or(0, |Version(version)| version);
                return Some(format!(
                    "{status} {version} {ttl_s:?} {absence:?} {code} {body} {is_last}"
                ));
            }
            Ok((used, None)) => assert_eq!(used, 0),
            Err(_) => return None,
        }
    }
    None
}

#[test]
fn an_answer_has_the_status_of_http_however_it_is_split() {
    for (kind, bytes, expected) in [
        (Kind::Value, "$1\r\nv\r\n", "200 0 None No  v false"),
        (Kind::Value, "$0\r\n\r\n", "200 0 None Unclear   false"),
        (Kind::Value, "$-1\r\n", "404 0 None No no-such-key  false"),
        (Kind::Entry, "*3\r\n$1\r\nv\r\n:7\r\n$-1\r\n", "200 7 None No  v false"),
        (Kind::Entry, "*3\r\n$1\r\nv\r\n:7\r\n:1500\r\n", "200 7 Some(1) No  v false"),
        (Kind::Entry, "*3\r\n$0\r\n\r\n:7\r\n:0\r\n", "200 7 Some(-1) No   false"),
        (Kind::Put, "+OK\r\n", "204 0 None No   false"),
        (Kind::Put, ":7\r\n", "204 7 None No   false"),
        (Kind::Put, "$-1\r\n", "412 0 None No precondition-failed  false"),
        (Kind::Add, ":-12\r\n", "200 0 None No  -12 false"),
        (Kind::Delete, ":0\r\n", "404 0 None No no-such-key  false"),
        (Kind::DeleteVersion, ":-1\r\n", "412 0 None No precondition-failed  false"),
        (Kind::Append, ":0\r\n", "204 0 None No   false"),
        (Kind::Put, "-INDOUBT why\r\n", "504 0 None No in-doubt why false"),
        (
            Kind::Put,
            "-ERR max number of clients reached\r\n",
            "503 0 None No too-many-connections max number of clients reached true",
        ),
    ] {
        for piece in 1..=bytes.len() {
            assert_eq!(
                heard(bytes.as_bytes(), kind, piece).as_deref(),
                Some(expected),
                "{bytes:?}"
            );
        }
    }
}

#[test]
fn what_no_node_says_ends_the_connection() {
    for (kind, bytes) in [
        (Kind::Value, ":1\r\n"),
        (Kind::Value, "*1\r\n$1\r\nv\r\n"),
        (Kind::Value, "HTTP/1.1 400 \r\n"),
        (Kind::Value, "$999999999999\r\n"),
        (Kind::Entry, "*2\r\n$1\r\nv\r\n:7\r\n"),
        (Kind::Entry, "*3\r\n$1\r\nv\r\n:-7\r\n$-1\r\n"),
        (Kind::Entry, "*4\r\n"),
        (Kind::Put, ":-1\r\n"),
        (Kind::Add, "$1\r\n1\r\n"),
    ] {
        assert_eq!(heard(bytes.as_bytes(), kind, bytes.len()), None, "{bytes:?}");
    }
    let least = format!("*3\r\n$1\r\nv\r\n:7\r\n:{}\r\n", i64::MIN);
    assert!(heard(least.as_bytes(), Kind::Entry, least.len()).is_some());
    assert!(RespDecoder::new(false).hear(b"+OK\r\n", None).is_err(), "no request is pending");
}

#[test]
fn the_answer_to_the_password_is_nobodys() {
    for told in ["+OK\r\n", "-WRONGPASS invalid\r\n", "-ERR no password is set\r\n"] {
        let mut ear = RespDecoder::new(true);
        assert!(matches!(ear.hear(told.as_bytes(), None), Ok((used, None)) if used == told.len()));
        assert!(matches!(ear.hear(b"$1\r\nv\r\n", Some(Kind::Value)), Ok((7, Some(_)))));
    }
    let refused = RespDecoder::new(true).hear(b"-ERR max number of clients reached\r\n", None);
    assert!(matches!(refused, Err(End::Parted)), "the node processed no further request");
}
