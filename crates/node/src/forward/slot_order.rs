//! Decides which of a connection's requests may be in flight together
//! (docs/design/exactly-once.md).
//!
//! The requests for one slot must take effect in order, although any of them may have to be sent
//! again. A request's [`Predecessor`] is what precedes it in its slot:
//!
//! | Predecessor | A read | A recorded request | Any other write |
//! |---|---|---|---|
//! | `Clear` | is sent | is sent | is sent |
//! | `Recorded` | is sent, and starts over if an earlier request does | is sent, and names its predecessor | waits |
//! | `Reads` | the same | waits, or a repeated read would see it | waits |
//! | `Blocked` | waits | waits | waits |
//!
//! A read that has a write waiting behind it is recorded too, so that the write can follow at once.
//!
//! Across slots, only an [enqueue](Kind::Enqueue) waits: for the earlier writes of other
//! kinds, except those that themselves follow an enqueue in their slot. Otherwise a pipeline
//! of `ZADD` and `EXPIRE` pairs would take a round trip for each key.

use ringhold_types::slot::Slot;

use super::slot_map::SlotMap;
use crate::input::footprint::Kind;

/// Maximum length of a read's reply that is recorded, and so replicated.
pub(crate) const RECORDED_READ_LEN_MAX: usize = 16 * 1024;

/// The unfinished requests that precede a request in its slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Predecessor {
    #[default]
    Clear,
    /// They are in flight and recorded. The last one has this number.
    Recorded(u64),
    /// They end with reads that may be repeated.
    Reads,
    /// One is not in flight, or cannot be sent again.
    Blocked,
}

impl Predecessor {
    /// Returns the predecessor to name, which is 0 for none, if a recorded request may be sent.
    pub(crate) fn predecessor(self) -> Option<u64> {
        match self {
            Self::Clear => Some(0),
            Self::Recorded(number) => Some(number),
            Self::Reads | Self::Blocked => None,
        }
    }
}

/// The slots of some writes, as far as an enqueue needs them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum WrittenSlots {
    #[default]
    None,
    One(Slot),
    Several,
}

impl WrittenSlots {
    #[inline]
    pub(crate) fn add(&mut self, slot: Slot) {
        *self = if self.has_other_than(slot) { Self::Several } else { Self::One(slot) };
    }

    #[inline]
    pub(crate) fn has_other_than(self, slot: Slot) -> bool {
        self != Self::None && self != Self::One(slot)
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct SlotState {
    predecessor: Predecessor,
    /// Number of later writes that have yet to be sent.
    unsent_write_count: usize,
    /// Whether this pass has sent a request.
    has_sent: bool,
    has_announcement: bool,
}

/// The state of one pass over a connection's requests, from the oldest to the newest.
#[derive(Debug, Default)]
pub(crate) struct SlotOrder {
    slots: SlotMap<SlotState>,
    /// The unfinished writes that an enqueue waits for.
    written: WrittenSlots,
    /// Whether the pass has reached the newest request.
    pub(crate) is_at_last: bool,
}

impl SlotOrder {
    /// Prepares a pass over `count` requests.
    pub(crate) fn over(count: usize) -> Self {
        Self { is_at_last: count == 1, ..Self::default() }
    }
    /// Before the pass, notes a write that has yet to be sent.
    pub(crate) fn expect_write(&mut self, slot: Slot) {
        self.state_mut(slot).unsent_write_count += 1;
    }

    /// Notes that the pass has reached such a write.
    pub(crate) fn reach_write(&mut self, slot: Slot) {
        let state = self.state_mut(slot);
        state.unsent_write_count = state.unsent_write_count.saturating_sub(1);
    }

    pub(crate) fn is_write_waiting(&self, slot: Slot) -> bool {
        self.state(slot).unsent_write_count > 0
    }

    pub(crate) fn predecessor(&self, slot: Slot) -> Predecessor {
        self.state(slot).predecessor
    }

    pub(crate) fn are_clear(&self, mut slots: impl Iterator<Item = Slot>) -> bool {
        slots.all(|slot| self.predecessor(slot) == Predecessor::Clear)
    }

    /// Returns whether a read of `slot` that was sent before this pass may have overtaken an
    /// earlier request.
    pub(crate) fn has_sent(&self, slot: Slot) -> bool {
        self.state(slot).has_sent
    }

    /// Returns whether an enqueue in `slot` must wait for a write in another slot.
    pub(crate) fn awaits_data(&self, slot: Slot) -> bool {
        self.written.has_other_than(slot)
    }

    pub(crate) fn note_sent(&mut self, slot: Slot) {
        self.state_mut(slot).has_sent = true;
    }

    /// Passes an unfinished request, which is the `predecessor` of those that follow it.
    pub(crate) fn pass(&mut self, slot: Slot, kind: Kind, predecessor: Predecessor) {
        let state = self.state_mut(slot);
        if state.predecessor != Predecessor::Blocked {
            state.predecessor = predecessor;
        }
        state.has_announcement |= kind == Kind::Enqueue;
        if kind != Kind::Read && !state.has_announcement {
            self.written.add(slot);
        }
    }

    /// Passes an unrecorded read that has its reply. It is final once all earlier requests are.
    pub(crate) fn pass_answered_read(&mut self, slot: Slot) {
        if self.predecessor(slot) != Predecessor::Clear {
            self.pass(slot, Kind::Read, Predecessor::Reads);
        }
    }

    fn state(&self, slot: Slot) -> SlotState {
        self.slots.get(slot).copied().unwrap_or_default()
    }

    fn state_mut(&mut self, slot: Slot) -> &mut SlotState {
        self.slots.get_or_insert_with(slot, SlotState::default)
    }
}
