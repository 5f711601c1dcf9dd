//! A queue that stores its first item inline. A slot almost always has at most one operation in
//! flight, and heap storage would add a cache miss to every write.
//!
//! Invariant: if `first` is `None`, `rest` is empty.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

/// A FIFO queue whose first item needs no allocation.
#[derive(Debug)]
pub(super) struct Queue<T> {
    first: Option<T>,
    rest: VecDeque<T>,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { first: None, rest: VecDeque::new() }
    }
}

impl<T> Queue<T> {
    pub(super) fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.rest.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    /// Returns the number of items for which heap memory is allocated.
    pub(super) fn capacity(&self) -> usize {
        self.rest.capacity()
    }

    pub(super) fn get(&self, idx: usize) -> Option<&T> {
        match idx.checked_sub(1) {
            None => self.first.as_ref(),
            Some(idx) => self.rest.get(idx),
        }
    }

    pub(super) fn back(&self) -> Option<&T> {
        self.rest.back().or(self.first.as_ref())
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.first.iter().chain(&self.rest)
    }

    #[inline]
    pub(super) fn push_back(&mut self, item: T) {
        match self.first {
            None => self.first = Some(item),
            Some(_) => self.rest.push_back(item),
        }
    }

    /// Inserts `item` after the items that satisfy `is_before`, which must form a prefix of the
    /// queue.
    #[inline]
    pub(super) fn insert_sorted(&mut self, item: T, is_before: impl Fn(&T) -> bool) {
        match &mut self.first {
            None => self.first = Some(item),
            Some(first) if is_before(first) => {
                self.rest.insert(self.rest.partition_point(is_before), item);
            }
            Some(first) => self.rest.push_front(std::mem::replace(first, item)),
        }
    }

    #[inline]
    pub(super) fn pop_front_if(&mut self, is_due: impl FnOnce(&T) -> bool) -> Option<T> {
        let first = self.first.take_if(|first| is_due(first))?;
        self.first = self.rest.pop_front();
        Some(first)
    }

    pub(super) fn retain(&mut self, stays: impl Fn(&T) -> bool) {
        self.rest.retain(&stays);
        self.pop_front_if(|first| !stays(first));
    }
}
