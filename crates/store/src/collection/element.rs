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

use super::text::Text;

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

/// An [`Element`] as a collection returns it, with any integers printed.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Stored<'a> {
    /// See [`Element::name`].
    pub name: Text<'a>,
    /// See [`Element::value`].
    pub value: Text<'a>,
    /// See [`Element::score`].
    pub score: f64,
    /// See [`Element::deadline`].
    pub deadline: Option<UnixTime>,
}

impl Stored<'_> {
    /// Borrows the element.
    #[inline]
    #[must_use]
    pub fn element(&self) -> Element<'_> {
        Element { name: &self.name, value: &self.value, score: self.score, deadline: self.deadline }
    }
}

impl<'a> Element<'a> {
    /// Creates an element of a set or list.
    #[inline]
    #[must_use]
    pub fn named(name: &'a [u8]) -> Self {
        Self { name, ..Self::default() }
    }

    /// Decodes an element. Returns `None` if the bytes are invalid.
    #[inline(always)]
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
    #[inline(always)]
    pub(super) fn stored(kind: Kind, bytes: &'a [u8]) -> Self {
        Self::decode(kind, bytes).expect("stored elements are valid")
    }

    /// Returns the length of the encoding.
    #[inline(always)]
    pub(super) fn encoded_len(&self, kind: Kind) -> usize {
        let other_len = match kind {
            Kind::Set | Kind::List => 0,
            Kind::SortedSet => size_of::<u64>(),
            Kind::Stream => self.value.len() + size_of::<u16>(),
            Kind::Hash => {
                let header_len = (2 * self.name.len() + 1).ilog2() as usize / 7 + 1;
                header_len + self.deadline.map_or(0, |_| size_of::<u64>()) + self.value.len()
            }
        };
        self.name.len() + other_len
    }

    /// Appends the encoding.
    #[inline(always)]
    pub(super) fn encode(&self, kind: Kind, out: &mut Vec<u8>) {
        match kind {
            Kind::Set | Kind::List => out.extend_from_slice(self.name),
            Kind::SortedSet => {
                out.extend_from_slice(&score_key(self.score).to_be_bytes());
                out.extend_from_slice(self.name);
            }
            Kind::Stream => {
                let name_len = u16::try_from(self.name.len()).expect("the caller limits names");
                out.extend_from_slice(self.name);
                out.extend_from_slice(self.value);
                out.extend_from_slice(&name_len.to_le_bytes());
            }
            Kind::Hash => {
                put_varint(2 * self.name.len() + usize::from(self.deadline.is_some()), out);
                out.extend_from_slice(self.name);
                if let Some(deadline) = self.deadline {
                    out.extend_from_slice(&deadline.as_millis().to_be_bytes());
                }
                out.extend_from_slice(self.value);
            }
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
#[inline(always)]
pub(super) fn take_varint(bytes: &mut &[u8]) -> Option<usize> {
    let first = *bytes.split_off_first()?;
    if first < 0x80 {
        return Some(first.into());
    }
    let mut number = usize::from(first & 0x7F);
    for shift in [7, 14, 21, 28] {
        let byte = *bytes.split_off_first()?;
        number |= usize::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
