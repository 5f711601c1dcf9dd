//! Reads a collection in parts as it was at one moment, while commands keep editing it.
//!
//! Before an edit, the unread elements that it affects are copied. The unread part of a list stays
//! one range, so an edit within it also copies the elements up to its nearer end.

use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::ops::Range;

use ringhold_types::entry::Version;
use ringhold_types::time::UnixTime;

use super::delta::Edit;
use super::{Collection, Delta, DeltaWriter, Element, Kind, Stored};

/// The bytes after which a part of a value ends.
pub const PART_LEN: usize = 64 * 1024;
/// Bytes that a set of names takes per name, besides the name.
pub(crate) const NAME_OVERHEAD: usize = 56;
/// Minimum number of list elements that are copied at once, so that pops make no tiny parts.
const LIST_STEP: usize = 32;

/// The unread elements of a collection.
#[derive(Debug)]
pub(crate) struct Frozen {
    clock: UnixTime,
    /// Copies that come before and after the elements that are still in the collection.
    head: Parts,
    tail: Parts,
    /// `None` once the collection is no longer needed.
    rest: Option<Rest>,
    /// The names that have been edited, and that a scan therefore skips.
    edited: BTreeSet<Box<[u8]>>,
    edited_len: usize,
    /// For each edit of a list since the last read: the version before it, and the wrapping
    /// distance by which it has moved the unread elements.
    shifts: Vec<(Version, usize)>,
}

#[derive(Debug)]
enum Rest {
    Ranks(Range<usize>),
    FromHash(u64),
    FromName(Box<[u8]>),
}

#[derive(Debug, Default)]
struct Parts {
    all: VecDeque<DeltaWriter>,
    len: usize,
}

impl Parts {
    fn push(&mut self, kind: Kind, element: Stored<'_>) {
        if self.all.back().is_none_or(|part| len_of(part) >= PART_LEN) {
            self.all.push_back(DeltaWriter::new(kind));
        }
        let part = self.all.back_mut().expect("there is an open part");
        self.len -= len_of(part);
        part.put(element.element());
        self.len += len_of(part);
    }

    fn pop(&mut self) -> Option<DeltaWriter> {
        self.all.pop_front().inspect(|part| self.len -= len_of(part))
    }
}

fn len_of(part: &DeltaWriter) -> usize {
    part.delta().bytes().len()
}

impl Frozen {
    /// Starts to read the elements that are visible at `clock`.
    pub(crate) fn of(collection: &Collection, clock: UnixTime) -> Self {
        let rest = Some(match collection.kind {
            Kind::List => Rest::Ranks(0..collection.count()),
            Kind::Stream => Rest::FromName(Box::default()),
            Kind::Hash | Kind::Set | Kind::SortedSet => Rest::FromHash(0),
        });
        let (head, tail, edited, edited_len, shifts) = Default::default();
        Self { clock, head, tail, rest, edited, edited_len, shifts }
    }

    /// Returns the bytes of the copies.
    pub(crate) fn len(&self) -> usize {
        self.head.len + self.tail.len + self.edited_len + size_of_val(&self.shifts[..])
    }

    /// Returns whether the collection is no longer needed.
    pub(crate) fn is_detached(&self) -> bool {
        self.rest.is_none()
    }

    /// Returns whether the last [`Self::next_part`] has left any elements.
    pub(crate) fn has_more(&self) -> bool {
        self.head.len + self.tail.len > 0
    }

    /// Returns the next elements, or `None` at the end. `stored` returns the collection, and is not
    /// called after [`Self::detach`].
    pub(crate) fn next_part<'a>(
        &mut self,
        stored: impl Fn() -> &'a Collection,
    ) -> Option<DeltaWriter> {
        let fill = |this: &mut Self| {
            while this.head.len == 0 && this.rest.is_some() {
                this.copy_part(stored());
            }
        };
        // No transaction is open during a read.
        self.shifts = Vec::new();
        fill(self);
        let part = self.head.pop().or_else(|| self.tail.pop());
        fill(self);
        part
    }

    /// Follows a rollback of the collection to `version`. The copies stay valid.
    pub(crate) fn rewind(&mut self, version: Version) {
        let first = self.shifts.iter().rposition(|it| it.0 == version);
        if let (Some(Rest::Ranks(ranks)), Some(first)) = (&mut self.rest, first) {
            let start =
                self.shifts.drain(first..).fold(ranks.start, |at, it| at.wrapping_sub(it.1));
            *ranks = start..start + ranks.len();
        }
    }

    /// Copies all unread elements, because the collection is about to be removed.
    pub(crate) fn detach(&mut self, collection: &Collection) {
        while self.rest.is_some() {
            self.copy_part(collection);
        }
    }

    /// Prepares for `delta` to be applied to `collection`, which has `version`.
    pub(crate) fn before_edit(
        &mut self,
        collection: &Collection,
        version: Version,
        delta: Delta<'_>,
    ) {
        match &self.rest {
            None => return,
            Some(Rest::Ranks(ranks)) => {
                let shift = self.before_list_edit(ranks.clone(), collection, delta);
                return self.shifts.push((version, shift));
            }
            Some(Rest::FromHash(_) | Rest::FromName(_)) => {}
        }
        let view = collection.view(self.clock);
        for edit in delta.edits() {
            match edit {
                Edit::Put(new) => {
                    self.copy_name(Element::stored(collection.kind, new).name, collection);
                }
                Edit::Remove(name) => self.copy_name(name, collection),
                Edit::Splice(splice) => self.copy_name(splice.name, collection),
                Edit::RemoveSpan(names) => {
                    let removed = view.records(view.rank_of(names.start)..view.rank_of(names.end));
                    removed.for_each(|old| self.copy_name(old.name, collection));
                }
                Edit::Insert(..) | Edit::RemoveRange(_) => unreachable!("only lists have these"),
            }
        }
    }

    fn copy_name(&mut self, name: &[u8], collection: &Collection) {
        let view = collection.view(self.clock);
        let old = match &self.rest {
            _ if self.edited.contains(name) => return,
            Some(Rest::FromHash(next)) if u64::from(collection.hash_of(name)) >= *next => {
                view.get(name)
            }
            Some(Rest::FromName(next)) if *name >= **next => {
                view.at(view.rank_of(name)).filter(|it| *it.name == *name)
            }
            _ => return,
        };
        old.into_iter().for_each(|old| self.head.push(collection.kind, old));
        self.edited.insert(name.into());
        self.edited_len += name.len() + NAME_OVERHEAD;
    }

    /// Returns the wrapping distance by which the edit moves the elements that stay unread.
    fn before_list_edit(
        &mut self,
        unread: Range<usize>,
        list: &Collection,
        delta: Delta<'_>,
    ) -> usize {
        // `kept` has the ranks from before the delta, and `start` follows its edits.
        let (mut kept, mut start) = (unread.clone(), unread.start);
        for edit in delta.edits() {
            let (removed, added) = match edit {
                Edit::Insert(idx, _) => (idx..idx, 1),
                Edit::RemoveRange(ranks) => (ranks, 0),
                Edit::Put(_) | Edit::Remove(_) | Edit::Splice(_) | Edit::RemoveSpan(_) => continue,
            };
            let front = removed.end.saturating_sub(start);
            let back = (start + kept.len()).saturating_sub(removed.start);
            let count = front.min(back).next_multiple_of(LIST_STEP).min(kept.len());
            if front <= back {
                kept.start += count;
                start = (start + count + added).saturating_sub(removed.len());
            } else {
                kept.end -= count;
            }
        }
        let (view, mut after) = (list.view(self.clock), Parts::default());
        view.range(unread.start..kept.start).for_each(|it| self.head.push(Kind::List, it));
        view.range(kept.end..unread.end).for_each(|it| after.push(Kind::List, it));
        self.tail.len += after.len;
        after.all.into_iter().rev().for_each(|part| self.tail.all.push_front(part));
        self.rest = (!kept.is_empty()).then(|| Rest::Ranks(start..start + kept.len()));
        start.wrapping_sub(kept.start)
    }

    /// Copies about one part of the elements that are still in the collection.
    fn copy_part(&mut self, collection: &Collection) {
        let (view, end) = (collection.view(self.clock), self.head.len + PART_LEN);
        let mut add = |element: Stored<'_>| {
            if !self.edited.contains(&*element.name) {
                self.head.push(collection.kind, element);
            }
            self.head.len < end
        };
        self.rest = self.rest.take().and_then(|rest| match rest {
            Rest::Ranks(ranks) => {
                let last = view.range(ranks.clone()).position(|it| !add(it))?;
                Some(Rest::Ranks(ranks.start + last + 1..ranks.end))
            }
            Rest::FromHash(hash) => {
                view.scan(hash, |it| it.is_none_or(&mut add)).map(Rest::FromHash)
            }
            Rest::FromName(name) => {
                let mut unread = view.range(view.rank_of(&name)..usize::MAX);
                unread.find(|it| !add(*it))?;
                Some(Rest::FromName(unread.next()?.name[..].into()))
            }
        });
    }
}
