//! Client-side decoder for HTTP/1.1 responses, using `httparse`.
//!
//! [`Decoder`] parses the head. [`Body`] then decodes the body, which is delimited by
//! `Content-Length`, by chunked encoding or by the end of the connection (RFC 9112, 6.3). Neither
//! result depends on how the input is split: an invalid head is reported once its end has arrived,
//! and bytes beyond a limit are never examined. Ambiguous framing is an error (RFC 9112, 11.2).
//! Trailers are skipped, and obsolete line folding is rejected.

#[cfg(test)]
mod tests;

use core::mem::MaybeUninit;

/// Maximum length of a head, in bytes.
pub const HEAD_LEN_MAX: usize = 64 * 1024;
/// Maximum number of header fields.
pub(crate) const FIELDS_MAX: usize = 64;
/// Maximum length of a chunk size line including its extensions, in bytes.
pub(crate) const CHUNK_LINE_LEN_MAX: usize = 1024;
/// Maximum total size of the trailers, in bytes.
pub(crate) const TRAILERS_LEN_MAX: usize = 16 * 1024;
/// The prefix of every supported response.
const START: &[u8] = b"HTTP/1.";

/// The request's method, as far as it affects response framing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestMethod {
    /// `HEAD`: the response has no body, regardless of its headers.
    Head,
    /// Any other method.
    Other,
}

/// How a response body is delimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// A fixed number of bytes.
    Length(usize),
    /// Chunked transfer encoding.
    Chunked,
    /// The body ends when the connection closes.
    UntilClose,
}

/// The head of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head<'a> {
    /// Status code. After a 1xx status, another head follows for the same request.
    pub status: u16,
    /// How the body is delimited.
    pub framing: Framing,
    /// Whether the connection stays open after the body.
    pub is_keep_alive: bool,
    /// Whether a single `Content-Length` header determines both framing and keep-alive.
    pub is_plain: bool,
    /// The raw bytes of the head. The body follows them.
    pub bytes: &'a [u8],
}

impl<'a> Head<'a> {
    /// Parses the head again and calls `visit` with the name and value of each field.
    ///
    /// # Errors
    ///
    /// [`ResponseError::Malformed`] if a field that is irrelevant to framing contains invalid
    /// characters. No field is visited in that case.
    pub fn fields(&self, mut visit: impl FnMut(&'a str, &'a [u8])) -> Result<(), ResponseError> {
        let mut fields = [const { MaybeUninit::uninit() }; FIELDS_MAX];
        let mut head = httparse::Response::new(&mut []);
        parse(&mut head, self.bytes, &mut fields).map_err(|_| ResponseError::Malformed)?;
        for field in head.headers.iter() {
            visit(field.name, field.value);
        }
        Ok(())
    }

    /// Returns the value of the last field with this name, ignoring case. Searches backward from
    /// the end of the head.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&'a [u8]> {
        let mut rest = self.bytes;
        while let Some(end) = memchr::memrchr(b'\n', rest) {
            let (before, line) = rest.split_at(end);
            rest = before;
            if let Some((start, value)) = line.get(1..)?.split_at_checked(name.len())
                && let Some(value) = value.strip_prefix(b":")
                && start.eq_ignore_ascii_case(name.as_bytes())
            {
                return Some(value.trim_ascii());
            }
        }
        None
    }
}

/// A protocol violation by the server. The connection cannot be used further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    /// The input does not start like an HTTP/1 response.
    #[error("not an HTTP/1.1 response")]
    NotHttp,
    /// The head is malformed.
    #[error("malformed response head")]
    Malformed,
    /// More than [`FIELDS_MAX`] fields.
    #[error("the response has more than 64 header fields")]
    TooManyFields,
    /// The head does not end within [`HEAD_LEN_MAX`] bytes.
    #[error("the response head exceeds 64 KiB")]
    HeadTooLong,
    /// `Content-Length` is not a number, or has conflicting values.
    #[error("invalid Content-Length in the response")]
    BadLength,
    /// Both `Content-Length` and `Transfer-Encoding` are present.
    #[error("the response has both Content-Length and Transfer-Encoding")]
    TwoLengths,
    /// A transfer encoding other than `chunked`.
    #[error("unsupported Transfer-Encoding in the response")]
    UnknownEncoding,
    /// A chunk has an invalid size line or does not match its size.
    #[error("malformed chunk in the response")]
    BadChunk,
    /// The trailers exceed [`TRAILERS_LEN_MAX`] bytes.
    #[error("the response trailers exceed 16 KiB")]
    TrailersTooLong,
}

/// Incremental decoder for response heads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Decoder {
    /// Number of bytes already searched without finding the end of the head.
    seen: usize,
}

impl Decoder {
    /// Creates a decoder for a new connection.
    #[must_use]
    pub const fn new() -> Self {
        Self { seen: 0 }
    }

    /// Decodes the head at the start of `input`. Returns `None` if it is incomplete; the next call
    /// must then pass the same bytes followed by more.
    ///
    /// # Errors
    ///
    /// [`ResponseError`] if the response is invalid. The connection must be closed.
    #[inline]
    pub fn decode<'a>(
        &mut self,
        input: &'a [u8],
        method: RequestMethod,
    ) -> Result<Option<Head<'a>>, ResponseError> {
        let window = input.get(..HEAD_LEN_MAX).unwrap_or(input);
        if self.seen > 0 && !has_end(window, self.seen) {
            return self.wait(window);
        }
        if let Some(head) = decode_fast(window, method) {
            self.seen = 0;
            return Ok(Some(head));
        }
        self.decode_slow(window, method)
    }

    /// Slow path: parses an incomplete or uncommon head with `httparse`.
    fn decode_slow<'a>(
        &mut self,
        window: &'a [u8],
        method: RequestMethod,
    ) -> Result<Option<Head<'a>>, ResponseError> {
        let mut fields = [const { MaybeUninit::uninit() }; FIELDS_MAX];
        let mut head = httparse::Response::new(&mut []);
        match parse(&mut head, window, &mut fields) {
            Ok(httparse::Status::Complete(len)) => {
                self.seen = 0;
                let bytes = window.get(..len).unwrap_or_default();
                if !bytes.starts_with(START) {
                    return Err(ResponseError::NotHttp);
                }
                interpret(&head, bytes, method).map(Some)
            }
            Ok(httparse::Status::Partial) => self.wait(window),
            Err(_) if !has_end(window, 0) => self.wait(window),
            Err(_) if !window.starts_with(START) => Err(ResponseError::NotHttp),
            Err(httparse::Error::TooManyHeaders) => Err(ResponseError::TooManyFields),
            Err(_) => Err(ResponseError::Malformed),
        }
    }

    /// Handles an incomplete head. Fails if it cannot become valid.
    #[cold]
    fn wait<T>(&mut self, window: &[u8]) -> Result<Option<T>, ResponseError> {
        let len = window.len().min(START.len());
        if window.get(..len) != START.get(..len) {
            return Err(ResponseError::NotHttp);
        }
        if window.len() >= HEAD_LEN_MAX {
            return Err(ResponseError::HeadTooLong);
        }
        self.seen = window.len();
        Ok(None)
    }
}

type Fields<'a> = [MaybeUninit<httparse::Header<'a>>; FIELDS_MAX];

#[inline]
fn parse<'h, 'a>(
    head: &mut httparse::Response<'h, 'a>,
    bytes: &'a [u8],
    fields: &'h mut Fields<'a>,
) -> httparse::Result<usize> {
    httparse::ParserConfig::default().parse_response_with_uninit_headers(head, bytes, fields)
}

/// Returns whether an empty line ends in `window` after the first `seen` bytes.
fn has_end(window: &[u8], seen: usize) -> bool {
    let tail = window.get(seen.saturating_sub(2)..).unwrap_or_default();
    memchr::memchr_iter(b'\n', tail).any(|at| {
        matches!(tail.get(at.saturating_add(1)..), Some([b'\n', ..] | [b'\r', b'\n', ..]))
    })
}

/// Fast path for the common head: `HTTP/1.1` with one `Content-Length` and neither `Connection` nor
/// `Transfer-Encoding`. Other fields are skipped without validation, which takes a third of the
/// time of a full parse. Returns `None` for an incomplete head or any other kind.
#[inline]
fn decode_fast(window: &[u8], method: RequestMethod) -> Option<Head<'_>> {
    let [b'H', b'T', b'T', b'P', b'/', b'1', b'.', b'1', b' ', digits @ ..] = window else {
        return None;
    };
    let [hundreds @ b'1'..=b'9', tens @ b'0'..=b'9', ones @ b'0'..=b'9', b' ' | b'\r', ..] = digits
    else {
        return None;
    };
    let status = [hundreds, tens, ones].iter().fold(0u16, |sum, digit| {
        sum.saturating_mul(10).saturating_add(u16::from(digit.wrapping_sub(b'0')))
    });
    let mut body_len = None;
    let mut at = memchr::memchr(b'\n', window)?.saturating_add(1);
    for _ in 0..FIELDS_MAX {
        let rest = window.get(at..)?;
        let end = memchr::memchr(b'\n', rest)?;
        let line = rest.get(..end)?.strip_suffix(b"\r")?;
        at = at.saturating_add(end).saturating_add(1);
        let is = |name: &[u8]| {
            line.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name))
        };
        match line.first() {
            None => {
                let is_bodiless =
                    method == RequestMethod::Head || matches!(status, 100..200 | 204 | 304);
                let len = if is_bodiless { 0 } else { body_len? };
                let bytes = window.get(..at)?;
                return Some(Head {
                    status,
                    framing: Framing::Length(len),
                    is_keep_alive: true,
                    is_plain: body_len.is_some(),
                    bytes,
                });
            }
            // The ninth byte distinguishes it from `Content-Type`.
            Some(b'c' | b'C')
                if matches!(line.get(8), Some(b'l' | b'L')) && is(b"content-length") =>
            {
                let value = line.get(b"content-length".len()..)?.strip_prefix(b": ")?;
                let before = body_len.replace(length(value)?);
                if before.is_some() {
                    return None;
                }
            }
            Some(b'c' | b'C') if is(b"connection") => return None,
            Some(b't' | b'T') if is(b"transfer-encoding") => return None,
            Some(first) if first.is_ascii_alphabetic() => {}
            Some(_) => return None,
        }
    }
    None
}

/// Parses `digits` as a decimal length. Returns `None` if it is invalid or has more than 15 digits.
pub(super) fn length(digits: &[u8]) -> Option<usize> {
    if digits.is_empty() || digits.len() > 15 {
        return None;
    }
    digits.iter().try_fold(0usize, |sum, byte| {
        let digit = byte.wrapping_sub(b'0');
        let sum = sum.saturating_mul(10).saturating_add(usize::from(digit));
        (digit <= 9).then_some(sum)
    })
}

/// Determines framing and keep-alive from a parsed head.
fn interpret<'a>(
    head: &httparse::Response<'_, 'a>,
    bytes: &'a [u8],
    method: RequestMethod,
) -> Result<Head<'a>, ResponseError> {
    let status = head.code.unwrap_or_default();
    let is_http11 = head.version == Some(1);
    let (mut is_keep_alive, mut is_chunked) = (is_http11, false);
    let mut body_len: Option<usize> = None;
    for field in head.headers.iter() {
        let is = |name: &str| field.name.eq_ignore_ascii_case(name);
        match field.name.len() {
            10 if is("connection") => {
                for option in field.value.split(|&byte| byte == b',').map(<[u8]>::trim_ascii) {
                    if option.eq_ignore_ascii_case(b"close") {
                        is_keep_alive = false;
                    } else if option.eq_ignore_ascii_case(b"keep-alive") {
                        is_keep_alive = true;
                    }
                }
            }
            14 if is("content-length") => {
                let len = super::decode::decimal(field.value);
                let len = len.and_then(|len| usize::try_from(len).ok());
                let len = len.ok_or(ResponseError::BadLength)?;
                if body_len.replace(len).is_some_and(|before| before != len) {
                    return Err(ResponseError::BadLength);
                }
            }
            17 if is("transfer-encoding") => {
                let is_known =
                    is_http11 && field.value.trim_ascii().eq_ignore_ascii_case(b"chunked");
                if !is_known || is_chunked {
                    return Err(ResponseError::UnknownEncoding);
                }
                is_chunked = true;
            }
            _ => {}
        }
    }
    let framing = match (is_chunked, body_len) {
        (true, Some(_)) => return Err(ResponseError::TwoLengths),
        _ if method == RequestMethod::Head || matches!(status, 100..200 | 204 | 304) => {
            Framing::Length(0)
        }
        (true, None) => Framing::Chunked,
        (false, Some(len)) => Framing::Length(len),
        (false, None) => Framing::UntilClose,
    };
    let is_keep_alive = is_keep_alive && framing != Framing::UntilClose;
    Ok(Head { status, framing, is_keep_alive, is_plain: false, bytes })
}

/// A decoded piece of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece<'a> {
    /// Body content, possibly empty.
    pub content: &'a [u8],
    /// Number of input bytes consumed, including framing. 0 if more input is needed.
    pub used: usize,
    /// Whether the body ends here.
    pub is_last: bool,
}

/// State of the body decoder.
///
/// ```text
/// Length ──► End
/// ChunkLine ──► Chunk ──► ChunkEnd ──► ChunkLine
/// ChunkLine ──► Trailers ──► End                      the last chunk
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Number of body bytes remaining.
    Length(usize),
    /// Reading until the connection closes.
    UntilClose,
    /// Expecting a chunk size line.
    ChunkLine,
    /// Number of bytes remaining in the chunk.
    Chunk(usize),
    /// Expecting the CRLF after a chunk.
    ChunkEnd,
    /// Reading trailers, with the number of bytes read so far.
    Trailers(usize),
    /// The body is complete.
    End,
}

/// Incremental decoder for a response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Body {
    state: State,
}

impl Body {
    /// Creates a decoder for a body with the given framing.
    #[must_use]
    pub const fn new(framing: Framing) -> Self {
        let state = match framing {
            Framing::Length(0) => State::End,
            Framing::Length(len) => State::Length(len),
            Framing::Chunked => State::ChunkLine,
            Framing::UntilClose => State::UntilClose,
        };
        Self { state }
    }

    /// Returns whether the body would be complete if the connection closed now.
    #[must_use]
    pub const fn may_close(&self) -> bool {
        matches!(self.state, State::End | State::UntilClose)
    }

    /// Decodes as much of `input` as possible, up to the end of one chunk's content. Consumed bytes
    /// must not be passed again.
    ///
    /// # Errors
    ///
    /// [`ResponseError`] if the body is invalid. The connection must be closed.
    pub fn decode<'a>(&mut self, input: &'a [u8]) -> Result<Piece<'a>, ResponseError> {
        let mut used = 0usize;
        loop {
            let rest = input.get(used..).unwrap_or_default();
            let step = match self.state {
                State::ChunkLine => self.chunk_line(rest)?,
                State::ChunkEnd => match rest {
                    [] | [b'\r'] => None,
                    [b'\r', b'\n', ..] => {
                        self.state = State::ChunkLine;
                        Some(2)
                    }
                    _ => return Err(ResponseError::BadChunk),
                },
                State::Trailers(len) => self.trailer(rest, len)?,
                State::Length(_) | State::Chunk(_) | State::UntilClose | State::End => {
                    let content = self.content(rest);
                    used = used.saturating_add(content.len());
                    return Ok(Piece { content, used, is_last: self.state == State::End });
                }
            };
            match step {
                Some(len) => used = used.saturating_add(len),
                None => return Ok(Piece { content: &[], used, is_last: false }),
            }
        }
    }

    /// Consumes and returns the content at the start of `rest`.
    fn content<'a>(&mut self, rest: &'a [u8]) -> &'a [u8] {
        let (missing, after) = match self.state {
            State::Length(missing) => (missing, State::End),
            State::Chunk(missing) => (missing, State::ChunkEnd),
            State::UntilClose => return rest,
            State::ChunkLine | State::ChunkEnd | State::Trailers(_) | State::End => return &[],
        };
        let content = rest.get(..missing).unwrap_or(rest);
        let left = missing.saturating_sub(content.len());
        self.state = match (left, after) {
            (0, after) => after,
            (left, State::End) => State::Length(left),
            (left, _) => State::Chunk(left),
        };
        content
    }

    /// Parses a chunk size line and returns its length, or `None` if it is incomplete.
    fn chunk_line(&mut self, rest: &[u8]) -> Result<Option<usize>, ResponseError> {
        let window = rest.get(..CHUNK_LINE_LEN_MAX).unwrap_or(rest);
        match httparse::parse_chunk_size(window) {
            Ok(httparse::Status::Complete((len, size))) => {
                let size = usize::try_from(size).map_err(|_| ResponseError::BadChunk)?;
                self.state = if size == 0 { State::Trailers(0) } else { State::Chunk(size) };
                Ok(Some(len))
            }
            Ok(httparse::Status::Partial) if window.len() < CHUNK_LINE_LEN_MAX => Ok(None),
            Ok(httparse::Status::Partial) | Err(_) => Err(ResponseError::BadChunk),
        }
    }

    /// Skips one trailer line and returns its length, or `None` if it is incomplete. `before` is
    /// the number of trailer bytes already read.
    fn trailer(&mut self, rest: &[u8], before: usize) -> Result<Option<usize>, ResponseError> {
        let left = TRAILERS_LEN_MAX.saturating_sub(before);
        let window = rest.get(..left).unwrap_or(rest);
        let Some(end) = memchr::memchr(b'\n', window) else {
            return if window.len() == left {
                Err(ResponseError::TrailersTooLong)
            } else {
                Ok(None)
            };
        };
        let used = end.saturating_add(1);
        self.state = match window.get(..end) {
            Some([] | [b'\r']) => State::End,
            _ => State::Trailers(before.saturating_add(used)),
        };
        Ok(Some(used))
    }
}
