//! Request encoding and reply verification for RESP, HTTP and memcached.
//!
//! [`Codec::request`] appends one request to a connection's batch. [`Codec::consume_replies`]
//! consumes all complete replies in a buffer and records the outcome of each. RESP and HTTP use the
//! codecs of the `wire` crate. The memcached text protocol is parsed here.

mod http;
mod memcached;
mod resp;

use std::collections::VecDeque;

use anyhow::Context;
use ringhold_wire::http::encode::Head;
use ringhold_wire::http::response;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::{Protocol, reply};

use crate::bench::keys::{KeyPattern, write_digits};
use crate::bench::settings::Framing;
use crate::bench::tally::{Outcome, Tally};
use crate::bench::values::{VALUE_LEN_MAX, Values};

/// Maximum length of a memcached reply line, in bytes. A longer line closes the connection.
const LINE_LEN_MAX: usize = 64 * 1024;
/// Decoder limits for RESP replies.
const REPLY_LIMITS: reply::Limits =
    reply::Limits { bulk_len_max: VALUE_LEN_MAX, elements_max: 1024 * 1024 };

/// A protocol that the load generator supports.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ProtocolName {
    /// The Redis protocol, RESP2.
    Resp,
    /// HTTP/1.1.
    Http,
    /// The memcached text protocol.
    Memcached,
}

impl ProtocolName {
    /// Returns the protocol's name on the command line.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Resp => "resp",
            Self::Http => "http",
            Self::Memcached => "memcached",
        }
    }
}

/// The type of a request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Operation {
    /// Read the key.
    Get,
    /// Write the key's value.
    Set,
}

/// A request that awaits its reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingRequest {
    /// The key number.
    pub(crate) number: u64,
    /// Actual or scheduled send time, in nanoseconds since the thread started.
    pub(crate) since_ns: u64,
    /// The request type.
    pub(crate) operation: Operation,
    /// Whether this is the last key of its command. memcached ends a multi-key `get` with a single
    /// `END`.
    pub(crate) is_last: bool,
}

/// A protocol error that makes a connection unusable.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ProtocolError {
    /// The bytes are not a valid reply in this protocol.
    Malformed,
    /// A reply arrived with no request in flight.
    Unsolicited,
    /// The reply's header exceeds the length limit.
    HeadTooLong,
    /// The server announced that it closes the connection.
    Closing,
}

impl ProtocolError {
    /// Returns the error's label in the report.
    pub(crate) fn kind(self) -> &'static str {
        match self {
            Self::Malformed => "malformed answer",
            Self::Unsolicited => "unasked answer",
            Self::HeadTooLong => "endless answer",
            Self::Closing => "closed by answer",
        }
    }
}

/// A connection's decoder state within an incomplete reply.
#[derive(Debug)]
pub(crate) struct DecoderState {
    reply: reply::Decoder,
    head: response::Decoder,
}

impl DecoderState {
    /// Creates the state for a new connection.
    pub(crate) fn new() -> Self {
        Self { reply: reply::Decoder::new(REPLY_LIMITS), head: response::Decoder::new() }
    }
}

/// The destination of decoded replies: matches them to requests and records their outcomes.
#[derive(Debug)]
pub(crate) struct Sink<'a> {
    /// The connection's decoder state.
    pub(crate) progress: &'a mut DecoderState,
    /// Requests in flight, in the order sent.
    pub(crate) pending: &'a mut VecDeque<PendingRequest>,
    /// The thread's statistics.
    pub(crate) tally: &'a mut Tally,
    /// Time at which the bytes were read, in nanoseconds since the thread started.
    pub(crate) now_ns: u64,
}

impl Sink<'_> {
    fn first(&self) -> Result<PendingRequest, ProtocolError> {
        self.pending.front().copied().ok_or(ProtocolError::Unsolicited)
    }

    fn complete(&mut self, outcome: Outcome) {
        if let Some(request) = self.pending.pop_front() {
            self.tally.record(outcome, self.now_ns.saturating_sub(request.since_ns));
        }
    }

    fn refuse(&mut self, kind: &str) {
        self.tally.error(kind, 1);
        self.complete(Outcome::Refused);
    }
}

/// The fixed bytes of a request, with the key for number 0 as a placeholder.
#[derive(Clone, Debug)]
pub(crate) struct Template {
    bytes: Vec<u8>,
    digits_start: usize,
    digits_end: usize,
}

impl Template {
    /// Creates a template from `bytes`, which contain the key for number 0 at offset `key_at`.
    fn new(bytes: Vec<u8>, key_at: usize, pattern: &KeyPattern) -> Self {
        let digits_end = key_at + pattern.digits_end;
        Self { bytes, digits_start: digits_end - pattern.digits_count, digits_end }
    }

    fn append(&self, number: u64, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&self.bytes);
        write_digits(&mut out[start + self.digits_start..start + self.digits_end], number);
    }
}

/// Encodes requests and verifies replies for one protocol.
#[derive(Debug)]
pub(crate) struct Codec {
    name: ProtocolName,
    get: Template,
    set: Template,
    /// The bytes that follow the value in a write request.
    set_tail: Vec<u8>,
    greeting: Vec<u8>,
    key_len: usize,
    values: Values,
}

impl Codec {
    /// Builds the request templates.
    ///
    /// # Errors
    ///
    /// Fails if the protocol cannot express the TTL.
    pub(crate) fn new(
        name: ProtocolName,
        pattern: &KeyPattern,
        values: Values,
        framing: &Framing,
    ) -> anyhow::Result<Self> {
        let key_len = pattern.zero.len();
        let ttl_ms = framing.ttl.map(|ttl| ttl.as_millis());
        let auth = framing.login.as_ref();
        let (get, set, set_tail) = match name {
            ProtocolName::Resp => resp::templates(pattern, ttl_ms),
            ProtocolName::Http => http::templates(pattern, framing, ttl_ms),
            ProtocolName::Memcached => {
                let ttl_s = framing.ttl.map_or(0, |ttl| ttl.as_secs());
                if framing.ttl.is_some() {
                    std::num::NonZeroU64::new(ttl_s)
                        .context("memcached requires a --ttl of at least 1 second")?;
                }
                memcached::templates(pattern, ttl_s)
            }
        };
        let greeting = match (name, auth) {
            (ProtocolName::Resp, Some(login)) => resp::auth(login),
            _ => Vec::new(),
        };
        Ok(Self { name, get, set, set_tail, greeting, key_len, values })
    }

    /// Returns the codec's protocol.
    pub(crate) fn name(&self) -> ProtocolName {
        self.name
    }

    /// Returns the bytes to send first on a new connection: a RESP `AUTH` command, or nothing.
    pub(crate) fn greeting(&self) -> &[u8] {
        &self.greeting
    }

    /// Appends a request to the batch in `out`. `previous` is the preceding request of the same
    /// batch.
    pub(crate) fn request(
        &self,
        number: u64,
        operation: Operation,
        previous: Option<&mut PendingRequest>,
        out: &mut Vec<u8>,
    ) {
        match operation {
            Operation::Get if self.name == ProtocolName::Memcached => {
                self.join_get(number, previous, out);
            }
            Operation::Get => self.get.append(number, out),
            Operation::Set => {
                let value = self.values.of(number);
                self.set.append(number, out);
                match self.name {
                    ProtocolName::Resp => Encoder::new(out, Protocol::Two).bulk_head(value.len()),
                    ProtocolName::Http => {
                        let len = u64::try_from(value.len()).unwrap_or(u64::MAX);
                        Head::resume(out).number("Content-Length", len).end();
                    }
                    ProtocolName::Memcached => {
                        let mut buffer = itoa::Buffer::new();
                        out.extend_from_slice(buffer.format(value.len()).as_bytes());
                        out.extend_from_slice(b"\r\n");
                    }
                }
                value.append_to(out);
                out.extend_from_slice(&self.set_tail);
            }
        }
    }

    /// Appends a memcached read, merging it into the preceding `get` command if there is one.
    fn join_get(&self, number: u64, previous: Option<&mut PendingRequest>, out: &mut Vec<u8>) {
        match previous {
            Some(request) if request.operation == Operation::Get => {
                request.is_last = false;
                out.truncate(out.len() - b"\r\n".len());
            }
            Some(_) | None => out.extend_from_slice(b"get"),
        }
        self.get.append(number, out);
    }

    /// Consumes the complete replies at the start of `bytes` and returns their total length.
    ///
    /// # Errors
    ///
    /// Fails on a protocol error that makes the connection unusable.
    pub(crate) fn consume_replies(
        &self,
        bytes: &[u8],
        sink: &mut Sink<'_>,
    ) -> Result<usize, ProtocolError> {
        let mut used = 0;
        while used < bytes.len() {
            let rest = &bytes[used..];
            let len = match self.name {
                ProtocolName::Resp => resp::consume_reply(rest, &self.values, sink)?,
                ProtocolName::Http => http::consume_response(rest, &self.values, sink)?,
                ProtocolName::Memcached => self.consume_memcached_reply(rest, sink)?,
            };
            match len {
                Some(len) => used += len,
                None => break,
            }
        }
        Ok(used)
    }

    fn consume_memcached_reply(
        &self,
        rest: &[u8],
        sink: &mut Sink<'_>,
    ) -> Result<Option<usize>, ProtocolError> {
        let key_of = |number| {
            let mut key = [0; 256];
            let zero = &self.get.bytes[1..=self.key_len];
            key[..self.key_len].copy_from_slice(zero);
            write_digits(&mut key[self.get.digits_start - 1..self.get.digits_end - 1], number);
            key
        };
        let is_key = |number, bytes: &[u8]| bytes == &key_of(number)[..self.key_len];
        memcached::consume_reply(rest, &self.values, is_key, sink)
    }
}

/// Returns the first line of `bytes` without its CRLF, or `None` if the line is incomplete.
fn line(bytes: &[u8]) -> Result<Option<&[u8]>, ProtocolError> {
    match memchr::memchr(b'\n', bytes) {
        Some(end) if end > 0 && bytes[end - 1] == b'\r' => Ok(Some(&bytes[..end - 1])),
        Some(_) => Err(ProtocolError::Malformed),
        None if bytes.len() > LINE_LEN_MAX => Err(ProtocolError::HeadTooLong),
        None => Ok(None),
    }
}

/// Parses all of `digits` as a decimal number.
fn decimal(digits: &[u8]) -> Option<usize> {
    if digits.is_empty() || digits.len() > 10 {
        return None;
    }
    digits.iter().try_fold(0usize, |sum, byte| {
        let digit = byte.wrapping_sub(b'0');
        (digit <= 9).then(|| sum * 10 + usize::from(digit))
    })
}
