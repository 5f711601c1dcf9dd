//! RDB, the format of the snapshot files and `DUMP` payloads of Redis and Valkey, and the formats
//! that carry on from a snapshot: append-only files and replication.
//!
//! ```text
//! payload = type u8 · value · version u16 · CRC-64
//! ```
//!
//! An [`Encoded`] value is decoded as a sequence of [`Part`]s, so no copy of a collection is built.
//! The type byte alone determines the layout. Migration tools put arbitrary versions on payloads,
//! so the version only selects between the numberings of Redis and Valkey, which differ from 22 on.

pub mod aof;
pub mod check;
mod compact;
pub mod encode;
pub mod file;
pub mod libraries;
mod lua;
mod reader;
pub mod split;
mod stream;
pub mod sync;
mod template;
#[cfg(test)]
mod tests;
mod value;
pub mod writer;

use core::fmt;

use crc::{CRC_64_REDIS, Crc, Table};

pub use value::Encoded;

/// Maximum ratio of the length of a string to that of its compressed form.
pub const EXPANSION_MAX: usize = 88;
/// The first version with Valkey's own numbering.
const VALKEY_VERSION: u16 = 80;
static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The type of a value, whatever its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    String,
    List,
    Set,
    SortedSet,
    Hash,
    Stream,
}

/// Bounds on the work and memory of decoding one value.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum total length of the decompressed strings, in bytes.
    pub expanded_len_max: usize,
    /// Maximum number of strings and numbers.
    pub items_max: usize,
}

impl Limits {
    /// Leaves only the bound of [`EXPANSION_MAX`].
    pub const NONE: Self = Self { expanded_len_max: usize::MAX, items_max: usize::MAX };
}

/// A piece of a value. All times are Unix milliseconds.
///
/// A stream is its entries in ascending order, its header, and its groups. Each group is followed
/// by its consumers and their pending entries, and none of these is repeated.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Part<'a> {
    String(&'a [u8]),
    Element(Element<'a>),
    /// A stream entry with at least one name and value.
    Entry(StreamId, &'a [[&'a [u8]; 2]]),
    Header(StreamHeader),
    Group(Group<'a>),
    Consumer(Consumer<'a>),
    Pending(Pending<'a>),
}

impl<'a> Part<'a> {
    /// Iterates over the names and values in the part, padded with empty strings.
    pub fn strings(self) -> impl Iterator<Item = &'a [u8]> {
        let (pair, fields): ([&[u8]; 2], &[_]) = match self {
            Self::Element(element) => ([element.name, element.value], &[]),
            Self::Entry(_, fields) => (Default::default(), fields),
            Self::Header(_) => Default::default(),
            Self::String(name)
            | Self::Group(Group { name, .. })
            | Self::Consumer(Consumer { name, .. })
            | Self::Pending(Pending { consumer: name, .. }) => ([name, &[]], &[]),
        };
        pair.into_iter().chain(fields.as_flattened().iter().copied())
    }
}

/// An element of a list, set, sorted set or hash. Fields that its type lacks have their defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Element<'a> {
    pub name: &'a [u8],
    pub value: &'a [u8],
    /// Never NaN.
    pub score: f64,
    pub deadline_ms: Option<i64>,
}

/// The ID of a stream entry. It prints as `ms-seq`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    pub ms: u64,
    pub seq: u64,
}

/// The counters of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamHeader {
    pub len: u64,
    pub last_id: StreamId,
    pub deleted_id_max: StreamId,
    /// The number of entries that were ever added, from `len` to `i64::MAX`.
    pub added_count: u64,
}

/// A consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group<'a> {
    pub name: &'a [u8],
    pub last_id: StreamId,
    /// The number of entries up to `last_id`, if known. At most `i64::MAX`.
    pub read_count: Option<u64>,
}

/// A member of a consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consumer<'a> {
    pub name: &'a [u8],
    pub seen_ms: i64,
    /// The time of the last delivery, if there was one.
    pub active_ms: Option<i64>,
}

/// An entry that was delivered and has not been acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending<'a> {
    pub id: StreamId,
    pub consumer: &'a [u8],
    pub delivered_ms: i64,
    /// At most `i64::MAX`.
    pub delivery_count: u64,
}

/// The reason why input cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RdbError {
    /// The input ends early. Only this error may go away with more input.
    Truncated,
    /// The checksum does not match.
    BadChecksum,
    /// The named structure is malformed.
    Invalid(&'static str),
    /// The type byte is unknown, or stands for none of the [`Kind`]s.
    Unsupported(u8),
    /// The value exceeds the [`Limits`] or the available memory.
    TooLarge,
}

impl fmt::Display for RdbError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Truncated => f.write_str("unexpected end of data"),
            Self::BadChecksum => f.write_str("wrong checksum"),
            Self::Invalid(what) => write!(f, "invalid {what}"),
            Self::Unsupported(value::MODULE) => f.write_str("module types are not supported"),
            Self::Unsupported(value::ARRAY) => f.write_str("arrays are not supported"),
            Self::Unsupported(value::PACKED_SET_WITH_TTLS | value::SET_WITH_TTLS) => {
                f.write_str("TTLs of set members are not supported")
            }
            Self::Unsupported(code) => write!(f, "RDB type {code} is not supported"),
            Self::TooLarge => f.write_str("the value is too large to decode"),
        }
    }
}

impl core::error::Error for RdbError {}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// Receives the parts of a value. An error stops the decoder.
pub type Visit<'v, E> = &'v mut dyn FnMut(Part<'_>) -> Result<(), E>;

fn require(is_valid: bool, what: &'static str) -> Result<(), RdbError> {
    if is_valid { Ok(()) } else { Err(RdbError::Invalid(what)) }
}
