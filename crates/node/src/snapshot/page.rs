//! Pages: some entries of one namespace and slot (docs/protocol/snapshot.md).
//!
//! A large value is split into parts, so that a page has a bounded size. Each part repeats the
//! entry's metadata, so that a page can be applied without the state of earlier ones.

use std::iter;

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader, encode_bytes, encoded_struct};
use ringhold_shard::content_types;
use ringhold_shard::effect::VERSION_MAX;
use ringhold_shard::staging::PartId;
use ringhold_store::collection::{Delta, Kind, exported, is_valid_packed};
use ringhold_store::entry::KIND_BYTES;
pub(super) use ringhold_store::shard::capture::Contents;
use ringhold_types::entry::{ContentType, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::KEY_LEN_MAX;
use ringhold_types::slot::Slot;

const KIND_MASK: u8 = 0b111;
const HAS_METADATA: u8 = 1 << 3;
const IS_DELTA: u8 = 1 << 4;
const IS_CONTINUATION: u8 = 1 << 5;
const IS_WITHDRAWN: u8 = 1 << 6;
const IS_UNSTABLE: u8 = 1 << 7;

/// The place and time at which a page was read.
#[derive(Clone, Copy, Debug)]
pub struct PageHeader {
    pub namespace: NamespaceId,
    pub slot: Slot,
    /// The number of entries in the slot. It is only a hint for the size of its table.
    pub slot_entry_count: u64,
    /// The time on the clock that the deadlines refer to.
    pub clock_ms: u64,
    /// The wall time at the same moment.
    pub wall_ms: u64,
}

encoded_struct!(PageHeader { namespace, slot, slot_entry_count, clock_ms, wall_ms });

/// An encoded page with a valid header.
#[derive(Clone, Copy, Debug)]
pub struct Page<'a> {
    pub header: PageHeader,
    /// The whole encoding.
    pub bytes: &'a [u8],
}

/// An entry, or a part of one.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    pub key: &'a [u8],
    pub part: Part,
    pub(super) version: Version,
    pub(crate) deadlines: Deadlines,
    pub(super) client_flags: u32,
    pub(super) content_type: &'a [u8],
    pub(crate) contents: Contents<'a>,
}

/// Says that the records of a page are consecutive parts of one value.
#[derive(Clone, Copy, Debug)]
pub struct Parts {
    pub first: PartId,
    /// Whether they complete it.
    pub is_last: bool,
}

encoded_struct!(Parts { first, is_last });

/// The meaning of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The whole value, or its start. It replaces any entry.
    First,
    /// A later part, after this many bytes of a string or elements without a deadline.
    After(u64),
    /// The earlier parts are invalid, because the key was changed meanwhile. Only 0.1.0 writes
    /// this.
    Withdrawn,
    /// The same, and the key is left out because it kept changing.
    Unstable,
}

impl<'a> Page<'a> {
    /// Decodes the header.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if it is invalid.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        Ok(Self { header: PageHeader::decode(&mut Reader::new(bytes))?, bytes })
    }

    /// Decodes pages that [`Page::append_to`] has concatenated. Stop at the first error.
    pub fn list(bytes: &'a [u8]) -> impl Iterator<Item = Result<Self, Malformed>> {
        let mut reader = Reader::new(bytes);
        iter::from_fn(move || (!reader.is_empty()).then(|| Self::parse(reader.bytes()?)))
    }

    /// Returns whether the page has no records, which withdraws the earlier pages of its slot.
    #[must_use]
    pub fn is_withdrawal(&self) -> bool {
        self.records().next().is_none()
    }

    /// Encodes a page with the records of the selected keys, or returns `None` if there are none.
    /// The records must have been validated.
    pub fn filtered(&self, is_kept: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
        let mut kept = self.records().map_while(Result::ok).filter(|it| is_kept(it.key)).peekable();
        let mut bytes = kept.peek().map(|_| self.header.to_bytes())?;
        kept.for_each(|it| it.encode(&mut bytes));
        Some(bytes)
    }

    /// Appends the page with its length.
    pub fn append_to(&self, list: &mut Vec<u8>) {
        encode_bytes(self.bytes, list);
    }

    /// Decodes and validates the records. Stop at the first error.
    pub fn records(&self) -> impl Iterator<Item = Result<Record<'a>, Malformed>> + use<'a> {
        let mut reader = Reader::new(self.bytes);
        PageHeader::decode(&mut reader).expect("the header has been validated");
        iter::from_fn(move || (!reader.is_empty()).then(|| Record::decode(&mut reader)))
    }
}

impl<'a> Record<'a> {
    /// Creates a record without metadata or contents.
    pub(super) fn empty(key: &'a [u8], part: Part) -> Self {
        let (version, deadlines, client_flags, content_type) = Default::default();
        let contents = Contents::Bytes(KIND_BYTES, &[]);
        Self { key, part, version, deadlines, client_flags, content_type, contents }
    }

    /// Returns the kind of the entry and the encoded contents.
    #[must_use]
    pub fn value(&self) -> (u8, &'a [u8]) {
        match self.contents {
            Contents::Bytes(kind, bytes) => (kind, bytes),
            Contents::Elements(delta) => (delta.kind() as u8, delta.bytes()),
        }
    }

    /// Returns the length of a string up to the end of this part, in bytes, or 0 for a collection.
    #[must_use]
    pub fn value_len(&self) -> u64 {
        match (self.contents, self.part) {
            (Contents::Bytes(KIND_BYTES, bytes), Part::After(offset)) => {
                offset.saturating_add(bytes.len() as u64)
            }
            (Contents::Bytes(KIND_BYTES, bytes), _) => bytes.len() as u64,
            (Contents::Bytes(..) | Contents::Elements(_), _) => 0,
        }
    }

    /// Appends the record to a page.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        let has_metadata = self.deadlines != Deadlines::default()
            || self.client_flags != 0
            || !self.content_type.is_empty();
        let ((kind, value), is_delta) =
            (self.value(), matches!(self.contents, Contents::Elements(_)));
        let part = match self.part {
            Part::First => 0,
            Part::After(_) => IS_CONTINUATION,
            Part::Withdrawn => IS_WITHDRAWN,
            Part::Unstable => IS_UNSTABLE,
        };
        out.push(
            kind | part | (u8::from(has_metadata) * HAS_METADATA) | (u8::from(is_delta) * IS_DELTA),
        );
        encode_bytes(self.key, out);
        if let Part::After(offset) = self.part {
            offset.encode(out);
        }
        out.extend_from_slice(&self.version.0.to_le_bytes());
        if has_metadata {
            self.deadlines.to_millis().iter().for_each(|deadline_ms| deadline_ms.encode(out));
            self.client_flags.encode(out);
            encode_bytes(self.content_type, out);
        }
        encode_bytes(&if is_delta { value.into() } else { exported(kind, value) }, out);
    }

    #[inline]
    fn decode(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        let invalid = |field| Malformed::OutOfRange { field };
        let (flags, key) = (u8::decode(reader)?, reader.bytes()?);
        let part = match flags & (IS_CONTINUATION | IS_WITHDRAWN | IS_UNSTABLE) {
            0 => Part::First,
            IS_CONTINUATION => Part::After(u64::decode(reader)?),
            IS_WITHDRAWN => Part::Withdrawn,
            IS_UNSTABLE => Part::Unstable,
            _ => return Err(invalid("part")),
        };
        let mut record = Self::empty(key, part);
        record.version = Version(u64::from_le_bytes(reader.array()?));
        if flags & HAS_METADATA != 0 {
            record.deadlines =
                Deadlines::from_millis([Option::decode(reader)?, Option::decode(reader)?]);
            (record.client_flags, record.content_type) = (u32::decode(reader)?, reader.bytes()?);
            // The type becomes a response header.
            if record.content_type.len() > ContentType::TEXT_LEN_MAX
                || !content_types::is_valid_text(record.content_type)
            {
                return Err(invalid("content type"));
            }
        }
        if key.len() > KEY_LEN_MAX || record.version > VERSION_MAX {
            return Err(invalid("entry"));
        }
        record.contents = parse_contents(flags, reader.bytes()?).ok_or_else(|| invalid("value"))?;
        Ok(record)
    }
}

fn parse_contents(flags: u8, bytes: &[u8]) -> Option<Contents<'_>> {
    if flags & (KIND_MASK | IS_DELTA) == KIND_BYTES {
        return Some(Contents::Bytes(KIND_BYTES, bytes));
    }
    let kind = Kind::of(flags & KIND_MASK)?;
    if flags & IS_DELTA == 0 {
        let is_valid = flags & IS_CONTINUATION == 0 && is_valid_packed(kind, bytes);
        return is_valid.then_some(Contents::Bytes(kind as u8, bytes));
    }
    let only_adds = |it: &Delta<'_>| it.adds() && it.elements().count() == it.edit_count();
    Delta::parse(kind, bytes).filter(only_adds).map(Contents::Elements)
}
