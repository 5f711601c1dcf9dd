//! Read access to a collection in either representation.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;

use ringhold_types::time::UnixTime;

use super::element::score_key;
use super::leaf::Records;
use super::tree::{Node, bisect};
use super::{Collection, Delta, DeltaWriter, Element, Garbage, HASH_LEN, Kind, packed};
use crate::hash::HashSeed;

/// A collection at one time. Hash fields that have expired by then are hidden.
///
/// *Ranks* number the stored elements, hidden ones included: lists by position, sorted sets by
/// score, streams by name, and the others in an order that is the same on all replicas.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    kind: Kind,
    storage: Storage<'a>,
    now: UnixTime,
}

#[derive(Clone, Copy, Debug)]
enum Storage<'a> {
    Packed(Records<'a>),
    Trees(&'a Collection),
}

/// A collection that is ready to be stored.
#[derive(Debug)]
pub enum Built {
    /// A value for the log.
    Packed(Vec<u8>),
    /// A collection that is too large to pack.
    Trees(Box<Collection>),
}

impl Built {
    /// Returns a view that hides nothing. `kind` is the type that the collection was built with.
    #[must_use]
    pub fn view(&self, kind: Kind) -> View<'_> {
        match self {
            Self::Packed(bytes) => View::of_packed(kind, bytes),
            Self::Trees(collection) => collection.view(UnixTime(0)),
        }
    }
}

impl Collection {
    /// Returns the collection as it is at `now`.
    #[inline]
    #[must_use]
    pub fn view(&self, now: UnixTime) -> View<'_> {
        View { kind: self.kind, storage: Storage::Trees(self), now }
    }
}

impl<'a> View<'a> {
    /// Returns the view of a missing key.
    #[inline]
    #[must_use]
    pub fn empty(kind: Kind) -> Self {
        Self::of_packed(kind, &[])
    }

    #[inline]
    pub(crate) fn of_packed(kind: Kind, bytes: &'a [u8]) -> Self {
        Self::of_records(kind, packed::records(bytes).unwrap_or_default())
    }

    #[inline]
    pub(super) fn of_records(kind: Kind, records: Records<'a>) -> Self {
        Self { kind, storage: Storage::Packed(records), now: UnixTime(0) }
    }

    /// Returns the type of the collection.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns whether the collection is small enough to be stored in the log.
    #[must_use]
    pub fn is_packed(&self) -> bool {
        matches!(self.storage, Storage::Packed(_))
    }

    /// Returns the number of visible elements.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.stored_len() - self.expired_count()
    }

    /// Returns whether no element is visible.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of ranks.
    #[inline]
    #[must_use]
    pub fn stored_len(&self) -> usize {
        match self.storage {
            Storage::Packed(records) => records.count(),
            Storage::Trees(collection) => collection.count(),
        }
    }

    /// Returns the number of hidden fields.
    #[inline]
    #[must_use]
    pub fn expired_count(&self) -> usize {
        match self.storage {
            Storage::Trees(it) if it.next_deadline().is_some_and(|next| next <= self.now) => {
                it.by_order.search(self.now.as_millis(), |_| true).0
            }
            Storage::Packed(_) | Storage::Trees(_) => 0,
        }
    }

    /// Returns the names of the hidden fields, earliest deadline first.
    pub fn expired_names(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut cursor = self.cursor_in(|collection| collection.by_order.root());
        (0..self.expired_count()).map(move |rank| &cursor.get(rank)[size_of::<u64>()..])
    }

    /// Returns the element with this name. Not for lists and streams.
    #[inline]
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<Element<'a>> {
        let encoded = match self.storage {
            Storage::Packed(records) => records.get(packed::position(self.kind, records, name)?),
            Storage::Trees(collection) => collection.find(collection.hash_of(name), name).1?,
        };
        self.visible(encoded)
    }

    /// Returns the hash by which a large set orders `name`, and 0 for other collections.
    #[inline]
    #[must_use]
    pub fn order_hash(&self, name: &[u8]) -> u32 {
        match self.storage {
            Storage::Trees(collection) if self.kind == Kind::Set => collection.hash_of(name),
            Storage::Packed(_) | Storage::Trees(_) => 0,
        }
    }

    /// Returns the element at `rank`, unless there is none or it is hidden.
    #[must_use]
    pub fn at(&self, rank: usize) -> Option<Element<'a>> {
        self.range(rank..rank.saturating_add(1)).next()
    }

    /// Iterates over the visible elements in rank order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Element<'a>> + use<'a> {
        self.range(0..usize::MAX)
    }

    /// Iterates over the visible elements with a rank in `ranks`.
    pub fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Element<'a>> + use<'a> {
        let (view, mut cursor) = (*self, self.cursor_in(Collection::ranked));
        let has_hash = !self.is_packed() && matches!(self.kind, Kind::Hash | Kind::Set);
        let skipped = if has_hash { HASH_LEN } else { 0 };
        (ranks.start..ranks.end.min(self.stored_len()))
            .filter_map(move |rank| view.visible(&cursor.get(rank)[skipped..]))
    }

    /// Counts the members of a sorted set that have a lower score, or have this score and a name
    /// that satisfies `is_counted`. O(log n).
    pub fn count_up_to(&self, score: f64, is_counted: impl Fn(&[u8]) -> bool) -> usize {
        let key = score_key(score);
        match self.storage {
            Storage::Trees(it) => {
                it.by_order.search(key, |it| is_counted(&it[size_of::<u64>()..])).0
            }
            Storage::Packed(_) => self
                .count_leading(|it| it.score < score || it.score <= score && is_counted(it.name)),
        }
    }

    /// Counts the elements of a stream whose names are less than `name`. O(log n).
    #[must_use]
    pub fn rank_of(&self, name: &[u8]) -> usize {
        let is_less = |record: &[u8]| Element::stored(Kind::Stream, record).name < name;
        match self.storage {
            Storage::Packed(it) => bisect(0..it.count(), |idx| is_less(it.get(idx))),
            Storage::Trees(it) => {
                let key = core::array::from_fn(|idx| name.get(idx).copied().unwrap_or(0));
                it.by_order.search(u64::from_be_bytes(key), is_less).0
            }
        }
    }

    /// Counts the leading elements that satisfy `is_counted`, by binary search. O(log² n).
    pub fn count_leading(&self, is_counted: impl Fn(Element<'_>) -> bool) -> usize {
        bisect(0..self.stored_len(), |rank| self.at(rank).is_some_and(&is_counted))
    }

    /// Visits elements in hash order from `cursor` on, until `visit` returns false. A hidden field
    /// is passed as `None`. Returns the cursor at which to resume, or `None` at the end.
    ///
    /// Elements with the same hash are visited together, and so are all of a packed collection. Not
    /// for lists and streams.
    pub fn scan(
        &self,
        cursor: u64,
        mut visit: impl FnMut(Option<Element<'a>>) -> bool,
    ) -> Option<u64> {
        let Storage::Trees(collection) = self.storage else {
            self.iter().for_each(|element| _ = visit(Some(element)));
            return None;
        };
        let mut records = self.cursor_in(|collection| collection.by_name.root());
        let mut last_hash = None;
        for rank in collection.by_name.search(cursor, |_| false).0..collection.count() {
            let record = records.get(rank);
            let hash = super::NameIndex::key_of(record);
            if last_hash.is_some_and(|last| last != hash) {
                return Some(hash);
            }
            if !visit(self.visible(&record[HASH_LEN..])) {
                last_hash = Some(hash);
            }
        }
        None
    }

    /// Returns the delta that builds the visible elements from nothing.
    #[must_use]
    pub fn contents(&self) -> DeltaWriter {
        let mut contents = DeltaWriter::new(self.kind);
        self.iter().for_each(|element| contents.put(element));
        contents
    }

    /// Builds a copy with `delta` applied. Returns it and its element count.
    #[must_use]
    pub fn with_delta(&self, delta: Delta<'_>, seed: &HashSeed) -> (Built, usize) {
        if let Storage::Packed(records) = self.storage
            && let Some((bytes, count)) = packed::apply(records, delta)
        {
            return (Built::Packed(bytes), count);
        }
        let mut collection = Collection::of(self.contents().delta(), seed);
        collection.apply(delta, &mut Garbage::default());
        let count = collection.count();
        (Built::Trees(collection), count)
    }

    #[inline]
    fn visible(&self, encoded: &'a [u8]) -> Option<Element<'a>> {
        let element = Element::stored(self.kind, encoded);
        element.deadline.is_none_or(|deadline| deadline > self.now).then_some(element)
    }

    fn cursor_in(&self, tree_of: fn(&Collection) -> &Node) -> Cursor<'a> {
        match self.storage {
            Storage::Packed(leaf) => Cursor { root: None, leaf, first: 0 },
            Storage::Trees(it) => {
                Cursor { root: Some(tree_of(it)), leaf: Records::default(), first: 0 }
            }
        }
    }
}

/// Reads records by rank, and descends the tree only to get to another leaf.
struct Cursor<'a> {
    root: Option<&'a Node>,
    leaf: Records<'a>,
    /// The rank of the first record of `leaf`.
    first: usize,
}

impl<'a> Cursor<'a> {
    #[inline]
    fn get(&mut self, rank: usize) -> &'a [u8] {
        if let Some(root) = self.root
            && rank.wrapping_sub(self.first) >= self.leaf.count()
        {
            (self.leaf, self.first) = root.leaf_at(rank);
        }
        self.leaf.get(rank - self.first)
    }
}
