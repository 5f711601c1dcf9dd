//! Encodes errors, which may occur after the bytes of their request are gone.

use alloc::vec::Vec;

use crate::memcache::binary::Head;
use crate::memcache::{BinaryFormat, Format, Invalid, Operation, Request};

/// The part of a [`Format`] that an error or a bare `OK` needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Envelope {
    /// A line of text.
    Text,
    /// A line of text, with `RESET` in place of `OK`.
    Reset,
    /// Nothing.
    Silent,
    /// Nothing yet. An error ends the reply to a list of keys, so the caller must send it in place
    /// of `END`.
    Listed,
    /// A binary packet.
    Binary(BinaryFormat),
}

/// The class of an error. The discriminant is its status in the binary protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The value exceeds the limit.
    TooLarge = 0x03,
    /// The request is malformed, or does not apply to the key.
    Invalid = 0x04,
    /// The value is not a counter.
    NotNumeric = 0x06,
    /// The client has not logged in, or lacks a permission.
    Denied = 0x20,
    /// The command does not exist.
    Unknown = 0x81,
    /// Memory is full.
    OutOfMemory = 0x82,
    /// Any other failure, which a client must not retry blindly.
    Internal = 0x84,
    /// The request had no effect, and a retry may succeed.
    Temporary = 0x86,
}

impl Format {
    /// Returns the envelope for errors.
    #[must_use]
    pub const fn envelope(&self) -> Envelope {
        match self {
            Self::Silent | Self::Removal { .. } => Envelope::Silent,
            Self::Value { is_listed: true, .. } => Envelope::Listed,
            Self::Line | Self::Value { .. } | Self::End | Self::Meta(_) => Envelope::Text,
            Self::Binary(binary) => Envelope::Binary(*binary),
        }
    }
}

impl Request {
    /// Returns the envelope for a reply that is translated from RESP.
    #[must_use]
    pub const fn envelope(&self) -> Envelope {
        match (&self.operation, &self.format) {
            (Operation::ResetStats, Format::Line) => Envelope::Reset,
            (_, format) => format.envelope(),
        }
    }
}

impl Envelope {
    /// Appends the reply to a successful request without a key.
    pub fn ok(self, out: &mut Vec<u8>) {
        match self {
            Self::Text => out.extend_from_slice(b"OK\r\n"),
            Self::Reset => out.extend_from_slice(b"RESET\r\n"),
            Self::Binary(binary) if !binary.is_quiet() => binary.write(Head::default(), b"", out),
            Self::Binary(_) | Self::Silent | Self::Listed => {}
        }
    }

    /// Appends an error. `message` must not contain a line break.
    pub fn error(self, kind: ErrorKind, message: &[u8], out: &mut Vec<u8>) {
        let class: &[u8] = match (self, kind) {
            (Self::Silent | Self::Listed, _) => return,
            (Self::Binary(binary), _) => {
                return binary.write(Head { status: kind as u16, ..Head::default() }, message, out);
            }
            (Self::Text | Self::Reset, ErrorKind::Unknown) => {
                return out.extend_from_slice(b"ERROR\r\n");
            }
            (
                Self::Text | Self::Reset,
                ErrorKind::Invalid | ErrorKind::NotNumeric | ErrorKind::Denied,
            ) => b"CLIENT_ERROR ",
            (Self::Text | Self::Reset, _) => b"SERVER_ERROR ",
        };
        [class, message, b"\r\n"].iter().for_each(|part| out.extend_from_slice(part));
    }

    /// Appends the error for an invalid request.
    pub fn refuse(self, invalid: Invalid, out: &mut Vec<u8>) {
        let malformed = |message| (ErrorKind::Invalid, message);
        let (kind, message) = match invalid {
            Invalid::Unknown => (ErrorKind::Unknown, "unknown command"),
            // Clients compare this text with that of memcached.
            Invalid::TooLarge => (ErrorKind::TooLarge, "object too large for cache"),
            Invalid::Syntax => {
                malformed("malformed command: check its arguments, and keep keys within 250 bytes")
            }
            Invalid::Expiration => malformed("the expiration time must be an integer"),
            Invalid::Delta => malformed("the amount must be an unsigned 64-bit integer"),
            Invalid::Terminator => malformed("the value does not have the announced length"),
            Invalid::Flag => malformed("a flag is unknown, repeated or has an invalid token"),
            Invalid::Base64 => malformed("a key with the b flag must be padded base64"),
            Invalid::Delay => {
                malformed("a delay is not supported: send the command when it is due")
            }
            Invalid::Framing => {
                malformed("not a memcached request, or a line of more than 2048 bytes")
            }
        };
        self.error(kind, message.as_bytes(), out);
    }
}
