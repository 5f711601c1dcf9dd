//! Builds the parts of a batch: a command such as `MGET`, `MSET` or `DEL` on several slots.
//!
//! A write has one part per slot, because each slot keeps its own completion record. A read has one
//! *group* per member, which serves it only as a whole. If it does not, as when one of the slots
//! has moved, the group is replaced by one part per slot, and those are retried like any others.

use ringhold_cluster::map::view::View;
use ringhold_cluster::testing::coverage::mark;
use ringhold_request::args::Args;
use ringhold_request::forward_frame::{Frame, ticket_of};
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;
use ringhold_wire::resp::table::{CommandId, Routing};

use super::{Part, Scatter, State};
use crate::connection::locator::Locator;
use crate::encoding::Parsed;
use crate::forward::client_context::ClientContext;
use crate::forward::merge::Merge;
use crate::forward::slot_order::SlotOrder;
use crate::forward::split::keys::{Placed, Readers, divide};
use crate::forward::split::{Route, merge_of};
use crate::input::footprint::Kind;

/// Maximum number of keys of a read that is grouped. A group locks all of its shards at once.
pub(crate) const GROUPED_KEYS_MAX: usize = 1024;

/// The keys of a grouped read.
#[derive(Debug)]
pub(super) struct KeyGroups {
    readers: Readers,
    client: ClientContext,
    keys: Vec<Placed>,
    /// Number of leading parts that are groups.
    count: usize,
    /// Bytes of the reply for the keys of this member.
    local_len: usize,
}

impl KeyGroups {
    pub(super) fn buffered_len(&self) -> usize {
        size_of_val(&*self.keys) + self.local_len
    }
}

/// Appends the parts of a command whose keys are in `slots`. With a `grouping` they are groups.
fn split(
    id: CommandId,
    args: Args<'_>,
    slots: impl Iterator<Item = Slot>,
    grouping: Option<(Readers, &View)>,
    client: ClientContext,
    parts: &mut Vec<Part>,
) -> Vec<Placed> {
    let step = id.command().keys[0].step;
    let kind = Kind::of(id.command().is_write());
    divide(args, step, slots, grouping, |slot, other_slots, command| {
        let part = Part::new(client.frame(command, false), Route::Slot(slot), kind);
        parts.push(part.with_other_slots(other_slots));
    })
}

impl Scatter {
    /// Returns `None` unless the command is a well-formed batch.
    pub(crate) fn of_batch(
        id: CommandId,
        args: Args<'_>,
        client: ClientContext,
        locator: Locator<'_>,
        readers: Readers,
        view: &View,
    ) -> Option<Self> {
        let command = id.command();
        let Routing::PerSlot(combine) = command.routing else { return None };
        let step = Some(command.keys[0].step).filter(|it| (args.len() - 1).is_multiple_of(*it))?;
        let is_grouped = !command.is_write() && args.len() - 1 <= GROUPED_KEYS_MAX;
        let layouts = locator.node.layouts();
        let mut parts = Vec::new();
        let slots = (1..args.len())
            .step_by(step)
            .map(|idx| layouts.slot_of(locator.namespace, args.get(idx)));
        let keys =
            split(id, args, slots, is_grouped.then_some((readers, view)), client, &mut parts);
        parts.iter_mut().for_each(|it| it.readers = readers);
        let merge = merge_of(command, combine, keys.iter().map(|it| it.part).collect(), locator);
        let mut batch = Self { has_distinct_slots: true, ..Self::new(parts, merge) };
        if is_grouped {
            batch.tickets += keys.len();
            batch.is_barrier = keys.len() > super::PIPELINED_PARTS_MAX;
            batch.groups = Some(Box::new(KeyGroups {
                readers,
                client,
                keys,
                count: batch.parts.len(),
                local_len: 0,
            }));
        }
        Some(batch)
    }

    /// Lets `read` answer this member's unsent group. It gets the argument index and the slot of
    /// each key. No earlier request for those slots may be unfinished.
    pub(crate) fn read_in_place(
        &mut self,
        view: &View,
        read: impl FnOnce(&mut dyn Iterator<Item = (usize, Slot)>) -> Option<Vec<u8>>,
    ) -> Option<()> {
        let groups = self.groups.as_deref_mut()?;
        let number =
            groups.keys.iter().find(|it| groups.readers.of(it.slot, view) == Some(view.me))?.part;
        let own = (1..).zip(&groups.keys).filter(|(_, it)| it.part == number);
        let reply = read(&mut own.map(|(idx, it)| (idx, it.slot)))?;
        groups.local_len = reply.len();
        self.parts[number].settle(reply);
        Some(())
    }

    /// Splits the unsent groups that a write is waiting behind. Only the read of one slot can be
    /// recorded, and so let the write follow at once.
    pub(super) fn ungroup_before_writes(&mut self, order: &SlotOrder) {
        let count = self.groups.as_ref().map_or(0, |it| it.count);
        for number in 0..count {
            let part = &self.parts[number];
            if matches!(part.state, State::Unsent(..))
                && !part.other_slots.is_empty()
                && part.slots().any(|slot| order.is_write_waiting(slot))
            {
                self.ungroup(number, None);
            }
        }
    }

    /// Replaces part `number` by one part per slot. Returns false if it is not a group.
    pub(super) fn ungroup(&mut self, number: usize, deferred_until: Option<Instant>) -> bool {
        // A group of one slot may have been recorded, so it keeps its number.
        let is_group = self.parts.get(number).is_some_and(|part| !part.other_slots.is_empty());
        let Some(groups) = self.groups.as_deref_mut().filter(|_| is_group) else { return false };
        mark("forward.ungrouped");
        let first = self.parts.len();
        let frame = self.parts[number].frame.clone();
        let Ok(Frame::ForwardedRequest(request)) = Frame::from_bytes(&frame) else {
            unreachable!("a part is a forwarded request")
        };
        let command = Parsed::of(request.bytes).expect("a group is one command");
        let slots = groups.keys.iter().filter(|it| it.part == number).map(|it| it.slot);
        let placed = split(command.id, command.args(), slots, None, groups.client, &mut self.parts);
        groups
            .keys
            .iter_mut()
            .filter(|it| it.part == number)
            .zip(placed)
            .for_each(|(key, it)| key.part = first + it.part);
        self.parts[first..].iter_mut().for_each(|it| it.readers = groups.readers);
        if let Merge::Interleave(part_order) = &mut self.merge {
            *part_order = groups.keys.iter().map(|it| it.part).collect();
        }
        if let Some(time) = deferred_until {
            self.parts[first..].iter_mut().for_each(|part| part.state = State::Deferred(time));
        }
        // The new parts get a retry period of their own.
        self.has_progressed = true;
        self.parts[number].settle(b"*0\r\n".to_vec());
        self.set_tickets(ticket_of(&self.parts[0].frame).expect("a part is a request"));
        true
    }
}
