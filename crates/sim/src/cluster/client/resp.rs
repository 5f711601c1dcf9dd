//! Encodes operations as RESP commands and parses the replies.
//!
//! A `SetMany` is sent as `MSET` or as a transaction. A `Cas` takes two round trips: `WATCH` and
//! `GET` first, then a transaction.

use std::io::Write;

use ringhold_request::error::class::ALONE_SUFFIX;

use super::{ParsedReply, RequestForm, decode_value, done, encode_value};
use crate::cluster::{layouts, name_of};
use crate::history::{Key, Operation, Value};
use crate::machine::HostId;
use crate::workload::GROUP_LEN;

/// The groups of keys whose slots a [`RequestForm::Padded`] adds.
const PADDING_GROUPS: [u32; 4] = [1, 2, 3, 4];

pub(in crate::cluster) fn write_command(args: &[&[u8]], out: &mut Vec<u8>) {
    write!(out, "*{}\r\n", args.len()).expect("writing to a Vec cannot fail");
    for word in args {
        write!(out, "${}\r\n", word.len()).expect("writing to a Vec cannot fail");
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

/// Appends the commands for an operation.
pub(super) fn request(operation: &Operation, form: RequestForm, out: &mut Vec<u8>) {
    let name = |key: &Key| name_of(key.0).as_bytes();
    let mut write_command = |args: &[&[u8]]| write_command(args, out);
    if needs_select(operation) {
        write_command(&[b"SELECT", layouts::DATABASE.0.to_string().as_bytes()]);
    }
    match (operation, form) {
        (Operation::Cas { key, .. }, RequestForm::Watch) => {
            write_command(&[b"WATCH", name(key)]);
            write_command(&[b"GET", name(key)]);
        }
        (Operation::Cas { key, value, .. }, _) => {
            write_command(&[b"MULTI"]);
            write_command(&[b"SET", name(key), encode_value(*value).as_bytes()]);
            write_command(&[b"EXEC"]);
        }
        (Operation::SetMany(pairs), RequestForm::Transaction) => {
            write_command(&[b"MULTI"]);
            for (key, value) in pairs {
                write_command(&[b"SET", name(key), encode_value(*value).as_bytes()]);
            }
            write_command(&[b"EXEC"]);
        }
        (Operation::SetMany(pairs), _) => {
            let texts: Vec<String> = pairs.iter().map(|pair| encode_value(pair.1)).collect();
            let args =
                pairs.iter().zip(&texts).flat_map(|(pair, text)| [name(&pair.0), text.as_bytes()]);
            write_command(&std::iter::once(&b"MSET"[..]).chain(args).collect::<Vec<_>>());
        }
        (Operation::GetMany(keys), RequestForm::Padded) => {
            let missing =
                PADDING_GROUPS.map(|it| [name(&Key(it * GROUP_LEN)), b"-missing"].concat());
            let names = missing.iter().map(Vec::as_slice).chain(keys.iter().map(name));
            write_command(&std::iter::once(&b"MGET"[..]).chain(names).collect::<Vec<_>>());
        }
        (Operation::GetMany(keys), _) => {
            write_command(
                &std::iter::once(&b"MGET"[..]).chain(keys.iter().map(name)).collect::<Vec<_>>(),
            );
        }
        (Operation::Get(key), _) => write_command(&[b"GET", name(key)]),
        (Operation::Delete(key), _) => write_command(&[b"DEL", name(key)]),
        (Operation::Incr(key), _) => write_command(&[b"INCR", name(key)]),
        (Operation::Set(key, value), _) => {
            write_command(&[b"SET", name(key), encode_value(*value).as_bytes()]);
        }
        (Operation::SetFor(key, value, ttl), _) => {
            let ttl_ms = ttl.as_millis().to_string();
            write_command(&[
                b"SET",
                name(key),
                encode_value(*value).as_bytes(),
                b"PX",
                ttl_ms.as_bytes(),
            ]);
        }
    }
}

/// Returns whether the operation is outside the default database.
pub(super) fn needs_select(operation: &Operation) -> bool {
    operation.keys().eq([layouts::KEY])
}

/// A RESP reply.
#[derive(Clone, Debug, PartialEq, Eq)]
enum RespValue {
    Simple(String),
    Error(String),
    Integer(u64),
    Bulk(Option<String>),
    Array(Option<Vec<Self>>),
}

/// Parses one reply from the front of `text`. Returns `None` if it is incomplete.
fn parse_value(text: &mut &str) -> Option<RespValue> {
    let (line, mut rest) = text.split_once('\n')?;
    let line = line.strip_suffix('\r').expect("a line ends with CRLF");
    let (kind, line) = line.split_at_checked(1)?;
    let len = || line.parse::<usize>().ok();
    let word = match kind {
        "+" => RespValue::Simple(line.to_owned()),
        "-" => RespValue::Error(line.to_owned()),
        ":" => RespValue::Integer(line.parse().expect("an integer reply holds a number")),
        "$" => RespValue::Bulk(match len() {
            None => None,
            Some(len) => {
                let bulk = rest.get(..len)?;
                rest = rest.get(len + 2..)?;
                Some(bulk.to_owned())
            }
        }),
        "*" => RespValue::Array(match len() {
            None => None,
            Some(len) => Some((0..len).map(|_| parse_value(&mut rest)).collect::<Option<_>>()?),
        }),
        _ => panic!("invalid RESP reply: {kind}{line}"),
    };
    *text = rest;
    Some(word)
}

/// Consumes the replies to an operation from `stream`. Returns `None` if they are incomplete.
///
/// # Panics
///
/// Panics if a reply is not valid for the operation.
pub(super) fn parse_reply(
    operation: &Operation,
    form: RequestForm,
    stream: &mut Vec<u8>,
) -> Option<ParsedReply> {
    let mut text = core::str::from_utf8(stream).expect("replies in a simulation are UTF-8");
    if needs_select(operation) {
        let selected = parse_value(&mut text)?;
        if matches!(&selected, RespValue::Error(error) if error.starts_with("CLUSTERDOWN")) {
            // A node without a map refuses `SELECT` and closes the connection.
            assert!(text.is_empty(), "a request ran after its SELECT had failed");
            return None;
        }
        assert_eq!(selected, RespValue::Simple("OK".to_owned()), "SELECT failed");
    }
    let count = match (form, operation) {
        (
            RequestForm::Plain | RequestForm::Padded | RequestForm::Lease | RequestForm::Fill(_),
            _,
        ) => 1,
        (RequestForm::Watch, _) => 2,
        (RequestForm::Transaction, Operation::SetMany(pairs)) => pairs.len() + 2,
        (RequestForm::Transaction, _) => 3,
    };
    let mut replies = (0..count).map(|_| parse_value(&mut text)).collect::<Option<Vec<_>>>()?;
    assert!(text.is_empty(), "received more replies than requests");
    stream.clear();
    let mut last = replies.pop().expect("there is at least one reply");
    if let (RequestForm::Padded, RespValue::Array(Some(values))) = (form, &mut last) {
        assert!(
            values.drain(..PADDING_GROUPS.len()).all(|it| it == RespValue::Bulk(None)),
            "a missing key has a value"
        );
    }
    Some(match (form, operation) {
        (RequestForm::Watch, Operation::Cas { expected, .. }) => {
            watch_reply(&replies, last, *expected)
        }
        (RequestForm::Transaction, _)
            if replies.iter().any(|word| matches!(word, RespValue::Error(_))) =>
        {
            // An error while queuing aborts the entire transaction.
            let error = replies.iter().find_map(|word| match word {
                RespValue::Error(text) => Some(classify_error(text)),
                RespValue::Simple(_)
                | RespValue::Integer(_)
                | RespValue::Bulk(_)
                | RespValue::Array(_) => None,
            });
            error.expect("the match guard found an error")
        }
        (RequestForm::Transaction, _) => {
            let is_accepted = |word: &RespValue| matches!(word, RespValue::Simple(text) if text == "OK" || text == "QUEUED");
            assert!(
                replies.iter().all(is_accepted),
                "unexpected replies to {operation:?}: {replies:?}"
            );
            exec_reply(last)
        }
        _ => plain_reply(operation, last),
    })
}

/// Classifies an error reply by its code.
fn classify_error(text: &str) -> ParsedReply {
    match text.split(' ').next().map(|code| code.trim_end_matches(ALONE_SUFFIX)) {
        Some("TRYAGAIN" | "CLUSTERDOWN" | "LOADING" | "IDREFUSED" | "MISCONF") => {
            ParsedReply::NotServed
        }
        // The transaction was rolled back, so the checker must find none of its writes.
        Some("EXECABORT") if text.contains("memory") || text.contains("MISCONF") => {
            ParsedReply::NotServed
        }
        Some("INDOUBT") => ParsedReply::InDoubt,
        Some("OOM") => ParsedReply::OutOfMemory,
        Some("CROSSSLOT") => ParsedReply::CrossSlot,
        Some("MOVED") => {
            let host = text.rsplit(' ').next().and_then(|at| at.split_once(':')?.0.parse().ok());
            ParsedReply::Moved(HostId(host.expect("MOVED carries a host and a port")))
        }
        _ => panic!("unexpected error reply: {text}"),
    }
}

fn plain_reply(operation: &Operation, word: RespValue) -> ParsedReply {
    match (operation, word) {
        (_, RespValue::Error(text)) => classify_error(&text),
        (Operation::Get(_), RespValue::Bulk(None)) => done(0, 0, true),
        (Operation::Get(_) | Operation::Incr(_), RespValue::Bulk(Some(text))) => {
            done(decode_value(&text), 0, true)
        }
        (Operation::GetMany(keys), RespValue::Array(Some(args))) if args.len() == keys.len() => {
            let value = |word: RespValue| {
                let RespValue::Bulk(text) = word else {
                    panic!("unexpected element in an MGET reply: {word:?}")
                };
                text.map_or(Value::ABSENT, |text| Value(decode_value(&text)))
            };
            ParsedReply::Values(args.into_iter().map(value).collect())
        }
        (Operation::Delete(_), RespValue::Integer(count)) => done(0, 0, count == 1),
        (Operation::Get(_) | Operation::Incr(_), RespValue::Integer(sum)) => done(sum, 0, true),
        (
            Operation::Set(..) | Operation::SetFor(..) | Operation::SetMany(_),
            RespValue::Simple(_),
        ) => done(0, 0, true),
        (_, word) => panic!("unexpected reply to {operation:?}: {word:?}"),
    }
}

/// Interprets the replies to `WATCH` and `GET`. The transaction follows only if the key holds
/// `expected`.
fn watch_reply(before: &[RespValue], value: RespValue, expected: Value) -> ParsedReply {
    match (before, value) {
        ([RespValue::Error(text)], _) => classify_error(text),
        (_, RespValue::Error(text)) => classify_error(&text),
        (_, RespValue::Bulk(Some(text))) if decode_value(&text) == expected.0 => {
            ParsedReply::Watched
        }
        (_, RespValue::Bulk(_)) => done(0, 0, false),
        (_, word) => panic!("unexpected reply to GET of a watched key: {word:?}"),
    }
}

/// Interprets the reply to `EXEC`. A transaction that spans slots may fail in part, which leaves it
/// in doubt.
fn exec_reply(word: RespValue) -> ParsedReply {
    let replies = match word {
        // The watched key was modified.
        RespValue::Array(None) => return ParsedReply::NotServed,
        RespValue::Error(text) => return classify_error(&text),
        RespValue::Array(Some(args)) => args,
        RespValue::Simple(_) | RespValue::Integer(_) | RespValue::Bulk(_) => {
            panic!("unexpected reply to EXEC: {word:?}")
        }
    };
    let mut results = replies.into_iter().map(|word| {
        if let RespValue::Error(text) = word {
            return classify_error(&text);
        }
        assert_eq!(word, RespValue::Simple("OK".to_owned()), "each command is a SET");
        done(0, 0, true)
    });
    let first = results.next().expect("a transaction has commands");
    if results.all(|reply| reply == first) { first } else { ParsedReply::InDoubt }
}
