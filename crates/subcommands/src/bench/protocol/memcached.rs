//! The memcached text protocol: multi-key `get`, and `set`.
//!
//! The reply to `get` lists the keys that were found, in request order, followed by `END`. Skipped
//! keys are misses.

use super::{Operation, ProtocolError, Sink, Template, decimal, line};
use crate::bench::keys::KeyPattern;
use crate::bench::tally::Outcome;
use crate::bench::values::Values;

/// Returns the template for one key of a read (without the `get` verb), the write template and the
/// bytes that follow a written value.
pub(super) fn templates(pattern: &KeyPattern, ttl_s: u64) -> (Template, Template, Vec<u8>) {
    let template = |head: &str, tail: &str| {
        let bytes = [head.as_bytes(), &pattern.zero, tail.as_bytes()].concat();
        Template::new(bytes, head.len(), pattern)
    };
    let get = template(" ", "\r\n");
    let set = template("set ", &format!(" 0 {ttl_s} "));
    (get, set, b"\r\n".to_vec())
}

/// Consumes one line or one value and returns its length, or `None` if it is incomplete.
pub(super) fn consume_reply(
    bytes: &[u8],
    values: &Values,
    is_key: impl Fn(u64, &[u8]) -> bool,
    sink: &mut Sink<'_>,
) -> Result<Option<usize>, ProtocolError> {
    let request = sink.first()?;
    let Some(head) = line(bytes)? else { return Ok(None) };
    let head_len = head.len() + 2;
    if let Some(text) = head.strip_prefix(b"VALUE ") {
        let mut words = text.split(|byte| *byte == b' ');
        let (key, _flags, len) = (words.next(), words.next(), words.next());
        let (Some(key), Some(len)) = (key, len.and_then(decimal)) else {
            return Err(ProtocolError::Malformed);
        };
        let Some(body) = bytes.get(head_len..head_len + len + 2) else { return Ok(None) };
        let body = body.strip_suffix(b"\r\n").ok_or(ProtocolError::Malformed)?;
        record_value(key, body, values, is_key, sink);
        return Ok(Some(head_len + len + 2));
    }
    match (head, request.operation) {
        (b"END", Operation::Get) => finish(sink, |sink| sink.complete(Outcome::Miss)),
        (b"STORED", Operation::Set) => sink.complete(Outcome::Stored),
        (b"END" | b"STORED", _) => sink.complete(Outcome::Wrong),
        (text, operation) if is_refusal(text) => {
            let word = text.split(|byte| *byte == b' ').next().unwrap_or(text);
            let kind = format!("answer {}", String::from_utf8_lossy(word));
            match operation {
                Operation::Get => finish(sink, |sink| sink.refuse(&kind)),
                Operation::Set => sink.refuse(&kind),
            }
        }
        _ => return Err(ProtocolError::Malformed),
    }
    Ok(Some(head_len))
}

fn is_refusal(text: &[u8]) -> bool {
    text.starts_with(b"ERROR")
        || text.starts_with(b"SERVER_ERROR")
        || text.starts_with(b"CLIENT_ERROR")
        || text == b"NOT_STORED"
}

/// Handles a returned value, counting the keys requested before it as misses. If it is the
/// command's last key, its request stays queued as a [`FOUND`] marker until `END` arrives.
fn record_value(
    key: &[u8],
    body: &[u8],
    values: &Values,
    is_key: impl Fn(u64, &[u8]) -> bool,
    sink: &mut Sink<'_>,
) {
    while let Some(request) = sink.pending.front().copied() {
        if request.number == FOUND || request.operation == Operation::Set {
            // A value after the last key, or in reply to a write, was never requested.
            sink.tally.record(Outcome::Wrong, 0);
            return;
        }
        let outcome = match (is_key(request.number, key), values.of(request.number).is(body)) {
            (true, true) => Outcome::Hit,
            (true, false) => Outcome::Wrong,
            (false, _) => Outcome::Miss,
        };
        if request.is_last {
            let outcome = if outcome == Outcome::Miss { Outcome::Wrong } else { outcome };
            sink.tally.record(outcome, sink.now_ns.saturating_sub(request.since_ns));
            if let Some(marker) = sink.pending.front_mut() {
                marker.number = FOUND;
            }
            return;
        }
        sink.complete(outcome);
        if outcome != Outcome::Miss {
            return;
        }
    }
}

/// Marker that replaces the key number of a command's last key once its value has arrived.
const FOUND: u64 = u64::MAX;

/// Completes the oldest command, calling `end` for each of its keys that has no result yet.
fn finish(sink: &mut Sink<'_>, mut end: impl FnMut(&mut Sink<'_>)) {
    while let Some(request) = sink.pending.front().copied() {
        if request.number == FOUND {
            sink.pending.pop_front();
        } else {
            end(sink);
        }
        if request.is_last {
            return;
        }
    }
}
