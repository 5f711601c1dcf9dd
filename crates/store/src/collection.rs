//! Hashes, sets, sorted sets, lists and streams (docs/design/collections.md).
//!
//! A small collection is [packed] into its log item. A larger one is a [`Collection`] of one or two
//! counted B+ [trees](tree). Commands read both through a [`View`] and change both with a
//! [`Delta`].
//!
//! Invariant: unless the collection is [flat], `by_order` has exactly one record for each element
//! with a score or a deadline. A stream keeps its [ordered] elements there instead.

mod bulk;
mod delta;
mod element;
mod flat;
pub(crate) mod frozen;
mod inverse;
mod leaf;
mod operand;
mod ordered;
mod packed;
mod record;
#[cfg(test)]
mod tests;
mod text;
mod transfer;
mod tree;
mod view;

use alloc::boxed::Box;
use alloc::sync::Arc;

use delta::Edit;
pub use delta::{Delta, DeltaWriter};
pub use element::{Element, Kind, Stored};
pub(crate) use inverse::Inverse;
use leaf::{ALLOCATION_OVERHEAD, NewRecord};
pub use operand::{Finder, Member, Operand};
pub use ordered::Splice;
pub use packed::{PACKED_LEN_MAX, exported, imported, is_valid_packed};
use record::{Form, Record};
use ringhold_types::time::UnixTime;
pub use text::Text;
pub use transfer::Chunk;
use transfer::TransferCursor;
pub(crate) use tree::Garbage;
use tree::{Node, Tree};
pub use view::{Built, View};

use crate::hash::HashSeed;

/// Maximum number of elements in a collection.
pub const ELEMENTS_MAX: usize = i32::MAX as usize;
/// Bytes of a name's hash that order the elements.
const HASH_LEN: usize = 4;
/// Bytes charged for a collection besides its trees.
const FIXED_CHARGE: u64 = size_of::<Collection>() as u64 + ALLOCATION_OVERHEAD / 2;
/// Bytes charged for the entry of a hash in the shard's index of deadlines.
const DEADLINE_CHARGE: u64 = 40;

type NameIndex = Tree<HASH_LEN>;

/// A collection that is stored outside the log. The trees that its type does not use are empty.
#[derive(Debug)]
pub struct Collection {
    kind: Kind,
    /// False if the elements are in `by_position`.
    is_indexed: bool,
    /// Shared by the stored collections of a shard.
    seed: Arc<HashSeed>,
    /// Records of a hash and an element, ordered by hash and name.
    by_name: NameIndex,
    /// Records of a score or deadline and a name, in byte order. Or the elements of a stream.
    by_order: Tree<8>,
    /// The elements of a list or of a [flat] collection.
    by_position: Tree<0>,
    cursors: Box<[TransferCursor]>,
}

impl Collection {
    /// Builds a collection by applying `contents` to an empty one.
    #[must_use]
    pub fn of(contents: Delta<'_>, seed: &HashSeed) -> Box<Self> {
        let mut collection = Box::new(Self {
            kind: contents.kind(),
            is_indexed: contents.kind() == Kind::Stream,
            seed: Arc::new(*seed),
            by_name: Tree::default(),
            by_order: Tree::default(),
            by_position: Tree::default(),
            cursors: Box::default(),
        });
        collection.apply(contents, &mut Garbage::default());
        collection
    }

    /// Applies `more`, which must have the same type, to a collection that is not stored yet.
    pub fn extend(&mut self, more: Delta<'_>) {
        self.apply(more, &mut Garbage::default());
    }

    /// Returns the type of the collection.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the number of elements, including expired fields.
    #[inline]
    #[must_use]
    pub fn count(&self) -> usize {
        self.ranked().0.count()
    }

    /// Returns the allocated bytes. O(1).
    #[inline]
    #[must_use]
    pub fn charge(&self) -> u64 {
        let names: usize = self.cursors.iter().map(TransferCursor::names_len).sum();
        let cursors = (size_of_val(&*self.cursors) + names) as u64;
        let trees = self.by_name.root().charge() + self.by_order.root().charge();
        let has_deadline = self.kind == Kind::Hash && self.by_order.count() > 0;
        let fixed = FIXED_CHARGE + if has_deadline { DEADLINE_CHARGE } else { 0 };
        fixed + cursors + trees + self.by_position.root().charge()
    }

    /// Returns the bytes to reserve before applying `delta`.
    #[inline]
    pub(crate) fn reservation(&self, delta: Delta<'_>) -> u64 {
        if delta.adds() { delta.reservation() + self.index_growth() } else { 0 }
    }

    /// Frees the collection's own copy of `seed`.
    pub(crate) fn share_seed(&mut self, seed: &Arc<HashSeed>) {
        if self.seed == *seed {
            self.seed = Arc::clone(seed);
        }
    }

    /// Returns the earliest deadline of a hash field.
    #[inline]
    #[must_use]
    pub fn next_deadline(&self) -> Option<UnixTime> {
        if self.kind == Kind::Hash { self.by_order.first_key().map(UnixTime) } else { None }
    }

    /// Applies a delta of the collection's type. List edits past the end are ignored, because a
    /// replica in [transfer] holds only a prefix.
    pub(crate) fn apply(&mut self, delta: Delta<'_>, garbage: &mut Garbage) {
        assert!(delta.kind() == self.kind, "a delta has the type of its collection");
        let has_names = matches!(self.kind, Kind::Hash | Kind::Set | Kind::SortedSet);
        if delta.edit_count() > flat::COUNT_MAX && has_names && delta.only_adds() {
            if !self.is_indexed {
                self.add_index(garbage);
            }
            return self.put_all(delta, garbage);
        }
        delta.edits().for_each(|edit| self.edit(edit, garbage));
    }

    /// Like [`Collection::apply`], and adds the way back to `inverse`.
    pub(crate) fn apply_reversibly(
        &mut self,
        delta: Delta<'_>,
        inverse: &mut Inverse,
        garbage: &mut Garbage,
    ) {
        assert!(delta.kind() == self.kind, "a delta has the type of its collection");
        for edit in delta.edits() {
            inverse.record(&edit, self);
            self.edit(edit, garbage);
        }
    }

    #[inline]
    fn edit(&mut self, edit: Edit<'_>, garbage: &mut Garbage) {
        if self.kind == Kind::Stream {
            return self.edit_ordered(&edit, garbage);
        }
        self.cursors.iter_mut().for_each(|cursor| cursor.follow(&edit));
        let (len, list) = (self.by_position.count(), &mut self.by_position);
        match edit {
            Edit::Put(element) if self.kind == Kind::List => {
                self.cursors.iter_mut().for_each(TransferCursor::note_chunk);
                list.insert(len, NewRecord::name(element));
            }
            Edit::Put(element) => self.put(element, garbage),
            Edit::Remove(name) => self.remove(name, garbage),
            Edit::Insert(idx, _) if idx > len => {}
            Edit::Insert(idx, element) => list.insert(idx, NewRecord::name(element)),
            Edit::RemoveRange(it) => list.remove(it.start.min(len)..it.end.min(len), garbage),
            Edit::Splice(_) | Edit::RemoveSpan(_) => unreachable!("only streams have these"),
        }
    }

    /// Frees the collection, except for the large parts, which go to `garbage`.
    pub(crate) fn discard(mut self, garbage: &mut Garbage) {
        self.by_name.remove(0..self.by_name.count(), garbage);
        self.by_order.remove(0..self.by_order.count(), garbage);
        self.by_position.remove(0..self.by_position.count(), garbage);
    }

    /// Asserts the invariants of the collection and its trees. O(n log n).
    pub(crate) fn check_invariants(&self) {
        self.by_name.check_invariants();
        self.by_order.check_invariants();
        self.by_position.check_invariants();
        let view = self.view(UnixTime(0));
        if self.kind == Kind::Stream {
            return assert!(view.iter().is_sorted_by(|a, b| a.name < b.name), "names ascend");
        }
        let mut ordered_count = 0;
        for stored in view.iter().filter(|_| self.kind != Kind::List) {
            assert_eq!(view.get(&stored.name), Some(stored), "an element is found by its name");
            let has_key = stored.element().order_key(self.kind).is_some();
            ordered_count += usize::from(self.is_indexed && has_key);
        }
        assert_eq!(ordered_count, self.by_order.count(), "each score and deadline is indexed");
    }

    /// Returns the tree that defines the ranks, and the form of its records.
    #[inline]
    fn ranked(&self) -> (&Node, Form) {
        match (self.is_indexed, self.kind) {
            (true, Kind::Hash | Kind::Set) => (self.by_name.root(), Form::Hashed),
            (true, _) => (self.by_order.root(), Form::Plain),
            (false, _) => (self.by_position.root(), Form::Compact),
        }
    }

    #[inline]
    fn hash_of(&self, name: &[u8]) -> u32 {
        hash_of(&self.seed, name)
    }

    /// Returns the element with this name, even if it has expired.
    #[inline(always)]
    fn record_of(&self, name: &[u8]) -> Option<Record<'_>> {
        if !self.is_indexed {
            return self.find_flat(name).1;
        }
        Some(Record::plain(self.kind, self.find(self.hash_of(name), name).1?))
    }

    /// Returns the rank in `by_name` that `name` has or would have, and its encoded element.
    #[inline]
    fn find(&self, hash: u32, name: &[u8]) -> (usize, Option<&[u8]>) {
        let order = |record: &[u8]| Element::stored(self.kind, &record[HASH_LEN..]).name.cmp(name);
        let (count, last) = self.by_name.search(hash.into(), |record| order(record).is_le());
        let found = last.filter(|record| order(record).is_eq()).map(|record| &record[HASH_LEN..]);
        (count - usize::from(found.is_some()), found)
    }

    fn put(&mut self, plain: &[u8], garbage: &mut Garbage) {
        if !self.is_indexed {
            if self.put_flat(plain, garbage) {
                return;
            }
            self.add_index(garbage);
        }
        let new = Element::stored(self.kind, plain);
        let old_key = self.put_by_name(self.hash_of(new.name), new.name, plain, garbage);
        self.reorder(new.name, old_key, new.order_key(self.kind), garbage);
    }

    /// Writes an element to `by_name`. Returns the key in `by_order` of the one that it replaces.
    #[inline]
    fn put_by_name(
        &mut self,
        hash: u32,
        name: &[u8],
        plain: &[u8],
        garbage: &mut Garbage,
    ) -> Option<u64> {
        let ((rank, old), hash) = (self.find(hash, name), hash.to_be_bytes());
        let old_key = old.and_then(|old| Element::stored(self.kind, old).order_key(self.kind));
        let record = [&hash, plain].into();
        if old.is_some() {
            if self.by_name.overwrite(rank, record) {
                return old_key;
            }
            self.by_name.remove(rank..rank + 1, garbage);
        }
        self.by_name.insert(rank, record);
        old_key
    }

    fn remove(&mut self, name: &[u8], garbage: &mut Garbage) {
        if !self.is_indexed {
            let (rank, Some(_)) = self.find_flat(name) else { return };
            return self.by_position.remove(rank..rank + 1, garbage);
        }
        let (rank, Some(old)) = self.find(self.hash_of(name), name) else { return };
        let old_key = Element::stored(self.kind, old).order_key(self.kind);
        self.by_name.remove(rank..rank + 1, garbage);
        self.reorder(name, old_key, None, garbage);
    }

    /// Moves `name` from key `old` to key `new` in `by_order`.
    #[inline]
    fn reorder(&mut self, name: &[u8], old: Option<u64>, new: Option<u64>, garbage: &mut Garbage) {
        if old == new {
            return;
        }
        let is_counted = |record: &[u8]| &record[size_of::<u64>()..] <= name;
        if let Some(key) = old {
            let (end, _) = self.by_order.search(key, is_counted);
            self.by_order.remove(end - 1..end, garbage);
        }
        if let Some(key) = new {
            let (rank, _) = self.by_order.search(key, is_counted);
            self.by_order.insert(rank, [&key.to_be_bytes(), name].into());
        }
    }
}

/// Returns the hash by which names are ordered.
#[inline]
fn hash_of(seed: &HashSeed, name: &[u8]) -> u32 {
    let hash = (seed.hash(name) >> 32) as u32;
    // Tests need collisions.
    if cfg!(test) { hash >> 22 << 22 } else { hash }
}
