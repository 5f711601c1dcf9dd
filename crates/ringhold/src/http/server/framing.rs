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
pub(crate) struct Heads {
    decoder: Decoder,
    next: Next,
    /// Number of heads accepted.
    passed: u64,
}

#[derive(Debug)]
enum Next {
    /// Inside an incomplete head.
    Head,
    /// Number of bytes left in the message.
    Bytes(usize),
    /// Number of head bytes left before a chunked body.
    BytesBeforeChunks(usize),
    Chunks(Chunks),
}

impl Heads {
    /// Creates the state for a new connection.
    pub(crate) const fn new() -> Self {
        Self { decoder: Decoder::new(), next: Next::Head, passed: 0 }
    }

    /// Returns the number of heads accepted.
    pub(crate) fn passed(&self) -> u64 {
        self.passed
    }

    /// Returns whether the next byte belongs to an accepted message.
    pub(crate) fn is_in_message(&self) -> bool {
        !matches!(self.next, Next::Head)
    }

    /// Validates the head at the start of `bytes`. Returns true if it is accepted, and false if it
    /// is incomplete.
    ///
    /// # Errors
    ///
    /// The [`Refusal`] to respond with. No further requests can be read from the connection.
    pub(crate) fn judge(&mut self, bytes: &[u8]) -> Result<bool, Refusal> {
        let is_whole = self.judge_frame(bytes)?;
        if is_whole && !long_uri::is_sound(bytes) {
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
        Ok(is_whole)
    }

    fn judge_frame(&mut self, bytes: &[u8]) -> Result<bool, Refusal> {
        let next = match self.decoder.decode(bytes) {
            Ok(None) => return Ok(false),
            Ok(Some(request)) => Next::Bytes(request.head_len.saturating_add(request.body_len)),
            // The request's length is known, so its error is sent like any other response.
            Err(Refusal { used: Some(used), .. }) => Next::Bytes(used),
            // A chunked body. Any other request for the control plane has a known length or is not
            // HTTP/1.1.
            Err(Refusal { is_for_control: true, status: 501, .. }) => {
                Next::BytesBeforeChunks(head_len(bytes))
            }
            Err(refusal) => return Err(refusal),
        };
        (self.next, self.decoder) = (next, Decoder::new());
        self.passed += 1;
        Ok(true)
    }

    /// Records that `len` bytes were removed from the head that is about to be passed on.
    pub(crate) fn shorten(&mut self, len: usize) {
        if let Next::Bytes(left) | Next::BytesBeforeChunks(left) = &mut self.next {
            *left -= len;
        }
    }

    /// Consumes `bytes` up to the end of the current message and returns the number consumed.
    pub(crate) fn pass(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        while at < bytes.len() {
            match &mut self.next {
                Next::Head => break,
                Next::Bytes(left) | Next::BytesBeforeChunks(left) if *left > bytes.len() - at => {
                    *left -= bytes.len() - at;
                    at = bytes.len();
                }
                Next::Bytes(left) => {
                    at += *left;
                    self.next = Next::Head;
                }
                Next::BytesBeforeChunks(left) => {
                    at += *left;
                    self.next = Next::Chunks(Chunks::new());
                }
                Next::Chunks(chunks) => {
                    let (len, has_ended) = chunks.pass(&bytes[at..]);
                    at += len;
                    if has_ended {
                        self.next = Next::Head;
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
    Behind { size: u64, is_extension: bool },
    /// Between the CR and LF of a size line.
    SizeEnd(u64),
    /// Number of bytes left in a chunk, including its CRLF.
    Data(u64),
    /// Inside the trailers.
    Trailers(Trailers),
    /// The chunked encoding is malformed.
    Broken,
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
            if matches!(self, Self::Broken) {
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
                grown.map_or(Self::Broken, |size| Self::Size(Some(size)))
            }
            (Self::Size(Some(size)), b' ' | b'\t') => Self::Behind { size, is_extension: false },
            (Self::Size(Some(size)) | Self::Behind { size, .. }, b';') => {
                Self::Behind { size, is_extension: true }
            }
            (Self::Size(Some(size)) | Self::Behind { size, .. }, b'\r') => Self::SizeEnd(size),
            (state @ Self::Behind { is_extension: false, .. }, b' ' | b'\t') => state,
            (state @ Self::Behind { is_extension: true, .. }, byte) if byte != b'\n' => state,
            (Self::SizeEnd(0), b'\n') => Self::Trailers(Trailers::LineStart),
            (Self::SizeEnd(size), b'\n') => Self::Data(size + 2),
            (Self::Trailers(Trailers::LineStart), b'\r') => Self::Trailers(Trailers::End),
            (Self::Trailers(Trailers::Line), b'\r') => Self::Trailers(Trailers::LineEnd),
            (Self::Trailers(Trailers::LineEnd), b'\n') => Self::Trailers(Trailers::LineStart),
            // A bare LF is part of the trailer line.
            (Self::Trailers(Trailers::LineStart | Trailers::Line), _) => {
                Self::Trailers(Trailers::Line)
            }
            _ => Self::Broken,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_end_where_their_lengths_say_however_they_are_cut() {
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
            let mut heads = Heads::new();
            let (mut waiting, mut passing, mut seen) = (Vec::new(), Vec::new(), Vec::new());
            for piece in all.as_bytes().chunks(cut) {
                waiting.extend_from_slice(piece);
                while !waiting.is_empty() {
                    if !heads.is_in_message()
                        && !heads.judge(&waiting).expect("the heads are valid")
                    {
                        break;
                    }
                    let len = heads.pass(&waiting);
                    passing.extend(waiting.drain(..len));
                    if !heads.is_in_message() {
                        seen.push(String::from_utf8(std::mem::take(&mut passing)).expect("text"));
                    }
                }
            }
            assert_eq!(seen, messages, "in pieces of {cut}");
            assert_eq!(heads.passed(), 5);
        }
    }

    #[test]
    fn a_head_that_has_no_known_end_is_refused() {
        for (fields, status) in [
            ("Transfer-Encoding: gzip", 400),
            ("Transfer-Encoding: gzip, chunked", 501),
            ("Transfer-Encoding: chunked\r\nContent-Length: 1", 400),
            ("Content-Length: 1\r\nContent-Length: 2", 400),
            ("no field", 400),
        ] {
            let head = format!("PUT /v1/keys/k HTTP/1.1\r\nHost: a\r\n{fields}\r\n\r\n");
            let refusal = Heads::new().judge(head.as_bytes()).expect_err(fields);
            assert_eq!(refusal.status, status, "{fields}");
        }
    }

    #[test]
    fn a_message_in_chunks_ends_where_hyper_ends_it() {
        let head = "PUT /v1/keys/k HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
        let zeros = format!("{}\r\n\r\n", "0".repeat(20_000));
        for chunks in
            [&zeros, "1 \t;a=\"b\"\r\nx\r\n0 \r\n\r\n", "0\r\nA: b\n\r\n\r\n", "0\r\n\n \r\n\r\n"]
        {
            let bytes = format!("{head}{chunks}GET / HTTP/1.1\r\n\r\n");
            let mut heads = Heads::new();
            assert!(heads.judge(bytes.as_bytes()).expect("the head is valid"));
            assert_eq!(heads.pass(bytes.as_bytes()), head.len() + chunks.len(), "{chunks}");
            assert!(!heads.is_in_message());
        }
    }

    #[test]
    fn what_is_no_chunk_is_passed_for_hyper_to_judge() {
        let head = "PUT /v1/keys/k HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
        for chunks in
            ["x\r\n", "-1\r\n", "fffffffffffffffff\r\n", "1\n", "1 x\r\n", "1;a\n", "\r\n"]
        {
            let bytes = format!("{head}{chunks}GET / HTTP/1.1\r\n\r\n");
            let mut heads = Heads::new();
            assert!(heads.judge(bytes.as_bytes()).expect("the head is valid"));
            assert_eq!(heads.pass(bytes.as_bytes()), bytes.len(), "{chunks}");
        }
    }
}
