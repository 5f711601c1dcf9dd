//! Wire format of the effects that a primary sends to a slot's other replicas
//! (docs/design/replication.md, section 5).
//!
//! An effect consists of the slot's clock at the primary and a list of changes that are applied
//! atomically. Changes describe results, not requests, so every replica reaches the same state
//! without making any decisions.
//!
//! ```text
//! effect  = clock in ms (8 bytes), change…
//! change  = 1 namespace key version kind flags soft hard type value   write an entry
//!         | 2 namespace key soft hard           set an entry's deadlines
//!         | 3 namespace key                     delete by a client, even of a missing key
//!         | 4 namespace                         remove all entries of the slot
//!         | 5 namespace hash number end ttl     grant the fill lease for this key hash
//!         | 6 namespace key                     remove an expired or evicted entry
//!         | 7 namespace lengths version key value
//!                                               as 1, with kind 0, no flags, deadlines or type
//!         | 8 namespace entries                 size hint: the following entries, in hash order,
//!                                               are part of this many
//!         | 9 namespace key version soft hard kind delta
//!                                               write a collection that is not packed
//!         | 10 namespace key version previous kind delta
//!                                               edit any collection of version `previous`
//!         | 11 namespace key version previous growth spans
//!                                               patch a string that has version `previous`
//!         | 12 0 member client waiter number reply
//!                                               record the reply to a blocking pop
//!         | 13 0 member worker number reply     record the reply to a request
//!         | 14 0 name number reply              the same under a client's id
//!         | 15 0 member worker number reply connection
//!                                               like 13, and the origin takes the reply from it
//!         | 16 0 bytes                          a transition of a transaction across slots
//!         | 17 0 name number tenant reply key   like 14, for one user and namespace
//!         | 18 0 bytes                          a change to a staged value
//!         | 19 namespace key key                exchange the elements of two unpacked collections
//!         | 20 namespace lengths version key value
//!                                               as 7, for a cached entry
//! ```
//!
//! Changes 7 and 20 are the most common ones and have fixed-width little-endian fields: namespace
//! (2 bytes), key length (2), value length (4) and version (8).
//!
//! The [write log](super::write_log) stores changes 1 to 4, 6 to 11 and 20, so their encoding
//! cannot change.

mod collection;
mod patch;
#[cfg(test)]
mod tests;

use std::iter;
use std::ops::Range;

pub use collection::{Base, CollectionEffect};
pub use patch::{PatchEffect, encode_spans};
use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader, encode_bytes};
use ringhold_cluster::replication::effect_buffer::{EffectBuffer, EffectBytes};
use ringhold_request::client_request::ClientRequestId;
use ringhold_store::collection::{Kind, is_valid_packed};
use ringhold_store::compression::Damaged;
use ringhold_store::entry::{Change, ChangeValue, EntryRef, KIND_BYTES, KIND_MAX, ValueRef};
use ringhold_store::hash::HashSeed;
use ringhold_store::shard::PlainValue;
use ringhold_types::entry::{ContentType, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::{KEY_LEN_MAX, VALUE_LEN_CEILING};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, UnixTime};
use smallvec::SmallVec;

use crate::shard::client_records::{ClientRecord, RecordKey};
use crate::shard::content_types::{self, ContentTypes};
use crate::shard::fill_leases::Grant;
use crate::shard::receipts::ReceiptId;
use crate::shard::records::{Origin, RequestId};

/// Highest version accepted from another member, so that a faulty peer cannot exhaust the version
/// space.
pub const VERSION_MAX: Version = Version(Version::MAX.0 / 2);

const PUT: u8 = 1;
const TOUCH: u8 = 2;
const DELETE: u8 = 3;
const CLEAR: u8 = 4;
const LEASE: u8 = 5;
const REMOVE: u8 = 6;
const PUT_PLAIN: u8 = 7;
const RESERVE: u8 = 8;
const CREATE: u8 = 9;
const EDIT: u8 = 10;
const PATCH: u8 = 11;
const RECEIPT: u8 = 12;
const RECORD: u8 = 13;
const CLIENT_RECORD: u8 = 14;
const DELEGATED_RECORD: u8 = 15;
const TRANSITION: u8 = 16;
const TENANT_RECORD: u8 = 17;
const STAGING: u8 = 18;
const EXCHANGE: u8 = 19;
const PUT_CACHED: u8 = 20;

/// Capacity to reserve for further changes once an operation turns out to have more than two.
const PART_CHANGES_TYPICAL: usize = 62;
/// Length of a plain put's header, in bytes.
const PLAIN_HEADER_LEN: usize = 17;

/// Encodes the changes of one operation into an effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writer {
    buffer: EffectBuffer,
    /// Offset of the first change.
    start: usize,
}

impl Writer {
    /// Starts an operation executed at slot time `clock`.
    #[must_use]
    pub fn new(clock: UnixTime) -> Self {
        Self::with_buffer(EffectBuffer::default(), clock)
    }

    /// Starts a transfer part of about `len` bytes, for a slot with `entries` entries in
    /// `namespace`.
    pub(crate) fn for_transfer_part(
        clock: UnixTime,
        namespace: NamespaceId,
        entries: u64,
        len: usize,
    ) -> Self {
        let mut writer = Self::with_buffer(EffectBuffer::with_capacity(len), clock);
        writer.reserve(namespace, entries);
        writer
    }

    /// Starts an operation in a reused buffer.
    pub(crate) fn with_buffer(mut buffer: EffectBuffer, clock: UnixTime) -> Self {
        buffer.bytes.extend_from_slice(&clock.as_millis().to_le_bytes());
        Self { start: buffer.bytes.len(), buffer }
    }

    /// Starts a list of changes that has no clock.
    pub(crate) fn without_clock() -> Self {
        Self { buffer: EffectBuffer::with_capacity(0), start: 0 }
    }

    /// Returns the encoding so far, for a caller that adds its own framing.
    #[inline]
    pub(crate) fn bytes_mut(&mut self) -> &mut Vec<u8> {
        &mut self.buffer.bytes
    }

    /// Returns the encoded length so far in bytes, including the clock.
    pub fn len(&self) -> usize {
        self.buffer.bytes.len()
    }

    /// Returns whether the operation has no changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.buffer.bytes.len() == self.start
    }

    /// Appends a change. `version` is used only for puts and edits.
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
                    ChangeValue::Collection(trees) => {
                        return self.put_trees(namespace, &put, trees);
                    }
                };
                self.put(namespace, &put, chunks);
            }
            &Change::Edit { key, previous, delta } => {
                let base = Base::Version(previous);
                self.collection(&CollectionEffect { namespace, key, version, base, delta });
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

    /// Appends the grant of a fill lease for the key with this hash.
    pub fn lease(&mut self, namespace: NamespaceId, hash: u64, grant: Grant) {
        self.begin(LEASE, namespace);
        hash.encode(&mut self.buffer.bytes);
        grant.number.encode(&mut self.buffer.bytes);
        grant.end.as_millis().encode(&mut self.buffer.bytes);
        let millis = |ttl: Duration| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        grant.ttl.map(millis).encode(&mut self.buffer.bytes);
    }

    /// Appends the receipt of a blocking pop.
    pub fn receipt(&mut self, id: ReceiptId, reply: &[u8]) {
        self.begin(RECEIPT, NamespaceId::DEFAULT);
        id.encode(&mut self.buffer.bytes);
        encode_bytes(reply, &mut self.buffer.bytes);
    }

    /// Appends the completion record of a request.
    #[inline]
    pub fn record(&mut self, Record { id, reply, connection }: Record<'_>) {
        self.begin(connection.map_or(RECORD, |_| DELEGATED_RECORD), NamespaceId::DEFAULT);
        id.origin.encode(&mut self.buffer.bytes);
        self.buffer.bytes.extend_from_slice(&id.number.to_le_bytes());
        encode_bytes(reply, &mut self.buffer.bytes);
        connection.inspect(|it| it.encode(&mut self.buffer.bytes));
    }

    /// Appends the reply to a request with a client's id.
    pub fn client_record(
        &mut self,
        id: ClientRequestId,
        ClientRecord { reply, key }: ClientRecord<'_>,
    ) {
        self.begin(id.tenant.map_or(CLIENT_RECORD, |_| TENANT_RECORD), NamespaceId::DEFAULT);
        let out = &mut self.buffer.bytes;
        id.name.encode(out);
        id.number.encode(out);
        id.tenant.inspect(|it| it.encode(out));
        encode_bytes(reply, out);
        if id.tenant.is_some() {
            key.map(|it| it.namespace).encode(out);
            key.inspect(|it| encode_bytes(it.bytes, out));
        }
    }

    /// Appends an encoded change to a [staged value](super::staging).
    pub fn staging(&mut self, bytes: &[u8]) {
        self.begin(STAGING, NamespaceId::DEFAULT);
        encode_bytes(bytes, &mut self.buffer.bytes);
    }

    /// Appends the exchange of two collections' elements.
    pub fn exchange(&mut self, namespace: NamespaceId, keys: [&[u8]; 2]) {
        self.begin(EXCHANGE, namespace);
        keys.into_iter().for_each(|key| encode_bytes(key, &mut self.buffer.bytes));
    }

    /// Appends an encoded [`Transition`](super::intents::Transition).
    pub fn transition(&mut self, bytes: &[u8]) {
        self.begin(TRANSITION, NamespaceId::DEFAULT);
        encode_bytes(bytes, &mut self.buffer.bytes);
    }

    /// Appends a size hint: the following entries are part of a total of `entries`.
    pub fn reserve(&mut self, namespace: NamespaceId, entries: u64) {
        self.begin(RESERVE, namespace);
        entries.encode(&mut self.buffer.bytes);
    }

    /// Appends a put that reproduces an existing entry.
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
        if let Some(trees) = entry.trees() {
            return self.put_trees(namespace, &put, trees);
        }
        let Ok(value) = entry.value() else {
            return self.put(namespace, &Put { kind: Damaged::KIND, ..put }, Chunks::One(&[]));
        };
        let packed;
        let chunks = match value.get() {
            value if put.kind != KIND_BYTES => {
                packed = collection::plain_form(put.kind, value);
                Chunks::One(&packed)
            }
            ValueRef::Bytes(bytes) => Chunks::One(bytes),
            ValueRef::Large(large) => Chunks::Many(large),
        };
        self.put(namespace, &put, chunks);
    }

    /// Removes the changes at the byte ranges `gaps`, which must be sorted and disjoint.
    pub fn remove(&mut self, gaps: &[Range<usize>]) {
        let bytes = &mut self.buffer.bytes;
        let mut len = gaps.first().map_or(bytes.len(), |gap| gap.start);
        for (idx, gap) in gaps.iter().enumerate() {
            let kept = gap.end..gaps.get(idx + 1).map_or(bytes.len(), |next| next.start);
            bytes.copy_within(kept.clone(), len);
            len += kept.len();
        }
        bytes.truncate(len);
    }

    /// Returns an operation with only the evictions and expiries of this one.
    pub fn removals(&self) -> Self {
        let (head, changes) = self.buffer.bytes.split_at(self.start);
        let clock = head.last_chunk().expect("the clock precedes the changes");
        let mut removals = Self::new(UnixTime(u64::from_le_bytes(*clock)));
        let mut reader = Reader::new(changes);
        while !reader.is_empty() {
            let change = effect(&mut reader).expect("a writer encodes valid changes");
            if let Effect::Remove { namespace, key } = change {
                removals.begin(REMOVE, namespace);
                encode_bytes(key, &mut removals.buffer.bytes);
            }
        }
        removals
    }

    /// Returns the encoded effect.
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
            && (put.kind, put.client_flags) == (0, 0)
            && (put.deadlines.hard, put.deadlines.soft) == (None, None)
            && put.content_type.is_empty()
        {
            let tag = if put.deadlines.is_cached { PUT_CACHED } else { PUT_PLAIN };
            let mut header = [tag; PLAIN_HEADER_LEN];
            header[1..3].copy_from_slice(&namespace.0.to_le_bytes());
            header[3..5].copy_from_slice(&key_len.to_le_bytes());
            header[5..9].copy_from_slice(&value_len.to_le_bytes());
            header[9..].copy_from_slice(&put.version.0.to_le_bytes());
            let out = &mut self.buffer.bytes;
            out.reserve(header.len() + put.key.len() + value.len());
            out.extend_from_slice(&header);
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
        for deadline_ms in deadlines.to_millis() {
            deadline_ms.encode(&mut self.buffer.bytes);
        }
    }
}

/// The bytes of a value, either contiguous or in chunks.
#[derive(Clone, Copy)]
enum Chunks<'a> {
    One(&'a [u8]),
    Many(&'a ringhold_store::large::Large),
}

/// The fields of a put, except for the value.
struct Put<'a> {
    key: &'a [u8],
    version: Version,
    kind: u8,
    client_flags: u32,
    deadlines: Deadlines,
    content_type: &'a [u8],
}

/// One decoded change of an operation executed by another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect<'a> {
    /// Writes an entry.
    Put {
        namespace: NamespaceId,
        key: &'a [u8],
        version: Version,
        kind: u8,
        /// Opaque flags set by the client.
        client_flags: u32,
        /// When the entry becomes stale and when it expires.
        deadlines: Deadlines,
        /// Content type in the format of [`ContentTypes::text`], or empty if there is none.
        content_type: &'a [u8],
        value: &'a [u8],
    },
    /// Creates a collection that is not packed, or edits any.
    Collection(CollectionEffect<'a>),
    /// Changes parts of a string.
    Patch(PatchEffect<'a>),
    /// Exchanges the elements of two unpacked collections, which keep their versions.
    Exchange { namespace: NamespaceId, keys: [&'a [u8]; 2] },
    /// Sets an entry's deadlines.
    Touch { namespace: NamespaceId, key: &'a [u8], deadlines: Deadlines },
    /// A client deleted the key, whether or not it had an entry.
    Delete { namespace: NamespaceId, key: &'a [u8] },
    /// The entry expired or was evicted.
    Remove { namespace: NamespaceId, key: &'a [u8] },
    /// Grants the fill lease for a key.
    Lease {
        namespace: NamespaceId,
        /// Hash of the key.
        hash: u64,
        grant: Grant,
    },
    /// Records the reply to a blocking pop.
    Receipt { id: ReceiptId, reply: &'a [u8] },
    /// Records the reply to a request.
    Record(Record<'a>),
    /// Records the reply to a request with a client's id.
    ClientEntry { id: ClientRequestId, record: ClientRecord<'a> },
    /// Applies an encoded [`Transition`](super::intents::Transition).
    Transition(&'a [u8]),
    /// Applies an encoded change to a [staged value](super::staging).
    Staging(&'a [u8]),
    /// Removes all entries of the slot in one namespace.
    Clear { namespace: NamespaceId },
    /// A size hint for the transfer that the following entries belong to. It only affects the size
    /// of the slot's hash table.
    Reserve {
        namespace: NamespaceId,
        /// Number of entries that the slot has in this namespace on the primary.
        entries: u64,
    },
}

impl Effect<'_> {
    /// Returns false for a key that cannot be in `slot`, and for an invalid packed collection.
    #[inline]
    pub(super) fn is_valid_in(&self, slot: Slot) -> bool {
        // This member may not know the primary's layout yet, so a home slot accepts every key.
        let is_here = self
            .key()
            .is_none_or(|(id, key)| Slot::home_of(id) == slot || Slot::of_key(key) == slot);
        let Self::Put { kind, value, .. } = self else { return is_here };
        is_here
            && (*kind != Damaged::KIND || value.is_empty())
            && Kind::of(*kind).is_none_or(|kind| is_valid_packed(kind, value))
    }

    /// Returns the changed key and its namespace, or `None` if the change names no single key.
    #[must_use]
    pub fn key(&self) -> Option<(NamespaceId, &[u8])> {
        match self {
            Self::Put { namespace, key, .. }
            | Self::Collection(CollectionEffect { namespace, key, .. })
            | Self::Patch(PatchEffect { namespace, key, .. })
            | Self::Touch { namespace, key, .. }
            | Self::Delete { namespace, key }
            | Self::Remove { namespace, key } => Some((*namespace, key)),
            Self::Clear { .. }
            | Self::Lease { .. }
            | Self::Receipt { .. }
            | Self::Record { .. }
            | Self::ClientEntry { .. }
            | Self::Transition(_)
            | Self::Staging(_)
            | Self::Exchange { .. }
            | Self::Reserve { .. } => None,
        }
    }
}

/// The changes of an operation. There is nearly always one and its record, except in state
/// transfers.
pub(crate) type Effects<'a> = SmallVec<Effect<'a>, 2>;

/// Decodes an effect into the slot's clock at execution and the list of changes.
///
/// # Errors
///
/// [`Malformed`] if `bytes` is not a valid effect. Lengths are never trusted for allocation.
pub fn read(bytes: &[u8]) -> Result<(UnixTime, Effects<'_>), Malformed> {
    let mut reader = Reader::new(bytes);
    let clock = UnixTime(u64::from_le_bytes(reader.array()?));
    let mut effects = Effects::new();
    while !reader.is_empty() {
        if effects.len() == 2 {
            effects.reserve(PART_CHANGES_TYPICAL);
        }
        effects.push(effect(&mut reader)?);
    }
    Ok((clock, effects))
}

/// Decodes an effect that consists of a single plain put, and perhaps its record. Returns `None`
/// for any other or invalid input.
#[inline]
pub(crate) fn plain_put(bytes: &[u8]) -> Option<(PlainPut<'_>, Option<Record<'_>>)> {
    let [tag @ (PUT_PLAIN | PUT_CACHED), rest @ ..] = bytes.get(size_of::<u64>()..)? else {
        return None;
    };
    let mut reader = Reader::new(rest);
    let put = plain(*tag, &mut reader).ok()?;
    if reader.is_empty() {
        return Some((put, None));
    }
    let [tag @ (RECORD | DELEGATED_RECORD), 0] = reader.array().ok()? else { return None };
    Some((put, Some(record(tag, &mut reader).ok().filter(|_| reader.is_empty())?)))
}

/// A request and its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    pub id: RequestId,
    pub reply: &'a [u8],
    /// The index of the client's connection, if the reply is [delegated](super::delegation).
    pub connection: Option<u32>,
}

#[inline(always)]
fn record<'a>(tag: u8, reader: &mut Reader<'a>) -> Result<Record<'a>, Malformed> {
    let (origin, number) = (Origin::decode(reader)?, u64::from_le_bytes(reader.array()?));
    let reply = reader.bytes()?;
    let connection = (tag == DELEGATED_RECORD).then(|| u32::decode(reader)).transpose()?;
    Ok(Record { id: RequestId { origin, number }, reply, connection })
}

fn client_record<'a>(tag: u8, reader: &mut Reader<'a>) -> Result<Effect<'a>, Malformed> {
    let (name, number) = (Decode::decode(reader)?, Decode::decode(reader)?);
    let tenant = (tag == TENANT_RECORD).then(|| Decode::decode(reader)).transpose()?;
    let mut record = ClientRecord { reply: reader.bytes()?, key: None };
    if tenant.is_some()
        && let Some(namespace) = Option::decode(reader)?
    {
        record.key = Some(RecordKey { namespace, bytes: reader.bytes()? });
    }
    Ok(Effect::ClientEntry { id: ClientRequestId { name, number, tenant }, record })
}

/// Decodes the changes of an effect one by one, up to the first error.
pub(crate) fn changes(bytes: &[u8]) -> impl Iterator<Item = Effect<'_>> {
    let mut reader = Reader::new(bytes.get(size_of::<u64>()..).unwrap_or_default());
    iter::from_fn(move || (!reader.is_empty()).then(|| effect(&mut reader).ok())?)
}

/// Returns the namespace and key hash of an effect's first change, or `None` if that change has no
/// key or the input is invalid.
#[must_use]
pub(crate) fn first_key(bytes: &[u8], seed: HashSeed) -> Option<(NamespaceId, u64)> {
    let mut reader = Reader::new(bytes);
    reader.take(size_of::<u64>()).ok()?;
    let tag = u8::decode(&mut reader).ok()?;
    if let PUT_PLAIN | PUT_CACHED = tag {
        let PlainPut { namespace, key, .. } = plain(tag, &mut reader).ok()?;
        return Some((namespace, seed.hash(key)));
    }
    let namespace = NamespaceId::decode(&mut reader).ok()?;
    let has_key = matches!(tag, PUT | TOUCH | DELETE | REMOVE | CREATE | EDIT | PATCH);
    let key = has_key.then(|| reader.bytes().ok())??;
    Some((namespace, seed.hash(key)))
}

/// A decoded plain put.
pub(crate) struct PlainPut<'a> {
    pub(crate) namespace: NamespaceId,
    pub(crate) version: Version,
    pub(crate) key: &'a [u8],
    pub(crate) value: PlainValue<'a>,
}

/// Decodes a plain put after its tag.
#[inline(always)]
fn plain<'a>(tag: u8, reader: &mut Reader<'a>) -> Result<PlainPut<'a>, Malformed> {
    let [n0, n1, k0, k1, v0, v1, v2, v3, version @ ..] =
        reader.array::<{ PLAIN_HEADER_LEN - 1 }>()?;
    let value_len = usize::try_from(u32::from_le_bytes([v0, v1, v2, v3])).unwrap_or(usize::MAX);
    let version = Version(u64::from_le_bytes(version));
    if version > VERSION_MAX {
        return Err(Malformed::OutOfRange { field: "version" });
    }
    if value_len > VALUE_LEN_CEILING {
        return Err(Malformed::OutOfRange { field: "value" });
    }
    Ok(PlainPut {
        namespace: NamespaceId(u16::from_le_bytes([n0, n1])),
        version,
        key: reader.take(usize::from(u16::from_le_bytes([k0, k1])))?,
        value: PlainValue { value: reader.take(value_len)?, is_cached: tag == PUT_CACHED },
    })
}

#[inline(always)]
pub(crate) fn effect<'a>(reader: &mut Reader<'a>) -> Result<Effect<'a>, Malformed> {
    let tag = u8::decode(reader)?;
    if let PUT_PLAIN | PUT_CACHED = tag {
        let PlainPut { namespace, version, key, value } = plain(tag, reader)?;
        let PlainValue { value, is_cached } = value;
        return Ok(Effect::Put {
            namespace,
            key,
            version,
            kind: 0,
            client_flags: 0,
            deadlines: Deadlines { is_cached, ..Deadlines::NEVER },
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
        CREATE | EDIT => Effect::Collection(collection::decode(tag, namespace, reader)?),
        PATCH => Effect::Patch(patch::decode(namespace, reader)?),
        TOUCH => Effect::Touch {
            namespace,
            key: bytes(reader, "key", KEY_LEN_MAX)?,
            deadlines: deadlines(reader)?,
        },
        DELETE => Effect::Delete { namespace, key: bytes(reader, "key", KEY_LEN_MAX)? },
        REMOVE => Effect::Remove { namespace, key: bytes(reader, "key", KEY_LEN_MAX)? },
        RESERVE => Effect::Reserve { namespace, entries: u64::decode(reader)? },
        CLEAR => Effect::Clear { namespace },
        CLIENT_RECORD | TENANT_RECORD => client_record(tag, reader)?,
        EXCHANGE => {
            let keys = [bytes(reader, "key", KEY_LEN_MAX)?, bytes(reader, "key", KEY_LEN_MAX)?];
            Effect::Exchange { namespace, keys }
        }
        STAGING => Effect::Staging(reader.bytes()?),
        TRANSITION => Effect::Transition(reader.bytes()?),
        RECEIPT => Effect::Receipt { id: ReceiptId::decode(reader)?, reply: reader.bytes()? },
        RECORD | DELEGATED_RECORD => Effect::Record(record(tag, reader)?),
        LEASE => Effect::Lease {
            namespace,
            hash: u64::decode(reader)?,
            grant: Grant {
                number: version(reader)?.0,
                end: UnixTime(u64::decode(reader)?),
                ttl: Option::<u64>::decode(reader)?.map(Duration::from_millis),
            },
        },
        tag => return Err(Malformed::Unknown { field: "change", tag }),
    })
}

fn bytes<'a>(
    reader: &mut Reader<'a>,
    field: &'static str,
    len_max: usize,
) -> Result<&'a [u8], Malformed> {
    let bytes = reader.bytes()?;
    if bytes.len() > len_max { Err(Malformed::OutOfRange { field }) } else { Ok(bytes) }
}

/// Decodes and validates a content type. It becomes a response header, so it must not allow header
/// injection.
fn content_type<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], Malformed> {
    let text = bytes(reader, "content type", ContentType::TEXT_LEN_MAX)?;
    if content_types::is_valid_text(text) {
        Ok(text)
    } else {
        Err(Malformed::OutOfRange { field: "content type" })
    }
}

fn version(reader: &mut Reader<'_>) -> Result<Version, Malformed> {
    let version = Version::decode(reader)?;
    if version > VERSION_MAX {
        return Err(Malformed::OutOfRange { field: "version" });
    }
    Ok(version)
}

fn kind(reader: &mut Reader<'_>) -> Result<u8, Malformed> {
    let kind = u8::decode(reader)?;
    (kind <= KIND_MAX || kind == Damaged::KIND)
        .then_some(kind)
        .ok_or(Malformed::OutOfRange { field: "kind" })
}

fn deadlines(reader: &mut Reader<'_>) -> Result<Deadlines, Malformed> {
    Ok(Deadlines::from_millis([Option::decode(reader)?, Option::decode(reader)?]))
}
