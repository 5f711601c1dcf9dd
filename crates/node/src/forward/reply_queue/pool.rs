//! Reuses the memory of reply queues, since a connection has one only while replies are pending.

use super::ReplyQueue;

/// Maximum number of unused queues per worker. Each keeps at most about 32 KiB.
const QUEUES_MAX: usize = 256;
/// A queue with space for more entries is not kept.
const ENTRIES_MAX: usize = 128;

#[derive(Debug, Default)]
#[expect(clippy::vec_box, reason = "the boxes are reused too")]
pub(crate) struct QueuePool(Vec<Box<ReplyQueue>>);

impl QueuePool {
    pub(crate) fn take(&mut self) -> Box<ReplyQueue> {
        self.0.pop().unwrap_or_default()
    }

    /// Returns `queue` unless it is empty, in which case the pool takes it.
    pub(crate) fn unless_empty(&mut self, mut queue: Box<ReplyQueue>) -> Option<Box<ReplyQueue>> {
        if !queue.is_empty() {
            return Some(queue);
        }
        if self.0.len() < QUEUES_MAX && queue.replies.capacity() <= ENTRIES_MAX {
            queue.has_deferred = false;
            queue.replies.clear();
            self.0.push(queue);
        }
        None
    }

    /// Frees half of the unused queues. Call it periodically.
    pub(crate) fn trim(&mut self) {
        self.0.truncate(self.0.len() / 2);
    }
}
