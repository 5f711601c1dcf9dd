//! The elements of a stream: a map from names to values, in the byte order of the names.
//!
//! An edit depends on no other element than the ones that it names, and a splice of a missing
//! element is ignored. Every element of a partly transferred replica is therefore current.

#[cfg(test)]
mod tests;

use alloc::borrow::Cow;
use core::cmp::Ordering;
use core::ops::Range;

use ringhold_types::time::UnixTime;

use super::delta::Edit;
use super::tree::{Cursor, Tree};
use super::{Collection, Element, Garbage, Kind, View};

/// The replacement of a part of an element's value.
#[derive(Clone, Copy, Debug)]
pub struct Splice<'a> {
    /// The name of the element.
    pub name: &'a [u8],
    /// The start of the part within the value.
    pub offset: usize,
    /// The length of the part.
    pub removed_len: usize,
    /// The bytes that take its place.
    pub bytes: &'a [u8],
}

impl Splice<'_> {
    pub(super) fn grows(&self) -> bool {
        self.bytes.len() > self.removed_len
    }
}

/// An edit in terms of ranks.
pub(super) struct Replacement<'a> {
    pub(super) removed: Range<usize>,
    /// The encoded element that takes the place of the removed ones.
    pub(super) added: Option<Cow<'a, [u8]>>,
}

impl<'a> Replacement<'a> {
    /// Resolves `edit` against `view`. Returns `None` if it does not apply.
    pub(super) fn of(edit: &Edit<'a>, view: View<'_>) -> Option<Self> {
        let find = |name| {
            let rank = view.rank_of(name);
            let old = view.record(rank).filter(|it| it.name == name);
            (rank..rank + usize::from(old.is_some()), old)
        };
        let (removed, added) = match *edit {
            Edit::Put(new) => (find(Element::stored(Kind::Stream, new).name).0, Some(new.into())),
            Edit::Remove(name) => (find(name).0, None),
            Edit::RemoveSpan(Range { start, end }) => {
                (view.rank_of(start)..view.rank_of(end.max(start)), None)
            }
            Edit::Splice(Splice { name, offset, removed_len, bytes }) => {
                let (ranks, old) = find(name);
                let (before, rest) = old?.value.split_at_checked(offset)?;
                let name_len = &name.len().to_le_bytes()[..2];
                let parts = [name, before, bytes, rest.get(removed_len..)?, name_len];
                (ranks, Some(parts.concat().into()))
            }
            Edit::Insert(..) | Edit::RemoveRange(_) => unreachable!("only lists have these"),
        };
        Some(Self { removed, added })
    }
}

impl Collection {
    /// Counts the elements of a stream whose names are less than `name`.
    pub(super) fn rank_by_name(&self, name: &[u8]) -> usize {
        self.find_ordered(name).0
    }

    /// Returns the rank that `name` has or would have, and its element.
    fn find_ordered(&self, name: &[u8]) -> (usize, Option<Element<'_>>) {
        let padded = || core::array::from_fn(|idx| name.get(idx).copied().unwrap_or(0));
        let key = u64::from_be_bytes(name.first_chunk().copied().unwrap_or_else(padded));
        let order = |record: &[u8]| {
            Tree::<8>::key_of(record)
                .cmp(&key)
                .then_with(|| Element::stored(Kind::Stream, record).name.cmp(name))
        };
        // Most edits are at the ends, and blocks of one quarter second have the same key.
        let (mut cursor, count) = (Cursor::of(self.by_order.root()), self.count());
        for rank in [0, 1, count.saturating_sub(1)].into_iter().filter(|rank| *rank < count) {
            let record = cursor.get(rank);
            match order(record) {
                Ordering::Equal => return (rank, Some(Element::stored(Kind::Stream, record))),
                Ordering::Greater if rank <= 1 => return (rank, None),
                Ordering::Less if rank + 1 == count => return (count, None),
                Ordering::Greater | Ordering::Less => {}
            }
        }
        let (end, last) = self.by_order.search(key, |record| order(record).is_le());
        let found = last.map(|it| Element::stored(Kind::Stream, it)).filter(|it| it.name == name);
        (end - usize::from(found.is_some()), found)
    }

    /// Applies a splice within its leaf. Returns false and changes nothing if that is not possible.
    fn splice_in_place(&mut self, splice: &Splice<'_>) -> bool {
        let (rank, Some(old)) = self.find_ordered(splice.name) else { return false };
        let start = splice.name.len() + splice.offset;
        splice.offset + splice.removed_len <= old.value.len()
            && self.by_order.splice(rank, start..start + splice.removed_len, splice.bytes)
    }

    pub(super) fn edit_ordered(&mut self, edit: &Edit<'_>, garbage: &mut Garbage) {
        if matches!(edit, Edit::Splice(splice) if self.splice_in_place(splice)) {
            return;
        }
        let Some(Replacement { removed, added }) = Replacement::of(edit, self.view(UnixTime(0)))
        else {
            return;
        };
        let (rank, added) = (removed.start, added.as_deref().map(|new| [new, &[]].into()));
        if !removed.is_empty() && added.is_some_and(|new| self.by_order.overwrite(rank, new)) {
            return;
        }
        self.by_order.remove(removed, garbage);
        if let Some(new) = added {
            self.by_order.insert(rank, new);
        }
    }
}
