//! The records of an RDB file: a header, keys among metadata, and an end marker with a checksum.

use alloc::borrow::Cow;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::fmt;

use crc::{Digest, Table};
use ringhold_types::slot::{SLOTS, Slot};

use super::reader::{Reader, parse};
use super::template::{PACKED_REFERENCE, PLAIN_REFERENCE, Templates};
use super::{CRC, Encoded, Limits, RdbError, VALKEY_VERSION, require};

/// The length of a file's header, in bytes.
pub const HEADER_LEN: usize = 9;
/// The first version whose files end with a checksum.
const CHECKSUM_VERSION: u16 = 5;

const ENTERPRISE_IDLE_TIME: u8 = 107;
const ENTERPRISE_SLOT: u8 = 121;
const REDIS_NO_EVICTION: u8 = 241;
const REDIS_HASH_TEMPLATE: u8 = 242;
const REDIS_KEY_METADATA: u8 = 243;
const VALKEY_SLOT_IMPORT: u8 = 243;
const SLOT_SIZES: u8 = 244;
pub(super) const FUNCTIONS: u8 = 245;
const MODULE_STATE: u8 = 247;
const IDLE_TIME: u8 = 248;
const FREQUENCY: u8 = 249;
pub(super) const PROPERTY: u8 = 250;
const DATABASE_SIZES: u8 = 251;
pub(super) const DEADLINE_MS: u8 = 252;
const DEADLINE_SECONDS: u8 = 253;
pub(super) const DATABASE: u8 = 254;
pub(super) const END: u8 = 255;

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    pub database: u64,
    pub key: Cow<'a, [u8]>,
    /// The expiry time in Unix milliseconds.
    pub deadline_ms: Option<i64>,
    pub value: Encoded<'a>,
}

/// One record of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// A key. Its value has been validated.
    Entry(Entry<'a>),
    /// A key of a slot that was still moving to the server. Its old primary has the valid copy.
    IncomingEntry,
    /// The source code of a function library.
    Library(Cow<'a, [u8]>),
    /// A name and a value that describe the file, such as `redis-ver`.
    Property([Cow<'a, [u8]>; 2]),
    /// Data that is irrelevant, or that the decoder applies to later keys.
    Metadata,
    /// The end marker and the checksum, which the caller verifies.
    End,
}

/// Decodes the records after the header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoder {
    version: u16,
    database: u64,
    deadline_ms: Option<i64>,
    templates: Templates,
    /// The last hash that referred to a template, with its names inline.
    inlined: Vec<u8>,
    incoming_slots: BTreeSet<u64>,
}

impl Decoder {
    /// Returns the decoder for a file, or `None` if the header is not that of an RDB file.
    #[must_use]
    pub fn new(header: &[u8; HEADER_LEN]) -> Option<Self> {
        let digits = header.strip_prefix(b"REDIS").or_else(|| header.strip_prefix(b"VALKEY"))?;
        let (templates, inlined, incoming_slots) = Default::default();
        let version = parse(digits).ok()?;
        Some(Self { version, database: 0, deadline_ms: None, templates, inlined, incoming_slots })
    }

    /// Returns the version of the format.
    #[must_use]
    pub fn version(&self) -> u16 {
        self.version
    }

    /// Returns whether the file ends with the [`Checksum`] of all bytes before it.
    #[must_use]
    pub fn has_checksum(&self) -> bool {
        self.version >= CHECKSUM_VERSION
    }

    /// Decodes the record at the start of `input`, and returns it with its length.
    ///
    /// # Errors
    ///
    /// [`RdbError`]. A truncated record can be passed again.
    pub fn decode<'a>(&'a mut self, input: &'a [u8]) -> Result<(Record<'a>, usize), RdbError> {
        let (mut reader, mut record) = (Reader::new(input, Limits::NONE), Record::Metadata);
        let is_redis = self.version < VALKEY_VERSION;
        match reader.byte()? {
            REDIS_NO_EVICTION if is_redis => {}
            REDIS_HASH_TEMPLATE if is_redis => self.templates.define(&mut reader)?,
            REDIS_KEY_METADATA if is_redis => {
                for _ in 0..reader.number()? {
                    let _class = reader.take(4)?;
                    reader.skip_module_fields()?;
                }
            }
            VALKEY_SLOT_IMPORT => self.read_slot_import(&mut reader)?,
            SLOT_SIZES => reader.skip_numbers(3)?,
            FUNCTIONS => record = Record::Library(reader.string()?),
            MODULE_STATE => reader.number().and_then(|_| reader.skip_module_fields())?,
            IDLE_TIME | ENTERPRISE_IDLE_TIME | ENTERPRISE_SLOT => reader.skip_numbers(1)?,
            FREQUENCY => reader.byte().map(drop)?,
            PROPERTY => record = Record::Property([reader.string()?, reader.string()?]),
            DATABASE_SIZES => reader.skip_numbers(2)?,
            DEADLINE_MS => self.deadline_ms = Some(reader.signed(8)?),
            DEADLINE_SECONDS => self.deadline_ms = Some(reader.signed(4)?.saturating_mul(1000)),
            DATABASE => self.database = reader.number()?,
            END => {
                reader.take(if self.has_checksum() { 8 } else { 0 })?;
                record = Record::End;
            }
            code => record = self.entry(code, &mut reader)?,
        }
        Ok((record, input.len().saturating_sub(reader.rest.len())))
    }

    fn entry<'a>(&'a mut self, code: u8, reader: &mut Reader<'a>) -> Result<Record<'a>, RdbError> {
        let mut value = Encoded { code, version: self.version, body: &[] };
        let is_reference =
            matches!(code, PACKED_REFERENCE | PLAIN_REFERENCE) && self.version < VALKEY_VERSION;
        // An unknown byte may also be an opcode, which no key follows.
        if !is_reference && !value.is_skippable() {
            return Err(RdbError::Unsupported(code));
        }
        let key = reader.string()?;
        if is_reference {
            value.code = self.templates.inline(code, reader, &mut self.inlined)?;
            value.body = &self.inlined;
            value.decode::<RdbError>(&mut |_| Ok(()))?;
        } else {
            value.body = reader.span(|it| value.skip(it))?;
        }
        let (database, deadline_ms) = (self.database, self.deadline_ms.take());
        let slots = &self.incoming_slots;
        if !slots.is_empty() && slots.contains(&Slot::of_key(&key).number().into()) {
            return Ok(Record::IncomingEntry);
        }
        Ok(Record::Entry(Entry { database, key, deadline_ms, value }))
    }

    /// Reads the name of a migration and its ranges of slots.
    fn read_slot_import(&mut self, reader: &mut Reader<'_>) -> Result<(), RdbError> {
        reader.string()?;
        let mut unlisted_count = u64::from(SLOTS);
        for _ in 0..reader.number()? {
            let (first, last) = (reader.number()?, reader.number()?);
            let count = last.checked_sub(first).filter(|it| *it < unlisted_count);
            require(count.is_some() && last < SLOTS.into(), "slot range")?;
            unlisted_count = unlisted_count.saturating_sub(count.unwrap_or(0).saturating_add(1));
            self.incoming_slots.extend(first..=last);
        }
        Ok(())
    }
}

/// The running checksum of a file.
#[derive(Clone)]
pub struct Checksum(Digest<'static, u64, Table<16>>);

impl Checksum {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the bytes that follow the end marker. `rdbchecksum no` writes zeros instead.
    #[must_use]
    pub fn value(&self) -> [u8; 8] {
        self.0.clone().finalize().to_le_bytes()
    }
}

impl Default for Checksum {
    fn default() -> Self {
        Self(CRC.digest())
    }
}

impl fmt::Debug for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checksum").finish_non_exhaustive()
    }
}
