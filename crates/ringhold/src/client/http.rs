//! Encodes requests and decodes responses in HTTP/1.1.

use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use ringhold_node::limits::HOT_KEY_MARKER;
use ringhold_node::shard::content_types::ABSENT;
use ringhold_types::entry::Version;
use ringhold_wire::http::encode::Head as Fields;
use ringhold_wire::http::prefix_cache::RepeatAnswer;
use ringhold_wire::http::response::{Asked, Body, Decoder, Framing, Head};

use super::connection::{BODY_LEN_MAX, End, Said};
use super::request::{Ask, Condition, Kind, Put, Request, Words};
use super::response::{Absence, Answer, More};

/// The bytes that are percent-encoded in a key. A key without any of them takes the node's fast
/// path.
pub(super) const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b':').remove(b'@');

/// Appends an encoded request. `fields` are the header lines common to all requests to the node.
pub(super) fn encode(request: &Request<'_>, fields: &[u8], out: &mut Vec<u8>) {
    let (method, body) = match request.ask {
        Ask::Value | Ask::ValueAndHeat | Ask::Entry => ("GET", None),
        Ask::Put(Put { value, .. }) => ("PUT", Some(value)),
        Ask::Delete | Ask::DeleteVersion(_) => ("DELETE", None),
        Ask::Add { .. } | Ask::Touch(_) => ("POST", None),
        Ask::Append(more) => ("POST", Some(more)),
        Ask::Other(Words { method, body, .. }) => (method, body),
    };
    out.extend_from_slice(method.as_bytes());
    out.push(b' ');
    out.extend_from_slice(request.path.as_bytes());
    escape(request.key.unwrap_or_default(), out);
    rest(request.ask, out);
    out.extend_from_slice(b" HTTP/1.1\r\n");
    let mut head = Fields::resume(out);
    head.fields(fields);
    let condition = match request.ask {
        Ask::Put(Put { condition, fields, .. }) => {
            head.fields(fields.as_bytes());
            condition
        }
        Ask::DeleteVersion(version) => Condition::Version(version),
        Ask::Other(Words { fields, .. }) => {
            head.fields(fields.as_bytes());
            Condition::Always
        }
        Ask::Value
        | Ask::ValueAndHeat
        | Ask::Entry
        | Ask::Delete
        | Ask::Add { .. }
        | Ask::Touch(_)
        | Ask::Append(_) => Condition::Always,
    };
    match condition {
        Condition::Always => &mut head,
        Condition::Absent => head.fields(b"if-none-match: *\r\n"),
        Condition::Present => head.fields(b"if-match: *\r\n"),
        Condition::Version(version) => {
            head.fields(format!("if-match: \"{version}\"\r\n").as_bytes())
        }
    };
    if body.is_some() || method == "POST" {
        let len = body.unwrap_or_default().len();
        head.number("content-length", u64::try_from(len).unwrap_or(u64::MAX));
    }
    head.end();
    out.extend_from_slice(body.unwrap_or_default());
}

/// Appends a key as a percent-encoded path segment.
fn escape(key: &[u8], out: &mut Vec<u8>) {
    // Most keys need no escaping, and a branch-free check of all bytes detects that fastest.
    if key.iter().fold(true, |all, &byte| all & is_plain(byte)) {
        return out.extend_from_slice(key);
    }
    for part in percent_encode(key, ESCAPED) {
        out.extend_from_slice(part.as_bytes());
    }
}

/// Returns whether a byte is not in [`ESCAPED`].
const fn is_plain(byte: u8) -> bool {
    // The ranges are `0` to `:`, `@` to `Z`, and `a` to `z`.
    byte.wrapping_sub(b'0') <= b':' - b'0'
        || byte.wrapping_sub(b'@') <= b'Z' - b'@'
        || byte.wrapping_sub(b'a') <= b'z' - b'a'
        || matches!(byte, b'-' | b'_' | b'.' | b'~')
}

/// Appends the verb and query string that follow the key.
fn rest(ask: Ask<'_>, out: &mut Vec<u8>) {
    match ask {
        Ask::Value
        | Ask::ValueAndHeat
        | Ask::Entry
        | Ask::DeleteVersion(_)
        | Ask::Put(Put { ttl: None, stale_for: None, .. }) => {}
        Ask::Put(Put { ttl, stale_for, .. }) => {
            let start = out.len();
            time(out, "&ttl=", ttl);
            time(out, "&stale_for=", stale_for);
            out[start] = b'?';
        }
        Ask::Delete => out.extend_from_slice(b"?strict=true"),
        Ask::Add { by, initial, ttl } => {
            text(out, format_args!(":incr?by={by}"));
            if initial != 0 {
                text(out, format_args!("&initial={initial}"));
            }
            time(out, "&ttl=", ttl);
        }
        Ask::Touch(ttl) => time(out, ":touch?ttl=", Some(ttl)),
        Ask::Append(_) => out.extend_from_slice(b":append"),
        Ask::Other(Words { rest, .. }) => out.extend_from_slice(rest.as_bytes()),
    }
}

fn time(out: &mut Vec<u8>, name: &str, time: Option<Duration>) {
    if let Some(time) = time {
        text(out, format_args!("{name}{}ms", time.as_millis().max(1)));
    }
}

fn text(out: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("writing to a Vec cannot fail");
}

/// A response whose body is incomplete.
#[derive(Debug)]
struct Partial {
    answer: Answer,
    content: Vec<u8>,
    body: Body,
    is_keep_alive: bool,
}

impl Partial {
    fn end(self) -> Said {
        let answer = Answer { body: self.content.into(), ..self.answer };
        Said { answer, is_last: !self.is_keep_alive }
    }
}

/// The HTTP response decoder of one connection.
#[derive(Debug)]
pub(super) struct HttpDecoder {
    head: Decoder,
    last: RepeatAnswer,
    partial: Option<Partial>,
}

impl HttpDecoder {
    pub(super) const fn new() -> Self {
        Self { head: Decoder::new(), last: RepeatAnswer::new(), partial: None }
    }

    /// Decodes the next part of the response to a request of type `kind`. Returns the number of
    /// bytes consumed, and the response if it is complete.
    #[inline]
    pub(super) fn hear(&mut self, bytes: &[u8], kind: Kind) -> Result<(usize, Option<Said>), End> {
        if let Some(partial) = &mut self.partial {
            let piece = partial.body.decode(bytes)?;
            if partial.content.len() + piece.content.len() > BODY_LEN_MAX {
                return Err(End::Broken("the response body is too large".into()));
            }
            partial.content.extend_from_slice(piece.content);
            let end = if piece.is_last { self.partial.take().map(Partial::end) } else { None };
            return Ok((piece.used, end));
        }
        if kind == Kind::Value
            && let Some((len, body_len)) = self.last.decode(bytes)
            && let Some(body) = bytes.get(len..len.saturating_add(body_len))
        {
            self.head = Decoder::new();
            let answer = Answer { body: Bytes::copy_from_slice(body), ..Answer::of(200) };
            return Ok((len + body_len, Some(Said { answer, is_last: false })));
        }
        let Some(head) = self.head.decode(bytes, Asked::Other)? else { return Ok((0, None)) };
        if kind == Kind::Value {
            self.last.remember(&head);
        }
        let len = head.bytes.len();
        if head.status < 200 {
            return Ok((len, None));
        }
        let (mut answer, is_keep_alive) = (answer_of(&head, kind), head.is_keep_alive);
        if let Framing::Length(body_len) = head.framing
            && let Some(body) = bytes.get(len..len.saturating_add(body_len))
        {
            answer.body = Bytes::copy_from_slice(body);
            return Ok((len + body_len, Some(Said { answer, is_last: !is_keep_alive })));
        }
        let body = Body::new(head.framing);
        self.partial = Some(Partial { answer, content: Vec::new(), body, is_keep_alive });
        Ok((len, None))
    }

    /// Handles end of stream, which completes a body that is delimited by the close.
    pub(super) fn closed(&mut self) -> Option<Said> {
        self.partial.take_if(|partial| partial.body.may_close()).map(Partial::end)
    }
}

/// Builds a response from the headers that `kind` needs. The body is added later.
pub(super) fn answer_of(head: &Head<'_>, kind: Kind) -> Answer {
    let mut answer = Answer::of(head.status);
    match kind {
        Kind::Put => answer.version = version_of(head),
        Kind::ValueAndHeat => {
            answer.is_hot = head
                .field("cache-status")
                .is_some_and(|it| it.ends_with(HOT_KEY_MARKER.as_bytes()));
        }
        Kind::Entry => {
            answer = answer.with_ttl(ttl_of(head));
            answer.version = version_of(head);
        }
        Kind::Other { is_head_kept: true } => {
            let head = head.bytes.to_vec();
            answer.more = Some(Box::new(More { head, ..More::default() }));
        }
        Kind::Other { is_head_kept: false }
        | Kind::Value
        | Kind::Delete
        | Kind::DeleteVersion
        | Kind::Add
        | Kind::Touch
        | Kind::Append => {}
    }
    let is_absence = head.framing == Framing::Length(0)
        && head.status == 200
        && head.field("content-type").is_some_and(|kind| kind == ABSENT.as_bytes());
    answer.absence = if is_absence { Absence::Told } else { Absence::No };
    answer
}

/// Parses the entry version from the `ETag` header.
fn version_of(head: &Head<'_>) -> Option<Version> {
    let tag = head.field("etag")?.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    std::str::from_utf8(tag).ok()?.parse().ok().map(Version)
}

/// Parses the remaining time to live, as defined by [`More::ttl_s`].
fn ttl_of(head: &Head<'_>) -> Option<i64> {
    let status = std::str::from_utf8(head.field("cache-status")?).ok()?;
    let (_, rest) = status.split_once("ttl=")?;
    rest.split(';').next()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_stands_for_itself_or_is_escaped() {
        for byte in 0..=255 {
            let escaped: String = percent_encode(&[byte], ESCAPED).collect();
            assert_eq!(escaped.as_bytes() == [byte], is_plain(byte), "{byte}");
            let mut out = Vec::new();
            escape(&[b'a', byte], &mut out);
            assert_eq!(out, format!("a{escaped}").as_bytes());
        }
    }
}
