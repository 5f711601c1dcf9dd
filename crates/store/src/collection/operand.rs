//! The operands of union, intersection and difference.
//!
//! Large sets are in the order of their members' hashes, both in memory and between nodes. Looking
//! up the members of one in another is therefore a merge of two runs of integers.

use alloc::vec::Vec;

use super::tree::Cursor;
use super::{Collection, Delta, Element, HASH_LEN, Kind, NameIndex, Text, View, hash_of};
use crate::hash::HashSeed;

/// A merge is used if it passes at most this many members per lookup.
const MERGE_RATIO_MAX: usize = 16;
/// From this many lookups on, it pays to hash all members of a collection that has no index.
const HASHED_LOOKUPS_MIN: usize = 24;

/// A set or sorted set.
#[derive(Clone, Copy, Debug)]
pub enum Operand<'a> {
    /// A collection of this node.
    Stored(View<'a>),
    /// Members as another node has sent them.
    Received(Delta<'a>),
}

/// A member of an operand.
#[derive(Clone, Copy, Debug)]
pub struct Member<'a> {
    /// The hash by which large sets are ordered.
    pub hash: u32,
    /// The bytes of the member.
    pub name: Text<'a>,
    /// The score, which is 0 in a set.
    pub score: f64,
}

/// Looks up the members of one operand in another.
#[derive(Debug)]
pub struct Finder<'a>(Strategy<'a>);

#[derive(Debug)]
enum Strategy<'a> {
    Search(View<'a>),
    Merge(Merge<'a>),
    ByHash(Vec<Member<'a>>),
}

#[derive(Debug)]
struct Merge<'a> {
    collection: &'a Collection,
    cursor: Cursor<'a>,
    /// The greatest hash that was looked up, and the number of members with a smaller one.
    hash: u32,
    rank: usize,
    count: usize,
}

impl<'a> Operand<'a> {
    /// Returns the type of the collection.
    #[inline]
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::Stored(view) => view.kind(),
            Self::Received(delta) => delta.kind(),
        }
    }

    /// Returns the number of members.
    #[must_use]
    pub fn count(&self) -> usize {
        match self {
            Self::Stored(view) => view.len(),
            Self::Received(delta) => delta.edit_count(),
        }
    }

    /// Visits the members in any order. `seed` is the cluster's.
    ///
    /// # Errors
    ///
    /// The first error of `visit`.
    #[inline]
    pub fn try_for_each<E>(
        &self,
        seed: &HashSeed,
        mut visit: impl FnMut(Member<'a>) -> Result<(), E>,
    ) -> Result<(), E> {
        let member = |name: Text<'a>, score| Member { hash: hash_of(seed, &name), name, score };
        let view = match self {
            Self::Stored(view) => view,
            Self::Received(it) => {
                return it.elements().try_for_each(|it| visit(member(it.name.into(), it.score)));
            }
        };
        let Some(collection) = view.indexed() else {
            return view.iter().try_for_each(|it| visit(member(it.name, it.score)));
        };
        let mut cursor = Cursor::of(collection.by_name.root());
        for rank in 0..collection.by_name.count() {
            let (hash, plain) = cursor.get(rank).split_first_chunk().expect("a record has a hash");
            let Element { name, score, .. } = Element::stored(collection.kind, plain);
            visit(Member { hash: u32::from_be_bytes(*hash), name: name.into(), score })?;
        }
        Ok(())
    }

    /// Returns the number of [`Member`]s that [`Self::finder`] allocates.
    #[must_use]
    pub fn copied_count(&self, lookup_count: usize) -> usize {
        match self {
            Self::Stored(it) if it.indexed().is_some() || lookup_count < HASHED_LOOKUPS_MIN => 0,
            Self::Stored(_) | Self::Received(_) => self.count(),
        }
    }

    /// Prepares for about `lookup_count` lookups.
    #[must_use]
    pub fn finder(&self, seed: &HashSeed, lookup_count: usize) -> Finder<'a> {
        let count = self.count();
        if let (Self::Stored(view), 0) = (self, self.copied_count(lookup_count)) {
            let merged = view.indexed().filter(|_| count / MERGE_RATIO_MAX <= lookup_count);
            return Finder(merged.map_or(Strategy::Search(*view), |collection| {
                let cursor = Cursor::of(collection.by_name.root());
                Strategy::Merge(Merge { collection, cursor, hash: 0, rank: 0, count })
            }));
        }
        let mut members = Vec::with_capacity(count);
        let Ok(()) = self.try_for_each::<core::convert::Infallible>(seed, |member| {
            members.push(member);
            Ok(())
        });
        members.sort_unstable_by_key(|member| member.hash);
        Finder(Strategy::ByHash(members))
    }
}

impl Finder<'_> {
    /// Returns the score of the member that has the name of `wanted`, if there is one.
    #[inline(always)]
    pub fn score(&mut self, wanted: &Member<'_>) -> Option<f64> {
        match &mut self.0 {
            Strategy::Search(view) => view.get(&wanted.name).map(|it| it.score),
            Strategy::Merge(merge) => merge.score(wanted),
            Strategy::ByHash(all) => {
                let rest = &all[all.partition_point(|it| it.hash < wanted.hash)..];
                let mut ties = rest.iter().take_while(|it| it.hash == wanted.hash);
                ties.find(|it| it.name == wanted.name).map(|it| it.score)
            }
        }
    }
}

impl Merge<'_> {
    #[inline(always)]
    fn score(&mut self, wanted: &Member<'_>) -> Option<f64> {
        if wanted.hash < self.hash {
            return self.search(wanted);
        }
        self.hash = wanted.hash;
        while self.rank < self.count {
            let record = self.cursor.get(self.rank);
            let hash = NameIndex::key_of(record);
            if hash > wanted.hash.into() {
                break;
            } else if hash == u64::from(wanted.hash) {
                let found = Element::stored(self.collection.kind, &record[HASH_LEN..]);
                return if *found.name == *wanted.name {
                    Some(found.score)
                } else {
                    self.search(wanted)
                };
            }
            self.rank += 1;
        }
        None
    }

    fn search(&self, wanted: &Member<'_>) -> Option<f64> {
        let plain = self.collection.find(wanted.hash, &wanted.name).1?;
        Some(Element::stored(self.collection.kind, plain).score)
    }
}
