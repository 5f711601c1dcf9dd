//! HTTP/1.1 message framing. The workers' codec validates each request head before hyper sees it.
//!
//! hyper responds to a request that it cannot parse with a bare status and no body. To return
//! problem details instead, hyper receives a head only once it is complete and the codec has
//! accepted it, then the body, and no byte of the next head until it has responded. When the codec
//! rejects a head, hyper has seen none of it and has nothing to send, so the error response can be
//! written directly to the socket.
//!
//! Invariant: every byte passed to hyper belongs to the current message, unless the chunked
//! encoding is malformed. Malformed chunks are passed unchanged, and hyper aborts the request.

use ringhold_wire::http::decode::{Decoder, Refusal};

use super::long_uri;

/// Tracks message boundaries in the byte stream of a connection.
#[derive(Debug)]
pub(crate) struct Framer {
    decoder: Decoder,
    next: Position,
    /// Number of heads accepted.
    passed: u64,
}

#[derive(Debug)]
enum Position {
    /// Inside an incomplete head.
    Head,
    /// Number of bytes left in the message.
    Bytes(usize),
    /// Number of head bytes left before a chunked body.
    BytesBeforeChunks(usize),
    Chunks(Chunks),
}

impl Framer {
    /// Creates the state for a new connection.
    pub(crate) const fn new() -> Self {
        Self { decoder: Decoder::new(), next: Position::Head, passed: 0 }
    }

    /// Returns the number of heads accepted.
    pub(crate) fn passed(&self) -> u64 {
        self.passed
    }

    /// Returns whether the next byte belongs to an accepted message.
    pub(crate) fn is_in_message(&self) -> bool {
        !matches!(self.next, Position::Head)
    }

    /// Validates the head at the start of `bytes`. Returns true if it is accepted, and false if it
    /// is incomplete.
    ///
    /// # Errors
    ///
    /// The [`Refusal`] to respond with. No further requests can be read from the connection.
    pub(crate) fn validate_head(&mut self, bytes: &[u8]) -> Result<bool, Refusal> {
        let is_complete = self.decode_head(bytes)?;
        if is_complete && !long_uri::is_valid(bytes) {
            return Err(Refusal {
                status: 400,
                code: "malformed-request",
                detail: "malformed HTTP/1.1 request",
                is_head: false,
                allow: None,
                used: None,
                is_for_control: false,
            });
        }
        Ok(is_complete)
    }

    fn decode_head(&mut self, bytes: &[u8]) -> Result<bool, Refusal> {
        let next = match self.decoder.decode(bytes) {
            Ok(None) => return Ok(false),
            Ok(Some(request)) => Position::Bytes(request.head_len.saturating_add(request.body_len)),
            // The request's length is known, so its error is sent like any other response.
            Err(Refusal { used: Some(used), .. }) => Position::Bytes(used),
            // A chunked body. Any other request for the control plane has a known length or is not
            // HTTP/1.1.
            Err(Refusal { is_for_control: true, status: 501, .. }) => {
                Position::BytesBeforeChunks(head_len(bytes))
            }
            Err(refusal) => return Err(refusal),
        };
        (self.next, self.decoder) = (next, Decoder::new());
        self.passed += 1;
        Ok(true)
    }

    /// Records that `len` bytes were removed from the head that is about to be passed on.
    pub(crate) fn shorten(&mut self, len: usize) {
        if let Position::Bytes(left) | Position::BytesBeforeChunks(left) = &mut self.next {
            *left -= len;
        }
    }

    /// Consumes `bytes` up to the end of the current message and returns the number consumed.
    pub(crate) fn pass(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        while at < bytes.len() {
            match &mut self.next {
                Position::Head => break,
                Position::Bytes(left) | Position::BytesBeforeChunks(left)
                    if *left > bytes.len() - at =>
                {
                    *left -= bytes.len() - at;
                    at = bytes.len();
                }
                Position::Bytes(left) => {
                    at += *left;
                    self.next = Position::Head;
                }
                Position::BytesBeforeChunks(left) => {
                    at += *left;
                    self.next = Position::Chunks(Chunks::new());
                }
                Position::Chunks(chunks) => {
                    let (len, has_ended) = chunks.pass(&bytes[at..]);
                    at += len;
                    if has_ended {
                        self.next = Position::Head;
                    }
                }
            }
        }
        at
    }
}

/// Returns the length of the complete head at the start of `bytes`.
fn head_len(bytes: &[u8]) -> usize {
    // Empty lines before a request are ignored (RFC 9112, 2.2).
    let start = bytes.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
    let mut at = start;
    while let Some(len) = bytes[at..].iter().position(|&byte| byte == b'\n') {
        if matches!(&bytes[at..at + len], b"" | b"\r") {
            return at + len + 1;
        }
        at += len + 1;
    }
    bytes.len()
}

/// Parser state for a chunked body and its trailers (RFC 9112, 7.1). It mirrors hyper's parser byte
/// by byte, because both must agree on where a message ends.
#[derive(Clone, Copy, Debug)]
enum Chunks {
    /// Before or inside a chunk size.
    Size(Option<u64>),
    /// After a chunk size, in ignored bytes: whitespace, or an extension introduced by a semicolon.
    AfterSize { size: u64, is_extension: bool },
    /// Between the CR and LF of a size line.
    SizeEnd(u64),
    /// Number of bytes left in a chunk, including its CRLF.
    Data(u64),
    /// Inside the trailers.
    Trailers(Trailers),
    /// The chunked encoding is malformed.
    Malformed,
}

#[derive(Clone, Copy, Debug)]
enum Trailers {
    LineStart,
    /// Between the CR and LF that end the message.
    End,
    Line,
    /// Between the CR and LF of a trailer line.
    LineEnd,
}

impl Chunks {
    const fn new() -> Self {
        Self::Size(None)
    }

    /// Returns how many of `bytes` belong to the message, and whether the message ends there.
    fn pass(&mut self, bytes: &[u8]) -> (usize, bool) {
        let mut at = 0;
        while let Some(&byte) = bytes.get(at) {
            if matches!(self, Self::Malformed) {
                return (bytes.len(), false);
            }
            if let Self::Data(left) = *self {
                let rest = bytes.len() - at;
                let len = usize::try_from(left).unwrap_or(usize::MAX).min(rest);
                at += len;
                let left = left - u64::try_from(len).unwrap_or(left);
                *self = if left == 0 { Self::Size(None) } else { Self::Data(left) };
                continue;
            }
            at += 1;
            if matches!(self, Self::Trailers(Trailers::End)) && byte == b'\n' {
                return (at, true);
            }
            *self = self.after(byte);
        }
        (at, false)
    }

    /// Returns the state after `byte`, which must be neither chunk data nor the last byte of the
    /// message.
    fn after(self, byte: u8) -> Self {
        match (self, byte) {
            (Self::Size(size), b'0'..=b'9' | b'a'..=b'f' | b'A'..=b'F') => {
                let digit = char::from(byte).to_digit(16).map_or(0, u64::from);
                let grown = size.unwrap_or(0).checked_mul(16).map(|size| size + digit);
                // Adding 2 for the chunk's CRLF must not overflow.
                let grown = grown.filter(|&size| size < u64::MAX - 2);
                grown.map_or(Self::Malformed, |size| Self::Size(Some(size)))
            }
            (Self::Size(Some(size)), b' ' | b'\t') => Self::AfterSize { size, is_extension: false },
            (Self::Size(Some(size)) | Self::AfterSize { size, .. }, b';') => {
                Self::AfterSize { size, is_extension: true }
            }
            (Self::Size(Some(size)) | Self::AfterSize { size, .. }, b'\r') => Self::SizeEnd(size),
            (state @ Self::AfterSize { is_extension: false, .. }, b' ' | b'\t') => state,
            (state @ Self::AfterSize { is_extension: true, .. }, byte) if byte != b'\n' => state,
            (Self::SizeEnd(0), b'\n') => Self::Trailers(Trailers::LineStart),
            (Self::SizeEnd(size), b'\n') => Self::Data(size + 2),
            (Self::Trailers(Trailers::LineStart), b'\r') => Self::Trailers(Trailers::End),
            (Self::Trailers(Trailers::Line), b'\r') => Self::Trailers(Trailers::LineEnd),
            (Self::Trailers(Trailers::LineEnd), b'\n') => Self::Trailers(Trailers::LineStart),
            // A bare LF is part of the trailer line.
            (Self::Trailers(Trailers::LineStart | Trailers::Line), _) => {
                Self::Trailers(Trailers::Line)
            }
            _ => Self::Malformed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_boundaries_are_independent_of_read_sizes() {
        let messages = [
            "GET /livez HTTP/1.1\r\nHost: a\r\n\r\n",
            "POST /v1/batch HTTP/1.1\r\nHost: a\r\nContent-Length: 7\r\n\r\nGET / H",
            "\r\nPUT /v1/keys/k HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n\
             A;x=\"y\"\r\n0123456\r\n\r\r\n1\r\n\n\r\n0\r\nA: b\r\n\r\n",
            "PUT /v1/keys/k HTTP/1.1\nHost: a\nTransfer-Encoding: chunked\n\n0\r\n\r\n",
            "DELETE /v1/keys/k HTTP/1.1\r\nHost: a\r\n\r\n",
        ];
        let all = messages.concat();
        for cut in 1..all.len() {
            let mut framer = Framer::new();
            let (mut waiting, mut passing, mut seen) = (Vec::new(), Vec::new(), Vec::new());
            for piece in all.as_bytes().chunks(cut) {
                waiting.extend_from_slice(piece);
                while !waiting.is_empty() {
                    if !framer.is_in_message()
                        && !framer.validate_head(&waiting).expect("the heads are valid")
                    {
                        break;
                    }
                    let len = framer.pass(&waiting);
                    passing.extend(waiting.drain(..len));
                    if !framer.is_in_message() {
                        seen.push(String::from_utf8(std::mem::take(&mut passing)).expect("text"));
                    }
                }
            }
            assert_eq!(seen, messages, "in pieces of {cut}");
            assert_eq!(framer.passed(), 5);
        }
    }

    #[test]
    fn head_with_ambiguous_framing_is_rejected() {
        for (fields, status) in [
            ("Transfer-Encoding: gzip", 400),
            ("Transfer-Encoding: gzip, chunked", 501),
            ("Transfer-Encoding: chunked\r\nContent-Length: 1", 400),
            ("Content-Length: 1\r\nContent-Length: 2", 400),
            ("no field", 400),
        ] {
            let head = format!("PUT /v1/keys/k HTTP/1.1\r\nHost: a\r\n{fields}\r\n\r\n");
            let refusal = Framer::new().validate_head(head.as_bytes()).expect_err(fields);
            assert_eq!(refusal.status, status, "{fields}");
        }
    }

    #[test]
    fn chunked_message_ends_where_hyper_ends_it() {
        let head = "PUT /v1/keys/k HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
        let zeros = format!("{}\r\n\r\n", "0".repeat(20_000));
        for chunks in
            [&zeros, "1 \t;a=\"b\"\r\nx\r\n0 \r\n\r\n", "0\r\nA: b\n\r\n\r\n", "0\r\n\n \r\n\r\n"]
        {
            let bytes = format!("{head}{chunks}GET / HTTP/1.1\r\n\r\n");
            let mut framer = Framer::new();
            assert!(framer.validate_head(bytes.as_bytes()).expect("the head is valid"));
            assert_eq!(framer.pass(bytes.as_bytes()), head.len() + chunks.len(), "{chunks}");
            assert!(!framer.is_in_message());
        }
    }

    #[test]
    fn malformed_chunks_are_passed_to_hyper() {
        let head = "PUT /v1/keys/k HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
        for chunks in
            ["x\r\n", "-1\r\n", "fffffffffffffffff\r\n", "1\n", "1 x\r\n", "1;a\n", "\r\n"]
        {
            let bytes = format!("{head}{chunks}GET / HTTP/1.1\r\n\r\n");
            let mut framer = Framer::new();
            assert!(framer.validate_head(bytes.as_bytes()).expect("the head is valid"));
            assert_eq!(framer.pass(bytes.as_bytes()), bytes.len(), "{chunks}");
        }
    }
}
