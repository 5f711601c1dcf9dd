//! Divides the keys of a command such as `MGET`, `MSET` or `DEL` by slot or by member.

use ringhold_cluster::map::view::View;
use ringhold_request::args::Args;
use ringhold_request::forward_frame::SHORT_LEN_MAX;
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;

use crate::forward::slot_map::SlotMap;

/// The replicas that serve a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Readers {
    Primaries,
    Nearest,
}

impl Readers {
    #[inline]
    pub(crate) fn of(self, slot: Slot, View { map, me, .. }: &View) -> Option<Member> {
        match self {
            Self::Primaries => map.slot(slot).primary,
            Self::Nearest => map.nearest_replica(slot, *me),
        }
    }
}

/// One key of the command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Placed {
    pub(crate) slot: Slot,
    pub(crate) part: usize,
    /// The position of the part's next key, or 0 if there is none.
    next: usize,
}

/// The positions of the keys of one part.
struct Chain {
    first: usize,
    last: usize,
    count: usize,
}

/// Passes the first slot, the other slots and the command of each part to `emit`. Each key has
/// `step` arguments. With a `grouping`, the slots of one reader share a part.
pub(crate) fn divide(
    args: Args<'_>,
    step: usize,
    slots: impl Iterator<Item = Slot>,
    grouping: Option<(Readers, &View)>,
    mut emit: impl FnMut(Slot, Vec<Slot>, &[u8]),
) -> Vec<Placed> {
    let mut keys = Vec::<Placed>::with_capacity(args.len() / step);
    let mut chains = Vec::<Chain>::new();
    let mut by_slot = SlotMap::default();
    let mut members = Vec::new();
    for (position, slot) in slots.enumerate() {
        let number = match grouping.map(|(readers, view)| readers.of(slot, view)) {
            Some(member) => members.iter().position(|it| *it == member).unwrap_or_else(|| {
                members.push(member);
                chains.len()
            }),
            None => *by_slot.get_or_insert_with(slot, || chains.len()),
        };
        keys.push(Placed { slot, part: number, next: 0 });
        if let Some(chain) = chains.get_mut(number) {
            keys[std::mem::replace(&mut chain.last, position)].next = position;
            chain.count += 1;
        } else {
            chains.push(Chain { first: position, last: position, count: 1 });
        }
    }
    let mut command = Vec::with_capacity(SHORT_LEN_MAX);
    for Chain { first, count, .. } in chains {
        command.clear();
        let slot = keys[first].slot;
        let mut other_slots = Vec::with_capacity(grouping.map_or(0, |_| count - 1));
        let mut encoder = Encoder::new(&mut command, Protocol::Two);
        encoder.array(1 + count * step);
        encoder.bulk(args.get(0));
        for position in std::iter::successors(Some(first), |&it| Some(keys[it].next)).take(count) {
            (0..step).for_each(|idx| encoder.bulk(args.get(1 + position * step + idx)));
            other_slots.extend(Some(keys[position].slot).filter(|it| *it != slot));
        }
        emit(slot, other_slots, &command);
    }
    keys
}
