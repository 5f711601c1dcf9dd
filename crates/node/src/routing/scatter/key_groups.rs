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

use super::{Part, Route, Scatter, State};
use crate::layout::locator::Locator;
use crate::routing::client_context::ClientContext;
use crate::routing::merge::Merge;
use crate::routing::split::encode_args;

/// Maximum number of keys of a command that is grouped. A group locks all of its shards at once.
const KEYS_MAX: usize = 1024;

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
        let (mut numbers, mut commands) = (BTreeMap::new(), Vec::new());
        for ((slot, key), part) in self.keys.iter().zip(part_order).filter(|it| *it.1 == source) {
            let number = *numbers.entry(group_of(*slot)).or_insert_with(|| {
                commands.push((*slot, vec![&b"MGET"[..]]));
                commands.len() - 1
            });
            commands[number].1.push(&self.bytes[key.clone()]);
            *part = parts.len() + number;
        }
        for (slot, argv) in commands {
            parts.push(Part::new(
                self.client.frame(&encode_args(&argv), false),
                Route::Slot(slot),
                false,
            ));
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
            (locator.key(key).slot, bytes.len() - key.len()..bytes.len())
        }));
        let mut groups = Box::new(KeyGroups { client, bytes, keys, count: 0 });
        let (mut part_order, mut parts) = (vec![0; key_count], Vec::new());
        groups.split(0, |slot| map.slot(slot).primary, &mut part_order, &mut parts);
        groups.count = parts.len();
        Some(Self {
            tickets: parts.len() + key_count,
            groups: Some(groups),
            is_multi_slot: true,
            ..Self::new(parts, Merge::Interleave(part_order))
        })
    }

    /// Replaces part `number` by one part per slot. Returns false if it is not a group.
    pub(super) fn ungroup(&mut self, number: usize, deferred_until: Option<Instant>) -> bool {
        let groups = self.groups.as_deref().filter(|groups| number < groups.count);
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
        self.parts[number].state = State::Replied(b"*0\r\n".to_vec());
        self.set_tickets(ticket_of(&self.parts[0].frame).expect("a part is a request"));
        true
    }
}
