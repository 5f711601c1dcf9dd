//! Small collections, which are stored like strings.
//!
//! ```text
//! plain   = leaf · padding · leaf length u16 · element count u16
//! compact = leaf · padding · plain leaf length u16 · leaf length u16
//!           · u16(element count + 4096 × (1 + width of the leaf's integers))
//! ```
//!
//! Elements are in the order that Redis gives small collections: sorted sets by score, sets of
//! integers by value, and all others as inserted. The padding lets most edits overwrite the entry
//! in place. A hash with field deadlines is never packed.
//!
//! Peers and files get only the plain [form](super::record), so its length decides whether a
//! collection is packed.
//!
//! Invariant: a set in a leaf of integers ascends.

use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::ops::Range;

use super::delta::{Delta, Edit};
use super::element::{Element, Kind};
use super::leaf::{Leaf, Records, START_LEN};
use super::ordered::Replacement;
use super::record::{self, Form, Record};
use super::text;
use super::tree::bisect;
use super::view::View;

/// Maximum length of a packed collection in the plain form, in bytes.
pub const PACKED_LEN_MAX: usize = 2048;
const TRAILER_LEN: usize = 4;
const COMPACT_TRAILER_LEN: usize = 6;
const COUNT_END: usize = 4096;
/// Maximum bytes of the padding and the trailer.
const SUFFIX_LEN_MAX: usize = PACKED_LEN_MAX / 16;

/// Returns whether `bytes` from another node are a packed collection of this type.
#[must_use]
pub fn is_valid_packed(kind: Kind, bytes: &[u8]) -> bool {
    let is_element = |it| Element::decode(kind, it).is_some_and(|it| it.deadline.is_none());
    bytes.len() <= PACKED_LEN_MAX
        && Packed::parse(kind, bytes).is_some_and(|Packed { form, leaf, .. }| {
            form == Form::Plain && leaf.is_valid() && leaf.iter().all(is_element)
        })
}

/// Converts a stored value of any [kind](crate::entry::EntryRef::kind) for a peer or a file.
#[inline]
#[must_use]
pub fn exported(kind: u8, value: &[u8]) -> Cow<'_, [u8]> {
    let packed = Kind::of(kind).map(|kind| Packed::of(kind, value));
    packed
        .filter(|it| it.form == Form::Compact)
        .map_or(Cow::Borrowed(value), |it| it.plain().into())
}

/// Converts a valid value from a peer or a file to the form that takes the least memory.
#[inline]
#[must_use]
pub fn imported(kind: u8, value: &[u8]) -> Cow<'_, [u8]> {
    let compact = Kind::of(kind).and_then(|kind| Packed::of(kind, value).compact());
    compact.map_or(Cow::Borrowed(value), Cow::Owned)
}

/// A packed collection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Packed<'a> {
    pub(super) kind: Kind,
    pub(super) form: Form,
    pub(super) leaf: Records<'a>,
    /// The length of the leaf in the plain form.
    plain_len: u16,
}

impl<'a> Packed<'a> {
    /// Decodes a stored value. An empty one has no elements.
    #[inline]
    pub(super) fn of(kind: Kind, bytes: &'a [u8]) -> Self {
        let empty = Self { kind, form: Form::Plain, leaf: Records::default(), plain_len: 0 };
        Self::parse(kind, bytes).unwrap_or(empty)
    }

    #[inline]
    fn parse(kind: Kind, bytes: &'a [u8]) -> Option<Self> {
        let (rest, &[l0, l1, c0, c1]) = bytes.split_last_chunk()?;
        let (len, count) = (u16::from_le_bytes([l0, l1]), u16::from_le_bytes([c0, c1 % 16]));
        let (form, plain_len, width) = match c1 / 16 {
            0 => (Form::Plain, len, 0),
            code => (Form::Compact, u16::from_le_bytes(*rest.last_chunk()?), code - 1),
        };
        Some(Self {
            kind,
            form,
            leaf: Records::new(rest.get(..len.into())?, count, width)?,
            plain_len,
        })
    }

    #[inline(always)]
    pub(super) fn at(&self, idx: usize) -> Record<'a> {
        Record::at(self.kind, self.form, self.leaf, idx)
    }

    #[inline]
    pub(super) fn position(&self, name: &[u8]) -> Option<usize> {
        if self.leaf.width() == 0 {
            return record::position(self.kind, self.form, self.leaf, name);
        }
        let wanted = text::parse(name)?;
        Some(self.count_below(wanted))
            .filter(|idx| *idx < self.leaf.count() && self.leaf.integer(*idx) == wanted)
    }

    /// Returns a copy with `delta` applied and its element count, or `None` if that needs a tree.
    pub(super) fn apply(&self, delta: Delta<'_>) -> Option<(Vec<u8>, usize)> {
        // Each edit scans the elements, so a long delta is cheaper on a tree.
        if delta.has_deadline() || delta.edit_count() > PACKED_LEN_MAX / START_LEN {
            return None;
        }
        let spare_len = delta.bytes().len().min(PACKED_LEN_MAX) + SUFFIX_LEN_MAX;
        let mut draft = self.draft(self.form, Leaf::copy_of(self.leaf, spare_len));
        delta.edits().try_for_each(|edit| draft.edit(edit))?;
        let count = draft.leaf.count();
        Some((draft.finish(), count))
    }

    fn draft(&self, form: Form, leaf: Leaf) -> Draft {
        Draft { kind: self.kind, form, leaf, plain_len: self.plain_len, buffer: Vec::new() }
    }

    fn count_below(&self, integer: i64) -> usize {
        bisect(0..self.leaf.count(), |idx| self.leaf.integer(idx) < integer)
    }

    /// Returns the index at which to insert an element whose name is new.
    fn place_of(&self, new: &Element<'_>) -> usize {
        let (leaf, all) = (self.leaf, 0..self.leaf.count());
        if self.kind == Kind::SortedSet {
            return bisect(all, |idx| self.at(idx).precedes(new));
        }
        let may_be_integer = self.kind == Kind::Set;
        match may_be_integer.then(|| lenient_integer(new.name)).flatten() {
            Some(new) if leaf.width() > 0 => self.count_below(new),
            Some(new) if leaf.iter().all(looks_numeric) => {
                bisect(all, |idx| lenient_integer(leaf.get(idx)) < Some(new))
            }
            _ => all.end,
        }
    }

    fn plain(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(usize::from(self.plain_len) + SUFFIX_LEN_MAX);
        let mut starts = Vec::with_capacity(self.leaf.count() * START_LEN);
        for idx in 0..self.leaf.count() {
            starts.extend_from_slice(&bytes.len().to_le_bytes()[..START_LEN]);
            self.at(idx).element(&mut Default::default()).encode(self.kind, &mut bytes);
        }
        bytes.append(&mut starts);
        let len = bytes.len();
        with_trailer(bytes, &[len, self.leaf.count()])
    }

    /// Returns the shorter form, if the collection is plain and has numbers to store in binary.
    fn compact(&self) -> Option<Vec<u8>> {
        let (has_number, leaf) = (|it| record::has_number(self.kind, it), self.leaf);
        let may_gain = self.form == Form::Plain
            && match self.kind {
                Kind::Hash | Kind::SortedSet | Kind::Stream => leaf.iter().any(has_number),
                Kind::List => leaf.iter().all(has_number),
                Kind::Set => {
                    leaf.iter().all(has_number) && leaf.iter().map(text::parse).is_sorted()
                }
            };
        may_gain.then(|| self.compact_draft().finish())
    }

    fn compact_draft(&self) -> Draft {
        let leaf = Leaf::copy_of(Records::default(), self.leaf.encoded_len() + SUFFIX_LEN_MAX);
        let mut draft = self.draft(Form::Compact, leaf);
        for (idx, plain) in self.leaf.iter().enumerate() {
            draft.leaf.insert(idx, record::compact(self.kind, plain, &mut draft.buffer));
        }
        draft
    }
}

/// A packed collection during an edit. A method returns `None` if the result needs a tree.
struct Draft {
    kind: Kind,
    form: Form,
    leaf: Leaf,
    plain_len: u16,
    buffer: Vec<u8>,
}

impl Draft {
    #[inline]
    fn packed(&self) -> Packed<'_> {
        let Self { kind, form, plain_len, .. } = *self;
        Packed { kind, form, leaf: self.leaf.records(), plain_len }
    }

    #[inline]
    fn edit(&mut self, edit: Edit<'_>) -> Option<()> {
        let count = self.leaf.count();
        match edit {
            _ if self.kind == Kind::Stream => {
                let replacement = Replacement::of(&edit, View::from(self.packed()));
                replacement.map_or(Some(()), |it| self.replace(it.removed, it.added.as_deref()))
            }
            Edit::Splice(_) | Edit::RemoveSpan(_) => unreachable!("only streams have these"),
            Edit::Put(new) if self.kind == Kind::List => self.replace(count..count, Some(new)),
            Edit::Put(new) => self.put(new),
            Edit::Insert(idx, new) => self.replace(idx.min(count)..idx.min(count), Some(new)),
            Edit::Remove(name) => self
                .packed()
                .position(name)
                .map_or(Some(()), |idx| self.replace(idx..idx + 1, None)),
            Edit::RemoveRange(it) => self.replace(it.start.min(count)..it.end.min(count), None),
        }
    }

    fn put(&mut self, plain: &[u8]) -> Option<()> {
        let new = Element::stored(self.kind, plain);
        match self.packed().position(new.name) {
            Some(idx) if self.kind == Kind::SortedSet => self.replace(idx..idx + 1, None)?,
            Some(idx) => return self.replace(idx..idx + 1, Some(plain)),
            None => {}
        }
        let idx = self.packed().place_of(&new);
        self.replace(idx..idx, Some(plain))
    }

    fn replace(&mut self, removed: Range<usize>, added: Option<&[u8]>) -> Option<()> {
        let (kind, packed) = (self.kind, self.packed());
        let len_of = |idx| match packed.form {
            Form::Compact => packed.at(idx).element(&mut Default::default()).encoded_len(kind),
            Form::Plain | Form::Hashed => packed.leaf.get(idx).len(),
        };
        let removed_len: usize = removed.clone().map(|idx| len_of(idx) + START_LEN).sum();
        let len = usize::from(self.plain_len) + added.map_or(0, |it| it.len() + START_LEN);
        let len = Some(len - removed_len).filter(|len| len + TRAILER_LEN <= PACKED_LEN_MAX)?;
        self.plain_len = len.try_into().ok()?;
        let Some(plain) = added else {
            self.leaf.remove(removed);
            return Some(());
        };
        // A leaf holds integers only if it holds nothing else.
        let may_gain = self.leaf.count() == 0 || matches!(kind, Kind::Hash | Kind::SortedSet);
        if self.form == Form::Plain
            && may_gain
            && record::has_number(kind, plain)
            && record::compact(kind, plain, &mut self.buffer).len() <= plain.len()
        {
            *self = self.packed().compact_draft();
        }
        let new = match self.form {
            Form::Compact => record::compact(kind, plain, &mut self.buffer),
            Form::Plain | Form::Hashed => [plain, &[]].into(),
        };
        if removed.len() != 1 || !self.leaf.overwrite(removed.start, new) {
            self.leaf.remove(removed.clone());
            self.leaf.insert(removed.start, new);
        }
        Some(())
    }

    fn finish(self) -> Vec<u8> {
        let (len, count, width) = (self.leaf.len(), self.leaf.count(), self.leaf.records().width());
        if self.form == Form::Plain || width == 0 && matches!(self.kind, Kind::Set | Kind::List) {
            return with_trailer(self.leaf.into_encoded(), &[len, count]);
        }
        let plain_len = padded_len(usize::from(self.plain_len) + TRAILER_LEN);
        if padded_len(len + COMPACT_TRAILER_LEN) > plain_len {
            return self.packed().plain();
        }
        let last = count + COUNT_END * (1 + usize::from(width));
        with_trailer(self.leaf.into_encoded(), &[self.plain_len.into(), len, last])
    }
}

/// Rounds `len` up to a size class. Classes are at most 1/16 or 8 bytes apart.
#[inline]
fn padded_len(len: usize) -> usize {
    len.next_multiple_of((len.next_power_of_two() / 32).max(8))
}

/// Appends `numbers` after padding to a size class.
#[inline]
fn with_trailer(mut bytes: Vec<u8>, numbers: &[usize]) -> Vec<u8> {
    let len = bytes.len() + 2 * numbers.len();
    bytes.resize(bytes.len() + padded_len(len) - len, 0);
    numbers.iter().for_each(|number| bytes.extend_from_slice(&number.to_le_bytes()[..2]));
    bytes
}

/// Parses an integer that may have a plus sign or leading zeros.
fn lenient_integer(name: &[u8]) -> Option<i64> {
    str::from_utf8(name).ok()?.parse().ok()
}

/// A cheap test that all integers pass. If another name passes, only the order changes.
fn looks_numeric(name: &[u8]) -> bool {
    matches!(name, [b'0'] | [b'-' | b'1'..=b'9', ..])
}
