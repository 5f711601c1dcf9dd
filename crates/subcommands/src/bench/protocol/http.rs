//! HTTP/1.1: encodes `GET` and `PUT`, and decodes responses with a `Content-Length` or chunked
//! body.

use ringhold_wire::http::encode;
use ringhold_wire::http::response::{Body, Framing, Head, RequestMethod, ResponseError};

use super::{Operation, PendingRequest, ProtocolError, Sink, Template};
use crate::bench::keys::KeyPattern;
use crate::bench::settings::Framing as Fields;
use crate::bench::tally::Outcome;
use crate::bench::values::Values;

/// Returns the read template, the write template (without length and value) and the bytes that
/// follow a written value.
pub(super) fn templates(
    pattern: &KeyPattern,
    fields: &Fields,
    ttl_ms: Option<u128>,
) -> (Template, Template, Vec<u8>) {
    let key = String::from_utf8_lossy(&pattern.zero);
    let template = |method: &str, query: &str| {
        let mut bytes = Vec::new();
        let target = format!("{}{key}{query}", fields.path_prefix);
        let mut head = encode::Head::request(&mut bytes, method, &target);
        head.field("Host", fields.host.as_bytes());
        if let Some(login) = &fields.login {
            head.field("Authorization", login.authorization().as_bytes());
        }
        let key_at = method.len() + 1 + fields.path_prefix.len();
        (bytes, key_at)
    };
    let (mut get, key_at) = template("GET", "");
    encode::Head::resume(&mut get).end();
    let get = Template::new(get, key_at, pattern);
    let query = ttl_ms.map_or_else(String::new, |ttl| format!("?ttl={ttl}ms"));
    let (put, key_at) = template("PUT", &query);
    (get, Template::new(put, key_at, pattern), Vec::new())
}

/// Consumes one response and returns its length, or `None` if it is incomplete.
pub(super) fn consume_response(
    bytes: &[u8],
    values: &Values,
    sink: &mut Sink<'_>,
) -> Result<Option<usize>, ProtocolError> {
    let request = sink.first()?;
    let Some(head) =
        sink.progress.head.decode(bytes, RequestMethod::Other).map_err(protocol_error)?
    else {
        return Ok(None);
    };
    let rest = &bytes[head.bytes.len()..];
    let body_len = match head.framing {
        Framing::Length(len) => {
            let Some(body) = rest.get(..len) else { return Ok(None) };
            check(head, body, request, values, sink);
            len
        }
        Framing::Chunked => {
            let Some((body, len)) = chunks(rest)? else { return Ok(None) };
            check(head, &body, request, values, sink);
            len
        }
        Framing::UntilClose => return Err(ProtocolError::Malformed),
    };
    if head.is_keep_alive {
        Ok(Some(head.bytes.len() + body_len))
    } else {
        Err(ProtocolError::Closing)
    }
}

fn check(
    head: Head<'_>,
    body: &[u8],
    request: PendingRequest,
    values: &Values,
    sink: &mut Sink<'_>,
) {
    match (request.operation, head.status) {
        (Operation::Get, 200) if values.of(request.number).is(body) => sink.complete(Outcome::Hit),
        (Operation::Get, 404) => sink.complete(Outcome::Miss),
        (Operation::Set, 200 | 201 | 204) => sink.complete(Outcome::Stored),
        // An interim response: the final one is still to come.
        (_, 100..=199) => {}
        (_, 200..=399) => sink.complete(Outcome::Wrong),
        (_, status) => sink.refuse(&format!("status {status}")),
    }
}

/// Decodes a chunked body. Returns the content and the encoded length, or `None` if it is
/// incomplete.
fn chunks(bytes: &[u8]) -> Result<Option<(Vec<u8>, usize)>, ProtocolError> {
    let (mut body, mut content, mut used) = (Body::new(Framing::Chunked), Vec::new(), 0);
    loop {
        let piece = body.decode(&bytes[used..]).map_err(protocol_error)?;
        content.extend_from_slice(piece.content);
        used += piece.used;
        if piece.is_last {
            return Ok(Some((content, used)));
        }
        if piece.used == 0 {
            return Ok(None);
        }
    }
}

fn protocol_error(error: ResponseError) -> ProtocolError {
    if error == ResponseError::HeadTooLong {
        ProtocolError::HeadTooLong
    } else {
        ProtocolError::Malformed
    }
}
