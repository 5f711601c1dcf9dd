//! Reads an HTTP response from a blocking socket.

use std::io::{ErrorKind, Read};

use anyhow::{bail, ensure};
use ringhold_types::size::ByteSize;
use ringhold_wire::http::response::{Body, Decoder, Framing, Head, RequestMethod};

use super::Response;

/// Maximum response body length in bytes: the largest value, 512 MiB, plus 1 MiB of overhead.
const BODY_LEN_MAX: usize = 513 * 1024 * 1024;
/// Size of each socket read, in bytes.
const READ_LEN: usize = 64 * 1024;

/// Reads a response. Also returns whether the connection can be reused.
pub(super) fn receive(stream: &mut impl Read) -> anyhow::Result<(Response, bool)> {
    let (mut decoder, mut bytes) = (Decoder::new(), Vec::new());
    loop {
        // Skip interim responses (RFC 9110, 15.2).
        while let Some(head) = decoder.decode(&bytes, RequestMethod::Other)? {
            let len = head.bytes.len();
            if head.status >= 200 {
                let Head { status, framing, is_keep_alive, .. } = head;
                let rest = bytes.split_off(len);
                let (body, is_complete) = receive_body(stream, framing, rest)?;
                return Ok((Response { status, body, head: bytes }, is_keep_alive && is_complete));
            }
            bytes.drain(..len);
        }
        let read = read(stream, &mut bytes)?;
        ensure!(read > 0, "connection closed before a response arrived");
    }
}

/// Reads a body whose first bytes are in `rest`. Also returns whether the body ended with no extra
/// bytes on an open connection.
fn receive_body(
    stream: &mut impl Read,
    framing: Framing,
    mut rest: Vec<u8>,
) -> anyhow::Result<(Vec<u8>, bool)> {
    let (mut decoder, mut body) = (Body::new(framing), Vec::new());
    if let Framing::Length(len) = framing {
        ensure!(
            len <= BODY_LEN_MAX,
            "response body of {} exceeds the limit of {}",
            ByteSize::from(len),
            ByteSize::from(BODY_LEN_MAX)
        );
        body.reserve_exact(len);
    }
    loop {
        let mut at = 0;
        loop {
            let piece = decoder.decode(&rest[at..])?;
            ensure!(body.len() + piece.content.len() <= BODY_LEN_MAX, "response body is too large");
            body.extend_from_slice(piece.content);
            at += piece.used;
            if piece.is_last {
                return Ok((body, at == rest.len()));
            }
            if piece.used == 0 {
                break;
            }
        }
        rest.drain(..at);
        if read(stream, &mut rest)? == 0 {
            ensure!(decoder.may_close(), "connection closed in the middle of the response");
            return Ok((body, false));
        }
    }
}

/// Appends the next bytes from `stream` to `bytes`. Returns their number, or 0 at end of stream.
fn read(stream: &mut impl Read, bytes: &mut Vec<u8>) -> anyhow::Result<usize> {
    let before = bytes.len();
    bytes.resize(before + READ_LEN, 0);
    loop {
        match stream.read(&mut bytes[before..]) {
            Ok(len) => {
                bytes.truncate(before + len);
                return Ok(len);
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                bail!("timed out");
            }
            Err(error) => return Err(error.into()),
        }
    }
}
