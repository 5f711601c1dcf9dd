//! Client-side decoder for RESP2 and RESP3 replies.
//!
//! [`Decoder::decode`] takes the unconsumed bytes of a connection and reports how many form the
//! first reply. For an incomplete reply it remembers which elements are complete, so a long array
//! that arrives in small pieces is parsed only once. It does not copy or allocate: strings borrow
//! from the input, and [`Reply::items`] iterates over the elements. Lengths are checked against
//! [`Limits`] before waiting for the data, and nesting is limited to [`DEPTH_MAX`].
//!
//! The streamed strings and aggregates of RESP3 (`$?`, `*?`) are not supported, because no server
//! sends them. Source: redis.io, "Redis serialization protocol specification".

#[cfg(test)]
mod tests;

/// Maximum length of a text line (simple string, error or big number), in bytes without CRLF.
pub(crate) const LINE_LEN_MAX: usize = 64 * 1024;
/// Maximum length of a number line, in bytes without CRLF. A double can have many digits.
pub(crate) const NUMBER_LEN_MAX: usize = 512;
/// Maximum nesting depth of aggregates. Redis 7.2 replies reach a depth of 7.
pub(crate) const DEPTH_MAX: usize = 32;
/// Length of a verbatim string's prefix: three format characters and a colon.
const FORMAT_LEN: usize = 4;

/// Limits on the replies that are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum length of a string, in bytes.
    pub bulk_len_max: usize,
    /// Maximum number of elements in an aggregate, or of pairs in a map.
    pub elements_max: usize,
}

/// One element of a reply: a value, or the header of an aggregate whose elements follow.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Item<'a> {
    /// `+`: a short string without line breaks.
    Simple(&'a [u8]),
    /// `-` or `!`: an error, starting with its code.
    Error(&'a [u8]),
    /// `:`: a signed 64-bit integer.
    Integer(i64),
    /// `$`: a binary-safe string.
    Bulk(&'a [u8]),
    /// `_`, or `$-1` and `*-1` in RESP2: null.
    Null,
    /// `,`: a floating-point number.
    Double(f64),
    /// `#`: a boolean.
    Boolean(bool),
    /// `(`: an arbitrary-precision integer, as decimal digits.
    BigNumber(&'a [u8]),
    /// `=`: human-readable text.
    Verbatim {
        /// A three-character format, such as `txt`.
        format: &'a [u8],
        /// The text after the format prefix.
        text: &'a [u8],
    },
    /// `*`: an array with this many elements.
    Array(usize),
    /// `%`: a map with this many pairs.
    Map(usize),
    /// `~`: a set with this many elements.
    Set(usize),
    /// `>`: an out-of-band push message with this many elements.
    Push(usize),
    /// `|`: this many attribute pairs, followed by the reply that they describe.
    Attribute(usize),
}

impl Item<'_> {
    /// Returns the number of child items that follow, or `None` if this is not an aggregate.
    #[must_use]
    pub const fn elements(&self) -> Option<usize> {
        match self {
            Self::Array(count) | Self::Set(count) | Self::Push(count) => Some(*count),
            Self::Map(pairs) | Self::Attribute(pairs) => Some(pairs.saturating_mul(2)),
            Self::Simple(_)
            | Self::Error(_)
            | Self::Integer(_)
            | Self::Bulk(_)
            | Self::Null
            | Self::Double(_)
            | Self::Boolean(_)
            | Self::BigNumber(_)
            | Self::Verbatim { .. } => None,
        }
    }
}

/// A protocol violation by the server. The connection cannot be used further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    /// The type byte is unknown.
    #[error("unknown reply type byte {0:#04x}")]
    UnknownKind(u8),
    /// A line or string is not terminated by CRLF.
    #[error("missing CRLF")]
    MissingCrlf,
    /// A number or boolean is malformed.
    #[error("invalid number")]
    BadNumber,
    /// A length is negative or not a number.
    #[error("invalid length")]
    BadLength,
    /// A line exceeds its length limit.
    #[error("a line exceeds {max} bytes")]
    LineTooLong {
        /// The limit, in bytes.
        max: usize,
    },
    /// A string's declared length exceeds the limit.
    #[error("a string of {len} bytes exceeds the limit of {max}")]
    TooLong {
        /// The declared length, in bytes.
        len: usize,
        /// The limit, in bytes.
        max: usize,
    },
    /// An aggregate's declared size exceeds the limit.
    #[error("an aggregate of {count} elements exceeds the limit of {max}")]
    TooMany {
        /// The declared number of elements, or of pairs for a map.
        count: usize,
        /// The limit.
        max: usize,
    },
    /// Aggregates are nested deeper than [`DEPTH_MAX`].
    #[error("aggregates are nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
}

/// A complete reply.
#[derive(Clone, Copy, Debug)]
pub struct Reply<'a> {
    /// The first item after any attributes: the value itself, or the header of an aggregate.
    pub head: Item<'a>,
    /// The raw bytes of the reply, including attributes. The next reply starts after them.
    pub bytes: &'a [u8],
}

impl<'a> Reply<'a> {
    /// Iterates over the items in wire order: attributes first, and headers before their elements.
    #[must_use]
    pub const fn items(&self) -> Items<'a> {
        Items { bytes: self.bytes, at: 0 }
    }
}

/// Iterator over the items of a complete reply.
#[derive(Clone, Debug)]
pub struct Items<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Iterator for Items<'a> {
    type Item = Item<'a>;

    fn next(&mut self) -> Option<Item<'a>> {
        // The decoder has already checked the reply against the limits.
        const NO_LIMITS: Limits = Limits { bulk_len_max: usize::MAX, elements_max: usize::MAX };
        let (found, end) = item(self.bytes, self.at, NO_LIMITS).ok().flatten()?;
        self.at = end;
        Some(found)
    }
}

/// An incomplete aggregate.
#[derive(Clone, Copy, Debug)]
struct Level {
    /// Number of elements still expected.
    missing: usize,
    /// Whether this is an attribute. An attribute does not count as an element: the item that it
    /// describes follows it.
    is_attribute: bool,
}

/// Incremental reply decoder. Holds the position within an incomplete reply.
#[derive(Clone, Debug)]
pub struct Decoder {
    limits: Limits,
    /// Number of bytes of the reply already parsed.
    done: usize,
    /// Offset of the reply's first item after its attributes.
    head: usize,
    levels: [Level; DEPTH_MAX],
    depth: usize,
}

impl Decoder {
    /// Creates a decoder for a new connection.
    #[must_use]
    pub const fn new(limits: Limits) -> Self {
        const EMPTY: Level = Level { missing: 0, is_attribute: false };
        Self { limits, done: 0, head: 0, levels: [EMPTY; DEPTH_MAX], depth: 0 }
    }

    /// Decodes the reply at the start of `input`. Returns `None` if it is incomplete; the next call
    /// must then pass the same bytes followed by more.
    ///
    /// # Errors
    ///
    /// [`ReplyError`] if the reply is invalid. The connection must be closed.
    #[inline]
    pub fn decode<'a>(&mut self, input: &'a [u8]) -> Result<Option<Reply<'a>>, ReplyError> {
        if self.done == 0 {
            // Fast paths for a single value.
            if let Some((bytes, end)) = short_bulk(input, self.limits) {
                let head = Item::Bulk(bytes);
                return Ok(Some(Reply { head, bytes: input.get(..end).unwrap_or_default() }));
            }
            let Some((head, end)) = item(input, 0, self.limits)? else { return Ok(None) };
            if head.elements().is_none() {
                return Ok(Some(Reply { head, bytes: input.get(..end).unwrap_or_default() }));
            }
        }
        self.nested(input)
    }

    /// Parses an aggregate reply, resuming at the saved position.
    fn nested<'a>(&mut self, input: &'a [u8]) -> Result<Option<Reply<'a>>, ReplyError> {
        loop {
            let Some((found, end)) = item(input, self.done, self.limits)? else { return Ok(None) };
            let is_attribute = matches!(found, Item::Attribute(_));
            if self.depth == 0 && !is_attribute {
                self.head = self.done;
            }
            self.done = end;
            match found.elements() {
                Some(0) if is_attribute => {}
                None | Some(0) => {
                    if self.complete_element() {
                        break;
                    }
                }
                Some(missing) => {
                    let level = self.levels.get_mut(self.depth).ok_or(ReplyError::TooDeep)?;
                    *level = Level { missing, is_attribute };
                    self.depth = self.depth.saturating_add(1);
                }
            }
        }
        let (at, used) = (self.head, self.done);
        (self.head, self.done, self.depth) = (0, 0, 0);
        let head = item(input, at, self.limits)?;
        Ok(head.map(|(head, _)| Reply { head, bytes: input.get(..used).unwrap_or_default() }))
    }

    /// Counts one complete element and closes the aggregates that it finishes. Returns whether the
    /// reply is complete.
    fn complete_element(&mut self) -> bool {
        while let Some(inner) = self.depth.checked_sub(1)
            && let Some(level) = self.levels.get_mut(inner)
        {
            level.missing = level.missing.saturating_sub(1);
            if level.missing > 0 {
                return false;
            }
            self.depth = inner;
            if level.is_attribute {
                return false;
            }
        }
        true
    }
}

/// Parses the item at `at` and returns it with the offset of the next, or `None` if it is
/// incomplete. For an aggregate, parses only the header.
fn item(input: &[u8], at: usize, limits: Limits) -> Result<Option<(Item<'_>, usize)>, ReplyError> {
    let Some(&kind) = input.get(at) else { return Ok(None) };
    let text = at.saturating_add(1);
    match kind {
        b'$' => bulk(input, text, limits),
        b'+' => with_line(input, text, LINE_LEN_MAX, |line| Ok(Item::Simple(line))),
        b'-' => with_line(input, text, LINE_LEN_MAX, |line| Ok(Item::Error(line))),
        b'(' => with_line(input, text, LINE_LEN_MAX, big_number),
        b':' => with_line(input, text, NUMBER_LEN_MAX, |line| number(line).map(Item::Integer)),
        b',' => with_line(input, text, NUMBER_LEN_MAX, double),
        b'#' => with_line(input, text, NUMBER_LEN_MAX, |line| match line {
            b"t" => Ok(Item::Boolean(true)),
            b"f" => Ok(Item::Boolean(false)),
            _ => Err(ReplyError::BadNumber),
        }),
        b'_' => with_line(input, text, NUMBER_LEN_MAX, |line| {
            if line.is_empty() { Ok(Item::Null) } else { Err(ReplyError::BadNumber) }
        }),
        b'!' | b'=' => sized(input, text, limits, kind),
        b'*' | b'%' | b'~' | b'>' | b'|' => with_line(input, text, NUMBER_LEN_MAX, |line| {
            if kind == b'*' && line == b"-1" {
                return Ok(Item::Null);
            }
            let count = length(line)?;
            if count > limits.elements_max {
                return Err(ReplyError::TooMany { count, max: limits.elements_max });
            }
            Ok(match kind {
                b'%' => Item::Map(count),
                b'~' => Item::Set(count),
                b'>' => Item::Push(count),
                b'|' => Item::Attribute(count),
                _ => Item::Array(count),
            })
        }),
        byte => Err(ReplyError::UnknownKind(byte)),
    }
}

/// Fast path for a complete bulk string at the start of `input` whose length has at most eight
/// digits. Returns its content and end offset, or `None` in every other case.
#[inline]
fn short_bulk(input: &[u8], limits: Limits) -> Option<(&[u8], usize)> {
    let [b'$', rest @ ..] = input else { return None };
    let (mut len, mut digits) = (0usize, 0usize);
    for byte in rest.iter().take(8) {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            break;
        }
        len = len.wrapping_mul(10).wrapping_add(usize::from(digit));
        digits = digits.wrapping_add(1);
    }
    if digits == 0 || rest.get(digits..digits.wrapping_add(2)) != Some(b"\r\n") {
        return None;
    }
    content(input, digits.wrapping_add(3), len, limits).ok().flatten()
}

/// Parses a bulk string whose length line starts at `at`.
fn bulk(input: &[u8], at: usize, limits: Limits) -> Result<Option<(Item<'_>, usize)>, ReplyError> {
    let Some((line, start)) = line(input, at, NUMBER_LEN_MAX)? else { return Ok(None) };
    if line == b"-1" {
        return Ok(Some((Item::Null, start)));
    }
    let found = content(input, start, length(line)?, limits)?;
    Ok(found.map(|(bytes, end)| (Item::Bulk(bytes), end)))
}

/// Parses a verbatim string or a bulk error.
fn sized(
    input: &[u8],
    at: usize,
    limits: Limits,
    kind: u8,
) -> Result<Option<(Item<'_>, usize)>, ReplyError> {
    let Some((line, start)) = line(input, at, NUMBER_LEN_MAX)? else { return Ok(None) };
    let Some((bytes, end)) = content(input, start, length(line)?, limits)? else {
        return Ok(None);
    };
    if kind == b'!' {
        return Ok(Some((Item::Error(bytes), end)));
    }
    match bytes.split_at_checked(FORMAT_LEN) {
        Some(([format @ .., b':'], text)) => Ok(Some((Item::Verbatim { format, text }, end))),
        _ => Err(ReplyError::BadLength),
    }
}

/// Returns the `len` bytes at `start`, which CRLF must follow, and the offset of the next item.
#[inline]
fn content(
    input: &[u8],
    start: usize,
    len: usize,
    limits: Limits,
) -> Result<Option<(&[u8], usize)>, ReplyError> {
    if len > limits.bulk_len_max {
        return Err(ReplyError::TooLong { len, max: limits.bulk_len_max });
    }
    let end = start.saturating_add(len);
    let next = end.saturating_add(2);
    let (Some(bytes), Some(tail)) = (input.get(start..end), input.get(end..next)) else {
        return Ok(None);
    };
    if tail == b"\r\n" { Ok(Some((bytes, next))) } else { Err(ReplyError::MissingCrlf) }
}

/// Parses the line at `at` with `read`.
#[inline]
fn with_line<'a>(
    input: &'a [u8],
    at: usize,
    len_max: usize,
    read: impl FnOnce(&'a [u8]) -> Result<Item<'a>, ReplyError>,
) -> Result<Option<(Item<'a>, usize)>, ReplyError> {
    match line(input, at, len_max)? {
        Some((line, next)) => Ok(Some((read(line)?, next))),
        None => Ok(None),
    }
}

/// Returns the line at `at` without its CRLF, and the offset of the next line.
#[inline]
fn line(input: &[u8], at: usize, len_max: usize) -> Result<Option<(&[u8], usize)>, ReplyError> {
    // The window includes the CRLF. Bytes beyond it are ignored, so that the result does not depend
    // on how the input is split.
    let window = len_max.saturating_add(2);
    let rest = input.get(at..).unwrap_or_default();
    let rest = rest.get(..window).unwrap_or(rest);
    let Some(end) = memchr::memchr(b'\n', rest) else {
        return if rest.len() == window {
            Err(ReplyError::LineTooLong { max: len_max })
        } else {
            Ok(None)
        };
    };
    match rest.get(..end) {
        Some([line @ .., b'\r']) => Ok(Some((line, at.saturating_add(end).saturating_add(1)))),
        _ => Err(ReplyError::MissingCrlf),
    }
}

/// Parses `digits` as a length or count.
#[inline]
fn length(digits: &[u8]) -> Result<usize, ReplyError> {
    if digits.is_empty() {
        return Err(ReplyError::BadLength);
    }
    digits.iter().try_fold(0usize, |sum, byte| {
        let digit = byte.wrapping_sub(b'0');
        let sum = (digit <= 9).then(|| sum.checked_mul(10)).flatten();
        sum.and_then(|sum| sum.checked_add(usize::from(digit))).ok_or(ReplyError::BadLength)
    })
}

fn number(line: &[u8]) -> Result<i64, ReplyError> {
    let text = core::str::from_utf8(line).map_err(|_| ReplyError::BadNumber)?;
    text.parse().map_err(|_| ReplyError::BadNumber)
}

fn double(line: &[u8]) -> Result<Item<'_>, ReplyError> {
    let text = core::str::from_utf8(line).map_err(|_| ReplyError::BadNumber)?;
    text.parse().map(Item::Double).map_err(|_| ReplyError::BadNumber)
}

fn big_number(line: &[u8]) -> Result<Item<'_>, ReplyError> {
    let digits = line.strip_prefix(b"-").or_else(|| line.strip_prefix(b"+")).unwrap_or(line);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return Err(ReplyError::BadNumber);
    }
    Ok(Item::BigNumber(line))
}
