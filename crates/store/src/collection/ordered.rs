//! The elements of a stream: a map from names to values, in the byte order of the names.
//!
//! An edit depends on no other element than the ones that it names, and a splice of a missing
//! element is ignored. Every element of a partly transferred replica is therefore current.

#[cfg(test)]
mod tests;

use alloc::borrow::Cow;
use core::ops::Range;

use ringhold_types::time::UnixTime;

use super::delta::Edit;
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
            let old = view.at(rank).filter(|it| it.name == name);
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
    pub(super) fn edit_ordered(&mut self, edit: &Edit<'_>, garbage: &mut Garbage) {
        let Some(Replacement { removed, added }) = Replacement::of(edit, self.view(UnixTime(0)))
        else {
            return;
        };
        let rank = removed.start;
        if let Some(new) = added.as_ref().filter(|_| !removed.is_empty()) {
            let (old, new) = (self.by_order.tail_mut(rank), &new[size_of::<u64>()..]);
            if old.len() == new.len() {
                return old.copy_from_slice(new);
            }
        }
        self.by_order.remove(removed, garbage);
        if let Some(new) = added {
            self.by_order.insert(rank, [&new, &[]]);
        }
    }
}
