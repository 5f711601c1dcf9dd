//! Commands that name no key and go from slot to slot (`SCAN`, `KEYS`, `DBSIZE`, `FLUSHALL` …) on a member of a cluster.
//!
//! Each slot is asked while its shard is held for it whether this member may answer for it now, and what such an answer has
//! to wait for. No shard waits for another: others see such a command slot by slot. Once a slot is refused the rest is not
//! looked at: the command is to be repeated, or its answer is in doubt if it changes something.

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Admission;
use ringhold_types::id::Seq;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use crate::shard::ShardState;

/// One command on its way through the slots.
#[derive(Debug)]
pub(crate) struct SlotWalk<'a> {
    view: &'a View,
    now: Now,
    is_write: bool,
    /// Why a slot was not looked at.
    pub(crate) refused: Option<Admission>,
    /// What the reply waits for: operations of slots.
    pub(crate) gates: Vec<(Slot, Seq)>,
}

impl<'a> SlotWalk<'a> {
    /// A command that has not begun; it is about the slots that `view` gives this member.
    pub(crate) fn new(view: &'a View, now: Now, is_write: bool) -> Self {
        Self { view, now, is_write, refused: None, gates: Vec::new() }
    }

    /// Whether `slot` is one that it is about.
    pub(crate) fn has(&self, slot: Slot) -> bool {
        self.refused.is_none() && self.view.map.slot(slot).primary == Some(self.view.me)
    }

    /// Whether it may work on `slot`, of the shard `cell`, until that is let go.
    pub(crate) fn enter(&mut self, cell: &ShardState, slot: Slot) -> bool {
        if !self.has(slot) {
            return false;
        }
        let may_write = if self.is_write { cell.may_write(slot, self.now) } else { Ok(()) };
        self.refused = may_write.and_then(|()| cell.may_read(slot, None, self.now)).err();
        self.refused.is_none()
    }

    /// Finds out whether it may work on all slots of a shard.
    pub(crate) fn look_at(&mut self, cell: &ShardState) {
        for slot in cell.slots() {
            self.enter(cell, slot);
        }
    }

    /// Notes that a reply about `slot` as it is now will be given.
    pub(crate) fn leave(&mut self, cell: &ShardState, slot: Slot) {
        self.gates.extend(cell.gate(slot, None, &[]).map(|gate| (slot, gate)));
    }
}
