//! The event queue, ordered by (time, sequence number).
//!
//! The heap holds only 16-byte keys. The events live in a separate slab, so each is moved in once
//! and out once. Events with the same time are popped in insertion order, which keeps runs
//! reproducible.

use core::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::digest::halves;
use crate::time::Moment;

/// A heap key. From the most significant bits down: event time, sequence number and slab index.
type HeapKey = u128;

/// Width of the slab index in bits, which limits the number of pending events.
const INDEX_BITS: u32 = 24;

/// A priority queue of events ordered by time, with ties in the order of [`Queue::push`].
#[derive(Debug)]
pub(crate) struct Queue<E> {
    heap: BinaryHeap<Reverse<HeapKey>>,
    slab: Vec<Option<E>>,
    free: Vec<usize>,
    pushed: u64,
}

impl<E> Queue<E> {
    /// Creates an empty queue.
    #[must_use]
    pub(crate) fn new() -> Self {
        Self { heap: BinaryHeap::new(), slab: Vec::new(), free: Vec::new(), pushed: 0 }
    }

    /// Schedules an event at time `at`, in O(log n).
    pub(crate) fn push(&mut self, at: Moment, event: E) {
        let idx = self.free.pop().unwrap_or(self.slab.len());
        if idx == self.slab.len() {
            self.slab.push(Some(event));
        } else {
            self.slab[idx] = Some(event);
        }
        assert!(idx < 1 << INDEX_BITS, "too many pending events");
        let order = u128::from(self.pushed) << INDEX_BITS | idx as u128;
        self.heap.push(Reverse(u128::from(at.0) << 64 | order));
        self.pushed += 1;
    }

    /// Removes and returns the next event if it is due at or before `end`, in O(log n).
    pub(crate) fn pop_until(&mut self, end: Moment) -> Option<(Moment, E)> {
        let &Reverse(key) = self.heap.peek()?;
        let [order, at] = halves(key);
        let at = Moment(at);
        if at > end {
            return None;
        }
        self.heap.pop();
        let idx = usize::try_from(order & ((1 << INDEX_BITS) - 1)).unwrap_or(usize::MAX);
        self.free.push(idx);
        let event = self.slab[idx].take().expect("every heap key has an event in the slab");
        Some((at, event))
    }

    /// Returns the number of pending events.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.heap.len()
    }

    /// Returns whether no event is pending.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.heap.is_empty()
    }
}

impl<E> Default for Queue<E> {
    fn default() -> Self {
        Self::new()
    }
}
