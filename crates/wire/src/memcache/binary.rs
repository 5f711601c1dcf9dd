//! The packets of the binary protocol. All numbers are big-endian.
//!
//! ```text
//! magic u8 · opcode u8 · key length u16 · extras length u8 · 0 u8 · status u16
//! body length u32 · opaque u32 · CAS u64 · extras · key · value
//! ```

use alloc::vec::Vec;
use core::ops::Range;

use super::{
    Arithmetic, BinaryFormat, Delete, Expiration, Format, Get, Invalid, KEY_LEN_MAX, Mode,
    Operation, Request, Store,
};

pub(super) const REQUEST_MAGIC: u8 = 0x80;
const REPLY_MAGIC: u8 = 0x81;
pub(super) const HEADER_LEN: usize = 24;
/// The expiration time with which an increment leaves a missing counter missing.
const NO_VIVIFY: u32 = u32::MAX;

const GET: u8 = 0x00;
const SET: u8 = 0x01;
const ADD: u8 = 0x02;
const REPLACE: u8 = 0x03;
const DELETE: u8 = 0x04;
const INCREMENT: u8 = 0x05;
const DECREMENT: u8 = 0x06;
const QUIT: u8 = 0x07;
const FLUSH: u8 = 0x08;
const NOOP: u8 = 0x0A;
const VERSION: u8 = 0x0B;
const GET_WITH_KEY: u8 = 0x0C;
const APPEND: u8 = 0x0E;
const PREPEND: u8 = 0x0F;
const STATS: u8 = 0x10;
const QUIET_SET: u8 = 0x11;
const TOUCH: u8 = 0x1C;
const GET_AND_TOUCH: u8 = 0x1D;
const SASL_LIST: u8 = 0x20;
const SASL_AUTH: u8 = 0x21;
const GET_AND_TOUCH_WITH_KEY: u8 = 0x23;

/// The header of a request.
pub(super) struct Header {
    pub(super) format: BinaryFormat,
    pub(super) body_len: u32,
    magic: u8,
    key_len: usize,
    extras_len: usize,
    cas: u64,
}

/// A reply up to its value.
#[derive(Clone, Copy, Default)]
pub(super) struct Head<'a> {
    pub(super) status: u16,
    pub(super) cas: u64,
    pub(super) extras: &'a [u8],
    pub(super) key: &'a [u8],
}

/// Returns the `N` bytes at offset `at`, or zeros if `bytes` is too short.
fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes.get(at..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
}

/// Encodes a quiet write of an expired value. Only this protocol can carry any key.
pub(super) fn removal(key: &[u8]) -> Vec<u8> {
    let (extras, mut bytes) = (&[0, -1].map(i32::to_be_bytes).concat(), Vec::new());
    let format = BinaryFormat { opcode: QUIET_SET, opaque: 0 };
    format.write(Head { extras, key, ..Head::default() }, b"", &mut bytes);
    bytes.splice(..1, [REQUEST_MAGIC]);
    bytes
}

impl Header {
    /// Returns the header at the start of `bytes`, or `None` if it is incomplete.
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let bytes @ [magic, opcode, _, _, extras_len, ..] = bytes.first_chunk::<HEADER_LEN>()?;
        Some(Self {
            format: BinaryFormat { opcode: *opcode, opaque: u32::from_be_bytes(field(bytes, 12)) },
            body_len: u32::from_be_bytes(field(bytes, 8)),
            magic: *magic,
            key_len: u16::from_be_bytes(field(bytes, 2)).into(),
            extras_len: usize::from(*extras_len),
            cas: u64::from_be_bytes(field(bytes, 16)),
        })
    }

    /// Checks the lengths against the opcode, before the body is buffered.
    pub(super) fn check(&self, value_len_max: usize) -> Result<(), Invalid> {
        let value_len = (self.body_len as usize)
            .checked_sub(self.key_len.saturating_add(self.extras_len))
            .filter(|_| self.magic == REQUEST_MAGIC)
            .ok_or(Invalid::Framing)?;
        let lens = (self.extras_len, self.key_len, value_len);
        let is_valid = match self.format.command() {
            GET | GET_WITH_KEY | DELETE => matches!(lens, (0, 1.., 0)),
            TOUCH | GET_AND_TOUCH | GET_AND_TOUCH_WITH_KEY => matches!(lens, (4, 1.., 0)),
            SET | ADD | REPLACE => matches!(lens, (8, 1.., _)),
            APPEND | PREPEND | SASL_AUTH => matches!(lens, (0, 1.., _)),
            INCREMENT | DECREMENT => matches!(lens, (20, 1.., 0)),
            FLUSH => matches!(lens, (0 | 4, 0, 0)),
            STATS => matches!(lens, (0, _, 0)),
            QUIT | NOOP | VERSION | SASL_LIST => lens == (0, 0, 0),
            _ => return Err(Invalid::Unknown),
        };
        if !is_valid || self.key_len > KEY_LEN_MAX {
            return Err(Invalid::Syntax);
        }
        if value_len > value_len_max { Err(Invalid::TooLarge) } else { Ok(()) }
    }

    /// Returns the length of the body up to the value.
    pub(super) fn prefix_len(&self) -> usize {
        self.extras_len.saturating_add(self.key_len)
    }

    /// Returns the request of a checked header whose `body` has arrived.
    pub(super) fn request(&self, input: &[u8], body: Range<usize>) -> Request {
        let key_start = body.start.saturating_add(self.extras_len);
        let key = key_start..key_start.saturating_add(self.key_len);
        let mut operation = self.operation(input.get(body.start..key_start).unwrap_or_default());
        if matches!(operation, Operation::Stats) && input.get(key.clone()) == Some(b"reset") {
            operation = Operation::ResetStats;
        }
        Request { operation, value: key.end..body.end, key, format: Format::Binary(self.format) }
    }

    fn operation(&self, extras: &[u8]) -> Operation {
        let word = |at| u32::from_be_bytes(field(extras, at));
        // Some clients send a negative time as its two's complement.
        let time = |at| match word(at) {
            secs if secs.cast_signed() < 0 && secs.wrapping_neg() <= super::RELATIVE_SECS_MAX => {
                Expiration::After(0)
            }
            secs => Expiration::of(secs),
        };
        let cas = Some(self.cas).filter(|&cas| cas != 0);
        let store = |mode| {
            let (client_flags, expiration) = (word(0), time(4));
            Operation::Store(Store { mode, client_flags, expiration, cas, ..Store::default() })
        };
        match self.format.command() {
            GET | GET_WITH_KEY => Operation::Get(Get::default()),
            GET_AND_TOUCH | GET_AND_TOUCH_WITH_KEY => {
                Operation::Get(Get { touch: Some(time(0)), ..Get::default() })
            }
            TOUCH => Operation::Touch(time(0)),
            ADD if cas.is_none() => store(Mode::Add),
            SET | ADD => store(Mode::Set),
            REPLACE => store(Mode::Replace),
            APPEND => store(Mode::Append),
            PREPEND => store(Mode::Prepend),
            DELETE => Operation::Delete(Delete { cas, ..Delete::default() }),
            command @ (INCREMENT | DECREMENT) => Operation::Arithmetic(Arithmetic {
                delta: u64::from_be_bytes(field(extras, 0)),
                is_decrement: command == DECREMENT,
                vivify: (word(16) != NO_VIVIFY).then(|| time(16)),
                initial: u64::from_be_bytes(field(extras, 8)),
                touch: None,
                cas,
            }),
            FLUSH if word(0) == 0 => Operation::Flush,
            FLUSH => Operation::Invalid(Invalid::Delay),
            STATS => Operation::Stats,
            QUIT => Operation::Quit,
            NOOP => Operation::Noop,
            VERSION => Operation::Version,
            SASL_LIST => Operation::ListMechanisms,
            SASL_AUTH => Operation::Authenticate,
            _ => Operation::Invalid(Invalid::Unknown),
        }
    }
}

impl BinaryFormat {
    /// Returns the opcode, or for a quiet one that of its ordinary variant.
    const fn command(self) -> u8 {
        match self.opcode {
            0x09 => GET,
            0x0D => GET_WITH_KEY,
            // The quiet variants of `SET` to `FLUSH`.
            0x11..=0x18 => self.opcode & 0x0F,
            0x19 => APPEND,
            0x1A => PREPEND,
            0x1E => GET_AND_TOUCH,
            0x24 => GET_AND_TOUCH_WITH_KEY,
            opcode => opcode,
        }
    }

    pub(super) const fn is_quiet(self) -> bool {
        self.command() != self.opcode
    }

    pub(super) const fn returns_key(self) -> bool {
        matches!(self.command(), GET_WITH_KEY | GET_AND_TOUCH_WITH_KEY)
    }

    /// Appends a reply that the caller completes with a value of `value_len` bytes.
    pub(super) fn begin(self, head: Head<'_>, value_len: usize, out: &mut Vec<u8>) {
        let Head { status, cas, extras, key } = head;
        let body_len = value_len.saturating_add(extras.len()).saturating_add(key.len());
        out.extend_from_slice(&[REPLY_MAGIC, self.opcode]);
        out.extend_from_slice(&u16::try_from(key.len()).unwrap_or(u16::MAX).to_be_bytes());
        out.extend_from_slice(&[u8::try_from(extras.len()).unwrap_or(u8::MAX), 0]);
        out.extend_from_slice(&status.to_be_bytes());
        out.extend_from_slice(&u32::try_from(body_len).unwrap_or(u32::MAX).to_be_bytes());
        out.extend_from_slice(&self.opaque.to_be_bytes());
        out.extend_from_slice(&cas.to_be_bytes());
        out.extend_from_slice(extras);
        out.extend_from_slice(key);
    }

    /// Appends a complete reply.
    pub(super) fn write(self, head: Head<'_>, value: &[u8], out: &mut Vec<u8>) {
        self.begin(head, value.len(), out);
        out.extend_from_slice(value);
    }
}
