//! Read access to a collection in either representation.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;

use ringhold_types::prefetch::prefetch;
use ringhold_types::time::UnixTime;

use super::element::score_key;
use super::leaf::CACHE_LINE_LEN;
use super::packed::Packed;
use super::record::{Form, Record};
use super::tree::{Cursor, bisect};
use super::{Collection, Delta, DeltaWriter, Element, Garbage, HASH_LEN, Kind, NameIndex, Stored};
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
    Packed(Packed<'a>),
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

impl<'a> From<Packed<'a>> for View<'a> {
    #[inline]
    fn from(packed: Packed<'a>) -> Self {
        Self { kind: packed.kind, storage: Storage::Packed(packed), now: UnixTime(0) }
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
        // The trailer, the starts and the records would otherwise miss the cache one after another.
        bytes.rchunks(CACHE_LINE_LEN).for_each(|line| prefetch(&line[0]));
        Packed::of(kind, bytes).into()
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
            Storage::Packed(packed) => packed.leaf.count(),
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
        let mut cursor =
            self.indexed().map(|it| Cursor::of(it.by_order.root())).unwrap_or_default();
        (0..self.expired_count()).map(move |rank| &cursor.get(rank)[size_of::<u64>()..])
    }

    /// Returns the element with this name. Not for lists and streams.
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<Stored<'a>> {
        self.visible(match &self.storage {
            Storage::Packed(packed) => packed.at(packed.position(name)?),
            Storage::Trees(collection) => collection.record_of(name)?,
        })
    }

    /// Returns the element at `rank`, unless there is none or it is hidden.
    #[must_use]
    pub fn at(&self, rank: usize) -> Option<Stored<'a>> {
        self.range(rank..rank.saturating_add(1)).next()
    }

    /// Iterates over the visible elements in rank order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Stored<'a>> + use<'a> {
        self.range(0..usize::MAX)
    }

    /// Iterates over the visible elements with a rank in `ranks`.
    #[inline]
    pub fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Stored<'a>> + use<'a> {
        let (view, (mut cursor, form)) = (*self, self.cursor());
        (ranks.start..ranks.end.min(self.stored_len())).filter_map(move |rank| {
            let (leaf, idx) = cursor.seek(rank);
            view.visible(Record::at(view.kind, form, leaf, idx))
        })
    }

    /// Visits the visible elements at `ranks`, which must exist. This copies less than an iterator.
    ///
    /// # Errors
    ///
    /// The first error of `visit`.
    #[inline]
    pub fn try_for_each<E>(
        &self,
        ranks: impl Iterator<Item = usize>,
        mut visit: impl FnMut(Element<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let ((mut cursor, form), digits) = (self.cursor(), &mut Default::default());
        for rank in ranks {
            let (leaf, idx) = cursor.seek(rank);
            let record = Record::at(self.kind, form, leaf, idx);
            if record.deadline.is_none_or(|deadline| deadline > self.now) {
                visit(record.element(digits))?;
            }
        }
        Ok(())
    }

    /// Like [`View::at`] for a stream, whose elements can always be borrowed.
    #[inline]
    #[must_use]
    pub fn record(&self, rank: usize) -> Option<Element<'a>> {
        self.records(rank..rank.saturating_add(1)).next()
    }

    /// Like [`View::range`] for a stream. Any other type has no records.
    #[inline]
    pub fn records(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Element<'a>> + use<'a> {
        let (mut cursor, _) = self.cursor();
        let end = if self.kind == Kind::Stream { self.stored_len() } else { 0 };
        (ranks.start..ranks.end.min(end))
            .map(move |rank| Element::stored(Kind::Stream, cursor.get(rank)))
    }

    /// Counts the members of a sorted set that have a lower score, or have this score and a name
    /// that satisfies `is_counted`. O(log n).
    pub fn count_up_to(&self, score: f64, is_counted: impl Fn(&[u8]) -> bool) -> usize {
        match self.indexed() {
            Some(it) => {
                it.by_order.search(score_key(score), |it| is_counted(&it[size_of::<u64>()..])).0
            }
            None => self
                .count_leading(|it| it.score < score || it.score <= score && is_counted(it.name)),
        }
    }

    /// Counts the elements of a stream whose names are less than `name`. O(log n).
    #[must_use]
    pub fn rank_of(&self, name: &[u8]) -> usize {
        let is_less = |record: &[u8]| Element::stored(Kind::Stream, record).name < name;
        match self.storage {
            Storage::Packed(it) => bisect(0..it.leaf.count(), |idx| is_less(it.leaf.get(idx))),
            Storage::Trees(it) => it.rank_by_name(name),
        }
    }

    /// Counts the leading elements that satisfy `is_counted`, by binary search. O(log² n).
    pub fn count_leading(&self, is_counted: impl Fn(Element<'_>) -> bool) -> usize {
        let ((mut cursor, form), digits) = (self.cursor(), &mut Default::default());
        bisect(0..self.stored_len(), |rank| {
            let (leaf, idx) = cursor.seek(rank);
            is_counted(Record::at(self.kind, form, leaf, idx).element(digits))
        })
    }

    /// Visits elements in hash order from `cursor` on, until `visit` returns false. A hidden field
    /// is passed as `None`. Returns the cursor at which to resume, or `None` at the end.
    ///
    /// Elements with the same hash are visited together, and so are all of a packed collection. Not
    /// for lists and streams.
    pub fn scan(
        &self,
        cursor: u64,
        mut visit: impl FnMut(Option<Stored<'a>>) -> bool,
    ) -> Option<u64> {
        let Storage::Trees(collection) = self.storage else {
            self.iter().for_each(|element| _ = visit(Some(element)));
            return None;
        };
        let hashed = |it: Stored<'a>| (u64::from(collection.hash_of(&it.name)), Some(it));
        if collection.is_indexed {
            let mut records = Cursor::of(collection.by_name.root());
            let ranks = collection.by_name.search(cursor, |_| false).0..collection.count();
            let rest = ranks.map(|rank| records.get(rank)).map(|record| {
                (
                    NameIndex::key_of(record),
                    self.visible(Record::plain(self.kind, &record[HASH_LEN..])),
                )
            });
            scan_in_order(rest, visit)
        } else if self.kind == Kind::SortedSet {
            let mut rest = Vec::from_iter(self.iter().map(hashed).filter(|it| it.0 >= cursor));
            rest.sort_unstable_by_key(|it| it.0);
            scan_in_order(rest.into_iter(), visit)
        } else {
            let first = self.count_leading(|it| u64::from(collection.hash_of(it.name)) < cursor);
            scan_in_order(self.range(first..usize::MAX).map(hashed), visit)
        }
    }

    /// Returns the delta that builds the visible elements from nothing.
    #[must_use]
    pub fn contents(&self) -> DeltaWriter {
        let mut contents = DeltaWriter::new(self.kind);
        self.iter().for_each(|it| contents.put(it.element()));
        contents
    }

    /// Builds a copy with `delta` applied. Returns it and its element count.
    #[must_use]
    pub fn with_delta(&self, delta: Delta<'_>, seed: &HashSeed) -> (Built, usize) {
        if let Storage::Packed(packed) = &self.storage
            && let Some((bytes, count)) = packed.apply(delta)
        {
            return (Built::Packed(bytes), count);
        }
        let mut collection = Collection::of(self.contents().delta(), seed);
        collection.apply(delta, &mut Garbage::default());
        let count = collection.count();
        (Built::Trees(collection), count)
    }

    /// Returns the collection if it has an index.
    #[inline]
    pub(super) fn indexed(&self) -> Option<&'a Collection> {
        match self.storage {
            Storage::Trees(collection) if collection.is_indexed => Some(collection),
            Storage::Packed(_) | Storage::Trees(_) => None,
        }
    }

    #[inline(always)]
    fn visible(&self, record: Record<'a>) -> Option<Stored<'a>> {
        if record.deadline.is_none_or(|deadline| deadline > self.now) {
            Some(record.stored())
        } else {
            None
        }
    }

    #[inline(always)]
    fn cursor(&self) -> (Cursor<'a>, Form) {
        match self.storage {
            Storage::Packed(packed) => (Cursor::of_leaf(packed.leaf), packed.form),
            Storage::Trees(collection) => {
                let (root, form) = collection.ranked();
                (Cursor::of(root), form)
            }
        }
    }
}

/// Runs [`View::scan`] over hashes and their elements.
fn scan_in_order<T>(
    elements: impl Iterator<Item = (u64, T)>,
    mut visit: impl FnMut(T) -> bool,
) -> Option<u64> {
    let mut last_hash = None;
    for (hash, element) in elements {
        if last_hash.is_some_and(|last| last != hash) {
            return Some(hash);
        }
        if !visit(element) {
            last_hash = Some(hash);
        }
    }
    None
}
