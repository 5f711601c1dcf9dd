//! A counted B+ tree of byte records.
//!
//! Records are addressed by rank. If the caller keeps them sorted by their first `KEY_LEN` bytes,
//! they can also be searched. Every operation takes O(log n), including the removal of a range,
//! which hands whole subtrees to the [`Garbage`].
//!
//! Invariants: only the root can be empty; all leaves have the same depth; a branch knows the first
//! key, the record count and the allocated bytes of its children.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem;
use core::ops::Range;

use super::leaf::{ALLOCATION_OVERHEAD, Fit, Leaf, NewRecord, PAGE_LEN, Records, START_LEN};

/// A full leaf shares its records with a neighbor of at most this many bytes instead of splitting.
/// That keeps leaves about 80% full instead of 69%.
const NEIGHBOR_LEN_MAX: usize = PAGE_LEN / 8 * 7;
/// Maximum number of children of a branch. Tests use few, to get deep trees.
const CHILDREN_MAX: usize = if cfg!(test) { 4 } else { 64 };
/// A branch's capacity is a multiple of this many children.
const CHILDREN_STEP: usize = 4;
/// A subtree of at most this many bytes is freed at once.
const FREED_AT_ONCE_MAX: u64 = 16 * 1024;

/// From this many bytes on, a tree that grows at an edge allocates pages, because two unfilled ones
/// matter little. Other inserts leave a fifth of each page empty, so they wait for a larger tree.
const PAGED_EDGE_MIN: u64 = 32 * 1024;
const PAGED_MIN: u64 = 96 * 1024;
/// Without pages, a list allocates ahead by its size divided by this.
const SPARE_DIVISOR: u64 = 12;
/// Records of this many bytes fill pages too unevenly at any size.
const LONG_RECORD_LEN: usize = 192;

/// A sequence of records whose first `KEY_LEN` bytes, at most 8, are their key.
#[derive(Debug, Default)]
pub(super) struct Tree<const KEY_LEN: usize> {
    root: Node,
}

/// A subtree.
#[derive(Debug)]
pub(super) enum Node {
    Leaf(Leaf),
    Branch(Box<Branch>),
}

/// An inner node. Its vectors have one element per child.
#[derive(Debug, Default)]
pub(super) struct Branch {
    /// The key of each child's first record.
    keys: Vec<u64>,
    /// The number of records up to and including each child.
    ends: Vec<u32>,
    children: Vec<Node>,
    /// The allocated bytes of the whole subtree.
    charge: u64,
}

/// Removed subtrees that are still allocated.
#[derive(Debug, Default)]
pub(crate) struct Garbage {
    nodes: Vec<Node>,
    charge: u64,
}

impl Garbage {
    /// Returns the allocated bytes.
    pub(crate) fn charge(&self) -> u64 {
        self.charge
    }

    /// Frees about `bytes`, and returns the exact amount.
    pub(crate) fn free(&mut self, bytes: u64) -> u64 {
        let before = self.charge;
        while before - self.charge < bytes
            && let Some(node) = self.nodes.pop()
        {
            self.charge -= node.charge();
            if let Node::Branch(branch) = node {
                branch.children.into_iter().for_each(|child| self.add(child));
            }
        }
        before - self.charge
    }

    fn add(&mut self, node: Node) {
        if node.charge() > FREED_AT_ONCE_MAX {
            self.charge += node.charge();
            self.nodes.push(node);
        }
    }
}

/// Returns the first index in `range` for which `is_before` is false.
#[inline]
pub(super) fn bisect(mut range: Range<usize>, mut is_before: impl FnMut(usize) -> bool) -> usize {
    while !range.is_empty() {
        let middle = range.start.midpoint(range.end);
        range = if is_before(middle) { middle + 1..range.end } else { range.start..middle };
    }
    range.start
}

/// Reads records by rank, and descends the tree only to get to another leaf.
#[derive(Debug, Default)]
pub(super) struct Cursor<'a> {
    root: Option<&'a Node>,
    leaf: Records<'a>,
    /// The rank of the first record of `leaf`.
    first: usize,
}

impl<'a> Cursor<'a> {
    #[inline]
    pub(super) fn of(root: &'a Node) -> Self {
        Self { root: Some(root), ..Self::default() }
    }

    #[inline]
    pub(super) fn of_leaf(leaf: Records<'a>) -> Self {
        Self { leaf, ..Self::default() }
    }

    /// Returns the leaf that holds `rank`, and the index in that leaf.
    #[inline(always)]
    pub(super) fn seek(&mut self, rank: usize) -> (Records<'a>, usize) {
        if rank.wrapping_sub(self.first) >= self.leaf.count()
            && let Some(root) = self.root
        {
            (self.leaf, self.first) = root.leaf_at(rank);
        }
        (self.leaf, rank - self.first)
    }

    #[inline(always)]
    pub(super) fn get(&mut self, rank: usize) -> &'a [u8] {
        let (leaf, idx) = self.seek(rank);
        leaf.get(idx)
    }
}

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Leaf::default())
    }
}

impl Node {
    #[inline]
    pub(super) fn count(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.count(),
            Self::Branch(branch) => branch.start(branch.ends.len()),
        }
    }

    #[inline]
    pub(super) fn charge(&self) -> u64 {
        match self {
            Self::Leaf(leaf) => leaf.charge(),
            Self::Branch(branch) => branch.charge,
        }
    }

    /// Returns the leaf that holds `rank`, and the rank of that leaf's first record.
    #[inline]
    pub(super) fn leaf_at(&self, rank: usize) -> (Records<'_>, usize) {
        let (mut node, mut first) = (self, 0);
        loop {
            match node {
                Self::Leaf(leaf) => return (leaf.records(), first),
                Self::Branch(branch) => {
                    let idx = branch.child_at(rank - first);
                    (node, first) = (&branch.children[idx], first + branch.start(idx));
                }
            }
        }
    }

    fn first(&self) -> &[u8] {
        match self {
            Self::Leaf(leaf) => leaf.records().get(0),
            Self::Branch(branch) => branch.children[0].first(),
        }
    }

    fn leaf_mut(&mut self, rank: usize) -> (&mut Leaf, usize) {
        match self {
            Self::Leaf(leaf) => (leaf, rank),
            Self::Branch(branch) => {
                let idx = branch.child_at(rank);
                let start = branch.start(idx);
                branch.children[idx].leaf_mut(rank - start)
            }
        }
    }

    /// Returns whether two neighbors together would be at most three quarters full.
    fn can_merge(&self, next: &Self) -> bool {
        match (self, next) {
            (Self::Leaf(one), Self::Leaf(next)) => {
                // A removal must not need memory, so two small allocations do not become a page.
                one.len() + next.len() <= PAGE_LEN / 4 * 3 && one.can_absorb(next)
            }
            (Self::Branch(one), Self::Branch(next)) => {
                one.children.len() + next.children.len() <= CHILDREN_MAX / 4 * 3
            }
            _ => unreachable!("all leaves have the same depth"),
        }
    }
}

impl Branch {
    /// Returns the child that holds `rank`, or the last one if `rank` is past the end.
    #[inline]
    fn child_at(&self, rank: usize) -> usize {
        // Queues and streams are mostly accessed at their ends.
        match &self.ends[..self.ends.len() - 1] {
            [first, ..] if rank < *first as usize => 0,
            ends @ [.., last] if rank >= *last as usize => ends.len(),
            ends => ends.partition_point(|end| *end as usize <= rank),
        }
    }

    /// Returns the rank of the first record of child `idx`.
    #[inline]
    fn start(&self, idx: usize) -> usize {
        idx.checked_sub(1).map_or(0, |before| self.ends[before] as usize)
    }

    /// Returns the first child of a pair that includes child `idx` and can be merged.
    fn mergeable_near(&self, idx: usize) -> Option<usize> {
        let mut pairs = idx.saturating_sub(1)..(idx + 1).min(self.children.len().saturating_sub(1));
        pairs.find(|&left| self.children[left].can_merge(&self.children[left + 1]))
    }

    /// Merges child `idx` with its neighbors while they are small. Leaves the counts stale.
    fn merge_near(&mut self, mut idx: usize) {
        while let Some(left) = self.mergeable_near(idx) {
            self.keys.remove(left + 1);
            match (self.children.remove(left + 1), &mut self.children[left]) {
                (Node::Leaf(next), Node::Leaf(leaf)) => {
                    leaf.append(next.records(), 0..next.count());
                }
                (Node::Branch(mut next), Node::Branch(branch)) => {
                    branch.keys.append(&mut next.keys);
                    branch.children.append(&mut next.children);
                    branch.recount();
                }
                _ => unreachable!("all leaves have the same depth"),
            }
            idx = left;
        }
    }

    /// Recomputes the counts and the charge after children were added or removed.
    fn recount(&mut self) {
        fn fit<T>(vector: &mut Vec<T>, capacity: usize) -> u64 {
            vector.shrink_to(capacity);
            vector.reserve_exact(capacity - vector.len());
            (vector.capacity() * size_of::<T>()) as u64 + ALLOCATION_OVERHEAD
        }
        let capacity = self.children.len().next_multiple_of(CHILDREN_STEP);
        self.ends.clear();
        self.charge = size_of::<Self>() as u64 + ALLOCATION_OVERHEAD;
        self.charge += fit(&mut self.keys, capacity) + fit(&mut self.ends, capacity);
        self.charge += fit(&mut self.children, capacity);
        let mut end = 0;
        for child in &self.children {
            end += child.count();
            self.ends.push(u32::try_from(end).expect("a tree has fewer than 2^32 records"));
            self.charge += child.charge();
        }
    }

    fn node_of(keys: Vec<u64>, children: Vec<Node>) -> Node {
        let mut branch = Box::new(Self { keys, children, ..Self::default() });
        branch.recount();
        Node::Branch(branch)
    }
}

impl<const KEY_LEN: usize> Tree<KEY_LEN> {
    pub(super) fn root(&self) -> &Node {
        &self.root
    }

    pub(super) fn count(&self) -> usize {
        self.root.count()
    }

    /// Returns the key of `record`.
    #[inline]
    pub(super) fn key_of(record: &[u8]) -> u64 {
        let mut key = [0; 8];
        key[8 - KEY_LEN..].copy_from_slice(&record[..KEY_LEN]);
        u64::from_be_bytes(key)
    }

    /// Returns the smallest key. O(1).
    pub(super) fn first_key(&self) -> Option<u64> {
        (self.count() > 0).then(|| Self::first_key_of(&self.root))
    }

    /// Returns the greatest key.
    pub(super) fn last_key(&self) -> Option<u64> {
        Some(Self::key_of(Cursor::of(&self.root).get(self.count().checked_sub(1)?)))
    }

    /// Returns the number of leading records that have a smaller key, or have this key and satisfy
    /// `is_counted`. Also returns the last of them, if it has this key.
    #[inline]
    pub(super) fn search(
        &self,
        key: u64,
        is_counted: impl Fn(&[u8]) -> bool,
    ) -> (usize, Option<&[u8]>) {
        let (mut node, mut rank, mut low, mut high) =
            (&self.root, 0, 0, u64::MAX >> (64 - 8 * KEY_LEN));
        let records = loop {
            let branch = match node {
                Node::Leaf(leaf) => break leaf.records(),
                Node::Branch(branch) => branch,
            };
            let end = branch.keys.partition_point(|first| *first <= key);
            let is_before =
                |idx: usize| branch.keys[idx] < key || is_counted(branch.children[idx].first());
            let idx = bisect_from_end(end, is_before).saturating_sub(1);
            (low, high) = (branch.keys[idx], branch.keys.get(idx + 1).copied().unwrap_or(high));
            (node, rank) = (&branch.children[idx], rank + branch.start(idx));
        };
        // Hashes, and often scores, are spread evenly between the bounds of a leaf.
        // A float division is several times faster than one of 64-bit integers on many processors.
        let share = key.saturating_sub(low) as f64 / ((high - low) as f64 + 1.0);
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "any guess works"
        )]
        let guess = (share * records.count() as f64) as usize;
        let end = records
            .count_by_prefix(guess.min(records.count()), |record| Self::key_of(record) <= key);
        let count = bisect_from_end(end, |idx| {
            let record = records.get(idx);
            Self::key_of(record) < key || is_counted(record)
        });
        let last = count.checked_sub(1).map(|idx| records.get(idx));
        (rank + count, last.filter(|record| Self::key_of(record) == key))
    }

    /// Calls [`Leaf::overwrite`] for the record at `rank`. Its key must stay.
    #[inline]
    pub(super) fn overwrite(&mut self, rank: usize, record: NewRecord<'_>) -> bool {
        let (leaf, idx) = self.root.leaf_mut(rank);
        leaf.overwrite(idx, record)
    }

    /// Calls [`Leaf::splice`] for the record at `rank`. Its key must stay.
    pub(super) fn splice(&mut self, rank: usize, part: Range<usize>, bytes: &[u8]) -> bool {
        let (leaf, idx) = self.root.leaf_mut(rank);
        leaf.splice(idx, part, bytes)
    }

    /// Inserts a record so that it has `rank`.
    pub(super) fn insert(&mut self, rank: usize, record: NewRecord<'_>) {
        let is_at_edge = rank == 0 || rank == self.count();
        let is_paged = match self.root.charge() {
            PAGED_EDGE_MIN.. if is_at_edge => true,
            charge => charge >= PAGED_MIN && record.len() < LONG_RECORD_LEN,
        };
        let (fit, mut siblings) = (if is_paged { Fit::Page } else { Fit::Tight }, Vec::new());
        let is_push = is_at_edge && !is_paged && KEY_LEN == 0;
        let spare_len = if is_push { self.root.charge() / SPARE_DIVISOR } else { 0 };
        let new =
            Insertion { record, is_at_edge, fit, spare_len: spare_len.try_into().unwrap_or(0) };
        Self::insert_below(&mut self.root, rank, &new, &mut siblings);
        if !siblings.is_empty() {
            siblings.insert(0, mem::take(&mut self.root));
            self.root =
                Branch::node_of(siblings.iter().map(Self::first_key_of).collect(), siblings);
        }
    }

    /// Removes the records in `range`, which must exist.
    pub(super) fn remove(&mut self, range: Range<usize>, garbage: &mut Garbage) {
        if range.len() == self.count() {
            return garbage.add(mem::take(&mut self.root));
        }
        if !range.is_empty() {
            Self::remove_below(&mut self.root, range, garbage);
        }
        while let Node::Branch(branch) = &mut self.root
            && let [child] = &mut branch.children[..]
        {
            self.root = mem::take(child);
        }
    }

    /// Asserts the invariants of this module. O(nodes).
    pub(super) fn check_invariants(&self) {
        Self::checked_depth(&self.root);
    }

    fn checked_depth(node: &Node) -> usize {
        let Node::Branch(branch) = node else { return 0 };
        let mut depths = Vec::new();
        for (idx, child) in branch.children.iter().enumerate() {
            assert!(child.count() > 0, "only the root can be empty");
            assert_eq!(branch.keys[idx], Self::key_of(child.first()), "first keys are exact");
            assert_eq!(branch.start(idx) + child.count(), branch.start(idx + 1), "counts add up");
            depths.push(Self::checked_depth(child));
        }
        assert!(depths.iter().all(|depth| *depth == depths[0]), "all leaves have the same depth");
        let own = size_of::<Branch>() + branch.keys.capacity() * (size_of::<Node>() + 8 + 4);
        let below: u64 = branch.children.iter().map(Node::charge).sum();
        assert_eq!(branch.charge, own as u64 + 4 * ALLOCATION_OVERHEAD + below, "charges add up");
        depths[0] + 1
    }

    #[inline]
    fn first_key_of(node: &Node) -> u64 {
        match node {
            Node::Leaf(leaf) => Self::key_of(leaf.records().get(0)),
            Node::Branch(branch) => branch.keys[0],
        }
    }

    /// Inserts into `node`. If it splits, the nodes that follow it are put in `siblings`.
    fn insert_below(node: &mut Node, rank: usize, new: &Insertion<'_>, siblings: &mut Vec<Node>) {
        let branch = match node {
            Node::Leaf(leaf) => return new.apply(leaf, rank, siblings),
            Node::Branch(branch) => branch,
        };
        // Between two children, extend the one that a search has just read.
        let mut idx = branch.child_at(rank.saturating_sub(1));
        if matches!(&branch.children[idx], Node::Leaf(leaf) if !new.fits(leaf) && !new.stands_alone(leaf))
        {
            Self::share_with_neighbor(branch, idx, new.fit);
            idx = branch.child_at(rank.saturating_sub(1));
        }
        let start = branch.start(idx);
        let child = &mut branch.children[idx];
        let before = child.charge();
        Self::insert_below(child, rank - start, new, siblings);
        if rank == 0 {
            branch.keys[0] = Self::first_key_of(child);
        }
        if siblings.is_empty() {
            branch.charge = branch.charge - before + child.charge();
            return branch.ends[idx..].iter_mut().for_each(|end| *end = end.wrapping_add(1));
        }
        let last = idx + siblings.len();
        branch.keys.splice(idx + 1..idx + 1, siblings.iter().map(Self::first_key_of));
        branch.children.splice(idx + 1..idx + 1, siblings.drain(..));
        branch.merge_near(last);
        if branch.children.len() > CHILDREN_MAX {
            let half = branch.children.len() / 2;
            let (keys, children) = (branch.keys.split_off(half), branch.children.split_off(half));
            siblings.push(Branch::node_of(keys, children));
        }
        branch.recount();
    }

    /// Moves records from the leaf at `idx` to a neighbor, if one has enough free space.
    fn share_with_neighbor(branch: &mut Branch, idx: usize, fit: Fit) {
        for left in idx.saturating_sub(1)..=idx {
            if let [Node::Leaf(one), Node::Leaf(next), ..] = &mut branch.children[left..]
                && (if left == idx { next.len() } else { one.len() }) <= NEIGHBOR_LEN_MAX
            {
                one.balance(next, fit);
                branch.keys[left + 1] = Self::key_of(next.records().get(0));
                return branch.recount();
            }
        }
    }

    /// Removes some records of `node`, but not all.
    fn remove_below(node: &mut Node, range: Range<usize>, garbage: &mut Garbage) {
        let branch = match node {
            Node::Leaf(leaf) => {
                leaf.remove(range);
                return leaf.shrink();
            }
            Node::Branch(branch) => branch,
        };
        let first = branch.child_at(range.start);
        let is_in_one = range.end <= branch.start(first + 1);
        let last = if is_in_one { first } else { branch.child_at(range.end - 1) };
        for idx in (first..=last).rev() {
            let (start, end) = (branch.start(idx), branch.start(idx + 1));
            let part = range.start.max(start) - start..range.end.min(end) - start;
            if part.len() == end - start {
                branch.keys.remove(idx);
                garbage.add(branch.children.remove(idx));
                continue;
            }
            let child = &mut branch.children[idx];
            let before = child.charge();
            Self::remove_below(child, part, garbage);
            branch.keys[idx] = Self::first_key_of(child);
            branch.charge = branch.charge - before + child.charge();
        }
        let has_same_children = branch.children.len() == branch.ends.len();
        if is_in_one && has_same_children && branch.mergeable_near(first).is_none() {
            let count = u32::try_from(range.len()).expect("a tree has fewer than 2^32 records");
            return branch.ends[first..].iter_mut().for_each(|end| *end = end.wrapping_sub(count));
        }
        branch.merge_near(first);
        branch.recount();
    }
}

/// Like [`bisect`] on `0..end`, where the result is usually `end`.
#[inline]
fn bisect_from_end(end: usize, is_before: impl Fn(usize) -> bool) -> usize {
    if end == 0 || is_before(end - 1) { end } else { bisect(0..end - 1, is_before) }
}

/// A record on its way to a leaf.
struct Insertion<'a> {
    record: NewRecord<'a>,
    fit: Fit,
    /// Bytes to allocate for later pushes.
    spare_len: usize,
    /// Whether it becomes the first or last record of the tree. It then starts a new leaf instead
    /// of halving a full one, so that a sequence of pushes leaves full leaves behind.
    is_at_edge: bool,
}

impl Insertion<'_> {
    #[inline]
    fn fits(&self, leaf: &Leaf) -> bool {
        leaf.count() == 0 || leaf.len_with(&self.record) <= PAGE_LEN
    }

    /// Returns whether the record gets a leaf of its own if it does not fit in `leaf`.
    fn stands_alone(&self, leaf: &Leaf) -> bool {
        self.is_at_edge
            || leaf.count() == 1
            || self.record.len() + START_LEN > PAGE_LEN / 2
            || leaf.is_recoded_by(&self.record)
    }

    fn apply(&self, leaf: &mut Leaf, idx: usize, siblings: &mut Vec<Node>) {
        leaf.fit = self.fit;
        if self.fits(leaf) {
            leaf.reserve_ahead(&self.record, self.spare_len);
            return leaf.insert(idx, self.record);
        }
        if self.stands_alone(leaf) {
            // A leaf that pushes leave behind grows no more.
            if self.is_at_edge && leaf.len() < PAGE_LEN / 8 * 7 {
                leaf.trim(Fit::Tight);
            }
            let (mut own, right) = (Leaf::empty(self.fit), leaf.split_off(idx));
            if idx == 0 { leaf } else { &mut own }.insert(0, self.record);
            return siblings
                .extend([own, right].into_iter().filter(|it| it.count() > 0).map(Node::Leaf));
        }
        let middle = leaf.records().middle();
        let mut right = leaf.split_off(middle);
        match idx.checked_sub(middle) {
            Some(idx) => right.insert(idx, self.record),
            None => leaf.insert(idx, self.record),
        }
        siblings.push(Node::Leaf(right));
    }
}
