//! Encodes requests and decodes responses in HTTP/1.1.

use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use ringhold_request::json::write_bytes;
use ringhold_request::limits::{COLLECTION_HEADER, HOT_KEY_MARKER};
use ringhold_shard::content_types::ABSENT;
use ringhold_types::entry::Version;
use ringhold_wire::http::encode::Head as Fields;
use ringhold_wire::http::prefix_cache::ResponseCache;
use ringhold_wire::http::response::{Body, Decoder, Framing, Head, RequestMethod};

use super::request::{Condition, Kind, Op, Put, RawHttp, Request};
use super::response::{Absence, Response, ResponseExtras};
use super::response::{BODY_LEN_MAX, CloseReason, DecodedResponse};

/// The bytes that are percent-encoded in a key. A key without any of them takes the node's fast
/// path.
pub(super) const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b':').remove(b'@');

/// Appends an encoded request. `fields` are the header lines common to all requests to the node.
pub(super) fn encode(request: &Request<'_>, fields: &[u8], out: &mut Vec<u8>) {
    let (method, body) = match request.op {
        Op::Value | Op::ValueAndHotFlag | Op::Entry => ("GET", None),
        Op::Put(Put { value, .. }) => ("PUT", Some(value)),
        Op::Delete | Op::DeleteVersion(_) => ("DELETE", None),
        Op::Add { .. } | Op::Touch(_) => ("POST", None),
        Op::Append(more) => ("POST", Some(more)),
        Op::Command { args, .. } => {
            let body = format!(r#"{{"command":{}}}"#, json_array(args));
            return encode_commands(request.path, &body, fields, out);
        }
        Op::Transaction(commands) => {
            let arrays = Vec::from_iter(commands.iter().map(|args| json_array(args)));
            let body = format!(r#"{{"transaction":[{}]}}"#, arrays.join(","));
            return encode_commands(request.path, &body, fields, out);
        }
        Op::Other(RawHttp { method, body, .. }) => (method, body),
    };
    out.extend_from_slice(method.as_bytes());
    out.push(b' ');
    out.extend_from_slice(request.path.as_bytes());
    escape(request.key.unwrap_or_default(), out);
    rest(request.op, out);
    out.extend_from_slice(b" HTTP/1.1\r\n");
    let mut head = Fields::resume(out);
    head.fields(fields);
    let condition = match request.op {
        Op::Put(Put { condition, fields, .. }) => {
            head.fields(fields.as_bytes());
            condition
        }
        Op::DeleteVersion(version) => Condition::Version(version),
        Op::Other(RawHttp { fields, .. }) => {
            head.fields(fields.as_bytes());
            Condition::Always
        }
        Op::Value
        | Op::ValueAndHotFlag
        | Op::Entry
        | Op::Delete
        | Op::Add { .. }
        | Op::Touch(_)
        | Op::Command { .. }
        | Op::Transaction(_)
        | Op::Append(_) => Condition::Always,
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

fn json_array(args: &[&[u8]]) -> String {
    let mut json = "[".to_owned();
    for (idx, arg) in args.iter().enumerate() {
        json.push_str(if idx > 0 { "," } else { "" });
        write_bytes(arg, &mut json);
    }
    json + "]"
}

/// Appends the request for the commands in `body`, in the namespace whose keys are at `keys_path`.
fn encode_commands(keys_path: &str, body: &str, fields: &[u8], out: &mut Vec<u8>) {
    let raw = RawHttp { rest: "commands", body: Some(body.as_bytes()), ..RawHttp::of("POST") };
    encode(&Request::write(keys_path.strip_suffix("keys/").unwrap_or(keys_path), raw), fields, out);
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
fn rest(op: Op<'_>, out: &mut Vec<u8>) {
    match op {
        Op::Value
        | Op::ValueAndHotFlag
        | Op::Entry
        | Op::Command { .. }
        | Op::Transaction(_)
        | Op::DeleteVersion(_)
        | Op::Put(Put { ttl: None, stale_for: None, .. }) => {}
        Op::Put(Put { ttl, stale_for, .. }) => {
            let start = out.len();
            time(out, "&ttl=", ttl);
            time(out, "&stale_for=", stale_for);
            out[start] = b'?';
        }
        Op::Delete => out.extend_from_slice(b"?strict=true"),
        Op::Add { by, initial, ttl } => {
            text(out, format_args!(":incr?by={by}"));
            if initial != 0 {
                text(out, format_args!("&initial={initial}"));
            }
            time(out, "&ttl=", ttl);
        }
        Op::Touch(ttl) => time(out, ":touch?ttl=", Some(ttl)),
        Op::Append(_) => out.extend_from_slice(b":append"),
        Op::Other(RawHttp { rest, .. }) => out.extend_from_slice(rest.as_bytes()),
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
    response: Response,
    content: Vec<u8>,
    body: Body,
    is_keep_alive: bool,
}

impl Partial {
    fn end(self) -> DecodedResponse {
        let response = Response { body: self.content.into(), ..self.response };
        DecodedResponse { response, is_last: !self.is_keep_alive }
    }
}

/// The HTTP response decoder of one connection.
#[derive(Debug)]
pub(super) struct HttpDecoder {
    head: Decoder,
    last: ResponseCache,
    partial: Option<Partial>,
}

impl HttpDecoder {
    pub(super) const fn new() -> Self {
        Self { head: Decoder::new(), last: ResponseCache::new(), partial: None }
    }

    /// Decodes the next part of the response to a request of type `kind`. Returns the number of
    /// bytes consumed, and the response if it is complete.
    #[inline]
    pub(super) fn decode(
        &mut self,
        bytes: &[u8],
        kind: Kind,
    ) -> Result<(usize, Option<DecodedResponse>), CloseReason> {
        if let Some(partial) = &mut self.partial {
            let piece = partial.body.decode(bytes)?;
            if partial.content.len() + piece.content.len() > BODY_LEN_MAX {
                return Err(CloseReason::Failed("the response body is too large".into()));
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
            let response = Response { body: Bytes::copy_from_slice(body), ..Response::of(200) };
            return Ok((len + body_len, Some(DecodedResponse { response, is_last: false })));
        }
        let Some(head) = self.head.decode(bytes, RequestMethod::Other)? else {
            return Ok((0, None));
        };
        let len = head.bytes.len();
        if head.status < 200 {
            return Ok((len, None));
        }
        let (mut response, is_keep_alive) = (response_of(&head, kind), head.is_keep_alive);
        if kind == Kind::Value && response.status == 200 {
            self.last.remember(&head);
        }
        if let Framing::Length(body_len) = head.framing
            && let Some(body) = bytes.get(len..len.saturating_add(body_len))
        {
            response.body = Bytes::copy_from_slice(body);
            return Ok((
                len + body_len,
                Some(DecodedResponse { response, is_last: !is_keep_alive }),
            ));
        }
        let body = Body::new(head.framing);
        self.partial = Some(Partial { response, content: Vec::new(), body, is_keep_alive });
        Ok((len, None))
    }

    /// Handles end of stream, which completes a body that is delimited by the close.
    pub(super) fn closed(&mut self) -> Option<DecodedResponse> {
        self.partial.take_if(|partial| partial.body.may_close()).map(Partial::end)
    }
}

/// Builds a response from the headers that `kind` needs. The body is added later.
pub(super) fn response_of(head: &Head<'_>, kind: Kind) -> Response {
    let is_read = matches!(kind, Kind::Value | Kind::ValueAndHotFlag | Kind::Entry);
    if is_read && head.field(COLLECTION_HEADER).is_some() {
        return Response::collection();
    }
    let mut response = Response::of(head.status);
    match kind {
        Kind::Put => response.version = version_of(head),
        Kind::ValueAndHotFlag => {
            response.is_hot = head
                .field("cache-status")
                .is_some_and(|it| it.ends_with(HOT_KEY_MARKER.as_bytes()));
        }
        Kind::Entry => {
            response = response.with_ttl(ttl_of(head));
            response.version = version_of(head);
        }
        Kind::Other { is_head_kept: true } => {
            let head = head.bytes.to_vec();
            response.extras = Some(Box::new(ResponseExtras { head, ..ResponseExtras::default() }));
        }
        Kind::Other { is_head_kept: false }
        | Kind::Value
        | Kind::Delete
        | Kind::DeleteVersion
        | Kind::Add
        | Kind::Touch
        | Kind::Command { .. }
        | Kind::Append => {}
    }
    let is_absence = head.framing == Framing::Length(0)
        && head.status == 200
        && head.field("content-type").is_some_and(|kind| kind == ABSENT.as_bytes());
    response.absence = if is_absence { Absence::Marked } else { Absence::No };
    response
}

/// Parses the entry version from the `ETag` header.
fn version_of(head: &Head<'_>) -> Option<Version> {
    let tag = head.field("etag")?.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    std::str::from_utf8(tag).ok()?.parse().ok().map(Version)
}

/// Parses the remaining time to live, as defined by [`ResponseExtras::ttl_ms`].
fn ttl_of(head: &Head<'_>) -> Option<i64> {
    std::str::from_utf8(head.field("ringhold-ttl-ms")?).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_plain_agrees_with_the_escape_set() {
        for byte in 0..=255 {
            let escaped: String = percent_encode(&[byte], ESCAPED).collect();
            assert_eq!(escaped.as_bytes() == [byte], is_plain(byte), "{byte}");
            let mut out = Vec::new();
            escape(&[b'a', byte], &mut out);
            assert_eq!(out, format!("a{escaped}").as_bytes());
        }
    }
}
