//! Deltas: the changes that one command makes to one collection.
//!
//! A delta states results, such as the members that `SPOP` chose, so the primary and its backups
//! apply the same bytes with the same code.
//!
//! ```text
//! delta = edit…
//! edit  = 1 length element          add or replace by name; on a list, append
//!       | 2 length name             remove by name
//!       | 3 index length element    insert into a list
//!       | 4 index count             remove a range of a list
//!       | 5 length name offset count length bytes
//!                                   replace a part of a value in a stream
//!       | 6 length name length name remove a half-open range of names from a stream
//! ```

use alloc::vec::Vec;
use core::iter;
use core::ops::Range;

use ringhold_types::time::UnixTime;

use super::element::{Element, Kind, put_varint, take_varint};
use super::leaf::PAGE_LEN;
use super::ordered::Splice;

const PUT: u8 = 1;
const REMOVE: u8 = 2;
const INSERT: u8 = 3;
const REMOVE_RANGE: u8 = 4;
const SPLICE: u8 = 5;
const REMOVE_SPAN: u8 = 6;

/// Bytes that a tree stores per element besides its encoding: the hash and the start.
const RECORD_OVERHEAD: u64 = 6;
/// Bytes allowed per tree for the leaves and branches of a split.
const SPLIT_GROWTH: u64 = 3 * PAGE_LEN as u64;
/// The capacity with which a writer starts, which covers most commands.
const CAPACITY_MIN: usize = 512;

/// One change. Elements are in their encoded form.
#[derive(Clone, Debug)]
pub(super) enum Edit<'a> {
    Put(&'a [u8]),
    Remove(&'a [u8]),
    Insert(usize, &'a [u8]),
    RemoveRange(Range<usize>),
    Splice(Splice<'a>),
    RemoveSpan(Range<&'a [u8]>),
}

impl<'a> Edit<'a> {
    #[inline]
    pub(super) fn as_put(&self) -> Option<&'a [u8]> {
        if let Self::Put(element) = self { Some(element) } else { None }
    }
}

/// Totals over the edits of a delta.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    edit_count: usize,
    added_count: usize,
    has_deadline: bool,
    /// Not encoded, because only the primary admits a delta.
    may_use_headroom: bool,
}

/// A valid, encoded delta.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delta<'a> {
    kind: Kind,
    bytes: &'a [u8],
    totals: Totals,
}

impl<'a> Delta<'a> {
    /// Validates a delta from another node.
    #[must_use]
    pub fn parse(kind: Kind, bytes: &'a [u8]) -> Option<Self> {
        let (mut rest, mut totals) = (bytes, Totals::default());
        while !rest.is_empty() {
            match (take_edit(&mut rest)?, kind == Kind::List) {
                (Edit::Put(element), _) | (Edit::Insert(_, element), true) => {
                    totals.has_deadline |= Element::decode(kind, element)?.deadline.is_some();
                    totals.added_count += 1;
                }
                (Edit::Remove(_), false) | (Edit::RemoveRange(_), true) => {}
                (Edit::RemoveSpan(_), _) if kind == Kind::Stream => {}
                (Edit::Splice(splice), _) if kind == Kind::Stream => {
                    totals.added_count += usize::from(splice.grows());
                }
                _ => return None,
            }
            totals.edit_count += 1;
        }
        Some(Self { kind, bytes, totals })
    }

    /// Returns the type of collection that the delta applies to.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the encoding.
    #[must_use]
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the number of edits.
    #[must_use]
    pub fn edit_count(&self) -> usize {
        self.totals.edit_count
    }

    /// Returns whether the delta adds or replaces elements, and so may need memory.
    #[must_use]
    pub fn adds(&self) -> bool {
        self.totals.added_count > 0
    }

    /// Returns whether [`DeltaWriter::allow_headroom`] was called.
    #[must_use]
    pub fn may_use_headroom(&self) -> bool {
        self.totals.may_use_headroom
    }

    /// Estimates the memory that the added elements take, in leaves that are half full.
    #[must_use]
    pub fn growth(&self) -> u64 {
        let records = self.bytes.len() as u64 + self.totals.added_count as u64 * RECORD_OVERHEAD;
        if self.adds() { 2 * self.tree_count() * records } else { 0 }
    }

    /// Returns the bytes to reserve before applying the delta. Even one element can split a leaf.
    pub(crate) fn reservation(&self) -> u64 {
        if self.adds() { self.growth() + self.tree_count() * SPLIT_GROWTH } else { 0 }
    }

    fn tree_count(&self) -> u64 {
        1 + u64::from(self.kind == Kind::SortedSet || self.totals.has_deadline)
    }

    /// Returns the elements that [`DeltaWriter::put`] added.
    pub fn elements(&self) -> impl Iterator<Item = Element<'a>> + use<'a> {
        let kind = self.kind;
        self.edits().filter_map(move |edit| Some(Element::stored(kind, edit.as_put()?)))
    }

    /// Returns whether every edit adds or replaces an element.
    #[must_use]
    pub fn only_adds(&self) -> bool {
        self.totals.added_count == self.totals.edit_count
    }

    /// Returns whether an added hash field has a deadline.
    #[must_use]
    pub fn has_deadline(&self) -> bool {
        self.totals.has_deadline
    }

    /// Returns the delta of a hash with `convert` applied to the deadline of each field.
    ///
    /// # Panics
    ///
    /// If the delta is for another type.
    #[must_use]
    pub fn with_deadlines(&self, convert: impl Fn(UnixTime) -> UnixTime) -> DeltaWriter {
        assert!(self.kind == Kind::Hash, "only the fields of a hash have deadlines");
        let mut converted = DeltaWriter::new(self.kind);
        for edit in self.edits() {
            if let Edit::Put(element) = edit {
                let element = Element::stored(self.kind, element);
                converted.put(Element { deadline: element.deadline.map(&convert), ..element });
            } else if let Edit::Remove(name) = edit {
                converted.remove(name);
            }
        }
        converted
    }

    #[inline]
    pub(super) fn edits(&self) -> impl Iterator<Item = Edit<'a>> + use<'a> {
        let mut rest = self.bytes;
        iter::from_fn(move || take_edit(&mut rest))
    }

    /// Returns the edits from last to first. They can only be decoded forward, so this finds the
    /// start of each batch and then reverses one batch at a time.
    pub(super) fn edits_in_reverse(&self) -> impl Iterator<Item = Edit<'a>> + use<'a> {
        const BATCH: usize = 1024;
        let next = |&(mut rest): &&'a [u8]| take_edit(&mut rest).map(|_| rest);
        let starts = Vec::from_iter(iter::successors(Some(self.bytes), next).step_by(BATCH));
        starts.into_iter().rev().flat_map(|mut rest| {
            Vec::from_iter(iter::from_fn(|| take_edit(&mut rest)).take(BATCH)).into_iter().rev()
        })
    }
}

#[inline(always)]
fn take_edit<'a>(rest: &mut &'a [u8]) -> Option<Edit<'a>> {
    let tag = *rest.split_off_first()?;
    let number = take_varint(rest)?;
    match tag {
        PUT => rest.split_off(..number).map(Edit::Put),
        REMOVE => rest.split_off(..number).map(Edit::Remove),
        INSERT => {
            let len = take_varint(rest)?;
            Some(Edit::Insert(number, rest.split_off(..len)?))
        }
        REMOVE_RANGE => Some(Edit::RemoveRange(number..number.checked_add(take_varint(rest)?)?)),
        SPLICE => {
            let name = rest.split_off(..number)?;
            let (offset, removed_len, len) =
                (take_varint(rest)?, take_varint(rest)?, take_varint(rest)?);
            Some(Edit::Splice(Splice { name, offset, removed_len, bytes: rest.split_off(..len)? }))
        }
        REMOVE_SPAN => {
            let (start, len) = (rest.split_off(..number)?, take_varint(rest)?);
            Some(Edit::RemoveSpan(start..rest.split_off(..len)?))
        }
        _ => None,
    }
}

/// Builds a delta. List indices refer to the state after the earlier edits.
#[derive(Clone, Debug)]
pub struct DeltaWriter {
    kind: Kind,
    bytes: Vec<u8>,
    totals: Totals,
}

impl From<Delta<'_>> for DeltaWriter {
    fn from(Delta { kind, bytes, totals }: Delta<'_>) -> Self {
        Self { kind, bytes: bytes.to_vec(), totals }
    }
}

impl DeltaWriter {
    /// Starts an empty delta, without allocating.
    #[inline]
    #[must_use]
    pub fn new(kind: Kind) -> Self {
        Self { kind, bytes: Vec::new(), totals: Totals::default() }
    }

    /// Returns the delta so far.
    #[inline]
    #[must_use]
    pub fn delta(&self) -> Delta<'_> {
        Delta { kind: self.kind, bytes: &self.bytes, totals: self.totals }
    }

    /// Adds an element or replaces the one of the same name.
    ///
    /// On a list this appends to whatever part a replica has, so it is only for building a list.
    /// Commands that edit one use [`DeltaWriter::insert`].
    #[inline]
    pub fn put(&mut self, element: Element<'_>) {
        self.begin(PUT);
        self.add(element);
    }

    /// Removes the element with this name, if any. Not for lists.
    pub fn remove(&mut self, name: &[u8]) {
        assert!(self.kind != Kind::List, "list elements are removed by index");
        self.begin(REMOVE);
        self.string(name);
    }

    /// Inserts an element into a list.
    pub fn insert(&mut self, idx: usize, name: &[u8]) {
        assert!(self.kind == Kind::List, "only lists are edited by index");
        self.begin(INSERT);
        put_varint(idx, &mut self.bytes);
        self.add(Element::named(name));
    }

    /// Removes a range of a list.
    pub fn remove_range(&mut self, range: Range<usize>) {
        assert!(self.kind == Kind::List, "only lists are edited by index");
        if !range.is_empty() {
            self.begin(REMOVE_RANGE);
            put_varint(range.start, &mut self.bytes);
            put_varint(range.len(), &mut self.bytes);
        }
    }

    /// Replaces a part of a value in a stream.
    pub fn splice(&mut self, splice: Splice<'_>) {
        assert!(self.kind == Kind::Stream, "only streams are spliced");
        self.begin(SPLICE);
        self.string(splice.name);
        put_varint(splice.offset, &mut self.bytes);
        put_varint(splice.removed_len, &mut self.bytes);
        self.string(splice.bytes);
        self.totals.added_count += usize::from(splice.grows());
    }

    /// Removes the elements of a stream whose names are in `names`.
    pub fn remove_span(&mut self, names: Range<&[u8]>) {
        assert!(self.kind == Kind::Stream, "only streams are ordered by name");
        self.begin(REMOVE_SPAN);
        self.string(names.start);
        self.string(names.end);
    }

    /// Lets the delta take some of the memory that is kept free of entries that may not be evicted.
    /// Consumers need that to drain a stream that has filled the memory.
    pub fn allow_headroom(&mut self) {
        self.totals.may_use_headroom = true;
    }

    fn string(&mut self, bytes: &[u8]) {
        put_varint(bytes.len(), &mut self.bytes);
        self.bytes.extend_from_slice(bytes);
    }

    #[inline]
    fn begin(&mut self, tag: u8) {
        if self.bytes.is_empty() {
            self.bytes = Vec::with_capacity(CAPACITY_MIN);
        }
        self.bytes.push(tag);
        self.totals.edit_count += 1;
    }

    #[inline]
    fn add(&mut self, element: Element<'_>) {
        put_varint(element.encoded_len(self.kind), &mut self.bytes);
        element.encode(self.kind, &mut self.bytes);
        self.totals.added_count += 1;
        self.totals.has_deadline |= self.kind == Kind::Hash && element.deadline.is_some();
    }
}
