//! The types of collections, and the encoding of one element.
//!
//! ```text
//! set, list    name
//! sorted set   score:8 name
//! hash         varint(2 × name length + has deadline) name [deadline:8] value
//! stream       name value name-length:2
//! ```
//!
//! Scores and deadlines are big-endian and compare as bytes. The encoding is part of the peer
//! protocol.

use alloc::vec::Vec;

use ringhold_types::time::UnixTime;

/// The type of a collection. The number is the entry's [kind](crate::entry::EntryRef::kind).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Fields with values and optional deadlines.
    Hash = 1,
    /// Distinct members.
    Set = 2,
    /// Distinct members, ordered by score and then by name.
    SortedSet = 3,
    /// A sequence.
    List = 4,
    /// Names of 8 to 65,535 bytes with values, ordered by name. The caller lays a stream out in
    /// them.
    Stream = 5,
}

impl Kind {
    /// Returns the collection type with this number, if there is one.
    #[inline]
    #[must_use]
    pub fn of(number: u8) -> Option<Self> {
        [Self::Hash, Self::Set, Self::SortedSet, Self::List, Self::Stream]
            .into_iter()
            .find(|it| *it as u8 == number)
    }
}

/// One element of a collection. The fields that its type lacks have their default values.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Element<'a> {
    /// The field, member or list element.
    pub name: &'a [u8],
    /// The value of a hash field or of a stream's element.
    pub value: &'a [u8],
    /// The score of a sorted set's member. Never NaN.
    pub score: f64,
    /// When a hash field expires.
    pub deadline: Option<UnixTime>,
}

impl<'a> Element<'a> {
    /// Creates an element of a set or list.
    #[inline]
    #[must_use]
    pub fn named(name: &'a [u8]) -> Self {
        Self { name, ..Self::default() }
    }

    /// Decodes an element. Returns `None` if the bytes are invalid.
    #[inline]
    pub(super) fn decode(kind: Kind, mut bytes: &'a [u8]) -> Option<Self> {
        match kind {
            Kind::Set | Kind::List => Some(Self::named(bytes)),
            Kind::SortedSet => {
                let (key, name) = bytes.split_first_chunk()?;
                let key = u64::from_be_bytes(*key);
                let score = f64::from_bits(if key & SIGN == 0 { !key } else { key ^ SIGN });
                (!score.is_nan()).then_some(Self { score, ..Self::named(name) })
            }
            Kind::Stream => {
                let (rest, len) = bytes.split_last_chunk()?;
                let (name, value) = rest.split_at_checked(u16::from_le_bytes(*len).into())?;
                (name.len() >= size_of::<u64>()).then_some(Self { value, ..Self::named(name) })
            }
            Kind::Hash => {
                let header = take_varint(&mut bytes)?;
                let (name, rest) = bytes.split_at_checked(header / 2)?;
                let (deadline, value) = rest.split_at_checked(header % 2 * 8)?;
                let deadline = deadline.first_chunk().map(|it| UnixTime(u64::from_be_bytes(*it)));
                Some(Self { name, value, score: 0.0, deadline })
            }
        }
    }

    /// Decodes an element that has been validated.
    #[inline]
    pub(super) fn stored(kind: Kind, bytes: &'a [u8]) -> Self {
        Self::decode(kind, bytes).expect("stored elements are valid")
    }

    /// Appends the length of the encoding, and the encoding.
    #[inline]
    pub(super) fn encode(&self, kind: Kind, out: &mut Vec<u8>) {
        let order_key = self.order_key(kind).map(u64::to_be_bytes);
        let order_key = order_key.as_ref().map_or(&[][..], |bytes| bytes);
        let len = order_key.len() + self.name.len();
        if kind == Kind::Hash {
            let header = 2 * self.name.len() + usize::from(self.deadline.is_some());
            put_varint((header | 1).ilog2() as usize / 7 + 1 + len + self.value.len(), out);
            put_varint(header, out);
            [self.name, order_key, self.value].iter().for_each(|it| out.extend_from_slice(it));
        } else if kind == Kind::Stream {
            let name_len = u16::try_from(len).expect("the caller limits names").to_le_bytes();
            put_varint(len + self.value.len() + name_len.len(), out);
            [self.name, self.value, &name_len].iter().for_each(|it| out.extend_from_slice(it));
        } else {
            put_varint(len, out);
            [order_key, self.name].iter().for_each(|it| out.extend_from_slice(it));
        }
    }

    /// Returns the element's key in the index by score or deadline, if it belongs in one.
    #[inline]
    pub(super) fn order_key(&self, kind: Kind) -> Option<u64> {
        match kind {
            Kind::SortedSet => Some(score_key(self.score)),
            Kind::Hash => self.deadline.map(UnixTime::as_millis),
            Kind::Set | Kind::List | Kind::Stream => None,
        }
    }
}

const SIGN: u64 = 1 << 63;

/// Maps a score to an integer with the same order. Both zeros map to the same integer.
#[inline]
pub(super) fn score_key(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

/// Appends `number` in LEB128.
#[inline]
pub(super) fn put_varint(mut number: usize, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

/// Removes a LEB128 number of at most five bytes from the start of `bytes`.
#[inline]
pub(super) fn take_varint(bytes: &mut &[u8]) -> Option<usize> {
    let mut number = 0;
    for shift in [0, 7, 14, 21, 28] {
        let byte = *bytes.split_off_first()?;
        number |= usize::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
