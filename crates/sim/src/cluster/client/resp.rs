//! Encodes operations as RESP commands and parses the replies.
//!
//! A `SetMany` is sent as `MSET` or as a transaction. A `Cas` takes two round trips: `WATCH` and
//! `GET` first, then a transaction.

use std::io::Write;

use super::{Answer, Form, done, number_of, text_of};
use crate::cluster::name_of;
use crate::history::{Key, Operation, Value};
use crate::machine::HostId;

/// Appends the commands for an operation.
pub(super) fn request(operation: &Operation, form: Form, out: &mut Vec<u8>) {
    let name = |key: &Key| name_of(key.0).as_bytes();
    let mut say = |words: &[&[u8]]| {
        write!(out, "*{}\r\n", words.len()).expect("writing to a Vec cannot fail");
        for word in words {
            write!(out, "${}\r\n", word.len()).expect("writing to a Vec cannot fail");
            out.extend_from_slice(word);
            out.extend_from_slice(b"\r\n");
        }
    };
    match (operation, form) {
        (Operation::Cas { key, .. }, Form::Watch) => {
            say(&[b"WATCH", name(key)]);
            say(&[b"GET", name(key)]);
        }
        (Operation::Cas { key, value, .. }, _) => {
            say(&[b"MULTI"]);
            say(&[b"SET", name(key), text_of(*value).as_bytes()]);
            say(&[b"EXEC"]);
        }
        (Operation::SetMany(pairs), Form::Transaction) => {
            say(&[b"MULTI"]);
            for (key, value) in pairs {
                say(&[b"SET", name(key), text_of(*value).as_bytes()]);
            }
            say(&[b"EXEC"]);
        }
        (Operation::SetMany(pairs), _) => {
            let texts: Vec<String> = pairs.iter().map(|pair| text_of(pair.1)).collect();
            let words =
                pairs.iter().zip(&texts).flat_map(|(pair, text)| [name(&pair.0), text.as_bytes()]);
            say(&std::iter::once(&b"MSET"[..]).chain(words).collect::<Vec<_>>());
        }
        (Operation::GetMany(keys), _) => {
            say(&std::iter::once(&b"MGET"[..]).chain(keys.iter().map(name)).collect::<Vec<_>>());
        }
        (Operation::Get(key), _) => say(&[b"GET", name(key)]),
        (Operation::Delete(key), _) => say(&[b"DEL", name(key)]),
        (Operation::Incr(key), _) => say(&[b"INCR", name(key)]),
        (Operation::Set(key, value), _) => say(&[b"SET", name(key), text_of(*value).as_bytes()]),
        (Operation::SetFor(key, value, ttl), _) => {
            let ttl_ms = ttl.as_millis().to_string();
            say(&[b"SET", name(key), text_of(*value).as_bytes(), b"PX", ttl_ms.as_bytes()]);
        }
    }
}

/// A RESP reply.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Word {
    Simple(String),
    Error(String),
    Integer(u64),
    Bulk(Option<String>),
    Array(Option<Vec<Self>>),
}

/// Parses one reply from the front of `text`. Returns `None` if it is incomplete.
fn word(text: &mut &str) -> Option<Word> {
    let (line, mut rest) = text.split_once('\n')?;
    let line = line.strip_suffix('\r').expect("a line ends with CRLF");
    let (kind, line) = line.split_at_checked(1)?;
    let len = || line.parse::<usize>().ok();
    let word = match kind {
        "+" => Word::Simple(line.to_owned()),
        "-" => Word::Error(line.to_owned()),
        ":" => Word::Integer(line.parse().expect("an integer reply holds a number")),
        "$" => Word::Bulk(match len() {
            None => None,
            Some(len) => {
                let bulk = rest.get(..len)?;
                rest = rest.get(len + 2..)?;
                Some(bulk.to_owned())
            }
        }),
        "*" => Word::Array(match len() {
            None => None,
            Some(len) => Some((0..len).map(|_| word(&mut rest)).collect::<Option<_>>()?),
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
pub(super) fn answer(operation: &Operation, form: Form, stream: &mut Vec<u8>) -> Option<Answer> {
    let mut text = core::str::from_utf8(stream).expect("replies in a simulation are UTF-8");
    let count = match (form, operation) {
        (Form::Plain | Form::Lease | Form::Fill(_), _) => 1,
        (Form::Watch, _) => 2,
        (Form::Transaction, Operation::SetMany(pairs)) => pairs.len() + 2,
        (Form::Transaction, _) => 3,
    };
    let mut words = (0..count).map(|_| word(&mut text)).collect::<Option<Vec<_>>>()?;
    assert!(text.is_empty(), "received more replies than requests");
    stream.clear();
    let last = words.pop().expect("there is at least one reply");
    Some(match (form, operation) {
        (Form::Watch, Operation::Cas { expected, .. }) => watched(&words, last, *expected),
        (Form::Transaction, _) if words.iter().any(|word| matches!(word, Word::Error(_))) => {
            // An error while queuing aborts the entire transaction.
            let error = words.iter().find_map(|word| match word {
                Word::Error(text) => Some(failed(text)),
                Word::Simple(_) | Word::Integer(_) | Word::Bulk(_) | Word::Array(_) => None,
            });
            error.expect("the match guard found an error")
        }
        (Form::Transaction, _) => {
            let is_taken = |word: &Word| matches!(word, Word::Simple(text) if text == "OK" || text == "QUEUED");
            assert!(words.iter().all(is_taken), "unexpected replies to {operation:?}: {words:?}");
            executed(last)
        }
        _ => plain(operation, last),
    })
}

/// Classifies an error reply by its code.
fn failed(text: &str) -> Answer {
    match text.split(' ').next() {
        Some("TRYAGAIN" | "CLUSTERDOWN") => Answer::NotServed,
        Some("INDOUBT") => Answer::InDoubt,
        Some("OOM") => Answer::NoRoom,
        Some("CROSSSLOT") => Answer::CrossSlot,
        Some("MOVED") => {
            let host = text.rsplit(' ').next().and_then(|at| at.split_once(':')?.0.parse().ok());
            Answer::Moved(HostId(host.expect("MOVED carries a host and a port")))
        }
        _ => panic!("unexpected error reply: {text}"),
    }
}

fn plain(operation: &Operation, word: Word) -> Answer {
    match (operation, word) {
        (_, Word::Error(text)) => failed(&text),
        (Operation::Get(_), Word::Bulk(None)) => done(0, 0, true),
        (Operation::Get(_), Word::Bulk(Some(text))) => done(number_of(&text), 0, true),
        (Operation::GetMany(keys), Word::Array(Some(words))) if words.len() == keys.len() => {
            let value = |word: Word| {
                let Word::Bulk(text) = word else {
                    panic!("unexpected element in an MGET reply: {word:?}")
                };
                text.map_or(Value::ABSENT, |text| Value(number_of(&text)))
            };
            Answer::Values(words.into_iter().map(value).collect())
        }
        (Operation::Delete(_), Word::Integer(count)) => done(0, 0, count == 1),
        (Operation::Incr(_), Word::Integer(sum)) => done(sum, 0, true),
        (Operation::Set(..) | Operation::SetFor(..) | Operation::SetMany(_), Word::Simple(_)) => {
            done(0, 0, true)
        }
        (_, word) => panic!("unexpected reply to {operation:?}: {word:?}"),
    }
}

/// Interprets the replies to `WATCH` and `GET`. The transaction follows only if the key holds
/// `expected`.
fn watched(before: &[Word], value: Word, expected: Value) -> Answer {
    match (before, value) {
        // A key can be watched only on its primary.
        ([Word::Error(text)], _) if text.starts_with("ERR a key of another node") => {
            Answer::NotServed
        }
        ([Word::Error(text)], _) => failed(text),
        (_, Word::Error(text)) => failed(&text),
        (_, Word::Bulk(Some(text))) if number_of(&text) == expected.0 => Answer::Watched,
        (_, Word::Bulk(_)) => done(0, 0, false),
        (_, word) => panic!("unexpected reply to GET of a watched key: {word:?}"),
    }
}

/// Interprets the reply to `EXEC`. A transaction that spans slots may fail in part, which leaves it
/// in doubt.
fn executed(word: Word) -> Answer {
    let words = match word {
        // The watched key was modified.
        Word::Array(None) => return Answer::NotServed,
        Word::Error(text) if text.starts_with("ERR a transaction with watched keys") => {
            return Answer::NotServed;
        }
        Word::Error(text) => return failed(&text),
        Word::Array(Some(words)) => words,
        Word::Simple(_) | Word::Integer(_) | Word::Bulk(_) => {
            panic!("unexpected reply to EXEC: {word:?}")
        }
    };
    let mut answers = words.into_iter().map(|word| {
        if let Word::Error(text) = word {
            return failed(&text);
        }
        assert_eq!(word, Word::Simple("OK".to_owned()), "each command is a SET");
        done(0, 0, true)
    });
    let first = answers.next().expect("a transaction has commands");
    if answers.all(|answer| answer == first) { first } else { Answer::InDoubt }
}
