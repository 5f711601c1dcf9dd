//! Encodes request and response heads and problem details, and matches entity tags.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use ringhold_types::slot::Slot;

/// Builder that writes a request or response head field by field.
#[derive(Debug)]
pub struct Head<'o> {
    out: &'o mut Vec<u8>,
}

impl<'o> Head<'o> {
    /// Starts a response with the given status.
    #[inline]
    pub fn new(out: &'o mut Vec<u8>, status: u16) -> Self {
        if status == 200 {
            out.extend_from_slice(b"HTTP/1.1 200 OK\r\n");
            return Self { out };
        }
        out.extend_from_slice(b"HTTP/1.1 ");
        out.extend_from_slice(status_line(status).as_bytes());
        out.extend_from_slice(b"\r\n");
        Self { out }
    }

    /// Starts a request. `method` and `target` must not contain spaces or line breaks.
    pub fn request(out: &'o mut Vec<u8>, method: &str, target: &str) -> Self {
        for part in [method, " ", target, " HTTP/1.1\r\n"] {
            out.extend_from_slice(part.as_bytes());
        }
        Self { out }
    }

    /// Continues the unfinished head at the end of `out`.
    #[inline]
    pub fn resume(out: &'o mut Vec<u8>) -> Self {
        Self { out }
    }

    /// Adds a field. `name` and `value` must not contain line breaks.
    pub fn field(&mut self, name: &str, value: &[u8]) -> &mut Self {
        self.out.extend_from_slice(name.as_bytes());
        self.out.extend_from_slice(b": ");
        self.out.extend_from_slice(value);
        self.out.extend_from_slice(b"\r\n");
        self
    }

    /// Adds preformatted fields, each ending in CRLF.
    pub fn fields(&mut self, fields: &[u8]) -> &mut Self {
        self.out.extend_from_slice(fields);
        self
    }

    /// Adds a field with a numeric value.
    pub fn number(&mut self, name: &str, value: u64) -> &mut Self {
        let mut buffer = itoa::Buffer::new();
        self.field(name, buffer.format(value).as_bytes())
    }

    /// Adds a strong `ETag` for `version`.
    pub fn etag(&mut self, version: u64) -> &mut Self {
        let mut buffer = itoa::Buffer::new();
        self.out.extend_from_slice(b"etag: \"");
        self.out.extend_from_slice(buffer.format(version).as_bytes());
        self.out.extend_from_slice(b"\"\r\n");
        self
    }

    /// Writes the empty line that ends the head.
    pub fn end(&mut self) {
        self.out.extend_from_slice(b"\r\n");
    }
}

/// How entity tags are compared (RFC 9110, 8.8.3.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// Weak tags never match. Used for `If-Match`.
    Strong,
    /// A weak tag matches like the corresponding strong tag. Used for `If-None-Match`.
    Weak,
}

/// Returns whether an entity tag list (`If-Match`, `If-None-Match`) matches `version`. `*` matches
/// every version (RFC 9110, 13.1). The quotes may be omitted, because JSON responses report a
/// version without them.
#[must_use]
pub fn matches_version(list: &[u8], version: u64, comparison: Comparison) -> bool {
    let mut buffer = itoa::Buffer::new();
    let version = buffer.format(version).as_bytes();
    list.split(|&byte| byte == b',').any(|tag| {
        let tag = tag.trim_ascii();
        let strong = match comparison {
            Comparison::Strong => tag,
            Comparison::Weak => tag.strip_prefix(b"W/").unwrap_or(tag),
        };
        let digits = strong.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
        tag == b"*" || digits.unwrap_or(strong) == version
    })
}

/// The error that a problem details body describes.
#[derive(Clone, Copy, Debug)]
pub struct ProblemDetails<'a> {
    /// The HTTP status code.
    pub status: u16,
    /// The machine-readable error code, such as `no-such-key`.
    pub code: &'a str,
    /// The human-readable explanation.
    pub detail: &'a str,
}

/// Builds a problem details body (RFC 9457, `application/problem+json`).
///
/// `node` is the responding node, `map` the index of its map, and `slot` the key's slot, if any.
/// The arguments are not escaped, so they must not contain raw client input. The node's name is
/// reduced to safe characters.
#[must_use]
pub fn problem(details: ProblemDetails<'_>, node: &str, map: u64, slot: Option<Slot>) -> String {
    let ProblemDetails { status, code, detail } = details;
    let title = status_line(status).get(4..).unwrap_or_default();
    let node: String = node
        .chars()
        .filter(|char| char.is_ascii_alphanumeric() || "-_.:".contains(*char))
        .collect();
    let is_retryable = matches!(status, 408 | 429 | 503);
    let outcome = if status == 504 { "unknown" } else { "not_applied" };
    let slot = slot.map_or_else(String::new, |slot| format!(",\"slot\":{}", slot.number()));
    format!(
        "{{\"type\":\"/problems/{code}\",\"title\":\"{title}\",\"status\":{status},\"detail\":\"{detail}\",\
         \"code\":\"{code}\",\"node\":\"{node}\",\"map\":{map}{slot},\"retryable\":{is_retryable},\"outcome\":\"{outcome}\"}}"
    )
}

fn status_line(status: u16) -> &'static str {
    match status {
        200 => "200 OK",
        201 => "201 Created",
        202 => "202 Accepted",
        204 => "204 No Content",
        304 => "304 Not Modified",
        400 => "400 Bad Request",
        401 => "401 Unauthorized",
        403 => "403 Forbidden",
        404 => "404 Not Found",
        405 => "405 Method Not Allowed",
        408 => "408 Request Timeout",
        409 => "409 Conflict",
        412 => "412 Precondition Failed",
        413 => "413 Content Too Large",
        414 => "414 URI Too Long",
        415 => "415 Unsupported Media Type",
        417 => "417 Expectation Failed",
        422 => "422 Unprocessable Content",
        429 => "429 Too Many Requests",
        431 => "431 Request Header Fields Too Large",
        501 => "501 Not Implemented",
        503 => "503 Service Unavailable",
        504 => "504 Gateway Timeout",
        507 => "507 Insufficient Storage",
        _ => "500 Internal Server Error",
    }
}
