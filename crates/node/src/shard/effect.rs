//! What an operation does, as the bytes that travel to a slot's other copies (section 5 of the design).
//!
//! An effect is the slot's clock at its primary, and one change after another: all of them happen in one step. Changes name
//! their outcome, never what was asked for, so that every copy comes to the same without deciding anything.
//!
//! ```text
//! effect  = clock in ms (8 bytes), change…
//! change  = 1 namespace key version kind flags soft hard type value     the entry has this content now
//!         | 2 namespace key soft hard                                    the entry has these deadlines now
//!         | 3 namespace key                                              a client has deleted the key, which may have been missing
//!         | 4 namespace                                                  all entries of the slot are gone
//!         | 5 namespace hash number end ttl                              somebody has the lease to fill the key of this hash
//!         | 6 namespace key                                              the entry is gone: its time was over, or room was needed
//!         | 7 namespace lengths version key value                        as 1, of kind 0 and without flags, deadlines and type
//!         | 8 namespace entries                                          what follows is a part of so many entries, in the order of their hashes
//! ```
//!
//! The numbers of 7, which most are, have fixed lengths: 2 bytes, 2 (key), 4 (value) and 8, little-endian.

#[cfg(test)]
mod tests;

use std::iter;

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader, encode_bytes};
use ringhold_cluster::replication::effect_buffer::{EffectBuffer, EffectBytes};
use ringhold_store::entry::{Change, ChangeValue, EntryRef, KIND_MAX, ValueRef};
use ringhold_store::hash::HashSeed;
use ringhold_types::entry::{ContentType, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::{KEY_LEN_MAX, VALUE_LEN_CEILING};
use ringhold_types::time::{Duration, UnixTime};
use smallvec::SmallVec;

use crate::shard::content_types::{self, ContentTypes};
use crate::shard::fill_leases::Grant;

/// The greatest version that is taken from another member: one that is out of its mind must not use them up.
pub const VERSION_MAX: Version = Version(Version::MAX.0 / 2);

const PUT: u8 = 1;
const TOUCH: u8 = 2;
const DELETE: u8 = 3;
const CLEAR: u8 = 4;
const LEASE: u8 = 5;
const REMOVE: u8 = 6;
const PUT_PLAIN: u8 = 7;
const RESERVE: u8 = 8;

/// Room is made for so many changes once an operation has a second one.
const PART_CHANGES_USUAL: usize = 63;
/// The bytes of a plain put before its key.
const PLAIN_LEN: usize = 17;

/// The changes of one operation, while they are being collected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writer {
    buffer: EffectBuffer,
    /// Where the first change begins.
    start: usize,
}

impl Writer {
    /// An operation without changes, executed when the slot's clock said `clock`.
    #[must_use]
    pub fn new(clock: UnixTime) -> Self {
        Self::on(EffectBuffer::default(), clock)
    }

    /// A part of about `len` bytes of a transfer, of a slot that has so many `entries` in `namespace`.
    pub(crate) fn of_part(
        clock: UnixTime,
        (namespace, entries): (NamespaceId, u64),
        len: usize,
    ) -> Self {
        let mut writer = Self::on(EffectBuffer::with_capacity(len), clock);
        writer.reserve(namespace, entries);
        writer
    }

    /// An operation without changes, in a buffer that was used before.
    pub(crate) fn on(mut buffer: EffectBuffer, clock: UnixTime) -> Self {
        buffer.bytes.extend_from_slice(&clock.as_millis().to_le_bytes());
        Self { start: buffer.bytes.len(), buffer }
    }

    /// Its bytes so far, the clock's included.
    pub(crate) fn len(&self) -> usize {
        self.buffer.bytes.len()
    }

    /// Whether nothing was changed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.buffer.bytes.len() == self.start
    }

    /// Takes one change, whose entry has `version` if it is a put.
    pub fn change(
        &mut self,
        namespace: NamespaceId,
        change: &Change<'_>,
        version: Version,
        content_types: &ContentTypes,
    ) {
        match change {
            Change::Put { key, value, kind, deadlines, client_flags, content_type } => {
                let put = Put {
                    key,
                    version,
                    kind: *kind,
                    client_flags: *client_flags,
                    deadlines: *deadlines,
                    content_type: &content_types.text(*content_type),
                };
                let chunks = match value {
                    ChangeValue::Bytes(bytes) => Chunks::One(bytes),
                    ChangeValue::Large(large) => Chunks::Many(large),
                };
                self.put(namespace, &put, chunks);
            }
            Change::Touch { key, deadlines } => {
                self.begin(TOUCH, namespace);
                encode_bytes(key, &mut self.buffer.bytes);
                self.deadlines(*deadlines);
            }
            Change::Delete { key } => {
                self.begin(DELETE, namespace);
                encode_bytes(key, &mut self.buffer.bytes);
            }
            Change::Expire { key } | Change::Evict { key } => {
                self.begin(REMOVE, namespace);
                encode_bytes(key, &mut self.buffer.bytes);
            }
            Change::Clear => self.begin(CLEAR, namespace),
        }
    }

    /// Takes the lease to fill the key of this hash.
    pub fn lease(&mut self, namespace: NamespaceId, hash: u64, grant: Grant) {
        self.begin(LEASE, namespace);
        hash.encode(&mut self.buffer.bytes);
        grant.number.encode(&mut self.buffer.bytes);
        grant.end.as_millis().encode(&mut self.buffer.bytes);
        let millis = |ttl: Duration| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        grant.ttl.map(millis).encode(&mut self.buffer.bytes);
    }

    /// Says of how many `entries` those that follow are a part.
    pub(crate) fn reserve(&mut self, namespace: NamespaceId, entries: u64) {
        self.begin(RESERVE, namespace);
        entries.encode(&mut self.buffer.bytes);
    }

    /// Takes an entry as it is.
    #[inline]
    pub fn entry(
        &mut self,
        namespace: NamespaceId,
        entry: &EntryRef<'_>,
        content_types: &ContentTypes,
    ) {
        let put = Put {
            key: entry.key(),
            version: entry.version(),
            kind: entry.kind(),
            client_flags: entry.client_flags(),
            deadlines: entry.deadlines(),
            content_type: &content_types.text(entry.content_type()),
        };
        let chunks = match entry.value() {
            ValueRef::Bytes(bytes) => Chunks::One(bytes),
            ValueRef::Large(large) => Chunks::Many(large),
        };
        self.put(namespace, &put, chunks);
    }

    /// The bytes of the operation.
    #[must_use]
    pub fn finish(self) -> EffectBytes {
        self.buffer.finish()
    }

    fn begin(&mut self, tag: u8, namespace: NamespaceId) {
        tag.encode(&mut self.buffer.bytes);
        namespace.encode(&mut self.buffer.bytes);
    }

    #[inline(always)]
    fn put(&mut self, namespace: NamespaceId, put: &Put<'_>, value: Chunks<'_>) {
        if let Chunks::One(value) = value
            && let (Ok(key_len), Ok(value_len)) =
                (u16::try_from(put.key.len()), u32::try_from(value.len()))
            && (put.kind, put.client_flags, put.deadlines) == (0, 0, Deadlines::default())
            && put.content_type.is_empty()
        {
            let mut head = [PUT_PLAIN; PLAIN_LEN];
            head[1..3].copy_from_slice(&namespace.0.to_le_bytes());
            head[3..5].copy_from_slice(&key_len.to_le_bytes());
            head[5..9].copy_from_slice(&value_len.to_le_bytes());
            head[9..].copy_from_slice(&put.version.0.to_le_bytes());
            let out = &mut self.buffer.bytes;
            out.reserve(head.len() + put.key.len() + value.len());
            out.extend_from_slice(&head);
            out.extend_from_slice(put.key);
            return out.extend_from_slice(value);
        }
        self.begin(PUT, namespace);
        let out = &mut self.buffer.bytes;
        encode_bytes(put.key, out);
        put.version.encode(out);
        put.kind.encode(out);
        put.client_flags.encode(out);
        self.deadlines(put.deadlines);
        let out = &mut self.buffer.bytes;
        encode_bytes(put.content_type, out);
        match value {
            Chunks::One(bytes) => encode_bytes(bytes, out),
            Chunks::Many(large) => {
                (large.len() as u64).encode(out);
                out.reserve(large.len());
                large.chunks().for_each(|chunk| out.extend_from_slice(chunk));
            }
        }
    }

    fn deadlines(&mut self, deadlines: Deadlines) {
        for deadline in [deadlines.soft, deadlines.hard] {
            deadline.map(UnixTime::as_millis).encode(&mut self.buffer.bytes);
        }
    }
}

/// The bytes of a value that is written.
#[derive(Clone, Copy)]
enum Chunks<'a> {
    One(&'a [u8]),
    Many(&'a ringhold_store::large::Large),
}

/// A content of an entry, its value aside.
struct Put<'a> {
    key: &'a [u8],
    version: Version,
    kind: u8,
    client_flags: u32,
    deadlines: Deadlines,
    content_type: &'a [u8],
}

/// One change of an operation that another member executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect<'a> {
    /// The entry has this content now.
    Put {
        /// Where.
        namespace: NamespaceId,
        /// Its key.
        key: &'a [u8],
        /// Its stamp.
        version: Version,
        /// The kind of its value.
        kind: u8,
        /// The client's own number.
        client_flags: u32,
        /// When it turns stale and when it dies.
        deadlines: Deadlines,
        /// Its content type as in [`ContentTypes::text`]; empty: none was given.
        content_type: &'a [u8],
        /// Its value.
        value: &'a [u8],
    },
    /// The entry has these deadlines now.
    Touch {
        /// Where.
        namespace: NamespaceId,
        /// Its key.
        key: &'a [u8],
        /// Its deadlines.
        deadlines: Deadlines,
    },
    /// A client has deleted the key, whether it had an entry or not.
    Delete {
        /// Where.
        namespace: NamespaceId,
        /// The key.
        key: &'a [u8],
    },
    /// The entry is gone, and no client wanted that.
    Remove {
        /// Where.
        namespace: NamespaceId,
        /// Its key.
        key: &'a [u8],
    },
    /// Somebody has the lease to fill a key.
    Lease {
        /// Where.
        namespace: NamespaceId,
        /// The hash of the key.
        hash: u64,
        /// The lease.
        grant: Grant,
    },
    /// All entries of the slot are gone.
    Clear {
        /// Where.
        namespace: NamespaceId,
    },
    /// The entries that follow are a part of a transfer. It changes nothing but the size of the slot's table.
    Reserve {
        /// Where.
        namespace: NamespaceId,
        /// How many entries the slot has there at its primary.
        entries: u64,
    },
}

impl Effect<'_> {
    /// The key that it changes; `None`: all of them, or one that only its hash is known of.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        match self {
            Self::Put { key, .. }
            | Self::Touch { key, .. }
            | Self::Delete { key, .. }
            | Self::Remove { key, .. } => Some(key),
            Self::Clear { .. } | Self::Lease { .. } | Self::Reserve { .. } => None,
        }
    }
}

/// The changes of an operation: nearly always one, but for what fills a copy.
pub type Effects<'a> = SmallVec<[Effect<'a>; 1]>;

/// Reads an operation: the slot's clock when it was executed, and its changes.
///
/// # Errors
///
/// [`Malformed`]: the bytes are no operation. Nothing is allocated for what they only announce.
pub fn read(bytes: &[u8]) -> Result<(UnixTime, Effects<'_>), Malformed> {
    let mut reader = Reader::new(bytes);
    let clock = UnixTime(u64::from_le_bytes(reader.array()?));
    let mut effects = Effects::new();
    while !reader.is_empty() {
        if effects.len() == 1 {
            effects.reserve(PART_CHANGES_USUAL);
        }
        effects.push(effect(&mut reader)?);
    }
    Ok((clock, effects))
}

/// The change of an operation that is one plain put; `None`: it is another, or the bytes are none.
#[inline]
pub(crate) fn plain_put(bytes: &[u8]) -> Option<Plain<'_>> {
    let [PUT_PLAIN, rest @ ..] = bytes.get(size_of::<u64>()..)? else { return None };
    let mut reader = Reader::new(rest);
    plain(&mut reader).ok().filter(|_| reader.is_empty())
}

/// How many changes of an operation write an entry, and need room for it; of bytes that are none, those before they break off.
#[must_use]
pub(crate) fn written(bytes: &[u8]) -> usize {
    let mut reader = Reader::new(bytes);
    if reader.take(size_of::<u64>()).is_err() {
        return 0;
    }
    let changes = iter::from_fn(|| (!reader.is_empty()).then(|| effect(&mut reader).ok())?);
    changes.filter(|it| matches!(it, Effect::Put { .. } | Effect::Touch { .. })).count()
}

/// The namespace of an operation's first change and the hash of its key; `None`: it has none, or the bytes are no operation.
#[must_use]
pub(crate) fn first_key(bytes: &[u8], seed: HashSeed) -> Option<(NamespaceId, u64)> {
    let mut reader = Reader::new(bytes);
    reader.take(size_of::<u64>()).ok()?;
    let tag = u8::decode(&mut reader).ok()?;
    if tag == PUT_PLAIN {
        let Plain { namespace, key, .. } = plain(&mut reader).ok()?;
        return Some((namespace, seed.hash(key)));
    }
    let namespace = NamespaceId::decode(&mut reader).ok()?;
    let has_key = matches!(tag, PUT | TOUCH | DELETE | REMOVE);
    let key = has_key.then(|| reader.bytes().ok())??;
    Some((namespace, seed.hash(key)))
}

/// What is told of a plain put.
pub(crate) struct Plain<'a> {
    pub(crate) namespace: NamespaceId,
    pub(crate) version: Version,
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
}

/// Takes what follows the tag of a plain put.
#[inline(always)]
fn plain<'a>(reader: &mut Reader<'a>) -> Result<Plain<'a>, Malformed> {
    let [n0, n1, k0, k1, v0, v1, v2, v3, version @ ..] = reader.array::<{ PLAIN_LEN - 1 }>()?;
    let value_len = usize::try_from(u32::from_le_bytes([v0, v1, v2, v3])).unwrap_or(usize::MAX);
    let version = Version(u64::from_le_bytes(version));
    if version > VERSION_MAX {
        return Err(Malformed::OutOfRange { what: "version" });
    }
    if value_len > VALUE_LEN_CEILING {
        return Err(Malformed::OutOfRange { what: "value" });
    }
    Ok(Plain {
        namespace: NamespaceId(u16::from_le_bytes([n0, n1])),
        version,
        key: reader.take(usize::from(u16::from_le_bytes([k0, k1])))?,
        value: reader.take(value_len)?,
    })
}

#[inline(always)]
fn effect<'a>(reader: &mut Reader<'a>) -> Result<Effect<'a>, Malformed> {
    let tag = u8::decode(reader)?;
    if tag == PUT_PLAIN {
        let Plain { namespace, version, key, value } = plain(reader)?;
        return Ok(Effect::Put {
            namespace,
            key,
            version,
            kind: 0,
            client_flags: 0,
            deadlines: Deadlines::default(),
            content_type: b"",
            value,
        });
    }
    let namespace = NamespaceId::decode(reader)?;
    Ok(match tag {
        PUT => Effect::Put {
            namespace,
            key: bytes(reader, "key", KEY_LEN_MAX)?,
            version: version(reader)?,
            kind: kind(reader)?,
            client_flags: u32::decode(reader)?,
            deadlines: deadlines(reader)?,
            content_type: content_type(reader)?,
            value: bytes(reader, "value", VALUE_LEN_CEILING)?,
        },
        TOUCH => Effect::Touch {
            namespace,
            key: bytes(reader, "key", KEY_LEN_MAX)?,
            deadlines: deadlines(reader)?,
        },
        DELETE => Effect::Delete { namespace, key: bytes(reader, "key", KEY_LEN_MAX)? },
        REMOVE => Effect::Remove { namespace, key: bytes(reader, "key", KEY_LEN_MAX)? },
        RESERVE => Effect::Reserve { namespace, entries: u64::decode(reader)? },
        CLEAR => Effect::Clear { namespace },
        LEASE => Effect::Lease {
            namespace,
            hash: u64::decode(reader)?,
            grant: Grant {
                number: version(reader)?.0,
                end: UnixTime(u64::decode(reader)?),
                ttl: Option::<u64>::decode(reader)?.map(Duration::from_millis),
            },
        },
        tag => return Err(Malformed::Unknown { what: "change", tag }),
    })
}

fn bytes<'a>(
    reader: &mut Reader<'a>,
    what: &'static str,
    len_max: usize,
) -> Result<&'a [u8], Malformed> {
    let bytes = reader.bytes()?;
    if bytes.len() > len_max { Err(Malformed::OutOfRange { what }) } else { Ok(bytes) }
}

/// A content type becomes a field of an answer: nothing in it may end that field.
fn content_type<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], Malformed> {
    let text = bytes(reader, "content type", ContentType::TEXT_LEN_MAX)?;
    if content_types::is_text(text) {
        Ok(text)
    } else {
        Err(Malformed::OutOfRange { what: "content type" })
    }
}

fn version(reader: &mut Reader<'_>) -> Result<Version, Malformed> {
    let version = Version::decode(reader)?;
    if version > VERSION_MAX {
        return Err(Malformed::OutOfRange { what: "version" });
    }
    Ok(version)
}

fn kind(reader: &mut Reader<'_>) -> Result<u8, Malformed> {
    let kind = u8::decode(reader)?;
    if kind > KIND_MAX { Err(Malformed::OutOfRange { what: "kind" }) } else { Ok(kind) }
}

fn deadlines(reader: &mut Reader<'_>) -> Result<Deadlines, Malformed> {
    let mut deadline = || Option::<u64>::decode(reader).map(|deadline| deadline.map(UnixTime));
    let soft = deadline()?;
    Ok(Deadlines { soft, hard: deadline()? })
}
