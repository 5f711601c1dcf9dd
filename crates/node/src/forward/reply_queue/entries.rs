//! The entries of a reply queue, which events find by their tickets.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};

use super::Reply;

#[derive(Debug, Default)]
pub(super) struct Entries(VecDeque<Reply>);

impl Entries {
    /// Returns the index of the entry that has, or would have, ticket `number`.
    pub(super) fn entry_idx_of(&self, number: u32) -> Option<usize> {
        // Tickets increase in reply order, and a number is reused only after four billion others.
        let base = self.0.front()?.pending_reply.first_ticket;
        let number = number.wrapping_sub(base);
        // In a pipeline, each entry usually has one ticket.
        let is_own = |it: &Reply| {
            it.tickets > 0 && it.pending_reply.first_ticket == base.wrapping_add(number)
        };
        if self.0.get(number as usize).is_some_and(is_own) {
            return Some(number as usize);
        }
        let is_before = |reply: &Reply| reply.ticket_next().wrapping_sub(base) <= number;
        Some(self.0.partition_point(is_before))
    }

    /// Returns the unfinished entry that has ticket `number`, and the ticket's index within that
    /// entry.
    pub(super) fn find(&mut self, number: u32) -> Option<(&mut Reply, usize)> {
        let at = self.entry_idx_of(number)?;
        let base = self.0.front()?.pending_reply.first_ticket;
        let reply = self.0.get_mut(at).filter(|reply| !reply.is_finished())?;
        let first = reply.pending_reply.first_ticket.wrapping_sub(base);
        let part = number.wrapping_sub(base).checked_sub(first)?;
        Some((reply, part as usize))
    }

    /// Returns the index of the unfinished entry whose first ticket is `number`.
    #[inline]
    pub(super) fn position_of(&self, number: u32) -> Option<usize> {
        let at = self.entry_idx_of(number)?;
        let reply = self.0.get(at)?;
        (reply.pending_reply.first_ticket == number && !reply.is_finished()).then_some(at)
    }
}

impl Deref for Entries {
    type Target = VecDeque<Reply>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Entries {
    #[inline]
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
