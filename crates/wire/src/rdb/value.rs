//! The type bytes, and the decoding of every type except streams.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::compact::{Container, Items};
use super::reader::{Reader, parse};
use super::{
    CRC, Element, Kind, Limits, Part, RdbError, VALKEY_VERSION, Visit, encode, require, stream,
    template,
};

pub(super) const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
const SORTED_SET_WITH_TEXT_SCORES: u8 = 3;
pub(super) const HASH: u8 = 4;
pub(super) const SORTED_SET: u8 = 5;
pub(super) const MODULE: u8 = 7;
pub(super) const STREAM_2: u8 = 19;
pub(super) const VALKEY_HASH_WITH_TTLS: u8 = 22;
/// The release candidate of Redis 7.4 wrote the next two types without their earliest deadline.
const EARLY_HASH_WITH_TTLS: u8 = 22;
const EARLY_PACKED_HASH_WITH_TTLS: u8 = 23;
pub(super) const REDIS_HASH_WITH_TTLS: u8 = 24;
const REDIS_PACKED_HASH_WITH_TTLS: u8 = 25;
pub(super) const ARRAY: u8 = 28;
pub(super) const PACKED_SET_WITH_TTLS: u8 = 34;
pub(super) const SET_WITH_TTLS: u8 = 35;
/// The first version with Redis's own numbering.
const REDIS_VERSION: u16 = 12;

/// A value that has not been decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encoded<'a> {
    pub(super) code: u8,
    pub(super) version: u16,
    pub(super) body: &'a [u8],
}

#[derive(Clone, Copy)]
enum Layout {
    String,
    /// A count and the elements.
    Plain,
    Packed(Container),
    /// A count and that many containers.
    Nodes(Container),
    Stream {
        revision: u8,
    },
    Template,
}

impl<'a> Encoded<'a> {
    /// Returns the value of a `DUMP` payload.
    ///
    /// # Errors
    ///
    /// [`RdbError::BadChecksum`] if the payload is damaged or too short.
    pub fn from_payload(payload: &'a [u8]) -> Result<Self, RdbError> {
        match payload.split_last_chunk() {
            Some((all, sum)) if CRC.checksum(all) == u64::from_le_bytes(*sum) => {
                Self::from_accepted_payload(payload)
            }
            _ => Err(RdbError::BadChecksum),
        }
    }

    /// Returns the value of a payload that a server has logged, which may lack the checksum.
    ///
    /// # Errors
    ///
    /// [`RdbError::BadChecksum`] if the payload is too short.
    pub fn from_accepted_payload(payload: &'a [u8]) -> Result<Self, RdbError> {
        let Some(([code, body @ .., low, high], _)) = payload.split_last_chunk::<8>() else {
            return Err(RdbError::BadChecksum);
        };
        Ok(Self { code: *code, version: u16::from_le_bytes([*low, *high]), body })
    }

    /// Returns whether this is a hash in an encoding that has deadlines for its fields.
    #[must_use]
    pub fn has_field_ttls(self) -> bool {
        (EARLY_HASH_WITH_TTLS..=REDIS_PACKED_HASH_WITH_TTLS).contains(&self.code)
            && self.kind().is_ok()
    }

    /// Returns the value as a payload for `RESTORE`.
    #[must_use]
    pub fn to_payload(self) -> Vec<u8> {
        encode::seal([&[self.code], self.body].concat(), self.version)
    }

    /// Returns the length of the encoding, in bytes.
    #[must_use]
    pub fn encoded_len(self) -> usize {
        self.body.len()
    }

    /// Returns the type of the value.
    ///
    /// # Errors
    ///
    /// [`RdbError::Unsupported`] for any other type.
    pub fn kind(self) -> Result<Kind, RdbError> {
        self.format().map(|(kind, _)| kind)
    }

    /// Passes each part to `visit`. The elements of a collection may be repeated or absent.
    ///
    /// # Errors
    ///
    /// An [`RdbError`], possibly after some parts, or the error of `visit`.
    pub fn decode<E: From<RdbError>>(self, visit: Visit<'_, E>) -> Result<(), E> {
        let mut limits = Limits::NONE;
        self.decode_within(&mut limits, visit)
    }

    /// Like [`Self::decode`], and deducts the work from `limits`, even on an error.
    ///
    /// # Errors
    ///
    /// Also [`RdbError::TooLarge`] if the limits run out.
    pub fn decode_within<E: From<RdbError>>(
        self,
        limits: &mut Limits,
        visit: Visit<'_, E>,
    ) -> Result<(), E> {
        let mut reader = Reader::new(self.body, *limits);
        let result = self.read(&mut reader, visit);
        *limits = reader.limits;
        result?;
        Ok(require(reader.rest.is_empty(), "bytes after the value")?)
    }

    /// Returns whether [`Self::skip`] can find the end of a value of this type.
    pub(super) fn is_skippable(self) -> bool {
        self.code == MODULE
            || matches!(self.code, ARRAY | PACKED_SET_WITH_TTLS | SET_WITH_TTLS)
                && self.version < VALKEY_VERSION
            || self.format().is_ok()
    }

    /// Validates and skips a value of a [skippable](Self::is_skippable) type.
    pub(super) fn skip(self, reader: &mut Reader<'_>) -> Result<(), RdbError> {
        match self.code {
            MODULE => reader.number().and_then(|_| reader.skip_module_fields()),
            ARRAY => skip_array(reader),
            PACKED_SET_WITH_TTLS => reader.take(8).and_then(|_| reader.string().map(drop)),
            SET_WITH_TTLS => {
                reader.take(8)?;
                (0..reader.number()?)
                    .try_for_each(|_| reader.number().and_then(|_| reader.string().map(drop)))
            }
            _ => self.read(reader, &mut |_| Ok(())),
        }
    }

    fn format(self) -> Result<(Kind, Layout), RdbError> {
        use Container::{Intset, Listpack, Ziplist, Zipmap};
        Ok(match self.code {
            STRING => (Kind::String, Layout::String),
            LIST => (Kind::List, Layout::Plain),
            SET => (Kind::Set, Layout::Plain),
            SORTED_SET | SORTED_SET_WITH_TEXT_SCORES => (Kind::SortedSet, Layout::Plain),
            HASH => (Kind::Hash, Layout::Plain),
            9 => (Kind::Hash, Layout::Packed(Zipmap)),
            10 => (Kind::List, Layout::Packed(Ziplist)),
            11 => (Kind::Set, Layout::Packed(Intset)),
            12 => (Kind::SortedSet, Layout::Packed(Ziplist)),
            13 => (Kind::Hash, Layout::Packed(Ziplist)),
            14 => (Kind::List, Layout::Nodes(Ziplist)),
            15 => (Kind::Stream, Layout::Stream { revision: 1 }),
            16 => (Kind::Hash, Layout::Packed(Listpack)),
            17 => (Kind::SortedSet, Layout::Packed(Listpack)),
            18 => (Kind::List, Layout::Nodes(Listpack)),
            STREAM_2 => (Kind::Stream, Layout::Stream { revision: 2 }),
            20 => (Kind::Set, Layout::Packed(Listpack)),
            21 => (Kind::Stream, Layout::Stream { revision: 3 }),
            VALKEY_HASH_WITH_TTLS => (Kind::Hash, Layout::Plain),
            code if self.version >= VALKEY_VERSION => return Err(RdbError::Unsupported(code)),
            REDIS_HASH_WITH_TTLS => (Kind::Hash, Layout::Plain),
            EARLY_PACKED_HASH_WITH_TTLS | REDIS_PACKED_HASH_WITH_TTLS => {
                (Kind::Hash, Layout::Packed(Listpack))
            }
            26 => (Kind::Stream, Layout::Stream { revision: 4 }),
            27 => (Kind::Stream, Layout::Stream { revision: 5 }),
            template::PACKED | template::PLAIN => (Kind::Hash, Layout::Template),
            code => return Err(RdbError::Unsupported(code)),
        })
    }

    fn read<E: From<RdbError>>(
        self,
        reader: &mut Reader<'_>,
        visit: Visit<'_, E>,
    ) -> Result<(), E> {
        let (_, layout) = self.format()?;
        let has_base = matches!(self.code, REDIS_HASH_WITH_TTLS | REDIS_PACKED_HASH_WITH_TTLS);
        let base_ms = if has_base { reader.signed(8)? } else { 1 };
        match layout {
            Layout::String => visit(Part::String(&reader.string()?)),
            Layout::Plain => {
                (0..reader.number()?).try_for_each(|_| self.read_element(base_ms, reader, visit))
            }
            Layout::Packed(container) => self.read_packed(container, reader, visit),
            Layout::Nodes(container) => {
                (0..reader.number()?).try_for_each(|_| self.read_node(container, reader, visit))
            }
            Layout::Stream { revision } => stream::read(revision, reader, visit),
            Layout::Template => template::read(self.code, reader, visit),
        }
    }

    /// Reads an element of the plain layout. Redis counts deadlines from `base_ms`, starting at 1.
    fn read_element<E: From<RdbError>>(
        self,
        base_ms: i64,
        reader: &mut Reader<'_>,
        visit: Visit<'_, E>,
    ) -> Result<(), E> {
        let has_offset = self.code == REDIS_HASH_WITH_TTLS
            || self.code == EARLY_HASH_WITH_TTLS
                && (REDIS_VERSION..VALKEY_VERSION).contains(&self.version);
        let offset_ms = if has_offset { reader.number()? } else { 0 };
        let name = reader.string()?;
        let value = if self.kind()? == Kind::Hash { reader.string()? } else { Cow::default() };
        let score = checked_score(match self.code {
            SORTED_SET => f64::from_le_bytes(reader.array()?),
            SORTED_SET_WITH_TEXT_SCORES => text_score(reader)?,
            _ => 0.0,
        })?;
        let deadline_ms = match self.code {
            VALKEY_HASH_WITH_TTLS if !has_offset => Some(reader.signed(8)?).filter(|ms| *ms != -1),
            _ => offset_ms.checked_sub(1).map(|ms| base_ms.saturating_add_unsigned(ms)),
        };
        visit(Part::Element(Element { name: &name, value: &value, score, deadline_ms }))
    }

    fn read_node<E: From<RdbError>>(
        self,
        container: Container,
        reader: &mut Reader<'_>,
        visit: Visit<'_, E>,
    ) -> Result<(), E> {
        const SINGLE: u64 = 1;
        const PACKED: u64 = 2;
        match if container == Container::Ziplist { PACKED } else { reader.number()? } {
            SINGLE => {
                visit(Part::Element(Element { name: &reader.string()?, ..Element::default() }))
            }
            PACKED => self.read_packed(container, reader, visit),
            _ => Err(RdbError::Invalid("list node").into()),
        }
    }

    fn read_packed<E: From<RdbError>>(
        self,
        container: Container,
        reader: &mut Reader<'_>,
        visit: Visit<'_, E>,
    ) -> Result<(), E> {
        let (kind, bytes) = (self.kind()?, reader.string()?);
        let mut items = Items::new(container, &bytes, reader)?;
        while items.has_more()? {
            let name = items.string()?;
            let value = if kind == Kind::Hash { items.string()? } else { Cow::default() };
            let score = checked_score(if kind == Kind::SortedSet {
                parse(&items.string()?)?
            } else {
                0.0
            })?;
            let ms = if self.has_field_ttls() { items.integer()? } else { 0 };
            let deadline_ms = (ms != 0).then_some(ms);
            visit(Part::Element(Element { name: &name, value: &value, score, deadline_ms }))?;
        }
        Ok(())
    }
}

fn checked_score(score: f64) -> Result<f64, RdbError> {
    require(!score.is_nan(), "score").map(|()| score)
}

fn text_score(reader: &mut Reader<'_>) -> Result<f64, RdbError> {
    match reader.byte()? {
        253 => Ok(f64::NAN),
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        len => parse(reader.take(len.into())?),
    }
}

/// Skips a sparse array of Redis 8.8: an optional cursor, and an index and a tag for each element.
fn skip_array(reader: &mut Reader<'_>) -> Result<(), RdbError> {
    let (count, has_cursor) = (reader.number()?, reader.number()? != 0);
    reader.skip_numbers(has_cursor.into())?;
    (0..count).try_for_each(|_| match (reader.number()?, reader.number()?) {
        (_, 0 | 3) => reader.string().map(drop),
        (_, 1 | 2) => reader.take(8).map(drop),
        _ => Err(RdbError::Invalid("array")),
    })
}
