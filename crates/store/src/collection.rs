//! Hashes, sets, sorted sets, lists and streams (docs/design/collections.md).
//!
//! A small collection is [packed] into its log item. A larger one is a [`Collection`] of one or two
//! counted B+ [trees](tree). Commands read both through a [`View`] and change both with a
//! [`Delta`].
//!
//! Invariant: `by_order` has exactly one record for each element with a score or a deadline.
//! A stream keeps its [ordered] elements there instead.

mod delta;
mod element;
pub(crate) mod frozen;
mod inverse;
mod leaf;
mod ordered;
mod packed;
#[cfg(test)]
mod tests;
mod transfer;
mod tree;
mod view;

use alloc::boxed::Box;
use alloc::vec::Vec;

use delta::Edit;
pub use delta::{Delta, DeltaWriter};
pub use element::{Element, Kind};
pub(crate) use inverse::Inverse;
pub use ordered::Splice;
pub use packed::{PACKED_LEN_MAX, is_valid_packed};
use ringhold_types::time::UnixTime;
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
/// Bytes charged for a collection besides its trees: itself, and its entry in the deadline index.
const FIXED_CHARGE: u64 = size_of::<Collection>() as u64 + 48;

type NameIndex = Tree<HASH_LEN>;

/// A collection that is stored outside the log. The trees that its type does not use are empty.
#[derive(Debug)]
pub struct Collection {
    kind: Kind,
    seed: HashSeed,
    /// Records of a hash and an element, ordered by hash and name.
    by_name: NameIndex,
    /// Records of a score or deadline and a name, in byte order. Or the elements of a stream.
    by_order: Tree<8>,
    /// The elements of a list.
    by_position: Tree<0>,
    cursors: Vec<TransferCursor>,
}

impl Collection {
    /// Builds a collection by applying `contents` to an empty one.
    #[must_use]
    pub fn of(contents: Delta<'_>, seed: &HashSeed) -> Box<Self> {
        let mut collection = Box::new(Self {
            kind: contents.kind(),
            seed: *seed,
            by_name: Tree::default(),
            by_order: Tree::default(),
            by_position: Tree::default(),
            cursors: Vec::new(),
        });
        collection.apply(contents, &mut Garbage::default());
        collection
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
        self.ranked().count()
    }

    /// Returns the allocated bytes. O(1).
    #[inline]
    #[must_use]
    pub fn charge(&self) -> u64 {
        let names: usize = self.cursors.iter().map(TransferCursor::names_len).sum();
        let cursors = (self.cursors.capacity() * size_of::<TransferCursor>() + names) as u64;
        let trees = self.by_name.root().charge() + self.by_order.root().charge();
        FIXED_CHARGE + cursors + trees + self.by_position.root().charge()
    }

    /// Returns the earliest deadline of a hash field.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<UnixTime> {
        if self.kind == Kind::Hash { self.by_order.first_key().map(UnixTime) } else { None }
    }

    /// Applies a delta of the collection's type. List edits past the end are ignored, because a
    /// replica in [transfer] holds only a prefix.
    pub(crate) fn apply(&mut self, delta: Delta<'_>, garbage: &mut Garbage) {
        assert!(delta.kind() == self.kind, "a delta has the type of its collection");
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
            Edit::Put(element) if self.kind == Kind::List => list.insert(len, [element, &[]]),
            Edit::Put(element) => self.put(element, garbage),
            Edit::Remove(name) => self.remove(name, garbage),
            Edit::Insert(idx, _) if idx > len => {}
            Edit::Insert(idx, element) => list.insert(idx, [element, &[]]),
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
        for element in view.iter().take(self.by_name.count()) {
            assert_eq!(view.get(element.name), Some(element), "an element is found by its name");
            ordered_count += usize::from(element.order_key(self.kind).is_some());
        }
        assert_eq!(ordered_count, self.by_order.count(), "each score and deadline is indexed");
    }

    /// Returns the tree that defines the ranks.
    #[inline]
    fn ranked(&self) -> &Node {
        match self.kind {
            Kind::Hash | Kind::Set => self.by_name.root(),
            Kind::SortedSet | Kind::Stream => self.by_order.root(),
            Kind::List => self.by_position.root(),
        }
    }

    #[inline]
    fn hash_of(&self, name: &[u8]) -> u32 {
        let hash = (self.seed.hash(name) >> 32) as u32;
        // Tests need collisions.
        if cfg!(test) { hash >> 22 } else { hash }
    }

    /// Returns the rank in `by_name` that `name` has or would have, and its encoded element.
    #[inline]
    fn find(&self, hash: u32, name: &[u8]) -> (usize, Option<&[u8]>) {
        let order = |record: &[u8]| Element::stored(self.kind, &record[HASH_LEN..]).name.cmp(name);
        let (count, last) = self.by_name.search(hash.into(), |record| order(record).is_le());
        let found = last.filter(|record| order(record).is_eq()).map(|record| &record[HASH_LEN..]);
        (count - usize::from(found.is_some()), found)
    }

    fn put(&mut self, encoded: &[u8], garbage: &mut Garbage) {
        let new = Element::stored(self.kind, encoded);
        let hash = self.hash_of(new.name);
        let (rank, old) = self.find(hash, new.name);
        let old_key = old.and_then(|old| Element::stored(self.kind, old).order_key(self.kind));
        match old.map(<[u8]>::len) {
            Some(len) if len == encoded.len() => {
                self.by_name.tail_mut(rank).copy_from_slice(encoded);
            }
            old_len => {
                if old_len.is_some() {
                    self.by_name.remove(rank..rank + 1, garbage);
                }
                self.by_name.insert(rank, [&hash.to_be_bytes(), encoded]);
            }
        }
        self.reorder(new.name, old_key, new.order_key(self.kind), garbage);
    }

    fn remove(&mut self, name: &[u8], garbage: &mut Garbage) {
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
            self.by_order.insert(rank, [&key.to_be_bytes(), name]);
        }
    }
}
