//! The reply to `PSYNC`, up to the start of the [replication stream](super::aof).
//!
//! ```text
//! reply    = "-" error | "+CONTINUE" [id] | "+FULLRESYNC" id offset · snapshot
//! snapshot = "$" length · file | "$EOF:" mark · file · mark
//! ```
//!
//! The server sends empty lines while it prepares the snapshot.

use super::reader::parse;
use super::{RdbError, require};
use crate::resp::decode::LINE_LEN_MAX;

/// The length of the random mark that ends a snapshot of unknown length.
pub const MARK_LEN: usize = 40;
const INVALID: RdbError = RdbError::Invalid("reply to PSYNC");

/// A piece of the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece<'a> {
    /// Bytes without a meaning for the caller.
    Skipped,
    /// The text of an error. Nothing follows.
    Refused(&'a [u8]),
    /// The stream continues. The id of its history has changed if the server was promoted.
    Resumed { id: Option<&'a str> },
    /// A snapshot of this position follows.
    Snapshot { id: &'a str, offset: u64 },
    /// Bytes of the snapshot.
    File(&'a [u8]),
    /// The snapshot is complete, and the stream follows.
    End,
}

/// The position within the reply.
#[derive(Clone, Copy, Debug, Default)]
pub struct Decoder(State);

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Status,
    Framing,
    /// The number of bytes of the snapshot that remain.
    Counted(u64),
    Marked([u8; MARK_LEN]),
}

impl Decoder {
    /// Returns the decoder for a reply that is only a snapshot, like that to `SYNC`.
    #[must_use]
    pub const fn of_snapshot() -> Self {
        Self(State::Framing)
    }

    /// Decodes the piece at the start of `input`, and returns it with its length.
    ///
    /// # Errors
    ///
    /// [`RdbError::Truncated`] if more input is needed, and otherwise [`RdbError::Invalid`].
    pub fn decode<'a>(&mut self, input: &'a [u8]) -> Result<(Piece<'a>, usize), RdbError> {
        let file_len = match &mut self.0 {
            State::Status | State::Framing => return self.line(input),
            State::Counted(0) => return Ok((Piece::End, 0)),
            State::Counted(left) => {
                let len = input.len().min(usize::try_from(*left).unwrap_or(usize::MAX));
                *left = left.saturating_sub(len as u64);
                len
            }
            State::Marked(mark) => match memchr::memmem::find(input, mark) {
                Some(0) => return Ok((Piece::End, MARK_LEN)),
                Some(len) => len,
                // The input may end with the start of the mark.
                None => input.len().saturating_sub(MARK_LEN),
            },
        };
        match input.split_at(file_len).0 {
            [] => Err(RdbError::Truncated),
            bytes => Ok((Piece::File(bytes), file_len)),
        }
    }

    fn line<'a>(&mut self, input: &'a [u8]) -> Result<(Piece<'a>, usize), RdbError> {
        let Some(end) = input.iter().take(LINE_LEN_MAX).position(|byte| *byte == b'\n') else {
            return Err(if input.len() < LINE_LEN_MAX { RdbError::Truncated } else { INVALID });
        };
        let piece = match (input.split_at(end).0.trim_ascii_end(), self.0) {
            ([], _) => Piece::Skipped,
            ([b'-', text @ ..], _) => Piece::Refused(text),
            ([b'+', status @ ..], State::Status) => self.status(status)?,
            ([b'$', framing @ ..], State::Framing) => {
                self.0 = match framing.strip_prefix(b"EOF:") {
                    Some(mark) => State::Marked(mark.try_into().map_err(|_| INVALID)?),
                    None => State::Counted(parse(framing).map_err(|_| INVALID)?),
                };
                Piece::Skipped
            }
            _ => return Err(INVALID),
        };
        Ok((piece, end.saturating_add(1)))
    }

    fn status<'a>(&mut self, line: &'a [u8]) -> Result<Piece<'a>, RdbError> {
        let mut words = str::from_utf8(line).map_err(|_| INVALID)?.split_ascii_whitespace();
        match (words.next(), words.next(), words.next().map(str::parse)) {
            (Some("CONTINUE"), id, _) => Ok(Piece::Resumed { id }),
            (Some("FULLRESYNC"), Some(id), Some(Ok(offset))) => {
                require(i64::try_from(offset).is_ok(), "reply to PSYNC")?;
                self.0 = State::Framing;
                Ok(Piece::Snapshot { id, offset })
            }
            _ => Err(INVALID),
        }
    }
}
