//! Sends a script that has stayed in one slot there again, although its declared keys do not show
//! that slot. It then runs as one ordinary operation.
//!
//! A wrong hint costs a hop and a rolled-back trial. The client's node does not learn of that, so a
//! hint wears out.

use std::sync::atomic::Ordering::Relaxed;

use ringhold_request::args::Args;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_wire::resp::table::CommandId;

use super::program::cached_script;
use crate::state::NodeState;

/// A hint has its remaining uses in the upper 16 bits. The lower ones are a slot, or [`SLOTS`] plus
/// the index of an argument that hashes to it.
const ONE_USE: u32 = 1 << 16;
const USES_MAX: u32 = 4096;
/// The index of a script's first key or argument.
const FIRST_ARG_IDX: u16 = 3;

/// Records that the command has used only `slot`, if it is a script.
pub(super) fn record(id: CommandId, args: Args<'_>, slot: Slot, node: &NodeState) {
    let Some(script) = cached_script(id, args, node) else { return };
    let mut idxs = (FIRST_ARG_IDX..SLOTS).take_while(|&idx| usize::from(idx) < args.len());
    let idx = idxs.find(|&idx| Slot::of_key(args.get(idx.into())) == slot);
    let place = idx.map_or_else(|| slot.number(), |idx| SLOTS + idx);
    // A script that has changed its place will probably do so again.
    let before = script.slot_hint.load(Relaxed);
    let is_steady = before == 0 || before % ONE_USE == u32::from(place);
    script.slot_hint.store(u32::from(is_steady) * USES_MAX * ONE_USE + u32::from(place), Relaxed);
}

/// Returns the slot in which the command is likely to stay.
pub(super) fn take(id: CommandId, args: Args<'_>, node: &NodeState) -> Option<Slot> {
    let script = cached_script(id, args, node)?;
    let hint = script.slot_hint.try_update(Relaxed, Relaxed, |it| it.checked_sub(ONE_USE)).ok()?;
    let place = u16::try_from(hint % ONE_USE).ok()?;
    Slot::new(place).or_else(|| Some(Slot::of_key(args.get((place - SLOTS).into()))))
}
