//! Binary encoding of peer messages and of the on-disk metadata log.
//!
//! Integers are little-endian base 128 (LEB128) unless a type specifies otherwise. An enum is a tag
//! byte followed by its fields, and a list is its length followed by its elements. Every decoder is
//! bounded: it checks a length against the remaining input before it allocates, and no input makes
//! it panic. Each value has one canonical encoding, and decoders reject others where the check is
//! cheap.

mod number;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use ringhold_types::entry::Version;
use ringhold_types::id::{
    Epoch, Generation, Incarnation, MapIdx, Member, NamespaceId, NodeId, Seq,
};
use ringhold_types::node::Weight;
use ringhold_types::slot::Slot;

/// A decoding error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The input ends in the middle of a value.
    #[error("message is truncated")]
    Truncated,
    /// A tag byte matches no variant.
    #[error("unknown {field} tag {tag}")]
    Unknown {
        /// Name of the type being decoded.
        field: &'static str,
        tag: u8,
    },
    /// A number or length is out of range.
    #[error("{field} out of range")]
    OutOfRange {
        /// Name of the value being decoded.
        field: &'static str,
    },
    /// A string is not valid UTF-8.
    #[error("string is not valid UTF-8")]
    NotText,
    /// Input remains after the end of the value.
    #[error("{len} trailing bytes after the end of the message")]
    Trailing {
        /// Number of extra bytes.
        len: usize,
    },
}

/// Initial buffer capacity, in bytes. Most peer messages fit in it.
const INITIAL_CAPACITY: usize = 96;

/// A value that can be encoded as bytes.
pub trait Encode {
    /// Appends the encoding of this value to `out`.
    fn encode(&self, out: &mut Vec<u8>);

    /// Returns the encoding of this value in a new buffer.
    fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(INITIAL_CAPACITY);
        self.encode(&mut out);
        out
    }
}

/// A value that can be decoded from bytes.
pub trait Decode: Sized {
    /// Decodes one value and advances the reader past it.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if the input is not a valid encoding.
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed>;

    /// Decodes a value that occupies all of `bytes`.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if the input is not a valid encoding or has trailing bytes.
    fn from_bytes(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let value = Self::decode(&mut reader)?;
        match reader.len() {
            0 => Ok(value),
            len => Err(Malformed::Trailing { len }),
        }
    }
}

/// An optional field at the end of a message. `None` takes no bytes, as nodes of 0.4.0 expect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extension<T>(pub Option<T>);

impl<T: Encode> Encode for Extension<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.iter().for_each(|it| it.encode(out));
    }
}

impl<T: Decode> Decode for Extension<T> {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        (!reader.rest.is_empty()).then(|| T::decode(reader)).transpose().map(Self)
    }
}

/// A cursor that decodes values from a byte slice.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
    /// The shared buffer that contains the input, and the offset at which the input ends.
    buffer: Option<(&'a Arc<Vec<u8>>, usize)>,
}

impl<'a> Reader<'a> {
    /// Creates a reader over `bytes`.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, buffer: None }
    }

    /// Creates a reader over a range of a shared buffer, so that decoded values can reference the
    /// buffer.
    ///
    /// # Panics
    ///
    /// If the range is out of bounds.
    #[must_use]
    pub fn from_shared(buffer: &'a Arc<Vec<u8>>, part: Range<usize>) -> Self {
        let end = part.end;
        Self { rest: &buffer[part], buffer: Some((buffer, end)) }
    }

    /// Returns the shared buffer and the reader's offset in it, or `None` if the input is not in a
    /// shared buffer.
    #[must_use]
    pub(crate) const fn shared_position(&self) -> Option<(&'a Arc<Vec<u8>>, usize)> {
        match self.buffer {
            Some((buffer, end)) => Some((buffer, end - self.rest.len())),
            None => None,
        }
    }

    /// Returns the number of unread bytes.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.rest.len()
    }

    /// Returns whether all input has been read.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Reads the next `len` bytes.
    ///
    /// # Errors
    ///
    /// [`Malformed::Truncated`] if fewer bytes remain.
    #[inline]
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.rest.split_at_checked(len).ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    /// Reads the next `N` bytes.
    ///
    /// # Errors
    ///
    /// [`Malformed::Truncated`] if fewer bytes remain.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(*taken)
    }

    /// Reads a length-prefixed byte string.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if the input is truncated.
    #[inline]
    pub fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let len = self.count()?;
        self.take(len)
    }

    /// Reads the length of a list whose elements take at least one byte each.
    ///
    /// # Errors
    ///
    /// [`Malformed::Truncated`] if the length exceeds the number of remaining bytes.
    #[inline]
    pub fn count(&mut self) -> Result<usize, Malformed> {
        let count = usize::try_from(u64::decode(self)?).map_err(|_| Malformed::Truncated)?;
        if count > self.rest.len() { Err(Malformed::Truncated) } else { Ok(count) }
    }

    /// Reads a length-prefixed list.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if the length or an element is invalid.
    pub(crate) fn list<T: Decode>(&mut self) -> Result<Vec<T>, Malformed> {
        let count = self.count()?;
        (0..count).map(|_| T::decode(self)).collect()
    }
}

/// Appends a length-prefixed list.
pub(crate) fn encode_list<'a, T: Encode + 'a>(
    elements: impl ExactSizeIterator<Item = &'a T>,
    out: &mut Vec<u8>,
) {
    (elements.len() as u64).encode(out);
    elements.for_each(|element| element.encode(out));
}

/// Appends a length-prefixed byte string.
#[inline]
pub fn encode_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    (bytes.len() as u64).encode(out);
    out.extend_from_slice(bytes);
}

impl Encode for u64 {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            short @ ..0x80 => out.push(short.to_le_bytes()[0]),
            long => number::encode_long(long, out),
        }
    }
}

impl Decode for u64 {
    #[inline]
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        match reader.rest {
            [short @ ..0x80, rest @ ..] => {
                reader.rest = rest;
                Ok(Self::from(*short))
            }
            _ => number::decode_long(reader),
        }
    }
}

macro_rules! small_numbers {
    ($($number:ty),*) => {$(
        impl Encode for $number {
            #[inline]
            fn encode(&self, out: &mut Vec<u8>) {
                u64::from(*self).encode(out);
            }
        }
        impl Decode for $number {
            #[inline]
            fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
                let number = u64::decode(reader)?;
                Self::try_from(number).map_err(|_| Malformed::OutOfRange { field: stringify!($number) })
            }
        }
    )*};
}
small_numbers!(u16, u32);

impl Encode for u8 {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }
}

impl Decode for u8 {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let [byte] = reader.array()?;
        Ok(byte)
    }
}

impl Encode for u128 {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_le_bytes());
    }
}

impl Decode for u128 {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        reader.array().map(Self::from_le_bytes)
    }
}

impl Encode for bool {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }
}

impl Decode for bool {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        match u8::decode(reader)? {
            0 => Ok(false),
            1 => Ok(true),
            tag => Err(Malformed::Unknown { field: "boolean", tag }),
        }
    }
}

impl<T: Encode> Encode for Option<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.is_some().encode(out);
        if let Some(value) = self {
            value.encode(out);
        }
    }
}

impl<T: Decode> Decode for Option<T> {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(if bool::decode(reader)? { Some(T::decode(reader)?) } else { None })
    }
}

impl<T: Encode> Encode for Box<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        (**self).encode(out);
    }
}

impl<T: Decode> Decode for Box<T> {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        T::decode(reader).map(Self::new)
    }
}

impl<T: Encode> Encode for Vec<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_list(self.iter(), out);
    }
}

impl<T: Decode> Decode for Vec<T> {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        reader.list()
    }
}

impl<K: Encode, V: Encode> Encode for BTreeMap<K, V> {
    fn encode(&self, out: &mut Vec<u8>) {
        (self.len() as u64).encode(out);
        for (key, value) in self {
            key.encode(out);
            value.encode(out);
        }
    }
}

impl<K: Decode + Ord, V: Decode> Decode for BTreeMap<K, V> {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        (0..reader.count()?).map(|_| Ok((K::decode(reader)?, V::decode(reader)?))).collect()
    }
}

impl Encode for Arc<str> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_bytes(self.as_bytes(), out);
    }
}

impl Decode for Arc<str> {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        std::str::from_utf8(reader.bytes()?).map(Into::into).map_err(|_| Malformed::NotText)
    }
}

impl Encode for Arc<[u8]> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_bytes(self, out);
    }
}

impl Decode for Arc<[u8]> {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        reader.bytes().map(Into::into)
    }
}

impl Encode for Slot {
    fn encode(&self, out: &mut Vec<u8>) {
        self.number().encode(out);
    }
}

impl Decode for Slot {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Self::new(u16::decode(reader)?).ok_or(Malformed::OutOfRange { field: "slot" })
    }
}

impl Encode for Weight {
    fn encode(&self, out: &mut Vec<u8>) {
        self.hundredths().encode(out);
    }
}

impl Decode for Weight {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Self::from_hundredths(u16::decode(reader)?).ok_or(Malformed::OutOfRange { field: "weight" })
    }
}

macro_rules! wrapped_numbers {
    ($($name:ident),*) => {$(
        impl Encode for $name {
            #[inline]
            fn encode(&self, out: &mut Vec<u8>) {
                self.0.encode(out);
            }
        }
        impl Decode for $name {
            #[inline]
            fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
                Decode::decode(reader).map(Self)
            }
        }
    )*};
}
wrapped_numbers!(Epoch, Generation, Incarnation, MapIdx, NamespaceId, NodeId, Seq, Version);

/// Implements `Encode` and `Decode` for a struct, as its fields in the listed order.
#[macro_export]
macro_rules! encoded_struct {
    ($name:ident { $($field:ident),* $(,)? }) => {
        impl $crate::codec::Encode for $name {
            fn encode(&self, out: &mut Vec<u8>) {
                $($crate::codec::Encode::encode(&self.$field, out);)*
            }
        }
        impl $crate::codec::Decode for $name {
            fn decode(
                reader: &mut $crate::codec::Reader<'_>,
            ) -> Result<Self, $crate::codec::Malformed> {
                $(let $field = $crate::codec::Decode::decode(reader)?;)*
                Ok(Self { $($field),* })
            }
        }
    };
}
pub use encoded_struct;

/// Implements `Encode` and `Decode` for an enum, as the variant's tag byte followed by its fields
/// in the listed order.
#[macro_export]
macro_rules! encoded_enum {
    ($name:ident, $label:literal { $($tag:literal => $variant:ident $({ $($field:ident),* $(,)? })?),* $(,)? }) => {
        impl $crate::codec::Encode for $name {
            fn encode(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $({ $($field),* })? => {
                        out.push($tag);
                        $($($crate::codec::Encode::encode($field, out);)*)?
                    })*
                }
            }
        }
        impl $crate::codec::Decode for $name {
            fn decode(
                reader: &mut $crate::codec::Reader<'_>,
            ) -> Result<Self, $crate::codec::Malformed> {
                match <u8 as $crate::codec::Decode>::decode(reader)? {
                    $($tag => {
                        $($(let $field = $crate::codec::Decode::decode(reader)?;)*)?
                        Ok(Self::$variant $({ $($field),* })?)
                    })*
                    tag => Err($crate::codec::Malformed::Unknown { field: $label, tag }),
                }
            }
        }
    };
}
pub use encoded_enum;

encoded_struct!(Member { node, incarnation });
