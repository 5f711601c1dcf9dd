//! Writes an RDB file record by record, so that no more than one value is in memory.

use alloc::vec::Vec;

use super::encode::{number, string};
use super::file::{Checksum, DATABASE, DEADLINE_MS, END, Entry, FUNCTIONS, HEADER_LEN, PROPERTY};
use super::{Element, Encoded, Kind, Part, RdbError, value};

/// The property with the id of the cluster that a file is a copy of, in 32 hexadecimal digits.
pub const CLUSTER_PROPERTY: &str = "ringhold-cluster";

/// The servers that a file is for. They differ in the TTLs of hash fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// Redis 7.0 or later, and every Valkey. Hash fields have no TTLs.
    #[default]
    Redis70,
    /// Redis 7.4 or later.
    Redis74,
    /// Valkey 9 or later.
    Valkey9,
}

impl Format {
    /// Returns whether the servers of this format load the library with this `code`. Only Valkey
    /// has the global variable `server`.
    #[must_use]
    pub fn loads_library(self, code: &[u8]) -> bool {
        self == Self::Valkey9 || !super::lua::reads_global(code, b"server")
    }

    fn header(self) -> &'static [u8; HEADER_LEN] {
        match self {
            Self::Redis70 => b"REDIS0010",
            Self::Redis74 => b"REDIS0012",
            Self::Valkey9 => b"VALKEY080",
        }
    }
}

/// The state of a file under construction.
///
/// Each method appends to `out`. The caller may empty that buffer between calls, and must put all
/// of its bytes into the file in order.
#[derive(Debug)]
pub struct Writer {
    format: Format,
    checksum: Checksum,
    database: Option<u64>,
    dropped_ttl_count: u64,
}

impl Writer {
    /// Starts a file with its header.
    pub fn new(format: Format, out: &mut Vec<u8>) -> Self {
        let checksum = Checksum::default();
        let mut writer = Self { format, checksum, database: None, dropped_ttl_count: 0 };
        writer.record(out, |out| out.extend(format.header()));
        writer
    }

    /// Adds a property of the file, such as `ctime`.
    pub fn property(&mut self, name: &str, value: &[u8], out: &mut Vec<u8>) {
        self.record(out, |out| {
            out.push(PROPERTY);
            string(name.as_bytes(), out);
            string(value, out);
        });
    }

    /// Adds the source code of a function library. A server refuses a file that repeats one.
    pub fn library(&mut self, code: &[u8], out: &mut Vec<u8>) {
        self.record(out, |out| {
            out.push(FUNCTIONS);
            string(code, out);
        });
    }

    /// Adds a key. Databases may come in any order. A server refuses a file that repeats a key.
    ///
    /// # Errors
    ///
    /// [`RdbError::Unsupported`] for an encoding that Redis 7.0 lacks, unless it is that of a hash,
    /// or the error of decoding such a hash. Nothing is appended then.
    pub fn entry(&mut self, entry: &Entry<'_>, out: &mut Vec<u8>) -> Result<(), RdbError> {
        let Entry { database, key, deadline_ms, value } = entry;
        let converted;
        let (code, body) = match value.kind()? {
            _ if value.code <= value::STREAM_2 => (value.code, value.body),
            Kind::Hash => {
                converted = self.convert_hash(*value)?;
                (converted.0, &converted.1[..])
            }
            Kind::String | Kind::List | Kind::Set | Kind::SortedSet | Kind::Stream => {
                return Err(RdbError::Unsupported(value.code));
            }
        };
        let is_selected = self.database.replace(*database) == Some(*database);
        self.record(out, |out| {
            if !is_selected {
                out.push(DATABASE);
                number(*database, out);
            }
            if let Some(ms) = deadline_ms {
                out.push(DEADLINE_MS);
                out.extend(ms.to_le_bytes());
            }
            out.push(code);
            string(key, out);
            out.extend_from_slice(body);
        });
        Ok(())
    }

    /// Returns the number of hash fields that were written without their TTLs, because the format
    /// has none.
    #[must_use]
    pub fn dropped_ttl_count(&self) -> u64 {
        self.dropped_ttl_count
    }

    /// Adds the end marker and the checksum.
    pub fn finish(mut self, out: &mut Vec<u8>) {
        self.record(out, |out| out.push(END));
        out.extend(self.checksum.value());
    }

    fn record(&mut self, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        let start = out.len();
        write(out);
        self.checksum.update(out.split_at(start).1);
    }

    /// Returns the type byte and the encoding of a hash in this format.
    fn convert_hash(&mut self, hash: Encoded<'_>) -> Result<(u8, Vec<u8>), RdbError> {
        let (mut count, mut ttl_count, mut base_ms) = (0_u64, 0_u64, i64::MAX);
        for_each_field(hash, |field| {
            count = count.saturating_add(1);
            ttl_count = ttl_count.saturating_add(field.deadline_ms.is_some().into());
            base_ms = base_ms.min(field.deadline_ms.map_or(i64::MAX, |ms| ms.max(0)));
        })?;
        let mut body = Vec::new();
        let code = match self.format {
            _ if ttl_count == 0 => value::HASH,
            Format::Redis70 => {
                self.dropped_ttl_count = self.dropped_ttl_count.saturating_add(ttl_count);
                value::HASH
            }
            Format::Redis74 => {
                body.extend(base_ms.to_le_bytes());
                value::REDIS_HASH_WITH_TTLS
            }
            Format::Valkey9 => value::VALKEY_HASH_WITH_TTLS,
        };
        number(count, &mut body);
        for_each_field(hash, |field| {
            let deadline_ms = field.deadline_ms.map(|ms| ms.max(0));
            if code == value::REDIS_HASH_WITH_TTLS {
                let offset_ms = deadline_ms.map(|ms| ms.abs_diff(base_ms).saturating_add(1));
                number(offset_ms.unwrap_or(0), &mut body);
            }
            string(field.name, &mut body);
            string(field.value, &mut body);
            if code == value::VALKEY_HASH_WITH_TTLS {
                body.extend(deadline_ms.unwrap_or(-1).to_le_bytes());
            }
        })?;
        Ok((code, body))
    }
}

/// Returns whether `value` is a stream that crashes some servers which load its format. They expect
/// one byte more after a string of one of these lengths, and corrected servers do not.
#[must_use]
pub fn crashes_older_servers(value: Encoded<'_>) -> bool {
    const LENS: [usize; 3] = [16_378, 2_097_146, 268_435_450];
    let mut is_found = false;
    value.kind() == Ok(Kind::Stream)
        && value.encoded_len() > LENS[0]
        && value
            .decode::<RdbError>(&mut |part| {
                is_found |= matches!(part, Part::Entry(..))
                    && part.strings().any(|it| LENS.contains(&it.len()));
                Ok(())
            })
            .is_ok()
        && is_found
}

fn for_each_field(hash: Encoded<'_>, mut visit: impl FnMut(Element<'_>)) -> Result<(), RdbError> {
    hash.decode(&mut |part| {
        if let Part::Element(field) = part {
            visit(field);
        }
        Ok(())
    })
}
