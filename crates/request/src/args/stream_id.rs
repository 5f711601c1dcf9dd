//! The IDs of stream entries.

use std::fmt;
use std::ops::RangeInclusive;

use ringhold_wire::rdb;

use crate::error::Failure;

const INVALID: Failure =
    Failure::text("ERR Invalid stream ID specified as stream command argument");
/// Maximum length of an ID in an argument, as in Redis.
const TEXT_LEN_MAX: usize = 127;

/// A time in Unix milliseconds and a sequence number. It prints as `ms-seq`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    pub ms: u64,
    pub seq: u64,
}

impl StreamId {
    /// The smallest ID, which no entry has.
    pub const ZERO: Self = Self { ms: 0, seq: 0 };
    pub const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };
    pub const ALL: RangeInclusive<Self> = Self::ZERO..=Self::MAX;

    /// Parses `ms-seq` or `ms`.
    pub fn parse(text: &[u8]) -> Result<Self, Failure> {
        Self::parse_or(text, 0).ok_or(INVALID)
    }

    /// Also accepts `-` and `+`. `seq` is the default sequence number.
    pub fn parse_bound(text: &[u8], seq: u64) -> Result<Self, Failure> {
        match text {
            b"-" => Ok(Self::ZERO),
            b"+" => Ok(Self::MAX),
            _ => Self::parse_or(text, seq).ok_or(INVALID),
        }
    }

    /// Parses the bounds of a range. A leading `(` excludes a bound.
    pub fn parse_range(start: &[u8], end: &[u8]) -> Result<RangeInclusive<Self>, Failure> {
        let start = match start.strip_prefix(b"(") {
            Some(text) => Self::parse(text)?.next(),
            None => Some(Self::parse_bound(start, 0)?),
        };
        let start = start.ok_or(Failure::text("ERR invalid start ID for the interval"))?;
        let end = match end.strip_prefix(b"(") {
            Some(text) => Self::parse_or(text, u64::MAX).ok_or(INVALID)?.previous(),
            None => Some(Self::parse_bound(end, u64::MAX)?),
        };
        Ok(start..=end.ok_or(Failure::text("ERR invalid end ID for the interval"))?)
    }

    fn parse_or(text: &[u8], seq: u64) -> Option<Self> {
        let text = str::from_utf8(text).ok().filter(|it| it.len() <= TEXT_LEN_MAX)?;
        Some(match text.split_once('-') {
            Some((ms, seq)) => Self { ms: ms.parse().ok()?, seq: seq.parse().ok()? },
            None => Self { ms: text.parse().ok()?, seq },
        })
    }

    pub fn next(self) -> Option<Self> {
        let (seq, carry) = self.seq.overflowing_add(1);
        Some(Self { ms: self.ms.checked_add(carry.into())?, seq })
    }

    fn previous(self) -> Option<Self> {
        let (seq, borrow) = self.seq.overflowing_sub(1);
        Some(Self { ms: self.ms.checked_sub(borrow.into())?, seq })
    }

    /// Returns the range of all greater IDs.
    pub fn after(self) -> RangeInclusive<Self> {
        self.next().map_or(Self::MAX..=Self::ZERO, |next| next..=Self::MAX)
    }

    /// Returns an encoding with the same order.
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.ms) << 64 | u128::from(self.seq)).to_be_bytes()
    }

    /// Decodes the ID at the end of a record's name.
    pub fn at_end_of(name: &[u8]) -> Self {
        let [.., ms, seq] = name.as_rchunks().1 else { return Self::ZERO };
        Self { ms: u64::from_be_bytes(*ms), seq: u64::from_be_bytes(*seq) }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

impl From<rdb::StreamId> for StreamId {
    fn from(rdb::StreamId { ms, seq }: rdb::StreamId) -> Self {
        Self { ms, seq }
    }
}

impl From<StreamId> for rdb::StreamId {
    fn from(StreamId { ms, seq }: StreamId) -> Self {
        Self { ms, seq }
    }
}
