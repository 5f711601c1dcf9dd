//! Finds the requests in a connection's input. The first byte selects text or binary.
//!
//! ```text
//!              first key of several             a key is too long
//!   Command ─────────────────────────▶ Keys ───────────────────────▶ DiscardedLine
//!    │   ▲ ◀───────────────────────────  │                                │
//!    │   │         end of the line                                        │
//!    │   ├────────────────────────────────────────────────────────────────┘
//!    ▼   │
//!   Discarded: the value of an invalid request
//! ```
//!
//! Discarding such a value keeps its bytes from being executed as commands. An oversized `set`
//! gets there through `Oversized`, because it yields two requests: a removal, and then the refusal.

use super::encode::Envelope;
use super::tokens::{Word, expiration, rest_of_line, word};
use super::{
    BinaryFormat, Expiration, Format, Get, Invalid, KEY_LEN_MAX, LINE_LEN_MAX, Operation, Request,
    Store, binary, text,
};

/// The decoder of one connection. A copy taken before a request decodes that request again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Decoder {
    /// `None` until the first byte has arrived.
    is_binary: Option<bool>,
    state: State,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Command,
    Keys(Retrieval),
    /// The number of bytes left to discard.
    Discarded(u32),
    DiscardedLine,
    /// At the last byte before a value of this length, whose refusal is due.
    Oversized(u32, Envelope),
}

/// The options that all keys of a text read share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Retrieval {
    has_cas: bool,
    touch: Option<Expiration>,
}

/// The result of one call to [`Decoder::decode`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decoded {
    /// A request, and the offset after it.
    Request(Request, usize),
    /// The input up to this offset belongs to a request that was already refused.
    Discarded(usize),
    /// At least this many more bytes must arrive.
    Incomplete(usize),
}

impl Decoder {
    /// Decodes the input at offset `start`. A value may have up to `value_len_max` bytes.
    #[inline(always)]
    pub fn decode(&mut self, input: &[u8], start: usize, value_len_max: usize) -> Decoded {
        let Some(rest @ [first, ..]) = input.get(start..) else { return Decoded::Incomplete(1) };
        let line = input.get(..start.saturating_add(LINE_LEN_MAX)).unwrap_or(input);
        let decoded = match self.state {
            State::Keys(retrieval) => match word(line, start) {
                Some(key) => return self.next_key(retrieval, key),
                None => None,
            },
            State::Command if *self.is_binary.get_or_insert(*first == binary::REQUEST_MAGIC) => {
                return self.packet(input, start, value_len_max);
            }
            State::Command => match text::parse_plain_set(input, start, value_len_max) {
                Some((request, next)) => return Decoded::Request(request, next),
                None => self.command(input, line, start, value_len_max),
            },
            State::Discarded(len) => {
                let left = len.saturating_sub(rest.len().try_into().unwrap_or(u32::MAX));
                self.discard(left);
                return Decoded::Discarded(start.saturating_add(len as usize).min(input.len()));
            }
            State::Oversized(len, envelope) => return self.refuse_oversized(len, envelope, start),
            State::DiscardedLine => {
                let next = rest_of_line(input, start).map(|(_, next)| next);
                self.state = if next.is_some() { State::Command } else { State::DiscardedLine };
                return Decoded::Discarded(next.unwrap_or(input.len()));
            }
        };
        match decoded {
            Some(decoded) => decoded,
            None if rest.len() < LINE_LEN_MAX => Decoded::Incomplete(1),
            None => refuse(Invalid::Framing, Format::Line, line.len()),
        }
    }

    /// Returns the envelope for an error that belongs to no request.
    #[must_use]
    pub fn envelope(&self) -> Envelope {
        match self.is_binary {
            Some(true) => Envelope::Binary(BinaryFormat::default()),
            Some(false) | None => Envelope::Text,
        }
    }

    fn discard(&mut self, len: u32) {
        self.state = if len == 0 { State::Command } else { State::Discarded(len) };
    }

    fn packet(&mut self, input: &[u8], start: usize, value_len_max: usize) -> Decoded {
        let Some(header) = input.get(start..).and_then(binary::Header::parse) else {
            return Decoded::Incomplete(1);
        };
        let body = start.saturating_add(binary::HEADER_LEN);
        if let Err(invalid) = header.check(value_len_max) {
            if invalid == Invalid::TooLarge {
                return self.oversized_packet(&header, input, body);
            }
            self.discard(header.body_len);
            return refuse(invalid, Format::Binary(header.format), body);
        }
        let end = body.saturating_add(header.body_len as usize);
        match end.saturating_sub(input.len()) {
            0 => Decoded::Request(header.request(input, body..end), end),
            missing_len => Decoded::Incomplete(missing_len),
        }
    }

    #[cold]
    fn oversized_packet(&mut self, header: &binary::Header, input: &[u8], body: usize) -> Decoded {
        let value = body.saturating_add(header.prefix_len());
        let len = header.body_len.saturating_sub(header.prefix_len().try_into().unwrap_or(0));
        match value.saturating_sub(input.len()) {
            0 => self.oversized(header.request(input, body..value), len, value),
            missing_len => Decoded::Incomplete(missing_len),
        }
    }

    /// Starts to refuse `request`, whose value takes `len` bytes from offset `value` on.
    #[cold]
    fn oversized(&mut self, request: Request, len: u32, value: usize) -> Decoded {
        let (envelope, last) = (request.envelope(), value.saturating_sub(1));
        if !matches!(request.operation, Operation::Store(store) if store.is_unconditional()) {
            return self.refuse_oversized(len, envelope, last);
        }
        // Each request must start at an offset of its own, so one byte is left for the refusal.
        self.state = State::Oversized(len, envelope);
        let operation =
            Operation::Store(Store { expiration: Expiration::After(0), ..Store::default() });
        let format = Format::Removal { is_base64: request.has_base64_key() };
        Decoded::Request(Request { operation, key: request.key, value: 0..0, format }, last)
    }

    #[cold]
    fn refuse_oversized(&mut self, len: u32, envelope: Envelope, last: usize) -> Decoded {
        self.discard(len);
        let format = match envelope {
            Envelope::Binary(binary) => Format::Binary(binary),
            Envelope::Silent | Envelope::Listed => Format::Silent,
            Envelope::Text | Envelope::Reset => Format::Line,
        };
        refuse(Invalid::TooLarge, format, last.saturating_add(1))
    }

    /// Decodes a text or meta command. Returns `None` if `line`, a prefix of `input`, lacks its
    /// end.
    fn command(
        &mut self,
        input: &[u8],
        line: &[u8],
        start: usize,
        value_len_max: usize,
    ) -> Option<Decoded> {
        let name = word(line, start)?.range;
        let (first, name) = (word(line, name.end)?, line.get(name)?);
        match name {
            b"get" | b"gets" if !first.range.is_empty() => {
                let retrieval = Retrieval { has_cas: name == b"gets", touch: None };
                return Some(self.first_key(retrieval, first));
            }
            b"gat" | b"gats" if !first.range.is_empty() => {
                let Some(touch) = expiration(line.get(first.range.clone())?) else {
                    self.state = State::DiscardedLine;
                    return Some(refuse(Invalid::Expiration, Format::Line, first.range.end));
                };
                let retrieval = Retrieval { has_cas: name == b"gats", touch: Some(touch) };
                return Some(self.first_key(retrieval, word(line, first.range.end)?));
            }
            _ => {}
        }
        let (tokens, next) = rest_of_line(line, first.range.end)?;
        let (mut request, value_len) = text::parse(line, name, first.range, tokens);
        let Some(value_len) = value_len else { return Some(Decoded::Request(request, next)) };
        if value_len as usize > value_len_max {
            return Some(self.oversized(request, value_len.saturating_add(2), next));
        }
        if let Operation::Invalid(_) = request.operation {
            self.discard(value_len.saturating_add(2));
            return Some(Decoded::Request(request, next));
        }
        request.value = next..next.saturating_add(value_len as usize);
        let end = request.value.end.saturating_add(2);
        match input.get(request.value.end..end) {
            None => return Some(Decoded::Incomplete(end.saturating_sub(input.len()))),
            Some(b"\r\n") => {}
            Some(_) => request.operation = Operation::Invalid(Invalid::Terminator),
        }
        Some(Decoded::Request(request, end))
    }

    #[inline(always)]
    fn first_key(&mut self, retrieval: Retrieval, key: Word) -> Decoded {
        if key.ends_line && (1..=KEY_LEN_MAX).contains(&key.range.len()) {
            return retrieval.request(key, false);
        }
        self.state = State::Keys(retrieval);
        self.next_key(retrieval, key)
    }

    #[inline(always)]
    fn next_key(&mut self, retrieval: Retrieval, key: Word) -> Decoded {
        match key.range.len() {
            0 => {
                self.state = State::Command;
                Decoded::Request(Request::keyless(Operation::Noop, Format::End), key.next)
            }
            1..=KEY_LEN_MAX => {
                // The line break is left for the request that ends the list.
                let next = if key.ends_line { key.range.end } else { key.next };
                retrieval.request(Word { next, ..key }, true)
            }
            _ => {
                self.state = State::DiscardedLine;
                refuse(Invalid::Syntax, Format::End, key.range.end)
            }
        }
    }
}

impl Retrieval {
    #[inline(always)]
    fn request(self, key: Word, is_listed: bool) -> Decoded {
        let operation = Operation::Get(Get { touch: self.touch, ..Get::default() });
        let format = Format::Value { has_cas: self.has_cas, is_listed };
        Decoded::Request(Request { operation, key: key.range, value: 0..0, format }, key.next)
    }
}

fn refuse(invalid: Invalid, format: Format, next: usize) -> Decoded {
    Decoded::Request(Request::keyless(Operation::Invalid(invalid), format), next)
}
