//! Hashes, sets and sorted sets that are too large to pack and too small to pay for an index.
//!
//! A *flat* collection keeps [compact](super::record) records in `by_position`, at the ranks that
//! an index would give them. Replicas therefore need not agree on whether a collection is flat.

use alloc::vec::Vec;
use core::cmp::Ordering;

use ringhold_types::time::UnixTime;

use super::record::{self, Form, Record};
use super::text::Digits;
use super::tree::{Cursor, Tree, bisect};
use super::{Collection, Element, Garbage, Kind};

/// Maximum number of hash fields or set members. It is the same for all elements, because a reload
/// inserts them in another order and must not add an index.
pub(super) const COUNT_MAX: usize = 512;
/// The same for a sorted set, whose search is linear.
const SCORED_COUNT_MAX: usize = 128;
/// Maximum length of an element in bytes, because a search hashes several.
const ELEMENT_LEN_MAX: usize = 136;
/// The same for a sorted set, whose index would store each member twice.
const SCORED_LEN_MAX: usize = 512;
/// Bytes that an element can gain from a hash, a start and integers as text.
const INDEXED_GROWTH_MAX: u64 = 32;

impl Collection {
    /// Returns the rank that `name` has and its record, or else the rank that it would have in a
    /// hash or set.
    pub(super) fn find_flat(&self, name: &[u8]) -> (usize, Option<Record<'_>>) {
        if self.kind == Kind::SortedSet {
            return self.find_flat_member(name);
        }
        let (mut cursor, digits) = (Cursor::of(self.by_position.root()), &mut Digits::default());
        let hash = u64::from(self.hash_of(name));
        // Hashes are uniform, so an interpolation search takes about four probes.
        let (mut ranks, mut low, mut high) = (0..self.count(), 0, u64::from(u32::MAX));
        while !ranks.is_empty() {
            let offset = (hash - low) * ranks.len() as u64 / (high - low + 1);
            let rank = ranks.start + usize::try_from(offset).unwrap_or(0);
            let (leaf, idx) = cursor.seek(rank);
            let record = Record::at(self.kind, Form::Compact, leaf, idx);
            let other = record.name.bytes(digits);
            let other_hash = u64::from(self.hash_of(other));
            match (other_hash, other).cmp(&(hash, name)) {
                Ordering::Less => (ranks.start, low) = (rank + 1, other_hash),
                Ordering::Greater => (ranks.end, high) = (rank, other_hash),
                Ordering::Equal => return (rank, Some(record)),
            }
        }
        (ranks.start, None)
    }

    fn find_flat_member(&self, name: &[u8]) -> (usize, Option<Record<'_>>) {
        let mut first = 0;
        while first < self.count() {
            let (leaf, _) = self.by_position.root().leaf_at(first);
            if let Some(idx) = record::position(self.kind, Form::Compact, leaf, name) {
                return (first + idx, Some(Record::at(self.kind, Form::Compact, leaf, idx)));
            }
            first += leaf.count();
        }
        (first, None)
    }

    /// Adds or replaces an element. Returns false and changes nothing if that needs an index.
    pub(super) fn put_flat(&mut self, plain: &[u8], garbage: &mut Garbage) -> bool {
        let (kind, new) = (self.kind, Element::stored(self.kind, plain));
        let len_max = if kind == Kind::SortedSet { SCORED_LEN_MAX } else { ELEMENT_LEN_MAX };
        if new.deadline.is_some() || plain.len() > len_max {
            return false;
        }
        let ((mut rank, old), buffer) = (self.find_flat(new.name), &mut Vec::new());
        let record = record::compact(kind, plain, buffer);
        let count_max = if kind == Kind::SortedSet { SCORED_COUNT_MAX } else { COUNT_MAX };
        if old.is_some() {
            if kind == Kind::Set || kind == Kind::Hash && self.by_position.overwrite(rank, record) {
                return true;
            }
            self.by_position.remove(rank..rank + 1, garbage);
        } else if self.count() >= count_max {
            return false;
        }
        if kind == Kind::SortedSet {
            let mut cursor = Cursor::of(self.by_position.root());
            rank = bisect(0..self.count(), |rank| {
                let (leaf, idx) = cursor.seek(rank);
                Record::at(kind, Form::Compact, leaf, idx).precedes(&new)
            });
        }
        self.by_position.insert(rank, record);
        true
    }

    /// Moves the elements of a flat collection to the indexes.
    #[cold]
    pub(super) fn add_index(&mut self, garbage: &mut Garbage) {
        let contents = self.view(UnixTime(0)).contents();
        (self.by_position, self.is_indexed) = (Default::default(), true);
        self.put_all(contents.delta(), garbage);
    }

    /// Rebuilds a list, or a collection whose elements may be flat, without an index. O(n).
    #[cold]
    pub(super) fn flatten(&mut self) {
        let (mut flat, mut plain, mut buffer) = (Tree::default(), Vec::new(), Vec::new());
        for (rank, stored) in self.view(UnixTime(0)).iter().enumerate() {
            plain.clear();
            stored.element().encode(self.kind, &mut plain);
            flat.insert(rank, record::compact(self.kind, &plain, &mut buffer));
        }
        if self.is_indexed || flat.root().charge() < self.by_position.root().charge() {
            (self.by_name, self.by_order) = Default::default();
            (self.by_position, self.is_indexed) = (flat, false);
        }
    }

    /// Estimates the bytes that [`Self::add_index`] would add.
    pub(super) fn index_growth(&self) -> u64 {
        let (flat, each) = (self.by_position.root(), INDEXED_GROWTH_MAX);
        match self.kind {
            Kind::List | Kind::Stream => 0,
            Kind::Hash | Kind::Set => flat.count() as u64 * each,
            Kind::SortedSet => flat.count() as u64 * 2 * each + flat.charge(),
        }
    }
}
