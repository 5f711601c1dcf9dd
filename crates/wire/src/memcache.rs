//! The server side of memcached's text, meta and binary protocols.
//!
//! All three decode to the same [`Request`]: an [`Operation`] on at most one key, and the
//! [`Format`] of its reply. A `get` of several keys becomes one request per key and one for the end
//! of its line, so the line is never buffered and may have any length.
//!
//! Sources: `protocol.txt` of memcached 1.6.18, and the replies of that server.

mod binary;
#[cfg(any(test, fuzzing))]
pub mod check;
pub mod decode;
pub mod encode;
mod meta;
#[cfg(test)]
mod tests;
mod text;
mod tokens;

use core::ops::Range;

/// Maximum length of a key, in bytes.
pub const KEY_LEN_MAX: usize = 250;
/// Maximum length of a command line, in bytes, not counting the earlier keys of a `get`. A longer
/// line closes the connection.
pub const LINE_LEN_MAX: usize = 2048;
/// The slab class that all entries are reported to be in.
pub const SLAB_CLASS: u32 = 1;
/// An expiration time above this number of seconds (30 days) is a Unix time.
const RELATIVE_SECS_MAX: u32 = 30 * 24 * 60 * 60;

/// One request. Its ranges refer to the decoder's input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The requested action.
    pub operation: Operation,
    /// The key as it was sent, the group of `stats`, or the SASL mechanism.
    pub key: Range<usize>,
    /// The value to store, or the SASL credentials.
    pub value: Range<usize>,
    /// The encoding of the reply.
    pub format: Format,
}

/// The action that a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reads an entry.
    Get(Get),
    /// Changes an entry's TTL.
    Touch(Expiration),
    /// Writes a value.
    Store(Store),
    /// Deletes an entry, or marks it as stale.
    Delete(Delete),
    /// Increments or decrements a counter.
    Arithmetic(Arithmetic),
    /// Describes an entry (`me`).
    Describe,
    /// Deletes all entries.
    Flush,
    /// Reports statistics.
    Stats,
    /// Lists the keys.
    List(List),
    /// Zeroes the statistics.
    ResetStats,
    /// Reports the server's version.
    Version,
    /// Only replies: `mn`, `verbosity`, or the end of a list of keys.
    Noop,
    /// Closes the connection.
    Quit,
    /// Lists the SASL mechanisms.
    ListMechanisms,
    /// Logs in with SASL.
    Authenticate,
    /// Fails without any effect.
    Invalid(Invalid),
}

/// The options of a list of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct List {
    /// The command, which determines the form of the lines.
    pub dump: Dump,
    /// The maximum number of keys. It is 0 unless the request covers [`SLAB_CLASS`].
    pub count_max: u64,
}

/// A command that lists keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dump {
    /// `stats cachedump`
    Cache,
    /// `lru_crawler metadump`
    Meta,
}

/// The options of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Get {
    /// The entry's new TTL.
    pub touch: Option<Expiration>,
    /// On a miss, asks for the right to fill the key until this time.
    pub vivify: Option<Expiration>,
    /// Asks for the right to refresh an entry that expires before this time.
    pub recache: Option<Expiration>,
    /// Whether the read does not count as a use of the entry.
    pub is_peek: bool,
}

/// The options of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Store {
    /// The relation to the current entry.
    pub mode: Mode,
    /// Opaque flags that reads return.
    pub client_flags: u32,
    /// The entry's TTL.
    pub expiration: Expiration,
    /// The CAS value that the entry must have.
    pub cas: Option<u64>,
    /// The TTL with which an append or a prepend creates a missing entry.
    pub vivify: Option<Expiration>,
    /// Whether an outdated `cas` stores the value as stale instead of failing.
    pub is_invalidating: bool,
}

/// The relation of a write to the current entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Replaces any entry.
    #[default]
    Set,
    /// Requires that there is none.
    Add,
    /// Requires that there is one.
    Replace,
    /// Adds to the end of its value, and keeps its flags and TTL.
    Append,
    /// Adds to the start of its value, and keeps its flags and TTL.
    Prepend,
}

/// The options of a delete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delete {
    /// The CAS value that the entry must have.
    pub cas: Option<u64>,
    /// Whether the entry stays and becomes stale.
    pub is_invalidating: bool,
    /// Whether the entry stays with an empty value.
    pub is_emptying: bool,
    /// The new TTL of an entry that stays.
    pub touch: Option<Expiration>,
}

/// The options of an increment or decrement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Arithmetic {
    /// The amount. An increment wraps at 2⁶⁴, and a decrement stops at 0.
    pub delta: u64,
    /// Whether `delta` is subtracted.
    pub is_decrement: bool,
    /// The TTL with which a missing counter is created. `None` leaves it missing.
    pub vivify: Option<Expiration>,
    /// The value of a created counter, to which `delta` is not applied.
    pub initial: u64,
    /// The counter's new TTL.
    pub touch: Option<Expiration>,
    /// The CAS value that the entry must have.
    pub cas: Option<u64>,
}

/// An expiration time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expiration {
    /// The client has sent 0.
    #[default]
    Unset,
    /// Seconds from now. A negative time becomes 0.
    After(u32),
    /// A Unix time in seconds.
    At(u32),
}

/// The encoding of a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Format {
    /// One line of text.
    Line,
    /// Nothing, even for an error (`noreply`).
    Silent,
    /// Nothing. The request is an expired write that the decoder puts before the refusal of an
    /// oversized `set`, so that the old value is not served in place of the new one.
    Removal {
        /// Whether the key is encoded in base64.
        is_base64: bool,
    },
    /// The `VALUE` block of `get`, `gets`, `gat` or `gats`.
    Value {
        /// Whether the block includes the CAS value.
        has_cas: bool,
        /// Whether a later request ends the reply. Otherwise `END` follows the block.
        is_listed: bool,
    },
    /// The line that ends the reply to a list of keys.
    End,
    /// A meta reply.
    Meta(MetaFormat),
    /// A binary packet.
    Binary(BinaryFormat),
}

/// The flags that shape a meta reply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaFormat {
    /// All flags as they were sent. The reply follows their order.
    flags: Range<usize>,
    /// One bit per flag letter, counted from `A`.
    letters: u64,
}

/// The fields that a binary reply repeats from its request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BinaryFormat {
    opcode: u8,
    opaque: u32,
}

/// The reason why a request is refused without being executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invalid {
    /// The command does not exist, or has the wrong number of arguments.
    Unknown,
    /// A number does not parse, or the key is too long.
    Syntax,
    /// An expiration time does not parse.
    Expiration,
    /// The amount of an increment does not parse.
    Delta,
    /// A value is not followed by a line break.
    Terminator,
    /// A meta flag is unknown or repeated, or its token does not parse.
    Flag,
    /// A key is not valid base64.
    Base64,
    /// The value exceeds the limit. The decoder discards it.
    TooLarge,
    /// A flush or a delete has a delay.
    Delay,
    /// The start of the next request is unknown, so the connection must close.
    Framing,
}

impl Request {
    const fn keyless(operation: Operation, format: Format) -> Self {
        Self { operation, key: 0..0, value: 0..0, format }
    }

    /// Returns whether the key is encoded in base64.
    #[inline]
    #[must_use]
    pub fn has_base64_key(&self) -> bool {
        matches!(&self.format, Format::Meta(meta) if meta.has(b'b'))
            || matches!(self.format, Format::Removal { is_base64: true })
    }
}

impl Store {
    /// Returns whether the write replaces whatever the key holds.
    #[must_use]
    pub const fn is_unconditional(&self) -> bool {
        matches!(self.mode, Mode::Set) && self.cas.is_none()
    }
}

impl Operation {
    /// Returns whether the operation works on the entry of the request's key.
    #[inline]
    #[must_use]
    pub const fn is_keyed(&self) -> bool {
        matches!(self, Self::Get(_) | Self::Describe) || self.is_write()
    }

    /// Returns whether the operation asks to change that entry.
    #[inline]
    #[must_use]
    pub const fn is_write(&self) -> bool {
        if let Self::Get(get) = self {
            return get.touch.is_some() || get.vivify.is_some() || get.recache.is_some();
        }
        matches!(self, Self::Touch(_) | Self::Store(_) | Self::Delete(_) | Self::Arithmetic(_))
    }
}

impl Expiration {
    const fn of(secs: u32) -> Self {
        match secs {
            0 => Self::Unset,
            1..=RELATIVE_SECS_MAX => Self::After(secs),
            _ => Self::At(secs),
        }
    }
}

impl MetaFormat {
    fn bit(letter: u8) -> u64 {
        1u64.checked_shl(letter.wrapping_sub(b'A').into()).unwrap_or(0)
    }

    #[inline]
    fn has(&self, letter: u8) -> bool {
        self.letters & Self::bit(letter) != 0
    }
}

/// Parses a stored value as a counter. Whitespace around the digits is ignored, because memcached
/// pads counters with spaces.
#[must_use]
pub fn parse_counter(value: &[u8]) -> Option<u64> {
    tokens::number(value.trim_ascii())
}
