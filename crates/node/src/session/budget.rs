//! A connection's share of the [buffer budget](ringhold_request::buffer_budget).

use ringhold_request::buffer_budget::{BufferBudget, FREE_LEN_MAX};
use ringhold_shard::client_registry::Input;

use super::Session;
use crate::connection::Disposition;
use crate::forward::reply_queue::ReplyQueue;
use crate::state::NodeState;

/// A request of up to this many bytes is received even if the process has no memory to spare. Only
/// the connection with priority can do that, so the memory for replication covers it.
const ASSURED_LEN: usize = 12 << 20;

impl Session {
    /// Returns how many bytes may be read from the connection now. 0 means that it must wait for
    /// the buffer budget, or [end](Self::lacks_memory).
    pub fn read_allowance(&mut self, node: &NodeState) -> usize {
        if self.lacks_memory(node) {
            return 0;
        }
        // A streamed value is charged to the store instead.
        if self.state.awaits_value() || !node.buffer_budget.is_full() {
            return usize::MAX;
        }
        // Priority covers one request, so it does not apply while an earlier one is still buffered.
        let forwarded_len = forwarded_len(self.reply_queue.as_deref());
        let free_len = node.buffer_budget.free_len();
        let is_needed = self.state.priority.is_held() || self.unread.bytes.len() >= free_len;
        if forwarded_len < FREE_LEN_MAX
            && is_needed
            && self.state.priority.try_take(&node.buffer_budget)
        {
            return usize::MAX;
        }
        free_len.saturating_sub(self.unread.bytes.len().max(forwarded_len))
    }

    /// Returns whether the process has no memory for the request or transaction that is arriving:
    /// for its rest, and for the two copies that it takes at least. It cannot wait for that memory,
    /// because its own buffer may be what takes it.
    #[inline]
    #[must_use]
    pub fn lacks_memory(&self, node: &NodeState) -> bool {
        if self.is_between_requests() {
            return false;
        }
        let queued_len = self.state.transaction.as_ref().map_or(0, |it| it.buffered_len());
        let missing_len = self.unread.missing_len;
        let len = queued_len + self.unread.bytes.len() + missing_len;
        len > ASSURED_LEN && missing_len + 2 * len > node.budget.process().available()
    }

    /// Releases priority once the request that needed it has been executed and the client has read
    /// most of the reply. `unsent_len` is the number of reply bytes not yet sent.
    #[inline]
    pub fn release_priority(&mut self, budget: &BufferBudget, unsent_len: usize) {
        let priority = &self.state.priority;
        if priority.is_held()
            && priority.is_used
            && unsent_len.max(forwarded_len(self.reply_queue.as_deref())) <= FREE_LEN_MAX
        {
            self.state.priority.release(budget);
        }
    }

    /// Lets another connection have priority, although the request that needed it is unfinished.
    pub fn yield_priority(&mut self, budget: &BufferBudget) {
        self.state.priority.release(budget);
    }

    /// Returns whether the session buffers more than its free allowance.
    #[must_use]
    pub fn is_charged(&self) -> bool {
        self.buffered_len > FREE_LEN_MAX
    }

    /// Charges the connection's buffered bytes to the budget, and publishes them for `CLIENT LIST`.
    ///
    /// Queued local replies cannot be produced again, so the connection is closed if even the
    /// budget's reserve is used up. Replies from peers do not count toward closing, because they
    /// were admitted when they arrived.
    pub(crate) fn charge(&mut self, node: &NodeState) {
        let len = self.unread.bytes.len();
        let queued_len = self.reply_queue.as_ref().map_or(0, |queue| queue.buffered_len());
        let buffered =
            len + self.state.buffered_len() + queued_len + self.continuation.buffered_len();
        let before = std::mem::replace(&mut self.buffered_len, buffered);
        if let Some(record) = self.record().filter(|_| before > 0 || buffered > 0) {
            record.set_input(Input {
                len,
                free: self.unread.bytes.capacity() - len,
                args: self.state.decoder.allocated_len(),
                queue: self.state.transaction.as_ref().map_or(0, |queue| queue.buffered_len()),
            });
            node.clients.record_buffer_sizes(len, 0);
        }
        node.buffer_budget.change(before, buffered);
        let is_long = |queue: &ReplyQueue| buffered - queue.peer_replies_len() > FREE_LEN_MAX;
        if self.reply_queue.as_deref().is_some_and(is_long) && node.buffer_budget.is_exhausted() {
            self.state.disposition = Disposition::Close;
        }
    }
}

/// Returns the bytes of forwarded requests that are kept until their replies arrive.
fn forwarded_len(queue: Option<&ReplyQueue>) -> usize {
    queue.map_or(0, ReplyQueue::frames_len)
}
