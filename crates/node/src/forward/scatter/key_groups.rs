//! Sends `MGET` as one part per primary instead of one per slot.
//!
//! A primary serves a group only as a whole. If it does not, as when one of the slots has moved,
//! the group is replaced by one part per slot, and those are retried like any others.

use std::collections::BTreeMap;
use std::ops::Range;

use ringhold_cluster::map::Map;
use ringhold_cluster::testing::coverage::mark;
use ringhold_request::args::Args;
use ringhold_request::forward_frame::ticket_of;
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

use super::{Part, Scatter, SendContext, State};
use crate::connection::locator::Locator;
use crate::encoding::encode_args;
use crate::forward::client_context::ClientContext;
use crate::forward::merge::Merge;
use crate::forward::slot_order::SlotOrder;
use crate::forward::split::Route;
use crate::input::footprint::Kind;

/// Maximum number of keys of a command that is grouped. A group locks all of its shards at once.
const KEYS_MAX: usize = 1024;
/// Number of keys for which a primary's group allocates at once.
const GROUP_KEYS_TYPICAL: usize = 60;

/// The keys of a grouped command.
#[derive(Debug)]
pub(super) struct KeyGroups {
    client: ClientContext,
    pub(super) bytes: Vec<u8>,
    keys: Vec<(Slot, Range<usize>)>,
    /// Number of leading parts that are groups.
    count: usize,
}

impl KeyGroups {
    /// Moves the keys that `part_order` assigns to `source` into new parts, one per `group_of`.
    fn split<G: Ord>(
        &self,
        source: usize,
        group_of: impl Fn(Slot) -> G,
        part_order: &mut [usize],
        parts: &mut Vec<Part>,
    ) {
        let mut numbers = BTreeMap::new();
        let mut commands = Vec::new();
        let capacity = if parts.is_empty() { self.keys.len().min(GROUP_KEYS_TYPICAL) } else { 1 };
        for ((slot, key), part) in self.keys.iter().zip(part_order).filter(|it| *it.1 == source) {
            let number = *numbers.entry(group_of(*slot)).or_insert_with(|| {
                let mut argv = Vec::with_capacity(1 + capacity);
                argv.push(&b"MGET"[..]);
                commands.push((Vec::with_capacity(capacity), argv));
                commands.len() - 1
            });
            commands[number].0.push(*slot);
            commands[number].1.push(&self.bytes[key.clone()]);
            *part = parts.len() + number;
        }
        for (mut slots, argv) in commands {
            let first = slots.swap_remove(0);
            slots.retain(|slot| *slot != first);
            let frame = self.client.frame(&encode_args(&argv), false);
            parts.push(Part::new(frame, Route::Slot(first), Kind::Read).with_other_slots(slots));
        }
    }
}

impl Scatter {
    /// Creates the parts of an `MGET`, or returns `None` if it has too many keys.
    pub(crate) fn of_key_groups(
        args: Args<'_>,
        client: ClientContext,
        locator: Locator<'_>,
        map: &Map,
    ) -> Option<Self> {
        let key_count = Some(args.len() - 1).filter(|count| *count <= KEYS_MAX)?;
        let mut bytes = Vec::with_capacity(args.values().map(<[u8]>::len).sum());
        let keys = Vec::from_iter(args.from(1).values().map(|key| {
            bytes.extend_from_slice(key);
            (
                locator.node.layouts().slot_of(locator.namespace, key),
                bytes.len() - key.len()..bytes.len(),
            )
        }));
        let mut groups = Box::new(KeyGroups { client, bytes, keys, count: 0 });
        let (mut part_order, mut parts) = (vec![0; key_count], Vec::new());
        groups.split(0, |slot| map.slot(slot).primary, &mut part_order, &mut parts);
        groups.count = parts.len();
        Some(Self {
            tickets: parts.len() + key_count,
            groups: Some(groups),
            is_barrier: key_count > super::PIPELINED_PARTS_MAX,
            ..Self::new(parts, Merge::Interleave(part_order))
        })
    }

    /// Splits the unsent groups that a write is waiting behind. Only the read of one slot can be
    /// recorded, and so let the write follow at once.
    pub(super) fn ungroup_before_writes(&mut self, order: &SlotOrder, ctx: &SendContext<'_>) {
        let count =
            self.groups.as_ref().filter(|_| ctx.view.map.has_records()).map_or(0, |it| it.count);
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
        let groups = self.groups.as_deref().filter(|_| is_group);
        let (Some(groups), Merge::Interleave(part_order)) = (groups, &mut self.merge) else {
            return false;
        };
        mark("forward.ungrouped");
        let first = self.parts.len();
        groups.split(number, |slot| slot, part_order, &mut self.parts);
        if let Some(time) = deferred_until {
            self.parts[first..].iter_mut().for_each(|part| part.state = State::Deferred(time));
        }
        // The new parts get a retry period of their own.
        self.has_progressed = true;
        let group = &mut self.parts[number];
        (group.state, group.is_replaced) = (State::Replied(b"*0\r\n".to_vec()), true);
        self.set_tickets(ticket_of(&self.parts[0].frame).expect("a part is a request"));
        true
    }
}
