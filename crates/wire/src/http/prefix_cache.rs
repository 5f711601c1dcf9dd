//! Fast paths for `GET` requests that differ from the previous one only in the key, and for
//! responses that differ only in numbers.
//!
//! A keep-alive client sends the same head repeatedly. Once one `GET` has been decoded as a plain
//! request, another with the same bytes around its key has the same meaning. Comparing those bytes
//! costs a fifth as much as decoding them. A node's responses also repeat until their `Date`
//! changes, once per second.

use alloc::vec::Vec;
use core::ops::Range;

use ringhold_types::limits::KEY_LEN_MAX;

use super::response::{Framing, Head, length};

/// The bytes before the key.
const PREFIX: &[u8; 13] = b"GET /v1/keys/";
/// The bytes that must follow the key, which rules out a query.
const VERSION: &[u8] = b" HTTP/1.1\r\n";
/// Maximum number of bytes cached after the key. This bounds the memory per connection.
const TAIL_LEN_MAX: usize = 512;

/// Caches the bytes after the key in a connection's last plain `GET`.
#[derive(Clone, Debug, Default)]
pub struct RequestCache {
    tail: Vec<u8>,
}

/// A `GET` that matched the cached head.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CachedRequest {
    /// The key, as a byte range of the input.
    pub key: Range<usize>,
    /// Length of the head in bytes.
    pub head_len: usize,
}

impl RequestCache {
    /// Creates an empty cache.
    #[must_use]
    pub const fn new() -> Self {
        Self { tail: Vec::new() }
    }

    /// Caches `head`, which must be a plain keep-alive `GET` without a body. `key` is the byte
    /// range of its key.
    pub fn remember(&mut self, head: &[u8], key: &Range<usize>) {
        let tail = head.get(key.end..).unwrap_or_default();
        let is_kept = head.starts_with(PREFIX)
            && key.start == PREFIX.len()
            && tail.starts_with(VERSION)
            && tail.len() <= TAIL_LEN_MAX;
        if is_kept && self.tail != tail {
            self.tail = tail.to_vec();
        }
    }

    /// Decodes the request at the start of `input` if it is complete and matches the cached head.
    #[inline]
    #[must_use]
    pub fn decode(&self, input: &[u8]) -> Option<CachedRequest> {
        if self.tail.is_empty() || input.first_chunk() != Some(PREFIX) {
            return None;
        }
        let rest = input.get(PREFIX.len()..)?;
        let key_len = rest.iter().take_while(|&&byte| is_plain(byte)).count();
        let is_repeated =
            (1..=KEY_LEN_MAX).contains(&key_len) && rest.get(key_len..)?.starts_with(&self.tail);
        let end = PREFIX.len().saturating_add(key_len);
        let head_len = end.saturating_add(self.tail.len());
        is_repeated.then_some(CachedRequest { key: PREFIX.len()..end, head_len })
    }
}

/// The bytes that precede the varying numbers of a `GET` response, in order: the body length, the
/// version, and the remaining time to live (twice). Only the first affects framing.
const NUMBER_PREFIXES: [&[u8]; 4] =
    [b"\r\ncontent-length: ", b"\r\netag: \"", b"ttl=", b"ttl-ms: "];
/// Maximum length of a cached response head, in bytes.
const RESPONSE_HEAD_LEN_MAX: usize = 1024;

/// Caches the head of a connection's last plain `GET` response.
#[derive(Clone, Debug, Default)]
pub struct ResponseCache {
    head: Vec<u8>,
    /// Byte ranges of the varying numbers in `head`. The first is the body length.
    numbers: Vec<Range<usize>>,
}

impl ResponseCache {
    /// Creates an empty cache.
    #[must_use]
    pub const fn new() -> Self {
        Self { head: Vec::new(), numbers: Vec::new() }
    }

    /// Caches `head` if it belongs to a keep-alive response with a value.
    pub fn remember(&mut self, head: &Head<'_>) {
        let is_value = head.status == 200 && matches!(head.framing, Framing::Length(1..));
        if !is_value || !head.is_plain || head.bytes.len() > RESPONSE_HEAD_LEN_MAX {
            return;
        }
        self.numbers.clear();
        let mut end = 0;
        for prefix in NUMBER_PREFIXES {
            let rest = head.bytes.get(end..).unwrap_or_default();
            match memchr::memmem::find(rest, prefix) {
                Some(found) => {
                    let start = end.saturating_add(found).saturating_add(prefix.len());
                    let digits = count_digits(head.bytes.get(start..).unwrap_or_default());
                    end = start.saturating_add(digits);
                    self.numbers.push(start..end);
                }
                // The length is not in the form that nodes write, so do not cache.
                None if self.numbers.is_empty() => return,
                None => {}
            }
        }
        self.head.clear();
        self.head.extend_from_slice(head.bytes);
    }

    /// Returns the head and body lengths if the head at the start of `input` matches the cached
    /// one.
    #[inline]
    #[must_use]
    pub fn decode(&self, input: &[u8]) -> Option<(usize, usize)> {
        let (mut rest, mut end, mut body_len) = (input, 0, 0);
        for number in &self.numbers {
            rest = rest.strip_prefix(self.head.get(end..number.start)?)?;
            let (digits, after) = rest.split_at(count_digits(rest));
            if end == 0 {
                body_len = length(digits)?;
            }
            (rest, end) = (after, number.end);
        }
        let body = rest.strip_prefix(self.head.get(end..)?)?;
        // An empty body may mean that there is no value, so leave it to the full decoder.
        (body_len > 0).then_some((input.len().saturating_sub(body.len()), body_len))
    }
}

#[inline]
fn count_digits(bytes: &[u8]) -> usize {
    bytes.iter().take_while(|byte| byte.is_ascii_digit()).count()
}

/// Returns whether a path byte is a literal that ends nothing (RFC 3986, section 3.3: `pchar`
/// except `%`).
#[inline]
const fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
        || matches!(byte, b'-' | b'.' | b'_' | b'~' | b'!' | b'$' | b'&' | b'\'' | b'(' | b')')
        || matches!(byte, b'*' | b'+' | b',' | b';' | b'=' | b':' | b'@')
}
