//! RESP: encodes `GET` and `SET`, and decodes bulk strings, `+OK`, nulls and errors.

use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::reply::{Item, ReplyError};

use super::{Operation, ProtocolError, Sink, Template};
use crate::access::Login;
use crate::bench::keys::KeyPattern;
use crate::bench::tally::Outcome;
use crate::bench::values::Values;

/// Returns the read template, the write template (without the value) and the bytes that follow a
/// written value.
pub(super) fn templates(
    pattern: &KeyPattern,
    ttl_ms: Option<u128>,
) -> (Template, Template, Vec<u8>) {
    let template = |word: &[u8], count| {
        let mut bytes = Vec::new();
        let mut encoder = Encoder::new(&mut bytes, Protocol::Two);
        encoder.array(count);
        encoder.bulk(word);
        encoder.bulk(&pattern.zero);
        let key_at = bytes.len() - b"\r\n".len() - pattern.zero.len();
        Template::new(bytes, key_at, pattern)
    };
    let get = template(b"GET", 2);
    let set = template(b"SET", if ttl_ms.is_some() { 5 } else { 3 });
    let mut tail = b"\r\n".to_vec();
    if let Some(ttl) = ttl_ms {
        let mut encoder = Encoder::new(&mut tail, Protocol::Two);
        encoder.bulk(b"PX");
        encoder.bulk(ttl.to_string().as_bytes());
    }
    (get, set, tail)
}

/// Encodes the `AUTH` command.
pub(super) fn auth(Login { user, password }: &Login) -> Vec<u8> {
    let mut out = Vec::new();
    match user {
        Some(user) => command(&mut out, &[b"AUTH", user.as_bytes(), password.as_bytes()]),
        None => command(&mut out, &[b"AUTH", password.as_bytes()]),
    }
    out
}

/// Consumes one reply and returns its length, or `None` if it is incomplete.
pub(super) fn consume_reply(
    bytes: &[u8],
    values: &Values,
    sink: &mut Sink<'_>,
) -> Result<Option<usize>, ProtocolError> {
    let request = sink.first()?;
    let Some(reply) = sink.progress.reply.decode(bytes).map_err(protocol_error)? else {
        return Ok(None);
    };
    match (reply.head, request.operation) {
        (Item::Bulk(body), Operation::Get) if values.of(request.number).is(body) => {
            sink.complete(Outcome::Hit);
        }
        (Item::Null, Operation::Get) => sink.complete(Outcome::Miss),
        (Item::Simple(b"OK"), Operation::Set) => sink.complete(Outcome::Stored),
        (Item::Error(text), _) => {
            let word = text.split(|byte| *byte == b' ').next().unwrap_or(text);
            sink.refuse(&format!("answer {}", String::from_utf8_lossy(word)));
        }
        // A push message is not a reply to any request.
        (Item::Push(_), _) => {}
        _ => sink.complete(Outcome::Wrong),
    }
    Ok(Some(reply.bytes.len()))
}

fn protocol_error(error: ReplyError) -> ProtocolError {
    if matches!(error, ReplyError::LineTooLong { .. }) {
        ProtocolError::HeadTooLong
    } else {
        ProtocolError::Malformed
    }
}
