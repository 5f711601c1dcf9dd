//! The old state of one entry. A large string is shared with the store until it changes, and a
//! collection is [frozen](crate::collection::frozen).

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use ringhold_types::entry::Version;
use ringhold_types::time::UnixTime;

use super::{Contents, Intent, Name, PART_LEN, Piece, Position};
use crate::collection::frozen::Frozen;
use crate::compression::Damaged;
use crate::entry::{EntryRef, ValueRef};
use crate::item::Item;
use crate::large::Large;
use crate::shard::Shard;

#[derive(Debug)]
pub(super) struct Copied {
    item: Box<[u8]>,
    kind: u8,
    value: Value,
    /// As in [`Piece::offset`], for the next part.
    offset: Option<u64>,
}

#[derive(Debug)]
enum Value {
    InItem,
    Bytes(Box<[u8]>),
    Shared(Arc<Large>),
    Collection(Box<Frozen>),
}

impl Value {
    fn copy_of(large: &Large) -> Self {
        Self::Bytes(Vec::from_iter(large.chunks()).concat().into())
    }
}

impl Copied {
    pub(super) fn of(entry: EntryRef<'_>, clock: UnixTime) -> Result<Self, Damaged> {
        let value = match (entry.trees(), entry.stored()) {
            _ if entry.compressed().is_some() => Value::Bytes(entry.value()?.into_bytes().into()),
            (Some(collection), _) => Value::Collection(Box::new(Frozen::of(collection, clock))),
            (None, ValueRef::Bytes(_)) => Value::InItem,
            (None, ValueRef::Large(it)) if it.len() > PART_LEN => Value::Shared(Arc::clone(it)),
            (None, ValueRef::Large(large)) => Value::copy_of(large),
        };
        Ok(Self { item: entry.item.bytes().into(), kind: entry.kind(), value, offset: None })
    }

    /// Returns the bytes outside the budget.
    pub(super) fn len(&self) -> usize {
        let value_len = match &self.value {
            Value::InItem | Value::Shared(_) => 0,
            Value::Bytes(bytes) => bytes.len(),
            Value::Collection(frozen) => size_of::<Frozen>() + frozen.len(),
        };
        size_of::<Self>() + self.item.len() + value_len
    }

    /// Returns whether the copy must learn of further changes to its entry.
    pub(super) fn is_shared(&self) -> bool {
        match &self.value {
            Value::InItem | Value::Bytes(_) => false,
            Value::Shared(_) => true,
            Value::Collection(frozen) => !frozen.is_detached(),
        }
    }

    /// Copies the shared part of `entry` that is about to change.
    pub(super) fn prepare(&mut self, entry: EntryRef<'_>, intent: Intent<'_>) {
        match (&mut self.value, intent, entry.trees()) {
            // The pages of a replaced value would stay in the budget, and evict other entries.
            (Value::Shared(large), Intent::Replace, _) => self.value = Value::copy_of(large),
            (Value::Collection(frozen), Intent::Replace, Some(stored)) => frozen.detach(stored),
            (Value::Collection(frozen), Intent::Edit(delta), Some(stored)) => {
                frozen.before_edit(stored, entry.version(), delta);
            }
            _ => {}
        }
    }

    /// Follows a rollback of the entry to `version`.
    pub(super) fn rewind(&mut self, version: Version) {
        if let Value::Collection(frozen) = &mut self.value {
            frozen.rewind(version);
        }
    }

    /// Visits the next part. Returns its length, and whether more follow.
    pub(super) fn read(
        &mut self,
        name @ Name { at: Position { ns, slot, .. }, key }: &Name,
        shard: &Shard,
        visit: &mut impl FnMut(Piece<'_>),
    ) -> (usize, bool) {
        let (item, offset, mut bytes) = (Item::new(&self.item), self.offset, Vec::new());
        let from = usize::try_from(offset.unwrap_or(0)).expect("an offset is within a value");
        let elements;
        let (contents, has_more) = match &mut self.value {
            Value::InItem => (Contents::Bytes(self.kind, item.value()), false),
            Value::Bytes(bytes) => {
                let end = bytes.len().min(from + PART_LEN);
                (Contents::Bytes(self.kind, &bytes[from..end]), end < bytes.len())
            }
            Value::Shared(large) => {
                while bytes.len() < PART_LEN && from + bytes.len() < large.len() {
                    bytes.extend_from_slice(large.chunk_at(from + bytes.len()));
                }
                (Contents::Bytes(self.kind, &bytes), from + bytes.len() < large.len())
            }
            Value::Collection(frozen) => {
                let stored = name.find(shard).and_then(|it| it.trees());
                elements = frozen.next_part(|| stored.expect("a removed collection is detached"));
                // All fields of a hash may have expired.
                let Some(elements) = &elements else { return (item.len(), false) };
                (Contents::Elements(elements.delta()), frozen.has_more())
            }
        };
        visit(Piece { ns: *ns, slot: *slot, key, offset, contents, has_more, item });
        let (count, len) = match contents {
            Contents::Bytes(_, bytes) => (bytes.len(), bytes.len()),
            Contents::Elements(it) => {
                (it.elements().filter(|it| it.deadline.is_none()).count(), it.bytes().len())
            }
        };
        self.offset = Some((from + count) as u64);
        (len + name.len(), has_more)
    }
}
