//! Reads that differ from the one before in nothing but their key, and answers in nothing but numbers.
//!
//! A client that keeps its connection sends the same head again and again: once one `GET` of a key was decoded and
//! found plain, another with the same bytes around its key means the same. That is found out by comparing them, at a
//! fifth of the cost of decoding. What a node answers repeats itself too, until the second of its `Date` is over.

use alloc::vec::Vec;
use core::ops::Range;

use ringhold_types::limits::KEY_LEN_MAX;

use super::response::{Framing, Head, length};

/// What stands before the key.
const PREFIX: &[u8; 13] = b"GET /v1/keys/";
/// What surely stands behind it: there is no query.
const VERSION: &[u8] = b" HTTP/1.1\r\n";
/// The longest rest of a head that is kept, in bytes: it is memory of a connection.
const TAIL_LEN_MAX: usize = 512;

/// The bytes behind the key of a connection's last plain read.
#[derive(Clone, Debug, Default)]
pub struct Repeat {
    tail: Vec<u8>,
}

/// A read that repeats the one before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repeated {
    /// Its key, as a range of the input.
    pub key: Range<usize>,
    /// The bytes of its head.
    pub head_len: usize,
}

impl Repeat {
    /// Before the first request.
    #[must_use]
    pub const fn new() -> Self {
        Self { tail: Vec::new() }
    }

    /// Remembers `head`, that of a plain read without a body whose connection stays open, of the key in `key`.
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

    /// The request that `input` begins with, if it is whole and a repetition.
    #[inline]
    #[must_use]
    pub fn decode(&self, input: &[u8]) -> Option<Repeated> {
        if self.tail.is_empty() || input.first_chunk() != Some(PREFIX) {
            return None;
        }
        let rest = input.get(PREFIX.len()..)?;
        let key_len = rest.iter().take_while(|&&byte| is_plain(byte)).count();
        let is_repeated =
            (1..=KEY_LEN_MAX).contains(&key_len) && rest.get(key_len..)?.starts_with(&self.tail);
        let end = PREFIX.len().saturating_add(key_len);
        let head_len = end.saturating_add(self.tail.len());
        is_repeated.then_some(Repeated { key: PREFIX.len()..end, head_len })
    }
}

/// What stands before the numbers in which answers to reads differ, in their order: the body's length, the version, and the time that is left, twice. None
/// but the first says how an answer is read.
const MARKS: [&[u8]; 4] = [b"\r\ncontent-length: ", b"\r\netag: \"", b"max-age=", b"ttl="];
/// The longest head of an answer that is kept, in bytes.
const KEPT_LEN_MAX: usize = 1024;

/// A connection's last plain answer to a read.
#[derive(Clone, Debug, Default)]
pub struct RepeatAnswer {
    head: Vec<u8>,
    /// Where its numbers are; that of the length first.
    numbers: Vec<Range<usize>>,
}

impl RepeatAnswer {
    /// Before the first answer.
    #[must_use]
    pub const fn new() -> Self {
        Self { head: Vec::new(), numbers: Vec::new() }
    }

    /// Remembers `head`, if it is that of a value on a connection that stays.
    pub fn remember(&mut self, head: &Head<'_>) {
        let is_value = head.status == 200 && matches!(head.framing, Framing::Length(1..));
        if !is_value || !head.is_plain || head.bytes.len() > KEPT_LEN_MAX {
            return;
        }
        self.numbers.clear();
        let mut end = 0;
        for mark in MARKS {
            let rest = head.bytes.get(end..).unwrap_or_default();
            match memchr::memmem::find(rest, mark) {
                Some(found) => {
                    let start = end.saturating_add(found).saturating_add(mark.len());
                    let digits = count_digits(head.bytes.get(start..).unwrap_or_default());
                    end = start.saturating_add(digits);
                    self.numbers.push(start..end);
                }
                // No node writes the length like that.
                None if self.numbers.is_empty() => return,
                None => {}
            }
        }
        self.head.clear();
        self.head.extend_from_slice(head.bytes);
    }

    /// How long the head is that `input` begins with, and its body, if it repeats the one that is remembered.
    #[inline]
    #[must_use]
    pub fn decode(&self, input: &[u8]) -> Option<(usize, usize)> {
        let (mut rest, mut end, mut body_len) = (input, 0, 0);
        for number in &self.numbers {
            rest = rest.strip_prefix(self.head.get(end..number.start)?)?;
            let (digits, behind) = rest.split_at(count_digits(rest));
            if end == 0 {
                body_len = length(digits)?;
            }
            (rest, end) = (behind, number.end);
        }
        let body = rest.strip_prefix(self.head.get(end..)?)?;
        // An empty one may say that there is no value.
        (body_len > 0).then_some((input.len().saturating_sub(body.len()), body_len))
    }
}

#[inline]
fn count_digits(bytes: &[u8]) -> usize {
    bytes.iter().take_while(|byte| byte.is_ascii_digit()).count()
}

/// Whether a byte of a path stands for itself and ends nothing (RFC 3986, section 3.3: `pchar` but for `%`).
#[inline]
const fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
        || matches!(byte, b'-' | b'.' | b'_' | b'~' | b'!' | b'$' | b'&' | b'\'' | b'(' | b')')
        || matches!(byte, b'*' | b'+' | b',' | b';' | b'=' | b':' | b'@')
}
