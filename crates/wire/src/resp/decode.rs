//! Decodes client commands: arrays of bulk strings, and inline commands.
//!
//! The decoder takes the unconsumed bytes of a connection and appends the arguments to a
//! caller-supplied vector as ranges of those bytes. A complete command needs no copy or allocation.
//! For an incomplete command the decoder remembers its position, so a command that arrives byte by
//! byte is still parsed only once. The error texts are those of Redis 7.2 (`networking.c`), because
//! clients match on them.

use alloc::vec::Vec;
use core::ops::Range;

/// Maximum number of arguments in a command, as in Redis.
pub(crate) const ARGS_MAX: usize = 1024 * 1024;
/// Maximum length of an inline command in bytes, as in Redis.
pub(crate) const LINE_LEN_MAX: usize = 64 * 1024;
/// Maximum length of a length or count line, in bytes. Redis allows 64 KiB, but no valid number is
/// that long, and the lower limit avoids rescanning a long line each time more input arrives.
pub(crate) const LENGTH_LINE_LEN_MAX: usize = 64;
/// Maximum number of arguments from an unauthenticated client, as in Redis.
pub(crate) const ARGS_MAX_UNAUTHENTICATED: usize = 10;
/// Maximum argument length from an unauthenticated client in bytes, as in Redis.
pub(crate) const ARG_LEN_MAX_UNAUTHENTICATED: usize = 16 * 1024;

/// The limits that currently apply to a connection's commands.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of arguments in a command.
    pub args_max: usize,
    /// Maximum length of an argument, in bytes.
    pub arg_len_max: usize,
}

/// The result of decoding the start of the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decoded {
    /// A complete command, whose arguments were appended. If there are none (an empty line or
    /// array), there is nothing to execute.
    Command {
        /// Number of bytes consumed.
        used: usize,
    },
    /// An inline command. Split its line with [`inline::split_args`](super::inline::split_args).
    Inline {
        /// The line without its line feed, as a range of the input.
        line: Range<usize>,
        /// Number of bytes consumed.
        used: usize,
    },
    /// More input is needed.
    Incomplete,
}

/// A protocol violation by the client. The text is the error that Redis sends before closing the
/// connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The argument count is not a number or exceeds the limit.
    #[error("ERR Protocol error: invalid multibulk length")]
    BadArgCount,
    /// The argument count exceeds the limit for unauthenticated clients.
    #[error("ERR Protocol error: unauthenticated multibulk length")]
    UnauthenticatedArgCount,
    /// An argument's length exceeds the limit for unauthenticated clients.
    #[error("ERR Protocol error: unauthenticated bulk length")]
    UnauthenticatedArgLen,
    /// An argument starts with this byte instead of `$`.
    #[error("ERR Protocol error: expected '$', got '{}'", char::from(*.0))]
    ExpectedBulk(u8),
    /// An argument's length is not a number, is negative or exceeds the limit.
    #[error("ERR Protocol error: invalid bulk length")]
    BadArgLen,
    /// An argument's length line is too long.
    #[error("ERR Protocol error: too big bulk count string")]
    LengthTooLong,
    /// The argument count line is too long.
    #[error("ERR Protocol error: too big mbulk count string")]
    CountTooLong,
    /// An inline command is too long.
    #[error("ERR Protocol error: too big inline request")]
    InlineTooLong,
    /// A quote in an inline command is not closed, or a closing quote is not followed by
    /// whitespace.
    #[error("ERR Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    /// A command exceeds the receiver's buffer limit for one command.
    #[error("ERR Protocol error: too big command")]
    CommandTooLong,
    /// A line looks like HTTP, which may be a cross-protocol request from a web page.
    #[error("ERR Protocol error: an HTTP request was sent to the RESP port")]
    CrossProtocol,
}

/// The argument that an incomplete command is waiting for.
#[derive(Clone, Copy, Debug)]
pub struct PendingArg<'a> {
    /// The preceding arguments, as ranges of the input.
    pub args: &'a [Range<usize>],
    /// Offset of the argument's length line.
    pub line: usize,
    /// Offset of the argument's first byte, which may not have arrived yet.
    pub start: usize,
    /// Length of the argument in bytes.
    pub len: usize,
}

/// Incremental command decoder. Holds the position within an incomplete command.
#[derive(Clone, Debug, Default)]
pub struct Decoder {
    /// Number of arguments still expected. 0 at the start of a command.
    missing: usize,
    /// Number of bytes of the command already parsed.
    done: usize,
    /// The complete arguments so far.
    args: Vec<Range<usize>>,
}

impl Decoder {
    /// Creates a decoder for a new connection.
    #[must_use]
    pub const fn new() -> Self {
        Self { missing: 0, done: 0, args: Vec::new() }
    }

    /// Returns whether the next byte starts a new command.
    #[inline]
    #[must_use]
    pub const fn is_between_commands(&self) -> bool {
        self.missing == 0 && self.done == 0
    }

    /// Returns the argument that an incomplete command is waiting for, or `None` if no valid length
    /// line has arrived for it yet. `input` must be the input of the last `decode` call.
    #[must_use]
    pub fn pending_arg(&self, input: &[u8], limits: Limits) -> Option<PendingArg<'_>> {
        if self.missing == 0 || input.get(self.done) != Some(&b'$') {
            return None;
        }
        let number = line(input, self.done.saturating_add(1), DecodeError::LengthTooLong);
        let (len, start) = number.ok().flatten()?;
        let len = len.and_then(|len| usize::try_from(len).ok())?;
        (len <= limits.arg_len_max).then_some(PendingArg {
            args: &self.args,
            line: self.done,
            start,
            len,
        })
    }

    /// Returns the bytes allocated for the state of an incomplete command.
    #[must_use]
    pub const fn allocated_len(&self) -> usize {
        self.args.capacity().saturating_mul(size_of::<Range<usize>>())
    }

    /// Returns the minimum number of additional bytes needed to complete the command. Decoding
    /// again before they arrive is unnecessary. `input` must be the input of the last `decode`
    /// call.
    #[must_use]
    pub fn missing_len(&self, input: &[u8], limits: Limits) -> usize {
        // The encoded length of an empty argument.
        const ARG_LEN_MIN: usize = b"$0\r\n\r\n".len();
        let (end, later) = match self.pending_arg(input, limits) {
            Some(pending_arg) => {
                let end = pending_arg.start.saturating_add(pending_arg.len).saturating_add(2);
                (end, self.missing.saturating_sub(1))
            }
            None => (self.done, self.missing),
        };
        end.saturating_add(later.saturating_mul(ARG_LEN_MIN)).saturating_sub(input.len())
    }

    /// Continues an incomplete command in `input` without finishing it. Returns whether it is valid
    /// so far and still incomplete. If not, [`Self::decode`] has the result.
    pub fn advance(&mut self, input: &[u8], limits: Limits) -> bool {
        while self.missing > 0 {
            match bulk(input, self.done, limits) {
                Ok(Some((range, next))) if self.missing > 1 => {
                    self.args.push(range);
                    (self.done, self.missing) = (next, self.missing.saturating_sub(1));
                }
                last => return matches!(last, Ok(None)),
            }
        }
        false
    }

    /// Decodes the command at the start of `input` and appends its arguments to `args` as ranges of
    /// `input`.
    ///
    /// After [`Decoded::Incomplete`] nothing has been appended, and the next call must pass the
    /// same bytes followed by more.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] if the input is invalid. The caller must send the error and close the
    /// connection.
    #[inline]
    pub fn decode(
        &mut self,
        input: &[u8],
        limits: Limits,
        args: &mut Vec<Range<usize>>,
    ) -> Result<Decoded, DecodeError> {
        if self.missing > 0 {
            return self.bulks(input, limits, args);
        }
        match input.first() {
            None => Ok(Decoded::Incomplete),
            Some(b'*') if self.done == 0 => self.array(input, limits, args),
            Some(_) => self.inline(input),
        }
    }

    #[inline]
    fn array(
        &mut self,
        input: &[u8],
        limits: Limits,
        args: &mut Vec<Range<usize>>,
    ) -> Result<Decoded, DecodeError> {
        let Some((count, at)) = line(input, 1, DecodeError::CountTooLong)? else {
            return Ok(Decoded::Incomplete);
        };
        let count = count.ok_or(DecodeError::BadArgCount)?;
        let Ok(count) = usize::try_from(count) else { return Ok(Decoded::Command { used: at }) };
        if count > limits.args_max {
            return Err(if limits.args_max == ARGS_MAX_UNAUTHENTICATED {
                DecodeError::UnauthenticatedArgCount
            } else {
                DecodeError::BadArgCount
            });
        }
        self.done = at;
        self.missing = count;
        self.bulks(input, limits, args)
    }

    /// Parses the remaining arguments, resuming at the saved position.
    #[inline]
    fn bulks(
        &mut self,
        input: &[u8],
        limits: Limits,
        args: &mut Vec<Range<usize>>,
    ) -> Result<Decoded, DecodeError> {
        let mut at = core::mem::take(&mut self.done);
        let mut missing = core::mem::take(&mut self.missing);
        // The arguments of an incomplete command stay in the decoder and move to the caller once,
        // on completion. This avoids copying them for every piece of a command that arrives slowly.
        let mut kept = core::mem::take(&mut self.args);
        let is_resumed = !kept.is_empty();
        let before = args.len();
        while missing > 0 {
            let Some((range, next)) = bulk(input, at, limits)? else {
                kept.extend(args.drain(before..));
                *self = Self { missing, done: at, args: kept };
                return Ok(Decoded::Incomplete);
            };
            if is_resumed {
                kept.push(range);
            } else {
                args.push(range);
            }
            at = next;
            missing = missing.saturating_sub(1);
        }
        args.append(&mut kept);
        Ok(Decoded::Command { used: at })
    }

    fn inline(&mut self, input: &[u8]) -> Result<Decoded, DecodeError> {
        let from = self.done.min(input.len());
        let unseen = input.get(from..).unwrap_or_default();
        let Some(end) = memchr::memchr(b'\n', unseen).map(|found| found.saturating_add(from))
        else {
            if input.len() > LINE_LEN_MAX {
                return Err(DecodeError::InlineTooLong);
            }
            self.done = input.len();
            return Ok(Decoded::Incomplete);
        };
        *self = Self::new();
        if end > LINE_LEN_MAX {
            return Err(DecodeError::InlineTooLong);
        }
        let text = input.get(..end).unwrap_or_default();
        let is_http = |word: &[u8]| {
            text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
        };
        if is_http(b"post ") || is_http(b"host:") {
            return Err(DecodeError::CrossProtocol);
        }
        Ok(Decoded::Inline { line: 0..end, used: end.saturating_add(1) })
    }
}

/// Returns the limits for a client that has authenticated or does not need to.
#[must_use]
pub const fn limits(arg_len_max: usize) -> Limits {
    Limits { args_max: ARGS_MAX, arg_len_max }
}

/// The limits for an unauthenticated client.
pub const LIMITS_UNAUTHENTICATED: Limits =
    Limits { args_max: ARGS_MAX_UNAUTHENTICATED, arg_len_max: ARG_LEN_MAX_UNAUTHENTICATED };

/// Parses the bulk string at `at`. Returns its range and the offset of the next element, or `None`
/// if it is incomplete.
#[inline]
pub(super) fn bulk(
    input: &[u8],
    at: usize,
    limits: Limits,
) -> Result<Option<(Range<usize>, usize)>, DecodeError> {
    match short_bulk(input, at, limits) {
        Some(found) => Ok(Some(found)),
        None => bulk_slow(input, at, limits),
    }
}

/// Fast path for a complete bulk string of fewer than 1000 bytes, which covers nearly all. Returns
/// `None` in every other case.
#[inline]
fn short_bulk(input: &[u8], at: usize, limits: Limits) -> Option<(Range<usize>, usize)> {
    let &[b'$', ref line @ ..] = input.get(at..)?.first_chunk::<6>()? else { return None };
    let (len, line_len) = short_number(line)?;
    let len = usize::from(len);
    // The line is within the input and `len` is small, so none of these sums can wrap.
    let start = at.wrapping_add(1).wrapping_add(line_len);
    let end = start.wrapping_add(len);
    let next = end.wrapping_add(2);
    (len <= limits.arg_len_max && next <= input.len()).then_some((start..end, next))
}

/// Slow path of [`bulk`], for any input.
#[inline(never)]
fn bulk_slow(
    input: &[u8],
    at: usize,
    limits: Limits,
) -> Result<Option<(Range<usize>, usize)>, DecodeError> {
    match input.get(at) {
        None => return Ok(None),
        Some(b'$') => {}
        Some(&byte) => return Err(DecodeError::ExpectedBulk(byte)),
    }
    let Some((len, start)) = line(input, at.saturating_add(1), DecodeError::LengthTooLong)? else {
        return Ok(None);
    };
    let len = len.and_then(|len| usize::try_from(len).ok()).ok_or(DecodeError::BadArgLen)?;
    if len > limits.arg_len_max {
        return Err(if limits.arg_len_max == ARG_LEN_MAX_UNAUTHENTICATED {
            DecodeError::UnauthenticatedArgLen
        } else {
            DecodeError::BadArgLen
        });
    }
    let end = start.saturating_add(len);
    let next = end.saturating_add(2);
    // As in Redis, the two bytes after the argument are skipped without being checked.
    Ok((next <= input.len()).then_some((start..end, next)))
}

/// Parses the number line at `at`. Returns the number (`None` if invalid) and the offset of the
/// next line, or `None` if the line is incomplete.
#[inline]
fn line(
    input: &[u8],
    at: usize,
    too_long: DecodeError,
) -> Result<Option<(Option<i64>, usize)>, DecodeError> {
    let first = input.get(at..).and_then(|rest| rest.first_chunk());
    match first.and_then(short_number) {
        Some((number, len)) => Ok(Some((Some(i64::from(number)), at.saturating_add(len)))),
        None => line_slow(input, at, too_long),
    }
}

/// Fast path for a line with one to three digits, which covers nearly all lengths. Returns the
/// number and the length of the line including CRLF, or `None` in every other case.
#[inline]
fn short_number(&[a, b, c, d, _]: &[u8; 5]) -> Option<(u16, usize)> {
    let digit = |byte: u8| {
        let digit = byte.wrapping_sub(b'0');
        (digit < 10).then_some(u16::from(digit))
    };
    let first = digit(a)?;
    if b == b'\r' {
        return Some((first, 3));
    }
    // Leading zeros are invalid.
    let second = digit(b).filter(|_| first > 0)?;
    let tens = first.wrapping_mul(10).wrapping_add(second);
    if c == b'\r' {
        return Some((tens, 4));
    }
    let third = digit(c)?;
    (d == b'\r').then_some((tens.wrapping_mul(10).wrapping_add(third), 5))
}

/// Slow path of [`line()`], for any input.
fn line_slow(
    input: &[u8],
    at: usize,
    too_long: DecodeError,
) -> Result<Option<(Option<i64>, usize)>, DecodeError> {
    let rest = input.get(at..).unwrap_or_default();
    let Some(end) = memchr::memchr(b'\r', rest) else {
        return if rest.len() > LENGTH_LINE_LEN_MAX { Err(too_long) } else { Ok(None) };
    };
    if end > LENGTH_LINE_LEN_MAX {
        return Err(too_long);
    }
    if end.saturating_add(1) >= rest.len() {
        return Ok(None);
    }
    let digits = rest.get(..end).and_then(|digits| core::str::from_utf8(digits).ok());
    let number = digits.filter(|text| is_canonical(text)).and_then(|text| text.parse().ok());
    Ok(Some((number, at.saturating_add(end).saturating_add(2))))
}

/// Returns whether an integer has the form that Redis accepts (`string2ll`): no `+`, no leading
/// zeros, no `-0`.
fn is_canonical(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    text == "0" || !digits.starts_with(['0', '+'])
}
