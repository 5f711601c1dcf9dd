//! Small collections, which are stored and replicated like strings.
//!
//! ```text
//! packed = leaf · padding · leaf length u16 · element count u16
//! ```
//!
//! Elements are in the order that Redis gives small collections: sorted sets by score, sets of
//! integers by value, and all others as inserted. The padding lets most edits overwrite the entry
//! in place. A hash with field deadlines is never packed.

use alloc::vec::Vec;

use super::delta::{Delta, Edit};
use super::element::{Element, Kind};
use super::leaf::{Leaf, Records, START_LEN};
use super::ordered::Replacement;
use super::tree::bisect;
use super::view::View;

/// Maximum length of a packed collection, in bytes.
pub const PACKED_LEN_MAX: usize = 2048;
const TRAILER_LEN: usize = 4;

/// Returns whether `bytes` from another node are a packed collection of this type.
#[must_use]
pub fn is_valid_packed(kind: Kind, bytes: &[u8]) -> bool {
    let is_element = |it| Element::decode(kind, it).is_some_and(|it| it.deadline.is_none());
    bytes.len() <= PACKED_LEN_MAX
        && records(bytes).is_some_and(|it| it.is_valid() && it.iter().all(is_element))
}

#[inline]
pub(super) fn records(bytes: &[u8]) -> Option<Records<'_>> {
    let (rest, &[l0, l1, c0, c1]) = bytes.split_last_chunk()?;
    Records::new(
        rest.get(..u16::from_le_bytes([l0, l1]).into())?,
        u16::from_le_bytes([c0, c1]).into(),
    )
}

#[inline]
pub(super) fn position(kind: Kind, records: Records<'_>, name: &[u8]) -> Option<usize> {
    records.iter().position(|record| {
        // Names tend to share a prefix, so the last byte avoids most calls of `memcmp`.
        let other = Element::stored(kind, record).name;
        other.last() == name.last() && other == name
    })
}

/// Applies `delta` to `old`. Returns the packed result and its element count, or `None` if the
/// result needs a tree.
pub(super) fn apply(old: Records<'_>, delta: Delta<'_>) -> Option<(Vec<u8>, usize)> {
    // Each edit scans the elements, so a long delta is cheaper on a tree.
    if delta.has_deadline() || delta.edit_count() > PACKED_LEN_MAX / START_LEN {
        return None;
    }
    let spare_len = delta.bytes().len().min(PACKED_LEN_MAX) + old.encoded_len() / 8 + TRAILER_LEN;
    let (kind, mut leaf) = (delta.kind(), Leaf::copy_of(old, spare_len));
    for edit in delta.edits() {
        let replacement;
        let (idx, element) = match edit {
            _ if kind == Kind::Stream => {
                replacement = Replacement::of(&edit, View::of_records(kind, leaf.records()));
                let Some(Replacement { removed, added }) = &replacement else { continue };
                leaf.remove(removed.clone());
                let Some(element) = added else { continue };
                (removed.start, &**element)
            }
            Edit::Splice(_) | Edit::RemoveSpan(_) => unreachable!("only streams have these"),
            Edit::Put(element) => (vacate(kind, &mut leaf, element), element),
            Edit::Insert(idx, element) => (idx.min(leaf.count()), element),
            Edit::Remove(name) => {
                if let Some(idx) = position(kind, leaf.records(), name) {
                    leaf.remove(idx..idx + 1);
                }
                continue;
            }
            Edit::RemoveRange(range) => {
                leaf.remove(range.start.min(leaf.count())..range.end.min(leaf.count()));
                continue;
            }
        };
        if leaf.len() + element.len() + START_LEN + TRAILER_LEN > PACKED_LEN_MAX {
            return None;
        }
        leaf.insert(idx, [element, &[]]);
    }
    let (len, count) = (leaf.len(), leaf.count());
    let mut bytes = leaf.into_encoded();
    bytes.resize(padded_len(len + TRAILER_LEN) - TRAILER_LEN, 0);
    bytes.extend_from_slice(&len.to_le_bytes()[..2]);
    bytes.extend_from_slice(&count.to_le_bytes()[..2]);
    Some((bytes, count))
}

/// Rounds `len` up to a size class. The classes are at most an eighth apart.
fn padded_len(len: usize) -> usize {
    len.next_multiple_of((len.next_power_of_two() / 16).max(8))
}

/// Removes the element that `new` replaces, if any, and returns the index for `new`.
fn vacate(kind: Kind, leaf: &mut Leaf, new: &[u8]) -> usize {
    if kind == Kind::List {
        return leaf.count();
    }
    let old = position(kind, leaf.records(), Element::stored(kind, new).name);
    if let Some(idx) = old {
        leaf.remove(idx..idx + 1);
    }
    let records = leaf.records();
    match (kind, old) {
        (Kind::SortedSet, _) => bisect(0..records.count(), |idx| records.get(idx) < new),
        (_, Some(idx)) => idx,
        (Kind::Set, None) if integer(new).is_some() && records.iter().all(looks_numeric) => {
            bisect(0..records.count(), |idx| integer(records.get(idx)) < integer(new))
        }
        (_, None) => records.count(),
    }
}

fn integer(name: &[u8]) -> Option<i64> {
    str::from_utf8(name).ok()?.parse().ok()
}

/// A cheap test that all integers pass. If another name passes, only the order changes.
fn looks_numeric(name: &[u8]) -> bool {
    matches!(name, [b'0'] | [b'-' | b'1'..=b'9', ..])
}
