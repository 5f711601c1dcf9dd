//! The changes that create a collection that is not packed, or edit any.

use std::borrow::Cow;

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader, encode_bytes};
use ringhold_store::collection::{Collection, Delta, DeltaWriter, Kind, exported};
use ringhold_store::entry::{Change, ChangeValue, ValueRef};
use ringhold_types::entry::{Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::KEY_LEN_MAX;
use ringhold_types::time::UnixTime;

use super::{CREATE, EDIT, Put, Writer, bytes, deadlines, version};
use crate::shard::content_types::ContentTypes;

/// A whole collection is encoded in pieces of about this many bytes.
const PIECE_LEN: usize = 32 * 1024;

/// A delta and the entry that it produces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CollectionEffect<'a> {
    pub(crate) namespace: NamespaceId,
    pub(crate) key: &'a [u8],
    pub(crate) version: Version,
    pub(crate) base: Base,
    pub(crate) delta: Delta<'a>,
}

/// The state that a delta applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Base {
    /// An empty collection with these deadlines, which replaces any entry.
    Empty(Deadlines),
    /// The stored collection, which must have this version.
    Version(Version),
}

impl Writer {
    /// Like [`Writer::change`], for a change from the store, which may hold a packed collection in
    /// a form that peers do not accept.
    #[inline]
    pub fn stored_change(
        &mut self,
        namespace: NamespaceId,
        change: &Change<'_>,
        version: Version,
        content_types: &ContentTypes,
    ) {
        let Change::Put { key, value, kind: kind @ 1.., deadlines, client_flags, content_type } =
            *change
        else {
            return self.change(namespace, change, version, content_types);
        };
        let packed = match value {
            ChangeValue::Bytes(bytes) => Some(plain_form(kind, ValueRef::Bytes(bytes))),
            ChangeValue::Large(large) => Some(plain_form(kind, ValueRef::Large(large))),
            ChangeValue::Collection(_) => None,
        };
        let value = packed.as_deref().map_or(value, ChangeValue::Bytes);
        let put = Change::Put { key, value, kind, deadlines, client_flags, content_type };
        self.change(namespace, &put, version, content_types);
    }

    /// Appends the creation or edit of a collection.
    pub fn collection(&mut self, effect: &CollectionEffect<'_>) {
        self.collection_head(effect);
        encode_bytes(effect.delta.bytes(), &mut self.buffer.bytes);
    }

    /// Writes a whole collection. It may fill most of the memory, so there is no room for a delta
    /// with all elements beside the change itself.
    #[cold]
    pub(super) fn put_trees(&mut self, namespace: NamespaceId, put: &Put<'_>, trees: &Collection) {
        let mut piece = DeltaWriter::new(trees.kind());
        self.collection_head(&CollectionEffect {
            namespace,
            key: put.key,
            version: put.version,
            base: Base::Empty(put.deadlines),
            delta: piece.delta(),
        });
        let out = &mut self.buffer.bytes;
        let start = out.len();
        for stored in trees.view(UnixTime(0)).iter() {
            piece.put(stored.element());
            if piece.delta().bytes().len() >= PIECE_LEN {
                out.extend_from_slice(piece.delta().bytes());
                piece = DeltaWriter::new(trees.kind());
            }
        }
        out.extend_from_slice(piece.delta().bytes());
        let len = (out.len() - start) as u64;
        out.splice(start..start, len.to_bytes());
    }

    /// Writes all of `effect` but the bytes of its delta.
    #[inline]
    fn collection_head(&mut self, effect: &CollectionEffect<'_>) {
        self.begin(if let Base::Empty(_) = effect.base { CREATE } else { EDIT }, effect.namespace);
        encode_bytes(effect.key, &mut self.buffer.bytes);
        effect.version.encode(&mut self.buffer.bytes);
        match effect.base {
            Base::Empty(deadlines) => self.deadlines(deadlines),
            Base::Version(previous) => previous.encode(&mut self.buffer.bytes),
        }
        (effect.delta.kind() as u8).encode(&mut self.buffer.bytes);
    }
}

/// Returns a stored value as peers accept it. A long key moves even a packed collection to a page.
pub(super) fn plain_form(kind: u8, value: ValueRef<'_>) -> Cow<'_, [u8]> {
    match value {
        ValueRef::Bytes(bytes) => exported(kind, bytes),
        ValueRef::Large(large) => {
            exported(kind, &Vec::from_iter(large.chunks()).concat()).into_owned().into()
        }
    }
}

/// Decodes a change after its tag and namespace.
pub(super) fn decode<'a>(
    tag: u8,
    namespace: NamespaceId,
    reader: &mut Reader<'a>,
) -> Result<CollectionEffect<'a>, Malformed> {
    let (key, new) = (bytes(reader, "key", KEY_LEN_MAX)?, version(reader)?);
    let base = if tag == CREATE {
        Base::Empty(deadlines(reader)?)
    } else {
        Base::Version(version(reader)?)
    };
    let kind = Kind::of(u8::decode(reader)?).ok_or(Malformed::OutOfRange { field: "kind" })?;
    let delta =
        Delta::parse(kind, reader.bytes()?).ok_or(Malformed::OutOfRange { field: "delta" })?;
    Ok(CollectionEffect { namespace, key, version: new, base, delta })
}
