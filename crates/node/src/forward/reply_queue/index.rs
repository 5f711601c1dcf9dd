//! Finds a queue's requests by slot, so that a new request costs the same in a pipeline of any
//! length.
//!
//! The index may list too much: a ticket stays in it for a while after its entry has left the
//! queue. A request that runs alone is not listed, because it can have any number of slots and can
//! gain more. While one is queued, a lookup visits all entries.

use ringhold_types::slot::Slot;
use smallvec::SmallVec;

use super::direct::Stage;
use super::{Dependency, Reply, ReplyQueue};
use crate::forward::scatter::Scatter;
use crate::forward::slot_map::SlotMap;

/// Number of tickets that the index may gain before it drops those of released entries, in
/// addition to as many as it had afterward the last time.
const SLACK_COUNT: usize = 256;

#[derive(Debug, Default)]
pub(super) struct SlotIndex {
    slots: SlotMap<SlotRequests>,
    ticket_count: usize,
    /// The value of `ticket_count` after the last pruning.
    kept_count: usize,
    /// Number of queued requests that are not listed.
    pub(super) unlisted_count: usize,
}

/// The requests for one slot.
#[derive(Debug, Default)]
struct SlotRequests {
    /// Their first tickets, oldest first.
    tickets: SmallVec<u32, 4>,
    /// Whether one may be with another member, or may be sent to one.
    has_forwarded: bool,
    /// Whether one may be an unrecorded read that this member has executed.
    has_local_read: bool,
}

fn is_listed(parts: &Scatter) -> bool {
    !parts.is_barrier && !parts.is_portable()
}

/// Returns whether `ticket` was issued before `oldest`.
fn is_released(ticket: u32, oldest: u32) -> bool {
    ticket.wrapping_sub(oldest).cast_signed() < 0
}

impl SlotIndex {
    /// Adds the newest request of the queue.
    #[inline]
    pub(super) fn add(&mut self, ticket: u32, dependency: &Dependency) {
        match dependency {
            Dependency::Direct(direct) => {
                let requests = self.list(direct.target.slot, ticket);
                requests.has_forwarded |= direct.stage == Stage::Sent;
                requests.has_local_read |= direct.stage != Stage::Sent && direct.is_repeatable();
            }
            Dependency::Peers(parts) if is_listed(parts) => {
                parts.slots().for_each(|slot| self.list(slot, ticket).has_forwarded = true);
            }
            Dependency::Peers(_) => self.unlisted_count += 1,
            Dependency::EarlierReplies | Dependency::Commits { .. } | Dependency::Writes { .. } => {
            }
        }
    }

    #[inline]
    fn list(&mut self, slot: Slot, ticket: u32) -> &mut SlotRequests {
        let requests = self.slots.get_or_insert_with(slot, SlotRequests::default);
        requests.tickets.push(ticket);
        self.ticket_count += 1;
        requests
    }

    /// Notes that a listed request for `slot` is to be sent again.
    pub(super) fn note_forwarded(&mut self, slot: Slot) {
        self.slots.get_or_insert_with(slot, SlotRequests::default).has_forwarded = true;
    }

    /// Notes that `parts` have left the queue.
    pub(super) fn remove(&mut self, parts: &Scatter) {
        self.unlisted_count -= usize::from(!is_listed(parts));
    }

    /// Drops the tickets before `oldest`, or all if it is `None`, in amortized constant time.
    #[inline]
    pub(super) fn prune(&mut self, oldest: Option<u32>) {
        match oldest {
            None if self.ticket_count > 0 => {
                self.slots.clear();
                (self.ticket_count, self.kept_count) = (0, 0);
            }
            Some(oldest) if self.ticket_count > 2 * self.kept_count + SLACK_COUNT => {
                let mut count = 0;
                self.slots.retain(|SlotRequests { tickets, .. }| {
                    tickets.retain(|it| !is_released(*it, oldest));
                    count += tickets.len();
                    !tickets.is_empty()
                });
                (self.ticket_count, self.kept_count) = (count, count);
            }
            None | Some(_) => {}
        }
    }

    /// Returns whether a request for `slot` may be with another member, or may be sent to one.
    #[inline]
    pub(super) fn may_have_forwarded(&self, slot: Slot) -> bool {
        self.unlisted_count > 0 || self.slots.get(slot).is_some_and(|it| it.has_forwarded)
    }

    /// Returns whether this member may have executed an unrecorded read of `slot`.
    #[inline]
    pub(super) fn may_have_local_read(&self, slot: Slot) -> bool {
        self.slots.get(slot).is_some_and(|it| it.has_local_read)
    }
}

impl ReplyQueue {
    /// Returns the first result of `find` for the requests that use `slot`, from the newest on. It
    /// may get other entries too.
    #[inline]
    pub(super) fn find_in_slot<T>(
        &self,
        slot: Slot,
        find: impl FnMut(&Reply) -> Option<T>,
    ) -> Option<T> {
        if self.index.unlisted_count > 0 {
            return self.replies.iter().rev().find_map(find);
        }
        let tickets = &self.index.slots.get(slot)?.tickets;
        let oldest = self.oldest_ticket()?;
        let queued = tickets.iter().rev().take_while(|it| !is_released(**it, oldest));
        queued.filter_map(|it| self.replies.get(self.replies.entry_idx_of(*it)?)).find_map(find)
    }
}
